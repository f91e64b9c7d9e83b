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
        view.run.plan().steps.iter().zip(view.steps.iter()).filter_map(
            move |(Step { action, .. }, step)| match action {
                Action::Load(load) if load.is_measured() => Some(Self {
                    view,
                    load,
                    step,
                    start: step.began()?,
                }),
                _ => None,
            },
        )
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
        let is_read = track.read_height.max(self.step.start_height()) >= self.view.chain.quorum_height()
            || track.blocks.last().is_some_and(|block| block.at > to)
            || track
                .counts
                .last()
                .is_some_and(|(_, counts)| track.included >= counts.accepted);
        // If lookups find commits but the blocks do not, the blocks name the transactions differently.
        is_read && (track.included > 0 || track.sample_latencies.is_empty())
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
        let records = &self.step.load().counts;
        let point = |(at, counts): &(Ms, LoadCounts)| (*at, total(counts) as f64);
        let value_at = |time: Ms| {
            let (earlier, later) = records.split_at(records.partition_point(|(at, _)| *at <= time));
            let (since, before) = earlier.last().map_or((self.start, 0.0), point);
            later.first().map(point).map_or(before, |(until, after)| {
                before + (after - before) * time.since(since).0 as f64 / until.since(since).0.max(1) as f64
            })
        };
        value_at(to) - value_at(from)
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
        let reach = block_time * ALIGN_BLOCKS;
        let blocks = self.step.load().blocks.iter().skip_while(|block| block.included() == 0);
        let times = blocks.map(|block| block.at);
        let block_before = |edge: Ms| {
            let last = times.clone().take_while(|at| *at <= edge).last();
            last.filter(|at| edge.since(*at) <= reach)
        };
        let start = match times.clone().next() {
            // The load's first block holds the transactions of only a part of its interval.
            Some(first) if from < first && first <= self.start + reach + precision => first,
            _ => block_before(from).unwrap_or(from),
        };
        let end = block_before(to).map_or(to, |at| at.max(to.since(block_time + precision)));
        if start + block_time <= end {
            (start, end)
        } else {
            (from, to)
        }
    }

    /// Returns the transactions from which the rates between two times are computed, and the seconds that they span.
    fn aligned_commits(&self, from: Ms, to: Ms) -> (Commits, f64) {
        let (start, end) = self.align(from, to);
        (self.commits(start, end), seconds(end.since(start)))
    }

    /// Returns the transactions per second that succeeded between two times; `None` if that is unknown.
    fn committed_rate(&self, from: Ms, to: Ms) -> Option<f64> {
        let (commits, time) = self.aligned_commits(from, to);
        self.has_read_blocks(to).then_some(commits.estimate()? / time)
    }

    /// Returns whether the load met `goal` between two times, of which the second must be recent.
    pub(crate) fn check_goal(&self, goal: LoadGoal, from: Ms, to: Ms) -> Result<bool, Undecided> {
        if self.end() < to || !self.has_read_blocks(to) {
            return Err(Undecided::UnreadBlocks);
        }
        let (commits, is_proven, is_possible) = match goal {
            LoadGoal::Throughput(threshold) => {
                let least = match threshold {
                    Threshold::Absolute(rate) => rate,
                    Threshold::Percent(share) => self.baseline(from)?.0 * share / 100.0,
                };
                let (commits, time) = self.aligned_commits(from, to);
                // A transaction is recognized by the hash in the node's response.
                let unanswered = self.increase(self.start, to, LoadCounts::unanswered);
                let unrecognized = unanswered.min(commits.unmatched as f64);
                let is_proven = commits.proven().count() as f64 / time >= least;
                let is_possible = (commits.possible().count() as f64 + unrecognized) / time >= least;
                (commits, is_proven, is_possible)
            }
            LoadGoal::Latency(percent, threshold) => {
                let most = self.latency_limit(percent, threshold, from)?;
                let commits = self.commits(from, to);
                // A chain must not pass on only the transactions that it did commit.
                let all = commits.included() + self.count_overdue(from, to, most);
                if all == 0 {
                    return Err(Undecided::NoTransactions);
                }
                let is_proven = commits.proven().count_up_to(most) * 100 >= all * percent;
                let is_possible = commits.possible().count_up_to(most) * 100 >= all * percent;
                (commits, is_proven, is_possible)
            }
        };
        match commits.sample {
            _ if is_proven == is_possible => Ok(is_proven),
            None => Err(Undecided::UnreadResults),
            Some(sample) if sample.failed > 0 => Err(Undecided::MixedSample),
            Some(_) => Err(Undecided::Timeouts),
        }
    }

    /// Returns the bound on a latency percentile for a step that begins at `from`.
    pub(crate) fn latency_limit(&self, percent: u64, threshold: Threshold<Ms>, from: Ms) -> Result<Ms, Undecided> {
        match threshold {
            Threshold::Absolute(time) => Ok(time),
            Threshold::Percent(share) => {
                let usual = self
                    .baseline(from)?
                    .1
                    .percentile(percent)
                    .ok_or(Undecided::NoBaseline)?;
                Ok(Ms((usual.0 as f64 * share / 100.0) as u64))
            }
        }
    }

    /// Returns how many transactions exceeded the latency `limit` between two times, and were still uncommitted at the
    /// second, which must be recent.
    pub(crate) fn count_overdue(&self, from: Ms, to: Ms, limit: Ms) -> u64 {
        let (earliest, latest) = (from.since(limit), to.since(limit));
        let last_block = self.step.load().waiting.iter().rfind(|(at, _)| *at <= to);
        let before_block = last_block.map_or(0, |(at, waited)| {
            waited.count_up_to(at.since(earliest)) - waited.count_up_to(at.since(latest))
        });
        let since = last_block.map_or(earliest, |(at, _)| earliest.max(*at));
        before_block + self.increase(since, latest.max(since), |counts| counts.accepted) as u64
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
        let standing = self.view.run.plan().standing_delays();
        let is_disturbed = |from: Ms, to: Ms| {
            self.view.faults.iter().any(|tracked| {
                if standing.contains(&tracked.fault().id.as_str()) {
                    return tracked.verified().is_none_or(|verified| verified > from);
                }
                let over = tracked.recovered().or(tracked.gated());
                tracked.planned().is_some_and(|planned| planned < to) && over.is_none_or(|over| over > from)
            })
        };
        let pairs = self
            .step
            .load()
            .blocks
            .windows(2)
            .skip_while(|pair| pair[0].included() == 0);
        let pairs: Vec<_> = pairs
            .filter(|pair| pair[1].at <= until && !is_disturbed(pair[0].at, pair[1].at))
            .collect();
        let time = Ms(pairs.iter().map(|pair| pair[1].at.since(pair[0].at).0).sum());
        let commits = self
            .step
            .load()
            .count_commits(self.load, pairs.iter().map(|pair| &pair[1]));
        let succeeded = commits.estimate().ok_or(Undecided::UnreadResults)?;
        if time < self.view.run.plan().network.block_time * MIN_BLOCKS || succeeded == 0.0 {
            return Err(Undecided::NoBaseline);
        }
        Ok((succeeded / seconds(time), commits.possible()))
    }

    /// Returns what kept the committed rate below the offered one between two times; `None` if nothing did.
    pub(crate) fn find_limit(&self, starvation: &Starvation, from: Ms, to: Ms) -> Option<Limit> {
        let (lost, limit) = self.find_largest_loss(starvation, from, to);
        (!is_tolerable(lost, self.count_due(from, to))).then_some(limit)
    }

    /// Returns the most transactions that were lost to one cause between two times, and that cause.
    pub(super) fn find_largest_loss(&self, starvation: &Starvation, from: Ms, to: Ms) -> (f64, Limit) {
        let (increase, time) = (
            |total: fn(&LoadCounts) -> u64| self.increase(from, to, total),
            to.since(from),
        );
        let (offered, accepted) = (self.count_due(from, to), increase(|counts| counts.accepted));
        let (refused, undelivered) = (increase(|counts| counts.refused), increase(|counts| counts.undelivered));
        let is_saturated = increase(|counts| counts.busy.0) > SATURATED * time.0 as f64;
        let in_one_block = accepted / seconds(time) * seconds(self.view.run.plan().network.block_time);
        let (commits, aligned_time) = self.aligned_commits(from, to);
        let included = commits.included() as f64;
        let backlog = accepted - in_one_block - included / aligned_time * seconds(time);
        let failed = commits.estimate().map_or(0.0, |succeeded| included - succeeded);
        let losses = [
            (undelivered, Limit::Trialnet),
            (
                offered - accepted - refused - undelivered,
                if is_saturated {
                    Limit::Trialnet
                } else {
                    Limit::SlowResponses
                },
            ),
            (refused, Limit::Rejections),
            (failed, Limit::Failures),
            (if self.has_read_blocks(to) { backlog } else { 0.0 }, Limit::Blocks),
        ];
        let (lost, limit) = losses
            .into_iter()
            .max_by(|a, b| a.0.total_cmp(&b.0))
            .expect("there are several causes");
        let is_starved =
            matches!(limit, Limit::SlowResponses | Limit::Blocks) && starvation.has_excessive_waits(from, to);
        (lost, if is_starved { Limit::HostCpu } else { limit })
    }

    pub(crate) fn summarize(&self, starvation: &Starvation, name: String, from: Ms, to: Ms) -> LoadPeriod {
        let (time, latencies) = (to.since(from), self.commits(from, to).possible());
        // Rounded, so that `verdict.json` holds the exact value.
        let round = |rate: f64| (rate * 100.0).round() / 100.0;
        let rate = |count: f64| round(count / seconds(time));
        let percentiles = [50, 95, 99].map(|percent| latencies.percentile(percent).unwrap_or_default().0);
        LoadPeriod {
            load: self.load.id.clone(),
            name,
            duration_ms: time.0,
            offered: if self.load.ramp.is_empty() {
                self.load.rate
            } else {
                rate(self.count_due(from, to))
            },
            sent: rate(self.increase(from, to, |counts| counts.sent)),
            accepted: rate(self.increase(from, to, |counts| counts.accepted)),
            committed: self.committed_rate(from, to).map(round),
            latency_ms: (latencies.count() > 0).then_some(percentiles),
            limit: self.find_limit(starvation, from, to),
        }
    }

    /// Returns the whole period of the load, and those around each fault. The time between two faults is listed once,
    /// as after the first. Periods shorter than one block time are omitted. A ramp has its stages instead.
    fn periods(&self, starvation: &Starvation) -> Vec<LoadPeriod> {
        if !self.load.ramp.is_empty() {
            return self.ramp_stages(starvation);
        }
        let (start, end) = (self.start, self.end());
        let mut faults: Vec<_> = self
            .view
            .faults
            .iter()
            .filter_map(|tracked| {
                let (from, to) = (
                    tracked.planned()?.max(start),
                    tracked.revert_verified().unwrap_or(end).min(end),
                );
                (from <= to).then_some((from, to, &tracked.fault().id))
            })
            .collect();
        faults.sort();
        let mut periods = vec![("total".to_owned(), start, end)];
        periods.extend(
            faults
                .first()
                .map(|(from, _, id)| (format!("before {id}"), start, *from)),
        );
        for (from, to, id) in &faults {
            let next = faults
                .iter()
                .find(|(_, other_end, _)| other_end > to)
                .map_or(end, |(next, ..)| *next);
            periods.extend([(format!("during {id}"), *from, *to), (format!("after {id}"), *to, next)]);
        }
        periods.retain(|(_, from, to)| to.since(*from) >= self.view.run.plan().network.block_time);
        periods
            .into_iter()
            .map(|(name, from, to)| self.summarize(starvation, name, from, to))
            .collect()
    }
}

/// One transaction at each edge of a period may belong to its neighbor.
pub(super) const EDGE_TRANSACTIONS: f64 = 2.0;

/// Whether `lost` of the `offered` transactions are few.
pub(super) fn is_tolerable(lost: f64, offered: f64) -> bool {
    lost <= (TOLERANCE * offered).max(EDGE_TRANSACTIONS)
}
