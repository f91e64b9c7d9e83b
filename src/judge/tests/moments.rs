//! When what is missing is found, and what is nobody's fault.

use trialnet_model::Stress;

use super::rehearsal::rehearsed;
use super::*;

impl Sim {
    /// Nothing is recorded any more but that time passes, until something is found: the moment.
    fn wait(&mut self) -> i64 {
        let known = self.found.len();
        for _ in 0..100 {
            self.at = self.judge.next_due().expect("something is due").0;
            self.push(Record::Tick);
            if self.found.len() > known {
                return i64::try_from(self.at).unwrap() - 400;
            }
        }
        panic!("nothing is found: {:?}", self.found)
    }

    fn trouble(&mut self, code: &str, node: Option<usize>) {
        self.push(Record::Trouble {
            code: code.to_owned(),
            node: node.map(|i| format!("validator-{i}")),
            expected: "it goes on".to_owned(),
            seen: "it did not".to_owned(),
        });
    }

    pub(super) fn header(&mut self, i: usize, height: u64, hash: &str, parent: &str) {
        let header = Header {
            height,
            hash: hash.to_owned(),
            parent: parent.to_owned(),
            time: "t".to_owned(),
        };
        self.push(Record::Headers {
            node: format!("validator-{i}"),
            sent: Ms(self.at),
            headers: vec![header],
        });
    }
}

/// What falls due without another record is found one millisecond after its limit, 1000 ms after *ready*.
#[test]
fn what_is_due_is_found_then() {
    type Happens = fn(&mut Sim);
    let cases: [(Happens, i64, &str, Option<usize>); 6] = [
        (
            |sim| {
                sim.exited(0, false);
                sim.exited(1, false);
            },
            3000,
            "liveness/stall",
            None,
        ),
        (
            |sim| sim.push(Record::Phase(Phase::Settling)),
            5000,
            "liveness/not-recovered",
            Some(0),
        ),
        (
            |sim| {
                sim.strike("chaos-1", 1);
                sim.revert("chaos-1");
            },
            3000,
            "liveness/not-recovered",
            Some(1),
        ),
        // Two say one thing and a third another; the fourth has its time to speak.
        (
            |sim| {
                sim.header(0, 50, "ONE", "");
                sim.header(1, 50, "OTHER", "");
                sim.header(2, 50, "ONE", "");
            },
            2000,
            "safety/fork",
            Some(1),
        ),
        // Nobody knows which of two is wrong.
        (
            |sim| {
                sim.header(0, 50, "ONE", "");
                sim.header(1, 50, "OTHER", "");
            },
            20_000,
            "safety/fork",
            Some(1),
        ),
        // A block on another than the one below, of which nobody else has spoken.
        (
            |sim| {
                sim.header(1, 50, "ONE", "");
                sim.header(1, 51, "TWO", "ELSE");
            },
            2000,
            "safety/parent-link",
            Some(1),
        ),
    ];
    for (happens, limit, code, node) in cases {
        let mut plan = rehearsed(&[1]);
        // What else falls due meanwhile is found by itself.
        plan.invariants.max_stall = if code.starts_with("safety/") {
            Ms::secs(60)
        } else {
            Ms::secs(3)
        };
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        happens(&mut sim);
        sim.found.clear();
        assert_eq!(sim.wait(), 1000 + limit + 1, "{code}");
        assert_eq!(sim.found[0].code, code);
        assert_eq!(sim.found[0].node, node.map(|i| format!("validator-{i}")));
    }
}

/// A second node that gives the height below shows that the link is broken, and not that height.
#[test]
fn a_broken_link_is_told_once_two_have_spoken() {
    let mut sim = Sim::up(&plan(4));
    sim.header(1, 50, "ONE", "");
    sim.header(1, 51, "TWO", "ELSE");
    assert_eq!(sim.codes(), [""; 0]);
    sim.header(0, 50, "ONE", "");
    assert_eq!(sim.codes(), ["safety/parent-link"]);
}

/// So many of four nodes are not looked at any more. That the chain stands still is only known as long as the others could have stopped it.
#[test]
fn a_stall_is_seen_on_nodes_without_which_nothing_is_decided() {
    for (unseen, stalls) in [(1, true), (2, true), (3, false)] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        sim.live = false;
        sim.mode[..unseen].fill(Mode::Unseen);
        sim.run(4400);
        let stall = ("liveness/stall", None, Some(7), 1000);
        assert_eq!(sim.told(), if stalls { vec![stall] } else { vec![] }, "{unseen}");
    }
}

/// What a node or the chain does wrong is found, unless nobody asked for it, or what held the nodes is gone.
#[test]
fn what_is_switched_off_or_lost_its_ground_is_not_found() {
    type Happens = fn(&mut Sim);
    let cases: [(Happens, &str, Option<Invariant>); 5] = [
        (|sim| sim.live = false, "liveness/stall", Some(Invariant::MaxStall)),
        (|sim| sim.mode[1] = Mode::Stays, "liveness/lag", Some(Invariant::MaxLag)),
        (|sim| sim.exited(1, false), "liveness/exit", Some(Invariant::Restarts)),
        (|sim| sim.started(1, 2), "liveness/restart", Some(Invariant::Restarts)),
        (|sim| sim.mode[1] = Mode::Mute(Silence::Timeout), "liveness/hang", None),
    ];
    for (happens, code, invariant) in cases {
        let played = |off: bool, gone: bool| {
            let mut plan = plan(4);
            plan.invariants.off.extend(invariant.filter(|_| off));
            let mut sim = Sim::up(&plan);
            sim.run(1000);
            if gone {
                sim.trouble("infra/guard-died", None);
            }
            happens(&mut sim);
            sim.run(4400);
            sim.codes().join(", ")
        };
        assert_eq!(played(false, false), code);
        assert_eq!(played(false, true), "infra/guard-died", "{code}");
        if invariant.is_some() {
            assert_eq!(played(true, false), "", "{code}");
        }
    }
}

/// Something outside the chain failed on a node: whatever else it does not do is explained by that, and nobody waits for it at the end.
#[test]
fn a_node_in_trouble_is_not_judged() {
    for mode in [Mode::Stays, Mode::Mute(Silence::Timeout)] {
        for troubled in [1, 2] {
            let mut sim = Sim::up(&plan(4));
            sim.run(1000);
            sim.trouble("infra/io", Some(troubled));
            sim.mode[1] = mode;
            sim.run(4400);
            assert_eq!(sim.codes().len(), troubled, "{:?}", sim.found);
            sim.push(Record::Phase(Phase::Settling));
            sim.run(1000);
            assert_eq!(sim.judge.settled().is_ok(), troubled == 1, "{:?}", sim.judge.settled());
        }
    }
}

/// Slow polls leave a doubt about a node that is behind; it is counted again, and found if it stays there after it had `max_stall` to catch up.
#[test]
fn a_node_that_stays_behind_is_found_after_late_polls() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[1] = Mode::Stays;
    sim.run(2000);
    sim.push(Record::Late {
        by: Ms(700),
        interval: Ms(200),
    });
    sim.run(9000);
    let node = Some("validator-1");
    assert_eq!(
        sim.told(),
        [
            ("evidence/starved", node, Some(7), 3000),
            ("liveness/lag", node, Some(7), 9000)
        ]
    );
}

/// The files of a node were damaged while it was down. That it does not bear that is its own doing, until it has shown once that it does.
#[test]
fn a_damaged_node_has_to_start_again() {
    for (damaged, height, found) in [(false, 7, false), (true, 0, true), (true, 1, false)] {
        let mut plan = plan(4);
        let stop = plan.with_fault("s", FaultKind::ReadOnly, &[1], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        sim.kill(stop, 1);
        if damaged {
            let event = NodeEvent::Damaged {
                file: "data".to_owned(),
                offsets: vec![1],
                before: "a".to_owned(),
                after: "b".to_owned(),
            };
            sim.node(1, event);
        }
        sim.run(400);
        sim.started(1, 2);
        sim.at += 1;
        sim.sample(1, height);
        sim.exited(1, false);
        assert_eq!(
            sim.codes(),
            if found { vec!["liveness/exit"] } else { vec![] },
            "{damaged} {height}"
        );
    }
}

/// A process is started once more: by a `start` step that names its node and runs, or by itself.
#[test]
fn a_start_step_explains_the_start_of_its_nodes() {
    for (named, over, found) in [(1, false, false), (1, true, true), (2, false, true)] {
        let mut plan = plan(4);
        let start = plan.step(None, Action::Start { nodes: names(&[named]) });
        let mut sim = Sim::up(&plan);
        sim.began(start);
        if over {
            sim.ended(start);
        }
        sim.started(1, 2);
        assert_eq!(
            sim.codes(),
            if found { vec!["liveness/restart"] } else { vec![] },
            "{named} {over}"
        );
    }
}

/// One node is far behind. Without `nodes` an expectation asks those that no fault is on; of who is only slower there have to be others.
#[test]
fn an_expectation_asks_whom_no_fault_excuses() {
    let stress = |cpu| {
        FaultKind::Stress(Stress {
            cpu,
            memory: 0,
            fill: None,
            drops: false,
        })
    };
    for (kind, slow, met) in [
        (None, false, false),
        (Some(FaultKind::Pause), false, true),
        (Some(FaultKind::Isolate), false, true),
        (Some(stress(2)), false, true),
        // All are slower.
        (None, true, false),
        (Some(FaultKind::Pause), true, true),
    ] {
        let mut plan = plan(4);
        plan.invariants.off.insert(Invariant::MaxLag);
        let kind = kind.map(|kind| plan.with_fault("f", kind, &[3], Lasts::UntilHealed));
        let slow = slow.then(|| plan.with_delay("slow", 10));
        let lag = plan.with_expect(What::Lag(at_most(3)), None, Window::Now);
        let mut sim = Sim::up(&plan);
        for step in kind.into_iter().chain(slow) {
            sim.inject(step);
        }
        sim.mode[3] = Mode::Stays;
        sim.run(1000);
        let answer = sim.expect(lag, 2000);
        assert_eq!(matches!(answer, Answer::Met(_)), met, "{kind:?} {slow:?}: {answer:?}");
    }
}

/// Half of a load was not sent. A pause of a node that takes it explains that, if it was on while the load ran.
#[test]
fn a_load_is_held_up_by_who_is_silent_meanwhile() {
    for (node, before, short) in [(0, false, false), (0, true, true), (3, false, true)] {
        let mut plan = plan(4);
        let pause = plan.with_fault("p", FaultKind::Pause, &[node], Lasts::UntilHealed);
        let load = plan.with_load(100.0, &[0, 1], 1000);
        let mut sim = Sim::up(&plan);
        sim.inject(pause);
        if before {
            sim.revert("p");
        }
        sim.run(200);
        sim.began(load);
        sim.run(1000);
        sim.push(Record::Load {
            id: "l".to_owned(),
            sent: 49,
            accepted: 49,
            refused: 0,
        });
        sim.ended(load);
        assert_eq!(
            sim.codes(),
            if short { vec!["evidence/load-short"] } else { vec![] },
            "{node} {before}"
        );
    }
}

/// A fault of the rehearsal is over, and its target stays away. Where that has another reason, which is known, nothing more is said.
#[test]
fn a_target_that_is_known_to_be_lost_is_not_waited_for() {
    type Happens = fn(&mut Sim);
    let cases: [(Happens, &[&str]); 4] = [
        (|_| {}, &["liveness/not-recovered"]),
        (|sim| sim.trouble("infra/io", Some(1)), &["infra/io"]),
        (|sim| sim.trouble("infra/lease-lost", None), &["infra/lease-lost"]),
        (|sim| sim.exited(1, false), &["liveness/exit"]),
    ];
    for (happens, found) in cases {
        let mut sim = Sim::up(&rehearsed(&[1]));
        sim.strike("chaos-1", 1);
        sim.run(1000);
        sim.restart("chaos-1", 1);
        sim.mode[1] = Mode::Stays;
        happens(&mut sim);
        sim.run(3200);
        assert_eq!(sim.codes(), found);
    }
}

/// One node makes blocks by itself, and nobody follows: a quorum does not grow by that.
#[test]
fn a_node_that_goes_on_alone_hides_no_stall() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[..3].fill(Mode::Stays);
    sim.run(4400);
    assert_eq!(sim.told(), [("liveness/stall", None, Some(7), 1000)]);
}

/// Each answer of a node takes two seconds. What it says is compared with what the others had when it was asked.
#[test]
fn a_slow_answer_is_no_lag() {
    for (behind, found) in [(5, false), (6, true)] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        sim.mode[1] = Mode::Unseen;
        sim.run(2000);
        for _ in 0..5 {
            sim.run(200);
            sim.sample_at(1, sim.tip - 10 - behind, sim.at - 2000);
        }
        assert_eq!(sim.codes().contains(&"liveness/lag"), found, "{:?}", sim.found);
    }
}

/// A node is not back in time after the last step. Where the run was ended, or the nodes have lost their ground, nobody asks for that.
#[test]
fn a_run_that_is_over_has_not_to_recover() {
    type Happens = fn(&mut Sim);
    let interrupted: Happens = |sim| {
        let signal = "SIGINT".to_owned();
        sim.push(Record::Interrupted { signal });
    };
    let cases: [(Happens, &str); 3] = [
        (|_| {}, "liveness/not-recovered"),
        (|sim| sim.trouble("infra/guard-died", None), "infra/guard-died"),
        (interrupted, "run/interrupted"),
    ];
    for (happens, found) in cases {
        let mut plan = plan(4);
        plan.invariants.off.insert(Invariant::MaxLag);
        let mut sim = Sim::up(&plan);
        sim.push(Record::Phase(Phase::Settling));
        sim.mode[1] = Mode::Stays;
        happens(&mut sim);
        sim.run(5400);
        assert_eq!(sim.codes(), [found]);
    }
}

/// The same, and polls came too late to tell. That is said once, and not again at the end of the run.
#[test]
fn a_recovery_that_nobody_could_judge_is_told_once() {
    let mut plan = plan(4);
    plan.invariants.off.insert(Invariant::MaxLag);
    let mut sim = Sim::up(&plan);
    sim.push(Record::Phase(Phase::Settling));
    sim.mode[1] = Mode::Stays;
    sim.run(3000);
    sim.push(Record::Late {
        by: Ms(1100),
        interval: Ms(200),
    });
    sim.run(2400);
    only(&sim.tear_down(), "evidence/starved", Class::Inconclusive, Some(1));
}

/// A node has shown a height, and nobody has read the blocks below it. They are awaited, unless something has taken the node away since.
#[test]
fn blocks_that_only_a_lost_node_could_give_are_not_awaited() {
    type Happens = fn(&mut Sim);
    let cases: [(Happens, bool); 3] = [
        (|_| {}, true),
        (|sim| sim.kill(0, 1), false),
        (|sim| sim.trouble("infra/io", Some(1)), false),
    ];
    for (happens, awaited) in cases {
        let mut plan = plan(2);
        plan.network.nodes[0].power = 30;
        plan.with_fault("k", FaultKind::Kill, &[1], Lasts::UntilHealed);
        let mut sim = Sim::up(&plan);
        sim.mode[1] = Mode::Unseen;
        sim.run(1000);
        sim.sample(1, sim.tip);
        happens(&mut sim);
        sim.push(Record::Phase(Phase::Settling));
        sim.run(1000);
        let missing = sim.judge.settled().err().unwrap_or_default();
        assert_eq!(missing.contains("compared between two nodes"), awaited, "{missing}");
    }
}

/// All evidence that is missing at the end is told, unless the run has failed for a reason that is known.
#[test]
fn a_known_reason_is_the_answer() {
    let missing = ["evidence/gap", "evidence/not-evaluated", "evidence/nothing-grew"];
    for (known, found) in [(false, &missing[..]), (true, &["infra/io", "evidence/gap"])] {
        let mut plan = plan(4);
        plan.invariants.off.insert(Invariant::MaxStall);
        let mut sim = Sim::up(&plan);
        if known {
            sim.trouble("infra/io", None);
        }
        sim.live = false;
        sim.mode[1] = Mode::Unseen;
        sim.run(3400);
        sim.mode[1] = Mode::Follows;
        sim.run(200);
        sim.push(Record::Phase(Phase::Settling));
        sim.tear_down();
        assert_eq!(sim.codes(), found);
    }
}

#[test]
fn what_comes_again_is_counted() {
    let mut sim = Sim::up(&plan(4));
    for _ in 0..2 {
        sim.exited(1, false);
        sim.started(1, 2);
    }
    assert_eq!(sim.codes(), ["liveness/exit"]);
    let seen = &sim.judge.report().findings[0].seen;
    assert!(seen.ends_with("; and once more, last at height 2"), "{seen}");
}

/// A node's first start may be heard of when a kill is on its way already; only a later one is the end of that kill.
#[test]
fn a_kill_explains_the_end_of_a_first_process_and_of_no_later_one() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", FaultKind::Kill, &[1], Lasts::UntilHealed);
    for (generation, accused) in [(1, false), (2, true)] {
        let mut sim = Sim::up(&plan);
        sim.inject(kill);
        sim.started(1, generation);
        sim.exited(1, false);
        let told = sim.told();
        assert_eq!(
            told.iter().any(|(code, ..)| *code == "liveness/exit"),
            accused,
            "{told:?}"
        );
    }
}
