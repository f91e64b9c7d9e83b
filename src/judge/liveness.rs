//! Liveness checks: stalls, RPC failures and lag.

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::{RpcFailure, Sample};

use trialnet_model::{Action, Invariant, Ms};

use crate::effects::can_build_blocks;
use crate::findings::DraftFinding;
use crate::nodes::{FailureStreak, NodeTrack, Reported, describe_cause};
use crate::{Judge, format_duration};

/// A node is reported as lagging once it exceeds `max_lag` in this many consecutive polls.
const LAG_SAMPLES: u32 = 3;

/// How long a node that no fault targets may fail RPC requests before it is reported. It exceeds the timeout of one
/// request (two seconds).
const RPC_FAILURE_TIMEOUT: Ms = Ms(3000);
/// How long a broken port-forward may stay down before the judge reports it. The limit is longer than the time needed
/// to detect an unreachable API server, so that `infra/cluster-unreachable` is reported first.
const FORWARD_LOST_TIMEOUT: Ms = Ms(15_000);
/// How long trialnet may keep trying to open a port-forward on a slow cluster before the judge reports a failure.
const FORWARD_OPEN_TIMEOUT: Ms = Ms(30_000);

/// The longest allowed stall across several faults, as a multiple of `max_stall`. Every injection or revert restarts
/// the `max_stall` timer, so without this limit frequent faults could hide a stall.
const MAX_STALL_FACTOR: u64 = 3;

impl Judge {
    /// Returns how long the chain may currently go without a block: `max_stall` plus an allowance for delayed links
    /// and empty slots.
    pub(crate) fn stall_limit(&self) -> Ms {
        self.plan.invariants.max_stall + self.liveness_view.delay_allowance
    }

    /// Returns the two timers that detect a stall, as (start, timeout), or none if the chain is allowed to halt.
    ///
    /// The first timer restarts whenever the set of active faults changes. The second timer keeps running across such
    /// changes, and its timeout is [`MAX_STALL_FACTOR`] times longer.
    fn stall_spans(&self) -> impl Iterator<Item = (Ms, Ms)> {
        let judged = self.heights.stalled != Reported::Yes
            && !self.run.infra_lost
            && !self.is_disabled(Invariant::MaxStall)
            && self.liveness_view.required == Some(ExpectedLiveness::MustProgress);
        let ready = self.run.ready.filter(|_| judged);
        let spans = ready.map(|ready| {
            let grew = ready.max(self.heights.quorum_grew);
            let through = self.plan.invariants.max_stall + self.liveness_view.peak_delay_allowance;
            let since = grew.max(self.liveness_view.live_since.unwrap_or(self.liveness_view.since));
            [
                (grew.max(self.liveness_view.since), self.stall_limit()),
                (since, Ms(through.0.saturating_mul(MAX_STALL_FACTOR))),
            ]
        });
        let judged_from = |(from, timeout)| (self.timer_start(self.heights.stalled, from, timeout), timeout);
        spans.into_iter().flatten().map(judged_from)
    }

    /// Returns the times at which a stall is reported unless the quorum height grows before.
    pub(crate) fn stalls_due(&self) -> impl Iterator<Item = Ms> {
        self.stall_spans().map(|(from, timeout)| from + timeout)
    }

    /// Reports a stall if the quorum height has not grown within `max_stall`. Only time in which nodes were observed
    /// counts.
    pub(crate) fn check_stall(&mut self) {
        let now = self.now;
        // This runs for every record, so the cheap check comes first.
        if !self.stall_spans().any(|(from, timeout)| now.since(from) > timeout) {
            return;
        }
        let Some(until) = self.stall_confirmed_until() else {
            return;
        };
        let expired = self.stall_spans().find(|(from, timeout)| until.since(*from) > *timeout);
        let Some((from, timeout)) = expired else { return };
        let q = self.heights.quorum;
        let (duration, heights) = (format_duration(until.since(from)), self.describe_heights());
        let observed = format!("quorum height stayed at {q} for {duration}; {heights}");
        let expected = format!("the quorum height grows within {timeout}");
        let draft = DraftFinding::new("liveness/stall", from, expected, observed);
        self.heights.stalled = self.report_unless_starved(draft.at_height(q), from, timeout);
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

    /// Records a failed status poll of node `i`, and reports the node if its polls have been failing for too long.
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
                reported: Reported::No,
            }),
        };
        streak.last = streak.last.max(sent);
        streak.cause = cause;
        detail.clone_into(&mut streak.detail);
        if excused {
            streak.since = sent;
        }
        self.check_rpc_failure(i);
        self.check_rollouts();
    }

    fn check_rpc_failure(&mut self, i: usize) {
        let node = &self.nodes[i];
        let (Some(streak), Some(ready)) = (&node.rpc_failure, self.run.ready) else {
            return;
        };
        let (code, timeout) = match streak.cause {
            RpcFailure::Opening => ("infra/port-forward", FORWARD_OPEN_TIMEOUT),
            RpcFailure::PortForward => ("infra/port-forward", FORWARD_LOST_TIMEOUT),
            RpcFailure::NotSent => ("infra/rpc", FORWARD_LOST_TIMEOUT),
            RpcFailure::Timeout => ("liveness/hang", RPC_FAILURE_TIMEOUT),
            RpcFailure::Refused | RpcFailure::Broken | RpcFailure::InvalidResponse => {
                ("liveness/unreachable", RPC_FAILURE_TIMEOUT)
            }
        };
        let since = self.timer_start(streak.reported, streak.since.max(ready), timeout);
        let duration = streak.last.since(since);
        if streak.reported == Reported::Yes || duration <= timeout {
            return;
        }
        let process = match node.alive {
            Some(true) => " while its process is running",
            Some(false) => ", and its process has exited",
            None => "",
        };
        let detail = match streak.detail.as_str() {
            "" => String::new(),
            detail => format!(" ({detail})"),
        };
        let (cause, duration) = (describe_cause(streak.cause), format_duration(duration));
        let observed = format!("{cause} for {duration}{process}{detail}");
        let expected = match node.is_disconnected() {
            true => "a connection from trialnet to the node",
            false => "an RPC response",
        };
        let expected = format!("{expected} at least every {timeout}, as no fault targets this node");
        let draft = DraftFinding::new(code, since, expected, observed);
        let reported = self.report_unless_starved(draft.on_node(i).at_height(node.max_height), since, timeout);
        if let Some(streak) = &mut self.nodes[i].rpc_failure {
            streak.reported = reported;
        }
    }

    /// Whether a finding already reports that the node does not respond or has exited.
    fn is_reported_down(&self, i: usize) -> bool {
        let streak = self.nodes[i].rpc_failure.as_ref();
        streak.is_some_and(|streak| streak.reported == Reported::Yes) || self.has_crashed(i)
    }

    /// Whether the outcome of a request to `node` that failed at `since` is clear: either the node has responded again,
    /// or a finding reports that the node is down. The engine waits for this.
    #[must_use]
    pub fn is_failure_resolved(&self, node: &str, since: Ms) -> bool {
        let is_resolved = |i: usize| self.is_reported_down(i) || self.nodes[i].sample_since(since).is_some();
        self.node_index(node).is_none_or(is_resolved)
    }

    /// Whether the step is a `tx` step that failed only because its node is down, which a finding already reports.
    pub(crate) fn is_explained_by_node(&self, code: &str, step: usize) -> bool {
        let Action::Tx(tx) = &self.plan.steps[step].action else {
            return false;
        };
        code == "infra/rpc" && self.node_index(&tx.node).is_some_and(|i| self.is_reported_down(i))
    }

    /// Reports node `i` if it keeps returning a validator set whose total voting power is zero. Called on each status
    /// poll.
    pub(crate) fn check_zero_power(&mut self, i: usize, sent: Ms) {
        let excused = self.is_rpc_excused(i) || self.run.infra_lost || self.run.ready.is_none();
        let node = &mut self.nodes[i];
        let Some((since, reported)) = &mut node.zero_power else {
            return;
        };
        if excused {
            *since = sent;
        }
        let (since, duration) = (*since, sent.since(*since));
        if *reported || duration <= RPC_FAILURE_TIMEOUT {
            return;
        }
        *reported = true;
        let duration = format_duration(duration);
        let expected = "a validator set with voting power, as no fault targets this node";
        let observed = format!("the node reported a validator set without any voting power for {duration}");
        let draft = DraftFinding::new("liveness/invalid-response", since, expected, observed);
        let height = node.max_height;
        self.add_finding(draft.on_node(i).at_height(height));
    }

    /// Reports node `i` once it is more than `max_lag` blocks behind in [`LAG_SAMPLES`] consecutive polls.
    pub(crate) fn check_lag(&mut self, i: usize, sample: &Sample) {
        let (height, sent, behind) = (sample.height, sample.sent, self.lag(sample));
        let max = self.plan.invariants.max_lag;
        let judged = self.run.ready.is_some_and(|ready| sent >= ready)
            && !self.run.infra_lost
            && !self.is_disabled(Invariant::MaxLag);
        let excused = !judged || behind <= max || self.is_lag_excused(i);
        let (count, since) = match self.nodes[i].behind {
            _ if excused => (0, sent),
            (0, _) => (1, sent),
            (count, since) => (count + 1, since),
        };
        self.nodes[i].behind = (count, since);
        if count != LAG_SAMPLES {
            return;
        }
        let heights = self.describe_heights();
        let expected = format!("at most {max} blocks behind the quorum");
        let observed = format!("{behind} blocks behind in {LAG_SAMPLES} consecutive polls; {heights}");
        let draft = DraftFinding::new("liveness/lag", since, expected, observed);
        let draft = draft.on_node(i).at_height(height);
        // The node fell behind before that was observed, possibly while it was starved of CPU.
        let timeout = self.plan.invariants.max_stall;
        if self.report_unless_starved(draft, since.since(timeout), timeout) == Reported::Inconclusive {
            // Restart the count with the next sample.
            self.nodes[i].behind = (0, sent);
        }
    }
}
