//! Runs node processes that connect through the link proxies, or bypass them.

use std::fs;

use trialnet_model::verdict::Verdict;

use crate::support::{self, assert_verdict, require_binary, with_hang_guards};

const ISOLATE: &str = r#"isolate = { nodes = ["node-2"] }"#;

/// Runs a fault on nodes that use `route`, and returns the findings as JSON.
#[track_caller]
fn run(route: &str, fault: &str, expected: Verdict) -> String {
    require_binary("python3");
    let network = include_str!("../../fixtures/bypass/network.toml").replace("ROUTE", route);
    let scenario = format!(
        "{network}\n[[steps]]\nid = \"fault\"\n{fault}\n[[steps]]\nwait = \"6s\"\n[[steps]]\nheal = [\"fault\"]\n\
         [[steps]]\nexpect.recovery = {{ of = \"fault\", within = \"2m\" }}\n"
    );
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("scenario.toml"), with_hang_guards(&scenario)).unwrap();
    let mut command = support::trialnet(dir.path());
    command.args(["run", "scenario.toml", "--dir", "run"]);
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    let report = fs::read(dir.path().join("run/verdict.json")).unwrap_or_else(|_| panic!("no verdict:\n{text}"));
    let report = serde_json::from_slice(&report).unwrap();
    assert_verdict(&report, expected, &text);
    report["findings"].to_string()
}

#[test]
#[ignore = "needs python3"]
fn a_bypassed_link_fault_is_an_infrastructure_error() {
    let delay = r#"delay = { nodes = ["all"], latency = "2s" }"#;
    let bandwidth = r#"bandwidth = { nodes = ["all"], rate = "1mbit" }"#;
    for (route, fault, evidence) in [
        ("direct", delay, "is connected to"),
        ("direct", ISOLATE, "(port `p2p`), bypassing"),
        ("both", bandwidth, "is connected to"),
        ("one-link", ISOLATE, "node-0 -> node-2"),
        ("fallback", ISOLATE, "is connected to"),
        ("udp", ISOLATE, "receives UDP"),
        ("direct-short", delay, "bypassing the prox"),
    ] {
        let output = run(route, fault, Verdict::Infrastructure);
        assert!(output.contains(evidence), "{route}: {output}");
        assert!(output.contains("link_faults"), "{route}: {output}");
    }
}

#[test]
#[ignore = "needs python3"]
fn a_fault_on_proxied_links_is_verified() {
    run("proxied", ISOLATE, Verdict::Passed);
    run("proxied-short", ISOLATE, Verdict::Passed);
    // The direct connection is between the two other nodes.
    run("one-link", r#"isolate = { nodes = ["node-1"] }"#, Verdict::Passed);
}
