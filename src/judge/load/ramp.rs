//! Finds the highest rate of a ramp with which the chain has kept up.

use trialnet_model::Ms;
use trialnet_model::record::load::{Limit, LoadPeriod, RampReport};

use crate::excuses::starvation::Starvation;
use crate::load::LoadView;
use crate::load::limits::{EDGE_TRANSACTIONS, is_tolerable};
use crate::view::faults::track::FaultTrack;
use crate::view::series::seconds;

/// One part in this many of a stage is not measured: its first blocks hold transactions at the previous rate.
const WARM_UP_DIVISOR: u64 = 5;
/// By this factor an offered rate may exceed the highest committed one and count as sustained. Rates are measured over
/// whole blocks, whose times are known only to within a poll.
const PRECISION: f64 = 1.03;

impl LoadView<'_> {
    /// Returns the stages of a ramp whose commits are known, up to the first that lost more than the tolerance
    /// without a fault.
    pub(crate) fn ramp_stages(&self, starvation: &Starvation) -> Vec<LoadPeriod> {
        let mut periods = Vec::new();
        for (number, stage) in (1..).zip(self.load.stages()) {
            let warm_up = Ms(stage.to.since(stage.from).0 / WARM_UP_DIVISOR);
            let from = self.start + stage.from + warm_up;
            let to = self.start + stage.to;
            if self.end() < to {
                break;
            }
            let period = self.summarize(starvation, format!("stage {number}"), from, to);
            let Some(committed) = period.committed else { break };
            let duration = seconds(to.since(from));
            let limit = if is_tolerable((stage.rate - committed) * duration, stage.rate * duration) {
                None
            } else if self.find_disturbance(from, to).is_some() {
                Some(Limit::Fault)
            } else {
                Some(self.find_largest_loss(starvation, from, to).cause)
            };
            periods.push(LoadPeriod { limit, ..period });
            if is_capacity(limit) {
                break;
            }
        }
        periods
    }

    /// Returns a fault that was in effect between two times, and that is not a condition of the whole ramp. A fault
    /// that keeps one of the load's nodes from responding never is, because that node's share is not sent elsewhere.
    pub(crate) fn find_disturbance(&self, from: Ms, to: Ms) -> Option<&FaultTrack> {
        let nodes = self.view.nodes.ids_of(&self.load.nodes);
        self.view.faults.iter().find(|tracked| {
            let Some(planned) = tracked.planned() else {
                return false;
            };
            let end = tracked.recovered().or(tracked.gated());
            let blocks_load =
                tracked.impact().explains_rpc_failure() && tracked.targets().iter().any(|node| nodes.contains(node));
            let overlaps = planned < to && end.is_none_or(|end| end > from.max(self.start));
            let is_condition = planned <= self.start && !blocks_load;
            overlaps && !is_condition
        })
    }

    /// Whether the load is a ramp, and the chain has not kept up with one of its stages.
    pub(crate) fn has_found_limit(&self, starvation: &Starvation) -> bool {
        let stages = self.ramp_stages(starvation);
        !self.load.ramp.is_empty() && stages.last().is_some_and(|stage| is_capacity(stage.limit))
    }

    /// Returns the result of the load so far; `None` unless it is a ramp.
    pub(crate) fn ramp(&self, starvation: &Starvation) -> Option<RampReport> {
        if self.load.ramp.is_empty() {
            return None;
        }
        let stages = self.ramp_stages(starvation);
        // A stage that loses less than the tolerance may still build a backlog.
        let capacity = stages.iter().filter_map(|stage| stage.committed).fold(0.0, f64::max);
        let sustained = stages.iter().zip(&self.load.ramp).rfind(|(stage, rate)| {
            let slack = EDGE_TRANSACTIONS / seconds(Ms(stage.duration_ms));
            stage.limit.is_none() && **rate <= capacity * PRECISION + slack
        });
        // If a fault has disturbed a stage above the last one that kept up, the chain may sustain that rate too.
        let mut last_limits = stages.iter().rev().map_while(|stage| stage.limit);
        let limit = if last_limits.any(|limit| limit == Limit::Fault) {
            Some(Limit::Fault)
        } else {
            stages.last().and_then(|stage| stage.limit)
        };
        Some(RampReport {
            load: self.load.id.clone(),
            sustained: sustained.map(|(_, rate)| *rate),
            limit,
        })
    }
}

/// Whether a stage with this `limit` shows that no higher rate can be sustained.
fn is_capacity(limit: Option<Limit>) -> bool {
    limit.is_some_and(|limit| limit != Limit::Fault)
}
