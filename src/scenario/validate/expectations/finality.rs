//! The `finality` expectation, and the time limits of a chain that finalizes its blocks by epoch.

use trialnet_model::quorum::ConsensusModel;
use trialnet_model::quorum::effects::finality_depth;
use trialnet_model::record::load::FINALITY_BLOCKS;

use super::prelude::*;
use crate::diag::Span;
use crate::raw::Advances;
use crate::validate::reporter::Reporter;

tables! {
    /// Checks whether nodes finalize blocks that are built after the step begins. Requires `consensus = "gasper"`, and
    /// either `advances`, or `stalls` with `for`. `within` and `for` must be at least three epochs; by default, the
    /// step waits for at least 12. Without `nodes`, `stalls` checks all nodes.
    ExpectFinality "`finality`" = "advances" {
        /// Number of new blocks that each node must finalize; `true` means 1. The same as `at_least`.
        advances: Advances,
        /// If true, no node may finalize a new block. The same as `at_most = 0`.
        stalls: bool,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Count,
    same: Meaningless("nodes finalize a block at different times; the invariants compare the blocks"),
    statistic: Meaningless("a whole epoch is finalized at once, so only the number of new blocks says anything"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Meaningless("the blocks after a fault would be finalized too; write `stalls = true` with `for`"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "ethereum"
validators = 4

[[steps]]
expect.finality = { advances = true, within = "4m" }
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectFinality>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectFinality {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        require_epoch(step.ctx.net, &step.span, step.out)?;
        let advances = self.advances.as_ref().map(|advances| advances.with(advances.value.0));
        step.use_as_minimum(advances.as_ref())?;
        let keys = &step.predicate;
        let least = keys.at_least.as_ref().and_then(|least| least.as_u64());
        let most = keys
            .at_most
            .as_ref()
            .or(keys.equals.as_ref())
            .and_then(|most| most.as_u64());
        let stalls = self.stalls.value().or(most.map(|most| most == 0));
        let (finality, time) = match (least, stalls, &step.window.within, &step.window.r#for) {
            (Some(blocks @ 1..), None, within, None) => (Finality::Advances(blocks), within.as_ref()),
            (None, Some(true), None, Some(duration)) if most <= Some(0) => (Finality::Stalls, Some(duration)),
            _ if step.ctx.has_parse_error => return None,
            _ => {
                let message = "`finality` requires either `advances`, or `stalls = true` with `for`";
                let help = "write `{ advances = true, within = \"3m\" }` or `{ stalls = true, for = \"1m\" }`";
                return step
                    .out
                    .reject(code::WINDOW, &step.span, message, "invalid combination of keys", help);
            }
        };
        let is_valid = time.is_none_or(|time| finality_duration(step.ctx.net, time, step.out).is_some());
        let condition = is_valid.then_some(Condition::Finality(finality));
        step.on_nodes(condition, least).map(Action::Expect)
    }
}

/// The default number of epochs to wait for finality. With little more than two thirds of the stake online, a few late
/// votes are enough for an epoch not to count.
const TIMEOUT_EPOCHS: u64 = 12;
/// The most epochs that a healthy chain takes to finalize a new block: the rest of the block's epoch, one to justify
/// the next checkpoint, and one to finalize it.
const EPOCHS_TO_FINALIZE: u64 = 3;

/// Returns the default time to wait for finality; `None` unless the chain finalizes its blocks by epoch.
pub(crate) fn finality_timeout(net: &CheckedNetwork) -> Option<Ms> {
    Some(net.plan.network.epoch()? * TIMEOUT_EPOCHS)
}

/// Validates `invariants.max_finality_stall`, and returns it or its default, which depends on the other `invariants`.
pub(crate) fn validate_max_finality_stall(
    net: &CheckedNetwork,
    limit: Option<&At<Ms>>,
    invariants: &Invariants,
    out: &mut Reporter<'_>,
) -> Option<Ms> {
    let network = &net.plan.network;
    if network.epoch().is_none() && network.reports_finalized() {
        out.duration_in_range(&limit.cloned(), network.block_time, Ms::secs(3600))
            .or(default_limit_without_epochs(&net.plan, invariants))
    } else {
        limit
            .and_then(|limit| finality_duration(net, limit, out))
            .or(finality_timeout(net))
    }
}

/// Returns `time` if a healthy chain finalizes a new block within it. A shorter time proves nothing.
fn finality_duration(net: &CheckedNetwork, time: &At<Ms>, out: &mut Reporter<'_>) -> Option<Ms> {
    let epoch = require_epoch(net, &time.key, out)?;
    let least = epoch * EPOCHS_TO_FINALIZE;
    if time.value < least {
        let message = format!("{time} is too short: a healthy chain takes up to {least} to finalize a new block");
        let help = format!("use {least} or more");
        return out.reject(code::BOUNDS, &time.at, message, "less than three epochs", help);
    }
    Some(time.value)
}

/// Returns the duration of an epoch, or rejects the key at `span` if the chain has no epochs.
fn require_epoch(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<Ms> {
    net.chain?;
    net.plan.network.epoch().or_else(|| {
        let message = "this chain does not finalize blocks by epoch, as `consensus = \"gasper\"` does";
        out.reject_on_chain(
            span,
            message,
            "use `expect.progress`, `expect.halt` or `max_stall` instead",
        )
    })
}

/// Returns the default `max_finality_stall` of a chain that reports a finalized height and has no epochs; `None` if the
/// chain may be idle.
fn default_limit_without_epochs(plan: &Plan, invariants: &Invariants) -> Option<Ms> {
    let Invariants {
        max_stall, disabled, ..
    } = invariants;
    let limit = match plan.network.consensus {
        // Twice as long, so that a halt is reported as one.
        ConsensusModel::Bft | ConsensusModel::Raft => *max_stall * 2,
        _ => *max_stall + plan.network.block_time * (FINALITY_BLOCKS + finality_depth(plan)),
    };
    (!disabled.contains(&Invariant::MaxStall)).then_some(limit)
}
