//! The obligations that depend on status polls: stalls, lag, responses and the final recovery.

use super::*;

#[test]
fn a_node_that_was_not_polled_throughout_is_unchecked() {
    let unchecked = &[(Unchecked, 1), (Held, 3)][..];
    for (unpolled, polled, expected) in [
        (3000, 0, &[(Held, 4)][..]),
        (3200, 0, unchecked),
        (3200, 400, unchecked),
    ] {
        let mut sim = Sim::up(&plan(4));
        sim.mode[3] = Mode::Unpolled;
        sim.run(unpolled);
        sim.mode[3] = Mode::Follows;
        sim.run(polled);
        let report = sim.tear_down();
        for name in ["rpc", "restarts", "minority", "max-lag"] {
            assert_eq!(states(&report, name), expected, "{name} {unpolled} {polled}");
        }
        assert_eq!(states(&report, "max-stall")[0].0, expected[0].0);
    }
}

#[test]
fn a_node_that_no_step_starts_need_not_respond() {
    let mut plan = plan(4);
    plan.network.nodes[3].start = Start::Manual;
    assert_eq!(states(&settled(&plan, 0).tear_down(), "rpc"), [(Waived, 1), (Held, 3)]);
}

#[test]
fn a_silent_supervisor_is_reported_after_a_minute() {
    let mut sim = Sim::up(&plan(1));
    sim.push(Record::Supervisor {
        node: names(&[0]).concat().into(),
        responds: false,
    });
    sim.mode[0] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(62_000);
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "infra/agent-timeout", Class::Infrastructure, Some(0));
    assert!(
        finding.observed.contains("its supervisor does not answer"),
        "{finding:?}"
    );
}

#[test]
fn supervisors_are_not_blamed_when_no_port_forward_opens() {
    let mut sim = Sim::up(&plan(4));
    for (index, node) in names(&[0, 1, 2, 3]).into_iter().enumerate() {
        sim.push(Record::Supervisor { node, responds: false });
        sim.mode[index] = Mode::Unreachable(RpcFailure::Opening);
    }
    sim.run(62_000);
    let report = sim.tear_down();
    let codes: Vec<_> = report.findings.iter().map(|finding| finding.code.to_string()).collect();
    assert!(codes.iter().any(|code| code == "infra/port-forward"), "{codes:?}");
    assert!(codes.iter().all(|code| code != "infra/agent-timeout"), "{codes:?}");
}

#[test]
fn a_silent_supervisor_explains_a_slow_port_forward() {
    let mut sim = Sim::up(&plan(1));
    sim.push(Record::Supervisor {
        node: names(&[0]).concat().into(),
        responds: false,
    });
    sim.mode[0] = Mode::Unreachable(RpcFailure::Opening);
    sim.run(62_000);
    assert_only_finding(&sim.tear_down(), "infra/agent-timeout", Class::Infrastructure, Some(0));
}

#[test]
fn a_break_in_polling_restarts_the_count_of_lagging_polls() {
    let mut plan = plan(4);
    plan.invariants.max_stall = Ms::secs(10);
    let mut sim = Sim::up(&plan);
    sim.mode[3] = Mode::Unpolled;
    for pause in [2000, BLOCK, 3200, BLOCK, BLOCK] {
        assert!(sim.findings.is_empty(), "{:#?}", sim.findings);
        sim.run(pause);
        sim.sample(3, 2);
    }
    assert_eq!(summarize(&sim.findings), ["LivenessFailed liveness/lag of 3 at 2"]);
}

#[test]
fn a_failure_of_the_whole_network_leaves_no_node_held() {
    let mut sim = Sim::up(&plan(2));
    sim.live = false;
    sim.run(4200);
    assert_eq!(states(&sim.tear_down(), "max-stall"), [(Failed, 0)]);
}

#[test]
fn the_report_names_only_the_faults_that_can_excuse_a_halt() {
    let mut plan = plan(2);
    let delay = plan.with_delay("d", 10);
    let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(delay);
    sim.live = false;
    sim.kill(kill, 1);
    sim.run(1000);
    let report = sim.tear_down();
    let stall = report.checks.iter().find(|check| check.name == "max-stall").unwrap();
    assert_eq!(stall.obligations[0].reason, "exempt throughout, because of kill `k`");
}

#[test]
fn finality_stalls_are_checked_only_on_a_chain_that_reports_finality() {
    for (finalized, limit, expected) in [
        (Some(u64::MAX), Some(Ms::secs(3)), Some(Held)),
        (Some(u64::MAX), None, Some(Waived)),
        (None, None, Some(Waived)),
    ] {
        let mut plan = plan(1);
        plan.invariants.max_finality_stall = limit;
        let mut sim = Sim::up(&plan);
        sim.finalized = finalized;
        let report = sim.finish();
        let check = report.checks.iter().find(|check| check.name == "max-finality-stall");
        assert_eq!(check.map(|check| check.obligations[0].state), expected);
    }
}

#[test]
fn the_final_recovery_outlasts_its_timeout_while_finality_advances() {
    let mut sim = Sim::up(&plan(2));
    sim.finalized = Some(2);
    sim.run(1000);
    sim.push(Record::Phase(Phase::Settling));
    for height in 3..=7 {
        sim.run(2000);
        assert!(!sim.judge.is_settle_over());
        sim.finalized = Some(height);
    }
    sim.run(BLOCK);
    assert!(sim.judge.is_settle_over());
    assert_passed(&sim.tear_down());
}

#[test]
fn a_crash_or_an_infrastructure_error_does_not_waive_the_recovery() {
    for crashes in [true, false] {
        let mut sim = Sim::up(&plan(4));
        if crashes {
            sim.exited(3, false);
        } else {
            sim.push(infra_record("infra/rpc", Some(3), "words"));
        }
        assert_eq!(states(&sim.finish(), "recovery"), [(Unchecked, 1), (Held, 3)]);
    }
}

#[test]
fn silent_supervisors_do_not_excuse_a_stall_of_responding_nodes() {
    let mut sim = Sim::up(&plan(4));
    for node in names(&[0, 1, 2, 3]) {
        sim.push(Record::Supervisor { node, responds: false });
    }
    sim.live = false;
    sim.run(6000);
    assert_finding(&sim.tear_down(), "liveness/stall", Class::LivenessFailed, None);
}

#[test]
fn the_start_waits_for_a_node_that_still_syncs() {
    let mut sim = Sim::up(&plan(1));
    assert!(sim.judge.view().is_caught_up());
    sim.at += 10;
    let last = sim.judge.view().nodes[node_id(0)].polls().last().cloned().unwrap();
    sim.push(Record::Sample(Sample {
        sent: Ms(sim.at),
        catching_up: true,
        ..last
    }));
    assert!(!sim.judge.view().is_caught_up());
}
