//! The transactions that several chains with a key-value store share.

use trialnet_chain::{Transactions, load_tx};
use trialnet_model::{Load, Plan};
use trialnet_rpc::{BatchFuture, Rpc};

/// The transactions of CometBFT's kvstore applications and the devnode, which are plain text.
pub(crate) struct Kvstore;

impl Transactions for Kvstore {
    fn text_tx(&self, _plan: &Plan, _id: &str, text: &str) -> Vec<u8> {
        text.as_bytes().to_vec()
    }

    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, numbers: &'a [u64]) -> BatchFuture<'a> {
        let txs: Vec<_> = numbers.iter().map(|n| load_tx(plan, &load.id, *n, load.size)).collect();
        Box::pin(async move { rpc.send_txs(&txs).await })
    }
}
