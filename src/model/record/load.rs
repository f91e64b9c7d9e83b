//! The measurements of a load, and the expectations on them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::histogram::{self, Histogram};
use crate::{Ms, StepId};

/// The shortest period over which a load's rate is compared, in block times. Commits arrive one block at a time.
pub const MIN_BLOCKS: u64 = 5;

/// How many of a load's transactions are looked up per second. Looking up all would cost more than sending them.
pub const SAMPLE_RATE: f64 = 2.0;

/// The number of block times after which a block is assumed to be finalized. Ethereum's mainnet takes up to 96.
pub const FINALITY_BLOCKS: u64 = 128;

/// The totals of a load since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadCounts {
    /// The number of transactions whose request has begun.
    pub sent: u64,
    /// The number of transactions that nodes have accepted.
    pub accepted: u64,
    /// The number of transactions that a node rejected, or that were sent to a node that was down.
    pub refused: u64,
    /// The number of transactions whose request timed out. The node may still have accepted them.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub timed_out: u64,
    /// The number of transactions that did not reach their node because of trialnet or its port-forward.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub undelivered: u64,
    /// The time that trialnet spent on building transactions and handling responses.
    pub busy: Ms,
    /// The latest error since the previous record, with the node's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl LoadCounts {
    /// Returns the number of transactions whose request has timed out or is still in flight.
    #[must_use]
    pub const fn unanswered(&self) -> u64 {
        self.sent
            .saturating_sub(self.accepted)
            .saturating_sub(self.refused)
            .saturating_sub(self.undelivered)
    }
}

/// The transactions in a block that are not known to be successful transactions of a load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockResults {
    /// The number of the load's transactions that failed in the block. They have no latency.
    pub failed: u64,
    /// Whether the block's results could not be read, so that its latencies may include failed transactions.
    pub is_unknown: bool,
    /// The number of transactions whose hash no response to the load named, such as those whose request timed out.
    pub unmatched: u64,
}

/// A stored [`Histogram`] of commit latencies, each rounded to two significant digits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies(Box<[(Ms, u64)]>);

impl Latencies {
    /// Combines several histograms.
    pub fn merge<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut merged = Histogram::default();
        for (latency, count) in parts.into_iter().flat_map(Self::iter) {
            merged.add(latency, count);
        }
        Self(merged.into_buckets())
    }

    /// Returns each distinct latency with its number of transactions, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (Ms, u64)> {
        self.0.iter().copied()
    }

    /// Returns the number of transactions.
    #[must_use]
    pub fn count(&self) -> u64 {
        histogram::count(&self.0)
    }

    /// Returns the number of transactions whose latency is at most `limit`.
    #[must_use]
    pub fn count_up_to(&self, limit: Ms) -> u64 {
        let end = self.0.partition_point(|(latency, _)| *latency <= limit);
        histogram::count(&self.0[..end])
    }

    /// Returns the nearest-rank percentile for `percent` from 1 to 100; `None` without transactions.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> Option<Ms> {
        histogram::percentile(&self.0, percent)
    }
}

impl FromIterator<Ms> for Latencies {
    fn from_iter<I: IntoIterator<Item = Ms>>(latencies: I) -> Self {
        let mut histogram = Histogram::default();
        for Ms(latency) in latencies {
            // The place value of the second digit.
            let unit = 10_u64.pow(latency.max(10).ilog10() - 1);
            histogram.add(Ms(latency.saturating_add(unit / 2) / unit * unit), 1);
        }
        Self(histogram.into_buckets())
    }
}

/// A bound that is given either directly, or relative to the load's fault-free time before the step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Threshold<T> {
    /// The bound itself.
    Absolute(T),
    /// A percentage of the fault-free value.
    Percent(f64),
}

/// What an expectation requires of the transactions of a load.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoadGoal {
    /// At least this many transactions are committed per second.
    Throughput(Threshold<f64>),
    /// This percentile of the latencies, from 1 to 100, is at most the threshold.
    Latency(u64, Threshold<Ms>),
    /// At least this percentage of all transactions that were sent to a node has succeeded.
    Committed(f64),
}

impl LoadGoal {
    /// Returns the shortest period in which the goal can be measured.
    #[must_use]
    pub fn shortest_period(self, block_time: Ms) -> Ms {
        match self {
            Self::Latency(_, Threshold::Absolute(most)) => (block_time * MIN_BLOCKS).max(most * 2),
            Self::Latency(..) | Self::Throughput(_) | Self::Committed(_) => block_time * MIN_BLOCKS,
        }
    }
}

impl fmt::Display for LoadGoal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Threshold::{Absolute, Percent};
        match self {
            Self::Throughput(Absolute(rate)) => write!(f, "at least {rate} committed tx/s"),
            Self::Throughput(Percent(share)) => write!(f, "at least {share}% of the fault-free throughput"),
            Self::Latency(percent, Absolute(time)) => write!(f, "a p{percent} latency of at most {time}"),
            Self::Latency(percent, Percent(share)) => {
                write!(f, "at most {share}% of the fault-free p{percent} latency")
            }
            Self::Committed(share) => write!(f, "at least {share}% of the transactions committed"),
        }
    }
}

crate::keywords! {
    /// Why a load's transactions were committed at less than the offered rate.
    pub enum Limit {
        /// Trialnet could not build or deliver the transactions fast enough.
        Trialnet = "trialnet",
        /// The nodes were starved of CPU.
        HostCpu = "host-cpu",
        /// The nodes rejected transactions, or were down.
        Rejections = "rejections",
        /// The nodes responded too slowly. On Kubernetes, that includes the time in the port-forwards.
        SlowResponses = "slow-responses",
        /// The nodes accepted more transactions than the blocks held.
        Blocks = "blocks",
        /// Transactions failed in their blocks.
        Failures = "failures",
        /// A fault disturbed a stage of a ramp, which therefore says nothing about the chain's capacity.
        Fault = "fault",
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Trialnet => "trialnet",
            Self::HostCpu => "host (CPU)",
            Self::Rejections => "nodes (rejections)",
            Self::SlowResponses => "slow responses",
            Self::Blocks => "chain (blocks)",
            Self::Failures => "chain (failures)",
            Self::Fault => "a fault",
        })
    }
}

/// The performance of a load in a period. Rates are in transactions per second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoadPeriod {
    /// The ID of the load.
    pub load: StepId,
    /// `total`, or `before`, `during` or `after` with the ID of a fault; for a ramp, `stage` with its number.
    pub name: String,
    /// The length of the period.
    pub duration_ms: u64,
    /// The rate that the scenario sets.
    pub offered: f64,
    /// The rate at which trialnet sent transactions.
    pub sent: f64,
    /// The rate at which the nodes accepted them.
    pub accepted: f64,
    /// The rate at which they succeeded in blocks; `None` if the period's blocks or results could not be read.
    pub committed: Option<f64>,
    /// The p50, p95 and p99 of the time from when a transaction was due until its commit; `None` without commits.
    pub latency_ms: Option<[u64; 3]>,
    /// What held the rate down; `None` if the chain kept up.
    pub limit: Option<Limit>,
}

/// The result of a load whose rate rises in stages. [`LoadPeriod`]s describe its stages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RampReport {
    /// The ID of the load.
    pub load: StepId,
    /// The offered transactions per second of the last stage with which the chain kept up; `None` if there is none.
    pub sustained: Option<f64>,
    /// What held the next stage down; `None` if the ramp ended before it found a limit.
    pub limit: Option<Limit>,
}

/// Writes the result like `highest sustained rate 50 tx/s; limit: chain (blocks)`.
impl fmt::Display for RampReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_disturbed = self.limit == Some(Limit::Fault);
        match self.sustained {
            Some(rate) if is_disturbed => return write!(f, "at least {rate} tx/s; a fault disturbed the next stage"),
            None if is_disturbed => return f.write_str("no result; a fault disturbed the first stage"),
            Some(rate) => write!(f, "highest sustained rate {rate} tx/s"),
            None => f.write_str("no rate was sustained"),
        }?;
        match self.limit {
            Some(limit) => write!(f, "; limit: {limit}"),
            None => f.write_str("; no limit was reached"),
        }
    }
}

/// Formats a rate, with a decimal only if it is low.
#[must_use]
pub fn format_rate(rate: f64) -> String {
    format!("{rate:.*}", usize::from(rate < 99.95))
}
