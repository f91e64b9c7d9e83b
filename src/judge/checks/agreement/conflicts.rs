//! Turns the conflicts in the ledger of facts, and broken parent links, into findings: decides which node is wrong,
//! and when enough nodes have reported to say so.

use std::collections::BTreeSet;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Header;
use trialnet_model::{Invariant, Ms, StepId};

use crate::check::CheckId;
use crate::checks::agreement::facts::{Facts, Kind};
use crate::checks::agreement::table::{AgreementTable, Conflict, Group};
use crate::draft::DraftFinding;
use crate::findings::FindingEntry;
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
    faults: Vec<StepId>,
}

/// The broken parent links, and which findings have been announced.
#[derive(Clone, Debug, Default)]
pub(super) struct Disputes {
    mismatches: Vec<ParentMismatch>,
    /// Whether a conflict was observed that [`Facts::take_new`] has not returned as a finding yet.
    changed: bool,
    /// The code and node of each finding that [`Facts::take_new`] has already returned.
    announced: BTreeSet<(String, Option<NodeId>)>,
}

impl Disputes {
    pub(super) const fn mark_changed(&mut self) {
        self.changed = true;
    }

    pub(super) fn forget_parents(&mut self, node: NodeId) {
        self.mismatches.retain(|link| link.node != node);
    }
}

impl Facts {
    /// Whether [`Self::take_new`] has returned a finding.
    pub(crate) fn has_announced(&self) -> bool {
        !self.disputes.announced.is_empty()
    }

    /// Returns the lowest height for which the nodes have reported different values, or a wrong parent.
    pub(super) fn lowest_disputed_height(&self) -> Option<u64> {
        let mut heights: Vec<u64> = self.blocks.conflicts.keys().copied().collect();
        heights.extend(self.states.conflicts.keys());
        heights.extend(self.disputed_txs.values().map(|(_, height)| height));
        heights.extend(self.disputes.mismatches.iter().map(|link| link.height - 1));
        heights.into_iter().min()
    }

    /// Checks that the parent of a `header` is the block that `node` has reported below it.
    pub(super) fn check_parent(&mut self, view: &View, node: NodeId, header: &Header, ledger: &mut Ledger) {
        let Header { height, ref hash, .. } = *header;
        let check = CheckId::Invariant(Invariant::ParentLink);
        // If the block holds evidence, that has a record of its own.
        for invariant in [Invariant::DoubleSign, Invariant::Coverage] {
            ledger.record(view, CheckId::Invariant(invariant), Some(node), Evaluation::Fine);
        }
        // The audit reports a header without a parent, unless it is the first.
        if height < 2 || header.parent.is_empty() || view.run.is_disabled(Invariant::ParentLink) {
            ledger.record(view, check, Some(node), Evaluation::Fine);
            return;
        }
        if header.parent == header.hash {
            let expected = "a parent other than the block itself";
            let draft = DraftFinding::new(
                FindingCode::SafetyParentLink,
                view.run.now(),
                expected,
                format!("block and parent {hash}"),
            );
            ledger.report(view, check, draft.on_node(node).at_height(height));
        }
        // A mismatch is only stored, because a fork at the previous height may yet explain it.
        if let Some(below) = self.blocks.hash_from(node, height - 1)
            && below != header.parent
            && self.disputes.mismatches.len() < MAX_MISMATCHES
        {
            self.disputes.mismatches.push(ParentMismatch {
                node,
                height,
                below: below.to_owned(),
                parent: header.parent.clone(),
                since: view.run.now(),
                faults: view.faults.active_ids(),
            });
            self.disputes.changed = true;
        } else {
            ledger.record(view, check, Some(node), Evaluation::Fine);
        }
    }

    /// Returns the findings about hash conflicts that have not been returned yet, once enough nodes have reported.
    pub(crate) fn take_new(&mut self, view: &View) -> Vec<FindingEntry> {
        if !self.disputes.changed || !self.is_conflict_reportable(view) {
            return Vec::new();
        }
        self.disputes.changed = false;
        let mut entries = self.findings(view);
        // `insert` returns false for a finding that an earlier call has returned.
        let announced = &mut self.disputes.announced;
        entries.retain(|entry| announced.insert((entry.draft.code.to_string(), entry.draft.node)));
        entries
    }

    /// Whether a hash conflict can be reported: every reachable node has sent its hash for the disputed height, or the
    /// wait for those hashes has timed out.
    fn is_conflict_reportable(&self, view: &View) -> bool {
        if view.run.closed().is_some() {
            return true;
        }
        let now = view.run.now();
        // A status response has only the hash, and the header follows. The finding ends the run.
        let awaits_header = conflicts_between_nodes(&self.blocks).next().is_some_and(|fork| {
            fork.groups.iter().any(|group| group.header.is_none()) && now <= fork.since + CONFLICT_WAIT
        });
        for conflict in self.hash_conflicts() {
            if now > conflict_deadline(conflict) || (!awaits_header && have_all_reported(view, conflict)) {
                return true;
            }
        }
        // Different results usually follow from different states, which are read later and say more.
        if conflicts_between_nodes(&self.transactions).any(|conflict| now > conflict_deadline(conflict)) {
            return true;
        }
        // A second report of the previous height shows whether that height is the wrong one.
        self.parent_mismatches()
            .any(|link| now > link.since + CONFLICT_WAIT || self.blocks.reporter_count(link.height - 1) >= 2)
    }

    /// Returns the next time at which a hash conflict is reported even if some nodes' hashes are missing; `None` if no
    /// conflict is waiting to be reported.
    pub(crate) fn deadline(&self, view: &View) -> Option<Ms> {
        if !self.disputes.changed {
            return None;
        }
        let conflicts = self.hash_conflicts().chain(conflicts_between_nodes(&self.transactions));
        let conflicts = conflicts.map(conflict_deadline);
        let links = self.parent_mismatches().map(|link| link.since + CONFLICT_WAIT);
        conflicts.chain(links).filter(|due| *due >= view.run.now()).min()
    }

    fn hash_conflicts(&self) -> impl Iterator<Item = &Conflict> {
        conflicts_between_nodes(&self.blocks).chain(conflicts_between_nodes(&self.states))
    }

    /// Returns the headers whose parent hash is wrong, except where a fork at the previous height explains the
    /// mismatch.
    fn parent_mismatches(&self) -> impl Iterator<Item = &ParentMismatch> {
        self.disputes
            .mismatches
            .iter()
            .filter(|link| !self.blocks.conflicts.contains_key(&(link.height - 1)))
    }

    /// Derives the findings about conflicts between nodes and about wrong parent hashes: one per code and node.
    pub(crate) fn findings(&self, view: &View) -> Vec<FindingEntry> {
        let checks = [
            CheckId::Invariant(Invariant::Fork),
            CheckId::Invariant(Invariant::AppState),
            CheckId::Invariant(Invariant::ParentLink),
            CheckId::TRANSACTIONS,
        ];
        checks
            .into_iter()
            .flat_map(|check| self.findings_of(view, check))
            .collect()
    }

    /// Returns those of [`Self::findings`] that violate `check`.
    pub(crate) fn findings_of(&self, view: &View, check: CheckId) -> Vec<FindingEntry> {
        let mut log = Vec::new();
        match check {
            CheckId::Invariant(invariant) if view.run.is_disabled(invariant) => {}
            CheckId::Invariant(Invariant::Fork) => {
                self.add_conflict_findings(view, &self.blocks, Kind::Block, &mut log)
            }
            CheckId::Invariant(Invariant::AppState) => {
                self.add_conflict_findings(view, &self.states, Kind::State, &mut log);
            }
            CheckId::Invariant(Invariant::ParentLink) => self.add_mismatch_findings(&mut log),
            CheckId::TRANSACTIONS => self.add_conflict_findings(view, &self.transactions, Kind::Transaction, &mut log),
            _ => {}
        }
        log
    }

    fn add_mismatch_findings(&self, log: &mut Vec<FindingEntry>) {
        for link in self.parent_mismatches() {
            let previous = link.height - 1;
            let expected = format!("parent {}, as this node reported for height {previous}", link.below);
            let observed = format!("parent {}", link.parent);
            let draft = DraftFinding::new(FindingCode::SafetyParentLink, link.since, expected, observed);
            FindingEntry::new(draft.on_node(link.node).at_height(link.height), link.faults.clone()).merge_into(log);
        }
    }

    /// Adds a finding to `log` for each node that disagrees with the majority, or one without a node for a tie that
    /// nothing breaks.
    fn add_conflict_findings(&self, view: &View, table: &AgreementTable, kind: Kind, log: &mut Vec<FindingEntry>) {
        let (_, code) = kind.conflict();
        let suspects = self.find_suspects(table);
        let mut disputed = Vec::new();
        for (key, conflict) in &table.conflicts {
            if conflict.is_between_nodes() {
                disputed.push((self.locate(kind, *key), conflict));
            }
        }
        // The first finding stays, and later ones count as its repetitions. Transactions are not keyed by height.
        disputed.sort_by_key(|((height, _), _)| *height);
        for ((height, requirement), conflict) in disputed {
            let (majority, others) = conflict.split_majority(&suspects);
            let expected = format!("{requirement}: {}", self.describe_group(view, majority));
            for group in others {
                let draft = DraftFinding::new(code, conflict.since, &expected, self.describe_group(view, group));
                let blamed = if group.rank(&suspects) < majority.rank(&suspects) {
                    select_blamed(view, group).map(Some).collect()
                } else {
                    vec![None]
                };
                for node in blamed {
                    let faults = conflict.faults.clone().unwrap_or_default();
                    FindingEntry::new(draft.clone().on_node(node).at_height(height), faults).merge_into(log);
                }
            }
        }
        if let Some(entry) = log.last_mut() {
            entry.repeats += table.overflow;
        }
    }

    /// Returns the nodes that lose a tie: those that are in the minority at another height, or contradict themselves.
    fn find_suspects(&self, table: &AgreementTable) -> BTreeSet<NodeId> {
        let mut suspects: BTreeSet<NodeId> = self.parent_mismatches().map(|link| link.node).collect();
        for conflict in conflicts_between_nodes(table) {
            if conflict.is_tied() {
                continue;
            }
            let (_, minorities) = conflict.split_majority(&BTreeSet::new());
            suspects.extend(minorities.iter().flat_map(|group| group.members.iter()));
        }
        suspects
    }

    /// Returns the height of the conflict with this `key`, and what the nodes must agree on.
    fn locate(&self, kind: Kind, key: u64) -> (u64, String) {
        match kind {
            Kind::Block => (key, "one block per height".to_owned()),
            Kind::Transaction if let Some((name, height)) = self.disputed_txs.get(&key) => {
                (*height, format!("one result for {name}"))
            }
            _ => (key, "one application state per height".to_owned()),
        }
    }

    fn describe_group(&self, view: &View, group: &Group) -> String {
        let names = group.members.iter().map(|node| view.nodes[node].name().clone());
        let text = format!("{} from {}", group.hash, join_list(names));
        let Some(header) = &group.header else {
            return text;
        };
        let mut fields = vec![format!("height {}", header.height)];
        for (name, value) in [("parent", &header.parent), ("time", &header.time)] {
            if !value.is_empty() {
                fields.push(format!("{name} {value}"));
            }
        }
        format!("{text} ({})", fields.join(", "))
    }
}

fn conflicts_between_nodes(table: &AgreementTable) -> impl Iterator<Item = &Conflict> {
    table.conflicts.values().filter(|conflict| conflict.is_between_nodes())
}

/// Whether every node that is expected to respond has reported its value for the key of `conflict`.
fn have_all_reported(view: &View, conflict: &Conflict) -> bool {
    let missing = view.nodes.ids_where(|node| {
        view.exemptions().of_rpc(node).is_none() && !conflict.groups.iter().any(|group| group.members.contains(node))
    });
    missing.is_empty()
}

/// Returns the nodes of a minority that get a finding. A node that a fault starts is Byzantine on purpose, so it gets
/// one only if the group has no other nodes.
fn select_blamed(view: &View, group: &Group) -> impl Iterator<Item = NodeId> {
    let blames_all = group.members.iter().all(|node| view.nodes[node].is_started_by_fault());
    group
        .members
        .iter()
        .filter(move |node| blames_all || !view.nodes[*node].is_started_by_fault())
}

/// Returns the time at which a conflict is reported even if some nodes have not reported a hash for its height.
fn conflict_deadline(conflict: &Conflict) -> Ms {
    let wait = if conflict.is_tied() {
        TIED_CONFLICT_WAIT
    } else {
        CONFLICT_WAIT
    };
    conflict.since + wait
}
