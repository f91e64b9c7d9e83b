//! The requests to the local supervisor, on its standard input.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use trialnet_model::fault::link::LinkShape;
use trialnet_model::{Ms, NodeName, StopLimits};
use trialnet_secrets::Secrets;

use crate::net::proxy::{LinkDef, LinkRateLimit};
use crate::supervise::protocol::{NodeDef, SupervisorRequest};

/// The subcommand that starts the local supervisor.
pub const SUBCOMMAND: &str = "supervise-local";

/// A request to the local supervisor, the process that starts and controls the nodes of a run on this host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LocalRequest {
    /// Identifies the run. Must be the first request.
    Setup(Setup),
    /// Reserves a free loopback range 127.N.0.0/16 for the run, replacing any range that it reserved earlier. Returns
    /// N, or `None` if no range is free.
    Claim {
        /// The ranges 127.N.0.0/16 to skip, by their N, because ports that the nodes need are in use there.
        except: Vec<u8>,
    },
    /// Opens the proxies of these links.
    OpenLinks(Vec<LinkDef>),
    /// Sets the values to mask in the logs of all processes, because any node can receive one from another.
    Mask(Secrets),
    /// Copies all output of a node's processes so far to their logs. Fails if some of it could not be written.
    SyncLogs(NodeName),
    /// Registers nodes and their command lines, without starting them. A node that is down can be redefined.
    Define(Vec<NodeDef>),
    /// Acts on the processes or files of a node.
    Node {
        /// The node to act on.
        node: NodeName,
        /// The component that a kill request applies to; `None` for all components of the node.
        component: Option<String>,
        /// The action on the node. Only the variants from `Start` to [`SupervisorRequest::Read`] are allowed.
        request: SupervisorRequest,
    },
    /// Sets the faults of all links until the fault lease expires. A link that is not listed returns to normal.
    SetLinks {
        /// The links to cut or delay.
        shapes: Vec<LinkShape>,
        /// The bandwidth limits between pairs of nodes.
        rates: Vec<LinkRateLimit>,
    },
    /// Renews the fault lease, so that active faults are not reverted.
    Renew,
    /// Stops all nodes, removes the run's resources and exits. Returns a description of each resource that remains.
    Teardown {
        /// The time that nodes get to exit between SIGTERM and SIGKILL.
        grace: Ms,
        /// Whether to keep the node home directories.
        keep_homes: bool,
    },
}

/// The settings of the run that a local supervisor serves, sent in its first request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The ID of the run, which marks its processes and its registry entry.
    pub run: String,
    /// The name of the run's scenario, which `trialnet ps` shows.
    pub scenario: String,
    /// Trialnet's PID.
    pub owner: u32,
    /// The path of trialnet's executable, whose `shim` subcommand starts each node.
    pub exe: PathBuf,
    /// The run directory, which contains the logs and the node homes.
    pub run_dir: PathBuf,
    /// The directory of this host's run registry, which has one file per run.
    pub state_dir: PathBuf,
    /// How long faults stay active without a lease renewal.
    pub lease: Ms,
    /// The limits for stopping the nodes if the supervisor cleans up without a teardown request.
    pub orphan_limits: StopLimits,
    /// Whether the nodes' home directories stay however the run ends.
    pub keeps_homes: bool,
    /// The file that names the nodes which have not shut down cleanly, one per line, if their data outlasts the run. It
    /// has all nodes until the teardown, because they die with the supervisor.
    pub kill_list: Option<PathBuf>,
}
