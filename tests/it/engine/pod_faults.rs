//! Faults of Kubernetes pods and cluster nodes.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_fault_ends_when_kubernetes_restarts_the_node() {
    for (kind, evidence) in [
        (sample::KILL, "its container restarted (restart 1)"),
        (DELETE_POD, "pod validator-1-2 replaced validator-1-1"),
        (
            sample::remove_pod(Removal::Force),
            "pod validator-1-2 replaced validator-1-1",
        ),
    ] {
        let steps = vec![
            (
                "victim",
                fault("victim", kind, &["validator-1"], FaultDuration::UntilKubeletRestart),
            ),
            ("", recovery("victim")),
            ("", progress(2)),
        ];
        let ended = run(kubernetes_plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
        let observed = ended.records.iter().find_map(|stamped| match &stamped.record {
            Record::Fault {
                state: FaultState::Verified,
                detail,
                ..
            } => Some(detail.as_str()),
            _ => None,
        });
        assert!(
            observed.is_some_and(|observed| observed.contains(evidence)),
            "{observed:?}"
        );
    }
}

/// Kubernetes' default grace period, which an attached pod may have and use, is 30 seconds.
#[tokio::test(start_paused = true)]
async fn the_removal_of_a_pod_may_take_as_long_as_a_start() {
    let deletion = fault(
        "victim",
        DELETE_POD,
        &["validator-1"],
        FaultDuration::UntilKubeletRestart,
    );
    let mut plan = kubernetes_plan(vec![("victim", deletion), ("", recovery("victim"))]);
    (plan.timeouts.start, plan.timeouts.run) = (Ms::secs(120), Ms::secs(600));
    let ended = run(plan.clone(), Tamper::RemoveLate(Ms::secs(32))).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
    let ended = run(plan, Tamper::RemoveLate(Ms::secs(130))).await;
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn a_command_to_misbehave_is_retried_while_its_port_forward_opens() {
    let freeze = Disruption::Misbehave {
        behavior: "freeze".to_owned(),
        byzantine: false,
    };
    let frozen = fault("frozen", freeze, &["validator-3"], FaultDuration::For(Ms::secs(1)));
    let mut plan = kubernetes_plan(vec![("frozen", frozen), ("", recovery("frozen"))]);
    plan.timeouts.run = Ms::secs(600);
    let ended = run(plan.clone(), Tamper::OpenPortForwardLate(5)).await;
    ended.assert_verdict(Verdict::Passed);
    let ended = run(plan, Tamper::OpenPortForwardLate(u32::MAX)).await;
    ended.assert_verdict(Verdict::Infrastructure);
}

#[tokio::test(start_paused = true)]
async fn healing_a_pod_deletion_waits_for_the_replacement() {
    let heal = Action::Heal {
        faults: vec!["victim".into()],
    };
    let steps = vec![
        (
            "victim",
            fault(
                "victim",
                DELETE_POD,
                &["validator-1"],
                FaultDuration::UntilKubeletRestart,
            ),
        ),
        ("", heal),
        ("", recovery("victim")),
    ];
    let ended = run(kubernetes_plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_not_replaced_is_an_infra_error() {
    let steps = vec![
        (
            "victim",
            fault(
                "victim",
                DELETE_POD,
                &["validator-1"],
                FaultDuration::UntilKubeletRestart,
            ),
        ),
        ("", recovery("victim")),
    ];
    let mut plan = kubernetes_plan(steps);
    plan.timeouts.start = Ms::secs(2);
    let ended = run(plan, Tamper::StartNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/revert-failed", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_not_replaced_is_an_infra_error_even_if_an_expectation_times_out_first() {
    let deletion = fault(
        "victim",
        DELETE_POD,
        &["validator-1"],
        FaultDuration::UntilKubeletRestart,
    );
    let progress_of_victim = Action::Expect(Expect {
        condition: Condition::Progress { blocks: 2 },
        nodes: Some(vec!["validator-1".into()]),
        window: Window::Within(Ms::secs(5)),
        any_node: false,
    });
    let mut plan = kubernetes_plan(vec![("victim", deletion), ("", progress_of_victim)]);
    plan.timeouts.start = Ms::secs(20);
    let ended = run(plan, Tamper::StartNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/revert-failed", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_pod_kill_is_an_infra_error() {
    let steps = vec![(
        "victim",
        fault(
            "victim",
            sample::KILL,
            &["validator-1"],
            FaultDuration::UntilKubeletRestart,
        ),
    )];
    let ended = run(kubernetes_plan(steps), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn eviction_refusal_must_match_the_expectation() {
    let evict = || {
        let nodes = vec!["validator-1".into()];
        vec![("", Action::Evict { nodes, drain: false }), ("", progress(2))]
    };
    let ended = run(kubernetes_plan(evict()), Tamper::RefuseEvictions).await;
    ended.assert_verdict(Verdict::Passed);
    let ended = run(kubernetes_plan(evict()), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/not-blocked", None)]);
    let steps = vec![(
        "victim",
        fault(
            "victim",
            sample::remove_pod(Removal::Evict),
            &["validator-1"],
            FaultDuration::UntilKubeletRestart,
        ),
    )];
    let ended = run(kubernetes_plan(steps), Tamper::RefuseEvictions).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/eviction-refused", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_node_is_drained_and_uncordoned() {
    let heal = || Action::Heal {
        faults: vec!["away".into()],
    };
    let drain = |duration| fault("away", sample::DRAIN, &["validator-1"], duration);
    let healed = vec![
        ("away", drain(FaultDuration::UntilHealed)),
        ("", progress(2)),
        ("", heal()),
        ("", recovery("away")),
    ];
    let timed = vec![("away", drain(FaultDuration::For(Ms::secs(1)))), ("", recovery("away"))];
    // This drain is reverted only at the end of the run.
    let open = vec![("away", drain(FaultDuration::UntilHealed)), ("", progress(2))];
    for steps in [healed, timed, open] {
        let ended = run(kubernetes_plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("away"), FULL_LIFECYCLE);
    }
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_or_refused_drain_is_an_infra_error() {
    let steps = || {
        let drain = fault("away", sample::DRAIN, &["validator-1"], FaultDuration::UntilHealed);
        vec![("away", drain), ("", progress(2))]
    };
    let ended = run(kubernetes_plan(steps()), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
    let ended = run(kubernetes_plan(steps()), Tamper::RefuseEvictions).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/eviction-refused", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn cordoning_a_cluster_node_leaves_its_pod_running() {
    let steps = || {
        let closed = fault("closed", sample::CORDON, &["validator-1"], FaultDuration::UntilHealed);
        let faults = vec!["closed".into()];
        vec![("closed", closed), ("", progress(2)), ("", Action::Heal { faults })]
    };
    let ended = run(kubernetes_plan(steps()), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("closed"), FULL_LIFECYCLE);
    let ended = run(kubernetes_plan(steps()), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_node_fails_and_recovers() {
    let steps = |method| {
        let duration = FaultDuration::For(Ms::secs(1));
        let off = fault("off", sample::node_failure(method), &["validator-1"], duration);
        vec![("off", off), ("", progress(2)), ("", recovery("off"))]
    };
    for method in [Outage::Stop, Outage::Pause] {
        let ended = run(kubernetes_plan(steps(method)), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("off"), FULL_LIFECYCLE);
    }
    let ended = run(kubernetes_plan(steps(Outage::Stop)), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn drain_refusal_must_match_the_expectation() {
    let steps = || {
        let nodes = vec!["validator-1".into()];
        vec![("", Action::Evict { nodes, drain: true }), ("", progress(2))]
    };
    run(kubernetes_plan(steps()), Tamper::RefuseEvictions)
        .await
        .assert_verdict(Verdict::Passed);
    let ended = run(kubernetes_plan(steps()), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/not-blocked", None)]);
}
