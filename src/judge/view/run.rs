//! The plan, the time and the phases of the run.

use std::sync::Arc;

use trialnet_model::codes::InfraCode;
use trialnet_model::membership::Membership;
use trialnet_model::{Action, Expect, Invariant, Ms, Plan, Step};

/// The error codes for a pod or the run's namespace being deleted or evicted by something other than trialnet.
const DELETIONS: [InfraCode; 3] = [InfraCode::PodDeleted, InfraCode::PodEvicted, InfraCode::NamespaceGone];

/// The errors that mean that trialnet has lost control of the nodes, so that liveness can no longer be judged.
const INFRA_LOST_CODES: [InfraCode; 3] = [InfraCode::DiskLost, InfraCode::SupervisorExited, InfraCode::LeaseLost];

/// The plan, when each phase of the run began, and the conditions that affect the whole run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run {
    /// The judge's only copy of the plan.
    pub(crate) plan: Arc<Plan>,
    /// The time of the latest record.
    pub(crate) now: Ms,
    pub(crate) begun: Option<Ms>,
    pub(crate) starting: Option<Ms>,
    pub(crate) ready: Option<Ms>,
    /// The quorum height when the network became ready.
    pub(crate) ready_height: u64,
    pub(crate) settling: Option<Ms>,
    pub(crate) auditing: Option<Ms>,
    /// When the teardown began. Later responses of the nodes are ignored.
    pub(crate) closed: Option<Ms>,
    pub(crate) ended: Option<Ms>,
    pub(crate) interrupted: bool,
    /// The other network of the scenario whose failure ended this network's run early, if any.
    pub(crate) stopped_by: Option<String>,
    /// Whether the infrastructure that ran the nodes is gone, so that liveness is no longer judged.
    pub(crate) infra_lost: bool,
    /// A pod or the namespace was deleted externally, which explains whatever happens to the nodes afterwards.
    pub(crate) deleted_externally: bool,
}

impl Run {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            plan: Arc::new(plan.clone()),
            ..Self::default()
        }
    }

    /// Whether an infrastructure error with this code is expected now.
    pub(crate) fn tolerates(&self, code: InfraCode) -> bool {
        // The teardown removes the node agents and the pods at the same time, and ends the leases.
        self.accepts_deletion(code)
            || matches!(code, InfraCode::DiskLost | InfraCode::LeaseLost) && self.closed.is_some()
    }

    /// Whether `code` means that something other than trialnet removed a pod or the namespace, and the run must end.
    pub(super) fn ends_with_deletion(&self, code: InfraCode) -> bool {
        DELETIONS.contains(&code) && !self.accepts_deletion(code)
    }

    /// Whether `code` reports a pod deletion that the scenario tolerates. A scenario tolerates pod deletions if it
    /// has attached pods and disables the `restarts` invariant.
    fn accepts_deletion(&self, code: InfraCode) -> bool {
        code == InfraCode::PodDeleted && self.plan.has_attached_nodes() && self.is_disabled(Invariant::Restarts)
    }

    /// Records whether an infrastructure error with this code means that trialnet no longer controls the nodes.
    pub(super) fn track_lost_control(&mut self, code: InfraCode) {
        self.deleted_externally |= self.ends_with_deletion(code);
        self.infra_lost |= self.deleted_externally || INFRA_LOST_CODES.contains(&code);
    }

    pub(crate) fn is_disabled(&self, invariant: Invariant) -> bool {
        self.plan.invariants.disabled.contains(&invariant)
    }

    /// Converts `at` to milliseconds after the network became ready; negative for earlier times. If the network has not
    /// become ready, the time of the last record is used as zero.
    pub(crate) fn since_ready(&self, at: Ms) -> i64 {
        let signed = |ms: Ms| i64::try_from(ms.0).unwrap_or(i64::MAX);
        signed(at) - signed(self.ready.unwrap_or(self.now))
    }

    pub(crate) fn expectation(&self, step: usize) -> Option<&Expect> {
        match &self.plan.steps.get(step)?.action {
            Action::Expect(expect) => Some(expect),
            _ => None,
        }
    }

    pub(crate) fn is_expect(&self, step: usize) -> bool {
        self.expectation(step).is_some()
    }

    pub(super) fn membership_step(&self, id: &str) -> Option<usize> {
        let has_id = |(_, membership): &(&Step, &Membership)| membership.id == id;
        self.plan.memberships().find(has_id).map(|(step, _)| step.index)
    }

    pub(super) fn upgrade_step(&self, id: &str) -> Option<usize> {
        let (step, _) = self.plan.upgrades().find(|(_, upgrade)| upgrade.id == id)?;
        Some(step.index)
    }

    /// Whether `text` contains one of the chain's messages about a halt at `height`.
    pub(super) fn reports_halt(&self, text: &str, height: u64) -> bool {
        let mut messages = self.plan.upgrades().flat_map(|(_, upgrade)| &upgrade.halt_messages);
        messages.any(|message| text.contains(&message.replace("{height}", &height.to_string())))
    }
}
