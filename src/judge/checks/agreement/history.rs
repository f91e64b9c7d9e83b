//! Decides why a node no longer serves heights that it has served: it has pruned them, or it has lost them.
//!
//! Pruning removes only the oldest heights, so a hole is a loss. Damage to the oldest heights looks like pruning, so
//! their absence needs further evidence if it follows a restart or a disk fault, or if the node answers with an error.

use std::collections::BTreeMap;

use rangemap::RangeInclusiveSet;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{PrunedAnswer, Query};
use trialnet_model::{Ms, count};

use crate::draft::DraftFinding;
use crate::view::View;
use crate::view::nodes::NodeId;

/// For how long a block must be absent to count as lost. A node may fail single requests, or still load its index.
const LOSS_CONFIRMATION: Ms = Ms::secs(5);

/// The heights that each node lacks.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    boundaries: BTreeMap<(NodeId, Query), Boundary>,
    absences: BTreeMap<NodeId, Absence>,
}

/// The blocks that a node's current process lacks, although the node has served them.
#[derive(Clone, Debug, Default)]
struct Absence {
    /// Since when each block has been absent, by height.
    since: BTreeMap<u64, Ms>,
    /// The heights that the node has served since it first lacked one.
    served: RangeInclusiveSet<u64>,
}

/// The lowest height that a node serves.
#[derive(Clone, Debug)]
struct Boundary {
    below: u64,
    answer: PrunedAnswer,
    /// When the process that gave the answer was started.
    process: Ms,
    /// Whether the node's own answers show that it prunes.
    is_proven: bool,
    /// Whether the node has served a lower height from its current data.
    has_served: bool,
    /// Whether a restart or a disk fault may have damaged the lower heights.
    may_be_damaged: bool,
}

/// The heights for which a node has returned a header.
#[derive(Clone, Copy)]
pub(super) struct Served<'a> {
    pub(super) ever: &'a RangeInclusiveSet<u64>,
    pub(super) in_audit: &'a RangeInclusiveSet<u64>,
}

impl History {
    /// Records that `node` serves no height below `below`. `has_served` says whether it has served one from its
    /// current data.
    pub(super) fn on_boundary(
        &mut self,
        view: &View,
        (node, query): (NodeId, Query),
        below: u64,
        answer: &PrunedAnswer,
        has_served: bool,
    ) {
        let process = view.nodes[node].process();
        let has_disk_fault = view.faults.iter().any(|tracked| {
            let loses_writes = tracked.impact().discards_writes() || tracked.impact().blocks_writes();
            loses_writes && tracked.planned().is_some() && tracked.targets().contains(&node)
        });
        // A process that started below the boundary has written the missing heights itself, so no restart lost them.
        let predates_process = process.start_heights().1 >= below.saturating_sub(1).max(1);
        let may_be_damaged = has_disk_fault || predates_process;
        // Damage does not follow the chain's tip.
        let was_seen_to_prune = self.boundaries.get(&(node, query)).is_some_and(|previous| {
            let has_moved = previous.process == process.started_at() && previous.below < below;
            previous.is_proven || has_moved
        });
        let is_stated = match answer {
            PrunedAnswer::Declared => true,
            PrunedAnswer::NotFound => !may_be_damaged,
            PrunedAnswer::Error(_) => false,
        };
        let boundary = Boundary {
            below,
            answer: answer.clone(),
            process: process.started_at(),
            is_proven: is_stated || was_seen_to_prune,
            has_served,
            may_be_damaged,
        };
        self.boundaries.insert((node, query), boundary);
        // The blocks below the boundary are no longer a hole.
        if query == Query::Headers
            && let Some(absence) = self.absences.get_mut(&node)
        {
            absence.since.retain(|height, _| *height >= below);
        }
    }

    /// Records that `node` has returned the header at `height`.
    pub(super) fn on_header(&mut self, node: NodeId, height: u64) {
        let Some(absence) = self.absences.get_mut(&node) else {
            return;
        };
        absence.since.remove(&height);
        absence.served.insert(height..=height);
        if absence.since.is_empty() {
            self.absences.remove(&node);
        }
    }

    pub(super) fn on_exit(&mut self, node: NodeId) {
        self.absences.remove(&node);
    }

    /// Returns the heights of the blocks that `node` has served and now lacks.
    pub(super) fn absent_heights(&self, node: NodeId) -> impl Iterator<Item = u64> {
        let absence = self.absences.get(&node);
        absence.into_iter().flat_map(|absence| absence.since.keys().copied())
    }

    /// Describes the oldest heights that `node` lacks, unless it has been shown to prune them.
    pub(super) fn describe_unproven_pruning(&self, view: &View, node: NodeId, query: Query) -> Option<String> {
        let own = self.boundaries.get(&(node, query))?;
        if own.is_proven || !own.has_served {
            return None;
        }
        // Another node with a similar boundary and undamaged data shows that the chain prunes.
        for (&(other, of), boundary) in &self.boundaries {
            let is_witness = other != node && of == query && (boundary.is_proven || !boundary.may_be_damaged);
            // The nodes are not asked at the same height.
            if is_witness && boundary.below.saturating_add(view.run.plan().invariants.max_lag) >= own.below {
                return None;
            }
        }
        let mut text = format!(
            "it no longer serves the heights below {}, and nothing shows that it prunes them",
            own.below
        );
        if let PrunedAnswer::Error(error) = &own.answer {
            text = format!("{text}: {error}");
        }
        Some(text)
    }

    /// Records that `node` lacks the blocks at `heights`. Returns the finding once it has lost one. `detail` is the
    /// node's answer.
    pub(super) fn on_absence(
        &mut self,
        view: &View,
        node: NodeId,
        (heights, detail): (&[u64], &str),
        served: Served<'_>,
    ) -> Option<DraftFinding> {
        let now = view.run.now();
        // A node that cannot write may have served a block from its memory.
        let could_not_write = view.faults.iter().any(|tracked| {
            tracked.impact().blocks_writes() && tracked.planned().is_some() && tracked.targets().contains(&node)
        });
        if could_not_write {
            return None;
        }
        let absence = self.absences.entry(node).or_default();
        // Only the heights between two that the node serves now are a hole.
        let served_now = &absence.served | served.in_audit;
        let between = match (served_now.first(), served_now.last()) {
            (Some(lowest), Some(highest)) => *lowest.start()..*highest.end(),
            _ => 0..0,
        };
        // The confirmation must fit into the time that the audit has.
        let confirmation = LOSS_CONFIRMATION.min(Ms(view.run.plan().timeouts.settle.0 / 2));
        let mut lost = Vec::new();
        for &height in heights {
            if !served.ever.contains(&height) || view.nodes[node].data().is_withdrawn(height) {
                continue;
            }
            let since = *absence.since.entry(height).or_insert(now);
            if between.contains(&height) && now.since(since) >= confirmation {
                lost.push(height);
            }
        }
        let first = *lost.first()?;
        let last = *lost.last()?;
        let expected = "the node serves the blocks that it has served before";
        let observed = format!(
            "it lacks {} from height {first} to {last}, but serves older and newer ones: {detail}",
            count(lost.len(), "block")
        );
        let draft = DraftFinding::new(FindingCode::SafetyHistoryLost, now, expected, observed);
        Some(draft.on_node(node).at_height(first))
    }
}
