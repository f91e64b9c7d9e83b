//! Measures the time between blocks.
//!
//! The polls show each growth of the quorum height only to within a poll interval, which is a third of the block time.
//! The timestamps in the headers are more precise, but the nodes choose them. So they are used where they agree with
//! the polls.

use std::collections::{BTreeMap, VecDeque};

use trialnet_model::Ms;
use trialnet_model::record::{Header, Record};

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

impl Growth {
    const fn blocks(self) -> u64 {
        self.to - self.from
    }

    /// Whether the polls showed no new block for clearly longer than `first_interval`.
    fn has_halted_beyond(self, view: &View, first_interval: Ms) -> bool {
        self.halted > first_interval + precision(view)
    }

    const fn intervals(self, length: Ms, count: u64) -> Intervals {
        Intervals {
            end: self.at,
            length,
            count,
        }
    }
}

/// Equally long intervals between blocks, which were observed together.
pub(super) struct Intervals {
    pub(super) end: Ms,
    pub(super) length: Ms,
    pub(super) count: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BlockTimes {
    /// The quorum height, and when it was reached.
    last: Option<(u64, Ms)>,
    /// For how long the polls have shown that height.
    halted: Ms,
    /// When `halted` was last computed.
    halted_updated: Ms,
    waiting: VecDeque<Growth>,
    /// The Unix times in the recent headers, by height.
    timestamps: BTreeMap<u64, Ms>,
}

impl BlockTimes {
    /// Returns the intervals that `record` has completed.
    pub(super) fn apply(&mut self, view: &View, record: &Record) -> Vec<Intervals> {
        match record {
            Record::Headers { headers, .. } => {
                self.store_timestamps(headers);
                Vec::new()
            }
            Record::Sample(_) | Record::Tick => {
                self.track_growth(view);
                self.take_completed(view)
            }
            _ => Vec::new(),
        }
    }

    fn store_timestamps(&mut self, headers: &[Header]) {
        for header in headers {
            if !self.timestamps.contains_key(&header.height)
                && let Some(time) = header.unix_time()
            {
                self.timestamps.insert(header.height, time);
            }
        }
        while self.timestamps.len() > MAX_TIMESTAMPS {
            self.timestamps.pop_first();
        }
    }

    fn track_growth(&mut self, view: &View) {
        let now = view.run.now();
        let to = view.chain.quorum_height();
        if view.run.ready().is_some() && self.last.is_none_or(|(height, _)| to > height) {
            let at = view.chain.quorum_grew();
            if let Some((from, since)) = self.last {
                self.waiting.push_back(Growth {
                    from,
                    to,
                    at,
                    took: at.since(since),
                    halted: self.halted,
                });
            }
            self.last = Some((to, at));
            self.halted = Ms(0);
            self.halted_updated = now;
            return;
        }
        // Confirming a stall is too slow to do for every poll.
        if let Some((_, grew)) = self.last
            && now > self.halted_updated + precision(view)
        {
            self.halted = view.stall_confirmed_until().unwrap_or_default().since(grew);
            self.halted_updated = now;
        }
    }

    /// Removes the growths whose headers have had time to arrive, and returns their intervals.
    fn take_completed(&mut self, view: &View) -> Vec<Intervals> {
        let mut intervals = Vec::new();
        while let Some(growth) = self
            .waiting
            .pop_front_if(|growth| view.run.now() > growth.at + precision(view))
        {
            intervals.extend(
                self.split_by_timestamps(view, growth)
                    .unwrap_or_else(|| split_evenly(view, growth)),
            );
        }
        intervals
    }

    /// Divides a growth into the intervals between its timestamps; `None` if one is missing, or the polls contradict
    /// them.
    fn split_by_timestamps(&self, view: &View, growth: Growth) -> Option<Vec<Intervals>> {
        let times: Vec<Ms> = self
            .timestamps
            .range(growth.from..=growth.to)
            .map(|(_, time)| *time)
            .collect();
        if times.len() as u64 <= growth.blocks() || !times.is_sorted_by(|earlier, later| earlier < later) {
            return None;
        }
        let total = times[times.len() - 1].since(times[0]);
        if total.0.abs_diff(growth.took.0) > precision(view).0
            || growth.has_halted_beyond(view, times[1].since(times[0]))
        {
            return None;
        }
        let lengths = times.array_windows().map(|[earlier, later]| later.since(*earlier));
        Some(lengths.map(|length| growth.intervals(length, 1)).collect())
    }

    /// Returns a time that the longest interval without a point has certainly lasted after the time `since`. That is
    /// the wait for the next block, or one whose header is still awaited.
    pub(crate) fn longest_unfinished(&self, view: &View, since: Ms) -> Ms {
        let awaited = self.waiting.iter().map(|growth| {
            let per_block = Ms(growth.took.0 / growth.blocks());
            per_block.max(growth.halted).min(growth.at.since(since))
        });
        let current = self.last.zip(view.stall_confirmed_until());
        let current = current.map(|((_, grew), until)| until.since(grew.max(since)));
        awaited.chain(current).max().unwrap_or_default().since(precision(view))
    }
}

/// Divides a growth into intervals by the polls alone.
fn split_evenly(view: &View, growth: Growth) -> Vec<Intervals> {
    let blocks = growth.blocks();
    let mean = Ms(growth.took.0 / blocks);
    // The blocks that follow a halt at once must not share its time.
    if blocks > 1 && growth.has_halted_beyond(view, mean) {
        let rest = Ms(growth.took.since(growth.halted).0 / (blocks - 1));
        return vec![growth.intervals(growth.halted, 1), growth.intervals(rest, blocks - 1)];
    }
    vec![growth.intervals(mean, blocks)]
}

/// Returns by how much an observed interval can differ from the true one: a poll interval, and some time for a block to
/// reach a quorum.
fn precision(view: &View) -> Ms {
    Ms(view.run.plan().poll_interval().0 * 3 / 2)
}
