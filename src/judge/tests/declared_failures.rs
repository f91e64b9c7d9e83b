//! Steps with `fails_with`, and commands that change a node's data.

use std::assert_matches;

use super::*;
use trialnet_model::codes::FindingCode;
use trialnet_model::plan::command::{CommandLine, Place, Run};

/// Returns a network in which step 0 waits for the failure `code`, and step 1 kills `validator-3` to repair it.
fn drill(code: FindingCode) -> Sim {
    let mut plan = plan(4);
    let step = plan.step(None, Action::Wait(Ms::secs(4)));
    plan.steps[step].fails_with = Some(code);
    plan.with_fault("down", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.began(0);
    sim
}

fn command_in_validator_3() -> Run {
    Run {
        command: CommandLine::Text("damage".to_owned()),
        env: BTreeMap::new(),
        place: Place::Node {
            node: "validator-3".into(),
            component: "node".to_owned(),
        },
        rpc_node: "validator-3".into(),
        timeout: Ms::secs(60),
        exit_code: 0,
        window: Window::Now,
        changes_data: false,
        operation: None,
        optional: false,
    }
}

/// Makes `validator-3` report a wrong application state for the next block, and then stop following the chain.
fn diverge(sim: &mut Sim) -> u64 {
    sim.states = false;
    sim.run(BLOCK);
    let height = sim.tip;
    for i in 0..3 {
        sim.state(i, height, &format!("S{height}"));
    }
    sim.state(3, height, "wrong");
    (sim.states, sim.mode[3]) = (true, Mode::Stalled);
    height
}

/// Ends step 0 after its time, and checks that the run could continue until then.
fn end_step(sim: &mut Sim) {
    sim.run(4000);
    assert!(!sim.judge.should_stop() && sim.findings.is_empty());
    sim.ended(0);
}

/// Kills `validator-3` and starts it again.
fn repair(sim: &mut Sim) {
    sim.run(2000);
    sim.kill(1, 3);
    sim.run(400);
    sim.restart("down", 3);
    sim.run(2000);
}

#[test]
fn a_declared_divergence_passes_if_the_repaired_node_agrees() {
    let mut sim = drill(FindingCode::SafetyAppState);
    diverge(&mut sim);
    end_step(&mut sim);
    assert!(!sim.judge.should_stop());
    repair(&mut sim);
    let report = sim.finish();
    assert_passed(&report);
    let observed = &report.steps[0].observed;
    assert!(observed.starts_with("safety/app-state on validator-3, as declared: wrong"));
    let lag = report.checks.iter().find(|check| check.name == "max-lag").unwrap();
    assert!(lag.exemptions.iter().any(|exemption| exemption.cause == "step 1"));
}

#[test]
fn a_declared_failure_accounts_only_for_the_fatal_lines_before_the_repair() {
    let mut sim = drill(FindingCode::SafetyAppState);
    diverge(&mut sim);
    log_line(&mut sim, 3, "panic: ", "panic: wrong app hash");
    end_step(&mut sim);
    repair(&mut sim);
    assert_passed(&sim.clone().finish());
    log_line(&mut sim, 3, "panic: ", "panic: another bug");
    assert_only_finding(&sim.finish(), "liveness/fatal-error", Class::LivenessFailed, Some(3));
}

#[test]
fn a_declared_divergence_of_the_state_hides_no_fork() {
    let mut sim = drill(FindingCode::SafetyAppState);
    let height = diverge(&mut sim);
    sim.run(BLOCK);
    sim.wrong_hashes.insert((3, height + 1), "other".to_owned());
    sim.headers(3, height + 1, height + 1);
    sim.wrong_hashes.clear();
    end_step(&mut sim);
    repair(&mut sim);
    assert_finding(&sim.finish(), "safety/fork", Class::SafetyViolated, Some(3));
}

#[test]
fn the_repaired_node_must_report_the_disputed_height_again() {
    let mut sim = drill(FindingCode::SafetyAppState);
    let height = diverge(&mut sim);
    end_step(&mut sim);
    repair(&mut sim);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(2000);
    sim.push(Record::Phase(Phase::Auditing));
    let requests = sim.judge.audit_requests();
    let mut own = (requests.iter()).filter(|request| request.node == "validator-3" && request.query == Query::AppState);
    assert!(own.any(|request| request.heights.contains(&height)));

    let mut unchanged = sim.clone();
    unchanged.state(3, height, "wrong");
    assert_finding(
        &unchanged.tear_down(),
        "safety/app-state",
        Class::SafetyViolated,
        Some(3),
    );
    assert_eq!(sim.tear_down().verdict, Verdict::Inconclusive);
}

#[test]
fn a_step_that_does_not_fail_as_declared_fails() {
    let mut sim = drill(FindingCode::SafetyAppState);
    end_step(&mut sim);
    assert_matches!(sim.judge.step_outcome(0), StepOutcome::Failed(_));
    assert_only_finding(&sim.tear_down(), "expect/failure", Class::ExpectationFailed, None);
}

#[test]
fn another_failure_of_the_same_node_counts_without_the_declared_one() {
    let mut sim = drill(FindingCode::LivenessExit);
    diverge(&mut sim);
    end_step(&mut sim);
    assert!(sim.judge.should_stop());
    assert_finding(&sim.tear_down(), "safety/app-state", Class::SafetyViolated, Some(3));
}

#[test]
fn a_declared_failure_hides_no_violation_of_safety_and_no_other_node() {
    let mut sim = drill(FindingCode::LivenessLag);
    diverge(&mut sim);
    end_step(&mut sim);
    assert_only_finding(&sim.tear_down(), "safety/app-state", Class::SafetyViolated, Some(3));

    let mut sim = drill(FindingCode::SafetyAppState);
    diverge(&mut sim);
    sim.exited(1, false);
    end_step(&mut sim);
    assert_only_finding(&sim.tear_down(), "liveness/exit", Class::LivenessFailed, Some(1));
}

#[test]
fn a_step_that_names_nodes_declares_only_their_failure() {
    let absent = ["LivenessFailed liveness/exit", "ExpectationFailed expect/failure"];
    for (crashed, expected) in [(&[3][..], &absent[..0]), (&[0, 3], &absent[..1]), (&[0], &absent[..])] {
        let mut plan = plan(7);
        let step = plan.step(None, Action::Run(command_in_validator_3()));
        plan.steps[step].fails_with = Some(FindingCode::LivenessExit);
        let mut sim = Sim::up(&plan);
        sim.began(step);
        for &i in crashed {
            sim.exited(i, false);
        }
        sim.ended(step);
        let findings = sim.findings.iter();
        let found: Vec<_> = findings.map(|one| format!("{:?} {}", one.class, one.code)).collect();
        assert_eq!(found, expected, "{crashed:?}");
        assert!(
            sim.findings
                .iter()
                .all(|one| one.node.as_deref() != Some("validator-3"))
        );
    }
}

#[test]
fn a_stall_that_a_step_declares_hides_no_crash_of_another_node() {
    let mut plan = plan(4);
    let step = plan.step(None, Action::Run(command_in_validator_3()));
    plan.steps[step].fails_with = Some(FindingCode::LivenessStall);
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.live = false;
    sim.run(5000);
    sim.exited(0, false);
    sim.ended(step);
    let codes: Vec<_> = sim.findings.iter().map(|finding| finding.code).collect();
    assert_eq!(codes, [FindingCode::LivenessExit]);
}

#[test]
fn a_stall_follows_from_a_declared_failure_only_if_the_failed_nodes_break_the_quorum() {
    for (failed, is_explained) in [(&[3][..], false), (&[2, 3], true)] {
        let mut sim = drill(FindingCode::LivenessExit);
        for &i in failed {
            sim.exited(i, false);
            sim.mode[i] = Mode::Unreachable(RpcFailure::Refused);
        }
        sim.live = false;
        end_step(&mut sim);
        sim.run(4000);
        assert_eq!(sim.findings.is_empty(), is_explained, "{:#?}", sim.findings);
    }
}

#[test]
fn a_node_that_is_not_repaired_fails_the_run() {
    let mut plan = plan(4);
    let step = plan.step(None, Action::Wait(Ms::secs(4)));
    plan.steps[step].fails_with = Some(FindingCode::LivenessExit);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.exited(3, false);
    sim.mode[3] = Mode::Unreachable(RpcFailure::Refused);
    end_step(&mut sim);
    assert_only_finding(&sim.finish(), "liveness/not-recovered", Class::LivenessFailed, Some(3));
}

#[test]
fn the_same_failure_counts_after_the_repair() {
    let mut sim = drill(FindingCode::LivenessLag);
    sim.mode[3] = Mode::Stalled;
    end_step(&mut sim);
    repair(&mut sim);
    assert!(sim.findings.is_empty());
    sim.mode[3] = Mode::Stalled;
    sim.run(4000);
    assert_only_finding(&sim.tear_down(), "liveness/lag", Class::LivenessFailed, Some(3));
}

#[test]
fn a_regression_after_a_command_in_a_stopped_node_names_changes_data() {
    let mut plan = plan(4);
    plan.with_fault("down", sample::KILL, &[3], FaultDuration::UntilHealed);
    let run = Run {
        command: CommandLine::Text("node rollback".to_owned()),
        env: BTreeMap::new(),
        place: Place::Node {
            node: "validator-3".into(),
            component: "node".to_owned(),
        },
        rpc_node: "validator-3".into(),
        timeout: Ms::secs(60),
        exit_code: 0,
        window: Window::Now,
        changes_data: false,
        operation: None,
        optional: false,
    };
    plan.step(None, Action::Run(run));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.kill(0, 3);
    sim.began(1);
    sim.run(400);
    sim.restart("down", 3);
    sim.sample(3, 2);
    assert!(
        sim.findings[0]
            .expected
            .contains("if step 2 rolls it back, add `changes_data = true`")
    );
}

#[test]
fn a_binary_that_cannot_be_executed_is_no_failure_of_the_chain() {
    for (code, has_responded, verdict) in [
        (126, false, Verdict::Infrastructure),
        (127, false, Verdict::Infrastructure),
        (127, true, Verdict::LivenessFailed),
        (1, false, Verdict::LivenessFailed),
    ] {
        let mut sim = drill(FindingCode::SafetyAppState);
        sim.kill(1, 3);
        sim.run(400);
        sim.restart("down", 3);
        if has_responded {
            sim.run(400);
        }
        let exit = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: 101,
            generation: 2,
            code: Some(code),
            signal: None,
            requested: false,
            tail: Vec::new(),
            cause: None,
        };
        sim.node(3, exit);
        assert_eq!(sim.tear_down().verdict, verdict, "{code} {has_responded}");
    }
}
