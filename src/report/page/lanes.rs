//! The curves of every series, which the page can show as lanes of its timeline.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use serde::Serialize;
use trialnet_judge::{Point, SeriesId, View};
use trialnet_model::series::{BuiltinSeries, SeriesReport, Statistic, Statistics, Unit, round_to_digits};
use trialnet_model::{Action, Condition, Plan};

use super::series::merge_to_limit;
use crate::millis::ms;

/// The percentiles of the latencies in each block that are plotted.
const LATENCY_CURVES: [Statistic; 2] = [Statistic::Percentile(50), Statistic::Percentile(99)];
/// The significant digits of a plotted value.
const DIGITS: usize = 5;

/// (Time in milliseconds, value). There is no value from the time of a `None` on.
type Points = Vec<(i64, Option<f64>)>;

/// All curves of the series with one name.
#[derive(Debug, Serialize)]
pub(super) struct Lane {
    name: String,
    unit: Unit,
    /// Whether the page shows the lane when it opens.
    is_shown: bool,
    /// The points of each node, of each load, or of the network, whose label is empty.
    curves: Vec<(String, Points)>,
}

/// The downsampled points of each series, and for a latency, of each plotted statistic.
#[derive(Default)]
pub(super) struct Curves {
    points: BTreeMap<(SeriesId, Option<Statistic>), Points>,
}

impl Curves {
    /// Adds the points of the latest record. A curve above `max_len` points keeps only its peaks and its gaps.
    pub(super) fn add(&mut self, view: &View, max_len: usize) {
        for points in view.new_points().chunk_by(|one, other| one.series == other.series) {
            let Point { series, at, .. } = points[0];
            match series.builtin() {
                // The heights are the timeline's main plot.
                Some(BuiltinSeries::Height) => {}
                Some(BuiltinSeries::Latency) => {
                    let mut statistics = Statistics::new(&LATENCY_CURVES);
                    for point in points {
                        statistics.add(at, point.value.unwrap_or_default(), point.count);
                    }
                    for statistic in LATENCY_CURVES {
                        self.push((series, Some(statistic)), (ms(at), statistics.get(statistic)), max_len);
                    }
                }
                _ => points
                    .iter()
                    .for_each(|point| self.push((series, None), (ms(point.at), point.value), max_len)),
            }
        }
    }

    fn push(&mut self, curve: (SeriesId, Option<Statistic>), (at, value): (i64, Option<f64>), max_len: usize) {
        push_point(self.points.entry(curve).or_default(), at, value, max_len);
    }

    /// Returns the lanes that have a value, with times relative to `zero`.
    pub(super) fn lanes(&self, view: &View, plan: &Plan, zero: i64) -> Vec<Lane> {
        let mut lanes: IndexMap<String, Lane> = IndexMap::new();
        for ((id, statistic), points) in &self.points {
            let has_value = points.iter().any(|(_, value)| value.is_some());
            let Some(series) = view.describe_series(*id).filter(|_| has_value) else {
                continue;
            };
            let lane = lanes.entry(series.name.clone()).or_insert_with(|| Lane {
                name: series.name.clone(),
                unit: series.unit,
                is_shown: false,
                curves: Vec::new(),
            });
            lane.is_shown |= is_remarkable(&series, plan);
            let label = [
                series.node.map(String::from),
                series.load.map(String::from),
                statistic.map(|statistic| statistic.to_string()),
            ];
            let points = points.iter().map(|(at, value)| (at - zero, *value)).collect();
            lane.curves
                .push((itertools::join(label.into_iter().flatten(), " "), points));
        }
        lanes.into_values().collect()
    }
}

fn push_point(points: &mut Points, at: i64, value: Option<f64>, max_len: usize) {
    let value = value.map(|value| {
        if value.fract() == 0.0 {
            value
        } else {
            round_to_digits(value, DIGITS)
        }
    });
    let at = points.last().map_or(at, |(last, _)| at.max(*last));
    // A flat section needs only its endpoints.
    if matches!(points[..], [.., (_, before), (_, last)] if before == value && last == value) {
        points.pop();
    }
    points.push((at, value));
    let keep_peak = |kept: &mut (i64, Option<f64>), (_, next): (i64, Option<f64>)| {
        kept.1 = kept.1.zip(next).map(|(kept, next)| kept.max(next));
    };
    merge_to_limit(points, max_len, |(at, _)| *at, keep_peak);
}

/// Returns whether a step tests the series, or it shows a load, a further consensus round or a growth of memory.
fn is_remarkable(series: &SeriesReport, plan: &Plan) -> bool {
    let is_tested = plan.steps.iter().any(|step| match &step.action {
        Action::Expect(expect) if let Condition::Series(tested) = &expect.condition => {
            tested.series.to_string() == series.name
        }
        _ => false,
    });
    is_tested
        || match BuiltinSeries::named(&series.name) {
            Some(BuiltinSeries::Latency | BuiltinSeries::Throughput) => true,
            Some(BuiltinSeries::Round) => series.statistics.get(&Statistic::Max) > Some(&0.0),
            Some(BuiltinSeries::Memory) => crate::series_lines::has_grown(series),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_curve_is_downsampled_and_keeps_its_gaps_and_peaks() {
        let mut points = Vec::new();
        for second in 0..10_000 {
            let value = if second == 5000 { 9 } else { second % 3 };
            push_point(&mut points, second * 1000, (second != 77).then_some(value as f64), 2000);
        }
        assert!(points.len() <= 2000);
        for value in [None, Some(9.0)] {
            assert_eq!(points.iter().filter(|point| point.1 == value).count(), 1);
        }
    }
}
