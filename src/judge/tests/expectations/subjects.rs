//! Which nodes an expectation checks, and what it concludes if one of them does not respond.

use super::*;

const REFUSES: Mode = Mode::Unreachable(RpcFailure::Refused);

/// Returns a network in which the first step has begun after validator-3 was killed.
fn begin_after_kill(condition: Condition, window: Window) -> Sim {
    let mut plan = plan_expecting(condition, None, window);
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 3);
    sim.began(0);
    sim
}

#[test]
fn a_killed_node_need_not_log_an_expected_line() {
    let mut sim = begin_after_kill(logs("ready"), WITHIN_A_SECOND);
    (0..3).for_each(|i| log_line(&mut sim, i, "ready", "ready"));
    assert_eq!(first_outcome(&sim).0, "met");
    let report = sim.report();
    let check = report.checks.iter().find(|check| check.step == Some(0)).unwrap();
    assert_eq!(check.obligations[0].nodes, names(&[0, 1, 2]));
}

#[test]
fn a_killed_node_must_not_have_logged_a_forbidden_line() {
    let mut sim = begin_after_kill(logs("panic"), Window::Never);
    log_line(&mut sim, 3, "panic", "panic: no key");
    assert_eq!(first_outcome(&sim), ("failed", "validator-3: panic: no key".into()));
}

#[test]
fn progress_of_a_named_node_counts_its_own_blocks() {
    for (stalled, expected, height) in [(0, "met", 5), (1, "failed", 2)] {
        let mut sim = begin_step(&plan_expecting(
            Condition::Progress { blocks: 3 },
            Some(&[1]),
            WITHIN_A_SECOND,
        ));
        sim.mode[stalled] = Mode::Stalled;
        sim.run(1200);
        assert_eq!(
            first_outcome(&sim),
            (expected, format!("validator-1 {height} (from 2)"))
        );
    }
}

#[test]
fn an_unreachable_node_misses_a_height_but_has_no_wrong_balances() {
    for (condition, expected) in [
        (Condition::Height(at_least(3)), "failed"),
        (Condition::Balances, "inconclusive"),
    ] {
        let mut sim = begin_step(&plan_expecting(condition.clone(), Some(&[1]), WITHIN_A_SECOND));
        sim.mode[1] = REFUSES;
        sim.run(1200);
        assert_eq!(first_outcome(&sim).0, expected, "{condition:?}");
    }
}

#[test]
fn never_tolerates_a_silent_node_only_while_a_fault_keeps_it_down() {
    for (before, during, expected) in [(0, 3400, "met"), (3400, 0, "inconclusive")] {
        let mut plan = plan_expecting(Condition::Height(at_least(500)), Some(&[3]), Window::Never);
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.expect(0, 200);
        sim.mode[3] = Mode::Unpolled;
        sim.run(before);
        sim.kill(kill, 3);
        sim.run(during);
        sim.finish();
        assert_eq!(first_outcome(&sim).0, expected, "{before}");
    }
}

#[test]
fn a_peer_count_is_out_of_date_after_a_failed_request() {
    let peers = |sim: &mut Sim, i| {
        sim.push(Record::Peers {
            node: names(&[i]).concat().into(),
            sent: Ms(sim.at),
            count: 3,
            names: Vec::new(),
        });
    };
    for (fails, expected) in [(false, "met"), (true, "pending")] {
        let mut sim = begin_step(&plan_expecting(
            sample::series_in(BuiltinSeries::Peers, at_least(3)),
            Some(&[0, 1]),
            WITHIN_A_SECOND,
        ));
        sim.at += 100;
        peers(&mut sim, 0);
        if fails {
            sim.rpc_failure(0, RpcFailure::Refused);
        }
        peers(&mut sim, 1);
        assert_eq!(first_outcome(&sim).0, expected);
    }
}
