//! Tells whether a node has lost blocks, and whether its pod accounts for that.

use trialnet_model::{Capability, Invariant};

use crate::view::View;
use crate::view::nodes::NodeId;

impl View {
    /// Returns the lowest height that `node` may report now. It is below the node's earlier height only if the chain
    /// can drop blocks that are not final.
    pub(crate) fn least_height(&self, node: NodeId) -> u64 {
        let node = &self.nodes[node];
        let max_decrease = self
            .chain
            .net()
            .consensus
            .max_height_decrease(self.chain.finality_depth());
        let least = node.data().floor().saturating_sub(max_decrease);
        least.min(node.polls().finalized().unwrap_or(u64::MAX))
    }

    /// Returns the node of the latest record, if it is in a user's pod and has restarted without most of its blocks.
    ///
    /// Trialnet does not know on which volume such a node writes. A node that fails to flush loses its last blocks,
    /// whereas one that has lost its directory starts from the first, and may have some again when it is polled.
    pub(crate) fn find_lost_directory(&self) -> Option<NodeId> {
        let (id, sample) = self.new_sample()?;
        let node = &self.nodes[id];
        // A poll from before a wipe is about data that is gone.
        if sample.height >= self.least_height(id) || sample.sent < node.data().wiped() {
            return None;
        }
        let plan = self.run.plan();
        let may_lose_blocks =
            plan.network.consensus.builds_without_quorum() || self.run.is_disabled(Invariant::HeightRegression);
        if may_lose_blocks || plan.node_has(node.name(), Capability::KnownSpec) {
            return None;
        }
        // The record of the start may follow the first response of the new process.
        let has_restarted = node.process().has_exited() || node.process().started_at() >= node.polls().grew();
        let base = plan.network.initial_height.unwrap_or(1).saturating_sub(1);
        let had = node.data().floor().saturating_sub(base);
        let has_lost_most = sample.height.saturating_sub(base) < had.div_ceil(2);
        (has_restarted && has_lost_most).then_some(id)
    }
}
