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
        let is_over = |tracked: &FaultTrack| restarted.is_some_and(|component| tracked.terminates_once(component));
        self.find_declared(node, |tracked| tracked.impact().explains_exit() && !is_over(tracked))
            .or_else(|| self.of_kubernetes_restart(node))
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
        let may_have_probe = || !self.run.plan().node_has(self.nodes[node].name(), Capability::KnownSpec);
        let pauses = |tracked: &FaultTrack| {
            tracked.impact().pauses()
                && tracked.may_be_in_effect(self.run.now())
                && tracked.explains(node, self.run.now())
        };
        self.of_eviction(node)
            .or_else(|| self.find(|tracked| pauses(tracked) && may_have_probe()))
    }

    fn of_eviction(&self, node: NodeId) -> Option<Exemption> {
        self.steps
            .find_eviction(self.run, self.nodes, node)
            .map(Exemption::Step)
    }

    /// Returns the exemption from failed requests to `node_id`.
    pub(crate) fn of_rpc(&self, node_id: NodeId) -> Option<Exemption> {
        let node = &self.nodes[node_id];
        let is_starting = !node.started() && !self.nodes.is_service(node_id) || node.join_by().is_some();
        self.find_in_effect(|tracked| {
            tracked.impact().explains_rpc_failure() && tracked.explains(node_id, self.run.now())
        })
        .or_else(|| self.of_eviction(node_id))
        .or_else(|| {
            self.of_missing_quorum(node_id)
                .filter(|_| self.may_lack_leader(node_id))
        })
        .or(is_starting.then_some(Exemption::LateStart))
        .or(node.process().crashed().then_some(Exemption::Crash))
        .or(node.has_infra_error().then_some(Exemption::InfraError))
    }

    /// Returns whether the requests to `node` fail in a way that a Raft member without a leader may show: it accepts
    /// the connection, but returns an error or lets the request wait.
    pub(crate) fn may_lack_leader(&self, node: NodeId) -> bool {
        let is_refusal = |cause| {
            matches!(
                cause,
                RpcFailure::InvalidResponse | RpcFailure::Broken | RpcFailure::Timeout
            )
        };
        self.run.plan().network.consensus == ConsensusModel::Raft
            && (self.nodes[node].polls().rpc_failure()).is_some_and(|streak| is_refusal(streak.cause))
    }

    /// Returns whether a fault that may be in effect can make the members of a Raft network elect another leader.
    pub(crate) fn may_cause_election(&self) -> bool {
        self.in_effect().any(|tracked| !tracked.impact().only_degrades())
    }

    /// Returns the exemption from a lag of any size on `node_id`. A delay causes only [a bounded
    /// one](Self::find_delay).
    pub(crate) fn of_lag(&self, node_id: NodeId) -> Option<Exemption> {
        let node = &self.nodes[node_id];
        // Under a partition, the node's side decides.
        let stops = |tracked: &FaultTrack| {
            let impact = tracked.impact();
            impact.may_stop_following() && !impact.partitions() && tracked.explains(node_id, self.run.now())
                || tracked.dependents().contains(&node_id)
        };
        self.find_in_effect(stops)
            .or_else(|| self.of_separation())
            .or((node.is_started_by_fault()).then_some(Exemption::LateStart))
            .or_else(|| self.of_missing_quorum(node_id))
            .or(node.has_infra_error().then_some(Exemption::InfraError))
    }

    /// Returns the exemption from signing the blocks that `node` follows. A delay counts only if it can make the node's
    /// vote too late for the next block: the proposal and two rounds of votes each cross a link.
    pub(crate) fn of_signature(&self, node: NodeId) -> Option<Exemption> {
        let network = &self.run.plan().network;
        let is_late = |delay: Ms| (delay + network.max_latency()) * 3 > network.block_time;
        let disturbs = |tracked: &FaultTrack| {
            let impact = tracked.impact();
            let may_withhold_votes = impact.may_stop_following() || impact.is_byzantine() || impact.duplicates_key();
            may_withhold_votes && tracked.explains(node, self.run.now())
        };
        self.of_lag(node)
            .or_else(|| self.of_rpc(node))
            .or_else(|| self.find_in_effect(disturbs))
            .or_else(|| Some(self.find_delay(node).filter(|(_, delay)| is_late(*delay))?.0))
            .or(is_late(Ms(0)).then_some(Exemption::Topology))
    }

    fn of_missing_quorum(&self, node: NodeId) -> Option<Exemption> {
        if self.quorum.is_connected(node) {
            return None;
        }
        let is_seed = self.run.plan().network.discovery.seed_nodes().contains(&node.index());
        Some(match self.find_in_effect(|tracked| !tracked.impact().only_degrades()) {
            _ if is_seed => Exemption::Topology,
            Some(fault) if !self.nodes[node].is_absent() => fault,
            _ => Exemption::LateStart,
        })
    }

    /// Returns the latest fault that delays the links of `node`, and the sum of all such delays.
    pub(crate) fn find_delay(&self, node: NodeId) -> Option<(Exemption, Ms)> {
        let delays =
            |tracked: &FaultTrack| tracked.impact().max_delay() > Ms(0) && tracked.explains(node, self.run.now());
        let latest = self.find_in_effect(delays)?;
        let all = self.in_effect().filter(|tracked| delays(tracked));
        Some((
            latest,
            all.fold(Ms(0), |sum, tracked| sum + tracked.impact().max_delay()),
        ))
    }

    /// Returns why the chain need not commit or finalize blocks, given that the quorum calculation says so.
    pub(crate) fn explain_halt(&self) -> Exemption {
        let may_halt = |tracked: &FaultTrack| tracked.is_declared() && !tracked.impact().only_degrades();
        let overruled = self.quorum.liveness().overruled_by.map(Exemption::Overruled);
        overruled
            .or_else(|| self.find_in_effect(may_halt))
            .unwrap_or(Exemption::LateStart)
    }

    /// Returns why `node` may be on a branch of any length that it will abandon: a fault from which the chain has
    /// not recovered, or the node's start. None of its blocks becomes final meanwhile.
    pub(crate) fn of_divergence(&self, node: NodeId) -> Option<Exemption> {
        if !self.run.plan().network.consensus.can_diverge() {
            return None;
        }
        // A node that is down or slow cannot make the others abandon their blocks.
        let affects = |tracked: &FaultTrack| {
            let impact = tracked.impact();
            let is_local =
                impact.explains_exit() || impact.pauses() || impact.only_degrades() && !impact.acts_on_links();
            self.may_cause_branches(tracked) && (!is_local || tracked.targets().contains(&node))
        };
        self.find(affects)
            .or_else(|| self.of_separation())
            .or(self.nodes[node].join_by().map(|_| Exemption::LateStart))
    }

    /// Returns the fault that may have split a network whose nodes can diverge. Each side then has its own pace.
    pub(crate) fn of_separation(&self) -> Option<Exemption> {
        let network = &self.run.plan().network;
        if !network.consensus.can_diverge() {
            return None;
        }
        // Without a full mesh, a node that is down may be the only link between the others.
        let is_linked = |a, b| network.links.contains(&(a, b)) || network.links.contains(&(b, a));
        let is_mesh = || (0..network.nodes.len()).all(|a| (0..a).all(|b| is_linked(a, b)));
        self.find(|tracked| self.may_cause_branches(tracked) && (tracked.impact().cuts_links() || !is_mesh()))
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
        let by_fault = |tracked: &FaultTrack| {
            let resets_signing_state = tracked.fault().wipe && tracked.fault().keep.is_empty();
            let is_unsafe = tracked.impact().duplicates_key() || resets_signing_state;
            is_unsafe && tracked.planned().is_some() && tracked.targets().contains(&node)
        };
        let by_step = |step: &Step| {
            let nodes = match &step.action {
                Action::Snapshot(snapshot) if snapshot.resets_signing_state => &snapshot.nodes,
                Action::CorruptFiles(corrupt) => &corrupt.nodes,
                _ => return false,
            };
            self.steps[step.index].began().is_some() && nodes.contains(self.nodes[node].name())
        };
        self.find(by_fault)
            .or_else(|| self.run.plan().steps.iter().position(by_step).map(Exemption::Step))
    }

    /// Returns the last fault of the plan that `accepts`.
    fn find(&self, accepts: impl Fn(&FaultTrack) -> bool) -> Option<Exemption> {
        let found = self.faults.iter().rfind(|tracked| accepts(tracked))?;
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
