//! Applies and probes the latency of the network. It stays in the set of active faults until the teardown.

use std::sync::Arc;

use trialnet_model::Network;
use trialnet_model::sync::lock;

use super::checks::Occasion;
use super::{FaultController, FaultError};
use crate::probe::VERIFY_TIMEOUT;

impl FaultController {
    /// Applies the latency of the network, if it has one, and waits until a probe has verified it.
    ///
    /// # Errors
    /// The backend failed, or no probe confirmed the latency. The error is already recorded.
    pub(crate) async fn apply_latency(self: &Arc<Self>) -> Result<(), FaultError> {
        let Some(delay) = &self.plan.network.latency else {
            return Ok(());
        };
        self.inject(delay.clone(), delay.targets.nodes().to_vec()).await
    }

    /// Probes the latency for the last time, and records a failure if it has vanished or never had an effect.
    pub(crate) async fn recheck_latency(self: &Arc<Self>) {
        let Some(delay) = lock(&self.state).get(&Network::LATENCY_ID.into()).cloned() else {
            return;
        };
        if delay.masked {
            return self.record_masked(&delay);
        }
        // The result of a probe during a change is ignored.
        self.changes.wait_until_idle().await;
        let recheck = self.recheck(|id| id == delay.id(), Occasion::Final, VERIFY_TIMEOUT);
        // A failure of the fault controller is already a finding.
        drop(recheck.await);
    }
}
