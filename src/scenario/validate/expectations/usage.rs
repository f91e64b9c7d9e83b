//! The `memory`, `cpu` and `data_size` expectations.

use super::prelude::*;

tables! {
    /// Checks the resident memory of each node, with a bound such as "500MiB". With only `at_most`, this is the highest
    /// value since the network became ready. A short form of `series`.
    Memory "`memory`" = "at_most" {}
}

const MEMORY_EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
wait = "10s"

[[steps]]
expect.memory = { at_most = "500MiB" }
"#,
)];

inventory::submit!(ExpectationType::new::<Memory>(
    Grammar::SERIES_OF_NODES,
    MEMORY_EXAMPLES
));

impl ExpectationTable for Memory {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        bound_peak_by_default(step, BuiltinSeries::Memory)
    }
}

tables! {
    /// Checks the cores that each node uses, with a bound such as 2 or "500m". With only `at_most`, this is the highest
    /// value since the network became ready. A short form of `series`.
    Cpu "`cpu`" = "at_most" {}
}

const CPU_EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.cpu = { statistic = "mean", at_most = "500m", for = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<Cpu>(Grammar::SERIES_OF_NODES, CPU_EXAMPLES));

impl ExpectationTable for Cpu {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        bound_peak_by_default(step, BuiltinSeries::Cpu)
    }
}

tables! {
    /// Checks the disk space of each node's volumes, with a bound such as "2GiB". A short form of `series`.
    DataSize "`data_size`" = "at_most" {}
}

const DATA_SIZE_EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.data_size = { at_most = "2GiB" }
"#,
)];

inventory::submit!(ExpectationType::new::<DataSize>(
    Grammar::SERIES_OF_NODES,
    DATA_SIZE_EXAMPLES
));

impl ExpectationTable for DataSize {
    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        step.on_series(Series::Builtin(BuiltinSeries::DataSize))
    }
}

/// A limit without a time is meant for the whole run. The latest value alone would miss a peak under an earlier load.
fn bound_peak_by_default(step: &mut ExpectStep<'_, '_>, series: BuiltinSeries) -> Option<Action> {
    if !step.has_window() && !step.has_statistic() && !step.has_any(&["at_least", "equals", "same"]) {
        step.set_statistic(Statistic::Max)?;
    }
    step.on_series(Series::Builtin(series))
}
