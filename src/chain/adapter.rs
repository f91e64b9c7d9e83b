//! The trait that every chain implements.

pub(crate) mod capabilities;
pub(crate) mod info;
pub(crate) mod layout;

use std::collections::BTreeMap;
use std::fmt;

use trialnet_model::definition::Definition;
use trialnet_model::definition::query::Queries;
use trialnet_model::definition::spec::{Addresses, JobOutput};
use trialnet_model::{Ms, Network, Node, Plan, Role, Version};
use trialnet_rpc::{ClientFactory, Connection, NodeClient, Rpc, RpcFuture};

use crate::adapter::capabilities::{Accounts, ChainCapabilities, Configuration};
use crate::adapter::info::ChainInfo;
use crate::config::ConfigProblem;
use crate::error::ChainError;
use crate::keys::ExternalKeys;
use crate::topology;
use crate::workload::Workload;

/// The output of the finished setup jobs, by name: `JOB`, or `JOB/NODE` if the job ran for each node.
pub type JobOutputs = BTreeMap<String, JobOutput>;

/// A chain: how its nodes are configured, started and queried. Add an implementation to the `Registry` to use it in
/// scenarios.
pub trait Chain: Send + Sync {
    /// Returns the chain's name and constants.
    fn info(&self) -> &ChainInfo;

    /// Returns the built-in binary and image for a version, or `None` if the scenario must define the version.
    fn version(&self, name: &str) -> Option<Version>;

    /// Returns the components, ports, setup jobs and file templates of the network's nodes. Peers connect to the port
    /// [`P2P`](crate::P2P). The default is [`Network::stored_definition`]: the chain's definition file, with the
    /// changes of any definition that extends it. Start from that to add what depends on the network.
    ///
    /// If the definition names no `genesis` file, the chain's [`Configuration`] receives a scenario's `genesis`.
    fn definition(&self, network: &Network) -> Definition {
        network.stored_definition().cloned().unwrap_or_default()
    }

    /// Computes further variables that depend only on the plan, as a JSON object. Unlike those of [`Self::variables`],
    /// every template can use them, including those of setup jobs.
    fn plan_variables(&self, _plan: &Plan) -> serde_json::Value {
        serde_json::Value::Null
    }

    /// Returns the configuration keys that follow from the output of the setup jobs, such as an address prefix. The
    /// engine calls it once, and sets them in the network's `config` for everything that follows: the nodes' files, the
    /// steps and the templates. A value that the scenario sets must be returned unchanged.
    ///
    /// # Errors
    /// If an output is unusable, or shows that a key of the scenario would have no effect.
    fn detect(&self, _plan: &Plan, _outputs: &JobOutputs) -> Result<BTreeMap<String, serde_json::Value>, ChainError> {
        Ok(BTreeMap::new())
    }

    /// Asks a node of a new chain, at its first block, whether a key that [`Self::detect`] could only infer is right.
    /// Returns the problem with that key, if any.
    fn check_detected<'a>(&'a self, _plan: &'a Plan, _rpc: &'a Rpc) -> RpcFuture<'a, Option<ConfigProblem>> {
        Box::pin(async { Ok(None) })
    }

    /// Computes further variables for the templates of the definition's components and files, after its jobs have run.
    /// Equal arguments must give equal values, so derive keys from [`Plan::key_seed`]. If no job was run, as in
    /// `trialnet render`, each output is [`PLACEHOLDER`](trialnet_template::PLACEHOLDER).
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
        topology::pairs(nodes)
            .into_iter()
            .flat_map(|(one, other)| [(one, other), (other, one)])
            .collect()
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

    /// Returns the kind of checked load that `network` supports; `None` if its state cannot be read back.
    fn workload(&self, _network: &Network) -> Option<Workload> {
        None
    }

    /// Returns the accounts that the genesis of `network` funds. The default is [`ChainCapabilities::accounts`];
    /// override it if they depend on the network's definition.
    fn accounts(&self, _network: &Network) -> Option<&'static dyn Accounts> {
        self.capabilities().accounts
    }

    /// Returns the chain's optional capabilities. The default has none.
    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities::default()
    }
}

impl fmt::Debug for dyn Chain + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.info().name)
    }
}

/// Returns the factory that calls [`Chain::client`].
#[must_use]
pub fn client_factory(chain: &'static dyn Chain, queries: Option<Queries>) -> ClientFactory {
    ClientFactory::new(move |connection| chain.client(connection, queries.as_ref()))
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
    /// Sentences for the user that name the settings of their own files which trialnet has overridden.
    pub notices: Vec<String>,
}

/// Returns [`Chain::default_invariants`] for a Tendermint-style chain. `failed_round_ms` maps a round number to the
/// milliseconds that the round takes if its proposer is down.
///
/// Each validator that is down can make one consensus round fail. The calculation assumes as many failed rounds as the
/// network tolerates validators down, but at most five. `max_stall` is twice the duration of these rounds, plus three
/// block times, plus five seconds for a busy host.
pub fn bft_invariants(network: &Network, failed_round_ms: impl Fn(u64) -> u64) -> (Ms, u64) {
    let validators = network
        .nodes
        .iter()
        .filter(|node| node.role == Role::Validator && node.power > 0);
    let mut powers: Vec<u128> = validators.map(|node| node.power.into()).collect();
    powers.sort_unstable();
    let total: u128 = powers.iter().sum();
    // The chain makes progress while the validators that are down hold less than a third of the voting power.
    let rounds = (1..=powers.len().min(5))
        .take_while(|count| 3 * powers[..*count].iter().sum::<u128>() < total)
        .count();
    let dead: u64 = (0..rounds as u64).map(failed_round_ms).sum();
    let block = network.block_time;
    (Ms(2 * dead + 3 * block.0 + 5_000), default_lag(block))
}

/// Returns the default `max_lag`: three blocks, plus the number of blocks produced in two seconds. The extra blocks
/// allow for two nodes being polled a second apart, or more on a busy host.
fn default_lag(block_time: Ms) -> u64 {
    3 + 2_000_u64.div_ceil(block_time.0.max(1))
}
