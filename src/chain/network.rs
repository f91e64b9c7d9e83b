//! The values that all chains derive from a plan when they generate their nodes' files.

use std::collections::BTreeMap;

use serde_json::Value;
use sha2::{Digest as _, Sha256};
use trialnet_model::{Node, Plan, Role};

use crate::config::ConfigProblem;
use crate::error::ChainError;

/// Returns a node's configuration keys, which override the network's. `convert` validates each key and returns its
/// value in the node's file, or `None` if the key does not belong there.
pub fn node_settings<'a, T>(
    plan: &'a Plan,
    node: &'a Node,
    convert: impl Fn(&str, &Value) -> Result<Option<T>, ConfigProblem>,
) -> Result<BTreeMap<&'a str, T>, ChainError> {
    let mut settings = BTreeMap::new();
    for (key, value) in plan.network.config.iter().chain(&node.config) {
        let converted = convert(key, value)
            .map_err(|problem| ChainError::of_config(node, format!("`{key}`: {}", problem.message)))?;
        if let Some(value) = converted {
            settings.insert(key.as_str(), value);
        }
    }
    Ok(settings)
}

/// Returns the chain ID of a run. Unless the scenario sets it, it is built from the scenario name and the seed, so that
/// nodes of runs that differ in either reject each other as peers. It has at most 50 characters, CometBFT's limit.
#[must_use]
pub fn chain_id(plan: &Plan) -> String {
    let in_genesis = plan.network.config.get("genesis.chain_id").and_then(Value::as_str);
    if let Some(id) = plan.network.overrides.chain_id.as_deref().or(in_genesis) {
        return id.to_owned();
    }
    let name: String = plan
        .network_name()
        .unwrap_or(&plan.scenario)
        .chars()
        .map(|char| if char.is_ascii_alphanumeric() { char } else { '-' })
        .take(33)
        .collect();
    format!("{name}-{:x}", plan.seed)
}

/// The name of the template variable that holds the numeric chain ID, for which transactions are signed.
pub const NETWORK_ID: &str = "network_id";

/// Checks the `chain_id` of a scenario whose chain uses it as [`NETWORK_ID`].
///
/// # Errors
/// A description of the valid IDs, if `id` is not one.
pub fn check_network_id(id: &str) -> Result<(), &'static str> {
    let is_valid = id.parse::<u64>().is_ok_and(|id| (1..1 << 53).contains(&id));
    is_valid.ok_or("use a positive number, such as \"1337\"")
}

/// Returns the number that nodes use as both chain ID and network ID. Unless the scenario sets it, it is derived from
/// the scenario name and the seed, and lies in a range that avoids public networks.
pub fn network_id(plan: &Plan) -> u64 {
    if let Ok(given) = chain_id(plan).parse() {
        return given;
    }
    let digest = Sha256::digest(chain_id(plan));
    let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    1_000_000_000 + u64::from(number) % 1_000_000_000
}

/// The `genesis_time` of every generated genesis. It is fixed so that the files are deterministic, and in the past
/// because nodes would wait for a future time. Only the first block has this time; later blocks have the real time.
pub const GENESIS_TIME: &str = "2025-01-01T00:00:00Z";

/// Serializes a value as a pretty-printed JSON file.
pub fn json_file(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Returns the validators in the genesis.
pub fn genesis_validators(plan: &Plan) -> impl Iterator<Item = &Node> {
    let nodes = &plan.genesis_plan().network.nodes;
    nodes
        .iter()
        .filter(|node| node.role == Role::Validator && node.power > 0)
}
