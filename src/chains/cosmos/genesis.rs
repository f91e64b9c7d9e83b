//! Builds the genesis from the binary's default module state, the plan's accounts and validators, and test network
//! overrides.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_chain::accounts::key_name;
use trialnet_chain::genesis::path;
use trialnet_chain::network::{GENESIS_TIME, genesis_validators};
use trialnet_chain::{ChainError, PathError, chain_id, genesis};
use trialnet_model::definition::spec::JobOutput;
use trialnet_model::{Ms, Plan};
use trialnet_template::PLACEHOLDER;

use super::accounts::{account, account_number, accounts, denom, notation, operator, power_reduction};
use super::config::BOND_DENOM;
use super::fee::{GasPrices, coins_in_json, is_denom};
use super::tx::{Candidate, DEFAULT_POWER_REDUCTION, GAS, STAKE, commission, is_ethereum_key};
use super::{evm, import};
use crate::cometbft;
use crate::cometbft::consensus_key;

/// How long a proposal is open for votes, unless the scenario sets another period in the genesis.
pub(super) const VOTING_PERIOD: Ms = Ms::secs(10);
/// The same for an expedited proposal. The SDK requires it to be shorter.
pub(super) const EXPEDITED_VOTING_PERIOD: Ms = Ms::secs(5);

/// The genesis path of the number of recent blocks over which missed signatures count toward jailing.
pub(super) const SIGNED_WINDOW: &str = "app_state.slashing.params.signed_blocks_window";

/// The balance of each account in addition to its current and future stakes, in units of voting power.
const BALANCE: u128 = 1_000_000;
/// The number of transactions whose fees each account can pay.
const FUNDED_TXS: u128 = 10_000_000;

/// The keys of the consensus parameters in the genesis since SDK 0.50, and before it.
const NEW_LAYOUT: &str = "genesis.consensus.params.";
const OLD_LAYOUT: &str = "genesis.consensus_params.";

/// Builds the `genesis.json` of a plan from the scenario's genesis file, or else from the output of the binary's `init`
/// command.
pub(super) fn document(plan: &Plan, job: &JobOutput) -> Result<Value, ChainError> {
    let mut state = default_document(job)?["app_state"].take();
    let placeholder = state == placeholder_state();
    rename_denom(&mut state, denom(plan));
    // A relayer needs the usual periods.
    if plan.generated_loads().next().is_some() && plan.network_name.is_none() {
        shorten_durations(&mut state);
    }
    let mut state = imported_state(plan).unwrap_or(state);
    add_accounts_and_validators(plan, &mut state)?;
    let (mut document, errors) = assemble(plan, state, placeholder);
    evm::add_token_metadata(&mut document["app_state"]);
    match errors.into_iter().next() {
        Some(error) => Err(error.into()),
        None => Ok(document),
    }
}

/// Returns the `app_state` of the scenario's genesis file, whose validators are unbonded; `None` without such a file.
fn imported_state(plan: &Plan) -> Option<Value> {
    genesis::scenario_file(&plan.network)
        .get_mut("app_state")
        .map(Value::take)
}

/// Parses an amount such as `5atom,10stake`, by denomination.
pub(super) fn parse_amounts(text: &str) -> Option<BTreeMap<String, u128>> {
    let mut coins = BTreeMap::new();
    for coin in text.split(',').map(str::trim) {
        let (amount, denom) = coin.split_at(coin.find(|char: char| char.is_ascii_alphabetic())?);
        let amount: u128 = amount.parse().ok()?;
        if amount == 0 || !is_denom(denom) || coins.insert(denom.to_owned(), amount).is_some() {
            return None;
        }
    }
    Some(coins)
}

/// Like [`parse_amounts`], in JSON.
pub(super) fn parse_coins(text: &str) -> Option<Value> {
    parse_amounts(text).map(coins_in_json)
}

pub(super) fn error(reason: &str) -> ChainError {
    ChainError::new("the genesis", reason)
}

/// Returns a stand-in for the genesis `app_state`, for use before the binary's `init` command has run.
pub(super) fn placeholder_state() -> Value {
    json!({ "auth": {}, "bank": {}, "genutil": {} })
}

/// Returns an error for each `genesis.*` key that can be rejected without running the binary's `init` command.
pub(super) fn check_paths(plan: &Plan) -> Vec<PathError> {
    assemble(plan, imported_state(plan).unwrap_or_else(placeholder_state), true).1
}

/// Builds the genesis with `state` as its `app_state`. Also returns an error for each `genesis.*` key that cannot be
/// set. `placeholder` means that `state` is an incomplete stand-in, so missing modules and lists are not errors.
fn assemble(plan: &Plan, state: Value, placeholder: bool) -> (Value, Vec<PathError>) {
    let mut errors = Vec::new();
    let key_types = consensus_key::allowed_types(plan);
    let mut document = json!({
        "genesis_time": GENESIS_TIME,
        "chain_id": chain_id(plan),
        "initial_height": "1",
        "consensus_params": {
            // The minimum increment of block time. With the default, a fast chain's time would run ahead of the clock.
            "block": { "max_bytes": "4194304", "max_gas": "-1", "time_iota_ms": "1" },
            "evidence": { "max_age_num_blocks": "100000", "max_age_duration": "172800000000000", "max_bytes": "1048576" },
            "validator": { "pub_key_types": key_types },
            "version": {},
        },
        "app_hash": "",
    });
    cometbft::genesis::merge_file(&mut document, genesis::scenario_file(&plan.network));
    document["app_state"] = state;
    for (at, value) in test_network_overrides(plan) {
        if (placeholder || path::get(&document, at).is_some())
            && let Ok(slot) = path::entry(&mut document, "", at)
        {
            *slot = value;
        }
    }
    // Only some versions of the SDK have these.
    let optional = json!({ "consensus_params": {
        "version": { "app": "0", "app_version": "0" },
        "abci": { "vote_extensions_enable_height": "0" },
        "synchrony": { "precision": "0", "message_delay": "0" },
        "feature": { "vote_extensions_enable_height": "0", "pbts_enable_height": "0" },
    } });
    let config = normalize_keys(plan, &mut errors);
    // The fields of the modules are compared with those of the binary, once its `init` has run.
    errors.extend(cometbft::genesis::apply(&mut document, &optional, &config, &|path| {
        cometbft::genesis::is_in_app_state(path) || may_add_key(plan, &format!("{}{path}", genesis::PREFIX))
    }));
    for error in &mut errors {
        // Name the key in the layout in which the scenario wrote it.
        if !plan.network.config.contains_key(&error.key) {
            error.key = error.key.replacen(OLD_LAYOUT, NEW_LAYOUT, 1);
        }
    }
    errors.retain(|error| !(placeholder && error.missing));
    (document, errors)
}

/// Returns whether `key` sets a field that may be new to the genesis, in either layout of the consensus parameters.
pub(super) fn may_add_key(plan: &Plan, key: &str) -> bool {
    let layouts = [key.to_owned(), key.replacen(OLD_LAYOUT, NEW_LAYOUT, 1)];
    let mut paths = layouts.iter().filter_map(|key| key.strip_prefix(genesis::PREFIX));
    paths.any(|path| genesis::may_add_field(&plan.network, path))
}

/// Returns the genesis that the binary's `init` command wrote in the setup job.
pub(super) fn default_document(job: &JobOutput) -> Result<Value, ChainError> {
    let file = job.files.get("genesis/config/genesis.json");
    match file.map(Vec::as_slice).unwrap_or_default() {
        file if file == PLACEHOLDER.as_bytes() => Ok(json!({ "app_state": placeholder_state() })),
        file => genesis::parse(file).map_err(|reason| error(&format!("`init` wrote an unusable genesis: {reason}"))),
    }
}

/// Returns the staking token of the modules' `state`.
pub(super) fn bond_denom(state: &Value) -> &str {
    state["staking"]["params"]["bond_denom"].as_str().unwrap_or(STAKE)
}

/// Replaces the staking token with `denom` in every module of the default `state`.
pub(super) fn rename_denom(state: &mut Value, denom: &str) {
    let old = bond_denom(state).to_owned();
    let mut pending = vec![state];
    while let Some(value) = pending.pop() {
        match value {
            Value::Object(table) => pending.extend(table.values_mut()),
            Value::Array(list) => pending.extend(list),
            Value::String(text) if *text == old => denom.clone_into(text),
            _ => {}
        }
    }
}

/// Shortens each duration in the default `state`, such as the unbonding time, to [`VOTING_PERIOD`], so that the work
/// that generated messages schedule happens during the run.
fn shorten_durations(state: &mut Value) {
    match state {
        Value::Object(table) => table.values_mut().for_each(shorten_durations),
        Value::Array(list) => list.iter_mut().for_each(shorten_durations),
        Value::String(text) if exceeds_voting_period(text) => *text = VOTING_PERIOD.to_string(),
        _ => {}
    }
}

/// Returns whether `text` is a duration in seconds, such as `1814400s`, that is longer than [`VOTING_PERIOD`].
fn exceeds_voting_period(text: &str) -> bool {
    let seconds = text.strip_suffix('s').and_then(|seconds| seconds.parse().ok());
    seconds.is_some_and(|seconds| Ms::secs(seconds) > VOTING_PERIOD)
}

/// Returns the plan's configuration keys with those of the genesis in the layout that trialnet writes and every SDK
/// version reads: `consensus_params` instead of `consensus.params`. Also reports keys that contradict each other.
fn normalize_keys(plan: &Plan, errors: &mut Vec<PathError>) -> BTreeMap<String, Value> {
    let mut config = BTreeMap::new();
    for (key, value) in &plan.network.config {
        let replaced = config.insert(key.replacen(NEW_LAYOUT, OLD_LAYOUT, 1), value.clone());
        if replaced.is_some() {
            errors.push(PathError::invalid(key, "`consensus.params` sets the same field"));
        } else if key == BOND_DENOM && value != denom(plan) {
            errors.push(PathError::invalid(
                key,
                "`denom` names another token; remove one of the keys",
            ));
        }
    }
    config
}

/// Adds the plan's accounts, balances and validators to `state`, the `app_state` of the genesis.
fn add_accounts_and_validators(plan: &Plan, state: &mut Value) -> Result<(), ChainError> {
    // Undelegated tokens do not unbond in time to be staked again, and a key may move away from its operator's node.
    let planned = plan.power_changes().filter(|(step, ..)| !plan.is_sent(step.index));
    let later: u128 = planned.map(|(.., power)| u128::from(power)).sum();
    let mut known = Vec::new();
    let mut balances = Vec::new();
    for name in &accounts(plan) {
        let number = import::listed_account_number(state, &plan.network, account_number(plan, name));
        let address = account(plan, name).address();
        let coins =
            declared_coins(plan, name).unwrap_or_else(|| initial_coins(plan, genesis_power(plan, name) + later));
        // The scenario's genesis file may already have one of the scenario's own accounts.
        if !import::has_account(state, &address) {
            known.push(json!({
                "@type": "/cosmos.auth.v1beta1.BaseAccount",
                "address": address,
                "pub_key": null,
                "account_number": number.to_string(),
                "sequence": "0",
            }));
        }
        let coins = import::take_other_coins(state, &address, coins);
        balances.push(json!({ "address": address, "coins": coins }));
    }
    // Chains with an EVM demand their minimum price even in the genesis.
    let pays_fees = is_ethereum_key(&notation(plan).key_type);
    let prices = if pays_fees {
        GasPrices::of(plan)
    } else {
        GasPrices::default()
    };
    let chain = chain_id(plan);
    // The SDK verifies signatures with account number 0 only at height 0, which it skips if the chain starts higher.
    let numbered = cometbft::genesis::initial_height(&plan.network.config) > Some(1);
    let gen_txs = genesis_validators(plan).map(|node| {
        let key = consensus_key::public_key(plan, &node.name);
        let candidate = Candidate {
            moniker: &node.name,
            key: &key.public,
            power: node.power,
            commission: commission(plan),
        };
        let name = operator(&node.name);
        let number = if numbered { account_number(plan, &name) } else { 0 };
        candidate.genesis_tx(&account(plan, &name), number, &chain, prices.clone())
    });
    for (pointer, own) in [("/auth/accounts", &mut known), ("/bank/balances", &mut balances)] {
        if let Some(Value::Array(existing)) = state.pointer(pointer) {
            own.extend_from_slice(existing);
        }
    }
    for (module, key, value) in [
        ("auth", "accounts", Value::from(known)),
        ("bank", "balances", balances.into()),
        ("genutil", "gen_txs", gen_txs.collect()),
    ] {
        let Some(Value::Object(of_module)) = state.get_mut(module) else {
            let reason = format!("the chain has no module `{module}`, which is required for accounts and validators");
            return Err(error(&reason));
        };
        of_module.insert(key.to_owned(), value);
    }
    Ok(())
}

/// Returns the voting power that the account derived from `name` stakes in the genesis.
fn genesis_power(plan: &Plan, name: &str) -> u128 {
    let validator = genesis_validators(plan).find(|node| operator(&node.name) == name);
    validator.map_or(0, |node| u128::from(node.power))
}

/// Returns the balance that the scenario's `accounts` give to the account derived from `name`, if any.
pub(super) fn declared_coins(plan: &Plan, name: &str) -> Option<Value> {
    let declared = &plan.network.overrides.accounts;
    let (_, balance) = declared.iter().find(|(own, _)| key_name(own) == name)?;
    parse_coins(balance)
}

/// Returns the balance of one of trialnet's accounts, which stakes tokens for a voting power of `power` and pays fees.
pub(super) fn initial_coins(plan: &Plan, power: u128) -> Value {
    let prices = GasPrices::of(plan);
    let fees = prices.fee(GAS).map(|(denom, fee)| (denom, fee * FUNDED_TXS));
    let mut coins: BTreeMap<_, _> = fees.into_iter().collect();
    let reduction = power_reduction(&plan.network);
    *coins.entry(denom(plan).to_owned()).or_default() +=
        BALANCE * reduction.max(DEFAULT_POWER_REDUCTION) + power * reduction;
    coins_in_json(coins)
}

/// Returns the genesis paths and values that replace SDK defaults which are unsuitable for a short test.
fn test_network_overrides(plan: &Plan) -> Vec<(&'static str, Value)> {
    let validators = plan.network.nodes.len().max(100);
    let zero = "0.000000000000000000";
    let deposit = json!([{ "denom": denom(plan), "amount": "1" }]);
    let period = VOTING_PERIOD.to_string();
    vec![
        ("app_state.staking.params.max_validators", validators.into()),
        // Allow practically unlimited undelegations.
        ("app_state.staking.params.max_entries", 10_000.into()),
        // Injected faults do not jail a validator unless the scenario sets the window. A jailed validator can regain
        // its full power at once.
        (SIGNED_WINDOW, "100000".into()),
        ("app_state.slashing.params.downtime_jail_duration", "1s".into()),
        ("app_state.slashing.params.slash_fraction_downtime", zero.into()),
        // Without inflation the supply is constant, so it can be compared with the sum of balances.
        ("app_state.mint.minter.inflation", zero.into()),
        ("app_state.mint.params.inflation_rate_change", zero.into()),
        ("app_state.mint.params.inflation_max", zero.into()),
        ("app_state.mint.params.inflation_min", zero.into()),
        // Proposals must be decided within a run.
        ("app_state.gov.voting_params.voting_period", period.as_str().into()),
        ("app_state.gov.deposit_params.min_deposit", deposit.clone()),
        ("app_state.gov.params.voting_period", period.into()),
        (
            "app_state.gov.params.expedited_voting_period",
            EXPEDITED_VOTING_PERIOD.to_string().into(),
        ),
        ("app_state.gov.params.min_deposit", deposit),
        // Load transactions are padded to their size with the memo.
        ("app_state.auth.params.max_memo_characters", "70000".into()),
    ]
}
