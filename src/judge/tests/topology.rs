//! Nodes that reach the quorum only through other nodes, and seed nodes.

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
        let lag = Condition::Lag(Bounds {
            at_least: None,
            at_most: Some(2),
        });
        let lag = plan.with_expect(lag, None, Window::For(Ms(1000)));
        let recovery = plan.with_expect(
            Condition::Recovery { of: "f".to_owned() },
            None,
            Window::Within(Ms(12_000)),
        );
        let mut sim = Sim::up(&plan);
        sim.mode[3] = Mode::Stalled;
        sim.kill(kill, 4);
        sim.run(4000);
        assert!(matches!(sim.expect(lag, 2000), StepOutcome::Met(_)));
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
