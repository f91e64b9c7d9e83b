//! How a chain is asked for other validators.

use std::fmt::Write as _;

use trialnet_model::membership::PowerChange;
use trialnet_model::{Action, Plan, Step};

use super::keys::{ValidatorKey, validator_key};
use super::{ChainAdapter, ChainError, ForeignKeys};

/// How the validators of a chain are changed while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangedBy {
    /// By a transaction that any node takes: the kvstore applications of CometBFT and the devnode, and who stakes on a chain of the Cosmos SDK.
    Transaction,
    /// By votes of the sealers, of whom more than half have to agree (Clique, EIP-225).
    Votes,
}

/// The transaction that gives the key of a node another voting power, as the application of the version reads it that the receiving node runs.
/// `id` is the step that sends it.
///
/// # Errors
/// A node that the plan does not have.
pub fn power_tx(
    chain: &dyn ChainAdapter,
    plan: &Plan,
    keys: &ForeignKeys,
    id: &str,
    change: &PowerChange,
    version: &str,
) -> Result<Vec<u8>, ChainError> {
    let validator = &change.validator;
    let key = validator_key(plan, keys, validator).ok_or_else(|| ChainError {
        what: format!("the transaction `{id}`"),
        why: format!("the network has no node `{validator}`"),
    })?;
    Ok(chain.power_tx(plan, id, change, &key, version))
}

/// The same for a kvstore application, which knows it by how it begins.
///
/// Nodes refuse bytes that they have seen lately; a change that the plan makes more than once is told apart by leading zeros in the power, which the
/// applications ignore.
pub(super) fn kvstore_tx(begins: &str, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey) -> Vec<u8> {
    let PowerChange { validator, power } = change;
    let before = (plan.power_changes())
        .take_while(|(step, ..)| !asks(step, id))
        .filter(|(_, other, to)| (*other, *to) == (validator, *power))
        .count();
    let mut text = begins.to_owned();
    text.push_str(&key.public);
    text.push('!');
    text.extend(std::iter::repeat_n('0', before));
    write!(text, "{power}").expect("writing to a string does not fail");
    text.into_bytes()
}

/// Whether it is the step with this id that asks for other powers; the file need not have given it one.
pub(super) fn asks(step: &Step, id: &str) -> bool {
    match &step.action {
        Action::Tx(tx) => tx.id == id,
        Action::Membership(membership) => membership.id == id,
        _ => false,
    }
}
