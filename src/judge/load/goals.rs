//! Decides whether a load has met a goal for its throughput or its latency.

use trialnet_model::Ms;
use trialnet_model::record::load::{Latencies, LoadCounts, LoadGoal, MIN_BLOCKS, Threshold};

use crate::load::LoadView;
use crate::view::load::commits::Commits;
use crate::view::series::seconds;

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
    pub(super) const fn of(commits: &Commits) -> Self {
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

impl LoadView<'_> {
    /// Returns whether the load met `goal` between two times, of which the second must be recent.
    pub(crate) fn check_goal(&self, goal: LoadGoal, from: Ms, to: Ms) -> Result<bool, Undecided> {
        if self.end() < to || !self.has_read_blocks(to) {
            return Err(Undecided::UnreadBlocks);
        }
        match goal {
            LoadGoal::Throughput(threshold) => self.check_throughput(threshold, from, to),
            LoadGoal::Latency(percent, threshold) => self.check_latency(percent, threshold, from, to),
            LoadGoal::Committed(percent) => self.check_share(percent, None, to),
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
}
