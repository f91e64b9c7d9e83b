//! The `metric` expectation.

use super::prelude::*;
use crate::raw::MetricKeys;
use crate::validate::chain::query::validate_metric;
use crate::validate::network::services::common_layout;
use crate::validate::network::step_prerequisites::enable_metrics;
use crate::validate::steps::expect::series;

tables! {
    /// Checks a Prometheus metric of each node. The value is the sum of the series that have the name and the labels. A
    /// missing metric meets no condition. A short form of `series`.
    ExpectMetric "`metric`" = "name" {
        /// Name of the metric, including a suffix such as `_count`.
        name: String = required,
        /// If true, the statistic is the increase since the step began. Requires `within`, `for` or `never`.
        increase: bool,
        ..metric: MetricKeys,
    }
}

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[network]
chain = "cometbft"
validators = 4

[[steps]]
expect.metric = { name = "cometbft_p2p_peers", equals = 3, within = "30s" }
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectMetric>(series::OF_METRIC, EXAMPLES));

impl ExpectationTable for ExpectMetric {
    fn prepare(&self, net: &mut CheckedNetwork) {
        enable_metrics(net, self.metric.port.as_ref());
    }

    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let layout = common_layout(step.ctx.net, step.nodes.as_ref())?;
        let metric = validate_metric(self.name.as_ref()?, &self.metric, &layout, step.out)?;
        if self.increase.value() == Some(true) {
            step.set_statistic(Statistic::Increase)?;
        }
        step.on_series(Series::Metric(metric))
    }
}
