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
        // A tip is decided once its height has been read. One that the node has left for a lower one will never be.
        while let Some(tip) = self
            .unread_tips
            .pop_front_if(|tip| tip.height <= read || current_height < Some(tip.height))
        {
            if !self.contains(&tip, now) {
                self.unseen_depth = self.unseen_depth.max(tip.depth);
            }
            self.followed_until = tip.last_sent;
        }
    }

    /// Whether the block that has been read at the height of `tip` is the one that the node reported.
    fn contains(&self, tip: &UnreadTip, now: Ms) -> bool {
        let Some(hash) = self.hashes.get(&tip.height) else {
            return false;
        };
        if tip.hash.is_empty() {
            // A reorganization also changes the height, which the next poll would have shown.
            return now.since(tip.last_sent) <= MAX_GAP;
        }
        **hash == *tip.hash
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
        let has_blocks = self.by_node.get(&node).is_some_and(|branch| !branch.hashes.is_empty());
        if !has_blocks && !run.plan().network.records_branches() {
            return;
        }
        let branch = self.by_node.entry(node).or_default();
        if run.ready().is_none() {
            return;
        }
        let depth = sample.height.saturating_sub(branch.tip().max(run.ready_height()));
        match branch.unread_tips.back_mut() {
            // The observer has read every block that the node has.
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
        if branch.unread_tips.is_empty() {
            return None;
        }
        Some(branch.followed_until)
    }

    /// Returns the height up to which the branch of `node` is known.
    pub(super) fn tip(&self, node: NodeId) -> u64 {
        self.by_node.get(&node).map_or(0, Branch::tip)
    }

    /// Returns the lowest height at which two nodes have different blocks; `None` if one branch extends the other.
    fn fork_height(&self, node: NodeId, other: NodeId) -> Option<u64> {
        let own = self.by_node.get(&node)?;
        let other = self.by_node.get(&other)?;
        let mut fork = None;
        // Below a common block, all blocks are common.
        for (height, hash) in own.hashes.range(..=other.tip()).rev() {
            if other.hashes.get(height).is_none_or(|known| known == hash) {
                break;
            }
            fork = Some(*height);
        }
        fork
    }

    /// Returns the responding nodes that agree with `node` up to the height `limit`, including that node.
    fn supporters(&self, nodes: &Nodes, node: NodeId, limit: u64) -> Vec<NodeId> {
        nodes.ids_where(|other| {
            nodes[other].is_responding() && self.fork_height(node, other).is_none_or(|height| height > limit)
        })
    }

    /// Returns a key that is greater for a branch that prevails: the number of its supporters, and then its length.
    fn rank(&self, nodes: &Nodes, node: NodeId, limit: u64) -> (usize, u64) {
        (self.supporters(nodes, node, limit).len(), self.tip(node))
    }

    /// Returns a node whose branch `node` has yet to join, and the height at which the two differ, up to `limit`.
    /// The branch with more nodes prevails, and then the longer one. In a tie, both sides have yet to join.
    pub(super) fn find_rival(&self, nodes: &Nodes, node: NodeId, limit: u64) -> Option<(NodeId, u64)> {
        for other in nodes.ids_where(|other| nodes[other].is_responding()) {
            if let Some(height) = self.fork_height(node, other)
                && height <= limit
                && self.rank(nodes, other, limit) >= self.rank(nodes, node, limit)
            {
                return Some((other, height));
            }
        }
        None
    }

    /// Whether no responding node is further along the branch of `node`.
    pub(super) fn is_at_tip(&self, nodes: &Nodes, node: NodeId) -> bool {
        self.supporters(nodes, node, u64::MAX)
            .iter()
            .all(|other| nodes[*other].height() <= nodes[node].height())
    }
}
