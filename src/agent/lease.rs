//! The fault lease: faults are reverted unless it is renewed in time.

use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::Ms;

/// The time added to a lease that expired while the host was overloaded or suspended, so that trialnet's next renewal
/// can still arrive.
const STALL_EXTENSION: Duration = Duration::from_secs(3);
/// If the lease's expiry timer fires more than this long after its deadline, the host is assumed to have stalled, which
/// would also have delayed trialnet's renewals.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);

/// The deadline at which active faults are reverted. Each renewal postpones it.
#[derive(Debug, Default)]
pub struct Lease {
    /// The expiry time; `None` if the lease has expired or was never acquired.
    deadline: Option<Instant>,
    /// Whether the lease was extended because its expiry timer fired late. That happens at most once between renewals.
    extended: bool,
}

impl Lease {
    /// Acquires or renews the lease for the given duration.
    pub fn renew(&mut self, duration: Ms) {
        self.deadline = Some(Instant::now() + duration.duration());
        self.extended = false;
    }

    /// Returns when the lease expires; `None` if it has expired or was never acquired.
    pub const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Resolves when the lease expires. Never resolves if the lease has no deadline. Cancel safe.
    pub async fn expired(&mut self) {
        while let Some(deadline) = self.deadline {
            tokio::time::sleep_until(deadline).await;
            if self.try_expire() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Expires the lease, whose deadline has passed, and returns `true`. If the call comes late because the host
    /// stalled, extends the lease instead and returns `false`, at most once between renewals.
    pub fn try_expire(&mut self) -> bool {
        let late = self.deadline.take().is_some_and(|due| due.elapsed() > STALL_THRESHOLD);
        if late && !self.extended {
            self.deadline = Some(Instant::now() + STALL_EXTENSION);
            self.extended = true;
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lease_is_extended_once_after_a_stall() {
        let mut lease = Lease::default();
        lease.renew(Ms::secs(10));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(lease.try_expire() && lease.deadline().is_none());
        for _ in 0..2 {
            lease.renew(Ms::secs(10));
            tokio::time::advance(Duration::from_secs(18)).await;
            assert!(!lease.try_expire(), "the lease could not be renewed during the stall");
            assert_eq!(lease.deadline(), Some(Instant::now() + STALL_EXTENSION));
        }
        tokio::time::advance(Duration::from_secs(18)).await;
        assert!(lease.try_expire(), "the lease is extended only once");
    }
}
