//! The `throughput` expectation.

use super::prelude::*;
use crate::validate::steps::expect::load_goals;

tables! {
    /// Checks how many of a load's transactions are committed per second, on average: during `for`, during five block
    /// times `within` a timeout, or else over the whole load. `at_least` is a rate, or a percentage such as "80%" of
    /// the load's rate without faults before this step. A short form of `series`.
    Throughput "`throughput`" = "at_least" {}
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[load]
rate = 100

[[steps]]
expect.throughput = { at_least = 80, for = "10s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Throughput>(load_goals::OF_LOAD, EXAMPLES));

impl ExpectationTable for Throughput {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.on_series(Series::Builtin(BuiltinSeries::Throughput))
    }
}
