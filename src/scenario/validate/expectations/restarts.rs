//! The `restarts` expectation.

use super::prelude::*;

tables! {
    /// Checks the number of process restarts that no step caused.
    Restarts "`restarts`" = "at_most" {}
}

const GRAMMAR: Grammar = Grammar {
    nodes: Applies,
    tests: Tests::Count,
    same: Meaningless("restarts are events of each node alone, so equal numbers show nothing; use `equals`"),
    statistic: Meaningless("the value is one number for the whole run so far; test it with `for` or `never`"),
    of: Part::READ_DURING_STEP,
    within: Applies,
    r#for: Applies,
    never: Applies,
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.restarts = { at_most = 0, for = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Restarts>(GRAMMAR, EXAMPLES));

impl ExpectationTable for Restarts {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let condition = step.bounds().map(Condition::Restarts);
        step.on_nodes(condition, None).map(Action::Expect)
    }
}
