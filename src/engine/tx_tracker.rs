//! The transactions that trialnet tracks, and the nodes that have reported them as committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use trialnet_model::record::TxEvent;
use trialnet_model::record::tx::{TxResult, UncommittedTx};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, StepId};

/// The most commits of loads that are kept for one node. At this number, every second one is dropped.
const MAX_LOAD_COMMITS: usize = 20_000;
/// The most uncommitted transactions that are kept for one step. At this number, the oldest is dropped.
const MAX_UNCOMMITTED: usize = 2000;

/// The tracked transactions of a network.
#[derive(Debug, Default)]
pub(crate) struct TxTracker {
    /// The accepted transactions of `tx` steps, by step ID.
    step_txs: Mutex<BTreeMap<StepId, SentTx>>,
    /// The commits of the loads' sampled transactions, by the node that has reported them.
    load_commits: Mutex<BTreeMap<NodeName, Vec<Commit>>>,
    /// The accepted transactions that no node has reported as final, by step ID and in order of acceptance.
    uncommitted: Mutex<BTreeMap<StepId, Vec<UncommittedTx>>>,
    /// The height up to which the nodes' transaction indexes have been shown to have expired.
    pub(crate) expired_index: AtomicU64,
    /// The nodes that have lacked the index entry of a listed transaction, although no restart can have removed it.
    pub(crate) expiring_nodes: Mutex<BTreeSet<NodeName>>,
}

/// A transaction that a node has reported as final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    /// The ID of the step that sent the transaction.
    pub(crate) id: StepId,
    pub(crate) result: TxResult,
}

#[derive(Debug, Default)]
struct SentTx {
    hash: String,
    /// The height of the transaction's block and its result code, on each node that has it.
    results: BTreeMap<NodeName, (u64, u64)>,
}

impl TxTracker {
    /// Applies an event of the transaction of the step `id`.
    pub(crate) fn update(&self, id: &StepId, event: &TxEvent) {
        let mut txs = lock(&self.step_txs);
        match (event, txs.get_mut(id)) {
            (TxEvent::Accepted { hash, .. }, _) => txs.entry(id.to_owned()).or_default().hash.clone_from(hash),
            (TxEvent::Committed { node, height, code }, Some(tx)) => {
                tx.results.insert(node.clone(), (*height, *code));
                self.remove_uncommitted(id, &tx.hash);
            }
            (TxEvent::Lost { node }, Some(tx)) => {
                tx.results.remove(node);
            }
            _ => {}
        }
    }

    /// Notes that a node has accepted a transaction of the step `id`, which is now owed a commit.
    pub(crate) fn add_uncommitted(&self, id: &StepId, tx: UncommittedTx) {
        let mut uncommitted = lock(&self.uncommitted);
        let txs = uncommitted.entry(id.to_owned()).or_default();
        if txs.len() >= MAX_UNCOMMITTED {
            txs.remove(0);
        }
        txs.push(tx);
    }

    pub(crate) fn remove_uncommitted(&self, id: &StepId, hash: &str) {
        if let Some(txs) = lock(&self.uncommitted).get_mut(id) {
            txs.retain(|tx| tx.hash != hash);
        }
    }

    /// Returns the accepted transactions that no node has reported as final, by step ID.
    pub(crate) fn uncommitted(&self) -> BTreeMap<StepId, Vec<UncommittedTx>> {
        lock(&self.uncommitted).clone()
    }

    /// Notes that `node` has reported a transaction of a load as final.
    pub(crate) fn add_load_commit(&self, node: &NodeName, commit: Commit) {
        self.remove_uncommitted(&commit.id, &commit.result.hash);
        let mut load_commits = lock(&self.load_commits);
        let commits = load_commits.entry(node.clone()).or_default();
        if commits.len() >= MAX_LOAD_COMMITS {
            *commits = commits.drain(..).step_by(2).collect();
        }
        commits.push(commit);
    }

    /// Whether `id` names a `tx` step, as opposed to a load.
    pub(crate) fn is_step_tx(&self, id: &StepId) -> bool {
        lock(&self.step_txs).contains_key(id)
    }

    /// Returns whether a node has accepted the transaction of a `tx` step whose result no node has reported yet.
    pub(crate) fn has_pending(&self) -> bool {
        lock(&self.step_txs).values().any(|tx| tx.results.is_empty())
    }

    /// Returns the commits that `node` has reported.
    pub(crate) fn commits_of(&self, node: &NodeName) -> Vec<Commit> {
        let mut commits = Vec::new();
        for (id, tx) in lock(&self.step_txs).iter() {
            if let Some(&(height, code)) = tx.results.get(node) {
                let hash = tx.hash.clone();
                commits.push(Commit {
                    id: id.clone(),
                    result: TxResult { hash, height, code },
                });
            }
        }
        commits.extend(lock(&self.load_commits).get(node).into_iter().flatten().cloned());
        commits
    }

    /// Returns the commits of loads that any node has reported, in order of height.
    pub(crate) fn all_load_commits(&self) -> Vec<Commit> {
        let mut commits: Vec<Commit> = lock(&self.load_commits).values().flatten().cloned().collect();
        commits.sort_by_key(|commit| commit.result.height);
        commits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_pending_from_its_acceptance_to_its_first_commit() {
        let (txs, node) = (TxTracker::default(), || "validator-1".to_owned());
        let hash = "AB".to_owned();
        txs.update(
            &"t".into(),
            &TxEvent::Accepted {
                node: node().into(),
                hash,
            },
        );
        assert!(txs.has_pending());

        let (height, code) = (2, 0);
        txs.update(
            &"t".into(),
            &TxEvent::Committed {
                node: node().into(),
                height,
                code,
            },
        );
        assert!(!txs.has_pending());
        assert_eq!(txs.commits_of(&"validator-0".into()), []);
        let (id, hash) = ("t".to_owned(), "AB".to_owned());
        assert_eq!(
            txs.commits_of(&node().as_str().into()),
            [Commit {
                id: id.into(),
                result: TxResult { hash, height, code }
            }]
        );

        txs.update(&"t".into(), &TxEvent::Lost { node: node().into() });
        assert_eq!(txs.commits_of(&node().as_str().into()), []);
    }
}
