//! Checks that a `load` step sends its transactions, and that the chain accepts and commits at least one of them.

mod commits;
pub(crate) mod rates;

use std::collections::{BTreeMap, VecDeque};

use trialnet_model::load::{FINALITY_BLOCKS, Latencies, LoadCounts};
use trialnet_model::query::Queries;
use trialnet_model::record::Record;
use trialnet_model::{Action, Load, Ms, Plan, Step};

use self::commits::{Block, CONCLUSIVE_FAILURES, SampleResults};
use crate::Judge;
use crate::findings::DraftFinding;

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
    counts: Vec<(Ms, LoadCounts)>,
    /// When a transaction was last not accepted, and why.
    last_error: Option<(Ms, String)>,
    /// The blocks that were read, in order.
    blocks: Vec<Block>,
    /// The results of the tracked transactions, by height.
    sample_results: BTreeMap<u64, SampleResults>,
    /// For the recent blocks: the commit time, and how long the uncommitted transactions had waited by then.
    waiting: VecDeque<(Ms, Latencies)>,
    /// The height of the last of `blocks`.
    read_height: u64,
    /// The number of transactions in `blocks`, including failed ones.
    included: u64,
    /// The number of transactions whose commit trialnet watched for, whether or not they were committed.
    tracked: usize,
    /// The commit latencies of the tracked transactions.
    sample_latencies: Vec<Ms>,
    /// How many committed transactions were found again at the end of the run; `None` if they were not looked up.
    confirmed: Option<u64>,
}

impl LoadTrack {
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
                while self
                    .waiting
                    .get(1)
                    .is_some_and(|(at, _)| now.since(*at) > read_timeout(plan))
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
        match self.counts.last().filter(|(_, counts)| counts.accepted == 0) {
            Some((_, counts)) if counts.timed_out > 0 => LoadOutcome::Unknown(expected),
            Some((_, counts)) if counts.refused > 0 => LoadOutcome::Missed(expected),
            _ => LoadOutcome::Held,
        }
    }

    /// Checks at the end of the run that some accepted transactions were committed, and that the last ones did not
    /// fail. `is_failing` says whether the last tracked ones failed, and `is_read` whether all blocks were read.
    fn check_commits(&self, plan: &Plan, is_failing: bool, is_read: bool) -> LoadOutcome {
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
        if self.counts.last().is_none_or(|(_, counts)| counts.accepted == 0) {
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
        let has_success = |block: &Block| !block.results.is_unknown && block.latencies.count() > 0;
        // The blocks may name the load's transactions differently than the responses.
        let are_empty = self.included == 0 && self.blocks.iter().all(|block| block.results.unmatched == 0);
        if last_failures > 0 && last_failures == self.included {
            LoadOutcome::Failed(committed)
        } else if last_failures >= CONCLUSIVE_FAILURES {
            LoadOutcome::Failed(succeeding)
        } else if self.blocks.iter().any(has_success) {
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
        let Some((
            _,
            LoadCounts {
                sent,
                accepted,
                refused,
                timed_out,
                ..
            },
        )) = self.counts.last()
        else {
            return String::new();
        };
        let mut parts = vec![format!("sent {sent}, accepted {accepted}, rejected {refused}")];
        if *timed_out > 0 {
            parts.push(format!("{timed_out} timed out"));
        }
        let with_latencies = |text: String, latencies: Latencies| match [50, 95, 99]
            .map(|share| latencies.percentile(share))
        {
            [Some(median), Some(p95), Some(p99)] => format!("{text} after {median} (median), {p95} (p95), {p99} (p99)"),
            _ => text,
        };
        if self.included > 0 {
            let latencies = Latencies::merge(self.blocks.iter().map(|block| &block.latencies));
            parts.push(with_latencies(format!("{} were in blocks", self.included), latencies));
            let failed: u64 = self.blocks.iter().map(|block| block.results.failed).sum();
            if failed > 0 {
                parts.push(format!("{failed} of them failed"));
            }
            parts.push(format!(
                "{} of {} tracked ones were seen to succeed",
                self.sample_latencies.len(),
                self.tracked
            ));
        } else if self.tracked > 0 {
            let text = format!(
                "{} of {} tracked transactions were committed",
                self.sample_latencies.len(),
                self.tracked
            );
            parts.push(with_latencies(text, self.sample_latencies.iter().copied().collect()));
        } else if *accepted > 0 && !self.blocks.is_empty() {
            parts.push(format!(
                "none was found in the blocks up to height {}",
                self.read_height
            ));
        }
        parts.extend(
            self.confirmed
                .map(|count| format!("{count} were looked up and still committed at the end")),
        );
        parts.extend(self.last_error.iter().map(|(_, error)| format!("last error: {error}")));
        parts.join("; ")
    }
}

impl Judge {
    /// Updates the transaction counts or the commit latencies of the `load` step with this `id`.
    pub(crate) fn on_load(&mut self, id: &str, record: &Record) {
        let has_id = |step: &Step| matches!(&step.action, Action::Load(load) if load.id == id);
        let Some(step) = self.plan.steps.iter().position(has_id) else {
            return;
        };
        self.steps[step].load.apply(&self.plan, self.now, record);
        if matches!(record, Record::Committed { .. })
            && let Some(tx) = self.txs.get_mut(id)
        {
            tx.failure = None;
        }
    }

    /// Reports a finished load if none of its transactions was accepted, or less than half of them were sent.
    pub(crate) fn on_load_ended(&mut self, step: usize, load: &Load) {
        let track = &self.steps[step];
        if track.began.is_none() || self.run.closed.is_some() || self.run.infra_lost {
            return;
        }
        match (track.load.check_acceptance(), track.load.counts.last()) {
            (LoadOutcome::Held, Some((_, counts))) => {
                self.check_load_rate(step, load, counts.sent.saturating_sub(counts.undelivered));
            }
            (outcome, _) => self.report_load(step, outcome, None),
        }
    }

    /// At the end of the run, reports each `load` step of which no transaction was seen committed, or whose
    /// transactions began to fail in their blocks and never succeeded again.
    pub(crate) fn check_load_commits(&mut self) {
        for step in 0..self.steps.len() {
            let Action::Load(Load { id, .. }) = &self.plan.steps[step].action else {
                continue;
            };
            let failure = self.txs.get(id).and_then(|tx| tx.failure.clone());
            if let Some(view) = self.load_view(id) {
                self.report_load(step, view.check_commits(failure.is_some()), failure);
            }
        }
    }

    /// Adds the finding for an outcome, if it has one. `failure` describes a failed transaction.
    fn report_load(&mut self, step: usize, outcome: LoadOutcome, failure: Option<String>) {
        let mut observed = self.steps[step].load.describe();
        observed.extend(failure.map(|failure| format!("; {failure}")));
        match outcome {
            LoadOutcome::Held | LoadOutcome::Waived => {}
            LoadOutcome::Failed(expected) => self.fail_load(step, expected, observed),
            LoadOutcome::Missed(expected) => self.fail_load_unless_starved(step, expected),
            LoadOutcome::Unknown(expected) => {
                let expected = format!("responses that show whether {expected}");
                let draft = DraftFinding::new("evidence/not-evaluated", self.began(step), expected, observed);
                self.add_finding(draft.in_step(step));
            }
        }
    }

    /// Reports the transactions of the load `id` that `node` had reported as committed, and has `lost` since.
    pub(crate) fn on_commits_rechecked(&mut self, id: &str, node: &str, lost: &[(String, u64)], unanswered: u64) {
        let Some(i) = self.node_index(node) else { return };
        let wiped_height = self.nodes[i].wiped_height;
        let lost: Vec<_> = lost.iter().filter(|(_, height)| *height > wiped_height).collect();
        if let Some((hash, height)) = lost.first() {
            let expected = format!("transaction {hash} of \"{id}\" stays committed at height {height}");
            let observed = format!(
                "the node no longer has it in that block; it lost {} in total",
                lost.len()
            );
            let draft = DraftFinding::new("safety/tx-lost", self.now, expected, observed);
            self.add_finding(draft.on_node(i).at_height(*height));
        } else if unanswered > 0 && wiped_height == 0 && self.run.settling.is_some() {
            let expected = format!("a second lookup of each committed transaction of \"{id}\"");
            let observed = format!("the node did not answer {unanswered} of the lookups");
            self.add_finding(DraftFinding::new("evidence/not-evaluated", self.now, expected, observed).on_node(i));
        }
    }

    /// Reports a load without results. On an overloaded host, its requests and lookups may only have timed out.
    fn fail_load_unless_starved(&mut self, step: usize, expected: &str) {
        let (began, observed) = (self.began(step), self.steps[step].load.describe());
        let Some(cause) = self.describe_starvation(began, self.now.since(began)) else {
            return self.fail_load(step, expected, observed);
        };
        let expected = format!("enough CPU time to check the load ({expected})");
        let draft = DraftFinding::new("evidence/starved", began, expected, format!("{cause}; {observed}"));
        self.add_finding(draft.in_step(step));
    }

    fn fail_load(&mut self, step: usize, expected: &str, observed: String) {
        let draft = DraftFinding::new("expect/load", self.began(step), expected, &observed);
        self.steps[step].failed = Some(observed);
        self.add_finding(draft.in_step(step));
    }

    /// Reports a load that sent less than half of its transactions, which happens if the nodes or the host are too
    /// slow.
    fn check_load_rate(&mut self, step: usize, load: &Load, sent: u64) {
        let began = self.began(step);
        // A load without a duration lasts until all other steps and faults have ended. After that it only waits for
        // responses.
        let others = self.steps.iter().enumerate().filter(|(other, _)| *other != step);
        let faults = self.faults.iter().filter_map(|tracked| tracked.revert_verified);
        let last_end = others.filter_map(|(_, track)| track.ended).chain(faults).max();
        let lasted = load.duration.unwrap_or(last_end.unwrap_or(self.now).since(began));
        #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^53")]
        let (sent, requested) = (sent as f64, load.rate * lasted.0 as f64 / 1000.0);
        let mut nodes = load.nodes.iter().filter_map(|name| self.node_index(name));
        let blocked = nodes.any(|i| self.was_rpc_blocked(i, began));
        if blocked || sent >= requested / 2.0 {
            return;
        }
        let rate = load.rate;
        let expected = format!("about {requested:.0} transactions are sent: {rate} per second for {lasted}");
        let observed = self.steps[step].load.describe();
        self.add_finding(DraftFinding::new("evidence/load-short", began, expected, observed).in_step(step));
    }
}
