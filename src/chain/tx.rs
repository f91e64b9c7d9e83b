//! Encoding of the transactions that trialnet sends: `tx` steps, and load for CometBFT's kvstore applications and the
//! devnode.

pub mod membership;

use serde_json::Value;
use sha2::{Digest, Sha256};
use trialnet_model::plan::membership::PowerChange;
use trialnet_model::{Action, Call, Load, Plan, Step, Tx, TxBody};

use self::membership::power_tx;
use crate::adapter::Chain;
use crate::error::ChainError;
use crate::keys::ExternalKeys;

/// Encodes a `tx` step. `version` is the version of the receiving node.
///
/// # Errors
/// If the plan has no such node, or the step needs contracts and the chain has none.
pub fn tx_bytes(
    chain: &dyn Chain,
    plan: &Plan,
    keys: &ExternalKeys,
    tx: &Tx,
    version: &str,
) -> Result<Vec<u8>, ChainError> {
    let capabilities = chain.capabilities();
    match &tx.body {
        TxBody::Raw(text) => {
            let transactions = capabilities
                .transactions
                .ok_or_else(|| unsupported(tx, "transactions"))?;
            Ok(transactions.text_tx(plan, &tx.id, text))
        }
        TxBody::Messages(_) | TxBody::Transfer(_) | TxBody::Payment { .. } => {
            Err(unsupported(tx, "encoding this transaction without a node"))
        }
        TxBody::Code(code) => {
            let contracts = capabilities.contracts.ok_or_else(|| unsupported(tx, "contracts"))?;
            Ok(contracts.contract_tx(plan, &tx.id, None, code))
        }
        TxBody::Call(Call { contract, input }) => {
            let contracts = capabilities.contracts.ok_or_else(|| unsupported(tx, "contracts"))?;
            Ok(contracts.contract_tx(plan, &tx.id, Some(contract), input))
        }
        TxBody::Power { validator, power } => {
            let change = PowerChange {
                validator: validator.clone(),
                power: *power,
            };
            power_tx(chain, plan, keys, &tx.id, &change, version)
        }
    }
}

fn unsupported(tx: &Tx, feature: &str) -> ChainError {
    transaction_error(&tx.id, &format!("this chain does not support {feature}"))
}

/// Returns the messages in the rendered `message` of a `tx` step: a message, a list, or the JSON text of either.
///
/// # Errors
/// If the text is not JSON, there is no message, or one has no type.
pub fn parse_messages(rendered: Value) -> Result<Vec<Value>, String> {
    let parsed = match rendered {
        Value::String(text) => {
            serde_json::from_str(&text).map_err(|error| format!("`message` is not JSON: {error}"))?
        }
        value => value,
    };
    let list = match parsed {
        Value::Array(list) => list,
        message => vec![message],
    };
    if list.is_empty() || !list.iter().all(|message| message["@type"].is_string()) {
        return Err("`message` must be a table with the key `@type`, or a list of such tables".to_owned());
    }
    Ok(list)
}

/// The number of concurrent senders of a `load` step. Each sends one request at a time, always to the same node.
pub const SENDERS: u64 = 64;

/// Returns the name from which the account that sends the `n`th transaction of a `load` step is derived.
#[must_use]
pub fn sender(load: &Load, n: u64) -> String {
    format!("{}/{}", load.id, n % SENDERS)
}

/// Returns the names from which the funded accounts are derived: the senders of the `tx` and `load` steps in the
/// scenario's file, and then the spare accounts for steps that are sent during the run.
pub fn senders(plan: &Plan) -> Vec<String> {
    let plan = plan.genesis_plan();
    let planned = plan.steps.iter().filter(|step| !plan.is_sent(step.index));
    let mut names: Vec<String> = planned.flat_map(senders_of).collect();
    if plan.network.blocks_need_txs() {
        let load = Load::for_blocks();
        names.extend((0..SENDERS).map(|slot| sender(&load, slot)));
    }
    names.extend((0..plan.network.preparation.senders).map(spare_name));
    names
}

fn senders_of(step: &Step) -> Vec<String> {
    match &step.action {
        Action::Tx(tx) => vec![tx.id.to_string()],
        Action::Load(load) => (0..SENDERS).map(|slot| sender(load, slot)).collect(),
        _ => Vec::new(),
    }
}

/// Returns the senders of the steps that are newer than the genesis, in the order in which they get spare accounts.
fn late_senders(plan: &Plan) -> Vec<String> {
    let mut names = Vec::new();
    for step in &plan.steps {
        // The genesis of a saved state is older than every step.
        if !plan.is_sent(step.index) && plan.saved_plan().is_none() {
            continue;
        }
        // An account of the scenario or of an operator sends such a transaction.
        let has_own_account = match &step.action {
            Action::Tx(tx) => tx.signer().is_some() || matches!(tx.body, TxBody::Power { .. }),
            _ => false,
        };
        if !has_own_account {
            names.extend(senders_of(step));
        }
        names.extend(step.proposer().map(str::to_owned));
    }
    names
}

/// No step can have this name as its ID.
fn spare_name(number: usize) -> String {
    format!("spare {number}")
}

/// Returns the name from which the account of `sender` is derived. The genesis precedes a sent step, so its senders use
/// spare accounts.
pub fn funded_name(plan: &Plan, sender: &str) -> String {
    let Some(number) = late_senders(plan).iter().position(|name| name == sender) else {
        return sender.to_owned();
    };
    // The runs whose state this one continues have used the first ones.
    let used = plan
        .genesis_plan()
        .network
        .preparation
        .senders
        .saturating_sub(plan.network.preparation.senders);
    spare_name(used + number)
}

/// Returns how many spare accounts the sent steps of `plan` use; 0 if the chain's transactions need no accounts.
#[must_use]
pub fn count_spare_senders(chain: &dyn Chain, plan: &Plan) -> usize {
    let capabilities = chain.capabilities();
    let has_accounts = capabilities.contracts.is_some() || capabilities.messages.is_some();
    if has_accounts { late_senders(plan).len() } else { 0 }
}

pub(crate) fn transaction_error(id: &str, reason: &str) -> ChainError {
    ChainError::new(format!("the transaction `{id}`"), reason)
}

/// Returns the `n`th transaction of the `load` step with the ID `load`, for a key-value application. It is a
/// `key=value` text that is unique in the chain's history, padded to at least `size` bytes.
#[must_use]
pub fn load_tx(plan: &Plan, load: &str, n: u64, size: usize) -> Vec<u8> {
    // A run that continues a chain may have the seed of an earlier one.
    let seed = plan.seed ^ plan.network.data.earlier_runs.reverse_bits();
    // The load's ID may contain characters that the application interprets, so it is hashed.
    let tag = hex::encode(&Sha256::digest(load.as_bytes())[..4]);
    let mut text = format!("load-{seed:x}-{tag}-{n}=v").into_bytes();
    if text.len() < size {
        text.resize(size, b'x');
    }
    text
}
