//! Expectations that the chain halts, or that it recovers from a fault.

use std::assert_matches;

use super::*;

/// Runs a 2 | 2 partition. After one in-flight block the chain halts, unless `grows` is set.
fn run_halt(grows: bool, state: Option<FaultState>) -> (StepOutcome, Report) {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1], &[2, 3]]);
    let halt = plan.with_expect(Condition::Halt { of: "split".into() }, None, Window::For(Ms(3000)));
    let heal = plan.with_heal("split");
    let recovery = plan.with_expect(
        Condition::Recovery { of: "split".into() },
        None,
        Window::Within(Ms(5000)),
    );
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    sim.run(200);
    sim.live = grows;
    let mut outcome = sim.expect(halt, if grows { 1000 } else { 4600 });
    if let Some(state) = state {
        sim.fault("split", state);
        outcome = sim.judge.step_outcome(halt);
    }
    if !matches!(outcome, StepOutcome::Met(_)) {
        return (outcome, sim.tear_down());
    }
    sim.began(heal);
    sim.live = true;
    sim.revert("split");
    sim.ended(heal);
    let recovered = sim.expect(recovery, 2000);
    assert_matches!(recovered, StepOutcome::Met(_));
    (outcome, sim.finish())
}

#[test]
fn a_halt_is_no_growth_anywhere() {
    let (outcome, report) = run_halt(false, None);
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_passed(&report);
    assert!(report.faults[0].recovery_ms.is_some());
}

/// A fault no longer applies to a replaced node, so its recovery from another fault can be observed.
#[test]
fn a_node_that_was_dropped_recovers() {
    for dropped in [false, true] {
        let mut plan = plan(4);
        let isolate = sample::ISOLATE;
        let alone = plan.with_fault("alone", isolate, &[3], FaultDuration::UntilHealed);
        let dead = plan.with_fault("dead", sample::KILL, &[3], FaultDuration::For(Ms(1000)));
        let of = "dead".to_owned();
        let recovery = plan.with_expect(Condition::Recovery { of: of.into() }, None, Window::Within(Ms(4000)));
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(alone);
        sim.kill(dead, 3);
        if dropped {
            sim.push(Record::Fault {
                id: "alone".into(),
                state: FaultState::Dropped,
                targets: vec!["validator-3".into()],
                detail: "another pod".to_owned(),
                evidence: Vec::new(),
            });
        }
        sim.run(1000);
        sim.restart("dead", 3);
        let outcome = sim.expect(recovery, 3000);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), dropped, "{outcome:?}");
    }
}

/// No node responds, so the evidence for the halt is that every process is known to be down or paused.
#[test]
fn a_halt_of_all_nodes_is_shown_by_their_process_states() {
    for (kind, duration, met) in [
        (sample::KILL, FaultDuration::UntilHealed, true),
        (sample::PAUSE, FaultDuration::For(Ms::secs(9)), true),
        // The nodes do not respond, and their state is unknown.
        (
            Disruption::Misbehave {
                behavior: "hang".to_owned(),
                byzantine: false,
            },
            FaultDuration::UntilHealed,
            false,
        ),
    ] {
        let mut plan = plan(4);
        let all = plan.with_fault("all", kind, &[0, 1, 2, 3], duration);
        let halt = plan.with_expect(Condition::Halt { of: "all".into() }, None, Window::For(Ms(3000)));
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(all);
        sim.live = false;
        sim.mode = vec![Mode::Unreachable(RpcFailure::Timeout); 4];
        let outcome = sim.expect(halt, 7400);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), met, "{outcome:?}");
        assert_eq!(matches!(outcome, StepOutcome::Inconclusive(_)), !met, "{outcome:?}");
    }
}

#[test]
fn growth_without_a_quorum_is_a_violation() {
    let (outcome, report) = run_halt(true, None);
    assert_matches!(outcome, StepOutcome::Failed(_));
    let finding = assert_only_finding(&report, "safety/grew-without-quorum", Class::SafetyViolated, Some(0));
    assert_eq!(
        (finding.step, finding.faults.as_slice()),
        (Some(1), &["split".into()][..])
    );
    assert!(finding.height.is_some());
}

#[test]
fn a_halt_under_a_fault_without_effect_is_inconclusive() {
    let (outcome, report) = run_halt(true, Some(FaultState::NoEffect));
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
    assert_eq!(report.verdict, Verdict::Infrastructure, "{:#?}", report.findings);
    assert_eq!(report.steps[1].state, verdict::StepEnd::Inconclusive);
    let (outcome, report) = run_halt(false, Some(FaultState::NoEffect));
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
    assert_finding(&report, "infra/fault-no-effect", Class::Infrastructure, None);
}

#[test]
fn a_halt_where_a_quorum_is_left_is_a_wrong_expectation() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    let halt = plan.with_expect(Condition::Halt { of: "split".into() }, None, Window::For(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    sim.mode[3] = Mode::Stalled;
    let outcome = sim.expect(halt, 2000);
    assert_matches!(outcome, StepOutcome::Failed(_));
    assert_finding(&sim.tear_down(), "expect/halt", Class::ExpectationFailed, Some(0));
}

#[test]
fn a_fault_that_ends_too_early_leaves_a_halt_undecided() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::PAUSE, &[2, 3], FaultDuration::For(Ms(2000)));
    let halt = plan.with_expect(Condition::Halt { of: "k".into() }, None, Window::For(Ms(4000)));
    let mut sim = Sim::up(&plan);
    sim.inject(kill);
    sim.live = false;
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.mode[3] = Mode::Unreachable(RpcFailure::Timeout);
    let outcome = sim.expect(halt, 2200);
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
}

#[test]
fn recovery_needs_all_targets_to_catch_up() {
    for (returns, within) in [(true, 4000), (false, 4000)] {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms(2000)));
        let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(within)));
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.run(2000);
        sim.restart("k", 0);
        if !returns {
            sim.mode[0] = Mode::Stalled;
        }
        let outcome = sim.expect(recovery, 4200);
        if returns {
            assert_matches!(outcome, StepOutcome::Met(_));
            assert_passed(&sim.finish());
        } else {
            assert_matches!(outcome, StepOutcome::Failed(_));
            let report = sim.tear_down();
            let finding = assert_finding(&report, "expect/recovery", Class::LivenessFailed, Some(0));
            assert_eq!(finding.height, Some(2));
        }
    }
}

#[test]
fn recovery_times_out_if_nothing_reverts_the_fault() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    let outcome = sim.expect(recovery, 2200);
    assert_matches!(outcome, StepOutcome::Failed(_));
    assert_finding(&sim.tear_down(), "expect/recovery", Class::LivenessFailed, Some(0));
}

#[test]
fn recovery_of_a_timed_fault_counts_from_its_end() {
    let mut plan = plan(4);
    let isolate = sample::ISOLATE;
    let cut = plan.with_fault("c", isolate, &[0], FaultDuration::For(Ms(4000)));
    let recovery = plan.with_expect(Condition::Recovery { of: "c".into() }, None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.inject(cut);
    sim.mode[0] = Mode::Stalled;
    // The step's timeout has passed, but the fault is still active as planned.
    let outcome = sim.expect(recovery, 3000);
    assert_matches!(outcome, StepOutcome::Pending(_));
    sim.run(1000);
    sim.fault("c", FaultState::Reverted);
    // Verifying that the links work again does not count against the chain.
    sim.run(3000);
    assert_matches!(sim.judge.step_outcome(recovery), StepOutcome::Pending(_));
    sim.fault("c", FaultState::RevertVerified);
    sim.run(2200);
    let outcome = sim.judge.step_outcome(recovery);
    assert_matches!(outcome, StepOutcome::Failed(_));
    assert_finding(&sim.tear_down(), "expect/recovery", Class::LivenessFailed, Some(0));
}

#[test]
fn a_step_that_fails_for_its_fault_is_one_finding() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(500);
    sim.began(kill);
    sim.fault("k", FaultState::Planned);
    sim.fault("k", FaultState::Injected);
    sim.fault("k", FaultState::NoEffect);
    sim.push(Record::Step {
        step: kill,
        state: StepState::Failed {
            code: parse_code("infra/fault-failed"),
            class: Class::Infrastructure,
            expected: "its effect is seen".to_owned(),
            observed: "it is not".to_owned(),
            timeout: None,
        },
    });
    assert_only_finding(
        &sim.tear_down(),
        "infra/fault-no-effect",
        Class::Infrastructure,
        Some(0),
    );
}

#[test]
fn results_after_a_failed_revert_are_inconclusive() {
    let mut plan = plan(4);
    let cut = plan.with_fault("c", sample::ISOLATE, &[0], FaultDuration::UntilHealed);
    let heal = plan.with_heal("c");
    let recovery = plan.with_expect(Condition::Recovery { of: "c".into() }, None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.inject(cut);
    sim.mode[0] = Mode::Stalled;
    sim.run(2000);
    sim.began(heal);
    sim.fault("c", FaultState::Reverted);
    sim.fault("c", FaultState::RevertFailed);
    sim.ended(heal);
    let outcome = sim.expect(recovery, 2200);
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
    assert_finding(&sim.tear_down(), "infra/revert-failed", Class::Infrastructure, Some(0));
}

#[test]
fn a_validator_that_does_not_run_halts_the_chain() {
    let mut plan = plan(5);
    plan.network.nodes[4].power = 0;
    plan.network.nodes[4].start = Start::Manual;
    let grow = plan.step(
        Some("grow"),
        Action::Membership(Membership {
            id: "grow".into(),
            by: ChangeMethod::Request,
            changes: vec![PowerChange {
                validator: "validator-4".into(),
                power: 30,
            }],
            through: names(&[0]),
            within: Ms::secs(10),
        }),
    );
    let halt = plan.with_expect(Condition::Halt { of: "grow".into() }, None, Window::For(Ms(2000)));
    for halts in [true, false] {
        let mut sim = Sim::up(&plan);
        sim.began(grow);
        assert_eq!(sim.judge.view().power_applied_at("validator-4", 30), None);
        for node in names(&[0, 1, 2, 3]) {
            let powers = names(&[0, 1, 2, 3, 4])
                .into_iter()
                .map(String::from)
                .zip([10, 10, 10, 10, 30])
                .collect();
            sim.push(Record::Validators {
                node,
                sent: Ms(sim.at),
                height: 4,
                powers,
            });
        }
        assert_eq!(sim.judge.view().power_applied_at("validator-4", 30), Some(4));
        sim.push(Record::Membership {
            id: "grow".into(),
            node: "validator-4".into(),
            power: 30,
            state: MembershipState::InForce { height: 4 },
        });
        sim.ended(grow);
        sim.live = !halts;
        let outcome = sim.expect(halt, 3000);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), halts, "{outcome:?}");
        if !halts {
            let report = sim.tear_down();
            assert_only_finding(&report, "safety/grew-without-quorum", Class::SafetyViolated, Some(0));
            assert_eq!(
                report.steps[0].observed,
                "validator-4=30 in the validator set at height 4"
            );
        }
    }
}

/// Without the binary for its upgrade plan, the chain halts at block 12. A node that continues, exits or stops
/// responding does not count as halted.
#[test]
fn a_plan_halts_the_chain_at_its_height() {
    let proposal = Proposal {
        plan: "v2".to_owned(),
        height: 12,
        voting: Ms::secs(1),
        ..Proposal::default()
    };
    let mut plan = plan(4);
    let stop = plan.with_fault(
        "v2",
        Disruption::Halt(proposal),
        &[0, 1, 2, 3],
        FaultDuration::UntilHealed,
    );
    let halt = plan.with_expect(Condition::Halt { of: "v2".into() }, None, Window::For(Ms(2000)));
    for remains_halted in [true, false] {
        let mut sim = Sim::up(&plan);
        sim.began(stop);
        sim.push(Record::Proposal {
            id: "v2".into(),
            plan: "v2".to_owned(),
            height: 12,
            state: ProposalState::Passed,
        });
        while sim.tip < 12 {
            sim.run(BLOCK);
        }
        assert_eq!(
            sim.judge.view().check_plan_halt("validator-0", 12),
            HaltStatus::Waiting,
            "the node may still advance"
        );
        assert_matches!(
            sim.judge.view().check_plan_halt("validator-0", 11),
            HaltStatus::Deviated(observed) if observed.contains("continued to height 12")
        );
        sim.live = false;
        // Longer than `max_stall`.
        sim.run(5000);
        assert_eq!(sim.judge.view().check_plan_halt("validator-0", 12), HaltStatus::Halted);
        for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
            sim.fault("v2", state);
        }
        sim.ended(stop);
        sim.live = !remains_halted;
        let outcome = sim.expect(halt, 3000);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), remains_halted, "{outcome:?}");
        if remains_halted {
            assert_passed(&sim.finish());
        } else {
            assert_only_finding(&sim.tear_down(), "expect/halt", Class::ExpectationFailed, Some(0));
        }
    }
    let mut sim = Sim::up(&plan);
    sim.began(stop);
    sim.exited(1, false);
    assert_matches!(
        sim.judge.view().check_plan_halt("validator-1", 12),
        HaltStatus::Deviated(observed) if observed.contains("code 13")
    );
}

/// Returns a plan that kills node 0 for a second and immediately expects recovery within two.
fn kill_and_recover_plan() -> (Plan, usize, usize) {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms(1000)));
    let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(2000)));
    (plan, kill, recovery)
}

#[test]
fn recovery_is_counted_from_the_verified_revert() {
    // The node takes four seconds to respond again; the two-second timeout starts then.
    for (returns, met) in [(true, true), (false, false)] {
        let (plan, kill, recovery) = kill_and_recover_plan();
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.began(recovery);
        sim.run(4000);
        let outcome = sim.judge.step_outcome(recovery);
        assert_matches!(outcome, StepOutcome::Pending(_));
        sim.restart("k", 0);
        if !returns {
            sim.mode[0] = Mode::Stalled;
        }
        sim.run(2400);
        let outcome = sim.judge.step_outcome(recovery);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), met, "{outcome:?}");
        sim.ended(recovery);
        if met {
            assert_passed(&sim.finish());
        } else {
            assert_finding(&sim.tear_down(), "expect/recovery", Class::LivenessFailed, Some(0));
        }
    }
}

#[test]
fn a_revert_that_fails_late_is_not_the_chains_fault() {
    let (plan, kill, recovery) = kill_and_recover_plan();
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    sim.began(recovery);
    sim.run(1000);
    sim.fault("k", FaultState::Reverted);
    sim.run(3000);
    sim.fault("k", FaultState::RevertFailed);
    let outcome = sim.judge.step_outcome(recovery);
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
    sim.ended(recovery);
    sim.run(3000);
    let report = sim.tear_down();
    assert_only_finding(&report, "infra/revert-failed", Class::Infrastructure, Some(0));
    assert_eq!(report.steps[recovery].state, verdict::StepEnd::Inconclusive);
}

#[test]
fn recovery_waits_while_a_step_ends_the_fault() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let heal = plan.with_heal("k");
    let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    sim.began(recovery);
    sim.began(heal);
    sim.run(3000);
    let outcome = sim.judge.step_outcome(recovery);
    assert_matches!(outcome, StepOutcome::Pending(_));
    // The step has finished without reverting the fault.
    sim.ended(heal);
    let outcome = sim.judge.step_outcome(recovery);
    assert_matches!(outcome, StepOutcome::Failed(_));
}
