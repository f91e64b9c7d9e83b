//! How a report explains a failure: the order of its findings, fatal log lines, and the states of nodes and steps.

use super::*;
use crate::check::CheckId;
use crate::draft::DraftFinding;
use crate::ledger::Ledger;

/// Records that a step has failed with an error.
pub(super) fn fail_step(sim: &mut Sim, step: usize, code: &str) {
    record_step_failure(sim, step, code, None);
}

/// Records that a timeout has expired which covers the whole step.
pub(super) fn time_out_step(sim: &mut Sim, step: usize, code: &str) {
    record_step_failure(sim, step, code, Some(Ms::secs(3600)));
}

fn record_step_failure(sim: &mut Sim, step: usize, code: &str, timeout: Option<Ms>) {
    let code = parse_code(code);
    let state = StepState::Failed {
        code,
        class: code.class(),
        expected: "success".to_owned(),
        observed: "it failed".to_owned(),
        timeout,
    };
    sim.push(Record::Step { step, state });
}

/// Returns a plan of four validators with `count` steps that have no effect.
pub(super) fn plan_with_steps(count: usize) -> Plan {
    let mut plan = plan(4);
    for _ in 0..count {
        plan.step(None, Action::Wait(Ms::secs(10)));
    }
    plan
}

fn ranked_codes(sim: &mut Sim) -> Vec<&'static str> {
    sim.tear_down()
        .findings
        .iter()
        .map(|finding| finding.code.as_str())
        .collect()
}

#[test]
fn an_exhausted_host_is_listed_first_and_the_failures_that_it_excuses_last() {
    let mut sim = Sim::up(&plan(4));
    sim.exited(1, false);
    for (code, node) in [
        ("infra/rpc", None),
        ("infra/disk-full", Some(2)),
        ("infra/out-of-memory", None),
    ] {
        sim.run(BLOCK);
        sim.push(infra_record(code, node, "failed"));
    }
    assert_eq!(
        ranked_codes(&mut sim),
        ["infra/out-of-memory", "infra/disk-full", "infra/rpc", "liveness/exit"]
    );
}

#[test]
fn an_exit_is_listed_before_a_stall_and_a_stall_before_the_timeout_of_a_step() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let step = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 3);
    sim.restart("k", 3);
    sim.mode[3] = Mode::Stalled;
    sim.began(step);
    sim.run(BLOCK);
    sim.live = false;
    sim.run(4000);
    sim.exited(1, false);
    assert_eq!(
        ranked_codes(&mut sim),
        ["liveness/exit", "liveness/stall", "expect/recovery"]
    );
}

#[test]
fn failed_expectations_are_listed_in_order_of_time() {
    let codes = ["run/when", "expect/command"];
    let mut sim = Sim::up(&plan_with_steps(2));
    for (step, code) in codes.into_iter().enumerate() {
        sim.began(step);
        sim.run(BLOCK);
        record_step_failure(&mut sim, step, code, (code == "run/when").then_some(Ms(BLOCK)));
    }
    assert_eq!(ranked_codes(&mut sim), codes);
}

#[test]
fn an_exit_needs_no_diagnosis() {
    let mut sim = Sim::up(&plan(4));
    sim.exited(1, false);
    assert_eq!(sim.tear_down().findings[0].diagnosis, [""; 0]);
}

#[test]
fn a_diagnosis_begins_with_the_node_that_failed() {
    let mut plan = plan(7);
    let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 1);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(4400);
    sim.push(Record::Diagnosis {
        node: "validator-0".into(),
        round: Some(3),
        error: Some(("bad vote".to_owned(), 9)),
    });
    assert_eq!(
        sim.tear_down().findings[0].diagnosis,
        [
            "validator-2: height 2, request timed out",
            "validator-0: height 24, round 3, not syncing, 9 × bad vote",
            "validator-1: height 2, not running",
            "validator-3, validator-4, validator-5, validator-6: height 24, not syncing",
        ]
    );
}

#[test]
fn a_fatal_error_explains_a_stall_only_if_it_can_be_the_cause() {
    let first_code = |after_error: fn(&mut Sim)| {
        let mut plan = plan_without_restarts_check();
        plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        log_line(&mut sim, 1, "panic", "panic: bad block");
        sim.run(BLOCK);
        after_error(&mut sim);
        sim.live = false;
        sim.run(4000);
        ranked_codes(&mut sim)[0]
    };
    let restart = |sim: &mut Sim| {
        sim.kill(0, 1);
        sim.restart("k", 1);
    };
    assert_eq!(first_code(|_| {}), "liveness/fatal-error");
    assert_eq!(first_code(|sim| sim.run(4000)), "liveness/stall");
    assert_eq!(first_code(|sim| sim.kill(0, 1)), "liveness/stall");
    assert_eq!(first_code(restart), "liveness/stall");
}

#[test]
fn an_excused_stall_does_not_hide_a_fatal_error() {
    let mut sim = Sim::up(&plan(4));
    log_line(&mut sim, 1, "panic", "panic: bad block");
    sim.run(BLOCK);
    sim.live = false;
    sim.push(Record::PollDelay {
        by: Ms(1000),
        interval: Ms(BLOCK),
    });
    sim.run(4000);
    assert_eq!(ranked_codes(&mut sim), ["liveness/fatal-error", "evidence/starved"]);
}

#[test]
fn a_fatal_error_explains_the_hang_of_its_own_node_only() {
    for (node, code) in [(2, "liveness/fatal-error"), (1, "liveness/hang")] {
        let mut sim = Sim::up(&plan_without_restarts_check());
        sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
        sim.run(4400);
        log_line(&mut sim, node, "panic", "panic: bad block");
        assert_eq!(ranked_codes(&mut sim)[0], code);
    }
}

#[test]
fn a_fatal_error_has_the_class_of_the_failure_that_it_explains() {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Height(at_least(100)), Some(&[1]), Window::Within(Ms(1500)));
    let mut sim = Sim::up(&plan);
    log_line(&mut sim, 1, "panic", "panic: bad block");
    sim.mode[1] = Mode::Stalled;
    sim.expect(step, 2000);
    let report = sim.tear_down();
    assert_finding(&report, "liveness/fatal-error", Class::ExpectationFailed, Some(1));
    let quotes = report
        .findings
        .iter()
        .map(|finding| finding.observed.contains("bad block"));
    assert_eq!(quotes.into_iter().collect::<Vec<_>>(), [true, false]);
}

#[test]
fn a_failed_upgrade_quotes_the_first_fatal_error_since_it_began() {
    let mut sim = Sim::up(&plan_with_steps(1));
    log_line(&mut sim, 1, "panic", "panic: earlier");
    sim.run(BLOCK);
    sim.began(0);
    log_line(&mut sim, 1, "panic", "panic: first");
    log_line(&mut sim, 1, "panic", "panic: second");
    time_out_step(&mut sim, 0, "upgrade/gate");
    assert_eq!(
        sim.tear_down().findings[0].observed,
        "it failed; log: validator-1: panic: first"
    );
}

#[test]
fn a_start_timeout_quotes_the_first_fatal_error() {
    for (code, observed) in [
        ("infra/start-timeout", "not ready; log: validator-1: panic: first"),
        ("infra/supervisor-exited", "not ready"),
    ] {
        let mut sim = Sim::begin(&plan(4));
        (sim.live, sim.mode[3]) = (false, Mode::Unreachable(RpcFailure::Refused));
        log_line(&mut sim, 1, "panic", "panic: first");
        log_line(&mut sim, 2, "panic", "panic: second");
        sim.run(10_000);
        sim.push(infra_record(code, None, "not ready"));
        assert_eq!(sim.tear_down().findings[0].observed, observed);
    }
}

#[test]
fn a_fatal_error_that_prevents_the_first_block_is_a_failure_of_the_chain() {
    for (panics, code, verdict) in [
        (true, "infra/start-timeout", Verdict::LivenessFailed),
        (false, "infra/start-timeout", Verdict::Infrastructure),
        (true, "infra/rpc", Verdict::Infrastructure),
    ] {
        let mut sim = Sim::begin(&plan_without_restarts_check());
        sim.live = false;
        if panics {
            log_line(&mut sim, 1, "panic", "panic: first");
        }
        sim.run(10_000);
        sim.push(infra_record(code, None, "not ready"));
        let report = sim.tear_down();
        assert_eq!(report.verdict, verdict, "{:?}", report.findings);
        if verdict == Verdict::LivenessFailed {
            assert_finding(&report, "liveness/fatal-error", Class::LivenessFailed, Some(1));
        }
    }
}

#[test]
fn a_gap_is_counted_once_although_it_leaves_several_checks_without_evidence() {
    let mut sim = Sim::up(&plan(4));
    sim.mode[1] = Mode::Unpolled;
    sim.run(3000);
    sim.mode[1] = Mode::Follows;
    let report = sim.finish();
    let finding = assert_only_finding(&report, "evidence/gap", Class::Inconclusive, Some(1));
    assert!(!finding.observed.contains("repeated"), "{finding:?}");
}

#[test]
fn a_finding_ends_the_timer_of_its_own_episode_only() {
    let sim = Sim::up(&plan(4));
    let (view, began) = (sim.judge.view(), Ms(100));
    let (mut ledger, check) = (Ledger::default(), CheckId::Invariant(Invariant::MaxStall));
    let draft = DraftFinding::new(parse_code("liveness/stall"), began, "a block", "none");
    ledger.report(view, check, draft);
    assert_eq!(ledger.timeout_start(check, None, began), None);
    assert_eq!(ledger.timeout_start(check, None, view.run.now()), Some(view.run.now()));
}

#[test]
fn a_step_that_did_not_succeed_shows_what_was_observed() {
    let mut plan = plan(4);
    let pending = plan.with_expect(Condition::Height(at_least(100)), Some(&[1]), Window::Within(Ms(9000)));
    let failed = plan.with_delay("slow", 10);
    let unreached = plan.with_load(1.0, &[0], 1000);
    let mut sim = Sim::up(&plan);
    sim.began(pending);
    sim.began(failed);
    fail_step(&mut sim, failed, "infra/fault-failed");
    let steps = sim.report().steps;
    assert!(steps[pending].observed.contains("validator-1 2"), "{steps:?}");
    assert_eq!(steps[failed].observed, "it failed");
    assert_eq!(steps[unreached].observed, "");
}

#[test]
fn a_failed_change_of_validators_shows_the_part_that_took_effect() {
    use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};

    let changes = names(&[1, 2])
        .into_iter()
        .map(|validator| PowerChange { validator, power: 0 });
    let membership = Membership {
        id: "m".into(),
        by: ChangeMethod::Jail,
        changes: changes.collect(),
        through: Vec::new(),
        within: Ms::secs(10),
    };
    let mut plan = plan(4);
    let step = plan.step(Some("m"), Action::Membership(membership));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.push(Record::Membership {
        id: "m".into(),
        node: "validator-1".into(),
        power: 0,
        state: record::MembershipState::InForce { height: 2 },
    });
    time_out_step(&mut sim, step, "membership/not-in-force");
    assert_eq!(
        sim.report().steps[step].observed,
        "validator-1=0 in the validator set at height 2; it failed"
    );
}
