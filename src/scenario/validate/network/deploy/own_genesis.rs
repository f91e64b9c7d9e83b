//! Detects a network whose pods make their own genesis and keys.
//!
//! Trialnet's genesis and keys reach deployed pods only through templates. If all nodes are deployed and no template
//! reads a variable that contains them, the chain cannot be the one that trialnet has generated.

use trialnet_model::capability::need;
use trialnet_template::Templates;

use crate::raw;
use crate::validate::needs::{CONFIGURATION_KEYS, require_of_network};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// The variables that contain the genesis or the nodes' keys, besides `group.nodes`.
const GENERATED: [&str; 4] = ["genesis_url", "nodes", "jobs", "private_seed"];

/// The keys whose values a template can pass on, as the variable with the same name.
const PASSED_ON: [&str; 3] = ["chain_id", "accounts", "config"];

/// Notes in the plan whether the pods make their own genesis, and then rejects the keys that could not reach them.
pub(crate) fn detect_own_genesis(net: &mut CheckedNetwork, raw: &raw::Scenario, out: &mut Reporter<'_>) {
    let Some(network) = &raw.network else { return };
    let settings = &net.plan.kubernetes;
    let deployed_nodes: usize = settings.deployed.iter().map(|group| group.nodes.len()).sum();
    let is_all_deployed = deployed_nodes == net.plan.network.nodes.len();
    // After an error, a template may be missing.
    if settings.deployed.is_empty() || !is_all_deployed || out.has_errors() {
        return;
    }
    let changes = settings.deployed.iter().flat_map(|group| &group.changes);
    let templates: Vec<Templates<'_>> = changes.map(Templates::of_change).collect();
    let is_read = |variable: &str| templates.iter().any(|own| own.read(variable));
    if GENERATED.into_iter().any(is_read) || templates.iter().any(|own| own.read_entry("group", "nodes")) {
        return;
    }
    let mut usable: Vec<&str> = PASSED_ON.into_iter().filter(|key| is_read(key)).collect();
    usable.push("deploy");
    for group in &mut net.plan.kubernetes.deployed {
        group.has_own_genesis = true;
    }
    net.plan.network.initial_height = None;

    // Keys such as an address prefix describe the chain, and do not configure its nodes.
    let described = net.chain.map(|chain| chain.info().detected_keys).unwrap_or_default();
    let mut config = network.config.iter().flat_map(|config| &config.value.0);
    let only_describes = config.all(|(key, _)| described.contains(&key.as_str()));
    let mut present = network.present.among(&CONFIGURATION_KEYS);
    present.retain(|(key, _)| !(only_describes && *key == "config"));
    for (_, group) in network.groups.iter().flat_map(|groups| &groups.0) {
        present.extend(group.present.among(&CONFIGURATION_KEYS));
    }
    for (_, version) in raw.versions.iter().flat_map(|versions| &versions.0) {
        present.extend(version.present.among(&CONFIGURATION_KEYS));
    }
    for (key, at) in present {
        if !usable.contains(&key) {
            require_of_network(net, need::CONFIGURE, &format!("`{key}`"), at, out);
        }
    }
}
