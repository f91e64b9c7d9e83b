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
        let mut measured = BTreeMap::new();
        // A zombie has no memory.
        for (&group, totals) in groups.iter().filter(|(_, totals)| totals.memory > 0) {
            let millicores = self.millicores(group, totals, now);
            let memory = totals.memory;
            measured.insert(group, ProcessUsage { millicores, memory });
        }
        self.last = Some((now, groups));
        measured
    }

    /// Returns the mean CPU usage of a group since the last measurement; `None` if that did not include the group.
    fn millicores(&self, group: u32, totals: &Totals, now: Instant) -> Option<u64> {
        let (then, before) = self.last.as_ref()?;
        let used = totals.cpu_time.saturating_sub(before.get(&group)?.cpu_time);
        let millicores = (used.as_micros() * 1000).checked_div((now - *then).as_micros())?;
        millicores.try_into().ok()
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
    let mut all = Groups::new();
    for (group, memory, cpu_time) in output.lines().filter_map(parse_ps_line) {
        if groups.contains(&group) {
            let totals = all.entry(group).or_default();
            totals.cpu_time += cpu_time;
            totals.memory += memory;
        }
    }
    all
}

/// Returns the process group ID, the memory in bytes, and the CPU time.
#[cfg(any(test, not(target_os = "linux")))]
fn parse_ps_line(line: &str) -> Option<(u32, u64, Duration)> {
    let mut fields = line.split_whitespace();
    let group = fields.next()?.parse().ok()?;
    let kibibytes: u64 = fields.next()?.parse().ok()?;
    let mut parts = fields.next()?.split(':');
    let seconds = parts.try_fold(0.0, |sum, part| Some(sum * 60.0 + part.parse::<f64>().ok()?))?;
    Some((group, kibibytes * 1024, Duration::try_from_secs_f64(seconds).ok()?))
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
