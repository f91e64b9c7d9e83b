//! The thresholds of a comparison: changes from the base that count as regressions.

use std::str::FromStr;

use itertools::Itertools as _;
use trialnet_model::bounds::is_within;
use trialnet_model::series::{BuiltinSeries, Statistic};
use trialnet_model::verdict::Verdict;

use super::{Comparison, Noise, Row};

/// A change that fails a comparison, written like `throughput < -10%` or `latency.p95 > +20%`.
#[derive(Clone, Debug, PartialEq)]
pub struct Threshold {
    text: String,
    name: String,
    /// `None` for the first statistic by which the series is compared.
    statistic: Option<Statistic>,
    /// The lowest change that passes, in percent, if the threshold is written with `<`.
    at_least: Option<f64>,
    /// The highest change that passes, in percent, if the threshold is written with `>`.
    at_most: Option<f64>,
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "write a series and a change, such as 'throughput < -10%' or 'latency.p95 > +20%'".to_owned();
        let (subject, change) = text.rsplit_once(['<', '>']).ok_or_else(invalid)?;
        let is_decrease = text[subject.len()..].starts_with('<');
        let percent = change
            .trim()
            .strip_suffix('%')
            .and_then(|number| number.trim().parse::<f64>().ok());
        let percent = percent.filter(|percent| percent.is_finite()).ok_or_else(invalid)?;
        if percent != 0.0 && is_decrease != (percent < 0.0) {
            let (sign, size) = (if is_decrease { "< -" } else { "> +" }, percent.abs());
            return Err(format!(
                "equal runs would fail; did you mean '{} {sign}{size}%'?",
                subject.trim()
            ));
        }
        let (name, statistic) = match subject
            .trim()
            .rsplit_once('.')
            .filter(|_| !subject.trim().ends_with('}'))
        {
            Some((name, statistic)) => (name, Some(statistic.parse()?)),
            None => (subject.trim(), None),
        };
        // The tables of a load call its throughput so.
        let name = if name == "committed" {
            BuiltinSeries::Throughput.as_str()
        } else {
            name
        };
        Ok(Self {
            text: text.trim().to_owned(),
            name: name.to_owned(),
            statistic,
            at_least: is_decrease.then_some(percent),
            at_most: (!is_decrease).then_some(percent),
        })
    }
}

/// The result of testing a threshold on one side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThresholdResult {
    /// The threshold as it was written.
    pub threshold: String,
    /// `Passed`, `ExpectationFailed` for a regression or a failed run, or `Inconclusive`.
    pub verdict: Verdict,
    /// The measurement and its values, or why there are none.
    pub detail: String,
}

impl ThresholdResult {
    /// Returns the verdict as one word.
    #[must_use]
    pub const fn headline(&self) -> &'static str {
        match self.verdict {
            Verdict::Passed => "ok",
            Verdict::Inconclusive => "INCONCLUSIVE",
            _ => "FAILED",
        }
    }
}

impl Comparison {
    /// Tests each side after the first against `thresholds`. If there are any, all runs must have passed too.
    ///
    /// # Errors
    /// A message, if no run has the measurement that a threshold names.
    pub fn test(&self, thresholds: &[Threshold]) -> Result<Vec<ThresholdResult>, String> {
        let mut results = Vec::new();
        for threshold in thresholds {
            let named = self.rows.iter().filter(|row| row.first.name == threshold.name);
            let statistic = threshold
                .statistic
                .or_else(|| Some(named.clone().next()?.first.statistic));
            let rows = named.filter(|row| Some(row.first.statistic) == statistic).collect_vec();
            if rows.is_empty()
                && self
                    .sides
                    .iter()
                    .flat_map(|side| &side.runs)
                    .all(|run| run.report.verdict == Verdict::Passed)
            {
                let known = self
                    .rows
                    .iter()
                    .filter_map(|row| row.first.label.rsplit(": ").next()?.split(' ').next());
                return Err(format!(
                    "no run has what '{}' names; they have {}",
                    threshold.text,
                    known.unique().join(", ")
                ));
            }
            let pairs = rows.into_iter().cartesian_product(1..self.sides.len());
            results.extend(pairs.map(|(row, side)| self.test_row(threshold, row, side)));
        }
        if !thresholds.is_empty() {
            results.extend((0..self.sides.len()).filter_map(|side| self.test_verdicts(side)));
        }
        Ok(results)
    }

    fn test_row(&self, threshold: &Threshold, row: &Row, side: usize) -> ThresholdResult {
        let (label, name) = (&row.first.label, &self.sides[side].name);
        let values = format!(
            "{label} is {} in {name}, and {} in {}",
            row.format_cell(side),
            row.format_cell(0),
            self.sides[0].name
        );
        let is_limited = |side: usize| row.spreads[side].is_some_and(|spread| spread.is_limited);
        let (verdict, remark) = match row.change(side) {
            None => (Verdict::Inconclusive, "; a side lacks this measurement"),
            Some(_) if is_limited(0) => (
                Verdict::Inconclusive,
                "; trialnet or the host limited the load of the base",
            ),
            Some((percent, _)) if is_within(percent, threshold.at_least, threshold.at_most) => (Verdict::Passed, ""),
            Some((_, Some(Noise::Resolution))) => (Verdict::Passed, "; that is below the resolution"),
            Some((_, Some(Noise::Spread))) => (Verdict::Inconclusive, "; the runs overlap, so repeat them more often"),
            Some(_) if is_limited(side) => (Verdict::Inconclusive, "; trialnet or the host limited the load"),
            Some(_) => (Verdict::ExpectationFailed, ""),
        };
        ThresholdResult {
            threshold: threshold.text.clone(),
            verdict,
            detail: values + remark,
        }
    }

    /// Returns a result if a run of a side has not passed, so that its measurements may be incomplete.
    fn test_verdicts(&self, index: usize) -> Option<ThresholdResult> {
        let side = &self.sides[index];
        let worst = side.runs.iter().map(|run| run.report.verdict).min();
        let verdict = match worst {
            Some(Verdict::Passed) => return None,
            Some(worst) if worst < Verdict::Infrastructure && index > 0 => Verdict::ExpectationFailed,
            _ => Verdict::Inconclusive,
        };
        Some(ThresholdResult {
            threshold: "verdict".to_owned(),
            verdict,
            detail: format!("{}: {}", side.name, side.describe_verdicts()),
        })
    }
}
