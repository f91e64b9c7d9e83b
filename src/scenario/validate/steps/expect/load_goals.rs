//! Validates the expectations on the series of a load: its throughput and its latency.

use trialnet_model::codes::scenario as code;
use trialnet_model::record::load::{LoadGoal, MIN_BLOCKS, Threshold};
use trialnet_model::{Action, Condition, Expect, Load, Ms, Step, Window};

use crate::diag::Span;
use crate::raw::{self, At};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::references::{RefKind, resolve_ref};
use crate::validate::steps::timeline::Timeline;
use crate::validate::steps::transactions::require_block_txs;

/// Validates the expectation at `span` that a load meets `goal`, which is located at its bound.
pub(super) fn expect_load_goal(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    goal: Option<At<LoadGoal>>,
    keys: &raw::LoadKeys,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let (of, offered, time) = resolve_measured_load(ctx, timeline, keys, span, out)?;
    let At { value: goal, at, .. } = goal?;
    let (message, help) = match goal {
        LoadGoal::Throughput(Threshold::Absolute(rate)) if !(rate > 0.0 && rate < offered) => (
            format!("`at_least` must be above 0 and below the load's rate of {offered}, found {rate}"),
            "leave a margin: the measured rate varies by the transactions of one block",
        ),
        LoadGoal::Latency(_, Threshold::Absolute(most)) if !(Ms(1)..time).contains(&most) => (
            format!("`at_most` must be above 0 and below `for` ({time}), found {most}"),
            "measure for several times the bound",
        ),
        _ => {
            return Some(Expect {
                condition: Condition::Load { of, goal },
                nodes: None,
                window: Window::For(time),
                any_node: false,
            });
        }
    };
    out.reject(code::BOUNDS, &at, message, "out of range", help)
}

/// Returns the ID and the rate of the load that the expectation at `span` measures, and for how long it does.
fn resolve_measured_load(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &raw::LoadKeys,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<(String, f64, Ms)> {
    require_block_txs(ctx, span, out)?;
    let time = out.positive_duration(&raw.r#for)?;
    ctx.advance_time(timeline, time);
    let least = ctx.plan.network.block_time * MIN_BLOCKS;
    if time < least {
        let message = format!("{time} is too short to measure a load");
        let label = format!("less than {MIN_BLOCKS} block times");
        let help = format!("set `for` to at least {least}");
        return out.reject(code::BOUNDS, &raw.r#for.as_ref()?.at, message, &label, help);
    }
    let Some(of) = &raw.of else {
        let help = "add a top-level `[load]` without `checked`, or name a background `load` step in `of`";
        let rate = ctx.steps.settings.steady_rate.or_else(|| {
            out.reject(
                code::UNKNOWN_ID,
                span,
                "there is no load to measure",
                "needs a load",
                help,
            )
        })?;
        return Some((Load::WHOLE_RUN_ID.to_owned(), rate, time));
    };
    resolve_ref(ctx, of, RefKind::BackgroundLoad, out)?;
    if ctx.plan.checked_loads().any(|(_, load)| load.id == of.value) {
        let message = "the clients of a checked load wait for each response, so it measures no performance";
        return out.reject(
            code::BOUNDS,
            &of.at,
            message,
            "a checked load",
            "measure a load without `checked`",
        );
    }
    let is_ramp =
        |step: &Step| matches!(&step.action, Action::Load(load) if load.id == of.value && !load.ramp.is_empty());
    if ctx.plan.steps.iter().any(is_ramp) {
        let message = "a ramp ends as soon as the chain does not keep up, so it may not last for this step";
        return out.reject(
            code::BOUNDS,
            &of.at,
            message,
            "a ramp",
            "measure a load with a constant `rate`",
        );
    }
    let rate = ctx.unjoined_steps().find_map(|step| match &step.action {
        Action::Load(load) if load.id == of.value && load.duration > Some(time) => Some(load.rate),
        _ => None,
    });
    if rate.is_none() && !ctx.steps.rejected_actions.contains("load") {
        let help = "make the load's `for` longer, and `join` it after this step";
        out.report(
            code::BOUNDS,
            &of.at,
            format!("the load `{of}` ends before this step does"),
            "ends too early",
            help,
        );
    }
    Some((of.value.clone(), rate?, time))
}
