//! The keys of a run derive from its secret, and from the seed only if the scenario asks for that.

use std::fs;

use serde_json::Value;
use trialnet_chain::variables::{NetworkVariables, placeholder_addresses};
use trialnet_chain::{JobOutputs, describe_accounts, render_config_templates, render_network};
use trialnet_chains::chain_by_name;
use trialnet_model::verdict::Verdict;
use trialnet_model::{BackendKind, KeySecret, Plan};

use crate::support::{self, assert_verdict, with_hang_guards};

fn scenario(network: &str, step: &str) -> String {
    format!("format = 2\nname = 'keys'\n[network]\ngroups.validator.role = 'validator'\n{network}\n[[steps]]\n{step}\n")
}

/// Loads a scenario with these keys in `[network]`, and gives it a secret as the launch of a run does.
fn launch(network: &str, secret: u8) -> Plan {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, scenario(network, "wait = '1s'")).unwrap();
    let loaded = trialnet_run::load(file.path(), BackendKind::Local, Some(1));
    Plan {
        key_secret: Some(KeySecret([secret; 32])),
        ..loaded.unwrap_or_else(|errors| panic!("{errors}")).plan.into_first()
    }
}

#[test]
fn every_key_depends_on_the_secret_unless_the_scenario_opts_out() {
    let clique = "chain = 'ethereum-clique'\naccounts.alice = '1ether'";
    for (network, variable) in [
        (clique, "node.keys.consensus.private"),
        (clique, "node.keys.ed25519.private"),
        (clique, "node.keys.secp256k1.private"),
        (clique, "node.keys.libp2p.private"),
        (clique, "accounts.alice.private_key"),
        (clique, "tls.private_key"),
        (clique, "private_seed"),
        ("chain = 'cita-cloud'", "node.vars.admin_secret"),
    ] {
        let render = |network: &str, secret| {
            let plan = launch(network, secret);
            let addresses = placeholder_addresses(chain_by_name(&plan.network.chain), &plan);
            let variables = NetworkVariables::new(
                chain_by_name(&plan.network.chain),
                &plan,
                &addresses,
                &JobOutputs::new(),
            )
            .of_node(0);
            variables.render(&format!("{{{{ {variable} }}}}")).unwrap()
        };
        assert_ne!(render(network, 1), render(network, 2), "{variable}");
        let seeded = format!("{network}\nkeys = 'seed'");
        assert_eq!(render(&seeded, 1), render(&seeded, 2), "{variable}");
    }
}

#[test]
fn genesis_fields_have_the_addresses_of_the_run() {
    let common = "accounts.alice = '1stake'\ngenesis.set.app_state.admin = '{{ accounts.alice.address }}'";

    let plan = launch(
        &format!("{common}\nchain = 'cosmos-sdk'\nversion = 'a'\n[versions.a]\nbinary = 'simd'"),
        1,
    );
    let config = render_config_templates(chain_by_name(&plan.network.chain), &plan).unwrap();
    assert_eq!(
        config["genesis.app_state.admin"],
        describe_accounts(chain_by_name(&plan.network.chain), &plan)[0]["address"]
    );

    let definition = r#"
        [network.chain]
        client = "cometbft"
        genesis = "genesis.json"
        components.node = { binary = "chaind", ports = { rpc = 8080 } }
        files."genesis.json" = '{ "app_state": { "admin": "", "funded": "{{ accounts.alice.address }}" } }'
    "#;
    let plan = launch(&format!("{common}{definition}"), 1);
    let addresses = placeholder_addresses(chain_by_name(&plan.network.chain), &plan);
    let rendered = render_network(
        chain_by_name(&plan.network.chain),
        &plan,
        &addresses,
        &JobOutputs::new(),
    )
    .unwrap();
    let file = &rendered.nodes[0].components[0].files[0];
    let genesis: Value = serde_json::from_slice(file.content.inline_bytes()).unwrap();
    assert_eq!(
        genesis["app_state"]["admin"],
        describe_accounts(chain_by_name(&plan.network.chain), &plan)[0]["address"]
    );
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn two_runs_with_one_seed_have_different_keys() {
        let run = || {
            let dir = tempfile::tempdir().unwrap();
            let step = "run.command = ['sh', '-c', 'echo {{ nodes[0].keys.consensus.public }} > key']";
            let text = with_hang_guards(&scenario("chain = 'devnode'", step));
            fs::write(dir.path().join("keys.toml"), text).unwrap();
            let arguments = ["run", "keys.toml", "--seed", "1", "--dir", "run"];
            let output = support::trialnet(dir.path()).args(arguments).output().unwrap();
            let printed = String::from_utf8_lossy(&output.stderr);
            let report = fs::read(dir.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("{printed}"));
            assert_verdict(&serde_json::from_slice(&report).unwrap(), Verdict::Passed, printed);
            fs::read_to_string(dir.path().join("key")).unwrap()
        };
        assert_ne!(run(), run());
    }
}
