use trialnet_model::spec::Capabilities;
use trialnet_model::{BackendKind, Plan};

use crate::{Diagnostics, Options, load_text};

/// Returns a scenario with four validators and a full node, followed by `rest`.
fn scenario(rest: &str) -> String {
    format!(
        "format = 2\nname = \"test\"\n[network]\nchain = \"devnode\"\n\
         groups.validator = {{ role = \"validator\", count = 4 }}\ngroups.full = {{ role = \"full\" }}\n{rest}"
    )
}

pub(super) fn load(text: &str) -> Result<Plan, Diagnostics> {
    let options = Options {
        seed: Some(1),
        backend: BackendKind::Local,
        capabilities: &Capabilities {
            backend: "local",
            unsupported: [].into(),
        },
    };
    load_text("test.toml", text, &options)
}

#[test]
fn the_delay_of_a_background_step_does_not_end_earlier_faults() {
    let text = scenario(
        r#"
        [[steps]]
        kill = { nodes = ["validator-0"], down = "20s" }
        [[steps]]
        wait = "1s"
        when = { after = "30s" }
        background = true
        [[steps]]
        tx = { value = "a=b" }
        "#,
    );
    let plan = load(&text).unwrap();
    let trialnet_model::Action::Tx(tx) = &plan.steps[2].action else {
        panic!("the last step is a transaction");
    };
    assert_eq!(tx.node, "validator-1");
}

#[test]
fn a_background_step_selects_its_nodes_after_its_delay() {
    let text = scenario(
        r#"
        [[steps]]
        kill = { nodes = ["validator-0"], down = "5s" }
        [[steps]]
        upgrade = { env = { LEVEL = "debug" } }
        when = { after = "30s" }
        background = true
        "#,
    );
    let plan = load(&text).unwrap();
    let (_, upgrade) = plan.upgrades().next().unwrap();
    assert!(upgrade.nodes().any(|node| node == "validator-0"));
}

#[test]
fn an_unordered_schedule_entry_is_located_after_an_invalid_one() {
    let text = scenario(
        r#"
        [[steps]]
        wait = "1s"
        [chaos]
        schedule = [
            { at = "1s", pause = { nodes = ["unknown-0"], for = "1s" } },
            { at = "9s", pause = { nodes = ["full-0"], for = "1s" } },
            { at = "5s", pause = { nodes = ["full-0"], for = "1s" } },
        ]
        "#,
    );
    let diagnostics = load(&text).unwrap_err();
    let mut problems = diagnostics.problems().iter();
    let problem = problems.find(|problem| problem.label == "out of order").unwrap();
    assert!(text[problem.span.clone()].contains("at = \"5s\""), "{diagnostics}");
}

#[test]
fn an_empty_list_in_between_is_rejected_for_a_delay() {
    let text = scenario("[[steps]]\ndelay = { between = [[\"full-0\"], []], latency = \"50ms\" }");
    let diagnostics = load(&text).unwrap_err();
    let message = &diagnostics.problems()[0].message;
    assert_eq!(message, "an empty list in `between` selects no nodes");
}
