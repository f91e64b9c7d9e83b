//! `transactions`: every node keeps a committed transaction. The ledger of facts compares its results.

use std::collections::BTreeSet;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::{Action, Condition, StepId};

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, each_node};
use crate::view::View;
use crate::view::change::Change;
use crate::view::nodes::NodeId;

#[derive(Clone, Debug, Default)]
pub(super) struct Transactions {
    /// The transactions of `tx` steps that a node has confirmed in the closing audit, as (step ID, node).
    audited: BTreeSet<(StepId, NodeId)>,
    /// The nodes that have confirmed any commit in the audit.
    confirming: BTreeSet<NodeId>,
    /// The number of commits that were looked up again and found.
    confirmed: u64,
    /// The number of commits that a node had pruned, or dropped from its index.
    pruned: u64,
    /// The lookups of the audit that were not answered.
    unanswered: Vec<DraftFinding>,
}

impl Check for Transactions {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        match record {
            Record::Tx { id, .. } => {
                if let Some(Change::TxLost(node_id, height)) = view.change {
                    let expected = format!("transaction \"{id}\" stays committed at height {height}");
                    let draft = DraftFinding::new(
                        FindingCode::SafetyTxLost,
                        view.run.now(),
                        expected,
                        "the node no longer has the transaction",
                    );
                    ledger.report(view, CheckId::TRANSACTIONS, draft.on_node(node_id).at_height(height));
                }
                // Every node reports the same failure, which is no repetition.
                if let Some(draft) = find_failure(view, id)
                    && !ledger.findings().has_same(&draft)
                {
                    ledger.report_on_run(view, draft);
                }
            }
            Record::CommitsRechecked {
                id,
                node,
                confirmed,
                lost,
                pruned,
                unanswered,
            } => {
                let Some(node_id) = view.nodes.id_of(node) else { return };
                self.audited.insert((id.clone(), node_id));
                self.confirmed = self.confirmed.saturating_add(*confirmed);
                self.pruned = self.pruned.saturating_add(*pruned);
                let data = view.nodes[node_id].data();
                // A node need not have the transactions of the heights that a step has removed.
                let lost: Vec<_> = lost.iter().filter(|(_, height)| !data.is_withdrawn(*height)).collect();
                if let Some((hash, height)) = lost.first() {
                    let expected = format!("transaction {hash} of \"{id}\" stays committed at height {height}");
                    let observed = format!("the node no longer has it there, and has lost {} in total", lost.len());
                    let draft = DraftFinding::new(FindingCode::SafetyTxLost, view.run.now(), expected, observed);
                    ledger.report(view, CheckId::TRANSACTIONS, draft.on_node(node_id).at_height(*height));
                } else if *unanswered > 0 && (*confirmed > 0 || !data.is_withdrawn(0)) {
                    self.unanswered.push(unanswered_draft(view, id, node_id, *unanswered));
                } else if *confirmed > 0 {
                    ledger.record(view, CheckId::TRANSACTIONS, Some(node_id), Evaluation::Fine);
                    self.confirming.insert(node_id);
                }
            }
            _ => {}
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        if self.audited.is_empty() && view.txs.by_id().values().all(|tx| tx.committed().is_empty()) {
            return Vec::new();
        }
        let mut extent = format!("{} looked up again", trialnet_model::count(self.confirmed, "commit"));
        if self.pruned > 0 {
            extent = format!("{extent} ({} more pruned or no longer indexed)", self.pruned);
        }
        let mut obligations = each_node(view, |node| self.obligation_of(view, node));
        // The transactions of a load are looked up only on the nodes that they were sent to.
        obligations.retain(|(node, _)| node.is_some_and(|node| self.has_commits(view, node)));
        vec![Obligations::new(CheckId::TRANSACTIONS, obligations).with_extent(extent)]
    }
}

impl Transactions {
    /// Whether `node` has reported any commit, or was asked for one in the audit.
    fn has_commits(&self, view: &View, node: NodeId) -> bool {
        self.audited.iter().any(|(_, audited)| *audited == node)
            || view.txs.by_id().values().any(|tx| tx.committed().contains_key(&node))
    }

    fn obligation_of(&self, view: &View, node: NodeId) -> Obligation {
        if let Some(reason) = view.faults.why_left_down(&view.nodes, node) {
            return Obligation::Waived(reason);
        }
        if view.run.auditing().is_none() {
            return Obligation::Unchecked(None);
        }
        if let Some(draft) = self.unanswered.iter().find(|draft| draft.node == Some(node)) {
            return Obligation::unchecked(draft.clone());
        }
        for (id, tx) in view.txs.by_id() {
            if tx.committed().contains_key(&node) && !self.audited.contains(&(id.clone(), node)) {
                return Obligation::unchecked(unanswered_draft(view, id, node, 1));
            }
        }
        if self.confirming.contains(&node) {
            Obligation::Evaluated
        } else if view.nodes[node].data().has_withdrawn() {
            Obligation::waived("a step has removed its data")
        } else if self.pruned > 0 {
            Obligation::waived("the node has pruned the transactions, or no longer indexes them")
        } else {
            Obligation::Evaluated
        }
    }
}

fn unanswered_draft(view: &View, id: &StepId, node: NodeId, count: u64) -> DraftFinding {
    let expected = format!("a second lookup of each committed transaction of \"{id}\"");
    let observed = format!("the node did not answer {count} of the lookups, or a restart has emptied its index");
    DraftFinding::not_evaluated(view, expected, observed).on_node(node)
}

/// Returns the finding for the `tx` step `id` if its transaction failed in its block, unless an `expect.tx` step will
/// report that.
fn find_failure(view: &View, id: &StepId) -> Option<DraftFinding> {
    let tx = view.txs.by_id().get(id)?;
    let observed = tx.failure()?;
    let condition = Condition::Tx { of: id.to_owned() };
    let steps = &view.run.plan().steps;
    let will_be_reported = steps.iter().any(|step| {
        matches!(&step.action, Action::Expect(expect) if expect.condition == condition)
            && view.steps[step.index].ended().is_none()
    });
    if will_be_reported {
        return None;
    }
    let step = steps
        .iter()
        .position(|step| matches!(&step.action, Action::Tx(tx) if tx.id == *id))?;
    let expected = format!("transaction \"{id}\" succeeds");
    Some(DraftFinding::new(FindingCode::ExpectTx, view.run.now(), expected, observed).in_step(step))
}
