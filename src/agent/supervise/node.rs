//! The processes of one supervised node: their state, and the signals that change it.
//!
//! Each component's process leads its own process group. A process of the node that has left these groups is
//! *detached*; it is found in the process table and signalled individually.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use trialnet_host::process_table::{self, Member, ProcessId};
use trialnet_logs::crash::ExitLog;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::record::NodeEvent;
use trialnet_model::record::process::START_MARKER;
use trialnet_model::{Ms, StopLimits};

use super::activity::Activity;
use super::protocol::{ComponentDef, NodeDef};
use super::shutdown::Shutdown;
use super::supervisor::Platform;
use crate::process::pipelines::find_filters;
use crate::wire::Responder;

/// How long to wait for processes to exit after SIGKILL.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// How a process ended. Neither field is set if that is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Exit {
    pub(super) code: Option<i32>,
    pub(super) signal: Option<i32>,
}

impl Exit {
    pub(super) const KILLED: Self = Self {
        code: None,
        signal: Some(Signal::SIGKILL as i32),
    };

    /// Whether SIGTERM has terminated the process, or has interrupted the `wait` of a shell.
    fn is_sigterm(self) -> bool {
        self.signal.or(self.code.map(|code| code - 128)) == Some(Signal::SIGTERM as i32)
    }

    /// Whether a process that got SIGTERM has crashed or reported an error. A shell reports a signal as 128 plus its
    /// number, and SIGPIPE follows from the exit of the next process in a pipeline.
    fn is_error(self) -> bool {
        let signal = self
            .signal
            .or(self.code.filter(|code| *code != 0).map(|code| code - 128));
        signal.is_some_and(|signal| {
            !matches!(
                signal.try_into(),
                Ok(Signal::SIGTERM | Signal::SIGKILL | Signal::SIGPIPE)
            )
        })
    }
}

/// The state of a component's process, kept across its restarts. In a container, it is also saved to a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Process {
    /// How many times the process was started. Each start begins a new generation.
    pub(super) generation: u32,
    /// The last main process that was started, which leads the process group; `None` before the first start.
    pub(super) leader: Option<ProcessId>,
    /// Whether the process counts as running: it was started, and its exit has not been reported yet.
    pub(super) running: bool,
    pub(super) exit_requested: bool,
    /// Whether the process stays stopped until trialnet requests a start or the fault lease expires.
    pub(super) held_down: bool,
    /// Whether the process may run only while the fault lease lasts.
    pub(super) leased: bool,
    /// When the process gets SIGKILL if it has not exited after SIGTERM; `None` if it is not being stopped.
    #[serde(skip)]
    pub(super) shutdown: Option<Shutdown>,
    /// How and when the main process exited, while the component's other processes are still exiting; otherwise `None`.
    #[serde(skip)]
    pub(super) leader_exit: Option<(Exit, Instant)>,
    /// The first error with which an orphaned process of the component has exited after SIGTERM.
    #[serde(skip)]
    pub(super) orphan_error: Option<Exit>,
}

impl Process {
    /// Returns the process group ID; `None` if the process is not running.
    pub(super) fn group(&self) -> Option<u32> {
        if self.running { Some(self.leader?.pid) } else { None }
    }

    fn has_live_leader(&self) -> bool {
        self.running && self.leader_exit.is_none()
    }

    /// Returns whether a fault keeps the process down. Always `false` for a process that was never started.
    pub(super) fn is_held_by_fault(&self) -> bool {
        self.held_down && self.generation > 0 && !self.leased
    }

    /// Sends SIGKILL to the component's process group, and cancels any grace period.
    pub(super) fn kill(&mut self) {
        if let Some(group) = self.group() {
            process_table::signal_group(group, Signal::SIGKILL);
        }
        if self.shutdown.take().is_some() && self.leader_exit.is_some() {
            // The leader's exit code would hide that the other processes were killed.
            self.leader_exit = Some((Exit::KILLED, Instant::now()));
        }
    }
}

/// A supervised node: its definition, and the process state of each of its components.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) def: NodeDef,
    /// The process state of each component, in the order of `def.components`.
    pub(super) processes: Vec<Process>,
    pub(super) paused: bool,
    pub(super) clock: ClockSkew,
    /// Whether a component has ever been killed at its stop limits.
    pub(super) has_missed_stop_limits: bool,
    exit_waiters: Vec<ExitWaiter>,
    /// The activity of each component that is shutting down, by index.
    activities: BTreeMap<usize, Activity>,
    /// The processes other than the main ones that got SIGTERM and have not been reaped: the component's index, by PID.
    stopping: BTreeMap<u32, usize>,
}

/// A request that waits for components to exit.
#[derive(Debug)]
struct ExitWaiter {
    responder: Responder,
    /// The index of the component; `None` for all.
    which: Option<usize>,
    /// The error to respond with, because one of the components was killed at its stop limits.
    timeout: Option<InfraError>,
}

impl Node {
    /// Creates a node without starting it. `previous` is the stopped node that it replaces, if any: components with the
    /// same name keep their process state, such as the start count.
    pub(super) fn new(def: NodeDef, previous: Option<&Self>) -> Self {
        let processes = def.components.iter().map(|component| {
            if let Some(previous) = previous
                && let Some(index) = previous.index_of(&component.name)
            {
                previous.processes[index]
            } else {
                Process::default()
            }
        });
        Self {
            processes: processes.collect(),
            def,
            paused: false,
            clock: previous.map(|node| node.clock).unwrap_or_default(),
            has_missed_stop_limits: previous.is_some_and(|node| node.has_missed_stop_limits),
            exit_waiters: Vec::new(),
            activities: BTreeMap::new(),
            stopping: BTreeMap::new(),
        }
    }

    pub(super) fn index_of(&self, component: &str) -> Option<usize> {
        self.def.components.iter().position(|known| known.name == component)
    }

    pub(super) fn error(&self, code: InfraCode, message: impl Into<String>) -> InfraError {
        InfraError::new(code, message).on_node(&self.def.name)
    }

    /// Returns whether any component is running.
    pub(super) fn is_running(&self) -> bool {
        self.processes.iter().any(|process| process.running)
    }

    /// Returns the process group IDs of the running components.
    pub(super) fn groups(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().filter_map(Process::group)
    }

    /// Returns the PIDs among `members` that belong to this node but are not in the process group of any component.
    fn detached<'a>(&'a self, members: &'a [Member]) -> impl Iterator<Item = u32> {
        let own = members
            .iter()
            .filter(|member| member.node.as_ref() == Some(&self.def.name));
        own.filter(|member| self.groups().all(|group| group != member.group))
            .map(|member| member.pid)
    }

    /// Sends `signal` to each of the node's processes exactly once, because many nodes abort on a second SIGTERM.
    fn signal(&self, signal: Signal, members: &[Member]) {
        self.groups()
            .for_each(|group| process_table::signal_group(group, signal));
        self.detached(members)
            .for_each(|pid| process_table::signal(pid, signal));
    }

    /// Starts a new process for each component that is not running, without waiting for it to be ready.
    pub(super) fn start(&mut self, platform: &mut impl Platform) -> Result<(), InfraError> {
        if self.processes.iter().all(|process| process.running) {
            return Err(self.error(InfraCode::NodeRunning, "the node is already running"));
        }
        let components = self.def.components.iter().zip(&mut self.processes);
        for (component, process) in components.filter(|(_, process)| !process.running) {
            let ComponentDef { name, version, .. } = component;
            let generation = process.generation + 1;
            let marker = format!("{START_MARKER}{name} {version}, generation {generation} ===");
            let spawned = platform.spawn(&self.def, component, marker);
            let pid = spawned.map_err(|error| error.on_node(&self.def.name))?;
            *process = Process {
                generation,
                leader: Some(ProcessId::of_child(pid)),
                running: true,
                leased: process.leased,
                ..Process::default()
            };
            let event = NodeEvent::Started {
                component: name.clone(),
                pid,
                generation,
                version: version.clone(),
            };
            platform.publish(&self.def.name, event, process);
        }
        Ok(())
    }

    /// Sends SIGSTOP to all of the node's processes, including any that leave their process group meanwhile.
    pub(super) fn pause(&mut self, platform: &impl Platform) {
        self.paused = true;
        self.signal(Signal::SIGSTOP, &[]);
        let mut paused = Vec::new();
        loop {
            let members = platform.members(&[]);
            let more: Vec<u32> = self.detached(&members).filter(|pid| !paused.contains(pid)).collect();
            if more.is_empty() {
                return;
            }
            more.iter().for_each(|&pid| process_table::signal(pid, Signal::SIGSTOP));
            paused.extend(more);
        }
    }

    pub(super) fn is_skewed(&self) -> bool {
        self.clock != ClockSkew::default()
    }

    /// Gives each of the node's processes the node's clock skew. With `inspect`, first checks their binaries.
    #[cfg(target_os = "linux")]
    pub(super) fn apply_clock(&self, members: &[Member], inspect: bool) -> Result<(), InfraError> {
        let mut result = Ok(());
        for &Member { pid, group, ref node } in members {
            if node.as_ref() != Some(&self.def.name) && !self.groups().any(|own| own == group) {
                continue;
            }
            if self.skew_process(pid, inspect).is_ok() {
                continue;
            }
            // The process may just be exiting or calling `exec`.
            std::thread::sleep(Duration::from_millis(20));
            if let Err(error) = self.skew_process(pid, inspect)
                && ProcessId::from_pid(pid).is_some_and(ProcessId::is_alive)
            {
                let message = format!("cannot skew the clock of process {pid}: {error}");
                let error = self.error(InfraCode::Unsupported, message);
                result = Err(error.with_help(crate::process::clock::HELP));
            }
        }
        result
    }

    #[cfg(target_os = "linux")]
    fn skew_process(&self, pid: u32, inspect: bool) -> std::io::Result<()> {
        if inspect {
            crate::process::clock::check_program(pid)?;
        }
        crate::process::clock::set_skew(pid, self.clock, self.paused)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn apply_clock(&self, _: &[Member], _: bool) -> Result<(), InfraError> {
        Err(self.error(InfraCode::Unsupported, "clocks can be skewed only on Linux"))
    }

    /// Runs `work` while the node's processes are paused.
    pub(super) fn while_paused<T>(&mut self, platform: &impl Platform, work: impl FnOnce(&Self) -> T) -> T {
        let was_paused = self.paused;
        self.pause(platform);
        // A thread stops only when it next runs, and finishes any write first.
        let deadline = Instant::now() + KILL_TIMEOUT;
        while !self.groups().all(process_table::are_threads_stopped) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
        let result = work(self);
        if !was_paused {
            self.resume(&platform.members(&[]));
        }
        result
    }

    /// Sends SIGCONT to all of the node's processes, even if they were not paused by the supervisor.
    pub(super) fn resume(&mut self, members: &[Member]) {
        self.paused = false;
        self.signal(Signal::SIGCONT, members);
    }

    /// Returns the process state of the component with index `which`, or of all components if `which` is `None`.
    pub(super) fn selected(&mut self, which: Option<usize>) -> &mut [Process] {
        match which {
            Some(index) => &mut self.processes[index..=index],
            None => &mut self.processes,
        }
    }

    /// Marks the next exit of the component with index `which` (of all components if `None`) as requested, not a crash.
    /// Call this before sending the signal, so that the mark is saved even if the container exits with the process.
    fn expect_exit(&mut self, which: Option<usize>, platform: &mut impl Platform) {
        for process in self.selected(which) {
            process.exit_requested |= process.has_live_leader();
            platform.save(process);
        }
    }

    /// Sends SIGKILL to the process group of the component with index `which`, or of every component if `None`.
    /// Processes outside these groups are killed later, by [`Self::report_exits`].
    pub(super) fn kill(&mut self, which: Option<usize>, platform: &mut impl Platform) {
        self.expect_exit(which, platform);
        self.selected(which).iter_mut().for_each(Process::kill);
    }

    /// Sends SIGTERM to the process group of the component with index `which`, or to all of the node's processes if
    /// `None`, and starts the grace period.
    pub(super) fn stop(
        &mut self,
        which: Option<usize>,
        limits: StopLimits,
        members: &[Member],
        platform: &mut impl Platform,
    ) {
        self.expect_exit(which, platform);
        for process in self.selected(which) {
            // An earlier grace period may still be running for the children of a leader that has exited.
            if process.has_live_leader() || process.shutdown.is_some() {
                process.shutdown = Some(Shutdown::begin(limits, process.shutdown));
            }
        }
        for (index, process) in self.processes.iter().enumerate() {
            if process.shutdown.is_none() {
                continue;
            }
            let children = members
                .iter()
                .filter(|member| Some(member.group) == process.group() && member.pid != member.group);
            self.activities.entry(index).or_insert_with(Activity::new);
            self.stopping.extend(children.map(|member| (member.pid, index)));
        }
        // Only in a node with one component is it clear which component a detached process belongs to.
        if which.is_none() && self.processes.len() == 1 && self.is_running() {
            let detached: Vec<_> = self.detached(members).collect();
            self.stopping.extend(detached.into_iter().map(|pid| (pid, 0)));
        }
        match which.map(|index| self.processes[index].group()) {
            Some(Some(group)) => terminate_group(group, members),
            Some(None) => {}
            None => {
                for group in self.groups() {
                    terminate_group(group, members);
                }
                for pid in self.detached(members) {
                    process_table::signal(pid, Signal::SIGTERM);
                }
            }
        }
        // A paused process handles SIGTERM only after SIGCONT.
        self.resume(members);
    }

    /// Kills the components that have reached their stop limits.
    pub(super) fn kill_overdue(&mut self, members: &[Member]) {
        for (&index, activity) in &mut self.activities {
            let process = &mut self.processes[index];
            let (Some(group), Some(shutdown)) = (process.group(), &mut process.shutdown) else {
                continue;
            };
            let Some(reason) = shutdown.check(|| activity.check(group, members, &self.def.volumes)) else {
                continue;
            };
            process.kill();
            self.has_missed_stop_limits = true;
            let message = format!("{} {reason}, and was killed", self.def.components[index].name);
            let timeout = InfraError::new(InfraCode::StopTimeout, message).on_node(&self.def.name);
            for waiter in &mut self.exit_waiters {
                if waiter.which.is_none_or(|which| which == index) {
                    waiter.timeout = Some(timeout.clone());
                }
            }
        }
    }

    /// Responds through `responder` once the component with index `which` has exited, or all components if `None`.
    pub(super) fn respond_after_exit(&mut self, which: Option<usize>, responder: Responder) {
        self.exit_waiters.push(ExitWaiter {
            responder,
            which,
            timeout: None,
        });
        self.answer_exit_waiters(&Ok(()));
    }

    fn answer_exit_waiters(&mut self, result: &Result<(), InfraError>) {
        for waiter in std::mem::take(&mut self.exit_waiters) {
            if self.selected(waiter.which).iter().any(|process| process.running) {
                self.exit_waiters.push(waiter);
            } else {
                waiter
                    .responder
                    .respond(result.clone().and(waiter.timeout.map_or(Ok(()), Err)));
            }
        }
    }

    /// Records the exit of child `pid`, if it belongs to one of this node's components.
    pub(super) fn on_child_exit(&mut self, pid: u32, exit: Exit) {
        if let Some(index) = self.stopping.remove(&pid)
            && exit.is_error()
        {
            self.processes[index].orphan_error.get_or_insert(exit);
        }
        for process in self.processes.iter_mut().filter(|process| process.group() == Some(pid)) {
            // A launcher script may exit on SIGTERM while its child is still shutting down. In any other case, a
            // surviving child would keep the component's ports and files open.
            if process.shutdown.is_none() || exit == Exit::KILLED {
                process.kill();
            }
            process.leader_exit = Some((exit, Instant::now()));
        }
    }

    /// Sends an exit event for each component whose processes have all exited, and kills leftover processes.
    ///
    /// When a component's main process has exited, the rest of its process group is killed after any grace period. When
    /// all main processes have exited, the node's processes outside those groups are killed too.
    pub(super) async fn report_exits(&mut self, members: &[Member], platform: &mut impl Platform) {
        for index in 0..self.processes.len() {
            let process = self.processes[index];
            let Some((exit, since)) = process.leader_exit else {
                continue;
            };
            let in_group = members.iter().filter(|member| Some(member.group) == process.group());
            let mut left: Vec<u32> = in_group.map(|member| member.pid).collect();
            if !self.processes.iter().any(Process::has_live_leader) {
                left.extend(self.detached(members));
            }
            // `members` lacks the zombies, whose exit codes are still to be read.
            if process.shutdown.is_some() && (!left.is_empty() || self.has_unreaped(index)) {
                continue;
            }
            let mut result = Ok(());
            if !left.is_empty() {
                left.iter().for_each(|&pid| process_table::signal(pid, Signal::SIGKILL));
                if since.elapsed() < KILL_TIMEOUT {
                    continue;
                }
                let message = format!(
                    "processes {left:?} still exist {} after SIGKILL",
                    Ms::from(KILL_TIMEOUT)
                );
                result = Err(self.error(InfraCode::NodeState, message));
            }
            if let Some(leader) = process.group() {
                platform.flush_output(&self.def.name, leader);
            }
            // A launcher script that SIGTERM has terminated cannot report the exit of the node.
            let exit = match process.orphan_error {
                Some(error) if exit.is_sigterm() => error,
                _ => exit,
            };
            let log = if process.exit_requested && !exit.is_error() {
                ExitLog::default()
            } else {
                let component = &self.def.components[index].name;
                platform.exit_log(&self.def.name, component, exit).await
            };
            self.report_exit(index, exit, &log, platform);
            self.answer_exit_waiters(&result);
        }
    }

    /// Whether a process that is being stopped with the component `index` still exists, if only as a zombie.
    fn has_unreaped(&self, index: usize) -> bool {
        let mut stopping = self.stopping.iter();
        stopping.any(|(&pid, &component)| component == index && process_table::process_status(pid).is_some())
    }

    /// Marks the component at `index` as exited and sends an exit event to the clients, if it was running.
    pub(super) fn report_exit(&mut self, index: usize, exit: Exit, log: &ExitLog, platform: &mut impl Platform) {
        let process = &mut self.processes[index];
        let Some(pid) = process.group() else { return };
        (process.running, process.shutdown, process.leader_exit) = (false, None, None);
        self.stopping.retain(|_, of| *of != index);
        self.activities.remove(&index);
        let event = NodeEvent::Exited {
            component: self.def.components[index].name.clone(),
            pid,
            generation: process.generation,
            code: exit.code,
            signal: exit.signal,
            requested: process.exit_requested,
            tail: log.tail(),
            cause: log.cause_of_exit(exit.signal),
        };
        platform.publish(&self.def.name, event, process);
        self.paused &= self.is_running();
    }
}

/// Sends SIGTERM to the processes of a group, except to filters such as `tee`. Without its filter, a node would die of
/// SIGPIPE at its next log line, before it has flushed its data.
fn terminate_group(group: u32, members: &[Member]) {
    let in_group = members.iter().filter(|member| member.group == group);
    let pids: Vec<u32> = in_group.map(|member| member.pid).collect();
    let filters = find_filters(&pids);
    if filters.is_empty() {
        process_table::signal_group(group, Signal::SIGTERM);
        return;
    }
    for pid in pids.into_iter().filter(|pid| !filters.contains(pid)) {
        process_table::signal(pid, Signal::SIGTERM);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_survive_redefinition() {
        let def = |names: &[&str]| {
            let component = |name: &&str| ComponentDef {
                name: (*name).to_owned(),
                ..ComponentDef::default()
            };
            NodeDef {
                components: names.iter().map(component).collect(),
                ..NodeDef::default()
            }
        };
        let mut node = Node::new(def(&["app", "core"]), None);
        node.processes[1].generation = 3;
        let node = Node::new(def(&["core", "sidecar", "more"]), Some(&node));
        let generations: Vec<_> = node.processes.iter().map(|process| process.generation).collect();
        assert_eq!(generations, [3, 0, 0]);
    }
}
