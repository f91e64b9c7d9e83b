//! Tracks which validators propose and sign the chain's blocks.

use std::collections::BTreeMap;

use trialnet_model::series::BuiltinSeries;
use trialnet_model::{Ms, NodeName};

use crate::view::chain::Chain;
use crate::view::nodes::polls::MAX_GAP;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;

/// The participants of the blocks that have been read. A key counts for the node that held it at the time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Participation {
    shows_proposers: bool,
    shows_signers: bool,
    /// The height up to which the blocks have been read or skipped.
    read_height: u64,
    /// The number of blocks that have been read.
    blocks: u64,
    /// When a block was last read.
    last_read: Ms,
    /// When a block was last read whose parent was skipped.
    last_skip: Option<Ms>,
    /// The number of blocks that each node has proposed or signed.
    counts: BTreeMap<(BuiltinSeries, NodeId), u64>,
    /// The highest block that each node has signed.
    last_signed: BTreeMap<NodeId, u64>,
}

impl Participation {
    /// Returns the initial state for a chain that shows the proposers or the signers from its current block on.
    pub(super) fn followed(chain: &Chain, shows_proposers: bool, shows_signers: bool) -> Self {
        Self {
            shows_proposers,
            shows_signers,
            read_height: chain.quorum_height().saturating_sub(1),
            ..Self::default()
        }
    }

    pub(super) fn on_block(
        &mut self,
        run: &Run,
        nodes: &Nodes,
        height: u64,
        proposer: &Option<NodeName>,
        signers: &[NodeName],
    ) {
        if self.blocks > 0 && height > self.read_height.saturating_add(1) {
            self.last_skip = Some(run.now());
        }
        self.read_height = self.read_height.max(height);
        self.blocks += 1;
        self.last_read = run.now();
        for node in key_holders(nodes, proposer.as_slice()) {
            *self.counts.entry((BuiltinSeries::Proposed, node)).or_default() += 1;
        }
        for node in key_holders(nodes, signers) {
            *self.counts.entry((BuiltinSeries::Signed, node)).or_default() += 1;
            let last = self.last_signed.entry(node).or_default();
            *last = height.max(*last);
        }
    }

    /// Returns the number of blocks that have been read.
    pub(crate) const fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Returns the height up to which the blocks have been read or skipped.
    pub(crate) const fn read_height(&self) -> u64 {
        self.read_height
    }

    pub(crate) const fn last_read(&self) -> Ms {
        self.last_read
    }

    pub(crate) const fn shows_signers(&self) -> bool {
        self.shows_signers
    }

    /// Returns how many blocks `node` has proposed or signed; `None` if the chain does not show that `series`.
    pub(crate) fn count(&self, series: BuiltinSeries, node: NodeId) -> Option<u64> {
        let is_shown = match series {
            BuiltinSeries::Proposed => self.shows_proposers,
            _ => self.shows_signers,
        };
        if !is_shown {
            return None;
        }
        Some(self.counts.get(&(series, node)).copied().unwrap_or(0))
    }

    /// Whether a block was skipped after the time `since`, so that the counts may be too low.
    pub(crate) fn has_skipped_since(&self, since: Ms) -> bool {
        self.last_skip > Some(since)
    }

    /// Whether the signers are known, and the key of `node` has signed no block above `height`.
    pub(crate) fn is_silent_above(&self, node: NodeId, height: u64) -> bool {
        self.shows_signers && self.last_signed.get(&node) <= Some(&height)
    }

    /// Returns the last height whose participants are known, if reading them has fallen behind the chain.
    pub(crate) fn unread_above(&self, run: &Run, chain: &Chain) -> Option<u64> {
        if !self.shows_proposers && !self.shows_signers {
            return None;
        }
        let due = chain.quorum_height_at(run.now().since(MAX_GAP));
        // A block's signatures are final only in the next block.
        if self.read_height.saturating_add(1) >= due {
            return None;
        }
        Some(self.read_height)
    }
}

/// Returns the nodes that now hold the keys that `owners` had first.
pub(super) fn key_holders(nodes: &Nodes, owners: &[NodeName]) -> impl Iterator<Item = NodeId> {
    nodes.ids_of(owners).into_iter().map(|owner| nodes[owner].key_holder())
}
