//! The closing audit tells data that is absent from data that is lost.

use trialnet_model::record::StepState;
use trialnet_testkit::{Degradation, Request};

use super::toy::Toy;
use super::*;

const ALL: &[usize] = &[0, 1, 2, 3];

/// When nodes get a defect.
#[derive(Clone, Copy, Debug)]
enum From {
    Start,
    /// The start of the step with this index.
    Step(usize),
    Audit,
}

/// Runs a plan in which the nodes with these indices get these defects.
async fn run_with_defects(plan: Plan, defects: &[(From, &[usize], NodeDefect)]) -> EndedRun {
    let is_checked = plan.checked_loads().next().is_some();
    let chain = if is_checked {
        &Toy
    } else {
        trialnet_chains::chain_by_name("devnode")
    };
    let run = run_with_chain(chain, plan, Tamper::None, |memory, _, event| {
        let Event::Record(TimedRecord { record, .. }) = event else {
            return;
        };
        for &(from, nodes, defect) in defects {
            let trigger = match from {
                From::Start => Record::Phase(Phase::Starting),
                From::Step(step) => Record::Step {
                    step,
                    state: StepState::Began,
                },
                From::Audit => Record::Phase(Phase::Auditing),
            };
            for node in nodes.iter().filter(|_| *record == trigger) {
                memory.add_defect(&format!("validator-{node}").into(), defect);
            }
        }
    });
    Box::pin(run).await
}

fn wait(seconds: u64) -> (&'static str, Action) {
    ("", Action::Wait(Ms::secs(seconds)))
}

fn load(checked: bool) -> (&'static str, Action) {
    let load = Load {
        checked,
        generation: None,
        service: None,
        id: "l".into(),
        rate: 20.0,
        ramp: Vec::new(),
        duration: Some(Ms::secs(2)),
        size: 64,
        call: None,
        nodes: (0..4).map(|index| format!("validator-{index}").into()).collect(),
    };
    ("l", Action::Load(load))
}

fn extent<'a>(ended: &'a EndedRun, name: &str) -> &'a str {
    let mut checks = ended.finished.report.checks.iter();
    &checks.find(|check| check.name == name).unwrap().extent
}

#[tokio::test(start_paused = true)]
async fn heights_without_a_block_pass_and_hide_no_transactions() {
    let defects = [(From::Start, ALL, NodeDefect::SkipsHeights(7))];
    let ended = run_with_defects(plan(vec![load(false), wait(1)]), &defects).await;
    ended.assert_verdict(Verdict::Passed);
    assert!(extent(&ended, "fork").ends_with("without a block"));
    let report = &ended.finished.report;
    assert_eq!(report.coverage.compared, report.coverage.total);
    let observed = &report.steps[0].observed;
    assert!(observed.contains("40 were in blocks"), "{observed}");
}

#[tokio::test(start_paused = true)]
async fn a_block_that_is_missing_between_its_neighbors_does_not_pass() {
    let defects = [(From::Start, ALL, NodeDefect::LacksBlocks(7, 7))];
    let ended = run_with_defects(plan(vec![wait(1)]), &defects).await;
    ended.assert_verdict(Verdict::Inconclusive);
    assert!(ended.codes().contains(&("evidence/coverage", Some("validator-0"))));
}

#[tokio::test(start_paused = true)]
async fn only_the_absence_of_all_oldest_blocks_is_pruning() {
    for (lacked, verdict) in [
        (&[(1, 20)][..], Verdict::Passed),
        (&[(10, 20)], Verdict::SafetyViolated),
        (&[(30, u64::MAX)], Verdict::Inconclusive),
        (&[(1, u64::MAX)], Verdict::Inconclusive),
        (&[(1, 12), (16, 36)], Verdict::SafetyViolated),
    ] {
        let defect = |&(from, to): &(u64, u64)| (From::Audit, &[2][..], NodeDefect::LacksBlocks(from, to));
        let defects: Vec<_> = lacked.iter().map(defect).collect();
        let ended = run_with_defects(plan(vec![wait(2)]), &defects).await;
        assert_eq!(ended.finished.report.verdict, verdict, "{lacked:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_may_both_prune_and_skip_heights() {
    let defects = [
        (From::Start, ALL, NodeDefect::SkipsHeights(3)),
        (From::Audit, ALL, NodeDefect::LacksBlocks(1, 19)),
    ];
    let ended = run_with_defects(plan(vec![wait(2)]), &defects).await;
    ended.assert_verdict(Verdict::Passed);
    assert!(extent(&ended, "fork").ends_with("pruned 1-19)"));
}

#[tokio::test(start_paused = true)]
async fn the_audit_does_not_delay_the_polls_of_a_slow_node() {
    let mut plan = plan(vec![wait(20)]);
    (plan.network.block_time, plan.invariants.max_stall) = (Ms::secs(1), Ms::secs(10));
    (plan.timeouts.run, plan.timeouts.settle) = (Ms::secs(600), Ms::secs(30));
    let ended = run_with_defects(plan, &[(From::Audit, ALL, NodeDefect::SlowRpc(Ms(250)))]).await;
    ended.assert_verdict(Verdict::Passed);
    let audit = ended.records.iter().map(|timed| &timed.record);
    let mut audit = audit.skip_while(|record| **record != Record::Phase(Phase::Auditing));
    let end = audit.find(|record| matches!(record, Record::RpcFailure { .. } | Record::Phase(Phase::TearingDown)));
    assert_eq!(end, Some(&Record::Phase(Phase::TearingDown)));
}

#[tokio::test(start_paused = true)]
async fn a_write_may_become_readable_long_after_its_commit() {
    let late = (From::Start, ALL, NodeDefect::ExecutesLate(40));
    let ended = run_with_defects(plan(vec![load(true)]), &[late]).await;
    ended.assert_verdict(Verdict::Passed);

    let lost = (From::Audit, &[2][..], NodeDefect::LosesWrites(10));
    let ended = run_with_defects(plan(vec![load(true)]), &[late, lost]).await;
    assert_eq!(ended.codes(), [("safety/tx-lost", Some("validator-2"))]);
}

#[tokio::test(start_paused = true)]
async fn state_that_a_node_has_served_and_can_no_longer_read_is_lost() {
    for (from, how, code) in [
        (From::Audit, Degradation::Fails, "safety/history-lost"),
        (From::Start, Degradation::Fails, "evidence/not-evaluated"),
        (From::Audit, Degradation::Disconnected, "evidence/not-evaluated"),
    ] {
        let defect = (from, &[2][..], NodeDefect::Degraded(Request::ReadKey, how));
        let ended = run_with_defects(plan(vec![load(true)]), &[defect]).await;
        assert_eq!(ended.codes(), [(code, Some("validator-2"))], "{from:?} {how:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_whose_lookup_finds_corrupt_data_is_lost() {
    for (how, verdict) in [
        (Degradation::Corrupted, Verdict::SafetyViolated),
        (Degradation::Fails, Verdict::Inconclusive),
    ] {
        let defect = (From::Audit, &[2][..], NodeDefect::Degraded(Request::Tx, how));
        run_with_defects(plan(commit_tx()), &[defect])
            .await
            .assert_verdict(verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_succeeds_in_only_one_block() {
    let defect = (From::Start, ALL, NodeDefect::ListsTxsTwice);
    let ended = run_with_defects(plan(vec![load(true)]), &[defect]).await;
    assert_eq!(ended.codes(), [("safety/tx-result", None)]);
}

/// Returns a plan with a checked load whose writes are final only after 12 blocks.
fn plan_with_slow_finality() -> Plan {
    let mut plan = plan(vec![load(true)]);
    plan.network.consensus = ConsensusModel::LongestChain { depth: 12 };
    plan.invariants.disabled = plan.network.uncheckable_invariants();
    plan
}

#[tokio::test(start_paused = true)]
async fn every_accepted_write_is_followed_until_it_is_final() {
    let ended = run_with_defects(plan_with_slow_finality(), &[]).await;
    ended.assert_verdict(Verdict::Passed);
    let accepted = ended.memory.count_txs();
    let expected = format!("{accepted} acknowledged operations (requests: {accepted} accepted");
    assert!(
        extent(&ended, "workload").starts_with(&expected),
        "{}",
        extent(&ended, "workload")
    );

    let lost = (From::Audit, &[2][..], NodeDefect::LosesWrites(10));
    let ended = run_with_defects(plan_with_slow_finality(), &[lost]).await;
    assert_eq!(ended.codes(), [("safety/tx-lost", Some("validator-2"))]);
}

#[tokio::test(start_paused = true)]
async fn writes_that_cannot_be_followed_to_the_end_do_not_pass() {
    let unanswered = (From::Audit, ALL, NodeDefect::Degraded(Request::Tx, Degradation::Fails));
    let ended = run_with_defects(plan_with_slow_finality(), &[unanswered]).await;
    ended.assert_verdict(Verdict::Inconclusive);
}

/// Returns the steps that commit one transaction.
fn commit_tx() -> Vec<(&'static str, Action)> {
    let tx = Tx {
        id: "t".into(),
        body: TxBody::Raw("a=1".to_owned()),
        node: "validator-0".into(),
        fails: None,
        from: None,
    };
    let committed = expect(Condition::Tx { of: "t".into() }, Window::Within(Ms::secs(5)));
    vec![("t", Action::Tx(tx)), ("", committed)]
}

#[tokio::test(start_paused = true)]
async fn an_expired_index_is_not_a_lost_transaction() {
    let unlisted = (From::Start, ALL, NodeDefect::ListsNoTxs);
    let expiry = |nodes| (From::Start, nodes, NodeDefect::IndexExpires(20));
    for steps in [commit_tx(), vec![load(false)]] {
        for (defects, verdict) in [
            // The block still lists the transaction.
            (&[expiry(&[2][..])][..], Verdict::Passed),
            (&[unlisted, expiry(ALL)], Verdict::Passed),
            (&[unlisted, expiry(&[2])], Verdict::SafetyViolated),
        ] {
            let plan = plan([steps.clone(), vec![wait(3)]].concat());
            run_with_defects(plan, defects).await.assert_verdict(verdict);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_that_all_nodes_lose_in_a_restart_has_not_expired() {
    let nodes = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let kill = fault("k", sample::KILL, &nodes, FaultDuration::For(Ms(500)));
    let plan = plan([commit_tx(), vec![wait(3), ("k", kill), wait(9)]].concat());
    for (from, defect, verdict) in [
        (From::Step(3), NodeDefect::LosesTxs, Verdict::SafetyViolated),
        // These expire before and after the restart.
        (From::Start, NodeDefect::IndexExpires(10), Verdict::Passed),
        (From::Start, NodeDefect::IndexExpires(170), Verdict::Passed),
    ] {
        let defects = [(From::Start, ALL, NodeDefect::ListsNoTxs), (from, ALL, defect)];
        run_with_defects(plan.clone(), &defects).await.assert_verdict(verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_that_a_restart_empties_on_one_node_with_whole_blocks_may_have_expired() {
    let kill = fault("k", sample::KILL, &["validator-2"], FaultDuration::For(Ms(500)));
    let plan = plan([commit_tx(), vec![wait(3), ("k", kill), wait(9)]].concat());
    for (from, verdict) in [(From::Step(3), Verdict::Inconclusive), (From::Start, Verdict::Passed)] {
        let defects = [(from, &[2][..], NodeDefect::IndexExpires(10))];
        run_with_defects(plan.clone(), &defects).await.assert_verdict(verdict);
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_from_just_after_a_restart_does_not_show_that_the_index_was_kept() {
    let kill = fault("k", sample::KILL, &["validator-2"], FaultDuration::For(Ms(500)));
    let plan = plan([commit_tx(), vec![wait(9), ("k", kill), wait(1), load(false)]].concat());
    let blocks = 8000 / plan.network.block_time.0;
    let defects = [(From::Step(3), &[2][..], NodeDefect::IndexExpires(blocks))];
    run_with_defects(plan, &defects)
        .await
        .assert_verdict(Verdict::Inconclusive);
}
