//! Tracks the transaction of each `tx` step on every node.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::record::TxEvent;
use trialnet_model::{Action, Condition, Ms, Step};

use crate::expect::conditions::Check;
use crate::findings::DraftFinding;
use crate::{Judge, join_list};

/// What the nodes reported about the transaction of one `tx` step.
#[derive(Clone, Debug, Default)]
pub(crate) struct TxTrack {
    hash: String,
    refused: Option<String>,
    /// A description of the failure of the transaction in its block.
    pub(crate) failure: Option<String>,
    /// The block height and result code that each node reported for the transaction, by node index.
    committed: BTreeMap<usize, (u64, u64)>,
    /// The nodes that have restarted since they reported the commit.
    stale: BTreeSet<usize>,
    /// A description of two nodes that reported different heights or result codes for the transaction.
    conflict: Option<String>,
    /// The nodes that started or lost their data after the transaction was sent. Such a node may skip the
    /// transaction's block through state sync, and then cannot report the transaction.
    pub(crate) late_nodes: Vec<usize>,
}

impl Judge {
    /// Records that the transaction of the step `id` was accepted, rejected, committed or lost by a node.
    pub(crate) fn on_tx(&mut self, id: &str, event: &TxEvent) {
        let tx = self.txs.entry(id.to_owned()).or_default();
        match event {
            TxEvent::Accepted { hash, .. } => {
                tx.hash.clone_from(hash);
                let later = (0..self.nodes.len()).filter(|i| !self.nodes[*i].started);
                tx.late_nodes = later.collect();
            }
            TxEvent::Refused { node, reason } => {
                tx.refused = Some(format!("{node} rejected the transaction: {reason}"))
            }
            TxEvent::Committed { node, height, code } => {
                let Some(&i) = self.by_name.get(node) else { return };
                let other = tx.committed.values().find(|known| **known != (*height, *code));
                if let Some((at, with)) = other {
                    tx.conflict = Some(format!(
                        "{node} reports height {height} with code {code}, but another node reports height {at} with \
                         code {with}"
                    ));
                }
                tx.committed.insert(i, (*height, *code));
                tx.stale.remove(&i);
            }
            TxEvent::Failed { reason } => {
                let observed = format!("the transaction failed {reason}");
                if tx.failure.replace(observed.clone()).is_none() {
                    self.report_unexpected_failure(id, observed);
                }
            }
            TxEvent::Lost { node } => {
                let Some(&i) = self.by_name.get(node) else { return };
                let Some((height, _)) = tx.committed.remove(&i) else {
                    return;
                };
                if self.nodes[i].floor < height && self.nodes[i].wiped > Ms(0) {
                    // The node was wiped and has not reached that height again.
                    return;
                }
                let expected = format!("transaction \"{id}\" stays committed at height {height}");
                let observed = "the node no longer has the transaction";
                let draft = DraftFinding::new("safety/tx-lost", self.now, expected, observed);
                self.add_finding(draft.on_node(i).at_height(height));
            }
        }
    }

    /// Reports that the transaction of the `tx` step `id` failed in its block, unless an `expect.tx` step will do so.
    fn report_unexpected_failure(&mut self, id: &str, observed: String) {
        let condition = Condition::Tx { of: id.to_owned() };
        let expects = |step: &Step| matches!(&step.action, Action::Expect(expect) if expect.condition == condition);
        let sends = |step: &Step| matches!(&step.action, Action::Tx(tx) if tx.id == id);
        let steps = &self.plan.steps;
        if let Some(step) = steps.iter().position(sends).filter(|_| !steps.iter().any(expects)) {
            let draft = DraftFinding::new(
                "expect/tx",
                self.now,
                format!("transaction \"{id}\" succeeds"),
                &observed,
            );
            self.steps[step].failed = Some(observed);
            self.add_finding(draft.in_step(step));
        }
    }

    /// Records that node `i` has restarted, so that it must confirm each transaction that it had reported as committed.
    pub(crate) fn mark_txs_stale(&mut self, i: usize) {
        for tx in self.txs.values_mut().filter(|tx| tx.committed.contains_key(&i)) {
            tx.stale.insert(i);
        }
    }

    /// If a fault has deleted the data of node `i`, records that the node may be unable to report earlier transactions.
    pub(crate) fn mark_wiped_after_txs(&mut self, i: usize) {
        if (self.faults.iter()).any(|tracked| tracked.fault.wipe && tracked.is_declared() && tracked.applies_to(i)) {
            self.txs.values_mut().for_each(|tx| tx.late_nodes.push(i));
        }
    }

    /// Returns whether a node has accepted a transaction whose result no node has reported yet.
    #[must_use]
    pub fn has_pending_txs(&self) -> bool {
        (self.txs.values()).any(|tx| !tx.hash.is_empty() && tx.committed.is_empty())
    }

    /// Returns the hash of a transaction if the node has restarted since it reported the commit.
    #[must_use]
    pub fn stale_tx(&self, id: &str, node: &str) -> Option<String> {
        let tx = self.txs.get(id)?;
        tx.stale.contains(&self.node_index(node)?).then(|| tx.hash.clone())
    }

    pub(crate) fn check_tx(&self, of: &str, i: usize) -> Check {
        let Some(tx) = self.txs.get(of) else {
            return Check::Fails;
        };
        if tx.refused.is_some() || tx.conflict.is_some() {
            return Check::Impossible;
        }
        match tx.committed.get(&i) {
            Some((_, 0)) if tx.stale.contains(&i) => Check::Fails,
            Some((_, 0)) => Check::Holds,
            Some(_) => Check::Impossible,
            None => Check::Fails,
        }
    }

    pub(crate) fn describe_tx(&self, of: &str, nodes: &[usize]) -> String {
        let Some(tx) = self.txs.get(of) else {
            return format!("\"{of}\" was not sent");
        };
        if let Some(wrong) = tx.refused.as_ref().or(tx.conflict.as_ref()).or(tx.failure.as_ref()) {
            return wrong.clone();
        }
        let named = nodes.iter().map(|i| (i, &self.nodes[*i].name));
        join_list(named.map(|(i, name)| match tx.committed.get(i) {
            Some((_, 0)) if tx.stale.contains(i) => {
                format!("{name}: committed earlier, unconfirmed since the node restarted")
            }
            Some((height, 0)) => format!("{name}: height {height}"),
            Some((height, code)) => format!("{name}: height {height}, code {code}"),
            None => format!("{name}: not committed"),
        }))
    }
}
