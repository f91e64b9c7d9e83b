//! Applies a scenario's genesis file and fields to a JSON genesis, especially to CometBFT's `genesis.json`.

pub mod file_check;
pub(crate) mod outline;
pub mod path;

use std::collections::BTreeMap;
use std::path::Path;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use trialnet_model::Network;
use trialnet_model::files::text::{self, MAX_TEMPLATE};

use self::path::PathError;

/// The prefix of the configuration keys that set fields of `genesis.json`.
pub const PREFIX: &str = "genesis.";

const INITIAL_HEIGHT: &str = "genesis.initial_height";

/// The largest initial height. Later heights then stay below 2^53, the limit of exact integers in the HTML report.
const MAX_INITIAL_HEIGHT: u64 = 1 << 52;

/// Returns the height of the first block, or `None` if `genesis.initial_height` has an invalid value.
pub fn initial_height(config: &BTreeMap<String, Value>) -> Option<u64> {
    let height = match config.get(INITIAL_HEIGHT) {
        None => 1,
        Some(Value::String(text)) => text.parse().ok()?,
        Some(value) => value.as_u64()?,
    };
    if height > MAX_INITIAL_HEIGHT {
        return None;
    }
    // CometBFT reads 0 as 1.
    Some(height.max(1))
}

/// Parses a JSON genesis.
///
/// # Errors
/// If it is not a JSON object, or has a number that would change when the document is written again.
pub fn parse(text: &[u8]) -> Result<Value, String> {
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

/// Returns the `outline` of the scenario's genesis file; `null` if it has none.
pub fn scenario_file(network: &Network) -> Value {
    let text = network.overrides.genesis_file.as_deref();
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Stores the `outline` of the CometBFT genesis at `path` in `network`, and returns it.
pub fn load(path: &Path, network: &mut Network, filter: outline::Filter<'_>) -> Result<Value, String> {
    let file = load_outline(path, network, filter)?;
    file_check::COMETBFT.check(&file)?;
    Ok(file)
}

fn load_outline(path: &Path, network: &mut Network, filter: outline::Filter<'_>) -> Result<Value, String> {
    // Unlike the outline, this checks every value and names the line of a mistake.
    if let Ok(text) = text::read(path, MAX_TEMPLATE) {
        serde_json::from_str::<BTreeMap<String, IgnoredAny>>(&text)
            .map_err(|error| format!("it is not a JSON object: {error}"))?;
    }
    let (file, source) = outline::read(path, filter).map_err(|error| error.to_string())?;
    network.overrides.genesis_file = Some(file.to_string());
    network.overrides.genesis_source = source;
    Ok(file)
}

/// Stores the file at `path` in `network`, to replace the `genesis` file that the chain's definition names. It is a
/// template unless it is larger than 16 MiB.
///
/// # Errors
/// If the file cannot be read, is empty, or is larger and not a JSON object.
pub fn import_genesis_template(path: &Path, network: &mut Network) -> Result<(), String> {
    if path.metadata().is_ok_and(|file| file.len() > MAX_TEMPLATE) {
        return load_outline(path, network, &mut |_, _| false).map(drop);
    }
    network.overrides.genesis_file = Some(read_text(path, MAX_TEMPLATE)?);
    Ok(())
}

/// Returns the text of a genesis file of at most `limit` bytes. Of a response of `/genesis`, returns the genesis.
pub fn read_text(path: &Path, limit: u64) -> Result<String, String> {
    let text = text::read(path, limit).map_err(|error| error.to_string())?;
    if text.trim().is_empty() {
        return Err("the file is empty".to_owned());
    }
    // The text is kept as it is, because a parsed number may lose digits.
    if let Some(genesis) = find_field(&text, "result").and_then(|result| find_field(result, "genesis")) {
        return Ok(genesis.to_owned());
    }
    if find_field(&text, "jsonrpc").is_some() {
        file_check::unwrap_response(parse(text.as_bytes())?)?;
    }
    Ok(text)
}

/// Returns the text of a field, if `text` is a JSON object that has it.
fn find_field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
    Some(fields.get(name).copied()?.get())
}

/// Returns whether the field at the dotted `path` may be new to the genesis of `network`.
pub fn may_add_field(network: &Network, path: &str) -> bool {
    // The fields of a saved state have already made its chain.
    network.data.from.is_some() || network.overrides.added_genesis_fields.contains(path)
}

/// Returns the error for the dotted `path`, which `document` lacks. `key` is the path as the scenario has it.
pub(super) fn unknown_field(document: &Value, path: &str, key: &str) -> PathError {
    let mut problem = "the genesis has no such field;".to_owned();
    let mut table = document;
    for segment in path.split('.') {
        if let Some(inner) = path::get(table, segment) {
            table = inner;
            continue;
        }
        if let Some(intended) = file_check::find_intended(segment, table) {
            problem = format!("the genesis has no field `{segment}`; did you mean `{intended}`?");
        }
        break;
    }
    PathError::invalid(
        key,
        format!("{problem} `trialnet render` shows the genesis, and `genesis.add` adds a field"),
    )
}

/// Copies the chain ID and the initial height of a genesis `file` to `network`, unless it already sets them.
pub fn import(file: &Value, network: &mut Network) {
    for field in ["chain_id", "initial_height"] {
        let Some(value) = file.get(field).cloned() else {
            continue;
        };
        if field != "chain_id" || network.overrides.chain_id.is_none() {
            network.config.entry(format!("{PREFIX}{field}")).or_insert(value);
        }
    }
    if let Some(Value::String(id)) = network.config.get("genesis.chain_id") {
        network.overrides.chain_id.get_or_insert_with(|| id.clone());
    }
}

/// Copies the time, the consensus parameters and the application's state from a genesis `file` to `document`.
pub fn merge_file(document: &mut Value, mut file: Value) {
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
/// A node would silently ignore a misspelled field. A path must therefore exist in `document` or in `optional`, which
/// lists the valid fields that `document` omits, unless `may_add` accepts it.
pub fn apply(
    document: &mut Value,
    optional: &Value,
    config: &BTreeMap<String, Value>,
    may_add: &dyn Fn(&str) -> bool,
) -> Vec<PathError> {
    let mut errors = Vec::new();
    for (key, value) in config {
        if key.starts_with(PREFIX)
            && let Err(error) = set(document, optional, key, value, may_add)
        {
            errors.push(error);
        }
    }
    if initial_height(config).is_none() {
        let reason = format!("the value must be an integer from 1 to {MAX_INITIAL_HEIGHT}");
        errors.push(PathError::invalid(INITIAL_HEIGHT, reason));
    }
    errors
}

/// Returns whether the dotted `path` is in the state of the application.
pub fn is_in_app_state(path: &str) -> bool {
    path.split('.').next() == Some("app_state")
}

fn set(
    document: &mut Value,
    optional: &Value,
    key: &str,
    value: &Value,
    may_add: &dyn Fn(&str) -> bool,
) -> Result<(), PathError> {
    let at = &key[PREFIX.len()..];
    if at.split('.').next() == Some("validators") {
        let reason = "trialnet writes the validator set; use `count` and `power` in `[network.groups]`";
        return Err(PathError::invalid(key, reason));
    }
    let default = path::get(document, at).or_else(|| path::get(optional, at)).cloned();
    // `path::entry` adds the field, so this error must be built first.
    let unknown = if default.is_some() || may_add(at) {
        None
    } else {
        Some(unknown_field(document, at, key))
    };
    // A path that cannot exist has a more precise error.
    let slot = path::entry(document, PREFIX, key)?;
    if let Some(error) = unknown {
        return Err(error);
    }
    *slot = default.unwrap_or_default();
    set_field(document, at, value)
}
