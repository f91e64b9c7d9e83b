//! Manual healing of faults during a run, as triggered by the button on the live page.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use trialnet_model::record::{FaultState, Record};

use super::faults::Request;
use super::steps::Network;

/// A handle that heals a run's faults early, like a `heal` step. Clones address the same run.
#[derive(Clone, Debug)]
pub struct Healer {
    requests: mpsc::UnboundedSender<HealRequest>,
}

/// The receiving end of a [`Healer`].
#[derive(Debug)]
pub struct HealRequests {
    requests: mpsc::UnboundedReceiver<HealRequest>,
}

#[derive(Debug)]
struct HealRequest {
    fault: String,
    reply: oneshot::Sender<Result<(), String>>,
}

/// Creates both ends for a new run.
#[must_use]
pub fn heal_channel() -> (Healer, HealRequests) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Healer { requests: sender }, HealRequests { requests: receiver })
}

impl Healer {
    /// Heals a fault now, and returns when a probe has verified the revert.
    ///
    /// # Errors
    /// The fault is not active, or could not be healed.
    pub async fn heal(&self, fault: &str) -> Result<(), String> {
        let over = || "the run's steps have finished, and it is reverting its faults".to_owned();
        let (reply, answer) = oneshot::channel();
        let fault = fault.to_owned();
        self.requests.send(HealRequest { fault, reply }).map_err(|_| over())?;
        answer.await.map_err(|_| over())?
    }
}

impl Network {
    /// Serves manual heal requests until all senders are dropped.
    pub(super) async fn serve_heal_requests(self: Arc<Self>, mut requests: HealRequests) {
        // Dropping the set tells pending requesters that the run is over.
        let mut healing = JoinSet::new();
        while let Some(HealRequest { fault, reply }) = requests.requests.recv().await {
            let network = Arc::clone(&self);
            healing.spawn(async move {
                // The requester may have gone.
                drop(reply.send(network.heal_manually(fault).await));
            });
        }
        while healing.join_next().await.is_some() {}
    }

    async fn heal_manually(&self, id: String) -> Result<(), String> {
        let faults = self.faults.request(Request::GetState).await?;
        let Some(on) = faults.on.into_iter().find(|on| on.fault.id == id) else {
            return Err(format!("fault \"{id}\" is not active"));
        };
        // Record this before the revert: from here on the fault's effect is uncertain.
        self.engine.record(Record::Fault {
            id: id.clone(),
            state: FaultState::ManualHeal,
            targets: on.targets,
            detail: String::new(),
        });
        self.heal(&[id]).await
    }
}
