//! Faults on one port of a node. They act on the port's clients, and neither on peers nor on trialnet's own requests.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName};

/// What happens to the TCP connections of a port's clients. The default has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortShape {
    /// Whether no data passes, so that new and open connections stall.
    pub cut: bool,
    /// The added latency in each direction.
    pub latency: Ms,
    /// Uniform jitter, ± around the latency.
    pub jitter: Ms,
}

impl PortShape {
    /// A port that its clients cannot reach.
    pub const CUT: Self = Self {
        cut: true,
        latency: Ms(0),
        jitter: Ms(0),
    };

    /// Returns the effect of two faults on the same port: either cuts it, and their delays add up.
    #[must_use]
    pub fn combine(self, other: Self) -> Self {
        Self {
            cut: self.cut || other.cut,
            latency: self.latency + other.latency,
            jitter: self.jitter + other.jitter,
        }
    }

    /// Returns the least time that the delay adds to a round trip.
    #[must_use]
    pub fn min_round_trip(self) -> Ms {
        self.latency.since(self.jitter) * 2
    }

    /// Returns the most time that the delay adds to a round trip.
    #[must_use]
    pub fn max_round_trip(self) -> Ms {
        (self.latency + self.jitter) * 2
    }
}

/// The shape of each port that has a fault, by node and port name.
pub type PortShapes = BTreeMap<(NodeName, String), PortShape>;

/// Where a client of a port runs. Each place has its own path to the port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientPlace {
    /// On the computer that runs trialnet.
    Host,
    /// In a pod.
    Cluster,
}

impl fmt::Display for ClientPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "on the host",
            Self::Cluster => "in the cluster",
        })
    }
}

/// The result of one connection that a probe has made to a port, as a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortSample {
    /// Where the connection began.
    pub from: ClientPlace,
    /// The time of the connection's first round trip; `None` if there was no response within the probe's timeout.
    pub round_trip: Option<Ms>,
}

impl fmt::Display for PortSample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.round_trip {
            Some(time) => write!(f, "a client {} has a round trip of {time}", self.from),
            None => write!(f, "a client {} gets no response", self.from),
        }
    }
}
