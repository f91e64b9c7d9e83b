//! Computes the transactions and rates of a load for any period.

pub(crate) mod goals;
mod limits;
mod periods;
mod ramp;
mod totals;

use trialnet_model::record::load::LoadCounts;
use trialnet_model::{Action, Load, Ms, StepId};

use crate::view::View;
use crate::view::load::LoadOutcome;
use crate::view::load::commits::Commits;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::series::seconds;
use crate::view::steps::StepTrack;

/// How many block times before the edge of a period a block may be, to take the place of that edge.
const ALIGN_BLOCKS: u64 = 2;

/// A load that has begun.
pub(crate) struct LoadView<'a> {
    pub(super) view: &'a View,
    pub(super) load: &'a Load,
    pub(super) step: &'a StepTrack,
    pub(super) start: Ms,
}

impl<'a> LoadView<'a> {
    pub(crate) fn all(view: &'a View) -> impl Iterator<Item = Self> {
        let steps = view.run.plan().steps.iter().zip(view.steps.iter());
        steps.filter_map(move |(step, track)| match &step.action {
            Action::Load(load) if load.is_measured() => Some(Self {
                view,
                load,
                step: track,
                start: track.began()?,
            }),
            _ => None,
        })
    }

    pub(crate) fn find(view: &'a View, id: &StepId) -> Option<Self> {
        Self::all(view).find(|load| load.load.id == *id)
    }

    pub(crate) const fn start(&self) -> Ms {
        self.start
    }

    pub(crate) fn is_running(&self) -> bool {
        self.step.is_running()
    }

    /// Returns when the load's duration is over; `None` if it lasts as long as the steps.
    pub(crate) fn planned_end(&self) -> Option<Ms> {
        Some(self.start + self.load.duration?)
    }

    /// Returns the time up to which the load's totals are known.
    pub(crate) fn end(&self) -> Ms {
        let last = self.step.load().counts.last().map_or(self.start, |(at, _)| *at);
        self.load
            .duration
            .map_or(last, |duration| last.min(self.start + duration))
    }

    /// Whether the load has run between two times, or may still do so. A load that began together with the period
    /// counts, although its record may be a moment later.
    pub(crate) fn may_cover(&self, from: Ms, to: Ms) -> bool {
        self.start <= from + self.view.run.plan().network.block_time && (self.step.is_running() || self.end() >= to)
    }

    /// Whether the load's transactions have been counted in all blocks that were committed by the time `to`.
    pub(crate) fn has_read_blocks(&self, to: Ms) -> bool {
        let track = self.step.load();
        // If lookups find commits but the blocks do not, the blocks name the transactions differently.
        if track.included == 0 && !track.sample_latencies.is_empty() {
            return false;
        }
        let is_at_tip = track.read_height.max(self.step.start_height()) >= self.view.chain.quorum_height();
        let has_later_block = track.blocks.last().is_some_and(|block| block.at > to);
        let has_found_all = track.totals().is_some_and(|totals| track.included >= totals.accepted);
        is_at_tip || has_later_block || has_found_all
    }

    /// Checks at the end of the run that some accepted transactions were committed, and that the last ones did not
    /// fail. `is_failing` says whether the last tracked ones failed.
    pub(crate) fn check_commits(&self, is_failing: bool) -> LoadOutcome {
        let is_read = self.has_read_blocks(self.view.run.now().since(MAX_GAP).max(self.end()));
        self.step
            .load()
            .check_commits(self.view.run.plan(), is_failing, is_read)
    }

    /// Returns by how much one of the load's totals grew between two times, interpolating between its records.
    pub(crate) fn increase(&self, from: Ms, to: Ms, total: fn(&LoadCounts) -> u64) -> f64 {
        self.total_at(to, total) - self.total_at(from, total)
    }

    fn total_at(&self, time: Ms, total: fn(&LoadCounts) -> u64) -> f64 {
        let records = &self.step.load().counts;
        let (earlier, later) = records.split_at(records.partition_point(|(at, _)| *at <= time));
        let (since, before) = match earlier.last() {
            Some((at, counts)) => (*at, total(counts) as f64),
            None => (self.start, 0.0),
        };
        let Some((until, counts)) = later.first() else {
            return before;
        };
        let growth = total(counts) as f64 - before;
        before + growth * time.since(since).0 as f64 / until.since(since).0.max(1) as f64
    }

    /// Returns the transactions in the blocks that were committed after `from` and up to `to`.
    pub(crate) fn commits(&self, from: Ms, to: Ms) -> Commits {
        let track = self.step.load();
        track.count_commits(
            self.load,
            track.blocks.iter().filter(|block| from < block.at && block.at <= to),
        )
    }

    /// Moves the edges of a period to the blocks before them, because a rate would otherwise be off by up to one block.
    ///
    /// Time in which a block was overdue always stays in the period, so that a halt or a slow start lowers the rate.
    fn align(&self, from: Ms, to: Ms) -> (Ms, Ms) {
        let block_time = self.view.run.plan().network.block_time;
        let precision = self.view.run.plan().poll_interval();
        let start = match self.block_times().next() {
            // The load's first block holds the transactions of only a part of its interval.
            Some(first) if from < first && first <= self.start + self.reach() + precision => first,
            _ => self.block_time_before(from).unwrap_or(from),
        };
        let end = match self.block_time_before(to) {
            Some(at) => at.max(to.since(block_time + precision)),
            None => to,
        };
        if end < start + block_time {
            return (from, to);
        }
        (start, end)
    }

    /// Returns when each block was committed, from the first one with a transaction of the load on.
    fn block_times(&self) -> impl Iterator<Item = Ms> {
        let blocks = self.step.load().blocks.iter();
        blocks.skip_while(|block| block.included() == 0).map(|block| block.at)
    }

    /// Returns the time of the last block up to `edge`, if it is within [reach](Self::reach).
    fn block_time_before(&self, edge: Ms) -> Option<Ms> {
        let last = self.block_times().take_while(|at| *at <= edge).last();
        last.filter(|at| edge.since(*at) <= self.reach())
    }

    /// Returns by how much the edge of a period may move.
    fn reach(&self) -> Ms {
        self.view.run.plan().network.block_time * ALIGN_BLOCKS
    }

    /// Returns the transactions from which the rates between two times are computed, and the seconds that they span.
    pub(super) fn aligned_commits(&self, from: Ms, to: Ms) -> (Commits, f64) {
        let (start, end) = self.align(from, to);
        (self.commits(start, end), seconds(end.since(start)))
    }

    /// Returns the transactions per second that succeeded between two times; `None` if that is unknown.
    pub(super) fn committed_rate(&self, from: Ms, to: Ms) -> Option<f64> {
        if !self.has_read_blocks(to) {
            return None;
        }
        let (commits, time) = self.aligned_commits(from, to);
        Some(commits.estimate()? / time)
    }

    /// Returns the number of transactions that the load offered between two times.
    pub(super) fn count_due(&self, from: Ms, to: Ms) -> f64 {
        // A period may begin a moment before the load does.
        let offset = from.since(self.start);
        self.load.count_due(offset, offset + to.since(from))
    }

    pub(crate) fn last_error(&self, since: Ms) -> Option<&str> {
        let last = self.step.load().last_error.as_ref();
        last.filter(|(at, _)| *at > since).map(|(_, error)| error.as_str())
    }
}
