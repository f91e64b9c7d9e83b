//! Chains whose nodes may diverge while they are separated.

use trialnet_model::definition::Definition;

use super::*;

pub(super) fn miners() -> Plan {
    let mut plan = plan(3);
    plan.network.consensus = ConsensusModel::LongestChain { depth: 2 };
    plan
}

/// Returns miners that make blocks only on demand.
fn idle_miners() -> Plan {
    let mut plan = miners();
    plan.invariants.disabled.insert(Invariant::MaxStall);
    plan
}

impl Sim {
    /// Records that node `i` has replaced its last `depth` blocks.
    fn reorg(&mut self, i: usize, depth: u64) {
        self.push(Record::Reorg {
            node: names(&[i]).concat().into(),
            height: self.height[i] + 1 - depth,
            depth,
        });
    }

    /// Records the whole branch of node `i`.
    pub(super) fn branch(&mut self, i: usize) {
        let hashes = (1..=self.height[i]).map(|height| self.hash(i, height)).collect();
        self.push(Record::Branch {
            node: names(&[i]).concat().into(),
            height: 1,
            hashes,
        });
    }
}

/// Lets node 2 build its own branch for ten blocks, heals the partition, and returns the step that expects recovery.
fn diverge(mut plan: Plan) -> (Sim, usize) {
    let split = plan.with_split("split", &[&[0, 1], &[2]]);
    let recovery = plan.with_expect(
        Condition::Recovery { of: "split".into() },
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
    sim.reorg(2, 10);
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
        sim.reorg(2, 2);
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
    let (mut sim, recovery) = diverge(idle_miners());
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

#[test]
fn a_node_that_stays_on_a_shorter_branch_has_not_recovered() {
    let (mut sim, recovery) = diverge(idle_miners());
    sim.mode[2] = Mode::Stalled;
    sim.run(BLOCK);
    sim.live = false;
    sim.expect(recovery, 5000);
    assert_finding(&sim.tear_down(), "expect/recovery", Class::LivenessFailed, Some(2));
}

#[test]
fn a_block_that_is_replaced_before_it_is_final_is_no_fork() {
    let mut sim = Sim::up(&miners());
    sim.wrong_hashes.insert((2, sim.tip + 1), "OWN".to_owned());
    sim.run(BLOCK);
    sim.wrong_hashes.clear();
    sim.reorg(2, 1);
    sim.run(2000);
    assert_passed(&sim.finish());
}

#[test]
fn only_a_deep_reorg_after_a_partition_may_drop_a_confirmed_transaction() {
    for (is_partitioned, depth, is_reported) in [(true, 3, false), (true, 2, true), (true, 1, true), (false, 3, true)] {
        let mut plan = miners();
        let split = plan.with_split("split", &[&[0, 1], &[2]]);
        let mut sim = Sim::up(&plan);
        if is_partitioned {
            sim.inject(split);
        }
        sim.run(1000);
        sim.reorg(2, depth);
        sim.push(Record::CommitsRechecked {
            id: "tx".into(),
            node: names(&[2]).concat().into(),
            confirmed: 0,
            lost: vec![("HASH".to_owned(), sim.tip + 1 - depth)],
            pruned: 0,
            unanswered: 0,
        });
        assert_eq!(
            sim.codes().contains(&"safety/tx-lost"),
            is_reported,
            "{is_partitioned} {depth}"
        );
    }
}

#[test]
fn the_branch_with_fewer_nodes_must_join_the_other() {
    let mut sim = Sim::up(&miners());
    sim.push(Record::Phase(Phase::Settling));
    let mark = sim.judge.view().settle.catch_up().unwrap().mark();
    sim.wrong_hashes = (mark + 1..100).map(|height| ((2, height), "OWN".to_owned())).collect();
    sim.run(2000);
    assert_eq!(
        sim.describe_unsettled(),
        format!(
            "the nodes to converge: validator-2 is on another branch than validator-0 from height {} on",
            mark + 1
        )
    );
}

#[test]
fn nodes_settle_at_the_tip_only_if_blocks_are_made_on_demand() {
    for (plan, unsettled) in [
        (idle_miners(), "validator-2 2 to reach the tip"),
        (miners(), "validator-0 3 to pass height 3 and catch up"),
    ] {
        let mut sim = Sim::up(&plan);
        sim.mode[2] = Mode::Stalled;
        sim.run(BLOCK);
        sim.live = false;
        sim.push(Record::Phase(Phase::Settling));
        sim.run(4000);
        assert!(
            sim.describe_unsettled().starts_with(unsettled),
            "{}",
            sim.describe_unsettled()
        );
    }
}

#[test]
fn a_branch_is_unread_if_only_the_height_of_its_node_keeps_up() {
    // Since the branch of node 2 was last read, the chain and that node have grown by these numbers of blocks.
    for (chain, node, is_unread) in [(2, 2, false), (3, 3, true), (5, 3, true), (6, 3, false)] {
        let mut sim = Sim::up(&miners());
        sim.mode[2] = Mode::Unpolled;
        sim.run(chain * BLOCK);
        sim.sample(2, sim.height[2] + node);
        let explanation = sim.judge.view().recovery().explain_undecided_branch(node_id(2));
        assert_eq!(explanation.is_some(), is_unread, "{chain} {node}");
    }
}

#[test]
fn a_node_that_is_down_or_paused_lets_only_itself_diverge() {
    for disruption in [sample::KILL, sample::PAUSE] {
        let mut plan = miners();
        let step = plan.with_fault("f", disruption, &[0], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        let may_diverge = [0, 1, 2].map(|i| sim.judge.view().exemptions().of_divergence(node_id(i)).is_some());
        assert_eq!(may_diverge, [true, false, false]);
    }
}
