//! Faults are looked at while they are on: an effect that somebody else takes away is infrastructure, and never held against the chain. And what nodes
//! suffer is what the set of faults says, in whatever order they come and go.

use trialnet_engine::backend::Deployer as _;

use super::*;

fn isolate(id: &str, node: &str, lasts: Lasts) -> Action {
    fault(id, FaultKind::Isolate, &[node], lasts)
}

fn heal(id: &str) -> Action {
    Action::Heal {
        faults: vec![id.to_owned()],
    }
}

fn halt(of: &str) -> Action {
    expect(What::Halt { of: of.to_owned() }, Window::For(Ms(2000)))
}

/// Runs a plan; as soon as a fault is verified, `then` happens behind the keeper's back.
async fn run_then(plan: Plan, then: impl Fn(&Memory) + Send + Sync) -> Ended {
    run_with(plan, Tamper::None, |memory, _, event| {
        let verified =
            |record: &Record| matches!(record, Record::Fault { state, .. } if *state == FaultState::Verified);
        if matches!(event, Event::Record(stamped) if verified(&stamped.record)) {
            then(memory);
        }
    })
    .await
}

fn details(ended: &Ended, fault: &str, wanted: FaultState) -> Vec<String> {
    let detail = |stamped: &Stamped| match &stamped.record {
        Record::Fault { id, state, detail, .. } if id == fault && *state == wanted => Some(detail.clone()),
        _ => None,
    };
    ended.records.iter().filter_map(detail).collect()
}

#[tokio::test(start_paused = true)]
async fn growth_under_a_cut_that_somebody_else_opened_is_infrastructure() {
    let steps = || vec![("split", two_against_two("split")), ("", halt("split"))];
    let ended = run_then(plan(steps()), Memory::open_links).await;
    ended.verdict(Verdict::Infrastructure);
    let codes = ended.codes();
    assert!(codes.contains(&("infra/fault-no-effect", None)), "{codes:?}");
    // Whichever node is seen first.
    let grew = codes.iter().any(|(code, _)| *code == "safety/grew-without-quorum");
    assert!(grew, "{codes:?}");
    // The cut holds, and the chain goes on all the same.
    let ended = run_then(plan(steps()), Memory::make_reckless).await;
    ended.verdict(Verdict::SafetyViolated);
    assert_eq!(ended.codes().len(), 1, "{:?}", ended.codes());
}

#[tokio::test(start_paused = true)]
async fn a_timed_fault_that_vanishes_before_its_end_is_found() {
    for back in [true, false] {
        let kill = fault("victim", FaultKind::Kill, &["validator-1"], Lasts::For(Ms(3500)));
        let steps = vec![("victim", kill), ("", progress(2)), ("", recovery("victim"))];
        let ended = run_then(plan(steps), |memory| {
            let ops = memory.ops();
            if back {
                tokio::spawn(async move { ops.start("validator-1").await.unwrap() });
            }
        })
        .await;
        if !back {
            ended.verdict(Verdict::Passed);
            continue;
        }
        ended.verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes()[0], ("infra/fault-no-effect", Some("validator-1")));
        let said = details(&ended, "victim", FaultState::NoEffect);
        assert!(said[0].starts_with("its effect vanished before its end"), "{said:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_fault_without_an_end_is_looked_at_all_the_time() {
    let steps = vec![
        ("alone", isolate("alone", "validator-3", Lasts::UntilHealed)),
        ("", Action::Wait(Ms::secs(25))),
    ];
    let ended = run_then(plan(steps), Memory::open_links).await;
    ended.verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/fault-no-effect", Some("validator-3"))));
    assert!(
        ended.finished.report.timings["run"] < 20_000,
        "{:?}",
        ended.finished.report.timings
    );
}

#[tokio::test(start_paused = true)]
async fn what_strikes_more_than_it_names_is_found_with_node_and_height() {
    let slow = |latency| {
        let kind = FaultKind::Delay {
            links: vec![("validator-0".to_owned(), "validator-1".to_owned())],
            latency: Ms(latency),
            jitter: Ms(0),
            each: Vec::new(),
        };
        fault("f", kind, &["validator-0", "validator-1"], Lasts::UntilHealed)
    };
    let cut = || isolate("f", "validator-3", Lasts::UntilHealed);
    for (step, tamper, besides) in [
        (
            cut(),
            Tamper::CutMore,
            ["validator-0", "validator-1", "validator-2"].as_slice(),
        ),
        (slow(100), Tamper::DelayMore, &["validator-0", "validator-1"]),
        (slow(100), Tamper::DelayOthers, &["validator-2", "validator-3"]),
    ] {
        let ended = run(plan(vec![("", progress(2)), ("f", step.clone())]), tamper).await;
        ended.verdict(Verdict::Infrastructure);
        let mut findings = ended.finished.report.findings.iter();
        let finding = findings.find(|finding| finding.code == "infra/fault-stronger");
        let finding = finding.unwrap_or_else(|| panic!("{tamper:?}: {:?}", ended.codes()));
        assert!(
            besides.contains(&finding.node.as_deref().unwrap()),
            "{tamper:?}: {finding:?}"
        );
        assert!(finding.height.is_some_and(|height| height > 0), "{finding:?}");
        run(plan(vec![("f", step), ("", progress(2))]), Tamper::None)
            .await
            .verdict(Verdict::Passed);
    }
}

/// Whichever of the two came first.
#[tokio::test(start_paused = true)]
async fn a_kill_that_ends_leaves_a_pause_on() {
    let both = || {
        [("frozen", FaultKind::Pause), ("victim", FaultKind::Kill)]
            .map(|(id, kind)| (id, fault(id, kind, &["validator-1"], Lasts::UntilHealed)))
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
        ended.verdict(Verdict::Passed);
        for id in ["victim", "frozen"] {
            assert_eq!(ended.states(id), WHOLE_LIFE, "{id}");
        }
        let said = details(&ended, "victim", FaultState::RevertVerified);
        assert!(said[0].contains("halted, RPC silent"), "{said:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_halt_of_all_nodes_is_seen() {
    let all = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let steps = vec![
        ("night", fault("night", FaultKind::Kill, &all, Lasts::UntilHealed)),
        ("", halt("night")),
        ("", heal("night")),
        ("", recovery("night")),
    ];
    run(plan(steps), Tamper::None).await.verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn restarts_of_a_rehearsal_keep_to_its_budget() {
    let restart = |id: &str, node: &str| {
        let Action::Fault(fault) = fault(id, FaultKind::Restart, &[node], Lasts::Itself) else {
            unreachable!("it is a fault")
        };
        Timed { at: Ms(100), fault }
    };
    let mut plan = plan(vec![("", progress(2))]);
    plan.chaos = Some(Chaos {
        schedule: vec![restart("chaos-1", "validator-1"), restart("chaos-2", "validator-2")],
        recovery: Ms::secs(5),
        halts: false,
        most: None,
        margin: Ms(0),
    });
    let ended = run(plan, Tamper::None).await;
    ended.verdict(Verdict::Passed);
    assert_eq!(ended.states("chaos-1"), WHOLE_LIFE);
    assert_eq!(ended.states("chaos-2"), [FaultState::Skipped]);
}

#[tokio::test(start_paused = true)]
async fn a_drawn_fault_whose_targets_nobody_can_see_is_infrastructure() {
    // What tells that they have their effect is what was there before.
    for (kind, lasts, backend) in [
        (FaultKind::Restart, Lasts::Itself, BackendKind::Memory),
        (FaultKind::Kill, Lasts::Platform, BackendKind::Kubernetes),
    ] {
        let Action::Fault(fault) = fault("chaos-1", kind, &["validator-1"], lasts) else {
            unreachable!("it is a fault")
        };
        let mut plan = plan(vec![("", progress(2))]);
        plan.backend = backend;
        plan.chaos = Some(Chaos {
            schedule: vec![Timed { at: Ms(100), fault }],
            recovery: Ms::secs(5),
            halts: false,
            most: None,
            margin: Ms(0),
        });
        let ended = run_with(plan, Tamper::None, |memory, _, event| {
            if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
                memory.tamper(Tamper::ShowNothing);
            }
        })
        .await;
        ended.verdict(Verdict::Infrastructure);
        assert_eq!(ended.codes(), [("infra/fault-failed", None)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_teardown_that_fails_is_an_internal_error_and_leaves_nothing() {
    let ended = run(plan(vec![("", progress(1))]), Tamper::PanicAtEnd).await;
    ended.verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/internal", None)]);
    assert_eq!(trialnet_cli::exit::of(&ended.finished.report), 1);
}
