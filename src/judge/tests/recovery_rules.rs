//! Which nodes must recover from a fault, what they must show, and how much time they have.

use super::*;

const HELD: FaultDuration = FaultDuration::UntilHealed;
const STRESS: Disruption = Disruption::Stress { cpu: 1, memory: 0 };
const GASPER: ConsensusModel = ConsensusModel::Gasper { slots_per_epoch: 4 };

/// Adds a step that expects the recovery from the fault `f` within nine seconds.
fn expect_recovery(plan: &mut Plan) -> usize {
    plan.with_expect(Condition::Recovery { of: "f".into() }, None, Window::Within(Ms(9000)))
}

/// Asserts that a step is pending with a message that ends with `awaited`, or is met if nothing is awaited.
#[track_caller]
fn assert_awaits(outcome: &StepOutcome, awaited: Option<&str>) {
    match (outcome, awaited) {
        (StepOutcome::Met(_), None) => {}
        (StepOutcome::Pending(text), Some(awaited)) if text.ends_with(awaited) => {}
        _ => panic!("{outcome:?} does not match {awaited:?}"),
    }
}

#[test]
fn a_repetition_has_the_recovery_timeout_of_its_fault() {
    let mut plan = plan(4);
    plan.timeouts.settle = Ms(1000);
    let step = plan.with_fault("f", sample::ISOLATE, &[3], FaultDuration::For(Ms(1000)));
    let fault = Fault {
        id: "f.2".into(),
        ..plan.fault_mut(step).clone()
    };
    plan.repeats.push(Repeat {
        step,
        after: Ms(1000),
        fault,
    });
    expect_recovery(&mut plan);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.revert("f");
    sim.run(1000);
    sim.fault("f.2", FaultState::Verified);
    sim.mode[3] = Mode::Stalled;
    sim.revert("f.2");
    sim.run(8000);
    assert_eq!(sim.summaries(), []);
}

#[test]
fn a_recovered_node_has_finalized_a_block_from_after_the_revert() {
    let message = "; the nodes must also finalize a block above 2, and the chain has finalized 2";
    for (finalized, awaited) in [(2, Some(message)), (3, None)] {
        let mut plan = plan(4);
        plan.network.consensus = GASPER;
        let kill = plan.with_fault("f", sample::KILL, &[3], HELD);
        let recovery = expect_recovery(&mut plan);
        let mut sim = Sim::begin(&plan);
        sim.finalized = Some(finalized);
        sim.ready();
        sim.kill(kill, 3);
        sim.restart("f", 3);
        assert_awaits(&sim.expect(recovery, 1000), awaited);
    }
}

#[test]
fn only_a_validator_that_is_not_slowed_down_must_sign_to_recover() {
    let message = "; validator-3 caught up, but signed no block above 2";
    for (power, slowed, awaited) in [(10, 2, Some(message)), (10, 3, None), (0, 2, None)] {
        let mut plan = plan(4);
        plan.network.nodes[3].power = power;
        let kill = plan.with_fault("f", sample::KILL, &[3], HELD);
        let slow = plan.with_fault("slow", STRESS, &[slowed], HELD);
        let recovery = expect_recovery(&mut plan);
        let mut sim = Sim::up(&plan);
        sim.push(Record::ParticipationFollowed {
            proposers: true,
            signers: true,
        });
        sim.kill(kill, 3);
        sim.restart("f", 3);
        sim.inject(slow);
        assert_awaits(&sim.expect(recovery, 1000), awaited);
    }
}

fn report_peers(sim: &mut Sim, i: usize, count: u64) {
    sim.push(Record::Peers {
        node: format!("validator-{i}").into(),
        sent: Ms(sim.at),
        count,
        names: Vec::new(),
    });
}

/// Makes `validator-3` report that it is syncing, or else that it has lost its peers. Returns the message for that.
fn make_unready(sim: &mut Sim, is_syncing: bool) -> &'static str {
    if is_syncing {
        sim.syncing = Some(3);
        return "validator-3 reports that it is syncing";
    }
    report_peers(sim, 3, 3);
    report_peers(sim, 3, 0);
    "validator-3 has no peers"
}

#[test]
fn a_recovered_node_is_not_syncing_and_has_peers() {
    for is_syncing in [true, false] {
        let mut plan = plan(4);
        let kill = plan.with_fault("f", sample::KILL, &[3], HELD);
        let recovery = expect_recovery(&mut plan);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 3);
        sim.restart("f", 3);
        let message = make_unready(&mut sim, is_syncing);
        sim.began(recovery);
        sim.run(2000);
        assert_awaits(&sim.judge.step_outcome(recovery), Some(message));
        // The health check of an upgrade asks the same question.
        let gate = sim.judge.view().gate_status(&"f".into(), 0);
        assert!(matches!(&gate, crate::GateStatus::Waiting(_, text) if text.ends_with(message)));

        let mut stuck = sim.clone();
        stuck.run(8000);
        assert_finding(&stuck.tear_down(), "expect/recovery", Class::LivenessFailed, Some(3));
        sim.syncing = None;
        report_peers(&mut sim, 3, 1);
        sim.run(BLOCK);
        assert_awaits(&sim.judge.step_outcome(recovery), None);
    }
}

#[test]
fn the_final_recovery_needs_a_node_that_is_not_syncing_and_has_peers() {
    for is_syncing in [true, false] {
        let mut sim = Sim::up(&plan(4));
        let message = make_unready(&mut sim, is_syncing);
        sim.push(Record::Phase(Phase::Settling));
        sim.run(6000);
        let report = sim.tear_down();
        let finding = assert_only_finding(&report, "liveness/not-recovered", Class::LivenessFailed, Some(3));
        assert!(finding.observed.contains(message), "{finding:?}");
    }
}

#[test]
fn a_short_sync_after_the_final_recovery_is_no_failure() {
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::Phase(Phase::Settling));
    sim.run(2000);
    sim.syncing = Some(3);
    sim.run(BLOCK);
    assert_passed(&sim.tear_down());
}

#[test]
fn a_node_awaits_its_first_peer_until_it_has_reported_one() {
    let mut sim = Sim::up(&plan(4));
    assert!(!sim.judge.view().awaits_first_peer(), "no node has reported its peers");
    for (count, expected) in [(0, true), (1, false), (0, false)] {
        report_peers(&mut sim, 3, count);
        assert_eq!(sim.judge.view().awaits_first_peer(), expected);
    }
}

#[test]
fn only_a_node_that_can_have_peers_needs_them() {
    let is_ready = |sim: &Sim, i| sim.judge.view().recovery().describe_unreadiness(node_id(i)).is_none();
    let mut plan = plan_with_leaf_node();
    plan.network.discovery.seeds = [(0, 1)].into();
    let kill = plan.with_fault("f", sample::KILL, &[3], HELD);
    let mut sim = Sim::up(&plan);
    for (i, counts) in [(0, [0, 0]), (1, [3, 0]), (4, [1, 0])] {
        counts.into_iter().for_each(|count| report_peers(&mut sim, i, count));
    }
    assert!(is_ready(&sim, 0), "the node has never reported a peer");
    assert!(is_ready(&sim, 1), "a seed node");
    assert!(!is_ready(&sim, 4));
    sim.kill(kill, 3);
    assert!(is_ready(&sim, 4), "its only peer is down");
}

#[test]
fn the_signers_of_the_last_block_need_not_be_known() {
    let mut sim = Sim::up(&plan(4));
    sim.push(Record::ParticipationFollowed {
        proposers: true,
        signers: true,
    });
    sim.run(600);
    sim.live = false;
    sim.run(3200);
    for (height, unread_above) in [(3, Some(3)), (4, None)] {
        sim.push(Record::Participation {
            height,
            proposer: None,
            round: None,
            signers: names(&[0, 1, 2, 3]),
        });
        let view = sim.judge.view();
        assert_eq!(view.participation.unread_above(&view.run, &view.chain), unread_above);
    }
}

/// Node 4 is a seed node, node 5 is the twin of node 0, and node 6 is never started.
#[test]
fn the_nodes_that_must_recover_depend_on_the_fault() {
    let split = sample::partition(vec![names(&[0, 1, 2, 4, 5, 6]), names(&[3])]);
    for (kind, targets, awaited) in [
        (split, &[0, 1, 2, 3, 4, 5, 6][..], &[0, 1, 2, 3][..]),
        (sample::PAUSE, &[4], &[4]),
        (sample::PAUSE, &[3, 5], &[3]),
    ] {
        let mut plan = plan(7);
        let nodes = &mut plan.network.nodes;
        nodes[4..].iter_mut().for_each(|node| node.power = 0);
        nodes[5..].iter_mut().for_each(|node| node.start = Start::Manual);
        nodes[5].twin_of = names(&[0]).pop();
        plan.network.discovery.seeds = [(0, 4)].into();
        let step = plan.with_fault("f", kind, targets, HELD);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.revert("f");
        let view = sim.judge.view();
        let unrecovered = view
            .recovery()
            .unrecovered_nodes(view.faults.iter().next().unwrap().id());
        assert_eq!(view.nodes.names(&unrecovered), names(awaited), "{targets:?}");
    }
}

#[test]
fn only_the_target_of_a_slowdown_may_lag() {
    for (stalled, codes) in [(3, vec![]), (2, vec!["liveness/lag"])] {
        let mut plan = plan(4);
        let slow = plan.with_fault("slow", STRESS, &[3], HELD);
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        sim.mode[stalled] = Mode::Stalled;
        sim.run(6000);
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_late_node_may_lag_only_for_the_settle_timeout() {
    for (settle, codes) in [(1100, vec!["liveness/lag"]), (9000, vec![])] {
        let mut plan = plan(5);
        plan.timeouts.settle = Ms(settle);
        plan.network.nodes[4].start = Start::Manual;
        let mut sim = Sim::up(&plan);
        sim.started(4, 1);
        sim.mode[4] = Mode::Stalled;
        sim.run(7000);
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_syncing_validator_postpones_a_stall_only_if_the_quorum_needs_it() {
    for (is_needed, codes) in [(true, vec![]), (false, vec!["liveness/stall"])] {
        let mut plan = plan(4);
        let kill = plan.with_fault("f", sample::KILL, &[3], HELD);
        let other = plan.with_fault("other", sample::KILL, &[2], HELD);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 3);
        sim.run(5000);
        sim.live = false;
        if is_needed {
            sim.kill(other, 2);
        }
        sim.restart("f", 3);
        sim.mode[3] = Mode::Stalled;
        for _ in 0..22 {
            sim.height[3] += 1;
            sim.run(BLOCK);
        }
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_repeated_height_is_progress_once_per_fault() {
    for has_new_fault in [true, false] {
        let mut plan = plan(4);
        plan.network.consensus = GASPER;
        let pause = plan.with_fault("f", sample::PAUSE, &[3], HELD);
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        let progresses_by_reorg = |sim: &mut Sim| {
            for height in [5, 6] {
                sim.at += BLOCK;
                sim.sample(0, height);
            }
            sim.judge.view().chain.quorum_grew() == Ms(sim.at)
        };
        assert!(progresses_by_reorg(&mut sim));
        match has_new_fault {
            true => sim.inject(pause),
            false => sim.fault("f", FaultState::Skipped),
        }
        assert_eq!(progresses_by_reorg(&mut sim), has_new_fault);
    }
}

#[test]
fn the_final_recovery_needs_exactly_the_blocks_of_the_steps_finalized() {
    for (finalized, is_settled) in [(1, false), (2, true)] {
        let mut sim = Sim::begin(&plan(4));
        sim.finalized = Some(finalized);
        sim.ready();
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        assert_eq!(sim.judge.view().is_settled(), is_settled);
    }
}

#[test]
fn a_revert_during_the_steps_does_not_use_up_the_time_for_the_final_recovery() {
    let mut plan = plan(4);
    plan.timeouts.settle = Ms(1000);
    let step = plan.with_fault("f", sample::ISOLATE, &[3], HELD);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.revert("f");
    sim.run(1400);
    sim.push(Record::Phase(Phase::Settling));
    assert!(!sim.judge.is_settle_over());
}

#[test]
fn probes_during_the_teardown_are_ignored() {
    for state in [
        FaultState::NoEffect,
        FaultState::ExceededScope,
        FaultState::RevertFailed,
    ] {
        let mut plan = plan(4);
        let kill = plan.with_fault("f", sample::KILL, &[3], HELD);
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 3);
        sim.push(Record::Phase(Phase::TearingDown));
        let before = sim.report();
        sim.fault("f", state);
        let after = sim.report();
        assert_eq!((after.steps, after.findings), (before.steps, before.findings));
    }
}
