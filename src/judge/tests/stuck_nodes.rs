//! A node that is stuck for `timeouts.settle` has failed, even if a later step repairs it.

use super::*;

const HELD: FaultDuration = FaultDuration::UntilHealed;
const NOT_RECOVERED: &str = "liveness/not-recovered";

/// Returns a plan whose steps kill node 3, and then kill it again.
fn two_kills() -> Plan {
    let mut plan = plan(4);
    plan.with_fault("f", sample::KILL, &[3], HELD);
    plan.with_fault("repair", sample::KILL, &[3], HELD);
    plan
}

/// Returns a network in which node 3 has just been restarted, and says that it is syncing.
fn syncing_after_restart(plan: &Plan) -> Sim {
    let mut sim = Sim::up(plan);
    sim.kill(0, 3);
    sim.restart("f", 3);
    sim.syncing = Some(3);
    sim
}

#[test]
fn a_repair_does_not_hide_a_node_that_was_syncing_for_too_long() {
    for (time, codes) in [(4800, vec![]), (5600, vec![NOT_RECOVERED])] {
        let mut sim = syncing_after_restart(&two_kills());
        sim.run(time);
        sim.kill(1, 3);
        sim.restart("repair", 3);
        // The new process has its own time to sync.
        sim.run(2000);
        sim.syncing = None;
        sim.finish();
        assert_eq!(sim.codes(), codes, "{time}");
    }
}

#[test]
fn a_node_needs_no_fault_to_be_stuck_but_may_sync_again_and_again() {
    let mut sim = Sim::up(&plan(4));
    for syncing in [Some(3), None, Some(3)] {
        sim.syncing = syncing;
        sim.run(if syncing.is_some() { 4000 } else { BLOCK });
    }
    assert_eq!(sim.codes(), [""; 0]);
    sim.run(8000);
    assert_only_finding(&sim.tear_down(), NOT_RECOVERED, Class::LivenessFailed, Some(3));
}

#[test]
fn a_node_that_stops_without_a_fault_is_left_to_max_lag() {
    let mut plan = plan(4);
    plan.invariants.max_lag = 50;
    let mut sim = Sim::up(&plan);
    sim.syncing = Some(3);
    sim.mode[3] = Mode::Stalled;
    sim.run(15_000);
    assert_eq!(sim.codes(), ["liveness/lag"]);
}

#[test]
fn only_a_fault_that_can_hinder_the_node_stops_its_timeout() {
    let stress = |cpu| Disruption::Stress { cpu, memory: 1 };
    for (kind, target, codes) in [
        (stress(1), 3, vec![]),
        (stress(0), 3, vec![NOT_RECOVERED]),
        (stress(1), 2, vec![NOT_RECOVERED]),
    ] {
        let mut plan = two_kills();
        let other = plan.with_fault("other", kind, &[target], HELD);
        let mut sim = syncing_after_restart(&plan);
        sim.inject(other);
        sim.run(8000);
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn an_expectation_sets_the_time_to_recover_from_its_fault() {
    let mut plan = two_kills();
    let of = "f".to_owned();
    let recovery = plan.with_expect(Condition::Recovery { of: of.into() }, None, Window::Within(Ms(9000)));
    let mut sim = syncing_after_restart(&plan);
    sim.began(recovery);
    sim.run(8000);
    sim.syncing = None;
    sim.run(1000);
    assert!(matches!(sim.judge.step_outcome(recovery), StepOutcome::Met(_)));
    assert_eq!(sim.codes(), [""; 0]);
}

#[test]
fn a_step_can_declare_that_a_node_is_stuck() {
    let mut plan = two_kills();
    let wait = plan.step(None, Action::Wait(Ms(6000)));
    plan.steps[wait].fails_with = Some(parse_code(NOT_RECOVERED));
    let mut sim = syncing_after_restart(&plan);
    sim.expect(wait, 6000);
    sim.run(2000);
    sim.kill(1, 3);
    sim.restart("repair", 3);
    sim.syncing = None;
    assert_passed(&sim.finish());
}

#[test]
fn a_node_must_take_blocks_after_a_fault_whatever_lag_is_allowed() {
    for (is_syncing, codes) in [(false, vec![NOT_RECOVERED]), (true, vec![])] {
        let mut plan = two_kills();
        plan.invariants.disabled.insert(Invariant::MaxLag);
        let mut sim = Sim::up(&plan);
        sim.kill(0, 3);
        sim.run(10_000);
        sim.restart("f", 3);
        sim.mode[3] = Mode::Stalled;
        for _ in 0..8 {
            sim.height[3] += u64::from(is_syncing);
            sim.run(1000);
        }
        assert_eq!(sim.codes(), codes);
    }
}
