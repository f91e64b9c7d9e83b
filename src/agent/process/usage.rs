//! Measures the CPU and memory usage of process groups.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use trialnet_model::record::process::ProcessUsage;

/// The totals of one process group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    /// The CPU time so far, including that of the children that the processes have reaped.
    cpu_time: Duration,
    /// The resident memory in bytes. Pages that several processes share count for each.
    memory: u64,
}

/// The totals by process group ID.
type Groups = BTreeMap<u32, Totals>;

/// Measures process groups between successive calls.
#[derive(Debug, Default)]
pub struct UsageMeter {
    last: Option<(Instant, Groups)>,
}

impl UsageMeter {
    /// Returns the usage of each of the process `groups` that has a running process. Blocks while it reads the process
    /// table.
    pub fn measure(&mut self, groups: &[u32]) -> BTreeMap<u32, ProcessUsage> {
        self.update(Instant::now(), read_totals(groups))
    }

    fn update(&mut self, now: Instant, groups: Groups) -> BTreeMap<u32, ProcessUsage> {
        let millicores = |group: u32, totals: &Totals| {
            let (then, before) = self.last.as_ref()?;
            let used = totals.cpu_time.saturating_sub(before.get(&group)?.cpu_time);
            (used.as_micros() * 1000)
                .checked_div((now - *then).as_micros())?
                .try_into()
                .ok()
        };
        let usage = |(&group, totals): (&u32, &Totals)| {
            let (millicores, memory) = (millicores(group, totals), totals.memory);
            (group, ProcessUsage { millicores, memory })
        };
        // A zombie has no memory.
        let measured = groups
            .iter()
            .filter(|(_, totals)| totals.memory > 0)
            .map(usage)
            .collect();
        self.last = Some((now, groups));
        measured
    }
}

#[cfg(target_os = "linux")]
fn read_totals(groups: &[u32]) -> Groups {
    use procfs::FromRead as _;

    use trialnet_host::process_table::{group_of, list_pids};

    let mut all = Groups::new();
    for pid in list_pids() {
        let Some(group) = group_of(pid).filter(|group| groups.contains(group)) else {
            continue;
        };
        let Ok(stat) = procfs::process::Stat::from_file(format!("/proc/{pid}/stat")) else {
            continue;
        };
        let ticks = (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime);
        let totals = all.entry(group).or_default();
        totals.cpu_time += Duration::from_millis(ticks * 1000 / procfs::ticks_per_second());
        totals.memory += stat.rss * procfs::page_size();
    }
    all
}

#[cfg(not(target_os = "linux"))]
fn read_totals(groups: &[u32]) -> Groups {
    let mut command = std::process::Command::new("ps");
    let output = command
        .args(["-A", "-o", "pgid=", "-o", "rss=", "-o", "time="])
        .output();
    parse_ps(
        &String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()),
        groups,
    )
}

/// Adds up lines with a process group ID, the resident memory in KiB, and the CPU time as `[HOURS:]MINUTES:SECONDS`.
#[cfg(any(test, not(target_os = "linux")))]
fn parse_ps(output: &str, groups: &[u32]) -> Groups {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let (group, kibibytes): (u32, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let mut parts = fields.next()?.split(':');
        let seconds = parts.try_fold(0.0, |sum, part| Some(sum * 60.0 + part.parse::<f64>().ok()?))?;
        Some((group, kibibytes * 1024, Duration::try_from_secs_f64(seconds).ok()?))
    };
    let mut all = Groups::new();
    for (group, memory, cpu_time) in output.lines().filter_map(parse) {
        if groups.contains(&group) {
            let totals = all.entry(group).or_default();
            totals.cpu_time += cpu_time;
            totals.memory += memory;
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_usage_needs_two_measurements_of_the_same_group() {
        let (mut meter, start) = (UsageMeter::default(), Instant::now());
        let mut measure = |second, output| {
            let usage = meter.update(start + Duration::from_secs(second), parse_ps(output, &[7, 8]));
            Vec::from_iter(
                usage
                    .into_iter()
                    .map(|(group, usage)| (group, usage.millicores, usage.memory)),
            )
        };
        assert_eq!(measure(0, "7 1 0:59.50\n7 2 0:00.00\n9 5 0:01.00"), [(7, None, 3072)]);
        assert_eq!(
            measure(2, "7 4 1:00.00\n8 1 0:09.00"),
            [(7, Some(250), 4096), (8, None, 1024)]
        );
        assert_eq!(measure(3, "7 0 1:00.00"), [], "a zombie");
    }

    #[test]
    fn measures_the_own_process_group() {
        let group = trialnet_host::process_table::group_of(std::process::id()).unwrap();
        assert!(UsageMeter::default().measure(&[group])[&group].memory > 1 << 20);
    }
}
