//! Buffers reported blocks until they are deep enough to count as final. Chains with instant finality buffer nothing.

use trialnet_model::record::Header;

use crate::Judge;

impl Judge {
    /// Returns the highest final height on a node whose tip is at `height`.
    pub(crate) const fn final_height(&self, height: u64) -> u64 {
        height.saturating_sub(self.finality_depth)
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
        self.finality_depth == 0 || height <= self.final_height(self.nodes[i].max_height)
    }

    /// Compares the buffered headers and application states of node `i` that became final when its height grew.
    pub(crate) fn flush_finalized(&mut self, i: usize) {
        let from = self.final_height(self.nodes[i].max_height).saturating_add(1);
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
