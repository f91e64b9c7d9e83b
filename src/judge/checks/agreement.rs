//! `fork`, `parent-link`, `hash-change`, `app-state` and `double-sign`: the invariants about final blocks.
//!
//! This module decides which readings are final, and passes those to the ledger of `facts`, which compares them.
//! `audit` decides whether the nodes have reported enough of them.

mod audit;
mod conflicts;
mod facts;
mod history;
pub(crate) mod saved;
mod skipped;
pub(crate) mod table;
mod versions;

use std::collections::BTreeMap;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::tx::TxResult;
use trialnet_model::record::{AuditRequest, Header, NodeEvent, Phase, Query, Record, TxEvent};
use trialnet_model::verdict::Coverage;
use trialnet_model::{Invariant, Ms, NodeName};

use crate::check::{Check, CheckId};
use crate::checks::agreement::audit::{Audit, first_height};
use crate::checks::agreement::facts::{Fact, Facts};
use crate::checks::agreement::versions::Versions;
use crate::declared_failures::DeclaredFailure;
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::Obligations;
use crate::view::View;
use crate::view::change::Change;
use crate::view::nodes::NodeId;

/// The most blocks of one node that wait for finality. The audit reads those that are dropped.
const MAX_PENDING: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Agreement {
    pub(crate) facts: Facts,
    versions: Versions,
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
        check_double_sign(view, record, ledger);
        self.versions.observe(view, record, &mut self.facts, ledger);
        let Some(node) = find_reporter(view, record) else {
            return;
        };
        if self.awaits_repair(view, node) {
            return;
        }
        let divergence = view.exemptions().of_divergence(node);
        // A node that syncs from a snapshot may report heights whose blocks it never stores.
        if let Some((_, sample)) = view.new_sample()
            && divergence.is_none()
            && view.chain.lag(&view.run, sample) <= view.run.plan().invariants.max_lag
        {
            self.audit.mark_tip(view, node);
        }
        self.store_reading(view, node, record, ledger);
        // The nodes have had their time to converge when the audit begins.
        if let Some(exemption) = divergence
            && !is_audited(view, node)
        {
            // The other invariants only wait, but a block that is replaced meanwhile is never compared.
            let check = CheckId::Invariant(Invariant::HashChange);
            ledger.record(view, check, Some(node), Evaluation::Exempt(exemption));
            return;
        }
        self.add_tx_results(view, node, record, ledger);
        self.add_final_readings(view, node, ledger);
    }

    fn deadlines(&self, view: &View, _: &Ledger) -> Vec<Ms> {
        self.facts.deadline(view).into_iter().collect()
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
        invariants.map(|invariant| self.obligations_of(view, invariant)).into()
    }
}

impl Agreement {
    fn obligations_of(&self, view: &View, invariant: Invariant) -> Obligations {
        let check = CheckId::Invariant(invariant);
        let network = &view.run.plan().network;
        let is_alone = view.nodes.chain_nodes().iter().filter(|node| node.started()).count() < 2;
        match invariant {
            Invariant::DoubleSign if !network.commits_evidence => {
                Obligations::waived(check, "this chain has no evidence query")
            }
            Invariant::DoubleSign if network.has_external_validators() => {
                Obligations::waived(check, "the validators are external")
            }
            Invariant::Fork | Invariant::AppState if is_alone => {
                Obligations::waived(check, "the network has only one node")
            }
            _ => self.audit.obligations(view, &self.facts, invariant),
        }
    }

    /// Whether the reports of `node` are still ignored after a declared failure.
    fn awaits_repair(&mut self, view: &View, node: NodeId) -> bool {
        let Some(since) = self.diverged.get(&node) else {
            return false;
        };
        let started = view.nodes[node].process().started_at();
        let was_restarted = started >= *since;
        let has_progressed = view.nodes[node].polls().grew() > started;
        if !was_restarted || !has_progressed {
            return true;
        }
        self.diverged.remove(&node);
        false
    }

    /// Applies a record about the blocks or states of `node`. Those that may not be final wait until they are.
    fn store_reading(&mut self, view: &View, node: NodeId, record: &Record, ledger: &mut Ledger) {
        match record {
            // Without instant finality, the tip's hash may still change.
            Record::Sample(sample)
                if view.chain.finality_depth() == 0
                    && sample.finalized.is_none()
                    && sample.height > 0
                    && !sample.hash.is_empty() =>
            {
                let tip = Fact::block(sample.height, &sample.hash, None);
                self.facts.add(view, node, tip, ledger);
            }
            Record::Headers { headers, .. } => {
                let pending = self.pending_headers.entry(node).or_default();
                for header in headers.iter().filter(|header| header.height > 0) {
                    pending.insert(header.height, header.clone());
                }
            }
            Record::AppState { height, hash, .. } => {
                let pending = self.pending_states.entry(node).or_default();
                pending.insert(*height, hash.clone());
            }
            Record::ForcedKill { .. } => {
                self.on_data_changed(node);
                // The node may replace the blocks that it has lost. A conflict from before the kill must stand.
                if self.facts.lowest_disputed_height().is_none() {
                    self.facts.forget(node, 0, FindingCode::SafetyHashChange);
                }
            }
            Record::Node {
                event: NodeEvent::Wiped | NodeEvent::Damaged { .. },
                ..
            } => self.on_data_changed(node),
            Record::Node {
                event: NodeEvent::Exited { .. },
                ..
            } => self.audit.mark_exit(view, node),
            Record::RpcFailure { .. } if view.exemptions().of_rpc(node).is_some() => self.audit.mark_interrupted(node),
            Record::Pruned {
                query, below, answer, ..
            } => self.audit.mark_pruned(view, (node, *query), *below, answer),
            Record::BlocksAbsent { heights, detail, .. } => {
                if let Some(draft) = self.audit.mark_absent(view, node, heights, detail) {
                    ledger.report(view, CheckId::Invariant(Invariant::Coverage), draft);
                }
            }
            Record::Reorg { height, .. } => {
                // Drop the readings of the abandoned branch, which begins at `height`.
                self.pending_headers.entry(node).or_default().split_off(height);
                self.pending_states.entry(node).or_default().split_off(height);
            }
            _ => {}
        }
    }

    /// The readings that were not final belong to data that is gone.
    fn on_data_changed(&mut self, node: NodeId) {
        self.audit.mark_data_changed(node);
        self.pending_headers.remove(&node);
        self.pending_states.remove(&node);
    }

    /// Compares the transaction results in `record`. The engine records only final ones.
    fn add_tx_results(&mut self, view: &View, node: NodeId, record: &Record, ledger: &mut Ledger) {
        match record {
            Record::TxResults { id, results, .. } => {
                for result in results {
                    self.facts.add_tx(view, node, id, result, ledger);
                }
            }
            Record::Tx {
                id,
                event: TxEvent::Committed { height, code, .. },
            } => {
                let result = TxResult {
                    hash: view.txs.by_id()[id].hash().to_owned(),
                    height: *height,
                    code: *code,
                };
                self.facts.add_tx(view, node, id, &result, ledger);
            }
            _ => {}
        }
    }

    /// Compares the headers and states of `node` that have become final.
    fn add_final_readings(&mut self, view: &View, node: NodeId, ledger: &mut Ledger) {
        while let Some((height, header)) = pop_final(view, node, &mut self.pending_headers) {
            let block = Fact::block(height, &header.hash, Some(&header));
            self.facts.add(view, node, block, ledger);
            self.facts.check_parent(view, node, &header, ledger);
            self.audit.mark_header_read(view, node, &header);
            self.audit.skipped.add(node, &header, &self.facts.blocks);
            saved::compare(view, node, Query::Headers, (height, &header.hash), ledger);
        }
        while let Some((height, hash)) = pop_final(view, node, &mut self.pending_states) {
            self.facts.add(view, node, Fact::state(height, &hash), ledger);
            self.audit.mark_read(node, Query::AppState, height);
            saved::compare(view, node, Query::AppState, (height, &hash), ledger);
        }
    }

    pub(crate) fn requests_before_stop(&self, view: &View, node: NodeId, head: u64) -> Vec<AuditRequest> {
        self.audit.requests_before_stop(view, node, head)
    }

    pub(crate) fn lacks_blocks(&self, node: NodeId) -> bool {
        self.audit.lacks_blocks(node)
    }

    /// Returns the version that each node runs now; empty if no node was upgraded.
    pub(crate) fn current_versions(&self, view: &View) -> BTreeMap<NodeName, String> {
        let mut versions = view.upgrades.current_versions(&view.nodes);
        versions.extend(self.versions.list_deviations(view));
        versions
    }

    /// Discards what the failed nodes have reported from the first disputed height on. They must report those heights
    /// again.
    pub(crate) fn await_repair(&mut self, view: &View, failure: &DeclaredFailure) {
        let Some(height) = self.facts.lowest_disputed_height() else {
            return;
        };
        for &node in &failure.nodes {
            self.facts.forget(node, height, failure.code);
            self.audit.mark_unread(node, height);
            self.pending_headers.remove(&node);
            self.pending_states.remove(&node);
            self.diverged.insert(node, view.run.now());
        }
    }

    pub(crate) fn audit_requests(&self, view: &View) -> Vec<AuditRequest> {
        self.audit.requests(view, &self.facts)
    }

    /// Counts the heights that two nodes have reported, and those of the steps that they have not.
    pub(crate) fn coverage(&self, view: &View) -> Coverage {
        // Headers are fetched with a delay, so an aborted run does not miss those of its last two seconds.
        let end = view.run.closed().unwrap_or(view.run.now()).since(Ms::secs(2));
        let reached = match view.settle.goal() {
            Some(goal) => goal,
            None if view.run.ready().is_some() => view.chain.quorum_height_at(end),
            None => 0,
        };
        let finalized = view.nodes.limit_to_finalized(view.chain.quorum_height());
        let goal = reached.min(view.chain.final_height(finalized));
        let first = first_height(view);
        let blocks = &self.facts.blocks;
        let mut holes = 0;
        if first <= goal {
            let uncompared = goal - first + 1 - blocks.count_compared(first..=goal);
            // A height without a block has nothing to compare.
            holes = uncompared.saturating_sub(self.audit.skipped.count(first, goal));
        }
        // If the steps have ended, the blocks that follow them do not count.
        let last = if view.settle.goal().is_some() { goal } else { u64::MAX };
        let compared = blocks.count_compared(..=last);
        Coverage {
            compared,
            total: compared.saturating_add(holes),
            app_states: self.facts.states.count_compared(..),
        }
    }
}

/// Whether the audit has begun, and covers `node`.
fn is_audited(view: &View, node: NodeId) -> bool {
    view.run.auditing().is_some() && view.faults.why_left_down(&view.nodes, node).is_none()
}

/// Returns the node whose report `record` holds, if any.
fn find_reporter(view: &View, record: &Record) -> Option<NodeId> {
    match record {
        Record::Tx {
            event: TxEvent::Committed { node, .. },
            ..
        } => view.nodes.id_of(node),
        _ => view.nodes.observed_node(record),
    }
}

/// If `record` is the first evidence against a validator, reports it unless a step accounts for it.
fn check_double_sign(view: &View, record: &Record, ledger: &mut Ledger) {
    let Some(Change::DoubleSign(signer, evidence)) = &view.change else {
        return;
    };
    let Record::DoubleSign { signed_height, .. } = record else {
        return;
    };
    let check = CheckId::Invariant(Invariant::DoubleSign);
    // An unknown key may belong to any node.
    for suspect in view.nodes.ids_where(|node| signer.is_none_or(|signer| signer == node)) {
        if let Some(exemption) = view.exemptions().of_double_sign(suspect) {
            ledger.record(view, check, Some(suspect), Evaluation::Exempt(exemption));
            return;
        }
    }
    let expected = "no double sign, as no step duplicates the validator's key or resets its signing state";
    let draft = DraftFinding::new(FindingCode::SafetyDoubleSign, view.run.now(), expected, evidence);
    ledger.report(view, check, draft.on_node(*signer).at_height(*signed_height));
}

/// Removes and returns the lowest of the pending reports of `node`, if its block is final on that node.
fn pop_final<T>(view: &View, node: NodeId, pending: &mut BTreeMap<NodeId, BTreeMap<u64, T>>) -> Option<(u64, T)> {
    let reports = pending.get_mut(&node)?;
    let (&lowest, _) = reports.first_key_value()?;
    if view.chain.is_final(&view.nodes, node, lowest) {
        return reports.pop_first();
    }
    // Finality may stall for good. Keep the reports that will become final first.
    while reports.len() > MAX_PENDING {
        reports.pop_last();
    }
    None
}
