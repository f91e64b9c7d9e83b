//! The statistics of a series, computed without storing its values.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Unit;
use crate::Ms;
use crate::histogram::Histogram;

/// The significant digits of a percentile. They limit the size of the histogram.
const PERCENTILE_DIGITS: usize = 4;

/// A number that sums up the values of a series in a period. Serialized as its name, such as `max` or `p99`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Statistic {
    /// The earliest value.
    First,
    /// The latest value.
    Last,
    /// The lowest value.
    Min,
    /// The arithmetic mean.
    Mean,
    /// The nearest-rank percentile, from 1 to 100.
    Percentile(u8),
    /// The highest value.
    Max,
    /// The latest value minus the earliest.
    Increase,
    /// The change per second of the least-squares line through the values.
    Slope,
}

impl Statistic {
    const NAMED: [(&str, Self); 7] = [
        ("first", Self::First),
        ("last", Self::Last),
        ("min", Self::Min),
        ("mean", Self::Mean),
        ("max", Self::Max),
        ("increase", Self::Increase),
        ("slope", Self::Slope),
    ];

    /// Formats a value of this statistic for a series with this `unit`.
    #[must_use]
    pub fn format(self, value: f64, unit: Unit) -> String {
        let per_second = if self == Self::Slope { "/s" } else { "" };
        format!("{}{per_second}", unit.format(value))
    }
}

impl fmt::Display for Statistic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percentile(percent) => write!(f, "p{percent}"),
            _ => f.write_str(
                Self::NAMED
                    .iter()
                    .find(|(_, named)| named == self)
                    .map_or("", |named| named.0),
            ),
        }
    }
}

impl FromStr for Statistic {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = match text {
            "minimum" => "min",
            "maximum" => "max",
            "average" | "avg" => "mean",
            "median" => "p50",
            other => other,
        };
        let percent = name.strip_prefix('p').and_then(|digits| digits.parse().ok());
        let percentile = percent
            .filter(|percent| (1..=100).contains(percent))
            .map(Self::Percentile);
        let named = Self::NAMED.iter().find(|(known, _)| *known == name);
        (named.map(|(_, statistic)| *statistic).or(percentile)).ok_or_else(|| format!("unknown statistic \"{text}\""))
    }
}

impl From<Statistic> for String {
    fn from(statistic: Statistic) -> Self {
        statistic.to_string()
    }
}

impl TryFrom<String> for Statistic {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// The sums from which every [`Statistic`] of some values follows.
#[derive(Clone, Debug, Default)]
pub struct Statistics {
    /// The time and the value from which the sums count, which keeps them precise.
    first: Option<(Ms, f64)>,
    last: f64,
    min: f64,
    max: f64,
    count: u64,
    sum_of_times: f64,
    sum_of_values: f64,
    sum_of_squared_times: f64,
    sum_of_products: f64,
    /// The rounded values; `None` if no percentile is needed.
    histogram: Option<Histogram<f64>>,
}

impl Statistics {
    /// Forgets all values.
    pub fn clear(&mut self) {
        *self = Self {
            histogram: self.histogram.as_ref().map(|_| Histogram::default()),
            ..Self::default()
        };
    }

    /// Creates empty statistics that can compute those in `needed`. Only percentiles need memory for the values.
    #[must_use]
    pub fn new(needed: &[Statistic]) -> Self {
        let has_percentile = needed
            .iter()
            .any(|statistic| matches!(statistic, Statistic::Percentile(_)));
        Self {
            histogram: has_percentile.then(Histogram::default),
            ..Self::default()
        }
    }

    /// Adds a finite `value` that occurred `count` times at the time `at`.
    pub fn add(&mut self, at: Ms, value: f64, count: u64) {
        if self.first.is_none() {
            self.min = value;
            self.max = value;
        }
        let (start, first) = *self.first.get_or_insert((at, value));
        let time = at.since(start).duration().as_secs_f64();
        let change = value - first;
        let weight = count as f64;
        self.last = value;
        self.min = self.min.min(value);
        self.max = self.max.max(value);
        self.count = self.count.saturating_add(count);
        self.sum_of_times += weight * time;
        self.sum_of_values += weight * change;
        self.sum_of_squared_times += weight * time * time;
        self.sum_of_products += weight * time * change;
        if let Some(histogram) = &mut self.histogram {
            histogram.add(round_to_digits(value, PERCENTILE_DIGITS), count);
        }
    }

    /// Returns a statistic; `None` without values, for a slope without two distinct times, and for a percentile that
    /// [`Self::new`] did not prepare for.
    #[must_use]
    pub fn get(&self, statistic: Statistic) -> Option<f64> {
        let (_, first) = self.first?;
        let count = self.count as f64;
        let value = match statistic {
            Statistic::First => first,
            Statistic::Last => self.last,
            Statistic::Min => self.min,
            Statistic::Max => self.max,
            Statistic::Mean => first + self.sum_of_values / count,
            Statistic::Increase => self.last - first,
            Statistic::Slope => {
                let covariance = count * self.sum_of_products - self.sum_of_times * self.sum_of_values;
                covariance / (count * self.sum_of_squared_times - self.sum_of_times.powi(2))
            }
            Statistic::Percentile(percent) => {
                let value = self.histogram.as_ref()?.percentile(percent.into())?;
                // Rounding may have moved the value beyond those that occurred.
                value.clamp(self.min, self.max)
            }
        };
        value.is_finite().then_some(value)
    }
}

/// Rounds a finite number to significant decimal `digits`, of which there must be at least one.
#[must_use]
pub fn round_to_digits(value: f64, digits: usize) -> f64 {
    format!("{value:.*e}", digits - 1).parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_values(values: &[f64]) -> Statistics {
        let mut statistics = Statistics::new(&[Statistic::Percentile(50)]);
        for (second, value) in (100..).zip(values) {
            statistics.add(Ms::secs(second), *value, 1);
        }
        statistics
    }

    #[test]
    fn computes_every_statistic() {
        let statistics = of_values(&[4.0, 2.0, 9.0, 5.0]);
        for (name, expected) in [
            ("first", 4.0),
            ("last", 5.0),
            ("min", 2.0),
            ("max", 9.0),
            ("mean", 5.0),
            ("increase", 1.0),
            ("slope", 1.0),
            ("p50", 4.0),
            ("p51", 5.0),
            ("p100", 9.0),
        ] {
            let statistic: Statistic = name.parse().unwrap();
            assert_eq!(statistics.get(statistic), Some(expected), "{name}");
            assert_eq!(statistic.to_string(), name);
        }
        assert!(
            ["p0", "p101", "p", "sum"]
                .iter()
                .all(|name| name.parse::<Statistic>().is_err())
        );
    }

    #[test]
    fn too_few_values_have_no_statistic() {
        assert_eq!(of_values(&[]).get(Statistic::Max), None);
        assert_eq!(of_values(&[1.0]).get(Statistic::Slope), None);
    }

    #[test]
    fn a_small_slope_of_large_values_is_exact() {
        assert_eq!(
            of_values(&[1e15, 1e15 + 3.0, 1e15 + 6.0]).get(Statistic::Slope),
            Some(3.0)
        );
    }

    #[test]
    fn a_value_counts_as_often_as_it_occurred() {
        let mut statistics = of_values(&[10.0]);
        statistics.add(Ms::secs(101), 1.0, 99);
        assert_eq!(statistics.get(Statistic::Percentile(99)), Some(1.0));
        assert_eq!(statistics.get(Statistic::Percentile(100)), Some(10.0));
    }
}
