//! Decides whether the next fault of a chaos schedule may be injected.

use std::collections::BTreeSet;

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Chaos, Ms, StepId, Targets, quorum};

use crate::effects::effects_of;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, to_indices, to_node_ids};
use crate::view::quorum_calculator::QuorumCalculator;

impl QuorumCalculator<'_> {
    /// Returns why the chaos fault `id` must not be injected now; `None` if injecting it is safe.
    ///
    /// The fault must not share a node with another fault, exceed `max_targets`, or risk a halt. A reverted fault
    /// counts as active until its targets have caught up or its recovery timeout has expired.
    pub(crate) fn budget_conflict(&self, id: &StepId) -> Option<String> {
        let chaos = self.run.plan().chaos.as_ref()?;
        let tracked = self.faults.find(id)?;
        let targets: BTreeSet<NodeId> = to_node_ids(self.run.plan().affected_nodes(tracked.fault()));
        let in_effect = self
            .faults
            .current_where(|other| other.may_be_in_effect(self.run.now()));

        let mut affected = targets.clone();
        for other in in_effect.iter().map(|fault| &self.faults[*fault]) {
            if !takes_budget(chaos, other) {
                continue;
            }
            let theirs = self.affected_by(other);
            if let Some(node) = targets.intersection(&theirs).next() {
                return Some(describe_shared_node(self.nodes[*node].name(), other));
            }
            affected.extend(theirs);
        }
        if let Some(max_targets) = chaos.max_targets
            && affected.len() > max_targets
        {
            return Some(format!(
                "{} nodes would be targeted at once, more than the limit of {max_targets}",
                affected.len()
            ));
        }
        if chaos.allow_halt {
            return None;
        }
        self.describe_possible_halt(&in_effect, tracked)
    }

    /// Describes how the chain could halt if `added` joined the faults `in_effect`; `None` if it could not.
    fn describe_possible_halt(&self, in_effect: &[FaultId], added: &FaultTrack) -> Option<String> {
        let targets: Vec<usize> = to_indices(added.targets().iter());
        let mut effects = self.faults.effects(self.run, in_effect, &self.nodes.absent());
        effects.extend(effects_of(self.run.plan(), added.fault(), &targets));
        if effects.is_empty() {
            return None;
        }
        let analysis = quorum::evaluate_budget(self.chain.net(), &effects);
        if analysis.liveness == ExpectedLiveness::MustProgress {
            return None;
        }
        Some(format!("the chain could halt: {}", analysis.explanation))
    }

    /// Returns the nodes that a fault affects. A node that a `start` step has restarted is omitted once
    /// it has caught up.
    fn affected_by(&self, tracked: &FaultTrack) -> BTreeSet<NodeId> {
        let mut affected: BTreeSet<NodeId> = match &tracked.fault().targets {
            Targets::Nodes(_) => to_node_ids(self.run.plan().affected_nodes(tracked.fault())),
            Targets::Leader { .. } => tracked.targets().iter().copied().collect(),
        };
        affected.retain(|node| !tracked.released().contains(node) || self.nodes[*node].join_by().is_some());
        affected
    }
}

/// Whether a fault in effect counts against the budget. One that only slows links down does not, unless it is from a
/// generated schedule, which leaves the targets of each of its own faults time to catch up.
fn takes_budget(chaos: &Chaos, tracked: &FaultTrack) -> bool {
    let only_slows_links = tracked.impact().acts_on_links() && tracked.impact().only_degrades();
    let is_generated = tracked.step().is_none() && chaos.margin > Ms(0);
    !only_slows_links || is_generated
}

/// Describes why the node `name`, which the fault `other` affects, cannot get a further fault.
fn describe_shared_node(name: &str, other: &FaultTrack) -> String {
    let kind = other.fault().keyword();
    let id = &other.fault().id;
    if other.is_declared() {
        return format!("{kind} {id} is still active on {name}");
    }
    format!("{name} has not caught up after {kind} {id}")
}
