//! Turns infrastructure errors into findings, and suppresses the failures that follow from the external deletion of a
//! pod or the namespace.

use trialnet_model::Invariant;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::verdict::Class;

use crate::Judge;
use crate::findings::DraftFinding;

/// The codes of findings that are suppressed after an external deletion of a pod or the namespace, which causes them.
const CONSEQUENCES: [&str; 4] = [
    "infra/fault-exceeded-scope",
    "infra/fault-no-effect",
    "infra/revert-failed",
    "infra/exit-at-start",
];

/// The error codes for a pod or the run's namespace being deleted or evicted by something other than trialnet.
const DELETIONS: [InfraCode; 3] = [InfraCode::PodDeleted, InfraCode::PodEvicted, InfraCode::NamespaceGone];

/// The errors that mean that trialnet has lost control of the nodes, so that liveness can no longer be judged.
const INFRA_LOST_CODES: [InfraCode; 3] = [InfraCode::DiskLost, InfraCode::SupervisorExited, InfraCode::LeaseLost];

impl Judge {
    /// Processes the record of an infrastructure error.
    pub(crate) fn on_infra_error(&mut self, error: &InfraError) {
        let (code, node) = (error.code(), error.node());
        if self.run.closed.is_none() {
            self.track_infra_exhaustion(error);
        }
        // The teardown removes the node agents and the pods at the same time.
        if self.accepts_deletion(code) || code == InfraCode::DiskLost && self.run.closed.is_some() {
            return;
        }
        self.run.deleted_externally |= self.ends_with_deletion(code);
        self.run.infra_lost |= self.run.deleted_externally || INFRA_LOST_CODES.contains(&code);
        let draft = DraftFinding::new(code.as_str(), self.now, "", error.to_string());
        self.report_infra_error(draft.on_node(node.and_then(|name| self.node_index(name))));
    }

    /// Adds the finding for an error that ends the run.
    pub(crate) fn report_infra_error(&mut self, draft: DraftFinding) {
        if let Some(i) = draft.node {
            self.nodes[i].has_infra_error = true;
        }
        // The component that maintained a fault may have released it.
        self.mark_ending(|_| true);
        // After an interruption, pending requests fail because the network is being torn down.
        if !self.run.interrupted {
            self.add_finding(draft);
        }
    }

    /// Whether `code` means that something other than trialnet removed a pod or the namespace, and the run must end.
    #[must_use]
    pub fn ends_with_deletion(&self, code: InfraCode) -> bool {
        DELETIONS.contains(&code) && !self.accepts_deletion(code)
    }

    /// Whether `code` reports a pod deletion that the scenario tolerates. A scenario tolerates pod deletions if it
    /// has attached pods and disables the `restarts` invariant.
    fn accepts_deletion(&self, code: InfraCode) -> bool {
        code == InfraCode::PodDeleted && self.plan.has_attached_nodes() && self.is_disabled(Invariant::Restarts)
    }

    /// Whether the finding is a consequence of the external deletion or eviction of a pod, and so is not reported.
    pub(crate) fn follows_from_deletion(&self, draft: &DraftFinding) -> bool {
        if CONSEQUENCES.contains(&&*draft.code) {
            // Failures of the chain after an eviction by the kubelet are attributed in `exhaustion`.
            let is_eviction = |draft: &DraftFinding| draft.code == InfraCode::Evicted.as_str();
            return self.run.deleted_externally || self.findings.drafts().any(is_eviction);
        }
        self.run.deleted_externally && draft.class != Class::Infrastructure
    }
}
