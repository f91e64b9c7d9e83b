//! The network of a plan: its nodes, their versions and their data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::definition::query::Queries;
use crate::definition::{Component, Definition, Executable};
use crate::plan::binary::Download;
use crate::plan::command::CommandLine;
use crate::quorum::{ConsensusModel, QuorumFraction};
use crate::{Attach, Fault, GroupName, Invariant, Ms, NodeName, Resources};

/// The network as the scenario describes it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Network {
    /// The name of the chain adapter, such as `cometbft`, or [`Definition::CHAIN`].
    pub chain: String,
    /// The quorum rule of the chain's consensus protocol.
    #[serde(default)]
    pub consensus: ConsensusModel,
    /// The quorum that the chain definition states; `None` for the default of `consensus`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<QuorumFraction>,
    /// Whether the chain jails validators automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub jails: bool,
    /// Whether the chain's blocks hold evidence of double signs that trialnet can read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commits_evidence: bool,
    /// The ways in which some nodes differ from the others.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub differences: BTreeSet<crate::plan::inputs::Difference>,
    /// Explanations for the exit of a node, by a text that its last output contains.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exit_hints: BTreeMap<String, String>,
    /// The definition of the whole chain, including its queries; `None` for a chain that is written in Rust.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<Definition>,
    /// The definition of a chain that is written in Rust, whose code supplies the client, the keys and the genesis.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adapter_definition: Option<Box<Definition>>,
    /// Whether the scenario's own definition extends the chain's file in `adapter_definition`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_extended: bool,
    /// The default version of the nodes; a key of [`Plan::versions`](crate::Plan::versions).
    pub version: String,
    /// The configured block interval.
    pub block_time: Ms,
    /// How long the validators wait for a transaction before they make an empty block; `None` if they do not wait, or
    /// [without a limit](Self::blocks_need_txs).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_block_interval: Option<Ms>,
    /// The height of the first block. `None` if trialnet does not write the genesis, so that only the nodes know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_height: Option<u64>,
    /// Whether a node's data outlives its process being replaced.
    pub persistence: Persistence,
    /// The chain's own configuration keys, for every node.
    pub config: BTreeMap<String, serde_json::Value>,
    /// The configuration keys that `upgrade` steps set.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub upgrade_config_keys: BTreeSet<String>,
    /// The scenario's own chain ID, genesis, accounts and process settings.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub overrides: crate::plan::overrides::Overrides,
    /// All nodes, including those that start later, in file order. Those that a fault starts come last.
    pub nodes: Vec<Node>,
    /// The nodes that sign with another node's key, as through a shared remote signer, each with that validator.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signs_for: BTreeMap<NodeName, NodeName>,
    /// The (dialing, dialed) pairs, as indices into `nodes`. Two nodes are peers if either dials the other.
    pub links: Vec<(usize, usize)>,
    /// The latency of the links, as a `delay` with the ID [`Self::LATENCY_ID`]. The engine applies and probes it like a
    /// fault, from before the first step until the teardown, but no node counts as having a fault because of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latency: Option<Fault>,
    /// The resources for steps that are sent during the run.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub preparation: crate::plan::sent::Preparation,
    /// The names of the ports that peers dial; empty for only `p2p`. Each pair in `links` has one link per port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_ports: Vec<String>,
    /// The seed nodes, and the links that nodes find through them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub discovery: crate::plan::topology::Discovery,
    /// The out-of-process application; `None` if it is built into the chain's binary.
    #[serde(default)]
    pub app: Option<App>,
    /// The other networks that support IBC, like this one, and that a service connects to it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub connected: BTreeSet<String>,
    /// The data that the nodes start with, and where it is saved at the end.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub data: crate::plan::data::Data,
    /// The ports of nodes and services that the host also reaches at a fixed address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPort>,
    /// The source of the private keys.
    #[serde(default)]
    pub keys: Keys,
    /// The existing pods to use as nodes, if any. Their peers are unknown, so `links` then lists all pairs of nodes.
    #[serde(default)]
    pub attach: Option<Attach>,
}

/// A port on the host's loopback interface whose connections trialnet forwards to a node or a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The address to listen on.
    pub address: std::net::SocketAddr,
    /// The node or service that gets the connections.
    pub node: NodeName,
    /// The name of its port.
    pub port: String,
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
    /// The node's peers.
    Peers,
    /// The node's version string.
    Version,
    /// The validator set.
    Validators,
}

impl Network {
    /// The ID of [`Self::latency`] in records. It cannot collide with a step ID.
    pub const LATENCY_ID: &str = "[network]";

    /// Returns the nodes that exist regardless of the faults: all but those that [only a fault
    /// starts](Node::is_started_by_fault).
    pub fn permanent_nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().filter(|node| !node.is_started_by_fault())
    }

    /// Returns the longest one-way [latency](Self::latency) of any link, including jitter; zero without one.
    #[must_use]
    pub fn max_latency(&self) -> Ms {
        self.latency.as_ref().map_or(Ms(0), |delay| delay.impact().max_delay())
    }

    /// Returns [`Self::definition`] or [`Self::adapter_definition`]. A validated network has one of them.
    #[must_use]
    pub fn stored_definition(&self) -> Option<&Definition> {
        self.definition.as_ref().or(self.adapter_definition.as_deref())
    }

    /// Returns whether the chain is written in Rust and runs with its own definition file, unchanged.
    #[must_use]
    pub const fn is_plain_adapter(&self) -> bool {
        self.definition.is_none() && !self.is_extended
    }

    /// Returns how the nodes of a chain definition are queried; `None` for a chain that is written in Rust.
    #[must_use]
    pub fn queries(&self) -> Option<&Queries> {
        self.definition.as_ref().map(|definition| &definition.queries)
    }

    /// Returns whether any node has this configuration key at some point of the run. Ports are assigned only once, so a
    /// port that depends on a key must exist if this is `true`.
    #[must_use]
    pub fn ever_configures(&self, key: &str) -> bool {
        self.upgrade_config_keys.contains(key) || self.config_values(key).next().is_some()
    }

    /// Returns the initial values that the nodes and the network have for a configuration key.
    pub fn config_values(&self, key: &str) -> impl Iterator<Item = &serde_json::Value> {
        let configs = self.nodes.iter().map(|node| &node.config).chain([&self.config]);
        configs.filter_map(move |config| config.get(key))
    }

    /// Returns whether the chain makes blocks only for transactions.
    #[must_use]
    pub fn blocks_need_txs(&self) -> bool {
        self.stored_definition().is_some_and(|chain| chain.blocks_need_txs)
    }

    /// Returns whether a healthy chain may go without a block for longer than its block time.
    #[must_use]
    pub fn may_be_idle(&self) -> bool {
        let is_on_demand = self.definition.as_ref().is_some_and(|chain| chain.on_demand);
        is_on_demand || self.blocks_need_txs() || self.empty_block_interval.is_some()
    }

    /// Returns whether nodes expose this data over RPC.
    #[must_use]
    pub fn exposes(&self, data: RpcData) -> bool {
        self.queries().is_none_or(|queries| {
            let lists_validators = queries
                .client
                .is_none_or(|client| client.lists_validators(self.consensus));
            queries
                .provides(data)
                .unwrap_or(data != RpcData::Validators || lists_validators)
        })
    }

    /// Returns the invariants that cannot be judged, because nodes do not expose the data, the consensus model is
    /// unknown, or only steps make blocks.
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
        let idle = self
            .definition
            .iter()
            .filter(|chain| chain.on_demand)
            .map(|_| Invariant::MaxStall);
        unexposed
            .map(|(_, invariant)| invariant)
            .chain(uncounted)
            .chain(idle)
            .collect()
    }

    /// Whether the chain's definition has a query for the finalized height.
    #[must_use]
    pub fn reports_finalized(&self) -> bool {
        self.queries().is_some_and(|queries| queries.finalized.is_some())
    }

    /// Whether the observer records each node's current branch, because the nodes may diverge.
    #[must_use]
    pub fn records_branches(&self) -> bool {
        self.consensus.can_diverge() && self.exposes(RpcData::Blocks)
    }

    /// Whether a node may lose blocks in a crash, provided that it gets the same blocks again.
    #[must_use]
    pub fn may_lose_blocks(&self) -> bool {
        self.definition.as_ref().is_some_and(|chain| chain.may_lose_blocks)
    }

    /// Returns the duration of an epoch; `None` unless the chain finalizes its blocks by epoch.
    #[must_use]
    pub fn epoch(&self) -> Option<Ms> {
        match self.consensus {
            ConsensusModel::Gasper { slots_per_epoch } => Some(self.block_time * slots_per_epoch),
            _ => None,
        }
    }

    /// Returns the names of the ports that peers dial.
    #[must_use]
    pub fn peer_port_names(&self) -> Vec<&str> {
        let default = self.peer_ports.is_empty().then_some("p2p");
        self.peer_ports.iter().map(String::as_str).chain(default).collect()
    }

    /// Returns whether trialnet knows each node's consensus key. It does not for attached pods, or for a chain
    /// definition without `validator_id`.
    #[must_use]
    pub fn knows_keys(&self) -> bool {
        let has_ids = self.definition.as_ref().map(|chain| chain.validator_id.is_some());
        self.attach.is_none() && has_ids.unwrap_or_else(|| self.chain != Definition::CHAIN)
    }

    /// Returns whether every validator has the voting power 1.
    #[must_use]
    pub fn has_equal_votes(&self) -> bool {
        self.consensus.has_equal_votes() || self.definition.as_ref().is_some_and(|chain| chain.equal_votes)
    }

    /// Returns whether the chain's definition has a request that changes the validator set.
    #[must_use]
    pub fn has_set_validator(&self) -> bool {
        self.queries().is_some_and(|queries| queries.set_validator.is_some())
    }

    /// Returns whether the nodes are attached full nodes of a chain whose validators run elsewhere.
    #[must_use]
    pub fn has_external_validators(&self) -> bool {
        self.attach.is_some() && self.nodes.iter().all(|node| node.power == 0)
    }

    /// Returns the chain's name for messages and reports.
    #[must_use]
    pub fn chain_name(&self) -> &str {
        self.stored_definition()
            .map_or(&self.chain, |definition| &definition.name)
    }
}

/// An application that runs in each node as a separate component, `app`, and is reached over a Unix socket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct App {
    /// The application's program.
    #[serde(flatten)]
    pub executable: Executable,
    /// The template of the application's arguments; the variable `socket` is the path of its Unix socket.
    pub args: CommandLine,
    /// Templates of the application's environment variables.
    pub env: BTreeMap<String, String>,
}

impl App {
    /// The name of the application component.
    pub const COMPONENT: &str = "app";
    /// The name of the consensus component. It exits when it loses its application and never reconnects.
    pub const CORE: &str = "core";

    /// Returns the application as a component. Its version is named after its binary or image.
    #[must_use]
    pub fn component(&self) -> Component {
        let Executable { binary, image, .. } = &self.executable;
        let source = binary.as_deref().or(image.as_deref()).unwrap_or_default();
        Component {
            name: Self::COMPONENT.to_owned(),
            executable: self.executable.clone(),
            version: source.rsplit('/').next().unwrap_or_default().to_owned(),
            args: self.args.clone(),
            env: self.env.clone(),
            socket: Some("app.sock".to_owned()),
            ..Component::default()
        }
    }
}

crate::keywords! {
    /// The source of the private keys.
    #[derive(Default)]
    pub enum Keys {
        /// Trialnet generates new keys for the nodes and accounts of each run.
        #[default]
        Random = "random",
        /// Trialnet derives all keys from the run's seed, so the same seed gives the same addresses. The keys are not
        /// secret: any peer or RPC client of a node can compute them.
        Seed = "seed",
        /// The chain's binary generates each node's keys once, on that node's own storage. The keys survive every
        /// `kill` fault and are never copied elsewhere.
        InPlace = "in-place",
    }
}

/// One node of the network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The node's unique name.
    pub name: NodeName,
    /// The name of the node's group in the scenario.
    pub group: GroupName,
    /// Whether the node is a validator or a full node.
    pub role: Role,
    /// Voting power in the genesis; 0 for non-validators.
    pub power: u64,
    /// The node's initial version; a key of [`Plan::versions`](crate::Plan::versions).
    pub version: String,
    /// Configuration keys that override the network's.
    pub config: BTreeMap<String, serde_json::Value>,
    /// Whether the node starts with the network or in a `start` step.
    pub start: Start,
    /// Whether the node catches up by block sync or by state sync.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub sync: SyncMode,
    /// The requests and limits of the node's pod; ignored on the local backend.
    #[serde(default)]
    pub resources: Resources,
    /// The node whose initial consensus key this node signs with; `None` if it uses its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signs_as: Option<NodeName>,
    /// The validator that this node is a second instance of. Such a node runs only during a `twin` fault, and has no
    /// voting power of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub twin_of: Option<NodeName>,
}

impl Node {
    /// Returns whether the node stays down until a `start` step names it.
    #[must_use]
    pub fn is_started_by_step(&self) -> bool {
        self.start == Start::Manual && !self.is_started_by_fault()
    }

    /// Returns the node whose initial consensus key this node uses.
    #[must_use]
    pub fn key_owner(&self) -> &NodeName {
        self.signs_as.as_ref().unwrap_or(&self.name)
    }
}

crate::keywords! {
    /// A node's role in consensus.
    pub enum Role {
        /// Votes in consensus.
        Validator = "validator",
        /// Follows the chain and relays messages, but does not vote.
        Full = "full",
    }

    /// When a node is started.
    pub enum Start {
        /// The nodes start when the network starts, before the first step.
        Auto = "auto",
        /// The nodes stay down until a `start` step starts them.
        Manual = "manual",
    }

    /// How a node that starts after the others catches up with the chain.
    #[derive(Default)]
    pub enum SyncMode {
        /// Block sync: fetches every block since genesis.
        #[default]
        Blocks = "blocks",
        /// State sync: fetches a recent application state from its peers, then the blocks after it.
        State = "state",
    }

    /// Whether a node's data outlives its process.
    #[derive(Default)]
    pub enum Persistence {
        /// Data survives when the process is killed or replaced.
        #[default]
        Volume = "volume",
        /// Data survives when the process is killed or replaced, but is lost with the pod. Uses memory-backed volumes
        /// of size `storage`.
        Memory = "memory",
        /// Data is lost when the process exits.
        Ephemeral = "ephemeral",
    }
}

impl Persistence {
    /// Returns whether a node loses its data when its process exits or, if `with_pod`, when its pod is removed.
    #[must_use]
    pub const fn is_lost(self, with_pod: bool) -> bool {
        match self {
            Self::Volume => false,
            Self::Memory => with_pod,
            Self::Ephemeral => true,
        }
    }
}

/// The definition of a named version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The chain's binary: a name on PATH, or a path. If it exists, the Kubernetes backend builds an image from it.
    pub binary: Option<String>,
    /// The download that supplies `binary`, which is then not searched for on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub download: Option<Box<Download>>,
    /// The container image. On the Kubernetes backend, an image that the scenario sets replaces `binary`, which is then
    /// `None`.
    pub image: Option<String>,
    /// The file name of the `binary` that `image` replaces on this backend.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_binary: Option<String>,
    /// The binary's name or path in `image`; `None` to search the image for it.
    #[serde(default)]
    pub program: Option<String>,
    /// The user ID that runs the binary in `image`; `None` for 1000.
    #[serde(default)]
    pub user: Option<u32>,
    /// The version string that nodes of this version report over RPC; `None` if only the binary knows it.
    pub reported_version: Option<String>,
    /// The programs of single components, by component name; see [`Component::at_version`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub components: BTreeMap<String, Executable>,
}

impl Version {
    /// Returns whether the version string that a node has `reported` is the `expected` one.
    ///
    /// A node with several programs reports a list, such as `execution 1.17.10, beacon 1.4.2`. `expected` may then name
    /// any of its entries, with or without the label. A number also matches a string with that version number.
    #[must_use]
    pub fn matches(reported: &str, expected: &str) -> bool {
        let is_listed = |wanted: &str| {
            let mut entries = reported.split(", ");
            entries.any(|entry| entry == wanted || entry.split_once(' ').is_some_and(|(_, number)| number == wanted))
        };
        if reported.contains(", ") {
            return expected.split(", ").all(is_listed);
        }
        reported == expected || super::binary::parse_version(reported) == Some(expected)
    }

    /// Returns the version's own binary and image.
    #[must_use]
    pub fn executable(&self) -> Executable {
        Executable {
            binary: self.binary.clone(),
            download: self.download.clone(),
            image: self.image.clone(),
            replaced_binary: self.replaced_binary.clone(),
            program: self.program.clone(),
            inherits_program: false,
            user: self.user,
        }
    }
}
