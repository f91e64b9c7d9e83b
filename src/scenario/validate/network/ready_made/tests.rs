use std::collections::BTreeMap;

use serde_json::json;
use trialnet_chain::render_network;
use trialnet_chain::variables::placeholder_addresses;
use trialnet_chains::chain_by_name;
use trialnet_model::{Ms, Plan};

use crate::validate::tests::options;

const DATA: &str = "groups.validator.data = './node{{ node.index }}'";
const CONFIG: &str = "moniker = 'mine'\n[p2p]\npex = true\npersistent_peers = 'ab@node1:26656'\n[mempool]\nsize = 7\n\
                      [consensus]\ntimeout_commit = '3s'\ncreate_empty_blocks = false";

/// Returns a key of 32 or 64 bytes in base64, which depends on `index`.
fn key(index: usize, is_private: bool) -> String {
    let (length, padding) = if is_private { (85, "A==") } else { (42, "A=") };
    ["B", "C"][index].repeat(length) + padding
}

/// Writes the homes of two validators, and loads a scenario with these keys of `[network]`.
fn load(keys: &str) -> (tempfile::TempDir, Result<Plan, String>) {
    let dir = tempfile::tempdir().unwrap();
    let validator = |index| json!({ "pub_key": { "value": key(index, false) }, "power": (index + 1).to_string() });
    let genesis = json!({ "chain_id": "theirs", "validators": [validator(0), validator(1)], "app_state": "any" });
    for index in 0..2 {
        let config = dir.path().join(format!("node{index}/config"));
        std::fs::create_dir_all(&config).unwrap();
        let private = json!({ "pub_key": { "value": key(index, false) }, "priv_key": { "value": key(index, true) } });
        for (name, text) in [
            ("genesis.json", genesis.to_string()),
            ("node_key.json", private.to_string()),
            ("priv_validator_key.json", private.to_string()),
            ("config.toml", CONFIG.to_owned()),
        ] {
            std::fs::write(config.join(name), text).unwrap();
        }
    }
    std::fs::write(dir.path().join("blob"), b"\xff{{").unwrap();
    let file = dir.path().join("scenario.toml");
    std::fs::write(&file, format!("[network]\n{keys}")).unwrap();
    let loaded = crate::load(&file, &options());
    let plan = loaded.map(|loaded| loaded.plan.into_first());
    (dir, plan.map_err(|errors| errors.problems()[0].message.clone()))
}

/// Returns the files of the node with this index, by path.
fn render(plan: &Plan, index: usize) -> BTreeMap<String, Vec<u8>> {
    let chain = chain_by_name(&plan.network.chain);
    let addresses = placeholder_addresses(chain, plan);
    let mut rendered = render_network(chain, plan, &addresses, &chain.placeholder_outputs(plan)).unwrap();
    let files = rendered.nodes.remove(index).components.remove(0).files.into_iter();
    (files.map(|file| (file.path.display().to_string(), file.content.inline_bytes().to_vec()))).collect()
}

#[test]
fn nodes_keep_their_keys_genesis_and_configuration_but_not_their_addresses() {
    for chain in ["cometbft", "cosmos-sdk"] {
        let (dir, plan) = load(&format!(
            "chain = '{chain}'\nvalidators = 2\n{DATA}\ngroups.full.count = 1"
        ));
        let plan = plan.unwrap();
        let network = &plan.network;
        assert_eq!(
            network.nodes.iter().map(|node| node.power).collect::<Vec<_>>(),
            [1, 2, 0]
        );
        assert_eq!(
            (trialnet_chain::chain_id(&plan).as_str(), network.block_time),
            ("theirs", Ms(3060))
        );
        assert_eq!(network.blocks_need_txs(), chain == "cometbft");
        assert!(
            !json!(plan).to_string().contains(&key(0, true)),
            "the plan has a private key"
        );

        let files = render(&plan, 1);
        for path in [
            "config/genesis.json",
            "config/node_key.json",
            "config/priv_validator_key.json",
        ] {
            let original = std::fs::read(dir.path().join("node1").join(path)).unwrap();
            assert_eq!(files[path].trim_ascii(), original, "{path}");
        }
        assert_eq!(render(&plan, 2)["config/genesis.json"], files["config/genesis.json"]);
        let config: toml::Table = toml::from_slice(&files["config/config.toml"]).unwrap();
        assert_eq!(config["moniker"].as_str(), Some("mine"));
        assert_eq!(config["mempool"]["size"].as_integer(), Some(7));
        assert_eq!(config["consensus"]["timeout_commit"].as_str(), Some("3s"));
        assert_eq!(config["p2p"]["pex"].as_bool(), Some(false));
        let peer = network.data.directories["validator-0"].peer_id.as_ref().unwrap();
        let peers = config["p2p"]["persistent_peers"].as_str().unwrap();
        assert!(peers.starts_with(&format!("{peer}@127.0.0.1:")), "{peers}");
    }
}

#[test]
fn the_scenario_overrides_the_configuration() {
    let keys = format!("chain = 'cometbft'\nvalidators = 2\n{DATA}\nblock_time = '500ms'\nconfig.mempool.size = 9");
    let (_dir, plan) = load(&keys);
    let config: toml::Table = toml::from_slice(&render(&plan.unwrap(), 0)["config/config.toml"]).unwrap();
    assert_eq!(config["mempool"]["size"].as_integer(), Some(9));
    assert_eq!(config["consensus"]["timeout_commit"].as_str(), Some("440ms"));
}

#[test]
fn a_scenario_that_contradicts_the_directories_is_rejected() {
    for (keys, expected) in [
        ("validators = 1", "has 2 validators, but the scenario has 1"),
        ("validators = 3", "node2 is not a directory"),
        (
            "validators = 2\ngroups.validator.power = 1",
            "validator-1 has the power 1 here, but 2",
        ),
        (
            "validators = 2\ngroups.validator2.count = 1",
            "no validator with the key of validator2-0",
        ),
        (
            "validators = 2\nchain_id = 'other'",
            "use the genesis in their `data` unchanged",
        ),
        (
            "validators = 2\ngenesis.set.initial_height = 5",
            "use the genesis in their `data` unchanged",
        ),
        (
            "validators = 2\n[[steps]]\ntx.value = 'a=b'",
            "step 1 needs one of trialnet's accounts",
        ),
    ] {
        let error = load(&format!("chain = 'cosmos-sdk'\n{DATA}\n{keys}")).1.unwrap_err();
        assert!(error.contains(expected), "{keys}: {error}");
    }
}

#[test]
fn a_definition_copies_directories_and_binary_files_without_rendering_them() {
    let (_dir, plan) = load(
        "validators = 2\n[network.chain]\nqueries.height = '/'\ncomponents.node = { binary = 'sh', ports.rpc = 80 }\n\
         inputs = ['./node{{ node.index }}', './blob']\nfiles.genesis = { from = './blob' }\n\
         files.key = { from = './node{{ node.index }}/config/node_key.json' }",
    );
    let files = render(&plan.unwrap(), 1);
    assert_eq!([&files["blob"], &files["genesis"]], [b"\xff{{"; 2]);
    assert_eq!(files["key"], files["config/node_key.json"]);
    assert!(String::from_utf8_lossy(&files["key"]).contains(&key(1, true)));
}

#[test]
fn a_signing_state_that_the_node_cannot_parse_is_named() {
    let (dir, _) = load("chain = 'cometbft'\nvalidators = 2");
    let file = dir.path().join("scenario.toml");
    std::fs::create_dir(dir.path().join("node1/data")).unwrap();
    for data in [DATA, "groups.validator.data = { from = './node1/data', to = 'data' }"] {
        std::fs::write(&file, format!("[network]\nchain = 'cometbft'\nvalidators = 2\n{data}")).unwrap();
        let load_with = |content: &str| {
            std::fs::write(dir.path().join("node1/data/priv_validator_state.json"), content).unwrap();
            let errors = crate::load(&file, &options()).err()?;
            Some(errors.problems()[0].message.clone())
        };
        assert_eq!(load_with("{ \"height\": \"0\" }\r\n"), None);
        let marked = load_with("\u{FEFF}{}").unwrap();
        assert!(marked.ends_with("priv_validator_state.json begins with a byte order mark"));
        assert!(load_with("").unwrap().contains("is not valid JSON"));
    }
}
