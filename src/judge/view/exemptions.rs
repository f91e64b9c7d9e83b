//! Which faults and steps exempt a node from which checks. A fault exempts only from the failures that it can cause.
//!
//! Every answer names its cause, which the [`Ledger`](crate::ledger::Ledger) adds up for the report.

use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::RpcFailure;
use trialnet_model::{Action, Capability, Invariant, Ms, Step};

use crate::view::faults::track::FaultTrack;
use crate::view::faults::{FaultId, Faults};
use crate::view::nodes::{NodeId, Nodes};
use crate::view::quorum::Quorum;
use crate::view::run::Run;
use crate::view::steps::Steps;

/// The reason why a check does not apply to a node at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exemption {
    /// This fault can cause the failure.
    Fault(FaultId),
    /// The step with this index can cause the failure.
    Step(usize),
    /// The step with this index declares that the quorum calculation is wrong for its faults.
    Overruled(usize),
    /// The node, or a node that the quorum needs, has not been started or is still catching up after its start.
    LateStart,
    /// The topology gives the node no route to a quorum, as for a seed node.
    Topology,
    /// The node's process has exited unexpectedly.
    Crash,
    /// An infrastructure error has occurred on the node.
    InfraError,
}

/// Answers what accounts for each kind of failure of a node now. `None` means that the failure would be a finding.
pub(crate) struct Exemptions<'a> {
    pub(super) run: &'a Run,
    pub(super) nodes: &'a Nodes,
    pub(super) quorum: &'a Quorum,
    pub(super) faults: &'a Faults,
    pub(super) steps: &'a Steps,
}

impl Exemptions<'_> {
    /// Returns the exemption from an exit that trialnet did not request, of one component of `node` or of any. A
    /// fault that terminates a component once accounts only for exits before its restart.
    pub(crate) fn of_exit(&self, node: NodeId, component: Option<&str>) -> Option<Exemption> {
        // A corrupted node that fails to start counts against the chain, even while the fault that held it down is
        // being reverted.
        if self.nodes[node].data().is_starting_corrupted() {
            return None;
        }
        let restarted = component.filter(|component| self.nodes[node].process().restarted().contains(*component));
        let by_fault = self.find_declared(node, |tracked| {
            let is_over = restarted.is_some_and(|component| tracked.terminates_once(component));
            tracked.impact().explains_exit() && !is_over
        });
        by_fault.or_else(|| self.of_kubernetes_restart(node))
    }

    /// Returns the exemption from a stop or a restart of a process of `node`.
    pub(crate) fn of_restart(&self, node: NodeId) -> Option<Exemption> {
        if self.nodes[node].is_started_by_fault() {
            return Some(Exemption::LateStart);
        }
        self.find_declared(node, FaultTrack::restarts_processes)
            .or_else(|| self.of_kubernetes_restart(node))
    }

    /// Kubernetes may carry out an eviction that a step expects it to refuse, and may kill an attached pod whose
    /// liveness probe fails under a pause.
    fn of_kubernetes_restart(&self, node: NodeId) -> Option<Exemption> {
        if let Some(eviction) = self.of_eviction(node) {
            return Some(eviction);
        }
        let now = self.run.now();
        let pause = self.find(|tracked| {
            tracked.impact().pauses() && tracked.may_be_in_effect(now) && tracked.explains(node, now)
        })?;
        // Only a pod whose spec trialnet did not write can have such a probe.
        if self.run.plan().node_has(self.nodes[node].name(), Capability::KnownSpec) {
            return None;
        }
        Some(pause)
    }

    fn of_eviction(&self, node: NodeId) -> Option<Exemption> {
        self.steps
            .find_eviction(self.run, self.nodes, node)
            .map(Exemption::Step)
    }

    /// Returns the exemption from failed requests to `node`.
    pub(crate) fn of_rpc(&self, node: NodeId) -> Option<Exemption> {
        let now = self.run.now();
        if let Some(fault) =
            self.find_in_effect(|tracked| tracked.impact().explains_rpc_failure() && tracked.explains(node, now))
        {
            return Some(fault);
        }
        if let Some(eviction) = self.of_eviction(node) {
            return Some(eviction);
        }
        if self.may_lack_leader(node)
            && let Some(cause) = self.of_missing_quorum(node)
        {
            return Some(cause);
        }
        let track = &self.nodes[node];
        // A service never counts as started.
        let is_unstarted = !track.started() && !self.nodes.is_service(node);
        if is_unstarted || track.join_by().is_some() {
            Some(Exemption::LateStart)
        } else if track.process().crashed() {
            Some(Exemption::Crash)
        } else if track.has_infra_error() {
            Some(Exemption::InfraError)
        } else {
            None
        }
    }

    /// Returns whether the requests to `node` fail in a way that a Raft member without a leader may show: it accepts
    /// the connection, but returns an error or lets the request wait.
    pub(crate) fn may_lack_leader(&self, node: NodeId) -> bool {
        let Some(streak) = self.nodes[node].polls().rpc_failure() else {
            return false;
        };
        self.run.plan().network.consensus == ConsensusModel::Raft
            && matches!(
                streak.cause,
                RpcFailure::InvalidResponse | RpcFailure::Broken | RpcFailure::Timeout
            )
    }

    /// Returns whether a fault that may be in effect can make the members of a Raft network elect another leader.
    pub(crate) fn may_cause_election(&self) -> bool {
        self.in_effect().any(|tracked| !tracked.impact().only_degrades())
    }

    /// Returns the exemption from a lag of any size on `node`. A delay causes only [a bounded one](Self::find_delay).
    pub(crate) fn of_lag(&self, node: NodeId) -> Option<Exemption> {
        if let Some(fault) = self.find_in_effect(|tracked| self.may_cause_lag(tracked, node)) {
            return Some(fault);
        }
        if let Some(fault) = self.of_separation() {
            return Some(fault);
        }
        if self.nodes[node].is_started_by_fault() {
            return Some(Exemption::LateStart);
        }
        if let Some(cause) = self.of_missing_quorum(node) {
            return Some(cause);
        }
        if self.nodes[node].has_infra_error() {
            return Some(Exemption::InfraError);
        }
        None
    }

    fn may_cause_lag(&self, tracked: &FaultTrack, node: NodeId) -> bool {
        if tracked.dependents().contains(&node) {
            return true;
        }
        // Under a partition, the node's side decides.
        let impact = tracked.impact();
        impact.may_stop_following() && !impact.partitions() && tracked.explains(node, self.run.now())
    }

    /// Returns the exemption from signing the blocks that `node` follows.
    pub(crate) fn of_signature(&self, node: NodeId) -> Option<Exemption> {
        if let Some(cause) = self.of_lag(node).or_else(|| self.of_rpc(node)) {
            return Some(cause);
        }
        if let Some(fault) = self.find_in_effect(|tracked| self.may_withhold_votes(tracked, node)) {
            return Some(fault);
        }
        if let Some((fault, delay)) = self.find_delay(node)
            && self.makes_votes_late(delay)
        {
            return Some(fault);
        }
        // The network's own latency may be too long.
        if self.makes_votes_late(Ms(0)) {
            return Some(Exemption::Topology);
        }
        None
    }

    fn may_withhold_votes(&self, tracked: &FaultTrack, node: NodeId) -> bool {
        let impact = tracked.impact();
        let disturbs_votes = impact.may_stop_following() || impact.is_byzantine() || impact.duplicates_key();
        disturbs_votes && tracked.explains(node, self.run.now())
    }

    /// Whether `delay`, on top of the network's latency, can make a vote too late for the next block: the proposal and
    /// two rounds of votes each cross a link.
    fn makes_votes_late(&self, delay: Ms) -> bool {
        let network = &self.run.plan().network;
        (delay + network.max_latency()) * 3 > network.block_time
    }

    /// Returns why `node` has no route to a quorum; `None` if it has one.
    fn of_missing_quorum(&self, node: NodeId) -> Option<Exemption> {
        if self.quorum.is_connected(node) {
            return None;
        }
        if self.nodes[node].is_seed() {
            return Some(Exemption::Topology);
        }
        if self.nodes[node].is_absent() {
            return Some(Exemption::LateStart);
        }
        // Without such a fault, the quorum lacks a node that has not joined yet.
        let fault = self.find_in_effect(|tracked| !tracked.impact().only_degrades());
        Some(fault.unwrap_or(Exemption::LateStart))
    }

    /// Returns the latest fault that delays the links of `node`, and the sum of all such delays.
    pub(crate) fn find_delay(&self, node: NodeId) -> Option<(Exemption, Ms)> {
        let mut latest = None;
        let mut total = Ms(0);
        for tracked in self.in_effect() {
            let delay = tracked.impact().max_delay();
            if delay > Ms(0) && tracked.explains(node, self.run.now()) {
                latest = Some(tracked.id());
                total = total + delay;
            }
        }
        Some((Exemption::Fault(latest?), total))
    }

    /// Returns why the chain need not commit or finalize blocks, given that the quorum calculation says so.
    pub(crate) fn explain_halt(&self) -> Exemption {
        if let Some(step) = self.quorum.liveness().overruled_by {
            return Exemption::Overruled(step);
        }
        self.find_in_effect(|tracked| tracked.is_declared() && !tracked.impact().only_degrades())
            .unwrap_or(Exemption::LateStart)
    }

    /// Returns why `node` may be on a branch of any length that it will abandon: a fault from which the chain has
    /// not recovered, or the node's start. None of its blocks becomes final meanwhile.
    pub(crate) fn of_divergence(&self, node: NodeId) -> Option<Exemption> {
        if !self.run.plan().network.consensus.can_diverge() {
            return None;
        }
        let by_fault = self.find(|tracked| {
            // A node that is down or slow cannot make the others abandon their blocks.
            let impact = tracked.impact();
            let is_slow = impact.only_degrades() && !impact.acts_on_links();
            let spares_others = impact.explains_exit() || impact.pauses() || is_slow;
            self.may_cause_branches(tracked) && (!spares_others || tracked.targets().contains(&node))
        });
        if let Some(fault) = by_fault.or_else(|| self.of_separation()) {
            return Some(fault);
        }
        if self.nodes[node].join_by().is_some() {
            return Some(Exemption::LateStart);
        }
        None
    }

    /// Returns the fault that may have split a network whose nodes can diverge. Each side then has its own pace.
    pub(crate) fn of_separation(&self) -> Option<Exemption> {
        if !self.run.plan().network.consensus.can_diverge() {
            return None;
        }
        // Without a full mesh, a node that is down may be the only link between the others.
        self.find(|tracked| {
            self.may_cause_branches(tracked) && (tracked.impact().cuts_links() || !self.run.is_full_mesh())
        })
    }

    /// Whether a fault from which the chain has not recovered can keep nodes on different branches beyond the finality
    /// depth.
    fn may_cause_branches(&self, tracked: &FaultTrack) -> bool {
        let is_unrecovered =
            tracked.planned().is_some() && tracked.skipped().is_none() && tracked.recovered().is_none();
        is_unrecovered
            && (tracked.impact().may_stop_following() || self.may_outlast_finality(tracked.impact().max_delay()))
    }

    /// Whether a link `delay` separates the miners, because a block and its answer take longer than the next block.
    /// A chain's `depth` must cover any shorter delay.
    fn may_outlast_finality(&self, delay: Ms) -> bool {
        // If only steps make blocks, they can follow each other at once.
        if self.run.is_disabled(Invariant::MaxStall) {
            return delay > Ms(0);
        }
        delay * 2 > self.run.plan().network.block_time
    }

    /// Returns the fault or step that has run the key of `node` twice, or has tampered with the node's signing state.
    /// Evidence can be committed long after it.
    pub(crate) fn of_double_sign(&self, node: NodeId) -> Option<Exemption> {
        let by_fault = self.faults.iter().rfind(|tracked| {
            let resets_signing_state = tracked.fault().wipe && tracked.fault().keep.is_empty();
            let is_unsafe = tracked.impact().duplicates_key() || resets_signing_state;
            is_unsafe && tracked.planned().is_some() && tracked.targets().contains(&node)
        });
        if let Some(tracked) = by_fault {
            return Some(Exemption::Fault(tracked.id()));
        }
        let mut steps = self.run.plan().steps.iter();
        steps
            .position(|step| self.may_have_reset_signing_state(step, node))
            .map(Exemption::Step)
    }

    fn may_have_reset_signing_state(&self, step: &Step, node: NodeId) -> bool {
        let nodes = match &step.action {
            Action::Snapshot(snapshot) if snapshot.resets_signing_state => &snapshot.nodes,
            Action::CorruptFiles(corrupt) => &corrupt.nodes,
            _ => return false,
        };
        self.steps[step.index].began().is_some() && nodes.contains(self.nodes[node].name())
    }

    /// Returns the last current fault that `accepts`.
    fn find(&self, accepts: impl Fn(&FaultTrack) -> bool) -> Option<Exemption> {
        let found = self.faults.current().rfind(|tracked| accepts(tracked))?;
        Some(Exemption::Fault(found.id()))
    }

    /// Like [`Self::find`], among the declared faults that account for failures of `node`.
    fn find_declared(&self, node: NodeId, accepts: impl Fn(&FaultTrack) -> bool) -> Option<Exemption> {
        self.find(|tracked| tracked.is_declared() && accepts(tracked) && tracked.explains(node, self.run.now()))
    }

    /// Like [`Self::find`], among the faults that are active or whose targets are still catching up.
    fn find_in_effect(&self, accepts: impl Fn(&FaultTrack) -> bool) -> Option<Exemption> {
        let found = self.in_effect().rfind(|tracked| accepts(tracked))?;
        Some(Exemption::Fault(found.id()))
    }

    fn in_effect(&self) -> impl DoubleEndedIterator<Item = &FaultTrack> {
        self.quorum.liveness().set.iter().map(|fault| &self.faults[*fault])
    }
}
