//! Evaluates `expect` steps: decides whether a condition holds in its time window.
//!
//! `conditions` checks and describes a condition at one moment, `metrics` defines the conditions that compare a value
//! of each node, `halts` evaluates `halt` and `recovery`, and `readings` evaluates `metric` and `rpc`.

pub(crate) mod conditions;
pub(crate) mod fault_scope;
mod halts;
mod load_goals;
pub(crate) mod metrics;
pub(crate) mod readings;

use std::sync::Arc;

use trialnet_model::{Action, Condition, Expect, ExpectScope, Ms, Window};

use crate::expect::conditions::{Check, define, describe_condition};
use crate::expect::metrics::{Comparison, SLOW_READ};
use crate::findings::DraftFinding;
use crate::logs::LogStatus;
use crate::{Judge, MAX_GAP, StepOutcome};

/// How long an expectation without a time window waits for a complete observation.
const NOW_TIMEOUT: Ms = Ms(5000);

/// How long before a deadline a node may last have been polled for the result to count as its state at the deadline.
const POLL_TOLERANCE: Ms = Ms(600);

impl Judge {
    /// Evaluates every `expect` step that has started and is undecided. `moment` is when the poll that produced the
    /// latest record was sent, or the current time for other records.
    pub(crate) fn evaluate_expectations(&mut self, moment: Ms) {
        if self.run.infra_lost {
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
        let (Action::Expect(expect), Some(began)) = (&plan.steps[step].action, self.steps[step].began) else {
            return;
        };
        match (&expect.condition, expect.window) {
            (Condition::Halt { of }, _) => self.evaluate_halt(step, expect, of, began),
            (Condition::Recovery { of }, _) => self.evaluate_recovery(step, expect, of, began),
            (Condition::Value(_, test), _) => self.evaluate_readings(step, expect, began, test.same),
            (Condition::Load { of, goal }, Window::For(time)) => self.evaluate_load_goal(step, expect, of, *goal, time),
            (_, Window::Now) => self.evaluate_now(step, expect, began),
            (_, Window::Within(within)) => self.evaluate_within(step, expect, began, within, moment),
            (_, Window::For(time)) => self.evaluate_for(step, expect, began, time),
            (_, Window::Never) => {
                if let Some(node) = self.violator(expect, step, &self.checked_nodes(expect)) {
                    self.mark_failed(step, expect, node, "never occurs");
                }
            }
        }
    }

    fn evaluate_now(&mut self, step: usize, expect: &Expect, began: Ms) {
        let nodes = self.checked_nodes(expect);
        let unobserved = |i: &usize| self.check_node(expect, step, *i) == Check::Unobserved;
        match self.check_all(expect, step, &nodes) {
            check if check == Check::Unobserved || nodes.iter().any(unobserved) => {
                if self.now > began + NOW_TIMEOUT {
                    let reason = format!("not every checked node was observed within {NOW_TIMEOUT}");
                    self.mark_unobserved(step, expect, &reason);
                }
            }
            Check::Holds => self.mark_met(step, expect),
            _ => self.mark_failed(step, expect, self.failing_node(expect, step, &nodes), "now"),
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
            LogStatus::Incomplete(reason) => return self.mark_unobserved(step, expect, &reason),
            LogStatus::Complete => {}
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
            let reason = format!("not every node reported its balances within {within}");
            return self.mark_unobserved(step, expect, &reason);
        }

        let observed = if nodes.is_empty() {
            expect.scope() == ExpectScope::Network && self.has_sample_since(began)
        } else {
            nodes.iter().any(|i| self.nodes[*i].was_polled_since(began))
        };
        if check != Check::Impossible && !observed {
            return self.mark_unobserved(step, expect, "no node was observed before the deadline");
        }
        if check != Check::Impossible
            && let Some(cause) = self.describe_starvation(began, within)
        {
            return self.mark_starved(step, expect, &cause, began);
        }
        let unattributed = match expect.condition {
            Condition::Progress { blocks } if nodes.is_empty() => self.has_unattributed_progress(step, blocks),
            _ => check == Check::Holds && !self.is_in_scope(step),
        };
        if unattributed {
            let reason = format!("the condition was met within {within}, but possibly only after a fault had ended");
            return self.mark_unobserved(step, expect, &reason);
        }
        let node = self.failing_node(expect, step, &nodes);
        self.mark_failed(step, expect, node, &format!("within {within}"));
    }

    fn evaluate_for(&mut self, step: usize, expect: &Expect, began: Ms, time: Ms) {
        let end = began + time;
        let nodes = self.checked_nodes(expect);
        match self.check_all(expect, step, &nodes) {
            Check::Holds => {}
            Check::Fails | Check::Impossible => {
                let node = self.failing_node(expect, step, &nodes);
                return self.mark_failed(step, expect, node, &format!("for {time}"));
            }
            Check::Unobserved if self.now > end + MAX_GAP => {
                return self.mark_unobserved(
                    step,
                    expect,
                    "the nodes were not observed at the end of the `for` period",
                );
            }
            Check::Unobserved => return,
        }
        // A network-wide condition is observed on the nodes that must respond.
        let nodes = match expect.scope() {
            ExpectScope::Network => self.nodes_where(|i| !self.is_rpc_excused(i)),
            ExpectScope::Nodes(_) | ExpectScope::Unaffected => nodes,
        };
        let observed_to_end = |i: &usize| match self.is_service(*i) {
            true => self.has_sample_since(end),
            false => self.nodes[*i].sample_since(end).is_some(),
        };
        if self.now < end || !(nodes.iter().all(observed_to_end) || self.now > end + MAX_GAP) {
            return;
        }
        // Nodes that the step names must respond throughout, even under a fault.
        let named = matches!(expect.scope(), ExpectScope::Nodes(_));
        let needs_rpc = match Comparison::of(&expect.condition) {
            Some(comparison) => comparison.metric.needs_rpc(),
            None => !matches!(expect.condition, Condition::Log(_) | Condition::Tx { .. }),
        };
        let gap = |i: &&usize| {
            let node = &self.nodes[**i];
            let unresponsive = needs_rpc && node.had_outage(began, named);
            unresponsive || node.gap.is_some_and(|gap| gap > began) || !observed_to_end(i)
        };
        if let Some(&i) = nodes.iter().find(gap) {
            let reason = format!("{} was not observed continuously", self.nodes[i].name);
            return self.mark_unobserved(step, expect, &reason);
        }
        self.mark_met(step, expect);
    }

    fn mark_met(&mut self, step: usize, expect: &Expect) {
        let observed = self.describe(expect, step);
        self.decide(step, StepOutcome::Met(observed));
    }

    /// Marks the expectation as failed on `node`, or on the whole network if `node` is `None`. `when` is the time
    /// window as text for the finding, such as "for 2s".
    fn mark_failed(&mut self, step: usize, expect: &Expect, node: Option<usize>, when: &str) {
        let (code, condition) = define(self.steps[step].condition.as_ref().unwrap_or(&expect.condition));
        let height = node.map_or(Some(self.heights.quorum), |i| self.nodes[i].height());
        let observed = self.describe(expect, step);
        let draft = DraftFinding::new(code, self.began(step), format!("{condition} {when}"), &observed);
        self.add_finding(draft.on_node(node).at_height(height).in_step(step));
        self.decide(step, StepOutcome::Failed(observed));
    }

    /// Marks the expectation as inconclusive, and adds `draft` as the finding that gives the reason.
    fn mark_inconclusive(&mut self, step: usize, draft: DraftFinding) {
        let outcome = StepOutcome::Inconclusive(draft.observed.clone());
        self.add_finding(draft.in_step(step));
        self.decide(step, outcome);
    }

    /// Marks the expectation as inconclusive because observations are missing.
    fn mark_unobserved(&mut self, step: usize, expect: &Expect, reason: &str) {
        let expected = format!(
            "enough observations to check the expectation ({})",
            describe_condition(expect)
        );
        let observed = format!("{reason}; {}", self.describe(expect, step));
        let draft = DraftFinding::new("evidence/not-evaluated", self.began(step), expected, observed);
        self.mark_inconclusive(step, draft);
    }

    /// Returns a node that trialnet cannot observe because its port-forward is down, which leaves the expectation
    /// undecided. `None` if there is no such node, or if the reachable nodes already prove that the expectation failed.
    fn disconnected_node(&self, expect: &Expect, step: usize, nodes: &[usize], deadline: Ms) -> Option<usize> {
        let is_disconnected = |i: &usize| self.nodes[*i].is_disconnected();
        match expect.condition {
            Condition::Height(_) | Condition::Progress { .. } if nodes.is_empty() => {
                // The reachable nodes may be enough to prove a stall, if there is no quorum without them.
                let until = self.stall_confirmed_until();
                let certain = until.is_some_and(|until| until + POLL_TOLERANCE >= deadline);
                (0..self.nodes.len()).find(is_disconnected).filter(|_| !certain)
            }
            _ if matches!(expect.condition, Condition::Progress { .. } | Condition::Finality(_))
                || Comparison::of(&expect.condition).is_some_and(|comparison| comparison.metric.needs_rpc()) =>
            {
                let (lost, reached): (Vec<_>, Vec<_>) = nodes.iter().copied().partition(is_disconnected);
                let lost = lost.first().copied();
                lost.filter(|_| self.failing_node(expect, step, &reached).is_none())
            }
            _ => None,
        }
    }

    /// Marks the expectation as inconclusive because trialnet's port-forward to `node` is down.
    fn mark_disconnected(&mut self, step: usize, expect: &Expect, node: usize) {
        let condition = describe_condition(expect);
        let expected = format!("a connection from trialnet to the node, to check the expectation ({condition})");
        let observed = self.describe(expect, step);
        let draft = DraftFinding::new("infra/port-forward", self.began(step), expected, observed);
        self.mark_inconclusive(step, draft.on_node(node));
    }

    fn mark_starved(&mut self, step: usize, expect: &Expect, cause: &str, since: Ms) {
        let expected = format!(
            "enough CPU time to check the expectation ({})",
            describe_condition(expect)
        );
        let observed = format!("{cause}; {}", self.describe(expect, step));
        self.mark_inconclusive(step, DraftFinding::new("evidence/starved", since, expected, observed));
    }

    pub(crate) fn decide(&mut self, step: usize, outcome: StepOutcome) {
        let now = self.now;
        self.steps[step].decided.get_or_insert((now, outcome));
    }

    /// Decides the pending expectations that a condition `never` occurs. Called at the start of the teardown.
    pub(crate) fn finish_expectations(&mut self) {
        for step in std::mem::take(&mut self.open) {
            let Some(expect) = self.expectation(step).cloned() else {
                continue;
            };
            if expect.window != Window::Never
                || matches!(expect.condition, Condition::Halt { .. } | Condition::Recovery { .. })
            {
                continue;
            }
            match self.log_status(&expect, None, &self.checked_nodes(&expect)) {
                LogStatus::Incomplete(reason) => self.mark_unobserved(step, &expect, &reason),
                LogStatus::Pending => self.mark_unobserved(step, &expect, "the logs were not read to their end"),
                _ if matches!(expect.condition, Condition::Value(..)) => self.decide_by_coverage(step, &expect),
                LogStatus::Complete if self.has_sample_since(self.began(step)) => self.mark_met(step, &expect),
                LogStatus::Complete => self.mark_unobserved(step, &expect, "no node responded during the step"),
            }
        }
    }

    /// Returns the deadlines at which pending expectations can be decided without a new record.
    pub(crate) fn expectations_due(&self) -> impl Iterator<Item = Ms> + '_ {
        let expectation = |step: &usize| Some((self.began(*step), self.expectation(*step)?));
        let open = self.open.iter().filter_map(expectation);
        let dues = open.flat_map(|(began, expect)| match (&expect.condition, expect.window) {
            (Condition::Recovery { of }, _) => vec![self.recovery_due(expect, of, began)],
            (Condition::Halt { of }, _) => self.halt_dues(expect, of, began),
            (_, Window::Now) => vec![began + SLOW_READ, began + NOW_TIMEOUT],
            (_, Window::Within(time)) => vec![began + time],
            (_, Window::For(time)) => vec![began + time, began + time + MAX_GAP],
            (_, Window::Never) => Vec::new(),
        });
        dues.map(|due| due + Ms(1))
    }
}
