//! Tracks the state of each node, the height that a quorum of nodes has reached, and the highest height on any node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trialnet_model::record::{Header, Query, RpcFailure, Sample};
use trialnet_model::service::Service;
use trialnet_model::{Invariant, Ms, Plan, Start};

use crate::effects::can_build_blocks;
use crate::findings::DraftFinding;
use crate::{Judge, MAX_GAP, format_duration};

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
    /// The start and end of the node's last outage: a period longer than `MAX_GAP` without a response. The next field
    /// holds the last outage that no fault caused.
    outage: Option<(Ms, Ms)>,
    unexplained_outage: Option<(Ms, Ms)>,
    /// The number of consecutive polls in which the node exceeded `max_lag`, and when the first of them was sent.
    pub(crate) behind: (u32, Ms),
    /// After the last step: the number of consecutive polls in which the node had caught up with the other nodes.
    pub(crate) settled: u32,
    pub(crate) peers: Option<u64>,
    /// The highest peer count so far.
    pub(crate) max_peers: Option<u64>,
    pub(crate) validators: Option<(u64, BTreeMap<String, u64>)>,
    /// Set while the node reports a validator set with no voting power: (when this began, whether it has a finding).
    pub(crate) zero_power: Option<(Ms, bool)>,
    /// How often the node's process exited or restarted unexpectedly, that is, without a step or a fault causing it.
    pub(crate) restarts: u64,
    /// The deadline by which a newly started node must catch up; `None` once it has caught up or the deadline has
    /// passed. While the deadline is set, the judge ignores the node's lag and RPC failures.
    pub(crate) join_by: Option<Ms>,
    /// Whether an infrastructure error occurred on this node.
    pub(crate) has_infra_error: bool,
    /// The last reported header of each height that is not final yet.
    pub(crate) pending_headers: BTreeMap<u64, Header>,
    /// The last reported application state hash of each height that is not final yet.
    pub(crate) pending_states: BTreeMap<u64, String>,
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
    pub(crate) reported: Reported,
}

/// Whether an ongoing failure already has a finding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reported {
    #[default]
    No,
    /// The failure has an inconclusive finding, because trialnet's polls were late. If the failure persists, it gets a
    /// second finding.
    Inconclusive,
    Yes,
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

    /// Whether the node failed to respond for longer than `MAX_GAP` after the time `since`. `explained` selects whether
    /// to include outages that a fault caused.
    pub(crate) fn had_outage(&self, since: Ms, explained: bool) -> bool {
        let outage = if explained {
            self.outage
        } else {
            self.unexplained_outage
        };
        outage.is_some_and(|(from, to)| to.since(from.max(since)) > MAX_GAP)
    }

    /// Whether trialnet's port-forward to the node is down, so that the node's state is unknown.
    pub(crate) fn is_disconnected(&self) -> bool {
        let streak = self.rpc_failure.as_ref();
        streak.is_some_and(|streak| streak.cause.is_infrastructure())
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
    first_quorum: u64,
    /// When the quorum height last grew.
    pub(crate) quorum_grew: Ms,
    /// The recent values of the quorum height, as (time reached, height). A delayed response is compared with the
    /// quorum height at the time of its request.
    pub(crate) recent: VecDeque<(Ms, u64)>,
    /// The highest height that any node has reported.
    pub(crate) max: u64,
    /// When the highest height on any node last grew.
    pub(crate) max_grew: Ms,
    /// Whether the chain's current stall has already been reported as a finding.
    pub(crate) stalled: Reported,
}

impl Heights {
    /// Returns the quorum height at the time `moment`, or the oldest stored one if `moment` is earlier than that.
    pub(crate) fn quorum_at(&self, moment: Ms) -> u64 {
        let before = self.recent.iter().rev().find(|(at, _)| *at <= moment);
        before.or(self.recent.front()).map_or(self.quorum, |(_, q)| *q)
    }
}

impl Judge {
    /// Records a successful status poll of node `i`, and runs the checks that depend on its height and block hash.
    pub(crate) fn on_sample(&mut self, i: usize, sample: &Sample) {
        self.record_poll(i, sample.sent);
        // Without instant finality, the tip's hash may still change.
        if sample.height > 0 && !sample.hash.is_empty() && self.finality_depth == 0 && sample.finalized.is_none() {
            self.compare_hash(i, sample.height, &sample.hash, None);
        }
        self.check_chain_id(i, &sample.chain);
        let excused = self.is_rpc_excused(i);
        let node = &mut self.nodes[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sample.sent) {
            return;
        }
        if let Some(last) = node.last.as_ref().map(|last| last.sent)
            && sample.sent.since(last) > MAX_GAP
        {
            node.outage = Some((last, sample.sent));
            if !excused {
                node.unexplained_outage = node.outage;
            }
        }
        node.started = !self.plan.is_twin(i);
        node.rpc_failure = None;
        let previous = node.last.replace(sample.clone());
        // After a reorganization, or if the longest branch's nodes are down, new blocks repeat earlier heights.
        if self.net.consensus.builds_without_quorum() && previous.is_some_and(|last| sample.height > last.height) {
            self.heights.quorum_grew = self.heights.quorum_grew.max(sample.sent);
        }
        if node.corruption == Corruption::Started && sample.height > 0 {
            node.corruption = Corruption::No;
        }
        if sample.finalized > node.finalized {
            node.finalized = sample.finalized;
            self.flush_finalized(i);
            self.finality.advance(sample);
        }
        self.check_regression(i, sample);
        self.update_heights(i, sample.height, sample.sent);
        self.attribute_plan_halts();
        self.check_cut_growth(i, sample);
        self.count_blocks_under_faults(sample);
        self.track_recovery(i, sample);
        self.check_finality_stall(i, sample.sent);
        self.check_lag(i, sample);
        self.check_zero_power(i, sample.sent);
    }

    /// Whether some node has answered a poll sent after `since`, and is still responding.
    pub(crate) fn has_sample_since(&self, since: Ms) -> bool {
        self.nodes.iter().any(|node| node.sample_since(since).is_some())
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
        let lowest = || self.agreement.blocks.lowest();
        let first = self.plan.network.initial_height.or_else(lowest);
        target.saturating_sub(first.unwrap_or(self.heights.first_quorum).saturating_sub(1))
    }

    /// Returns an upper bound for any node's height, which may have grown since its last poll.
    pub(crate) fn highest_possible_height(&self) -> u64 {
        self.heights.max + self.plan.invariants.max_lag
    }

    fn check_chain_id(&mut self, i: usize, chain: &str) {
        if chain.is_empty() {
            return;
        }
        let known = self.run.chain_id.get_or_insert_with(|| chain.to_owned());
        if known != chain {
            let expected = format!("chain ID {known}, as on the other nodes");
            let draft = DraftFinding::new("infra/other-chain", self.now, expected, format!("chain ID {chain}"));
            self.add_finding(draft.on_node(i));
        }
    }

    /// Checks that a node's height never decreases unless its data was removed.
    fn check_regression(&mut self, i: usize, sample: &Sample) {
        if sample.height < self.nodes[i].floor
            && let Some(kept) = self.regression_floor(i)
        {
            // A new pod has none of the old pod's data, and a node loses the blocks that it could not write.
            self.nodes[i].floor = kept;
            self.nodes[i].wiped = sample.sent;
            self.nodes[i].wiped_height = self.highest_possible_height();
        }
        let node = &mut self.nodes[i];
        if sample.sent < node.wiped {
            return;
        }
        let floor = node.floor;
        node.floor = floor.max(sample.height);
        let least = floor.saturating_sub(self.finality_depth.saturating_sub(1));
        let least = least.min(node.finalized.unwrap_or(u64::MAX));
        // A proof-of-stake node may lose even finalized blocks in a crash. It must then get the same ones again.
        let is_allowed = self.is_disabled(Invariant::HeightRegression) || self.net.consensus.builds_without_quorum();
        if sample.height < least && !is_allowed {
            let before = if least == floor {
                "as this node reported before".to_owned()
            } else {
                format!("because this node reported {floor} before and only non-final blocks may be dropped")
            };
            let expected = format!("a height of {least} or more, {before}");
            let observed = format!("height {}", sample.height);
            let draft = DraftFinding::new("safety/height-regression", sample.sent, expected, observed);
            self.add_finding(draft.on_node(i).at_height(sample.height));
        }
    }

    fn update_heights(&mut self, i: usize, height: u64, sent: Ms) {
        if height <= self.nodes[i].max_height {
            return;
        }
        self.nodes[i].max_height = height;
        self.flush_finalized(i);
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
        let has_quorum =
            |height: &u64| can_build_blocks(&self.net, &self.nodes_where(|i| self.nodes[i].max_height >= *height));
        let Some(best) = above.into_iter().take_while(has_quorum).last() else {
            return;
        };
        if self.heights.quorum == 0 {
            self.heights.first_quorum = best;
            // Without a known initial height, the history before the run may be long, pruned or absent.
            let first = self.plan.network.initial_height.unwrap_or(best.saturating_add(1));
            self.agreement.blocks.require_from(first);
        }
        self.heights.quorum = best;
        self.heights.quorum_grew = at;
        self.heights.recent.push_back((at, best));
        if self.heights.recent.len() > 256 {
            self.heights.recent.pop_front();
        }
        self.heights.stalled = Reported::No;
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
        self.nodes[i].behind.0 = 0;
        if gap > MAX_GAP.max(self.plan.invariants.max_stall) {
            self.report_gap(i, before, gap);
        }
    }

    pub(crate) fn report_gap(&mut self, i: usize, since: Ms, gap: Ms) {
        let expected = format!("an observation at least every {MAX_GAP}");
        let mut observed = format!("no observation for {}", format_duration(gap));
        let late = self.starvation.longest_poll_delay(since);
        observed.extend(late.map(|by| format!("; polls were up to {} late", format_duration(by))));
        let draft = DraftFinding::new("evidence/gap", since, expected, observed);
        self.add_finding(draft.on_node(i).at_height(self.nodes[i].max_height));
    }
}
