//! The texts in which the terminal shows a [`RunState`]: the status lines, and the names of steps and faults.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use itertools::Itertools;
use trialnet_model::duration::format_seconds;
use trialnet_model::record::{FaultState, Phase};
use trialnet_model::{Ms, StepId, count};

use crate::describe::title;
use crate::node_names::format_node_names;
use crate::state::{ActiveFault, NodeState, RunState};
use crate::step_lines::label;
use crate::text::{ellipsize, keyword, strip_controls};

/// The live status lists each node separately if the network has at most this many nodes.
const FEW_NODES: usize = 6;
/// Maximum number of distinct heights that the status line lists with their nodes. Nodes further behind are counted.
const MAX_HEIGHTS: usize = 3;
/// Maximum number of lines about what the nodes are waiting for.
const MAX_WAITS: usize = 6;

impl RunState {
    /// Formats the time since the network became ready, as `+4.0s`, or before that the time since the run started.
    pub(crate) fn clock(&self) -> String {
        match self.ready {
            Some(ready) => format!("+{}", self.format_age(ready)),
            None => format_seconds(self.now),
        }
    }

    fn format_age(&self, since: Ms) -> String {
        format_seconds(self.now.since(since))
    }

    /// Formats a step as `step 3/8: the chain runs`.
    pub(crate) fn step_name(&self, step: usize) -> String {
        let title = self.plan.steps.get(step).map(title).unwrap_or_default();
        format!("{}: {}", self.step_number(step), ellipsize(&title, 70))
    }

    /// Formats a step as `step 3/8`.
    pub(crate) fn step_number(&self, step: usize) -> String {
        if self.plan.is_sent(step) {
            return format!("step {}", step + 1);
        }
        format!("step {}/{}", step + 1, self.plan.steps.len() - self.plan.sent_steps)
    }

    /// Returns the display name of the kind of the fault `id`, such as `kill`; `fault` if the plan has no such fault.
    pub(crate) fn fault_kind(&self, id: &str) -> &str {
        // The plan models a key move as an upgrade of two nodes.
        let key_moves = self.plan.upgrades().filter(|(_, upgrade)| upgrade.keys.is_some());
        let mut batches = key_moves.flat_map(|(_, upgrade)| &upgrade.batches);
        if batches.any(|batch| batch.forward.id == id) {
            return "key move";
        }
        self.plan.fault(id).map_or("fault", |fault| &fault.keyword)
    }

    /// Returns the status lines that the terminal redraws: the run's phase, and then either what the nodes are waiting
    /// for, or their heights and the active faults.
    pub(crate) fn frame(&self) -> Vec<String> {
        let phase = phase_name(self.phase().unwrap_or(Phase::Preparing));
        let describe = |(index, began): (&usize, &Ms)| {
            let label = self.plan.steps.get(*index).map(|step| label(&self.plan, step));
            let (number, age) = (self.step_number(*index), self.format_age(*began));
            format!("  {number}: {} ({age})", label.unwrap_or_default())
        };
        let (clock, steps) = (self.clock(), self.running_steps.iter().map(describe).join(""));
        let mut lines = vec![format!("{}  {phase}  {clock}{steps}", self.plan.title())];
        if self.is_starting() {
            lines.extend(self.waits().iter().map(|wait| format!("  {wait}")));
            return lines;
        }
        let faults = if self.active_faults.is_empty() {
            "none".to_owned()
        } else {
            self.describe_faults().join("; ")
        };
        lines.extend([format!("  nodes   {}", self.heights()), format!("  faults  {faults}")]);
        lines.extend((self.backend_wait.iter()).map(|reason| format!("  {}", strip_controls(reason))));
        lines
    }

    /// Describes what the starting nodes are waiting for, in one line for each reason.
    pub(crate) fn waits(&self) -> Vec<String> {
        if let Some(reason) = &self.backend_wait {
            return vec![strip_controls(reason).to_string()];
        }
        let mut by_reason: IndexMap<&str, Vec<&str>> = IndexMap::new();
        for (name, node) in self.nodes.iter().filter(|_| self.phase() == Some(Phase::Starting)) {
            let reason = match (node.state, &node.pod_wait) {
                (NodeState::NotStarted, _) => continue,
                (NodeState::Up, _) => "waiting for the first block",
                (_, Some(reason)) => reason,
                (NodeState::Down, None) => "exited",
                (NodeState::Starting | NodeState::Unreachable, None) => "waiting for an RPC response",
            };
            by_reason.entry(reason).or_default().push(name);
        }
        let describe =
            |(reason, nodes): (&&str, &Vec<&str>)| format!("{}: {}", format_node_names(nodes), strip_controls(reason));
        by_reason.iter().take(MAX_WAITS).map(describe).collect()
    }

    /// Like [`Self::heights`], for a line that has no other context.
    pub(crate) fn labelled_heights(&self) -> String {
        if self.nodes.len() <= FEW_NODES {
            return format!("heights: {}", self.heights());
        }
        self.heights()
    }

    /// Formats each node's height; in large networks, groups the nodes by height.
    fn heights(&self) -> String {
        if self.nodes.len() <= FEW_NODES {
            let mut nodes = self.nodes.iter().map(|(name, node)| {
                let version = node.version.as_ref().map(|version| format!(" ({version})"));
                match node.state {
                    NodeState::Up => format!("{name} {}{}", node.height, version.unwrap_or_default()),
                    state => format!("{name} {}{}", state.name(), version.unwrap_or_default()),
                }
            });
            return nodes.join(", ");
        }
        let mut up: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
        let mut others: BTreeMap<NodeState, Vec<&str>> = BTreeMap::new();
        for (name, node) in &self.nodes {
            match node.state {
                NodeState::Up => up.entry(node.height).or_default().push(name),
                state => others.entry(state).or_default().push(name),
            }
        }
        let highest = up.iter().rev().take(MAX_HEIGHTS);
        let highest = highest.map(|(height, nodes)| format!("height {height}: {}", format_node_names(nodes)));
        let lower: usize = up.values().rev().skip(MAX_HEIGHTS).map(Vec::len).sum();
        let lowest = up.keys().next().filter(|_| lower > 0);
        let lower = lowest.map(|lowest| format!("lower heights, down to {lowest}: {}", count(lower, "node")));
        let others = (others.iter()).map(|(state, nodes)| format!("{}: {}", state.name(), format_node_names(nodes)));
        highest.chain(lower).chain(others).join("; ")
    }

    fn describe_faults(&self) -> Vec<String> {
        let describe = |(id, fault): (&StepId, &ActiveFault)| {
            let (targets, age) = (format_node_names(&fault.targets), self.format_age(fault.since));
            format!(
                "{id} ({} on {targets}, {age}{})",
                self.fault_kind(id),
                fault_note(fault.state)
            )
        };
        self.active_faults.iter().map(describe).collect()
    }
}

/// Returns the text that follows the age of an active fault in this state.
const fn fault_note(state: FaultState) -> &'static str {
    match state {
        FaultState::Injected => ", not verified yet",
        FaultState::ManualHeal | FaultState::Reverted => ", reverting",
        FaultState::NoEffect => ", no effect",
        FaultState::ExceededScope => ", EXCEEDED SCOPE",
        FaultState::RevertFailed => ", NOT REVERTED",
        _ => "",
    }
}

impl NodeState {
    const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Starting => "starting",
            Self::Unreachable => "unreachable",
            Self::Down => "down",
            Self::NotStarted => "not started",
        }
    }
}

/// Returns the display name of a phase: `running`, `tearing down`.
pub(crate) fn phase_name(phase: Phase) -> String {
    keyword(&phase).replace(['-', '_'], " ")
}

#[cfg(test)]
mod tests {
    use trialnet_model::Plan;
    use trialnet_model::record::{Record, RpcFailure, StepState, TimedRecord};
    use trialnet_samples::run as sample;

    use super::*;

    fn state_after(plan: &Plan, records: impl IntoIterator<Item = TimedRecord>) -> RunState {
        let mut state = RunState::new(plan.clone());
        for record in records {
            state.apply_record(&record);
        }
        state
    }

    #[test]
    fn a_slow_port_forward_does_not_reduce_the_number_of_running_nodes() {
        let slow = Record::RpcFailure {
            node: "validator-0".into(),
            sent: Ms(200),
            cause: trialnet_model::record::RpcFailure::Opening,
            detail: String::new(),
        };
        let responses = (0..4).map(|index| sample::at(100, sample::status(&format!("validator-{index}"), 100, 1)));
        let shown = state_after(&sample::plan(), responses.chain([sample::at(2_200, slow)]));
        assert_eq!(shown.running_nodes(), 4);
    }

    #[test]
    fn a_small_network_is_shown_node_by_node() {
        let plan = sample::plan();
        let shown = state_after(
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
    fn each_starting_node_is_shown_with_what_it_waits_for() {
        let waiting = |node: &str, reason: Option<&str>| {
            let (node, reason) = (node.to_owned(), reason.map(str::to_owned));
            sample::at(
                10,
                Record::PodWaiting {
                    node: node.into(),
                    reason,
                },
            )
        };
        let records = [
            sample::at(0, Record::Phase(Phase::Starting)),
            waiting("validator-0", Some("waiting for a cluster node")),
            waiting("validator-1", Some("waiting for a cluster node")),
            waiting("validator-2", Some("waiting for a cluster node")),
            waiting("validator-2", None),
            sample::at(20, sample::status("validator-3", 20, 0)),
        ];
        assert_eq!(
            state_after(&sample::plan(), records).frame()[1..],
            [
                "  validator-0,1: waiting for a cluster node",
                "  validator-2: waiting for an RPC response",
                "  validator-3: waiting for the first block",
            ]
        );
    }

    #[test]
    fn a_wait_of_the_backend_is_shown_in_every_phase() {
        for phase in [Phase::Preparing, Phase::Starting, Phase::Running] {
            let reason = Some("waiting for the API server to respond".to_owned());
            let mut records = vec![
                sample::at(0, Record::Phase(phase)),
                sample::at(10, Record::BackendWaiting { reason }),
            ];
            let frame = state_after(&sample::plan(), records.clone()).frame();
            assert_eq!(frame.last().unwrap(), "  waiting for the API server to respond");

            records.push(sample::at(20, Record::BackendWaiting { reason: None }));
            let frame = state_after(&sample::plan(), records).frame();
            assert!(!frame.concat().contains("API server"), "{frame:?}");
        }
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
        let line = state_after(&plan, records).heights();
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
        let mut shown = RunState::new(plan);
        for (state, expected) in states {
            shown.apply_record(&sample::at(5, sample::fault("victim", state, &["validator-2"])));
            let on = shown.describe_faults();
            match expected {
                Some(text) => assert!(on.len() == 1 && on[0].contains(text), "{state:?}: {on:?}"),
                None => assert!(on.is_empty(), "{state:?}: {on:?}"),
            }
        }
    }
}
