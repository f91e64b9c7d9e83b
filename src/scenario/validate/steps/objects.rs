//! Validates the steps on the user's own Kubernetes objects: `apply`, `patch` and `expect.resource`.

use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::kubernetes::objects::{Change, Chart, DeployedGroup, GroupState, ResourceCheck, StepChange};
use trialnet_model::record::reading::Predicate;
use trialnet_model::{Action, Disruption, Fault, FaultDuration, LinkFaults, Ms, ProcessAction, Targets};
use trialnet_template::Variables;

use super::context::StepContext;
use super::expect::readings::validate_predicate;
use super::expect::window::validate_window;
use super::repeat::{Repetition, plan_fault};
use super::scale::validate_start;
use super::select::{Selectable, select};
use super::timeline::Timeline;
use super::upgrade::expected_version;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::network::deploy::{
    RELEASE_KEYS, check_object_templates, object_variables, require_table, validate_release,
};
use crate::validate::network::manifests::read_manifests;
use crate::validate::network::versions::check_version;
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

/// Validates an `apply` or `patch` step. Returns its effect on the nodes, and its change.
pub(super) fn change_objects(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    step: &raw::Step,
    out: &mut Reporter<'_>,
) -> Option<(Action, StepChange)> {
    let needs = [need::CLUSTER, need::CHANGE_OBJECTS];
    out.require_of_kind(
        ctx.plan.default_node_kind(),
        &needs,
        &format!("`{}`", ctx.action),
        &ctx.key,
    )?;
    let apply = step.apply.as_deref();
    let patch = step.patch.as_deref();
    let effect = apply.map(|apply| &apply.effect).or(patch.map(|patch| &patch.effect))?;
    let within = ctx.timeout_or_default(timeline, &effect.within, 0, out)?;
    let group = concerned_group(ctx.net, effect.group.as_ref(), out)?;
    let mut state = group.as_ref().map(|group| current_state(ctx.net, group));
    let is_release = patch.is_some_and(|patch| patch.present.has_any(&RELEASE_KEYS));
    let (action, expect_version) = match (group.as_ref().zip(state.as_mut()), &effect.rollout, &effect.replicas) {
        (_, Some(_), Some(replicas)) => {
            let message = "`replicas` cannot be combined with `rollout`";
            let help = "use a step for each";
            return out.reject(code::DEPLOY, &replicas.key, message, "conflicting key", help);
        }
        (Some((group, state)), Some(rollout), None) => validate_rollout(ctx, timeline, rollout, group, state, out)?,
        (Some((group, state)), None, Some(replicas)) => {
            (validate_replicas(ctx, timeline, replicas, group, state, out)?, None)
        }
        (group, None, None) if group.is_some() || !is_release => {
            if let Some(at) = effect.within.key_span().filter(|_| !is_release && !ctx.has_parse_error) {
                let message = "`within` has no effect without `rollout` or `replicas`";
                let help = "add `rollout = {}` if the change replaces pods, or remove `within`";
                return out.reject(code::NO_EFFECT, at, message, "no effect", help);
            }
            (Action::Wait(Ms(0)), None)
        }
        _ => {
            let message = "this step needs a group with `deploy`";
            let help = "name such a group in `group`; for trialnet's own pods, use `upgrade` or `scale`";
            return out.reject(code::DEPLOY, &ctx.key, message, "no group", help);
        }
    };
    let manifests = apply.and_then(|apply| apply.manifests.as_ref());
    let mut change = match patch {
        Some(patch) => validate_patch(ctx, patch, group.as_ref(), state.as_ref(), out)?,
        None => Change::Apply(read_manifests(manifests?, out)?),
    };
    if let Change::Release(release) = &mut change {
        release.timeout = effect.within.is_some().then_some(within);
    }
    if let Some(variables) = object_variables(ctx.net, ctx.step_variables(None), state.as_ref(), out) {
        let values = patch.and_then(|patch| patch.release.values.as_ref().or(patch.fields.as_ref()));
        check_object_templates(manifests, values, &variables, out);
    }
    let change = StepChange {
        change,
        group: state,
        expect_version,
        within,
    };
    Some((action, change))
}

/// Returns the deployed group that a step names or, if it names none, the only one. `None` if `name` is invalid.
#[expect(clippy::option_option, reason = "a valid step may concern no group")]
fn concerned_group(
    net: &CheckedNetwork,
    name: Option<&At<String>>,
    out: &mut Reporter<'_>,
) -> Option<Option<DeployedGroup>> {
    let groups = net.plan.kubernetes.deployed.clone();
    // An invalid `deploy` has already been reported.
    if groups.is_empty() && net.plan.kubernetes.link_faults == LinkFaults::Packets && out.has_errors() {
        return None;
    }
    let Some(name) = name else {
        return Some(groups.first().filter(|_| groups.len() == 1).cloned());
    };
    let known = groups.iter().map(|group| group.name.as_str());
    let name = out.find_name(code::UNKNOWN_NODE, "group with `deploy`", name, known)?;
    Some(groups.into_iter().find(|group| group.name == name))
}

/// Returns the state of a deployed group before the current step.
fn current_state(net: &CheckedNetwork, group: &DeployedGroup) -> GroupState {
    let changes = net.plan.steps.iter().filter_map(|step| step.change.as_ref());
    let mut states = changes.filter_map(|change| change.group.as_ref());
    let last = states.rfind(|state| state.name == group.name);
    last.cloned().unwrap_or_else(|| net.plan.initial_state(group))
}

/// Returns the chart of a deployed group before the current step; `None` if the group has no Helm release.
fn current_chart<'a>(net: &'a CheckedNetwork, group: &'a DeployedGroup) -> Option<&'a Chart> {
    let of_steps = net
        .plan
        .steps
        .iter()
        .filter_map(|step| Some(&step.change.as_ref()?.change));
    group
        .changes
        .iter()
        .chain(of_steps)
        .rev()
        .find_map(|change| match change {
            Change::Release(release) if release.name == group.name => Some(&release.chart),
            _ => None,
        })
}

fn validate_patch(
    ctx: &StepContext<'_>,
    patch: &raw::Patch,
    group: Option<&DeployedGroup>,
    state: Option<&GroupState>,
    out: &mut Reporter<'_>,
) -> Option<Change> {
    let release_keys = patch.present.among(&RELEASE_KEYS);
    match (&patch.object, &patch.fields, release_keys.first()) {
        (Some(object), Some(fields), None) => Some(Change::Patch {
            object: object_reference(
                object,
                object_variables(ctx.net, ctx.step_variables(None), state, out),
                out,
            )?,
            fields: require_table(Some(fields), out)?,
        }),
        (None, None, Some((_, at))) if !patch.present.has_any(&["object", "fields"]) => {
            let group = group?;
            let Some(chart) = current_chart(ctx.net, group) else {
                let message = format!("the group `{}` has no Helm chart", group.name);
                let help = "change its objects with `object` and `fields`, or with an `apply` step";
                return out.reject(code::DEPLOY, at, message, "requires `chart`", help);
            };
            validate_release(&group.name, &patch.release, Some(chart), out).map(Change::Release)
        }
        _ if ctx.has_parse_error => None,
        _ => {
            let message = "`patch` takes either `object` and `fields`, or keys of a Helm release such as `values`";
            let help = "for example `patch = { object = \"statefulset/node\", fields.spec.replicas = 3 }`";
            out.reject(code::DEPLOY, &ctx.key, message, "in this `patch`", help)
        }
    }
}

/// Checks that `object` has the form `KIND/NAME`.
fn object_reference(object: &At<String>, variables: Option<Variables>, out: &mut Reporter<'_>) -> Option<String> {
    // After an earlier problem, the group's variables are unknown.
    let Some(variables) = variables else {
        return Some(object.value.clone());
    };
    let rendered = check_template(&object.at, variables.render(object), out)?;
    if (rendered.split_once('/')).is_some_and(|(kind, name)| !kind.is_empty() && !name.is_empty()) {
        return Some(object.value.clone());
    }
    let help = "write the kind and the name as for kubectl, for example \"statefulset/node\"";
    out.reject(code::DEPLOY, &object.at, "invalid object", "not `KIND/NAME`", help)
}

/// Validates a `rollout`, and updates the version in `state`. Returns the fault that stands for the rollout, and
/// the version string that its nodes must report.
fn validate_rollout(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    rollout: &At<raw::Rollout>,
    group: &DeployedGroup,
    state: &mut GroupState,
    out: &mut Reporter<'_>,
) -> Option<(Action, Option<String>)> {
    let with_pods: Nodes = ctx.plan.node_indices(&group.nodes[..state.replicas]);
    let nodes = match &rollout.nodes {
        Some(selectors) => {
            &select(ctx, timeline, selectors, Selectable::NODES, out)?
                - &ctx.plan.node_indices(&group.nodes[state.replicas..])
        }
        None => with_pods.clone(),
    };
    if nodes.is_empty() || !nodes.is_subset(&with_pods) {
        let message = format!("a rollout needs nodes of the group `{}` that have a pod", group.name);
        let help = "select other nodes, or name another `group`";
        return out.reject(code::EMPTY_SELECTION, &rollout.key, message, "in this rollout", help);
    }
    let mut expect_version = None;
    if let Some(version) = &rollout.version {
        check_version(ctx.net, version, out);
        expect_version = Some(expected_version(ctx, version, None, out)?);
        state.version.clone_from(version);
        (nodes.iter()).for_each(|node| timeline.versions[*node].clone_from(version));
    }
    let mut fault = declare_effect(ctx, "rollout", ProcessAction::Restart, &nodes);
    "a rollout of {targets}".clone_into(&mut fault.description);
    if let Some(most) = &rollout.max_unavailable {
        let most = out.number_in_range(most, "max_unavailable", 1, nodes.len() as u64)?;
        fault.max_unavailable = usize::try_from(most).ok();
        fault.description = format!("a rollout of {{targets}} with at most {most} unavailable");
    }
    Some((plan_fault(ctx, timeline, fault, Repetition::default()), expect_version))
}

/// Validates a step's `replicas`, and updates `state`. Returns the start or the stop of the nodes concerned.
fn validate_replicas(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    replicas: &At<u64>,
    group: &DeployedGroup,
    state: &mut GroupState,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let after = out.number_in_range(replicas, "replicas", 0, group.nodes.len() as u64)?;
    let after = usize::try_from(after).ok()?;
    let before = std::mem::replace(&mut state.replicas, after);
    let (message, help) = match after.cmp(&before) {
        _ if ctx.background => (
            "a step with `replicas` cannot run in the background",
            "remove `background`",
        ),
        std::cmp::Ordering::Equal => ("the group already has this many pods", "remove `replicas`"),
        std::cmp::Ordering::Greater => {
            let added = group.nodes[before..after]
                .iter()
                .map(|name| replicas.with(name.clone()));
            return validate_start(ctx, timeline, &replicas.with(added.collect()), out);
        }
        std::cmp::Ordering::Less => {
            let removed = ctx.plan.node_indices(&group.nodes[after..before]);
            let mut fault = declare_effect(ctx, "scale-down", ProcessAction::Stop, &removed);
            "the removal of {targets}".clone_into(&mut fault.description);
            fault.duration = FaultDuration::UntilHealed;
            return Some(plan_fault(ctx, timeline, fault, Repetition::default()));
        }
    };
    out.reject(code::DEPLOY, &replicas.at, message, "in this step", help)
}

/// Returns the fault that tells the judge and the quorum analysis what a controller does to `nodes`.
fn declare_effect(ctx: &StepContext<'_>, keyword: &str, action: ProcessAction, nodes: &Nodes) -> Fault {
    let disruptions = vec![Disruption::Process(action)];
    let targets = Targets::Nodes(ctx.net.names(nodes));
    Fault::new(&ctx.id, keyword, disruptions, targets, FaultDuration::Immediate)
}

pub(super) fn expect_resource(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    keys: &At<raw::ExpectResource>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    out.require_of_backend(need::CLUSTER, "`expect.resource`", &keys.key)?;
    let window = validate_window(ctx, timeline, &keys.window, out);
    let predicate = validate_predicate(ctx, &keys.predicate, out)?;
    let object = object_reference(keys.object.as_ref()?, ctx.step_variables(None), out)?;
    let pointer = keys.pointer.as_ref()?;
    let rendered = check_template(&pointer.at, ctx.step_variables(None)?.render(pointer), out)?;
    if !rendered.starts_with('/') {
        let help = "write a JSON pointer, such as \"/status/readyReplicas\"";
        return out.reject(code::QUERY, &pointer.at, "invalid pointer", "must start with `/`", help);
    }
    if predicate == Predicate::default() && !ctx.has_parse_error {
        let message = "the value is not tested";
        let help = "add a test, such as `equals = 1`";
        return out.reject(code::BOUNDS, &keys.key, message, "same result in every run", help);
    }
    let group = concerned_group(ctx.net, keys.group.as_ref(), out)?;
    Some(Action::Resource(ResourceCheck {
        object,
        group: group.map(|group| group.name),
        pointer: pointer.value.clone(),
        predicate,
        window: window?,
    }))
}
