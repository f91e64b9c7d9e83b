//! The state of a run after its events so far. The terminal, the control API and the HTML report all read it.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use trialnet_model::record::{
    Event, FaultState, NodeEvent, Phase, Record, Sample, StepState, TimedRecord, TxEvent, UpgradeState,
};
use trialnet_model::verdict::{Class, Finding};
use trialnet_model::{Capability, Ms, Network, Node, NodeName, Plan, Provider, Start, Step, StepId};

/// The state of one network of a run. Times are measured from the start of the run.
pub struct RunState {
    /// The plan, with the steps that have been sent to the run.
    pub plan: Plan,
    pub(crate) origin: Origin,
    /// The time of the latest record.
    pub(crate) now: Ms,
    /// The phases that have begun, in order, each with its start time.
    phases: Vec<(Phase, Ms)>,
    /// When the network became ready.
    pub ready: Option<Ms>,
    /// Whether the run has failed and its network stays up.
    pub is_held: bool,
    /// The type of the cluster; `None` until the backend has connected to one.
    pub(crate) provider: Option<Provider>,
    /// The operation that the backend is waiting for, such as a slow request to the API server.
    pub(crate) backend_wait: Option<String>,
    pub(crate) nodes: IndexMap<NodeName, NodeStatus>,
    /// The faults that are active or whose revert is not verified, in the order of their injection.
    pub(crate) active_faults: IndexMap<StepId, ActiveFault>,
    /// The IDs of the faults whose injection was verified, even if they have ended since.
    pub verified_faults: BTreeSet<StepId>,
    /// The IDs of the faults whose revert was verified, or that were skipped.
    pub ended_faults: BTreeSet<StepId>,
    /// The start time of each running step, by step index.
    pub(crate) running_steps: BTreeMap<usize, Ms>,
    /// The index of the scenario file's last step that has begun, not counting the load of the whole run.
    pub last_begun_step: Option<usize>,
    /// The findings, in the order in which the judge reported them.
    pub findings: Vec<Finding>,
    /// The IDs of the transactions that at least one node reports as committed.
    pub(crate) committed_txs: BTreeSet<StepId>,
    /// The validators against which a node has reported evidence.
    pub(crate) double_signers: BTreeSet<String>,
}

/// The contents of a run's first record.
#[derive(Default)]
pub(crate) struct Origin {
    /// The version of trialnet.
    pub(crate) trialnet: String,
    /// The run ID.
    pub(crate) run: String,
    /// The Unix time of the start, in milliseconds.
    pub(crate) wall: u64,
}

#[derive(Default)]
pub(crate) struct NodeStatus {
    pub(crate) state: NodeState,
    pub(crate) height: u64,
    /// The version that the node was upgraded or rolled back to, if any.
    pub(crate) version: Option<String>,
    /// When the node's process last started or exited, or its data was wiped. Responses to earlier requests are stale.
    changed: Ms,
    /// What the node's first pod is waiting for.
    pub(crate) pod_wait: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NodeState {
    /// The node responds.
    Up,
    /// The process is running and has not responded yet.
    #[default]
    Starting,
    /// The process is running but has stopped responding.
    Unreachable,
    /// The process has exited.
    Down,
    NotStarted,
}

pub(crate) struct ActiveFault {
    pub(crate) state: FaultState,
    pub(crate) targets: Vec<NodeName>,
    /// When the fault was injected.
    pub(crate) since: Ms,
}

impl RunState {
    /// Creates the state from before the first event of the network of `plan`.
    #[must_use]
    pub fn new(plan: Plan) -> Self {
        let initial_status = |node: &Node| {
            let mut status = NodeStatus::default();
            if node.start == Start::Manual {
                status.state = NodeState::NotStarted;
            }
            (node.name.clone(), status)
        };
        Self {
            origin: Origin::default(),
            now: Ms(0),
            phases: Vec::new(),
            ready: None,
            is_held: false,
            provider: None,
            backend_wait: None,
            nodes: plan.network.nodes.iter().map(initial_status).collect(),
            active_faults: IndexMap::new(),
            verified_faults: BTreeSet::new(),
            ended_faults: BTreeSet::new(),
            running_steps: BTreeMap::new(),
            last_begun_step: None,
            findings: Vec::new(),
            committed_txs: BTreeSet::new(),
            double_signers: BTreeSet::new(),
            plan,
        }
    }

    /// Updates the state from the network's next event.
    pub fn apply(&mut self, event: &Event) {
        match event {
            Event::Record(timed) => self.apply_record(timed),
            Event::Finding(found) => self.findings.push(Finding {
                network: self.plan.network_name.clone(),
                ..found.clone()
            }),
            Event::Step(_) | Event::Done(_) => {}
        }
    }

    pub(crate) fn apply_record(&mut self, TimedRecord { at, record }: &TimedRecord) {
        self.now = *at;
        match record {
            Record::Begin {
                trialnet, run, wall, ..
            } => {
                self.origin = Origin {
                    trialnet: trialnet.clone(),
                    run: run.clone(),
                    wall: *wall,
                }
            }
            Record::Phase(phase) => self.phases.push((*phase, *at)),
            Record::Ready => _ = self.ready.get_or_insert(*at),
            Record::Held => self.is_held = true,
            Record::Cluster { provider } => {
                self.provider.get_or_insert(*provider);
                let starts_nodes = self.plan.network_has(Capability::StartedByRun);
                for node in self.nodes.values_mut().filter(|_| starts_nodes) {
                    node.pod_wait
                        .get_or_insert_with(|| "waiting for the pod to be created".to_owned());
                }
            }
            Record::BackendWaiting { reason } => self.backend_wait.clone_from(reason),
            Record::StepSent(sent) => _ = self.plan.add_step(sent),
            Record::DoubleSign { validator, .. } => _ = self.double_signers.insert(validator.clone()),
            Record::Step { step, state } if !self.is_remote_step(*step) => self.apply_step(*step, state),
            Record::Fault { id, state, targets, .. } => self.apply_fault(id, *state, targets),
            Record::Tx {
                id,
                event: TxEvent::Committed { .. },
            } => _ = self.committed_txs.insert(id.clone()),
            Record::Sample(Sample { node, .. })
            | Record::Node { node, .. }
            | Record::RpcFailure { node, .. }
            | Record::PodWaiting { node, .. }
            | Record::Upgrade { node, .. } => {
                if let Some(status) = self.nodes.get_mut(node) {
                    status.apply(*at, record);
                }
            }
            _ => {}
        }
    }

    fn apply_step(&mut self, step: usize, state: &StepState) {
        if *state != StepState::Began {
            self.running_steps.remove(&step);
            return;
        }
        self.running_steps.insert(step, self.now);
        let is_whole_run_load = self.plan.whole_run_load().is_some_and(|load| load.index == step);
        if !is_whole_run_load && !self.plan.is_sent(step) {
            self.last_begun_step = self.last_begun_step.max(Some(step));
        }
    }

    fn apply_fault(&mut self, id: &StepId, state: FaultState, targets: &[NodeName]) {
        if id == Network::LATENCY_ID {
            return;
        }
        match state {
            FaultState::Verified => _ = self.verified_faults.insert(id.to_owned()),
            FaultState::RevertVerified | FaultState::Skipped => _ = self.ended_faults.insert(id.to_owned()),
            _ => {}
        }
        match state {
            FaultState::AlreadyEnded | FaultState::Skipped | FaultState::Dropped => {}
            FaultState::Planned | FaultState::RevertVerified => drop(self.active_faults.shift_remove(id)),
            FaultState::Injected
            | FaultState::Verified
            | FaultState::ManualHeal
            | FaultState::Reverted
            | FaultState::NoEffect
            | FaultState::ExceededScope
            | FaultState::RevertFailed => {
                let since = self.active_faults.get(id).map_or(self.now, |fault| fault.since);
                let targets = targets.to_vec();
                self.active_faults
                    .insert(id.to_owned(), ActiveFault { state, targets, since });
            }
        }
    }

    /// Returns the current or last phase; `None` until the first phase begins.
    #[must_use]
    pub fn phase(&self) -> Option<Phase> {
        self.phases.last().map(|(phase, _)| *phase)
    }

    /// Returns when `phase` began; `None` if it has not.
    pub(crate) fn start_of(&self, phase: Phase) -> Option<Ms> {
        self.phases.iter().find(|(other, _)| *other == phase).map(|(_, at)| *at)
    }

    /// Returns whether the network is still being started.
    pub(crate) fn is_starting(&self) -> bool {
        matches!(self.phase(), None | Some(Phase::Preparing | Phase::Starting))
    }

    /// Returns whether another network of the scenario runs the step with this index.
    pub(crate) fn is_remote_step(&self, step: usize) -> bool {
        self.plan.steps.get(step).and_then(Step::remote).is_some()
    }

    /// Returns the most severe class among the findings about the step with this index.
    pub(crate) fn worst_class_of(&self, step: usize) -> Option<Class> {
        let about_step = self.findings.iter().filter(|finding| finding.step == Some(step));
        about_step.map(|finding| finding.class).min()
    }

    /// Returns the ID of an active fault that keeps `node` from writing to its disk, and so may make it exit.
    pub(crate) fn disk_fault_of(&self, node: &str) -> Option<&StepId> {
        let on_node = self
            .active_faults
            .iter()
            .filter(|(_, fault)| fault.targets.iter().any(|target| target == node));
        on_node
            .map(|(id, _)| id)
            .find(|id| self.plan.fault(id).is_some_and(|fault| fault.impact().blocks_writes()))
    }

    /// Returns the number of nodes whose process runs. All of them have responded when the network becomes ready, even
    /// if a later poll has failed, or the event of a process's start arrived after its response.
    pub(crate) fn running_nodes(&self) -> usize {
        let runs = |node: &&NodeStatus| !matches!(node.state, NodeState::Down | NodeState::NotStarted);
        self.nodes.values().filter(runs).count()
    }
}

impl NodeStatus {
    /// Updates the node's state, height or version from a record about the node.
    fn apply(&mut self, at: Ms, record: &Record) {
        match record {
            Record::Sample(sample) if sample.sent >= self.changed => {
                (self.state, self.height) = (NodeState::Up, sample.height);
            }
            Record::RpcFailure { sent, .. } if self.state == NodeState::Up && *sent >= self.changed => {
                self.state = NodeState::Unreachable;
            }
            Record::PodWaiting { reason, .. } => self.pod_wait.clone_from(reason),
            Record::Upgrade { to, state, .. } if *state == UpgradeState::Replaced => self.version = Some(to.clone()),
            Record::Node { event, .. } => match event {
                NodeEvent::Started { .. } => {
                    (self.state, self.changed, self.pod_wait) = (NodeState::Starting, at, None)
                }
                NodeEvent::Exited { .. } => (self.state, self.changed) = (NodeState::Down, at),
                NodeEvent::Wiped => (self.height, self.changed) = (0, at),
                NodeEvent::Damaged { .. } => {}
            },
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;

    #[test]
    fn a_fault_stays_verified_after_it_has_ended() {
        let mut state = RunState::new(sample::plan());
        for fault_state in [FaultState::Injected, FaultState::Verified, FaultState::RevertVerified] {
            state.apply_record(&sample::at(5, sample::fault("victim", fault_state, &["validator-2"])));
        }
        assert!(state.active_faults.is_empty());
        assert!(state.verified_faults.contains("victim") && state.ended_faults.contains("victim"));
    }

    #[test]
    fn a_sent_step_does_not_advance_the_scenario_file() {
        let mut plan = sample::plan();
        plan.sent_steps = 1;
        let sent = plan.steps.len() - 1;
        let mut state = RunState::new(plan);
        for step in [1, sent] {
            state.apply_record(&sample::at(5, sample::step(step, StepState::Began)));
        }
        assert_eq!(state.last_begun_step, Some(1));
        assert_eq!(state.running_steps.len(), 2);
    }
}
