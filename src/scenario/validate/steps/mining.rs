//! Validates `mine` and `expect.reorg`.

use trialnet_model::Action;

use super::context::StepContext;
use super::select::{require_running, resolve_node};
use super::timeline::Timeline;
use crate::diag::Span;
use crate::raw::{self, At};
use crate::validate::reporter::Reporter;

pub(super) fn validate_mine(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    mine: &At<raw::Mine>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    ctx.net.chain?;
    if ctx.plan.network.queries().is_none_or(|queries| queries.mine.is_none()) {
        let help = "add a `mine` request to the `[queries]` of a chain definition, or wait with `expect.progress`";
        return out.reject_on_chain(&mine.key, "this chain has no request that mines a block", help);
    }
    let blocks = out.number_or(&mine.blocks, "blocks", 1..=10_000, 1);
    let name = mine.node.as_ref()?;
    let node = resolve_node(ctx.net, name, out)?;
    require_running(ctx, timeline, &[node].into(), &name.at, out)?;
    Some(Action::Mine {
        node: ctx.net.name(node),
        blocks: blocks?,
    })
}

/// Rejects `expect.reorg` unless the observer detects reorganizations on this chain.
pub(super) fn require_reorgs(ctx: &StepContext<'_>, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    ctx.net.chain?;
    let network = &ctx.plan.network;
    if network.records_branches() || network.reports_finalized() && network.exposes(trialnet_model::RpcData::Blocks) {
        return Some(());
    }
    let help = "the chain needs a `block` query, and either `consensus = \"longest-chain\"` or a `finalized` query";
    out.reject_on_chain(span, "trialnet does not detect reorganizations on this chain", help)
}
