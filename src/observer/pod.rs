//! The in-cluster observer: `trialnet observe-pod`, which polls the nodes from its own pod.
//!
//! It stores numbered records on disk until trialnet fetches them with [`super::stream`]. The protocol is
//! newline-delimited JSON over a TCP connection that only a port-forward can reach. Timestamps come from the cluster
//! node's monotonic clock, which continues across container restarts.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::sync::CancellationToken;
use trialnet_model::definition::query::Queries;
use trialnet_model::definition::spec::ObserverFile;
use trialnet_model::record::{Record, json_line};
use trialnet_model::{Ms, NodeName};
use trialnet_rpc::endpoint::{Endpoint, NodeAccess};
use trialnet_rpc::{ClientFactory, Protocol};
use trialnet_tasks as tasks;

use crate::clock::Clock;
use crate::spool::{Reader, Spool};
use crate::{Config, Target, observe};

/// The version of the in-cluster observer's settings file and of its protocol with trialnet.
pub const PROTOCOL: u32 = 6;
/// How often an idle observer tells its client that all records so far have been sent.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(50);
/// The approximate number of bytes of records that are sent to the client in one write.
const CHUNK: usize = 64 * 1024;
/// The maximum length of a client's request line, in bytes.
const MAX_REQUEST: usize = 1024;
/// How long a write may block before the connection is closed.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the observer retries a failed DNS lookup of a node's Service.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before retrying a failed name resolution or a failed accept.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The number of records that may wait in memory to be written to disk.
const QUEUE_CAPACITY: usize = 1024;
/// The name of the file that holds the observer's random ID, in the directory of the stored records.
const ID_FILE: &str = "observer-id";

/// Arguments of the hidden subcommand `observe-pod`.
#[derive(Clone, Debug, clap::Args)]
pub struct ObservePodArgs {
    /// The JSON file that lists the nodes to observe
    #[arg(long)]
    pub config: PathBuf,
}

/// The in-cluster observer's settings, which trialnet passes as JSON in [`ObserverFile::settings`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The [`PROTOCOL`] version of the trialnet binary that wrote the settings.
    pub protocol: u32,
    /// The RPC client for the nodes.
    pub client: ClientSource,
    /// The numbers of each node's ports, by name.
    #[serde(default)]
    pub ports: BTreeMap<String, u16>,
    /// How to poll the nodes. The list of nodes is not serialized here; it comes from [`ObserverFile::targets`].
    #[serde(flatten)]
    pub config: Config,
}

/// How the in-cluster observer gets its RPC client.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientSource {
    /// A client that every trialnet binary has.
    Builtin(Protocol),
    /// The client of a chain that a test binary registers. That binary then runs the observer.
    Chain {
        /// The name of the chain.
        name: String,
        /// The queries of its definition, if it has any.
        queries: Option<Box<Queries>>,
    },
}

/// A function that returns the client factory of the chain with a name, if this binary has that chain.
pub type FindClient = fn(&str, Option<Queries>) -> Option<ClientFactory>;

impl ClientSource {
    /// Returns the factory that creates the RPC client for each node.
    ///
    /// # Errors
    /// If the client belongs to a chain that this binary does not have.
    pub fn into_factory(self, find_client: FindClient) -> io::Result<ClientFactory> {
        match self {
            Self::Builtin(protocol) => Ok(protocol.into()),
            Self::Chain { name, queries } => find_client(&name, queries.map(|queries| *queries))
                .ok_or_else(|| io::Error::other(format!("this binary does not have the chain `{name}`"))),
        }
    }
}

/// A request to the in-cluster observer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObserverRequest {
    /// The first request on a connection. The observer responds with [`ObserverMessage::Hello`].
    Hello {
        /// The client's [`PROTOCOL`] version.
        protocol: u32,
    },
    /// Asks for the time on the observer's clock. The observer responds with [`ObserverMessage::Clock`].
    Clock {
        /// A request ID, which the observer repeats in its response.
        id: u64,
    },
    /// Asks the observer to send its stored records, and then each new one.
    Follow {
        /// The number of the last record that the client has; 0 for none.
        after: u64,
    },
    /// Acknowledges the records up to `number`, so that the observer may delete them.
    Have {
        /// The sequence number of the last record that the client has received.
        number: u64,
    },
}

/// A message from the in-cluster observer. All times are on its own clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ObserverMessage {
    /// The response to [`ObserverRequest::Hello`], which identifies the observer.
    Hello {
        /// The observer's [`PROTOCOL`] version.
        protocol: u32,
        /// A random ID that changes if the observer loses its stored records or its clock restarts.
        observer_id: String,
    },
    /// The observer's current time, in response to [`ObserverRequest::Clock`].
    Clock {
        /// The ID of the [`ObserverRequest::Clock`] that this message answers.
        id: u64,
        /// The current time on the observer's clock.
        now: Ms,
    },
    /// One observation of the nodes, with its sequence number and time.
    Record {
        /// The sequence number, from 1, without gaps.
        number: u64,
        /// The time at which the observer stored the record; never earlier than that of the previous record.
        at: Ms,
        /// What the observer saw, such as a node's status or headers.
        record: Record,
    },
    /// Announces that all records from before the time `at` have been sent.
    Upto {
        /// The time, on the observer's clock, before which all records have been sent.
        at: Ms,
    },
}

/// An observer that stores its records on disk until trialnet fetches them.
pub struct PodObserver {
    pub(crate) spool: Spool,
    id: String,
}

impl PodObserver {
    /// Starts polling the nodes until `cancel` fires, and stores the records in `dir`, after any that it already holds.
    /// The returned task ends early only if a record cannot be written. Requires a tokio runtime.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn start(
        config: Config,
        dir: &Path,
        cancel: CancellationToken,
    ) -> io::Result<(Arc<Self>, JoinHandle<io::Result<()>>)> {
        let observer_id = load_or_create_id(dir)?;
        // The origin is the host's clock, so that times continue after a restart. From there on the runtime's clock
        // counts, which also times the samples and which a test can pause.
        let origin = monotonic();
        let clock = Clock::start();
        let spool = Spool::open(dir, move || origin + clock.now())?;
        let pod = Arc::new(Self { spool, id: observer_id });
        let (out, mut records) = mpsc::channel(QUEUE_CAPACITY);
        drop(observe(config, clock, out, cancel));
        let observer = Arc::clone(&pod);
        let writer = tasks::spawn(async move {
            while let Some(mut record) = records.recv().await {
                record.map_sent_time(|at| origin + at);
                observer.spool.write(record).await?;
            }
            Ok(())
        });
        Ok((pod, writer))
    }

    /// Answers the [`ObserverRequest`]s of one client until it disconnects. Several clients may be served at once.
    ///
    /// # Errors
    /// If the connection breaks or a request is invalid.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Send + Unpin) -> io::Result<()> {
        let (read, write) = tokio::io::split(stream);
        let (request_tx, mut requests) = mpsc::unbounded_channel();
        // Requests are read while a write blocks, or both sides could wait for each other.
        let listen = async move {
            let mut lines = FramedRead::new(read, LinesCodec::new_with_max_length(MAX_REQUEST));
            while let Some(line) = lines.next().await {
                let request = serde_json::from_str::<ObserverRequest>(&line.map_err(io::Error::other)?)?;
                if request_tx.send(request).is_err() {
                    break;
                }
            }
            Ok(())
        };
        tokio::select! {
            ended = listen => ended,
            ended = self.respond(write, &mut requests) => ended,
        }
    }

    async fn respond(
        &self,
        mut write: impl AsyncWrite + Send + Unpin,
        requests: &mut mpsc::UnboundedReceiver<ObserverRequest>,
    ) -> io::Result<()> {
        let mut last = self.spool.last();
        let mut reader: Option<Reader> = None;
        loop {
            if let Some(reader) = &mut reader {
                // Before the mark is taken, so that any record after it wakes the `select!` below.
                last.borrow_and_update();
                let mark = self.spool.mark();
                loop {
                    let mut text = Vec::new();
                    while text.len() < CHUNK && reader.read(&self.spool, mark.last, &mut text)? {}
                    if text.is_empty() {
                        break;
                    }
                    send(&mut write, &text).await?;
                }
                send_message(&mut write, &ObserverMessage::Upto { at: mark.at }).await?;
            }
            tokio::select! {
                request = requests.recv() => match request {
                    None => return Ok(()),
                    Some(ObserverRequest::Hello { .. }) => {
                        let observer_id = self.id.clone();
                        send_message(&mut write, &ObserverMessage::Hello { protocol: PROTOCOL, observer_id }).await?;
                    }
                    Some(ObserverRequest::Clock { id }) => {
                        let now = self.spool.mark().at;
                        send_message(&mut write, &ObserverMessage::Clock { id, now }).await?;
                    }
                    Some(ObserverRequest::Follow { after }) => reader = Some(self.spool.reader(after)?),
                    Some(ObserverRequest::Have { number }) => self.spool.acknowledge(number),
                },
                Ok(()) = last.changed(), if reader.is_some() => {}
                () = sleep(WATERMARK_INTERVAL), if reader.is_some() => {}
            }
        }
    }
}

async fn send_message(write: &mut (impl AsyncWrite + Unpin), message: &ObserverMessage) -> io::Result<()> {
    send(write, &json_line(message)?).await
}

async fn send(write: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let sending = async {
        write.write_all(bytes).await?;
        write.flush().await
    };
    let sent = timeout(WRITE_TIMEOUT, sending).await;
    sent.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Returns the time since the kernel booted, which continues across container restarts.
fn monotonic() -> Ms {
    // `CLOCK_MONOTONIC` is always available.
    clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Ms(0), |time| Duration::from(time).into())
}

/// Returns the observer ID that is stored in `dir`, or creates one if there is none. If the cluster node has rebooted,
/// which resets the clock that timestamps the records, deletes the stored records and creates a new ID.
fn load_or_create_id(dir: &Path) -> io::Result<String> {
    // Without a boot ID, a reboot is not detected.
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = boot.trim();
    let path = dir.join(ID_FILE);
    match std::fs::read_to_string(&path) {
        Ok(observer_id) if observer_id.ends_with(boot) && !observer_id.is_empty() => return Ok(observer_id),
        Ok(_) => std::fs::remove_dir_all(dir)?,
        Err(_) => {}
    }
    std::fs::create_dir_all(dir)?;
    let observer_id = format!("{:016x}-{boot}", rand::random::<u64>());
    std::fs::write(path, &observer_id)?;
    Ok(observer_id)
}

/// Runs the in-cluster observer until SIGTERM.
pub fn run(ObservePodArgs { config }: &ObservePodArgs, find_client: FindClient) -> ExitCode {
    match try_run(config, find_client) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // There is nowhere to report a failure to log.
            drop(writeln!(io::stderr(), "trialnet observe-pod: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn try_run(config: &Path, find_client: FindClient) -> io::Result<()> {
    let file: ObserverFile = serde_json::from_slice(&fs_err::read(config)?)?;
    let settings = Settings::deserialize(&file.settings)?;
    if settings.protocol != PROTOCOL {
        let version = settings.protocol;
        return Err(io::Error::other(format!(
            "the observer's settings have protocol version {version}, but this binary uses version {PROTOCOL}"
        )));
    }
    let client = settings.client.clone().into_factory(find_client)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let result = runtime.block_on(Box::pin(observe_and_serve(file, settings, client)));
    runtime.shutdown_background();
    result
}

async fn observe_and_serve(file: ObserverFile, settings: Settings, client: ClientFactory) -> io::Result<()> {
    // PID 1 ignores these signals unless it installs handlers.
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let listener = TcpListener::bind(("127.0.0.1", file.listen)).await?;
    let mut config = settings.config;
    for (node, host_port) in file.targets {
        let mut endpoint = Endpoint::from(resolve(&node, &host_port).await?);
        endpoint.node = Some(Arc::new(ServicePorts {
            ip: endpoint.address.ip(),
            ports: settings.ports.clone(),
        }));
        config.targets.push(Target {
            endpoint,
            node,
            client: client.clone(),
        });
    }
    let (pod, mut writer) = PodObserver::start(config, &file.spool, CancellationToken::new())?;
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    // A failure only delays watermarks.
                    drop(stream.set_nodelay(true));
                    let pod = Arc::clone(&pod);
                    // The client reconnects if the connection breaks.
                    tasks::spawn(async move { drop(pod.serve(stream).await) });
                }
                // Out of file descriptors, or the client has disconnected; an immediate retry would not help.
                Err(_) => sleep(RETRY_INTERVAL).await,
            },
            ended = &mut writer => return ended.unwrap_or_else(|error| Err(io::Error::other(error))),
            _ = term.recv() => return Ok(()),
            _ = interrupt.recv() => return Ok(()),
        }
    }
}

/// The ports of a node's Service.
struct ServicePorts {
    ip: std::net::IpAddr,
    ports: BTreeMap<String, u16>,
}

impl NodeAccess for ServicePorts {
    fn endpoint(&self, port: &str) -> Result<Endpoint, String> {
        let number = self.ports.get(port).ok_or_else(|| format!("unknown port `{port}`"))?;
        Ok(SocketAddr::new(self.ip, *number).into())
    }
}

/// Resolves a node's `host:port`, with retries. It is called only at startup, because a Service keeps its IP, and a
/// later DNS failure must not count as a node failure.
async fn resolve(node: &NodeName, host_port: &str) -> io::Result<SocketAddr> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    loop {
        let reason = match tokio::net::lookup_host(host_port).await {
            Ok(mut addresses) => match addresses.next() {
                Some(address) => return Ok(address),
                None => "the name resolves to no address".to_owned(),
            },
            Err(error) => error.to_string(),
        };
        if Instant::now() > deadline {
            return Err(io::Error::other(format!(
                "cannot resolve {host_port} for {node}: {reason}"
            )));
        }
        sleep(RETRY_INTERVAL).await;
    }
}
