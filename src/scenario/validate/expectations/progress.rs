//! The `progress` expectation.

use super::prelude::*;

tables! {
    /// Expects a number of new blocks from the start of the step: of the quorum height (the height that a quorum has
    /// reached), or of each of `nodes`. If the step starts during a fault that the scenario ends, only blocks committed
    /// during it count. By default, it waits for `timeouts.start`, plus two block times for each block.
    Progress "`progress`" = "blocks" {
        /// The number of blocks. The same as `at_least`.
        blocks: u64,
    }
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Count,
    same: Meaningless("nodes get a block at different times; to compare their heights, use `expect.height`"),
    statistic: Meaningless("progress is the increase of the height; for another statistic, use `expect.height`"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Meaningless("progress is awaited; use `within`, or `expect.block_time` for the pace during a period"),
    never: Meaningless("for a chain that makes no progress, use `expect.halt`"),
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.progress = { blocks = 10, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Progress>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Progress {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.use_as_minimum(self.blocks.as_ref())?;
        if step.has_any(&["at_most", "equals"]) {
            let message = "a maximum has no meaning for `progress`, which ends with the last block that it waits for";
            let help = "use `expect.halt`, or `expect.height` with `statistic = \"increase\"` and `for`";
            return step
                .out
                .reject(code::NO_EFFECT, &step.span, message, "no meaning here", help);
        }
        if !step.has_any(&["blocks", "at_least"]) && !step.ctx.has_parse_error {
            let message = "missing key `blocks` in `progress`";
            let help = "add `blocks`, the number of new blocks that the chain must commit";
            step.out
                .report(code::MISSING_KEY, &step.span, message, "`blocks` is missing", help);
        }
        let least = step
            .predicate
            .at_least
            .as_ref()
            .and_then(|least| Some(least.with(least.as_u64()?)));
        let blocks = step.out.number_in_range(&least, "blocks", 1, 1_000_000);
        let condition = blocks.map(|blocks| Condition::Progress { blocks });
        step.on_nodes(condition, blocks).map(Action::Expect)
    }
}
