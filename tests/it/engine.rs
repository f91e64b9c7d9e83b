//! Tests of the engine, judge and teardown on the in-memory backend: every run outcome, and every way in which a fault
//! injector can malfunction.
//!
//! Every test runs in tokio's virtual time (`start_paused`), so its result does not depend on the load of the host.

mod audit;
mod blocks;
mod commands;
mod control;
mod corrupt;
mod finality;
mod latency;
mod link_faults;
mod load;
mod membership;
mod networks;
mod observer;
mod on_restart;
mod outcome;
mod pod_faults;
mod process_faults;
mod read_only;
mod recheck;
mod repeat;
mod reverts;
mod routes;
mod run_outcomes;
mod services;
mod signers;
mod stress;
mod toy;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use trialnet_backend::ProcessOp;
use trialnet_engine::{Cancel, Control, Finished, Keep, Setup};
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::{Event, FaultState, NodeEvent, Phase, Record, TimedRecord};
use trialnet_model::verdict::{StepEnd, Verdict};
use trialnet_model::*;
use trialnet_samples::empty_network;
use trialnet_testkit::{Flaw, Memory, NodeDefect, Tamper};
use trialnet_testutil::sample;

fn node(index: usize, start: Start) -> Node {
    Node {
        name: format!("validator-{index}").into(),
        group: "validator".into(),
        role: Role::Validator,
        power: 10,
        version: "0.1.0".to_owned(),
        config: BTreeMap::new(),
        start,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        twin_of: None,
        sync: trialnet_model::SyncMode::Blocks,
    }
}

fn plan(actions: Vec<(&str, Action)>) -> Plan {
    let step = |(index, (id, action)): (usize, (&str, Action))| Step {
        index,
        id: (!id.is_empty()).then(|| id.into()),
        name: None,
        when: None,
        during: None,
        change: None,
        continue_on_failure: false,
        background: false,
        allow: Vec::new(),
        fails_with: None,
        line: index + 1,
        action,
    };
    Plan {
        explore: trialnet_model::plan::explore::SearchSpace::default(),
        format: STORED_FORMAT,
        scenario: "double".to_owned(),
        description: None,
        seed: 7,
        key_secret: None,
        backend: BackendKind::Memory,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            version: "0.1.0".to_owned(),
            block_time: Ms(50),
            initial_height: Some(1),
            persistence: Persistence::Volume,
            overrides: trialnet_model::plan::overrides::Overrides::default(),
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            config: BTreeMap::new(),
            nodes: (0..4).map(|index| node(index, Start::Auto)).collect(),
            links: (0..4)
                .flat_map(|a| (0..4).filter(move |b| *b != a).map(move |b| (a, b)))
                .collect(),
            ..empty_network(trialnet_chains::chain_by_name("devnode"))
        },
        versions: [("0.1.0".to_owned(), Version::default())].into_iter().collect(),
        timeouts: Timeouts {
            start: Ms::secs(5),
            run: Ms::secs(30),
            settle: Ms::secs(5),
            stop: None,
        },
        invariants: Invariants {
            assertions: false,
            max_stall: Ms::secs(3),
            max_lag: 20,
            max_finality_stall: None,
            disabled: BTreeSet::new(),
            continue_on_failure: false,
        },
        steps: actions.into_iter().enumerate().map(step).collect(),
        sent_steps: 0,
        outcome: None,
        repeats: Vec::new(),
        services: Vec::new(),
        quorum: Vec::new(),
        matrix: indexmap::IndexMap::new(),
        params: indexmap::IndexMap::new(),
        skip: None,
        saved_from: None,
        network_name: None,
        chaos: None,
    }
}

fn expect(what: Condition, window: Window) -> Action {
    Action::Expect(Expect {
        condition: what,
        nodes: None,
        window,
        any_node: false,
    })
}

fn progress(blocks: u64) -> Action {
    expect(Condition::Progress { blocks }, Window::Within(Ms::secs(10)))
}

fn fault(id: &str, kind: Disruption, nodes: &[&str], duration: FaultDuration) -> Action {
    let targets = Targets::Nodes(nodes.iter().map(|&node| node.into()).collect());
    Action::Fault(sample::fault(id, kind, targets, duration))
}

fn two_against_two(id: &str) -> Action {
    let side = |nodes: [usize; 2]| nodes.map(|index| format!("validator-{index}").into()).to_vec();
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
fn run_with(
    plan: Plan,
    tamper: Tamper,
    during: impl Fn(&Memory, &Cancel, &Event) + Send + Sync,
) -> impl Future<Output = EndedRun> {
    let chain = trialnet_chains::chain_by_name(&plan.network.chain);
    Box::pin(run_with_chain(chain, plan, tamper, during))
}

async fn run_with_chain(
    chain: &'static dyn trialnet_chain::Chain,
    mut plan: Plan,
    tamper: Tamper,
    during: impl Fn(&Memory, &Cancel, &Event) + Send + Sync,
) -> EndedRun {
    plan.network.adapter_definition = empty_network(chain).adapter_definition;
    Box::pin(run_with_driver(trialnet_engine::run, chain, plan, tamper, during)).await
}

async fn run_with_driver(
    driver: impl AsyncFnOnce(Setup<'_>) -> Finished,
    chain: &'static dyn trialnet_chain::Chain,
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
        chain,
        cancel: cancel.clone(),
        control: Control::default(),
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
            first.call_once(|| memory.add_defect(&"validator-1".into(), NodeDefect::Late(until)));
        })
    };
    late(90).await.assert_verdict(Verdict::Passed);
    let ended = late(190).await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("liveness/lag", Some("validator-1"))]);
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

fn bandwidth(id: &str, rate: u64, links: &[(usize, usize)]) -> Action {
    let names = ["validator-0", "validator-1", "validator-2", "validator-3"];
    let links = links.iter().map(|&(a, b)| (names[a].into(), names[b].into())).collect();
    fault(id, sample::bandwidth(links, rate), &names, FaultDuration::UntilHealed)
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
                Condition::Recovery { of: "frozen".into() },
                Window::Within(Ms::secs(10)),
            ),
        ),
        (
            "",
            Action::Heal {
                faults: vec!["frozen".into()],
            },
        ),
    ];
    let ended = run(plan(steps), Tamper::None).await;
    ended.assert_verdict(Verdict::Passed);
    assert_eq!(ended.states("frozen").last(), Some(&FaultState::AlreadyEnded));
}

#[tokio::test(start_paused = true)]
async fn a_background_step_is_joined() {
    let mut plan = plan(vec![
        ("long", Action::Wait(Ms(300))),
        ("", progress(1)),
        (
            "",
            Action::Join {
                id: "long".into(),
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
async fn a_background_expectation_begins_before_the_next_step_heals_its_fault() {
    let heal = Action::Heal {
        faults: vec!["down".into()],
    };
    let mut plan = plan(vec![
        (
            "down",
            fault("down", sample::KILL, &["validator-3"], FaultDuration::UntilHealed),
        ),
        ("blocks", progress(10)),
        ("", heal),
    ]);
    plan.steps[1].background = true;
    run(plan, Tamper::None).await.assert_verdict(Verdict::Inconclusive);
}

#[tokio::test(start_paused = true)]
async fn a_join_fails_on_timeout() {
    let mut plan = plan(vec![
        ("long", Action::Wait(Ms::secs(20))),
        (
            "",
            Action::Join {
                id: "long".into(),
                within: Ms(200),
            },
        ),
    ]);
    plan.steps[0].background = true;
    let ended = run(plan, Tamper::None).await;
    ended.assert_verdict(Verdict::ExpectationFailed);
    assert_eq!(ended.codes()[0].0, "run/join");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_to_a_hung_node_reports_the_hang() {
    let tx = Tx {
        id: "tx".into(),
        node: "validator-1".into(),
        body: TxBody::Raw("key=1".to_owned()),
        fails: None,
        from: None,
    };
    let steps = vec![("", Action::Wait(Ms(100))), ("tx", Action::Tx(tx))];
    let ended = run_with(plan(steps), Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            memory.add_defect(&"validator-1".into(), NodeDefect::Hangs);
        }
    })
    .await;
    ended.assert_verdict(Verdict::LivenessFailed);
    assert_eq!(ended.codes(), [("liveness/hang", Some("validator-1"))]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_fails_in_its_block_is_reported_without_an_expectation() {
    for (fails, verdict) in [(false, Verdict::Passed), (true, Verdict::ExpectationFailed)] {
        let tx = Tx {
            id: "tx".into(),
            node: "validator-1".into(),
            body: TxBody::Raw("key=1".to_owned()),
            fails: None,
            from: None,
        };
        let steps = vec![("", progress(1)), ("tx", Action::Tx(tx)), ("", progress(5))];
        let ended = run_with(plan(steps), Tamper::None, move |memory, _, event| {
            if fails && matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
                for index in 0..4 {
                    memory.add_defect(&format!("validator-{index}").into(), NodeDefect::FailsTxs);
                }
            }
        })
        .await;
        ended.assert_verdict(verdict);
        assert_eq!(
            ended.codes(),
            fails.then_some(("expect/tx", None)).into_iter().collect::<Vec<_>>()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_memory_backend_refuses_to_start_a_running_node() {
    let ended = run_with(plan(vec![("", progress(2))]), Tamper::None, |memory, _, event| {
        if matches!(event, Event::Record(stamped) if stamped.record == Record::Ready) {
            let start =
                futures::FutureExt::now_or_never(memory.ops().nodes.control(&"validator-1".into(), ProcessOp::Start));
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
                faults: vec![id.into()],
            },
        )
    };
    let delay = sample::delay(vec![("validator-0".into(), "validator-1".into())], Ms(50), Ms(0));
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

/// The load starts before the first step and stops after the last step, or when a step fails.
#[tokio::test(start_paused = true)]
async fn the_run_wide_load_lasts_as_long_as_the_steps() {
    let steps = |first| {
        let load = Action::Load(Load {
            checked: false,
            generation: None,
            service: None,
            id: Load::WHOLE_RUN_ID.into(),
            rate: 50.0,
            ramp: Vec::new(),
            duration: None,
            size: 16,
            call: None,
            nodes: vec!["validator-0".into(), "validator-1".into()],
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

/// Builds a plan for the Kubernetes backend, where the kubelet restarts nodes that exit.
fn kubernetes_plan(actions: Vec<(&str, Action)>) -> Plan {
    Plan {
        backend: BackendKind::Kubernetes,
        ..plan(actions)
    }
}

fn recovery(of: &str) -> Action {
    expect(Condition::Recovery { of: of.into() }, Window::Within(Ms::secs(10)))
}

const DELETE_POD: Disruption = sample::remove_pod(Removal::Delete { grace: Some(Ms(1000)) });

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
