//! The lease under which faults are held: they end when nobody renews it.

use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::Ms;

/// What whoever renews it is given when it ran out while the machine stood still: more than the time between two renewals.
const ONE_MORE: Duration = Duration::from_secs(3);
/// Who is woken so much too late had no processor, and nor had whoever renews.
const STOOD_STILL: Duration = Duration::from_millis(100);

/// A deadline that is extended by each renewal.
#[derive(Debug, Default)]
pub struct Lease {
    /// When it runs out; `None`: it has, or was never held.
    ends: Option<Instant>,
    /// It ran out while the machine stood still, and was prolonged once.
    prolonged: bool,
}

impl Lease {
    /// Holds it from now on for so long.
    pub fn hold(&mut self, lasts: Ms) {
        self.ends = Some(Instant::now() + lasts.duration());
        self.prolonged = false;
    }

    /// When to ask whether it is over, if it is held.
    pub const fn ends(&self) -> Option<Instant> {
        self.ends
    }

    /// Its time has come: whether the faults are to end.
    pub fn is_over(&mut self) -> bool {
        let late = self.ends.take().is_some_and(|due| due.elapsed() > STOOD_STILL);
        if late && !self.prolonged {
            self.ends = Some(Instant::now() + ONE_MORE);
            self.prolonged = true;
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_machine_that_stood_still_gets_one_more_renewal() {
        let mut lease = Lease::default();
        lease.hold(Ms::secs(10));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(lease.is_over() && lease.ends().is_none());
        for _ in 0..2 {
            lease.hold(Ms::secs(10));
            tokio::time::advance(Duration::from_secs(18)).await;
            assert!(!lease.is_over(), "nobody could renew it");
            assert_eq!(lease.ends(), Some(Instant::now() + ONE_MORE));
        }
        tokio::time::advance(Duration::from_secs(18)).await;
        assert!(lease.is_over(), "once is enough");
    }
}
