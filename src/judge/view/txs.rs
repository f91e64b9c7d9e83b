//! Tracks the transaction of each `tx` step on every node.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::record::TxEvent;
use trialnet_model::{Ms, StepId};

use crate::condition_state::ConditionState;
use crate::text::join_list;
use crate::view::change::Change;
use crate::view::nodes::{NodeId, Nodes};

/// What the nodes reported about the transaction of one `tx` step.
#[derive(Clone, Debug, Default)]
pub(crate) struct TxTrack {
    hash: String,
    refused: Option<String>,
    /// A description of the failure of the transaction in its block.
    failure: Option<String>,
    /// The block height and result code that each node reported for the transaction.
    committed: BTreeMap<NodeId, (u64, u64)>,
    /// The nodes that have restarted since they reported the commit.
    stale: BTreeSet<NodeId>,
    /// The error of each node whose last lookup of the transaction failed.
    lookup_errors: BTreeMap<NodeId, String>,
    /// The nodes that started or lost their data after the transaction was sent. Such a node may skip the
    /// transaction's block through state sync, and then cannot report the transaction.
    late_nodes: Vec<NodeId>,
}

impl TxTrack {
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(crate) const fn committed(&self) -> &BTreeMap<NodeId, (u64, u64)> {
        &self.committed
    }

    pub(super) const fn was_accepted(&self) -> bool {
        !self.hash.is_empty()
    }

    /// Returns the greatest height at which a node has reported the commit.
    pub(super) fn height(&self) -> Option<u64> {
        self.committed.values().map(|(height, _)| *height).max()
    }

    pub(crate) fn hash(&self) -> &str {
        &self.hash
    }

    pub(crate) fn late_nodes(&self) -> &[NodeId] {
        &self.late_nodes
    }
}

/// The transactions of the `tx` steps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Txs {
    by_id: BTreeMap<StepId, TxTrack>,
}

impl Txs {
    pub(crate) const fn by_id(&self) -> &BTreeMap<StepId, TxTrack> {
        &self.by_id
    }

    /// Records that a tracked transaction of the load `id` has succeeded, so that an earlier failure is not the last.
    pub(super) fn on_load_commit(&mut self, id: &StepId) {
        if let Some(tx) = self.by_id.get_mut(id) {
            tx.failure = None;
        }
    }

    /// Records that the transaction of the step `id` was accepted, rejected, committed or lost by a node.
    pub(super) fn on_event(&mut self, nodes: &Nodes, id: &StepId, event: &TxEvent) -> Option<Change> {
        let tx = self.by_id.entry(id.to_owned()).or_default();
        match event {
            TxEvent::Accepted { hash, .. } => {
                tx.hash.clone_from(hash);
                tx.late_nodes = nodes.ids_where(|node_id| !nodes[node_id].started());
            }
            TxEvent::Refused { node, reason } => {
                tx.refused = Some(format!("{node} rejected the transaction: {reason}"))
            }
            TxEvent::Committed { node, height, code } => {
                let node_id = nodes.id_of(node)?;
                tx.committed.insert(node_id, (*height, *code));
                tx.stale.remove(&node_id);
                tx.lookup_errors.remove(&node_id);
            }
            TxEvent::Failed { reason } => {
                tx.failure = Some(format!("the transaction failed {reason}"));
            }
            TxEvent::Lookup { node, error } => {
                let node_id = nodes.id_of(node)?;
                match error {
                    Some(error) => tx.lookup_errors.insert(node_id, error.clone()),
                    None => tx.lookup_errors.remove(&node_id),
                };
            }
            TxEvent::Lost { node } => {
                let node_id = nodes.id_of(node)?;
                let (height, _) = tx.committed.remove(&node_id)?;
                if nodes[node_id].data().floor() < height && nodes[node_id].data().wiped() > Ms(0) {
                    // The node was wiped and has not reached that height again.
                    return None;
                }
                return Some(Change::TxLost(node_id, height));
            }
        }
        None
    }

    /// Records that `node` has restarted, so that it must confirm each transaction that it had reported as committed.
    pub(super) fn mark_stale(&mut self, node: NodeId) {
        for tx in self.by_id.values_mut().filter(|tx| tx.committed.contains_key(&node)) {
            tx.stale.insert(node);
        }
    }

    /// Records that a fault has deleted the data of `node`, so that it may be unable to report earlier transactions.
    pub(super) fn mark_wiped(&mut self, node: NodeId) {
        for tx in self.by_id.values_mut() {
            tx.late_nodes.push(node);
        }
    }

    /// Returns the hash of a transaction if the node has restarted since it reported the commit.
    pub(crate) fn stale_tx(&self, nodes: &Nodes, id: &StepId, node: &str) -> Option<String> {
        let tx = self.by_id.get(id)?;
        if !tx.stale.contains(&nodes.id_of(node)?) {
            return None;
        }
        Some(tx.hash.clone())
    }

    /// Returns whether `node` has committed the transaction of the step `of`; `None` if its lookups fail.
    pub(crate) fn check(&self, of: &StepId, node: NodeId) -> Option<ConditionState> {
        let Some(tx) = self.by_id.get(of) else {
            return Some(ConditionState::Fails);
        };
        let first_result = tx.committed.values().next();
        let nodes_disagree = tx.committed.values().any(|result| Some(result) != first_result);
        let has_failed = tx.committed.get(&node).is_some_and(|(_, code)| *code != 0);
        if tx.refused.is_some() || nodes_disagree || has_failed {
            return Some(ConditionState::Impossible);
        }
        if tx.lookup_errors.contains_key(&node) {
            return None;
        }
        // A node that has restarted must report the commit again.
        if tx.committed.contains_key(&node) && !tx.stale.contains(&node) {
            return Some(ConditionState::Holds);
        }
        Some(ConditionState::Fails)
    }

    pub(crate) fn describe(&self, nodes: &Nodes, of: &StepId, listed: &[NodeId]) -> String {
        let Some(tx) = self.by_id.get(of) else {
            return format!("\"{of}\" was not sent");
        };
        if let Some(wrong) = tx.refused.as_ref().or(tx.failure.as_ref()) {
            return wrong.clone();
        }
        let named = listed.iter().map(|node| (node, nodes[*node].name()));
        join_list(named.map(|(node, name)| match tx.committed.get(node) {
            Some((_, 0)) if tx.stale.contains(node) => {
                format!("{name}: committed earlier, unconfirmed since the node restarted")
            }
            Some((height, 0)) => format!("{name}: height {height}"),
            Some((height, code)) => format!("{name}: height {height}, code {code}"),
            None if let Some(error) = tx.lookup_errors.get(node) => format!("{name}: the lookup failed: {error}"),
            None => format!("{name}: not committed"),
        }))
    }
}
