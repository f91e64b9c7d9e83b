//! The supervisor's configuration file, requests and events.
//!
//! In a container, the supervisor listens on a loopback port, which only the pod's own containers and a port-forward
//! can reach. Any number of connections may be open, and each receives all events. The node under test can reach the
//! port too, so each connection must begin with the run's secret token. The pod stores only the token's digest.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use trialnet_model::definition::spec::WritePolicy;
use trialnet_model::error::InfraError;
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::DiskOperation;
use trialnet_model::fault::link::{LinkId, LinkProbeOptions, LinkShape};
use trialnet_model::fault::volume::{Damage, SnapshotOp};
use trialnet_model::plan::command::Exec;
use trialnet_model::record::NodeEvent;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::record::traffic::Socket;
use trialnet_model::{Ms, NodeName, StepId, StopLimits, Stress};

use crate::net::proxy::SpecLink;
use crate::net::udp_probe::UdpProbe;
use crate::process::launch::ProgramSearch;
use crate::wire::Outbox;

/// The bytes that a supervisor appends to a partial line of output when the node stops writing, because the container
/// runtime logs only complete lines. Trialnet removes them when it reads the log.
pub const CONTINUED: &[u8] = b"\x1f\n";

/// A supervisor's configuration: the file passed to `trialnet supervise --spec FILE`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Spec {
    /// The [`crate::wire::VERSION`] of the trialnet process that wrote this file. It must equal the supervisor's.
    pub protocol: u32,
    /// The ID of the run that the node belongs to.
    pub run: String,
    /// The node that the supervised component belongs to.
    pub node: NodeName,
    /// The component's name, unique in the node.
    pub component: String,
    /// The name of the component's version, reported when its process starts.
    pub version: String,
    /// The command line that runs trialnet's binary in this container. The supervisor appends a subcommand to it.
    pub agent_command: Vec<String>,
    /// The path or name of the node's binary in the container; `None` to run trialnet's own binary (the devnode).
    pub program: Option<PathBuf>,
    /// The search for the binary, if `program` is only a guess.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<ProgramSearch>,
    /// The binary's command-line arguments.
    pub args: Vec<String>,
    /// The environment variables of the component's process, in addition to those that it inherits from the container.
    pub env: BTreeMap<String, String>,
    /// Prefixes of the container's environment variables that the component's process does not inherit. Each is a
    /// template, in which `program` is the binary's file name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unset_env: Vec<String>,
    /// The name of the scenario's TOML table in which the user sets `program`, for error messages.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub table: String,
    /// The working directory of the component's process, created if missing.
    pub home: PathBuf,
    /// The mount paths of the node's volumes. The first volume holds the node's data.
    pub volumes: Vec<PathBuf>,
    /// The files that the supervisor copies into place before each start of the component.
    pub files: Vec<SpecFile>,
    /// The links from this component to other nodes. The supervisor runs a TCP proxy for each.
    pub links: Vec<SpecLink>,
    /// The port on 127.0.0.1 at which the supervisor accepts trialnet's requests.
    pub control: u16,
    /// The port on 127.0.0.1 at which the supervisor accepts [tunnels](crate::net::tunnel) to the pod's ports.
    pub tunnel: u16,
    /// The [digest](crate::wire::token::token_digest) of the token that clients must send in
    /// [`SupervisorRequest::Hello`].
    pub token_digest: String,
    /// The directory for the supervisor's state, such as start counts and events. It survives a container restart, but
    /// not the deletion of the pod.
    pub state: PathBuf,
    /// Whether the supervisor starts the process in a new pod at once; if `false`, it waits for a start request.
    pub started: bool,
    /// Whether the supervisor first waits for the node agent to mount its FUSE file system on `home`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_fuse: bool,
    /// The host names, each with a port, that should resolve before the process starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_names: Vec<(String, u16)>,
    /// The container's declared memory limit, to explain an OOM kill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit: Option<String>,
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
    /// Whether `to` is a symbolic link to `from` instead of a copy; see [`crate::data::large_files`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub link: bool,
}

/// The connections of a component, from which trialnet finds out whether its traffic goes through the link proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketReport {
    /// The links whose proxy has an open or recently closed connection from the node. Connections of probes do not
    /// count.
    pub proxied: Vec<LinkId>,
    /// The sockets of the component's processes, except those on loopback addresses.
    pub external: Vec<Socket>,
}

/// The processes and directories of a node, as a supervisor needs them to start it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeDef {
    /// The name of the node, such as `validator-0`.
    pub name: NodeName,
    /// The working directory of the node's processes.
    pub home: PathBuf,
    /// The paths of the node's volumes. The first one holds its data.
    pub volumes: Vec<PathBuf>,
    /// The node's components, each of which is one process.
    pub components: Vec<ComponentDef>,
}

/// The command line of a component, which is one process of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ComponentDef {
    /// The name of the component, unique in its node.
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

/// A request to the supervisor of a node. The local supervisor accepts only the requests that start, signal or stop a
/// node or access its files: the variants from `Start` to [`Self::Read`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SupervisorRequest {
    /// Starts the node's components that are not running. Fails if all are running.
    Start,
    /// Like [`Self::Start`], but the node is part of a fault: it is killed when the fault lease expires, and never
    /// restarted by the supervisor.
    StartLeased,
    /// Sends SIGKILL to the node, which stays down until it is started or the fault lease expires. Responds when all
    /// its processes have exited.
    Kill,
    /// Sends SIGTERM to the node, then SIGKILL at these limits. The node stays down until it is started or the fault
    /// lease expires. Responds when all its processes have exited: with `infra/stop-timeout` if they were killed.
    Stop(StopLimits),
    /// Pauses the node's processes with SIGSTOP, until they are resumed or the fault lease expires.
    Pause,
    /// Resumes the node's paused processes with SIGCONT.
    Resume,
    /// Skews the wall clock of the node's current and future processes until the fault lease expires.
    SkewClock(ClockSkew),
    /// Deletes the data in the node's volumes, except snapshots and these relative paths; the node must be down.
    Wipe(Vec<String>),
    /// Inverts bytes of files in the node's data volume. The node must be down.
    Corrupt(Vec<Damage>),
    /// Creates or restores a snapshot of the node's data volume, or writes a file there. The node must be down.
    Copy(SnapshotOp),
    /// Returns the text of the small file at this path, relative to the node's data volume.
    Read(String),

    /// Authenticates the client; must be the first request on a connection. Returns a [`Hello`]. The supervisor then
    /// sends the errors that no client has acknowledged, and the events whose sequence number is above `after`.
    Hello {
        /// The sequence number of the last event that the client has received; 0 to get all events. A number that
        /// exceeds the latest sequence number comes from an earlier pod of this node, and is treated as 0.
        after: u64,
        /// The run's token. A wrong one returns `infra/supervisor-refused` and closes the connection.
        token: String,
    },
    /// Confirms receipt of the [`Event::Error`] with this ID, so that the supervisor does not send it again.
    Acknowledge(u64),
    /// Renews the fault lease, so that active faults are not reverted. The response is an `Option<Ms>`: how long the
    /// node has waited for a CPU since the last renewal, if it was [starved](crate::process::cpu_wait).
    Renew,
    /// Measures the component's processes. Returns a `ProcessUsage`, or `None` if they are not running.
    MeasureProcesses,
    /// Returns the disk space of the files in the node's volumes, in bytes.
    MeasureData,
    /// Kills the node's process and exits the supervisor with code 137, so that the kubelet restarts the container.
    Crash,
    /// Saves a new configuration for the pod's later containers of this component. The next of them starts the process.
    Redefine(Box<Spec>),
    /// Tells the supervisor that a fault has stopped another component of the node, which may make this component exit.
    /// If this component is down when the fault lease expires, the supervisor restarts it.
    SiblingDown,
    /// Sets the faults of this component's links until the fault lease expires. Unlisted links return to normal.
    Shape(Vec<LinkShape>),
    /// Runs these stressors, by fault ID, until the fault lease expires. Stressors not listed are stopped.
    Stress(BTreeMap<StepId, Stress>),
    /// Tells the supervisor whether a fault has made the node's data volume read-only. If `true`, the supervisor exits
    /// when the fault lease expires, because a container restart makes the volume writable again.
    MarkReadOnly(bool),
    /// Runs a command in the component's home directory and environment, and returns an `ExecOutput` when it has ended.
    /// Faults on the component's process do not affect the command.
    Exec {
        /// The command to run.
        exec: Exec,
        /// The program names that stand for the component's binary.
        aliases: Vec<String>,
    },

    // The prober, a child process of the supervisor, serves the following requests.
    /// Reads whether the component's process is running, paused or gone. Returns a [`ProcessState`].
    State,
    /// Tests whether data crosses links of this component. Returns a `LinkEvidence` for each, in request order.
    Probe {
        /// The links to probe, each of which must start at this component.
        links: Vec<LinkId>,
        /// The options that apply to the probe of every link, such as its timeout.
        options: LinkProbeOptions,
    },
    /// Lists the component's sockets. Returns a [`SocketReport`], or `None` if the kernel cannot list sockets.
    Sockets,
    /// Returns the checksums of the programs that the component's processes execute.
    Executables,
    /// Hashes the files in the node's data volume that match this glob pattern. Returns a `Digest` for each.
    Digests(String),
    /// Tests whether the node's data volume is writable. Returns a `Writable`.
    Volume,
    /// Repeats an operation on a test file in the node's data volume. Returns a `DiskSample`.
    MeasureDisk(DiskOperation),
    /// Writes the marker files that show whether a power loss discards exactly the unsynced writes.
    WriteMarkers,
    /// Measures the stressor process of the fault with this ID. Returns a `StressUsage`, or `None` if none is running.
    MeasureStress(StepId),
    /// Listens for, sends or counts the UDP datagrams that measure packet loss to or from the pod.
    Udp(UdpProbe),
    /// Connects to other pods, bypassing the link proxies. Returns an `Option<String>` for each: why it failed.
    TestPeers(Vec<crate::net::reachability::Peer>),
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
    pub run: ExecutionState,
}

/// A notification from a supervisor to its clients. A supervisor in a container repeats its events for a client that
/// reconnects; the local supervisor sends each event once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Event {
    /// A process has started or exited.
    Node {
        /// The sequence number, from 1, across all containers of the pod.
        number: u64,
        /// The node whose process has started or exited.
        node: NodeName,
        /// The details of the start or exit. Its `generation` counts only the process's starts in this pod.
        event: NodeEvent,
    },
    /// An infrastructure error, such as an expired fault lease. A supervisor in a container sends it on every new
    /// connection until a client acknowledges it.
    Error {
        /// The ID with which a client acknowledges the error. Unique within the pod.
        id: u64,
        /// The failure that the supervisor reports.
        error: InfraError,
    },
    /// The local supervisor has refused a connection to an advertised address, as this text describes.
    Refused(String),
}

impl Event {
    /// Sends the event to all `clients`, and removes those that have disconnected.
    pub(super) fn broadcast(&self, clients: &mut Vec<Outbox>) {
        clients.retain(|client| client.send_event(self));
    }
}
