//! The façade as other people's crates use it: their own test program is what guards, shims and devnodes are started from.

use std::path::Path;
use std::process::Command;

use crate::support::isolate;

fn cargo_test(test: &str, scenarios: Option<&Path>, arguments: &[&str]) -> (bool, String) {
    // With the features of the whole workspace, as they were built for this very test, and without what cargo says to a test:
    // the build script of ring looks at it, and whatever needs ring would be built anew, here and by the next call outside.
    let said = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    let mut command = Command::new(env!("CARGO"));
    for (name, _) in std::env::vars().filter(|(name, _)| said(name)) {
        command.env_remove(name);
    }
    let state = tempfile::tempdir().unwrap();
    isolate(&mut command, state.path())
        .args(["test", "--quiet", "--workspace", "--test", test, "--"])
        .args(arguments)
        .current_dir(env!("CARGO_MANIFEST_DIR"));
    if let Some(folder) = scenarios {
        command.env("TRIALNET_SCENARIOS", folder);
    }
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    (output.status.success(), text)
}

#[test]
#[ignore = "starts node processes; slow"]
fn scenarios_of_other_crates_are_tests_that_can_be_listed_chosen_and_run() {
    let facade = |arguments: &[&str]| cargo_test("facade", None, arguments);
    // As nextest asks, and as it runs each test of the answer.
    let (ok, text) = facade(&["--list", "--format", "terse"]);
    let names: Vec<&str> = text.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    assert!(ok && names == ["scenarios/fails", "scenarios/grows"], "{text}");
    let (ok, text) = facade(&["--exact", names[1], "--nocapture"]);
    assert!(
        ok && text.contains("1 passed") && text.contains("1 filtered out"),
        "{text}"
    );
    let (ok, text) = facade(&[]);
    assert!(ok && text.contains("2 passed"), "{text}");
}

#[test]
#[ignore = "starts node processes; slow"]
fn what_ends_otherwise_than_its_file_says_is_a_failed_test() {
    let place = tempfile::tempdir().unwrap();
    let scenario = |name: &str, outcome: &str, least: u64, within: &str| {
        let text = format!(
            "format = 1\nname = \"{name}\"\n{outcome}[network]\nchain = \"devnode\"\n[network.groups.validator]\nrole = \"validator\"\ncount = 1\n\
             [[steps]]\nexpect.height = {{ at_least = {least}, within = \"{within}\" }}\n"
        );
        std::fs::write(place.path().join(format!("{name}.toml")), text).unwrap();
    };
    scenario("better", "outcome = { verdict = \"liveness-failed\" }\n", 2, "60s");
    scenario("worse", "", 1_000_000, "2s");
    scenario(
        "other",
        "outcome = { verdict = \"expectation-failed\", code = \"expect/peers\" }\n",
        1_000_000,
        "2s",
    );
    let (ok, text) = cargo_test("scenarios", Some(place.path()), &[]);
    assert!(!ok && text.contains("0 passed; 3 failed"), "{text}");
    for words in [
        "unexpected verdict: passed (expected liveness failed)",
        "expect/height",
        "outcome: no finding with expect/peers on any node",
    ] {
        assert!(text.contains(words), "{words}:\n{text}");
    }
}
