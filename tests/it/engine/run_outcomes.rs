//! Runs that end early: node exits, timeouts, signals and failed steps, and the teardown that follows.

use super::*;

#[tokio::test(start_paused = true)]
async fn an_unexpected_node_exit_is_detected() {
    let died = std::sync::atomic::AtomicBool::new(false);
    let ended = run_with(plan(vec![("", progress(10))]), Tamper::None, |memory, _, event| {
        let step = matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Step { .. },
                ..
            })
        );
        if step && !died.swap(true, std::sync::atomic::Ordering::SeqCst) {
            memory.die(&"validator-3".into(), 7);
        }
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert!(
        ended.codes().contains(&("liveness/exit", Some("validator-3"))),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_exit_during_startup_fails_the_run_immediately() {
    let mut plan = plan(vec![("", progress(1))]);
    plan.timeouts.start = Ms::secs(60);
    // Without a quorum the network never becomes ready, so the exit happens during startup.
    plan.network.nodes[0].start = Start::Manual;
    plan.network.nodes[1].start = Start::Manual;
    let died = std::sync::atomic::AtomicBool::new(false);
    let ended = run_with(plan, Tamper::None, |memory, _, event| {
        let responded = matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Sample(_),
                ..
            })
        );
        if responded && !died.swap(true, std::sync::atomic::Ordering::SeqCst) {
            memory.die(&"validator-3".into(), 7);
        }
    })
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(
        ended.codes().contains(&("infra/exit-at-start", Some("validator-3"))),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_start_timeout_is_an_infra_error() {
    let mut plan = plan(vec![("", progress(1))]);
    plan.timeouts.start = Ms(600);
    plan.network.nodes[0].start = Start::Manual;
    plan.network.nodes[1].start = Start::Manual;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/start-timeout");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_run_is_interrupted_and_cleaned_up() {
    let ended = run_with(
        plan(vec![
            ("split", two_against_two("split")),
            ("", Action::Wait(Ms::secs(20))),
        ]),
        Tamper::None,
        |_, cancel, event| {
            let verified = matches!(
                event,
                Event::Record(TimedRecord {
                    record: Record::Fault {
                        state: FaultState::Verified,
                        ..
                    },
                    ..
                })
            );
            if verified {
                cancel.stop("SIGTERM");
            }
        },
    )
    .await;
    ended.assert_verdict(Verdict::Interrupted);
    assert!(ended.states("split").contains(&FaultState::Reverted));
}

#[tokio::test(start_paused = true)]
async fn a_second_signal_kills_nodes_that_ignore_termination() {
    let plan = plan(vec![("", Action::Wait(Ms::secs(20)))]);
    let ended = run_with(plan, Tamper::IgnoreSigterm, |_, cancel, event| {
        let Event::Record(TimedRecord { record, .. }) = event else {
            return;
        };
        match record {
            Record::Phase(Phase::Running) => cancel.stop("SIGTERM"),
            Record::Phase(Phase::TearingDown) => cancel.kill.cancel(),
            _ => {}
        }
    });
    // These nodes ignore graceful termination, so teardown hangs unless they are killed.
    let ended = tokio::time::timeout(Duration::from_secs(60), ended).await.unwrap();
    ended.assert_verdict(Verdict::Interrupted);
}

#[tokio::test(start_paused = true)]
async fn teardown_leftovers_are_reported_without_changing_the_verdict() {
    for _ in 0..5 {
        let ended = run(plan(vec![("", progress(1))]), Tamper::LeaveSomething).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.finished.leftovers, ["something"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_step_skips_later_steps_unless_continue_is_set() {
    let unsatisfiable = || {
        expect(
            Condition::Height(Bounds {
                at_least: Some(1_000_000),
                at_most: None,
            }),
            Window::Within(Ms(1_000)),
        )
    };
    let ended = run(plan(vec![("", unsatisfiable()), ("", progress(1))]), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[1].state, StepEnd::NotReached);

    let mut plan = plan(vec![("", unsatisfiable()), ("", progress(1))]);
    plan.steps[0].continue_on_failure = true;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[1].state, StepEnd::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_fully_rejected_load_skips_later_steps_unless_continue_is_set() {
    let steps = |to: &str| {
        let load = Action::Load(Load {
            checked: false,
            generation: None,
            service: None,
            id: "load".into(),
            rate: 50.0,
            ramp: Vec::new(),
            duration: Some(Ms(300)),
            size: 16,
            call: None,
            nodes: vec![to.into()],
        });
        let kill = fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed);
        vec![("victim", kill), ("load", load), ("", progress(1))]
    };
    let ended = run(plan(steps("validator-0")), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let observed = &ended.finished.report.steps[1].observed;
    assert!(observed.contains("15 were in blocks after "), "{observed}");

    let ended = run(plan(steps("validator-1")), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/load", None)]);
    assert_eq!(ended.finished.report.steps[2].state, StepEnd::NotReached);

    let mut continuing = plan(steps("validator-1"));
    continuing.steps[1].continue_on_failure = true;
    let ended = run(continuing, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[2].state, StepEnd::Ok);

    // A background load fails the run at its `join` step.
    let join = Action::Join {
        id: "load".into(),
        within: Ms::secs(5),
    };
    let mut steps = steps("validator-1");
    steps.insert(2, ("", join));
    let mut joined = plan(steps);
    joined.steps[1].background = true;
    let ended = run(joined, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[3].state, StepEnd::NotReached);
}

#[tokio::test(start_paused = true)]
async fn the_run_timeout_aborts_the_steps() {
    let mut plan = plan(vec![("", Action::Wait(Ms::secs(20)))]);
    plan.timeouts.run = Ms(300);
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes()[0].0, "run/timeout");
}

#[tokio::test(start_paused = true)]
async fn leases_are_renewed_while_the_nodes_shut_down() {
    let ended = run(plan(vec![("", progress(3))]), Tamper::StopLate(Ms::secs(9))).await;
    ended.assert_verdict(Verdict::Passed);
}
