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
//! The newest blocks may be reorganized. A block counts as final once a minority of the sealers cannot replace it
//! ([`trialnet_model::quorum::ConsensusModel::finality_depth`]).

mod config;
mod forks;
mod genesis;
pub(crate) mod keystore;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use futures::TryFutureExt as _;
use serde_json::{Value, json};
use trialnet_chain::keys::Purpose;
use trialnet_chain::keys::secp256k1::Key;
use trialnet_chain::network::{genesis_validators, json_file, node_settings};
use trialnet_chain::tx::senders;
use trialnet_chain::workload::Workload;
use trialnet_chain::{
    BalanceQueries, Balances, Chain, ChainCapabilities, ChainError, ChainInfo, ChainVariables, ConfigProblem,
    Configuration, EmptyBlocks, GenesisReports, JobOutputs, MembershipMethod, ValidatorKey, ValidatorVotes,
};
use trialnet_model::definition::query::Queries;
use trialnet_model::definition::spec::{Addresses, NodeSpec};
use trialnet_model::{KeySeed, Ms, Network, Node, Plan, Role, Version};
use trialnet_rpc::{Connection, EthClient, NodeClient, Rpc, RpcError, RpcFuture};

use crate::ethereum::accounts::{BALANCE, account_balances, sender_addresses};
use crate::ethereum::{Signer, receiver};

/// The [`Chain`] implementation that configures and queries geth nodes with Clique.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clique;

/// The path of the configuration file, relative to the node's home.
const CONFIG: &str = "config.toml";

/// The milliseconds per sealer of Clique's random delay (`wiggleTime` in `consensus/clique/clique.go`). Before it signs
/// a block out of turn, a sealer waits for up to this time multiplied by the number of sealers that form a majority.
const WIGGLE: u64 = 500;
/// The interval, in milliseconds, at which a node checks for peers that are ahead of it (`eth/sync.go`,
/// `forceSyncCycle`).
const FORCE_SYNC_MS: u64 = 10_000;

/// Why a recent geth cannot run this chain.
const CLIQUE_REMOVED: &str = "geth 1.14 removed Clique; use geth 1.13.15, or `chain = \"ethereum\"` for proof of stake";

static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo {
    template: Some(include_str!("ethereum_clique/starter.toml")),
    ..ChainInfo::from_definition_file(include_str!("ethereum_clique/definition.toml"))
});

impl Chain for Clique {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    /// Returns the defaults for geth 1.12.x and 1.13.x. Later versions have no Clique, and earlier ones are untested.
    fn version(&self, name: &str) -> Option<Version> {
        let rest = name.strip_prefix("1.12.").or_else(|| name.strip_prefix("1.13."))?;
        if rest.is_empty() || rest.len() > 4 || !rest.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        Some(Version {
            binary: Some(format!("geth-{name}")),
            image: Some(format!("ethereum/client-go:v{name}")),
            ..Version::default()
        })
    }

    fn variables(&self, plan: &Plan, _: &Addresses, _: &JobOutputs) -> Result<ChainVariables, ChainError> {
        let sealers = sealers(plan);
        // 32 vanity bytes, the sealers, and 65 bytes for a signature, which the genesis block leaves empty.
        let extra_data = [vec![0; 32], sealers.concat(), vec![0; 65]].concat();
        let funded = funded(plan).into_iter().map(|account| (account, BALANCE));
        let balances = funded.chain(account_balances(plan));
        let balances: BTreeMap<_, _> = balances.map(|(account, wei)| (account, format!("{wei:#x}"))).collect();
        let nodes = plan
            .network
            .nodes
            .iter()
            .map(|node| node_variables(plan, node, &sealers));
        Ok(ChainVariables {
            network: json!({
                "extra_data": json!(extra_data).to_string(),
                "balances": balances,
                "password": keystore::PASSWORD,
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
        Box::new(EthClient::new(connection).with_clique())
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn workload(&self, _network: &Network) -> Option<Workload> {
        Some(Workload::Transfers(&Signer))
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            derive_key: Some(sealer),
            transactions: Some(&Signer),
            contracts: Some(&Signer),
            membership: Some(MembershipMethod::Votes(&Self)),
            accounts: Some(&Signer),
            balances: Some(&Self),
            genesis_reports: Some(&Self),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Clique {
    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        config::check(key, value).map(|_| ())
    }

    fn check_version(&self, version: &str) -> Result<(), &'static str> {
        let minor = version.trim_start_matches('v').strip_prefix("1.");
        let minor = minor.and_then(|rest| rest.split('.').next()?.parse::<u64>().ok());
        if minor.is_some_and(|minor| minor >= 14) {
            return Err(CLIQUE_REMOVED);
        }
        Ok(())
    }

    fn check_combined_config(&self, network: &Network, own: &BTreeMap<String, Value>) -> Result<(), ConfigProblem> {
        forks::check(&network.config, own)
    }

    fn empty_blocks(&self, plan: &Plan) -> Vec<EmptyBlocks> {
        let of_all = match plan.network.config.contains_key(config::PERIOD) {
            true => EmptyBlocks::Never,
            false => EmptyBlocks::ALWAYS,
        };
        vec![of_all; plan.network.nodes.len()]
    }

    fn is_shared(&self, key: &str) -> bool {
        key.starts_with("Eth.Genesis.") && !forks::is_scheduled(key)
    }

    fn check_chain_id(&self, id: &str) -> Result<(), &'static str> {
        trialnet_chain::network::check_network_id(id)
    }

    fn genesis_key(&self, path: &str) -> String {
        genesis::config_key(path)
    }

    fn import_genesis(&self, path: &std::path::Path, network: &mut Network) -> Result<(), String> {
        let text = trialnet_chain::genesis::read_text(path, genesis::MAX_SIZE)?;
        let file = trialnet_chain::genesis::parse(text.as_bytes())?;
        network.overrides.genesis_file = Some(text);
        genesis::import(&file, network)
    }
}

impl ValidatorVotes for Clique {
    fn propose<'a>(&'a self, rpc: &'a Rpc, account: &'a str, authorize: bool) -> RpcFuture<'a, ()> {
        let params = json!([format!("0x{account}"), authorize]);
        Box::pin(call(rpc, "clique_propose", params).map_ok(drop))
    }

    fn discard<'a>(&'a self, rpc: &'a Rpc, account: &'a str) -> RpcFuture<'a, ()> {
        Box::pin(call(rpc, "clique_discard", json!([format!("0x{account}")])).map_ok(drop))
    }
}

impl BalanceQueries for Clique {
    fn sums_unknown_accounts(&self) -> bool {
        false
    }

    fn balances<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc, height: u64) -> RpcFuture<'a, Balances> {
        Box::pin(balances(plan, rpc, height))
    }
}

impl GenesisReports for Clique {
    fn configured_genesis(&self, spec: &NodeSpec) -> Option<String> {
        forks::describe_configured(spec)
    }

    fn reported_genesis<'a>(&'a self, rpc: &'a Rpc) -> RpcFuture<'a, String> {
        Box::pin(async {
            let info = call(rpc, "admin_nodeInfo", json!([])).await?;
            match info.pointer("/protocols/eth/config") {
                Some(config) if config.is_object() => Ok(forks::describe_reported(config)),
                _ => Err(RpcError::invalid_response(
                    "`admin_nodeInfo` has no chain configuration",
                )),
            }
        })
    }
}

async fn call(rpc: &Rpc, method: &str, params: Value) -> Result<Value, RpcError> {
    EthClient::new(rpc.connection()).call(method, params).await
}

/// Returns the account with which a node signs blocks while it is a validator (Clique sealer).
fn sealer(seed: KeySeed, node: &str) -> ValidatorKey {
    let address = Key::derive(seed, Purpose::Validator, node).address().to_uppercase();
    ValidatorKey {
        public: address.clone(),
        address,
    }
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
    let sealers = nodes.map(|node| Key::derive(plan.key_seed(), Purpose::Validator, &node.name).address());
    let holders: BTreeSet<String> = receivers.chain(sealers).chain(funded).collect();
    let holders: Vec<String> = holders.into_iter().collect();
    let client = EthClient::new(rpc.connection());
    let (sum, burnt) = tokio::try_join!(client.total_balance(&holders, height), client.burned_fees(height))?;
    Ok(Balances {
        sum,
        supply: given.saturating_sub(burnt),
    })
}

/// Returns the addresses that get ether in the genesis: the sealers, and the accounts that steps send from.
fn funded(plan: &Plan) -> BTreeSet<String> {
    let sealers = sealers(plan).into_iter().map(hex::encode);
    sender_addresses(plan).chain(sealers).collect()
}

/// Returns the genesis sealers in turn order, which is the order of their addresses.
fn sealers(plan: &Plan) -> Vec<[u8; 20]> {
    let mut sealers: Vec<[u8; 20]> = genesis_validators(plan)
        .map(|node| Key::derive(plan.key_seed(), Purpose::Validator, &node.name).account())
        .collect();
    sealers.sort_unstable();
    sealers
}

/// Returns the template variables of one node. `sealers` are those of the genesis, in turn order.
fn node_variables(plan: &Plan, node: &Node, sealers: &[[u8; 20]]) -> Result<Value, ChainError> {
    let mut settings = node_settings(plan, node, |key, value| {
        let value = config::check(key, value)?;
        if key == config::VERBOSITY || forks::is_scheduled(key) {
            return Ok(None);
        }
        Ok(Some(value))
    })?;
    let forks = forks::keys(&plan.network.config, &node.config);
    settings.extend(forks.iter().map(|(key, height)| (key.as_str(), height.clone())));
    let key = Key::derive(plan.key_seed(), Purpose::Validator, node.key_owner());
    let seals_first_block = sealers.get(1) == Some(&key.account());
    // A future sealer has its key from the start. Other nodes reject its blocks until it is voted in.
    let keystore = if plan.ever_validates(node) || node.double_signs_as().is_some() {
        Some(json_file(&keystore::keystore_file(&key, seals_first_block)))
    } else {
        None
    };
    Ok(json!({ "settings": settings, "account": key.address(), "keystore": trialnet_template::secret(keystore) }))
}

#[cfg(test)]
mod tests;
