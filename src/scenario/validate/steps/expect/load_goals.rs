//! Validates the expectations on a load.

use serde_json::Value;
use trialnet_model::codes::scenario as code;
use trialnet_model::record::load::{LoadGoal, MIN_BLOCKS, Threshold};
use trialnet_model::series::{BuiltinSeries, Series, Statistic, to_f64};
use trialnet_model::{Action, Condition, Expect, Load, Ms, StepId, Window};

use super::ExpectStep;
use super::window::validate_window;
use crate::expectation_type::{Grammar, Part, Tests};
use crate::raw::At;
use crate::validate::steps::load::require_block_txs;
use crate::validate::steps::references::RefKind;

/// The grammar of a load's throughput and latency.
pub(crate) const OF_LOAD: Grammar = Grammar {
    nodes: Part::Meaningless("a transaction is committed by the whole chain; the load's own `nodes` receive it"),
    tests: Tests::Quantity,
    same: Part::Meaningless("a transaction is committed by the whole chain"),
    statistic: Part::Applies,
    of: Part::Applies,
    within: Part::Applies,
    r#for: Part::Applies,
    never: Part::Meaningless("a statistic of a load describes a period; give that in `for`, or cover the whole load"),
};

/// The load that an expectation measures.
pub(crate) struct MeasuredLoad {
    pub(crate) id: StepId,
    /// The transactions per second.
    rate: f64,
}

/// Validates an expectation on the throughput or the latency.
pub(super) fn validate_goal(
    step: &mut ExpectStep<'_, '_>,
    series: BuiltinSeries,
    statistic: Statistic,
) -> Option<Action> {
    let goal = read_goal(step, series, statistic)?;
    let window = validate_window(step.ctx, step.timeline, &step.window, step.out)?;
    let block_time = step.ctx.plan.network.block_time;
    let (key, shortest) = match window {
        Window::For(_) => ("for", block_time * MIN_BLOCKS),
        _ => ("within", goal.shortest_period(block_time)),
    };
    if let Some(time) = step.window.r#for.as_ref().or(step.window.within.as_ref())
        && time.value < shortest
    {
        let message = format!("{time} is too short to measure a load");
        let label = if shortest > block_time * MIN_BLOCKS {
            "less than twice the bound".to_owned()
        } else {
            format!("less than {MIN_BLOCKS} block times")
        };
        return step.out.reject(
            code::BOUNDS,
            &time.at,
            message,
            &label,
            format!("set `{key}` to at least {shortest}"),
        );
    }
    let period = match window {
        Window::For(time) => Some(time),
        Window::Within(_) => Some(shortest),
        Window::Now | Window::Never => None,
    };
    let MeasuredLoad { id, rate: offered } = find_load(step, period)?;
    let (message, help) = match (goal.value, period) {
        (LoadGoal::Throughput(Threshold::Absolute(rate)), _) if !(rate > 0.0 && rate < offered) => (
            format!("`at_least` must be above 0 and below the load's rate of {offered}, found {rate}"),
            "leave a margin: the measured rate varies by the transactions of one block",
        ),
        (LoadGoal::Latency(_, Threshold::Absolute(most)), Some(time)) if !(Ms(1)..time).contains(&most) => (
            format!("`at_most` must be above 0 and below the measured period ({time}), found {most}"),
            "use `for` with several times the bound",
        ),
        (LoadGoal::Latency(_, Threshold::Absolute(Ms(0))), None) => {
            ("`at_most` must be above 0".to_owned(), "allow at least one block time")
        }
        (LoadGoal::Throughput(Threshold::Percent(_)) | LoadGoal::Latency(_, Threshold::Percent(_)), None) => (
            "a percentage refers to the load before this step, so it has no meaning for the whole load".to_owned(),
            "write an absolute bound, or add `for`; for the share of the transactions, use `expect.committed`",
        ),
        (goal, _) => {
            return Some(Action::Expect(Expect::of_network(
                Condition::Load { of: id, goal },
                window,
            )));
        }
    };
    step.out.reject(code::BOUNDS, &goal.at, message, "out of range", help)
}

/// Returns the goal, located at its bound. Only some statistics can account for the transactions that are never
/// committed.
fn read_goal(step: &mut ExpectStep<'_, '_>, series: BuiltinSeries, statistic: Statistic) -> Option<At<LoadGoal>> {
    let keys = step.predicate.clone();
    let percent = match statistic {
        Statistic::Percentile(percent) => Some(u64::from(percent)),
        Statistic::Max => Some(100),
        _ => None,
    };
    let (message, help) = match (series, &keys.at_least, &keys.at_most, &keys.equals, percent) {
        (BuiltinSeries::Throughput, Some(least), None, None, _) if statistic == Statistic::Mean => {
            let threshold = read_threshold(step, series, least, |rate| rate)?;
            return Some(least.with(LoadGoal::Throughput(threshold)));
        }
        (BuiltinSeries::Latency, None, Some(most), None, Some(percent)) => {
            let threshold = read_threshold(step, series, most, |seconds| Ms((seconds * 1000.0).round() as u64))?;
            return Some(most.with(LoadGoal::Latency(percent, threshold)));
        }
        _ if step.ctx.has_parse_error => return None,
        (BuiltinSeries::Throughput, ..) => (
            "transactions are committed a block at a time, so only a minimum of their mean rate has a meaning",
            "give only `at_least`, such as 90",
        ),
        _ => (
            "an uncommitted transaction has no latency, so only a maximum of a percentile has a meaning",
            "give only `at_most` and a percentile, such as `percentile = 50, at_most = \"2s\"`",
        ),
    };
    step.out
        .reject(code::BOUNDS, &step.span, message, "cannot be checked", help)
}

/// Parses a percentage of the fault-free value, or a quantity, which `convert` gets in the series' unit.
fn read_threshold<T>(
    step: &mut ExpectStep<'_, '_>,
    series: BuiltinSeries,
    bound: &At<Value>,
    convert: fn(f64) -> T,
) -> Option<Threshold<T>> {
    if let Some(percent) = parse_percentage(bound) {
        return Some(Threshold::Percent(percent));
    }
    let value = step.convert_bound(&Series::Builtin(series), Statistic::Mean, bound)?;
    Some(Threshold::Absolute(convert(to_f64(&value)?)))
}

/// Parses a positive percentage, such as "80%".
pub(crate) fn parse_percentage(bound: &Value) -> Option<f64> {
    let percent: f64 = bound.as_str()?.strip_suffix('%')?.trim().parse().ok()?;
    (percent > 0.0 && percent.is_finite()).then_some(percent)
}

/// Returns the load that the step measures. It must run for a further `period`; for `None`, it must have an end.
pub(crate) fn find_load(step: &mut ExpectStep<'_, '_>, period: Option<Ms>) -> Option<MeasuredLoad> {
    let ctx = step.ctx;
    require_block_txs(ctx, &step.span, step.out)?;
    if step.of.is_none()
        && let Some(rate) = ctx.steps.settings.steady_rate
    {
        if period.is_some() {
            let id = Load::WHOLE_RUN_ID.into();
            return Some(MeasuredLoad { id, rate });
        }
        if !ctx.plan.steps.iter().any(|step| matches!(step.action, Action::Load(_))) {
            let message = "`[load]` lasts as long as the steps, so no step can cover all of it";
            let help = "send the load in a `load` step before this one; a rate or a latency can also take `for`";
            return step
                .out
                .reject(code::BOUNDS, &step.span, message, "needs a load with an end", help);
        }
    }
    let of = step.earlier_step(RefKind::Load)?;
    // A step that is missing from the plan has been reported.
    let (index, load) = ctx.plan.steps.iter().find_map(|step| match &step.action {
        Action::Load(load) if load.id == of.value => Some((step.index, load)),
        _ => None,
    })?;
    let is_running = ctx.unjoined_steps().any(|step| step.index == index);
    let (message, label, help) = if load.checked {
        let message = "the clients of a checked load wait for each response, so it measures no performance";
        (message.to_owned(), "a checked load", "measure a load without `checked`")
    } else if !load.is_measured() {
        let message = "some transactions of a generated load are meant to fail, so it measures no performance";
        (
            message.to_owned(),
            "a generated load",
            "measure a load without `generate`",
        )
    } else if !load.ramp.is_empty() {
        let message = "a ramp ends as soon as the chain does not keep up, so it may not last for this step";
        (message.to_owned(), "a ramp", "measure a load with a constant `rate`")
    } else if period.is_some() && !is_running {
        let help = "remove the window to cover the whole load, or run the load with `background = true`";
        (format!("the load `{of}` has ended before this step"), "has ended", help)
    } else if period.is_some() && load.duration <= period {
        let help = "make the load's `for` longer, or remove this step's window to cover the whole load";
        (
            format!("the load `{of}` ends before this step does"),
            "ends too early",
            help,
        )
    } else {
        return Some(MeasuredLoad {
            id: of.value,
            rate: load.rate,
        });
    };
    step.out.reject(code::BOUNDS, &of.at, message, label, help)
}
