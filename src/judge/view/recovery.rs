//! Decides whether the targets of a reverted fault have caught up.

mod convergence;
pub(crate) mod gate;
mod settling;
mod stuck;

use trialnet_model::Invariant;

use crate::text::join_list;
use crate::view::branches::Branches;
use crate::view::catch_up::CatchUp;
use crate::view::chain::Chain;
use crate::view::faults::track::FaultTrack;
use crate::view::faults::{FaultId, Faults};
use crate::view::nodes::{NodeId, Nodes, peers_of};
use crate::view::participation::Participation;
use crate::view::quorum::Quorum;
use crate::view::quorum_calculator::QuorumCalculator;
use crate::view::run::Run;
use crate::view::settle::Settle;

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
        let mut others = self.faults.current().filter(|other| other.id() != tracked.id());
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
        let mut faults = self.faults.current();
        faults.any(|tracked| tracked.is_declared() && !tracked.impact().upgrades() && tracked.applies_to(node))
    }

    /// Whether the chain need not make blocks, so that a node has caught up when it has the same tip as the others.
    pub(super) fn may_idle(&self) -> bool {
        self.run.plan().network.consensus.can_diverge() && self.run.is_disabled(Invariant::MaxStall)
    }

    /// Whether `node` is a validator that must still sign a block above `height` to count as recovered. The votes of
    /// a validator that another fault slows down may always be too late for a block.
    fn lacks_signature(&self, node: NodeId, height: u64) -> bool {
        let is_validator = self.chain.power(self.nodes, node) > 0;
        is_validator && self.participation.is_silent_above(node, height) && !self.is_under_fault(node)
    }

    /// If `node` has caught up after a fault but has not signed since, returns the height above which it must sign.
    pub(crate) fn awaited_signature(&self, node: NodeId) -> Option<u64> {
        for tracked in self.faults.current() {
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

    /// Whether `node` responds, and is at most `max_lag` blocks behind the quorum.
    pub(crate) fn follows_quorum(&self, node: NodeId) -> bool {
        let track = &self.nodes[node];
        let Some(height) = track.height() else {
            return false;
        };
        let lag = self.chain.blocks_behind(self.run, self.chain.quorum_height(), height);
        track.polls().rpc_failure().is_none() && lag <= self.run.plan().invariants.max_lag
    }
}
