//! Killing, pausing and restarting the processes of nodes.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_timed_kill_passes_through_all_states_and_is_reverted() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(300))),
        ),
        ("", progress(3)),
        (
            "",
            expect(
                Condition::Recovery { of: "victim".into() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
    assert!(ended.finished.report.faults[0].recovery_ms.is_some());
}

/// The backend reports the process start and the engine reports the verified revert. The records keep that order even
/// if the dispatcher is suspended while both are sent.
#[tokio::test(start_paused = true)]
async fn a_node_start_is_recorded_before_the_verified_revert() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(100))),
        ),
        (
            "",
            expect(
                Condition::Recovery { of: "victim".into() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let fault_verified = tokio::sync::Notify::new();
    let during = |_: &Memory, _: &Cancel, event: &Event| {
        if let Event::Record(stamped) = event
            && matches!(&stamped.record, Record::Fault { state, .. } if *state == FaultState::Verified)
        {
            fault_verified.notify_one();
        }
    };
    // The dispatcher is not polled for longer than the fault and its revert take. The tasks that it spawned keep
    // running.
    let with_suspended_dispatcher = async |setup: Setup<'_>| {
        let mut dispatcher = Box::pin(trialnet_engine::run(setup));
        tokio::select! {
            biased;
            () = fault_verified.notified() => tokio::time::sleep(Duration::from_secs(1)).await,
            _ = &mut dispatcher => panic!("the run ended before the fault was verified"),
        }
        dispatcher.await
    };
    let devnode = trialnet_chains::chain_by_name("devnode");
    let ended = run_with_driver(with_suspended_dispatcher, devnode, plan(steps), Tamper::None, during).await;
    ended.assert_verdict(Verdict::Passed);
    let position =
        |predicate: &dyn Fn(&Record) -> bool| ended.records.iter().position(|stamped| predicate(&stamped.record));
    let started = position(
        &|record| matches!(record, Record::Node { node, event: NodeEvent::Started { generation: 2, .. } } if node == "validator-1"),
    );
    let revert_verified =
        position(&|record| matches!(record, Record::Fault { state, .. } if *state == FaultState::RevertVerified));
    assert!(
        started.is_some() && started < revert_verified,
        "{started:?} {revert_verified:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn overlapping_faults_on_a_node_keep_it_down_until_the_last_ends() {
    let steps = vec![
        (
            "first",
            fault("first", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "second",
            fault("second", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["first".into()],
            },
        ),
        ("", progress(2)),
        (
            "",
            Action::Heal {
                faults: vec!["second".into()],
            },
        ),
        (
            "",
            expect(
                Condition::Recovery { of: "second".into() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let started = |stamped: &&TimedRecord| matches!(&stamped.record, Record::Node { node, event: trialnet_model::record::NodeEvent::Started { .. } } if node == "validator-1");
    assert_eq!(
        ended.records.iter().filter(started).count(),
        2,
        "expected the initial start and one after the second heal"
    );
}

#[tokio::test(start_paused = true)]
async fn a_start_step_reverts_a_kill() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "",
            Action::Start {
                nodes: vec!["validator-1".into()],
            },
        ),
        (
            "",
            expect(
                Condition::Recovery { of: "victim".into() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_restart_completes_without_a_heal() {
    let steps = vec![
        (
            "again",
            fault("again", sample::RESTART, &["validator-2"], FaultDuration::Immediate),
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("again"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_kill_is_an_infra_error() {
    let steps = vec![(
        "victim",
        fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
    )];
    let ended = run(plan(steps), Tamper::KillNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(
        ended.codes().iter().any(|(code, _)| *code == "infra/fault-no-effect"),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_kill_that_also_hits_a_non_target_is_reported_on_that_node() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(500))),
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::KillMore).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert!(
        ended.codes().contains(&("liveness/exit", Some("validator-2"))),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_failed_kill_revert_is_an_infra_error() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["victim".into()],
            },
        ),
    ];
    let ended = run(plan(steps), Tamper::StartNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.states("victim").contains(&FaultState::RevertFailed));
}

/// Trialnet started the process, which then exited, so this is not an infrastructure error.
#[tokio::test(start_paused = true)]
async fn a_node_that_crashes_on_restart_is_a_liveness_failure() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(300))),
        ),
        ("", recovery("victim")),
    ];
    let ended = run_with(plan(steps), Tamper::None, |memory, _, event| {
        if matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Ready,
                ..
            })
        ) {
            let version = memory.version(&"validator-1".into()).unwrap();
            memory.add_flaw(Some("validator-1"), &version, Flaw::Dies);
        }
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("liveness/exit", Some("validator-1"))]);
}

/// The request times out before the judge can detect the hang. That timeout must not end the run first.
#[tokio::test(start_paused = true)]
async fn a_paused_node_does_not_delay_the_commits_of_the_others() {
    let tx = Tx {
        id: "tx".into(),
        node: "validator-0".into(),
        body: TxBody::Raw("key=1".to_owned()),
        fails: None,
        from: None,
    };
    let pause = fault(
        "pause",
        sample::PAUSE,
        &["validator-3"],
        FaultDuration::For(Ms::secs(2)),
    );
    let committed = expect(Condition::Tx { of: "tx".into() }, Window::Within(Ms::secs(10)));
    let steps = vec![("pause", pause), ("tx", Action::Tx(tx)), ("", committed)];
    run(plan(steps), Tamper::None).await.assert_verdict(Verdict::Passed);
}
