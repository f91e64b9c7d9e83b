//! Passing and failing cases for each kind of `expect` step.

use trialnet_model::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::record::{BalancesResult, MembershipState, ProposalState, TxEvent};
use trialnet_model::upgrade::Proposal;

use super::*;

fn plan_expecting(condition: Condition, nodes: Option<&[usize]>, window: Window) -> Plan {
    let mut plan = plan(4);
    plan.with_expect(condition, nodes, window);
    plan
}

/// Runs a plan with one expectation, and returns its outcome after `time` milliseconds and the report.
fn run_expectation(plan: &Plan, time: u64, prepare: impl FnOnce(&mut Sim)) -> (StepOutcome, Report) {
    let mut sim = Sim::up(plan);
    prepare(&mut sim);
    let outcome = sim.expect(0, time);
    let report = if matches!(outcome, StepOutcome::Met(_)) {
        sim.finish()
    } else {
        sim.tear_down()
    };
    (outcome, report)
}

#[test]
fn a_height_must_be_reached_within_the_window() {
    let plan = plan_expecting(Condition::Height(at_least(10)), None, Window::Within(Ms(2000)));
    let (outcome, report) = run_expectation(&plan, 1800, |_| {});
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
    assert_passed(&report);
    let (outcome, report) = run_expectation(&plan, 2200, |sim| sim.live = false);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    let finding = assert_only_finding(&report, "expect/height", Class::ExpectationFailed, None);
    assert_eq!((finding.step, finding.height, finding.since_ms), (Some(0), Some(2), 0));
}

#[test]
fn height_of_nodes_names_the_node() {
    let plan = plan_expecting(Condition::Height(at_least(10)), Some(&[0, 2]), Window::Within(Ms(2000)));
    let (_, report) = run_expectation(&plan, 2200, |sim| sim.mode[2] = Mode::Stalled);
    let all: Vec<_> = report
        .findings
        .iter()
        .filter(|finding| finding.code == "expect/height")
        .collect();
    assert_eq!(all.len(), 1);
    assert_eq!(all[0].node.as_deref(), Some("validator-2"));
    // Node 1 is not checked.
    let (outcome, _) = run_expectation(&plan, 2000, |sim| sim.mode[1] = Mode::Stalled);
    assert!(matches!(outcome, StepOutcome::Met(_)));
}

#[test]
fn now_is_the_first_complete_observation() {
    let plan = plan_expecting(Condition::Height(at_most(3)), Some(&[0, 1]), Window::Now);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    assert!(matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_)));
    sim.run(200);
    assert!(
        matches!(sim.judge.step_outcome(0), StepOutcome::Met(_)),
        "{:?}",
        sim.judge.step_outcome(0)
    );
    sim.ended(0);
    sim.run(1000);
    assert_passed(&sim.finish());

    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.began(0);
    sim.run(200);
    sim.ended(0);
    assert_finding(&sim.tear_down(), "expect/height", Class::ExpectationFailed, Some(0));
}

#[test]
fn a_for_window_fails_at_the_first_violation() {
    let plan = plan_expecting(Condition::Height(at_most(20)), None, Window::For(Ms(3000)));
    let (outcome, report) = run_expectation(&plan, 3400, |_| {});
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
    assert_passed(&report);
    let (outcome, _) = run_expectation(&plan, 1000, |sim| sim.run(3400));
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
}

#[test]
fn a_for_window_needs_continuous_observation() {
    let plan = plan_expecting(Condition::Height(at_least(1)), Some(&[2]), Window::For(Ms(8000)));
    let mut sim = Sim::up(&plan);
    sim.began(0);
    sim.mode[2] = Mode::Unpolled;
    sim.run(3400);
    sim.mode[2] = Mode::Follows;
    sim.run(5000);
    assert!(
        matches!(sim.judge.step_outcome(0), StepOutcome::Inconclusive(_)),
        "{:?}",
        sim.judge.step_outcome(0)
    );
    sim.ended(0);
    let report = sim.finish();
    assert_eq!(report.verdict, Verdict::Inconclusive);
    assert!(
        report
            .findings
            .iter()
            .any(|finding| finding.code == "evidence/not-evaluated")
    );
}

/// A node responds at both ends of the window but not in the middle.
#[test]
fn a_for_window_needs_responses_throughout() {
    for (named, killed, silent, met) in [
        (true, false, 2000, true),
        (true, false, 4000, false),
        // Named nodes must respond even under a fault; other nodes only if no fault targets them.
        (true, true, 4000, false),
        (false, true, 4000, true),
    ] {
        let mut plan = plan(4);
        let nodes = [2];
        let condition = Condition::Height(at_least(1));
        let step = if named {
            plan.with_expect(condition, Some(&nodes), Window::For(Ms(10_000)))
        } else {
            plan.with_expect(Condition::Lag(at_most(60)), None, Window::For(Ms(10_000)))
        };
        let kill = plan.with_fault("k", sample::KILL, &nodes, FaultDuration::For(Ms(silent)));
        let mut sim = Sim::up(&plan);
        sim.began(step);
        sim.run(2000);
        if killed {
            sim.kill(kill, 2);
        }
        sim.mode[2] = Mode::Unreachable(RpcFailure::Refused);
        sim.run(silent);
        sim.mode[2] = Mode::Follows;
        if killed {
            sim.restart("k", 2);
        }
        sim.run(10_400 - silent);
        let outcome = sim.judge.step_outcome(step);
        let case = (named, killed, silent);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), met, "{case:?}: {outcome:?}");
        assert_eq!(
            matches!(outcome, StepOutcome::Inconclusive(_)),
            !met,
            "{case:?}: {outcome:?}"
        );
    }
}

#[test]
fn never_is_judged_to_the_end() {
    let plan = plan_expecting(Condition::Height(at_least(30)), None, Window::Never);
    for (time, met) in [(1000, true), (8000, false)] {
        let mut sim = Sim::up(&plan);
        sim.began(0);
        sim.ended(0);
        assert!(matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_)));
        sim.run(time);
        let report = sim.finish();
        if met {
            assert_passed(&report);
        } else {
            assert_eq!(
                assert_finding(&report, "expect/height", Class::ExpectationFailed, None).height,
                Some(30)
            );
        }
    }
}

#[test]
fn progress_counts_from_the_start_of_the_step() {
    let plan = plan_expecting(Condition::Progress { blocks: 5 }, None, Window::Within(Ms(2000)));
    let (outcome, report) = run_expectation(&plan, 1000, |sim| sim.run(1000));
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
    assert_passed(&report);
    let (outcome, report) = run_expectation(&plan, 2200, |sim| sim.live = false);
    assert!(matches!(outcome, StepOutcome::Failed(_)));
    assert_only_finding(&report, "expect/progress", Class::LivenessFailed, None);
}

#[test]
fn progress_without_observation_is_not_evaluated() {
    let plan = plan_expecting(Condition::Progress { blocks: 5 }, None, Window::Within(Ms(2000)));
    let (outcome, report) = run_expectation(&plan, 2200, |sim| sim.mode = vec![Mode::Unpolled; 4]);
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
    assert_finding(&report, "evidence/not-evaluated", Class::Inconclusive, None);
}

#[test]
fn progress_while_starved_is_inconclusive() {
    let plan = plan_expecting(Condition::Progress { blocks: 5 }, None, Window::Within(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.began(0);
    sim.push(Record::PollDelay {
        by: Ms(900),
        interval: Ms(200),
    });
    sim.run(2200);
    assert!(matches!(sim.judge.step_outcome(0), StepOutcome::Inconclusive(_)));
    assert_finding(&sim.tear_down(), "evidence/starved", Class::Inconclusive, None);
}

/// Runs a 2 | 2 partition. After one in-flight block the chain halts, unless `grows` is set.
fn run_halt(grows: bool, state: Option<FaultState>) -> (StepOutcome, Report) {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1], &[2, 3]]);
    let halt = plan.with_expect(Condition::Halt { of: "split".to_owned() }, None, Window::For(Ms(3000)));
    let heal = plan.with_heal("split");
    let recovery = plan.with_expect(
        Condition::Recovery { of: "split".to_owned() },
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
    assert!(matches!(recovered, StepOutcome::Met(_)), "{recovered:?}");
    (outcome, sim.finish())
}

#[test]
fn a_halt_is_no_growth_anywhere() {
    let (outcome, report) = run_halt(false, None);
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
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
        let recovery = plan.with_expect(Condition::Recovery { of }, None, Window::Within(Ms(4000)));
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.inject(alone);
        sim.kill(dead, 3);
        if dropped {
            sim.push(Record::Fault {
                id: "alone".to_owned(),
                state: FaultState::Dropped,
                targets: vec!["validator-3".to_owned()],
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
        let halt = plan.with_expect(Condition::Halt { of: "all".to_owned() }, None, Window::For(Ms(3000)));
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
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    let finding = assert_only_finding(&report, "safety/grew-without-quorum", Class::SafetyViolated, Some(0));
    assert_eq!(
        (finding.step, finding.faults.as_slice()),
        (Some(1), &["split".to_owned()][..])
    );
    assert!(finding.height.is_some());
}

#[test]
fn a_halt_under_a_fault_without_effect_is_inconclusive() {
    let (outcome, report) = run_halt(true, Some(FaultState::NoEffect));
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
    assert_eq!(report.verdict, Verdict::Infrastructure, "{:#?}", report.findings);
    assert_eq!(report.steps[1].state, verdict::StepEnd::Inconclusive);
    let (outcome, report) = run_halt(false, Some(FaultState::NoEffect));
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
    assert_finding(&report, "infra/fault-no-effect", Class::Infrastructure, None);
}

#[test]
fn a_halt_where_a_quorum_is_left_is_a_wrong_expectation() {
    let mut plan = plan(4);
    let split = plan.with_split("split", &[&[0, 1, 2], &[3]]);
    let halt = plan.with_expect(Condition::Halt { of: "split".to_owned() }, None, Window::For(Ms(2000)));
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.inject(split);
    sim.mode[3] = Mode::Stalled;
    let outcome = sim.expect(halt, 2000);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    assert_finding(&sim.tear_down(), "expect/halt", Class::ExpectationFailed, Some(0));
}

#[test]
fn a_fault_that_ends_too_early_leaves_a_halt_undecided() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::PAUSE, &[2, 3], FaultDuration::For(Ms(2000)));
    let halt = plan.with_expect(Condition::Halt { of: "k".to_owned() }, None, Window::For(Ms(4000)));
    let mut sim = Sim::up(&plan);
    sim.inject(kill);
    sim.live = false;
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.mode[3] = Mode::Unreachable(RpcFailure::Timeout);
    let outcome = sim.expect(halt, 2200);
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
}

#[test]
fn recovery_needs_all_targets_to_catch_up() {
    for (returns, within) in [(true, 4000), (false, 4000)] {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms(2000)));
        let recovery = plan.with_expect(
            Condition::Recovery { of: "k".to_owned() },
            None,
            Window::Within(Ms(within)),
        );
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.run(2000);
        sim.restart("k", 0);
        if !returns {
            sim.mode[0] = Mode::Stalled;
        }
        let outcome = sim.expect(recovery, 4200);
        if returns {
            assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
            assert_passed(&sim.finish());
        } else {
            assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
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
    let recovery = plan.with_expect(
        Condition::Recovery { of: "k".to_owned() },
        None,
        Window::Within(Ms(2000)),
    );
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    let outcome = sim.expect(recovery, 2200);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    assert_finding(&sim.tear_down(), "expect/recovery", Class::LivenessFailed, Some(0));
}

#[test]
fn recovery_of_a_timed_fault_counts_from_its_end() {
    let mut plan = plan(4);
    let isolate = sample::ISOLATE;
    let cut = plan.with_fault("c", isolate, &[0], FaultDuration::For(Ms(4000)));
    let recovery = plan.with_expect(
        Condition::Recovery { of: "c".to_owned() },
        None,
        Window::Within(Ms(2000)),
    );
    let mut sim = Sim::up(&plan);
    sim.inject(cut);
    sim.mode[0] = Mode::Stalled;
    // The step's timeout has passed, but the fault is still active as planned.
    let outcome = sim.expect(recovery, 3000);
    assert!(matches!(outcome, StepOutcome::Pending(_)), "{outcome:?}");
    sim.run(1000);
    sim.fault("c", FaultState::Reverted);
    // Verifying that the links work again does not count against the chain.
    sim.run(3000);
    assert!(matches!(sim.judge.step_outcome(recovery), StepOutcome::Pending(_)));
    sim.fault("c", FaultState::RevertVerified);
    sim.run(2200);
    let outcome = sim.judge.step_outcome(recovery);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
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
            code: "infra/fault-failed".to_owned(),
            class: Class::Infrastructure,
            expected: "its effect is seen".to_owned(),
            observed: "it is not".to_owned(),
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
    let recovery = plan.with_expect(
        Condition::Recovery { of: "c".to_owned() },
        None,
        Window::Within(Ms(2000)),
    );
    let mut sim = Sim::up(&plan);
    sim.inject(cut);
    sim.mode[0] = Mode::Stalled;
    sim.run(2000);
    sim.began(heal);
    sim.fault("c", FaultState::Reverted);
    sim.fault("c", FaultState::RevertFailed);
    sim.ended(heal);
    let outcome = sim.expect(recovery, 2200);
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
    assert_finding(&sim.tear_down(), "infra/revert-failed", Class::Infrastructure, Some(0));
}

#[test]
fn lag_peers_version_and_restarts() {
    let cases: [(Condition, Condition, &str); 4] = [
        (Condition::Lag(at_most(2)), Condition::Lag(at_least(2)), "expect/lag"),
        (
            Condition::Peers(at_least(3)),
            Condition::Peers(at_least(4)),
            "expect/peers",
        ),
        (
            Condition::Version { is: "named".to_owned() },
            Condition::Version { is: "2".to_owned() },
            "expect/version",
        ),
        (
            Condition::Restarts(at_most(0)),
            Condition::Restarts(at_least(1)),
            "expect/restarts",
        ),
    ];
    for (right, wrong, code) in cases {
        for (condition, holds) in [(right, true), (wrong, false)] {
            for window in [Window::Now, Window::Within(Ms(2000)), Window::For(Ms(2000))] {
                let mut plan = plan_expecting(condition.clone(), None, window);
                let named = Version {
                    reported_version: Some("1".to_owned()),
                    ..Version::default()
                };
                plan.versions.insert("named".to_owned(), named);
                let (outcome, report) = run_expectation(&plan, 3000, |sim| {
                    for node in names(&[0, 1, 2, 3]) {
                        sim.push(Record::Peers {
                            node,
                            sent: Ms(sim.at),
                            count: 3,
                            names: Vec::new(),
                        });
                    }
                });
                if holds {
                    assert!(
                        matches!(outcome, StepOutcome::Met(_)),
                        "{condition:?} {window:?}: {outcome:?}"
                    );
                    assert_passed(&report);
                } else {
                    assert!(
                        matches!(outcome, StepOutcome::Failed(_)),
                        "{condition:?} {window:?}: {outcome:?}"
                    );
                    assert_only_finding(&report, code, Class::ExpectationFailed, Some(0));
                }
            }
        }
    }
}

#[test]
fn validators_as_the_nodes_report_them() {
    let powers: BTreeMap<String, u64> = names(&[0, 1, 2, 3]).into_iter().map(|name| (name, 10)).collect();
    let right = Condition::Validators {
        count: Some(4),
        powers: [("validator-1".to_owned(), 10)].into(),
    };
    let wrong = Condition::Validators {
        count: None,
        powers: [("validator-1".to_owned(), 11)].into(),
    };
    for (condition, holds) in [(right, true), (wrong, false)] {
        let plan = plan_expecting(condition, Some(&[0, 1]), Window::Within(Ms(2000)));
        let (outcome, report) = run_expectation(&plan, 2200, |sim| {
            for node in names(&[0, 1, 2, 3]) {
                sim.push(Record::Validators {
                    node,
                    sent: Ms(sim.at),
                    height: 1,
                    powers: powers.clone(),
                });
            }
        });
        if holds {
            assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
        } else {
            assert_only_finding(&report, "expect/validators", Class::ExpectationFailed, Some(0));
        }
    }
}

#[test]
fn a_validator_that_does_not_run_halts_the_chain() {
    let mut plan = plan(5);
    plan.network.nodes[4].power = 0;
    plan.network.nodes[4].start = Start::Manual;
    let grow = plan.step(
        Some("grow"),
        Action::Membership(Membership {
            id: "grow".to_owned(),
            by: ChangeMethod::Request,
            changes: vec![PowerChange {
                validator: "validator-4".to_owned(),
                power: 30,
            }],
            through: names(&[0]),
            within: Ms::secs(10),
        }),
    );
    let halt = plan.with_expect(Condition::Halt { of: "grow".to_owned() }, None, Window::For(Ms(2000)));
    for halts in [true, false] {
        let mut sim = Sim::up(&plan);
        sim.began(grow);
        assert_eq!(sim.judge.power_applied_at("validator-4", 30), None);
        for node in names(&[0, 1, 2, 3]) {
            let powers = names(&[0, 1, 2, 3, 4]).into_iter().zip([10, 10, 10, 10, 30]).collect();
            sim.push(Record::Validators {
                node,
                sent: Ms(sim.at),
                height: 4,
                powers,
            });
        }
        assert_eq!(sim.judge.power_applied_at("validator-4", 30), Some(4));
        sim.push(Record::Membership {
            id: "grow".to_owned(),
            node: "validator-4".to_owned(),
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
    };
    let mut plan = plan(4);
    let stop = plan.with_fault(
        "v2",
        Disruption::Halt(proposal),
        &[0, 1, 2, 3],
        FaultDuration::UntilHealed,
    );
    let halt = plan.with_expect(Condition::Halt { of: "v2".to_owned() }, None, Window::For(Ms(2000)));
    for remains_halted in [true, false] {
        let mut sim = Sim::up(&plan);
        sim.began(stop);
        sim.push(Record::Proposal {
            id: "v2".to_owned(),
            plan: "v2".to_owned(),
            height: 12,
            state: ProposalState::Passed,
        });
        while sim.tip < 12 {
            sim.run(BLOCK);
        }
        assert_eq!(
            sim.judge.check_plan_halt("validator-0", 12),
            HaltStatus::Waiting,
            "the node may still advance"
        );
        assert!(
            matches!(sim.judge.check_plan_halt("validator-0", 11), HaltStatus::Deviated(observed) if observed.contains("continued to height 12"))
        );
        sim.live = false;
        // Longer than `max_stall`.
        sim.run(5000);
        assert_eq!(sim.judge.check_plan_halt("validator-0", 12), HaltStatus::Halted);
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
    assert!(
        matches!(sim.judge.check_plan_halt("validator-1", 12), HaltStatus::Deviated(observed) if observed.contains("code 13"))
    );
}

#[test]
fn a_log_line_counts_from_the_last_action_step() {
    let line = |sim: &mut Sim| log_line(sim, 1, "upgrade", "an upgrade is needed");
    let condition = || Condition::Log {
        contains: "upgrade".to_owned(),
    };
    let mut plan = plan(4);
    let wait = plan.step(None, Action::Wait(Ms(200)));
    let log = plan.with_expect(condition(), None, Window::Within(Ms(2000)));
    for (before, after, met) in [(false, true, true), (true, false, false)] {
        let mut sim = Sim::up(&plan);
        if before {
            line(&mut sim);
        }
        sim.run(200);
        sim.began(wait);
        if after {
            line(&mut sim);
        }
        sim.run(200);
        sim.ended(wait);
        let outcome = sim.expect(log, 2200);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), met, "{outcome:?}");
        if !met {
            assert_only_finding(&sim.tear_down(), "expect/log", Class::ExpectationFailed, Some(0));
        }
    }
    let never = plan_expecting(condition(), None, Window::Never);
    let mut sim = Sim::up(&never);
    sim.began(0);
    sim.ended(0);
    sim.run(1000);
    line(&mut sim);
    sim.run(1000);
    assert_only_finding(&sim.finish(), "expect/log", Class::ExpectationFailed, Some(1));
    // A forbidden line also counts if it appeared before the last action step.
    let mut plan = super::plan(4);
    let wait = plan.step(None, Action::Wait(Ms(200)));
    let never = plan.with_expect(condition(), None, Window::Never);
    let mut sim = Sim::up(&plan);
    line(&mut sim);
    sim.run(200);
    for step in [wait, never] {
        sim.began(step);
        sim.run(200);
        sim.ended(step);
    }
    assert_only_finding(&sim.finish(), "expect/log", Class::ExpectationFailed, Some(1));
}

#[test]
fn a_transaction_is_committed_once_and_everywhere() {
    let commit = |sim: &mut Sim, i: usize, height, code| {
        sim.push(Record::Tx {
            id: "t".to_owned(),
            event: TxEvent::Committed {
                node: format!("validator-{i}"),
                height,
                code,
            },
        });
    };
    let plan = plan_expecting(Condition::Tx { of: "t".to_owned() }, None, Window::Within(Ms(1000)));
    let (outcome, report) = run_expectation(&plan, 1000, |sim| (0..4).for_each(|i| commit(sim, i, 3, 0)));
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
    assert_passed(&report);
    let (_, report) = run_expectation(&plan, 1200, |sim| (0..3).for_each(|i| commit(sim, i, 3, 0)));
    assert_only_finding(&report, "expect/tx", Class::ExpectationFailed, Some(3));
    // A rejection, a different height or an error code fails at once.
    let (outcome, _) = run_expectation(&plan, 200, |sim| commit(sim, 1, 3, 2));
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    let (outcome, _) = run_expectation(&plan, 200, |sim| (0..4).for_each(|i| commit(sim, i, 3 + i as u64, 0)));
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    let (outcome, report) = run_expectation(&plan, 200, |sim| {
        sim.push(Record::Tx {
            id: "t".to_owned(),
            event: TxEvent::Refused {
                node: "validator-0".to_owned(),
                reason: "code 2".to_owned(),
            },
        });
    });
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    assert!(report.findings[0].observed.contains("code 2"));
}

#[test]
fn balances_add_up_on_every_node() {
    let balances = |sim: &mut Sim, i: usize, balances| {
        sim.push(Record::Balances {
            step: 0,
            node: format!("validator-{i}"),
            height: 2,
            result: balances,
        });
    };
    let known = |sum: &str, supply: &str| BalancesResult::Known {
        sum: sum.to_owned(),
        supply: supply.to_owned(),
    };
    let plan = plan_expecting(Condition::Balances, None, Window::Within(Ms(1000)));
    let (outcome, report) = run_expectation(&plan, 500, |sim| {
        (0..4).for_each(|i| balances(sim, i, known("70", "70")))
    });
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
    assert_passed(&report);
    // The sum exceeds the supply, or one node reports a different sum and supply. Both fail at once.
    for (sum, supply) in [("71", "70"), ("71", "71")] {
        let (outcome, report) = run_expectation(&plan, 200, |sim| {
            (0..3).for_each(|i| balances(sim, i, known("70", "70")));
            balances(sim, 3, known(sum, supply));
        });
        assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
        let finding = assert_only_finding(&report, "expect/balances", Class::ExpectationFailed, Some(3));
        assert!(
            finding.observed.contains("validator-3: 71 at height 2"),
            "{}",
            finding.observed
        );
    }
    // With one against one, the other nodes decide which is right.
    let (outcome, _) = run_expectation(&plan, 500, |sim| {
        balances(sim, 0, known("70", "70"));
        balances(sim, 1, known("71", "71"));
    });
    assert!(matches!(outcome, StepOutcome::Pending(_)), "{outcome:?}");
    // A missing report is not a failure of the node.
    let (outcome, report) = run_expectation(&plan, 1200, |sim| {
        (0..3).for_each(|i| balances(sim, i, known("70", "70")));
        let why = "it has no block 2".to_owned();
        balances(sim, 3, BalancesResult::Unknown { reason: why });
    });
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
    let finding = assert_only_finding(&report, "evidence/not-evaluated", Class::Inconclusive, None);
    assert!(finding.observed.contains("it has no block 2"), "{}", finding.observed);
}

/// With a delay on all links, as between regions, every node is still checked and must recover from other faults.
#[test]
fn nodes_that_are_only_slowed_are_checked() {
    let mut plan = plan(4);
    let slow = plan.with_delay("world", 50);
    let tx = plan.with_expect(Condition::Tx { of: "t".to_owned() }, None, Window::Within(Ms(1000)));
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::For(Ms(1000)));
    let recovery = plan.with_expect(
        Condition::Recovery { of: "k".to_owned() },
        None,
        Window::Within(Ms(4000)),
    );
    for committed in [4, 3] {
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        for i in 0..committed {
            sim.push(Record::Tx {
                id: "t".to_owned(),
                event: TxEvent::Committed {
                    node: format!("validator-{i}"),
                    height: 3,
                    code: 0,
                },
            });
        }
        let outcome = sim.expect(tx, 1200);
        if committed < 4 {
            assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
            assert_only_finding(&sim.tear_down(), "expect/tx", Class::ExpectationFailed, Some(3));
            continue;
        }
        assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
        sim.kill(kill, 3);
        sim.run(1000);
        sim.restart("k", 3);
        let outcome = sim.expect(recovery, 2000);
        assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
        sim.revert("world");
        assert_passed(&sim.finish());
    }
}

#[test]
fn nodes_under_a_declared_fault_are_left_out_by_default() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let lag = plan.with_expect(Condition::Lag(at_most(2)), None, Window::For(Ms(3000)));
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    let outcome = sim.expect(lag, 4200);
    assert!(matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(report.faults[0].revert_verified_ms, None);
}

/// Returns a plan that kills node 0 for a second and immediately expects recovery within two.
fn kill_and_recover_plan() -> (Plan, usize, usize) {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms(1000)));
    let recovery = plan.with_expect(
        Condition::Recovery { of: "k".to_owned() },
        None,
        Window::Within(Ms(2000)),
    );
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
        assert!(matches!(outcome, StepOutcome::Pending(_)), "{outcome:?}");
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
    assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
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
    let recovery = plan.with_expect(
        Condition::Recovery { of: "k".to_owned() },
        None,
        Window::Within(Ms(2000)),
    );
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    sim.began(recovery);
    sim.began(heal);
    sim.run(3000);
    let outcome = sim.judge.step_outcome(recovery);
    assert!(matches!(outcome, StepOutcome::Pending(_)), "{outcome:?}");
    // The step has finished without reverting the fault.
    sim.ended(heal);
    let outcome = sim.judge.step_outcome(recovery);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
}

#[test]
fn a_load_of_which_nothing_was_accepted_is_a_failure() {
    let mut plan = plan(4);
    let load = plan.with_load(20.0, &[0], 3000);
    for (accepted, fails) in [(0, true), (1, false), (61, false)] {
        let mut sim = Sim::up(&plan);
        sim.began(load);
        for (sent, accepted) in [(20, 0), (61, accepted)] {
            sim.run(1000);
            sim.push(Record::Load {
                id: "l".to_owned(),
                sent,
                accepted,
                refused: sent - accepted,
            });
        }
        sim.ended(load);
        let report = sim.finish();
        let observed = format!("sent 61, accepted {accepted}, rejected {}", 61 - accepted);
        assert_eq!(report.steps[load].observed, observed);
        if fails {
            let finding = assert_only_finding(&report, "expect/load", Class::ExpectationFailed, None);
            assert_eq!((finding.step, &finding.observed), (Some(load), &observed));
            assert_eq!(report.steps[load].state, verdict::StepEnd::Failed);
        } else {
            assert_passed(&report);
        }
    }
}

#[test]
fn a_load_reports_commit_latencies() {
    let mut plan = plan(4);
    let load = plan.with_load(100.0, &[0], 1000);
    let mut sim = Sim::up(&plan);
    sim.began(load);
    sim.run(1000);
    sim.push(Record::Load {
        id: "l".to_owned(),
        sent: 100,
        accepted: 100,
        refused: 0,
    });
    sim.ended(load);
    // The last commits are observed after the load has ended.
    for after in (1..=100).rev() {
        let (id, after) = ("l".to_owned(), Ms(after * 10));
        sim.push(Record::Followed { id: id.clone() });
        sim.push(Record::Committed { id, after });
    }
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(
        report.steps[load].observed,
        "sent 100, accepted 100, rejected 0; 100 of 100 tracked were committed after 500ms (median), 950ms (p95), \
         990ms (p99)"
    );
}

#[test]
fn a_load_of_which_nothing_was_committed_is_a_failure() {
    let mut plan = plan(4);
    let load = plan.with_load(20.0, &[0], 1000);
    let id = || "l".to_owned();
    for committed in [false, true] {
        let mut sim = Sim::up(&plan);
        sim.began(load);
        sim.run(1000);
        (0..3).for_each(|_| sim.push(Record::Followed { id: id() }));
        sim.push(Record::Load {
            id: id(),
            sent: 20,
            accepted: 20,
            refused: 0,
        });
        sim.ended(load);
        if committed {
            sim.push(Record::Committed { id: id(), after: Ms(5) });
        }
        let report = sim.finish();
        if committed {
            assert_passed(&report);
            assert!(report.steps[load].observed.contains("1 of 3 tracked"));
            continue;
        }
        let finding = assert_only_finding(&report, "expect/load", Class::ExpectationFailed, None);
        assert_eq!(finding.expected, "some of the load's transactions are committed");
        assert_eq!(
            finding.observed,
            "sent 20, accepted 20, rejected 0; 0 of 3 tracked were committed"
        );
        assert_eq!(finding.step, Some(load));
        assert_eq!(report.steps[load].state, verdict::StepEnd::Failed);
    }
}

#[test]
fn a_commit_reported_before_a_restart_does_not_count() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
    let step = plan.with_expect(Condition::Tx { of: "t".to_owned() }, None, Window::Within(Ms(1000)));
    let tx = |event| Record::Tx {
        id: "t".to_owned(),
        event,
    };
    let commit = |i: usize| {
        tx(TxEvent::Committed {
            node: format!("validator-{i}"),
            height: 1,
            code: 0,
        })
    };
    for again in [false, true] {
        let mut sim = Sim::up(&plan);
        let (node, hash) = ("validator-0".to_owned(), "AB".to_owned());
        sim.push(tx(TxEvent::Accepted { node, hash }));
        (0..4).for_each(|i| sim.push(commit(i)));
        sim.kill(kill, 1);
        sim.restart("k", 1);
        sim.run(1000);
        assert_eq!(sim.judge.stale_tx("t", "validator-0"), None);
        assert_eq!(sim.judge.stale_tx("t", "validator-1").as_deref(), Some("AB"));
        if again {
            sim.push(commit(1));
        }
        sim.expect(step, 1200);
        let report = sim.finish();
        if again {
            assert_passed(&report);
            continue;
        }
        let observed = &assert_only_finding(&report, "expect/tx", Class::ExpectationFailed, Some(1)).observed;
        assert!(observed.contains("validator-0: height 1"), "{observed}");
        assert!(
            observed.contains("validator-1: not reported since its last start"),
            "{observed}"
        );
    }
}

#[test]
fn a_load_that_was_not_sent_is_no_evidence() {
    for (sent, killed, short) in [(99, false, true), (101, false, false), (99, true, false)] {
        let mut plan = plan(4);
        let kill = killed.then(|| plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed));
        let load = plan.with_load(100.0, &[0, 1], 2000);
        let mut sim = Sim::up(&plan);
        if let Some(kill) = kill {
            sim.kill(kill, 0);
        }
        sim.began(load);
        sim.run(2000);
        sim.push(Record::Load {
            id: "l".to_owned(),
            sent,
            accepted: sent,
            refused: 0,
        });
        sim.ended(load);
        if killed {
            sim.restart("k", 0);
            sim.run(3000);
        }
        let report = sim.finish();
        if short {
            let finding = assert_only_finding(&report, "evidence/load-short", Class::Inconclusive, None);
            assert_eq!(finding.step, Some(load));
            assert_eq!(
                finding.expected,
                "about 200 transactions are sent: 100 per second for 2s"
            );
        } else {
            assert!(
                report
                    .findings
                    .iter()
                    .all(|finding| finding.code != "evidence/load-short"),
                "{:?}",
                report.findings
            );
        }
    }
}

/// Runs one expectation. Requests to `nodes` fail with `cause` from a second before its deadline. `live` sets whether
/// the chain grows.
fn run_with_rpc_failures(plan: &Plan, nodes: &[usize], cause: RpcFailure, live: bool) -> (StepOutcome, Report) {
    let mut sim = Sim::up(plan);
    sim.began(0);
    sim.live = live;
    sim.run(2000);
    for i in nodes {
        sim.mode[*i] = Mode::Unreachable(cause);
    }
    sim.run(2000);
    let outcome = sim.judge.step_outcome(0);
    (outcome, sim.tear_down())
}

#[test]
fn a_lost_port_forward_is_not_a_chain_failure() {
    let progress = plan_expecting(Condition::Progress { blocks: 500 }, None, Window::Within(Ms(3000)));
    let height =
        |nodes: Option<&[usize]>| plan_expecting(Condition::Height(at_least(500)), nodes, Window::Within(Ms(3000)));
    for (plan, silent, node) in [
        (&progress, vec![0, 1, 2, 3], 0),
        (&progress, vec![2, 3], 2),
        (&height(None), vec![0, 1, 2, 3], 0),
        (&height(Some(&[2])), vec![2], 2),
    ] {
        let (outcome, report) = run_with_rpc_failures(plan, &silent, RpcFailure::PortForward, true);
        assert!(matches!(outcome, StepOutcome::Inconclusive(_)), "{outcome:?}");
        assert_only_finding(&report, "infra/port-forward", Class::Infrastructure, Some(node));
        let (outcome, report) = run_with_rpc_failures(plan, &silent, RpcFailure::Refused, true);
        assert!(!matches!(outcome, StepOutcome::Met(_)), "{outcome:?}");
        assert!(
            report
                .findings
                .iter()
                .all(|finding| finding.code != "infra/port-forward"),
            "{report:?}"
        );
    }
}

#[test]
fn a_lost_port_forward_hides_no_failure_on_other_nodes() {
    let progress = plan_expecting(Condition::Progress { blocks: 3 }, None, Window::Within(Ms(3000)));
    let (outcome, report) = run_with_rpc_failures(&progress, &[3], RpcFailure::PortForward, false);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    assert_finding(&report, "expect/progress", Class::LivenessFailed, None);
    let height = plan_expecting(
        Condition::Height(at_least(500)),
        Some(&[1, 2]),
        Window::Within(Ms(3000)),
    );
    let (outcome, report) = run_with_rpc_failures(&height, &[2], RpcFailure::PortForward, true);
    assert!(matches!(outcome, StepOutcome::Failed(_)), "{outcome:?}");
    assert_finding(&report, "expect/height", Class::ExpectationFailed, Some(1));
}

#[test]
fn an_unobservable_recovery_does_not_fail() {
    for (cause, code, class) in [
        (RpcFailure::PortForward, "infra/port-forward", Class::Infrastructure),
        (RpcFailure::Refused, "expect/recovery", Class::LivenessFailed),
    ] {
        let mut plan = plan(4);
        let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::For(Ms(2000)));
        let recovery = plan.with_expect(
            Condition::Recovery { of: "k".to_owned() },
            None,
            Window::Within(Ms(2000)),
        );
        let mut sim = Sim::up(&plan);
        sim.kill(kill, 0);
        sim.run(2000);
        sim.restart("k", 0);
        sim.mode[0] = Mode::Unreachable(cause);
        let outcome = sim.expect(recovery, 2600);
        assert_eq!(
            matches!(outcome, StepOutcome::Inconclusive(_)),
            cause == RpcFailure::PortForward,
            "{outcome:?}"
        );
        assert_finding(&sim.tear_down(), code, class, Some(0));
    }
}

/// A peer count from before the step may be stale, so the next report counts.
#[test]
fn a_stale_peer_count_is_not_evidence() {
    for (now, holds) in [(3, true), (1, false)] {
        let plan = plan_expecting(Condition::Peers(at_least(3)), Some(&[0]), Window::Within(Ms(3000)));
        let mut sim = Sim::up(&plan);
        let tell = |sim: &mut Sim, count| {
            sim.push(Record::Peers {
                node: "validator-0".to_owned(),
                sent: Ms(sim.at),
                count,
                names: Vec::new(),
            });
        };
        tell(&mut sim, 3);
        sim.run(1000);
        sim.began(0);
        sim.run(200);
        assert!(matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_)));
        tell(&mut sim, now);
        sim.run(3000);
        let outcome = sim.judge.step_outcome(0);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), holds, "{outcome:?}");
    }
}

#[test]
fn a_state_synced_node_need_not_have_earlier_transactions() {
    // Data is lost either under a fault that wipes its target, or under one that does not, in which case older data was
    // restored.
    for (sync, start, lost, requested) in [
        (SyncMode::State, Start::Manual, None, false),
        (SyncMode::State, Start::Auto, None, true),
        (SyncMode::State, Start::Auto, Some((true, 4)), false),
        (SyncMode::State, Start::Auto, Some((true, 3)), true),
        (SyncMode::State, Start::Auto, Some((false, 4)), true),
        (SyncMode::Blocks, Start::Manual, None, true),
        (SyncMode::Blocks, Start::Auto, Some((true, 4)), true),
    ] {
        let mut plan = plan(5);
        let late = &mut plan.network.nodes[4];
        (late.sync, late.start, late.power) = (sync, start, 0);
        let kill = lost.map(|(wipe, target)| {
            let kill = plan.with_fault("kill", sample::KILL, &[target], FaultDuration::UntilHealed);
            if let Action::Fault(fault) = &mut plan.steps[kill].action {
                fault.wipe = wipe;
            }
            kill
        });
        let step = plan.with_expect(Condition::Tx { of: "t".to_owned() }, None, Window::Within(Ms(1000)));
        let mut sim = Sim::up(&plan);
        let (node, hash) = ("validator-0".to_owned(), "AB".to_owned());
        let (height, code) = (1, 0);
        let commits = (names(&[0, 1, 2, 3]).into_iter()).map(|node| TxEvent::Committed { node, height, code });
        for event in [TxEvent::Accepted { node, hash }].into_iter().chain(commits) {
            let id = "t".to_owned();
            sim.push(Record::Tx { id, event });
        }
        if let Some(kill) = kill {
            sim.inject(kill);
            sim.node(4, NodeEvent::Wiped);
            sim.revert("kill");
        }
        sim.started(4, 1);
        sim.mode[4] = Mode::Follows;
        sim.run(1000);
        sim.expect(step, 1200);
        let report = sim.finish();
        if requested {
            assert_only_finding(&report, "expect/tx", Class::ExpectationFailed, Some(4));
        } else {
            assert_passed(&report);
        }
    }
}
