//! The `series` expectation.

use super::prelude::*;
use crate::diag::{did_you_mean, nearest};
use crate::raw::MetricKeys;
use crate::validate::chain::query::validate_metric;
use crate::validate::network::services::common_layout;
use crate::validate::network::step_prerequisites::enable_metrics;
use crate::validate::steps::expect::series;

tables! {
    /// Checks a statistic of anything that trialnet measures. A bound may have a unit, as in "700ms", "20MiB", "500m"
    /// (of a core) or, for a slope, "1MiB/s". The default statistic is "max" for `block_time`, "p95" for `latency`,
    /// "mean" for `throughput`, "increase" for `proposed` and `signed`, and otherwise "last".
    ExpectSeries "`series`" = "name" {
        /// Name of the series: "cpu", "memory", "data_size", "height", "lag", "peers", "round", "proposed" or "signed"
        /// of each node, "block_time" of the network, "throughput" or "latency" of a load, or a Prometheus metric.
        name: String = required,
        /// For `throughput` and `latency`: ID of the `load` step. It can also be the name of a `statistic`.
        of: String,
        /// ID of the `load` step, if `of` has the statistic.
        load: String,
        ..metric: MetricKeys,
    }
}

const GRAMMAR: Grammar = Grammar {
    of: Applies,
    ..series::OF_METRIC
};

const EXAMPLES: &[(&str, &str)] = &[(
    "",
    r#"
[[steps]]
expect.series = { name = "cpu", statistic = "max", at_most = 2, for = "1m" }
"#,
)];

inventory::submit!(ExpectationType::new::<ExpectSeries>(GRAMMAR, EXAMPLES));

impl ExpectationTable for ExpectSeries {
    fn prepare(&self, net: &mut CheckedNetwork) {
        if self
            .name
            .as_ref()
            .is_some_and(|name| BuiltinSeries::named(name).is_none())
        {
            enable_metrics(net, self.metric.port.as_ref());
        }
    }

    fn lower(&self, step: &mut ExpectStep<'_, '_>) -> Option<Action> {
        let series = self.resolve_name(step)?;
        if !matches!(series, Series::Metric(_))
            && let Some(&(key, at)) = step.present.among(&["labels", "port", "path"]).first()
        {
            let message = format!("`{key}` does not apply to the series `{series}`");
            return step
                .out
                .reject(code::NO_EFFECT, at, message, "no effect", format!("remove `{key}`"));
        }
        step.of = self.load.clone();
        if let Some(of) = &self.of {
            let is_step =
                of.parse::<Statistic>().is_err() && (step.has_statistic() || step.ctx.steps.ids.find(of).is_some());
            let (key, name) = if is_step {
                (&mut step.of, "the load")
            } else {
                (&mut step.statistic, "the statistic")
            };
            if key.replace(of.clone()).is_some() {
                let message = format!("{name} is given twice");
                return step
                    .out
                    .reject(code::NO_EFFECT, &of.key, message, "conflicting key", "remove `of`");
            }
        }
        step.require_meaning(&series::grammar_of(&series), &format!("the series `{series}`"))?;
        step.on_series(series)
    }
}

impl ExpectSeries {
    /// Returns the built-in series with the expectation's name, or else the metric.
    fn resolve_name(&self, step: &mut ExpectStep<'_, '_>) -> Option<Series> {
        let name = self.name.as_ref()?;
        if let Some(series) = BuiltinSeries::named(name) {
            return Some(Series::Builtin(series));
        }
        let known: Vec<_> = BuiltinSeries::all().map(BuiltinSeries::as_str).collect();
        // The name of a metric nearly always starts with that of its program.
        let is_metric = name.contains('_') && nearest(name, &known).is_none();
        if !is_metric && !step.has_any(&["labels", "port", "path"]) {
            let similar = did_you_mean(name, known);
            let help = format!("{similar}; for a Prometheus metric, add `port = \"metrics\"`");
            let message = format!("unknown series \"{name}\"");
            return step
                .out
                .reject(code::UNKNOWN_VALUE, &name.at, message, "unknown series", help);
        }
        let layout = common_layout(step.ctx.net, step.nodes.as_ref())?;
        validate_metric(name, &self.metric, &layout, step.out).map(Series::Metric)
    }
}
