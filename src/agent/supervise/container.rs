//! The supervisor that runs as PID 1 of a component's container. It also starts the processes that cause stress and
//! that verify faults.
//!
//! The supervisor saves its state to a file. After a container restart, it therefore continues its start counts and
//! event numbers, keeps a killed process down and restores link faults. It starts a new fault lease, because trialnet
//! could not renew the old one while the container was down.
//!
//! A process that exits on its own stays down until a start is requested. The exit is reported as an event and never
//! causes a restart loop.

mod output;
mod platform;
mod state;
mod stressors;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use trialnet_host::{NODE_VARIABLE, RUN_VARIABLE};
use trialnet_logs::crash::ExitLog;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::link::{LinkId, LinkProbeOptions};
use trialnet_model::{Ms, StopLimits};
use trialnet_tasks as tasks;

use self::platform::Container;
use super::node::{Exit, Node};
use super::probe::ProberRequest;
use super::protocol::{ComponentDef, NodeDef, Spec, SupervisorRequest};
use super::supervisor::{Platform, Supervisor, Wakeup, data_volume, describe_count};
use crate::COMPONENT_VARIABLE;
use crate::data::{self, files, large_files};
use crate::net::link_probe::LinkProbe;
use crate::net::{proxy, tunnel};
use crate::process::cpu_wait::CpuWaitMeter;
use crate::process::launch;
use crate::process::usage::UsageMeter;
use crate::wire::token::check_token;
use crate::wire::{self, Responder, Server};

/// Arguments of the subcommand `supervise`.
#[derive(Clone, Debug, clap::Args)]
pub struct SuperviseArgs {
    /// The JSON file that specifies what to run
    #[arg(long)]
    pub spec: PathBuf,
}

/// Arguments of the subcommand `supervise-install`, which copies trialnet's binary to a volume of the pod.
#[derive(Clone, Debug, clap::Args)]
pub struct InstallArgs {
    /// The directory into which this binary and the files next to it are copied
    pub to: PathBuf,
}

/// The grace period that the supervisor gives the node when the container is stopped. It is practically unlimited,
/// because the kubelet enforces the pod's termination grace period.
const UNLIMITED_GRACE: StopLimits = StopLimits::fixed(Ms::secs(365 * 24 * 3600));
/// The exit code if the supervisor itself fails.
const CANNOT_RUN: u8 = 125;
/// The exit code that a shell reports for SIGKILL.
const KILLED: u8 = 137;

/// The file in the state directory that holds the configuration of a [`SupervisorRequest::Redefine`]. The kubelet
/// updates the mounted configuration file only some time after its ConfigMap.
const REDEFINED_SPEC: &str = "redefined.spec";

/// Runs the supervisor until SIGTERM or a crash request.
pub fn run(SuperviseArgs { spec }: &SuperviseArgs) -> ExitCode {
    exit_code(try_run(spec))
}

/// Copies the trialnet binary and any bundled libraries to a directory that other containers mount.
pub fn install(InstallArgs { to }: &InstallArgs) -> ExitCode {
    // If trialnet was started through its loader, this is the loader's path, which is in the same directory.
    let exe = std::env::current_exe();
    let copied = exe.and_then(|exe| files::install(exe.parent().unwrap_or(Path::new("/")), to));
    exit_code(copied.map(|()| 0))
}

/// Receives the node's large files from trialnet, in an init container.
pub fn receive(args: &large_files::ReceiveArgs) -> ExitCode {
    exit_code(large_files::receive(args).map(|()| 0))
}

fn exit_code(result: io::Result<u8>) -> ExitCode {
    result.inspect_err(|error| log(error)).unwrap_or(CANNOT_RUN).into()
}

/// Writes a line to standard error, which is part of the container's log.
fn log(message: impl std::fmt::Display) {
    // There is nowhere to report a failure to log.
    drop(writeln!(io::stderr(), "trialnet supervise: {message}"));
}

fn try_run(spec: &Path) -> io::Result<u8> {
    let mut spec: Spec = serde_json::from_slice(&fs_err::read(spec)?)?;
    let redefined = spec.state.join(REDEFINED_SPEC);
    if redefined.try_exists()? {
        spec = serde_json::from_slice(&fs_err::read(redefined)?)?;
    }
    if spec.protocol != wire::VERSION {
        return Err(io::Error::other(format!(
            "the supervisor's spec file has protocol version {}, but this binary uses version {}",
            spec.protocol,
            wire::VERSION
        )));
    }
    if let Some(program) = &mut spec.program {
        match launch::find_binary(program, spec.search.as_ref(), &spec.env, &spec.table) {
            Ok(binary) => *program = binary,
            Err(reason) => return Ok(launch::report_not_found(reason)),
        }
        spec.unset_env = launch::render_prefixes(&spec.unset_env, program)?;
    }
    #[cfg(target_os = "linux")]
    while spec.needs_fuse && !crate::data::disk::is_mounted(&spec.home) {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    crate::net::reachability::wait_for_names(&spec.peer_names);
    // The node runs as the same user. This keeps it from tracing the supervisor or reading the token from its memory.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_dumpable(false)?;
    super::run_main_loop(async |proxies| serve(spec, proxies).await)
}

/// Runs the main loop and returns the exit code.
async fn serve(spec: Spec, proxies: Handle) -> io::Result<u8> {
    // An image can declare any of these as its stop signal.
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut quit = signal(SignalKind::quit())?;
    let _ignored = signal(SignalKind::hangup())?;
    let mut server = listen(&spec).await?;
    let tunnels = proxies
        .spawn(TcpListener::bind(("127.0.0.1", spec.tunnel)))
        .await?
        .map_err(|error| io::Error::other(format!("cannot listen on 127.0.0.1:{}: {error}", spec.tunnel)))?;
    proxies.spawn(tunnel::serve(tunnels));
    let mut supervisor = ContainerSupervisor::start(spec, proxies)?;
    let code = loop {
        if let Some(code) = supervisor.exit_code() {
            break code;
        }
        tokio::select! {
            Some((request, responder)) = server.next_request() => supervisor.handle(request, responder),
            wakeup = supervisor.core.wait() => match wakeup {
                Wakeup::Poll => supervisor.core.poll_processes().await,
                Wakeup::LeaseExpired => supervisor.on_lease_expiry(),
            },
            _ = term.recv() => supervisor.on_stop_signal(),
            _ = interrupt.recv() => supervisor.on_stop_signal(),
            _ = quit.recv() => supervisor.on_stop_signal(),
        }
    };
    server.close().await;
    Ok(code)
}

/// Listens on the control port for clients that have the run's token.
async fn listen(spec: &Spec) -> io::Result<Server<SupervisorRequest>> {
    let digest = spec.token_digest.clone();
    Server::on_loopback(spec.control, move |request| {
        let SupervisorRequest::Hello { token, .. } = &request else {
            let reason = "the client did not send a token in its first request";
            return Err(InfraError::new(InfraCode::SupervisorRefused, reason));
        };
        check_token(token, &digest)?;
        Ok(request)
    })
    .await
}

/// The exit code that the supervisor uses once the node's process has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitPlan {
    /// The supervisor exits with this code.
    With(u8),
    /// The supervisor exits with the exit code of the node's process.
    AsProcess,
}

/// The supervisor that runs as PID 1 of a container. It controls one component of one node.
struct ContainerSupervisor {
    core: Supervisor<Container>,
    /// Whether a fault keeps another component of the node down.
    sibling_down: bool,
    exit_plan: Option<ExitPlan>,
    cpu_wait: CpuWaitMeter,
    usage: UsageMeter,
}

impl ContainerSupervisor {
    /// Opens the link proxies, restores the previous container's state, and starts the node's process unless it must
    /// stay stopped.
    fn start(spec: Spec, proxies: Handle) -> io::Result<Self> {
        let mut node = Node::new(define_node(&spec)?, None);
        let mut core = Supervisor::new(Container::new(spec.clone())?, proxies, spec.lease);
        for link in spec.links {
            core.links.open_named(link).map_err(io::Error::other)?;
        }
        node.processes[0] = core.platform.state.process;
        // A process recorded as running died with its container; only the kubelet knows its exit status.
        node.report_exit(0, Exit::default(), &ExitLog::default(), &mut core.platform);
        // Skip links that the current spec lacks, and faults that do not survive a container restart.
        let mut shapes = core.platform.state.links.clone();
        shapes.retain(|shape| core.links.has(&shape.link) && !shape.drops);
        core.set_links(&shapes, &[]).map_err(io::Error::other)?;
        if node.processes[0].is_held_by_fault() {
            core.acquire_lease();
        }
        if !node.processes[0].held_down
            && !node.processes[0].leased
            && let Err(error) = node.start(&mut core.platform)
        {
            core.platform.report(error);
        }
        core.nodes.insert(spec.node, node);
        Ok(Self {
            core,
            sibling_down: false,
            exit_plan: None,
            cpu_wait: CpuWaitMeter::default(),
            usage: UsageMeter::default(),
        })
    }

    fn node(&mut self) -> &mut Node {
        self.core.nodes.values_mut().next().expect("`start` adds the node")
    }

    fn handle(&mut self, request: SupervisorRequest, responder: Responder) {
        let core = &mut self.core;
        let mut result = Ok(());
        match request {
            SupervisorRequest::Hello { after, .. } => return core.platform.subscribe(after, responder),
            SupervisorRequest::Acknowledge(id) => core.platform.acknowledge(id),
            SupervisorRequest::Renew => {
                core.renew_lease();
                let groups: Vec<_> = self.node().groups().collect();
                let starved = self.cpu_wait.find_starved(&groups);
                return responder.respond(Ok(starved.into_values().max_by_key(|wait| wait.waited)));
            }
            SupervisorRequest::MeasureProcesses => {
                let groups: Vec<_> = self.node().groups().collect();
                return responder.respond(Ok(self.usage.measure(&groups).into_values().next()));
            }
            SupervisorRequest::MeasureData => {
                let volumes = core.platform.spec.volumes.clone();
                // A disk fault can block this thread. Unlike a blocking task, it does not delay the supervisor's exit.
                let spawned = std::thread::Builder::new().spawn(move || {
                    responder.respond(data::measure_size(&volumes).context(InfraCode::Io, "cannot measure the data"));
                });
                // Without a thread, the request times out.
                return drop(spawned);
            }
            SupervisorRequest::Crash => {
                self.exit_container();
                return self.node().respond_after_exit(None, responder);
            }
            SupervisorRequest::Redefine(spec) => result = self.redefine(&spec),
            SupervisorRequest::SiblingDown => {
                self.sibling_down = true;
                core.acquire_lease();
            }
            SupervisorRequest::MarkReadOnly(read_only) => {
                core.platform.read_only = read_only;
                core.acquire_lease();
            }
            SupervisorRequest::Shape(shapes) => {
                result = core.set_links(&shapes, &[]).map(|()| core.platform.save_links(shapes));
            }
            SupervisorRequest::Stress(desired) => {
                core.acquire_lease();
                let started = core.platform.stressors.set(&desired);
                result = started.context(InfraCode::StartFailed, "cannot start a stressor");
            }
            SupervisorRequest::Exec { exec, aliases } => return core.platform.exec(&exec, aliases, responder),
            request => return self.delegate(request, responder),
        }
        let node = &self.core.platform.spec.node;
        responder.respond(result.map_err(|error| error.on_node(node)));
    }

    /// Saves `spec` for the next container, and lets that container start the process.
    fn redefine(&mut self, spec: &Spec) -> Result<(), InfraError> {
        let path = self.core.platform.spec.state.join(REDEFINED_SPEC);
        let text = serde_json::to_vec(spec).expect("a spec has only string keys");
        trialnet_host::files::write_atomically(&path, &text, 0o644)
            .context(InfraCode::Io, "cannot save the new configuration")?;
        self.node().processes[0].held_down = false;
        let process = self.node().processes[0];
        self.core.platform.save(&process);
        Ok(())
    }

    /// Passes a request that verifies a fault to the prober process, and any other request to the [`Supervisor`].
    fn delegate(&mut self, request: SupervisorRequest, responder: Responder) {
        let process = self.node().processes[0];
        let volume = data_volume(&self.node().def).map(Path::to_owned);
        let Container { spec, stressors, .. } = &self.core.platform;
        let probe = match request {
            SupervisorRequest::State => Ok(ProberRequest::State(process.leader, process.generation)),
            SupervisorRequest::Probe { links, options } => link_probes(spec, &links, &options),
            SupervisorRequest::Sockets => Ok(ProberRequest::Sockets {
                main_pid: process.group(),
                links: spec.links.clone(),
            }),
            SupervisorRequest::Executables => Ok(ProberRequest::Executables(process.group())),
            SupervisorRequest::Digests(pattern) => volume.map(|root| ProberRequest::Digests { root, pattern }),
            SupervisorRequest::Volume => volume.map(ProberRequest::Volume),
            #[cfg(target_os = "linux")]
            SupervisorRequest::MeasureDisk(operation) => volume.map(|root| ProberRequest::MeasureDisk(root, operation)),
            #[cfg(target_os = "linux")]
            SupervisorRequest::WriteMarkers => volume.map(ProberRequest::WriteMarkers),
            SupervisorRequest::MeasureStress(fault) => {
                Ok(ProberRequest::MeasureStress(stressors.last.get(&fault).copied()))
            }
            SupervisorRequest::Udp(probe) => Ok(ProberRequest::Udp(probe)),
            SupervisorRequest::TestPeers(peers) => Ok(ProberRequest::TestPeers(peers)),
            request => {
                self.sibling_down &= request != SupervisorRequest::Start;
                return self.core.handle(&spec.node.clone(), None, request, responder);
            }
        };
        let node = spec.node.clone();
        let response = probe.and_then(|probe| self.core.platform.prober.request(probe));
        tasks::spawn(async move {
            let result = async { response?.await }.await;
            responder.respond(result.map_err(|error| error.on_node(node)));
        });
    }

    fn on_stop_signal(&mut self) {
        self.exit_plan = Some(if self.core.is_running() {
            ExitPlan::AsProcess
        } else {
            ExitPlan::With(0)
        });
        self.core.terminate_all(Some(UNLIMITED_GRACE));
    }

    /// Kills the node's process and makes the supervisor exit, so that the kubelet creates a new container.
    fn exit_container(&mut self) {
        self.exit_plan = Some(ExitPlan::With(KILLED));
        self.core.terminate_all(None);
    }

    /// Returns the code with which the supervisor must exit now; `None` if no exit is planned or the node still runs.
    fn exit_code(&self) -> Option<u8> {
        let plan = self.exit_plan?;
        if self.core.is_running() {
            return None;
        }
        let Exit { code, signal } = match plan {
            ExitPlan::With(code) => return Some(code),
            ExitPlan::AsProcess => self.core.platform.last_exit,
        };
        let code = code.or(signal.map(|signal| 128 + signal));
        Some(code.map_or(KILLED, |code| u8::try_from(code).unwrap_or(u8::MAX)))
    }

    fn on_lease_expiry(&mut self) {
        let read_only = self.core.platform.read_only;
        let stressor_count = self.core.platform.stressors.running.len();
        let is_filling = self.core.platform.stressors.is_filling();
        // An exit while the disk was full or another component was down is an effect of that fault.
        let is_caused_by_fault = std::mem::take(&mut self.sibling_down) || is_filling;
        let process = &mut self.node().processes[0];
        process.held_down |= is_caused_by_fault && !process.running;
        let also = [
            describe_count("killed", stressor_count, "stressor"),
            read_only.then(|| "restarted the container to make its volume writable".to_owned()),
        ];
        self.core.revert_faults(also.into_iter().flatten().collect());
        self.core.platform.stressors.retain(&BTreeMap::new());
        self.core.platform.save_links(Vec::new());
        if read_only {
            self.node().processes[0].held_down = false;
            self.exit_container();
        } else {
            self.core.restart_held();
        }
    }
}

/// Converts the supervisor's configuration into the definition of a node with a single component.
fn define_node(spec: &Spec) -> io::Result<NodeDef> {
    let (exe, exe_args) = spec.agent_command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let (binary, args) = match &spec.program {
        Some(program) => (program.clone(), spec.args.clone()),
        None => (exe.into(), [exe_args, &spec.args].concat()),
    };
    let mut env = spec.env.clone();
    env.entry("HOME".to_owned()).or_insert(spec.home.display().to_string());
    let markers = [
        (RUN_VARIABLE, spec.run.as_str()),
        (NODE_VARIABLE, spec.node.as_str()),
        (COMPONENT_VARIABLE, spec.component.as_str()),
    ];
    env.extend(markers.map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(NodeDef {
        name: spec.node.clone(),
        home: spec.home.clone(),
        volumes: spec.volumes.clone(),
        components: vec![ComponentDef {
            name: spec.component.clone(),
            version: spec.version.clone(),
            binary,
            args,
            env,
        }],
    })
}

/// Builds the prober's request to test these `links`, with their addresses from `spec`.
fn link_probes(spec: &Spec, links: &[LinkId], options: &LinkProbeOptions) -> Result<ProberRequest, InfraError> {
    let mut probes = Vec::new();
    for id in links {
        let Some(link) = spec.links.iter().find(|link| link.link == *id) else {
            return Err(proxy::unknown_link(id));
        };
        let direct = format!("{}:{}", link.host, link.port);
        probes.push(LinkProbe::new(id, link.listen, direct, options));
    }
    Ok(ProberRequest::Links(probes, options.timeout))
}
