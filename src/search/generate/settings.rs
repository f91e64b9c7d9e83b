//! Chooses the configuration of a candidate.

use serde_json::{Value, json};
use trialnet_model::Role;
use trialnet_model::plan::inputs::Difference;
use trialnet_scenario::step::{ExpectSpec, StepSpec};

use super::builder::{Builder, start};
use super::features::{FULL_NODE, Features, GENERATED_LOAD, LATE_JOIN, POWER, SIZE, TOPOLOGY, name_difference};

/// The group of the one validator that may differ from the others.
const VARIANT: &str = "variant";
const FULL: &str = "follower";
const LATE: &str = "joiner";
/// Each setting is changed in one of this many candidates.
const ODDS: u64 = 3;

pub(super) fn add_settings(builder: &mut Builder<'_>, features: &Features) {
    let mut nodes = builder.plan.network.nodes.iter();
    if let Some(validator) = nodes.find(|node| node.role == Role::Validator) {
        let group = validator.group.clone();
        vary_validators(builder, features, &group);
        add_nodes(builder, features, &group);
    }
    add_inputs(builder, features);
    for (key, values) in &builder.base.space.vary {
        if !is_drawn(builder, features, key) {
            continue;
        }
        let value = builder.rng.choose(values).cloned().unwrap_or_default();
        let on_one_node = (key == "version" || key.starts_with("config.")) && builder.rng.one_in(2);
        if on_one_node && try_set(builder, key, &format!("groups.{VARIANT}.{key}"), value.clone()) {
            continue;
        }
        try_set(builder, key, key, value);
    }
}

/// Gives half of the candidates a generated load, and most of them a node that differs.
fn add_inputs(builder: &mut Builder<'_>, features: &Features) {
    let mut has_load = false;
    if features.has(GENERATED_LOAD) && builder.rng.one_in(2) {
        has_load = try_set(builder, GENERATED_LOAD, "load", json!({ "generate": true }));
    }
    for (difference, _) in Difference::VARIANTS {
        let name = name_difference(*difference);
        let odds = match difference {
            // Reads follow the state that transactions change, and test the caches that other settings may turn off.
            Difference::Reads if has_load => 1,
            Difference::Settings if !has_load => 2,
            _ => 2 * ODDS,
        };
        if features.has(&name) && builder.rng.one_in(odds) {
            try_set(builder, &name, "differing", json!([difference.as_str()]));
        }
    }
}

/// Gives a candidate a generated load if its nodes ever run different versions side by side. Versions disagree only
/// about the transactions that they both execute.
pub(super) fn add_load_for_mixed_versions(builder: &mut Builder<'_>, features: &Features) {
    let plan = &builder.plan;
    let nodes = &plan.network.nodes;
    let starts_mixed = nodes.iter().any(|node| node.version != nodes[0].version);
    let becomes_mixed = plan
        .upgrades()
        .any(|(_, upgrade)| upgrade.to != plan.network.version && upgrade.max_batch_size() < nodes.len());
    if (starts_mixed || becomes_mixed) && features.has(GENERATED_LOAD) && plan.generated_loads().next().is_none() {
        try_set(builder, GENERATED_LOAD, "load", json!({ "generate": true }));
    }
}

fn is_drawn(builder: &mut Builder<'_>, features: &Features, name: &str) -> bool {
    builder.rng.one_in(ODDS) && features.has(name)
}

fn try_set(builder: &mut Builder<'_>, feature: &str, key: &str, value: Value) -> bool {
    builder.try_add(|draft| draft.set(Some(feature), key, value))
}

/// Varies the size, the powers and the topology of a group of validators. It never grows, because the base states what
/// the host can run.
fn vary_validators(builder: &mut Builder<'_>, features: &Features, group: &str) {
    let count_key = format!("groups.{group}.count");
    let members = builder.plan.network.nodes.iter().filter(|node| node.group == group);
    let mut count = members.count() as u64;
    if count > 1 && features.has(SIZE) && builder.rng.one_in(2) {
        let least = count.saturating_sub(builder.count_spare_validators()).max(1);
        count = builder.rng.between(least, count - 1);
        try_set(builder, SIZE, &count_key, count.into());
    }
    if count > 2 && is_drawn(builder, features, TOPOLOGY) {
        let topology = json!(builder.rng.choose(&["line", "ring"]));
        try_set(builder, TOPOLOGY, &format!("groups.{group}.topology"), topology);
    } else if count > 1 {
        // One validator moves to a group of its own, so that later settings can apply to it alone.
        let table = copy_group(builder, group);
        builder.try_add(|draft| {
            draft.set(None, &count_key, (count - 1).into());
            draft.set(None, &format!("groups.{VARIANT}"), table);
        });
    }
    if is_drawn(builder, features, POWER) {
        let others = builder.plan.network.nodes.iter().filter(|node| node.group != VARIANT);
        let others: u64 = others.map(|node| node.power).sum();
        // A tiny share, and shares at and above the thresholds of one third and two thirds.
        let powers = [1, others / 2, others, others * 2, others * 2 + 1, others * 9];
        let power = json!(builder.rng.choose(&powers));
        try_set(builder, POWER, &format!("groups.{VARIANT}.power"), power);
    }
}

/// Adds a full node, and a node that starts late. Without gossip, the latter is a validator.
fn add_nodes(builder: &mut Builder<'_>, features: &Features, group: &str) {
    let mut nodes = builder.plan.network.nodes.iter();
    if nodes.any(|node| node.group == FULL || node.group == LATE) {
        return;
    }
    let mut table = copy_group(builder, group);
    if builder.base.space.gossip == Some(true) {
        table["role"] = "full".into();
        remove_key(&mut table, "power");
    }
    let mut settings = builder.draft.candidate.settings.iter();
    if settings.any(|setting| setting.feature.as_deref() == Some(TOPOLOGY)) {
        table["peers"] = json!([format!("group:{group}")]);
    }
    if is_drawn(builder, features, FULL_NODE) {
        try_set(builder, FULL_NODE, &format!("groups.{FULL}"), table.clone());
    }
    if is_drawn(builder, features, LATE_JOIN) {
        table["start"] = "manual".into();
        let node = format!("{LATE}-0");
        let catch_up = ExpectSpec::Lag {
            nodes: vec![node.as_str().into()],
            at_most: 1,
            within: builder.timeout(),
        };
        builder.try_add(|draft| {
            draft.set(Some(LATE_JOIN), &format!("groups.{LATE}"), table);
            draft.defer(start(&node));
            draft.defer_recovery(StepSpec::new(catch_up));
        });
    }
}

/// Returns the table of a group of one node like those of `group`.
fn copy_group(builder: &Builder<'_>, group: &str) -> Value {
    let mut table = builder.base.group(group);
    remove_key(&mut table, "count");
    table
}

fn remove_key(table: &mut Value, key: &str) {
    if let Some(keys) = table.as_object_mut() {
        keys.remove(key);
    }
}
