//! The rehearsal: walks the schedule of `[chaos]` beside the steps.

use tokio::task::JoinSet;
use tokio::time::Instant;
use trialnet_model::record::{FaultState, Record};
use trialnet_model::{FaultKind, Timed};

use super::Message;
use super::faults::Request;
use super::steps::Network;

impl Network {
    /// Injects each fault when its time has come, counted from now on, and returns when the last of them is over.
    ///
    /// One after the other, so that each is seen to have its effect before the next one changes what is to be seen; a restart, which is
    /// over only when its node answers again, runs beside. For what there is no room is left out, and the records say why.
    pub(super) async fn rehearse(&self) {
        let Some(chaos) = &self.plan.chaos else { return };
        let ready = Instant::now();
        let mut beside = JoinSet::new();
        for timed in &chaos.schedule {
            tokio::time::sleep_until(ready + timed.at.duration()).await;
            self.strike(timed, &mut beside).await;
        }
        while beside.join_next().await.is_some() {}
        self.desk.ask(Message::AtRest).await;
    }

    async fn strike(&self, Timed { at: _, fault }: &Timed, beside: &mut JoinSet<()>) {
        let targets = fault.targets.nodes().to_vec();
        if let Err(why) = self.desk.ask(|reply| Message::Room(fault.id.clone(), reply)).await {
            self.desk.record(Record::Fault {
                id: fault.id.clone(),
                state: FaultState::Skipped,
                targets,
                detail: why,
            });
            return;
        }
        let apart = fault.kind == FaultKind::Restart;
        let struck = self
            .faults
            .begin(|reply| Request::Inject(fault.clone(), targets, reply));
        let injecting = async {
            // Why it had no effect, or could not be injected, is in the records, and the judge has heard it; so it is where the keeper is gone.
            if let Ok(Err(seen)) = struck.await {
                tracing::warn!("{seen}");
            }
        };
        if apart {
            beside.spawn(injecting);
            // Once this is answered it is in the records that the restart has begun: the next fault is to find no room that it takes.
            drop(self.faults.ask(Request::Tell).await);
        } else {
            injecting.await;
        }
    }
}
