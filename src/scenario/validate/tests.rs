use trialnet_model::{BackendKind, Plan};

use crate::{Diagnostics, LoadedScenario, Options, load_all_text, single_run};

/// Returns a scenario with four validators and a full node, followed by `rest`.
fn scenario(rest: &str) -> String {
    format!(
        "format = 2\nname = \"test\"\n[network]\nchain = \"devnode\"\n\
         groups.validator = {{ role = \"validator\", count = 4 }}\ngroups.full = {{ role = \"full\" }}\n{rest}"
    )
}

/// Returns the options of the simulated backend, which supports every feature.
pub(crate) fn options() -> Options {
    Options {
        seed: Some(1),
        backend: BackendKind::Memory,
        chains: &trialnet_chains::BUILTIN,
    }
}

pub(crate) fn load(text: &str) -> Result<Plan, Diagnostics> {
    load_text("test.toml", text, &options())
}

#[test]
fn a_bound_on_the_block_time_is_a_maximum_by_default() {
    for condition in ["block_time = {", "series = { name = 'block_time',"] {
        let plan = load(&scenario(&format!(
            "[[steps]]\nexpect.{condition} at_most = '1s', for = '9s' }}"
        )))
        .unwrap();
        assert_eq!(
            serde_json::json!(plan.steps[0].action)["expect"]["condition"]["series"]["statistic"],
            "max"
        );
    }
}

#[test]
fn a_wipe_keeps_the_signing_state_unless_the_step_gives_it_up() {
    let kept = |keys: &str| {
        let text = scenario(&format!("[[steps]]\nrestart = {{ nodes = [\"validator-0\"], {keys} }}"));
        let plan = load(&text.replace("devnode", "cometbft")).unwrap();
        plan.faults()
            .flat_map(|(_, fault)| fault.keep.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(kept("wipe = true"), ["data/priv_validator_state.json"]);
    assert!(kept("wipe = true, unsafe_double_sign = true").is_empty());
}

#[test]
fn a_defined_chain_may_have_more_validators_than_nodes() {
    let text = scenario("[[steps]]\nexpect.validators = { equals = 64, within = \"1m\" }");
    assert!(load(&text).is_err());
    load(&text.replace("devnode", "ethereum")).unwrap();
}

#[test]
fn the_delay_of_a_background_step_does_not_end_earlier_faults() {
    let text = scenario(
        r#"
        [[steps]]
        kill = { nodes = ["validator-0"], for = "20s" }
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
        kill = { nodes = ["validator-0"], for = "5s" }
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

/// Returns a scenario whose chain definition has a component with these `keys`, and this `height` query.
fn defined_chain(keys: &str, height: &str) -> String {
    format!(
        "format = 2\nname = 'test'\n[network]\ngroups.node = {{ role = 'validator' }}\n[network.chain]\n\
         components.node = {{ binary = 'chaind', {keys} }}\nqueries.height = {height}\n[[steps]]\nwait = '1s'\n"
    )
}

#[test]
fn a_variable_that_a_definition_only_names_is_not_used() {
    let with_chain_id = |args: &str, keys: &str| {
        let text = defined_chain(&format!("ports.rpc = 80, args = '{args}'"), "'/#/h'");
        load(&text.replace("[network]", &format!("[network]\n{keys}")))
    };
    let errors = with_chain_id("--chain_id=fixed-1", "chain_id = 'mine-1'").unwrap_err();
    assert_eq!(errors.problems()[0].code, "scenario/no-effect");
    with_chain_id("{{ chain_id[:4] }}", "chain_id = 'mine-1'").unwrap();
    // Only the variable `genesis_alloc` takes balances in wei.
    with_chain_id("--no-genesis_alloc {{ accounts.a.balance }}", "accounts.a = '5coin'").unwrap();
}

#[test]
fn a_message_with_a_whole_account_is_rejected_whatever_else_it_has() {
    let send = |contract: &str| {
        load(&format!(
            "[network]\nchain = 'cosmos-sdk'\nvalidators = 1\nversion = 'a'\naccounts.bob = '1stake'\n\
             [versions.a]\nbinary = 'simd'\n[[steps]]\n\
             tx = {{ from = 'bob', message = {{ '@type' = '/a.B', contract = '{contract}', private_key = '' }} }}"
        ))
    };
    for contract in ["{{ accounts.bob }}", "{{ accounts | tojson | b64encode }}"] {
        let errors = send(contract).unwrap_err();
        assert!(errors.problems()[0].message.contains("whole account"), "{errors}");
    }
    send("{{ accounts.bob.address }}").unwrap();
    send("{{ accounts.bob.private_key }}").unwrap();
}

#[test]
fn a_mistake_is_reported_once_with_its_cause() {
    let grpc = "{ grpc = 'a.B/C', pointer = '/height', proto = 'missing.proto' }";
    for (text, expected) in [
        (
            defined_chain("ports.rpc = { number = 80, peer = true }", "'/#/h'"),
            "`rpc` cannot be a peer port",
        ),
        (defined_chain("ports.rpc = 80", grpc), "cannot read missing.proto"),
        (
            scenario("[[steps]]\nexpect.log = { contains = 'a', for = '5s' }"),
            "a line, which has no duration",
        ),
    ] {
        let errors = load(&text).unwrap_err();
        let found = format!("{:?}", errors.problems());
        assert!(errors.problems().len() == 1 && found.contains(expected), "{found}");
    }
}

#[test]
fn a_port_exists_from_the_start_if_an_upgrade_needs_it() {
    let rest = r#"
        [services.signer]
        binary = "signer"
        args = "{{ nodes['validator-3'].ports.signer }}"
        [[steps]]
        upgrade = { nodes = ["validator-3"], config = { priv_validator_laddr = true } }
    "#;
    load(&scenario(rest).replace("devnode", "cometbft")).unwrap();
}

#[test]
fn the_quorum_analysis_uses_the_quorum_of_a_definition() {
    let text = r#"
        format = 2
        name = "test"
        network.groups.validator = { role = "validator", count = 3 }
        [network.chain]
        client = "ethereum"
        consensus = "bft"
        quorum = ">=2/3"
        components.node = { binary = "node", args = "{{ node.ip }} {{ peers }}", ports = { rpc = 8545, p2p = 30303 } }
        [[steps]]
        kill = { nodes = ["validator-0"] }
        [[steps]]
        expect.progress = { blocks = 5, within = "1m" }
    "#;
    load(text).unwrap();
    for (old, new, expected) in [
        (">=", ">", "21 needed"),
        (">=", "", "a comparison"),
        ("bft", "clique", "only applies"),
    ] {
        let problems = format!("{:?}", load(&text.replace(old, new)).unwrap_err());
        assert!(problems.contains(expected), "{problems}");
    }
}

#[test]
fn a_chaos_schedule_cannot_select_the_targets_of_a_step() {
    let text = scenario(
        r#"
[[steps]]
id = "victim"
pause = { nodes = ["full-0"], for = "1s" }
[[steps]]
wait = "10s"
[chaos]
schedule = [{ at = "5s", pause = { nodes = ["@victim"], for = "1s" } }]
"#,
    );
    let diagnostics = load(&text).unwrap_err();
    assert_eq!(
        diagnostics.problems()[0].code,
        "scenario/late-reference",
        "{diagnostics}"
    );
}

#[test]
fn a_manual_service_that_no_step_starts_can_use_the_output_of_every_step() {
    let rest = r#"
[services.indexer]
binary = "indexer"
start = "manual"
args = "{{ steps.last.stdout }}"
[[steps]]
id = "last"
run.command = "true"
"#;
    load(&scenario(rest)).unwrap();
}

/// Validates the text of a scenario that has a single run, and returns the plan of its first network. Warnings count as
/// errors.
pub(crate) fn load_text(name: &str, text: &str, options: &Options) -> Result<Plan, Diagnostics> {
    let runs = load_all_text(name, text, options)?;
    let LoadedScenario { plan, warnings, .. } = single_run(name, runs)?;
    if !warnings.is_empty() {
        return Err(warnings);
    }
    Ok(plan.into_first())
}
