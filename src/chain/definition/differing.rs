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
    let is_valid = |key: &str, value: &Value| {
        plan.network.definition.is_some() || chain.configuration().check_config(&node.version, key, value).is_ok()
    };
    let mut possible = Vec::new();
    for (key, values) in list_local_settings(chain, &plan.network) {
        let value = rng.choose(&values).filter(|value| is_valid(&key, value));
        possible.extend(
            value
                .filter(|_| !node.config.contains_key(&key))
                .map(|value| (key.clone(), value.clone())),
        );
    }
    let mut settings: BTreeMap<_, _> = rng.choose(&possible).cloned().into_iter().collect();
    settings.extend(possible.into_iter().filter(|_| rng.one_in(2)));
    if let Some(generator) = chain.capabilities().inputs {
        let is_unset = |key: &String| !plan.network.config.contains_key(key) && !node.config.contains_key(key);
        let drawn = generator.draw_settings(outputs, &mut rng);
        settings.extend(drawn.into_iter().filter(|(key, _)| is_unset(key)));
    }
    settings
}

/// Returns the configuration keys in the definition's `explore.vary` that are local to a node and that the network does
/// not set, with their values.
fn list_local_settings(chain: &dyn Chain, network: &Network) -> BTreeMap<String, Vec<Value>> {
    let rules = chain.configuration();
    // Peer exchange changes the addresses of all nodes.
    let is_local =
        |key: &str| !rules.is_in_genesis(key) && !rules.is_shared(key) && chain.info().peer_exchange_key != Some(key);
    // The plan of a chain definition has a default for each key, and validation has removed those that are set.
    let is_unset = |key: &str| network.definition.is_some() || !network.config.contains_key(key);
    let select = |(key, values): (String, Vec<Value>)| {
        let key = key
            .strip_prefix("config.")
            .filter(|key| is_local(key) && is_unset(key))?;
        Some((key.to_owned(), values))
    };
    chain
        .definition(network)
        .explore
        .vary
        .into_iter()
        .filter_map(select)
        .collect()
}
