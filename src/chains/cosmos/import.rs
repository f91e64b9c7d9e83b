//! Prepares a scenario's genesis file, such as an export, for trialnet's validators and accounts.
//!
//! Trialnet has no keys for the file's validators, so it jails and unbonds them. Their delegations, rewards and signing
//! records stay valid and are kept. Genesis transactions then create trialnet's validators, as on a new chain, so these
//! have exactly the declared power and all votes in governance.

use std::collections::BTreeMap;
use std::path::Path;

use memchr::memmem::Finder;
use serde_json::{Value, json};
use trialnet_chain::accounts::COIN_TYPE;
use trialnet_chain::keys::mnemonic;
use trialnet_model::Network;
use trialnet_model::plan::overrides::AccountSource;

use super::accounts::parse_address;
use super::config::{BOND_DENOM, DENOM};
use super::tx::{COSMOS_COIN_TYPE, address_bytes, encode_address, module_address};
use crate::cometbft::genesis;

/// The addresses of the modules `bonded_tokens_pool` and `not_bonded_tokens_pool`, without prefix and checksum.
const POOLS: [&str; 2] = ["1fl48vsnmsdzcv85q5d2q4z5ajdha8yu3", "1tygms3xhhs3yv487phx3dw4a95jn7t7l"];
/// The number of characters in the checksum of a Bech32 address.
const CHECKSUM_LENGTH: usize = 6;
const BONDED: &str = "BOND_STATUS_BONDED";
/// An offset to the numbers of trialnet's accounts that sorts them after the file's accounts.
const SORT_LAST: u64 = 1 << 62;

/// Reads the genesis file at `path` into `network`, and unbonds the file's validators.
pub(super) fn load(path: &Path, network: &mut Network) -> Result<(), String> {
    let number_key = Finder::new("\"account_number\"");
    let pools = POOLS.map(Finder::new);
    let own = list_own_addresses(network);
    let is_own = |text: &[u8]| own.iter().any(|address| address.find(text).is_some());
    let mut accounts = 0_u64;
    let mut next_number = 0_u64;
    let mut file = genesis::load(path, network, &mut |list, text| match list {
        "app_state.auth.accounts" => {
            let number = number_key.find(text).and_then(|at| parse_first_number(&text[at..]));
            accounts += 1;
            next_number = next_number.max(number.unwrap_or(0).saturating_add(1));
            is_own(text)
        }
        "app_state.bank.balances" => is_own(text) || pools.iter().any(|pool| pool.find(text).is_some()),
        "app_state.staking.validators" => {
            let validator: Value = serde_json::from_slice(text).unwrap_or_default();
            validator["jailed"] != true || validator["status"] == BONDED
        }
        _ => false,
    })?;
    if !file["app_state"].is_object() {
        return Err("it has no `app_state` with the state of the modules".to_owned());
    }
    genesis::import(&file, network);
    adopt_denom(&file, network)?;
    let state = &mut file["app_state"];
    let first_number = if renumbers_accounts(state) {
        accounts
    } else {
        next_number
    };
    unbond_validators(state);
    merge_pools(state).ok_or("the balance of a staking pool is invalid")?;
    network.overrides.first_account_number = Some(first_number);
    network.overrides.genesis_file = Some(file.to_string());
    Ok(())
}

/// Returns searchers for the addresses that the scenario's own accounts may have, without prefix and checksum. The
/// chain's key type is not known yet, and its coin type only if the scenario sets it.
fn list_own_addresses(network: &Network) -> Vec<Finder<'static>> {
    let configured = network.config.get(COIN_TYPE).and_then(Value::as_u64);
    let coin_types = configured.map_or(vec![COSMOS_COIN_TYPE, mnemonic::DEFAULT_COIN_TYPE], |number| {
        vec![number as u32]
    });
    let mut addresses = Vec::new();
    for source in network.overrides.account_sources.values() {
        match source {
            AccountSource::Address(text) => addresses.extend(parse_address(text).map(|(_, bytes)| bytes)),
            AccountSource::Mnemonic(words) => {
                for key in coin_types
                    .iter()
                    .filter_map(|coin_type| mnemonic::derive_key(words, *coin_type))
                {
                    addresses.extend([address_bytes(&key, false), address_bytes(&key, true)]);
                }
            }
        }
    }
    let mut finders = Vec::new();
    for bytes in addresses {
        let encoded = encode_address(&bytes, "x");
        if let Some(data) = encoded.get(1..encoded.len().saturating_sub(CHECKSUM_LENGTH)) {
            finders.push(Finder::new(data).into_owned());
        }
    }
    finders
}

/// Returns whether `state` lists an account of any type with this address. [`load`] has kept those of the scenario.
pub(super) fn has_account(state: &Value, address: &str) -> bool {
    let mut accounts = state["auth"]["accounts"].as_array().into_iter().flatten();
    accounts.any(|account| account.to_string().contains(address))
}

/// Removes the balance of `address` from `state`. Returns `coins` with the other tokens of that balance, sorted.
pub(super) fn take_other_coins(state: &mut Value, address: &str, coins: Value) -> Value {
    let Some(balances) = state.pointer_mut("/bank/balances").and_then(Value::as_array_mut) else {
        return coins;
    };
    let mut lists: Vec<Value> = (balances.extract_if(.., |balance| balance["address"] == address))
        .map(|balance| balance["coins"].clone())
        .collect();
    lists.push(coins);
    let all = lists.iter().filter_map(Value::as_array).flatten();
    let by_denom: BTreeMap<_, _> = all.map(|coin| (coin["denom"].as_str(), coin.clone())).collect();
    by_denom.into_values().collect()
}

fn parse_first_number(text: &[u8]) -> Option<u64> {
    let start = text.iter().position(u8::is_ascii_digit)?;
    let digits = text[start..].split(|byte| !byte.is_ascii_digit()).next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns whether `state` is of SDK 0.46 or earlier, which sorts the accounts by number and then closes any gaps.
fn renumbers_accounts(state: &Value) -> bool {
    state["gov"]["params"].is_null() && state["gov"]["voting_params"].is_object()
}

/// Returns the number to list in `state` for one of trialnet's accounts, so that the chain assigns it `number`.
pub(super) fn listed_account_number(state: &Value, network: &Network, number: u64) -> u64 {
    let must_sort_last = network.overrides.first_account_number.is_some() && renumbers_accounts(state);
    number.saturating_add(if must_sort_last { SORT_LAST } else { 0 })
}

/// Sets the network's `denom` to the staking token of the genesis `file`. Fails if the scenario names another one.
fn adopt_denom(file: &Value, network: &mut Network) -> Result<(), String> {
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

/// Jails all validators, so that their stake cannot make them active again, and unbonds the bonded ones.
fn unbond_validators(state: &mut Value) {
    let validators = state.pointer_mut("/staking/validators").and_then(Value::as_array_mut);
    for validator in validators.into_iter().flatten().filter(|value| value.is_object()) {
        validator["jailed"] = true.into();
        if validator["status"] == BONDED {
            validator["status"] = "BOND_STATUS_UNBONDED".into();
        }
    }
    for (pointer, value) in [
        ("/staking/last_validator_powers", json!([])),
        ("/staking/last_total_power", json!("0")),
        // The bank module computes an empty supply from the balances, which will include trialnet's.
        ("/bank/supply", json!([])),
    ] {
        if let Some(field) = state.pointer_mut(pointer) {
            *field = value;
        }
    }
}

/// Moves the tokens of the bonded pool to the other pool, because the staking module compares each pool with its
/// validators' stake. Returns `None` if a balance is invalid.
fn merge_pools(state: &mut Value) -> Option<()> {
    let denom = state["staking"]["params"]["bond_denom"].clone();
    let Some(balances) = state.pointer_mut("/bank/balances").and_then(Value::as_array_mut) else {
        return Some(());
    };
    let mut total = 0_u128;
    let mut address = None;
    for pool in balances.extract_if(.., |balance| is_pool(balance)) {
        address = Some(module_address(pool["address"].as_str()?, "not_bonded_tokens_pool"));
        for coin in pool["coins"].as_array()? {
            total = total.checked_add(coin["amount"].as_str()?.parse().ok()?)?;
        }
    }
    if total > 0
        && let Some(address) = address
    {
        balances.push(json!({ "address": address, "coins": [{ "denom": denom, "amount": total.to_string() }] }));
    }
    Some(())
}

fn is_pool(balance: &Value) -> bool {
    let address = balance["address"].as_str().unwrap_or_default();
    POOLS.iter().any(|pool| address.contains(pool))
}

#[cfg(test)]
mod tests;
