//! Tracks the injections, reverts and restarts that are in progress.

use tokio::sync::watch;

/// Counts injections, reverts and restarts, so that a recheck of a fault can tell whether one ran at the same time.
/// Clones share the counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes(watch::Sender<Count>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Count {
    begun: u64,
    ended: u64,
}

impl Changes {
    /// Marks an injection or a revert as in progress until the returned guard is dropped.
    pub(super) fn begin(&self) -> Change {
        self.0.send_modify(|count| count.begun += 1);
        Change(self.clone())
    }

    /// Returns the number of injections, reverts and restarts that have begun.
    pub(super) fn begun(&self) -> u64 {
        self.0.borrow().begun
    }

    /// Returns the number of injections, reverts and restarts so far; `None` while one is in progress.
    pub(super) fn stable_count(&self) -> Option<u64> {
        let count = *self.0.borrow();
        (count.begun == count.ended).then_some(count.begun)
    }

    /// Waits until no injection, revert or restart is in progress.
    pub(crate) async fn wait_until_idle(&self) {
        // `self` holds the sender, so the wait cannot fail.
        drop(self.0.subscribe().wait_for(|count| count.begun == count.ended).await);
    }
}

/// Marks an injection or a revert as in progress until it is dropped.
#[derive(Debug)]
pub(super) struct Change(Changes);

impl Drop for Change {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| count.ended += 1);
    }
}
