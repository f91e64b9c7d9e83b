//! The audit of a checked load, on nodes with defects.

use trialnet_model::verdict::Verdict;

use crate::support;

const SCENARIO: &str = r#"
format = 2
name = "workload"
timeouts.settle = "6s"
load = { rate = 10, checked = true }
steps = [{ wait = "2s" }]

[network]
groups.node = { role = "validator" }

[network.chain]
consensus = "bft"
block_time = "200ms"
files."node.py".from = "./node.py"
components.node = { binary = "python3", args = "node.py {{ node.ip }} {{ node.ports.rpc }} DEFECT", ports.rpc = 8080 }

[network.chain.queries]
height = "/height#/value"
block = { request = "/block/{{ height }}", hash = "/value" }
send_tx = { request = "/put/{{ tx.key | replace('/', '_') }}/{{ tx.value }}", pointer = "/value", commits = true }
read_key = { request = "/get/{{ key | replace('/', '_') }}", pointer = "/value" }
"#;

fn assert_run_gives(scenario: &str, verdict: Verdict) {
    let dir = tempfile::tempdir().unwrap();
    fs_err::copy("fixtures/key-value-node.py", dir.path().join("node.py")).unwrap();
    fs_err::write(dir.path().join("workload.toml"), scenario).unwrap();
    let args = ["run", "workload.toml", "--dir", "run"];
    let output = support::trialnet(dir.path()).args(args).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let report = fs_err::read(dir.path().join("run/verdict.json")).expect(&printed);
    support::assert_verdict(
        &serde_json::from_slice(&report).unwrap(),
        verdict,
        format!("{scenario}\n{printed}"),
    );
}

#[test]
#[ignore = "needs python3"]
fn the_audit_tells_lost_writes_from_failed_reads() {
    for (defect, verdict) in [
        ("elects-a-leader", Verdict::Passed),
        ("lags-and-is-unreadable", Verdict::Inconclusive),
        ("loses-writes", Verdict::SafetyViolated),
        ("rejects-later-writes", Verdict::ExpectationFailed),
        ("unreadable", Verdict::Inconclusive),
    ] {
        assert_run_gives(&SCENARIO.replace("DEFECT", defect), verdict);
    }
}

#[test]
#[ignore = "needs python3"]
fn failed_lookups_hide_missing_commits_only_if_none_succeeds() {
    let lookup = r#"tx = { request = "/tx/{{ hash }}", height = "/value" }"#;
    let scenario = SCENARIO.replace(", commits = true", "") + lookup;
    for (defect, verdict) in [
        ("commits-nothing", Verdict::ExpectationFailed),
        ("has-no-index", Verdict::Inconclusive),
    ] {
        assert_run_gives(&scenario.replace("DEFECT", defect), verdict);
    }
}

#[test]
#[ignore = "needs python3"]
fn a_transaction_waits_for_a_node_whose_syncing_query_is_true() {
    let steps = r#"{ wait = "2s" }, { tx = { node = "node-0", value = "a=b" } }"#;
    let scenario = (SCENARIO.replace("DEFECT", "syncs"))
        .replace("load = { rate = 10, checked = true }", "")
        .replace(", commits = true", "")
        .replace(r#"{ wait = "2s" }"#, steps);
    assert_run_gives(&(scenario + r#"syncing = "/syncing#/value""#), Verdict::Passed);
}

#[test]
#[ignore = "needs chain binaries"]
fn a_chain_without_a_transaction_index_is_not_blamed() {
    support::require_binary("wasmd-0.60.11");
    let scenario = r#"
        format = 2
        name = "no-index"
        timeouts.settle = "6s"
        load = { rate = 2, checked = true }
        steps = [{ wait = "1ms" }]
        versions.wasmd.binary = "wasmd-0.60.11"

        [network]
        chain = "cosmos-sdk"
        version = "wasmd"
        block_time = "500ms"
        config."tx_index.indexer" = "null"
        groups.validator = { role = "validator" }
    "#;
    assert_run_gives(scenario, Verdict::Inconclusive);
}

/// `settle` is five blocks, like the default for slow chains, and a transfer is final after five confirmations.
#[test]
#[ignore = "needs chain binaries"]
fn the_audit_waits_for_the_last_transfer_to_become_final() {
    support::require_binary("geth-1.13.15");
    let scenario = r#"
        format = 2
        name = "slow-finality"
        timeouts.settle = "10s"
        load = { rate = 1, checked = true }
        steps = [{ wait = "3s" }]

        [network]
        chain = "ethereum-clique"
        block_time = "2s"
        groups.validator = { role = "validator", count = 4 }
    "#;
    assert_run_gives(scenario, Verdict::Passed);
}
