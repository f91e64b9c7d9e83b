//! A failure of trialnet or of the host excuses only the findings that it can have caused.

use std::assert_matches;

use super::*;

#[test]
fn a_fault_without_effect_does_not_excuse_an_expectation_before_or_after_it() {
    for is_fault_first in [false, true] {
        let mut plan = plan(4);
        let step = plan.with_expect(Condition::Height(at_least(100)), None, Window::Within(Ms(500)));
        plan.with_delay("slow", 10);
        let mut sim = Sim::up(&plan);
        let inject = |sim: &mut Sim| {
            sim.fault("slow", FaultState::Planned);
            sim.fault("slow", FaultState::NoEffect);
            sim.revert("slow");
            sim.run(BLOCK);
        };
        if is_fault_first {
            inject(&mut sim);
        }
        assert_matches!(sim.expect(step, 600), StepOutcome::Failed(_));
        if !is_fault_first {
            inject(&mut sim);
        }
        assert_eq!(sim.tear_down().verdict, Verdict::ExpectationFailed);
    }
}

#[test]
fn an_infrastructure_error_excuses_an_earlier_exit_only_if_a_resource_ran_out() {
    for (code, verdict) in [
        ("infra/disk-full", Verdict::Infrastructure),
        ("infra/cluster-link", Verdict::LivenessFailed),
        ("infra/rpc", Verdict::LivenessFailed),
    ] {
        let mut sim = Sim::up(&plan(4));
        sim.exited(1, false);
        sim.push(infra_record(code, None, "failed"));
        assert_eq!(sim.report().verdict, verdict);
    }
}

#[test]
fn a_lost_cluster_connection_excuses_only_a_recently_missed_deadline() {
    for (delay, verdict) in [(3000, Verdict::Infrastructure), (11_000, Verdict::ExpectationFailed)] {
        let mut plan = plan(4);
        let step = plan.with_expect(Condition::Height(at_least(100)), None, Window::Within(Ms(500)));
        let mut sim = Sim::up(&plan);
        assert_matches!(sim.expect(step, 600), StepOutcome::Failed(_));
        sim.run(delay);
        sim.push(infra_record("infra/cluster-link", None, "lost"));
        assert_eq!(sim.tear_down().verdict, verdict);
    }
}

#[test]
fn late_polls_do_not_excuse_a_lost_port_forward() {
    let mut sim = Sim::up(&plan(4));
    sim.mode[1] = Mode::Unreachable(RpcFailure::PortForward);
    sim.run(6000);
    sim.push(Record::PollDelay {
        by: Ms(5000),
        interval: Ms(BLOCK),
    });
    sim.run(26_000);
    assert_only_finding(&sim.tear_down(), "infra/port-forward", Class::Infrastructure, Some(1));
}

#[test]
fn the_time_without_a_port_forward_does_not_count_against_the_node() {
    let mut sim = Sim::up(&plan(4));
    for cause in [RpcFailure::PortForward, RpcFailure::Refused] {
        sim.mode[1] = Mode::Unreachable(cause);
        sim.run(3000);
    }
    assert_eq!(sim.findings, []);
}

#[test]
fn unread_signers_excuse_only_a_validator_that_has_caught_up() {
    for (mode, code, class) in [
        (Mode::Follows, "evidence/not-evaluated", Class::Inconclusive),
        (Mode::Stalled, "liveness/not-recovered", Class::LivenessFailed),
    ] {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.push(Record::ParticipationFollowed {
            proposers: true,
            signers: true,
        });
        sim.kill(kill, 3);
        sim.restart("k", 3);
        sim.mode[3] = mode;
        sim.push(Record::Phase(Phase::Settling));
        sim.run(6000);
        let first = &sim.findings[0];
        assert_eq!((first.code.as_str(), first.class), (code, class));
    }
}

#[test]
fn a_fault_that_fails_after_a_pod_was_removed_has_no_finding_of_its_own() {
    for code in ["infra/pod-deleted", "infra/evicted"] {
        let mut plan = plan(4);
        let delay = plan.with_delay("slow", 10);
        let mut sim = Sim::up(&plan);
        sim.inject(delay);
        sim.push(infra_record(code, Some(1), "the pod is gone"));
        sim.fault("slow", FaultState::RevertFailed);
        assert_only_finding(&sim.tear_down(), code, Class::Infrastructure, Some(1));
    }
}

#[test]
fn a_deleted_pod_explains_lost_blocks_but_a_lost_supervisor_does_not() {
    for (code, verdict) in [
        ("infra/pod-deleted", Verdict::Infrastructure),
        ("infra/supervisor-exited", Verdict::SafetyViolated),
    ] {
        let mut sim = Sim::up(&plan(4));
        sim.run(2000);
        sim.push(infra_record(code, None, "it is gone"));
        sim.understate_by[1] = 5;
        sim.run(400);
        assert_eq!(sim.tear_down().verdict, verdict);
    }
}

#[test]
fn a_fault_that_exceeds_its_scope_only_during_the_teardown_excuses_no_stall() {
    let mut plan = plan(4);
    let delay = plan.with_delay("slow", 10);
    let mut sim = Sim::up(&plan);
    sim.inject(delay);
    sim.live = false;
    sim.run(4000);
    sim.fault("slow", FaultState::NoEffect);
    sim.push(Record::Phase(Phase::TearingDown));
    sim.fault("slow", FaultState::ExceededScope);
    assert_finding(&sim.report(), "liveness/stall", Class::LivenessFailed, None);
}
