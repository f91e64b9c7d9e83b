//! Test fixtures for the reporters: a small hand-written run.

use std::collections::BTreeMap;

use trialnet_model::NodeName;
use trialnet_model::quorum::{ConsensusModel, ExpectedLiveness};
use trialnet_model::record::{Event, FaultState, NodeEvent, Phase, Record, Sample, StepState, TimedRecord};
use trialnet_model::verdict::{Coverage, FaultReport, Finding, Report, StepEnd, StepReport, Verdict};
use trialnet_model::*;
use trialnet_report::describe::title;
use trialnet_testutil::sample;

/// Returns the plan of the run: four validators, a full node that starts late, and steps with faults.
pub fn plan() -> Plan {
    let validators = names("validator", 4);
    let mut nodes: Vec<Node> = validators
        .iter()
        .map(|name| node(name, "validator", Role::Validator))
        .collect();
    nodes.push(Node {
        start: Start::Manual,
        ..node("full-0", "full", Role::Full)
    });
    let steps = steps(&validators);
    let sum = |step| {
        let (liveness, reason) = match step {
            1 | 2 => (
                ExpectedLiveness::MustProgress,
                "30 of 40 is more than two thirds (26.7)",
            ),
            3 => (
                ExpectedLiveness::MustHalt,
                "20 of 40 is not more than two thirds (26.7)",
            ),
            _ => (
                ExpectedLiveness::MustProgress,
                "40 of 40 is more than two thirds (26.7)",
            ),
        };
        StepQuorum {
            step,
            liveness,
            reason: reason.into(),
        }
    };
    Plan {
        explore: trialnet_model::plan::explore::SearchSpace::default(),
        format: STORED_FORMAT,
        scenario: "kill-one".into(),
        description: Some(
            "One of four validators is killed for five seconds; the others continue, and it catches up.".into(),
        ),
        seed: 42,
        key_secret: None,
        backend: BackendKind::Local,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            chain: "devnode".to_owned(),
            consensus: ConsensusModel::Bft,
            jails: false,
            definition: None,
            version: "1".into(),
            block_time: Ms(200),
            initial_height: Some(1),
            persistence: Persistence::Volume,
            overrides: trialnet_model::plan::overrides::Overrides::default(),
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            config: BTreeMap::from([("timeout".to_owned(), serde_json::json!("1s"))]),
            nodes,
            links: vec![(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3), (4, 0)],
            ..Network::default()
        },
        versions: indexmap::IndexMap::from([(
            "1".to_owned(),
            Version {
                binary: Some("devnode".into()),
                ..Version::default()
            },
        )]),
        timeouts: Timeouts {
            start: Ms::secs(60),
            run: Ms::secs(600),
            settle: Ms::secs(30),
            stop: None,
        },
        invariants: Invariants {
            assertions: false,
            max_stall: Ms::secs(8),
            max_lag: 5,
            max_finality_stall: None,
            disabled: [Invariant::AppState].into(),
            continue_on_failure: false,
        },
        sent_steps: 0,
        repeats: Vec::new(),
        services: Vec::new(),
        quorum: (0..steps.len()).map(sum).collect(),
        matrix: indexmap::IndexMap::new(),
        params: indexmap::IndexMap::new(),
        skip: None,
        saved_from: None,
        network_name: None,
        chaos: None,
        steps,
        outcome: None,
    }
}

fn steps(validators: &[NodeName]) -> Vec<Step> {
    let steps = vec![
        (None, Some("the chain runs"), expect(Condition::Height(at_least(5)), 30)),
        (
            Some("victim"),
            Some("one validator dies"),
            Action::Fault(sample::fault(
                "victim",
                sample::KILL,
                Targets::Nodes(vec!["validator-2".into()]),
                FaultDuration::For(Ms::secs(5)),
            )),
        ),
        (None, None, expect(Condition::Recovery { of: "victim".into() }, 20)),
        (
            Some("split"),
            None,
            Action::Fault(sample::fault(
                "split",
                sample::partition(vec![
                    validators[..2].to_vec(),
                    validators[2..].to_vec(),
                    vec!["full-0".into()],
                ]),
                Targets::Nodes(validators.to_vec()),
                FaultDuration::UntilHealed,
            )),
        ),
        (
            None,
            None,
            Action::Heal {
                faults: vec!["split".into()],
            },
        ),
        (None, None, expect(Condition::Progress { blocks: 1 }, 20)),
    ];
    steps
        .into_iter()
        .enumerate()
        .map(|(index, (id, name, action))| Step {
            index,
            id: id.map(Into::into),
            name: name.map(str::to_owned),
            when: (index == 5).then_some(StartCondition::After(Ms::secs(2))),
            during: None,
            change: None,
            continue_on_failure: false,
            background: false,
            allow: Vec::new(),
            fails_with: None,
            line: 10 + index,
            action,
        })
        .collect()
}

/// Returns a plan with 10 validators and 90 full nodes.
pub fn wide_plan() -> Plan {
    let mut plan = plan();
    let validators = names("validator", 10);
    plan.network.nodes = validators
        .iter()
        .map(|name| node(name, "validator", Role::Validator))
        .collect();
    plan.network
        .nodes
        .extend(names("full", 90).iter().map(|name| node(name, "full", Role::Full)));
    plan
}

/// Returns the names of the first `number` nodes of the group `prefix`.
pub fn names(prefix: &str, number: usize) -> Vec<NodeName> {
    (0..number).map(|index| format!("{prefix}-{index}").into()).collect()
}

fn node(name: &str, group: &str, role: Role) -> Node {
    Node {
        name: name.into(),
        group: group.into(),
        role,
        power: if role == Role::Validator { 10 } else { 0 },
        version: "1".into(),
        config: BTreeMap::new(),
        start: Start::Auto,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        twin_of: None,
        sync: trialnet_model::SyncMode::Blocks,
    }
}

fn at_least(number: u64) -> Bounds {
    Bounds {
        at_least: Some(number),
        at_most: None,
    }
}

fn expect(what: Condition, within: u64) -> Action {
    Action::Expect(Expect {
        condition: what,
        nodes: None,
        window: Window::Within(Ms::secs(within)),
        any_node: false,
    })
}

/// Returns `record` with its time, in milliseconds.
pub fn at(at: u64, record: Record) -> TimedRecord {
    TimedRecord { at: Ms(at), record }
}

/// Returns the response to a status poll that was sent at `sent`, in milliseconds.
pub fn status(node: &str, sent: u64, height: u64) -> Record {
    Record::Sample(Sample {
        node: node.into(),
        sent: Ms(sent),
        took: Ms(1),
        height,
        finalized: None,
        hash: format!("{height:064X}"),
        catching_up: false,
        version: "1".into(),
        chain: "trial".into(),
    })
}

/// Returns the start of a node's process.
pub fn started(node: &str, generation: u32) -> Record {
    Record::Node {
        node: node.into(),
        event: NodeEvent::Started {
            component: "devnode".into(),
            pid: 100 + generation,
            generation,
            version: "1".into(),
        },
    }
}

/// Returns the exit of a node's process, with the end of its log.
pub fn exited(node: &str, requested: bool) -> Record {
    let tail = ["starting", "block 6", "block 7", "panicked at 'no state'"]
        .map(str::to_owned)
        .to_vec();
    Record::Node {
        node: node.into(),
        event: NodeEvent::Exited {
            component: "devnode".into(),
            pid: 101,
            generation: 1,
            code: if requested { None } else { Some(101) },
            signal: requested.then_some(9),
            requested,
            tail: if requested { Vec::new() } else { tail },
            cause: None,
        },
    }
}

/// Returns a fault's change of state.
pub fn fault(id: &str, state: FaultState, targets: &[&str]) -> Record {
    let detail = match state {
        FaultState::Verified => "process 101 is gone and its RPC port is closed",
        _ => "",
    };
    Record::Fault {
        id: id.into(),
        state,
        targets: targets.iter().map(|&target| target.into()).collect(),
        detail: detail.into(),
        evidence: Vec::new(),
    }
}

/// Returns a step's change of state.
pub fn step(step: usize, state: StepState) -> Record {
    Record::Step { step, state }
}

/// Returns the records of a run that forks and is then interrupted.
pub fn records() -> Vec<TimedRecord> {
    let begin = Record::Begin {
        format: STORED_FORMAT,
        trialnet: "0.1.0".into(),
        run: "a1b2c3d4".into(),
        scenario: "kill-one".into(),
        seed: 42,
        backend: BackendKind::Local,
        wall: 1_795_000_000_000,
    };
    let v2 = &["validator-2"];
    vec![
        at(0, begin),
        at(1, Record::Phase(Phase::Preparing)),
        at(120, Record::Phase(Phase::Starting)),
        at(150, started("validator-0", 1)),
        at(700, status("validator-0", 690, 1)),
        at(710, status("validator-1", 700, 1)),
        at(720, status("validator-2", 710, 1)),
        at(800, Record::Ready),
        at(801, Record::Phase(Phase::Running)),
        at(802, step(0, StepState::Began)),
        at(1_900, step(0, StepState::Ended)),
        at(1_901, step(1, StepState::Began)),
        at(1_902, fault("victim", FaultState::Planned, v2)),
        at(1_905, fault("victim", FaultState::Injected, v2)),
        at(1_906, exited("validator-2", true)),
        at(2_110, fault("victim", FaultState::Verified, v2)),
        at(2_111, step(1, StepState::Ended)),
        at(2_112, step(2, StepState::Began)),
        at(7_110, fault("victim", FaultState::Reverted, v2)),
        at(7_112, started("validator-2", 2)),
        at(7_300, fault("victim", FaultState::RevertVerified, v2)),
        at(9_000, status("validator-0", 8_990, 41)),
        at(10_050, status("validator-2", 10_040, 41)),
        at(11_000, step(2, StepState::Ended)),
        at(11_001, step(5, StepState::Waiting)),
        at(11_010, exited("validator-3", false)),
        at(
            12_000,
            Record::Interrupted {
                signal: "SIGINT".into(),
            },
        ),
        at(12_001, Record::Phase(Phase::TearingDown)),
        at(12_400, Record::End),
    ]
}

/// Returns all events of the run in [`records`].
pub fn events() -> Vec<Event> {
    let mut events = Vec::new();
    for record in records() {
        let found = record.at == Ms(10_050);
        events.push(Event::Record(record));
        if found {
            events.push(Event::Finding(fork()));
        }
    }
    events.push(Event::Done(violated()));
    events
}

/// Returns the finding of a fork.
pub fn fork() -> Finding {
    Finding {
        code: trialnet_model::codes::FindingCode::SafetyFork,
        class: Verdict::SafetyViolated,
        network: None,
        node: Some("validator-2".into()),
        height: Some(13),
        expected: "one block at height 13: validator-0 first reported 9F2C41D0 (parent 77AA01BC)".into(),
        observed: "validator-2 reported 00D1E5F3 (parent 77AA01BC)".into(),
        since_ms: 9_250,
        faults: vec!["victim".into()],
        step: None,
        diagnosis: Vec::new(),
        excuse: None,
    }
}

fn finding(
    class: Verdict,
    code: &str,
    node: Option<&str>,
    step: Option<usize>,
    expected: &str,
    observed: &str,
) -> Finding {
    Finding {
        code: serde_json::from_value(code.into()).expect("the sample uses known codes"),
        class,
        network: None,
        node: node.map(Into::into),
        height: None,
        expected: expected.into(),
        observed: observed.into(),
        since_ms: 3_400,
        faults: Vec::new(),
        step,
        diagnosis: Vec::new(),
        excuse: None,
    }
}

/// Returns the report of the run if it passes.
pub fn passed() -> Report {
    let ends = [1_100, 1_310, 10_200, 10_600, 11_000, 12_000];
    let plan = plan();
    let steps = plan.steps.iter().zip(ends).map(|(step, end)| StepReport {
        rendered: None,
        index: step.index,
        title: title(step),
        state: StepEnd::Ok,
        began_ms: Some(end - 300),
        ended_ms: Some(end),
        observed: String::new(),
        overlap: None,
        result: None,
    });
    let fault_report = |id: &str, kind: &str, targets: Vec<NodeName>, from: i64| FaultReport {
        id: id.into(),
        kind: kind.into(),
        targets,
        planned_ms: Some(from),
        injected_ms: Some(from + 5),
        verified_ms: Some(from + 210),
        blocks: Some(9),
        manual_heal_ms: None,
        reverted_ms: Some(from + 5_210),
        revert_verified_ms: Some(from + 5_400),
        recovery_ms: Some(1_930),
        dropped: BTreeMap::new(),
        skipped: None,
    };
    Report {
        format: STORED_FORMAT,
        verdict: Verdict::Passed,
        scenario: "kill-one".into(),
        seed: 42,
        backend: BackendKind::Local,
        coverage: Coverage {
            compared: 57,
            total: 57,
            app_states: 57,
        },
        findings: Vec::new(),
        steps: steps.collect(),
        faults: vec![
            fault_report("victim", "kill", vec!["validator-2".into()], 1_100),
            fault_report("split", "partition", names("validator", 4), 10_300),
        ],
        ramps: Vec::new(),
        inputs: Vec::new(),
        differences: BTreeMap::new(),
        series: Vec::new(),
        participation_blocks: 0,
        load: Vec::new(),
        upgrades: Vec::new(),
        mixed_versions: Vec::new(),
        versions: std::collections::BTreeMap::new(),
        timings: [("start", 800), ("run", 12_000), ("settle", 900), ("teardown", 140)]
            .map(|(name, ms)| (name.to_owned(), ms))
            .into(),
        finality: None,
        disabled_invariants: Vec::new(),
        networks: std::collections::BTreeMap::new(),
        checks: Vec::new(),
    }
}

/// Returns the report of `passed`, but ending at step `at` with these findings.
fn ended_at_step(at: usize, state: StepEnd, findings: Vec<Finding>) -> Report {
    let mut report = passed();
    report.verdict = findings
        .iter()
        .map(|finding| finding.class)
        .min()
        .unwrap_or(Verdict::Passed);
    report.findings = findings;
    for step in &mut report.steps {
        if step.index == at {
            step.state = state;
            step.observed = "the quorum stays at height 3".into();
        }
        if step.index > at {
            step.state = StepEnd::NotReached;
            (step.began_ms, step.ended_ms) = (None, None);
        }
    }
    report
}

/// Returns the report of the run if it ends with a [`fork`].
pub fn violated() -> Report {
    let interrupted = finding(
        Verdict::Interrupted,
        "run/interrupted",
        None,
        None,
        "the run completes",
        "SIGINT after 11.2s",
    );
    let stall = finding(
        Verdict::LivenessFailed,
        "liveness/stall",
        None,
        None,
        "a new block within 8s",
        "height 41 for 8.4s",
    );
    ended_at_step(3, StepEnd::NotReached, vec![fork(), stall.clone(), stall, interrupted])
}

/// Returns one report per verdict, most severe first.
pub fn every_verdict() -> Vec<Report> {
    let one = |at, state, class, code, node, step, expected, observed| {
        ended_at_step(at, state, vec![finding(class, code, node, step, expected, observed)])
    };
    let mut interrupted = one(
        2,
        StepEnd::NotReached,
        Verdict::Interrupted,
        "run/interrupted",
        None,
        None,
        "the run completes",
        "SIGINT 3.4s after ready",
    );
    interrupted.steps[2].ended_ms = None;
    vec![
        violated(),
        one(
            2,
            StepEnd::Ok,
            Verdict::LivenessFailed,
            "liveness/exit",
            Some("validator-3"),
            None,
            "the process runs until a step stops it",
            "exit code 101; last line: panicked at 'no state'",
        ),
        one(
            0,
            StepEnd::Failed,
            Verdict::ExpectationFailed,
            "expect/height",
            None,
            Some(0),
            "quorum height at least 5 within 30s",
            "height 3 after 30.0s: validator-0 3, validator-1 3, validator-2 2, validator-3 unreachable (refused)",
        ),
        one(
            0,
            StepEnd::NotReached,
            Verdict::Infrastructure,
            "infra/binary-not-found",
            Some("validator-0"),
            None,
            "",
            "the binary cometbft-0.38.17 was not found; download it from the project's releases, or set \
             versions.\"0.38.17\".binary to its path",
        ),
        interrupted,
        one(
            5,
            StepEnd::Inconclusive,
            Verdict::Inconclusive,
            "evidence/coverage",
            None,
            None,
            "every height up to 57 compared on at least two nodes",
            "heights 12 to 19 were reported only by validator-0",
        ),
        passed(),
    ]
}

/// Returns the report of a run in which a fault could not be reverted.
pub fn revert_failed() -> Report {
    let mut broken = finding(
        Verdict::Infrastructure,
        "infra/revert-failed",
        Some("validator-2"),
        Some(4),
        "the links of validator-2 carry data again within 10s of healing",
        "no data on 3 of 3 links, although the local supervisor cleared them",
    );
    broken.faults = vec!["split".into()];
    ended_at_step(4, StepEnd::Failed, vec![fork(), broken])
}

/// Returns a report that exceeds every display limit: many steps, faults and findings, long texts and long node lists.
pub fn oversized() -> Report {
    let mut report = revert_failed();
    let long = "a rather long text about what a node did, with its hash 0123456789ABCDEF; ".repeat(12);
    for finding in &mut report.findings {
        finding.expected = long.clone();
        finding.observed = format!("\u{1b}[31m{long}\u{1b}[0m\nsecond line");
        finding.faults = (0..30).map(|index| format!("fault-{index}").into()).collect();
        finding.step = Some(60);
    }
    for index in 0..200 {
        let code = trialnet_model::codes::FindingCode::ALL[index % 20].as_str();
        report
            .findings
            .push(finding(Verdict::LivenessFailed, code, Some("full-3"), None, "x", "y"));
    }
    report.steps = (0..100)
        .map(|index| StepReport {
            rendered: None,
            index,
            title: format!("step {index}: {long}"),
            state: match index {
                0..60 => StepEnd::Ok,
                60 => StepEnd::Failed,
                _ => StepEnd::NotReached,
            },
            began_ms: (index <= 60).then_some(1_000),
            ended_ms: (index <= 60).then_some(2_000),
            observed: long.clone(),
            overlap: None,
            result: None,
        })
        .collect();
    report.scenario = "a-name-of-forty-characters-which-is-most".into();
    report.faults = (0..30)
        .map(|index| FaultReport {
            id: format!("fault-{index}").into(),
            targets: names("full", 90).into_iter().step_by(2).collect(),
            ..report.faults[0].clone()
        })
        .collect();
    report
}

/// Validates a scenario for the local backend.
pub fn load_plan(text: &str) -> Plan {
    let options = trialnet_scenario::Options {
        seed: Some(1),
        backend: BackendKind::Local,
        chains: &trialnet_chains::BUILTIN,
    };
    let runs = trialnet_scenario::load_all_text("test.toml", text, &options);
    runs.unwrap().remove(0).plan.into_first()
}
