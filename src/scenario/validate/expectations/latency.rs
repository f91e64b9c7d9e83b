//! The `latency` expectation.

use super::prelude::*;
use crate::validate::steps::expect::load_goals;

tables! {
    /// Checks how long a load's transactions take from the time at which they are due until their commit, by default 95
    /// % of them: during `for`, during one period `within` a timeout, or else over the whole load. That period is five
    /// block times, or twice the bound if that is longer. `at_most` is a duration, or a percentage such as "300%" of
    /// the load's latency without faults before this step. A short form of `series`.
    Latency "`latency`" = "at_most" {}
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
load = { rate = 100, for = "10s" }

[[steps]]
expect.latency = { percentile = 99, at_most = "2s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Latency>(load_goals::OF_LOAD, EXAMPLES));

impl ExpectationTable for Latency {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.on_series(Series::Builtin(BuiltinSeries::Latency))
    }
}
