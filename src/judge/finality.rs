//! Buffers reported blocks until they are deep enough to count as final. Chains with instant finality buffer nothing.

use std::collections::BTreeMap;

use trialnet_model::record::Header;
use trialnet_model::{Plan, effects};

use crate::Judge;

/// The reported blocks and application states that are not final yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingBlocks {
    /// The number of confirmations after which a block counts as final.
    pub(crate) depth: u64,
    /// The last reported header, by node and height.
    blocks: Vec<BTreeMap<u64, Header>>,
    states: Vec<BTreeMap<u64, String>>,
}

impl PendingBlocks {
    pub(crate) fn new(plan: &Plan) -> Self {
        let nodes = plan.network.nodes.len();
        Self {
            depth: effects::finality_depth(plan),
            blocks: vec![BTreeMap::new(); nodes],
            states: vec![BTreeMap::new(); nodes],
        }
    }

    /// Returns the highest final height on a node whose tip is at `height`.
    pub(crate) const fn final_height(&self, height: u64) -> u64 {
        height.saturating_sub(self.depth)
    }
}

impl Judge {
    /// Compares a header from node `i` with the other nodes' headers, or buffers it until its block is final.
    pub(crate) fn on_header(&mut self, i: usize, header: &Header) {
        if self.is_final(i, header.height) {
            self.compare_hash(i, header.height, &header.hash, Some(header));
        } else {
            self.pending.blocks[i].insert(header.height, header.clone());
        }
    }

    /// Compares the reported application state after `height`, or buffers it until it is final.
    pub(crate) fn on_app_state(&mut self, i: usize, height: u64, hash: &str) {
        if self.is_final(i, height) {
            self.compare_state(i, height, hash);
        } else {
            self.pending.states[i].insert(height, hash.to_owned());
        }
    }

    fn is_final(&self, i: usize, height: u64) -> bool {
        self.pending.depth == 0 || height <= self.pending.final_height(self.nodes[i].max_height)
    }

    /// Compares the buffered headers and application states of node `i` that became final when its height grew.
    pub(crate) fn flush_finalized(&mut self, i: usize) {
        let from = self.pending.final_height(self.nodes[i].max_height).saturating_add(1);
        let pending = self.pending.blocks[i].split_off(&from);
        for header in std::mem::replace(&mut self.pending.blocks[i], pending).into_values() {
            self.compare_hash(i, header.height, &header.hash, Some(&header));
        }
        let pending = self.pending.states[i].split_off(&from);
        for (height, hash) in std::mem::replace(&mut self.pending.states[i], pending) {
            self.compare_state(i, height, &hash);
        }
    }
}
