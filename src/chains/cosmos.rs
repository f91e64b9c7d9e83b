//! Cosmos SDK chains: the SDK's own `simd`, or any binary built with the SDK.
//!
//! Consensus, keys, configuration and most of the RPC are CometBFT's. The initial state of each module comes from the
//! binary's `init` command. Trialnet adds accounts, balances and validators with keys derived from the seed, so no
//! keyring is needed and the same plan always has the same genesis.
//!
//! Every node's operator has an account, as does every step that sends transactions.

mod accounts;
mod bank;
mod config;
mod converted;
mod decimal;
mod defaults;
mod detect;
mod evm;
mod fee;
mod generate;
mod genesis;
mod governance;
mod ibc;
mod import;
mod messages;
mod params;
mod proto;
mod query;
mod schema;
mod slashing;
mod tx;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::LazyLock;

use accounts::{account, account_number, configured_denom, denom, operator, power_reduction};
use config::{
    ACCOUNT_KEY_TYPE, BECH32_PREFIX, BOND_DENOM, COMMISSION_RATE, CONSENSUS_PREFIX, DENOM, FEE_MARKET, GAS_PRICE,
    GOV_VERSION, MINIMUM_GAS_PRICES, OPERATOR_PREFIX, POWER_REDUCTION,
};
use defaults::APP_FILE;
use fee::{GasPrices, is_denom};
use prost::Message as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use trialnet_chain::accounts::{COIN_TYPE, key_name};
use trialnet_chain::config::ValueKind;
use trialnet_chain::genesis::path::PathError;
use trialnet_chain::genesis::{PREFIX as GENESIS, path};
use trialnet_chain::keys::ed25519;
use trialnet_chain::network::{genesis_validators, json_file};
use trialnet_chain::tx::membership::has_action_id;
use trialnet_chain::tx::sender;
use trialnet_chain::workload::{Bank, SignedTransfer, TransferBalances, Workload};
use trialnet_chain::{
    Accounts, BalanceQueries, Balances, Chain, ChainCapabilities, ChainError, ChainInfo, ChainVariables, ConfigProblem,
    Configuration, EmptyBlocks, Jailing, JobOutputs, MembershipMethod, PowerTransactions, ReadyMadeHome, SENDERS,
    Transactions, TrustOptions, TxRequest, ValidatorKey, chain_id,
};
use trialnet_model::definition::query::Queries;
use trialnet_model::definition::spec::NodeAddresses;
use trialnet_model::definition::spec::{Addresses, JobOutput};
use trialnet_model::definition::{Definition, Job};
use trialnet_model::plan::binary::split_version;
use trialnet_model::plan::governance::Vote;
use trialnet_model::plan::membership::{ChangeMethod, PowerChange};
use trialnet_model::plan::upgrade::KeyMove;
use trialnet_model::{Action, Load, Ms, Network, Plan, Step, SyncMode, Version};
use trialnet_rpc::{BatchFuture, CometClient, Connection, NodeClient, Rpc, RpcError, RpcFuture};
use tx::{Account, Candidate, SignerData, build_tx, restake, send, unjail};

use crate::cometbft;
use crate::cometbft::config::CONFIG_FILE;
use crate::cometbft::consensus_key::{KEY_TYPE, KEY_TYPES};
use crate::cometbft::operator_files::{self, Overridden};
use crate::cometbft::ready_made::ReadyMadeFiles;
use crate::cometbft::{Cometbft, consensus_key};

/// The [`Chain`] implementation that configures and queries Cosmos SDK nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CosmosSdk;

/// The prefix of `app.toml` keys in a scenario.
const APP: &str = "app.";
/// The name of the job that runs the binary's `init`.
const SETUP_JOB: &str = "genesis";
/// The snapshot interval in blocks, used if any node state-syncs.
const SNAPSHOT_INTERVAL: i64 = 5;
/// The SDK's errors about the parts of a transaction that trialnet chooses.
const MALFORMED: [&str; 9] = [
    "insufficient fee",
    fee::CANNOT_PAY,
    "account sequence mismatch",
    "out of gas",
    "exceeds block max gas",
    "signature verification failed",
    "tx parse error",
    "invalid coin denomination",
    "memo too large",
];

static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo {
    template: Some(include_str!("cosmos/starter.toml")),
    services: &[("hermes", include_str!("cosmos/hermes.toml"))],
    ..ChainInfo::from_definition_file(concat!(
        include_str!("cosmos/definition.toml"),
        include_str!("cometbft/files.toml")
    ))
});

impl Chain for CosmosSdk {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    /// Returns the defaults for a release of `simd`, such as `0.53.9`, and for a version that is named after its
    /// binary, such as `wasmd-0.55.1`.
    fn version(&self, name: &str) -> Option<Version> {
        let parts: Vec<_> = name.split('.').map(|part| part.parse::<u16>().ok()).collect();
        let binary = match parts[..] {
            [Some(0), Some(45..), Some(_)] => format!("simd-{name}"),
            _ => split_version(name).map(|_| name.to_owned())?,
        };
        Some(Version {
            binary: Some(binary),
            ..Version::default()
        })
    }

    fn definition(&self, network: &Network) -> Definition {
        let mut definition = network.stored_definition().cloned().unwrap_or_default();
        cometbft::add_optional_ports(&mut definition, network);
        if INFO.evm_key.is_some_and(|key| network.ever_configures(key)) {
            evm::add_ports(&mut definition);
        }
        definition
    }

    fn detect(&self, plan: &Plan, outputs: &JobOutputs) -> Result<BTreeMap<String, Value>, ChainError> {
        let network = &plan.network;
        let version = &network.version;
        if network.nodes.iter().all(|node| node.version != *version) {
            let reason =
                format!("no node runs the network's version {version}, whose binary must generate the genesis");
            return Err(genesis::error(&reason));
        }
        detect::detect(plan, setup_output(outputs)?)
    }

    fn check_detected<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc) -> RpcFuture<'a, Option<ConfigProblem>> {
        Box::pin(detect::check_power_reduction(plan, rpc))
    }

    fn variables(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &JobOutputs,
    ) -> Result<ChainVariables, ChainError> {
        let network = &plan.network;
        let job = setup_output(outputs)?;
        let mut genesis = match ReadyMadeFiles(plan).genesis()? {
            Some(text) => text,
            None => json_file(&genesis::document(plan.genesis_plan(), job)?),
        };
        let mut overridden = Overridden::default();
        cometbft::genesis_time::start_now(&mut genesis, plan, addresses.time, &mut overridden)?;
        let core_defaults = evm::with_mempool_type(defaults::read(job, CONFIG_FILE), job);
        let app_file = defaults::read(job, APP_FILE);
        let mut nodes = Vec::new();
        for (index, node) in network.nodes.iter().enumerate() {
            let mut variables = cometbft::core_variables(plan, addresses, index, is_sdk_key, &mut overridden)?;
            let mut app = app_defaults(plan, addresses.nodes.get(&node.name));
            variables["own_app"] = "".into();
            if let Some(own) = operator_files::read(plan, node, APP_FILE)? {
                // The node's own file decides which prices it accepts. Without any, the node would not start.
                let key = MINIMUM_GAS_PRICES.trim_prefix(APP);
                if let Some(prices) = own
                    .get(key)
                    .and_then(toml::Value::as_str)
                    .filter(|text| !text.is_empty())
                {
                    app[key] = prices.into();
                }
                variables["own_app"] = defaults::adapt_app_file(own, &mut overridden).into();
            }
            for (key, value) in network.config.iter().chain(&node.config) {
                set_app_key(&mut app, key, value)?;
            }
            let app = toml::to_string(&app).map_err(|error| ChainError::of_config(node, error))?;
            variables["core_defaults"] = core_defaults.as_str().into();
            variables["app"] = app.into();
            nodes.push(variables);
        }
        Ok(ChainVariables {
            network: json!({
                "genesis": genesis, "app_defaults": app_file, "has_evm": evm::read_settings(job).is_some(),
            }),
            notices: overridden.into_notices(),
            nodes,
            keys: network
                .nodes
                .iter()
                .map(|node| (node.name.clone(), consensus_key::public_key(plan, &node.name)))
                .collect(),
        })
    }

    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        Cometbft.default_invariants(network)
    }

    fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(CometClient::new(connection).with_app_version())
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn workload(&self, _network: &Network) -> Option<Workload> {
        Some(Workload::Transfers(&Self))
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            derive_key: Some(ed25519),
            transactions: Some(&Self),
            messages: Some(&Self),
            inputs: Some(&Self),
            membership: Some(MembershipMethod::Transaction(&Self)),
            jailing: Some(&Self),
            governance: Some(&governance::Gov),
            state_sync: Some(state_sync_settings),
            accounts: Some(&Self),
            converted_accounts: Some(&Self),
            balances: Some(&Self),
            ibc: Some(&ibc::Ics20),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for CosmosSdk {
    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        let prefix = ValueKind::Matching(
            "a Bech32 prefix without upper-case letters, such as \"cosmos\"",
            |text| bech32::Hrp::parse(text).is_ok() && !text.contains(|char: char| char.is_ascii_uppercase()),
        );
        let denom = ValueKind::Matching("a denomination such as \"uatom\"", is_denom);
        let prices = ValueKind::Matching("a price such as \"0.025stake\"", |text| {
            GasPrices::parse(text).is_some()
        });
        match key {
            BECH32_PREFIX | OPERATOR_PREFIX | CONSENSUS_PREFIX => prefix.check(key, value).map(drop),
            DENOM | BOND_DENOM => denom.check(key, value).map(drop),
            GOV_VERSION => ValueKind::OneOf(&["v1", "v1beta1"]).check(key, value).map(drop),
            GAS_PRICE | MINIMUM_GAS_PRICES => prices.check(key, value).map(drop),
            FEE_MARKET => ValueKind::Flag.check(key, value).map(drop),
            KEY_TYPE if value.as_str().is_some_and(|name| name.starts_with("eth")) => {
                let problem = ConfigProblem::of_value(format!("`{key}` is the type of the consensus keys"));
                Err(problem.with_help("remove it; trialnet detects the type of the accounts' keys from the binary"))
            }
            KEY_TYPE => KEY_TYPES.check(key, value).map(drop),
            ACCOUNT_KEY_TYPE if !value.as_str().is_some_and(|url| url.starts_with('/')) => Err(
                ConfigProblem::wrong_value(key, "a type URL such as \"/cosmos.crypto.secp256k1.PubKey\"", value),
            ),
            COIN_TYPE if value.as_u64().is_none_or(|number| number >= 1 << 31) => Err(ConfigProblem::wrong_value(
                key,
                "a coin type of SLIP-44, such as 118",
                value,
            )),
            POWER_REDUCTION if accounts::parse_power_reduction(value).is_none() => Err(ConfigProblem::wrong_value(
                key,
                "a power of ten up to 10^18, such as 1000000",
                value,
            )),
            COMMISSION_RATE if decimal::from_json(value).is_none_or(|rate| rate > decimal::ONE) => Err(
                ConfigProblem::wrong_value(key, "a rate from 0 to 1, such as 0.1", value),
            ),
            _ if is_sdk_key(key) => Ok(()),
            _ => cometbft::config::check(key, value).map(drop),
        }
    }

    fn defaults_job(&self, definition: &Definition, key: &str) -> Option<Job> {
        // Trialnet sets the halt height itself.
        let is_app_key = key.starts_with(APP) && INFO.halt_key != Some(key);
        if !is_app_key && (is_sdk_key(key) || !cometbft::config::needs_binary(key)) {
            return None;
        }
        definition.jobs.iter().find(|job| job.name == SETUP_JOB).cloned()
    }

    fn check_with_binary(&self, key: &str, value: &Value, defaults: &JobOutput) -> Result<(), ConfigProblem> {
        let (path, prefix) = if key.starts_with(APP) {
            (APP_FILE, APP)
        } else {
            (CONFIG_FILE, "")
        };
        let check = |path, prefix, key: &str| {
            cometbft::config::check_in_file(defaults::written_file(defaults, path), prefix, key, value)
        };
        check(path, prefix, key).map_err(|problem| {
            let app_key = format!("{APP}{key}");
            match problem.key && check(APP_FILE, APP, &app_key).is_ok() {
                true => problem.with_help(format!(
                    "did you mean `{app_key}`? The keys of `app.toml` begin with `{APP}`"
                )),
                false => problem,
            }
        })
    }

    fn check_paths(&self, plan: &Plan, own: &BTreeMap<String, Value>) -> Vec<PathError> {
        let mut errors = genesis::check_paths(plan);
        let mut app = app_defaults(plan, None);
        for (key, value) in plan.network.config.iter().chain(own) {
            if let Err(error) = set_app_key(&mut app, key, value) {
                errors.push(error);
            }
        }
        errors
    }

    fn initial_height(&self, network: &Network) -> Option<u64> {
        cometbft::genesis::initial_height(&network.config)
    }

    fn empty_blocks(&self, plan: &Plan) -> Vec<EmptyBlocks> {
        // The prefix is the name of the executable, which a wrapper script or an image may hide.
        cometbft::empty_blocks::of_nodes(self, plan, |prefix| prefix.ends_with('_'))
    }

    fn is_shared(&self, key: &str) -> bool {
        INFO.detected_keys.contains(&key) || key.starts_with(GENESIS)
    }

    fn is_in_genesis(&self, key: &str) -> bool {
        let of_accounts = [BECH32_PREFIX, OPERATOR_PREFIX, ACCOUNT_KEY_TYPE, COIN_TYPE];
        of_accounts.contains(&key) || [DENOM, POWER_REDUCTION, KEY_TYPE].contains(&key) || key.starts_with(GENESIS)
    }

    fn read_home(&self, home: &Path) -> Result<ReadyMadeHome, String> {
        Cometbft.read_home(home)
    }

    fn import_genesis(&self, path: &Path, network: &mut Network) -> Result<(), String> {
        import::load(path, network)
    }
}

impl Accounts for CosmosSdk {
    fn check_balance(&self, amount: &str) -> Result<(), &'static str> {
        let help = "write positive amounts with their denominations, such as \"1000stake\" or \"1000stake,5utoken\"";
        genesis::parse_coins(amount).map(drop).ok_or(help)
    }

    fn check_address(&self, address: &str) -> Result<(), &'static str> {
        let help = "write a Bech32 address with a valid checksum, such as `keys show` prints";
        accounts::parse_address(address).map(drop).ok_or(help)
    }

    fn address(&self, plan: &Plan, name: &str) -> String {
        account(plan, &key_name(name)).address()
    }
}

impl Transactions for CosmosSdk {
    fn explain_code(&self) -> Option<ConfigProblem> {
        let message = "`code` is the bytecode of an Ethereum contract, in hex";
        let help = "store a CosmWasm contract with `tx = { from = \"validator-0\", message = { \"@type\" = \
                    \"/cosmwasm.wasm.v1.MsgStoreCode\", wasm_byte_code.file = \"./contract.wasm\" } }`";
        Some(ConfigProblem::of_value(message.to_owned()).with_help(help))
    }

    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8> {
        transfer_builder(plan, id.to_owned(), text.to_owned())(0)
    }

    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, numbers: &'a [u64]) -> BatchFuture<'a> {
        Box::pin(async move {
            if load.call.is_some() {
                return match evm::connect(rpc).await {
                    Ok(endpoint) => endpoint.send_load(plan, load, rpc, numbers).await,
                    Err(error) => vec![Err(error); numbers.len()],
                };
            }
            let plan = match fee::with_market_price(plan, rpc).await {
                Ok(plan) => plan,
                Err(error) => return vec![Err(error); numbers.len()],
            };
            let build = transfer_builder(&plan, sender(load, numbers[0]), "x".repeat(load.size));
            send_in_sequence(rpc, numbers[0] / SENDERS, numbers.len(), build).await
        })
    }

    fn sign_request<'a>(
        &'a self,
        plan: &'a Plan,
        signer: &'a str,
        request: TxRequest<'a>,
        rpc: &'a Rpc,
    ) -> RpcFuture<'a, Vec<u8>> {
        Box::pin(async move {
            match request {
                TxRequest::Payment { to, amount } => messages::sign_payment(plan, signer, to, amount, rpc).await,
                TxRequest::Contract { .. } => evm::connect(rpc).await?.sign_request(plan, signer, request).await,
            }
        })
    }

    fn correct_sequence(&self, plan: &Plan, tx: &[u8], error: &RpcError) -> Option<Vec<u8>> {
        let mut tx = proto::TxRaw::decode(tx).ok()?;
        let mut auth_info = proto::AuthInfo::decode(&*tx.auth_info).ok()?;
        let signer = auth_info.signer_infos.first_mut()?;
        signer.sequence = expected_sequence(error)?;
        let mut nodes = plan.network.nodes.iter().map(|node| &node.name);
        let node = nodes.find(|node| account(plan, &operator(node)).public_key() == signer.public_key)?;
        // A counted sequence is better: with it, a request that is repeated cannot change the stake twice.
        if plan.saved_plan().is_none() && !plan.steps.iter().any(|step| has_uncertain_tx(step, node)) {
            return None;
        }
        tx.auth_info = auth_info.encode_to_vec();
        let name = operator(node);
        let signed = tx::add_signature(tx, &account(plan, &name), &chain_id(plan), account_number(plan, &name));
        Some(signed.encode_to_vec())
    }

    fn with_current_fees<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc) -> RpcFuture<'a, Cow<'a, Plan>> {
        Box::pin(fee::with_market_price(plan, rpc))
    }

    fn advise_on(&self, log: &str) -> Option<&'static str> {
        if log.contains(fee::CANNOT_PAY) && fee::rejects_fee_or_signature(log) {
            return Some("the sender cannot pay the fee; give it a higher balance");
        }
        if !log.contains("insufficient fee") {
            return None;
        }
        Some("raise `gas_price` in `[network.config]`, or remove it to let trialnet choose")
    }

    fn is_malformed(&self, log: &str) -> bool {
        // From its start until its first block, a node verifies every signature against the account number 0.
        MALFORMED.iter().any(|text| log.contains(text)) && !log.contains("account number (0)")
    }

    fn rejects_fee_or_signature(&self, plan: &Plan, log: &str) -> bool {
        fee::rejects_fee_or_signature(log)
            || !log.contains(fee::MESSAGE_FAILED) && crate::ethereum::Signer.rejects_fee_or_signature(plan, log)
    }
}

impl Bank for CosmosSdk {
    fn sign_transfer(&self, plan: &Plan, sender: &str, nonce: u64, amount: u64, size: usize) -> SignedTransfer {
        let from = account(plan, sender);
        let memo = "x".repeat(size);
        let bytes = sign(
            plan,
            sender,
            &from,
            nonce,
            &send(&from, &recipient(plan, sender), amount),
            &memo,
        );
        let fee = GasPrices::of(plan)
            .fee(tx::gas(&memo))
            .find(|(token, _)| token == denom(plan));
        SignedTransfer {
            hash: hex::encode_upper(Sha256::digest(&bytes)),
            stated_fee: fee.map_or(0, |(_, amount)| amount),
            bytes,
        }
    }

    fn read_balances<'a>(
        &'a self,
        plan: &'a Plan,
        sender: &'a str,
        rpc: &'a Rpc,
        height: u64,
    ) -> RpcFuture<'a, TransferBalances> {
        Box::pin(async move {
            Ok(TransferBalances {
                sender: bank::balance(rpc, account(plan, sender).address(), denom(plan), height).await?,
                recipient: bank::balance(rpc, recipient(plan, sender).address(), denom(plan), height).await?,
            })
        })
    }

    /// A chain may refund unused gas, and charges nothing for a transaction that fails before its execution.
    fn read_fee<'a>(
        &'a self,
        _: &'a Plan,
        transfer: &'a SignedTransfer,
        _: &'a Rpc,
    ) -> RpcFuture<'a, RangeInclusive<u128>> {
        Box::pin(async { Ok(0..=transfer.stated_fee) })
    }
}

impl PowerTransactions for CosmosSdk {
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, _key: &ValidatorKey, _version: &str) -> Vec<u8> {
        staking_tx(plan, id, change)
    }
}

impl Jailing for CosmosSdk {
    /// Returns whether the scenario sets `signed_blocks_window`. Trialnet's default of 100,000 blocks is too long for
    /// an offline validator to be jailed during a test.
    fn has_fast_jailing(&self, network: &Network) -> bool {
        network
            .config
            .contains_key(&format!("{GENESIS}{}", genesis::SIGNED_WINDOW))
    }

    fn power_after_jail(&self, plan: &Plan, node: &str) -> u64 {
        let tokens = staked_tokens(plan, owner_of_key(plan, node, plan.steps.len()));
        u64::try_from(tokens / power_reduction(&plan.network)).unwrap_or(u64::MAX)
    }

    fn jailed_until<'a>(&'a self, plan: &'a Plan, step: &'a str, node: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, u64> {
        let index = plan.steps.iter().position(|other| has_action_id(other, step));
        let operator = account(plan, &operator(owner_of_key(plan, node, index.unwrap_or(0)))).operator();
        Box::pin(async move { slashing::jailed_until(plan, rpc, &operator).await })
    }

    fn tombstone<'a>(&'a self, plan: &'a Plan, node: &'a str, rpc: &'a Rpc) -> RpcFuture<'a, Option<String>> {
        Box::pin(async move {
            let operator = account(plan, &operator(node)).operator();
            slashing::tombstone(plan, rpc, &operator).await
        })
    }
}

impl BalanceQueries for CosmosSdk {
    fn balances<'a>(&'a self, plan: &'a Plan, rpc: &'a Rpc, height: u64) -> RpcFuture<'a, Balances> {
        Box::pin(bank::balances(rpc, denom(plan), height))
    }
}

/// Returns the `config.toml` keys that make a node use state sync.
fn state_sync_settings(trusted: &TrustOptions) -> BTreeMap<String, Value> {
    let settings: [(&str, Value); 5] = [
        ("statesync.enable", true.into()),
        ("statesync.rpc_servers", trusted.servers.join(",").into()),
        ("statesync.trust_height", trusted.height.into()),
        ("statesync.trust_hash", trusted.hash.as_str().into()),
        // The minimum that CometBFT accepts.
        ("statesync.discovery_time", "5s".into()),
    ];
    settings.map(|(key, value)| (key.to_owned(), value)).into()
}

/// Returns whether a configuration key belongs to the SDK rather than to CometBFT.
fn is_sdk_key(key: &str) -> bool {
    CosmosSdk.is_shared(key) || key.starts_with(APP) || key == KEY_TYPE
}

/// Returns the output of the definition's only job.
fn setup_output(outputs: &JobOutputs) -> Result<&JobOutput, ChainError> {
    outputs
        .get(SETUP_JOB)
        .ok_or_else(|| genesis::error("the `init` job that generates the genesis has not run"))
}

/// Returns the `app.toml` settings that trialnet needs for a node with these addresses.
fn app_defaults(plan: &Plan, reserved: Option<&NodeAddresses>) -> Value {
    let ip = reserved.map_or(IpAddr::from(Ipv4Addr::LOCALHOST), |node| node.ip);
    let rest_port = reserved
        .and_then(|node| node.ports.get("rest").copied())
        .unwrap_or(1317);
    let grpc_port = reserved
        .and_then(|node| node.ports.get("grpc").copied())
        .unwrap_or(9090);
    let mut document = json!({
        "minimum-gas-prices": format!("0{}", denom(plan)),
        "api": { "enable": true, "address": format!("tcp://{ip}:{rest_port}") },
        "grpc": { "enable": true, "address": format!("{ip}:{grpc_port}") },
        "grpc-web": { "enable": false, "address": format!("{ip}:9091") },
    });
    evm::set_addresses(&mut document, ip, |port| reserved?.ports.get(port).copied());
    if plan.network.nodes.iter().any(|node| node.sync == SyncMode::State) {
        // SDK 0.45 refuses to snapshot a height that it will prune. A `snapshot-keep-recent` of 0 keeps all snapshots.
        document["pruning"] = "nothing".into();
        document["state-sync"] = json!({ "snapshot-interval": SNAPSHOT_INTERVAL, "snapshot-keep-recent": 0 });
    }
    document
}

/// Sets a key that starts with `app.` in `document`, the content of `app.toml`. Ignores all other keys.
fn set_app_key(document: &mut Value, key: &str, value: &Value) -> Result<(), PathError> {
    if key.starts_with(APP) {
        toml::Value::try_from(value)
            .map_err(|error| PathError::invalid(key, format!("the value cannot be written as TOML: {error}")))?;
        *path::entry(document, APP, key)? = value.clone();
    }
    Ok(())
}

/// Sends the transaction that `make` builds for the account sequence number `sequence`, like [`send_in_sequence`].
async fn send_with_sequence(rpc: &Rpc, sequence: u64, make: impl Fn(u64) -> Vec<u8>) -> Result<String, RpcError> {
    send_in_sequence(rpc, sequence, 1, make).await.remove(0)
}

/// Sends the `count` transactions that `make` builds for the account sequence numbers (nonces) from `first` on. If the
/// node rejects the first one and names the number that it expects, retries once from that number. Any further mismatch
/// is not one of [`MALFORMED`], because faults and the rejection of an earlier transaction cause that too.
async fn send_in_sequence(
    rpc: &Rpc,
    first: u64,
    count: usize,
    make: impl Fn(u64) -> Vec<u8>,
) -> Vec<Result<String, RpcError>> {
    let mut results = rpc.send_txs(&build_in_sequence(first, count, &make)).await;
    if let Err(error) = &results[0]
        && let Some(expected) = expected_sequence(error)
    {
        results = rpc.send_txs(&build_in_sequence(expected, count, &make)).await;
    }
    for result in &mut results {
        if let Err(error) = result
            && let Some(expected) = expected_sequence(error)
            && let RpcError::Refused { message, .. } = error
        {
            *message = format!("the node now expects the sequence number {expected}");
        }
    }
    results
}

fn build_in_sequence(first: u64, count: usize, make: impl Fn(u64) -> Vec<u8>) -> Vec<Vec<u8>> {
    (first..=u64::MAX).take(count).map(make).collect()
}

/// Parses the expected sequence from an `ErrWrongSequence`: `account sequence mismatch, expected 5, got 4`.
fn expected_sequence(error: &RpcError) -> Option<u64> {
    let RpcError::Refused { message, .. } = error else {
        return None;
    };
    let (_, after) = message.split_once("sequence mismatch, expected ")?;
    after.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// Returns a function that signs, for a sequence number, a transfer of one token from the account named `from`.
fn transfer_builder(plan: &Plan, from: String, memo: String) -> impl Fn(u64) -> Vec<u8> {
    let sender = account(plan, &from);
    let message = send(&sender, &recipient(plan, &from), 1);
    move |sequence| sign(plan, &from, &sender, sequence, &message, &memo)
}

/// Returns the account that receives all transfers from the account named `from`.
fn recipient(plan: &Plan, from: &str) -> Account {
    account(plan, &format!("to {from}"))
}

/// Builds a transaction with one message that the account derived from `name` signs, and whose fee it pays.
fn sign(plan: &Plan, name: &str, account: &Account, sequence: u64, message: &proto::Any, memo: &str) -> Vec<u8> {
    sign_body(plan, name, account, sequence, tx::body(message, memo), tx::gas(memo))
}

/// Builds a transaction like [`sign`], from an encoded `TxBody` and a gas limit.
fn sign_body(plan: &Plan, name: &str, account: &Account, sequence: u64, body: Vec<u8>, gas: u64) -> Vec<u8> {
    let of = SignerData {
        chain_id: &chain_id(plan),
        number: account_number(plan, name),
        sequence,
        prices: GasPrices::of(plan),
    };
    build_tx(body, gas, account, &of).encode_to_vec()
}

/// Builds the transaction with which the step `id` changes a validator's voting power.
///
/// The transaction creates the validator, raises or lowers its stake, or unjails it. It is signed by the operator
/// account of the node that first had the validator's consensus key, because upgrades can move keys between nodes.
fn staking_tx(plan: &Plan, id: &str, PowerChange { validator, power }: &PowerChange) -> Vec<u8> {
    let step_index = plan.steps.iter().position(|step| has_action_id(step, id));
    let step_index = step_index.unwrap_or(plan.steps.len());
    let owner = owner_of_key(plan, validator, step_index);
    let earlier = staked_powers(plan, owner, step_index);
    let before = earlier.last().copied();
    let name = operator(owner);
    let account = account(plan, &name);

    let message = if plan.steps.get(step_index).map(change_method) == Some(ChangeMethod::Unjail) {
        unjail(&account)
    } else if let Some(before) = before {
        restake(&account, before, *power)
    } else {
        let candidate = Candidate {
            moniker: owner,
            key: &consensus_key::public_key(plan, owner).public,
            power: *power,
            commission: tx::commission(plan),
        };
        candidate.message(&account)
    };
    // Each earlier staking transaction and each vote has used one of the operator's sequence numbers.
    let sequence = (earlier.len() + count_votes(plan, owner, step_index)) as u64;
    sign(plan, &name, &account, sequence, &message, "")
}

/// Returns on how many proposals the operator of `owner` has voted before the step with index `before`.
fn count_votes(plan: &Plan, owner: &str, before: usize) -> usize {
    let mut votes = plan
        .saved_plan()
        .map_or(0, |saved| count_votes(saved, owner, usize::MAX));
    for (step, _) in plan.proposers() {
        if step.index < before && step.vote_of(owner) != Vote::None && has_stake(plan, owner, step.index) {
            votes += 1;
        }
    }
    votes
}

/// Returns whether the plan does not show how many sequence numbers of the operator of `node` a step uses.
fn has_uncertain_tx(step: &Step, node: &str) -> bool {
    match &step.action {
        Action::Tx(tx) => tx.signer() == Some(node),
        // The chain may refuse the submission, so that no vote follows.
        Action::Propose(propose) => propose.fails.is_some(),
        _ => false,
    }
}

/// Returns the stake of the validator of `owner` after all steps of `plan`, with its slashes for downtime.
fn staked_tokens(plan: &Plan, owner: &str) -> u128 {
    let reduction = power_reduction(&plan.network);
    let mut tokens = match plan.saved_plan() {
        Some(saved) => staked_tokens(saved, owner),
        None => staked_powers(plan, owner, 0)
            .first()
            .map_or(0, |power| u128::from(*power) * reduction),
    };
    for (step, node, power) in plan.power_changes() {
        if owner_of_key(plan, node, step.index) != owner || matches!(step.action, Action::Upgrade(_)) {
            continue;
        }
        tokens = match change_method(step) {
            ChangeMethod::Jail => slashing::slash_for_downtime(&plan.network, tokens),
            _ => u128::from(power) * reduction + tokens % reduction,
        };
    }
    tokens
}

/// Returns the voting power after each staking transaction that the operator of `owner` has sent before the step with
/// index `before`, starting with its genesis transaction.
fn staked_powers(plan: &Plan, owner: &str, before: usize) -> Vec<u64> {
    let mut powers = match plan.saved_plan() {
        Some(saved) => staked_powers(saved, owner, usize::MAX),
        None => genesis_validators(plan)
            .find(|node| node.name == owner)
            .map(|node| node.power)
            .into_iter()
            .collect::<Vec<_>>(),
    };
    for (step, node, power) in plan.power_changes() {
        // Key moves and jailing keep the stake and involve no transaction.
        let sends_tx =
            !matches!(step.action, Action::Upgrade(_) | Action::Expect(_)) && change_method(step) != ChangeMethod::Jail;
        if step.index < before && sends_tx && owner_of_key(plan, node, step.index) == owner {
            powers.push(power);
        }
    }
    powers
}

/// Returns whether the operator of `owner` has a stake at the step with index `step`. Only such operators vote, because
/// some chains refuse other votes.
fn has_stake(plan: &Plan, owner: &str, step: usize) -> bool {
    staked_powers(plan, owner, step).last().is_some_and(|power| *power > 0)
}

/// Returns the method by which a step changes the validator set; `Request` for any step that does not choose one.
fn change_method(step: &Step) -> ChangeMethod {
    match &step.action {
        Action::Membership(membership) => membership.by,
        _ => ChangeMethod::Request,
    }
}

/// Returns the first owner of the consensus key that `node` has at the step with index `step`. The result differs from
/// `node` only if an earlier upgrade step swapped the keys of two nodes.
fn owner_of_key<'a>(plan: &'a Plan, node: &'a str, step: usize) -> &'a str {
    let earlier = plan.upgrades().filter(|(other, _)| other.index < step);
    let moves: Vec<&KeyMove> = earlier.filter_map(|(_, upgrade)| upgrade.keys.as_ref()).collect();
    // Follow the key back through the swaps, from the latest to the first.
    let mut owner = node;
    for KeyMove { from, to, .. } in moves.into_iter().rev() {
        if owner == from {
            owner = to;
        } else if owner == to {
            owner = from;
        }
    }
    owner
}

#[cfg(test)]
mod tests {
    use trialnet_chain::{ExternalKeys, tx_bytes};
    use trialnet_model::definition::spec::NodeSpec;
    use trialnet_model::plan::membership::Membership;
    use trialnet_model::plan::upgrade::{Gate, OnFailure, Settings, Strategy, Upgrade};
    use trialnet_model::{Tx, TxBody};
    use trialnet_samples::{plan, render, set_tx_steps};

    use super::*;

    fn text<'a>(spec: &'a NodeSpec, path: &str) -> &'a str {
        let files = &spec.components[0].files;
        let file = files.iter().find(|file| file.path.to_str() == Some(path)).unwrap();
        std::str::from_utf8(file.content.inline_bytes()).unwrap()
    }

    #[test]
    fn renders_node_files() {
        let mut plan = plan("cosmos-sdk", 4, 1);
        for (key, value) in [
            ("app.api.enable", json!(true)),
            ("genesis.app_state.gov.params.quorum", json!("0.5")),
            ("consensus.timeout_propose", json!("2s")),
        ] {
            assert_eq!(CosmosSdk.check_config("0.46.16", key, &value), Ok(()));
            plan.network.config.insert(key.into(), value);
        }
        let rendered = render(&plan).unwrap();
        let spec = &rendered.nodes[1];
        let app: toml::Table = text(spec, "config/app.toml").parse().unwrap();
        assert_eq!(app["api"]["enable"].as_bool(), Some(true));
        assert_eq!(app["grpc"]["address"].as_str(), Some("127.99.0.2:9090"));
        let core: toml::Table = text(spec, "config/config.toml").parse().unwrap();
        assert_eq!(core["consensus"]["timeout_propose"].as_str(), Some("2s"));
        assert!(!core.contains_key("app"));
        let genesis: Value = serde_json::from_str(text(spec, "config/genesis.json")).unwrap();
        assert_eq!(genesis["app_state"]["genutil"]["gen_txs"].as_array().unwrap().len(), 4);
        assert_eq!(genesis["app_state"]["bank"]["balances"].as_array().unwrap().len(), 5);
        assert_eq!(genesis["app_state"]["gov"]["params"]["quorum"], "0.5");
        assert!(CosmosSdk.check_config("0.46.16", "p2p.laddr", &json!("x")).is_err());
        assert!(
            CosmosSdk
                .check_config("0.46.16", "bech32_prefix", &json!("Osmo"))
                .is_err()
        );
    }

    #[test]
    fn any_prefix_that_bech32_allows_is_valid() {
        for prefix in ["c4e", "lava@", "addr_safro", "6x", "did:com:"] {
            assert_eq!(CosmosSdk.check_config("", BECH32_PREFIX, &json!(prefix)), Ok(()));
            let mut plan = plan("cosmos-sdk", 1, 0);
            plan.network.config.insert(BECH32_PREFIX.into(), prefix.into());
            let (found, _) = bech32::decode(&account(&plan, "a").address()).unwrap();
            assert_eq!(found.as_str(), prefix);
        }
    }

    #[test]
    fn an_operators_app_file_keeps_its_prices_but_not_its_addresses() {
        let mut plan = plan("cosmos-sdk", 2, 0);
        let published = "minimum-gas-prices = '0.025uatom'\nhalt-time = 5\n[grpc]\naddress = '0.0.0.0:9090'";
        let files = &mut plan.network.overrides.network.files;
        files.insert(APP_FILE.to_owned(), published.into());
        let rendered = render(&plan).unwrap();
        let app: toml::Table = text(&rendered.nodes[1], APP_FILE).parse().unwrap();
        assert_eq!(app["minimum-gas-prices"].as_str(), Some("0.025uatom"));
        assert_eq!(app["grpc"]["address"].as_str(), Some("127.99.0.2:9090"));
        assert!(rendered.notices[0].ends_with("app.toml: grpc.address, halt-time"));
    }

    /// Builds the genesis with these keys, for a binary that has the `gov` module.
    fn genesis_with(keys: &[(&str, Value)]) -> Result<Value, ChainError> {
        let mut plan = plan("cosmos-sdk", 2, 0);
        for (key, value) in keys {
            plan.network.config.insert(format!("genesis.{key}"), value.clone());
        }
        let mut state = genesis::placeholder_state();
        state["gov"] = json!({ "deposit_params": { "min_deposit": [] } });
        let file = json!({ "app_state": state }).to_string().into_bytes();
        genesis::document(
            &plan,
            &JobOutput {
                files: [("genesis/config/genesis.json".to_owned(), file)].into(),
                ..JobOutput::default()
            },
        )
    }

    #[test]
    fn genesis_keys_may_have_list_indices() {
        let document = genesis_with(&[("app_state.gov.deposit_params.min_deposit.0.amount", json!(7))]).unwrap();
        let deposit = &document["app_state"]["gov"]["deposit_params"]["min_deposit"];
        assert_eq!(*deposit, json!([{ "denom": tx::STAKE, "amount": "7" }]));
        for key in [
            "app_state.gov.deposit_params.min_deposit.1.amount",
            "app_state.gov.deposit_params.max_deposit.0",
            "chain_id.0",
            "consensus_params.block.max_gaz",
            "consensus.params.block.max_gaz",
        ] {
            let error = genesis_with(&[(key, json!("7"))]).unwrap_err();
            assert!(error.reason.contains(&format!("`genesis.{key}`")), "{error}");
        }
    }

    #[test]
    fn genesis_transactions_sign_the_account_number_if_the_initial_height_is_above_1() {
        let second_signature = |height: u64| {
            let document = genesis_with(&[("initial_height", json!(height))]).unwrap();
            assert_eq!(document["initial_height"], height.to_string());
            document["app_state"]["genutil"]["gen_txs"][1]["signatures"].clone()
        };
        assert_ne!(second_signature(1), second_signature(2));
    }

    fn power(id: &str, validator: &str, power: u64) -> Tx {
        Tx {
            id: id.into(),
            body: TxBody::Power {
                validator: validator.into(),
                power,
            },
            node: "validator-0".into(),
            fails: None,
            from: None,
        }
    }

    fn text_of(plan: &Plan, tx: &Tx) -> String {
        let bytes = tx_bytes(
            crate::chain_by_name(&plan.network.chain),
            plan,
            &ExternalKeys::new(),
            tx,
            INFO.default_version,
        )
        .unwrap();
        String::from_utf8_lossy_owned(bytes)
    }

    #[test]
    fn operators_are_funded_for_later_stakes() {
        let mut plan = plan("cosmos-sdk", 1, 1);
        let all = [
            power("new", "full-0", 2_000_000),
            power("gone", "full-0", 0),
            power("again", "full-0", 3_000_000),
        ];
        set_tx_steps(&mut plan, &all);
        let rendered = render(&plan).unwrap();
        let genesis: Value = serde_json::from_str(text(&rendered.nodes[0], "config/genesis.json")).unwrap();
        let balances = genesis["app_state"]["bank"]["balances"].as_array().unwrap();
        let amount = |balance: &Value| balance["coins"][0]["amount"].as_str().unwrap().parse::<u128>().unwrap();
        assert!(balances.iter().map(amount).min() > Some(5_000_000 * tx::DEFAULT_POWER_REDUCTION));
    }

    #[test]
    fn power_change_stakes_the_difference() {
        let mut plan = plan("cosmos-sdk", 4, 1);
        let all = [
            power("more", "validator-1", 15),
            power("less", "validator-1", 5),
            power("new", "full-0", 7),
            power("gone", "full-0", 0),
            power("again", "full-0", 8),
        ];
        set_tx_steps(&mut plan, &all);
        let has = |tx: &Tx, fragments: [&str; 2]| {
            let text = text_of(&plan, tx);
            assert!(fragments.iter().all(|fragment| text.contains(fragment)), "{text}");
        };
        has(&all[0], ["MsgDelegate", "5000000"]);
        has(&all[1], ["MsgUndelegate", "10000000"]);
        has(&all[2], ["MsgCreateValidator", "7000000"]);
        // With no stake at all, the validator would be jailed and stay jailed.
        has(&all[3], ["MsgUndelegate", "6999999"]);
        has(&all[4], ["MsgDelegate", "7999999"]);
    }

    /// Jailing removes the power but keeps the stake, and does not advance the operator's sequence.
    #[test]
    fn jailed_validator_keeps_its_stake() {
        let mut plan = plan("cosmos-sdk", 4, 1);
        let all = [
            power("jailed", "validator-1", 0),
            power("out", "validator-1", 10),
            power("more", "validator-1", 12),
        ];
        set_tx_steps(&mut plan, &all);
        let membership = |tx: &Tx, by, power| {
            Action::Membership(Membership {
                id: tx.id.clone(),
                by,
                changes: vec![PowerChange {
                    validator: "validator-1".into(),
                    power,
                }],
                through: vec!["validator-0".into()],
                within: Ms::secs(1),
            })
        };
        plan.steps[0].action = membership(&all[0], ChangeMethod::Jail, 0);
        plan.steps[1].action = membership(&all[1], ChangeMethod::Unjail, 10);
        let operator = account(&plan, &operator("validator-1")).operator();
        let out = text_of(&plan, &all[1]);
        assert!(out.contains("MsgUnjail") && out.contains(&operator), "{out}");
        let more = text_of(&plan, &all[2]);
        assert!(more.contains("MsgDelegate") && more.contains("2000000"), "{more}");
        // Only an earlier step differs, so any difference in the bytes comes from the sequence.
        let without = |index: usize| {
            let mut plan = plan.clone();
            plan.steps[index].action = Action::Wait(Ms(1));
            text_of(&plan, &all[2])
        };
        assert_eq!(without(0), more, "jailing sends no transaction");
        assert_ne!(without(1), more, "unjailing sends a transaction");
    }

    /// After a key move, the old holder's operator still has the stake, and the new holder's operator has none.
    #[test]
    fn operator_follows_a_moved_key() {
        let mut plan = plan("cosmos-sdk", 4, 1);
        let moved = power("moved", "validator-0", 0);
        let all = [moved, power("more", "full-0", 12), power("new", "validator-0", 7)];
        set_tx_steps(&mut plan, &all);
        plan.steps[0].action = Action::Upgrade(key_move("validator-0", "full-0"));
        let account = |node: &str| account(&plan, &operator(node)).operator();
        let (more, new) = (text_of(&plan, &all[1]), text_of(&plan, &all[2]));
        assert!(more.contains("MsgDelegate") && more.contains("2000000"), "{more}");
        assert!(more.contains(&account("validator-0")), "{more}");
        assert!(
            new.contains("MsgCreateValidator") && new.contains(&account("full-0")),
            "{new}"
        );
        assert_eq!(owner_of_key(&plan, "full-0", 0), "full-0");
    }

    fn key_move(from: &str, to: &str) -> Upgrade {
        Upgrade {
            id: "moved".into(),
            to: INFO.default_version.into(),
            settings: Settings::default(),
            undoes: None,
            keys: Some(KeyMove {
                from: from.into(),
                to: to.into(),
                power: 10,
            }),
            halt: None,
            halt_messages: Vec::new(),
            supervised: false,
            replays: None,
            proposal: None,
            strategy: Strategy::AllAtOnce,
            batches: Vec::new(),
            pause: Ms(0),
            gate: Gate {
                blocks: 1,
                within: Ms::secs(1),
            },
            on_failure: OnFailure::Stop,
            expect_version: INFO.default_version.into(),
            max_unavailable: None,
            changes: None,
        }
    }

    #[test]
    fn only_errors_about_trialnets_choices_are_malformed() {
        let signature = |number| format!("signature verification failed; please verify account number ({number})");
        assert!(CosmosSdk.is_malformed("insufficient fees; got:  required: 12502stake: insufficient fee"));
        assert!(CosmosSdk.is_malformed("1stake is smaller than 2stake: insufficient funds: insufficient funds"));
        assert!(CosmosSdk.is_malformed("account sequence mismatch, expected 2, got 1: incorrect account sequence"));
        assert!(CosmosSdk.is_malformed(&signature(3)));
        assert!(!CosmosSdk.is_malformed(&signature(0)));
        assert!(!CosmosSdk.is_malformed("spendable balance 1stake is smaller than 2stake: insufficient funds"));
    }

    #[test]
    fn parses_expected_sequence_from_error() {
        let refused = |message: &str| RpcError::refused(32, message.to_owned());
        let message = "account sequence mismatch, expected 5, got 4: incorrect account sequence";
        assert_eq!(expected_sequence(&refused(message)), Some(5));
        assert_eq!(expected_sequence(&refused("out of gas")), None);
    }
}
