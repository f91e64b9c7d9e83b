//! Tracks the state of each node, the height that a quorum of nodes has reached, and the highest height on any node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trialnet_model::record::{Query, RpcFailure, Sample};
use trialnet_model::service::Service;
use trialnet_model::{Ms, Plan, Start};

use crate::MAX_GAP;
use crate::effects::can_build_blocks;
use crate::view::{Change, View};

/// The observed state of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTrack {
    pub(crate) name: String,
    /// The scenario's name for the software version that the node currently runs.
    pub(crate) version: String,
    /// The index of the node that now holds this node's original consensus key.
    pub(crate) key_holder: usize,
    /// The last invalid response to each query, until a valid one follows.
    pub(crate) invalid_responses: BTreeMap<Query, String>,
    /// Whether the node's process was ever started.
    pub(crate) started: bool,
    /// Whether the node's process is running; `None` until the backend reports it.
    pub(crate) alive: Option<bool>,
    /// When a process of the node was last started.
    pub(crate) process_started: Ms,
    /// When the node's process last exited, if no poll had succeeded in the `MAX_GAP` before. Its last height is then
    /// unknown.
    pub(crate) exited_unobserved: Option<Ms>,
    /// Whether the node exited unexpectedly. Its RPC failures are then not a separate finding.
    pub(crate) crashed: bool,
    /// A description of the node's last exit that trialnet did not request, including its last log lines.
    pub(crate) exit: Option<String>,
    /// The code of the node's last exit that trialnet did not request; cleared when the node starts again.
    pub(crate) exit_code: Option<i32>,
    /// The highest height that the node ever reported.
    pub(crate) max_height: u64,
    /// The highest finalized height that the node ever reported; `None` if the chain reports none.
    pub(crate) finalized: Option<u64>,
    /// The node's response to the most recently sent status poll that succeeded.
    pub(crate) last: Option<Sample>,
    /// The node's highest height since its data was last removed. A lower height is a regression.
    pub(crate) floor: u64,
    /// When the node's data was last removed or corrupted; 0 if never.
    pub(crate) wiped: Ms,
    /// An upper bound for the heights whose data a step has removed or damaged on this node.
    pub(crate) wiped_height: u64,
    pub(crate) corruption: Corruption,
    /// Whether the node's process has restarted since trialnet last began to kill or stop it.
    pub(crate) restarted: bool,
    /// The node's consecutive failed status requests; `None` if the last request succeeded.
    pub(crate) rpc_failure: Option<FailureStreak>,
    /// When the node was last polled, whether or not it responded.
    pub(crate) last_polled: Option<Ms>,
    /// When polling of the node last resumed after a break of more than `MAX_GAP`.
    pub(crate) gap: Option<Ms>,
    /// The start and end of the last break in polling that was long enough to hide a stall.
    pub(crate) long_gap: Option<(Ms, Ms)>,
    /// The node's highest height since it last moved to a shorter branch.
    branch_height: u64,
    /// When the node last moved to a shorter branch.
    branch_changed: Ms,
    /// When `max_height` last grew.
    pub(crate) grew: Ms,
    /// After the last step: the number of consecutive polls in which the node had caught up with the other nodes.
    pub(crate) settled: u32,
    pub(crate) peers: Option<u64>,
    /// The highest peer count so far.
    pub(crate) max_peers: Option<u64>,
    pub(crate) validators: Option<(u64, BTreeMap<String, u64>)>,
    /// Whether the last validator set that the node reported has no voting power.
    pub(crate) zero_power: bool,
    /// When the last successful request for the peers and for the validators was sent, and when it was answered.
    pub(crate) answered: BTreeMap<Query, (Ms, Ms)>,
    /// Whether the node's supervisor has stopped answering.
    pub(crate) supervisor_silent: bool,
    /// The node's consensus round after the run has failed.
    pub(crate) round: Option<u64>,
    /// The most frequent error at the end of the node's logs after the run has failed, with its count.
    pub(crate) frequent_error: Option<(String, u64)>,
    /// How often the node's process exited or restarted unexpectedly, that is, without a step or a fault causing it.
    pub(crate) restarts: u64,
    /// The deadline by which a newly started node must catch up; `None` once it has caught up or the deadline has
    /// passed. While the deadline is set, the judge ignores the node's lag and RPC failures.
    pub(crate) join_by: Option<Ms>,
    /// Whether an infrastructure error occurred on this node.
    pub(crate) has_infra_error: bool,
}

/// Whether a node's files were deliberately corrupted, and whether the node has been started since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Corruption {
    #[default]
    No,
    /// A step corrupted the node's files, and the node has not been started since.
    Down,
    /// The node was started on corrupted files, and has not reported a block yet.
    Started,
}

/// Consecutive failed status requests to one node.
#[derive(Clone, Debug)]
pub(crate) struct FailureStreak {
    /// When the failures began: the time of the first failed request, or of the latest failure that a fault explains.
    pub(crate) since: Ms,
    /// When the first failure was recorded, by which time the node was certainly unavailable.
    pub(crate) first_seen: Ms,
    /// When the last failed request was sent.
    pub(crate) last: Ms,
    pub(crate) cause: RpcFailure,
    pub(crate) detail: String,
}

impl NodeTrack {
    pub(crate) fn new(plan: &Plan, index: usize) -> Self {
        let node = &plan.network.nodes[index];
        Self {
            name: node.name.clone(),
            version: node.version.clone(),
            key_holder: index,
            started: node.start == Start::Auto,
            ..Self::default()
        }
    }

    pub(crate) fn of_service(service: &Service) -> Self {
        Self {
            name: service.name.clone(),
            ..Self::default()
        }
    }

    /// Returns the last height that the node reported; `None` if it has never responded.
    pub(crate) fn height(&self) -> Option<u64> {
        self.last.as_ref().map(|sample| sample.height)
    }

    pub(crate) fn was_polled_since(&self, since: Ms) -> bool {
        self.last_polled > Some(since)
    }

    /// Returns the node's latest status response, if it was requested after `since` and no later request has failed.
    pub(crate) fn sample_since(&self, since: Ms) -> Option<&Sample> {
        let last = self.last.as_ref();
        last.filter(|sample| sample.sent > since && self.rpc_failure.is_none())
    }

    /// Whether the node's process may have exited without its supervisor reporting that.
    pub(crate) fn is_unsupervised(&self) -> bool {
        self.supervisor_silent && self.alive == Some(true)
    }

    /// Whether trialnet's port-forward or the node's supervisor is down, so that the node's state is unknown.
    pub(crate) fn is_disconnected(&self) -> bool {
        let streak = self.rpc_failure.as_ref();
        streak.is_some_and(|streak| streak.cause.is_infrastructure() || self.is_unsupervised())
    }

    /// Describes the node for a message: its name, and its height or why it does not respond.
    pub(crate) fn describe(&self) -> String {
        match (&self.last, &self.rpc_failure) {
            (_, Some(streak)) if streak.cause == RpcFailure::InvalidResponse => {
                format!("{} invalid response ({})", self.name, streak.detail)
            }
            (_, Some(streak)) => format!("{} unreachable ({})", self.name, describe_cause(streak.cause)),
            (Some(observed), None) => format!("{} {}", self.name, observed.height),
            (None, None) => format!("{} not observed", self.name),
        }
    }
}

/// Returns a short phrase for the cause of an RPC failure, such as "connection refused".
pub(crate) const fn describe_cause(cause: RpcFailure) -> &'static str {
    match cause {
        RpcFailure::Refused => "connection refused",
        RpcFailure::Timeout => "request timed out",
        RpcFailure::Broken => "connection broken",
        RpcFailure::InvalidResponse => "invalid responses",
        RpcFailure::PortForward => "trialnet's port-forward is down",
        RpcFailure::Opening => "trialnet's port-forward is not open yet",
        RpcFailure::NotSent => "trialnet cannot send its request",
    }
}

/// The network's progress: the height that a quorum of nodes has reached, and the highest height on any node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heights {
    /// The height that a quorum of nodes has reached.
    pub(crate) quorum: u64,
    /// The first height that a quorum of nodes was observed to have reached; 0 until then.
    pub(crate) first_quorum: u64,
    /// The lowest height whose header any node has reported.
    pub(crate) lowest_header: Option<u64>,
    /// When a validator that the quorum needs last gained a block while it caught up after a fault.
    pub(crate) synced: Ms,
    /// When the quorum height last grew.
    pub(crate) quorum_grew: Ms,
    /// The recent values of the quorum height, as (time reached, height). A delayed response is compared with the
    /// quorum height at the time of its request.
    pub(crate) recent: VecDeque<(Ms, u64)>,
    /// The highest height that any node has reported.
    pub(crate) max: u64,
    /// When the highest height on any node last grew.
    pub(crate) max_grew: Ms,
}

impl Heights {
    /// Returns the quorum height at the time `moment`, or the oldest stored one if `moment` is earlier than that.
    pub(crate) fn quorum_at(&self, moment: Ms) -> u64 {
        let before = self.recent.iter().rev().find(|(at, _)| *at <= moment);
        before.or(self.recent.front()).map_or(self.quorum, |(_, q)| *q)
    }
}

impl View {
    /// Records a successful status poll of node `i`.
    pub(crate) fn on_sample(&mut self, i: usize, sample: &Sample) {
        self.record_poll(i, sample.sent);
        let node = &mut self.nodes[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sample.sent) {
            return;
        }
        self.change = Some(Change::Sampled(i));
        node.started = !self.plan.is_twin(i);
        // The quorum counts a node that a step has started from its first response on.
        self.views_stale |= node.join_by.is_some() && node.sample_since(node.process_started).is_none();
        node.rpc_failure = None;
        node.last = Some(sample.clone());
        if node.corruption == Corruption::Started && sample.height > 0 {
            node.corruption = Corruption::No;
        }
        node.finalized = node.finalized.max(sample.finalized);
        self.finality.advance(sample);
        self.track_branch(i, sample);
        self.update_floor(i, sample);
        self.update_heights(i, sample.height, sample.sent);
        self.attribute_plan_halts();
        self.track_cut_growth(i, sample);
        self.count_blocks_under_faults(sample);
        self.track_recovery(i, sample);
    }

    /// Tracks progress of node `i` below the quorum height. After a reorganization, or if the nodes of the longest
    /// branch are down, new blocks repeat earlier heights. After a fault, a validator may have to sync before it votes.
    fn track_branch(&mut self, i: usize, sample: &Sample) {
        let node = &mut self.nodes[i];
        // Heights may repeat only once per new block or fault, so that a head that alternates is not progress.
        let may_change_branch = node.branch_changed <= self.heights.max_grew.max(self.liveness_view.since);
        if sample.height < node.branch_height && may_change_branch {
            node.branch_height = sample.height;
            node.branch_changed = self.now + Ms(1);
        }
        if sample.height <= node.branch_height {
            return;
        }
        node.branch_height = sample.height;
        if self.net.consensus.builds_without_quorum() {
            self.heights.quorum_grew = self.heights.quorum_grew.max(sample.sent);
        } else if self.liveness_view.needs_recovering_nodes
            && self.net.key_power(i) > 0
            && sample.height <= self.heights.quorum
        {
            self.heights.synced = sample.sent;
        }
    }

    /// Records a failed status poll of node `i`.
    pub(crate) fn on_rpc_failure(&mut self, i: usize, sent: Ms, cause: RpcFailure, detail: &str) {
        self.record_poll(i, sent);
        let excused = self.is_rpc_excused(i) || self.run.infra_lost;
        let node = &mut self.nodes[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sent) {
            return;
        }
        // Node failures, a lost port-forward and a slowly opening port-forward are timed separately.
        let forward_failure = |cause: RpcFailure| cause.is_infrastructure().then_some(cause);
        let streak = match &mut node.rpc_failure {
            Some(streak) if forward_failure(streak.cause) == forward_failure(cause) => streak,
            other => other.insert(FailureStreak {
                since: sent,
                first_seen: self.now,
                last: sent,
                cause,
                detail: String::new(),
            }),
        };
        streak.last = streak.last.max(sent);
        streak.cause = cause;
        detail.clone_into(&mut streak.detail);
        if excused {
            streak.since = sent;
        }
        self.change = Some(Change::PollFailed(i));
    }

    /// Returns how long the chain may currently go without a block: `max_stall` plus an allowance for delayed links
    /// and empty slots.
    pub(crate) fn stall_limit(&self) -> Ms {
        self.plan.invariants.max_stall + self.liveness_view.delay_allowance
    }

    /// Returns the latest time at which the quorum height provably had not grown; `None` if too few nodes were
    /// observed.
    ///
    /// The proof is a set of nodes, large enough to block a quorum, that were observed without a newer block. A node
    /// whose process has exited counts as observed now.
    #[must_use]
    pub fn stall_confirmed_until(&self) -> Option<Ms> {
        let unchanged_until = |(i, node): (usize, &NodeTrack)| {
            let last = node.last.as_ref().map(|observed| observed.sent);
            // A node that exited unobserved may have followed the chain until then.
            let is_recent = |at| self.now.since(at) <= self.stall_limit();
            let is_dead = node.alive == Some(false) && !node.exited_unobserved.is_some_and(is_recent);
            let until = if is_dead { Some(self.now) } else { last };
            until.filter(|_| self.net.key_power(i) > 0 && node.max_height <= self.heights.quorum)
        };
        let by_node: Vec<Option<Ms>> = self.nodes.iter().enumerate().map(unchanged_until).collect();
        // Keys that belong to no node are not observed, so their votes cannot be relied on.
        let unproven = |until: Ms| self.nodes_where(|i| by_node[i] < Some(until) && !self.plan.is_twin(i));
        let is_blocked = |until: &Ms| !can_build_blocks(&self.net, &unproven(*until));
        let mut times: Vec<Ms> = by_node.iter().flatten().copied().collect();
        times.sort_unstable();
        times[..times.partition_point(is_blocked)].last().copied()
    }

    /// Returns how many blocks a sample is behind the quorum height at the time of its request.
    pub(crate) fn lag(&self, sample: &Sample) -> u64 {
        self.blocks_behind(self.heights.quorum_at(sample.sent), sample.height)
    }

    /// Returns how many blocks a node at `height` is behind `target`. Height 0 means that the node has no block yet, so
    /// the count then starts at the chain's initial height.
    pub(crate) fn blocks_behind(&self, target: u64, height: u64) -> u64 {
        if height > 0 {
            return target.saturating_sub(height);
        }

        let first = self.plan.network.initial_height.or(self.heights.lowest_header);
        target.saturating_sub(first.unwrap_or(self.heights.first_quorum).saturating_sub(1))
    }

    /// Returns an upper bound for any node's height, which may have grown since its last poll.
    pub(crate) fn highest_possible_height(&self) -> u64 {
        self.heights.max.saturating_add(self.plan.invariants.max_lag)
    }

    /// Updates the height below which node `i` must not fall.
    fn update_floor(&mut self, i: usize, sample: &Sample) {
        if sample.height < self.nodes[i].floor
            && let Some(kept) = self.regression_floor(i)
        {
            // A new pod has none of the old pod's data, and a node loses the blocks that it could not write.
            self.nodes[i].floor = kept;
            self.nodes[i].wiped = sample.sent;
            self.nodes[i].wiped_height = self.highest_possible_height();
        }
        let node = &mut self.nodes[i];
        if sample.sent >= node.wiped {
            node.floor = node.floor.max(sample.height);
        }
    }

    fn update_heights(&mut self, i: usize, height: u64, sent: Ms) {
        if height <= self.nodes[i].max_height {
            return;
        }
        self.nodes[i].max_height = height;
        self.nodes[i].grew = sent;
        if height > self.heights.max {
            self.heights.max = height;
            self.heights.max_grew = sent;
        }
        if height > self.heights.quorum {
            self.update_quorum_height(sent);
        }
    }

    /// Recomputes the highest height that a quorum of nodes has reached. A node that is down counts with its last
    /// height.
    pub(crate) fn update_quorum_height(&mut self, at: Ms) {
        let heights = self.nodes.iter().map(|node| node.max_height);
        let above: BTreeSet<u64> = heights.filter(|height| *height > self.heights.quorum).collect();
        let has_quorum = |height: &u64| {
            let reached = self.nodes_where(|i| self.nodes[i].max_height >= *height);
            let mut declared = self.safety_view.declared_quorums.iter();
            can_build_blocks(&self.net, &reached) || declared.any(|quorum| quorum.iter().all(|i| reached.contains(i)))
        };
        let Some(best) = above.into_iter().take_while(has_quorum).last() else {
            return;
        };
        if self.heights.quorum == 0 {
            self.heights.first_quorum = best;
        }
        self.heights.quorum = best;
        self.heights.quorum_grew = at;
        self.heights.recent.push_back((at, best));
        if self.heights.recent.len() > 256 {
            self.heights.recent.pop_front();
        }
    }

    /// Records that a node was polled, and checks for an observation gap before this poll.
    pub(crate) fn record_poll(&mut self, i: usize, sent: Ms) {
        // Services are not polled. Their process events arrive as long as the run is observed.
        for service in &mut self.nodes[self.plan.network.nodes.len()..] {
            service.last_polled = service.last_polled.max(Some(sent));
        }
        let before = self.nodes[i].last_polled;
        self.nodes[i].last_polled = before.max(Some(sent));
        let (Some(before), Some(ready)) = (before, self.run.ready) else {
            return;
        };
        let gap = sent.since(before.max(ready));
        if gap <= MAX_GAP {
            return;
        }
        self.nodes[i].gap = Some(sent);

        if gap > MAX_GAP.max(self.plan.invariants.max_stall) {
            self.nodes[i].long_gap = Some((before.max(ready), sent));
        }
    }
}
