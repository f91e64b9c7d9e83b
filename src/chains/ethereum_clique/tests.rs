use serde_json::json;
use trialnet_chain::network::network_id;
use trialnet_chain::{ExternalKeys, tx_bytes, validator_key};
use trialnet_model::definition::spec::Component;
use trialnet_model::{Action, Load, Step, Tx, TxBody};
use trialnet_rpc::Client;
use trialnet_samples::{plan, render, set_tx_steps};

use super::*;

fn network() -> Plan {
    let mut plan = plan("ethereum-clique", 3, 1);
    for node in &mut plan.network.nodes {
        node.power = node.power.min(1);
    }
    plan
}

fn rendered(plan: &Plan) -> Vec<Component> {
    let rendered = render(plan).unwrap();
    rendered
        .nodes
        .into_iter()
        .map(|mut node| node.components.remove(0))
        .collect()
}

fn text(component: &Component, path: &str) -> Option<String> {
    let file = component.files.iter().find(|file| file.path.to_str() == Some(path))?;
    Some(String::from_utf8(file.content.inline_bytes().to_vec()).unwrap())
}

fn config(component: &Component) -> toml::Table {
    text(component, "config.toml").unwrap().parse().unwrap()
}

#[test]
fn versions_with_clique_are_known() {
    let known = Clique.version("1.13.15").unwrap();
    assert_eq!(known.binary.as_deref(), Some("geth-1.13.15"));
    assert_eq!(known.image.as_deref(), Some("ethereum/client-go:v1.13.15"));
    assert_eq!(known.reported_version, None, "only the binary knows it");
    assert!(Clique.version("1.12.2").is_some());
    for other in ["1.14.0", "1.13.", "1.13", "1.13.x", "latest"] {
        assert_eq!(Clique.version(other), None, "{other}");
    }
}

#[test]
fn versions_without_clique_are_refused() {
    for version in ["1.14.0", "v1.17.10", "1.14"] {
        assert_eq!(Clique.check_version(version), Err(CLIQUE_REMOVED), "{version}");
    }
    for version in ["1.13.15", "1.9.25", "my-build", "2.60.0"] {
        assert_eq!(Clique.check_version(version), Ok(()), "{version}");
    }
}

#[test]
fn renders_sealer_files() {
    let mut plan = network();
    plan.network.config.insert("Eth.TxPool.GlobalSlots".into(), json!(77));
    plan.network.nodes[1].config.insert("verbosity".into(), json!(4));
    let nodes = rendered(&plan);
    let config = config(&nodes[1]);
    let genesis = &config["Eth"]["Genesis"];
    let extra = genesis["ExtraData"].as_array().unwrap();
    assert_eq!(extra.len(), 32 + 3 * 20 + 65);
    let sealers: Vec<u8> = extra[32..92]
        .iter()
        .map(|byte| u8::try_from(byte.as_integer().unwrap()).unwrap())
        .collect();
    let mut expected: Vec<String> = (0..3)
        .map(|index| {
            validator_key(
                crate::chain_by_name(&plan.network.chain),
                &plan,
                &ExternalKeys::new(),
                &format!("validator-{index}"),
            )
            .unwrap()
            .address
        })
        .collect();
    expected.sort();
    assert_eq!(hex::encode_upper(sealers), expected.concat());
    assert_eq!(genesis["Config"]["Clique"]["Period"].as_integer(), Some(2));
    assert_eq!(genesis["Config"]["ChainID"], config["Eth"]["NetworkId"]);
    assert_eq!(genesis["Config"]["LondonBlock"].as_integer(), Some(0));
    assert_eq!(config["Eth"]["TxPool"]["GlobalSlots"].as_integer(), Some(77));
    let p2p = &config["Node"]["P2P"];
    assert_eq!(p2p["ListenAddr"].as_str(), Some("127.99.0.2:26656"));
    assert_eq!(p2p["MaxPeers"].as_integer(), Some(3));
    let peers = p2p["StaticNodes"].as_array().unwrap();
    assert_eq!(peers.len(), 3, "a node dials all other nodes");
    assert_eq!(p2p["TrustedNodes"], p2p["StaticNodes"]);
    let first = peers[0].as_str().unwrap();
    assert!(
        first.starts_with("enode://") && first.ends_with("@127.99.0.1:26656"),
        "{first}"
    );
    assert_eq!(first.len(), "enode://".len() + 128 + "@127.99.0.1:26656".len());
    let args = nodes[1].args.join(" ");
    let own = validator_key(
        crate::chain_by_name(&plan.network.chain),
        &plan,
        &ExternalKeys::new(),
        "validator-1",
    )
    .unwrap()
    .address
    .to_lowercase();
    assert!(args.contains("--config homes/validator-1/home/config.toml"), "{args}");
    assert!(args.contains("--verbosity 4 --mine --unlock"), "{args}");
    assert!(args.contains(&own), "{args}");
    assert!(text(&nodes[1], "keystore/sealer.json").unwrap().contains(&own));
}

#[test]
fn full_node_does_not_seal_and_has_no_keystore() {
    let plan = network();
    let nodes = rendered(&plan);
    let member = &nodes[3];
    assert!(!member.args.iter().any(|arg| arg == "--mine" || arg == "--unlock"));
    assert_eq!(text(member, "keystore/sealer.json"), None);
    assert_eq!(config(member)["Eth"]["Genesis"], config(&nodes[0])["Eth"]["Genesis"]);
    assert_ne!(text(member, "nodekey"), text(&nodes[0], "nodekey"));
    assert!(member.args.join(" ").contains("--verbosity 3"));
}

#[test]
fn keys_are_secret() {
    for file in &rendered(&network())[0].files {
        assert_eq!(
            file.secret,
            file.path.to_str() != Some("config.toml"),
            "{}",
            file.path.display()
        );
    }
}

#[test]
fn senders_are_funded_in_the_genesis() {
    let mut plan = network();
    let action = [
        Action::Tx(Tx {
            id: "one".into(),
            body: TxBody::Raw("a=b".into()),
            node: "validator-0".into(),
            fails: None,
            from: None,
        }),
        Action::Load(Load {
            checked: false,
            generation: None,
            service: None,
            id: "many".into(),
            rate: 10.0,
            ramp: Vec::new(),
            duration: Some(Ms::secs(5)),
            size: 64,
            call: None,
            nodes: vec!["validator-0".into()],
        }),
    ];
    plan.steps = action
        .into_iter()
        .enumerate()
        .map(|(index, action)| Step::new(index, action))
        .collect();
    let funded = config(&rendered(&plan)[0])["Eth"]["Genesis"]["Alloc"]
        .as_table()
        .unwrap()
        .clone();
    assert_eq!(funded.len(), 1 + 64 + 3);
    let account = Key::derive(plan.key_seed(), Purpose::Account, "one").address();
    assert_eq!(
        funded[&format!("0x{account}")]["Balance"].as_str(),
        Some("0xd3c21bcecceda1000000")
    );
    let Action::Tx(tx) = &plan.steps[0].action else {
        unreachable!()
    };
    let signed = |plan: &Plan| tx_bytes(&Clique, plan, &ExternalKeys::new(), tx, "1.13.15").unwrap();
    let bytes = signed(&plan);
    assert!(bytes.windows(3).any(|part| part == b"a=b"), "{bytes:?}");
    assert_eq!(bytes, signed(&plan));
    plan.seed += 1;
    assert_ne!(bytes, signed(&plan));
}

#[test]
fn network_id_depends_on_the_seed() {
    let mut plan = network();
    let one = network_id(&plan);
    assert!((1_000_000_000..2_000_000_000).contains(&one));
    plan.seed += 1;
    assert_ne!(one, network_id(&plan));
}

#[test]
fn invariants_follow_the_block_time() {
    let mut plan = network();
    assert_eq!(
        Clique.default_invariants(&plan.network),
        (Ms(10_000 + 6_000 + 2_000 + 5_000), 9)
    );
    plan.network.block_time = Ms::secs(1);
    assert_eq!(Clique.default_invariants(&plan.network), (Ms(20_000), 15));
}

/// Serves a mock node that has one block, with a transfer of one wei, and reports these balances.
async fn node_with_balances(holdings: BTreeMap<String, u128>) -> Rpc {
    let respond = move |request: &Value| {
        let result = match request["method"].as_str().unwrap() {
            "eth_getBalance" => {
                assert_eq!(request["params"][1], "0x1");
                let account = request["params"][0].as_str().unwrap().trim_start_matches("0x");
                format!("{:#x}", holdings.get(account).copied().unwrap_or(0)).into()
            }
            "eth_getBlockByNumber" => json!({ "number": "0x1", "gasUsed": "0x5208", "baseFeePerGas": "0x7" }),
            other => panic!("{other}"),
        };
        json!({ "id": request["id"], "result": result })
    };
    let handler = move |body: axum::body::Bytes| {
        let request: Vec<Value> = serde_json::from_slice(&body).unwrap();
        let responses: Vec<Value> = request.iter().map(&respond).collect();
        async move { axum::Json(responses) }
    };
    let address = trialnet_testutil::serve(handler).await;
    Client::default().node(
        address,
        trialnet_model::definition::query::BuiltinClient::Ethereum,
        trialnet_testutil::HANG_GUARD,
    )
}

#[tokio::test]
async fn supply_is_genesis_allocation_minus_burned_fees() {
    let mut plan = network();
    let tx = Tx {
        id: "a".into(),
        body: TxBody::Raw("a=b".into()),
        node: "validator-0".into(),
        fails: None,
        from: None,
    };
    set_tx_steps(&mut plan, &[tx]);
    let mut holdings: BTreeMap<String, u128> = funded(&plan).into_iter().map(|account| (account, BALANCE)).collect();
    let sender = Key::derive(plan.key_seed(), Purpose::Account, "a").address();
    let sealer = Key::derive(plan.key_seed(), Purpose::Validator, "validator-0").address();
    // Of the 10 wei paid per unit of gas, 7 are burned.
    *holdings.get_mut(&sender).unwrap() -= 1 + 21_000 * 10;
    *holdings.get_mut(&sealer).unwrap() += 21_000 * 3;
    holdings.insert(receiver(&plan, "a").address(), 1);
    let supply = 4 * BALANCE - 21_000 * 7;
    let result = balances(&plan, &node_with_balances(holdings.clone()).await, 1).await;
    assert_eq!(result, Ok(Balances { sum: supply, supply }));
    // Ether created from nothing makes the sum exceed the supply.
    *holdings.get_mut(&sealer).unwrap() += 5;
    let result = balances(&plan, &node_with_balances(holdings).await, 1).await;
    assert_eq!(
        result,
        Ok(Balances {
            sum: supply + 5,
            supply
        })
    );
}

#[test]
fn unset_fork_activates_with_the_previous_one() {
    let mut plan = network();
    plan.network
        .config
        .insert("Eth.Genesis.Config.BerlinBlock".into(), json!(5));
    let nodes = &mut plan.network.nodes;
    nodes[3]
        .config
        .insert("Eth.Genesis.Config.BerlinBlock".into(), json!(false));
    nodes[1]
        .config
        .insert("Eth.Genesis.Config.BerlinBlock".into(), json!(7));
    nodes[2]
        .config
        .insert("Eth.Genesis.Config.LondonBlock".into(), json!(9));
    let nodes = render(&plan).unwrap().nodes;
    let given = |node: usize| Clique.configured_genesis(&nodes[node]).unwrap();
    assert_eq!(given(0), "Berlin at height 5, London at height 5");
    assert_eq!(given(3), "no Berlin, no London");
    assert_eq!(given(1), "Berlin at height 7, London at height 7");
    assert_eq!(
        given(2),
        forks::describe_reported(&json!({ "berlinBlock": 5, "londonBlock": 9 }))
    );
    assert_eq!(
        forks::describe_reported(&json!({ "berlinBlock": 0 })),
        "Berlin at height 0, no London"
    );
}
