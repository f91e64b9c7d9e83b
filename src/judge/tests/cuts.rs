//! Which nodes must not grow under a cut and when, and how long a chain may stall while faults change.

use std::assert_matches;

use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::record::MembershipState;

use super::*;

/// In-flight blocks may arrive for one block time plus twice the slowest link delay, and one more block is tolerated.
#[test]
fn link_delay_extends_the_grace_period_after_a_cut() {
    for (grows, found) in [(1200, false), (1400, true)] {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 300);
        let Disruption::Link(_, trialnet_model::Impairment::Delay { jitter, .. }) =
            &mut plan.fault_mut(slow).disruptions[0]
        else {
            unreachable!("it is a delay");
        };
        *jitter = Ms(100);
        let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.run(1000);
        sim.inject(split);
        sim.run(grows);
        sim.mode[3] = Mode::Stalled;
        sim.run(600);
        assert_eq!(sim.codes(), if found { vec!["safety/minority-growth"] } else { vec![] });
    }
}

#[test]
fn a_partial_disk_fill_does_not_hide_growth_of_a_minority() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    let half = sample::disk_fill(trialnet_model::Fill { percent: 50, size: 1 });
    let fill = plan.with_fault("fill", half, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(split);
    sim.mode[3] = Mode::Stalled;
    sim.run(2000);
    sim.inject(fill);
    sim.mode[3] = Mode::Follows;
    sim.run(200);
    assert_eq!(sim.codes(), ["safety/minority-growth"]);
}

/// A two-second cut ends after two seconds even if its revert is recorded later. Healing one fault does not end
/// another.
#[test]
fn a_side_may_grow_once_its_cut_may_have_ended() {
    for (duration, healed, found) in [
        (FaultDuration::For(Ms(2000)), "other", false),
        (FaultDuration::UntilHealed, "split", false),
        (FaultDuration::UntilHealed, "other", true),
    ] {
        let mut plan = plan(4);
        let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
        plan.fault_mut(split).duration = duration;
        let other = plan.with_fault("other", sample::PAUSE, &[3], FaultDuration::UntilHealed);
        let heal = plan.with_heal(healed);
        let mut sim = Sim::up(&plan);
        sim.inject(other);
        sim.inject(split);
        sim.mode[3] = Mode::Stalled;
        sim.run(2000);
        sim.began(heal);
        sim.mode[3] = Mode::Follows;
        sim.run(600);
        assert_eq!(
            sim.codes(),
            if found { vec!["safety/minority-growth"] } else { vec![] },
            "{duration:?} {healed}"
        );
    }
}

/// One of five validators is not started and another is killed, so the chain halts until the first one starts.
#[test]
fn a_late_validator_restores_the_quorum() {
    for starts in [true, false] {
        let mut plan = plan(5);
        plan.network.nodes[4].start = Start::Manual;
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let start = plan.step(None, Action::Start { nodes: names(&[4]) });
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.kill(kill, 3);
        sim.live = false;
        // Longer than `max_stall`.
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

#[test]
fn a_fault_that_leaves_a_quorum_does_not_restart_the_stall_timer() {
    let mut plan = plan(4);
    let step = plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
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
        .findings
        .iter()
        .map(|finding| (finding.code.as_str(), finding.since_ms))
        .collect();
    assert_eq!(stalls, [("liveness/stall", 1000)]);
}

/// Faults change every second during a stall. Link delays extend the allowed time only if they were active during the
/// stall.
#[test]
fn link_delay_extends_the_stall_limit_across_fault_changes() {
    for (meanwhile, stalls) in [(false, true), (true, false)] {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 500);
        let cuts: Vec<usize> = (0..2)
            .map(|at| plan.with_fault(&format!("f{at}"), sample::ISOLATE, &[3], FaultDuration::For(Ms(1000))))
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

fn outcome_name(answer: &StepOutcome) -> &'static str {
    match answer {
        StepOutcome::Failed(_) => "failed",
        StepOutcome::Inconclusive(_) => "inconclusive",
        StepOutcome::Met(_) | StepOutcome::Pending(_) => "other",
    }
}

/// Half of the network is paused for two seconds. The chain grows before or after the pause ends, and the halt
/// expectation starts before or after that growth.
#[test]
fn growth_after_a_timed_fault_does_not_fail_the_halt() {
    for (grows, late, expected) in [
        (1000, false, "failed"),
        (2200, false, "inconclusive"),
        (2200, true, "inconclusive"),
    ] {
        let mut plan = plan(4);
        let pause = plan.with_fault("f", sample::PAUSE, &[2, 3], FaultDuration::For(Ms(2000)));
        let halt = plan.with_expect(Condition::Halt { of: "f".into() }, None, Window::For(Ms(4000)));
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(pause);
        sim.live = false;
        sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
        sim.mode[3] = Mode::Unreachable(RpcFailure::Timeout);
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
        assert_eq!(outcome_name(&sim.judge.step_outcome(halt)), expected, "{grows} {late}");
    }
}

/// A stopped validator gets enough power to halt the chain, after the in-flight blocks on slow links. Once it is
/// started or a transaction changes a voting power, the chain may resume.
#[test]
fn a_validator_change_halts_the_chain_until_a_start_step() {
    let start = Action::Start { nodes: names(&[4]) };
    let tx = |body| {
        Action::Tx(Tx {
            id: "tx".into(),
            node: "validator-0".into(),
            body,
            fails: None,
            from: None,
        })
    };
    let validator = "validator-4".to_owned();
    for (action, late, expected) in [
        (start.clone(), false, "inconclusive"),
        (start, true, "inconclusive"),
        (
            tx(TxBody::Power {
                validator: validator.into(),
                power: 0,
            }),
            false,
            "inconclusive",
        ),
        (tx(TxBody::Raw("key=1".to_owned())), false, "failed"),
        (Action::Wait(Ms(1)), false, "failed"),
    ] {
        let mut plan = plan(5);
        plan.network.nodes[4].power = 0;
        plan.network.nodes[4].start = Start::Manual;
        let slow = plan.with_delay("slow", 300);
        let change = PowerChange {
            validator: "validator-4".into(),
            power: 30,
        };
        let grow = plan.step(
            Some("grow"),
            Action::Membership(Membership {
                id: "grow".into(),
                by: ChangeMethod::Request,
                changes: vec![change],
                through: names(&[0]),
                within: Ms::secs(10),
            }),
        );
        let halt = plan.with_expect(Condition::Halt { of: "grow".into() }, None, Window::For(Ms(4000)));
        let next = plan.step(None, action.clone());
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.began(grow);
        sim.push(Record::Membership {
            id: "grow".into(),
            node: "validator-4".into(),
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
        assert_matches!(sim.judge.step_outcome(halt), StepOutcome::Pending(_));
        sim.began(next);
        sim.live = true;
        sim.run(1000);
        if late {
            sim.began(halt);
            sim.run(200);
        }
        assert_eq!(
            outcome_name(&sim.judge.step_outcome(halt)),
            expected,
            "{action:?} {late}"
        );
        assert_eq!(
            sim.report().steps[grow].observed,
            "validator-4=30 in the validator set at height 2"
        );
    }
}
