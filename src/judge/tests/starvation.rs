//! Failures while the nodes wait for a CPU.

use super::explanations::{fail_step, plan_with_steps, time_out_step};
use super::*;

/// Runs the network for `seconds`, during most of which the `nodes` wait for a CPU.
pub(super) fn starve(sim: &mut Sim, nodes: &[usize], seconds: u64) {
    for _ in 0..seconds {
        sim.run(1000);
        for node in names(nodes) {
            sim.push(Record::CpuWait {
                node,
                component: "node".to_owned(),
                wait: trialnet_model::record::CpuWait {
                    waited: Ms(800),
                    ..Default::default()
                },
            });
        }
    }
}

#[test]
fn a_stall_of_starved_nodes_is_inconclusive() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.live = false;
    starve(&mut sim, &[0, 1, 2], 10);
    let report = sim.tear_down();
    let finding = assert_only_finding(&report, "evidence/starved", Class::Inconclusive, None);
    // Simultaneous waits count once.
    assert!(
        finding
            .excuse
            .as_ref()
            .unwrap()
            .cause
            .starts_with("nodes were starved of CPU for 2"),
        "{finding:?}"
    );
}

#[test]
fn a_stall_that_outlasts_the_starvation_is_a_failure() {
    let mut sim = Sim::up(&plan(4));
    sim.live = false;
    starve(&mut sim, &[0], 5);
    sim.run(5000);
    assert_finding(&sim.tear_down(), "liveness/stall", Class::LivenessFailed, None);
}

#[test]
fn a_starved_node_that_keeps_syncing_near_the_tip_is_inconclusive() {
    for (starved, code, class) in [
        (3, "evidence/starved", Class::Inconclusive),
        (0, "liveness/not-recovered", Class::LivenessFailed),
    ] {
        let mut sim = Sim::up(&plan(4));
        sim.syncing = Some(3);
        sim.push(Record::Phase(Phase::Settling));
        starve(&mut sim, &[starved], 7);
        assert_only_finding(&sim.tear_down(), code, class, Some(3));
    }
}

#[test]
fn starvation_alone_is_not_a_finding() {
    let mut sim = Sim::up(&plan(4));
    starve(&mut sim, &[0], 5);
    assert_passed(&sim.finish());
}

#[test]
fn a_stressed_node_does_not_excuse_a_stall() {
    let mut plan = plan(4);
    let stress = plan.with_fault(
        "s",
        Disruption::Stress { cpu: 4, memory: 0 },
        &[0],
        FaultDuration::UntilHealed,
    );
    for (node, code, class) in [
        (0, "liveness/stall", Class::LivenessFailed),
        (1, "evidence/starved", Class::Inconclusive),
    ] {
        let mut sim = Sim::up(&plan);
        sim.inject(stress);
        sim.live = false;
        starve(&mut sim, &[node], 10);
        assert_finding(&sim.tear_down(), code, class, None);
    }
}

#[test]
fn a_height_that_starved_nodes_miss_is_inconclusive() {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Height(at_least(100)), None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.live = false;
    starve(&mut sim, &[0], 2);
    sim.live = true;
    assert_only_finding(&sim.finish(), "evidence/starved", Class::Inconclusive, None);
}

#[test]
fn spinning_nodes_do_not_excuse_a_missed_expectation() {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Height(at_least(100)), None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.live = false;
    for _ in 0..4 {
        sim.run(1000);
        let wait = trialnet_model::record::CpuWait {
            waited: Ms(900),
            used: Ms(400),
            used_before: Ms(20),
        };
        sim.push(Record::CpuWait {
            node: names(&[0]).concat().into(),
            component: "node".to_owned(),
            wait,
        });
    }
    assert_eq!(sim.findings[0].class, Class::ExpectationFailed);
}

#[test]
fn a_load_that_starved_nodes_do_not_accept_or_commit_is_inconclusive() {
    let mut plan = plan(4);
    let load = plan.with_load(2.0, &[0], 10_000);
    let id = || "l".to_owned();
    for accepted in [0, 20] {
        let mut sim = Sim::up(&plan);
        sim.began(load);
        (0..accepted).for_each(|_| sim.push(Record::Followed { id: id().into() }));
        starve(&mut sim, &[0], 10);
        let counts = trialnet_model::record::load::LoadCounts {
            sent: 20,
            accepted,
            refused: 20 - accepted,
            ..Default::default()
        };
        sim.push(Record::Load {
            id: id().into(),
            counts,
        });
        sim.ended(load);
        assert_only_finding(&sim.finish(), "evidence/starved", Class::Inconclusive, None);
    }
}

#[test]
fn nodes_that_use_cpu_time_without_making_blocks_are_not_starved() {
    for (blocks, used, used_before, code) in [
        (0, 100, 20, "liveness/stall"),
        (0, 400, 5000, "liveness/stall"),
        (0, 100, 5000, "evidence/starved"),
        (60, 400, 30_000, "evidence/starved"),
        (60, 400, 5000, "liveness/stall"),
    ] {
        let mut sim = Sim::begin(&plan(4));
        // A wait during the start says nothing about the cost of a block.
        sim.push(Record::CpuWait {
            node: names(&[0]).concat().into(),
            component: "node".to_owned(),
            wait: Default::default(),
        });
        sim.ready();
        sim.run(blocks * BLOCK);
        sim.live = false;
        for _ in 0..5 {
            sim.run(1000);
            let wait = trialnet_model::record::CpuWait {
                waited: Ms(900),
                used: Ms(used),
                used_before: Ms(used_before),
            };
            sim.push(Record::CpuWait {
                node: names(&[0]).concat().into(),
                component: "node".to_owned(),
                wait,
            });
        }
        assert_eq!(sim.findings[0].code, code);
    }
}

#[test]
fn starved_validators_may_build_blocks_and_still_miss_finality() {
    let mut plan = plan(4);
    plan.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 4 };
    plan.invariants.max_finality_stall = Some(Ms::secs(4));
    let mut sim = Sim::up(&plan);
    sim.finalized = Some(0);
    starve(&mut sim, &[0, 1], 5);
    assert_eq!(sim.findings[0].code, "evidence/starved");
}

#[test]
fn a_component_is_not_in_a_livelock_because_another_one_is_idle() {
    let mut sim = Sim::up(&plan(4));
    sim.live = false;
    for _ in 0..5 {
        sim.run(1000);
        for (component, used, used_before) in [("consensus", 100, 5000), ("execution", 1, 10)] {
            let wait = trialnet_model::record::CpuWait {
                waited: Ms(900),
                used: Ms(used),
                used_before: Ms(used_before),
            };
            sim.push(Record::CpuWait {
                node: names(&[0]).concat().into(),
                component: component.to_owned(),
                wait,
            });
        }
    }
    assert_eq!(sim.findings[0].code, "evidence/starved");
}

/// Records that validator-0 has waited for a CPU, with the CPU time that it has used meanwhile and before.
fn wait_for_cpu(sim: &mut Sim, waited: u64, used: u64, used_before: u64) {
    sim.push(Record::CpuWait {
        node: "validator-0".into(),
        component: "node".to_owned(),
        wait: trialnet_model::record::CpuWait {
            waited: Ms(waited),
            used: Ms(used),
            used_before: Ms(used_before),
        },
    });
}

#[test]
fn a_waiting_node_is_starved_unless_it_spins_or_keeps_pace() {
    // The blocks before the step and the CPU time of each, then the blocks and the CPU time in the step's two seconds.
    for case @ (earlier, cost, blocks, used, is_starved) in [
        // A block, including the unfinished one, may cost five times as much as before.
        (10, 20, 0, 100, true),
        (10, 20, 0, 101, false),
        (10, 20, 3, 400, true),
        (10, 20, 3, 404, false),
        // Before its 50th block, a node without progress may be busy for a fifth of the time.
        (10, 500, 0, 400, true),
        (10, 500, 1, 401, true),
        (49, 500, 0, 401, false),
        (50, 500, 0, 401, true),
        (51, 500, 0, 401, true),
        // Four fifths of the blocks are a normal pace.
        (10, 20, 7, 0, true),
        (10, 20, 8, 0, false),
    ] {
        let mut sim = Sim::up(&plan_with_steps(1));
        sim.run((earlier - 1) * BLOCK);
        // This CPU time precedes the step and does not count.
        wait_for_cpu(&mut sim, 1000, 1000, earlier * cost);
        sim.began(0);
        sim.live = false;
        sim.run(1000);
        wait_for_cpu(&mut sim, 1000, used, earlier * cost + 1000);
        sim.tip += blocks;
        sim.run(1000);
        time_out_step(&mut sim, 0, "run/when");
        assert_eq!(sim.codes() == ["evidence/starved"], is_starved, "{case:?}");
    }
}

#[test]
fn a_starved_node_that_does_not_respond_is_not_taken_for_a_spinning_one() {
    // Whether the chain goes on, and the CPU time that the node gets in each second. A block has cost it 5 ms.
    for case @ (is_live, used, code) in [
        (true, 50, "evidence/starved"),
        (true, 400, "liveness/hang"),
        (false, 12, "evidence/starved"),
        (false, 50, "liveness/hang"),
    ] {
        let mut plan = plan(4);
        plan.invariants.max_stall = Ms::secs(60);
        let mut sim = Sim::up(&plan);
        sim.run(100 * BLOCK);
        (sim.live, sim.mode[0]) = (is_live, Mode::Unreachable(RpcFailure::Timeout));
        for _ in 0..8 {
            sim.run(1000);
            wait_for_cpu(&mut sim, 900, used, 500);
        }
        assert_eq!(sim.codes()[0], code, "{case:?}");
    }
}

#[test]
fn a_poll_excuses_a_timeout_if_it_is_late_by_more_than_a_fifth_of_it() {
    for (by, code) in [(200, "run/when"), (201, "evidence/starved")] {
        let mut sim = Sim::up(&plan_with_steps(1));
        sim.began(0);
        sim.run(1000);
        sim.push(Record::PollDelay {
            by: Ms(by),
            interval: Ms(BLOCK),
        });
        time_out_step(&mut sim, 0, "run/when");
        assert_eq!(sim.codes(), [code]);
    }
}

#[test]
fn starvation_excuses_a_failed_step_only_if_it_timed_out() {
    type Fail = fn(&mut Sim, usize, &str);
    let cases: [(&[usize], Fail, &str); 3] = [
        (&[0, 1, 2], time_out_step, "evidence/starved"),
        (&[0, 1, 2], fail_step, "upgrade/plan"),
        (&[], time_out_step, "upgrade/plan"),
    ];
    for (starved, fail, code) in cases {
        let mut sim = Sim::up(&plan_with_steps(1));
        sim.began(0);
        sim.live = false;
        starve(&mut sim, starved, 2);
        fail(&mut sim, 0, "upgrade/plan");
        assert_eq!(sim.codes(), [code]);
    }
}

#[test]
fn a_wait_that_began_under_stress_excuses_nothing() {
    for (since_revert, code) in [(800, "liveness/stall"), (1000, "evidence/starved")] {
        let mut plan = plan(4);
        let stress = Disruption::Stress { cpu: 4, memory: 0 };
        let step = plan.with_fault("s", stress, &[0], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.inject(step);
        sim.live = false;
        sim.run(400);
        sim.revert("s");
        sim.run(since_revert);
        wait_for_cpu(&mut sim, 1000, 0, 0);
        sim.run(3000);
        assert_eq!(sim.codes(), [code]);
    }
}

#[test]
fn a_starved_node_without_voting_power_does_not_excuse_a_stall() {
    let mut plan = plan(4);
    plan.network.nodes[3].power = 0;
    let mut sim = Sim::up(&plan);
    sim.live = false;
    starve(&mut sim, &[3], 4);
    assert_eq!(sim.codes(), ["liveness/stall"]);
}

#[test]
fn only_its_own_starvation_excuses_a_node_that_lags_or_hangs() {
    for (mode, failure) in [
        (Mode::Stalled, "liveness/lag"),
        (Mode::Unreachable(RpcFailure::Timeout), "liveness/hang"),
    ] {
        for (starved, code) in [(3, "evidence/starved"), (0, failure)] {
            let mut sim = Sim::up(&plan(4));
            sim.mode[3] = mode;
            starve(&mut sim, &[starved], 7);
            assert_eq!(sim.findings[0].code, code);
        }
    }
}

#[test]
fn the_host_limits_a_slow_load_if_nodes_wait_for_more_than_a_fifth_of_it() {
    for (waited, limit) in [
        (400, record::load::Limit::SlowResponses),
        (401, record::load::Limit::HostCpu),
    ] {
        let mut plan = plan(4);
        let step = plan.with_load(100.0, &[0], 2000);
        let mut sim = Sim::up(&plan);
        sim.began(step);
        sim.run(2000);
        wait_for_cpu(&mut sim, waited, 0, 0);
        let counts = record::load::LoadCounts {
            sent: 20,
            accepted: 20,
            ..Default::default()
        };
        sim.push(Record::Load { id: "l".into(), counts });
        sim.ended(step);
        assert_eq!(sim.report().load[0].limit, Some(limit));
    }
}

#[test]
fn a_starved_stall_precedes_the_steps_that_it_has_prevented() {
    let mut plan = plan(4);
    plan.with_expect(Condition::Height(at_least(100)), None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.live = false;
    starve(&mut sim, &[0], 5);
    let report = sim.tear_down();
    assert_eq!(
        report
            .findings
            .iter()
            .map(|finding| finding.code.as_str())
            .collect::<Vec<_>>(),
        ["evidence/starved", "evidence/no-progress", "evidence/not-evaluated"]
    );
}
