//! The evidence that a passing verdict needs, and the precedence of verdicts.

use std::assert_matches;

use super::*;

#[test]
fn a_run_in_which_nothing_grew_does_not_pass() {
    let mut plan = plan(4);
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.run(1000);
    let report = sim.tear_down();
    assert_only_finding(&report, "evidence/no-progress", Class::Inconclusive, None);
}

#[test]
fn heights_reported_by_one_node_are_not_covered() {
    // A delay on all links, as between regions, excuses no node.
    for slow in [false, true] {
        let mut plan = plan(4);
        let step = slow.then(|| plan.with_delay("world", 50));
        let played = |time: u64| {
            let mut sim = Sim::up(&plan);
            if let Some(step) = step {
                sim.inject(step);
            }
            sim.run(time);
            if slow {
                sim.revert("world");
            }
            sim.push(Record::Phase(Phase::Settling));
            sim.run(2000);
            sim
        };
        assert_passed(&played(2000).tear_down());

        // The hash of height 5 is only known from node 0.
        let strip = |record: &mut Record| match record {
            Record::Sample(sample) if sample.node != "validator-0" && sample.height == 5 => sample.hash.clear(),
            Record::Headers { node, headers, .. } if node != "validator-0" => {
                headers.retain(|header| header.height != 5);
            }
            _ => {}
        };
        let mut again = Sim::up(&plan);
        again.judge = Judge::new(&plan);
        again.records.clear();
        for stamped in &played(4000).records {
            let mut record = stamped.record.clone();
            strip(&mut record);
            again.at = stamped.at.0;
            again.push(record);
        }
        again.mode[1..].fill(Mode::Unpolled);
        let report = again.tear_down();
        for i in 1..4 {
            assert!(summarize(&report.findings).contains(&format!("Inconclusive evidence/coverage of {i} at 5")));
        }
        assert_eq!(report.coverage.compared + 1, report.coverage.total);
        plan.invariants
            .disabled
            .extend([Invariant::Coverage, Invariant::AppState]);
        let mut off = Judge::new(&plan);
        for record in &again.records {
            off.feed(record);
        }
        assert!(off.view().is_settled());
        assert_eq!(off.report().verdict, Verdict::Passed);
    }
}

#[test]
fn a_network_of_one_node_needs_no_comparison() {
    let mut sim = Sim::up(&plan(1));
    sim.run(2000);
    let report = sim.finish();
    assert_eq!(report.verdict, Verdict::Passed, "{:#?}", report.findings);
}

#[test]
fn a_node_without_a_sample_is_reported() {
    let mut sim = Sim::begin(&plan(4));
    sim.mode[3] = Mode::Unreachable(RpcFailure::Timeout);
    sim.run(400);
    assert!(!sim.judge.view().is_ready());
    sim.push(Record::Ready);
    sim.run(1000);
    let report = sim.tear_down();
    assert_only_finding(&report, "evidence/unreachable", Class::Inconclusive, Some(3));
}

#[test]
fn a_network_is_caught_up_when_each_started_node_is_within_max_lag() {
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    plan.network.nodes[4].power = 0;
    plan.invariants.max_lag = 3;
    let together = |plan: &Plan, tip: u64, late: u64| {
        let mut sim = Sim::begin(plan);
        sim.mode[3] = Mode::Unpolled;
        sim.run(tip * BLOCK);
        sim.sample(3, late);
        assert!(sim.judge.view().is_ready());
        sim.judge.view().is_caught_up()
    };
    assert!(together(&plan, 1, 1) && !together(&plan, 1, 0));
    assert!(together(&plan, 10, 7) && !together(&plan, 10, 6));
    plan.invariants.disabled.insert(Invariant::MaxLag);
    assert!(together(&plan, 10, 0));
}

#[test]
fn an_exit_after_startup_is_a_liveness_failure() {
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    plan.network.nodes[4].power = 0;
    for (late, blocks, code) in [
        (Mode::Stalled, true, "liveness/exit"),
        (Mode::Unpolled, true, "infra/exit-at-start"),
        (Mode::Stalled, false, "infra/exit-at-start"),
    ] {
        let mut sim = Sim::begin(&plan);
        (sim.mode[3], sim.live) = (late, blocks);
        sim.run(BLOCK);
        sim.exited(0, false);
        assert_eq!(sim.findings[0].code, code);
    }
}

#[test]
fn an_unstarted_node_needs_no_sample() {
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    plan.network.nodes[4].power = 0;
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    assert_passed(&sim.finish());
}

#[test]
fn a_run_without_samples_is_inconclusive() {
    let mut sim = Sim::begin(&plan(2));
    sim.push(Record::Ready);
    sim.at += 1000;
    let report = sim.tear_down();
    assert_only_finding(&report, "evidence/no-samples", Class::Inconclusive, None);
}

#[test]
fn without_ready_and_steps_nothing_passes() {
    let mut sim = Sim::begin(&plan(2));
    sim.run(1000);
    assert_only_finding(&sim.tear_down(), "evidence/not-ready", Class::Inconclusive, None);

    let mut plan = plan(2);
    plan.step(None, Action::Wait(Ms(100)));
    plan.with_expect(Condition::Progress { blocks: 1 }, None, Window::Within(Ms(1000)));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    let report = sim.finish();
    assert_eq!(report.verdict, Verdict::Inconclusive);
    let steps: Vec<_> = report
        .findings
        .iter()
        .map(|finding| (finding.code.as_str(), finding.step))
        .collect();
    assert_eq!(
        steps,
        [("evidence/not-evaluated", Some(0)), ("evidence/not-evaluated", Some(1))]
    );
    assert!(
        report
            .steps
            .iter()
            .all(|step| step.state == verdict::StepEnd::NotReached)
    );
}

#[test]
fn a_run_that_ended_before_recovery_was_judged_does_not_pass() {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Progress { blocks: 2 }, None, Window::Within(Ms(2000)));
    for settled in [true, false] {
        let mut sim = Sim::up(&plan);
        assert_matches!(sim.expect(step, 1000), StepOutcome::Met(_));
        if settled {
            assert_passed(&sim.finish());
        } else {
            let report = sim.tear_down();
            let finding = assert_only_finding(&report, "evidence/not-evaluated", Class::Inconclusive, None);
            assert_eq!(finding.expected, "recovery after the last step");
        }
    }
}

#[test]
fn a_cut_off_file_is_interrupted() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    assert_only_finding(&sim.report(), "run/incomplete", Class::Interrupted, None);
}

#[test]
fn probe_failures_during_the_teardown_are_ignored() {
    let verdict = |removing: bool| {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.began(kill);
        sim.fault("k", FaultState::Planned);
        sim.fault("k", FaultState::Injected);
        sim.push(Record::Interrupted {
            signal: "SIGTERM".to_owned(),
        });
        if removing {
            sim.push(Record::Phase(Phase::TearingDown));
        }
        sim.fault("k", FaultState::NoEffect);
        sim.tear_down().verdict
    };
    assert_eq!(verdict(true), Verdict::Interrupted);
    assert_eq!(verdict(false), Verdict::Infrastructure);
}

#[test]
fn an_interruption_does_not_hide_a_violation() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    let signal = || Record::Interrupted {
        signal: "SIGINT".to_owned(),
    };
    sim.push(signal());
    assert_only_finding(&sim.tear_down(), "run/interrupted", Class::Interrupted, None);

    let mut sim = Sim::up(&plan(4));
    sim.wrong_hashes.insert((1, 4), "X".to_owned());
    sim.run(1000);
    sim.push(signal());
    let report = sim.tear_down();
    assert_eq!(report.verdict, Verdict::SafetyViolated);
    assert_eq!(report.findings.len(), 2);
    assert_eq!(report.findings[0].code, "safety/fork");

    // An interruption during the teardown leaves nothing unjudged.
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(2000);
    sim.audit();
    sim.push(Record::Phase(Phase::TearingDown));
    (0..4).for_each(|i| sim.stopped(i, 0));
    sim.push(signal());
    sim.push(Record::End);
    assert_passed(&sim.report());
}

#[test]
fn observations_during_the_teardown_are_not_judged() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(2000);
    sim.audit();
    sim.push(Record::Phase(Phase::TearingDown));
    (0..4).for_each(|i| sim.stopped(i, 0));
    sim.exited(0, false);
    sim.mode[1] = Mode::Unreachable(RpcFailure::Refused);
    sim.run(8000);
    sim.push(Record::End);
    assert_passed(&sim.report());
}

#[test]
fn an_infra_error_gives_an_infrastructure_verdict() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.push(infra_record("infra/io", Some(2), "no space left"));
    assert_only_finding(&sim.tear_down(), "infra/io", Class::Infrastructure, Some(2));
}

#[test]
fn growth_after_a_lost_lease_is_not_a_violation() {
    for lost in [false, true] {
        let mut plan = plan(4);
        let step = plan.with_fault("f", sample::ISOLATE, &[2, 3], FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(step);
        sim.live = false;
        sim.run(3000);
        if lost {
            sim.push(infra_record("infra/lease-lost", None, "none came"));
        }
        sim.live = true;
        sim.run(1000);
        let expected = if lost {
            "infra/lease-lost"
        } else {
            "safety/grew-without-quorum"
        };
        assert_eq!(sim.codes(), [expected]);
    }
}

#[test]
fn exits_after_the_local_supervisor_dies_are_not_reported() {
    let mut plan = plan(4);
    let step = plan.with_expect(Condition::Progress { blocks: 500 }, None, Window::Within(Ms(3000)));
    let mut sim = Sim::up(&plan);
    sim.began(step);
    sim.run(1000);
    sim.push(infra_record("infra/supervisor-exited", None, "it was killed"));
    sim.exited(0, false);
    sim.live = false;
    sim.mode = vec![Mode::Unreachable(RpcFailure::Refused); 4];
    sim.run(6000);
    let report = sim.tear_down();
    assert_only_finding(&report, "infra/supervisor-exited", Class::Infrastructure, None);
    assert_matches!(sim.judge.step_outcome(step), StepOutcome::Inconclusive(_));
}

#[test]
fn a_failed_step_keeps_its_class() {
    let mut plan = plan(4);
    plan.step(Some("w"), Action::Wait(Ms(1)));
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.run(400);
    sim.push(Record::Step {
        step: 0,
        state: StepState::Failed {
            code: parse_code("run/timeout"),
            class: Class::ExpectationFailed,
            expected: "an end".to_owned(),
            observed: "none".to_owned(),
            timeout: Some(Ms::secs(2)),
        },
    });
    let report = sim.tear_down();
    assert_eq!(
        assert_only_finding(&report, "run/timeout", Class::ExpectationFailed, None).step,
        Some(0)
    );
    assert_eq!(report.steps[0].state, verdict::StepEnd::Failed);
    assert_eq!(report.steps[0].title, "w");
}

#[test]
fn an_unverified_fault_is_inconclusive() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::PAUSE, &[0], FaultDuration::For(Ms(500)));
    let mut sim = Sim::up(&plan);
    sim.began(kill);
    sim.fault("k", FaultState::Planned);
    sim.fault("k", FaultState::Injected);
    sim.ended(kill);
    sim.run(1000);
    sim.revert("k");
    let report = sim.finish();
    assert_only_finding(&report, "evidence/fault-unverified", Class::Inconclusive, None);
}

#[test]
fn an_unverified_revert_is_inconclusive() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::PAUSE, &[0], FaultDuration::For(Ms(500)));
    let mut sim = Sim::up(&plan);
    sim.inject(kill);
    sim.run(600);
    sim.fault("k", FaultState::Reverted);
    sim.run(400);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(400);

    let report = sim.tear_down();
    assert_finding(&report, "evidence/revert-unverified", Class::Inconclusive, None);
}

#[test]
fn a_node_of_another_chain_is_noticed() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.push(Record::Sample(Sample {
        node: "validator-3".into(),
        sent: Ms(sim.at + 1),
        took: Ms(1),
        height: 6,
        finalized: None,
        hash: String::new(),
        catching_up: false,
        version: "1".to_owned(),
        chain: "another".to_owned(),
    }));
    let report = sim.finish();
    assert!(
        report
            .findings
            .iter()
            .any(|finding| finding.code == "infra/other-chain")
    );
}

#[test]
fn settling_completes_after_recovery() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    assert!(!sim.judge.view().is_settled());
    sim.push(Record::Phase(Phase::Settling));
    assert!(!sim.judge.view().is_settled());
    sim.run(800);
    assert!(sim.judge.view().is_settled());
    assert!(sim.judge.next_due().is_some());
    assert_passed(&sim.tear_down());
}

#[test]
fn an_unreverted_fault_is_inconclusive() {
    let mut plan = plan(4);
    let pause = plan.with_fault(
        "k",
        Disruption::Misbehave {
            behavior: "h".to_owned(),
            byzantine: false,
        },
        &[0],
        FaultDuration::For(Ms(500)),
    );
    let mut sim = Sim::up(&plan);
    sim.inject(pause);
    sim.run(2000);
    sim.push(Record::Phase(Phase::Settling));
    sim.run(5400);
    assert_only_finding(
        &sim.tear_down(),
        "evidence/revert-unverified",
        Class::Inconclusive,
        None,
    );
}

#[test]
fn missing_application_states_are_reported() {
    let played = |plan: &Plan, time: u64, states: bool| {
        let mut sim = Sim::begin(plan);
        sim.states = states;
        sim.ready();
        sim.run(time);
        sim
    };
    let mut four = plan(4);
    let report = played(&four, 5000, false).finish();
    assert_eq!(
        summarize(&report.findings),
        [0, 1, 2, 3].map(|i| format!("Inconclusive evidence/app-state of {i} at 1"))
    );
    assert_eq!(report.coverage.app_states, 0);

    let report = played(&four, 5000, true).finish();
    assert_passed(&report);
    assert!(report.coverage.app_states > 20, "{:?}", report.coverage);

    // Each node reports different heights, so by chance none can be compared.
    let mut sim = played(&four, 5000, false);
    (0..4).for_each(|i| sim.state(i, 20 + i as u64, "S"));
    let report = sim.finish();
    assert_eq!(report.verdict, Verdict::Inconclusive);

    // The check is waived if the run has one node, or disables the invariant.
    assert_eq!(played(&plan(1), 5000, false).finish().verdict, Verdict::Passed);
    four.invariants.disabled.insert(Invariant::AppState);
    assert_passed(&played(&four, 5000, false).finish());
}

#[test]
fn errors_after_an_interruption_are_not_reported() {
    for requested in [false, true] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        if requested {
            sim.push(Record::Interrupted {
                signal: "SIGINT".to_owned(),
            });
        }
        sim.push(infra_record("infra/supervisor-exited", None, "it is gone"));
        let report = sim.tear_down();
        let (code, class) = match requested {
            true => ("run/interrupted", Class::Interrupted),
            false => ("infra/supervisor-exited", Class::Infrastructure),
        };
        assert_only_finding(&report, code, class, None);
    }
}
