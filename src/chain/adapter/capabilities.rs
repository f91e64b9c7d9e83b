//! The optional parts of a chain. Validation rejects a scenario that needs a capability which its chain lacks.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::SystemTime;

use trialnet_model::definition::spec::{JobOutput, NodeSpec};
use trialnet_model::definition::{Definition, Job};
use trialnet_model::plan::command::Exec;
use trialnet_model::plan::ibc::{ChannelEscrow, PacketState, Transfer};
use trialnet_model::plan::membership::PowerChange;
use trialnet_model::plan::upgrade::Proposal;
use trialnet_model::random::SeededRng;
use trialnet_model::record::Record;
use trialnet_model::record::release::ModuleSettings;
use trialnet_model::{KeySeed, Load, Ms, Network, NodeName, Plan};
use trialnet_rpc::{BatchFuture, Rpc, RpcError, RpcFuture};

use crate::adapter::JobOutputs;
use crate::config::ConfigProblem;
use crate::genesis::path::PathError;
use crate::keys::ValidatorKey;

/// The optional capabilities of a chain.
#[derive(Clone, Copy, Default)]
pub struct ChainCapabilities {
    /// Derives a node's consensus key from the seed and the node name.
    pub derive_key: Option<fn(KeySeed, &str) -> ValidatorKey>,
    /// Builds the transactions of `tx` and `load` steps.
    pub transactions: Option<&'static dyn Transactions>,
    /// Builds the transactions that deploy and call contracts.
    pub contracts: Option<&'static dyn Contracts>,
    /// Builds the transactions of `tx` steps that give their messages as JSON.
    pub messages: Option<&'static dyn Messages>,
    /// Generates random transactions, reads and node settings.
    pub inputs: Option<&'static dyn InputGenerator>,
    /// How the validator set can be changed while the chain runs.
    pub membership: Option<MembershipMethod>,
    /// Jailing of validators that double-sign or miss too many blocks.
    pub jailing: Option<&'static dyn Jailing>,
    /// Submits proposals to the chain and votes on them.
    pub governance: Option<&'static dyn Governance>,
    /// Configures a node to start from a state snapshot instead of fetching every block.
    pub state_sync: Option<StateSync>,
    /// Funds the scenario's `accounts` in the genesis.
    pub accounts: Option<&'static dyn Accounts>,
    /// Funds trialnet's accounts on a chain that was converted from another network's data.
    pub converted_accounts: Option<&'static dyn ConvertedAccounts>,
    /// Queries the token balances and supply for `expect.balances`.
    pub balances: Option<&'static dyn BalanceQueries>,
    /// Sends tokens to other networks, and follows the packets.
    pub ibc: Option<&'static dyn Ibc>,
    /// Reads a node's configured and active genesis settings, so that trialnet can check that an upgrade applied them.
    pub genesis_reports: Option<&'static dyn GenesisReports>,
}

/// The result of [`Configuration::read_home`].
#[derive(Clone, Debug, Default)]
pub struct ReadyMadeHome {
    /// The ID of the node's peer-to-peer key.
    pub peer_id: Option<String>,
    /// The node's public consensus key, in base64.
    pub consensus_key: Option<String>,
    /// The genesis of the node's chain.
    pub genesis: Option<trialnet_model::plan::data::ReadyMadeGenesis>,
    /// The block time, with the configuration keys that cause it. A scenario's `block_time` replaces both.
    pub timing: Option<(trialnet_model::Ms, BTreeMap<String, serde_json::Value>)>,
    /// The other configuration keys on which the plan depends.
    pub config: BTreeMap<String, serde_json::Value>,
}

/// When a validator proposes a block without transactions, from earliest to latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EmptyBlocks {
    /// After it has waited this long for a transaction.
    After(Ms),
    /// It waits for a transaction without a limit.
    Never,
}

impl EmptyBlocks {
    /// The validator does not wait for transactions.
    pub const ALWAYS: Self = Self::After(Ms(0));
}

/// The validation rules for the chain's own settings, which a scenario gives under `config`.
pub trait Configuration: Send + Sync {
    /// Validates one configuration key and its value for a node that runs `version`.
    ///
    /// # Errors
    /// If the key or the value is invalid.
    fn check_config(&self, version: &str, key: &str, value: &serde_json::Value) -> Result<(), ConfigProblem>;

    /// Returns the job in which a binary writes its default configuration, if [`Self::check_with_binary`] needs it for
    /// `key`. The job must be the same for all such keys.
    fn defaults_job(&self, _definition: &Definition, _key: &str) -> Option<Job> {
        None
    }

    /// Checks a key that [`Self::check_config`] has accepted against the `defaults` that a binary has written.
    ///
    /// # Errors
    /// If the binary lacks the key, or takes another type of value.
    fn check_with_binary(
        &self,
        _key: &str,
        _value: &serde_json::Value,
        _defaults: &JobOutput,
    ) -> Result<(), ConfigProblem> {
        Ok(())
    }

    /// Checks the name or the reported version of a version that nodes will run.
    ///
    /// # Errors
    /// The reason why no build of that version can run the chain, and what to use instead.
    fn check_version(&self, _version: &str) -> Result<(), &'static str> {
        Ok(())
    }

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

    /// Returns an error for each dotted key whose path is invalid in the file that it modifies, such as `genesis.json`.
    ///
    /// `own` holds a node's overrides of the network's keys. Paths into the output of a setup job are checked later,
    /// when the nodes' files are generated.
    fn check_paths(&self, _plan: &Plan, _own: &BTreeMap<String, serde_json::Value>) -> Vec<PathError> {
        Vec::new()
    }

    /// Returns the height of the network's first block, or `None` if it cannot be determined before the nodes start.
    fn initial_height(&self, _network: &Network) -> Option<u64> {
        Some(1)
    }

    /// Returns when each node of the plan would propose an empty block, in the order of the nodes.
    fn empty_blocks(&self, plan: &Plan) -> Vec<EmptyBlocks> {
        vec![EmptyBlocks::ALWAYS; plan.network.nodes.len()]
    }

    /// Returns whether nodes reach their external application through the Unix socket that trialnet provides.
    fn app_uses_socket(&self, _network: &Network) -> bool {
        true
    }

    /// Returns whether a configuration key is network-wide, like those of a shared genesis. Nodes cannot override such
    /// a key.
    fn is_shared(&self, _key: &str) -> bool {
        false
    }

    /// Returns whether a key shapes the genesis, so that a network that starts from a saved state cannot change it.
    fn is_in_genesis(&self, key: &str) -> bool {
        self.is_shared(key)
    }

    /// Checks a scenario's `chain_id`.
    ///
    /// # Errors
    /// A description of the valid IDs, if `id` is not one.
    fn check_chain_id(&self, id: &str) -> Result<(), &'static str> {
        let is_valid = (1..=50).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_valid {
            return Err("use 1 to 50 ASCII characters without spaces");
        }
        Ok(())
    }

    /// Returns the configuration key that sets the genesis field at the dotted `path`, for a scenario's `genesis.set`.
    fn genesis_key(&self, path: &str) -> String {
        format!("{}{path}", crate::genesis::PREFIX)
    }

    /// Reads the public facts in a node's home directory that another tool has made. Any file may be missing. By
    /// default, the generated files replace those in the directory.
    ///
    /// # Errors
    /// The file that is invalid, and why.
    fn read_home(&self, _home: &Path) -> Result<ReadyMadeHome, String> {
        Ok(ReadyMadeHome::default())
    }

    /// Reads a scenario's genesis file at `path` into `network`: the file's text, or its outline if it may be large,
    /// and the settings that validation needs, such as the chain ID. Settings that `network` already has take
    /// precedence.
    ///
    /// # Errors
    /// The reason why the chain cannot start from this file.
    fn import_genesis(&self, _path: &Path, _network: &mut Network) -> Result<(), String> {
        Err("this chain generates its whole genesis".into())
    }
}

/// The accounts that a scenario declares. A chain with this capability funds them in its genesis.
pub trait Accounts: Send + Sync {
    /// Checks the initial balance of an account.
    ///
    /// # Errors
    /// A description of the valid amounts, if `amount` is not one.
    fn check_balance(&self, amount: &str) -> Result<(), &'static str>;

    /// Checks an address that a scenario gives. The default accepts any text.
    ///
    /// # Errors
    /// A description of the valid addresses, if `address` is not one.
    fn check_address(&self, _address: &str) -> Result<(), &'static str> {
        Ok(())
    }

    /// Returns the address of the account `name`.
    fn address(&self, plan: &Plan, name: &str) -> String;
}

/// The accounts of a converted chain, which its genesis cannot fund. The conversion funds the validator's operator.
pub trait ConvertedAccounts: Send + Sync {
    /// Returns the template variable `operator`: the addresses of the operator of `node`.
    fn describe_operator(&self, plan: &Plan, node: &str) -> serde_json::Value;

    /// Funds the accounts of `plan` from the operator of `node`, and waits until that is committed. Returns their
    /// [numbers](trialnet_model::plan::overrides::Overrides::account_numbers).
    fn fund<'a>(&'a self, plan: &'a Plan, node: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, BTreeMap<String, u64>>;
}

/// The validation rules of a chain without settings: every key is rejected.
pub(crate) struct NoConfiguration;

impl Configuration for NoConfiguration {
    fn check_config(&self, _version: &str, key: &str, _value: &serde_json::Value) -> Result<(), ConfigProblem> {
        let message = format!("unknown key `{key}`: this chain has no settings");
        Err(ConfigProblem::of_key(message))
    }
}

/// The transactions of `tx` and `load` steps.
pub trait Transactions: Send + Sync {
    /// Checks that nodes will accept the transactions that the chain signs for a `definition` whose client takes only
    /// signed ones.
    ///
    /// # Errors
    /// If its genesis does not fund the senders, for example.
    fn check_definition(&self, _definition: &Definition) -> Result<(), ConfigProblem> {
        Ok(())
    }

    /// Explains the `code` of a `tx` step that is not hex, if it may be meant for another kind of contract.
    fn explain_code(&self) -> Option<ConfigProblem> {
        None
    }

    /// Encodes the transaction of the `tx` step `id`, with `text` as its payload.
    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8>;

    /// Sends the transactions of a `load` step that have these `numbers`, and returns the result of each.
    ///
    /// There is at least one number. They are consecutive transactions of one sender: `number % SENDERS` identifies the
    /// sender, and `number / SENDERS` counts its earlier transactions (see [`SENDERS`](crate::SENDERS)).
    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, numbers: &'a [u64]) -> BatchFuture<'a>;

    /// Signs `request` with the key that derives from `signer`, for the current state of the node behind `rpc`. An
    /// invalid request fails with [`RpcError::invalid_response`].
    fn sign_request<'a>(
        &'a self,
        _plan: &'a Plan,
        _signer: &'a str,
        _request: TxRequest<'a>,
        _rpc: &'a Rpc,
    ) -> RpcFuture<'a, Vec<u8>> {
        Box::pin(async { Err(RpcError::unsupported("transactions from an account")) })
    }

    /// Signs a validator's transaction `tx` again, if a node's `error` shows that the scenario's own transactions have
    /// used its sequence number.
    fn correct_sequence(&self, _plan: &Plan, _tx: &[u8], _error: &RpcError) -> Option<Vec<u8>> {
        None
    }

    /// Returns `plan` with the fees that the node behind `rpc` requires now. Transactions are built from the result.
    fn with_current_fees<'a>(&'a self, plan: &'a Plan, _rpc: &'a Rpc) -> RpcFuture<'a, Cow<'a, Plan>> {
        Box::pin(async move { Ok(Cow::Borrowed(plan)) })
    }

    /// Returns how the scenario can avoid a failure for which [`Self::is_malformed`] is true, if it can.
    fn advise_on(&self, _log: &str) -> Option<&'static str> {
        None
    }

    /// Returns whether a node's reason for rejecting a transaction, or the log of its failure in a block, shows that
    /// the transaction was built wrongly. Such a failure is an infrastructure error.
    fn is_malformed(&self, _log: &str) -> bool {
        false
    }

    /// Returns whether a node's reason for rejecting a transaction is about a part that trialnet has chosen: the fee,
    /// the sequence number or the signature. The node has then not executed the content, so `fails` is not met.
    fn rejects_fee_or_signature(&self, _plan: &Plan, _log: &str) -> bool {
        false
    }
}

/// A transaction whose nonce and fee a node must supply. Addresses and amounts are in the chain's notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxRequest<'a> {
    /// Sends tokens.
    Payment {
        /// The recipient's address.
        to: &'a str,
        /// The tokens.
        amount: &'a str,
    },
    /// Deploys or calls an Ethereum contract.
    Contract {
        /// The address of the contract to call; `None` to deploy one.
        to: Option<&'a str>,
        /// The code or the input, in hex.
        data: &'a str,
    },
}

/// Transactions whose messages a scenario gives as JSON, and that the chain's own binary encodes.
pub trait Messages: Send + Sync {
    /// Sets the fields of `messages` that name their signer and are missing: to the address of `from`, or else to that
    /// of the governance authority.
    fn fill_signers<'a>(
        &'a self,
        _plan: &'a Plan,
        _from: Option<&'a str>,
        _messages: &'a mut [serde_json::Value],
        _rpc: &'a Rpc,
    ) -> RpcFuture<'a, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the command that encodes the `messages` of the `tx` step `id`. It runs in a node whose binary is
    /// `program` and whose home directory is `home`.
    fn encode_command(&self, id: &str, messages: &[serde_json::Value], program: &str, home: &str) -> Exec;

    /// Returns the transaction that this command `printed`, with a fee and the signature of the account or the node's
    /// operator `from`. `rpc` is the client of the node that will receive it.
    fn sign<'a>(&'a self, plan: &'a Plan, from: &'a str, printed: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, Vec<u8>>;
}

/// The nodes that get generated inputs, and the destination of the records about them.
#[derive(Clone, Copy)]
pub struct InputTarget<'a> {
    /// The plan, with the settings that the chain has detected.
    pub plan: &'a Plan,
    /// The nodes, each with its client. There is at least one.
    pub nodes: &'a [(NodeName, Rpc)],
    /// Writes a record of the run.
    pub record: &'a (dyn Fn(Record) + Sync),
}

/// Inputs that are generated from what a node says about itself. The senders run until they are dropped, and outlast
/// restarts and upgrades. They return an error only if the nodes cannot describe their inputs.
pub trait InputGenerator: Send + Sync {
    /// Sends the transactions of a generated `load`, to one of the nodes at a time.
    fn send_transactions<'a>(&'a self, target: InputTarget<'a>, load: &'a Load) -> RpcFuture<'a, !>;

    /// Sends reads and simulations to the first node without pause, concentrated on state that has just changed.
    fn send_reads<'a>(&'a self, target: InputTarget<'a>) -> RpcFuture<'a, !>;

    /// Draws other values for some configuration keys that are local to a node. `outputs` has the binary's defaults.
    fn draw_settings(&self, outputs: &JobOutputs, rng: &mut SeededRng) -> BTreeMap<String, serde_json::Value>;
}

/// Transactions that deploy and call contracts.
pub trait Contracts: Send + Sync {
    /// Encodes the transaction of the `tx` step `id`. If `of` is `None`, it deploys the hex code `data`. Otherwise it
    /// calls the contract that the step `of` deployed, with the hex input `data`.
    fn contract_tx(&self, plan: &Plan, id: &str, of: Option<&str>, data: &str) -> Vec<u8>;
}

/// The way in which a chain's validator set is changed at runtime.
#[derive(Clone, Copy)]
pub enum MembershipMethod {
    /// A transaction sent to any node. Used by CometBFT's kvstore applications, the devnode and Cosmos SDK staking.
    Transaction(&'static dyn PowerTransactions),
    /// More than half of the validators must vote for the change. Used by Ethereum's Clique (EIP-225).
    Votes(&'static dyn ValidatorVotes),
}

/// Transactions that change a validator's voting power.
pub trait PowerTransactions: Send + Sync {
    /// Encodes the transaction with which the step `id` applies `change` to the validator that has `key`. `version` is
    /// the version of the node that receives the transaction.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, version: &str) -> Vec<u8>;
}

/// Votes by which validators add and remove other validators. Accounts are in lower-case hex.
pub trait ValidatorVotes: Send + Sync {
    /// Makes a node vote on `account` in the blocks that it produces from now on: to add the account to the validators
    /// if `authorize` is `true`, otherwise to remove it.
    fn propose<'a>(&'a self, rpc: &'a Rpc, account: &'a str, authorize: bool) -> RpcFuture<'a, ()>;

    /// Makes a node stop voting on an account. Does nothing if it has no such vote.
    fn discard<'a>(&'a self, rpc: &'a Rpc, account: &'a str) -> RpcFuture<'a, ()>;
}

/// Automatic removal (jailing) of validators that double-sign or miss too many blocks.
pub trait Jailing: Send + Sync {
    /// Returns whether this network jails an offline validator soon enough for a scenario to wait for the jailing.
    fn has_fast_jailing(&self, network: &Network) -> bool;

    /// Returns the voting power that the jailed `node` regains if it is unjailed after the steps of `plan`.
    fn power_after_jail(&self, plan: &Plan, node: &str) -> u64;

    /// Queries the Unix time, in seconds, from which the step with the ID `step` can unjail `node`.
    fn jailed_until<'a>(&'a self, plan: &'a Plan, step: &'a str, node: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, u64>;

    /// Queries whether the validator with the initial key of `node` is tombstoned (jailed forever). If so, returns how
    /// much stake it lost, such as `5 of 100 stake`.
    fn tombstone<'a>(&'a self, plan: &'a Plan, node: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, Option<String>>;
}

/// Queries of the balances and the supply of the chain's native token.
pub trait BalanceQueries: Send + Sync {
    /// Returns whether the sum includes accounts that trialnet does not know, such as a command's recipients.
    fn sums_unknown_accounts(&self) -> bool {
        true
    }

    /// Queries a node for the sum of all balances and the supply after the block at `height`.
    fn balances<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc, height: u64) -> RpcFuture<'a, Balances>;
}

/// The token totals at one height, in the token's smallest unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balances {
    /// The sum of all account balances.
    pub sum: u128,
    /// The total token supply that should exist, which `sum` must equal.
    pub supply: u128,
}

/// Two networks, each with the client of its most advanced node.
#[derive(Clone, Copy, Debug)]
pub struct Route<'a> {
    /// The plan of the network that sends.
    pub source: &'a Plan,
    /// A node of the network that sends.
    pub source_rpc: &'a Rpc,
    /// The plan of the network that receives.
    pub destination: &'a Plan,
    /// A node of the network that receives.
    pub destination_rpc: &'a Rpc,
}

/// Token transfers between networks (ICS-20).
pub trait Ibc: Send + Sync {
    /// Returns the signed transaction of a transfer over the first open channel of `route`; `None` if there is none.
    fn transfer_tx<'a>(&'a self, route: Route<'a>, transfer: &'a Transfer) -> RpcFuture<'a, Option<Vec<u8>>>;

    /// Queries the packet of the committed transfer with this `hash`. Returns its name for messages, and its state.
    fn packet_state<'a>(&'a self, route: Route<'a>, hash: &'a str) -> RpcFuture<'a, (String, PacketState)>;

    /// Queries what the source has escrowed, and the destination has minted, for each open channel of `route`.
    fn escrows<'a>(&'a self, route: Route<'a>) -> RpcFuture<'a, Vec<ChannelEscrow>>;
}

/// Descriptions of the genesis settings that an upgrade can change.
pub trait GenesisReports: Send + Sync {
    /// Describes the genesis settings that an upgrade can change, as a node's generated files set them; `None` if the
    /// files have no such settings.
    fn configured_genesis(&self, spec: &NodeSpec) -> Option<String>;

    /// Describes the genesis settings that a running node reports, in the format of [`Self::configured_genesis`].
    fn reported_genesis<'a>(&'a self, rpc: &'a Rpc) -> RpcFuture<'a, String>;
}

/// On-chain voting on software upgrades and other proposals, and the settings that they change.
pub trait Governance: Send + Sync {
    /// Returns the length of the voting period of a regular or an `expedited` proposal.
    fn voting_period(&self, network: &Network, expedited: bool) -> Ms;

    /// Submits `proposal`, whose height is absolute, for the step with the ID `step`. Returns the transaction's hash.
    fn propose<'a>(
        &'a self,
        plan: &'a Plan,
        step: &'a str,
        proposal: &'a Proposal,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, String>;

    /// Submits the proposal of the `propose` step with the ID `step`, and returns the transaction's hash. Invalid
    /// `content` fails with [`RpcError::invalid_response`].
    fn propose_content<'a>(
        &'a self,
        _plan: &'a Plan,
        _step: &'a str,
        _content: ProposalContent<'a>,
        _rpc: &'a Rpc,
    ) -> RpcFuture<'a, String> {
        Box::pin(async { Err(RpcError::unsupported("proposals other than upgrades")) })
    }

    /// Returns the ID that the chain gave to the proposal of the committed transaction with this `hash`.
    fn proposal_id<'a>(&'a self, hash: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, u64>;

    /// Casts the votes of the step `step` on the proposal `id`, from the account of every operator that then has a
    /// stake. Returns the hashes of the transactions.
    fn vote<'a>(&'a self, plan: &'a Plan, step: &'a str, id: u64, rpc: &'a Rpc) -> RpcFuture<'a, Vec<String>>;

    /// Queries a node for the status of the proposal `id`.
    fn proposal_status<'a>(&'a self, id: u64, rpc: &'a Rpc) -> RpcFuture<'a, ProposalStatus>;

    /// Queries a node for the time at which voting on the proposal `id` ends.
    fn voting_end<'a>(&'a self, _id: u64, _rpc: &'a Rpc) -> RpcFuture<'a, SystemTime> {
        Box::pin(async { Err(RpcError::unsupported("the end of a vote")) })
    }

    /// Queries a node for the versions and the parameters of all modules.
    fn module_settings<'a>(&'a self, _rpc: &'a Rpc) -> RpcFuture<'a, ModuleSettings> {
        Box::pin(async { Err(RpcError::unsupported("module settings")) })
    }
}

/// What a `propose` step proposes, with its templates rendered.
#[derive(Clone, Copy, Debug)]
pub struct ProposalContent<'a> {
    /// What [`Messages::encode_command`] has printed for the proposal's messages, if it has any.
    pub printed: Option<&'a str>,
    /// A table of the parameters to change for each module, if any.
    pub params: Option<&'a serde_json::Value>,
    /// Whether the proposal is expedited.
    pub expedited: bool,
}

/// The status of a governance proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalStatus {
    /// The proposal is in its voting period.
    Open,
    /// The proposal passed.
    Passed,
    /// The proposal did not pass, for the given reason.
    Failed(String),
}

/// A function that returns the configuration keys that make a node use state sync.
pub type StateSync = fn(&TrustOptions) -> BTreeMap<String, serde_json::Value>;

/// The trusted block and the RPC servers against which a node verifies a state snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustOptions {
    /// The height of the trusted block, which the network has already committed.
    pub height: u64,
    /// The hash of the block at `height`, in hex.
    pub hash: String,
    /// The RPC addresses (`host:port`) of other nodes, used to verify snapshots.
    pub servers: Vec<String>,
}
