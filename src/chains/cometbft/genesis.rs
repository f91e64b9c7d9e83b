//! CometBFT's `genesis.json`, which Cosmos SDK chains share: its fields, and a scenario's changes to them.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use trialnet_chain::PathError;
use trialnet_chain::genesis::file_check::Format;
use trialnet_chain::genesis::{Filter, PREFIX, load_outline, path, set_field, unknown_field};
use trialnet_model::Network;

/// The genesis of CometBFT and of the Cosmos SDK.
const FORMAT: Format = Format {
    name: "CometBFT or Cosmos SDK",
    used: &[
        "chain_id",
        "genesis_time",
        "initial_height",
        "consensus_params",
        "consensus",
        "app_hash",
        "app_state",
    ],
    ignored: &["validators", "app_name", "app_version"],
    nested: &[
        ("consensus", &["params"]),
        ("params", CONSENSUS_PARAMS),
        ("consensus_params", CONSENSUS_PARAMS),
        ("block", &["max_bytes", "max_gas"]),
        ("evidence", &["max_age_num_blocks", "max_age_duration", "max_bytes"]),
        ("validator", &["pub_key_types"]),
        ("abci", &["vote_extensions_enable_height"]),
        ("feature", &["vote_extensions_enable_height", "pbts_enable_height"]),
        ("synchrony", &["precision", "message_delay"]),
    ],
};

const CONSENSUS_PARAMS: &[&str] = &[
    "block",
    "evidence",
    "validator",
    "version",
    "abci",
    "feature",
    "synchrony",
];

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
    if height > MAX_INITIAL_HEIGHT {
        return None;
    }
    // CometBFT reads 0 as 1.
    Some(height.max(1))
}

/// Stores the outline of the genesis at `path` in `network`, and returns it.
pub(crate) fn load(path: &Path, network: &mut Network, filter: Filter<'_>) -> Result<Value, String> {
    let file = load_outline(path, network, filter)?;
    FORMAT.check(&file)?;
    Ok(file)
}

/// Copies the chain ID and the initial height of a genesis `file` to `network`, unless it already sets them.
pub(crate) fn import(file: &Value, network: &mut Network) {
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

/// Applies the `genesis.*` keys of `config` to `document`, and returns an error for each key that cannot be set.
///
/// A node would silently ignore a misspelled field. A path must therefore exist in `document` or in `optional`, which
/// lists the valid fields that `document` omits, unless `may_add` accepts it.
pub(crate) fn apply(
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
pub(crate) fn is_in_app_state(path: &str) -> bool {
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
