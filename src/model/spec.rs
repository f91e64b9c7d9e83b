//! Node specifications: the processes, files, ports and volumes that a chain requests from a backend.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::link::LinkId;
use crate::{Ms, NodeName, Resources};

/// The complete specification of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's name.
    pub name: NodeName,
    /// The cluster and namespace in which the node runs.
    pub placement: Placement,
    /// The node's processes; usually one.
    pub components: Vec<Component>,
    /// The names of the node's volumes.
    pub volumes: Vec<String>,
    /// Whether the backend starts the node as soon as it creates it.
    pub started: bool,
}

/// The location of a node. Both fields are `None` on the local backend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The kubeconfig context.
    pub context: Option<String>,
    /// The namespace.
    pub namespace: Option<String>,
}

/// One process of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    /// The component's name, unique in the node.
    pub name: String,
    /// The binary or image to run.
    pub program: Program,
    /// The name of the version, for records.
    pub version: String,
    /// The program's arguments.
    pub args: Vec<String>,
    /// Its environment. Only PATH is inherited from trialnet; HOME and TMPDIR are set per node. In a pod, it extends
    /// the image's environment.
    pub env: BTreeMap<String, String>,
    /// The names of the ports that the process listens on.
    pub ports: Vec<String>,
    /// The files to write into the node's volumes for this process.
    pub files: Vec<File>,
    /// The user ID; `None` for the current user, or for 1000 in a pod.
    pub user: Option<u32>,
    /// The resource requests and limits of the component's container.
    pub resources: Resources,
}

/// The executable that a component runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// Trialnet's own executable.
    Trialnet,
    /// Unknown: the pod is attached, not created by trialnet.
    Attached,
    /// A binary of the chain.
    Chain {
        /// A name on PATH, or a path; `None` if only an image is known.
        binary: Option<String>,
        /// An image, for backends that run images. If `binary` is also set and exists on the host, they build an image
        /// from it instead.
        image: Option<String>,
        /// The binary's name or path in `image`.
        program: String,
        /// An installation hint, shown if the binary is missing.
        hint: String,
        /// The name of the scenario table that sets `binary`, `image` and `program`, for error messages.
        table: String,
        /// Prefixes of the environment variables that override the binary's flags and files. They are not inherited
        /// from an image.
        unset_env: Vec<String>,
    },
}

impl Program {
    /// Returns the `table` and `unset_env` of a chain's binary; both are empty for other variants.
    #[must_use]
    pub fn launch_settings(&self) -> (&str, &[String]) {
        match self {
            Self::Chain { table, unset_env, .. } => (table, unset_env),
            Self::Trialnet | Self::Attached => ("", &[]),
        }
    }
}

/// A file that a component needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The name of the volume that holds the file.
    pub volume: String,
    /// The path in the volume.
    pub path: PathBuf,
    /// The file's content.
    pub content: Vec<u8>,
    /// Whether the file holds a private key: it then has mode 0600 and is never displayed.
    pub secret: bool,
    /// When the backend writes the file.
    pub write: WritePolicy,
}

/// When a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WritePolicy {
    /// Only if it does not exist: state that the node modifies.
    Once,
    /// At each start.
    Always,
    /// Never: it is removed before each start, for example a socket that a killed process left.
    Absent,
}

/// A setup command of the chain that runs to completion before the nodes start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The name used in messages.
    pub name: String,
    /// The binary or image to run.
    pub program: Program,
    /// The program's arguments.
    pub args: Vec<String>,
    /// The program's environment variables.
    pub env: BTreeMap<String, String>,
    /// The user ID, as in [`Component`].
    pub user: Option<u32>,
    /// How long the job may run.
    pub timeout: Ms,
    /// The node whose location and reserved volumes the job uses; `None` to run anywhere.
    pub node: Option<NodeName>,
    /// The names of the volumes of `node` that the job uses.
    pub volumes: Vec<String>,
}

/// The output of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobOutput {
    /// Standard output, followed by or interleaved with standard error, because Kubernetes merges the two.
    pub stdout: Vec<u8>,
}

/// The volume for Unix sockets between a node's components. If processes start in the node's home, it is reserved as a
/// relative path, because socket paths are limited to 107 bytes.
pub const SOCKETS: &str = "socks";

/// The ports and volumes to reserve for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRequest {
    /// The node's name.
    pub node: NodeName,
    /// The node's ports, each with the number that the chain uses by default.
    pub ports: Vec<Port>,
    /// The names of the node's volumes.
    pub volumes: Vec<String>,
}

/// A port that a node listens on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// The port's name, for example `p2p`.
    pub name: Cow<'static, str>,
    /// The chain's default number; the backend may assign another.
    pub number: u16,
}

impl Port {
    /// Creates a named port.
    pub fn new(name: impl Into<Cow<'static, str>>, number: u16) -> Self {
        Self {
            name: name.into(),
            number,
        }
    }
}

/// The reserved addresses of a network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// The addresses of each node, by node name.
    pub nodes: BTreeMap<NodeName, NodeAddresses>,
    /// The address that the dialing node uses for each link: that of a proxy, if proxies inject link faults.
    pub links: BTreeMap<LinkId, SocketAddr>,
}

/// The reserved addresses of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// The node's own address.
    pub ip: IpAddr,
    /// Port numbers by name.
    pub ports: BTreeMap<String, u16>,
    /// Mount paths as the node's processes see them, by volume name.
    pub volumes: BTreeMap<String, PathBuf>,
}

/// The configuration file of the in-cluster observer (`trialnet observe-pod --config FILE`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverFile {
    /// The port to listen on, at 127.0.0.1.
    pub listen: u16,
    /// The directory that buffers records until they are fetched.
    pub spool: PathBuf,
    /// Each node's address, as `host:port`.
    pub targets: BTreeMap<NodeName, String>,
    /// The polling settings, which backends pass to the observer unchanged.
    pub settings: serde_json::Value,
}

/// The capabilities of a backend. Missing ones are reported, with the reason, before anything starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// The backend's name.
    pub backend: &'static str,
    /// Unsupported scenario keywords, each with the reason and an alternative.
    pub unsupported: BTreeMap<&'static str, &'static str>,
}
