//! Chains of the Cosmos SDK: `simd`, which comes with the SDK, or any program that is made with it.
//!
//! Consensus, keys, configuration and most of RPC are CometBFT's. What is the application's own comes from its program: `init` prints the state that
//! every module begins with. The accounts, balances and validators are put in here, with keys that follow from the seed, so that nothing
//! of a program's keyring is needed, and the same plan has the same genesis.
//!
//! A power of 1 is a stake of a million tokens. Everybody has an account, and each step that sends one of its own.

mod bank;
mod genesis;
mod governance;
mod proto;
mod tx;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::{Value, json};
use trialnet_model::membership::{By, PowerChange};
use trialnet_model::quorum::Engine;
use trialnet_model::spec::{Addresses, File, Job, JobOutput, NodeAddresses, NodeSpec, Port, Program, Write};
use trialnet_model::upgrade::KeyMove;
use trialnet_model::{Action, Load, Ms, Network, Node, Plan, Role, Step, SyncBy, Version};
use tx::{Account, Candidate, For, STAKE, restake, send, signed, unjail};

use super::cometbft::{self, Cometbft, Family};
use super::genesis::PREFIX as GENESIS;
use super::membership::asks;
use super::path::{self, PathError};
use super::rpc::{Rpc, RpcError};
use super::{
    Answer, Balances, ChainAdapter, ChainError, ChangedBy, ConfigProblem, Dialect, ForeignKeys, Governance, HOME,
    Rendered, SENDERS, StateSync, ValidatorKey, addresses_of, chain_id, comet_ports, home, insert, json_file,
    program_of, single, validator_key,
};

/// The adapter.
#[derive(Clone, Copy, Debug)]
pub(super) struct CosmosSdk;

/// A node's only component.
const COMPONENT: &str = "node";
/// The version taken when the file names none.
const DEFAULT_VERSION: &str = "0.46.16";
/// The job that asks the program for its genesis, and the folder that this leaves.
const INIT: &str = "genesis";
const INIT_LIMIT: Ms = Ms::secs(60);

/// What keys of `app.toml` begin with in a scenario.
const APP: &str = "app.";
/// After how many blocks each a node offers the application's state, where some begin with it.
const SNAPSHOTS: i64 = 5;
/// With what addresses begin.
const PREFIX: &str = "bech32_prefix";

impl ChainAdapter for CosmosSdk {
    fn name(&self) -> &'static str {
        "cosmos-sdk"
    }

    fn engine(&self) -> Engine {
        Engine::Bft
    }

    fn dialect(&self, _network: &Network) -> Dialect {
        Dialect::Cosmos
    }

    fn default_version(&self) -> &'static str {
        DEFAULT_VERSION
    }

    /// Those of `simd`.
    fn version(&self, name: &str) -> Option<Version> {
        let rest = name.strip_prefix("0.45.").or_else(|| name.strip_prefix("0.46."))?;
        let fits = !rest.is_empty() && rest.len() <= 3 && rest.bytes().all(|byte| byte.is_ascii_digit());
        fits.then(|| Version {
            binary: Some(format!("simd-{name}")),
            reports: Some(name.to_owned()),
            ..Version::default()
        })
    }

    fn default_block_time(&self) -> Ms {
        Ms::secs(1)
    }

    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        // Bech32 allows 83 characters, including the suffix `valoper`.
        let lower = |text: &str| (1..=76).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_lowercase());
        if key == PREFIX && !value.as_str().is_some_and(lower) {
            return Err(ConfigProblem {
                message: format!("`{key}` takes up to 76 lower-case letters such as \"cosmos\", not {value}"),
                help: None,
                key: false,
            });
        }
        if is_own(key) {
            return Ok(());
        }
        cometbft::check_core(key, value).map_err(|mut problem| {
            if problem.key && problem.help.is_none() {
                problem.help = Some(format!(
                    "keys of app.toml begin with `{APP}`, those of the genesis with `{GENESIS}`"
                ));
            }
            problem
        })
    }

    fn check_paths(&self, plan: &Plan, own: &BTreeMap<String, Value>) -> Vec<PathError> {
        let mut errors = genesis::check_paths(plan);
        let mut app = app_defaults(plan, Ipv4Addr::LOCALHOST.into());
        let keys = plan.network.config.iter().chain(own);
        errors.extend(keys.filter_map(|(key, value)| set_app_key(&mut app, key, value).err()));
        errors
    }

    fn initial_height(&self, network: &Network) -> Option<u64> {
        super::genesis::initial_height(&network.config)
    }

    fn is_shared(&self, key: &str) -> bool {
        key == PREFIX || key.starts_with(GENESIS)
    }

    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        Cometbft.topology(nodes)
    }

    fn ports(&self, _network: &Network) -> Vec<Port> {
        comet_ports()
    }

    fn alarms(&self) -> &'static [&'static str] {
        &[
            "panic: ",
            "CONSENSUS FAILURE!!!",
            "wrong Block.Header",
            "NEEDED at height",
            "BINARY UPDATED BEFORE TRIGGER",
            "failed to load latest version",
        ]
    }

    fn halt_key(&self) -> Option<&'static str> {
        Some("app.halt-height")
    }

    fn state_sync(&self) -> Option<StateSync> {
        Some(|trusted| {
            let settings: [(&str, Value); 5] = [
                ("statesync.enable", true.into()),
                ("statesync.rpc_servers", trusted.servers.join(",").into()),
                ("statesync.trust_height", trusted.height.into()),
                ("statesync.trust_hash", trusted.hash.as_str().into()),
                // The least that it takes.
                ("statesync.discovery_time", "5s".into()),
            ];
            settings.map(|(key, value)| (key.to_owned(), value)).into()
        })
    }

    fn changes_validators(&self) -> Option<ChangedBy> {
        Some(ChangedBy::Transaction)
    }

    fn jails(&self) -> bool {
        true
    }

    /// Only where the file says after how many blocks: see `genesis::suited`.
    fn jails_soon(&self, network: &Network) -> bool {
        network
            .config
            .contains_key(&format!("{GENESIS}{}", genesis::SIGNED_WINDOW))
    }

    /// The bank names all holders since SDK 0.46.
    fn tells_balances(&self, version: &str) -> Option<bool> {
        Some(!version.starts_with("0.45."))
    }

    fn text_tx(&self, plan: &Plan, id: &str, text: &str) -> Vec<u8> {
        transfer(plan, id, 0, text)
    }

    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, _key: &ValidatorKey, _version: &str) -> Vec<u8> {
        staked(plan, id, change)
    }

    fn send_load<'a>(&'a self, plan: &'a Plan, load: &'a Load, rpc: &'a Rpc, n: u64) -> Answer<'a, String> {
        Box::pin(send_load(plan, load, rpc, n))
    }

    fn balances<'a>(&'a self, _plan: &'a Plan, rpc: &'a Rpc, height: u64) -> Answer<'a, Balances> {
        Box::pin(bank::balances(rpc, height))
    }

    /// Of a program with the few modules that everybody has.
    fn stand_ins(&self, _plan: &Plan) -> BTreeMap<String, JobOutput> {
        let printed = json!({ "app_message": genesis::placeholder_state() });
        let stdout = printed.to_string().into_bytes();
        BTreeMap::from([(INIT.to_owned(), JobOutput { stdout })])
    }

    fn signed(&self) -> Option<&'static [&'static str]> {
        Cometbft.signed()
    }

    fn governance(&self) -> Option<&dyn Governance> {
        Some(&governance::Gov)
    }

    fn volumes(&self, _network: &Network) -> Vec<String> {
        vec![HOME.to_owned()]
    }

    fn components(&self, _network: &Network) -> Vec<&'static str> {
        vec![COMPONENT]
    }

    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        Cometbft.default_invariants(network)
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(vec![super::named_by_version(node, program(plan, node)?)])
    }

    /// The SDK overrides `config.toml` and `app.toml` with variables named after the binary, such as `SIMD_P2P_LADDR`.
    fn overriding_env(&self, binary: &str) -> Vec<String> {
        vec![format!("{}_", binary.to_uppercase().replace(['.', '-'], "_"))]
    }

    /// The state that each module of the program begins with, which only the program knows.
    fn prepare(&self, plan: &Plan, _addresses: &Addresses) -> Result<Vec<Job>, ChainError> {
        let Some(node) = plan
            .network
            .nodes
            .iter()
            .find(|node| node.version == plan.network.version)
        else {
            return Err(ChainError {
                what: "the genesis".into(),
                why: format!("no node runs version {}, whose program makes it", plan.network.version),
            });
        };
        let args = ["init", "trialnet", "--chain-id", &chain_id(plan), "--home", INIT];
        Ok(vec![Job {
            name: INIT.into(),
            program: program(plan, node)?,
            args: args.map(str::to_owned).into(),
            env: BTreeMap::new(),
            user: user(plan, node),
            limit: INIT_LIMIT,
            node: None,
            volumes: Vec::new(),
        }])
    }

    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError> {
        let printed = outputs.get(INIT).ok_or_else(|| ChainError {
            what: "the genesis".into(),
            why: "the chain's program makes it, and that has not been done".into(),
        })?;
        let genesis = json_file(&genesis::document(plan, printed)?);
        let nodes = plan.network.nodes.iter().enumerate();
        let nodes = nodes.map(|(index, node)| node_spec(plan, addresses, index, node, &genesis));
        Ok(Rendered {
            nodes: nodes.collect::<Result<_, _>>()?,
            keys: ForeignKeys::new(),
            ..Rendered::default()
        })
    }
}

/// Whether a key of the configuration is none of CometBFT's.
fn is_own(key: &str) -> bool {
    key == PREFIX || key.starts_with(APP) || key.starts_with(GENESIS)
}

/// With what the addresses of the chain begin.
fn bech32_prefix(plan: &Plan) -> &str {
    let given = plan.network.config.get(PREFIX).and_then(Value::as_str);
    given.unwrap_or("cosmos")
}

/// The name of the account that stakes for a node.
fn operator(node: &str) -> String {
    format!("operator of {node}")
}

/// Who has an account, in the order in which the chain numbers them: the operators of all nodes, and whoever sends or proposes something in a step.
fn accounts(plan: &Plan) -> Vec<String> {
    let mut names: Vec<String> = plan.network.nodes.iter().map(|node| operator(&node.name)).collect();
    for step in &plan.steps {
        match &step.action {
            Action::Tx(tx) => names.push(tx.id.clone()),
            Action::Load(load) => names.extend((0..SENDERS).map(|place| sender(load, place))),
            _ => {}
        }
    }
    names.extend(plan.proposals().map(|(_, id, _)| id.to_owned()));
    names
}

fn sender(load: &Load, place: u64) -> String {
    format!("{}/{place}", load.id)
}

fn node_spec(
    plan: &Plan,
    addresses: &Addresses,
    index: usize,
    node: &Node,
    genesis: &[u8],
) -> Result<NodeSpec, ChainError> {
    let reserved = addresses_of(addresses, node)?;
    let file = |path: &str, content: Vec<u8>| File {
        volume: HOME.into(),
        path: path.into(),
        content,
        secret: false,
        write: Write::Always,
    };
    let config = plan.network.config.iter().chain(&node.config);
    let core = config.filter(|(key, _)| !is_own(key));
    let core = cometbft::core_toml(plan, addresses, index, Family::V0_37, core)?;
    let mut files = vec![
        file("config/config.toml", core.into_bytes()),
        file("config/app.toml", app_toml(plan, node, reserved)?.into_bytes()),
        file("config/genesis.json", genesis.to_vec()),
    ];
    files.extend(cometbft::key_files(plan, node));
    let args = ["start".to_owned(), "--home".to_owned(), home(node, reserved)?];
    let mut spec = single(node, COMPONENT, program(plan, node)?, args.into(), files);
    spec.components[0].user = user(plan, node);
    Ok(spec)
}

/// What the application has to be told; for all else the program has its defaults.
fn app_defaults(plan: &Plan, ip: IpAddr) -> Value {
    let mut document = toml::Table::new();
    let settings: [(&str, toml::Value); 7] = [
        ("minimum-gas-prices", format!("0{STAKE}").into()),
        ("api.enable", false.into()),
        ("api.address", format!("tcp://{ip}:1317").into()),
        ("grpc.enable", false.into()),
        ("grpc.address", format!("{ip}:9090").into()),
        ("grpc-web.enable", false.into()),
        ("grpc-web.address", format!("{ip}:9091").into()),
    ];
    for (key, value) in settings {
        insert(&mut document, key, value);
    }
    if plan.network.nodes.iter().any(|node| node.sync == SyncBy::State) {
        // SDK 0.45 refuses to keep the state of a height that it does not keep for ever; 0 snapshots are all of them.
        insert(&mut document, "pruning", "nothing".into());
        insert(&mut document, "state-sync.snapshot-interval", SNAPSHOTS.into());
        insert(&mut document, "state-sync.snapshot-keep-recent", 0.into());
    }
    json!(document)
}

/// Applies a configuration key to `app.toml`, unless it belongs to another file.
fn set_app_key(document: &mut Value, key: &str, value: &Value) -> Result<(), PathError> {
    if key.starts_with(APP) {
        toml::Value::try_from(value)
            .map_err(|error| PathError::invalid(key, format!("it is not a TOML value: {error}")))?;
        *path::entry(document, APP, key)? = value.clone();
    }
    Ok(())
}

fn app_toml(plan: &Plan, node: &Node, reserved: &NodeAddresses) -> Result<String, ChainError> {
    let mut document = app_defaults(plan, reserved.ip);
    for (key, value) in plan.network.config.iter().chain(&node.config) {
        set_app_key(&mut document, key, value)?;
    }
    toml::to_string(&document).map_err(|error| ChainError {
        what: format!("the configuration of {}", node.name),
        why: error.to_string(),
    })
}

/// Who runs a node's version, where the file says so.
fn user(plan: &Plan, node: &Node) -> Option<u32> {
    plan.versions.get(&node.version).and_then(|version| version.user)
}

fn program(plan: &Plan, node: &Node) -> Result<Program, ChainError> {
    let get = "build `simapp/simd` of github.com/cosmos/cosmos-sdk at v{version}, and put it on PATH as `{binary}`";
    program_of(&CosmosSdk, plan, node, "simd", get)
}

/// Sends the `n`th transaction of a load, of about `size` bytes beside what every transfer has. Where the account is further than its turn says (one of its
/// transactions was refused or lost), the node says where it is.
async fn send_load(plan: &Plan, load: &Load, rpc: &Rpc, n: u64) -> Result<String, RpcError> {
    let sender = sender(load, n % SENDERS);
    let memo = "x".repeat(load.size);
    in_turn(rpc, n / SENDERS, |sequence| transfer(plan, &sender, sequence, &memo)).await
}

/// Sends the transaction of an account's turn, or of the one that the node says it is.
async fn in_turn(rpc: &Rpc, sequence: u64, make: impl Fn(u64) -> Vec<u8>) -> Result<String, RpcError> {
    let sent = rpc.send_tx(&make(sequence)).await;
    match sent.as_ref().err().and_then(expected) {
        Some(sequence) => rpc.send_tx(&make(sequence)).await,
        None => sent,
    }
}

/// The sequence that a node expects (`ErrWrongSequence`): `account sequence mismatch, expected 5, got 4`.
fn expected(error: &RpcError) -> Option<u64> {
    let RpcError::Refused { words, .. } = error else {
        return None;
    };
    let (_, after) = words.split_once("sequence mismatch, expected ")?;
    after.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// One token, sent with a text beside it by the account of this name.
fn transfer(plan: &Plan, from: &str, sequence: u64, memo: &str) -> Vec<u8> {
    let account = |name: &str| Account::derive(plan.seed, name, bech32_prefix(plan));
    let (sender, receiver) = (account(from), account(&format!("to {from}")));
    sign(plan, from, &sender, sequence, &send(&sender, &receiver), memo)
}

fn sign(plan: &Plan, name: &str, account: &Account, sequence: u64, message: &proto::Message, memo: &str) -> Vec<u8> {
    let number = accounts(plan).iter().position(|other| other == name);
    let of = For {
        chain_id: &chain_id(plan),
        number: number.unwrap_or_default() as u64,
        sequence,
    };
    signed(message, memo, account, &of)
}

/// What gives the key of a node another power in the step with this id: whoever stakes for the key puts in what is missing, takes out what is too much, or asks for
/// a jailed validator to be let out. That is the operator of the node that had the key at first.
fn staked(plan: &Plan, id: &str, PowerChange { validator, power }: &PowerChange) -> Vec<u8> {
    let here = plan.steps.iter().position(|step| asks(step, id));
    let here = here.unwrap_or(plan.steps.len());
    let owner = owner_of_key(plan, validator, here);
    let node = plan.network.nodes.iter().find(|node| node.name == owner);
    let in_genesis = node.filter(|node| node.role == Role::Validator && node.power > 0);
    // A key that moves to another node keeps its stake, and who is jailed does so too, without a transaction.
    let asked = |step: &Step| !matches!(step.action, Action::Upgrade(_)) && by(step) != By::Jail;
    let earlier: Vec<u64> = (plan.power_changes())
        .filter(|(step, ..)| step.index < here && asked(step))
        .filter(|(step, node, _)| owner_of_key(plan, node, step.index) == owner)
        .map(|(.., power)| power)
        .collect();
    let before = earlier.last().copied().or(in_genesis.map(|node| node.power));
    let name = operator(owner);
    let account = Account::derive(plan.seed, &name, bech32_prefix(plan));
    let key = validator_key(plan, &ForeignKeys::new(), owner).map(|key| key.public);
    let message = match before {
        _ if plan.steps.get(here).map(by) == Some(By::Unjail) => unjail(&account),
        Some(before) => restake(&account, before, *power),
        None => Candidate {
            moniker: owner,
            key: &key.unwrap_or_default(),
            power: *power,
        }
        .message(&account),
    };
    // Every operator votes on each plan.
    let voted = plan.proposals().filter(|(step, ..)| step.index < here).count();
    let sequence = (earlier.len() + voted) as u64 + u64::from(in_genesis.is_some());
    sign(plan, &name, &account, sequence, &message, "")
}

/// How a step changes validators.
fn by(step: &Step) -> By {
    match &step.action {
        Action::Membership(membership) => membership.by,
        _ => By::Request,
    }
}

/// Who had the key at first that a node has when a step begins.
fn owner_of_key<'a>(plan: &'a Plan, node: &'a str, step: usize) -> &'a str {
    let earlier = plan.upgrades().filter(|(other, _)| other.index < step);
    let moves: Vec<&KeyMove> = earlier.filter_map(|(_, upgrade)| upgrade.keys.as_ref()).collect();
    moves.iter().rev().fold(node, |node, KeyMove { from, to, .. }| {
        if node == from {
            to
        } else if node == to {
            from
        } else {
            node
        }
    })
}

#[cfg(test)]
mod tests {
    use trialnet_model::membership::Membership;
    use trialnet_model::upgrade::{Gate, OnFailure, Settings, Strategy, Upgrade};
    use trialnet_model::{ChainKind, Tx, TxBody};

    use super::*;
    use crate::sample::{addresses, plan, sends};
    use crate::tx_bytes;

    fn text<'a>(spec: &'a NodeSpec, path: &str) -> &'a str {
        let files = &spec.components[0].files;
        let file = files.iter().find(|file| file.path.to_str() == Some(path)).unwrap();
        std::str::from_utf8(&file.content).unwrap()
    }

    #[test]
    fn files_of_a_node() {
        let mut plan = plan(ChainKind::CosmosSdk, 4, 1);
        for (key, value) in [
            ("app.api.enable", json!(true)),
            ("genesis.app_state.gov.params.quorum", json!("0.5")),
            ("consensus.timeout_propose", json!("2s")),
        ] {
            assert_eq!(CosmosSdk.check_config("0.46.16", key, &value), Ok(()));
            plan.network.config.insert(key.into(), value);
        }
        let rendered = CosmosSdk
            .render(&plan, &addresses(&plan), &CosmosSdk.stand_ins(&plan))
            .unwrap();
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

    /// The genesis with these keys, for a binary that has the module `gov`.
    fn genesis_with(keys: &[(&str, Value)]) -> Result<Value, ChainError> {
        let mut plan = plan(ChainKind::CosmosSdk, 2, 0);
        for (key, value) in keys {
            plan.network.config.insert(format!("genesis.{key}"), value.clone());
        }
        let mut state = genesis::placeholder_state();
        state["gov"] = json!({ "deposit_params": { "min_deposit": [] } });
        let stdout = json!({ "app_message": state }).to_string().into_bytes();
        genesis::document(&plan, &JobOutput { stdout })
    }

    #[test]
    fn genesis_keys_may_have_list_indices() {
        let document = genesis_with(&[("app_state.gov.deposit_params.min_deposit.0.amount", json!(7))]).unwrap();
        let deposit = &document["app_state"]["gov"]["deposit_params"]["min_deposit"];
        assert_eq!(*deposit, json!([{ "denom": STAKE, "amount": "7" }]));
        for key in [
            "app_state.gov.deposit_params.min_deposit.1.amount",
            "app_state.gov.deposit_params.max_deposit.0",
            "app_state.gouv.params",
            "chain_id.0",
            "consensus_params.block.max_gaz",
        ] {
            let error = genesis_with(&[(key, json!("7"))]).unwrap_err();
            assert!(error.why.contains(&format!("`genesis.{key}`")), "{error}");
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
        }
    }

    fn text_of(plan: &Plan, tx: &Tx) -> String {
        let bytes = tx_bytes(
            crate::adapter(plan.network.chain),
            plan,
            &ForeignKeys::new(),
            tx,
            DEFAULT_VERSION,
        )
        .unwrap();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    #[test]
    fn an_operator_has_what_it_will_stake() {
        let mut plan = plan(ChainKind::CosmosSdk, 1, 1);
        let all = [
            power("new", "full-0", 2_000_000),
            power("gone", "full-0", 0),
            power("again", "full-0", 3_000_000),
        ];
        sends(&mut plan, &all);
        let rendered = CosmosSdk
            .render(&plan, &addresses(&plan), &CosmosSdk.stand_ins(&plan))
            .unwrap();
        let genesis: Value = serde_json::from_str(text(&rendered.nodes[0], "config/genesis.json")).unwrap();
        let balances = genesis["app_state"]["bank"]["balances"].as_array().unwrap();
        let amount = |balance: &Value| balance["coins"][0]["amount"].as_str().unwrap().parse::<u128>().unwrap();
        assert!(balances.iter().map(amount).min() > Some(5_000_000 * tx::OF_POWER));
    }

    #[test]
    fn a_power_moves_by_what_is_missing() {
        let mut plan = plan(ChainKind::CosmosSdk, 4, 1);
        let all = [
            power("more", "validator-1", 15),
            power("less", "validator-1", 5),
            power("new", "full-0", 7),
            power("gone", "full-0", 0),
            power("again", "full-0", 8),
        ];
        sends(&mut plan, &all);
        let has = |tx: &Tx, words: [&str; 2]| {
            let text = text_of(&plan, tx);
            assert!(words.iter().all(|word| text.contains(word)), "{text}");
        };
        has(&all[0], ["MsgDelegate", "5000000"]);
        has(&all[1], ["MsgUndelegate", "10000000"]);
        has(&all[2], ["MsgCreateValidator", "7000000"]);
        // Without any stake it would be jailed, and stay so.
        has(&all[3], ["MsgUndelegate", "6999999"]);
        has(&all[4], ["MsgDelegate", "7999999"]);
    }

    /// Jail takes the power and leaves the stake, and the operator's transactions are numbered without it.
    #[test]
    fn who_was_jailed_has_its_stake_still() {
        let mut plan = plan(ChainKind::CosmosSdk, 4, 1);
        let all = [
            power("jailed", "validator-1", 0),
            power("out", "validator-1", 10),
            power("more", "validator-1", 12),
        ];
        sends(&mut plan, &all);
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
        plan.steps[0].action = membership(&all[0], By::Jail, 0);
        plan.steps[1].action = membership(&all[1], By::Unjail, 10);
        let operator = Account::derive(plan.seed, &operator("validator-1"), "cosmos").operator();
        let out = text_of(&plan, &all[1]);
        assert!(out.contains("MsgUnjail") && out.contains(&operator), "{out}");
        let more = text_of(&plan, &all[2]);
        assert!(more.contains("MsgDelegate") && more.contains("2000000"), "{more}");
        // Nothing but the step between them differs, so the numbers of the transactions are what the bytes differ in.
        let without = |index: usize| {
            let mut plan = plan.clone();
            plan.steps[index].action = Action::Wait(Ms(1));
            text_of(&plan, &all[2])
        };
        assert_eq!(without(0), more, "jail is no transaction");
        assert_ne!(without(1), more, "to be let out is one");
    }

    /// The stake stays with the key: after the move it is still the old holder's operator who has it, and the new holder's who has none.
    #[test]
    fn who_stakes_for_a_key_does_so_wherever_it_is() {
        let mut plan = plan(ChainKind::CosmosSdk, 4, 1);
        let moved = power("moved", "validator-0", 0);
        let all = [moved, power("more", "full-0", 12), power("new", "validator-0", 7)];
        sends(&mut plan, &all);
        plan.steps[0].action = Action::Upgrade(key_move("validator-0", "full-0"));
        let account = |node: &str| Account::derive(plan.seed, &operator(node), "cosmos").operator();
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
            to: DEFAULT_VERSION.into(),
            settings: Settings::default(),
            undoes: None,
            keys: Some(KeyMove {
                from: from.into(),
                to: to.into(),
                power: 10,
            }),
            halt: None,
            proposal: None,
            strategy: Strategy::AllAtOnce,
            batches: Vec::new(),
            pause: Ms(0),
            gate: Gate {
                grow: 1,
                within: Ms::secs(1),
            },
            on_failure: OnFailure::Stop,
            expect_version: DEFAULT_VERSION.into(),
            max_unavailable: None,
        }
    }

    #[test]
    fn a_node_says_which_sequence_it_expects() {
        let refused = |words: &str| RpcError::Refused {
            code: 32,
            words: words.to_owned(),
        };
        let words = "account sequence mismatch, expected 5, got 4: incorrect account sequence";
        assert_eq!(expected(&refused(words)), Some(5));
        assert_eq!(expected(&refused("out of gas")), None);
    }
}
