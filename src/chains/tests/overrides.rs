//! A scenario's changes to the genesis and to the nodes' processes.

use std::path::Path;

use serde_json::{Value, json};
use trialnet_chain::{JobOutputs, describe_accounts, next_jobs};
use trialnet_model::Plan;
use trialnet_model::definition::spec::Component;
use trialnet_model::plan::command::CommandLine;
use trialnet_model::plan::overrides::ProcessSettings;
use trialnet_samples::{addresses, plan, render};

use crate::chain_by_name;

fn components(plan: &Plan) -> Vec<Component> {
    let rendered = render(plan).unwrap();
    rendered.nodes.into_iter().flat_map(|spec| spec.components).collect()
}

fn text(component: &Component, path: &str) -> String {
    let mut files = component.files.iter().filter(|file| file.path == Path::new(path));
    let (file, duplicate) = (files.next().unwrap(), files.next());
    assert_eq!(duplicate, None);
    String::from_utf8(file.content.inline_bytes().to_vec()).unwrap()
}

fn genesis_of(plan: &Plan) -> Value {
    serde_json::from_str(&text(&components(plan)[0], "config/genesis.json")).unwrap()
}

fn import(plan: &mut Plan, file: &Value) -> Result<(), String> {
    let saved = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&saved, file.to_string()).unwrap();
    (chain_by_name(&plan.network.chain).configuration()).import_genesis(saved.path(), &mut plan.network)
}

fn settings(level: &str) -> ProcessSettings {
    ProcessSettings {
        env: [("LEVEL".into(), format!("{level} of {{{{ node.name }}}}"))].into(),
        args: CommandLine::Text(format!("--{level}")),
        files: [
            ("config.json".into(), level.into()),
            (level.into(), "{{ chain_id }}".into()),
        ]
        .into(),
    }
}

#[test]
fn a_group_overrides_its_version_and_the_network() {
    let mut plan = plan("devnode", 1, 1);
    let (version, overrides) = (plan.network.version.clone(), &mut plan.network.overrides);
    overrides.chain_id = Some("mine-1".into());
    overrides.network = settings("network");
    overrides.versions = [(version, settings("version")), ("other".into(), settings("other"))].into();
    overrides.groups.insert("full".into(), settings("group"));
    let [validator, full] = components(&plan).try_into().unwrap();
    assert_eq!(validator.env["LEVEL"], "version of validator-0");
    assert_eq!(full.env["LEVEL"], "group of full-0");
    assert_eq!(full.args[3..], ["--network", "--version", "--group"]);
    assert_eq!(
        [text(&full, "config.json"), text(&full, "network")],
        ["group", "mine-1"]
    );
}

#[test]
fn setup_jobs_get_the_environment() {
    let mut plan = plan("cosmos-sdk", 1, 0);
    (plan.network.overrides.versions).insert(plan.network.version.clone(), settings("version"));
    let jobs = next_jobs(
        chain_by_name("cosmos-sdk"),
        &plan,
        &addresses(&plan),
        &JobOutputs::new(),
    )
    .unwrap();
    assert_eq!(jobs[0].commands[0][..2], ["simd", "init"]);
    // The pod renders the prefix, because only it knows the program in its image.
    let variables = trialnet_template::Variables::default().with("program", &"simd".into());
    let prefixes = jobs[0].program.launch_settings().1.iter();
    let prefixes: Vec<_> = prefixes.map(|prefix| variables.render(prefix).unwrap()).collect();
    assert_eq!(prefixes, ["SIMD_"]);
    assert_eq!(jobs[0].env["LEVEL"], "version of validator-0");
}

#[test]
fn a_cometbft_genesis_keeps_everything_but_its_validators() {
    let mut plan = plan("cometbft", 2, 0);
    let file = json!({ "chain_id": "real-4", "initial_height": "70", "validators": [{}], "app_state": { "a": 1 } });
    import(&mut plan, &file).unwrap();
    let genesis = genesis_of(&plan);
    assert_eq!([&genesis["chain_id"], &genesis["initial_height"]], ["real-4", "70"]);
    assert_eq!(genesis["app_state"], file["app_state"]);
    assert_eq!(genesis["validators"][1]["name"], "validator-1");
    assert_eq!(trialnet_chain::chain_id(&plan), "real-4");
}

#[test]
fn all_nodes_share_one_copy_of_a_large_genesis() {
    let (mut plan, directory) = (plan("cometbft", 2, 0), tempfile::tempdir().unwrap());
    let (source, state) = (directory.path().join("export.json"), json!(vec!["entry"; 10_000]));
    std::fs::write(&source, json!({ "app_state": state }).to_string()).unwrap();
    let chain = chain_by_name("cometbft");
    (chain.configuration().import_genesis(&source, &mut plan.network)).unwrap();
    assert!(text(&components(&plan)[0], "config/genesis.json").contains(" of genesis.from>"));

    let mut addresses = addresses(&plan);
    addresses.scratch = Some(directory.path().to_owned());
    let rendered = trialnet_chain::render_network(chain, &plan, &addresses, &JobOutputs::new()).unwrap();
    let files = rendered.nodes.iter().flat_map(|spec| &spec.components[0].files);
    let geneses = files.filter(|file| file.path == Path::new("config/genesis.json"));
    let contents: Vec<_> = geneses.map(|file| &file.content).collect();
    assert_eq!(contents[0], contents[1]);
    let trialnet_model::definition::spec::Content::Path { path, .. } = contents[0] else {
        panic!("the genesis is in memory")
    };
    let genesis: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_eq!(genesis["app_state"], state);
    assert_eq!(genesis["validators"][1]["name"], "validator-1");
}

#[test]
fn a_geth_genesis_supplies_accounts_and_forks() {
    let mut plan = plan("ethereum-clique", 1, 0);
    (plan.network.overrides.accounts).insert("alice".into(), "2gwei".into());
    let account = json!({ "balance": "16", "code": "0x6001", "storage": { "0x1": "0x2" } });
    let file = json!({ "config": { "chainId": 77, "berlinBlock": 0 }, "alloc": { "AB".repeat(20): account } });
    import(&mut plan, &file).unwrap();
    let config = json!(
        text(&components(&plan)[0], "config.toml")
            .parse::<toml::Table>()
            .unwrap()
    );
    let genesis = &config["Eth"]["Genesis"];
    assert_eq!(genesis["Config"]["ChainID"], 77);
    assert_eq!(genesis["Config"].get("LondonBlock"), None);
    let word = |number: u8| format!("{number:#066x}");
    let expected = json!({ "Balance": "0x10", "Code": [0x60, 1], "Storage": { word(1): word(2) } });
    assert_eq!(genesis["Alloc"][format!("0x{}", "ab".repeat(20))], expected);
    let accounts = describe_accounts(chain_by_name(&plan.network.chain), &plan);
    assert_eq!(
        genesis["Alloc"][accounts[0]["address"].as_str().unwrap()]["Balance"],
        "0x77359400"
    );
    import(&mut plan, &json!({ "alloc": { "0x12": { "balance": "1" } } })).unwrap_err();
}
