//! Buffers reported blocks until they are final: deep enough, and not above the finalized height that their node
//! reports. Chains with instant finality buffer nothing. Also checks that the finalized height grows.

use trialnet_model::record::{Header, Sample};
use trialnet_model::verdict::FinalityReport;
use trialnet_model::{Action, Condition, Expect, Finality, Invariant, Ms};

use crate::findings::DraftFinding;
use crate::nodes::{NodeTrack, Reported};
use crate::{Judge, format_duration, join_list};

/// The network's finalized height, and the reorganizations above it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FinalityTrack {
    /// The highest finalized height that any node has reported; `None` if the chain reports none.
    pub(crate) height: Option<u64>,
    /// When `height` last grew.
    grew: Ms,
    /// Whether the current stall of `height` has a finding.
    stalled: Reported,
    reorgs: u64,
    max_reorg_depth: u64,
}

impl FinalityTrack {
    /// Raises the network's finalized height to that of `sample`, if it is lower.
    pub(crate) fn advance(&mut self, sample: &Sample) {
        if sample.finalized > self.height {
            (self.height, self.grew, self.stalled) = (sample.finalized, sample.sent, Reported::No);
        }
    }

    /// Counts a reorganization in which a node abandoned `depth` blocks.
    pub(crate) fn count_reorg(&mut self, depth: u64) {
        self.reorgs += 1;
        self.max_reorg_depth = self.max_reorg_depth.max(depth);
    }
}

impl Judge {
    /// Reports a finalized height that has not grown within `max_finality_stall` although a quorum was online. The
    /// evidence is the response of node `i` to the poll at `sent`, if the node is connected to that quorum.
    pub(crate) fn check_finality_stall(&mut self, i: usize, sent: Ms) {
        let (view, limit) = (&self.liveness_view, self.plan.invariants.max_finality_stall);
        let (Some(limit), Some(ready), Some(since)) = (limit, self.run.ready, view.finalizing_since) else {
            return;
        };
        let from = self.timer_start(self.finality.stalled, ready.max(since).max(self.finality.grew), limit);
        let is_judged = self.finality.stalled != Reported::Yes
            && !self.run.infra_lost
            && !self.is_disabled(Invariant::MaxFinalityStall);
        if !is_judged || sent.since(from) <= limit || self.is_lag_excused(i) {
            return;
        }
        let (height, duration) = (self.finality.height.unwrap_or(0), format_duration(sent.since(from)));
        let expected = format!("the finalized height grows within {limit}");
        let observed = format!(
            "finalized height stayed at {height} for {duration}; {}",
            self.describe_heights()
        );
        let draft = DraftFinding::new("liveness/finality", from, expected, observed);
        self.finality.stalled = self.report_unless_starved(draft.at_height(height), from, limit);
    }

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
