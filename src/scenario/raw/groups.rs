//! Rewrites the short forms of node groups in a TOML document, so that later stages see only the long form.

use std::borrow::Cow;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::matrix::insert_dotted;
use super::network::INHERITED_KEYS;

/// The group that `validators = N` stands for.
const VALIDATOR_GROUP: &str = "validator";

/// The dotted key of a network for which `validators` is short.
pub(super) const VALIDATOR_COUNT: &str = "groups.validator.count";

/// Replaces each network's `validators` with `groups.validator.count`, and returns whether there was one. Leaves a
/// `validators` that conflicts with that key or has the wrong type, so that validation reports it by its own name.
pub(crate) fn expand_validators(root: &mut DeTable<'_>) -> bool {
    let mut is_changed = false;
    for network in networks(root) {
        let group = network
            .get("groups")
            .and_then(|groups| groups.get_ref().get(VALIDATOR_GROUP));
        let has_count = group.is_some_and(|group| group.get_ref().get("count").is_some());
        let is_count =
            |value: &DeValue<'_>| value.is_integer() || value.as_str().is_some_and(|text| text.contains("{{"));
        if !has_count
            && network.get("validators").is_some_and(|count| is_count(count.get_ref()))
            && let Some((key, count)) = network.remove_entry("validators")
        {
            insert_dotted(network, VALIDATOR_COUNT, &key.span(), &count);
            is_changed = true;
        }
    }
    is_changed
}

/// Gives each group without a `role` its default role, and returns whether there was such a group.
pub(crate) fn add_default_roles(root: &mut DeTable<'_>) -> bool {
    let mut is_changed = false;
    let all_groups = networks(root).filter_map(|network| as_table(network.get_mut("groups")?));
    for groups in all_groups {
        let has_validator_group = groups.keys().any(|name| name.get_ref().starts_with(VALIDATOR_GROUP));
        for (key, group) in groups.iter_mut() {
            let Some(group) = as_table(group).filter(|group| !group.contains_key("role")) else {
                continue;
            };
            let role = match key.get_ref().as_ref() {
                name if name.starts_with(VALIDATOR_GROUP) => "validator",
                "full" => "full",
                _ if has_validator_group && !group.contains_key("power") => "full",
                _ => "validator",
            };
            let role = Spanned::new(key.span(), DeValue::String(Cow::Borrowed(role)));
            insert_dotted(group, "role", &key.span(), &role);
            is_changed = true;
        }
    }
    is_changed
}

/// Moves the settings of groups from each network to those of its groups that lack them. Tables are merged key by key.
/// The groups must have their roles, because only validators get `power`.
pub(crate) fn inherit_settings(root: &mut DeTable<'_>) {
    for network in networks(root) {
        let settings: Vec<_> = INHERITED_KEYS
            .iter()
            .filter_map(|key| network.remove_entry(*key))
            .collect();
        let groups = network.get_mut("groups").and_then(as_table).into_iter().flatten();
        for group in groups.filter_map(|(_, group)| as_table(group)) {
            let is_validator = group.get("role").and_then(|role| role.get_ref().as_str()) == Some("validator");
            for (key, value) in settings
                .iter()
                .filter(|(key, _)| is_validator || key.get_ref() != "power")
            {
                add_missing(group, key, value);
            }
        }
    }
}

fn add_missing<'i>(table: &mut DeTable<'i>, key: &Spanned<Cow<'i, str>>, value: &Spanned<DeValue<'i>>) {
    let Some(own) = table.get_mut(key.get_ref().as_ref()) else {
        table.insert(key.clone(), value.clone());
        return;
    };
    if let (Some(own), DeValue::Table(defaults)) = (as_table(own), value.get_ref()) {
        for (key, value) in defaults {
            add_missing(own, key, value);
        }
    }
}

/// Returns `[network]`, and the tables in `[networks]`.
pub(super) fn networks<'a, 'i>(root: &'a mut DeTable<'i>) -> impl Iterator<Item = &'a mut DeTable<'i>> {
    root.iter_mut()
        .flat_map(|(key, value)| match (key.get_ref().as_ref(), as_table(value)) {
            ("network", Some(network)) => vec![network],
            ("networks", Some(all)) => all.iter_mut().filter_map(|(_, network)| as_table(network)).collect(),
            _ => Vec::new(),
        })
}

fn as_table<'a, 'i>(value: &'a mut Spanned<DeValue<'i>>) -> Option<&'a mut DeTable<'i>> {
    match value.get_mut() {
        DeValue::Table(table) => Some(table),
        _ => None,
    }
}
