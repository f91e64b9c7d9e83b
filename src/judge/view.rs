//! The state of the nodes, faults and steps, as the records show it. Checks read it; it reports no findings.
//!
//! The *quorum height* is the height that a quorum of nodes has reached; the *max height* is the highest on any node.
//! Neither ever decreases. On a chain that builds blocks without a quorum, one validator raises the quorum height.
//!
//! The exact time at which a fault starts or ends is unknown, so each check makes the assumption that favors the chain.
//! The chain may halt from the start of a fault's injection until its revert is verified. It must halt only from the
//! fault's verification until the revert begins.

mod chaos;
pub(crate) mod double_signs;
pub(crate) mod fault_scope;
pub(crate) mod faults;
mod finality;
mod invalid_responses;
pub(crate) mod load;
mod logs;
mod membership;
pub(crate) mod nodes;
pub(crate) mod processes;
pub(crate) mod settle;
mod signatures;
mod steps;
pub(crate) mod txs;
pub(crate) mod upgrade;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use trialnet_model::codes::{FindingCode, InfraCode};
use trialnet_model::quorum::NetworkModel;
use trialnet_model::record::{Phase, ProposalState, Query, Record, Sample, TimedRecord};
use trialnet_model::{Invariant, Ms, NodeName, Plan, Start};

use crate::effects::net_of;
use crate::findings::DraftFinding;
use crate::join_list;
use crate::view::double_signs::DoubleSignTrack;
use crate::view::faults::FaultTrack;
use crate::view::faults::views::{LivenessView, SafetyView};
use crate::view::finality::FinalityTrack;
use crate::view::logs::Logs;
use crate::view::membership::MembershipTrack;
use crate::view::nodes::{Heights, NodeTrack};
use crate::view::settle::Settle;
use crate::view::signatures::Signatures;
use crate::view::steps::StepTrack;
use crate::view::txs::TxTrack;
use crate::view::upgrade::Upgrades;

/// The error codes for a pod or the run's namespace being deleted or evicted by something other than trialnet.
const DELETIONS: [InfraCode; 3] = [InfraCode::PodDeleted, InfraCode::PodEvicted, InfraCode::NamespaceGone];

/// The errors that mean that trialnet has lost control of the nodes, so that liveness can no longer be judged.
const INFRA_LOST_CODES: [InfraCode; 3] = [InfraCode::DiskLost, InfraCode::SupervisorExited, InfraCode::LeaseLost];

/// The state of a run after the records so far.
#[derive(Clone, Debug)]
pub struct View {
    pub(crate) plan: Arc<Plan>,
    /// The plan's network with the current voting powers.
    pub(crate) net: NetworkModel,
    by_name: HashMap<String, usize>,
    pub(crate) now: Ms,
    pub(crate) run: RunTrack,
    /// What the latest record has changed, where the record alone does not show that.
    pub(crate) change: Option<Change>,
    // Observations.
    /// The nodes and then the services, by target index. A service or a twin never counts as `started`, so that no
    /// check of the chain waits for it.
    pub(crate) nodes: Vec<NodeTrack>,
    pub(crate) heights: Heights,
    /// The number of confirmations after which a block counts as final; 0 with instant finality.
    pub(crate) finality_depth: u64,
    pub(crate) finality: FinalityTrack,
    pub(crate) logs: Logs,
    pub(crate) txs: BTreeMap<String, TxTrack>,
    /// The first evidence against each validator, by the name of the node that has its key or else by its address.
    double_signs: BTreeMap<String, DoubleSignTrack>,
    /// `None` if the chain does not show which validators signed a block.
    signatures: Option<Signatures>,
    // Actions.
    pub(crate) faults: Vec<FaultTrack>,
    pub(crate) liveness_view: LivenessView,
    pub(crate) safety_view: SafetyView,
    views_stale: bool,
    pub(crate) steps: Vec<StepTrack>,
    /// The progress of each step that changes the validator set, by step index.
    memberships: BTreeMap<usize, MembershipTrack>,
    pub(crate) upgrades: Upgrades,
    pub(crate) settle: Settle,
}

/// An event that follows from a record and the state before it. Nodes are given by index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The node has answered a status poll, and no later poll was answered first.
    Sampled(usize),
    /// A status poll of the node has failed, and no later poll was answered first.
    PollFailed(usize),
    /// A process has exited by itself, and no fault accounts for that.
    UnexpectedExit(usize),
    /// A process has been started for this number of times, and no step or fault accounts for that.
    UnexpectedRestart(usize, u32),
    /// Trialnet has terminated a process of a node that no step targets.
    UntargetedStop(usize),
    /// The node no longer has a transaction that it had reported at this height.
    TxLost(usize, u64),
    /// The chain has committed its first evidence against a validator, whose node may be unknown.
    DoubleSign(Option<usize>, String),
}

/// When each phase of the run began, and the conditions that affect the whole run.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunTrack {
    pub(crate) begun: Option<Ms>,
    pub(crate) starting: Option<Ms>,
    pub(crate) ready: Option<Ms>,
    /// The quorum height when the network became ready.
    pub(crate) ready_height: u64,
    pub(crate) settling: Option<Ms>,
    pub(crate) auditing: Option<Ms>,
    /// When the teardown began. Later responses of the nodes are ignored.
    pub(crate) closed: Option<Ms>,
    pub(crate) ended: Option<Ms>,
    pub(crate) interrupted: bool,
    /// The other network of the scenario whose failure ended this network's run early, if any.
    pub(crate) stopped_by: Option<String>,
    /// Whether the infrastructure that ran the nodes is gone, so that liveness is no longer judged.
    pub(crate) infra_lost: bool,
    /// A pod or the namespace was deleted externally, which explains whatever happens to the nodes afterwards.
    pub(crate) deleted_externally: bool,
}

impl View {
    pub(crate) fn new(plan: &Plan) -> Self {
        let nodes = (0..plan.network.nodes.len()).map(|i| NodeTrack::new(plan, i));
        Self {
            plan: Arc::new(plan.clone()),
            net: net_of(plan),
            by_name: plan.target_names().cloned().zip(0..).collect(),
            now: Ms(0),
            run: RunTrack::default(),
            change: None,
            nodes: nodes.chain(plan.services.iter().map(NodeTrack::of_service)).collect(),
            heights: Heights::default(),
            finality_depth: trialnet_model::effects::finality_depth(plan),
            finality: FinalityTrack::default(),
            logs: Logs::default(),
            txs: BTreeMap::new(),
            double_signs: BTreeMap::new(),
            signatures: None,
            faults: FaultTrack::all(plan),
            liveness_view: LivenessView::default(),
            safety_view: SafetyView::default(),
            views_stale: true,
            steps: vec![StepTrack::default(); plan.steps.len()],
            memberships: BTreeMap::new(),
            upgrades: Upgrades::default(),
            settle: Settle::default(),
        }
    }

    /// Updates the state from the next record.
    pub(crate) fn apply(&mut self, record: &TimedRecord) {
        self.now = self.now.max(record.at);
        self.change = None;
        self.refresh_views();
        if self.run.closed.is_none() {
            self.observe(&record.record);
        }
        self.apply_event(&record.record);
        self.refresh_views();
    }

    /// Returns the times at which a fault or a node's time to catch up expires.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Ms> {
        let faults = self.faults.iter().flat_map(|tracked| {
            let reverted = tracked.revert_verified.filter(|_| tracked.recovered.is_none());
            [
                reverted.map(|at| at + tracked.recovery_timeout),
                tracked.certain_until(),
            ]
        });
        faults.chain(self.nodes.iter().map(|node| node.join_by)).flatten()
    }

    /// Returns the sample that the latest record has added, with the index of its node.
    pub(crate) fn new_sample(&self) -> Option<(usize, &Sample)> {
        match self.change {
            Some(Change::Sampled(i)) => Some((i, self.nodes[i].last.as_ref()?)),
            _ => None,
        }
    }

    /// Returns the height that a quorum of nodes has reached.
    #[must_use]
    pub const fn quorum_height(&self) -> u64 {
        self.heights.quorum
    }

    /// Returns the last height that a node reported.
    #[must_use]
    pub fn height(&self, node: &str) -> Option<u64> {
        self.nodes[self.node_index(node)?].height()
    }

    /// Whether a quorum has committed a block, and every node that starts automatically responds to RPC.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        // This runs for every record, and describing a large network is slow.
        let responds = |node: &NodeTrack| !node.started || node.last.is_some();
        self.heights.quorum > 0 && self.chain_nodes().iter().all(responds) && self.waiting_for_ready().is_none()
    }

    /// Whether every running node is within `max_lag` blocks of the quorum height; always `true` if `max_lag` is
    /// disabled. At startup, a node may lag only because its pod started later than the others.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let mut started = self.chain_nodes().iter().filter(|node| node.alive == Some(true));
        self.is_disabled(Invariant::MaxLag) || started.all(|node| self.has_joined(node.max_height))
    }

    /// Whether startup is over, so that a process exit counts as a failure of the chain. Startup is over once the
    /// network is ready, or once the chain has a block and every started node has responded.
    pub(crate) fn is_past_startup(&self) -> bool {
        let responded = self.nodes.iter().all(|node| !node.started || node.last.is_some());
        self.run.ready.is_some() || self.heights.quorum > 0 && responded
    }

    /// Whether a newly started node at `height` has caught up.
    fn has_joined(&self, height: u64) -> bool {
        height > 0 && self.heights.quorum.saturating_sub(height) <= self.plan.invariants.max_lag
    }

    /// Describes what is missing before the network [is ready](Self::is_ready); `None` if nothing is.
    #[must_use]
    pub fn waiting_for_ready(&self) -> Option<String> {
        let auto = |i: &usize| self.plan.network.nodes[*i].start == Start::Auto;
        let missing = |i: &usize| auto(i) && (self.nodes[*i].last.is_none() || self.nodes[*i].rpc_failure.is_some());
        let missing: Vec<usize> = self.nodes_where(|i| missing(&i));
        if !missing.is_empty() {
            let missing = join_list(missing.into_iter().map(|i| self.nodes[i].describe()));
            return Some(format!("responses from {missing}"));
        }
        if self.heights.quorum == 0 {
            return Some(format!("the first block; {}", self.describe_heights()));
        }
        // A node reports the first block before it writes the genesis state to disk, and does not respond meanwhile.
        let (network, first) = (&self.plan.network, self.plan.network.initial_height.unwrap_or(1));
        let is_loading = |i: usize| auto(&i) && self.nodes[i].max_height <= first;
        (network.overrides.genesis_source.is_some() && (0..network.nodes.len()).any(is_loading))
            .then(|| format!("the second block of every node; {}", self.describe_heights()))
    }

    /// Updates the state from a record that counts only before the teardown, such as a poll result.
    fn observe(&mut self, record: &Record) {
        if let Some(i) = self.observed_node(record) {
            self.observe_node(i, record);
        }
        match record {
            Record::Reorg { depth, .. } => self.finality.count_reorg(*depth),
            Record::Tx { id, event } => self.on_tx(id, event),
            Record::DoubleSign {
                height,
                validator,
                signed_height,
                ..
            } => self.on_double_sign(validator, *signed_height, *height),
            Record::Tombstoned { validator, slashed } => self.on_tombstone(validator, slashed),
            Record::SignersFollowed => self.signatures = Some(Signatures::default()),
            Record::Signers { height, validators } => self.on_signers(*height, validators),
            Record::Load { id, .. }
            | Record::LoadBlock { id, .. }
            | Record::LoadTxResult { id, .. }
            | Record::Followed { id }
            | Record::CommitsRechecked { id, .. }
            | Record::Committed { id, .. } => self.on_load(id, record),
            Record::Upgrade {
                id,
                node,
                from,
                to,
                rollback,
                state,
            } => self.on_upgrade(id, node, (from, to), *rollback, state),
            Record::Membership { id, node, power, state } => self.on_membership(id, node, *power, state),
            Record::Interrupted { .. } => self.run.interrupted = true,
            Record::Stopped { network } => {
                self.run.interrupted = true;
                self.run.stopped_by = Some(network.clone());
            }
            _ => {}
        }
    }

    /// Updates the state of node `i` from a record about it, such as a poll result or a process exit.
    fn observe_node(&mut self, i: usize, record: &Record) {
        let node = &mut self.nodes[i];
        node.track_invalid_responses(record);
        match record {
            Record::Sample(sample) => self.on_sample(i, sample),
            Record::RpcFailure {
                sent, cause, detail, ..
            } => self.on_rpc_failure(i, *sent, *cause, detail),
            Record::Headers { headers, .. } => {
                let heights = headers.iter().map(|header| header.height).filter(|height| *height > 0);
                self.heights.lowest_header = heights.chain(self.heights.lowest_header).min();
            }
            Record::Peers { count, sent, .. } => {
                node.answered.insert(Query::Peers, (*sent, self.now));
                node.peers = Some(*count);
                // On an attached network, the liveness view depends on whether the nodes form a full mesh.
                self.views_stale |= node.max_peers < node.peers;
                node.max_peers = node.max_peers.max(node.peers);
            }
            Record::Validators {
                sent, height, powers, ..
            } => {
                node.answered.insert(Query::Validators, (*sent, self.now));
                self.on_validator_set(i, *height, powers);
            }
            Record::Node { event, .. } => self.on_node_event(i, event),
            Record::Supervisor { responds, .. } => {
                node.supervisor_silent = !responds;
                self.views_stale = true;
            }
            Record::Diagnosis { round, error, .. } => {
                node.round = *round;
                node.frequent_error.clone_from(error);
            }
            _ => {}
        }
    }

    /// Processes a record that holds an action, a lifecycle event or a log line, including during the teardown.
    fn apply_event(&mut self, record: &Record) {
        match record {
            Record::Begin { .. } => self.run.begun = self.run.begun.or(Some(self.now)),
            Record::Phase(phase) => self.enter_phase(*phase),
            Record::Ready if self.run.ready.is_none() => {
                self.run.ready = Some(self.now);
                self.run.ready_height = self.heights.quorum;
                self.views_stale = true;
            }
            Record::StepSent(sent) => self.add_step(sent),
            Record::Step { step, state } => self.on_step_state(*step, state),
            Record::Fault {
                id,
                state,
                targets,
                detail,
                ..
            } => self.on_fault_state(id, *state, targets, detail),
            Record::Proposal { id, height, state, .. } if *state == ProposalState::Passed => {
                self.upgrades.proposals.push((id.clone(), *height));
                self.attribute_plan_halts();
            }
            Record::Log {
                node,
                pattern,
                line,
                written,
                ..
            } => {
                if let Some(i) = self.node_index(node) {
                    self.on_log_line(i, pattern, line, written.unwrap_or(self.now));
                }
            }
            Record::LogsRead { step, gaps } => {
                self.logs.reads.insert(*step, gaps.clone());
            }
            Record::InfraError(error) if !self.tolerates(error.code()) => {
                self.run.deleted_externally |= self.ends_with_deletion(error.code());
                self.run.infra_lost |= self.run.deleted_externally || INFRA_LOST_CODES.contains(&error.code());
                self.on_infra_error(error.node().and_then(|name| self.node_index(name)));
            }
            Record::End => self.run.ended = self.run.ended.or(Some(self.now)),
            _ => {}
        }
    }

    fn enter_phase(&mut self, phase: Phase) {
        let now = Some(self.now);
        match phase {
            Phase::Starting => self.run.starting = self.run.starting.or(now),
            Phase::Settling => {
                self.run.settling = self.run.settling.or(now);
                self.begin_settle();
            }
            Phase::Auditing => self.run.auditing = self.run.auditing.or(now),
            Phase::TearingDown => self.run.closed = self.run.closed.or(now),
            Phase::Preparing | Phase::Running => {}
        }
    }

    /// Drops the assumption of the scenario that a finding has disproved, if any.
    pub(crate) fn on_finding(&mut self, draft: &DraftFinding) {
        match draft.code {
            FindingCode::Infra(InfraCode::Jailed | InfraCode::AttachPowers) => self.on_infra_error(draft.node),
            FindingCode::ExpectMaxUnavailable => {
                // The chain is not to blame if it loses its quorum now.
                for tracked in self.faults.iter_mut().filter(|tracked| tracked.step == draft.step) {
                    tracked.fault.max_unavailable = None;
                }
                self.views_stale = true;
            }
            _ => {}
        }
    }

    fn on_infra_error(&mut self, node: Option<usize>) {
        if let Some(i) = node {
            self.nodes[i].has_infra_error = true;
        }
        // The component that maintained a fault may have released it.
        self.mark_ending(|_| true);
    }

    /// Whether an infrastructure error with this code is expected now.
    pub(crate) fn tolerates(&self, code: InfraCode) -> bool {
        // The teardown removes the node agents and the pods at the same time, and ends the leases.
        self.accepts_deletion(code)
            || matches!(code, InfraCode::DiskLost | InfraCode::LeaseLost) && self.run.closed.is_some()
    }

    /// Whether `code` means that something other than trialnet removed a pod or the namespace, and the run must end.
    #[must_use]
    pub fn ends_with_deletion(&self, code: InfraCode) -> bool {
        DELETIONS.contains(&code) && !self.accepts_deletion(code)
    }

    /// Whether `code` reports a pod deletion that the scenario tolerates. A scenario tolerates pod deletions if it
    /// has attached pods and disables the `restarts` invariant.
    fn accepts_deletion(&self, code: InfraCode) -> bool {
        code == InfraCode::PodDeleted && self.plan.has_attached_nodes() && self.is_disabled(Invariant::Restarts)
    }

    /// Returns the index of the node that `record` describes; `None` if the record is not an observation of a node.
    pub(crate) fn observed_node(&self, record: &Record) -> Option<usize> {
        match record {
            Record::Sample(Sample { node, .. })
            | Record::RpcFailure { node, .. }
            | Record::InvalidResponse { node, .. }
            | Record::Headers { node, .. }
            | Record::AppState { node, .. }
            | Record::Pruned { node, .. }
            | Record::Peers { node, .. }
            | Record::Validators { node, .. }
            | Record::Node { node, .. }
            | Record::Supervisor { node, .. }
            | Record::Diagnosis { node, .. }
            | Record::Reading { node, .. }
            | Record::CpuWait { node, .. }
            | Record::Balances { node, .. } => self.node_index(node),
            _ => None,
        }
    }

    pub(crate) fn node_index(&self, node: &str) -> Option<usize> {
        self.by_name.get(node).copied()
    }

    pub(crate) fn node_indices(&self, names: &[NodeName]) -> Vec<usize> {
        names.iter().filter_map(|name| self.node_index(name)).collect()
    }

    /// Returns the nodes without the services.
    pub(crate) fn chain_nodes(&self) -> &[NodeTrack] {
        &self.nodes[..self.plan.network.nodes.len()]
    }

    pub(crate) fn is_service(&self, i: usize) -> bool {
        self.plan.service_at(i).is_some()
    }

    /// Returns the indices of the nodes that satisfy `filter`, without the services.
    pub(crate) fn nodes_where(&self, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        (0..self.chain_nodes().len()).filter(|i| filter(*i)).collect()
    }

    pub(crate) fn is_disabled(&self, invariant: Invariant) -> bool {
        self.plan.invariants.disabled.contains(&invariant)
    }

    /// Lists the last height of each started node, for messages.
    pub(crate) fn describe_heights(&self) -> String {
        join_list(self.nodes.iter().filter(|node| node.started).map(NodeTrack::describe))
    }

    /// Converts `at` to milliseconds after the network became ready; negative for earlier times. If the network has not
    /// become ready, the time of the last record is used as zero.
    pub(crate) fn since_ready(&self, at: Ms) -> i64 {
        let signed = |ms: Ms| i64::try_from(ms.0).unwrap_or(i64::MAX);
        signed(at) - signed(self.run.ready.unwrap_or(self.now))
    }
}
