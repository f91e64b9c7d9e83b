//! The clock that timestamps records.

use trialnet_model::Ms;

/// The monotonic clock of a run: milliseconds since its start. A copy reads the same clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: tokio::time::Instant,
}

impl Clock {
    /// Starts now.
    #[must_use]
    pub fn start() -> Self {
        Self {
            origin: tokio::time::Instant::now(),
        }
    }

    /// Milliseconds since the start.
    #[must_use]
    pub fn now(&self) -> Ms {
        self.origin.elapsed().into()
    }

    /// The moment of the runtime's clock at which `at` is reached.
    #[must_use]
    pub fn instant(&self, at: Ms) -> tokio::time::Instant {
        self.origin + at.duration()
    }
}
