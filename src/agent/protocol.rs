//! The protocol between trialnet and the local supervisor: newline-delimited JSON.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use trialnet_model::error::InfraError;
use trialnet_model::link::{LinkId, LinkShape};
use trialnet_model::record::NodeEvent;
use trialnet_model::volume::{Damage, SnapshotOp};
use trialnet_model::{Ms, NodeName};

use super::tamper::Tamper;

/// The protocol version. Both ends run the same executable, unless it was replaced during a run.
pub const PROTOCOL: u32 = 5;

/// A request with its ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Call {
    /// Echoed in the response.
    pub id: u64,
    /// The request.
    pub request: LocalRequest,
}

/// A request to the local supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LocalRequest {
    /// Identifies the run. Must be the first request.
    Setup(Setup),
    /// Releases the current address slot and claims the first free one. Returns [`Reply::Slot`].
    Claim {
        /// Slots to skip because their addresses are in use.
        except: Vec<u8>,
    },
    /// Defines nodes. A node that is down can be redefined.
    Define(Vec<NodeDef>),
    /// Opens the proxies of these links.
    Link(Vec<LinkDef>),
    /// Starts the components of these nodes that are down.
    Start(Vec<NodeName>),
    /// Sends SIGKILL to one component, or to all if `None`. Responds when the processes have exited.
    Kill(NodeName, Option<String>),
    /// Sends SIGTERM, then SIGKILL after the grace period. Responds when all of the node's processes have exited.
    Stop(NodeName, Ms),
    /// Corrupts files of a node that is down.
    Corrupt(NodeName, Vec<Damage>),
    /// Creates or restores a snapshot, or writes a file, on a node that is down.
    Copy(NodeName, SnapshotOp),
    /// Sends SIGSTOP.
    Pause(NodeName),
    /// Sends SIGCONT.
    Resume(NodeName),
    /// Sets the state of all links.
    Shape(Vec<LinkShape>),
    /// Sets all rate limits between nodes.
    LimitRates(Vec<LinkRateLimit>),
    /// Renews the fault lease.
    Renew,
    /// Detaches: the local supervisor outlives its parent for at most this long, and also serves this protocol on the
    /// run's Unix socket.
    Detach(Ms),
    /// Lists the node processes. Returns [`Reply::Nodes`].
    Describe,
    /// Runs a job to completion. Returns [`Reply::Job`].
    Job(JobDef),
    /// Cleans up and exits. Returns [`Reply::Leftovers`].
    Teardown {
        /// The time between SIGTERM and SIGKILL.
        grace: Ms,
        /// Whether to keep the node home directories.
        keep_homes: bool,
    },
}

/// The run that a local supervisor serves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The run ID.
    pub run: String,
    /// The scenario's name.
    pub scenario: String,
    /// Trialnet's PID.
    pub owner: u32,
    /// Trialnet's executable, which is also the shim.
    pub exe: PathBuf,
    /// The run directory.
    pub run_dir: PathBuf,
    /// The parent directory of the node homes, removed at teardown.
    pub homes: PathBuf,
    /// The registry directory.
    pub state_dir: PathBuf,
    /// How long faults stay active without a lease renewal.
    pub lease: Ms,
    /// A deliberate malfunction, for trialnet's own tests.
    pub tamper: Option<Tamper>,
}

/// The definition of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeDef {
    /// The node name.
    pub name: NodeName,
    /// The working directory of its processes.
    pub home: PathBuf,
    /// The path of its first volume, if any.
    #[serde(default)]
    pub data: Option<PathBuf>,
    /// Its processes.
    pub components: Vec<ComponentDef>,
}

/// The definition of one process of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComponentDef {
    /// The component name.
    pub name: String,
    /// The version name, for records.
    pub version: String,
    /// The path of the binary.
    pub binary: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its complete environment.
    pub env: BTreeMap<String, String>,
    /// The log file for its standard output and standard error.
    pub log: PathBuf,
}

/// The definition of a link proxy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkDef {
    /// The link ID.
    pub link: LinkId,
    /// The proxy address that the dialing node connects to.
    pub listen: SocketAddr,
    /// The listen address of the dialed node.
    pub target: SocketAddr,
    /// The source address that the dialed node sees.
    pub source: Option<IpAddr>,
    /// The addresses for throughput probes; `None` if the link cannot be measured.
    pub throughput_probe: Option<ThroughputProbe>,
}

/// The addresses of a throughput probe. Its connections are shaped like the nodes', but the proxy routes them back to
/// the probe, at their source port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThroughputProbe {
    /// The probe's source address.
    pub from: IpAddr,
    /// The probe's listen address.
    pub to: IpAddr,
}

/// A rate limit from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRateLimit {
    /// The sending node.
    pub from: NodeName,
    /// The receiving node.
    pub to: NodeName,
    /// The maximum rate in bits per second, including headers.
    pub rate: u64,
}

/// The current process of a component.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComponentProcess {
    /// The node.
    pub node: NodeName,
    /// The component.
    pub component: String,
    /// The PID of the latest generation; `None` if it never started.
    pub pid: Option<u32>,
    /// The number of times it was started.
    pub generation: u32,
}

/// The definition of a job: a process that runs to completion.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobDef {
    /// The job name, for messages.
    pub name: String,
    /// The path of the binary.
    pub binary: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its complete environment.
    pub env: BTreeMap<String, String>,
    /// Its working directory.
    pub home: PathBuf,
    /// Its timeout.
    pub timeout: Ms,
    /// The file for its standard output.
    pub stdout: PathBuf,
    /// The file for its standard error.
    pub stderr: PathBuf,
}

/// A message from the local supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LocalMessage {
    /// The response to a request.
    Response {
        /// The request ID.
        id: u64,
        /// The result.
        result: Result<Reply, InfraError>,
    },
    /// A process event of a node.
    Node {
        /// The node name.
        node: NodeName,
        /// The event.
        event: NodeEvent,
    },
    /// An infrastructure error.
    InfraError(InfraError),
}

/// A successful response from the local supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded.
    Done,
    /// The claimed address slot; `None` if none is available.
    Slot(Option<u8>),
    /// The result of a job.
    Job {
        /// Its exit code; `None` if a signal terminated it.
        code: Option<i32>,
        /// Whether it timed out.
        timed_out: bool,
    },
    /// Every component of every node.
    Nodes(Vec<ComponentProcess>),
    /// Descriptions of the resources that teardown could not remove.
    Leftovers(Vec<String>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_round_trip_through_json() {
        let error = trialnet_model::error::node_infra_error("infra/x", "a", "one", "two");
        for message in [
            LocalMessage::Response {
                id: 7,
                result: Ok(Reply::Slot(Some(3))),
            },
            LocalMessage::Response {
                id: 8,
                result: Err(error),
            },
        ] {
            let line = serde_json::to_string(&message).unwrap();
            assert!(!line.contains('\n'));
            assert_eq!(serde_json::from_str::<LocalMessage>(&line).unwrap(), message);
        }
    }
}
