//! Transactions that change a chain's validator set.

use trialnet_model::membership::PowerChange;
use trialnet_model::{Action, Plan, Step};

use super::keys::{ValidatorKey, validator_key};
use super::rpc::Rpc;
use super::tx::transaction_error;
use super::{Chain, ChainError, ExternalKeys, RpcFuture};

/// The way in which a chain's validator set is changed at runtime.
#[derive(Clone, Copy)]
pub enum MembershipMethod {
    /// A transaction sent to any node. Used by CometBFT's kvstore applications, the devnode and Cosmos SDK staking.
    Transaction(&'static dyn PowerTransactions),
    /// More than half of the validators must vote for the change. Used by Ethereum's Clique (EIP-225).
    Votes(&'static dyn ValidatorVotes),
}

/// Transactions that change a validator's voting power.
pub trait PowerTransactions: Send + Sync {
    /// Encodes the transaction with which the step `id` applies `change` to the validator that has `key`. `version` is
    /// the version of the node that receives the transaction.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, version: &str) -> Vec<u8>;
}

/// Votes by which validators add and remove other validators. Accounts are in lower-case hex.
pub trait ValidatorVotes: Send + Sync {
    /// Makes a node vote on `account` in the blocks that it produces from now on: to add the account to the validators
    /// if `authorize` is `true`, otherwise to remove it.
    fn propose<'a>(&'a self, rpc: &'a Rpc, account: &'a str, authorize: bool) -> RpcFuture<'a, ()>;

    /// Makes a node stop voting on an account. Does nothing if it has no such vote.
    fn discard<'a>(&'a self, rpc: &'a Rpc, account: &'a str) -> RpcFuture<'a, ()>;
}

/// Encodes the transaction that changes a validator's voting power, in the format of the receiving node's `version`.
/// `id` is the step that sends it.
///
/// # Errors
/// If the plan has no such node, or the chain has no such transaction.
pub fn power_tx(
    chain: &dyn Chain,
    plan: &Plan,
    keys: &ExternalKeys,
    id: &str,
    change: &PowerChange,
    version: &str,
) -> Result<Vec<u8>, ChainError> {
    let validator = &change.validator;
    let key = validator_key(plan, keys, validator);
    let key = key.ok_or_else(|| transaction_error(id, &format!("the network has no node `{validator}`")))?;
    let Some(MembershipMethod::Transaction(encoder)) = chain.capabilities().membership else {
        let reason = "this chain has no transaction that changes voting power";
        return Err(transaction_error(id, reason));
    };
    Ok(encoder.power_tx(plan, id, change, &key, version))
}

/// Encodes a voting power change as a transaction for the key-value application, which recognizes it by `prefix`.
///
/// Nodes reject a transaction that they have seen recently. If the plan repeats a change, the power therefore gets one
/// leading zero per repetition, which makes the bytes unique without changing the value.
pub(super) fn kvstore_tx(prefix: &str, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey) -> Vec<u8> {
    let PowerChange { validator, power } = change;
    let before = (plan.power_changes())
        .take_while(|(step, ..)| !has_action_id(step, id))
        .filter(|(_, other, to)| (*other, *to) == (validator, *power))
        .count();
    format!("{prefix}{}!{}{power}", key.public, "0".repeat(before)).into_bytes()
}

/// Returns whether `step` is the transaction or validator change with this action ID. Unlike `Step::id`, the action ID
/// is always set.
pub(super) fn has_action_id(step: &Step, id: &str) -> bool {
    match &step.action {
        Action::Tx(tx) => tx.id == id,
        Action::Membership(membership) => membership.id == id,
        _ => false,
    }
}
