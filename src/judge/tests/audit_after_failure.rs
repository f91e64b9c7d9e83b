//! The audit of a run that has ended early judges only safety.

use super::*;

/// Returns a network whose node 3 has exited during a step that waits for blocks, and whose audit has begun.
fn after_exit() -> Sim {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Progress { blocks: 100 }, None, Window::Within(Ms(4000)));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.run(2000);
    sim.exited(3, false);
    sim.mode[3] = Mode::Unreachable(RpcFailure::Refused);
    sim.push(Record::AuditAfterFailure);
    sim
}

#[test]
fn the_nodes_that_respond_are_read_and_compared() {
    let mut sim = after_exit();
    let mut nodes: Vec<_> = sim
        .judge
        .audit_requests()
        .into_iter()
        .map(|request| request.node)
        .collect();
    nodes.dedup();
    assert_eq!(nodes, names(&[0, 1, 2]));
    sim.state(1, 5, "other");
    assert_finding(&sim.tear_down(), "safety/app-state", Class::SafetyViolated, Some(1));
}

#[test]
fn the_time_of_the_audit_changes_no_other_result() {
    let mut sim = after_exit();
    sim.live = false;
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(8000);
    let report = sim.tear_down();
    assert_only_finding(&report, "liveness/exit", Class::LivenessFailed, Some(3));
    assert_eq!(report.steps[0].state, verdict::StepEnd::NotReached);
}
