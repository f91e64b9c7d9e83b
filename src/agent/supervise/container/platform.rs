//! Runs a component inside its container: spawns and reaps children, and keeps events for clients that reconnect.

use std::collections::VecDeque;
use std::io;
use std::time::UNIX_EPOCH;

use trialnet_files::confined::ConfinedDir;
use trialnet_host::process_table::{self, Member, ProcessId};
use trialnet_host::resources;
use trialnet_logs::crash::ExitLog;
use trialnet_model::NodeName;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::link::LinkShape;
use trialnet_model::plan::command::Exec;
use trialnet_model::record::NodeEvent;
use trialnet_model::record::oom::OomKill;
use trialnet_secrets::{MaskedWriter, Secrets};
use trialnet_tasks as tasks;

use super::output::{Log, Output};
use super::state::State;
use super::stressors::Stressors;
use crate::data::{files, large_files};
use crate::process::assertions::SHARED_MEMORY;
use crate::process::log_pipe::LogPipe;
use crate::process::secrets::set_env;
use crate::process::{launch, shim};
use crate::runner::{Runner, Task};
use crate::supervise::children::Children;
use crate::supervise::node::{Exit, Process};
use crate::supervise::probe::Prober;
use crate::supervise::protocol::SpecFile;
use crate::supervise::protocol::{ComponentDef, Event, Hello, NodeDef, Spec};
use crate::supervise::supervisor::Platform;
use crate::wire::{Outbox, Responder};

/// The maximum number of unacknowledged errors kept for later connections.
const MAX_UNACKNOWLEDGED: usize = 100;

/// The [`Platform`] of a supervisor in a container. Every descendant of the supervisor counts as a process of the node,
/// except those that it starts to verify faults, to cause stress or to run commands.
pub(super) struct Container {
    pub(super) spec: Spec,
    pub(super) state: State,
    pub(super) prober: Prober,
    pub(super) stressors: Stressors,
    /// The runners that execute commands, some of which may have exited.
    runners: Vec<ProcessId>,
    /// Whether a fault has made the node's data volume read-only.
    pub(super) read_only: bool,
    /// The exit status of the component's process when it last exited.
    pub(super) last_exit: Exit,
    children: Children,
    log: Log,
    /// The captured output of the latest process; `None` before the first start and after a call of [`Self::exit_log`].
    output: Option<Output>,
    /// The container's OOM kill count when the component's process was last started.
    oom_kills: usize,
    /// The connections that receive events.
    clients: Vec<Outbox>,
    /// The errors that no client has acknowledged, with their IDs. A connection can break before it delivers them.
    unacknowledged: VecDeque<(u64, InfraError)>,
    last_error_id: u64,
}

impl Container {
    /// Creates the container's state, and loads what earlier containers of this pod have saved.
    pub(super) fn new(spec: Spec) -> io::Result<Self> {
        Ok(Self {
            state: State::open(&spec.state, &spec.component, spec.started, &spec.shapes)?,
            prober: Prober::new(spec.agent_command.clone()),
            stressors: Stressors::new(spec.agent_command.clone(), spec.volumes.first().cloned()),
            spec,
            runners: Vec::new(),
            read_only: false,
            last_exit: Exit::default(),
            children: Children::adopt()?,
            log: Log::stdout()?,
            output: None,
            oom_kills: 0,
            clients: Vec::new(),
            unacknowledged: VecDeque::new(),
            last_error_id: 0,
        })
    }

    /// Answers a client's `Hello`, replays unacknowledged errors and the events after number `after`, and subscribes
    /// the client to new events.
    pub(super) fn subscribe(&mut self, after: u64, responder: Responder) {
        let client = responder.outbox();
        responder.respond(Ok(Hello {
            last: self.state.last_event_number(),
            container: self.state.containers,
        }));
        // Replay errors before events, as originally sent: the cause precedes the exit.
        for (id, error) in self.unacknowledged.iter().cloned() {
            client.send_event(&Event::Error { id, error });
        }
        for (number, event) in self.state.events_after(after).cloned() {
            let node = self.spec.node.clone();
            client.send_event(&Event::Node { number, node, event });
        }
        self.clients.push(client);
    }

    /// Runs a command in the background, and sends its output to `responder`. `aliases` stand for the component's
    /// binary.
    pub(super) fn exec(&mut self, exec: &Exec, mut aliases: Vec<String>, responder: Responder) {
        let spec = &self.spec;
        let found = spec.program.as_ref().and_then(|program| program.file_name());
        aliases.extend(found.map(|name| name.display().to_string()));
        let binary = spec
            .program
            .clone()
            .or_else(|| spec.agent_command.first().map(Into::into));
        let task = Task {
            binary: binary.unwrap_or_default(),
            aliases,
            env: spec.env.clone().into_iter().chain(exec.env.clone()).collect(),
            unset_env: spec.unset_env.clone(),
            ..Task::from_exec(exec, &spec.home)
        };
        let runner = Runner::start(&spec.agent_command);
        self.runners.retain(|runner| runner.is_alive());
        self.runners
            .extend(runner.iter().map(Runner::pid).map(ProcessId::of_child));
        tasks::spawn(async move { responder.respond(async { Ok(runner?.run(task).await?.last) }.await) });
    }

    /// Marks an error as received by a client, so that it is not sent again on new connections.
    pub(super) fn acknowledge(&mut self, error_id: u64) {
        self.unacknowledged.retain(|(id, _)| *id != error_id);
    }

    /// Saves the link faults, so that the supervisor restores them if its container restarts.
    pub(super) fn save_links(&mut self, shapes: Vec<LinkShape>) {
        let saved = self.state.set_links(shapes);
        self.check_saved(saved);
    }

    fn check_saved(&mut self, saved: io::Result<()>) {
        if let Err(error) = saved.context(InfraCode::Io, "cannot save the supervisor's state") {
            self.report(error);
        }
    }

    /// Creates the component's home directory and writes its files. Skips files on a volume that a fault made
    /// read-only.
    fn write_files(&self) -> Result<(), InfraError> {
        fs_err::create_dir_all(&self.spec.home).context(InfraCode::Home, "cannot create the home directory")?;
        for file in &self.spec.files {
            match self.write_file(file) {
                Err(error) if self.read_only && error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
                result => result.context(InfraCode::Home, format!("cannot write {}", file.to.display()))?,
            }
        }
        Ok(())
    }

    fn write_file(&self, file: &SpecFile) -> io::Result<()> {
        let mut roots = self.spec.volumes.iter().chain([&self.spec.home]);
        let found = roots.find_map(|root| Some((root, file.to.strip_prefix(root).ok()?)));
        let (volume, to) = found.ok_or_else(|| io::Error::other("it is outside the node's volumes"))?;
        let volume = ConfinedDir::create(volume)?;
        if file.link {
            large_files::install(&file.from, &volume, to, file.write)
        } else {
            files::write(&volume, to, file.write, file.secret, || fs_err::read(&file.from))
        }
    }

    /// Starts the process of a component, with its output going to the log after the line `marker`. Returns its PID.
    fn start_process(&mut self, node: &NodeDef, component: &ComponentDef, marker: String) -> io::Result<u32> {
        let (mut writer, output) = Output::open(&self.log, marker)?;
        let mut command = shim::command(&self.spec.agent_command, &component.binary, &component.args);
        launch::inherit_hidden(&mut command);
        launch::unset_inherited(&mut command, &self.spec.unset_env);
        let secrets = set_env(command.current_dir(&node.home), &component.env)?;
        // The cluster's own copy of the log must not have them either.
        if !secrets.is_empty() {
            (writer, _) = LogPipe::open(MaskedWriter::new(writer, Secrets::new(secrets)))?;
        }
        let pid = self
            .children
            .spawn_leader(&mut command, SHARED_MEMORY.as_ref(), writer.into())?;
        self.output = Some(output);
        Ok(pid)
    }

    /// Returns the OOM kill that caused a child's `exit`, if there was one.
    fn oom_kill(&self, exit: Exit) -> Option<OomKill<'_>> {
        (exit == Exit::KILLED && resources::container_oom_kills() > self.oom_kills).then(|| OomKill {
            component: &self.spec.component,
            limit: self.spec.memory_limit.as_deref(),
        })
    }
}

impl Platform for Container {
    /// Starts the component's process and returns its PID. If the binary cannot be executed, this still succeeds: the
    /// new process logs the reason and exits.
    fn spawn(&mut self, node: &NodeDef, component: &ComponentDef, marker: String) -> Result<u32, InfraError> {
        self.write_files()?;
        self.oom_kills = resources::container_oom_kills();
        let failure = format!("cannot start {}", component.binary.display());
        self.start_process(node, component, marker)
            .context(InfraCode::StartFailed, failure)
    }

    async fn next_exit(&mut self) -> (u32, Exit) {
        let (pid, exit) = self.children.next_exit().await;
        self.prober.pids.remove(&pid);
        let stressors = self.stressors.settings();
        if let Some(fault) = self.stressors.forget(pid) {
            let component = &self.spec.component;
            let status = match (exit.code, exit.signal) {
                (_, Some(signal)) => format!("signal {signal}"),
                (code, None) => format!("exit code {}", code.unwrap_or_default()),
            };
            let message = format!("the stressor process of fault {fault} in {component} ended early with {status}");
            let out_of_memory = self.oom_kill(exit).and_then(|kill| kill.infra_error(&stressors));
            self.report(out_of_memory.unwrap_or_else(|| InfraError::new(InfraCode::StressEnded, message)));
        }
        (pid, exit)
    }

    fn members(&self, _: &[u32]) -> Vec<Member> {
        let mut all = process_table::descendants(std::process::id());
        for runner in self.runners.iter().filter(|runner| runner.is_alive()) {
            let commands = process_table::descendants(runner.pid);
            all.retain(|pid| *pid != runner.pid && !commands.contains(pid));
        }
        all.retain(|pid| !self.prober.pids.contains(pid) && !self.stressors.pids.contains(pid));
        let mut members = Vec::new();
        for pid in all {
            if let Some(group) = process_table::group_of(pid) {
                let node = Some(self.spec.node.clone());
                members.push(Member { pid, group, node });
            }
        }
        members
    }

    fn flush_output(&mut self, _: &NodeName, leader: u32) {
        self.children.finish_assertions(leader);
    }

    async fn exit_log(&mut self, _: &NodeName, _: &str, exit: Exit) -> ExitLog {
        let mut log = match self.output.take() {
            Some(output) => output.finish().await,
            None => ExitLog::default(),
        };
        #[cfg(target_os = "linux")]
        if self.spec.needs_fuse && !crate::data::disk::is_mounted(&self.spec.home) {
            let message = "the node agent that served the node's home directory has exited";
            self.report(InfraError::new(InfraCode::DiskLost, message));
        }
        if let Some(kill) = self.oom_kill(exit) {
            log.set_external_cause(kill.cause());
            // This reports the cause before the exit event.
            match kill.infra_error(&self.stressors.settings()) {
                Some(error) => self.report(error),
                None => super::log(kill.cause()),
            }
        }
        log
    }

    fn save(&mut self, process: &Process) {
        let saved = self.state.set_process(*process);
        self.check_saved(saved);
    }

    fn publish(&mut self, node: &NodeName, event: NodeEvent, process: &Process) {
        if let NodeEvent::Exited { code, signal, .. } = event {
            self.last_exit = Exit { code, signal };
        }
        let number = self.state.push(event.clone());
        let node = node.to_owned();
        let saved = self.state.set_process(*process);
        Event::Node { number, node, event }.broadcast(&mut self.clients);
        self.check_saved(saved);
    }

    /// Logs the error and sends it to the clients. Every new connection gets it too, until a client acknowledges it.
    fn report(&mut self, error: InfraError) {
        let error = error.on_node(&self.spec.node);
        super::log(format_args!("{}: {error}", error.code()));
        let now = UNIX_EPOCH.elapsed().map_or(0, |now| now.as_nanos());
        // Unique in this container, and across containers unless the clock goes backwards.
        let id = self.last_error_id.max(now.try_into().unwrap_or(0)) + 1;
        self.last_error_id = id;
        self.unacknowledged.push_back((id, error.clone()));
        if self.unacknowledged.len() > MAX_UNACKNOWLEDGED {
            self.unacknowledged.pop_front();
        }
        Event::Error { id, error }.broadcast(&mut self.clients);
    }
}
