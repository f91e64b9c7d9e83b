//! Starts and signals the node processes of the local supervisor.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use nix::sys::signal::Signal;
use tokio::process::Child;
use trialnet_model::crash::ExitLog;

use super::process_table::{self, Member};
use super::protocol::{ComponentDef, NodeDef};

/// A node owned by the local supervisor.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) def: NodeDef,
    /// One entry per component, in definition order.
    pub(super) processes: Vec<Process>,
    pub(super) paused: bool,
    /// Requests that wait for an exit: the request ID and the component index (`None` for the whole node).
    pub(super) exit_waiters: Vec<(u64, Option<usize>)>,
}

/// The process state of a component, across restarts.
#[derive(Debug, Default)]
pub(super) struct Process {
    /// The PID of the latest generation, while it is running.
    pub(super) pid: Option<u32>,
    /// The PID of the latest generation, even after it has exited.
    pub(super) last_pid: Option<u32>,
    pub(super) generation: u32,
    /// Whether its exit was requested.
    pub(super) exit_requested: bool,
    /// Whether it has received SIGTERM and its grace period is running.
    pub(super) in_grace: bool,
    /// The exit code and signal of the group leader, if it has exited during the grace period. The exit is reported
    /// when the node's other processes have exited too.
    pub(super) leader_exit: Option<(Option<i32>, Option<i32>)>,
    /// The byte offset at which this generation's log starts.
    log_from: u64,
}

impl Node {
    pub(super) fn new(def: NodeDef) -> Self {
        let processes = def.components.iter().map(|_| Process::default()).collect();
        Self {
            def,
            processes,
            paused: false,
            exit_waiters: Vec::new(),
        }
    }

    /// Replaces the definition of a node that is down. Components that remain keep their generation counters.
    pub(super) fn redefine(&mut self, def: NodeDef) {
        let before = std::mem::replace(self, Self::new(def));
        let names = before.def.components.into_iter().map(|component| component.name);
        for (name, process) in names.zip(before.processes) {
            if let Some(index) = self.def.components.iter().position(|component| component.name == name) {
                self.processes[index] = process;
            }
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.processes.iter().any(|process| process.pid.is_some())
    }

    /// Signals the process group of every component.
    pub(super) fn signal(&self, signal: Signal) {
        self.signal_selected(None, signal);
    }

    /// Returns whether the selected component is running, or any component if `None`.
    pub(super) fn is_any_running(&self, which: Option<usize>) -> bool {
        self.selected(which).any(|process| process.pid.is_some())
    }

    fn selected(&self, which: Option<usize>) -> impl Iterator<Item = &Process> {
        let is_selected = move |index: usize| which.is_none_or(|which| which == index);
        let processes = self.processes.iter().enumerate();
        processes
            .filter(move |(index, _)| is_selected(*index))
            .map(|(_, process)| process)
    }

    /// Signals the selected component, or all if `None`.
    fn signal_selected(&self, which: Option<usize>, signal: Signal) {
        for pid in self.selected(which).filter_map(|process| process.pid) {
            process_table::signal_group(pid, signal);
        }
    }

    /// The process group IDs of the components that run.
    pub(super) fn groups(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().filter_map(|process| process.pid)
    }

    /// Whether `member` is a process of this node.
    pub(super) fn owns(&self, member: &Member) -> bool {
        member.node.as_ref() == Some(&self.def.name) || self.groups().any(|group| group == member.group)
    }

    /// Starts the grace period: sends one SIGTERM to every process, including those `members` that have left their
    /// group.
    pub(super) fn terminate(&mut self, members: &[Member]) {
        let detached = |member: &&Member| self.owns(member) && self.groups().all(|group| group != member.group);
        // A paused process handles SIGTERM only after SIGCONT.
        for signal in [Signal::SIGTERM, Signal::SIGCONT] {
            self.signal(signal);
            for member in members.iter().filter(detached) {
                process_table::signal(member.pid, signal);
            }
        }
        for process in &mut self.processes {
            process.in_grace = process.pid.is_some();
        }
    }

    /// Sends SIGKILL to all components, or to the one with this index, which also ends a grace period.
    pub(super) fn kill(&mut self, which: Option<usize>) {
        self.signal_selected(which, Signal::SIGKILL);
        for (index, process) in self.processes.iter_mut().enumerate() {
            if which.is_none_or(|which| which == index) {
                process.in_grace = false;
                // The leader's exit code would hide that the rest of the node was killed.
                process.leader_exit = process.leader_exit.map(|_| (None, Some(Signal::SIGKILL as i32)));
            }
        }
    }

    /// Marks the exit of the selected component, or of all if `None`, as requested.
    pub(super) fn expect_exit(&mut self, which: Option<usize>) {
        for (index, process) in self.processes.iter_mut().enumerate() {
            process.exit_requested |= process.pid.is_some() && which.is_none_or(|which| which == index);
        }
    }

    /// Returns whether any component has exited on request.
    pub(super) fn has_exited_on_request(&self) -> bool {
        self.processes
            .iter()
            .any(|process| process.exit_requested && process.pid.is_none())
    }

    /// Returns whether any component was requested to exit but is still running.
    pub(super) fn is_exiting(&self) -> bool {
        self.processes
            .iter()
            .any(|process| process.exit_requested && process.pid.is_some())
    }

    /// Removes and returns the IDs of the requests whose processes have exited.
    pub(super) fn take_completed_requests(&mut self) -> Vec<u64> {
        let awaited = std::mem::take(&mut self.exit_waiters);
        let (left, done) = awaited.into_iter().partition(|(_, which)| self.is_any_running(*which));
        self.exit_waiters = left;
        done.into_iter().map(|(id, _): (u64, _)| id).collect()
    }

    /// Starts the next generation of a component, without waiting for it.
    pub(super) fn spawn(&mut self, index: usize, exe: &Path) -> io::Result<Child> {
        let component = &self.def.components[index];
        let process = &mut self.processes[index];
        let (log, log_from) = open_log(component, process.generation + 1)?;
        let child = tokio::process::Command::from(shim_command(exe, &[], &component.binary, &component.args))
            .env_clear()
            .envs(&component.env)
            .current_dir(&self.def.home)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        process.pid = child.id();
        process.last_pid = process.pid;
        process.generation += 1;
        process.exit_requested = false;
        process.log_from = log_from;
        Ok(child)
    }

    /// Records an exit and kills the rest of the process group, because a surviving child would keep the component's
    /// ports and files open.
    pub(super) fn mark_exited(&mut self, index: usize, pid: u32) {
        process_table::signal_group(pid, Signal::SIGKILL);
        let process = &mut self.processes[index];
        (process.pid, process.in_grace, process.leader_exit) = (None, false, None);
        if !self.is_running() {
            self.paused = false;
        }
    }

    /// Returns the tail of the component's output in this generation.
    pub(super) fn exit_log(&self, index: usize) -> ExitLog {
        // Report the exit even if the log is unreadable.
        ExitLog::from_file(&self.def.components[index].log, self.processes[index].log_from).unwrap_or_default()
    }
}

/// Builds a command that runs `binary` in its own process group and is killed when this process's main thread exits.
/// `exe` and `first` are the command that runs trialnet itself.
pub(super) fn shim_command(exe: &Path, first: &[String], binary: &Path, args: &[String]) -> std::process::Command {
    let mut command = std::process::Command::new(exe);
    command
        .args(first)
        .args(["shim", "--supervisor", &std::process::id().to_string(), "--"])
        .arg(binary)
        .args(args)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// Returns the exit code and the terminating signal.
pub(super) fn code_and_signal(status: ExitStatus) -> (Option<i32>, Option<i32>) {
    use std::os::unix::process::ExitStatusExt;
    (status.code(), status.signal())
}

/// Opens the log and appends a generation marker. The process writes to the file directly, so there is no pipe to drain
/// and no output is lost in a crash.
fn open_log(component: &ComponentDef, generation: u32) -> io::Result<(File, u64)> {
    let mut log = OpenOptions::new()
        .create(true)
        .append(true)
        .read(true)
        .open(&component.log)?;
    let length = log.seek(SeekFrom::End(0))?;
    let mut last = [b'\n'];
    if length > 0 {
        log.read_exact_at(&mut last, length - 1)?;
    }
    let newline = if last == [b'\n'] { "" } else { "\n" };
    let ComponentDef { name, version, .. } = component;
    writeln!(log, "{newline}{}", marker(name, version, generation))?;
    let begins = log.seek(SeekFrom::End(0))?;
    Ok((log, begins))
}

/// Returns the line that precedes each generation's output.
pub(super) fn marker(component: &str, version: &str, generation: u32) -> String {
    format!("=== trialnet: {component} {version}, generation {generation} ===")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component(name: &str, log: &Path) -> ComponentDef {
        ComponentDef {
            name: name.to_owned(),
            version: "1.0".to_owned(),
            binary: "p".into(),
            args: Vec::new(),
            env: std::collections::BTreeMap::default(),
            log: log.to_path_buf(),
        }
    }

    #[test]
    fn generations_survive_redefinition() {
        let def = |names: &[&str]| NodeDef {
            name: "n".to_owned(),
            home: "/h".into(),
            data: None,
            components: names.iter().map(|name| component(name, Path::new("/l"))).collect(),
        };
        let mut node = Node::new(def(&["app", "core"]));
        node.processes[1].generation = 3;
        node.redefine(def(&["core", "sidecar", "more"]));
        let generations: Vec<_> = node.processes.iter().map(|process| process.generation).collect();
        assert_eq!(generations, [3, 0, 0]);
    }

    #[test]
    fn each_generation_is_marked_and_has_its_own_tail() {
        let dir = tempfile::tempdir().unwrap();
        let component = component("node", &dir.path().join("log"));
        let (mut log, first) = open_log(&component, 1).unwrap();
        write!(log, "old\nunfinished").unwrap();
        assert_eq!(
            ExitLog::from_file(&component.log, first).unwrap().tail(),
            ["old", "unfinished"]
        );
        let (mut log, second) = open_log(&component, 2).unwrap();
        for n in 0..30 {
            writeln!(log, "line {n}").unwrap();
        }
        let lines = ExitLog::from_file(&component.log, second).unwrap().tail();
        assert_eq!(lines.len(), 20);
        assert_eq!(lines[0], "line 10");
        let whole = std::fs::read_to_string(&component.log).unwrap();
        assert!(
            whole.contains("unfinished\n=== trialnet: node 1.0, generation 2 ===\nline 0\n"),
            "{whole}"
        );
    }
}
