//! Liveness checks: stalls, RPC failures, lag, and process exits and restarts.

use trialnet_model::quorum::ExpectedLiveness;
use trialnet_model::record::{NodeEvent, RpcFailure};
use trialnet_model::verdict::Class;
use trialnet_model::{Action, Invariant, Ms, crash};

use super::effects::{is_quorum, weight};
use super::findings::DraftFinding;
use super::nodes::{Corruption, FailureStreak, Reported, describe_cause};
use super::{Judge, MAX_GAP, format_duration};

/// The number of consecutive lagging samples that make a finding.
const LAG_SAMPLES: u32 = 3;

/// How long RPC requests to a node without a fault may fail. It is independent of the chain, because a node must
/// respond during a halt too. A single request timeout (two seconds) is not enough.
const RPC_FAILURE_TIMEOUT: Ms = Ms(3000);
/// How long a port-forward may be down while trialnet reopens it. An unreachable API server is detected sooner
/// (`infra/cluster-unreachable`).
const FORWARD_LOST_TIMEOUT: Ms = Ms(15_000);
/// How long a busy but responsive cluster may take to open a port-forward while trialnet retries.
const FORWARD_OPEN_TIMEOUT: Ms = Ms(30_000);

/// Each change of the faults resets the `max_stall` timer, but a stall during which progress is always required may
/// last at most this multiple of it.
const MAX_STALL_FACTOR: u64 = 3;

/// Infrastructure errors after which liveness cannot be judged, because the infrastructure that ran the nodes is gone.
const INFRA_LOST_CODES: [&str; 2] = ["infra/supervisor-exited", "infra/lease-lost"];

impl Judge {
    /// Returns the longest stall that is currently allowed.
    pub(super) fn stall_limit(&self) -> Ms {
        self.plan.invariants.max_stall + self.liveness_view.delay_allowance
    }

    /// Returns the stall timers as (start, timeout), if progress is required: one since the last change of the faults,
    /// and one across all changes since progress became required.
    fn stall_spans(&self) -> impl Iterator<Item = (Ms, Ms)> {
        let judged = self.stalled != Reported::Yes
            && !self.infra_lost
            && self.liveness_view.required == Some(ExpectedLiveness::MustProgress);
        let ready = self.ready.filter(|_| judged && !self.is_disabled(Invariant::MaxStall));
        let spans = ready.map(|ready| {
            let grew = ready.max(self.heights.quorum_grew);
            let through = self.plan.invariants.max_stall + self.liveness_view.peak_delay_allowance;
            let since = grew.max(self.liveness_view.live_since.unwrap_or(self.liveness_view.since));
            [
                (grew.max(self.liveness_view.since), self.stall_limit()),
                (since, Ms(through.0.saturating_mul(MAX_STALL_FACTOR))),
            ]
        });
        let judged_from = |(from, timeout)| (self.timer_start(self.stalled, from, timeout), timeout);
        spans.into_iter().flatten().map(judged_from)
    }

    /// Returns the deadlines by which the quorum height must grow.
    pub(super) fn stalls_due(&self) -> impl Iterator<Item = Ms> {
        self.stall_spans().map(|(from, timeout)| from + timeout)
    }

    /// Reports a stall of the quorum height. An ongoing stall counts only up to its last observation: without
    /// observations there is an RPC failure or a gap, not a stall.
    pub(super) fn check_stall(&mut self) {
        let now = self.now;
        // This runs for every record, so the cheap check comes first.
        if !self.stall_spans().any(|(from, timeout)| now.since(from) > timeout) {
            return;
        }
        let Some(until) = self.stall_confirmed_until() else {
            return;
        };
        let duration = self.stall_spans().find(|(from, timeout)| until.since(*from) > *timeout);
        let Some((from, timeout)) = duration else { return };
        let q = self.heights.quorum;
        let observed = format!(
            "quorum height stayed at {q} for {}; {}",
            format_duration(until.since(from)),
            self.describe_heights()
        );
        let draft = DraftFinding {
            height: Some(q),
            expected: format!("the quorum height grows within {timeout}"),
            observed,
            ..DraftFinding::new("liveness/stall", Class::LivenessFailed, from)
        };
        self.stalled = self.report_unless_starved(draft, timeout);
    }

    /// Returns the time until which the quorum height certainly did not grow: the latest time at which enough nodes to
    /// block a quorum were observed at or below it. A dead process counts as observed now.
    #[must_use]
    pub fn stall_confirmed_until(&self) -> Option<Ms> {
        let consensus = self.net.consensus;
        let weigh = |power: &u64| weight(consensus, *power);
        let total: u128 = self.net.powers.iter().map(weigh).sum();
        let mut still: Vec<(Ms, u128)> = Vec::new();
        for (node, power) in self.nodes.iter().zip(&self.net.powers) {
            if *power == 0 || node.max_height > self.heights.quorum {
                continue;
            }
            let last = node.last.as_ref().map(|observed| observed.sent);
            // A node that exited unobserved may have followed the chain until then.
            let may_have_grown = node
                .exited_unobserved
                .is_some_and(|at| self.now.since(at) <= self.stall_limit());
            let until = if node.alive == Some(false) && !may_have_grown {
                Some(self.now)
            } else {
                last
            };
            still.extend(until.map(|until| (until, weigh(power))));
        }
        still.sort_unstable_by(|a, b| b.cmp(a));
        // Keys that belong to no node are not observed, so their votes cannot be relied on.
        let mut blocking = self.net.powers.last().map_or(0, weigh);
        still.into_iter().find_map(|(until, weight)| {
            blocking += weight;
            (!is_quorum(consensus, total.saturating_sub(blocking), total)).then_some(until)
        })
    }

    /// Processes a failed status request.
    pub(super) fn on_rpc_failure(&mut self, name: &str, sent: Ms, cause: RpcFailure, detail: &str) {
        let Some(i) = self.node_index(name) else { return };
        self.record_poll(i, sent);
        let excused = self.is_rpc_excused(i) || self.infra_lost;
        let node = &mut self.nodes[i];
        if node.last.as_ref().is_some_and(|last| last.sent >= sent) {
            return;
        }
        // Node failures, a lost port-forward and a slowly opening port-forward are timed separately.
        let forward_failure =
            |cause| Some(cause).filter(|cause| matches!(cause, RpcFailure::PortForward | RpcFailure::Opening));
        let streak = match &mut node.rpc_failure {
            Some(streak) if forward_failure(streak.cause) == forward_failure(cause) => streak,
            other => other.insert(FailureStreak {
                since: sent,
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
    }

    fn check_rpc_failure(&mut self, i: usize) {
        let node = &self.nodes[i];
        let (Some(streak), Some(ready)) = (&node.rpc_failure, self.ready) else {
            return;
        };
        let timeout = match streak.cause {
            RpcFailure::Opening => FORWARD_OPEN_TIMEOUT,
            RpcFailure::PortForward => FORWARD_LOST_TIMEOUT,
            RpcFailure::Timeout | RpcFailure::Refused | RpcFailure::Broken | RpcFailure::InvalidResponse => {
                RPC_FAILURE_TIMEOUT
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
        let detail = if streak.detail.is_empty() {
            String::new()
        } else {
            format!(" ({})", streak.detail)
        };
        let observed = format!(
            "{} for {}{process}{detail}",
            describe_cause(streak.cause),
            format_duration(duration)
        );
        let (code, class, expected) = match streak.cause {
            RpcFailure::PortForward | RpcFailure::Opening => (
                "infra/port-forward",
                Class::Infrastructure,
                "a connection from trialnet to the node",
            ),
            RpcFailure::Timeout => ("liveness/hang", Class::LivenessFailed, "an RPC response"),
            RpcFailure::Refused | RpcFailure::Broken | RpcFailure::InvalidResponse => {
                ("liveness/unreachable", Class::LivenessFailed, "an RPC response")
            }
        };
        let draft = DraftFinding {
            node: Some(i),
            height: Some(node.max_height),
            expected: format!("{expected} at least every {timeout}, as no fault targets this node"),
            observed,
            ..DraftFinding::new(code, class, since)
        };
        let reported = self.report_unless_starved(draft, timeout);
        if let Some(streak) = &mut self.nodes[i].rpc_failure {
            streak.reported = reported;
        }
    }

    /// Whether a finding already reports that the node does not respond or has exited.
    fn is_reported_down(&self, i: usize) -> bool {
        let node = &self.nodes[i];
        let silent = node
            .rpc_failure
            .as_ref()
            .is_some_and(|streak| streak.reported == Reported::Yes);
        silent || self.has_crashed(i)
    }

    /// Whether a request that the node failed at `since` is accounted for: a finding reports the failure, or the node
    /// has responded since.
    #[must_use]
    pub fn is_failure_resolved(&self, node: &str, since: Ms) -> bool {
        let known = |i: usize| self.is_reported_down(i) || self.nodes[i].sample_since(since).is_some();
        self.node_index(node).is_none_or(known)
    }

    /// Whether this step failure results from an unresponsive node that already has a finding.
    pub(super) fn is_explained_by_node(&self, code: &str, step: usize) -> bool {
        match self.plan.steps.get(step).map(|step| &step.action) {
            Some(Action::Tx(tx)) => {
                code == "infra/rpc" && self.node_index(&tx.node).is_some_and(|i| self.is_reported_down(i))
            }
            _ => false,
        }
    }

    /// Whether the node has exited unexpectedly and has a finding for it, so that the judge no longer waits for it.
    pub(super) fn has_crashed(&self, i: usize) -> bool {
        self.nodes[i].crashed && !self.is_disabled(Invariant::Restarts)
    }

    /// Reports a node that keeps returning a validator set without voting power. Runs on each sample, so at least once
    /// a second.
    pub(super) fn check_zero_power(&mut self, i: usize, sent: Ms) {
        let excused = self.is_rpc_excused(i) || self.infra_lost || self.ready.is_none();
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
        let draft = DraftFinding {
            node: Some(i),
            height: Some(node.max_height),
            expected: "a validator set with voting power, as no fault targets this node".to_owned(),
            observed: format!(
                "a validator set without any voting power for {}; it is ignored",
                format_duration(duration)
            ),
            ..DraftFinding::new("liveness/invalid-response", Class::LivenessFailed, since)
        };
        self.add_finding(draft);
    }

    /// Counts a sample toward the `max_lag` check.
    pub(super) fn check_lag(&mut self, i: usize, height: u64, sent: Ms) {
        // A slow response is compared with the quorum height at the time of its request.
        let behind = self.blocks_behind(self.heights.quorum_at(sent), height);
        let max = self.plan.invariants.max_lag;
        let judged =
            self.ready.is_some_and(|ready| sent >= ready) && !self.infra_lost && !self.is_disabled(Invariant::MaxLag);
        let excused = !judged || behind <= max || self.is_lag_excused(i);
        let run = &mut self.nodes[i].behind;
        if excused {
            *run = (0, sent);
            return;
        }
        if run.0 == 0 {
            run.1 = sent;
        }
        run.0 += 1;
        let (count, since) = *run;
        if count != LAG_SAMPLES {
            return;
        }
        let draft = DraftFinding {
            node: Some(i),
            height: Some(height),
            expected: format!("at most {max} blocks behind the quorum"),
            observed: format!(
                "{behind} blocks behind in {LAG_SAMPLES} consecutive samples; {}",
                self.describe_heights()
            ),
            ..DraftFinding::new("liveness/lag", Class::LivenessFailed, since)
        };
        // The node fell behind before that was observed, possibly while it was starved of CPU.
        let timeout = self.plan.invariants.max_stall;
        if self.report_unless_starved_since(draft, since.since(timeout), timeout) == Reported::Inconclusive {
            // Restart the count with the next sample.
            self.nodes[i].behind = (0, sent);
        }
    }

    /// Processes an event of a node's process.
    pub(super) fn on_node_event(&mut self, name: &str, event: &NodeEvent) {
        let Some(i) = self.node_index(name) else { return };
        let (now, node) = (self.now, &mut self.nodes[i]);
        if matches!(event, NodeEvent::Exited { .. }) && node.alive != Some(false) {
            let is_stale = node.last.as_ref().is_some_and(|last| now.since(last.sent) > MAX_GAP);
            node.exited_unobserved = is_stale.then_some(now);
        }
        match event {
            NodeEvent::Started { generation, .. } => self.on_process_started(i, *generation),
            NodeEvent::Exited { requested: true, .. } => {
                self.nodes[i].restarted = false;
                self.on_requested_exit(i);
            }
            NodeEvent::Exited {
                requested: false,
                component,
                code,
                signal,
                tail,
                cause,
                ..
            } => {
                self.nodes[i].alive = Some(false);
                let exit = describe_exit(component, *code, *signal) + &crash::explanation(cause.as_deref(), tail);
                self.nodes[i].exit = Some(exit.clone());
                self.nodes[i].exit_code = *code;
                self.attribute_halt_exit(i);
                // A corrupted node that fails to start counts against the chain, even while the fault that held it down
                // is being reverted.
                let damaged = self.nodes[i].corruption == Corruption::Started;
                if self.is_exit_excused(i) && !damaged {
                    return;
                }
                self.nodes[i].restarts += 1;
                self.nodes[i].crashed = true;
                if self.is_disabled(Invariant::Restarts) || self.infra_lost {
                    return;
                }
                // An exit during startup is not a liveness failure.
                let (code, class) = match self.is_past_startup() {
                    true => ("liveness/exit", Class::LivenessFailed),
                    false => ("infra/exit-at-start", Class::Infrastructure),
                };
                self.add_finding(DraftFinding {
                    node: Some(i),
                    height: Some(self.nodes[i].max_height),
                    expected: "no unexpected exit".to_owned(),
                    observed: exit,
                    ..DraftFinding::new(code, class, self.now)
                });
            }
            NodeEvent::Wiped => {
                self.mark_wiped_after_txs(i);
                let node = &mut self.nodes[i];
                node.wiped = self.now;
                node.floor = 0;
            }
            NodeEvent::Damaged { .. } => {
                let node = &mut self.nodes[i];
                node.wiped = self.now;
                node.floor = 0;
                node.corruption = Corruption::Down;
            }
        }
    }

    fn on_process_started(&mut self, i: usize, generation: u32) {
        self.mark_txs_stale(i);
        self.record_restart(i);
        let by_step = self.is_start_step_running(i);
        let excused = by_step || self.is_restart_excused(i) || !self.is_past_startup();
        let settle = self.plan.timeouts.settle;
        let known = self.nodes[i].crashed;
        let node = &mut self.nodes[i];
        node.alive = Some(true);
        node.restarted = generation > 1;
        node.crashed = false;
        node.exit_code = None;
        if node.corruption == Corruption::Down {
            node.corruption = Corruption::Started;
        }
        if !node.started || by_step {
            node.started = true;
            node.join_by = Some(self.now + settle);
            self.views_stale = true;
            self.update_mixed_periods();
        }
        if generation < 2 || excused || known {
            return;
        }
        self.nodes[i].restarts += 1;
        if self.is_disabled(Invariant::Restarts) || self.infra_lost {
            return;
        }
        self.add_finding(DraftFinding {
            node: Some(i),
            height: Some(self.nodes[i].max_height),
            expected: "no unexpected restart".to_owned(),
            observed: format!("a process was restarted (start number {generation})"),
            ..DraftFinding::new("liveness/restart", Class::LivenessFailed, self.now)
        });
    }

    /// Processes a requested exit, which a step must explain.
    fn on_requested_exit(&mut self, i: usize) {
        self.nodes[i].alive = Some(false);
        if self.is_restart_excused(i) || self.ready.is_none() || self.interrupted {
            return;
        }
        self.nodes[i].crashed = true;
        self.add_finding(DraftFinding {
            node: Some(i),
            height: Some(self.nodes[i].max_height),
            expected: "faults affect only their targets".to_owned(),
            observed: "the process was terminated, but no step targets this node".to_owned(),
            ..DraftFinding::new("infra/fault-exceeded-scope", Class::Infrastructure, self.now)
        });
    }

    fn is_start_step_running(&self, i: usize) -> bool {
        let name = &self.nodes[i].name;
        self.plan.steps.iter().any(|step| {
            let runs = self
                .steps
                .get(step.index)
                .is_some_and(|track| track.began.is_some() && track.ended.is_none());
            runs && matches!(&step.action, Action::Start { nodes } if nodes.contains(name))
        })
    }

    /// Processes an infrastructure error.
    pub(super) fn on_infra_error(&mut self, code: &str, node: Option<&str>, expected: &str, observed: &str) {
        if self.accepts_deletion(code) {
            return;
        }
        self.deleted_externally |= self.ends_with_deletion(code);
        self.infra_lost |= self.deleted_externally;
        let i = node.and_then(|name| self.node_index(name));
        if let Some(i) = i {
            self.nodes[i].has_infra_error = true;
        }
        self.infra_lost |= INFRA_LOST_CODES.contains(&code);
        // The component that maintained a fault may have released it.
        self.mark_ending(|_| true);
        // After an interruption, pending requests fail because the network is being torn down.
        if self.interrupted {
            return;
        }
        self.add_finding(DraftFinding {
            node: i,
            expected: expected.to_owned(),
            observed: observed.to_owned(),
            ..DraftFinding::new(code.to_owned(), Class::Infrastructure, self.now)
        });
    }

    /// Returns the longest poll delay since `since`.
    fn max_poll_delay(&self, since: Ms) -> Ms {
        let late = self.poll_delays.iter().rev().take_while(|(at, _)| *at >= since);
        late.map(|(_, by)| *by).max().unwrap_or_default()
    }

    pub(super) fn describe_poll_delay(&self, since: Ms) -> String {
        match self.max_poll_delay(since) {
            Ms(0) => String::new(),
            by => format!("; polls were up to {} late", format_duration(by)),
        }
    }

    /// Returns the poll delay if trialnet was so starved of CPU since `since` that a timeout of `limit` proves nothing
    /// about the chain.
    pub(super) fn starvation_delay(&self, since: Ms, timeout: Ms) -> Option<Ms> {
        let late = self.max_poll_delay(since);
        (late > tolerable_delay(timeout)).then_some(late)
    }

    /// Returns when a timer starts: at `from`, or after the last excessive poll delay if the earlier result was
    /// inconclusive.
    fn timer_start(&self, reported: Reported, from: Ms, timeout: Ms) -> Ms {
        let is_excessive = |(_, by): &&(Ms, Ms)| *by > tolerable_delay(timeout);
        let last = self.poll_delays.iter().rev().find(is_excessive);
        let after = last
            .filter(|_| reported == Reported::Inconclusive)
            .map(|(at, _)| *at + Ms(1));
        after.map_or(from, |after| from.max(after))
    }

    /// Reports a liveness failure, or `evidence/starved` if polls were too late to judge it.
    pub(super) fn report_unless_starved(&mut self, draft: DraftFinding, timeout: Ms) -> Reported {
        let since = draft.since;
        self.report_unless_starved_since(draft, since, timeout)
    }

    /// Reports a liveness failure, or `evidence/starved` if polls were too late since `since`, which may precede the
    /// failure.
    fn report_unless_starved_since(&mut self, draft: DraftFinding, since: Ms, timeout: Ms) -> Reported {
        let liveness = draft.class == Class::LivenessFailed;
        let Some(late) = self.starvation_delay(since, timeout).filter(|_| liveness) else {
            self.add_finding(draft);
            return Reported::Yes;
        };
        self.add_finding(DraftFinding {
            expected: format!(
                "polls at most {} late, to evaluate: {}",
                format_duration(tolerable_delay(timeout)),
                draft.expected
            ),
            observed: format!("polls up to {} late, and {}", format_duration(late), draft.observed),
            code: "evidence/starved".into(),
            class: Class::Inconclusive,
            ..draft
        });
        Reported::Inconclusive
    }
}

/// Describes how a process exited.
fn describe_exit(component: &str, code: Option<i32>, signal: Option<i32>) -> String {
    match (code, signal) {
        (_, Some(signal)) => format!("{component} was terminated by signal {signal}"),
        (Some(code), None) => format!("{component} exited with code {code}"),
        (None, None) => format!("{component} exited"),
    }
}

/// Returns the longest poll delay that is tolerable when judging a timeout of `limit`.
const fn tolerable_delay(timeout: Ms) -> Ms {
    Ms(timeout.0 / 5)
}
