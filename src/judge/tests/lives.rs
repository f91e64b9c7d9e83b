//! What each fault explains, of whom, and for how long.

use trialnet_model::{Attach, Fill, Outage, Removal, Repeat, Stress};

use super::rehearsal::rehearsed;
use super::*;

const SETTLE: u64 = 5000;

impl Sim {
    /// The codes of what was found, in that order.
    pub(super) fn codes(&self) -> Vec<&str> {
        self.found.iter().map(|finding| finding.code.as_str()).collect()
    }

    /// The same, each with its node, its height and its moment.
    pub(super) fn told(&self) -> Vec<(&str, Option<&str>, Option<u64>, i64)> {
        let told = self.found.iter().map(|finding| {
            let Finding {
                code,
                node,
                height,
                since_ms,
                ..
            } = finding;
            (code.as_str(), node.as_deref(), *height, *since_ms)
        });
        told.collect()
    }
}

fn misbehaves(how: &str) -> FaultKind {
    FaultKind::Misbehave {
        how: how.to_owned(),
        byzantine: false,
    }
}

const fn fill(percent: u8) -> FaultKind {
    FaultKind::Fill(Fill { percent, size: 1 })
}

const fn stress(cpu: u32) -> FaultKind {
    FaultKind::Stress(Stress {
        cpu,
        memory: 1,
        fill: None,
        drops: false,
    })
}

/// That a node does not answer, that it ends by itself, that somebody ends it: what is not the fault's doing is found.
#[test]
fn a_fault_explains_what_its_kind_does_and_no_more() {
    for (kind, silence, exit, end) in [
        (FaultKind::Kill, true, true, true),
        (FaultKind::Stop, true, true, true),
        (FaultKind::Restart, true, true, true),
        (FaultKind::Remove(Removal::Force), true, true, true),
        (FaultKind::Drain, true, true, true),
        (FaultKind::Machine(Outage::Pause), true, true, true),
        (FaultKind::Cordon, false, false, false),
        (FaultKind::Pause, true, false, false),
        (FaultKind::ReadOnly, true, true, true),
        (fill(100), true, true, true),
        (fill(99), false, false, false),
        (stress(1), true, false, false),
        (stress(0), false, false, false),
        (FaultKind::Isolate, false, false, false),
        (misbehaves("hang"), true, false, true),
        (misbehaves("crash"), true, true, true),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", kind.clone(), &[1], Lasts::UntilHealed);
        let played = |happens: &dyn Fn(&mut Sim)| {
            let mut sim = Sim::up(&plan);
            sim.inject(step);
            happens(&mut sim);
            sim.codes().join(", ")
        };
        let found = |explained: bool, code: &str| if explained { String::new() } else { code.to_owned() };
        let silent = played(&|sim| {
            sim.mode[1] = Mode::Mute(Silence::Timeout);
            sim.run(4400);
        });
        assert_eq!(silent, found(silence, "liveness/hang"), "{kind:?}");
        assert_eq!(
            played(&|sim| sim.exited(1, false)),
            found(exit, "liveness/exit"),
            "{kind:?}"
        );
        let ended = played(&|sim| sim.exited(1, true));
        assert_eq!(ended, found(end, "infra/fault-stronger"), "{kind:?}");
    }
}

/// A node that was killed and started again ends by itself before anybody has seen that the kill is over.
#[test]
fn what_was_started_again_ends_by_itself() {
    for (kind, component, found) in [
        (FaultKind::Kill, None, true),
        (FaultKind::Stop, None, true),
        // The others may end for the one that was killed.
        (FaultKind::Kill, Some("app"), false),
        (FaultKind::ReadOnly, None, false),
        (misbehaves("crash"), None, false),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", kind.clone(), &[1], Lasts::UntilHealed);
        plan.fault_mut(step).component = component.map(str::to_owned);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.exited(1, true);
        sim.started(1, 2);
        sim.exited(1, false);
        assert_eq!(
            sim.codes(),
            if found { vec!["liveness/exit"] } else { vec![] },
            "{kind:?}"
        );
    }
}

/// Of several processes of a node one may end for another that was killed, before its own end is asked for: also when the node was killed before.
#[test]
fn a_node_in_its_second_life_is_killed_again() {
    let mut plan = plan(4);
    let first = plan.with_fault("first", FaultKind::Kill, &[1], Lasts::UntilHealed);
    plan.with_fault("second", FaultKind::Kill, &[1], Lasts::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(first, 1);
    sim.restart("first", 1);
    sim.run(2000);
    sim.fault("second", FaultState::Planned);
    sim.exited(1, false);
    assert_eq!(sim.codes(), Vec::<String>::new());
    sim.started(1, 3);
    sim.exited(1, false);
    assert_eq!(sim.codes(), ["liveness/exit"], "nobody has killed its third life");
}

/// Where a `start` has brought a node back, its silence is its own; where the fault still holds it, or struck while the step ran, it is the fault's.
#[test]
fn a_start_ends_what_held_a_process_down() {
    use BackendKind::{Kubernetes, Memory};
    for (kind, lasts, backend, before, over) in [
        (FaultKind::Kill, Lasts::UntilHealed, Memory, true, true),
        (FaultKind::Kill, Lasts::UntilHealed, Memory, false, false),
        (FaultKind::Kill, Lasts::Platform, Memory, true, true),
        (FaultKind::Kill, Lasts::Platform, Kubernetes, true, false),
        (FaultKind::ReadOnly, Lasts::UntilHealed, Memory, true, false),
        (
            FaultKind::Machine(Outage::Stop),
            Lasts::UntilHealed,
            Memory,
            true,
            false,
        ),
        (FaultKind::Pause, Lasts::UntilHealed, Memory, true, false),
        (misbehaves("crash"), Lasts::UntilHealed, Memory, true, true),
        (misbehaves("hang"), Lasts::UntilHealed, Memory, true, false),
    ] {
        let mut plan = plan(4);
        plan.backend = backend;
        let fault = plan.with_fault("f", kind.clone(), &[1], lasts);
        let start = plan.step(None, Action::Start { nodes: names(&[1]) });
        let mut sim = Sim::up(&plan);
        if before {
            sim.inject(fault);
        }
        sim.run(200);
        sim.began(start);
        sim.run(200);
        sim.started(1, 2);
        if !before {
            sim.inject(fault);
        }
        sim.ended(start);
        sim.run(1000);
        sim.mode[1] = Mode::Mute(Silence::Timeout);
        sim.run(4400);
        let found = if over { vec!["liveness/hang"] } else { vec![] };
        assert_eq!(sim.codes(), found, "{kind:?} {lasts:?} {backend:?} {before}");
    }
}

/// Another pod has taken the place of one of two targets. It has as long to come up as after a revert.
#[test]
fn a_target_that_was_replaced_is_judged_after_a_while() {
    let mut plan = plan(7);
    let step = plan.with_fault("f", FaultKind::Pause, &[5, 6], Lasts::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(600);
    sim.inject(step);
    sim.mode[5] = Mode::Mute(Silence::Timeout);
    sim.mode[6] = Mode::Mute(Silence::Timeout);
    sim.run(1200);
    sim.push(Record::Fault {
        id: "f".to_owned(),
        state: FaultState::Dropped,
        targets: names(&[6]),
        detail: "another pod".to_owned(),
    });
    sim.run(SETTLE + 3000);
    assert_eq!(sim.told(), []);
    sim.run(2000);
    // Its silence is recorded once a second, the last time with an excuse at the very end of that while.
    assert_eq!(sim.told(), [("liveness/hang", Some("validator-6"), Some(5), 6800)]);
    let report = sim.report();
    assert_eq!(report.faults[0].targets, names(&[5, 6]));
    assert_eq!(report.faults[0].dropped, [("validator-6".to_owned(), 1800)].into());
}

/// After its revert a fault explains for a while that a node is behind: for the limit of the `recovery` that is expected of it, or that of all others.
#[test]
fn the_time_to_come_back_is_that_of_the_faults_own_recovery() {
    for (of, patience) in [("f", 1000), ("other", SETTLE)] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", FaultKind::Pause, &[1], Lasts::For(Ms(2000)));
        plan.with_fault("other", FaultKind::Pause, &[1], Lasts::For(Ms(2000)));
        plan.with_expect(What::Recovery { of: of.to_owned() }, None, Window::Within(Ms(1000)));
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Stays;
        sim.run(2000);
        sim.revert("f");
        sim.run(patience + 3400);
        // The first sample after that while.
        let since = 2000 + i64::try_from(patience).unwrap() + 1000;
        assert_eq!(sim.told(), [("liveness/lag", Some("validator-1"), Some(2), since)]);
    }
}

/// Whoever was the proposer is held, as the first record says; later ones may name nobody.
#[test]
fn a_leader_is_struck_once_it_is_known() {
    let mut plan = plan(4);
    let step = plan.with_fault("f", FaultKind::Pause, &[], Lasts::UntilHealed);
    plan.fault_mut(step).targets = Targets::Leader {
        among: names(&[0, 1, 2, 3]),
    };
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.push(Record::Fault {
        id: "f".to_owned(),
        state: FaultState::Planned,
        targets: names(&[2]),
        detail: String::new(),
    });
    sim.fault("f", FaultState::Injected);
    sim.fault("f", FaultState::Verified);
    for node in [2, 3] {
        sim.mode[node] = Mode::Mute(Silence::Timeout);
    }
    sim.live = false;
    sim.run(4400);
    assert_eq!(sim.report().faults[0].targets, names(&[2]));
    let hangs = |finding: &&Finding| finding.code == "liveness/hang";
    let hanging: Vec<_> = sim.found.iter().filter(hangs).map(|finding| &finding.node).collect();
    assert_eq!(hanging, [&Some("validator-3".to_owned())]);
}

/// The samples of a node after a fault, or after the last step, one each 200 ms: how far behind the others each is, and when it is with them again.
#[test]
fn three_samples_in_a_row_with_the_others_are_a_recovery() {
    for (behind, back) in [
        (&[0, 0, 0][..], Some(600)),
        (&[0, 0, 6, 0, 0], None),
        (&[0, 0, 6, 0, 0, 0], Some(1200)),
        // None counts that is not above the highest height of before.
        (&[5, 5, 5, 5, 5, 5, 5, 5], Some(1600)),
        (&[6; 12], None),
    ] {
        for last in [false, true] {
            let mut plan = plan(4);
            let step = plan.with_fault("f", FaultKind::Pause, &[1], Lasts::For(Ms(1000)));
            let mut sim = Sim::up(&plan);
            sim.inject(step);
            sim.mode[1] = Mode::Unseen;
            sim.run(1000);
            sim.revert("f");
            if last {
                sim.push(Record::Phase(Phase::Settling));
            }
            let mut settled = None;
            for (at, by) in (1..).zip(behind) {
                sim.run(200);
                sim.sample(1, sim.tip - by);
                if sim.judge.settled().is_ok() {
                    settled.get_or_insert(200 * at);
                }
            }
            let recovered = sim.judge.report().faults[0].recovery_ms;
            assert_eq!(if last { settled } else { recovered }, back, "{behind:?}");
        }
    }
}

/// Of two targets one is back, and falls behind again before the other is.
#[test]
fn who_was_back_once_is_not_waited_for_again() {
    let mut plan = plan(7);
    let step = plan.with_fault("f", FaultKind::Pause, &[1, 2], Lasts::For(Ms(1000)));
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.mode[1] = Mode::Unseen;
    sim.mode[2] = Mode::Unseen;
    sim.run(1000);
    sim.revert("f");
    for (one, other) in [(0, 9), (0, 9), (0, 9), (9, 0), (9, 0), (9, 0)] {
        sim.run(200);
        sim.sample(1, sim.tip.saturating_sub(one));
        sim.sample(2, sim.tip.saturating_sub(other));
    }
    assert_eq!(sim.judge.report().faults[0].recovery_ms, Some(1200));
}

/// Whether recovery can begin before anybody has seen that the fault is gone. Where it can, its limit runs from the step's begin.
#[test]
fn a_recovery_waits_for_what_has_to_be_taken_back() {
    use FaultState::{NoEffect, Reverted};
    let timed = Lasts::For(Ms(1000));
    for (kind, lasts, backend, state, waits) in [
        (FaultKind::Isolate, timed, BackendKind::Memory, None, true),
        (FaultKind::Isolate, Lasts::UntilHealed, BackendKind::Memory, None, false),
        (
            FaultKind::Isolate,
            Lasts::UntilHealed,
            BackendKind::Memory,
            Some(Reverted),
            true,
        ),
        (
            FaultKind::Isolate,
            Lasts::UntilHealed,
            BackendKind::Memory,
            Some(NoEffect),
            false,
        ),
        (
            FaultKind::Pause,
            Lasts::UntilHealed,
            BackendKind::Memory,
            Some(Reverted),
            true,
        ),
        (FaultKind::Kill, timed, BackendKind::Memory, None, true),
        (FaultKind::Kill, Lasts::UntilHealed, BackendKind::Memory, None, false),
        (FaultKind::Kill, Lasts::Platform, BackendKind::Memory, None, false),
        (FaultKind::Kill, Lasts::Platform, BackendKind::Kubernetes, None, true),
    ] {
        let mut plan = plan(4);
        plan.backend = backend;
        let step = plan.with_fault("f", kind.clone(), &[1], lasts);
        let back = plan.with_expect(What::Recovery { of: "f".to_owned() }, None, Window::Within(Ms(2000)));
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Stays;
        sim.run(200);
        sim.began(back);
        if let Some(state) = state {
            sim.fault("f", state);
        }
        sim.run(2400);
        let decided = sim.found.iter().any(|finding| finding.code == "expect/recovery");
        assert_eq!(decided, !waits, "{kind:?} {lasts:?} {state:?}");
    }
}

/// A `start` brings a killed node back, and takes its time: recovery waits for that, but for no start of another node.
#[test]
fn a_recovery_waits_for_the_start_of_its_target() {
    for (kind, node, waits) in [
        (FaultKind::Kill, 1, true),
        (FaultKind::Kill, 2, false),
        (FaultKind::Pause, 1, false),
    ] {
        let mut plan = plan(4);
        let fault = plan.with_fault("f", kind.clone(), &[1], Lasts::UntilHealed);
        let back = plan.with_expect(What::Recovery { of: "f".to_owned() }, None, Window::Within(Ms(2000)));
        let start = plan.step(None, Action::Start { nodes: names(&[node]) });
        let mut sim = Sim::up(&plan);
        sim.inject(fault);
        sim.mode[1] = Mode::Stays;
        sim.began(back);
        sim.began(start);
        sim.run(2400);
        assert_eq!(sim.codes().contains(&"expect/recovery"), !waits, "{kind:?} {node}");
    }
}

/// What has to be gone when the last step is over: everything but processes that are to stay dead.
#[test]
fn only_the_dead_stay_as_they_are_at_the_end() {
    for (kind, lasts, backend, stays) in [
        (FaultKind::Kill, Lasts::UntilHealed, BackendKind::Memory, true),
        (FaultKind::Kill, Lasts::Platform, BackendKind::Memory, true),
        (FaultKind::Kill, Lasts::Platform, BackendKind::Kubernetes, false),
        (FaultKind::Kill, Lasts::For(Ms(1000)), BackendKind::Memory, false),
        (FaultKind::Pause, Lasts::UntilHealed, BackendKind::Memory, false),
    ] {
        let mut plan = plan(4);
        plan.backend = backend;
        let step = plan.with_fault("f", kind.clone(), &[1], lasts);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.mode[1] = Mode::Mute(Silence::Refused);
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        let settled = sim.judge.settled();
        assert_eq!(settled.is_ok(), stays, "{kind:?} {lasts:?} {backend:?}");
        assert!(
            settled
                .err()
                .is_none_or(|awaited| awaited.starts_with("the revert of \"f\""))
        );
    }
}

/// A node is started late. It is judged once it has been with the others, or when its time to come in is over.
#[test]
fn a_late_node_has_come_in_once_it_is_near_the_others() {
    for (behind, joined) in [(5, true), (6, false)] {
        let mut plan = plan(5);
        plan.network.nodes[4].start = Start::Manual;
        let start = plan.step(None, Action::Start { nodes: names(&[4]) });
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.began(start);
        sim.started(4, 1);
        sim.mode[4] = Mode::Unseen;
        sim.sample(4, sim.tip - behind);
        sim.ended(start);
        sim.mode[4] = Mode::Mute(Silence::Timeout);
        sim.run(SETTLE);
        assert_eq!(sim.codes(), if joined { vec!["liveness/hang"] } else { vec![] });
        sim.run(4000);
        let since = if joined { 1600 } else { 5600 };
        assert_eq!(
            sim.told()[0],
            (
                "liveness/hang",
                Some("validator-4"),
                Some(sim.judge.height("validator-4").unwrap()),
                since
            )
        );
    }
    // Without a single block it is nowhere near, however low the others are.
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    let start = plan.step(None, Action::Start { nodes: names(&[4]) });
    let mut sim = Sim::up(&plan);
    sim.began(start);
    sim.started(4, 1);
    sim.sample(4, 0);
    sim.ended(start);
    sim.mode[4] = Mode::Mute(Silence::Timeout);
    sim.run(4800);
    assert_eq!(sim.codes(), [""; 0]);
}

/// The effect of a fault vanished. What was judged while it was on proves nothing; what was before or after it does.
#[test]
fn a_flawed_fault_spoils_what_is_judged_under_it() {
    for (before, reverted, seen, spoilt) in [
        (true, true, true, false),
        (true, false, true, true),
        (false, false, true, false),
        (true, false, false, true),
    ] {
        let mut plan = plan(4);
        let fault = plan.with_fault("f", FaultKind::Isolate, &[3], Lasts::UntilHealed);
        let peers = plan.with_expect(What::Peers(at_least(1)), Some(&[0]), Window::Now);
        let mut sim = Sim::up(&plan);
        let strike = |sim: &mut Sim| {
            sim.inject(fault);
            sim.fault("f", FaultState::NoEffect);
        };
        if before {
            strike(&mut sim);
        }
        if reverted {
            sim.revert("f");
        }
        sim.run(200);
        sim.began(peers);
        sim.run(200);
        if seen {
            sim.push(Record::Peers {
                node: "validator-0".to_owned(),
                sent: Ms(sim.at),
                count: 3,
                names: Vec::new(),
            });
        }
        sim.run(6000);
        if !before {
            strike(&mut sim);
        }
        let answer = sim.judge.answer(peers);
        assert_eq!(matches!(answer, Answer::Inconclusive(_)), spoilt, "{answer:?}");
        // That nothing was seen has a cause then, and its class.
        let report = sim.judge.report();
        let unseen = report
            .findings
            .iter()
            .find(|finding| finding.code == "evidence/not-evaluated");
        assert_eq!(
            unseen.map(|finding| finding.class),
            (!seen).then_some(Class::Infrastructure)
        );
    }
}

#[test]
fn the_step_of_a_fault_says_how_it_went() {
    use verdict::StepEnd;
    for (state, end, seen) in [
        (None, StepEnd::Ok, "verified after 0s"),
        (
            Some(FaultState::NoEffect),
            StepEnd::Failed,
            "the effect of \"f\" vanished",
        ),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", FaultKind::Isolate, &[3], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        if let Some(state) = state {
            sim.fault("f", state);
        }
        let told = &sim.judge.report().steps[step];
        assert_eq!((told.state, told.seen.as_str()), (end, seen));
    }
}

/// A fault strikes a second time: recovery is that from the last time, and a time that never comes is missed.
#[test]
fn a_repeated_fault_is_over_after_its_last_time() {
    for comes in [true, false] {
        let mut plan = plan(4);
        let first = plan.with_fault("first", FaultKind::Isolate, &[3], Lasts::For(Ms(1000)));
        let flap = plan.with_fault("flap", FaultKind::Isolate, &[3], Lasts::For(Ms(1000)));
        let again = Fault {
            id: "flap.2".to_owned(),
            ..plan.fault_mut(flap).clone()
        };
        plan.repeats.push(Repeat {
            step: flap,
            after: Ms(5000),
            fault: again,
        });
        let of = "flap".to_owned();
        let back = plan.with_expect(What::Recovery { of }, None, Window::Within(Ms(2000)));
        let mut sim = Sim::up(&plan);
        for step in [first, flap] {
            sim.inject(step);
            sim.mode[3] = Mode::Stays;
            sim.run(1000);
            sim.mode[3] = Mode::Follows;
            sim.revert(["first", "flap"][step]);
            sim.run(800);
        }
        assert!(matches!(sim.expect(back, 3000), Answer::Pending(_)));
        if comes {
            for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
                sim.fault("flap.2", state);
            }
            sim.mode[3] = Mode::Stays;
            sim.run(1000);
            sim.mode[3] = Mode::Follows;
            sim.revert("flap.2");
            sim.run(800);
            assert!(matches!(sim.judge.answer(back), Answer::Met(_)));
            passes(&sim.finish());
        } else {
            let report = sim.finish();
            let missed: Vec<_> = report
                .findings
                .iter()
                .map(|finding| (finding.code.as_str(), finding.step))
                .collect();
            let code = "evidence/not-evaluated";
            assert_eq!(missed, [(code, Some(back)), (code, Some(flap))]);
        }
    }
}

#[test]
fn a_fault_is_over_when_nothing_more_is_heard_of_it() {
    use FaultState::*;
    for (states, over) in [
        (&[][..], false),
        (&[Planned, Verified, Reverted], false),
        (&[Planned, Verified, RevertVerified], true),
        (&[Planned, NoEffect], true),
        (&[Planned, Verified, RevertFailed], true),
        (&[Skipped], true),
    ] {
        let mut plan = plan(4);
        plan.with_fault("f", FaultKind::Isolate, &[3], Lasts::UntilHealed);
        plan.with_fault("other", FaultKind::Isolate, &[3], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        states.iter().for_each(|state| sim.fault("f", *state));
        assert_eq!(sim.judge.is_over("f"), over, "{states:?}");
    }
}

/// The cause has to stand first in the verdict, and the step began before it.
#[test]
fn a_step_that_fails_for_trouble_with_its_target_says_nothing_more() {
    for (node, codes) in [(3, &["infra/image"][..]), (2, &["infra/image", "infra/fault-failed"])] {
        let mut plan = plan(4);
        plan.with_fault("f", FaultKind::Isolate, &[3], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(0);
        sim.push(Record::Trouble {
            code: "infra/image".to_owned(),
            node: Some(format!("validator-{node}")),
            expected: String::new(),
            seen: String::new(),
        });
        let state = StepState::Failed {
            code: "infra/fault-failed".to_owned(),
            class: Class::Infrastructure,
            expected: String::new(),
            seen: String::new(),
        };
        sim.push(Record::Step { step: 0, state });
        let mut found = sim.codes();
        found.sort_unstable_by(|a, b| b.cmp(a));
        assert_eq!(found, codes);
    }
}

/// A step fails for its fault. Where a finding says of the fault what is wrong, the step's own says nothing more.
#[test]
fn a_failed_step_is_told_once() {
    let (effect, revert) = ("infra/fault-failed", "infra/revert-failed");
    for (step, code, state, found) in [
        (0, effect, None, &[(effect, Some(0))][..]),
        (
            0,
            effect,
            Some(FaultState::NoEffect),
            &[("infra/fault-no-effect", Some(0))],
        ),
        (
            0,
            effect,
            Some(FaultState::RevertFailed),
            &[(revert, Some(0)), (effect, Some(0))],
        ),
        (1, revert, None, &[(revert, Some(1))]),
        (1, revert, Some(FaultState::RevertFailed), &[(revert, Some(0))]),
        // It heals another.
        (
            2,
            revert,
            Some(FaultState::RevertFailed),
            &[(revert, Some(0)), (revert, Some(2))],
        ),
    ] {
        let mut plan = plan(4);
        plan.with_fault("f", FaultKind::Isolate, &[3], Lasts::UntilHealed);
        plan.with_heal("f");
        plan.with_heal("other");
        let mut sim = Sim::up(&plan);
        sim.inject(0);
        if let Some(state) = state {
            sim.fault("f", state);
        }
        sim.push(Record::Step {
            step,
            state: StepState::Failed {
                code: code.to_owned(),
                class: Class::Infrastructure,
                expected: "it is done".to_owned(),
                seen: "it is not".to_owned(),
            },
        });
        let told: Vec<_> = sim
            .found
            .iter()
            .map(|finding| (finding.code.as_str(), finding.step))
            .collect();
        assert_eq!(told, found, "{step} {state:?}");
    }
}

/// That a node could not be brought back says nothing new where it was, and has ended by itself.
#[test]
fn a_revert_that_failed_for_a_dead_node_is_told_once() {
    let (exit, revert) = ("liveness/exit", "infra/revert-failed");
    for (kind, asked, off, state, found) in [
        (FaultKind::Kill, false, false, FaultState::RevertFailed, &[exit][..]),
        (FaultKind::Kill, false, true, FaultState::RevertFailed, &[revert]),
        (
            FaultKind::Kill,
            false,
            false,
            FaultState::NoEffect,
            &[exit, "infra/fault-no-effect"],
        ),
        (
            FaultKind::Pause,
            true,
            false,
            FaultState::RevertFailed,
            &["infra/fault-stronger", revert],
        ),
    ] {
        let mut plan = plan(4);
        if off {
            plan.invariants.off.insert(Invariant::Restarts);
        }
        let step = plan.with_fault("f", kind, &[1], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        if !asked {
            sim.started(1, 2);
        }
        sim.exited(1, asked);
        sim.fault("f", state);
        assert_eq!(sim.codes(), found);
    }
}

/// A pod takes its data with it if the fault says so, and only as long as that is on. Of a process that was killed its data is removed in so many words.
#[test]
fn a_height_goes_back_with_the_data_of_a_pod() {
    for (kind, wipe, reverted, violated) in [
        (FaultKind::Remove(Removal::Force), true, false, false),
        (FaultKind::Remove(Removal::Force), true, true, true),
        (FaultKind::Remove(Removal::Force), false, false, true),
        (FaultKind::Kill, true, false, true),
    ] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", kind.clone(), &[1], Lasts::UntilHealed);
        plan.fault_mut(step).wipe = wipe;
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(step);
        if reverted {
            sim.revert("f");
        }
        sim.at += 1;
        sim.sample(1, 3);
        let found = if violated { vec!["safety/height-back"] } else { vec![] };
        assert_eq!(sim.codes(), found, "{kind:?} {wipe} {reverted}");
    }
}

/// The kubelet ends a pod of somebody else that a pause keeps from answering its probe. Trialnet's own pods have none.
#[test]
fn a_pause_may_end_a_pod_that_is_probed() {
    for (found, kind, target, explained) in [
        (true, FaultKind::Pause, 1, true),
        (true, FaultKind::Pause, 2, false),
        (true, FaultKind::Isolate, 1, false),
        (false, FaultKind::Pause, 1, false),
    ] {
        for asked in [true, false] {
            let mut plan = plan(4);
            plan.network.attach = found.then(|| Attach {
                namespace: "theirs".to_owned(),
                selector: String::new(),
                rpc_port: None,
                parts: Vec::new(),
            });
            let step = plan.with_fault("f", kind.clone(), &[target], Lasts::UntilHealed);
            let mut sim = Sim::up(&plan);
            sim.inject(step);
            sim.exited(1, asked);
            assert_eq!(sim.codes().is_empty(), explained, "{kind:?} {target} {asked}");
        }
    }
}

/// An eviction that should have been refused may strike its node while it runs, and if it was not refused.
#[test]
fn an_eviction_explains_an_exit_unless_it_was_refused() {
    for (node, ended, failed, explained) in [
        (1, false, false, true),
        (1, true, false, false),
        (1, true, true, true),
        (2, false, false, false),
    ] {
        let mut plan = plan(4);
        let nodes = names(&[node]);
        let evict = plan.step(None, Action::Evict { nodes, drain: false });
        let mut sim = Sim::up(&plan);
        sim.began(evict);
        if failed {
            sim.push(Record::Step {
                step: evict,
                state: StepState::Failed {
                    code: "expect/not-refused".to_owned(),
                    class: Class::ExpectationFailed,
                    expected: "it is refused".to_owned(),
                    seen: "it was not".to_owned(),
                },
            });
        } else if ended {
            sim.ended(evict);
        }
        sim.found.clear();
        sim.exited(1, false);
        assert_eq!(sim.codes().is_empty(), explained, "{node} {ended} {failed}");
    }
}

/// A step has killed two nodes, and another has started one of them. The rehearsal may strike that one again once it is with the others.
#[test]
fn a_node_that_was_started_again_leaves_room() {
    let mut plan = rehearsed(&[1, 2]);
    plan.chaos.as_mut().expect("it is a rehearsal").halts = true;
    let kill = plan.with_fault("k", FaultKind::Kill, &[1, 2], Lasts::UntilHealed);
    let start = plan.step(None, Action::Start { nodes: names(&[1]) });
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 1);
    sim.mode[2] = Mode::Mute(Silence::Refused);
    sim.live = false;
    sim.run(400);
    sim.began(start);
    sim.started(1, 2);
    sim.ended(start);
    let room = |sim: &Sim| ["chaos-1", "chaos-2"].map(|id| sim.judge.room_for(id).is_ok());
    assert_eq!(room(&sim), [false, false]);
    sim.mode[1] = Mode::Follows;
    sim.run(400);
    assert_eq!(room(&sim), [true, false]);
}

#[test]
fn before_the_first_block_a_finding_has_no_height() {
    let mut plan = plan(4);
    plan.with_fault("f", FaultKind::Isolate, &[1], Lasts::UntilHealed);
    let mut sim = Sim::begin(&plan);
    sim.fault("f", FaultState::NoEffect);
    assert_eq!(sim.told(), [("infra/fault-no-effect", Some("validator-1"), None, 0)]);
}

/// Whatever nodes call what is below their first block: it is none.
#[test]
fn before_the_first_block_there_is_no_fork() {
    let mut sim = Sim::begin(&plan(2));
    for i in 0..2 {
        sim.lies.insert((i, 0), format!("NOTHING-{i}"));
        sim.sample(i, 0);
    }
    sim.at += 30_000;
    sim.push(Record::Tick);
    assert_eq!(sim.codes(), [""; 0]);
}
