//! Node specifications: the processes, files, ports and volumes that a chain requests from a backend.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::link::LinkId;
use crate::{Ms, NodeName, Resources};

/// Everything a node is made of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// Its name.
    pub name: NodeName,
    /// Where it runs.
    pub place: Place,
    /// Its processes; usually one.
    pub components: Vec<Component>,
    /// Its volumes by name.
    pub volumes: Vec<String>,
    /// Whether `apply` starts it.
    pub started: bool,
}

/// Where a node runs. On this machine both are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The cluster's context.
    pub context: Option<String>,
    /// The namespace.
    pub namespace: Option<String>,
}

/// One process of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    /// Its name, unique in the node.
    pub name: String,
    /// What runs.
    pub program: Program,
    /// The name of the version, for records.
    pub version: String,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its environment; nothing else of trialnet's own environment is passed on but PATH. HOME and TMPDIR are the node's.
    /// In a pod it is added to the image's environment.
    pub env: BTreeMap<String, String>,
    /// The names of the ports at which it listens.
    pub ports: Vec<String>,
    /// Files that it needs.
    pub files: Vec<File>,
    /// Who runs it; `None`: whoever runs trialnet, or in a pod the user 1000.
    pub user: Option<u32>,
    /// What it may use.
    pub resources: Resources,
}

/// The program of a component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Program {
    /// Trialnet's own executable.
    Trialnet,
    /// Somebody else's: the pod was found, not made.
    Found,
    /// A program of the chain.
    Chain {
        /// A name on PATH, or a path; `None`: only an image is known.
        binary: Option<String>,
        /// An image, for backends that run images: where both are known, they make one of `binary` if it is found on this machine.
        image: Option<String>,
        /// Its name or path in that image.
        program: String,
        /// How to get the program, for the message when it is missing.
        hint: String,
        /// The table of the scenario that sets `binary`, `image` and `program`, as messages write it.
        table: String,
        /// Prefixes of the variables that override the program's flags and files. It does not inherit them from an image.
        unset_env: Vec<String>,
    },
}

impl Program {
    /// The `table` and `unset_env` of a chain's program; empty for any other.
    #[must_use]
    pub fn launch_settings(&self) -> (&str, &[String]) {
        match self {
            Self::Chain { table, unset_env, .. } => (table, unset_env),
            Self::Trialnet | Self::Found => ("", &[]),
        }
    }
}

/// A file that a component needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The volume that holds it.
    pub volume: String,
    /// The path in the volume.
    pub path: PathBuf,
    /// What stands in it.
    pub content: Vec<u8>,
    /// A key: mode 0600, never shown.
    pub secret: bool,
    /// When it is written.
    pub write: Write,
}

/// When a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Only where it does not exist: state that the node goes on to change.
    Once,
    /// At each start.
    Always,
    /// Never: it is removed before each start, for example a socket that a killed process left.
    Absent,
}

/// A chain's own program that runs to its end beforehand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// For messages.
    pub name: String,
    /// What runs.
    pub program: Program,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its environment.
    pub env: BTreeMap<String, String>,
    /// Who runs it, as of a [`Component`].
    pub user: Option<u32>,
    /// How long it may take.
    pub limit: Ms,
    /// It runs where this node will run, with the node's volumes at the places that were reserved; `None`: anywhere.
    pub node: Option<NodeName>,
    /// The volumes of that node by name.
    pub volumes: Vec<String>,
}

/// What a job printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobOutput {
    /// Its standard output and, behind or among it, its standard error: a cluster keeps both as one.
    pub stdout: Vec<u8>,
}

/// The volume for unix sockets between the components of a node. Where processes start in the node's home it is reserved as a relative
/// path, since the path of a socket has at most 107 bytes.
pub const SOCKETS: &str = "socks";

/// What a node needs reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The node.
    pub node: NodeName,
    /// Its ports by name, with the number that the chain uses by default.
    pub ports: Vec<Port>,
    /// Its volumes by name.
    pub volumes: Vec<String>,
}

/// A port that a node listens at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// For example `p2p`.
    pub name: Cow<'static, str>,
    /// The chain's own number for it; the backend may give another.
    pub number: u16,
}

impl Port {
    /// A port by its name.
    pub fn new(name: impl Into<Cow<'static, str>>, number: u16) -> Self {
        Self {
            name: name.into(),
            number,
        }
    }
}

/// What was reserved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// By node.
    pub nodes: BTreeMap<NodeName, NodeAddresses>,
    /// The address at which the dialling node reaches the other one: a proxy, where links can be shaped.
    pub links: BTreeMap<LinkId, SocketAddr>,
}

/// What was reserved for one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// The node's own address.
    pub ip: IpAddr,
    /// Where it listens, by port name.
    pub ports: BTreeMap<String, u16>,
    /// Where its volumes are, as its processes see them, by volume name.
    pub volumes: BTreeMap<String, PathBuf>,
}

/// What an observer beside the nodes is told: the file that `trialnet observe-pod --config FILE` is given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverFile {
    /// Where it listens, at 127.0.0.1.
    pub listen: u16,
    /// The folder in which it keeps its records until they are fetched.
    pub spool: PathBuf,
    /// Where each node answers, as `host:port`.
    pub targets: BTreeMap<NodeName, String>,
    /// [`Observer::settings`].
    pub settings: serde_json::Value,
}

/// What a backend can do. A missing capability carries the reason, which the user is told before anything starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// The backend's name.
    pub backend: &'static str,
    /// Words of the scenario language that it does not offer, each with the reason and what to do instead.
    pub lacks: BTreeMap<&'static str, &'static str>,
}
