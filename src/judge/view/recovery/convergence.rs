//! Decides whether a node has joined the branch of the others, on a chain with reorganizations.

use crate::view::nodes::NodeId;
use crate::view::recovery::RecoveryStatus;

impl RecoveryStatus<'_> {
    /// Describes why `node` is not known to share the first block above `mark` with the other nodes or, if there is
    /// no such block, its tip. `None` if it does, or if a fault still separates the nodes.
    pub(super) fn describe_divergence(&self, node: NodeId, mark: u64) -> Option<String> {
        if !self.run.plan().network.records_branches() {
            return None;
        }
        if self
            .faults
            .current()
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
}
