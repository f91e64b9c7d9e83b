//! Applies a scenario's genesis file and fields to a JSON genesis, especially to CometBFT's `genesis.json`.

pub(crate) mod outline;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use trialnet_model::Network;

use super::path::{self, PathError};

/// The prefix of the configuration keys that set fields of `genesis.json`.
pub(crate) const PREFIX: &str = "genesis.";

const INITIAL_HEIGHT: &str = "genesis.initial_height";

/// The largest initial height. Later heights then stay below 2^53, the limit of exact integers in the HTML report.
const MAX_INITIAL_HEIGHT: u64 = 1 << 52;

/// Returns the height of the first block, or `None` if `genesis.initial_height` has an invalid value.
pub(crate) fn initial_height(config: &BTreeMap<String, Value>) -> Option<u64> {
    let height = match config.get(INITIAL_HEIGHT) {
        None => 1,
        Some(Value::String(text)) => text.parse().ok()?,
        Some(value) => value.as_u64()?,
    };
    // CometBFT reads 0 as 1.
    (height <= MAX_INITIAL_HEIGHT).then_some(height.max(1))
}

/// Parses a JSON genesis.
///
/// # Errors
/// If it is not a JSON object, or has a number that would change when the document is written again.
pub(crate) fn parse(text: &[u8]) -> Result<Value, String> {
    let document = serde_json::from_slice(text).map_err(|error| format!("it is not a JSON object: {error}"));
    let document = Value::Object(document?);
    match find_float(&document, 1e18) {
        Some(number) => Err(format!(
            "trialnet cannot preserve the number {number:e}, which exceeds 64 bits"
        )),
        None => Ok(document),
    }
}

/// Returns the first floating-point number in `value` whose magnitude is at least `min`.
fn find_float(value: &Value, min: f64) -> Option<f64> {
    match value {
        Value::Array(list) => list.iter().find_map(|value| find_float(value, min)),
        Value::Object(table) => table.values().find_map(|value| find_float(value, min)),
        _ => value.as_f64().filter(|number| value.is_f64() && number.abs() >= min),
    }
}

/// Returns the [`outline`] of the scenario's genesis file; `null` if it has none.
pub(crate) fn scenario_file(network: &Network) -> Value {
    let text = network.overrides.genesis_file.as_deref();
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Stores the [`outline`] of the genesis file at `path` in `network`, and returns it.
pub(crate) fn load(path: &Path, network: &mut Network, filter: outline::Filter<'_>) -> Result<Value, String> {
    let (file, source) = outline::read(path, filter).map_err(|error| error.to_string())?;
    (network.overrides.genesis_file, network.overrides.genesis_source) = (Some(file.to_string()), source);
    Ok(file)
}

/// The size in bytes of the largest genesis file that is a template.
const MAX_TEMPLATE: u64 = 16 << 20;

/// Stores the file at `path` in `network`, to replace the `genesis` file that the chain's definition names. It is a
/// template unless it is larger than 16 MiB.
///
/// # Errors
/// If the file cannot be read, or is larger and not a JSON object.
pub fn import_genesis_template(path: &Path, network: &mut Network) -> Result<(), String> {
    if path.metadata().is_ok_and(|file| file.len() > MAX_TEMPLATE) {
        return load(path, network, &mut |_, _| false).map(drop);
    }
    network.overrides.genesis_file = Some(std::fs::read_to_string(path).map_err(|error| error.to_string())?);
    Ok(())
}

/// Copies the chain ID and the initial height of a genesis `file` to `network`, unless it already sets them.
pub(crate) fn import(file: &Value, network: &mut Network) {
    let fields = ["chain_id", "initial_height"].into_iter();
    for (field, value) in fields.filter_map(|field| Some((field, file.get(field)?.clone()))) {
        if field != "chain_id" || network.overrides.chain_id.is_none() {
            network.config.entry(format!("{PREFIX}{field}")).or_insert(value);
        }
    }
}

/// Copies the time, the consensus parameters and the application's state from a genesis `file` to `document`.
pub(crate) fn merge_file(document: &mut Value, mut file: Value) {
    for (from, to) in [
        ("/genesis_time", "genesis_time"),
        ("/consensus_params", "consensus_params"),
        // The layout of Cosmos SDK 0.50 and later.
        ("/consensus/params", "consensus_params"),
        ("/app_hash", "app_hash"),
        ("/app_state", "app_state"),
    ] {
        if let Some(value) = file.pointer_mut(from).filter(|value| !value.is_null()) {
            document[to] = value.take();
        }
    }
}

/// Sets the field at the dotted `path`. A number that replaces a string is written as a string, because Go's JSON
/// encodes 64-bit integers as strings and rejects them as numbers.
pub(super) fn set_field(document: &mut Value, path: &str, value: &Value) -> Result<(), PathError> {
    let slot = path::entry(document, PREFIX, &format!("{PREFIX}{path}"))?;
    *slot = match value {
        Value::Number(number) if slot.is_string() && !outline::is_reference(slot) => json!(number.to_string()),
        _ => value.clone(),
    };
    Ok(())
}

/// Applies the `genesis.*` keys of `config` to `document`, and returns an error for each key that cannot be set.
///
/// CometBFT would silently ignore a misspelled field. A path outside `app_state` must therefore exist in `document` or
/// in `optional`, which lists the valid fields that `document` omits.
pub(crate) fn apply(document: &mut Value, optional: &Value, config: &BTreeMap<String, Value>) -> Vec<PathError> {
    let keys = config.iter().filter(|(key, _)| key.starts_with(PREFIX));
    let mut errors: Vec<PathError> = keys
        .filter_map(|(key, value)| set(document, optional, key, value).err())
        .collect();
    if initial_height(config).is_none() {
        let reason = format!("the value must be an integer from 1 to {MAX_INITIAL_HEIGHT}");
        errors.push(PathError::invalid(INITIAL_HEIGHT, reason));
    }
    errors
}

fn set(document: &mut Value, optional: &Value, key: &str, value: &Value) -> Result<(), PathError> {
    let at = &key[PREFIX.len()..];
    let field = at.split('.').next().unwrap_or_default();
    if field == "validators" {
        let reason = "trialnet writes the validator set; use `count` and `power` in `[network.groups]`";
        return Err(PathError::invalid(key, reason));
    }
    let default = path::get(document, at).or_else(|| path::get(optional, at)).cloned();
    let slot = path::entry(document, PREFIX, key)?;
    if default.is_none() && field != "app_state" {
        let reason = "the genesis has no such field; `trialnet render` shows the genesis";
        return Err(PathError::invalid(key, reason));
    }
    *slot = default.unwrap_or_default();
    set_field(document, at, value)
}
