//! The prober: a child process of the supervisor that inspects the node's process and links, so that a fault is
//! verified by a different process than the one that injects it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::link::{LinkEvidence, PROBER, ProbeBurst};
use trialnet_model::process::{RunState, StressUsage};
use trialnet_model::record::json_line;
use trialnet_model::sync::lock;
use trialnet_model::volume::{Digest, Writable};

use super::protocol::{SocketReport, SpecLink};
use crate::link_probe::LinkProbe;
use crate::process_table::ProcessId;
use crate::udp_probe::ProbeListeners;
use crate::{COMPONENT_VARIABLE, NODE_VARIABLE, RUN_VARIABLE, corrupt, link_probe, ownership, udp_probe};

/// The source address of the prober's connections. No node or link uses it.
const SOURCE: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 77, 255, 255));
/// The idle time after which the prober exits.
const IDLE: Duration = Duration::from_secs(10);

/// A request line on the prober's standard input.
#[derive(Debug, Serialize, Deserialize)]
struct Call {
    id: u64,
    request: ProberRequest,
}

/// A response line on the prober's standard output.
#[derive(Debug, Serialize, Deserialize)]
struct ResponseLine {
    id: u64,
    response: Result<ProberResponse, InfraError>,
}

/// A request to the prober.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum ProberRequest {
    /// Reads the state of a process.
    State(ProcessId),
    /// Probes links.
    Links {
        /// The links to probe.
        links: Vec<LinkProbe>,
        /// The timeout for the first byte on a new connection.
        timeout: Ms,
    },
    /// Lists the component's sockets.
    Sockets {
        /// The PID of its main process, if it is running.
        main_pid: Option<u32>,
        /// The links that it may dial.
        links: Vec<SpecLink>,
    },
    /// Hashes files.
    Files {
        /// The node name, for errors.
        node: String,
        /// The root directory.
        root: PathBuf,
        /// The glob pattern.
        pattern: String,
    },
    /// Checks whether this directory is writable.
    Volume(PathBuf),
    /// Measures the resource usage of a stressor.
    MeasureStress(ProcessId),
    /// Opens a UDP probe listener.
    Listen,
    /// Sends a probe burst.
    Send {
        /// The destinations.
        to: Vec<SocketAddr>,
        /// The sender ID in each datagram.
        sender: u16,
        /// The burst sent to each destination.
        burst: ProbeBurst,
    },
    /// Closes a UDP probe listener and reads its counts.
    ReadCounts {
        /// The listener's port.
        port: u16,
    },
}

/// A successful response from the prober.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum ProberResponse {
    /// The state of the process.
    State(RunState),
    /// The evidence for each link, in request order.
    Links(Vec<LinkEvidence>),
    /// The component's sockets, if the kernel lists them.
    Sockets(Option<SocketReport>),
    /// The digests of the matching files.
    Files(Vec<Digest>),
    /// Whether the directory is writable.
    Volume(Writable),
    /// The stressor's usage; `None` if it is not running.
    StressUsage(Option<StressUsage>),
    /// A UDP probe listener was opened.
    Listening {
        /// The listener's port.
        port: u16,
    },
    /// The probe burst was sent.
    Sent {
        /// The time taken to send it.
        took: Ms,
    },
    /// The counts of a UDP probe listener.
    Counts {
        /// The number of datagrams, by sender ID.
        counts: BTreeMap<u16, u32>,
        /// The number of datagrams dropped because the receive buffer was full.
        overrun: u64,
    },
}

/// Runs the prober until standard input closes, at the latest when the supervisor exits.
#[must_use]
pub fn run() -> ExitCode {
    let runtime = Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve_requests())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn serve_requests() -> io::Result<()> {
    let mut requests = lines(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut responses = pipe::Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?)?;
    let (sender, mut outgoing) = mpsc::unbounded_channel();
    let listeners = ProbeListeners::default();
    loop {
        tokio::select! {
            line = requests.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                let Call { id, request } = serde_json::from_str(&line)?;
                let (sender, listeners) = (sender.clone(), listeners.clone());
                tokio::spawn(async move { drop(sender.send(ResponseLine { id, response: handle_request(request, &listeners).await })) });
            }
            Some(message) = outgoing.recv() => {
                let message: ResponseLine = message;
                responses.write_all(&json_line(&message)?).await?;
            }
        }
    }
}

async fn handle_request(request: ProberRequest, listeners: &ProbeListeners) -> Result<ProberResponse, InfraError> {
    let failed = |error: io::Error| infra_error(PROBER, "a successful UDP probe", error.to_string());
    match request {
        ProberRequest::Listen => {
            let port = udp_probe::socket()
                .and_then(|socket| listeners.listen(socket))
                .map_err(failed)?;
            Ok(ProberResponse::Listening { port })
        }
        ProberRequest::Send { to, sender, burst } => {
            let begun = Instant::now();
            let sockets = udp_probe::sockets(burst).map_err(failed)?;
            udp_probe::send(sockets, &to, sender, burst).await.map_err(failed)?;
            let took = begun.elapsed().into();
            Ok(ProberResponse::Sent { took })
        }
        ProberRequest::ReadCounts { port } => {
            let (counts, overrun) = listeners.take_counts(port).map_err(failed)?;
            Ok(ProberResponse::Counts { counts, overrun })
        }
        ProberRequest::Sockets { main_pid, links } => Ok(ProberResponse::Sockets(socket_report(main_pid, links))),
        ProberRequest::State(proc) => Ok(ProberResponse::State(proc.state())),
        #[cfg(target_os = "linux")]
        ProberRequest::MeasureStress(proc) => Ok(ProberResponse::StressUsage(super::usage::measure(proc).await)),
        #[cfg(not(target_os = "linux"))]
        ProberRequest::MeasureStress(_) => Ok(ProberResponse::StressUsage(None)),
        ProberRequest::Volume(root) => check_writable(&root)
            .map(ProberResponse::Volume)
            .map_err(|error| infra_error(PROBER, "a successful volume probe", error.to_string())),
        ProberRequest::Files { node, root, pattern } => {
            corrupt::digests(&node, &root, &pattern).map(ProberResponse::Files)
        }
        ProberRequest::Links { links, timeout } => link_probe::probe_links(links, source, timeout)
            .await
            .map(ProberResponse::Links),
    }
}

/// Checks whether a directory is writable, from its mount flags and by creating a file in it.
///
/// # Errors
/// If statvfs fails or the test file cannot be removed.
fn check_writable(dir: &Path) -> io::Result<Writable> {
    let mount = nix::sys::statvfs::statvfs(dir)?;
    let name = dir.join(format!(".trialnet-probe-{}", std::process::id()));
    let refused = match fs_err::OpenOptions::new().write(true).create_new(true).open(&name) {
        Ok(_created) => {
            fs_err::remove_file(&name)?;
            None
        }
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => Some("Read-only file system".to_owned()),
        Err(error) => Some(error.to_string()),
    };
    Ok(Writable {
        read_only: mount.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY),
        write_error: refused,
    })
}

fn socket_report(main_pid: Option<u32>, links: Vec<SpecLink>) -> Option<SocketReport> {
    let sockets = ownership::socket_table()?;
    let is_used = |link: &SpecLink| {
        let mut clients = sockets.iter().filter_map(|socket| socket.client_of(link.listen));
        clients.any(|client| client.ip() != SOURCE)
    };
    let held = ownership::held_by(&main_pid.into_iter().collect(), &sockets);
    let held = held.into_values().flatten();
    Some(SocketReport {
        proxied: links.into_iter().filter(is_used).map(|link| link.link).collect(),
        external: held.filter(|socket| !socket.local.ip().is_loopback()).collect(),
    })
}

fn source(link: SocketAddr) -> Option<IpAddr> {
    // The path that bypasses the injector leaves the pod, so it cannot use a loopback source address.
    (link.is_ipv4() && link.ip().is_loopback()).then_some(SOURCE)
}

/// The supervisor's handle to the prober, which is started on demand.
#[derive(Clone, Debug)]
pub(super) struct Prober {
    requests: mpsc::UnboundedSender<(ProberRequest, oneshot::Sender<Result<ProberResponse, InfraError>>)>,
    pids: Arc<Mutex<BTreeSet<u32>>>,
}

impl Prober {
    /// Creates the handle. `own` is the command that runs trialnet. Must be called on the single-threaded runtime that
    /// reaps children, because probers are spawned from it.
    pub(super) fn new(own: Vec<String>) -> Self {
        let (requests, incoming) = mpsc::unbounded_channel();
        let pids = Arc::<Mutex<BTreeSet<u32>>>::default();
        tokio::spawn(manage_prober(own, pids.clone(), incoming));
        Self { requests, pids }
    }

    /// Sends a request to the prober. Takes little longer than the request's own timeout.
    pub(super) async fn request(&self, request: ProberRequest) -> Result<ProberResponse, InfraError> {
        let (response, receiver) = oneshot::channel();
        let ended = || failed("the prober exited before responding");
        self.requests.send((request, response)).map_err(|_| ended())?;
        receiver.await.unwrap_or_else(|_| Err(ended()))
    }

    /// Returns the PIDs of probers that are not reaped yet. They are children of the supervisor but not part of the
    /// component.
    pub(super) fn pids(&self) -> BTreeSet<u32> {
        lock(&self.pids).clone()
    }

    /// Forgets a reaped child, whose PID may be reused.
    pub(super) fn reaped(&self, pid: u32) {
        lock(&self.pids).remove(&pid);
    }
}

fn failed(observed: impl ToString) -> InfraError {
    infra_error(PROBER, "a response from the prober", observed.to_string())
}

type RequestReceiver = mpsc::UnboundedReceiver<(ProberRequest, oneshot::Sender<Result<ProberResponse, InfraError>>)>;

/// Starts a prober when a request arrives, and lets it exit when idle.
async fn manage_prober(own: Vec<String>, pids: Arc<Mutex<BTreeSet<u32>>>, mut incoming: RequestReceiver) {
    let mut next = 0;
    while let Some((first, response)) = incoming.recv().await {
        let (requests, responses) = match spawn(&own, &pids) {
            Ok(pipes) => pipes,
            Err(error) => {
                drop(response.send(Err(failed(error))));
                continue;
            }
        };
        let mut waiting = HashMap::from([(next, response)]);
        let (mut requests, mut responses) = (requests, responses);
        if send(&mut requests, next, first).await.is_err() {
            continue;
        }
        loop {
            tokio::select! {
                line = responses.next_line() => {
                    let message = line.ok().flatten().and_then(|line| serde_json::from_str(&line).ok());
                    // Pending callers detect the prober's exit when their channels close.
                    let Some(ResponseLine { id, response }) = message else { break };
                    if let Some(waits) = waiting.remove(&id) {
                        drop(waits.send(response));
                    }
                }
                request = incoming.recv() => {
                    let Some((request, response)) = request else { return };
                    next += 1;
                    waiting.insert(next, response);
                    if send(&mut requests, next, request).await.is_err() {
                        break;
                    }
                }
                () = tokio::time::sleep(IDLE), if waiting.is_empty() => break,
            }
        }
    }
}

/// Spawns a prober with `std::process`, because the supervisor reaps it, not tokio.
fn spawn(own: &[String], pids: &Mutex<BTreeSet<u32>>) -> io::Result<(pipe::Sender, Lines<BufReader<pipe::Receiver>>)> {
    let (main_pid, args) = own.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child = Command::new(main_pid)
        .args(args)
        .arg("supervise-probe")
        .env_remove(RUN_VARIABLE)
        .env_remove(NODE_VARIABLE)
        .env_remove(COMPONENT_VARIABLE)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    lock(pids).insert(child.id());
    let pipes = child.stdin.take().zip(child.stdout.take());
    let (stdin, stdout) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    Ok((pipe::Sender::from_owned_fd(stdin.into())?, lines(stdout.into())?))
}

async fn send(to: &mut pipe::Sender, id: u64, request: ProberRequest) -> io::Result<()> {
    to.write_all(&json_line(&Call { id, request })?).await
}

fn lines(fd: OwnedFd) -> io::Result<Lines<BufReader<pipe::Receiver>>> {
    Ok(BufReader::new(pipe::Receiver::from_owned_fd(fd)?).lines())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failure_to_start_the_prober_is_reported() {
        let prober = Prober::new(vec!["/no/such/program".to_owned()]);
        let request = ProberRequest::State(ProcessId { pid: 2, start: 0 });
        for _ in 0..2 {
            let error = prober.request(request.clone()).await.unwrap_err();
            assert_eq!(error.code, "infra/prober");
            assert!(error.observed.contains("No such file"), "{error}");
        }
        assert!(prober.pids().is_empty());
    }

    #[tokio::test]
    async fn prober_reports_process_state() {
        let me = ProcessId::from_pid(std::process::id()).unwrap();
        let observed = handle_request(ProberRequest::State(me), &ProbeListeners::default())
            .await
            .unwrap();
        assert_eq!(observed, ProberResponse::State(RunState::Running));
    }
}
