//! Divides a load into periods around the faults, and sums each one up for the reports.

use trialnet_model::record::load::LoadPeriod;
use trialnet_model::{Ms, StepId};

use crate::excuses::starvation::Starvation;
use crate::load::LoadView;
use crate::view::View;
use crate::view::series::seconds;

/// The part of a load during which one fault was active.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FaultSpan<'a> {
    from: Ms,
    to: Ms,
    id: &'a StepId,
}

impl<'a> LoadView<'a> {
    /// Returns the performance of each load: in total, and before, during and after each fault that overlaps it.
    pub(crate) fn all_periods(view: &'a View, starvation: &Starvation) -> Vec<LoadPeriod> {
        Self::all(view).flat_map(|load| load.periods(starvation)).collect()
    }

    /// Returns the whole period of the load, and those around each fault. The time between two faults is listed once,
    /// as after the first. Periods shorter than one block time are omitted. A ramp has its stages instead.
    fn periods(&self, starvation: &Starvation) -> Vec<LoadPeriod> {
        if !self.load.ramp.is_empty() {
            return self.ramp_stages(starvation);
        }
        let faults = self.fault_spans();
        let mut periods = vec![("total".to_owned(), self.start, self.end())];
        if let Some(first) = faults.first() {
            periods.push((format!("before {}", first.id), self.start, first.from));
        }
        for fault in &faults {
            let next = faults.iter().find(|other| other.to > fault.to);
            let quiet_until = next.map_or(self.end(), |next| next.from);
            periods.push((format!("during {}", fault.id), fault.from, fault.to));
            periods.push((format!("after {}", fault.id), fault.to, quiet_until));
        }
        periods.retain(|(_, from, to)| to.since(*from) >= self.view.run.plan().network.block_time);
        periods
            .into_iter()
            .map(|(name, from, to)| self.summarize(starvation, name, from, to))
            .collect()
    }

    /// Returns the faults that overlap the load, in the order of their starts.
    fn fault_spans(&self) -> Vec<FaultSpan<'_>> {
        let end = self.end();
        let mut spans = Vec::new();
        for tracked in self.view.faults.iter() {
            let Some(planned) = tracked.planned() else { continue };
            let from = planned.max(self.start);
            let to = tracked.revert_verified().unwrap_or(end).min(end);
            if from <= to {
                let id = &tracked.fault().id;
                spans.push(FaultSpan { from, to, id });
            }
        }
        spans.sort();
        spans
    }

    pub(crate) fn summarize(&self, starvation: &Starvation, name: String, from: Ms, to: Ms) -> LoadPeriod {
        let time = to.since(from);
        let offered = if self.load.ramp.is_empty() {
            self.load.rate
        } else {
            per_second(self.count_due(from, to), time)
        };
        let latencies = self.commits(from, to).possible();
        let mut latency_ms = None;
        if latencies.count() > 0 {
            latency_ms = Some([50, 95, 99].map(|percent| latencies.percentile(percent).unwrap_or_default().0));
        }
        LoadPeriod {
            load: self.load.id.clone(),
            name,
            duration_ms: time.0,
            offered,
            sent: per_second(self.increase(from, to, |counts| counts.sent), time),
            accepted: per_second(self.increase(from, to, |counts| counts.accepted), time),
            committed: self.committed_rate(from, to).map(round_rate),
            latency_ms,
            limit: self.find_limit(starvation, from, to),
        }
    }
}

fn per_second(count: f64, time: Ms) -> f64 {
    round_rate(count / seconds(time))
}

/// Rounds a rate, so that `verdict.json` holds the exact value.
fn round_rate(rate: f64) -> f64 {
    (rate * 100.0).round() / 100.0
}
