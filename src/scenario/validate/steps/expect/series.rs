//! Validates an expectation on a series: its statistic, the units of its bounds, and its window.

use serde_json::Value;
use trialnet_model::capability::need;
use trialnet_model::codes::scenario as code;
use trialnet_model::record::load::MIN_BLOCKS;
use trialnet_model::record::reading::Predicate;
use trialnet_model::series::{BuiltinSeries, MEASUREMENT_INTERVAL, Series, SeriesCondition, Statistic, Unit, to_f64};
use trialnet_model::{Action, Condition, RpcData, Window};

use super::{ExpectStep, load_goals};
use crate::diag::did_you_mean;
use crate::expectation_type::{Grammar, Part, Tests};
use crate::raw::At;
use crate::validate::needs::{require_known_keys, require_of_network, require_of_nodes, require_query};

/// The fewest values from which a mean, a percentile or a slope is computed.
const MIN_VALUES: u64 = 5;

/// The grammar of a Prometheus metric, whose bounds may be templates.
pub(crate) const OF_METRIC: Grammar = Grammar {
    tests: Tests::Any,
    ..Grammar::SERIES_OF_NODES
};

/// The grammar of the block time.
pub(crate) const OF_BLOCK_TIME: Grammar = Grammar {
    nodes: Part::Meaningless("the block time is that of the whole chain; for one node, use `expect.lag`"),
    tests: Tests::Quantity,
    same: Part::Meaningless("the block time is that of the whole chain"),
    statistic: Part::Applies,
    of: Part::READ_DURING_STEP,
    within: NEEDS_PERIOD,
    r#for: Part::Applies,
    never: NEEDS_PERIOD,
};

const NEEDS_PERIOD: Part = Part::Meaningless("a statistic of the block time describes a period; give that in `for`");

/// Returns the parts of the grammar that have a meaning for a series.
pub(crate) const fn grammar_of(series: &Series) -> Grammar {
    match series {
        Series::Metric(_) => OF_METRIC,
        Series::Builtin(BuiltinSeries::BlockTime) => OF_BLOCK_TIME,
        Series::Builtin(BuiltinSeries::Throughput | BuiltinSeries::Latency) => load_goals::OF_LOAD,
        Series::Builtin(_) | Series::Counter(_) => Grammar::SERIES_OF_NODES,
    }
}

impl ExpectStep<'_, '_> {
    pub(crate) fn has_statistic(&self) -> bool {
        self.has_any(&["statistic", "percentile"])
    }

    /// Sets the statistic for which one of the expectation's own keys stands.
    pub(crate) fn set_statistic(&mut self, statistic: Statistic) -> Option<()> {
        if let Some(other) = self.statistic.replace(At::new(&self.span, statistic.to_string())) {
            return self.reject_second_statistic(&other);
        }
        Some(())
    }

    fn reject_second_statistic<T, R>(&mut self, key: &At<T>) -> Option<R> {
        let message = "the statistic is given twice";
        self.out
            .reject(code::NO_EFFECT, &key.key, message, "conflicting key", "remove this key")
    }

    /// Like [`Self::on_series`], for a series of whole numbers.
    pub(crate) fn on_count(&mut self, series: BuiltinSeries) -> Option<Action> {
        let series = Series::Builtin(series);
        if self.has_statistic() || self.same {
            return self.on_series(series);
        }
        let test = self.bounds().map(Predicate::from);
        let statistic = self.default_statistic(&series);
        self.finish_series(series, statistic, test)
    }

    /// Builds the expectation that a statistic of `series` passes the step's test.
    pub(crate) fn on_series(&mut self, series: Series) -> Option<Action> {
        let statistic = self.validate_statistic(&series)?;
        match series {
            Series::Builtin(of_load @ (BuiltinSeries::Throughput | BuiltinSeries::Latency)) => {
                return load_goals::validate_goal(self, of_load, statistic);
            }
            Series::Builtin(BuiltinSeries::BlockTime) if !self.has_any(&["for"]) => {
                let period = self.ctx.plan.network.block_time * (2 * MIN_BLOCKS);
                self.window.r#for = Some(At::new(&self.span, period));
            }
            Series::Counter(_) if self.statistic.is_none() && !self.same => {
                let test = self.bounds().map(Predicate::from);
                return self.finish_series(series, statistic, test);
            }
            _ => {}
        }
        let mut keys = self.predicate.clone();
        for bound in [&mut keys.equals, &mut keys.at_least, &mut keys.at_most]
            .into_iter()
            .flatten()
        {
            bound.value = self.convert_bound(&series, statistic, bound)?;
        }
        self.predicate = keys;
        let test = self.test();
        self.finish_series(series, statistic, test)
    }

    fn validate_statistic(&mut self, series: &Series) -> Option<Statistic> {
        if let Some(percentile) = self.percentile.clone() {
            let percent = self.out.number_in_range(&percentile, "percentile", 1, 100)?;
            let statistic = if percent == 100 {
                Statistic::Max
            } else {
                Statistic::Percentile(percent.try_into().ok()?)
            };
            if self.statistic.replace(percentile.with(statistic.to_string())).is_some() {
                return self.reject_second_statistic(&percentile);
            }
        }
        let Some(name) = &self.statistic else {
            return Some(self.default_statistic(series));
        };
        let Some(statistic) = name.parse().ok().filter(|statistic| *statistic != Statistic::First) else {
            let help = match name.as_str() {
                "average" | "avg" => "write \"mean\"".to_owned(),
                "median" => "write \"p50\"".to_owned(),
                _ => did_you_mean(name, ["last", "min", "max", "mean", "p50", "p99", "increase", "slope"]),
            };
            let message = format!("unknown statistic \"{name}\"");
            return self
                .out
                .reject(code::UNKNOWN_VALUE, &name.at, message, "unknown statistic", help);
        };
        let is_level = matches!(statistic, Statistic::Min | Statistic::Mean | Statistic::Percentile(_));
        if is_level && matches!(series, Series::Counter(_)) {
            let message = format!("`{statistic}` has no meaning for a count that only grows");
            let help = "remove the statistic to test the count, or use \"slope\" for its rate";
            return self
                .out
                .reject(code::NO_EFFECT, &name.at, message, "no meaning here", help);
        }
        Some(statistic)
    }

    fn default_statistic(&self, series: &Series) -> Statistic {
        match series {
            // A halt is a single value, which a percentile would ignore.
            Series::Builtin(BuiltinSeries::BlockTime) => Statistic::Max,
            Series::Builtin(BuiltinSeries::Latency) => Statistic::Percentile(95),
            Series::Builtin(BuiltinSeries::Throughput) => Statistic::Mean,
            Series::Builtin(BuiltinSeries::Proposed | BuiltinSeries::Signed) => Statistic::Increase,
            // The maximum of a count is its last value, but is tested only at the end of a `for`.
            Series::Counter(_) if self.has_window() && !self.same => Statistic::Max,
            Series::Builtin(_) | Series::Metric(_) | Series::Counter(_) => Statistic::Last,
        }
    }

    /// Returns a bound as a number in the series' unit. That of a metric may also be a template.
    pub(super) fn convert_bound(&mut self, series: &Series, statistic: Statistic, bound: &At<Value>) -> Option<Value> {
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

    /// Validates the nodes and the window. `test` is `None` if it is invalid.
    fn finish_series(&mut self, series: Series, statistic: Statistic, test: Option<Predicate>) -> Option<Action> {
        if let Series::Builtin(series) = series {
            self.require_from_chain(series)?;
        }
        let tested = test.map(|test| SeriesCondition {
            series,
            statistic,
            test,
        });
        let awaited = tested.as_ref().and_then(|tested| self.awaited_blocks(tested));
        let expect = self.on_nodes(tested.clone().map(|tested| Condition::Series(tested.into())), awaited)?;
        let tested = tested?;
        if tested.builtin().is_some_and(BuiltinSeries::is_usage) {
            let net = self.ctx.net;
            let nodes = expect.nodes.clone().unwrap_or_else(|| net.names(&net.all_nodes()));
            let feature = format!("the series `{}`", tested.series);
            require_of_nodes(net, &nodes, &[need::USAGE], &feature, &self.span, self.out)?;
        }
        let window = expect.window;
        let action = self.check_test(expect, &tested.test)?;
        if !self.ctx.has_parse_error
            && let Some((message, help)) = self.find_wrong_window(&tested, window)
        {
            return self.out.reject(code::BOUNDS, &self.span, message, "wrong window", help);
        }
        Some(action)
    }

    /// Returns the number of blocks to allow time for, if a step without a window waits for a minimum count.
    fn awaited_blocks(&self, tested: &SeriesCondition) -> Option<u64> {
        let blocks_per_count = match tested.series {
            _ if tested.upper_bound().is_some() => return None,
            // The validators take turns to propose.
            Series::Builtin(BuiltinSeries::Proposed) => self.ctx.plan.network.nodes.len() as u64,
            Series::Builtin(BuiltinSeries::Signed) => 1,
            Series::Counter(_) => 0,
            Series::Builtin(_) | Series::Metric(_) => return None,
        };
        Some(
            (tested.lower_bound()? as u64)
                .saturating_mul(blocks_per_count)
                .min(1_000_000),
        )
    }

    /// Rejects a series that the chain does not show.
    fn require_from_chain(&mut self, series: BuiltinSeries) -> Option<()> {
        let net = self.ctx.net;
        let span = &self.span;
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
        let least = if is_per_block {
            self.ctx.plan.network.block_time * MIN_BLOCKS
        } else {
            MEASUREMENT_INTERVAL * MIN_VALUES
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
        let subject = match (&tested.series, statistic) {
            (Series::Counter(counter), Statistic::Max) => format!("the number of {counter}"),
            (series, _) => format!("`{statistic}` of `{series}`"),
        };
        let is_count = matches!(tested.series, Series::Counter(_));
        let changes_with_blocks = is_count
            || matches!(tested.builtin(), Some(BuiltinSeries::Height | BuiltinSeries::Lag))
            || tested.builtin().is_some_and(BuiltinSeries::is_participation);
        let is_range = tested.upper_bound().is_some() && tested.lower_bound().is_some_and(|least| least > 0.0);
        match window {
            // The nodes' statistics are computed from different values, and are tested one by one.
            _ if tested.test.same && statistic != Statistic::Last && tested.builtin().is_some() => Some((
                format!("`same` has no meaning for {subject}, because the nodes are not read at the same times"),
                "use `same` with `statistic = \"last\"`, or give bounds".to_owned(),
            )),
            Window::Now | Window::For(_) if tested.test.same && changes_with_blocks => Some((
                format!("`same` has no meaning without `within`, because {subject} changes between two readings"),
                "use `within` to wait until the nodes have the same value, or give bounds".to_owned(),
            )),
            Window::Within(_) | Window::Never if is_count && is_range && !needs_period => Some((
                format!("a range has no meaning in this window, because {subject} can pass it between two readings"),
                "give only `at_least`, or use `for` to test the count at the end of a period".to_owned(),
            )),
            _ if is_per_block && matches!(statistic, Statistic::Last | Statistic::Increase) => Some((
                format!("{subject} would ignore most blocks"),
                "use `statistic = \"max\"`, or a percentile".to_owned(),
            )),
            _ if tested.covers_run(window) => None,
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
