//! Measures a stressor's usage of CPU, memory and disk space (Linux).

use std::path::Path;
use std::time::{Duration, Instant};

use procfs::process::Process;
use trialnet_host::process_table::ProcessId;
use trialnet_model::Ms;
use trialnet_model::record::process::{ExecutionState, StressUsage};

/// The time over which a process's CPU usage is measured.
const SAMPLE_WINDOW: Duration = Duration::from_millis(300);
/// The length in milliseconds of the clock tick in which `/proc` reports CPU time (`USER_HZ` is 100).
const TICK: u64 = 10;

/// Measures a process's CPU and memory usage, and how full the file system of its working directory is. Takes
/// [`SAMPLE_WINDOW`], and returns `None` if the process is not running at the end.
pub(crate) async fn measure(id: ProcessId) -> Option<StressUsage> {
    let process = Process::new(id.pid.try_into().ok()?).ok()?;
    let start = Instant::now();
    let busy = runnable_threads(&process);
    let before = ticks(&process)?;
    tokio::time::sleep(SAMPLE_WINDOW).await;
    let busy = busy.min(runnable_threads(&process));
    let after = ticks(&process)?;
    let took = start.elapsed();
    let memory = anonymous_memory(&process)?;
    let full = disk_usage_percent(Path::new(&format!("/proc/{}/cwd", id.pid)));
    // Check last, to be sure that the PID was not reused during the sample.
    (id.state() == ExecutionState::Running).then_some(StressUsage {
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

/// Returns the number of running or runnable threads.
fn runnable_threads(process: &Process) -> u32 {
    let threads = process.tasks().into_iter().flatten().flatten();
    let runnable = threads.filter(|thread| thread.stat().is_ok_and(|stat| stat.state == 'R'));
    u32::try_from(runnable.count()).unwrap_or(u32::MAX)
}

/// Returns the CPU time that all threads of a process have used, in clock ticks of [`TICK`] milliseconds.
fn ticks(process: &Process) -> Option<u64> {
    process.stat().ok().map(|stat| stat.utime + stat.stime)
}

/// Returns a process's anonymous memory in bytes, resident or swapped. Mapped files, which may be shared, do not count.
fn anonymous_memory(process: &Process) -> Option<u64> {
    let status = process.status().ok()?;
    Some((status.rssanon? + status.vmswap.unwrap_or(0)) * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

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
