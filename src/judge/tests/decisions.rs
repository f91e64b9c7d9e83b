//! When an expectation is decided, by what, and who is blamed.

use trialnet_model::membership::{By, Membership, PowerChange};
use trialnet_model::record::{BalancesTold, TxEvent};

use super::*;

/// The answer without its words.
fn word(answer: &Answer) -> &'static str {
    match answer {
        Answer::Pending(_) => "pending",
        Answer::Met(_) => "met",
        Answer::Failed(_) => "failed",
        Answer::Inconclusive(_) => "inconclusive",
    }
}

/// Lets time pass in which nothing comes in, to the next moment at which the judge wants to be asked.
fn tick(sim: &mut Sim) {
    sim.at = sim.judge.next_due().expect("something is awaited").0;
    sim.push(Record::Tick);
}

/// A plan with this expectation, in a network that may stand still for long.
fn asked(what: What, nodes: Option<&[usize]>, window: Window) -> Plan {
    let mut plan = plan(4);
    plan.invariants.max_stall = Ms::secs(10);
    plan.with_expect(what, nodes, window);
    plan
}

fn commit(sim: &mut Sim, i: usize, height: u64) {
    let node = format!("validator-{i}");
    let (id, code) = ("t".to_owned(), 0);
    let event = TxEvent::Committed { node, height, code };
    sim.push(Record::Tx { id, event });
}

fn powers(sim: &mut Sim, i: usize, powers: &[u64]) {
    sim.push(Record::Validators {
        node: format!("validator-{i}"),
        sent: Ms(sim.at),
        height: 1,
        powers: names(&[0, 1, 2, 3]).into_iter().zip(powers.iter().copied()).collect(),
    });
}

#[test]
fn without_any_record_all_is_decided_in_time() {
    let height = || What::Height(at_least(10));
    let halt = || What::Halt { of: "f".to_owned() };
    let recovery = || What::Recovery { of: "f".to_owned() };
    let all: &[usize] = &[0, 1, 2, 3];
    for (what, window, struck, reverted, after, answer) in [
        (height(), Window::Within(Ms(2000)), &[][..], false, 2001, "inconclusive"),
        (height(), Window::Now, &[], false, 5001, "inconclusive"),
        // So much longer a last word is waited for.
        (height(), Window::For(Ms(2000)), &[], false, 5001, "inconclusive"),
        // One block may have been under way.
        (halt(), Window::For(Ms(2000)), &[0, 1], false, 5201, "inconclusive"),
        (halt(), Window::For(Ms(2000)), all, false, 2201, "met"),
        (recovery(), Window::Within(Ms(2000)), &[0], true, 2001, "inconclusive"),
    ] {
        let mut plan = asked(what, None, window);
        let fault = plan.with_fault("f", FaultKind::Kill, struck, Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        if !struck.is_empty() {
            sim.inject(fault);
        }
        if reverted {
            sim.revert("f");
        }
        sim.began(0);
        let began = sim.at;
        while word(&sim.judge.answer(0)) == "pending" {
            tick(&mut sim);
        }
        let seen = (sim.at - began, word(&sim.judge.answer(0)));
        assert_eq!(seen, (after, answer), "{:?}", plan.steps[0]);
    }
}

/// It has as long after a fault that was taken back meanwhile.
#[test]
fn the_recovery_after_the_last_step_ends_without_any_record() {
    for struck in [false, true] {
        let mut plan = plan(4);
        let slow = plan.with_delay("slow", 10);
        let mut sim = Sim::up(&plan);
        if struck {
            sim.inject(slow);
        }
        sim.push(Record::Phase(Phase::Settling));
        if struck {
            sim.at += 3000;
            sim.revert("slow");
        }
        let from = sim.at;
        while !sim.judge.is_settle_over() {
            tick(&mut sim);
        }
        assert_eq!(sim.at - from, 5001, "{struck}");
    }
}

#[test]
fn patience_with_the_targets_of_a_fault_ends_without_any_record() {
    let mut plan = plan(4);
    plan.invariants.off.insert(Invariant::MaxStall);
    let kill = plan.with_fault("k", FaultKind::Kill, &[0], Lasts::UntilHealed);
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
    assert_eq!(sim.judge.height("validator-1"), Some(2));
    assert_eq!(sim.judge.height("nobody"), None);
}

#[test]
fn an_answer_counts_from_the_moment_at_which_it_was_asked_for() {
    for (sent, answer) in [(1000, "met"), (1001, "failed")] {
        let mut sim = Sim::up(&asked(What::Height(at_least(10)), Some(&[0]), Window::Within(Ms(1000))));
        sim.began(0);
        let began = sim.at;
        sim.at += 1100;
        sim.sample_at(0, 10, began + sent);
        assert_eq!(word(&sim.judge.answer(0)), answer);
    }
}

type Happens<'a> = &'a dyn Fn(&mut Sim);

/// What happens once the step has begun, for how long it is watched after that, the answer and all that was found.
type Case<'a> = (Plan, Happens<'a>, u64, &'static str, &'a [&'a str]);

#[track_caller]
fn decided(cases: &[Case]) {
    for (at, (plan, happens, time, answer, found)) in cases.iter().enumerate() {
        let mut sim = Sim::up(plan);
        sim.began(0);
        happens(&mut sim);
        sim.run(*time);
        let seen = (word(&sim.judge.answer(0)), told(&sim.found));
        assert_eq!(
            seen,
            (*answer, found.iter().map(|&found| found.to_owned()).collect()),
            "case {at}"
        );
    }
}

#[test]
fn what_is_not_told_is_awaited() {
    let within = |time| Window::Within(Ms(time));
    let validators = |count| What::Validators {
        count: Some(count),
        powers: BTreeMap::new(),
    };
    let log = What::Log {
        contains: "upgrade".to_owned(),
    };
    let unseen = |sim: &mut Sim, i: usize| {
        sim.mode[i] = Mode::Unseen;
        sim.run(3400);
        sim.mode[i] = Mode::Follows;
    };
    let restarts = || What::Restarts(at_most(0));
    let height = || What::Height(at_least(1));
    decided(&[
        // A set in which nobody has any power is not what a node says of its validators, and takes back what it said.
        (
            asked(validators(4), Some(&[0]), within(2000)),
            &|sim| {
                powers(sim, 0, &[10, 10, 10, 10]);
                powers(sim, 0, &[0, 0, 0, 0]);
            },
            2200,
            "failed",
            &["ExpectationFailed expect/validators of 0 at 13 in step 0"],
        ),
        // Whoever has no power is no validator.
        (
            asked(validators(3), Some(&[0]), within(2000)),
            &|sim| powers(sim, 0, &[10, 10, 10, 0]),
            1600,
            "met",
            &[],
        ),
        // A line that is there need not be awaited.
        (
            asked(log, None, within(1000)),
            &|sim| log_line(sim, 1, "upgrade", "an upgrade is needed"),
            0,
            "met",
            &[],
        ),
        // A process may have been started anew while nobody looked.
        (
            asked(restarts(), Some(&[2]), Window::For(Ms(8000))),
            &|sim| unseen(sim, 2),
            5000,
            "inconclusive",
            &["Inconclusive evidence/not-evaluated in step 0"],
        ),
        // What is said of the network has to be seen on all nodes that have to answer.
        (
            asked(height(), None, Window::For(Ms(2000))),
            &|sim| sim.mode[2] = Mode::Unseen,
            2400,
            "pending",
            &[],
        ),
        (
            asked(height(), None, Window::For(Ms(2000))),
            &|sim| sim.mode[2] = Mode::Unseen,
            5400,
            "inconclusive",
            &["Inconclusive evidence/not-evaluated in step 0"],
        ),
    ]);

    // Nor what was before, nor whoever is down.
    let mut sim = Sim::up(&asked(restarts(), Some(&[2]), Window::For(Ms(2000))));
    unseen(&mut sim, 2);
    sim.run(200);
    assert_eq!(word(&sim.expect(0, 2400)), "met");
    let mut plan = asked(height(), None, Window::For(Ms(2000)));
    let kill = plan.with_fault("k", FaultKind::Kill, &[3], Lasts::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.kill(kill, 3);
    assert_eq!(word(&sim.expect(0, 2400)), "met");
}

#[test]
fn a_log_line_counts_although_something_was_expected_since() {
    let mut plan = plan(4);
    let wait = plan.step(None, Action::Wait(Ms(200)));
    let height = plan.with_expect(What::Height(at_least(1)), None, Window::Now);
    let contains = "upgrade".to_owned();
    let log = plan.with_expect(What::Log { contains }, None, Window::Within(Ms(1000)));
    let mut sim = Sim::up(&plan);
    sim.began(wait);
    log_line(&mut sim, 1, "upgrade", "an upgrade is needed");
    sim.run(200);
    sim.ended(wait);
    assert_eq!(word(&sim.expect(height, 200)), "met");
    assert_eq!(word(&sim.expect(log, 200)), "met");
}

#[test]
fn whoever_is_wrong_is_blamed() {
    let says = |sim: &mut Sim, sums: &[u64]| {
        for (i, sum) in sums.iter().enumerate() {
            let sum = sum.to_string();
            sim.push(Record::Balances {
                step: 0,
                node: format!("validator-{i}"),
                height: 2,
                told: BalancesTold::Known {
                    supply: sum.clone(),
                    sum,
                },
            });
        }
    };
    let balances = || asked(What::Balances, None, Window::Within(Ms(1000)));
    let tx = || asked(What::Tx { of: "t".to_owned() }, None, Window::Within(Ms(1000)));
    let mut five = plan(5);
    five.with_expect(What::Balances, None, Window::Within(Ms(1000)));
    // Slow links between two nodes, or between all.
    let slowed = |what: What, window: Window, all: bool| {
        let mut plan = asked(what, None, window);
        plan.with_delay("slow", 50);
        if let Action::Fault(fault) = &mut plan.steps[1].action
            && !all
        {
            fault.targets = Targets::Nodes(names(&[2, 3]));
        }
        plan
    };
    let lag = || (What::Lag(at_most(2)), Window::For(Ms(2000)));
    let falls_behind = |sim: &mut Sim| {
        sim.inject(1);
        sim.mode[3] = Mode::Stays;
    };
    decided(&[
        // Two against one of four are not most, and two against two leave it open whose sum is wrong.
        (balances(), &|sim| says(sim, &[70, 70, 71]), 0, "pending", &[]),
        (
            balances(),
            &|sim| says(sim, &[70, 70, 71, 71]),
            0,
            "failed",
            &["ExpectationFailed expect/balances at 2 in step 0"],
        ),
        // Three of five are most, whatever the fifth says.
        (
            five,
            &|sim| says(sim, &[70, 70, 70, 71]),
            0,
            "failed",
            &["ExpectationFailed expect/balances of 3 at 2 in step 0"],
        ),
        // What was refused will be on no node.
        (
            tx(),
            &|sim| {
                let (node, why) = ("validator-0".to_owned(), "code 2".to_owned());
                let event = TxEvent::Refused { node, why };
                sim.push(Record::Tx {
                    id: "t".to_owned(),
                    event,
                });
            },
            0,
            "failed",
            &["ExpectationFailed expect/tx of 0 at 2 in step 0"],
        ),
        // A slow node has to have what all have; how far behind it is, is asked only where all are slow.
        (
            slowed(What::Tx { of: "t".to_owned() }, Window::Within(Ms(1000)), false),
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

/// A fault that ends too early for a halt to be seen: what grows under it is a violation all the same, counted once, and told of this step, whatever else is
/// known of the node.
#[test]
fn growth_is_found_although_the_fault_is_too_short() {
    let mut plan = plan(4);
    let halt = plan.with_expect(What::Halt { of: "p".to_owned() }, None, Window::For(Ms(4000)));
    let pause = plan.with_fault("p", FaultKind::Pause, &[2, 3], Lasts::For(Ms(3000)));
    let mut sim = Sim::up(&plan);
    sim.at += 1;
    sim.sample(0, 1);
    sim.inject(pause);
    sim.mode[2] = Mode::Mute(Silence::Timeout);
    sim.mode[3] = Mode::Mute(Silence::Timeout);
    assert_eq!(word(&sim.expect(halt, 1000)), "failed");
    let found = [
        "SafetyViolated safety/height-back of 0 at 1",
        "SafetyViolated safety/grew-without-quorum of 0 at 5 in step 0",
    ];
    assert_eq!(told(&sim.found), found);
    let report = sim.tear_down();
    assert_eq!(told(&report.findings), found);
    let seen = &report.findings[1].seen;
    assert!(seen.ends_with("; and 5 times more, last at height 7"), "{seen}");
}

/// A step that starts a node ends no fault on others.
#[test]
fn growth_is_found_although_another_node_was_started() {
    let mut plan = plan(5);
    plan.network.nodes[4].start = Start::Manual;
    let kill = plan.with_fault("k", FaultKind::Kill, &[0, 1, 2], Lasts::UntilHealed);
    let start = plan.step(None, Action::Start { nodes: names(&[4]) });
    let mut sim = Sim::up(&plan);
    sim.inject(kill);
    (0..3).for_each(|i| sim.mode[i] = Mode::Mute(Silence::Refused));
    sim.began(start);
    sim.run(1000);
    assert_eq!(
        told(&sim.found),
        ["SafetyViolated safety/grew-without-quorum of 3 at 5"]
    );
}

#[test]
fn each_step_that_fails_is_one_finding() {
    let mut plan = asked(What::Height(at_least(10)), Some(&[1]), Window::Within(Ms(1000)));
    plan.step(None, Action::Wait(Ms(1)));
    let mut sim = Sim::up(&plan);
    sim.live = false;
    sim.began(0);
    sim.run(1200);
    sim.began(1);
    // The first says what is known already.
    for (step, code) in [(0, "expect/height"), (0, "run/limit"), (1, "run/limit")] {
        sim.push(Record::Step {
            step,
            state: StepState::Failed {
                code: code.to_owned(),
                class: Class::ExpectationFailed,
                expected: "an end".to_owned(),
                seen: "none".to_owned(),
            },
        });
    }
    assert_eq!(
        told(&sim.found),
        [
            "ExpectationFailed expect/height of 1 at 2 in step 0",
            "ExpectationFailed run/limit in step 0",
            "ExpectationFailed run/limit in step 1",
        ]
    );
}

#[test]
fn a_load_that_sent_nothing_or_too_little_is_no_load() {
    let mut plan = plan(4);
    let step = plan.with_load(100.0, &[0], 2000);
    let died = |sim: &mut Sim| {
        sim.push(Record::Trouble {
            code: "infra/guard-died".to_owned(),
            node: None,
            expected: "a guard".to_owned(),
            seen: "it was killed".to_owned(),
        });
    };
    let removed = |sim: &mut Sim| sim.push(Record::Phase(Phase::TearingDown));
    let goes_on = |_: &mut Sim| {};
    let cases: [(u64, u64, Happens, &[&str]); 7] = [
        (0, 0, &goes_on, &["Inconclusive evidence/load-short in step 0"]),
        (99, 99, &goes_on, &["Inconclusive evidence/load-short in step 0"]),
        (100, 1, &goes_on, &[]),
        (1, 0, &goes_on, &["ExpectationFailed expect/load in step 0"]),
        // Whatever it was sent to is gone.
        (99, 0, &died, &["Infrastructure infra/guard-died"]),
        (99, 99, &died, &["Infrastructure infra/guard-died"]),
        (99, 0, &removed, &[]),
    ];
    for (sent, accepted, happens, found) in cases {
        let mut sim = Sim::up(&plan);
        sim.began(step);
        sim.run(1000);
        sim.push(Record::Load {
            id: "l".to_owned(),
            sent,
            accepted,
            refused: sent - accepted,
        });
        happens(&mut sim);
        sim.ended(step);
        assert_eq!(told(&sim.found), found, "{sent} sent, {accepted} accepted");
    }
}

/// The load of the whole run lasts until the other steps and all faults are over, here for one second or two. Then it waits for answers.
#[test]
fn a_load_of_the_whole_run_ends_with_what_is_done_meanwhile() {
    for (struck, sent, short) in [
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
            load.lasts = None;
        }
        let mut sim = Sim::up(&plan);
        sim.began(step);
        if struck {
            sim.inject(slow);
        }
        sim.began(wait);
        sim.run(1000);
        sim.ended(wait);
        sim.run(1000);
        if struck {
            sim.revert("slow");
        }
        sim.run(2000);
        sim.push(Record::Load {
            id: "l".to_owned(),
            sent,
            accepted: sent,
            refused: 0,
        });
        sim.ended(step);
        let found: &[&str] = if short { &["evidence/load-short"] } else { &[] };
        assert_eq!(sim.codes(), found, "{struck} {sent}");
    }
}

/// A node whose data was removed has to be back at the height of a transaction before it can know it.
#[test]
fn a_transaction_is_lost_where_its_height_is_not() {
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
            id: "t".to_owned(),
            event: TxEvent::Lost { node },
        });
        let found: &[&str] = if lost {
            &["SafetyViolated safety/tx-lost of 1 at 4"]
        } else {
            &[]
        };
        assert_eq!(told(&sim.found), found, "{wiped} {height}");
    }
}

#[test]
fn nothing_falls_due_while_the_network_is_removed() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.push(Record::Phase(Phase::Settling));
    sim.mode[3] = Mode::Stays;
    sim.run(1000);
    sim.push(Record::Phase(Phase::TearingDown));
    sim.run(8000);
    sim.push(Record::End);
    assert_eq!(told(&sim.found), ["Inconclusive evidence/not-evaluated"]);
}

/// A line by which a program says that it is broken is a part of what was seen; one that the file looks for is an expectation's matter.
#[test]
fn a_finding_says_what_the_node_complained_of() {
    let contains = "upgrade".to_owned();
    let mut sim = Sim::up(&asked(What::Log { contains }, None, Window::Never));
    log_line(&mut sim, 1, "panic", "it is broken");
    log_line(&mut sim, 1, "upgrade", "an upgrade is needed");
    sim.exited(1, false);
    assert_eq!(told(&sim.found), ["LivenessFailed liveness/exit of 1 at 2"]);
    assert_eq!(
        sim.found[0].seen,
        "node exited with code 13; its log says: it is broken"
    );
}

/// Where a chain jails, the sums that were made beforehand hold no more: most nodes have to say so, and no step that takes this validator's power.
#[test]
fn a_jailing_that_no_step_says_is_told() {
    for (jails, speakers, said, found) in [
        (true, 3, None, true),
        (true, 2, None, false),
        (true, 3, Some((3, 0)), false),
        (true, 3, Some((3, 5)), true),
        (true, 3, Some((1, 0)), true),
        (false, 3, None, false),
    ] {
        let mut plan = plan(4);
        plan.network.jails = jails;
        // It never had any.
        plan.network.nodes[2].power = 0;
        if let Some((node, power)) = said {
            let validator = format!("validator-{node}");
            plan.step(
                Some("jailed"),
                Action::Membership(Membership {
                    id: "jailed".to_owned(),
                    by: By::Jail,
                    changes: vec![PowerChange { validator, power }],
                    through: Vec::new(),
                    within: Ms::secs(10),
                }),
            );
        }
        let mut sim = Sim::up(&plan);
        for node in 0..speakers {
            powers(&mut sim, node, &[10, 10, 0, 0]);
        }
        assert_eq!(
            sim.codes().contains(&"infra/jailed"),
            found,
            "{jails} {speakers} {said:?}"
        );
    }
}
