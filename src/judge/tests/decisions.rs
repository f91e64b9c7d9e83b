//! When and how an expectation is decided, and which node the finding names.

use trialnet_model::plan::membership::{ChangeMethod, Membership, PowerChange};
use trialnet_model::record::{BalancesResult, TxEvent};

use super::*;

/// Returns the name of the outcome's variant.
fn outcome_name(outcome: &StepOutcome) -> &'static str {
    match outcome {
        StepOutcome::Pending(_) => "pending",
        StepOutcome::Met(_) => "met",
        StepOutcome::Failed(_) => "failed",
        StepOutcome::Inconclusive(_) => "inconclusive",
    }
}

/// Advances to the judge's next deadline without any other record.
fn tick(sim: &mut Sim) {
    sim.at = sim.judge.next_due().expect("a deadline is pending").0;
    sim.push(Record::Tick);
}

/// Returns a plan with this expectation and a long `max_stall`.
fn plan_expecting(condition: Condition, nodes: Option<&[usize]>, window: Window) -> Plan {
    let mut plan = plan(4);
    plan.invariants.max_stall = Ms::secs(10);
    plan.with_expect(condition, nodes, window);
    plan
}

fn commit(sim: &mut Sim, i: usize, height: u64) {
    let node = format!("validator-{i}");
    let (id, code) = ("t".to_owned(), 0);
    let event = TxEvent::Committed {
        node: node.into(),
        height,
        code,
    };
    sim.push(Record::Tx { id: id.into(), event });
}

fn powers(sim: &mut Sim, i: usize, powers: &[u64]) {
    sim.push(Record::Validators {
        node: format!("validator-{i}").into(),
        sent: Ms(sim.at),
        height: 1,
        powers: names(&[0, 1, 2, 3])
            .into_iter()
            .map(String::from)
            .zip(powers.iter().copied())
            .collect(),
    });
}

#[test]
fn a_bare_majority_confirms_a_jailing() {
    let mut plan = plan(5);
    plan.network.jails = true;
    let mut sim = Sim::up(&plan);
    for node in 0..3 {
        assert!(sim.findings.is_empty());
        powers(&mut sim, node, &[10; 4]);
    }
    assert_eq!(summarize(&sim.findings), ["Infrastructure infra/jailed of 4"]);
}

#[test]
fn expectations_are_decided_on_time_without_records() {
    let height = || Condition::Height(at_least(10));
    let halt = || Condition::Halt { of: "f".into() };
    let recovery = || Condition::Recovery { of: "f".into() };
    let all: &[usize] = &[0, 1, 2, 3];
    for (condition, window, faulted, reverted, after, outcome) in [
        (height(), Window::Within(Ms(2000)), &[][..], false, 2001, "inconclusive"),
        (height(), Window::Now, &[], false, 5001, "inconclusive"),
        // The judge waits this much longer for a final sample.
        (height(), Window::For(Ms(2000)), &[], false, 5001, "inconclusive"),
        // One block may have been in flight.
        (halt(), Window::For(Ms(2000)), &[0, 1], false, 5201, "inconclusive"),
        (halt(), Window::For(Ms(2000)), all, false, 2201, "met"),
        (recovery(), Window::Within(Ms(2000)), &[0], true, 2001, "inconclusive"),
    ] {
        let mut plan = plan_expecting(condition, None, window);
        let fault = plan.with_fault("f", sample::KILL, faulted, FaultDuration::UntilHealed);
        let mut sim = Sim::up(&plan);
        if !faulted.is_empty() {
            sim.inject(fault);
        }
        if reverted {
            sim.revert("f");
        }
        sim.began(0);
        let began = sim.at;
        while outcome_name(&sim.judge.step_outcome(0)) == "pending" {
            tick(&mut sim);
        }
        let observed = (sim.at - began, outcome_name(&sim.judge.step_outcome(0)));
        assert_eq!(observed, (after, outcome), "{:?}", plan.steps[0]);
    }
}

/// A revert during settling restarts the timeout.
#[test]
fn the_settle_timeout_expires_without_records() {
    for faulted in [false, true] {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 10);
        let mut sim = Sim::up(&plan);
        if faulted {
            sim.inject(slow);
        }
        sim.push(Record::Phase(Phase::Settling));
        if faulted {
            sim.at += 3000;
            sim.revert("slow");
        }
        let from = sim.at;
        while !sim.judge.is_settle_over() {
            tick(&mut sim);
        }
        assert_eq!(sim.at - from, 5001, "{faulted}");
    }
}

#[test]
fn the_recovery_timeout_expires_without_records() {
    let mut plan = plan(4);
    plan.invariants.disabled.insert(Invariant::MaxStall);
    let kill = plan.with_fault("k", sample::KILL, &[0], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.inject(kill);
    sim.revert("k");
    let from = sim.at;
    let mut due = Vec::new();
    while sim.judge.next_due().is_some() {
        tick(&mut sim);
        due.push(sim.at - from);
    }
    assert_eq!(due, [1, 5001]);
    assert_eq!(sim.judge.view().height("validator-1"), Some(2));
    assert_eq!(sim.judge.view().height("unknown"), None);
}

#[test]
fn a_response_is_dated_by_its_request() {
    for (sent, outcome) in [(1000, "met"), (1001, "failed")] {
        let mut sim = Sim::up(&plan_expecting(
            Condition::Height(at_least(10)),
            Some(&[0]),
            Window::Within(Ms(1000)),
        ));
        sim.began(0);
        let began = sim.at;
        sim.at += 1100;
        sim.sample_at(0, 10, began + sent);
        assert_eq!(outcome_name(&sim.judge.step_outcome(0)), outcome);
    }
}

type Events<'a> = &'a dyn Fn(&mut Sim);

/// The plan, the events after the step starts, the milliseconds to run afterwards, the expected outcome and the
/// expected findings.
type Case<'a> = (Plan, Events<'a>, u64, &'static str, &'a [&'a str]);

#[track_caller]
fn check_cases(cases: &[Case]) {
    for (at, (plan, events, time, outcome, found)) in cases.iter().enumerate() {
        let mut sim = Sim::up(plan);
        sim.began(0);
        events(&mut sim);
        sim.run(*time);
        let observed = (outcome_name(&sim.judge.step_outcome(0)), summarize(&sim.findings));
        assert_eq!(
            observed,
            (*outcome, found.iter().map(|&found| found.to_owned()).collect()),
            "case {at}"
        );
    }
}

#[test]
fn an_expectation_waits_for_missing_observations() {
    let within = |time| Window::Within(Ms(time));
    let validators = |count| Condition::Validators {
        count: Some(Bounds::exactly(count)),
        powers: BTreeMap::new(),
    };
    let log = Condition::Log(LogPattern::Contains("upgrade".to_owned()));
    let unseen = |sim: &mut Sim, i: usize| {
        sim.mode[i] = Mode::Unpolled;
        sim.run(3400);
        sim.mode[i] = Mode::Follows;
    };
    let restarts = || Condition::Restarts(at_most(0));
    let height = || Condition::Height(at_least(1));
    check_cases(&[
        // A set without voting power is ignored, and invalidates the node's earlier report.
        (
            plan_expecting(validators(4), Some(&[0]), within(2000)),
            &|sim| {
                powers(sim, 0, &[10, 10, 10, 10]);
                powers(sim, 0, &[0, 0, 0, 0]);
            },
            2200,
            "inconclusive",
            &["Inconclusive evidence/not-evaluated of 0 in step 0"],
        ),
        // A node without voting power is not a validator.
        (
            plan_expecting(validators(3), Some(&[0]), within(2000)),
            &|sim| powers(sim, 0, &[10, 10, 10, 0]),
            1600,
            "met",
            &[],
        ),
        // A line that has already appeared decides the expectation at once.
        (
            plan_expecting(log, Some(&[1]), within(1000)),
            &|sim| log_line(sim, 1, "upgrade", "an upgrade is needed"),
            0,
            "met",
            &[],
        ),
        // A process may have restarted while it was not observed.
        (
            plan_expecting(restarts(), Some(&[2]), Window::For(Ms(8000))),
            &|sim| unseen(sim, 2),
            5000,
            "inconclusive",
            &["Inconclusive evidence/not-evaluated of 2 in step 0"],
        ),
        // A network-wide condition must be observed on all nodes that must respond.
        (
            plan_expecting(height(), None, Window::For(Ms(2000))),
            &|sim| sim.mode[2] = Mode::Unpolled,
            2400,
            "pending",
            &[],
        ),
        (
            plan_expecting(height(), None, Window::For(Ms(2000))),
            &|sim| sim.mode[2] = Mode::Unpolled,
            5400,
            "inconclusive",
            &["Inconclusive evidence/not-evaluated of 2 in step 0"],
        ),
    ]);

    // Earlier gaps and nodes that are down do not count.
    let mut sim = Sim::up(&plan_expecting(restarts(), Some(&[2]), Window::For(Ms(2000))));
    unseen(&mut sim, 2);
    sim.run(200);
    assert_eq!(outcome_name(&sim.expect(0, 2400)), "met");
    let mut plan = plan_expecting(height(), None, Window::For(Ms(2000)));
    let kill = plan.with_fault("k", sample::KILL, &[3], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 3);
    assert_eq!(outcome_name(&sim.expect(0, 2400)), "met");
}

#[test]
fn a_log_line_counts_across_an_earlier_expectation() {
    let mut plan = plan(4);
    let wait = plan.step(None, Action::Wait(Ms(200)));
    let height = plan.with_expect(Condition::Height(at_least(1)), None, Window::Now);
    let contains = "upgrade".to_owned();
    let log = plan.with_expect(
        Condition::Log(LogPattern::Contains(contains)),
        Some(&[1]),
        Window::Within(Ms(1000)),
    );
    let mut sim = Sim::up(&plan);
    sim.began(wait);
    log_line(&mut sim, 1, "upgrade", "an upgrade is needed");
    sim.run(200);
    sim.ended(wait);
    assert_eq!(outcome_name(&sim.expect(height, 200)), "met");
    assert_eq!(outcome_name(&sim.expect(log, 200)), "met");
}

#[test]
fn the_finding_names_the_failing_node() {
    let report_balances = |sim: &mut Sim, sums: &[u64]| {
        for (i, sum) in sums.iter().enumerate() {
            let sum = sum.to_string();
            sim.push(Record::Balances {
                step: 0,
                node: format!("validator-{i}").into(),
                height: 2,
                result: BalancesResult::Known {
                    supply: sum.clone(),
                    sum,
                },
            });
        }
    };
    let balances = || plan_expecting(Condition::Balances, None, Window::Within(Ms(1000)));
    let tx = || plan_expecting(Condition::Tx { of: "t".into() }, None, Window::Within(Ms(1000)));
    let mut five = plan(5);
    five.with_expect(Condition::Balances, None, Window::Within(Ms(1000)));
    // Slow links between two nodes, or between all.
    let slowed = |condition: Condition, window: Window, all: bool| {
        let mut plan = plan_expecting(condition, None, window);
        plan.with_delay("slow", 50);
        if let Action::Fault(fault) = &mut plan.steps[1].action
            && !all
        {
            fault.targets = Targets::Nodes(names(&[2, 3]));
        }
        plan
    };
    let lag = || (sample::series_in(BuiltinSeries::Lag, at_most(2)), Window::For(Ms(2000)));
    let falls_behind = |sim: &mut Sim| {
        sim.inject(1);
        sim.mode[3] = Mode::Stalled;
    };
    check_cases(&[
        // Two of four nodes are not a majority, and a tie does not show whose sum is wrong.
        (
            balances(),
            &|sim| report_balances(sim, &[70, 70, 71]),
            0,
            "pending",
            &[],
        ),
        (
            balances(),
            &|sim| report_balances(sim, &[70, 70, 71, 71]),
            0,
            "failed",
            &["ExpectationFailed expect/balances at 2 in step 0"],
        ),
        // Three of five are a majority, whatever the fifth reports.
        (
            five,
            &|sim| report_balances(sim, &[70, 70, 70, 71]),
            0,
            "failed",
            &["ExpectationFailed expect/balances of 3 at 2 in step 0"],
        ),
        // A rejected transaction will not be committed on any node.
        (
            tx(),
            &|sim| {
                let (node, why) = ("validator-0".to_owned(), "code 2".to_owned());
                let event = TxEvent::Refused {
                    node: node.into(),
                    reason: why,
                };
                sim.push(Record::Tx { id: "t".into(), event });
            },
            0,
            "failed",
            &["ExpectationFailed expect/tx of 0 at 2 in step 0"],
        ),
        // A slowed node must still have the transaction. Its lag is checked only if all nodes are slowed.
        (
            slowed(Condition::Tx { of: "t".into() }, Window::Within(Ms(1000)), false),
            &|sim| {
                sim.inject(1);
                (0..3).for_each(|i| commit(sim, i, 2));
            },
            1200,
            "failed",
            &["ExpectationFailed expect/tx of 3 at 7 in step 0"],
        ),
        (slowed(lag().0, lag().1, false), &falls_behind, 2400, "met", &[]),
        (
            slowed(lag().0, lag().1, true),
            &falls_behind,
            2400,
            "failed",
            &["ExpectationFailed expect/lag of 3 at 2 in step 0"],
        ),
    ]);
}

/// The fault ends too early to observe a halt. Growth under it is still one violation, attributed to this step
/// regardless of the node's other findings.
#[test]
fn growth_is_detected_under_a_short_fault() {
    let mut plan = plan(4);
    let halt = plan.with_expect(Condition::Halt { of: "p".into() }, None, Window::For(Ms(4000)));
    let pause = plan.with_fault("p", sample::PAUSE, &[2, 3], FaultDuration::For(Ms(3000)));
    let mut sim = Sim::up(&plan);
    sim.at += 1;
    sim.sample(0, 1);
    sim.inject(pause);
    sim.mode[2] = Mode::Unreachable(RpcFailure::Timeout);
    sim.mode[3] = Mode::Unreachable(RpcFailure::Timeout);
    assert_eq!(outcome_name(&sim.expect(halt, 1000)), "failed");
    let found = [
        "SafetyViolated safety/height-regression of 0 at 1",
        "SafetyViolated safety/grew-without-quorum of 0 at 5 in step 0",
    ];
    assert_eq!(summarize(&sim.findings), found);
    let report = sim.tear_down();
    assert_eq!(summarize(&report.findings), found);
    let observed = &report.findings[1].observed;
    assert!(observed.ends_with("; repeated 5 times, last at height 7"), "{observed}");
}

/// A `start` step does not end faults on other nodes.
#[test]
fn growth_is_detected_after_another_node_starts() {
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    let kill = plan.with_fault("k", sample::KILL, &[0, 1, 2], FaultDuration::UntilHealed);
    let start = plan.step(None, Action::Start { nodes: names(&[4]) });
    let mut sim = Sim::up(&plan);
    sim.inject(kill);
    (0..3).for_each(|i| sim.mode[i] = Mode::Unreachable(RpcFailure::Refused));
    sim.began(start);
    sim.run(1000);
    assert_eq!(
        summarize(&sim.findings),
        ["SafetyViolated safety/grew-without-quorum of 3 at 5"]
    );
}

#[test]
fn each_step_that_fails_is_one_finding() {
    let mut plan = plan_expecting(Condition::Height(at_least(10)), Some(&[1]), Window::Within(Ms(1000)));
    plan.step(None, Action::Wait(Ms(1)));
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.began(0);
    sim.run(1200);
    sim.began(1);
    // The first failure duplicates an existing finding.
    for (step, code) in [(0, "expect/height"), (0, "run/timeout"), (1, "run/timeout")] {
        sim.push(Record::Step {
            step,
            state: StepState::Failed {
                code: parse_code(code),
                class: Class::ExpectationFailed,
                expected: "an end".to_owned(),
                observed: "none".to_owned(),
                timeout: Some(Ms::secs(2)),
            },
        });
    }
    assert_eq!(
        summarize(&sim.findings),
        [
            "ExpectationFailed expect/height of 1 at 2 in step 0",
            "ExpectationFailed run/timeout in step 0",
            "ExpectationFailed run/timeout in step 1",
        ]
    );
}

#[test]
fn a_load_that_sends_too_little_is_reported() {
    let mut plan = plan(4);
    let step = plan.with_load(100.0, &[0], 2000);
    let died = |sim: &mut Sim| {
        sim.push(infra_record("infra/supervisor-exited", None, "it was killed"));
    };
    let removed = |sim: &mut Sim| sim.push(Record::Phase(Phase::TearingDown));
    let healthy = |_: &mut Sim| {};
    let cases: [(u64, u64, Events, &[&str]); 7] = [
        (0, 0, &healthy, &["Inconclusive evidence/load-short in step 0"]),
        (99, 99, &healthy, &["Inconclusive evidence/load-short in step 0"]),
        (100, 1, &healthy, &[]),
        (1, 0, &healthy, &["ExpectationFailed expect/load in step 0"]),
        // The receiving nodes are gone.
        (99, 0, &died, &["Infrastructure infra/supervisor-exited"]),
        (99, 99, &died, &["Infrastructure infra/supervisor-exited"]),
        (99, 0, &removed, &[]),
    ];
    for (sent, accepted, events, found) in cases {
        let mut sim = Sim::up(&plan);
        sim.began(step);
        sim.run(1000);
        sim.push(Record::Load {
            id: "l".into(),
            counts: trialnet_model::record::load::LoadCounts {
                sent,
                accepted,
                refused: sent - accepted,
                ..Default::default()
            },
        });
        events(&mut sim);
        sim.ended(step);
        assert_eq!(summarize(&sim.findings), found, "{sent} sent, {accepted} accepted");
    }
}

/// A load without a duration lasts until all other steps and faults end, here one or two seconds. Then it waits for
/// responses.
#[test]
fn an_open_ended_load_ends_with_the_other_steps() {
    for (faulted, sent, short) in [
        (false, 50, false),
        (false, 49, true),
        (true, 100, false),
        (true, 99, true),
    ] {
        let mut plan = plan(4);
        let wait = plan.step(None, Action::Wait(Ms(1000)));
        let slow = plan.with_delay("slow", 10);
        let step = plan.with_load(100.0, &[0], 2000);
        if let Action::Load(load) = &mut plan.steps[step].action {
            load.duration = None;
        }
        let mut sim = Sim::up(&plan);
        sim.began(step);
        if faulted {
            sim.inject(slow);
        }
        sim.began(wait);
        sim.run(1000);
        sim.ended(wait);
        sim.run(1000);
        if faulted {
            sim.revert("slow");
        }
        sim.run(2000);
        sim.push(Record::Load {
            id: "l".into(),
            counts: trialnet_model::record::load::LoadCounts {
                sent,
                accepted: sent,
                refused: 0,
                ..Default::default()
            },
        });
        sim.ended(step);
        let found: &[&str] = if short { &["evidence/load-short"] } else { &[] };
        assert_eq!(sim.codes(), found, "{faulted} {sent}");
    }
}

/// A wiped node cannot have a transaction until it reaches that height again.
#[test]
fn a_transaction_is_lost_only_if_the_node_has_its_height() {
    for (wiped, height, lost) in [(false, 2, true), (true, 3, false), (true, 4, true)] {
        let mut sim = Sim::up(&plan(4));
        commit(&mut sim, 1, 4);
        if wiped {
            sim.node(1, NodeEvent::Wiped);
        }
        sim.at += 1;
        sim.sample(1, height);
        let node = "validator-1".to_owned();
        sim.push(Record::Tx {
            id: "t".into(),
            event: TxEvent::Lost { node: node.into() },
        });
        let found: &[&str] = if lost {
            &["SafetyViolated safety/tx-lost of 1 at 4"]
        } else {
            &[]
        };
        assert_eq!(summarize(&sim.findings), found, "{wiped} {height}");
    }
}

#[test]
fn no_deadline_is_pending_during_the_teardown() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.push(Record::Phase(Phase::Settling));
    sim.mode[3] = Mode::Stalled;
    sim.run(1000);
    sim.push(Record::Phase(Phase::TearingDown));
    sim.run(8000);
    sim.push(Record::End);
    assert_eq!(summarize(&sim.findings), ["Inconclusive evidence/not-evaluated"]);
}

/// A finding quotes a fatal log line, but not a line that an expectation searches for.
#[test]
fn a_finding_quotes_the_fatal_log_line() {
    let contains = "upgrade".to_owned();
    let mut sim = Sim::up(&plan_expecting(
        Condition::Log(LogPattern::Contains(contains)),
        None,
        Window::Never,
    ));
    log_line(&mut sim, 1, "panic", "it is broken");
    log_line(&mut sim, 1, "upgrade", "an upgrade is needed");
    sim.exited(1, false);
    assert_eq!(summarize(&sim.findings), ["LivenessFailed liveness/exit of 1 at 2"]);
    assert_eq!(sim.findings[0].observed, "node exited with code 13; log: it is broken");
}

#[test]
fn a_stall_quotes_a_recent_fatal_log_line_of_any_node() {
    for (age, is_quoted) in [(0, true), (20_000, false)] {
        let mut sim = Sim::up(&plan_without_restarts_check());
        log_line(&mut sim, 1, "panic", "it is broken");
        sim.run(age);
        sim.live = false;
        sim.run(10_000);
        assert_eq!(sim.findings[0].code, "liveness/stall");
        assert_eq!(
            sim.findings[0].observed.ends_with("; log: validator-1: it is broken"),
            is_quoted
        );
    }
}

/// Jailing invalidates the quorum analysis. It is reported if most nodes show it and no step removes that validator's
/// power.
#[test]
fn an_undeclared_jailing_is_reported() {
    for (jails, reporters, declared, found) in [
        (true, 3, None, true),
        (true, 2, None, false),
        (true, 3, Some((3, 0)), false),
        (true, 3, Some((3, 5)), true),
        (true, 3, Some((1, 0)), true),
        (false, 3, None, false),
    ] {
        let mut plan = plan(4);
        plan.network.jails = jails;
        // This node never had voting power.
        plan.network.nodes[2].power = 0;
        if let Some((node, power)) = declared {
            let validator = format!("validator-{node}");
            plan.step(
                Some("jailed"),
                Action::Membership(Membership {
                    id: "jailed".into(),
                    by: ChangeMethod::Jail,
                    changes: vec![PowerChange {
                        validator: validator.into(),
                        power,
                    }],
                    through: Vec::new(),
                    within: Ms::secs(10),
                }),
            );
        }
        let mut sim = Sim::up(&plan);
        for node in 0..reporters {
            powers(&mut sim, node, &[10, 10, 0, 0]);
        }
        assert_eq!(
            sim.codes().contains(&"infra/jailed"),
            found,
            "{jails} {reporters} {declared:?}"
        );
    }
}
