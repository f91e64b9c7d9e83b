//! Adapter for CometBFT 0.37, 0.38 and 1.0, with the built-in kvstore application or an external application in a
//! second component.
//!
//! The adapter generates all node files. Peers are fixed, and both sides of a pair dial, so that a restarted node
//! reconnects at once (a dialer retries only every 5 to 8 seconds). The address book and peer exchange are disabled, so
//! the links are exactly those of the plan. A node never dials the address that an inbound peer reports, because it is
//! not a persistent peer (`p2p/transport.go`, `wrapPeer`). All traffic therefore stays on the reserved links.
//!
//! After a cut, a link recovers at once if its connection survived (CometBFT closes it after 60 s + 45 s without a
//! pong), and otherwise within about 8 s. Only cuts longer than about 8 minutes reach the dialer's exponential backoff.

mod config;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_model::membership::PowerChange;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{
    Addresses, Component, File, Job, JobOutput, NodeAddresses, NodeSpec, Placement, Program, SOCKETS, WritePolicy,
};
use trialnet_model::{App, Keys, Ms, Network, Node, Plan, Role, Start, Version};

use super::keys::{Key, Purpose};
use super::membership::kvstore_tx;
use super::rpc::{CometClient, Connection, NodeClient};
use super::tx::Kvstore;
use super::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ConfigProblem, Configuration, Dialect, ExternalKeys, GENESIS_TIME,
    HOME, MembershipMethod, NodeLayout, P2P, PathError, PowerTransactions, RPC, Rendered, SetupJobs, ValidatorKey,
    addresses_of, chain_id, comet_ports, dialed_peers, genesis, genesis_validators, home, insert, json_file,
    listen_address, resolve_program, tolerated_failures, validator_key,
};

/// The CometBFT adapter.
#[derive(Clone, Copy, Debug)]
pub struct Cometbft;

/// The name of a node's only component if the application is built in.
const SINGLE_COMPONENT: &str = "cometbft";
/// The application's socket in the volume [`SOCKETS`].
const SOCKET: &str = "app.sock";
/// The timeout of a job that generates or prints a key. It includes the time to start a pod.
const KEY_JOB_TIMEOUT: Ms = Ms::secs(60);

/// The version to use if the scenario names none.
const DEFAULT_VERSION: &str = "0.38.17";

/// Release series that differ in file formats or RPC responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    /// 0.37.x
    V0_37,
    /// 0.38.x
    V0_38,
    /// 1.x
    V1,
}

impl Family {
    /// Returns the family of a version number such as `0.38.17`, or `None` for other names.
    fn of(number: &str) -> Option<Self> {
        let mut parts = number.split('.').map(|part| part.parse::<u32>().ok());
        match (parts.next()??, parts.next()??, parts.next()??, parts.next()) {
            (0, 37, _, None) => Some(Self::V0_37),
            (0, 38, _, None) => Some(Self::V0_38),
            (1, _, _, None) => Some(Self::V1),
            _ => None,
        }
    }
}

/// Returns the family of a plan's version, from its name or else from the version that it reports. Defaults to 0.38.
pub(crate) fn family_of(plan: &Plan, version: &str) -> Family {
    let reports = || {
        plan.versions
            .get(version)?
            .reported_version
            .as_deref()
            .and_then(Family::of)
    };
    Family::of(version).or_else(reports).unwrap_or(Family::V0_38)
}

/// The file in which a validator records what it last signed.
pub(crate) const SIGNING_STATE_FILE: &str = "data/priv_validator_state.json";

static INFO: ChainInfo = ChainInfo {
    consensus: ConsensusModel::Bft,
    versions: &["0.37.*", "0.38.*", "1.*.*"],
    install_hint: Some(
        "`go install github.com/cometbft/cometbft/cmd/cometbft@v{version}` builds the binary \
                        `cometbft`; put it on PATH as `{binary}`",
    ),
    fatal_log_patterns: &[
        "panic: ",
        "CONSENSUS FAILURE!!!",
        "wrong Block.Header",
        "failed to create node",
    ],
    signing_state_files: Some(&[SIGNING_STATE_FILE]),
    files_moved_with_key: Some(&[SIGNING_STATE_FILE]),
    supports_external_app: true,
    can_generate_keys: true,
    template: Some(include_str!("template/cometbft.toml")),
    ..ChainInfo::new(
        "cometbft",
        "CometBFT with its built-in key-value application.",
        DEFAULT_VERSION,
    )
};

impl Chain for Cometbft {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    fn version(&self, name: &str) -> Option<Version> {
        Family::of(name)?;
        Some(Version {
            binary: Some(format!("cometbft-{name}")),
            image: Some(format!("cometbft/cometbft:v{name}")),
            // Release 0.37.18 reports an earlier version number (measured).
            reported_version: Some(if name == "0.37.18" { "0.37.16" } else { name }.to_owned()),
            ..Version::default()
        })
    }

    fn layout(&self, network: &Network) -> NodeLayout {
        match network.app {
            Some(_) => NodeLayout {
                ports: comet_ports(),
                volumes: vec![HOME.to_owned(), SOCKETS.to_owned()],
                components: vec![App::COMPONENT, App::CORE],
            },
            None => NodeLayout::single(SINGLE_COMPONENT, comet_ports()),
        }
    }

    /// With f validators down, up to f consecutive proposers may be down (rarely more than five), and each costs the
    /// timeouts of one round. `max_stall` is twice that, plus three block times and five seconds for a busy host.
    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let timeouts = ConsensusTimeouts::of(network);
        let rounds = tolerated_failures(network).min(5);
        let dead: u64 = (0..rounds).map(|round| timeouts.failed_round_ms(round)).sum();
        let stall = Ms(2 * dead + 3 * network.block_time.0 + 5_000);
        (stall, super::default_lag(network.block_time))
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        let mut programs = vec![super::named_by_version(node, program(plan, node)?)];
        programs.extend((plan.network.app.iter()).map(|app| ("application".to_owned(), app_program(app))));
        Ok(programs)
    }

    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError> {
        let mut keys = ExternalKeys::new();
        for node in validators_in_place(plan) {
            keys.insert(node.name.clone(), generated_key(node, outputs)?);
        }
        let (document, errors) = genesis_document(plan, &keys);
        if let Some(error) = errors.into_iter().next() {
            return Err(error.into());
        }
        let genesis = json_file(&document);
        let nodes = plan.network.nodes.iter().enumerate();
        let nodes = nodes.map(|(index, node)| node_spec(plan, addresses, index, node, &genesis));
        Ok(Rendered {
            nodes: nodes.collect::<Result<_, _>>()?,
            keys,
            ..Rendered::default()
        })
    }

    fn client(&self, connection: Connection, _dialect: Option<&Dialect>) -> Box<dyn NodeClient> {
        Box::new(CometClient::new(connection))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            derive_key: Some(super::keys::ed25519),
            setup: Some(&Self),
            transactions: Some(&Kvstore),
            membership: Some(MembershipMethod::Transaction(&Self)),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Cometbft {
    fn check_config(&self, version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        if self.is_shared(key) {
            return Ok(());
        }
        config::check(Family::of(version), key, value).map(|_| ())
    }

    fn check_paths(&self, plan: &Plan, _own: &BTreeMap<String, Value>) -> Vec<PathError> {
        genesis_document(plan, &ExternalKeys::new()).1
    }

    fn initial_height(&self, network: &Network) -> Option<u64> {
        genesis::initial_height(&network.config)
    }

    fn is_shared(&self, key: &str) -> bool {
        key.starts_with(genesis::PREFIX)
    }
}

impl SetupJobs for Cometbft {
    /// For in-place keys, runs the chain's binary to generate each validator's key in its home, unless one exists, and
    /// to print the public key.
    fn prepare(&self, plan: &Plan, addresses: &Addresses) -> Result<Vec<Job>, ChainError> {
        let mut jobs = Vec::new();
        for node in validators_in_place(plan) {
            let home = home(node, addresses_of(addresses, node)?)?;
            for (name, command) in [
                (format!("init-{}", node.name), "init"),
                (key_job(node), "show-validator"),
            ] {
                jobs.push(Job {
                    name,
                    program: program(plan, node)?,
                    args: vec![command.into(), "--home".into(), home.clone()],
                    env: BTreeMap::new(),
                    user: user(plan, node),
                    timeout: KEY_JOB_TIMEOUT,
                    node: Some(node.name.clone()),
                    volumes: self.layout(&plan.network).volumes,
                });
            }
        }
        Ok(jobs)
    }

    /// Uses the keys derived from the seed as placeholders.
    fn placeholder_outputs(&self, plan: &Plan) -> BTreeMap<String, JobOutput> {
        let output = |node: &Node| {
            let key = validator_key(plan, &ExternalKeys::new(), &node.name)?;
            let shown = json!({ "type": "tendermint/PubKeyEd25519", "value": key.public });
            let stdout = shown.to_string().into_bytes();
            Some((key_job(node), JobOutput { stdout }))
        };
        validators_in_place(plan).filter_map(output).collect()
    }
}

impl PowerTransactions for Cometbft {
    /// Before 0.38, the kvstore has no key types and uses `:` instead of `=`.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, version: &str) -> Vec<u8> {
        let old = family_of(plan, version) == Family::V0_37;
        kvstore_tx(if old { "val:" } else { "val=ed25519!" }, plan, id, change, key)
    }
}

/// `CMTHOME`, which the official image sets, and `TMHOME` override `--home`; `CMT_SECTION_KEY` overrides
/// `config.toml`.
fn overriding_env(_binary: &str) -> Vec<String> {
    vec!["CMT".into(), "TMHOME".into()]
}

/// Returns the validators whose keys are generated in place, including those that join later.
fn validators_in_place(plan: &Plan) -> impl Iterator<Item = &Node> {
    let in_place = plan.network.keys == Keys::InPlace;
    let nodes = plan.network.nodes.iter();
    nodes.filter(move |node| in_place && node.role == Role::Validator)
}

/// Returns the name of the job that prints a node's public key.
fn key_job(node: &Node) -> String {
    format!("key-{}", node.name)
}

/// Parses the public key from a job's output. CometBFT's `show-validator` prints
/// `{"type":"tendermint/PubKeyEd25519","value":"…"}`.
fn generated_key(node: &Node, outputs: &BTreeMap<String, JobOutput>) -> Result<ValidatorKey, ChainError> {
    let failed = |reason: String| ChainError {
        subject: format!("the key of {}", node.name),
        reason,
    };
    let output = outputs
        .get(&key_job(node))
        .ok_or_else(|| failed("the job that generates it on the node has not run".into()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let shown: Value = serde_json::from_str(text.trim()).unwrap_or_default();
    let public = match (shown["type"].as_str(), shown["value"].as_str()) {
        (Some("tendermint/PubKeyEd25519"), Some(public)) => ValidatorKey::from_base64(public),
        _ => None,
    };
    public.ok_or_else(|| {
        failed(format!(
            "`show-validator` printed {:?} instead of an ed25519 key",
            text.trim()
        ))
    })
}

/// The consensus timeouts in milliseconds, named after their configuration keys.
///
/// `timeout_commit`, the pause after a block, is `block_time` minus the time that consensus itself takes. With a block
/// time of one second or more, the other timeouts are CometBFT's defaults. For faster chains they shrink, down to what
/// a busy host needs, so that a dead proposer costs about four block times instead of four seconds. `[network.config]`
/// overrides all of them.
struct ConsensusTimeouts {
    commit: u64,
    propose: u64,
    propose_delta: u64,
    vote: u64,
    vote_delta: u64,
}

/// The time per block in addition to `timeout_commit`, in milliseconds, with four local validators (measured: see
/// `tests/it/chain.rs`).
const CONSENSUS_OVERHEAD_MS: u64 = 60;

impl ConsensusTimeouts {
    fn of(network: &Network) -> Self {
        let block = network.block_time.0;
        let time = |key: &str, default: u64| {
            let given = network.config.get(key).and_then(Value::as_str);
            given.and_then(config::parse_duration).map_or(default, |time| time.0)
        };
        Self {
            commit: time(
                "consensus.timeout_commit",
                block.saturating_sub(CONSENSUS_OVERHEAD_MS).max(block / 4).max(1),
            ),
            propose: time("consensus.timeout_propose", (3 * block).clamp(1_000, 3_000)),
            propose_delta: time("consensus.timeout_propose_delta", 500),
            vote: time("consensus.timeout_precommit", block.clamp(500, 1_000)),
            vote_delta: time("consensus.timeout_precommit_delta", 500),
        }
    }

    /// Returns the duration of a round with a dead proposer: the propose timeout plus the precommit timeout.
    fn failed_round_ms(&self, round: u64) -> u64 {
        self.propose + self.vote + round * (self.propose_delta + self.vote_delta)
    }

    fn settings(&self) -> [(&'static str, toml::Value); 7] {
        let time = |ms: u64| toml::Value::from(format!("{ms}ms"));
        [
            ("consensus.timeout_commit", time(self.commit)),
            ("consensus.timeout_propose", time(self.propose)),
            ("consensus.timeout_propose_delta", time(self.propose_delta)),
            ("consensus.timeout_prevote", time(self.vote)),
            ("consensus.timeout_prevote_delta", time(self.vote_delta)),
            ("consensus.timeout_precommit", time(self.vote)),
            ("consensus.timeout_precommit_delta", time(self.vote_delta)),
        ]
    }
}

fn node_spec(
    plan: &Plan,
    addresses: &Addresses,
    index: usize,
    node: &Node,
    genesis: &[u8],
) -> Result<NodeSpec, ChainError> {
    let reserved = addresses_of(addresses, node)?;
    let settings = plan.network.config.iter().chain(&node.config);
    let settings = settings.filter(|(key, _)| !Cometbft.is_shared(key));
    let config = core_toml(plan, addresses, index, family_of(plan, &node.version), settings)?;
    let mut files = vec![
        file("config/config.toml", config.into_bytes(), false, WritePolicy::Always),
        file("config/genesis.json", genesis.to_vec(), false, WritePolicy::Always),
    ];
    files.extend(key_files(plan, node));
    let mut components = Vec::new();
    if let Some(app) = &plan.network.app {
        components.push(app_component(app, node, reserved)?);
    }
    components.push(Component {
        name: if components.is_empty() {
            SINGLE_COMPONENT
        } else {
            App::CORE
        }
        .into(),
        program: program(plan, node)?,
        version: node.version.clone(),
        args: vec!["start".into(), "--home".into(), home(node, reserved)?],
        env: BTreeMap::new(),
        ports: vec![P2P.into(), RPC.into()],
        files,
        user: user(plan, node),
        resources: node.resources.clone(),
    });
    Ok(NodeSpec {
        name: node.name.clone(),
        placement: Placement::default(),
        components,
        volumes: Cometbft.layout(&plan.network).volumes,
        started: node.start == Start::Auto,
    })
}

/// Returns a node's identity key, consensus key and signing state files.
pub(super) fn key_files(plan: &Plan, node: &Node) -> Vec<File> {
    let key = Key::derive(plan.seed, Purpose::Validator, node.key_owner());
    let public = key.validator();
    let validator_key = json!({
        "address": public.address,
        "pub_key": { "type": "tendermint/PubKeyEd25519", "value": public.public },
        "priv_key": private_key_json(&key),
    });
    let node_key = json!({ "priv_key": private_key_json(&Key::derive(plan.seed, Purpose::Node, &node.name)) });
    let state = json!({ "height": "0", "round": 0, "step": 0 });
    let mut files = vec![
        file("config/node_key.json", json_file(&node_key), true, WritePolicy::Always),
        // Resetting this file would allow double-signing.
        file(SIGNING_STATE_FILE, json_file(&state), false, WritePolicy::Once),
    ];
    if plan.network.keys == Keys::Seed || node.role != Role::Validator {
        let key = json_file(&validator_key);
        files.push(file("config/priv_validator_key.json", key, true, WritePolicy::Always));
    }
    files
}

fn file(path: &str, content: Vec<u8>, secret: bool, write: WritePolicy) -> File {
    File {
        volume: HOME.into(),
        path: path.into(),
        content,
        secret,
        write,
    }
}

/// Builds a node's application component. It removes the socket that a killed instance leaves, which would block the
/// next one from listening.
fn app_component(app: &App, node: &Node, reserved: &NodeAddresses) -> Result<Component, ChainError> {
    let socket = socket(node, reserved)?;
    let source = app.binary.as_deref().or(app.image.as_deref());
    let version = source.map(last_segment).unwrap_or_default();
    Ok(Component {
        name: App::COMPONENT.into(),
        program: app_program(app),
        version,
        args: app.args.iter().map(|arg| arg.replace("{socket}", &socket)).collect(),
        env: app.env.clone(),
        ports: Vec::new(),
        files: vec![File {
            volume: SOCKETS.into(),
            path: SOCKET.into(),
            content: Vec::new(),
            secret: false,
            write: WritePolicy::Absent,
        }],
        user: None,
        resources: node.resources.clone(),
    })
}

fn app_program(app: &App) -> Program {
    let of_binary = || app.binary.as_deref().map(last_segment);
    Program::Chain {
        binary: app.binary.clone(),
        image: app.image.clone(),
        program: app.program.clone().or_else(of_binary).unwrap_or_default(),
        hint: "set `binary` in `[network.app]` to a name on PATH or to a path".into(),
        table: "`[network.app]`".into(),
        unset_env: Vec::new(),
    }
}

fn last_segment(path: &str) -> String {
    path.rsplit('/').next().unwrap_or(path).to_owned()
}

/// Returns the path of the application's socket, as both components see it.
fn socket(node: &Node, reserved: &NodeAddresses) -> Result<String, ChainError> {
    let directory = reserved.volumes.get(SOCKETS).ok_or_else(|| ChainError {
        subject: node.name.clone(),
        reason: format!("no volume `{SOCKETS}` was reserved for it"),
    })?;
    Ok(directory.join(SOCKET).display().to_string())
}

/// Returns the UID that runs a node's version, if the scenario sets one.
fn user(plan: &Plan, node: &Node) -> Option<u32> {
    plan.versions.get(&node.version).and_then(|version| version.user)
}

fn program(plan: &Plan, node: &Node) -> Result<Program, ChainError> {
    resolve_program(&Cometbft, plan, node, "cometbft", overriding_env)
}

fn private_key_json(key: &Key) -> Value {
    json!({ "type": "tendermint/PrivKeyEd25519", "value": key.private_base64() })
}

/// Builds CometBFT's `types.GenesisDoc`, in which 64-bit integers are strings. Versions differ only in consensus
/// parameters, which get their defaults. Returns the document with the scenario's keys applied, and an error for each
/// key that does not fit.
fn genesis_document(plan: &Plan, keys: &ExternalKeys) -> (Value, Vec<PathError>) {
    let validators: Vec<Value> = genesis_validators(plan)
        .map(|node| {
            let own = || Key::derive(plan.seed, Purpose::Validator, &node.name).validator();
            let key = keys.get(&node.name).cloned().unwrap_or_else(own);
            json!({
                "address": key.address,
                "pub_key": { "type": "tendermint/PubKeyEd25519", "value": key.public },
                "power": node.power.to_string(),
                "name": node.name,
            })
        })
        .collect();
    let mut params = json!({
        "block": { "max_bytes": "4194304", "max_gas": "-1" },
        "evidence": { "max_age_num_blocks": "100000", "max_age_duration": "172800000000000", "max_bytes": "1048576" },
        "validator": { "pub_key_types": ["ed25519"] },
        "version": { "app": "0" },
    });
    match family_of(plan, &plan.network.version) {
        Family::V0_37 => {}
        Family::V0_38 => params["abci"] = json!({ "vote_extensions_enable_height": "0" }),
        Family::V1 => {
            params["synchrony"] = json!({ "precision": "505000000", "message_delay": "15000000000" });
            params["feature"] = json!({ "vote_extensions_enable_height": "0", "pbts_enable_height": "0" });
        }
    }
    let mut document = json!({
        "genesis_time": GENESIS_TIME,
        "chain_id": chain_id(plan),
        "initial_height": "1",
        "consensus_params": params,
        "validators": validators,
        "app_hash": "",
    });
    let errors = genesis::apply(&mut document, &Value::Null, &plan.network.config);
    (document, errors)
}

/// Checks a key of `config.toml` for any family.
pub(super) fn check_core(key: &str, value: &Value) -> Result<(), ConfigProblem> {
    config::check(None, key, value).map(|_| ())
}

/// Renders a node's `config.toml`: the settings that a test network needs, overridden by the scenario's. All other keys
/// keep CometBFT's defaults.
pub(super) fn core_toml<'a>(
    plan: &Plan,
    addresses: &Addresses,
    index: usize,
    family: Family,
    given: impl Iterator<Item = (&'a String, &'a Value)>,
) -> Result<String, ChainError> {
    let node = &plan.network.nodes[index];
    let reserved = addresses_of(addresses, node)?;
    let peers: Vec<String> = dialed_peers(plan, addresses, index)?
        .into_iter()
        .map(|(peer, address)| {
            let id = Key::derive(plan.seed, Purpose::Node, &peer.name).id();
            format!("{id}@{address}")
        })
        .collect();
    let many = toml::Value::from(1_000);
    let mut settings: BTreeMap<&str, toml::Value> = BTreeMap::from([
        ("moniker", node.name.as_str().into()),
        ("proxy_app", "persistent_kvstore".into()),
        ("db_backend", "goleveldb".into()),
        (
            "rpc.laddr",
            format!("tcp://{}", listen_address(node, reserved, RPC)?).into(),
        ),
        (
            "p2p.laddr",
            format!("tcp://{}", listen_address(node, reserved, P2P)?).into(),
        ),
        ("p2p.persistent_peers", peers.join(",").into()),
        ("p2p.pex", false.into()),
        ("p2p.addr_book_strict", false.into()),
        ("p2p.allow_duplicate_ip", true.into()),
        ("p2p.max_num_inbound_peers", many.clone()),
        ("p2p.max_num_outbound_peers", many),
        // The default since 1.0. The earlier default of 100 ms can delay every consensus message by that long.
        ("p2p.flush_throttle_timeout", "10ms".into()),
        ("consensus.peer_gossip_sleep_duration", "20ms".into()),
    ]);
    settings.extend(ConsensusTimeouts::of(&plan.network).settings());
    for (key, value) in given {
        let value = config::check(Some(family), key, value).map_err(|problem| ChainError {
            subject: format!("the configuration of {}", node.name),
            reason: format!("`{key}`: {}", problem.message),
        })?;
        settings.insert(key, value);
    }
    if plan.network.app.is_some() {
        settings.insert("proxy_app", format!("unix://{}", socket(node, reserved)?).into());
    }
    let mut document = toml::Table::new();
    for (key, value) in settings {
        insert(&mut document, key, value);
    }
    toml::to_string(&document).map_err(|error| ChainError {
        subject: format!("the configuration of {}", node.name),
        reason: error.to_string(),
    })
}

#[cfg(test)]
mod tests;
