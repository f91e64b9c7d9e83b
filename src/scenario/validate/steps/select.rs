//! Resolves node selectors and `pick`.

use std::collections::BTreeSet;

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::Pick;
use trialnet_model::quorum::effects::net_of;
use trialnet_model::random::SeededRng;
use trialnet_model::{Fault, Impact, NodeName, Role, Targets, quorum};

use super::context::StepContext;
use super::references::{RefKind, resolve_ref};
use super::timeline::Timeline;
use crate::diag::{Span, did_you_mean, list};
use crate::fault_type::FaultStep;
use crate::raw::{At, Selectors};
use crate::validate::needs::{forbid_defined, require_of_network};
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;

/// The kinds of target that a selector may name besides ordinary nodes.
#[derive(Clone, Copy)]
pub(crate) struct Selectable {
    /// The nodes that only a fault starts.
    pub(crate) fault_nodes: bool,
    pub(crate) services: bool,
}

impl Selectable {
    pub(crate) const NODES: Self = Self {
        fault_nodes: false,
        services: false,
    };
    pub(crate) const WITH_FAULT_NODES: Self = Self {
        fault_nodes: true,
        services: false,
    };
    pub(super) const WITH_SERVICES: Self = Self {
        fault_nodes: false,
        services: true,
    };
}

/// Resolves a step's selectors to nodes. Returns `None` if a problem was reported or the node list is unknown.
pub(crate) fn select(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    selectors: &At<Selectors>,
    selectable: Selectable,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    resolve_selectors(
        ctx.net,
        selectors,
        selectable,
        |id, out| targets_of(ctx, timeline, id, out),
        out,
    )
}

/// Resolves selectors that are part of the network, such as a group's `peers`. They cannot refer to a fault.
pub(crate) fn select_in_network(
    net: &CheckedNetwork,
    selectors: &At<Selectors>,
    selectable: Selectable,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    resolve_selectors(net, selectors, selectable, reject_fault_targets, out)
}

fn reject_fault_targets(id: &At<String>, out: &mut Reporter<'_>) -> Option<Nodes> {
    let message = format!("unknown step ID `{id}`: expected a fault");
    let help = "no earlier step is a fault";
    out.reject(code::UNKNOWN_ID, &id.at, message, "not found", help)
}

/// Resolves a list of selectors. `fault_targets` resolves the ID in a selector of the form `@id`.
fn resolve_selectors(
    net: &CheckedNetwork,
    selectors: &At<Selectors>,
    selectable: Selectable,
    fault_targets: impl Fn(&At<String>, &mut Reporter<'_>) -> Option<Nodes>,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    if !net.nodes_known {
        return None;
    }
    let mut included = Nodes::new();
    let mut excluded = Nodes::new();
    let mut valid = true;
    for selector in selectors.iter() {
        let (text, set) = match selector.strip_prefix('!') {
            Some(rest) => (rest, &mut excluded),
            None => (selector.as_str(), &mut included),
        };
        let found = match text.strip_prefix('@') {
            Some(id) => fault_targets(&selector.with(id.to_owned()), out),
            None => resolve_selector(net, selector, text, out),
        };
        match found {
            Some(found) => set.extend(found),
            None => valid = false,
        }
    }
    if selectors.iter().all(|selector| selector.starts_with('!')) {
        included = net.all_nodes();
    }
    let selected = &included - &excluded;
    if !selectable.services {
        forbid_services(net, &selected, &selectors.at, out)?;
    }
    if !selectable.fault_nodes {
        forbid_fault_nodes(net, &selected, &selectors.at, out)?;
    }
    let (message, help) = if selectors.is_empty() {
        let help = "omit the key to select all started nodes without an active fault, or write [\"all\"]";
        ("an empty list selects no nodes", help)
    } else if valid && selected.is_empty() {
        let help = "the selectors that start with `!` exclude every node; remove one of them";
        ("this list selects no nodes", help)
    } else {
        return valid.then_some(selected);
    };
    out.reject(code::EMPTY_SELECTION, &selectors.at, message, "empty selection", help)
}

/// Resolves selectors to nodes that must have been started.
pub(crate) fn select_started(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    selectors: &At<Selectors>,
    selectable: Selectable,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    let nodes = select(ctx, timeline, selectors, selectable, out)?;
    require_started(ctx, timeline, &nodes, &selectors.at, out)?;
    Some(nodes)
}

/// Resolves selectors to nodes that must have been started, and that no fault keeps down or paused.
pub(super) fn select_running(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    selectors: &At<Selectors>,
    selectable: Selectable,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    let nodes = select(ctx, timeline, selectors, selectable, out)?;
    require_running(ctx, timeline, &nodes, &selectors.at, out)?;
    Some(nodes)
}

/// Checks that the nodes have been started, and that no fault keeps them down or paused.
pub(super) fn require_running(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    nodes: &Nodes,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    require_started(ctx, timeline, nodes, span, out)?;
    require_up(ctx.net, timeline, nodes, span, true, out)
}

/// Resolves one selector, given without its `!` prefix.
fn resolve_selector(net: &CheckedNetwork, selector: &At<String>, text: &str, out: &mut Reporter<'_>) -> Option<Nodes> {
    if text == "all" {
        return Some(net.all_nodes());
    }

    let nodes = &net.plan.network.nodes;
    let groups: BTreeSet<&str> = nodes.iter().map(|node| node.group.as_str()).collect();
    let groups: Vec<_> = groups.into_iter().collect();
    let (found, message, help) = if let Some(group) = text.strip_prefix("group:") {
        let found = net.nodes_where(|node| node.group == group);
        (found, format!("unknown group `{group}`"), did_you_mean(group, groups))
    } else if let Some(context) = text.strip_prefix("cluster:") {
        let contexts = &net.plan.kubernetes.contexts;
        let found = net.nodes_where(|node| contexts.get(&node.name).is_some_and(|own| own == context));
        let known: BTreeSet<&str> = contexts.values().map(String::as_str).collect();
        (
            found,
            format!("no group has the context `{context}`"),
            did_you_mean(context, known),
        )
    } else if let Some(keyword @ ("validator" | "full")) = text.strip_prefix("role:") {
        let role = if keyword == "full" { Role::Full } else { Role::Validator };
        let found = net.nodes_where(|node| node.role == role);
        let help = list(&groups, 12);
        (
            found,
            format!("no node has the role `{keyword}`"),
            format!("groups: {help}"),
        )
    } else if let Some(keyword) = text.strip_prefix("role:") {
        let help = did_you_mean(keyword, ["validator", "full"]);
        (Nodes::new(), format!("unknown role `{keyword}`"), help)
    } else if net.plan.node_index(text).is_some() && groups.contains(&text) {
        let message = format!("`{text}` is both a node and a group");
        let help = format!("write `group:{text}` to select the group, or rename the group");
        return out.reject(code::UNKNOWN_NODE, &selector.at, message, "ambiguous name", help);
    } else {
        let mut found = net.nodes_where(|node| node.name == text || node.group == text);
        found.extend(net.plan.target_indices::<Nodes>([&text.into()]));
        if !found.is_empty() {
            return Some(found);
        }
        let help = did_you_mean(text, net.plan.target_names().map(NodeName::as_str).chain(groups));
        (found, format!("unknown node or group `{text}`"), help)
    };
    if found.is_empty() {
        return out.reject(code::UNKNOWN_NODE, &selector.at, message, "not found", help);
    }
    Some(found)
}

/// Returns the targets of an earlier fault.
fn targets_of(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    selector: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    let id = selector.as_str();
    let step = resolve_ref(ctx, selector, RefKind::Fault, out)?;
    if let Targets::Nodes(names) = &timeline.fault_of_step(step)?.targets {
        return Some(ctx.plan.target_indices(names));
    }
    let message = format!("the targets of `{id}` are not known until run time");
    let help = "`pick = \"leader\"` is resolved when the step starts; name the nodes in this step or in that fault";
    out.reject(code::PICK, &selector.at, message, "targets the current leader", help)
}

/// Resolves a fault's `nodes` and `pick` to its targets. Rejects nodes that cannot have a fault of this `impact`.
pub(super) fn resolve_targets(
    step: &FaultStep<'_>,
    impact: Impact,
    selectable: Selectable,
    out: &mut Reporter<'_>,
) -> Option<Targets> {
    let nodes = step.shared.nodes.as_ref();
    let pick = step
        .shared
        .pick
        .as_ref()
        .map(|pick| pick.with(pick.as_str().to_owned()));
    let pick = pick.as_ref();
    let mut healthy = step.timeline.healthy_nodes();
    if impact.starts_double_signers() {
        // A node cannot be added now, so only a validator for which one was prepared can be picked.
        let prepared: Nodes = step.net.plan.double_signers().map(|(_, validator)| validator).collect();
        healthy.retain(|node| prepared.contains(node) && step.timeline.powers[*node] > 0);
    }
    let candidates = match nodes {
        Some(selectors) => {
            let selected = select_started(step.ctx, step.timeline, selectors, selectable, out)?;
            if pick.is_some() {
                &selected & &healthy
            } else {
                require_up(
                    step.net,
                    step.timeline,
                    &selected,
                    &selectors.at,
                    impact.needs_running_targets(),
                    out,
                )?;
                selected
            }
        }
        None if !step.net.nodes_known || step.ctx.has_parse_error => return None,
        None => healthy,
    };
    let span = pick.map_or(nodes.map_or(step.span(), |nodes| &nodes.at), |pick| &pick.at);
    if candidates.is_empty() {
        let message = "no eligible targets: every candidate may have an active fault or has not been started";
        let help = format!(
            "heal a fault first; faults that may be active: {}",
            step.timeline.list_active_faults()
        );
        return out.reject(code::EMPTY_SELECTION, span, message, "no eligible nodes", help);
    }
    match pick {
        None => Some(Targets::Nodes(step.net.names(&candidates))),
        Some(pick) => pick_targets(step.ctx, step.timeline, pick, &candidates, out),
    }
}

fn pick_targets(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    keyword: &At<String>,
    candidates: &Nodes,
    out: &mut Reporter<'_>,
) -> Option<Targets> {
    let pick = match keyword.as_str() {
        "leader" => return pick_leader(ctx.net, timeline, keyword, candidates, out),
        "half" => Pick::Half,
        "f" => Pick::F,
        "f+1" => Pick::FPlusOne,
        "minority" => Pick::Minority,
        number => match number.parse::<usize>() {
            Ok(count) if count > 0 => Pick::Count(count),
            _ => {
                let keywords = ["1", "half", "f", "f+1", "minority", "leader"];
                let message = format!("invalid value \"{number}\" for `pick`");
                let help = did_you_mean(number, keywords);
                return out.reject(code::PICK, &keyword.at, message, "unknown value", help);
            }
        },
    };
    let order = shuffled(ctx.plan.seed, &ctx.id, candidates);
    let picked = match pick {
        // A count needs no quorum calculation.
        Pick::Count(count) if count <= order.len() => order[..count].to_vec(),
        Pick::Count(count) => {
            let names = list(&ctx.net.names(candidates), 12);
            let message = format!("cannot pick {count} nodes from {} candidates: {names}", order.len());
            let help = "`pick` skips selected nodes that have not been started or that may have an active fault";
            return out.reject(code::PICK, &keyword.at, message, "too few candidates", help);
        }
        _ => {
            let mut model = net_of(ctx.plan, ctx.plan.network.consensus);
            model.powers.clone_from(&timeline.powers);
            match quorum::pick(&model, &timeline.quorum_effects(ctx.net), &order, pick) {
                Ok(picked) => picked,
                Err(reason) => {
                    let message = format!("cannot satisfy `pick = \"{keyword}\"`: {reason}");
                    let help = format!("faults that may be active: {}", timeline.list_active_faults());
                    let label = "rejected by quorum analysis";
                    return out.reject(code::QUORUM_PICK, &keyword.at, message, label, help);
                }
            }
        }
    };
    Some(Targets::Nodes(ctx.net.names(&picked.into_iter().collect())))
}

fn pick_leader(
    net: &CheckedNetwork,
    timeline: &Timeline,
    keyword: &At<String>,
    candidates: &Nodes,
    out: &mut Reporter<'_>,
) -> Option<Targets> {
    let help = "pick a number of nodes, or list them in `nodes`";
    require_of_network(net, need::KEYS, "`pick = \"leader\"`", &keyword.at, out)?;
    forbid_defined(
        net,
        &keyword.at,
        "a chain definition has no query for the leader",
        help,
        out,
    )?;
    let among: Nodes = candidates.iter().copied().filter(|&i| timeline.powers[i] > 0).collect();
    if among.is_empty() {
        let message = "cannot pick the leader: none of the candidates is a validator";
        let help = format!("candidates: {}", list(&net.names(candidates), 12));
        return out.reject(code::PICK, &keyword.at, message, "requires a validator", help);
    }
    Some(Targets::Leader {
        among: net.names(&among),
    })
}

/// Checks that all of the nodes have been started.
pub(super) fn require_started(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    nodes: &Nodes,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    require_running_fault_nodes(ctx, timeline, nodes, span, out)?;
    let mut late = &(nodes - &timeline.started) - &timeline.services;
    late.retain(|node| !ctx.plan.is_started_by_fault(*node));
    if late.is_empty() {
        return Some(());
    }
    out.used_before_start.extend(&late);
    if ctx.may_have_rejected(&["start"]) {
        return None;
    }
    let names = ctx.net.list(&late);
    let message = format!("nodes not started before this step: {names}");
    let quoted = names.replace(", ", "\", \"");
    let help = format!("add `start = {{ nodes = [\"{quoted}\"] }}` before this step, or exclude these nodes");
    let label = "selects nodes that are not running yet";
    out.reject(code::NOT_STARTED, span, message, label, help)
}

/// Checks that no earlier fault keeps any of the nodes down, or paused if `or_paused` is set.
pub(super) fn require_up(
    net: &CheckedNetwork,
    timeline: &Timeline,
    nodes: &Nodes,
    span: &Span,
    or_paused: bool,
    out: &mut Reporter<'_>,
) -> Option<()> {
    for &node in nodes {
        let Some(tracked) = timeline.fault_keeping_down(node, or_paused) else {
            continue;
        };
        let Fault { id, keyword, .. } = &tracked.fault;
        let name = net.name(node);
        let message = format!("`{name}` is down: the {keyword} fault `{id}` has not been healed");
        let help = format!("`heal = [\"{id}\"]` brings it back; or exclude the node with \"!{name}\"");
        let label = format!("`{name}` is down here");
        return out.reject(code::ALREADY_DOWN, span, message, &label, help);
    }
    Some(())
}

/// Resolves an exact node name to its index.
pub(crate) fn resolve_node(net: &CheckedNetwork, name: &At<String>, out: &mut Reporter<'_>) -> Option<usize> {
    let node = resolve_any_node(net, name, out)?;
    forbid_fault_nodes(net, &[node].into(), &name.at, out)?;
    Some(node)
}

/// Resolves the exact name of a node to its index, even if only a fault starts that node.
pub(crate) fn resolve_any_node(net: &CheckedNetwork, name: &At<String>, out: &mut Reporter<'_>) -> Option<usize> {
    if !net.nodes_known {
        return None;
    }
    let found = net.plan.node_index(name);
    if found.is_none() {
        let known = net.plan.network.nodes.iter().map(|node| node.name.as_str());
        let help = did_you_mean(name, known);
        let message = format!("unknown node `{name}`");
        let label = "expected the name of a single node";
        out.report(code::UNKNOWN_NODE, &name.at, message, label, help);
    }
    found
}

/// Rejects a selection that has a node that only a fault starts.
fn forbid_fault_nodes(net: &CheckedNetwork, selected: &Nodes, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let Some(&node) = selected.iter().find(|node| net.plan.is_started_by_fault(**node)) else {
        return Some(());
    };
    let message = format!("the twin `{}` cannot be selected here", net.name(node));
    let help = "link faults and expectations can select a twin; to stop it, heal its `twin` fault";
    out.reject(code::TWIN, span, message, "selects a twin", help)
}

/// Rejects a selection that has a service.
fn forbid_services(net: &CheckedNetwork, selected: &Nodes, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let service = selected.iter().find_map(|target| net.plan.service_at(*target));
    let Some(service) = service else {
        return Some(());
    };
    let message = format!("`{}` is a service, but only nodes can be selected here", service.name);
    let help = "services support `kill`, `stop`, `restart`, `pause`, `stress` and disk faults without `pick` or \
                `component`, as well as `start`, `run` and `expect.log`, `restarts`, `rpc` and `metric`";
    out.reject(code::SERVICE, span, message, "selects a service", help)
}

/// Checks that each of `nodes` that only a fault starts may be running.
fn require_running_fault_nodes(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    nodes: &Nodes,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let stopped = nodes
        .iter()
        .find(|node| ctx.plan.is_started_by_fault(**node) && !timeline.may_run_in_fault(&ctx.net.name(**node)));
    let Some(&node) = stopped else {
        return Some(());
    };
    // The step that would start the node may have an error of its own.
    if ctx.may_have_rejected(&["twin"]) {
        return Some(());
    }
    let message = format!("`{}` is not running at this step", ctx.net.name(node));
    let help = "move this step between the `twin` step and its `heal`";
    out.reject(code::TWIN, span, message, "not running", help)
}

/// Returns the running node with this `name`, or else the first one that can receive a request.
pub(super) fn select_recipient(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    name: Option<&At<String>>,
    out: &mut Reporter<'_>,
) -> Option<usize> {
    let Some(name) = name else {
        return select_recipients(ctx, timeline, None, &ctx.key, out)?.first().copied();
    };
    let node = resolve_node(ctx.net, name, out)?;
    require_running(ctx, timeline, &[node].into(), &name.at, out)?;
    Some(node)
}

/// Resolves the nodes that receive transactions: those selected, or all started nodes without an active fault.
pub(super) fn select_recipients(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    nodes: Option<&At<Selectors>>,
    key: &Span,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    let Some(selectors) = nodes else {
        if !ctx.net.nodes_known {
            return None;
        }
        let network = &ctx.plan.network;
        let mut free = &timeline.healthy_nodes() - &network.discovery.seed_nodes();
        free.retain(|node| network.nodes.get(*node).is_none_or(|node| !network.is_differing(node)));
        if free.is_empty() {
            let message = "no node can receive the transaction: every started node may have an active fault";
            let help = "list the nodes explicitly, or heal a fault first";
            return out.reject(code::EMPTY_SELECTION, key, message, "no eligible nodes", help);
        }
        return Some(free);
    };
    select_running(ctx, timeline, selectors, Selectable::NODES, out)
}

/// Shuffles the candidates. The order depends only on the seed and the step's ID, so editing other steps does not
/// change it.
fn shuffled(seed: u64, id: &str, candidates: &Nodes) -> Vec<usize> {
    SeededRng::new(seed, id).shuffled(candidates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_and_id_give_the_same_order() {
        let nodes: Nodes = (0..10).collect();
        assert_eq!(shuffled(7, "a", &nodes), shuffled(7, "a", &nodes));
        assert_ne!(shuffled(7, "a", &nodes), shuffled(8, "a", &nodes));
        assert_ne!(shuffled(7, "a", &nodes), shuffled(7, "b", &nodes));
        let mut sorted = shuffled(7, "a", &nodes);
        sorted.sort_unstable();
        assert_eq!(sorted, (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn order_for_a_seed_is_stable() {
        // If this fails, previously printed seeds now pick different nodes.
        let nodes: Nodes = (0..6).collect();
        assert_eq!(shuffled(1, "victim", &nodes), [1, 5, 0, 3, 4, 2]);
    }
}
