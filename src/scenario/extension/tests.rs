use std::assert_matches;

use trialnet_chain::variables::placeholder_addresses;
use trialnet_chain::{JobOutputs, Rendered, next_jobs, render_network};
use trialnet_chains::{Registry, chain_by_name};
use trialnet_model::definition::Definition;
use trialnet_model::definition::spec::Program;
use trialnet_model::{BackendKind, Plan};

use crate::validate::tests::options;
use crate::{Diagnostics, Options};

/// Loads a scenario of four validators. `rest` follows its `chain`, and `definition` is the file `own.toml`.
fn load(chain: &str, definition: &str, rest: &str) -> Result<Plan, Diagnostics> {
    let root = tempfile::tempdir().unwrap();
    let scenario = format!(
        "format = 2\nname = 'x'\n[network]\ngroups.node = {{ role = 'validator', count = 4 }}\nchain = '{chain}'\n\
         {rest}\n[[steps]]\nwait = '1s'\n"
    );
    std::fs::write(root.path().join("x.toml"), scenario).unwrap();
    std::fs::write(root.path().join("own.toml"), format!("format = 2\n{definition}")).unwrap();
    let options = Options {
        backend: BackendKind::Local,
        ..options()
    };
    crate::load(&root.path().join("x.toml"), &options).map(|loaded| loaded.plan.into_first())
}

fn extend(base: &str, keys: &str, rest: &str) -> Result<Plan, Diagnostics> {
    load("./own.toml", &format!("extends = '{base}'\n{keys}"), rest)
}

fn render(plan: &Plan) -> Rendered {
    let chain = chain_by_name(&plan.network.chain);
    let addresses = placeholder_addresses(chain, plan);
    render_network(chain, plan, &addresses, &chain.placeholder_outputs(plan)).unwrap()
}

/// Validation checks the templates of a chain in Rust only if it is extended.
#[test]
fn every_builtin_chain_can_be_extended() {
    let names = Registry::current().chains().map(|chain| chain.info().name);
    let plain = names.filter(|name| *name != Definition::CHAIN).map(|name| (name, ""));
    let with_app = "keys = 'in-place'\napp = { binary = 'app', args = '{{ socket }}' }";
    for (name, rest) in plain.chain([("cometbft", with_app)]) {
        let extended = extend(name, "", rest).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(extended.network.chain, name);
    }
}

#[test]
fn an_extension_changes_the_nodes_and_keeps_the_capabilities() {
    let keys = r#"
        name = "gaia"
        components.node = { binary = "gaiad", version = "v1", args = "start --trace" }
        components.oracle = { binary = "oracle", ports.prices = 8080 }
        config."app.pruning" = "everything"
        files."config/node_key.json" = "{{ settings['p2p.pex'] }}"
        diagnostics.goroutines = { command = "gaiad stacks" }
    "#;
    let rest = r#"
        [versions]
        v1.reported_version = "1"
        v2 = { binary = "gaiad-2", reported_version = "2" }
        [[steps]]
        tx.value = "a=1"
        [[steps]]
        validators = { powers.node-0 = 11, within = "1m" }
        [[steps]]
        upgrade = { to = "v2", strategy = "at-height", height = "+25", plan = "v2" }
    "#;
    let plan = extend("cosmos-sdk", keys, rest).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(plan.network.chain_name(), "gaia");
    let components = render(&plan).nodes.remove(0).components;
    assert_eq!(components[0].args, ["start", "--trace"]);
    assert_matches!(&components[0].program, Program::Chain { binary: Some(binary), .. } if binary == "gaiad");
    assert_eq!(components[1].ports, ["prices"]);
    let text = |name: &str| {
        let file = components[0]
            .files
            .iter()
            .find(|file| file.path.ends_with(name))
            .unwrap();
        String::from_utf8_lossy(file.content.inline_bytes())
    };
    assert!(text("app.toml").contains("pruning = \"everything\""));
    assert_eq!(text("node_key.json"), "false");

    let chain = chain_by_name("cosmos-sdk");
    let jobs = next_jobs(chain, &plan, &placeholder_addresses(chain, &plan), &JobOutputs::new()).unwrap();
    assert_eq!(jobs[0].commands[0][..2], ["gaiad", "init"]);
    let diagnostics = chain.definition(&plan.network).diagnostics;
    assert!(diagnostics["goroutines"].request.is_command() && diagnostics.contains_key("net-info"));
}

#[test]
fn mistakes_are_reported_in_the_extending_file() {
    for (keys, expected) in [
        ("queries.height = '/height'", "cannot set `queries`"),
        ("consensus = 'raft'", "cannot set `consensus`"),
        ("adapter.can_misbehave = true", "unknown key `adapter`"),
        ("components.cometbft.args = '{{ setings }}'", "did you mean `settings`"),
        ("components.cometbft.version = 'next'", "has no binary"),
        ("components.cometbft.image = 'own:1'", "has only an image"),
        ("components.node.args = 'start'", "has no binary or image"),
        ("config.db_backent = 'x'", "no configuration key `db_backent`"),
        (
            "jobs = [{ name = 'key', per = 'node', run = 'x' }]",
            "does not run its job",
        ),
        ("diagnostics.'../x' = '/status'", "diagnostic name"),
        ("diagnostics.heap = { request = '/heap', port = 'prof' }", "pprof"),
    ] {
        let error = extend("cometbft", keys, "").unwrap_err().to_string();
        assert!(
            error.contains(expected) && error.contains("own.toml:3:"),
            "{keys}: {error}"
        );
    }
}
