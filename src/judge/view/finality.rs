//! Tracks which blocks are final: deep enough, and not above the finalized height that their node reports.

use trialnet_model::record::Sample;
use trialnet_model::verdict::FinalityReport;
use trialnet_model::{Action, Condition, Expect, Finality, Ms};

use crate::join_list;
use crate::view::View;
use crate::view::nodes::NodeTrack;

/// The network's finalized height, and the reorganizations above it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalityTrack {
    /// The highest finalized height that any node has reported; `None` if the chain reports none.
    pub(crate) height: Option<u64>,
    /// When `height` last grew.
    pub(crate) grew: Ms,
    reorgs: u64,
    max_reorg_depth: u64,
}

impl FinalityTrack {
    /// Raises the network's finalized height to that of `sample`, if it is lower.
    pub(crate) fn advance(&mut self, sample: &Sample) {
        if sample.finalized > self.height {
            self.height = sample.finalized;
            self.grew = sample.sent;
        }
    }

    /// Counts a reorganization in which a node abandoned `depth` blocks.
    pub(crate) fn count_reorg(&mut self, depth: u64) {
        self.reorgs += 1;
        self.max_reorg_depth = self.max_reorg_depth.max(depth);
    }
}

impl View {
    /// Whether the finalized height `finalized` meets the `expect.finality` of `step`.
    pub(crate) fn meets_finality(&self, finality: Finality, step: usize, finalized: Option<u64>) -> bool {
        let new_blocks = finalized.unwrap_or(0).saturating_sub(self.start_head(step));
        match finality {
            Finality::Advances(blocks) => new_blocks >= blocks,
            Finality::Stalls => new_blocks == 0,
        }
    }

    /// Returns the height above which blocks are new to the `expect.finality` of `step`: the highest head when the step
    /// began. For a stall, only the listed nodes count, because their side of a partition may be far behind.
    fn start_head(&self, step: usize) -> u64 {
        let heights = self.steps[step].start_heights.iter().zip(&self.nodes);
        let listed = match &self.plan.steps[step].action {
            Action::Expect(Expect { condition, nodes, .. }) if *condition == Condition::Finality(Finality::Stalls) => {
                nodes.as_ref()
            }
            _ => None,
        };
        let counted = heights.filter(|(_, node)| listed.is_none_or(|names| names.contains(&node.name)));
        counted.map(|(height, _)| *height).max().unwrap_or(0)
    }

    /// Describes the finalized height of `nodes`, or of all started nodes if there are none, for an `expect.finality`.
    pub(crate) fn describe_finality(&self, step: usize, nodes: &[usize]) -> String {
        let describe = |node: &NodeTrack| match node.last.as_ref().and_then(|last| last.finalized) {
            Some(finalized) if node.rpc_failure.is_none() => format!("{} {finalized}", node.name),
            _ => node.describe(),
        };
        let listed = self.nodes_where(|i| self.nodes[i].started && (nodes.is_empty() || nodes.contains(&i)));
        let heights = join_list(listed.into_iter().map(|i| describe(&self.nodes[i])));
        let (start, head) = (self.start_head(step), self.heights.max);
        format!("head went from {start} to {head}; finalized: {heights}")
    }

    pub(crate) fn finality_report(&self) -> Option<FinalityReport> {
        Some(FinalityReport {
            head: self.heights.max,
            finalized: self.finality.height?,
            reorgs: self.finality.reorgs,
            max_reorg_depth: self.finality.max_reorg_depth,
        })
    }

    /// Returns the highest finalized height that a node has reported; `None` if it has reported none.
    #[must_use]
    pub fn finalized_height(&self, node: &str) -> Option<u64> {
        self.nodes[self.node_index(node)?].finalized
    }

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

    pub(crate) fn is_final(&self, i: usize, height: u64) -> bool {
        (self.finality_depth == 0 && self.nodes[i].finalized.is_none()) || height <= self.final_height_of(i)
    }
}
