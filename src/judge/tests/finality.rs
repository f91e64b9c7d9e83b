//! Chains whose blocks become final after a number of confirmations.

use std::assert_matches;

use super::*;
use crate::expect::progress::describe_finality;

/// The number of sealers that gives a finality depth of three blocks.
const SEALERS: usize = 3;

fn clique() -> Plan {
    let mut plan = plan(SEALERS);
    plan.network.consensus = ConsensusModel::Clique;
    for node in &mut plan.network.nodes {
        node.power = 1;
    }
    plan
}

/// Returns a running network and its current tip.
fn running() -> (Sim, u64) {
    let mut sim = Sim::up(&clique());
    sim.run(3000);
    let tip = sim.tip;
    (sim, tip)
}

#[test]
fn final_blocks_are_compared() {
    let (mut sim, _) = running();
    let report = sim.finish();
    assert_passed(&report);
    assert!(
        report.coverage.total > 5 && report.coverage.app_states > 5,
        "{:?}",
        report.coverage
    );
    // The coverage goal derives from the quorum height at the end of the last step.
    let goal = sim.tip - 2000 / BLOCK;
    assert_eq!(report.coverage.total, goal);
}

#[test]
fn a_reorg_near_the_tip_is_allowed() {
    let (mut sim, tip) = running();
    sim.wrong_hashes.insert((2, tip + 1), "OTHER".to_owned());
    sim.wrong_hashes.insert((2, tip + 2), "OTHER'S CHILD".to_owned());
    sim.run(3 * BLOCK);
    sim.state(2, tip + 1, "OTHER STATE");
    assert_eq!(sim.tip, tip + 3);
    // Only blocks with three confirmations count, and by then the node agrees with the others.
    sim.wrong_hashes.clear();
    sim.state(2, tip + 1, &format!("S{}", tip + 1));
    sim.headers(2, tip + 1, tip + 3);
    sim.run(2000);
    assert_passed(&sim.finish());
}

#[test]
fn a_reorg_of_final_blocks_is_reported() {
    let (mut sim, tip) = running();
    sim.run(3 * BLOCK);
    sim.wrong_hashes.insert((2, tip), "OTHER".to_owned());
    sim.headers(2, tip, tip);
    // The block has enough confirmations to be final.
    let found = ["fork", "hash-change"].map(|code| format!("SafetyViolated safety/{code} of 2 at {tip}"));
    assert_eq!(summarize(&sim.findings), found);
    sim.run(2000);
    let report = sim.finish();
    let finding = assert_finding(&report, "safety/hash-change", Class::SafetyViolated, Some(2));
    assert_eq!(finding.height, Some(tip));
}

#[test]
fn a_fork_is_reported_only_once_it_is_final() {
    let (mut sim, tip) = running();
    sim.wrong_hashes.insert((2, tip + 1), "OTHER".to_owned());
    sim.run(2 * BLOCK);
    assert!(sim.findings.is_empty(), "{:?}", sim.findings);
    sim.run(2000);
    let report = sim.finish();
    let finding = assert_only_finding(&report, "safety/fork", Class::SafetyViolated, Some(2));
    assert_eq!(finding.height, Some(tip + 1));
    assert!(finding.observed.contains("OTHER"), "{finding:?}");
}

#[test]
fn a_diverging_state_is_reported_once_it_is_final() {
    let (mut sim, tip) = running();
    sim.states = false;
    sim.run(BLOCK);
    for i in 0..SEALERS {
        sim.state(i, tip + 1, if i == 1 { "WRONG" } else { "RIGHT" });
    }
    assert!(sim.findings.is_empty(), "{:?}", sim.findings);
    sim.run(3000);
    assert_finding(&sim.finish(), "safety/app-state", Class::SafetyViolated, Some(1));
}

#[test]
fn a_height_may_decrease_only_as_far_as_a_reorg_explains() {
    for (by, violated) in [(1, false), (2, true)] {
        let (mut sim, tip) = running();
        sim.at += 1;
        sim.sample(2, tip - by);
        sim.run(2000);
        let report = sim.finish();
        if violated {
            let finding = assert_only_finding(&report, "safety/height-regression", Class::SafetyViolated, Some(2));
            assert!(
                finding.expected.contains(&format!("height of {} or more", tip - 1)),
                "{finding:?}"
            );
        } else {
            assert_passed(&report);
        }
    }
}

/// Isolates all three sealers from each other, so that no side has a majority, and still adds `blocks` blocks.
fn run_isolated(blocks: u64) -> Report {
    let mut plan = clique();
    let split = plan.with_split("split", &[&[0], &[1], &[2]]);
    let heal = plan.with_heal("split");
    let mut sim = Sim::up(&plan);
    sim.run(3000);
    sim.live = false;
    sim.inject(split);
    sim.run(2000);
    sim.tip += blocks;
    sim.run(1000);
    sim.run(3000);
    sim.began(heal);
    sim.revert("split");
    sim.live = true;
    sim.ended(heal);
    sim.run(3000);
    sim.finish()
}

#[test]
fn isolated_sealers_may_produce_only_a_few_blocks() {
    assert_passed(&run_isolated(2));
    assert_finding(
        &run_isolated(3),
        "safety/grew-without-quorum",
        Class::SafetyViolated,
        Some(0),
    );
}

/// Returns a running network whose nodes report a finalized height, and its current tip.
fn finalizing(finalized: u64) -> (Sim, u64) {
    let mut sim = Sim::begin(&plan(4));
    sim.finalized = Some(finalized);
    sim.ready();
    sim.run(3000);
    let tip = sim.tip;
    (sim, tip)
}

#[test]
fn blocks_above_the_finalized_height_may_differ_and_be_dropped() {
    let (mut sim, tip) = finalizing(5);
    sim.wrong_hashes.insert((2, tip + 1), "OTHER".to_owned());
    sim.run(2000);
    sim.at += 1;
    sim.sample(2, sim.tip - 2);
    sim.run(2000);
    assert_eq!(sim.findings, []);
}

#[test]
fn a_fork_is_reported_once_it_is_finalized() {
    let (mut sim, tip) = finalizing(5);
    sim.wrong_hashes.insert((2, tip + 1), "OTHER".to_owned());
    sim.run(2000);
    assert!(sim.findings.is_empty(), "{:?}", sim.findings);
    sim.finalized = Some(tip + 1);
    sim.run(2000);
    assert_finding(&sim.finish(), "safety/fork", Class::SafetyViolated, Some(2));
}

#[test]
fn a_run_without_a_finalized_block_is_inconclusive() {
    let (mut sim, _) = finalizing(0);
    assert_finding(&sim.finish(), "evidence/coverage", Class::Inconclusive, None);
}

#[test]
fn a_node_that_stops_finalizing_has_not_recovered() {
    let (mut sim, tip) = finalizing(2);
    sim.at += 1;
    sim.finalized = Some(5);
    for i in [0, 1, 3] {
        sim.sample(i, tip);
    }
    sim.finalized = Some(2);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(2000);
    let waiting = sim.describe_unsettled();
    assert!(
        waiting.contains("validator-2 to finalize height 17 (it is at 2)"),
        "{waiting}"
    );
}

/// Starts a proof-of-stake network with this plan, runs it for three seconds, and finalizes height 10.
fn gasper(mut plan: Plan) -> Sim {
    plan.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 4 };
    plan.invariants.max_finality_stall = Some(Ms::secs(20));
    let mut sim = Sim::begin(&plan);
    sim.finalized = Some(10);
    sim.ready();
    sim.run(3000);
    sim
}

#[test]
fn a_finalized_block_may_be_lost_but_not_replaced() {
    for is_replaced in [false, true] {
        let mut sim = gasper(plan(4));
        sim.at += 1;
        sim.sample(2, 3);
        if is_replaced {
            sim.wrong_hashes.insert((2, 8), "OTHER".to_owned());
        }
        sim.headers(2, 4, 10);
        sim.finalized = Some(u64::MAX);
        let report = sim.finish();
        if is_replaced {
            assert_finding(&report, "safety/hash-change", Class::SafetyViolated, Some(2));
        } else {
            assert_passed(&report);
        }
    }
}

#[test]
fn earlier_votes_do_not_count_as_advancing_finality() {
    let mut plan = plan(4);
    let stalls = plan.with_expect(Condition::Finality(Finality::Stalls), None, Window::For(Ms(3000)));
    let advances = plan.with_expect(
        Condition::Finality(Finality::Advances(2)),
        None,
        Window::Within(Ms(9000)),
    );
    // No fault explains the stall.
    plan.steps[stalls].allow.push("quorum/contradiction".to_owned());
    let mut sim = gasper(plan);
    sim.finalized = Some(sim.tip);
    assert_matches!(sim.expect(stalls, 4000), StepOutcome::Met(_));
    let head = sim.tip;
    sim.finalized = Some(head + 1);
    assert_matches!(sim.expect(advances, 2000), StepOutcome::Pending(_));
    sim.finalized = Some(head + 2);
    sim.run(400);
    assert_matches!(sim.judge.step_outcome(advances), StepOutcome::Met(_));
}

#[test]
fn recovery_needs_finality_only_if_a_quorum_is_back() {
    for others in [&[][..], &[1, 2]] {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let rest = plan.with_fault("rest", sample::PAUSE, others, FaultDuration::UntilHealed);
        let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(9000)));
        let mut sim = gasper(plan);
        sim.kill(kill, 3);
        if !others.is_empty() {
            sim.inject(rest);
        }
        sim.restart("k", 3);
        let outcome = sim.expect(recovery, 3000);
        assert_eq!(
            matches!(outcome, StepOutcome::Pending(_)),
            others.is_empty(),
            "{outcome:?}"
        );
        sim.finalized = Some(sim.tip);
        sim.run(1000);
        assert_matches!(sim.judge.step_outcome(recovery), StepOutcome::Met(_));
    }
}

#[test]
fn the_blocks_of_the_steps_must_be_finalized_after_the_last_step() {
    let mut sim = gasper(plan(4));
    sim.push(Record::Phase(Phase::Settling));
    sim.run(6000);
    let report = sim.tear_down();
    assert_eq!(report.verdict, Verdict::LivenessFailed);
    assert!(
        report.findings[0]
            .observed
            .contains("to finalize height 17 (it is at 10)"),
        "{report:?}"
    );
}

#[test]
fn the_report_has_the_finalized_height_and_the_reorgs() {
    let (mut sim, head) = finalizing(5);
    for depth in [3, 1] {
        sim.push(Record::Reorg {
            node: "validator-1".into(),
            height: head,
            depth,
        });
    }
    let expected = verdict::FinalityReport {
        unseen_depths: BTreeMap::new(),
        head,
        finalized: 5,
        reorgs: 2,
        max_reorg_depth: 3,
        reorg_depths: [("validator-1".into(), 3)].into(),
    };
    assert_eq!(sim.report().finality, Some(expected));
    assert_eq!(sim.judge.view().finalized_height("validator-1"), Some(5));
}

#[test]
fn a_finality_stall_is_measured_from_the_head_of_the_listed_nodes_and_an_advance_from_the_highest_head() {
    for (finality, start) in [(Finality::Stalls, 17), (Finality::Advances(1), 19)] {
        let mut plan = plan(4);
        let step = plan.with_expect(Condition::Finality(finality), Some(&[2, 3]), Window::For(Ms(3000)));
        let mut sim = gasper(plan);
        sim.mode[2] = Mode::Stalled;
        sim.mode[3] = Mode::Unreachable(RpcFailure::Refused);
        sim.run(2 * BLOCK);
        sim.began(step);
        let nodes = "validator-2 10, validator-3 unreachable (connection refused)";
        assert_eq!(
            describe_finality(sim.judge.view(), step, &[2, 3].map(node_id)),
            format!("head went from {start} to 19; finalized: {nodes}")
        );
    }
}
