//! The requests to the local supervisor, on its standard input or, in a session, on the run's Unix socket.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use trialnet_model::link::LinkShape;
use trialnet_model::{Ms, NodeName};

use crate::process_table::ProcessId;
use crate::proxy::{LinkDef, LinkRateLimit};
use crate::supervise::protocol::{NodeDef, SupervisorRequest};

/// The subcommand that starts the local supervisor.
pub const SUBCOMMAND: &str = "supervise-local";

/// Returns the file that receives a component's standard output and standard error.
#[must_use]
pub fn log_path(run_dir: &Path, node: &str, component: &str) -> PathBuf {
    run_dir.join(format!("logs/{node}.{component}.log"))
}

/// A request to the local supervisor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LocalRequest {
    /// Identifies the run. Must be the first request.
    Setup(Setup),
    /// Releases the current address slot and claims the first free one. Returns its number, or `None`.
    Claim {
        /// Slots to skip because their addresses are in use.
        except: Vec<u8>,
    },
    /// Opens the proxies of these links.
    OpenLinks(Vec<LinkDef>),
    /// Runs a job to completion. Returns a [`JobExit`].
    Job(JobDef),
    /// Defines nodes. A node that is down can be redefined.
    Define(Vec<NodeDef>),
    /// Acts on the processes or files of a node.
    Node {
        /// The node.
        node: NodeName,
        /// The component to kill; `None` for all.
        component: Option<String>,
        /// One of the requests that every supervisor serves.
        request: SupervisorRequest,
    },
    /// Sets the state of all links, under the lease. Links that are not listed are cleared.
    SetLinks {
        /// The cuts and delays.
        shapes: Vec<LinkShape>,
        /// The rate limits.
        rates: Vec<LinkRateLimit>,
    },
    /// Renews the fault lease.
    Renew,
    /// Starts a session: the supervisor outlives its parent for at most this long, and listens on the run's socket.
    Detach(Ms),
    /// Subscribes a session's client to events. Returns a [`ComponentProcess`] for each component that has started.
    Attach,
    /// Cleans up and exits. Returns a description of each leftover.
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
    /// The run directory, which contains the logs and the node homes.
    pub run_dir: PathBuf,
    /// The registry directory.
    pub state_dir: PathBuf,
    /// How long faults stay active without a lease renewal.
    pub lease: Ms,
}

/// The latest process of a component, which may have exited.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComponentProcess {
    /// The node.
    pub node: NodeName,
    /// The component.
    pub component: String,
    /// The process.
    pub process: ProcessId,
    /// The number of times that the component was started.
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

/// How a job ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobExit {
    /// It exited with this code.
    Code(i32),
    /// A signal terminated it.
    Signal,
    /// It was killed after its timeout.
    TimedOut,
}
