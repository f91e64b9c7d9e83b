//! Tests of the judge on small simulated networks: positive and negative cases for every finding, and general
//! properties.

mod absence;
mod assertions;
mod attached;
mod audit_after_failure;
mod causes;
mod chaos;
mod conflicts;
mod cuts;
mod deadlines;
mod debts;
mod decisions;
mod declared_failures;
mod disks;
mod escrow;
mod evidence;
mod excuse_scope;
mod exemptions;
mod exhaustion;
mod expectations;
mod explanations;
mod facts;
mod fatal_lines;
mod fault_lifecycle;
mod fault_scope;
mod finality;
mod harmless_faults;
mod idle_chain;
mod initial_height;
mod inputs;
mod invariants;
mod last_transaction;
mod late_restarts;
mod latency;
mod load_goals;
mod load_outcomes;
mod load_rates;
mod logs;
mod longest_chain;
mod obligations;
mod overrules;
mod participation;
mod process_events;
mod properties;
mod queries;
mod quiet_period;
mod readings;
mod recovery_rules;
mod repeated_heights;
mod rollouts;
mod run_state;
mod saved_state;
mod series;
mod services;
mod starvation;
mod stopping;
mod stuck_nodes;
mod topology;
mod twins;
mod upgrades;
mod workload;

use std::collections::BTreeMap;

use trialnet_model::NodeName;
use trialnet_model::error::InfraError;
use trialnet_model::quorum::ConsensusModel;
use trialnet_model::record::{
    FaultState, Header, NodeEvent, Phase, PrunedAnswer, Query, Record, RpcFailure, Sample, StepState, TimedRecord,
};
use trialnet_model::series::BuiltinSeries;
use trialnet_model::verdict::{Class, Finding, ObligationState, Report, Verdict};
use trialnet_model::*;
use trialnet_testutil::sample;

use super::{Judge, StepOutcome};
use crate::HaltStatus;
use crate::view::nodes::NodeId;

const BLOCK: u64 = 200;

/// The behavior of a simulated node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Follows the tip, or catches up with it.
    Follows,
    /// Responds, but its height does not change.
    Stalled,
    /// Does not respond.
    Unreachable(RpcFailure),
    /// Is not polled.
    Unpolled,
}

/// A simulated network, its records, and a judge that receives each record immediately.
#[derive(Clone)]
struct Sim {
    plan: Plan,
    at: u64,
    tip: u64,
    /// Whether the tip grows.
    live: bool,
    height: Vec<u64>,
    mode: Vec<Mode>,
    last_report: Vec<(u64, u64)>,
    /// The height at which trialnet lost its port-forward to the node.
    disconnected_at: Vec<Option<u64>>,
    /// Wrong hashes, by node and height.
    wrong_hashes: BTreeMap<(usize, u64), String>,
    /// The number of blocks by which a node's samples understate its height.
    understate_by: Vec<u64>,
    /// The node that reports that it is syncing, if any.
    syncing: Option<usize>,
    /// The version that each node reports.
    version: Vec<String>,
    /// Whether the nodes report their application state.
    states: bool,
    /// The finalized height that every node reports, up to its own height. A healthy chain has `u64::MAX`, because
    /// the end of a run waits for finality.
    finalized: Option<u64>,
    /// The height beyond which each node finalizes nothing.
    highest_finalized: Vec<u64>,
    /// The validators that sign each new block, if the chain shows them.
    signers: Option<Vec<usize>>,
    /// The last peers and validators of each node, which the observer records again if an expectation tests them.
    repeated: BTreeMap<(String, Query), Record>,
    records: Vec<TimedRecord>,
    judge: Judge,
    findings: Vec<Finding>,
}

fn plan(nodes: usize) -> Plan {
    let names: Vec<String> = (0..nodes).map(|i| format!("validator-{i}")).collect();
    let node = |name: &String| Node {
        name: name.clone().into(),
        group: "validator".into(),
        role: Role::Validator,
        power: 10,
        version: "1".to_owned(),
        config: BTreeMap::new(),
        start: Start::Auto,
        resources: trialnet_model::Resources::default(),
        signs_as: None,
        twin_of: None,
        sync: trialnet_model::SyncMode::Blocks,
    };
    Plan {
        explore: trialnet_model::plan::explore::SearchSpace::default(),
        format: STORED_FORMAT,
        scenario: "test".to_owned(),
        description: None,
        seed: 7,
        key_secret: None,
        backend: BackendKind::Memory,
        kubernetes: trialnet_model::Kubernetes::default(),
        network: Network {
            chain: "devnode".to_owned(),
            consensus: ConsensusModel::Bft,
            jails: false,
            definition: None,
            version: "1".to_owned(),
            block_time: Ms(BLOCK),
            initial_height: Some(1),
            persistence: Persistence::Volume,
            overrides: trialnet_model::plan::overrides::Overrides::default(),
            app: None,
            keys: trialnet_model::Keys::Seed,
            attach: None,
            config: BTreeMap::new(),
            nodes: names.iter().map(node).collect(),
            links: (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| (a, b))).collect(),
            ..Network::default()
        },
        versions: indexmap::IndexMap::new(),
        timeouts: Timeouts {
            start: Ms::secs(30),
            run: Ms::secs(600),
            settle: Ms::secs(5),
            stop: None,
        },
        invariants: Invariants {
            assertions: false,
            max_stall: Ms::secs(3),
            max_lag: 5,
            max_finality_stall: None,
            disabled: std::collections::BTreeSet::new(),
            continue_on_failure: false,
        },
        steps: Vec::new(),
        outcome: None,
        sent_steps: 0,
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

/// Returns four validators, and node 4 as a full node whose only peer is node 3.
fn plan_with_leaf_node() -> Plan {
    let mut plan = plan(5);
    (plan.network.nodes[4].role, plan.network.nodes[4].power) = (Role::Full, 0);
    plan.network.links.retain(|&(a, b)| b != 4 || a == 3);
    plan
}

const fn node_id(index: usize) -> NodeId {
    NodeId::from_index(index)
}

fn names(nodes: &[usize]) -> Vec<NodeName> {
    nodes.iter().map(|i| format!("validator-{i}").into()).collect()
}

/// Adds steps to a plan. Each `with_*` method returns the index of the new step.
trait PlanExt {
    fn step(&mut self, id: Option<&str>, action: Action) -> usize;
    fn with_fault(&mut self, id: &str, kind: Disruption, targets: &[usize], duration: FaultDuration) -> usize;
    fn with_split(&mut self, id: &str, sides: &[&[usize]]) -> usize;
    fn with_delay(&mut self, id: &str, latency: u64) -> usize;
    fn with_load(&mut self, rate: f64, nodes: &[usize], duration: u64) -> usize;
    fn with_expect(&mut self, condition: Condition, nodes: Option<&[usize]>, window: Window) -> usize;
    fn with_heal(&mut self, id: &str) -> usize;
    fn fault_mut(&mut self, step: usize) -> &mut Fault;
}

impl PlanExt for Plan {
    fn fault_mut(&mut self, step: usize) -> &mut Fault {
        match &mut self.steps[step].action {
            Action::Fault(fault) => fault,
            other => panic!("no fault: {other:?}"),
        }
    }

    fn step(&mut self, id: Option<&str>, action: Action) -> usize {
        let index = self.steps.len();
        self.steps.push(Step {
            index,
            id: id.map(Into::into),
            name: None,
            when: None,
            during: None,
            change: None,
            continue_on_failure: false,
            background: false,
            allow: Vec::new(),
            fails_with: None,
            line: 1 + index,
            action,
        });
        index
    }

    fn with_fault(&mut self, id: &str, kind: Disruption, targets: &[usize], duration: FaultDuration) -> usize {
        let fault = sample::fault(id, kind, Targets::Nodes(names(targets)), duration);
        self.step(Some(id), Action::Fault(fault))
    }

    fn with_split(&mut self, id: &str, sides: &[&[usize]]) -> usize {
        let kind = sample::partition(sides.iter().map(|side| names(side)).collect());
        let all: Vec<usize> = sides.concat();
        self.with_fault(id, kind, &all, FaultDuration::UntilHealed)
    }

    /// Adds a delay on all links that lasts until it is healed.
    fn with_delay(&mut self, id: &str, latency: u64) -> usize {
        let nodes: Vec<usize> = (0..self.network.nodes.len()).collect();
        let name = |node: usize| self.network.nodes[node].name.clone();
        let links = self.network.links.iter();
        let kind = sample::delay(links.map(|&(a, b)| (name(a), name(b))).collect(), Ms(latency), Ms(0));
        self.with_fault(id, kind, &nodes, FaultDuration::UntilHealed)
    }

    /// Adds a load of `rate` transactions per second to these nodes for `duration` milliseconds.
    fn with_load(&mut self, rate: f64, nodes: &[usize], duration: u64) -> usize {
        let load = Load {
            checked: false,
            generation: None,
            service: None,
            id: "l".into(),
            rate,
            ramp: Vec::new(),
            size: 100,
            nodes: names(nodes),
            duration: Some(Ms(duration)),
            call: None,
        };
        self.step(Some("l"), Action::Load(load))
    }

    fn with_expect(&mut self, condition: Condition, nodes: Option<&[usize]>, window: Window) -> usize {
        let nodes = nodes.map(names);
        self.step(
            None,
            Action::Expect(Expect {
                condition,
                nodes,
                window,
                any_node: false,
            }),
        )
    }

    fn with_heal(&mut self, id: &str) -> usize {
        self.step(
            None,
            Action::Heal {
                faults: vec![id.into()],
            },
        )
    }
}

impl Sim {
    /// Starts a network and runs it until it is ready.
    fn up(plan: &Plan) -> Self {
        let mut sim = Self::begin(plan);
        sim.ready();
        sim
    }

    fn begin(plan: &Plan) -> Self {
        let nodes = plan.network.nodes.len();
        let auto = |node: &Node| match node.start {
            Start::Auto => Mode::Follows,
            Start::Manual => Mode::Unreachable(RpcFailure::Refused),
        };
        let mut sim = Self {
            plan: plan.clone(),
            at: 0,
            tip: 0,
            live: true,
            height: vec![0; nodes],
            mode: plan.network.nodes.iter().map(auto).collect(),
            last_report: vec![(u64::MAX, 0); nodes],
            disconnected_at: vec![None; nodes],
            wrong_hashes: BTreeMap::new(),
            understate_by: vec![0; nodes],
            syncing: None,
            version: vec!["1".to_owned(); nodes],
            states: true,
            finalized: None,
            highest_finalized: vec![u64::MAX; nodes],
            signers: None,
            repeated: BTreeMap::new(),
            records: Vec::new(),
            judge: Judge::new(plan),
            findings: Vec::new(),
        };
        sim.push(Record::Begin {
            format: STORED_FORMAT,
            trialnet: "0".to_owned(),
            run: "r".to_owned(),
            scenario: plan.scenario.clone(),
            seed: plan.seed,
            backend: plan.backend,
            wall: 0,
        });
        sim.push(Record::Phase(Phase::Preparing));
        sim.push(Record::Phase(Phase::Starting));
        for i in 0..nodes {
            if sim.mode[i] == Mode::Follows {
                sim.started(i, 1);
            }
        }
        sim
    }

    fn ready(&mut self) {
        self.run(400);
        assert!(
            self.judge.view().is_ready(),
            "{:?}",
            self.judge.view().waiting_for_ready()
        );
        self.push(Record::Ready);
        self.push(Record::Phase(Phase::Running));
    }

    fn push(&mut self, record: Record) {
        match &record {
            Record::Peers { node, .. } => self.repeated.insert((node.to_string(), Query::Peers), record.clone()),
            Record::Validators { node, .. } => self
                .repeated
                .insert((node.to_string(), Query::Validators), record.clone()),
            _ => None,
        };
        let record = TimedRecord {
            at: Ms(self.at),
            record,
        };
        self.findings.extend(self.judge.feed(&record));
        // A tick follows each round of polls.
        if self.judge.view.nodes.observed_node(&record.record).is_none() {
            let cached = self.judge.view.quorum.clone();
            self.judge.view.recompute_quorum();
            assert_eq!(self.judge.view.quorum, cached, "`QuorumInputs` lacks an input");
            self.check_current_faults();
        }
        if let Some(due) = self.judge.next_due() {
            assert!(due > Ms(self.at), "due {due} is not later than {}", self.at);
        }
        self.records.push(record);
    }

    /// Checks that the current faults include each one that can still matter, and none that has recovered.
    fn check_current_faults(&self) {
        let faults = &self.judge.view.faults;
        let now = Ms(self.at);
        for tracked in faults.iter() {
            let id = &tracked.fault().id;
            let is_listed = faults.current().any(|other| other.id() == tracked.id());
            assert_eq!(is_listed, tracked.is_current(), "{id}");
            let matters = tracked.may_be_in_effect(now) || tracked.is_certain(now) || tracked.is_active(now);
            assert!(is_listed || !matters && tracked.awaited_catch_up().is_none(), "{id}");
        }
    }

    /// Simulates `time` milliseconds. Each node is polled every 200 ms, and unchanged responses are recorded once a
    /// second.
    fn run(&mut self, time: u64) {
        for _ in 0..time / BLOCK {
            self.at += BLOCK;
            if self.live {
                self.tip += 1;
            }
            for i in 0..self.height.len() {
                self.poll(i);
            }
            if let Some(signers) = self.signers.clone().filter(|_| self.live) {
                self.sign(&signers);
            }
            self.repeat_tested_queries();
            self.push(Record::Tick);
        }
    }

    /// Records the participants of every further block.
    fn follow_participation(&mut self, signers: &[usize]) {
        self.push(Record::ParticipationFollowed {
            proposers: true,
            signers: true,
        });
        self.signers = Some(signers.to_vec());
    }

    /// Records who has signed the block below the tip. The signers take turns to propose.
    fn sign(&mut self, signers: &[usize]) {
        let (height, signers) = (self.tip - 1, names(signers));
        self.push(Record::Participation {
            height,
            proposer: signers.get(height as usize % signers.len()).cloned(),
            round: Some(0),
            signers,
        });
    }

    fn repeat_tested_queries(&mut self) {
        let is_tested = |step: &Step| match &step.action {
            Action::Expect(expect) => expect.condition.traits().query.is_some(),
            _ => false,
        };
        if !self.at.is_multiple_of(1000) || !self.plan.steps.iter().any(is_tested) {
            return;
        }
        for mut record in self.repeated.clone().into_values() {
            record.map_sent_time(|_| Ms(self.at));
            self.push(record);
        }
    }

    fn poll(&mut self, i: usize) {
        let mut before = self.height[i];
        // A node keeps following the chain while its port-forward is down.
        let disconnected = matches!(
            self.mode[i],
            Mode::Unreachable(RpcFailure::PortForward | RpcFailure::Opening)
        );
        if disconnected || self.mode[i] == Mode::Follows {
            self.height[i] = self.tip.min(before + 10).max(before);
        }
        if disconnected {
            self.disconnected_at[i].get_or_insert(before);
        } else if let Some(height) = self.disconnected_at[i].take() {
            before = height;
        }
        let heartbeat = self.at >= self.last_report[i].1 + 1000;
        match self.mode[i] {
            Mode::Unpolled => {}
            Mode::Unreachable(cause) => {
                if heartbeat || self.last_report[i].0 != u64::MAX {
                    self.last_report[i] = (u64::MAX, self.at);
                    self.rpc_failure(i, cause);
                }
            }
            Mode::Follows | Mode::Stalled => {
                if heartbeat || self.last_report[i].0 != self.height[i] {
                    self.last_report[i] = (self.height[i], self.at);
                    let shown = self.height[i].saturating_sub(self.understate_by[i]);
                    self.sample(i, shown);
                }
                if self.height[i] > before {
                    if self.plan.network.records_branches() {
                        self.branch(i);
                    }
                    self.headers(i, before + 1, self.height[i]);
                    if self.states {
                        self.state(i, self.height[i], &format!("S{}", self.height[i]));
                    }
                }
            }
        }
    }

    fn hash(&self, i: usize, height: u64) -> String {
        let lie = self.wrong_hashes.get(&(i, height)).cloned();
        lie.unwrap_or_else(|| {
            if height == 0 {
                String::new()
            } else {
                format!("B{height}")
            }
        })
    }

    fn sample(&mut self, i: usize, height: u64) {
        self.sample_at(i, height, self.at);
    }

    fn sample_at(&mut self, i: usize, height: u64, sent: u64) {
        let hash = self.hash(i, height);
        self.push(Record::Sample(Sample {
            node: format!("validator-{i}").into(),
            sent: Ms(sent),
            took: Ms(2),
            height,
            finalized: self
                .finalized
                .map(|finalized| finalized.min(height).min(self.highest_finalized[i])),
            hash,
            catching_up: self.syncing == Some(i),
            version: self.version.get(i).cloned().unwrap_or_default(),
            chain: "c".to_owned(),
        }));
    }

    fn rpc_failure(&mut self, i: usize, cause: RpcFailure) {
        self.push(Record::RpcFailure {
            node: format!("validator-{i}").into(),
            sent: Ms(self.at),
            cause,
            detail: "words".to_owned(),
        });
    }

    fn headers(&mut self, i: usize, from: u64, to: u64) {
        let header = |height: u64| Header {
            height,
            hash: self.hash(i, height),
            parent: if height < 2 {
                String::new()
            } else {
                format!("B{}", height - 1)
            },
            time: "t".to_owned(),
            has_evidence: false,
        };
        let headers = (from..=to).map(header).collect();
        self.push(Record::Headers {
            node: format!("validator-{i}").into(),
            sent: Ms(self.at),
            headers,
        });
    }

    fn state(&mut self, i: usize, height: u64, hash: &str) {
        self.push(Record::AppState {
            node: format!("validator-{i}").into(),
            sent: Ms(self.at),
            height,
            hash: hash.to_owned(),
        });
    }

    fn started(&mut self, i: usize, generation: u32) {
        self.node(
            i,
            NodeEvent::Started {
                component: "node".to_owned(),
                pid: 100 + generation,
                generation,
                version: "1".to_owned(),
            },
        );
    }

    fn exited(&mut self, i: usize, requested: bool) {
        self.component_exited(i, "node", requested);
    }

    fn component_exited(&mut self, i: usize, component: &str, requested: bool) {
        self.node(
            i,
            NodeEvent::Exited {
                component: component.to_owned(),
                pid: 101,
                generation: 1,
                code: (!requested).then_some(13),
                signal: requested.then_some(9),
                requested,
                tail: vec!["first words".to_owned(), "last words".to_owned()],
                cause: None,
            },
        );
    }

    fn node(&mut self, i: usize, event: NodeEvent) {
        self.push(Record::Node {
            node: format!("validator-{i}").into(),
            event,
        });
    }

    fn began(&mut self, step: usize) {
        self.push(Record::Step {
            step,
            state: StepState::Began,
        });
    }

    fn ended(&mut self, step: usize) {
        self.push(Record::Step {
            step,
            state: StepState::Ended,
        });
    }

    fn fault(&mut self, id: &str, state: FaultState) {
        let targets = match self.plan.fault(id).map(|fault| fault.targets.clone()) {
            Some(Targets::Nodes(targets)) => targets,
            _ => Vec::new(),
        };
        self.push(Record::Fault {
            id: id.into(),
            state,
            targets,
            detail: "seen by a probe".to_owned(),
            evidence: Vec::new(),
        });
    }

    /// Runs a fault step until the fault is verified.
    fn inject(&mut self, step: usize) {
        let id = self.plan.steps[step].id.clone().expect("faults have ids here");
        self.began(step);
        for state in [FaultState::Planned, FaultState::Injected, FaultState::Verified] {
            self.fault(&id, state);
        }
        self.ended(step);
    }

    /// Reverts a fault and verifies the revert.
    fn revert(&mut self, id: &str) {
        self.fault(id, FaultState::Reverted);
        self.fault(id, FaultState::RevertVerified);
    }

    /// Runs a kill step on a node.
    fn kill(&mut self, step: usize, i: usize) {
        let id = self.plan.steps[step].id.clone().expect("faults have ids here");
        self.began(step);
        self.fault(&id, FaultState::Planned);
        self.exited(i, true);
        self.mode[i] = Mode::Unreachable(RpcFailure::Refused);
        self.fault(&id, FaultState::Injected);
        self.fault(&id, FaultState::Verified);
        self.ended(step);
    }

    fn restart(&mut self, id: &str, i: usize) {
        self.started(i, 2);
        self.mode[i] = Mode::Follows;
        self.revert(id);
    }

    /// Runs an `expect` step for `time` milliseconds and returns its outcome.
    fn expect(&mut self, step: usize, time: u64) -> StepOutcome {
        self.began(step);
        self.run(time);
        self.push(Record::LogsRead {
            step: Some(step),
            gaps: BTreeMap::new(),
        });
        let answer = self.judge.step_outcome(step);
        self.ended(step);
        answer
    }

    /// Settles and tears down the network, and returns the report.
    fn finish(&mut self) -> Report {
        self.push(Record::Phase(Phase::Settling));
        self.run(2000);
        self.tear_down()
    }

    /// Describes what the final recovery still needs from the nodes.
    fn describe_unsettled(&self) -> String {
        let view = self.judge.view();
        let nodes = view.recovery().settling().into_iter().flatten();
        crate::text::join_list(nodes.filter_map(|(i, state)| view.recovery().describe_settling(i, state)))
    }

    /// Answers the audit's requests to the nodes that respond.
    fn audit(&mut self) {
        self.push(Record::Phase(Phase::Auditing));
        for request in self.judge.audit_requests() {
            let i = self.plan.node_index(&request.node).unwrap();
            if !matches!(self.mode[i], Mode::Follows | Mode::Stalled) {
                continue;
            }
            for height in request.heights {
                match request.query {
                    Query::Headers => self.headers(i, height, height),
                    _ if self.states => self.state(i, height, &format!("S{height}")),
                    _ => {}
                }
            }
        }
        for (id, tx) in self.judge.view().txs.by_id().clone() {
            for node in self.judge.view().nodes.names(tx.committed().keys()) {
                self.push(Record::CommitsRechecked {
                    id: id.clone(),
                    node,
                    confirmed: 1,
                    lost: Vec::new(),
                    pruned: 0,
                    unanswered: 0,
                });
            }
        }
    }

    /// Records that a node has exited with `code` after SIGTERM.
    fn stopped(&mut self, i: usize, code: i32) {
        self.node(
            i,
            NodeEvent::Exited {
                component: "node".to_owned(),
                pid: 101,
                generation: 1,
                code: Some(code),
                signal: None,
                requested: true,
                tail: Vec::new(),
                cause: None,
            },
        );
    }

    /// Ends the run as the engine does: with an audit and a shutdown if it has reached the final recovery.
    fn tear_down(&mut self) -> Report {
        let run = &self.judge.view().run;
        if run.settling().is_some() && run.auditing().is_none() && !self.judge.should_stop() {
            self.audit();
        }
        self.push(Record::Phase(Phase::TearingDown));
        for node in self.judge.awaited_shutdowns() {
            self.stopped(self.plan.node_index(&node).unwrap(), 0);
        }
        self.at += 100;
        self.push(Record::End);
        self.report()
    }

    /// Returns the report of a new judge for the serialized plan and records.
    fn replay(&self) -> Report {
        let plan: Plan = serde_json::from_str(&serde_json::to_string(&self.plan).unwrap()).unwrap();
        let mut judge = Judge::new(&plan);
        for record in &self.records {
            judge.feed(&serde_json::from_str(&serde_json::to_string(record).unwrap()).unwrap());
        }
        judge.report()
    }

    /// Returns the report, and checks that replaying the serialized records gives the same one. Outside the full suite,
    /// a test replays only its first report and every tenth after it.
    fn report(&self) -> Report {
        thread_local!(static REPORTS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
        let report = self.judge.report();
        let number = REPORTS.replace(REPORTS.get() + 1);
        if number.is_multiple_of(10) || trialnet_testutil::suite::is_full_suite() {
            assert_eq!(self.replay(), report, "the offline report equals the live one");
        }
        // Every finding in the report was also returned by `feed`.
        for finding in &report.findings {
            let is_same = |found: &&Finding| found.code == finding.code && found.step == finding.step;
            let is_derived = finding.code == "run/incomplete" || finding.code == "liveness/fatal-error";
            assert!(
                is_derived || self.findings.iter().any(|found| is_same(&found)),
                "not announced: {finding:?}"
            );
        }
        report
    }
}

#[track_caller]
fn assert_passed(report: &Report) {
    assert_eq!(report.verdict, Verdict::Passed, "{:#?}", report.findings);
    assert!(report.findings.is_empty());
    assert_eq!(report.coverage.compared, report.coverage.total);
    assert!(
        report.steps.iter().all(|step| step.state == verdict::StepEnd::Ok),
        "{:#?}",
        report.steps
    );
}

/// Asserts that exactly one finding has this code and that its class is the verdict, and returns it.
#[track_caller]
fn assert_finding<'a>(report: &'a Report, code: &str, class: Class, node: Option<usize>) -> &'a Finding {
    let all: Vec<&Finding> = report.findings.iter().filter(|finding| finding.code == code).collect();
    let [finding] = all.as_slice() else {
        panic!("one {code} in {:#?}", report.findings)
    };
    assert_eq!(finding.class, class, "{finding:#?}");
    assert_eq!(
        finding.node,
        node.map(|i| format!("validator-{i}").into()),
        "{finding:#?}"
    );
    assert_eq!(report.verdict, class, "{:#?}", report.findings);
    assert!(trialnet_model::codes::find(code).is_some());
    assert!(!finding.observed.is_empty());
    finding
}

/// Asserts that the report has only this finding, and returns it.
#[track_caller]
fn assert_only_finding<'a>(report: &'a Report, code: &str, class: Class, node: Option<usize>) -> &'a Finding {
    assert_eq!(report.findings.len(), 1, "{:#?}", report.findings);
    assert_finding(report, code, class, node)
}

/// Summarizes each finding as its class, code, node, height and step.
fn summarize(findings: &[Finding]) -> Vec<String> {
    let describe = |finding: &Finding| {
        let node = finding.node.as_ref().map(|node| node.replace("validator-", " of "));
        let height = finding.height.map(|height| format!(" at {height}"));
        let step = finding.step.map(|step| format!(" in step {step}"));
        let details: String = [node, height, step].into_iter().flatten().collect();
        format!("{:?} {}{details}", finding.class, finding.code)
    };
    findings.iter().map(describe).collect()
}

/// Returns the states of a check, each with the number of its nodes.
fn states(report: &Report, name: &str) -> Vec<(ObligationState, usize)> {
    let check = report.checks.iter().find(|check| check.name == name).unwrap();
    check
        .obligations
        .iter()
        .map(|obligation| (obligation.state, obligation.nodes.len()))
        .collect()
}

fn extent<'a>(report: &'a Report, name: &str) -> &'a str {
    &report.checks.iter().find(|check| check.name == name).unwrap().extent
}

/// Returns a plan in which a fatal log line is no failure by itself, and only explains others.
fn plan_without_restarts_check() -> Plan {
    let mut plan = plan(4);
    plan.invariants.disabled.insert(Invariant::Restarts);
    plan
}

fn log_line(sim: &mut Sim, i: usize, pattern: &str, line: &str) {
    sim.push(Record::Log {
        node: format!("validator-{i}").into(),
        component: "node".to_owned(),
        pattern: pattern.to_owned(),
        line: line.to_owned(),
        written: None,
    });
}

fn at_least(least: u64) -> Bounds {
    Bounds {
        at_least: Some(least),
        at_most: None,
    }
}

fn at_most(most: u64) -> Bounds {
    Bounds {
        at_least: None,
        at_most: Some(most),
    }
}

/// Returns the record of an infrastructure error, optionally on a validator.
fn infra_record(code: &str, node: Option<usize>, message: &str) -> Record {
    let error = InfraError::new(serde_json::from_value(code.into()).unwrap(), message);
    match node {
        Some(i) => error.on_node(format!("validator-{i}")).into(),
        None => error.into(),
    }
}

fn parse_code(code: &str) -> trialnet_model::codes::FindingCode {
    serde_json::from_value(code.into()).unwrap()
}
