//! Decides how far each node is in the final recovery, after the last step.

use std::collections::BTreeMap;

use trialnet_model::quorum::ExpectedLiveness;

use crate::view::catch_up::CatchUp;
use crate::view::faults::FaultId;
use crate::view::faults::track::FaultTrack;
use crate::view::nodes::{NodeId, NodeTrack};
use crate::view::recovery::RecoveryStatus;
use crate::view::settle::Settling;

impl RecoveryStatus<'_> {
    /// Whether the network has recovered after the last step, and the blocks of the steps are final.
    pub(crate) fn is_settled(&self) -> bool {
        let awaits_revert = self
            .faults
            .current()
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
        let remaining = self.faults.current_where(FaultTrack::outlasts_run);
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
        let height = self.nodes[node].height().unwrap_or(0);
        if self.describe_divergence(node, mark).is_some() {
            Settling::Converging(mark)
        } else if !self.settle.has_caught_up(self.run, node, height) {
            Settling::CatchingUp(mark)
        } else if let Some(last_tx) = self.settle.last_tx_height()
            && height <= last_tx
            && !self.may_idle()
        {
            Settling::PassingLastTx(last_tx)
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
            Settling::PassingLastTx(height) => Some(format!(
                "{} to pass height {height} after the last transaction",
                node.describe()
            )),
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
