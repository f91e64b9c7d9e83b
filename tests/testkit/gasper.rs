//! A simulated proof-of-stake chain, in which each side of a partition builds its own branch.

use trialnet_model::quorum::connected_components;
use trialnet_model::record::process::ExecutionState;

use crate::NodeDefect;
use crate::world::World;

/// The chain of one node. The order is that of the fork choice: the greatest branch wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Branch {
    /// The height of the last checkpoint that two thirds of the stake voted for.
    justified: u64,
    height: u64,
    pub(crate) finalized: u64,
    /// The slot of each block, from height 1 on.
    slots: Vec<u64>,
}

impl Branch {
    /// Returns the slot of the block at `height`, which identifies the block.
    pub(crate) fn slot_at(&self, height: u64) -> Option<u64> {
        self.slots.get(usize::try_from(height).ok()?.checked_sub(1)?).copied()
    }
}

impl World {
    /// Runs one slot, which `self.height` counts. The nodes propose in turn.
    pub(crate) fn step_gasper(&mut self, slots_per_epoch: u64) {
        self.height += 1;
        let (net, effects) = self.quorum_inputs();
        let total: u64 = net.powers.iter().sum();
        let proposer = usize::try_from(self.height).unwrap_or(0) % self.nodes.len();
        for mut side in connected_components(&net, &effects) {
            side.retain(|&index| *self.nodes[index].run.borrow() == ExecutionState::Running);
            side.retain(|&index| !self.has(index, NodeDefect::Stalls));
            let branches = side.iter().map(|&index| &self.nodes[index].branch);
            let mut branch = branches.max().cloned().unwrap_or_default();
            if side.contains(&proposer) && self.grows != Some(false) {
                branch.slots.push(self.height);
                branch.height += 1;
            }
            let stake: u64 = side.iter().map(|&index| net.powers[index]).sum();
            let has_quorum = stake == total || !self.fragile && 3 * stake >= 2 * total;
            if self.height.is_multiple_of(slots_per_epoch) && (has_quorum || self.ignores_quorum) {
                (branch.finalized, branch.justified) = (branch.justified, branch.height);
            }
            for index in side {
                self.nodes[index].height = branch.height;
                self.nodes[index].branch = branch.clone();
            }
        }
    }
}
