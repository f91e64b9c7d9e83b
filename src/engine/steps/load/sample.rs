//! Looks up a sample of a load's transactions, to check what a block's list of transactions does not show: that they
//! succeed, become final, and stay committed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::join;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_chain::Queries;
use trialnet_chain::history::find_pruning_boundary;
use trialnet_judge::Judge;
use trialnet_model::load::{FINALITY_BLOCKS, SAMPLE_RATE};
use trialnet_model::record::{Query, Record};
use trialnet_model::sync::lock;
use trialnet_model::{Load, Ms, NodeName, Plan};

use crate::network::Network;
use crate::probe::poll_until;
use crate::steps::txs::{LOOKUP_TIMEOUT, POLL_INTERVAL};

/// How many of a load's transactions are polled at once.
const MAX_TRACKED: u16 = 256;
/// How long to poll for the commit of a load's transaction. Until the load's first commit, there is no time limit.
const TRACK_TIMEOUT: Ms = Ms::secs(60);

/// How many tracked transactions must fail in a row for a load that has had commits to count as failing.
const FAILURES_IN_A_ROW: u32 = 3;

/// How many transactions per second are tracked if a fault discards writes. Only a tracked one can be found lost.
const TRACKED_FOR_DURABILITY: f64 = 50.0;

/// The hash and height of each transaction that a node has reported as committed, by node.
type Commits = BTreeMap<NodeName, Vec<(String, u64)>>;

/// The state of polling for the commits of one load's transactions.
#[derive(Clone)]
pub(crate) struct LoadTracker {
    load: Arc<Load>,
    sampler: Arc<Mutex<Sampler>>,
    /// Limits how many transactions are polled for their commit at once; each holds one permit.
    slots: Arc<Semaphore>,
    /// Cancelled when polling first finds one of the load's transactions committed.
    first_commit: CancellationToken,
    /// Cancelled when a block first lists one of the load's transactions, or no block will.
    first_inclusion: CancellationToken,
    /// The number of tracked transactions that have failed in a block since the last one that succeeded.
    failures: Arc<AtomicU32>,
    /// The commits to look up again at the end of the run.
    commits: Arc<Mutex<Commits>>,
}

impl LoadTracker {
    pub(super) fn new(plan: &Plan, load: &Load, first_inclusion: CancellationToken) -> Self {
        let discards_writes = plan.every_fault().any(|fault| fault.impact().discards_writes);
        let tracked_rate = if discards_writes {
            TRACKED_FOR_DURABILITY
        } else {
            SAMPLE_RATE
        };
        Self {
            load: Arc::new(load.clone()),
            sampler: Arc::new(Sampler::new(load.rate, tracked_rate, load.nodes.len()).into()),
            slots: Arc::new(Semaphore::new(MAX_TRACKED.into())),
            first_commit: CancellationToken::new(),
            first_inclusion,
            failures: Arc::default(),
            commits: Arc::default(),
        }
    }
}

impl Network {
    /// Starts polling for a transaction that was `due` at this time, if it belongs to the sample. `target` is the index
    /// in [`Load::nodes`] of the node that has accepted it.
    pub(super) fn track_if_sampled(self: &Arc<Self>, tracker: &LoadTracker, target: usize, hash: String, due: Instant) {
        if lock(&tracker.sampler).select(target)
            && self.plan.network.queries().is_none_or(Queries::can_find_tx)
            && let Ok(slot) = Arc::clone(&tracker.slots).try_acquire_owned()
        {
            let (network, tracker) = (Arc::clone(self), tracker.clone());
            self.spawn(async move {
                network
                    .track_load_tx(&tracker, &hash, &tracker.load.nodes[target], due)
                    .await;
                drop(slot);
            });
        }
    }

    /// Polls the node that accepted a load transaction until the commit is final, and records the time since `begun`.
    async fn track_load_tx(&self, tracker: &LoadTracker, hash: &str, node: &NodeName, begun: Instant) {
        let (id, mut counted) = (tracker.load.id.clone(), false);
        let blocks = if self.plan.network.reports_finalized() {
            FINALITY_BLOCKS
        } else {
            0
        };
        let timeout = TRACK_TIMEOUT + Ms(blocks * self.plan.network.block_time.0);
        // The highest block that is known not to include the transaction.
        let mut excluded = self.quorum_height().await;
        let mut has_result = false;
        // A load may be sent into a halt of any length.
        while begun.elapsed() < timeout.duration() || counted && !tracker.first_commit.is_cancelled() {
            let response = self.rpc[node].tx(hash).await;
            // Tracking is impossible on a node without a transaction index.
            if response.is_ok() && !counted {
                counted = true;
                self.engine.record(Record::Followed { id: id.clone() });
            }
            if let Ok(Some(tx)) = &response
                && !has_result
            {
                has_result = true;
                self.engine.record(Record::LoadTxResult {
                    id: id.clone(),
                    height: tx.height,
                    succeeded: tx.code == 0,
                });
            }
            if let Ok(Some(tx)) = response
                && self.is_final(&tx)
            {
                // A transaction that failed in execution does not count.
                if tx.code == 0 {
                    let after = Ms::from(begun.elapsed());
                    self.engine.record(Record::Committed { id, after });
                    lock(&tracker.commits)
                        .entry(node.clone())
                        .or_default()
                        .push((hash.to_owned(), tx.height));
                    tracker.first_commit.cancel();
                    tracker.failures.store(0, Ordering::Relaxed);
                    return;
                }
                let has_commits = tracker.first_commit.is_cancelled();
                let limit = if has_commits { FAILURES_IN_A_ROW } else { 1 };
                if tracker.failures.fetch_add(1, Ordering::Relaxed) + 1 == limit {
                    self.record_tx_failure(&id, &tx);
                }
                return;
            }
            if self.plan.network.reports_finalized() && counted {
                // Hundreds of transactions wait for finality at once, and polling for each would overload the nodes.
                excluded = self.wait_for_finalized_above(node, excluded).await.unwrap_or(excluded);
            } else {
                // Back off: 10 % precision is enough, and a halted chain is not flooded with queries.
                tokio::time::sleep(POLL_INTERVAL.duration().max(begun.elapsed() / 10)).await;
            }
        }
    }

    /// Returns the ID of each load, with the hashes and heights of its transactions that `node` has reported as
    /// committed.
    pub(crate) fn load_commits_of(&self, node: &str) -> Vec<(String, Vec<(String, u64)>)> {
        let of_load =
            |tracker: &LoadTracker| Some((tracker.load.id.clone(), lock(&tracker.commits).get(node)?.clone()));
        lock(&self.loads).iter().filter_map(of_load).collect()
    }

    /// Asks `node` again for these transactions of the step `id`, except pruned ones, and records the result.
    pub(crate) async fn recheck_commits(&self, id: &str, node: NodeName, txs: Vec<(String, u64)>) {
        let (rpc, mut unanswered) = (&self.rpc[&node], txs.len() as u64);
        let (mut confirmed, mut lost) = (0, Vec::new());
        for (hash, height) in txs {
            match poll_until(LOOKUP_TIMEOUT, || rpc.tx(&hash)).await {
                Ok(Some(tx)) if tx.height == height => confirmed += 1,
                Ok(None) if find_pruning_boundary(rpc, Query::Headers, height).await.is_some() => {}
                Ok(None) if !self.is_lost(rpc, &hash, height).await => continue,
                Ok(_) => lost.push((hash, height)),
                Err(_) => break,
            }
            unanswered -= 1;
        }
        let id = id.to_owned();
        self.engine.record(Record::CommitsRechecked {
            id,
            node,
            confirmed,
            lost,
            unanswered,
        });
    }

    /// Waits until a node reports a finalized height above `height`, and returns it; `None` after [`TRACK_TIMEOUT`].
    async fn wait_for_finalized_above(&self, node: &NodeName, height: u64) -> Option<u64> {
        let node = node.clone();
        let above = move |judge: &Judge| {
            judge
                .view()
                .finalized_height(&node)
                .filter(|finalized| *finalized > height)
        };
        self.engine.wait_within(TRACK_TIMEOUT, above).await
    }

    /// Waits up to `timeout` until each load has seen one of its transactions committed, or has stopped looking.
    pub(crate) async fn wait_for_loads(&self, timeout: Ms) {
        let loads = lock(&self.loads).clone();
        let known = async {
            for tracker in loads {
                let none_tracked = tracker.slots.acquire_many(MAX_TRACKED.into());
                let finished = join(none_tracked, tracker.first_inclusion.cancelled());
                drop(tracker.first_commit.run_until_cancelled(finished).await);
            }
        };
        let _known = tokio::time::timeout(timeout.duration(), known).await;
    }
}

/// Selects transactions that are evenly spaced on each node, regardless of the chain's progress.
struct Sampler {
    /// One in this many transactions is selected.
    every: usize,
    /// For each node, how many more transactions it accepts before one is selected.
    until: Vec<usize>,
}

impl Sampler {
    fn new(rate: f64, tracked_rate: f64, nodes: usize) -> Self {
        let every = ((rate / tracked_rate).ceil() as usize).max(1);
        let until = (0..nodes).map(|node| node * every / nodes).collect();
        Self { every, until }
    }

    /// Returns whether the next transaction of the node with this index is selected.
    fn select(&mut self, node: usize) -> bool {
        let left = self.until[node].checked_sub(1);
        self.until[node] = left.unwrap_or(self.every - 1);
        left.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_are_tracked_evenly_across_nodes() {
        for (rate, nodes) in [
            (2_u32, 4),
            (8, 4),
            (20, 4),
            (30, 4),
            (40, 4),
            (126, 2),
            (12, 3),
            (100, 1),
        ] {
            let mut sampler = Sampler::new(rate.into(), SAMPLE_RATE, nodes);
            let mut tracked = vec![0; nodes];
            for node in (0..nodes).cycle().take(rate as usize * 10) {
                tracked[node] += usize::from(sampler.select(node));
            }
            // Two per second, for ten seconds.
            let even = |count: &usize| count.abs_diff(20 / nodes) <= 1;
            assert!(tracked.iter().all(even), "{rate} per second: {tracked:?}");
        }
    }
}
