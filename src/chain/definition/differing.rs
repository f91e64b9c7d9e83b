//! The settings in which a node differs from the others.

use std::collections::BTreeMap;

use serde_json::Value;
use trialnet_model::{Node, Plan};

use crate::random::SeededRng;
use crate::{Chain, JobOutputs};

/// Draws configuration keys for `node`: about half of those in the definition's `explore.vary` that are local to a
/// node, and those of the chain's generator. A key that the scenario sets is left alone. `outputs` are those of the jobs.
#[must_use]
pub fn draw_settings(chain: &dyn Chain, plan: &Plan, node: &Node, outputs: &JobOutputs) -> BTreeMap<String, Value> {
    let mut rng = SeededRng::new(plan.seed, &format!("settings of {}", node.name));
    let rules = chain.configuration();
    let mut settings = BTreeMap::new();
    for (key, values) in chain.definition(&plan.network).explore.vary {
        let (Some(key), Some(value)) = (key.strip_prefix("config."), rng.choose(&values)) else {
            continue;
        };
        // Peer exchange changes the addresses of all nodes.
        let is_local =
            !rules.is_in_genesis(key) && !rules.is_shared(key) && chain.info().peer_exchange_key != Some(key);
        let is_valid = plan.network.definition.is_some() || rules.check_config(&node.version, key, value).is_ok();
        if rng.one_in(2) && is_local && is_valid {
            settings.insert(key.to_owned(), value.clone());
        }
    }
    if let Some(generator) = chain.capabilities().inputs {
        settings.extend(generator.draw_settings(outputs, &mut rng));
    }
    // The plan of a chain definition has a default for each of its keys.
    let is_default = |key: &String| plan.network.definition.is_some() || !plan.network.config.contains_key(key);
    settings.retain(|key, _| is_default(key) && !node.config.contains_key(key));
    settings
}
