//! Node specifications: the processes, files, ports and volumes that a chain requests from a backend.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::fault::link::LinkId;
use crate::plan::binary::{Download, split_version};
use crate::{Ms, NodeName, Resources};

/// The complete specification of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's name.
    pub name: NodeName,
    /// The node's processes; usually one.
    pub components: Vec<Component>,
    /// The names of the node's volumes.
    pub volumes: Vec<String>,
    /// Whether the backend starts the node as soon as it creates it.
    pub started: bool,
}

/// One process of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    /// The component's name, unique in the node.
    pub name: String,
    /// The binary or image to run.
    pub program: Program,
    /// The name of the version that the process runs, which is recorded when it starts.
    pub version: String,
    /// The program's arguments.
    pub args: Vec<String>,
    /// The process's environment variables. Of trialnet's own, only PATH is inherited; HOME and TMPDIR are set per
    /// node. In a pod, the variables are added to those of the image.
    pub env: BTreeMap<String, String>,
    /// Whether `args` or `env` hold a private key or another secret value, and so are never displayed.
    pub has_secret: bool,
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
    /// The program is unknown, because the node is an existing pod that trialnet did not create.
    Attached,
    /// A binary of the chain.
    Chain {
        /// A name on PATH, or a path; `None` if only an image is known.
        binary: Option<String>,
        /// The download that supplies `binary`.
        download: Option<Box<Download>>,
        /// The container image for the Kubernetes backend. If `binary` exists on the host, the backend ignores this
        /// image and builds one from `binary`.
        image: Option<String>,
        /// The binary's name or path in `image`.
        program: String,
        /// The names that the binary may have in an image, if the scenario does not set `program` for it. The image's
        /// entry point is tried after them.
        guesses: Option<Vec<String>>,
        /// An installation hint, shown if the binary is missing.
        hint: String,
        /// The name of the scenario table that sets `binary`, `image` and `program`, for error messages.
        table: String,
        /// Prefixes of environment variables that would override the binary's flags and configuration files. If the
        /// image sets such variables, they are removed before the process starts. Each is a template, in which
        /// `program` is the file name of the binary in the image.
        unset_env: Vec<String>,
    },
}

impl Program {
    /// Returns, for a chain's binary, the name of the scenario table that configures it and the prefixes of the
    /// environment variables to remove. Both are empty for other programs.
    #[must_use]
    pub fn launch_settings(&self) -> (&str, &[String]) {
        match self {
            Self::Chain { table, unset_env, .. } => (table, unset_env),
            Self::Trialnet | Self::Attached => ("", &[]),
        }
    }

    /// Returns the file name of a chain's `binary`.
    #[must_use]
    pub fn file_name(&self) -> Option<&str> {
        match self {
            Self::Chain { binary, .. } => binary.as_deref()?.rsplit('/').next(),
            Self::Trialnet | Self::Attached => None,
        }
    }

    /// Returns the names that stand for this program as the first word of a command: the file name of its `program`,
    /// and that of its `binary` without and with the version.
    #[must_use]
    pub fn aliases(&self) -> Vec<String> {
        let program = match self {
            Self::Chain { program, .. } => program.rsplit('/').next(),
            Self::Trialnet => Some("trialnet"),
            Self::Attached => None,
        };
        let plain = self.file_name().and_then(split_version).map(|(name, _)| name);
        let names = [program, plain, self.file_name()].into_iter().flatten();
        let mut names: Vec<_> = names.filter(|name| !name.is_empty()).map(str::to_owned).collect();
        names.dedup();
        names
    }
}

/// Returns the last part of an image's repository: `noded` for `example.com/team/noded:1`.
#[must_use]
pub fn repository_name(image: &str) -> &str {
    let last = image.rsplit('/').next().unwrap_or_default();
    last.split([':', '@']).next().unwrap_or_default()
}

/// A file that a component needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The name of the volume that holds the file.
    pub volume: String,
    /// The path in the volume.
    pub path: PathBuf,
    /// The file's content.
    pub content: Content,
    /// Whether the file holds a private key: it then has mode 0600 and is never displayed.
    pub secret: bool,
    /// When the backend writes the file.
    pub write: WritePolicy,
}

/// The content of a [`File`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// The bytes themselves, which nodes with the same file may share.
    Bytes(std::sync::Arc<[u8]>),
    /// A file on the host, which backends copy without reading it into memory. It must not change during the run. A
    /// chain that generates such a file writes it into [`Addresses::scratch`]. The node gets a symbolic link to a
    /// read-only file at each start, whatever the [`WritePolicy`].
    Path {
        /// The file's absolute path.
        path: PathBuf,
        /// The file's size in bytes.
        size: u64,
    },
}

impl Content {
    /// Returns the size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Path { size, .. } => *size,
        }
    }

    /// Returns the content if it is in memory, and an empty slice for a file on the host.
    #[must_use]
    pub fn inline_bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Path { .. } => &[],
        }
    }
}

impl<T: Into<Vec<u8>>> From<T> for Content {
    fn from(bytes: T) -> Self {
        Self::Bytes(bytes.into().into())
    }
}

/// When a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WritePolicy {
    /// The file is written only if it does not exist, because it holds state that the node modifies.
    Once,
    /// The file is written at each start of the node.
    Always,
    /// The file is written if it does not exist, or if the content differs from that which was last written. So the
    /// changes that the process makes survive its restart.
    IfChanged,
    /// The file is never written, but deleted before each start: for example, a socket that a killed process left.
    Absent,
    /// The content, a [`Content::Path`], is a tar archive. It is unpacked into the volume before the first start,
    /// and not again after a wipe. The file's path only names it in messages.
    Unpack,
}

/// Setup commands of the chain that run to completion before the nodes start.
///
/// The working directory is the first of `volumes`, or an empty scratch directory if the job has no `node`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The job's unique name: `JOB`, or `JOB/NODE` if it runs once for each node.
    pub name: String,
    /// The binary or image to run.
    pub program: Program,
    /// The commands, each a program and its arguments. They run in order until one fails. One of the
    /// [aliases](Program::aliases) of `program` stands for that binary; any other program is searched on PATH.
    pub commands: Vec<Vec<String>>,
    /// The files to write into the working directory first. Only their `path` and their inline `content` are used.
    pub files: Vec<File>,
    /// Glob patterns for the files in the working directory to return. A directory stands for all files in it. The job
    /// fails if a path without wildcards does not exist.
    pub outputs: Vec<String>,
    /// The commands' environment variables.
    pub env: BTreeMap<String, String>,
    /// The user ID that runs the program; `None` for the current user, or for 1000 in a pod.
    pub user: Option<u32>,
    /// How long the job may run.
    pub timeout: Ms,
    /// The node whose volumes the job uses; the job runs where those volumes are. `None` if the job can run anywhere.
    pub node: Option<NodeName>,
    /// The names of the volumes of `node` that the job uses.
    pub volumes: Vec<String>,
}

/// The output of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOutput {
    /// The standard output of the last command.
    pub stdout: Vec<u8>,
    /// The standard error of the last command.
    pub stderr: Vec<u8>,
    /// Each command with all of its output.
    #[serde(default)]
    pub log: String,
    /// The files that match [`Job::outputs`], by their path in the job's working directory.
    #[serde(with = "base64_files")]
    pub files: BTreeMap<String, Vec<u8>>,
}

/// Serializes the contents of files as Base64, which is a third of the size of JSON's lists of numbers.
pub mod base64_files {
    use std::collections::BTreeMap;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    /// Writes the files as a map from their paths.
    pub fn serialize<S: Serializer>(files: &BTreeMap<String, Vec<u8>>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(files.iter().map(|(path, content)| (path, STANDARD.encode(content))))
    }

    /// Reads what [`serialize`] has written.
    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, Vec<u8>>, D::Error> {
        let decode = |(path, text): (String, String)| Ok((path, STANDARD.decode(text).map_err(D::Error::custom)?));
        BTreeMap::<String, String>::deserialize(from)?
            .into_iter()
            .map(decode)
            .collect()
    }
}

/// The name of the volume for the Unix sockets between a node's processes.
///
/// Socket paths are limited to 107 bytes. To keep them short, a backend that starts processes in the node's home
/// directory gives this volume a relative path.
pub const SOCKETS: &str = "socks";

/// The name of [`Addresses::scratch`] in the directory of the nodes' homes. Node names do not start with a dot.
pub const SCRATCH: &str = ".scratch";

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
    /// Whether the process binds the port on all IP addresses, instead of only on the node's.
    pub wildcard_bind: bool,
    /// Whether the node's peers dial the port, so that the node has an advertised address for it.
    pub is_peer: bool,
}

impl Port {
    /// Creates a named port that is bound only on the node's IP address.
    pub fn new(name: impl Into<Cow<'static, str>>, number: u16) -> Self {
        Self {
            name: name.into(),
            number,
            wildcard_bind: false,
            is_peer: false,
        }
    }
}

/// The reserved addresses of a network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// The addresses of each node, by node name.
    pub nodes: BTreeMap<NodeName, NodeAddresses>,
    /// For each link, the address that the dialing node connects to. If proxies inject link faults, it is the proxy's
    /// address.
    pub links: BTreeMap<LinkId, SocketAddr>,
    /// When the addresses were reserved, in seconds since the Unix epoch. Set by the engine, not by the backend.
    pub time: u64,
    /// An existing directory on the host for the large files that a chain generates. It is removed with the network,
    /// even if trialnet is killed. `None` if no node will start, as in `trialnet render`. A network is rendered again
    /// for each upgrade , so a chain must reuse a file that it has already written.
    pub scratch: Option<PathBuf>,
}

/// The reserved addresses of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddresses {
    /// The address that the node listens on.
    pub ip: IpAddr,
    /// The IP address or DNS name at which other nodes and services reach the node, bypassing any link proxy.
    #[serde(default)]
    pub host: String,
    /// Port numbers by name.
    pub ports: BTreeMap<String, u16>,
    /// By port name, the one address at which every node that has a link to that port reaches it, through the link's
    /// proxy. For a peer port, it also leads the node to itself. Empty on a host whose only loopback address is
    /// 127.0.0.1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub advertised: BTreeMap<String, SocketAddr>,
    /// Mount paths as the node's processes see them, by volume name.
    pub volumes: BTreeMap<String, PathBuf>,
}

/// The configuration file of the in-cluster observer (`trialnet observe-pod --config FILE`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverFile {
    /// The port to listen on, at 127.0.0.1.
    pub listen: u16,
    /// The directory in which the observer buffers its records until trialnet fetches them.
    pub spool: PathBuf,
    /// Each node's address, as `host:port`.
    pub targets: BTreeMap<NodeName, String>,
    /// The polling settings, which backends pass to the observer unchanged.
    pub settings: serde_json::Value,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_call_a_binary_by_its_name_without_the_version() {
        let program = Program::Chain {
            binary: Some("/opt/wasmd-0.55.1".into()),
            download: None,
            image: None,
            program: "simd".into(),
            guesses: None,
            hint: String::new(),
            table: String::new(),
            unset_env: Vec::new(),
        };
        assert_eq!(program.aliases(), ["simd", "wasmd", "wasmd-0.55.1"]);
    }
}
