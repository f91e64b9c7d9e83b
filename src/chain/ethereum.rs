//! Standalone geth 1.12 and 1.13 with Clique proof of authority (EIP-225).
//!
//! Clique calls its validators sealers; each has one vote. Trialnet generates all node files, including keys. The
//! genesis is part of the node's configuration, and geth writes it to an empty database at startup, so no setup job is
//! needed.
//!
//! Each node has a fixed list of peers, and discovery is disabled. Geth retries a lost peer only every 35 seconds
//! (`p2p/dial.go`), so both nodes of a pair list each other, and a restarted node reconnects at once. Geth keeps
//! whichever connection is established first. Every connection uses an address that the backend reserved for it.
//!
//! All peers are marked as trusted, which exempts them from connection limits. `MaxPeers` equals the node's peer count,
//! because geth fetches missed blocks immediately only while it has five or `MaxPeers` peers, and otherwise every ten
//! seconds (`eth/sync.go`).
//!
//! The newest blocks may be reorganized. With n sealers, a block counts as final once n / 2 + 1 blocks are built on it
//! ([`trialnet_model::quorum::ConsensusModel::finality_depth`]).

mod config;
mod forks;
mod genesis;
mod handshake;
pub(super) mod keys;
mod rlp;
mod tx;

use std::collections::{BTreeMap, BTreeSet};

use futures::TryFutureExt as _;
pub(super) use handshake::auth as handshake_payload;
use keys::Key;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_model::definition::Definition;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{Addresses, NodeSpec};
use trialnet_model::{Call, Load, Ms, Network, Node, Plan, Role, Version};
use tx::Transaction;

use super::keys::Purpose;
use super::render::{genesis_validators, json_file, node_settings};
use super::rpc::{Connection, EthClient, NodeClient, Rpc, RpcError};
use super::tx::{sender, senders};
use super::{
    BalanceQueries, Balances, Chain, ChainCapabilities, ChainError, ChainInfo, ChainVariables, ConfigProblem,
    Configuration, Contracts, GenesisReports, JobOutputs, MembershipMethod, Queries, RpcFuture, Transactions,
    ValidatorKey, ValidatorVotes, chain_id, parse_definition,
};

/// The [`Chain`] implementation that configures and queries geth nodes.
#[derive(Clone, Copy, Debug)]
pub struct Ethereum;

/// The path of the configuration file, relative to the node's home.
const CONFIG: &str = "config.toml";
/// The geth version to use if the scenario names none: the last release that supports Clique.
const DEFAULT_VERSION: &str = "1.13.15";

/// The balance of each genesis account in wei: a million ether.
const BALANCE: u128 = 1_000_000 * 10_u128.pow(18);

/// The milliseconds per sealer of Clique's random delay (`wiggleTime` in `consensus/clique/clique.go`). Before it signs
/// a block out of turn, a sealer waits for up to this time multiplied by the number of sealers that form a majority.
const WIGGLE: u64 = 500;
/// The interval, in milliseconds, at which a node checks for peers that are ahead of it (`eth/sync.go`,
/// `forceSyncCycle`).
const FORCE_SYNC_MS: u64 = 10_000;

static INFO: ChainInfo = ChainInfo {
    consensus: ConsensusModel::Clique,
    versions: &["1.12.*", "1.13.*"],
    default_block_time: Ms::secs(2),
    // Clique's period is in whole seconds.
    block_time_step: Ms::secs(1),
    install_hint: Some(
        "`go install github.com/ethereum/go-ethereum/cmd/geth@v{version}` builds the binary `geth`; \
                        put it on PATH as `{binary}`",
    ),
    fatal_log_patterns: &[
        "Fatal: ",
        "panic: ",
        "Rewinding chain to upgrade configuration",
        "Error: invalid ",
        "invalid baseFee",
        "missing baseFee",
    ],
    // A sealer has no signing state. Sealing again at the same height is normal after a reorganization (EIP-225).
    files_moved_with_key: Some(&[]),
    template: Some(include_str!("starter/ethereum.toml")),
    ..ChainInfo::new(
        "ethereum",
        "Ethereum: geth with Clique (proof of authority).",
        DEFAULT_VERSION,
    )
};

impl Chain for Ethereum {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    /// Returns the defaults for geth 1.12.x and 1.13.x. Later versions have no Clique, and earlier ones are untested.
    fn version(&self, name: &str) -> Option<Version> {
        let rest = name.strip_prefix("1.12.").or_else(|| name.strip_prefix("1.13."))?;
        let fits = !rest.is_empty() && rest.len() <= 4 && rest.bytes().all(|byte| byte.is_ascii_digit());
        fits.then(|| Version {
            binary: Some(format!("geth-{name}")),
            image: Some(format!("ethereum/client-go:v{name}")),
            reported_version: Some(name.to_owned()),
            ..Version::default()
        })
    }

    fn definition(&self, _network: &Network) -> Definition {
        parse_definition(include_str!("ethereum/definition.toml"))
    }

    fn variables(&self, plan: &Plan, _: &Addresses, _: &JobOutputs) -> Result<ChainVariables, ChainError> {
        let sealers = sealers(plan);
        // 32 vanity bytes, the sealers, and 65 bytes for a signature, which the genesis block leaves empty.
        let extra_data = [vec![0; 32], sealers.concat(), vec![0; 65]].concat();
        let funded = funded(plan).into_iter().map(|account| (account, BALANCE));
        let balances = funded.chain(genesis::account_balances(plan));
        let balances: BTreeMap<_, _> = balances.map(|(account, wei)| (account, format!("{wei:#x}"))).collect();
        let nodes = plan
            .network
            .nodes
            .iter()
            .map(|node| node_variables(plan, node, &sealers));
        Ok(ChainVariables {
            network: json!({
                "network_id": network_id(plan),
                "extra_data": json!(extra_data).to_string(),
                "balances": balances,
                "password": keys::PASSWORD,
            }),
            nodes: nodes.collect::<Result<_, _>>()?,
            ..ChainVariables::default()
        })
    }

    /// Returns defaults for (`max_stall`, `max_lag`). Both allow ten seconds for geth to notice that its peers are
    /// ahead. `max_stall` adds three block times, the delays of sealers that sign out of turn, and five seconds for a
    /// busy host.
    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let sealers = network.nodes.iter().filter(|node| node.role == Role::Validator).count();
        let majority = sealers as u64 / 2 + 1;
        let block = network.block_time.0;
        let stall = FORCE_SYNC_MS + 3 * block + 2 * majority * WIGGLE + 5_000;
        (Ms(stall), 3 + (FORCE_SYNC_MS + 2_000).div_ceil(block.max(1)))
    }

    fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(EthClient::new(connection))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            derive_key: Some(sealer),
            transactions: Some(&Self),
            contracts: Some(&Self),
            membership: Some(MembershipMethod::Votes(&Self)),
            accounts: Some(&Self),
            balances: Some(&Self),
            genesis_reports: Some(&Self),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Ethereum {
    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        config::check(key, value).map(|_| ())
    }

    fn check_combined_config(&self, network: &Network, own: &BTreeMap<String, Value>) -> Result<(), ConfigProblem> {
        forks::check(&network.config, own)
    }

    fn is_shared(&self, key: &str) -> bool {
        key.starts_with("Eth.Genesis.") && !forks::is_scheduled(key)
    }

    fn check_chain_id(&self, id: &str) -> Result<(), &'static str> {
        let is_valid = id.parse::<u64>().is_ok_and(|id| (1..1 << 53).contains(&id));
        is_valid.then_some(()).ok_or("use a positive number, such as \"1337\"")
    }

    fn genesis_key(&self, path: &str) -> String {
        genesis::config_key(path)
    }

    fn import_genesis(&self, file: &Value, network: &mut Network) -> Result<(), String> {
        genesis::import(file, network)
    }
}

impl Transactions for Ethereum {
    /// Builds a transfer with `text` as its data. Its sender and recipient are accounts reserved for the step `id`.
    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8> {
        transfer(plan, id, 0, text.as_bytes())
    }

    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, n: u64) -> RpcFuture<'a, String> {
        Box::pin(send_load(plan, load, rpc, n))
    }
}

impl Contracts for Ethereum {
    /// Builds a contract deployment or call, signed by an account that only the step `id` uses.
    fn contract_tx(&self, plan: &Plan, id: &str, of: Option<&str>, data: &str) -> Vec<u8> {
        deploy_or_call(plan, id, 0, of, data)
    }
}

impl ValidatorVotes for Ethereum {
    fn propose<'a>(&'a self, rpc: &'a Rpc, account: &'a str, authorize: bool) -> RpcFuture<'a, ()> {
        let params = json!([format!("0x{account}"), authorize]);
        Box::pin(call(rpc, "clique_propose", params).map_ok(drop))
    }

    fn discard<'a>(&'a self, rpc: &'a Rpc, account: &'a str) -> RpcFuture<'a, ()> {
        Box::pin(call(rpc, "clique_discard", json!([format!("0x{account}")])).map_ok(drop))
    }
}

impl BalanceQueries for Ethereum {
    fn reports_balances(&self, _version: &str) -> bool {
        true
    }

    fn sums_unknown_accounts(&self) -> bool {
        false
    }

    fn balances<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc, height: u64) -> RpcFuture<'a, Balances> {
        Box::pin(balances(plan, rpc, height))
    }
}

impl GenesisReports for Ethereum {
    fn configured_genesis(&self, spec: &NodeSpec) -> Option<String> {
        forks::describe_configured(spec)
    }

    fn reported_genesis<'a>(&'a self, rpc: &'a Rpc) -> RpcFuture<'a, String> {
        Box::pin(async {
            let info = call(rpc, "admin_nodeInfo", json!([])).await?;
            let config = info
                .pointer("/protocols/eth/config")
                .filter(|config| config.is_object());
            let missing = || RpcError::invalid_response("`admin_nodeInfo` has no chain configuration");
            config.map(forks::describe_reported).ok_or_else(missing)
        })
    }
}

async fn call(rpc: &Rpc, method: &str, params: Value) -> Result<Value, RpcError> {
    EthClient::new(rpc.connection()).call(method, params).await
}

/// Returns a node's P2P identity in hex: the private key as in a `nodekey` file, and the ID used in an `enode` URL.
pub(super) fn node_key(seed: u64, node: &str) -> (String, String) {
    let key = Key::derive(seed, Purpose::Node, node);
    (key.private(), key.public())
}

/// Returns the account with which a node signs blocks while it is a validator (Clique sealer).
fn sealer(seed: u64, node: &str) -> ValidatorKey {
    let address = Key::derive(seed, Purpose::Validator, node).address().to_uppercase();
    ValidatorKey {
        public: address.clone(),
        address,
    }
}

/// Builds a transaction from the account `from`. If `of` is `None`, it deploys the hex code `data`. Otherwise it calls
/// the contract that the step `of` deployed, with the hex input `data`.
fn deploy_or_call(plan: &Plan, from: &str, nonce: u64, of: Option<&str>, data: &str) -> Vec<u8> {
    let account = |name: &str| Key::derive(plan.seed, Purpose::Account, name);
    let transaction = Transaction {
        nonce,
        to: of.map(|step| tx::contract_address(&account(step).account())),
        data: &hex::decode(data).unwrap_or_default(),
        chain_id: network_id(plan),
    };
    transaction.sign_contract_tx(&account(from))
}

/// Sends the `n`th transaction of a `load` step: a contract call, or a transfer with `load.size` bytes of data.
///
/// The nonce is queried from the node instead of counted locally, because a lost transaction would leave a gap in the
/// nonces that blocks all later transactions.
async fn send_load(plan: &Plan, load: &Load, rpc: &Rpc, n: u64) -> Result<String, RpcError> {
    let sender = sender(load, n);
    let account = Key::derive(plan.seed, Purpose::Account, &sender).address();
    let nonce = EthClient::new(rpc.connection()).nonce(&account).await?;
    let bytes = match &load.call {
        Some(Call { contract, input }) => deploy_or_call(plan, &sender, nonce, Some(contract), input),
        None => transfer(plan, &sender, nonce, &vec![b'x'; load.size]),
    };
    rpc.send_tx(&bytes).await
}

fn transfer(plan: &Plan, from: &str, nonce: u64, data: &[u8]) -> Vec<u8> {
    let transfer = Transaction {
        nonce,
        to: Some(receiver(plan, from).account()),
        data,
        chain_id: network_id(plan),
    };
    transfer.sign_transfer(&Key::derive(plan.seed, Purpose::Account, from))
}

/// Returns the sum of all balances and the expected supply after the block at `height`.
///
/// Clique pays no block rewards, so the supply is the genesis allocation minus the burned base fees. The sum covers the
/// accounts that can hold ether: the genesis accounts, the recipients of transfers, and the sealers, which earn fees.
async fn balances(plan: &Plan, rpc: &Rpc, height: u64) -> Result<Balances, RpcError> {
    let funded = funded(plan);
    let given = BALANCE * funded.len() as u128;
    let receivers = senders(plan).into_iter().map(|from| receiver(plan, &from).address());
    let nodes = plan.network.nodes.iter();
    let sealers = nodes.map(|node| Key::derive(plan.seed, Purpose::Validator, &node.name).address());
    let holders: BTreeSet<String> = receivers.chain(sealers).chain(funded).collect();
    let holders: Vec<String> = holders.into_iter().collect();
    let client = EthClient::new(rpc.connection());
    let (sum, burnt) = tokio::try_join!(client.total_balance(&holders, height), client.burned_fees(height))?;
    Ok(Balances {
        sum,
        supply: given.saturating_sub(burnt),
    })
}

/// Returns the key of the account that receives all transfers from the account `from`.
fn receiver(plan: &Plan, from: &str) -> Key {
    Key::derive(plan.seed, Purpose::Account, &format!("to {from}"))
}

/// Returns the addresses that get ether in the genesis: the sealers, and the accounts that steps send from.
fn funded(plan: &Plan) -> BTreeSet<String> {
    let address = |name: String| Key::derive(plan.seed, Purpose::Account, &name).address();
    let sealers = sealers(plan).into_iter().map(hex::encode);
    senders(plan).into_iter().map(address).chain(sealers).collect()
}

/// Returns the number that geth uses as both chain ID and network ID. Unless the scenario sets it, it is derived from
/// the scenario name and the seed, and lies in a range that avoids public networks.
fn network_id(plan: &Plan) -> u64 {
    if let Ok(given) = chain_id(plan).parse() {
        return given;
    }
    let digest = Sha256::digest(chain_id(plan));
    let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
    1_000_000_000 + u64::from(number) % 1_000_000_000
}

/// Returns the genesis sealers in turn order, which is the order of their addresses.
fn sealers(plan: &Plan) -> Vec<[u8; 20]> {
    let mut sealers: Vec<[u8; 20]> = genesis_validators(plan)
        .map(|node| Key::derive(plan.seed, Purpose::Validator, &node.name).account())
        .collect();
    sealers.sort_unstable();
    sealers
}

/// Returns the template variables of one node. `sealers` are those of the genesis, in turn order.
fn node_variables(plan: &Plan, node: &Node, sealers: &[[u8; 20]]) -> Result<Value, ChainError> {
    let mut settings = node_settings(plan, node, |key, value| {
        let value = config::check(key, value)?;
        Ok((key != config::VERBOSITY && !forks::is_scheduled(key)).then_some(value))
    })?;
    let forks = forks::keys(&plan.network.config, &node.config);
    settings.extend(forks.iter().map(|(key, height)| (key.as_str(), height.clone())));
    let key = Key::derive(plan.seed, Purpose::Validator, node.key_owner());
    let seals_first_block = sealers.get(1) == Some(&key.account());
    // A future sealer has its key from the start. Other nodes reject its blocks until it is voted in.
    let keystore = (plan.ever_validates(node)).then(|| json_file(&key.keystore_file(seals_first_block)));
    Ok(json!({ "settings": settings, "account": key.address(), "keystore": keystore }))
}

#[cfg(test)]
mod tests;
