//! The nodes' consensus keys, and the transactions that change a chain's validator set.

use trialnet_model::plan::membership::PowerChange;
use trialnet_model::{Action, Plan, Step};

use super::transaction_error;
use crate::adapter::Chain;
use crate::adapter::capabilities::MembershipMethod;
use crate::error::ChainError;
use crate::keys::{ExternalKeys, ValidatorKey};

/// Returns a node's public consensus key, even if the node is not a validator yet.
///
/// A key in `external`, which the node generated itself, takes precedence over one derived from the plan's seed.
/// Returns `None` if the plan has no such node or the chain cannot derive keys.
#[must_use]
pub fn validator_key(chain: &dyn Chain, plan: &Plan, external: &ExternalKeys, node: &str) -> Option<ValidatorKey> {
    plan.node_index(node)?;
    if let Some(key) = external.get(node) {
        return Some(key.clone());
    }
    let derive_key = chain.capabilities().derive_key?;
    Some(derive_key(plan.key_seed(), node))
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
    let key = validator_key(chain, plan, keys, validator);
    let key = key.ok_or_else(|| transaction_error(id, &format!("the network has no node `{validator}`")))?;
    let Some(MembershipMethod::Transaction(encoder)) = chain.capabilities().membership else {
        let reason = "this chain has no transaction that changes voting power";
        return Err(transaction_error(id, reason));
    };
    Ok(encoder.power_tx(plan, id, change, &key, version))
}

/// Returns whether `step` is the transaction or validator change with this action ID. Unlike `Step::id`, the action ID
/// is always set.
pub fn has_action_id(step: &Step, id: &str) -> bool {
    match &step.action {
        Action::Tx(tx) => tx.id == id,
        Action::Membership(membership) => membership.id == id,
        _ => false,
    }
}
