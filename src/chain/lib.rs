//! Chain adapters: each implements [`Chain`] to define a chain's node components and files, its RPC client and its
//! consensus model.
//!
//! Adapters are independent of the backend that runs the nodes.

mod balances;
mod capabilities;
pub mod clock;
pub mod cometbft;
mod cosmos;
mod custom;
pub mod devnode;
pub mod endpoint;
pub mod ethereum;
mod genesis;
mod keys;
pub mod membership;
pub mod observe;
mod path;
mod registry;
pub mod rpc;
#[cfg(any(test, feature = "test-support"))]
pub mod sample;
mod topology;
mod tx;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

pub use balances::Balances;
pub use capabilities::{
    BalanceQueries, ChainCapabilities, Configuration, Contracts, GenesisReports, Governance, Jailing, ProposalStatus,
    SetupJobs, StateSync, Transactions, TrustOptions,
};
pub use custom::NAME as CUSTOM;
use futures::future::BoxFuture;
pub use keys::{ValidatorKey, validator_key};
pub use membership::{MembershipMethod, PowerTransactions, ValidatorVotes, power_tx};
pub use path::PathError;
pub use registry::{Registry, adapter};
use rpc::{Connection, NodeClient, RpcError};
pub use trialnet_model::custom::Dialect;
use trialnet_model::link::LinkId;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{Addresses, Component, File, JobOutput, NodeAddresses, NodeSpec, Placement, Port, Program};
use trialnet_model::{Ms, Network, Node, NodeName, Plan, Role, Start, Version};
pub use tx::{SENDERS, load_tx, tx_bytes, tx_hash};

/// Name of the port that the observer polls.
pub const RPC: &str = "rpc";
/// Name of the port that peer links connect to.
pub const P2P: &str = "p2p";
/// The largest number of nodes that form a full mesh.
const MAX_MESH_NODES: usize = 12;

/// The future result of an RPC call to a node.
pub type RpcFuture<'a, T> = BoxFuture<'a, Result<T, RpcError>>;

/// A chain: how its nodes are configured, started and queried. Add an implementation to the [`Registry`] to use it in
/// scenarios.
pub trait Chain: Send + Sync {
    /// Returns the chain's name and constants.
    fn info(&self) -> &ChainInfo;

    /// Returns the built-in defaults for a version, or `None` if the version is unknown and the scenario must define
    /// it.
    fn version(&self, name: &str) -> Option<Version>;

    /// Returns the ports, volumes and components of each node.
    fn layout(&self, network: &Network) -> NodeLayout;

    /// Returns the links as (dialer, listener) pairs of indices into `nodes`. By default, both sides of a pair dial,
    /// and up to 12 nodes form a full mesh.
    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        topology::bidirectional(nodes, MAX_MESH_NODES)
    }

    /// Returns defaults for (`max_stall`, `max_lag`) that hold even with as many nodes down as the network tolerates.
    /// The default is generous, because the cost of a round without a leader and the sync interval are unknown.
    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let block = network.block_time;
        (
            Ms(20_000 + 10 * block.0),
            default_lag(block) + 10_000_u64.div_ceil(block.0.max(1)),
        )
    }

    /// Returns the binaries that a node runs, each with a display name such as `version 0.38.17`.
    ///
    /// # Errors
    /// If the plan names no binary or image for the node's version.
    fn programs(&self, _plan: &Plan, _node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(Vec::new())
    }

    /// Renders the nodes of a plan. `outputs` holds the output of the [`SetupJobs::prepare`] jobs, keyed by job
    /// name. The same plan, addresses and outputs always give the same bytes, because keys derive from the seed.
    ///
    /// # Errors
    /// If a node or the genesis cannot be rendered.
    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError>;

    /// Creates the client for one node. `dialect` is the one that `[network.custom]` declares; other chains get `None`.
    fn client(&self, connection: Connection, dialect: Option<&Dialect>) -> Box<dyn NodeClient>;

    /// Returns the rules for the keys under `config`. The default rejects every key.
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
    /// One sentence for the schema and the command line help.
    pub description: &'static str,
    /// The consensus model, unless the scenario sets one.
    pub consensus: ConsensusModel,
    /// The version to use if the scenario names none.
    pub default_version: &'static str,
    /// The patterns that [`Chain::version`] accepts, for display. `*` matches any number.
    pub versions: &'static [&'static str],
    /// The block time to use if the scenario sets none.
    pub default_block_time: Ms,
    /// The granularity of the block time, which must be a multiple of this value.
    pub block_time_step: Ms,
    /// Whether a version must name a binary or an image. If not, nodes can run from the current executable.
    pub needs_binary: bool,
    /// How to install a built-in version, with the placeholders `{version}` and `{binary}`.
    pub install_hint: Option<&'static str>,
    /// The commented scenario that `trialnet init` writes.
    pub template: Option<&'static str>,
    /// The substrings that mark a fatal error in a node's log.
    pub fatal_log_patterns: &'static [&'static str],
    /// The configuration key that makes a node exit with code 0 at a given height, if the chain has one.
    pub halt_key: Option<&'static str>,
    /// The files, relative to the node's home, that record what a validator has signed. `None` means that this state
    /// cannot be separated from the node's other data, so a validator restored from older data may double-sign.
    pub signing_state_files: Option<&'static [&'static str]>,
    /// The files that must move with a consensus key to another node, or `None` if moving the key could cause
    /// double-signing.
    pub files_moved_with_key: Option<&'static [&'static str]>,
    /// Whether the application can run as a separate process (`[network.app]`).
    pub supports_external_app: bool,
    /// Whether the chain's binary can generate a validator key on the node itself (`keys = "in-place"`).
    pub can_generate_keys: bool,
    /// Whether nodes accept `misbehave` faults, through [`NodeClient::misbehavior`].
    pub can_misbehave: bool,
}

impl ChainInfo {
    /// Returns the constants of a chain with an unknown consensus model, one block per second and no optional features.
    #[must_use]
    pub const fn new(name: &'static str, description: &'static str, default_version: &'static str) -> Self {
        Self {
            name,
            description,
            consensus: ConsensusModel::Unknown,
            default_version,
            versions: &[],
            default_block_time: Ms::secs(1),
            block_time_step: Ms(1),
            needs_binary: true,
            install_hint: None,
            template: None,
            fatal_log_patterns: &[],
            halt_key: None,
            signing_state_files: None,
            files_moved_with_key: None,
            supports_external_app: false,
            can_generate_keys: false,
            can_misbehave: false,
        }
    }
}

/// The resources that a backend reserves for each node.
#[derive(Clone, Debug)]
pub struct NodeLayout {
    /// The ports. The observer polls [`RPC`], and peer links connect to [`P2P`].
    pub ports: Vec<Port>,
    /// The names of the volumes.
    pub volumes: Vec<String>,
    /// The names of the components, in start order.
    pub components: Vec<&'static str>,
}

impl NodeLayout {
    /// Returns the layout of a node with one component and only the [`HOME`] volume.
    #[must_use]
    pub fn single(component: &'static str, ports: Vec<Port>) -> Self {
        Self {
            ports,
            volumes: vec![HOME.to_owned()],
            components: vec![component],
        }
    }
}

/// The result of rendering a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rendered {
    /// One spec per node, in plan order.
    pub nodes: Vec<NodeSpec>,
    /// The consensus keys that are not derived from the seed.
    pub keys: ExternalKeys,
    /// The handshake payload for each node's `p2p` port. Nodes without an entry send data first.
    pub handshakes: Handshakes,
}

/// Handshake bytes that a probe sends to each node's P2P port to get a response.
pub type Handshakes = BTreeMap<NodeName, Vec<u8>>;

/// Consensus keys that are not derived from the seed, by node.
pub type ExternalKeys = BTreeMap<NodeName, ValidatorKey>;

/// A configuration key or value that the chain would reject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// A description of the problem.
    pub message: String,
    /// A suggested fix.
    pub help: Option<String>,
    /// Whether the problem is the key itself rather than its value.
    pub key: bool,
}

/// An error in rendering a plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot render {subject}: {reason}")]
pub struct ChainError {
    /// The node or document that could not be rendered.
    pub subject: String,
    /// The cause.
    pub reason: String,
}

impl From<PathError> for ChainError {
    fn from(error: PathError) -> Self {
        Self {
            subject: "the configuration".into(),
            reason: error.to_string(),
        }
    }
}

/// Returns the chain ID of a run, built from the scenario name and the seed so that nodes of different runs never peer.
/// It has at most 50 characters, which is CometBFT's limit.
#[must_use]
pub fn chain_id(plan: &Plan) -> String {
    let name: String = plan
        .scenario
        .chars()
        .map(|char| if char.is_ascii_alphanumeric() { char } else { '-' })
        .take(33)
        .collect();
    format!("{name}-{:x}", plan.seed)
}

/// The time in every genesis. It is fixed so that rendering is deterministic, and in the past because nodes sleep until
/// a future genesis time. Only the first block has this time; later blocks take theirs from votes.
pub(crate) const GENESIS_TIME: &str = "2025-01-01T00:00:00Z";

/// The volume that holds a node's home directory. Every node has it.
pub const HOME: &str = "home";

/// Returns CometBFT's default P2P and RPC ports.
pub(crate) fn comet_ports() -> Vec<Port> {
    port_list([(P2P, 26656), (RPC, 26657)])
}

/// Builds a port list from (name, number) pairs.
fn port_list<const N: usize>(ports: [(&'static str, u16); N]) -> Vec<Port> {
    ports.map(|(name, number)| Port::new(name, number)).into()
}

/// Builds the spec of a node that has one component, named `chain`, with all ports and the home volume only.
#[must_use]
pub fn single_component_spec(
    node: &Node,
    chain: &str,
    program: Program,
    args: Vec<String>,
    files: Vec<File>,
) -> NodeSpec {
    NodeSpec {
        name: node.name.clone(),
        placement: Placement::default(),
        components: vec![Component {
            name: chain.into(),
            program,
            version: node.version.clone(),
            args,
            env: BTreeMap::new(),
            ports: vec![P2P.into(), RPC.into()],
            files,
            user: None,
            resources: node.resources.clone(),
        }],
        volumes: vec![HOME.into()],
        started: node.start == Start::Auto,
    }
}

/// Resolves the binary or image for a node's version, from the plan or else from the adapter's defaults. `default_name`
/// is the binary's name in an image. `overriding_env` returns, for a binary's file name, the prefixes of environment
/// variables that would override the node's flags and files.
///
/// # Errors
/// If the version has neither.
pub fn resolve_program(
    adapter: &dyn Chain,
    plan: &Plan,
    node: &Node,
    default_name: &str,
    overriding_env: fn(&str) -> Vec<String>,
) -> Result<Program, ChainError> {
    let name = &node.version;
    let own = adapter.version(name);
    let hint = adapter.info().install_hint.filter(|_| own.is_some());
    let hint = hint.map(|hint| hint.replace("{version}", name));
    let known = own.unwrap_or_default();
    let given = plan.versions.get(name).cloned().unwrap_or_default();
    // If the plan defines the version, its omitted fields are intentional and get no defaults.
    let stated = plan.versions.contains_key(name);
    let binary = given.binary.or(known.binary.filter(|_| !stated));
    let image = given.image.or(known.image.filter(|_| !stated));
    if binary.is_none() && image.is_none() {
        return Err(ChainError {
            subject: node.name.clone(),
            reason: format!(
                "version {name} has no binary or image; set `[versions.\"{name}\"] binary = \"/path/to/it\"`"
            ),
        });
    }
    let own = format!("set `[versions.\"{name}\"] binary = \"/path/to/it\"` in the scenario to use another binary");
    let hint = match hint {
        Some(install_hint) => format!(
            "{}. Or {own}",
            install_hint.replace("{binary}", binary.as_deref().unwrap_or(default_name))
        ),
        None => own,
    };
    let program = given.program.unwrap_or_else(|| default_name.into());
    Ok(Program::Chain {
        binary,
        image,
        unset_env: overriding_env(program.rsplit('/').next().unwrap_or(&program)),
        program,
        hint,
        table: version_table(name),
    })
}

/// Formats the name of a version's scenario table for messages.
fn version_table(version: &str) -> String {
    format!("`[versions.\"{version}\"]`")
}

/// Labels a node's main binary with its version, for [`Chain::programs`].
fn named_by_version(node: &Node, program: Program) -> (String, Program) {
    (format!("version {}", node.version), program)
}

/// Inserts a value at a dotted key of a TOML document. Use it only for keys that an adapter knows; paths from a
/// scenario go through [`path::entry`].
pub(crate) fn insert(table: &mut toml::Table, key: &str, value: toml::Value) {
    let Some((section, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value);
        return;
    };
    let entry = table.entry(section).or_insert_with(|| toml::Table::new().into());
    if let toml::Value::Table(inner) = entry {
        insert(inner, rest, value);
    }
}

/// Serializes a value as a pretty-printed JSON file.
pub(crate) fn json_file(value: &serde_json::Value) -> Vec<u8> {
    format!("{value:#}\n").into_bytes()
}

/// Returns the validators in the genesis.
pub(crate) fn genesis_validators(plan: &Plan) -> impl Iterator<Item = &Node> {
    let validator = |node: &&Node| node.role == Role::Validator && node.power > 0;
    plan.network.nodes.iter().filter(validator)
}

/// Returns the addresses reserved for a node.
///
/// # Errors
/// If the backend did not reserve what is needed.
pub fn addresses_of<'a>(addresses: &'a Addresses, node: &Node) -> Result<&'a NodeAddresses, ChainError> {
    addresses.nodes.get(&node.name).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: "no addresses were reserved for it".into(),
    })
}

/// Returns the listen address of one of a node's ports.
///
/// # Errors
/// If the backend did not reserve what is needed.
pub fn listen_address(node: &Node, reserved: &NodeAddresses, port: &str) -> Result<SocketAddr, ChainError> {
    let number = reserved.ports.get(port).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: format!("no port `{port}` was reserved for it"),
    })?;
    Ok(SocketAddr::new(reserved.ip, *number))
}

/// Returns a node's home directory as its process sees it.
///
/// # Errors
/// If the backend did not reserve what is needed.
pub fn home(node: &Node, reserved: &NodeAddresses) -> Result<String, ChainError> {
    let path = reserved.volumes.get(HOME).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: format!("no volume `{HOME}` was reserved for it"),
    })?;
    path.to_str().map(str::to_owned).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: format!("its home directory {} is not valid UTF-8", path.display()),
    })
}

/// Returns the peers that the node at `index` dials, each with the address of the link.
///
/// # Errors
/// If the backend did not reserve what is needed.
pub fn dialed_peers<'a>(
    plan: &'a Plan,
    addresses: &Addresses,
    index: usize,
) -> Result<Vec<(&'a Node, SocketAddr)>, ChainError> {
    let nodes = &plan.network.nodes;
    let from = &nodes[index];
    let mut peers = Vec::new();
    for (_, to) in plan.network.links.iter().filter(|(dialling, _)| *dialling == index) {
        let link = LinkId {
            from: from.name.clone(),
            to: nodes[*to].name.clone(),
            port: P2P.into(),
        };
        let address = addresses.links.get(&link).ok_or_else(|| ChainError {
            subject: from.name.clone(),
            reason: format!("no address was reserved for its link to {}", link.to),
        })?;
        peers.push((&nodes[*to], *address));
    }
    Ok(peers)
}

/// Returns how many validators can be down while the chain still makes progress: the largest number, counted from the
/// weakest, that holds less than a third of the voting power.
pub(crate) fn tolerated_failures(network: &Network) -> u64 {
    let mut powers: Vec<u64> = network
        .nodes
        .iter()
        .filter(|node| node.role == Role::Validator && node.power > 0)
        .map(|node| node.power)
        .collect();
    powers.sort_unstable();
    let total: u128 = powers.iter().map(|power| u128::from(*power)).sum();
    let mut down = 0_u128;
    let mut count = 0;
    for power in powers {
        down += u128::from(power);
        if 3 * down >= total {
            break;
        }
        count += 1;
    }
    count
}

/// Returns the default `max_lag`: three blocks plus two seconds' worth. Samples of two nodes are up to a second apart,
/// and more on a busy host.
pub(crate) fn default_lag(block_time: Ms) -> u64 {
    3 + 2_000_u64.div_ceil(block_time.0.max(1))
}

#[cfg(test)]
mod tests;
