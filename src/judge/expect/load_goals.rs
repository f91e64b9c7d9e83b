//! `expect.throughput` and `expect.latency`, which measure a load over their whole window.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::record::load::{Latencies, Limit, LoadGoal, format_rate};
use trialnet_model::{Condition, Ms};

use crate::draft::{DraftFinding, Symptom};
use crate::excuses::starvation::Starvation;
use crate::expect::define::define;
use crate::expect::rule::{Decision, Rule};
use crate::findings::Findings;
use crate::load::LoadView;
use crate::view::View;
use crate::view::load::read_timeout;

#[derive(Clone, Debug)]
pub(super) struct LoadRule {
    of: String,
    goal: LoadGoal,
    from: Ms,
    to: Ms,
    /// The load's performance; empty before the end of the window.
    observed: String,
}

impl LoadRule {
    pub(super) fn new(of: &str, goal: LoadGoal, began: Ms, time: Ms) -> Self {
        Self {
            of: of.to_owned(),
            goal,
            from: began,
            to: began + time,
            observed: String::new(),
        }
    }

    /// Decides a goal that the measurement meets. That counts only under the conditions that the scenario describes.
    fn confirm_success(&self, view: &View, load: &LoadView<'_>) -> Decision {
        let Self { goal, from, to, .. } = *self;
        // A low latency under less load than requested proves nothing.
        if matches!(goal, LoadGoal::Latency(..)) && !load.is_accepted(from, to) {
            return self.short_load();
        }
        if let Some(id) = find_fault_ending_within(view, from, to) {
            let expected = format!("\"{id}\" lasts for the whole measurement ({goal})");
            let observed = format!("the result includes the time after the fault; {}", self.observed);
            let draft = DraftFinding::new(FindingCode::EvidenceFaultEnded, from, expected, observed);
            return Decision::Other(Box::new(draft));
        }
        Decision::Met
    }

    /// Decides a goal that the measurement misses because of `limit`. That counts only if trialnet is not the cause.
    fn confirm_failure(&self, view: &View, limit: Option<Limit>) -> Decision {
        let Self { from, to, .. } = *self;
        let is_limited_by_trialnet = match limit {
            Some(Limit::Trialnet) => true,
            // The time of a response includes that in the port-forward.
            Some(Limit::SlowResponses) => view.run.plan().backend.properties().forwards_ports,
            _ => false,
        };
        if is_limited_by_trialnet {
            return self.short_load();
        }
        let mut nodes = view.nodes.chain_nodes().iter();
        if nodes.any(|node| node.is_disconnected() || node.polls().gap() > Some(from)) {
            return Decision::Unobserved(None, "the nodes were not observed continuously".to_owned());
        }
        let symptom = match limit {
            Some(Limit::Failures) => Symptom::WrongValue,
            _ => Symptom::TooSlow { since: from },
        };
        Decision::Failed {
            node: None,
            when: format!("for {}", to.since(from)),
            symptom,
        }
    }

    fn short_load(&self) -> Decision {
        let expected = format!(
            "the nodes get and accept the whole load, to check the expectation ({})",
            self.goal
        );
        let draft = DraftFinding::new(FindingCode::EvidenceLoadShort, self.from, expected, &self.observed);
        Decision::Other(Box::new(draft))
    }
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
        let is_met = match load.check_goal(goal, from, to) {
            Ok(is_met) => is_met,
            Err(reason) if reason.is_pending() && view.run.now() <= to + read_timeout(view.run.plan()) => return None,
            Err(reason) => return Some(Decision::Unobserved(None, reason.describe())),
        };
        if is_met {
            return Some(self.confirm_success(view, &load));
        }
        Some(self.confirm_failure(view, load.find_limit(findings.starvation(), from, to)))
    }

    fn deadlines(&self, view: &View) -> Vec<Ms> {
        vec![self.to, self.to + read_timeout(view.run.plan())]
    }

    fn define(&self) -> (FindingCode, String) {
        define(&Condition::Load {
            of: self.of.clone(),
            goal: self.goal,
        })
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
fn describe_goal(load: &LoadView<'_>, starvation: &Starvation, goal: LoadGoal, from: Ms, to: Ms) -> String {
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
