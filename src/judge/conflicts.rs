//! Reports forks, diverging application states, and nodes that contradict their own earlier reports.

use std::collections::BTreeSet;

use trialnet_model::record::Header;
use trialnet_model::{Invariant, Ms};

use crate::Judge;
use crate::agreement::{AgreementTable, Conflict, Group, HashMatch};
use crate::findings::{DraftFinding, FindingEntry, FindingLog};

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
    node: usize,
    height: u64,
    /// The hash that the node reported for the previous height.
    below: String,
    parent: String,
    since: Ms,
    faults: Vec<String>,
}

/// The block and application state hashes that the nodes reported, and the conflicts between them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Agreement {
    pub(crate) blocks: AgreementTable,
    pub(crate) states: AgreementTable,
    mismatches: Vec<ParentMismatch>,
    /// Whether a conflicting hash was observed that `Judge::feed` has not returned as a finding yet.
    changed: bool,
    /// The code and node of each finding that [`Judge::feed`] has already returned.
    announced: BTreeSet<(String, Option<usize>)>,
}

impl Judge {
    /// Checks the block hash that node `i` reported for `height` against the other nodes and the node's earlier
    /// reports.
    pub(crate) fn compare_hash(&mut self, i: usize, height: u64, hash: &str, header: Option<&Header>) {
        let result = self.agreement.blocks.insert(i, height, hash, header, self.now);
        self.track_conflict(&result);
        if let HashMatch::Changed { previous } = result
            && !self.is_disabled(Invariant::HashChange)
        {
            let expected = format!("hash {previous}, as this node reported before");
            let observed = format!("hash {hash}");
            let draft = DraftFinding::new("safety/hash-change", self.now, expected, observed);
            self.add_finding(draft.on_node(i).at_height(height));
        }
        let Some(header) = header else { return };
        if height < 2 || header.parent.is_empty() || self.is_disabled(Invariant::ParentLink) {
            return;
        }
        if let Some(below) = self.agreement.blocks.hash_from(i, height - 1)
            && below != header.parent
            && self.agreement.mismatches.len() < MAX_MISMATCHES
        {
            self.agreement.mismatches.push(ParentMismatch {
                node: i,
                height,
                below: below.to_owned(),
                parent: header.parent.clone(),
                since: self.now,
                faults: self.active_fault_ids(),
            });
            self.agreement.changed = true;
        }
    }

    /// Compares the application hash that node `i` reported after a height with those of the other nodes.
    pub(crate) fn compare_state(&mut self, i: usize, height: u64, hash: &str) {
        let result = self.agreement.states.insert(i, height, hash, None, self.now);
        self.track_conflict(&result);
    }

    /// Unless `result` is a match, marks a hash conflict as waiting to be reported and notes which faults are active.
    fn track_conflict(&mut self, result: &HashMatch) {
        if *result == HashMatch::Agrees {
            return;
        }
        self.agreement.changed = true;
        let faults = self.active_fault_ids();
        let Agreement { blocks, states, .. } = &mut self.agreement;
        for conflict in blocks.conflicts.values_mut().chain(states.conflicts.values_mut()) {
            conflict.faults.get_or_insert_with(|| faults.clone());
        }
    }

    /// Returns the findings about hash conflicts that have not been returned yet, once enough nodes have reported.
    pub(crate) fn take_new_conflicts(&mut self) -> Vec<FindingEntry> {
        if !self.agreement.changed || !self.is_conflict_reportable() {
            return Vec::new();
        }
        self.agreement.changed = false;
        let mut entries = self.conflict_findings();
        let announced = &mut self.agreement.announced;
        entries.retain(|entry| announced.insert((entry.draft.code.to_string(), entry.draft.node)));
        entries
    }

    /// Whether a hash conflict can be reported: every reachable node has sent its hash for the disputed height, or the
    /// wait for those hashes has timed out.
    fn is_conflict_reportable(&self) -> bool {
        let is_missing = |i: usize, conflict: &Conflict| {
            !self.is_rpc_excused(i) && !conflict.groups.iter().any(|group| group.members.contains(i))
        };
        let all_reported = |conflict: &Conflict| !(0..self.chain_nodes().len()).any(|i| is_missing(i, conflict));
        // A status response has only the hash, and the header follows. The finding ends the run.
        let lacks_header = |conflict: &Conflict| conflict.groups.iter().any(|group| group.header.is_none());
        let mut forks = self
            .agreement
            .blocks
            .conflicts
            .values()
            .filter(|conflict| conflict.is_between_nodes());
        let awaits_header = forks
            .next()
            .is_some_and(|first| lacks_header(first) && self.now <= first.since + CONFLICT_WAIT);
        let is_due =
            |conflict: &Conflict| self.now > conflict_deadline(conflict) || all_reported(conflict) && !awaits_header;
        // A second report of the previous height shows whether that height is the wrong one.
        let is_decided = |link: &ParentMismatch| {
            self.now > link.since + CONFLICT_WAIT || self.agreement.blocks.reporter_count(link.height - 1) >= 2
        };
        self.conflicts().any(is_due) || self.parent_mismatches().any(is_decided)
    }

    /// Returns the next time at which a hash conflict is reported even if some nodes' hashes are missing; `None` if no
    /// conflict is waiting to be reported.
    pub(crate) fn conflict_due(&self) -> Option<Ms> {
        let conflicts = self.conflicts().map(conflict_deadline);
        let links = self.parent_mismatches().map(|link| link.since + CONFLICT_WAIT);
        let due = conflicts.chain(links).filter(|due| *due >= self.now).min();
        due.filter(|_| self.agreement.changed)
    }

    fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        let tables = [&self.agreement.blocks, &self.agreement.states].into_iter();
        let conflicts = tables.flat_map(|table| table.conflicts.values());
        conflicts.filter(|conflict| conflict.is_between_nodes())
    }

    /// Returns the headers whose parent hash is wrong, except where a fork at the previous height explains the
    /// mismatch.
    fn parent_mismatches(&self) -> impl Iterator<Item = &ParentMismatch> {
        let undisputed = |link: &&ParentMismatch| !self.agreement.blocks.conflicts.contains_key(&(link.height - 1));
        self.agreement.mismatches.iter().filter(undisputed)
    }

    /// Derives the findings about forks, diverging application states and wrong parent hashes: one per code and node.
    pub(crate) fn conflict_findings(&self) -> Vec<FindingEntry> {
        let mut log = FindingLog::default();
        let Agreement { blocks, states, .. } = &self.agreement;
        if !self.is_disabled(Invariant::Fork) {
            self.add_conflict_findings(blocks, "safety/fork", "block", &mut log);
        }
        if !self.is_disabled(Invariant::AppState) {
            self.add_conflict_findings(states, "safety/app-state", "application state", &mut log);
        }
        for link in self.parent_mismatches() {
            let (below, previous) = (&link.below, link.height - 1);
            let expected = format!("parent {below}, as this node reported for height {previous}");
            let observed = format!("parent {}", link.parent);
            let draft = DraftFinding::new("safety/parent-link", link.since, expected, observed);
            log.add(draft.on_node(link.node).at_height(link.height), link.faults.clone());
        }
        log.entries
    }

    /// Adds a finding to `log` for each node that disagrees with the majority. `item` is "block" or "application
    /// state".
    fn add_conflict_findings(&self, table: &AgreementTable, code: &'static str, item: &str, log: &mut FindingLog) {
        let conflicts = table
            .conflicts
            .iter()
            .filter(|(_, conflict)| conflict.is_between_nodes());
        // In a tie, suspect the nodes that are in the minority at another height, or that contradict themselves.
        let clear = conflicts.clone().filter(|(_, conflict)| !conflict.is_tied());
        let minorities = clear.flat_map(|(_, conflict)| conflict.split_majority(&BTreeSet::new()).1);
        let mut suspects: BTreeSet<usize> = minorities.flat_map(|group| group.members.iter()).collect();
        suspects.extend(self.parent_mismatches().map(|link| link.node));
        for (height, conflict) in conflicts {
            let (majority, others) = conflict.split_majority(&suspects);
            let expected = format!("one {item} per height: {}", self.describe_group(majority));
            for group in others {
                let draft = DraftFinding::new(code, conflict.since, &expected, self.describe_group(group));
                // A twin is Byzantine on purpose, so the finding is about the other nodes, if there are any.
                let only_twins = group.members.iter().all(|node| self.plan.is_twin(node));
                for node in group
                    .members
                    .iter()
                    .filter(|node| only_twins || !self.plan.is_twin(*node))
                {
                    let faults = conflict.faults.clone().unwrap_or_default();
                    log.add(draft.clone().on_node(node).at_height(*height), faults);
                }
            }
        }
        if let Some(entry) = log.entries.last_mut() {
            entry.repeats += table.overflow;
        }
    }

    fn describe_group(&self, group: &Group) -> String {
        let mut text = format!("{} from {}", group.hash, self.nodes[group.first].name);
        let others = group.members.len().saturating_sub(1);
        text.extend((others > 0).then(|| format!(" and {others} more")));
        text.extend(group.header.as_deref().map(|header| {
            let field = |name: &str, value: &str| (!value.is_empty()).then(|| format!(", {name} {value}"));
            let (parent, time) = (field("parent", &header.parent), field("time", &header.time));
            let fields: String = parent.into_iter().chain(time).collect();
            format!(" (height {}{fields})", header.height)
        }));
        text
    }
}

/// Returns the time at which a conflict is reported even if some nodes have not reported a hash for its height.
fn conflict_deadline(conflict: &Conflict) -> Ms {
    match conflict.is_tied() {
        true => conflict.since + TIED_CONFLICT_WAIT,
        false => conflict.since + CONFLICT_WAIT,
    }
}
