//! The `apply` and `patch` steps, which change the user's own Kubernetes objects.

use serde_json::Value;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::kubernetes::objects::{Change, Chart, DeployedGroup, GroupState, StepChange};
use trialnet_model::{Action, Disruption, Fault, FaultDuration, LinkFaults, Ms, ProcessAction, Targets};
use trialnet_template::Variables;

use super::context::StepContext;
use super::repeat::{Repetition, plan_fault};
use super::scale::validate_start;
use super::select::{Selectable, select};
use super::timeline::Timeline;
use super::upgrade::expected_version;
use crate::raw::{At, OptionalKey as _, ReleaseKeys, Selectors, tables};
use crate::step_type::PlannedAction;
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::network::deploy::{
    RELEASE_KEYS, check_object_templates, object_variables, require_table, validate_release,
};
use crate::validate::network::manifests::read_manifests;
use crate::validate::network::versions::check_version;
use crate::validate::phase_results::{CheckedNetwork, Nodes};
use crate::validate::reporter::Reporter;
use crate::validate::template::check_template;

tables! {
    /// Creates or updates objects in the run's namespace.
    ApplyTable "`apply`" = "manifests" {
        /// Templates of YAML manifests. Each is the path of a file or, if it has several lines, the text itself.
        manifests: Vec<At<String>> = required,
        ..effect: ChangeEffect,
    }

    /// Changes fields of an object, or the chart or values of a group's Helm release.
    PatchTable "`patch`" = "chart" {
        /// The object to change, as `KIND/NAME`, for example "statefulset/node". Requires `fields`.
        object: String,
        /// The fields to merge into `object`. Strings are templates.
        fields: Value,
        ..release: ReleaseKeys,
        ..effect: ChangeEffect,
    }

    /// The keys that declare what a change of objects does to the nodes.
    ChangeEffect "this step" {
        /// The group with `deploy` that the step concerns. Default: the only such group, if there is exactly one.
        group: String,
        /// Declares that a controller replaces pods of the group. The step ends when the new pods respond.
        rollout: RolloutTable,
        /// Declares how many of the group's nodes have a pod after the change. The step ends when the added nodes
        /// respond, or the removed ones are gone.
        replicas: u64,
        /// Timeout for Helm, and for the `rollout` or the change of `replicas`. Default: `timeouts.start`.
        within: Ms,
    }

    /// The replacement of pods by a controller.
    RolloutTable "`rollout`" {
        /// The nodes whose pods are replaced. Default: all nodes of the group that have a pod.
        nodes: Selectors,
        /// The version that the nodes must report afterwards. It is also the template variable `version`.
        version: String,
        /// The step fails if more of the nodes than this do not respond to RPC at the same time. Default: no limit.
        max_unavailable: u64,
    }
}

register_step! {
    /// Creates or updates Kubernetes objects from manifests.
    "apply": ApplyTable => validate_apply,
    StepTraits {
        has_default_id: true,
        can_run_in_background: true,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
apply.manifests = ["""
apiVersion: v1
kind: ConfigMap
metadata: { name: settings }
data: { level: debug }
"""]
"#),
    ],
}

register_step! {
    /// Changes a Kubernetes object, or the values of a Helm release.
    "patch": PatchTable => validate_patch_step,
    StepTraits {
        has_default_id: true,
        can_run_in_background: true,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[network]
chain = "devnode"

[network.groups.validator]
count = 4
selector = "app=validator"
deploy.chart = "oci://registry.example/validator"

[[steps]]
patch = { values.logLevel = "debug", rollout.max_unavailable = 1 }
"#),
        ("rollout", r#"
[network]
chain = "devnode"

[network.groups.validator]
count = 4
selector = "app=validator"
deploy.chart = "oci://registry.example/validator"

[[steps]]
patch.values.logLevel = "debug"
patch.rollout = { nodes = "group:validator", max_unavailable = 1 }
"#),
    ],
}

fn validate_apply(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    apply: &At<ApplyTable>,
    out: &mut Reporter<'_>,
) -> Option<PlannedAction> {
    let (action, change) = change_objects(ctx, timeline, Some(apply), None, out)?;
    Some(PlannedAction(action, Some(change)))
}

fn validate_patch_step(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    patch: &At<PatchTable>,
    out: &mut Reporter<'_>,
) -> Option<PlannedAction> {
    let (action, change) = change_objects(ctx, timeline, None, Some(patch), out)?;
    Some(PlannedAction(action, Some(change)))
}

/// Validates an `apply` or `patch` step. Returns its effect on the nodes, and its change.
fn change_objects(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    apply: Option<&ApplyTable>,
    patch: Option<&PatchTable>,
    out: &mut Reporter<'_>,
) -> Option<(Action, StepChange)> {
    let needs = [need::CLUSTER, need::CHANGE_OBJECTS];
    out.require_of_kind(
        ctx.plan.default_node_kind(),
        &needs,
        &format!("`{}`", ctx.action),
        &ctx.key,
    )?;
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
            if !is_release
                && !ctx.has_parse_error
                && let Some(at) = effect.within.key_span()
            {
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
pub(crate) fn concerned_group(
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
        return match &groups[..] {
            [only] => Some(Some(only.clone())),
            _ => Some(None),
        };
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
    patch: &PatchTable,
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
pub(crate) fn object_reference(
    object: &At<String>,
    variables: Option<Variables>,
    out: &mut Reporter<'_>,
) -> Option<String> {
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
    rollout: &At<RolloutTable>,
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
        for node in nodes.iter() {
            timeline.versions[*node].clone_from(version);
        }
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
                .map(|name| replicas.with(name.to_string()));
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
