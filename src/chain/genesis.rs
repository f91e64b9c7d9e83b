//! Applies a scenario's genesis file and fields to a JSON genesis.

pub mod file_check;
pub(crate) mod outline;
pub mod path;

use std::collections::BTreeMap;
use std::path::Path;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use trialnet_files::text::{self, MAX_TEMPLATE};
use trialnet_model::Network;

pub use self::outline::Filter;
use self::path::PathError;

/// The prefix of the configuration keys that set fields of `genesis.json`.
pub const PREFIX: &str = "genesis.";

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

/// Stores the `outline` of the genesis at `path` in `network`, and returns it.
///
/// # Errors
/// If the file cannot be read, or is not a JSON object.
pub fn load_outline(path: &Path, network: &mut Network, filter: Filter<'_>) -> Result<Value, String> {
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
pub fn unknown_field(document: &Value, path: &str, key: &str) -> PathError {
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

/// Sets the field at the dotted `path`. A number that replaces a string is written as a string, because Go's JSON
/// encodes 64-bit integers as strings and rejects them as numbers.
///
/// # Errors
/// If the path cannot exist in `document`.
pub fn set_field(document: &mut Value, path: &str, value: &Value) -> Result<(), PathError> {
    let slot = path::entry(document, PREFIX, &format!("{PREFIX}{path}"))?;
    *slot = match value {
        Value::Number(number) if slot.is_string() && !outline::is_reference(slot) => json!(number.to_string()),
        _ => value.clone(),
    };
    Ok(())
}
