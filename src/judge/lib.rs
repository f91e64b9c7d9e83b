//! The judge: computes a run's findings and verdict from its records. It has no clock and no I/O, so judging a stored
//! run gives the same result as judging it live.
//!
//! All times come from the records: [`TimedRecord::at`] is when a record was received, and `sent` is when a node was
//! polled. Late responses are ordered by `sent`. The *quorum height* is the height that a quorum of nodes has reached;
//! the *max height* is the highest on any node. Neither ever decreases. On a chain that builds blocks without a quorum,
//! one validator is enough to raise the quorum height.
//!
//! The exact time at which a fault starts or ends is unknown, so each check makes the assumption that favors the chain.
//! Liveness checks consider the faults that *may* be in effect: from the start of the step until the targets have
//! caught up or the recovery timeout expires. The check that nodes without a quorum commit no blocks considers only the
//! faults that are *certainly* active: from verification until the revert begins.

mod agreement;
mod chaos;
mod conflicts;
mod double_signs;
mod effects;
mod evidence;
mod exhaustion;
mod expect;
mod faults;
mod finality;
mod findings;
mod infra;
mod invalid_responses;
mod liveness;
mod load;
mod logs;
mod membership;
mod nodes;
mod processes;
mod report;
mod rollout;
mod settle;
mod starvation;
mod steps;
mod txs;
mod upgrade;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use trialnet_model::quorum::NetworkModel;
use trialnet_model::record::{Phase, ProposalState, Record, Sample, TimedRecord};
use trialnet_model::verdict::Finding;
use trialnet_model::{Invariant, Ms, NodeName, Plan, Start};

use crate::conflicts::Agreement;
use crate::effects::net_of;
use crate::exhaustion::Exhaustion;
use crate::faults::FaultTrack;
use crate::faults::views::{LivenessView, SafetyView};
use crate::finality::FinalityTrack;
use crate::findings::{DraftFinding, FindingLog};
use crate::logs::Logs;
use crate::membership::MembershipTrack;
use crate::nodes::{Heights, NodeTrack};
use crate::settle::Settle;
pub use crate::steps::StepOutcome;
use crate::steps::StepTrack;
use crate::txs::TxTrack;
use crate::upgrade::Upgrades;
pub use crate::upgrade::{GateStatus, HaltStatus};

/// The longest time between two polls of a node that counts as continuous observation. The observer records each node
/// at least once a second.
const MAX_GAP: Ms = Ms(3000);

/// Processes a run's records in order, and derives the findings and the verdict from them.
#[derive(Clone, Debug)]
pub struct Judge {
    plan: Arc<Plan>,
    /// The plan's network with the current voting powers.
    net: NetworkModel,
    by_name: HashMap<String, usize>,
    now: Ms,
    run: RunTrack,
    // Observations.
    /// The nodes and then the services, by target index. A service or a twin never counts as `started`, so that no
    /// check of the chain waits for it.
    nodes: Vec<NodeTrack>,
    heights: Heights,
    agreement: Agreement,
    /// The number of confirmations after which a block counts as final; 0 with instant finality.
    finality_depth: u64,
    finality: FinalityTrack,
    logs: Logs,
    exhaustion: Exhaustion,
    txs: BTreeMap<String, TxTrack>,
    /// The first evidence against each validator, by the name of the node that has its key or else by its address.
    double_signs: BTreeMap<String, double_signs::DoubleSignTrack>,
    starvation: starvation::Starvation,
    // Actions.
    faults: Vec<FaultTrack>,
    liveness_view: LivenessView,
    safety_view: SafetyView,
    views_stale: bool,
    steps: Vec<StepTrack>,
    /// The indices of the `expect` steps that have started and are undecided.
    open: Vec<usize>,
    /// The progress of each step that changes the validator set, by step index.
    memberships: BTreeMap<usize, MembershipTrack>,
    upgrades: Upgrades,
    settle: Settle,
    findings: FindingLog,
}

/// When each phase of the run began, and the conditions that affect the whole run.
#[derive(Clone, Debug, Default)]
struct RunTrack {
    begun: Option<Ms>,
    starting: Option<Ms>,
    ready: Option<Ms>,
    /// The quorum height when the network became ready.
    ready_height: u64,
    running: Option<Ms>,
    settling: Option<Ms>,
    /// When the teardown began. The judge ignores observations of nodes after this time.
    closed: Option<Ms>,
    ended: Option<Ms>,
    interrupted: bool,
    /// The other network of the scenario whose failure ended this network's run early, if any.
    stopped_by: Option<String>,
    /// The first chain ID that any node reported. All other nodes must report the same one.
    chain_id: Option<String>,
    /// Whether the infrastructure that ran the nodes is gone, so that liveness is no longer judged.
    infra_lost: bool,
    /// A pod or the namespace was deleted externally, which explains whatever happens to the nodes afterwards.
    deleted_externally: bool,
    /// Whether a finding already reports that the chain's voting powers differ from the scenario's.
    power_mismatch: bool,
}

impl Judge {
    /// Creates a judge for `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let nodes = (0..plan.network.nodes.len()).map(|i| NodeTrack::new(plan, i));
        Self {
            plan: Arc::new(plan.clone()),
            net: net_of(plan),
            by_name: plan.target_names().cloned().zip(0..).collect(),
            now: Ms(0),
            run: RunTrack::default(),
            nodes: nodes.chain(plan.services.iter().map(NodeTrack::of_service)).collect(),
            heights: Heights::default(),
            agreement: Agreement::default(),
            finality_depth: trialnet_model::effects::finality_depth(plan),
            finality: FinalityTrack::default(),
            logs: Logs::default(),
            exhaustion: Exhaustion::default(),
            txs: BTreeMap::new(),
            double_signs: BTreeMap::new(),
            starvation: starvation::Starvation::default(),
            faults: FaultTrack::all(plan),
            liveness_view: LivenessView::default(),
            safety_view: SafetyView::default(),
            views_stale: true,
            steps: vec![StepTrack::default(); plan.steps.len()],
            open: Vec::new(),
            memberships: BTreeMap::new(),
            upgrades: Upgrades::default(),
            settle: Settle::default(),
            findings: FindingLog::default(),
        }
    }

    /// Processes one record and returns the new findings.
    ///
    /// A recurring problem is returned only the first time. [`Judge::report`] counts the repetitions, and may blame a
    /// different node for a hash conflict if later records show which node was wrong.
    pub fn feed(&mut self, record: &TimedRecord) -> Vec<Finding> {
        self.now = self.now.max(record.at);
        self.refresh_views();
        if self.run.closed.is_none() {
            self.track_exhaustion(&record.record);
            self.observe(&record.record);
        }
        self.apply_event(&record.record);
        self.refresh_views();
        if self.run.closed.is_none() && !matches!(record.record, Record::Headers { .. } | Record::AppState { .. }) {
            self.evaluate_expectations(sent_at(&record.record).unwrap_or(self.now));
            self.check_stall();
            self.check_settle_timeout();
            self.check_chaos_recovery();
        }
        self.confirm_exhaustion();
        self.take_new_findings()
    }

    /// Returns the next deadline at which a step's outcome or a finding can change even if nothing is observed.
    ///
    /// The engine must feed a tick record at that time. The deadline is always later than the last record; `None` means
    /// that no deadline is pending.
    #[must_use]
    pub fn next_due(&self) -> Option<Ms> {
        if self.run.closed.is_some() {
            return None;
        }
        let settle = self.settle_due().filter(|_| !self.settle.judged);
        let faults = self.faults.iter().flat_map(|tracked| {
            let reverted = tracked.revert_verified.filter(|_| tracked.recovered.is_none());
            [
                reverted.map(|at| at + tracked.recovery_timeout),
                tracked.certain_until(),
            ]
        });
        let joins = self.nodes.iter().map(|node| node.join_by);
        let overdue = (0..self.faults.len()).map(|at| self.chaos_recovery_due(at));
        let others = [settle, self.conflict_due()]
            .into_iter()
            .chain(faults)
            .chain(joins)
            .chain(overdue)
            .flatten()
            .chain(self.stalls_due());
        let due = others.map(|due| due + Ms(1)).chain(self.expectations_due());
        due.filter(|due| *due > self.now).min()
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
    fn is_past_startup(&self) -> bool {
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

    /// Updates the state from a record of something observed, such as a poll result or a log line. Ignores other
    /// records.
    fn observe(&mut self, record: &Record) {
        if let Some(i) = observed_node(record).and_then(|node| self.node_index(node)) {
            self.observe_node(i, record);
        }
        match record {
            Record::PollDelay { by, .. } => self.starvation.add_poll_delay(self.now, *by),
            Record::Reorg { depth, .. } => self.finality.count_reorg(*depth),
            Record::LogsFollowed => self.logs.reads = Some(BTreeMap::new()),
            Record::LogsRead { step, gaps } => {
                drop(self.logs.reads.get_or_insert_default().insert(*step, gaps.clone()))
            }
            Record::Condition { step, condition } if *step < self.steps.len() => {
                self.steps[*step].condition = Some(condition.clone());
            }
            Record::Tx { id, event } => self.on_tx(id, event),
            Record::CommitsRechecked {
                id,
                node,
                lost,
                unanswered,
                ..
            } => {
                self.on_load(id, record);
                self.on_commits_rechecked(id, node, lost, *unanswered);
            }
            Record::DoubleSign {
                height,
                validator,
                signed_height,
                ..
            } => self.on_double_sign(validator, *signed_height, *height),
            Record::Tombstoned { validator, slashed } => self.on_tombstone(validator, slashed),
            Record::Load { id, .. }
            | Record::LoadBlock { id, .. }
            | Record::LoadTxResult { id, .. }
            | Record::Followed { id }
            | Record::Committed { id, .. } => self.on_load(id, record),
            _ => {}
        }
    }

    /// Updates the state of node `i` from a record about it, such as a poll result, a log line or a process exit.
    fn observe_node(&mut self, i: usize, record: &Record) {
        self.nodes[i].track_invalid_responses(record);
        match record {
            Record::Sample(sample) => self.on_sample(i, sample),
            Record::RpcFailure {
                sent, cause, detail, ..
            } => self.on_rpc_failure(i, *sent, *cause, detail),
            Record::Headers { headers, .. } => {
                for header in headers.iter().filter(|header| header.height > 0) {
                    self.on_header(i, header);
                }
            }
            Record::AppState { height, hash, .. } => self.on_app_state(i, *height, hash),
            Record::Peers { count, .. } => {
                let node = &mut self.nodes[i];
                node.peers = Some(*count);
                // On an attached network, the liveness view depends on whether the nodes form a full mesh.
                self.views_stale |= node.max_peers < node.peers;
                node.max_peers = node.max_peers.max(node.peers);
            }
            Record::Validators {
                sent, height, powers, ..
            } => self.on_validator_set(i, *sent, *height, powers),
            Record::Log {
                pattern, line, written, ..
            } => self.on_log_line(i, pattern, line, written.unwrap_or(self.now)),
            Record::Node { event, .. } => self.on_node_event(i, event),
            Record::CpuWait { waited, .. } => self.on_cpu_wait(i, *waited),
            Record::Reading { step, reading, .. } => _ = self.on_reading(*step, i, reading),
            Record::Balances {
                step, height, result, ..
            } => {
                if let Some(track) = self.steps.get_mut(*step) {
                    track.balances.insert(i, (*height, result.clone()));
                }
            }
            _ => {}
        }
    }

    /// Processes a record that holds an action or a lifecycle event, including during the teardown.
    fn apply_event(&mut self, record: &Record) {
        match record {
            Record::Begin { .. } => self.run.begun = self.run.begun.or(Some(self.now)),
            Record::Phase(phase) => self.enter_phase(*phase),
            Record::Ready if self.run.ready.is_none() => {
                self.run.ready = Some(self.now);
                self.run.ready_height = self.heights.quorum;
                self.views_stale = true;
            }
            Record::Step { step, state } => self.on_step_state(*step, state),
            Record::Fault {
                id,
                state,
                targets,
                detail,
                ..
            } => self.on_fault_state(id, *state, targets, detail),
            Record::Upgrade {
                id,
                node,
                from,
                to,
                rollback,
                state,
            } if self.run.closed.is_none() => self.on_upgrade(id, node, (from, to), *rollback, state),
            Record::Membership { id, node, power, state } if self.run.closed.is_none() => {
                self.on_membership(id, node, *power, state);
            }
            Record::Proposal { id, height, state, .. } if *state == ProposalState::Passed => {
                self.upgrades.proposals.push((id.clone(), *height));
                self.attribute_plan_halts();
            }
            Record::InfraError(error) => self.on_infra_error(error),
            Record::Interrupted { signal } if self.run.closed.is_none() => {
                self.run.interrupted = true;
                let expected = "the run completes";
                let observed = format!("interrupted by {signal}");
                self.add_finding(DraftFinding::new("run/interrupted", self.now, expected, observed));
            }
            Record::Stopped { network } if self.run.closed.is_none() => {
                (self.run.interrupted, self.run.stopped_by) = (true, Some(network.clone()));
            }
            Record::End if self.run.ended.is_none() => {
                self.run.ended = Some(self.now);
                for draft in self.missing_at_end() {
                    self.add_finding(draft);
                }
            }
            _ => {}
        }
    }

    fn enter_phase(&mut self, phase: Phase) {
        let now = Some(self.now);
        match phase {
            Phase::Starting => self.run.starting = self.run.starting.or(now),
            Phase::Running => self.run.running = self.run.running.or(now),
            Phase::Settling => {
                self.run.settling = self.run.settling.or(now);
                self.begin_settle();
            }
            Phase::TearingDown if self.run.closed.is_none() => {
                self.refresh_views();
                self.evaluate_expectations(self.now);
                self.check_stall();
                self.check_settle_timeout();
                self.finish_expectations();
                self.check_evidence();
                self.run.closed = now;
            }
            Phase::Preparing | Phase::TearingDown => {}
        }
    }

    fn node_index(&self, node: &str) -> Option<usize> {
        self.by_name.get(node).copied()
    }

    fn node_indices(&self, names: &[NodeName]) -> Vec<usize> {
        names.iter().filter_map(|name| self.node_index(name)).collect()
    }

    /// Returns the nodes without the services.
    fn chain_nodes(&self) -> &[NodeTrack] {
        &self.nodes[..self.plan.network.nodes.len()]
    }

    fn is_service(&self, i: usize) -> bool {
        self.plan.service_at(i).is_some()
    }

    /// Returns the indices of the nodes that satisfy `filter`, without the services.
    fn nodes_where(&self, filter: impl Fn(usize) -> bool) -> Vec<usize> {
        (0..self.chain_nodes().len()).filter(|i| filter(*i)).collect()
    }

    fn is_disabled(&self, invariant: Invariant) -> bool {
        self.plan.invariants.disabled.contains(&invariant)
    }

    fn add_finding(&mut self, mut draft: DraftFinding) {
        if !self.follows_from_deletion(&draft) {
            draft.detected = self.now;
            self.findings.add(draft, self.active_fault_ids());
        }
    }

    /// Lists the last height of each started node, for messages.
    fn describe_heights(&self) -> String {
        join_list(self.nodes.iter().filter(|node| node.started).map(NodeTrack::describe))
    }
}

/// Returns the name of the node that `record` describes; `None` if the record is not an observation of a node.
fn observed_node(record: &Record) -> Option<&str> {
    match record {
        Record::Sample(Sample { node, .. })
        | Record::RpcFailure { node, .. }
        | Record::InvalidResponse { node, .. }
        | Record::Headers { node, .. }
        | Record::AppState { node, .. }
        | Record::Peers { node, .. }
        | Record::Validators { node, .. }
        | Record::Log { node, .. }
        | Record::Node { node, .. }
        | Record::Reading { node, .. }
        | Record::CpuWait { node, .. }
        | Record::Balances { node, .. } => Some(node),
        _ => None,
    }
}

/// Returns when the poll that produced this record was sent; `None` for other kinds of records.
const fn sent_at(record: &Record) -> Option<Ms> {
    match record {
        Record::Sample(sample) => Some(sample.sent),
        Record::RpcFailure { sent, .. } | Record::Peers { sent, .. } | Record::Validators { sent, .. } => Some(*sent),
        _ => None,
    }
}

/// Formats a duration for a message. A duration of a second or more is rounded down to tenths of a second.
fn format_duration(time: Ms) -> String {
    if time.0 < 1000 {
        time.to_string()
    } else {
        Ms(time.0 / 100 * 100).to_string()
    }
}

/// Joins items with commas, shortening a long list to its first items and a count.
fn join_list(items: impl IntoIterator<Item = String>) -> String {
    trialnet_model::list(&Vec::from_iter(items), 8)
}
