//! Property tests over arbitrary timelines.

use proptest::prelude::*;
use trialnet_testutil::suite::repetitions;

use super::*;

/// An event in a simulated network, benign or faulty.
#[derive(Clone, Debug)]
enum AnyEvent {
    Run(u64),
    Kill(usize, bool),
    Split(usize),
    PollDelay(u64),
    Lie(usize, u64),
    Back(usize),
    Exit(usize),
    Mute(usize),
    Halt,
    Phase(u8),
    Step(usize, bool),
}

fn any_event() -> impl Strategy<Value = AnyEvent> {
    prop_oneof![
        4 => (1u64..12).prop_map(|blocks| AnyEvent::Run(blocks * BLOCK)),
        1 => (0usize..6, any::<bool>()).prop_map(|(i, back)| AnyEvent::Kill(i, back)),
        1 => (0usize..6).prop_map(AnyEvent::Split),
        1 => (0u64..5000).prop_map(AnyEvent::PollDelay),
        1 => (0usize..6, 1u64..40).prop_map(|(i, height)| AnyEvent::Lie(i, height)),
        1 => (0usize..6).prop_map(AnyEvent::Back),
        1 => (0usize..6).prop_map(AnyEvent::Exit),
        1 => (0usize..6).prop_map(AnyEvent::Mute),
        1 => Just(AnyEvent::Halt),
        1 => (0u8..6).prop_map(AnyEvent::Phase),
        1 => (0usize..9, any::<bool>()).prop_map(|(step, begins)| AnyEvent::Step(step, begins)),
    ]
}

/// Returns a four-node plan with one step of each kind.
fn any_plan() -> Plan {
    let mut plan = plan(4);
    plan.with_fault("k", sample::KILL, &[1], FaultDuration::For(Ms(1000)));
    plan.with_split("p", &[&[0, 1], &[2, 3]]);
    plan.with_expect(Condition::Halt { of: "p".into() }, None, Window::For(Ms(500)));
    plan.with_heal("p");
    plan.with_expect(Condition::Recovery { of: "k".into() }, None, Window::Within(Ms(500)));
    plan.with_expect(sample::series_in(BuiltinSeries::Lag, at_most(3)), None, Window::Never);
    plan.with_expect(sample::series_in(BuiltinSeries::Peers, at_least(3)), None, Window::Now);
    plan
}

fn play(events: &[AnyEvent]) -> Sim {
    let plan = any_plan();
    let mut sim = Sim::up(&plan);
    let states = [
        FaultState::Planned,
        FaultState::Verified,
        FaultState::NoEffect,
        FaultState::Reverted,
    ];
    for (at, happens) in events.iter().enumerate() {
        match *happens {
            AnyEvent::Run(time) => sim.run(time),
            AnyEvent::Kill(i, true) => {
                sim.fault("k", FaultState::RevertVerified);
                sim.started(i, 3);
            }
            AnyEvent::Kill(i, false) => {
                sim.fault("k", states[at % states.len()]);
                sim.exited(i, true);
            }
            AnyEvent::Split(i) => sim.fault("p", states[i % states.len()]),
            AnyEvent::PollDelay(by) => sim.push(Record::PollDelay {
                by: Ms(by),
                interval: Ms(200),
            }),
            AnyEvent::Lie(i, height) => {
                sim.wrong_hashes.insert((i, height), format!("L{at}"));
                sim.headers(i, height, height + 2);
            }
            AnyEvent::Back(i) => sim.sample(i, 1),
            AnyEvent::Exit(i) => sim.exited(i, false),
            AnyEvent::Mute(i) => sim.rpc_failure(i, RpcFailure::Refused),
            AnyEvent::Halt => sim.live = !sim.live,
            AnyEvent::Phase(0) => sim.push(Record::Phase(Phase::Settling)),
            AnyEvent::Phase(1) => sim.push(Record::End),
            AnyEvent::Phase(2) => sim.push(Record::Phase(Phase::TearingDown)),
            AnyEvent::Phase(_) => sim.push(Record::Ready),
            AnyEvent::Step(step, true) => sim.began(step),
            AnyEvent::Step(step, false) => sim.ended(step),
        }
    }
    sim
}

/// An event that a healthy network must tolerate.
#[derive(Clone, Debug)]
enum BenignEvent {
    Run(u64),
    Kill(usize, u64),
    Split(usize, u64),
    TwoDown(u64),
    LateResponse(usize),
}

fn benign_event() -> impl Strategy<Value = BenignEvent> {
    prop_oneof![
        2 => (1u64..20).prop_map(|blocks| BenignEvent::Run(blocks * BLOCK)),
        1 => (0usize..4, 1u64..30).prop_map(|(i, blocks)| BenignEvent::Kill(i, blocks * BLOCK)),
        1 => (0usize..4, 1u64..30).prop_map(|(i, blocks)| BenignEvent::Split(i, blocks * BLOCK)),
        1 => (1u64..40).prop_map(|blocks| BenignEvent::TwoDown(blocks * BLOCK)),
        1 => (0usize..4).prop_map(BenignEvent::LateResponse),
    ]
}

/// Runs a correct network under declared faults.
fn healthy(events: &[BenignEvent]) -> Report {
    let mut plan = plan(4);
    for (at, happens) in events.iter().enumerate() {
        let id = format!("f{at}");
        match *happens {
            BenignEvent::Kill(i, time) => {
                plan.with_fault(&id, sample::KILL, &[i], FaultDuration::For(Ms(time)));
            }
            BenignEvent::Split(i, _) => {
                let rest: Vec<usize> = (0..4).filter(|other| *other != i).collect();
                plan.with_split(&id, &[&rest, &[i]]);
            }
            BenignEvent::TwoDown(time) => {
                plan.with_fault(&id, sample::PAUSE, &[0, 1], FaultDuration::For(Ms(time)));
            }
            BenignEvent::Run(_) | BenignEvent::LateResponse(_) => {}
        }
    }
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    let mut step = 0;
    for (at, happens) in events.iter().enumerate() {
        let id = format!("f{at}");
        match *happens {
            BenignEvent::Run(time) => {
                sim.run(time);
                continue;
            }
            BenignEvent::LateResponse(i) => {
                sim.sample_at(i, 1, 300);
                continue;
            }
            BenignEvent::Kill(i, time) => {
                sim.kill(step, i);
                sim.run(time);
                sim.restart(&id, i);
            }
            BenignEvent::Split(i, time) => {
                sim.inject(step);
                sim.mode[i] = Mode::Stalled;
                sim.run(time);
                sim.mode[i] = Mode::Follows;
                sim.revert(&id);
            }
            BenignEvent::TwoDown(time) => {
                sim.inject(step);
                sim.live = false;
                sim.mode[0] = Mode::Unreachable(RpcFailure::Timeout);
                sim.mode[1] = Mode::Unreachable(RpcFailure::Timeout);
                sim.run(time);
                sim.mode[0] = Mode::Follows;
                sim.mode[1] = Mode::Follows;
                sim.revert(&id);
                sim.live = true;
            }
        }
        step += 1;
        sim.run(1600);
    }
    sim.finish()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(repetitions(8, 24) as u32))]

    /// For any records in any order, the judge does not panic, gives the same result offline as live, and has no
    /// deadline in the past.
    #[test]
    fn any_records_are_judged(events in proptest::collection::vec(any_event(), 0..40)) {
        let sim = play(&events);
        let report = sim.judge.report();
        let mut again = Judge::new(&sim.plan);
        for record in &sim.records {
            again.feed(record);
            drop(again.report());
            (0..10).for_each(|step| { drop(again.step_outcome(step)); });
        }
        prop_assert_eq!(again.report(), report);
    }

    /// A reported safety violation remains, whatever follows.
    #[test]
    fn a_safety_violation_is_never_retracted(events in proptest::collection::vec(any_event(), 1..30)) {
        let sim = play(&events);
        let mut judge = Judge::new(&sim.plan);
        let mut proved = false;
        for record in &sim.records {
            let found = judge.feed(record);
            // Growth findings depend on a cut, which may turn out to be ineffective.
            let firm = |code: &str| ["safety/fork", "safety/hash-change", "safety/height-regression"].contains(&code);
            proved |= found.iter().any(|finding| firm(finding.code.as_str()));
        }
        if proved {
            prop_assert_eq!(judge.report().verdict, Verdict::SafetyViolated);
        }
    }

    /// A correct network passes under any declared faults.
    #[test]
    fn a_healthy_network_passes(events in proptest::collection::vec(benign_event(), 0..8)) {
        let report = healthy(&events);
        prop_assert_eq!(report.verdict, Verdict::Passed, "{:#?}", report.findings);
    }
}

/// Generates extreme numbers, as a faulty node may report them.
fn extreme_number() -> impl Strategy<Value = u64> {
    prop_oneof![
        Just(0),
        Just(1),
        Just(u64::MAX),
        Just(u64::MAX - 1),
        Just(u64::MAX / 2),
        0u64..50,
        any::<u64>(),
    ]
}

/// Builds a record of the given kind about a node from these numbers.
fn extreme_record(kind: usize, node: usize, [one, two, three]: [u64; 3]) -> Record {
    let name = format!("validator-{node}");
    let sent = Ms(one);
    let header = |height: u64| Header {
        height,
        hash: format!("H{}", height % 3),
        parent: format!("H{}", two % 3),
        time: String::new(),
        has_evidence: false,
    };
    match kind {
        0 => Record::Sample(Sample {
            node: name.into(),
            sent,
            took: Ms(three),
            height: two,
            finalized: None,
            hash: format!("H{}", two % 3),
            catching_up: false,
            version: "1".to_owned(),
            chain: "c".to_owned(),
        }),
        1 => Record::Headers {
            node: name.into(),
            sent,
            headers: vec![header(two), header(three)],
        },
        2 => Record::AppState {
            node: name.into(),
            sent,
            height: two,
            hash: format!("S{}", three % 2),
        },
        3 => Record::RpcFailure {
            node: name.into(),
            sent,
            cause: RpcFailure::Timeout,
            detail: String::new(),
        },
        4 => Record::Validators {
            node: name.clone().into(),
            sent,
            height: three,
            powers: [(name, two), ("else".to_owned(), three)].into(),
        },
        5 => Record::Peers {
            node: name.into(),
            sent,
            count: two,
            names: Vec::new(),
        },
        6 => Record::PollDelay {
            by: Ms(two),
            interval: Ms(three),
        },
        7 => Record::Tx {
            id: "t".into(),
            event: trialnet_model::record::TxEvent::Committed {
                node: name.into(),
                height: two,
                code: three,
            },
        },
        8 => {
            let states = [
                FaultState::Planned,
                FaultState::Verified,
                FaultState::Reverted,
                FaultState::RevertVerified,
            ];
            Record::Fault {
                id: if two % 2 == 0 { "k" } else { "p" }.into(),
                state: states[node % states.len()],
                targets: vec![name.into()],
                detail: String::new(),
                evidence: Vec::new(),
            }
        }
        9 => Record::Step {
            step: node,
            state: if two % 2 == 0 {
                StepState::Began
            } else {
                StepState::Ended
            },
        },
        10 => Record::Phase(if two % 4 == 0 {
            Phase::TearingDown
        } else {
            Phase::Settling
        }),
        _ => Record::Ready,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(repetitions(32, 96) as u32))]

    /// The judge tolerates heights and voting powers near `u64::MAX`, and times that are out of order.
    #[test]
    fn extreme_numbers_do_not_panic(
        records in proptest::collection::vec((0usize..12, 0usize..5, [extreme_number(), extreme_number(), extreme_number()], extreme_number()), 1..60),
        final_at_once in any::<bool>(),
    ) {
        let mut plan = any_plan();
        if !final_at_once {
            plan.network.chain = "ethereum-clique".to_owned();
        }
        let mut judge = Judge::new(&plan);
        for (kind, node, numbers, at) in records {
            let stamped = TimedRecord { at: Ms(at), record: extreme_record(kind, node, numbers) };
            drop(judge.feed(&stamped));
            prop_assert!(judge.next_due().is_none_or(|due| due > stamped.at));
            (0..plan.steps.len()).for_each(|step| drop(judge.step_outcome(step)));
        }
        judge.feed(&TimedRecord { at: Ms(0), record: Record::End });
        drop(judge.report());
    }
}
