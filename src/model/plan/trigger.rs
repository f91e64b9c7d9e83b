//! The events for which a step can wait.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::record::reading::{MetricSelector, Predicate};
use crate::{LogPattern, Ms, NodeName};

/// An event that starts a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trigger {
    /// The event to wait for.
    pub event: TriggerEvent,
    /// The nodes on any of which the event may occur.
    pub nodes: Vec<NodeName>,
    /// How long to wait for the event.
    pub within: Ms,
    /// Whether the step starts after `within` if the event has not occurred. Otherwise it fails.
    pub optional: bool,
}

/// The event of a [`Trigger`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TriggerEvent {
    /// A node has logged a matching line since the last action began.
    Log(LogPattern),
    /// A metric of a node passes this test.
    Metric(MetricSelector, Box<Predicate>),
    /// A node responds, and either reports that it is syncing or is at least two blocks behind the quorum.
    CatchingUp,
    /// The quorum height has not grown for this long.
    Halted(Ms),
    /// A node makes this many calls of `fsync` or `fdatasync`. The last one is held until the step acts.
    Fsync(u64),
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = match &self.nodes[..] {
            [only] => only,
            _ => "a node",
        };
        match &self.event {
            TriggerEvent::Log(pattern) => write!(f, "{node} logs {pattern}"),
            TriggerEvent::Metric(metric, test) => write!(f, "{node} has {metric} {test}"),
            TriggerEvent::CatchingUp => write!(f, "{node} is catching up"),
            TriggerEvent::Halted(time) => write!(f, "the chain has made no block for {time}"),
            TriggerEvent::Fsync(nth) => write!(f, "{node} begins fsync {nth}"),
        }
    }
}
