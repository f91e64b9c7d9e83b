//! A genesis file must be one, and a field that is set must exist.

use serde_json::{Value, json};

use super::{DEFINITION, Project, node_file};

const CHAINS: [&str; 5] = ["cometbft", "cosmos-sdk", "ethereum-clique", "ethereum", "./chain.toml"];

/// Returns a project with a network of `chain` that has these further `keys`.
fn project(chain: &str, keys: &str) -> Project {
    let scenario = format!("[network]\nchain = '{chain}'\nvalidators = 1\n{keys}");
    Project::new(&[("scenario.toml", &scenario), ("chain.toml", DEFINITION)])
}

fn with_file(chain: &str, file: &Value, keys: &str) -> Project {
    let project = project(chain, &format!("genesis.from = './genesis.json'\n{keys}"));
    project.write("genesis.json", file.to_string());
    project
}

fn rendered_genesis(project: &Project, path: &str) -> Value {
    serde_json::from_slice(node_file(&project.plan(), path).content.inline_bytes()).unwrap()
}

#[test]
fn another_file_is_refused_on_every_chain() {
    let package = json!({ "name": "my-package", "version": "1.0.0", "config": {}, "scripts": {} });
    let failure = json!({ "jsonrpc": "2.0", "id": -1, "error": { "data": "please use the genesis_chunked API" } });
    let chunk = json!({ "jsonrpc": "2.0", "id": -1, "result": { "chunk": "0", "data": "e30=" } });
    for chain in CHAINS {
        for (file, reason) in [
            (&package, "it has the fields config, name, scripts, version"),
            (&json!({}), "it has no fields"),
            (&json!([1]), "not a JSON object"),
            (&failure, "genesis_chunked"),
            (&chunk, "without `result.genesis`"),
        ] {
            with_file(chain, file, "").assert_rejected(&["scenario.toml:4 scenario/genesis", reason]);
        }
    }
}

#[test]
fn a_genesis_of_another_chain_or_with_a_misspelled_field_is_refused() {
    let comet = json!({ "chain_id": "mine", "initial_height": "5" });
    with_file("ethereum-clique", &comet, "").assert_rejected(&["not a geth genesis"]);
    with_file("cosmos-sdk", &comet, "").assert_rejected(&["no `app_state`"]);
    with_file("cometbft", &json!({ "config": {}, "alloc": {} }), "").assert_rejected(&["not a CometBFT"]);
    let misspelled = json!({ "chain_id": "mine", "appState": {} });
    with_file("cometbft", &misspelled, "").assert_rejected(&["`appState`; did you mean `app_state`?"]);
    with_file("cometbft", &json!({ "chain_id": "mine", "own_field": 1 }), "").plan();
}

#[test]
fn invalid_json_is_refused_with_its_line() {
    for chain in CHAINS {
        let project = with_file(chain, &Value::Null, "");
        project.write("genesis.json", "{\n\"a\": 1,\n}");
        project.assert_rejected(&["trailing comma at line 3"]);
    }
}

#[test]
fn the_response_of_a_node_is_unwrapped() {
    let genesis = json!({ "chain_id": "mine", "initial_height": "1000", "app_state": { "a": 1 } });
    let response = json!({ "jsonrpc": "2.0", "id": -1, "result": { "genesis": genesis } });
    let rendered = rendered_genesis(&with_file("cometbft", &response, ""), "config/genesis.json");
    for (field, value) in genesis.as_object().unwrap() {
        assert_eq!(rendered[field], *value);
    }

    let own = json!({ "id": "mine", "params": {} });
    let response = json!({ "jsonrpc": "2.0", "result": { "genesis": own } });
    assert_eq!(
        rendered_genesis(&with_file("./chain.toml", &response, ""), "genesis.json"),
        own
    );

    // The import of an export finds its lists by their paths.
    let export = fs_err::read("scenarios/cosmos-sdk/upgrade-from-export.genesis.json").unwrap();
    let export: Value = serde_json::from_slice(&export).unwrap();
    let plain = with_file("cosmos-sdk", &export, "").plan().network.overrides;
    let response = json!({ "jsonrpc": "2.0", "result": { "genesis": export } });
    let unwrapped = with_file("cosmos-sdk", &response, "").plan().network.overrides;
    assert!(plain.first_account_number > Some(0));
    assert_eq!(unwrapped.first_account_number, plain.first_account_number);
}

#[test]
fn a_misspelled_field_is_an_error_on_every_chain() {
    for (chain, right, wrong) in [
        (
            "cometbft",
            "consensus_params.block.max_gas",
            "consensus_params.block.max_gass",
        ),
        (
            "cosmos-sdk",
            "consensus.params.block.max_gas",
            "consensus.params.block.max_gass",
        ),
        ("ethereum-clique", "gasLimit", "gasLimitt"),
        ("ethereum", "gasLimit", "gasLimitt"),
        ("./chain.toml", "params.max_gas", "params.max_gass"),
    ] {
        project(chain, &format!("genesis.set.'{right}' = 30000000")).plan();
        let field = wrong.rsplit('.').next().unwrap();
        project(chain, &format!("genesis.set.'{wrong}' = 30000000"))
            .assert_rejected(&["scenario.toml:4 ", &field[1..]]);
    }
    project("./chain.toml", "genesis.set.param.max_gas = 5")
        .assert_rejected(&["did you mean `params`?", "genesis.add"]);
}

#[test]
fn fields_are_compared_with_the_scenarios_file() {
    let comet = json!({ "app_state": { "limit": 1 } });
    with_file("cometbft", &comet, "genesis.set.app_state.limit = 2").plan();
    with_file("cometbft", &comet, "genesis.set.app_state.limt = 2").assert_rejected(&["did you mean `limit`?"]);
    let own = json!({ "params": { "limit": 1 } });
    with_file("./chain.toml", &own, "genesis.set.params.limit = 2").plan();
    with_file("./chain.toml", &own, "genesis.set.params.max_gas = 2").assert_rejected(&["no such field"]);
}

#[test]
fn a_new_field_has_its_own_form() {
    let keys = "genesis = { set.params.max_gas = 5, add.params.own.limit = 6 }";
    let genesis = rendered_genesis(&project("./chain.toml", keys), "genesis.json");
    assert_eq!(genesis["params"], json!({ "max_gas": 5, "own": { "limit": 6 } }));

    let comet = with_file(
        "cometbft",
        &json!({ "app_state": { "a": 1 } }),
        "genesis.add.app_state.b = 2",
    );
    assert_eq!(
        rendered_genesis(&comet, "config/genesis.json")["app_state"],
        json!({ "a": 1, "b": 2 })
    );
    project("cosmos-sdk", "genesis.add.consensus.params.own = 1").plan();
    project("./chain.toml", "genesis = { set.id = 'a', add.id = 'b' }").assert_rejected(&["`id` is set twice"]);
}

#[test]
fn a_genesis_that_a_job_writes_is_checked_once_the_job_has_run() {
    let project = project("./chain.toml", "genesis.set.params.max_gass = 5");
    let definition = DEFINITION.replace("files.\"genesis.json\" =", "inputs = ['setup'] #");
    let job = "[[jobs]]\nname = 'setup'\nper = 'network'\nrun = 'noded init'\noutputs = ['genesis.json']";
    project.write("chain.toml", format!("{definition}{job}"));
    let plan = project.plan();

    let chain = trialnet_chains::chain_by_name(&plan.network.chain);
    let output = trialnet_model::definition::spec::JobOutput {
        files: [("genesis.json".into(), br#"{ "params": { "max_gas": 1 } }"#.into())].into(),
        ..Default::default()
    };
    let addresses = trialnet_chain::variables::placeholder_addresses(chain, &plan);
    let rendered = trialnet_chain::render_network(chain, &plan, &addresses, &[("setup".into(), output)].into());
    let error = rendered.map(drop).unwrap_err();
    assert!(error.reason.contains("did you mean `max_gas`?"), "{error}");
}

#[test]
fn a_misspelled_nested_field_of_a_file_is_refused() {
    let block = json!({ "block": { "max_gass": "5000" } });
    for (chain, file, reason) in [
        (
            "cometbft",
            json!({ "chain_id": "a", "consensus_params": block }),
            "`consensus_params.block.max_gass`; did you mean `max_gas`?",
        ),
        (
            "cosmos-sdk",
            json!({ "chain_id": "a", "consensus": { "params": block } }),
            "`consensus.params.block.max_gass`; did you mean `max_gas`?",
        ),
        (
            "ethereum-clique",
            json!({ "alloc": {}, "config": { "chainId": 5, "londonBlok": 0 } }),
            "`config.londonBlok`; did you mean `londonBlock`?",
        ),
    ] {
        with_file(chain, &file, "").assert_rejected(&["scenario.toml:4 scenario/genesis", reason]);
    }
}
