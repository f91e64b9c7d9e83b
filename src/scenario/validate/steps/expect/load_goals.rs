//! Validates `expect.throughput` and `expect.latency`.

use trialnet_chain::Queries;
use trialnet_model::codes::scenario as code;
use trialnet_model::record::load::{LoadGoal, MIN_BLOCKS, Threshold};
use trialnet_model::{Action, Condition, Expect, Load, Ms, Window};

use crate::diag::Span;
use crate::raw::{self, At};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::references::{RefKind, resolve_ref};
use crate::validate::steps::timeline::Timeline;

pub(super) fn expect_throughput(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::Throughput>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let (of, offered, time) = resolve_measured_load(ctx, timeline, &raw.load, &raw.key, out)?;
    let at_least = raw.at_least.as_ref()?;
    if let Threshold::Absolute(rate) = at_least.value
        && !(rate > 0.0 && rate < offered)
    {
        let message = format!("`at_least` must be above 0 and below the load's rate of {offered}, found {rate}");
        let help = "leave a margin: the measured rate varies by the transactions of one block";
        return out.reject(code::BOUNDS, &at_least.at, message, "out of range", help);
    }
    Some(to_expect(of, LoadGoal::Throughput(at_least.value), time))
}

pub(super) fn expect_latency(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::Latency>,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let percentile = out.number_or(&raw.percentile, "percentile", 1..=100, 95);
    let (of, _, time) = resolve_measured_load(ctx, timeline, &raw.load, &raw.key, out)?;
    let at_most = raw.at_most.as_ref()?;
    if let Threshold::Absolute(most) = at_most.value
        && !(Ms(1)..time).contains(&most)
    {
        let message = format!("`at_most` must be above 0 and below `for` ({time}), found {most}");
        return out.reject(
            code::BOUNDS,
            &at_most.at,
            message,
            "out of range",
            "measure for several times the bound",
        );
    }
    Some(to_expect(of, LoadGoal::Latency(percentile?, at_most.value), time))
}

/// Returns the ID and the rate of the load that the expectation at `span` measures, and for how long it does.
fn resolve_measured_load(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &raw::LoadKeys,
    span: &Span,
    out: &mut Reporter<'_>,
) -> Option<(String, f64, Ms)> {
    if !ctx.plan.network.queries().is_none_or(Queries::can_list_txs) {
        let message = "the chain definition does not say how to list a block's transactions";
        return out.reject(
            code::UNSUPPORTED,
            span,
            message,
            "needs that list",
            "add `txs` to `block` in `[queries]`",
        );
    }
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

const fn to_expect(of: String, goal: LoadGoal, time: Ms) -> Expect {
    Expect {
        condition: Condition::Load { of, goal },
        nodes: None,
        window: Window::For(time),
        any_node: false,
    }
}
