//! Passing and failing cases for each kind of `expect` step.

mod commands;
mod descriptions;
mod halts_and_recoveries;
mod lifecycle;
mod subjects;
mod transaction_reports;
mod transactions;

use std::assert_matches;

use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::plan::upgrade::Proposal;
use trialnet_model::record::{BalancesResult, MembershipState, ProposalState, TxEvent};

use super::*;

fn plan_expecting(condition: Condition, nodes: Option<&[usize]>, window: Window) -> Plan {
    let mut plan = plan(4);
    plan.with_expect(condition, nodes, window);
    plan
}

const WITHIN_A_SECOND: Window = Window::Within(Ms(1000));

/// Returns a network whose first step has just begun.
fn begin_step(plan: &Plan) -> Sim {
    let mut sim = Sim::up(plan);
    sim.began(0);
    sim
}

/// Returns the kind and the text of the first step's outcome.
fn first_outcome(sim: &Sim) -> (&'static str, String) {
    match sim.judge.step_outcome(0) {
        StepOutcome::Pending(text) => ("pending", text),
        StepOutcome::Met(text) => ("met", text),
        StepOutcome::Failed(text) => ("failed", text),
        StepOutcome::Inconclusive(text) => ("inconclusive", text),
    }
}

fn logs(text: &str) -> Condition {
    Condition::Log(LogPattern::Contains(text.to_owned()))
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
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_passed(&report);
    let (outcome, report) = run_expectation(&plan, 2200, |sim| sim.live = false);
    assert_matches!(outcome, StepOutcome::Failed(_));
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
    assert_matches!(outcome, StepOutcome::Met(_));
}

#[test]
fn now_is_the_first_complete_observation() {
    let plan = plan_expecting(Condition::Height(at_most(3)), Some(&[0, 1]), Window::Now);
    let mut sim = Sim::up(&plan);
    sim.began(0);
    assert_matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_));
    sim.run(200);
    assert_matches!(
        sim.judge.step_outcome(0),
        StepOutcome::Met(_),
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
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_passed(&report);
    let (outcome, _) = run_expectation(&plan, 1000, |sim| sim.run(3400));
    assert_matches!(outcome, StepOutcome::Failed(_));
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
    assert_matches!(
        sim.judge.step_outcome(0),
        StepOutcome::Inconclusive(_),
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
            plan.with_expect(
                sample::series_in(BuiltinSeries::Lag, at_most(60)),
                None,
                Window::For(Ms(10_000)),
            )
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
        assert_matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_));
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
    assert_matches!(outcome, StepOutcome::Met(_));
    assert_passed(&report);
    let (outcome, report) = run_expectation(&plan, 2200, |sim| sim.live = false);
    assert_matches!(outcome, StepOutcome::Failed(_));
    assert_only_finding(&report, "expect/progress", Class::LivenessFailed, None);
}

#[test]
fn progress_without_observation_is_not_evaluated() {
    let plan = plan_expecting(Condition::Progress { blocks: 5 }, None, Window::Within(Ms(2000)));
    let (outcome, report) = run_expectation(&plan, 2200, |sim| sim.mode = vec![Mode::Unpolled; 4]);
    assert_matches!(outcome, StepOutcome::Inconclusive(_));
    assert!(summarize(&report.findings).contains(&"Inconclusive evidence/not-evaluated in step 0".to_owned()));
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
    assert_matches!(sim.judge.step_outcome(0), StepOutcome::Inconclusive(_));
    assert_finding(&sim.tear_down(), "evidence/starved", Class::Inconclusive, None);
}

#[test]
fn lag_peers_version_and_restarts() {
    let cases: [(Condition, Condition, &str); 4] = [
        (
            sample::series_in(BuiltinSeries::Lag, at_most(2)),
            sample::series_in(BuiltinSeries::Lag, at_least(2)),
            "expect/lag",
        ),
        (
            sample::series_in(BuiltinSeries::Peers, at_least(3)),
            sample::series_in(BuiltinSeries::Peers, at_least(4)),
            "expect/peers",
        ),
        (sample::version_is("named"), sample::version_is("2"), "expect/version"),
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
                    assert_matches!(outcome, StepOutcome::Met(_), "{condition:?} {window:?}: {outcome:?}");
                    assert_passed(&report);
                } else {
                    assert_matches!(outcome, StepOutcome::Failed(_), "{condition:?} {window:?}: {outcome:?}");
                    assert_only_finding(&report, code, Class::ExpectationFailed, Some(0));
                }
            }
        }
    }
}

#[test]
fn validators_as_the_nodes_report_them() {
    let powers: BTreeMap<String, u64> = names(&[0, 1, 2, 3]).into_iter().map(|name| (name.into(), 10)).collect();
    let right = Condition::Validators {
        count: Some(Bounds::exactly(4)),
        powers: [("validator-1".into(), 10)].into(),
    };
    let wrong = Condition::Validators {
        count: None,
        powers: [("validator-1".into(), 11)].into(),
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
            assert_matches!(outcome, StepOutcome::Met(_));
        } else {
            assert_only_finding(&report, "expect/validators", Class::ExpectationFailed, Some(0));
        }
    }
}

#[test]
fn a_log_line_counts_from_the_last_action_step() {
    let line = |sim: &mut Sim| log_line(sim, 1, "upgrade", "an upgrade is needed");
    let condition = || Condition::Log(LogPattern::Contains("upgrade".to_owned()));
    let mut plan = plan(4);
    let wait = plan.step(None, Action::Wait(Ms(200)));
    let log = plan.with_expect(condition(), Some(&[1]), Window::Within(Ms(2000)));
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
            assert_only_finding(&sim.tear_down(), "expect/log", Class::ExpectationFailed, Some(1));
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

/// With a delay on all links, as between regions, every node is still checked and must recover from other faults.
#[test]
fn nodes_that_are_only_slowed_are_checked() {
    let mut plan = plan(4);
    let slow = plan.with_delay("world", 50);
    let tx = plan.with_expect(Condition::Tx { of: "t".into() }, None, Window::Within(Ms(1000)));
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::For(Ms(1000)));
    let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(4000)));
    for committed in [4, 3] {
        let mut sim = Sim::up(&plan);
        sim.inject(slow);
        for i in 0..committed {
            sim.push(Record::Tx {
                id: "t".into(),
                event: TxEvent::Committed {
                    node: format!("validator-{i}").into(),
                    height: 3,
                    code: 0,
                },
            });
        }
        let outcome = sim.expect(tx, 1200);
        if committed < 4 {
            assert_matches!(outcome, StepOutcome::Failed(_));
            assert_only_finding(&sim.tear_down(), "expect/tx", Class::ExpectationFailed, Some(3));
            continue;
        }
        assert_matches!(outcome, StepOutcome::Met(_));
        sim.kill(kill, 3);
        sim.run(1000);
        sim.restart("k", 3);
        let outcome = sim.expect(recovery, 2000);
        assert_matches!(outcome, StepOutcome::Met(_));
        sim.revert("world");
        assert_passed(&sim.finish());
    }
}

#[test]
fn nodes_under_a_declared_fault_are_left_out_by_default() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let lag = plan.with_expect(
        sample::series_in(BuiltinSeries::Lag, at_most(2)),
        None,
        Window::For(Ms(3000)),
    );
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 0);
    let outcome = sim.expect(lag, 4200);
    assert_matches!(outcome, StepOutcome::Met(_));
    let report = sim.finish();
    assert_passed(&report);
    assert_eq!(report.faults[0].revert_verified_ms, None);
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
        assert_matches!(outcome, StepOutcome::Inconclusive(_));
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
    assert_matches!(outcome, StepOutcome::Failed(_));
    assert_finding(&report, "expect/progress", Class::LivenessFailed, None);
    let height = plan_expecting(
        Condition::Height(at_least(500)),
        Some(&[1, 2]),
        Window::Within(Ms(3000)),
    );
    let (outcome, report) = run_with_rpc_failures(&height, &[2], RpcFailure::PortForward, true);
    assert_matches!(outcome, StepOutcome::Failed(_));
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
        let recovery = plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(2000)));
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
        let plan = plan_expecting(
            sample::series_in(BuiltinSeries::Peers, at_least(3)),
            Some(&[0]),
            Window::Within(Ms(3000)),
        );
        let mut sim = Sim::up(&plan);
        let tell = |sim: &mut Sim, count| {
            sim.push(Record::Peers {
                node: "validator-0".into(),
                sent: Ms(sim.at),
                count,
                names: Vec::new(),
            });
        };
        tell(&mut sim, 3);
        sim.run(1000);
        sim.began(0);
        sim.run(200);
        assert_matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_));
        tell(&mut sim, now);
        sim.run(3000);
        let outcome = sim.judge.step_outcome(0);
        assert_eq!(matches!(outcome, StepOutcome::Met(_)), holds, "{outcome:?}");
    }
}
