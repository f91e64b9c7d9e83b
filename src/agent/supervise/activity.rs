//! Detects whether a node that is shutting down still makes progress.
//!
//! A flush changes files, waits for the disk or computes. Log lines and responses do not count, because the other
//! threads of a deadlocked node keep producing them.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use trialnet_host::process_table::Member;

use crate::process::usage::UsageMeter;

/// The CPU usage from which a process group counts as computing, in thousandths of a core. Timers and polls use less.
const BUSY_MILLICORES: u64 = 100;
/// How long the search for a changed file may block the supervisor.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Measures the activity of one component between successive checks.
#[derive(Debug)]
pub(super) struct Activity {
    checked: SystemTime,
    usage: UsageMeter,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self {
            checked: SystemTime::now(),
            usage: UsageMeter::default(),
        }
    }

    /// Returns whether the process `group` of a node with these `volumes` has made progress since the last check.
    pub(super) fn check(&mut self, group: u32, members: &[Member], volumes: &[PathBuf]) -> bool {
        let since = std::mem::replace(&mut self.checked, SystemTime::now());
        let usage = self.usage.measure(&[group]);
        if usage.values().any(|usage| usage.millicores >= Some(BUSY_MILLICORES)) {
            return true;
        }
        if members
            .iter()
            .any(|member| member.group == group && waits_for_disk(member.pid))
        {
            return true;
        }
        volumes.iter().any(|volume| has_changed(volume, since, self.checked))
    }
}

/// Returns whether a thread of a process is in uninterruptible sleep, as during a long `fsync`. Needs `/proc`.
fn waits_for_disk(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
    for thread in threads.flatten() {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows a name in parentheses; see proc_pid_stat(5).
        if stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('D')) {
            return true;
        }
    }
    false
}

/// Returns whether anything in `volume` was modified after `since`, or cannot be ruled out in time. Follows no link.
fn has_changed(volume: &Path, since: SystemTime, now: SystemTime) -> bool {
    let began = Instant::now();
    // An unpacked file may have any time, and one in the future is no sign of progress.
    let period = since..=now + SEARCH_TIMEOUT;
    let mut pending = vec![volume.to_owned()];
    while let Some(path) = pending.pop() {
        if began.elapsed() > SEARCH_TIMEOUT {
            return true;
        }
        // The node may have just deleted the file, which has changed its directory.
        if visit(&path, &mut pending).is_ok_and(|modified| period.contains(&modified)) {
            return true;
        }
    }
    false
}

/// Returns the modification time of `path`, and adds the entries of a directory to `pending`.
fn visit(path: &Path, pending: &mut Vec<PathBuf>) -> io::Result<SystemTime> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_dir() {
        pending.extend(path.read_dir()?.flatten().map(|entry| entry.path()));
    }
    metadata.modified()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_in_the_period_and_in_the_volume_counts() {
        let temp = tempfile::tempdir().unwrap();
        let volume = temp.path().join("volume");
        std::fs::create_dir_all(volume.join("data")).unwrap();
        std::os::unix::fs::symlink(temp.path(), volume.join("link")).unwrap();
        let since = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        for (file, second, expected) in [
            ("outside", 105, false),
            ("volume/data/db", 99, false),
            ("volume/data/db", 105, true),
            ("volume/data/db", 200, false),
        ] {
            let file = std::fs::File::create(temp.path().join(file)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second))
                .unwrap();
            assert_eq!(
                has_changed(&volume, since, since + Duration::from_secs(10)),
                expected,
                "{second}"
            );
        }
    }
}
