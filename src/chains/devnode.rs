//! Trialnet's built-in BFT chain, `trialnet devnode`.
//!
//! Each peer connection is opened from one side only: by the node that comes later in the plan's node list. That node
//! reconnects within a second, so connecting from both sides would gain nothing.

use std::sync::LazyLock;
use std::time::Duration;

use serde_json::{Value, json};
use trialnet_chain::config::ValueKind::{AtLeast, Managed, Matching, Text};
use trialnet_chain::config::{BLOCK_TIME, LISTENS, NODE_NAME, PEERS, ValueKind};
use trialnet_chain::keys::{Key, Purpose, ed25519};
use trialnet_chain::network::{GENESIS_TIME, genesis_validators, json_file, node_settings};
use trialnet_chain::{
    Chain, ChainCapabilities, ChainError, ChainInfo, ChainVariables, ConfigProblem, Configuration, JobOutputs,
    MembershipMethod, PowerTransactions, ValidatorKey, chain_id, topology,
};
use trialnet_model::definition::query::Queries;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::fault::misbehave::Spec;
use trialnet_model::plan::membership::PowerChange;
use trialnet_model::{Ms, Network, Node, Plan, Version};
use trialnet_rpc::{CometClient, Connection, NodeClient};

use crate::kvstore::{Kvstore, kvstore_tx};

/// The [`Chain`] implementation that configures and queries trialnet's built-in nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Devnode;

const MISBEHAVE: &str = "misbehave";

const DURATION: &str = "a duration such as \"500ms\"";
/// The type of a consensus timeout: a nonzero duration, because with zero the nodes would never agree.
const TIMEOUT: ValueKind = Matching(DURATION, |text| duration(text).is_some_and(|time| !time.is_zero()));

/// The keys of a devnode's `config.json`, each with the values that a scenario may give it.
const KEYS: &[(&str, ValueKind)] = &[
    ("timeout_propose", TIMEOUT),
    ("timeout_prevote", TIMEOUT),
    ("timeout_precommit", TIMEOUT),
    ("start_delay", Matching(DURATION, |text| duration(text).is_some())),
    ("halt_height", AtLeast(1)),
    (MISBEHAVE, Text),
    ("fsync", ValueKind::Flag),
    ("name", Managed(NODE_NAME)),
    ("chain_id", Managed("the value is the network's `chain_id`")),
    ("p2p_listen", Managed(LISTENS)),
    ("rpc_listen", Managed(LISTENS)),
    ("peers", Managed(PEERS)),
    ("block_time", Managed(BLOCK_TIME)),
    (
        "version",
        Managed("the value is the `version` of the network or the group"),
    ),
];

static INFO: LazyLock<ChainInfo> = LazyLock::new(|| ChainInfo {
    default_version: env!("CARGO_PKG_VERSION"),
    template: Some(include_str!("devnode/starter.toml")),
    ..ChainInfo::from_definition_file(include_str!("devnode/definition.toml"))
});

impl Chain for Devnode {
    fn info(&self) -> &ChainInfo {
        &INFO
    }

    /// Accepts any simple name, because all versions use the same binary, which reports the configured version.
    fn version(&self, name: &str) -> Option<Version> {
        let has_valid_chars = name
            .chars()
            .all(|char| char.is_ascii_alphanumeric() || "._-+".contains(char));
        if name.is_empty() || name.len() > 64 || !has_valid_chars {
            return None;
        }
        Some(Version {
            reported_version: Some(name.to_owned()),
            ..Version::default()
        })
    }

    fn variables(&self, plan: &Plan, _: &Addresses, _: &JobOutputs) -> Result<ChainVariables, ChainError> {
        let nodes = plan.network.nodes.iter().map(|node| node_variables(plan, node));
        Ok(ChainVariables {
            network: json!({ "genesis": json_file(&genesis(plan)) }),
            nodes: nodes.collect::<Result<_, _>>()?,
            ..ChainVariables::default()
        })
    }

    fn topology(&self, nodes: &[Node]) -> Vec<(usize, usize)> {
        let pairs = topology::pairs(nodes);
        pairs.into_iter().map(|(earlier, later)| (later, earlier)).collect()
    }

    fn default_invariants(&self, network: &Network) -> (Ms, u64) {
        let block = network.block_time.0;
        // The devnode's defaults. Each further round adds half of the base timeouts.
        let propose = configured_ms(network, "timeout_propose").unwrap_or((2 * block + 200).max(400));
        let vote = configured_ms(network, "timeout_precommit").unwrap_or(block.max(200));
        trialnet_chain::bft_invariants(network, |round| (propose + vote) * (2 + round) / 2)
    }

    fn client(&self, connection: Connection, _queries: Option<&Queries>) -> Box<dyn NodeClient> {
        // A devnode stores only the first votes that form a quorum, so a healthy validator may be in no commit.
        Box::new(CometClient::new(connection).without_signers())
    }

    fn configuration(&self) -> &dyn Configuration {
        self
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

fn node_variables(plan: &Plan, node: &Node) -> Result<Value, ChainError> {
    let mut settings = node_settings(plan, node, |key, value| {
        check(key, value)?;
        if key != MISBEHAVE {
            return Ok(Some(value.clone()));
        }
        let mut peers = misbehaviors(value)?.into_iter().flat_map(|spec| spec.peers);
        match peers.find(|peer| plan.node_index(peer).is_none()) {
            Some(unknown) => Err(ConfigProblem::of_value(format!("it names the unknown node {unknown}"))),
            None => Ok(Some(json!(list(value)))),
        }
    })?;
    // On a real disk, syncing would only slow the run down.
    if plan.fuse_nodes().contains(&node.name) {
        settings.entry("fsync").or_insert(true.into());
    }
    let version = plan.versions.get(&node.version);
    let reported = version.and_then(|version| version.reported_version.as_ref());
    Ok(json!({
        "key_seed": trialnet_template::secret(Key::derive(plan.key_seed(), Purpose::Validator, &node.name).seed_base64()),
        "reported_version": reported.unwrap_or(&node.version),
        "settings": settings,
    }))
}

fn genesis(plan: &Plan) -> Value {
    let validators: Vec<Value> = genesis_validators(plan)
        .map(|node| {
            let key = ed25519(plan.key_seed(), &node.name);
            json!({ "name": node.name, "public_key": key.public, "power": node.power })
        })
        .collect();
    json!({ "chain_id": chain_id(plan), "genesis_time": GENESIS_TIME, "validators": validators })
}

fn check(key: &str, value: &Value) -> Result<(), ConfigProblem> {
    match KEYS.iter().find(|(known, _)| *known == key) {
        Some((MISBEHAVE, _)) => misbehaviors(value).map(drop),
        Some((_, kind)) => kind.check(key, value).map(drop),
        None => {
            let settable = KEYS.iter().filter(|(_, kind)| kind.is_settable());
            let known: Vec<&str> = settable.map(|(known, _)| *known).collect();
            let problem = ConfigProblem::of_key(format!("the devnode has no configuration key `{key}`"));
            let help = format!("valid keys: {}", known.join(", "));
            Err(problem.with_help(help).with_suggestion(key, &known))
        }
    }
}

/// Returns the elements of a list, or a single value as a one-element slice.
fn list(value: &Value) -> &[Value] {
    match value {
        Value::Array(list) => list,
        one => std::slice::from_ref(one),
    }
}

/// Parses a misbehavior or a list of them.
fn misbehaviors(value: &Value) -> Result<Vec<Spec>, ConfigProblem> {
    let mut specs = Vec::new();
    for element in list(value) {
        let Some(text) = element.as_str() else {
            let expected = "a misbehavior such as \"crash@15\", or a list of them";
            return Err(ConfigProblem::wrong_value(MISBEHAVE, expected, value));
        };
        match text.parse::<Spec>() {
            Ok(spec) => specs.push(spec),
            Err(error) => {
                let expected = format!("valid misbehaviors ({error})");
                return Err(ConfigProblem::wrong_value(MISBEHAVE, &expected, value));
            }
        }
    }
    Ok(specs)
}

/// Returns the milliseconds of the duration that the network's `config` gives to `key`.
fn configured_ms(network: &Network, key: &str) -> Option<u64> {
    let text = network.config.get(key)?.as_str()?;
    Some(Ms::from(duration(text)?).0)
}

fn duration(text: &str) -> Option<Duration> {
    trialnet_model::duration::parse(text).ok()
}

#[cfg(test)]
mod tests {
    use trialnet_chain::{ExternalKeys, validator_key};
    use trialnet_model::definition::spec::{NodeSpec, Program};
    use trialnet_samples::{plan, render};

    use super::*;

    fn parsed(spec: &NodeSpec, path: &str) -> Value {
        let files = &spec.components[0].files;
        let file = files.iter().find(|file| file.path.to_str() == Some(path)).unwrap();
        serde_json::from_slice(file.content.inline_bytes()).unwrap()
    }

    #[test]
    fn renders_node_files() {
        let mut plan = plan("devnode", 4, 1);
        plan.network.config.insert("timeout_propose".into(), json!("700ms"));
        plan.network.nodes[2]
            .config
            .insert("misbehave".into(), json!("crash@15"));
        let rendered = render(&plan).unwrap();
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
        let first = validator_key(
            crate::chain_by_name(&plan.network.chain),
            &plan,
            &ExternalKeys::new(),
            "validator-0",
        )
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
            let rendered = render(plan).unwrap();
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
