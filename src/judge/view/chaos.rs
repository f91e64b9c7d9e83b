//! Chaos runs: checks that a scheduled fault may be injected now.

use std::collections::BTreeSet;

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Targets, quorum};

use crate::effects::effects_of;
use crate::view::View;
use crate::view::faults::FaultTrack;

impl View {
    /// Returns why the chaos fault `id` must not be injected now; `None` if injecting it is safe.
    ///
    /// The fault must not share a node with another fault, exceed `max_targets`, or risk a halt. A reverted fault
    /// counts as active until its targets have caught up or its recovery timeout has expired.
    #[must_use]
    pub fn budget_conflict(&self, id: &str) -> Option<String> {
        let (chaos, tracked) = (self.plan.chaos.as_ref()?, &self.faults[self.fault_index(id)?]);
        let targets = self.plan.affected_nodes(&tracked.fault);
        let mut affected = targets.clone();
        let in_effect: Vec<usize> = (0..self.faults.len())
            .filter(|at| self.faults[*at].may_be_in_effect(self.now))
            .collect();
        for other in in_effect.iter().map(|at| &self.faults[*at]) {
            let theirs = self.affected_by(other);
            if let Some(node) = targets.intersection(&theirs).next() {
                let name = &self.nodes[*node].name;
                let (kind, other_id) = (other.fault.keyword(), &other.fault.id);
                return Some(if other.is_declared() {
                    format!("{kind} {other_id} is still active on {name}")
                } else {
                    format!("{name} has not caught up after {kind} {other_id}")
                });
            }
            affected.extend(theirs);
        }
        if let Some(max_targets) = chaos.max_targets.filter(|max_targets| affected.len() > *max_targets) {
            return Some(format!(
                "{} nodes would be targeted at once, more than the limit of {max_targets}",
                affected.len()
            ));
        }
        if chaos.allow_halt {
            return None;
        }
        let mut effects = self.effects(&in_effect, &self.absent());
        effects.extend(effects_of(&self.plan, &tracked.fault, &tracked.targets));
        let analysis = quorum::evaluate_budget(&self.net, &effects);
        let may_halt = !effects.is_empty() && analysis.liveness != ExpectedLiveness::MustProgress;
        may_halt.then(|| format!("the chain could halt: {}", analysis.explanation))
    }

    /// Returns the indices of the nodes that a fault affects. A node that a `start` step has restarted is omitted once
    /// it has caught up.
    fn affected_by(&self, tracked: &FaultTrack) -> BTreeSet<usize> {
        let mut affected = match &tracked.fault.targets {
            Targets::Nodes(_) => self.plan.affected_nodes(&tracked.fault),
            Targets::Leader { .. } => tracked.targets.iter().copied().collect(),
        };
        affected.retain(|i| !tracked.released.contains(i) || self.nodes[*i].join_by.is_some());
        affected
    }

    /// Whether no chaos fault is active.
    #[must_use]
    pub fn is_chaos_idle(&self) -> bool {
        let mut scheduled = self.faults.iter().filter(|tracked| tracked.step.is_none());
        !scheduled.any(|tracked| tracked.is_declared() && !tracked.has_failed())
    }
}
