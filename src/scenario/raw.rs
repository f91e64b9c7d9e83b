//! The unvalidated scenario file: tables of optional values with their source spans.
//!
//! These types are the single definition of the language's keys. The parser, the key lists in diagnostics and the JSON
//! schema are generated from them. Parsing continues after an error: an invalid value leaves its field empty and
//! reports a problem, so the rest of the file is still checked. Serde is not used because it stops at the first error.

mod matrix;
mod read;
mod value;

pub(super) use matrix::{Case, Matrix, cases};
pub(super) use read::{At, parse_document, read};
use read::{keywords, table};
use schemars::JsonSchema;
use trialnet_model::quorum::ConsensusModel;
pub(super) use value::{Config, Down, Json, Latency, Named, Power, Rate, RpcQuery, Time, json};

/// A list of node selectors: `"validator-0"`, `"group:validator"`, `"role:full"`, `"all"` or `"@id"` (the targets of an
/// earlier fault). A leading `!` excludes the matching nodes.
pub(super) type Selectors = Vec<At<String>>;

table! {
    /// A trialnet scenario: a network, the steps to run against it, and the expected results.
    Scenario "the scenario" {
        needs {
            /// Version of the scenario format. Must be 2.
            format: u64,
            /// Name of the scenario: up to 40 lower-case letters, digits and dashes.
            name: String,
            /// The initial network.
            network: Network,
            /// The steps, run in order.
            steps: Vec<At<Step>>,
        }
        may {
            /// One-sentence description of the scenario.
            description: String,
            /// Seed for all random choices. Default: a random seed, which is printed. `--seed` overrides it.
            seed: u64,
            /// Version definitions by name. Only needed for versions that the chain adapter does not know.
            versions: Named<Version>,
            /// Timeouts.
            timeouts: Timeouts,
            /// Invariants that are checked throughout the run. Each has a safe default.
            invariants: Invariants,
            /// The result that a test runner expects from this scenario. `run` still reports the actual verdict.
            outcome: Outcome,
            /// Background transaction load, from the time the network is ready until the steps finish.
            load: SteadyLoad,
            /// A chaos schedule: faults injected at seeded random times, concurrently with the steps and within a fault
            /// budget.
            chaos: Chaos,
            /// Backend-specific settings. Other backends ignore them.
            backend: Backend,
            /// Observer settings.
            observe: Observe,
            /// Runs the scenario once for each combination of values. Takes lists for `seed` and for dotted keys of
            /// `network`, for example version = ["0.38.17", "0.38.26"] and "groups.validator.count" = [4, 7].
            matrix: Matrix,
        }
    }
}

table! {
    /// The initial network.
    Network "`network`" {
        needs {
            /// The chain that the nodes run.
            chain: Chain,
            /// Groups of identical nodes, by name. The nodes are named `NAME-0`, `NAME-1`, …
            groups: Named<Group>,
        }
        may {
            /// The version that nodes run, unless their group overrides it.
            version: String,
            /// Target interval between blocks, from 50ms to 60s.
            block_time: Time,
            /// Whether a node's data survives a restart. Default: "volume".
            persistence: Persistence,
            /// Chain-specific configuration for all nodes.
            config: Config,
            /// A custom ABCI application that replaces the built-in one. It runs next to each node and listens on a
            /// Unix socket. CometBFT only.
            app: App,
            /// How validator keys are generated. Default: "seed".
            keys: Keys,
            /// Uses existing pods as the nodes instead of creating them. Kubernetes only.
            attach: Attach,
            /// How to run and query the nodes of `chain = "custom"`.
            custom: Custom,
        }
    }
}

table! {
    /// A custom chain: the binary to run and how to query its nodes. `args`, `env` and `files` can use placeholders:
    /// `{ip}` and `{rpc}` for the listen address, `{home}` for the node's home directory, `{peers}` for the peers to
    /// dial. `trialnet explain scenario/custom` lists them all.
    Custom "`custom`" {
        needs {}
        may {
            /// Name of a binary on PATH, or a path to one. Omit it if `version` names an entry of `versions`.
            binary: String,
            /// Container image, for backends that run containers. Requires `program`.
            image: String,
            /// Name or path of the binary inside the image.
            program: String,
            /// Command-line arguments. An argument that contains `{peer}` is repeated for each peer.
            args: Vec<At<String>>,
            /// Environment variables.
            env: Named<String>,
            /// File contents by path, relative to the node's home directory. Written at every start.
            files: Named<String>,
            /// Listening ports by name. Default: { rpc = 8545 }. Peers dial the `p2p` port; without it, the nodes are
            /// not connected to each other.
            ports: Named<u64>,
            /// Template for one peer, using `{address}` (or `{ip}` and `{port}`), `{name}`, `{index}` and `{enode}`.
            /// Default: "{address}".
            peer: String,
            /// Separator between the peers in `{peers}`. Default: ",".
            separator: String,
            /// Handshake bytes that a probe must send to the `p2p` port to get a response, as text or as hex with a
            /// `0x` prefix. Omit it if the node sends first.
            handshake: String,
            /// A built-in RPC dialect. Use `rpc` instead to define the queries yourself.
            dialect: Dialect,
            /// Custom RPC queries, as an alternative to `dialect`.
            rpc: Rpc,
            /// Consensus model for quorum analysis. Default: "none", which does not predict whether the chain makes
            /// progress.
            consensus: Consensus,
            /// Number of confirmations after which a block counts as final. Only for "longest-chain".
            depth: u64,
        }
    }
}

table! {
    /// RPC queries. Each is an HTTP path ("/status") or a JSON-RPC method ("getinfo"), followed by `#` and a JSON
    /// pointer into the response: "/status#/sync/height". For a method, the pointer is relative to `result`. Checks
    /// that depend on an omitted query are skipped.
    Rpc "`rpc`" {
        needs {
            /// Query for the latest height.
            height: RpcQuery,
        }
        may {
            /// Query for the block at a given height.
            block: Block,
            /// Query for the number of peers, or for a list of peers.
            peers: RpcQuery,
            /// Query for whether the node is catching up.
            syncing: RpcQuery,
            /// Query for the version that the node reports.
            version: RpcQuery,
            /// Encoding of heights in requests. Default: "number". Responses may use any of the encodings.
            numbers: Numbering,
            /// HTTP headers for every request, for example { Authorization = "Basic …" }.
            headers: Named<String>,
        }
    }
}

table! {
    /// An RPC query with parameters.
    RpcRequest "an RPC query" {
        needs {
            /// An HTTP path or a JSON-RPC method, followed by `#` and a JSON pointer.
            request: String,
        }
        may {
            /// Parameters of the JSON-RPC method.
            params: Vec<At<Json>>,
        }
    }
}

table! {
    /// Query for a block. Use `{height}` in the path or the parameters. A `null` or error response means that the node
    /// does not have the block.
    Block "`block`" {
        needs {
            /// An HTTP path or a JSON-RPC method.
            request: String,
        }
        may {
            /// Parameters of the JSON-RPC method, for example ["{height}", false].
            params: Vec<At<Json>>,
            /// JSON pointer to the block hash. Default: the whole response.
            hash: String,
            /// JSON pointer to the parent block's hash.
            parent: String,
            /// JSON pointer to the state hash after the block.
            state: String,
        }
    }
}

table! {
    /// An application that runs next to each node as the component `app`, connected over a Unix socket.
    App "`app`" {
        needs {}
        may {
            /// Name of a binary on PATH, or a path to one.
            binary: String,
            /// Container image, for backends that run containers. Requires `program`.
            image: String,
            /// Name or path of the binary inside the image.
            program: String,
            /// Command-line arguments. `{socket}` expands to the path of the Unix socket that the application must
            /// listen on.
            args: Vec<At<String>>,
            /// Environment variables.
            env: Named<String>,
        }
    }
}

table! {
    /// Uses existing pods as the nodes. Matching pods are sorted by name (natural order) and assigned to the groups in
    /// file order. They are observed, judged and targeted by faults like any other node, and are left in their original
    /// state.
    Attach "`attach`" {
        needs {
            /// Namespace of the pods.
            namespace: String,
        }
        may {
            /// Kubernetes label selector, for example "app=node,tier!=seed". Optional if every group has its own
            /// `selector`.
            selector: String,
            /// RPC port of the pods. Default: the chain's standard port.
            rpc_port: u64,
        }
    }
}

table! {
    /// A group of identical nodes.
    Group "a group" {
        needs {
            /// The nodes' role in consensus.
            role: Role,
        }
        may {
            /// Number of nodes. Default: 1.
            count: u64,
            /// Voting power: one number for all validators in the group, or a list with one number per node. Default:
            /// 10.
            power: Power,
            /// The version that these nodes run initially.
            version: String,
            /// Configuration that overrides the network's `config`.
            config: Config,
            /// Whether the nodes start with the network or in a `start` step. Default: "auto".
            start: Start,
            /// How nodes that start late catch up. Default: "blocks".
            sync: Sync,
            /// Resource requests and limits for each of a node's containers.
            resources: Resources,
            /// Label selector for this group's pods; only with `attach`. Set it on all groups or on none.
            selector: String,
        }
    }
}

table! {
    /// Resource requests and limits of a container, as Kubernetes quantities. The local backend ignores them.
    Resources "`resources`" {
        needs {}
        may {
            /// CPU request, for example "50m".
            cpu: String,
            /// Memory request, for example "128Mi".
            memory: String,
            /// CPU limit.
            cpu_limit: String,
            /// Memory limit.
            memory_limit: String,
        }
    }
}

table! {
    /// Backend-specific settings.
    Backend "`backend`" {
        needs {}
        may {
            /// Settings for the Kubernetes backend.
            kubernetes: Kubernetes,
        }
    }
}

table! {
    /// Settings for the Kubernetes backend. Command-line flags take precedence.
    Kubernetes "`backend.kubernetes`" {
        needs {}
        may {
            /// Type of cluster. Default: detected from the context.
            provider: Provider,
            /// The kubeconfig context. Default: the current context, if its cluster is local.
            context: String,
            /// Name of the kind or minikube cluster.
            cluster: String,
            /// Node image for a kind cluster that trialnet creates.
            node_image: String,
            /// Storage class of the volumes. Default: the cluster's default class.
            storage_class: String,
            /// Size of each volume. Default: "1Gi", or "64Mi" with `persistence = "memory"`.
            storage: String,
            /// Image pull policy.
            pull_policy: PullPolicy,
            /// The image of trialnet's agent, which `trialnet image` builds. Required with the provider "existing".
            /// Default on kind and minikube: an image built from a binary on the host.
            agent_image: String,
            /// Image pull secrets, each as "namespace/name" or as a name in the `default` namespace. They are copied
            /// into the run's namespace.
            pull_secrets: Vec<At<String>>,
            /// Hard limits of the namespace's ResourceQuota, for example { "requests.cpu" = "2" }.
            quota: Named<String>,
            /// How `partition`, `isolate` and `delay` are injected. Default: "proxies".
            link_faults: LinkFaults,
        }
    }
}

table! {
    /// Observer settings.
    Observe "`observe`" {
        needs {}
        may {
            /// Where the observer runs: "host" (default) in the trialnet process, or "cluster" in a pod next to the
            /// nodes.
            from: ObserveFrom,
        }
    }
}

table! {
    /// Definition of a version.
    Version "a version" {
        needs {}
        may {
            /// Name of a binary on PATH, or a path to one. Backends that run containers build an image from it unless
            /// `image` is set.
            binary: String,
            /// Container image, for backends that run containers.
            image: String,
            /// Name or path of the binary inside the image. Default: the same as in the chain's standard image.
            program: String,
            /// Numeric ID of the user that runs the binary in the container. Default: 1000.
            user: u64,
            /// The version string that these nodes report over RPC.
            reported_version: String,
        }
    }
}

table! {
    /// Timeouts.
    Timeouts "`timeouts`" {
        needs {}
        may {
            /// Timeout from starting the first process until every node responds and the first block exists. Default:
            /// 2m.
            start: Time,
            /// Timeout from the time the network is ready until the last step finishes. Default: 10m.
            run: Time,
            /// Timeout for a started node to catch up, and for the recovery check after the last step. Default: 30s.
            settle: Time,
        }
    }
}

table! {
    /// Invariants that are checked throughout the run.
    Invariants "`invariants`" {
        needs {}
        may {
            /// Longest time that the quorum height may stall while the active faults leave a quorum.
            max_stall: Time,
            /// Maximum number of blocks that a node without an active fault may lag behind the quorum height.
            max_lag: u64,
            /// Invariants to disable. They are listed with the verdict.
            disabled: Vec<At<Invariant>>,
        }
    }
}

table! {
    /// The result that a test runner expects from a scenario that is meant to fail.
    Outcome "`outcome`" {
        needs {
            /// The expected verdict.
            verdict: Verdict,
        }
        may {
            /// Code of a finding that must be reported.
            code: String,
            /// The node that the finding must refer to.
            node: String,
            /// Text that the finding's observed value must contain.
            message_contains: String,
            /// Allows no other findings, and requires every step without a finding to succeed.
            only: bool,
            /// Implies `only`, but also allows findings with these codes on the same node.
            allowed_codes: Vec<At<String>>,
        }
    }
}

table! {
    /// A step: exactly one action, plus optional common keys.
    Step "a step" {
        needs {}
        may {
            /// ID that other steps use to refer to this step. Default for faults: `step-N`.
            id: String,
            /// Human-readable name.
            name: String,
            /// Delays the step.
            when: When,
            /// Continues with the next step even if this one fails. For `expect` and `upgrade`.
            r#continue: bool,
            /// Starts the next step without waiting for this one. For `load`, `wait`, `restart`, `upgrade` and
            /// `expect`.
            background: bool,
            /// Kills nodes (SIGKILL) and keeps them down, or deletes their pods.
            kill: Kill,
            /// Pauses nodes (SIGSTOP).
            pause: TimedFault,
            /// Drains the cluster nodes that host the targets. Kubernetes only.
            drain: Drain,
            /// Cordons the cluster nodes that host the targets; running pods stay. Kubernetes only.
            cordon: Cordon,
            /// Stops or pauses the cluster nodes that host the targets. Only on kind clusters.
            node_failure: NodeFailure,
            /// Makes the Kubernetes API server unresponsive for this duration, from 2s to 45s. Requires a kind cluster
            /// and an in-cluster observer.
            api_outage: Time,
            /// Stops nodes gracefully and keeps them down.
            stop: Stop,
            /// Starts nodes that have `start = "manual"` or were stopped or killed.
            start: StartNodes,
            /// Scales a group by starting its next nodes or stopping its last ones.
            scale: Scale,
            /// Stops nodes gracefully and starts them again immediately.
            restart: Restart,
            /// Upgrades nodes to another version, keeping their data.
            upgrade: Upgrade,
            /// Rolls back an upgrade.
            rollback: Rollback,
            /// Adds or removes validators or changes their voting power, then waits until the on-chain validator set
            /// reflects the change.
            validators: Membership,
            /// Partitions the network by cutting the links between sides.
            partition: Partition,
            /// Cuts all links of the target nodes.
            isolate: Isolate,
            /// Adds latency to links.
            delay: Delay,
            /// Drops a percentage of packets. Requires a backend with packet-level faults.
            packet_loss: PacketLoss,
            /// Limits the bandwidth of links. Requires a backend that can shape traffic.
            bandwidth: Bandwidth,
            /// Runs CPU and memory stressors in the nodes' containers. Requires a backend with resource limits.
            stress: Stress,
            /// Fills the nodes' volumes. Requires a backend with size-limited volumes.
            disk_fill: DiskFill,
            /// Restarts nodes on a read-only volume. Kubernetes only.
            disk_read_only: TimedFault,
            /// Corrupts files of nodes that are down.
            corrupt_files: CorruptFiles,
            /// Takes a snapshot of the data of nodes that are down.
            snapshot: Snapshot,
            /// Restores the data of nodes that are down from a `snapshot`.
            restore: Restore,
            /// Reverts the faults with these IDs.
            heal: Vec<At<String>>,
            /// Waits for this duration.
            wait: Time,
            /// Sends transactions at a fixed rate.
            load: Load,
            /// Sends one transaction.
            tx: Tx,
            /// Makes devnodes misbehave.
            misbehave: Misbehave,
            /// Waits for a background step to finish.
            join: Join,
            /// Checks an expectation.
            expect: Expect,
        }
    }
}

table! {
    /// A chaos schedule: faults that run concurrently with the steps, either generated from the seed (`every`,
    /// `duration`) or listed in `schedule`. Times are relative to when the network is ready, and the run continues
    /// until the last fault ends. A fault that would exceed the budget when it is due is skipped, and the reason is
    /// recorded.
    Chaos "`chaos`" {
        needs {}
        may {
            /// Length of the period in which faults start.
            duration: Time,
            /// Mean interval between the starts of consecutive faults, at least 50ms.
            every: Time,
            /// Minimum and maximum duration of each fault. Default: ["500ms", "3s"].
            r#for: Vec<At<Time>>,
            /// Fault kinds with their weights, for example { kill = 2, pause = 1 }. Default: equal weights.
            kinds: Kinds,
            /// Candidate targets. Default: all nodes that start with the network.
            nodes: Selectors,
            /// How many nodes may have a fault at the same time: "f" (default) for as many as consensus tolerates, or a
            /// count such as "1". A count is capped at f unless `allow_halt = true`.
            budget: String,
            /// Allows the chain to halt. `budget` must then be a node count.
            allow_halt: bool,
            /// Minimum and maximum latency of a `delay`. Default: ["20ms", "200ms"].
            latency: Vec<At<Time>>,
            /// Minimum and maximum percentage of packets that a `packet_loss` drops, from 1 to 90. Default: [5, 20].
            percent: Vec<At<u64>>,
            /// Catch-up time after a fault ends, during which its targets still count against the budget when the
            /// schedule is generated. Default: 3s.
            margin: Time,
            /// Timeout for a fault's targets to catch up after it ends. Default: `timeouts.settle`.
            recovery: Time,
            /// An explicit schedule, used instead of generating one.
            schedule: Vec<At<Scheduled>>,
        }
    }
}

table! {
    /// Relative weights of the fault kinds in a generated schedule.
    Kinds "`kinds`" {
        needs {}
        may {
            /// Kills nodes (SIGKILL) and keeps them down.
            kill: u64,
            /// Pauses nodes (SIGSTOP).
            pause: u64,
            /// Stops nodes (SIGTERM) and keeps them down.
            stop: u64,
            /// Restarts nodes.
            restart: u64,
            /// Isolates each target from all other nodes.
            isolate: u64,
            /// Partitions the targets from the other nodes.
            partition: u64,
            /// Adds latency to the targets' links.
            delay: u64,
            /// Drops packets on the targets' links. Only generated if given a weight. Requires a backend with
            /// packet-level faults.
            packet_loss: u64,
            /// Partitions the targets from the other nodes in one direction. Same requirements as `packet_loss`.
            one_way: u64,
        }
    }
}

table! {
    /// A schedule entry: exactly one fault, with known targets and a limited duration.
    Scheduled "a scheduled fault" {
        needs {
            /// Start time, relative to when the network is ready.
            at: Time,
        }
        may {
            /// ID of the fault. Default: `chaos-N`.
            id: String,
            /// Kills nodes (SIGKILL) and keeps them down for a time.
            kill: Kill,
            /// Pauses nodes (SIGSTOP).
            pause: TimedFault,
            /// Stops nodes gracefully and keeps them down.
            stop: Stop,
            /// Stops nodes gracefully and starts them again immediately.
            restart: Restart,
            /// Partitions the network by cutting the links between sides.
            partition: Partition,
            /// Cuts all links of the target nodes.
            isolate: Isolate,
            /// Adds latency to links.
            delay: Delay,
            /// Drops a percentage of packets. Requires a backend with packet-level faults.
            packet_loss: PacketLoss,
        }
    }
}

table! {
    /// Delays a step until a height, a time, or a point in an upgrade.
    When "`when`" {
        needs {}
        may {
            /// Waits until the quorum height is at least this value.
            height: u64,
            /// Timeout for `height` or `progress_of`.
            within: Time,
            /// Waits for this duration.
            after: Time,
            /// ID of a background `upgrade` to wait on. Requires `nodes_done`.
            progress_of: String,
            /// Number of upgraded nodes that must have passed the gate. Requires `progress_of`.
            nodes_done: u64,
        }
    }
}

table! {
    /// Kills nodes and keeps them down, or deletes their pods, which Kubernetes then recreates.
    Kill "`kill`" {
        needs {}
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1", "minority" or
            /// "leader".
            pick: String,
            /// How long the nodes stay down: a duration, or "until-start" (default).
            down: Down,
            /// Leaves the restart to the kubelet instead of keeping the nodes down. A local process stays down.
            /// Excludes `down`.
            restart: Restarter,
            /// Whether to kill the "process" (default) or to remove the pod.
            method: KillMode,
            /// Termination grace period, in whole seconds. Only with `method = "delete"`.
            grace: Time,
            /// Kills only this component of each node, for example "app". Default: all components.
            component: String,
            /// Deletes the targets' data. Required with `persistence = "ephemeral"`, and with "memory" if the pod is
            /// removed. Validators also need `unsafe_double_sign`.
            wipe: bool,
            /// Expects the PodDisruptionBudget to block the eviction, so no pod is removed. Only with `method =
            /// "evict"`.
            expect_blocked: bool,
            /// Allows `wipe` on a validator, which loses its signing state and may double-sign.
            unsafe_double_sign: bool,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and a
            /// fault that ends on its own.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
        }
    }
}

table! {
    /// Cordons the cluster nodes that host the targets and evicts the targets' pods, subject to the
    /// PodDisruptionBudget. Each target gets a dedicated cluster node. Its pod stays pending until that cluster node is
    /// uncordoned, unless another one is free and the pod's volumes are not bound to the first.
    Drain "`drain`" {
        needs {}
        may {
            /// Nodes whose cluster nodes are drained. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Expects the PodDisruptionBudget to block every eviction for several seconds. The cluster nodes are then
            /// uncordoned.
            expect_blocked: bool,
            /// Deletes the targets' data. Required with `persistence = "ephemeral"`. Validators also need
            /// `unsafe_double_sign`.
            wipe: bool,
            /// Allows `wipe` on a validator, which loses its signing state and may double-sign.
            unsafe_double_sign: bool,
        }
    }
}

table! {
    /// Marks the cluster nodes that host the targets as unschedulable, as before maintenance. Running pods stay. Each
    /// target gets a dedicated cluster node.
    Cordon "`cordon`" {
        needs {}
        may {
            /// Nodes whose cluster nodes are cordoned. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
        }
    }
}

table! {
    /// Fails the cluster nodes that host the targets, by stopping or pausing their kind containers. Each target gets a
    /// dedicated cluster node.
    NodeFailure "`node_failure`" {
        needs {
            /// "stop" powers the cluster node off, which terminates its processes. "pause" freezes it.
            method: OutageKind,
        }
        may {
            /// Nodes whose cluster nodes fail. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
        }
    }
}

table! {
    /// Stops nodes gracefully and keeps them down.
    Stop "`stop`" {
        needs {}
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1", "minority" or
            /// "leader".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Deletes the targets' data. Required with `persistence = "ephemeral"`. Validators also need
            /// `unsafe_double_sign`.
            wipe: bool,
            /// Allows `wipe` on a validator, which loses its signing state and may double-sign.
            unsafe_double_sign: bool,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
        }
    }
}

table! {
    /// A node fault with a duration.
    TimedFault "this fault" {
        needs {}
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1", "minority" or
            /// "leader".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Starts nodes.
    StartNodes "`start`" {
        needs {
            /// Nodes to start.
            nodes: Selectors,
        }
        may {}
    }
}

table! {
    /// Sets the number of running nodes in a group, by starting the next ones (like `start`) or stopping the last ones
    /// (like `stop`).
    Scale "`scale`" {
        needs {
            /// Name of the group.
            group: String,
            /// Number of nodes that should be running, from 0 to the group's `count`.
            to: u64,
        }
        may {}
    }
}

table! {
    /// Stops nodes gracefully and starts them again immediately.
    Restart "`restart`" {
        needs {}
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1", "minority" or
            /// "leader".
            pick: String,
            /// Deletes the targets' data. Required with `persistence = "ephemeral"`. Validators also need
            /// `unsafe_double_sign`.
            wipe: bool,
            /// Allows `wipe` on a validator, which loses its signing state and may double-sign.
            unsafe_double_sign: bool,
        }
    }
}

table! {
    /// Changes the version (a downgrade is allowed), the settings, or both, keeping the nodes' data. Nodes are upgraded
    /// in batches, and each batch must pass a gate before the next one starts.
    Upgrade "`upgrade`" {
        needs {}
        may {
            /// Target version: one that the chain adapter knows, or an entry of `versions`. Omit it to change only the
            /// settings.
            to: String,
            /// Configuration to merge into the nodes' current configuration. Genesis keys are allowed only if a running
            /// chain accepts them, such as Ethereum's hard fork heights.
            config: Config,
            /// Environment variables to merge into the nodes' current environment.
            env: Named<String>,
            /// Additional command-line arguments.
            args: Vec<At<String>>,
            /// Nodes to upgrade. Default: all started nodes that have no active fault and run a different version.
            nodes: Selectors,
            /// How the nodes are divided into batches. Default: "rolling".
            strategy: Strategy,
            /// Last height before the upgrade. Only with "at-height".
            height: u64,
            /// Name of an upgrade plan to pass through on-chain governance, as the new binary knows it. Only with
            /// "at-height". All nodes halt at `height` and keep serving RPC. Without `to` or new settings, no node is
            /// upgraded and the chain stays halted.
            plan: String,
            /// Batch size. Required for "batch". For "canary", it applies after the first node and defaults to 1.
            batch: u64,
            /// Time to wait after a batch passes its gate, before the next batch. Default: none.
            pause: Time,
            /// The health check that each batch must pass before the next one starts.
            gate: Gate,
            /// Maximum number of nodes that are unavailable at the same time. The network must make progress without
            /// any set of nodes of this size.
            max_unavailable: u64,
            /// Action to take if a node does not come back, reports the wrong version or fails the gate. Default:
            /// "stop".
            on_failure: OnFailure,
            /// The version string that the nodes must report afterwards. Default: the target version's
            /// `reported_version`.
            expect_version: String,
        }
    }
}

table! {
    /// Rolls back an upgrade. Its nodes return to their previous version and settings, in reverse batch order, and keep
    /// their current data. Each batch must pass the upgrade's gate.
    Rollback "`rollback`" {
        needs {
            /// ID of the `upgrade` step.
            of: String,
        }
        may {}
    }
}

table! {
    /// The health check after each upgrade batch. The upgraded nodes must catch up beyond the highest height seen when
    /// they first responded, and the chain must make progress.
    Gate "`gate`" {
        needs {}
        may {
            /// Number of blocks by which the quorum height must grow, at least 1. Default: 2.
            blocks: u64,
            /// Timeout, measured from when the upgraded nodes respond. Default: `timeouts.start`.
            within: Time,
        }
    }
}

table! {
    /// Adds or removes validators or changes their voting power. Changes are applied one at a time, each after the
    /// on-chain validator set reflects the previous one.
    Membership "`validators`" {
        needs {}
        may {
            /// Nodes to add as validators, using the keys they already have. They do not need to be started.
            add: Selectors,
            /// Voting power of each added validator. Default: 10, as for a group.
            power: u64,
            /// New voting power by node name, for example { validator-0 = 20 }.
            powers: Named<u64>,
            /// Validators to remove from the set. The nodes keep running.
            remove: Selectors,
            /// Moves a validator's key to another node. Can only be combined with `within`.
            r#move: MoveKey,
            /// Waits until the chain jails these validators for downtime, which removes their voting power. Can only be
            /// combined with `within`.
            jailed: Selectors,
            /// Unjails these validators, which must be back online, and restores their voting power. Can only be
            /// combined with `within`.
            unjail: Selectors,
            /// Timeout for all changes together. Default: `timeouts.start`.
            within: Time,
        }
    }
}

table! {
    /// Stops two nodes and swaps their consensus keys and signing state. `to` takes over as the validator, and `from`
    /// continues as a full node.
    MoveKey "`move`" {
        needs {
            /// The validator that currently has the key.
            from: String,
            /// The node that receives the key. It must be started and must not be a validator.
            to: String,
        }
        may {}
    }
}

table! {
    /// Partitions the network by cutting the links between sides.
    Partition "`partition`" {
        needs {
            /// The sides, each a list of nodes. A node can be on only one side.
            sides: Vec<At<Selectors>>,
        }
        may {
            /// Where to put nodes that are not listed. If omitted, `sides` must list every node.
            others: Others,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Whether traffic is dropped in both directions or in one. Default: "both".
            direction: Direction,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Cuts all links of the target nodes.
    Isolate "`isolate`" {
        needs {}
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1", "minority" or
            /// "leader".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Adds latency to all links of some nodes, to the links between two sets of nodes, or to the links between
    /// regions.
    Delay "`delay`" {
        needs {
            /// Latency added in each direction, from 1ms to 60s. With `regions`, a table such as { eu-us = "40ms",
            /// eu-ap = "120ms", us-ap = "90ms" }.
            latency: Latency,
        }
        may {
            /// Nodes whose links are affected. Default (without `between`): all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Two lists of nodes. Only the links between the two lists are affected.
            between: Vec<At<Selectors>>,
            /// Lists of nodes by region name. `latency` sets the latency for each pair of regions.
            regions: Named<Selectors>,
            /// Maximum random deviation from the latency (uniform, ±). Cannot exceed the latency.
            jitter: Time,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Drops packets on all links of some nodes, or on the links between two sets of nodes.
    PacketLoss "`packet_loss`" {
        needs {
            /// Percentage of packets to drop, from 1 to 90. Applied independently to each packet, in each direction.
            percent: f64,
        }
        may {
            /// Nodes whose links are affected. Default (without `between`): all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Two lists of nodes. Only the links between the two lists are affected.
            between: Vec<At<Selectors>>,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Limits the bandwidth of all links of some nodes, or of the links between two sets of nodes. Excess traffic is
    /// queued, and packets are dropped when the queue is full.
    Bandwidth "`bandwidth`" {
        needs {
            /// Rate limit per link and direction, from "100kbit" to "100mbit".
            rate: Rate,
        }
        may {
            /// Nodes whose links are affected. Default (without `between`): all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Two lists of nodes. Only the links between the two lists are affected.
            between: Vec<At<Selectors>>,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Runs stressors in each container of the target nodes, subject to the container's limits. Set `cpu`, `memory`, or
    /// both.
    Stress "`stress`" {
        needs {}
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Number of busy threads, from 1 to 64.
            cpu: u64,
            /// Memory to allocate, as a Kubernetes quantity such as "128Mi". Must be less than the nodes'
            /// `memory_limit`.
            memory: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Fills the first volume of each target, which must be size-limited. Writes may fail and nodes may exit. Nodes
    /// that exited are restarted when the fault is reverted.
    DiskFill "`disk_fill`" {
        needs {
            /// Minimum volume usage in percent, from 1 to 100.
            percent: u64,
        }
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1" or "minority".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
            /// Repeats the fault at this interval, measured from the first verified injection. Requires `times` and
            /// `for`.
            every: Time,
            /// Total number of injections, from 2 to 1000. Requires `every`.
            times: u64,
            /// What happens to the fault when a target's pod or container is replaced. Default: "reapply". Kubernetes
            /// only.
            on_restart: OnRestart,
        }
    }
}

table! {
    /// Flips bits in files of nodes that are down. This cannot be reverted. It counts as declared data loss, so the
    /// nodes' heights may reset.
    CorruptFiles "`corrupt_files`" {
        needs {
            /// Target nodes. An earlier `kill` or `stop` must be keeping all of them down.
            nodes: Selectors,
            /// File pattern, relative to the node's home directory (its first volume). `*` matches any part of a name:
            /// "data/cs.wal/*".
            file: String,
        }
        may {
            /// Number of bytes to corrupt in each file, from 1 to 4096, chosen using the seed. Default: 16.
            bytes: u64,
        }
    }
}

table! {
    /// Takes a snapshot of the data of nodes that are down, for a later `restore`.
    Snapshot "`snapshot`" {
        needs {
            /// Target nodes. An earlier `kill` or `stop` must be keeping all of them down.
            nodes: Selectors,
        }
        may {}
    }
}

table! {
    /// Restores nodes' data from a `snapshot`; the nodes must then catch up. A validator's signing state is kept if the
    /// chain stores it in a separate file (CometBFT, Cosmos SDK).
    Restore "`restore`" {
        needs {
            /// ID of the `snapshot` step. An earlier `kill` or `stop` must be keeping its nodes down.
            of: String,
        }
        may {
            /// Allows restoring a validator on a chain where that also resets its signing state, so it may double-sign.
            unsafe_double_sign: bool,
        }
    }
}

table! {
    /// Sends transactions at a fixed rate.
    Load "`load`" {
        needs {
            /// Transactions per second: greater than 0, at most 10000.
            rate: f64,
            /// Duration.
            r#for: Time,
        }
        may {
            /// Transaction size in bytes, from 32 to 65536. Default: 64.
            size: u64,
            /// Nodes that receive the transactions, round-robin. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Makes each transaction call an Ethereum contract: the ID of the `tx` step that deployed it.
            call: String,
            /// Call data for `call`, as hex with a `0x` prefix. Default: empty.
            input: String,
        }
    }
}

table! {
    /// Sends transactions at a fixed rate in the background, until the steps and the chaos schedule finish.
    SteadyLoad "`load`" {
        needs {
            /// Transactions per second: greater than 0, at most 10000.
            rate: f64,
        }
        may {
            /// Transaction size in bytes, from 32 to 65536. Default: 64.
            size: u64,
            /// Nodes that receive the transactions, round-robin. Default: all nodes that start with the network.
            nodes: Selectors,
        }
    }
}

table! {
    /// Sends one transaction: `value`, `power`, `code` or `call`.
    Tx "`tx`" {
        needs {}
        may {
            /// A `key=value` transaction for the built-in application.
            value: String,
            /// Changes a validator's voting power.
            power: TxPower,
            /// Deploys an Ethereum contract: its creation bytecode, as hex with a `0x` prefix.
            code: String,
            /// Calls a contract: the ID of the `tx` step that deployed it.
            call: String,
            /// Call data for `call`, as hex with a `0x` prefix. Default: empty.
            input: String,
            /// The node that receives the transaction. Default: the first started node without an active fault.
            node: String,
        }
    }
}

table! {
    /// Changes a validator's voting power.
    TxPower "`power`" {
        needs {
            /// Name of the validator's node.
            validator: String,
            /// New voting power. 0 removes the validator.
            to: u64,
        }
        may {}
    }
}

table! {
    /// Makes devnodes misbehave.
    Misbehave "`misbehave`" {
        needs {
            /// The behavior: a keyword, for some followed by `=VALUE` or `:PEER+PEER`, and optionally `@HEIGHT` to
            /// start at a height. `trialnet explain` lists them.
            behavior: String,
        }
        may {
            /// Target nodes. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// Picks a subset of `nodes`, using the seed: a count such as "1", or "half", "f", "f+1", "minority" or
            /// "leader".
            pick: String,
            /// Duration of the fault. Default: until `heal` or the end of the run.
            r#for: Time,
        }
    }
}

table! {
    /// Waits for a background step to finish.
    Join "`join`" {
        needs {
            /// ID of the background step.
            id: String,
            /// Timeout.
            within: Time,
        }
        may {}
    }
}

table! {
    /// An expectation: exactly one condition for the judge to check.
    Expect "`expect`" {
        needs {}
        may {
            /// Checks the height of nodes, or the quorum height.
            height: Height,
            /// Expects the quorum height to grow.
            progress: Progress,
            /// Expects a fault to halt the chain.
            halt: Halt,
            /// Expects the targets of a fault to catch up.
            recovery: Recovery,
            /// Checks how many blocks nodes lag behind the quorum height.
            lag: ExpectNumber,
            /// Checks the number of peers.
            peers: ExpectNumber,
            /// Checks the version that nodes report.
            version: ExpectVersion,
            /// Checks the validator set.
            validators: Validators,
            /// Checks for a line in the nodes' logs.
            log: Log,
            /// Checks the number of process restarts that no step caused.
            restarts: ExpectNumber,
            /// Expects a transaction to be committed at the same height on every node.
            tx: ExpectTx,
            /// Expects all balances to add up to the total supply, on every node.
            balances: Balances,
        }
    }
}

table! {
    /// Checks the height of nodes or, without `nodes`, the quorum height (the height that a quorum has reached).
    Height "`height`" {
        needs {}
        may {
            /// Minimum height.
            at_least: u64,
            /// Maximum height.
            at_most: u64,
            /// Nodes to check.
            nodes: Selectors,
            /// The condition must become true before this timeout.
            within: Time,
            /// The condition must stay true for this duration.
            r#for: Time,
            /// The condition must never be true from this step to the end of the run.
            never: bool,
        }
    }
}

table! {
    /// Expects the quorum height to grow by a number of blocks from the start of the step. If the step starts during a
    /// fault, only blocks committed while that fault is active count.
    Progress "`progress`" {
        needs {
            /// Number of blocks, at least 1.
            blocks: u64,
            /// Timeout.
            within: Time,
        }
        may {}
    }
}

table! {
    /// Expects no new blocks, starting one block time after the fault's injection was verified.
    Halt "`halt`" {
        needs {
            /// ID of the fault or `validators` step that causes the halt.
            of: String,
            /// How long the chain must stay halted.
            r#for: Time,
        }
        may {}
    }
}

table! {
    /// Expects all targets of a fault (for a partition, all nodes) to catch up.
    Recovery "`recovery`" {
        needs {
            /// ID of the fault.
            of: String,
            /// Timeout.
            within: Time,
        }
        may {}
    }
}

table! {
    /// Checks that a number is within bounds.
    ExpectNumber "this expectation" {
        needs {}
        may {
            /// Minimum value.
            at_least: u64,
            /// Maximum value.
            at_most: u64,
            /// Nodes to check. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// The condition must become true before this timeout.
            within: Time,
            /// The condition must stay true for this duration.
            r#for: Time,
            /// The condition must never be true from this step to the end of the run.
            never: bool,
        }
    }
}

table! {
    /// Checks the version that nodes report.
    ExpectVersion "`version`" {
        needs {
            /// The exact version string.
            is: String,
        }
        may {
            /// Nodes to check. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// The condition must become true before this timeout.
            within: Time,
            /// The condition must stay true for this duration.
            r#for: Time,
            /// The condition must never be true from this step to the end of the run.
            never: bool,
        }
    }
}

table! {
    /// Checks the validator set that nodes report.
    Validators "`validators`" {
        needs {}
        may {
            /// Number of validators.
            count: u64,
            /// Voting power by node name.
            powers: Named<u64>,
            /// Nodes to query. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// The condition must become true before this timeout.
            within: Time,
            /// The condition must stay true for this duration.
            r#for: Time,
            /// The condition must never be true from this step to the end of the run.
            never: bool,
        }
    }
}

table! {
    /// Checks for a line in the nodes' logs.
    Log "`log`" {
        needs {
            /// Text that the line must contain.
            contains: String,
        }
        may {
            /// Nodes to check. Default: all started nodes without an active fault.
            nodes: Selectors,
            /// The condition must become true before this timeout.
            within: Time,
            /// The condition must never be true from this step to the end of the run.
            never: bool,
        }
    }
}

table! {
    /// Expects a transaction to be committed at the same height on every node.
    ExpectTx "`tx`" {
        needs {
            /// ID of the `tx` step.
            of: String,
            /// Timeout.
            within: Time,
        }
        may {}
    }
}

table! {
    /// Expects all balances at one block to add up to the total supply under the chain's rules, with the same total on
    /// every node.
    Balances "`balances`" {
        needs {
            /// Timeout for the nodes to report their balances. A wrong total fails immediately.
            within: Time,
        }
        may {}
    }
}

keywords! {
    /// The component that restarts a killed node.
    Restarter "restart" -> trialnet_model::FaultDuration {
        /// The kubelet restarts the container, with its usual back-off.
        "kubelet" => trialnet_model::FaultDuration::UntilKubeletRestart,
    } later {}
}

/// The chain that the nodes run, looked up in the registry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chain(pub(super) &'static dyn trialnet_chain::Chain);

impl read::Read for Chain {
    fn read(from: &read::Input<'_, '_>, out: &mut Vec<crate::diag::Problem>) -> Option<Self> {
        let name = <String as read::Read>::read(from, out)?;
        let registry = trialnet_chain::Registry::current();
        let chain = registry.get(&name);
        if chain.is_none() {
            let known: Vec<_> = registry.chains().map(|chain| chain.info().name).collect();
            out.push(read::unknown_value(from, &name, &known, &["cita-cloud"]));
        }
        chain.map(Self)
    }
}

impl JsonSchema for Chain {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "chain".into()
    }
    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let mut choices: Vec<_> = (trialnet_chain::Registry::current().chains())
            .map(|chain| serde_json::json!({ "const": chain.info().name, "description": chain.info().description }))
            .collect();
        choices
            .push(serde_json::json!({ "type": "string", "description": "A chain that your test binary registers." }));
        schemars::json_schema!({ "anyOf": choices })
    }
}

/// A built-in RPC dialect that a custom chain can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BuiltinDialect {
    Ethereum,
    Cometbft,
}

keywords! {
    /// A built-in RPC dialect that a custom chain can use.
    Dialect "dialect" -> BuiltinDialect {
        /// Ethereum's JSON-RPC.
        "ethereum" => BuiltinDialect::Ethereum,
        /// CometBFT's RPC.
        "cometbft" => BuiltinDialect::Cometbft,
    } later {}
}

keywords! {
    /// The consensus model of a custom chain.
    Consensus "consensus" -> ConsensusModel {
        /// Unspecified: quorum analysis is skipped.
        "none" => ConsensusModel::Unknown,
        /// Needs more than two thirds of the voting power.
        "bft" => ConsensusModel::Bft,
        /// Needs a majority of the sealers, which may not seal consecutive blocks. Blocks become final by depth.
        "clique" => ConsensusModel::Clique,
        /// Needs a majority of the members.
        "raft" => ConsensusModel::Raft,
        /// Any block producer can make progress. Blocks are final after `depth` confirmations.
        "longest-chain" => ConsensusModel::LongestChain { depth: 0 },
    } later {}
}

keywords! {
    /// The encoding of heights in RPC requests.
    Numbering "numbers" -> trialnet_model::custom::HeightFormat {
        /// 16
        "number" => trialnet_model::custom::HeightFormat::Number,
        /// "16"
        "decimal" => trialnet_model::custom::HeightFormat::Decimal,
        /// "0x10"
        "hex" => trialnet_model::custom::HeightFormat::Hex,
    } later {}
}

keywords! {
    /// A node's role in consensus.
    Role "role" -> trialnet_model::Role {
        /// Votes in consensus.
        "validator" => trialnet_model::Role::Validator,
        /// Follows the chain and relays messages, but does not vote.
        "full" => trialnet_model::Role::Full,
    } later { "seed", "light", }
}

keywords! {
    /// When a node is started.
    Start "start" -> trialnet_model::Start {
        /// Starts with the network.
        "auto" => trialnet_model::Start::Auto,
        /// Starts in a `start` step.
        "manual" => trialnet_model::Start::Manual,
    } later {}
}

keywords! {
    /// How a node that starts late catches up.
    Sync "sync" -> trialnet_model::SyncMode {
        /// Block sync: fetches every block since genesis.
        "blocks" => trialnet_model::SyncMode::Blocks,
        /// State sync: fetches a recent application state from its peers, then the blocks after it.
        "state" => trialnet_model::SyncMode::State,
    } later {}
}

keywords! {
    /// Whether a node's data survives a restart.
    Persistence "persistence" -> trialnet_model::Persistence {
        /// Data survives when the process is killed or replaced.
        "volume" => trialnet_model::Persistence::Volume,
        /// Data survives when the process is killed or replaced, but is lost with the pod. Uses memory-backed volumes
        /// of size `storage`.
        "memory" => trialnet_model::Persistence::Memory,
        /// Data is lost when the process exits.
        "ephemeral" => trialnet_model::Persistence::Ephemeral,
    } later {}
}

/// The method that a `kill` uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KillMethod {
    Process,
    Delete,
    ForceDelete,
    Evict,
}

keywords! {
    /// The method that a `kill` uses.
    KillMode "method" -> KillMethod {
        /// Kills the process with SIGKILL.
        "process" => KillMethod::Process,
        /// Deletes the pod with a grace period. Kubernetes recreates it.
        "delete" => KillMethod::Delete,
        /// Deletes the pod without waiting for its processes to exit, so two instances of a node may briefly run.
        "force-delete" => KillMethod::ForceDelete,
        /// Evicts the pod, as a drain does. The PodDisruptionBudget may block the eviction.
        "evict" => KillMethod::Evict,
    } later {}
}

keywords! {
    /// How an upgrade divides the nodes into batches.
    Strategy "strategy" -> trialnet_model::upgrade::Strategy {
        /// One node at a time.
        "rolling" => trialnet_model::upgrade::Strategy::Rolling,
        /// `batch` nodes at a time.
        "batch" => trialnet_model::upgrade::Strategy::Batch,
        /// One node first, then `batch` nodes at a time.
        "canary" => trialnet_model::upgrade::Strategy::Canary,
        /// All nodes at the same time.
        "all-at-once" => trialnet_model::upgrade::Strategy::AllAtOnce,
        /// All nodes exit after the block at `height`, using the chain's halt-height setting, and restart upgraded.
        "at-height" => trialnet_model::upgrade::Strategy::AtHeight,
    } later {}
}

keywords! {
    /// The action to take when an upgrade fails on a node.
    OnFailure "on_failure" -> trialnet_model::upgrade::OnFailure {
        /// Leaves the nodes as they are and fails the step.
        "stop" => trialnet_model::upgrade::OnFailure::Stop,
        /// Returns the upgraded nodes to their previous version, in reverse batch order, and fails the step.
        "rollback" => trialnet_model::upgrade::OnFailure::Rollback,
        /// Like "rollback", but also restores each node's pre-upgrade data, except for its signing state. Use it when
        /// the old version cannot read the new version's data.
        "restore" => trialnet_model::upgrade::OnFailure::Restore,
    } later {}
}

keywords! {
    /// How a cluster node fails.
    OutageKind "method" -> trialnet_model::Outage {
        /// Powers the cluster node off, which terminates its processes.
        "stop" => trialnet_model::Outage::Stop,
        /// Freezes the cluster node and its processes.
        "pause" => trialnet_model::Outage::Pause,
    } later {}
}

keywords! {
    /// How validator keys are generated.
    Keys "keys" -> trialnet_model::Keys {
        /// Derived from the seed by trialnet.
        "seed" => trialnet_model::Keys::Seed,
        /// Generated once by the chain's binary, where the node runs. The keys survive every kill and never leave the
        /// node.
        "in-place" => trialnet_model::Keys::InPlace,
    } later {}
}

keywords! {
    /// The type of cluster.
    Provider "provider" -> trialnet_model::Provider {
        /// kind (Kubernetes in Docker). Images are loaded into the cluster nodes.
        "kind" => trialnet_model::Provider::Kind,
        /// minikube. Images are loaded with the `minikube` command.
        "minikube" => trialnet_model::Provider::Minikube,
        /// Any other cluster. Images are pulled from a registry.
        "existing" => trialnet_model::Provider::Existing,
    } later {}
}

keywords! {
    /// Image pull policy.
    PullPolicy "pull_policy" -> trialnet_model::PullPolicy {
        /// Always pulls the image.
        "always" => trialnet_model::PullPolicy::Always,
        /// Pulls the image only if the cluster node does not have it.
        "if-not-present" => trialnet_model::PullPolicy::IfNotPresent,
        /// Never pulls the image.
        "never" => trialnet_model::PullPolicy::Never,
    } later {}
}

keywords! {
    /// How link faults are injected between pods.
    LinkFaults "link_faults" -> trialnet_model::LinkFaults {
        /// By TCP proxies inside the pods. Needs no privileges, but the nodes must dial only the peer addresses that
        /// trialnet gives them.
        "proxies" => trialnet_model::LinkFaults::Proxies,
        /// By the privileged node agent, in all packets between two pods. Works with peer discovery, UDP and QUIC.
        "packets" => trialnet_model::LinkFaults::Packets,
    } later {}
}

keywords! {
    /// Where the observer runs.
    ObserveFrom "from" -> trialnet_model::ObserveFrom {
        /// In the trialnet process.
        "host" => trialnet_model::ObserveFrom::Host,
        /// In a pod in the run's namespace. It queries the nodes directly, so it keeps working during an API server
        /// outage.
        "cluster" => trialnet_model::ObserveFrom::Cluster,
    } later {}
}

keywords! {
    /// Where a partition puts nodes that are not listed: `false` isolates each one, `true` adds them to the first side.
    Others "others" -> bool {
        /// Puts each unlisted node on its own side.
        "alone" => false,
        /// Adds the unlisted nodes to the first side.
        "with-first" => true,
    } later {}
}

keywords! {
    /// The direction of a partition: `true` if it is one-way.
    Direction "direction" -> bool {
        /// Drops traffic in both directions.
        "both" => false,
        /// Drops packets from the first side to the second only. Requires exactly two sides and a backend with
        /// packet-level faults.
        "one-way" => true,
    } later {}
}

keywords! {
    /// Whether a fault continues when a target's pod or container is replaced.
    OnRestart "on_restart" -> trialnet_model::OnRestart {
        /// Applies the fault to the replacement.
        "reapply" => trialnet_model::OnRestart::Reapply,
        /// Ends the fault for that target.
        "drop" => trialnet_model::OnRestart::Drop,
    } later {}
}

keywords! {
    /// An invariant that is checked throughout the run.
    Invariant "invariant" -> trialnet_model::Invariant {
        /// All nodes have the same block hash at each height.
        "fork" => trialnet_model::Invariant::Fork,
        /// All nodes have the same application state at each height.
        "app-state" => trialnet_model::Invariant::AppState,
        /// The hash that a node reported for a height never changes.
        "hash-change" => trialnet_model::Invariant::HashChange,
        /// A node's height never decreases.
        "height-regression" => trialnet_model::Invariant::HeightRegression,
        /// The parent of block h+1 is block h.
        "parent-link" => trialnet_model::Invariant::ParentLink,
        /// A partition side without a quorum makes no progress.
        "minority" => trialnet_model::Invariant::Minority,
        /// The chain never stalls for longer than `max_stall`.
        "max-stall" => trialnet_model::Invariant::MaxStall,
        /// No node lags by more than `max_lag` blocks.
        "max-lag" => trialnet_model::Invariant::MaxLag,
        /// No node exits or restarts unless a step caused it.
        "restarts" => trialnet_model::Invariant::Restarts,
        /// Every height is compared on at least two nodes.
        "coverage" => trialnet_model::Invariant::Coverage,
    } later {}
}

keywords! {
    /// The verdict of a run.
    Verdict "verdict" -> trialnet_model::verdict::Verdict {
        /// The chain violated a safety property.
        "safety-violated" => trialnet_model::verdict::Verdict::SafetyViolated,
        /// The chain did not make progress when it should have.
        "liveness-failed" => trialnet_model::verdict::Verdict::LivenessFailed,
        /// An expectation in the scenario was not met.
        "expectation-failed" => trialnet_model::verdict::Verdict::ExpectationFailed,
        /// Something outside the chain failed.
        "infrastructure" => trialnet_model::verdict::Verdict::Infrastructure,
        /// The run was interrupted.
        "interrupted" => trialnet_model::verdict::Verdict::Interrupted,
        /// Evidence is missing, for an unknown reason.
        "inconclusive" => trialnet_model::verdict::Verdict::Inconclusive,
        /// All checks were evaluated and passed.
        "passed" => trialnet_model::verdict::Verdict::Passed,
    } later {}
}
