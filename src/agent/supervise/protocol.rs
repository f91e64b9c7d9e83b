//! The supervisor's spec, and its protocol with trialnet: newline-delimited JSON over TCP.
//!
//! The supervisor listens on a loopback port, which only the pod's own containers and a port-forward can reach. Any
//! number of connections may be open, and each receives all events. The node under test shares that loopback, so a
//! connection must begin with the run's token; the pod contains only its digest.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sha2::Sha256;
use trialnet_model::error::InfraError;
use trialnet_model::link::{LinkEvidence, LinkId, LinkProbeOptions, LinkShape, ProbeBurst};
use trialnet_model::process::{RunState, StressUsage};
use trialnet_model::record::NodeEvent;
use trialnet_model::spec::WritePolicy;
use trialnet_model::traffic::Socket;
use trialnet_model::volume::{Damage, Digest, SnapshotOp, Writable};
use trialnet_model::{Ms, NodeName, Stress};

/// The version of the spec and the protocol.
pub const PROTOCOL: u32 = 6;
/// The longest request line, in bytes. A longer one closes the connection.
pub const MAX_REQUEST: usize = 1 << 20;

/// The SHA-256 digest of a token, in hex.
#[must_use]
pub fn token_digest(token: &str) -> String {
    hex::encode(<Sha256 as sha2::Digest>::digest(token))
}

/// The supervisor appends these bytes to an unfinished line when the process's output pauses, because the container
/// runtime logs only complete lines. The log reader removes them.
pub const CONTINUED: &[u8] = b"\x1f\n";

/// A supervisor's configuration: the file passed to `trialnet supervise --spec FILE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spec {
    /// [`PROTOCOL`].
    pub protocol: u32,
    /// The run ID.
    pub run: String,
    /// The node.
    pub node: NodeName,
    /// The component's name, unique in the node.
    pub component: String,
    /// Its version, for records.
    pub version: String,
    /// The command that runs trialnet in this container, without a subcommand.
    pub agent_command: Vec<String>,
    /// The binary's path or name in the container; `None` for trialnet itself.
    pub program: Option<PathBuf>,
    /// Its arguments.
    pub args: Vec<String>,
    /// Environment variables that are added to the container's.
    pub env: BTreeMap<String, String>,
    /// Prefixes of the container's variables that the process does not inherit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unset_env: Vec<String>,
    /// The scenario table that names the binary, for error messages.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub table: String,
    /// The working directory, created if missing.
    pub home: PathBuf,
    /// The container paths of the volumes that a wipe empties.
    pub volumes: Vec<PathBuf>,
    /// Files that are copied before each start.
    pub files: Vec<SpecFile>,
    /// The links that this component dials. The supervisor runs a proxy for each.
    pub links: Vec<SpecLink>,
    /// The supervisor's control port on 127.0.0.1.
    pub control: u16,
    /// The [`token_digest`] of the token that a connection must present. If empty, every connection is refused.
    pub token_digest: String,
    /// A directory that outlives the container but not the pod. Stores generations, events, and whether the process is
    /// held down.
    pub state: PathBuf,
    /// Whether the process starts automatically in a new pod.
    pub started: bool,
    /// How long faults stay active without a lease renewal.
    pub lease: Ms,
    /// The initial link faults in a new pod, under a new lease, so that cut links stay cut.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shapes: Vec<LinkShape>,
}

/// A file that is copied before each start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecFile {
    /// The mounted source path.
    pub from: PathBuf,
    /// The destination path.
    pub to: PathBuf,
    /// Whether it is secret and gets mode 0600.
    pub secret: bool,
    /// When it is written.
    pub write: WritePolicy,
}

/// A link that the component dials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecLink {
    /// The link ID.
    pub link: LinkId,
    /// The proxy's loopback address, which the component connects to.
    pub listen: SocketAddr,
    /// The dialed node's Service name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// How a component is connected to other pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketReport {
    /// The links whose proxy has a connection, open or recently closed, that is not a probe.
    pub proxied: Vec<LinkId>,
    /// The sockets of the component's processes, except those on loopback addresses.
    pub external: Vec<Socket>,
}

/// A request with its ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Call {
    /// Echoed in the response; unique per connection.
    pub id: u64,
    /// The request.
    pub request: SupervisorRequest,
}

/// A request to a supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SupervisorRequest {
    /// Authenticates; must be the first request on a connection. Returns [`Reply::Hello`], followed by the
    /// unacknowledged errors and the events since `after`.
    Hello {
        /// The number of the last event that the client has from this pod, or 0 for all. A future number is from
        /// another pod and counts as 0.
        after: u64,
        /// The run's token. A wrong one returns `infra/supervisor-refused` and closes the connection.
        token: String,
    },
    /// Starts the process if it is down.
    Start,
    /// Sends SIGKILL and holds the process down under the lease. Responds when all its processes have exited.
    Kill,
    /// Declares, under the lease, that another component of the node is held down. If this process exits meanwhile, it
    /// restarts with that component.
    SiblingDown,
    /// Sends SIGKILL, responds, and exits the supervisor with code 137, so that the kubelet restarts the container.
    Crash,
    /// Sends SIGTERM, then SIGKILL after the grace period, and holds the process down under the lease. Responds when
    /// all its processes have exited.
    Stop(Ms),
    /// Sends SIGSTOP, under the lease.
    Pause,
    /// Sends SIGCONT.
    Resume,
    /// Sets the state of all of this component's links, under the lease. Links not listed are cleared.
    Shape(Vec<LinkShape>),
    /// Sets the stressors by fault ID, under the lease. Stressors not listed are stopped.
    Stress(BTreeMap<String, Stress>),
    /// Has the prober measure this fault's stressor. Returns [`Reply::StressUsage`].
    MeasureStress(String),
    /// Acknowledges the error with this ID, so that it is not repeated.
    Acknowledge(u64),
    /// Renews the lease.
    Renew,
    /// Empties the volumes; the process must be down.
    Wipe,
    /// Corrupts files in the first volume; the process must be down.
    Corrupt(Vec<Damage>),
    /// Creates or restores a snapshot, or writes a file, in the first volume; the process must be down.
    Copy(SnapshotOp),
    /// Reads a small file in the first volume. Returns [`Reply::Text`].
    Read(String),
    /// Has the prober hash the matching files in the first volume. Returns [`Reply::Digests`].
    Digests(String),
    /// Declares whether a fault makes the first volume read-only. If the lease expires meanwhile, the container exits,
    /// because only a new container gets the original mount.
    MarkReadOnly(bool),
    /// Has the prober check whether the first volume is writable. Returns [`Reply::Volume`].
    Volume,
    /// Has the prober read the process state. Returns [`Reply::State`].
    State,
    /// Has the prober probe links of this component. Returns [`Reply::Links`].
    Probe {
        /// The links to probe.
        links: Vec<LinkId>,
        /// The probe options.
        options: LinkProbeOptions,
    },
    /// Lists the component's sockets and the links that it uses. Returns [`Reply::Sockets`].
    Sockets,
    /// Has the prober open a short-lived UDP probe listener. Returns [`Reply::Listening`].
    Listen,
    /// Has the prober send a probe burst. Returns [`Reply::Sent`] when it is complete.
    Send {
        /// The destinations.
        to: Vec<SocketAddr>,
        /// The sender ID in each datagram.
        sender: u16,
        /// The burst sent to each destination.
        burst: ProbeBurst,
    },
    /// Closes a UDP probe listener and reads its counts. Returns [`Reply::Counts`].
    ReadCounts {
        /// The listener's port.
        port: u16,
    },
}

/// A message from a supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SupervisorMessage {
    /// The response to a request on this connection.
    Response {
        /// The request ID.
        id: u64,
        /// The result.
        result: Result<Reply, InfraError>,
    },
    /// A process event.
    Event {
        /// The sequence number, from 1, across all containers of this pod.
        number: u64,
        /// The event. Its generation is counted per pod.
        event: NodeEvent,
    },
    /// An infrastructure error, such as an expired lease. Sent to all connections, and repeated on new ones until
    /// acknowledged.
    InfraError {
        /// Unique within the pod; 0 for an error that is not repeated.
        id: u64,
        /// The error.
        error: InfraError,
    },
}

/// A successful response from a supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded.
    Done,
    /// The supervisor's identity.
    Hello {
        /// [`PROTOCOL`].
        protocol: u32,
        /// The node.
        node: NodeName,
        /// The component.
        component: String,
        /// The number of the last event so far.
        last: u64,
        /// The ordinal of this container in its pod, from 1.
        #[serde(default)]
        container: u32,
    },
    /// The process state according to the kernel.
    State {
        /// The latest generation's PID, in the container's PID namespace.
        pid: Option<u32>,
        /// The latest generation, counted per pod.
        generation: u32,
        /// The run state.
        run: RunState,
    },
    /// The evidence for each link, in request order.
    Links(Vec<LinkEvidence>),
    /// The component's sockets; `None` if the kernel does not list them.
    Sockets(Option<SocketReport>),
    /// The content of a file.
    Text(String),
    /// The digests of the matching files.
    Digests(Vec<Digest>),
    /// Whether the first volume is writable.
    Volume(Writable),
    /// The stressor's usage; `None` if it is not running.
    StressUsage(Option<StressUsage>),
    /// The probe burst was sent.
    Sent {
        /// The time taken to send it.
        took: Ms,
    },
    /// A UDP probe listener was opened.
    Listening {
        /// The listener's port.
        port: u16,
    },
    /// The counts of a UDP probe listener.
    Counts {
        /// The number of datagrams, by sender ID.
        counts: BTreeMap<u16, u32>,
        /// The number of datagrams, from unknown senders, dropped because the receive buffer was full.
        overrun: u64,
    },
}
