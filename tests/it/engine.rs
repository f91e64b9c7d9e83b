//! Tests of the engine, judge and teardown on the in-memory backend: every run outcome, and every way in which a fault
//! injector can malfunction.
//!
//! Every test runs in tokio's virtual time (`start_paused`), so its result does not depend on the load of the host.

mod corrupt;
mod manual_heal;
mod membership;
mod observer;
mod on_restart;
mod read_only;
mod recheck;
mod repeat;
mod reverts;
mod routes;
mod stress;
mod toy;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use trialnet_engine::backend::{Deployer as _, ProcessOp};
use trialnet_engine::{Cancel, Finished, Keep, Setup};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::{Event, FaultState, NodeEvent, Phase, Record, TimedRecord};
use trialnet_model::verdict::{StepEnd, Verdict};
use trialnet_model::*;
use trialnet_testkit::{Flaw, Memory, NodeDefect, Tamper};

fn node(index: usize, start: Start) -> Node {
    Node {
        name: format!("validator-{index}"),
        group: "validator".to_owned(),
        role: Role::Validator,
        power: 10,
        version: "0.1.0".to_owned(),
        config: BTreeMap::new(),
        start,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        sync: trialnet_model::SyncMode::Blocks,
    }
}

fn plan(actions: Vec<(&str, Action)>) -> Plan {
    let step = |(index, (id, action)): (usize, (&str, Action))| Step {
        index,
        id: (!id.is_empty()).then(|| id.to_owned()),
        name: None,
        when: None,
        continue_on_failure: false,
        background: false,
        line: index + 1,
        action,
    };
    Plan {
        format: FORMAT,
        scenario: "double".to_owned(),
        description: None,
        seed: 7,
        backend: BackendKind::Memory,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            chain: "devnode".to_owned(),
            consensus: ConsensusModel::Bft,
            jails: false,
            custom: None,
            version: "0.1.0".to_owned(),
            block_time: Ms(50),
            initial_height: Some(1),
            persistence: Persistence::Volume,
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            config: BTreeMap::new(),
            nodes: (0..4).map(|index| node(index, Start::Auto)).collect(),
            links: (0..4)
                .flat_map(|a| (0..4).filter(move |b| *b != a).map(move |b| (a, b)))
                .collect(),
        },
        versions: [("0.1.0".to_owned(), Version::default())].into_iter().collect(),
        timeouts: Timeouts {
            start: Ms::secs(5),
            run: Ms::secs(30),
            settle: Ms::secs(5),
        },
        invariants: Invariants {
            max_stall: Ms::secs(3),
            max_lag: 20,
            disabled: BTreeSet::new(),
        },
        steps: actions.into_iter().enumerate().map(step).collect(),
        outcome: None,
        repeats: Vec::new(),
        quorum: Vec::new(),
        matrix: indexmap::IndexMap::new(),
        chaos: None,
    }
}

fn expect(what: Condition, window: Window) -> Action {
    Action::Expect(Expect {
        condition: what,
        nodes: None,
        window,
    })
}

fn progress(blocks: u64) -> Action {
    expect(Condition::Progress { blocks }, Window::Within(Ms::secs(10)))
}

fn fault(id: &str, kind: Disruption, nodes: &[&str], duration: FaultDuration) -> Action {
    let targets = Targets::Nodes(nodes.iter().map(|&node| node.to_owned()).collect());
    Action::Fault(sample::fault(id, kind, targets, duration))
}

fn two_against_two(id: &str) -> Action {
    let side = |nodes: [usize; 2]| nodes.map(|index| format!("validator-{index}")).to_vec();
    let kind = sample::partition(vec![side([0, 1]), side([2, 3])]);
    fault(
        id,
        kind,
        &["validator-0", "validator-1", "validator-2", "validator-3"],
        FaultDuration::UntilHealed,
    )
}

struct EndedRun {
    finished: Finished,
    memory: Memory,
    records: Vec<TimedRecord>,
}

impl EndedRun {
    fn states(&self, fault: &str) -> Vec<FaultState> {
        let state = |stamped: &TimedRecord| match &stamped.record {
            Record::Fault { id, state, .. } if id == fault => Some(*state),
            _ => None,
        };
        self.records.iter().filter_map(state).collect()
    }

    /// Returns the evidence recorded for each verified fault.
    fn verified_details(&self) -> Vec<&str> {
        (self.records.iter())
            .filter_map(|stamped| match &stamped.record {
                Record::Fault { state, detail, .. } if *state == FaultState::Verified => Some(detail.as_str()),
                _ => None,
            })
            .collect()
    }

    fn codes(&self) -> Vec<(&str, Option<&str>)> {
        let findings = &self.finished.report.findings;
        findings
            .iter()
            .map(|finding| (finding.code.as_str(), finding.node.as_deref()))
            .collect()
    }

    #[track_caller]
    fn assert_verdict(&self, verdict: Verdict) {
        assert_eq!(self.finished.report.verdict, verdict, "{:#?}", self.finished.report);
        assert!(self.memory.is_empty(), "resources remain after teardown");
        assert_eq!(self.records.last().map(|stamped| &stamped.record), Some(&Record::End));
        self.assert_replay_matches();
    }

    /// Asserts that replaying the serialized records yields the same report.
    #[track_caller]
    fn assert_replay_matches(&self) {
        let plan = self.plan();
        let mut judge = trialnet_judge::Judge::new(&plan);
        for stamped in &self.records {
            let line = serde_json::to_string(stamped).unwrap();
            judge.feed(&serde_json::from_str(&line).unwrap());
        }
        assert_eq!(judge.report(), self.finished.report);
    }

    fn plan(&self) -> Arc<Plan> {
        self.memory.plan()
    }
}

/// Runs a plan and calls `during` on every event.
async fn run_with(plan: Plan, tamper: Tamper, during: impl Fn(&Memory, &Cancel, &Event) + Send + Sync) -> EndedRun {
    run_with_adapter(trialnet_chain::adapter(&plan.network.chain), plan, tamper, during).await
}

async fn run_with_adapter(
    adapter: &'static dyn trialnet_chain::Chain,
    plan: Plan,
    tamper: Tamper,
    during: impl Fn(&Memory, &Cancel, &Event) + Send + Sync,
) -> EndedRun {
    run_with_driver(trialnet_engine::run, adapter, plan, tamper, during).await
}

async fn run_with_driver(
    driver: impl AsyncFnOnce(Setup<'_>) -> Finished,
    adapter: &'static dyn trialnet_chain::Chain,
    plan: Plan,
    tamper: Tamper,
    during: impl Fn(&Memory, &Cancel, &Event) + Send + Sync,
) -> EndedRun {
    let plan = Arc::new(plan);
    let (memory, reports, events) = Memory::new(Arc::clone(&plan), tamper);
    let cancel = Cancel::default();
    let records = Mutex::new(Vec::new());
    let mut sink = |event: Event| {
        during(&memory, &cancel, &event);
        if let Event::Record(stamped) = event {
            records.lock().unwrap().push(stamped);
        }
    };
    let finished = driver(Setup {
        plan,
        run: "test".to_owned(),
        deployer: Arc::new(memory.clone()),
        records: reports,
        events,
        adapter,
        cancel: cancel.clone(),
        heal_requests: trialnet_engine::heal_channel().1,
        sink: &mut sink,
        keep: Keep::Never,
    })
    .await;
    EndedRun {
        finished,
        memory: memory.clone(),
        records: records.into_inner().unwrap(),
    }
}

async fn run(plan: Plan, tamper: Tamper) -> EndedRun {
    run_with(plan, tamper, |_, _, _| {}).await
}

const FULL_LIFECYCLE: [FaultState; 5] = [
    FaultState::Planned,
    FaultState::Injected,
    FaultState::Verified,
    FaultState::Reverted,
    FaultState::RevertVerified,
];

#[tokio::test(start_paused = true)]
async fn a_healthy_chain_passes() {
    run(plan(vec![("", progress(3))]), Tamper::None)
        .await
        .assert_verdict(Verdict::Passed);
}

/// Blocks take 50 ms, `max_lag` is 20 and `timeouts.settle` is five seconds.
#[tokio::test(start_paused = true)]
async fn a_node_that_starts_behind_must_catch_up_within_the_settle_timeout() {
    let late = |until| {
        let first = std::sync::Once::new();
        run_with(plan(vec![("", progress(100))]), Tamper::None, move |memory, _, _| {
            first.call_once(|| memory.add_defect("validator-1", NodeDefect::Late(until)));
        })
    };
    late(90).await.assert_verdict(Verdict::Passed);
    let ended = late(190).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("liveness/lag", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn up_tears_down_if_a_node_exits_while_another_catches_up() {
    for exits in [false, true] {
        let (first, later) = (std::sync::Once::new(), std::sync::Once::new());
        let during = |memory: &Memory, _: &Cancel, event: &Event| {
            first.call_once(|| memory.add_defect("validator-1", NodeDefect::Late(90)));
            if let Event::Record(stamped) = event
                && matches!(&stamped.record, Record::Sample(sample) if exits && sample.height >= 50)
            {
                later.call_once(|| memory.die("validator-2", 3));
            }
        };
        let devnode = trialnet_chain::adapter("devnode");
        let up = async |setup: Setup<'_>| trialnet_engine::up(setup).await.0;
        let ended = run_with_driver(up, devnode, plan(Vec::new()), Tamper::None, during).await;
        assert_eq!(ended.memory.is_empty(), exits);
        assert_eq!(ended.codes().contains(&("liveness/exit", Some("validator-2"))), exits);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timed_kill_passes_through_all_states_and_is_reverted() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(300))),
        ),
        ("", progress(3)),
        (
            "",
            expect(
                Condition::Recovery {
                    of: "victim".to_owned(),
                },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
    assert!(ended.finished.report.faults[0].recovery_ms.is_some());
}

/// The backend reports the process start and the engine reports the verified revert. The records keep that order even
/// if the dispatcher is suspended while both are sent.
#[tokio::test(start_paused = true)]
async fn a_node_start_is_recorded_before_the_verified_revert() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(100))),
        ),
        (
            "",
            expect(
                Condition::Recovery {
                    of: "victim".to_owned(),
                },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let fault_verified = tokio::sync::Notify::new();
    let during = |_: &Memory, _: &Cancel, event: &Event| {
        if let Event::Record(stamped) = event
            && matches!(&stamped.record, Record::Fault { state, .. } if *state == FaultState::Verified)
        {
            fault_verified.notify_one();
        }
    };
    // The dispatcher is not polled for longer than the fault and its revert take. The tasks that it spawned keep
    // running.
    let with_suspended_dispatcher = async |setup: Setup<'_>| {
        let mut dispatcher = Box::pin(trialnet_engine::run(setup));
        tokio::select! {
            biased;
            () = fault_verified.notified() => tokio::time::sleep(Duration::from_secs(1)).await,
            _ = &mut dispatcher => panic!("the run ended before the fault was verified"),
        }
        dispatcher.await
    };
    let devnode = trialnet_chain::adapter("devnode");
    let ended = run_with_driver(with_suspended_dispatcher, devnode, plan(steps), Tamper::None, during).await;
    ended.assert_verdict(Verdict::Passed);
    let position =
        |predicate: &dyn Fn(&Record) -> bool| ended.records.iter().position(|stamped| predicate(&stamped.record));
    let started = position(
        &|record| matches!(record, Record::Node { node, event: NodeEvent::Started { generation: 2, .. } } if node == "validator-1"),
    );
    let revert_verified =
        position(&|record| matches!(record, Record::Fault { state, .. } if *state == FaultState::RevertVerified));
    assert!(
        started.is_some() && started < revert_verified,
        "{started:?} {revert_verified:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_unhealed_fault_is_reverted_after_the_last_step() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::STOP, &["validator-1"], FaultDuration::UntilHealed),
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn an_even_partition_halts_the_chain_until_healed() {
    let steps = vec![
        ("split", two_against_two("split")),
        (
            "",
            expect(Condition::Halt { of: "split".to_owned() }, Window::For(Ms(500))),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["split".to_owned()],
            },
        ),
        (
            "",
            expect(
                Condition::Recovery { of: "split".to_owned() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("split"), FULL_LIFECYCLE);
}

fn one_way(id: &str) -> Action {
    let Action::Fault(mut fault) = two_against_two(id) else {
        unreachable!("a partition is a fault")
    };
    if let Disruption::Link(_, impairment) = &mut fault.disruptions[0] {
        *impairment = trialnet_model::Impairment::OneWayCut;
    }
    Action::Fault(fault)
}

fn loss(id: &str, percent: f64) -> Action {
    let names = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let pair = |(a, b): (usize, usize)| (names[a].to_owned(), names[b].to_owned());
    let links = [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)].map(pair).to_vec();
    fault(
        id,
        sample::packet_loss(links, percent),
        &names,
        FaultDuration::UntilHealed,
    )
}

#[tokio::test(start_paused = true)]
async fn packet_loss_and_one_way_partitions_combine() {
    let heal = |id: &str| Action::Heal {
        faults: vec![id.to_owned()],
    };
    let steps = vec![
        ("rain", loss("rain", 30.0)),
        ("", progress(3)),
        ("more", loss("more", 50.0)),
        ("", heal("rain")),
        ("deaf", one_way("deaf")),
        (
            "",
            expect(Condition::Halt { of: "deaf".to_owned() }, Window::For(Ms(500))),
        ),
        ("", heal("deaf")),
        ("", heal("more")),
        (
            "",
            expect(
                Condition::Recovery { of: "deaf".to_owned() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["rain", "more", "deaf"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
    let details = ended.verified_details();
    assert!(details[0].contains("30.0 % lost in 12 directions"), "{details:?}");
    assert!(details[1].contains("65.0 % lost in 12 directions"), "{details:?}");
    // The partitioned directions lose everything. The reverse directions and the links within each side have only the
    // other fault's loss.
    assert!(details[2].contains("100.0 % lost in 4 directions"), "{details:?}");
    assert!(details[2].contains("50.0 % lost in 8 directions"), "{details:?}");
}

fn bandwidth(id: &str, rate: u64, links: &[(usize, usize)]) -> Action {
    let names = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let links = links
        .iter()
        .map(|&(a, b)| (names[a].to_owned(), names[b].to_owned()))
        .collect();
    fault(id, sample::bandwidth(links, rate), &names, FaultDuration::UntilHealed)
}

#[tokio::test(start_paused = true)]
async fn the_lowest_rate_limit_applies_per_link() {
    let heal = |id: &str| Action::Heal {
        faults: vec![id.to_owned()],
    };
    let steps = vec![
        ("wide", bandwidth("wide", 10_000_000, &[(0, 1), (0, 2)])),
        ("slim", bandwidth("slim", 400_000, &[(0, 1)])),
        ("", progress(3)),
        ("", heal("slim")),
        ("rain", loss("rain", 30.0)),
        ("", heal("rain")),
        ("", heal("wide")),
        (
            "",
            expect(
                Condition::Recovery { of: "wide".to_owned() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps.clone()), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["wide", "slim", "rain"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
    let details = ended.verified_details();
    assert!(details[0].contains("of 4 directions; 10mbit requested"), "{details:?}");
    assert!(details[0].contains("0.0 % lost in 8 directions"), "{details:?}");
    assert!(details[1].contains("of 2 directions; 400kbit requested"), "{details:?}");
    // Packet loss is not probed on rate-limited links.
    assert!(details[2].contains("30.0 % lost in 8 directions"), "{details:?}");
    let ended = run(plan(steps), Tamper::CutNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn a_partition_heals_under_a_one_way_partition_of_the_same_links() {
    let heal = |id: &str| Action::Heal {
        faults: vec![id.to_owned()],
    };
    let steps = vec![
        ("split", two_against_two("split")),
        ("deaf", one_way("deaf")),
        ("", heal("split")),
        (
            "",
            expect(Condition::Halt { of: "deaf".to_owned() }, Window::For(Ms(500))),
        ),
        ("", heal("deaf")),
        (
            "",
            expect(
                Condition::Recovery { of: "deaf".to_owned() },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["split", "deaf"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn ineffective_packet_loss_is_an_infra_error() {
    for step in [loss("fault", 30.0), one_way("fault")] {
        let ended = run(plan(vec![("fault", step)]), Tamper::CutNothing).await;
        ended.assert_verdict(Verdict::Infrastructure);
        let codes = ended.codes();
        assert!(
            codes.iter().any(|(code, _)| *code == "infra/fault-no-effect"),
            "{codes:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn healing_an_expired_fault_is_a_recorded_no_op() {
    let steps = vec![
        (
            "frozen",
            fault("frozen", sample::PAUSE, &["validator-1"], FaultDuration::For(Ms(200))),
        ),
        (
            "",
            expect(
                Condition::Recovery {
                    of: "frozen".to_owned(),
                },
                Window::Within(Ms::secs(10)),
            ),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["frozen".to_owned()],
            },
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("frozen").last(), Some(&FaultState::AlreadyEnded));
}

#[tokio::test(start_paused = true)]
async fn overlapping_faults_on_a_node_keep_it_down_until_the_last_ends() {
    let steps = vec![
        (
            "first",
            fault("first", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "second",
            fault("second", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["first".to_owned()],
            },
        ),
        ("", progress(2)),
        (
            "",
            Action::Heal {
                faults: vec!["second".to_owned()],
            },
        ),
        (
            "",
            expect(
                Condition::Recovery {
                    of: "second".to_owned(),
                },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let started = |stamped: &&TimedRecord| matches!(&stamped.record, Record::Node { node, event: trialnet_model::record::NodeEvent::Started { .. } } if node == "validator-1");
    assert_eq!(
        ended.records.iter().filter(started).count(),
        2,
        "expected the initial start and one after the second heal"
    );
}

#[tokio::test(start_paused = true)]
async fn a_start_step_reverts_a_kill() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "",
            Action::Start {
                nodes: vec!["validator-1".to_owned()],
            },
        ),
        (
            "",
            expect(
                Condition::Recovery {
                    of: "victim".to_owned(),
                },
                Window::Within(Ms::secs(10)),
            ),
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_restart_completes_without_a_heal() {
    let steps = vec![
        (
            "again",
            fault("again", sample::RESTART, &["validator-2"], FaultDuration::Immediate),
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("again"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_background_step_is_joined() {
    let mut plan = plan(vec![
        ("long", Action::Wait(Ms(300))),
        ("", progress(1)),
        (
            "",
            Action::Join {
                id: "long".to_owned(),
                within: Ms::secs(5),
            },
        ),
    ]);
    plan.steps[0].background = true;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert!(ended.finished.report.steps.iter().all(|step| step.state == StepEnd::Ok));
}

#[tokio::test(start_paused = true)]
async fn a_join_fails_on_timeout() {
    let mut plan = plan(vec![
        ("long", Action::Wait(Ms::secs(20))),
        (
            "",
            Action::Join {
                id: "long".to_owned(),
                within: Ms(200),
            },
        ),
    ]);
    plan.steps[0].background = true;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes()[0].0, "run/join");
}

/// Builds a delay across three regions: 20 ms between the first two and 60 ms to the third. Validators 0 and 1 are in
/// the first region.
fn regions(id: &str, duration: FaultDuration) -> Action {
    let pair = |a: usize, b: usize| (format!("validator-{a}"), format!("validator-{b}"));
    let near = sample::delay(vec![pair(0, 2), pair(1, 2)], Ms(20), Ms(0));
    let far = sample::delay(vec![pair(0, 3), pair(1, 3), pair(2, 3)], Ms(60), Ms(0));
    let all = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let Action::Fault(mut fault) = fault(id, near, &all, duration) else {
        unreachable!("a delay is a fault")
    };
    fault.disruptions.push(far);
    Action::Fault(fault)
}

#[tokio::test(start_paused = true)]
async fn regional_latency_is_applied_per_pair_and_reverted() {
    let steps = vec![
        ("world", regions("world", FaultDuration::UntilHealed)),
        ("", progress(2)),
        (
            "",
            Action::Heal {
                faults: vec!["world".to_owned()],
            },
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("world"), FULL_LIFECYCLE);
    let details = ended.records.iter().find_map(|stamped| match &stamped.record {
        Record::Fault { state, detail, .. } if *state == FaultState::Verified => Some(detail.as_str()),
        _ => None,
    });
    assert!(
        details.is_some_and(|details| details.contains("20ms to 120ms requested")),
        "{details:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn ineffective_regional_latency_is_an_infra_error() {
    let ended = run(
        plan(vec![("world", regions("world", FaultDuration::UntilHealed))]),
        Tamper::CutNothing,
    )
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/fault-no-effect");
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_partition_is_an_infra_error() {
    let steps = vec![("split", two_against_two("split"))];
    let ended = run(plan(steps), Tamper::CutNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(
        ended.codes().iter().any(|(code, _)| *code == "infra/fault-no-effect"),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_kill_is_an_infra_error() {
    let steps = vec![(
        "victim",
        fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
    )];
    let ended = run(plan(steps), Tamper::KillNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(
        ended.codes().iter().any(|(code, _)| *code == "infra/fault-no-effect"),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_kill_that_also_hits_a_non_target_is_reported_on_that_node() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(500))),
        ),
        ("", progress(2)),
    ];
    let ended = run(plan(steps), Tamper::KillMore).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert!(
        ended.codes().contains(&("liveness/exit", Some("validator-2"))),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_failed_kill_revert_is_an_infra_error() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["victim".to_owned()],
            },
        ),
    ];
    let ended = run(plan(steps), Tamper::StartNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.states("victim").contains(&FaultState::RevertFailed));
}

/// Trialnet started the process, which then exited, so this is not an infrastructure error.
#[tokio::test(start_paused = true)]
async fn a_node_that_crashes_on_restart_is_a_liveness_failure() {
    let steps = vec![
        (
            "victim",
            fault("victim", sample::KILL, &["validator-1"], FaultDuration::For(Ms(300))),
        ),
        ("", recovery("victim")),
    ];
    let ended = run_with(plan(steps), Tamper::None, |memory, _, event| {
        if matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Ready,
                ..
            })
        ) {
            let version = memory.version("validator-1").unwrap();
            memory.add_flaw(Some("validator-1"), &version, Flaw::Dies);
        }
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("liveness/exit", Some("validator-1"))]);
}

/// The request times out before the judge can detect the hang. That timeout must not end the run first.
#[tokio::test(start_paused = true)]
async fn a_paused_node_does_not_delay_the_commits_of_the_others() {
    let tx = Tx {
        id: "tx".to_owned(),
        node: "validator-0".to_owned(),
        body: TxBody::Raw("key=1".to_owned()),
    };
    let pause = fault(
        "pause",
        sample::PAUSE,
        &["validator-3"],
        FaultDuration::For(Ms::secs(2)),
    );
    let committed = expect(Condition::Tx { of: "tx".to_owned() }, Window::Within(Ms::secs(10)));
    let steps = vec![("pause", pause), ("tx", Action::Tx(tx)), ("", committed)];
    run(plan(steps), Tamper::None).await.assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_to_a_hung_node_reports_the_hang() {
    let tx = Tx {
        id: "tx".to_owned(),
        node: "validator-1".to_owned(),
        body: TxBody::Raw("key=1".to_owned()),
    };
    let steps = vec![("", Action::Wait(Ms(100))), ("tx", Action::Tx(tx))];
    let ended = run_with(plan(steps), Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            memory.add_defect("validator-1", NodeDefect::Hangs);
        }
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("liveness/hang", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn the_memory_backend_refuses_to_start_a_running_node() {
    let ended = run_with(plan(vec![("", progress(2))]), Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            let start = futures::FutureExt::now_or_never(memory.ops().nodes.control("validator-1", ProcessOp::Start));
            assert_eq!(start.unwrap().unwrap_err().code().as_str(), "infra/node-running");
        }
    })
    .await;
    ended.assert_verdict(Verdict::Passed);
}

#[tokio::test(start_paused = true)]
async fn a_fault_masked_for_its_whole_duration_is_an_infra_error() {
    let first = || {
        (
            "first",
            fault("first", sample::KILL, &["validator-1"], FaultDuration::UntilHealed),
        )
    };
    let heal = |id: &str| {
        (
            "",
            Action::Heal {
                faults: vec![id.to_owned()],
            },
        )
    };
    let delay = sample::delay(
        vec![("validator-0".to_owned(), "validator-1".to_owned())],
        Ms(50),
        Ms(0),
    );
    for (kind, targets) in [
        (sample::KILL, vec!["validator-1"]),
        (delay, vec!["validator-0", "validator-1"]),
    ] {
        let second = || {
            (
                "second",
                fault("second", kind.clone(), &targets, FaultDuration::UntilHealed),
            )
        };
        let ended = run(
            plan(vec![first(), second(), ("", progress(1)), heal("second")]),
            Tamper::None,
        )
        .await;
        ended.assert_verdict(Verdict::Infrastructure);
        assert!(
            ended.codes().iter().any(|(code, _)| *code == "infra/fault-no-effect"),
            "{:?}",
            ended.codes()
        );
        // Once the first fault is healed, the second has an effect.
        let ended = run(
            plan(vec![
                first(),
                second(),
                heal("first"),
                ("", progress(1)),
                heal("second"),
            ]),
            Tamper::None,
        )
        .await;
        ended.assert_verdict(Verdict::Passed);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unexpected_node_exit_is_detected() {
    let died = std::sync::atomic::AtomicBool::new(false);
    let ended = run_with(plan(vec![("", progress(10))]), Tamper::None, |memory, _, event| {
        let step = matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Step { .. },
                ..
            })
        );
        if step && !died.swap(true, std::sync::atomic::Ordering::SeqCst) {
            memory.die("validator-3", 7);
        }
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert!(
        ended.codes().contains(&("liveness/exit", Some("validator-3"))),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_exit_during_startup_fails_the_run_immediately() {
    let mut plan = plan(vec![("", progress(1))]);
    plan.timeouts.start = Ms::secs(60);
    // Without a quorum the network never becomes ready, so the exit happens during startup.
    plan.network.nodes[0].start = Start::Manual;
    plan.network.nodes[1].start = Start::Manual;
    let died = std::sync::atomic::AtomicBool::new(false);
    let ended = run_with(plan, Tamper::None, |memory, _, event| {
        let responded = matches!(
            event,
            Event::Record(TimedRecord {
                record: Record::Sample(_),
                ..
            })
        );
        if responded && !died.swap(true, std::sync::atomic::Ordering::SeqCst) {
            memory.die("validator-3", 7);
        }
    })
    .await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(
        ended.codes().contains(&("infra/exit-at-start", Some("validator-3"))),
        "{:?}",
        ended.codes()
    );
}

#[tokio::test(start_paused = true)]
async fn a_start_timeout_is_an_infra_error() {
    let mut plan = plan(vec![("", progress(1))]);
    plan.timeouts.start = Ms(600);
    plan.network.nodes[0].start = Start::Manual;
    plan.network.nodes[1].start = Start::Manual;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes()[0].0, "infra/start-timeout");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_run_is_interrupted_and_cleaned_up() {
    let ended = run_with(
        plan(vec![
            ("split", two_against_two("split")),
            ("", Action::Wait(Ms::secs(20))),
        ]),
        Tamper::None,
        |_, cancel, event| {
            let verified = matches!(
                event,
                Event::Record(TimedRecord {
                    record: Record::Fault {
                        state: FaultState::Verified,
                        ..
                    },
                    ..
                })
            );
            if verified {
                cancel.stop("SIGTERM");
            }
        },
    )
    .await;
    ended.assert_verdict(Verdict::Interrupted);
    assert!(ended.states("split").contains(&FaultState::Reverted));
}

#[tokio::test(start_paused = true)]
async fn a_second_signal_kills_nodes_that_ignore_termination() {
    let plan = plan(vec![("", Action::Wait(Ms::secs(20)))]);
    let ended = run_with(plan, Tamper::IgnoreSigterm, |_, cancel, event| {
        let Event::Record(TimedRecord { record, .. }) = event else {
            return;
        };
        match record {
            Record::Phase(Phase::Running) => cancel.stop("SIGTERM"),
            Record::Phase(Phase::TearingDown) => cancel.kill.cancel(),
            _ => {}
        }
    });
    // These nodes ignore graceful termination, so teardown hangs unless they are killed.
    let ended = tokio::time::timeout(Duration::from_secs(60), ended).await.unwrap();
    ended.assert_verdict(Verdict::Interrupted);
}

#[tokio::test(start_paused = true)]
async fn teardown_leftovers_are_reported_without_changing_the_verdict() {
    for _ in 0..5 {
        let ended = run(plan(vec![("", progress(1))]), Tamper::LeaveSomething).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.finished.leftovers, ["something"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_step_skips_later_steps_unless_continue_is_set() {
    let unsatisfiable = || {
        expect(
            Condition::Height(Bounds {
                at_least: Some(1_000_000),
                at_most: None,
            }),
            Window::Within(Ms(1_000)),
        )
    };
    let ended = run(plan(vec![("", unsatisfiable()), ("", progress(1))]), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[1].state, StepEnd::NotReached);

    let mut plan = plan(vec![("", unsatisfiable()), ("", progress(1))]);
    plan.steps[0].continue_on_failure = true;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[1].state, StepEnd::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_fully_rejected_load_skips_later_steps_unless_continue_is_set() {
    let steps = |to: &str| {
        let load = Action::Load(Load {
            id: "load".to_owned(),
            rate: 50.0,
            duration: Some(Ms(300)),
            size: 16,
            call: None,
            nodes: vec![to.to_owned()],
        });
        let kill = fault("victim", sample::KILL, &["validator-1"], FaultDuration::UntilHealed);
        vec![("victim", kill), ("load", load), ("", progress(1))]
    };
    let ended = run(plan(steps("validator-0")), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let observed = &ended.finished.report.steps[1].observed;
    assert!(observed.contains("committed after "), "{observed}");

    let ended = run(plan(steps("validator-1")), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/load", None)]);
    assert_eq!(ended.finished.report.steps[2].state, StepEnd::NotReached);

    let mut continuing = plan(steps("validator-1"));
    continuing.steps[1].continue_on_failure = true;
    let ended = run(continuing, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[2].state, StepEnd::Ok);

    // A background load fails the run at its `join` step.
    let join = Action::Join {
        id: "load".to_owned(),
        within: Ms::secs(5),
    };
    let mut steps = steps("validator-1");
    steps.insert(2, ("", join));
    let mut joined = plan(steps);
    joined.steps[1].background = true;
    let ended = run(joined, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[3].state, StepEnd::NotReached);
}

/// The load starts before the first step and stops after the last step, or when a step fails.
#[tokio::test(start_paused = true)]
async fn the_run_wide_load_lasts_as_long_as_the_steps() {
    let steps = |first| {
        let load = Action::Load(Load {
            id: Load::WHOLE_RUN_ID.to_owned(),
            rate: 50.0,
            duration: None,
            size: 16,
            call: None,
            nodes: vec!["validator-0".to_owned(), "validator-1".to_owned()],
        });
        let mut plan = plan(vec![
            ("", first),
            ("", Action::Wait(Ms(500))),
            (Load::WHOLE_RUN_ID, load),
        ]);
        plan.steps[2].background = true;
        plan
    };
    let ended = run(steps(progress(2)), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    let [first, last, load] = ended.finished.report.steps.as_slice() else {
        panic!("{:?}", ended.finished.report.steps)
    };
    assert_eq!(load.state, StepEnd::Ok);
    assert!(load.began_ms <= first.ended_ms, "{load:?} vs. {first:?}");
    assert!(load.ended_ms >= last.ended_ms, "{load:?} vs. {last:?}");
    assert!(load.observed.contains("accepted"), "{}", load.observed);

    let height = Condition::Height(Bounds {
        at_least: Some(1_000_000),
        at_most: None,
    });
    let ended = run(steps(expect(height, Window::Within(Ms(500)))), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.finished.report.steps[2].state, StepEnd::NotReached);
}

#[tokio::test(start_paused = true)]
async fn the_run_timeout_aborts_the_steps() {
    let mut plan = plan(vec![("", Action::Wait(Ms::secs(20)))]);
    plan.timeouts.run = Ms(300);
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes()[0].0, "run/timeout");
}

/// Builds a plan for the Kubernetes backend, where the kubelet restarts nodes that exit.
fn kubernetes_plan(actions: Vec<(&str, Action)>) -> Plan {
    Plan {
        backend: BackendKind::Kubernetes,
        ..plan(actions)
    }
}

fn recovery(of: &str) -> Action {
    expect(Condition::Recovery { of: of.to_owned() }, Window::Within(Ms::secs(10)))
}

const DELETE_POD: Disruption = sample::remove_pod(Removal::Delete { grace: Some(Ms(1000)) });

#[tokio::test(start_paused = true)]
async fn a_fault_ends_when_kubernetes_restarts_the_node() {
    for (kind, evidence) in [
        (sample::KILL, "its container restarted (restart 1)"),
        (DELETE_POD, "pod validator-1-2 replaced validator-1-1"),
        (
            sample::remove_pod(Removal::Force),
            "pod validator-1-2 replaced validator-1-1",
        ),
    ] {
        let steps = vec![
            (
                "victim",
                fault("victim", kind, &["validator-1"], FaultDuration::UntilKubeletRestart),
            ),
            ("", recovery("victim")),
            ("", progress(2)),
        ];
        let ended = run(kubernetes_plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
        let observed = ended.records.iter().find_map(|stamped| match &stamped.record {
            Record::Fault {
                state: FaultState::Verified,
                detail,
                ..
            } => Some(detail.as_str()),
            _ => None,
        });
        assert!(
            observed.is_some_and(|observed| observed.contains(evidence)),
            "{observed:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn healing_a_pod_deletion_waits_for_the_replacement() {
    let heal = Action::Heal {
        faults: vec!["victim".to_owned()],
    };
    let steps = vec![
        (
            "victim",
            fault(
                "victim",
                DELETE_POD,
                &["validator-1"],
                FaultDuration::UntilKubeletRestart,
            ),
        ),
        ("", heal),
        ("", recovery("victim")),
    ];
    let ended = run(kubernetes_plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("victim"), FULL_LIFECYCLE);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_not_replaced_is_an_infra_error() {
    let steps = vec![
        (
            "victim",
            fault(
                "victim",
                DELETE_POD,
                &["validator-1"],
                FaultDuration::UntilKubeletRestart,
            ),
        ),
        ("", recovery("victim")),
    ];
    let mut plan = kubernetes_plan(steps);
    plan.timeouts.start = Ms::secs(2);
    let ended = run(plan, Tamper::StartNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/revert-failed", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_pod_kill_is_an_infra_error() {
    let steps = vec![(
        "victim",
        fault(
            "victim",
            sample::KILL,
            &["validator-1"],
            FaultDuration::UntilKubeletRestart,
        ),
    )];
    let ended = run(kubernetes_plan(steps), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn eviction_refusal_must_match_the_expectation() {
    let evict = || {
        let nodes = vec!["validator-1".to_owned()];
        vec![("", Action::Evict { nodes, drain: false }), ("", progress(2))]
    };
    let ended = run(kubernetes_plan(evict()), Tamper::RefuseEvictions).await;
    ended.assert_verdict(Verdict::Passed);
    let ended = run(kubernetes_plan(evict()), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/not-blocked", None)]);
    let steps = vec![(
        "victim",
        fault(
            "victim",
            sample::remove_pod(Removal::Evict),
            &["validator-1"],
            FaultDuration::UntilKubeletRestart,
        ),
    )];
    let ended = run(kubernetes_plan(steps), Tamper::RefuseEvictions).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/eviction-refused", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_node_is_drained_and_uncordoned() {
    let heal = || Action::Heal {
        faults: vec!["away".to_owned()],
    };
    let drain = |duration| fault("away", sample::DRAIN, &["validator-1"], duration);
    let healed = vec![
        ("away", drain(FaultDuration::UntilHealed)),
        ("", progress(2)),
        ("", heal()),
        ("", recovery("away")),
    ];
    let timed = vec![("away", drain(FaultDuration::For(Ms::secs(1)))), ("", recovery("away"))];
    // This drain is reverted only at the end of the run.
    let open = vec![("away", drain(FaultDuration::UntilHealed)), ("", progress(2))];
    for steps in [healed, timed, open] {
        let ended = run(kubernetes_plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("away"), FULL_LIFECYCLE);
    }
}

#[tokio::test(start_paused = true)]
async fn an_ineffective_or_refused_drain_is_an_infra_error() {
    let steps = || {
        let drain = fault("away", sample::DRAIN, &["validator-1"], FaultDuration::UntilHealed);
        vec![("away", drain), ("", progress(2))]
    };
    let ended = run(kubernetes_plan(steps()), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
    let ended = run(kubernetes_plan(steps()), Tamper::RefuseEvictions).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert!(ended.codes().contains(&("infra/eviction-refused", Some("validator-1"))));
}

#[tokio::test(start_paused = true)]
async fn cordoning_a_cluster_node_leaves_its_pod_running() {
    let steps = || {
        let closed = fault("closed", sample::CORDON, &["validator-1"], FaultDuration::UntilHealed);
        let faults = vec!["closed".to_owned()];
        vec![("closed", closed), ("", progress(2)), ("", Action::Heal { faults })]
    };
    let ended = run(kubernetes_plan(steps()), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("closed"), FULL_LIFECYCLE);
    let ended = run(kubernetes_plan(steps()), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_node_fails_and_recovers() {
    let steps = |method| {
        let duration = FaultDuration::For(Ms::secs(1));
        let off = fault("off", sample::node_failure(method), &["validator-1"], duration);
        vec![("off", off), ("", progress(2)), ("", recovery("off"))]
    };
    for method in [Outage::Stop, Outage::Pause] {
        let ended = run(kubernetes_plan(steps(method)), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(ended.states("off"), FULL_LIFECYCLE);
    }
    let ended = run(kubernetes_plan(steps(Outage::Stop)), Tamper::RemoveNothing).await;
    ended.assert_verdict(Verdict::Infrastructure);
    assert_eq!(ended.codes(), [("infra/fault-no-effect", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn drain_refusal_must_match_the_expectation() {
    let steps = || {
        let nodes = vec!["validator-1".to_owned()];
        vec![("", Action::Evict { nodes, drain: true }), ("", progress(2))]
    };
    run(kubernetes_plan(steps()), Tamper::RefuseEvictions)
        .await
        .assert_verdict(Verdict::Passed);
    let ended = run(kubernetes_plan(steps()), Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes(), [("expect/not-blocked", None)]);
}

#[tokio::test(start_paused = true)]
async fn a_declared_wipe_allows_the_height_to_reset() {
    let lost = |kind, duration| {
        let Action::Fault(fault) = fault("victim", kind, &["validator-1"], duration) else {
            unreachable!()
        };
        Action::Fault(Fault { wipe: true, ..fault })
    };
    let wiped = |ended: &EndedRun| {
        let wiped = |stamped: &&TimedRecord| {
            let Record::Node { node, event } = &stamped.record else {
                return false;
            };
            node == "validator-1" && *event == trialnet_model::record::NodeEvent::Wiped
        };
        ended.records.iter().filter(wiped).count()
    };
    for (kind, duration) in [
        (sample::KILL, FaultDuration::For(Ms(700))),
        (sample::STOP, FaultDuration::For(Ms(700))),
        (sample::RESTART, FaultDuration::Immediate),
    ] {
        let steps = vec![("victim", lost(kind, duration)), ("", recovery("victim"))];
        let ended = run(plan(steps), Tamper::None).await;
        ended.assert_verdict(Verdict::Passed);
        assert_eq!(wiped(&ended), 1);
    }
    let steps = vec![
        ("victim", lost(DELETE_POD, FaultDuration::UntilKubeletRestart)),
        ("", recovery("victim")),
    ];
    let mut plan = kubernetes_plan(steps);
    plan.network.persistence = Persistence::Ephemeral;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(wiped(&ended), 1);
}

#[tokio::test(start_paused = true)]
async fn chaos_runs_alongside_the_steps_and_skips_faults_over_budget() {
    let timed = |at: u64, id: &str, kind: Disruption, node: &str, duration: FaultDuration| {
        let Action::Fault(fault) = fault(id, kind, &[node], duration) else {
            unreachable!("it is a fault")
        };
        ScheduledFault { at: Ms(at), fault }
    };
    let mut plan = plan(vec![("", progress(2))]);
    // The faults are far enough apart that each ends in time, even on a busy host.
    let on = FaultDuration::For(Ms(1_500));
    plan.chaos = Some(Chaos {
        schedule: vec![
            timed(100, "chaos-1", sample::KILL, "validator-1", on),
            timed(300, "chaos-2", sample::PAUSE, "validator-2", on),
            timed(6_000, "chaos-3", sample::PAUSE, "validator-2", on),
            timed(
                11_000,
                "chaos-4",
                sample::RESTART,
                "validator-3",
                FaultDuration::Immediate,
            ),
        ],
        recovery: Ms::secs(5),
        allow_halt: false,
        max_targets: None,
        margin: Ms(0),
    });
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    for id in ["chaos-1", "chaos-3", "chaos-4"] {
        assert_eq!(ended.states(id), FULL_LIFECYCLE, "{id}");
    }
    assert_eq!(ended.states("chaos-2"), [FaultState::Skipped]);
    let skipped_fault = &ended.finished.report.faults[1];
    let reason = skipped_fault.skipped.as_deref().unwrap();
    assert!(reason.contains("20 of 40 voting power online (27 needed)"), "{reason}");
    // The step finished much earlier, so the run waited for the last fault.
    assert!(
        ended.finished.report.timings["run"] >= 11_000,
        "{:?}",
        ended.finished.report.timings
    );
}
