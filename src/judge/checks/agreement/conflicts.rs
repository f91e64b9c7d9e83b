//! Reports forks, diverging application states, and nodes that contradict their own earlier reports.

use std::collections::BTreeSet;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{Header, Query};
use trialnet_model::{Invariant, Ms};

use crate::check::CheckId;
use crate::checks::agreement::table::{AgreementTable, Conflict, Group, HashMatch};
use crate::findings::{DraftFinding, FindingEntry};
use crate::ledger::{Evaluation, Ledger};
use crate::text::join_list;
use crate::view::View;
use crate::view::nodes::NodeId;

/// How long the judge waits for the other nodes' hashes before it reports a conflict. With only two hashes, it cannot
/// tell which node is wrong.
const CONFLICT_WAIT: Ms = Ms(2000);

/// How long the judge waits for more nodes' hashes if the most common hashes of a height are tied.
const TIED_CONFLICT_WAIT: Ms = Ms::secs(20);

/// The maximum number of stored parent hash mismatches.
const MAX_MISMATCHES: usize = 1000;

/// A broken chain on one node: a header's parent hash is not the hash that the node reported for the previous block.
#[derive(Clone, Debug)]
struct ParentMismatch {
    node: NodeId,
    height: u64,
    /// The hash that the node reported for the previous height.
    below: String,
    parent: String,
    since: Ms,
    faults: Vec<String>,
}

/// The block and application state hashes that the nodes reported, and the conflicts between them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conflicts {
    pub(crate) blocks: AgreementTable,
    pub(crate) states: AgreementTable,
    mismatches: Vec<ParentMismatch>,
    /// Whether a conflicting hash was observed that [`Self::take_new`] has not returned as a finding yet.
    changed: bool,
    /// The code and node of each finding that [`Self::take_new`] has already returned.
    announced: BTreeSet<(String, Option<NodeId>)>,
}

impl Conflicts {
    /// Returns the table of the application states or of the block hashes.
    pub(super) fn table(&self, query: Query) -> &AgreementTable {
        if query == Query::AppState {
            &self.states
        } else {
            &self.blocks
        }
    }

    /// Whether [`Self::take_new`] has returned a finding.
    pub(crate) fn has_announced(&self) -> bool {
        !self.announced.is_empty()
    }

    /// Returns the lowest height for which the nodes have reported different hashes, or a wrong parent.
    pub(super) fn lowest_disputed_height(&self) -> Option<u64> {
        let conflicts = self
            .blocks
            .conflicts
            .keys()
            .chain(self.states.conflicts.keys())
            .copied();
        conflicts
            .chain(self.mismatches.iter().map(|link| link.height - 1))
            .min()
    }

    /// Discards the hashes that `node` has reported from `height` on, as far as a finding with `code` explains them.
    /// Another block leads to another state, but another state justifies no other block.
    pub(super) fn forget(&mut self, node: NodeId, height: u64, code: FindingCode) {
        self.states.forget(node, height);
        if code != FindingCode::SafetyAppState {
            self.blocks.forget(node, height);
            self.mismatches.retain(|link| link.node != node);
        }
    }

    /// Checks the block hash that `node` reported for `height` against the other nodes and the node's earlier
    /// reports.
    pub(crate) fn compare_hash(
        &mut self,
        view: &View,
        node: NodeId,
        (height, hash): (u64, &str),
        header: Option<&Header>,
        ledger: &mut Ledger,
    ) {
        let result = self.blocks.insert(node, height, hash, header, view.run.now());
        self.track_conflict(view, &result);
        let mut record =
            |invariant, evaluation| ledger.record(view, CheckId::Invariant(invariant), Some(node), evaluation);
        if result == HashMatch::Agrees {
            record(Invariant::Fork, Evaluation::Fine);
        }
        if let HashMatch::Changed { previous } = result {
            let expected = format!("hash {previous}, as this node reported before");
            let observed = format!("hash {hash}");
            let draft = DraftFinding::new(FindingCode::SafetyHashChange, view.run.now(), expected, observed);
            record(Invariant::HashChange, draft.on_node(node).at_height(height).into());
        } else {
            record(Invariant::HashChange, Evaluation::Fine);
        }
        let Some(header) = header else { return };
        // If the block holds evidence, that has a record of its own.
        record(Invariant::DoubleSign, Evaluation::Fine);
        record(Invariant::Coverage, Evaluation::Fine);
        // The audit reports a header without a parent, unless it is the first.
        if height < 2 || header.parent.is_empty() || view.run.is_disabled(Invariant::ParentLink) {
            return record(Invariant::ParentLink, Evaluation::Fine);
        }
        if header.parent == header.hash {
            let expected = "a parent other than the block itself";
            let draft = DraftFinding::new(
                FindingCode::SafetyParentLink,
                view.run.now(),
                expected,
                format!("block and parent {hash}"),
            );
            record(Invariant::ParentLink, draft.on_node(node).at_height(height).into());
        }
        if let Some(below) = self.blocks.hash_from(node, height - 1)
            && below != header.parent
            && self.mismatches.len() < MAX_MISMATCHES
        {
            self.mismatches.push(ParentMismatch {
                node,
                height,
                below: below.to_owned(),
                parent: header.parent.clone(),
                since: view.run.now(),
                faults: view.faults.active_ids(),
            });
            self.changed = true;
        } else {
            record(Invariant::ParentLink, Evaluation::Fine);
        }
    }

    /// Compares the application hash that `node` reported after a height with those of the other nodes.
    pub(crate) fn compare_state(&mut self, view: &View, node: NodeId, height: u64, hash: &str, ledger: &mut Ledger) {
        let result = self.states.insert(node, height, hash, None, view.run.now());
        self.track_conflict(view, &result);
        if result == HashMatch::Agrees {
            ledger.record(
                view,
                CheckId::Invariant(Invariant::AppState),
                Some(node),
                Evaluation::Fine,
            );
        }
    }

    /// Unless `result` is a match, marks a hash conflict as waiting to be reported and notes which faults are active.
    fn track_conflict(&mut self, view: &View, result: &HashMatch) {
        if *result == HashMatch::Agrees {
            return;
        }
        self.changed = true;
        let faults = view.faults.active_ids();
        let Conflicts { blocks, states, .. } = self;
        for conflict in blocks.conflicts.values_mut().chain(states.conflicts.values_mut()) {
            conflict.faults.get_or_insert_with(|| faults.clone());
        }
    }

    /// Returns the findings about hash conflicts that have not been returned yet, once enough nodes have reported.
    pub(crate) fn take_new(&mut self, view: &View) -> Vec<FindingEntry> {
        if !self.changed || !self.is_conflict_reportable(view) {
            return Vec::new();
        }
        self.changed = false;
        let mut entries = self.findings(view);
        let announced = &mut self.announced;
        entries.retain(|entry| announced.insert((entry.draft.code.to_string(), entry.draft.node)));
        entries
    }

    /// Whether a hash conflict can be reported: every reachable node has sent its hash for the disputed height, or the
    /// wait for those hashes has timed out.
    fn is_conflict_reportable(&self, view: &View) -> bool {
        let is_missing = |node: NodeId, conflict: &Conflict| {
            view.exemptions().of_rpc(node).is_none()
                && !conflict.groups.iter().any(|group| group.members.contains(node))
        };
        let all_reported = |conflict: &Conflict| view.nodes.ids_where(|node| is_missing(node, conflict)).is_empty();
        // A status response has only the hash, and the header follows. The finding ends the run.
        let lacks_header = |conflict: &Conflict| conflict.groups.iter().any(|group| group.header.is_none());
        let mut forks = self
            .blocks
            .conflicts
            .values()
            .filter(|conflict| conflict.is_between_nodes());
        let awaits_header = forks
            .next()
            .is_some_and(|first| lacks_header(first) && view.run.now() <= first.since + CONFLICT_WAIT);
        let is_due = |conflict: &Conflict| {
            view.run.now() > conflict_deadline(conflict) || all_reported(conflict) && !awaits_header
        };
        // A second report of the previous height shows whether that height is the wrong one.
        let is_decided = |link: &ParentMismatch| {
            view.run.now() > link.since + CONFLICT_WAIT || self.blocks.reporter_count(link.height - 1) >= 2
        };
        self.conflicts().any(is_due) || self.parent_mismatches().any(is_decided)
    }

    /// Returns the next time at which a hash conflict is reported even if some nodes' hashes are missing; `None` if no
    /// conflict is waiting to be reported.
    pub(crate) fn deadline(&self, view: &View) -> Option<Ms> {
        let conflicts = self.conflicts().map(conflict_deadline);
        let links = self.parent_mismatches().map(|link| link.since + CONFLICT_WAIT);
        let due = conflicts.chain(links).filter(|due| *due >= view.run.now()).min();
        due.filter(|_| self.changed)
    }

    fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        let tables = [&self.blocks, &self.states].into_iter();
        let conflicts = tables.flat_map(|table| table.conflicts.values());
        conflicts.filter(|conflict| conflict.is_between_nodes())
    }

    /// Returns the headers whose parent hash is wrong, except where a fork at the previous height explains the
    /// mismatch.
    fn parent_mismatches(&self) -> impl Iterator<Item = &ParentMismatch> {
        let undisputed = |link: &&ParentMismatch| !self.blocks.conflicts.contains_key(&(link.height - 1));
        self.mismatches.iter().filter(undisputed)
    }

    /// Derives the findings about forks, diverging application states and wrong parent hashes: one per code and node.
    pub(crate) fn findings(&self, view: &View) -> Vec<FindingEntry> {
        let invariants = [Invariant::Fork, Invariant::AppState, Invariant::ParentLink].into_iter();
        invariants
            .flat_map(|invariant| self.findings_of(view, invariant))
            .collect()
    }

    /// Returns those of [`Self::findings`] that violate `invariant`.
    pub(super) fn findings_of(&self, view: &View, invariant: Invariant) -> Vec<FindingEntry> {
        let mut log = Vec::new();
        let Conflicts { blocks, states, .. } = self;
        match invariant {
            _ if view.run.is_disabled(invariant) => {}
            Invariant::Fork => self.add_conflict_findings(view, blocks, FindingCode::SafetyFork, "block", &mut log),
            Invariant::AppState => {
                self.add_conflict_findings(view, states, FindingCode::SafetyAppState, "application state", &mut log);
            }
            Invariant::ParentLink => self.add_mismatch_findings(&mut log),
            _ => {}
        }
        log
    }

    fn add_mismatch_findings(&self, log: &mut Vec<FindingEntry>) {
        for link in self.parent_mismatches() {
            let (below, previous) = (&link.below, link.height - 1);
            let expected = format!("parent {below}, as this node reported for height {previous}");
            let observed = format!("parent {}", link.parent);
            let draft = DraftFinding::new(FindingCode::SafetyParentLink, link.since, expected, observed);
            FindingEntry::new(draft.on_node(link.node).at_height(link.height), link.faults.clone()).merge_into(log);
        }
    }

    /// Adds a finding to `log` for each node that disagrees with the majority, or one without a node for a tie that
    /// nothing breaks. `item` is "block" or "application state".
    fn add_conflict_findings(
        &self,
        view: &View,
        table: &AgreementTable,
        code: FindingCode,
        item: &str,
        log: &mut Vec<FindingEntry>,
    ) {
        let conflicts = table
            .conflicts
            .iter()
            .filter(|(_, conflict)| conflict.is_between_nodes());
        // In a tie, suspect the nodes that are in the minority at another height, or that contradict themselves.
        let clear = conflicts.clone().filter(|(_, conflict)| !conflict.is_tied());
        let minorities = clear.flat_map(|(_, conflict)| conflict.split_majority(&BTreeSet::new()).1);
        let mut suspects: BTreeSet<NodeId> = minorities.flat_map(|group| group.members.iter()).collect();
        suspects.extend(self.parent_mismatches().map(|link| link.node));
        for (height, conflict) in conflicts {
            let (majority, others) = conflict.split_majority(&suspects);
            let expected = format!("one {item} per height: {}", self.describe_group(view, majority));
            for group in others {
                let draft = DraftFinding::new(code, conflict.since, &expected, self.describe_group(view, group));
                let blamed = match group.rank(&suspects) < majority.rank(&suspects) {
                    true => select_blamed(view, group).map(Some).collect(),
                    false => vec![None],
                };
                for node in blamed {
                    let faults = conflict.faults.clone().unwrap_or_default();
                    FindingEntry::new(draft.clone().on_node(node).at_height(*height), faults).merge_into(log);
                }
            }
        }
        if let Some(entry) = log.last_mut() {
            entry.repeats += table.overflow;
        }
    }

    fn describe_group(&self, view: &View, group: &Group) -> String {
        let names = group.members.iter().map(|node| view.nodes[node].name().clone());
        let mut text = format!("{} from {}", group.hash, join_list(names));
        text.extend(group.header.as_deref().map(|header| {
            let field = |name: &str, value: &str| (!value.is_empty()).then(|| format!(", {name} {value}"));
            let (parent, time) = (field("parent", &header.parent), field("time", &header.time));
            let fields: String = parent.into_iter().chain(time).collect();
            format!(" (height {}{fields})", header.height)
        }));
        text
    }
}

/// Returns the nodes of a minority that get a finding. A twin is Byzantine on purpose, so it gets one only if the group
/// has no other nodes.
fn select_blamed(view: &View, group: &Group) -> impl Iterator<Item = NodeId> {
    let is_twin = |node: NodeId| view.nodes[node].is_twin();
    let only_twins = group.members.iter().all(is_twin);
    group.members.iter().filter(move |node| only_twins || !is_twin(*node))
}

/// Returns the time at which a conflict is reported even if some nodes have not reported a hash for its height.
fn conflict_deadline(conflict: &Conflict) -> Ms {
    match conflict.is_tied() {
        true => conflict.since + TIED_CONFLICT_WAIT,
        false => conflict.since + CONFLICT_WAIT,
    }
}
