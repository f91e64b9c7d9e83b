//! When the target of a fault has recovered, and how long it may take.

use super::*;

/// A new pod has replaced one of two targets. It gets the same recovery timeout as after a revert.
#[test]
fn a_replaced_target_is_judged_after_the_recovery_timeout() {
    let mut plan = plan(7);
    let step = plan.with_fault("f", sample::PAUSE, &[5, 6], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(600);
    sim.inject(step);
    sim.mode[5] = Mode::Unreachable(RpcFailure::Timeout);
    sim.mode[6] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(1200);
    sim.push(Record::Fault {
        id: "f".into(),
        state: FaultState::Dropped,
        targets: names(&[6]),
        detail: "another pod".to_owned(),
        evidence: Vec::new(),
    });
    sim.run(SETTLE + 3000);
    assert_eq!(sim.summaries(), []);
    sim.run(2000);
    // Its RPC failures are recorded once a second; the last excused one is at the very end of the timeout.
    assert_eq!(sim.summaries(), [("liveness/hang", Some("validator-6"), Some(5), 6800)]);
    let report = sim.report();
    assert_eq!(report.faults[0].targets, names(&[5, 6]));
    assert_eq!(report.faults[0].dropped, [("validator-6".into(), 1800)].into());
}

/// A reverted fault excuses lag for the timeout of its `recovery` expectation, or else for `timeouts.settle`.
#[test]
fn a_fault_uses_the_timeout_of_its_own_recovery_expectation() {
    for (of, timeout) in [("f", 1000), ("other", SETTLE)] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", sample::PAUSE, &[1], FaultDuration::For(Ms(2000)));
        plan.with_fault("other", sample::PAUSE, &[1], FaultDuration::For(Ms(2000)));
        plan.with_expect(Condition::Recovery { of: of.into() }, None, Window::Within(Ms(1000)));
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Stalled;
        sim.run(2000);
        sim.revert("f");
        sim.run(timeout + 3400);
        // The first sample after the timeout.
        let since = 2000 + i64::try_from(timeout).unwrap() + 1000;
        assert_eq!(sim.summaries(), [("liveness/lag", Some("validator-1"), Some(2), since)]);
    }
}

/// Each case lists a node's lag in samples 200 ms apart, after a fault or the last step, and when it counts as
/// recovered.
#[test]
fn three_consecutive_caught_up_samples_are_a_recovery() {
    for (behind, back) in [
        (&[0, 0, 0][..], Some(600)),
        (&[0, 0, 6, 0, 0], None),
        (&[0, 0, 6, 0, 0, 0], Some(1200)),
        // Only samples above the earlier max height count.
        (&[5, 5, 5, 5, 5, 5, 5, 5], Some(1600)),
        (&[6; 12], None),
    ] {
        for last in [false, true] {
            let mut plan = plan(4);
            let step = plan.with_fault("f", sample::PAUSE, &[1], FaultDuration::For(Ms(1000)));
            let mut sim = Sim::up(&plan);
            sim.inject(step);
            sim.mode[1] = Mode::Unpolled;
            sim.run(1000);
            sim.revert("f");
            if last {
                sim.push(Record::Phase(Phase::Settling));
            }
            let mut settled = None;
            for (at, by) in (1..).zip(behind) {
                sim.run(200);
                sim.sample(1, sim.tip - by);
                if sim.judge.view().is_settled() {
                    settled.get_or_insert(200 * at);
                }
            }
            let recovered = sim.judge.report().faults[0].recovery_ms;
            assert_eq!(if last { settled } else { recovered }, back, "{behind:?}");
        }
    }
}

/// One of two targets recovers, then falls behind again before the other recovers.
#[test]
fn a_recovered_target_stays_recovered() {
    let mut plan = plan(7);
    let step = plan.with_fault("f", sample::PAUSE, &[1, 2], FaultDuration::For(Ms(1000)));
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.mode[1] = Mode::Unpolled;
    sim.mode[2] = Mode::Unpolled;
    sim.run(1000);
    sim.revert("f");
    for (one, other) in [(0, 9), (0, 9), (0, 9), (9, 0), (9, 0), (9, 0)] {
        sim.run(200);
        sim.sample(1, sim.tip.saturating_sub(one));
        sim.sample(2, sim.tip.saturating_sub(other));
    }
    assert_eq!(sim.judge.report().faults[0].recovery_ms, Some(1200));
}

/// Checks whether recovery waits for a verified revert. If it does not, its timeout runs from the start of the step.
#[test]
fn a_recovery_waits_for_a_pending_revert() {
    use FaultState::{NoEffect, Reverted};
    let timed = FaultDuration::For(Ms(1000));
    for (kind, duration, backend, state, waits) in [
        (sample::ISOLATE, timed, BackendKind::Memory, None, true),
        (
            sample::ISOLATE,
            FaultDuration::UntilHealed,
            BackendKind::Memory,
            None,
            false,
        ),
        (
            sample::ISOLATE,
            FaultDuration::UntilHealed,
            BackendKind::Memory,
            Some(Reverted),
            true,
        ),
        (
            sample::ISOLATE,
            FaultDuration::UntilHealed,
            BackendKind::Memory,
            Some(NoEffect),
            false,
        ),
        (
            sample::PAUSE,
            FaultDuration::UntilHealed,
            BackendKind::Memory,
            Some(Reverted),
            true,
        ),
        (sample::KILL, timed, BackendKind::Memory, None, true),
        (
            sample::KILL,
            FaultDuration::UntilHealed,
            BackendKind::Memory,
            None,
            false,
        ),
        (
            sample::KILL,
            FaultDuration::UntilKubeletRestart,
            BackendKind::Memory,
            None,
            false,
        ),
        (
            sample::KILL,
            FaultDuration::UntilKubeletRestart,
            BackendKind::Kubernetes,
            None,
            true,
        ),
    ] {
        let mut plan = plan(4);
        plan.backend = backend;
        let step = plan.with_fault("f", kind.clone(), &[1], duration);
        let back = plan.with_expect(Condition::Recovery { of: "f".into() }, None, Window::Within(Ms(2000)));
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Stalled;
        sim.run(200);
        sim.began(back);
        if let Some(state) = state {
            sim.fault("f", state);
        }
        sim.run(2400);
        let decided = sim.findings.iter().any(|finding| finding.code == "expect/recovery");
        assert_eq!(decided, !waits, "{kind:?} {duration:?} {state:?}");
    }
}

/// Recovery waits for a slow `start` of the killed node, but not for the start of another node.
#[test]
fn a_recovery_waits_for_the_start_of_its_target() {
    for (kind, node, waits) in [
        (sample::KILL, 1, true),
        (sample::KILL, 2, false),
        (sample::PAUSE, 1, false),
    ] {
        let mut plan = plan(4);
        let fault = plan.with_fault("f", kind.clone(), &[1], FaultDuration::UntilHealed);
        let back = plan.with_expect(Condition::Recovery { of: "f".into() }, None, Window::Within(Ms(2000)));
        let start = plan.step(None, Action::Start { nodes: names(&[node]) });
        let mut sim = Sim::up(&plan);
        sim.inject(fault);
        sim.mode[1] = Mode::Stalled;
        sim.began(back);
        sim.began(start);
        sim.run(2400);
        assert_eq!(sim.codes().contains(&"expect/recovery"), !waits, "{kind:?} {node}");
    }
}
