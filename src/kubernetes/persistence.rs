//! Decides whether the nodes' data needs PersistentVolumeClaims.
//!
//! An `emptyDir` outlasts every process and container of its pod, and exists at once. A claim also outlasts the pod,
//! but its provisioning takes seconds.

use trialnet_model::definition::Definition;
use trialnet_model::plan::data::Data;
use trialnet_model::{Action, Disruption, Fault, Plan, SyncMode};

/// Whether the data of `plan` may have to outlast a pod, or the scenario says anything about its storage. `definition`
/// is that of its chain.
#[must_use]
pub fn needs_claims(plan: &Plan, definition: &Definition) -> bool {
    let settings = &plan.kubernetes;
    if settings.storage.is_some() || settings.storage_class.is_some() || !settings.patches.is_empty() {
        return true;
    }
    // A job's pod fills the volume before the node's pod exists.
    let network = &plan.network;
    if network.data != Data::default() || definition.jobs.iter().any(|job| job.per_node) {
        return true;
    }
    // These get a new pod when they start, or have pods that the user's objects control.
    let syncs_state = network.nodes.iter().any(|node| node.sync == SyncMode::State);
    if syncs_state || !plan.services.is_empty() || !settings.deployed.is_empty() {
        return true;
    }
    // A command can send any step.
    let has_commands = plan.steps.iter().any(|step| matches!(step.action, Action::Run(_)));
    if has_commands || network.preparation.expects_sent_steps {
        return true;
    }
    replaces_pods(plan) || plan.every_fault().any(acts_on_volumes)
}

/// Whether a step or a fault of `plan` removes the pod of a node.
pub(crate) fn replaces_pods(plan: &Plan) -> bool {
    for step in &plan.steps {
        if step.change.is_some() || matches!(step.action, Action::Upgrade(_) | Action::Evict { .. }) {
            return true;
        }
    }
    plan.every_fault().any(|fault| fault.impact().replaces_containers())
}

fn acts_on_volumes(fault: &Fault) -> bool {
    fault.disruptions().iter().any(|disruption| {
        matches!(
            disruption,
            Disruption::Volume(_) | Disruption::DiskIo(_) | Disruption::DiscardWrites { .. }
        )
    })
}
