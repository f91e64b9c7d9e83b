//! Adds the groups for a network's `differing` to a TOML document, so that later stages see ordinary groups.

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_chain::ChainSet;
use trialnet_model::codes::scenario as code;
use trialnet_model::plan::inputs::Difference;

use super::groups::networks;
use super::matrix::insert_dotted;
use super::value::to_json;
use crate::diag::Problem;

/// Adds the groups that each `differing` needs. A key that the scenario gives such a group is kept.
pub(crate) fn add_differing_groups(root: &mut DeTable<'_>, chains: &ChainSet, out: &mut Vec<Problem>) {
    if networks(root).all(|network| !network.contains_key("differing")) {
        return;
    }
    let scenario = to_json(&DeValue::Table(root.clone()));
    for network in networks(root) {
        let Some(key) = network.get("differing").cloned() else {
            continue;
        };
        let wanted = to_json(key.get_ref());
        for (difference, _) in Difference::VARIANTS {
            let names = wanted.as_array().map_or(std::slice::from_ref(&wanted), Vec::as_slice);
            match (
                names.contains(&difference.as_str().into()),
                describe_group(&scenario, *difference, chains),
            ) {
                (true, Err(reason)) => {
                    let message = format!("no node can differ by \"{}\": {reason}", difference.as_str());
                    let help = "remove it from the list, and write the steps of a late node yourself";
                    out.push(Problem::new(code::UNSUPPORTED, &key.span(), message).help(help));
                }
                (is_listed, Ok(keys)) if is_listed || wanted == true => add_group(network, &key, *difference, keys),
                _ => {}
            }
        }
    }
}

/// Returns the keys of the group for `difference`, or why the `scenario` cannot have it.
fn describe_group(
    scenario: &serde_json::Value,
    difference: Difference,
    chains: &ChainSet,
) -> Result<Vec<(&'static str, String)>, String> {
    let mut keys = vec![("role", "full".to_owned())];
    if !difference.is_history() {
        return Ok(keys);
    }
    let network = scenario.get("network").ok_or("the scenario has several networks")?;
    if difference == Difference::Restart {
        return Ok(keys);
    }
    let groups = network["groups"]
        .as_object()
        .into_iter()
        .flat_map(|groups| groups.values());
    if network["data"].get("from").is_some() || groups.filter_map(|group| group.get("data")).next().is_some() {
        return Err("the network does not start from its genesis".to_owned());
    }
    let steps = scenario["steps"].as_array().map_or(&[][..], Vec::as_slice);
    if let Some(index) = steps.iter().position(is_irregular_upgrade) {
        return Err(format!(
            "trialnet cannot repeat the upgrade of step {} on a late node",
            index + 1
        ));
    }
    keys.push(("start", "manual".to_owned()));
    if difference == Difference::StateSync {
        let chain = network["chain"].as_str().and_then(|name| chains.get(name));
        if chain.is_none_or(|chain| chain.capabilities().state_sync.is_none()) {
            return Err("the chain has no state sync".to_owned());
        }
        keys.push(("sync", "state".to_owned()));
    }
    // A replay starts with the newest version that can execute the first block.
    let upgrades = steps.iter().filter_map(|step| step.get("upgrade"));
    let compatible = upgrades.take_while(|upgrade| difference != Difference::Replay || upgrade.get("plan").is_none());
    let version = compatible.filter_map(|upgrade| upgrade["to"].as_str()).last();
    keys.extend(version.map(|version| ("version", version.to_owned())));
    Ok(keys)
}

/// Returns whether `step` changes the nodes' programs in a way that a version and a governance plan do not describe.
fn is_irregular_upgrade(step: &serde_json::Value) -> bool {
    let Some(upgrade) = step.get("upgrade") else {
        return step.get("rollback").is_some();
    };
    let has = |key: &str| upgrade.get(key).is_some() || step.get(key).is_some();
    let has_own_halt = has("height") && !has("plan");
    has_own_halt || !has("to") || ["config", "env", "args", "fails_with", "continue"].into_iter().any(has)
}

fn add_group<'i>(
    network: &mut DeTable<'i>,
    key: &Spanned<DeValue<'i>>,
    difference: Difference,
    keys: Vec<(&str, String)>,
) {
    // Groups are in the order of their spans, and the scenario's own nodes must keep their indices.
    let groups = network.get("groups").and_then(|groups| groups.get_ref().as_table());
    let last = groups
        .into_iter()
        .flat_map(DeTable::keys)
        .map(|name| name.span().start)
        .max();
    let span = last
        .filter(|last| *last >= key.span().start)
        .map_or(key.span(), |last| last + 1..last + 1);
    for (name, value) in keys {
        let group = network
            .get("groups")
            .and_then(|groups| groups.get_ref().get(difference.group()));
        if group.is_none_or(|group| group.get_ref().get(name).is_none()) {
            let path = format!("groups.{}.{name}", difference.group());
            insert_dotted(
                network,
                &path,
                &span,
                &Spanned::new(key.span(), DeValue::String(value.into())),
            );
        }
    }
}
