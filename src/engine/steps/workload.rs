//! Runs a checked load: clients that record every operation, and an audit that reads the effects from every node.
//!
//! Each client sends one request at a time, and moves on to the next node with each turn.

mod audit;
mod client;
mod repeats;
mod state;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};
use tokio_util::sync::CancellationToken;
use trialnet_chain::SENDERS;
use trialnet_chain::workload::Workload;
use trialnet_model::Load;
use trialnet_tasks::join_all;

use self::audit::Audit;
use self::client::{Client, Shared};
use super::load::wait_for_load_end;
use crate::network::Network;

/// The interval at which the clients' observations are recorded.
const RECORD_INTERVAL: Duration = Duration::from_millis(500);

/// A checked load that has started.
pub(super) struct CheckedLoad {
    shared: Shared,
    clients: Mutex<Vec<Client>>,
    /// A height below which no block has an operation of this load.
    first_height: u64,
}

impl CheckedLoad {
    pub(super) async fn new(network: &Arc<Network>, load: &Load, workload: Workload) -> Self {
        // A client then has one turn per block.
        let per_block = load.rate * network.plan.network.block_time.duration().as_secs_f64();
        let count = (per_block.ceil() as u64).clamp(1, SENDERS);
        Self {
            shared: Shared::new(Arc::clone(network), load.clone(), workload),
            clients: Mutex::new((0..count).map(Client::new).collect()),
            first_height: network.engine.query(|judge| judge.view().lowest_final_height()).await + 1,
        }
    }

    /// Runs the clients for the load's duration, or until `steps_done` is cancelled.
    pub(super) async fn run(&self, steps_done: &CancellationToken) {
        let Shared { load, network, .. } = &self.shared;
        let mut clients = self.clients.lock().await;
        let spacing = Duration::from_secs_f64(load.rate.recip().min(f64::from(u16::MAX)));
        let period = spacing * clients.len() as u32;
        let runs = clients.iter_mut().zip(0..).map(|(client, position)| async move {
            let mut turns = interval_at(Instant::now() + spacing * position, period);
            turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                turns.tick().await;
                client.take_turn(&self.shared).await;
            }
        });
        let runs = join_all(runs);
        let record_periodically = async {
            while network.over.run_until_cancelled(sleep(RECORD_INTERVAL)).await.is_some() {
                self.shared.flush();
            }
        };
        let planned = load.duration.map(|duration| Instant::now() + duration.duration());
        let end = wait_for_load_end(planned, steps_done);
        tokio::select! {
            _ = runs => {}
            () = record_periodically => {}
            _ = state::record_serving_nodes(&self.shared) => {}
            () = end => {}
        }
        self.shared.flush();
    }

    /// See [`Client::follow_up`].
    pub(super) async fn follow_up(&self) {
        self.clients.lock().await[0].follow_up(&self.shared).await;
        self.shared.flush();
    }

    /// Reads the effects of the operations from every running node, and records them.
    pub(super) async fn audit(&self) {
        Audit::run(&self.shared, &mut self.clients.lock().await, self.first_height).await;
        self.shared.flush();
    }
}
