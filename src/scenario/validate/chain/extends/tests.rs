use trialnet_chain::variables::placeholder_addresses;
use trialnet_chain::{next_jobs, render_network};
use trialnet_chains::chain_by_name;
use trialnet_model::Plan;

use crate::Diagnostics;
use crate::validate::tests::options;

/// Loads a scenario with the keys `network`, after writing the definitions `a.toml` and `b.toml` next to it.
fn load(network: &str, [a, b]: [&str; 2]) -> Result<Plan, Diagnostics> {
    let root = tempfile::tempdir().unwrap();
    let scenario = format!(
        "format = 2\nname = \"x\"\n[network]\ngroups.node = {{ role = \"validator\", count = 2, power = [1, 3] }}\n\
         {network}\n[[steps]]\nwait = \"1s\"\n"
    );
    std::fs::write(root.path().join("x.toml"), scenario).unwrap();
    for (path, text) in [("a.toml", a), ("b.toml", b)] {
        std::fs::write(root.path().join(path), format!("format = 2\n{text}")).unwrap();
    }
    crate::load(&root.path().join("x.toml"), &options()).map(|loaded| loaded.plan.into_first())
}

#[test]
fn a_definition_overrides_only_what_it_names() {
    let a = "extends = \"./b.toml\"\ncomponents.extra.binary = \"extra\"\ncomponents.beacon.env.A = \"1\"\n\
             [[jobs]]\nname = \"genesis\"\nper = \"network\"\nrun = \"reth hash\"\n";
    let b = "extends = \"ethereum\"\nconfig.fulu_epoch = 9\ncomponents.execution.binary = \"reth\"\n";
    let network = load("chain = \"./a.toml\"", [a, b]).unwrap().network;
    let definition = network.definition.unwrap();
    let names: Vec<_> = definition.components.iter().map(|component| &component.name).collect();
    assert_eq!(names, ["execution", "beacon", "validator", "extra"]);
    let (execution, beacon) = (&definition.components[0], &definition.components[1]);
    assert_eq!(
        (&execution.executable.image, execution.version.as_str()),
        (&None, "reth")
    );
    assert!(execution.ports.contains_key("rpc") && beacon.executable.image.is_some());
    assert!(beacon.env.keys().eq(["A", "NODE_OPTIONS"]));
    let jobs: Vec<_> = definition
        .jobs
        .iter()
        .map(|job| (job.name.as_str(), job.genesis))
        .collect();
    assert_eq!(jobs, [("genesis", false), ("init", true)]);
    assert_eq!(network.chain, "ethereum");
    assert!(network.config["fulu_epoch"] == 9 && network.config["capella_epoch"] == 0);
}

#[test]
fn an_invalid_base_is_reported_where_it_is_named() {
    let error = |files| load("chain = \"./a.toml\"", files).unwrap_err().to_string();
    let cycle = error(["extends = \"./b.toml\"", "extends = \"./a.toml\""]);
    assert!(
        cycle.contains("extends itself") && cycle.contains("b.toml:2:"),
        "{cycle}"
    );
    let unknown = error(["extends = \"etherium\"", ""]);
    assert!(unknown.contains("did you mean `ethereum`?"), "{unknown}");
    let typo = error(["extends = \"ethereum\"\ncomponents.beacon.args = \"{{ nod }}\"", ""]);
    assert!(typo.contains("a.toml:3:"), "{typo}");
}

#[test]
fn ethereum_divides_its_keys_by_power_and_gives_its_jobs_the_edited_genesis() {
    let network = "chain = \"ethereum\"\ngenesis.set.gasLimit = \"0x2000000\"\nconfig.fulu_epoch = 3\n\
                   groups.old = { role = \"full\", config.execution_last_fork = \"electra\" }";
    let plan = load(network, ["", ""]).unwrap();
    let chain = chain_by_name("ethereum");
    let addresses = placeholder_addresses(chain, &plan);
    let nodes = render_network(chain, &plan, &addresses, &chain.placeholder_outputs(&plan));
    let args = |node: usize, component: usize| nodes.as_ref().unwrap().nodes[node].components[component].args.join(" ");
    assert!(args(0, 1).contains("--genesisValidators 32 "));
    assert!(args(0, 2).ends_with("--interopIndexes 0..7") && args(1, 2).ends_with("--interopIndexes 8..31"));
    assert!(!args(2, 2).contains("--interopIndexes"));

    let mut outputs = chain.placeholder_outputs(&plan);
    outputs.retain(|name, _| name == "genesis");
    let jobs = next_jobs(chain, &plan, &addresses, &outputs).unwrap();
    let genesis = |node: usize| -> serde_json::Value {
        serde_json::from_slice(jobs[node].files[0].content.inline_bytes()).unwrap()
    };
    assert_eq!(genesis(0)["gasLimit"], "0x2000000");
    assert_eq!(genesis(0)["config"]["osakaTime"], addresses.time + 120 + 3 * 8 * 2);
    assert!(genesis(2)["config"]["osakaTime"].is_null() && genesis(2)["config"]["pragueTime"] == 0);
}

#[test]
fn inherited_components_start_first_in_any_order_of_the_networks() {
    let root = tempfile::tempdir().unwrap();
    let base = "format = 2\nqueries.height = '/#/h'\ncomponents.node = { binary = 'chaind', ports.rpc = 80 }";
    let indexed = "format = 2\nextends = './base.toml'\ncomponents.indexer.binary = 'indexer'";
    std::fs::write(root.path().join("base.toml"), base).unwrap();
    std::fs::write(root.path().join("indexed.toml"), indexed).unwrap();
    for names in [["base", "indexed"], ["indexed", "base"]] {
        let networks = names.map(|name| format!("networks.{name} = {{ chain = './{name}.toml', validators = 1 }}\n"));
        std::fs::write(root.path().join("x.toml"), networks.concat()).unwrap();
        let plan = crate::load(&root.path().join("x.toml"), &options()).unwrap().plan;
        let mut networks = plan.networks().iter();
        let indexed = networks.find(|plan| plan.network_name() == Some("indexed")).unwrap();
        let components = &indexed.network.definition.as_ref().unwrap().components;
        assert!(
            components.iter().map(|one| &one.name).eq(["node", "indexer"]),
            "{names:?}"
        );
    }
}
