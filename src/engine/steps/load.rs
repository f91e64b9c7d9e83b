//! Sends single transactions and transaction loads, polls until they are committed, and reads account balances.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::join_all;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use trialnet_chain::rpc::{Committed, METHOD_NOT_FOUND, Rpc, RpcError};
use trialnet_chain::{Balances, Queries, SENDERS, tx_bytes};
use trialnet_judge::Judge;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::{BalancesResult, Record, RpcFailure, TxEvent};
use trialnet_model::sync::lock;
use trialnet_model::{Condition, Expect, Load, Ms, NodeName, Tx, TxBody, effects};

use super::StepFailure;
use super::membership::Refusal;
use crate::network::Network;
use crate::probe::poll_until;

/// The interval for asking a node whether it has committed a transaction.
pub(super) const POLL_INTERVAL: Ms = Ms(100);
/// The interval for checking that a node still reports a committed transaction, which it could lose in a crash, and
/// for asking whether it has finalized one.
const RECHECK_INTERVAL: Ms = Ms::secs(2);
/// How long after its scheduled end a transaction load may still send transactions that a slow host has delayed.
const CATCH_UP: Ms = Ms::secs(2);
/// The maximum number of concurrent requests of a load. With more, trialnet itself would distort the measurements.
const IN_FLIGHT: usize = 64;
const _: () = assert!(IN_FLIGHT as u64 == SENDERS, "each request in flight has its own sender");

/// The limits on the load transactions that are polled until they are committed: how many are added per second, and how
/// many are polled at once. Polling for every transaction would cost more than sending it.
const TRACKED: (f64, u16) = (2.0, 256);
/// How long to poll for the commit of a load's transaction. Until the load's first commit, there is no time limit.
const TRACK_TIMEOUT: Ms = Ms::secs(60);

/// The number of block times that are added to [`TRACK_TIMEOUT`] if blocks are finalized later. Ethereum's mainnet
/// takes up to 96.
const FINALITY_BLOCKS: u64 = 128;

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
    /// Limits how many transactions are polled for their commit at once; each holds one permit.
    slots: Arc<Semaphore>,
    /// Cancelled when polling first finds one of the load's transactions committed.
    first_commit: CancellationToken,
    /// The number of tracked transactions that have failed in a block since the last one that succeeded.
    failures: Arc<AtomicU32>,
    /// The commits to look up again at the end of the run; `None` unless a fault discards writes.
    commits: Option<Arc<Mutex<Commits>>>,
}

/// How long the responses to a chain definition's transaction lookup may be unusable before the run fails.
const LOOKUP_TIMEOUT: Ms = Ms::secs(3);

/// Returns whether an error shows that a query is wrong, as opposed to a node being down or lacking the data.
fn is_unusable(error: &RpcError) -> bool {
    match error {
        RpcError::Failed { cause, .. } => matches!(cause, RpcFailure::NotSent | RpcFailure::InvalidResponse),
        RpcError::Refused { code, .. } => *code == METHOD_NOT_FOUND,
    }
}

impl Network {
    /// Sends a transaction to one node, and starts polling every node for its commit.
    pub(super) async fn submit_tx(self: &Arc<Self>, tx: &Tx) -> Result<(), StepFailure> {
        let expected = || format!("{} accepts the transaction", tx.node);
        let refused = |refusal: Refusal| StepFailure::unmet("expect/tx-refused", expected(), refusal);
        let (rpc, bytes) = if let TxBody::Messages(messages) = &tx.body {
            let failed = |error: InfraError| StepFailure::infra(error.code(), expected(), error);
            let signed = Box::pin(self.sign_messages(tx, messages)).await.map_err(failed)?;
            (&self.rpc[&tx.node], signed)
        } else {
            self.prepare_tx(tx).await.map_err(refused)?
        };
        let node = tx.node.clone();
        let hash = match rpc.send_tx(&bytes).await {
            Ok(hash) => hash,
            // The node did not respond, so it may or may not have the transaction.
            Err(error @ RpcError::Failed { .. }) => return Err(StepFailure::infra(InfraCode::Rpc, expected(), error)),
            Err(error) if self.is_malformed(&error.to_string()) => {
                return Err(StepFailure::infra(InfraCode::InvalidTx, expected(), error));
            }
            Err(error) => {
                let reason = error.to_string();
                self.record_tx(&tx.id, TxEvent::Refused { node, reason });
                return Err(refused(error.into()));
            }
        };
        if let TxBody::Power { validator, power } = &tx.body {
            lock(&self.pending_powers).insert(validator.clone(), *power);
        }
        self.record_tx(
            &tx.id,
            TxEvent::Accepted {
                node,
                hash: hash.clone(),
            },
        );
        // One task per node, so that a node that does not respond delays no other.
        for (node, rpc) in self.clients_without_twins() {
            let (node, rpc) = (node.clone(), rpc.clone());
            self.spawn(Arc::clone(self).track_tx(tx.id.clone(), hash.clone(), node, rpc));
        }
        Ok(())
    }

    /// Encodes a transaction, and returns the RPC client of the node to send it to and the bytes. For a voting power
    /// change, first waits for any earlier change to the same validator, and checks that a removal is valid.
    async fn prepare_tx(&self, tx: &Tx) -> Result<(&Rpc, Vec<u8>), Refusal> {
        let rpc = self.rpc.get(&tx.node).ok_or(Refusal::NoNode)?;
        let version = self.version_of(&tx.node);
        let bytes = tx_bytes(self.chain, &self.plan, &lock(&self.keys), tx, &version)?;
        if let TxBody::Power { validator, power } = &tx.body {
            self.wait_for_pending_power(validator).await?;
            if *power == 0 {
                self.check_removable(rpc, validator).await?;
            }
        }
        Ok((rpc, bytes))
    }

    fn record_tx(&self, id: &str, event: TxEvent) {
        let id = id.to_owned();
        self.engine.record(Record::Tx { id, event });
    }

    /// Returns whether a transaction's block has enough confirmations that it can no longer be replaced.
    fn is_final(&self, tx: &Committed) -> bool {
        tx.confirmations >= effects::finality_depth(&self.plan)
    }

    /// Returns whether the nodes report a finalized height, which then decides when a transaction is final.
    fn reports_finalized(&self) -> bool {
        self.plan
            .network
            .queries()
            .is_some_and(|queries| queries.finalized.is_some())
    }

    /// Returns whether a node that no longer finds the transaction `hash` of the block at `height` has lost it. A
    /// node's finalized height may go back after a crash, so the node first has to finalize that height again.
    async fn is_lost(&self, rpc: &Rpc, hash: &str, height: u64) -> bool {
        !self.reports_finalized()
            || rpc.status().await.is_ok_and(|status| status.finalized >= Some(height)) && rpc.tx(hash).await == Ok(None)
    }

    /// Polls a node until it reports the transaction as final, and then keeps checking that the node has not lost it.
    async fn track_tx(self: Arc<Self>, id: String, hash: String, node: NodeName, rpc: Rpc) {
        let has_own_lookup = self.plan.network.queries().is_some_and(|queries| queries.tx.is_some());
        let (mut committed, mut unusable_since) = (None, None);
        loop {
            let node = node.clone();
            let found = rpc.tx(&hash).await;
            // The lookup of a chain definition can be wrong, and must not make the transaction look uncommitted.
            let unusable = found
                .as_ref()
                .err()
                .filter(|error| has_own_lookup && is_unusable(error));
            unusable_since = unusable.map(|_| unusable_since.unwrap_or_else(Instant::now));
            if let Some((error, since)) = unusable.zip(unusable_since)
                && since.elapsed() > LOOKUP_TIMEOUT.duration()
            {
                let failure = InfraError::new(InfraCode::Rpc, format!("cannot look up the transaction {id}: {error}"));
                let help = "correct `tx` in the definition's `[queries]`";
                return self.engine.record(failure.on_node(node).with_help(help));
            }
            match found {
                Ok(Some(tx @ Committed { height, code, .. })) if committed.is_none() && self.is_final(&tx) => {
                    committed = Some(height);
                    self.record_tx_failure(&id, &tx);
                    self.record_tx(&id, TxEvent::Committed { node, height, code });
                }
                // A node that was wiped or has not caught up does not know it either, so only one that had it counts.
                Ok(None) => {
                    if let Some(height) = committed
                        && self.is_lost(&rpc, &hash, height).await
                    {
                        committed = None;
                        self.record_tx(&id, TxEvent::Lost { node });
                    }
                }
                _ => {}
            }
            let is_imminent = committed.is_none() && !self.reports_finalized();
            let wait = if is_imminent { POLL_INTERVAL } else { RECHECK_INTERVAL };
            tokio::time::sleep(wait.duration()).await;
        }
    }

    /// Polls the nodes for the data that an `expect.tx`, `expect.balances` or `expect.evidence` step needs and the
    /// observer does not collect. Never resolves, because the judge decides when the step ends.
    pub(super) async fn poll_for_expectation(&self, step: usize, expect: &Expect) -> Infallible {
        if matches!(expect.condition, Condition::Balances) {
            let depth = effects::finality_depth(&self.plan);
            // Wait for a final block after the genesis.
            let final_height = self
                .engine
                .wait_for(move |judge| judge.quorum_height().checked_sub(depth).filter(|height| *height > 0));
            let height = final_height.await;
            let nodes = self.rpc.iter();
            join_all(nodes.map(|(node, rpc)| self.record_balances(step, node, rpc, height))).await;
        }
        if let Condition::Evidence { against } = &expect.condition {
            join_all(against.iter().map(|validator| self.record_tombstone(validator))).await;
        }
        if let Condition::Tx { of } = &expect.condition {
            join_all(self.rpc.iter().map(|(node, rpc)| self.refresh_tx(of, node, rpc))).await;
        }
        std::future::pending().await
    }

    /// Asks a node again whether it has committed the transaction `id` after each restart of the node, and records the
    /// commit if so. Never resolves.
    async fn refresh_tx(&self, id: &str, node: &NodeName, rpc: &Rpc) -> Infallible {
        loop {
            let tx = (id.to_owned(), node.clone());
            if let Some(hash) = self.engine.query(move |judge| judge.stale_tx(&tx.0, &tx.1)).await
                && let Ok(Some(tx @ Committed { height, code, .. })) = rpc.tx(&hash).await
                && self.is_final(&tx)
            {
                let node = node.clone();
                self.record_tx(id, TxEvent::Committed { node, height, code });
            }
            tokio::time::sleep(POLL_INTERVAL.duration()).await;
        }
    }

    /// On a chain that jails validators, polls the nodes in turn until one reports `validator` as tombstoned.
    async fn record_tombstone(&self, validator: &NodeName) {
        let Some(jailing) = self.chain.capabilities().jailing else {
            return;
        };
        for rpc in self.rpc.values().cycle() {
            match jailing.tombstone(&self.plan, validator, rpc).await {
                Ok(Some(slashed)) => {
                    let validator = validator.clone();
                    return self.engine.record(Record::Tombstoned { validator, slashed });
                }
                Ok(None) => {}
                Err(error) => tracing::debug!("cannot read whether {validator} is tombstoned: {error}"),
            }
            tokio::time::sleep(self.plan.poll_interval().duration()).await;
        }
    }

    async fn record_balances(&self, step: usize, node: &NodeName, rpc: &Rpc, height: u64) {
        let mut last = None;
        loop {
            let result = match self.final_balances(rpc, height).await {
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

    /// Queries a node for the sum of the account balances and the total supply at `height`. Fails until that block is
    /// final on the node.
    async fn final_balances(&self, rpc: &Rpc, height: u64) -> Result<Balances, RpcError> {
        if rpc.status().await?.height < height + effects::finality_depth(&self.plan) {
            let message = format!("block {height} is not final yet");
            return Err(RpcError::Refused { code: 0, message });
        }
        let queries = self.chain.capabilities().balances;
        let queries = queries.ok_or_else(|| RpcError::unsupported("balances"))?;
        queries.balances(&self.plan, rpc, height).await
    }

    /// Runs a load step: sends transactions at the load's rate until its duration is over or, if it has no duration,
    /// until all other steps have finished. Overdue transactions may extend this by [`CATCH_UP`].
    pub(super) async fn load(self: &Arc<Self>, load: &Load) {
        let mut tick = tokio::time::interval(interval(load.rate));
        tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
        let mut end = load.duration.map(|duration| Instant::now() + duration.duration());
        let mut counts = Counts::default();
        let mut sending = JoinSet::new();
        let discards_writes = self.plan.every_fault().any(|fault| fault.impact().discards_writes);
        let tracker = LoadTracker {
            commits: discards_writes.then(Arc::default),
            load: Arc::new(load.clone()),
            slots: Arc::new(Semaphore::new(TRACKED.1.into())),
            first_commit: CancellationToken::new(),
            failures: Arc::default(),
        };
        lock(&self.loads).push(tracker.clone());
        let mut last_report = Instant::now();
        let targets: Vec<&NodeName> = load.nodes.iter().filter(|node| self.rpc.contains_key(*node)).collect();
        let tracked_rate = if discards_writes {
            TRACKED_FOR_DURABILITY
        } else {
            TRACKED.0
        };
        let mut assigner = TxAssigner::new(load.rate, tracked_rate, targets.len());
        while !targets.is_empty() && self.wait_until_due(&mut tick, &mut end).await {
            while sending.len() >= IN_FLIGHT
                && let Some(done) = sending.join_next().await
            {
                counts.add(done);
            }
            while let Some(done) = sending.try_join_next() {
                counts.add(done);
            }
            let (target, tracked) = assigner.assign(counts.sent);
            let node = targets[target].clone();
            sending.spawn(Arc::clone(self).send_load_tx(tracker.clone(), node, counts.sent, tracked));
            counts.sent += 1;
            if last_report.elapsed() >= Ms::secs(1).duration() {
                last_report = Instant::now();
                self.engine.record(counts.record(&load.id));
            }
        }
        while let Some(done) = sending.join_next().await {
            counts.add(done);
        }
        self.engine.record(counts.record(&load.id));
    }

    /// Sends the `n`th transaction of a load, and returns whether the node accepted it. If `tracked`, spawns a task
    /// that polls until the transaction is committed.
    async fn send_load_tx(self: Arc<Self>, tracker: LoadTracker, node: NodeName, n: u64, tracked: bool) -> bool {
        let begun = Instant::now();
        let Some(transactions) = self.chain.capabilities().transactions else {
            return false;
        };
        let sent = transactions
            .send_load(&self.plan, &tracker.load, &self.rpc[&node], n)
            .await;
        let Ok(hash) = sent.inspect_err(|error| self.report_if_malformed(&tracker.load.id, &error.to_string())) else {
            return false;
        };
        let tracked = tracked && self.plan.network.queries().is_none_or(Queries::can_find_tx);
        if tracked && let Ok(slot) = Arc::clone(&tracker.slots).try_acquire_owned() {
            let network = Arc::clone(&self);
            self.spawn(async move {
                network.track_load_tx(&tracker, &hash, &node, begun).await;
                drop(slot);
            });
        }
        true
    }

    /// Polls the node that accepted a load transaction until the commit is final, and records the time since `begun`.
    async fn track_load_tx(&self, tracker: &LoadTracker, hash: &str, node: &NodeName, begun: Instant) {
        let (id, mut counted) = (tracker.load.id.clone(), false);
        let blocks = if self.reports_finalized() { FINALITY_BLOCKS } else { 0 };
        let timeout = TRACK_TIMEOUT + Ms(blocks * self.plan.network.block_time.0);
        // The highest block that is known not to include the transaction.
        let mut excluded = self.quorum_height().await;
        // A load may be sent into a halt of any length.
        while begun.elapsed() < timeout.duration() || counted && !tracker.first_commit.is_cancelled() {
            let response = self.rpc[node].tx(hash).await;
            // Tracking is impossible on a node without a transaction index.
            if response.is_ok() && !counted {
                counted = true;
                self.engine.record(Record::Followed { id: id.clone() });
            }
            if let Ok(Some(tx)) = response
                && self.is_final(&tx)
            {
                // A transaction that failed in execution does not count.
                if tx.code == 0 {
                    let after = Ms::from(begun.elapsed());
                    self.engine.record(Record::Committed { id, after });
                    if let Some(commits) = &tracker.commits {
                        lock(commits)
                            .entry(node.clone())
                            .or_default()
                            .push((hash.to_owned(), tx.height));
                    }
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
            if self.reports_finalized() && counted {
                // Hundreds of transactions wait for finality at once, and polling for each would overload the nodes.
                excluded = self.wait_for_finalized_above(node, excluded).await.unwrap_or(excluded);
            } else {
                // Back off: 10 % precision is enough, and a halted chain is not flooded with queries.
                tokio::time::sleep(POLL_INTERVAL.duration().max(begun.elapsed() / 10)).await;
            }
        }
    }

    /// Asks each node again for the load transactions that it has reported as committed, and records the result.
    pub(crate) async fn recheck_commits(&self) {
        let loads = lock(&self.loads).clone();
        for LoadTracker { load, commits, .. } in loads {
            let commits = commits.map(|commits| lock(&commits).clone()).unwrap_or_default();
            join_all(
                commits
                    .into_iter()
                    .map(|(node, txs)| self.recheck_commits_of(&load.id, node, txs)),
            )
            .await;
        }
    }

    async fn recheck_commits_of(&self, id: &str, node: NodeName, txs: Vec<(String, u64)>) {
        let (rpc, mut unanswered) = (&self.rpc[&node], txs.len() as u64);
        let (mut confirmed, mut lost) = (0, Vec::new());
        for (hash, height) in txs {
            match poll_until(LOOKUP_TIMEOUT, || rpc.tx(&hash)).await {
                Ok(Some(tx)) if tx.height == height => confirmed += 1,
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
        let above = move |judge: &Judge| judge.finalized_height(&node).filter(|finalized| *finalized > height);
        self.engine.wait_within(TRACK_TIMEOUT, above).await
    }

    /// Waits up to `timeout` until each load has seen one of its transactions committed, or has stopped polling.
    pub(crate) async fn wait_for_loads(&self, timeout: Ms) {
        let loads = lock(&self.loads).clone();
        let known = async {
            for tracker in loads {
                let none_tracked = tracker.slots.acquire_many(TRACKED.1.into());
                drop(tracker.first_commit.run_until_cancelled(none_tracked).await);
            }
        };
        let _known = tokio::time::timeout(timeout.duration(), known).await;
    }

    /// Waits until the next transaction of a load is due; returns `false` if the load has ended. Transactions that were
    /// due before the end are still sent if a slow host has delayed them.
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

/// Distributes a load's transactions over the nodes, and selects those whose commit latency is measured. The selection
/// is evenly spaced on each node and ignores the chain's progress, so that a stall shows in the latencies.
struct TxAssigner {
    /// One in this many transactions is polled until it is committed, to measure its latency.
    every: usize,
    /// For each node, how many more transactions it gets before one is selected to be polled for its commit.
    until: Vec<usize>,
}

impl TxAssigner {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the rate is bounded and not negative"
    )]
    fn new(rate: f64, tracked_rate: f64, nodes: usize) -> Self {
        let every = ((rate / tracked_rate).ceil() as usize).max(1);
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

/// Returns the interval between transactions at `rate` transactions per second.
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
    fn add(&mut self, accepted: Result<bool, tokio::task::JoinError>) {
        match accepted {
            Ok(true) => self.accepted += 1,
            Ok(false) | Err(_) => self.refused += 1,
        }
    }

    fn record(&self, id: &str) -> Record {
        Record::Load {
            id: id.to_owned(),
            sent: self.sent,
            accepted: self.accepted,
            refused: self.refused,
        }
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
            let mut assigner = TxAssigner::new(rate.into(), TRACKED.0, nodes);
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
