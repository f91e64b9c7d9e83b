//! Tests of `on_restart = "drop"`: the fault ends when the target's pod or container is replaced.

use trialnet_model::OnRestart;
use trialnet_model::series::BuiltinSeries;

use super::*;

fn drop_on_restart(action: Action) -> Action {
    let Action::Fault(fault) = action else { panic!() };
    Action::Fault(Fault {
        on_restart: OnRestart::Drop,
        ..fault
    })
}

fn isolate(node: &str) -> Action {
    let kind = sample::ISOLATE;
    fault("cut", kind, &[node], FaultDuration::UntilHealed)
}

fn delete(node: &str) -> Action {
    fault("gone", DELETE_POD, &[node], FaultDuration::UntilKubeletRestart)
}

/// Returns the targets and the detail of each `Dropped` record of a fault.
fn dropped(ended: &EndedRun, fault: &str) -> Vec<(Vec<NodeName>, String)> {
    let dropped = |stamped: &TimedRecord| match &stamped.record {
        Record::Fault {
            id,
            state: FaultState::Dropped,
            targets,
            detail,
            ..
        } if id == fault => Some((targets.clone(), detail.clone())),
        _ => None,
    };
    ended.records.iter().filter_map(dropped).collect()
}

const DROPPED_LIFECYCLE: [FaultState; 6] = [
    FaultState::Planned,
    FaultState::Injected,
    FaultState::Verified,
    FaultState::Dropped,
    FaultState::Reverted,
    FaultState::RevertVerified,
];

#[tokio::test(start_paused = true)]
async fn isolation_ends_with_the_pod_only_if_set_to_drop() {
    let steps = |cut: Action, rest: Action| {
        let steps = vec![
            ("cut", cut),
            ("gone", delete("validator-1")),
            (
                "",
                Action::Heal {
                    faults: vec!["gone".into()],
                },
            ),
            ("", rest),
        ];
        kubernetes_plan(steps)
    };
    let ended = run(
        steps(drop_on_restart(isolate("validator-1")), recovery("cut")),
        Tamper::None,
    )
    .await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("cut"), DROPPED_LIFECYCLE);
    let (targets, observed) = &dropped(&ended, "cut")[0];
    assert_eq!(targets, &["validator-1"]);
    assert!(observed.contains("pod"), "{observed}");
    let behind = Action::Expect(Expect {
        condition: sample::series_in(
            BuiltinSeries::Lag,
            Bounds {
                at_least: Some(5),
                at_most: None,
            },
        ),
        nodes: Some(vec!["validator-1".into()]),
        window: Window::Within(Ms::secs(10)),
        any_node: false,
    });
    let ended = run(steps(isolate("validator-1"), behind), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("cut"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_pause_is_not_probed_after_the_container_restarts() {
    let kind = || fault("frozen", sample::PAUSE, &["validator-1"], FaultDuration::UntilHealed);
    let steps = |pause: Action| {
        let dead = fault(
            "dead",
            sample::KILL,
            &["validator-1"],
            FaultDuration::UntilKubeletRestart,
        );
        let steps = vec![
            ("frozen", pause),
            ("dead", dead),
            (
                "",
                Action::Heal {
                    faults: vec!["dead".into()],
                },
            ),
            (
                "",
                Action::Heal {
                    faults: vec!["frozen".into()],
                },
            ),
            ("", progress(2)),
        ];
        kubernetes_plan(steps)
    };
    let ended = run(steps(drop_on_restart(kind())), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("frozen")[..4], DROPPED_LIFECYCLE[..4]);
    // The new container is not paused, so a pause that was not set to drop has lost its effect.
    let ended = run(steps(kind()), Tamper::None).await;
    assert!(ended.codes().contains(&("infra/fault-no-effect", Some("validator-1"))));
    assert!(dropped(&ended, "frozen").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_fault_stays_active_on_its_other_targets() {
    let kind = Disruption::Stress { cpu: 1, memory: 0 };
    let busy = fault(
        "busy",
        kind,
        &["validator-0", "validator-1"],
        FaultDuration::UntilHealed,
    );
    let steps = vec![
        ("busy", drop_on_restart(busy)),
        ("gone", delete("validator-1")),
        (
            "",
            Action::Heal {
                faults: vec!["gone".into()],
            },
        ),
        ("", progress(2)),
        (
            "",
            Action::Heal {
                faults: vec!["busy".into()],
            },
        ),
        ("", recovery("busy")),
    ];
    let ended = run(kubernetes_plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("busy"), DROPPED_LIFECYCLE);
    let dropped = dropped(&ended, "busy");
    assert_eq!(dropped.len(), 1);
    assert_eq!(dropped[0].0, ["validator-1"]);
    let last = ended.records.iter().rev().find_map(|stamped| match &stamped.record {
        Record::Fault { id, state, targets, .. } if id == "busy" => Some((*state, targets.len())),
        _ => None,
    });
    assert_eq!(last, Some((FaultState::RevertVerified, 2)));
}
