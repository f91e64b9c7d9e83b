//! Chaos runs: the fault budget, and recovery after each fault.

use trialnet_model::{Chaos, ScheduledFault};

use super::*;

/// Returns a four-validator plan that kills `nodes` in turn for a second each, with a three-second recovery timeout.
pub(super) fn chaos_plan(nodes: &[usize]) -> Plan {
    let mut plan = plan(4);
    let timed = |(index, node): (usize, &usize)| ScheduledFault {
        at: Ms(500 * u64::try_from(index).unwrap()),
        fault: sample::fault(
            &format!("chaos-{}", index + 1),
            sample::KILL,
            Targets::Nodes(names(&[*node])),
            FaultDuration::For(Ms::secs(1)),
        ),
    };
    plan.chaos = Some(Chaos {
        schedule: nodes.iter().enumerate().map(timed).collect(),
        recovery: Ms::secs(3),
        allow_halt: false,
        max_targets: None,
        margin: Ms(0),
    });
    plan
}

impl Sim {
    /// Injects a chaos fault on a node.
    pub(super) fn inject_chaos(&mut self, id: &str, i: usize) {
        self.fault(id, FaultState::Planned);
        self.exited(i, true);
        self.mode[i] = Mode::Unreachable(RpcFailure::Refused);
        self.fault(id, FaultState::Injected);
        self.fault(id, FaultState::Verified);
    }
}

#[test]
fn a_node_that_recovers_is_not_reported() {
    let plan = chaos_plan(&[1]);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    assert!(sim.judge.view().is_chaos_idle());
    sim.inject_chaos("chaos-1", 1);
    assert!(!sim.judge.view().is_chaos_idle());
    sim.run(1000);
    sim.restart("chaos-1", 1);
    assert!(sim.judge.view().is_chaos_idle());
    sim.run(5000);
    let report = sim.finish();
    assert_passed(&report);
    assert!(report.faults[0].recovery_ms.is_some() && report.faults[0].skipped.is_none());
}

#[test]
fn a_node_that_does_not_recover_is_reported_during_the_run() {
    let plan = chaos_plan(&[1]);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject_chaos("chaos-1", 1);
    sim.run(1000);
    sim.restart("chaos-1", 1);
    // The node responds but never grows again.
    sim.mode[1] = Mode::Stalled;
    sim.run(2800);
    let away = |finding: &Finding| finding.code == "liveness/not-recovered";
    assert!(!sim.findings.iter().any(away), "not before the timeout");
    sim.run(400);
    let found = sim
        .findings
        .iter()
        .find(|finding| away(finding))
        .expect("the timeout has expired");
    assert_eq!(found.node.as_deref(), Some("validator-1"));
    assert!(found.expected.contains("3s after kill chaos-1"), "{found:?}");
    sim.run(400);
    let reported = sim.tear_down().findings.into_iter().find(away).unwrap();
    assert!(!reported.observed.contains("repeated"), "{reported:?}");
}

#[test]
fn only_recovered_nodes_free_the_budget() {
    let plan = chaos_plan(&[1, 1, 2]);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    assert_eq!(sim.judge.view().budget_conflict(&"chaos-1".into()), None);
    sim.inject_chaos("chaos-1", 1);
    let why = |sim: &Sim, id: &str| sim.judge.view().budget_conflict(&id.into()).unwrap();
    assert_eq!(why(&sim, "chaos-2"), "kill chaos-1 is still active on validator-1");
    assert!(why(&sim, "chaos-3").contains("20 of 40"));
    sim.run(1000);
    sim.restart("chaos-1", 1);
    assert!(why(&sim, "chaos-2").contains("validator-1 has not caught up"));
    assert!(why(&sim, "chaos-3").contains("could halt"));
    sim.run(2000);
    assert_eq!(sim.judge.view().budget_conflict(&"chaos-2".into()), None);
    assert_eq!(sim.judge.view().budget_conflict(&"chaos-3".into()), None);
}

#[test]
fn a_step_fault_counts_against_the_budget() {
    let mut plan = chaos_plan(&[1]);
    let step = plan.with_fault("victim", sample::KILL, &[2], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.kill(step, 2);
    assert!(sim.judge.view().budget_conflict(&"chaos-1".into()).is_some());
}

#[test]
fn the_node_limit_applies_even_if_halts_are_allowed() {
    let mut plan = chaos_plan(&[1, 2, 3]);
    let chaos = plan.chaos.as_mut().unwrap();
    chaos.allow_halt = true;
    chaos.max_targets = Some(2);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject_chaos("chaos-1", 1);
    assert_eq!(sim.judge.view().budget_conflict(&"chaos-2".into()), None);
    sim.inject_chaos("chaos-2", 2);
    let why = sim.judge.view().budget_conflict(&"chaos-3".into()).unwrap();
    assert!(
        why.contains("3 nodes would be targeted at once, more than the limit of 2"),
        "{why}"
    );
}

#[test]
fn a_chaos_run_without_faults_does_not_pass() {
    let plan = chaos_plan(&[1]);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.fault("chaos-1", FaultState::Skipped);
    sim.run(2000);
    let report = sim.finish();
    assert_only_finding(&report, "evidence/no-faults-injected", Class::Inconclusive, None);
    assert_eq!(report.faults[0].skipped.as_deref(), Some("seen by a probe"));
}
