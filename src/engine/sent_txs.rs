//! The transactions that the `tx` steps have sent, and the nodes that have reported them as committed.

use std::collections::BTreeMap;
use std::sync::Mutex;

use trialnet_model::NodeName;
use trialnet_model::record::TxEvent;
use trialnet_model::sync::lock;

/// The accepted transactions, by step ID.
#[derive(Debug, Default)]
pub(crate) struct SentTxs(Mutex<BTreeMap<String, SentTx>>);

#[derive(Debug, Default)]
struct SentTx {
    hash: String,
    /// The height of the transaction's block on each node that has it.
    heights: BTreeMap<NodeName, u64>,
}

impl SentTxs {
    /// Applies an event of the transaction of the step `id`.
    pub(crate) fn update(&self, id: &str, event: &TxEvent) {
        let mut txs = lock(&self.0);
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

    /// Returns whether a node has accepted a transaction whose result no node has reported yet.
    pub(crate) fn has_pending(&self) -> bool {
        lock(&self.0).values().any(|tx| tx.heights.is_empty())
    }

    /// Returns the commits that `node` has reported, as (step ID, transaction hash, height).
    pub(crate) fn commits_of(&self, node: &str) -> Vec<(String, String, u64)> {
        let commit = |(id, tx): (&String, &SentTx)| Some((id.clone(), tx.hash.clone(), *tx.heights.get(node)?));
        lock(&self.0).iter().filter_map(commit).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_pending_from_its_acceptance_to_its_first_commit() {
        let (txs, node) = (SentTxs::default(), || "validator-1".to_owned());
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
        assert_eq!(txs.commits_of(&node()), [("t".to_owned(), "AB".to_owned(), 2)]);

        txs.update("t", &TxEvent::Lost { node: node() });
        assert_eq!(txs.commits_of(&node()), []);
    }
}
