//! The live status of a run, computed by folding its events.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use trialnet_model::record::{
    Event, FaultState, NodeEvent, Phase, Record, StepState, TimedRecord, TxEvent, UpgradeState,
};
use trialnet_model::verdict::Class;
use trialnet_model::{Ms, NodeName, Plan, Start};

use super::describe::{count, ellipsize, fault_kind_name, format_node_names, format_seconds, title};

/// Networks up to this size are shown node by node.
const FEW_NODES: usize = 6;
/// Maximum number of distinct heights shown; nodes at lower heights are grouped.
const MAX_HEIGHTS: usize = 3;

/// The displayed state of a run.
#[derive(Clone, Debug)]
pub struct View {
    scenario: String,
    titles: Vec<String>,
    /// The phase; `None` before the first.
    pub phase: Option<Phase>,
    /// The last record's time.
    pub now: Ms,
    /// When the network was ready.
    pub ready: Option<Ms>,
    nodes: IndexMap<NodeName, NodeView>,
    faults: IndexMap<String, FaultView>,
    /// The running steps and their start times.
    steps: BTreeMap<usize, Ms>,
    /// The steps with findings, and the most severe class of each.
    pub failed: BTreeMap<usize, Class>,
    /// Ids of transactions that some node reports as committed.
    pub committed: BTreeSet<String>,
}

#[derive(Clone, Debug)]
struct NodeView {
    state: NodeState,
    height: u64,
    /// The version that the node was upgraded or rolled back to, if any.
    version: Option<String>,
    /// When its process last started or exited. Responses to earlier requests come from the previous process.
    changed: Ms,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NodeState {
    /// The node responds.
    Up,
    /// The process is running and has not responded yet.
    Starting,
    /// The process is running but has stopped responding.
    Unreachable,
    /// The process has exited.
    Down,
    /// It was never started.
    NotStarted,
}

#[derive(Clone, Debug)]
struct FaultView {
    kind: &'static str,
    targets: Vec<NodeName>,
    since: Ms,
    state: FaultState,
}

impl View {
    /// Creates the view for a run that has not started.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let node = |start| NodeView {
            state: match start {
                Start::Auto => NodeState::Starting,
                Start::Manual => NodeState::NotStarted,
            },
            height: 0,
            version: None,
            changed: Ms(0),
        };
        Self {
            scenario: plan.scenario.clone(),
            titles: plan.steps.iter().map(title).collect(),
            phase: None,
            now: Ms(0),
            ready: None,
            nodes: plan
                .network
                .nodes
                .iter()
                .map(|n| (n.name.clone(), node(n.start)))
                .collect(),
            faults: plan
                .every_fault()
                .map(|fault| {
                    let view = FaultView {
                        kind: fault_kind_name(plan, fault),
                        targets: Vec::new(),
                        since: Ms(0),
                        state: FaultState::Planned,
                    };
                    (fault.id.clone(), view)
                })
                .collect(),
            steps: BTreeMap::new(),
            failed: BTreeMap::new(),
            committed: BTreeSet::new(),
        }
    }

    /// Applies an event.
    pub fn event(&mut self, event: &Event) {
        match event {
            Event::Record(stamped) => self.record(stamped),
            Event::Finding(finding) => {
                if let Some(step) = finding.step {
                    let worst = self.failed.entry(step).or_insert(finding.class);
                    *worst = finding.class.min(*worst);
                }
            }
            Event::Done(_) => {}
        }
    }

    fn record(&mut self, TimedRecord { at, record }: &TimedRecord) {
        self.now = *at;
        match record {
            Record::Phase(phase) => self.phase = Some(*phase),
            Record::Ready => self.ready = Some(*at),
            Record::Node { node, event } => self.node(node, event, *at),
            Record::Sample(sample) => {
                if let Some(view) = self.nodes.get_mut(&sample.node)
                    && sample.sent >= view.changed
                {
                    view.state = NodeState::Up;
                    view.height = sample.height;
                }
            }
            Record::RpcFailure { node, sent, .. } => {
                if let Some(view) = self.nodes.get_mut(node)
                    && view.state == NodeState::Up
                    && *sent >= view.changed
                {
                    view.state = NodeState::Unreachable;
                }
            }
            Record::Step { step, state } => match state {
                StepState::Waiting => {}
                StepState::Began => {
                    self.steps.insert(*step, *at);
                }
                StepState::Ended => {
                    self.steps.remove(step);
                }
                StepState::Failed { class, .. } => {
                    self.steps.remove(step);
                    self.failed.insert(*step, *class);
                }
            },
            Record::Fault { id, state, targets, .. } => self.fault(id, *state, targets, *at),
            Record::Upgrade { node, to, state, .. } => {
                if let Some(view) = self.nodes.get_mut(node)
                    && *state == UpgradeState::Replaced
                {
                    view.version = Some(to.clone());
                }
            }
            Record::Tx {
                id,
                event: TxEvent::Committed { .. },
            } => {
                self.committed.insert(id.clone());
            }
            Record::Begin { .. }
            | Record::Headers { .. }
            | Record::InvalidResponse { .. }
            | Record::AppState { .. }
            | Record::Peers { .. }
            | Record::Validators { .. }
            | Record::PollDelay { .. }
            | Record::Observer { .. }
            | Record::Log { .. }
            | Record::LogsFollowed
            | Record::LogsRead { .. }
            | Record::Membership { .. }
            | Record::Proposal { .. }
            | Record::Tx { .. }
            | Record::Balances { .. }
            | Record::Load { .. }
            | Record::Followed { .. }
            | Record::Committed { .. }
            | Record::Tick
            | Record::InfraError { .. }
            | Record::Interrupted { .. }
            | Record::End => {}
        }
    }

    fn node(&mut self, node: &str, event: &NodeEvent, at: Ms) {
        let Some(view) = self.nodes.get_mut(node) else { return };
        match event {
            NodeEvent::Started { .. } => view.state = NodeState::Starting,
            NodeEvent::Exited { .. } => view.state = NodeState::Down,
            NodeEvent::Wiped => view.height = 0,
            NodeEvent::Damaged { .. } => return,
        }
        view.changed = at;
    }

    fn fault(&mut self, id: &str, state: FaultState, targets: &[NodeName], at: Ms) {
        let Some(view) = self.faults.get_mut(id) else { return };
        match state {
            FaultState::AlreadyEnded | FaultState::Skipped | FaultState::Dropped => return,
            FaultState::Planned | FaultState::Injected => view.since = at,
            FaultState::Verified
            | FaultState::ManualHeal
            | FaultState::Reverted
            | FaultState::RevertVerified
            | FaultState::NoEffect
            | FaultState::ExceededScope
            | FaultState::RevertFailed => {}
        }
        view.state = state;
        view.targets = targets.to_vec();
    }

    /// Formats a time: relative to *ready* with a `+`, or before that, relative to the start.
    #[must_use]
    pub fn clock(&self, at: Ms) -> String {
        match self.ready {
            Some(ready) => format!("+{}", format_seconds(at.since(ready).0)),
            None => format_seconds(at.0),
        }
    }

    /// Formats a step as `step 3/8: the chain runs`.
    #[must_use]
    pub fn step_name(&self, step: usize) -> String {
        let title = self.titles.get(step).map_or("", String::as_str);
        format!("{}: {}", self.step_number(step), ellipsize(title, 70))
    }

    /// Formats a step as `step 3/8`.
    #[must_use]
    pub fn step_number(&self, step: usize) -> String {
        format!("step {}/{}", step + 1, self.titles.len())
    }

    /// Returns a running step's elapsed time; `None` if it is not running.
    #[must_use]
    pub fn step_time(&self, step: usize) -> Option<Ms> {
        self.steps.get(&step).map(|began| self.now.since(*began))
    }

    /// Returns the number of nodes that respond.
    #[must_use]
    pub fn responding_nodes(&self) -> usize {
        self.nodes.values().filter(|node| node.state == NodeState::Up).count()
    }

    /// Returns the three lines of the live status: phase, nodes and active faults.
    #[must_use]
    pub fn frame(&self) -> Vec<String> {
        let phase = self.phase.map_or("preparing", phase_name);
        let steps = self.steps.keys().map(|&step| {
            let time = self.step_time(step).unwrap_or_default();
            format!("{} ({})", self.step_name(step), format_seconds(time.0))
        });
        let head = [self.scenario.clone(), phase.to_owned(), self.clock(self.now)];
        let head: Vec<String> = head.into_iter().chain(steps).collect();
        let faults = self.active_faults();
        let faults = if faults.is_empty() {
            "none".to_owned()
        } else {
            faults.join("; ")
        };
        vec![
            head.join("  "),
            format!("  nodes   {}", self.heights()),
            format!("  faults  {faults}"),
        ]
    }

    /// Formats each node's height; in large networks, groups the nodes by height.
    #[must_use]
    pub fn heights(&self) -> String {
        if self.nodes.len() <= FEW_NODES {
            let nodes = self.nodes.iter().map(|(name, node)| {
                let version = node.version.as_ref().map(|version| format!(" ({version})"));
                let version = version.unwrap_or_default();
                match node.state {
                    NodeState::Up => format!("{name} {}{version}", node.height),
                    state => format!("{name} {}{version}", state_name(state)),
                }
            });
            return nodes.collect::<Vec<_>>().join(", ");
        }
        let mut up: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        let mut others: BTreeMap<NodeState, Vec<&str>> = BTreeMap::new();
        for (name, node) in &self.nodes {
            match node.state {
                NodeState::Up => up.entry(node.height).or_default().push(name),
                state => others.entry(state).or_default().push(name),
            }
        }
        let lower: usize = up.iter().rev().skip(MAX_HEIGHTS).map(|(_, nodes)| nodes.len()).sum();
        let mut parts: Vec<String> = up
            .iter()
            .rev()
            .take(MAX_HEIGHTS)
            .map(|(height, nodes)| format!("height {height}: {}", format_node_names(nodes)))
            .collect();
        if lower > 0 {
            let lowest = up.keys().next().copied().unwrap_or_default();
            parts.push(format!("down to {lowest}: {}", count(lower, "node")));
        }
        parts.extend(
            others
                .iter()
                .map(|(state, nodes)| format!("{}: {}", state_name(*state), format_node_names(nodes))),
        );
        parts.join("; ")
    }

    /// Describes each fault that is active or whose revert is not verified, with its targets and age.
    #[must_use]
    pub fn active_faults(&self) -> Vec<String> {
        self.faults
            .iter()
            .filter_map(|(id, fault)| {
                let note = match fault.state {
                    FaultState::Planned
                    | FaultState::RevertVerified
                    | FaultState::AlreadyEnded
                    | FaultState::Skipped
                    | FaultState::Dropped => return None,
                    FaultState::Injected => ", not verified yet",
                    FaultState::Verified => "",
                    FaultState::ManualHeal | FaultState::Reverted => ", reverting",
                    FaultState::NoEffect => ", no effect",
                    FaultState::ExceededScope => ", EXCEEDED SCOPE",
                    FaultState::RevertFailed => ", NOT REVERTED",
                };
                let age = format_seconds(self.now.since(fault.since).0);
                Some(format!(
                    "{id} ({} on {}, {age}{note})",
                    fault.kind,
                    format_node_names(&fault.targets)
                ))
            })
            .collect()
    }
}

/// Returns the display name of a phase.
#[must_use]
pub const fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Preparing => "preparing",
        Phase::Starting => "starting",
        Phase::Running => "running",
        Phase::Settling => "settling",
        Phase::TearingDown => "tearing down",
    }
}

const fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Up => "up",
        NodeState::Starting => "starting",
        NodeState::Unreachable => "unreachable",
        NodeState::Down => "down",
        NodeState::NotStarted => "not started",
    }
}

#[cfg(test)]
mod tests {
    use trialnet_model::record::RpcFailure;

    use super::super::sample;
    use super::*;

    fn view(plan: &Plan, records: impl IntoIterator<Item = TimedRecord>) -> View {
        let mut view = View::new(plan);
        for record in records {
            view.event(&Event::Record(record));
        }
        view
    }

    #[test]
    fn a_small_network_is_shown_node_by_node() {
        let plan = sample::plan();
        let shown = view(
            &plan,
            [
                sample::at(0, Record::Phase(Phase::Running)),
                sample::at(1_000, Record::Ready),
                sample::at(1_100, sample::status("validator-0", 1_100, 7)),
                sample::at(1_200, sample::status("validator-1", 1_200, 6)),
                sample::at(1_300, sample::exited("validator-2", true)),
                sample::at(1_400, sample::status("validator-2", 1_250, 6)),
                sample::at(2_000, sample::fault("victim", FaultState::Injected, &["validator-2"])),
                sample::at(4_500, sample::step(1, StepState::Began)),
                sample::at(5_000, Record::Tick),
            ],
        );
        assert_eq!(
            shown.frame(),
            [
                "kill-one  running  +4.0s  step 2/6: one validator dies (0.5s)",
                "  nodes   validator-0 7, validator-1 6, validator-2 down, validator-3 starting, full-0 not started",
                "  faults  victim (kill on validator-2, 3.0s, not verified yet)",
            ]
        );
    }

    #[test]
    fn a_hundred_nodes_fit_on_a_line() {
        let plan = sample::wide_plan();
        let mut records: Vec<TimedRecord> = plan
            .network
            .nodes
            .iter()
            .enumerate()
            .map(|(index, node)| {
                let height = if index % 10 == 3 { 41 } else { 42 };
                sample::at(10, sample::status(&node.name, 10, height))
            })
            .collect();
        records.push(sample::at(20, sample::exited("validator-0", false)));
        records.push(sample::at(
            30,
            Record::RpcFailure {
                node: "full-1".into(),
                sent: Ms(30),
                cause: RpcFailure::Timeout,
                detail: String::new(),
            },
        ));
        let line = view(&plan, records).heights();
        insta::assert_snapshot!(line);
    }

    #[test]
    fn a_fault_is_shown_until_its_revert_is_verified() {
        let plan = sample::plan();
        let states = [
            (FaultState::Planned, None),
            (FaultState::Injected, Some("not verified yet")),
            (FaultState::Verified, Some("victim (kill on validator-2, 0.0s)")),
            (FaultState::Reverted, Some("reverting")),
            (FaultState::RevertFailed, Some("NOT REVERTED")),
            (FaultState::RevertVerified, None),
        ];
        let mut shown = View::new(&plan);
        for (state, expected) in states {
            shown.event(&Event::Record(sample::at(
                5,
                sample::fault("victim", state, &["validator-2"]),
            )));
            let on = shown.active_faults();
            match expected {
                Some(text) => assert!(on.len() == 1 && on[0].contains(text), "{state:?}: {on:?}"),
                None => assert!(on.is_empty(), "{state:?}: {on:?}"),
            }
        }
    }
}
