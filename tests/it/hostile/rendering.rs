//! Takes accepted scenarios through everything that is computed from a plan before a node runs.
//!
//! Byte-level mutations rarely survive validation, so this module also mutates whole TOML values.

use toml::Value;
use trialnet_chain::ExternalKeys;
use trialnet_cli::commands::render::{PodImages, objects_with_images};
use trialnet_judge::Judge;
use trialnet_kubernetes::objects::Image;
use trialnet_model::{Action, Plan, PullPolicy};
use trialnet_scenario::LoadedScenario;

use super::{assert_handles, files, read_scenario, run_in_subprocess, seeds};
use crate::trials::SeededRng;

/// Renders the plan output, the node files of every revision, the Kubernetes objects, the transactions and an empty
/// report. Any of them may be an error.
pub(super) fn render(loaded: &LoadedScenario) {
    loaded.plan.networks().iter().for_each(render_network);
}

fn render_network(plan: &Plan) {
    assert!(!trialnet_cli::commands::plan::render_plan(plan).is_empty());
    let stored: Plan = serde_json::from_slice(&serde_json::to_vec(plan).unwrap()).unwrap();
    drop(Judge::new(&stored).report());
    if plan.network.attach.is_some() {
        return;
    }
    let image = Image {
        name: "image".to_owned(),
        program: Some("node".to_owned()),
        search: None,
        pull: PullPolicy::Never,
        has_agent: true,
    };
    let objects = objects_with_images(plan, "0badcafe", &[], None, |specs| {
        Ok(PodImages {
            own: image.clone(),
            components: (specs.iter())
                .flat_map(|spec| spec.components.iter().map(|one| (spec.name.clone(), one.name.clone())))
                .map(|key| (key, image.clone()))
                .collect(),
        })
    });
    for object in objects.into_iter().flat_map(|(objects, _)| objects) {
        drop(object.yaml());
    }
    let chain = trialnet_chains::chain_by_name(&plan.network.chain);
    for step in &plan.steps {
        if let Action::Tx(tx) = &step.action {
            drop(trialnet_chain::tx_bytes(
                chain,
                plan,
                &ExternalKeys::new(),
                tx,
                &plan.network.version,
            ));
        }
    }
}

const INTEGERS: [i64; 9] = [0, 1, 2, 13, 65_535, 1 << 32, 1_000_000_000_000, i64::MAX - 1, i64::MAX];
const FLOATS: [f64; 5] = [0.0, 1e-300, 1e300, f64::INFINITY, f64::NAN];
const DURATIONS: [&str; 8] = [
    "0s",
    "1ms",
    "50ms",
    "1m",
    "24h",
    "2000000h",
    "18446744073709551615s 1000ms",
    "0.5s",
];
const STRINGS: [&str; 12] = [
    "",
    " ",
    "é",
    "a.b",
    "../a",
    "{",
    "{}é{peer}",
    "\u{0}",
    "0x",
    "all",
    "99999999999999999999Gi",
    "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
];
/// Configuration keys of all chains; a random suffix leads into their values.
const KEYS: [&str; 14] = [
    "genesis",
    "genesis.initial_height",
    "genesis.chain_id",
    "genesis.app_state",
    "genesis.app_state.bank.balances",
    "genesis.app_state.gov.deposit_params.min_deposit",
    "genesis.app_state.gov.voting_params.voting_period",
    "genesis.app_state.slashing.params.signed_blocks_window",
    "genesis.consensus_params.validator.pub_key_types",
    "app.api",
    "bech32_prefix",
    "consensus.timeout_propose",
    "timeout_propose",
    "Eth.Genesis.Config.LondonBlock",
];
const SUFFIXES: [&str; 10] = ["", "", "", "", "", ".0", ".0.amount", ".7", ".x", "."];

/// Returns an extreme value of the same type as `value`.
fn extreme(value: &Value, dice: &mut SeededRng) -> Value {
    let is_duration = |text: &str| text.starts_with(char::is_numeric) && text.ends_with(['s', 'm', 'h']);
    match value {
        Value::Integer(_) => dice.one_of(&INTEGERS).unwrap().into(),
        Value::Float(_) => dice.one_of(&FLOATS).unwrap().into(),
        Value::Boolean(flag) => (!flag).into(),
        Value::String(text) if is_duration(text) => dice.one_of(&DURATIONS).unwrap().into(),
        _ if dice.range(0, 15) == 0 => "a".repeat(70_000).into(),
        _ => dice.one_of(&STRINGS).unwrap().into(),
    }
}

fn leaves(value: &mut Value) -> Vec<&mut Value> {
    match value {
        Value::Table(table) => table.iter_mut().flat_map(|(_, value)| leaves(value)).collect(),
        Value::Array(list) => list.iter_mut().flat_map(leaves).collect(),
        leaf => vec![leaf],
    }
}

/// Adds a configuration key, or replaces one value.
fn mutate(scenario: &mut Value, dice: &mut SeededRng) {
    if dice.range(0, 3) > 0 || scenario.get("network").is_none() {
        let mut leaves = leaves(scenario);
        let at = usize::try_from(dice.range(0, leaves.len() as u64 - 1)).unwrap();
        *leaves[at] = extreme(leaves[at], dice);
        return;
    }
    let key = format!("{}{}", dice.one_of(&KEYS).unwrap(), dice.one_of(&SUFFIXES).unwrap());
    let like = dice
        .one_of(&[Value::from(1), 1.0.into(), "1s".into(), "text".into()])
        .unwrap();
    let network = scenario["network"].as_table_mut().unwrap();
    let config = network.entry("config").or_insert_with(|| toml::Table::new().into());
    config.as_table_mut().unwrap().insert(key, extreme(&like, dice));
}

#[test]
fn extreme_values_are_rendered_or_rejected() {
    if run_in_subprocess("rendering::extreme_values_are_rendered_or_rejected") {
        return;
    }
    let corpus = [files("fixtures/valid", "toml"), files("scenarios", "toml")].concat();
    // Continues after a panic, so that a long run reports all of them.
    let panics = |seed: &u64| {
        let mut dice = SeededRng::new(*seed);
        let text = std::fs::read_to_string(dice.one_of(&corpus).unwrap()).unwrap();
        let mut scenario: Value = toml::from_str(&text).unwrap();
        for _ in 0..dice.range(1, 2) {
            mutate(&mut scenario, &mut dice);
        }
        let text = toml::to_string(&scenario).unwrap().into_bytes();
        std::panic::catch_unwind(|| assert_handles(&format!("values {seed}"), &text, || read_scenario(&text))).is_err()
    };
    assert_eq!(seeds(60, 6000).filter(panics).count(), 0);
}

#[test]
fn long_lines_and_overflowing_durations_are_rendered_or_rejected() {
    let long = "a".repeat(70_000);
    for setting in [
        format!("config = {{ log_level = \"{long}\" }}"),
        format!("config = {{ log_level = \"{long}\", unknown = 1 }}"),
        "block_time = \"18446744073709551615s 1000ms\"".to_owned(),
    ] {
        let network = "[network]\nchain = \"cometbft\"\ngroups.validator = { role = \"validator\" }";
        read_scenario(format!("format = 2\nname = \"x\"\n{network}\n{setting}\n[[steps]]\nwait = \"1s\"\n").as_bytes());
    }
}
