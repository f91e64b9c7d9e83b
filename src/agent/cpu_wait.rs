//! Detects processes that are starved of CPU.
//!
//! The measure is the run-queue delay: the time for which a thread was ready to run, but did not. It is the second
//! field of `/proc/PID/task/TID/schedstat` (`Documentation/scheduler/sched-stats.rst` in Linux), and includes the time
//! for which the thread's cgroup was throttled. Unlike the host's pressure stall information, it stays low for a node
//! that is stuck on a busy host. Without `/proc`, nothing is detected.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use trialnet_model::Ms;

use crate::process_table;

/// The total run-queue delay of each thread, by process group and the thread's directory.
type Delays = BTreeMap<(u32, PathBuf), Duration>;

/// Measures the run-queue delay of process groups between successive calls.
#[derive(Debug, Default)]
pub struct CpuWaitMeter {
    last: Option<(Instant, Delays)>,
}

impl CpuWaitMeter {
    /// Returns those of the process `groups` in which a thread has waited for a CPU for more than half of the time
    /// since the last call, each with the longest wait. The first call returns none.
    pub fn find_starved(&mut self, groups: &[u32]) -> BTreeMap<u32, Ms> {
        self.update(Instant::now(), read_delays(groups))
    }

    fn update(&mut self, now: Instant, delays: Delays) -> BTreeMap<u32, Ms> {
        let mut starved = BTreeMap::new();
        if let Some((then, before)) = &self.last {
            for (thread, total) in &delays {
                let waited = total.saturating_sub(before.get(thread).copied().unwrap_or_default());
                if waited > (now - *then) / 2 {
                    let longest = starved.entry(thread.0).or_default();
                    *longest = Ms::from(waited).max(*longest);
                }
            }
        }
        self.last = Some((now, delays));
        starved
    }
}

fn read_delays(groups: &[u32]) -> Delays {
    let mut delays = Delays::new();
    for pid in process_table::list_pids() {
        let Some(group) = process_table::group_of(pid).filter(|group| groups.contains(group)) else {
            continue;
        };
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let text = std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            if let Some(Ok(nanoseconds)) = text.split(' ').nth(1).map(str::parse) {
                delays.insert((group, thread.path()), Duration::from_nanos(nanoseconds));
            }
        }
    }
    delays
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_that_waited_for_most_of_the_period_counts() {
        let delays = |totals: [u64; 3]| {
            let threads = [(1, "a".into()), (1, "b".into()), (2, "c".into())];
            threads.into_iter().zip(totals.map(Duration::from_millis)).collect()
        };
        let (mut meter, start) = (CpuWaitMeter::default(), Instant::now());
        assert_eq!(meter.update(start, delays([9000, 0, 100])), [].into());
        let starved = meter.update(start + Duration::from_secs(2), delays([9900, 900, 1600]));
        assert_eq!(starved, [(2, Ms(1500))].into());
    }
}
