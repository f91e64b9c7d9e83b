//! Steps that overrule the quorum calculation, and the contradictions that the quorum analysis leaves to the judge.

use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::record::MembershipState;

use super::*;
use crate::view::declared_quorum::find_declared_quorum;

const HELD: FaultDuration = FaultDuration::UntilHealed;

fn allow_contradiction(plan: &mut Plan, step: usize) {
    plan.steps[step].allow.push("quorum/contradiction".to_owned());
}

fn expect_halt(plan: &mut Plan, of: &str, time: Ms) -> usize {
    plan.with_expect(Condition::Halt { of: of.into() }, None, Window::For(time))
}

fn expect_progress(plan: &mut Plan) -> usize {
    plan.with_expect(Condition::Progress { blocks: 5 }, None, Window::Within(Ms::secs(5)))
}

/// Returns the names of the checks that a step has waived.
fn waived_checks(report: &Report) -> Vec<&str> {
    let waived = report.checks.iter().filter(|check| {
        let mut obligations = check.obligations.iter();
        obligations.any(|one| one.state == ObligationState::Waived && one.reason.contains("step 2, which allows"))
    });
    waived.map(|check| check.name.as_str()).collect()
}

#[test]
fn an_allowed_halt_is_no_stall_until_its_fault_is_reverted() {
    for is_reverted in [false, true] {
        let mut plan = plan(4);
        let kill = plan.with_fault("one", sample::KILL, &[0], HELD);
        let halt = expect_halt(&mut plan, "one", Ms::secs(20));
        allow_contradiction(&mut plan, halt);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.live = false;
        sim.expect(halt, 22_000);
        if is_reverted {
            sim.restart("one", 0);
            sim.run(20_000);
            assert_eq!(sim.codes(), ["liveness/stall"]);
        } else {
            let report = sim.finish();
            assert_passed(&report);
            assert_eq!(waived_checks(&report), ["max-stall"]);
        }
    }
}

#[test]
fn allowed_progress_without_a_quorum_must_still_be_observed() {
    for grows in [true, false] {
        let mut plan = plan(3);
        let kill = plan.with_fault("one", sample::KILL, &[0], HELD);
        let progress = expect_progress(&mut plan);
        allow_contradiction(&mut plan, progress);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.live = grows;
        sim.expect(progress, 6000);
        if grows {
            let report = sim.finish();
            assert_passed(&report);
            assert_eq!(waived_checks(&report), ["minority"]);
        } else {
            assert_eq!(sim.codes(), ["expect/progress"]);
        }
    }
}

#[test]
fn allowed_progress_covers_neither_a_smaller_side_nor_other_faults() {
    let mut plan = plan(5);
    let healed = plan.with_split("healed", &[&[0, 1, 2], &[3, 4]]);
    plan.with_heal("healed");
    let allowed = plan.with_split("allowed", &[&[0, 1, 2], &[3, 4]]);
    let progress = expect_progress(&mut plan);
    allow_contradiction(&mut plan, progress);
    let later = plan.with_split("later", &[&[0, 1, 2], &[3, 4]]);
    for (split, code) in [
        (healed, "safety/grew-without-quorum"),
        (allowed, "safety/minority-growth"),
        (later, "safety/grew-without-quorum"),
    ] {
        let mut sim = Sim::up(&plan);
        sim.inject(split);
        sim.run(2000);
        assert_eq!(sim.codes(), [code]);
    }
}

#[test]
fn a_halt_that_no_fault_explains_does_not_pass() {
    let mut plan = plan(4);
    let first = plan.with_fault("first", sample::KILL, &[0], FaultDuration::For(Ms::secs(1)));
    let second = plan.with_fault("second", sample::KILL, &[1], HELD);
    let halt = expect_halt(&mut plan, "second", Ms(600));
    let mut sim = Sim::up(&plan);
    sim.kill(first, 0);
    sim.run(1000);
    sim.restart("first", 0);
    sim.run(2000);
    sim.kill(second, 1);
    sim.live = false;
    sim.expect(halt, 1400);
    assert_eq!(sim.codes(), ["evidence/fault-ended"]);
}

#[test]
fn a_fault_that_needs_a_running_node_does_not_pass_while_a_timed_fault_keeps_it_down() {
    let timed = FaultDuration::For(Ms::secs(60));
    for (first, duration, second, target, is_reported) in [
        (sample::KILL, timed, sample::PAUSE, 0, true),
        (sample::KILL, timed, sample::PAUSE, 1, false),
        (sample::KILL, timed, sample::ISOLATE, 0, false),
        (sample::KILL, timed, sample::UPGRADE, 0, false),
        (sample::KILL, HELD, sample::PAUSE, 0, false),
        (sample::PAUSE, timed, sample::PAUSE, 0, false),
    ] {
        let case = format!("{first:?} {duration:?} {second:?} {target}");
        let mut plan = plan(7);
        let first = plan.with_fault("first", first, &[0], duration);
        let second = plan.with_fault("second", second, &[target], HELD);
        let mut sim = Sim::up(&plan);
        sim.inject(first);
        sim.inject(second);
        let expected: Vec<_> = is_reported.then_some("evidence/fault-unverified").into_iter().collect();
        assert_eq!(sim.codes(), expected, "{case}");
    }
}

#[test]
fn a_fault_allows_a_stall_only_until_its_revert() {
    let mut plan = plan(4);
    let slow = plan.with_delay("slow", 10);
    plan.steps[slow].allow.push("liveness/stall".to_owned());
    let mut sim = Sim::up(&plan);
    sim.inject(slow);
    sim.live = false;
    sim.run(20_000);
    assert!(sim.codes().is_empty());
    sim.revert("slow");
    sim.run(20_000);
    assert_eq!(sim.codes(), ["liveness/stall"]);
}

#[test]
fn a_raft_member_that_starts_without_a_quorum_must_respond_once_it_has_one() {
    for responds in [true, false] {
        let mut plan = plan(2);
        plan.network.consensus = ConsensusModel::Raft;
        let first = plan.with_fault("first", sample::KILL, &[0], HELD);
        let second = plan.with_fault("second", sample::KILL, &[1], HELD);
        let longer_than_timeouts = 3 * plan.timeouts.settle.0;
        let mut sim = Sim::up(&plan);
        sim.kill(first, 0);
        sim.live = false;
        sim.kill(second, 1);
        sim.restart("first", 0);
        sim.mode[0] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(longer_than_timeouts);
        assert!(sim.judge.view().awaits_quorum(&plan.network.nodes[0].name));
        assert!(sim.codes().is_empty(), "{:?}", sim.codes());

        sim.restart("second", 1);
        assert!(!sim.judge.view().awaits_quorum(&plan.network.nodes[0].name));
        if responds {
            sim.mode[0] = Mode::Follows;
            sim.live = true;
        }
        sim.run(longer_than_timeouts);
        assert_eq!(sim.codes().is_empty(), responds, "{:?}", sim.codes());
    }
}

#[test]
fn only_a_raft_member_that_another_fault_separates_from_the_quorum_may_wait_for_it() {
    for (consensus, is_isolated, awaits_quorum) in [
        (ConsensusModel::Raft, true, true),
        (ConsensusModel::Raft, false, false),
        (ConsensusModel::Bft, true, false),
    ] {
        let mut plan = plan(4);
        plan.network.consensus = consensus;
        let isolate = plan.with_fault("isolate", sample::ISOLATE, &[0], HELD);
        let restart = plan.with_fault("restart", sample::RESTART, &[0], FaultDuration::Immediate);
        let mut sim = Sim::up(&plan);
        if is_isolated {
            sim.inject(isolate);
        }
        sim.kill(restart, 0);
        sim.started(0, 2);
        sim.run(2000);
        assert_eq!(
            sim.judge.view().awaits_quorum("validator-0"),
            awaits_quorum,
            "{consensus:?} {is_isolated}"
        );
    }
}

#[test]
fn a_raft_member_may_return_errors_while_it_has_no_leader() {
    let is_reported = |consensus, isolated: Option<usize>, duration| {
        let mut plan = plan(5);
        plan.network.consensus = consensus;
        plan.invariants.max_stall = Ms::secs(10);
        let isolate = plan.with_fault("isolate", sample::ISOLATE, &[isolated.unwrap_or(0)], HELD);
        let mut sim = Sim::up(&plan);
        if let Some(node) = isolated {
            sim.inject(isolate);
            sim.mode[node] = Mode::Stalled;
        }
        sim.mode[0] = Mode::Unreachable(RpcFailure::InvalidResponse);
        sim.run(duration);
        sim.findings
            .iter()
            .any(|finding| finding.code == "liveness/unreachable")
    };
    assert!(!is_reported(ConsensusModel::Raft, Some(0), 30_000), "it is cut off");
    assert!(!is_reported(ConsensusModel::Raft, Some(1), 8_000), "an election");
    assert!(
        is_reported(ConsensusModel::Raft, Some(1), 14_000),
        "longer than an election"
    );
    assert!(is_reported(ConsensusModel::Raft, None, 8_000), "no fault");
    assert!(is_reported(ConsensusModel::Bft, Some(0), 8_000));
}

#[test]
fn allowed_progress_waives_nothing_while_a_quorum_remains() {
    let mut plan = plan(4);
    let kill = plan.with_fault("one", sample::KILL, &[0], HELD);
    let progress = expect_progress(&mut plan);
    allow_contradiction(&mut plan, progress);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    sim.expect(progress, 6000);
    assert_eq!(waived_checks(&sim.finish()), [""; 0]);
}

#[test]
fn a_declared_quorum_needs_all_its_validators_and_no_full_node() {
    for (stalled, grows) in [(2, false), (3, true)] {
        let mut plan = plan(4);
        (plan.network.nodes[3].role, plan.network.nodes[3].power) = (Role::Full, 0);
        let kill = plan.with_fault("one", sample::KILL, &[0], HELD);
        let progress = expect_progress(&mut plan);
        allow_contradiction(&mut plan, progress);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.run(2000);
        sim.mode[stalled] = Mode::Stalled;
        sim.run(BLOCK);
        assert_eq!(sim.judge.view().quorum_height() == sim.tip, grows);
    }
}

#[test]
fn allowed_progress_covers_a_fault_only_until_a_step_ends_it() {
    let start = |nodes: &[usize]| Action::Start { nodes: names(nodes) };
    let expect_recovery = Action::Expect(Expect {
        condition: Condition::Recovery { of: "f".into() },
        nodes: None,
        window: Window::Within(Ms::secs(5)),
        any_node: false,
    });
    for (disruption, action, is_covered) in [
        (sample::KILL, start(&[0, 1]), false),
        (sample::KILL, start(&[0]), true),
        (sample::PAUSE, start(&[0, 1]), true),
        (sample::PAUSE, expect_recovery, false),
    ] {
        let mut plan = plan(4);
        plan.with_fault("f", disruption, &[0, 1], HELD);
        plan.step(None, action.clone());
        let progress = expect_progress(&mut plan);
        allow_contradiction(&mut plan, progress);
        assert_eq!(
            find_declared_quorum(&Judge::new(&plan).view.run, &["f"]),
            is_covered.then_some(progress),
            "{action:?}"
        );
    }
}

#[test]
fn an_allowed_halt_after_a_validator_change_lasts_until_the_next_change() {
    let change_power = |id: &str, power| {
        let validator = names(&[3]).concat();
        Action::Membership(Membership {
            id: id.into(),
            by: ChangeMethod::Request,
            changes: vec![PowerChange {
                validator: validator.into(),
                power,
            }],
            through: names(&[0]),
            within: Ms::secs(10),
        })
    };
    let mut plan = plan(4);
    let lower = plan.step(Some("lower"), change_power("lower", 5));
    let halt = expect_halt(&mut plan, "lower", Ms::secs(1));
    allow_contradiction(&mut plan, halt);
    let restore = plan.step(Some("restore"), change_power("restore", 10));
    let mut sim = Sim::up(&plan);
    sim.began(lower);
    sim.push(Record::Membership {
        id: "lower".into(),
        node: names(&[3]).concat().into(),
        power: 5,
        state: MembershipState::InForce { height: 2 },
    });
    sim.ended(lower);
    assert!(!sim.judge.view().must_progress());
    sim.began(restore);
    assert!(sim.judge.view().must_progress());
}
