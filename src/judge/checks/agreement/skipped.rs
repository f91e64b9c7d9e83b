//! Finds the heights that have no block, such as the slots whose proposer was absent.

use std::collections::BTreeMap;

use rangemap::RangeInclusiveSet;
use trialnet_model::record::Header;

use crate::checks::agreement::table::AgreementTable;
use crate::view::nodes::NodeId;

/// The heights between a block and its parent. Each node proves them with its own headers.
#[derive(Clone, Debug, Default)]
pub(super) struct SkippedHeights {
    by_node: BTreeMap<NodeId, Links>,
    /// The heights for which any node has reported a header.
    with_block: RangeInclusiveSet<u64>,
}

#[derive(Clone, Debug, Default)]
struct Links {
    /// By height: the parent hash of each header whose parent the node has not reported.
    unresolved: BTreeMap<u64, String>,
    skipped: RangeInclusiveSet<u64>,
}

impl SkippedHeights {
    /// Adds a final header of `node`, whose hash is already in `blocks`. Headers may arrive in any order.
    pub(super) fn add(&mut self, node: NodeId, header: &Header, blocks: &AgreementTable) {
        self.with_block.insert(header.height..=header.height);
        let Links { unresolved, skipped } = self.by_node.entry(node).or_default();
        if !header.parent.is_empty() && blocks.hash_from(node, header.height - 1).is_none() {
            unresolved.insert(header.height, header.parent.clone());
        }
        // The header may be the child above a gap, and the parent below the next one.
        let children: Vec<u64> = unresolved
            .range(header.height..)
            .take(2)
            .map(|(height, _)| *height)
            .collect();
        for child in children {
            let Some((below, hash)) = blocks.highest_below(node, child) else {
                continue;
            };
            if below + 1 == child {
                // There is no gap. Whether the link is right is a matter for `parent-link`.
                unresolved.remove(&child);
            } else if hash == unresolved[&child] {
                unresolved.remove(&child);
                skipped.insert(below + 1..=child - 1);
            }
        }
    }

    /// Returns the heights that the headers of `node` prove to have no block, unless any node has reported one.
    pub(super) fn of(&self, node: NodeId) -> RangeInclusiveSet<u64> {
        let proven = self
            .by_node
            .get(&node)
            .into_iter()
            .flat_map(|links| links.skipped.iter());
        proven.flat_map(|heights| self.with_block.gaps(heights)).collect()
    }

    /// Counts the heights from `first` to `last` that any node proves to have no block.
    pub(super) fn count(&self, first: u64, last: u64) -> u64 {
        let all = RangeInclusiveSet::from_iter(self.by_node.keys().flat_map(|node| self.of(*node)));
        let mut count = 0;
        for heights in all.iter() {
            let from = first.max(*heights.start());
            let to = last.min(*heights.end());
            if from <= to {
                count += to - from + 1;
            }
        }
        count
    }
}
