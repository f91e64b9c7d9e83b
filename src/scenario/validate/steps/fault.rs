//! The validation that is common to all faults: backend support, targets, duration, data loss and `on_restart`. The
//! checks depend only on a fault's basic actions ([`Disruption`]s), not on its keyword.

#![warn(clippy::wildcard_enum_match_arm)]

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::quorum::effects::linked_nodes;
use trialnet_model::{
    Action, Capability, Disruption, Fault, FaultDuration, Impact, Impairment, Keys, KubeNodeAction, LinkSet, NodeName,
    OnRestart, Outage, Persistence, Targets, VolumeCondition,
};

use super::context::StepContext;
use super::repeat::{check_repetition, plan_fault};
use super::select::{Selectable, resolve_targets, select};
use super::timeline::Timeline;
use crate::diag::Span;
use crate::fault_type::{FaultStep, Lowered, ParsedFault};
use crate::raw::{At, OptionalKey as _, Selectors};
use crate::validate::needs::require_of_nodes;
use crate::validate::phase_results::Nodes;
use crate::validate::reporter::Reporter;

/// Validates a fault step and returns its action. Later steps are validated with the fault active.
pub(crate) fn validate_fault(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    parsed: &ParsedFault,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let known_problems = out.error_count();
    let step = &FaultStep {
        kind: parsed.kind,
        ctx,
        net: ctx.net,
        timeline,
        shared: &parsed.shared,
    };
    let duration = match &step.shared.r#for {
        Some(time) => out.positive_duration(time).map(FaultDuration::For),
        None if step.kind.transient => Some(FaultDuration::Immediate),
        None => Some(FaultDuration::UntilHealed),
    };
    let mut lowered = parsed.table.lower(step, out)?;
    let duration = lowered.duration.or(duration);
    let targets = lowered
        .targets
        .take()
        .or_else(|| default_targets(step, &lowered, out))?;
    let mut fault = Fault {
        description: lowered.description,
        component: lowered.component,
        settings: parsed.settings.clone(),
        on_restart: step.shared.on_restart.value().unwrap_or_default(),
        ..Fault::new(&ctx.id, step.kind.keyword, lowered.disruptions, targets, duration?)
    };
    require_needs(step, &fault, lowered.selected_by.as_ref(), out)?;
    require_links(step, &fault, out)?;
    check_on_restart(step, &fault, out);
    let impact = fault.impact();
    if impact.acts_on_kube_nodes() {
        check_kube_nodes(step, &fault, out);
    }
    if step.shared.expect_blocked.value() == Some(true) && impact.removes_pods() {
        let action = blocked_eviction(step, &fault, out)?;
        return (out.error_count() == known_problems).then_some(action);
    }
    if impact.removes_pods() && !impact.acts_on_kube_nodes() {
        require_schedulable(ctx, timeline, fault.targets.nodes(), out);
    }
    // The pods of a failed cluster node keep their volumes.
    if impact.removes_pods() || impact.is_one_shot() && !impact.acts_on_kube_nodes() {
        (fault.wipe, fault.keep) = check_data_loss(step, &fault, out)?;
    }
    parsed.table.check(step, &fault, out);
    let interval = check_repetition(step, &fault, out)?;
    (out.error_count() == known_problems).then(|| plan_fault(ctx, timeline, fault, interval))
}

/// Checks that the fault's targets meet its needs. An error points at the setting `selected_by`, if there is one.
fn require_needs(
    step: &FaultStep<'_>,
    fault: &Fault,
    selected_by: Option<&At<()>>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let (feature, at) = match selected_by {
        // A shorthand such as `delete_pod` has set it.
        Some(setting) if setting.key == setting.at => (format!("`{}`", out.text(&setting.key)), &setting.at),
        Some(setting) => (
            format!("`{} = {}`", out.text(&setting.key), out.text(&setting.at)),
            &setting.at,
        ),
        None => (format!("`{}`", step.ctx.action), step.span()),
    };
    require_of_nodes(step.net, fault.targets.nodes(), &fault.needs(), &feature, at, out)
}

/// Returns a fault's targets: the nodes at both ends of its links if it lists links, or else those that `nodes` and
/// `pick` select.
fn default_targets(step: &FaultStep<'_>, lowered: &Lowered, out: &mut Reporter<'_>) -> Option<Targets> {
    let mut ends: Option<Nodes> = None;
    for disruption in &lowered.disruptions {
        if let Disruption::Link(links @ (LinkSet::Between(_) | LinkSet::Pairs(_)), _) = disruption {
            ends.get_or_insert_default().extend(linked_nodes(&step.net.plan, links));
        }
    }
    if let Some(ends) = ends {
        return Some(Targets::Nodes(step.net.names(&ends)));
    }
    let impact = Impact::of(&lowered.disruptions);
    let on_services = step.shared.pick.is_none()
        && lowered.component.is_none()
        && lowered.disruptions.iter().all(applies_to_services);

    let selectable = Selectable {
        fault_nodes: impact.acts_on_links(),
        services: on_services,
    };
    let targets = resolve_targets(step, impact, selectable, out)?;
    match lowered.disruptions.iter().find_map(leader_restriction) {
        Some((code, reason)) => forbid_leader(step, &targets, code, reason, out).map(|()| targets),
        None => Some(targets),
    }
}

/// Rejects `pick = "leader"`, which is resolved only at run time.
fn forbid_leader(
    step: &FaultStep<'_>,
    targets: &Targets,
    code: &'static str,
    reason: &str,
    out: &mut Reporter<'_>,
) -> Option<()> {
    let (Targets::Leader { .. }, Some(pick)) = (targets, &step.shared.pick) else {
        return Some(());
    };
    let message = format!("`{}` cannot target the leader: {reason}", step.ctx.action);
    let help = "pick a number of nodes, or list them in `nodes`";
    out.reject(code, &pick.at, message, "not known until run time", help)
}

/// Selects a link fault's links from `nodes` and `pick`, or from `between`, and passes them to `lower` to build the
/// fault. `lower` is `None` if the fault's other keys are invalid; the selection is still validated.
pub(crate) fn impair_links(
    step: &FaultStep<'_>,
    lower: Option<impl FnOnce(LinkSet) -> Lowered>,
    out: &mut Reporter<'_>,
) -> Option<Lowered> {
    let Some(between) = &step.shared.between else {
        let targets = resolve_targets(step, Impact::default(), Selectable::WITH_FAULT_NODES, out)?;
        let reason = "the affected links must be known before the run";
        forbid_leader(step, &targets, code::PICK, reason, out)?;
        let links = step.net.plan.links_of(&step.net.plan.node_indices(targets.nodes()));
        return Some(Lowered {
            targets: Some(targets),
            ..lower?(LinkSet::Pairs(links))
        });
    };
    if step.shared.nodes.is_some() || step.shared.pick.is_some() {
        let message = "`between` cannot be combined with `nodes` or `pick`";
        let help = "remove either `between`, or `nodes` and `pick`";
        return out.reject(code::NO_EFFECT, &between.key, message, "conflicting key", help);
    }
    let sets = select_between(step, between, out)?;
    let mut links = step
        .net
        .plan
        .links_of(&(0..step.net.plan.network.nodes.len()).collect());
    links.retain(|(a, b)| sets.contains(&[], a, b));
    Some(lower?(LinkSet::Pairs(links)))
}

/// Resolves the nodes at one end of a fault's links. They may be a fault's own, and need not have been started.
pub(crate) fn select_link_ends(
    step: &FaultStep<'_>,
    selectors: &At<Selectors>,
    out: &mut Reporter<'_>,
) -> Option<Nodes> {
    select(step.ctx, step.timeline, selectors, Selectable::WITH_FAULT_NODES, out)
}

/// Resolves a `between` key, which has two lists of node selectors, to the links from one list to the other.
pub(crate) fn select_between(
    step: &FaultStep<'_>,
    between: &At<Vec<At<Selectors>>>,
    out: &mut Reporter<'_>,
) -> Option<LinkSet> {
    let [first, second] = between.as_slice() else {
        let key = out.text(&between.key);
        let message = format!("expected two lists of nodes in `{key}`, found {}", between.len());
        let help = format!("write `{key} = [[\"validator-0\"], [\"validator-1\", \"validator-2\"]]`");
        return out.reject(code::WRONG_TYPE, &between.at, message, "expected two lists", help);
    };
    let [first, second] = [first, second].map(|set| {
        // For an empty list, `select` would advise omitting the key.
        if set.is_empty() {
            let message = format!("an empty list in `{}` selects no nodes", out.text(&between.key));
            let help = "put at least one node in each list";
            return out.reject(code::EMPTY_SELECTION, &set.at, message, "empty selection", help);
        }
        select_link_ends(step, set, out)
    });
    Some(LinkSet::Between(vec![
        step.net.names(&first?),
        step.net.names(&second?),
    ]))
}

/// Rejects a link fault, such as `delay`, whose selected nodes have no links for it to affect.
fn require_links(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) -> Option<()> {
    let plan = &step.net.plan;
    // Without a chain, the topology is unknown.
    if step.net.chain.is_none() {
        return Some(());
    }
    let unlinked = fault.link_impairments().find(|(links, _)| match links {
        LinkSet::OfTargets => plan.network.links.is_empty(),
        LinkSet::Between(_) | LinkSet::Pairs(_) => linked_nodes(plan, links).is_empty(),
    });
    let Some((links, impairment)) = unlinked else {
        return Some(());
    };
    let message = match impairment {
        Impairment::Cut | Impairment::OneWayCut => "there are no links to cut",
        Impairment::Delay { .. } => "there are no links to delay",
        Impairment::Loss { .. } => "there are no links to drop packets on",
        Impairment::Rate(_) => "there are no links to throttle",
        Impairment::Anomaly { .. } => "there are no links to change packets on",
    };
    let help = match links {
        LinkSet::OfTargets => "these nodes have no peers; use `pause` or `kill` instead",
        LinkSet::Between(_) | LinkSet::Pairs(_) => "select nodes that are peers; `trialnet plan` lists the links",
    };
    let at = step.shared.between.as_ref().map_or(step.span(), |between| &between.at);
    out.reject(code::EMPTY_SELECTION, at, message, "no matching links", help)
}

fn check_on_restart(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
    let Some(setting) = &step.shared.on_restart else { return };
    let keyword = step.ctx.action;
    let label = format!("not supported for `{keyword}`");
    let read_only = Disruption::Volume(VolumeCondition::ReadOnly);
    if setting.value == OnRestart::Drop {
        out.require_of_backend(need::CONTAINER, "`on_restart = \"drop\"`", &setting.at);
    } else if fault.impact().pauses() {
        let message = format!("`{keyword}` cannot be reapplied to a replacement container");
        let help = "remove `on_restart`, or set it to \"drop\"; to keep a node down, use `kill`";
        out.report(code::ON_RESTART, &setting.at, message, &label, help);
    } else if fault.disruptions.contains(&read_only) {
        let message = format!("`{keyword}` cannot be reapplied: a new container mounts the volume as writable again");
        let help = "remove `on_restart`, or set it to \"drop\"";
        out.report(code::ON_RESTART, &setting.at, message, &label, help);
    }
}

/// Checks that a fault on cluster nodes is compatible with `keys`, `persistence` and the other active faults.
fn check_kube_nodes(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) {
    if step.net.plan.network.keys == Keys::InPlace {
        let message = "with `keys = \"in-place\"`, this fault cannot work: the volumes are bound before \
                       trialnet can place each target on its own cluster node";
        let help = "use `keys = \"random\"`, or target the pods instead (`kill` with `method`)";
        report_kube_nodes(step.span(), message, help, out);
    }
    // Reverting one fault on a cluster node would also revert the others.
    if let Some(id) = step
        .timeline
        .active_fault_on(fault.targets.nodes(), |other| other.impact().acts_on_kube_nodes())
    {
        let message = format!("fault `{id}` is already active on the target's cluster node");
        report_kube_nodes(
            step.span(),
            &message,
            "heal that fault first, or target other nodes",
            out,
        );
    }
    let powers_off = fault
        .disruptions
        .contains(&Disruption::KubeNode(KubeNodeAction::Fail(Outage::Stop)));
    if powers_off && step.net.plan.network.persistence == Persistence::Memory {
        let message = "stopping a cluster node erases memory-backed volumes, including a validator's signing state";
        let help = "use `persistence = \"volume\"`, or `method = \"pause\"`";
        report_kube_nodes(step.span(), message, help, out);
    }
}

/// Checks that replacement pods for these nodes can be scheduled. A volume may bind a pod to a cordoned cluster
/// node.
pub(super) fn require_schedulable(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    nodes: &[NodeName],
    out: &mut Reporter<'_>,
) -> Option<()> {
    let cordon = Disruption::KubeNode(KubeNodeAction::Cordon);
    let Some(id) = timeline.active_fault_on(nodes, |fault| fault.disruptions.contains(&cordon)) else {
        return Some(());
    };
    let message = format!("the replacement pod may be unschedulable: `{id}` has cordoned its cluster node");
    report_kube_nodes(&ctx.key, &message, "heal that fault first", out);
    None
}

fn report_kube_nodes(span: &Span, message: &str, help: &str, out: &mut Reporter<'_>) {
    out.report(code::KUBE_NODES, span, message, "cluster node conflict", help);
}

/// Returns the action for a step with `expect_blocked = true`. Such a step only attempts the evictions and removes
/// no pod, so it is not planned as a fault.
fn blocked_eviction(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) -> Option<Action> {
    let drain = fault.impact().acts_on_kube_nodes();
    let code = if drain { code::KUBE_NODES } else { code::KILL };
    let reason = "`expect_blocked` needs nodes that are known before the run";
    forbid_leader(step, &fault.targets, code, reason, out)?;
    for (key, at) in step.shared.present.among(&["for", "wipe", "every", "times"]) {
        let message = format!(
            "`{key}` has no effect on a blocked {}",
            if drain { "drain" } else { "eviction" }
        );
        let help = format!("remove either `{key}` or `expect_blocked`");
        out.report(code, at, message, "no effect", help);
    }
    if step.net.plan.has_validators_in_several_clusters() && step.net.plan.all_nodes_have(Capability::KnownSpec) {
        let message = "no eviction is blocked: a PodDisruptionBudget cannot count the validators of other clusters";
        let help = "remove `expect_blocked`, or run all validators in one cluster";
        return out.reject(code, step.span(), message, "has `expect_blocked`", help);
    }
    let has_own_pod = fault
        .targets
        .nodes()
        .iter()
        .any(|node| step.net.plan.node_has(node, Capability::KnownSpec));
    if step.net.plan.kubernetes.omits_disruption_budget && has_own_pod {
        let message = "no eviction is blocked: `disruption_budget` is false";
        let help = "remove `expect_blocked` or `disruption_budget`";
        return out.reject(code, step.span(), message, "has `expect_blocked`", help);
    }
    let nodes = fault.targets.nodes().to_vec();
    Some(Action::Evict { nodes, drain })
}

/// Returns whether the fault deletes its targets' data, and the paths that it keeps. Rejects a data loss without
/// `wipe`, or an unsafe `wipe`.
fn check_data_loss(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) -> Option<(bool, Vec<String>)> {
    let network = &step.net.plan.network;
    let wipe = step.shared.wipe.as_ref().filter(|wipe| wipe.value);
    let mut validators: Nodes = step.net.plan.node_indices(fault.targets.nodes());
    validators.retain(|node| step.timeline.powers[*node] > 0);
    let voting = step.net.list(&validators);
    let allowed = step.shared.unsafe_double_sign.value() == Some(true);
    let removed = fault.impact().removes_pods();
    let kubelet_restarts = !removed && fault.duration == FaultDuration::UntilKubeletRestart;
    let ephemeral = network.persistence.is_lost(removed);
    let can_keep = wipe.is_some() && !allowed && !ephemeral;
    let signing_state = step.net.signing_state();
    let is_safe = signing_state.as_ref().is_some_and(|paths| can_keep || paths.is_empty());
    let keep = if can_keep {
        signing_state.unwrap_or_default()
    } else {
        Vec::new()
    };
    let (message, help) = match wipe {
        _ if kubelet_restarts && (ephemeral || wipe.is_some()) => (
            "cannot wipe data with `restart = \"kubelet\"`: trialnet does not control the restart".to_owned(),
            "keep the node down (`for = \"5s\"`), delete the pod (`method = \"delete\"`), or use `persistence = \
             \"volume\"` without `wipe`",
        ),
        _ if fault.component.is_some() && (ephemeral || wipe.is_some()) => (
            "cannot wipe data when killing one component: the node's other components still use it".to_owned(),
            "kill the whole node, or use `persistence = \"volume\"` without `wipe`",
        ),
        None if ephemeral => (
            format!(
                "`{}` deletes the nodes' data with `persistence = \"{}\"`, but `wipe` is not set",
                step.ctx.action,
                network.persistence.as_str()
            ),
            "add `wipe = true`, or use `persistence = \"volume\"`",
        ),
        Some(_) if removed && !ephemeral => (
            "removing a pod cannot wipe its data, because the volume outlives the pod".to_owned(),
            "remove `wipe`, kill the process with `wipe = true`, or use `persistence = \"ephemeral\"`",
        ),
        Some(_) if network.keys == Keys::InPlace && !validators.is_empty() => (
            format!("`wipe` would delete the only copy of a validator key: {voting}"),
            "exclude validators, or use `keys = \"random\"`",
        ),
        Some(_) if !validators.is_empty() && !allowed && !is_safe => (
            format!("a wiped validator loses its signing state and may double-sign: {voting}"),
            if network.definition.is_some() && !ephemeral {
                "list the files to keep as `signing_state` in the chain's definition, or write `signing_state = []` \
                 there if a validator may lose all its data"
            } else {
                "target only non-validators, or add `unsafe_double_sign = true` to test this deliberately"
            },
        ),
        None if allowed => (
            "`unsafe_double_sign` has no effect without `wipe`".to_owned(),
            "remove `unsafe_double_sign`, or add `wipe = true`",
        ),
        Some(_) | None => return Some((wipe.is_some(), keep)),
    };
    if step.ctx.has_parse_error {
        return None;
    }
    let at = wipe.map_or(step.span(), |wipe| &wipe.key);
    out.reject(code::WIPE, at, message, "affects the nodes' data", help)
}

/// Returns whether a disruption can target a service, which has processes and a volume, but no links and no chain.
const fn applies_to_services(disruption: &Disruption) -> bool {
    matches!(
        disruption,
        Disruption::Process(_)
            | Disruption::Stress { .. }
            | Disruption::Volume(_)
            | Disruption::DiskIo(_)
            | Disruption::DiscardWrites { .. }
            | Disruption::Dns(_)
    )
}

/// Returns the error code and the reason if `disruption` does not support `pick = "leader"`.
const fn leader_restriction(disruption: &Disruption) -> Option<(&'static str, &'static str)> {
    let reason = "its targets must be known before the run";
    match disruption {
        Disruption::Stress { .. } => Some((code::STRESS, reason)),
        Disruption::Port(..) => Some((code::PICK, reason)),
        Disruption::Twin { .. } => Some((code::TWIN, reason)),
        Disruption::Volume(VolumeCondition::Fill(_)) => Some((code::DISK_FILL, reason)),
        Disruption::Volume(VolumeCondition::ReadOnly) => Some((code::DISK_READ_ONLY, reason)),
        Disruption::KubeNode(_) => Some((code::KUBE_NODES, "each target gets its own cluster node before the run")),
        Disruption::Process(_)
        | Disruption::Link(..)
        | Disruption::Misbehave { .. }
        | Disruption::DiskIo(_)
        | Disruption::DiscardWrites { .. }
        | Disruption::Clock(_)
        | Disruption::Dns(_)
        | Disruption::Halt(_) => None,
    }
}
