//! The health check (gate) that a batch of upgraded nodes must pass before the upgrade continues.

use trialnet_model::{NodeName, StepId};

use crate::view::faults::track::FaultTrack;
use crate::view::nodes::NodeId;
use crate::view::recovery::RecoveryStatus;

/// The status of the health check of a batch of upgraded nodes.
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

impl RecoveryStatus<'_> {
    /// Returns whether the upgrade batch with the fault ID `id` is healthy: its nodes have caught up, and the quorum
    /// height has reached `goal`.
    pub(crate) fn gate_status(&self, id: &StepId, goal: u64) -> GateStatus {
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
}
