//! `fork`, `parent-link`, `hash-change`, `app-state` and `double-sign`: the invariants about final blocks.
//!
//! `conflicts` compares the hashes that the nodes report. `audit` decides whether they have reported enough of them.

mod audit;
mod conflicts;
pub(crate) mod saved;
mod skipped;
pub(crate) mod table;

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::{AuditRequest, Header, Phase, Query, Record};
use trialnet_model::verdict::Coverage;
use trialnet_model::{Invariant, Ms};

use crate::check::{Check, CheckId};
use crate::checks::agreement::audit::{Audit, first_height};
use crate::checks::agreement::conflicts::Conflicts;
use crate::declared_failures::DeclaredFailure;
use crate::findings::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::change::Change;
use crate::view::nodes::NodeId;

/// The most blocks of one node that wait for finality. The audit reads those that are dropped.
const MAX_PENDING: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Agreement {
    pub(crate) conflicts: Conflicts,
    audit: Audit,
    /// By node: the last reported header of each height that is not final yet.
    pending_headers: BTreeMap<NodeId, BTreeMap<u64, Header>>,
    /// By node: the last reported application state hash of each height that is not final yet.
    pending_states: BTreeMap<NodeId, BTreeMap<u64, String>>,
    /// The nodes whose hashes differ as a step has declared, each with the time at which that step ended. Their reports
    /// are ignored until they have been restarted and commit blocks again, or until the audit.
    diverged: BTreeMap<NodeId, Ms>,
}

impl Check for Agreement {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        if *record == Record::Phase(Phase::Auditing) {
            self.diverged.clear();
            self.audit.begin(view);
        }
        if let (Some(Change::DoubleSign(node, evidence)), Record::DoubleSign { signed_height, .. }) =
            (&view.change, record)
        {
            // An unknown key may belong to any node.
            let suspects = view.nodes.ids_where(|node_id| node.is_none_or(|node| node == node_id));
            let exempt = suspects
                .iter()
                .find_map(|node_id| Some((*node_id, view.exemptions().of_double_sign(*node_id)?)));
            let check = CheckId::Invariant(Invariant::DoubleSign);
            if let Some((node_id, exemption)) = exempt {
                ledger.record(view, check, Some(node_id), Evaluation::Exempt(exemption));
            } else {
                let expected = "no double sign, as no step duplicates the validator's key or resets its signing state";
                let draft = DraftFinding::new(FindingCode::SafetyDoubleSign, view.run.now(), expected, evidence);
                ledger.report(view, check, draft.on_node(*node).at_height(*signed_height));
            }
        }
        let Some(node_id) = view.nodes.observed_node(record) else {
            return;
        };
        if let Some(since) = self.diverged.get(&node_id) {
            let (started, grew) = (
                view.nodes[node_id].process().started_at(),
                view.nodes[node_id].polls().grew(),
            );
            if started < *since || grew <= started {
                return;
            }
            self.diverged.remove(&node_id);
        }
        // A node that syncs from a snapshot may report heights whose blocks it never stores.
        let divergence = view.exemptions().of_divergence(node_id);
        if divergence.is_none()
            && view
                .new_sample()
                .is_some_and(|(_, sample)| view.chain.lag(&view.run, sample) <= view.run.plan().invariants.max_lag)
        {
            self.audit.mark_tip(view, node_id);
        }
        match record {
            // Without instant finality, the tip's hash may still change.
            Record::Sample(sample)
                if view.chain.finality_depth() == 0
                    && sample.finalized.is_none()
                    && sample.height > 0
                    && !sample.hash.is_empty() =>
            {
                self.conflicts
                    .compare_hash(view, node_id, (sample.height, &sample.hash), None, ledger);
            }
            Record::Headers { headers, .. } => {
                let headers = headers.iter().filter(|header| header.height > 0);
                self.pending_headers
                    .entry(node_id)
                    .or_default()
                    .extend(headers.map(|header| (header.height, header.clone())));
            }
            Record::AppState { height, hash, .. } => {
                self.pending_states
                    .entry(node_id)
                    .or_default()
                    .insert(*height, hash.clone());
            }
            // The node may replace the blocks that it has lost. A conflict from before the kill must stand.
            Record::ForcedKill { .. } if self.conflicts.lowest_disputed_height().is_none() => {
                self.conflicts.forget(node_id, 0, FindingCode::SafetyHashChange);
                self.pending_headers.remove(&node_id);
                self.pending_states.remove(&node_id);
            }
            Record::Pruned { query, below, .. } => self.audit.mark_pruned(node_id, *query, *below),
            Record::Reorg { height, .. } => {
                self.pending_headers.entry(node_id).or_default().split_off(height);
                self.pending_states.entry(node_id).or_default().split_off(height);
            }
            _ => {}
        }
        // The nodes have had their time to converge when the audit begins.
        let is_audited = || view.run.auditing().is_some() && view.faults.why_left_down(&view.nodes, node_id).is_none();
        if let Some(exemption) = divergence.filter(|_| !is_audited()) {
            // The other invariants only wait, but a block that is replaced meanwhile is never compared.
            ledger.record(
                view,
                CheckId::Invariant(Invariant::HashChange),
                Some(node_id),
                Evaluation::Exempt(exemption),
            );
            return;
        }
        while let Some((height, header)) = pop_final(view, node_id, &mut self.pending_headers) {
            self.conflicts
                .compare_hash(view, node_id, (height, &header.hash), Some(&header), ledger);
            self.audit.mark_header_read(view, node_id, &header);
            self.audit.skipped.add(node_id, &header, &self.conflicts.blocks);
            saved::compare(view, node_id, Query::Headers, (height, &header.hash), ledger);
        }
        while let Some((height, hash)) = pop_final(view, node_id, &mut self.pending_states) {
            self.conflicts.compare_state(view, node_id, height, &hash, ledger);
            self.audit.mark_read(node_id, Query::AppState, height);
            saved::compare(view, node_id, Query::AppState, (height, &hash), ledger);
        }
    }

    fn deadlines(&self, view: &View, _: &Ledger) -> Vec<Ms> {
        self.conflicts.deadline(view).into_iter().collect()
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let invariants = [
            Invariant::Fork,
            Invariant::ParentLink,
            Invariant::HashChange,
            Invariant::AppState,
            Invariant::DoubleSign,
            Invariant::Coverage,
        ];
        let network = &view.run.plan().network;
        let is_alone = view.nodes.chain_nodes().iter().filter(|node| node.started()).count() < 2;
        let list = |invariant| {
            let check = CheckId::Invariant(invariant);
            let obligations = match invariant {
                Invariant::DoubleSign if !network.commits_evidence => {
                    Obligations::waived(check, "this chain has no evidence query")
                }
                Invariant::DoubleSign if network.has_external_validators() => {
                    Obligations::waived(check, "the validators are external")
                }
                Invariant::Fork | Invariant::AppState if is_alone => {
                    Obligations::waived(check, "the network has only one node")
                }
                _ => self.audit.obligations(view, &self.conflicts, invariant),
            };
            // Which node a conflict is blamed on can change with later reports, so the ledger does not store it.
            obligations.with_findings(self.conflicts.findings_of(view, invariant).iter())
        };
        invariants.map(list).into()
    }
}

impl Agreement {
    /// Discards what the failed nodes have reported from the first disputed height on. They must report those heights
    /// again.
    pub(crate) fn await_repair(&mut self, view: &View, failure: &DeclaredFailure) {
        let Some(height) = self.conflicts.lowest_disputed_height() else {
            return;
        };
        for &node in &failure.nodes {
            self.conflicts.forget(node, height, failure.code);
            self.audit.mark_unread(node, height);
            self.pending_headers.remove(&node);
            self.pending_states.remove(&node);
            self.diverged.insert(node, view.run.now());
        }
    }

    pub(crate) fn audit_requests(&self, view: &View) -> Vec<AuditRequest> {
        self.audit.requests(view, &self.conflicts)
    }

    /// Counts the heights that two nodes have reported, and those of the steps that they have not.
    pub(crate) fn coverage(&self, view: &View) -> Coverage {
        // Headers are fetched with a delay, so an aborted run does not miss those of its last two seconds.
        let end = view.run.closed().unwrap_or(view.run.now()).since(Ms::secs(2));
        let reached = view
            .settle
            .goal()
            .or(view.run.ready().map(|_| view.chain.quorum_height_at(end)))
            .unwrap_or(0);
        let goal = reached.min(
            view.chain
                .final_height(view.nodes.limit_to_finalized(view.chain.quorum_height())),
        );
        let blocks = &self.conflicts.blocks;
        let holes = match first_height(view) {
            first if first <= goal => {
                let uncompared = goal - first + 1 - blocks.count_compared(first..=goal);
                uncompared.saturating_sub(self.audit.skipped.count(first, goal))
            }
            _ => 0,
        };
        let compared = blocks.count_compared(..=view.settle.goal().map_or(u64::MAX, |_| goal));
        Coverage {
            compared,
            total: compared.saturating_add(holes),
            app_states: self.conflicts.states.count_compared(..),
        }
    }
}

/// Removes and returns the lowest of the pending reports of `node`, if its block is final on that node.
fn pop_final<T>(view: &View, node: NodeId, pending: &mut BTreeMap<NodeId, BTreeMap<u64, T>>) -> Option<(u64, T)> {
    let reports = pending.get_mut(&node)?;
    if view.chain.is_final(&view.nodes, node, *reports.first_key_value()?.0) {
        return reports.pop_first();
    }
    while reports.len() > MAX_PENDING {
        reports.pop_last();
    }
    None
}
