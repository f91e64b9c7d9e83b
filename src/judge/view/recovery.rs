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
        // A batch still waits for nodes that are only slowed down.
        let batch = tracked.impact().upgrades();
        let takes_out = |impact: &Impact| impact.cuts_links() || impact.explains_exit() || impact.pauses();
        // While the chain is live, a partition holds down only the nodes that it disconnects.
        let depends_on_side =
            |impact: &Impact| impact.partitions() && !batch && self.quorum.liveness().live_since.is_some();
        let is_held_down = |node: &NodeId| {
            // A failed batch holds no node down: its nodes are rolling back or are left as they are. Neither does a
            // fault that only slows nodes down.
            let counts = |tracked: &FaultTrack| {
                tracked.failed().is_none()
                    && !tracked.impact().only_degrades()
                    && !depends_on_side(tracked.impact())
                    && (!batch || takes_out(tracked.impact()))
            };
            let holds = |tracked: &FaultTrack| tracked.is_declared() && counts(tracked) && tracked.applies_to(*node);
            let by = |other: &FaultTrack| other.id() != fault && holds(other);
            let is_halt_baseline_off =
                tracked.revert_verified().is_some() && self.quorum.liveness().disconnected.contains(node);
            // A fault on a seed node ends only when that node has recovered.
            let is_awaited = !tracked.impact().partitions() && self.is_seed(*node);
            is_halt_baseline_off && !is_awaited || self.faults.iter().any(by)
        };
        if tracked.impact().partitions() {
            return self
                .nodes
                .ids_where(|node_id| self.nodes[node_id].started() && !is_held_down(&node_id));
        }
        let affected = tracked.targets().iter().chain(tracked.dependents());
        let awaited: Vec<NodeId> = affected
            .copied()
            .filter(|node_id| !self.nodes[*node_id].is_started_by_fault())
            .collect();
        // A fault's own node need not recover, so a fault on such nodes alone ends with the progress of the others.
        match awaited.is_empty() && !tracked.targets().is_empty() {
            true => self
                .nodes
                .ids_where(|node_id| self.nodes[node_id].started() && !is_held_down(&node_id)),
            false => awaited.into_iter().filter(|node_id| !is_held_down(node_id)).collect(),
        }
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
        let problem = if self.is_seed(node) || !track.is_responding() {
            return None;
        } else if track.polls().last()?.catching_up {
            "reports that it is syncing"
        } else if self.has_lost_peers(node) {
            "has no peers"
        } else {
            return None;
        };
        Some(format!("{} {problem}", track.name()))
    }

    /// Whether `node` had peers, and reports none although it can reach one. A count that has always been zero may
    /// cover only some connections, such as the outbound ones.
    fn has_lost_peers(&self, node: NodeId) -> bool {
        let answers = self.nodes[node].answers();
        if answers.peers() != Some(0) || answers.max_peers() == Some(0) || self.is_under_fault(node) {
            return false;
        }
        for &(from, to) in &self.run.plan().network.links {
            let peer = NodeId::from_index(if from == node.index() { to } else { from });
            if [from, to].contains(&node.index())
                && self.nodes[peer].is_responding()
                && !self.is_seed(peer)
                && !self.is_under_fault(peer)
            {
                return true;
            }
        }
        false
    }

    fn is_seed(&self, node: NodeId) -> bool {
        self.run.plan().network.discovery.seed_nodes().contains(&node.index())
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
        let separates = |tracked: &FaultTrack| tracked.is_declared() && tracked.impact().cuts_links();
        if !self.run.plan().network.records_branches() || self.faults.iter().any(separates) {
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
        (self.branches.tip(node) < needed).then(|| format!("{name} has not returned its block {needed}"))
    }

    /// Describes why the records cannot show whether `node_id` would join the winning branch, if they cannot.
    pub(crate) fn explain_undecided_branch(&self, node_id: NodeId) -> Option<String> {
        if self.has_unread_branch(node_id) {
            return Some(format!(
                "trialnet could not read the latest blocks of {}",
                self.nodes[node_id].name()
            ));
        }
        self.branches.find_rival(self.nodes, node_id, u64::MAX)?;
        // A node keeps the branch that it saw first until another one is longer.
        let is_as_long = |node: &NodeTrack| !node.is_responding() || node.height() == self.nodes[node_id].height();
        (self.may_idle() && self.nodes[node_id].is_responding() && self.nodes.chain_nodes().iter().all(is_as_long))
            .then(|| "the branches are equally long; add a `mine` step, so that one of them wins".to_owned())
    }

    /// Whether `node` keeps up with the chain's height, but has not returned the blocks that show its branch.
    fn has_unread_branch(&self, node: NodeId) -> bool {
        // While blocks are mined, a poll of the height is ahead of the requests for blocks.
        let slack = if self.may_idle() { 0 } else { 2 };
        let is_unread = |height: u64| {
            self.branches.tip(node).saturating_add(slack) < height
                && height.saturating_add(slack) >= self.chain.quorum_height()
        };
        self.run.plan().network.records_branches()
            && self.nodes[node].is_responding()
            && self.nodes[node].height().is_some_and(is_unread)
    }

    /// Whether `node` is a validator that must still sign a block above `height` to count as recovered. The votes of
    /// a validator that another fault slows down may always be too late for a block.
    fn lacks_signature(&self, node: NodeId, height: u64) -> bool {
        let is_validator = self.chain.power(self.nodes, node) > 0;
        is_validator && self.participation.is_silent_above(node, height) && !self.is_under_fault(node)
    }

    /// If `node` has caught up after a fault but has not signed since, returns the height above which it must sign.
    pub(crate) fn awaited_signature(&self, node: NodeId) -> Option<u64> {
        self.faults.iter().find_map(|tracked| {
            let catch_up = tracked.awaited_catch_up()?;
            let is_silent = catch_up.has_caught_up(node) && self.lacks_signature(node, catch_up.mark());
            (is_silent && self.unrecovered_nodes(tracked.id()).contains(&node)).then_some(catch_up.mark())
        })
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
        let Some(fault) = self.faults.id_of(id) else {
            return GateStatus::Waiting(None, format!("unknown upgrade batch \"{id}\""));
        };
        let tracked = &self.faults[fault];
        if let Some(node) = self.faults.find_exited(self.nodes, tracked.targets()) {
            return GateStatus::Exited(node);
        }
        let q = self.chain.quorum_height();
        let lagging = if tracked.recovered().is_some() {
            // A node that caught up once may have stalled since.
            tracked
                .targets()
                .iter()
                .copied()
                .find(|node_id| !self.follows_quorum(*node_id))
        } else {
            let returning = self.unrecovered_nodes(fault);
            returning.first().or(tracked.targets().first()).copied()
        };
        match lagging {
            None if q >= goal => GateStatus::Passed(q),
            lagging => {
                let name = lagging.map(|node_id| self.nodes[node_id].name().clone());
                let heights = self.nodes.describe_heights();
                let finality = self.describe_awaited_votes(fault);
                GateStatus::Waiting(name, format!("quorum height is {q}; {heights}{finality}"))
            }
        }
    }

    /// Whether `node_id` responds, and is at most `max_lag` blocks behind the quorum.
    pub(crate) fn follows_quorum(&self, node_id: NodeId) -> bool {
        let (node, quorum) = (&self.nodes[node_id], self.chain.quorum_height());
        let is_near = |height| self.chain.blocks_behind(self.run, quorum, height) <= self.run.plan().invariants.max_lag;
        node.polls().rpc_failure().is_none() && node.height().is_some_and(is_near)
    }

    /// Whether the network has recovered after the last step, and the blocks of the steps are final.
    pub(crate) fn is_settled(&self) -> bool {
        let is_reverting = |tracked: &FaultTrack| tracked.is_declared() && !tracked.outlasts_run();
        let is_over = |state: &Settling| matches!(state, Settling::Exempt | Settling::Done);
        !self.faults.iter().any(is_reverting) && self.settling().is_some_and(|nodes| nodes.values().all(is_over))
    }

    /// Returns the progress of each node; `None` before the last step has ended.
    pub(crate) fn settling(&self) -> Option<BTreeMap<NodeId, Settling>> {
        let (catch_up, goal) = (self.settle.catch_up()?, self.settle.goal()?);
        let mark = catch_up.mark();
        let remaining = self.faults.ids_where(FaultTrack::outlasts_run);
        let (required, without_quorum) = self.calculator.analyze_without(&remaining, &self.nodes.not_started());
        let progress = |node: &NodeTrack| {
            let node_id = node.id();
            let is_held_down = remaining.iter().any(|fault| self.faults[*fault].applies_to(node_id));
            let is_up = node.started()
                && !node.has_infra_error()
                && !self.nodes.has_crashed(self.run, node_id)
                && !is_held_down;
            if required != ExpectedLiveness::MustProgress || !is_up || without_quorum.contains(&node_id) {
                Settling::Exempt
            } else if self.describe_divergence(node_id, mark).is_some() {
                Settling::Converging(mark)
            } else if !catch_up.has_caught_up(node_id) {
                Settling::CatchingUp(mark)
            } else if let Some(height) = self.awaited_signature(node_id) {
                Settling::Signing(height)
            } else if self.chain.final_height_of(self.nodes, node_id) < goal && !self.may_idle() {
                Settling::Finalizing(goal)
            } else if self.describe_unreadiness(node_id).is_some() {
                Settling::Rejoining
            } else {
                Settling::Done
            }
        };
        let nodes = self.nodes.chain_nodes().iter();
        Some(nodes.map(|node| (node.id(), progress(node))).collect())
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
