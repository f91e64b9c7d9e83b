//! Validates `expect.finality`, and the time limits of a chain that finalizes its blocks by epoch.

use trialnet_model::codes::scenario as code;
use trialnet_model::effects::finality_depth;
use trialnet_model::load::FINALITY_BLOCKS;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::{Condition, Expect, Finality, Invariant, Invariants, Ms, Plan};

use super::{Checker, StepContext};
use crate::diag::Span;
use crate::raw::{self, At, OptionalKey as _, WindowKeys};

/// The default number of epochs to wait for finality. With little more than two thirds of the stake online, a few late
/// votes are enough for an epoch not to count.
const TIMEOUT_EPOCHS: u64 = 12;
/// The most epochs that a healthy chain takes to finalize a new block: the rest of the block's epoch, one to justify
/// the next checkpoint, and one to finalize it.
const EPOCHS_TO_FINALIZE: u64 = 3;

impl Checker<'_> {
    /// Returns the default time to wait for finality; `None` unless the chain finalizes its blocks by epoch.
    pub(super) fn finality_timeout(&self) -> Option<Ms> {
        Some(self.plan.network.epoch()? * TIMEOUT_EPOCHS)
    }

    /// Validates `invariants.max_finality_stall`, and sets it or its default in the plan.
    pub(super) fn max_finality_stall(&mut self, limit: Option<&At<Ms>>) {
        let network = &self.plan.network;
        self.plan.invariants.max_finality_stall = if network.epoch().is_none() && network.reports_finalized() {
            self.duration_in_range(&limit.cloned(), network.block_time, Ms::secs(3600))
                .or(default_limit_without_epochs(&self.plan))
        } else {
            limit
                .and_then(|limit| self.finality_duration(limit))
                .or(self.finality_timeout())
        };
    }

    pub(super) fn expect_finality(&mut self, ctx: &StepContext, raw: &At<raw::ExpectFinality>) -> Option<Expect> {
        self.require_epoch(&raw.key)?;
        let blocks = raw.advances.as_ref().map(|advances| advances.value.0);
        let (finality, time) = match (blocks, raw.stalls.value(), &raw.within, &raw.r#for) {
            (Some(blocks @ 1..), None, Some(within), None) => (Finality::Advances(blocks), within),
            (None, Some(true), None, Some(duration)) => (Finality::Stalls, duration),
            _ if self.step_has_parse_error => return None,
            _ => {
                let message = "`finality` requires either `advances` with `within`, or `stalls = true` with `for`";
                let help = "write `{ advances = true, within = \"3m\" }` or `{ stalls = true, for = \"1m\" }`";
                return self.reject(code::WINDOW, &raw.key, message, "invalid combination of keys", help);
            }
        };
        let condition = self.finality_duration(time).map(|_| Condition::Finality(finality));
        let window = WindowKeys {
            within: raw.within.clone(),
            r#for: raw.r#for.clone(),
            ..WindowKeys::default()
        };
        self.on_nodes(ctx, condition, &raw.nodes, &window)
    }

    /// Returns `time` if a healthy chain finalizes a new block within it. A shorter time proves nothing.
    fn finality_duration(&mut self, time: &At<Ms>) -> Option<Ms> {
        let epoch = self.require_epoch(&time.key)?;
        let least = epoch * EPOCHS_TO_FINALIZE;
        if time.value < least {
            let message = format!("{time} is too short: a healthy chain takes up to {least} to finalize a new block");
            let help = format!("use {least} or more");
            return self.reject(code::BOUNDS, &time.at, message, "less than three epochs", help);
        }
        Some(time.value)
    }

    /// Returns the duration of an epoch, or rejects the key at the span `at` if the chain has no epochs.
    fn require_epoch(&mut self, at: &Span) -> Option<Ms> {
        self.chain?;
        self.plan.network.epoch().or_else(|| {
            let message = "this chain does not finalize blocks by epoch, as `consensus = \"gasper\"` does";
            self.reject_on_chain(
                at,
                message,
                "use `expect.progress`, `expect.halt` or `max_stall` instead",
            )
        })
    }
}

/// Returns the default `max_finality_stall` of a chain that reports a finalized height and has no epochs; `None` if the
/// chain may be idle.
fn default_limit_without_epochs(plan: &Plan) -> Option<Ms> {
    let Invariants {
        max_stall, disabled, ..
    } = &plan.invariants;
    let limit = match plan.network.consensus {
        // Twice as long, so that a halt is reported as one.
        ConsensusModel::Bft | ConsensusModel::Raft => *max_stall * 2,
        _ => *max_stall + plan.network.block_time * (FINALITY_BLOCKS + finality_depth(plan)),
    };
    (!disabled.contains(&Invariant::MaxStall)).then_some(limit)
}
