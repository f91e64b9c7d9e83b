//! The accounts that trialnet derives for a network, and their staking token.

use serde_json::Value;
pub(super) use trialnet_chain::accounts::operator;
use trialnet_chain::accounts::{derive_key, key_name, source_of};
use trialnet_chain::tx::{funded_name, senders};
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Network, Plan};

use super::config::{
    ACCOUNT_KEY_TYPE, BECH32_PREFIX, BOND_DENOM, CONSENSUS_PREFIX, DENOM, OPERATOR_PREFIX, POWER_REDUCTION,
};
use super::tx::{Account, DEFAULT_POWER_REDUCTION, Notation, SECP256K1, STAKE};
use crate::ethereum::accounts::parse_ethereum_address;

/// Derives an account from a `name` that is used only within trialnet, such as a step ID.
pub(super) fn account(plan: &Plan, name: &str) -> Account {
    let account = Account::new(derive_key(plan, name), notation(plan));
    match source_of(plan, name) {
        Some(AccountSource::Address(text)) => account.at(parse_address(text).unwrap_or_default().1),
        _ => account,
    }
}

/// Returns how the chain writes accounts and stakes. Until that has been detected, these are the SDK's defaults.
pub(super) fn notation(plan: &Plan) -> Notation {
    let key_type = plan.network.config.get(ACCOUNT_KEY_TYPE).and_then(Value::as_str);
    Notation {
        key_type: key_type.unwrap_or(SECP256K1).to_owned(),
        prefix: account_prefix(plan).to_owned(),
        operator_prefix: prefix(plan, OPERATOR_PREFIX, "valoper"),
        denom: denom(plan).to_owned(),
        power_reduction: power_reduction(&plan.network),
    }
}

/// Returns the number of staked tokens per unit of voting power.
pub(super) fn power_reduction(network: &Network) -> u128 {
    let configured = network.config.get(POWER_REDUCTION).and_then(parse_power_reduction);
    configured.unwrap_or(DEFAULT_POWER_REDUCTION)
}

/// Parses a power of ten up to 10^18, as a number or a string.
pub(super) fn parse_power_reduction(value: &Value) -> Option<u128> {
    let number = value.to_string().trim_matches('"').parse().ok()?;
    (0..=18)
        .any(|exponent| number == 10_u128.pow(exponent))
        .then_some(number)
}

/// Parses an address in Bech32 or in Ethereum's format. Returns the prefix of the former, and the bytes.
pub(super) fn parse_address(text: &str) -> Option<(Option<String>, Vec<u8>)> {
    if let Ok(bytes) = parse_ethereum_address(text) {
        return Some((None, bytes.into()));
    }
    let (prefix, bytes) = bech32::decode(text).ok()?;
    Some((Some(prefix.to_lowercase()), bytes))
}

fn account_prefix(plan: &Plan) -> &str {
    let configured = plan.network.config.get(BECH32_PREFIX);
    configured.and_then(Value::as_str).unwrap_or("cosmos")
}

/// Returns the prefix of consensus addresses.
pub(super) fn consensus_prefix(plan: &Plan) -> String {
    prefix(plan, CONSENSUS_PREFIX, "valcons")
}

/// Returns the prefix in the configuration key `key`. Until it has been detected, that is the SDK's default: the prefix
/// of accounts with a `suffix`.
fn prefix(plan: &Plan, key: &str, suffix: &str) -> String {
    match plan.network.config.get(key) {
        Some(Value::String(prefix)) => prefix.clone(),
        _ => format!("{}{suffix}", account_prefix(plan)),
    }
}

/// Returns the denomination of the staking token. Until it has been detected, that is the SDK's default.
pub(super) fn denom(plan: &Plan) -> &str {
    configured_denom(&plan.network).unwrap_or(STAKE)
}

/// Returns the staking token that the network's `config` names, either as `denom` or in the genesis.
pub(super) fn configured_denom(network: &Network) -> Option<&str> {
    [DENOM, BOND_DENOM]
        .into_iter()
        .find_map(|key| network.config.get(key)?.as_str())
}

/// Returns the names from which the genesis accounts are derived, in order of account number. The nodes' operator
/// accounts come first, then the accounts from which steps send transactions and proposals, then the scenario's.
pub(super) fn accounts(plan: &Plan) -> Vec<String> {
    let plan = plan.genesis_plan();
    let mut names: Vec<String> = plan.network.nodes.iter().map(|node| operator(&node.name)).collect();
    names.extend(senders(plan));
    let planned = plan.proposers().filter(|(step, _)| !plan.is_sent(step.index));
    names.extend(planned.map(|(_, id)| id.to_owned()));
    names.extend(plan.network.overrides.accounts.keys().map(|name| key_name(name)));
    names
}

/// Returns the number that the chain assigns to the genesis account derived from `name`.
pub(super) fn account_number(plan: &Plan, name: &str) -> u64 {
    let name = &funded_name(plan, name);
    if let Some(number) = plan.network.overrides.account_numbers.get(name) {
        return *number;
    }
    let index = accounts(plan).iter().position(|other| other == name);
    let first = plan.network.overrides.first_account_number.unwrap_or(0);
    first.saturating_add(index.unwrap_or(0) as u64)
}
