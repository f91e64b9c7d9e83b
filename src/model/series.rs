//! Series: everything that a run measures over time.
//!
//! A series has a name, a [`Unit`] and timestamped values, and belongs to a node, a load or the network. The judge
//! derives the values from the records. An expectation bounds one [`Statistic`] of them, `verdict.json` has a
//! [`SeriesReport`] of each series, and the HTML report plots them.

mod counter;
mod statistics;
mod unit;

use std::collections::BTreeMap;
use std::fmt;

use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::counter::{Counter, Subscription};
pub use self::statistics::{Statistic, Statistics, round_to_digits};
pub use self::unit::Unit;
use crate::record::reading::{MetricSelector, Predicate, text_of};
use crate::{Action, Bounds, Condition, Ms, NodeName, Plan, StepId, Window};

/// The interval at which the engine measures the nodes' CPU and memory usage, and scrapes their metrics.
pub const MEASUREMENT_INTERVAL: Ms = Ms::secs(1);

crate::keywords! {
    /// A series that trialnet records without any configuration, if the chain and the backend provide it.
    pub enum BuiltinSeries {
        /// The committed transactions of a load per second.
        Throughput = "throughput",
        /// The time from when a transaction of a load was due until its commit.
        Latency = "latency",
        /// The time between two blocks of the network.
        BlockTime = "block_time",
        /// The height of a node.
        Height = "height",
        /// The number of blocks that a node is behind the height that a quorum has reached.
        Lag = "lag",
        /// The consensus round of a node, from 0 at each height.
        Round = "round",
        /// The number of a node's peers.
        Peers = "peers",
        /// The number of blocks that a validator has proposed since the network became ready.
        Proposed = "proposed",
        /// The number of blocks that a validator has signed since the network became ready.
        Signed = "signed",
        /// The CPU usage of a node's processes, in cores.
        Cpu = "cpu",
        /// The resident memory of a node's processes.
        Memory = "memory",
        /// The disk space of the files in a node's volumes.
        DataSize = "data_size",
    }
}

impl BuiltinSeries {
    /// Returns the series with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|series| series.as_str() == name)
    }

    /// Returns all built-in series, in the order of the reports.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().map(|(series, _)| *series)
    }

    /// Returns the unit of the series' values.
    #[must_use]
    pub const fn unit(self) -> Unit {
        match self {
            Self::Throughput => Unit::TxPerSecond,
            Self::Latency | Self::BlockTime => Unit::Seconds,
            Self::Height | Self::Lag | Self::Round | Self::Peers | Self::Proposed | Self::Signed => Unit::Count,
            Self::Cpu => Unit::Cores,
            Self::Memory | Self::DataSize => Unit::Bytes,
        }
    }

    /// Returns the statistics of the whole run that `verdict.json` has.
    #[must_use]
    pub const fn reported_statistics(self) -> &'static [Statistic] {
        use Statistic::{First, Last, Max, Mean, Percentile, Slope};
        match self {
            Self::Throughput => &[Mean],
            Self::Latency => &[Percentile(50), Percentile(95), Percentile(99)],
            Self::BlockTime => &[Percentile(50), Percentile(95), Percentile(99), Max],
            Self::Height | Self::Proposed | Self::Signed => &[Last],
            Self::Lag | Self::Round => &[Max],
            Self::Peers => &[Last, Max],
            Self::Cpu => &[Mean, Max],
            Self::Memory | Self::DataSize => &[First, Last, Max, Slope],
        }
    }

    /// Returns whether the series counts the blocks in which a validator took part.
    #[must_use]
    pub const fn is_participation(self) -> bool {
        matches!(self, Self::Proposed | Self::Signed)
    }

    /// Returns whether the backend measures the series, so that the node need not respond.
    #[must_use]
    pub const fn is_usage(self) -> bool {
        matches!(self, Self::Cpu | Self::Memory | Self::DataSize)
    }
}

/// What a series measures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Series {
    /// A series that needs no configuration.
    Builtin(BuiltinSeries),
    /// A Prometheus metric of each node.
    Metric(MetricSelector),
    /// A count of each node that only its own step has.
    Counter(Counter),
}

impl Series {
    /// Returns the unit of the values. That of a metric follows from the suffix of its name, as Prometheus recommends
    /// in "Metric and label naming".
    #[must_use]
    pub fn unit(&self) -> Unit {
        match self {
            Self::Builtin(series) => series.unit(),
            Self::Metric(metric) => match metric.name.trim_end_matches("_total").rsplit('_').next() {
                Some("bytes") => Unit::Bytes,
                Some("seconds") => Unit::Seconds,
                _ => Unit::Count,
            },
            Self::Counter(_) => Unit::Count,
        }
    }

    /// Returns the statistics of the whole run that `verdict.json` has.
    #[must_use]
    pub const fn reported_statistics(&self) -> &'static [Statistic] {
        use Statistic::{First, Last, Max, Mean, Min};
        match self {
            Self::Builtin(series) => series.reported_statistics(),
            Self::Metric(_) => &[First, Last, Min, Max, Mean],
            Self::Counter(_) => &[],
        }
    }
}

/// Writes the name of the series, and the labels of a metric.
impl fmt::Display for Series {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Builtin(series) => f.write_str(series.as_str()),
            Self::Metric(metric) => metric.fmt(f),
            Self::Counter(counter) => counter.fmt(f),
        }
    }
}

/// A test of one statistic of a series. The statistic covers the values since the step began.
///
/// Without a window, it may [cover the run so far](Self::covers_run) instead.
///
/// In a `for` window, [`Statistic::Last`] must pass the test at every value, and any other statistic at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesCondition {
    /// The series of each checked node, or of the network.
    pub series: Series,
    /// The statistic to test.
    pub statistic: Statistic,
    /// The test, with its numbers in the series' [`Unit`]; for a slope, in that unit per second.
    pub test: Predicate,
}

impl SeriesCondition {
    /// Returns the series, if it is a built-in one.
    #[must_use]
    pub const fn builtin(&self) -> Option<BuiltinSeries> {
        match self.series {
            Series::Builtin(series) => Some(series),
            Series::Metric(_) | Series::Counter(_) => None,
        }
    }

    /// Returns whether the statistic is that of all values since the network became ready. That is the meaning of a
    /// step without a window, for the series that are measured every second whatever the steps are.
    #[must_use]
    pub fn covers_run(&self, window: Window) -> bool {
        window == Window::Now
            && matches!(self.builtin(), Some(BuiltinSeries::Cpu | BuiltinSeries::Memory))
            && matches!(self.statistic, Statistic::Min | Statistic::Mean | Statistic::Max)
    }

    /// Returns the lowest value that passes the test; `None` if there is no such bound, or it is a template.
    #[must_use]
    pub fn lower_bound(&self) -> Option<f64> {
        to_f64(self.test.at_least.as_ref().or(self.test.equals.as_ref())?)
    }

    /// Returns the highest value that passes the test; `None` if there is no such bound, or it is a template.
    #[must_use]
    pub fn upper_bound(&self) -> Option<f64> {
        to_f64(self.test.at_most.as_ref().or(self.test.equals.as_ref())?)
    }

    /// Formats a value of the statistic with its unit. A number without a unit keeps all its digits.
    #[must_use]
    pub fn format_value(&self, value: &Value) -> String {
        match to_f64(value) {
            Some(number) if self.series.unit() != Unit::Count || self.statistic == Statistic::Slope => {
                self.statistic.format(number, self.series.unit())
            }
            // A statistic is computed with floats, even if its values are whole numbers.
            Some(number) if value.is_f64() => number.to_string(),
            _ => text_of(value),
        }
    }
}

/// Returns the nearest `f64` to a JSON number, or to a string that holds a finite one.
#[must_use]
pub fn to_f64(value: &Value) -> Option<f64> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    number.filter(|number| number.is_finite())
}

/// Writes the condition like `slope of memory at most 1 MiB/s`.
impl fmt::Display for SeriesCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.series, self.statistic) {
            (Series::Metric(metric), Statistic::Last) => write!(f, "metric {metric}"),
            (Series::Builtin(series), Statistic::Increase) if series.is_participation() => {
                write!(f, "{} blocks", series.as_str())
            }
            (series, Statistic::Last) | (series @ Series::Counter(_), Statistic::Max) => write!(f, "{series}"),
            (series, statistic) => write!(f, "{statistic} of {series}"),
        }?;
        let with_unit = |bound: &Option<Value>| bound.as_ref().map(|bound| self.format_value(bound).into());
        let test = Predicate {
            at_least: with_unit(&self.test.at_least),
            at_most: with_unit(&self.test.at_most),
            ..self.test.clone()
        };
        write!(f, " {test}")
    }
}

impl Condition {
    /// Returns the built-in series that the condition tests, if any.
    #[must_use]
    pub const fn builtin_series(&self) -> Option<BuiltinSeries> {
        match self {
            Self::Series(condition) => condition.builtin(),
            _ => None,
        }
    }
}

impl From<Bounds> for Predicate {
    fn from(Bounds { at_least, at_most }: Bounds) -> Self {
        match at_least {
            Some(only) if at_least == at_most => Self {
                equals: Some(only.into()),
                ..Self::default()
            },
            _ => Self {
                at_least: at_least.map(Value::from),
                at_most: at_most.map(Value::from),
                ..Self::default()
            },
        }
    }
}

impl Plan {
    /// Returns the distinct metrics that the engine scrapes: those that the chain's definition lists, and then those
    /// that the expectations read, in the order of their steps.
    #[must_use]
    pub fn metrics(&self) -> Vec<&MetricSelector> {
        let listed = self.network.stored_definition().into_iter();
        let expected = self.steps.iter().filter_map(|step| match &step.action {
            Action::Expect(expect) => match &expect.condition {
                Condition::Series(condition) if let Series::Metric(metric) = &condition.series => Some(metric),
                _ => None,
            },
            _ => None,
        });
        listed
            .flat_map(|definition| &definition.metrics)
            .chain(expected)
            .unique()
            .collect()
    }
}

/// The statistics of one series from the network's readiness to its teardown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeriesReport {
    /// The name of a [`BuiltinSeries`], or of a metric with its labels.
    pub name: String,
    /// The unit of the statistics; for a slope, per second.
    pub unit: Unit,
    /// The node or service that the series belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// The ID of the load that the series belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<StepId>,
    /// The [reported statistics](Series::reported_statistics) for which there are enough values.
    pub statistics: BTreeMap<Statistic, f64>,
}
