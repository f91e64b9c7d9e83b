//! Blocks below the quorum height that still count as progress: a shorter branch, or a validator that syncs.

use super::*;

#[test]
fn the_growth_of_a_shorter_branch_is_progress() {
    for grows in [true, false] {
        let mut plan = plan(4);
        plan.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 4 };
        let mut sim = Sim::begin(&plan);
        sim.finalized = Some(1);
        sim.ready();
        sim.run(5000);
        sim.live = false;
        sim.run(1000);
        sim.tip = 2;
        sim.height.fill(2);
        sim.live = grows;
        sim.run(4000);
        assert_eq!(sim.codes().contains(&"liveness/stall"), !grows);
    }
}

#[test]
fn a_chain_may_wait_for_a_syncing_node_only_if_the_quorum_needs_it() {
    const FULL_NODE: usize = 4;
    for (syncing, is_another_down, stalls) in [(3, true, false), (3, false, true), (FULL_NODE, true, true)] {
        let mut plan = plan(5);
        plan.network.nodes[FULL_NODE].power = 0;
        let pause = plan.with_fault("p", sample::PAUSE, &[3, FULL_NODE], FaultDuration::UntilHealed);
        let kill = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(pause);
        sim.mode[3..].fill(Mode::Unreachable(RpcFailure::Timeout));
        sim.run(6000);
        sim.live = false;
        if is_another_down {
            sim.kill(kill, 2);
        }
        sim.revert("p");
        sim.mode[3..].fill(Mode::Stalled);
        for _ in 0..4 {
            sim.height[syncing] += 1;
            sim.run(1000);
        }
        assert_eq!(
            sim.codes().contains(&"liveness/stall"),
            stalls,
            "{syncing} {is_another_down}"
        );
    }
}
