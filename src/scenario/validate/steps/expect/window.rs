//! Validates the time window of an expectation, and the nodes on which it is evaluated.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Condition, Expect, Ms, Window};

use super::ExpectStep;
use crate::diag::Span;
use crate::raw::{OptionalKey as _, WindowKeys};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::select::{Selectable, select_running, select_started};
use crate::validate::steps::timeline::Timeline;

impl ExpectStep<'_, '_> {
    pub(crate) const fn has_window(&self) -> bool {
        self.window.within.is_some() || self.window.r#for.is_some() || self.window.never.is_some()
    }

    /// Builds an expectation on the step's nodes. Validates them and the window even if `condition` is invalid (`None`).
    ///
    /// Without a window, the step waits with the default timeout for `awaited` new blocks. If that is `None`, it checks
    /// the condition once.
    pub(crate) fn on_nodes(&mut self, condition: Option<Condition>, awaited: Option<u64>) -> Option<Expect> {
        let has_window = self.has_window();
        let Self { ctx, timeline, out, .. } = self;
        let window = match awaited {
            Some(blocks) if !has_window => ctx.timeout_or_default(timeline, &None, blocks, out).map(Window::Within),
            _ => validate_window(ctx, timeline, &self.window, out),
        };
        let traits = condition.as_ref().map(Condition::traits);
        // A later step may bring a node back while this expectation is pending.
        let is_pending = ctx.background || window == Some(Window::Never);
        let covers_run = match (&condition, window) {
            (Some(Condition::Series(tested)), Some(window)) => tested.covers_run(window),
            _ => false,
        };
        let needs_running = traits.is_some_and(|traits| traits.needs_running_nodes) && !is_pending && !covers_run;
        let selectable = Selectable {
            fault_nodes: true,
            services: traits.is_none_or(|traits| traits.applies_to_services),
        };
        let nodes = match &self.nodes {
            Some(selectors) if needs_running => Some(select_running(ctx, timeline, selectors, selectable, out)?),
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

    /// Builds an expectation that waits for an event of the network. Validates `within` even if `condition` is `None`.
    pub(crate) fn on_event(&mut self, condition: Option<Condition>) -> Option<Action> {
        let within = self
            .ctx
            .timeout_or_default(self.timeline, &self.window.within, 0, self.out)?;
        Some(Action::Expect(Expect::of_network(condition?, Window::Within(within))))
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
