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
    /// The protocol version of the trialnet that wrote this file; must equal [`crate::wire::VERSION`].
    pub protocol: u32,
    /// The run ID.
    pub run: String,
    /// The node that the supervised component belongs to.
    pub node: NodeName,
    /// The component's name, unique in the node.
    pub component: String,
    /// The name of the component's version, reported when its process starts.
    pub version: String,
    /// The command that runs trialnet in this container, without a subcommand.
    pub agent_command: Vec<String>,
    /// The binary's path or name in the container; `None` for trialnet itself.
    pub program: Option<PathBuf>,
    /// The binary's command-line arguments.
    pub args: Vec<String>,
    /// Environment variables that are added to the container's.
    pub env: BTreeMap<String, String>,
    /// Prefixes of the container's environment variables that the component's process does not inherit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unset_env: Vec<String>,
    /// The TOML table of the scenario that names the binary, for error messages.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub table: String,
    /// The working directory of the component's process, created if missing.
    pub home: PathBuf,
    /// The mount paths of the node's volumes, which [`SupervisorRequest::Wipe`] empties.
    pub volumes: Vec<PathBuf>,
    /// The files that the supervisor copies into place before each start of the component.
    pub files: Vec<SpecFile>,
    /// The links that this component dials. The supervisor runs a proxy for each.
    pub links: Vec<SpecLink>,
    /// The supervisor's control port on 127.0.0.1.
    pub control: u16,
    /// The [`token_digest`] of the token that a connection must present. If empty, every connection is refused.
    pub token_digest: String,
    /// The directory for the supervisor's state, such as start counts and events. Outlives the container, not the pod.
    pub state: PathBuf,
    /// Whether the process starts automatically in a new pod.
    pub started: bool,
    /// How long faults stay active without a lease renewal.
    pub lease: Ms,
    /// The link faults that the supervisor applies at startup in a new pod, so that cut links stay cut.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shapes: Vec<LinkShape>,
}

/// A file that the supervisor copies into place before each start of the component.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecFile {
    /// The path at which the file's content is mounted in the container.
    pub from: PathBuf,
    /// The path to copy the file to, where the node reads it.
    pub to: PathBuf,
    /// Whether the file is secret, so that only its owner may read it (mode 0600).
    pub secret: bool,
    /// Whether the file is written once, written before every start, or removed.
    pub write: WritePolicy,
}

/// A link that the component dials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecLink {
    /// The link's dialing node, dialed node and port name.
    pub link: LinkId,
    /// The proxy's loopback address, which the component connects to.
    pub listen: SocketAddr,
    /// The dialed node's Service name or address.
    pub host: String,
    /// The port of the dialed node that the proxy connects to.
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
    /// The working directory of the node's processes.
    pub home: PathBuf,
    /// The paths of the node's volumes. The first one holds its data.
    pub volumes: Vec<PathBuf>,
    /// The node's components, each of which is one process.
    pub components: Vec<ComponentDef>,
}

/// The definition of one process of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ComponentDef {
    /// The component name.
    pub name: String,
    /// The name of the component's version, reported when its process starts.
    pub version: String,
    /// The path of the binary.
    pub binary: PathBuf,
    /// The binary's command-line arguments.
    pub args: Vec<String>,
    /// The process's environment variables. In a container, they are added to the container's own.
    pub env: BTreeMap<String, String>,
}

/// A request to a supervisor. The local supervisor serves only the variants up to [`Self::Read`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SupervisorRequest {
    /// Starts the node's components that are not running. Fails if all are running.
    Start,
    /// Sends SIGKILL to the node, which stays down until it is started or the fault lease expires. Responds when all
    /// its processes have exited.
    Kill,
    /// Sends SIGTERM to the node, then SIGKILL after this grace period. The node stays down until it is started or the
    /// fault lease expires. Responds when all its processes have exited.
    Stop(Ms),
    /// Pauses the node's processes with SIGSTOP, until they are resumed or the fault lease expires.
    Pause,
    /// Resumes the node's paused processes with SIGCONT.
    Resume,
    /// Deletes the data in the node's volumes, except snapshots; the node must be down.
    Wipe,
    /// Corrupts files in the first volume; the node must be down.
    Corrupt(Vec<Damage>),
    /// Creates or restores a snapshot, or writes a file, in the first volume; the node must be down.
    Copy(SnapshotOp),
    /// Returns the text of a small file in the first volume.
    Read(String),

    /// Authenticates the client; must be the first request on a connection. Returns [`Hello`], followed by the
    /// unacknowledged errors and the events since `after`.
    Hello {
        /// The sequence number of the last event that the client has received from this pod; 0 to get all events. A
        /// number above the latest one is from an earlier pod and counts as 0.
        after: u64,
        /// The run's token. A wrong one returns `infra/supervisor-refused` and closes the connection.
        token: String,
    },
    /// Acknowledges the error with this ID, so that it is not repeated.
    Acknowledge(u64),
    /// Renews the fault lease, so that active faults are not reverted.
    Renew,
    /// Kills the node's process and exits the supervisor with code 137, so that the kubelet restarts the container.
    Crash,
    /// Tells the supervisor that a fault has stopped another component of the node. If this component exits meanwhile,
    /// it is restarted too when the fault lease expires.
    SiblingDown,
    /// Sets the faults of this component's links until the fault lease expires. Unlisted links return to normal.
    Shape(Vec<LinkShape>),
    /// Runs these stressors, by fault ID, until the fault lease expires. Stressors not listed are stopped.
    Stress(BTreeMap<String, Stress>),
    /// Declares whether a fault makes the first volume read-only. If the lease expires meanwhile, the container exits,
    /// because only a new container gets the original mount.
    MarkReadOnly(bool),

    /// Returns the [`ProcessState`], as read by the prober: the supervisor's child process that verifies faults.
    State,
    /// Has the prober probe links of this component. Returns a `LinkEvidence` for each, in request order.
    Probe {
        /// The links to probe.
        links: Vec<LinkId>,
        /// The timeout and handshakes of the probes, and whether to measure a baseline.
        options: LinkProbeOptions,
    },
    /// Has the prober list the component's sockets. Returns a [`SocketReport`], or `None` if the kernel has no list.
    Sockets,
    /// Has the prober hash the matching files in the first volume. Returns a `Digest` for each.
    Digests(String),
    /// Has the prober process check whether the node's first volume is writable. Returns a `Writable`.
    Volume,
    /// Has the prober measure this fault's stressor. Returns a `StressUsage`, or `None` if it is not running.
    MeasureStress(String),
    /// Has the prober process listen for, send or count the datagrams of a UDP probe.
    Udp(UdpProbe),
}

/// The reply to [`SupervisorRequest::Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sequence number of the supervisor's latest event; 0 if there is none.
    pub last: u64,
    /// How many times this container has started in its pod, including this time.
    pub container: u32,
}

/// The state of a component's process according to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessState {
    /// The PID of the most recently started process, in the container's PID namespace; `None` if none was started.
    pub pid: Option<u32>,
    /// How many times the process was started in this pod.
    pub generation: u32,
    /// Whether the process is running, paused or gone.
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
        /// The node whose process has started or exited.
        node: NodeName,
        /// The start or exit. Its `generation` counts the process's starts in this pod only.
        event: NodeEvent,
    },
    /// An infrastructure error, such as an expired lease. It is repeated until it is acknowledged.
    Error {
        /// The ID with which a client acknowledges the error. Unique within the pod.
        id: u64,
        /// The failure that the supervisor reports.
        error: InfraError,
    },
}

impl Event {
    /// Sends the event to all `clients`, and removes those that have disconnected.
    pub(super) fn broadcast(&self, clients: &mut Vec<Outbox>) {
        clients.retain(|client| client.send_event(self));
    }
}
