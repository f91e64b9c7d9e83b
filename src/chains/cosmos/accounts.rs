//! The accounts that trialnet derives for a network, and their staking token.

use serde_json::Value;
use trialnet_chain::accounts::key_name;
use trialnet_chain::tx::{funded_name, senders};
use trialnet_model::{Network, Plan};

use super::config::{BECH32_PREFIX, BOND_DENOM, CONSENSUS_PREFIX, DENOM, OPERATOR_PREFIX};
use super::tx::{Account, STAKE};

/// Derives an account from the key seed and a `name` that is used only within trialnet, such as a step ID.
pub(super) fn account(plan: &Plan, name: &str) -> Account {
    let name = &funded_name(plan, name);
    let account = Account::derive(plan.key_seed(), name, account_prefix(plan));
    account.on_chain(denom(plan), prefix(plan, OPERATOR_PREFIX, "valoper"))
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

/// Returns the name from which a node's operator account, the account that holds the node's stake, is derived.
pub(super) fn operator(node: &str) -> String {
    format!("operator of {node}")
}

/// Returns the names from which the genesis accounts are derived, in order of account number. The nodes' operator
/// accounts come first, then the accounts from which steps send transactions and proposals, then the scenario's.
pub(super) fn accounts(plan: &Plan) -> Vec<String> {
    let plan = plan.genesis_plan();
    let mut names: Vec<String> = plan.network.nodes.iter().map(|node| operator(&node.name)).collect();
    names.extend(senders(plan));
    let planned = plan.proposals().filter(|(step, ..)| !plan.is_sent(step.index));
    names.extend(planned.map(|(_, id, _)| id.to_owned()));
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
