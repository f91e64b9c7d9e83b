//! Detects a chain's settings from the files and the addresses that its binary generates in the setup job, and finds the
//! scenario's genesis fields that the binary would ignore.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_chain::accounts::COIN_TYPE;
use trialnet_chain::genesis::path;
use trialnet_chain::network::genesis_validators;
use trialnet_chain::{ChainError, ConfigProblem, PathError};
use trialnet_files::template_text;
use trialnet_model::definition::FileSource;
use trialnet_model::definition::spec::JobOutput;
use trialnet_model::plan::overrides::AccountSource;
use trialnet_model::{Network, Plan};
use trialnet_rpc::{Rpc, RpcError};

use super::accounts::{parse_address, power_reduction};
use super::config::{
    ACCOUNT_KEY_TYPE, BECH32_PREFIX, COMMISSION_RATE, CONSENSUS_PREFIX, DENOM, FEE_MARKET, GAS_PRICE, GOV_VERSION,
    MINIMUM_GAS_PRICES, OPERATOR_PREFIX, POWER_REDUCTION,
};
use super::defaults::APP_FILE;
use super::fee::GasPrices;
use super::tx::{COSMOS_COIN_TYPE, DEFAULT_COMMISSION, DEFAULT_POWER_REDUCTION, SECP256K1, is_ethereum_key};
use super::{APP, GENESIS, decimal, genesis};
use crate::cometbft::config::INDEXER;
use crate::cometbft::operator_files;

/// The gas price of a chain with an EVM, in the EVM's token (EIP-1559).
const BASE_FEE: &str = "feemarket.params.base_fee";

/// Returns the value of each of the definition's `detected_keys`.
pub(super) fn detect(plan: &Plan, job: &JobOutput) -> Result<BTreeMap<String, Value>, ChainError> {
    let network = &plan.network;
    let mut defaults = genesis::default_document(job)?;
    check_genesis_keys(plan, &defaults)?;
    check_tx_index(plan)?;

    let printed = printed_prefixes(job);
    let prefix = configured_text(network, BECH32_PREFIX).or_else(|| printed.first().cloned());
    let prefix = prefix.ok_or_else(|| genesis::error("`keys parse` printed no address; set `bech32_prefix`"))?;
    check_address_prefixes(network, &prefix)?;
    let further_prefix = |position: usize, suffix: &str| match printed.get(position) {
        Some(further) if printed[0] == prefix => further.clone(),
        _ => format!("{prefix}{suffix}"),
    };
    let denom = super::configured_denom(network).unwrap_or_else(|| genesis::bond_denom(&defaults["app_state"]));
    let denom = denom.to_owned();
    // The module has one table of parameters since SDK 0.47.
    let is_v1 = defaults["app_state"]["gov"]["params"].is_object();
    genesis::rename_denom(&mut defaults["app_state"], &denom);
    let state = State {
        network,
        documents: [trialnet_chain::genesis::scenario_file(network), defaults],
    };
    let has_market = state.text("feemarket.params.enabled") == "true";
    let least_commission = decimal::parse(&state.text("staking.params.min_commission_rate"));
    let key_type = configured_text(network, ACCOUNT_KEY_TYPE);
    let key_type = key_type.as_deref().or(printed_key_type(&job.log)).unwrap_or(SECP256K1);
    // No command prints it. A token with Ethereum's 18 decimals comes with Ethereum's keys.
    let power_reduction = if is_ethereum_key(key_type) {
        decimal::ONE
    } else {
        DEFAULT_POWER_REDUCTION
    };
    let has_base_fee = !state.text(BASE_FEE).is_empty() && state.text("feemarket.params.no_base_fee") != "true";

    let detected = json!({
        ACCOUNT_KEY_TYPE: key_type,
        COIN_TYPE: printed_coin_type(&job.log).unwrap_or(COSMOS_COIN_TYPE),
        POWER_REDUCTION: power_reduction.to_string(),
        BECH32_PREFIX: prefix,
        OPERATOR_PREFIX: further_prefix(2, "valoper"),
        CONSENSUS_PREFIX: further_prefix(4, "valcons"),
        DENOM: denom,
        GOV_VERSION: if is_v1 { "v1" } else { "v1beta1" },
        GAS_PRICE: required_gas_price(plan, &state, has_market, &denom)?,
        FEE_MARKET: (has_market || has_base_fee) && !network.config.contains_key(GAS_PRICE),
        COMMISSION_RATE: decimal::format(least_commission.unwrap_or(0).max(DEFAULT_COMMISSION)),
    });
    let mut values = BTreeMap::new();
    for (key, value) in detected.as_object().into_iter().flatten() {
        values.insert(key.clone(), network.config.get(key).unwrap_or(value).clone());
    }
    Ok(values)
}

/// Compares the voting powers that a node reports with the plan's. Returns a problem that names the chain's power
/// reduction, if trialnet has staked for a higher one. With a lower one, the chain has no validators and exits.
pub(super) async fn check_power_reduction(plan: &Plan, rpc: &Rpc) -> Result<Option<ConfigProblem>, RpcError> {
    let assumed = power_reduction(&plan.network);
    let data = &plan.network.data;
    if assumed == DEFAULT_POWER_REDUCTION || data.from.is_some() || !data.directories.is_empty() {
        return Ok(None);
    }
    let validators = rpc.validators(None).await?.validators;
    let reported: u128 = validators.iter().map(|validator| u128::from(validator.power)).sum();
    let planned: u128 = genesis_validators(plan).map(|node| u128::from(node.power)).sum();
    let Some(factor @ 10..) = reported.checked_div(planned) else {
        return Ok(None);
    };
    let message = format!("the validators have {factor} times the voting power that the scenario gives them");
    let help = format!("set `{POWER_REDUCTION} = {}` in `[network.config]`", assumed / factor);
    Ok(Some(ConfigProblem::of_value(message).with_help(help)))
}

/// The state of the modules in the genesis.
struct State<'a> {
    network: &'a Network,
    /// The scenario's file and the binary's defaults.
    documents: [Value; 2],
}

impl State<'_> {
    /// Returns the field at a dotted path: from the network's `config`, or else from the first document that has it.
    fn get(&self, field: &str) -> Option<&Value> {
        let at = format!("app_state.{field}");
        let configured = self.network.config.get(&format!("{GENESIS}{at}"));
        configured.or_else(|| self.documents.iter().find_map(|document| path::get(document, &at)))
    }

    /// Like [`Self::get`], as text, which is empty for a missing field.
    fn text(&self, field: &str) -> String {
        self.get(field)
            .map_or_default(|value| value.to_string().replace('"', ""))
    }
}

fn configured_text(network: &Network, key: &str) -> Option<String> {
    network.config.get(key).and_then(Value::as_str).map(str::to_owned)
}

/// Returns the prefixes of the Bech32 addresses that the job printed. `keys parse` prints those of an account, an
/// operator and a consensus key, each followed by that of its public key.
fn printed_prefixes(job: &JobOutput) -> Vec<String> {
    // Which of the two streams has the addresses depends on the SDK version.
    let text = [&job.stdout, &job.stderr]
        .map(|bytes| String::from_utf8_lossy(bytes))
        .join("\n");
    split_words(&text)
        .filter_map(|word| Some(bech32::decode(word).ok()?.0.to_string()))
        .collect()
}

/// Returns the type URL of the public key that `keys add` has printed.
fn printed_key_type(log: &str) -> Option<&str> {
    let (_, printed) = log.split_once("keys add")?;
    split_words(printed).find(|word| word.starts_with('/') && word.ends_with(".PubKey"))
}

/// Returns the default of `--coin-type` in the help of `keys add`.
fn printed_coin_type(log: &str) -> Option<u32> {
    let line = log.lines().find(|line| line.trim_start().starts_with("--coin-type"))?;
    line.rsplit_once("(default ")?
        .1
        .trim_end()
        .strip_suffix(')')?
        .parse()
        .ok()
}

fn split_words(output: &str) -> impl Iterator<Item = &str> {
    output.split(|char: char| char == '"' || char == '\\' || char.is_whitespace())
}

/// Returns an error for the first account of the scenario whose address is that of another chain.
fn check_address_prefixes(network: &Network, expected: &str) -> Result<(), ChainError> {
    for (name, source) in &network.overrides.account_sources {
        if let AccountSource::Address(text) = source
            && let Some((Some(prefix), _)) = parse_address(text)
            && prefix != expected
        {
            let reason =
                format!("`accounts.{name}` has an address of `{prefix}`, but this chain's are of `{expected}`");
            return Err(genesis::error(&reason));
        }
    }
    Ok(())
}

/// Returns a gas price that every node accepts at any step, and that satisfies the modules which demand a fee.
fn required_gas_price(plan: &Plan, state: &State<'_>, has_market: bool, denom: &str) -> Result<String, ChainError> {
    let mut prices = GasPrices::default();
    let mut accepted = list_minimum_prices(plan)?;
    let global = state
        .get("globalfee.params.minimum_gas_prices")
        .and_then(Value::as_array);
    let coins = global
        .into_iter()
        .flatten()
        .map(|coin| format!("{}{}", coin["amount"], coin["denom"]));
    accepted.push(coins.collect::<Vec<_>>().join(",").replace('"', ""));
    for text in accepted {
        prices.raise_to(&GasPrices::parse(&text).unwrap_or_default(), 1, denom);
    }
    if has_market {
        let fee_denom = state.text("feemarket.params.fee_denom");
        for field in ["feemarket.params.min_base_gas_price", "feemarket.state.base_gas_price"] {
            let base = GasPrices::parse(&format!("{}{fee_denom}", state.text(field)));
            // The base price rises while blocks are full.
            prices.raise_to(&base.unwrap_or_default(), 2, denom);
        }
    }
    let evm_denom = state.text("evm.params.evm_denom");
    for field in [BASE_FEE, "feemarket.params.min_gas_price"] {
        let least = GasPrices::parse(&format!("{}{evm_denom}", state.text(field)));
        prices.raise_to(&least.unwrap_or_default(), 2, denom);
    }
    if prices == GasPrices::default() {
        return Ok(format!("0{denom}"));
    }
    Ok(prices.to_string())
}

/// Returns each value of `minimum-gas-prices` that a node may have: in `config`, in an `app.toml`, or as a flag.
fn list_minimum_prices(plan: &Plan) -> Result<Vec<String>, ChainError> {
    let network = &plan.network;
    let key = MINIMUM_GAS_PRICES.trim_prefix(APP);
    let upgrades = || plan.upgrades().map(|(_, upgrade)| &upgrade.settings);
    let configs = network.nodes.iter().map(|node| &node.config).chain([&network.config]);
    let configs = configs.chain(upgrades().map(|settings| &settings.config));
    let configured = configs.filter_map(|config| config.get(MINIMUM_GAS_PRICES)?.as_str());
    let mut prices: Vec<String> = configured.map(str::to_owned).collect();
    for node in &network.nodes {
        let file = operator_files::read(plan, node, APP_FILE)?.unwrap_or_default();
        prices.extend(file.get(key).and_then(toml::Value::as_str).map(str::to_owned));
    }
    // A template need not be TOML before it is rendered, so its words are searched like those of a command line.
    let mut texts: Vec<String> = upgrades().map(|settings| settings.args.join(" ")).collect();
    let overrides = &network.overrides;
    for layer in (overrides.versions.values().chain(overrides.groups.values())).chain([&overrides.network]) {
        texts.push(layer.args.to_string());
        if let Some(FileSource::Template(template)) = layer.files.get(APP_FILE) {
            texts.extend(template_text::read(template).map(str::to_owned));
        }
    }
    for line in texts
        .iter()
        .flat_map(|text| text.lines())
        .filter(|line| !line.starts_with('#'))
    {
        let mut words = line.split([' ', '=', '"', '\'']).filter(|word| !word.is_empty());
        if words.any(|word| word.trim_prefix("--") == key) {
            prices.extend(words.next().map(str::to_owned));
        }
    }
    Ok(prices)
}

/// Returns an error if a step submits a proposal, but no node can report the proposal's result and ID.
fn check_tx_index(plan: &Plan) -> Result<(), PathError> {
    let network = &plan.network;
    let mut indexers = network
        .nodes
        .iter()
        .map(|node| node.config.get(INDEXER).or(network.config.get(INDEXER)));
    if plan.proposers().next().is_some() && indexers.all(|indexer| indexer.is_some_and(|name| *name == "null")) {
        let reason = "a proposal needs the transaction index of at least one node; set it to \"kv\"";
        return Err(PathError::invalid(INDEXER, reason));
    }
    Ok(())
}

/// Returns an error for the first key of the genesis that the binary does not know.
fn check_genesis_keys(plan: &Plan, defaults: &Value) -> Result<(), PathError> {
    // A scenario may name the consensus parameters in either layout.
    let params = defaults
        .pointer("/consensus/params")
        .or(defaults.get("consensus_params"));
    let known = json!({ "genesis": {
        "app_state": defaults["app_state"], "consensus": { "params": params }, "consensus_params": params,
    } });
    for key in plan.network.config.keys() {
        let is_checked = key.starts_with("genesis.app_state.") || key.starts_with("genesis.consensus");
        if is_checked && !genesis::may_add_key(plan, key) && is_unknown(&known, key) {
            let problem = format!(
                "it would have no effect, as `init` of version {} writes no such key",
                plan.network.version
            );
            let help = suggest_key(&known, key).map(|help| format!("; {help}"));
            return Err(PathError::invalid(key, problem + &help.unwrap_or_default()));
        }
    }
    Ok(())
}

/// Returns whether `key` is missing from a table of `known` that lists its keys. Lists and empty tables do not.
fn is_unknown(known: &Value, key: &str) -> bool {
    let mut value = known;
    for segment in key.split('.') {
        let Some(table) = value.as_object().filter(|table| !table.is_empty()) else {
            return false;
        };
        match table.get(segment) {
            // A module keeps its deprecated tables, such as `gov.voting_params`, as `null` next to `params`.
            Some(Value::Null) if segment.ends_with("_params") && table.contains_key("params") => return true,
            Some(inner) => value = inner,
            None => return true,
        }
    }
    false
}

/// Suggests a key of `known` that resembles `key`, or that has the same name in another table.
fn suggest_key(known: &Value, key: &str) -> Option<String> {
    let mut keys = Vec::new();
    let mut pending = vec![(String::new(), known)];
    while let Some((at, value)) = pending.pop() {
        match value.as_object() {
            Some(table) => pending.extend(table.iter().map(|(name, inner)| (format!("{at}.{name}"), inner))),
            None => keys.push(at[1..].to_owned()),
        }
    }
    keys.sort_by_key(|known| strsim::damerau_levenshtein(known, key));
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let name = key.rsplit('.').next()?;
    [name, key]
        .into_iter()
        .find_map(|text| ConfigProblem::of_key(String::new()).with_suggestion(text, &keys).help)
}

#[cfg(test)]
mod tests;
