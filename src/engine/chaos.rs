//! Runs the `[chaos]` schedule concurrently with the steps.

use tokio::task::JoinSet;
use tokio::time::Instant;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::{FaultKind, ScheduledFault};

use super::Message;
use super::faults::Request;
use super::steps::Network;

impl Network {
    /// Injects each fault at its time, counted from now, and returns when the last one has ended.
    ///
    /// Faults are injected one at a time, so that each is verified before the next changes the state. Restarts, which
    /// end only when the node responds again, run concurrently. A fault that exceeds the fault budget is skipped, and
    /// the reason is recorded.
    pub(super) async fn run_chaos(&self) {
        let Some(chaos) = &self.plan.chaos else { return };
        let ready = Instant::now();
        let mut restarts = JoinSet::new();
        for scheduled in &chaos.schedule {
            tokio::time::sleep_until(ready + scheduled.at.duration()).await;
            self.inject_scheduled(scheduled, &mut restarts).await;
        }
        while restarts.join_next().await.is_some() {}
        self.engine.query(Message::ChaosIdle).await;
    }

    async fn inject_scheduled(&self, ScheduledFault { at: _, fault }: &ScheduledFault, restarts: &mut JoinSet<()>) {
        let targets = fault.targets.nodes().to_vec();
        if let Err(why) = self
            .engine
            .query(|reply| Message::FaultBudget(fault.id.clone(), reply))
            .await
        {
            self.engine.record(Record::Fault {
                id: fault.id.clone(),
                state: FaultState::Skipped,
                targets,
                detail: why,
            });
            return;
        }
        let concurrent = fault.kind == FaultKind::Restart;
        let injected = self.faults.send(|reply| Request::Inject(fault.clone(), targets, reply));
        let injecting = async {
            // Failures, including a stopped fault controller, have already been recorded.
            if let Ok(Err(error)) = injected.await {
                tracing::warn!("{error}");
            }
        };
        if concurrent {
            restarts.spawn(injecting);
            // The reply guarantees that the restart is recorded, so that the next fault's budget accounts for it.
            drop(self.faults.request(Request::GetState).await);
        } else {
            injecting.await;
        }
    }
}
