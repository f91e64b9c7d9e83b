//! Tracks how many transactions each `load` step has sent, and how many the chain has accepted and committed.

pub(crate) mod commits;

use std::collections::{BTreeMap, VecDeque};

use trialnet_model::definition::query::Queries;
use trialnet_model::record::Record;
use trialnet_model::record::load::{FINALITY_BLOCKS, Latencies, LoadCounts};
use trialnet_model::{Ms, Plan};

use crate::view::load::commits::{Block, CONCLUSIVE_FAILURES, SampleResults};

/// How long after its window an expectation waits for the window's blocks to be read.
const READ_TIMEOUT: Ms = Ms::secs(20);

/// Returns how long after its window an expectation waits for the window's blocks and results.
pub(crate) fn read_timeout(plan: &Plan) -> Ms {
    match plan.network.queries() {
        // A lookup then finds a transaction only once its block is finalized.
        Some(queries) if queries.finalized.is_some() => READ_TIMEOUT + plan.network.block_time * FINALITY_BLOCKS,
        _ => READ_TIMEOUT,
    }
}

/// What the records show about a requirement on a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadOutcome {
    Held,
    /// The chain has no query that shows commits.
    Waived,
    /// Transactions failed in their blocks, which nothing excuses. Holds the requirement.
    Failed(&'static str),
    /// The chain did not meet this requirement in time.
    Missed(&'static str),
    /// The records neither prove nor contradict this requirement.
    Unknown(&'static str),
}

/// The transaction counts and commit latencies of a `load` step so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadTrack {
    /// The load's totals at each time at which they were recorded.
    pub(crate) counts: Vec<(Ms, LoadCounts)>,
    /// When a transaction was last not accepted, and why.
    pub(crate) last_error: Option<(Ms, String)>,
    /// The blocks that were read, in order.
    pub(crate) blocks: Vec<Block>,
    /// The results of the tracked transactions, by height.
    sample_results: BTreeMap<u64, SampleResults>,
    /// For the recent blocks: the commit time, and how long the uncommitted transactions had waited by then.
    pub(crate) waiting: VecDeque<(Ms, Latencies)>,
    /// The height of the last of `blocks`.
    pub(crate) read_height: u64,
    /// The number of transactions in `blocks`, including failed ones.
    pub(crate) included: u64,
    /// The number of transactions whose commit trialnet watched for, whether or not they were committed.
    tracked: usize,
    /// The commit latencies of the tracked transactions.
    pub(crate) sample_latencies: Vec<Ms>,
    /// How many committed transactions were found again at the end of the run; `None` if they were not looked up.
    confirmed: Option<u64>,
}

impl LoadTrack {
    pub(crate) fn counts(&self) -> &[(Ms, LoadCounts)] {
        &self.counts
    }

    /// Returns the latest totals; `None` before the first record.
    pub(crate) fn totals(&self) -> Option<&LoadCounts> {
        self.counts.last().map(|(_, counts)| counts)
    }

    /// Returns the number of transactions whose commit trialnet has watched for.
    pub(crate) const fn tracked(&self) -> usize {
        self.tracked
    }

    /// Whether a tracked transaction has been found in no block.
    pub(crate) fn has_unfound_txs(&self) -> bool {
        let found: u64 = self.sample_results.values().map(|results| results.count()).sum();
        found < self.tracked as u64
    }

    /// Returns when the block before the latest one was committed.
    pub(crate) fn previous_block_time(&self) -> Option<Ms> {
        self.blocks.iter().rev().nth(1).map(|block| block.at)
    }

    /// Applies a record about this load that arrived at the time `now`.
    pub(crate) fn apply(&mut self, plan: &Plan, now: Ms, record: &Record) {
        match *record {
            Record::Load { ref counts, .. } => {
                let mut counts = counts.clone();
                if let Some(error) = counts.error.take() {
                    self.last_error = Some((now, error));
                }
                self.counts.push((now, counts));
            }
            Record::LoadBlock {
                height,
                age,
                ref latencies,
                ref waiting,
                results,
                ..
            } => {
                // A window that is still undecided needs the last block before its end, so one older block stays.
                while let Some((second, _)) = self.waiting.get(1)
                    && now.since(*second) > read_timeout(plan)
                {
                    self.waiting.pop_front();
                }
                let block = Block {
                    at: now.since(age),
                    height,
                    latencies: latencies.clone(),
                    results,
                };
                self.waiting.push_back((block.at, waiting.clone()));
                self.read_height = height;
                self.included += block.included();
                self.blocks.push(block);
            }
            Record::LoadTxResult { height, succeeded, .. } => {
                let results = self.sample_results.entry(height).or_default();
                results.succeeded += u64::from(succeeded);
                results.failed += u64::from(!succeeded);
            }
            Record::Followed { .. } => self.tracked += 1,
            Record::CommitsRechecked { confirmed, .. } => *self.confirmed.get_or_insert(0) += confirmed,
            Record::Committed { after, .. } => self.sample_latencies.push(after),
            _ => {}
        }
    }

    /// Checks that the nodes accepted some of the transactions that a finished load has delivered.
    pub(crate) fn check_acceptance(&self) -> LoadOutcome {
        let expected = "some of the load's transactions are accepted";
        match self.totals() {
            Some(totals) if totals.accepted > 0 => LoadOutcome::Held,
            // A node may have accepted a transaction without answering.
            Some(totals) if totals.timed_out > 0 => LoadOutcome::Unknown(expected),
            Some(totals) if totals.refused > 0 => LoadOutcome::Missed(expected),
            _ => LoadOutcome::Held,
        }
    }

    /// Checks at the end of the run that some accepted transactions were committed, and that the last ones did not
    /// fail. `is_failing` says whether the last tracked ones failed, and `is_read` whether all blocks were read.
    pub(crate) fn check_commits(&self, plan: &Plan, is_failing: bool, is_read: bool) -> LoadOutcome {
        let committed = "some of the load's transactions are committed";
        let succeeding = "the load's transactions keep succeeding";
        let has_tracked_commit = !self.sample_latencies.is_empty();
        if is_failing {
            return LoadOutcome::Failed(if has_tracked_commit { succeeding } else { committed });
        }
        if has_tracked_commit {
            return LoadOutcome::Held;
        }
        if self.tracked > 0 {
            return LoadOutcome::Missed(committed);
        }
        if self.totals().is_none_or(|totals| totals.accepted == 0) {
            return LoadOutcome::Held;
        }

        // No lookup was answered, so only the blocks can tell.
        let queries = plan.network.queries();
        let can_list = queries.is_none_or(Queries::can_list_txs);
        let without_success = self
            .blocks
            .iter()
            .rev()
            .take_while(|block| block.latencies.count() == 0);
        let last_failures: u64 = without_success.map(|block| block.results.failed).sum();
        let has_success = self
            .blocks
            .iter()
            .any(|block| !block.results.is_unknown && block.latencies.count() > 0);
        // The blocks may name the load's transactions differently than the responses.
        let are_empty = self.included == 0 && self.blocks.iter().all(|block| block.results.unmatched == 0);
        if last_failures > 0 && last_failures == self.included {
            LoadOutcome::Failed(committed)
        } else if last_failures >= CONCLUSIVE_FAILURES {
            LoadOutcome::Failed(succeeding)
        } else if has_success {
            LoadOutcome::Held
        } else if can_list && is_read && are_empty {
            LoadOutcome::Missed(committed)
        } else if can_list || queries.is_some_and(Queries::can_find_tx) {
            LoadOutcome::Unknown(committed)
        } else {
            LoadOutcome::Waived
        }
    }

    /// Describes how many of the load's transactions were sent, accepted and committed, and their commit latencies.
    pub(crate) fn describe(&self) -> String {
        let Some(totals) = self.totals() else {
            return String::new();
        };
        let mut parts = vec![format!(
            "sent {}, accepted {}, rejected {}",
            totals.sent, totals.accepted, totals.refused
        )];
        if totals.timed_out > 0 {
            parts.push(format!("{} timed out", totals.timed_out));
        }
        let succeeded = self.sample_latencies.len();
        if self.included > 0 {
            let latencies = Latencies::merge(self.blocks.iter().map(|block| &block.latencies));
            parts.push(format!(
                "{} were in blocks{}",
                self.included,
                describe_latencies(&latencies)
            ));
            let failed: u64 = self.blocks.iter().map(|block| block.results.failed).sum();
            if failed > 0 {
                parts.push(format!("{failed} of them failed"));
            }
            parts.push(format!(
                "{succeeded} of {} tracked ones were seen to succeed",
                self.tracked
            ));
        } else if self.tracked > 0 {
            let latencies = describe_latencies(&self.sample_latencies.iter().copied().collect());
            parts.push(format!(
                "{succeeded} of {} tracked transactions were committed{latencies}",
                self.tracked
            ));
        } else if totals.accepted > 0 && !self.blocks.is_empty() {
            parts.push(format!(
                "none was found in the blocks up to height {}",
                self.read_height
            ));
        }
        if let Some(count) = self.confirmed {
            parts.push(format!("{count} were looked up and still committed at the end"));
        }
        if let Some((_, error)) = &self.last_error {
            parts.push(format!("last error: {error}"));
        }
        parts.join("; ")
    }
}

/// Returns a message suffix with the percentiles of `latencies`; empty if there are none.
fn describe_latencies(latencies: &Latencies) -> String {
    match [50, 95, 99].map(|percent| latencies.percentile(percent)) {
        [Some(median), Some(p95), Some(p99)] => format!(" after {median} (median), {p95} (p95), {p99} (p99)"),
        _ => String::new(),
    }
}
