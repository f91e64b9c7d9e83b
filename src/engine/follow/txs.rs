//! The transactions that trialnet tracks, and the nodes that have reported them as committed.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use trialnet_model::NodeName;
use trialnet_model::record::TxEvent;
use trialnet_model::sync::lock;

/// The tracked transactions of a network.
#[derive(Debug, Default)]
pub(crate) struct TxTracker {
    /// The accepted transactions of `tx` steps, by step ID.
    step_txs: Mutex<BTreeMap<String, SentTx>>,
    /// The commits of the loads' sampled transactions, by the node that has reported them.
    load_commits: Mutex<BTreeMap<NodeName, Vec<Commit>>>,
    /// The height up to which the nodes' transaction indexes have been shown to have expired.
    pub(super) expired_index: AtomicU64,
}

/// A transaction that a node has reported as committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    /// The ID of the step that sent the transaction.
    pub(crate) id: String,
    pub(crate) hash: String,
    pub(crate) height: u64,
}

#[derive(Debug, Default)]
struct SentTx {
    hash: String,
    /// The height of the transaction's block on each node that has it.
    heights: BTreeMap<NodeName, u64>,
}

impl TxTracker {
    /// Applies an event of the transaction of the step `id`.
    pub(super) fn update(&self, id: &str, event: &TxEvent) {
        let mut txs = lock(&self.step_txs);
        match (event, txs.get_mut(id)) {
            (TxEvent::Accepted { hash, .. }, _) => txs.entry(id.to_owned()).or_default().hash.clone_from(hash),
            (TxEvent::Committed { node, height, .. }, Some(tx)) => {
                tx.heights.insert(node.clone(), *height);
            }
            (TxEvent::Lost { node }, Some(tx)) => {
                tx.heights.remove(node);
            }
            _ => {}
        }
    }

    /// Notes that `node` has reported a transaction of a load as committed.
    pub(super) fn add_load_commit(&self, node: &NodeName, commit: Commit) {
        lock(&self.load_commits).entry(node.clone()).or_default().push(commit);
    }

    /// Returns whether a node has accepted the transaction of a `tx` step whose result no node has reported yet.
    pub(crate) fn has_pending(&self) -> bool {
        lock(&self.step_txs).values().any(|tx| tx.heights.is_empty())
    }

    /// Returns the commits that `node` has reported.
    pub(crate) fn commits_of(&self, node: &str) -> Vec<Commit> {
        let commit = |(id, tx): (&String, &SentTx)| {
            Some(Commit {
                id: id.clone(),
                hash: tx.hash.clone(),
                height: *tx.heights.get(node)?,
            })
        };
        let mut commits: Vec<_> = lock(&self.step_txs).iter().filter_map(commit).collect();
        commits.extend(lock(&self.load_commits).get(node).into_iter().flatten().cloned());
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
        txs.update("t", &TxEvent::Accepted { node: node(), hash });
        assert!(txs.has_pending());

        let (height, code) = (2, 0);
        txs.update(
            "t",
            &TxEvent::Committed {
                node: node(),
                height,
                code,
            },
        );
        assert!(!txs.has_pending());
        assert_eq!(txs.commits_of("validator-0"), []);
        let (id, hash) = ("t".to_owned(), "AB".to_owned());
        assert_eq!(txs.commits_of(&node()), [Commit { id, hash, height }]);

        txs.update("t", &TxEvent::Lost { node: node() });
        assert_eq!(txs.commits_of(&node()), []);
    }
}
