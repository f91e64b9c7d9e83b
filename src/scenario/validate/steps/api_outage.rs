//! The `api_outage` step.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, MAX_API_OUTAGE, Ms, ObserveFrom};

use super::context::StepContext;
use super::timeline::Timeline;
use crate::raw::At;
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::network::kubernetes::require_helper_pods;
use crate::validate::reporter::Reporter;

register_step! {
    /// Makes the Kubernetes API server unresponsive for this duration, from 2s to 45s. Requires a kind cluster
    /// and an in-cluster observer.
    "api_outage": Ms => validate_api_outage,
    StepTraits {
        has_default_id: false,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[observe]
from = "cluster"

[[steps]]
api_outage = "20s"
"#),
    ],
}

fn validate_api_outage(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    time: &At<Ms>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    require_helper_pods(ctx.net, "`api_outage`", &ctx.key, out)?;
    let duration = out.duration_in_range(Some(time), Ms::secs(2), MAX_API_OUTAGE)?;
    let unjoined = ctx.unjoined_steps().next().map(|step| step.index + 1);
    let active = timeline.active_faults().next();
    let (message, help) = if ctx.plan.kubernetes.observe != ObserveFrom::Cluster {
        let message = "`api_outage` requires an in-cluster observer: the host reaches the nodes through the API server";
        (message.to_owned(), "add `from = \"cluster\"` under [observe]")
    } else if ctx
        .plan
        .network
        .stored_definition()
        .is_some_and(|chain| chain.needs_block_requests())
    {
        let message = "this chain makes blocks only for trialnet's requests, which need the API server";
        (message.to_owned(), "remove this step")
    } else if ctx.plan.network.latency.is_some() {
        let message = "trialnet needs the API server to keep the `latency` of the network applied";
        (
            message.to_owned(),
            "use a `delay` step instead, and heal it before this step",
        )
    } else if let Some(id) = active.map(|tracked| &tracked.fault.id) {
        let message = format!("fault `{id}` may be active, and trialnet needs the API server to keep it injected");
        (message, "heal the fault before this step")
    } else if let Some(number) = unjoined {
        let message = format!("background step {number} may still be running during the API outage");
        (message, "add a `join` step for it before this step")
    } else {
        ctx.advance_time(timeline, duration);
        return Some(Action::ApiOutage(duration));
    };
    out.reject(code::API_OUTAGE, &ctx.key, message, "needs the API server", help)
}
