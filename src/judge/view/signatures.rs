//! Tracks which validators sign the chain's blocks.

use std::collections::BTreeMap;

use trialnet_model::NodeName;

use crate::view::chain::Chain;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;

/// The signers of the blocks that have been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Signatures {
    /// Whether the chain shows which validators signed a block.
    is_followed: bool,
    /// The highest block whose signers are known.
    read_height: u64,
    /// The highest block that each key has signed, by the node that held the key then.
    last_signed: BTreeMap<NodeId, u64>,
}

impl Signatures {
    /// Returns the initial state for a chain that shows who signed each block.
    pub(super) fn followed() -> Self {
        Self {
            is_followed: true,
            ..Self::default()
        }
    }

    pub(super) fn on_signers(&mut self, nodes: &Nodes, height: u64, validators: &[NodeName]) {
        let owners = nodes.ids_of(validators);
        if !self.is_followed {
            return;
        }
        self.read_height = self.read_height.max(height);
        for owner in owners {
            let last = self.last_signed.entry(nodes[owner].key_holder()).or_default();
            *last = height.max(*last);
        }
    }

    /// Whether the signers are known, and the key of `node` has signed no block above `height`.
    pub(super) fn is_silent_above(&self, node: NodeId, height: u64) -> bool {
        self.is_followed && self.last_signed.get(&node) <= Some(&height)
    }

    /// Returns the last height whose signers are known, if reading them has fallen behind the chain.
    pub(crate) fn unread_above(&self, run: &Run, chain: &Chain) -> Option<u64> {
        let read = self.read_height;
        // A block's signatures are final only in the next block.
        (self.is_followed && read.saturating_add(1) < chain.quorum_height_at(run.now().since(MAX_GAP))).then_some(read)
    }
}
