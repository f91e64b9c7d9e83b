//! The `mine` step.

use trialnet_model::Action;

use super::context::StepContext;
use super::select::select_recipient;
use super::timeline::Timeline;
use crate::raw::{At, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::reporter::Reporter;

tables! {
    /// Makes a node mine blocks.
    MineTable "`mine`" = "blocks" {
        /// The node that mines. Default: the first started node without an active fault.
        node: String,
        /// Number of blocks. Default: 1.
        blocks: u64,
    }
}

register_step! {
    /// Makes a node mine blocks, on a chain whose definition has a `mine` request.
    "mine": MineTable => validate_mine,
    StepTraits {
        has_default_id: false,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: true,
        need: None,
    },
    &[
        ("", r#"
[network]
chain = "litecoin-on-demand"
groups.miner = { count = 3 }

[[steps]]
mine = { node = "miner-0", blocks = 5 }
"#),
    ],
}

fn validate_mine(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    mine: &At<MineTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    ctx.net.chain?;
    if ctx.plan.network.queries().is_none_or(|queries| queries.mine.is_none()) {
        let help = "add a `mine` request to the `[queries]` of a chain definition, or wait with `expect.progress`";
        return out.reject_on_chain(&mine.key, "this chain has no request that mines a block", help);
    }
    let blocks = out.number_or(&mine.blocks, "blocks", 1..=10_000, 1);
    let node = select_recipient(ctx, timeline, mine.node.as_ref(), out)?;
    Some(Action::Mine {
        node: ctx.net.name(node),
        blocks: blocks?,
    })
}
