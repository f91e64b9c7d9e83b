use trialnet_chain::keys::{Key, Purpose};
use trialnet_chain::{next_jobs, render_network};
use trialnet_model::KeySeed;
use trialnet_model::definition::Executable;
use trialnet_model::definition::spec::{File, JobOutput, NodeSpec, Program, SOCKETS, WritePolicy};
use trialnet_samples::{addresses, plan, render};

use super::*;

fn file<'a>(spec: &'a NodeSpec, path: &str) -> &'a File {
    let files = &spec.components[0].files;
    files.iter().find(|file| file.path.to_str() == Some(path)).unwrap()
}

fn parsed(spec: &NodeSpec, path: &str) -> Value {
    serde_json::from_slice(file(spec, path).content.inline_bytes()).unwrap()
}

fn config(spec: &NodeSpec) -> toml::Table {
    let text = String::from_utf8(file(spec, "config/config.toml").content.inline_bytes().to_vec()).unwrap();
    text.parse().unwrap()
}

#[test]
fn recognizes_supported_versions() {
    let known = Cometbft.version("0.38.17").unwrap();
    assert_eq!(known.binary.as_deref(), Some("cometbft-0.38.17"));
    assert_eq!(known.image.as_deref(), Some("cometbft/cometbft:v0.38.17"));
    assert_eq!(known.reported_version, None, "only the binary knows it");
    assert!(Cometbft.version("0.41.0").is_some());
    assert!(Cometbft.version("1.0.1").is_some());
    for unknown in ["0.34.29", "0.38", "v0.38.17", "0.38.x", "2.0.0", "", "0.38.17.1"] {
        assert_eq!(Cometbft.version(unknown), None, "{unknown}");
    }
    assert!(Cometbft.version(INFO.default_version).is_some());
}

#[test]
fn renders_node_files() {
    let plan = plan("cometbft", 4, 1);
    let rendered = render(&plan).unwrap();
    let spec = &rendered.nodes[1];
    assert_eq!(spec.name, "validator-1");
    let component = &spec.components[0];
    assert_eq!(component.args, ["start", "--home", "homes/validator-1/home"]);
    let Program::Chain { binary, hint, .. } = &component.program else {
        panic!("{:?}", component.program)
    };
    assert_eq!(binary.as_deref(), Some("cometbft-0.38.17"));
    assert!(
        hint.contains("go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.17"),
        "{hint}"
    );
    let config = config(spec);
    assert_eq!(config["moniker"].as_str(), Some("validator-1"));
    assert_eq!(config["rpc"]["laddr"].as_str(), Some("tcp://127.99.0.2:26657"));
    let peers: Vec<&str> = config["p2p"]["persistent_peers"].as_str().unwrap().split(',').collect();
    assert_eq!(peers.len(), 4);
    let id = Key::derive(plan.key_seed(), Purpose::Node, "validator-0").id();
    assert!(peers.contains(&format!("{id}@127.99.0.1:26656").as_str()), "{peers:?}");
    let genesis = parsed(spec, "config/genesis.json");
    assert_eq!(genesis["validators"].as_array().unwrap().len(), 4);
    let key = parsed(spec, "config/priv_validator_key.json");
    assert_eq!(genesis["validators"][1]["pub_key"], key["pub_key"]);
    assert_eq!(genesis["validators"][1]["address"], key["address"]);
    assert_eq!(file(spec, "data/priv_validator_state.json").write, WritePolicy::Once);
    assert_eq!(parsed(spec, "data/priv_validator_state.json")["height"], "0");
}

#[test]
fn node_config_overrides_network_config_and_defaults() {
    let mut plan = plan("cometbft", 2, 0);
    plan.network.block_time = Ms(500);
    plan.network.config = BTreeMap::from([
        ("consensus.timeout_propose".to_owned(), json!("700ms")),
        ("mempool.size".to_owned(), json!(7)),
    ]);
    plan.network.nodes[1].config = BTreeMap::from([("mempool.size".to_owned(), json!(8))]);
    let rendered = render(&plan).unwrap();
    let (one, other) = (config(&rendered.nodes[0]), config(&rendered.nodes[1]));
    assert_eq!(one["consensus"]["timeout_propose"].as_str(), Some("700ms"));
    assert_eq!(one["consensus"]["timeout_precommit"].as_str(), Some("500ms"));
    assert_eq!(one["mempool"]["size"].as_integer(), Some(7));
    assert_eq!(other["mempool"]["size"].as_integer(), Some(8));
    plan.network.config.insert("p2p.seed_mode".into(), json!(true));
    let error = render(&plan).unwrap_err();
    assert!(error.reason.contains("p2p.seed_mode"), "{error}");
}

#[test]
fn renders_keys_in_nested_sections() {
    let mut plan = plan("cometbft", 1, 0);
    for version in ["1.0.1", "mine"] {
        plan.network.nodes[0].version = version.into();
        plan.network.version = version.into();
        plan.versions.insert(
            "mine".into(),
            Version {
                binary: Some("/opt/mine".into()),
                reported_version: Some("1.0.9".into()),
                ..Version::default()
            },
        );
        plan.network.config = BTreeMap::from([("storage.pruning.interval".to_owned(), json!("20s"))]);
        let rendered = render(&plan).unwrap();
        assert_eq!(
            config(&rendered.nodes[0])["storage"]["pruning"]["interval"].as_str(),
            Some("20s")
        );
        let genesis = parsed(&rendered.nodes[0], "config/genesis.json");
        assert!(genesis["consensus_params"]["feature"].is_object());
    }
    plan.versions.clear();
    let error = render(&plan).unwrap_err();
    assert!(
        error.to_string().contains("storage.pruning.interval") || error.reason.contains("[versions"),
        "{error}"
    );
}

#[test]
fn pairs_dial_from_both_sides() {
    let plan = plan("cometbft", 4, 1);
    assert_eq!(plan.network.links.len(), 20);
    for (from, to) in &plan.network.links {
        assert!(plan.network.links.contains(&(*to, *from)));
    }
}

#[test]
fn default_invariants_depend_on_timeouts() {
    let mut plan = plan("cometbft", 4, 1);
    assert_eq!(
        Cometbft.default_invariants(&plan.network),
        (Ms(2 * 4_000 + 3_000 + 5_000), 5)
    );
    plan.network.block_time = Ms(200);
    assert_eq!(
        Cometbft.default_invariants(&plan.network),
        (Ms(2 * 1_500 + 600 + 5_000), 13)
    );
    plan.network
        .config
        .insert("consensus.timeout_propose".into(), json!("10s"));
    assert_eq!(
        Cometbft.default_invariants(&plan.network).0,
        Ms(2 * 10_500 + 600 + 5_000)
    );
}

#[test]
fn genesis_keys_go_into_the_genesis() {
    let mut plan = plan("cometbft", 1, 0);
    plan.network.config = BTreeMap::from([
        ("genesis.initial_height".to_owned(), json!(1000)),
        (
            "genesis.consensus_params.validator.pub_key_types.0".to_owned(),
            json!("secp256k1"),
        ),
        ("genesis.app_state.owner".to_owned(), json!("me")),
    ]);
    assert_eq!(Cometbft.initial_height(&plan.network), Some(1000));
    let rendered = render(&plan).unwrap();
    let genesis = parsed(&rendered.nodes[0], "config/genesis.json");
    assert_eq!(genesis["initial_height"], "1000");
    assert_eq!(
        genesis["consensus_params"]["validator"]["pub_key_types"],
        json!(["secp256k1"])
    );
    assert_eq!(genesis["app_state"], json!({ "owner": "me" }));
    assert!(!config(&rendered.nodes[0]).contains_key("genesis"));
}

#[test]
fn peer_exchange_uses_advertised_addresses_and_seeds_replace_persistent_peers() {
    let mut plan = plan("cometbft", 2, 1);
    plan.network.discovery.seeds = [(0, 2)].into();
    plan.network.discovery.links = [(0, 1), (1, 0)].into();
    let rendered = render(&plan).unwrap();
    let p2p = |node: usize, key: &str| config(&rendered.nodes[node])["p2p"][key].clone();
    let entry = |name| {
        format!(
            "{}@127.77.0.1:36656",
            Key::derive(plan.key_seed(), Purpose::Node, name).id()
        )
    };
    assert_eq!(
        [0, 1, 2].map(|node| p2p(node, "pex")),
        [true, false, true].map(toml::Value::from)
    );
    assert_eq!(p2p(0, "seeds"), entry("full-0").into());
    assert_eq!(p2p(0, "persistent_peers"), "".into());
    assert_eq!(p2p(1, "external_address"), "127.77.0.1:36656".into());
    assert_eq!(p2p(2, "seed_mode"), true.into());
    let both = format!("{},{}", entry("validator-0"), entry("validator-1"));
    assert_eq!(p2p(2, "persistent_peers"), both.into());
}

#[test]
fn validators_generate_their_keys_with_the_core_binary_next_to_an_external_application() {
    let mut plan = plan("cometbft", 1, 1);
    plan.network.keys = Keys::InPlace;
    plan.network.app = Some(App {
        executable: Executable {
            binary: Some("/opt/appd".into()),
            ..Executable::default()
        },
        args: trialnet_model::plan::command::CommandLine::Text("--listen {{ socket }}".into()),
        ..App::default()
    });
    let mut addresses = addresses(&plan);
    for reserved in addresses.nodes.values_mut() {
        reserved.volumes.insert(SOCKETS.into(), "../socks".into());
    }
    let [job] = next_jobs(&Cometbft, &plan, &addresses, &JobOutputs::new())
        .unwrap()
        .try_into()
        .unwrap();
    assert_eq!(
        job.commands[1],
        ["cometbft", "show-validator", "--home", "homes/validator-0/home"]
    );

    let key = ed25519(KeySeed::Public(1), "another");
    let output = JobOutput {
        stdout: json!({ "type": "tendermint/PubKeyEd25519", "value": key.public })
            .to_string()
            .into(),
        ..JobOutput::default()
    };
    let outputs = JobOutputs::from([(job.name, output)]);
    assert_eq!(next_jobs(&Cometbft, &plan, &addresses, &outputs).unwrap(), []);
    let mut rendered = render_network(&Cometbft, &plan, &addresses, &outputs).unwrap();
    assert_eq!(rendered.keys["validator-0"], key);
    for (spec, has_key) in rendered.nodes.iter_mut().zip([false, true]) {
        let app = spec.components.remove(0);
        assert_eq!(app.args, ["--listen", "../socks/app.sock"]);
        assert_eq!(app.files[0].write, WritePolicy::Absent);
        assert_eq!(config(spec)["proxy_app"].as_str(), Some("unix://../socks/app.sock"));
        let mut files = spec.components[0].files.iter();
        assert_eq!(
            files.any(|file| file.path.ends_with("priv_validator_key.json")),
            has_key
        );
    }
}

#[test]
fn pprof_listens_at_the_assigned_address_unless_it_is_turned_off() {
    for name in ["cometbft", "cosmos-sdk"] {
        let chain = crate::chain_by_name(name);
        let mut plan = plan(name, 3, 0);
        plan.network.nodes[1]
            .config
            .insert(PPROF_KEY.into(), json!("{{ node.ip }}:6060"));
        plan.network.nodes[2].config.insert(PPROF_KEY.into(), json!(false));
        let addresses = trialnet_chain::variables::placeholder_addresses(chain, &plan);
        let rendered =
            trialnet_chain::render_network(chain, &plan, &addresses, &chain.placeholder_outputs(&plan)).unwrap();
        for (spec, expected) in rendered
            .nodes
            .iter()
            .zip([Some("127.0.0.1:6060"), Some("127.0.0.1:6060"), None])
        {
            let files = &spec.components[0].files;
            let file = files.iter().find(|file| file.path.ends_with("config.toml")).unwrap();
            let config: Value = toml::from_slice(file.content.inline_bytes()).unwrap();
            assert_eq!(config["rpc"]["pprof_laddr"].as_str(), expected, "{name}");
        }
    }
    let problem = config::check(PPROF_KEY, &json!("localhost:6060")).unwrap_err();
    assert!(problem.help.unwrap().contains("TRIALNET_PPROF"));
}

#[test]
fn an_operators_file_keeps_all_settings_that_suit_a_test_network() {
    let mut plan = plan("cometbft", 2, 0);
    let published = "moniker = ''\ndb_dir = 'data'\n[rpc]\nladdr = 'tcp://127.0.0.1:26657'\n[p2p]\nseeds = ''\n\
                     [mempool]\nsize = 7\n[statesync]\nenable = true\n[tx_index]\nindexer = 'null'\n\
                     [consensus]\ntimeout_commit = '5s'\ntimeout_propose = '3s'";
    let files = &mut plan.network.overrides.network.files;
    files.insert(CONFIG_FILE.to_owned(), published.into());
    let rendered = render(&plan).unwrap();
    let written = config(&rendered.nodes[1]);
    assert_eq!(written["mempool"]["size"].as_integer(), Some(7));
    assert_eq!(written["moniker"].as_str(), Some("validator-1"));
    assert_eq!(written["rpc"]["laddr"].as_str(), Some("tcp://127.99.0.2:26657"));
    assert!(!written.contains_key("statesync") && !written.contains_key("tx_index"));
    let keys = "consensus.timeout_commit, rpc.laddr, statesync.enable, tx_index.indexer";
    assert_eq!(
        rendered.notices,
        [format!(
            "the test network overrides these keys of your config.toml: {keys}"
        )]
    );

    let files = &mut plan.network.overrides.network.files;
    files.insert(CONFIG_FILE.to_owned(), "[mempool]\ntype = 'nop'\nsize = 0".into());
    assert!(!config(&render(&plan).unwrap().nodes[0]).contains_key("mempool"));

    let files = &mut plan.network.overrides.network.files;
    files.insert(CONFIG_FILE.to_owned(), "moniker = '{{ node.name }}'".into());
    assert_eq!(
        config(&render(&plan).unwrap().nodes[0]).len(),
        1,
        "a template is the whole file"
    );
}

#[test]
fn an_application_can_listen_on_tcp() {
    let mut plan = plan("cometbft", 2, 0);
    plan.network.app = Some(App::default());
    let address = json!("tcp://{{ node.ip }}:26658");
    plan.network.config.insert(PROXY_APP.to_owned(), address);
    let spec = render(&plan).unwrap().nodes.remove(1);
    assert_eq!(config(&spec)["proxy_app"].as_str(), Some("tcp://127.99.0.2:26658"));
}
