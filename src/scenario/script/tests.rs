use std::assert_matches;

use trialnet_model::{Action, StartCondition};

use super::*;
use crate::validate::tests::options;
use crate::{RenderStyle, load_all_text};

const KILL: &str = "kill = { nodes = [\"validator-0\"] }";
const TWIN: &str = "twin = { nodes = [\"validator-0\"], unsafe_double_sign = true }";
const DISK: &str = "power_loss = { nodes = [\"validator-1\"], for = \"1s\" }";
const WAIT: &str = "[[steps]]\nwait = \"1s\"\n";

fn load(chain: &str, rest: &str) -> LoadedScenario {
    let text = format!(
        "format = 2\nname = \"x\"\n[network]\nchain = \"{chain}\"\n\
         groups.validator = {{ role = \"validator\", count = 4 }}\n{rest}"
    );
    load_all_text("x", &text, &options()).unwrap().pop().unwrap()
}

fn start_session(loaded: &LoadedScenario, extra: &[PreparedNodes]) -> Script {
    Script::new(&to_session(loaded, extra, &options()).unwrap())
}

fn send_at(script: &mut Script, text: &str, position: Position) -> Result<Draft, String> {
    let draft = script.compile(text, None, &position, &options());
    let draft = draft.map_err(|errors| {
        errors.render(RenderStyle {
            width: 500,
            ..RenderStyle::PLAIN
        })
    })?;
    script.commit(draft.clone(), true);
    Ok(draft)
}

fn send(script: &mut Script, text: &str) -> Result<Draft, String> {
    send_at(script, text, Position::default())
}

fn load_replay(script: &Script) -> Plan {
    load_all_text("replay", &script.replay(Ms(0), Ms(0)), &options())
        .unwrap()
        .remove(0)
        .plan
        .into_first()
}

#[test]
fn the_replay_has_the_sent_steps_and_the_pauses_between_them() {
    let rest = format!("groups.late = {{ role = \"full\", start = \"manual\" }}\n[prepare]\n{WAIT}");
    let mut script = start_session(&load("devnode", &rest), &[]);
    assert!(load_replay(&script).steps.is_empty());
    send(&mut script, KILL).unwrap();
    let later = Position {
        idle: Ms(2540),
        ..Position::default()
    };
    let heal = send_at(&mut script, "heal = [\"kill-1\"]", later).unwrap();
    assert_eq!(heal.step.step.when, None);
    send(&mut script, "[expect.progress]\nblocks = 1\nwithin = \"5s\"").unwrap();
    script.mark_failed(2, true);

    let replay = load_replay(&script);
    let actions = |plan: &Plan| plan.steps.iter().map(|step| step.action.clone()).collect::<Vec<_>>();
    assert_eq!(actions(&replay), actions(&script.plans[0]));
    assert_eq!(replay.network, script.plans[0].network);
    assert_eq!(replay.steps[1].when, Some(StartCondition::After(Ms(2500))));
    assert!(replay.steps[2].continue_on_failure);
    assert!(script.replay(Ms(0), Ms(7010)).ends_with("wait = \"7s\"\n"));
}

#[test]
fn errors_point_into_the_step() {
    let mut script = start_session(&load("devnode", WAIT), &[]);
    send(&mut script, KILL).unwrap();
    for (step, expected) in [
        ("kill = { nodes = [\"validator-9\"] }", "the step:1:19"),
        ("kil = { nodes = [\"validator-1\"] }", "did you mean"),
        ("kill = {", "the step:1"),
        ("", "has no action"),
        ("start = { nodes = [\"validator-1\"] }", "already running"),
        ("id = \"kill-1\"\nwait = \"1s\"", "has the ID `kill-1`"),
        ("wait = \"1s\"\n[[steps]]\nwait = \"2s\"", "unknown key"),
    ] {
        let error = send(&mut script, step).unwrap_err();
        assert!(error.contains(expected), "{step}: {error}");
    }
}

#[test]
fn a_step_is_validated_after_the_steps_that_have_begun() {
    let rest = format!("{WAIT}[[steps]]\n{KILL}\n[[steps]]\nheal = [\"step-2\"]\n[load]\nrate = 1\n");
    let mut script = Script::new(&load("devnode", &rest));
    let at = |planned_steps| Position {
        planned_steps,
        ..Position::default()
    };
    let start = "start = { nodes = [\"validator-0\"] }";
    assert!(send_at(&mut script, start, at(1)).is_err());
    send_at(&mut script, "wait = \"2s\"", at(1)).unwrap();
    assert_eq!(load_replay(&script).steps[1].action, Action::Wait(Ms::secs(2)));
    send_at(&mut script, start, at(2)).unwrap();
    assert_eq!(script.plans[0].whole_run_load().unwrap().index, 3);
}

#[test]
fn twins_and_disk_faults_need_preparation() {
    for (step, resource) in [(TWIN, PreparedResource::Twins), (DISK, PreparedResource::Disks)] {
        let plain = load("cometbft", WAIT);
        let error = send(&mut start_session(&plain, &[]), step).unwrap_err();
        assert!(
            error.contains(&format!("--prepare {}=validator-", resource.as_str())),
            "{error}"
        );

        let selectors = vec!["all".to_owned()];
        send(
            &mut start_session(&plain, &[PreparedNodes { resource, selectors }]),
            step,
        )
        .unwrap();
        let with_step = load("cometbft", &format!("[[steps]]\n{step}\n"));
        send(&mut start_session(&with_step, &[]), step).unwrap();
    }
}

#[test]
fn a_session_is_prepared_for_metrics_and_transactions() {
    for (chain, step) in [
        (
            "cometbft",
            "expect.metric = { name = \"a\", at_least = 1, within = \"5s\" }",
        ),
        ("ethereum-clique", "load = { rate = 5, for = \"2s\" }"),
    ] {
        let loaded = load(chain, WAIT);
        let error = send(&mut Script::new(&loaded), step).unwrap_err();
        assert!(error.contains(code::NOT_PREPARED), "{error}");
        send(&mut start_session(&loaded, &[]), step).unwrap();
    }
}

#[test]
fn the_replay_of_a_matrix_has_one_run() {
    let loaded = load(
        "devnode",
        &format!("{WAIT}[matrix]\nblock_time = [\"200ms\", \"300ms\"]\n"),
    );
    assert_eq!(load_replay(&start_session(&loaded, &[])).network.block_time, Ms(300));
}

#[test]
fn a_step_goes_to_the_network_that_it_names() {
    let network = "chain = \"devnode\"\ngroups.validator = { role = \"validator\", count = 4 }";
    let text = format!("format = 2\nname = \"x\"\n[networks.a]\n{network}\n[networks.b]\n{network}\n{WAIT}");
    let mut script = start_session(&load_all_text("x", &text, &options()).unwrap()[0], &[]);
    assert!(
        send(&mut script, KILL)
            .unwrap_err()
            .contains("does not name its network")
    );
    assert_eq!(
        send(&mut script, &format!("network = \"b\"\n{KILL}")).unwrap().network,
        1
    );
}

#[test]
fn a_fault_that_has_expired_no_longer_excludes_its_targets() {
    let mut script = start_session(&load("devnode", WAIT), &[]);
    send(&mut script, "kill = { nodes = ['validator-0'], for = '1m' }").unwrap();
    let position = Position {
        ended_faults: ["kill-1".into()].into(),
        idle: Ms::secs(1),
        ..Position::default()
    };
    let draft = send_at(
        &mut script,
        "background = true\nload = { rate = 1, for = '5s' }",
        position,
    )
    .unwrap();
    assert_matches!(&draft.step.step.action, Action::Load(load) if load.nodes.len() == 4);
    let replay = load_replay(&script);
    assert_eq!(replay.steps[1].action, Action::Wait(Ms::secs(1)));
    assert_eq!(replay.steps[3].action, draft.step.step.action);
}

#[test]
fn a_step_that_contradicts_a_sent_fault_does_not_prevent_its_heal() {
    let rest = format!("{WAIT}[[steps]]\nexpect.progress = {{ blocks = 5, within = '1m' }}\n");
    let mut script = Script::new(&load("devnode", &rest));
    let at = |planned_steps| Position {
        planned_steps,
        ..Position::default()
    };
    send_at(&mut script, "stop.nodes = ['validator-0', 'validator-1']", at(1)).unwrap();
    send_at(&mut script, "heal = ['stop-1']", at(2)).unwrap();
}

#[test]
fn a_step_whose_condition_has_failed_has_no_effect_on_later_ones() {
    let mut script = start_session(&load("devnode", WAIT), &[]);
    send(&mut script, KILL).unwrap();
    assert!(send(&mut script, KILL).is_err());
    script.mark_failed(0, false);
    send(&mut script, KILL).unwrap();
}

#[test]
fn old_observations_count_as_their_time() {
    let mut script = start_session(&load("devnode", WAIT), &[]);
    send(
        &mut script,
        "stop = { nodes = ['validator-0', 'validator-1'], for = '1m' }",
    )
    .unwrap();
    let at = |seconds| Position {
        elapsed: Ms::secs(seconds),
        ..Position::default()
    };
    for second in 0..100 {
        send_at(&mut script, "wait = '1s'", at(second)).unwrap();
    }
    assert_eq!(script.earlier_tables(&at(100)).len(), 2 + KEPT_OBSERVATIONS);
    // This would contradict the fault if less than a minute had passed.
    send_at(&mut script, "expect.progress = { blocks = 1, within = '5s' }", at(100)).unwrap();
    assert_eq!(load_replay(&script).steps.len(), 102);
}

#[test]
fn a_refused_step_is_not_replayed_and_the_corrected_one_can_have_its_id() {
    let mut script = start_session(&load("devnode", WAIT), &[]);
    send(&mut script, "id = 'pay'\ntx.value = 'typo=1'").unwrap();
    script.mark_refused(0);
    assert!(send(&mut script, "expect.tx = { of = 'pay' }").is_err());

    send(&mut script, "id = 'pay'\ntx.value = 'right=1'").unwrap();
    send(&mut script, "expect.tx = { of = 'pay' }").unwrap();
    assert_eq!(script.plans()[0].find_tx("pay").unwrap().0.index, 1);
    assert_eq!(load_replay(&script).steps.len(), 2);
    assert!(!script.replay(Ms(0), Ms(0)).contains("typo"));
}
