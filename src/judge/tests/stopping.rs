//! Nodes that trialnet has killed because they did not shut down in time.

use super::*;

fn record_forced_kill(sim: &mut Sim, i: usize) {
    sim.push(Record::ForcedKill {
        node: names(&[i]).concat().into(),
    });
}

/// Stops node 2, which is killed at its limit and then restarts at height 1.
fn lose_blocks(plan: &mut Plan, is_recorded: bool) -> Report {
    plan.timeouts.stop = Some(Ms::secs(2));
    let stop = plan.with_fault("stop", sample::STOP, &[2], FaultDuration::For(Ms(1000)));
    let mut sim = Sim::up(plan);
    sim.run(2000);
    sim.began(stop);
    sim.fault("stop", FaultState::Planned);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(2000);
    sim.exited(2, true);
    if is_recorded {
        record_forced_kill(&mut sim, 2);
    }
    sim.fault("stop", FaultState::Injected);
    sim.fault("stop", FaultState::Verified);
    sim.ended(stop);
    sim.run(1000);
    sim.height[2] = 1;
    sim.restart("stop", 2);
    sim.sample(2, 1);
    sim.run(3000);
    sim.finish()
}

#[test]
fn a_killed_node_fails_its_shutdown_but_is_not_blamed_for_lost_blocks() {
    let report = lose_blocks(&mut plan(4), true);
    let finding = assert_only_finding(&report, "liveness/shutdown", Class::LivenessFailed, Some(2));
    assert!(finding.expected.contains("`timeouts.stop` (2s)"), "{finding:?}");

    let mut tolerant = plan(4);
    tolerant.invariants.disabled.insert(Invariant::CleanShutdown);
    assert_passed(&lose_blocks(&mut tolerant.clone(), true));
    let report = lose_blocks(&mut tolerant, false);
    assert_only_finding(&report, "safety/height-regression", Class::SafetyViolated, Some(2));
}

#[test]
fn a_kill_does_not_hide_a_fork() {
    for is_before_kill in [true, false] {
        let mut sim = Sim::up(&plan(4));
        sim.run(2000);
        if !is_before_kill {
            record_forced_kill(&mut sim, 2);
        }
        sim.wrong_hashes.insert((2, sim.tip + 2), "OTHER".to_owned());
        sim.run(2000);
        if is_before_kill {
            record_forced_kill(&mut sim, 2);
        }
        assert_finding(&sim.report(), "safety/fork", Class::SafetyViolated, Some(2));
    }
}

#[test]
fn a_kill_in_the_previous_run_excuses_an_exit_only_until_the_node_has_a_block() {
    for (killed, has_block, class) in [
        (0, false, Class::Inconclusive),
        (0, true, Class::LivenessFailed),
        (1, false, Class::LivenessFailed),
    ] {
        let mut plan = plan(4);
        plan.network.data.heights = names(&[0, 1, 2, 3]).into_iter().map(|node| (node, 0)).collect();
        let mut sim = Sim::begin(&plan);
        record_forced_kill(&mut sim, killed);
        sim.at += 100;
        if has_block {
            sim.ready();
            sim.run(1000);
        }
        sim.exited(0, false);
        assert_finding(&sim.tear_down(), "liveness/exit", class, Some(0));
    }
}
