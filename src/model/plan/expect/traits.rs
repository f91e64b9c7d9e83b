//! What the stages after validation need to know about a condition.

use super::Condition;
use crate::record::Query;
use crate::series::{BuiltinSeries, Counter, Series, SeriesCondition, Statistic};

/// The properties of a condition's source. There is no default, because a wrong one gives a wrong verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traits {
    /// Whether a node that is down has no value.
    pub needs_running_nodes: bool,
    /// Whether services have a value too.
    pub applies_to_services: bool,
    /// Whether trialnet makes a chain without empty blocks produce some while the condition is tested.
    pub needs_blocks: bool,
    /// Whether the condition can become true merely because a fault ends. If it is awaited under a fault, it must then
    /// be met before the scenario ends that fault. An event may well be a consequence of the revert, so it is not.
    pub is_restored_by_revert: bool,
    /// What a violation shows.
    pub violation: Violation,
    /// The query that the observer sends only for such a condition.
    pub query: Option<Query>,
}

/// What the violation of a condition shows, which decides whether the state of the host can excuse it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A node has reported a wrong value.
    WrongValue,
    /// A process has failed, as it may on an exhausted host.
    Error,
    /// Something was late, as it may be on a starved host.
    TooSlow,
}

impl Condition {
    /// Returns the properties of the condition's source.
    #[must_use]
    pub const fn traits(&self) -> Traits {
        match self {
            Self::Series(tested) if tested.demands_growth() => Traits {
                violation: Violation::TooSlow,
                ..tested.series.traits()
            },
            Self::Series(tested) => tested.series.traits(),
            Self::Height(_) | Self::Progress { .. } | Self::Finality(_) | Self::Tx { .. } => Traits {
                needs_running_nodes: true,
                applies_to_services: false,
                // Further blocks could break an upper bound.
                needs_blocks: !matches!(self, Self::Height(bounds) if bounds.at_most.is_some()),
                is_restored_by_revert: true,
                violation: Violation::WrongValue,
                query: None,
            },
            Self::Response(..) | Self::ServiceResponse(..) => Traits {
                needs_running_nodes: matches!(self, Self::Response(..)),
                applies_to_services: matches!(self, Self::Response(..)),
                needs_blocks: false,
                is_restored_by_revert: true,
                violation: Violation::WrongValue,
                query: None,
            },
            // The first three have their own rules for faults.
            Self::Halt { .. }
            | Self::Recovery { .. }
            | Self::Load { .. }
            | Self::Evidence { .. }
            | Self::Packet { .. }
            | Self::Reorg(_)
            | Self::Balances => Traits {
                needs_running_nodes: true,
                applies_to_services: false,
                needs_blocks: true,
                is_restored_by_revert: false,
                violation: Violation::WrongValue,
                query: None,
            },
            Self::Version(_) => Traits {
                needs_running_nodes: true,
                applies_to_services: false,
                needs_blocks: false,
                is_restored_by_revert: false,
                violation: Violation::WrongValue,
                query: None,
            },
            Self::Validators { .. } => Traits {
                needs_running_nodes: true,
                applies_to_services: false,
                needs_blocks: true,
                is_restored_by_revert: false,
                violation: Violation::WrongValue,
                query: Some(Query::Validators),
            },
            Self::Log(_) => OF_LOGS,
            Self::Restarts(_) => Traits {
                needs_running_nodes: false,
                applies_to_services: true,
                needs_blocks: false,
                is_restored_by_revert: false,
                violation: Violation::Error,
                query: None,
            },
        }
    }
}

const OF_LOGS: Traits = Traits {
    needs_running_nodes: false,
    applies_to_services: true,
    needs_blocks: true,
    is_restored_by_revert: false,
    violation: Violation::WrongValue,
    query: None,
};

impl SeriesCondition {
    /// Whether the test is only a minimum of how much the height or a count grows.
    const fn demands_growth(&self) -> bool {
        let is_growth = matches!(
            (&self.series, self.statistic),
            (Series::Counter(_), _)
                | (
                    Series::Builtin(BuiltinSeries::Height),
                    Statistic::Increase | Statistic::Slope
                )
        );
        is_growth && self.test.at_least.is_some() && self.test.at_most.is_none()
    }
}

impl Series {
    const fn traits(&self) -> Traits {
        match self {
            Self::Builtin(series) => Traits {
                needs_running_nodes: !matches!(series, BuiltinSeries::DataSize) && !series.is_participation(),
                applies_to_services: series.is_usage(),
                needs_blocks: true,
                is_restored_by_revert: true,
                violation: match series {
                    // The pace of the blocks and the timing of the votes.
                    BuiltinSeries::BlockTime
                    | BuiltinSeries::Round
                    | BuiltinSeries::Proposed
                    | BuiltinSeries::Signed => Violation::TooSlow,
                    BuiltinSeries::Throughput
                    | BuiltinSeries::Latency
                    | BuiltinSeries::Height
                    | BuiltinSeries::Lag
                    | BuiltinSeries::Peers
                    | BuiltinSeries::Cpu
                    | BuiltinSeries::Memory
                    | BuiltinSeries::DataSize => Violation::WrongValue,
                },
                query: match series {
                    BuiltinSeries::Peers => Some(Query::Peers),
                    BuiltinSeries::Round => Some(Query::Round),
                    _ => None,
                },
            },
            Self::Metric(_) => Traits {
                needs_running_nodes: true,
                applies_to_services: true,
                needs_blocks: true,
                is_restored_by_revert: true,
                violation: Violation::WrongValue,
                query: None,
            },
            Self::Counter(Counter::LogLines(_)) => OF_LOGS,
            Self::Counter(Counter::Events(_) | Counter::MissedBlocks(_)) => Traits {
                needs_running_nodes: true,
                applies_to_services: false,
                needs_blocks: true,
                is_restored_by_revert: true,
                violation: Violation::TooSlow,
                query: None,
            },
        }
    }
}
