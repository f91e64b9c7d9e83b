//! The `lag` expectation.

use super::prelude::*;

tables! {
    /// Checks how many blocks each node is behind the height that a quorum has reached, and has yet to catch up. A
    /// short form of `series`.
    Lag "`lag`" = "at_most" {}
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.lag = { at_most = 3, for = "10s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Lag>(Grammar::SERIES_OF_NODES, EXAMPLES));

impl ExpectationTable for Lag {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.on_count(BuiltinSeries::Lag)
    }
}
