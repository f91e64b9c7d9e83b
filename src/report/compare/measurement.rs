//! Reduces a run to the numbers by which it is compared with others.

use itertools::Itertools as _;
use trialnet_model::record::load::Limit;
use trialnet_model::series::{BuiltinSeries, SeriesReport, Statistic, Unit};

use super::RunMetrics;

/// The name of the measurement of each fault's time to recovery.
pub(crate) const RECOVERY: &str = "recovery";
/// The name of the measurement of a ramp's result.
pub(crate) const SUSTAINED_RATE: &str = "sustained_rate";

/// One number of a run.
#[derive(Clone, Debug)]
pub(crate) struct Measurement {
    /// The name of the series, or [`RECOVERY`] or [`SUSTAINED_RATE`]. Thresholds select by it.
    pub(crate) name: String,
    pub(crate) statistic: Statistic,
    /// Identifies the measurement among those of a run, such as `latency.p95 of burst`.
    pub(crate) label: String,
    pub(crate) unit: Unit,
    pub(crate) value: f64,
    /// The largest difference between two runs that the way of measuring alone can cause.
    pub(crate) resolution: f64,
    /// Whether trialnet or the host limited the load from which the value comes.
    pub(crate) is_limited: bool,
}

impl Measurement {
    /// Formats a value of this measurement with its unit.
    pub(crate) fn format(&self, value: f64) -> String {
        self.statistic.format(value, self.unit)
    }
}

/// The values of one measurement in several runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// The range without the lowest and the highest quarter of the values, so that more runs make it more precise.
    pub(crate) quartiles: (f64, f64),
    /// Whether any of the values [is limited](Measurement::is_limited).
    pub(crate) is_limited: bool,
}

impl Spread {
    /// Returns the spread of the measurements with this `label`; `None` if there are none.
    pub(crate) fn of(all: &[Measurement], label: &str) -> Option<Self> {
        let selected = all.iter().filter(|one| one.label == label);
        let values = selected
            .clone()
            .map(|one| one.value)
            .sorted_by(f64::total_cmp)
            .collect_vec();
        let (min, max) = (*values.first()?, *values.last()?);
        Some(Self {
            median: values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]),
            min,
            max,
            quartiles: (values[values.len() / 4], values[values.len() - 1 - values.len() / 4]),
            is_limited: selected.clone().any(|one| one.is_limited),
        })
    }
}

/// Returns the statistics by which a series is compared, the most useful one first. `None` stands for a metric.
const fn compared_statistics(series: Option<BuiltinSeries>) -> &'static [Statistic] {
    match series {
        Some(BuiltinSeries::Peers) => &[Statistic::Last],
        Some(BuiltinSeries::Cpu) => &[Statistic::Mean],
        Some(BuiltinSeries::Memory) => &[Statistic::Max, Statistic::Slope],
        Some(BuiltinSeries::DataSize) => &[Statistic::Last, Statistic::Slope],
        Some(series) => series.reported_statistics(),
        None => &[Statistic::Mean, Statistic::Max],
    }
}

impl RunMetrics {
    /// Returns the measurements of the run: its series, its ramps, and the recovery from each fault.
    pub(crate) fn measurements(&self) -> Vec<Measurement> {
        let mut all = Vec::new();
        for of_nodes in (self.report.series).chunk_by(|one, next| (&one.name, &one.load) == (&next.name, &next.load)) {
            let statistics = compared_statistics(BuiltinSeries::named(&of_nodes[0].name));
            all.extend(
                statistics
                    .iter()
                    .filter_map(|statistic| self.measure_series(of_nodes, *statistic)),
            );
        }
        let single = |name: &str, label: String, unit, value, resolution| Measurement {
            name: name.to_owned(),
            statistic: Statistic::Last,
            label,
            unit,
            value,
            resolution,
            is_limited: false,
        };
        for ramp in self
            .report
            .ramps
            .iter()
            .filter(|ramp| ramp.sustained.is_some() || ramp.limit.is_some())
            // The rate before a fault is only a lower bound.
            .filter(|ramp| ramp.limit != Some(Limit::Fault))
        {
            let label = format!("{SUSTAINED_RATE} of {}", ramp.load);
            all.push(Measurement {
                is_limited: is_outside_chain(ramp.limit),
                ..single(
                    SUSTAINED_RATE,
                    label,
                    Unit::TxPerSecond,
                    ramp.sustained.unwrap_or(0.0),
                    0.0,
                )
            });
        }
        // Upgrade batches are modeled as faults, but are not compared.
        for fault in self
            .report
            .faults
            .iter()
            .filter(|fault| !self.upgrade_faults.contains(&fault.id))
        {
            // In a chaos run, the kind of the fault with a given ID depends on the seed.
            let label = format!("{RECOVERY} from {} ({})", fault.id, fault.kind);
            let time = fault.recovery_ms.map(|time| time as f64 / 1000.0);
            all.extend(time.map(|time| single(RECOVERY, label, Unit::Seconds, time, 2.0 * self.poll_seconds())));
        }
        all
    }

    /// Returns a statistic of the worst of the nodes that have the same series.
    fn measure_series(&self, of_nodes: &[SeriesReport], statistic: Statistic) -> Option<Measurement> {
        use BuiltinSeries::{Height, Peers, Proposed, Signed};

        let SeriesReport { name, unit, load, .. } = &of_nodes[0];
        let series = BuiltinSeries::named(name);
        let worst = match series {
            Some(Height | Peers | Proposed | Signed) => f64::min,
            _ => f64::max,
        };
        let total = self
            .report
            .load
            .iter()
            .find(|period| Some(&period.load) == load.as_ref());
        let of_step = load.as_ref().filter(|id| *id != trialnet_model::Load::WHOLE_RUN_ID);
        Some(Measurement {
            name: name.clone(),
            statistic,
            label: format!("{name}.{statistic}{}", crate::text::prefixed(" of ", of_step)),
            unit: *unit,
            value: (of_nodes
                .iter()
                .filter_map(|one| one.statistics.get(&statistic).copied()))
            .reduce(worst)?,
            resolution: series.map_or(0.0, |series| self.resolution(series, statistic)),
            is_limited: is_outside_chain(total.and_then(|total| total.limit)),
        })
    }

    fn resolution(&self, series: BuiltinSeries, statistic: Statistic) -> f64 {
        const MEBIBYTE: f64 = 1_048_576.0;
        let of_level = match series {
            BuiltinSeries::Throughput => 0.0,
            // The errors of the polls average out in the median.
            BuiltinSeries::BlockTime if statistic == Statistic::Percentile(50) => self.poll_seconds() / 10.0,
            BuiltinSeries::BlockTime | BuiltinSeries::Latency => self.poll_seconds(),
            // The kernel counts CPU time in ticks of 10 ms.
            BuiltinSeries::Cpu => 0.02,
            // Allocators and databases grow in chunks.
            BuiltinSeries::Memory => 8.0 * MEBIBYTE,
            BuiltinSeries::DataSize => MEBIBYTE,
            // A run begins and ends anywhere between two blocks.
            BuiltinSeries::Height | BuiltinSeries::Lag | BuiltinSeries::Proposed | BuiltinSeries::Signed => 1.0,
            // A single late proposal costs a round.
            BuiltinSeries::Round => 1.0,
            BuiltinSeries::Peers => 0.0,
        };
        match (statistic, self.report.timings.get("run")) {
            (Statistic::Slope, Some(duration_ms)) => of_level * 1000.0 / (*duration_ms).max(1) as f64,
            _ => of_level,
        }
    }

    fn poll_seconds(&self) -> f64 {
        self.poll_interval.duration().as_secs_f64()
    }
}

const fn is_outside_chain(limit: Option<Limit>) -> bool {
    matches!(limit, Some(Limit::Trialnet | Limit::HostCpu))
}
