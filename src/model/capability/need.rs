//! The needs of the primitives, steps and settings.

use super::{Capability, Need};

/// Defines a constant for each entry `NAME: capability, purpose, alternative;`, and the list of all of them.
macro_rules! needs {
    ($($name:ident: $capability:ident, $purpose:literal, $alternative:literal;)*) => {
        $(
            #[doc = concat!("The need to ", $purpose, ".")]
            pub const $name: Need = Need {
                capability: Capability::$capability,
                purpose: $purpose,
                alternative: $alternative,
            };
        )*

        /// All needs, for the book.
        pub const ALL: &[Need] = &[$($name),*];
    };
}

needs! {
    KEEP_DOWN: Supervisor, "keep a process down",
        "use `pause`, or `kill` with `restart = \"kubelet\"` or with a `method` that removes the pod";
    RESTART: Supervisor, "start a stopped process without delay",
        "use `kill` with `method = \"delete\"`";
    START: Supervisor, "choose when a process starts",
        "scale a group that has `deploy` with `patch` and `replicas`";
    REPLACE: Supervisor, "start a node with another binary or other files",
        "upgrade a group that has `deploy` with `patch` and `rollout`";
    EDIT_DATA: Supervisor, "access a node's data while its process is down",
        "let trialnet create the pod";
    MOUNT: Supervisor, "change a volume's mount before the process opens its files",
        "let trialnet create the pod";
    COMMAND: Supervisor, "run a command in a node and kill it at its timeout",
        "send a request instead, or use `kubectl exec` in a `run` step without `node`";
    SKEW: Supervisor, "patch the clock of each process that a node starts",
        "let trialnet create the pod";
    MISBEHAVE: Supervisor, "keep a devnode down if its misbehavior makes it exit",
        "let trialnet create the pod";
    TWIN: Supervisor, "copy a validator's files and start a second process with them",
        "let trialnet create the pod";
    USAGE: Supervisor, "read a node's processes and files",
        "test one of the node's own metrics, such as `process_resident_memory_bytes`";
    PROXIES: LinkProxies, "route the links through proxies",
        "remove `link_faults`";
    PACKETS: NodeAgent, "act on individual packets",
        "delay the link or cut both directions";
    DNS: NodeAgent, "replace the DNS responses of one node",
        "use `isolate`";
    REMOUNT: NodeAgent, "remount the volume of one node",
        "use `disk_errors`";
    CLUSTER_NODE: OwnClusterNode, "give each target a cluster node of its own",
        "target the node itself with `kill` or `pause`";
    REMOVE_POD: Pod, "remove a pod",
        "kill the process instead, with a plain `kill`";
    CONTAINER: Pod, "detect the replacement of a container",
        "remove `on_restart`";
    STRESS: Pod, "confine its load to one container",
        "use `pause` or `delay`";
    CLUSTER: Pod, "use a Kubernetes cluster",
        "remove this key";
    MEMORY_LIMIT: KnownLimits, "stay below a container's memory limit",
        "remove `memory`";
    VOLUME_LIMIT: KnownLimits, "fill a volume without filling the host's disk",
        "remove this fault";
    CONFIGURE: GeneratedFiles, "configure a node",
        "remove this key, or let trialnet create the objects with `deploy`";
    KEYS: GeneratedFiles, "know which node has which validator key",
        "select nodes by name, and check validators with `equals` or `expect.rpc`";
    ACCOUNTS: GeneratedFiles, "know the funded accounts and their keys",
        "use the chain's own tool in a `run` step";
    INPUTS: StartedByRun, "send inputs that may halt the chain",
        "let trialnet start the network";
    CHANGE_OBJECTS: OwnNamespace, "remove the changed objects after the run",
        "let trialnet create the objects with `deploy`";
    STABLE_ADDRESSES: OwnNamespace, "create the Services through which other pods reach the nodes",
        "remove this key, or let trialnet create the objects with `deploy`";
    SERVICE: Pod, "send requests through a Kubernetes Service",
        "select the nodes with `nodes` instead";
    CLIENT_POD: OwnNamespace, "run a client beside the nodes",
        "remove this key, or let trialnet create the objects with `deploy`";
    LOOPBACK: Linux, "use additional loopback addresses",
        "use a Linux host";
    FUSE: Linux, "mount a FUSE file system for one node",
        "use a Linux host";
    VDSO: LinuxX86, "patch the vDSO of a process",
        "use a Linux host on x86-64";
}
