//! The `heal` step.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, StepId};

use super::context::StepContext;
use super::references::{RefKind, id_span, resolve_ref};
use super::timeline::Timeline;
use crate::diag::Span;
use crate::fault_type::FaultType;
use crate::raw::At;
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::reporter::Reporter;

register_step! {
    /// Reverts the faults with these IDs, or "all" that are active.
    "heal": Vec<At<String>> => validate_heal,
    StepTraits {
        has_default_id: false,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: false,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
pause = { nodes = "validator-0" }

[[steps]]
wait = "5s"

[[steps]]
heal = "all"
"#),
    ],
}

fn validate_heal(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    heal: &At<Vec<At<String>>>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    if let [all] = heal.as_slice()
        && all.value == "all"
        && id_span(&ctx.steps.ids, all).is_none()
    {
        return heal_all(ctx, timeline, &all.at, out);
    }
    if heal.is_empty() {
        let message = "`heal` requires at least one fault ID";
        let help = format!("faults that may be active here: {}", timeline.list_active_faults());
        return out.reject(code::EMPTY_SELECTION, &heal.at, message, "empty list", help);
    }
    for id in heal.iter().filter(|id| id_span(&ctx.steps.ids, id).is_none()) {
        reject_node_name(ctx, timeline, id, out)?;
    }
    let found: Vec<Option<usize>> = heal
        .iter()
        .map(|id| resolve_ref(ctx, id, RefKind::Healable, out))
        .collect();
    let action = Action::Heal {
        faults: heal.iter().map(|id| id.as_str().into()).collect(),
    };
    if found.contains(&None) {
        ctx.add_action(timeline, action);
        return None;
    }
    Some(action)
}

pub(crate) fn is_healable(fault: &Fault) -> bool {
    FaultType::find(&fault.keyword).is_some_and(|kind| !kind.transient)
}

/// Returns the action that reverts every fault that may be active and can be healed. `span` is the span of "all".
fn heal_all(ctx: &StepContext<'_>, timeline: &Timeline, span: &Span, out: &mut Reporter<'_>) -> Option<Action> {
    let healable = timeline.unhealed_faults().filter(|fault| is_healable(fault));
    let faults: Vec<StepId> = healable.map(|fault| fault.id.clone()).collect();
    if faults.is_empty() && ctx.steps.rejected_actions.is_empty() {
        out.report(
            code::NO_EFFECT,
            span,
            "no fault is active here",
            "nothing to heal",
            "remove this step",
        );
    }
    (!faults.is_empty()).then_some(Action::Heal { faults })
}

/// Rejects the name of a node in place of the ID of a fault.
fn reject_node_name(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    name: &At<String>,
    out: &mut Reporter<'_>,
) -> Option<()> {
    if ctx.plan.node_index(name).is_none() {
        return Some(());
    }
    let mut ids = Vec::new();
    for fault in timeline.unhealed_faults().filter(|fault| is_healable(fault)) {
        if fault.targets.nodes().iter().any(|node| *node == name.value) {
            ids.push(format!("\"{}\"", fault.id));
        }
    }
    let help = match &ids[..] {
        [] => format!("no active fault targets `{name}`; `heal = \"all\"` reverts every fault"),
        [id] => format!("write `heal = {id}`, which is the fault on `{name}`"),
        _ => format!("write `heal = [{}]`, which are the faults on `{name}`", ids.join(", ")),
    };
    let message = format!("`heal` takes the IDs of faults, and `{name}` is a node");
    out.reject(code::UNKNOWN_ID, &name.at, message, "not a fault", help)
}
