//! Upgrades: who is excused on the way, when a gate is passed, and what the report says.

use trialnet_model::record::{ProposalState, UpgradeState};
use trialnet_model::upgrade::{Batch, Gate, KeyMove, OnFailure, Proposal, Settings, Strategy, Upgrade};

use super::*;
use crate::GateSeen;

fn upgrade(batches: &[&[usize]]) -> Upgrade {
    let fault = |id: String, nodes: &[usize]| Fault {
        id,
        kind: FaultKind::Upgrade,
        targets: Targets::Nodes(names(nodes)),
        lasts: Lasts::Itself,
        component: None,
        wipe: false,
        on_restart: OnRestart::default(),
    };
    let batch = |(at, nodes): (usize, &&[usize])| Batch {
        forth: fault(format!("roll.{}", at + 1), nodes),
        back: fault(format!("roll.back.{}", at + 1), nodes),
    };
    Upgrade {
        id: "roll".to_owned(),
        to: "2".to_owned(),
        settings: Settings::default(),
        undoes: None,
        keys: None,
        halt: None,
        proposal: None,
        strategy: Strategy::Rolling,
        batches: batches.iter().enumerate().map(batch).collect(),
        pause: Ms(0),
        gate: Gate {
            grow: 2,
            within: Ms::secs(2),
        },
        on_failure: OnFailure::Rollback,
        expect_version: "2".to_owned(),
        max_unavailable: None,
    }
}

/// Four validators that are moved in these batches.
fn rolling(batches: &[&[usize]]) -> Plan {
    let mut plan = plan(4);
    plan.step(Some("roll"), Action::Upgrade(upgrade(batches)));
    plan
}

impl Sim {
    fn moved(&mut self, i: usize, back: bool, state: UpgradeState) {
        self.moved_by("roll", i, back, state);
    }

    fn moved_by(&mut self, id: &str, i: usize, back: bool, state: UpgradeState) {
        let (from, to) = if back { ("2", "1") } else { ("1", "2") };
        self.push(Record::Upgrade {
            id: id.to_owned(),
            node: format!("validator-{i}"),
            from: from.to_owned(),
            to: to.to_owned(),
            back,
            state,
        });
    }

    /// The nodes of a batch are stopped.
    fn leave(&mut self, batch: &str, nodes: &[usize], back: bool) {
        self.fault(batch, FaultState::Planned);
        for &i in nodes {
            self.moved(i, back, UpgradeState::Begun);
            self.exited(i, true);
            self.mode[i] = Mode::Mute(Silence::Refused);
        }
        self.fault(batch, FaultState::Injected);
        self.fault(batch, FaultState::Verified);
    }

    /// They are started as the other version, and answer.
    fn return_as(&mut self, batch: &str, nodes: &[usize], back: bool) {
        self.fault(batch, FaultState::Reverted);
        for &i in nodes {
            self.moved(i, back, UpgradeState::Replaced);
            self.started(i, 2);
            self.mode[i] = Mode::Follows;
            let reports = "it".to_owned();
            self.moved(i, back, UpgradeState::Verified { reports });
        }
        self.fault(batch, FaultState::RevertVerified);
    }

    fn gated(&mut self, nodes: &[usize], back: bool) {
        let height = self.judge.quorum_height();
        for &i in nodes {
            self.moved(i, back, UpgradeState::Gated { height });
        }
    }

    /// A node ends by itself.
    fn ends(&mut self, i: usize, code: i32) {
        let event = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: 101,
            generation: 1,
            code: Some(code),
            signal: None,
            asked: false,
            tail: Vec::new(),
            cause: None,
        };
        self.node(i, event);
        self.mode[i] = Mode::Mute(Silence::Refused);
    }
}

/// Whether the gate is passed at this height, or on whom it waits.
fn gate(sim: &Sim, batch: &str, goal: u64) -> String {
    match sim.judge.gate(batch, goal) {
        GateSeen::Passed(height) => format!("passed at {height}"),
        GateSeen::Ended(node) => format!("{node} ended"),
        GateSeen::Waits(Some(node), _) => format!("waits for {node}"),
        GateSeen::Waits(None, _) => "waits for growth".to_owned(),
    }
}

/// Where from, where to, whether back; when it was begun, replaced, verified, and through its gate or failed.
type Moved<'a> = (
    &'a str,
    &'a str,
    bool,
    i64,
    Option<i64>,
    Option<i64>,
    Option<i64>,
    Option<i64>,
);

fn moves(report: &Report) -> Vec<Moved<'_>> {
    let [upgrade] = report.upgrades.as_slice() else {
        panic!("one upgrade in {:?}", report.upgrades);
    };
    let nodes = upgrade.nodes.iter().map(|one| {
        let verified = one.verified_ms;
        (
            one.node.as_str(),
            one.to.as_str(),
            one.back,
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
fn batches_pass_their_gates() {
    let plan = rolling(&[&[0], &[1, 2]]);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    assert!(sim.judge.are_free(&names(&[0, 1, 2, 3])));
    assert!(sim.report().mixed.is_empty() && sim.report().versions.is_empty());
    sim.leave("roll.1", &[0], false);
    assert_eq!(gate(&sim, "roll.1", 0), "validator-0 ended");
    assert_eq!(gate(&sim, "roll.2", 0), "waits for validator-1");
    let gone = |sim: &Sim| ["validator-0", "validator-1"].map(|node| sim.judge.is_gone(node));
    assert_eq!(gone(&sim), [true, false]);
    sim.run(1000);
    sim.return_as("roll.1", &[0], false);
    assert_eq!(gone(&sim), [false, false]);
    assert_eq!(gate(&sim, "roll.1", 0), "waits for validator-0");
    sim.run(600);
    let q = sim.judge.quorum_height();
    assert_eq!(gate(&sim, "roll.1", q), format!("passed at {q}"));
    assert_eq!(gate(&sim, "roll.1", q + 1), "waits for growth");
    // Until it has passed, whatever its node does is the upgrade's doing.
    assert!(!sim.judge.are_free(&names(&[0])) && sim.judge.are_free(&names(&[1, 2, 3])));
    assert_eq!(sim.judge.moved_of("roll"), 0);
    sim.gated(&[0], false);
    assert!(sim.judge.are_free(&names(&[0])));
    assert_eq!((sim.judge.moved_of("roll"), sim.judge.moved_of("other")), (1, 0));
    sim.leave("roll.2", &[1, 2], false);
    sim.live = false;
    sim.run(1000);
    sim.return_as("roll.2", &[1, 2], false);
    sim.live = true;
    sim.run(800);
    sim.gated(&[1], false);
    // The batch is not over before its last node has passed.
    assert!(!sim.judge.are_free(&names(&[1])));
    sim.gated(&[2], false);
    assert!(sim.judge.are_free(&names(&[1, 2])));
    sim.ended(0);
    let report = sim.finish();
    passes(&report);
    let second = |node| (node, "2", false, 1600, Some(2600), Some(2600), Some(3400), None);
    assert_eq!(
        moves(&report),
        [
            ("validator-0", "2", false, 0, Some(1000), Some(1000), Some(1600), None),
            second("validator-1"),
            second("validator-2"),
        ]
    );
    let mixed: Vec<_> = report
        .mixed
        .iter()
        .map(|mixed| (mixed.versions.join(" "), mixed.from_ms, mixed.to_ms))
        .collect();
    assert_eq!(mixed, [("1 2".to_owned(), 1000, None)]);
    let versions: Vec<&str> = report.versions.values().map(String::as_str).collect();
    assert_eq!(versions, ["2", "2", "2", "1"]);
    let faults: Vec<&str> = report.faults.iter().map(|fault| fault.id.as_str()).collect();
    assert_eq!(faults, ["roll.1", "roll.2"]);
    assert!(
        report.steps[0].seen.starts_with("3 of 3 nodes moved to 2"),
        "{:?}",
        report.steps
    );
}

/// A node ends as the new version. It goes back, and is judged as ever from then on.
#[test]
fn a_batch_that_fails_goes_back() {
    for back in [true, false] {
        let mut sim = Sim::up(&rolling(&[&[1]]));
        sim.run(1000);
        sim.began(0);
        sim.leave("roll.1", &[1], false);
        sim.run(400);
        sim.return_as("roll.1", &[1], false);
        sim.ends(1, 3);
        assert_eq!(gate(&sim, "roll.1", 0), "validator-1 ended");
        assert_eq!(sim.codes(), [""; 0]);
        sim.moved(
            1,
            false,
            UpgradeState::Failed {
                code: "upgrade/exited".to_owned(),
                expected: "it runs".to_owned(),
                seen: "it ended".to_owned(),
            },
        );
        assert_eq!(sim.told(), [("upgrade/exited", Some("validator-1"), Some(7), 1000)]);
        assert_eq!(sim.found[0].class, Class::ExpectationFailed);
        assert_eq!(
            (sim.found[0].step, sim.found[0].seen.as_str()),
            (Some(0), "it ended: node exited with code 3")
        );
        // Nothing is left to wait for: whoever wants the node may have it.
        assert!(sim.judge.are_free(&names(&[1])));
        if back {
            sim.leave("roll.back.1", &[1], true);
            sim.run(400);
            sim.return_as("roll.back.1", &[1], true);
            sim.run(1000);
            sim.gated(&[1], true);
        } else {
            sim.run(1400);
        }
        sim.mode[1] = Mode::Mute(Silence::Timeout);
        sim.run(8000);
        let told = sim.told();
        let report = sim.judge.report();
        if back {
            assert_eq!(told[1..], [("liveness/hang", Some("validator-1"), Some(16), 3000)]);
            assert_eq!(
                moves(&report),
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
            assert_eq!(report.steps[0].seen, "0 of 1 nodes moved to 2; back again: validator-1");
            let mixed: Vec<_> = report.mixed.iter().map(|mixed| mixed.to_ms).collect();
            assert_eq!(mixed, [Some(1800)]);
        } else {
            // It is left as it is, and everybody knows why.
            assert_eq!(told.len(), 1, "{told:?}");
            assert_eq!(report.steps[0].seen, "0 of 1 nodes moved to 2");
        }
    }
}

/// A node of a batch is gone since another fault struck it, or by itself.
#[test]
fn a_gate_waits_for_who_was_struck_meanwhile() {
    for (kind, target, over, seen) in [
        (FaultKind::Kill, 1, false, "waits for validator-1"),
        (FaultKind::Pause, 1, false, "waits for validator-1"),
        (FaultKind::Kill, 1, true, "validator-1 ended"),
        (FaultKind::Kill, 2, false, "validator-1 ended"),
        (FaultKind::Pause, 2, false, "validator-1 ended"),
        (FaultKind::Isolate, 1, false, "validator-1 ended"),
    ] {
        let mut plan = rolling(&[&[1]]);
        let other = plan.with_fault("other", kind.clone(), &[target], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.leave("roll.1", &[1], false);
        sim.return_as("roll.1", &[1], false);
        assert_eq!(sim.judge.are_free(&names(&[target])), target != 1);
        sim.inject(other);
        let holds = kind != FaultKind::Isolate;
        assert_eq!(sim.judge.are_free(&names(&[2])), !(holds && target == 2), "{kind:?}");
        if over {
            sim.revert("other");
        }
        sim.ends(1, 0);
        assert_eq!(gate(&sim, "roll.1", 0), seen, "{kind:?} {target} {over}");
    }
}

/// What becomes of a node at its gate says nothing of the next batch, nor of another fault that is on the node.
#[test]
fn a_gate_is_that_of_one_batch() {
    for fails in [false, true] {
        let mut plan = rolling(&[&[0], &[1]]);
        let cut = plan.with_fault("cut", FaultKind::Isolate, &[0], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.inject(cut);
        sim.leave("roll.1", &[0], false);
        sim.return_as("roll.1", &[0], false);
        if fails {
            let failed = UpgradeState::Failed {
                code: "upgrade/behind".to_owned(),
                expected: "it is with the others".to_owned(),
                seen: "it is not".to_owned(),
            };
            sim.moved(0, false, failed);
        } else {
            sim.gated(&[0], false);
        }
        let over = ["roll.1", "roll.2", "cut"].map(|id| sim.judge.is_over(id));
        assert_eq!(over, [true, false, false], "{fails}");
    }
}

/// Another fault on a node of a batch: who is cut off, halted or gone for it is not waited for, who is only slower is.
#[test]
fn a_batch_comes_back_although_its_nodes_are_slower() {
    for (kind, waits) in [
        (FaultKind::Pause, false),
        (FaultKind::Kill, false),
        (FaultKind::Isolate, false),
        (
            FaultKind::Misbehave {
                how: "wrong-hash".to_owned(),
                byzantine: false,
            },
            true,
        ),
    ] {
        let mut plan = rolling(&[&[1, 2]]);
        let other = plan.with_fault("other", kind.clone(), &[1], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.leave("roll.1", &[1, 2], false);
        sim.return_as("roll.1", &[1, 2], false);
        sim.inject(other);
        sim.mode[1] = Mode::Stays;
        sim.run(800);
        // Only node 2 has come back; node 1 has to be near, all the same.
        assert_eq!(sim.judge.report().faults[0].recovery_ms.is_none(), waits, "{kind:?}");
    }
}

/// Once its nodes were with the others a batch may still lose one before the network has grown.
#[test]
fn who_falls_behind_again_is_waited_for() {
    for (behind, silent, seen) in [
        (5, false, "passed"),
        (6, false, "waits for validator-1"),
        (0, true, "waits for validator-1"),
    ] {
        let mut sim = Sim::up(&rolling(&[&[1]]));
        sim.began(0);
        sim.leave("roll.1", &[1], false);
        sim.return_as("roll.1", &[1], false);
        sim.run(2000);
        sim.mode[1] = Mode::Unseen;
        sim.at += 1;
        if silent {
            sim.silent(1, Silence::Timeout);
        } else {
            sim.sample(1, sim.tip - behind);
        }
        let gate = gate(&sim, "roll.1", 5);
        assert!(gate.starts_with(seen), "{gate}");
    }
}

/// An upgrade wants its nodes to end by themselves with block 12 as their last; that may have been seen a little late.
#[test]
fn a_node_that_ends_at_its_height_does_what_it_has_to() {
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
        assert_eq!(sim.judge.halted("validator-1", 12), None);
        sim.ends(1, code);
        assert_eq!(
            sim.judge.halted("validator-1", 12).map(|halted| halted.is_ok()),
            Some(fits),
            "{height} {code}"
        );
        assert_eq!(
            sim.codes(),
            if fits { vec![] } else { vec!["liveness/exit"] },
            "{height} {code}"
        );
        if fits {
            // Nobody has taken it yet, and it has not to come back by itself; nor has the chain to go on.
            assert!(sim.judge.are_free(&names(&[1])));
            sim.live = false;
            sim.run(8000);
            assert_eq!(sim.codes(), [""; 0]);
            sim.fault("roll.1", FaultState::Planned);
            sim.fault("roll.1", FaultState::Injected);
            assert!(!sim.judge.are_free(&names(&[1])));
        }
    }
}

#[test]
fn who_is_struck_before_its_height_may_still_get_there() {
    for (target, waits) in [(1, true), (2, false)] {
        let mut plan = rolling(&[&[0, 1, 2, 3]]);
        let other = plan.with_fault("other", FaultKind::Kill, &[target], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(other);
        sim.exited(1, true);
        assert_eq!(sim.judge.halted("validator-1", 99).is_none(), waits);
        assert_eq!(sim.judge.stands("validator-1", 99).is_none(), waits);
    }
}

/// Two thirds of `max_stall` before a node leaves, and as much again afterwards.
#[test]
fn a_stall_is_counted_through_the_batches() {
    for (by_upgrade, codes) in [(true, vec!["liveness/stall"]), (false, vec![])] {
        let mut plan = rolling(&[&[0]]);
        let other = plan.with_fault("other", FaultKind::Isolate, &[0], Lasts::UntilHealed);
        let time = plan.invariants.max_stall.0 * 2 / 3;
        let mut sim = Sim::up(&plan);
        sim.live = false;
        sim.run(time);
        match by_upgrade {
            true => sim.leave("roll.1", &[0], false),
            false => sim.inject(other),
        }
        sim.run(time);
        assert_eq!(sim.codes(), codes);
    }
}

/// A later step has brought a node through its gate, so that its end is no matter of the upgrade that had failed; unless that was of others too.
#[test]
fn a_later_step_mends_what_has_failed() {
    for (first, codes) in [
        (&[0][..], vec!["upgrade/exited", "liveness/exit"]),
        (&[0, 1], vec!["upgrade/exited"]),
    ] {
        let mut plan = rolling(&[first]);
        let mut later = upgrade(&[&[0]]);
        (later.id, later.batches[0].forth.id) = ("mend".to_owned(), "mend.1".to_owned());
        plan.step(Some("mend"), Action::Upgrade(later));
        let mut sim = Sim::up(&plan);
        sim.leave("roll.1", first, false);
        let (code, expected, seen) = ("upgrade/exited".to_owned(), String::new(), String::new());
        sim.moved(0, false, UpgradeState::Failed { code, expected, seen });
        sim.fault("mend.1", FaultState::Planned);
        sim.started(0, 2);
        for state in [UpgradeState::Begun, UpgradeState::Gated { height: 3 }] {
            sim.moved_by("mend", 0, false, state);
        }
        sim.ends(0, 1);
        assert_eq!(sim.codes(), codes);
    }
}

/// A chain that has decided on a plan stands still at its height, and only for that.
#[test]
fn a_chain_stands_still_for_a_plan_of_its_own() {
    for (id, height, stalls) in [("roll", 7, false), ("roll", 8, true), ("other", 7, true)] {
        let mut upgrade = upgrade(&[&[0, 1, 2, 3]]);
        upgrade.proposal = Some(Proposal {
            plan: "v2".to_owned(),
            height,
            voting: Ms::secs(1),
        });
        let mut plan = plan(4);
        plan.network.block_time = Ms(1500);
        plan.step(Some("roll"), Action::Upgrade(upgrade));
        let mut sim = Sim::up(&plan);
        sim.push(Record::Proposal {
            id: id.to_owned(),
            plan: "v2".to_owned(),
            height,
            state: ProposalState::Passed,
        });
        sim.run(600);
        sim.mode[0] = Mode::Stays;
        sim.run(400);
        sim.live = false;
        // Three blocks long nobody has to go on. Who comes to that height later has not made it.
        sim.run(4000);
        sim.mode[0] = Mode::Follows;
        sim.run(400);
        assert_eq!(sim.judge.stands("validator-1", 7), None);
        sim.run(200);
        sim.mode[2] = Mode::Mute(Silence::Timeout);
        sim.run(1000);
        assert_eq!(sim.judge.stands("validator-1", 7), Some(Ok(())));
        assert_eq!(sim.judge.stands("validator-1", 8), None);
        assert_eq!(sim.judge.stands("validator-2", 7), None, "it does not answer");
        assert_eq!(
            sim.codes(),
            if stalls { vec!["liveness/stall"] } else { vec![] },
            "{id} {height}"
        );
    }
}

/// Node 3 gives its key, and with it its vote, to node 4.
#[test]
fn a_vote_goes_with_its_key() {
    let mut upgrade = upgrade(&[&[3, 4]]);
    upgrade.keys = Some(KeyMove {
        from: "validator-3".to_owned(),
        to: "validator-4".to_owned(),
        power: 10,
    });
    let mut plan = plan(5);
    plan.network.nodes[4].power = 0;
    plan.step(Some("roll"), Action::Upgrade(upgrade));
    let mut sim = Sim::up(&plan);
    // The chain's set names the keys, and those stand for who had them at first.
    let tell = |sim: &mut Sim, height| {
        let powers = names(&[0, 1, 2, 3, 4]).into_iter().zip([10, 10, 10, 10, 0]).collect();
        sim.push(Record::Validators {
            node: "validator-0".to_owned(),
            sent: Ms(sim.at),
            height,
            powers,
        });
    };
    tell(&mut sim, 2);
    sim.began(0);
    sim.leave("roll.1", &[3, 4], false);
    assert_eq!(
        sim.judge.validator_words(),
        "validator-0=10, validator-1=10, validator-2=10, validator-3=10"
    );
    sim.run(400);
    sim.return_as("roll.1", &[3, 4], false);
    for height in [2, 9] {
        let now = "validator-0=10, validator-1=10, validator-2=10, validator-4=10";
        assert_eq!(sim.judge.validator_words(), now);
        let set = sim.judge.validators_of("validator-0").expect("it has told");
        assert_eq!(
            (set.0, set.1.get("validator-3"), set.1.get("validator-4")),
            (height, Some(&0), Some(&10))
        );
        tell(&mut sim, 9);
    }
    sim.run(800);
    sim.gated(&[3, 4], false);
    sim.ended(0);
    let report = sim.finish();
    passes(&report);
    assert!(
        report.steps[0]
            .seen
            .starts_with("validator-4 validates with the key of validator-3")
    );
}

#[test]
fn what_a_node_says_of_its_genesis_is_reported() {
    let mut sim = Sim::up(&rolling(&[&[1]]));
    sim.began(0);
    sim.leave("roll.1", &[1], false);
    sim.return_as("roll.1", &[1], false);
    let reports = "a fork at 9".to_owned();
    sim.moved(1, false, UpgradeState::Genesis { reports });
    assert_eq!(
        sim.report().upgrades[0].nodes[0].genesis.as_deref(),
        Some("a fork at 9")
    );
}

#[test]
fn only_ends_without_a_cause_are_counted() {
    let mut sim = Sim::up(&rolling(&[&[1]]));
    sim.began(0);
    sim.leave("roll.1", &[1], false);
    sim.ends(2, 1);
    let counted = ["validator-1", "validator-2", "nobody"].map(|node| sim.judge.restarts(node));
    assert_eq!(counted, [Some(0), Some(1), None]);
}
