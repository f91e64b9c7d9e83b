//! The `reorg` expectation.

use super::prelude::*;

tables! {
    /// Checks the number of blocks that each node has abandoned in its deepest reorganization since the run began.
    Reorg "`reorg`" = "at_most" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Count,
    same: Meaningless("reorganizations are events of each node alone, so equal numbers show nothing; use `equals`"),
    statistic: Meaningless("the value is one number for the whole run so far; test it with `for` or `never`"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Applies,
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "litecoin"
validators = 4

[[steps]]
expect.reorg = { at_most = 2, for = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Reorg>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Reorg {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.ctx.net.chain?;
        let network = &step.ctx.plan.network;
        if !(network.records_branches() || network.reports_finalized() && network.exposes(RpcData::Blocks)) {
            let message = "trialnet does not detect reorganizations on this chain";
            let help =
                "the chain needs a `block` query, and either `consensus = \"longest-chain\"` or a `finalized` query";
            return step.out.reject_on_chain(&step.span, message, help);
        }
        let condition = step.bounds().map(Condition::Reorg);
        step.on_nodes(condition, None).map(Action::Expect)
    }
}
