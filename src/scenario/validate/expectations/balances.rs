//! The `balances` expectation.

use trialnet_model::capability::need;

use super::prelude::*;
use crate::diag::Span;
use crate::validate::needs::require_of_network;
use crate::validate::reporter::Reporter;

tables! {
    /// Expects all balances at one block to add up to the total supply under the chain's rules, with the same total on
    /// every node. A wrong total fails at once; `within` is the timeout for the nodes to report theirs, by default
    /// `timeouts.start`.
    Balances "`balances`" = "true" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Meaningless("the totals of all nodes without a fault are compared with each other"),
    tests: Tests::Event,
    same: Meaningless("the totals are always compared"),
    statistic: Part::IS_EVENT,
    of: Meaningless("the balances are read at the latest final block, after all earlier steps"),
    within: Applies,
    r#for: Meaningless("the balances are read at one block; repeat the step to read them again"),
    never: Meaningless("the balances must always add up"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "cosmos-sdk"
validators = 4

[[steps]]
expect.balances = { within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Balances>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Balances {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let supported = require_balances(step.ctx.net, &step.span, step.out);
        step.on_event(supported.map(|()| Condition::Balances))
    }
}

/// Checks that every node can report account balances.
fn require_balances(net: &CheckedNetwork, span: &Span, out: &mut Reporter<'_>) -> Option<()> {
    let help = "remove this expectation; use `expect.tx` to check individual transactions";
    require_of_network(net, need::ACCOUNTS, "`expect.balances`", span, out)?;
    let Some(queries) = net.chain?.capabilities().balances else {
        return out.reject_on_chain(span, "this chain has no account balances", help);
    };
    let overrides = &net.plan.network.overrides;
    let is_payment = |step: &Step| matches!(&step.action, Action::Tx(tx) if matches!(tx.body, TxBody::Payment { .. }));
    let has_recipients = !overrides.accounts.is_empty() || net.plan.steps.iter().any(is_payment);
    if !queries.sums_unknown_accounts() && (has_recipients || overrides.genesis_file.is_some()) {
        let message = "this chain cannot list the recipients of the scenario's own accounts, so the sum is unknown";
        return out.reject_on_chain(span, message, help);
    }
    Some(())
}
