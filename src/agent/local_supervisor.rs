//! The local supervisor: a separate process that owns the nodes of one run on the host. It cleans up on request, or
//! when trialnet exits for any reason.
//!
//! One loop owns all state. It starts nodes from the main thread, because the parent-death signal is tied to the
//! spawning thread. The link proxies run on their own thread, so that traffic never delays the loop.

mod clients;

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use nix::sys::resource::rlim_t;
use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::crash::ExitLog;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::link::{LinkId, LinkShape};
use trialnet_model::record::NodeEvent;

use self::clients::{Clients, Outbox};
use super::lease::Lease;
use super::nodes::{self, Node};
use super::process_table::{self, Member, ProcessId};
use super::protocol::{
    Call, ComponentProcess, JobDef, LinkDef, LinkRateLimit, LocalMessage, LocalRequest, NodeDef, PROTOCOL, Reply, Setup,
};
use super::proxy::{Links, Shape};
use super::registry::{self, RunEntry, Slot};
use super::tamper::{self, Tamper};
use super::{corrupt, process_group, snapshots};

/// Arguments of the hidden subcommand `guard`.
#[derive(Clone, Debug, clap::Args)]
pub struct GuardArgs {
    /// The version of the protocol on standard input and output
    #[arg(long)]
    pub protocol: u32,
}

/// The time between SIGTERM and SIGKILL when teardown was not requested.
const ORPHAN_GRACE: Ms = Ms(1000);
/// How long to wait for processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a killed node's processes outside its process groups. The wait blocks the main loop.
const STRAY_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval at which the process table is read while a node outlives its group leader in the grace period.
const GRACE_POLL: Duration = Duration::from_millis(10);
/// How long to wait for pending output at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The desired open file limit. Each proxied connection needs two descriptors.
const MAX_OPEN_FILES: rlim_t = 65_536;

/// Runs the local supervisor until teardown.
#[must_use]
pub fn run(GuardArgs { protocol }: GuardArgs) -> ExitCode {
    if protocol != PROTOCOL {
        return ExitCode::from(2);
    }
    if process_group::reset_signals().is_err() {
        return ExitCode::FAILURE;
    }
    raise_file_limit();
    let main = Builder::new_current_thread().enable_all().build();
    let proxies = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("links")
        .enable_all()
        .build();
    let (Ok(main), Ok(proxies)) = (main, proxies) else {
        return ExitCode::FAILURE;
    };
    let result = main.block_on(Box::pin(serve(proxies.handle().clone())));
    proxies.shutdown_background();
    main.shutdown_background();
    if result.is_ok() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Raises this process's open file limit, up to the hard limit. Each proxied connection needs two descriptors in the
/// local supervisor, and each observed node several in trialnet; the usual 1024 is too low for 100 nodes.
pub fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < MAX_OPEN_FILES
    {
        // On failure, small networks still work and large ones fail with a clear error.
        let _: nix::Result<()> = setrlimit(Resource::RLIMIT_NOFILE, hard.min(MAX_OPEN_FILES), hard);
    }
}

/// Incoming requests, one per line.
pub(crate) type RequestLines = Lines<BufReader<pipe::Receiver>>;

/// Serves requests until trialnet requests teardown or exits.
async fn serve(proxies: Handle) -> io::Result<()> {
    let (mut requests, output, writer) = open_stdio()?;
    let mut ignored = ignored_signals();
    let mut term = signal(SignalKind::terminate())?;

    let Some((id, setup)) = read_setup(&mut requests).await? else {
        return Ok(());
    };
    let outbox = Outbox::new(output.clone());
    let mut clients = Clients::new(outbox.clone());
    let mut supervisor = match LocalSupervisor::new(setup, proxies, outbox) {
        Ok(supervisor) => supervisor,
        Err(error) => {
            send_message(&output, &LocalMessage::Response { id, result: Err(error) });
            drop((output, clients));
            return flush(writer).await;
        }
    };
    supervisor.respond(id, Ok(Reply::Done));

    let mut parent_connected = true;
    let options = loop {
        let (lease_ends, session_ends, events) = (
            supervisor.lease.deadline(),
            supervisor.session_deadline,
            &mut supervisor.events,
        );
        let next_call = tokio::select! {
            line = requests.next_line(), if parent_connected => match line.ok().flatten().map(|line| serde_json::from_str::<Call>(&line)) {
                Some(Ok(call)) => Some(call),
                // A detached local supervisor outlives its parent.
                None | Some(Err(_)) if session_ends.is_some() => {
                    parent_connected = false;
                    None
                }
                // Trialnet has exited or sent an invalid request; either ends the run.
                None | Some(Err(_)) => break TeardownOptions::default(),
            },
            Some(call) = clients.next() => Some(call),
            Some(event) = events.recv() => {
                supervisor.handle_event(event);
                None
            }
            () = sleep_until(lease_ends) => {
                supervisor.on_lease_expiry();
                None
            }
            () = sleep_until(session_ends) => break TeardownOptions::default(),
            _ = term.recv() => break TeardownOptions::default(),
            () = discard_signal(&mut ignored) => None,
        };
        match next_call {
            Some(Call {
                id,
                request: LocalRequest::Teardown { grace, keep_homes },
            }) => {
                break TeardownOptions {
                    request_id: Some(id),
                    grace,
                    keep_homes,
                };
            }
            Some(Call {
                id,
                request: LocalRequest::Detach(time),
            }) => {
                let result = supervisor.detach(time, &mut clients);
                supervisor.respond(id, result);
            }
            Some(Call { id, request }) => supervisor.handle(id, request),
            None => {}
        }
    };
    supervisor.teardown(options).await;
    drop(supervisor);
    drop(output);
    clients.close(FLUSH_TIMEOUT).await;
    if !parent_connected {
        return Ok(());
    }
    flush(writer).await
}

/// Opens standard input and output as a control connection. Returns the request lines, the output queue, and the writer
/// task.
pub fn open_stdio() -> io::Result<(RequestLines, mpsc::UnboundedSender<String>, JoinHandle<()>)> {
    let stdin = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let stdout = pipe::Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?)?;
    let (output, lines) = mpsc::unbounded_channel();
    Ok((
        BufReader::new(stdin).lines(),
        output,
        tokio::spawn(write_lines(stdout, lines)),
    ))
}

/// Installs handlers for the signals to ignore. Children would inherit `SIG_IGN`, but they do not inherit handlers.
pub fn ignored_signals() -> [Option<tokio::signal::unix::Signal>; 3] {
    [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::quit()].map(|kind| signal(kind).ok())
}

/// The parameters of a teardown.
#[derive(Debug)]
struct TeardownOptions {
    request_id: Option<u64>,
    grace: Ms,
    keep_homes: bool,
}

impl Default for TeardownOptions {
    fn default() -> Self {
        Self {
            request_id: None,
            grace: ORPHAN_GRACE,
            keep_homes: false,
        }
    }
}

async fn read_setup(requests: &mut RequestLines) -> io::Result<Option<(u64, Setup)>> {
    let Some(line) = requests.next_line().await? else {
        return Ok(None);
    };
    match serde_json::from_str(&line)? {
        Call {
            id,
            request: LocalRequest::Setup(setup),
        } => Ok(Some((id, setup))),
        Call { .. } => Err(io::Error::other("the first request must be `Setup`")),
    }
}

/// Sleeps until `moment`, or forever if it is `None`.
pub async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => pending().await,
    }
}

/// Waits for one of the ignored signals and discards it.
pub async fn discard_signal(ignored: &mut [Option<tokio::signal::unix::Signal>; 3]) {
    let [interrupt, hangup, quit] = ignored;
    let one = async |signal: &mut Option<tokio::signal::unix::Signal>| match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    };
    tokio::select! {
        () = one(interrupt) => {}
        () = one(hangup) => {}
        () = one(quit) => {}
    }
}

/// Writes queued lines to standard output, so that a slow reader never blocks the main loop.
async fn write_lines(mut stdout: pipe::Sender, mut lines: mpsc::UnboundedReceiver<String>) {
    while let Some(line) = lines.recv().await {
        if stdout.write_all(line.as_bytes()).await.is_err() {
            // The reader has exited; the main loop sees EOF on standard input.
            return;
        }
    }
}

/// Waits briefly for pending output to be written.
pub async fn flush(writer: JoinHandle<()>) -> io::Result<()> {
    tokio::time::timeout(FLUSH_TIMEOUT, writer)
        .await?
        .map_err(io::Error::other)
}

/// Queues a message as one line of JSON.
pub fn send_message(output: &mpsc::UnboundedSender<String>, message: &impl serde::Serialize) {
    if let Ok(mut line) = serde_json::to_string(message) {
        line.push('\n');
        // The receiver may have exited.
        drop(output.send(line));
    }
}

/// An internal event for the main loop.
#[derive(Debug)]
enum Event {
    /// A component's process exited.
    Exited {
        node: String,
        index: usize,
        pid: u32,
        status: Option<ExitStatus>,
    },
    /// The grace period of a stopping node expired.
    GraceOver { node: String, generations: Vec<u32> },
    /// The process table is due to be read; see [`LocalSupervisor::report_completed_exits`].
    GracePoll,
}

struct LocalSupervisor {
    setup: Setup,
    entry: RunEntry,
    slot: Option<Slot>,
    nodes: BTreeMap<String, Node>,
    links: Links,
    /// Faults are reverted when this lease expires.
    lease: Lease,
    /// The teardown deadline of a detached local supervisor; `None` if it is not detached.
    session_deadline: Option<Instant>,
    /// Whether an [`Event::GracePoll`] is scheduled.
    polling: bool,
    outbox: Outbox,
    event_tx: mpsc::UnboundedSender<Event>,
    events: mpsc::UnboundedReceiver<Event>,
}

impl LocalSupervisor {
    /// Registers the run and creates the directory for the node homes.
    fn new(mut setup: Setup, proxies: Handle, outbox: Outbox) -> Result<Self, InfraError> {
        let failed = |what: &str, error: io::Error| infra_error("infra/supervisor-setup", what, error.to_string());
        if setup.tamper.is_none() {
            let value = std::env::var(tamper::VARIABLE).unwrap_or_default();
            setup.tamper = Tamper::parse(&value)
                .map_err(|error| infra_error("infra/supervisor-setup", "a known tamper mode", error.to_string()))?;
        }
        let me = |pid| {
            ProcessId::from_pid(pid).ok_or_else(|| {
                failed(
                    "a readable process table",
                    io::Error::other(format!("no process {pid}")),
                )
            })
        };
        let entry = RunEntry {
            run: setup.run.clone(),
            scenario: setup.scenario.clone(),
            owner: me(setup.owner)?,
            supervisor: me(std::process::id())?,
            run_dir: setup.run_dir.clone(),
            homes: setup.homes.clone(),
            slot: None,
            started_at: std::time::SystemTime::now()
                .duration_since(std::time::UNIX_EPOCH)
                .map_or(0, |since| Ms::from(since).0),
            pid_namespace: registry::pid_namespace(),
            cluster: None,
            session: false,
        };
        registry::write_entry(&setup.state_dir, &entry).map_err(|error| failed("a writable run registry", error))?;
        registry::create_homes(&setup.homes, &setup.run)
            .map_err(|error| failed("a directory for the node homes", error))?;
        let (event_tx, events) = mpsc::unbounded_channel();
        Ok(Self {
            setup,
            entry,
            slot: None,
            nodes: BTreeMap::new(),
            links: Links::new(proxies),
            lease: Lease::default(),
            session_deadline: None,
            polling: false,
            outbox,
            event_tx,
            events,
        })
    }

    fn respond(&self, id: u64, result: Result<Reply, InfraError>) {
        self.outbox.send(&LocalMessage::Response { id, result });
    }

    fn handle(&mut self, id: u64, request: LocalRequest) {
        let result = match request {
            LocalRequest::Setup(_) | LocalRequest::Teardown { .. } | LocalRequest::Detach(_) => Err(infra_error(
                "infra/supervisor-protocol",
                "a single setup request",
                "a second setup request",
            )),
            LocalRequest::Describe => Ok(Reply::Nodes(self.describe())),
            LocalRequest::Claim { except } => self.claim_slot(&except),
            LocalRequest::Define(defs) => self.define(defs),
            LocalRequest::Link(defs) => self.open_links(defs),
            LocalRequest::Start(names) => self.start(&names),
            LocalRequest::Kill(name, component) => return self.kill(id, &name, component.as_deref()),
            LocalRequest::Stop(name, grace) => return self.stop(id, &name, grace),
            LocalRequest::Corrupt(name, damages) => {
                self.modify_data(&name, "corrupted", |data| corrupt::corrupt_files(&name, data, &damages))
            }
            LocalRequest::Copy(name, copying) => {
                self.modify_data(&name, "copied", |data| snapshots::copy(&name, data, &copying))
            }
            LocalRequest::Pause(name) => self.pause(&name),
            LocalRequest::Resume(name) => self.resume(&name),
            LocalRequest::Shape(shapes) => self.shape_links(&shapes),
            LocalRequest::LimitRates(bounds) => self.set_rate_limits(&bounds),
            LocalRequest::Renew => {
                if self.lease.deadline().is_some() {
                    self.renew_lease();
                }
                Ok(Reply::Done)
            }
            LocalRequest::Job(job) => return self.run_job(id, job),
        };
        self.respond(id, result);
    }

    /// Detaches from the parent: accepts clients on the run's socket, and tears down after `time`. The fault lease gets
    /// the same duration.
    fn detach(&mut self, time: Ms, clients: &mut Clients) -> Result<Reply, InfraError> {
        let failed = |what: &str, error: io::Error| infra_error("infra/supervisor-setup", what, error.to_string());
        let path = registry::socket_path(&self.setup.state_dir, &self.setup.run);
        clients
            .open(&path)
            .map_err(|error| failed(&format!("a socket at {}", path.display()), error))?;
        self.entry.session = true;
        registry::write_entry(&self.setup.state_dir, &self.entry)
            .map_err(|error| failed("a writable run registry", error))?;
        self.session_deadline = Some(Instant::now() + time.duration());
        self.setup.lease = time;
        Ok(Reply::Done)
    }

    /// Lists the current process of every component.
    fn describe(&self) -> Vec<ComponentProcess> {
        let of_node = |node: &Node| {
            let of_component =
                |(component, process): (&super::protocol::ComponentDef, &nodes::Process)| ComponentProcess {
                    node: node.def.name.clone(),
                    component: component.name.clone(),
                    pid: process.last_pid,
                    generation: process.generation,
                };
            let components = node.def.components.iter().zip(&node.processes);
            components.map(of_component).collect::<Vec<_>>()
        };
        self.nodes.values().flat_map(of_node).collect()
    }

    fn claim_slot(&mut self, except: &[u8]) -> Result<Reply, InfraError> {
        self.slot = None;
        self.slot = Slot::take(except);
        self.entry.slot = self.slot.as_ref().map(|slot| slot.number);
        registry::write_entry(&self.setup.state_dir, &self.entry)
            .map_err(|error| infra_error("infra/supervisor-setup", "a writable run registry", error.to_string()))?;
        Ok(Reply::Slot(self.entry.slot))
    }

    fn define(&mut self, defs: Vec<NodeDef>) -> Result<Reply, InfraError> {
        for def in defs {
            let name = def.name.clone();
            match self.nodes.get_mut(&name) {
                Some(node) if node.is_running() => {
                    return Err(node_infra_error(
                        "infra/node-running",
                        &name,
                        "a node that is down",
                        "the node is running; stop it before redefining it",
                    ));
                }
                Some(node) => node.redefine(def),
                None => drop(self.nodes.insert(name, Node::new(def))),
            }
        }
        Ok(Reply::Done)
    }

    fn open_links(&mut self, defs: Vec<LinkDef>) -> Result<Reply, InfraError> {
        for def in defs {
            let (listen, name) = (def.listen, format!("{} -> {}", def.link.from, def.link.to));
            self.links.open(def).map_err(|error| {
                infra_error(
                    "infra/address",
                    format!("address {listen} to be free for link {name}"),
                    error.to_string(),
                )
            })?;
        }
        Ok(Reply::Done)
    }

    fn start(&mut self, names: &[String]) -> Result<Reply, InfraError> {
        for name in names {
            let node = find_node(&mut self.nodes, name)?;
            let down = |index: &usize| node.processes[*index].pid.is_none();
            let down: Vec<usize> = (0..node.processes.len()).filter(down).collect();
            if down.is_empty() {
                return Err(node_infra_error(
                    "infra/node-running",
                    name,
                    "a node with at least one component down",
                    "the node is already running",
                ));
            }
            for index in down {
                let spawned = node.spawn(index, &self.setup.exe);
                let component = &node.def.components[index];
                let mut child = spawned.map_err(|error| {
                    node_infra_error(
                        "infra/start-failed",
                        name,
                        format!("{} to start", component.binary.display()),
                        error.to_string(),
                    )
                })?;
                let process = &node.processes[index];
                let Some(pid) = process.pid else { continue };
                let event = NodeEvent::Started {
                    component: component.name.clone(),
                    pid,
                    generation: process.generation,
                    version: component.version.clone(),
                };
                self.outbox.send(&LocalMessage::Node {
                    node: name.clone(),
                    event,
                });
                let (node, event_tx) = (name.clone(), self.event_tx.clone());
                tokio::spawn(async move {
                    let status = child.wait().await.ok();
                    drop(event_tx.send(Event::Exited {
                        node,
                        index,
                        pid,
                        status,
                    }));
                });
            }
        }
        Ok(Reply::Done)
    }

    fn kill(&mut self, id: u64, name: &str, component: Option<&str>) {
        if self.has_tamper(Tamper::KillNothing) {
            return self.respond(id, Ok(Reply::Done));
        }
        let Some(component) = component else {
            return self.terminate(id, name, None, Signal::SIGKILL);
        };
        let which = find_node(&mut self.nodes, name).and_then(|node| {
            let mut components = node.def.components.iter();
            components.position(|known| known.name == component).ok_or_else(|| {
                let observed = format!("no component named {component}");
                node_infra_error("infra/io", name, "a component of the node", observed)
            })
        });
        match which {
            Ok(which) => self.terminate(id, name, Some(which), Signal::SIGKILL),
            Err(error) => self.respond(id, Err(error)),
        }
    }

    fn stop(&mut self, id: u64, name: &str, grace: Ms) {
        let Some(node) = self.nodes.get(name).filter(|node| node.is_running()) else {
            return self.terminate(id, name, None, Signal::SIGTERM);
        };
        let event = Event::GraceOver {
            node: name.to_owned(),
            generations: node.processes.iter().map(|process| process.generation).collect(),
        };
        let event_tx = self.event_tx.clone();
        tokio::spawn(async move {
            tokio::time::sleep(grace.duration()).await;
            drop(event_tx.send(event));
        });
        self.terminate(id, name, None, Signal::SIGTERM);
    }

    /// Signals a node, or one of its components, to exit, and responds when it has.
    fn terminate(&mut self, id: u64, name: &str, which: Option<usize>, signal: Signal) {
        let members = (signal == Signal::SIGTERM).then(|| self.members());
        match find_node(&mut self.nodes, name) {
            Err(error) => self.respond(id, Err(error)),
            Ok(node) if !node.is_any_running(which) => self.respond(id, Ok(Reply::Done)),
            Ok(node) => {
                node.expect_exit(which);
                match members {
                    Some(members) => node.terminate(&members),
                    None => node.kill(which),
                }
                node.paused &= which.is_some();
                node.exit_waiters.push((id, which));
                self.renew_lease();
            }
        }
    }

    /// Applies `change` to the data volume of a node, which must be down.
    fn modify_data(
        &mut self,
        name: &str,
        how: &str,
        change: impl FnOnce(&Path) -> Result<(), InfraError>,
    ) -> Result<Reply, InfraError> {
        let node = find_node(&mut self.nodes, name)?;
        if node.is_running() {
            let expected = format!("the node to be down before its files are {how}");
            return Err(node_infra_error(
                "infra/node-running",
                name,
                expected,
                "the node is running",
            ));
        }
        let Some(data) = &node.def.data else {
            return Err(node_infra_error(
                "infra/home",
                name,
                "a data volume",
                "the node has no volume",
            ));
        };
        change(data)?;
        Ok(Reply::Done)
    }

    fn pause(&mut self, name: &str) -> Result<Reply, InfraError> {
        let skip = self.has_tamper(Tamper::PauseNothing);
        let node = find_running_node(&mut self.nodes, name)?;
        if !skip {
            node.signal(Signal::SIGSTOP);
        }
        node.paused = true;
        self.renew_lease();
        Ok(Reply::Done)
    }

    fn resume(&mut self, name: &str) -> Result<Reply, InfraError> {
        let skip = self.has_tamper(Tamper::ResumeNothing);
        let node = find_running_node(&mut self.nodes, name)?;
        if !skip {
            node.signal(Signal::SIGCONT);
        }
        node.paused = false;
        Ok(Reply::Done)
    }

    fn shape_links(&mut self, shapes: &[LinkShape]) -> Result<Reply, InfraError> {
        if let Some(unknown) = shapes.iter().find(|shape| !self.links.has(&shape.link)) {
            let link = &unknown.link;
            return Err(infra_error(
                "infra/io",
                "a link defined in the plan",
                format!("{} -> {} ({}) was not reserved", link.from, link.to, link.port),
            ));
        }
        let desired: BTreeMap<_, Shape> = shapes.iter().map(|shape| (&shape.link, shape.into())).collect();
        let tamper = self.setup.tamper;
        self.links.set(|link, before| {
            let shape = Shape {
                forward_rate: before.forward_rate,
                reverse_rate: before.reverse_rate,
                ..desired.get(link).copied().unwrap_or_default()
            };
            match tamper {
                Some(Tamper::CutNothing) => Shape::default(),
                Some(Tamper::HealNothing) => Shape {
                    cut: shape.cut || before.cut,
                    latency: shape.latency.max(before.latency),
                    jitter: shape.jitter.max(before.jitter),
                    ..shape
                },
                _ => shape,
            }
        });
        if self.links.shaped_count() > 0 {
            self.renew_lease();
        }
        Ok(Reply::Done)
    }

    fn set_rate_limits(&mut self, limits: &[LinkRateLimit]) -> Result<Reply, InfraError> {
        if let Some(LinkRateLimit { from, to, .. }) =
            limits.iter().find(|bound| !self.links.connects(&bound.from, &bound.to))
        {
            let observed = format!("no link between {from} and {to}");
            return Err(infra_error("infra/io", "a link defined in the plan", observed));
        }
        let desired: BTreeMap<_, u64> = (limits.iter())
            .map(|LinkRateLimit { from, to, rate }| ((from.as_str(), to.as_str()), *rate))
            .collect();
        let tamper = self.setup.tamper;
        let rate = |from: &str, to: &str, before: Option<u64>| {
            let requested = desired.get(&(from, to)).copied();
            match tamper {
                Some(Tamper::CutNothing) => None,
                Some(Tamper::HealNothing) => requested.into_iter().chain(before).min(),
                _ => requested,
            }
        };
        self.links.set(|LinkId { from, to, .. }, before| Shape {
            forward_rate: rate(from, to, before.forward_rate),
            reverse_rate: rate(to, from, before.reverse_rate),
            ..before
        });
        if self.links.shaped_count() > 0 {
            self.renew_lease();
        }
        Ok(Reply::Done)
    }

    fn has_tamper(&self, how: Tamper) -> bool {
        self.setup.tamper == Some(how)
    }

    fn renew_lease(&mut self) {
        self.lease.renew(self.setup.lease);
    }

    /// Handles lease expiry: clears links, resumes paused nodes, and restarts killed or stopped ones.
    fn on_lease_expiry(&mut self) {
        if !self.lease.try_expire() {
            return;
        }
        let links = self.links.shaped_count();
        let paused: Vec<&str> = self
            .nodes
            .values()
            .filter(|node| node.paused)
            .map(|node| node.def.name.as_str())
            .collect();
        let down = self.nodes.values().filter(|node| node.has_exited_on_request());
        let down: Vec<String> = down.map(|node| node.def.name.clone()).collect();
        if links == 0 && paused.is_empty() && down.is_empty() {
            return;
        }
        let names = |names: &[&str]| {
            if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            }
        };
        let observed = format!(
            "no renewal; cleared {links} links; resumed: {}; restarted: {}",
            names(&paused),
            names(&down.iter().map(String::as_str).collect::<Vec<_>>()),
        );
        let expected = format!("a lease renewal within {}", self.setup.lease);
        self.outbox.send(&LocalMessage::InfraError(infra_error(
            "infra/lease-lost",
            expected,
            observed,
        )));
        self.revert();
        if self.nodes.values().any(nodes::Node::is_exiting) {
            // Nodes that are still exiting are restarted at the next expiry.
            self.renew_lease();
        }
        // Keep going if one node fails to start.
        for name in down {
            if let Err(error) = self.start(&[name]) {
                self.outbox.send(&LocalMessage::InfraError(error));
            }
        }
    }

    /// Clears all links and resumes paused nodes.
    fn revert(&mut self) {
        self.links.set(|_, _| Shape::default());
        for node in self.nodes.values_mut().filter(|node| node.paused) {
            node.signal(Signal::SIGCONT);
            node.paused = false;
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Exited {
                node,
                index,
                pid,
                status,
            } => {
                let exit = status.map_or((None, None), nodes::code_and_signal);
                match self.nodes.get_mut(&node).map(|node| &mut node.processes[index]) {
                    // A launcher script may exit on SIGTERM while its child is still shutting down.
                    Some(process) if process.in_grace => {
                        process.leader_exit = Some(exit);
                        self.schedule_grace_poll();
                    }
                    _ => self.report_exit(&node, index, pid, exit),
                }
            }
            Event::GracePoll => {
                self.polling = false;
                self.report_completed_exits();
            }
            Event::GraceOver { node, generations } => {
                if let Some(node) = self.nodes.get_mut(&node)
                    && node.processes.iter().map(|process| process.generation).eq(generations)
                {
                    node.kill(None);
                }
            }
        }
    }

    /// Returns the live processes of all nodes.
    fn members(&self) -> Vec<Member> {
        let groups: Vec<u32> = self.nodes.values().flat_map(Node::groups).collect();
        process_table::members(&self.setup.run, &groups)
    }

    fn schedule_grace_poll(&mut self) {
        if !std::mem::replace(&mut self.polling, true) {
            let event_tx = self.event_tx.clone();
            tokio::spawn(async move {
                tokio::time::sleep(GRACE_POLL).await;
                drop(event_tx.send(Event::GracePoll));
            });
        }
    }

    /// Reports the deferred exits of the nodes that have no process left, or whose grace period is over.
    fn report_completed_exits(&mut self) {
        let members = self.members();
        let (mut completed, mut waiting) = (Vec::new(), false);
        for (name, node) in &self.nodes {
            for (index, process) in node.processes.iter().enumerate() {
                let Some((pid, exit)) = process.pid.zip(process.leader_exit) else {
                    continue;
                };
                if process.in_grace && members.iter().any(|member| node.owns(member)) {
                    waiting = true;
                } else {
                    completed.push((name.clone(), index, pid, exit));
                }
            }
        }
        for (name, index, pid, exit) in completed {
            self.report_exit(&name, index, pid, exit);
        }
        if waiting {
            self.schedule_grace_poll();
        }
    }

    fn report_exit(&mut self, name: &str, index: usize, pid: u32, (code, signal): (Option<i32>, Option<i32>)) {
        let Some(node) = self.nodes.get_mut(name) else { return };
        node.mark_exited(index, pid);
        let process = &node.processes[index];
        let log = if process.exit_requested {
            ExitLog::default()
        } else {
            node.exit_log(index)
        };
        let event = NodeEvent::Exited {
            component: node.def.components[index].name.clone(),
            pid,
            generation: process.generation,
            code,
            signal,
            requested: process.exit_requested,
            tail: log.tail(),
            cause: log.cause_of_exit(signal),
        };
        self.outbox.send(&LocalMessage::Node {
            node: name.to_owned(),
            event,
        });
        if !node.is_running() && !node.exit_waiters.is_empty() {
            // Kill any children that left their process group. The probes detect those that survive the timeout.
            drop(process_table::kill_node(&self.setup.run, name, STRAY_TIMEOUT));
        }
        for id in node.take_completed_requests() {
            let result = Ok(Reply::Done);
            self.outbox.send(&LocalMessage::Response { id, result });
        }
    }

    /// Runs a job in the background. Teardown finds its leftover processes by the run ID.
    fn run_job(&mut self, id: u64, job: JobDef) {
        let exe = self.setup.exe.clone();
        let outbox = self.outbox.clone();
        // Spawn from the main thread, as for nodes.
        let spawned = (|| {
            tokio::process::Command::from(nodes::shim_command(&exe, &[], &job.binary, &job.args))
                .env_clear()
                .envs(&job.env)
                .current_dir(&job.home)
                .stdout(std::fs::File::create(&job.stdout)?)
                .stderr(std::fs::File::create(&job.stderr)?)
                .spawn()
        })();
        let mut child = match spawned {
            Ok(child) => child,
            Err(error) => {
                let expected = format!("{} to start for job {}", job.binary.display(), job.name);
                return self.respond(id, Err(infra_error("infra/start-failed", expected, error.to_string())));
            }
        };
        tokio::spawn(async move {
            let pid = child.id();
            let ended = tokio::time::timeout(job.timeout.duration(), child.wait()).await;
            if let Some(pid) = pid {
                process_table::signal_group(pid, Signal::SIGKILL);
            }
            let reply = match ended {
                Ok(status) => Reply::Job {
                    code: status.ok().and_then(|status| status.code()),
                    timed_out: false,
                },
                Err(_) => Reply::Job {
                    code: None,
                    timed_out: true,
                },
            };
            outbox.send(&LocalMessage::Response { id, result: Ok(reply) });
        });
    }

    /// Reverts faults, terminates all processes, and removes the node homes and the registry entry.
    async fn teardown(
        &mut self,
        TeardownOptions {
            request_id,
            grace,
            keep_homes,
        }: TeardownOptions,
    ) {
        self.revert();
        let members = self.members();
        for node in self.nodes.values_mut() {
            node.expect_exit(None);
            if grace > Ms(0) {
                node.terminate(&members);
            }
        }
        if grace > Ms(0) {
            self.wait_for_exits(grace.duration()).await;
        }
        for node in self.nodes.values_mut() {
            node.kill(None);
        }
        self.wait_for_exits(KILL_TIMEOUT).await;
        let mut left: Vec<String> = Vec::new();
        // Children that left their process group still have the run ID in their environment.
        for pid in process_table::kill_run(&self.setup.run, KILL_TIMEOUT) {
            left.push(format!("process {pid} did not exit"));
        }
        self.links.close();
        let Setup {
            run, homes, state_dir, ..
        } = &self.setup;
        if !keep_homes && let Err(error) = registry::remove_homes(homes, run) {
            left.push(format!("{} was not removed: {error}", homes.display()));
        }
        if left.is_empty() {
            registry::remove_entry(state_dir, run);
        }
        self.slot = None;
        if let Some(id) = request_id {
            self.respond(id, Ok(Reply::Leftovers(left)));
        }
    }

    async fn wait_for_exits(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while self.nodes.values().any(Node::is_running) {
            match tokio::time::timeout_at(deadline, self.events.recv()).await {
                Ok(Some(event)) => self.handle_event(event),
                Ok(None) | Err(_) => return,
            }
        }
    }
}

fn find_node<'a>(nodes: &'a mut BTreeMap<String, Node>, name: &str) -> Result<&'a mut Node, InfraError> {
    nodes
        .get_mut(name)
        .ok_or_else(|| node_infra_error("infra/io", name, "a defined node", "no node has this name"))
}

fn find_running_node<'a>(nodes: &'a mut BTreeMap<String, Node>, name: &str) -> Result<&'a mut Node, InfraError> {
    let node = find_node(nodes, name)?;
    if node.is_running() {
        Ok(node)
    } else {
        Err(node_infra_error(
            "infra/node-down",
            name,
            "a running node",
            "the node is down",
        ))
    }
}
