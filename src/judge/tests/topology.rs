//! Nodes that reach the quorum only through other nodes, and seed nodes.

use std::assert_matches;

use super::*;

/// Validator 3 is linked only to node 4, its sentry, which has no voting power.
fn with_sentry() -> Plan {
    let mut plan = plan(5);
    (plan.network.nodes[4].role, plan.network.nodes[4].power) = (Role::Full, 0);
    plan.network.links.retain(|&(a, b)| a != 3 && b != 3 || b == 4);
    plan
}

#[test]
fn a_validator_behind_a_dead_sentry_may_lag_but_must_recover() {
    for recovers in [true, false] {
        let mut plan = with_sentry();
        let kill = plan.with_fault("f", sample::KILL, &[4], FaultDuration::UntilHealed);
        let lag = sample::series_in(
            BuiltinSeries::Lag,
            Bounds {
                at_least: None,
                at_most: Some(2),
            },
        );
        let lag = plan.with_expect(lag, None, Window::For(Ms(1000)));
        let recovery = plan.with_expect(Condition::Recovery { of: "f".into() }, None, Window::Within(Ms(12_000)));
        let mut sim = Sim::up(&plan);
        sim.mode[3] = Mode::Stalled;
        sim.kill(kill, 4);
        sim.run(4000);
        assert_matches!(sim.expect(lag, 2000), StepOutcome::Met(_));
        sim.restart("f", 4);
        sim.run(6000);
        assert_eq!(
            sim.summaries(),
            [],
            "the sentry has caught up, and the validator still has time"
        );
        if recovers {
            sim.mode[3] = Mode::Follows;
        }
        assert_eq!(matches!(sim.expect(recovery, 13_000), StepOutcome::Met(_)), recovers);
    }
}

#[test]
fn a_validator_behind_a_running_sentry_must_not_lag() {
    let mut sim = Sim::up(&with_sentry());
    sim.mode[3] = Mode::Stalled;
    sim.run(6000);
    assert_eq!(sim.codes(), ["liveness/lag"]);
}

#[test]
fn only_a_seed_node_may_stop_following_the_chain() {
    for (stalled, codes) in [(4, vec![]), (0, vec!["liveness/lag"])] {
        let mut plan = plan(5);
        (plan.network.nodes[4].role, plan.network.nodes[4].power) = (Role::Full, 0);
        plan.network.discovery.seeds = [(0, 4)].into();
        let mut sim = Sim::up(&plan);
        sim.mode[stalled] = Mode::Stalled;
        sim.run(6000);
        assert_eq!(sim.codes(), codes);
    }
}

#[test]
fn a_seed_node_that_a_fault_disconnects_may_lag() {
    let mut plan = with_sentry();
    plan.network.nodes[3].power = 0;
    plan.network.discovery.seeds = [(4, 3)].into();
    let kill = plan.with_fault("f", sample::KILL, &[4], FaultDuration::UntilHealed);
    let lag = plan.with_expect(
        sample::series_in(BuiltinSeries::Lag, at_most(2)),
        None,
        Window::For(Ms(1000)),
    );
    let mut sim = Sim::up(&plan);
    sim.mode[3] = Mode::Stalled;
    sim.kill(kill, 4);
    sim.run(1000);
    assert_matches!(sim.expect(lag, 2000), StepOutcome::Met(_));
}

/// Validator 1 dials validators 2 and 3, its seed node 4, and node 5, which is not started. Only the first two count.
#[test]
fn a_quorum_relies_on_a_node_only_once_it_has_discovered_its_peers() {
    for (count, codes) in [(1, vec![]), (2, vec!["liveness/stall"])] {
        let mut plan = plan(6);
        plan.network.nodes[4..].iter_mut().for_each(|node| node.power = 0);
        plan.network.nodes[5].start = Start::Manual;
        plan.network.discovery.seeds = [(1, 4)].into();
        let kill = plan.with_fault("f", sample::KILL, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.push(Record::Peers {
            node: "validator-1".into(),
            sent: Ms(sim.at),
            count,
            names: Vec::new(),
        });
        sim.kill(kill, 3);
        sim.live = false;
        sim.run(4400);
        assert_eq!(sim.codes(), codes, "{count} peers");
    }
}
