//! Reports a deployed pod without a persistent volume if the scenario removes that pod. The node would lose its data,
//! and the checks of its history would blame the chain.

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Record, StepState};
use trialnet_model::{Action, Fault, NodeName, Step};

use crate::draft::DraftFinding;
use crate::view::View;

/// The names of the pods without a persistent volume that have no finding yet, by node.
#[derive(Clone, Debug, Default)]
pub(super) struct PodsWithoutVolume(BTreeMap<NodeName, String>);

impl PodsWithoutVolume {
    /// Returns the finding that follows from `record`, if any.
    pub(super) fn observe(&mut self, view: &View, record: &Record) -> Option<DraftFinding> {
        let (node, cause) = match record {
            Record::NoVolume { node, pod } if !view.run.plan().network.persistence.is_lost(true) => {
                self.0.insert(node.clone(), pod.clone());
                (node.clone(), find_removal(view, node)?)
            }
            // A sent step was not in the plan when the pod was created.
            Record::Step {
                step,
                state: StepState::Began,
            } => {
                let steps = view.run.plan().steps.get(*step..)?;
                let node = self.0.keys().find(|node| removes_pod(&steps[0], &steps[1..], node))?;
                (node.clone(), format!("step {}", step + 1))
            }
            _ => return None,
        };
        let pod = self.0.remove(&node)?;
        let expected = format!("a persistent volume, because {cause} removes the pod");
        let observed = format!(
            "the pod {pod} has no persistent volume, so it would lose its data; enable persistence in the chart's \
             values, or add `volumeClaimTemplates` to the manifest"
        );
        let draft = DraftFinding::new(FindingCode::DeployNoVolume, view.run.now(), expected, observed);
        Some(draft.on_node(view.nodes.id_of(&node)))
    }
}

/// Names the first step or fault that has not ended, and that removes the pod of `node`.
fn find_removal(view: &View, node: &NodeName) -> Option<String> {
    let plan = view.run.plan();
    for (index, (step, track)) in plan.steps.iter().zip(view.steps.iter()).enumerate() {
        if track.ended().is_none() && removes_pod(step, &plan.steps[index + 1..], node) {
            return Some(format!("step {}", index + 1));
        }
    }
    let mut schedule = plan.chaos.iter().flat_map(|chaos| &chaos.schedule);
    let scheduled = schedule.find(|entry| entry.fault.impact().removes_pods() && has_target(&entry.fault, node))?;
    Some(format!("fault `{}`", scheduled.fault.id))
}

/// Whether `step` removes the pod of `node`, and the node runs again afterwards. `later` are the following steps.
fn removes_pod(step: &Step, later: &[Step], node: &NodeName) -> bool {
    match &step.action {
        Action::Evict { nodes, .. } => nodes.contains(node),
        Action::Fault(fault) if has_target(fault, node) => {
            if step.change.is_none() {
                return fault.impact().removes_pods();
            }
            // The fault of a change is a rollout or a scale-down.
            let starts = |step: &Step| matches!(&step.action, Action::Start { nodes } if nodes.contains(node));
            !fault.impact().keeps_dead() || later.iter().any(starts)
        }
        _ => false,
    }
}

fn has_target(fault: &Fault, node: &NodeName) -> bool {
    fault.targets.nodes().contains(node)
}
