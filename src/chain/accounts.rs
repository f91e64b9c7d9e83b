//! The accounts that a scenario can name: those that it declares, and the operator of each node. Unless the scenario
//! brings them, their secp256k1 keys derive from [`Plan::key_seed`].

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_model::Plan;
use trialnet_model::plan::overrides::AccountSource;
use trialnet_secrets as secrets;
use trialnet_template::{Variables, secret};

use crate::adapter::Chain;
use crate::error::ChainError;
use crate::keys::secp256k1::Key;
use crate::keys::{Purpose, mnemonic};
use crate::tx::funded_name;

/// The configuration key for the coin type with which a mnemonic gives a key.
pub const COIN_TYPE: &str = "coin_type";

/// The prefixes of the names from which declared accounts and operators derive. No step ID has a space.
const DECLARED: &str = "account ";
const OPERATOR: &str = "operator of ";

/// Returns the name from which the key of the scenario's account `name` is derived.
pub fn key_name(name: &str) -> String {
    format!("{DECLARED}{name}")
}

/// Returns the name from which the key of a node's operator is derived. On a chain with staking, that account holds
/// the node's stake.
pub fn operator(node: &str) -> String {
    format!("{OPERATOR}{node}")
}

/// Returns the name that derives the key for a step's `from`: a declared account, or else a node's operator.
pub fn signer_name(plan: &Plan, from: &str) -> String {
    if plan.network.overrides.accounts.contains_key(from) || plan.node_index(from).is_none() {
        return key_name(from);
    }
    operator(from)
}

/// Returns the mnemonic or the address that the scenario gives for the account derived from `name`.
pub fn source_of<'a>(plan: &'a Plan, name: &str) -> Option<&'a AccountSource> {
    plan.network.overrides.account_sources.get(name.strip_prefix(DECLARED)?)
}

/// Returns the mnemonic of the account derived from `name`, or the reference to a secret one. The many senders of a step
/// have none.
fn mnemonic_of(plan: &Plan, name: &str) -> Option<String> {
    let is_named = name.starts_with(DECLARED) || name.starts_with(OPERATOR);
    match source_of(plan, name) {
        Some(AccountSource::Mnemonic(words)) => Some(words.clone()),
        None if is_named && plan.network.overrides.has_mnemonics => Some(mnemonic::generate(plan.key_seed(), name)),
        _ => None,
    }
}

/// Returns the key that derives from `name`: a [`key_name`], an [`operator`], or the name of a step's sender. The key
/// of an account that is only an address does not belong to that address.
pub fn derive_key(plan: &Plan, name: &str) -> Key {
    let configured = plan.network.config.get(COIN_TYPE).and_then(Value::as_u64);
    let coin_type = configured.map_or(mnemonic::DEFAULT_COIN_TYPE, |number| number as u32);
    let Some(words) = mnemonic_of(plan, name) else {
        return Key::derive(plan.key_seed(), Purpose::Account, &funded_name(plan, name));
    };
    // Only a scenario that validation is about to reject has invalid words.
    let words = mnemonic::reveal(&words).unwrap_or_default();
    mnemonic::derive_key(&words, coin_type).unwrap_or_else(|| Key::derive(plan.key_seed(), Purpose::Account, name))
}

/// Returns the template variable `accounts`: a list of tables with the strings `name`, `balance`, `address`,
/// `mnemonic`, `private_key` (32 bytes in hex) and `public_key` (33 bytes in hex). The last three are empty for an
/// account that is only an address, and one whose mnemonic has `secret = true` lacks `private_key`. The address has
/// Ethereum's format, unless the chain has its own.
#[must_use]
pub fn describe_accounts(chain: &dyn Chain, plan: &Plan) -> Value {
    let mut accounts = Vec::new();
    for (name, balance) in &plan.network.overrides.accounts {
        let mut account = describe_key(plan, &key_name(name));
        account["name"] = name.as_str().into();
        account["balance"] = balance.as_str().into();
        if let Some(format) = chain.capabilities().accounts {
            account["address"] = format.address(plan, name).into();
        }
        accounts.push(account);
    }
    Value::Array(accounts)
}

/// Returns the table `operator` of a node in templates: the keys of an account, and on a chain with staking
/// `validator_address`. `None` if the chain funds no operators.
#[must_use]
pub fn describe_operator(chain: &dyn Chain, plan: &Plan, node: &str) -> Option<Value> {
    let staking = chain.capabilities().converted_accounts;
    if staking.is_none() && !plan.network.overrides.has_mnemonics {
        return None;
    }
    let mut table = describe_key(plan, &operator(node));
    if let Some(Value::Object(addresses)) = staking.map(|staking| staking.describe_operator(plan, node)) {
        table.as_object_mut()?.extend(addresses);
    }
    Some(table)
}

fn describe_key(plan: &Plan, name: &str) -> Value {
    if let Some(AccountSource::Address(address)) = source_of(plan, name) {
        return json!({ "address": address, "mnemonic": "", "private_key": "", "public_key": "" });
    }
    let key = derive_key(plan, name);
    let words = mnemonic_of(plan, name).unwrap_or_default();
    let mut table = json!({
        "address": format!("0x{}", key.address()),
        "mnemonic": words,
        "public_key": hex::encode(key.compressed_point()),
    });
    // With `secret = true`, no template has the words, and none has their key.
    if secrets::referenced_variables(&words).next().is_some() {
        return table;
    }
    if source_of(plan, name).is_some() && secrets::current().occur_in(words.as_bytes()) {
        let label = format!("accounts.{}.private_key", name.trim_prefix(DECLARED));
        secrets::add(&label, &key.private());
    }
    table["private_key"] = key.private().into();
    table
}

/// Marks the mnemonic and the private key of an account, or of each in a list, as secret values of templates.
pub(crate) fn mark_keys(mut account: Value) -> Value {
    if let Value::Array(accounts) = account {
        return accounts.into_iter().map(mark_keys).collect();
    }
    for field in ["mnemonic", "private_key"] {
        if let Some(value) = account.get_mut(field) {
            *value = secret(value.take());
        }
    }
    account
}

/// Renders the configuration keys that refer to `accounts`, with the addresses that they have in this run. `plan` must
/// include the keys that the chain has detected, such as the address prefix.
///
/// # Errors
/// If a template cannot be rendered.
pub fn render_config_templates(chain: &dyn Chain, plan: &Plan) -> Result<BTreeMap<String, Value>, ChainError> {
    let variables = Variables::default().with("accounts", &describe_accounts(chain, plan));
    let mut config = BTreeMap::new();
    for (key, template) in &plan.network.overrides.config_templates {
        let value = variables
            .render_json(template)
            .map_err(|error| ChainError::of_template(key, &error))?;
        config.insert(key.clone(), value);
    }
    Ok(config)
}
