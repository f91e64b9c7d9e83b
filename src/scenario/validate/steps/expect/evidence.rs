//! Validates `expect.evidence`: the chain commits evidence of a validator's double sign.

use trialnet_model::Condition;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;

use crate::raw::{self, At};
use crate::validate::needs::{require_known_keys, require_of_network};
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::select::{Selectable, select};
use crate::validate::steps::timeline::Timeline;

/// Validates the condition of an `expect.evidence`.
pub(super) fn evidence_condition(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    raw: &At<raw::Evidence>,
    out: &mut Reporter<'_>,
) -> Option<Condition> {
    if !ctx.net.reads_evidence() {
        let message = "trialnet can read evidence only from CometBFT's blocks";
        return out.reject_on_chain(&raw.key, message, "use `expect.rpc` or `expect.log` instead");
    }
    require_of_network(ctx.net, need::KEYS, "`expect.evidence`", &raw.key, out)?;
    require_known_keys(ctx.net, &raw.key, out)?;
    let selectors = raw.against.as_ref()?;
    let validators = select(ctx, timeline, selectors, Selectable::NODES, out)?;
    for &index in &validators {
        let node = &ctx.plan.network.nodes[index];
        if !ctx.plan.ever_validates(node) {
            let message = format!("`{}` is not a validator, so it signs nothing", node.name);
            return out.reject(
                code::BOUNDS,
                &selectors.at,
                message,
                "not a validator",
                "select validators",
            );
        }
        if ctx.plan.network.jails {
            timeline.powers[index] = 0;
        }
    }
    Some(Condition::Evidence {
        against: ctx.net.names(&validators),
    })
}
