//! Chains whose nodes may diverge while they are separated.

use trialnet_model::definition::Definition;

use super::*;

fn miners() -> Plan {
    let mut plan = plan(3);
    plan.network.consensus = ConsensusModel::LongestChain { depth: 2 };
    plan
}

impl Sim {
    /// Records the whole branch of node `i`.
    pub(super) fn branch(&mut self, i: usize) {
        let hashes = (1..=self.height[i]).map(|height| self.hash(i, height)).collect();
        self.push(Record::Branch {
            node: names(&[i]).concat(),
            height: 1,
            hashes,
        });
    }
}

/// Lets node 2 build its own branch for ten blocks, heals the partition, and returns the step that expects recovery.
fn diverge(mut plan: Plan) -> (Sim, usize) {
    let split = plan.with_split("split", &[&[0, 1], &[2]]);
    let recovery = plan.with_expect(
        Condition::Recovery { of: "split".to_owned() },
        None,
        Window::Within(Ms(4000)),
    );
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    sim.wrong_hashes = (sim.tip + 1..100)
        .map(|height| ((2, height), format!("OWN{height}")))
        .collect();
    sim.run(10 * BLOCK);
    sim.revert("split");
    (sim, recovery)
}

#[test]
fn miners_that_converge_after_a_long_partition_pass() {
    let (mut sim, recovery) = diverge(miners());
    sim.wrong_hashes.clear();
    sim.push(Record::Reorg {
        node: names(&[2]).concat(),
        height: sim.tip - 9,
        depth: 10,
    });
    sim.headers(2, sim.tip - 9, sim.tip);
    sim.expect(recovery, 3000);
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(report.finality.unwrap().max_reorg_depth, 10);
}

#[test]
fn a_similar_height_on_another_branch_is_no_recovery() {
    let (mut sim, recovery) = diverge(miners());
    sim.expect(recovery, 5000);
    let report = sim.tear_down();
    let finding = assert_finding(&report, "expect/recovery", Class::LivenessFailed, Some(2));
    assert!(finding.observed.contains("another branch"), "{finding:?}");
}

#[test]
fn the_depth_of_a_reorg_can_be_expected_and_bounded() {
    for (bounds, passes) in [
        (at_least(2), true),
        (at_least(3), false),
        (at_most(2), true),
        (at_most(1), false),
    ] {
        let mut plan = miners();
        let step = plan.with_expect(Condition::Reorg(bounds), Some(&[2]), Window::Now);
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.push(Record::Reorg {
            node: names(&[2]).concat(),
            height: sim.tip - 1,
            depth: 2,
        });
        sim.expect(step, 2000);
        match passes {
            true => assert_passed(&sim.finish()),
            false => assert_eq!(sim.findings[0].code, "expect/reorg"),
        }
    }
}

#[test]
fn a_definition_decides_whether_a_crash_may_lose_blocks() {
    for may_lose_blocks in [true, false] {
        let mut plan = miners();
        plan.network.definition = Some(Definition {
            may_lose_blocks,
            ..Definition::default()
        });
        let kill = plan.with_fault("crash", sample::KILL, &[2], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.run(6000);
        sim.kill(kill, 2);
        sim.run(400);
        sim.height[2] = 0;
        sim.restart("crash", 2);
        sim.run(3000);
        assert_eq!(sim.findings.is_empty(), may_lose_blocks, "{:?}", sim.findings);
    }
}

#[test]
fn equally_long_branches_without_new_blocks_are_inconclusive() {
    let mut plan = miners();
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let (mut sim, recovery) = diverge(plan);
    sim.live = false;
    sim.expect(recovery, 5000);
    assert_eq!(sim.tear_down().verdict, Verdict::Inconclusive);
}

#[test]
fn a_partition_does_not_excuse_the_loss_of_earlier_blocks() {
    let (mut sim, _) = diverge(miners());
    for (height, findings) in [(sim.tip - 10, 0), (1, 1)] {
        sim.at += 10;
        sim.sample(2, height);
        assert_eq!(sim.findings.len(), findings, "{:?}", sim.findings);
    }
}

#[test]
fn a_kill_does_not_excuse_a_fork_of_other_nodes() {
    let mut plan = miners();
    let kill = plan.with_fault("crash", sample::KILL, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    sim.wrong_hashes.insert((2, sim.tip + 1), "OWN".to_owned());
    sim.run(6000);
    assert_eq!(sim.tear_down().verdict, Verdict::SafetyViolated);
}
