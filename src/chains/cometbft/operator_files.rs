//! Adapts configuration files that were written for another network, such as those that a chain publishes for its
//! operators. A node gets them from its group's `data`, or from the scenario's `files`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use trialnet_chain::{ChainError, operator_file};
use trialnet_model::{Node, Plan};

use super::config::{CONFIG_FILE, INDEXER, LIBP2P, PEX, PPROF_KEY, SIGNER_KEY, flatten, is_address, is_managed};
use super::ready_made::ReadyMadeFiles;

/// The paths that CometBFT uses unless a key names others. Overriding a key that has one of them changes nothing.
const STANDARD_PATHS: [&str; 7] = [
    "data",
    "config/genesis.json",
    "config/priv_validator_key.json",
    "data/priv_validator_state.json",
    "config/node_key.json",
    "config/addrbook.json",
    "data/cs.wal/wal",
];

/// The keys of the user's own files that trialnet has overridden, by file name.
#[derive(Default)]
pub(crate) struct Overridden(BTreeMap<&'static str, BTreeSet<String>>);

impl Overridden {
    pub(crate) fn add(&mut self, path: &'static str, key: &str) {
        self.0
            .entry(path.trim_prefix("config/"))
            .or_default()
            .insert(key.to_owned());
    }

    /// Returns a sentence for each file.
    pub(crate) fn into_notices(self) -> Vec<String> {
        let mut notices = Vec::new();
        for (file, keys) in self.0 {
            let keys = Vec::from_iter(keys).join(", ");
            notices.push(format!("the test network overrides these keys of your {file}: {keys}"));
        }
        notices
    }
}

/// Returns the node's own file at `path` in its home, as a table; `None` if it has none.
pub(crate) fn read(plan: &Plan, node: &Node, path: &str) -> Result<Option<toml::Table>, ChainError> {
    let text = match operator_file(plan, node, path) {
        Some(text) => Some(text),
        None => ReadyMadeFiles(plan).read(&node.name, path)?,
    };
    let parsed = text.map(|text| text.parse()).transpose();
    parsed.map_err(|error| ChainError::of_config(node, format!("{path}: {error}")))
}

/// Returns the values that a node keeps of its own `config.toml`, by dotted key, and adds the others to `overridden`.
pub(super) fn read_core(
    plan: &Plan,
    node: &Node,
    overridden: &mut Overridden,
) -> Result<BTreeMap<String, Value>, ChainError> {
    let Some(Value::Object(root)) = read(plan, node, CONFIG_FILE)?.map(|table| serde_json::json!(table)) else {
        return Ok(BTreeMap::new());
    };
    let mut values = flatten(root);
    // Steps send transactions. The other settings of a disabled mempool, such as a size of 0, do not suit a real one.
    let has_no_mempool = values.get("mempool.type").is_some_and(|kind| *kind == "nop");
    let is_dropped =
        |key: &str, value: &Value| is_overridden(key, value) || has_no_mempool && key.starts_with("mempool.");
    for (key, value) in values.extract_if(.., |key, value| is_dropped(key, value)) {
        let is_idle = value == "" || value == false || STANDARD_PATHS.iter().any(|path| value == *path);
        if !is_idle && key != "version" {
            overridden.add(CONFIG_FILE, &key);
        }
    }
    Ok(values)
}

/// Returns whether a test network cannot use this setting of a `config.toml`.
fn is_overridden(key: &str, value: &Value) -> bool {
    match key {
        // A published file leaves the name to the operator, and CometBFT does not start without one.
        "moniker" => *value == "",
        // State sync needs the servers and a block of the other network.
        PEX | PPROF_KEY | SIGNER_KEY | LIBP2P | "statesync.enable" => true,
        // Steps look their transactions up.
        INDEXER => *value != "kv",
        _ => is_managed(key) || value.as_str().is_some_and(is_address),
    }
}
