//! Measures the time between blocks.
//!
//! The polls show each growth of the quorum height only to within a poll interval, which is a third of the block time.
//! The timestamps in the headers are more precise, but the nodes choose them. So they are used where they agree with
//! the polls.

use std::collections::{BTreeMap, VecDeque};

use trialnet_model::Ms;
use trialnet_model::record::Record;

use crate::view::View;

/// The number of recent blocks whose timestamps are kept.
const MAX_TIMESTAMPS: usize = 128;

/// A growth of the quorum height, whose headers may not have been read yet.
#[derive(Clone, Copy, Debug)]
struct Growth {
    /// The height before the growth.
    from: u64,
    to: u64,
    at: Ms,
    /// The time since the previous growth.
    took: Ms,
    /// The part of `took` in which the polls showed no new block.
    halted: Ms,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BlockTimes {
    /// The quorum height, and when it was reached.
    last: Option<(u64, Ms)>,
    /// For how long the polls have shown that height, and when that was last computed.
    halted: (Ms, Ms),
    waiting: VecDeque<Growth>,
    /// The Unix times in the recent headers, by height.
    timestamps: BTreeMap<u64, Ms>,
}

impl BlockTimes {
    /// Returns the intervals that `record` has completed, as (end, length, number of blocks with that length).
    pub(super) fn apply(&mut self, view: &View, record: &Record) -> Vec<(Ms, Ms, u64)> {
        match record {
            Record::Headers { headers, .. } => {
                for header in headers {
                    if !self.timestamps.contains_key(&header.height) {
                        self.timestamps
                            .extend(header.unix_time().map(|time| (header.height, time)));
                    }
                }
                while self.timestamps.len() > MAX_TIMESTAMPS {
                    self.timestamps.pop_first();
                }
                return Vec::new();
            }
            Record::Sample(_) | Record::Tick => {}
            _ => return Vec::new(),
        }
        let (to, at) = (view.chain.quorum_height(), view.chain.quorum_grew());
        if view.run.ready().is_some() && self.last.is_none_or(|(height, _)| to > height) {
            let growth = |(from, since): (u64, Ms)| Growth {
                from,
                to,
                at,
                took: at.since(since),
                halted: self.halted.0,
            };
            let growth = self.last.map(growth);
            self.waiting.extend(growth);
            self.last = Some((to, at));
            self.halted = (Ms(0), view.run.now());
        } else if let Some((_, grew)) = self.last
            && view.run.now() > self.halted.1 + precision(view)
        {
            let until = view.stall_confirmed_until().unwrap_or_default();
            self.halted = (until.since(grew), view.run.now());
        }
        let mut intervals = Vec::new();
        let has_waited = |growth: &Growth| view.run.now() > growth.at + precision(view);
        while let Some(growth) = self.waiting.pop_front_if(|growth| has_waited(growth)) {
            intervals.extend(self.split(view, growth));
        }
        intervals
    }

    /// Divides a growth into the intervals of its blocks.
    fn split(&self, view: &View, growth: Growth) -> Vec<(Ms, Ms, u64)> {
        let Growth { at, took, halted, .. } = growth;
        let blocks = growth.to - growth.from;
        let times: Vec<Ms> = (self.timestamps.range(growth.from..=growth.to).map(|(_, time)| *time)).collect();
        let is_complete = times.len() as u64 > blocks && times.is_sorted_by(|earlier, later| earlier < later);
        let is_halt = |first_interval: Ms| halted > first_interval + precision(view);
        if is_complete
            && times[times.len() - 1].since(times[0]).0.abs_diff(took.0) <= precision(view).0
            && !is_halt(times[1].since(times[0]))
        {
            return times.windows(2).map(|pair| (at, pair[1].since(pair[0]), 1)).collect();
        }
        let mean = Ms(took.0 / blocks);
        // The blocks that follow a halt at once must not share its time.
        if blocks > 1 && is_halt(mean) {
            let rest = Ms(took.since(halted).0 / (blocks - 1));
            return vec![(at, halted, 1), (at, rest, blocks - 1)];
        }
        vec![(at, mean, blocks)]
    }

    /// Returns a time that the longest interval without a point has certainly lasted after the time `since`. That is
    /// the wait for the next block, or one whose header is still awaited.
    pub(crate) fn longest_unfinished(&self, view: &View, since: Ms) -> Ms {
        let awaited = self.waiting.iter().map(|growth| {
            let per_block = Ms(growth.took.0 / (growth.to - growth.from));
            per_block.max(growth.halted).min(growth.at.since(since))
        });
        let current = self.last.zip(view.stall_confirmed_until());
        let current = current.map(|((_, grew), until)| until.since(grew.max(since)));
        awaited.chain(current).max().unwrap_or_default().since(precision(view))
    }
}

/// Returns by how much an observed interval can differ from the true one: a poll interval, and some time for a block to
/// reach a quorum.
fn precision(view: &View) -> Ms {
    Ms(view.run.plan().poll_interval().0 * 3 / 2)
}
