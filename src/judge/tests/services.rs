//! A service is never judged as a node, and its failures are not the chain's.

use trialnet_model::plan::service::Service;

use super::*;

/// The target index of the service. It is named like a node, so that the helpers of [`Sim`] can address it.
const SERVICE: usize = 4;

fn plan_with_service(required_by: &[usize]) -> Plan {
    let service = Service {
        name: names(&[SERVICE]).concat().into(),
        required_by: names(required_by),
        ..Service::default()
    };
    Plan {
        services: vec![service],
        ..plan(4)
    }
}

fn up(plan: &Plan) -> Sim {
    let mut sim = Sim::up(plan);
    sim.started(SERVICE, 1);
    sim.run(1000);
    sim
}

#[test]
fn a_service_needs_no_height_to_pass() {
    let mut sim = up(&plan_with_service(&[]));
    sim.run(5000);
    assert_passed(&sim.finish());
}

#[test]
fn an_exit_of_a_service_does_not_blame_the_chain() {
    let mut sim = up(&plan_with_service(&[]));
    sim.exited(SERVICE, false);
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "infra/service-exited", Class::Infrastructure, Some(SERVICE));
    assert!(finding.observed.contains("exited with code 13"), "{finding:?}");
    assert_eq!(finding.height, None);
}

#[test]
fn the_exit_of_a_service_before_the_network_is_ready_stops_the_run() {
    let mut sim = Sim::begin(&plan_with_service(&[]));
    sim.exited(SERVICE, false);
    assert!(sim.judge.should_stop());
}

#[test]
fn the_exit_of_a_required_service_stops_the_run_unless_a_halt_came_first() {
    for (halted_for, stops) in [(0, true), (4000, false)] {
        let mut plan = plan_with_service(&[1]);
        plan.invariants.max_stall = Ms::secs(10);
        let mut sim = up(&plan);
        sim.live = false;
        sim.run(halted_for);
        sim.exited(SERVICE, false);
        assert_eq!(sim.judge.should_stop(), stops);
    }
}

#[test]
fn a_lost_supervisor_explains_the_exit_of_a_service() {
    let mut sim = up(&plan_with_service(&[]));
    sim.push(infra_record("infra/supervisor-exited", None, "words"));
    sim.exited(SERVICE, false);
    assert_eq!(sim.codes(), ["infra/supervisor-exited"]);
}

#[test]
fn neither_a_stopped_service_nor_a_node_that_requires_it_must_exit_cleanly() {
    let mut plan = plan_with_service(&[1]);
    let stops = [("service", SERVICE), ("node", 1)]
        .map(|(id, i)| (plan.with_fault(id, sample::STOP, &[i], FaultDuration::UntilHealed), i));
    let mut sim = up(&plan);
    for (step, i) in stops {
        sim.inject(step);
        sim.stopped(i, 66);
    }
    assert!(sim.findings.is_empty(), "{:#?}", sim.findings);
}

#[test]
fn the_restarts_of_a_service_can_be_expected() {
    for (exits, verdict) in [(false, Verdict::Passed), (true, Verdict::ExpectationFailed)] {
        let mut plan = plan_with_service(&[]);
        plan.invariants.disabled.insert(Invariant::Restarts);
        let step = plan.with_expect(Condition::Restarts(at_most(0)), Some(&[SERVICE]), Window::For(Ms(2000)));
        let mut sim = up(&plan);
        if exits {
            sim.exited(SERVICE, false);
        }
        sim.expect(step, 4000);
        assert_eq!(sim.finish().verdict, verdict);
    }
}

#[test]
fn a_fault_on_a_service_excuses_only_the_nodes_that_require_it() {
    for (required_by, verdict) in [(&[1][..], Verdict::Passed), (&[], Verdict::LivenessFailed)] {
        let mut plan = plan_with_service(required_by);
        let step = plan.with_fault("frozen", sample::PAUSE, &[SERVICE], FaultDuration::UntilHealed);
        let mut sim = up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Stalled;
        sim.run(4000);
        sim.revert("frozen");
        sim.mode[1] = Mode::Follows;
        sim.run(3000);
        let report = sim.finish();
        assert_eq!(report.verdict, verdict, "{:#?}", report.findings);
        assert!(report.faults[0].recovery_ms.is_some(), "{:#?}", report.faults);
    }
}

#[test]
fn the_exit_of_a_service_does_not_hide_a_halt() {
    for (live, verdict) in [(true, Verdict::Infrastructure), (false, Verdict::LivenessFailed)] {
        let mut sim = up(&plan_with_service(&[]));
        sim.live = live;
        sim.exited(SERVICE, false);
        assert!(!sim.judge.should_stop());
        sim.run(if live { 1000 } else { 5000 });
        assert!(sim.judge.should_stop());
        assert_eq!(sim.tear_down().verdict, verdict);
    }
}

#[test]
fn the_exit_of_a_service_excuses_a_command_that_fails_afterwards() {
    let mut plan = plan_with_service(&[]);
    let step = plan.step(None, Action::Wait(Ms(BLOCK)));
    let mut sim = up(&plan);
    sim.began(step);
    sim.exited(SERVICE, false);
    sim.run(BLOCK);
    explanations::fail_step(&mut sim, step, "expect/command");
    assert_finding(&sim.tear_down(), "expect/command", Class::Infrastructure, None);
}
