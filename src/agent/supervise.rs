//! The supervisor: PID 1 of a component's container. It starts, kills, stops, pauses and restarts the component's
//! process on request, records exit codes, and proxies the links that the component dials.
//!
//! One loop on the main thread owns all state, and starts and reaps every child, because the parent-death signal is
//! tied to the spawning thread. The link proxies and each generation's output have their own threads. State that must
//! outlive the container is stored in a file: a restarted container continues the counters, keeps a killed process down
//! and restores link faults. It starts a new lease, because renewal was impossible while the container was down.
//!
//! A process that exits on its own stays down until a start is requested. The exit is reported as an event and never
//! causes a restart loop.

pub mod protocol;

mod files;
mod oom;
mod output;
pub mod probe;
mod state;
mod stressors;
#[cfg(target_os = "linux")]
pub(super) mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::codec::{FramedRead, LinesCodec};
use trialnet_model::crash::ExitLog;
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::link::{LinkId, LinkProbeOptions, LinkShape, PROBER};
use trialnet_model::process::RunState;
use trialnet_model::record::NodeEvent;
use trialnet_model::volume::{Damage, SnapshotOp};
use trialnet_model::{Ms, Stress};

use self::output::{Log, Output};
use self::probe::{Prober, ProberRequest, ProberResponse};
use self::protocol::{Call, MAX_REQUEST, PROTOCOL, Reply, Spec, SupervisorMessage, SupervisorRequest, token_digest};
use self::state::State;
use self::stressors::Stressors;
use super::lease::Lease;
use super::link_probe::LinkProbe;
use super::local_supervisor::send_message;
use super::process_table::{self, ProcessId};
use super::proxy::{Links, Shape};
use super::{COMPONENT_VARIABLE, NODE_VARIABLE, RUN_VARIABLE, corrupt, launch, local_supervisor, nodes, snapshots};

/// Arguments of the hidden subcommand `supervise`.
#[derive(Clone, Debug, clap::Args)]
pub struct SuperviseArgs {
    /// The JSON file that specifies what to run
    #[arg(long)]
    pub spec: PathBuf,
}

/// Arguments of the hidden subcommand `supervise-install`.
#[derive(Clone, Debug, clap::Args)]
pub struct InstallArgs {
    /// The destination for the contents of this binary's directory
    pub to: PathBuf,
}

/// How long to wait for processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks whether they have exited.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of unacknowledged errors kept for later connections.
const MAX_UNACKED_ERRORS: usize = 100;
/// How long to wait for pending responses at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// The exit code if the supervisor itself fails.
const CANNOT_RUN: u8 = 125;
/// The exit code that a shell reports for SIGKILL.
const KILLED: u8 = 137;

/// Runs the supervisor until SIGTERM or a crash request.
#[must_use]
pub fn run(SuperviseArgs { spec }: &SuperviseArgs) -> ExitCode {
    finish(try_run(spec).map(ExitCode::from))
}

/// Copies the trialnet binary and any bundled libraries to a directory that other containers mount.
#[must_use]
pub fn install(InstallArgs { to }: &InstallArgs) -> ExitCode {
    // If trialnet was started through its loader, this is the loader's path, which is in the same directory.
    let exe = std::env::current_exe();
    let copied = exe.and_then(|exe| files::install(exe.parent().unwrap_or(Path::new("/")), to));
    finish(copied.map(|()| ExitCode::SUCCESS))
}

fn finish(result: io::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        log(&error);
        ExitCode::from(CANNOT_RUN)
    })
}

/// Writes a line to standard error, which is part of the container's log.
fn log(what: impl std::fmt::Display) {
    // There is nowhere to report a failure to log.
    drop(writeln!(io::stderr(), "trialnet supervise: {what}"));
}

fn try_run(spec: &Path) -> io::Result<u8> {
    let mut spec: Spec = serde_json::from_slice(&fs_err::read(spec)?)?;
    if spec.protocol != PROTOCOL {
        return Err(io::Error::other(format!(
            "the spec has protocol version {}, but this binary uses version {PROTOCOL}",
            spec.protocol
        )));
    }
    if let Some(program) = &mut spec.program {
        match launch::find_binary(program, &spec.env, &spec.table) {
            Ok(binary) => *program = binary,
            Err(reason) => return Ok(launch::report_not_found(&reason)),
        }
    }
    local_supervisor::raise_file_limit();
    // PID 1 adopts orphans anyway. As a subreaper, the supervisor also does when it is not PID 1, so no descendant
    // escapes.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_child_subreaper(true)?;
    // The node runs as the same user. This keeps it from tracing the supervisor or reading the token from its memory.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_dumpable(false)?;
    let main = Builder::new_current_thread().enable_all().build()?;
    let proxies = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("links")
        .enable_all()
        .build()?;
    let result = main.block_on(Box::pin(supervise(spec, proxies.handle().clone())));
    proxies.shutdown_background();
    main.shutdown_background();
    result
}

/// Runs the main loop and returns the exit code.
async fn supervise(spec: Spec, proxies: Handle) -> io::Result<u8> {
    // Install the handler before starting any child, so that no exit is missed.
    let mut children = signal(SignalKind::child())?;
    // An image can declare any of these as its stop signal.
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let listener = TcpListener::bind(("127.0.0.1", spec.control)).await.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot listen on 127.0.0.1:{}: {error}", spec.control),
        )
    })?;
    let (input_tx, mut input_rx) = mpsc::unbounded_channel();
    let (grace_tx, mut graces) = mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    let mut supervisor = Supervisor::new(spec, proxies, grace_tx)?;
    supervisor.restore_and_start();

    let mut next = 0;
    let code = loop {
        if let Some(code) = supervisor.exit_code {
            break code;
        }
        let lease_ends = supervisor.lease.deadline();
        tokio::select! {
            _ = children.recv() => supervisor.reap().await,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    next += 1;
                    let (sender, outgoing) = mpsc::unbounded_channel();
                    supervisor.connections.insert(next, Connection { sender, authenticated: false });
                    tasks.spawn(serve_connection(stream, next, input_tx.clone(), outgoing));
                }
                // Out of file descriptors, or the client has disconnected; an immediate retry would not help.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
            Some(input) = input_rx.recv() => supervisor.handle_input(input),
            Some(generation) = graces.recv() => supervisor.on_grace_expiry(generation),
            () = local_supervisor::sleep_until(lease_ends) => supervisor.on_lease_expiry(),
            _ = term.recv() => supervisor.terminate(),
            _ = interrupt.recv() => supervisor.terminate(),
            _ = quit.recv() => supervisor.terminate(),
            _ = hangup.recv() => {}
            Some(_) = tasks.join_next() => {}
        }
    };
    // Flush the last responses and let the clients close first: closing with unread input could discard them.
    drop(supervisor);
    drop(tokio::time::timeout(FLUSH_TIMEOUT, tasks.join_all()).await);
    Ok(code)
}

/// Input from a control connection.
#[derive(Debug)]
enum ConnectionEvent {
    Line { from: u64, line: String },
    Closed { from: u64 },
}

/// A control connection.
#[derive(Debug)]
struct Connection {
    sender: mpsc::UnboundedSender<String>,
    /// Whether it has authenticated, after which it receives all events and errors.
    authenticated: bool,
}

/// Identifies a request: the connection ID and the request ID.
type RequestKey = (u64, u64);

/// Reads and writes a connection in its own task, so that a slow client never blocks the main loop.
async fn serve_connection(
    stream: TcpStream,
    from: u64,
    input_tx: mpsc::UnboundedSender<ConnectionEvent>,
    mut outgoing: mpsc::UnboundedReceiver<String>,
) {
    drop(stream.set_nodelay(true));
    let (reader, mut writer) = stream.into_split();
    let listen = async move {
        let mut lines = FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_REQUEST));
        while let Some(Ok(line)) = lines.next().await {
            drop(input_tx.send(ConnectionEvent::Line { from, line }));
        }
        drop(input_tx.send(ConnectionEvent::Closed { from }));
    };
    let speak = async move {
        while let Some(line) = outgoing.recv().await {
            if writer.write_all(line.as_bytes()).await.is_err() {
                return;
            }
        }
        drop(writer.shutdown().await);
    };
    tokio::join!(listen, speak);
}

/// How the supervisor exits once the process has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitPlan {
    /// Exit with this code.
    With(u8),
    /// Exit with the process's code.
    AsProcess,
}

/// The progress of a graceful termination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Grace {
    /// No grace period is running.
    None,
    /// All processes have received SIGTERM.
    Running,
    /// The group leader has exited with this code and signal, and other processes are still shutting down.
    LeaderExited((Option<i32>, Option<i32>)),
}

struct Supervisor {
    spec: Spec,
    state: State,
    log: Log,
    /// The output of the latest generation.
    output: Option<Output>,
    links: Links,
    prober: Prober,
    stressors: Stressors,
    paused: bool,
    /// Faults are reverted when this lease expires.
    lease: Lease,
    /// Whether the restart after a lease expiry has yet to succeed.
    restart_pending: bool,
    /// Whether a fault has made the first volume read-only.
    read_only: bool,
    /// Whether a fault keeps another component of the node down.
    sibling_down: bool,
    connections: BTreeMap<u64, Connection>,
    /// The requests to respond to once all processes have exited.
    exit_waiters: Vec<RequestKey>,
    /// Unacknowledged errors with their IDs, kept because a connection can break before delivery.
    unacked_errors: VecDeque<(u64, InfraError)>,
    /// The ID of the latest error.
    last_error_id: u64,
    /// The container's OOM kill count when the process was started.
    oom_kills: u64,
    grace_tx: mpsc::UnboundedSender<u32>,
    grace: Grace,
    exit_plan: Option<ExitPlan>,
    /// The supervisor's exit code. Setting it ends the main loop.
    exit_code: Option<u8>,
}

impl Supervisor {
    /// Loads the state and opens the links.
    fn new(spec: Spec, proxies: Handle, grace_tx: mpsc::UnboundedSender<u32>) -> io::Result<Self> {
        let mut state = State::open(&spec.state, &spec.component, spec.started)?;
        if state.is_new() {
            state.set_links(&spec.shapes)?;
        }
        let mut links = Links::new(proxies);
        for link in &spec.links {
            links.open_named(link.clone()).map_err(|error| {
                let (at, to) = (link.listen, &link.link.to);
                io::Error::new(
                    error.kind(),
                    format!("cannot listen on {at} for the link to {to}: {error}"),
                )
            })?;
        }
        Ok(Self {
            prober: Prober::new(spec.agent_command.clone()),
            log: Log::stdout()?,
            stressors: Stressors::new(spec.agent_command.clone(), spec.volumes.first().cloned()),
            spec,
            state,
            output: None,
            links,
            paused: false,
            lease: Lease::default(),
            restart_pending: false,
            read_only: false,
            sibling_down: false,
            connections: BTreeMap::new(),
            exit_waiters: Vec::new(),
            unacked_errors: VecDeque::new(),
            last_error_id: 0,
            oom_kills: 0,
            grace_tx,
            grace: Grace::None,
            exit_plan: None,
            exit_code: None,
        })
    }

    /// Restores the previous container's state, if any, and starts the process unless it is held down.
    fn restore_and_start(&mut self) {
        // Skip links that the current spec lacks, and faults that do not survive a container restart.
        let known = self.state.links().iter();
        let is_kept = |shape: &&LinkShape| self.links.has(&shape.link) && !shape.drops;
        let shapes: Vec<LinkShape> = known.filter(is_kept).cloned().collect();
        self.set_links(&shapes);
        // A process recorded as running died with its container; only the kubelet knows its exit status.
        let exited = self
            .state
            .record_exit(&self.spec.component, (None, None), &ExitLog::default());
        self.report_event(exited);
        if self.is_held_down() {
            self.renew_lease();
        }
        if !self.state.is_held()
            && let Err(error) = self.start()
        {
            self.report_error(error);
        }
    }

    fn handle_input(&mut self, input: ConnectionEvent) {
        match input {
            ConnectionEvent::Closed { from } => drop(self.connections.remove(&from)),
            ConnectionEvent::Line { from, line } => match serde_json::from_str(&line) {
                Ok(Call { id, request }) => self.handle((from, id), request),
                Err(error) => {
                    if let Some(Connection { sender, .. }) = self.connections.remove(&from) {
                        let error = self.protocol_error(format!("{error}: {line}"));
                        send_message(&sender, &SupervisorMessage::InfraError { id: 0, error });
                    }
                }
            },
        }
    }

    fn protocol_error(&self, observed: String) -> InfraError {
        self.infra_error(
            "infra/supervisor-protocol",
            "a valid supervisor request after a hello",
            observed,
        )
    }

    fn infra_error(&self, code: &str, expected: impl Into<String>, observed: impl Into<String>) -> InfraError {
        let expected = format!("{}: {}", self.spec.component, expected.into());
        node_infra_error(code, &self.spec.node, expected, observed)
    }

    fn handle(&mut self, from: RequestKey, request: SupervisorRequest) {
        if let SupervisorRequest::Hello { after, token } = request {
            // Comparing digests does not leak the token through timing.
            if token_digest(&token) == self.spec.token_digest {
                return self.handle_hello(from, after);
            }
            return self.refuse(from, "the token is wrong");
        }
        if !self
            .connections
            .get(&from.0)
            .is_some_and(|connection| connection.authenticated)
        {
            return self.refuse(from, "the first request has no token");
        }
        let result = match request {
            SupervisorRequest::Hello { .. } => Ok(()),
            SupervisorRequest::Start => {
                self.sibling_down = false;
                self.start()
            }
            SupervisorRequest::SiblingDown => {
                self.sibling_down = true;
                self.renew_lease();
                Ok(())
            }
            SupervisorRequest::Kill => return self.stop_and_hold(from, Signal::SIGKILL),
            SupervisorRequest::Crash => return self.crash(from),
            SupervisorRequest::Stop(grace) => return self.stop(from, grace),
            SupervisorRequest::Pause => self.pause(),
            SupervisorRequest::Resume => self.resume(),
            SupervisorRequest::Shape(shapes) => self.shape(&shapes),
            SupervisorRequest::Stress(requested) => self.stress(&requested),
            SupervisorRequest::MeasureStress(fault) => return self.probe_stressor(from, &fault),
            SupervisorRequest::Acknowledge(acked_id) => {
                self.unacked_errors.retain(|(id, _)| *id != acked_id);
                Ok(())
            }
            SupervisorRequest::Renew => {
                if self.lease.deadline().is_some() {
                    self.renew_lease();
                }
                Ok(())
            }
            SupervisorRequest::Wipe => self.wipe(),
            SupervisorRequest::Corrupt(damages) => self.corrupt(&damages),
            SupervisorRequest::Copy(copying) => self.copy(&copying),
            SupervisorRequest::Read(file) => {
                let read = self
                    .data_volume()
                    .and_then(|data| snapshots::read(&self.spec.node, data, &file));
                return self.respond(from, read.map(Reply::Text));
            }
            SupervisorRequest::MarkReadOnly(on) => {
                self.read_only = on;
                if on {
                    self.renew_lease();
                }
                Ok(())
            }
            SupervisorRequest::Volume => return self.probe_volume(from),
            SupervisorRequest::Digests(pattern) => return self.probe_files(from, pattern),
            SupervisorRequest::State => return self.probe_process(from),
            SupervisorRequest::Probe { links, options } => return self.probe_links(from, &links, &options),
            SupervisorRequest::Sockets => {
                let program = self.state.running().map(|process| process.proc.pid);
                let links = self.spec.links.clone();
                return self.forward_to_prober(
                    from,
                    ProberRequest::Sockets {
                        main_pid: program,
                        links,
                    },
                );
            }
            SupervisorRequest::Listen => return self.forward_to_prober(from, ProberRequest::Listen),
            SupervisorRequest::Send { to, sender, burst } => {
                return self.forward_to_prober(from, ProberRequest::Send { to, sender, burst });
            }
            SupervisorRequest::ReadCounts { port } => {
                return self.forward_to_prober(from, ProberRequest::ReadCounts { port });
            }
        };
        self.respond(from, result.map(|()| Reply::Done));
    }

    /// Rejects an unauthenticated request and closes its connection.
    fn refuse(&mut self, from: RequestKey, reason: &str) {
        let error = self.infra_error("infra/supervisor-refused", "the token of the run", reason);
        self.respond(from, Err(error));
        self.connections.remove(&from.0);
    }

    fn handle_hello(&mut self, (from, id): RequestKey, after: u64) {
        let Some(connection) = self.connections.get_mut(&from) else {
            return;
        };
        connection.authenticated = true;
        let hello = Reply::Hello {
            protocol: PROTOCOL,
            node: self.spec.node.clone(),
            component: self.spec.component.clone(),
            last: self.state.last_event_number(),
            container: self.state.container(),
        };
        let sender = connection.sender.clone();
        send_message(&sender, &SupervisorMessage::Response { id, result: Ok(hello) });
        // Replay errors before events, as originally sent: the cause precedes the exit.
        for (id, error) in &self.unacked_errors {
            let (id, error) = (*id, error.clone());
            send_message(&sender, &SupervisorMessage::InfraError { id, error });
        }
        for (number, event) in self.state.events_after(after) {
            let (number, event) = (*number, event.clone());
            send_message(&sender, &SupervisorMessage::Event { number, event });
        }
    }

    fn respond(&self, (from, id): RequestKey, result: Result<Reply, InfraError>) {
        if let Some(connection) = self.connections.get(&from) {
            send_message(&connection.sender, &SupervisorMessage::Response { id, result });
        }
    }

    /// Sends a message to all authenticated connections.
    fn broadcast(&self, message: &SupervisorMessage) {
        for connection in self.connections.values().filter(|connection| connection.authenticated) {
            send_message(&connection.sender, message);
        }
    }

    /// Logs and broadcasts an error, and repeats it on new connections until it is acknowledged.
    fn report_error(&mut self, error: InfraError) {
        log(format_args!("{}: {error}", error.code));
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now = now.map_or(0, |now| u64::try_from(now.as_nanos()).unwrap_or(0));
        // Unique in this container, and across containers unless the clock goes backwards.
        let id = self.last_error_id.max(now) + 1;
        self.last_error_id = id;
        self.unacked_errors.push_back((id, error.clone()));
        if self.unacked_errors.len() > MAX_UNACKED_ERRORS {
            self.unacked_errors.pop_front();
        }
        self.broadcast(&SupervisorMessage::InfraError { id, error });
    }

    /// Broadcasts a process event, and reports any failure to save it.
    fn report_event(&mut self, event: Option<(u64, NodeEvent, io::Result<()>)>) {
        if let Some((number, event, saved)) = event {
            self.broadcast(&SupervisorMessage::Event { number, event });
            self.check_saved(saved);
        }
    }

    fn check_saved(&mut self, saved: io::Result<()>) {
        if let Err(error) = saved {
            self.report_error(self.infra_error("infra/io", "the supervisor's state to be saved", error.to_string()));
        }
    }

    fn start(&mut self) -> Result<(), InfraError> {
        if self.state.running().is_some() {
            return Err(self.infra_error(
                "infra/node-running",
                "a process that is down",
                "the process is already running",
            ));
        }
        files::write(&self.spec, self.read_only)?;
        let proc = self.spawn().map_err(|error| {
            let program = self.spec.program.as_deref().unwrap_or(Path::new("trialnet"));
            self.infra_error(
                "infra/start-failed",
                format!("{} to start", program.display()),
                error.to_string(),
            )
        })?;
        let Spec { component, version, .. } = &self.spec;
        let started = self.state.record_start(proc, component, version);
        self.report_event(Some(started));
        let released = self.state.set_held(false);
        self.check_saved(released);
        self.restart_pending = false;
        Ok(())
    }

    /// Starts the next generation without waiting for it. If the binary cannot be executed, the shim logs the reason
    /// and exits.
    fn spawn(&mut self) -> io::Result<ProcessId> {
        let Spec {
            run,
            node,
            component,
            version,
            agent_command: own,
            program,
            args,
            env,
            home,
            ..
        } = &self.spec;
        let (exe, first) = own.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let (program, args) = match program {
            Some(program) => (program.clone(), args.clone()),
            None => (PathBuf::from(exe), [first, args].concat()),
        };
        self.oom_kills = oom::oom_kills();
        let marker = nodes::marker(component, version, self.state.generation() + 1);
        let (writer, output) = Output::open(&self.log, marker)?;
        let mut command = nodes::shim_command(Path::new(exe), first, &program, &args);
        launch::unset_inherited(&mut command, &self.spec.unset_env);
        // The main loop reaps the child.
        let child = command
            .env("HOME", home)
            .envs(env)
            .env(RUN_VARIABLE, run)
            .env(NODE_VARIABLE, node)
            .env(COMPONENT_VARIABLE, component)
            .current_dir(home)
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        self.output = Some(output);
        let pid = child.id();
        Ok(ProcessId::from_pid(pid).unwrap_or(ProcessId { pid, start: 0 }))
    }

    fn crash(&mut self, from: RequestKey) {
        self.exit_plan = Some(ExitPlan::With(KILLED));
        if self.state.running().is_none() {
            self.respond(from, Ok(Reply::Done));
            self.exit_code = Some(KILLED);
            return;
        }
        let saved = self.state.expect_exit();
        self.check_saved(saved);
        self.exit_waiters.push(from);
        self.terminate_all(Signal::SIGKILL);
    }

    fn stop(&mut self, from: RequestKey, grace: Ms) {
        if self.state.running().is_some() {
            let (generation, tell) = (self.state.generation(), self.grace_tx.clone());
            tokio::spawn(async move {
                tokio::time::sleep(grace.duration()).await;
                let _: Result<(), _> = tell.send(generation);
            });
        }
        self.stop_and_hold(from, Signal::SIGTERM);
    }

    fn on_grace_expiry(&mut self, generation: u32) {
        if self.state.running().is_some() && generation == self.state.generation() {
            self.terminate_all(Signal::SIGKILL);
        }
    }

    /// Sends all of the component's processes SIGTERM, which starts the grace period, or SIGKILL, which ends it.
    fn terminate_all(&mut self, signal: Signal) {
        self.grace = match (signal, self.grace) {
            (Signal::SIGTERM, Grace::None) => Grace::Running,
            (Signal::SIGTERM, grace) => grace,
            // The leader's exit code would hide that the other processes were killed.
            (_, Grace::LeaderExited(_)) => Grace::LeaderExited((None, Some(signal as i32))),
            _ => Grace::None,
        };
        let group = self.state.running().map(|process| process.proc.pid);
        // Once each: many nodes treat a second SIGTERM as a request to exit immediately.
        let mut detached = self.processes();
        detached.retain(|&pid| process_table::group_of(pid) != group);
        if let Some(group) = group {
            process_table::signal_group(group, signal);
        }
        for pid in detached {
            process_table::signal(pid, signal);
        }
    }

    /// Signals the process to exit, holds it down, and responds when it has exited.
    fn stop_and_hold(&mut self, from: RequestKey, with: Signal) {
        // Save before signaling, in case the container exits with the process.
        let saved = self.state.set_held(true).and_then(|()| self.state.expect_exit());
        self.check_saved(saved);
        self.renew_lease();
        if self.state.running().is_none() {
            return self.respond(from, Ok(Reply::Done));
        }
        self.exit_waiters.push(from);
        self.terminate_all(with);
        self.resume_all();
    }

    /// Handles the container's stop signal from the kubelet.
    fn terminate(&mut self) {
        if self.state.running().is_none() {
            self.exit_code = Some(0);
            return;
        }
        self.exit_plan = Some(ExitPlan::AsProcess);
        let saved = self.state.expect_exit();
        self.check_saved(saved);
        self.terminate_all(Signal::SIGTERM);
        self.resume_all();
    }

    /// Resumes all processes, however they were paused. A paused process reacts only to SIGKILL.
    fn resume_all(&mut self) {
        self.signal_all(Signal::SIGCONT);
        self.paused = false;
    }

    fn pause(&mut self) -> Result<(), InfraError> {
        self.require_running()?;
        self.signal_all(Signal::SIGSTOP);
        self.paused = true;
        self.renew_lease();
        Ok(())
    }

    fn resume(&mut self) -> Result<(), InfraError> {
        self.require_running()?;
        self.resume_all();
        Ok(())
    }

    fn require_running(&self) -> Result<(), InfraError> {
        match self.state.running() {
            Some(_) => Ok(()),
            None => Err(self.infra_error("infra/node-down", "a running process", "the process is down")),
        }
    }

    /// Signals all of the component's processes, including any that start meanwhile.
    fn signal_all(&self, signal: Signal) {
        if let Some(process) = self.state.running() {
            process_table::signal_group(process.proc.pid, signal);
        }
        let mut signalled = BTreeSet::new();
        loop {
            let mut more = self.processes();
            more.retain(|&pid| signalled.insert(pid));
            if more.is_empty() {
                return;
            }
            for pid in more {
                process_table::signal(pid, signal);
            }
        }
    }

    /// Returns the component's processes: all descendants except probers and stressors.
    fn processes(&self) -> Vec<u32> {
        let probers = self.prober.pids();
        let mut all = process_table::descendants(std::process::id());
        all.retain(|pid| !probers.contains(pid) && !self.stressors.has(*pid));
        all
    }

    fn wipe(&self) -> Result<(), InfraError> {
        self.require_down("the process is running; stop it before wiping its data")?;
        files::wipe(&self.spec.node, &self.spec.volumes)
    }

    fn corrupt(&self, damages: &[Damage]) -> Result<(), InfraError> {
        self.require_down("the process is running; stop it before corrupting its files")?;
        corrupt::corrupt_files(&self.spec.node, self.data_volume()?, damages)
    }

    fn copy(&self, copying: &SnapshotOp) -> Result<(), InfraError> {
        self.require_down("the process is running; stop it before copying its data")?;
        snapshots::copy(&self.spec.node, self.data_volume()?, copying)
    }

    fn require_down(&self, observed: &str) -> Result<(), InfraError> {
        match self.state.running() {
            Some(_) => Err(self.infra_error("infra/node-running", "a process that is down", observed)),
            None => Ok(()),
        }
    }

    /// Returns the path of the first volume.
    fn data_volume(&self) -> Result<&Path, InfraError> {
        let first = self.spec.volumes.first().map(PathBuf::as_path);
        first.ok_or_else(|| self.infra_error("infra/home", "a data volume", "the component has no volume"))
    }

    fn probe_files(&self, from: RequestKey, pattern: String) {
        let root = match self.data_volume() {
            Ok(root) => root.to_owned(),
            Err(error) => return self.respond(from, Err(error)),
        };
        let node = self.spec.node.clone();
        self.run_probe(
            from,
            ProberRequest::Files { node, root, pattern },
            |response| match response {
                ProberResponse::Files(digests) => Some(Reply::Digests(digests)),
                _ => None,
            },
        );
    }

    fn probe_volume(&self, from: RequestKey) {
        let root = match self.data_volume() {
            Ok(root) => root.to_owned(),
            Err(error) => return self.respond(from, Err(error)),
        };
        self.run_probe(from, ProberRequest::Volume(root), |response| match response {
            ProberResponse::Volume(writable) => Some(Reply::Volume(writable)),
            _ => None,
        });
    }

    fn shape(&mut self, shapes: &[LinkShape]) -> Result<(), InfraError> {
        if let Some(unknown) = shapes.iter().find(|shape| !self.links.has(&shape.link)) {
            return Err(self.unknown_link(&unknown.link));
        }
        let saved = self.state.set_links(shapes);
        self.check_saved(saved);
        self.set_links(shapes);
        Ok(())
    }

    /// Applies the link states, and renews the lease if any link has a fault.
    fn set_links(&mut self, shapes: &[LinkShape]) {
        let requested: BTreeMap<_, Shape> = shapes.iter().map(|shape| (&shape.link, shape.into())).collect();
        self.links
            .set(|link, _| requested.get(link).copied().unwrap_or_default());
        if self.links.shaped_count() > 0 {
            self.renew_lease();
        }
    }

    /// Sets the stressors, and renews the lease if there are any.
    fn stress(&mut self, requested: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        if !requested.is_empty() {
            self.renew_lease();
        }
        let set = self.stressors.set(requested);
        set.map_err(|error| self.infra_error("infra/start-failed", "the stressor to start", error.to_string()))
    }

    fn probe_stressor(&self, from: RequestKey, fault: &str) {
        let Some(proc) = self.stressors.last(fault) else {
            return self.respond(from, Ok(Reply::StressUsage(None)));
        };
        self.run_probe(from, ProberRequest::MeasureStress(proc), |response| match response {
            ProberResponse::StressUsage(usage) => Some(Reply::StressUsage(usage)),
            _ => None,
        });
    }

    fn unknown_link(&self, LinkId { from, to, port }: &LinkId) -> InfraError {
        self.infra_error(
            "infra/io",
            "a link that this component dials",
            format!("unknown link {from} -> {to} ({port})"),
        )
    }

    fn renew_lease(&mut self) {
        self.lease.renew(self.spec.lease);
    }

    /// Reverts all faults if the lease has expired.
    fn on_lease_expiry(&mut self) {
        if !self.lease.try_expire() {
            return;
        }
        let ended = self.state.generation() > 0 && self.state.running().is_none();
        let excused = self.stressors.is_filling() || std::mem::take(&mut self.sibling_down);
        // Restart a process that is down by request, because of a full disk, or because another component was down.
        let down = self.is_held_down() || excused && ended || self.restart_pending;
        let (links, stresses) = (self.links.shaped_count(), self.stressors.count());
        if links == 0 && stresses == 0 && !self.paused && !down && !self.read_only {
            return;
        }
        let process = match (down, self.paused) {
            _ if self.read_only => "will exit with its container, so that the next container has a writable volume",
            (true, _) => "will be restarted",
            (false, true) => "was resumed",
            (false, false) => "was not changed",
        };
        let observed =
            format!("no renewal; cleared {links} links and killed {stresses} stressors; the process {process}");
        self.stressors.kill_all();
        let expected = format!("a lease renewal within {}", self.spec.lease);
        let saved = self.state.set_links(&[]);
        self.check_saved(saved);
        self.set_links(&[]);
        if self.paused {
            self.resume_all();
        }
        self.report_error(self.infra_error("infra/lease-lost", expected, observed));
        if self.read_only {
            return self.exit_container();
        }
        if !down {
            return;
        }
        // If the process is still exiting or cannot start yet, retry at the next expiry.
        self.restart_pending = self.state.running().is_some() || self.start().is_err();
        if self.restart_pending {
            self.renew_lease();
        }
    }

    /// Exits the container, so that the kubelet creates a new one in which the process starts.
    fn exit_container(&mut self) {
        let saved = self.state.set_held(false).and_then(|()| self.state.expect_exit());
        self.check_saved(saved);
        match self.state.running() {
            Some(_) => {
                self.exit_plan = Some(ExitPlan::With(KILLED));
                self.terminate_all(Signal::SIGKILL);
            }
            None => self.exit_code = Some(KILLED),
        }
    }

    /// Returns whether the process has run before and is now kept down by request.
    fn is_held_down(&self) -> bool {
        self.state.is_held() && self.state.generation() > 0
    }

    fn probe_process(&self, from: RequestKey) {
        let generation = self.state.generation();
        let Some(process) = self.state.process() else {
            let run = RunState::Gone;
            let never = Reply::State {
                pid: None,
                generation,
                run,
            };
            return self.respond(from, Ok(never));
        };
        self.run_probe(
            from,
            ProberRequest::State(process.proc),
            move |response| match response {
                ProberResponse::State(run) => Some(Reply::State {
                    pid: Some(process.proc.pid),
                    generation,
                    run,
                }),
                _ => None,
            },
        );
    }

    /// Forwards a datagram or socket request to the prober.
    fn forward_to_prober(&self, from: RequestKey, request: ProberRequest) {
        self.run_probe(from, request, |response| match response {
            ProberResponse::Listening { port } => Some(Reply::Listening { port }),
            ProberResponse::Sockets(report) => Some(Reply::Sockets(report)),
            ProberResponse::Sent { took } => Some(Reply::Sent { took }),
            ProberResponse::Counts { counts, overrun } => Some(Reply::Counts { counts, overrun }),
            ProberResponse::State(_)
            | ProberResponse::Links(_)
            | ProberResponse::Files(_)
            | ProberResponse::Volume(_)
            | ProberResponse::StressUsage(_) => None,
        });
    }

    fn probe_links(&self, from: RequestKey, requested: &[LinkId], options: &LinkProbeOptions) {
        let mut links = Vec::with_capacity(requested.len());
        for id in requested {
            match self.spec.links.iter().find(|link| link.link == *id) {
                Some(link) => links.push(LinkProbe {
                    link: id.clone(),
                    address: link.listen,
                    direct: options.baseline.then(|| format!("{}:{}", link.host, link.port)),
                    handshake: options.handshakes.get(&id.to).cloned().unwrap_or_default(),
                    accepts: None,
                }),
                None => return self.respond(from, Err(self.unknown_link(id))),
            }
        }
        self.run_probe(
            from,
            ProberRequest::Links {
                links,
                timeout: options.timeout,
            },
            |response| match response {
                ProberResponse::Links(evidence) => Some(Reply::Links(evidence)),
                _ => None,
            },
        );
    }

    /// Runs a probe in the background and responds with its result.
    fn run_probe(
        &self,
        (from, id): RequestKey,
        request: ProberRequest,
        reply: impl FnOnce(ProberResponse) -> Option<Reply> + Send + 'static,
    ) {
        let Some(connection) = self.connections.get(&from) else {
            return;
        };
        let (sender, prober) = (connection.sender.clone(), self.prober.clone());
        let other = self.infra_error(
            PROBER,
            "a prober response that matches the request",
            "a response of another type",
        );
        tokio::spawn(async move {
            let result = prober
                .request(request)
                .await
                .and_then(|response| reply(response).ok_or(other));
            send_message(&sender, &SupervisorMessage::Response { id, result });
        });
    }

    /// Reaps all children that have exited.
    async fn reap(&mut self) {
        let running = self.state.running().map(|process| process.proc.pid);
        let mut ended = None;
        loop {
            let (pid, status) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, (Some(code), None)),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, (None, Some(signal as i32))),
                // `EINTR` and `EINVAL` (a signal that `nix` does not know) retry; an exit lost that way is detected
                // below.
                Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => break,
                Ok(_) | Err(Errno::EINTR | Errno::EINVAL) => continue,
                Err(_) => break,
            };
            let pid = pid.as_raw().cast_unsigned();
            self.prober.reaped(pid);
            if let Some(fault) = self.stressors.reaped(pid) {
                let observed = format!("the stressor exited with (code, signal) {status:?}");
                self.report_error(self.infra_error(
                    "infra/stress-ended",
                    format!("a running stressor for fault {fault}"),
                    observed,
                ));
            }
            if running == Some(pid) {
                ended = Some(status);
            }
        }
        if let Some(pid) = running
            && ended.is_none()
            && process_table::process_status(pid).is_none()
        {
            ended = Some((None, None));
        }
        if let Grace::LeaderExited(status) = self.grace {
            ended = Some(status);
        }
        let Some(status) = ended else { return };
        // A launcher script may exit on SIGTERM while its child is still shutting down. The supervisor adopts the
        // child, so its exit leads here again.
        let killed = status.1 == Some(Signal::SIGKILL as i32);
        if self.grace != Grace::None && !killed && !self.processes().is_empty() {
            self.grace = Grace::LeaderExited(status);
            return;
        }
        self.grace = Grace::None;
        self.on_exit(status).await;
    }

    /// Handles the process's exit. Kills its remaining children, which would otherwise keep the component's ports and
    /// files open.
    async fn on_exit(&mut self, status: (Option<i32>, Option<i32>)) {
        if let Some(process) = self.state.running() {
            process_table::signal_group(process.proc.pid, Signal::SIGKILL);
        }
        let left = self.kill_remaining().await;
        self.paused = false;
        let output = self.output.take();
        let mut log = match output {
            Some(output) if self.state.running().is_some_and(|process| !process.exit_requested) => {
                output.finish().await
            }
            _ => ExitLog::default(),
        };
        // Report the cause before the exit event.
        let requested_exit = self.state.running().is_none_or(|process| process.exit_requested);
        if !requested_exit && status.1 == Some(Signal::SIGKILL as i32) && oom::oom_kills() > self.oom_kills {
            let observed = "OOMKilled: the kernel killed the process; increase `memory_limit`";
            self.report_error(self.infra_error(
                "infra/out-of-memory",
                "memory usage within the container's limit",
                observed,
            ));
            // Append it to the process's own last output.
            log.push(format!("\n{observed}").as_bytes());
        }
        let exited = self.state.record_exit(&self.spec.component, status, &log);
        self.report_event(exited);
        for from in std::mem::take(&mut self.exit_waiters) {
            let result = if left.is_empty() {
                Ok(Reply::Done)
            } else {
                let observed = format!(
                    "processes {left:?} still exist {} after SIGKILL",
                    Ms::from(KILL_TIMEOUT)
                );
                Err(self.infra_error("infra/node-state", "no process left", observed))
            };
            self.respond(from, result);
        }
        self.exit_code = self.exit_plan.map(|end| match (end, status) {
            (ExitPlan::With(code), _) => code,
            (ExitPlan::AsProcess, (Some(code), _)) => u8::try_from(code).unwrap_or(u8::MAX),
            (ExitPlan::AsProcess, (None, signal)) => {
                u8::try_from(128 + signal.unwrap_or(Signal::SIGKILL as i32)).unwrap_or(u8::MAX)
            }
        });
    }

    /// Kills the component's remaining processes. Returns those that did not exit in time.
    async fn kill_remaining(&self) -> BTreeSet<u32> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        loop {
            let left = self.processes();
            if left.is_empty() || Instant::now() >= deadline {
                return left.into_iter().collect();
            }
            for pid in left {
                process_table::signal(pid, Signal::SIGKILL);
            }
            tokio::time::sleep(KILL_POLL_INTERVAL).await;
        }
    }
}
