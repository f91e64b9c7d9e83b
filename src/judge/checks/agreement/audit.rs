//! Tracks which heights each node has reported, and what the closing audit must still read.
//!
//! Every node must report the header and the application state of every height of the run, at some time. Because a node
//! can change its history, it must also report a sample of these heights again during the audit.

use std::collections::{BTreeMap, BTreeSet};

use rangemap::RangeInclusiveSet;
use trialnet_model::codes::FindingCode;
use trialnet_model::record::{AuditRequest, Header, PrunedAnswer, Query};
use trialnet_model::{Capability, Invariant};

use crate::check::CheckId;
use crate::checks::agreement::facts::Facts;
use crate::checks::agreement::history::{History, Served};
use crate::checks::agreement::saved;
use crate::checks::agreement::skipped::SkippedHeights;
use crate::checks::agreement::table::MAX_ROWS;
use crate::draft::DraftFinding;
use crate::obligations::{Obligation, Obligations, each_node};
use crate::view::View;
use crate::view::nodes::NodeId;

/// How many headers the audit reads a second time, summed over the nodes.
const HEADER_BUDGET: u64 = 8000;
/// The same for application states. A state takes one request, which may return the results of a whole block.
const STATE_BUDGET: u64 = 200;
/// The least number of heights that each node reports a second time, if the run has as many.
const MIN_REREAD: u64 = 10;
/// The most heights in one request. A node's height is not trusted to be small.
const MAX_REQUESTED: usize = 2000;
/// The most heights of one kind that are read from a node before a step stops it.
const MAX_BEFORE_STOP: usize = 200;
/// The most evenly spaced headers that are read a second time before a step stops a node.
const HEADERS_BEFORE_STOP: u64 = 100;
/// The same for application states.
const STATES_BEFORE_STOP: u64 = 50;
/// The audit does not try to read a node that claims more unread heights in a row than this.
const MAX_UNREAD: u64 = 1_000_000;
/// A node that reports this many new heights in a row and no header has failed to serve blocks that it had.
const MAX_UNREAD_TIPS: usize = 5;

/// The heights for which one node has reported one kind of data.
#[derive(Clone, Debug, Default)]
struct Reported {
    ever: RangeInclusiveSet<u64>,
    in_audit: RangeInclusiveSet<u64>,
    /// The lowest height that the node has reported since a step last changed its data.
    lowest_of_data: Option<u64>,
    /// The lowest height that the node serves, if it has pruned earlier ones.
    pruned_below: u64,
    /// The latest heights that the node has reported since its last header.
    unread_tips: Vec<u64>,
    /// The heights that the node did not serve even while they were its latest. Pruning does not waive them.
    withheld: RangeInclusiveSet<u64>,
    /// Whether a header above the first height has lacked the hash of its parent.
    lacks_parent: bool,
    /// The heights that a process of the node had reached, and that were still unread when it exited.
    unread_at_exit: RangeInclusiveSet<u64>,
}

impl Reported {
    /// Returns the heights from `first` to `last` that the node must report and has never reported.
    fn unread_ranges(&self, first: u64, last: u64) -> RangeInclusiveSet<u64> {
        let mut required = self.withheld.clone();
        required.insert(self.pruned_below..=u64::MAX);
        let unread = RangeInclusiveSet::from_iter(self.ever.gaps(&(first..=last)));
        unread.intersection(&required).collect()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Audit {
    reported: BTreeMap<(NodeId, Query), Reported>,
    /// The last height that each audited node must report; `None` before the audit.
    last: Option<BTreeMap<(NodeId, Query), u64>>,
    /// The heights that have no block, and therefore no application state.
    pub(super) skipped: SkippedHeights,
    history: History,
}

/// Returns the first height of this run. If the chain's initial height is unknown and its nodes may have a history,
/// that is the first height that a quorum was observed at.
pub(super) fn first_height(view: &View) -> u64 {
    let plan = view.run.plan();
    let is_new = plan.network_has(Capability::StartedByRun) && view.chain.lowest_header() == Some(1);
    let observed = if is_new { 1 } else { view.chain.first_quorum_height() };
    plan.network.initial_height.unwrap_or(observed).max(1)
}

/// Returns the highest final height for which `node` can serve `query` now. A block is stored before it is executed,
/// and a chain that halts for an upgrade never executes its last one.
fn latest_height(view: &View, node: NodeId, query: Query) -> u64 {
    let Some(last) = view.nodes[node].polls().last() else {
        return 0;
    };
    let executed = match query {
        Query::AppState => last.height.saturating_sub(1),
        _ => last.height,
    };
    view.chain
        .final_height(last.height)
        .min(view.nodes[node].polls().finalized().unwrap_or(u64::MAX))
        .min(executed)
}

/// Whether every node must report `query` for every height.
fn is_required(view: &View, query: Query) -> bool {
    match query {
        Query::AppState => !view.run.is_disabled(Invariant::AppState),
        _ => !view.run.is_disabled(Invariant::Coverage),
    }
}

impl Audit {
    pub(super) fn mark_read(&mut self, node: NodeId, query: Query, height: u64) {
        let reported = self.reported.entry((node, query)).or_default();
        reported.ever.insert(height..=height);
        reported.lowest_of_data = Some(reported.lowest_of_data.map_or(height, |lowest| lowest.min(height)));
        reported.unread_tips.clear();
        if self.last.is_some() {
            reported.in_audit.insert(height..=height);
        }
    }

    /// Requires that `node` reports the heights from `height` on again.
    pub(super) fn mark_unread(&mut self, node: NodeId, height: u64) {
        for query in [Query::Headers, Query::AppState] {
            let reported = self.reported.entry((node, query)).or_default();
            reported.ever.remove(height..=u64::MAX);
        }
    }

    pub(super) fn mark_header_read(&mut self, view: &View, node: NodeId, header: &Header) {
        self.mark_read(node, Query::Headers, header.height);
        self.history.on_header(node, header.height);
        // The chain's first block has no parent.
        if header.parent.is_empty() && header.height > first_height(view).max(view.chain.lowest_header().unwrap_or(0)) {
            self.reported.entry((node, Query::Headers)).or_default().lacks_parent = true;
        }
    }

    /// Notes the latest final height of `node`, whose header the observer requests next.
    pub(super) fn mark_tip(&mut self, view: &View, node: NodeId) {
        let tip = latest_height(view, node, Query::Headers);
        let Reported {
            unread_tips, withheld, ..
        } = self.reported.entry((node, Query::Headers)).or_default();
        if tip <= unread_tips.last().copied().unwrap_or(0) {
            return;
        }
        unread_tips.push(tip);
        if unread_tips.len() == MAX_UNREAD_TIPS {
            let oldest = unread_tips.remove(0);
            withheld.insert(oldest..=tip);
        }
    }

    /// Notes that an exit or a fault has kept the observer from reading the latest headers of `node`. The node has not
    /// withheld those, nor the ones that it gets meanwhile.
    pub(super) fn mark_interrupted(&mut self, node: NodeId) {
        if let Some(reported) = self.reported.get_mut(&(node, Query::Headers)) {
            reported.unread_tips.clear();
        }
    }

    /// Records that `node` serves no height below `below`.
    pub(super) fn mark_pruned(&mut self, view: &View, key: (NodeId, Query), below: u64, answer: &PrunedAnswer) {
        let reported = self.reported.entry(key).or_default();
        reported.pruned_below = below;
        let has_served = reported.lowest_of_data.is_some_and(|lowest| lowest < below);
        self.history.on_boundary(view, key, below, answer, has_served);
    }

    /// Records that `node` lacks the blocks at `heights`, and returns the finding if it has lost one.
    pub(super) fn mark_absent(
        &mut self,
        view: &View,
        node: NodeId,
        heights: &[u64],
        detail: &str,
    ) -> Option<DraftFinding> {
        let Reported { ever, in_audit, .. } = self.reported.get(&(node, Query::Headers))?;
        let served = Served { ever, in_audit };
        self.history.on_absence(view, node, (heights, detail), served)
    }

    /// Records that a step has changed the data of `node`, which may now begin at any height.
    pub(super) fn mark_data_changed(&mut self, node: NodeId) {
        for query in [Query::Headers, Query::AppState] {
            self.reported.entry((node, query)).or_default().lowest_of_data = None;
        }
    }

    /// Notes the states that the process of `node`, which has just exited, can no longer report.
    pub(super) fn mark_exit(&mut self, view: &View, node: NodeId) {
        self.history.on_exit(node);
        self.mark_interrupted(node);
        let first = first_height(view);
        let last = latest_height(view, node, Query::AppState);
        if first > last {
            return;
        }
        let reported = self.reported.entry((node, Query::AppState)).or_default();
        let unread = reported.unread_ranges(first, last);
        reported.unread_at_exit.extend(unread);
    }

    /// Returns what `node` must report before a step stops it: the newest unread heights up to its final height
    /// `head`, and the first height, which shows whether it prunes.
    pub(super) fn requests_before_stop(&self, view: &View, node: NodeId, head: u64) -> Vec<AuditRequest> {
        let first = first_height(view);
        let nothing = Reported::default();
        let mut requests = Vec::new();
        let mut rereads = Vec::new();
        for query in [Query::AppState, Query::Headers] {
            if head < first || !is_required(view, query) {
                continue;
            }
            let reported = self.reported.get(&(node, query)).unwrap_or(&nothing);
            let unread = reported.unread_ranges(first, head);
            let newest_first = unread.iter().rev().flat_map(|range| range.clone().rev());
            let mut heights: BTreeSet<u64> = newest_first.take(MAX_BEFORE_STOP).collect();
            if reported.pruned_below <= first {
                heights.insert(first);
            }
            // The next process may serve again what this one has lost or changed.
            let lowest = first.max(reported.pruned_below);
            let most = if query == Query::AppState {
                STATES_BEFORE_STOP
            } else {
                HEADERS_BEFORE_STOP
            };
            let spacing = head.saturating_sub(lowest) / most + 1;
            let spaced = (lowest..=head).step_by(usize::try_from(spacing).unwrap_or(usize::MAX));
            let mut earlier: BTreeSet<u64> = spaced.collect();
            if query == Query::Headers {
                earlier.extend(self.history.absent_heights(node).chain([head]));
            }
            rereads.push(build_request(view, node, query, first, &earlier - &heights));
            requests.push(build_request(view, node, query, first, heights));
        }
        // The step waits only for a limited time, so what has never been read comes first.
        requests.extend(rereads.into_iter().rev());
        requests
    }

    /// Whether `node` lacks a block that it has served.
    pub(super) fn lacks_blocks(&self, node: NodeId) -> bool {
        self.history.absent_heights(node).next().is_some()
    }

    /// Fixes the heights to audit: those of the steps, and the later ones that all nodes have. A node that the
    /// scenario leaves behind is audited up to its own height; `recovery` checks that the others have caught up.
    pub(super) fn begin(&mut self, view: &View) {
        let nodes = view
            .nodes
            .ids_where(|node| view.faults.why_left_down(&view.nodes, node).is_none());
        let mut last = BTreeMap::new();
        for query in [Query::Headers, Query::AppState] {
            let common = nodes.iter().map(|node| latest_height(view, *node, query)).min();
            let goal = common.max(view.settle.goal()).unwrap_or(0);
            for &node in &nodes {
                let mut height = latest_height(view, node, query).min(goal);
                // Without a further block, the state after the last one is the evidence that the node has executed it.
                if view.settle.accepts_last_block(&view.run) {
                    let stored = latest_height(view, node, Query::Headers);
                    height = height.max(stored.min(view.settle.goal().unwrap_or(0)));
                }
                if height >= first_height(view) {
                    last.insert((node, query), height);
                    self.reported.entry((node, query)).or_default();
                }
            }
        }
        self.last.get_or_insert(last);
    }

    /// Returns the node, the query and the last height to report for all that is audited; empty before the audit.
    fn audited(&self) -> impl Iterator<Item = (NodeId, Query, u64)> {
        self.last
            .iter()
            .flatten()
            .map(|(&(node, query), &last)| (node, query, last))
    }

    /// Returns the nodes that must report `query`, each with its last height.
    fn audited_nodes(&self, query: Query) -> impl Iterator<Item = (NodeId, u64)> {
        self.audited()
            .filter(move |(_, of, _)| *of == query)
            .map(|(node, _, last)| (node, last))
    }

    /// Returns what the audit must still read.
    pub(super) fn requests(&self, view: &View, facts: &Facts) -> Vec<AuditRequest> {
        let mut requests = Vec::new();
        for (node, query, last) in self.audited() {
            if !is_required(view, query) || !self.is_feasible(view, node, query, last) {
                continue;
            }
            let mut heights = self.unread(view, node, query, last);
            heights.extend(self.not_reread(view, node, query, last));
            // If the nodes have pruned all that the others have read, only their latest heights can still overlap.
            if heights.is_empty() && !self.is_compared(facts, node, query) {
                heights.insert(latest_height(view, node, query));
            }
            // A node that prunes shows that by moving its lowest height.
            if self.history.describe_unproven_pruning(view, node, query).is_some() {
                heights.insert(first_height(view));
            }
            if !heights.is_empty() {
                let first = saved::audited_heights(view, query).fold(first_height(view), u64::min);
                requests.push(build_request(view, node, query, first, heights));
            }
        }
        requests
    }

    /// Whether the unread heights of `node` up to `last` are few enough to request them.
    fn is_feasible(&self, view: &View, node: NodeId, query: Query, last: u64) -> bool {
        let unread = self.reported[&(node, query)].unread_ranges(first_height(view), last);
        unread.iter().all(|gap| gap.end() - gap.start() < MAX_UNREAD)
    }

    /// Returns the first heights up to `last` that `node` must report and has never reported.
    fn unread(&self, view: &View, node: NodeId, query: Query, last: u64) -> BTreeSet<u64> {
        let mut ranges = self.reported[&(node, query)].unread_ranges(first_height(view), last);
        for skipped in self.skipped.of(node) {
            ranges.remove(skipped);
        }
        ranges.into_iter().flatten().take(MAX_REQUESTED).collect()
    }

    /// Returns the heights of the sample that `node` serves and has not reported during the audit.
    fn not_reread(&self, view: &View, node: NodeId, query: Query, last: u64) -> BTreeSet<u64> {
        let reported = &self.reported[&(node, query)];
        let mut heights = sample_heights(view, query, last);
        heights.extend(saved::audited_heights(view, query).filter(|height| *height <= last));
        heights.retain(|height| *height >= reported.pruned_below && !reported.in_audit.contains(height));
        let skipped = self.skipped.of(node);
        heights.retain(|height| !skipped.contains(height));
        heights
    }

    /// Whether a height from the end of the run was reported both by `node_id` and by another one, or there is no
    /// other. Without this, nodes that prune quickly could pass without any comparison.
    fn is_compared(&self, facts: &Facts, node_id: NodeId, query: Query) -> bool {
        let others = self.audited_nodes(query).filter(|(node, _)| *node != node_id);
        let Some(highest) = others.map(|(_, last)| last).max() else {
            return true;
        };
        let own = self.last.as_ref().map_or(0, |last| last[&(node_id, query)]);
        facts.table(query).is_compared_from(node_id, own.min(highest))
    }

    /// Returns the obligations of one of the invariants about final blocks.
    pub(super) fn obligations(&self, view: &View, facts: &Facts, invariant: Invariant) -> Obligations {
        let check = CheckId::Invariant(invariant);
        let query = if invariant == Invariant::AppState {
            Query::AppState
        } else {
            Query::Headers
        };
        if !is_required(view, query) {
            return Obligations::waived(check, "only partly checked, because `coverage` is disabled");
        }
        let Some(audited) = &self.last else {
            return Obligations::new(check, Vec::new());
        };
        let mut obligations = each_node(view, |node| match audited.get(&(node, query)) {
            Some(last) => self.obligation_of(view, facts, invariant, (node, query), *last),
            None => Obligation::Waived(
                view.faults
                    .why_left_down(&view.nodes, node)
                    .unwrap_or("it has no final block of this run".to_owned()),
            ),
        });
        // Waivers must not add up to a pass without any comparison.
        let is_comparison = matches!(invariant, Invariant::Fork | Invariant::AppState);
        let is_explained = obligations
            .iter()
            .any(|(_, obligation)| matches!(obligation, Obligation::Unchecked(_)));
        if is_comparison && !is_explained && facts.table(query).count_compared(..) == 0 {
            let draft = missing_data_draft(view, query, "no two nodes reported the same final height".to_owned());
            obligations = vec![(None, Obligation::unchecked(draft))];
        }
        Obligations::new(check, obligations).with_extent(self.describe_extent(view, invariant, query))
    }

    fn obligation_of(
        &self,
        view: &View,
        facts: &Facts,
        invariant: Invariant,
        (node, query): (NodeId, Query),
        last: u64,
    ) -> Obligation {
        let mut missing = self.unread(view, node, query, last);
        if matches!(invariant, Invariant::HashChange | Invariant::AppState) {
            missing.extend(self.not_reread(view, node, query, last));
        }
        let is_comparison = matches!(invariant, Invariant::Fork | Invariant::AppState);
        let mut observed = if let Some(first) = missing.first() {
            let heights = trialnet_model::count(missing.len(), "height");
            format!("{heights} could not be read, starting at {first}")
        } else if let Some(text) = self.history.describe_unproven_pruning(view, node, query) {
            text
        } else if invariant == Invariant::ParentLink && self.reported[&(node, query)].lacks_parent {
            "its headers lack the hash of their parent".to_owned()
        } else if !is_comparison || self.is_compared(facts, node, query) {
            return Obligation::Evaluated;
        } else if self.has_unread(view, query) {
            // This node has reported everything, so the finding does not name it.
            let observed = "too few nodes could be read for a comparison".to_owned();
            return Obligation::unchecked(DraftFinding {
                since: view.run.now(),
                ..missing_data_draft(view, query, observed)
            });
        } else {
            "no other node reported any of this node's last heights".to_owned()
        };
        observed.push_str(&view.nodes.describe_invalid_response(node, query));
        let draft = missing_data_draft(view, query, observed);
        Obligation::unchecked(draft.on_node(node).at_height(missing.first().copied()))
    }

    /// Whether any audited node has a height for which it has never reported `query`.
    fn has_unread(&self, view: &View, query: Query) -> bool {
        self.audited_nodes(query)
            .any(|(node, last)| !self.unread(view, node, query, last).is_empty())
    }

    /// Describes the audited heights, such as `heights 1-212 (validator-2 pruned 1-150)`.
    fn describe_extent(&self, view: &View, invariant: Invariant, query: Query) -> String {
        let Some(last) = self.audited_nodes(query).map(|(_, last)| last).max() else {
            return String::new();
        };
        let first = first_height(view);
        let mut extent = format!("heights {first}-{last}");
        let sampled = sample_heights(view, query, last).len() as u64;
        if matches!(invariant, Invariant::HashChange | Invariant::AppState) && sampled <= last - first {
            extent = format!("{extent}, {sampled} of them read again");
        }
        let skipped = self.skipped.count(first, last);
        if skipped > 0 {
            extent = format!("{extent}, {skipped} without a block");
        }
        let mut unread = 0;
        for (node, _) in self.audited_nodes(query) {
            for heights in self.reported[&(node, query)].unread_at_exit.iter() {
                unread += heights.end() - heights.start() + 1;
            }
        }
        if unread > 0 {
            extent = format!("{extent}, {unread} unread when a node stopped");
        }
        if let Some(pruning) = self.describe_pruning(view, query, first, last) {
            extent = format!("{extent} ({pruning})");
        }
        extent
    }

    /// Describes the nodes that have pruned heights from `first` to `last`: `validator-2 pruned 1-150`.
    fn describe_pruning(&self, view: &View, query: Query, first: u64, last: u64) -> Option<String> {
        let mut nodes: Vec<NodeId> = self.audited_nodes(query).map(|(node, _)| node).collect();
        nodes.retain(|node| self.reported[&(*node, query)].pruned_below > first);
        let reports = nodes.iter().map(|node| &self.reported[&(*node, query)]);
        let below = reports.clone().map(|reported| reported.pruned_below).max()?;
        let pruned = first..=last.min(below - 1);
        let was_read = reports
            .clone()
            .all(|reported| reported.ever.gaps(&pruned).next().is_none());
        let verb = if was_read { "later pruned" } else { "pruned" };
        let names = trialnet_model::list(&view.nodes.names(&nodes), 2);
        Some(format!("{names} {verb} {first}-{}", pruned.end()))
    }
}

fn build_request(view: &View, node: NodeId, query: Query, first: u64, heights: BTreeSet<u64>) -> AuditRequest {
    AuditRequest {
        node: view.nodes[node].name().clone(),
        query,
        first,
        heights: heights.into_iter().collect(),
    }
}

/// Returns the heights up to `last` that each node reports again: all of them if the budget allows that, and otherwise
/// the newest ones and evenly spaced older ones, in equal parts.
fn sample_heights(view: &View, query: Query, last: u64) -> BTreeSet<u64> {
    let first = first_height(view);
    let total = if query == Query::AppState {
        STATE_BUDGET
    } else {
        HEADER_BUDGET
    };
    let budget = (total / view.nodes.chain_nodes().len() as u64).max(MIN_REREAD);
    if last - first < budget {
        return (first..=last).collect();
    }
    let half = budget / 2;
    let newest = last - half + 1;
    let mut spacing = (newest - first).div_ceil(half);
    let mut oldest = first;
    // In a run this long, the ledger has kept only the multiples of a power of two.
    if last - first >= MAX_ROWS as u64 {
        spacing = spacing.checked_next_power_of_two().unwrap_or(spacing);
        oldest = first.checked_next_multiple_of(spacing).unwrap_or(first);
    }
    let older = std::iter::successors(Some(oldest), |height| height.checked_add(spacing));
    older
        .take_while(|height| *height < newest)
        .chain(newest..=last)
        .collect()
}

fn missing_data_draft(view: &View, query: Query, observed: String) -> DraftFinding {
    let since = view.run.ready().unwrap_or(view.run.now());
    match query {
        Query::AppState => DraftFinding::new(
            FindingCode::EvidenceAppState,
            since,
            "the application state of every height from every node",
            observed,
        ),
        _ => DraftFinding::new(
            FindingCode::EvidenceCoverage,
            since,
            "the block hash of every height from every node",
            observed,
        ),
    }
}
