//! The attempts of `run` and `expect.resource` steps.

use trialnet_model::kubernetes::objects::ResourceCheck;
use trialnet_model::plan::command::{CommandLine, Place, Run};
use trialnet_model::record::reading::{Predicate, Reading};

use super::*;

fn equals(value: u64) -> Predicate {
    Predicate {
        equals: Some(value.into()),
        ..Predicate::default()
    }
}

fn command(window: Window) -> Action {
    Action::Run(Run {
        command: CommandLine::Text("probe".to_owned()),
        env: BTreeMap::new(),
        place: Place::Host { directory: ".".into() },
        rpc_node: "validator-0".into(),
        changes_data: false,
        operation: None,
        optional: false,
        timeout: Ms(1000),
        exit_code: 0,
        window,
    })
}

fn field(window: Window) -> Action {
    Action::Resource(ResourceCheck {
        group: None,
        object: "job/a".to_owned(),
        pointer: "/failed".to_owned(),
        predicate: equals(0),
        window,
    })
}

fn plan_of(action: Action) -> Plan {
    let mut plan = plan(4);
    plan.step(None, action);
    plan
}

/// Records that `step` has rendered its templates, and requires `value`.
fn require(sim: &mut Sim, step: usize, value: u64) {
    sim.push(Record::Test {
        step,
        expected: value.to_string(),
        predicate: equals(value).into(),
    });
}

fn attempt(sim: &mut Sim, step: usize, took: u64, value: u64) {
    sim.run(took);
    sim.push(Record::Attempt {
        step,
        took: Ms(took),
        reading: Reading::Value(value.into()),
        observed: format!("returned {value}"),
    });
}

#[test]
fn a_command_is_judged_by_the_records_of_its_own_step() {
    let mut sim = begin_step(&plan_of(command(Window::Now)));
    require(&mut sim, 0, 0);
    require(&mut sim, 1, 7);
    attempt(&mut sim, 1, 200, 7);
    assert_eq!(first_outcome(&sim), ("pending", "the command was still running".into()));
    attempt(&mut sim, 0, 200, 0);
    assert_eq!(first_outcome(&sim), ("met", "returned 0".into()));
}

#[test]
fn without_any_result_only_a_running_command_misses_its_deadline() {
    for (action, is_rendered, expected) in [
        (command(WITHIN_A_SECOND), true, "failed"),
        (command(WITHIN_A_SECOND), false, "inconclusive"),
        (field(WITHIN_A_SECOND), true, "inconclusive"),
    ] {
        let mut sim = begin_step(&plan_of(action.clone()));
        if is_rendered {
            require(&mut sim, 0, 0);
        }
        sim.run(1200);
        assert_eq!(first_outcome(&sim).0, expected, "{action:?} {is_rendered}");
    }
}

#[test]
fn a_busy_host_excuses_a_timeout_and_a_full_disk_any_failed_command() {
    let busy = Record::PollDelay {
        by: Ms(900),
        interval: Ms(200),
    };
    let full = infra_record("infra/disk-full", None, "none is left");
    for (action, took, host, expected) in [
        (command(Window::Now), 1000, &busy, "inconclusive"),
        (command(Window::Now), 200, &busy, "failed"),
        (command(WITHIN_A_SECOND), 200, &busy, "inconclusive"),
        (command(Window::Now), 200, &full, "inconclusive"),
        (field(Window::Now), 200, &full, "failed"),
    ] {
        let mut sim = begin_step(&plan_of(action.clone()));
        require(&mut sim, 0, 0);
        sim.push(host.clone());
        attempt(&mut sim, 0, took, 1);
        sim.run(1000);
        assert_eq!(first_outcome(&sim).0, expected, "{action:?} {took} {host:?}");
    }
}

#[test]
fn a_for_window_needs_frequent_attempts_up_to_its_end() {
    for (pause, expected) in [(3000, "met"), (3200, "inconclusive")] {
        let mut sim = begin_step(&plan_of(command(Window::For(Ms(1000)))));
        require(&mut sim, 0, 0);
        attempt(&mut sim, 0, 200, 0);
        sim.run(pause);
        assert_eq!(first_outcome(&sim).0, "pending");
        attempt(&mut sim, 0, 200, 0);
        assert_eq!(first_outcome(&sim).0, expected, "{pause}");
    }
}

#[test]
fn a_command_that_starts_under_a_fault_must_succeed_under_it() {
    let mut plan = plan_of(command(WITHIN_A_SECOND));
    let delay = plan.with_delay("slow", 50);
    let mut sim = Sim::up(&plan);
    sim.inject(delay);
    sim.began(0);
    require(&mut sim, 0, 0);
    sim.revert("slow");
    attempt(&mut sim, 0, 200, 0);
    assert_eq!(
        summarize(&sim.findings),
        ["Inconclusive evidence/fault-ended in step 0"]
    );
}
