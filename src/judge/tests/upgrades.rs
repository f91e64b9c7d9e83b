//! Upgrades: which failures are excused, when a gate is passed, and the contents of the report.

use trialnet_model::plan::upgrade::{Batch, Gate, KeyMove, OnFailure, Proposal, Settings, Strategy, Upgrade};
use trialnet_model::record::{ProposalState, UpgradeState};

use super::starvation::starve;
use super::*;
use crate::GateStatus;

fn upgrade(batches: &[&[usize]]) -> Upgrade {
    let fault = |id: String, nodes: &[usize]| {
        sample::fault(
            &id,
            sample::UPGRADE,
            Targets::Nodes(names(nodes)),
            FaultDuration::Immediate,
        )
    };
    let batch = |(at, nodes): (usize, &&[usize])| Batch {
        forward: fault(format!("roll.{}", at + 1), nodes),
        rollback: fault(format!("roll.back.{}", at + 1), nodes),
    };
    Upgrade {
        id: "roll".into(),
        to: "2".to_owned(),
        settings: Settings::default(),
        undoes: None,
        keys: None,
        halt: None,
        supervised: false,
        replays: None,
        halt_messages: Vec::new(),
        proposal: None,
        strategy: Strategy::Rolling,
        batches: batches.iter().enumerate().map(batch).collect(),
        pause: Ms(0),
        gate: Gate {
            blocks: 2,
            within: Ms::secs(2),
        },
        on_failure: OnFailure::Rollback,
        expect_version: "2".to_owned(),
        max_unavailable: None,
        changes: None,
    }
}

/// Returns a plan that upgrades four validators in these batches.
fn rolling(batches: &[&[usize]]) -> Plan {
    let mut plan = plan(4);
    plan.step(Some("roll"), Action::Upgrade(upgrade(batches)));
    plan
}

impl Sim {
    fn upgrade_state(&mut self, i: usize, rollback: bool, state: UpgradeState) {
        self.upgrade_state_of("roll", i, rollback, state);
    }

    fn upgrade_state_of(&mut self, id: &str, i: usize, rollback: bool, state: UpgradeState) {
        let (from, to) = if rollback { ("2", "1") } else { ("1", "2") };
        if let UpgradeState::Verified { reported_version } = &state {
            self.version[i].clone_from(reported_version);
        }
        self.push(Record::Upgrade {
            id: id.into(),
            node: format!("validator-{i}").into(),
            from: from.to_owned(),
            to: to.to_owned(),
            rollback,
            state,
        });
    }

    /// Stops the nodes of a batch.
    fn stop_batch(&mut self, batch: &str, nodes: &[usize], rollback: bool) {
        self.fault(batch, FaultState::Planned);
        for &i in nodes {
            self.upgrade_state(i, rollback, UpgradeState::Begun);
            self.exited(i, true);
            self.mode[i] = Mode::Unreachable(RpcFailure::Refused);
        }
        self.fault(batch, FaultState::Injected);
        self.fault(batch, FaultState::Verified);
    }

    /// Starts the nodes of a batch with the other version, and lets them respond.
    fn start_batch(&mut self, batch: &str, nodes: &[usize], rollback: bool) {
        self.fault(batch, FaultState::Reverted);
        for &i in nodes {
            self.upgrade_state(i, rollback, UpgradeState::Replaced);
            self.started(i, 2);
            self.mode[i] = Mode::Follows;
            let reports = "it".to_owned();
            self.upgrade_state(
                i,
                rollback,
                UpgradeState::Verified {
                    reported_version: reports,
                },
            );
        }
        self.fault(batch, FaultState::RevertVerified);
    }

    fn pass_gate(&mut self, nodes: &[usize], rollback: bool) {
        let height = self.judge.view().quorum_height();
        for &i in nodes {
            self.upgrade_state(i, rollback, UpgradeState::Gated { height });
        }
    }

    /// Records an unrequested exit of a node.
    fn exit_with(&mut self, i: usize, code: i32) {
        let event = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: 101,
            generation: 1,
            code: Some(code),
            signal: None,
            requested: false,
            tail: Vec::new(),
            cause: None,
        };
        self.node(i, event);
        self.mode[i] = Mode::Unreachable(RpcFailure::Refused);
    }
}

/// Describes the gate's status for this goal height.
fn gate(sim: &Sim, batch: &str, goal: u64) -> String {
    match sim.judge.view().gate_status(&batch.into(), goal) {
        GateStatus::Passed(height) => format!("passed at {height}"),
        GateStatus::Exited(node) => format!("{node} ended"),
        GateStatus::Waiting(Some(node), _) => format!("waits for {node}"),
        GateStatus::Waiting(None, _) => "waits for growth".to_owned(),
    }
}

/// A node's upgrade: its identity, version and rollback flag, then the times at which it was started, replaced,
/// verified, gated and failed.
type UpgradeRow<'a> = (
    &'a str,
    &'a str,
    bool,
    i64,
    Option<i64>,
    Option<i64>,
    Option<i64>,
    Option<i64>,
);

fn upgrade_rows(report: &Report) -> Vec<UpgradeRow<'_>> {
    let [upgrade] = report.upgrades.as_slice() else {
        panic!("one upgrade in {:?}", report.upgrades);
    };
    let nodes = upgrade.nodes.iter().map(|one| {
        let verified = one.verified_ms;
        (
            one.node.as_str(),
            one.to.as_str(),
            one.rollback,
            one.begun_ms,
            one.replaced_ms,
            verified,
            one.gated_ms,
            one.failed_ms,
        )
    });
    nodes.collect()
}

#[test]
fn an_upgrade_that_the_teardown_cuts_short_has_not_failed() {
    let mut sim = Sim::up(&rolling(&[&[0]]));
    sim.began(0);
    sim.stop_batch("roll.1", &[0], false);
    sim.push(Record::Phase(Phase::TearingDown));
    let failed = UpgradeState::Failed {
        code: parse_code("upgrade/gate"),
        expected: "new blocks".to_owned(),
        observed: "none".to_owned(),
        timeout: Some(Ms::secs(2)),
    };
    sim.upgrade_state(0, false, failed);
    assert!(sim.findings.is_empty(), "{:#?}", sim.findings);
}

/// Fails the upgrade of node 0 with `code` after a timeout of 2 s, and returns whether the finding is excused.
fn is_timeout_excused(sim: &mut Sim, code: &str) -> bool {
    let code = parse_code(code);
    let failed = UpgradeState::Failed {
        code,
        expected: "success".to_owned(),
        observed: "none".to_owned(),
        timeout: Some(Ms::secs(2)),
    };
    sim.upgrade_state(0, false, failed);
    sim.findings.last().unwrap().excuse.is_some()
}

#[test]
fn only_starvation_during_its_timeout_excuses_a_failed_upgrade() {
    for (seconds_since, is_excused) in [(0, true), (2, false)] {
        let mut plan = rolling(&[&[0]]);
        plan.invariants.max_stall = Ms::secs(60);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.live = false;
        starve(&mut sim, &[0, 1, 2, 3], 4);
        sim.run(seconds_since * 1000);
        // The wait for a halt precedes the record that begins the node's upgrade.
        sim.upgrade_state(0, false, UpgradeState::Begun);
        assert_eq!(is_timeout_excused(&mut sim, "upgrade/halt"), is_excused);
    }
}

#[test]
fn starved_peers_do_not_excuse_an_upgraded_node_that_hangs() {
    let hangs = || Mode::Unreachable(RpcFailure::Timeout);
    for (code, mode, is_excused) in [
        ("upgrade/unreachable", hangs(), false),
        ("upgrade/gate", hangs(), false),
        ("upgrade/gate", Mode::Follows, true),
    ] {
        let mut plan = rolling(&[&[0]]);
        plan.invariants.max_stall = Ms::secs(60);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.stop_batch("roll.1", &[0], false);
        sim.start_batch("roll.1", &[0], false);
        (sim.mode[0], sim.live) = (mode, false);
        starve(&mut sim, &[1, 2, 3], 2);
        assert_eq!(is_timeout_excused(&mut sim, code), is_excused, "{code}");
    }
}

#[test]
fn batches_pass_their_gates() {
    let plan = rolling(&[&[0], &[1, 2]]);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    assert!(sim.judge.view().are_free(&names(&[0, 1, 2, 3])));
    assert!(sim.report().mixed_versions.is_empty() && sim.report().versions.is_empty());
    sim.stop_batch("roll.1", &[0], false);
    assert_eq!(gate(&sim, "roll.1", 0), "validator-0 ended");
    assert_eq!(gate(&sim, "roll.2", 0), "waits for validator-1");
    let gone = |sim: &Sim| ["validator-0", "validator-1"].map(|node| sim.judge.view().has_exited(node));
    assert_eq!(gone(&sim), [true, false]);
    sim.run(1000);
    sim.start_batch("roll.1", &[0], false);
    assert_eq!(gone(&sim), [false, false]);
    assert_eq!(gate(&sim, "roll.1", 0), "waits for validator-0");
    sim.run(600);
    let q = sim.judge.view().quorum_height();
    assert_eq!(gate(&sim, "roll.1", q), format!("passed at {q}"));
    assert_eq!(gate(&sim, "roll.1", q + 1), "waits for growth");
    // Until the gate is passed, the upgrade explains any behavior of its node.
    assert!(!sim.judge.view().are_free(&names(&[0])) && sim.judge.view().are_free(&names(&[1, 2, 3])));
    assert_eq!(sim.judge.view().upgraded_count(&"roll".into()), 0);
    sim.pass_gate(&[0], false);
    assert!(sim.judge.view().are_free(&names(&[0])));
    assert_eq!(
        (
            sim.judge.view().upgraded_count(&"roll".into()),
            sim.judge.view().upgraded_count(&"other".into())
        ),
        (1, 0)
    );
    sim.stop_batch("roll.2", &[1, 2], false);
    sim.live = false;
    sim.run(1000);
    sim.start_batch("roll.2", &[1, 2], false);
    sim.live = true;
    sim.run(800);
    sim.pass_gate(&[1], false);
    // The batch is not over before its last node has passed.
    assert!(!sim.judge.view().are_free(&names(&[1])));
    sim.pass_gate(&[2], false);
    assert!(sim.judge.view().are_free(&names(&[1, 2])));
    sim.ended(0);
    let report = sim.finish();
    assert_passed(&report);
    let second = |node| (node, "2", false, 1600, Some(2600), Some(2600), Some(3400), None);
    assert_eq!(
        upgrade_rows(&report),
        [
            ("validator-0", "2", false, 0, Some(1000), Some(1000), Some(1600), None),
            second("validator-1"),
            second("validator-2"),
        ]
    );
    let mixed: Vec<_> = report
        .mixed_versions
        .iter()
        .map(|mixed| (mixed.versions.join(" "), mixed.from_ms, mixed.to_ms))
        .collect();
    assert_eq!(mixed, [("1 2".to_owned(), 1000, None)]);
    let versions: Vec<&str> = report.versions.values().map(String::as_str).collect();
    assert_eq!(versions, ["2", "2", "2", "1"]);
    let faults: Vec<&str> = report.faults.iter().map(|fault| fault.id.as_str()).collect();
    assert_eq!(faults, ["roll.1", "roll.2"]);
    assert_eq!(report.steps[0].observed, "3 of 3 nodes upgraded to 2");
    assert_eq!(report.upgrades[0].nodes[0].from, "1");
}

/// A node exits on the new version. It is rolled back, and judged normally from then on.
#[test]
fn a_failed_batch_is_rolled_back() {
    for rollback in [true, false] {
        let mut sim = Sim::up(&rolling(&[&[1]]));
        sim.run(1000);
        sim.began(0);
        sim.stop_batch("roll.1", &[1], false);
        sim.run(400);
        sim.start_batch("roll.1", &[1], false);
        sim.exit_with(1, 3);
        assert_eq!(gate(&sim, "roll.1", 0), "validator-1 ended");
        assert_eq!(sim.codes(), [""; 0]);
        sim.upgrade_state(
            1,
            false,
            UpgradeState::Failed {
                code: parse_code("upgrade/exited"),
                expected: "it runs".to_owned(),
                observed: "it ended".to_owned(),
                timeout: None,
            },
        );
        assert_eq!(
            sim.summaries(),
            [("upgrade/exited", Some("validator-1"), Some(7), 1000)]
        );
        assert_eq!(sim.findings[0].class, Class::ExpectationFailed);
        assert_eq!(
            (sim.findings[0].step, sim.findings[0].observed.as_str()),
            (Some(0), "it ended: node exited with code 3")
        );
        // The failed batch no longer holds the node, so other faults may target it.
        assert!(sim.judge.view().are_free(&names(&[1])));
        if rollback {
            sim.stop_batch("roll.back.1", &[1], true);
            sim.run(400);
            sim.start_batch("roll.back.1", &[1], true);
            sim.run(1000);
            sim.pass_gate(&[1], true);
        } else {
            sim.run(1400);
        }
        sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(8000);
        let summaries = sim.summaries();
        let report = sim.judge.report();
        if rollback {
            assert_eq!(summaries[1..], [("liveness/hang", Some("validator-1"), Some(16), 3000)]);
            assert_eq!(
                upgrade_rows(&report),
                [
                    (
                        "validator-1",
                        "2",
                        false,
                        1000,
                        Some(1400),
                        Some(1400),
                        None,
                        Some(1400)
                    ),
                    ("validator-1", "1", true, 1400, Some(1800), Some(1800), Some(2800), None),
                ]
            );
            assert_eq!(
                report.steps[0].observed,
                "0 of 1 nodes upgraded to 2; rolled back: validator-1"
            );
            let mixed: Vec<_> = report.mixed_versions.iter().map(|mixed| mixed.to_ms).collect();
            assert_eq!(mixed, [Some(1800)]);
        } else {
            // The node is left as it is, and the finding explains why.
            assert_eq!(summaries.len(), 1, "{summaries:?}");
            assert_eq!(report.steps[0].observed, "0 of 1 nodes upgraded to 2");
        }
    }
}

/// A node of a batch is down, either because of another fault or because it crashed.
#[test]
fn a_gate_waits_for_a_node_that_another_fault_holds_down() {
    for (kind, target, over, observed) in [
        (sample::KILL, 1, false, "waits for validator-1"),
        (sample::PAUSE, 1, false, "waits for validator-1"),
        (sample::KILL, 1, true, "validator-1 ended"),
        (sample::KILL, 2, false, "validator-1 ended"),
        (sample::PAUSE, 2, false, "validator-1 ended"),
        (sample::ISOLATE, 1, false, "validator-1 ended"),
    ] {
        let mut plan = rolling(&[&[1]]);
        let other = plan.with_fault("other", kind.clone(), &[target], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.stop_batch("roll.1", &[1], false);
        sim.start_batch("roll.1", &[1], false);
        assert_eq!(sim.judge.view().are_free(&names(&[target])), target != 1);
        sim.inject(other);
        let holds = kind != sample::ISOLATE;
        assert_eq!(
            sim.judge.view().are_free(&names(&[2])),
            !(holds && target == 2),
            "{kind:?}"
        );
        if over {
            sim.revert("other");
        }
        sim.exit_with(1, 0);
        assert_eq!(gate(&sim, "roll.1", 0), observed, "{kind:?} {target} {over}");
    }
}

/// A node's gate result affects neither the next batch nor another fault on the node.
#[test]
fn a_gate_applies_to_one_batch() {
    for fails in [false, true] {
        let mut plan = rolling(&[&[0], &[1]]);
        let cut = plan.with_fault("cut", sample::ISOLATE, &[0], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.inject(cut);
        sim.stop_batch("roll.1", &[0], false);
        sim.start_batch("roll.1", &[0], false);
        if fails {
            let failed = UpgradeState::Failed {
                code: parse_code("upgrade/gate"),
                expected: "it catches up".to_owned(),
                observed: "it did not".to_owned(),
                timeout: Some(Ms::secs(2)),
            };
            sim.upgrade_state(0, false, failed);
        } else {
            sim.pass_gate(&[0], false);
        }
        let over = ["roll.1", "roll.2", "cut"].map(|id| sim.judge.view().is_fault_over(&id.into()));
        assert_eq!(over, [true, false, false], "{fails}");
    }
}

/// A batch does not wait for a node that another fault cuts off, pauses or stops, but does wait for one that is only
/// slowed.
#[test]
fn a_batch_waits_for_slowed_nodes() {
    for (kind, waits) in [
        (sample::PAUSE, false),
        (sample::KILL, false),
        (sample::ISOLATE, false),
        (
            Disruption::Misbehave {
                behavior: "wrong-hash".to_owned(),
                byzantine: false,
            },
            true,
        ),
    ] {
        let mut plan = rolling(&[&[1, 2]]);
        let other = plan.with_fault("other", kind.clone(), &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.stop_batch("roll.1", &[1, 2], false);
        sim.start_batch("roll.1", &[1, 2], false);
        sim.inject(other);
        sim.mode[1] = Mode::Stalled;
        sim.run(800);
        // Only node 2 has recovered, but node 1 must still be within `max_lag`.
        assert_eq!(sim.judge.report().faults[0].recovery_ms.is_none(), waits, "{kind:?}");
    }
}

/// A batch's node may fall behind again after catching up and before the chain has grown.
#[test]
fn a_gate_waits_for_a_node_that_falls_behind_again() {
    for (behind, silent, observed) in [
        (5, false, "passed"),
        (6, false, "waits for validator-1"),
        (0, true, "waits for validator-1"),
    ] {
        let mut sim = Sim::up(&rolling(&[&[1]]));
        sim.began(0);
        sim.stop_batch("roll.1", &[1], false);
        sim.start_batch("roll.1", &[1], false);
        sim.run(2000);
        sim.mode[1] = Mode::Unpolled;
        sim.at += 1;
        if silent {
            sim.rpc_failure(1, RpcFailure::Timeout);
        } else {
            sim.sample(1, sim.tip - behind);
        }
        let gate = gate(&sim, "roll.1", 5);
        assert!(gate.starts_with(observed), "{gate}");
    }
}

/// The upgrade requires its nodes to exit after block 12. The last observed height may be slightly lower.
#[test]
fn an_exit_at_the_halt_height_is_expected() {
    for (height, code, fits) in [
        (12, 0, true),
        (7, 0, true),
        (6, 0, false),
        (13, 0, false),
        (12, 1, false),
    ] {
        let mut upgrade = upgrade(&[&[0, 1, 2, 3]]);
        upgrade.halt = Some(12);
        let mut plan = plan(4);
        plan.step(Some("roll"), Action::Upgrade(upgrade));
        let mut sim = Sim::up(&plan);
        while sim.tip < height {
            sim.run(BLOCK);
        }
        assert_eq!(
            sim.judge.view().check_configured_halt("validator-1", 12),
            HaltStatus::Waiting
        );
        sim.exit_with(1, code);
        assert_eq!(
            match sim.judge.view().check_configured_halt("validator-1", 12) {
                HaltStatus::Waiting => None,
                status => Some(status == HaltStatus::Halted),
            },
            Some(fits),
            "{height} {code}"
        );
        assert_eq!(
            sim.codes(),
            if fits { vec![] } else { vec!["liveness/exit"] },
            "{height} {code}"
        );
        if fits {
            // The step has not taken over the node yet. The node need not restart, and the chain need not make
            // progress.
            assert!(sim.judge.view().are_free(&names(&[1])));
            sim.live = false;
            sim.run(8000);
            assert_eq!(sim.codes(), [""; 0]);
            sim.fault("roll.1", FaultState::Planned);
            sim.fault("roll.1", FaultState::Injected);
            assert!(!sim.judge.view().are_free(&names(&[1])));
        }
    }
}

/// Returns a network of four validators that are configured to halt at height 12, and have reached that height.
fn at_halt_height() -> Sim {
    let mut upgrade = upgrade(&[&[0, 1, 2, 3]]);
    upgrade.halt = Some(12);
    upgrade.halt_messages = vec!["halt at {height}.".to_owned()];
    let mut plan = plan(4);
    plan.step(Some("roll"), Action::Upgrade(upgrade));
    let mut sim = Sim::up(&plan);
    while sim.tip < 12 {
        sim.run(BLOCK);
    }
    sim.live = false;
    sim
}

#[test]
fn a_node_is_left_behind_once_a_peer_has_exited_at_the_halt_and_the_chain_has_stopped() {
    let is_left_behind = |sim: &Sim, height, peers: &[usize]| {
        let view = sim.judge.view();
        view.is_left_behind("validator-3", height, &names(peers))
    };
    let mut sim = at_halt_height();
    sim.exit_with(0, 0);
    sim.exit_with(1, 1);
    log_line(&mut sim, 2, "FAILURE", "halt at 13.");
    sim.run(2000);
    assert!(!is_left_behind(&sim, 13, &[0]), "more blocks may come");
    sim.run(2000);
    assert!(is_left_behind(&sim, 13, &[0, 1, 2]));
    assert!(!is_left_behind(&sim, 12, &[0]), "the node has every block");
    assert!(!is_left_behind(&sim, 13, &[1]), "the peer has crashed");
    assert!(!is_left_behind(&sim, 13, &[2]), "the peer still serves blocks");
    sim.mode[3] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(1000);
    assert!(!is_left_behind(&sim, 13, &[0]), "the node does not respond");
}

#[test]
fn a_batch_keeps_all_its_nodes_while_some_of_them_restart() {
    let mut sim = at_halt_height();
    sim.exit_with(0, 0);
    sim.fault("roll.1", FaultState::Planned);
    sim.push(Record::Fault {
        id: "roll.1".into(),
        state: FaultState::Injected,
        targets: names(&[0]),
        detail: String::new(),
        evidence: Vec::new(),
    });
    sim.exit_with(3, 0);
    assert_eq!(sim.codes(), [""; 0]);
    let exited = sim.judge.view().find_exited(&names(&[2, 3]));
    assert_eq!(exited.as_deref(), Some("validator-3"));
}

#[test]
fn an_exit_for_the_halt_is_no_failure_of_the_shutdown() {
    for (cause, codes) in [
        ("FAILURE: halt at 12.", vec![]),
        ("FAILURE: closed", vec!["liveness/shutdown"]),
    ] {
        let mut sim = at_halt_height();
        sim.fault("roll.1", FaultState::Planned);
        let exit = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: 101,
            generation: 1,
            code: Some(2),
            signal: None,
            requested: true,
            tail: Vec::new(),
            cause: Some(cause.to_owned()),
        };
        sim.node(0, exit);
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_running_node_has_halted_once_it_logs_the_halt_height() {
    for (line, status, codes) in [
        ("FAILURE: halt at 12.", HaltStatus::Halted, vec![]),
        ("FAILURE: halt at 120.", HaltStatus::Waiting, vec!["liveness/stall"]),
        ("FAILURE: out of gas", HaltStatus::Waiting, vec!["liveness/stall"]),
    ] {
        let mut sim = at_halt_height();
        sim.push(Record::Log {
            node: "validator-1".into(),
            component: "node".to_owned(),
            pattern: "FAILURE".to_owned(),
            line: line.to_owned(),
            written: None,
        });
        sim.run(8000);
        assert_eq!(
            sim.judge.view().check_configured_halt("validator-1", 12),
            status,
            "{line}"
        );
        assert_eq!(
            sim.judge.view().check_configured_halt("validator-2", 12),
            HaltStatus::Waiting
        );
        assert_eq!(sim.codes(), codes, "{line}");
    }
}

#[test]
fn a_node_that_logs_the_halt_has_halted_once_the_chain_has_passed_it() {
    for (line, status) in [("halt at 12.", HaltStatus::Halted), ("out of gas", HaltStatus::Waiting)] {
        let mut sim = at_halt_height();
        sim.mode[1] = Mode::Stalled;
        log_line(&mut sim, 1, "FAILURE", line);
        assert_eq!(sim.judge.view().check_plan_halt("validator-1", 12), HaltStatus::Waiting);
        sim.live = true;
        sim.run(2 * BLOCK);
        assert_eq!(sim.judge.view().check_plan_halt("validator-1", 12), status);
    }
}

#[test]
fn only_the_halt_at_a_planned_height_is_no_fatal_error() {
    for (line, codes) in [
        ("halt at 12.", &[][..]),
        ("halt at 13.", &[]),
        ("halt at 99.", &["liveness/fatal-error"]),
    ] {
        let mut sim = at_halt_height();
        sim.push(Record::Proposal {
            id: "up".into(),
            plan: "v2".to_owned(),
            height: 13,
            state: ProposalState::Passed,
        });
        log_line(&mut sim, 1, "FAILURE", line);
        log_line(&mut sim, 1, "stack", "the end of the same line, with its stack");
        sim.push(Record::Phase(Phase::TearingDown));
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_node_has_reached_an_upgrade_one_block_before_it_or_when_it_logs_the_halt() {
    let mut sim = at_halt_height();
    log_line(&mut sim, 1, "FAILURE", "halt at 14.");
    for (node, height, has_reached) in [(0, 13, true), (0, 14, false), (1, 14, true)] {
        let node = names(&[node]).concat();
        assert_eq!(sim.judge.view().has_reached_upgrade(&node, height), has_reached);
    }
}

#[test]
fn the_height_of_a_plan_is_known_once_the_chain_has_reached_it() {
    let mut sim = Sim::up(&rolling(&[&[0]]));
    sim.push(Record::Proposal {
        id: "roll".into(),
        plan: "v2".to_owned(),
        height: 4,
        state: ProposalState::Passed,
    });
    assert_eq!(sim.judge.view().upgrade_height(&"roll".into()), None);
    sim.run(1000);
    assert_eq!(sim.judge.view().upgrade_height(&"roll".into()), Some(4));
}

/// A node that reaches the halt height while it starts or syncs exits with an error, every time.
#[test]
fn a_crash_loop_is_a_halt_if_its_cause_is_the_halt_height() {
    for (cause, is_halt) in [("error on replay: halt at 12.", true), ("error on replay: EOF", false)] {
        let mut sim = at_halt_height();
        for generation in 1..=3 {
            if generation > 1 {
                sim.started(1, generation);
            }
            let event = NodeEvent::Exited {
                component: "node".to_owned(),
                pid: 101,
                generation,
                code: Some(1),
                signal: None,
                requested: false,
                tail: Vec::new(),
                cause: Some(cause.to_owned()),
            };
            assert_eq!(sim.judge.view().halted_at_start("validator-1"), None);
            sim.node(1, event);
            assert_eq!(sim.judge.view().exited_at_upgrade("validator-1"), is_halt.then_some(12));
            let expected = (is_halt && generation > 1).then_some(12);
            assert_eq!(sim.judge.view().halted_at_start("validator-1"), expected);
        }
        for check in [crate::View::check_configured_halt, crate::View::check_plan_halt] {
            assert_eq!(
                check(sim.judge.view(), "validator-1", 12) == HaltStatus::Halted,
                is_halt
            );
        }
        assert_eq!(sim.codes(), if is_halt { vec![] } else { vec!["liveness/exit"] });
    }
}

/// Only the first step's nodes have got the new version at the plan's height, at which node 3 halts and keeps running.
#[test]
fn a_halt_for_a_plan_is_expected_until_the_nodes_own_upgrade() {
    for (later, line, stalled, lagging) in [
        (&[3][..], "halt at 2.", 3, None),
        (&[4], "halt at 2.", 3, Some("validator-3")),
        (&[3], "out of gas", 3, Some("validator-3")),
        // The other nodes of its batch must go on.
        (&[3, 4], "halt at 2.", 3, None),
        (&[3, 4], "halt at 2.", 4, Some("validator-4")),
    ] {
        let mut upgrade = upgrade(&[later]);
        upgrade.halt_messages = vec!["halt at {height}.".to_owned()];
        let mut plan = plan(7);
        plan.step(Some("roll"), Action::Upgrade(upgrade));
        let mut sim = Sim::up(&plan);
        sim.push(Record::Proposal {
            id: "earlier".into(),
            plan: "v2".to_owned(),
            height: 2,
            state: ProposalState::Passed,
        });
        log_line(&mut sim, 3, "FAILURE", line);
        sim.mode[3] = Mode::Stalled;
        sim.mode[stalled] = Mode::Stalled;
        sim.run(8000);
        let nodes: Vec<_> = sim.findings.iter().map(|finding| finding.node.as_deref()).collect();
        assert_eq!(nodes, Vec::from_iter(lagging.map(Some)), "{later:?} {line}");
        if lagging.is_some() {
            continue;
        }
        assert!(sim.judge.view().are_free(&names(later)));
        sim.began(0);
        sim.stop_batch("roll.1", later, false);
        sim.start_batch("roll.1", later, false);
        sim.run(2000);
        sim.pass_gate(later, false);
        sim.ended(0);
        assert_passed(&sim.finish());
    }
}

/// A node that missed an upgrade exits when it syncs to the plan's height.
#[test]
fn an_exit_at_the_height_of_a_plan_is_expected_if_the_node_is_upgraded_later() {
    for (upgraded, cause, codes) in [
        (1, "panic: halt at 1.", vec![]),
        (2, "panic: halt at 1.", vec!["liveness/exit"]),
        (1, "panic: halt at 2.", vec!["liveness/exit"]),
    ] {
        let mut upgrade = upgrade(&[&[0], &[upgraded]]);
        upgrade.halt_messages = vec!["halt at {height}.".to_owned()];
        let mut plan = plan(4);
        plan.step(Some("roll"), Action::Upgrade(upgrade));
        let mut sim = Sim::up(&plan);
        sim.push(Record::Proposal {
            id: "earlier".into(),
            plan: "v2".to_owned(),
            height: 1,
            state: ProposalState::Passed,
        });
        let event = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: 101,
            generation: 1,
            code: Some(2),
            signal: None,
            requested: false,
            tail: Vec::new(),
            cause: Some(cause.to_owned()),
        };
        sim.node(1, event);
        assert_eq!(sim.codes(), codes, "{upgraded} {cause}");
    }
}

#[test]
fn a_migration_is_timed_from_the_start_of_the_new_process() {
    let mut sim = Sim::up(&rolling(&[&[0, 1]]));
    sim.began(0);
    sim.stop_batch("roll.1", &[0, 1], false);
    sim.run(1000);
    sim.start_batch("roll.1", &[0, 1], false);
    sim.run(600);
    sim.upgrade_state(1, false, UpgradeState::Migrated);
    let report = sim.report();
    let times = report.upgrades[0].nodes.iter().map(|one| one.migration_ms);
    assert_eq!(times.into_iter().collect::<Vec<_>>(), [None, Some(600)]);
}

#[test]
fn a_node_stopped_by_a_fault_may_still_reach_the_halt_height() {
    for (target, waits) in [(1, true), (2, false)] {
        let mut plan = rolling(&[&[0, 1, 2, 3]]);
        let other = plan.with_fault("other", sample::KILL, &[target], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(other);
        sim.exited(1, true);
        assert_eq!(
            sim.judge.view().check_configured_halt("validator-1", 99) == HaltStatus::Waiting,
            waits
        );
        assert_eq!(
            sim.judge.view().check_plan_halt("validator-1", 99) == HaltStatus::Waiting,
            waits
        );
    }
}

/// The chain stalls for two thirds of `max_stall` before a node is stopped, and as long again afterwards.
#[test]
fn a_stall_is_counted_through_the_batches() {
    for by_upgrade in [true, false] {
        let mut plan = rolling(&[&[0]]);
        let other = plan.with_fault("other", sample::ISOLATE, &[0], FaultDuration::UntilHealed);
        let time = plan.invariants.max_stall.0 * 2 / 3;
        let mut sim = Sim::up(&plan);
        sim.live = false;
        sim.run(time);
        match by_upgrade {
            true => sim.stop_batch("roll.1", &[0], false),
            false => sim.inject(other),
        }
        sim.run(time);
        assert_eq!(sim.codes(), ["liveness/stall"]);
    }
}

/// Once a later step brings a node through its gate, the failed upgrade no longer excuses its exit, unless that batch
/// had other nodes too.
#[test]
fn a_later_step_repairs_a_failed_batch() {
    for (first, codes) in [
        (&[0][..], vec!["upgrade/exited", "liveness/exit"]),
        (&[0, 1], vec!["upgrade/exited"]),
    ] {
        let mut plan = rolling(&[first]);
        let mut later = upgrade(&[&[0]]);
        (later.id, later.batches[0].forward.id) = ("fix".into(), "fix.1".into());
        plan.step(Some("fix"), Action::Upgrade(later));
        let mut sim = Sim::up(&plan);
        sim.stop_batch("roll.1", first, false);
        let (code, expected, observed) = ("upgrade/exited".to_owned(), String::new(), String::new());
        sim.upgrade_state(
            0,
            false,
            UpgradeState::Failed {
                code: parse_code(&code),
                expected,
                observed,
                timeout: None,
            },
        );
        sim.fault("fix.1", FaultState::Planned);
        sim.started(0, 2);
        for state in [UpgradeState::Begun, UpgradeState::Gated { height: 3 }] {
            sim.upgrade_state_of("fix", 0, false, state);
        }
        sim.exit_with(0, 1);
        assert_eq!(sim.codes(), codes);
    }
}

/// A passed upgrade plan excuses a halt only at its own height and for its own step.
#[test]
fn a_passed_plan_excuses_a_halt_at_its_height() {
    for (id, height, stalls) in [("roll", 7, false), ("roll", 8, true), ("other", 7, true)] {
        let mut upgrade = upgrade(&[&[0, 1, 2, 3]]);
        upgrade.proposal = Some(Proposal {
            plan: "v2".to_owned(),
            height,
            voting: Ms::secs(1),
            ..Proposal::default()
        });
        let mut plan = plan(4);
        plan.network.block_time = Ms(1500);
        plan.step(Some("roll"), Action::Upgrade(upgrade));
        let mut sim = Sim::up(&plan);
        sim.push(Record::Proposal {
            id: id.into(),
            plan: "v2".to_owned(),
            height,
            state: ProposalState::Passed,
        });
        sim.run(600);
        sim.mode[0] = Mode::Stalled;
        sim.run(400);
        sim.live = false;
        // No node may advance for three block times. A node that reaches the height later does not reset that timer.
        sim.run(4000);
        sim.mode[0] = Mode::Follows;
        sim.run(400);
        assert_eq!(sim.judge.view().check_plan_halt("validator-1", 7), HaltStatus::Waiting);
        sim.run(200);
        sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(1000);
        assert_eq!(sim.judge.view().check_plan_halt("validator-1", 7), HaltStatus::Halted);
        assert_eq!(sim.judge.view().check_plan_halt("validator-1", 8), HaltStatus::Waiting);
        assert_eq!(
            sim.judge.view().check_plan_halt("validator-2", 7),
            HaltStatus::Waiting,
            "the node does not respond"
        );
        assert_eq!(
            sim.codes(),
            if stalls { vec!["liveness/stall"] } else { vec![] },
            "{id} {height}"
        );
    }
}

/// Node 3's key, and with it its voting power, moves to node 4.
#[test]
fn voting_power_moves_with_the_key() {
    let mut upgrade = upgrade(&[&[3, 4]]);
    upgrade.keys = Some(KeyMove {
        from: "validator-3".into(),
        to: "validator-4".into(),
        power: 10,
    });
    let mut plan = plan(5);
    plan.network.nodes[4].power = 0;
    plan.step(Some("roll"), Action::Upgrade(upgrade));
    let mut sim = Sim::up(&plan);
    // The reported set names each key after its original node.
    let tell = |sim: &mut Sim, height| {
        let powers = names(&[0, 1, 2, 3, 4])
            .into_iter()
            .map(String::from)
            .zip([10, 10, 10, 10, 0])
            .collect();
        sim.push(Record::Validators {
            node: "validator-0".into(),
            sent: Ms(sim.at),
            height,
            powers,
        });
    };
    tell(&mut sim, 2);
    sim.began(0);
    sim.stop_batch("roll.1", &[3, 4], false);
    // The power moves only when the new holder has the key.
    sim.start_batch("roll.1", &[3], false);
    assert_eq!(
        sim.judge.view().describe_validators(),
        "validator-0=10, validator-1=10, validator-2=10, validator-3=10"
    );
    sim.run(400);
    sim.start_batch("roll.1", &[4], false);
    for height in [2, 9] {
        let now = "validator-0=10, validator-1=10, validator-2=10, validator-4=10";
        assert_eq!(sim.judge.view().describe_validators(), now);
        let set = sim
            .judge
            .view()
            .validators_of("validator-0")
            .expect("the node has reported a set");
        assert_eq!(
            (set.0, set.1.get("validator-3"), set.1.get("validator-4")),
            (height, Some(&0), Some(&10))
        );
        tell(&mut sim, 9);
    }
    sim.run(800);
    sim.pass_gate(&[3, 4], false);
    sim.ended(0);
    let report = sim.finish();
    assert_passed(&report);
    assert!(
        report.steps[0]
            .observed
            .starts_with("validator-4 validates with the key of validator-3")
    );
}

#[test]
fn the_report_includes_a_nodes_genesis() {
    let mut sim = Sim::up(&rolling(&[&[1]]));
    sim.began(0);
    sim.stop_batch("roll.1", &[1], false);
    sim.start_batch("roll.1", &[1], false);
    let reports = "a fork at 9".to_owned();
    sim.upgrade_state(
        1,
        false,
        UpgradeState::Genesis {
            reported_genesis: reports,
        },
    );
    assert_eq!(
        sim.report().upgrades[0].nodes[0].genesis.as_deref(),
        Some("a fork at 9")
    );
}

#[test]
fn only_unexpected_exits_are_counted() {
    let mut sim = Sim::up(&rolling(&[&[1]]));
    sim.began(0);
    sim.stop_batch("roll.1", &[1], false);
    sim.exit_with(2, 1);
    let counted = ["validator-1", "validator-2", "unknown"].map(|node| sim.judge.view().restarts(node));
    assert_eq!(counted, [Some(0), Some(1), None]);
}

/// Upgrades node 0, which then reports the old version from `delay` milliseconds after its start, for `time`.
fn report_old_version(delay: u64, time: u64) -> Sim {
    let mut sim = Sim::up(&rolling(&[&[0]]));
    sim.began(0);
    sim.stop_batch("roll.1", &[0], false);
    sim.start_batch("roll.1", &[0], false);
    sim.run(delay);
    let new = std::mem::replace(&mut sim.version[0], "1".to_owned());
    sim.run(time);
    sim.version[0] = new;
    sim
}

#[test]
fn an_upgraded_node_must_keep_its_version() {
    for (delay, time) in [(1000, 200), (8000, 200), (0, 4000)] {
        let report = report_old_version(delay, time).report();
        let finding = assert_finding(&report, "upgrade/version", Class::ExpectationFailed, Some(0));
        assert_eq!((finding.observed.as_str(), finding.step), ("version 1", Some(0)));
        assert_eq!(report.versions["validator-0"], "1");
    }
}

#[test]
fn the_first_polls_after_an_upgrade_may_show_the_old_version() {
    let mut sim = report_old_version(0, 1000);
    sim.run(5000);
    assert_eq!(summarize(&sim.findings), [""; 0]);
    assert_eq!(sim.report().versions["validator-0"], "2");
}
