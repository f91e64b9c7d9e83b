//! The grammar of a sample in the text formats of Prometheus and OpenMetrics.
//!
//! The crates for these formats do not fit: `prometheus-parse` misreads label values with `}`, `nom-openmetrics`
//! rejects timestamps and exemplars, and `openmetrics-parser` has a license that `deny.toml` does not allow.

use std::collections::BTreeMap;

use nom::branch::alt;
use nom::bytes::complete::is_not;
use nom::character::complete::{anychar, char, none_of, space0, space1};
use nom::combinator::{all_consuming, opt, rest, value, verify};
use nom::multi::{fold_many0, separated_list0};
use nom::sequence::{delimited, preceded, separated_pair};
use nom::{IResult, Parser as _};

/// The value of one series.
pub(super) struct Sample<'a> {
    pub(super) name: &'a str,
    pub(super) labels: BTreeMap<&'a str, String>,
    /// The text of a floating-point number.
    pub(super) value: &'a str,
}

impl Sample<'_> {
    /// Returns the name and the labels, such as `peers{kind="in"}`.
    pub(super) fn describe_series(&self) -> String {
        if self.labels.is_empty() {
            return self.name.to_owned();
        }
        let labels: Vec<_> = self
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value:?}"))
            .collect();
        format!("{}{{{}}}", self.name, labels.join(","))
    }
}

/// Returns the metric name with which a line starts.
pub(super) fn parse_name(line: &str) -> Option<&str> {
    name(line).ok().map(|(_, name)| name)
}

/// Parses a line, and ignores its timestamp and exemplar. Returns `None` for a comment or an invalid line.
pub(super) fn parse_sample(line: &str) -> Option<Sample<'_>> {
    let timestamp = opt((space1, number));
    let exemplar = opt((space1, char('#'), rest));
    let mut sample = all_consuming((name, opt(labels), number, timestamp, exemplar, space0));
    let (_, (name, labels, value, ..)) = sample.parse(line).ok()?;
    let labels = labels.into_iter().flatten().collect();
    Some(Sample { name, labels, value })
}

fn name(input: &str) -> IResult<&str, &str> {
    delimited(space0, is_not(" \t{}=,\"#"), space0).parse(input)
}

fn number(input: &str) -> IResult<&str, &str> {
    verify(is_not(" \t"), |text: &str| text.parse::<f64>().is_ok()).parse(input)
}

fn labels(input: &str) -> IResult<&str, Vec<(&str, String)>> {
    let list = separated_list0(char(','), separated_pair(name, char('='), quoted));
    delimited(char('{'), list, (opt(char(',')), space0, char('}'), space0)).parse(input)
}

fn quoted(input: &str) -> IResult<&str, String> {
    let escaped = preceded(char('\\'), alt((value('\n', char('n')), anychar)));
    let text = fold_many0(alt((escaped, none_of("\""))), String::new, |mut text, character| {
        text.push(character);
        text
    });
    delimited((space0, char('"')), text, (char('"'), space0)).parse(input)
}
