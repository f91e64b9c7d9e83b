//! Components that run alongside the nodes: the local supervisor (`guard`), the in-container supervisor, the node
//! agent, the shim that starts every node, the link proxies, and fault leases.
//!
//! The local supervisor is a separate process, so that it can outlive trialnet long enough to clean up. It makes no
//! decisions: it executes the requests on its standard input, and reverts all faults when they stop.

pub mod binary;
pub mod host;
pub mod launch;
pub mod local_supervisor;
pub mod node_agent;
pub mod process_table;
pub mod protocol;
pub mod proxy;
pub mod registry;
pub mod shim;
pub mod stress;
pub mod supervise;
pub mod tamper;
pub mod testnode;
pub mod wire;

pub mod client;
pub mod corrupt;
pub mod lease;
pub mod link_probe;
mod nodes;
pub mod ownership;
pub mod process_group;
pub mod snapshots;
#[cfg(target_os = "linux")]
mod sockets;
mod udp_probe;

pub use local_supervisor::GuardArgs;
pub use node_agent::AgentArgs;
pub use shim::ShimArgs;
pub use stress::StressArgs;
pub use supervise::{InstallArgs, SuperviseArgs};
pub use testnode::TestnodeArgs;

/// The environment variable that holds the run ID in every process of a run. Used to find leftover processes.
pub const RUN_VARIABLE: &str = "TRIALNET_RUN";

/// The environment variable that names the node to which a process belongs.
pub const NODE_VARIABLE: &str = "TRIALNET_NODE";

/// The environment variable that names the node's component. Set by the supervisor.
pub const COMPONENT_VARIABLE: &str = "TRIALNET_COMPONENT";

/// The arguments that start a supervisor, followed by the path of its [`supervise::protocol::Spec`].
pub const SUPERVISE: [&str; 2] = ["supervise", "--spec"];

/// The subcommand that copies the trialnet binary for the pod's other containers, followed by the destination
/// directory.
pub const INSTALL: &str = "supervise-install";

/// The subcommand that starts a stressor, and its flags for the thread count and the memory size in bytes.
pub const STRESS: [&str; 3] = ["stress", "--cpu", "--memory"];

/// The stressor flags for filling its working directory: the target usage in percent, and the file system size in
/// bytes.
pub const FILL: [&str; 2] = ["--fill", "--size"];

/// The arguments that start an in-cluster observer, followed by the path of its [`trialnet_model::spec::ObserverFile`].
pub const OBSERVE: [&str; 2] = ["observe-pod", "--config"];

/// The arguments that start the lease holder for cluster node faults, followed by the run's namespace.
pub const HOLD_KUBE_NODES: [&str; 2] = ["hold-kube-nodes", "--namespace"];
