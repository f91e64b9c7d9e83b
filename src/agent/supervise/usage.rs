//! Measures a process's resource usage with proc_pid_stat(5), proc_pid_task(5), proc_pid_status(5) and statvfs(3).

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use trialnet_model::Ms;
use trialnet_model::process::{RunState, StressUsage};
use trialnet_model::volume::Writable;

use crate::process_table::{ProcessId, stat_fields};

/// The sampling window.
const SAMPLE_WINDOW: Duration = Duration::from_millis(300);
/// The length of a clock tick in milliseconds. `USER_HZ` is 100 for all processes.
const TICK: u64 = 10;

/// Samples a process's usage over a short window; `None` if it is not running at the end.
pub(crate) async fn measure(proc: ProcessId) -> Option<StressUsage> {
    let begun = Instant::now();
    let (busy, before) = (runnable_threads(proc.pid), ticks(proc.pid)?);
    tokio::time::sleep(SAMPLE_WINDOW).await;
    let (busy, after) = (busy.min(self::runnable_threads(proc.pid)), ticks(proc.pid)?);
    let took = begun.elapsed();
    let memory = anonymous_memory(&read(proc.pid, "status")?)?;
    let full = disk_usage_percent(Path::new(&format!("/proc/{}/cwd", proc.pid)));
    // Check last, to be sure that the PID was not reused during the sample.
    (proc.state() == RunState::Running).then_some(StressUsage {
        busy,
        used: Ms(after.saturating_sub(before) * TICK),
        took: took.into(),
        memory,
        full,
    })
}

/// Returns the usage of a directory's file system in percent, rounded down.
fn disk_usage_percent(dir: &Path) -> u8 {
    let Ok(stats) = nix::sys::statvfs::statvfs(dir) else {
        return 0;
    };
    let used = stats.blocks().saturating_sub(stats.blocks_available());
    u8::try_from(used * 100 / stats.blocks().max(1)).unwrap_or(100)
}

/// Checks whether a directory is writable, from its mount flags and by creating a file in it.
///
/// # Errors
/// If statvfs fails or the test file cannot be removed.
pub(super) fn check_writable(dir: &Path) -> io::Result<Writable> {
    let mount = nix::sys::statvfs::statvfs(dir)?;
    let name = dir.join(format!(".trialnet-probe-{}", std::process::id()));
    let refused = match fs_err::OpenOptions::new().write(true).create_new(true).open(&name) {
        Ok(_created) => {
            fs_err::remove_file(&name)?;
            None
        }
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Some("Read-only file system".to_owned()),
        Err(error) => Some(error.to_string()),
    };
    Ok(Writable {
        read_only: mount.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY),
        write_error: refused,
    })
}

fn read(pid: u32, file: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok()
}

/// Returns the number of running or runnable threads.
fn runnable_threads(pid: u32) -> u32 {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else {
        return 0;
    };
    let state = |thread: &Path| {
        let stat = std::fs::read_to_string(thread.join("stat")).ok()?;
        stat_fields(&stat)?.next()?.bytes().next()
    };
    let states = threads.filter_map(|thread| state(&thread.ok()?.path()));
    u32::try_from(states.filter(|state| *state == b'R').count()).unwrap_or(u32::MAX)
}

/// Returns the CPU time of all threads in ticks: `stat` fields 14 and 15.
fn ticks(pid: u32) -> Option<u64> {
    parse_ticks(&read(pid, "stat")?)
}

fn parse_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat_fields(stat)?.skip(11).map(str::parse::<u64>);
    Some(fields.next()?.ok()? + fields.next()?.ok()?)
}

/// Returns the anonymous memory in bytes, resident or swapped. File mappings are excluded because they are shared and
/// vary.
fn anonymous_memory(status: &str) -> Option<u64> {
    let kib = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix(" kB")?.parse::<u64>().ok()
    };
    Some((kib("RssAnon:")? + kib("VmSwap:").unwrap_or(0)) * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_and_status_files_are_parsed() {
        let stat = "7 (a) b) R 1 7 7 0 -1 4194304 90 0 0 0 250 17 0 0 20 0 3 0 5 0 0";
        assert_eq!(parse_ticks(stat), Some(267));
        assert_eq!(stat_fields(stat).and_then(|mut fields| fields.next()), Some("R"));
        let status = "Name:\tx\nRssAnon:\t    2048 kB\nVmSwap:\t       4 kB\n";
        assert_eq!(anonymous_memory(status), Some(2052 * 1024));
        assert_eq!(anonymous_memory("Name:\tx\nRssAnon:\t 1 kB\n"), Some(1024));
        assert_eq!(anonymous_memory("Name:\tx\n"), None);
    }

    #[tokio::test]
    async fn only_a_live_process_is_measured() {
        let me = ProcessId::from_pid(std::process::id()).unwrap();
        let usage = measure(me).await.unwrap();
        assert!(usage.memory > 0 && usage.took >= Ms::from(SAMPLE_WINDOW), "{usage:?}");
        assert_eq!(
            measure(ProcessId {
                start: me.start + 1,
                ..me
            })
            .await,
            None
        );
    }
}
