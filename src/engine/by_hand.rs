//! Ending a fault of a run that goes on, by hand: what the live page's button does.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use trialnet_model::record::{FaultState, Record};

use super::faults::Request;
use super::steps::Network;

/// Ends faults of a run before their time, as the step `heal` would. Copies ask the same run.
#[derive(Clone, Debug)]
pub struct Healer {
    asks: mpsc::UnboundedSender<Ask>,
}

/// Where a run hears of it; the other end of a [`Healer`].
#[derive(Debug)]
pub struct Asked {
    asks: mpsc::UnboundedReceiver<Ask>,
}

#[derive(Debug)]
struct Ask {
    fault: String,
    reply: oneshot::Sender<Result<(), String>>,
}

/// Both ends, for a run that has not begun.
#[must_use]
pub fn by_hand() -> (Healer, Asked) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Healer { asks: sender }, Asked { asks: receiver })
}

impl Healer {
    /// Ends a fault now; returns when a probe has seen that it is gone.
    ///
    /// # Errors
    /// Why it is still on, or was not on, in words.
    pub async fn heal(&self, fault: &str) -> Result<(), String> {
        let over = || "the steps of the run are over, and it ends its faults by itself".to_owned();
        let (reply, answer) = oneshot::channel();
        let fault = fault.to_owned();
        self.asks.send(Ask { fault, reply }).map_err(|_| over())?;
        answer.await.map_err(|_| over())?
    }
}

impl Network {
    /// Does what is asked by hand, until nobody can ask any more.
    pub(super) async fn obey(self: Arc<Self>, mut asked: Asked) {
        // Dropped with this: who still waits is told that the run is over.
        let mut healing = JoinSet::new();
        while let Some(Ask { fault, reply }) = asked.asks.recv().await {
            let network = Arc::clone(&self);
            healing.spawn(async move {
                // Whoever asked may have gone.
                drop(reply.send(network.heal_by_hand(fault).await));
            });
        }
        while healing.join_next().await.is_some() {}
    }

    async fn heal_by_hand(&self, id: String) -> Result<(), String> {
        let held = self.faults.ask(Request::Tell).await?;
        let Some(on) = held.on.into_iter().find(|on| on.fault.id == id) else {
            return Err(format!("\"{id}\" is not on"));
        };
        // Before anything is taken back: from here on nothing is certain of it.
        self.desk.record(Record::Fault {
            id: id.clone(),
            state: FaultState::ByHand,
            targets: on.targets,
            detail: String::new(),
        });
        self.heal(&[id]).await
    }
}
