//! The transactions that several chains with a key-value store share.

use trialnet_chain::tx::membership::has_action_id;
use trialnet_chain::{Transactions, ValidatorKey, load_tx};
use trialnet_model::plan::membership::PowerChange;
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

/// Encodes a voting power change as a transaction for the key-value application, which recognizes it by `prefix`.
///
/// Nodes reject a transaction that they have seen recently. If the plan repeats a change, the power therefore gets one
/// leading zero per repetition, which makes the bytes unique without changing the value.
pub(crate) fn kvstore_tx(prefix: &str, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey) -> Vec<u8> {
    let PowerChange { validator, power } = change;
    let before = plan
        .power_changes()
        .take_while(|(step, ..)| !has_action_id(step, id))
        .filter(|(_, other, to)| *other == validator && to == power)
        .count();
    format!("{prefix}{}!{}{power}", key.public, "0".repeat(before)).into_bytes()
}
