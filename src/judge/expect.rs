//! Evaluates `expect` steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trialnet_model::record::{BalancesResult, TxEvent};
use trialnet_model::verdict::Class;
use trialnet_model::{Action, Bounds, Condition, Expect, ExpectScope, Ms, Step, SyncMode, Window};

use super::fault_scope::FaultScope;
use super::faults::FaultTrack;
use super::findings::DraftFinding;
use super::logs::LogStatus;
use super::nodes::NodeTrack;
use super::{Judge, MAX_GAP, StepOutcome, format_duration, join_list};

/// How long a value that is polled once a second, and recorded only on change, takes to be up to date.
const SLOW_READ: Ms = Ms(1500);

/// How long an expectation without a time window waits for a complete observation.
const NOW_TIMEOUT: Ms = Ms(5000);

/// The state of a step, built from the records.
#[derive(Clone, Debug, Default)]
pub(super) struct StepTrack {
    pub(super) began: Option<Ms>,
    pub(super) ended: Option<Ms>,
    /// The observation, if the step failed.
    pub(super) failed: Option<String>,
    /// When its expectation was decided, and the outcome.
    pub(super) decided: Option<(Ms, StepOutcome)>,
    /// The quorum height when the step started.
    pub(super) start_height: u64,
    /// The faults that its expectation started under, if it must be met before they end.
    pub(super) scope: Option<FaultScope>,
    /// The time from which log lines count: the start of the last preceding action step, or the start of the run for
    /// `never`.
    logs_since: Ms,
    /// The transaction counts of a `load` step so far.
    pub(super) load: Option<LoadCounts>,
    /// The number of load transactions that were tracked until commit.
    tracked_txs: usize,
    /// The commit latencies of the tracked transactions.
    commit_latencies: Vec<Ms>,
    /// The height and the balance totals that each node reported.
    balances: BTreeMap<usize, (u64, BalancesResult)>,
}

impl StepTrack {
    /// Describes the counts and commit latencies of a load.
    pub(super) fn describe_load(&self) -> String {
        let Some(load) = &self.load else { return String::new() };
        let mut times = self.commit_latencies.clone();
        times.sort_unstable();
        let text = match self.tracked_txs {
            0 => load.describe(),
            followed => format!(
                "{}; {} of {followed} tracked were committed",
                load.describe(),
                times.len()
            ),
        };
        let Some(last) = times.len().checked_sub(1) else {
            return text;
        };
        // Nearest-rank percentile.
        let percentile = |share: usize| times[(times.len() * share).div_ceil(100).clamp(1, last + 1) - 1];
        format!(
            "{text} after {} (median), {} (p95), {} (p99)",
            percentile(50),
            percentile(95),
            percentile(99)
        )
    }
}

/// The transaction counts of a load.
#[derive(Clone, Copy, Debug)]
pub(super) struct LoadCounts {
    pub(super) sent: u64,
    pub(super) accepted: u64,
    pub(super) refused: u64,
}

impl LoadCounts {
    pub(super) fn describe(&self) -> String {
        let Self {
            sent,
            accepted,
            refused,
        } = self;
        format!("sent {sent}, accepted {accepted}, rejected {refused}")
    }
}

/// The state of a transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct TxTrack {
    hash: String,
    refused: Option<String>,
    /// Height and result code by node.
    committed: BTreeMap<usize, (u64, u64)>,
    /// The nodes that have restarted since they reported the commit.
    stale: BTreeSet<usize>,
    /// A contradiction between the nodes' reports.
    conflict: Option<String>,
    /// The nodes that had not started when it was accepted, or were wiped since.
    late_nodes: Vec<usize>,
}

/// Whether a condition holds in the observations since the step started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    Holds,
    Fails,
    /// The observations are incomplete.
    Unobserved,
    /// The condition can no longer become true.
    Impossible,
}

/// The duration of a few polls. A node observed this shortly before a deadline counts as observed at the deadline.
const POLL_TOLERANCE: Ms = Ms(600);

impl Judge {
    /// Records the start of a step, from which its expectation is measured.
    pub(super) fn on_step_started(&mut self, step: usize) {
        let is_started_action = |at: &usize| !self.is_expect(*at) && self.steps[*at].began.is_some();
        let never = |step: &Step| matches!(&step.action, Action::Expect(expect) if expect.window == Window::Never);
        let origin = if self.plan.steps.get(step).is_some_and(never) {
            None
        } else {
            (0..step)
                .rev()
                .find(is_started_action)
                .and_then(|at| self.steps[at].began)
        };
        let (now, q) = (self.now, self.heights.quorum);
        let scope = self.expectation(step).and_then(|expect| self.fault_scope(expect));
        let track = &mut self.steps[step];
        track.began = Some(now);
        track.scope = scope;
        track.start_height = q;
        track.logs_since = origin.unwrap_or_default();
        if self.is_expect(step) {
            self.open.push(step);
        }
    }

    /// Evaluates every open expectation. `moment` is when the request behind the latest record was sent.
    pub(super) fn evaluate_expectations(&mut self, moment: Ms) {
        if self.infra_lost {
            return;
        }
        for step in self.open.clone() {
            self.evaluate(step, moment);
        }
        let steps = &self.steps;
        self.open.retain(|step| steps[*step].decided.is_none());
    }

    fn evaluate(&mut self, step: usize, moment: Ms) {
        let plan = Arc::clone(&self.plan);
        let Some(Action::Expect(expect)) = plan.steps.get(step).map(|step| &step.action) else {
            return;
        };
        let Some(began) = self.steps[step].began else { return };
        match &expect.condition {
            Condition::Halt { of } => return self.evaluate_halt(step, expect, of, began),
            Condition::Recovery { of } => return self.evaluate_recovery(step, expect, of, began),
            _ => {}
        }
        match expect.window {
            Window::Now => self.evaluate_now(step, expect, began),
            Window::Within(within) => self.evaluate_within(step, expect, began, within, moment),
            Window::For(time) => self.evaluate_for(step, expect, began, time),
            Window::Never => {
                let nodes = self.checked_nodes(expect);
                let at = self.violator(expect, step, &nodes);
                if let Some(node) = at {
                    self.mark_failed(step, expect, node, "never occurs");
                }
            }
        }
    }

    fn evaluate_now(&mut self, step: usize, expect: &Expect, began: Ms) {
        let nodes = self.checked_nodes(expect);
        match self.check_all_observed(expect, step, &nodes) {
            Check::Holds => self.mark_met(step, expect),
            Check::Fails | Check::Impossible => {
                let node = self.failing_node(expect, step, &nodes);
                self.mark_failed(step, expect, node, "now");
            }
            Check::Unobserved if self.now > began + NOW_TIMEOUT => {
                self.mark_unobserved(step, expect, format!("no complete observation within {NOW_TIMEOUT}"));
            }
            Check::Unobserved => {}
        }
    }

    fn evaluate_within(&mut self, step: usize, expect: &Expect, began: Ms, within: Ms, moment: Ms) {
        let deadline = began + within;
        let nodes = self.checked_nodes(expect);
        let check = self.check_all(expect, step, &nodes);
        // A line that was written in time may be read after the deadline.
        match self.log_status(expect, Some(step), &nodes) {
            LogStatus::Pending if check == Check::Holds => return self.mark_met(step, expect),
            LogStatus::Pending => return,
            LogStatus::Incomplete(reason) => return self.mark_unobserved(step, expect, reason),
            LogStatus::Complete | LogStatus::Untracked => {}
        }
        if check == Check::Holds && moment <= deadline && self.is_in_scope(step) {
            return self.mark_met(step, expect);
        }
        if check != Check::Impossible && (self.decide_if_fault_ended(step, expect) || self.now <= deadline) {
            return;
        }
        if check != Check::Impossible
            && let Some(node) = self.disconnected_node(expect, step, &nodes, deadline)
        {
            return self.mark_disconnected(step, expect, node);
        }
        // Missing reports do not show that funds were lost.
        if matches!(expect.condition, Condition::Balances) && check != Check::Impossible {
            return self.mark_unobserved(
                step,
                expect,
                format!("not every node reported its balances within {within}"),
            );
        }
        let was_polled = |i: &usize| self.nodes[*i].last_polled.is_some_and(|polled_at| polled_at > began);
        let observed = if nodes.is_empty() {
            expect.scope() == ExpectScope::Network && self.nodes.iter().any(|node| node.sample_since(began).is_some())
        } else {
            nodes.iter().any(was_polled)
        };
        if check != Check::Impossible && !observed {
            return self.mark_unobserved(step, expect, "no sample in that time".to_owned());
        }
        if matches!(expect.condition, Condition::Progress { .. })
            && let Some(late) = self.starvation_delay(began, within)
        {
            return self.mark_starved(step, expect, late, began);
        }
        let unattributed = match expect.condition {
            Condition::Progress { blocks } => self.has_unattributed_progress(step, blocks),
            _ => check == Check::Holds && !self.is_in_scope(step),
        };
        if unattributed {
            let reason = format!("met within {within}, but not verifiably while the faults were active");
            return self.mark_unobserved(step, expect, reason);
        }
        let node = self.failing_node(expect, step, &nodes);
        self.mark_failed(step, expect, node, &format!("within {within}"));
    }

    fn evaluate_for(&mut self, step: usize, expect: &Expect, began: Ms, time: Ms) {
        let end = began + time;
        let nodes = self.checked_nodes(expect);
        let check = self.check_all(expect, step, &nodes);
        match check {
            Check::Holds => {}
            Check::Fails | Check::Impossible => {
                let node = self.failing_node(expect, step, &nodes);
                return self.mark_failed(step, expect, node, &format!("for {time}"));
            }
            Check::Unobserved if self.now > end + MAX_GAP => {
                return self.mark_unobserved(step, expect, "no observation at the end of the window".to_owned());
            }
            Check::Unobserved => return,
        }
        // A network-wide condition is observed on the nodes that must respond.
        let answering = || (0..self.nodes.len()).filter(|i| !self.is_rpc_excused(*i)).collect();
        let nodes: Vec<usize> = if expect.scope() == ExpectScope::Network {
            answering()
        } else {
            nodes
        };
        let observed_to_end = |i: &usize| self.nodes[*i].sample_since(end).is_some();
        if self.now < end || !(nodes.iter().all(observed_to_end) || self.now > end + MAX_GAP) {
            return;
        }
        // Nodes that the step names must respond throughout, even under a fault.
        let named = matches!(expect.scope(), ExpectScope::Nodes(_));
        let needs_rpc = !matches!(
            expect.condition,
            Condition::Log { .. } | Condition::Restarts(_) | Condition::Tx { .. }
        );
        let gap = |i: &&usize| {
            let node = &self.nodes[**i];
            let unresponsive = needs_rpc && node.had_outage(began, named);
            unresponsive || node.gap.is_some_and(|gap| gap > began) || !observed_to_end(i)
        };
        if let Some(&i) = nodes.iter().find(gap) {
            let reason = format!("{} was not observed continuously", self.nodes[i].name);
            return self.mark_unobserved(step, expect, reason);
        }
        self.mark_met(step, expect);
    }

    /// Checks that no node's height grows for the whole window, starting one block time after the fault was verified.
    fn evaluate_halt(&mut self, step: usize, expect: &Expect, of: &str, began: Ms) {
        let Some((cut, until)) = self.cut_of(of) else { return };
        let (from, base) = (cut.from, cut.base);
        if let Some((node, height, sent)) = cut.growth {
            return self.fail_halt(step, expect, node, height, base, sent.max(from));
        }
        let time = self.halt_time(expect);
        let halted_since = began.max(from).max(self.heights.max_grew);
        let end = halted_since + time;
        if let Some(until) = until
            && until < end
            && self.now >= until
        {
            let reason = format!("\"{of}\" ended before the chain was observed to halt for {time}");
            return self.mark_unobserved(step, expect, reason);
        }
        if self.now < end {
            return;
        }
        // If no node responds, it suffices that every process is known to be down or paused.
        let all_stopped = || {
            let mut started = (0..self.nodes.len()).filter(|i| self.nodes[*i].started);
            started.all(|i| self.is_stopped_since(i, halted_since))
        };
        if all_stopped() {
            return self.mark_met(step, expect);
        }
        let answering: Vec<usize> = (0..self.nodes.len()).filter(|i| !self.is_rpc_excused(*i)).collect();
        let observed = |i: &usize| self.nodes[*i].sample_since(end).is_some();
        let complete = !answering.is_empty() && answering.iter().all(observed);
        if !complete && self.now <= end + MAX_GAP {
            return;
        }
        // Heights never decrease, so a node with no new block at the end had none in between, even if it was not polled
        // then.
        if !complete {
            return self.mark_unobserved(step, expect, "not every node was observed at the end".to_owned());
        }
        self.mark_met(step, expect);
    }

    fn halt_time(&self, expect: &Expect) -> Ms {
        match expect.window {
            Window::For(time) | Window::Within(time) => time,
            Window::Now | Window::Never => self.plan.invariants.max_stall,
        }
    }

    /// Fails a halt expectation because the chain grew. If no side has a quorum, that is a safety violation.
    fn fail_halt(&mut self, step: usize, expect: &Expect, node: usize, height: u64, base: u64, since: Ms) {
        if !self.safety_view.halted {
            return self.mark_failed(step, expect, Some(node), &format!("for {}", self.halt_time(expect)));
        }
        let observed = self.describe(expect, step);
        let draft = self.growth_draft(node, height, base, since);
        if !self.findings.assign_to_step(&draft.code, Some(node), step) {
            self.add_finding(DraftFinding {
                step: Some(step),
                ..draft
            });
        }
        self.decide(step, StepOutcome::Failed(observed));
    }

    /// Checks that all targets catch up after the revert is verified; for a repeated fault, after its last repetition.
    fn evaluate_recovery(&mut self, step: usize, expect: &Expect, of: &str, began: Ms) {
        let series = self.series(of);
        let Some(&last) = series.last() else {
            return;
        };
        let tracked = &self.faults[last];
        if tracked.is_pending_repeat() {
            return;
        }
        let within = match expect.window {
            Window::Within(time) | Window::For(time) => time,
            Window::Now | Window::Never => Ms(0),
        };
        if tracked.revert_verified.is_none() {
            if tracked.revert_failed.is_some() {
                // The failed revert has its own finding, and proves nothing about the chain.
                return self.decide(
                    step,
                    StepOutcome::Inconclusive(format!("\"{of}\" could not be reverted")),
                );
            }
            if self.is_revert_expected(tracked) {
                return;
            }
        }
        // The window starts when recovery can begin, or at the start of the step if nothing reverts the fault.
        let from = began.max(tracked.recovery_start());
        let recovered: Option<Vec<Ms>> = series.iter().map(|at| self.faults[*at].recovered).collect();
        let recovered = recovered.and_then(|times| times.into_iter().max());
        if let Some(recovered) = recovered {
            if recovered <= from + within {
                return self.mark_met(step, expect);
            }
        } else if self.now <= from + within {
            return;
        }
        let late = |at: &&usize| self.faults[**at].recovered.is_none();
        let returning = self.unrecovered_nodes(series.iter().find(late).copied().unwrap_or(last));
        if recovered.is_none()
            && let Some(node) = returning.iter().copied().find(|i| self.nodes[*i].is_disconnected())
        {
            return self.mark_disconnected(step, expect, node);
        }
        let observed = |i: &usize| self.nodes[*i].last_polled.is_some_and(|polled_at| polled_at > from);
        if !returning.iter().any(observed) && recovered.is_none() {
            return self.mark_unobserved(step, expect, "no sample in that time".to_owned());
        }
        if let Some(late) = self.starvation_delay(from, within) {
            return self.mark_starved(step, expect, late, from);
        }
        self.mark_failed(step, expect, returning.first().copied(), &format!("within {within}"));
    }

    fn mark_met(&mut self, step: usize, expect: &Expect) {
        let observed = self.describe(expect, step);
        self.decide(step, StepOutcome::Met(observed));
    }

    pub(super) fn mark_failed(&mut self, step: usize, expect: &Expect, node: Option<usize>, when: &str) {
        let observed = self.describe(expect, step);
        let (code, class) = code_of(&expect.condition);
        let height = match node {
            Some(i) => self.nodes[i].last.as_ref().map(|observed| observed.height),
            None => Some(self.heights.quorum),
        };
        self.add_finding(DraftFinding {
            node,
            height,
            expected: format!("{} {when}", describe_condition(&expect.condition)),
            observed: observed.clone(),
            since: self.steps[step].began.unwrap_or(self.now),
            step: Some(step),
            ..DraftFinding::new(code, class, self.now)
        });
        self.decide(step, StepOutcome::Failed(observed));
    }

    /// Marks the expectation as inconclusive because observations are missing.
    fn mark_unobserved(&mut self, step: usize, expect: &Expect, reason: String) {
        let observed = format!("{reason}; {}", self.describe(expect, step));
        self.add_finding(DraftFinding {
            expected: format!("observations to evaluate: {}", describe_condition(&expect.condition)),
            observed: observed.clone(),
            step: Some(step),
            ..DraftFinding::new(
                "evidence/not-evaluated",
                Class::Inconclusive,
                self.steps[step].began.unwrap_or(self.now),
            )
        });
        self.decide(step, StepOutcome::Inconclusive(observed));
    }

    /// Returns a node that trialnet has no connection to, if that leaves the expectation undecided.
    fn disconnected_node(&self, expect: &Expect, step: usize, nodes: &[usize], deadline: Ms) -> Option<usize> {
        let is_disconnected = |i: &usize| self.nodes[*i].is_disconnected();
        match expect.condition {
            Condition::Height(_) | Condition::Progress { .. } if nodes.is_empty() => {
                // The reachable nodes may be enough to prove a stall, if there is no quorum without them.
                let certain = self
                    .stall_confirmed_until()
                    .is_some_and(|until| until + POLL_TOLERANCE >= deadline);
                (0..self.nodes.len()).find(is_disconnected).filter(|_| !certain)
            }
            Condition::Height(_)
            | Condition::Lag(_)
            | Condition::Peers(_)
            | Condition::Version { .. }
            | Condition::Validators { .. } => {
                let (lost, reached): (Vec<_>, Vec<_>) = nodes.iter().copied().partition(is_disconnected);
                let lost = lost.first().copied();
                lost.filter(|_| self.failing_node(expect, step, &reached).is_none())
            }
            _ => None,
        }
    }

    /// Marks the expectation as inconclusive because trialnet's port-forward to `node` is down.
    fn mark_disconnected(&mut self, step: usize, expect: &Expect, node: usize) {
        let observed = self.describe(expect, step);
        self.add_finding(DraftFinding {
            node: Some(node),
            expected: format!(
                "a connection from trialnet to the node, to evaluate: {}",
                describe_condition(&expect.condition)
            ),
            observed: observed.clone(),
            step: Some(step),
            ..DraftFinding::new(
                "infra/port-forward",
                Class::Infrastructure,
                self.steps[step].began.unwrap_or(self.now),
            )
        });
        self.decide(step, StepOutcome::Inconclusive(observed));
    }

    fn mark_starved(&mut self, step: usize, expect: &Expect, late: Ms, since: Ms) {
        let observed = format!(
            "polls up to {} late, and {}",
            format_duration(late),
            self.describe(expect, step)
        );
        self.add_finding(DraftFinding {
            expected: format!("timely polls, to evaluate: {}", describe_condition(&expect.condition)),
            observed: observed.clone(),
            step: Some(step),
            ..DraftFinding::new("evidence/starved", Class::Inconclusive, since)
        });
        self.decide(step, StepOutcome::Inconclusive(observed));
    }

    pub(super) fn decide(&mut self, step: usize, outcome: StepOutcome) {
        let now = self.now;
        self.steps[step].decided.get_or_insert((now, outcome));
    }

    /// Decides the open `never` expectations at the start of the teardown.
    pub(super) fn finish_expectations(&mut self) {
        for step in std::mem::take(&mut self.open) {
            let Some(expect) = self.expectation(step).cloned() else {
                continue;
            };
            if expect.window != Window::Never
                || matches!(expect.condition, Condition::Halt { .. } | Condition::Recovery { .. })
            {
                continue;
            }
            let began = self.steps[step].began.unwrap_or_default();
            let reading = self.log_status(&expect, None, &self.checked_nodes(&expect));
            if let LogStatus::Incomplete(reason) = reading {
                self.mark_unobserved(step, &expect, reason);
            } else if reading == LogStatus::Pending {
                self.mark_unobserved(step, &expect, "the logs were not read to their end".to_owned());
            } else if self.nodes.iter().any(|node| node.sample_since(began).is_some()) {
                self.mark_met(step, &expect);
            } else {
                self.mark_unobserved(step, &expect, "no sample since the step started".to_owned());
            }
        }
    }

    /// Returns the deadlines at which open expectations can be decided without a new record.
    pub(super) fn expectations_due(&self) -> impl Iterator<Item = Ms> + '_ {
        self.open.iter().flat_map(|step| {
            let began = self.steps[*step].began.unwrap_or_default();
            let dues = match self.expectation(*step) {
                None => Vec::new(),
                Some(Expect {
                    condition: Condition::Recovery { of },
                    window,
                    ..
                }) => {
                    let last = self.series(of).last().copied();
                    let tracked = last.map(|at| &self.faults[at]);
                    let from = began.max(tracked.map(FaultTrack::recovery_start).unwrap_or_default());
                    match window {
                        Window::Within(time) | Window::For(time) => vec![from + *time],
                        Window::Now | Window::Never => vec![from],
                    }
                }
                Some(
                    expect @ Expect {
                        condition: Condition::Halt { of },
                        ..
                    },
                ) => {
                    let (from, until) = self.cut_of(of).map_or((began, None), |(cut, until)| (cut.from, until));
                    let end = began.max(from).max(self.heights.max_grew) + self.halt_time(expect);
                    [Some(end), Some(end + MAX_GAP), until].into_iter().flatten().collect()
                }
                Some(expect) => match expect.window {
                    Window::Now => vec![began + SLOW_READ, began + NOW_TIMEOUT],
                    Window::Within(time) => vec![began + time],
                    Window::For(time) => vec![began + time, began + time + MAX_GAP],
                    Window::Never => Vec::new(),
                },
            };
            dues.into_iter().map(|due| due + Ms(1))
        })
    }

    /// Returns the nodes that an expectation checks; empty if it is about the network as a whole.
    fn checked_nodes(&self, expect: &Expect) -> Vec<usize> {
        match expect.scope() {
            ExpectScope::Network => Vec::new(),
            ExpectScope::Nodes(names) => names.iter().filter_map(|name| self.node_index(name)).collect(),
            ExpectScope::Unaffected => {
                // A node that state-synced does not have earlier transactions.
                let knows = |i: &usize| match &expect.condition {
                    Condition::Tx { of } if self.plan.network.nodes[*i].sync == SyncMode::State => {
                        self.txs.get(of).is_none_or(|tx| !tx.late_nodes.contains(i))
                    }
                    _ => true,
                };
                let started = || (0..self.nodes.len()).filter(|i| self.nodes[*i].started).filter(knows);
                // A forbidden line may be read only after its node has been stopped permanently.
                if matches!(expect.condition, Condition::Log { .. }) && expect.window == Window::Never {
                    return started().collect();
                }
                let free: Vec<usize> = started().filter(|i| !self.is_under_fault(*i)).collect();
                // Nodes that are only slowed down are checked too, except for lag when unaffected nodes exist.
                if matches!(expect.condition, Condition::Lag(_)) && !free.is_empty() {
                    return free;
                }
                started().filter(|i| !self.is_taken_out(*i)).collect()
            }
        }
    }

    fn check_all(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Check {
        if expect.scope() == ExpectScope::Network {
            return self.check_network(expect, step);
        }
        // Without `nodes`, a log line on one node is enough.
        if let (Condition::Log { .. }, None) = (&expect.condition, &expect.nodes) {
            let holds = nodes.iter().any(|i| self.check_node(expect, step, *i) == Check::Holds);
            return if holds { Check::Holds } else { Check::Fails };
        }
        let mut all = if nodes.is_empty() {
            Check::Unobserved
        } else {
            Check::Holds
        };
        for &i in nodes {
            match self.check_node(expect, step, i) {
                Check::Impossible => return Check::Impossible,
                Check::Fails => all = Check::Fails,
                Check::Unobserved if all == Check::Holds => all = Check::Unobserved,
                Check::Unobserved | Check::Holds => {}
            }
        }
        all
    }

    /// Returns the result of `check_all`, or `Unobserved` until every node has been observed.
    fn check_all_observed(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Check {
        let unseen = |i: &usize| self.check_node(expect, step, *i) == Check::Unobserved;
        if nodes.iter().any(unseen) {
            Check::Unobserved
        } else {
            self.check_all(expect, step, nodes)
        }
    }

    /// Returns the node to name for an unmet condition, preferring one on which it can no longer become true.
    fn failing_node(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Option<usize> {
        let check = |i: &usize| self.check_node(expect, step, *i);
        // Every node is wrong, or no sum has a majority, so no single node can be named.
        if expect.condition == Condition::Balances && nodes.iter().all(|i| check(i) == Check::Impossible) {
            return None;
        }
        let hopeless = nodes.iter().copied().find(|i| check(i) == Check::Impossible);
        hopeless.or_else(|| nodes.iter().copied().find(|i| check(i) != Check::Holds))
    }

    /// Returns `Some` if a `never` condition has occurred, holding the node, or `None` for the whole network.
    fn violator(&self, expect: &Expect, step: usize, nodes: &[usize]) -> Option<Option<usize>> {
        if expect.scope() == ExpectScope::Network {
            return (self.check_network(expect, step) == Check::Holds).then_some(None);
        }
        let holds = |i: &&usize| self.check_node(expect, step, **i) == Check::Holds;
        nodes.iter().find(holds).map(|i| Some(*i))
    }

    fn check_network(&self, expect: &Expect, step: usize) -> Check {
        let track = &self.steps[step];
        let began = track.began.unwrap_or_default();
        let holds = match &expect.condition {
            Condition::Height(bounds) => in_bounds(*bounds, self.heights.quorum),
            Condition::Progress { blocks } => match &track.scope {
                Some(scope) => scope.blocks >= *blocks,
                None => self.heights.quorum >= track.start_height.saturating_add(*blocks),
            },
            _ => return Check::Unobserved,
        };
        if !self.nodes.iter().any(|node| node.sample_since(began).is_some()) {
            return Check::Unobserved;
        }
        if holds { Check::Holds } else { Check::Fails }
    }

    fn check_node(&self, expect: &Expect, step: usize, i: usize) -> Check {
        let node = &self.nodes[i];
        let began = self.steps[step].began.unwrap_or_default();
        let refreshed = self.now >= began + SLOW_READ;
        let fresh = node.sample_since(began);
        let to_check = |holds: Option<bool>| match holds {
            Some(true) => Check::Holds,
            Some(false) => Check::Fails,
            None => Check::Unobserved,
        };
        // A value from before the step may not have been refreshed yet.
        let if_refreshed = |holds: Option<bool>| to_check(holds.filter(|_| refreshed));
        match &expect.condition {
            Condition::Height(bounds) => to_check(fresh.map(|observed| in_bounds(*bounds, observed.height))),
            Condition::Lag(bounds) => to_check(fresh.map(|observed| {
                in_bounds(
                    *bounds,
                    self.blocks_behind(self.heights.quorum_at(observed.sent), observed.height),
                )
            })),
            Condition::Version { is } => to_check(fresh.map(|observed| self.is_version(is, &observed.version))),
            Condition::Peers(bounds) => {
                let holds = node
                    .peers
                    .filter(|_| fresh.is_some())
                    .map(|count| in_bounds(*bounds, count));
                if_refreshed(holds)
            }
            Condition::Validators { count, powers } => {
                let responds = fresh.is_some() && node.zero_power.is_none();
                let set = node.validators.as_ref().filter(|_| responds);
                let holds = set.map(|(_, set)| validators_match(set, *count, powers));
                if_refreshed(holds)
            }
            Condition::Restarts(bounds) => to_check(
                node.last_polled
                    .filter(|polled_at| *polled_at > began)
                    .map(|_| in_bounds(*bounds, node.restarts)),
            ),
            Condition::Log { contains } => {
                let line = self.logs.get(&(contains.clone(), i));
                let found = line.is_some_and(|(at, _)| *at >= self.steps[step].logs_since);
                if found || refreshed {
                    to_check(Some(found))
                } else {
                    Check::Unobserved
                }
            }
            Condition::Tx { of } => self.check_tx(of, i),
            Condition::Balances => self.check_balances(expect, step, i),
            Condition::Progress { .. } | Condition::Halt { .. } | Condition::Recovery { .. } => Check::Unobserved,
        }
    }

    fn check_tx(&self, of: &str, i: usize) -> Check {
        let Some(tx) = self.txs.get(of) else {
            return Check::Fails;
        };
        if tx.refused.is_some() || tx.conflict.is_some() {
            return Check::Impossible;
        }
        match tx.committed.get(&i) {
            Some((_, 0)) if tx.stale.contains(&i) => Check::Fails,
            Some((_, 0)) => Check::Holds,
            Some(_) => Check::Impossible,
            None => Check::Fails,
        }
    }

    /// Checks that the node's sum of balances equals both the total supply and the sum on most nodes. A wrong supply is
    /// final at once; a deviating sum is final once a majority agrees or all nodes have reported.
    fn check_balances(&self, expect: &Expect, step: usize, i: usize) -> Check {
        let reports = &self.steps[step].balances;
        let checked = self.checked_nodes(expect);
        let sums = checked.iter().filter_map(|i| match reports.get(i) {
            Some((_, BalancesResult::Known { sum, .. })) => Some(sum),
            Some((_, BalancesResult::Unknown { .. })) | None => None,
        });
        let sums: Vec<&String> = sums.collect();
        let alike = |sum: &String| sums.iter().filter(|other| **other == sum).count();
        let nodes = checked.len();
        let is_majority = |sum: &String| 2 * alike(sum) > nodes;
        match reports.get(&i) {
            Some((_, BalancesResult::Known { sum, supply })) => {
                if sum != supply {
                    Check::Impossible
                } else if alike(sum) == sums.len() || is_majority(sum) {
                    Check::Holds
                } else if sums.len() == nodes || sums.iter().any(|sum| is_majority(sum)) {
                    Check::Impossible
                } else {
                    Check::Unobserved
                }
            }
            Some((_, BalancesResult::Unknown { .. })) | None => Check::Unobserved,
        }
    }

    fn is_version(&self, is: &str, reported: &str) -> bool {
        let reports = self
            .plan
            .versions
            .get(is)
            .and_then(|version| version.reported_version.as_deref());
        is == reported || reports == Some(reported)
    }

    /// Records the balance totals that a node reported.
    pub(super) fn on_balances(&mut self, step: usize, node: &str, height: u64, balances: &BalancesResult) {
        if let (Some(i), Some(track)) = (self.node_index(node), self.steps.get_mut(step)) {
            track.balances.insert(i, (height, balances.clone()));
        }
    }

    /// Records the current transaction counts of a load.
    pub(super) fn on_load(&mut self, id: &str, counts: LoadCounts) {
        if let Some(track) = self.load_track(id) {
            track.load = Some(counts);
        }
    }

    /// Records that a load transaction is being tracked until commit.
    pub(super) fn on_load_tracked(&mut self, id: &str) {
        if let Some(track) = self.load_track(id) {
            track.tracked_txs += 1;
        }
    }

    /// Records the commit latency of a load transaction.
    pub(super) fn on_load_committed(&mut self, id: &str, after: Ms) {
        if let Some(track) = self.load_track(id) {
            track.commit_latencies.push(after);
        }
    }

    fn load_track(&mut self, id: &str) -> Option<&mut StepTrack> {
        let has_id = |step: &&Step| matches!(&step.action, Action::Load(load) if load.id == id);
        let step = self.plan.steps.iter().find(has_id)?.index;
        self.steps.get_mut(step)
    }

    /// Reports a finished load if none of its transactions was accepted, or less than half of them were sent.
    pub(super) fn on_load_ended(&mut self, step: usize) {
        let track = &mut self.steps[step];
        let (Some(counts), Some(began)) = (track.load, track.began) else {
            return;
        };
        if self.closed.is_some() || self.infra_lost {
            return;
        }
        if counts.sent == 0 || counts.accepted > 0 {
            return self.check_load_rate(step, counts, began);
        }
        let observed = counts.describe();
        track.failed = Some(observed.clone());
        self.add_finding(DraftFinding {
            expected: "some of the load's transactions are accepted".to_owned(),
            observed,
            step: Some(step),
            ..DraftFinding::new("expect/load", Class::ExpectationFailed, began)
        });
    }

    /// Reports a load that sent less than half of its transactions, which happens if the nodes or the host are too
    /// slow.
    fn check_load_rate(&mut self, step: usize, counts: LoadCounts, began: Ms) {
        let plan = Arc::clone(&self.plan);
        let Some(Action::Load(load)) = plan.steps.get(step).map(|step| &step.action) else {
            return;
        };
        // A load without a duration lasts until all other steps and faults have ended. After that it only waits for
        // responses.
        let others = self.steps.iter().enumerate().filter(|(other, _)| *other != step);
        let faults = self.faults.iter().filter_map(|tracked| tracked.revert_verified);
        let last_end = others.filter_map(|(_, track)| track.ended).chain(faults).max();
        let lasted = load
            .duration
            .unwrap_or_else(|| last_end.unwrap_or(self.now).since(began));
        // Transaction counts are far below the precision limit of `f64`.
        #[expect(
            clippy::cast_precision_loss,
            reason = "only compared with half of the requested count"
        )]
        let (sent, requested) = (counts.sent as f64, load.rate * lasted.0 as f64 / 1000.0);
        let mut nodes = load.nodes.iter().filter_map(|name| self.node_index(name));
        let blocked = nodes.any(|i| self.was_rpc_blocked(i, began));
        if blocked || sent >= requested / 2.0 {
            return;
        }
        self.add_finding(DraftFinding {
            expected: format!(
                "about {requested:.0} transactions are sent: {} per second for {}",
                load.rate, lasted
            ),
            observed: counts.describe(),
            step: Some(step),
            ..DraftFinding::new("evidence/load-short", Class::Inconclusive, began)
        });
    }

    /// Reports each load that has no committed tracked transaction at the end of the run.
    pub(super) fn check_load_commits(&mut self) {
        for step in 0..self.steps.len() {
            let track = &mut self.steps[step];
            if track.tracked_txs == 0 || !track.commit_latencies.is_empty() {
                continue;
            }
            let (observed, began) = (track.describe_load(), track.began.unwrap_or_default());
            track.failed = Some(observed.clone());
            self.add_finding(DraftFinding {
                expected: "some of the load's transactions are committed".to_owned(),
                observed,
                step: Some(step),
                ..DraftFinding::new("expect/load", Class::ExpectationFailed, began)
            });
        }
    }

    /// Marks a restarted node's transaction reports as stale: they came from another process, possibly of another
    /// version.
    pub(super) fn mark_txs_stale(&mut self, i: usize) {
        for tx in self.txs.values_mut().filter(|tx| tx.committed.contains_key(&i)) {
            tx.stale.insert(i);
        }
    }

    /// Records that a wiped node starts over after all transactions so far. This does not apply if older data was
    /// restored instead.
    pub(super) fn mark_wiped_after_txs(&mut self, i: usize) {
        if (self.faults.iter()).any(|tracked| tracked.fault.wipe && tracked.is_declared() && tracked.applies_to(i)) {
            self.txs.values_mut().for_each(|tx| tx.late_nodes.push(i));
        }
    }

    /// Returns the hash of a transaction if the node has restarted since it reported the commit.
    #[must_use]
    pub fn stale_tx(&self, id: &str, node: &str) -> Option<String> {
        let tx = self.txs.get(id)?;
        tx.stale.contains(&self.node_index(node)?).then(|| tx.hash.clone())
    }

    /// Processes a transaction event.
    pub(super) fn on_tx(&mut self, id: &str, event: &TxEvent) {
        let tx = self.txs.entry(id.to_owned()).or_default();
        match event {
            TxEvent::Accepted { hash, .. } => {
                tx.hash.clone_from(hash);
                let later = (0..self.nodes.len()).filter(|i| !self.nodes[*i].started);
                tx.late_nodes = later.collect();
            }
            TxEvent::Refused { node, reason } => {
                tx.refused = Some(format!("{node} rejected the transaction: {reason}"))
            }
            TxEvent::Committed { node, height, code } => {
                let Some(&i) = self.by_name.get(node) else { return };
                let other = tx.committed.values().find(|known| **known != (*height, *code));
                if let Some((at, with)) = other {
                    tx.conflict = Some(format!(
                        "{node} reports height {height} with code {code}, but another node reports height {at} with \
                         code {with}"
                    ));
                }
                tx.committed.insert(i, (*height, *code));
                tx.stale.remove(&i);
            }
            TxEvent::Lost { node } => {
                let Some(&i) = self.by_name.get(node) else { return };
                let Some((height, _)) = tx.committed.remove(&i) else {
                    return;
                };
                if self.nodes[i].floor < height && self.nodes[i].wiped > Ms(0) {
                    // The node was wiped and has not reached that height again.
                    return;
                }
                self.add_finding(DraftFinding {
                    node: Some(i),
                    height: Some(height),
                    expected: format!("transaction \"{id}\" stays committed at height {height}"),
                    observed: "the node no longer has the transaction".to_owned(),
                    ..DraftFinding::new("safety/tx-lost", Class::SafetyViolated, self.now)
                });
            }
        }
    }

    /// Describes the latest observation that is relevant to an expectation.
    pub(super) fn describe(&self, expect: &Expect, step: usize) -> String {
        let nodes = self.checked_nodes(expect);
        let each = |text: &dyn Fn(&NodeTrack, usize) -> String| {
            if nodes.is_empty() {
                return "no node to check: all are under a fault or not started; set `nodes` to choose them".to_owned();
            }
            join_list(nodes.iter().map(|i| text(&self.nodes[*i], *i)))
        };
        match &expect.condition {
            Condition::Height(_) if expect.nodes.is_none() => {
                format!("quorum height is {}; {}", self.heights.quorum, self.describe_heights())
            }
            Condition::Height(_) => each(&|node, _| node.describe()),
            Condition::Progress { .. } => {
                let growth = match &self.steps[step].scope {
                    Some(scope) => self.describe_scoped_progress(scope),
                    None => format!(
                        "quorum height went from {} to {}",
                        self.steps[step].start_height, self.heights.quorum
                    ),
                };
                format!("{growth}; {}", self.describe_heights())
            }
            Condition::Halt { of } => self.describe_halt(of),
            Condition::Recovery { of } => self.describe_recovery(of),
            Condition::Lag(_) => each(&|node, _| {
                let lag = node
                    .last
                    .as_ref()
                    .map(|observed| self.blocks_behind(self.heights.quorum_at(observed.sent), observed.height));
                format!("{}: {} behind", node.name, or_unknown(lag))
            }),
            Condition::Version { .. } => each(&|node, _| {
                let version = node.last.as_ref().map(|observed| observed.version.as_str());
                format!("{}: {}", node.name, or_unknown(version))
            }),
            Condition::Peers(_) => each(&|node, _| format!("{}: {} peers", node.name, or_unknown(node.peers))),
            Condition::Validators { .. } => each(&|node, _| match &node.validators {
                Some((height, set)) => {
                    let powers = join_list(set.iter().map(|(name, power)| format!("{name}={power}")));
                    format!("{} at {height}: {powers}", node.name)
                }
                None => format!("{}: unknown", node.name),
            }),
            Condition::Restarts(_) => each(&|node, _| format!("{}: {}", node.name, node.restarts)),
            Condition::Log { contains } => self.describe_log(contains, step, &nodes),
            Condition::Tx { of } => self.describe_tx(of, &nodes),
            Condition::Balances => each(&|node, i| {
                let balance = match self.steps[step].balances.get(&i) {
                    Some((height, BalancesResult::Known { sum, supply })) if sum == supply => {
                        format!("{sum} at height {height}")
                    }
                    Some((height, BalancesResult::Known { sum, supply })) => {
                        format!("{sum} at height {height}, but the total supply is {supply}")
                    }
                    Some((height, BalancesResult::Unknown { reason })) => {
                        format!("unavailable at height {height}: {reason}")
                    }
                    None => "not reported yet".to_owned(),
                };
                format!("{}: {balance}", node.name)
            }),
        }
    }

    fn describe_halt(&self, of: &str) -> String {
        match self.cut_of(of) {
            None => format!("\"{of}\" is not verified"),
            Some((cut, _)) => {
                let still = format_duration(self.now.since(self.heights.max_grew.max(cut.from)));
                format!(
                    "max height {} ({} at the cut), unchanged for {still}; {}",
                    self.heights.max,
                    cut.base,
                    self.describe_heights()
                )
            }
        }
    }

    fn describe_recovery(&self, of: &str) -> String {
        let series = self.series(of);
        let late = |at: &&usize| self.faults[**at].recovered.is_none();
        let Some(&at) = series.iter().find(late).or(series.last()) else {
            return format!("\"{of}\" is unknown");
        };
        let tracked = &self.faults[at];
        let of = &tracked.fault.id;
        match (tracked.revert_verified, tracked.recovered, &tracked.recovery) {
            (Some(since), Some(recovered), _) => {
                format!("recovered {} after the revert", format_duration(recovered.since(since)))
            }
            (Some(_), None, Some((mark, _))) => {
                let returning = join_list(self.unrecovered_nodes(at).into_iter().map(|i| self.nodes[i].describe()));
                format!(
                    "must pass height {mark} and stay caught up: {returning}; quorum height is {}",
                    self.heights.quorum
                )
            }
            _ => format!("the revert of \"{of}\" is not verified"),
        }
    }

    fn describe_log(&self, contains: &str, step: usize, nodes: &[usize]) -> String {
        let origin = self.steps[step].logs_since;
        let line = |i: &usize| {
            self.logs
                .get(&(contains.to_owned(), *i))
                .filter(|(at, _)| *at >= origin)
        };
        let found = nodes
            .iter()
            .filter_map(|i| line(i).map(|(_, line)| format!("{}: {line}", self.nodes[*i].name)));
        let found: Vec<String> = found.take(3).collect();
        if found.is_empty() {
            format!("no line with \"{contains}\"")
        } else {
            found.join("; ")
        }
    }

    fn describe_tx(&self, of: &str, nodes: &[usize]) -> String {
        let Some(tx) = self.txs.get(of) else {
            return format!("\"{of}\" was not sent");
        };
        if let Some(wrong) = tx.refused.as_ref().or(tx.conflict.as_ref()) {
            return wrong.clone();
        }
        join_list(nodes.iter().map(|i| match tx.committed.get(i) {
            Some((_, 0)) if tx.stale.contains(i) => {
                format!("{}: not reported since its last start", self.nodes[*i].name)
            }
            Some((height, 0)) => format!("{}: height {height}", self.nodes[*i].name),
            Some((height, code)) => format!("{}: height {height}, code {code}", self.nodes[*i].name),
            None => format!("{}: not committed", self.nodes[*i].name),
        }))
    }
}

fn in_bounds(bounds: Bounds, value: u64) -> bool {
    bounds.at_least.is_none_or(|least| value >= least) && bounds.at_most.is_none_or(|most| value <= most)
}

fn validators_match(set: &BTreeMap<String, u64>, count: Option<u64>, powers: &BTreeMap<String, u64>) -> bool {
    let members = set.values().filter(|power| **power > 0).count();
    let equal = |(name, power): (&String, &u64)| set.get(name).copied().unwrap_or(0) == *power;
    count.is_none_or(|count| u64::try_from(members) == Ok(count)) && powers.iter().all(equal)
}

fn or_unknown<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}

/// Returns the code and class of a failed expectation.
const fn code_of(condition: &Condition) -> (&'static str, Class) {
    match condition {
        Condition::Height(_) => ("expect/height", Class::ExpectationFailed),
        Condition::Progress { .. } => ("expect/progress", Class::LivenessFailed),
        Condition::Halt { .. } => ("expect/halt", Class::ExpectationFailed),
        Condition::Recovery { .. } => ("expect/recovery", Class::LivenessFailed),
        Condition::Lag(_) => ("expect/lag", Class::ExpectationFailed),
        Condition::Peers(_) => ("expect/peers", Class::ExpectationFailed),
        Condition::Version { .. } => ("expect/version", Class::ExpectationFailed),
        Condition::Validators { .. } => ("expect/validators", Class::ExpectationFailed),
        Condition::Log { .. } => ("expect/log", Class::ExpectationFailed),
        Condition::Restarts(_) => ("expect/restarts", Class::ExpectationFailed),
        Condition::Tx { .. } => ("expect/tx", Class::ExpectationFailed),
        Condition::Balances => ("expect/balances", Class::ExpectationFailed),
    }
}

/// Describes the condition of an expectation.
pub(super) fn describe_condition(condition: &Condition) -> String {
    let bounds = |bounds: &Bounds| match (bounds.at_least, bounds.at_most) {
        (Some(least), Some(most)) if least == most => format!("exactly {least}"),
        (Some(least), Some(most)) => format!("{least} to {most}"),
        (Some(least), None) => format!("at least {least}"),
        (None, Some(most)) => format!("at most {most}"),
        (None, None) => "any".to_owned(),
    };
    match condition {
        Condition::Height(range) => format!("height {}", bounds(range)),
        Condition::Progress { blocks } => format!("{blocks} more blocks"),
        Condition::Halt { of } => format!("no new blocks during \"{of}\""),
        Condition::Recovery { of } => format!("recovery from \"{of}\""),
        Condition::Lag(range) => format!("{} blocks behind", bounds(range)),
        Condition::Peers(range) => format!("{} peers", bounds(range)),
        Condition::Version { is } => format!("version {is}"),
        Condition::Validators { count, powers } => {
            let count = count.map(|count| format!("{count} validators"));
            let powers = powers.iter().map(|(name, power)| format!("{name}={power}"));
            count.into_iter().chain(powers).collect::<Vec<_>>().join(", ")
        }
        Condition::Log { contains } => format!("a log line with \"{contains}\""),
        Condition::Restarts(range) => format!("{} restarts", bounds(range)),
        Condition::Tx { of } => format!("transaction \"{of}\" committed on every node"),
        Condition::Balances => "balances sum to the total supply on every node".to_owned(),
    }
}
