//! Computes the rates and latencies of a load for any period, and what limited them.

use trialnet_model::record::load::{Latencies, Limit, LoadCounts, LoadGoal, LoadPeriod, MIN_BLOCKS, Threshold};
use trialnet_model::{Action, Load, Ms, Step};

use crate::excuses::starvation::Starvation;
use crate::view::View;
use crate::view::load::LoadOutcome;
use crate::view::load::commits::Commits;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::series::seconds;
use crate::view::steps::StepTrack;

/// The share of a period's transactions that may be missing without any limit being reported.
pub(super) const TOLERANCE: f64 = 0.1;
/// The share of its time from which the sending task counts as saturated. HTTP takes about as long in other tasks.
const SATURATED: f64 = 0.4;
/// How many block times before the edge of a period a block may be, to take the place of that edge.
const ALIGN_BLOCKS: u64 = 2;

/// Why it is unknown whether a load met a goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Undecided {
    UnreadBlocks,
    UnreadResults,
    MixedSample,
    Timeouts,
    NoBaseline,
    NoTransactions,
}

impl Undecided {
    /// Returns why `commits` may meet a goal, but do not prove that.
    const fn of(commits: &Commits) -> Self {
        match commits.sample {
            None => Self::UnreadResults,
            Some(sample) if sample.failed > 0 => Self::MixedSample,
            Some(_) => Self::Timeouts,
        }
    }
    /// Whether later records may still decide the goal.
    pub(crate) const fn is_pending(self) -> bool {
        matches!(self, Self::UnreadBlocks | Self::UnreadResults)
    }

    pub(crate) fn describe(self) -> String {
        match self {
            Self::UnreadBlocks => "trialnet could not find the load's transactions in the blocks".into(),
            Self::UnreadResults => "trialnet could not read whether the load's transactions succeeded".into(),
            Self::MixedSample => "some tracked transactions failed, and the results of the others are unknown".into(),
            Self::Timeouts => "the blocks may hold transactions whose requests were not answered".into(),
            Self::NoBaseline => {
                format!("a percentage needs {MIN_BLOCKS} block times of commits without a fault before this step")
            }
            Self::NoTransactions => "no transaction was committed or overdue".into(),
        }
    }
}

/// A load that has begun.
pub(crate) struct LoadView<'a> {
    pub(super) view: &'a View,
    pub(super) load: &'a Load,
    step: &'a StepTrack,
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

    pub(crate) fn find(view: &'a View, id: &str) -> Option<Self> {
        Self::all(view).find(|load| load.load.id == id)
    }

    /// Returns the performance of each load: in total, and before, during and after each fault that overlaps it.
    pub(crate) fn all_periods(view: &'a View, starvation: &Starvation) -> Vec<LoadPeriod> {
        Self::all(view).flat_map(|load| load.periods(starvation)).collect()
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
    fn aligned_commits(&self, from: Ms, to: Ms) -> (Commits, f64) {
        let (start, end) = self.align(from, to);
        (self.commits(start, end), seconds(end.since(start)))
    }

    /// Returns the transactions per second that succeeded between two times; `None` if that is unknown.
    fn committed_rate(&self, from: Ms, to: Ms) -> Option<f64> {
        if !self.has_read_blocks(to) {
            return None;
        }
        let (commits, time) = self.aligned_commits(from, to);
        Some(commits.estimate()? / time)
    }

    /// Returns whether the load met `goal` between two times, of which the second must be recent.
    pub(crate) fn check_goal(&self, goal: LoadGoal, from: Ms, to: Ms) -> Result<bool, Undecided> {
        if self.end() < to || !self.has_read_blocks(to) {
            return Err(Undecided::UnreadBlocks);
        }
        match goal {
            LoadGoal::Throughput(threshold) => self.check_throughput(threshold, from, to),
            LoadGoal::Latency(percent, threshold) => self.check_latency(percent, threshold, from, to),
        }
    }

    fn check_throughput(&self, threshold: Threshold<f64>, from: Ms, to: Ms) -> Result<bool, Undecided> {
        let least = match threshold {
            Threshold::Absolute(rate) => rate,
            Threshold::Percent(share) => {
                let (usual_rate, _) = self.baseline(from)?;
                usual_rate * share / 100.0
            }
        };
        let (commits, time) = self.aligned_commits(from, to);
        // A transaction is recognized by the hash in the node's response.
        let unanswered = self.increase(self.start, to, LoadCounts::unanswered);
        let unrecognized = unanswered.min(commits.unmatched as f64);
        let is_proven = commits.proven().count() as f64 / time >= least;
        let is_possible = (commits.possible().count() as f64 + unrecognized) / time >= least;
        if is_proven != is_possible {
            return Err(Undecided::of(&commits));
        }
        Ok(is_proven)
    }

    fn check_latency(&self, percent: u64, threshold: Threshold<Ms>, from: Ms, to: Ms) -> Result<bool, Undecided> {
        let most = self.latency_limit(percent, threshold, from)?;
        let commits = self.commits(from, to);
        // A chain must not pass on only the transactions that it did commit.
        let all = commits.included() + self.count_overdue(from, to, most);
        if all == 0 {
            return Err(Undecided::NoTransactions);
        }
        let is_proven = commits.proven().count_up_to(most) * 100 >= all * percent;
        let is_possible = commits.possible().count_up_to(most) * 100 >= all * percent;
        if is_proven != is_possible {
            return Err(Undecided::of(&commits));
        }
        Ok(is_proven)
    }

    /// Returns the bound on a latency percentile for a step that begins at `from`.
    pub(crate) fn latency_limit(&self, percent: u64, threshold: Threshold<Ms>, from: Ms) -> Result<Ms, Undecided> {
        match threshold {
            Threshold::Absolute(time) => Ok(time),
            Threshold::Percent(share) => {
                let (_, latencies) = self.baseline(from)?;
                let usual = latencies.percentile(percent).ok_or(Undecided::NoBaseline)?;
                Ok(Ms((usual.0 as f64 * share / 100.0) as u64))
            }
        }
    }

    /// Returns how many transactions exceeded the latency `limit` between two times, and were still uncommitted at the
    /// second, which must be recent.
    pub(crate) fn count_overdue(&self, from: Ms, to: Ms, limit: Ms) -> u64 {
        // A transaction exceeds the limit in the period if it was sent between these times.
        let mut earliest = from.since(limit);
        let latest = to.since(limit);
        let mut overdue = 0;
        // The last block tells which of the transactions before it were left waiting.
        if let Some((at, waited)) = self.step.load().waiting.iter().rfind(|(at, _)| *at <= to) {
            overdue = waited.count_up_to(at.since(earliest)) - waited.count_up_to(at.since(latest));
            earliest = earliest.max(*at);
        }
        // None that was accepted after that block has been committed.
        overdue + self.increase(earliest, latest.max(earliest), |counts| counts.accepted) as u64
    }

    /// Returns the number of transactions that the load offered between two times.
    fn count_due(&self, from: Ms, to: Ms) -> f64 {
        // A period may begin a moment before the load does.
        let offset = from.since(self.start);
        self.load.count_due(offset, offset + to.since(from))
    }

    /// Whether the nodes accepted nearly all of the offered load between two times.
    pub(crate) fn is_accepted(&self, from: Ms, to: Ms) -> bool {
        let offered = self.count_due(from, to);
        is_tolerable(offered - self.increase(from, to, |counts| counts.accepted), offered)
    }

    pub(crate) fn last_error(&self, since: Ms) -> Option<&str> {
        let last = self.step.load().last_error.as_ref();
        last.filter(|(at, _)| *at > since).map(|(_, error)| error.as_str())
    }

    /// Returns the committed rate and the latencies without faults before the time `until`. That time consists of
    /// whole block intervals, from the load's first commit on. A standing delay is part of the baseline.
    pub(crate) fn baseline(&self, until: Ms) -> Result<(f64, Latencies), Undecided> {
        let track = self.step.load();
        let standing = self.view.run.plan().standing_delays();
        let mut time = Ms(0);
        let mut blocks = Vec::new();
        for [previous, block] in track
            .blocks
            .array_windows()
            .skip_while(|[first, _]| first.included() == 0)
        {
            if block.at <= until && !self.is_disturbed(&standing, previous.at, block.at) {
                time = time + block.at.since(previous.at);
                blocks.push(block);
            }
        }
        let commits = track.count_commits(self.load, blocks.into_iter());
        let succeeded = commits.estimate().ok_or(Undecided::UnreadResults)?;
        if time < self.view.run.plan().network.block_time * MIN_BLOCKS || succeeded == 0.0 {
            return Err(Undecided::NoBaseline);
        }
        Ok((succeeded / seconds(time), commits.possible()))
    }

    /// Whether the network was not in its usual state between two times: a fault was in effect, or one of the
    /// `standing` delays was not.
    fn is_disturbed(&self, standing: &[&str], from: Ms, to: Ms) -> bool {
        self.view.faults.iter().any(|tracked| {
            if standing.contains(&tracked.fault().id.as_str()) {
                return tracked.verified().is_none_or(|verified| verified > from);
            }
            let over = tracked.recovered().or(tracked.gated());
            tracked.planned().is_some_and(|planned| planned < to) && over.is_none_or(|over| over > from)
        })
    }

    /// Returns what kept the committed rate below the offered one between two times; `None` if nothing did.
    pub(crate) fn find_limit(&self, starvation: &Starvation, from: Ms, to: Ms) -> Option<Limit> {
        let loss = self.find_largest_loss(starvation, from, to);
        if is_tolerable(loss.transactions, self.count_due(from, to)) {
            return None;
        }
        Some(loss.cause)
    }

    /// Returns the cause that kept the most transactions from succeeding between two times.
    pub(super) fn find_largest_loss(&self, starvation: &Starvation, from: Ms, to: Ms) -> Loss {
        let time = to.since(from);
        let accepted = self.increase(from, to, |counts| counts.accepted);
        let refused = self.increase(from, to, |counts| counts.refused);
        let undelivered = self.increase(from, to, |counts| counts.undelivered);

        // The rest of the offered transactions was not sent or not answered in time.
        let delayed = self.count_due(from, to) - accepted - refused - undelivered;
        let is_saturated = self.increase(from, to, |counts| counts.busy.0) > SATURATED * time.0 as f64;
        let cause_of_delay = if is_saturated {
            Limit::Trialnet
        } else {
            Limit::SlowResponses
        };

        let (commits, aligned_time) = self.aligned_commits(from, to);
        let included = commits.included() as f64;
        let failed = commits.estimate().map_or(0.0, |succeeded| included - succeeded);
        let mut backlog = 0.0;
        if self.has_read_blocks(to) {
            // Even a chain that keeps up has one block's worth of transactions waiting.
            let in_one_block = accepted / seconds(time) * seconds(self.view.run.plan().network.block_time);
            backlog = accepted - in_one_block - included / aligned_time * seconds(time);
        }

        let losses = [
            (undelivered, Limit::Trialnet),
            (delayed, cause_of_delay),
            (refused, Limit::Rejections),
            (failed, Limit::Failures),
            (backlog, Limit::Blocks),
        ];
        let (transactions, mut cause) = losses
            .into_iter()
            .max_by(|(one, _), (other, _)| one.total_cmp(other))
            .expect("there are several causes");
        // A node that waits for a CPU is slow through no fault of its own.
        if matches!(cause, Limit::SlowResponses | Limit::Blocks) && starvation.has_excessive_waits(from, to) {
            cause = Limit::HostCpu;
        }
        Loss { transactions, cause }
    }

    pub(crate) fn summarize(&self, starvation: &Starvation, name: String, from: Ms, to: Ms) -> LoadPeriod {
        let time = to.since(from);
        let offered = if self.load.ramp.is_empty() {
            self.load.rate
        } else {
            per_second(self.count_due(from, to), time)
        };
        let latencies = self.commits(from, to).possible();
        let mut latency_ms = None;
        if latencies.count() > 0 {
            latency_ms = Some([50, 95, 99].map(|percent| latencies.percentile(percent).unwrap_or_default().0));
        }
        LoadPeriod {
            load: self.load.id.clone(),
            name,
            duration_ms: time.0,
            offered,
            sent: per_second(self.increase(from, to, |counts| counts.sent), time),
            accepted: per_second(self.increase(from, to, |counts| counts.accepted), time),
            committed: self.committed_rate(from, to).map(round_rate),
            latency_ms,
            limit: self.find_limit(starvation, from, to),
        }
    }

    /// Returns the whole period of the load, and those around each fault. The time between two faults is listed once,
    /// as after the first. Periods shorter than one block time are omitted. A ramp has its stages instead.
    fn periods(&self, starvation: &Starvation) -> Vec<LoadPeriod> {
        if !self.load.ramp.is_empty() {
            return self.ramp_stages(starvation);
        }
        let faults = self.fault_spans();
        let mut periods = vec![("total".to_owned(), self.start, self.end())];
        if let Some(first) = faults.first() {
            periods.push((format!("before {}", first.id), self.start, first.from));
        }
        for fault in &faults {
            let next = faults.iter().find(|other| other.to > fault.to);
            let quiet_until = next.map_or(self.end(), |next| next.from);
            periods.push((format!("during {}", fault.id), fault.from, fault.to));
            periods.push((format!("after {}", fault.id), fault.to, quiet_until));
        }
        periods.retain(|(_, from, to)| to.since(*from) >= self.view.run.plan().network.block_time);
        periods
            .into_iter()
            .map(|(name, from, to)| self.summarize(starvation, name, from, to))
            .collect()
    }

    /// Returns the faults that overlap the load, in the order of their starts.
    fn fault_spans(&self) -> Vec<FaultSpan<'_>> {
        let end = self.end();
        let mut spans = Vec::new();
        for tracked in self.view.faults.iter() {
            let Some(planned) = tracked.planned() else { continue };
            let from = planned.max(self.start);
            let to = tracked.revert_verified().unwrap_or(end).min(end);
            if from <= to {
                let id = &tracked.fault().id;
                spans.push(FaultSpan { from, to, id });
            }
        }
        spans.sort();
        spans
    }
}

/// One transaction at each edge of a period may belong to its neighbor.
pub(super) const EDGE_TRANSACTIONS: f64 = 2.0;

/// Whether `lost` of the `offered` transactions are few.
pub(super) fn is_tolerable(lost: f64, offered: f64) -> bool {
    lost <= (TOLERANCE * offered).max(EDGE_TRANSACTIONS)
}
