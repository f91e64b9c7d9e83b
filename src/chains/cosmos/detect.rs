//! Detects a chain's settings from the files and the address that its binary generates in the setup job, and finds the
//! scenario's keys that the binary would ignore.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_chain::genesis::path;
use trialnet_chain::{ChainError, ConfigProblem, PathError};
use trialnet_model::Plan;
use trialnet_model::definition::spec::JobOutput;

use super::config::{BECH32_PREFIX, CORE, DENOM, FEE_MARKET, GAS_PRICE, GOV_VERSION, MINIMUM_GAS_PRICES};
use super::fee::GasPrices;
use super::{APP, GENESIS, genesis};

/// The keys that [`detect`] always returns. The definition file lists them as `detected_keys`.
const KEYS: [&str; 5] = [BECH32_PREFIX, DENOM, GOV_VERSION, GAS_PRICE, FEE_MARKET];

/// Returns the value of each of [`KEYS`].
pub(super) fn detect(plan: &Plan, job: &JobOutput) -> Result<BTreeMap<String, Value>, ChainError> {
    let (network, defaults) = (&plan.network, genesis::default_document(job)?);
    check_keys(plan, &defaults, job)?;
    check_tx_index(plan)?;

    let given = |key: &str| network.config.get(key).and_then(Value::as_str).map(str::to_owned);
    let prefix = given(BECH32_PREFIX).or_else(|| printed_prefix(job));
    let prefix = prefix.ok_or_else(|| genesis::error("`keys add` printed no address; set `bech32_prefix`"))?;
    let denom = super::configured_denom(network).unwrap_or_else(|| genesis::bond_denom(&defaults["app_state"]));
    let denom = denom.to_owned();
    // The module has one table of parameters since SDK 0.47.
    let is_v1 = defaults["app_state"]["gov"]["params"].is_object();
    let gov_version = given(GOV_VERSION).unwrap_or_else(|| if is_v1 { "v1" } else { "v1beta1" }.to_owned());
    let (required, has_market) = required_gas_price(plan, &defaults, &denom);
    let follows_market = network.config.get(FEE_MARKET).cloned();
    let follows_market = follows_market.unwrap_or_else(|| (has_market && given(GAS_PRICE).is_none()).into());
    let gas_price = given(GAS_PRICE).unwrap_or(required);

    let values = [prefix, denom, gov_version, gas_price]
        .map(Value::from)
        .into_iter()
        .chain([follows_market]);
    Ok(KEYS.map(str::to_owned).into_iter().zip(values).collect())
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
    let (network, mut prices) = (&plan.network, GasPrices::default());
    let configs = network.nodes.iter().map(|node| &node.config).chain([&network.config]);
    let configs = configs.chain(plan.upgrades().map(|(_, upgrade)| &upgrade.settings.config));
    for accepted in configs.filter_map(|config| GasPrices::parse(config.get(MINIMUM_GAS_PRICES)?.as_str()?)) {
        prices.raise_to(&accepted, 1, denom);
    }

    let mut defaults = defaults.clone();
    genesis::rename_denom(&mut defaults["app_state"], denom);
    let file = trialnet_chain::genesis::scenario_file(network);
    let market = |field: &str| {
        let at = format!("app_state.feemarket.{field}");
        let value = network.config.get(&format!("{GENESIS}{at}"));
        let value = value
            .or_else(|| path::get(&file, &at))
            .or_else(|| path::get(&defaults, &at));
        value
            .map(|value| value.to_string().replace('"', ""))
            .unwrap_or_default()
    };
    let has_market = market("params.enabled") == "true";
    if has_market {
        for field in ["params.min_base_gas_price", "state.base_gas_price"] {
            let base = GasPrices::parse(&format!("{}{}", market(field), market("params.fee_denom")));
            // The base price rises while blocks are full.
            prices.raise_to(&base.unwrap_or_default(), 2, denom);
        }
    }
    if prices == GasPrices::default() {
        return (format!("0{denom}"), has_market);
    }
    (prices.to_string(), has_market)
}

/// Returns an error if a step proposes an upgrade, but no node can report the proposal's result and ID.
fn check_tx_index(plan: &Plan) -> Result<(), PathError> {
    const KEY: &str = "tx_index.indexer";
    let network = &plan.network;
    let mut indexers = (network.nodes.iter()).map(|node| node.config.get(KEY).or(network.config.get(KEY)));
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
    let (mut keys, mut pending) = (Vec::new(), vec![(String::new(), known)]);
    while let Some((at, value)) = pending.pop() {
        match value.as_object() {
            Some(table) => pending.extend(table.iter().map(|(name, inner)| (format!("{at}.{name}"), inner))),
            None => keys.push(at[1..].to_owned()),
        }
    }
    keys.sort_by_key(|known| strsim::damerau_levenshtein(known, key));
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let suggest = |key| ConfigProblem::of_key(String::new()).with_suggestion(key, &keys).help;
    suggest(key.rsplit('.').next()?).or_else(|| suggest(key))
}

#[cfg(test)]
mod tests;
