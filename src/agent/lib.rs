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

/// Returns whether `args` (without the binary name) invoke an internal subcommand such as a supervisor or the shim. A
/// binary that embeds trialnet must handle these first, because trialnet re-executes itself for all of them.
#[must_use]
pub fn is_hidden_call(args: &[&str]) -> bool {
    matches!(
        args,
        ["guard" | "guard-kubernetes", "--protocol", ..]
            | ["hold-kube-nodes", "--namespace", ..]
            | ["launch-job", "--home", ..]
            | ["shim", "--supervisor", ..]
            | ["supervise", "--spec", ..]
            | ["supervise-install", _]
            | ["agent", "--key", ..]
            | ["supervise-probe"]
            | ["stress", "--cpu", ..]
            | ["observe-pod", "--config", ..]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_filter_is_not_a_hidden_call() {
        assert!(is_hidden_call(&["guard", "--protocol", "1"]));
        assert!(is_hidden_call(&["guard-kubernetes", "--protocol", "1"]));
        assert!(is_hidden_call(&["shim", "--supervisor", "7", "--", "true"]));
        assert!(is_hidden_call(&[
            SUPERVISE[0],
            SUPERVISE[1],
            "/trialnet/spec/node.json"
        ]));
        assert!(is_hidden_call(&[INSTALL, "/trialnet/install"]));
        assert!(is_hidden_call(&[
            OBSERVE[0],
            OBSERVE[1],
            "/trialnet/spec/observer.json"
        ]));
        assert!(is_hidden_call(&[
            "agent",
            "--key",
            "/trialnet/key/key",
            "--address",
            "10.0.0.1"
        ]));
        assert!(is_hidden_call(&[STRESS[0], STRESS[1], "1", STRESS[2], "0"]));
        assert!(is_hidden_call(&[
            HOLD_KUBE_NODES[0],
            HOLD_KUBE_NODES[1],
            "trialnet-a-1"
        ]));
        assert!(!is_hidden_call(&["stress"]));
        assert!(!is_hidden_call(&["guard"]));
        assert!(!is_hidden_call(&["agent"]));
        assert!(!is_hidden_call(&["supervise"]));
        assert!(!is_hidden_call(&["shim", "guard"]));
        assert!(!is_hidden_call(&[]));
    }
}
