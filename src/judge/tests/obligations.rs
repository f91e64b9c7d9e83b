//! The closing audit, the shutdown, and the obligations in the report.

mod audit;
mod liveness;
mod processes;
mod steps;

use std::assert_matches;

use trialnet_model::verdict::ObligationState::{Failed, Held, Unchecked, Waived};

use super::*;

/// Runs a healthy network up to its audit.
fn settled(plan: &Plan, time: u64) -> Sim {
    let mut sim = Sim::up(plan);
    sim.run(time);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(1000);
    sim
}

#[test]
fn a_pass_lists_what_was_checked_and_waived() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    plan.invariants.disabled.insert(Invariant::MaxLag);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 3);
    let report = sim.finish();
    assert_passed(&report);
    for name in [
        "fork",
        "parent-link",
        "hash-change",
        "app-state",
        "recovery",
        "clean-shutdown",
    ] {
        assert_eq!(states(&report, name), [(Waived, 1), (Held, 3)], "{name}");
    }
    assert_eq!(report.checks[0].obligations[0].reason, "left down by `k`");
    assert_eq!(states(&report, "max-lag"), [(Waived, 0)]);
    assert_eq!(extent(&report, "fork"), "heights 1-12");
    assert_eq!(extent(&report, "max-stall"), "longest 200ms of 3s");
}

#[test]
fn every_invariant_is_in_every_verdict() {
    let mut disabling = plan(4);
    disabling.invariants.disabled = Invariant::VARIANTS.iter().map(|(invariant, _)| *invariant).collect();
    let mut signing = Sim::up(&plan(4));
    signing.follow_participation(&[0, 1, 2, 3]);
    let passed = [Sim::up(&plan(1)), Sim::up(&disabling), signing].map(|mut sim| sim.finish());
    let cut_off = [Sim::begin(&plan(4)), Sim::up(&plan(4))].map(|mut sim| sim.tear_down());
    for report in passed.iter().chain(&cut_off) {
        for (invariant, _) in Invariant::VARIANTS {
            let checks = report.checks.iter().filter(|check| check.name == invariant.as_str());
            assert_eq!(checks.count(), 1, "{invariant:?}");
            assert!(!states(report, invariant.as_str()).is_empty(), "{invariant:?}");
        }
    }
    for report in &passed {
        assert_eq!(report.verdict, Verdict::Passed, "{:#?}", report.checks);
        let inapplicable = report.checks.iter().filter(|check| check.inapplicable);
        let names: Vec<_> = inapplicable.map(|check| check.name.as_str()).collect();
        assert_eq!(names, ["max-finality-stall", "escrow"]);
    }
    assert_eq!(states(&passed[0], "participation"), [(Waived, 0)]);
}

#[test]
fn an_invariant_that_no_check_lists_is_unchecked() {
    let judge = Judge::new(&plan(1));
    let conclusions = crate::obligations::conclude_all(&judge.view, &judge.ledger, Vec::new());
    assert_eq!(conclusions.len(), Invariant::VARIANTS.len());
    for conclusion in conclusions {
        let report = conclusion.into_report(&judge.view);
        assert_eq!(report.obligations[0].state, ObligationState::Unchecked);
    }
}

#[test]
fn the_audit_finds_a_rewritten_history() {
    let mut sim = settled(&plan(4), 10_000);
    sim.wrong_hashes.insert((2, 5), "X".to_owned());
    assert_eq!(states(&sim.tear_down(), "hash-change"), [(Failed, 1), (Held, 3)]);
}

#[test]
fn a_node_that_the_audit_cannot_read_is_unchecked() {
    let mut sim = settled(&plan(4), 1000);
    sim.mode[2] = Mode::Unpolled;
    let report = sim.tear_down();
    assert_finding(&report, "evidence/coverage", Class::Inconclusive, Some(2));
    assert_eq!(states(&report, "hash-change"), [(Unchecked, 1), (Held, 3)]);
}

#[test]
fn pruned_heights_are_reported_and_not_requested() {
    let mut sim = settled(&plan(4), 4000);
    sim.wrong_hashes.insert((2, 10), "X".to_owned());
    sim.push(Record::Pruned {
        answer: PrunedAnswer::NotFound,
        node: names(&[2]).concat().into(),
        query: Query::Headers,
        below: 11,
    });
    let report = sim.tear_down();
    assert_passed(&report);
    assert_eq!(extent(&report, "fork"), "heights 1-27 (validator-2 later pruned 1-10)");
}

#[test]
fn the_audit_requests_every_unread_state_and_a_sample_of_the_others() {
    for (observed, requested) in [(true, 50), (false, 126)] {
        let mut sim = Sim::begin(&plan(4));
        sim.states = observed;
        sim.ready();
        sim.run(24_000 - 200 * u64::from(observed));
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        sim.push(Record::Phase(Phase::Auditing));
        let request = &sim.judge.audit_requests()[1];
        assert_eq!((request.query, request.heights.len()), (Query::AppState, requested));
    }
}

#[test]
fn blocks_that_never_become_final_do_not_pass() {
    let mut deep = plan(4);
    deep.network.consensus = ConsensusModel::LongestChain { depth: 64 };
    let mut sim = settled(&deep, 1000);
    sim.run(6000);
    assert!(!sim.judge.is_settle_over() && !sim.judge.view().is_settled());
    assert_eq!(sim.tear_down().verdict, Verdict::Inconclusive);

    let mut sim = Sim::up(&plan(4));
    sim.finalized = Some(3);
    sim.run(2000);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(6000);
    assert_eq!(states(&sim.tear_down(), "recovery"), [(Failed, 4)]);
}

#[test]
fn the_exit_code_after_sigterm_is_judged() {
    for (code, state, verdict) in [
        (Some(0), Held, Verdict::Passed),
        (Some(143), Held, Verdict::Passed),
        (Some(137), Waived, Verdict::Passed),
        (Some(66), Failed, Verdict::LivenessFailed),
        (None, Unchecked, Verdict::Inconclusive),
    ] {
        let mut sim = settled(&plan(1), 1000);
        sim.audit();
        sim.push(Record::Phase(Phase::TearingDown));
        sim.at += STOP_GRACE.0;
        code.into_iter().for_each(|code| sim.stopped(0, code));
        sim.push(Record::End);
        let report = sim.report();
        assert_eq!(
            (report.verdict, states(&report, "clean-shutdown")),
            (verdict, vec![(state, 1)])
        );
    }
}

#[test]
fn a_validator_has_recovered_only_when_it_signs() {
    for (signers, verdict) in [
        (Some(&[0, 1, 2, 3][..]), Verdict::Passed),
        (Some(&[0, 1, 2]), Verdict::LivenessFailed),
        (None, Verdict::Inconclusive),
    ] {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.push(Record::ParticipationFollowed {
            proposers: true,
            signers: true,
        });
        sim.kill(kill, 3);
        sim.restart("k", 3);
        sim.push(Record::Phase(Phase::Settling));
        for _ in 0..30 {
            sim.run(BLOCK);
            if let Some(signers) = signers {
                sim.sign(signers);
            }
        }
        assert_eq!(sim.tear_down().verdict, verdict);
    }
}

#[test]
fn a_stall_is_timed_from_the_revert_and_says_why() {
    for continues in [false, true] {
        let mut plan = plan(2);
        plan.invariants.continue_on_failure = continues;
        let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.live = false;
        sim.kill(kill, 1);
        sim.run(10_000);
        sim.restart("k", 1);
        log_line(&mut sim, 1, "CONSENSUS FAILURE", "CONSENSUS FAILURE!!!");
        sim.run(3000);
        assert!(sim.findings.is_empty());
        sim.run(1200);
        assert_eq!(sim.judge.should_stop(), !continues);
        let report = sim.tear_down();
        assert_eq!(
            summarize(&report.findings),
            [
                "LivenessFailed liveness/fatal-error of 1 at 2",
                "LivenessFailed liveness/stall at 2"
            ]
        );
        let diagnosis = &report.findings[0].diagnosis;
        assert!(diagnosis[0].starts_with("last fault: kill `k` on validator-1"));
        assert_eq!(diagnosis[1], "validator-0, validator-1: height 2, not syncing");
    }
}

#[test]
fn a_node_that_hangs_after_its_restart_is_a_failure_of_the_chain() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[2], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 2);
    sim.started(2, 2);
    sim.fault("k", FaultState::Reverted);
    sim.run(5000);
    sim.fault("k", FaultState::RevertFailed);
    assert_only_finding(
        &sim.tear_down(),
        "liveness/not-recovered",
        Class::LivenessFailed,
        Some(2),
    );
}

#[test]
fn a_node_is_not_blamed_while_its_supervisor_does_not_answer() {
    let mut sim = Sim::up(&plan(2));
    sim.push(Record::Supervisor {
        node: names(&[0]).concat().into(),
        responds: false,
    });
    sim.mode[0] = Mode::Unreachable(RpcFailure::Refused);
    sim.live = false;
    sim.run(18_000);
    sim.push(infra_record(
        "infra/out-of-memory",
        Some(0),
        "the stress reached the limit",
    ));
    sim.exited(0, false);
    let report = sim.tear_down();
    assert_finding(&report, "infra/out-of-memory", Class::Infrastructure, Some(0));
    assert!(report.findings[1].excuse.is_some());
}

#[test]
fn a_head_that_alternates_between_old_blocks_is_a_stall() {
    let mut plan = plan(4);
    plan.network.consensus = ConsensusModel::Gasper { slots_per_epoch: 4 };
    let mut sim = Sim::up(&plan);
    sim.live = false;
    for second in 0..12 {
        sim.understate_by[0] = second % 2;
        sim.run(1000);
    }
    assert_finding(&sim.tear_down(), "liveness/stall", Class::LivenessFailed, None);
}

#[test]
fn an_attempt_must_succeed_before_its_fault_ends() {
    use trialnet_model::kubernetes::objects::ResourceCheck;
    use trialnet_model::record::reading::{Predicate, Reading};

    for (reverts, value, finding) in [
        (false, Some(1), None),
        (false, Some(0), Some("expect/resource")),
        (false, None, Some("evidence/not-evaluated")),
        (true, Some(1), Some("evidence/fault-ended")),
    ] {
        let predicate = Predicate {
            equals: Some(1.into()),
            ..Predicate::default()
        };
        let mut plan = plan(4);
        let delay = plan.with_delay("d", 10);
        let step = plan.step(
            None,
            Action::Resource(ResourceCheck {
                group: None,
                object: "job/a".to_owned(),
                pointer: "/done".to_owned(),
                predicate: predicate.clone(),
                window: Window::Within(Ms(1000)),
            }),
        );
        let mut sim = Sim::up(&plan);
        sim.inject(delay);
        sim.began(step);
        sim.push(Record::Test {
            step,
            expected: "done".to_owned(),
            predicate: Box::new(predicate),
        });
        if reverts {
            sim.revert("d");
        }
        if let Some(value) = value {
            sim.push(Record::Attempt {
                step,
                took: Ms(0),
                reading: Reading::Value(value.into()),
                observed: "a value".to_owned(),
            });
        }
        sim.run(1200);
        assert_eq!(sim.findings.first().map(|finding| finding.code.as_str()), finding);
    }
}

#[test]
fn a_command_must_succeed_under_its_fault() {
    use trialnet_model::plan::command::{CommandLine, Place, Run};

    let mut plan = plan(4);
    let delay = plan.with_delay("d", 10);
    let run = Action::Run(Run {
        command: CommandLine::Text("true".to_owned()),
        env: BTreeMap::new(),
        place: Place::Host { directory: ".".into() },
        rpc_node: "validator-0".into(),
        changes_data: false,
        operation: None,
        optional: false,
        timeout: Ms(1000),
        exit_code: 0,
        window: Window::Within(Ms(1000)),
    });
    let step = plan.step(None, run);
    let mut sim = Sim::up(&plan);
    sim.inject(delay);
    sim.began(step);
    assert!(sim.judge.view().scopes.get(step).is_some());
}

#[test]
fn an_error_code_in_a_stop_step_is_a_failure() {
    let mut plan = plan(4);
    let stop = Disruption::Process(trialnet_model::ProcessAction::Stop);
    let step = plan.with_fault("s", stop, &[1], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(step);
    sim.stopped(1, 66);
    assert_only_finding(&sim.tear_down(), "liveness/shutdown", Class::LivenessFailed, Some(1));
}

#[test]
fn a_forbidden_line_counts_during_the_shutdown() {
    let mut plan = plan(1);
    let step = plan.with_expect(
        Condition::Log(LogPattern::Contains("RACE".to_owned())),
        None,
        Window::Never,
    );
    let mut sim = settled(&plan, 1000);
    sim.began(step);
    sim.audit();
    sim.push(Record::Phase(Phase::TearingDown));
    log_line(&mut sim, 0, "RACE", "WARNING: DATA RACE");
    assert_only_finding(&sim.tear_down(), "expect/log", Class::ExpectationFailed, Some(0));
}

#[test]
fn a_value_from_before_the_step_satisfies_nothing() {
    let mut plan = plan(1);
    let step = plan.with_expect(
        sample::series_in(BuiltinSeries::Peers, at_least(3)),
        None,
        Window::For(Ms(2000)),
    );
    let mut sim = Sim::up(&plan);
    sim.push(Record::Peers {
        node: names(&[0]).concat().into(),
        sent: Ms(sim.at),
        count: 3,
        names: Vec::new(),
    });
    sim.repeated.clear();
    assert_matches!(sim.expect(step, 6000), StepOutcome::Inconclusive(_));
}

#[test]
fn a_block_needs_a_parent_other_than_itself() {
    for (parent, state) in [("", Unchecked), ("B3", Failed)] {
        let mut sim = settled(&plan(1), 1000);
        sim.push(Record::Headers {
            node: names(&[0]).concat().into(),
            sent: Ms(sim.at),
            headers: vec![Header {
                height: 3,
                hash: "B3".to_owned(),
                parent: parent.to_owned(),
                ..Header::default()
            }],
        });
        assert_eq!(states(&sim.tear_down(), "parent-link"), [(state, 1)]);
    }
}

#[test]
fn the_audit_covers_the_first_blocks_of_a_node_whose_finalized_height_fell() {
    let mut plan = plan(4);
    plan.network.initial_height = None;
    plan.invariants.disabled.insert(Invariant::HeightRegression);
    let mut sim = Sim::begin(&plan);
    sim.tip = 5;
    sim.finalized = Some(u64::MAX);
    sim.ready();
    sim.push(Record::Phase(Phase::Settling));
    sim.finalized = Some(0);
    sim.run(1000);
    sim.wrong_hashes.insert((2, 2), "X".to_owned());
    assert_eq!(sim.tear_down().verdict, Verdict::SafetyViolated);
}

#[test]
fn pruning_does_not_waive_blocks_that_a_node_never_served() {
    for (unread, behind, verdict) in [
        (3, 0, Verdict::Passed),
        (4, 0, Verdict::Inconclusive),
        (4, 6, Verdict::Passed),
    ] {
        let mut plan = plan(4);
        plan.invariants.disabled.insert(Invariant::MaxLag);
        let mut sim = Sim::up(&plan);
        sim.mode[2] = Mode::Unpolled;
        sim.run(behind * BLOCK);
        for _ in 0..unread {
            sim.run(BLOCK);
            sim.height[2] += 1;
            sim.sample(2, sim.height[2]);
        }
        let below = sim.height[2] + 1;
        sim.mode[2] = Mode::Follows;
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        sim.push(Record::Pruned {
            answer: PrunedAnswer::NotFound,
            node: names(&[2]).concat().into(),
            query: Query::Headers,
            below,
        });
        sim.mode[2] = Mode::Unpolled;
        sim.audit();
        sim.headers(2, below, sim.tip);
        (1..sim.tip).for_each(|height| sim.state(2, height, &format!("S{height}")));
        assert_eq!(sim.tear_down().verdict, verdict);
    }
}

#[test]
fn a_finalized_height_may_fall_only_if_the_node_may_have_restarted() {
    for (between, finalized, state) in [
        ("nothing", 3, Failed),
        ("error", 3, Failed),
        ("outage", 3, Held),
        ("start", 3, Held),
        ("nothing", 0, Held),
    ] {
        let mut sim = Sim::up(&plan(1));
        sim.finalized = Some(4);
        sim.run(1000);
        match between {
            "error" => sim.rpc_failure(0, RpcFailure::InvalidResponse),
            "outage" => sim.rpc_failure(0, RpcFailure::Refused),
            "start" => sim.started(0, 1),
            _ => {}
        }
        sim.finalized = Some(finalized);
        sim.run(BLOCK);
        sim.finalized = Some(u64::MAX);
        assert_eq!(states(&sim.finish(), "height-regression"), [(state, 1)]);
    }
}

#[test]
fn an_invariant_that_the_chain_rules_out_is_waived_with_the_reason() {
    let mut plan = plan(4);
    plan.network.definition = Some(definition::Definition {
        on_demand: true,
        ..Default::default()
    });
    plan.invariants.disabled = plan.network.uncheckable_invariants();
    let report = Sim::up(&plan).finish();
    for (name, reason) in [
        ("max-stall", "only steps make blocks"),
        ("app-state", "the chain's definition does not provide the data"),
    ] {
        let check = report.checks.iter().find(|check| check.name == name).unwrap();
        assert_eq!(check.obligations[0].reason, reason);
    }
}
