//! Tests of reverts: faults are reverted in reverse order however a run ends, a failed revert is retried, and only
//! completed reverts are recorded.

use super::*;

/// Builds a plan that injects two faults on one node and then runs `last`.
fn two_fault_plan(last: Action) -> Plan {
    let on = |id, kind| (id, fault(id, kind, &["validator-3"], FaultDuration::UntilHealed));
    plan(vec![
        on("first", sample::ISOLATE),
        on("second", sample::PAUSE),
        ("", last),
    ])
}

fn reverted(ended: &EndedRun) -> Vec<&str> {
    (ended.records.iter())
        .filter_map(|stamped| match &stamped.record {
            Record::Fault { id, state, .. } if *state == FaultState::Reverted => Some(id.as_str()),
            _ => None,
        })
        .collect()
}

/// Runs a plan that is interrupted by a signal while both faults are active.
async fn interrupted(tamper: Tamper) -> EndedRun {
    run_with(
        two_fault_plan(Action::Wait(Ms::secs(20))),
        tamper,
        |_, cancel, event| {
            if matches!(
                event,
                Event::Record(TimedRecord {
                    record: Record::Step { step: 2, .. },
                    ..
                })
            ) {
                cancel.stop("SIGINT");
            }
        },
    )
    .await
}

#[tokio::test(start_paused = true)]
async fn the_last_fault_is_reverted_first_however_the_run_ends() {
    let too_many = expect(Condition::Progress { blocks: 1000 }, Window::Within(Ms(500)));
    let (passed, failed, signalled, panicked) = tokio::join!(
        run(two_fault_plan(progress(2)), Tamper::None),
        run(two_fault_plan(too_many), Tamper::None),
        interrupted(Tamper::None),
        run(two_fault_plan(progress(2)), Tamper::PanicAtPause),
    );
    passed.assert_verdict(Verdict::Passed);
    assert_ne!(failed.finished.report.verdict, Verdict::Passed);
    signalled.assert_verdict(Verdict::Interrupted);
    panicked.assert_verdict(Verdict::Infrastructure);
    for ended in [passed, failed, signalled, panicked] {
        assert_eq!(reverted(&ended), ["second", "first"], "{:?}", ended.codes());
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_revert_is_retried() {
    let ended = run(two_fault_plan(progress(2)), Tamper::ResumeFails(2)).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("second"), FULL_LIFECYCLE);
    assert_eq!(
        reverted(&interrupted(Tamper::ResumeFails(2)).await),
        ["second", "first"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_revert_that_keeps_failing_is_not_recorded_as_reverted() {
    let ended = interrupted(Tamper::ResumeFails(u32::MAX)).await;
    ended.assert_verdict(Verdict::Interrupted);
    assert_eq!(reverted(&ended), ["first"]);
    assert_eq!(ended.states("second").last(), Some(&FaultState::RevertFailed));
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_wipe_is_an_infra_error() {
    let Action::Fault(kill) = fault("lost", sample::KILL, &["validator-3"], FaultDuration::UntilHealed) else {
        unreachable!("it is a fault")
    };
    let wipe = Action::Fault(Fault { wipe: true, ..kill });
    let steps = || plan(vec![("", progress(2)), ("lost", wipe.clone()), ("", progress(2))]);
    run(steps(), Tamper::None).await.assert_verdict(Verdict::Passed);
    let ended = run(steps(), Tamper::WipeNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    let codes = ended.codes();
    assert!(
        codes.contains(&("infra/fault-no-effect", Some("validator-3"))),
        "{codes:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_fault_that_ends_with_the_network_is_not_recorded_as_reverted() {
    let misbehave = Disruption::Misbehave {
        behavior: "freeze".to_owned(),
        byzantine: false,
    };
    for kind in [sample::KILL, sample::READ_ONLY, misbehave] {
        let held = fault("held", kind, &["validator-3"], FaultDuration::UntilHealed);
        let too_many = expect(Condition::Progress { blocks: 1000 }, Window::Within(Ms(500)));
        let ended = run(plan(vec![("held", held), ("", too_many)]), Tamper::None).await;
        assert_eq!(ended.states("held"), FULL_LIFECYCLE[..3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_docker_failure_is_not_recorded_as_an_ineffective_fault() {
    let off = fault(
        "off",
        sample::node_failure(Outage::Stop),
        &["validator-1"],
        FaultDuration::UntilHealed,
    );
    let ended = run(kubernetes_plan(vec![("off", off)]), Tamper::DockerFails).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(!ended.states("off").contains(&FaultState::NoEffect));
}

#[tokio::test(start_paused = true)]
async fn misbehavior_that_expires_during_a_pause_is_cleared_on_resume() {
    let freeze = Disruption::Misbehave {
        behavior: "freeze".to_owned(),
        byzantine: false,
    };
    let on = |id, kind, secs| {
        (
            id,
            fault(id, kind, &["validator-3"], FaultDuration::For(Ms::secs(secs))),
        )
    };
    let steps = vec![
        on("odd", freeze, 1),
        on("paused", sample::PAUSE, 2),
        ("", recovery("paused")),
    ];
    run(plan(steps), Tamper::None).await.assert_verdict(Verdict::Passed);
}

/// With a jitter as large as the latency, the minimum delay is zero. The revert must still get the ten seconds of a
/// delay, not the five of a cut.
#[tokio::test(start_paused = true)]
async fn a_delay_without_a_minimum_gets_the_revert_timeout_of_delays() {
    let nodes = ["validator-0", "validator-3"];
    // The round trip is longer than a probe of an open link waits.
    let delay = sample::delay(vec![nodes.map(NodeName::from).into()], Ms(600), Ms(600));
    let slow = fault("slow", delay, &nodes, FaultDuration::UntilHealed);
    let ended = run(plan(vec![("slow", slow)]), Tamper::ClearLinksLate(Ms::secs(7))).await;
    assert_eq!(ended.states("slow"), FULL_LIFECYCLE);
    let at = |state| time_of(&ended, "slow", state);
    assert!(at(FaultState::RevertVerified).since(at(FaultState::Reverted)) > Ms::secs(5));
}

/// Builds a plan that delays all links of a node, isolates it for a while, and then expects it to make progress.
fn isolation_during_delay_plan(latency: Ms) -> Plan {
    let nodes = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let links = nodes[..3]
        .iter()
        .map(|&peer| [peer, nodes[3]].map(NodeName::from).into());
    let delay = sample::delay(links.collect(), latency, Ms(0));
    let heal = Action::Heal {
        faults: vec!["cut".into()],
    };
    plan(vec![
        ("slow", fault("slow", delay, &nodes, FaultDuration::UntilHealed)),
        (
            "cut",
            fault("cut", sample::ISOLATE, &nodes[3..], FaultDuration::UntilHealed),
        ),
        ("", heal),
        ("", progress(2)),
    ])
}

#[tokio::test(start_paused = true)]
async fn a_cut_that_remains_on_a_delayed_link_is_a_failed_revert() {
    for latency in [Ms(50), Ms::secs(2)] {
        let healed = run(isolation_during_delay_plan(latency), Tamper::None).await;
        healed.assert_verdict(Verdict::Passed);
        assert_eq!(healed.states("cut"), FULL_LIFECYCLE);

        let still_cut = run(isolation_during_delay_plan(latency), Tamper::KeepCutWhileDelayed).await;
        still_cut.assert_verdict(Verdict::Infrastructure);
        assert_eq!(still_cut.states("cut").last(), Some(&FaultState::RevertFailed));
    }
}

fn time_of(ended: &EndedRun, fault: &str, expected: FaultState) -> Ms {
    let is_it =
        |record: &Record| matches!(record, Record::Fault { id, state, .. } if id == fault && *state == expected);
    ended.records.iter().find(|stamped| is_it(&stamped.record)).unwrap().at
}

#[tokio::test(start_paused = true)]
async fn a_slow_revert_delays_only_the_faults_of_its_own_node() {
    let on = |id, kind, node, secs| (id, fault(id, kind, &[node], FaultDuration::For(Ms::secs(secs))));
    let steps = vec![
        on("slow", sample::KILL, "validator-3", 1),
        on("ends", sample::ISOLATE, "validator-2", 2),
        ("", Action::Wait(Ms::secs(3))),
        on("begins", sample::ISOLATE, "validator-1", 1),
        on("same", sample::PAUSE, "validator-3", 1),
        ("", Action::Wait(Ms::secs(12))),
    ];
    let ended = run(plan(steps), Tamper::RevertSlowly(Ms::secs(8))).await;
    let at = |id, state| time_of(&ended, id, state);
    let lasted = at("ends", FaultState::Reverted).since(at("ends", FaultState::Verified));
    assert!(lasted <= Ms(2010), "{lasted}");
    let slow = at("slow", FaultState::Reverted);
    assert!(at("begins", FaultState::RevertVerified) < slow);
    assert!(at("same", FaultState::Injected) >= slow);
}

#[tokio::test(start_paused = true)]
async fn a_link_that_another_fault_cuts_during_a_revert_probe_is_not_a_failed_revert() {
    // The revert probe takes about 10 ms on the simulated backend.
    for wait in (995..=1015).step_by(5) {
        let ends = ["validator-3", "validator-0"];
        let limit = sample::bandwidth(vec![(ends[0].into(), ends[1].into())], 250_000);
        let cut = fault("cut", sample::ISOLATE, &["validator-0"], FaultDuration::UntilHealed);
        let steps = vec![
            ("slow", fault("slow", limit, &ends, FaultDuration::For(Ms::secs(1)))),
            ("", Action::Wait(Ms(wait))),
            ("cut", cut),
            ("", Action::Wait(Ms::secs(12))),
        ];
        let ended = run(plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("slow"), FULL_LIFECYCLE, "{wait}");
    }
}
