//! Decides when a component that has got SIGTERM is killed.

use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::{Ms, StopLimits};

/// How often progress is checked within [`StopLimits::idle`].
const CHECKS_PER_IDLE_LIMIT: u32 = 10;

/// The deadlines of one shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shutdown {
    began: Instant,
    idle_limit: Duration,
    end: Instant,
    last_check: Instant,
    last_progress: Instant,
}

impl Shutdown {
    /// Begins a shutdown now. An `earlier` one continues instead, but ends no later than the new one would.
    pub(super) fn begin(limits: StopLimits, earlier: Option<Self>) -> Self {
        let now = Instant::now();
        let idle_limit = limits.idle.duration();
        let end = now + limits.total.duration();
        match earlier {
            Some(earlier) => Self {
                end: earlier.end.min(end),
                ..earlier
            },
            None => Self {
                began: now,
                idle_limit,
                end,
                last_check: now,
                last_progress: now,
            },
        }
    }

    /// Returns when [`Self::check`] must be called next.
    pub(super) fn next_check(&self) -> Instant {
        if self.last_progress + self.idle_limit >= self.end {
            return self.end;
        }
        (self.last_check + self.idle_limit / CHECKS_PER_IDLE_LIMIT).min(self.end)
    }

    /// Returns why the component must be killed now, if it must, as in `did not exit within 10s after SIGTERM`.
    /// `has_progressed` tells whether it has made progress since it was last asked.
    pub(super) fn check(&mut self, has_progressed: impl FnOnce() -> bool) -> Option<String> {
        let now = Instant::now();
        if now >= self.end {
            return Some(format!(
                "did not exit within {} after SIGTERM",
                Ms::from(self.end - self.began)
            ));
        }
        if now < self.next_check() {
            return None;
        }
        self.last_check = now;
        if has_progressed() {
            self.last_progress = now;
        }
        let is_idle = now - self.last_progress >= self.idle_limit;
        is_idle.then(|| format!("made no progress for {} after SIGTERM", Ms::from(self.idle_limit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which a process is killed that makes progress for `busy` seconds, and the reason.
    async fn kill_time(limits: StopLimits, busy: u64) -> (u64, String) {
        let began = Instant::now();
        let mut shutdown = Shutdown::begin(limits, None);
        loop {
            tokio::time::sleep_until(shutdown.next_check()).await;
            if let Some(reason) = shutdown.check(|| began.elapsed().as_secs() <= busy) {
                return (began.elapsed().as_secs(), reason);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn progress_extends_a_shutdown_up_to_the_total_limit() {
        for (limits, busy, second, reason) in [
            (StopLimits::DEFAULT, 0, 30, "made no progress for 30s after SIGTERM"),
            (StopLimits::DEFAULT, 90, 120, "made no progress for 30s after SIGTERM"),
            (StopLimits::DEFAULT, 1000, 300, "did not exit within 5m after SIGTERM"),
            (
                StopLimits::fixed(Ms::secs(60)),
                0,
                60,
                "did not exit within 1m after SIGTERM",
            ),
        ] {
            assert_eq!(kill_time(limits, busy).await, (second, reason.to_owned()));
        }
    }
}
