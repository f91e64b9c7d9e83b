//! A client of a checked load.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use tokio::time::{Instant, interval};
use tokio_util::sync::CancellationToken;
use trialnet_chain::workload::{Bank, SignedTransfer, TransferBalances, Workload};
use trialnet_chain::{SENDERS, load_tx, sender};
use trialnet_model::record::workload::{Operation, Submission, WorkloadEvent};
use trialnet_model::record::{Record, RpcFailure};
use trialnet_model::sync::lock;
use trialnet_model::{Load, NodeName};
use trialnet_rpc::{Committed, RpcError};

use crate::follow::debts::{count_follow_ups, track_extra_tx};
use crate::follow::load_txs::LoadSample;
use crate::follow::results::record_load_commit;
use crate::network::Network;
use crate::probe::{TimedOut, poll_until};
use crate::tx_results::{
    LOOKUP_TIMEOUT, commits_on_send, is_final, is_rejection, read_final_height, with_current_fees,
};

/// How many of its newest unacknowledged writes a client looks up in each turn, and how many of the older ones.
const LOOKUPS_PER_TURN: usize = 8;
/// After how many turns without a result a client also reads the result of its transfer from the balances.
const LOOKUP_TURNS: u64 = 8;

/// What all clients of a load use.
pub(super) struct Shared {
    pub(super) network: Arc<Network>,
    pub(super) load: Load,
    pub(super) workload: Workload,
    /// The writes that are owed a commit. Of two transfers with one nonce, neither is.
    sample: LoadSample,
    unrecorded: Mutex<Vec<WorkloadEvent>>,
}

impl Shared {
    pub(super) fn new(network: Arc<Network>, load: Load, workload: Workload) -> Self {
        Self {
            sample: LoadSample::new(&network.plan, &load, CancellationToken::new()),
            network,
            load,
            workload,
            unrecorded: Mutex::default(),
        }
    }

    pub(super) fn observe(&self, event: WorkloadEvent) {
        lock(&self.unrecorded).push(event);
    }

    /// Records the new observations.
    pub(super) fn flush(&self) {
        let events = std::mem::take(&mut *lock(&self.unrecorded));
        if !events.is_empty() {
            self.network.engine.record(Record::Workload {
                id: self.load.id.clone(),
                events,
            });
        }
    }

    /// Returns the transaction of a write, as `KEY=VALUE`.
    fn write_text(&self, write: Operation) -> String {
        let number = write.number * SENDERS + write.client;
        String::from_utf8_lossy(&load_tx(&self.network.plan, &self.load.id, number, self.load.size)).into_owned()
    }

    pub(super) fn key_and_value(&self, write: Operation) -> (String, String) {
        let text = self.write_text(write);
        let (key, value) = text.split_once('=').expect("a write has the form KEY=VALUE");
        (key.to_owned(), value.to_owned())
    }
}

#[derive(Default)]
pub(super) struct Client {
    pub(super) number: u64,
    turns: u64,
    /// The turn in which the pending transfers were signed.
    signing_turn: u64,
    /// The newest operations whose commit the client waits for, with their hashes.
    pending: VecDeque<(Operation, String)>,
    /// The older ones, which the client looks up in rotation. A write may take long to become final, or be dropped.
    backlog: VecDeque<(Operation, String)>,
    /// The acknowledged operations, each with a height at which it was committed, or 0 if none is known.
    pub(super) acknowledged: Vec<(Operation, u64)>,
    /// The height at or above which an operation must still succeed, in a final block or not. An operation that is
    /// committed on sending always counts.
    pub(super) awaited_height: Option<u64>,
    /// The hashes of the writes that a node has accepted. Each write is sent once.
    pub(super) accepted_writes: Vec<String>,
    /// All transfers that the client has signed: two for each nonce.
    pub(super) transfers: Vec<(Operation, SignedTransfer)>,
    /// The balances of the sender and the recipient before the first transfer.
    pub(super) initial_balances: Option<TransferBalances>,
    /// Whether a node has accepted any operation.
    pub(super) was_accepted: bool,
    /// Whether any operation has failed in a final block.
    pub(super) has_failed: bool,
    /// Why the last operation was rejected, or failed in its block.
    pub(super) rejection: Option<String>,
    /// The error that kept the client from learning a result in its last turn.
    pub(super) error: Option<RpcError>,
}

impl Client {
    pub(super) fn new(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty() || !self.backlog.is_empty()
    }

    /// Asks for the pending operations, and sends the next ones.
    pub(super) async fn take_turn(&mut self, shared: &Shared) {
        self.turns += 1;
        self.error = self.look_up_pending(shared).await.err();
        match shared.workload {
            Workload::Writes => self.send_write(shared).await,
            Workload::Transfers(bank) => {
                if self.error.is_none()
                    && self.turns > self.signing_turn + LOOKUP_TURNS
                    && let Some((operation, height)) = self.find_unindexed_transfer(shared, bank).await
                {
                    self.acknowledge(shared, self.node(shared, 0), operation, height);
                }
                if let Err(error) = self.send_transfers(shared, bank).await {
                    self.error = Some(error);
                }
            }
        }
    }

    /// Returns the node of this turn, or the one that is `offset` positions after it.
    fn node<'a>(&self, shared: &'a Shared, offset: u64) -> &'a NodeName {
        &shared.load.nodes[self.node_index(shared, offset)]
    }

    fn node_index(&self, shared: &Shared, offset: u64) -> usize {
        (self.number + self.turns + offset) as usize % shared.load.nodes.len()
    }

    async fn look_up_pending(&mut self, shared: &Shared) -> Result<(), RpcError> {
        let node = self.node(shared, 0);
        for _ in 0..self.backlog.len().min(LOOKUPS_PER_TURN) {
            let (write, hash) = self.backlog[0].clone();
            self.backlog.rotate_left(1);
            match shared.network.rpc[node].tx(&hash).await {
                Err(RpcError::NotFinal(_)) => {}
                found => self.on_lookup(shared, node, (write, &hash), found?),
            }
        }
        for (operation, hash) in self.pending.clone() {
            let found = shared.network.rpc[node].tx(&hash).await?;
            self.on_lookup(shared, node, (operation, &hash), found);
        }
        Ok(())
    }

    /// Asks `node` once for every operation that is not acknowledged yet. Returns whether any of them is in a block
    /// that is not final.
    ///
    /// # Errors
    /// The error of the first lookup that keeps failing.
    pub(super) async fn look_up_all(&mut self, shared: &Shared, node: &NodeName) -> Result<bool, TimedOut<RpcError>> {
        let mut awaits_finality = false;
        for (operation, hash) in self.backlog.iter().chain(&self.pending).cloned().collect::<Vec<_>>() {
            let look_up = || async {
                match shared.network.rpc[node].tx(&hash).await {
                    Err(RpcError::NotFinal(_)) => Ok(ControlFlow::Continue(())),
                    Ok(Some(tx)) if !is_final(&shared.network, &tx) => Ok(ControlFlow::Continue(())),
                    found => found.map(ControlFlow::Break),
                }
            };
            match poll_until(LOOKUP_TIMEOUT, look_up).await? {
                ControlFlow::Continue(()) => awaits_finality = true,
                ControlFlow::Break(found) => self.on_lookup(shared, node, (operation, &hash), found),
            }
        }
        Ok(awaits_finality)
    }

    /// Processes the response of `node` to the lookup of an operation with this hash.
    fn on_lookup(
        &mut self,
        shared: &Shared,
        node: &NodeName,
        (operation, hash): (Operation, &str),
        found: Option<Committed>,
    ) {
        let height = found.as_ref().filter(|tx| tx.code == 0).map(|tx| tx.height);
        self.awaited_height.take_if(|awaited| height >= Some(*awaited));
        let Some(tx) = found.filter(|tx| is_final(&shared.network, tx)) else {
            return;
        };
        // Beside the sampled writes, the nodes are compared on one client's transfers and each client's first failure.
        let is_sampled = self.number == 0 && matches!(shared.workload, Workload::Transfers(_));
        let is_first_failure = tx.code != 0 && !std::mem::replace(&mut self.has_failed, true);
        if is_first_failure || is_sampled && tx.code == 0 {
            record_load_commit(&shared.network, node, &shared.load.id, hash, &tx);
        }
        if tx.code == 0 {
            self.acknowledge(shared, node, operation, tx.height);
        } else {
            self.rejection = Some(format!("failed {}", tx.describe_failure()));
            self.backlog.retain(|(other, _)| *other != operation);
        }
    }

    /// Returns the pending transfer that a node's final state shows, and the height of that state. A node that stops
    /// right after a commit may never index that block, and the client would then use the same nonce forever.
    async fn find_unindexed_transfer(&self, shared: &Shared, bank: &dyn Bank) -> Option<(Operation, u64)> {
        let Shared { network, load, .. } = shared;
        let (sender, rpc) = (sender(load, self.number), &network.rpc[self.node(shared, 0)]);
        let height = read_final_height(network, rpc).await.ok()?;
        let balances = bank.read_balances(&network.plan, &sender, rpc, height).await.ok()?;
        Some((self.find_transfer_by_balance(balances.recipient)?, height))
    }

    /// Returns the pending transfer after which the recipient has `balance`.
    fn find_transfer_by_balance(&self, balance: u128) -> Option<Operation> {
        let paid: u64 = self.acknowledged.iter().map(|(operation, _)| operation.amount).sum();
        let received = balance.checked_sub(self.initial_balances?.recipient)?;
        let mut pending = self.pending.iter().map(|(operation, _)| *operation);
        pending.find(|operation| u128::from(paid + operation.amount) == received)
    }

    fn acknowledge(&mut self, shared: &Shared, node: &NodeName, operation: Operation, height: u64) {
        self.pending.retain(|(other, _)| other.number != operation.number);
        self.backlog.retain(|(other, _)| *other != operation);
        self.acknowledged.push((operation, height));
        shared.observe(WorkloadEvent::Acknowledged(operation, node.clone()));
    }

    /// Sends the writes that the load's losses call for, one per block time, and tracks them as debts.
    pub(super) async fn follow_up(&mut self, shared: &Shared) {
        let Shared { network, load, .. } = shared;
        let mut turns = interval(network.plan.network.block_time.duration());
        for _ in 0..count_follow_ups(network, load, &shared.sample).await {
            turns.tick().await;
            self.turns += 1;
            let write = self.current_write();
            if let Some(hash) = self.submit(shared, write, shared.write_text(write).as_bytes(), 0).await {
                track_extra_tx(network, &load.id, self.node(shared, 0), &hash).await;
                self.backlog.push_back((write, hash));
            }
        }
    }

    const fn current_write(&self) -> Operation {
        Operation {
            client: self.number,
            number: self.turns - 1,
            amount: 0,
        }
    }

    async fn send_write(&mut self, shared: &Shared) {
        let write = self.current_write();
        match self.submit(shared, write, shared.write_text(write).as_bytes(), 0).await {
            Some(_) if commits_on_send(&shared.network) => {
                self.awaited_height = None;
                self.acknowledge(shared, self.node(shared, 0), write, 0);
            }
            Some(hash) => {
                let target = self.node_index(shared, 0);
                shared
                    .sample
                    .track_if_sampled(&shared.network, target, hash.clone(), Instant::now());
                self.pending.push_back((write, hash));
            }
            None => {}
        }
        if self.pending.len() > LOOKUPS_PER_TURN {
            self.backlog.extend(self.pending.pop_front());
        }
    }

    /// Sends the two transfers of the current nonce to different nodes, and those of the previous nonce again.
    async fn send_transfers(&mut self, shared: &Shared, bank: &dyn Bank) -> Result<(), RpcError> {
        let is_new = self.pending.is_empty();
        if is_new {
            self.sign_conflicting_transfers(shared, bank).await?;
        }
        let first = self.transfers.len().saturating_sub(if is_new { 4 } else { 2 });
        let transfers = self.transfers[first..].to_vec();
        for (offset, (operation, transfer)) in (0..).zip(transfers) {
            self.submit(shared, operation, &transfer.bytes, offset).await;
        }
        Ok(())
    }

    async fn sign_conflicting_transfers(&mut self, shared: &Shared, bank: &dyn Bank) -> Result<(), RpcError> {
        let rpc = &shared.network.rpc[self.node(shared, 0)];
        let sender = sender(&shared.load, self.number);
        let plan = with_current_fees(&shared.network, rpc).await?;
        if self.initial_balances.is_none() {
            let height = rpc.status().await?.height;
            self.initial_balances = Some(bank.read_balances(&plan, &sender, rpc, height).await?);
        }
        self.signing_turn = self.turns;
        let nonce = self.transfers.len() as u64 / 2;
        for amount in [1, 2] {
            let operation = Operation {
                client: self.number,
                number: nonce,
                amount,
            };
            let transfer = bank.sign_transfer(&plan, &sender, nonce, amount, shared.load.size);
            self.pending.push_back((operation, transfer.hash.clone()));
            self.transfers.push((operation, transfer));
        }
        Ok(())
    }

    /// Sends an operation to the node at `offset`, and returns its hash if the node accepts it.
    async fn submit(&mut self, shared: &Shared, operation: Operation, bytes: &[u8], offset: u64) -> Option<String> {
        let node = self.node(shared, offset);
        let result = shared.network.rpc[node].send_tx(bytes).await;
        let submission = match &result {
            Ok(_) => Submission::Accepted,
            Err(RpcError::Failed {
                cause: RpcFailure::Refused,
                ..
            }) => Submission::Rejected,
            Err(error) if is_rejection(&shared.network, error) => Submission::Rejected,
            Err(_) => Submission::Unknown,
        };
        shared.observe(WorkloadEvent::Sent(operation, node.clone(), submission));
        match &result {
            Err(error) if error.to_failure().0.is_infrastructure() => self.error = Some(error.clone()),
            Err(error) => self.rejection = Some(format!("{node}: {error}")),
            Ok(_) => self.was_accepted = true,
        }
        if let (Ok(hash), Workload::Writes) = (&result, shared.workload) {
            self.accepted_writes.push(hash.clone());
        }
        result.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_balance_identifies_a_transfer_only_if_exactly_one_has_succeeded() {
        let transfer = |number, amount| Operation {
            client: 0,
            number,
            amount,
        };
        let client = Client {
            initial_balances: Some(TransferBalances {
                sender: 100,
                recipient: 10,
            }),
            acknowledged: vec![(transfer(0, 2), 5)],
            pending: [1, 2].map(|amount| (transfer(1, amount), String::new())).into(),
            ..Client::new(0)
        };
        let found = [0, 12, 13, 14, 15].map(|balance| client.find_transfer_by_balance(balance));
        assert_eq!(found, [None, None, Some(transfer(1, 1)), Some(transfer(1, 2)), None]);
    }
}
