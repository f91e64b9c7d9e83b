//! CometBFT 0.37, 0.38 and 1.0, with the built-in key-value application (kvstore) or an external application that runs
//! as a second process.
//!
//! Trialnet generates all node files. By default, each node has a fixed list of peers. CometBFT retries a lost peer
//! only every 5 to 8 seconds, so both nodes of a pair list each other, and a restarted node reconnects at once.
//!
//! All P2P traffic uses the addresses that the backend reserved for the plan's links. Peer exchange is off unless
//! the scenario turns it on.
//!
//! When a fault that cut a link is reverted, the link recovers at once if its TCP connection is still open, and
//! otherwise within about 8 s. CometBFT closes a connection after 105 s without a response (60 s until a ping, 45 s for
//! the pong). Its reconnect attempts back off exponentially only after about 8 minutes.

pub(crate) mod config;
mod peers;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use trialnet_model::membership::PowerChange;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{Addresses, Component, File, Job, JobOutput, NodeSpec, Port, Program, SOCKETS, WritePolicy};
use trialnet_model::{App, Keys, Ms, Network, Node, Plan, Role, Version};

use super::definition::{render_component, to_program};
use super::keys::{Key, Purpose, ed25519};
use super::membership::kvstore_tx;
use super::prometheus::METRICS;
use super::render::{
    GENESIS_TIME, NodeContext, file, genesis_validators, json_file, named_by_version, render_nodes, secret_file,
    toml_table, user, volume_path,
};
use super::rpc::{CometClient, Connection, NodeClient};
use super::template::NetworkVariables;
use super::tx::Kvstore;
use super::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ConfigProblem, Configuration, ExternalKeys, HOME,
    MembershipMethod, NodeLayout, P2P, PathError, PowerTransactions, Queries, RPC, Rendered, SetupJobs, ValidatorKey,
    addresses_of, chain_id, genesis, home, resolve_program,
};

/// The scenario table of the external application, as error messages name it.
const APP_TABLE: &str = "`[network.app]`";

/// The [`Chain`] implementation that configures and queries CometBFT nodes.
#[derive(Clone, Copy, Debug)]
pub struct Cometbft;

/// The name of a node's only process if the ABCI application is built into CometBFT.
const SINGLE_COMPONENT: &str = "cometbft";
/// The file name of the ABCI application's Unix socket, in the volume [`SOCKETS`].
const SOCKET: &str = "app.sock";
/// The timeout of a job that generates or prints a key. It includes the time to start a pod.
const KEY_JOB_TIMEOUT: Ms = Ms::secs(60);

/// The version to use if the scenario names none.
const DEFAULT_VERSION: &str = "0.38.17";

/// The CometBFT release series, which differ in file formats or RPC responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    /// CometBFT 0.37.x.
    V0_37,
    /// CometBFT 0.38.x.
    V0_38,
    /// CometBFT 1.x.
    V1,
}

impl Family {
    /// Returns the release series of a version number such as `0.38.17`, or `None` for any other text.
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

/// Returns the release series of a version, from its name or else from its `reported_version`. Defaults to 0.38.
pub(crate) fn family_of(plan: &Plan, version: &str) -> Family {
    let reports = || Family::of(plan.versions.get(version)?.reported_version.as_deref()?);
    Family::of(version).or_else(reports).unwrap_or(Family::V0_38)
}

/// The key of `config.toml` that turns peer exchange on or off.
pub(crate) const PEX: &str = "p2p.pex";
/// The configuration key that turns on the Prometheus endpoint.
pub(crate) const METRICS_KEY: &str = "instrumentation.prometheus";
/// The configuration key that makes a node wait for a remote signer on the port [`SIGNER`].
const SIGNER_KEY: &str = "priv_validator_laddr";
const SIGNER: &str = "signer";

/// Returns a node's ports, including those of the metrics and the signer if the network or any node sets their key.
pub(crate) fn ports(network: &Network) -> Vec<Port> {
    let configs = || network.nodes.iter().map(|node| &node.config).chain([&network.config]);
    let is_set = |key| configs().any(|config| config.contains_key(key));
    let mut ports = super::comet_ports();
    ports.extend(is_set(METRICS_KEY).then(|| Port::new(METRICS, 26660)));
    ports.extend(is_set(SIGNER_KEY).then(|| Port::new(SIGNER, 26659)));
    ports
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
    metrics_key: Some(METRICS_KEY),
    signing_state_files: Some(&[SIGNING_STATE_FILE]),
    files_moved_with_key: Some(&[SIGNING_STATE_FILE]),
    supports_external_app: true,
    can_generate_keys: true,
    peer_exchange_key: Some(PEX),
    template: Some(include_str!("starter/cometbft.toml")),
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
                ports: ports(network),
                volumes: vec![HOME.to_owned(), SOCKETS.to_owned()],
                components: vec![App::COMPONENT.to_owned(), App::CORE.to_owned()],
            },
            None => NodeLayout::single(SINGLE_COMPONENT, ports(network)),
        }
    }

    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let [propose, propose_delta, vote, vote_delta, ..] = consensus_timeouts(network).map(|(_, ms)| ms);
        // A round whose proposer is down takes the propose timeout plus the precommit timeout.
        super::bft_invariants(network, |round| propose + vote + round * (propose_delta + vote_delta))
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        let mut programs = vec![named_by_version(node, program(plan, node)?)];
        if let Some(app) = &plan.network.app {
            let executable = app.component().at_version(plan, &node.version).executable;
            programs.push(("application".to_owned(), to_program(&executable, APP_TABLE.into())));
        }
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
        let rendered = render_nodes(plan, addresses, |context| node_spec(context, &genesis))?;
        Ok(Rendered { keys, ..rendered })
    }

    fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(CometClient::new(connection))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            derive_key: Some(ed25519),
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

    fn import_genesis(&self, file: &Value, network: &mut Network) -> Result<(), String> {
        genesis::import(file, network);
        Ok(())
    }
}

impl SetupJobs for Cometbft {
    /// Returns the jobs for `keys = "in-place"`. For each validator, they create a consensus key in its home directory
    /// if there is none, and print the public key.
    fn next_jobs(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        _: &BTreeMap<String, JobOutput>,
    ) -> Result<Vec<Job>, ChainError> {
        let job = |node: &Node| {
            let (program, home) = (program(plan, node)?, home(node, addresses_of(addresses, node)?)?);
            let commands = ["init", "show-validator"].map(|command| program.command(&[command, "--home", &home]));
            Ok(Job {
                name: key_job(node),
                program,
                commands: commands.into(),
                files: Vec::new(),
                outputs: Vec::new(),
                env: BTreeMap::new(),
                user: user(plan, node),
                timeout: KEY_JOB_TIMEOUT,
                node: Some(node.name.clone()),
                volumes: self.layout(&plan.network).volumes,
            })
        };
        validators_in_place(plan).map(job).collect()
    }

    /// Returns keys derived from the seed, as stand-ins for the public keys that the setup jobs would print.
    fn placeholder_outputs(&self, plan: &Plan) -> BTreeMap<String, JobOutput> {
        let output = |node: &Node| {
            let stdout = public_key_json(&ed25519(plan.seed, &node.name))
                .to_string()
                .into_bytes();
            (
                key_job(node),
                JobOutput {
                    stdout,
                    ..JobOutput::default()
                },
            )
        };
        validators_in_place(plan).map(output).collect()
    }
}

impl PowerTransactions for Cometbft {
    /// Encodes a voting power change for the key-value application. The transaction starts with `val:` in CometBFT 0.37
    /// and with `val=ed25519!` in later versions.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, version: &str) -> Vec<u8> {
        let old = family_of(plan, version) == Family::V0_37;
        kvstore_tx(if old { "val:" } else { "val=ed25519!" }, plan, id, change, key)
    }
}

/// Returns the validators that generate their own keys (`keys = "in-place"`), including those that join later.
fn validators_in_place(plan: &Plan) -> impl Iterator<Item = &Node> {
    let in_place = plan.network.keys == Keys::InPlace;
    let nodes = plan.network.nodes.iter();
    nodes.filter(move |node| in_place && node.role == Role::Validator)
}

/// Returns the name of the job that prints a node's public key.
fn key_job(node: &Node) -> String {
    format!("key/{}", node.name)
}

/// Parses the public key from a job's output. CometBFT's `show-validator` prints
/// `{"type":"tendermint/PubKeyEd25519","value":"…"}`.
fn generated_key(node: &Node, outputs: &BTreeMap<String, JobOutput>) -> Result<ValidatorKey, ChainError> {
    let failed = |reason: &str| ChainError::new(format!("the key of {}", node.name), reason);
    let output = outputs.get(&key_job(node));
    let output = output.ok_or_else(|| failed("the setup job that generates the key has not run"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let shown: Value = serde_json::from_str(text.trim()).unwrap_or_default();
    let public = match (shown["type"].as_str(), shown["value"].as_str()) {
        (Some("tendermint/PubKeyEd25519"), Some(public)) => ValidatorKey::from_base64(public),
        _ => None,
    };
    let reason = format!("`show-validator` printed {:?} instead of an ed25519 key", text.trim());
    public.ok_or_else(|| failed(&reason))
}

/// The milliseconds that consensus adds to `timeout_commit` per block. Measured with four local validators in
/// `tests/it/chain.rs`.
const CONSENSUS_OVERHEAD_MS: u64 = 60;

/// Returns the configuration key and the milliseconds of each consensus timeout.
///
/// `timeout_commit`, the pause after a block, is `block_time` minus the time that consensus itself takes. With a block
/// time of one second or more, the other timeouts are CometBFT's defaults. For faster chains they are shorter, but
/// still long enough for a busy host, so that the chain skips an offline proposer sooner than after the default four
/// seconds. `[network.config]` overrides the computed values.
fn consensus_timeouts(network: &Network) -> [(&'static str, u64); 7] {
    let block = network.block_time.0;
    let timeout = |key: &'static str, default: u64| {
        let given = network.config.get(key).and_then(Value::as_str);
        (key, given.and_then(config::parse_duration).map_or(default, |ms| ms.0))
    };
    let commit = block.saturating_sub(CONSENSUS_OVERHEAD_MS).max(block / 4).max(1);
    let vote = timeout("consensus.timeout_precommit", block.clamp(500, 1_000));
    let vote_delta = timeout("consensus.timeout_precommit_delta", 500);
    [
        timeout("consensus.timeout_propose", (3 * block).clamp(1_000, 3_000)),
        timeout("consensus.timeout_propose_delta", 500),
        vote,
        vote_delta,
        ("consensus.timeout_prevote", vote.1),
        ("consensus.timeout_prevote_delta", vote_delta.1),
        timeout("consensus.timeout_commit", commit),
    ]
}

fn node_spec(context: &NodeContext<'_>, genesis: &[u8]) -> Result<NodeSpec, ChainError> {
    let NodeContext { plan, node, home, .. } = context;
    let settings = context.settings().filter(|(key, _)| !Cometbft.is_shared(key));
    let config = core_config(context, family_of(plan, &node.version), settings)?;
    let mut files = vec![config, file("config/genesis.json", genesis)];
    files.extend(key_files(plan, node));
    let mut spec = context.spec(
        SINGLE_COMPONENT,
        program(plan, node)?,
        &["start", "--home", home],
        files,
    );
    if let Some(app) = &plan.network.app {
        spec.components[0].name = App::CORE.into();
        spec.components.insert(0, app_component(context, app)?);
        spec.volumes.push(SOCKETS.into());
    }
    Ok(spec)
}

/// Returns a node's identity key, consensus key and signing state files.
pub(super) fn key_files(plan: &Plan, node: &Node) -> Vec<File> {
    let key = Key::derive(plan.seed, Purpose::Validator, node.key_owner());
    let public = key.validator();
    let validator_key = json!({
        "address": public.address,
        "pub_key": public_key_json(&public),
        "priv_key": private_key_json(&key),
    });
    let node_key = json!({ "priv_key": private_key_json(&Key::derive(plan.seed, Purpose::Node, &node.name)) });
    let state = json!({ "height": "0", "round": 0, "step": 0 });
    let mut files = vec![
        secret_file("config/node_key.json", json_file(&node_key)),
        // Resetting this file would allow double-signing.
        File {
            write: WritePolicy::Once,
            ..file(SIGNING_STATE_FILE, json_file(&state))
        },
    ];
    if plan.network.keys == Keys::Seed || node.role != Role::Validator {
        files.push(secret_file("config/priv_validator_key.json", json_file(&validator_key)));
    }
    files
}

/// Builds the spec of the process that runs a node's external ABCI application. The application's socket file is
/// deleted before each start, because it cannot listen on a file that a killed process left behind.
fn app_component(context: &NodeContext<'_>, app: &App) -> Result<Component, ChainError> {
    let NodeContext { plan, node, .. } = context;
    let variables = NetworkVariables::new(plan, context.addresses, &BTreeMap::new()).of_node(context.index);
    let variables = variables.with("socket", &socket(context)?.into());
    let component = app.component().at_version(plan, &node.version);
    let rendered = render_component(&component, APP_TABLE.into(), &node.resources, &variables);
    Ok(Component {
        files: vec![File {
            volume: SOCKETS.into(),
            write: WritePolicy::Absent,
            ..file(SOCKET, "")
        }],
        ..rendered.map_err(|error| error.of(&node.name))?
    })
}

/// Returns the path of the Unix socket on which CometBFT connects to the external ABCI application.
fn socket(context: &NodeContext<'_>) -> Result<String, ChainError> {
    let directory = volume_path(context.node, context.reserved, SOCKETS)?;
    Ok(directory.join(SOCKET).display().to_string())
}

fn program(plan: &Plan, node: &Node) -> Result<Program, ChainError> {
    // `CMTHOME` (set by the official image) and `TMHOME` override `--home`; `CMT_SECTION_KEY` overrides `config.toml`.
    let overriding_env = |_: &str| vec!["CMT".into(), "TMHOME".into()];
    resolve_program(&Cometbft, plan, node, "cometbft", overriding_env)
}

fn public_key_json(key: &ValidatorKey) -> Value {
    json!({ "type": "tendermint/PubKeyEd25519", "value": key.public })
}

fn private_key_json(key: &Key) -> Value {
    json!({ "type": "tendermint/PrivKeyEd25519", "value": key.private_base64() })
}

/// Builds CometBFT's `genesis.json` and applies the scenario's `genesis.*` keys. Returns the document and an error for
/// each key that cannot be set.
fn genesis_document(plan: &Plan, keys: &ExternalKeys) -> (Value, Vec<PathError>) {
    let validators: Vec<Value> = genesis_validators(plan)
        .map(|node| {
            let own = || ed25519(plan.seed, &node.name);
            let key = keys.get(&node.name).cloned().unwrap_or_else(own);
            json!({
                "address": key.address,
                "pub_key": public_key_json(&key),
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
    genesis::merge_file(&mut document, genesis::scenario_file(&plan.network));
    let errors = genesis::apply(&mut document, &Value::Null, &plan.network.config);
    (document, errors)
}

/// Renders a node's CometBFT `config.toml`: trialnet's settings, overridden by the scenario's keys in `given`. All
/// other keys keep CometBFT's defaults.
pub(super) fn core_config<'a>(
    context: &NodeContext<'_>,
    family: Family,
    given: impl Iterator<Item = (&'a String, &'a Value)>,
) -> Result<File, ChainError> {
    let NodeContext { plan, node, .. } = context;
    let many = toml::Value::from(1_000);
    let mut settings: BTreeMap<&str, toml::Value> = BTreeMap::from([
        ("moniker", node.name.as_str().into()),
        ("proxy_app", "persistent_kvstore".into()),
        ("db_backend", "goleveldb".into()),
        ("rpc.laddr", format!("tcp://{}", context.listen_address(RPC)?).into()),
        ("p2p.laddr", format!("tcp://{}", context.listen_address(P2P)?).into()),
        ("p2p.addr_book_strict", false.into()),
        ("p2p.allow_duplicate_ip", true.into()),
        ("p2p.max_num_inbound_peers", many.clone()),
        ("p2p.max_num_outbound_peers", many),
        // The default since 1.0. The earlier default of 100 ms can delay every consensus message by that long.
        ("p2p.flush_throttle_timeout", "10ms".into()),
        ("consensus.peer_gossip_sleep_duration", "20ms".into()),
    ]);
    settings.extend(consensus_timeouts(&plan.network).map(|(key, ms)| (key, toml::Value::from(format!("{ms}ms")))));
    if let Ok(address) = context.listen_address(METRICS) {
        settings.insert("instrumentation.prometheus_listen_addr", address.to_string().into());
        // Steps scrape concurrently, and the default limit is three requests.
        settings.insert("instrumentation.max_open_connections", 0.into());
    }
    for (key, value) in given {
        let value =
            config::check(Some(family), key, value).map_err(|problem| context.invalid_setting(key, &problem))?;
        settings.insert(key, value);
    }
    if let Some(value) = settings.get_mut(SIGNER_KEY) {
        *value = format!("tcp://{}", context.listen_address(SIGNER)?).into();
    }
    peers::configure(context, &mut settings)?;
    if plan.network.app.is_some() {
        settings.insert("proxy_app", format!("unix://{}", socket(context)?).into());
    }
    context.toml_file("config/config.toml", &toml_table(settings))
}

#[cfg(test)]
mod tests;
