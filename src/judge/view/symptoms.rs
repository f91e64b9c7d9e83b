//! The symptoms that each fault is meant to cause: exits, lag and RPC failures. They are not findings.

use trialnet_model::{Action, Step};

use crate::view::faults::Faults;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::Nodes;
use crate::view::quorum::Quorum;
use crate::view::run::Run;
use crate::view::steps::Steps;

/// Answers whether a fault or a step accounts for a failure of a node.
pub(crate) struct Symptoms<'a> {
    pub(super) run: &'a Run,
    pub(super) nodes: &'a Nodes,
    pub(super) quorum: &'a Quorum,
    pub(super) faults: &'a Faults,
    pub(super) steps: &'a Steps,
}

impl Symptoms<'_> {
    /// Whether a fault accounts for an exit of a component of node `i` that trialnet did not request. A fault that
    /// terminates the component once accounts only for exits before its restart.
    pub(super) fn is_exit_excused(&self, i: usize, component: &str) -> bool {
        let has_restarted = self.nodes[i].restarted.contains(component);
        let over = |tracked: &FaultTrack| has_restarted && tracked.terminates_once(component);
        let applies = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.impact.explains_exit && tracked.explains(i, self.run.now) && !over(tracked)
        };
        self.faults.iter().any(applies)
            || self.steps.may_be_evicted(self.run, self.nodes, i)
            || self.may_fail_liveness_probe(i)
    }

    /// Whether a fault accounts for a stop or restart of a process of node `i`, so that the judge reports no finding.
    pub(crate) fn is_restart_excused(&self, i: usize) -> bool {
        if self.run.plan.is_twin(i) {
            return true;
        }
        let applies = |tracked: &FaultTrack| {
            tracked.is_declared() && tracked.restarts_processes() && tracked.explains(i, self.run.now)
        };
        self.faults.iter().any(applies)
            || self.steps.may_be_evicted(self.run, self.nodes, i)
            || self.may_fail_liveness_probe(i)
    }

    /// Whether node `i` is an attached pod under a pause fault, which the kubelet may kill for failing its liveness
    /// probe.
    fn may_fail_liveness_probe(&self, i: usize) -> bool {
        let applies = |tracked: &FaultTrack| {
            tracked.impact.pauses && tracked.may_be_in_effect(self.run.now) && tracked.explains(i, self.run.now)
        };
        self.run.plan.is_attached(&self.nodes[i].name) && self.faults.iter().any(applies)
    }

    /// Whether RPC failures of node `i` are expected: a fault explains them, or the node is starting or known to be
    /// down.
    pub(crate) fn is_rpc_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let applies =
            |at: &usize| self.faults[*at].impact.explains_rpc_failure && self.faults[*at].explains(i, self.run.now);
        let is_absent = !node.started && !self.nodes.is_service(i);
        let excused = is_absent || node.crashed || node.has_infra_error || node.join_by.is_some();
        excused || self.quorum.liveness.set.iter().any(applies) || self.steps.may_be_evicted(self.run, self.nodes, i)
    }

    /// Whether node `i` is allowed to lag, because of a fault or an infrastructure error, or because it is still
    /// starting.
    pub(crate) fn is_lag_excused(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let applies = |at: &usize| {
            let tracked = &self.faults[*at];
            !tracked.impact.partitions && tracked.explains(i, self.run.now) || tracked.dependents.contains(&i)
        };
        // A node that is not started or is still catching up belongs to no side.
        let on_quorum_side = self.quorum.liveness.quorum_side.get(i).copied().unwrap_or(true);
        let is_exempt = node.has_infra_error || self.run.plan.is_twin(i) || self.may_be_separated();
        is_exempt || !on_quorum_side || self.quorum.liveness.set.iter().any(applies)
    }

    /// Whether node `i` may be on a branch of any length that it will abandon, because of a fault from which the chain
    /// has not recovered, or because it is still joining. None of its blocks becomes final meanwhile.
    pub(crate) fn may_diverge(&self, i: usize) -> bool {
        // A node that is down mines nothing, so it cannot make the others abandon their blocks.
        let affects = |tracked: &FaultTrack| {
            let takes_down = tracked.impact.explains_exit || tracked.impact.pauses;
            is_unrecovered(tracked) && (!takes_down || tracked.targets.contains(&i))
        };
        self.run.plan.network.consensus.can_diverge()
            && (self.nodes[i].join_by.is_some() || self.faults.iter().any(affects) || self.may_be_separated())
    }

    /// Whether a fault may have split a network whose nodes can diverge. Each side then has its own pace.
    pub(crate) fn may_be_separated(&self) -> bool {
        let network = &self.run.plan.network;
        // Without a full mesh, a node that is down may be the only link between the others.
        let is_linked = |a, b| network.links.contains(&(a, b)) || network.links.contains(&(b, a));
        let is_mesh = || (0..network.nodes.len()).all(|a| (0..a).all(|b| is_linked(a, b)));
        let separates = |tracked: &FaultTrack| is_unrecovered(tracked) && (tracked.impact.cuts_links || !is_mesh());
        network.consensus.can_diverge() && self.faults.iter().any(separates)
    }

    /// Whether the scenario has so far run the key of node `i` twice, or tampered with the node's signing state.
    /// Evidence can be committed long after such a step.
    pub(crate) fn may_double_sign(&self, i: usize) -> bool {
        let by_fault = |tracked: &FaultTrack| {
            let resets_signing_state = tracked.fault.wipe && tracked.fault.keep.is_empty();
            let is_unsafe = tracked.impact.duplicates_key || resets_signing_state;
            is_unsafe && tracked.planned.is_some() && tracked.targets.contains(&i)
        };
        let by_step = |step: &Step| {
            let nodes = match &step.action {
                Action::Snapshot(snapshot) if snapshot.resets_signing_state => &snapshot.nodes,
                Action::CorruptFiles(corrupt) => &corrupt.nodes,
                _ => return false,
            };
            self.steps[step.index].began.is_some() && nodes.contains(&self.nodes[i].name)
        };
        self.faults.iter().any(by_fault) || self.run.plan.steps.iter().any(by_step)
    }
}

const fn is_unrecovered(tracked: &FaultTrack) -> bool {
    tracked.planned.is_some() && tracked.skipped.is_none() && tracked.recovered.is_none()
}
