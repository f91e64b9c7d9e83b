//! Validates `expect.throughput` and `expect.latency`.

use trialnet_chain::Queries;
use trialnet_model::codes::scenario as code;
use trialnet_model::load::{LoadGoal, MIN_BLOCKS, Threshold};
use trialnet_model::{Action, Condition, Expect, Load, Ms, Window};

use super::{Checker, RefKind, StepContext};
use crate::diag::Span;
use crate::raw::{self, At};

impl Checker<'_> {
    pub(super) fn expect_throughput(&mut self, ctx: &StepContext, raw: &At<raw::Throughput>) -> Option<Expect> {
        let (of, offered, time) = self.resolve_measured_load(ctx, &raw.load, &raw.key)?;
        let at_least = raw.at_least.as_ref()?;
        if let Threshold::Absolute(rate) = at_least.value
            && !(rate > 0.0 && rate < offered)
        {
            let message = format!("`at_least` must be above 0 and below the load's rate of {offered}, found {rate}");
            let help = "leave a margin: the measured rate varies by the transactions of one block";
            return self.reject(code::BOUNDS, &at_least.at, message, "out of range", help);
        }
        Some(to_expect(of, LoadGoal::Throughput(at_least.value), time))
    }

    pub(super) fn expect_latency(&mut self, ctx: &StepContext, raw: &At<raw::Latency>) -> Option<Expect> {
        let percentile = self.number_or(&raw.percentile, "percentile", 1..=100, 95);
        let (of, _, time) = self.resolve_measured_load(ctx, &raw.load, &raw.key)?;
        let at_most = raw.at_most.as_ref()?;
        if let Threshold::Absolute(most) = at_most.value
            && !(Ms(1)..time).contains(&most)
        {
            let message = format!("`at_most` must be above 0 and below `for` ({time}), found {most}");
            return self.reject(
                code::BOUNDS,
                &at_most.at,
                message,
                "out of range",
                "measure for several times the bound",
            );
        }
        Some(to_expect(of, LoadGoal::Latency(percentile?, at_most.value), time))
    }

    /// Returns the ID and the rate of the load that the expectation at `at` measures, and for how long it does.
    fn resolve_measured_load(
        &mut self,
        ctx: &StepContext,
        raw: &raw::LoadKeys,
        at: &Span,
    ) -> Option<(String, f64, Ms)> {
        if !self.plan.network.queries().is_none_or(Queries::can_list_txs) {
            let message = "the chain definition does not say how to list a block's transactions";
            return self.reject(
                code::UNSUPPORTED,
                at,
                message,
                "needs that list",
                "add `txs` to `block` in `[queries]`",
            );
        }
        let time = self.positive_duration(&raw.r#for)?;
        self.advance_time(ctx, time);
        let least = self.plan.network.block_time * MIN_BLOCKS;
        if time < least {
            let message = format!("{time} is too short to measure a load");
            let (label, help) = (
                format!("less than {MIN_BLOCKS} block times"),
                format!("set `for` to at least {least}"),
            );
            return self.reject(code::BOUNDS, &raw.r#for.as_ref()?.at, message, &label, help);
        }
        let Some(of) = &raw.of else {
            let help = "add a top-level `[load]`, or name a background `load` step in `of`";
            let rate = self.steady_rate.or_else(|| {
                self.reject(
                    code::UNKNOWN_ID,
                    at,
                    "there is no load to measure",
                    "needs a load",
                    help,
                )
            })?;
            return Some((Load::WHOLE_RUN_ID.to_owned(), rate, time));
        };
        self.resolve_ref(of, RefKind::BackgroundLoad)?;
        let rate = self.unjoined_steps().find_map(|step| match &step.action {
            Action::Load(load) if load.id == of.value && load.duration > Some(time) => Some(load.rate),
            _ => None,
        });
        if rate.is_none() && !self.rejected_actions.contains("load") {
            let help = "make the load's `for` longer, and `join` it after this step";
            self.report(
                code::BOUNDS,
                &of.at,
                format!("the load `{of}` ends before this step does"),
                "ends too early",
                help,
            );
        }
        Some((of.value.clone(), rate?, time))
    }
}

const fn to_expect(of: String, goal: LoadGoal, time: Ms) -> Expect {
    Expect {
        condition: Condition::Load { of, goal },
        nodes: None,
        window: Window::For(time),
        any_node: false,
    }
}
