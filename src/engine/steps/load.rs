//! Sends single transactions and loads, tracks their commits, and reads balances.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use trialnet_chain::rpc::{Committed, Rpc, RpcError};
use trialnet_chain::{Balances, Chain, SENDERS, tx_bytes};
use trialnet_model::record::{BalancesResult, Record, TxEvent};
use trialnet_model::sync::lock;
use trialnet_model::{Condition, Expect, Load, Ms, NodeName, Plan, Tx, TxBody, effects};

use super::membership::Refusal;
use crate::dispatcher::EngineHandle;
use crate::network::Network;

/// The interval for querying a transaction on a node that has not committed it.
const POLL_INTERVAL: Ms = Ms(100);
/// The interval for checking that a node still has a transaction that it has committed.
const RECHECK_INTERVAL: Ms = Ms::secs(2);
/// How long past its end a load may keep sending the transactions that are overdue because the host was slow.
const CATCH_UP: Ms = Ms::secs(2);
/// The maximum number of concurrent requests of a load; more would measure trialnet itself.
const IN_FLIGHT: usize = 64;
const _: () = assert!(IN_FLIGHT as u64 == SENDERS, "each request in flight has its own sender");

/// The limits on polling for the commits of a load's transactions: new ones per second, and concurrent ones. Polling
/// for every transaction would cost more than sending it.
const TRACKED: (f64, u16) = (2.0, 256);
/// How long a load polls for the commit of a transaction. The polling continues until the load's first commit.
const TRACK_TIMEOUT: Ms = Ms::secs(60);

/// The state of polling for the commits of one load's transactions.
#[derive(Clone)]
pub(crate) struct LoadTracker {
    /// One permit per tracked transaction.
    slots: Arc<Semaphore>,
    /// Cancelled when polling first finds one of the load's transactions committed.
    first_commit: CancellationToken,
}

/// The reason why a transaction was not submitted.
#[derive(Debug, thiserror::Error)]
pub(super) enum SubmitError {
    /// The node rejected the transaction, or trialnet did not send it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The node did not respond, so it may or may not have the transaction.
    #[error(transparent)]
    NoResponse(RpcError),
}

impl Network {
    /// Sends a transaction, and then tracks it on every node.
    pub(super) async fn submit_tx(&self, tx: &Tx) -> Result<(), SubmitError> {
        let rpc = self.rpc.get(&tx.node).ok_or(Refusal::NoNode)?;
        let version = self.version_of(&tx.node);
        let bytes = tx_bytes(self.chain, &self.plan, &lock(&self.keys), tx, &version).map_err(Refusal::from)?;
        if let TxBody::Power { validator, power } = &tx.body {
            self.wait_for_pending_power(validator).await?;
            if *power == 0 {
                self.check_removable(rpc, validator).await?;
            }
        }
        let record = |event| {
            self.engine.record(Record::Tx {
                id: tx.id.clone(),
                event,
            })
        };
        match rpc.send_tx(&bytes).await {
            Ok(hash) => {
                if let TxBody::Power { validator, power } = &tx.body {
                    lock(&self.pending_powers).insert(validator.clone(), *power);
                }
                record(TxEvent::Accepted {
                    node: tx.node.clone(),
                    hash: hash.clone(),
                });
                // One task per node, so that a node that does not respond delays no other.
                let depth = effects::finality_depth(&self.plan);
                for (node, rpc) in &self.rpc {
                    let tracking = track_tx(
                        tx.id.clone(),
                        hash.clone(),
                        node.clone(),
                        rpc.clone(),
                        depth,
                        self.engine.clone(),
                    );
                    tokio::spawn(self.over.clone().run_until_cancelled_owned(tracking));
                }
                Ok(())
            }
            Err(error @ RpcError::Failed { .. }) => Err(SubmitError::NoResponse(error)),
            Err(error) => {
                record(TxEvent::Refused {
                    node: tx.node.clone(),
                    reason: error.to_string(),
                });
                Err(SubmitError::Refused(error.into()))
            }
        }
    }

    /// Polls the nodes for the data of an `expect.tx` or `expect.balances`, which the observer does not collect. Never
    /// resolves, because the judge decides the expectation.
    pub(super) async fn poll_for_expectation(&self, step: usize, expect: &Expect) -> Infallible {
        if matches!(expect.condition, Condition::Balances) {
            let depth = effects::finality_depth(&self.plan);
            // Wait for a final block after the genesis.
            let final_height = self
                .engine
                .wait_for(move |judge| judge.quorum_height().checked_sub(depth).filter(|height| *height > 0));
            let height = final_height.await;
            let nodes = self.rpc.iter();
            join_all(nodes.map(|(node, rpc)| self.record_balances(step, node, rpc, (height, depth)))).await;
        }
        if let Condition::Tx { of } = &expect.condition {
            join_all(self.rpc.iter().map(|(node, rpc)| self.refresh_tx(of, node, rpc))).await;
        }
        std::future::pending().await
    }

    /// Queries a node for a transaction again after each restart of the node, and records the commit.
    async fn refresh_tx(&self, id: &str, node: &NodeName, rpc: &Rpc) -> Infallible {
        loop {
            let tx = (id.to_owned(), node.clone());
            if let Some(hash) = self.engine.query(move |judge| judge.stale_tx(&tx.0, &tx.1)).await
                && let Ok(Some(Committed {
                    height,
                    code,
                    confirmations,
                })) = rpc.tx(&hash).await
                && confirmations >= effects::finality_depth(&self.plan)
            {
                let (id, node) = (id.to_owned(), node.clone());
                let event = TxEvent::Committed { node, height, code };
                self.engine.record(Record::Tx { id, event });
            }
            tokio::time::sleep(POLL_INTERVAL.duration()).await;
        }
    }

    async fn record_balances(&self, step: usize, node: &NodeName, rpc: &Rpc, (height, depth): (u64, u64)) {
        let mut last = None;
        loop {
            let result = match final_balances(self.chain, &self.plan, rpc, height, depth).await {
                Ok(Balances { sum, supply }) => BalancesResult::Known {
                    sum: sum.to_string(),
                    supply: supply.to_string(),
                },
                Err(error) => BalancesResult::Unknown {
                    reason: error.to_string(),
                },
            };
            let known = matches!(result, BalancesResult::Known { .. });
            if last.as_ref() != Some(&result) {
                last = Some(result.clone());
                self.engine.record(Record::Balances {
                    step,
                    node: node.clone(),
                    height,
                    result,
                });
            }
            if known {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL.duration()).await;
        }
    }

    /// Sends transactions at the load's rate, for its duration plus at most [`CATCH_UP`], or until all other steps have
    /// finished.
    pub(super) async fn load(&self, load: &Load) {
        let mut tick = tokio::time::interval(interval(load.rate));
        tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut end = load.duration.map(|duration| Instant::now() + duration.duration());
        let mut counts = Counts::default();
        let mut sending = JoinSet::new();
        let tracker = LoadTracker {
            slots: Arc::new(Semaphore::new(TRACKED.1.into())),
            first_commit: CancellationToken::new(),
        };
        lock(&self.loads).push(tracker.clone());
        let mut last_report = Instant::now();
        let targets: Vec<Rpc> = load
            .nodes
            .iter()
            .filter_map(|node| self.rpc.get(node))
            .cloned()
            .collect();
        let mut assigner = TxAssigner::new(load.rate, targets.len());
        while !targets.is_empty() && self.wait_until_due(&mut tick, &mut end).await {
            while sending.len() >= IN_FLIGHT {
                counts.add(sending.join_next().await);
            }
            while let Some(done) = sending.try_join_next() {
                counts.add(Some(done));
            }
            let n = counts.sent;
            let (target, tracked) = assigner.assign(n);
            let rpc = targets[target].clone();
            let (plan, of) = (Arc::clone(&self.plan), load.clone());
            let LoadTracker { slots, first_commit } = tracker.clone();
            let (chain, engine, over) = (self.chain, self.engine.clone(), self.over.clone());
            counts.sent += 1;
            sending.spawn(async move {
                let begun = Instant::now();
                let sent = match chain.capabilities().transactions {
                    Some(transactions) => transactions.send_load(&plan, &of, &rpc, n).await,
                    None => Err(RpcError::unsupported("transactions")),
                };
                let slot = slots.try_acquire_owned().ok().filter(|_| tracked);
                if let (Ok(hash), Some(slot)) = (&sent, slot) {
                    let tracking = track_load_tx(
                        of.id,
                        hash.clone(),
                        rpc,
                        effects::finality_depth(&plan),
                        (begun, slot),
                        first_commit,
                        engine,
                    );
                    // The load does not wait for it.
                    tokio::spawn(async move { over.run_until_cancelled(tracking).await });
                }
                sent.is_ok()
            });
            if last_report.elapsed() >= Ms::secs(1).duration() {
                last_report = Instant::now();
                self.engine.record(counts.record(&load.id));
            }
        }
        while let Some(done) = sending.join_next().await {
            counts.add(Some(done));
        }
        self.engine.record(counts.record(&load.id));
    }

    /// Waits up to `timeout` until each load has had a transaction committed, or is no longer polling for any commit.
    pub(crate) async fn wait_for_loads(&self, timeout: Ms) {
        let loads = lock(&self.loads).clone();
        let known = async {
            for LoadTracker { slots, first_commit } in loads {
                drop(
                    first_commit
                        .run_until_cancelled(slots.acquire_many(TRACKED.1.into()))
                        .await,
                );
            }
        };
        let _known = tokio::time::timeout(timeout.duration(), known).await;
    }

    /// Waits until a load's next transaction is due; returns `false` if the load has ended. Transactions due before
    /// the end are sent even if the host is late.
    async fn wait_until_due(&self, tick: &mut Interval, end: &mut Option<Instant>) -> bool {
        if end.is_none() && self.steps_done.run_until_cancelled(tick.tick()).await.is_some() {
            return true;
        }
        let end = *end.get_or_insert_with(Instant::now);
        // Overdue ticks fire immediately.
        let due = tokio::time::timeout_at(end, tick.tick());
        let due = self.over.run_until_cancelled(due).await;
        due.is_some_and(|due| due.is_ok_and(|due| due < end)) && Instant::now() < end + CATCH_UP.duration()
    }
}

/// Returns a node's balances at a height, once that block is final on the node.
async fn final_balances(
    chain: &dyn Chain,
    plan: &Plan,
    rpc: &Rpc,
    height: u64,
    depth: u64,
) -> Result<Balances, RpcError> {
    if rpc.status().await?.height < height + depth {
        return Err(RpcError::Refused {
            code: 0,
            message: format!("block {height} is not final yet"),
        });
    }
    let queries = chain
        .capabilities()
        .balances
        .ok_or_else(|| RpcError::unsupported("balances"))?;
    queries.balances(plan, rpc, height).await
}

/// Assigns a load's transactions to nodes and selects those to track. Each node gets the same share, evenly spaced
/// regardless of the chain's progress, so that a stall shows in the latencies.
struct TxAssigner {
    /// One in this many transactions is tracked.
    every: usize,
    /// Per node, the number of transactions until the next tracked one.
    until: Vec<usize>,
}

impl TxAssigner {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the rate is bounded and not negative"
    )]
    fn new(rate: f64, nodes: usize) -> Self {
        let every = ((rate / TRACKED.0).ceil() as usize).max(1);
        let until = (0..nodes).map(|node| node * every / nodes).collect();
        Self { every, until }
    }

    /// Returns the index of the node that gets the `n`th transaction, and whether to poll for that transaction's
    /// commit.
    fn assign(&mut self, n: u64) -> (usize, bool) {
        // Each sender always uses the same node, which then knows its earlier transactions.
        let node = usize::try_from(n % SENDERS).unwrap_or(0) % self.until.len();
        let left = self.until[node].checked_sub(1);
        self.until[node] = left.unwrap_or(self.every - 1);
        (node, left.is_none())
    }
}

/// Returns the time between two transactions.
fn interval(rate: f64) -> std::time::Duration {
    // No run lasts a year, and a longer interval could overflow the clock.
    std::time::Duration::try_from_secs_f64((1.0 / rate).min(365.0 * 86_400.0)).unwrap_or(Ms::secs(1).duration())
}

#[derive(Default)]
struct Counts {
    sent: u64,
    accepted: u64,
    refused: u64,
}

impl Counts {
    fn add(&mut self, done: Option<Result<bool, tokio::task::JoinError>>) {
        match done {
            Some(Ok(true)) => self.accepted += 1,
            Some(_) => self.refused += 1,
            None => {}
        }
    }

    fn record(&self, id: &str) -> Record {
        let Self {
            sent,
            accepted,
            refused,
        } = *self;
        Record::Load {
            id: id.to_owned(),
            sent,
            accepted,
            refused,
        }
    }
}

/// Polls the node that accepted a load transaction until the commit is final, and records the latency.
async fn track_load_tx(
    id: String,
    hash: String,
    rpc: Rpc,
    depth: u64,
    (begun, _slot): (Instant, OwnedSemaphorePermit),
    first_commit: CancellationToken,
    engine: EngineHandle,
) {
    let mut counted = false;
    // A load may be sent into a halt of any length.
    while begun.elapsed() < TRACK_TIMEOUT.duration() || counted && !first_commit.is_cancelled() {
        let response = rpc.tx(&hash).await;
        // Tracking is impossible on a node without a transaction index.
        if response.is_ok() && !counted {
            counted = true;
            engine.record(Record::Followed { id: id.clone() });
        }
        if let Ok(Some(Committed {
            confirmations, code, ..
        })) = response
            && confirmations >= depth
        {
            // A transaction that failed in execution does not count.
            if code != 0 {
                return;
            }
            let after = Ms::from(begun.elapsed());
            engine.record(Record::Committed { id, after });
            return first_commit.cancel();
        }
        // Back off: 10 % precision is enough, and a halted chain is not flooded with queries.
        tokio::time::sleep(POLL_INTERVAL.duration().max(begun.elapsed() / 10)).await;
    }
}

/// Polls one node until the transaction is final there, and then keeps checking that it still is.
async fn track_tx(id: String, hash: String, node: NodeName, rpc: Rpc, depth: u64, engine: EngineHandle) {
    let record = |event| engine.record(Record::Tx { id: id.clone(), event });
    let mut committed = false;
    loop {
        let node = node.clone();
        match rpc.tx(&hash).await {
            // With fewer confirmations, its block may still be replaced.
            Ok(Some(Committed {
                height,
                code,
                confirmations,
            })) if !committed && confirmations >= depth => {
                committed = true;
                record(TxEvent::Committed { node, height, code });
            }
            // A node that was wiped or has not caught up does not know it either, so only one that had it counts.
            Ok(None) if committed => {
                committed = false;
                record(TxEvent::Lost { node });
            }
            _ => {}
        }
        let wait = if committed { RECHECK_INTERVAL } else { POLL_INTERVAL };
        tokio::time::sleep(wait.duration()).await;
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
            let mut assigner = TxAssigner::new(rate.into(), nodes);
            let mut tracked = vec![0; nodes];
            for n in 0..u64::from(rate) * 10 {
                let (node, tracks) = assigner.assign(n);
                tracked[node] += usize::from(tracks);
            }
            // Two per second, for ten seconds.
            let even = |count: &usize| count.abs_diff(20 / nodes) <= 1;
            assert!(tracked.iter().all(even), "{rate} per second: {tracked:?}");
        }
    }
}
