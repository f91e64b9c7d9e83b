//! The `proposed` and `signed` expectations.

use super::prelude::*;

tables! {
    /// Checks how many blocks each validator proposes during the step. With only a minimum, the step waits for it. A
    /// short form of `series`.
    Proposed "`proposed`" = "at_least" {
        /// The number of blocks. The same as `at_least`.
        blocks: u64,
    }
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "cometbft"
validators = 4

[[steps]]
expect.proposed = { at_least = 1, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Proposed>(Grammar::SERIES_OF_NODES, EXAMPLES));

impl ExpectationTable for Proposed {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.use_as_minimum(self.blocks.as_ref())?;
        step.on_count(BuiltinSeries::Proposed)
    }
}

tables! {
    /// Checks how many blocks each validator signs during the step. With only a minimum, the step waits for it. A short
    /// form of `series`.
    Signed "`signed`" = "at_least" {
        /// The number of blocks. The same as `at_least`.
        blocks: u64,
    }
}

const SIGNED_EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "cometbft"
validators = 4

[[steps]]
expect.signed = { at_least = 10, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Signed>(
    Grammar::SERIES_OF_NODES,
    SIGNED_EXAMPLES
));

impl ExpectationTable for Signed {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.use_as_minimum(self.blocks.as_ref())?;
        step.on_count(BuiltinSeries::Signed)
    }
}
