//! One shipped scenario for each chain on the local backend, with its time limits replaced by hang guards.
//!
//! The full suite runs the same files unchanged.

use std::fs;

use trialnet_model::verdict::{Report, Verdict};

use crate::killed::find_processes;
use crate::support::{self, assert_verdict, require_binary, with_hang_guards};

/// Runs a scenario that must pass and leave no process behind.
#[track_caller]
fn assert_passes(scenario: &str) {
    run_to_verdict(scenario, Verdict::Passed);
}

/// Runs a scenario that must end with `verdict` and leave no process behind.
#[track_caller]
fn run_to_verdict(scenario: &str, verdict: Verdict) -> Report {
    let dir = tempfile::tempdir().unwrap();
    // The keys determine the order of the proposers, which must not vary in the gate.
    let scenario = scenario.replace("\n[network]\n", "\n[network]\nkeys = \"seed\"\n");
    fs::write(dir.path().join("scenario.toml"), with_hang_guards(&scenario)).unwrap();
    let mut command = support::trialnet(dir.path());
    // The user's own chain settings must not reach the nodes.
    let elsewhere = ["CMTHOME", "GETH_DATADIR"].map(|name| (name, dir.path().join("elsewhere")));
    let output = command
        .envs(elsewhere)
        .args(["run", "scenario.toml", "--dir", "run"])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    let report = fs::read(dir.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{text}"));
    let report = serde_json::from_slice(&report).unwrap();
    assert_verdict(&report, verdict, &text);
    // A scenario that fails has an `outcome` that expects it.
    assert!(output.status.success(), "{text}");
    assert_eq!(find_processes(dir.path()), [""; 0]);
    if let Some(load) = report.pointer("/load/0") {
        assert!(
            load["committed"].is_number(),
            "the load was not found in the blocks: {text}"
        );
    }
    serde_json::from_value(report).unwrap()
}

#[test]
#[ignore = "starts node processes"]
fn the_quickstart_passes() {
    assert_passes(include_str!("../../scenarios/quickstart.toml"));
}

#[test]
#[ignore = "needs chain binaries"]
fn geth_commits_transfers_over_slow_links() {
    require_binary("geth-1.13.15");
    assert_passes(include_str!("../../scenarios/ethereum-clique/transfers.toml"));
}

#[test]
#[ignore = "needs chain binaries"]
fn a_custom_chain_halts_while_it_is_paused() {
    require_binary("geth-1.13.15");
    assert_passes(include_str!("../../scenarios/own-chain/geth-dev.toml"));
}

#[test]
#[ignore = "starts node processes"]
fn nodes_that_differ_agree_under_a_generated_load() {
    assert_passes(
        "format = 2\nnetwork = { chain = 'devnode', validators = 1, block_time = '100ms', differing = true }\n\
         load.generate = true\nsteps = [{ wait = '1s' }]",
    );
}

#[test]
#[ignore = "needs chain binaries"]
fn the_output_of_cometbft_testnet_runs_without_empty_blocks() {
    let net = tempfile::tempdir().unwrap();
    let mut generate = std::process::Command::new(require_binary("cometbft-0.38.17"));
    let output = generate
        .args(["testnet", "--v", "2", "--o"])
        .arg(net.path())
        .env("CMTHOME", net.path());
    assert!(output.output().unwrap().status.success());
    assert_passes(&format!(
        "format = 2\n[network]\nchain = 'cometbft'\nvalidators = 2\nblock_time = '200ms'\n\
         config.consensus.create_empty_blocks = false\ngroups.validator.data = '{}/node{{{{ node.index }}}}'\n\
         [[steps]]\nexpect.height = {{ at_most = 1, for = '1s' }}\n\
         [[steps]]\nid = 't'\ntx.value = 'a=b'\n[[steps]]\nexpect.tx = {{ of = 't', within = '60s' }}\n",
        net.path().display()
    ));
}

#[test]
#[ignore = "needs chain binaries"]
fn one_twin_does_not_fork_cometbft_and_leaves_evidence() {
    require_binary("cometbft-0.38.17");
    assert_passes(include_str!("../../scenarios/cometbft/twin.toml"));
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts the local supervisor, and needs a host with a network address"]
    fn services_that_listen_on_all_addresses_are_not_started() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("fork.toml"), "format = 2\nextends = 'cita-cloud'").unwrap();
        for chain in ["cita-cloud", "cita-cloud-raft", "./fork.toml"] {
            let scenario = format!("network = {{ chain = '{chain}', validators = 4 }}");
            fs::write(dir.path().join("a.toml"), scenario).unwrap();
            let output = support::trialnet(dir.path()).args(["run", "a.toml"]).output().unwrap();
            let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
            assert_eq!(output.status.code(), Some(96), "{text}");
            assert!(text.contains("infra/exposed"), "{text}");
        }
    }

    #[test]
    #[ignore = "needs chain binaries"]
    fn cometbft_is_upgraded_under_load() {
        require_binary("cometbft-0.38.17");
        require_binary("cometbft-0.38.26");
        assert_passes(include_str!("../../scenarios/upgrades/cometbft-rolling.toml"));
    }

    #[test]
    #[ignore = "needs chain binaries"]
    fn a_cosmos_sdk_chain_is_upgraded_through_governance() {
        require_binary("wasmd-0.55.1");
        require_binary("wasmd-0.60.11");
        assert_passes(include_str!("../../scenarios/upgrades/wasmd-plan.toml"));
    }

    #[test]
    #[ignore = "needs Python"]
    fn a_custom_chain_is_set_up_between_its_running_nodes() {
        assert_passes(include_str!("../../scenarios/own-chain/setup.toml"));
    }

    #[test]
    #[ignore = "needs chain binaries"]
    fn two_twins_fork_cometbft() {
        require_binary("cometbft-0.38.17");
        let scenario = include_str!("../../scenarios/expected-failures/cometbft-twins-fork.toml");
        let report = run_to_verdict(scenario, Verdict::SafetyViolated);
        let fork = report
            .findings
            .iter()
            .find(|finding| finding.code == "safety/fork")
            .unwrap();
        assert!(
            fork.expected.contains(", parent ") && fork.observed.contains(", parent "),
            "{fork:?}"
        );
    }
}
