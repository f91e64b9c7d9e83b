//! The judge: a pure fold from records to findings. It has no clock and no I/O, so live and offline results are
//! identical.
//!
//! All times come from the records: [`TimedRecord::at`] is when a record was received, and `sent` is when a node was
//! polled. Late responses are ordered by `sent`. The *quorum height* is the height that a quorum of nodes has reached;
//! the *max height* is the highest on any node. Neither ever decreases.
//!
//! The judge keeps two conservative views of the faults, so that it reports no failure without proof. Liveness uses the
//! faults that *may* be in effect: from the start of the step until their targets have caught up or the recovery
//! timeout expires. The check that a side without a quorum does not grow uses the faults that are *certainly* active:
//! from verification until the revert begins.

mod agreement;
mod chaos;
mod deletions;
mod effects;
mod exhaustion;
mod expect;
mod fault_scope;
mod faults;
mod finality;
mod findings;
mod invalid_responses;
mod liveness;
mod logs;
mod membership;
mod nodes;
mod upgrade;
mod verdict;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use trialnet_model::quorum::NetworkModel;
use trialnet_model::record::{Phase, ProposalState, Query, Record, StepState, TimedRecord};
use trialnet_model::verdict::{Class, Finding, Report};
use trialnet_model::{Action, Expect, Invariant, Ms, Plan, Start};

use self::agreement::AgreementTable;
use self::effects::net_of;
use self::exhaustion::Exhaustion;
use self::expect::{LoadCounts, StepTrack, TxTrack};
use self::faults::{FaultTrack, LivenessView, SafetyView};
use self::finality::PendingBlocks;
use self::findings::{DraftFinding, FindingLog};
use self::membership::MembershipTrack;
use self::nodes::{Heights, NodeTrack};
pub use self::upgrade::GateStatus;
use self::upgrade::{MixedPeriod, NodeUpgrade};

/// Three heartbeat intervals of one second. If a node is not observed for longer, that is an observation gap, not a
/// stall.
const MAX_GAP: Ms = Ms(3000);

/// The maximum number of stored log lines that match a fatal pattern.
const MAX_FATAL_LINES: usize = 10_000;

/// How long reporting a hash conflict waits for the remaining reachable nodes. The first two hashes do not show which
/// node is in the minority.
const CONFLICT_WAIT: Ms = Ms(2000);

/// How long reporting a hash conflict waits if the largest groups of nodes are tied.
const TIED_CONFLICT_WAIT: Ms = Ms::secs(20);

/// Folds records into findings.
#[derive(Clone, Debug)]
pub struct Judge {
    plan: Arc<Plan>,
    /// The plan's network with the current voting powers.
    net: NetworkModel,
    by_name: HashMap<String, usize>,
    now: Ms,
    // The run.
    begun: Option<Ms>,
    phases: BTreeMap<&'static str, Ms>,
    ready: Option<Ms>,
    /// The quorum height when the network became ready.
    ready_height: u64,
    /// When the teardown began. Later observations are not judged.
    closed: Option<Ms>,
    ended: Option<Ms>,
    interrupted: bool,
    /// Whether the infrastructure that ran the nodes is gone, so that liveness is no longer judged.
    infra_lost: bool,
    /// A pod or the namespace was deleted externally, which explains whatever happens to the nodes afterwards.
    deleted_externally: bool,
    /// Whether the chain's voting powers were reported as differing from the scenario's.
    power_mismatch: bool,
    // Observations.
    nodes: Vec<NodeTrack>,
    heights: Heights,
    chain: Option<String>,
    blocks: AgreementTable,
    states: AgreementTable,
    links: Vec<nodes::ParentMismatch>,
    /// Blocks and application states that are not final yet.
    pending: PendingBlocks,
    logs: BTreeMap<(String, usize), (Ms, String)>,
    /// `None` if the run does not record how far its logs were read.
    log_reads: Option<logs::LogReads>,
    exhaustion: Exhaustion,
    txs: BTreeMap<String, TxTrack>,
    /// The last invalid response by node and query, until a valid one follows.
    invalid_responses: BTreeMap<(usize, Query), String>,
    /// Late polls, as (time, delay).
    poll_delays: VecDeque<(Ms, Ms)>,
    // Actions.
    faults: Vec<FaultTrack>,
    liveness_view: LivenessView,
    safety_view: SafetyView,
    views_stale: bool,
    steps: Vec<StepTrack>,
    /// Expectations that have started and are undecided.
    open: Vec<usize>,
    /// Validator set changes, by step.
    memberships: BTreeMap<usize, MembershipTrack>,
    /// Passed upgrade proposals whose height has not been reached, as (step ID, height).
    proposals: Vec<(String, u64)>,
    /// The upgrades and rollbacks of individual nodes.
    node_upgrades: Vec<NodeUpgrade>,
    /// The version that each node runs.
    versions: Vec<String>,
    /// The node that now holds each node's original consensus key.
    key_holders: Vec<usize>,
    mixed_periods: Vec<MixedPeriod>,
    /// Log lines that match a fatal pattern, as (time, node, line).
    fatal_lines: Vec<(Ms, usize, String)>,
    /// The max height and the time from which the final recovery is measured.
    settle_mark: Option<(u64, Ms)>,
    settle_judged: bool,
    /// The quorum height up to which blocks must be compared.
    coverage_goal: Option<u64>,
    // Findings.
    stalled: nodes::Reported,
    findings: FindingLog,
    /// The number of findings that [`Judge::feed`] has already returned.
    announced: usize,
    conflicts_changed: bool,
    conflicts_announced: BTreeSet<(String, Option<usize>)>,
}

/// The current outcome of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// Undecided, with the latest observation. A `never` expectation stays pending until the teardown, and blocks no
    /// other step.
    Pending(String),
    /// Met, with the observation.
    Met(String),
    /// Failed; a finding carries this step's index.
    Failed(String),
    /// Impossible to decide, with the reason.
    Inconclusive(String),
}

impl Judge {
    /// Creates a judge for `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        let nodes = &plan.network.nodes;
        Self {
            by_name: nodes
                .iter()
                .enumerate()
                .map(|(i, node)| (node.name.clone(), i))
                .collect(),
            now: Ms(0),
            begun: None,
            phases: BTreeMap::new(),
            ready: None,
            ready_height: 0,
            closed: None,
            ended: None,
            interrupted: false,
            infra_lost: false,
            deleted_externally: false,
            power_mismatch: false,
            nodes: (0..nodes.len()).map(|i| NodeTrack::new(plan, i)).collect(),
            heights: Heights::default(),
            chain: None,
            blocks: AgreementTable::new(nodes.len()),
            states: AgreementTable::new(nodes.len()),
            links: Vec::new(),
            pending: PendingBlocks::new(plan),
            logs: BTreeMap::new(),
            log_reads: None,
            exhaustion: Exhaustion::default(),
            txs: BTreeMap::new(),
            invalid_responses: BTreeMap::new(),
            poll_delays: VecDeque::new(),
            faults: FaultTrack::all(plan),
            liveness_view: LivenessView::default(),
            safety_view: SafetyView::default(),
            views_stale: true,
            steps: vec![StepTrack::default(); plan.steps.len()],
            open: Vec::new(),
            memberships: BTreeMap::new(),
            proposals: Vec::new(),
            node_upgrades: Vec::new(),
            versions: nodes.iter().map(|node| node.version.clone()).collect(),
            key_holders: (0..nodes.len()).collect(),
            mixed_periods: Vec::new(),
            fatal_lines: Vec::new(),
            settle_mark: None,
            settle_judged: false,
            coverage_goal: None,
            stalled: nodes::Reported::No,
            findings: FindingLog::default(),
            announced: 0,
            conflicts_changed: false,
            conflicts_announced: BTreeSet::new(),
            net: net_of(plan),
            plan: Arc::new(plan.clone()),
        }
    }

    /// Processes one record and returns the new findings. Each cause is returned once; [`Judge::report`] counts the
    /// repetitions, and may name a different node if later evidence shows which one was wrong.
    pub fn feed(&mut self, record: &TimedRecord) -> Vec<Finding> {
        self.now = self.now.max(record.at);
        self.refresh_views();
        if self.closed.is_none() {
            self.track_exhaustion(&record.record);
            self.observe(&record.record);
        }
        self.apply_event(&record.record);
        self.refresh_views();
        if self.closed.is_none() && !matches!(record.record, Record::Headers { .. } | Record::AppState { .. }) {
            self.evaluate_expectations(sent_at(&record.record).unwrap_or(self.now));
            self.check_stall();
            self.check_settle_timeout();
            self.check_chaos_recovery();
        }
        self.confirm_exhaustion();
        self.take_new_findings()
    }

    /// Returns the outcome of an `expect` step that has started. For other steps it reflects whether they have
    /// finished, and for a `load` it includes the counts.
    #[must_use]
    pub fn step_outcome(&self, step: usize) -> StepOutcome {
        let Some(track) = self.steps.get(step) else {
            return StepOutcome::Inconclusive("there is no such step".to_owned());
        };
        if let Some(reason) = self.taint_reason(step) {
            return StepOutcome::Inconclusive(reason);
        }
        match (&track.decided, self.expectation(step)) {
            (Some((_, outcome)), _) => outcome.clone(),
            (None, Some(_)) if self.infra_lost => {
                StepOutcome::Inconclusive("the infrastructure that ran the nodes is gone".to_owned())
            }
            (None, Some(expect)) => StepOutcome::Pending(self.describe(expect, step)),
            (None, None) => {
                let observed = || track.describe_load();
                match (&track.failed, track.ended) {
                    (Some(observed), _) => StepOutcome::Failed(observed.clone()),
                    (None, Some(_)) => StepOutcome::Met(observed()),
                    (None, None) => StepOutcome::Pending(observed()),
                }
            }
        }
    }

    /// Returns the next deadline at which an outcome or a finding can change without a new record; the engine feeds a
    /// tick then. It is always later than the last record. `None` if no deadline is pending.
    #[must_use]
    pub fn next_due(&self) -> Option<Ms> {
        if self.closed.is_some() {
            return None;
        }
        let settle = self.settle_due().filter(|_| !self.settle_judged);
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
        let last = self.nodes[self.node_index(node)?].last.as_ref()?;
        Some(last.height)
    }

    /// Whether the quorum height is at least 1 and every auto-started node responds. The engine records `Ready` once
    /// the nodes [have also caught up](Self::is_caught_up), or after waiting `timeouts.settle` for that.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.waiting_for_ready().is_none()
    }

    /// Whether every running node is within `max_lag` of the quorum height, or that invariant is disabled. The quorum
    /// does not wait for a pod that starts late, so initial lag is not the node's failure.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let mut started = self.nodes.iter().filter(|node| node.alive == Some(true));
        self.is_disabled(Invariant::MaxLag) || started.all(|node| self.has_joined(node.max_height))
    }

    /// Whether startup is over, so that a process exit counts against the chain. Also true while `Ready` only waits for
    /// a lagging node.
    fn is_past_startup(&self) -> bool {
        let answered = self.nodes.iter().all(|node| !node.started || node.last.is_some());
        self.ready.is_some() || self.heights.quorum > 0 && answered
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
        let missing: Vec<usize> = (0..self.nodes.len()).filter(missing).collect();
        if !missing.is_empty() {
            return Some(format!(
                "responses from {}",
                join_list(missing.into_iter().map(|i| self.nodes[i].describe()))
            ));
        }
        (self.heights.quorum == 0).then(|| format!("the first block; {}", self.describe_heights()))
    }

    /// Checks whether the final recovery is complete. It is measured from [`Phase::Settling`], or from the last revert
    /// verified after that.
    ///
    /// # Errors
    /// A description of the conditions that are still unmet.
    pub fn check_settled(&self) -> Result<(), String> {
        let missing = self.unmet_recovery();
        if missing.is_empty() {
            return Ok(());
        }
        Err(join_list(missing.into_iter().map(|(_, text)| text)))
    }

    /// Whether `timeouts.settle` has expired, so that any unmet recovery condition is in the report.
    #[must_use]
    pub const fn is_settle_over(&self) -> bool {
        self.settle_judged
    }

    /// Returns the report so far. Before [`Record::End`] it is the report of a run that was cut off at this point.
    #[must_use]
    pub fn report(&self) -> Report {
        self.build_report()
    }

    /// Processes a record that holds an observation.
    fn observe(&mut self, record: &Record) {
        self.track_invalid_responses(record);
        match record {
            Record::Sample(sample) => self.on_sample(sample),
            Record::RpcFailure {
                node,
                sent,
                cause,
                detail,
            } => self.on_rpc_failure(node, *sent, *cause, detail),
            Record::Headers { node, headers, .. } => {
                let Some(i) = self.node_index(node) else { return };
                for header in headers.iter().filter(|header| header.height > 0) {
                    self.on_header(i, header);
                }
            }
            Record::AppState { node, height, hash, .. } => {
                if let Some(i) = self.node_index(node) {
                    self.on_app_state(i, *height, hash);
                }
            }
            Record::Peers { node, count, .. } => {
                if let Some(i) = self.node_index(node) {
                    self.nodes[i].peers = Some(*count);
                    if self.nodes[i].max_peers < Some(*count) {
                        self.nodes[i].max_peers = Some(*count);
                        // On an attached network, the liveness view depends on whether the nodes form a full mesh.
                        self.views_stale = true;
                    }
                }
            }
            Record::Validators {
                node,
                sent,
                height,
                powers,
            } => self.on_validator_set(node, *sent, *height, powers),
            Record::PollDelay { by, .. } => {
                self.poll_delays.push_back((self.now, *by));
                if self.poll_delays.len() > 1000 {
                    self.poll_delays.pop_front();
                }
            }
            Record::Log {
                node,
                pattern,
                line,
                written,
                ..
            } => {
                if let Some(i) = self.node_index(node) {
                    let at = written.unwrap_or(self.now);
                    if self.fatal_lines.len() < MAX_FATAL_LINES && self.is_fatal_pattern(pattern) {
                        self.fatal_lines.push((at, i, line.clone()));
                    }
                    self.logs.insert((pattern.clone(), i), (at, line.clone()));
                }
            }
            Record::LogsFollowed => self.log_reads = Some(logs::LogReads::new()),
            Record::LogsRead { step, gaps } => drop(self.log_reads.get_or_insert_default().insert(*step, gaps.clone())),
            Record::Node { node, event } => self.on_node_event(node, event),
            Record::Tx { id, event } => self.on_tx(id, event),
            Record::Balances {
                step,
                node,
                height,
                result,
            } => self.on_balances(*step, node, *height, result),
            Record::Load {
                id,
                sent,
                accepted,
                refused,
            } => self.on_load(
                id,
                LoadCounts {
                    sent: *sent,
                    accepted: *accepted,
                    refused: *refused,
                },
            ),
            Record::Followed { id } => self.on_load_tracked(id),
            Record::Committed { id, after } => self.on_load_committed(id, *after),
            _ => {}
        }
    }

    /// Processes a record that holds an action or a lifecycle event, including during the teardown.
    fn apply_event(&mut self, record: &Record) {
        match record {
            Record::Begin { .. } => self.begun = self.begun.or(Some(self.now)),
            Record::Phase(phase) => self.enter_phase(*phase),
            Record::Ready if self.ready.is_none() => {
                self.ready = Some(self.now);
                self.ready_height = self.heights.quorum;
                self.views_stale = true;
            }
            Record::Step { step, state } => self.on_step_state(*step, state),
            Record::Fault {
                id,
                state,
                targets,
                detail,
            } => self.on_fault_state(id, *state, targets, detail),
            Record::Upgrade {
                id,
                node,
                from,
                to,
                rollback,
                state,
            } if self.closed.is_none() => self.on_upgrade(id, node, (from, to), *rollback, state),
            Record::Membership { id, node, power, state } if self.closed.is_none() => {
                self.on_membership(id, node, *power, state);
            }
            Record::Proposal {
                id,
                height,
                state: ProposalState::Passed,
                ..
            } => {
                self.proposals.push((id.clone(), *height));
                self.attribute_plan_halts();
            }
            Record::InfraError {
                code,
                node,
                expected,
                observed,
            } => self.on_infra_error(code, node.as_deref(), expected, observed),
            Record::Interrupted { signal } if self.closed.is_none() => {
                self.interrupted = true;
                self.add_finding(DraftFinding {
                    expected: "the run completes".to_owned(),
                    observed: format!("interrupted by {signal}"),
                    ..DraftFinding::new("run/interrupted", Class::Interrupted, self.now)
                });
            }
            Record::End if self.ended.is_none() => {
                self.ended = Some(self.now);
                for draft in self.missing_at_end() {
                    self.add_finding(draft);
                }
            }
            _ => {}
        }
    }

    fn enter_phase(&mut self, phase: Phase) {
        let name = match phase {
            Phase::Preparing => "preparing",
            Phase::Starting => "starting",
            Phase::Running => "running",
            Phase::Settling => "settling",
            Phase::TearingDown => "tearing-down",
        };
        self.phases.entry(name).or_insert(self.now);
        match phase {
            Phase::Preparing | Phase::Starting | Phase::Running => {}
            Phase::Settling => {
                self.mark_ending(|_| true);
                self.coverage_goal = self.coverage_goal.or(Some(self.heights.quorum));
                self.settle_mark = Some((self.heights.max, self.now));
                self.restart_settle();
            }
            Phase::TearingDown if self.closed.is_none() => {
                self.refresh_views();
                self.evaluate_expectations(self.now);
                self.check_stall();
                self.check_settle_timeout();
                self.finish_expectations();
                self.check_evidence();
                self.closed = Some(self.now);
            }
            Phase::TearingDown => {}
        }
    }

    fn on_step_state(&mut self, step: usize, state: &StepState) {
        if step >= self.steps.len() {
            return;
        }
        match state {
            StepState::Waiting => {}
            StepState::Began => {
                self.on_step_started(step);
                let plan = Arc::clone(&self.plan);
                if let Some(step) = plan.steps.get(step) {
                    self.end_membership_halts(&step.action);
                }
                match self.plan.steps.get(step).map(|step| step.action.clone()) {
                    Some(Action::Heal { faults }) => {
                        self.mark_ending(|tracked| faults.iter().any(|id| tracked.matches_id(id)))
                    }
                    Some(Action::Start { nodes }) => {
                        let nodes: Vec<usize> = nodes.iter().filter_map(|name| self.node_index(name)).collect();
                        self.mark_ending(|tracked| {
                            tracked.ends_by_start() && tracked.targets.iter().any(|i| nodes.contains(i))
                        });
                    }
                    _ => {}
                }
            }
            StepState::Ended => {
                self.steps[step].ended = Some(self.now);
                self.on_load_ended(step);
                if let Some(Action::Start { nodes }) = self.plan.steps.get(step).map(|step| step.action.clone()) {
                    self.release_nodes(&nodes, self.steps[step].began.unwrap_or(self.now));
                }
            }
            StepState::Failed {
                code,
                class,
                expected,
                observed,
            } => {
                let now = self.now;
                let track = &mut self.steps[step];
                track.ended = Some(now);
                track.failed = Some(observed.clone());
                let since = track.began.unwrap_or(now);
                if self.is_expect(step) {
                    self.steps[step]
                        .decided
                        .get_or_insert((now, StepOutcome::Failed(observed.clone())));
                }
                let reported = self.is_explained_by_fault(code, step) || self.is_explained_by_node(code, step);
                if !self.findings.has_for_step(code, step) && !reported {
                    self.add_finding(DraftFinding {
                        expected: expected.clone(),
                        observed: observed.clone(),
                        step: Some(step),
                        ..DraftFinding::new(code.clone(), *class, since)
                    });
                }
            }
        }
    }

    fn node_index(&self, node: &str) -> Option<usize> {
        self.by_name.get(node).copied()
    }

    fn is_disabled(&self, invariant: Invariant) -> bool {
        self.plan.invariants.disabled.contains(&invariant)
    }

    fn expectation(&self, step: usize) -> Option<&Expect> {
        match self.plan.steps.get(step).map(|step| &step.action) {
            Some(Action::Expect(expect)) => Some(expect),
            _ => None,
        }
    }

    /// Whether a log pattern is a fatal pattern, as opposed to one that an expectation searches for.
    fn is_fatal_pattern(&self, pattern: &str) -> bool {
        let looked_for = |step: &trialnet_model::Step| match &step.action {
            Action::Expect(Expect {
                condition: trialnet_model::Condition::Log { contains },
                ..
            }) => contains == pattern,
            _ => false,
        };
        !self.plan.steps.iter().any(looked_for)
    }

    fn is_expect(&self, step: usize) -> bool {
        self.expectation(step).is_some()
    }

    fn add_finding(&mut self, draft: DraftFinding) {
        if self.follows_from_deletion(&draft) {
            return;
        }
        let faults = self.active_fault_ids();
        let found = self.now;
        self.findings.add(
            DraftFinding {
                detected: found,
                ..draft
            },
            faults,
        );
    }

    /// Lists the last height of each started node, for messages.
    fn describe_heights(&self) -> String {
        join_list(self.nodes.iter().filter(|node| node.started).map(NodeTrack::describe))
    }
}

/// Returns when the request behind a record was sent.
const fn sent_at(record: &Record) -> Option<Ms> {
    match record {
        Record::Sample(sample) => Some(sample.sent),
        Record::RpcFailure { sent, .. } | Record::Peers { sent, .. } | Record::Validators { sent, .. } => Some(*sent),
        _ => None,
    }
}

/// Formats a duration, truncated to tenths of a second from one second up.
fn format_duration(time: Ms) -> String {
    if time.0 < 1000 {
        time.to_string()
    } else {
        Ms(time.0 / 100 * 100).to_string()
    }
}

/// Joins items with commas, shortening a long list to its first items and a count.
fn join_list(items: impl IntoIterator<Item = String>) -> String {
    const SHOWN: usize = 8;
    let items: Vec<String> = items.into_iter().collect();
    let more = items.len().saturating_sub(SHOWN);
    let shown = items
        .iter()
        .take(SHOWN)
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ");
    if more == 0 {
        shown
    } else {
        format!("{shown} and {more} more")
    }
}
