//! Tracks the transaction of each `tx` step on every node.

use std::collections::{BTreeMap, BTreeSet};

use trialnet_model::Ms;
use trialnet_model::record::TxEvent;

use crate::expect::window::Truth;
use crate::join_list;
use crate::view::{Change, View};

/// What the nodes reported about the transaction of one `tx` step.
#[derive(Clone, Debug, Default)]
pub(crate) struct TxTrack {
    hash: String,
    refused: Option<String>,
    /// A description of the failure of the transaction in its block.
    pub(crate) failure: Option<String>,
    /// The block height and result code that each node reported for the transaction, by node index.
    pub(crate) committed: BTreeMap<usize, (u64, u64)>,
    /// The nodes that have restarted since they reported the commit.
    stale: BTreeSet<usize>,
    /// A description of two nodes that reported different heights or result codes for the transaction.
    pub(crate) conflict: Option<String>,
    /// The error of each node whose last lookup of the transaction failed.
    pub(crate) lookup_errors: BTreeMap<usize, String>,
    /// The nodes that started or lost their data after the transaction was sent. Such a node may skip the
    /// transaction's block through state sync, and then cannot report the transaction.
    pub(crate) late_nodes: Vec<usize>,
}

impl View {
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
                tx.lookup_errors.remove(&i);
            }
            TxEvent::Failed { reason } => {
                tx.failure = Some(format!("the transaction failed {reason}"));
            }
            TxEvent::Lookup { node, error } => {
                let Some(&i) = self.by_name.get(node) else { return };
                match error {
                    Some(error) => tx.lookup_errors.insert(i, error.clone()),
                    None => tx.lookup_errors.remove(&i),
                };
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
                self.change = Some(Change::TxLost(i, height));
            }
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

    /// Returns whether node `i` has committed the transaction of the step `of`; `None` if its lookups fail.
    pub(crate) fn check_tx(&self, of: &str, i: usize) -> Option<Truth> {
        let Some(tx) = self.txs.get(of) else {
            return Some(Truth::Fails);
        };
        if tx.refused.is_some() || tx.conflict.is_some() {
            return Some(Truth::Impossible);
        }
        match tx.committed.get(&i) {
            Some((_, 1..)) => Some(Truth::Impossible),
            _ if tx.lookup_errors.contains_key(&i) => None,
            Some(_) if !tx.stale.contains(&i) => Some(Truth::Holds),
            _ => Some(Truth::Fails),
        }
    }

    /// Returns the commits that `node` has reported for `tx` steps, as (step ID, transaction hash, height).
    #[must_use]
    pub fn commits_of(&self, node: &str) -> Vec<(String, String, u64)> {
        let commit = |(id, tx): (&String, &TxTrack)| {
            let (height, _) = tx.committed.get(&self.node_index(node)?)?;
            Some((id.clone(), tx.hash.clone(), *height))
        };
        self.txs.iter().filter_map(commit).collect()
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
            None if let Some(error) = tx.lookup_errors.get(i) => format!("{name}: the lookup failed: {error}"),
            None => format!("{name}: not committed"),
        }))
    }
}
