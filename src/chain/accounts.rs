//! The funded accounts that a scenario declares. Their secp256k1 keys derive from [`Plan::key_seed`].

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_model::Plan;
use trialnet_template::Variables;

use crate::adapter::Chain;
use crate::error::ChainError;
use crate::keys::Purpose;
use crate::keys::secp256k1::Key;

/// The name of the template variable that funds the senders of transactions and the scenario's accounts. It has the
/// format of `alloc` in an execution client's genesis.
pub const GENESIS_ALLOC: &str = "genesis_alloc";

/// Parses the balance of an account in [`GENESIS_ALLOC`], such as `100ether`.
///
/// # Errors
/// A description of the valid amounts, if `amount` is not one.
pub fn parse_wei(amount: &str) -> Result<u128, &'static str> {
    const HELP: &str = "write a whole number and `ether`, `gwei` or `wei`, such as \"100ether\"";
    // `gwei` also ends in `wei`, so it is tried first.
    for (unit, exponent) in [("ether", 18), ("gwei", 9), ("wei", 0)] {
        if let Some(number) = amount.strip_suffix(unit) {
            let number: u128 = number.trim_end().parse().map_err(|_| HELP)?;
            return number.checked_mul(10_u128.pow(exponent)).ok_or(HELP);
        }
    }
    Err(HELP)
}

/// Returns the name from which the key of the scenario's account `name` is derived. No step can have it as its ID.
pub fn key_name(name: &str) -> String {
    format!("account {name}")
}

/// Returns the key of the scenario's account `name`.
pub fn account_key(plan: &Plan, name: &str) -> Key {
    Key::derive(plan.key_seed(), Purpose::Account, &key_name(name))
}

/// Returns the template variable `accounts`: a list of tables with the strings `name`, `balance`, `address`,
/// `private_key` (32 bytes in hex) and `public_key` (33 bytes in hex). The address has Ethereum's format, unless the
/// chain has its own.
#[must_use]
pub fn describe_accounts(chain: &dyn Chain, plan: &Plan) -> Value {
    let format = chain.capabilities().accounts;
    let mut accounts = Vec::new();
    for (name, balance) in &plan.network.overrides.accounts {
        let key = account_key(plan, name);
        let address = match format {
            Some(format) => format.address(plan, name),
            None => format!("0x{}", key.address()),
        };
        accounts.push(json!({
            "name": name,
            "balance": balance,
            "address": address,
            "private_key": key.private(),
            "public_key": hex::encode(key.compressed_point()),
        }));
    }
    Value::Array(accounts)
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
