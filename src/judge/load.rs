//! Checks that a `load` step sends its transactions, and that the chain accepts and commits at least one of them.

pub(crate) mod rates;

use std::collections::VecDeque;

use trialnet_model::load::{Latencies, LoadCounts};
use trialnet_model::record::Record;
use trialnet_model::{Action, Load, Ms, Step};

use crate::Judge;
use crate::findings::DraftFinding;

/// How long after its window an expectation waits for the window's blocks to be read.
pub(crate) const READ_TIMEOUT: Ms = Ms::secs(20);

/// The transaction counts and commit latencies of a `load` step so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadTrack {
    /// The load's totals at each time at which they were recorded.
    counts: Vec<(Ms, LoadCounts)>,
    /// When a transaction was last not accepted, and why.
    last_error: Option<(Ms, String)>,
    /// The commit time of each block that was read, and the latencies of the load's transactions in it.
    blocks: Vec<(Ms, Latencies)>,
    /// For the recent blocks: the commit time, and how long the uncommitted transactions had waited by then.
    waiting: VecDeque<(Ms, Latencies)>,
    /// The height of the last of `blocks`.
    read_height: u64,
    /// The number of transactions in `blocks`.
    committed: u64,
    /// The number of transactions whose commit trialnet watched for, whether or not they were committed.
    tracked: usize,
    /// The commit latencies of the tracked transactions.
    sample_latencies: Vec<Ms>,
    /// How many committed transactions were found again at the end of the run; `None` if they were not looked up.
    confirmed: Option<u64>,
}

impl LoadTrack {
    /// Describes how many of the load's transactions were sent, accepted and committed, and their commit latencies.
    pub(crate) fn describe(&self) -> String {
        let Some((
            _,
            LoadCounts {
                sent,
                accepted,
                refused,
                ..
            },
        )) = self.counts.last()
        else {
            return String::new();
        };
        let mut parts = vec![format!("sent {sent}, accepted {accepted}, rejected {refused}")];
        let with_latencies = |text: String, latencies: Latencies| match [50, 95, 99]
            .map(|share| latencies.percentile(share))
        {
            [Some(median), Some(p95), Some(p99)] => format!("{text} after {median} (median), {p95} (p95), {p99} (p99)"),
            _ => text,
        };
        if self.committed > 0 {
            let latencies = Latencies::merge(self.blocks.iter().map(|(_, latencies)| latencies));
            parts.push(with_latencies(format!("{} were in blocks", self.committed), latencies));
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
        let load = &mut self.steps[step].load;
        match *record {
            Record::Load { ref counts, .. } => {
                let mut counts = counts.clone();
                if let Some(error) = counts.error.take() {
                    load.last_error = Some((self.now, error));
                }
                load.counts.push((self.now, counts));
            }
            Record::LoadBlock {
                height,
                age,
                ref latencies,
                ref waiting,
                ..
            } => {
                while load
                    .waiting
                    .get(1)
                    .is_some_and(|(at, _)| self.now.since(*at) > READ_TIMEOUT)
                {
                    load.waiting.pop_front();
                }
                load.waiting.push_back((self.now.since(age), waiting.clone()));
                load.blocks.push((self.now.since(age), latencies.clone()));
                (load.read_height, load.committed) = (height, load.committed + latencies.count());
            }
            Record::Followed { .. } => load.tracked += 1,
            Record::CommitsRechecked { confirmed, .. } => *load.confirmed.get_or_insert(0) += confirmed,
            Record::Committed { after, .. } => {
                load.sample_latencies.push(after);
                if let Some(tx) = self.txs.get_mut(id) {
                    tx.failure = None;
                }
            }
            _ => {}
        }
    }

    /// Reports a finished load if none of its transactions was accepted, or less than half of them were sent.
    pub(crate) fn on_load_ended(&mut self, step: usize, load: &Load) {
        let track = &self.steps[step];
        if track.began.is_none() || self.run.closed.is_some() || self.run.infra_lost {
            return;
        }
        match track.load.counts.last() {
            Some((
                _,
                LoadCounts {
                    accepted: 0,
                    refused: 1..,
                    ..
                },
            )) => {
                let expected = "some of the load's transactions are accepted";
                self.fail_load_unless_starved(step, expected);
            }
            Some((_, counts)) => self.check_load_rate(step, load, counts.sent.saturating_sub(counts.undelivered)),
            None => {}
        }
    }

    /// At the end of the run, reports each `load` step of which no tracked transaction was committed, or whose
    /// transactions began to fail in their blocks and never succeeded again.
    pub(crate) fn check_load_commits(&mut self) {
        for step in 0..self.steps.len() {
            let Action::Load(Load { id, .. }) = &self.plan.steps[step].action else {
                continue;
            };
            let failure = self.txs.get(id).and_then(|tx| tx.failure.as_ref());
            let load = &self.steps[step].load;
            let expected = match failure {
                _ if load.tracked > 0 && load.sample_latencies.is_empty() => {
                    "some of the load's transactions are committed"
                }
                Some(_) => "the load's transactions keep succeeding",
                None => continue,
            };
            match failure {
                Some(failure) => self.fail_load(step, expected, format!("{}; {failure}", load.describe())),
                None => self.fail_load_unless_starved(step, expected),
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
