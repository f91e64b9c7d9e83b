//! Decides which of the networks in `[networks]` runs a step or a service.

use trialnet_model::codes::scenario as code;
use trialnet_model::plan::networks::RemoteStep;
use trialnet_model::{Action, Ms, Step, StepId};

use super::context::StepContext;
use super::join::JoinTable;
use super::run::RunTable;
use super::timeline::Timeline;
use crate::diag::did_you_mean;
use crate::raw::{self, At, OptionalKey as _};
use crate::validate::phase_results::CheckedNetwork;
use crate::validate::reporter::Reporter;

/// Returns the network that a `network` key names or, without the key, the first network. Returns "" if the
/// scenario has `[network]`, and `None` if the name is unknown.
pub(crate) fn resolve_network(
    net: &CheckedNetwork,
    name: Option<&At<String>>,
    out: &mut Reporter<'_>,
) -> Option<String> {
    let mut known = net.networks.all.iter().map(|network| network.name.as_str());
    let Some(name) = name else {
        return Some(known.next().unwrap_or_default().to_owned());
    };
    let help = match net.networks.all[..] {
        [] => "remove `network`; it only applies to a scenario with `[networks.NAME]`".to_owned(),
        _ => did_you_mean(name, known.clone()),
    };
    let found = known.find(|known| *known == name.value).map(str::to_owned);
    let message = format!("unknown network `{name}`");
    found.or_else(|| out.reject(code::NETWORKS, &name.at, message, "not found", help))
}

/// Returns whether a step may belong to the network that is being validated. Reports nothing.
pub(crate) fn is_own_step(net: &CheckedNetwork, step: &raw::Step) -> bool {
    step.network.as_ref().is_none_or(|name| name.value == net.networks.own)
}

/// Returns the network that runs a step; `None` if the step does not name a network and must.
pub(super) fn find_owner(ctx: &StepContext<'_>, step: &At<raw::Step>, out: &mut Reporter<'_>) -> Option<String> {
    if step.present.has("network") || ctx.net.networks.all.is_empty() {
        return resolve_network(ctx.net, step.network.as_ref(), out);
    }
    if let Some(id) = step.action.get::<JoinTable>("join").and_then(|join| join.id.as_ref())
        && let Some(joined) = ctx.plan.find_step_before(ctx.index, id)
    {
        return match joined.remote() {
            Some(remote) => Some(remote.network.clone()),
            None => Some(ctx.net.networks.own.clone()),
        };
    }
    let on_host = match step.action.get::<RunTable>("run") {
        Some(run) => !run.present.has("node"),
        None => matches!(ctx.action, "wait" | "join" | "run"),
    };
    if on_host && !step.when.as_ref().is_some_and(|when| when.present.has("within")) {
        return resolve_network(ctx.net, None, out);
    }
    let message = format!("this `{}` step does not name its network", ctx.action);
    let help = format!(
        "add a key such as `network = \"{}\"`",
        resolve_network(ctx.net, None, out)?
    );
    out.reject(code::NETWORKS, &ctx.key, message, "missing `network`", help)
}

/// Returns a step that waits until the network `owner` has run `step`.
pub(super) fn plan_remote_step(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    step: &At<raw::Step>,
    owner: String,
    out: &Reporter<'_>,
) -> Step {
    ctx.advance_time(
        timeline,
        step.action.get::<Ms>("wait").map_or_default(|wait| wait.value),
    );
    Step {
        index: ctx.index,
        id: step.id.value().map(StepId::from),
        name: step.name.value(),
        when: None,
        during: None,
        change: None,
        continue_on_failure: false,
        background: false,
        allow: Vec::new(),
        fails_with: None,
        line: out.line(&step.at),
        action: Action::Remote(RemoteStep {
            network: owner,
            keyword: ctx.action.to_owned(),
        }),
    }
}
