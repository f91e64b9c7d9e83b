//! Heals faults on request during a run, when a user clicks the heal button on the run's live web page.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use trialnet_model::record::FaultState;

use crate::network::Network;

/// The reason why a fault was not healed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HealError {
    /// The run no longer accepts heal requests, because its steps have finished.
    #[error("the run's steps have finished, and it is reverting its faults")]
    Finished,
    /// No active fault has this ID.
    #[error("fault \"{0}\" is not active")]
    NotActive(String),
    /// The revert or its verification failed, for this reason.
    #[error("{0}")]
    RevertFailed(String),
}

/// A handle that heals a run's faults early, like a `heal` step. Clones address the same run.
#[derive(Clone, Debug)]
pub struct Healer(mpsc::UnboundedSender<HealRequest>);

/// The receiving end of a [`Healer`].
#[derive(Debug)]
pub struct HealRequests(mpsc::UnboundedReceiver<HealRequest>);

/// The ID of a fault to heal, and the channel for the result.
type HealRequest = (String, oneshot::Sender<Result<(), HealError>>);

/// Creates the sending and the receiving end of a run's channel for manual heal requests.
#[must_use]
pub fn heal_channel() -> (Healer, HealRequests) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Healer(sender), HealRequests(receiver))
}

impl Healer {
    /// Heals a fault now, and returns when a probe has verified the revert.
    ///
    /// # Errors
    /// The fault is not active, or could not be healed.
    pub async fn heal(&self, fault: &str) -> Result<(), HealError> {
        let (reply, response) = oneshot::channel();
        // If the run is over, this drops `reply`.
        drop(self.0.send((fault.to_owned(), reply)));
        response.await.map_err(|_| HealError::Finished)?
    }
}

impl Network {
    /// Serves manual heal requests until all senders are dropped.
    pub(crate) async fn serve_heal_requests(self: Arc<Self>, mut requests: HealRequests) {
        // Dropping the set tells pending requesters that the run is over.
        let mut healing = JoinSet::new();
        while let Some((fault, reply)) = requests.0.recv().await {
            let network = Arc::clone(&self);
            // The requester may have gone.
            healing.spawn(async move { drop(reply.send(network.heal_manually(fault).await)) });
        }
        while healing.join_next().await.is_some() {}
    }

    async fn heal_manually(&self, id: String) -> Result<(), HealError> {
        let mut active = self.faults.fault_set().on.into_iter();
        let Some(stored) = active.find(|stored| stored.fault.id == id) else {
            return Err(HealError::NotActive(id));
        };
        // Record this before the revert: from here on the fault's effect is uncertain.
        self.engine
            .record_fault(&id, FaultState::ManualHeal, &stored.targets, "");
        self.heal(&[id])
            .await
            .map_err(|error| HealError::RevertFailed(error.to_string()))
    }
}
