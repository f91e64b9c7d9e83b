//! Prepares the application state of a scenario's genesis file, such as an export, for trialnet's validators.

use serde_json::{Value, json};
use trialnet_model::Network;

use super::{BOND_DENOM, DENOM};

/// The modules whose lists describe the validators of the original chain, whose keys trialnet does not have.
const VALIDATOR_MODULES: [&str; 4] = ["staking", "distribution", "slashing", "evidence"];
/// The module accounts that hold the stakes and rewards of those validators.
const POOLS: [&str; 3] = ["bonded_tokens_pool", "not_bonded_tokens_pool", "distribution"];

/// Sets the network's `denom` to the staking token of the genesis `file`. Fails if the scenario names another one.
pub(super) fn adopt_denom(file: &Value, network: &mut Network) -> Result<(), String> {
    let denom = file.pointer("/app_state/staking/params/bond_denom");
    let denom = denom.ok_or("it has no `app_state.staking.params.bond_denom`")?;
    let mut given = [DENOM, BOND_DENOM]
        .into_iter()
        .filter_map(|key| network.config.get(key));
    if let Some(other) = given.find(|given| *given != denom) {
        return Err(format!(
            "its `bond_denom` is {denom}, which cannot be changed to {other}"
        ));
    }
    network.config.insert(DENOM.to_owned(), denom.clone());
    Ok(())
}

/// Removes the validators from `state`, with their delegations and rewards, and raises each account number by
/// `reserved`, the number of trialnet's own accounts.
pub(super) fn prepare_state(state: &mut Value, reserved: u64) {
    for module in VALIDATOR_MODULES {
        let fields = state.get_mut(module).and_then(Value::as_object_mut);
        let lists = fields.into_iter().flat_map(|fields| fields.values_mut());
        lists.filter_map(Value::as_array_mut).for_each(Vec::clear);
    }
    for (pointer, value) in [
        ("/staking/exported", json!(false)),
        ("/staking/last_total_power", json!("0")),
        ("/distribution/fee_pool/community_pool", json!([])),
        ("/distribution/previous_proposer", json!("")),
        // The bank module computes an empty supply from the balances.
        ("/bank/supply", json!([])),
    ] {
        if let Some(field) = state.pointer_mut(pointer) {
            *field = value;
        }
    }
    let accounts = state.pointer_mut("/auth/accounts").and_then(Value::as_array_mut);
    let mut pools = Vec::new();
    for account in accounts.into_iter().flatten() {
        renumber(account, reserved);
        if POOLS.iter().any(|pool| account["name"] == *pool) {
            pools.extend(account.pointer("/base_account/address").cloned());
        }
    }
    if let Some(balances) = state.pointer_mut("/bank/balances").and_then(Value::as_array_mut) {
        balances.retain(|balance| !pools.contains(&balance["address"]));
    }
}

/// Raises the number of an account by `offset`. Module and vesting accounts keep the number in a nested table.
fn renumber(account: &mut Value, offset: u64) {
    for (key, value) in account.as_object_mut().into_iter().flatten() {
        match value.as_str().and_then(|number| number.parse::<u64>().ok()) {
            Some(number) if key == "account_number" => *value = number.saturating_add(offset).to_string().into(),
            _ => renumber(value, offset),
        }
    }
}
