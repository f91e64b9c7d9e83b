//! Buffers reported blocks until they are final: deep enough, and not above the finalized height that their node
//! reports. Chains with instant finality buffer nothing.

use trialnet_model::record::Header;

use crate::Judge;

impl Judge {
    /// Returns the highest final height on a node whose tip is at `height`.
    pub(crate) const fn final_height(&self, height: u64) -> u64 {
        height.saturating_sub(self.finality_depth)
    }

    /// Returns the highest final height on node `i`.
    pub(crate) fn final_height_of(&self, i: usize) -> u64 {
        let node = &self.nodes[i];
        (self.final_height(node.max_height)).min(node.finalized.unwrap_or(u64::MAX))
    }

    /// Limits `height` to the highest height that two nodes have finalized, if the nodes report one.
    pub(crate) fn limit_to_finalized(&self, height: u64) -> u64 {
        let mut finalized: Vec<u64> = self.nodes.iter().filter_map(|node| node.finalized).collect();
        finalized.sort_unstable_by(|a, b| b.cmp(a));
        (finalized.get(1).or(finalized.first())).map_or(height, |finalized| height.min(*finalized))
    }

    /// Compares a header from node `i` with the other nodes' headers, or buffers it until its block is final.
    pub(crate) fn on_header(&mut self, i: usize, header: &Header) {
        if self.is_final(i, header.height) {
            self.compare_hash(i, header.height, &header.hash, Some(header));
        } else {
            self.nodes[i].pending_headers.insert(header.height, header.clone());
        }
    }

    /// Compares the reported application state after `height`, or buffers it until it is final.
    pub(crate) fn on_app_state(&mut self, i: usize, height: u64, hash: &str) {
        if self.is_final(i, height) {
            self.compare_state(i, height, hash);
        } else {
            self.nodes[i].pending_states.insert(height, hash.to_owned());
        }
    }

    fn is_final(&self, i: usize, height: u64) -> bool {
        (self.finality_depth == 0 && self.nodes[i].finalized.is_none()) || height <= self.final_height_of(i)
    }

    /// Compares the buffered headers and application states of node `i` that became final when its height grew.
    pub(crate) fn flush_finalized(&mut self, i: usize) {
        let from = self.final_height_of(i).saturating_add(1);
        let pending = self.nodes[i].pending_headers.split_off(&from);
        for header in std::mem::replace(&mut self.nodes[i].pending_headers, pending).into_values() {
            self.compare_hash(i, header.height, &header.hash, Some(&header));
        }
        let pending = self.nodes[i].pending_states.split_off(&from);
        for (height, hash) in std::mem::replace(&mut self.nodes[i].pending_states, pending) {
            self.compare_state(i, height, &hash);
        }
    }
}
