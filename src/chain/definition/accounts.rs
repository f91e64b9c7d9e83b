//! The funded accounts that a scenario declares. Their secp256k1 keys derive from [`Plan::key_seed`].

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_model::Plan;

use crate::Chain;
use crate::ChainError;
use crate::keys::Purpose;
use crate::keys::secp256k1::Key;
use crate::template::Variables;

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
pub fn describe_accounts(chain: &dyn Chain, plan: &Plan) -> Value {
    let format = chain.capabilities().accounts;
    let describe = |(name, balance): (&String, &String)| {
        let key = account_key(plan, name);
        let address = match format {
            Some(format) => format.address(plan, name),
            None => format!("0x{}", key.address()),
        };
        json!({
            "name": name,
            "balance": balance,
            "address": address,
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
pub fn render_config_templates(chain: &dyn Chain, plan: &Plan) -> Result<BTreeMap<String, Value>, ChainError> {
    let variables = Variables::default().with("accounts", &describe_accounts(chain, plan));
    let mut config = BTreeMap::new();
    for (key, template) in &plan.network.overrides.config_templates {
        let value = variables.render_json(template).map_err(|error| error.of(key))?;
        config.insert(key.clone(), value);
    }
    Ok(config)
}
