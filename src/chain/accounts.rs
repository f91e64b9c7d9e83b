//! The funded accounts that a scenario declares. Their secp256k1 keys derive from [`Plan::key_seed`].

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_model::Plan;

use crate::ethereum::keys::Key;
use crate::keys::Purpose;
use crate::template::Variables;
use crate::{ChainError, chain_by_name, ethereum};

/// Returns the name from which the key of the scenario's account `name` is derived. No step can have it as its ID.
pub(crate) fn key_name(name: &str) -> String {
    format!("account {name}")
}

pub(crate) fn account_key(plan: &Plan, name: &str) -> Key {
    Key::derive(plan.key_seed(), Purpose::Account, &key_name(name))
}

/// Returns the template variable `accounts`: a list of tables with the strings `name`, `balance`, `address`,
/// `private_key` (32 bytes in hex) and `public_key` (33 bytes in hex). The address has Ethereum's format, unless the
/// chain has its own.
#[must_use]
pub fn describe_accounts(plan: &Plan) -> Value {
    let format = chain_by_name(&plan.network.chain).capabilities().accounts;
    let describe = |(name, balance): (&String, &String)| {
        let key = account_key(plan, name);
        json!({
            "name": name,
            "balance": balance,
            "address": format.unwrap_or(&ethereum::Signer).address(plan, name),
            "private_key": key.private(),
            "public_key": hex::encode(key.compressed_point()),
        })
    };
    plan.network.overrides.accounts.iter().map(describe).collect()
}

/// Renders the configuration keys that refer to `accounts`, with the addresses that they have in this run. `plan` must
/// include the keys that the chain has detected, such as the address prefix.
///
/// # Errors
/// If a template cannot be rendered.
pub fn render_config_templates(plan: &Plan) -> Result<BTreeMap<String, Value>, ChainError> {
    let variables = Variables::default().with("accounts", &describe_accounts(plan));
    let mut config = BTreeMap::new();
    for (key, template) in &plan.network.overrides.config_templates {
        let value = variables.render_json(template).map_err(|error| error.of(key))?;
        config.insert(key.clone(), value);
    }
    Ok(config)
}
