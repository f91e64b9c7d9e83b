//! The `tx` expectation.

use trialnet_model::definition::query::Queries;

use super::prelude::*;
use crate::validate::needs::reject_missing_query;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;

tables! {
    /// Expects the transaction of a `tx` step to be committed at the same height on every node. By default, the step
    /// waits for `timeouts.start`.
    ExpectTx "`tx`" = "of" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless("a commit is the agreement of all nodes without a fault; to ask one node, use `expect.rpc`"),
    tests: Tests::Event,
    same: Part::IS_EVENT,
    statistic: Part::IS_EVENT,
    of: Applies,
    within: Applies,
    r#for: Part::HAPPENS_ONCE,
    never: Meaningless("an accepted transaction must be committed; to expect a rejection, use `tx.fails`"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
tx = { value = "hello=world" }

[[steps]]
expect.tx = { within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectTx>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectTx {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        if !step.ctx.plan.network.queries().is_none_or(Queries::can_find_tx) {
            reject_missing_query("tx", &step.span, step.out)?;
        }
        let of = step
            .earlier_step(RefKind::Tx)
            .and_then(|of| require_success(step.ctx, of, step.out));
        step.on_event(of.map(|of| Condition::Tx { of }))
    }
}

/// Returns the ID of the `tx` step `of`, unless that step expects a rejection.
fn require_success(ctx: &StepContext<'_>, of: At<StepId>, out: &mut Reporter<'_>) -> Option<StepId> {
    if ctx.plan.find_tx(&of).is_none_or(|(_, tx)| tx.fails.is_none()) {
        return Some(of.value);
    }
    let message = format!("the transaction of `{of}` is meant to fail, so it cannot be committed");
    let help = "remove this step; a `tx` step with `fails` waits for its own result";
    out.reject(code::TX, &of.at, message, "has `fails`", help)
}
