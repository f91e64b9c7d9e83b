//! CometBFT 0.37 and later, with the built-in key-value application (kvstore) or an external application that runs
//! as a second process.
//!
//! Trialnet generates the node files that a group's `data` lacks.
//!
//! By default, each node has a fixed list of peers. CometBFT retries a lost peer only every 5 to 8 seconds, so both
//! nodes of a pair list each other, and a restarted node reconnects at once.
//!
//! All P2P traffic uses the addresses that the backend reserved for the plan's links. Peer exchange is off unless
//! the scenario turns it on.
//!
//! When a fault that cut a link is reverted, the link recovers at once if its TCP connection is still open, and
//! otherwise within about 8 s. CometBFT closes a connection after 105 s without a response (60 s until a ping, 45 s for
//! the pong). Its reconnect attempts back off exponentially only after about 8 minutes.

pub(crate) mod config;
pub(crate) mod consensus_key;
pub(crate) mod empty_blocks;
pub(crate) mod genesis;
pub(crate) mod genesis_time;
pub(crate) mod operator_files;
pub(crate) mod ready_made;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;

use serde_json::{Value, json};
use trialnet_chain::genesis::{PREFIX, may_add_field, scenario_file};
use trialnet_chain::keys::ed25519;
use trialnet_chain::network::{GENESIS_TIME, genesis_validators, json_file, node_settings};
use trialnet_chain::workload::Workload;
use trialnet_chain::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ChainVariables, ConfigProblem, Configuration, EmptyBlocks,
    ExternalKeys, JobOutputs, MembershipMethod, P2P, PathError, PowerTransactions, ReadyMadeHome, ValidatorKey,
    chain_id,
};
use trialnet_model::definition::query::{Operation, Queries};
use trialnet_model::definition::spec::{Addresses, JobOutput};
use trialnet_model::definition::{Definition, Job, Port};
use trialnet_model::plan::binary::split_version;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::membership::PowerChange;
use trialnet_model::{App, Keys, Ms, Network, Node, Plan, Role, Version};
use trialnet_rpc::prometheus::METRICS;
use trialnet_rpc::{CometClient, Connection, NodeClient};
use trialnet_template::{PLACEHOLDER, Variables};

use self::config::{CONFIG_FILE, CONSENSUS_OVERHEAD_MS, METRICS_KEY, PEX, PPROF_KEY, PROXY_APP, SIGNER_KEY};
use self::consensus_key::{KEY_TYPE, KEY_TYPES};
use self::operator_files::Overridden;
use self::ready_made::ReadyMadeFiles;
use crate::kvstore::{Kvstore, kvstore_tx};

/// The [`Chain`] implementation that configures and queries CometBFT nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cometbft;

/// The CometBFT release series, which differ in file formats or RPC responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Family {
    /// CometBFT 0.37.x.
    V0_37,
    /// CometBFT 0.38.x, and the later 0.x releases, which descend from it.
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
            (0, 38.., _, None) => Some(Self::V0_38),
            (1, _, _, None) => Some(Self::V1),
            _ => None,
        }
    }
}

/// Returns the release series of a version: from its name, the version that it reports or the name of its binary.
/// Defaults to 0.38.
fn family_of(plan: &Plan, name: &str) -> Family {
    let version = plan.versions.get(name);
    let reported = version.and_then(|version| version.reported_version.as_deref());
    let of_binary = version.and_then(|version| Some(split_version(version.binary.as_deref()?)?.1));
    let mut numbers = [Some(name), reported, of_binary].into_iter().flatten();
    numbers.find_map(Family::of).unwrap_or(Family::V0_38)
}

/// The port on which a node waits for a remote signer.
const SIGNER: &str = "signer";
/// The setup job in which a validator generates its own key.
const KEY_JOB: &str = "key";

static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo {
    template: Some(include_str!("cometbft/starter.toml")),
    services: &[("tmkms", include_str!("cometbft/tmkms.toml"))],
    ..ChainInfo::from_definition_file(concat!(
        include_str!("cometbft/definition.toml"),
        include_str!("cometbft/files.toml")
    ))
});

impl Chain for Cometbft {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    fn version(&self, name: &str) -> Option<Version> {
        Family::of(name)?;
        Some(Version {
            binary: Some(format!("cometbft-{name}")),
            image: Some(format!("cometbft/cometbft:v{name}")),
            ..Version::default()
        })
    }

    fn definition(&self, network: &Network) -> Definition {
        let mut definition = network.stored_definition().cloned().unwrap_or_default();
        add_optional_ports(&mut definition, network);
        if network.keys != Keys::InPlace {
            definition.jobs.retain(|job| job.name != KEY_JOB);
        } else if let Some(job) = definition.jobs.iter_mut().find(|job| job.name == KEY_JOB) {
            job.role = Some(Role::Validator);
        }
        if let Some(app) = &network.app {
            add_application(&mut definition, app);
        }
        definition
    }

    fn variables(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        outputs: &JobOutputs,
    ) -> Result<ChainVariables, ChainError> {
        let mut keys = ExternalKeys::new();
        let mut nodes = Vec::new();
        let mut overridden = Overridden::default();
        for (index, node) in plan.network.nodes.iter().enumerate() {
            if has_own_key(plan, node) {
                keys.insert(node.name.clone(), generated_key(plan, node, outputs)?);
            } else if plan.network.ever_configures(KEY_TYPE) || plan.network.data.directories.contains_key(&node.name) {
                keys.insert(node.name.clone(), consensus_key::public_key(plan, &node.name));
            }
            nodes.push(core_variables(
                plan,
                addresses,
                index,
                |key| self.is_in_genesis(key),
                &mut overridden,
            )?);
        }
        let (document, errors) = genesis_document(plan.genesis_plan(), &keys);
        if let Some(error) = errors.into_iter().next() {
            return Err(error.into());
        }
        let mut genesis = ReadyMadeFiles(plan).genesis()?.unwrap_or_else(|| json_file(&document));
        genesis_time::start_now(&mut genesis, plan, addresses.time, &mut overridden)?;
        Ok(ChainVariables {
            network: json!({ "genesis": genesis }),
            nodes,
            keys,
            notices: overridden.into_notices(),
        })
    }

    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let [propose, propose_delta, vote, vote_delta, ..] = consensus_timeouts(network).map(|(_, ms)| ms);
        // A round whose proposer is down takes the propose timeout plus the precommit timeout.
        trialnet_chain::bft_invariants(network, |round| propose + vote + round * (propose_delta + vote_delta))
    }

    fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
        Box::new(CometClient::new(connection))
    }

    fn configuration(&self) -> &dyn Configuration {
        self
    }

    fn workload(&self, network: &Network) -> Option<Workload> {
        let mut configs = network.nodes.iter().map(|node| &node.config).chain([&network.config]);
        let is_other = |app: &Value| !app.as_str().is_some_and(|app| app.ends_with("kvstore"));
        if network.app.is_some() || configs.any(|config| config.get(PROXY_APP).is_some_and(is_other)) {
            return None;
        }
        Some(Workload::Writes)
    }

    fn capabilities(&self) -> ChainCapabilities {
        ChainCapabilities {
            derive_key: Some(ed25519),
            transactions: Some(&Kvstore),
            membership: Some(MembershipMethod::Transaction(&Self)),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Cometbft {
    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        if self.is_shared(key) {
            return Ok(());
        }
        if key == KEY_TYPE {
            return KEY_TYPES.check(key, value).map(drop);
        }
        config::check(key, value).map(drop)
    }

    fn defaults_job(&self, definition: &Definition, key: &str) -> Option<Job> {
        if self.is_in_genesis(key) || !config::needs_binary(key) {
            return None;
        }
        Some(Job {
            name: "defaults".to_owned(),
            run: CommandLine::Text("{{ program }} init --home .".to_owned()),
            outputs: vec![CONFIG_FILE.to_owned()],
            ..definition.question()
        })
    }

    fn check_with_binary(&self, key: &str, value: &Value, defaults: &JobOutput) -> Result<(), ConfigProblem> {
        let file = defaults.files.get(CONFIG_FILE).map(Vec::as_slice);
        config::check_in_file(file.unwrap_or_default(), "", key, value)
    }

    fn check_paths(&self, plan: &Plan, _own: &BTreeMap<String, Value>) -> Vec<PathError> {
        genesis_document(plan, &ExternalKeys::new()).1
    }

    fn initial_height(&self, network: &Network) -> Option<u64> {
        genesis::initial_height(&network.config)
    }

    fn empty_blocks(&self, plan: &Plan) -> Vec<EmptyBlocks> {
        empty_blocks::of_nodes(self, plan, |prefix| matches!(prefix, "CMT" | "CMT_"))
    }

    fn is_shared(&self, key: &str) -> bool {
        key.starts_with(PREFIX)
    }

    fn is_in_genesis(&self, key: &str) -> bool {
        key == KEY_TYPE || self.is_shared(key)
    }

    fn check_combined_config(&self, network: &Network, own: &BTreeMap<String, Value>) -> Result<(), ConfigProblem> {
        if network.keys == Keys::InPlace && (own.contains_key(KEY_TYPE) || network.config.contains_key(KEY_TYPE)) {
            let problem =
                ConfigProblem::of_key("with `keys = \"in-place\"`, the binary chooses the type of key".to_owned());
            return Err(problem.with_help("remove `key_type` or `keys`"));
        }
        Ok(())
    }

    fn read_home(&self, home: &Path) -> Result<ReadyMadeHome, String> {
        ready_made::read_home(home)
    }

    fn app_uses_socket(&self, network: &Network) -> bool {
        let address = network.config.get(PROXY_APP).and_then(Value::as_str);
        !address.is_some_and(|address| address.starts_with("tcp://"))
    }

    fn import_genesis(&self, path: &Path, network: &mut Network) -> Result<(), String> {
        let file = genesis::load(path, network, &mut |_, _| false)?;
        genesis::import(&file, network);
        Ok(())
    }
}

impl PowerTransactions for Cometbft {
    /// Encodes a voting power change for the key-value application. The transaction starts with `val:` in CometBFT 0.37
    /// and with `val=KEY_TYPE!` in later versions.
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, version: &str) -> Vec<u8> {
        let old = family_of(plan, version) == Family::V0_37;
        let typed = format!("val={}!", consensus_key::type_of_public(&key.public));
        kvstore_tx(if old { "val:" } else { &typed }, plan, id, change, key)
    }
}

/// Returns whether a node generates its own consensus key (`keys = "in-place"`).
fn has_own_key(plan: &Plan, node: &Node) -> bool {
    plan.network.keys == Keys::InPlace && node.role == Role::Validator
}

/// Parses the public key from a job's output. CometBFT's `show-validator` prints
/// `{"type":"tendermint/PubKeyEd25519","value":"…"}`.
fn generated_key(plan: &Plan, node: &Node, outputs: &JobOutputs) -> Result<ValidatorKey, ChainError> {
    let subject = format!("the key of {}", node.name);
    let Some(output) = outputs.get(&format!("{KEY_JOB}/{}", node.name)) else {
        return Err(ChainError::new(
            subject,
            "the setup job that generates the key has not run",
        ));
    };
    let text = String::from_utf8_lossy(&output.stdout);
    if text == PLACEHOLDER {
        return Ok(ed25519(plan.key_seed(), &node.name));
    }
    let shown: Value = serde_json::from_str(text.trim()).unwrap_or_default();
    let public = match (shown["type"].as_str(), shown["value"].as_str()) {
        (Some("tendermint/PubKeyEd25519"), Some(public)) => ValidatorKey::from_base64(public),
        _ => None,
    };
    let reason = format!("`show-validator` printed {:?} instead of an ed25519 key", text.trim());
    public.ok_or_else(|| ChainError::new(subject, reason))
}

/// Returns the configuration key and the milliseconds of each consensus timeout.
///
/// `timeout_commit`, the pause after a block, is `block_time` minus the time that consensus itself takes. With a block
/// time of one second or more, the other timeouts are CometBFT's defaults. For faster chains they are shorter, but
/// still long enough for a busy host, so that the chain skips an offline proposer sooner than after the default four
/// seconds. `[network.config]` overrides the computed values.
fn consensus_timeouts(network: &Network) -> [(&'static str, u64); 7] {
    let block = network.block_time.0;
    let commit = block.saturating_sub(CONSENSUS_OVERHEAD_MS).max(block / 4).max(1);
    let vote = timeout(network, "consensus.timeout_precommit", block.clamp(500, 1_000));
    let vote_delta = timeout(network, "consensus.timeout_precommit_delta", 500);
    [
        timeout(network, "consensus.timeout_propose", (3 * block).clamp(1_000, 3_000)),
        timeout(network, "consensus.timeout_propose_delta", 500),
        vote,
        vote_delta,
        ("consensus.timeout_prevote", vote.1),
        ("consensus.timeout_prevote_delta", vote_delta.1),
        timeout(network, "consensus.timeout_commit", commit),
    ]
}

/// Returns `key` with the milliseconds that `[network.config]` gives it, or else with `default`.
fn timeout(network: &Network, key: &'static str, default: u64) -> (&'static str, u64) {
    let given = network.config.get(key).and_then(Value::as_str);
    (key, given.and_then(config::parse_duration).map_or(default, |ms| ms.0))
}

/// Adds an external application as the first component, and renames CometBFT's own to [`App::CORE`].
fn add_application(definition: &mut Definition, app: &App) {
    let former_name = std::mem::replace(&mut definition.components[0].name, App::CORE.into());
    definition.components.insert(0, app.component());
    for job in &mut definition.jobs {
        job.component += 1;
    }
    for diagnostic in definition.diagnostics.values_mut() {
        if let Operation::Command { component, .. } = &mut diagnostic.request.operation
            && *component == former_name
        {
            App::CORE.clone_into(component);
        }
    }
}

/// Gives the first component the ports of the metrics and the signer, if the network, a node or an upgrade sets their
/// key.
pub(crate) fn add_optional_ports(definition: &mut Definition, network: &Network) {
    for (key, name, number) in [(METRICS_KEY, METRICS, 26660), (SIGNER_KEY, SIGNER, 26659)] {
        if network.ever_configures(key) {
            let port = Port {
                number,
                ..Port::default()
            };
            definition.components[0].ports.entry(name.to_owned()).or_insert(port);
        }
    }
}

/// Returns the variables of `files.toml` for the node with this index, except for `genesis`. `is_foreign`
/// selects the configuration keys that do not belong in `config.toml`. Adds to `overridden` the keys of the node's own
/// file that it does not keep.
pub(crate) fn core_variables(
    plan: &Plan,
    addresses: &Addresses,
    index: usize,
    is_foreign: impl Fn(&str) -> bool,
    overridden: &mut Overridden,
) -> Result<Value, ChainError> {
    let network = &plan.network;
    let node = &network.nodes[index];
    let mut settings = node_settings(plan, node, |key, value| {
        if is_foreign(key) {
            return Ok(None);
        }
        config::check(key, value).map(Some)
    })?;
    // The template sets these keys to addresses.
    settings.remove(SIGNER_KEY);
    settings.remove(PPROF_KEY);
    let ip = addresses.nodes.get(&node.name).map(|own| own.ip.to_string());
    match settings.get_mut(PROXY_APP) {
        Some(toml::Value::String(address)) if address.starts_with("tcp://") => {
            let variables = Variables::default().with("node", &json!({ "ip": ip }));
            *address = variables
                .render(address)
                .map_err(|error| ChainError::of_config(node, error))?;
        }
        _ if network.app.is_some() => drop(settings.remove(PROXY_APP)),
        _ => {}
    }
    let mut all_settings = operator_files::read_core(plan, node, overridden)?;
    for (key, ms) in consensus_timeouts(network) {
        if settings.contains_key(key) {
            continue;
        }
        let own = all_settings.get(key).and_then(Value::as_str);
        if own.is_some_and(|own| config::parse_duration(own) != Some(Ms(ms))) {
            overridden.add(CONFIG_FILE, key);
        }
        settings.insert(key, format!("{ms}ms").into());
    }

    let seeds = dialed_by(index, &network.discovery.seeds);
    // These peers are not persistent. A seed node disconnects the nodes that dial it, so only the seed node keeps
    // their connection open.
    let mut discovered = network.discovery.seed_nodes();
    let is_seed = discovered.contains(&index);
    if !is_seed {
        discovered.extend(dialed_by(index, &network.discovery.links));
    }
    let needs_pex = is_seed || !seeds.is_empty();
    let pex = settings.entry(PEX).or_insert(needs_pex.into()).as_bool() == Some(true);
    if needs_pex && !pex {
        let reason = "`seeds` requires peer exchange; remove `\"p2p.pex\" = false`";
        return Err(ChainError::of_config(node, reason));
    }
    if pex
        && let Some(own) = addresses.nodes.get(&node.name)
        && !own.advertised.contains_key(P2P)
    {
        return Err(ChainError::of_config(
            node,
            "peer exchange requires Linux or Kubernetes",
        ));
    }
    settings.insert("p2p.seed_mode", is_seed.into());
    let files = ReadyMadeFiles(plan);
    let owner = node.key_owner();
    if network.app.is_some() {
        all_settings.remove(PROXY_APP);
    }
    for (key, value) in settings {
        all_settings.insert(key.trim_prefix(config::UNCHECKED).to_owned(), json!(value));
    }
    let key_file = files
        .consensus_key(owner)?
        .or_else(|| consensus_key::key_file(plan, owner));
    let key_file = trialnet_template::secret(key_file.unwrap_or_default());
    let node_key_file = trialnet_template::secret(files.node_key(&node.name)?.unwrap_or_default());
    Ok(json!({
        "settings": all_settings, "seeds": seeds, "discovered": discovered, "has_own_key": has_own_key(plan, node),
        "key_file": key_file, "node_key_file": node_key_file, "core_defaults": "",
    }))
}

/// Returns the indices of the nodes that the node with this `index` dials over these `links`.
fn dialed_by(index: usize, links: &BTreeSet<(usize, usize)>) -> Vec<usize> {
    links.range((index, 0)..(index + 1, 0)).map(|(_, to)| *to).collect()
}

/// Builds CometBFT's `genesis.json` and applies the scenario's `genesis.*` keys. Returns the document and an error for
/// each key that cannot be set.
fn genesis_document(plan: &Plan, keys: &ExternalKeys) -> (Value, Vec<PathError>) {
    let validators: Vec<Value> = genesis_validators(plan)
        .map(|node| {
            let key = match keys.get(&node.name) {
                Some(key) => key.clone(),
                None => consensus_key::public_key(plan, &node.name),
            };
            json!({
                "address": key.address,
                "pub_key": consensus_key::to_json(&key.public),
                "power": node.power.to_string(),
                "name": node.name,
            })
        })
        .collect();
    let mut params = json!({
        "block": { "max_bytes": "4194304", "max_gas": "-1" },
        "evidence": { "max_age_num_blocks": "100000", "max_age_duration": "172800000000000", "max_bytes": "1048576" },
        "validator": { "pub_key_types": consensus_key::allowed_types(plan) },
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
    genesis::merge_file(&mut document, scenario_file(&plan.network));
    // Without a state from a file, the fields of the application are unknown.
    let has_state = document.get("app_state").is_some();
    let errors = genesis::apply(&mut document, &Value::Null, &plan.network.config, &|path| {
        may_add_field(&plan.network, path) || (!has_state && genesis::is_in_app_state(path))
    });
    (document, errors)
}

#[cfg(test)]
mod tests;
