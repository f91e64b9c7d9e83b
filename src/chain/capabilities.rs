//! The optional parts of a chain. Validation rejects a scenario that needs a capability which its chain lacks.

use std::collections::BTreeMap;

use trialnet_model::spec::{Addresses, Job, JobOutput, NodeSpec};
use trialnet_model::upgrade::Proposal;
use trialnet_model::{Load, Ms, Network, Plan};

use crate::rpc::Rpc;
use crate::{ChainError, ConfigProblem, MembershipMethod, PathError, RpcFuture, ValidatorKey};

/// The optional capabilities of a chain.
#[derive(Clone, Copy, Default)]
pub struct ChainCapabilities {
    /// Derives a node's consensus key from the seed and the node name.
    pub derive_key: Option<fn(u64, &str) -> ValidatorKey>,
    /// Jobs that must run before the nodes' files are generated, for example to create keys.
    pub setup: Option<&'static dyn SetupJobs>,
    /// Builds the transactions of `tx` and `load` steps.
    pub transactions: Option<&'static dyn Transactions>,
    /// Transactions that deploy and call contracts.
    pub contracts: Option<&'static dyn Contracts>,
    /// How the validator set can be changed while the chain runs.
    pub membership: Option<MembershipMethod>,
    /// Jailing of validators that double-sign or miss too many blocks.
    pub jailing: Option<&'static dyn Jailing>,
    /// Votes on upgrade plans.
    pub governance: Option<&'static dyn Governance>,
    /// Nodes that start from a snapshot instead of fetching every block.
    pub state_sync: Option<StateSync>,
    /// Queries the token balances and supply for `expect.balances`.
    pub balances: Option<&'static dyn BalanceQueries>,
    /// Checks that an upgraded node uses its new genesis settings.
    pub genesis_reports: Option<&'static dyn GenesisReports>,
}

/// The rules for the keys under `config`.
pub trait Configuration: Send + Sync {
    /// Validates one configuration key and its value, as far as the chain knows them.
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

    /// Returns an error for each dotted key, of the network or of a node's overrides (`own`), that does not fit the
    /// file that it addresses. Keys into the output of a setup job are checked later, when the network is rendered.
    fn check_paths(&self, _plan: &Plan, _own: &BTreeMap<String, serde_json::Value>) -> Vec<PathError> {
        Vec::new()
    }

    /// The height of the first block of a network that trialnet creates; `None` if the chain cannot know it.
    fn initial_height(&self, _network: &Network) -> Option<u64> {
        Some(1)
    }

    /// Returns whether a configuration key is network-wide, like those of a shared genesis. Nodes cannot override such
    /// a key.
    fn is_shared(&self, _key: &str) -> bool {
        false
    }
}

/// The configuration of a chain without settings.
pub(crate) struct NoConfiguration;

impl Configuration for NoConfiguration {
    fn check_config(&self, _version: &str, key: &str, _value: &serde_json::Value) -> Result<(), ConfigProblem> {
        let message = format!("unknown key `{key}`: this chain has no settings");
        Err(ConfigProblem::of_key(message))
    }
}

/// Jobs whose output [`Chain::render`](crate::Chain::render) needs.
pub trait SetupJobs: Send + Sync {
    /// Returns the setup jobs that must run before rendering. The jobs of one node run in order, and those of different
    /// nodes run concurrently.
    ///
    /// # Errors
    /// If a job cannot be built from the plan.
    fn prepare(&self, plan: &Plan, addresses: &Addresses) -> Result<Vec<Job>, ChainError>;

    /// Returns placeholder output for the setup jobs, so that a plan can be rendered without running them.
    fn placeholder_outputs(&self, plan: &Plan) -> BTreeMap<String, JobOutput>;
}

/// The transactions of `tx` and `load` steps.
pub trait Transactions: Send + Sync {
    /// Encodes the transaction of the `tx` step `id`, with `text` as its payload.
    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8>;

    /// Sends the `n`th transaction of a load and returns its hash.
    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, n: u64) -> RpcFuture<'a, String>;
}

/// Transactions that deploy and call contracts.
pub trait Contracts: Send + Sync {
    /// Encodes the `tx` step `id` that deploys the code `data`, or calls the contract deployed by the step `of` with
    /// `data` as input. `data` is hex.
    fn contract_tx(&self, plan: &Plan, id: &str, of: Option<&str>, data: &str) -> Vec<u8>;
}

/// Automatic jailing of validators.
pub trait Jailing: Send + Sync {
    /// Returns whether downtime jailing happens soon enough for a scenario to wait for it.
    fn has_fast_jailing(&self, network: &Network) -> bool;
}

/// Queries of the balances and the supply of the chain's native token.
pub trait BalanceQueries: Send + Sync {
    /// Returns whether a node that reports this version can return the sum of all balances.
    fn reports_balances(&self, version: &str) -> bool;

    /// Queries a node for the sum of all balances and the supply after the block at `height`.
    fn balances<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc, height: u64) -> RpcFuture<'a, Balances>;
}

/// The token totals at one height, in the token's smallest unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balances {
    /// The sum of all account balances.
    pub sum: u128,
    /// The supply according to the chain's rules.
    pub supply: u128,
}

/// Descriptions of the genesis settings that an upgrade can change.
pub trait GenesisReports: Send + Sync {
    /// Describes the upgradable genesis settings in a node's rendered files; `None` if the files have none.
    fn configured_genesis(&self, spec: &NodeSpec) -> Option<String>;

    /// Describes the genesis settings that a running node reports, in the format of [`Self::configured_genesis`].
    fn reported_genesis<'a>(&'a self, rpc: &'a Rpc) -> RpcFuture<'a, String>;
}

/// On-chain voting on upgrade plans.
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
