//! The latency of the network, and a `delay` step that stands for it.

use super::load_rates::{LoadSim, failed, load_plan};
use super::*;

/// Returns a plan of four validators with this latency on all links.
fn plan_with_latency(latency: u64) -> Plan {
    let mut delayed = plan(4);
    let step = delayed.with_delay(Network::LATENCY_ID, latency);
    let mut plan = plan(4);
    plan.network.latency = Some(delayed.fault_mut(step).clone());
    plan
}

fn run_with_states(states: &[FaultState]) -> Report {
    let mut sim = Sim::up(&plan_with_latency(50));
    for state in states {
        sim.fault(Network::LATENCY_ID, *state);
    }
    sim.run(2000);
    sim.finish()
}

#[test]
fn a_pass_needs_a_probe_of_the_latency() {
    let report = run_with_states(&[FaultState::Injected, FaultState::Verified]);
    assert_passed(&report);
    assert!(report.faults.is_empty(), "{:?}", report.faults);

    let report = run_with_states(&[FaultState::Injected]);
    assert_only_finding(&report, "evidence/not-evaluated", Class::Inconclusive, None);
    let report = run_with_states(&[FaultState::Verified, FaultState::NoEffect]);
    assert_only_finding(&report, "infra/fault-no-effect", Class::Infrastructure, None);
    let report = run_with_states(&[FaultState::ExceededScope]);
    assert_only_finding(&report, "infra/fault-exceeded-scope", Class::Infrastructure, None);
}

#[test]
fn the_latency_exempts_no_node_from_max_lag() {
    let mut sim = Sim::up(&plan_with_latency(50));
    sim.fault(Network::LATENCY_ID, FaultState::Verified);
    sim.mode[3] = Mode::Stalled;
    sim.run(10_000);
    let lagging = sim.findings.iter().find(|finding| finding.code == "liveness/lag");
    assert_eq!(lagging.unwrap().node.as_deref(), Some("validator-3"));
}

#[test]
fn a_delay_adds_to_the_latency_in_the_time_that_a_block_may_take() {
    let mut plan = plan_with_latency(50);
    let step = plan.with_delay("slow", 20);
    let mut sim = Sim::up(&plan);
    sim.run(BLOCK);
    assert_eq!(sim.judge.view().quorum.liveness().delay_allowance, Ms(500));
    sim.inject(step);
    sim.run(BLOCK);
    assert_eq!(sim.judge.view().quorum.liveness().delay_allowance, Ms(700));
}

#[test]
fn a_fault_that_only_slows_links_takes_nothing_from_the_chaos_budget() {
    let mut plan = chaos::chaos_plan(&[1, 2]);
    plan.chaos.as_mut().unwrap().max_targets = Some(1);
    let step = plan.with_delay("world", 50);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    assert_eq!(sim.judge.view().budget_conflict(&"chaos-1".into()), None);
    sim.inject_chaos("chaos-1", 1);
    assert!(sim.judge.view().budget_conflict(&"chaos-2".into()).is_some());
}

#[test]
fn the_baseline_is_measured_under_a_standing_delay() {
    let mut plan = load_plan();
    plan.steps[0].background = true;
    let step = plan.with_delay("world", 10);
    let mut load = LoadSim::begin(&plan);
    load.blocks_until(1200, 20, failed(0)).sim.inject(step);
    load.blocks_until(2800, 10, failed(0));
    let baseline = load.view().baseline(Ms(load.sim.at));
    assert_eq!(baseline.map(|(rate, _)| rate.round()), Ok(50.0));
}
