//! Merges a cluster file into `[backend.kubernetes]`, and checks the settings that depend on all networks.

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use trialnet_model::codes::scenario as code;
use trialnet_model::kubernetes::placement::Placement;
use trialnet_model::{NodePorts, ScenarioPlan};

use super::patches::add_patch;
use crate::diag::{Problem, Span};
use crate::options::Options;
use crate::raw::{self, At};
use crate::source::Source;
use crate::validate::component::include_file;
use crate::validate::reporter::Reporter;

pub(crate) fn find_cluster_file(root: &DeTable<'_>) -> Option<At<String>> {
    let path = root.get("cluster")?.get_ref().get("file")?;
    Some(At::new(&path.span(), path.get_ref().as_str()?.to_owned()))
}

/// Moves the keys of the scenario's cluster file, if it has one, into its `[backend.kubernetes]`.
///
/// # Errors
/// If the file cannot be read or is not TOML.
pub(crate) fn merge_cluster_file<'a>(
    root: &mut DeTable<'a>,
    source: &'a Source,
    options: &Options,
) -> Result<(), Vec<Problem>> {
    let Some(path) = find_cluster_file(root) else {
        return Ok(());
    };
    let mut out = Reporter::new(source, options);
    let Some(start) = include_file(&path, &mut out).map(|file| file.start) else {
        return Err(out.into_problems());
    };
    let mut problems = Vec::new();
    let keys = raw::parse_document(source.file_at(&(start..start)).padded_text(), &mut problems).ok_or(problems)?;
    let backend = get_or_add_table(root, "backend", &path.at);
    let Some(settings) = backend.and_then(|backend| get_or_add_table(backend, "kubernetes", &path.at)) else {
        // The parser reports the wrong type.
        return Ok(());
    };
    for (key, mut value) in keys {
        let own = settings.remove(key.get_ref().as_ref()).map(Spanned::into_inner);
        if let ("patches", DeValue::Array(all), Some(DeValue::Array(own))) =
            (key.get_ref().as_ref(), value.get_mut(), own)
        {
            for patch in own {
                all.push(patch);
            }
        }
        settings.insert(key, value);
    }
    Ok(())
}

/// Returns the table `key` of `parent`, which is added at `span` if it is missing; `None` for another type.
fn get_or_add_table<'t, 'a>(parent: &'t mut DeTable<'a>, key: &'a str, span: &Span) -> Option<&'t mut DeTable<'a>> {
    let empty = Spanned::new(span.clone(), DeValue::Table(DeTable::new()));
    match parent
        .entry(Spanned::new(span.clone(), key.into()))
        .or_insert(empty)
        .get_mut()
    {
        DeValue::Table(table) => Some(table),
        _ => None,
    }
}

/// Parses `[backend.kubernetes]`. Its errors are reported when the networks are parsed.
pub(crate) fn read_settings(root: &DeTable<'_>) -> raw::Kubernetes {
    let table = root
        .get("backend")
        .and_then(|backend| backend.get_ref().get("kubernetes")?.get_ref().as_table());
    table
        .and_then(|table| raw::read(table.clone(), &mut Vec::new()))
        .unwrap_or_default()
}

/// Returns the position of the first `context` of a group, in any network.
pub(crate) fn find_group_context(root: &DeTable<'_>) -> Option<Span> {
    let networks = root.get("networks").and_then(|networks| networks.get_ref().as_table());
    let networks = (networks.into_iter().flat_map(DeTable::values)).chain(root.get("network"));
    let groups = networks.filter_map(|network| network.get_ref().get("groups")?.get_ref().as_table());
    (groups.flat_map(DeTable::values)).find_map(|group| Some(group.get_ref().get("context")?.span()))
}

/// Checks that the scenario allows the NodePorts that connect its clusters. `span` is the `context` of a group.
fn check_node_ports(scenario: &ScenarioPlan, span: &Span, out: &mut Reporter<'_>) {
    let networks = scenario.networks().iter();
    let required = networks.map(|network| Placement { scenario, network }.required_node_ports());
    let required = required.max().unwrap_or_default();
    if required <= scenario.first().kubernetes.node_ports {
        return;
    }
    let message = match required {
        NodePorts::All => "this scenario's pods need all ports of the nodes in other clusters, including RPC",
        _ => "nodes in different clusters connect through NodePorts, which the scenario does not allow",
    };
    let help = format!(
        "set `node_ports = \"{}\"` in [backend.kubernetes]; every host that reaches a cluster node can then \
         connect to these ports",
        required.as_str()
    );
    out.report(code::KUBERNETES, span, message, "another cluster", help);
}

/// Adds the patches to the networks, and checks that the networks can use the `namespace` and may connect their
/// clusters. `group_context` comes from [`find_group_context`]. Returns the warnings.
///
/// # Errors
/// All problems, if one is an error.
pub(crate) fn apply_settings(
    settings: &raw::Kubernetes,
    group_context: Option<&Span>,
    plan: &mut ScenarioPlan,
    source: &Source,
    options: &Options,
) -> Result<Vec<Problem>, Vec<Problem>> {
    let mut out = Reporter::new(source, options);
    for patch in settings.patches.iter().flat_map(|list| &list.value) {
        add_patch(patch, plan, &mut out);
    }
    if let Some(at) = group_context {
        check_node_ports(plan, at, &mut out);
    }
    if let Some(namespace) = &settings.namespace
        && let Some(reason) = plan
            .networks()
            .iter()
            .find_map(|network| network.kubernetes.own_namespace_reason())
    {
        out.report(
            code::UNSUPPORTED,
            &namespace.at,
            reason,
            "shared namespace",
            "remove `namespace`",
        );
    }
    if out.has_errors() {
        return Err(out.into_problems());
    }
    Ok(out.into_problems())
}

#[cfg(test)]
mod tests;
