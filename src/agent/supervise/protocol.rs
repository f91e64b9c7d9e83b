//! The supervisor's spec, requests and events.
//!
//! In a container, the supervisor listens on a loopback port, which only the pod's own containers and a port-forward can reach. Any
//! number of connections may be open, and each receives all events. The node under test shares that loopback, so a
//! connection must begin with the run's token; the pod contains only its digest.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use sha2::Sha256;
use trialnet_model::error::InfraError;
use trialnet_model::link::{LinkId, LinkProbeOptions, LinkShape};
use trialnet_model::process::RunState;
use trialnet_model::record::NodeEvent;
use trialnet_model::spec::WritePolicy;
use trialnet_model::traffic::Socket;
use trialnet_model::volume::{Damage, SnapshotOp};
use trialnet_model::{Ms, NodeName, Stress};

use crate::udp_probe::UdpProbe;
use crate::wire::Outbox;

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
    /// [`crate::wire::VERSION`].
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

/// The definition of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeDef {
    /// The node name.
    pub name: NodeName,
    /// The working directory of its processes.
    pub home: PathBuf,
    /// The paths of its volumes.
    pub volumes: Vec<PathBuf>,
    /// Its processes.
    pub components: Vec<ComponentDef>,
}

/// The definition of one process of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ComponentDef {
    /// The component name.
    pub name: String,
    /// The version name, for records.
    pub version: String,
    /// The path of the binary.
    pub binary: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its environment. In a container, it is added to the container's.
    pub env: BTreeMap<String, String>,
}

/// A request to a supervisor. Every supervisor serves the requests up to [`Self::Read`]; the others need a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SupervisorRequest {
    /// Starts the components that are down. Fails if there is none.
    Start,
    /// Sends SIGKILL and holds the process down under the lease. Responds when all its processes have exited.
    Kill,
    /// Sends SIGTERM, then SIGKILL after the grace period, and holds the process down under the lease. Responds when
    /// all its processes have exited.
    Stop(Ms),
    /// Sends SIGSTOP, under the lease.
    Pause,
    /// Sends SIGCONT.
    Resume,
    /// Empties the volumes; the node must be down.
    Wipe,
    /// Corrupts files in the first volume; the node must be down.
    Corrupt(Vec<Damage>),
    /// Creates or restores a snapshot, or writes a file, in the first volume; the node must be down.
    Copy(SnapshotOp),
    /// Returns the text of a small file in the first volume.
    Read(String),

    /// Authenticates; must be the first request on a connection. Returns [`Hello`], followed by the unacknowledged
    /// errors and the events since `after`.
    Hello {
        /// The number of the last event that the client has from this pod, or 0 for all. A future number is from
        /// another pod and counts as 0.
        after: u64,
        /// The run's token. A wrong one returns `infra/supervisor-refused` and closes the connection.
        token: String,
    },
    /// Acknowledges the error with this ID, so that it is not repeated.
    Acknowledge(u64),
    /// Renews the lease.
    Renew,
    /// Sends SIGKILL, responds, and exits the supervisor with code 137, so that the kubelet restarts the container.
    Crash,
    /// Declares, under the lease, that another component of the node is held down. If this process exits meanwhile, it
    /// restarts with that component.
    SiblingDown,
    /// Sets the state of all of this component's links, under the lease. Links not listed are cleared.
    Shape(Vec<LinkShape>),
    /// Sets the stressors by fault ID, under the lease. Stressors not listed are stopped.
    Stress(BTreeMap<String, Stress>),
    /// Declares whether a fault makes the first volume read-only. If the lease expires meanwhile, the container exits,
    /// because only a new container gets the original mount.
    MarkReadOnly(bool),

    /// Has the prober read the [`ProcessState`].
    State,
    /// Has the prober probe links of this component. Returns a `LinkEvidence` for each, in request order.
    Probe {
        /// The links to probe.
        links: Vec<LinkId>,
        /// The probe options.
        options: LinkProbeOptions,
    },
    /// Has the prober list the component's sockets. Returns a [`SocketReport`], or `None` if the kernel has no list.
    Sockets,
    /// Has the prober hash the matching files in the first volume. Returns a `Digest` for each.
    Digests(String),
    /// Has the prober check the first volume. Returns a `Writable`.
    Volume,
    /// Has the prober measure this fault's stressor. Returns a `StressUsage`, or `None` if it is not running.
    MeasureStress(String),
    /// Has the prober perform a step of a UDP probe.
    Udp(UdpProbe),
}

/// The reply to [`SupervisorRequest::Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The number of the last event so far.
    pub last: u64,
    /// The ordinal of this container in its pod, from 1.
    pub container: u32,
}

/// The state of a component's process according to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessState {
    /// The latest generation's PID, in the container's PID namespace.
    pub pid: Option<u32>,
    /// The latest generation, counted per pod.
    pub generation: u32,
    /// The run state.
    pub run: RunState,
}

/// An event from a supervisor. A container's supervisor numbers its events and repeats them on new connections; the
/// local supervisor sends each once, with the number 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// A process has started or exited.
    Node {
        /// The sequence number, from 1, across all containers of the pod.
        number: u64,
        /// The node.
        node: NodeName,
        /// The event. Its generation is counted per pod.
        event: NodeEvent,
    },
    /// An infrastructure error, such as an expired lease. It is repeated until it is acknowledged.
    Error {
        /// Unique within the pod.
        id: u64,
        /// The error.
        error: InfraError,
    },
}

impl Event {
    /// Sends the event to all `clients`, and removes those that have disconnected.
    pub(super) fn broadcast(&self, clients: &mut Vec<Outbox>) {
        clients.retain(|client| client.send_event(self));
    }
}
