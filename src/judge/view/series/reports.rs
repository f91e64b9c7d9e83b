//! Sums up each series for the reports.

use std::collections::BTreeMap;

use trialnet_model::record::load::LoadPeriod;
use trialnet_model::series::{BuiltinSeries, Series, SeriesReport, Statistic, round_to_digits};
use trialnet_model::{Action, Load};

use crate::view::View;
use crate::view::series::{Owner, SeriesId, SeriesKind};

/// The significant digits of a reported statistic that is not a whole number. JSON holds that many exactly.
const REPORTED_DIGITS: usize = 6;

impl View {
    /// Returns the name, the unit, the owner and the statistics so far of a series; `None` if the plan lacks it.
    #[must_use]
    pub fn describe_series(&self, id: SeriesId) -> Option<SeriesReport> {
        let plan = self.run.plan();
        let series = match id.kind {
            SeriesKind::Builtin(series) => Series::Builtin(series),
            SeriesKind::Metric(index) => Series::Metric((*plan.metrics().get(index)?).clone()),
        };
        let mut report = SeriesReport {
            name: series.to_string(),
            unit: series.unit(),
            node: None,
            load: self.load_of(id).map(|load| load.id.clone()),
            statistics: BTreeMap::new(),
        };
        if let Owner::Node(node) = id.owner {
            report.node = Some(self.nodes[node].name().clone());
        }
        if let Some(statistics) = self.series.statistics.get(&id) {
            for &statistic in series.reported_statistics() {
                if let Some(value) = statistics.get(statistic) {
                    report.statistics.insert(statistic, round_for_report(value));
                }
            }
        }
        Some(report)
    }

    /// Returns the load that a series belongs to, if any.
    fn load_of(&self, id: SeriesId) -> Option<&Load> {
        match id.owner {
            Owner::Load(step) if let Action::Load(load) = &self.run.plan().steps[step].action => Some(load),
            _ => None,
        }
    }

    /// Returns the statistics of all series. `periods` are those of the loads, which account for unread blocks and
    /// failed transactions, and for the time after a load's last block.
    pub(crate) fn series_reports(&self, periods: &[LoadPeriod]) -> Vec<SeriesReport> {
        let ids = self.series.statistics.keys();
        ids.filter_map(|id| self.series_report(*id, periods)).collect()
    }

    fn series_report(&self, id: SeriesId, periods: &[LoadPeriod]) -> Option<SeriesReport> {
        // The rate of a ramp changes, so only its stages have meaningful statistics.
        if self.load_of(id).is_some_and(|load| !load.ramp.is_empty()) {
            return None;
        }
        let mut report = self.describe_series(id)?;
        if id.kind == SeriesKind::Builtin(BuiltinSeries::Throughput) {
            // A load's first period is its total.
            let total = periods
                .iter()
                .find(|period| Some(&period.load) == report.load.as_ref())?;
            report.statistics = [(Statistic::Mean, total.committed?)].into();
        }
        Some(report)
    }
}

fn round_for_report(value: f64) -> f64 {
    // Below this size, a whole number is exact in an `f64`.
    let is_whole = value.fract() == 0.0 && value.abs() < 1e15;
    if is_whole {
        value
    } else {
        round_to_digits(value, REPORTED_DIGITS)
    }
}
