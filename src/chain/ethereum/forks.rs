//! Hard forks: the part of a genesis that a running chain can be given anew.
//!
//! At each start geth takes the heights of the forks from its genesis, as long as the first block stays the same (`core/genesis.go`,
//! `SetupGenesisBlockWithOverride`). A node that is beyond a height which has changed throws away its blocks from there on.

use serde_json::Value;

use crate::backend::NodeSpec;
use crate::model::{Node, Plan};

/// In force from the first block on: the transactions that trialnet sends, and the receipts that it reads, are those of the last.
const ALWAYS: [&str; 8] = [
    "Homestead",
    "EIP150",
    "EIP155",
    "EIP158",
    "Byzantium",
    "Constantinople",
    "Petersburg",
    "Istanbul",
];
/// Those that a file may put at a height, in their order. Clique knows no later one that changes anything.
const SCHEDULED: [&str; 2] = ["Berlin", "London"];

/// The configuration keys of a node's forks with their heights. A fork for which the node has no height comes with the one before it; but one that an upgrade
/// is to bring does not come until then.
pub(super) fn keys(plan: &Plan, node: &Node) -> Vec<(String, toml::Value)> {
    let mut keys: Vec<_> = ALWAYS.map(|fork| (key(fork), 0.into())).into();
    let mut height = Some(0);
    for key in SCHEDULED.map(key) {
        let given = node.config.get(&key).or_else(|| plan.network.config.get(&key));
        let mut upgrades = plan.upgrades();
        let later = upgrades.any(|(_, upgrade)| upgrade.settings.config.contains_key(&key));
        height = given.and_then(Value::as_i64).or(height.filter(|_| !later));
        keys.extend(height.map(|height| (key, height.into())));
    }
    keys
}

/// Whether a configuration key is the height of a fork that a file may set.
pub(super) fn is_scheduled(name: &str) -> bool {
    SCHEDULED.into_iter().any(|fork| key(fork) == name)
}

/// The forks in the files of a node, in words.
pub(super) fn given(spec: &NodeSpec) -> Option<String> {
    let mut files = spec.components.iter().flat_map(|component| &component.files);
    let file = files.find(|file| file.path.as_os_str() == super::CONFIG)?;
    let document: toml::Table = toml::from_slice(&file.content).ok()?;
    let config = document.get("Eth")?.get("Genesis")?.get("Config")?;
    Some(words(|fork| config.get(format!("{fork}Block"))?.as_integer()))
}

/// The forks in the chain's configuration as a node tells it, in the same words.
pub(super) fn told(config: &Value) -> String {
    words(|fork| config[format!("{}Block", fork.to_lowercase())].as_i64())
}

fn words(height: impl Fn(&str) -> Option<i64>) -> String {
    let one = |fork| match height(fork) {
        Some(height) => format!("{fork} at height {height}"),
        None => format!("no {fork}"),
    };
    SCHEDULED.map(one).join(", ")
}

fn key(fork: &str) -> String {
    format!("Eth.Genesis.Config.{fork}Block")
}
