//! Keeps the [`Counter`] that a step tests. The judge gets each count as a reading, and knows nothing of its origin.

mod log_lines;
mod subscription;

use tokio::time::Instant;
use trialnet_model::NodeName;
use trialnet_model::record::Record;
use trialnet_model::record::reading::Reading;
use trialnet_model::series::{Counter, SeriesCondition};

use crate::network::Network;

/// One node's part in a step that tests a counter.
pub(super) struct Counting<'a> {
    pub(super) network: &'a Network,
    pub(super) step: usize,
    pub(super) node: &'a NodeName,
    /// The step's condition, with its templates rendered.
    pub(super) tested: &'a SeriesCondition,
}

impl Counting<'_> {
    /// Records the count at short intervals. Never resolves, because the judge decides when the step ends.
    pub(super) async fn run(&self, counter: &Counter) -> ! {
        match counter {
            Counter::LogLines(pattern) => Box::pin(log_lines::count(self, pattern)).await,
            Counter::Events(call) => Box::pin(subscription::follow(self, call, false)).await,
            Counter::MissedBlocks(call) => Box::pin(subscription::follow(self, call, true)).await,
        }
    }

    /// Records a reading that covers everything up to the time `as_of`.
    fn record(&self, reading: Reading, as_of: Instant) {
        self.network.engine.record(Record::Reading {
            step: self.step,
            node: self.node.to_owned(),
            reading,
            took: as_of.elapsed().into(),
        });
    }
}
