//! Reads the OS process table: process states, and the processes that belong to a run.

use std::fmt::Display;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use trialnet_model::NodeName;
use trialnet_model::record::process::ExecutionState;

use crate::{COMMAND_VARIABLE, NODE_VARIABLE, RUN_VARIABLE};

/// The run state and start time of a process, as the operating system reports them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStatus {
    /// Whether the process is running, paused or gone.
    pub run: ExecutionState,
    /// The start time in an OS-specific unit. Distinguishes the process from a later one with the same PID.
    pub start: u64,
}

/// A PID and a start time, which together identify a process even if the PID is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ProcessId {
    /// The number by which the kernel identifies the process.
    pub pid: u32,
    /// The process's start time in an OS-specific unit; see [`ProcessStatus::start`].
    pub start: u64,
}

impl ProcessId {
    /// Identifies the process that currently has this PID; `None` if there is none.
    #[must_use]
    pub fn from_pid(pid: u32) -> Option<Self> {
        let start = process_status(pid)?.start;
        Some(Self { pid, start })
    }

    /// Identifies a child process that was just started. If it has already exited, [`Self::is_alive`] is `false`.
    #[must_use]
    pub fn of_child(pid: u32) -> Self {
        Self::from_pid(pid).unwrap_or(Self { pid, start: 0 })
    }

    /// Returns whether this process is still running or paused.
    #[must_use]
    pub fn is_alive(self) -> bool {
        self.state() != ExecutionState::Gone
    }

    /// Returns the state of this process; [`ExecutionState::Gone`] if its PID was reused.
    #[must_use]
    pub fn state(self) -> ExecutionState {
        match process_status(self.pid) {
            Some(status) if status.start == self.start => status.run,
            _ => ExecutionState::Gone,
        }
    }
}

/// Returns the status of a process. A zombie is [`ExecutionState::Gone`].
#[cfg(target_os = "linux")]
#[must_use]
pub fn process_status(pid: u32) -> Option<ProcessStatus> {
    read_stat(pid).map(|stat| stat.status)
}

/// The fields of `/proc/<pid>/stat` that trialnet uses.
#[derive(Debug)]
pub struct Stat {
    /// Whether the process runs, is stopped or has exited.
    pub status: ProcessStatus,
    /// The PID of the parent process.
    pub parent: u32,
    /// The ID of the process group that the process is in.
    pub group: u32,
}

/// Reads the `stat` file of a PID or of `self`; `None` if the process has vanished or is unreadable.
#[cfg(target_os = "linux")]
pub fn read_stat(process: impl Display) -> Option<Stat> {
    use procfs::FromRead as _;
    // `procfs::process::Process` would also open the directory, which doubles the descriptors that a scan opens.
    let stat = procfs::process::Stat::from_file(format!("/proc/{process}/stat")).ok()?;
    Some(Stat {
        status: ProcessStatus {
            run: run_state(stat.state),
            start: stat.starttime,
        },
        parent: stat.ppid.try_into().ok()?,
        group: stat.pgrp.try_into().ok()?,
    })
}

/// Returns `None`, because only Linux has that file.
#[cfg(not(target_os = "linux"))]
pub fn read_stat(_process: impl Display) -> Option<Stat> {
    None
}

/// Lists all readable processes by PID, zombies included. Empty on a system without `/proc`.
pub fn list_processes() -> impl Iterator<Item = (u32, Stat)> {
    list_pids().filter_map(|pid| Some((pid, read_stat(pid)?)))
}

/// Lists the PIDs of all processes. Empty on a system without `/proc`.
pub fn list_pids() -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// Returns the PIDs of all live descendants of process `root`. Empty on a system without `/proc`.
///
/// If `root` is a subreaper (see prctl(2)) or PID 1, this includes descendants whose parents have exited.
#[must_use]
pub fn descendants(root: u32) -> Vec<u32> {
    let live = list_processes().filter(|(_, stat)| stat.status.run != ExecutionState::Gone);
    let parents: Vec<_> = live.map(|(pid, stat)| (pid, stat.parent)).collect();
    collect_descendants(root, &parents)
}

/// Returns the descendants of `root`, given (PID, parent PID) pairs.
fn collect_descendants(root: u32, parents: &[(u32, u32)]) -> Vec<u32> {
    let mut found = Vec::new();
    let mut next = vec![root];
    while let Some(of) = next.pop() {
        for &(pid, _) in parents.iter().filter(|&&(_, parent)| parent == of) {
            found.push(pid);
            next.push(pid);
        }
    }
    found
}

/// Returns the status of a process using `ps`, which is portable across Unix systems.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn process_status(pid: u32) -> Option<ProcessStatus> {
    let output = std::process::Command::new("ps")
        .args(["-o", "stat=", "-o", "lstart=", "-p", &pid.to_string()])
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let (state, started) = text.trim().split_once(' ')?;
    // Only ever compared for equality.
    let start = started
        .bytes()
        .fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
    Some(ProcessStatus {
        run: run_state(state.chars().next()?),
        start,
    })
}

fn run_state(state: char) -> ExecutionState {
    match state {
        'T' | 't' => ExecutionState::Paused,
        'Z' | 'X' | 'x' => ExecutionState::Gone,
        _ => ExecutionState::Running,
    }
}

/// Returns the PIDs of all other live processes that have the run ID in their environment. Empty on a system without
/// `/proc`.
#[must_use]
pub fn pids_of_run(run: &str) -> Vec<u32> {
    let others = list_pids().filter(|&pid| pid != std::process::id());
    others.filter(|&pid| is_in_run(pid, run)).collect()
}

/// Returns whether the environment of process `pid` marks it as part of `run`.
#[must_use]
pub fn is_in_run(pid: u32, run: &str) -> bool {
    environment_in_run(pid, run).is_some()
}

/// Returns the NUL-separated environment of a process; `None` unless its [`RUN_VARIABLE`] is `run`.
fn environment_in_run(pid: u32, run: &str) -> Option<String> {
    // The environment of an exited process, a zombie or another user's process is unreadable or empty.
    let environment = String::from_utf8_lossy(&std::fs::read(format!("/proc/{pid}/environ")).ok()?).into_owned();
    (variable(&environment, RUN_VARIABLE) == Some(run)).then_some(environment)
}

fn variable<'a>(environment: &'a str, name: &str) -> Option<&'a str> {
    let mut entries = environment.split('\0');
    entries.find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the node name in the environment of process `pid`; `None` if the process is not part of a node of `run`.
fn node_of(pid: u32, run: &str) -> Option<NodeName> {
    variable(&environment_in_run(pid, run)?, NODE_VARIABLE).map(NodeName::from)
}

/// Returns the node of `run` of which the process `pid` is a part, or in which it runs as a command.
#[must_use]
pub fn node_or_command_of(pid: u32, run: &str) -> Option<NodeName> {
    let environment = environment_in_run(pid, run)?;
    let node = variable(&environment, NODE_VARIABLE).or_else(|| variable(&environment, COMMAND_VARIABLE));
    node.map(NodeName::from)
}

/// A live process that belongs to one of a run's nodes, as found in the process table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The PID by which the process can be signalled.
    pub pid: u32,
    /// The ID of the process group that the process is in.
    pub group: u32,
    /// The node name in the process's environment; `None` if the process has cleared its environment.
    pub node: Option<NodeName>,
}

/// Lists the live processes that are in one of the process `groups`, or whose environment names a node of the run.
/// Empty on a system without `/proc`.
#[must_use]
pub fn members(run: &str, groups: &[u32]) -> Vec<Member> {
    let mut members = Vec::new();
    for pid in list_pids() {
        let Some(group) = group_of(pid) else { continue };
        let node = node_of(pid, run);
        // A zombie has no environment, so a process that names a node is alive.
        if node.is_some()
            || groups.contains(&group) && read_stat(pid).is_some_and(|stat| stat.status.run != ExecutionState::Gone)
        {
            members.push(Member { pid, group, node });
        }
    }
    members
}

/// The process group ID of a process; `None` if the process does not exist.
#[must_use]
pub fn group_of(pid: u32) -> Option<u32> {
    let group = nix::unistd::getpgid(Some(checked_pid(pid)?)).ok()?;
    Some(group.as_raw().cast_unsigned())
}

/// Kills all processes of a run and blocks for up to `timeout` until they have exited. Returns the survivors.
#[must_use]
pub fn kill_run(run: &str, timeout: Duration) -> Vec<u32> {
    let deadline = Instant::now() + timeout;
    loop {
        let left = pids_of_run(run);
        if left.is_empty() || Instant::now() >= deadline {
            return left;
        }
        for &pid in &left {
            signal(pid, Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Sends a signal to a process, ignoring errors.
pub fn signal(pid: u32, signal: Signal) {
    if let Some(pid) = checked_pid(pid) {
        // It fails only if the process has exited or belongs to another user; the process table shows both.
        let _: Result<(), nix::Error> = kill(pid, signal);
    }
}

/// Sends a signal to a process group, ignoring errors.
pub fn signal_group(leader: u32, signal: Signal) {
    if let Some(pid) = checked_pid(leader) {
        let _: Result<(), nix::Error> = nix::sys::signal::killpg(pid, signal);
    }
}

/// Converts a PID for kill(2). Returns `None` for 0 and 1, which could address the caller's own group or every process.
fn checked_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().filter(|&pid| pid > 1).map(Pid::from_raw)
}

/// Returns whether every thread of a process is stopped or has exited. Always `true` on a system without `/proc`.
#[must_use]
pub fn are_threads_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    // The state follows the command name, which is in parentheses.
    stats.all(|stat| (stat.rsplit_once(") ")).is_some_and(|(_, rest)| rest.starts_with(['T', 't', 'Z', 'X'])))
}

/// Returns the inode numbers of the sockets that a process has open; empty if the process has exited.
pub fn socket_inodes(pid: u32) -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    entries.flatten().filter_map(|entry| {
        let target = std::fs::read_link(entry.path()).ok()?;
        let inode = target.to_str()?.strip_circumfix("socket:[", ']')?;
        inode.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn stat_with_an_odd_name_is_read() {
        let read = || {
            std::fs::write("/proc/thread-self/comm", b"a) b (c) T \xff").unwrap();
            read_stat("thread-self").unwrap()
        };
        let stat = std::thread::spawn(read).join().unwrap();
        assert_eq!(stat.status.run, ExecutionState::Running);
        assert_eq!(stat.parent, std::os::unix::process::parent_id());
        assert_eq!(stat.group, nix::unistd::getpgrp().as_raw().cast_unsigned());
        assert!(read_stat(u32::MAX).is_none());
    }

    #[test]
    fn liveness_requires_a_matching_start_time() {
        let me = ProcessId::from_pid(std::process::id()).unwrap();
        assert!(me.is_alive());
        assert!(
            !ProcessId {
                start: me.start.wrapping_add(1),
                ..me
            }
            .is_alive()
        );
    }

    #[test]
    fn descendants_include_all_depths_and_no_other_processes() {
        let mut found = collect_descendants(7, &[(8, 7), (9, 8), (10, 9), (11, 1), (7, 1), (12, 11)]);
        found.sort_unstable();
        assert_eq!(found, [8, 9, 10]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_child_of_a_child_descends_from_this_process() {
        let mut child = std::process::Command::new("sh")
            .args(["-c", "sleep 60 & echo $!; wait"])
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut line).unwrap();
        let grandchild = line.trim().parse().unwrap();
        let all = descendants(std::process::id());
        assert!(all.contains(&child.id()) && all.contains(&grandchild), "{all:?}");
        signal(grandchild, Signal::SIGKILL);
        child.wait().unwrap();
        assert!(!descendants(std::process::id()).contains(&child.id()));
    }

    #[test]
    fn dangerous_ids_are_never_signalled() {
        assert_eq!(checked_pid(0), None);
        assert_eq!(checked_pid(1), None);
        assert_eq!(checked_pid(u32::MAX), None);
    }
}
