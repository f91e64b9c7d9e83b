//! The symptoms that each fault is meant to cause: exits, lag and RPC failures. They are not findings.

use trialnet_model::{Action, Ms};

use crate::view::View;
use crate::view::faults::FaultTrack;

impl View {
    /// Whether a fault accounts for an exit of node `i` that trialnet did not request. A kill, stop or restart fault
    /// accounts only for exits before the process has restarted.
    pub(crate) fn is_exit_excused(&self, i: usize) -> bool {
        let over = |tracked: &FaultTrack| self.nodes[i].restarted && tracked.is_one_shot();
        let applies = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.impact.explains_exit && tracked.explains(i, self.now) && !over(tracked)
        };
        self.faults.iter().any(applies) || self.may_be_evicted(i) || self.may_fail_liveness_probe(i)
    }

    /// Whether a fault accounts for a stop or restart of a process of node `i`, so that the judge reports no finding.
    pub(crate) fn is_restart_excused(&self, i: usize) -> bool {
        if self.plan.is_twin(i) {
            return true;
        }
        let applies = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.restarts_processes() && tracked.explains(i, self.now)
        };
        self.faults.iter().any(applies) || self.may_be_evicted(i) || self.may_fail_liveness_probe(i)
    }

    /// Whether node `i` is an attached pod under a pause fault, which the kubelet may kill for failing its liveness
    /// probe.
    fn may_fail_liveness_probe(&self, i: usize) -> bool {
        let applies = |tracked: &FaultTrack| {
            tracked.impact.pauses && tracked.may_be_in_effect(self.now) && tracked.explains(i, self.now)
        };
        self.plan.is_attached(&self.nodes[i].name) && self.faults.iter().any(applies)
    }

    /// Whether a step that expects Kubernetes to refuse an eviction (`expect_blocked`) may have evicted node `i` after
    /// all. That is possible while the step runs, and after it has failed.
    fn may_be_evicted(&self, i: usize) -> bool {
        self.plan.steps.iter().any(|step| {
            let track = &self.steps[step.index];
            let may_have_evicted = track.began.is_some() && (track.ended.is_none() || track.failed.is_some());
            may_have_evicted
                && matches!(&step.action, Action::Evict { nodes, .. } if nodes.contains(&self.nodes[i].name))
        })
    }

    /// Returns the lowest height to which a fault may reset node `i`: 0 if the fault deletes the node's data, or the
    /// height before the fault if the fault blocks disk writes. `None` if no fault may lower the node's height.
    pub(crate) fn regression_floor(&self, i: usize) -> Option<u64> {
        let of = |tracked: &FaultTrack| {
            if !tracked.explains(i, self.now) {
                None
            } else if tracked.is_declared() && tracked.fault.wipe && tracked.impact.removes_pods {
                // The data is deleted with the pod, at a time that only Kubernetes knows.
                Some(0)
            } else if tracked.may_be_in_effect(self.now) && tracked.impact.blocks_writes {
                // Lost writes show only after a restart, which may come after the heal.
                Some(tracked.persisted_heights.get(&i).copied().unwrap_or(0))
            } else {
                None
            }
        };
        self.faults.iter().filter_map(of).min()
    }

    /// Whether RPC failures of node `i` are expected: a fault explains them, or the node is starting or known to be
    /// down.
    pub(crate) fn is_rpc_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let applies =
            |at: &usize| self.faults[*at].impact.explains_rpc_failure && self.faults[*at].explains(i, self.now);
        let is_absent = !node.started && !self.is_service(i);
        let excused = is_absent || node.crashed || node.has_infra_error || node.join_by.is_some();
        excused || self.liveness_view.set.iter().any(applies) || self.may_be_evicted(i)
    }

    /// Whether a fault has prevented the node from responding at any time since `since`.
    pub(crate) fn was_rpc_blocked(&self, i: usize, since: Ms) -> bool {
        let overlaps =
            |tracked: &FaultTrack| tracked.planned.is_some() && tracked.revert_verified.is_none_or(|at| at >= since);
        (self.faults.iter())
            .any(|tracked| tracked.impact.explains_rpc_failure && tracked.targets.contains(&i) && overlaps(tracked))
    }

    /// Whether node `i` is allowed to lag, because of a fault or an infrastructure error, or because it is still
    /// starting.
    pub(crate) fn is_lag_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let applies = |at: &usize| {
            let tracked = &self.faults[*at];
            !tracked.impact.partitions && tracked.explains(i, self.now) || tracked.dependents.contains(&i)
        };
        // A node that is not started or is still catching up belongs to no side.
        let on_quorum_side = self.liveness_view.quorum_side.get(i).copied().unwrap_or(true);
        let is_exempt = node.has_infra_error || self.plan.is_twin(i);
        is_exempt || !on_quorum_side || self.liveness_view.set.iter().any(applies)
    }

    /// Whether an active fault applies to node `i`, or the node has no route to the quorum. A partition applies only to
    /// the nodes that it cuts off from the quorum.
    pub(crate) fn is_under_fault(&self, i: usize) -> bool {
        self.is_targeted_now(i, |_| true)
    }

    /// Whether an active fault disables node `i`, for example by killing or isolating it, as opposed to slowing it
    /// down.
    pub(crate) fn is_taken_out(&self, i: usize) -> bool {
        self.is_targeted_now(i, |tracked| !tracked.impact.only_degrades())
    }

    fn is_targeted_now(&self, i: usize, counts: impl Fn(&FaultTrack) -> bool) -> bool {
        let on_quorum_side = self.liveness_view.quorum_side.get(i).copied().unwrap_or(true);
        let applies = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.applies_to(i) && !(tracked.impact.partitions && on_quorum_side)
        };
        let is_cut_off = !on_quorum_side && self.liveness_view.disconnected.contains(&i);
        is_cut_off || self.faults.iter().any(|tracked| counts(tracked) && applies(tracked))
    }

    /// Whether a verified fault has kept all of the node's processes stopped or paused since `since`.
    pub(crate) fn is_stopped_since(&self, i: usize, since: Ms) -> bool {
        let applies = |tracked: &FaultTrack| {
            let throughout = tracked.verified.is_some_and(|verified| verified <= since);
            tracked.impact.stops_running && tracked.fault.component.is_none() && tracked.applies_to(i) && throughout
        };
        self.safety_view.set.iter().any(|at| applies(&self.faults[*at]))
    }
}
