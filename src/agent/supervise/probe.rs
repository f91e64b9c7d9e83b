//! The prober: a child process of the supervisor that inspects the node's process and links, so that a fault is
//! verified by a different process than the one that injects it.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use trialnet_host::binary::running::hash_executables;
use trialnet_host::process_table::ProcessId;
use trialnet_model::Ms;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::volume::Writable;
use trialnet_model::record::process::ExecutionState;
use trialnet_tasks as tasks;

use super::protocol::{ProcessState, SocketReport};
use crate::data::corrupt;
use crate::net::link_probe::LinkProbe;
use crate::net::proxy::SpecLink;
use crate::net::udp_probe::{ProbeListeners, UdpProbe};
use crate::net::{link_probe, reachability, socket_owners};
use crate::remove_markers;
use crate::wire::{Client, Connection, Response, encode};

/// The source IP of the prober's connections, by which they are told apart from the node's.
const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 77, 255, 255));
/// How long the supervisor keeps the prober process without a request.
const IDLE: Duration = Duration::from_secs(10);

/// A request to the prober, the child process that verifies faults. The supervisor forwards the reply to trialnet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ProberRequest {
    /// Reads whether a process is running, paused or gone. The first field is the process, or `None` if it was never
    /// started. The second is its start count, which the reply repeats.
    State(Option<ProcessId>, u32),
    /// Tests whether data crosses these links. The second field is the timeout for the first byte on a new connection.
    Links(Vec<LinkProbe>, Ms),
    /// Lists the component's sockets, to find out whether its connections go through the link proxies.
    Sockets {
        /// The PID of the component's main process; `None` if it is not running.
        main_pid: Option<u32>,
        /// The links from this container to other nodes. The prober looks for connections to each link's proxy.
        links: Vec<SpecLink>,
    },
    /// Hashes the programs of the process with this PID, if there is one, and of its descendants.
    Executables(Option<u32>),
    /// Hashes the files under `root` that match a glob pattern.
    Digests { root: PathBuf, pattern: String },
    /// Checks whether this directory is writable.
    Volume(PathBuf),
    /// Repeats an operation on a test file in this directory.
    #[cfg(target_os = "linux")]
    MeasureDisk(PathBuf, trialnet_model::fault::disk::DiskOperation),
    /// Writes the marker files of a power loss into this directory.
    #[cfg(target_os = "linux")]
    WriteMarkers(PathBuf),
    /// Measures the resource usage of a stressor process; `None` if the fault has not started one.
    MeasureStress(Option<ProcessId>),
    /// Listens for, sends or counts the datagrams that measure packet loss.
    Udp(UdpProbe),
    /// Connects to other pods.
    TestPeers(Vec<reachability::Peer>),
}

/// Runs the prober, the supervisor's child process that verifies faults, until its standard input closes.
#[tokio::main(flavor = "current_thread")]
pub async fn run() -> ExitCode {
    let Ok(mut connection) = Connection::stdio() else {
        return ExitCode::FAILURE;
    };
    let listeners = ProbeListeners::default();
    while let Some((request, responder)) = connection.next_request().await {
        let listeners = listeners.clone();
        tasks::spawn(async move { responder.respond(handle_request(request, &listeners).await) });
    }
    ExitCode::SUCCESS
}

async fn handle_request(request: ProberRequest, listeners: &ProbeListeners) -> Response {
    match request {
        ProberRequest::State(process, generation) => encode(ProcessState {
            pid: process.map(|process| process.pid),
            generation,
            run: process.map_or(ExecutionState::Gone, ProcessId::state),
        }),
        ProberRequest::Links(links, timeout) => encode(link_probe::probe_links(links, source, timeout).await?),
        ProberRequest::Sockets { main_pid, links } => encode(socket_report(main_pid, links)),
        ProberRequest::Executables(main_pid) => encode(main_pid.map_or_default(hash_executables)),
        ProberRequest::Digests { root, pattern } => encode(corrupt::digests(&root, &pattern)?),
        ProberRequest::Volume(root) => {
            encode(check_writable(&root).context(InfraCode::Prober, "cannot test whether the volume is writable")?)
        }
        #[cfg(target_os = "linux")]
        ProberRequest::MeasureStress(Some(process)) => encode(crate::process::stress_usage::measure(process).await),
        ProberRequest::MeasureStress(_) => encode(None::<()>),
        #[cfg(target_os = "linux")]
        ProberRequest::MeasureDisk(root, operation) => {
            encode(crate::data::disk::probe::measure(root, operation).await?)
        }
        #[cfg(target_os = "linux")]
        ProberRequest::WriteMarkers(root) => encode(crate::data::disk::probe::write_markers(root).await?),
        ProberRequest::TestPeers(peers) => encode(reachability::test_peers(&peers).await),
        ProberRequest::Udp(probe) => {
            let result = listeners.run(probe, None).await;
            result.context(InfraCode::Prober, "a UDP probe failed")
        }
    }
}

/// Checks whether a directory is writable, from its mount flags and by creating a file in it.
fn check_writable(dir: &Path) -> io::Result<Writable> {
    let mount = nix::sys::statvfs::statvfs(dir)?;
    let name = dir.join(format!(".trialnet-probe-{}", std::process::id()));
    let write_error = match fs_err::OpenOptions::new().write(true).create_new(true).open(&name) {
        Ok(_created) => fs_err::remove_file(&name).map(|()| None)?,
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Some("Read-only file system".to_owned()),
        Err(error) => Some(error.to_string()),
    };
    Ok(Writable {
        read_only: mount.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY),
        write_error,
    })
}

fn socket_report(main_pid: Option<u32>, links: Vec<SpecLink>) -> Option<SocketReport> {
    let sockets = socket_owners::socket_table()?;
    let mut proxied = Vec::new();
    for link in links {
        let mut clients = sockets.iter().filter_map(|socket| socket.client_of(link.listen));
        if clients.any(|client| client.ip() != SOURCE) {
            proxied.push(link.link);
        }
    }
    let held = socket_owners::held_by(&main_pid.into_iter().collect(), &sockets);
    let held = held.into_values().flatten();
    Some(SocketReport {
        proxied,
        external: held.filter(|socket| !socket.local.ip().is_loopback()).collect(),
    })
}

fn source(link: SocketAddr) -> Option<IpAddr> {
    // The path that bypasses the injector leaves the pod, so it cannot use a loopback source address.
    (link.is_ipv4() && link.ip().is_loopback()).then_some(SOURCE)
}

/// The supervisor's handle to its child process that verifies faults. The process starts on demand and exits when idle.
#[derive(Debug)]
pub(super) struct Prober {
    agent_command: Vec<String>,
    client: Option<Client<ProberRequest>>,
    /// The PIDs of the prober processes that the supervisor has started and not yet reaped.
    pub(super) pids: BTreeSet<u32>,
}

impl Prober {
    /// Creates a handle with no prober process yet. `agent_command` is the command line that runs trialnet's binary.
    pub(super) const fn new(agent_command: Vec<String>) -> Self {
        Self {
            agent_command,
            client: None,
            pids: BTreeSet::new(),
        }
    }

    /// Sends a request to the prober process, starting one if none is running. Returns a future of the response.
    pub(super) fn request(
        &mut self,
        request: ProberRequest,
    ) -> Result<impl Future<Output = Response> + use<>, InfraError> {
        let client = match self.client.take().filter(|client| !client.is_closed()) {
            Some(client) => client,
            None => self
                .spawn()
                .context(InfraCode::Prober, "cannot start the process that verifies faults")?,
        };
        let response = self.client.insert(client).send(request);
        Ok(async move {
            let message = "the process that verifies faults exited before responding";
            response
                .await
                .map_err(|_| InfraError::new(InfraCode::Prober, message))?
        })
    }

    /// Starts a prober process and connects to it. Uses `std::process`, because the supervisor reaps its children.
    fn spawn(&mut self) -> io::Result<Client<ProberRequest>> {
        let (exe, args) = self.agent_command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut child = remove_markers(Command::new(exe).args(args).arg("supervise-probe"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        self.pids.insert(child.id());
        let input = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let output = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut connection = Connection::from_pipes(input.into(), output.into())?;
        let client = Client::default();
        client.attach(&connection, |_| {});
        let receiver = client.clone();
        tasks::spawn(async move {
            loop {
                match tokio::time::timeout(IDLE, receiver.receive::<()>(&mut connection)).await {
                    Ok(Ok(_)) => {}
                    Err(_) if receiver.has_pending(|_| true) => {}
                    Ok(Err(_)) | Err(_) => return receiver.close(),
                }
            }
        });
        Ok(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failure_to_start_the_prober_is_reported() {
        let mut prober = Prober::new(vec!["/no/such/program".to_owned()]);
        for _ in 0..2 {
            let error = prober.request(ProberRequest::State(None, 0)).err().unwrap();
            assert_eq!(error.code(), InfraCode::Prober);
            assert!(error.to_string().contains("No such file"), "{error}");
        }
        assert!(prober.pids.is_empty());
    }

    #[tokio::test]
    async fn prober_reports_process_state() {
        let me = ProcessId::from_pid(std::process::id());
        let response = handle_request(ProberRequest::State(me, 1), &ProbeListeners::default()).await;
        let state: ProcessState = crate::wire::decode(response.unwrap()).unwrap();
        assert_eq!(state.run, ExecutionState::Running);
    }
}
