//! Chaos runs: checks that a scheduled fault may be injected now, and that its targets catch up after the revert.

use std::collections::BTreeSet;

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Ms, Targets, quorum};

use crate::Judge;
use crate::effects::effects_of;
use crate::faults::FaultTrack;
use crate::findings::DraftFinding;

impl Judge {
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

    /// Returns the deadline by which the targets of the chaos fault at index `at` must catch up. `None` if the fault
    /// has failed or is not reverted yet, if its recovery is already judged, or if the chain is allowed to halt.
    pub(crate) fn chaos_recovery_due(&self, at: usize) -> Option<Ms> {
        let tracked = &self.faults[at];
        let pending =
            tracked.step.is_none() && tracked.recovered.is_none() && !tracked.recovery_judged && !tracked.has_failed();
        let from = tracked.revert_verified.filter(|_| pending)?;
        Some(from.max(self.liveness_view.live_since?) + tracked.recovery_timeout)
    }

    /// Reports the targets of chaos faults that did not recover in time.
    pub(crate) fn check_chaos_recovery(&mut self) {
        for at in 0..self.faults.len() {
            if self.chaos_recovery_due(at).is_none_or(|due| self.now <= due) {
                continue;
            }
            self.faults[at].recovery_judged = true;
            if self.run.interrupted || self.run.infra_lost {
                continue;
            }
            let tracked = &self.faults[at];
            let fault = format!("{} {}", tracked.fault.keyword(), tracked.fault.id);
            let timeout = tracked.recovery_timeout;
            let since = tracked.revert_verified.unwrap_or(self.now);
            // Targets that another fault holds down are checked after that fault.
            for i in self.unrecovered_nodes(at) {
                let node = &self.nodes[i];
                if !node.started || node.has_infra_error || self.has_crashed(i) {
                    continue;
                }
                let expected = format!("the node catches up within {timeout} after {fault}");
                let observed = format!("{}; quorum height is {}", node.describe(), self.heights.quorum)
                    + &self.describe_awaited_finality(at);
                let draft = DraftFinding::new("liveness/not-recovered", since, expected, observed);
                self.report_unless_starved(draft.on_node(i).at_height(node.height()), since, timeout);
            }
        }
    }

    /// Returns a finding if the chaos schedule has faults but none was verified.
    pub(crate) fn missing_chaos_evidence(&self) -> Option<DraftFinding> {
        let scheduled = || self.faults.iter().filter(|tracked| tracked.step.is_none());
        let all = scheduled().count();
        if all == 0 || scheduled().any(|tracked| tracked.verified.is_some()) {
            return None;
        }
        let skipped = scheduled().filter(|tracked| tracked.skipped.is_some()).count();
        let (expected, since) = ("at least one verified chaos fault", self.run.ready.unwrap_or(self.now));
        let observed = format!("none of the {all} scheduled faults was verified; {skipped} were skipped");
        let draft = DraftFinding::new("evidence/no-faults-injected", since, expected, observed);
        Some(draft)
    }
}
