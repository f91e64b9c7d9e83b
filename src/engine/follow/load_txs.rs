//! Looks up a sample of a load's transactions, to check what a block's list of transactions does not show: that they
//! succeed, become final, and stay committed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::join;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_model::definition::query::Queries;
use trialnet_model::record::Record;
use trialnet_model::record::load::{FINALITY_BLOCKS, SAMPLE_RATE};
use trialnet_model::sync::lock;
use trialnet_model::{Load, Ms, NodeName, Plan};
use trialnet_rpc::RpcError;

use super::debts::accepted_now;
use super::results::record_load_commit;
use crate::network::Network;
use crate::tx_results::{POLL_INTERVAL, is_final, record_tx_failure};

/// How many of a load's transactions are polled at once.
const MAX_TRACKED: u16 = 256;
/// How many lookups of transactions a load sends to one node at once.
const MAX_LOOKUPS: usize = 4;
/// How long a failed lookup delays the next one that takes its place.
const FAILURE_DELAY: Ms = Ms(500);
/// How long to poll for the commit of a load's transaction. Until the load's first commit, there is no time limit.
const TRACK_TIMEOUT: Ms = Ms::secs(60);

/// How many tracked transactions must fail in a row for a load that has had commits to count as failing.
const FAILURES_IN_A_ROW: u32 = 3;

/// How many transactions per second are tracked if a fault discards writes. Only a tracked one can be found lost.
const TRACKED_FOR_DURABILITY: f64 = 50.0;

/// The state of polling for the commits of one load's transactions.
#[derive(Clone)]
pub(crate) struct LoadSample {
    load: Arc<Load>,
    sampler: Arc<Mutex<Sampler>>,
    /// Limits how many transactions are polled for their commit at once; each holds one permit.
    slots: Arc<Semaphore>,
    lookups: Arc<BTreeMap<NodeName, LookupLimiter>>,
    /// Cancelled when polling first finds one of the load's transactions committed.
    first_commit: CancellationToken,
    /// Cancelled when a block first lists one of the load's transactions, or no block will.
    first_inclusion: CancellationToken,
    /// The number of tracked transactions that have failed in a block since the last one that succeeded.
    failures: Arc<AtomicU32>,
    /// When each node accepted the newest of its tracked transactions that have succeeded.
    last_committed: Arc<Mutex<BTreeMap<NodeName, Ms>>>,
}

impl LoadSample {
    pub(crate) fn new(plan: &Plan, load: &Load, first_inclusion: CancellationToken) -> Self {
        let discards_writes = plan.every_fault().any(|fault| fault.impact().discards_writes());
        let tracked_rate = if discards_writes {
            TRACKED_FOR_DURABILITY
        } else {
            SAMPLE_RATE
        };
        Self {
            load: Arc::new(load.clone()),
            sampler: Arc::new(Sampler::new(load.rate, tracked_rate, load.nodes.len()).into()),
            slots: Arc::new(Semaphore::new(MAX_TRACKED.into())),
            lookups: Arc::new(
                load.nodes
                    .iter()
                    .map(|node| (node.clone(), LookupLimiter::new()))
                    .collect(),
            ),
            first_commit: CancellationToken::new(),
            first_inclusion,
            failures: Arc::default(),
            last_committed: Arc::default(),
        }
    }

    /// Whether a tracked transaction has succeeded that `node` accepted after the time `since`.
    pub(crate) fn has_commit_after(&self, node: &NodeName, since: Ms) -> bool {
        lock(&self.last_committed).get(node) > Some(&since)
    }

    /// Waits until one of the load's transactions is seen committed, or none is looked for any more.
    pub(crate) async fn wait_for_first_commit(&self) {
        let none_tracked = self.slots.acquire_many(MAX_TRACKED.into());
        let finished = join(none_tracked, self.first_inclusion.cancelled());
        drop(self.first_commit.run_until_cancelled(finished).await);
    }

    /// Starts polling for a transaction that was `due` at this time, if it belongs to the sample. `target` is the index
    /// in [`Load::nodes`] of the node that has accepted it.
    pub(crate) fn track_if_sampled(&self, network: &Arc<Network>, target: usize, hash: String, due: Instant) {
        if lock(&self.sampler).select(target)
            && network.plan.network.queries().is_none_or(Queries::can_find_tx)
            && let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned()
        {
            let tracking = {
                let sample = self.clone();
                let network = Arc::clone(network);
                async move {
                    let node = &sample.load.nodes[target];
                    sample.track_load_tx(&network, &hash, node, due).await;
                    drop(slot);
                }
            };
            network.spawn(tracking);
        }
    }

    /// Polls the node that accepted a load transaction until the commit is final, and records the time since `begun`.
    async fn track_load_tx(&self, network: &Network, hash: &str, node: &NodeName, begun: Instant) {
        let id = self.load.id.clone();
        let mut counted = false;
        let blocks = if network.plan.network.reports_finalized() {
            FINALITY_BLOCKS
        } else {
            0
        };
        let timeout = TRACK_TIMEOUT + Ms(blocks * network.plan.network.block_time.0);
        let debt = accepted_now(network, node, hash).await;
        // The highest block that is known not to include the transaction.
        let mut excluded = debt.height;
        let mut has_result = false;
        // A load may be sent into a halt of any length.
        while begun.elapsed() < timeout.duration() || counted && !self.first_commit.is_cancelled() {
            let response = self.lookups[node].run(async { network.rpc[node].tx(hash).await }).await;
            // Tracking is impossible on a node without a transaction index.
            if matches!(response, Ok(_) | Err(RpcError::NotFinal(_))) && !counted {
                counted = true;
                network.txs.add_uncommitted(&id, debt.clone());
                network.engine.record(Record::Followed { id: id.clone() });
            }
            if let Ok(Some(tx)) = &response
                && !has_result
            {
                has_result = true;
                network.engine.record(Record::LoadTxResult {
                    id: id.clone(),
                    height: tx.height,
                    accepted_height: debt.height,
                    succeeded: tx.code == 0,
                });
            }
            if let Ok(Some(tx)) = response
                && is_final(network, &tx)
            {
                record_load_commit(network, node, &id, hash, &tx);
                // A transaction that failed in execution does not count.
                if tx.code == 0 {
                    let after = Ms::from(begun.elapsed());
                    network.engine.record(Record::Committed { id, after });
                    lock(&self.last_committed)
                        .entry(node.clone())
                        .and_modify(|last| *last = debt.accepted.max(*last))
                        .or_insert(debt.accepted);
                    self.first_commit.cancel();
                    self.failures.store(0, Ordering::Relaxed);
                    return;
                }
                let has_commits = self.first_commit.is_cancelled();
                let limit = if has_commits { FAILURES_IN_A_ROW } else { 1 };
                if self.failures.fetch_add(1, Ordering::Relaxed) + 1 == limit {
                    record_tx_failure(network, &id, &tx);
                }
                return;
            }
            if network.plan.network.reports_finalized() && counted {
                // Hundreds of transactions wait for finality at once, and polling for each would overload the nodes.
                excluded = wait_for_finalized_above(network, node, excluded)
                    .await
                    .unwrap_or(excluded);
            } else {
                // Back off: 10 % precision is enough, and a halted chain is not flooded with queries.
                tokio::time::sleep(POLL_INTERVAL.duration().max(begun.elapsed() / 10)).await;
            }
        }
    }
}

/// Waits until a node reports a finalized height above `height`, and returns it; `None` after [`TRACK_TIMEOUT`].
async fn wait_for_finalized_above(network: &Network, node: &NodeName, height: u64) -> Option<u64> {
    let node = node.clone();
    let finalized = network.engine.wait_within(TRACK_TIMEOUT, move |judge| {
        let finalized = judge.view().finalized_height(&node)?;
        (finalized > height).then_some(finalized)
    });
    finalized.await
}

/// Limits the lookups of transactions on one node.
///
/// Each concurrent request, and each request to a node that is down, needs a new connection. On Kubernetes that is a
/// port-forward, and hundreds of them per second take the CPU that the node needs to restart.
struct LookupLimiter(Semaphore);

impl LookupLimiter {
    fn new() -> Self {
        Self(Semaphore::new(MAX_LOOKUPS))
    }

    async fn run<T, E>(&self, lookup: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let _permit = self.0.acquire().await;
        let result = lookup.await;
        if result.is_err() {
            tokio::time::sleep(FAILURE_DELAY.duration()).await;
        }
        result
    }
}

/// Selects one of every few transactions of each node, regardless of the chain's progress.
struct Sampler {
    /// One in this many transactions is selected.
    every: usize,
    /// How many transactions each node has accepted.
    accepted: Vec<usize>,
}

impl Sampler {
    fn new(rate: f64, tracked_rate: f64, nodes: usize) -> Self {
        Self {
            every: ((rate / tracked_rate).ceil() as usize).max(1),
            accepted: vec![0; nodes],
        }
    }

    /// Returns whether the next transaction of the node with this index is selected.
    fn select(&mut self, node: usize) -> bool {
        let round = self.accepted[node] / self.every;
        let position = self.accepted[node] % self.every;
        self.accepted[node] += 1;
        // The position moves in each round, so that the sample does not fall into step with a periodic loss.
        position == (node * self.every / self.accepted.len() + round) % self.every
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_failing_node_gets_few_lookups_per_second() {
        for (result, seconds) in [(Ok(()), 0), (Err(()), 10)] {
            let limiter = LookupLimiter::new();
            let begun = Instant::now();
            futures::future::join_all((0..80).map(|_| limiter.run(async { result }))).await;
            assert_eq!(begun.elapsed().as_secs(), seconds);
        }
    }

    #[test]
    fn the_sample_meets_every_periodic_loss() {
        for (rate, period) in [(8.0, 2), (8.0, 4), (8.0, 5), (12.0, 3), (40.0, 2), (40.0, 10)] {
            let mut sampler = Sampler::new(rate, SAMPLE_RATE, 4);
            let selected: Vec<usize> = (0..400).filter(|_| sampler.select(0)).collect();
            for phase in 0..period {
                let is_met = selected.iter().any(|number| number % period == phase);
                assert!(is_met, "{phase} of {period} at {rate} per second");
            }
        }
    }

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
