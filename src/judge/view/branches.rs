//! Tracks the branch of each node on a chain with reorganizations, and decides whether the nodes have converged.
//!
//! The observer finds a reorganization by reading a node's newest blocks. If that takes long, the node may have
//! replaced blocks before they were read. Each tip that a status poll has shown is therefore matched with the branch.

use std::collections::{BTreeMap, VecDeque};

use trialnet_model::Ms;
use trialnet_model::record::Sample;

use crate::view::nodes::polls::MAX_GAP;
use crate::view::nodes::{NodeId, Nodes};
use crate::view::run::Run;

/// The branch of each node whose blocks the observer follows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Branches {
    by_node: BTreeMap<NodeId, Branch>,
    /// The number of reorganizations, summed over the nodes.
    reorgs: u64,
}

#[derive(Clone, Debug, Default)]
struct Branch {
    /// The block hashes by height.
    hashes: BTreeMap<u64, Box<str>>,
    /// The most blocks that the node has abandoned in one reorganization.
    deepest_reorg: u64,
    /// The tips that the node has reported and whose blocks have not been read yet, oldest first.
    unread_tips: VecDeque<UnreadTip>,
    /// The most blocks that the node may have abandoned in one reorganization before they were read.
    unseen_depth: u64,
    /// When the latest status poll was sent whose tip has been read, like those of all earlier polls.
    followed_until: Ms,
}

#[derive(Clone, Debug)]
struct UnreadTip {
    /// When the first and the last poll that showed this tip were sent.
    first_sent: Ms,
    last_sent: Ms,
    height: u64,
    /// Empty if the node's status has no hash.
    hash: String,
    /// The number of unread blocks up to this tip when it was reported.
    depth: u64,
}

impl Branch {
    fn tip(&self) -> u64 {
        self.hashes.last_key_value().map_or(0, |(height, _)| *height)
    }

    /// Compares the unread tips with the blocks that have been read by the time `now`.
    fn match_tips(&mut self, now: Ms, current_height: Option<u64>) {
        let read = self.tip();
        // A tip that the node has left for a lower one will never be read.
        let is_decided = |tip: &mut UnreadTip| tip.height <= read || current_height < Some(tip.height);
        while let Some(tip) = self.unread_tips.pop_front_if(is_decided) {
            let is_same_block = self
                .hashes
                .get(&tip.height)
                .is_some_and(|hash| match tip.hash.as_str() {
                    // A reorganization also changes the height, which the next poll would have shown.
                    "" => now.since(tip.last_sent) <= MAX_GAP,
                    reported => **hash == *reported,
                });
            if !is_same_block {
                self.unseen_depth = self.unseen_depth.max(tip.depth);
            }
            self.followed_until = tip.last_sent;
        }
    }
}

impl Branches {
    /// Replaces the blocks of `node` from `height` on.
    pub(super) fn on_blocks(&mut self, run: &Run, nodes: &Nodes, node: NodeId, height: u64, hashes: &[String]) {
        let branch = self.by_node.entry(node).or_default();
        branch.hashes.split_off(&height);
        let hashes = hashes.iter().map(|hash| hash.as_str().into());
        branch.hashes.extend((height..=u64::MAX).zip(hashes));
        branch.match_tips(run.now(), nodes[node].height());
    }

    /// Notes the tip in a status response of `node`. Blocks from before the network was ready do not count.
    pub(super) fn on_sample(&mut self, run: &Run, node: NodeId, sample: &Sample) {
        if run.plan().network.records_branches() {
            self.by_node.entry(node).or_default();
        }
        let is_followed = |branch: &&mut Branch| run.plan().network.records_branches() || !branch.hashes.is_empty();
        let Some(branch) = self.by_node.get_mut(&node).filter(is_followed) else {
            return;
        };
        if run.ready().is_none() {
            return;
        }
        let depth = sample.height.saturating_sub(branch.tip().max(run.ready_height()));
        match branch.unread_tips.back_mut() {
            None if depth == 0 => branch.followed_until = sample.sent,
            Some(tip) if tip.height == sample.height && tip.hash == sample.hash => tip.last_sent = sample.sent,
            _ => branch.unread_tips.push_back(UnreadTip {
                first_sent: sample.sent,
                last_sent: sample.sent,
                height: sample.height,
                hash: sample.hash.clone(),
                depth,
            }),
        }
    }

    /// Records that `node` has abandoned `depth` blocks.
    pub(super) fn on_reorg(&mut self, node: NodeId, depth: u64) {
        let branch = self.by_node.entry(node).or_default();
        branch.deepest_reorg = branch.deepest_reorg.max(depth);
        self.reorgs += 1;
    }

    pub(crate) const fn reorgs(&self) -> u64 {
        self.reorgs
    }

    /// Returns the most blocks that `node` was seen to abandon in one reorganization.
    pub(crate) fn deepest_reorg(&self, node: NodeId) -> u64 {
        self.by_node.get(&node).map_or(0, |branch| branch.deepest_reorg)
    }

    /// Returns the most blocks that `node` may have abandoned in a reorganization that the observer has missed.
    pub(crate) fn unseen_depth(&self, run: &Run, node: NodeId) -> u64 {
        let Some(branch) = self.by_node.get(&node) else {
            return 0;
        };
        let end = run.closed().unwrap_or(run.now());
        let overdue = branch
            .unread_tips
            .iter()
            .filter(|tip| end.since(tip.first_sent) > MAX_GAP);
        overdue.map(|tip| tip.depth).fold(branch.unseen_depth, u64::max)
    }

    /// Returns the time up to which the branch of `node` is known; `None` if it is known up to its latest response.
    pub(crate) fn unread_since(&self, node: NodeId) -> Option<Ms> {
        let branch = self.by_node.get(&node)?;
        (!branch.unread_tips.is_empty()).then_some(branch.followed_until)
    }

    /// Returns the height up to which the branch of `node` is known.
    pub(super) fn tip(&self, node: NodeId) -> u64 {
        self.by_node.get(&node).map_or(0, Branch::tip)
    }

    /// Returns the lowest height at which two nodes have different blocks; `None` if one branch extends the other.
    fn fork_height(&self, node: NodeId, j: NodeId) -> Option<u64> {
        let other = &self.by_node.get(&j)?.hashes;
        let common = self.by_node.get(&node)?.hashes.range(..=self.tip(j)).rev();
        let differing = common.take_while(|(height, hash)| other.get(height).is_some_and(|known| known != *hash));
        differing.last().map(|(height, _)| *height)
    }

    /// Returns the responding nodes that agree with `node` up to the height `limit`, including that node.
    fn supporters(&self, nodes: &Nodes, node: NodeId, limit: u64) -> Vec<NodeId> {
        nodes.ids_where(|j| nodes[j].is_responding() && self.fork_height(node, j).is_none_or(|height| height > limit))
    }

    /// Returns a node whose branch `node_id` has yet to join, and the height at which the two differ, up to `limit`.
    /// The branch with more nodes prevails, and then the longer one. In a tie, both sides have yet to join.
    pub(super) fn find_rival(&self, nodes: &Nodes, node_id: NodeId, limit: u64) -> Option<(NodeId, u64)> {
        let rank = |node| (self.supporters(nodes, node, limit).len(), self.tip(node));
        let mut responding = nodes.ids_where(|j| nodes[j].is_responding()).into_iter();
        responding.find_map(|j| {
            let height = self.fork_height(node_id, j).filter(|height| *height <= limit)?;
            (rank(j) >= rank(node_id)).then_some((j, height))
        })
    }

    /// Whether no responding node is further along the branch of `node`.
    pub(super) fn is_at_tip(&self, nodes: &Nodes, node: NodeId) -> bool {
        self.supporters(nodes, node, u64::MAX)
            .iter()
            .all(|j| nodes[*j].height() <= nodes[node].height())
    }
}
