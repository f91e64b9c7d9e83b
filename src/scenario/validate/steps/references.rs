//! Step IDs, and the references from one step to another.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::networks::RemoteStep;
use trialnet_model::{Action, Step, StepId};

use super::context::{NamedStep, NamedSteps, StepContext};
use super::keys::ACTIONS;
use crate::diag::{Span, did_you_mean, list};
use crate::fault_type::FaultType;
use crate::raw::{self, At, OptionalKey as _};
use crate::step_type::StepTraits;
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// The kind of step that a reference must name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefKind {
    Fault,
    /// A step that can halt the chain: a fault or a validator set change.
    HaltCause,
    /// A fault that stays active after its step, so that a `heal` step can end it.
    Healable,
    Tx,
    Background,
    Load,
    /// An `upgrade` step with `background = true`.
    BackgroundUpgrade,
    /// An `upgrade` step, with or without `background = true`.
    AnyUpgrade,
    Snapshot,
}

impl RefKind {
    const fn describe(self) -> &'static str {
        match self {
            Self::Fault => "a fault",
            Self::HaltCause => "a fault, a voting power change or an upgrade plan without `to`",
            Self::Healable => "a fault that can be healed",
            Self::Tx => "a `tx` step",
            Self::Background => "a step with `background = true`",
            Self::BackgroundUpgrade => "an `upgrade` with `background = true`",
            Self::Load => "a `load`",
            Self::AnyUpgrade => "an `upgrade`",
            Self::Snapshot => "a `snapshot`",
        }
    }

    /// Returns whether the step `known` is of this kind.
    fn accepts(self, ctx: &StepContext<'_>, known: &NamedStep) -> bool {
        let action = ctx.plan.step_at(known.index).map(|step| &step.action);
        let is_fault = matches!(action, Some(Action::Fault(_)));
        let kind = FaultType::find(&known.action);
        match self {
            // `scale` is a fault only if it stops nodes.
            Self::Fault | Self::Healable if known.action == "scale" => is_fault,
            // `apply` and `patch` are faults only if they replace or remove pods.
            Self::Fault => kind.is_some() || matches!(&*known.action, "apply" | "patch") && is_fault,
            // Moving a key does not change voting power.
            Self::HaltCause if matches!(action, Some(Action::Upgrade(_))) => false,
            Self::HaltCause => kind.is_some() || known.action == "validators" || is_fault,
            Self::Healable => kind.is_some_and(|kind| !kind.transient),
            Self::Tx => known.action == "tx",
            Self::Background => known.background,
            Self::BackgroundUpgrade => known.background && known.action == "upgrade",
            Self::Load => known.action == "load",
            Self::AnyUpgrade => known.action == "upgrade",
            Self::Snapshot => known.action == "snapshot",
        }
    }
}

/// Collects all step IDs up front, to distinguish forward references from unknown IDs.
pub(super) fn collect_ids(steps: &[At<raw::Step>], out: &mut Reporter<'_>) -> NamedSteps {
    let mut ids = NamedSteps::default();
    for (index, step) in steps.iter().enumerate() {
        let Some(&(keyword, key)) = step.present.among(&ACTIONS).first() else {
            continue;
        };
        let keyword = FaultType::long_form(keyword);
        let referable = StepTraits::of(keyword).is_some_and(|traits| traits.has_default_id);
        let (id, at) = match &step.id {
            Some(id) => {
                out.check_name("ID", id, 40);
                (id.value.clone(), id.at.clone())
            }
            None if referable => (format!("step-{}", index + 1), key.clone()),
            None => continue,
        };
        let background = step.background.value() == Some(true);
        if let Some(first) = id_span(&ids, &id) {
            report_duplicate_id(&at, format!("duplicate step ID `{id}`"), Some(first), out);
        }
        ids.push(NamedStep {
            id: id.into(),
            at,
            index,
            action: keyword.to_owned(),
            background,
        });
    }
    ids
}

/// Returns where the first step with this ID is defined.
pub(crate) fn id_span(ids: &NamedSteps, id: &str) -> Option<Span> {
    ids.find(id).map(|step| step.at.clone())
}

/// Reports that the ID at `span` is already in use. `first` is its first definition, if known.
pub(crate) fn report_duplicate_id(span: &Span, message: String, first: Option<Span>, out: &mut Reporter<'_>) {
    let help = "give one of them a different `id`";
    let problem = out.report(code::DUPLICATE_ID, span, message, "redefined here", help);
    problem
        .related
        .extend(first.map(|first| (first, "first defined here".into())));
}

/// Returns `id` if it names an earlier step of the required kind. Without `id`, returns the ID of the latest such step
/// of this network.
pub(super) fn resolve_or_latest(
    ctx: &StepContext<'_>,
    id: &Option<At<String>>,
    expected: RefKind,
    out: &mut Reporter<'_>,
) -> Option<At<StepId>> {
    if let Some(id) = id {
        return resolve_ref(ctx, id, expected, out).map(|_| id.with(id.as_str().into()));
    }
    if ctx.has_parse_error {
        return None;
    }
    let mut earlier = ctx.steps.ids.before(ctx.index).iter();
    match earlier.rfind(|known| !ctx.is_remote(known.index) && expected.accepts(ctx, known)) {
        Some(latest) => Some(At::new(&ctx.key, latest.id.clone())),
        // The step with an unknown action may be the one.
        None if ctx.may_have_rejected(&[]) => None,
        None => {
            let message = format!("no earlier step is {}", expected.describe());
            out.reject(
                code::UNKNOWN_ID,
                &ctx.key,
                message,
                "refers to no step",
                "add one before this step",
            )
        }
    }
}

/// Resolves an ID to the index of an earlier step of the required kind.
pub(super) fn resolve_ref(
    ctx: &StepContext<'_>,
    id: &At<String>,
    expected: RefKind,
    out: &mut Reporter<'_>,
) -> Option<usize> {
    let what = expected.describe();
    let Some(known) = ctx.steps.ids.find(id) else {
        let message = format!("unknown step ID `{id}`: expected {what}");
        return out.reject(
            code::UNKNOWN_ID,
            &id.at,
            message,
            "not found",
            suggest_step(ctx, id, expected),
        );
    };
    if known.index >= ctx.index {
        let message = format!("step `{id}` does not run before this step");
        let help = "reorder the steps; they run in file order";
        let problem = out.report(code::LATE_REFERENCE, &id.at, message, "refers to a later step", help);
        problem.add_related(&known.at, "defined here");
        return None;
    }
    require_own_step(ctx.net, id, known.index, out)?;
    if expected.accepts(ctx, known) {
        return Some(known.index);
    }
    let action = &known.action;
    let article = if action.starts_with(['a', 'e', 'i', 'o', 'u']) {
        "an"
    } else {
        "a"
    };
    let message = format!("step `{id}` is {article} `{action}`, but {what} is required");
    let label = match (expected, FaultType::find(&known.action)) {
        (RefKind::Healable, Some(_)) => format!("a {action} ends on its own"),
        _ => "wrong kind of step".into(),
    };
    let problem = out.report(
        code::WRONG_KIND,
        &id.at,
        message,
        &label,
        suggest_step(ctx, id, expected),
    );
    problem.add_related(&known.at, format!("`{id}`"));
    None
}

/// Returns help for a reference `id` that names no earlier step of the required kind.
fn suggest_step(ctx: &StepContext<'_>, id: &str, expected: RefKind) -> String {
    let earlier = ctx.steps.ids.before(ctx.index).iter();
    let is_taken = earlier.clone().any(|known| known.id == id);
    let fitting = earlier.filter(|known| expected.accepts(ctx, known));
    let ids: Vec<&str> = fitting.map(|known| known.id.as_str()).collect();
    if ids.is_empty() {
        format!("no earlier step is {}", expected.describe())
    } else if ids.iter().all(|known| known.starts_with("step-")) && !is_taken {
        let known = list(&ids, 6);
        format!("add `id = \"{id}\"` to the step that you mean, or use its default ID: {known}")
    } else {
        did_you_mean(id, ids)
    }
}

/// Rejects a reference, written as `id`, to the step with this index if another network runs that step.
fn require_own_step(net: &CheckedNetwork, id: &At<String>, index: usize, out: &mut Reporter<'_>) -> Option<()> {
    let Some(RemoteStep { network, .. }) = net.plan.step_at(index).and_then(Step::remote) else {
        return Some(());
    };
    let message = format!("step `{id}` belongs to the network `{network}`");
    let help = format!("write `network = \"{network}\"` in this step");
    out.reject(code::NETWORKS, &id.at, message, "a step of another network", help)
}
