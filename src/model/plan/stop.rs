//! How long a node has between SIGTERM and SIGKILL.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Ms, Timeouts};

/// The time between SIGTERM and SIGKILL for a node whose data is deleted afterwards, unless `timeouts.stop` is set. No
/// default is shorter, and estimates assume that a shutdown takes this long.
pub const STOP_GRACE: Ms = Ms::secs(10);

/// The limits of a shutdown. The process gets SIGKILL at the first one that it reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopLimits {
    /// How long the process may go without changing its files, waiting for its disk or computing.
    pub idle: Ms,
    /// How long the whole shutdown may take.
    pub total: Ms,
}

impl StopLimits {
    /// The limits without `timeouts.stop`. An idle process gets the default grace period of Kubernetes.
    pub const DEFAULT: Self = Self {
        idle: Ms::secs(30),
        total: Ms::secs(300),
    };

    /// Returns the limits that give a process `time`, whatever it does.
    #[must_use]
    pub const fn fixed(time: Ms) -> Self {
        Self {
            idle: time,
            total: time,
        }
    }
}

/// Writes `10s`, or `30s without progress, or 5m in total`.
impl fmt::Display for StopLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.idle >= self.total {
            return self.total.fmt(f);
        }
        write!(f, "{} without progress, or {} in total", self.idle, self.total)
    }
}

impl Timeouts {
    /// Returns the limits for stopping a node whose data is used again.
    #[must_use]
    pub fn stop_limits(&self) -> StopLimits {
        self.stop.map_or(StopLimits::DEFAULT, StopLimits::fixed)
    }

    /// Returns the limits for stopping a node whose data is deleted afterwards.
    #[must_use]
    pub fn discard_limits(&self) -> StopLimits {
        StopLimits::fixed(self.stop.unwrap_or(STOP_GRACE))
    }
}
