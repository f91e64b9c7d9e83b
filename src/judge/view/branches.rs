//! Tracks the branch of each node on a chain whose nodes may diverge, and decides whether they have converged.

use std::collections::BTreeMap;

use super::nodes::Nodes;

/// The block hashes of each node's current branch, by node index and height.
#[derive(Clone, Debug, Default)]
pub(crate) struct Branches(BTreeMap<usize, BTreeMap<u64, Box<str>>>);

impl Branches {
    /// Replaces the blocks of node `i` from `height` on.
    pub(super) fn update(&mut self, i: usize, height: u64, hashes: &[String]) {
        let branch = self.0.entry(i).or_default();
        branch.split_off(&height);
        branch.extend((height..=u64::MAX).zip(hashes.iter().map(|hash| hash.as_str().into())));
    }

    /// Returns the height up to which the branch of node `i` is known.
    pub(super) fn tip(&self, i: usize) -> u64 {
        self.0
            .get(&i)
            .and_then(BTreeMap::last_key_value)
            .map_or(0, |(height, _)| *height)
    }

    /// Returns the lowest height at which two nodes have different blocks; `None` if one branch extends the other.
    fn fork_height(&self, i: usize, j: usize) -> Option<u64> {
        let other = self.0.get(&j)?;
        let common = self.0.get(&i)?.range(..=self.tip(j)).rev();
        let differing = common.take_while(|(height, hash)| other.get(height).is_some_and(|known| known != *hash));
        differing.last().map(|(height, _)| *height)
    }

    /// Returns the responding nodes that agree with node `i` up to the height `limit`, including that node.
    fn supporters(&self, nodes: &Nodes, i: usize, limit: u64) -> Vec<usize> {
        nodes.indices_where(|j| nodes[j].is_responding() && self.fork_height(i, j).is_none_or(|height| height > limit))
    }

    /// Returns a node whose branch node `i` has yet to join, and the height at which the two differ, up to `limit`.
    /// The branch with more nodes prevails, and then the longer one. In a tie, both sides have yet to join.
    pub(super) fn find_rival(&self, nodes: &Nodes, i: usize, limit: u64) -> Option<(usize, u64)> {
        let rank = |node| (self.supporters(nodes, node, limit).len(), self.tip(node));
        let mut responding = nodes.indices_where(|j| nodes[j].is_responding()).into_iter();
        responding.find_map(|j| {
            let height = self.fork_height(i, j).filter(|height| *height <= limit)?;
            (rank(j) >= rank(i)).then_some((j, height))
        })
    }

    /// Whether no responding node is further along the branch of node `i`.
    pub(super) fn is_at_tip(&self, nodes: &Nodes, i: usize) -> bool {
        self.supporters(nodes, i, u64::MAX)
            .iter()
            .all(|j| nodes[*j].height() <= nodes[i].height())
    }
}
