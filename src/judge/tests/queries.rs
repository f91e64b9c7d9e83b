//! The answers on which the engine bases its triggers, its requests and its choice of nodes.

use trialnet_model::codes::InfraCode;

use super::longest_chain::miners;
use super::*;

#[test]
fn a_branch_is_known_up_to_its_last_recorded_block() {
    for (plan, height, is_known) in [(miners(), 2, true), (miners(), 3, false), (plan(4), 3, true)] {
        assert_eq!(
            Sim::up(&plan).judge.view().knows_branch("validator-0", height),
            is_known
        );
    }
}

#[test]
fn the_highest_responding_node_is_at_most_one_block_behind() {
    for (blocks, highest) in [(1, Some("validator-1")), (2, None)] {
        let mut sim = Sim::up(&plan(2));
        sim.mode[1] = Mode::Stalled;
        sim.run(blocks * BLOCK);
        assert_eq!(sim.judge.view().highest_responding_node().unwrap(), "validator-0");
        sim.at += 10;
        sim.rpc_failure(0, RpcFailure::Timeout);
        assert_eq!(sim.judge.view().highest_responding_node().as_deref(), highest);
    }
}

#[test]
fn a_partition_separates_miners_from_its_start_and_is_injected_later() {
    let mut plan = miners();
    plan.with_split("split", &[&[0, 1], &[2]]);
    let mut sim = Sim::up(&plan);
    let read = |sim: &Sim| {
        (
            sim.judge.view().may_be_separated(),
            sim.judge.view().is_injected(&"split".into()),
        )
    };
    assert_eq!(read(&sim), (false, false));
    sim.fault("split", FaultState::Planned);
    assert_eq!(read(&sim), (true, false));
    sim.fault("split", FaultState::Injected);
    assert_eq!(read(&sim), (true, true));
}

#[test]
fn the_chain_need_not_progress_while_a_required_validator_may_be_dead() {
    let mut sim = Sim::up(&plan(2));
    sim.push(Record::Supervisor {
        node: names(&[0]).concat().into(),
        responds: false,
    });
    assert!(sim.judge.view().must_progress());
    sim.at += 10;
    sim.rpc_failure(0, RpcFailure::Refused);
    assert!(!sim.judge.view().must_progress());
    sim.at += 10;
    sim.sample(0, sim.tip);
    assert!(sim.judge.view().must_progress());
}

#[test]
fn a_node_that_is_two_blocks_behind_is_catching_up_and_does_not_lower_the_final_height() {
    for (blocks, is_catching_up, lowest_final_height) in [(1, false, 2), (2, true, 4)] {
        let mut sim = Sim::up(&plan(4));
        sim.mode[3] = Mode::Stalled;
        sim.run(blocks * BLOCK);
        assert_eq!(sim.judge.view().is_catching_up("validator-3"), is_catching_up);
        assert_eq!(sim.judge.view().lowest_final_height(), lowest_final_height);

        sim.rpc_failure(3, RpcFailure::Timeout);
        assert!(!sim.judge.view().is_catching_up("validator-3"));
        assert_eq!(sim.judge.view().lowest_final_height(), sim.tip);
    }
}

#[test]
fn nodes_that_are_down_or_have_lost_their_only_peer_do_not_follow_the_chain() {
    let mut plan = plan_with_leaf_node();
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    assert_eq!(sim.judge.view().following_nodes(), names(&[0, 1, 2, 3, 4]));
    sim.kill(kill, 3);
    assert_eq!(sim.judge.view().following_nodes(), names(&[0, 1, 2]));
}

#[test]
fn only_a_deletion_ends_the_run_as_one() {
    let sim = Sim::up(&plan(4));
    assert!(sim.judge.view().ends_with_deletion(InfraCode::PodDeleted));
    assert!(!sim.judge.view().ends_with_deletion(InfraCode::FaultFailed));
}
