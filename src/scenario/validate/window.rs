//! Validates the time window of an expectation, and the nodes on which it is evaluated.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Condition, Expect, Ms, Window};

use super::context::StepContext;
use super::reporter::Reporter;
use super::select::{Selectable, select_running, select_started};
use super::timeline::Timeline;
use crate::diag::Span;
use crate::raw::{At, OptionalKey as _, Selectors, WindowKeys};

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
    let window = validate_window(ctx, timeline, window, out);
    let queries_nodes = !matches!(condition, None | Some(Condition::Log(_) | Condition::Restarts(_)));
    // A later step may bring a node back while this expectation is pending.
    let is_pending = ctx.background || window == Some(Window::Never);
    let on_services = !queries_nodes || matches!(condition, Some(Condition::Value(..)));
    let selectable = Selectable {
        twins: true,
        services: on_services,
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

/// Validates an expectation's time window.
pub(super) fn validate_window(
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
