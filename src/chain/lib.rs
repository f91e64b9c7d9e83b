//! The chains that trialnet can run. Each implements [`Chain`] to supply its definition, its RPC client and its
//! consensus model, independently of the backend that runs the nodes.

mod accounts;
mod capabilities;
pub mod clock;
pub mod cometbft;
mod config;
mod cosmos;
pub mod definition;
pub mod devnode;
pub mod endpoint;
pub mod ethereum;
mod genesis;
pub mod history;
mod keys;
pub mod membership;
pub mod observe;
mod overrides;
mod path;
pub mod prometheus;
mod registry;
mod render;
pub mod rpc;
#[cfg(any(test, feature = "test-support"))]
pub mod sample;
pub mod service;
pub mod template;
mod topology;
mod tx;

use std::collections::BTreeMap;
use std::fmt;

pub use accounts::{describe_accounts, render_config_templates};
pub use capabilities::{
    Accounts, BalanceQueries, Balances, ChainCapabilities, Configuration, Contracts, GenesisReports, Governance,
    Jailing, Messages, ProposalStatus, StateSync, Transactions, TrustOptions,
};
pub use config::ConfigProblem;
pub use definition::{next_jobs, parse_definition, render_network};
use futures::future::BoxFuture;
pub use genesis::import_genesis_template;
pub use keys::{ValidatorKey, validator_key};
pub use membership::{MembershipMethod, PowerTransactions, ValidatorVotes, power_tx};
pub use path::PathError;
pub use registry::{Registry, chain_by_name};
pub use render::{ChainError, HOME, chain_id};
use rpc::{Connection, NodeClient, RpcError};
pub use trialnet_model::link::Handshakes;
pub use trialnet_model::query::{BuiltinClient, Queries};

use trialnet_model::definition::{Component, Definition};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{Addresses, JobOutput, NodeSpec, Port, SOCKETS};
use trialnet_model::{Ms, Network, Node, NodeName, Plan, Role, Version};
pub use tx::{SENDERS, count_spare_senders, load_tx, parse_messages, tx_bytes};

/// The name of the node's port that serves RPC requests.
pub const RPC: &str = "rpc";
/// The name of the node's port that serves Ethereum's Beacon API.
pub const BEACON: &str = "beacon";
/// The name of the node's port that its peers connect to.
pub const P2P: &str = "p2p";

/// The future result of an RPC call to a node.
pub type RpcFuture<'a, T> = BoxFuture<'a, Result<T, RpcError>>;

/// The output of the finished setup jobs, by name: `JOB`, or `JOB/NODE` if the job ran for each node.
pub type JobOutputs = BTreeMap<String, JobOutput>;

/// A chain: how its nodes are configured, started and queried. Add an implementation to the [`Registry`] to use it in
/// scenarios.
pub trait Chain: Send + Sync {
    /// Returns the chain's name and constants.
    fn info(&self) -> &ChainInfo;

    /// Returns the built-in binary and image for a version, or `None` if the scenario must define the version.
    fn version(&self, name: &str) -> Option<Version>;

    /// Returns the components, ports, setup jobs and file templates of the network's nodes. Peers connect to the port
    /// [`P2P`]. The definition's `name`, `queries`, `fatal_log_patterns` and `blocks_need_txs` apply only to a
    /// scenario's own definition; [`Self::info`] and [`Self::client`] take their place.
    ///
    /// If the definition names no `genesis` file, the chain's [`Configuration`] receives a scenario's `genesis`.
    fn definition(&self, network: &Network) -> Definition;

    /// Returns the configuration keys that follow from the output of the setup jobs, such as an address prefix. The
    /// engine calls it once, and sets them in the network's `config` for everything that follows: the nodes' files, the
    /// steps, the templates and a session's commands. A value that the scenario sets must be returned unchanged.
    ///
    /// # Errors
    /// If an output is unusable, or shows that a key of the scenario would have no effect.
    fn detect(&self, _plan: &Plan, _outputs: &JobOutputs) -> Result<BTreeMap<String, serde_json::Value>, ChainError> {
        Ok(BTreeMap::new())
    }

    /// Computes further variables for the templates of the definition's components and files, after its jobs have run.
    /// Equal arguments must give equal values, so derive keys from [`Plan::key_seed`]. If no job was run, as in
    /// `trialnet render`, each output is [`template::PLACEHOLDER`].
    ///
    /// # Errors
    /// If a node's configuration or the genesis cannot be generated.
    fn variables(
        &self,
        _plan: &Plan,
        _addresses: &Addresses,
        _outputs: &JobOutputs,
    ) -> Result<ChainVariables, ChainError> {
        Ok(ChainVariables::default())
    }

    /// Returns the peer connections as pairs of indices into `nodes`: (node that connects, node that accepts).
    ///
    /// By default, two peers each open a connection to the other. Up to 12 nodes form a full mesh, and in larger
    /// networks each node is a peer of only some of the others.
    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        let both_ways = |(one, other)| [(one, other), (other, one)];
        topology::pairs(nodes).into_iter().flat_map(both_ways).collect()
    }

    /// Returns the default limits (`max_stall`, `max_lag`): the longest time without a new block, and the most blocks
    /// that a node may be behind. The limits must hold with as many nodes down as the network tolerates.
    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let block = network.block_time;
        (
            Ms(20_000 + 10 * block.0),
            default_lag(block) + 10_000_u64.div_ceil(block.0.max(1)),
        )
    }

    /// Creates the RPC client for one node. `queries` is `None` unless the scenario supplies the definition.
    fn client(&self, connection: Connection, queries: Option<&Queries>) -> Box<dyn NodeClient>;

    /// Returns the validation rules for a scenario's `config` keys. The default rejects every key.
    fn configuration(&self) -> &dyn Configuration {
        &capabilities::NoConfiguration
    }

    /// Returns the chain's optional capabilities. The default has none.
    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities::default()
    }
}

impl fmt::Debug for dyn Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.info().name)
    }
}

/// The name and constants of a chain.
#[derive(Clone, Copy, Debug)]
pub struct ChainInfo {
    /// The value of `network.chain` in scenarios.
    pub name: &'static str,
    /// A one-sentence description of the chain, shown in the JSON schema and the command line help.
    pub description: &'static str,
    /// The text of a definition file, if that describes the chain. Validation then reads it like a scenario's own
    /// definition, into [`Network::definition`], and other definitions can extend it.
    pub definition_file: Option<&'static str>,
    /// The consensus model to use if the scenario sets none.
    pub consensus: ConsensusModel,
    /// The version to use if the scenario names none.
    pub default_version: &'static str,
    /// Describes the version names that [`Chain::version`] accepts, such as `0.38.*`. Used only in messages to the
    /// user.
    pub versions: &'static [&'static str],
    /// The block time to use if the scenario sets none.
    pub default_block_time: Ms,
    /// The granularity of the block time: a scenario's `block_time` must be a multiple of this duration.
    pub block_time_step: Ms,
    /// The highest voting power of a node, if the chain's limit is lower than trialnet's.
    pub max_power: Option<u64>,
    /// What a node needs, for the warning of `trialnet plan` about a network that is too large.
    pub node_cost: NodeCost,
    /// Whether a version must name a binary or an image. If `false`, nodes can run trialnet's own executable.
    pub needs_binary: bool,
    /// How to install a built-in version, with the placeholders `{version}` and `{binary}`.
    pub install_hint: Option<&'static str>,
    /// The commented scenario that `trialnet init` writes.
    pub template: Option<&'static str>,
    /// The substrings that mark a fatal error in a node's log.
    pub fatal_log_patterns: &'static [&'static str],
    /// Pairs of a text in the output of a node that has exited, and an explanation to show with it.
    pub exit_hints: &'static [(&'static str, &'static str)],
    /// A name that the chain had before another chain took it. Used only to explain the errors of old scenarios.
    pub former_name: Option<&'static str>,
    /// The configuration key that sets a block height at which a node halts; `None` if the chain has none. The node
    /// must exit with code 0, or log one of [`Self::halt_messages`].
    pub halt_key: Option<&'static str>,
    /// Log messages with which a node refuses to execute the block at its halt height or at the height of an
    /// upgrade plan. `{height}` stands for that height. The line must also match [`Self::fatal_log_patterns`].
    pub halt_messages: &'static [&'static str],
    /// The boolean configuration key that turns on the port [`prometheus::METRICS`]. An `expect.metric` sets it.
    pub metrics_key: Option<&'static str>,
    /// The files that must be moved too when a consensus key moves to another node. `None` if the chain does not
    /// support moving keys, because the validator could then double-sign.
    pub files_moved_with_key: Option<&'static [&'static str]>,
    /// Whether the application can run as a separate process (`[network.app]`).
    pub supports_external_app: bool,
    /// Whether the chain's binary can generate a validator key on the node itself (`keys = "in-place"`).
    pub can_generate_keys: bool,
    /// Whether nodes accept `misbehave` faults, through [`NodeClient::misbehavior`].
    pub can_misbehave: bool,
    /// Whether blocks hold evidence of double signs, which [`NodeClient::double_signs`] reads.
    pub commits_evidence: bool,
    /// The configuration key that turns peer exchange on or off; `None` if nodes cannot find their peers through seed
    /// nodes, as [`Network::discovery`] describes.
    pub peer_exchange_key: Option<&'static str>,
    /// The configuration keys that [`Chain::detect`] always returns, so that templates can use them. They describe the
    /// chain instead of configuring a node, so they are also valid for attached pods.
    pub detected_keys: &'static [&'static str],
}

/// The resources of one of four idle validators, as `cargo xtask bench node-cost` measures them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeCost {
    /// The CPU time for each block.
    pub cpu_per_block: Ms,
    /// The memory that the node does not share with others.
    pub memory_mb: u64,
}

impl ChainInfo {
    /// Creates a `ChainInfo` with defaults: an unknown consensus model, one block per second and no optional features.
    #[must_use]
    pub const fn new(name: &'static str, description: &'static str, default_version: &'static str) -> Self {
        Self {
            name,
            description,
            definition_file: None,
            consensus: ConsensusModel::Unknown,
            default_version,
            versions: &[],
            default_block_time: Ms::secs(1),
            block_time_step: Ms(1),
            max_power: None,
            node_cost: NodeCost {
                cpu_per_block: Ms(40),
                memory_mb: 50,
            },
            needs_binary: true,
            install_hint: None,
            template: None,
            fatal_log_patterns: &[],
            exit_hints: &[],
            former_name: None,
            halt_key: None,
            halt_messages: &[],
            metrics_key: None,
            files_moved_with_key: None,
            supports_external_app: false,
            can_generate_keys: false,
            can_misbehave: false,
            commits_evidence: false,
            peer_exchange_key: None,
            detected_keys: &[],
        }
    }
}

/// The template variables that a chain computes in Rust.
#[derive(Clone, Debug, Default)]
pub struct ChainVariables {
    /// The variables of all nodes, as a JSON object.
    pub network: serde_json::Value,
    /// The variables of each node in plan order, as JSON objects. May be empty.
    pub nodes: Vec<serde_json::Value>,
    /// The public consensus keys that setup jobs generated.
    pub keys: ExternalKeys,
}

/// The resources that a backend reserves for each node.
#[derive(Clone, Debug)]
pub struct NodeLayout {
    /// The ports that each node listens on. The observer polls [`RPC`], and peers connect to [`P2P`].
    pub ports: Vec<Port>,
    /// The names of the node's volumes, such as [`HOME`].
    pub volumes: Vec<String>,
    /// The names of the node's components (processes), in start order.
    pub components: Vec<String>,
}

impl NodeLayout {
    /// Returns the layout of a node or a service that has these components.
    fn of(components: &[Component]) -> Self {
        let ports = components.iter().flat_map(|component| {
            component.ports.iter().map(|(name, port)| Port {
                wildcard_bind: component.wildcard_bind,
                ..Port::new(name.clone(), port.number)
            })
        });
        let sockets = components.iter().any(|component| component.socket.is_some());
        let volumes = std::iter::once(HOME).chain(sockets.then_some(SOCKETS));
        Self {
            ports: ports.collect(),
            volumes: volumes.map(str::to_owned).collect(),
            components: components.iter().map(|component| component.name.clone()).collect(),
        }
    }
}

/// The output of [`render_network`]: everything that is needed to start and probe the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rendered {
    /// The command lines and files of each node in plan order, and then of each service.
    pub nodes: Vec<NodeSpec>,
    /// The public consensus keys that validators generated themselves (`keys = "in-place"`).
    pub keys: ExternalKeys,
    /// The bytes that a probe sends to each node's peer ports to get a response. Ports that send first have no entry.
    pub handshakes: Handshakes,
}

/// The public consensus keys that nodes generated themselves instead of deriving them from the seed, by node name.
pub type ExternalKeys = BTreeMap<NodeName, ValidatorKey>;

/// Returns [`Chain::default_invariants`] for a Tendermint-style chain. `failed_round_ms` maps a round number to the
/// milliseconds that the round takes if its proposer is down.
///
/// Each validator that is down can make one consensus round fail. The calculation assumes as many failed rounds as the
/// network tolerates validators down, but at most five. `max_stall` is twice the duration of these rounds, plus three
/// block times, plus five seconds for a busy host.
fn bft_invariants(network: &Network, failed_round_ms: impl Fn(u64) -> u64) -> (Ms, u64) {
    let validators = network
        .nodes
        .iter()
        .filter(|node| node.role == Role::Validator && node.power > 0);
    let mut powers: Vec<u128> = validators.map(|node| node.power.into()).collect();
    powers.sort_unstable();
    // The chain makes progress while the validators that are down hold less than a third of the voting power.
    let is_tolerated = |count: &usize| 3 * powers[..*count].iter().sum::<u128>() < powers.iter().sum();
    let rounds = (1..=powers.len().min(5)).take_while(is_tolerated).count();
    let dead: u64 = (0..rounds as u64).map(failed_round_ms).sum();
    let block = network.block_time;
    (Ms(2 * dead + 3 * block.0 + 5_000), default_lag(block))
}

/// Returns the default `max_lag`: three blocks, plus the number of blocks produced in two seconds. The extra blocks
/// allow for two nodes being polled a second apart, or more on a busy host.
fn default_lag(block_time: Ms) -> u64 {
    3 + 2_000_u64.div_ceil(block_time.0.max(1))
}

#[cfg(test)]
mod tests;
