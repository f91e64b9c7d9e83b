//! Decides whether a load's transactions had to wait for room in the blocks, from the tracked ones that were committed.

use std::collections::BTreeMap;

use trialnet_model::StepId;

use crate::view::View;

/// How many transactions on each side of a height stand for its time. They are not counted in blocks, because few of
/// an overloading load's sample are committed.
const NEIGHBORS: usize = 8;
/// How many blocks longer than the fastest one a transaction must take to have waited for room. The moment at which it
/// is sent, and the age of the last poll, each make a difference of one block.
const MIN_QUEUED_BLOCKS: u64 = 3;
/// The longest wait that can be usual. A client that trialnet does not see may have filled the blocks from the start.
const MAX_USUAL_BLOCKS: u64 = 10;

/// For how many blocks the tracked transactions of the loads have waited.
#[derive(Clone, Debug, Default)]
pub(super) struct Waits {
    /// By the ID of the load, and then by the quorum height at the acceptance.
    by_load: BTreeMap<StepId, BTreeMap<u64, Vec<u64>>>,
    shortest: Option<u64>,
}

impl Waits {
    /// Adds a transaction of the load `id` that was accepted at `accepted_height`, and is in the block at `height`.
    pub(super) fn add(&mut self, view: &View, id: &StepId, accepted_height: u64, height: u64) {
        // If the observed height has jumped, the skipped blocks may have existed before the transaction did.
        let wait = height.saturating_sub(view.chain.quorum_height_after(accepted_height));
        let of_load = self.by_load.entry(id.to_owned()).or_default();
        of_load.entry(accepted_height).or_default().push(wait);
        self.shortest = Some(wait.min(self.shortest.unwrap_or(wait)));
    }

    /// Whether at least a quarter of the transactions of the load `id` that were accepted around `height` have waited
    /// longer than usual. A single slow block delays fewer.
    pub(super) fn show_queue_at(&self, id: &StepId, height: u64) -> bool {
        let (Some(of_load), Some(shortest)) = (self.by_load.get(id), self.shortest) else {
            return false;
        };
        let earlier = of_load.range(..height).flat_map(|(_, waits)| waits).rev();
        let later = of_load.range(height..).flat_map(|(_, waits)| waits);
        let waits: Vec<&u64> = earlier.take(NEIGHBORS).chain(later.take(NEIGHBORS)).collect();
        let least = shortest.min(MAX_USUAL_BLOCKS) + MIN_QUEUED_BLOCKS;
        let queued = waits.iter().filter(|wait| ***wait >= least).count();
        queued * 4 >= waits.len()
    }
}
