//! The `allow` key of a step.

use crate::validate::tests::load;

use super::code;

/// Returns a scenario with `count` validators.
pub(super) fn scenario(chain: &str, count: usize, steps: &str) -> String {
    format!(
        "format = 2\nname = \"test\"\nsteps = [{steps}]\n[network]\nchain = \"{chain}\"\n\
         groups.validator = {{ role = \"validator\", count = {count} }}"
    )
}

pub(super) fn codes(text: &str) -> Vec<&'static str> {
    match load(text) {
        Ok(_) => Vec::new(),
        Err(found) => found.problems().iter().map(|problem| problem.code).collect(),
    }
}

#[test]
fn a_step_overrules_a_contradiction() {
    let halt = r#"expect.halt = { of = "step-1", for = "20s" }"#;
    let progress = r#"expect.progress = { blocks = 5, within = "1m" }"#;
    let upgrade = r#"upgrade = { strategy = "at-height", height = "+20", plan = "v2" }"#;
    for (chain, count, fault, expect) in [
        // The chain needs three quarters of the power.
        ("devnode", 7, r#"kill = { pick = "2" }"#, halt),
        // Another node signs for the validator.
        ("cometbft", 3, r#"kill = { pick = "1" }"#, progress),
        // A supervisor replaces the binary.
        ("cosmos-sdk", 2, upgrade, progress),
    ] {
        let allowing = |on_fault: &str, on_expect: &str| {
            let steps = format!("{{ {fault}, allow = [{on_fault}] }}, {{ {expect}, allow = [{on_expect}] }}");
            codes(&scenario(chain, count, &steps))
        };
        assert_eq!(allowing("", "'quorum/contradiction'"), [""; 0], "{chain}");
        assert!(allowing("'quorum/contradiction'", "").contains(&code::CONTRADICTION));
        assert!(allowing("", "'quorum/undetermined'").contains(&code::CONTRADICTION));
    }
}

#[test]
fn a_step_allows_a_warning() {
    let steps = r#"{ kill = { pick = "2" }, allow = ["quorum/undeclared-halt"] }, { wait = "5s" }"#;
    assert_eq!(codes(&scenario("devnode", 4, steps)), [""; 0]);
}
