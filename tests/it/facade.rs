//! Tests the library facade as downstream crates use it: their test binary also runs the local supervisor, shims and
//! devnodes.

use std::path::Path;
use std::process::Command;

use crate::support::isolate;

fn cargo_test(test: &str, scenarios: Option<&Path>, arguments: &[&str]) -> (bool, String) {
    // Uses the workspace's features, with which this test was built, and removes the variables that cargo sets for a
    // test. Some build scripts read them, so everything that depends on those would be rebuilt, here and in the next
    // build.
    let is_cargo_var = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let mut command = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars().filter(|(name, _)| is_cargo_var(name)) {
        command.env_remove(name);
    }
    let state = tempfile::tempdir().unwrap();
    isolate(&mut command, state.path())
        .args(["test", "--quiet", "--workspace", "--test", test, "--"])
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    if let Some(dir) = scenarios {
        command.env("TRIALNET_SCENARIOS", dir);
    }
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.success(), text)
}

#[test]
#[ignore = "starts node processes; slow"]
fn downstream_scenarios_can_be_listed_filtered_and_run_as_tests() {
    let facade = |arguments: &[&str]| cargo_test("facade", None, arguments);
    // Lists the tests and runs one with the arguments that nextest uses.
    let (ok, text) = facade(&["--list", "--format", "terse"]);
    let names: Vec<&str> = text.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    assert!(ok && names == ["scenarios/fails", "scenarios/grows"], "{text}");
    let (ok, text) = facade(&["--exact", names[1], "--nocapture"]);
    assert!(
        ok && text.contains("1 passed") && text.contains("0 filtered out"),
        "the other file must not be loaded: {text}"
    );
    let (ok, text) = facade(&[]);
    assert!(ok && text.contains("2 passed"), "{text}");
}

#[test]
#[ignore = "starts node processes; slow"]
fn a_downstream_test_binary_runs_its_own_chain() {
    let (ok, text) = cargo_test("counter", None, &[]);
    assert!(ok && text.contains("1 passed; 0 failed; 0 ignored"), "{text}");
}

#[test]
#[ignore = "starts node processes; slow"]
fn a_missing_binary_fails_the_test() {
    let dir = tempfile::tempdir().unwrap();
    let network = "network = { chain = 'cometbft', validators = 1, version = 'absent' }";
    let version = "versions.absent.binary = 'no-such-cometbft'";
    std::fs::write(dir.path().join("a.toml"), format!("{network}\n{version}")).unwrap();
    let (ok, text) = cargo_test("scenarios", Some(dir.path()), &[]);
    assert!(!ok && text.contains("1 failed; 0 ignored"), "{text}");
    assert!(text.contains("infra/binary-not-found"), "{text}");
}

#[test]
#[ignore = "starts node processes; slow"]
fn an_unexpected_outcome_fails_the_test() {
    let dir = tempfile::tempdir().unwrap();
    let scenario = |name: &str, outcome: &str, least: u64, within: &str| {
        let text = format!(
            "format = 2\nname = \"{name}\"\n{outcome}[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole \
             = \"validator\"\ncount = 1\n[[steps]]\nexpect.height = {{ at_least = {least}, within = \"{within}\" }}\n"
        );
        std::fs::write(dir.path().join(format!("{name}.toml")), text).unwrap();
    };
    scenario("better", "outcome = { verdict = \"liveness-failed\" }\n", 2, "60s");
    scenario("worse", "", 1_000_000, "2s");
    scenario(
        "other",
        "outcome = { verdict = \"expectation-failed\", code = \"expect/peers\" }\n",
        1_000_000,
        "2s",
    );
    let (ok, text) = cargo_test("scenarios", Some(dir.path()), &[]);
    assert!(!ok && text.contains("0 passed; 3 failed"), "{text}");
    for fragment in [
        "unexpected verdict: passed (expected liveness failed)",
        "expect/height",
        "the report lacks the finding that `outcome` expects: expect/peers on any node",
    ] {
        assert!(text.contains(fragment), "{fragment}:\n{text}");
    }
}
