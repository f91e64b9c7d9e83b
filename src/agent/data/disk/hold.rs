//! Holds a node's Nth sync, so that a fault hits the node at exactly that point.

use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use trialnet_model::Ms;
use trialnet_model::fault::disk::MAX_SYNC_HOLD;
use trialnet_model::sync::lock;

/// The interval at which a held operation checks for its release, and for the death of its thread.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The state of a hold, and when it expires.
#[derive(Default)]
pub(super) struct SyncHold(Mutex<Option<(Phase, Instant)>>);

enum Phase {
    /// This many syncs may still complete.
    Counting(u64),
    /// The sync of the file with this name is held.
    Holding(String),
}

impl SyncHold {
    /// Holds the `nth` sync from now, if it begins `within` this time.
    pub(super) fn arm(&self, nth: u64, within: Ms) {
        *lock(&self.0) = Some((
            Phase::Counting(nth.saturating_sub(1)),
            Instant::now() + within.duration(),
        ));
    }

    pub(super) fn release(&self) {
        *lock(&self.0) = None;
    }

    pub(super) fn held_file(&self) -> Option<String> {
        match &*lock(&self.0) {
            Some((Phase::Holding(file), until)) if Instant::now() < *until => Some(file.clone()),
            _ => None,
        }
    }

    /// Counts a sync of the node, and begins the hold if it is the awaited one.
    pub(super) fn count_sync(&self, file_name: impl FnOnce() -> String) {
        let mut state = lock(&self.0);
        match &mut *state {
            Some((Phase::Counting(0), until)) if Instant::now() < *until => {
                *state = Some((Phase::Holding(file_name()), Instant::now() + MAX_SYNC_HOLD.duration()));
            }
            Some((Phase::Counting(remaining), _)) => *remaining = remaining.saturating_sub(1),
            _ => {}
        }
    }

    /// Blocks an operation of the thread with this ID while a sync is held.
    ///
    /// # Errors
    /// As [`fail_if_killed`].
    pub(super) fn wait_for_release(&self, thread: u32) -> io::Result<()> {
        // A write from the page cache has no thread, and a process cannot exit before it completes.
        while thread != 0 && self.held_file().is_some() {
            std::thread::sleep(POLL_INTERVAL);
            fail_if_killed(thread)?;
        }
        Ok(())
    }
}

/// Fails with `EINTR` if a thread has been killed. The kernel lets it exit only after the reply to its request.
pub(super) fn fail_if_killed(thread: u32) -> io::Result<()> {
    if is_killed(thread) {
        return Err(nix::Error::EINTR.into());
    }
    Ok(())
}

/// Returns whether SIGKILL is pending for a thread. proc_pid_status(5) describes the masks.
fn is_killed(thread: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{thread}/status")).unwrap_or_default();
    status
        .lines()
        .filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")))
        .filter_map(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .any(|mask| mask & 1 << (nix::libc::SIGKILL - 1) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_only_the_nth_sync_until_its_release() {
        let hold = SyncHold::default();
        hold.arm(2, Ms::secs(600));
        hold.count_sync(|| "first".into());
        assert_eq!(hold.held_file(), None);
        hold.count_sync(|| "second".into());
        hold.count_sync(|| "third".into());
        assert_eq!(hold.held_file().as_deref(), Some("second"));
        hold.release();
        hold.wait_for_release(std::process::id()).unwrap();
    }

    #[test]
    fn a_sync_after_the_timeout_is_not_held() {
        let hold = SyncHold::default();
        hold.arm(1, Ms(0));
        hold.count_sync(|| "late".into());
        assert_eq!(hold.held_file(), None);
    }
}
