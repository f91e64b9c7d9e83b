//! Chain adapters: what a node is made of, which dialect it speaks, which arithmetic its consensus follows.
//!
//! An adapter never knows where a node runs.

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
pub use membership::{ChangedBy, power_tx};
pub use path::PathError;
use rpc::{Rpc, RpcError};
pub use trialnet_model::custom::Dialect;
use trialnet_model::link::LinkId;
use trialnet_model::membership::PowerChange;
use trialnet_model::quorum::Engine;
use trialnet_model::spec::{Addresses, Component, File, Job, JobOutput, NodeAddresses, NodeSpec, Place, Port, Program};
use trialnet_model::upgrade::Proposal;
use trialnet_model::{ChainKind, Load, Ms, Network, Node, NodeName, Plan, Role, Start, Version};
pub use tx::{SENDERS, load_tx, tx_bytes, tx_hash};

/// The port that the observer talks to.
pub const RPC: &str = "rpc";
/// The port where links lead.
pub const P2P: &str = "p2p";

/// The adapter of a chain.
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

/// What a node answers.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, RpcError>>;

/// What trialnet knows of a chain.
pub trait ChainAdapter: Send + Sync {
    /// The word of the scenario language.
    fn name(&self) -> &'static str;

    /// Which arithmetic its consensus follows, where the file has no say in it.
    fn engine(&self) -> Engine;

    /// How the nodes of a network are talked to.
    fn dialect(&self, network: &Network) -> Dialect;

    /// The version taken when the file names none.
    fn default_version(&self) -> &'static str;

    /// What a version is when the file does not say; `None`: this chain has no such version, or the file has to say it.
    fn version(&self, name: &str) -> Option<Version>;

    /// Which names [`ChainAdapter::version`] takes, for people; `*` stands for any number.
    fn versions(&self) -> &'static [&'static str] {
        &[]
    }

    /// The block interval asked for when the file says none.
    fn default_block_time(&self) -> Ms;

    /// The interval between blocks is a multiple of this.
    fn block_step(&self) -> Ms {
        Ms(1)
    }

    /// Checks configuration keys and values as far as they are known.
    ///
    /// # Errors
    /// A message for each key that is wrong, by key, with what would be right.
    fn check_config(&self, version: &str, key: &str, value: &serde_json::Value) -> Result<(), ConfigProblem>;

    /// Checks that the keys of the network, and a node's `own` over them, go together.
    ///
    /// # Errors
    /// Why they do not.
    fn check_together(
        &self,
        _network: &Network,
        _own: &BTreeMap<String, serde_json::Value>,
    ) -> Result<(), ConfigProblem> {
        Ok(())
    }

    /// Returns an error for each key, of the network or of a node's `own`, that is a path which cannot be applied to its
    /// document. A path into a part that only a setup job produces is checked when the network is rendered.
    fn check_paths(&self, _plan: &Plan, _own: &BTreeMap<String, serde_json::Value>) -> Vec<PathError> {
        Vec::new()
    }

    /// The height of the first block of a network that trialnet creates; `None` if the adapter cannot know it.
    fn initial_height(&self, _network: &Network) -> Option<u64> {
        Some(1)
    }

    /// Whether a configuration key is the network's alone, as those of a genesis that all nodes share: no node can have a value of its own.
    fn is_shared(&self, _key: &str) -> bool {
        false
    }

    /// What an upgrade can change of the genesis, as the files of a node have it, in words; `None`: nothing that its nodes tell.
    fn genesis_given(&self, _spec: &NodeSpec) -> Option<String> {
        None
    }

    /// The same as a running node tells it: the same words if it runs by those files.
    ///
    /// # Errors
    /// The node does not answer, or refuses, as all do of a chain that tells none.
    fn genesis_told<'a>(&'a self, _rpc: &'a Rpc) -> Answer<'a, String> {
        let words = "nodes of this chain do not tell their genesis".to_owned();
        Box::pin(async { Err(RpcError::Refused { code: 0, words }) })
    }

    /// Whether its application may be a program of its own, beside the chain's (`[network.app]`).
    fn takes_app(&self) -> bool {
        false
    }

    /// Whether its program can make a validator's key where the node runs (`keys = "in-place"`).
    fn makes_keys(&self) -> bool {
        false
    }

    /// Who dials whom, as pairs of indices into the nodes.
    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)>;

    /// The ports of a node. The one named `rpc` is what the observer talks to; the one named `p2p` is where links lead.
    fn ports(&self, network: &Network) -> Vec<Port>;

    /// How its validators are changed while it runs; `None`: trialnet knows no way.
    fn changes_validators(&self) -> Option<ChangedBy> {
        None
    }

    /// Whether the chain takes the power of validators by itself: of those that sign twice, or too few blocks.
    fn jails(&self) -> bool {
        false
    }

    /// Whether it does so with those that sign too few blocks soon enough to be waited for.
    fn jails_soon(&self, _network: &Network) -> bool {
        false
    }

    /// The configuration key by which a node ends by itself, with the exit code 0, when it has the block of a height; `None`: there is none.
    fn halt_key(&self) -> Option<&'static str> {
        None
    }

    /// What has to be said to a node so that it begins with the application's state of a late height; `None`: nodes of this chain fetch every block.
    fn state_sync(&self) -> Option<StateSync> {
        None
    }

    /// The files below a node's home in which it remembers what it has signed; `None`: that cannot be told from its other data, so that a validator with
    /// older data may sign twice.
    fn signed(&self) -> Option<&'static [&'static str]> {
        None
    }

    /// The files that go with a consensus key to another node; `None`: it could sign twice there.
    fn moves_with_key(&self) -> Option<&'static [&'static str]> {
        self.signed()
    }

    /// How its validators decide on upgrade plans; `None`: they do not.
    fn governance(&self) -> Option<&dyn Governance> {
        None
    }

    /// Whether a program that calls itself this version says what all accounts hold together; `None`: there is no money on this chain.
    fn tells_balances(&self, _version: &str) -> Option<bool> {
        None
    }

    /// Texts in a node's log by which its program says that it is broken.
    fn alarms(&self) -> &'static [&'static str] {
        &[]
    }

    /// The consensus key that a node has from the seed; `None`: whatever it has, the file gave it.
    fn key(&self, seed: u64, node: &str) -> Option<ValidatorKey> {
        Some(keys::ed25519(seed, node))
    }

    /// The bytes of the `tx` step `id` that carries a text: by itself, as the kvstore applications of CometBFT and the devnode read it.
    fn text_tx(&self, _plan: &Plan, _id: &str, text: &str) -> Vec<u8> {
        text.as_bytes().to_vec()
    }

    /// The bytes of the `tx` step `id` that makes a contract of the code `data`, or hands `data` over to the one that the step `of` has made; both in hexadecimal.
    /// `None`: there are no contracts on this chain.
    fn contract_tx(&self, _plan: &Plan, _id: &str, _of: Option<&str>, _data: &str) -> Option<Vec<u8>> {
        None
    }

    /// The transaction by which the step `id` gives the key of a node another power, as the application of the version reads it that the receiving node runs.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, _version: &str) -> Vec<u8> {
        membership::kvstore_tx("val=ed25519!", plan, id, change, key)
    }

    /// Sends the `n`th transaction of a load; its hash.
    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, n: u64) -> Answer<'a, String> {
        Box::pin(async move { rpc.send_tx(&load_tx(plan.seed, &load.id, n, load.size)).await })
    }

    /// What a node says of all balances after the block of this height.
    fn balances<'a>(&'a self, _plan: &'a Plan, _rpc: &'a Rpc, _height: u64) -> Answer<'a, Balances> {
        let words = "this chain has no money".to_owned();
        Box::pin(async { Err(RpcError::Refused { code: 0, words }) })
    }

    /// The volumes of a node by name.
    fn volumes(&self, network: &Network) -> Vec<String>;

    /// The names of a node's components, in the order in which they start.
    fn components(&self, network: &Network) -> Vec<&'static str>;

    /// Safe defaults of the invariants for this network, with as many nodes down as it stands: (max_stall, max_lag).
    fn default_invariants(&self, network: &Network) -> (Ms, u64);

    /// The programs that a node of this version runs, each with its name for people, for example `version 0.38.17`.
    ///
    /// # Errors
    /// The plan names no binary or image for the version.
    fn programs(&self, _plan: &Plan, _node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(Vec::new())
    }

    /// Prefixes of the environment variables that override the flags and files of a node. `binary` is the file name of
    /// its program.
    fn overriding_env(&self, _binary: &str) -> Vec<String> {
        Vec::new()
    }

    /// What has to run before the nodes can be rendered: those of one node in their order, those of different nodes side by side.
    ///
    /// # Errors
    /// What cannot be prepared, in words.
    fn prepare(&self, plan: &Plan, addresses: &Addresses) -> Result<Vec<Job>, ChainError>;

    /// What these jobs would print, as far as a plan can be shown without running them.
    fn stand_ins(&self, _plan: &Plan) -> BTreeMap<String, JobOutput> {
        BTreeMap::new()
    }

    /// The nodes of a plan; `outputs` is what the jobs of [`ChainAdapter::prepare`] printed, by their names. Deterministic: the same plan,
    /// addresses and outputs give the same bytes (keys come from the seed).
    ///
    /// # Errors
    /// What cannot be rendered, in words.
    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError>;
}

/// How the validators of a chain decide on upgrade plans. What it asks a node may fail as [`Rpc::send_tx`] and [`Rpc::query`] do.
pub trait Governance: Send + Sync {
    /// For how long is voted.
    fn voting(&self, network: &Network) -> Ms;

    /// Proposes the plan of a step.
    fn propose<'a>(&'a self, plan: &'a Plan, step: &'a str, proposal: &'a Proposal, rpc: &'a Rpc) -> Answer<'a, ()>;

    /// Has all operators vote for the proposal of a step.
    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> Answer<'a, ()>;

    /// What has become of the proposal of a step, as a node has it; one that does not know it yet refuses.
    fn stage<'a>(&'a self, plan: &'a Plan, step: &'a str, rpc: &'a Rpc) -> Answer<'a, Stage>;
}

/// What has become of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It is voted on.
    Open,
    /// It counts.
    Passed,
    /// It does not, and why, in words.
    Lost(&'static str),
}

/// The configuration keys of a node that begins with the application's state of a late height.
pub type StateSync = fn(&Trusted) -> BTreeMap<String, serde_json::Value>;

/// What a node believes that comes to a network which has been running for long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trusted {
    /// A height that the network has passed.
    pub height: u64,
    /// The hash of its block, in hex.
    pub hash: String,
    /// Where others answer RPC, as `host:port`; by them it checks what it is offered.
    pub servers: Vec<String>,
}

/// What an adapter made of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rendered {
    /// One for each node of the plan, in its order.
    pub nodes: Vec<NodeSpec>,
    /// The consensus keys that do not come from the seed.
    pub keys: ForeignKeys,
    /// What has to be said to a node at the port `p2p` before it answers; whoever is not here speaks first.
    pub knocks: Knocks,
}

/// What has to be said to nodes before they answer.
pub type Knocks = BTreeMap<NodeName, Vec<u8>>;

/// Consensus keys that do not come from the seed, by node.
pub type ForeignKeys = BTreeMap<NodeName, ValidatorKey>;

/// A configuration key or value that the chain would not take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// What is wrong.
    pub message: String,
    /// What would be right.
    pub help: Option<String>,
    /// Whether the key (rather than its value) is what is wrong.
    pub key: bool,
}

/// A plan that cannot be rendered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("render {what}: {why}")]
pub struct ChainError {
    /// What.
    pub what: String,
    /// Why not.
    pub why: String,
}

impl From<PathError> for ChainError {
    fn from(error: PathError) -> Self {
        Self {
            what: "the configuration".into(),
            why: error.to_string(),
        }
    }
}

/// The chain id of a run: the scenario's name and the seed, at most 50 characters (CometBFT's limit), so that nodes of two runs never
/// take one another for peers.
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

/// The time in every genesis: fixed, so that rendering is deterministic, and long past, since nodes sleep until a genesis that is still
/// to come. Only the first block carries it; from the second on blocks have the time of their votes.
pub(crate) const GENESIS_TIME: &str = "2025-01-01T00:00:00Z";

/// The volume that holds a node's home; every node has this one.
pub(crate) const HOME: &str = "home";

/// The ports of a node that speaks CometBFT's RPC, with CometBFT's numbers.
pub(crate) fn comet_ports() -> Vec<Port> {
    port_list([(P2P, 26656), (RPC, 26657)])
}

/// Ports by their names.
fn port_list<const N: usize>(ports: [(&'static str, u16); N]) -> Vec<Port> {
    ports.map(|(name, number)| Port::new(name, number)).into()
}

/// A node of one component that is named like its chain and has all ports, with its home as the only volume.
pub(crate) fn single(node: &Node, chain: &str, program: Program, args: Vec<String>, files: Vec<File>) -> NodeSpec {
    NodeSpec {
        name: node.name.clone(),
        place: Place::default(),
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

/// The program of a node's version: what the plan says of it, else what the chain knows. `usual` is its name in an image, `get` how to get it, where `{version}`
/// and `{binary}` stand for those.
pub(crate) fn program_of(
    adapter: &dyn ChainAdapter,
    plan: &Plan,
    node: &Node,
    usual: &str,
    get: &str,
) -> Result<Program, ChainError> {
    let name = &node.version;
    let own = adapter.version(name);
    let hint = own.is_some().then(|| get.replace("{version}", name));
    let known = own.unwrap_or_default();
    let given = plan.versions.get(name).cloned().unwrap_or_default();
    // What the plan leaves out of a version that it has was left out on purpose.
    let stated = plan.versions.contains_key(name);
    let binary = given.binary.or(known.binary.filter(|_| !stated));
    let image = given.image.or(known.image.filter(|_| !stated));
    if binary.is_none() && image.is_none() {
        return Err(ChainError {
            what: node.name.clone(),
            why: format!(
                "nothing says which program version {name} is; say `[versions.\"{name}\"] binary = \"/path/to/it\"`"
            ),
        });
    }
    let own = format!("`[versions.\"{name}\"] binary = \"/path/to/it\"` in the scenario names another program");
    let hint = match hint {
        Some(get) => format!(
            "{}. Or: {own}",
            get.replace("{binary}", binary.as_deref().unwrap_or(usual))
        ),
        None => own,
    };
    let program = given.program.unwrap_or_else(|| usual.into());
    Ok(Program::Chain {
        binary,
        image,
        unset_env: adapter.overriding_env(program.rsplit('/').next().unwrap_or(&program)),
        program,
        hint,
        table: version_table(name),
    })
}

/// The table of a version in the scenario, as messages write it.
fn version_table(version: &str) -> String {
    format!("`[versions.\"{version}\"]`")
}

/// A node's own program as an entry of [`ChainAdapter::programs`].
fn named_by_version(node: &Node, program: Program) -> (String, Program) {
    (format!("version {}", node.version), program)
}

/// Puts a value at `section.key` (or deeper) of a TOML document. Only for keys that an adapter knows; a path from a
/// scenario goes through [`path::entry`].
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

/// A JSON file as people read it.
pub(crate) fn json_file(value: &serde_json::Value) -> Vec<u8> {
    format!("{value:#}\n").into_bytes()
}

/// The validators of the genesis.
pub(crate) fn genesis_validators(plan: &Plan) -> impl Iterator<Item = &Node> {
    let validator = |node: &&Node| node.role == Role::Validator && node.power > 0;
    plan.network.nodes.iter().filter(validator)
}

/// What was reserved for a node.
pub(crate) fn addresses_of<'a>(addresses: &'a Addresses, node: &Node) -> Result<&'a NodeAddresses, ChainError> {
    addresses.nodes.get(&node.name).ok_or_else(|| ChainError {
        what: node.name.clone(),
        why: "no addresses were reserved for it".into(),
    })
}

/// Where a node listens at one of its ports.
pub(crate) fn listen(node: &Node, reserved: &NodeAddresses, port: &str) -> Result<SocketAddr, ChainError> {
    let number = reserved.ports.get(port).ok_or_else(|| ChainError {
        what: node.name.clone(),
        why: format!("no port `{port}` was reserved for it"),
    })?;
    Ok(SocketAddr::new(reserved.ip, *number))
}

/// Where a node's home is, as its process sees it.
pub(crate) fn home(node: &Node, reserved: &NodeAddresses) -> Result<String, ChainError> {
    let path = reserved.volumes.get(HOME).ok_or_else(|| ChainError {
        what: node.name.clone(),
        why: format!("no volume `{HOME}` was reserved for it"),
    })?;
    path.to_str().map(str::to_owned).ok_or_else(|| ChainError {
        what: node.name.clone(),
        why: format!("its home {} is no text", path.display()),
    })
}

/// The nodes that `index` dials, each with the address of the link to it.
pub(crate) fn dialled<'a>(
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
            what: from.name.clone(),
            why: format!("no address was reserved for its link to {}", link.to),
        })?;
        peers.push((&nodes[*to], *address));
    }
    Ok(peers)
}

/// How many validators may be down while the network has to go on: the most nodes, the weakest first, with less than a third of the
/// power.
pub(crate) fn tolerated(network: &Network) -> u64 {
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

/// The lag that needs no explanation: three blocks, and what the chain makes in two seconds (samples of two nodes are up to a second
/// apart, and a busy machine adds to that).
pub(crate) fn default_lag(block_time: Ms) -> u64 {
    3 + 2_000_u64.div_ceil(block_time.0.max(1))
}

#[cfg(test)]
mod tests;
