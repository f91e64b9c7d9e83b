//! Detects processes that are starved of CPU.
//!
//! The measure is the run-queue delay: the time for which a thread was ready to run, but did not. It is the second
//! field of `/proc/PID/task/TID/schedstat` (`Documentation/scheduler/sched-stats.rst` in Linux), and includes the time
//! for which the thread's cgroup was throttled. Unlike the host's pressure stall information, it stays low for a node
//! that is stuck on a busy host. Without `/proc`, nothing is detected.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use trialnet_host::process_table;
use trialnet_model::record::CpuWait;

/// The total CPU time and run-queue delay of each thread, by process group and the thread's directory.
type Delays = BTreeMap<(u32, PathBuf), (Duration, Duration)>;

/// Measures the run-queue delay of process groups between successive calls.
#[derive(Debug, Default)]
pub struct CpuWaitMeter {
    last: Option<(Instant, Delays)>,
    /// The CPU time of each process group so far, including that of threads that have exited.
    used: BTreeMap<u32, Duration>,
}

impl CpuWaitMeter {
    /// Returns those of the process `groups` in which a thread has waited for a CPU for more than half of the time
    /// since the last call, each with its CPU time. The first call returns none.
    pub fn find_starved(&mut self, groups: &[u32]) -> BTreeMap<u32, CpuWait> {
        self.update(Instant::now(), read_delays(groups))
    }

    fn update(&mut self, now: Instant, delays: Delays) -> BTreeMap<u32, CpuWait> {
        let period = self.last.as_ref().map(|(then, _)| now - *then);
        let before = self.last.take().map(|(_, before)| before).unwrap_or_default();
        let mut groups: BTreeMap<u32, (Duration, Duration)> = BTreeMap::new();
        for (thread, (used, waited)) in &delays {
            let (used_before, waited_before) = before.get(thread).copied().unwrap_or_default();
            let (sum, longest) = groups.entry(thread.0).or_default();
            *sum += used.saturating_sub(used_before);
            let waited = waited.saturating_sub(waited_before);
            if period.is_some_and(|period| waited > period / 2) && !is_deprioritized(thread) {
                *longest = waited.max(*longest);
            }
        }
        self.used.retain(|group, _| groups.contains_key(group));
        let mut starved = BTreeMap::new();
        for (group, (used, waited)) in groups {
            let total = self.used.entry(group).or_default();
            if !waited.is_zero() {
                starved.insert(
                    group,
                    CpuWait {
                        waited: waited.into(),
                        used: used.into(),
                        used_before: (*total).into(),
                    },
                );
            }
            *total += used;
        }
        self.last = Some((now, delays));
        starved
    }
}

/// Whether a thread has a lower priority than the leader of its process group, so that it waits by the node's choice.
fn is_deprioritized((group, directory): &(u32, PathBuf)) -> bool {
    let leader = read_nice(format!("/proc/{group}/stat").into());
    leader.is_some() && read_nice(directory.join("stat")) > leader
}

fn read_nice(stat: PathBuf) -> Option<i32> {
    parse_nice(&std::fs::read_to_string(stat).ok()?)
}

/// Returns field 19 of a `stat` file (`proc_pid_stat(5)`). Field 2 is a name in parentheses, which may have spaces.
fn parse_nice(stat: &str) -> Option<i32> {
    stat.rsplit_once(") ")?.1.split(' ').nth(16)?.parse().ok()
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
            let mut fields = text.split(' ').map(|field| field.parse().map(Duration::from_nanos));
            if let (Some(Ok(used)), Some(Ok(waited))) = (fields.next(), fields.next()) {
                delays.insert((group, thread.path()), (used, waited));
            }
        }
    }
    delays
}

#[cfg(test)]
mod tests {
    use trialnet_model::Ms;

    use super::*;

    #[test]
    fn the_nice_value_follows_the_name() {
        assert_eq!(
            parse_nice("7 (a) b) R 1 7 7 0 -1 64 80 0 0 0 5 6 0 0 39 19 1 0"),
            Some(19)
        );
    }

    #[test]
    fn only_a_thread_that_waited_for_most_of_the_period_counts() {
        let delays = |totals: [u64; 3]| {
            let threads = [(1, "a".into()), (1, "b".into()), (2, "c".into())];
            threads
                .into_iter()
                .zip(totals.map(Duration::from_millis).map(|waited| (waited / 10, waited)))
                .collect()
        };
        let (mut meter, start) = (CpuWaitMeter::default(), Instant::now());
        assert_eq!(meter.update(start, delays([9000, 0, 100])), [].into());
        let starved = meter.update(start + Duration::from_secs(2), delays([9900, 900, 1600]));
        assert_eq!(
            starved,
            [(
                2,
                CpuWait {
                    waited: Ms(1500),
                    used: Ms(150),
                    used_before: Ms(10)
                }
            )]
            .into()
        );
    }
}
