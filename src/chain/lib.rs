//! Chain adapters: each defines a chain's node components and files, its RPC dialect and its consensus model.
//!
//! Adapters are independent of the backend that runs the nodes.

mod balances;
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
pub mod rpc;
#[cfg(any(test, feature = "test-support"))]
pub mod sample;
mod topology;
mod tx;

use std::collections::BTreeMap;
use std::net::SocketAddr;

pub use balances::Balances;
use futures::future::BoxFuture;
pub use keys::{ValidatorKey, validator_key};
pub use membership::{MembershipMethod, power_tx};
pub use path::PathError;
use rpc::{Rpc, RpcError};
pub use trialnet_model::custom::Dialect;
use trialnet_model::link::LinkId;
use trialnet_model::membership::PowerChange;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{
    Addresses, Component, File, Job, JobOutput, NodeAddresses, NodeSpec, Placement, Port, Program,
};
use trialnet_model::upgrade::Proposal;
use trialnet_model::{ChainKind, Load, Ms, Network, Node, NodeName, Plan, Role, Start, Version};
pub use tx::{SENDERS, load_tx, tx_bytes, tx_hash};

/// Name of the port that the observer polls.
pub const RPC: &str = "rpc";
/// Name of the port that peer links connect to.
pub const P2P: &str = "p2p";

/// Returns the adapter for a chain.
#[must_use]
pub fn adapter(kind: ChainKind) -> &'static dyn ChainAdapter {
    match kind {
        ChainKind::Devnode => &devnode::Devnode,
        ChainKind::Cometbft => &cometbft::Cometbft,
        ChainKind::Ethereum => &ethereum::Ethereum,
        ChainKind::CosmosSdk => &cosmos::CosmosSdk,
        ChainKind::Custom => &custom::Custom,
    }
}

/// The future result of an RPC call to a node.
pub type RpcFuture<'a, T> = BoxFuture<'a, Result<T, RpcError>>;

/// The chain-specific behavior that trialnet needs to run a network.
pub trait ChainAdapter: Send + Sync {
    /// Returns the chain's name as written in scenarios.
    fn name(&self) -> &'static str;

    /// Returns the consensus model, unless the scenario sets one.
    fn engine(&self) -> ConsensusModel;

    /// Returns the RPC dialect of the network's nodes.
    fn dialect(&self, network: &Network) -> Dialect;

    /// Returns the version to use if the scenario names none.
    fn default_version(&self) -> &'static str;

    /// Returns the built-in defaults for a version, or `None` if the version is unknown and the scenario must define
    /// it.
    fn version(&self, name: &str) -> Option<Version>;

    /// Returns the patterns that [`ChainAdapter::version`] accepts, for display. `*` matches any number.
    fn versions(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the block time to use if the scenario sets none.
    fn default_block_time(&self) -> Ms;

    /// Returns the granularity of the block time, which must be a multiple of this value.
    fn block_time_step(&self) -> Ms {
        Ms(1)
    }

    /// Validates one configuration key and its value, as far as the adapter knows them.
    ///
    /// # Errors
    /// If the key or the value is invalid.
    fn check_config(&self, version: &str, key: &str, value: &serde_json::Value) -> Result<(), ConfigProblem>;

    /// Checks that the network's configuration is consistent once a node's overrides (`own`) are applied.
    ///
    /// # Errors
    /// If keys conflict.
    fn check_combined_config(
        &self,
        _network: &Network,
        _own: &BTreeMap<String, serde_json::Value>,
    ) -> Result<(), ConfigProblem> {
        Ok(())
    }

    /// Returns an error for each key, of the network or of a node's `own`, that is a path which cannot be applied to
    /// its document. A path into a part that only a setup job produces is checked when the network is rendered.
    fn check_paths(&self, _plan: &Plan, _own: &BTreeMap<String, serde_json::Value>) -> Vec<PathError> {
        Vec::new()
    }

    /// The height of the first block of a network that trialnet creates; `None` if the adapter cannot know it.
    fn initial_height(&self, _network: &Network) -> Option<u64> {
        Some(1)
    }

    /// Returns whether a configuration key is network-wide, like those of a shared genesis. Nodes cannot override such
    /// a key.
    fn is_shared(&self, _key: &str) -> bool {
        false
    }

    /// Describes the genesis settings that an upgrade can change, as rendered in a node's files. Returns `None` if
    /// nodes of this chain do not report them.
    fn configured_genesis(&self, _spec: &NodeSpec) -> Option<String> {
        None
    }

    /// Describes the genesis settings that a running node reports. The text equals [`ChainAdapter::configured_genesis`]
    /// if the node uses those files.
    ///
    /// # Errors
    /// If the node does not respond or refuses the request. Always fails on chains whose nodes do not report their
    /// genesis.
    fn reported_genesis<'a>(&'a self, _rpc: &'a Rpc) -> RpcFuture<'a, String> {
        let message = "nodes of this chain do not report their genesis".to_owned();
        Box::pin(async { Err(RpcError::Refused { code: 0, message }) })
    }

    /// Returns whether the application can run as a separate process (`[network.app]`).
    fn supports_external_app(&self) -> bool {
        false
    }

    /// Returns whether the chain's binary can generate a validator key on the node itself (`keys = "in-place"`).
    fn can_generate_keys(&self) -> bool {
        false
    }

    /// Returns the links as (dialer, listener) pairs of indices into `nodes`.
    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)>;

    /// Returns a node's ports. The observer polls `rpc`, and peer links connect to `p2p`.
    fn ports(&self, network: &Network) -> Vec<Port>;

    /// Returns how the validator set is changed at runtime, or `None` if trialnet cannot change it.
    fn membership_method(&self) -> Option<MembershipMethod> {
        None
    }

    /// Returns whether the chain jails validators that double-sign or miss too many blocks.
    fn has_jailing(&self) -> bool {
        false
    }

    /// Returns whether downtime jailing happens soon enough for a scenario to wait for it.
    fn has_fast_jailing(&self, _network: &Network) -> bool {
        false
    }

    /// Returns the configuration key that makes a node exit with code 0 at a given height, if the chain has one.
    fn halt_key(&self) -> Option<&'static str> {
        None
    }

    /// Returns the function that configures a node for state sync, or `None` if nodes of this chain must fetch every
    /// block.
    fn state_sync(&self) -> Option<StateSync> {
        None
    }

    /// Returns the files, relative to the node's home, that record what a validator has signed. `None` means that this
    /// state cannot be separated from the node's other data, so a validator restored from older data may double-sign.
    fn signing_state_files(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// Returns the files that must move with a consensus key to another node, or `None` if moving the key could cause
    /// double-signing.
    fn files_moved_with_key(&self) -> Option<&'static [&'static str]> {
        self.signing_state_files()
    }

    /// Returns the interface for voting on upgrade plans, or `None` if the chain has no governance.
    fn governance(&self) -> Option<&dyn Governance> {
        None
    }

    /// Returns whether a node that reports this version can return the sum of all balances, or `None` if the chain has
    /// no token.
    fn reports_balances(&self, _version: &str) -> Option<bool> {
        None
    }

    /// Returns the substrings that mark a fatal error in a node's log.
    fn fatal_log_patterns(&self) -> &'static [&'static str] {
        &[]
    }

    /// Returns the consensus key derived from the seed for a node, or `None` if the scenario supplies the keys.
    fn key(&self, seed: u64, node: &str) -> Option<ValidatorKey> {
        Some(keys::ed25519(seed, node))
    }

    /// Encodes the `tx` step `id` that carries a text. The default is the raw text, as CometBFT's kvstore applications
    /// and the devnode expect.
    fn text_tx(&self, _plan: &Plan, _id: &str, text: &str) -> Vec<u8> {
        text.as_bytes().to_vec()
    }

    /// Encodes the `tx` step `id` that deploys the code `data`, or calls the contract deployed by the step `of` with
    /// `data` as input. `data` is hex. Returns `None` if the chain has no contracts.
    fn contract_tx(&self, _plan: &Plan, _id: &str, _of: Option<&str>, _data: &str) -> Option<Vec<u8>> {
        None
    }

    /// Encodes the transaction of the step `id` that changes a validator's voting power, in the format of the receiving
    /// node's version.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, _version: &str) -> Vec<u8> {
        membership::kvstore_tx("val=ed25519!", plan, id, change, key)
    }

    /// Sends the `n`th transaction of a load and returns its hash.
    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, n: u64) -> RpcFuture<'a, String> {
        Box::pin(async move { rpc.send_tx(&load_tx(plan.seed, &load.id, n, load.size)).await })
    }

    /// Queries a node for the sum of all balances and the supply after the block at `height`.
    fn balances<'a>(&'a self, _plan: &'a Plan, _rpc: &'a Rpc, _height: u64) -> RpcFuture<'a, Balances> {
        let message = "this chain has no token".to_owned();
        Box::pin(async { Err(RpcError::Refused { code: 0, message }) })
    }

    /// Returns the names of a node's volumes.
    fn volumes(&self, network: &Network) -> Vec<String>;

    /// Returns the names of a node's components, in start order.
    fn components(&self, network: &Network) -> Vec<&'static str>;

    /// Returns defaults for (`max_stall`, `max_lag`) that hold even with as many nodes down as the network tolerates.
    fn default_invariants(&self, network: &Network) -> (Ms, u64);

    /// Returns the binaries that a node runs, each with a display name such as `version 0.38.17`.
    ///
    /// # Errors
    /// If the plan names no binary or image for the node's version.
    fn programs(&self, _plan: &Plan, _node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(Vec::new())
    }

    /// Returns the prefixes of environment variables that override a node's flags and files. `binary` is the file name
    /// of the node's binary.
    fn overriding_env(&self, _binary: &str) -> Vec<String> {
        Vec::new()
    }

    /// Returns the setup jobs that must run before rendering. The jobs of one node run in order, and those of different
    /// nodes run concurrently.
    ///
    /// # Errors
    /// If a job cannot be built from the plan.
    fn prepare(&self, plan: &Plan, addresses: &Addresses) -> Result<Vec<Job>, ChainError>;

    /// Returns placeholder output for the setup jobs, so that a plan can be rendered without running them.
    fn placeholder_outputs(&self, _plan: &Plan) -> BTreeMap<String, JobOutput> {
        BTreeMap::new()
    }

    /// Renders the nodes of a plan. `outputs` holds the output of the [`ChainAdapter::prepare`] jobs, keyed by job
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
}

/// On-chain voting on upgrade plans. Requests fail in the same ways as [`Rpc::send_tx`] and [`Rpc::query`].
pub trait Governance: Send + Sync {
    /// Returns the length of the voting period.
    fn voting_period(&self, network: &Network) -> Ms;

    /// Submits the upgrade proposal of a step.
    fn propose<'a>(&'a self, plan: &'a Plan, step: &'a str, proposal: &'a Proposal, rpc: &'a Rpc) -> RpcFuture<'a, ()>;

    /// Casts every operator's vote in favor of a step's proposal.
    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, ()>;

    /// Queries a node for the status of a step's proposal. A node that does not know the proposal yet refuses the
    /// request.
    fn proposal_status<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, ProposalStatus>;
}

/// The status of a governance proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalStatus {
    /// The proposal is in its voting period.
    Open,
    /// The proposal passed.
    Passed,
    /// The proposal did not pass, for the given reason.
    Failed(&'static str),
}

/// A function that returns the configuration keys that make a node use state sync.
pub type StateSync = fn(&TrustOptions) -> BTreeMap<String, serde_json::Value>;

/// The trusted block and RPC servers from which a node state-syncs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustOptions {
    /// A height that the network has already committed.
    pub height: u64,
    /// The hash of the block at `height`, in hex.
    pub hash: String,
    /// The RPC addresses (`host:port`) of other nodes, used to verify snapshots.
    pub servers: Vec<String>,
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
pub(crate) const HOME: &str = "home";

/// Returns CometBFT's default P2P and RPC ports.
pub(crate) fn comet_ports() -> Vec<Port> {
    port_list([(P2P, 26656), (RPC, 26657)])
}

/// Builds a port list from (name, number) pairs.
fn port_list<const N: usize>(ports: [(&'static str, u16); N]) -> Vec<Port> {
    ports.map(|(name, number)| Port::new(name, number)).into()
}

/// Builds the spec of a node that has one component, named `chain`, with all ports and the home volume only.
pub(crate) fn single_component_spec(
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
/// is the binary's name in an image. `install_hint` has the placeholders `{version}` and `{binary}`.
pub(crate) fn resolve_program(
    adapter: &dyn ChainAdapter,
    plan: &Plan,
    node: &Node,
    default_name: &str,
    install_hint: &str,
) -> Result<Program, ChainError> {
    let name = &node.version;
    let own = adapter.version(name);
    let hint = own.is_some().then(|| install_hint.replace("{version}", name));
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
        unset_env: adapter.overriding_env(program.rsplit('/').next().unwrap_or(&program)),
        program,
        hint,
        table: version_table(name),
    })
}

/// Formats the name of a version's scenario table for messages.
fn version_table(version: &str) -> String {
    format!("`[versions.\"{version}\"]`")
}

/// Labels a node's main binary with its version, for [`ChainAdapter::programs`].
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
pub(crate) fn addresses_of<'a>(addresses: &'a Addresses, node: &Node) -> Result<&'a NodeAddresses, ChainError> {
    addresses.nodes.get(&node.name).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: "no addresses were reserved for it".into(),
    })
}

/// Returns the listen address of one of a node's ports.
pub(crate) fn listen_address(node: &Node, reserved: &NodeAddresses, port: &str) -> Result<SocketAddr, ChainError> {
    let number = reserved.ports.get(port).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: format!("no port `{port}` was reserved for it"),
    })?;
    Ok(SocketAddr::new(reserved.ip, *number))
}

/// Returns a node's home directory as its process sees it.
pub(crate) fn home(node: &Node, reserved: &NodeAddresses) -> Result<String, ChainError> {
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
pub(crate) fn dialed_peers<'a>(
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
