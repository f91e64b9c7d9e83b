//! Validates `start`, and `scale`, which translates a desired node count for a group into `start` or `stop`.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, NodeName};

use super::context::StepContext;
use super::fault::validate_fault;
use super::select::{Selectable, select};
use super::timeline::Timeline;
use crate::fault_type::{FaultType, ParsedFault, SharedKeys};
use crate::raw::Selectors;
use crate::raw::tables;
use crate::raw::{self, At};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::faults::stop::Stop;
use crate::validate::reporter::Reporter;
use trialnet_model::capability::need;

tables! {
    /// Starts nodes.
    StartTable "`start`" = "nodes" {
        /// Nodes to start.
        nodes: Selectors = required,
    }

    /// Sets the number of running nodes in a group. Starts the stopped nodes with the lowest numbers (like `start`), or
    /// stops the running nodes with the highest numbers (like `stop`).
    ScaleTable "`scale`" = "to" {
        /// Name of the node group to scale.
        group: String = required,
        /// Number of nodes that should be running, from 0 to the group's `count`.
        to: u64 = required,
    }
}

register_step! {
    /// Starts nodes that have `start = "manual"` or were stopped or killed.
    "start": StartTable => validate_start_step,
    StepTraits {
        has_default_id: false,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: Some(need::START),
    },
    &[
        ("", r#"
[network]
chain = "devnode"
validators = 4
groups.late = { count = 2, start = "manual" }

[[steps]]
start = { nodes = "group:late" }
"#),
    ],
}

register_step! {
    /// Changes how many nodes of a group are running, by starting or stopping nodes.
    "scale": ScaleTable => validate_scale,
    StepTraits {
        has_default_id: true,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: Some(need::START),
    },
    &[
        ("", r#"
[network]
chain = "devnode"
validators = 4
groups.late = { count = 2, start = "manual" }

[[steps]]
scale = { group = "late", to = 2 }
"#),
    ],
}

fn validate_start_step(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    start: &At<StartTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    validate_start(ctx, timeline, start.nodes.as_ref()?, out)
}

fn validate_scale(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    scale: &At<ScaleTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let group = scale.group.as_ref()?;
    let to = scale.to.as_ref()?;
    let whole_group = to_selectors(group, vec![format!("group:{group}").into()]);
    let members = select(ctx, timeline, &whole_group, Selectable::NODES, out)?;
    let Some(desired) = usize::try_from(to.value).ok().filter(|to| *to <= members.len()) else {
        let nodes = trialnet_model::count(members.len(), "node");
        let message = format!("cannot scale to {to}: the group `{group}` has only {nodes}");
        let help = "every node needs its address and links from the start; declare spare nodes in a group with a \
                    larger `count` and `start = \"manual\"`, and scale that group";
        return out.reject(
            code::OUT_OF_RANGE,
            &to.at,
            message,
            "more than the group's `count`",
            help,
        );
    };
    let running = timeline.running_nodes(ctx.plan);
    let (up, down): (Vec<usize>, Vec<usize>) = members.into_iter().partition(|node| running.contains(node));
    if desired == up.len() {
        if ctx.may_have_rejected(&["kill", "stop", "start", "scale"]) {
            return None;
        }
        let message = format!("{desired} nodes of group `{group}` are already running at this step");
        let help = "remove this step, or change `to`";
        return out.reject(code::ALREADY_STARTED, &to.at, message, "no effect", help);
    }
    if desired > up.len() {
        let started = ctx.plan.node_names(down.iter().take(desired - up.len()));
        return validate_start(ctx, timeline, &to_selectors(group, started), out);
    }
    let nodes = Some(to_selectors(group, ctx.plan.node_names(&up[desired..])));
    let stop = ParsedFault {
        kind: FaultType::find("stop")?,
        table: Box::new(Stop::default()),
        shared: SharedKeys {
            nodes,
            ..SharedKeys::default()
        },
        settings: [].into(),
    };
    validate_fault(ctx, timeline, &stop, out)
}

/// Returns `names` as selectors whose problems are reported at `group`.
fn to_selectors(group: &At<String>, names: Vec<NodeName>) -> At<Selectors> {
    group.with(names.into_iter().map(|name| group.with(name.into())).collect())
}

pub(super) fn validate_start(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    selectors: &At<raw::Selectors>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let nodes = select(ctx, timeline, selectors, Selectable::WITH_SERVICES, out)?;
    let running = &nodes & &timeline.running_nodes(ctx.plan);
    if !running.is_empty() && ctx.may_have_rejected(&["kill", "stop"]) {
        return None;
    }
    if !running.is_empty() {
        let names = ctx.net.list(&running);
        let message = format!("nodes already running at this step: {names}");
        let help =
            "`start` only applies to nodes with `start = \"manual\"`, or nodes that a `kill` or `stop` keeps down";
        let label = "no earlier step stops these nodes";
        return out.reject(code::ALREADY_STARTED, &selectors.at, message, label, help);
    }
    timeline.mark_started(ctx.net, &nodes);
    Some(Action::Start {
        nodes: ctx.net.names(&nodes),
    })
}
