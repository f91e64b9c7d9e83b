//! Reads the effects of a checked load at the end of a run. The judge compares them with the clients' records.

use std::collections::BTreeMap;

use tokio::time::{Instant, interval, sleep};
use trialnet_chain::sender;
use trialnet_chain::workload::{Bank, Workload};
use trialnet_model::NodeName;
use trialnet_model::quorum::effects::finality_depth;
use trialnet_model::record::workload::{BalanceChange, Execution, Operation, Tokens, WorkloadEvent};
use trialnet_observer::history::read_block_txs;
use trialnet_rpc::{BatchSize, Rpc, RpcError};
use trialnet_tasks::join_all;

use super::client::{Client, Shared};
use super::repeats::find_repeated_write;
use super::state::{FIRST_OPERATION, find_unreadable};
use crate::network::Network;
use crate::probe::{TimedOut, poll_until};
use crate::tx_results::{LOOKUP_TIMEOUT, is_malformed, with_advice};

/// The most keys that are read from one node at once.
const CONCURRENT_READS: usize = 8;
/// After this many unreadable keys, the remaining ones are not read. Each takes a whole timeout.
const MAX_UNREADABLE: usize = 3;
/// How many times as long a load waits for its last commit while the blocks hold other transactions.
const BACKLOG_FACTOR: u32 = 4;

pub(super) struct Audit<'a> {
    shared: &'a Shared,
    network: &'a Network,
    clients: &'a [Client],
    /// The nodes that run and follow the chain.
    nodes: Vec<NodeName>,
}

/// The result of reading acknowledged writes from one node.
struct ReadResult {
    /// The writes whose value the node did not return.
    missing: Vec<Operation>,
    /// The last write whose key was unreadable, if any, and the error.
    error: Option<(Operation, TimedOut<RpcError>)>,
}

/// The reason why the audit has no reading from a node.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("the node did not reach height {0}")]
    Behind(u64),
    #[error(transparent)]
    Rpc(#[from] TimedOut<RpcError>),
}

impl<'a> Audit<'a> {
    /// Audits the operations of `clients`, none of which is in a block below `first_height`.
    pub(super) async fn run(shared: &'a Shared, clients: &'a mut [Client], first_height: u64) {
        let network = &*shared.network;
        let nodes = network.engine.query(|judge| judge.view().following_nodes()).await;
        if matches!(shared.workload, Workload::Writes)
            && let Err(event) = follow_unacknowledged(shared, clients, &nodes).await
        {
            shared.observe(event);
        }
        if let Err(event) = wait_for_commit(shared, clients, &nodes).await {
            shared.observe(event);
        }
        if clients.iter().all(|client| client.acknowledged.is_empty()) {
            return;
        }
        let audit = Self {
            shared,
            network,
            clients,
            nodes,
        };
        match shared.workload {
            Workload::Writes => audit.audit_writes(first_height).await,
            Workload::Transfers(bank) => audit.audit_transfers(bank, first_height).await,
        }
    }

    async fn read_each_node<F>(&self, read: impl Fn(NodeName) -> F + Sync)
    where
        F: Future<Output = Result<WorkloadEvent, ReadError>> + Send,
    {
        let reads = self.nodes.iter().map(|node| async {
            let event = match read(node.clone()).await {
                Ok(event) => event,
                Err(error) => WorkloadEvent::Unread(Some(node.clone()), error.to_string()),
            };
            self.shared.observe(event);
            self.shared.flush();
        });
        join_all(reads).await;
    }

    fn acknowledged(&self) -> impl Iterator<Item = &(Operation, u64)> {
        self.clients.iter().flat_map(|client| &client.acknowledged)
    }

    /// Returns a final height at or below which all acknowledged operations are.
    async fn last_height(&self) -> u64 {
        let engine = &self.network.engine;
        let finalized = engine.query(|judge| judge.view().lowest_final_height()).await;
        self.acknowledged().map(|(_, height)| *height).fold(finalized, u64::max)
    }

    async fn audit_writes(&self, first_height: u64) {
        self.read_each_node(|node| self.read_writes(node)).await;
        let heights = first_height..=self.last_height().await;
        if let Some(event) = find_repeated_write(self.network, &self.nodes, self.clients, heights).await {
            self.shared.observe(event);
        }
    }

    /// Reads the acknowledged writes from a node. A node may execute a block long after its commit, so a write is lost
    /// only if none of the missing ones appears for `timeouts.settle`.
    async fn read_writes(&self, node: NodeName) -> Result<WorkloadEvent, ReadError> {
        let plan = &self.network.plan;
        let written: Vec<_> = self.acknowledged().map(|(write, _)| *write).collect();
        let mut read = self.read_keys(&node, &written).await;
        if let Some((write, _)) = read.error {
            if let Some(unreadable) = find_unreadable(self.shared, &node, write).await {
                return Ok(unreadable);
            }
            read = self.read_keys(&node, &written).await;
        }
        if !read.missing.is_empty() {
            // The node may only be behind.
            let statuses = join_all(self.nodes.iter().map(|node| self.network.rpc[node].status())).await;
            let tip = statuses.into_iter().flatten().map(|status| status.height).max();
            self.wait_for_height(&node, tip.unwrap_or(0)).await?;
        }
        let mut fewest_missing = read.missing.len();
        let mut progressed = Instant::now();
        while !read.missing.is_empty() && progressed.elapsed() <= plan.timeouts.settle.duration() {
            sleep(plan.network.block_time.min(plan.timeouts.settle).duration()).await;
            // After an error, keys other than the missing ones are unconfirmed too.
            let unconfirmed = if read.error.is_some() { &written } else { &read.missing };
            read = self.read_keys(&node, unconfirmed).await;
            if read.missing.len() < fewest_missing {
                fewest_missing = read.missing.len();
                progressed = Instant::now();
            }
        }
        let ReadResult { missing, error } = read;
        if missing.is_empty()
            && let Some((_, error)) = error
        {
            return Err(error.into());
        }
        let lost = missing
            .into_iter()
            .map(|write| self.shared.key_and_value(write).0)
            .collect();
        Ok(WorkloadEvent::ReadBack { node, lost })
    }

    /// Reads the keys of `writes` from a node. Leaves the remaining keys unread after several errors.
    async fn read_keys(&self, node: &NodeName, mut writes: &[Operation]) -> ReadResult {
        let mut size = BatchSize::up_to(CONCURRENT_READS);
        let mut missing = Vec::new();
        let mut errors = Vec::new();
        while !writes.is_empty() && errors.len() < MAX_UNREADABLE {
            let began = Instant::now();
            let batch = size.select(writes);
            let results = join_all(batch.iter().map(|write| self.has_write(node, *write))).await;
            for (&write, result) in batch.iter().zip(results) {
                match result {
                    Ok(true) => {}
                    Ok(false) => missing.push(write),
                    Err(error) => errors.push((write, error)),
                }
            }
            size.adapt(began.elapsed());
            writes = &writes[batch.len()..];
        }
        let error = errors.pop();
        ReadResult { missing, error }
    }

    /// Whether a node returns the value of a write.
    async fn has_write(&self, node: &NodeName, write: Operation) -> Result<bool, TimedOut<RpcError>> {
        let (key, value) = self.shared.key_and_value(write);
        let found = poll_until(LOOKUP_TIMEOUT, || self.network.rpc[node].read_key(&key)).await?;
        Ok(found == value)
    }

    async fn wait_for_height(&self, node: &NodeName, height: u64) -> Result<(), ReadError> {
        let name = node.clone();
        let Network { plan, engine, .. } = self.network;
        let is_reached = engine.wait_until(plan.timeouts.settle, move |judge| {
            judge.view().height(&name) >= Some(height)
        });
        if !is_reached.await {
            return Err(ReadError::Behind(height));
        }
        Ok(())
    }

    async fn audit_transfers(&self, bank: &dyn Bank, first_height: u64) {
        let height = self.last_height().await;
        let mut reason = "no node is running".to_owned();
        // A node may have pruned blocks or their results.
        for node in &self.nodes {
            let rpc = &self.network.rpc[node];
            match poll_until(LOOKUP_TIMEOUT, || self.read_ledger(bank, rpc, first_height, height)).await {
                Ok(executions) => {
                    self.shared.observe(WorkloadEvent::Ledger { height, executions });
                    return self.read_each_node(|node| self.read_balances(bank, node, height)).await;
                }
                Err(error) => reason = format!("no node returned blocks {first_height} to {height}; {node}: {error}"),
            }
        }
        self.shared.observe(WorkloadEvent::Unread(None, reason));
    }

    /// Returns every occurrence of the clients' transfers in the blocks `from..=to`.
    async fn read_ledger(&self, bank: &dyn Bank, rpc: &Rpc, from: u64, to: u64) -> Result<Vec<Execution>, RpcError> {
        let mut by_hash = BTreeMap::new();
        for (operation, transfer) in self.clients.iter().flat_map(|client| &client.transfers) {
            by_hash.insert(&transfer.hash, (*operation, transfer));
        }
        let mut executions = Vec::new();
        for height in from.max(self.network.plan.network.initial_height.unwrap_or(1))..=to {
            let block = read_block_txs(rpc, height).await?;
            if block.txs.is_empty() {
                continue;
            }
            let results = rpc.tx_results(height, &block).await?;
            for (hash, succeeded) in block.txs.iter().zip(results) {
                let Some(&(operation, transfer)) = by_hash.get(hash) else {
                    continue;
                };
                let fee = bank.read_fee(&self.network.plan, transfer, rpc).await?;
                let fee = (subtract(*fee.start(), 0), subtract(*fee.end(), 0));
                executions.push(Execution {
                    operation,
                    height,
                    succeeded,
                    fee,
                });
            }
        }
        Ok(executions)
    }

    async fn read_balances(&self, bank: &dyn Bank, node: NodeName, height: u64) -> Result<WorkloadEvent, ReadError> {
        self.wait_for_height(&node, height).await?;
        let mut changes = Vec::new();
        for client in self.clients {
            let Some(before) = client.initial_balances else {
                continue;
            };
            let sender = sender(&self.shared.load, client.number);
            let read = || bank.read_balances(&self.network.plan, &sender, &self.network.rpc[&node], height);
            let after = match poll_until(LOOKUP_TIMEOUT, read).await {
                Ok(after) => after,
                // The node may have pruned the state at this height, so only its current state shows a loss.
                Err(error) => {
                    let transfer = Operation {
                        client: client.number,
                        ..FIRST_OPERATION
                    };
                    let unreadable = find_unreadable(self.shared, &node, transfer).await;
                    return unreadable.ok_or(ReadError::Rpc(error));
                }
            };
            changes.push(BalanceChange {
                client: client.number,
                spent: subtract(before.sender, after.sender),
                received: subtract(after.recipient, before.recipient),
            });
        }
        Ok(WorkloadEvent::Balances(node, changes))
    }
}

const fn subtract(minuend: u128, subtrahend: u128) -> Tokens {
    Tokens(minuend.wrapping_sub(subtrahend).cast_signed())
}

/// Looks up the unacknowledged writes until each is final or in no block, or the time to finalize them is over.
async fn follow_unacknowledged(
    shared: &Shared,
    clients: &mut [Client],
    running: &[NodeName],
) -> Result<(), WorkloadEvent> {
    let plan = &shared.network.plan;
    let deadline = Instant::now() + (plan.timeouts.settle + plan.network.block_time * finality_depth(plan)).duration();
    while look_up_unacknowledged(shared, clients, running).await? && Instant::now() < deadline {
        let height = shared.network.quorum_height().await;
        if !shared.network.grows_above(height, plan.invariants.max_stall).await {
            break;
        }
    }
    Ok(())
}

/// Asks the `running` nodes for the unacknowledged writes, until one node has answered for all of them. Returns whether
/// any of them is in a block that is not final yet.
async fn look_up_unacknowledged(
    shared: &Shared,
    clients: &mut [Client],
    running: &[NodeName],
) -> Result<bool, WorkloadEvent> {
    let mut result = Ok(false);
    'nodes: for node in running {
        let mut awaits_finality = false;
        for client in &mut *clients {
            match client.look_up_all(shared, node).await {
                Ok(awaits) => awaits_finality |= awaits,
                Err(error) => {
                    let reason = format!("no node answered whether the accepted writes are committed; {node}: {error}");
                    result = Err(WorkloadEvent::Unread(None, reason));
                    continue 'nodes;
                }
            }
        }
        return Ok(awaits_finality);
    }
    result
}

/// Whether one of the latest final blocks lists a transaction.
async fn has_backlog(network: &Network, running: &[NodeName]) -> bool {
    let Some(node) = running.first() else { return false };
    let height = network.engine.query(|judge| judge.view().lowest_final_height()).await;
    for height in height.saturating_sub(1).max(1)..=height {
        let block = network.rpc[node].block_txs(height).await;
        if block.is_ok_and(|block| !block.txs.is_empty()) {
            return true;
        }
    }
    false
}

/// Continues a load until it has an acknowledged operation, or `timeouts.settle` ends. If the load lasts for the whole
/// run, a chain that has recovered must also commit one now: empty blocks do not show that it still accepts any.
async fn wait_for_commit(shared: &Shared, clients: &mut [Client], running: &[NodeName]) -> Result<(), WorkloadEvent> {
    let Shared { network, load, .. } = shared;
    let plan = &network.plan;
    let depth = finality_depth(plan);
    let next_height = network.engine.query(move |judge| {
        let must_commit = judge.view().must_progress() && judge.view().is_settled();
        must_commit.then(|| judge.view().lowest_final_height() + depth + 1)
    });
    let next_height = next_height.await;
    let is_active = load.duration.is_none() && load.nodes.iter().any(|node| running.contains(node));
    clients[0].awaited_height = if is_active { next_height } else { None };
    // A client sends its next transfer only once the previous one is final.
    let limit = (plan.timeouts.settle + plan.network.block_time * depth).duration();
    let begun = Instant::now();
    let mut turns = interval(plan.network.block_time.duration());
    let mut was_answered = false;
    while clients[0].awaited_height.is_some() || clients.iter().all(|client| client.acknowledged.is_empty()) {
        let client = &mut clients[0];
        let may_be_queued = client.has_pending() && !client.has_failed;
        if begun.elapsed() > limit && may_be_queued && has_backlog(network, running).await {
            if begun.elapsed() > limit * BACKLOG_FACTOR {
                let reason = "the chain is still committing other transactions, and none of the load's last ones";
                return Err(WorkloadEvent::Unread(None, reason.to_owned()));
            }
        } else if begun.elapsed() > limit {
            return Err(match (&client.error, &client.rejection) {
                (Some(error), _) if !was_answered => WorkloadEvent::Unread(None, error.to_string()),
                (_, Some(reason)) if is_malformed(&shared.network, reason) && !client.was_accepted => {
                    WorkloadEvent::Unread(None, with_advice(&shared.network, reason))
                }
                _ => WorkloadEvent::NothingCommitted(client.rejection.clone()),
            });
        }
        turns.tick().await;
        let looks_up = client.has_pending();
        client.take_turn(shared).await;
        // An accepted operation is answered only by its lookup in the next turn.
        was_answered |= (looks_up || !client.has_pending()) && client.error.is_none();
    }
    Ok(())
}
