//! Tests of probing active faults. An effect that is removed externally is an infrastructure error, never a failure of
//! the chain. A node's state depends only on the set of active faults, not on the order of injections and reverts.

use trialnet_backend::ProcessOp;

use super::*;

fn isolate(id: &str, node: &str, duration: FaultDuration) -> Action {
    fault(id, sample::ISOLATE, &[node], duration)
}

fn heal(id: &str) -> Action {
    Action::Heal {
        faults: vec![id.into()],
    }
}

fn halt(of: &str) -> Action {
    expect(Condition::Halt { of: of.into() }, Window::For(Ms(2000)))
}

/// Runs a plan and calls `then` whenever a fault is verified, bypassing the fault controller.
async fn run_then(plan: Plan, then: impl Fn(&Memory) + Send + Sync) -> EndedRun {
    run_with(plan, Tamper::None, |memory, _, event| {
        let verified =
            |record: &Record| matches!(record, Record::Fault { state, .. } if *state == FaultState::Verified);
        if matches!(event, Event::Record(stamped) if verified(&stamped.record)) {
            then(memory);
        }
    })
    .await
}

fn details(ended: &EndedRun, fault: &str, expected: FaultState) -> Vec<String> {
    let detail = |stamped: &TimedRecord| match &stamped.record {
        Record::Fault { id, state, detail, .. } if id == fault && *state == expected => Some(detail.clone()),
        _ => None,
    };
    ended.records.iter().filter_map(detail).collect()
}

#[tokio::test(start_paused = true)]
async fn progress_under_an_externally_removed_cut_is_an_infra_error() {
    let steps = || vec![("split", two_against_two("split")), ("", halt("split"))];
    let ended = run_then(plan(steps()), Memory::open_links).await;
    ended.assert_verdict(Verdict::Infrastructure);
    let codes = ended.codes();
    assert!(codes.contains(&("infra/fault-no-effect", None)), "{codes:?}");
    // The finding may name any node.
    let grew = codes.iter().any(|(code, _)| *code == "safety/grew-without-quorum");
    assert!(grew, "{codes:?}");
    // The cut holds, but the chain makes progress anyway.
    let ended = run_then(plan(steps()), Memory::ignore_quorum).await;
    ended.assert_verdict(Verdict::SafetyViolated);
    assert_eq!(ended.codes().len(), 1, "{:?}", ended.codes());
}

#[tokio::test(start_paused = true)]
async fn a_timed_fault_that_loses_its_effect_is_detected() {
    for restarted in [true, false] {
        let kill = fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(3500)));
        let steps = vec![("victim", kill), ("", progress(2)), ("", recovery("victim"))];
        let ended = run_then(plan(steps), |memory| {
            let ops = memory.ops();
            if restarted {
                tokio::spawn(async move {
                    ops.nodes
                        .control(&"validator-1".into(), ProcessOp::Start)
                        .await
                        .unwrap()
                });
            }
        })
        .await;
        if !restarted {
            ended.assert_verdict(Verdict::Passed);
            continue;
        }
        ended.assert_verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes()[0], ("infra/fault-no-effect", Some("validator-1")));
        let recorded = details(&ended, "victim", FaultState::NoEffect);
        assert!(
            recorded[0].starts_with("the fault's effect vanished while it was active"),
            "{recorded:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_without_a_duration_is_probed_periodically() {
    let steps = vec![
        ("alone", isolate("alone", "validator-3", FaultDuration::UntilHealed)),
        ("", Action::Wait(Ms::secs(25))),
    ];
    let ended = run_then(plan(steps), Memory::open_links).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/fault-no-effect", Some("validator-3"))));
    assert!(
        ended.finished.report.timings["run"] < 20_000,
        "{:?}",
        ended.finished.report.timings
    );
}

#[tokio::test(start_paused = true)]
async fn a_fault_exceeding_its_scope_is_reported_with_node_and_height() {
    let slow = |latency| {
        let kind = sample::delay(vec![("validator-0".into(), "validator-1".into())], Ms(latency), Ms(0));
        fault("f", kind, &["validator-0", "validator-1"], FaultDuration::UntilHealed)
    };
    let cut = || isolate("f", "validator-3", FaultDuration::UntilHealed);
    for (step, tamper, affected) in [
        (
            cut(),
            Tamper::CutMore,
            ["validator-0", "validator-1", "validator-2"].as_slice(),
        ),
        (
            cut(),
            Tamper::CutMoreOnBusyHost,
            &["validator-0", "validator-1", "validator-2"],
        ),
        (slow(100), Tamper::DelayMore, &["validator-0", "validator-1"]),
        (slow(100), Tamper::DelayMoreOnBusyHost, &["validator-0", "validator-1"]),
        (slow(100), Tamper::DelayOthers, &["validator-2", "validator-3"]),
    ] {
        let mut tampered = plan(vec![("", progress(2)), ("f", step.clone())]);
        // The probe of a busy host takes minutes. Slow blocks keep the simulation of that time cheap.
        (tampered.timeouts.run, tampered.network.block_time) = (Ms::secs(300), Ms(500));
        let ended = run(tampered, tamper).await;
        ended.assert_verdict(Verdict::Infrastructure);
        let mut findings = ended.finished.report.findings.iter();
        let finding = findings.find(|finding| finding.code == "infra/fault-exceeded-scope");
        let finding = finding.unwrap_or_else(|| panic!("{tamper:?}: {:?}", ended.codes()));
        assert!(
            affected.contains(&finding.node.as_deref().unwrap()),
            "{tamper:?}: {finding:?}"
        );
        assert!(finding.height.is_some_and(|height| height > 0), "{finding:?}");
        run(plan(vec![("f", step), ("", progress(2))]), Tamper::None)
            .await
            .assert_verdict(Verdict::Passed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_slow_on_a_busy_host_does_not_count_as_cut() {
    let cut = isolate("f", "validator-3", FaultDuration::UntilHealed);
    let ended = run(plan(vec![("f", cut), ("", heal("f"))]), Tamper::BusyHost).await;
    ended.assert_verdict(Verdict::Passed);
}

/// This holds for both injection orders.
#[tokio::test(start_paused = true)]
async fn reverting_a_kill_keeps_an_overlapping_pause_active() {
    let both = || {
        [("frozen", sample::PAUSE), ("victim", sample::KILL)]
            .map(|(id, kind)| (id, fault(id, kind, &["validator-1"], FaultDuration::UntilHealed)))
    };
    for killed_first in [false, true] {
        let mut steps = both().to_vec();
        if killed_first {
            steps.reverse();
        }
        steps.extend([
            ("", heal("victim")),
            ("", progress(5)),
            ("", heal("frozen")),
            ("", recovery("frozen")),
        ]);
        let ended = run(plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        for id in ["victim", "frozen"] {
            assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
        }
        let recorded = details(&ended, "victim", FaultState::RevertVerified);
        assert!(recorded[0].contains("paused, no RPC response"), "{recorded:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_halt_is_confirmed_when_all_nodes_are_down() {
    let all = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let steps = vec![
        ("night", fault("night", sample::KILL, &all, FaultDuration::UntilHealed)),
        ("", halt("night")),
        ("", heal("night")),
        ("", recovery("night")),
    ];
    run(plan(steps), Tamper::None).await.assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn chaos_restarts_respect_the_fault_budget() {
    let restart = |id: &str, node: &str| {
        let Action::Fault(fault) = fault(id, sample::RESTART, &[node], FaultDuration::Immediate) else {
            unreachable!("it is a fault")
        };
        ScheduledFault { at: Ms(100), fault }
    };
    let mut plan = plan(vec![("", progress(2))]);
    plan.chaos = Some(Chaos {
        schedule: vec![restart("chaos-1", "validator-1"), restart("chaos-2", "validator-2")],
        recovery: Ms::secs(5),
        allow_halt: false,
        max_targets: None,
        margin: Ms(0),
    });
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("chaos-1"), FULL_LIFECYCLE);
    assert_eq!(ended.states("chaos-2"), [FaultState::Skipped]);
}

#[tokio::test(start_paused = true)]
async fn a_generated_fault_waits_for_earlier_ones_but_not_for_a_step() {
    let pause = |at, id: &str, node: &str| {
        let Action::Fault(fault) = fault(id, sample::PAUSE, &[node], FaultDuration::For(Ms(1_500))) else {
            unreachable!("it is a fault")
        };
        ScheduledFault { at: Ms(at), fault }
    };
    let chaos = Chaos {
        schedule: vec![
            pause(1_000, "chaos-1", "validator-1"),
            pause(1_200, "chaos-2", "validator-2"),
        ],
        recovery: Ms::secs(20),
        allow_halt: false,
        max_targets: None,
        margin: Ms(100),
    };
    let held = fault(
        "held",
        sample::PAUSE,
        &["validator-3"],
        FaultDuration::For(Ms::secs(10)),
    );
    for (steps, expected) in [
        (vec![("", progress(2))], &FULL_LIFECYCLE[..]),
        (vec![("held", held), ("", progress(2))], &[FaultState::Skipped][..]),
    ] {
        let mut plan = plan(steps);
        plan.chaos = Some(chaos.clone());
        let ended = run(plan, Tamper::None).await;
        assert_eq!(ended.states("chaos-1"), expected);
        assert_eq!(ended.states("chaos-2"), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_chaos_fault_on_unobservable_targets_is_an_infra_error() {
    // These faults are verified by comparison with the target's state before the injection.
    for (kind, duration, backend) in [
        (sample::RESTART, FaultDuration::Immediate, BackendKind::Memory),
        (
            sample::KILL,
            FaultDuration::UntilKubeletRestart,
            BackendKind::Kubernetes,
        ),
    ] {
        let Action::Fault(fault) = fault("chaos-1", kind, &["validator-1"], duration) else {
            unreachable!("it is a fault")
        };
        let mut plan = plan(vec![("", progress(2))]);
        plan.backend = backend;
        plan.chaos = Some(Chaos {
            schedule: vec![ScheduledFault { at: Ms(100), fault }],
            recovery: Ms::secs(5),
            allow_halt: false,
            max_targets: None,
            margin: Ms(0),
        });
        let ended = run_with(plan, Tamper::None, |memory, _, event| {
            if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
                memory.tamper(Tamper::StateFails);
            }
        })
        .await;
        ended.assert_verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes(), [("infra/fault-failed", None)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_teardown_panic_is_an_internal_error_and_leaks_nothing() {
    let ended = run(plan(vec![("", progress(1))]), Tamper::PanicAtEnd).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/internal", None)]);
    assert_eq!(trialnet_report::exit::for_report(&ended.finished.report), 1);
}
