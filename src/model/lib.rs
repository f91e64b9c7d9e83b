//! The validated data model of a scenario.
//!
//! The engine, the judge and the chain adapters see only the [`Plan`], never the scenario file. The plan is written to
//! `plan.json` in the run directory, so that a run can be judged again without that file.

pub mod codes;
pub mod crash;
pub mod custom;
pub mod duration;
pub mod effects;
pub mod env;
pub mod error;
pub mod exhaustion;
pub mod labels;
pub mod link;
pub mod membership;
pub mod misbehave;
pub mod process;
pub mod quorum;
pub mod record;
pub mod spec;
pub mod sync;
pub mod traffic;
pub mod upgrade;
pub mod verdict;
pub mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

use crate::quorum::ConsensusModel;

/// The version of the scenario language, of `plan.json`, `records.jsonl` and `verdict.json`.
pub const FORMAT: u32 = 2;

/// The longest `api_outage`. The observer counts as lost after a minute without a message, and the kubelet restarts an
/// API server that has failed eight probes, which it sends every 10 s.
pub const MAX_API_OUTAGE: Ms = Ms::secs(45);

/// A name such as `validator-0`: the group's name, a dash, the index in the group. Unique in a plan.
pub type NodeName = String;

/// A valid scenario with resolved targets, defaults and the results of the quorum analysis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// Always [`FORMAT`].
    pub format: u32,
    /// The scenario's `name`.
    pub scenario: String,
    /// A one-sentence description.
    pub description: Option<String>,
    /// The seed of all random choices; the same seed gives the same targets.
    pub seed: u64,
    /// Where the network runs.
    pub backend: BackendKind,
    /// Settings of the Kubernetes backend; command-line options take precedence.
    #[serde(default)]
    pub kubernetes: Kubernetes,
    /// The network before the first step.
    pub network: Network,
    /// The versions that the plan uses, by name.
    pub versions: IndexMap<String, Version>,
    /// The timeouts.
    pub timeouts: Timeouts,
    /// The properties that are checked throughout the run.
    pub invariants: Invariants,
    /// The steps, in execution order.
    pub steps: Vec<Step>,
    /// The second and later occurrences of repeated faults (`every`, `times`), ordered by step and start time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeats: Vec<Repeat>,
    /// The chaos schedule, which runs concurrently with the steps.
    #[serde(default)]
    pub chaos: Option<Chaos>,
    /// The outcome that a test runner expects; `run` ignores it.
    pub outcome: Option<Outcome>,
    /// The quorum analysis of each step, for display.
    pub quorum: Vec<StepQuorum>,
    /// This run's `[matrix]` values, by dotted key.
    #[serde(default, skip_serializing_if = "IndexMap::is_empty")]
    pub matrix: IndexMap<String, serde_json::Value>,
}

/// The backend that runs the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackendKind {
    /// Plain processes on the host.
    Local,
    /// Pods in a namespace of a cluster.
    Kubernetes,
    /// The in-memory test double for the engine, the judge and teardown.
    Memory,
}

/// The settings in `[backend.kubernetes]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Kubernetes {
    /// The type of cluster; `None` to detect it from the context.
    pub provider: Option<Provider>,
    /// The context of the kubeconfig; `None`: the current one, if it is local.
    pub context: Option<String>,
    /// The cluster's name, for `kind` and `minikube`; `None` to take it from the context or from the cluster that
    /// trialnet creates.
    pub cluster: Option<String>,
    /// The node image of a kind cluster that trialnet creates.
    pub node_image: Option<String>,
    /// The storage class of the volumes; `None`: the cluster's default.
    pub storage_class: Option<String>,
    /// The size of each volume, as a Kubernetes quantity; `None`: `1Gi`.
    pub storage: Option<String>,
    /// The image pull policy; `None`: `Never` if trialnet loads the images, otherwise `IfNotPresent`.
    pub pull_policy: Option<PullPolicy>,
    /// The name of trialnet's own image, for clusters into which images cannot be loaded.
    pub agent_image: Option<String>,
    /// Secrets whose registry credentials the pods may use; they are copied into the run's namespace.
    pub pull_secrets: Vec<PullSecret>,
    /// Hard limits that override those computed for the namespace's ResourceQuota, for example `requests.cpu`.
    pub quota: BTreeMap<String, String>,
    /// Where the observer runs.
    pub observe: ObserveFrom,
    /// How cuts and delays are injected.
    #[serde(skip_serializing_if = "LinkFaults::is_default")]
    pub link_faults: LinkFaults,
}

/// How `partition`, `isolate` and `delay` are injected between pods that trialnet creates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkFaults {
    /// By TCP proxies inside the pods, without privileges.
    #[default]
    Proxies,
    /// By the privileged node agent, in all packets between two pods.
    Packets,
}

impl LinkFaults {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A Secret with registry credentials.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PullSecret {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl PullSecret {
    /// Parses `namespace/name`, or `name` in the namespace `default`. Does not validate the names.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl std::fmt::Display for PullSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The type of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Provider {
    /// kind (Kubernetes in Docker): images are loaded into its cluster nodes.
    Kind,
    /// minikube: images are loaded with its CLI.
    Minikube,
    /// Any other cluster: images come from a registry.
    Existing,
}

/// When the cluster pulls an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PullPolicy {
    /// At every start.
    Always,
    /// Only if the cluster node does not have it.
    IfNotPresent,
    /// Never.
    Never,
}

/// Where the observer runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ObserveFrom {
    /// In trialnet's own process.
    #[default]
    Host,
    /// In a pod of the namespace, which can still reach the nodes during an API server outage.
    Cluster,
}

/// The network as the scenario describes it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// The name of the chain.
    pub chain: String,
    /// The consensus model.
    #[serde(default)]
    pub consensus: ConsensusModel,
    /// Whether the chain jails validators automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub jails: bool,
    /// The definition of a custom chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub custom: Option<custom::Custom>,
    /// The default version of the nodes; a key of [`Plan::versions`].
    pub version: String,
    /// The configured block interval.
    pub block_time: Ms,
    /// The height of the first block. `None` if trialnet does not write the genesis, so that only the nodes know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_height: Option<u64>,
    /// Whether a node's data outlives its process being replaced.
    pub persistence: Persistence,
    /// The chain's own configuration keys, for every node.
    pub config: BTreeMap<String, serde_json::Value>,
    /// All nodes, including those that start later, in file order.
    pub nodes: Vec<Node>,
    /// The (dialing, dialed) pairs, as indices into `nodes`. Two nodes are peers if either dials the other.
    pub links: Vec<(usize, usize)>,
    /// The out-of-process application; `None` if it is built into the chain's binary.
    #[serde(default)]
    pub app: Option<App>,
    /// The source of the validator keys.
    #[serde(default)]
    pub keys: Keys,
    /// Set if trialnet attaches to existing pods. `links` then lists all pairs, for the quorum analysis only.
    #[serde(default)]
    pub attach: Option<Attach>,
}

/// Data that a node may expose over RPC, besides its height.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcData {
    /// The hash of a block.
    Blocks,
    /// The hash of a block's parent.
    Parents,
    /// The application's state after a block.
    States,
    /// Its peers.
    Peers,
    /// Its version string.
    Version,
    /// The validator set.
    Validators,
}

impl Network {
    /// Returns the RPC dialect that `[network.custom]` declares.
    #[must_use]
    pub fn custom_dialect(&self) -> Option<custom::Dialect> {
        self.custom.as_ref().map(|custom| custom.dialect.clone())
    }

    /// Returns whether nodes expose this data over RPC.
    #[must_use]
    pub fn exposes(&self, data: RpcData) -> bool {
        use custom::{BlockQuery, Dialect, RpcQueries};
        match self.custom.as_ref().map(|custom| &custom.dialect) {
            None | Some(Dialect::Comet) => true,
            // Only Clique names its sealers.
            Some(Dialect::Eth) => data != RpcData::Validators || self.consensus == ConsensusModel::Clique,
            Some(Dialect::Own(RpcQueries {
                block, peers, version, ..
            })) => match data {
                RpcData::Blocks => block.is_some(),
                RpcData::Parents => matches!(block, Some(BlockQuery { parent: Some(_), .. })),
                RpcData::States => matches!(block, Some(BlockQuery { state: Some(_), .. })),
                RpcData::Peers => peers.is_some(),
                RpcData::Version => version.is_some(),
                RpcData::Validators => false,
            },
        }
    }

    /// Returns the invariants that cannot be judged, because nodes do not expose the data or the consensus model is
    /// unknown.
    #[must_use]
    pub fn uncheckable_invariants(&self) -> BTreeSet<Invariant> {
        let unexposed = [
            (RpcData::Blocks, Invariant::Fork),
            (RpcData::Blocks, Invariant::HashChange),
            (RpcData::Blocks, Invariant::Coverage),
            (RpcData::Parents, Invariant::ParentLink),
            (RpcData::States, Invariant::AppState),
        ];
        let unexposed = unexposed.into_iter().filter(|(data, _)| !self.exposes(*data));
        let uncounted = (self.consensus == ConsensusModel::Unknown).then_some(Invariant::Minority);
        unexposed.map(|(_, invariant)| invariant).chain(uncounted).collect()
    }

    /// Returns whether each node's consensus key is known.
    #[must_use]
    pub const fn knows_keys(&self) -> bool {
        self.attach.is_none() && self.custom.is_none()
    }
}

/// An application that runs in each node as a separate component, `app`, and is reached over a Unix socket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct App {
    /// A name on PATH, or a path; see [`Version::binary`].
    pub binary: Option<String>,
    /// An image; see [`Version::image`].
    pub image: Option<String>,
    /// The binary's name or path in the image; `None` to use `binary`. The image's entry point is never used.
    pub program: Option<String>,
    /// Its arguments; `{socket}` stands for the path of the socket.
    pub args: Vec<String>,
    /// Its environment.
    pub env: BTreeMap<String, String>,
}

impl App {
    /// The name of the application component.
    pub const COMPONENT: &str = "app";
    /// The name of the consensus component. It exits when it loses its application and never reconnects.
    pub const CORE: &str = "core";
}

/// The source of the validator keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// Derived by trialnet from the seed, so identical in each run.
    #[default]
    Seed,
    /// Generated by the chain's binary where the node runs, and never copied from there.
    InPlace,
}

/// The operations that need the node agent, because they cannot be done inside the pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgentRequirements {
    /// Dropping packets.
    pub packets: bool,
    /// Delaying packets.
    pub delays: bool,
    /// Rate limiting.
    pub rates: bool,
    /// Making volumes read-only.
    pub locks: bool,
    /// Pausing processes.
    pub pauses: bool,
    /// Killing processes.
    pub kills: bool,
    /// CPU stress.
    pub stresses: bool,
}

impl AgentRequirements {
    /// Returns whether any operation is required.
    #[must_use]
    pub const fn any(self) -> bool {
        self.packets || self.delays || self.rates || self.locks || self.pauses || self.kills || self.stresses
    }
}

/// The selection of existing pods to attach to. The matching pods, in natural order of their names, map to the plan's
/// nodes in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The pods' namespace.
    pub namespace: String,
    /// A Kubernetes label selector, for example `app=node,tier!=seed`. If empty, all pods match and the groups have
    /// their own selectors.
    pub selector: String,
    /// The RPC port; `None` for the chain's default.
    pub rpc_port: Option<u16>,
    /// The selectors of the groups; if empty, pods are assigned by name order only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<AttachGroup>,
}

/// The attached pods of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachGroup {
    /// A label selector, applied in addition to the network's.
    pub selector: String,
    /// The nodes.
    pub nodes: Vec<NodeName>,
}

/// One node of the network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// Its unique name.
    pub name: NodeName,
    /// Its group in the scenario.
    pub group: String,
    /// Its role in consensus.
    pub role: Role,
    /// Voting power in the genesis; 0 for non-validators.
    pub power: u64,
    /// Its initial version; a key of [`Plan::versions`].
    pub version: String,
    /// Configuration keys that override the network's.
    pub config: BTreeMap<String, serde_json::Value>,
    /// Whether it starts with the network.
    pub start: Start,
    /// How it catches up.
    #[serde(default, skip_serializing_if = "SyncMode::is_blocks")]
    pub sync: SyncMode,
    /// Its pod's requests and limits; ignored on the local backend.
    #[serde(default)]
    pub resources: Resources,
    /// The node whose initial consensus key it shares; `None` if it uses its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signs_as: Option<NodeName>,
}

impl Node {
    /// Returns the node whose initial consensus key this node uses.
    #[must_use]
    pub fn key_owner(&self) -> &NodeName {
        self.signs_as.as_ref().unwrap_or(&self.name)
    }
}

/// A component's requests and limits, as Kubernetes quantities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// The CPU request, for example `50m`.
    pub cpu: Option<String>,
    /// The memory request, for example `128Mi`.
    pub memory: Option<String>,
    /// The CPU limit.
    pub cpu_limit: Option<String>,
    /// The memory limit.
    pub memory_limit: Option<String>,
}

/// A node's role in consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Votes with its power.
    Validator,
    /// Follows and relays.
    Full,
}

/// When a node is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Start {
    /// With the network.
    Auto,
    /// By a `start` step.
    Manual,
}

/// The method by which a late node catches up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SyncMode {
    /// Block sync: it fetches every block from the first.
    #[default]
    Blocks,
    /// State sync: it starts from a recent application state and has no earlier blocks.
    State,
}

impl SyncMode {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires a reference")]
    fn is_blocks(&self) -> bool {
        *self == Self::Blocks
    }
}

/// Whether a node's data outlives its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Persistence {
    /// Data survives when the process is killed or replaced.
    Volume,
    /// Data survives the process but not the pod: volumes are memory-backed, with the size set in the plan.
    Memory,
    /// Data is lost with the process.
    Ephemeral,
}

impl Persistence {
    /// Returns the scenario keyword.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Volume => "volume",
            Self::Memory => "memory",
            Self::Ephemeral => "ephemeral",
        }
    }

    /// Returns whether data is lost when the process exits or, if `with_pod`, when the pod is removed.
    #[must_use]
    pub const fn is_lost(self, with_pod: bool) -> bool {
        match self {
            Self::Volume => false,
            Self::Memory => with_pod,
            Self::Ephemeral => true,
        }
    }
}

/// The default size of a memory-backed volume.
pub const MEMORY_STORAGE: &str = "64Mi";

/// The definition of a named version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// A name on PATH, or a path. If it exists, a backend that runs images builds an image from it.
    pub binary: Option<String>,
    /// An image, for backends that run images. On those, `binary` is `None` if the scenario sets an image.
    pub image: Option<String>,
    /// The binary's name or path in that image; `None` for that of the chain's default image.
    #[serde(default)]
    pub program: Option<String>,
    /// The user that runs it in that image; `None`: 1000.
    #[serde(default)]
    pub user: Option<u32>,
    /// The version string that its nodes report over RPC.
    pub reported_version: Option<String>,
}

/// The timeouts of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeouts {
    /// From the first process start until every node responds and a block exists.
    pub start: Ms,
    /// From *ready* to the end of the last step.
    pub run: Ms,
    /// For a started node to catch up, and for the recovery after the last step.
    pub settle: Ms,
}

/// The settings of the invariants, which are checked throughout the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invariants {
    /// The longest time without growth of the quorum's height, outside declared faults.
    pub max_stall: Ms,
    /// The most blocks that a node may be behind the quorum's height, outside declared faults.
    pub max_lag: u64,
    /// Invariants that the scenario disabled or for which the chain exposes too little data; printed next to *passed*.
    pub disabled: BTreeSet<Invariant>,
}

/// An invariant, by the name that a scenario uses to disable it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Invariant {
    /// Safety: one hash at a height on all nodes.
    Fork,
    /// Safety: one application state at a height on all nodes.
    AppState,
    /// Safety: the hash that a node reported for a height never changes.
    HashChange,
    /// Safety: a node's height never decreases.
    HeightRegression,
    /// Safety: the parent of block h+1 is block h.
    ParentLink,
    /// Safety: a side without quorum makes no progress.
    Minority,
    /// Liveness: `max_stall`.
    MaxStall,
    /// Liveness: `max_lag`.
    MaxLag,
    /// Liveness: no exit or restart that no step caused.
    Restarts,
    /// Evidence: every height compared on two nodes or more.
    Coverage,
}

/// One step of the scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// Position, from 0.
    pub index: usize,
    /// The name that other steps refer to; faults default to `step-N` (N from 1).
    pub id: Option<String>,
    /// A display name.
    pub name: Option<String>,
    /// The condition to wait for before the step starts.
    pub when: Option<StartCondition>,
    /// Whether the run continues if this step's expectation fails (`continue = true`).
    pub continue_on_failure: bool,
    /// Whether the next step starts immediately; a later `join` can wait for this one.
    pub background: bool,
    /// Line in the scenario file, from 1.
    pub line: usize,
    /// The action.
    pub action: Action,
}

/// A condition that delays a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StartCondition {
    /// Until the quorum's height is at least `height`; the step fails when that takes longer than `within`.
    Height {
        /// The height.
        height: u64,
        /// The timeout.
        within: Ms,
    },
    /// For a duration.
    After(Ms),
    /// Until `nodes` nodes of an upgrade have passed their gates; the step fails when that takes longer than `within`.
    Moved {
        /// The upgrade.
        of: String,
        /// How many nodes.
        nodes: usize,
        /// The timeout.
        within: Ms,
    },
}

/// The action of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Injects a fault; returns when its effect is verified.
    Fault(Fault),
    /// Starts nodes: late ones, stopped ones, and those killed `until-start` (which ends that fault).
    Start {
        /// The nodes.
        nodes: Vec<NodeName>,
    },
    /// Ends faults, and returns when the revert is verified.
    Heal {
        /// Ids of faults.
        faults: Vec<String>,
    },
    /// Corrupts files of nodes that are down; never reverted.
    CorruptFiles(Corrupt),
    /// Saves or restores snapshots of nodes that are down.
    Snapshot(Snapshot),
    /// Makes the API server unavailable for this long.
    ApiOutage(Ms),
    /// Upgrades nodes to another version in batches, keeping their data.
    Upgrade(upgrade::Upgrade),
    /// Changes the validator set or voting powers.
    Membership(membership::Membership),
    /// Waits for a duration.
    Wait(Ms),
    /// Sends transactions at a rate.
    Load(Load),
    /// Sends one transaction.
    Tx(Tx),
    /// Waits for a background step.
    Join {
        /// The background step's id.
        id: String,
        /// The timeout.
        within: Ms,
    },
    /// Tries to evict the nodes' pods one at a time, and expects the disruption budget to block each eviction.
    Evict {
        /// The nodes.
        nodes: Vec<NodeName>,
        /// Whether to act like a drain: cordon their cluster nodes meanwhile, and retry each eviction for
        /// [`BLOCKED_DRAIN_TIME`].
        #[serde(default)]
        drain: bool,
    },
    /// Has the judge evaluate an expectation.
    Expect(Expect),
}

/// A fault as planned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// Unique; the step's id.
    pub id: String,
    /// The kind and its parameters.
    pub kind: FaultKind,
    /// The targets; for a partition, all nodes that lose a link.
    pub targets: Targets,
    /// When it ends.
    pub duration: FaultDuration,
    /// For a kill, the only component to kill in each target; `None` for all.
    #[serde(default)]
    pub component: Option<String>,
    /// Whether the targets' data is deleted (a declared data loss).
    #[serde(default)]
    pub wipe: bool,
    /// The behavior when a target's pod or container is replaced.
    #[serde(default, skip_serializing_if = "OnRestart::is_reapply")]
    pub on_restart: OnRestart,
}

/// The behavior of a fault when a target's pod or container is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnRestart {
    /// The fault also applies to the replacement.
    #[default]
    Reapply,
    /// The fault ends for that target.
    Drop,
}

impl OnRestart {
    /// Returns whether this is the default.
    #[must_use]
    pub const fn is_reapply(&self) -> bool {
        matches!(self, Self::Reapply)
    }
}

/// A chaos schedule (`[chaos]`): faults that run concurrently with the steps, generated from the seed or listed in the
/// scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chaos {
    /// The faults by start time. IDs default to `chaos-1`, `chaos-2`, …
    pub schedule: Vec<ScheduledFault>,
    /// The time in which a fault's targets must catch up after its revert.
    pub recovery: Ms,
    /// Whether the schedule may halt the chain. If not, it never takes down or cuts off more than consensus tolerates.
    pub allow_halt: bool,
    /// The maximum number of concurrent targets; `None` for as many as consensus tolerates.
    pub max_targets: Option<usize>,
    /// How long after its end the generator counted a fault as active; 0 for an explicit schedule.
    pub margin: Ms,
}

/// A fault of a chaos schedule. It has fixed targets and ends automatically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledFault {
    /// The start time, relative to *ready*.
    pub at: Ms,
    /// The fault.
    pub fault: Fault,
}

/// The targets of a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Targets {
    /// These nodes.
    Nodes(Vec<NodeName>),
    /// The current proposer if it is in `among`; otherwise the next proposer that is.
    Leader {
        /// The nodes that qualify.
        among: Vec<NodeName>,
    },
}

/// A later occurrence of a repeated fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Repeat {
    /// The index of the step, which injects the first occurrence.
    pub step: usize,
    /// The start time, relative to the verification of the first occurrence.
    pub after: Ms,
    /// The fault, with its own ID: `flap.2` is the second `flap`.
    pub fault: Fault,
}

/// The kind of a fault, with its parameters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// SIGKILL; the process is not restarted.
    Kill,
    /// The node's pod is removed, and Kubernetes recreates it.
    Remove(Removal),
    /// The targets' cluster nodes are cordoned, and the targets' pods are evicted.
    Drain,
    /// The targets' cluster nodes are marked unschedulable; running pods stay.
    Cordon,
    /// The targets' cluster nodes fail.
    NodeFailure(Outage),
    /// SIGSTOP.
    Pause,
    /// SIGTERM, then SIGKILL after a grace period; the process is not restarted.
    Stop,
    /// A graceful stop and an immediate start; ends when the node responds again.
    Restart,
    /// Stopped gracefully and started as another version: a batch of an upgrade. Ends when the batch has passed its
    /// gate.
    Upgrade,
    /// Governance passes an upgrade plan that no node's binary supports: all nodes halt at its height but keep
    /// responding.
    Halt(upgrade::Proposal),
    /// Links between different sides are cut.
    Partition {
        /// Disjoint sides that together hold every node.
        sides: Vec<Vec<NodeName>>,
        /// Whether only packets from the first side to the second are dropped; requires exactly two sides.
        #[serde(default)]
        one_way: bool,
    },
    /// All links of each target are cut, also those between two targets.
    Isolate,
    /// Adds latency in both directions.
    Delay {
        /// The affected pairs, each listed once, lower plan index first.
        links: Vec<(NodeName, NodeName)>,
        /// The latency added to each packet or chunk, in each direction; the maximum if links differ.
        latency: Ms,
        /// Uniform jitter, ± around the latency; at most the latency.
        jitter: Ms,
        /// The latency of each of `links`, in their order; empty: all have `latency`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        each: Vec<Ms>,
    },
    /// Drops packets in both directions.
    PacketLoss {
        /// The affected pairs, each listed once, lower plan index first.
        links: Vec<(NodeName, NodeName)>,
        /// The independent loss probability of each packet, in percent, from 1 to 90.
        percent: f64,
    },
    /// Limits the rate in both directions; excess packets are dropped.
    Bandwidth {
        /// The affected pairs, each listed once, lower plan index first.
        links: Vec<(NodeName, NodeName)>,
        /// Bits per second in each direction, including IP headers; from 100,000 to 100,000,000.
        rate: u64,
    },
    /// A stressor in each container of the targets consumes CPU and memory.
    Stress(Stress),
    /// Fills the targets' volumes. The targets may exit if no space is left.
    DiskFill(Fill),
    /// Restarts the targets on read-only volumes, which may make them exit.
    DiskReadOnly,
    /// Makes a devnode misbehave.
    Misbehave {
        /// The behavior in the devnode's syntax, for example `wrong-hash@12`.
        behavior: String,
        /// Whether the quorum analysis counts the target's voting power as faulty.
        byzantine: bool,
    },
}

/// A stressor that runs in a component's container, within its resource limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stress {
    /// The number of busy threads, from 0 to 64.
    pub cpu: u32,
    /// The memory to hold, in bytes.
    pub memory: u64,
    /// The fill level of the first volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<Fill>,
    /// Whether the stressor ends when the container is replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
}

/// The fill level of a volume that is a separate file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    /// The minimum usage in percent, from 1 to 100.
    pub percent: u8,
    /// The volume's size in bytes. A larger file system is not the intended volume and is not filled.
    pub size: u64,
}

impl Fill {
    /// Returns whether no space is left, so that a node may exit. Otherwise the node must keep running.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.percent >= 100
    }
}

/// The failure mode of a cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outage {
    /// It is powered off: all its processes are terminated.
    Stop,
    /// It is paused: all its processes are frozen.
    Pause,
}

/// How a pod is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
    /// Deleted: SIGTERM, then SIGKILL after the grace period.
    Delete {
        /// The grace period; `None` for that of the pod spec.
        grace: Option<Ms>,
    },
    /// Deleted without waiting for its processes: for a moment two generations of a node may run.
    Force,
    /// Evicted, which the disruption budget may block.
    Evict,
}

/// When a fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultDuration {
    /// This long after its effect was verified.
    For(Ms),
    /// At `heal`, at a `start` of its targets, or at the end of the run.
    UntilHealed,
    /// When Kubernetes restarts the targets: see [`Plan::auto_restarts`].
    UntilKubeletRestart,
    /// Immediately (a restart).
    Immediate,
}

/// Transactions at a rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// The step's id or `step-N`.
    pub id: String,
    /// Transactions per second.
    pub rate: f64,
    /// The duration; `None` for the whole run, from the first step until all other steps have finished.
    pub duration: Option<Ms>,
    /// The transaction size in bytes; for a call, the size of its input.
    pub size: usize,
    /// The contract call that each transaction makes, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Call>,
    /// The nodes that receive them, in turn.
    pub nodes: Vec<NodeName>,
}

impl Load {
    /// The ID of the whole-run load. It is not a valid step ID.
    pub const WHOLE_RUN_ID: &str = "[load]";
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tx {
    /// The step's id or `step-N`.
    pub id: String,
    /// The payload.
    pub body: TxBody,
    /// The node that receives it.
    pub node: NodeName,
}

/// The payload of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TxBody {
    /// Raw bytes in the chain's format (`key=value` on a kvstore).
    Raw(String),
    /// Gives the key of this node a voting power; 0 removes the validator.
    Power {
        /// The node that owns the key.
        validator: NodeName,
        /// The new power.
        power: u64,
    },
    /// Deploys a contract from its init code, in hex.
    Code(String),
    /// Calls a contract.
    Call(Call),
}

/// A contract call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The step that deployed the contract.
    pub contract: String,
    /// The call data, in hex.
    pub input: String,
}

/// Corruption of files of nodes that are down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corrupt {
    /// The step's id or `step-N`. Together with the seed, it determines which bytes are corrupted.
    pub id: String,
    /// The nodes, which earlier steps must keep down.
    pub nodes: Vec<NodeName>,
    /// A file pattern relative to the node's first volume; `*` matches any part of a name.
    pub file: String,
    /// The number of bytes to corrupt in each file.
    pub bytes: u64,
}

impl Corrupt {
    /// Returns whether `text` is a relative path without empty, `.` or `..` segments.
    #[must_use]
    pub fn is_path(text: &str) -> bool {
        let inside = |part: &str| !part.is_empty() && part != "." && part != "..";
        text.split('/').all(inside)
    }
}

/// Snapshots of the data of nodes that are down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The id (or `step-N`) of the step that saves them.
    pub id: String,
    /// The nodes.
    pub nodes: Vec<NodeName>,
    /// Whether to restore instead of save; heights may then regress.
    pub restore: bool,
}

/// An expectation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Expect {
    /// The condition.
    pub condition: Condition,
    /// The nodes to check; `None` for all started nodes without a declared fault at evaluation time.
    pub nodes: Option<Vec<NodeName>>,
    /// When the condition must hold.
    pub window: Window,
}

/// The scope of an expectation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectScope<'a> {
    /// The network as a whole.
    Network,
    /// These nodes.
    Nodes(&'a [NodeName]),
    /// The started nodes without a declared fault at evaluation time.
    Unaffected,
}

impl Expect {
    /// Returns the scope that the judge evaluates. The quorum analysis checks that it is not empty.
    #[must_use]
    pub fn scope(&self) -> ExpectScope<'_> {
        match (&self.condition, &self.nodes) {
            (Condition::Progress { .. } | Condition::Halt { .. } | Condition::Recovery { .. }, _)
            | (Condition::Height(_), None) => ExpectScope::Network,
            (_, Some(nodes)) => ExpectScope::Nodes(nodes),
            (_, None) => ExpectScope::Unaffected,
        }
    }
}

/// When an expectation has to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Window {
    /// At the first complete observation after the step began.
    Now,
    /// At some moment before the timeout.
    Within(Ms),
    /// Continuously for this long.
    For(Ms),
    /// Never, until the end of the run.
    Never,
}

/// The expected range of a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Inclusive.
    pub at_least: Option<u64>,
    /// Inclusive.
    pub at_most: Option<u64>,
}

/// The condition of an expectation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Each node's height; without `nodes`, the quorum's height Q.
    Height(Bounds),
    /// Q grows by this many blocks from the step's start, while the faults that were active then are still active.
    Progress {
        /// The number of blocks.
        blocks: u64,
    },
    /// No node makes progress; the scenario reference has the exact definition.
    Halt {
        /// The fault that causes it.
        of: String,
    },
    /// The targets of a fault have caught up.
    Recovery {
        /// The fault.
        of: String,
    },
    /// Blocks behind Q.
    Lag(Bounds),
    /// Number of peers.
    Peers(Bounds),
    /// The version string that the node reports.
    Version {
        /// The exact string.
        is: String,
    },
    /// The validator set as the nodes report it.
    Validators {
        /// The number of validators.
        count: Option<u64>,
        /// Power by node name; the set may have other members unless `count` excludes that.
        powers: BTreeMap<NodeName, u64>,
    },
    /// A line of a node's log.
    Log {
        /// Text that the line contains.
        contains: String,
    },
    /// Restarts of the node's process that no step caused.
    Restarts(Bounds),
    /// The transaction of a `tx` step is committed, once, and on every node.
    Tx {
        /// The `tx` step.
        of: String,
    },
    /// At one common block, the balances add up to the supply under the chain's rules, and to the same total on every
    /// node.
    Balances,
}

/// The outcome that a test runner expects of a scenario.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The verdict.
    pub verdict: verdict::Verdict,
    /// A finding with this code.
    pub code: Option<String>,
    /// … on this node.
    pub node: Option<NodeName>,
    /// … whose observed text contains this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_contains: Option<String>,
    /// The other codes allowed on that node; if set, every step without a finding must succeed. `None` allows anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_codes: Option<Vec<String>>,
}

/// How long a node has between SIGTERM and SIGKILL in a `stop` or `restart`.
pub const STOP_GRACE: Ms = Ms::secs(10);
/// The timeout for a pod's removal, in addition to its grace period.
pub const REMOVAL_TIMEOUT: Ms = Ms::secs(15);
/// How long a drain retries evictions that the disruption budget blocks.
pub const DRAIN_TIMEOUT: Ms = Ms::secs(30);
/// The timeout for a cluster node to fail.
pub const OUTAGE_TIMEOUT: Ms = Ms::secs(15);
/// How long a drain that is expected to be blocked must stay blocked.
pub const BLOCKED_DRAIN_TIME: Ms = Ms::secs(10);
/// The extra time that each occurrence of a repeated fault gets for verifying its effect and its revert.
pub const REPEAT_MARGIN: Ms = Ms::secs(1);
/// See [`Plan::max_repeat_delay`].
const MAX_REPEAT_DELAY: Ms = Ms::secs(5);
/// How long a `pick = "leader"` may wait for a proposer that qualifies.
pub const LEADER_TIMEOUT: Ms = Ms::secs(30);

/// The result of the quorum analysis for one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepQuorum {
    /// The step's index.
    pub step: usize,
    /// Whether the chain must make progress, must halt, or is undetermined.
    pub liveness: crate::quorum::ExpectedLiveness,
    /// The calculation behind the result, for display.
    pub reason: String,
}

/// A duration or a timestamp in whole milliseconds. Timestamps count from the start of the run unless stated otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ms(pub u64);

impl Ms {
    /// Converts to a `std` duration.
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_millis(self.0)
    }

    /// Creates a value from whole seconds.
    #[must_use]
    pub const fn secs(secs: u64) -> Self {
        Self(secs * 1000)
    }

    /// Returns the time from `earlier` to `self`, saturating at zero.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add for Ms {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl From<Duration> for Ms {
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Ms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1000) || self.0 < 1000 {
            return write!(f, "{}", humantime::format_duration(self.duration()));
        }
        let tenths = self.0 / 100;
        write!(f, "{}.{}s", tenths / 10, tenths % 10)
    }
}

impl Plan {
    /// Returns the index of a node in `network.nodes`.
    #[must_use]
    pub fn node_index(&self, name: &str) -> Option<usize> {
        self.network.nodes.iter().position(|node| node.name == name)
    }

    /// Returns the faults of the steps, in order.
    pub fn faults(&self) -> impl Iterator<Item = (&Step, &Fault)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Fault(fault) => Some((step, fault)),
            _ => None,
        })
    }

    /// Returns all faults: those of the steps, their repetitions, the upgrade batches, then the chaos schedule.
    pub fn every_fault(&self) -> impl Iterator<Item = &Fault> {
        let scheduled = self.chaos.iter().flat_map(|chaos| &chaos.schedule);
        let of_steps = self.faults().map(|(_, fault)| fault);
        let repeats = self.repeats.iter().map(|repeat| &repeat.fault);
        let batches = self.upgrades().flat_map(|(_, upgrade)| &upgrade.batches);
        let batches = batches.flat_map(|batch| [&batch.forward, &batch.rollback]);
        (of_steps.chain(repeats).chain(batches)).chain(scheduled.map(|timed| &timed.fault))
    }

    /// Returns the upgrades in step order.
    pub fn upgrades(&self) -> impl Iterator<Item = (&Step, &upgrade::Upgrade)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Upgrade(upgrade) => Some((step, upgrade)),
            _ => None,
        })
    }

    /// Returns the governance upgrade proposals in step order, each with its step and that step's ID.
    pub fn proposals(&self) -> impl Iterator<Item = (&Step, &str, &upgrade::Proposal)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Upgrade(upgrade) => Some((step, upgrade.id.as_str(), upgrade.proposal.as_ref()?)),
            Action::Fault(Fault {
                id,
                kind: FaultKind::Halt(proposal),
                ..
            }) => Some((step, id.as_str(), proposal)),
            _ => None,
        })
    }

    /// Returns the version that a node runs when an upgrade begins.
    #[must_use]
    pub fn version_before(&self, node: &str, upgrade: &str) -> Option<&str> {
        let earlier = self.upgrades().take_while(|(_, other)| other.id != upgrade);
        let moves = earlier.filter(|(_, other)| other.nodes().any(|name| name == node));
        let first = || self.network.nodes.iter().find(|other| other.name == node);
        match moves.last() {
            Some((_, last)) => Some(&last.to),
            None => Some(&first()?.version),
        }
    }

    /// Returns the steps that change the validator set.
    pub fn memberships(&self) -> impl Iterator<Item = (&Step, &membership::Membership)> {
        self.steps.iter().filter_map(|step| match &step.action {
            Action::Membership(membership) => Some((step, membership)),
            _ => None,
        })
    }

    /// Returns the whole-run load, which is stored as the last step.
    #[must_use]
    pub fn whole_run_load(&self) -> Option<&Step> {
        let whole = |step: &&Step| matches!(&step.action, Action::Load(load) if load.duration.is_none());
        self.steps.last().filter(whole)
    }

    /// Returns every voting power change in step order: the step, the validator and its new power.
    pub fn power_changes(&self) -> impl Iterator<Item = (&Step, &NodeName, u64)> {
        self.steps.iter().flat_map(|step| {
            let changes: Vec<(&NodeName, u64)> = match &step.action {
                Action::Tx(Tx {
                    body: TxBody::Power { validator, power },
                    ..
                }) => vec![(validator, *power)],
                Action::Membership(membership) => (membership.changes.iter())
                    .map(|change| (&change.validator, change.power))
                    .collect(),
                Action::Upgrade(upgrade::Upgrade {
                    keys: Some(upgrade::KeyMove { from, to, power }),
                    ..
                }) => vec![(from, 0), (to, *power)],
                _ => Vec::new(),
            };
            changes
                .into_iter()
                .map(move |(validator, power)| (step, validator, power))
        })
    }

    /// Returns whether a node is a validator at any point of the plan.
    #[must_use]
    pub fn ever_validates(&self, node: &Node) -> bool {
        let promoted = |(_, validator, power): (&Step, &NodeName, u64)| *validator == node.name && power > 0;
        node.power > 0 || self.power_changes().any(promoted)
    }

    /// Returns the number of a step's repetitions and the start offset of the last one; `None` if the step does not
    /// repeat.
    #[must_use]
    pub fn repetitions(&self, step: usize) -> Option<(usize, Ms)> {
        let of_step = || self.repeats.iter().filter(move |repeat| repeat.step == step);
        Some((of_step().count(), of_step().next_back()?.after))
    }

    /// Returns how long a due repetition may wait for the previous one to end. A longer wait is an infrastructure
    /// error.
    #[must_use]
    pub fn max_repeat_delay(&self, fault: &Fault) -> Ms {
        if self.auto_restarts(fault) {
            self.timeouts.start
        } else {
            MAX_REPEAT_DELAY
        }
    }

    /// Returns the nodes that a fault removes from the live network: for a partition, those outside the side with the
    /// most power; otherwise the targets.
    #[must_use]
    pub fn affected_nodes(&self, fault: &Fault) -> BTreeSet<usize> {
        let index = |name: &NodeName| self.node_index(name);
        let FaultKind::Partition { sides, .. } = &fault.kind else {
            return fault.targets.nodes().iter().filter_map(index).collect();
        };
        let power = |side: &[NodeName]| -> u64 {
            let nodes = side.iter().filter_map(index);
            nodes.map(|node| self.network.nodes[node].power).sum()
        };
        let max_power = sides.iter().map(|side| power(side)).max().unwrap_or(0);
        let strongest = sides.iter().position(|side| power(side) == max_power);
        let others = sides.iter().enumerate().filter(|(at, _)| Some(*at) != strongest);
        others.flat_map(|(_, side)| side).filter_map(index).collect()
    }

    /// Returns whether Kubernetes restarts this fault's targets automatically, at some time within `timeouts.start`. It
    /// recreates removed pods and restarts dead containers; a local process stays dead.
    #[must_use]
    pub fn auto_restarts(&self, fault: &Fault) -> bool {
        let pods = matches!(fault.kind, FaultKind::Remove(_)) || self.backend == BackendKind::Kubernetes;
        fault.duration == FaultDuration::UntilKubeletRestart && pods
    }

    /// Returns the interval at which the observer polls each node's height.
    #[must_use]
    pub fn poll_interval(&self) -> Ms {
        let least = if self.network.nodes.len() > 20 { Ms(200) } else { Ms(50) };
        Ms((self.network.block_time.0 / 3).clamp(least.0, 500))
    }

    /// Returns whether a fault causes its targets' pods or containers to be replaced.
    #[must_use]
    pub fn replaces_containers(&self, fault: &Fault) -> bool {
        let stopped = matches!(fault.kind, FaultKind::Drain | FaultKind::NodeFailure(Outage::Stop));
        stopped || self.auto_restarts(fault)
    }

    /// Returns the operations that the faults need from the node agent. In attached pods, only the node agent can cut a
    /// link or pause a process.
    #[must_use]
    pub fn agent_requirements(&self) -> AgentRequirements {
        let attached = self.network.attach.is_some();
        let any = |is: fn(&FaultKind) -> bool| self.every_fault().any(|fault| is(&fault.kind));
        AgentRequirements {
            packets: any(FaultKind::loses_packets) || self.has_packet_links() && any(FaultKind::is_link_fault),
            delays: self.has_packet_links() && any(|kind| matches!(kind, FaultKind::Delay { .. })),
            rates: any(|kind| matches!(kind, FaultKind::Bandwidth { .. })),
            locks: any(|kind| *kind == FaultKind::DiskReadOnly),
            pauses: attached && any(|kind| *kind == FaultKind::Pause),
            kills: attached && any(|kind| *kind == FaultKind::Kill),
            stresses: attached && any(|kind| matches!(kind, FaultKind::Stress(_))),
        }
    }

    /// Whether the node agent injects all link faults into packets, instead of proxies into connections.
    #[must_use]
    pub fn has_packet_links(&self) -> bool {
        self.network.attach.is_some() || self.kubernetes.link_faults == LinkFaults::Packets
    }

    /// The pairs of node indices on which link faults can act. Packet rules also cover the pairs that are not planned
    /// as peers, because those may find each other by discovery.
    #[must_use]
    pub fn fault_links(&self) -> Vec<(usize, usize)> {
        if !self.has_packet_links() {
            return self.network.links.clone();
        }
        let count = self.network.nodes.len();
        (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b))).collect()
    }

    /// Returns the nodes whose cluster nodes a step disrupts. Each gets a dedicated cluster node, so that the affected
    /// nodes are known before the run.
    #[must_use]
    pub fn dedicated_nodes(&self) -> BTreeSet<NodeName> {
        let of_step = |step: &Step| match &step.action {
            Action::Fault(fault) if fault.kind.is_kube_node_fault() => fault.targets.nodes().to_vec(),
            Action::Evict { nodes, drain: true } => nodes.clone(),
            _ => Vec::new(),
        };
        self.steps.iter().flat_map(of_step).collect()
    }

    /// Returns whether the plan makes cluster nodes or the API server fail, which only some clusters support.
    #[must_use]
    pub fn has_cluster_outage(&self) -> bool {
        let fails = |step: &Step| match &step.action {
            Action::Fault(fault) => matches!(fault.kind, FaultKind::NodeFailure(_)),
            action => matches!(action, Action::ApiOutage(_)),
        };
        self.steps.iter().any(fails)
    }

    /// Returns the fault with this id.
    #[must_use]
    pub fn fault(&self, id: &str) -> Option<&Fault> {
        self.every_fault().find(|fault| fault.id == id)
    }
}

/// Formats a rate in scenario syntax: `1mbit`, `500kbit`.
#[must_use]
pub fn format_rate(rate: u64) -> String {
    if rate.is_multiple_of(1_000_000) {
        format!("{}mbit", rate / 1_000_000)
    } else {
        format!("{}kbit", rate / 1000)
    }
}

/// Formats a size in whole MiB, or in bytes if it is smaller than 1 MiB.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    const MEBI: u64 = 1 << 20;
    if bytes < MEBI {
        format!("{bytes} bytes")
    } else {
        format!("{} MiB", bytes / MEBI)
    }
}

impl FaultKind {
    /// Returns whether the targets are at most slowed down: they still respond, take part in consensus and must recover
    /// from other faults.
    #[must_use]
    pub const fn only_slows(&self) -> bool {
        match self {
            Self::Delay { .. } | Self::PacketLoss { .. } | Self::Bandwidth { .. } | Self::Stress(_) | Self::Cordon => {
                true
            }
            Self::DiskFill(fill) => !fill.is_full(),
            _ => false,
        }
    }

    /// Returns whether the fault drops packets.
    #[must_use]
    pub const fn loses_packets(&self) -> bool {
        matches!(
            self,
            Self::PacketLoss { .. } | Self::Bandwidth { .. } | Self::Partition { one_way: true, .. }
        )
    }

    /// Returns whether the fault terminates its targets' processes externally. Misbehavior does not count.
    #[must_use]
    pub const fn terminates_processes(&self) -> bool {
        match self {
            Self::Kill
            | Self::Remove(_)
            | Self::Drain
            | Self::NodeFailure(_)
            | Self::Stop
            | Self::Restart
            | Self::Upgrade
            | Self::DiskReadOnly => true,
            Self::Pause
            | Self::Cordon
            | Self::Halt(_)
            | Self::Partition { .. }
            | Self::Isolate
            | Self::Delay { .. }
            | Self::PacketLoss { .. }
            | Self::Bandwidth { .. }
            | Self::Stress(_)
            | Self::DiskFill(_)
            | Self::Misbehave { .. } => false,
        }
    }

    /// Returns whether the targets cannot write. They may exit, and the state that they report meanwhile may never be
    /// persisted.
    #[must_use]
    pub const fn blocks_writes(&self) -> bool {
        match self {
            Self::DiskFill(fill) => fill.is_full(),
            Self::DiskReadOnly => true,
            _ => false,
        }
    }

    /// Returns the stressor that implements this fault, if any.
    #[must_use]
    pub const fn stressor(&self) -> Option<Stress> {
        match *self {
            Self::Stress(stress) => Some(stress),
            Self::DiskFill(fill) => Some(Stress {
                cpu: 0,
                memory: 0,
                fill: Some(fill),
                drops: false,
            }),
            _ => None,
        }
    }

    /// Returns whether the fault acts on links rather than nodes.
    #[must_use]
    pub const fn is_link_fault(&self) -> bool {
        matches!(
            self,
            Self::Partition { .. }
                | Self::Isolate
                | Self::Delay { .. }
                | Self::PacketLoss { .. }
                | Self::Bandwidth { .. }
        )
    }

    /// Returns whether the fault acts on its targets' cluster nodes.
    #[must_use]
    pub const fn is_kube_node_fault(&self) -> bool {
        matches!(self, Self::Drain | Self::Cordon | Self::NodeFailure(_))
    }

    /// Returns the one-way latency that a delay adds between two nodes; zero for other kinds.
    #[must_use]
    pub fn latency(&self, one: &str, other: &str) -> Ms {
        let Self::Delay {
            links, latency, each, ..
        } = self
        else {
            return Ms(0);
        };
        let of = |(a, b): &(NodeName, NodeName)| (a == one && b == other) || (a == other && b == one);
        match links.iter().position(of) {
            Some(at) => each.get(at).copied().unwrap_or(*latency),
            None => Ms(0),
        }
    }

    /// Returns the smallest latency that a delay adds to a link; `None` for other kinds.
    #[must_use]
    pub fn min_latency(&self) -> Option<Ms> {
        let Self::Delay { latency, each, .. } = self else {
            return None;
        };
        Some(each.iter().min().copied().unwrap_or(*latency))
    }

    /// Returns the scenario keyword.
    #[must_use]
    pub const fn keyword(&self) -> &'static str {
        match self {
            Self::Kill | Self::Remove(_) => "kill",
            Self::Drain => "drain",
            Self::Cordon => "cordon",
            Self::NodeFailure(_) => "node_failure",
            Self::Pause => "pause",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Upgrade => "upgrade",
            Self::Halt(_) => "halt",
            Self::Partition { .. } => "partition",
            Self::Isolate => "isolate",
            Self::Delay { .. } => "delay",
            Self::PacketLoss { .. } => "packet_loss",
            Self::Bandwidth { .. } => "bandwidth",
            Self::Stress(_) => "stress",
            Self::DiskFill(_) => "disk_fill",
            Self::DiskReadOnly => "disk_read_only",
            Self::Misbehave { .. } => "misbehave",
        }
    }
}

impl Targets {
    /// Returns the targets or, for a leader, the candidates.
    #[must_use]
    pub fn nodes(&self) -> &[NodeName] {
        match self {
            Self::Nodes(nodes) | Self::Leader { among: nodes } => nodes,
        }
    }
}
