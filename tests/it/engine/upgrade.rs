//! Tests of upgrades on the in-memory backend: batches, gates and every failure mode.

use trialnet_judge::Judge;
use trialnet_model::plan::upgrade::{Batch, Gate, KeyMove, OnFailure, Strategy, Upgrade};
use trialnet_model::record::{StepState, UpgradeState};
use trialnet_testkit::{Flaw, NodeDefect};

use super::*;

const NEW: &str = "0.2.0";

fn upgrade(batches: &[&[usize]], on_failure: OnFailure) -> Action {
    let fault = |id: String, nodes: &[usize]| {
        sample::fault(
            &id,
            sample::UPGRADE,
            Targets::Nodes(nodes.iter().map(|node| format!("validator-{node}").into()).collect()),
            FaultDuration::Immediate,
        )
    };
    let batch = |(at, nodes): (usize, &&[usize])| Batch {
        forward: fault(format!("roll.{}", at + 1), nodes),
        rollback: fault(format!("roll.back.{}", at + 1), nodes),
    };
    Action::Upgrade(Upgrade {
        id: "roll".into(),
        to: NEW.to_owned(),
        settings: trialnet_model::plan::upgrade::Settings::default(),
        undoes: None,
        keys: None,
        halt: None,
        halt_messages: Vec::new(),
        proposal: None,
        strategy: Strategy::Rolling,
        batches: batches.iter().enumerate().map(batch).collect(),
        pause: Ms(20),
        gate: Gate {
            blocks: 2,
            within: Ms::secs(2),
        },
        on_failure,
        replays: None,
        supervised: false,
        expect_version: NEW.to_owned(),
        max_unavailable: None,
        changes: None,
    })
}

/// Builds a plan that upgrades, continues even if the upgrade fails, and then expects progress.
pub(super) fn upgrade_plan(batches: &[&[usize]], on_failure: OnFailure) -> Plan {
    let mut plan = plan(vec![("roll", upgrade(batches, on_failure)), ("", progress(5))]);
    plan.steps[0].continue_on_failure = true;
    for name in ["0.1.0", NEW] {
        let version = Version {
            reported_version: Some(name.to_owned()),
            ..Version::default()
        };
        plan.versions.insert(name.to_owned(), version);
    }
    plan
}

/// Runs a plan and calls `on_ready` once the network is ready.
async fn run_with_ready_hook(plan: Plan, on_ready: impl Fn(&Memory) + Send + Sync) -> EndedRun {
    run_with(plan, Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            on_ready(memory);
        }
    })
    .await
}

/// Returns the node, target version, rollback flag and gate result of each version change.
fn version_changes(ended: &EndedRun) -> Vec<(&str, &str, bool, bool)> {
    let nodes = ended.finished.report.upgrades.iter().flat_map(|upgrade| &upgrade.nodes);
    nodes
        .map(|one| (one.node.as_str(), one.to.as_str(), one.rollback, one.gated_ms.is_some()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_rolling_upgrade_replaces_one_batch_at_a_time() {
    let ended = run_with_ready_hook(upgrade_plan(&[&[0], &[1], &[2], &[3]], OnFailure::Stop), |_| {}).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::Passed, "{:?}", report.findings);
    let all: Vec<_> = (0..4).map(|node| format!("validator-{node}")).collect();
    let expected: Vec<_> = all.iter().map(|node| (node.as_str(), NEW, false, true)).collect();
    assert_eq!(version_changes(&ended), expected);
    for node in &all {
        assert_eq!(ended.memory.version(&node.as_str().into()).as_deref(), Some(NEW));
        assert_eq!(report.versions[node.as_str()], NEW);
    }
    // Each batch starts after the previous one has passed its gate.
    let nodes = &report.upgrades[0].nodes;
    assert!(
        nodes.windows(2).all(|two| two[0].gated_ms <= Some(two[1].begun_ms)),
        "{nodes:?}"
    );
    assert_eq!(report.mixed_versions.len(), 1, "{:?}", report.mixed_versions);
    assert_eq!(report.mixed_versions[0].versions, ["0.1.0", NEW]);
    assert!(report.mixed_versions[0].to_ms > Some(report.mixed_versions[0].from_ms));
    assert_eq!(report.steps[0].observed, "4 of 4 nodes upgraded to 0.2.0");
    // Check the version that the backend actually started, not the requested one.
    let started = |stamped: &TimedRecord| match &stamped.record {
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
async fn upgrading_all_nodes_at_once_ends_the_mixed_version_period() {
    let ended = run_with_ready_hook(upgrade_plan(&[&[0, 1, 2, 3]], OnFailure::Stop), |_| {}).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::Passed, "{:?}", report.findings);
    assert!(
        report.mixed_versions.iter().all(|mixed| mixed.to_ms.is_some()),
        "{:?}",
        report.mixed_versions
    );
}

#[tokio::test(start_paused = true)]
async fn a_version_that_exits_at_startup_is_rolled_back() {
    for on_failure in [OnFailure::Rollback, OnFailure::Restore] {
        let plan = upgrade_plan(&[&[0], &[1], &[2], &[3]], on_failure);
        let ended = run_with_ready_hook(plan, |memory| memory.add_flaw(None, NEW, Flaw::Dies)).await;
        let report = &ended.finished.report;
        assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
        assert_eq!(report.findings.len(), 1, "{:?}", report.findings);
        let finding = &report.findings[0];
        assert_eq!((finding.code.as_str(), finding.step), ("upgrade/exited", Some(0)));
        assert_eq!(finding.node.as_deref(), Some("validator-0"));
        assert!(finding.observed.contains("exited with code 1"), "{finding:?}");
        assert_eq!(
            version_changes(&ended),
            [("validator-0", NEW, false, false), ("validator-0", "0.1.0", true, true)]
        );
        assert_eq!(ended.memory.version(&"validator-0".into()).as_deref(), Some("0.1.0"));
        let (after, steps) = (&report.steps[1].state, &report.steps);
        assert_eq!(*after, StepEnd::Ok, "the network must make progress: {steps:?}");
        let older = |record: &TimedRecord| matches!(&record.record, Record::Node { node, event: NodeEvent::Wiped } if node == "validator-0");
        let restored = ended.records.iter().filter(|record| older(record)).count();
        assert_eq!(restored, usize::from(on_failure == OnFailure::Restore));
    }
}

#[tokio::test(start_paused = true)]
async fn upgraded_nodes_are_rolled_back_in_reverse_order() {
    let mut plan = upgrade_plan(&[&[2], &[1], &[0]], OnFailure::Rollback);
    // The third node in the upgrade starts from a different version, and fails on the new one.
    plan.network.nodes[0].version = "0.1.1".to_owned();
    plan.versions.insert("0.1.1".to_owned(), Version::default());
    let ended = run_with_ready_hook(plan, |memory| {
        memory.add_flaw(Some("validator-0"), NEW, Flaw::Unresponsive)
    })
    .await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
    assert_eq!(report.findings[0].code, "upgrade/unreachable", "{:?}", report.findings);
    let rollback: Vec<_> = version_changes(&ended)
        .into_iter()
        .filter(|(_, _, rollback, _)| *rollback)
        .collect();
    assert_eq!(
        rollback,
        [
            ("validator-0", "0.1.1", true, true),
            ("validator-1", "0.1.0", true, true),
            ("validator-2", "0.1.0", true, true),
        ]
    );
}

/// The other nodes were never upgraded, and the chain needs them while the first is down.
#[tokio::test(start_paused = true)]
async fn a_rollback_step_affects_only_nodes_on_the_new_version() {
    for on_failure in [OnFailure::Stop, OnFailure::Rollback] {
        let mut plan = upgrade_plan(&[&[0], &[1], &[2], &[3]], on_failure);
        let Action::Upgrade(mut undo) = upgrade(&[&[3], &[2], &[1], &[0]], OnFailure::Stop) else {
            unreachable!()
        };
        for fault in undo
            .batches
            .iter_mut()
            .flat_map(|batch| [&mut batch.forward, &mut batch.rollback])
        {
            fault.id = fault.id.replace("roll", "undo").into();
        }
        (undo.id, undo.undoes) = ("undo".into(), Some("roll".into()));
        (undo.to, undo.expect_version) = ("0.1.0".to_owned(), "0.1.0".to_owned());
        plan.steps[1].action = Action::Upgrade(undo);
        let ended = run_with_ready_hook(plan, |memory| memory.add_flaw(None, NEW, Flaw::Dies)).await;
        assert_eq!(ended.codes(), [("upgrade/exited", Some("validator-0"))]);
        let rollback = ("validator-0", "0.1.0", on_failure == OnFailure::Rollback, true);
        assert_eq!(version_changes(&ended), [("validator-0", NEW, false, false), rollback]);
        assert_eq!(ended.finished.report.steps[1].state, StepEnd::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_node_fails_its_gate() {
    let mut plan = upgrade_plan(&[&[0], &[1]], OnFailure::Stop);
    plan.steps[0].continue_on_failure = false;
    let ended = run_with_ready_hook(plan, |memory| memory.add_flaw(None, NEW, Flaw::Stalls)).await;
    let report = &ended.finished.report;
    assert_eq!(report.verdict, Verdict::ExpectationFailed, "{:?}", report.findings);
    let finding = &report.findings[0];
    assert_eq!(finding.code, "upgrade/gate", "{finding:?}");
    assert_eq!(finding.node.as_deref(), Some("validator-0"));
    assert_eq!(version_changes(&ended).len(), 1, "no other node is upgraded");
    assert_eq!(ended.memory.version(&"validator-1".into()).as_deref(), Some("0.1.0"));
    assert_eq!(report.steps[1].state, StepEnd::NotReached);
}

#[tokio::test(start_paused = true)]
async fn an_unreplaced_node_is_detected_by_its_reported_version() {
    let plan = upgrade_plan(&[&[0], &[1]], OnFailure::Stop);
    let ended = run_with_ready_hook(plan, |memory| memory.tamper(Tamper::ReplaceNothing)).await;
    let report = &ended.finished.report;
    let finding = &report.findings[0];
    assert_eq!(finding.code, "upgrade/version", "{finding:?}");
    assert!(finding.observed.contains("the node reports 0.1.0"), "{finding:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failed_rollback_is_reported() {
    let mut plan = upgrade_plan(&[&[0], &[1]], OnFailure::Rollback);
    plan.steps.pop();
    let ended = run_with_ready_hook(plan, |memory| {
        memory.add_flaw(None, NEW, Flaw::Stalls);
        memory.add_flaw(None, "0.1.0", Flaw::Dies);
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
    let failed = |stamped: &&TimedRecord| matches!(&stamped.record, Record::Upgrade { rollback: true, state: UpgradeState::Failed { code, .. }, .. } if *code == "upgrade/rollback-failed");
    assert_eq!(ended.records.iter().filter(failed).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn replaying_the_records_gives_the_same_verdict() {
    let plan = upgrade_plan(&[&[0], &[1]], OnFailure::Rollback);
    let ended = run_with_ready_hook(plan, |memory| memory.add_flaw(None, NEW, Flaw::Dies)).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    ended.assert_replay_matches();
}

/// Runs a plan and calls `on_gated` once `validator-0` has passed its gate. Failures after the gate are not attributed
/// to the upgrade.
async fn run_with_gate_hook(plan: Plan, on_gated: impl Fn(&Memory) + Send + Sync) -> EndedRun {
    run_with(plan, Tamper::None, |memory, _, event| {
        let gated = |record: &Record| {
            matches!(record, Record::Upgrade { state: UpgradeState::Gated { .. }, node, .. } if node == "validator-0")
        };
        if matches!(event, Event::Record(stamped) if gated(&stamped.record)) {
            on_gated(memory);
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn an_exit_after_the_gate_is_a_liveness_failure() {
    let mut plan = upgrade_plan(&[&[0]], OnFailure::Rollback);
    plan.timeouts.settle = Ms::secs(1);
    let ended = run_with_gate_hook(plan, |memory| memory.die(&"validator-0".into(), 3)).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    let finding = &ended.finished.report.findings[0];
    assert_eq!(
        (finding.code.as_str(), finding.step),
        ("liveness/exit", None),
        "{finding:?}"
    );
    assert_eq!(ended.finished.report.steps[0].state, StepEnd::Ok);
    assert_eq!(
        ended.memory.version(&"validator-0".into()).as_deref(),
        Some(NEW),
        "no rollback is expected"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stall_after_the_gate_is_a_liveness_failure() {
    let mut plan = upgrade_plan(&[&[0]], OnFailure::Rollback);
    plan.timeouts.settle = Ms::secs(1);
    // An unchanged sample is recorded once per second, and the lag finding needs three samples.
    plan.steps[1].action = progress(120);
    let ended = run_with_gate_hook(plan, |memory| memory.add_flaw(None, NEW, Flaw::Stalls)).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    let finding = &ended.finished.report.findings[0];
    assert_eq!(finding.code, "liveness/lag", "{finding:?}");
    assert_eq!(finding.node.as_deref(), Some("validator-0"));
}

/// Builds an upgrade plan in which all nodes must exit on their own at `height`.
fn at_height(height: u64) -> Plan {
    let mut plan = upgrade_plan(&[&[0, 1, 2, 3]], OnFailure::Stop);
    if let Action::Upgrade(upgrade) = &mut plan.steps[0].action {
        upgrade.halt = Some(height);
    }
    plan
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_exit_at_the_halt_height_is_detected() {
    let mut plan = at_height(10);
    plan.timeouts.start = Ms::secs(1);
    plan.steps[0].continue_on_failure = false;
    let ended = run_with_ready_hook(plan, |_| {}).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    let codes = ended.codes();
    assert!(
        codes.len() == 4
            && codes
                .iter()
                .all(|(code, node)| *code == "upgrade/halt" && node.is_some()),
        "{codes:?}"
    );
    assert_eq!(ended.memory.version(&"validator-0".into()).as_deref(), Some("0.1.0"));
}

#[tokio::test(start_paused = true)]
async fn a_halt_times_out_only_on_a_node_that_has_not_passed_its_height() {
    let mut plan = at_height(30);
    plan.timeouts.start = Ms::secs(1);
    plan.invariants.max_lag = 1000;
    let ended = run_with_ready_hook(plan, |memory| {
        memory.add_defect(&"validator-0".into(), NodeDefect::Stalls)
    })
    .await;
    let timeouts = ended.records.iter().filter_map(|stamped| match stamped.record {
        Record::Upgrade {
            state: UpgradeState::Failed { timeout, .. },
            ..
        } => Some(timeout.is_some()),
        _ => None,
    });
    assert_eq!(timeouts.into_iter().collect::<Vec<_>>(), [true, false, false, false]);
    let is_timeout = |stamped: &TimedRecord| match stamped.record {
        Record::Step {
            state: StepState::Failed { timeout, .. },
            ..
        } => Some(timeout.is_some()),
        _ => None,
    };
    assert_eq!(ended.records.iter().find_map(is_timeout), Some(false));
}

#[tokio::test(start_paused = true)]
async fn nodes_may_exit_at_the_halt_height_before_the_step_starts() {
    let mut plan = at_height(200);
    plan.invariants.max_lag = 200;
    plan.steps[0].when = Some(StartCondition::After(Ms::secs(1)));
    let ended = run_with(plan, Tamper::None, |memory, _, event| {
        if let Event::Record(TimedRecord {
            record: Record::Sample(sample),
            ..
        }) = event
            && sample.height >= 10
            && memory.version(&"validator-0".into()).as_deref() == Some("0.1.0")
        {
            (0..4).for_each(|node| memory.die(&format!("validator-{node}").into(), 0));
        }
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.memory.version(&"validator-3".into()).as_deref(), Some(NEW));
}

/// Runs an at-height upgrade in which two validators exit at the halt, which leaves the other two without a quorum.
/// Once the chain has resumed, the nodes `exiting_later` exit with `code`.
async fn run_with_nodes_left_behind(exiting_later: &'static [&'static str], code: i32) -> EndedRun {
    let mut plan = at_height(60);
    // The judge accepts an exit this far below the halt height.
    plan.invariants.max_lag = 60;
    plan.timeouts.run = Ms::secs(120);
    plan.steps[0].continue_on_failure = false;
    let halting = &["validator-0", "validator-1"][..];
    let exits = std::sync::Mutex::new(vec![(10, halting, 0), (20, exiting_later, code)]);
    run_with(plan, Tamper::None, move |memory, _, event| {
        let Event::Record(TimedRecord {
            record: Record::Sample(sample),
            ..
        }) = event
        else {
            return;
        };
        let mut exits = exits.lock().unwrap();
        for (_, nodes, code) in exits.extract_if(.., |(height, ..)| sample.height >= *height) {
            for node in nodes {
                memory.die(&(*node).into(), code);
            }
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_left_behind_are_upgraded_after_the_others() {
    let ended = run_with_nodes_left_behind(&["validator-2", "validator-3"], 0).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.memory.version(&"validator-3".into()).as_deref(), Some(NEW));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_left_behind_must_still_halt() {
    let ended = run_with_nodes_left_behind(&[], 0).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    let not_halted = ["validator-2", "validator-3"].map(|node| ("upgrade/halt", Some(node)));
    assert_eq!(ended.codes(), not_halted);
    assert_eq!(ended.memory.version(&"validator-0".into()).as_deref(), Some(NEW));
    assert_eq!(ended.memory.version(&"validator-3".into()).as_deref(), Some("0.1.0"));
}

#[tokio::test(start_paused = true)]
async fn a_crash_of_an_upgraded_node_is_not_blamed_on_the_nodes_that_are_left_behind() {
    let ended = run_with_nodes_left_behind(&["validator-1"], 2).await;
    assert_eq!(ended.codes(), [("upgrade/exited", Some("validator-1"))]);
}

/// Builds a plan in which a full node takes over a validator's key. The old holder restarts first, then the new holder
/// with the key's signing state.
fn key_move_plan(chain: &str) -> Plan {
    let mut plan = upgrade_plan(&[&[0, 3]], OnFailure::Stop);
    plan.network.chain = chain.to_owned();
    plan.network.nodes[3].power = 0;
    for version in plan.versions.values_mut() {
        version.binary = Some("cometbft".to_owned());
    }
    if let Action::Upgrade(upgrade) = &mut plan.steps[0].action {
        upgrade.to = "0.1.0".to_owned();
        upgrade.expect_version = "0.1.0".to_owned();
        upgrade.keys = Some(KeyMove {
            from: "validator-0".into(),
            to: "validator-3".into(),
            power: 10,
        });
    }
    plan
}

/// The chains that keep a key's signing state in a separate file.
const KEY_MOVE_CHAINS: [&str; 2] = ["cometbft", "cosmos-sdk"];

/// Returns the restarted nodes in order of restart.
fn restarted(ended: &EndedRun) -> Vec<&str> {
    let started = |stamped: &'_ TimedRecord| match &stamped.record {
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
async fn a_key_moves_with_its_signing_state() {
    for chain in KEY_MOVE_CHAINS {
        let ended = run_with_ready_hook(key_move_plan(chain), |_| {}).await;
        let report = &ended.finished.report;
        assert_eq!(report.verdict, Verdict::Passed, "{chain:?}: {:?}", report.findings);
        assert_eq!(
            report.steps[0].observed,
            "validator-3 validates with the key of validator-0"
        );
        let signed = |node| ended.memory.signed(node).unwrap();
        assert_eq!(
            (signed(&"validator-0".into()), signed(&"validator-3".into())),
            ("validator-0".into(), "validator-0".into())
        );
        assert_eq!(restarted(&ended), ["validator-0", "validator-3"]);
    }
}

/// The observer names a key after its original holder, both before and after the move.
#[tokio::test(start_paused = true)]
async fn a_moved_key_counts_for_its_new_holder() {
    let ended = run_with_ready_hook(key_move_plan("cometbft"), |_| {}).await;
    let set = |nodes: [&str; 3]| BTreeMap::from(nodes.map(|node| (node.to_owned(), 10)));
    let validators_record = |after: &TimedRecord, height| TimedRecord {
        record: Record::Validators {
            node: "validator-1".into(),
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
            judge.feed(&validators_record(stamped, 1));
            assert_ne!(judge.view().validators_of("validator-1"), Some((1, &now)));
        }
        if matches!(&stamped.record, Record::Upgrade { node, state: UpgradeState::Gated { .. }, .. } if node == "validator-3")
        {
            assert_eq!(judge.view().validators_of("validator-1"), Some((1, &now)));
            assert_eq!(judge.view().power_applied_at("validator-3", 10), Some(1));
            judge.feed(&validators_record(stamped, 9));
        }
    }
    assert_eq!(judge.view().validators_of("validator-1"), Some((9, &now)));
    assert_eq!(judge.view().power_applied_at("validator-0", 0), Some(9));
}

/// The old holder ran again after it was stopped, so it may have signed more.
#[tokio::test(start_paused = true)]
async fn a_key_is_not_moved_if_its_old_holder_ran_again() {
    for chain in KEY_MOVE_CHAINS {
        let ended = run_with(key_move_plan(chain), Tamper::StartMore, |_, _, _| {}).await;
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
async fn a_transaction_is_queried_again_on_an_upgraded_node() {
    let tx = trialnet_model::Tx {
        id: "t".into(),
        body: trialnet_model::TxBody::Raw("a=b".to_owned()),
        node: "validator-0".into(),
        fails: None,
        from: None,
    };
    let committed = || expect(Condition::Tx { of: "t".into() }, Window::Within(Ms::secs(10)));
    let roll = upgrade(&[&[1]], OnFailure::Stop);
    let mut plan = plan(vec![
        ("t", Action::Tx(tx)),
        ("", committed()),
        ("roll", roll),
        ("", committed()),
    ]);
    plan.versions = upgrade_plan(&[&[1]], OnFailure::Stop).versions;
    let confirmations = std::sync::Mutex::new(0);
    let ended = run_with(plan, Tamper::None, |_, _, event| {
        if let Event::Record(stamped) = event
            && let Record::Tx { event, .. } = &stamped.record
            && matches!(event, trialnet_model::record::TxEvent::Committed { node, .. } if node == "validator-1")
        {
            *confirmations.lock().unwrap() += 1;
        }
    });
    ended.await.assert_verdict(Verdict::Passed);
    assert!(*confirmations.lock().unwrap() >= 2);
}
