//! The `peers` expectation.

use super::prelude::*;

tables! {
    /// Checks the number of each node's peers. A short form of `series`.
    Peers "`peers`" = "at_least" {}
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.peers = { at_least = 3, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Peers>(Grammar::SERIES_OF_NODES, EXAMPLES));

impl ExpectationTable for Peers {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.on_count(BuiltinSeries::Peers)
    }
}
