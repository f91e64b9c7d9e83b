//! The settings in which a node differs from the others.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::random::SeededRng;
use trialnet_model::{Network, Node, Plan};

use crate::adapter::{Chain, JobOutputs};

/// Returns whether [`draw_settings`] has anything to draw from.
#[must_use]
pub fn has_local_settings(chain: &dyn Chain, network: &Network) -> bool {
    chain.capabilities().inputs.is_some() || !list_local_settings(chain, network).is_empty()
}

/// Draws configuration keys for `node`: at least one of those in the definition's `explore.vary` that are local to a
/// node, and those of the chain's generator. A key that the scenario sets is left alone. `outputs` are those of the jobs.
#[must_use]
pub fn draw_settings(chain: &dyn Chain, plan: &Plan, node: &Node, outputs: &JobOutputs) -> BTreeMap<String, Value> {
    let mut rng = SeededRng::new(plan.seed, &format!("settings of {}", node.name));
    let mut possible = Vec::new();
    for (key, values) in list_local_settings(chain, &plan.network) {
        let Some(value) = rng.choose(&values) else { continue };
        let is_valid =
            plan.network.definition.is_some() || chain.configuration().check_config(&node.version, &key, value).is_ok();
        if is_valid && !node.config.contains_key(&key) {
            possible.push((key, value.clone()));
        }
    }
    let mut settings = BTreeMap::new();
    // One key is certain, so that the node differs even if every draw below fails.
    if let Some((key, value)) = rng.choose(&possible) {
        settings.insert(key.clone(), value.clone());
    }
    for (key, value) in possible {
        if rng.one_in(2) {
            settings.insert(key, value);
        }
    }
    if let Some(generator) = chain.capabilities().inputs {
        for (key, value) in generator.draw_settings(outputs, &mut rng) {
            if !plan.network.config.contains_key(&key) && !node.config.contains_key(&key) {
                settings.insert(key, value);
            }
        }
    }
    settings
}

/// Returns the configuration keys in the definition's `explore.vary` that are local to a node and that the network does
/// not set, with their values.
fn list_local_settings(chain: &dyn Chain, network: &Network) -> BTreeMap<String, Vec<Value>> {
    let rules = chain.configuration();
    let mut settings = BTreeMap::new();
    for (key, values) in chain.definition(network).explore.vary {
        let Some(key) = key.strip_prefix("config.") else {
            continue;
        };
        // Peer exchange changes the addresses of all nodes.
        if rules.is_in_genesis(key) || rules.is_shared(key) || chain.info().peer_exchange_key == Some(key) {
            continue;
        }
        // The plan of a chain definition has a default for each key, and validation has removed those that are set.
        if network.definition.is_some() || !network.config.contains_key(key) {
            settings.insert(key.to_owned(), values);
        }
    }
    settings
}
