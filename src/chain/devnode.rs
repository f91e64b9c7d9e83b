//! Adapter for trialnet's built-in BFT chain, `trialnet devnode`.
//!
//! In each pair, only the node that comes later in the plan dials. Devnodes redial within a second, so a second link
//! would gain nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use trialnet_model::membership::PowerChange;
use trialnet_model::misbehave::Spec;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::spec::{Addresses, File, JobOutput, NodeSpec, Program, WritePolicy};
use trialnet_model::{BackendKind, Ms, Network, Node, Plan, Version};

use super::keys::{Key, Purpose};
use super::membership::kvstore_tx;
use super::rpc::{CometClient, Connection, NodeClient};
use super::tx::Kvstore;
use super::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ConfigProblem, Configuration, Dialect, ExternalKeys, GENESIS_TIME,
    HOME, MAX_MESH_NODES, MembershipMethod, NodeLayout, P2P, PowerTransactions, RPC, Rendered, ValidatorKey,
    addresses_of, chain_id, comet_ports, dialed_peers, genesis_validators, home, json_file, listen_address,
    single_component_spec, tolerated_failures, topology,
};

/// The devnode adapter.
#[derive(Clone, Copy, Debug)]
pub struct Devnode;

/// The name of a node's only component.
const COMPONENT: &str = "devnode";

/// The duration keys that a scenario may set.
const DURATION_KEYS: [&str; 4] = ["timeout_propose", "timeout_prevote", "timeout_precommit", "start_delay"];
const MISBEHAVE: &str = "misbehave";
/// The key for the height at which a node exits.
const HALT: &str = "halt_height";

/// The keys of `config.json` that trialnet sets.
const MANAGED_KEYS: [&str; 7] = [
    "name",
    "chain_id",
    "p2p_listen",
    "rpc_listen",
    "peers",
    "block_time",
    "version",
];

static INFO: ChainInfo = ChainInfo {
    consensus: ConsensusModel::Bft,
    versions: &["any name made of letters, digits, dots and dashes"],
    default_block_time: Ms(200),
    needs_binary: false,
    halt_key: Some(HALT),
    can_misbehave: true,
    template: Some(include_str!("template/devnode.toml")),
    ..ChainInfo::new(
        "devnode",
        "Trialnet's built-in minimal BFT chain. Needs no installation.",
        env!("CARGO_PKG_VERSION"),
    )
};

impl Chain for Devnode {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    /// Accepts any simple name, because all versions use the same binary, which reports the configured version.
    fn version(&self, name: &str) -> Option<Version> {
        let is_valid_char = |char: char| char.is_ascii_alphanumeric() || "._-+".contains(char);
        let fits = !name.is_empty() && name.len() <= 64 && name.chars().all(is_valid_char);
        fits.then(|| Version {
            reported_version: Some(name.to_owned()),
            ..Version::default()
        })
    }

    fn layout(&self, _network: &Network) -> NodeLayout {
        NodeLayout::single(COMPONENT, comet_ports())
    }

    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        let pairs = topology::pairs(nodes, MAX_MESH_NODES);
        pairs.into_iter().map(|(earlier, later)| (later, earlier)).collect()
    }

    /// Uses CometBFT's formula: twice the rounds of up to f (at most five) consecutive dead proposers, plus three block
    /// times and five seconds for a busy host.
    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let time = |key: &str, default: u64| {
            let given = network.config.get(key).and_then(Value::as_str);
            given.and_then(duration).map_or(default, |time| Ms::from(time).0)
        };
        let block = network.block_time.0;
        // The devnode's defaults. Each further round adds half of the base timeouts.
        let propose = time("timeout_propose", (2 * block + 200).max(400));
        let vote = time("timeout_precommit", block.max(200));
        let rounds = tolerated_failures(network).min(5);
        let dead: u64 = (0..rounds).map(|round| (propose + vote) * (2 + round) / 2).sum();
        (Ms(2 * dead + 3 * block + 5_000), super::default_lag(network.block_time))
    }

    fn programs(&self, plan: &Plan, node: &Node) -> Result<Vec<(String, Program)>, ChainError> {
        Ok(vec![super::named_by_version(node, program(plan, node))])
    }

    fn render(
        &self,
        plan: &Plan,
        addresses: &Addresses,
        _outputs: &BTreeMap<String, JobOutput>,
    ) -> Result<Rendered, ChainError> {
        let genesis = json_file(&genesis(plan));
        let nodes = plan.network.nodes.iter().enumerate();
        let nodes = nodes.map(|(index, node)| node_spec(plan, addresses, index, node, &genesis));
        Ok(Rendered {
            nodes: nodes.collect::<Result<_, _>>()?,
            keys: ExternalKeys::new(),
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
            transactions: Some(&Kvstore),
            membership: Some(MembershipMethod::Transaction(&Self)),
            ..ChainCapabilities::default()
        }
    }
}

impl Configuration for Devnode {
    fn check_config(&self, _version: &str, key: &str, value: &Value) -> Result<(), ConfigProblem> {
        check(key, value)
    }
}

impl PowerTransactions for Devnode {
    fn power_tx(&self, plan: &Plan, id: &str, change: &PowerChange, key: &ValidatorKey, _version: &str) -> Vec<u8> {
        kvstore_tx("val=ed25519!", plan, id, change, key)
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
    let key = Key::derive(plan.seed, Purpose::Validator, &node.name);
    let file = |path: &str, content: Vec<u8>, secret| File {
        volume: HOME.into(),
        path: path.into(),
        content,
        secret,
        write: WritePolicy::Always,
    };
    let files = vec![
        file("config.json", json_file(&config(plan, addresses, index, node)?), false),
        file("genesis.json", genesis.to_vec(), false),
        file(
            "key.json",
            json_file(&json!({ "private_key": key.seed_base64() })),
            true,
        ),
    ];
    let version = plan.versions.get(&node.version);
    let args = vec!["devnode".into(), "--home".into(), home(node, reserved)?];
    let mut spec = single_component_spec(node, COMPONENT, program(plan, node), args, files);
    spec.components[0].user = version.and_then(|version| version.user);
    Ok(spec)
}

/// Returns the trialnet build that the node's version names, or else the running one.
fn program(plan: &Plan, node: &Node) -> Program {
    match plan.versions.get(&node.version) {
        Some(Version {
            binary, image, program, ..
        }) if binary.is_some() || (image.is_some() && plan.backend == BackendKind::Kubernetes) => Program::Chain {
            binary: binary.clone(),
            image: image.clone(),
            program: program.clone().unwrap_or_else(|| "trialnet".into()),
            hint: "it must be a build of trialnet; omit `binary` to use the running one".into(),
            table: super::version_table(&node.version),
            unset_env: Vec::new(),
        },
        _ => Program::Trialnet,
    }
}

/// Builds the node's `config.json`.
fn config(plan: &Plan, addresses: &Addresses, index: usize, node: &Node) -> Result<Value, ChainError> {
    let reserved = addresses_of(addresses, node)?;
    let peers: Vec<Value> = dialed_peers(plan, addresses, index)?
        .into_iter()
        .map(|(peer, address)| {
            let key = Key::derive(plan.seed, Purpose::Validator, &peer.name).validator();
            json!({ "name": peer.name, "public_key": key.public, "address": address.to_string() })
        })
        .collect();
    let reports = plan
        .versions
        .get(&node.version)
        .and_then(|version| version.reported_version.clone());
    let mut config = json!({
        "name": node.name,
        "chain_id": chain_id(plan),
        "p2p_listen": listen_address(node, reserved, P2P)?.to_string(),
        "rpc_listen": listen_address(node, reserved, RPC)?.to_string(),
        "peers": peers,
        "block_time": format!("{}ms", plan.network.block_time.0),
        "version": reports.unwrap_or_else(|| node.version.clone()),
    });
    for (key, value) in plan.network.config.iter().chain(&node.config) {
        check(key, value).map_err(|problem| ChainError {
            subject: format!("the configuration of {}", node.name),
            reason: format!("`{key}`: {}", problem.message),
        })?;
        if let Some(unknown_peer) = unknown_peers(plan, key, value).next() {
            return Err(ChainError {
                subject: format!("the configuration of {}", node.name),
                reason: format!("`{key}` names the unknown node {unknown_peer}"),
            });
        }
        // A single misbehavior may be written without list brackets.
        let value = match value {
            Value::String(one) if key == MISBEHAVE => json!([one]),
            other => other.clone(),
        };
        config[key] = value;
    }
    Ok(config)
}

fn genesis(plan: &Plan) -> Value {
    let validators: Vec<Value> = genesis_validators(plan)
        .map(|node| {
            let key = Key::derive(plan.seed, Purpose::Validator, &node.name).validator();
            json!({ "name": node.name, "public_key": key.public, "power": node.power })
        })
        .collect();
    json!({ "chain_id": chain_id(plan), "genesis_time": GENESIS_TIME, "validators": validators })
}

fn check(key: &str, value: &Value) -> Result<(), ConfigProblem> {
    if MANAGED_KEYS.contains(&key) {
        return Err(ConfigProblem {
            message: format!("`{key}` is set by trialnet"),
            help: Some(match key {
                "block_time" => "set `block_time` in [network]".into(),
                "version" => "set `version` in [network] or in the group".into(),
                _ => "remove the key".into(),
            }),
            key: true,
        });
    }
    let wrong = |what: &str| ConfigProblem {
        message: format!("`{key}` takes {what}, not {value}"),
        help: None,
        key: false,
    };
    if DURATION_KEYS.contains(&key) {
        let time = value.as_str().and_then(duration);
        // With a zero timeout a node would never agree on a proposal.
        let fits = time.is_some_and(|time| !time.is_zero() || key == "start_delay");
        return if fits {
            Ok(())
        } else {
            Err(wrong("a duration such as \"500ms\""))
        };
    }
    if key == HALT {
        let fits = value.as_u64().is_some_and(|height| height > 0);
        return if fits { Ok(()) } else { Err(wrong("a height above 0")) };
    }
    if key == MISBEHAVE {
        return check_misbehaviors(value).map_err(|what| wrong(&what));
    }
    let known = DURATION_KEYS.iter().copied().chain([HALT, MISBEHAVE]);
    let near = known
        .clone()
        .map(|known| (strsim::damerau_levenshtein(known, key), known))
        .min()
        .filter(|(distance, _)| *distance <= 1 + key.len() / 4);
    Err(ConfigProblem {
        message: format!("the devnode has no configuration key `{key}`"),
        help: Some(match near {
            Some((_, near)) => format!("did you mean `{near}`?"),
            None => format!("valid keys: {}", known.collect::<Vec<_>>().join(", ")),
        }),
        key: true,
    })
}

/// Returns the elements of a list, or a single value as a one-element slice.
fn list(value: &Value) -> &[Value] {
    match value {
        Value::Array(list) => list,
        one => std::slice::from_ref(one),
    }
}

/// Returns the peers that a misbehavior targets but that are not in the plan.
fn unknown_peers<'a>(plan: &'a Plan, key: &str, value: &'a Value) -> impl Iterator<Item = String> + 'a {
    let list = if key == MISBEHAVE { list(value) } else { &[] };
    let specs = list.iter().filter_map(|one| one.as_str()?.parse::<Spec>().ok());
    let peers = specs.flat_map(|spec| spec.peers);
    peers.filter(|peer| plan.node_index(peer).is_none())
}

/// Checks that `value` is a valid misbehavior or a list of them.
fn check_misbehaviors(value: &Value) -> Result<(), String> {
    for one in list(value) {
        let text = one
            .as_str()
            .ok_or("a misbehavior such as \"crash@15\", or a list of them")?;
        text.parse::<Spec>()
            .map_err(|error| format!("valid misbehaviors ({error})"))?;
    }
    Ok(())
}

fn duration(text: &str) -> Option<Duration> {
    trialnet_model::duration::parse(text).ok()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::sample::{addresses, plan};
    use crate::validator_key;

    fn parsed(spec: &NodeSpec, path: &str) -> Value {
        let files = &spec.components[0].files;
        let file = files.iter().find(|file| file.path.to_str() == Some(path)).unwrap();
        serde_json::from_slice(&file.content).unwrap()
    }

    #[test]
    fn renders_node_files() {
        let mut plan = plan("devnode", 4, 1);
        plan.network.config.insert("timeout_propose".into(), json!("700ms"));
        plan.network.nodes[2]
            .config
            .insert("misbehave".into(), json!("crash@15"));
        let rendered = Devnode.render(&plan, &addresses(&plan), &BTreeMap::new()).unwrap();
        let spec = &rendered.nodes[2];
        assert_eq!(spec.components[0].program, Program::Trialnet);
        assert_eq!(spec.components[0].args, ["devnode", "--home", "homes/validator-2/home"]);
        let config = parsed(spec, "config.json");
        assert_eq!(config["block_time"], "200ms");
        assert_eq!(config["timeout_propose"], "700ms");
        assert_eq!(config["misbehave"], json!(["crash@15"]));
        assert_eq!(config["rpc_listen"], "127.99.0.3:26657");
        assert_eq!(config["version"], env!("CARGO_PKG_VERSION"));
        let peers = config["peers"].as_array().unwrap();
        assert_eq!(peers.len(), 2, "a node dials the nodes before it");
        let first = validator_key(&plan, &ExternalKeys::new(), "validator-0")
            .unwrap()
            .public;
        assert_eq!(peers[0]["public_key"], first.as_str());
        let genesis = parsed(spec, "genesis.json");
        assert_eq!(genesis["validators"].as_array().unwrap().len(), 4);
        assert_eq!(genesis["chain_id"], config["chain_id"]);
        assert_eq!(genesis["validators"][0]["public_key"], first.as_str());
    }

    #[test]
    fn node_reports_the_configured_version() {
        let mut plan = plan("devnode", 1, 0);
        plan.network.nodes[0].version = "0.2.0".into();
        let report = |plan: &Plan| {
            let rendered = Devnode.render(plan, &addresses(plan), &BTreeMap::new()).unwrap();
            parsed(&rendered.nodes[0], "config.json")["version"].clone()
        };
        assert_eq!(report(&plan), "0.2.0");
        let version = Version {
            reported_version: Some("next".into()),
            ..Version::default()
        };
        plan.versions.insert("0.2.0".into(), version);
        assert_eq!(report(&plan), "next");
        assert_eq!(
            Devnode.version("0.2.0").unwrap().reported_version.as_deref(),
            Some("0.2.0")
        );
        assert_eq!(Devnode.version("no such/version"), None);
    }

    #[test]
    fn validates_configuration_keys() {
        assert_eq!(check("timeout_prevote", &json!("1s")), Ok(()));
        assert_eq!(check("start_delay", &json!("0s")), Ok(()));
        assert_eq!(check("misbehave", &json!(["hang", "crash@15"])), Ok(()));
        for (key, value, key_is_wrong) in [
            ("timeout_prevote", json!("0s"), false),
            ("timeout_prevote", json!(1000), false),
            ("misbehave", json!([1]), false),
            ("misbehave", json!(""), false),
            ("misbehave", json!("crsh@15"), false),
            ("misbehave", json!("fork"), false),
            ("peers", json!([]), true),
            ("block_time", json!("1s"), true),
            ("timeout_propse", json!("1s"), true),
            ("nothing_like_it", json!(1), true),
        ] {
            let problem = check(key, &value).unwrap_err();
            assert_eq!(problem.key, key_is_wrong, "{problem:?}");
        }
        let help = check("timeout_propse", &json!("1s")).unwrap_err().help;
        assert_eq!(help.as_deref(), Some("did you mean `timeout_propose`?"));
    }

    #[test]
    fn invariants_follow_the_block_time() {
        let mut plan = plan("devnode", 4, 0);
        assert_eq!(Devnode.default_invariants(&plan.network), (Ms(1_600 + 600 + 5_000), 13));
        plan.network.block_time = Ms(1_000);
        assert_eq!(
            Devnode.default_invariants(&plan.network),
            (Ms(6_400 + 3_000 + 5_000), 5)
        );
    }
}
