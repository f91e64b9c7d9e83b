//! Validates `expect.series`, and its short forms such as `expect.peers` and `expect.metric`.

use serde_json::Value;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::record::load::{LoadGoal, MIN_BLOCKS, Threshold};
use trialnet_model::record::reading::Predicate;
use trialnet_model::series::{BuiltinSeries, MEASUREMENT_INTERVAL, Series, SeriesCondition, Statistic, Unit, to_f64};
use trialnet_model::{Condition, Expect, Ms, RpcData, Window};

use super::load_goals::expect_load_goal;
use super::readings::{check_test, validate_test};
use super::validate_bounds;
use super::window::expect_on_nodes;
use crate::diag::{Span, did_you_mean, nearest};
use crate::raw::{self, At, OptionalKey as _, Selectors, WindowKeys};
use crate::validate::chain::query::validate_metric;
use crate::validate::needs::{require_known_keys, require_of_network, require_of_nodes, require_query};
use crate::validate::network::services::common_layout;
use crate::validate::reporter::Reporter;
use crate::validate::steps::context::StepContext;
use crate::validate::steps::timeline::Timeline;

/// The fewest values from which a mean, a percentile or a slope is computed.
const MIN_VALUES: u64 = 5;

/// Validates the condition `keyword` of `expect`, which is `series` or one of its short forms.
pub(super) fn expect_series(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    keyword: &str,
    expect: &raw::Expect,
    out: &mut Reporter<'_>,
) -> Option<Expect> {
    let mut validator = Validator { ctx, timeline, out };
    match keyword {
        "series" => validator.series(expect.series.as_ref()?),
        "metric" => validator.metric(expect.metric.as_ref()?),
        "lag" => validator.number(BuiltinSeries::Lag, expect.lag.as_ref()?),
        "peers" => validator.number(BuiltinSeries::Peers, expect.peers.as_ref()?),
        "proposed" => validator.number(BuiltinSeries::Proposed, expect.proposed.as_ref()?),
        "signed" => validator.number(BuiltinSeries::Signed, expect.signed.as_ref()?),
        "block_time" => validator.block_time(expect.block_time.as_ref()?),
        "throughput" => validator.throughput(expect.throughput.as_ref()?),
        "latency" => validator.latency(expect.latency.as_ref()?),
        other => unreachable!("the condition `{other}` has no validator"),
    }
}

struct Validator<'v, 'c, 'r> {
    ctx: &'v StepContext<'c>,
    timeline: &'v mut Timeline,
    out: &'v mut Reporter<'r>,
}

impl Validator<'_, '_, '_> {
    fn series(&mut self, raw: &At<raw::ExpectSeries>) -> Option<Expect> {
        let series = self.resolve_name(raw)?;
        let statistic = match &raw.of {
            Some(name) => self.parse_statistic(name)?,
            None => default_statistic(&series),
        };
        self.reject_unused_keys(&series, &raw.present)?;
        if let Series::Builtin(of_load @ (BuiltinSeries::Throughput | BuiltinSeries::Latency)) = series {
            return self.load_series(of_load, statistic, raw);
        }
        let keys = &raw.test.predicate;
        let mut convert = |bound: &Option<At<Value>>| match bound {
            Some(bound) => Some(Some(bound.with(self.convert_bound(&series, statistic, bound)?))),
            None => Some(None),
        };
        let predicate = raw::PredicateKeys {
            equals: convert(&keys.equals)?,
            at_least: convert(&keys.at_least)?,
            at_most: convert(&keys.at_most)?,
            matches: keys.matches.clone(),
            ..raw::PredicateKeys::default()
        };
        let test = validate_test(self.ctx, &raw.test, &predicate, self.out);
        self.finish(series, statistic, test, (&raw.test.nodes, &raw.test.window), &raw.key)
    }

    fn metric(&mut self, raw: &At<raw::ExpectMetric>) -> Option<Expect> {
        let layout = common_layout(self.ctx.net, raw.test.nodes.as_ref())?;
        let metric = validate_metric(raw.name.as_ref()?, &raw.metric, &layout, self.out)?;
        let statistic = match raw.increase.value() {
            Some(true) => Statistic::Increase,
            _ => Statistic::Last,
        };
        let test = validate_test(self.ctx, &raw.test, &raw.test.predicate, self.out)?;
        let scope = (&raw.test.nodes, &raw.test.window);
        self.finish(Series::Metric(metric), statistic, Some(test), scope, &raw.key)
    }

    fn number(&mut self, series: BuiltinSeries, raw: &At<raw::ExpectNumber>) -> Option<Expect> {
        let bounds = validate_bounds(
            &raw.key,
            &raw.present,
            [&raw.at_least, &raw.at_most, &raw.equals],
            self.out,
        );
        let (series, test) = (Series::Builtin(series), bounds.map(Predicate::from));
        let statistic = default_statistic(&series);
        self.finish(series, statistic, test, (&raw.nodes, &raw.window), &raw.key)
    }

    fn block_time(&mut self, raw: &At<raw::BlockTime>) -> Option<Expect> {
        let series = Series::Builtin(BuiltinSeries::BlockTime);
        let statistic = match self.out.number_or(&raw.percentile, "percentile", 1..=100, 100)? {
            100 => Statistic::Max,
            percent => Statistic::Percentile(percent.try_into().ok()?),
        };
        let test = self.out.positive_duration(&raw.at_most).map(|most| Predicate {
            at_most: Some(most.duration().as_secs_f64().into()),
            ..Predicate::default()
        });
        let window = WindowKeys {
            r#for: Some(raw.r#for.clone()?),
            ..WindowKeys::default()
        };
        self.finish(series, statistic, test, (&None, &window), &raw.key)
    }

    fn throughput(&mut self, raw: &At<raw::Throughput>) -> Option<Expect> {
        let goal = (raw.at_least.as_ref()).map(|least| least.with(LoadGoal::Throughput(least.value)));
        expect_load_goal(self.ctx, self.timeline, goal, &raw.load, &raw.key, self.out)
    }

    fn latency(&mut self, raw: &At<raw::Latency>) -> Option<Expect> {
        let percent = self.out.number_or(&raw.percentile, "percentile", 1..=100, 95);
        let bound = raw.at_most.as_ref().zip(percent);
        let goal = bound.map(|(most, percent)| most.with(LoadGoal::Latency(percent, most.value)));
        expect_load_goal(self.ctx, self.timeline, goal, &raw.load, &raw.key, self.out)
    }

    /// Validates an `expect.series` on the throughput or the latency. Only some statistics can account for the
    /// transactions that are never committed.
    fn load_series(
        &mut self,
        series: BuiltinSeries,
        statistic: Statistic,
        raw: &At<raw::ExpectSeries>,
    ) -> Option<Expect> {
        let raw::PredicateKeys { at_least, at_most, .. } = &raw.test.predicate;
        let duration = raw.test.window.r#for.clone();
        let percent = match statistic {
            Statistic::Percentile(percent) => Some(u64::from(percent)),
            Statistic::Max => Some(100),
            _ => None,
        };
        let goal = match (series, at_least, at_most, percent) {
            _ if duration.is_none() => None,
            (BuiltinSeries::Throughput, Some(least), None, _) if statistic == Statistic::Mean => {
                Some(least.with(LoadGoal::Throughput(self.threshold(series, least, |rate| rate)?)))
            }
            (BuiltinSeries::Latency, None, Some(most), Some(percent)) => {
                let threshold = self.threshold(series, most, |seconds| Ms((seconds * 1000.0).round() as u64))?;
                Some(most.with(LoadGoal::Latency(percent, threshold)))
            }
            _ => None,
        };
        if goal.is_none() {
            let (message, help) = match series {
                BuiltinSeries::Throughput => (
                    "transactions are committed a block at a time, so only a minimum of their mean rate can be checked",
                    r#"write `{ name = "throughput", at_least = 90, for = "10s" }`"#,
                ),
                _ => (
                    "an uncommitted transaction has no latency, so only a maximum of a percentile can count it",
                    r#"write `{ name = "latency", of = "p95", at_most = "2s", for = "10s" }`"#,
                ),
            };
            return self
                .out
                .reject(code::BOUNDS, &raw.key, message, "cannot be checked", help);
        }
        let keys = raw::LoadKeys {
            of: raw.load.clone(),
            r#for: duration,
            ..raw::LoadKeys::default()
        };
        expect_load_goal(self.ctx, self.timeline, goal, &keys, &raw.key, self.out)
    }

    /// Parses the bound of a load's series: a percentage of its fault-free value, or a quantity, which `convert` gets
    /// in the series' unit.
    fn threshold<T>(
        &mut self,
        series: BuiltinSeries,
        bound: &At<Value>,
        convert: fn(f64) -> T,
    ) -> Option<Threshold<T>> {
        let percent = bound
            .as_str()
            .and_then(|text| text.strip_suffix('%')?.parse::<f64>().ok());
        if let Some(percent) = percent.filter(|percent| *percent > 0.0 && percent.is_finite()) {
            return Some(Threshold::Percent(percent));
        }
        let value = self.convert_bound(&Series::Builtin(series), Statistic::Mean, bound)?;
        Some(Threshold::Absolute(convert(to_f64(&value)?)))
    }

    /// Returns the built-in series with the expectation's name, or else the metric.
    fn resolve_name(&mut self, raw: &raw::ExpectSeries) -> Option<Series> {
        let name = raw.name.as_ref()?;
        if let Some(series) = BuiltinSeries::named(name) {
            return Some(Series::Builtin(series));
        }
        let known: Vec<_> = BuiltinSeries::all().map(BuiltinSeries::as_str).collect();
        // The name of a metric nearly always starts with that of its program.
        let is_metric = name.contains('_') && nearest(name, &known).is_none();
        if !is_metric && !raw.present.has_any(&["labels", "port", "path"]) {
            let help = format!(
                "{}; for a Prometheus metric, add `port = \"metrics\"`",
                did_you_mean(name, known)
            );
            let message = format!("unknown series \"{name}\"");
            return self
                .out
                .reject(code::UNKNOWN_VALUE, &name.at, message, "unknown series", help);
        }
        let layout = common_layout(self.ctx.net, raw.test.nodes.as_ref())?;
        validate_metric(name, &raw.metric, &layout, self.out).map(Series::Metric)
    }

    fn parse_statistic(&mut self, name: &At<String>) -> Option<Statistic> {
        let statistic = name.parse().ok().filter(|statistic| *statistic != Statistic::First);
        statistic.or_else(|| {
            let help = did_you_mean(name, ["last", "min", "max", "mean", "p50", "p99", "increase", "slope"]);
            let message = format!("unknown statistic \"{name}\"");
            self.out
                .reject(code::UNKNOWN_VALUE, &name.at, message, "unknown statistic", help)
        })
    }

    fn reject_unused_keys(&mut self, series: &Series, present: &raw::PresentKeys) -> Option<()> {
        const OF_METRICS: [&str; 5] = ["labels", "port", "path", "same", "matches"];
        let unused = match series {
            Series::Metric(_) => vec!["load"],
            Series::Builtin(BuiltinSeries::Throughput | BuiltinSeries::Latency) => {
                [&OF_METRICS[..], &["nodes", "equals", "within", "never"]].concat()
            }
            Series::Builtin(BuiltinSeries::BlockTime) => [&OF_METRICS[..], &["nodes", "load"]].concat(),
            Series::Builtin(_) => [&OF_METRICS[..], &["load"]].concat(),
        };
        let Some(&(key, at)) = present.among(&unused).first() else {
            return Some(());
        };
        let message = format!("`{key}` does not apply to the series `{series}`");
        self.out
            .reject(code::NO_EFFECT, at, message, "no effect", format!("remove `{key}`"))
    }

    /// Returns a bound as a number in the series' unit. That of a metric may also be a template.
    fn convert_bound(&mut self, series: &Series, statistic: Statistic, bound: &At<Value>) -> Option<Value> {
        let (unit, text) = (series.unit(), bound.as_str().unwrap_or_default());
        let quantity = match statistic {
            Statistic::Slope => unit.parse_slope(text),
            _ => unit.parse(text),
        };
        // A bare number of seconds or bytes is more often a forgotten unit, except for a metric, which shows them so.
        let needs_unit = matches!(unit, Unit::Seconds | Unit::Bytes) || statistic == Statistic::Slope;
        match (series, quantity, to_f64(bound)) {
            (_, Some(quantity), _) => Some(quantity.into()),
            (Series::Metric(_), ..) => Some(bound.value.clone()),
            (_, _, Some(number)) if !needs_unit || number == 0.0 => Some(bound.value.clone()),
            _ => {
                let help = match (statistic, unit) {
                    (Statistic::Slope, _) => format!("write a change per time, such as \"{}/min\"", unit.example()),
                    (_, Unit::Count) => "write a number, such as 3".to_owned(),
                    _ => format!("write a quantity with its unit, such as \"{}\"", unit.example()),
                };
                let message = format!("invalid bound for the series `{series}`: {}", bound.value);
                self.out
                    .reject(code::WRONG_TYPE, &bound.at, message, "wrong or missing unit", help)
            }
        }
    }

    /// Validates the nodes and the window of the expectation at `span`. `test` is `None` if it is invalid.
    fn finish(
        &mut self,
        series: Series,
        statistic: Statistic,
        test: Option<Predicate>,
        (nodes, window): (&Option<At<Selectors>>, &WindowKeys),
        span: &Span,
    ) -> Option<Expect> {
        if let Series::Builtin(series) = series {
            self.require_from_chain(series, span)?;
        }
        let tested = test.map(|test| SeriesCondition {
            series,
            statistic,
            test,
        });
        let condition = tested.clone().map(|tested| Condition::Series(tested.into()));
        let expect = expect_on_nodes(self.ctx, self.timeline, condition, nodes, window, self.out)?;
        let tested = tested?;
        if tested.builtin().is_some_and(BuiltinSeries::is_usage) {
            let all = self.ctx.net.names(&self.ctx.net.all_nodes());
            let (nodes, feature) = (
                expect.nodes.as_ref().unwrap_or(&all),
                format!("the series `{}`", tested.series),
            );
            require_of_nodes(self.ctx.net, nodes, &[need::USAGE], &feature, span, self.out)?;
        }
        check_test(self.ctx, &expect, &tested.test, self.out)?;
        match self
            .find_wrong_window(&tested, expect.window)
            .filter(|_| !self.ctx.has_parse_error)
        {
            Some((message, help)) => self
                .out
                .reject(code::BOUNDS, &self.ctx.key, message, "wrong window", help),
            None => Some(expect),
        }
    }

    /// Rejects a series that the chain does not show.
    fn require_from_chain(&mut self, series: BuiltinSeries, span: &Span) -> Option<()> {
        let net = self.ctx.net;
        let help = match series {
            BuiltinSeries::Peers => return require_query(net, RpcData::Peers, span, self.out),
            BuiltinSeries::Signed if net.plan.network.definition.is_some() => "add `signers` to `[queries]`",
            BuiltinSeries::Signed | BuiltinSeries::Proposed | BuiltinSeries::Round => {
                "test one of the chain's metrics, or a response with `expect.rpc`"
            }
            _ => return Some(()),
        };
        let feature = format!("the series `{}`", series.as_str());
        if !trialnet_chain::client_factory(net.chain?, net.plan.network.queries().cloned()).shows(series) {
            return self
                .out
                .reject_on_chain(span, format!("this chain does not show {feature}"), help);
        }
        if series.is_participation() {
            require_of_network(net, need::KEYS, &feature, span, self.out)?;
            require_known_keys(net, span, self.out)?;
        }
        Some(())
    }

    /// Returns a message and help if the statistic cannot be tested in `window`.
    fn find_wrong_window(&self, tested: &SeriesCondition, window: Window) -> Option<(String, String)> {
        let statistic = tested.statistic;
        let is_per_block = tested.builtin() == Some(BuiltinSeries::BlockTime);
        let least = match is_per_block {
            true => self.ctx.plan.network.block_time * MIN_BLOCKS,
            false => MEASUREMENT_INTERVAL * MIN_VALUES,
        };
        let needs_period =
            is_per_block || matches!(statistic, Statistic::Mean | Statistic::Percentile(_) | Statistic::Slope);
        // The first value is the extreme so far, and later ones can only move it in one direction.
        let holds_at_first = match statistic {
            Statistic::Increase => !tested.test.to_string().contains('{') && tested.test.test(&0.into()) == Some(true),
            Statistic::Max => tested.test.at_least.is_none() && tested.test.equals.is_none(),
            Statistic::Min => tested.test.at_most.is_none() && tested.test.equals.is_none(),
            _ => false,
        };
        let subject = format!("`{statistic}` of `{}`", tested.series);
        match window {
            _ if is_per_block && matches!(statistic, Statistic::Last | Statistic::Increase) => Some((
                format!("{subject} would ignore most blocks"),
                "use `of = \"max\"`, or a percentile".to_owned(),
            )),
            Window::For(time) if !needs_period || time >= least => None,
            _ if needs_period => Some((
                format!("{subject} needs a period with several values"),
                format!("use `for` with at least \"{least}\""),
            )),
            Window::Now if statistic != Statistic::Last => Some((
                format!("{subject} needs a time window"),
                "add `within`, `for` or `never`".to_owned(),
            )),
            Window::Within(_) | Window::Never if holds_at_first => Some((
                format!("the first value decides this step, because {subject} starts from it"),
                "use `for` to test the whole period".to_owned(),
            )),
            _ => None,
        }
    }
}

const fn default_statistic(series: &Series) -> Statistic {
    match series {
        // A halt is a single value, which a percentile would ignore.
        Series::Builtin(BuiltinSeries::BlockTime) => Statistic::Max,
        Series::Builtin(BuiltinSeries::Latency) => Statistic::Percentile(95),
        Series::Builtin(BuiltinSeries::Throughput) => Statistic::Mean,
        Series::Builtin(BuiltinSeries::Proposed | BuiltinSeries::Signed) => Statistic::Increase,
        _ => Statistic::Last,
    }
}
