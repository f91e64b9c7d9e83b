//! Validates the time window of an expectation, and the nodes on which it is evaluated.

use trialnet_model::codes::scenario as code;
use trialnet_model::series::BuiltinSeries;
use trialnet_model::{Bounds, Condition, Expect, Finality, Ms, Window};

use crate::diag::Span;
use crate::raw::{At, OptionalKey as _, Selectors, WindowKeys};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::select::{Selectable, select_running, select_started};
use crate::validate::steps::timeline::Timeline;

/// Builds an expectation on the selected `nodes`. Validates `nodes` and `window` even if `condition` is invalid
/// (`None`).
pub(super) fn expect_on_nodes(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    condition: Option<Condition>,
    nodes: &Option<At<Selectors>>,
    window: &WindowKeys,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let has_window = window.within.is_some() || window.r#for.is_some() || window.never.is_some();
    let window = match condition.as_ref().and_then(|condition| awaited_blocks(ctx, condition)) {
        Some(blocks) if !has_window => ctx.timeout_or_default(timeline, &None, blocks, out).map(Window::Within),
        _ => validate_window(ctx, timeline, window, out),
    };
    let queries_nodes = condition.as_ref().is_some_and(needs_running_nodes);
    // A later step may bring a node back while this expectation is pending.
    let is_pending = ctx.background || window == Some(Window::Never);
    let selectable = Selectable {
        fault_nodes: true,
        services: condition.as_ref().is_none_or(applies_to_services),
    };
    let nodes = match nodes {
        Some(selectors) if queries_nodes && !is_pending => {
            Some(select_running(ctx, timeline, selectors, selectable, out)?)
        }
        Some(selectors) => Some(select_started(ctx, timeline, selectors, selectable, out)?),
        None => None,
    };
    Some(Expect {
        condition: condition?,
        nodes: nodes.map(|nodes| ctx.net.names(&nodes)),
        window: window?,
        any_node: false,
    })
}

/// Whether a node that is down has no value for `condition`.
fn needs_running_nodes(condition: &Condition) -> bool {
    match condition.builtin_series() {
        Some(series) => series != BuiltinSeries::DataSize && !series.is_participation(),
        None => !matches!(
            condition,
            Condition::Log(_) | Condition::Restarts(_) | Condition::ServiceResponse(..)
        ),
    }
}

fn applies_to_services(condition: &Condition) -> bool {
    match condition {
        Condition::Series(tested) => tested.builtin().is_none_or(BuiltinSeries::is_usage),
        other => matches!(
            other,
            Condition::Response(..) | Condition::Log(_) | Condition::Restarts(_)
        ),
    }
}

/// Returns the number of blocks to allow time for, if `condition` is one that a step without a window waits for.
/// Any other condition is checked once.
fn awaited_blocks(ctx: &StepContext<'_>, condition: &Condition) -> Option<u64> {
    match condition {
        Condition::Progress { blocks } | Condition::Finality(Finality::Advances(blocks)) => Some(*blocks),
        Condition::Height(Bounds {
            at_least: Some(height),
            at_most: None,
        }) => Some(ctx.blocks_up_to(*height)),
        Condition::Log(_) => Some(0),
        Condition::Series(tested) if tested.builtin()?.is_participation() && tested.upper_bound().is_none() => {
            // The validators take turns to propose.
            let turns = match tested.builtin()? {
                BuiltinSeries::Proposed => ctx.plan.network.nodes.len() as u64,
                _ => 1,
            };
            Some((tested.lower_bound()? as u64).saturating_mul(turns).min(1_000_000))
        }
        _ => None,
    }
}

/// Validates an expectation's time window.
pub(crate) fn validate_window(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    keys: &WindowKeys,
    out: &mut Reporter<'_>,
) -> Option<Window> {
    let within = &keys.within;
    let duration = &keys.r#for;
    let never = &keys.never;
    if let Some(never) = never
        && !never.value
    {
        let message = "`never = false` has no effect";
        return out.reject(code::NO_EFFECT, &never.key, message, "no effect", "remove `never`");
    }
    let given = [within.key_span(), duration.key_span(), never.key_span()];
    let given: Vec<&Span> = given.into_iter().flatten().collect();
    if let [first, second, ..] = given.as_slice() {
        let message = "`within`, `for` and `never` are mutually exclusive";
        let problem = out.report(
            code::WINDOW,
            second,
            message,
            "conflicting key",
            "use two steps to check both",
        );
        problem.add_related(first, "conflicts with this key");
        return None;
    }
    if let Some(within) = within {
        return ctx.check_timeout(timeline, Some(within), out).map(Window::Within);
    }
    if let Some(duration) = duration {
        let time: Ms = out.positive_duration(Some(duration))?;
        ctx.advance_time(timeline, time);
        return Some(Window::For(time));
    }
    Some(if never.is_some() { Window::Never } else { Window::Now })
}
