//! Finds the highest rate of a ramp with which the chain has kept up.

use trialnet_model::Ms;
use trialnet_model::record::load::{LoadPeriod, RampReport};

use crate::excuses::starvation::Starvation;
use crate::view::load::rates::{EDGE_TRANSACTIONS, LoadView, is_tolerable};
use crate::view::series::seconds;

/// One part in this many of a stage is not measured: its first blocks hold transactions at the previous rate.
const WARM_UP_DIVISOR: u64 = 5;
/// By this factor an offered rate may exceed the highest committed one and count as sustained. Rates are measured over
/// whole blocks, whose times are known only to within a poll.
const PRECISION: f64 = 1.03;

impl LoadView<'_> {
    /// Returns the stages of a ramp whose commits are known, up to the first that lost more than the tolerance.
    pub(crate) fn ramp_stages(&self, starvation: &Starvation) -> Vec<LoadPeriod> {
        let mut periods = Vec::new();
        for (number, stage) in (1..).zip(self.load.stages()) {
            let warm_up = Ms(stage.to.since(stage.from).0 / WARM_UP_DIVISOR);
            let (from, to) = (self.start + stage.from + warm_up, self.start + stage.to);
            if self.end() < to {
                break;
            }
            let period = self.summarize(starvation, format!("stage {number}"), from, to);
            let Some(committed) = period.committed else { break };
            let duration = seconds(to.since(from));
            let is_last = !is_tolerable((stage.rate - committed) * duration, stage.rate * duration);
            let limit = is_last.then(|| self.find_largest_loss(starvation, from, to).1);
            periods.push(LoadPeriod { limit, ..period });
            if is_last {
                break;
            }
        }
        periods
    }

    /// Returns the result of the load so far; `None` unless it is a ramp.
    pub(crate) fn ramp(&self, starvation: &Starvation) -> Option<RampReport> {
        if self.load.ramp.is_empty() {
            return None;
        }
        let stages = self.ramp_stages(starvation);
        // A stage that loses less than the tolerance may still build a backlog.
        let capacity = stages.iter().filter_map(|stage| stage.committed).fold(0.0, f64::max);
        let is_sustained = |(stage, rate): &(&LoadPeriod, &f64)| {
            let slack = EDGE_TRANSACTIONS / seconds(Ms(stage.duration_ms));
            stage.limit.is_none() && **rate <= capacity * PRECISION + slack
        };
        let sustained = stages.iter().zip(&self.load.ramp).rfind(is_sustained);
        Some(RampReport {
            load: self.load.id.clone(),
            sustained: sustained.map(|(_, rate)| *rate),
            limit: stages.last().and_then(|stage| stage.limit),
        })
    }
}
