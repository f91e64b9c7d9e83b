//! Detects a chain's settings from the files and the address that its binary generates in the setup job, and finds the
//! scenario's keys that the binary would ignore.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_chain::genesis::path;
use trialnet_chain::{ChainError, ConfigProblem, PathError};
use trialnet_model::definition::spec::JobOutput;
use trialnet_model::{Network, Plan};

use super::config::{BECH32_PREFIX, CORE, DENOM, FEE_MARKET, GAS_PRICE, GOV_VERSION, MINIMUM_GAS_PRICES};
use super::fee::GasPrices;
use super::{APP, GENESIS, genesis};

/// The keys that [`detect`] always returns. The definition file lists them as `detected_keys`.
const KEYS: [&str; 5] = [BECH32_PREFIX, DENOM, GOV_VERSION, GAS_PRICE, FEE_MARKET];

/// Returns the value of each of [`KEYS`].
pub(super) fn detect(plan: &Plan, job: &JobOutput) -> Result<BTreeMap<String, Value>, ChainError> {
    let network = &plan.network;
    let defaults = genesis::default_document(job)?;
    check_keys(plan, &defaults, job)?;
    check_tx_index(plan)?;

    let prefix = configured_text(network, BECH32_PREFIX).or_else(|| printed_prefix(job));
    let prefix = prefix.ok_or_else(|| genesis::error("`keys add` printed no address; set `bech32_prefix`"))?;
    let denom = super::configured_denom(network).unwrap_or_else(|| genesis::bond_denom(&defaults["app_state"]));
    let denom = denom.to_owned();
    // The module has one table of parameters since SDK 0.47.
    let is_v1 = defaults["app_state"]["gov"]["params"].is_object();
    let detected_gov_version = if is_v1 { "v1" } else { "v1beta1" };
    let gov_version = configured_text(network, GOV_VERSION).unwrap_or_else(|| detected_gov_version.to_owned());
    let (required, has_market) = required_gas_price(plan, &defaults, &denom);
    let given_price = configured_text(network, GAS_PRICE);
    let follows_market = match network.config.get(FEE_MARKET) {
        Some(given) => given.clone(),
        None => Value::Bool(has_market && given_price.is_none()),
    };
    let gas_price = given_price.unwrap_or(required);

    let values = [
        prefix.into(),
        denom.into(),
        gov_version.into(),
        gas_price.into(),
        follows_market,
    ];
    Ok(KEYS.map(str::to_owned).into_iter().zip(values).collect())
}

fn configured_text(network: &Network, key: &str) -> Option<String> {
    network.config.get(key).and_then(Value::as_str).map(str::to_owned)
}

/// Returns the prefix of the first Bech32 address that the job printed.
fn printed_prefix(job: &JobOutput) -> Option<String> {
    // Which of the two streams has the address depends on the SDK version.
    let text = [&job.stdout, &job.stderr]
        .map(|bytes| String::from_utf8_lossy(bytes))
        .join("\n");
    let mut words = text.split(|char: char| char == '"' || char.is_whitespace());
    words.find_map(|word| Some(bech32::decode(word).ok()?.0.to_string()))
}

/// Returns a gas price that every node accepts at any step, and that satisfies the `feemarket` module if there is one.
/// Also returns whether there is.
fn required_gas_price(plan: &Plan, defaults: &Value, denom: &str) -> (String, bool) {
    let network = &plan.network;
    let mut prices = GasPrices::default();
    let configs = network.nodes.iter().map(|node| &node.config).chain([&network.config]);
    let configs = configs.chain(plan.upgrades().map(|(_, upgrade)| &upgrade.settings.config));
    for config in configs {
        if let Some(Value::String(text)) = config.get(MINIMUM_GAS_PRICES)
            && let Some(accepted) = GasPrices::parse(text)
        {
            prices.raise_to(&accepted, 1, denom);
        }
    }

    let mut defaults = defaults.clone();
    genesis::rename_denom(&mut defaults["app_state"], denom);
    let file = trialnet_chain::genesis::scenario_file(network);
    let documents = [&file, &defaults];
    let has_market = read_market_field(network, &documents, "params.enabled") == "true";
    if has_market {
        let fee_denom = read_market_field(network, &documents, "params.fee_denom");
        for field in ["params.min_base_gas_price", "state.base_gas_price"] {
            let amount = read_market_field(network, &documents, field);
            let base = GasPrices::parse(&format!("{amount}{fee_denom}"));
            // The base price rises while blocks are full.
            prices.raise_to(&base.unwrap_or_default(), 2, denom);
        }
    }
    if prices == GasPrices::default() {
        return (format!("0{denom}"), has_market);
    }
    (prices.to_string(), has_market)
}

/// Returns a field of the `feemarket` module as text: from the network's `config`, or else from the first of the
/// genesis `documents` that has it. The text is empty if none has.
fn read_market_field(network: &Network, documents: &[&Value], field: &str) -> String {
    let at = format!("app_state.feemarket.{field}");
    let configured = network.config.get(&format!("{GENESIS}{at}"));
    let value = configured.or_else(|| documents.iter().find_map(|document| path::get(document, &at)));
    value.map_or_default(|value| value.to_string().replace('"', ""))
}

/// Returns an error if a step proposes an upgrade, but no node can report the proposal's result and ID.
fn check_tx_index(plan: &Plan) -> Result<(), PathError> {
    const KEY: &str = "tx_index.indexer";
    let network = &plan.network;
    let mut indexers = network
        .nodes
        .iter()
        .map(|node| node.config.get(KEY).or(network.config.get(KEY)));
    if plan.proposals().next().is_some() && indexers.all(|indexer| indexer.is_some_and(|name| *name == "null")) {
        let reason = "an upgrade `plan` needs the transaction index of at least one node; set it to \"kv\"";
        return Err(PathError::invalid(KEY, reason));
    }
    Ok(())
}

/// Returns an error for the first key of the genesis or of `app.toml` that the binary does not know.
fn check_keys(plan: &Plan, defaults: &Value, job: &JobOutput) -> Result<(), PathError> {
    let app = job.files.get("genesis/config/app.toml");
    let app = app.map(|bytes| String::from_utf8_lossy(bytes)).unwrap_or_default();
    // A scenario may name the consensus parameters in either layout.
    let params = defaults
        .pointer("/consensus/params")
        .or(defaults.get("consensus_params"));
    let mut known = json!({ "genesis": {
        "app_state": defaults["app_state"], "consensus": { "params": params }, "consensus_params": params,
    } });
    known["app"] = toml::from_str(&app).unwrap_or_default();
    let core = job.files.get("genesis/config/config.toml");
    known["core"] = core.and_then(|bytes| toml::from_slice(bytes).ok()).unwrap_or_default();

    // The binaries of other versions may have other keys.
    let network = &plan.network;
    let nodes = network.nodes.iter().filter(|node| node.version == network.version);
    let upgrades = plan.upgrades().filter(|(_, upgrade)| upgrade.to == network.version);
    let configs = (nodes.map(|node| &node.config)).chain(upgrades.map(|(_, upgrade)| &upgrade.settings.config));
    for key in network.config.keys().chain(configs.flat_map(BTreeMap::keys)) {
        let name = key.rsplit('.').next().unwrap_or_default();
        // `app.toml` lists a key without a default as a comment.
        let is_app_key = key.starts_with(APP) && !app.contains(&format!("# {name} ="));
        let is_genesis_key = key.starts_with("genesis.app_state.") || key.starts_with("genesis.consensus");
        let is_genesis_key = is_genesis_key && !genesis::may_add_key(plan, key);
        if (is_app_key || is_genesis_key || key.starts_with(CORE)) && is_unknown(&known, key) {
            let problem = format!(
                "it would have no effect, as `init` of version {} writes no such key",
                network.version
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
