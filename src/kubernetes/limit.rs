//! The time limits of waits for a cluster. In a run, they follow `timeouts.start`.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use trialnet_model::Ms;

/// The longest `timeouts.start` of this process's runs, in milliseconds.
static LONGEST_START: AtomicU64 = AtomicU64::new(0);

/// The least time after which a controller that has not acted counts as absent.
const MIN_CONTROLLER_DELAY: Duration = Duration::from_secs(30);

/// How long a wait may take. Displayed as in "no response within {limit}", with the key that raises it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Limit {
    /// The limit of a command that has no scenario, such as `trialnet ps`, or of a wait that cannot end a run.
    Fixed(Duration),
    /// The `timeouts.start` of a run.
    Start(Duration),
}

impl Limit {
    /// The limit of an API call outside a run, including its retries.
    pub const DEFAULT: Self = Self::Fixed(Duration::from_secs(12));

    /// Gives the commands of the host at least this `timeouts.start` from now on.
    pub(crate) fn extend_commands(start: Ms) {
        LONGEST_START.fetch_max(start.0, Ordering::Relaxed);
    }

    /// Returns the limit of a command of the host, such as `docker ps`: the longest `timeouts.start` of this process's
    /// runs, which share such commands, but at least `usual`.
    pub(crate) fn of_command(usual: Duration) -> Self {
        Self::Start(Duration::from_millis(LONGEST_START.load(Ordering::Relaxed))).at_least(usual)
    }

    /// Returns this limit, or `least` if that is longer.
    pub(crate) fn at_least(self, least: Duration) -> Self {
        if self.duration() < least {
            Self::Fixed(least)
        } else {
            self
        }
    }

    /// Returns the length of the limit.
    #[must_use]
    pub const fn duration(self) -> Duration {
        let (Self::Fixed(duration) | Self::Start(duration)) = self;
        duration
    }

    /// Returns how long a controller of the cluster, such as a provisioner, may take to react at all: a quarter of the
    /// limit, so that the run reports a missing controller well before it times out.
    pub(crate) fn controller_delay(self) -> Duration {
        MIN_CONTROLLER_DELAY.max(self.duration() / 4)
    }
}

impl Default for Limit {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl From<Duration> for Limit {
    fn from(duration: Duration) -> Self {
        Self::Fixed(duration)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Fixed(duration) => write!(f, "{}", Ms::from(duration)),
            Self::Start(duration) => write!(f, "timeouts.start = {}", Ms::from(duration)),
        }
    }
}
