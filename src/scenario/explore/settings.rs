//! Chooses the configuration of a candidate.

use serde_json::{Value, json};
use trialnet_model::Role;
use trialnet_model::plan::inputs::Difference;

use super::base::path_of;
use super::builder::Builder;
use super::features::{FULL_NODE, Features, GENERATED_LOAD, LATE_JOIN, POWER, SIZE, TOPOLOGY, name_difference};

/// The group of the one validator that may differ from the others.
const VARIANT: &str = "variant";
const FULL: &str = "follower";
const LATE: &str = "joiner";
/// Each setting is changed in one of this many candidates.
const ODDS: u64 = 3;

pub(super) fn add_settings(builder: &mut Builder<'_>, features: &Features) {
    let validator = builder
        .plan
        .network
        .nodes
        .iter()
        .find(|node| node.role == Role::Validator);
    if let Some(group) = validator.map(|node| node.group.clone()) {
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
        if !on_one_node || !try_set(builder, key, &format!("groups.{VARIANT}.{key}"), value.clone()) {
            try_set(builder, key, key, value);
        }
    }
}

/// Gives half of the candidates a generated load, and most of them a node that differs.
fn add_inputs(builder: &mut Builder<'_>, features: &Features) {
    let has_load = features.has(GENERATED_LOAD)
        && builder.rng.one_in(2)
        && try_set(builder, GENERATED_LOAD, "load", json!({ "generate": true }));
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

fn is_drawn(builder: &mut Builder<'_>, features: &Features, name: &str) -> bool {
    builder.rng.one_in(ODDS) && features.has(name)
}

fn try_set(builder: &mut Builder<'_>, feature: &str, key: &str, value: Value) -> bool {
    builder.try_add(|draft| draft.set(Some(feature), path_of(key), value))
}

/// Varies the size, the powers and the topology of a group of validators. It never grows, because the base states what
/// the host can run.
fn vary_validators(builder: &mut Builder<'_>, features: &Features, group: &str) {
    let count_key = format!("groups.{group}.count");
    let mut count = builder
        .plan
        .network
        .nodes
        .iter()
        .filter(|node| node.group == group)
        .count() as u64;
    if count > 1 && features.has(SIZE) && builder.rng.one_in(2) {
        let least = count.saturating_sub(builder.count_spare_validators()).max(1);
        count = builder.rng.between(least, count - 1);
        try_set(builder, SIZE, &count_key, count.into());
    }
    if count > 2 && is_drawn(builder, features, TOPOLOGY) {
        let topology = json!(builder.rng.choose(&["line", "ring"]));
        try_set(builder, TOPOLOGY, &format!("groups.{group}.topology"), topology);
    } else if count > 1 {
        let table = copy_group(builder, group);
        builder.try_add(|draft| {
            draft.set(None, path_of(&count_key), (count - 1).into());
            draft.set(None, path_of(&format!("groups.{VARIANT}")), table);
        });
    }
    if is_drawn(builder, features, POWER) {
        let others = builder.plan.network.nodes.iter().filter(|node| node.group != VARIANT);
        let others: u64 = others.map(|node| node.power).sum();
        // A tiny share, and shares at and above the thresholds of one third and two thirds.
        let power = json!(
            builder
                .rng
                .choose(&[1, others / 2, others, others * 2, others * 2 + 1, others * 9])
        );
        try_set(builder, POWER, &format!("groups.{VARIANT}.power"), power);
    }
}

/// Adds a full node, and a node that starts late. Without gossip, the latter is a validator.
fn add_nodes(builder: &mut Builder<'_>, features: &Features, group: &str) {
    let mut table = copy_group(builder, group);
    if builder.base.space.gossip == Some(true) {
        table["role"] = "full".into();
        table.as_object_mut().map(|keys| keys.remove("power"));
    }
    if builder
        .plan
        .network
        .nodes
        .iter()
        .any(|node| [FULL, LATE].contains(&node.group.as_str()))
    {
        return;
    }
    if builder
        .draft
        .candidate
        .settings
        .iter()
        .any(|setting| setting.feature.as_deref() == Some(TOPOLOGY))
    {
        table["peers"] = json!([format!("group:{group}")]);
    }
    if is_drawn(builder, features, FULL_NODE) {
        try_set(builder, FULL_NODE, &format!("groups.{FULL}"), table.clone());
    }
    if is_drawn(builder, features, LATE_JOIN) {
        table["start"] = "manual".into();
        let timeout = builder.timeout();
        let catch_up = format!("expect.lag = {{ nodes = [\"{LATE}-0\"], at_most = 1, within = {timeout} }}");
        builder.try_add(|draft| {
            draft.set(Some(LATE_JOIN), path_of(&format!("groups.{LATE}")), table);
            draft
                .deferred
                .push(draft.step(format!("start = {{ nodes = [\"{LATE}-0\"] }}")));
            draft.recoveries.push(draft.step(catch_up));
        });
    }
}

/// Returns the table of a group of one node like those of `group`.
fn copy_group(builder: &Builder<'_>, group: &str) -> Value {
    let mut table = builder.base.group(group);
    table.as_object_mut().map(|keys| keys.remove("count"));
    table
}
