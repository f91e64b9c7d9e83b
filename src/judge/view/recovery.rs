//! Decides whether the targets of a reverted fault have caught up.

use std::collections::BTreeMap;

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::{Impact, Invariant, NodeName};

use crate::text::join_list;
use crate::view::branches::Branches;
use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::faults::track::FaultTrack;
use crate::view::faults::{FaultId, Faults};
use crate::view::nodes::{NodeId, NodeTrack, Nodes};
use crate::view::participation::Participation;
use crate::view::quorum::Quorum;
use crate::view::quorum_calculator::QuorumCalculator;
use crate::view::run::Run;
use crate::view::settle::{Settle, Settling};

/// The status of the health check (gate) that a batch of upgraded nodes must pass before the upgrade continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateStatus {
    /// The upgraded nodes have caught up and the chain has grown. Holds the current quorum height.
    Passed(u64),
    /// The named node's process has exited, so the batch of upgraded nodes can no longer pass its health check.
    Exited(NodeName),
    /// The upgraded nodes are not healthy yet. Holds a node that is still behind, if any, and all nodes' heights as
    /// text.
    Waiting(Option<NodeName>, String),
}

/// Answers which nodes have yet to recover, from a fault or after the last step.
pub(crate) struct RecoveryStatus<'a> {
    pub(super) run: &'a Run,
    pub(super) nodes: &'a Nodes,
    pub(super) quorum: &'a Quorum,
    pub(super) chain: &'a Chain,
    pub(super) faults: &'a Faults,
    pub(super) branches: &'a Branches,
    pub(super) participation: &'a Participation,
    pub(super) settle: &'a Settle,
    pub(super) calculator: QuorumCalculator<'a>,
}

impl RecoveryStatus<'_> {
    /// Returns the nodes that must recover from a fault: its targets and dependents, or all nodes for a partition.
    /// Nodes that another fault holds down or disconnects are excluded.
    pub(super) fn must_recover(&self, fault: FaultId) -> Vec<NodeId> {
        let tracked = &self.faults[fault];
        let mut nodes: Vec<NodeId> = tracked.targets().iter().chain(tracked.dependents()).copied().collect();
        // A fault's own node need not recover, so a fault on such nodes alone ends with the progress of the others.
        nodes.retain(|node| !self.nodes[*node].is_started_by_fault());
        let has_only_fault_nodes = nodes.is_empty() && !tracked.targets().is_empty();
        if tracked.impact().partitions() || has_only_fault_nodes {
            nodes = self.nodes.ids_where(|node| self.nodes[node].started());
        }
        nodes.retain(|node| self.can_recover(tracked, *node));
        nodes
    }

    /// Whether nothing but the fault `tracked` itself keeps `node` from recovering.
    fn can_recover(&self, tracked: &FaultTrack, node: NodeId) -> bool {
        // After the revert, only other faults can disconnect the node.
        let is_disconnected =
            tracked.revert_verified().is_some() && self.quorum.liveness().disconnected.contains(&node);
        // A seed node always counts as disconnected, but a fault on it ends only when it has recovered.
        let is_awaited_seed = self.nodes[node].is_seed() && !tracked.impact().partitions();
        if is_disconnected && !is_awaited_seed {
            return false;
        }
        let mut others = self.faults.iter().filter(|other| other.id() != tracked.id());
        !others.any(|other| other.is_declared() && other.applies_to(node) && self.prevents_recovery(other, tracked))
    }

    /// Whether the active fault `other` keeps its targets from recovering from the fault `tracked`.
    fn prevents_recovery(&self, other: &FaultTrack, tracked: &FaultTrack) -> bool {
        let impact = other.impact();
        // A failed batch holds no node down: its nodes are rolling back or are left as they are. Neither does a
        // fault that only slows nodes down.
        if other.failed().is_some() || impact.only_degrades() {
            return false;
        }
        // An upgrade batch waits for every node that runs and is connected.
        if tracked.impact().upgrades() {
            return impact.cuts_links() || impact.explains_exit() || impact.pauses();
        }
        // While the chain is live, a partition holds down only the nodes that it disconnects.
        !impact.partitions() || self.quorum.liveness().live_since.is_none()
    }

    /// Returns the nodes that have not recovered from a fault yet.
    pub(crate) fn unrecovered_nodes(&self, fault: FaultId) -> Vec<NodeId> {
        let mut nodes = self.must_recover(fault);
        if let Some(catch_up) = self.faults[fault].catch_up() {
            // The probe that verified the revert has seen the services pass their readiness checks.
            nodes.retain(|node| !self.nodes.is_service(*node));
            nodes.retain(|node| {
                !catch_up.has_caught_up(*node)
                    || self.lacks_signature(*node, catch_up.mark())
                    || self.describe_divergence(*node, catch_up.mark()).is_some()
                    || self.describe_unreadiness(*node).is_some()
            });
        }
        nodes
    }

    /// Describes why `node` is not back in the network whatever its height is, by its own account; `None` if it is.
    pub(crate) fn describe_unreadiness(&self, node: NodeId) -> Option<String> {
        let track = &self.nodes[node];
        // A seed node closes its connections, and need not leave the block sync.
        if track.is_seed() || !track.is_responding() {
            return None;
        }
        if track.polls().last()?.catching_up {
            return Some(format!("{} reports that it is syncing", track.name()));
        }
        if self.has_lost_peers(node) {
            return Some(format!("{} has no peers", track.name()));
        }
        None
    }

    /// Whether `node` had peers, and reports none although it can reach one. A count that has always been zero may
    /// cover only some connections, such as the outbound ones.
    fn has_lost_peers(&self, node: NodeId) -> bool {
        let answers = self.nodes[node].answers();
        if answers.peers() != Some(0) || answers.max_peers() == Some(0) || self.is_under_fault(node) {
            return false;
        }
        peers_of(&self.run.plan().network.links, node)
            .any(|peer| self.nodes[peer].is_responding() && !self.nodes[peer].is_seed() && !self.is_under_fault(peer))
    }

    /// Whether a fault other than an upgrade is active on `node`.
    fn is_under_fault(&self, node: NodeId) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|tracked| tracked.is_declared() && !tracked.impact().upgrades() && tracked.applies_to(node))
    }

    /// Whether the chain need not make blocks, so that a node has caught up when it has the same tip as the others.
    pub(super) fn may_idle(&self) -> bool {
        self.run.plan().network.consensus.can_diverge() && self.run.is_disabled(Invariant::MaxStall)
    }

    /// Describes why `node` is not known to share the first block above `mark` with the other nodes or, if there is
    /// no such block, its tip. `None` if it does, or if a fault still separates the nodes.
    fn describe_divergence(&self, node: NodeId, mark: u64) -> Option<String> {
        if !self.run.plan().network.records_branches() {
            return None;
        }
        if self
            .faults
            .iter()
            .any(|tracked| tracked.is_declared() && tracked.impact().cuts_links())
        {
            return None;
        }
        let name = self.nodes[node].name();
        let limit = mark.saturating_add(1);
        if let Some((other, height)) = self.branches.find_rival(self.nodes, node, limit) {
            return Some(format!(
                "{name} is on another branch than {} from height {height} on",
                self.nodes[other].name()
            ));
        }
        let needed = self.nodes[node].height()?.min(limit);
        if self.branches.tip(node) < needed {
            return Some(format!("{name} has not returned its block {needed}"));
        }
        None
    }

    /// Describes why the records cannot show whether `node` would join the winning branch, if they cannot.
    pub(crate) fn explain_undecided_branch(&self, node: NodeId) -> Option<String> {
        let track = &self.nodes[node];
        if self.has_unread_branch(node) {
            return Some(format!("trialnet could not read the latest blocks of {}", track.name()));
        }
        let has_rival = self.branches.find_rival(self.nodes, node, u64::MAX).is_some();
        if !has_rival || !self.may_idle() || !track.is_responding() {
            return None;
        }
        // A node keeps the branch that it saw first until another one is longer.
        let mut responding = self.nodes.chain_nodes().iter().filter(|other| other.is_responding());
        if responding.any(|other| other.height() != track.height()) {
            return None;
        }
        Some("the branches are equally long; add a `mine` step, so that one of them wins".to_owned())
    }

    /// Whether `node` keeps up with the chain's height, but has not returned the blocks that show its branch.
    fn has_unread_branch(&self, node: NodeId) -> bool {
        if !self.run.plan().network.records_branches() || !self.nodes[node].is_responding() {
            return false;
        }
        let Some(height) = self.nodes[node].height() else {
            return false;
        };
        // While blocks are mined, a poll of the height is ahead of the requests for blocks.
        let slack = if self.may_idle() { 0 } else { 2 };
        let keeps_up = height.saturating_add(slack) >= self.chain.quorum_height();
        keeps_up && self.branches.tip(node).saturating_add(slack) < height
    }

    /// Whether `node` is a validator that must still sign a block above `height` to count as recovered. The votes of
    /// a validator that another fault slows down may always be too late for a block.
    fn lacks_signature(&self, node: NodeId, height: u64) -> bool {
        let is_validator = self.chain.power(self.nodes, node) > 0;
        is_validator && self.participation.is_silent_above(node, height) && !self.is_under_fault(node)
    }

    /// If `node` has caught up after a fault but has not signed since, returns the height above which it must sign.
    pub(crate) fn awaited_signature(&self, node: NodeId) -> Option<u64> {
        for tracked in self.faults.iter() {
            if let Some(catch_up) = tracked.awaited_catch_up()
                && catch_up.has_caught_up(node)
                && self.lacks_signature(node, catch_up.mark())
                && self.unrecovered_nodes(tracked.id()).contains(&node)
            {
                return Some(catch_up.mark());
            }
        }
        None
    }

    /// Returns a message suffix about what the recovery from `fault` needs besides the height: the branch, the end of
    /// a sync, a peer, signatures or finality. Empty if it needs none.
    pub(crate) fn describe_awaited_votes(&self, fault: FaultId) -> String {
        let Some(height) = self.faults[fault].catch_up().map(CatchUp::mark) else {
            return String::new();
        };
        let mut silent = self.unrecovered_nodes(fault);
        if let Some(divergence) = silent.iter().find_map(|node| self.describe_divergence(*node, height)) {
            return format!("; {divergence}");
        }
        let mut near = silent.iter().filter(|node| self.follows_quorum(**node));
        if let Some(unreadiness) = near.find_map(|node| self.describe_unreadiness(*node)) {
            return format!("; {unreadiness}");
        }
        silent.retain(|node| self.awaited_signature(*node).is_some());
        if !silent.is_empty() {
            let names = join_list(self.nodes.names(&silent));
            format!("; {names} caught up, but signed no block above {height}")
        } else if self.quorum.liveness().recovery_needs_finality {
            let now = self.chain.finalized_height().unwrap_or(0);
            format!("; the nodes must also finalize a block above {height}, and the chain has finalized {now}")
        } else {
            String::new()
        }
    }

    /// Returns whether the upgrade batch with the fault ID `id` is healthy: its nodes have caught up, and the quorum
    /// height has reached `goal`.
    pub(crate) fn gate_status(&self, id: &str, goal: u64) -> GateStatus {
        let Some(batch) = self.faults.find(id) else {
            return GateStatus::Waiting(None, format!("unknown upgrade batch \"{id}\""));
        };
        if let Some(node) = self.faults.find_exited(self.nodes, batch.targets()) {
            return GateStatus::Exited(node);
        }
        let height = self.chain.quorum_height();
        let lagging = self.find_lagging(batch);
        if lagging.is_none() && height >= goal {
            return GateStatus::Passed(height);
        }
        let name = lagging.map(|node| self.nodes[node].name().clone());
        let heights = self.nodes.describe_heights();
        let votes = self.describe_awaited_votes(batch.id());
        GateStatus::Waiting(name, format!("quorum height is {height}; {heights}{votes}"))
    }

    /// Returns a node that keeps `batch` from passing its health check.
    fn find_lagging(&self, batch: &FaultTrack) -> Option<NodeId> {
        if batch.recovered().is_some() {
            // A node that caught up once may have stalled since.
            return batch.targets().iter().copied().find(|node| !self.follows_quorum(*node));
        }
        // The batch must wait even if other faults hold all of its nodes down.
        let unrecovered = self.unrecovered_nodes(batch.id());
        unrecovered.first().or(batch.targets().first()).copied()
    }

    /// Whether `node` responds, and is at most `max_lag` blocks behind the quorum.
    pub(crate) fn follows_quorum(&self, node: NodeId) -> bool {
        let track = &self.nodes[node];
        let Some(height) = track.height() else {
            return false;
        };
        let lag = self.chain.blocks_behind(self.run, self.chain.quorum_height(), height);
        track.polls().rpc_failure().is_none() && lag <= self.run.plan().invariants.max_lag
    }

    /// Whether the network has recovered after the last step, and the blocks of the steps are final.
    pub(crate) fn is_settled(&self) -> bool {
        let awaits_revert = self
            .faults
            .iter()
            .any(|tracked| tracked.is_declared() && !tracked.outlasts_run());
        if awaits_revert {
            return false;
        }
        let Some(nodes) = self.settling() else {
            return false;
        };
        nodes
            .values()
            .all(|state| matches!(state, Settling::Exempt | Settling::Done))
    }

    /// Returns the progress of each node; `None` before the last step has ended.
    pub(crate) fn settling(&self) -> Option<BTreeMap<NodeId, Settling>> {
        let catch_up = self.settle.catch_up()?;
        let goal = self.settle.goal()?;
        let remaining = self.faults.ids_where(FaultTrack::outlasts_run);
        let (required, without_quorum) = self.calculator.analyze_without(&remaining, &self.nodes.not_started());
        let mut states = BTreeMap::new();
        for node in self.nodes.chain_nodes().iter().map(NodeTrack::id) {
            let has_quorum = required == ExpectedLiveness::MustProgress && !without_quorum.contains(&node);
            let state = if has_quorum && self.must_run(node, &remaining) {
                self.settling_of(node, catch_up, goal)
            } else {
                Settling::Exempt
            };
            states.insert(node, state);
        }
        Some(states)
    }

    /// Whether `node` must run at the end, although the faults `remaining` are never reverted. A node whose failure
    /// has a finding already need not.
    fn must_run(&self, node: NodeId, remaining: &[FaultId]) -> bool {
        let is_held_down = remaining.iter().any(|fault| self.faults[*fault].applies_to(node));
        let has_failed = self.nodes[node].has_infra_error() || self.nodes.has_crashed(self.run, node);
        self.nodes[node].started() && !is_held_down && !has_failed
    }

    /// Returns the first requirement of the final recovery that `node` does not meet.
    fn settling_of(&self, node: NodeId, catch_up: &CatchUp, goal: u64) -> Settling {
        let mark = catch_up.mark();
        if self.describe_divergence(node, mark).is_some() {
            Settling::Converging(mark)
        } else if !catch_up.has_caught_up(node) {
            Settling::CatchingUp(mark)
        } else if let Some(height) = self.awaited_signature(node) {
            Settling::Signing(height)
        } else if self.chain.final_height_of(self.nodes, node) < goal && !self.may_idle() {
            Settling::Finalizing(goal)
        } else if self.describe_unreadiness(node).is_some() {
            Settling::Rejoining
        } else {
            Settling::Done
        }
    }

    /// Describes what the final recovery still needs from `node_id`; `None` if it needs nothing.
    pub(crate) fn describe_settling(&self, node_id: NodeId, state: Settling) -> Option<String> {
        let node = &self.nodes[node_id];
        match state {
            Settling::Exempt | Settling::Done => None,
            Settling::Converging(mark) => Some(format!(
                "the nodes to converge: {}",
                self.describe_divergence(node_id, mark)?
            )),
            Settling::CatchingUp(_) if self.may_idle() => Some(format!("{} to reach the tip", node.describe())),
            Settling::CatchingUp(mark) => Some(format!("{} to pass height {mark} and catch up", node.describe())),
            Settling::Signing(mark) => Some(format!("{} to sign a block above height {mark}", node.name())),
            Settling::Rejoining => Some(format!("a node to rejoin: {}", self.describe_unreadiness(node_id)?)),
            Settling::Finalizing(goal) => Some(format!(
                "{} to finalize height {goal} (it is at {})",
                node.name(),
                self.chain.final_height_of(self.nodes, node_id)
            )),
        }
    }
}
