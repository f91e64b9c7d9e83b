//! The `block_time` expectation.

use super::prelude::*;
use crate::validate::steps::expect::series;

tables! {
    /// Checks the time between the blocks that the chain commits during the step, by default the longest. A halt counts
    /// as one block. `for` must be at least five block times, and defaults to ten. A short form of `series`.
    BlockTime "`block_time`" = "at_most" {}
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.block_time = { statistic = "mean", at_most = "1s", for = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<BlockTime>(series::OF_BLOCK_TIME, EXAMPLES));

impl ExpectationTable for BlockTime {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.on_series(Series::Builtin(BuiltinSeries::BlockTime))
    }
}
