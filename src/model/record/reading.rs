//! The values that expectations read from the nodes, and the tests that the judge applies to them.

use std::collections::BTreeMap;
use std::fmt;

use itertools::Itertools as _;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::bounds::is_within;
use crate::number::{Number, would_round};
use crate::record::RpcFailure;

/// The most series of one node over which an increase is computed.
pub const MAX_SERIES: usize = 10_000;

/// The Prometheus series that have a name and some labels. The value of a selector is the sum of its series.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MetricSelector {
    /// The name of the metric, including a suffix such as `_count`.
    pub name: String,
    /// The labels that a series must have. It may have others too.
    pub labels: BTreeMap<String, String>,
    /// The name of the port that serves the metrics, and their HTTP path.
    pub endpoint: (String, String),
}

/// The test of a value. Every part that is set must hold. In a plan, the strings are templates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predicate {
    /// The expected value. A number or a boolean also equals a string that contains it, such as `"0x10"` for 16.
    pub equals: Option<Value>,
    /// The inclusive lower bound, in a form that [`parse_number`] accepts.
    pub at_least: Option<Value>,
    /// The inclusive upper bound, in the same form.
    pub at_most: Option<Value>,
    /// A text that must be a part of a string, or of the JSON text of any other value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contains: Option<String>,
    /// A regular expression that must match a part of a string, or of the JSON text of any other value.
    pub matches: Option<String>,
    /// Whether the value must be equal on all checked nodes. [`Self::test`] ignores this part.
    pub same: bool,
    /// A part of the error with which a node must answer a request. The tested value is then the text of that error,
    /// or an object if the request has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fails: Option<String>,
}

/// The result of polling a node for the value of an expectation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reading {
    /// The value. That of a metric is a number in a string, because JSON has no infinity.
    Value(Value),
    /// The series of a Prometheus counter, each of which decreases only if it was reset.
    Counters {
        /// The sum of the series.
        sum: Value,
        /// For each series, a digest of its labels and its value.
        series: Vec<(u64, Value)>,
    },
    /// The node's metrics do not have a series whose increase is needed. Describes what they have instead.
    NoSeries(String),
    /// The node responded without the value. Describes what it sent instead.
    Missing(String),
    /// The node did not respond, or the response exceeds a limit of trialnet. Holds the kind of failure and a message.
    Failed(RpcFailure, String),
}

/// Parses a JSON number, or a string that [`Number::parse`] accepts.
#[must_use]
pub fn parse_number(value: &Value) -> Option<Number> {
    Number::parse(&text_of(value))
}

/// Returns whether a value is a number, or the string that stands for a number that JSON would round.
fn is_number(value: &Value) -> bool {
    value.is_number() || value.as_str().is_some_and(would_round)
}

fn is_hex(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.starts_with("0x"))
}

/// Returns the content of a string, or the JSON text of any other value.
#[must_use]
pub fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Compiles a regular expression of a scenario. Its classes, such as `\w`, cover only ASCII.
///
/// # Errors
/// The mistake in the expression, in one line.
pub fn compile_regex(pattern: &str) -> Result<Regex, String> {
    RegexBuilder::new(pattern).unicode(false).build().map_err(|error| {
        let message = error.to_string();
        let cause = message.rsplit("error: ").next().unwrap_or_default();
        format!("invalid regular expression `{pattern}`: {cause}")
    })
}

impl Predicate {
    /// Returns the test that a value equals `expected`.
    pub fn equal_to(expected: impl Into<Value>) -> Self {
        Self {
            equals: Some(expected.into()),
            ..Self::default()
        }
    }

    /// Returns the text of `equals`, if that is the only test and a string.
    #[must_use]
    pub fn only_text(&self) -> Option<&str> {
        let text = self.equals.as_ref()?.as_str()?;
        (*self == Self::equal_to(text)).then_some(text)
    }

    /// Tests a value. Returns `None` if there is a bound and the value is not a number.
    #[must_use]
    pub fn test(&self, value: &Value) -> Option<bool> {
        let number = parse_number(value);
        let mut holds = true;
        if let Some(expected) = &self.equals {
            // Two strings may be hashes, addresses, or versions such as 1.1 and 1.10.
            let is_numeric = is_number(expected) || is_number(value) || is_hex(expected) != is_hex(value);
            holds &= text_of(expected) == text_of(value)
                || is_numeric && number.is_some() && parse_number(expected) == number;
        }
        if self.at_least.is_some() || self.at_most.is_some() {
            let least = match &self.at_least {
                Some(bound) => Some(parse_number(bound)?),
                None => None,
            };
            let most = match &self.at_most {
                Some(bound) => Some(parse_number(bound)?),
                None => None,
            };
            holds &= is_within(number?, least, most);
        }
        if let Some(part) = &self.contains {
            holds &= text_of(value).contains(part);
        }
        if let Some(pattern) = &self.matches {
            holds &= compile_regex(pattern).ok()?.is_match(text_of(value).as_bytes());
        }
        if let Some(part) = &self.fails {
            holds &= value.as_str().is_some_and(|error| error.contains(part));
        }
        Some(holds)
    }
}

impl fmt::Display for Predicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return f.write_str("has a value");
        }
        let parts = [
            self.equals.as_ref().map(|value| format!("equal to {value}")),
            self.at_least.as_ref().map(|min| format!("at least {}", text_of(min))),
            self.at_most.as_ref().map(|max| format!("at most {}", text_of(max))),
            self.contains.as_ref().map(|part| format!("containing \"{part}\"")),
            self.matches.as_ref().map(|pattern| format!("matching /{pattern}/")),
            self.same.then(|| "equal on all nodes".to_owned()),
            self.fails.as_ref().map(|part| format!("fails with \"{part}\"")),
        ];
        f.write_str(&parts.into_iter().flatten().join(" and "))
    }
}

impl fmt::Display for MetricSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut labels = self.labels.iter().map(|(name, value)| format!("{name}={value:?}"));
        f.write_str(format!("{}{{{}}}", self.name, labels.join(",")).trim_end_matches("{}"))
    }
}

impl Reading {
    /// Returns the reading for a counter with more than [`MAX_SERIES`] series.
    #[must_use]
    pub fn too_many_series() -> Self {
        let detail = format!("the metric has more than {MAX_SERIES} series; select fewer with `labels`");
        Self::Failed(RpcFailure::InvalidResponse, detail)
    }

    /// Returns the value, if the node reported one.
    #[must_use]
    pub const fn value(&self) -> Option<&Value> {
        match self {
            Self::Value(value) | Self::Counters { sum: value, .. } => Some(value),
            Self::NoSeries(_) | Self::Missing(_) | Self::Failed(..) => None,
        }
    }
}

/// Computes the increase of one node's metric since the first scrape that the node has answered with its metrics.
///
/// A series that was not in that scrape counts from zero, and one that disappears keeps its increase. Each series of a
/// counter has its own resets. The increase of a gauge is the difference of its sums.
#[derive(Clone, Debug, Default)]
pub struct Increase {
    series: BTreeMap<u64, Series>,
    /// Whether a scrape has shown which series exist.
    has_baseline: bool,
    /// Whether the node has refused a connection since the last such scrape.
    was_down: bool,
}

#[derive(Clone, Debug)]
struct Series {
    latest: Number,
    /// The increase so far; `None` if it is undefined, because the series was infinite.
    increase: Option<Number>,
    /// Whether a counter has restarted from zero since `latest`.
    is_reset: bool,
}

impl Series {
    fn starting_at(baseline: Number) -> Self {
        Self {
            latest: baseline,
            increase: Some(Number::default()),
            is_reset: false,
        }
    }

    fn advance(&mut self, value: Number, is_counter: bool) {
        if is_counter && (self.is_reset || value < self.latest) {
            self.latest = Number::default();
        }
        let increase = self.increase.take().zip(value.checked_sub(&self.latest));
        self.increase = increase.and_then(|(earlier, change)| earlier.checked_add(&change));
        (self.latest, self.is_reset) = (value, false);
    }
}

impl Increase {
    /// Notes that the process has restarted, so that its counters have begun at zero again.
    pub fn reset_counters(&mut self) {
        for series in self.series.values_mut() {
            series.is_reset = true;
        }
    }

    /// Takes the next reading, and returns the increase as a [`Reading::Value`]. [`Reading::NoSeries`] becomes
    /// [`Reading::Missing`], because the name may be wrong, and any other reading without a number is returned
    /// unchanged. Returns [`Reading::too_many_series`] once the readings have had more than [`MAX_SERIES`] series.
    pub fn advance(&mut self, reading: &Reading) -> Reading {
        let parse = |id: u64, value| Some((id, parse_number(value)?));
        let samples: Option<BTreeMap<_, _>> = match reading {
            Reading::Counters { series, .. } => series.iter().map(|(id, value)| parse(*id, value)).collect(),
            Reading::NoSeries(_) => Some(BTreeMap::new()),
            _ => reading.value().and_then(|sum| Some([parse(0, sum)?].into())),
        };
        self.was_down |= matches!(reading, Reading::Failed(RpcFailure::Refused, _));
        let Some(samples) = samples else { return reading.clone() };
        if self.series.len() > MAX_SERIES {
            return Reading::too_many_series();
        }
        if std::mem::take(&mut self.was_down) {
            for (id, series) in &mut self.series {
                series.is_reset |= !samples.contains_key(id);
            }
        }
        let is_first = !std::mem::replace(&mut self.has_baseline, true);
        for (id, value) in samples {
            let baseline = if is_first { value.clone() } else { Number::default() };
            let series = self.series.entry(id).or_insert_with(|| Series::starting_at(baseline));
            series.advance(value, !matches!(reading, Reading::Value(_)));
        }
        match reading {
            Reading::NoSeries(reason) => Reading::Missing(reason.clone()),
            _ => Reading::Value(Number::sum(self.series.values().map(|series| series.increase.clone()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn test(predicate: Value, value: &Value) -> Option<bool> {
        let mut fields = predicate;
        fields["same"] = false.into();
        serde_json::from_value::<Predicate>(fields).unwrap().test(value)
    }

    #[test]
    fn a_number_equals_its_text_but_two_strings_in_one_base_are_compared_as_text() {
        for (expected, value, equal) in [
            (json!(16), json!("0x10"), true),
            (json!(16), json!(16.0), true),
            (json!("16"), json!(16), true),
            (json!(false), json!("false"), true),
            (json!({ "a": [1] }), json!({ "a": [1] }), true),
            (json!("16"), json!("0x10"), true),
            (json!("0x10"), json!("16"), true),
            (json!("10"), json!("0x10"), false),
            (json!("0x010"), json!("0x10"), false),
            (json!(0), json!(null), false),
            (json!(0), json!(""), false),
        ] {
            assert_eq!(test(json!({ "equals": expected }), &value), Some(equal), "{value}");
        }
    }

    #[test]
    fn bounds_are_exact_for_large_integers_and_apply_only_to_numbers() {
        let least = || json!({ "at_least": "1000000000000000000000001" });
        assert_eq!(test(least(), &json!("1000000000000000000000000")), Some(false));
        assert_eq!(test(least(), &json!(format!("0x{}", "f".repeat(64)))), Some(true));
        assert_eq!(test(json!({ "at_least": 0.5, "at_most": 1 }), &json!("1")), Some(true));
        assert_eq!(test(json!({ "at_most": 1 }), &json!("inf")), Some(false));
        for value in [json!("NaN"), json!("0x"), json!(null), json!([1])] {
            assert_eq!(test(json!({ "at_most": 1 }), &value), None, "{value}");
        }
    }

    #[test]
    fn decimals_are_compared_exactly() {
        let value = json!("1.000000000000000001");
        for (predicate, holds) in [
            (json!({ "at_most": "1.000000000000000000" }), false),
            (json!({ "equals": 1 }), false),
            (json!({ "at_least": "1.000000000000000002" }), false),
            (json!({ "at_least": 1, "at_most": "1000000000000000001e-18" }), true),
            (json!({ "equals": "1.0000000000000000010" }), true),
        ] {
            assert_eq!(test(predicate.clone(), &value), Some(holds), "{predicate}");
        }
        assert_eq!(
            test(json!({ "equals": 0.1 }), &json!("0.100000000000000000")),
            Some(true)
        );
        assert_eq!(test(json!({ "equals": "1.10" }), &json!("1.1")), Some(false));
    }

    /// Returns the reading of a counter with one series.
    fn counter(sum: Value) -> Reading {
        let series = vec![(0, sum.clone())];
        Reading::Counters { sum, series }
    }

    fn last_increase(readings: &[&Reading]) -> Reading {
        let mut increase = Increase::default();
        readings
            .iter()
            .map(|reading| increase.advance(reading))
            .collect_vec()
            .pop()
            .unwrap()
    }

    #[test]
    fn a_series_that_appears_or_returns_after_a_restart_rose_from_zero() {
        let (absent, error) = (Reading::NoSeries("none".into()), Reading::Missing("HTTP 500".into()));
        let down = Reading::Failed(RpcFailure::Refused, String::new());
        let (five, gauge) = (counter(json!(5)), Reading::Value(json!(5)));
        for (readings, expected) in [
            (&[&absent, &five][..], "5"),
            (&[&absent, &gauge], "5"),
            (&[&error, &five], "0"),
            (&[&down, &five], "0"),
            (&[&five, &absent, &five], "0"),
            (&[&five, &down, &five], "0"),
            (&[&five, &down, &absent, &five, &five], "5"),
            (&[&gauge, &down, &absent, &gauge], "0"),
        ] {
            assert_eq!(last_increase(readings), Reading::Value(expected.into()), "{readings:?}");
        }
        assert_eq!(last_increase(&[&absent]), Reading::Missing("none".into()));
    }

    #[test]
    fn the_increase_of_a_large_counter_is_exact() {
        let [before, after] = ["9007199254740992", "9007199254740993"].map(|text| counter(text.into()));
        assert_eq!(last_increase(&[&before, &after]), Reading::Value("1".into()));
    }

    #[test]
    fn a_regular_expression_matches_the_text_of_any_value() {
        assert_eq!(test(json!({ "matches": r"(?i)^V\d" }), &json!("v1.2")), Some(true));
        assert_eq!(test(json!({ "matches": r"^\[\]$" }), &json!([1])), Some(false));
        let error = compile_regex("a(").unwrap_err();
        assert_eq!(error, "invalid regular expression `a(`: unclosed group");
    }

    #[test]
    fn an_increase_is_computed_per_series() {
        let mut increase = Increase::default();
        for (series, expected, change) in [
            (&[(1, 5000), (2, 10)][..], "0", "the first reading"),
            (&[(1, 5000)], "0", "a series disappears"),
            (&[(1, 5000), (2, 11)], "1", "it returns"),
            (&[(1, 5100), (2, 3)], "104", "a reset that the sum hides"),
            (&[(3, 6)], "110", "a new series"),
        ] {
            let reading = Reading::Counters {
                sum: series.iter().map(|(_, value)| value).sum::<u64>().into(),
                series: series.iter().map(|(id, value)| (*id, json!(value))).collect(),
            };
            assert_eq!(increase.advance(&reading), Reading::Value(expected.into()), "{change}");
            let missing = Reading::Missing(String::new());
            assert_eq!(increase.advance(&missing), missing);
        }
    }
}
