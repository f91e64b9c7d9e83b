//! Who must not grow, and from when until when; and how long a chain may stand still while faults come and go.

use trialnet_model::membership::{By, Membership, PowerChange};
use trialnet_model::record::MembershipState;

use super::*;

/// What is under way may still arrive: for one block and twice the slowest link, and one block more.
#[test]
fn slow_links_give_a_side_time_to_stand_still() {
    for (grows, found) in [(1200, false), (1400, true)] {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 300);
        let FaultKind::Delay { jitter, .. } = &mut plan.fault_mut(slow).kind else {
            unreachable!("it is a delay");
        };
        *jitter = Ms(100);
        let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.run(1000);
        sim.inject(split);
        sim.run(grows);
        sim.mode[3] = Mode::Stays;
        sim.run(600);
        assert_eq!(sim.codes(), if found { vec!["safety/minority-growth"] } else { vec![] });
    }
}

/// A cut that lasts two seconds is over then, whoever says so later; and a heal of one fault ends no other.
#[test]
fn a_side_may_grow_from_the_moment_at_which_its_cut_may_be_over() {
    for (lasts, healed, found) in [
        (Lasts::For(Ms(2000)), "other", false),
        (Lasts::UntilHealed, "split", false),
        (Lasts::UntilHealed, "other", true),
    ] {
        let mut plan = plan(4);
        let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
        plan.fault_mut(split).lasts = lasts;
        let other = plan.with_fault("other", FaultKind::Pause, &[3], Lasts::UntilHealed);
        let heal = plan.with_heal(healed);
        let mut sim = Sim::up(&plan);
        sim.inject(other);
        sim.inject(split);
        sim.mode[3] = Mode::Stays;
        sim.run(2000);
        sim.began(heal);
        sim.mode[3] = Mode::Follows;
        sim.run(600);
        assert_eq!(
            sim.codes(),
            if found { vec!["safety/minority-growth"] } else { vec![] },
            "{lasts:?} {healed}"
        );
    }
}

/// Of five validators the last is not started yet, and another is killed: the chain halts until the last one is there.
#[test]
fn a_validator_that_comes_late_makes_the_quorum() {
    for starts in [true, false] {
        let mut plan = plan(5);
        plan.network.nodes[4].start = Start::Manual;
        let kill = plan.with_fault("k", FaultKind::Kill, &[3], Lasts::UntilHealed);
        let start = plan.step(None, Action::Start { nodes: names(&[4]) });
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.kill(kill, 3);
        sim.live = false;
        // Longer than a chain may stand still that has to go on.
        sim.run(5000);
        assert_eq!(sim.codes(), [""; 0]);
        if starts {
            sim.began(start);
            sim.started(4, 1);
            sim.mode[4] = Mode::Follows;
            sim.ended(start);
        }
        sim.live = true;
        sim.run(1000);
        assert_eq!(
            sim.codes(),
            if starts {
                vec![]
            } else {
                vec!["safety/grew-without-quorum"]
            }
        );
    }
}

/// With a fault the chain has its time anew; with what else is said of that fault it has not.
#[test]
fn a_stall_counts_from_the_last_change_of_the_faults() {
    let mut plan = plan(4);
    let step = plan.with_fault("f", FaultKind::Isolate, &[3], Lasts::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.live = false;
    sim.run(1000);
    sim.began(step);
    for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
        sim.fault("f", state);
        sim.run(1000);
    }
    sim.run(1000);
    let stalls: Vec<_> = sim
        .found
        .iter()
        .map(|finding| (finding.code.as_str(), finding.since_ms))
        .collect();
    assert_eq!(stalls, [("liveness/stall", 2000)]);
}

/// Faults come and go each second while the chain stands still. Slow links lengthen what that may take if they were on meanwhile, and not if they were before.
#[test]
fn slow_links_lengthen_a_stall_through_all_changes() {
    for (meanwhile, stalls) in [(false, true), (true, false)] {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 500);
        let cuts: Vec<usize> = (0..7)
            .map(|at| plan.with_fault(&format!("f{at}"), FaultKind::Isolate, &[3], Lasts::For(Ms(1000))))
            .collect();
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.run(1000);
        sim.live = !meanwhile;
        sim.run(1000);
        sim.revert("slow");
        sim.run(1000);
        sim.live = false;
        for (at, cut) in cuts.into_iter().enumerate() {
            sim.inject(cut);
            sim.run(1000);
            sim.revert(&format!("f{at}"));
            sim.run(1000);
        }
        assert_eq!(sim.codes(), if stalls { vec!["liveness/stall"] } else { vec![] });
    }
}

fn word(answer: &Answer) -> &'static str {
    match answer {
        Answer::Failed(_) => "failed",
        Answer::Inconclusive(_) => "inconclusive",
        Answer::Met(_) | Answer::Pending(_) => "other",
    }
}

/// A pause of half of the network for two seconds, and whether it grows before or after that; somebody asks for the halt before or after it grows.
#[test]
fn growth_after_a_timed_fault_says_nothing_of_the_halt() {
    for (grows, late, seen) in [
        (1000, false, "failed"),
        (2200, false, "inconclusive"),
        (2200, true, "inconclusive"),
    ] {
        let mut plan = plan(4);
        let pause = plan.with_fault("f", FaultKind::Pause, &[2, 3], Lasts::For(Ms(2000)));
        let halt = plan.with_expect(What::Halt { of: "f".to_owned() }, None, Window::For(Ms(4000)));
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(pause);
        sim.live = false;
        sim.mode[2] = Mode::Mute(Silence::Timeout);
        sim.mode[3] = Mode::Mute(Silence::Timeout);
        if !late {
            sim.began(halt);
        }
        sim.run(grows);
        sim.live = true;
        sim.run(600);
        if late {
            sim.began(halt);
            sim.run(200);
        }
        assert_eq!(word(&sim.judge.answer(halt)), seen, "{grows} {late}");
    }
}

/// A validator that does not run gets so much power that the chain halts, after what was under way on slow links. When somebody starts it the chain may go on.
#[test]
fn a_change_of_validators_halts_until_something_is_done_about_it() {
    for (starts, late, seen) in [
        (true, false, "inconclusive"),
        (true, true, "inconclusive"),
        (false, false, "failed"),
    ] {
        let mut plan = plan(5);
        plan.network.nodes[4].power = 0;
        plan.network.nodes[4].start = Start::Manual;
        let slow = plan.with_delay("slow", 300);
        let change = PowerChange {
            validator: "validator-4".to_owned(),
            power: 30,
        };
        let grow = plan.step(
            Some("grow"),
            Action::Membership(Membership {
                id: "grow".to_owned(),
                by: By::Request,
                changes: vec![change],
                through: names(&[0]),
                within: Ms::secs(10),
            }),
        );
        let halt = plan.with_expect(What::Halt { of: "grow".to_owned() }, None, Window::For(Ms(4000)));
        let next = if starts {
            Action::Start { nodes: names(&[4]) }
        } else {
            Action::Wait(Ms(1))
        };
        let next = plan.step(None, next);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.began(grow);
        sim.push(Record::Membership {
            id: "grow".to_owned(),
            node: "validator-4".to_owned(),
            power: 30,
            state: MembershipState::InForce { height: 2 },
        });
        sim.ended(grow);
        if !late {
            sim.began(halt);
        }
        sim.run(800);
        sim.live = false;
        sim.run(1200);
        assert!(matches!(sim.judge.answer(halt), Answer::Pending(_)));
        sim.began(next);
        sim.live = true;
        sim.run(1000);
        if late {
            sim.began(halt);
            sim.run(200);
        }
        assert_eq!(word(&sim.judge.answer(halt)), seen, "{starts} {late}");
    }
}
