//! When deadline-based findings are reported, and which failures are excused.

use super::chaos::chaos_plan;
use super::*;

impl Sim {
    /// Feeds only ticks until there is a finding, and returns its time.
    fn tick_until_finding(&mut self) -> i64 {
        let known = self.findings.len();
        for _ in 0..100 {
            self.at = self.judge.next_due().expect("something is due").0;
            self.push(Record::Tick);
            if self.findings.len() > known {
                return i64::try_from(self.at).unwrap() - 400;
            }
        }
        panic!("no finding: {:?}", self.findings)
    }

    fn infra_error(&mut self, code: &str, node: Option<usize>) {
        self.push(infra_record(code, node, "it did not"));
    }

    pub(super) fn header(&mut self, i: usize, height: u64, hash: &str, parent: &str) {
        let header = Header {
            height,
            hash: hash.to_owned(),
            parent: parent.to_owned(),
            time: "t".to_owned(),
            has_evidence: false,
        };
        self.push(Record::Headers {
            node: format!("validator-{i}").into(),
            sent: Ms(self.at),
            headers: vec![header],
        });
    }
}

/// A deadline-based finding is reported one millisecond after its timeout, which starts 1000 ms after the network is
/// ready.
#[test]
fn findings_are_reported_at_their_deadlines() {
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
                sim.inject_chaos("chaos-1", 1);
                sim.revert("chaos-1");
            },
            3000,
            "liveness/not-recovered",
            Some(1),
        ),
        // Two nodes agree and a third differs; the judge waits for the fourth.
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
        // With one against one, it is unknown which node is wrong.
        (
            |sim| {
                sim.header(0, 50, "ONE", "");
                sim.header(1, 50, "OTHER", "");
            },
            20_000,
            "safety/fork",
            None,
        ),
        // A parent hash mismatch at a height that no other node has reported.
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
        let mut plan = chaos_plan(&[1]);
        // Other deadlines in that time would produce their own findings.
        plan.invariants.max_stall = if code.starts_with("safety/") {
            Ms::secs(60)
        } else {
            Ms::secs(3)
        };
        let mut sim = Sim::up(&plan);
        sim.run(1000);
        happens(&mut sim);
        sim.findings.clear();
        assert_eq!(sim.tick_until_finding(), 1000 + limit + 1, "{code}");
        assert_eq!(sim.findings[0].code, code);
        assert_eq!(sim.findings[0].node, node.map(|i| format!("validator-{i}").into()));
    }
}

/// A second report of the previous height shows that the parent hash is wrong, not that height.
#[test]
fn a_parent_mismatch_is_reported_after_a_second_report() {
    let mut sim = Sim::up(&plan(4));
    sim.header(1, 50, "ONE", "");
    sim.header(1, 51, "TWO", "ELSE");
    assert_eq!(sim.codes(), [""; 0]);
    sim.header(0, 50, "ONE", "");
    assert_eq!(sim.codes(), ["safety/parent-link"]);
}

/// Some of four nodes are no longer polled. A stall is proved only if the observed nodes are enough to block a quorum.
#[test]
fn a_stall_needs_enough_observed_nodes_to_block_a_quorum() {
    for (unseen, stalls) in [(1, true), (2, true), (3, false)] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        sim.live = false;
        sim.mode[..unseen].fill(Mode::Unpolled);
        sim.run(4400);
        let stall = ("liveness/stall", None, Some(7), 1000);
        assert_eq!(sim.summaries(), if stalls { vec![stall] } else { vec![] }, "{unseen}");
    }
}

/// A failure is reported unless its invariant is disabled or the infrastructure that ran the nodes is gone.
#[test]
fn disabled_invariants_and_lost_infrastructure_suppress_findings() {
    type Happens = fn(&mut Sim);
    let cases: [(Happens, &str, Option<Invariant>); 5] = [
        (|sim| sim.live = false, "liveness/stall", Some(Invariant::MaxStall)),
        (
            |sim| sim.mode[1] = Mode::Stalled,
            "liveness/lag",
            Some(Invariant::MaxLag),
        ),
        (|sim| sim.exited(1, false), "liveness/exit", Some(Invariant::Restarts)),
        (|sim| sim.started(1, 2), "liveness/restart", Some(Invariant::Restarts)),
        (
            |sim| sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout),
            "liveness/hang",
            None,
        ),
    ];
    for (happens, code, invariant) in cases {
        let played = |off: bool, gone: bool| {
            let mut plan = plan(4);
            plan.invariants.disabled.extend(invariant.filter(|_| off));
            let mut sim = Sim::up(&plan);
            sim.run(1000);
            if gone {
                sim.infra_error("infra/supervisor-exited", None);
            }
            happens(&mut sim);
            sim.run(4400);
            sim.codes().join(", ")
        };
        assert_eq!(played(false, false), code);
        assert_eq!(played(false, true), "infra/supervisor-exited", "{code}");
        if invariant.is_some() {
            assert_eq!(played(true, false), "", "{code}");
        }
    }
}

/// An infrastructure error on a node explains its other failures, and settling does not wait for it.
#[test]
fn a_node_with_an_infra_error_is_not_judged() {
    for mode in [Mode::Stalled, Mode::Unreachable(RpcFailure::Timeout)] {
        for errors in [1, 2] {
            let mut sim = Sim::up(&plan(4));
            sim.run(1000);
            sim.infra_error("infra/io", Some(errors));
            sim.mode[1] = mode;
            sim.run(4400);
            assert_eq!(sim.codes().len(), errors, "{:?}", sim.findings);
            sim.push(Record::Phase(Phase::Settling));
            sim.run(1000);
            assert_eq!(
                sim.judge.view().is_settled(),
                errors == 1,
                "{:?}",
                sim.describe_unsettled()
            );
        }
    }
}

/// Late polls make lag inconclusive. The count restarts, and the lag is reported if it persists after `max_stall`.
#[test]
fn persistent_lag_is_reported_after_late_polls() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[1] = Mode::Stalled;
    sim.run(2000);
    sim.push(Record::PollDelay {
        by: Ms(700),
        interval: Ms(200),
    });
    sim.run(9000);
    let node = Some("validator-1");
    assert_eq!(
        sim.summaries(),
        [
            ("evidence/starved", node, Some(7), 3000),
            ("liveness/lag", node, Some(7), 9000)
        ]
    );
}

/// A node's files were corrupted while it was down. An exit counts against the chain until the node has recovered once.
#[test]
fn a_corrupted_node_must_restart() {
    for (damaged, height, found) in [(false, 7, false), (true, 0, true), (true, 1, false)] {
        let mut plan = plan(4);
        let stop = plan.with_fault("s", sample::READ_ONLY, &[1], FaultDuration::UntilHealed);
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

/// A process restarts, either under a running `start` step that names its node or unexpectedly.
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

/// One node lags. Without `nodes`, an expectation checks the nodes without a fault, and slowed nodes only if there are
/// no others.
#[test]
fn an_expectation_checks_the_nodes_that_no_fault_excuses() {
    let stress = |cpu| Disruption::Stress { cpu, memory: 0 };
    for (kind, slow, met) in [
        (None, false, false),
        (Some(sample::PAUSE), false, true),
        (Some(sample::ISOLATE), false, true),
        (Some(stress(2)), false, true),
        // All nodes are slowed.
        (None, true, false),
        (Some(sample::PAUSE), true, true),
    ] {
        let mut plan = plan(4);
        plan.invariants.disabled.insert(Invariant::MaxLag);
        let kind = kind.map(|kind| plan.with_fault("f", kind, &[3], FaultDuration::UntilHealed));
        let slow = slow.then(|| plan.with_delay("slow", 10));
        let lag = plan.with_expect(sample::series_in(BuiltinSeries::Lag, at_most(3)), None, Window::Now);
        let mut sim = Sim::up(&plan);
        for step in kind.into_iter().chain(slow) {
            sim.inject(step);
        }
        sim.mode[3] = Mode::Stalled;
        sim.run(1000);
        let outcome = sim.expect(lag, 2000);
        assert_eq!(
            matches!(outcome, StepOutcome::Met(_)),
            met,
            "{kind:?} {slow:?}: {outcome:?}"
        );
    }
}

/// Half of a load was not sent. A pause of a receiving node explains that if it overlapped the load.
#[test]
fn a_paused_receiver_excuses_a_short_load() {
    for (node, before, short) in [(0, false, false), (0, true, true), (3, false, true)] {
        let mut plan = plan(4);
        let pause = plan.with_fault("p", sample::PAUSE, &[node], FaultDuration::UntilHealed);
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
            id: "l".into(),
            counts: trialnet_model::record::load::LoadCounts {
                sent: 49,
                accepted: 49,
                refused: 0,
                ..Default::default()
            },
        });
        sim.ended(load);
        assert_eq!(
            sim.codes(),
            if short { vec!["evidence/load-short"] } else { vec![] },
            "{node} {before}"
        );
    }
}

/// The target of a reverted chaos fault does not recover. If another known cause explains that, there is no further
/// finding.
#[test]
fn a_target_that_is_known_to_be_lost_is_not_waited_for() {
    type Happens = fn(&mut Sim);
    let cases: [(Happens, &[&str]); 4] = [
        (|_| {}, &["liveness/not-recovered"]),
        (|sim| sim.infra_error("infra/io", Some(1)), &["infra/io"]),
        (|sim| sim.infra_error("infra/lease-lost", None), &["infra/lease-lost"]),
        (|sim| sim.exited(1, false), &["liveness/exit"]),
    ];
    for (happens, found) in cases {
        let mut sim = Sim::up(&chaos_plan(&[1]));
        sim.inject_chaos("chaos-1", 1);
        sim.run(1000);
        sim.restart("chaos-1", 1);
        sim.mode[1] = Mode::Stalled;
        happens(&mut sim);
        sim.run(3200);
        assert_eq!(sim.codes(), found);
    }
}

/// One node commits blocks alone, which does not raise the quorum height.
#[test]
fn a_node_that_advances_alone_hides_no_stall() {
    let mut sim = Sim::up(&plan(4));
    sim.run(1000);
    sim.mode[..3].fill(Mode::Stalled);
    sim.run(4400);
    assert_eq!(sim.summaries(), [("liveness/stall", None, Some(7), 1000)]);
}

/// Each response of a node takes two seconds. Its height is compared with the quorum height at the time of the request.
#[test]
fn a_slow_response_is_not_lag() {
    for (behind, found) in [(5, false), (6, true)] {
        let mut sim = Sim::up(&plan(4));
        sim.run(1000);
        sim.mode[1] = Mode::Unpolled;
        sim.run(2000);
        for _ in 0..5 {
            sim.run(200);
            sim.sample_at(1, sim.tip - 10 - behind, sim.at - 2000);
        }
        assert_eq!(sim.codes().contains(&"liveness/lag"), found, "{:?}", sim.findings);
    }
}

/// A node does not recover after the last step. That is not reported after an interruption or a loss of the
/// infrastructure.
#[test]
fn an_aborted_run_need_not_recover() {
    type Happens = fn(&mut Sim);
    let interrupted: Happens = |sim| {
        let signal = "SIGINT".to_owned();
        sim.push(Record::Interrupted { signal });
    };
    let cases: [(Happens, &str); 3] = [
        (|_| {}, "liveness/not-recovered"),
        (
            |sim| sim.infra_error("infra/supervisor-exited", None),
            "infra/supervisor-exited",
        ),
        (interrupted, "run/interrupted"),
    ];
    for (happens, found) in cases {
        let mut plan = plan(4);
        plan.invariants.disabled.insert(Invariant::MaxLag);
        let mut sim = Sim::up(&plan);
        sim.push(Record::Phase(Phase::Settling));
        sim.mode[1] = Mode::Stalled;
        happens(&mut sim);
        sim.run(5400);
        assert_eq!(sim.codes(), [found]);
    }
}

/// A node does not recover, but polls were too late to judge. That is reported once, not again at the end of the run.
#[test]
fn an_inconclusive_recovery_is_reported_once() {
    let mut plan = plan(4);
    plan.invariants.disabled.insert(Invariant::MaxLag);
    let mut sim = Sim::up(&plan);
    sim.push(Record::Phase(Phase::Settling));
    sim.mode[1] = Mode::Stalled;
    sim.run(3000);
    sim.push(Record::PollDelay {
        by: Ms(1100),
        interval: Ms(200),
    });
    sim.run(2400);
    assert_only_finding(&sim.tear_down(), "evidence/starved", Class::Inconclusive, Some(1));
}

/// All missing evidence is reported at the end, unless the run failed for a known reason.
#[test]
fn a_known_failure_suppresses_missing_evidence() {
    let missing = ["evidence/gap", "evidence/not-evaluated", "evidence/no-progress"];
    for (known, found) in [(false, &missing[..]), (true, &["infra/io", "evidence/gap"])] {
        let mut plan = plan(4);
        plan.invariants.disabled.insert(Invariant::MaxStall);
        let mut sim = Sim::up(&plan);
        if known {
            sim.infra_error("infra/io", None);
        }
        sim.live = false;
        sim.mode[1] = Mode::Unpolled;
        sim.run(3400);
        sim.mode[1] = Mode::Follows;
        sim.run(200);
        sim.push(Record::Phase(Phase::Settling));
        sim.tear_down();
        assert_eq!(sim.codes(), found);
    }
}

#[test]
fn repeated_findings_are_counted() {
    let mut sim = Sim::up(&plan(4));
    for _ in 0..2 {
        sim.exited(1, false);
        sim.started(1, 2);
    }
    assert_eq!(sim.codes(), ["liveness/exit"]);
    let observed = &sim.judge.report().findings[0].observed;
    assert!(observed.ends_with("; repeated once, last at height 2"), "{observed}");
}

/// A node's first start may be recorded after a kill has begun. Only a later start ends that kill.
#[test]
fn a_kill_explains_only_the_exit_of_the_first_process() {
    let mut plan = plan(4);
    let kill = plan.with_fault("k", sample::KILL, &[1], FaultDuration::UntilHealed);
    for (generation, accused) in [(1, false), (2, true)] {
        let mut sim = Sim::up(&plan);
        sim.inject(kill);
        sim.started(1, generation);
        sim.exited(1, false);
        let summaries = sim.summaries();
        assert_eq!(
            summaries.iter().any(|(code, ..)| *code == "liveness/exit"),
            accused,
            "{summaries:?}"
        );
    }
}
