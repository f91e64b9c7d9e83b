//! What runs next to the nodes: the guard that owns them on this machine, the supervisor that owns one in its container, the shim that
//! every node starts through, the proxies of the links, and the leases under which faults are held.
//!
//! The guard is a process of its own, so that it outlives trialnet by the moment that it takes to put everything back.
//! It decides nothing: it does what it is told over its standard input, and reverts when nobody tells it any more.

pub mod binary;
pub mod guard;
pub mod host;
pub mod launch;
pub mod packets;
pub mod protocol;
pub mod proxy;
pub mod registry;
pub mod shim;
pub mod stress;
pub mod supervise;
pub mod table;
pub mod tamper;
pub mod testnode;

pub mod apart;
pub mod client;
pub mod damage;
mod datagrams;
pub mod lease;
mod nodes;
pub mod ownership;
pub mod reach;
pub mod snapshots;
#[cfg(target_os = "linux")]
mod sockets;

pub use guard::GuardArgs;
pub use packets::AgentArgs;
pub use shim::ShimArgs;
pub use stress::StressArgs;
pub use supervise::{InstallArgs, SuperviseArgs};
pub use testnode::TestnodeArgs;

/// The environment variable that every process of a run carries, with the id of the run: how leftovers are recognised.
pub const RUN_VARIABLE: &str = "TRIALNET_RUN";

/// The environment variable that names the node to which a process belongs.
pub const NODE_VARIABLE: &str = "TRIALNET_NODE";

/// The environment variable that names the component of the node, where a supervisor started it.
pub const COMPONENT_VARIABLE: &str = "TRIALNET_COMPONENT";

/// How a supervisor is started: what stands before the path of its [`supervise::protocol::Spec`].
pub const SUPERVISE: [&str; 2] = ["supervise", "--spec"];

/// How trialnet's own program is copied for other containers of the pod: what stands before the path of the folder.
pub const INSTALL: &str = "supervise-install";

/// How what is used beside a program is started: what stands before the number of threads, and before the number of bytes.
pub const STRESS: [&str; 3] = ["stress", "--cpu", "--memory"];

/// What follows where it also fills the folder that it is started in: what stands before how full, in percent, and before the size of its file system.
pub const FILL: [&str; 2] = ["--fill", "--size"];

/// How an observer in a pod is started: what stands before the path of its [`trialnet_model::spec::ObserverFile`].
pub const OBSERVE: [&str; 2] = ["observe-pod", "--config"];

/// How the holder of a cluster's struck machines is started: what stands before the namespace of the run.
pub const HOLD_MACHINES: [&str; 2] = ["hold-machines", "--namespace"];

/// Whether these arguments (without the program's own name) call the guard, the shim or the supervisor. A program that embeds trialnet
/// must answer such a call before anything else, since trialnet starts its own executable for all of them.
#[must_use]
pub fn is_hidden_call(args: &[&str]) -> bool {
    matches!(
        args,
        ["guard" | "guard-kubernetes", "--protocol", ..]
            | ["hold-machines", "--namespace", ..]
            | ["launch-job", "--home", ..]
            | ["shim", "--guard", ..]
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
    fn a_test_filter_is_not_a_hidden_call() {
        assert!(is_hidden_call(&["guard", "--protocol", "1"]));
        assert!(is_hidden_call(&["guard-kubernetes", "--protocol", "1"]));
        assert!(is_hidden_call(&["shim", "--guard", "7", "--", "true"]));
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
        assert!(is_hidden_call(&[HOLD_MACHINES[0], HOLD_MACHINES[1], "trialnet-a-1"]));
        assert!(!is_hidden_call(&["stress"]));
        assert!(!is_hidden_call(&["guard"]));
        assert!(!is_hidden_call(&["agent"]));
        assert!(!is_hidden_call(&["supervise"]));
        assert!(!is_hidden_call(&["shim", "guard"]));
        assert!(!is_hidden_call(&[]));
    }
}
