//! The `genesis.*` keys of a scenario, for the chains that use CometBFT's `genesis.json`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::path::{self, PathError};

/// The prefix of the configuration keys that set fields of `genesis.json`.
pub(super) const PREFIX: &str = "genesis.";

const INITIAL_HEIGHT: &str = "genesis.initial_height";

/// The largest initial height. Later heights then stay below 2^53, the limit of exact integers in the HTML report.
const MAX_INITIAL_HEIGHT: u64 = 1 << 52;

/// Returns the height of the first block, or `None` if `genesis.initial_height` has an invalid value.
pub(super) fn initial_height(config: &BTreeMap<String, Value>) -> Option<u64> {
    let height = match config.get(INITIAL_HEIGHT) {
        None => 1,
        Some(Value::String(text)) => text.parse().ok()?,
        Some(value) => value.as_u64()?,
    };
    // CometBFT reads 0 as 1.
    (height <= MAX_INITIAL_HEIGHT).then_some(height.max(1))
}

/// Applies the `genesis.*` keys of `config` to `document`, and returns an error for each key that cannot be set.
///
/// CometBFT would silently ignore a misspelled field. A path outside `app_state` must therefore exist in `document` or
/// in `optional`, which lists the valid fields that `document` omits.
pub(super) fn apply(document: &mut Value, optional: &Value, config: &BTreeMap<String, Value>) -> Vec<PathError> {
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
    let default = path::get(document, at).or_else(|| path::get(optional, at));
    let (known, quoted) = (default.is_some(), default.is_some_and(Value::is_string));
    let slot = path::entry(document, PREFIX, key)?;
    if !known && field != "app_state" {
        let reason = "the genesis has no such field; `trialnet render` shows the genesis";
        return Err(PathError::invalid(key, reason));
    }
    // Go's JSON encodes 64-bit integers as strings and rejects them as numbers.
    *slot = match value {
        Value::Number(number) if quoted => json!(number.to_string()),
        _ => value.clone(),
    };
    Ok(())
}
