//! Upgrades on the double: batches and gates, and each way in which one fails.

use trialnet_judge::Judge;
use trialnet_model::record::UpgradeState;
use trialnet_model::upgrade::{Batch, Gate, KeyMove, OnFailure, Strategy, Upgrade};
use trialnet_testkit::Flaw;

use super::*;

const NEW: &str = "0.2.0";

fn upgrade(batches: &[&[usize]], on_failure: OnFailure) -> Action {
    let fault = |id: String, nodes: &[usize]| Fault {
        id,
        kind: FaultKind::Upgrade,
        targets: Targets::Nodes(nodes.iter().map(|node| format!("validator-{node}")).collect()),
        lasts: Lasts::Itself,
        component: None,
        wipe: false,
        on_restart: trialnet_model::OnRestart::default(),
    };
    let batch = |(at, nodes): (usize, &&[usize])| Batch {
        forth: fault(format!("roll.{}", at + 1), nodes),
        back: fault(format!("roll.back.{}", at + 1), nodes),
    };
    Action::Upgrade(Upgrade {
        id: "roll".to_owned(),
        to: NEW.to_owned(),
        settings: trialnet_model::upgrade::Settings::default(),
        undoes: None,
        keys: None,
        halt: None,
        proposal: None,
        strategy: Strategy::Rolling,
        batches: batches.iter().enumerate().map(batch).collect(),
        pause: Ms(20),
        gate: Gate {
            grow: 2,
            within: Ms::secs(2),
        },
        on_failure,
        expect_version: NEW.to_owned(),
        max_unavailable: None,
    })
}

/// A plan that upgrades, goes on whatever becomes of that, and grows.
pub(super) fn plan_of(batches: &[&[usize]], on_failure: OnFailure) -> Plan {
    let mut plan = plan(vec![("roll", upgrade(batches, on_failure)), ("", progress(5))]);
    plan.steps[0].go_on = true;
    for name in ["0.1.0", NEW] {
        let version = Version {
            reports: Some(name.to_owned()),
            ..Version::default()
        };
        plan.versions.insert(name.to_owned(), version);
    }
    plan
}

/// Runs a plan with something that is wrong once the network is ready.
async fn run_wrong(plan: Plan, wrong: impl Fn(&Memory) + Send + Sync) -> Ended {
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            wrong(memory);
        }
    })
    .await
}

/// Of each node that was moved: where to, whether that was back, and whether it passed its gate.
fn moves(ended: &Ended) -> Vec<(&str, &str, bool, bool)> {
    let nodes = ended.finished.report.upgrades.iter().flat_map(|upgrade| &upgrade.nodes);
    nodes
        .map(|one| (one.node.as_str(), one.to.as_str(), one.back, one.gated_ms.is_some()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn one_after_the_other() {
    let ended = run_wrong(plan_of(&[&[0], &[1], &[2], &[3]], OnFailure::Stop), |_| {}).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::Passed, "{:?}", report.findings);
    let all: Vec<_> = (0..4).map(|node| format!("validator-{node}")).collect();
    let wanted: Vec<_> = all.iter().map(|node| (node.as_str(), NEW, false, true)).collect();
    assert_eq!(moves(&ended), wanted);
    for node in &all {
        assert_eq!(ended.memory.version(node).as_deref(), Some(NEW));
        assert_eq!(report.versions[node], NEW);
    }
    // Each batch begins when the one before has passed its gate.
    let nodes = &report.upgrades[0].nodes;
    assert!(
        nodes.windows(2).all(|two| two[0].gated_ms <= Some(two[1].begun_ms)),
        "{nodes:?}"
    );
    assert_eq!(report.mixed.len(), 1, "{:?}", report.mixed);
    assert_eq!(report.mixed[0].versions, ["0.1.0", NEW]);
    assert!(report.mixed[0].to_ms > Some(report.mixed[0].from_ms));
    assert_eq!(report.steps[0].seen, "4 of 4 nodes moved to 0.2.0");
    // What a node runs is what the backend started, not what was asked.
    let started = |stamped: &Stamped| match &stamped.record {
        Record::Node {
            event: NodeEvent::Started {
                version, generation, ..
            },
            ..
        } if *generation > 1 => Some(version.clone()),
        _ => None,
    };
    assert_eq!(ended.records.iter().filter_map(started).collect::<Vec<_>>(), [NEW; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_halts_the_chain_is_one_moment() {
    let ended = run_wrong(plan_of(&[&[0, 1, 2, 3]], OnFailure::Stop), |_| {}).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::Passed, "{:?}", report.findings);
    assert!(
        report.mixed.iter().all(|mixed| mixed.to_ms.is_some()),
        "{:?}",
        report.mixed
    );
}

#[tokio::test(start_paused = true)]
async fn a_program_that_ends_at_its_start_goes_back() {
    for on_failure in [OnFailure::Rollback, OnFailure::Restore] {
        let plan = plan_of(&[&[0], &[1], &[2], &[3]], on_failure);
        let ended = run_wrong(plan, |memory| memory.flaw(None, NEW, Flaw::Dies)).await;
        let report = &ended.finished.report;
        assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
        assert_eq!(report.findings.len(), 1, "{:?}", report.findings);
        let finding = &report.findings[0];
        assert_eq!((finding.code.as_str(), finding.step), ("upgrade/exited", Some(0)));
        assert_eq!(finding.node.as_deref(), Some("validator-0"));
        assert!(finding.seen.contains("exited with code 1"), "{finding:?}");
        assert_eq!(
            moves(&ended),
            [("validator-0", NEW, false, false), ("validator-0", "0.1.0", true, true)]
        );
        assert_eq!(ended.memory.version("validator-0").as_deref(), Some("0.1.0"));
        let (after, steps) = (&report.steps[1].state, &report.steps);
        assert_eq!(*after, StepEnd::Ok, "the network goes on: {steps:?}");
        let older = |record: &Stamped| matches!(&record.record, Record::Node { node, event: NodeEvent::Wiped } if node == "validator-0");
        let restored = ended.records.iter().filter(|record| older(record)).count();
        assert_eq!(restored, usize::from(on_failure == OnFailure::Restore));
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_moved_goes_back_in_reverse() {
    let mut plan = plan_of(&[&[2], &[1], &[0]], OnFailure::Rollback);
    // The third node of the step is of a version of its own, and cannot be anything else.
    plan.network.nodes[0].version = "0.1.1".to_owned();
    plan.versions.insert("0.1.1".to_owned(), Version::default());
    let ended = run_wrong(plan, |memory| memory.flaw(Some("validator-0"), NEW, Flaw::Silent)).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
    assert_eq!(report.findings[0].code, "upgrade/silent", "{:?}", report.findings);
    let back: Vec<_> = moves(&ended).into_iter().filter(|(_, _, back, _)| *back).collect();
    assert_eq!(
        back,
        [
            ("validator-0", "0.1.1", true, true),
            ("validator-1", "0.1.0", true, true),
            ("validator-2", "0.1.0", true, true),
        ]
    );
}

/// The others have never moved, and the chain needs them while the first is down.
#[tokio::test(start_paused = true)]
async fn a_rollback_step_takes_back_only_what_is_still_on() {
    for on_failure in [OnFailure::Stop, OnFailure::Rollback] {
        let mut plan = plan_of(&[&[0], &[1], &[2], &[3]], on_failure);
        let Action::Upgrade(mut undo) = upgrade(&[&[3], &[2], &[1], &[0]], OnFailure::Stop) else {
            unreachable!()
        };
        for fault in undo
            .batches
            .iter_mut()
            .flat_map(|batch| [&mut batch.forth, &mut batch.back])
        {
            fault.id = fault.id.replace("roll", "undo");
        }
        (undo.id, undo.undoes) = ("undo".to_owned(), Some("roll".to_owned()));
        (undo.to, undo.expect_version) = ("0.1.0".to_owned(), "0.1.0".to_owned());
        plan.steps[1].action = Action::Upgrade(undo);
        let ended = run_wrong(plan, |memory| memory.flaw(None, NEW, Flaw::Dies)).await;
        assert_eq!(ended.codes(), [("upgrade/exited", Some("validator-0"))]);
        let back = ("validator-0", "0.1.0", on_failure == OnFailure::Rollback, true);
        assert_eq!(moves(&ended), [("validator-0", NEW, false, false), back]);
        assert_eq!(ended.finished.report.steps[1].state, StepEnd::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stands_still_does_not_pass_its_gate() {
    let mut plan = plan_of(&[&[0], &[1]], OnFailure::Stop);
    plan.steps[0].go_on = false;
    let ended = run_wrong(plan, |memory| memory.flaw(None, NEW, Flaw::Stands)).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
    let finding = &report.findings[0];
    assert_eq!(finding.code, "upgrade/gate", "{finding:?}");
    assert_eq!(finding.node.as_deref(), Some("validator-0"));
    assert_eq!(moves(&ended).len(), 1, "nobody else is touched");
    assert_eq!(ended.memory.version("validator-1").as_deref(), Some("0.1.0"));
    assert_eq!(report.steps[1].state, StepEnd::NotReached);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_what_it_was_is_found_by_what_it_says() {
    let plan = plan_of(&[&[0], &[1]], OnFailure::Stop);
    let ended = run_wrong(plan, |memory| memory.tamper(Tamper::ReplaceNothing)).await;
    let report = &ended.finished.report;
    let finding = &report.findings[0];
    assert_eq!(finding.code, "upgrade/version", "{finding:?}");
    assert!(finding.seen.contains("it calls itself 0.1.0"), "{finding:?}");
}

#[tokio::test(start_paused = true)]
async fn the_way_back_may_fail_too() {
    let mut plan = plan_of(&[&[0], &[1]], OnFailure::Rollback);
    plan.steps.pop();
    let ended = run_wrong(plan, |memory| {
        memory.flaw(None, NEW, Flaw::Stands);
        memory.flaw(None, "0.1.0", Flaw::Dies);
    })
    .await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
    let codes: Vec<&str> = report.findings.iter().map(|finding| finding.code.as_str()).collect();
    assert_eq!(
        codes,
        ["upgrade/gate", "upgrade/rollback-failed"],
        "{:?}",
        report.findings
    );
    let failed = |stamped: &&Stamped| matches!(&stamped.record, Record::Upgrade { back: true, state: UpgradeState::Failed { code, .. }, .. } if code == "upgrade/rollback-failed");
    assert_eq!(ended.records.iter().filter(failed).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_records_give_the_same_verdict_again() {
    let plan = plan_of(&[&[0], &[1]], OnFailure::Rollback);
    let ended = run_wrong(plan, |memory| memory.flaw(None, NEW, Flaw::Dies)).await;
    ended.verdict(Verdict::ExpectationFailed);
    ended.judged_again();
}

/// What happens to a node after its gate is no matter of the upgrade any more.
async fn run_and_after(plan: Plan, wrong: impl Fn(&Memory) + Send + Sync) -> Ended {
    run_with(plan, Tamper::None, |memory, _, event| {
        let gated = |record: &Record| {
            matches!(record, Record::Upgrade { state: UpgradeState::Gated { .. }, node, .. } if node == "validator-0")
        };
        if matches!(event, Event::Record(stamped) if gated(&stamped.record)) {
            wrong(memory);
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_node_that_ends_after_its_gate_is_found_for_itself() {
    let mut plan = plan_of(&[&[0]], OnFailure::Rollback);
    plan.limits.settle = Ms::secs(1);
    let ended = run_and_after(plan, |memory| memory.die("validator-0", 3)).await;
    ended.verdict(Verdict::LivenessFailed);
    let finding = &ended.finished.report.findings[0];
    assert_eq!(
        (finding.code.as_str(), finding.step),
        ("liveness/exit", None),
        "{finding:?}"
    );
    assert_eq!(ended.finished.report.steps[0].state, StepEnd::Ok);
    assert_eq!(
        ended.memory.version("validator-0").as_deref(),
        Some(NEW),
        "nothing goes back"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stands_still_after_its_gate_is_found_for_itself() {
    let mut plan = plan_of(&[&[0]], OnFailure::Rollback);
    plan.limits.settle = Ms::secs(1);
    // What does not change is recorded once a second, and three times have to be behind.
    plan.steps[1].action = progress(120);
    let ended = run_and_after(plan, |memory| memory.flaw(None, NEW, Flaw::Stands)).await;
    ended.verdict(Verdict::LivenessFailed);
    let finding = &ended.finished.report.findings[0];
    assert_eq!(finding.code, "liveness/lag", "{finding:?}");
    assert_eq!(finding.node.as_deref(), Some("validator-0"));
}

/// The same with nodes that have to end by themselves.
fn at_height(height: u64) -> Plan {
    let mut plan = plan_of(&[&[0, 1, 2, 3]], OnFailure::Stop);
    if let Action::Upgrade(upgrade) = &mut plan.steps[0].action {
        upgrade.halt = Some(height);
    }
    plan
}

#[tokio::test(start_paused = true)]
async fn who_does_not_end_at_its_height_is_found() {
    let mut plan = at_height(10);
    plan.limits.start = Ms::secs(1);
    plan.steps[0].go_on = false;
    let ended = run_wrong(plan, |_| {}).await;
    ended.verdict(Verdict::ExpectationFailed);
    let codes = ended.codes();
    assert!(
        codes.len() == 4
            && codes
                .iter()
                .all(|(code, node)| *code == "upgrade/halt" && node.is_some()),
        "{codes:?}"
    );
    assert_eq!(ended.memory.version("validator-0").as_deref(), Some("0.1.0"));
}

#[tokio::test(start_paused = true)]
async fn nodes_may_end_at_their_height_before_the_step_begins() {
    let mut plan = at_height(200);
    plan.invariants.max_lag = 200;
    plan.steps[0].when = Some(When::After(Ms::secs(1)));
    let ended = run_with(plan, Tamper::None, |memory, _, event| {
        if let Event::Record(Stamped {
            record: Record::Sample(sample),
            ..
        }) = event
            && sample.height >= 10
            && memory.version("validator-0").as_deref() == Some("0.1.0")
        {
            (0..4).for_each(|node| memory.die(&format!("validator-{node}"), 0));
        }
    })
    .await;
    ended.verdict(Verdict::Passed);
    assert_eq!(ended.memory.version("validator-3").as_deref(), Some(NEW));
}

/// A full node takes the place of a validator: both come back, in this order, with what the other's key has signed.
fn key_moves(chain: ChainKind) -> Plan {
    let mut plan = plan_of(&[&[0, 3]], OnFailure::Stop);
    plan.network.chain = chain;
    plan.network.nodes[3].power = 0;
    for version in plan.versions.values_mut() {
        version.binary = Some("cometbft".to_owned());
    }
    if let Action::Upgrade(upgrade) = &mut plan.steps[0].action {
        upgrade.to = "0.1.0".to_owned();
        upgrade.expect_version = "0.1.0".to_owned();
        upgrade.keys = Some(KeyMove {
            from: "validator-0".to_owned(),
            to: "validator-3".to_owned(),
            power: 10,
        });
    }
    plan
}

/// Where what a key has signed stands in a file of its own.
const KEYS_MOVE: [ChainKind; 2] = [ChainKind::Cometbft, ChainKind::CosmosSdk];

/// The nodes that were started again, in their order.
fn restarted(ended: &Ended) -> Vec<&str> {
    let started = |stamped: &'_ Stamped| match &stamped.record {
        Record::Node {
            node,
            event: NodeEvent::Started { generation, .. },
        } if *generation > 1 => Some(node.clone()),
        _ => None,
    };
    let names = ["validator-0", "validator-3"];
    let started = ended.records.iter().filter_map(started);
    started
        .filter_map(|node| names.into_iter().find(|name| *name == node))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_key_moves_with_what_it_has_signed() {
    for chain in KEYS_MOVE {
        let ended = run_wrong(key_moves(chain), |_| {}).await;
        let report = &ended.finished.report;
        assert_eq!(report.verdict, Verdict::Passed, "{chain:?}: {:?}", report.findings);
        assert_eq!(
            report.steps[0].seen,
            "validator-3 validates with the key of validator-0"
        );
        let signed = |node| ended.memory.signed(node).unwrap();
        assert_eq!(
            (signed("validator-0"), signed("validator-3")),
            ("validator-0".into(), "validator-0".into())
        );
        assert_eq!(restarted(&ended), ["validator-0", "validator-3"]);
    }
}

/// The observer names a key by whose it was at first, before and after.
#[tokio::test(start_paused = true)]
async fn a_key_that_has_moved_counts_for_who_has_it() {
    let ended = run_wrong(key_moves(ChainKind::Cometbft), |_| {}).await;
    let set = |nodes: [&str; 3]| BTreeMap::from(nodes.map(|node| (node.to_owned(), 10)));
    let told = |after: &Stamped, height| Stamped {
        record: Record::Validators {
            node: "validator-1".to_owned(),
            sent: after.at,
            height,
            powers: set(["validator-0", "validator-1", "validator-2"]),
        },
        ..after.clone()
    };
    let mut judge = Judge::new(&ended.memory.plan());
    let now = set(["validator-3", "validator-1", "validator-2"]);
    for stamped in &ended.records {
        judge.feed(stamped);
        if stamped.record == Record::Ready {
            judge.feed(&told(stamped, 1));
            assert_ne!(judge.validators_of("validator-1"), Some((1, &now)));
        }
        if matches!(&stamped.record, Record::Upgrade { node, state: UpgradeState::Gated { .. }, .. } if node == "validator-3")
        {
            assert_eq!(judge.validators_of("validator-1"), Some((1, &now)));
            assert_eq!(judge.power_in_force("validator-3", 10), Some(1));
            judge.feed(&told(stamped, 9));
        }
    }
    assert_eq!(judge.validators_of("validator-1"), Some((9, &now)));
    assert_eq!(judge.power_in_force("validator-0", 0), Some(9));
}

/// Whoever had the key has run again since it was stopped, so that it may have signed more.
#[tokio::test(start_paused = true)]
async fn a_key_that_was_used_meanwhile_does_not_start_elsewhere() {
    for chain in KEYS_MOVE {
        let ended = run_with(key_moves(chain), Tamper::StartMore, |_, _, _| {}).await;
        let report = &ended.finished.report;
        assert_eq!(
            report.verdict,
            Verdict::Infrastructure,
            "{chain:?}: {:?}",
            report.findings
        );
        let found = report.findings.iter().any(|one| one.code == "infra/key-not-moved");
        assert!(found, "{chain:?}: {:?}", report.findings);
        assert_eq!(restarted(&ended), ["validator-0"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_node_is_asked_for_a_transaction_anew() {
    let tx = trialnet_model::Tx {
        id: "t".to_owned(),
        body: trialnet_model::TxBody::Raw("a=b".to_owned()),
        node: "validator-0".to_owned(),
    };
    let there = || expect(What::Tx { of: "t".to_owned() }, Window::Within(Ms::secs(10)));
    let roll = upgrade(&[&[1]], OnFailure::Stop);
    let mut plan = plan(vec![
        ("t", Action::Tx(tx)),
        ("", there()),
        ("roll", roll),
        ("", there()),
    ]);
    plan.versions = plan_of(&[&[1]], OnFailure::Stop).versions;
    let answers = std::sync::Mutex::new(0);
    let ended = run_with(plan, Tamper::None, |_, _, event| {
        if let Event::Record(stamped) = event
            && let Record::Tx { event, .. } = &stamped.record
            && matches!(event, trialnet_model::record::TxEvent::Committed { node, .. } if node == "validator-1")
        {
            *answers.lock().unwrap() += 1;
        }
    });
    ended.await.verdict(Verdict::Passed);
    assert!(*answers.lock().unwrap() >= 2);
}
