//! `workload`: every node has the acknowledged writes of a checked load, or the balances that its transfers give.

use std::collections::{BTreeMap, BTreeSet};
use trialnet_model::verdict::MandatoryCheck;

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::record::workload::{BalanceChange, Execution, Operation, Submission, WorkloadEvent};
use trialnet_model::{NodeName, StepId, count};

use crate::check::{Check, CheckId};
use crate::draft::DraftFinding;
use crate::ledger::{Evaluation, Ledger};
use crate::obligations::{Obligation, Obligations, each_node};
use crate::view::View;
use crate::view::nodes::NodeId;

const WORKLOAD: CheckId = CheckId::Mandatory(MandatoryCheck::Workload);

/// The history of each checked load, by ID.
#[derive(Clone, Debug, Default)]
pub(super) struct Workloads(BTreeMap<StepId, History>);

#[derive(Clone, Debug, Default)]
struct History {
    submissions: BTreeMap<Submission, u64>,
    /// The acknowledged operations, each with the node that acknowledged it.
    acknowledged: BTreeMap<Operation, NodeName>,
    /// The height up to which the audit has searched the chain, and the transfers that it has found.
    ledger: Option<(u64, Vec<Execution>)>,
    /// The first node whose balances match the ledger, and those balances.
    reference: Option<(NodeName, Vec<BalanceChange>)>,
    /// The nodes that have answered a read of their state during the load.
    served: BTreeSet<NodeName>,
    audited: BTreeSet<NodeName>,
    /// Why the audit could not read a node, or any node.
    unread: BTreeMap<Option<NodeName>, String>,
}

impl Check for Workloads {
    fn observe(&mut self, view: &View, record: &Record, ledger: &mut Ledger) {
        let Record::Workload { id, events } = record else {
            return;
        };
        let history = self.0.entry(id.clone()).or_default();
        for event in events {
            if let Some(draft) = history.apply(view, event) {
                ledger.report(view, WORKLOAD, draft);
            } else if let WorkloadEvent::ReadBack { node, .. } | WorkloadEvent::Balances(node, _) = event {
                ledger.record(view, WORKLOAD, view.nodes.id_of(node), Evaluation::Fine);
            }
        }
    }

    fn obligations(&self, view: &View) -> Vec<Obligations> {
        let empty = History::default();
        let histories = view
            .run
            .plan()
            .checked_loads()
            .map(|(_, load)| self.0.get(&load.id).unwrap_or(&empty));
        histories.map(|history| history.obligations(view)).collect()
    }
}

impl History {
    /// Adds an observation, and returns the violation that it shows.
    fn apply(&mut self, view: &View, event: &WorkloadEvent) -> Option<DraftFinding> {
        match event {
            WorkloadEvent::Sent(_, _, submission) => *self.submissions.entry(*submission).or_default() += 1,
            WorkloadEvent::Acknowledged(operation, node) => {
                self.acknowledged.insert(*operation, node.clone());
            }
            WorkloadEvent::Unread(node, reason) => {
                self.unread.insert(node.clone(), reason.clone());
            }
            WorkloadEvent::Served(node) => {
                self.served.insert(node.clone());
            }
            WorkloadEvent::Unreadable(node, error) => return self.check_unreadable(view, node, error),
            WorkloadEvent::Repeated { node, hash, heights } => {
                let (first, second) = *heights;
                let expected = format!("transaction {hash} succeeds once");
                let observed = format!(
                    "the final blocks of {node} list it at heights {first} and {second}, and show no failure of it"
                );
                let draft = DraftFinding::new(FindingCode::SafetyTxResult, view.run.now(), expected, observed);
                return Some(draft.at_height(second));
            }
            WorkloadEvent::NothingCommitted(rejection) => {
                let timeout = view.run.plan().timeouts.settle;
                let mut observed = self.describe();
                if let Some(reason) = rejection {
                    observed = format!("{observed}; {reason}");
                }
                let expected = "the chain commits an operation of the checked load after the last step";
                let draft = DraftFinding::new(
                    FindingCode::ExpectLoad,
                    view.run.now().since(timeout),
                    expected,
                    observed,
                );
                return Some(draft.after_timeout(timeout));
            }
            WorkloadEvent::ReadBack { node, lost } => {
                self.audited.insert(node.clone());
                if let Some(example) = lost.first() {
                    let writes = count(self.acknowledged.len(), "acknowledged write");
                    let observed = format!("{} of {writes} missing or changed, such as {example}", lost.len());
                    let expected = "the node returns every acknowledged write";
                    let draft = DraftFinding::new(FindingCode::SafetyTxLost, view.run.now(), expected, observed);
                    return Some(draft.on_node(view.nodes.id_of(node)));
                }
            }
            WorkloadEvent::Ledger { height, executions } => {
                self.ledger = Some((*height, executions.clone()));
                return self.check_ledger(view, executions);
            }
            WorkloadEvent::Balances(node, changes) => return self.check_balances(view, node, changes),
        }
        None
    }

    /// Returns the finding for a node that cannot read its state. Nothing is lost if the node has never served its
    /// state, if a step has removed or damaged its data, or if a fault still accounts for its errors.
    fn check_unreadable(&mut self, view: &View, node: &NodeName, error: &str) -> Option<DraftFinding> {
        let id = view.nodes.id_of(node)?;
        let is_excused = view.nodes[id].data().has_withdrawn() || view.exemptions().of_rpc(id).is_some();
        if is_excused || !self.served.contains(node) {
            self.unread.insert(Some(node.clone()), error.to_owned());
            return None;
        }
        self.audited.insert(node.clone());
        let timeout = view.run.plan().timeouts.settle;
        let expected = "the node serves its state, as it has before";
        let observed = format!("every read has failed for {timeout}: {error}");
        Some(DraftFinding::new(FindingCode::SafetyHistoryLost, view.run.now(), expected, observed).on_node(id))
    }

    /// Checks that each nonce succeeded at most once, and with the transfer that was acknowledged.
    fn check_ledger(&self, view: &View, executions: &[Execution]) -> Option<DraftFinding> {
        let mut by_nonce = BTreeMap::new();
        for execution in executions.iter().filter(|execution| execution.succeeded) {
            let Operation { client, number, .. } = execution.operation;
            let Some(first) = by_nonce.insert((client, number), execution) else {
                continue;
            };
            let subject = if first.operation == execution.operation {
                "the same transfer"
            } else {
                "two transfers"
            };
            let expected = format!("nonce {number} of client {client} is used once");
            let observed = format!(
                "{subject} succeeded at heights {} and {}",
                first.height, execution.height
            );
            let draft = DraftFinding::new(FindingCode::SafetyDoubleSpend, view.run.now(), expected, observed);
            return Some(draft.at_height(execution.height));
        }
        for (operation, node) in &self.acknowledged {
            let Operation { client, number, .. } = *operation;
            let (code, observed) = match by_nonce.get(&(client, number)) {
                Some(execution) if execution.operation == *operation => continue,
                Some(_) => (
                    FindingCode::SafetyDoubleSpend,
                    "the final chain has the other transfer with that nonce",
                ),
                None => (
                    FindingCode::SafetyTxLost,
                    "the transfer has not succeeded in the final chain",
                ),
            };
            let expected = format!("transfer {number} of client {client} stays committed, as {node} reported");
            return Some(DraftFinding::new(code, view.run.now(), expected, observed).on_node(view.nodes.id_of(node)));
        }
        None
    }

    fn check_balances(&mut self, view: &View, node: &NodeName, changes: &[BalanceChange]) -> Option<DraftFinding> {
        let (height, executions) = self.ledger.as_ref()?;
        self.audited.insert(node.clone());
        for change in changes {
            if let Some(expected) = find_mismatch(executions, change) {
                return Some(balance_draft(view, node, expected, change).at_height(*height));
            }
        }
        // The ledger allows a range of fees, but all nodes must have charged the same.
        let (first, reference) = self.reference.get_or_insert_with(|| (node.clone(), changes.to_vec()));
        let (other, change) = reference.iter().zip(changes).find(|(other, change)| other != change)?;
        let expected = format!("client {} has spent {}, as on {first}", other.client, other.spent.0);
        Some(balance_draft(view, node, expected, change).at_height(*height))
    }

    fn obligations(&self, view: &View) -> Obligations {
        let list = each_node(view, |node| self.obligation_of(view, node));
        Obligations::new(WORKLOAD, list).with_extent(self.describe())
    }

    fn obligation_of(&self, view: &View, node_id: NodeId) -> Obligation {
        let node = view.nodes[node_id].name();
        // Without an acknowledged operation, a read has nothing to confirm.
        if self.audited.contains(node) && !self.acknowledged.is_empty() && !self.unread.contains_key(&None) {
            return Obligation::Evaluated;
        }
        if let Some(reason) = view.faults.why_left_down(&view.nodes, node_id) {
            return Obligation::Waived(reason);
        }
        if view.run.auditing().is_none() {
            return Obligation::Unchecked(None);
        }
        if !self.audited.is_empty() && view.quorum.liveness().disconnected.contains(&node_id) {
            return Obligation::waived("the node cannot follow the chain");
        }
        let reason = self.unread.get(&Some(node.clone())).or(self.unread.get(&None));
        let observed = reason.map_or("the audit did not read this node", String::as_str);
        let expected = "the node's state after the checked load";
        Obligation::unchecked(DraftFinding::not_evaluated(view, expected, observed).on_node(node_id))
    }

    fn describe(&self) -> String {
        let [accepted, rejected, unknown] = [Submission::Accepted, Submission::Rejected, Submission::Unknown]
            .map(|submission| self.submissions.get(&submission).copied().unwrap_or(0));
        let acknowledged = count(self.acknowledged.len(), "acknowledged operation");
        format!("{acknowledged} (requests: {accepted} accepted, {rejected} rejected, {unknown} unknown)")
    }
}

fn balance_draft(view: &View, node: &NodeName, expected: String, change: &BalanceChange) -> DraftFinding {
    let observed = format!("{} spent and {} received", change.spent.0, change.received.0);
    DraftFinding::new(FindingCode::SafetyBalance, view.run.now(), expected, observed).on_node(view.nodes.id_of(node))
}

/// Returns the change that `executions` cause, as text, if `change` differs from it.
fn find_mismatch(executions: &[Execution], change: &BalanceChange) -> Option<String> {
    let own = executions
        .iter()
        .filter(|execution| execution.operation.client == change.client);
    let succeeded = own.clone().filter(|execution| execution.succeeded);
    let paid: i128 = succeeded.map(|execution| i128::from(execution.operation.amount)).sum();
    let mut least = paid;
    let mut most = paid;
    // A failed transfer costs its fee too.
    for execution in own {
        let (lowest_fee, highest_fee) = &execution.fee;
        least = least.saturating_add(lowest_fee.0);
        most = most.saturating_add(highest_fee.0);
    }
    if change.received.0 == paid && (least..=most).contains(&change.spent.0) {
        return None;
    }
    let spent = if least == most {
        least.to_string()
    } else {
        format!("{least} to {most}")
    };
    Some(format!(
        "client {} has spent {spent}, and its recipient has received {paid}",
        change.client
    ))
}
