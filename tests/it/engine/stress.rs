//! Tests of the CPU, memory and disk stressors.

use futures::FutureExt;

use super::*;

fn stress(id: &str, cpu: u32, memory: u64, targets: &[&str]) -> Action {
    fault(
        id,
        Disruption::Stress { cpu, memory },
        targets,
        FaultDuration::UntilHealed,
    )
}

fn heal(id: &str) -> Action {
    Action::Heal {
        faults: vec![id.into()],
    }
}

#[tokio::test(start_paused = true)]
async fn stressors_combine_and_are_reverted_independently() {
    let steps = vec![
        ("busy", stress("busy", 2, 0, &["validator-0"])),
        ("full", stress("full", 1, 64 << 20, &["validator-0", "validator-1"])),
        ("", heal("busy")),
        ("", progress(3)),
        ("", heal("full")),
        (
            "",
            expect(Condition::Recovery { of: "full".into() }, Window::Within(Ms::secs(10))),
        ),
    ];
    let left = Mutex::new(Vec::new());
    let ended = run_with(plan(steps), Tamper::None, |memory, _, event| {
        if let Event::Record(TimedRecord {
            record: Record::Fault { id, state, .. },
            ..
        }) = event
            && *state == FaultState::Reverted
        {
            let ops = memory.ops();
            let on = |fault: &str| {
                let observed = ops
                    .stressors()
                    .unwrap()
                    .probe_stress(&"validator-0".into(), &fault.into())
                    .now_or_never()
                    .unwrap();
                observed.unwrap()[0].observed.is_some()
            };
            left.lock().unwrap().push((id.clone(), on("busy"), on("full")));
        }
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["busy", "full"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
    let left = left.into_inner().unwrap();
    let (busy, full) = (StepId::from("busy"), StepId::from("full"));
    assert_eq!(left, [(busy, false, true), (full, false, false)]);
    let details = ended.verified_details();
    assert_eq!(details[0], "2 threads used 2.0 CPUs in node of validator-0");
    assert!(
        details[1].starts_with("1 thread used 1.0 CPUs and 64 MiB allocated"),
        "{details:?}"
    );
    assert!(details[1].contains("in node of validator-1"), "{details:?}");
}

#[tokio::test(start_paused = true)]
async fn ineffective_stress_is_an_infra_error() {
    let ended = run(
        plan(vec![
            ("busy", stress("busy", 2, 0, &["validator-0"])),
            ("", progress(3)),
        ]),
        Tamper::StressNothing,
    )
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn memory_verification_waits_while_the_allocation_grows() {
    // This takes more than 300 probes; the normal verification timeout allows 250.
    let requested = 20 << 20;
    let up_to = |most| {
        let steps = vec![
            ("full", stress("full", 0, requested, &["validator-0"])),
            ("", heal("full")),
        ];
        run(plan(steps), Tamper::StressSlowly(most))
    };
    let (slow, stuck) = tokio::join!(up_to(requested), up_to(3 << 20));
    slow.assert_verdict(Verdict::Passed);
    assert_eq!(slow.states("full"), FULL_LIFECYCLE);
    stuck.assert_verdict(Verdict::Infrastructure);
    assert_eq!(stuck.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn a_stressor_that_exits_early_is_an_infra_error() {
    let steps = vec![
        ("busy", stress("busy", 2, 0, &["validator-0"])),
        ("", progress(3)),
        ("", heal("busy")),
    ];
    let ended = run_with(plan(steps), Tamper::None, |memory, _, event| {
        if let Event::Record(TimedRecord {
            record: Record::Fault { state, .. },
            ..
        }) = event
            && *state == FaultState::Verified
        {
            let none = BTreeMap::new();
            let ops = memory.ops();
            ops.stressors()
                .unwrap()
                .set_stressors(&"validator-0".into(), &none)
                .now_or_never()
                .unwrap()
                .unwrap();
        }
    })
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn a_stressor_that_cannot_be_stopped_is_an_infra_error() {
    let steps = vec![("busy", stress("busy", 2, 0, &["validator-0"])), ("", heal("busy"))];
    let ended = run(plan(steps), Tamper::StressForEver).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/revert-failed");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_exits_on_a_full_volume_restarts_on_revert() {
    let full = |nodes: &[&str]| {
        let fill = Fill {
            percent: 100,
            size: 64 << 20,
        };
        fault("full", sample::disk_fill(fill), nodes, FaultDuration::UntilHealed)
    };
    let recovery = expect(Condition::Recovery { of: "full".into() }, Window::Within(Ms::secs(10)));
    let steps = vec![
        ("full", full(&["validator-0"])),
        ("", progress(3)),
        ("", heal("full")),
        ("", recovery),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("full"), FULL_LIFECYCLE);
    assert_eq!(
        ended.verified_details()[0],
        "the volume is 100 % full in node of validator-0"
    );
    let exited = |stamped: &TimedRecord| match &stamped.record {
        Record::Node { node, event } => {
            matches!(event, NodeEvent::Exited { requested: false, .. }).then(|| node.clone())
        }
        _ => None,
    };
    let gone: BTreeSet<_> = ended.records.iter().filter_map(exited).collect();
    assert_eq!(
        gone,
        BTreeSet::from(["validator-0".into()]),
        "the exit was not requested"
    );
}
