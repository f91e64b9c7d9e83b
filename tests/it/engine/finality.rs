//! A proof-of-stake chain, which builds blocks with any share of the stake and finalizes them with two thirds. An epoch
//! takes 400 ms.

use super::*;

const ALL: [&str; 4] = ["validator-0", "validator-1", "validator-2", "validator-3"];

fn gasper(actions: Vec<(&str, Action)>) -> Plan {
    let mut plan = plan(actions);
    plan.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 8 };
    plan.invariants.max_finality_stall = Some(Ms::secs(5));
    plan
}

fn advances() -> Action {
    expect(Condition::Finality(Finality::Advances(1)), Window::Within(Ms::secs(3)))
}

fn stalls() -> Action {
    expect(Condition::Finality(Finality::Stalls), Window::For(Ms::secs(3)))
}

fn on(nodes: &[&str], mut action: Action) -> Action {
    if let Action::Expect(expect) = &mut action {
        expect.nodes = Some(nodes.iter().map(|&node| node.into()).collect());
    }
    action
}

fn kill(nodes: &[&str]) -> Action {
    fault("down", sample::KILL, nodes, FaultDuration::UntilHealed)
}

fn heal(id: &str) -> Action {
    Action::Heal {
        faults: vec![id.into()],
    }
}

fn recovery(of: &str) -> Action {
    expect(Condition::Recovery { of: of.into() }, Window::Within(Ms::secs(5)))
}

/// Runs the plan, and applies `change` to the chain when the network is ready.
async fn run_changed(plan: Plan, change: fn(&Memory)) -> EndedRun {
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            change(memory);
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn finality_continues_with_one_of_four_down() {
    let steps = || {
        vec![
            ("down", kill(&ALL[3..])),
            ("", advances()),
            ("", heal("down")),
            ("", recovery("down")),
        ]
    };
    let ended = run(gasper(steps()), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.finished.report.finality.as_ref().unwrap().reorgs, 0);

    let ended = run_changed(gasper(steps()), Memory::make_fragile).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/finality", Some("validator-0"))]);
}

#[tokio::test(start_paused = true)]
async fn both_halves_build_blocks_and_one_branch_is_abandoned() {
    let steps = vec![
        ("split", two_against_two("split")),
        ("", on(&ALL, progress(5))),
        ("", stalls()),
        ("", heal("split")),
        ("", recovery("split")),
    ];
    let ended = run(gasper(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let report = &ended.finished.report;
    let finality = report.finality.as_ref().unwrap();
    // The branch is longer than one request for headers.
    assert!(finality.reorgs == 2 && finality.max_reorg_depth > 30, "{finality:?}");
    assert!(report.coverage.compared > finality.max_reorg_depth, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn a_side_without_two_thirds_must_not_finalize() {
    let steps = vec![("split", two_against_two("split")), ("", stalls())];
    let ended = run_changed(gasper(steps), Memory::ignore_quorum).await;
    ended.assert_verdict(Verdict::SafetyViolated);
    let codes = ended.codes();
    assert!(
        codes.iter().any(|(code, _)| *code == "safety/grew-without-quorum"),
        "{codes:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_the_isolated_node_stops_finalizing() {
    let steps = |stalled: &[&str]| {
        let isolate = fault("alone", sample::ISOLATE, &ALL[3..], FaultDuration::UntilHealed);
        vec![("alone", isolate), ("", advances()), ("", on(stalled, stalls()))]
    };
    run(gasper(steps(&ALL[3..])), Tamper::None)
        .await
        .assert_verdict(Verdict::Passed);
    let ended = run(gasper(steps(&ALL[2..])), Tamper::None).await;
    assert_eq!(ended.codes(), [("expect/finality", Some("validator-2"))]);
}

#[tokio::test(start_paused = true)]
async fn finality_must_advance_only_while_a_quorum_is_online() {
    let steps = |nodes: &[&str]| {
        vec![
            ("down", kill(nodes)),
            ("", Action::Wait(Ms::secs(8))),
            ("", heal("down")),
        ]
    };
    run(gasper(steps(&ALL[2..])), Tamper::None)
        .await
        .assert_verdict(Verdict::Passed);
    let ended = run_changed(gasper(steps(&ALL[3..])), Memory::make_fragile).await;
    assert_eq!(ended.codes(), [("liveness/finality", None)]);
}

#[tokio::test(start_paused = true)]
async fn blocks_must_continue_without_a_quorum() {
    let steps = vec![("down", kill(&ALL[2..])), ("", Action::Wait(Ms::secs(8)))];
    let ended = run_changed(gasper(steps), |memory| memory.force_progress(false)).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    // Half of the stake has twice `max_stall`.
    let first = &ended.finished.report.findings[0];
    assert_eq!(first.expected, "the quorum height grows within 6s", "{first:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_following_is_named() {
    let plan = gasper(vec![("", Action::Wait(Ms::secs(4)))]);
    let ended = run_changed(plan, |memory| {
        memory.add_defect(&"validator-1".into(), NodeDefect::Stalls)
    })
    .await;
    assert_eq!(ended.codes()[0], ("liveness/lag", Some("validator-1")));
}

#[tokio::test(start_paused = true)]
async fn a_fork_among_the_last_blocks_is_found_while_settling() {
    let plan = gasper(vec![("", progress(10))]);
    let ended = run_changed(plan, |memory| {
        memory.add_defect(&"validator-1".into(), NodeDefect::Hashes(10))
    })
    .await;
    ended.assert_verdict(Verdict::SafetyViolated);
    assert_eq!(ended.codes(), [("safety/fork", Some("validator-1"))]);
}
