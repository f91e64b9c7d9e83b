//! When an expectation is decided, and what can invalidate its result.

use super::*;

fn plan_recovering_within(timeout: u64) -> Plan {
    let recovery = Condition::Recovery { of: "k".into() };
    let mut plan = plan_expecting(recovery, None, Window::Within(Ms(timeout)));
    plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms(200)));
    plan
}

/// Returns a network in which validator-0 has just been restarted, and the first step has not begun.
fn restarted(plan: &Plan) -> Sim {
    let mut sim = Sim::up(plan);
    sim.kill(1, 0);
    sim.run(200);
    sim.restart("k", 0);
    sim
}

#[test]
fn a_step_without_an_expectation_must_end() {
    let mut plan = plan(4);
    plan.step(None, Action::Wait(Ms(200)));
    let report = begin_step(&plan).finish();
    let finding = assert_only_finding(&report, "evidence/not-evaluated", Class::Inconclusive, None);
    assert_eq!(finding.observed, "the step did not finish");
}

#[test]
fn an_expectation_that_the_engine_could_not_run_is_not_evaluated() {
    let mut sim = begin_step(&plan_expecting(Condition::Height(at_least(3)), None, WITHIN_A_SECOND));
    let state = StepState::Failed {
        code: parse_code("infra/rpc"),
        class: Class::Infrastructure,
        expected: String::new(),
        observed: "no request was sent".to_owned(),
        timeout: None,
    };
    sim.push(Record::Step { step: 0, state });
    sim.run(400);
    assert_eq!(first_outcome(&sim), ("failed", "no request was sent".into()));
}

#[test]
fn a_line_from_the_teardown_can_violate_an_expectation_but_not_meet_one() {
    for (window, expected) in [(WITHIN_A_SECOND, "pending"), (Window::Never, "failed")] {
        let mut sim = begin_step(&plan_expecting(logs("closing"), Some(&[0]), window));
        sim.push(Record::Phase(Phase::TearingDown));
        log_line(&mut sim, 0, "closing", "closing the database");
        assert_eq!(first_outcome(&sim).0, expected, "{window:?}");
    }
}

#[test]
fn a_fault_that_fails_later_does_not_invalidate_a_result() {
    let mut plan = plan_expecting(Condition::Height(at_least(3)), None, WITHIN_A_SECOND);
    let delay = plan.with_delay("slow", 50);
    let mut sim = Sim::up(&plan);
    sim.expect(0, 400);
    sim.inject(delay);
    sim.run(200);
    sim.fault("slow", FaultState::NoEffect);
    assert_eq!(first_outcome(&sim).0, "met");
}

#[test]
fn the_teardown_waits_for_one_more_reading_of_a_forbidden_value() {
    for (plan, waits) in [
        (
            plan_expecting(sample::series_in(BuiltinSeries::Lag, at_least(9)), None, Window::Never),
            true,
        ),
        (plan_expecting(logs("panic"), None, Window::Never), false),
        (plan_recovering_within(5000), false),
    ] {
        let mut sim = begin_step(&plan);
        sim.run(200);
        sim.at += 100;
        sim.push(Record::Phase(Phase::Settling));
        assert_eq!(sim.judge.awaits_readings(), waits, "{:?}", plan.steps[0]);
        sim.run(200);
        assert!(!sim.judge.awaits_readings());
    }
}

#[test]
fn a_full_disk_excuses_a_restart_but_not_a_wrong_value() {
    for (condition, expected) in [
        (Condition::Restarts(at_most(0)), "inconclusive"),
        (Condition::Height(at_most(1)), "failed"),
    ] {
        let mut sim = Sim::up(&plan_expecting(condition.clone(), Some(&[0]), Window::Now));
        sim.push(infra_record("infra/disk-full", None, "none is left"));
        sim.started(0, 2);
        sim.expect(0, 200);
        assert_eq!(first_outcome(&sim).0, expected, "{condition:?}");
    }
}

#[test]
fn the_poll_that_completes_a_recovery_must_be_in_time() {
    for (timeout, expected) in [(600, "met"), (599, "failed")] {
        let mut sim = restarted(&plan_recovering_within(timeout));
        sim.expect(0, 600);
        assert_eq!(
            first_outcome(&sim),
            (expected, "recovered 600ms after the revert".into())
        );
    }
}

#[test]
fn a_recovery_is_decided_at_its_deadline_without_any_poll() {
    let mut sim = restarted(&plan_recovering_within(500));
    sim.at += 50;
    sim.began(0);
    let deadline = sim.at + 500;
    while first_outcome(&sim).0 == "pending" {
        sim.at = sim.judge.next_due().unwrap().0;
        sim.push(Record::Tick);
    }
    assert_eq!(sim.at, deadline + 1);
}

#[test]
fn a_pending_recovery_says_what_it_waits_for() {
    let mut plan = plan_recovering_within(1000);
    let pause = plan.with_fault("p", sample::PAUSE, &[0], FaultDuration::UntilHealed);
    let mut sim = restarted(&plan);
    sim.expect(0, 200);
    assert_eq!(
        first_outcome(&sim).1,
        "waiting for validator-0 4 to pass height 3 and stay caught up; quorum height is 4"
    );
    sim.inject(pause);
    assert_eq!(
        first_outcome(&sim).1,
        "other faults still affect every node that must recover from \"k\""
    );
}
