//! The goals that measure the throughput or the latency of a load while it runs.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::record::load::{Latencies, Limit, LoadGoal, format_rate};
use trialnet_model::{Ms, StepId};

use crate::draft::{DraftFinding, Symptom};
use crate::excuses::starvation::Starvation;
use crate::expect::define::define_goal;
use crate::expect::rule::{Decision, Rule};
use crate::findings::Findings;
use crate::load::LoadView;
use crate::view::View;
use crate::view::load::read_timeout;

#[derive(Clone, Debug)]
pub(super) struct LoadRule {
    of: StepId,
    goal: LoadGoal,
    /// The period that is measured.
    from: Ms,
    to: Ms,
    /// For `within`: the step's timeout. A period that misses the goal moves on by a block time, up to the deadline.
    timeout: Option<Ms>,
    began: Ms,
    /// The load's performance; empty before the end of the period.
    observed: String,
}

impl LoadRule {
    /// Returns the rule that measures the load for `time`.
    pub(super) fn new(of: &StepId, goal: LoadGoal, began: Ms, time: Ms) -> Self {
        Self {
            of: of.to_owned(),
            goal,
            from: began,
            to: began + time,
            timeout: None,
            began,
            observed: String::new(),
        }
    }

    /// Returns the rule that waits for the shortest measurable period in which the load meets the goal.
    pub(super) fn within(view: &View, of: &StepId, goal: LoadGoal, began: Ms, timeout: Ms) -> Self {
        Self {
            timeout: Some(timeout),
            ..Self::new(
                of,
                goal,
                began,
                goal.shortest_period(view.run.plan().network.block_time),
            )
        }
    }

    /// Decides a goal that the measurement meets. That counts only under the conditions that the scenario describes.
    fn confirm_success(&self, view: &View, load: &LoadView<'_>) -> Decision {
        let Self { goal, from, to, .. } = *self;
        // A low latency under less load than requested proves nothing.
        if matches!(goal, LoadGoal::Latency(..)) && !load.is_accepted(from, to) {
            return short_load(goal, from, &self.observed);
        }
        if let Some(id) = find_fault_ending_within(view, self.began, to) {
            let expected = format!("\"{id}\" lasts for the whole measurement ({goal})");
            let observed = format!("the result includes the time after the fault; {}", self.observed);
            let draft = DraftFinding::new(FindingCode::EvidenceFaultEnded, from, expected, observed);
            return Decision::Other(Box::new(draft));
        }
        Decision::Met
    }

    /// Decides a goal that the measurement misses because of `limit`.
    fn confirm_failure(&self, view: &View, limit: Option<Limit>) -> Decision {
        explain_failure(view, self.goal, limit, self.began, &self.observed).unwrap_or_else(|| Decision::Failed {
            node: None,
            when: match self.timeout {
                Some(timeout) => format!("within {timeout}"),
                None => format!("for {}", self.to.since(self.from)),
            },
            symptom: match limit {
                Some(Limit::Failures) => Symptom::WrongValue,
                _ => Symptom::TooSlow { since: self.began },
            },
        })
    }

    /// Moves the period on by a block time, unless it would then end after the deadline or after the load.
    fn try_later_period(&mut self, view: &View, load: &LoadView<'_>) -> bool {
        let shift = view.run.plan().network.block_time;
        let to = self.to + shift;
        if self.timeout.is_none_or(|timeout| to > self.began + timeout)
            || load.planned_end().is_some_and(|end| to > end)
        {
            return false;
        }
        self.from = self.from + shift;
        self.to = to;
        true
    }
}

/// Returns the decision for a goal that was missed because of `limit`, if trialnet may be the cause.
pub(super) fn explain_failure(
    view: &View,
    goal: LoadGoal,
    limit: Option<Limit>,
    from: Ms,
    observed: &str,
) -> Option<Decision> {
    let is_limited_by_trialnet = match limit {
        Some(Limit::Trialnet) => true,
        // The time of a response includes that in the port-forward.
        Some(Limit::SlowResponses) => view.run.plan().backend.properties().forwards_ports,
        _ => false,
    };
    if is_limited_by_trialnet {
        return Some(short_load(goal, from, observed));
    }
    let mut nodes = view.nodes.chain_nodes().iter();
    let has_gap = nodes.any(|node| node.is_disconnected() || node.polls().gap() > Some(from));
    has_gap.then(|| Decision::Unobserved(None, "the nodes were not observed continuously".to_owned()))
}

pub(super) fn short_load(goal: LoadGoal, from: Ms, observed: &str) -> Decision {
    let expected = format!("the nodes get and accept the whole load, to check the expectation ({goal})");
    let draft = DraftFinding::new(FindingCode::EvidenceLoadShort, from, expected, observed);
    Decision::Other(Box::new(draft))
}

impl Rule for LoadRule {
    fn evaluate(&mut self, view: &View, _: &Record, findings: &Findings) -> Option<Decision> {
        let Self { goal, from, to, .. } = *self;
        if view.run.now() < to {
            return None;
        }
        let Some(load) = LoadView::find(view, &self.of).filter(|load| load.may_cover(from, to)) else {
            return Some(Decision::Unobserved(
                None,
                "the load did not run throughout this step".to_owned(),
            ));
        };
        self.observed = describe_goal(&load, findings.starvation(), goal, from, to);
        let decision = match load.check_goal(goal, from, to) {
            Ok(true) => self.confirm_success(view, &load),
            Ok(false) => self.confirm_failure(view, load.find_limit(findings.starvation(), from, to)),
            Err(reason) if reason.is_pending() && view.run.now() <= to + read_timeout(view.run.plan()) => return None,
            Err(reason) => Decision::Unobserved(None, reason.describe()),
        };
        let is_final = matches!(decision, Decision::Met) || !self.try_later_period(view, &load);
        is_final.then_some(decision)
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        vec![self.to, self.to + read_timeout(view.run.plan())]
    }

    fn define(&self) -> (FindingCode, String) {
        define_goal(self.goal)
    }

    fn describe(&self, _: &View) -> String {
        self.observed.clone()
    }
}

/// Returns the ID of a step's fault that was active at `from`, and reverted before `to`.
fn find_fault_ending_within(view: &View, from: Ms, to: Ms) -> Option<&str> {
    for tracked in view.faults.iter() {
        if tracked.step().is_none() || tracked.impact().upgrades() {
            continue;
        }
        if let Some(start) = tracked.verified()
        && let Some(end) = tracked.reverted()
        && (start..end).contains(&from)
        // A fault that lasts as long as the window may end a moment before it.
        && end + view.run.plan().poll_interval() < to
        {
            return Some(&tracked.fault().id);
        }
    }
    None
}

/// Describes the load's performance between two times.
pub(super) fn describe_goal(load: &LoadView<'_>, starvation: &Starvation, goal: LoadGoal, from: Ms, to: Ms) -> String {
    let period = load.summarize(starvation, String::new(), from, to);
    let commits = load.commits(from, to);
    let mut parts = Vec::new();
    if let Some(rate) = period.committed {
        parts.push(describe_commits(goal, rate, &commits.possible()));
    }
    if commits.failed > 0 {
        parts.push(format!("{} failed in their blocks", commits.failed));
    }
    if let Some(sample) = commits.sample
        && sample.failed > 0
    {
        parts.push(format!(
            "{} of {} tracked transactions failed",
            sample.failed,
            sample.count()
        ));
    }
    if let LoadGoal::Latency(percent, threshold) = goal
        && let Ok(most) = load.latency_limit(percent, threshold, from)
    {
        let overdue = load.count_overdue(from, to, most);
        if overdue > 0 {
            parts.push(format!("{overdue} more were overdue and not committed"));
        }
    }
    let [offered, accepted] = [period.offered, period.accepted].map(format_rate);
    parts.push(format!("{offered} offered, {accepted} accepted"));
    if let Some(limit) = period.limit {
        parts.push(format!("limit: {limit}"));
    }
    if let Some(error) = load.last_error(from) {
        parts.push(format!("last error: {error}"));
    }
    if let Ok((rate, latencies)) = load.baseline(from) {
        parts.push(format!(
            "earlier, without faults: {}",
            describe_commits(goal, rate, &latencies)
        ));
    }
    parts.join("; ")
}

/// Describes a `rate` of commits, and the percentile of their `latencies` that `goal` is about.
fn describe_commits(goal: LoadGoal, rate: f64, latencies: &Latencies) -> String {
    let rate = format_rate(rate);
    if let LoadGoal::Latency(percent, _) = goal
        && let Some(latency) = latencies.percentile(percent)
    {
        return format!("{rate} tx/s committed with a p{percent} latency of {latency}");
    }
    format!("{rate} tx/s committed")
}
