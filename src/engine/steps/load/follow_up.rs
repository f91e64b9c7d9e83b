//! Sends a few more transactions after a load that has lost some under overload or a fault. Neither explains the loss
//! of these, so they show whether the chain still commits what it accepts.

use std::sync::{Arc, Mutex};

use tokio::time::sleep;
use trialnet_chain::SENDERS;
use trialnet_model::Load;
use trialnet_model::sync::lock;

use crate::follow::debts::{count_follow_ups, track_extra_tx};
use crate::follow::load_txs::LoadSample;
use crate::network::Network;

/// The state of a plain load that outlives its step.
pub(super) struct StartedLoad {
    network: Arc<Network>,
    load: Load,
    pub(super) sample: LoadSample,
    /// The number of each sender's next transaction.
    next_numbers: Mutex<Vec<u64>>,
}

impl StartedLoad {
    pub(super) fn new(network: &Arc<Network>, load: &Load, sample: LoadSample) -> Self {
        Self {
            network: Arc::clone(network),
            load: load.clone(),
            sample,
            next_numbers: Mutex::new((0..SENDERS).collect()),
        }
    }

    /// Returns the numbers of the next `count` transactions of `sender`.
    pub(super) fn take_numbers(&self, sender: u64, count: usize) -> Vec<u64> {
        let next = &mut lock(&self.next_numbers)[sender as usize];
        let numbers = (*next..).step_by(SENDERS as usize).take(count).collect();
        *next += SENDERS * count as u64;
        numbers
    }

    /// Sends the transactions that the load's losses call for, one per block time, and tracks them as debts.
    pub(super) async fn follow_up(&self) {
        let Self { network, load, .. } = self;
        let Some(transactions) = network.chain.capabilities().transactions else {
            return;
        };
        let count = count_follow_ups(network, load, &self.sample).await;
        let running = network.engine.query(|judge| judge.view().following_nodes()).await;
        // Each sender keeps its node, which knows the sender's next nonce.
        let senders = (0..SENDERS).map(|sender| (sender, &load.nodes[sender as usize % load.nodes.len()]));
        let senders: Vec<_> = senders.filter(|(_, node)| running.contains(node)).take(count).collect();
        for (position, (sender, node)) in senders.into_iter().enumerate() {
            if position > 0 {
                sleep(network.plan.network.block_time.duration()).await;
            }
            let numbers = self.take_numbers(sender, 1);
            let results = transactions.send_load(&network.plan, load, &network.rpc[node], &numbers);
            // A node may reject a transaction.
            for hash in results.await.into_iter().flatten() {
                track_extra_tx(network, &load.id, node, &hash).await;
            }
        }
    }
}
