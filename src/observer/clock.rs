//! The clock that timestamps records.

use trialnet_model::Ms;

/// The monotonic clock of a run, in milliseconds since its start. Copies read the same clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: tokio::time::Instant,
}

impl Clock {
    /// Creates a clock that reads zero now.
    #[must_use]
    pub fn start() -> Self {
        Self {
            origin: tokio::time::Instant::now(),
        }
    }

    /// Returns the milliseconds since the start.
    #[must_use]
    pub fn now(&self) -> Ms {
        self.origin.elapsed().into()
    }

    /// Converts `at`, a time since the start of the run, to a tokio instant.
    #[must_use]
    pub fn instant(&self, at: Ms) -> tokio::time::Instant {
        self.origin + at.duration()
    }
}
