//! `expect.throughput` and `expect.latency`, which measure a load over their whole window.

use trialnet_model::codes::FindingCode;
use trialnet_model::record::Record;
use trialnet_model::record::load::{Latencies, Limit, LoadGoal, format_rate};
use trialnet_model::{Condition, Ms};

use crate::excuses::starvation::Starvation;
use crate::expect::conditions::define;
use crate::expect::rule::{Decision, Rule};
use crate::findings::{DraftFinding, Findings, Symptom};
use crate::view::View;
use crate::view::load::rates::LoadView;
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
        let limit = load.find_limit(findings.starvation(), from, to);
        let is_short = match limit {
            // A low latency under less load than requested proves nothing.
            _ if is_met => matches!(goal, LoadGoal::Latency(..)) && !load.is_accepted(from, to),
            Some(Limit::Trialnet) => true,
            Some(Limit::SlowResponses) => view.run.plan().backend.properties().forwards_ports,
            _ => false,
        };
        Some(if is_short {
            let expected = format!("the nodes get and accept the whole load, to check the expectation ({goal})");
            Decision::Other(Box::new(DraftFinding::new(
                FindingCode::EvidenceLoadShort,
                from,
                expected,
                &self.observed,
            )))
        } else if is_met && let Some(id) = find_fault_ending_within(view, from, to) {
            let expected = format!("\"{id}\" lasts for the whole measurement ({goal})");
            let observed = format!("the result includes the time after the fault; {}", self.observed);
            Decision::Other(Box::new(DraftFinding::new(
                FindingCode::EvidenceFaultEnded,
                from,
                expected,
                observed,
            )))
        } else if is_met {
            Decision::Met
        } else if view
            .nodes
            .chain_nodes()
            .iter()
            .any(|node| node.is_disconnected() || node.polls().gap() > Some(from))
        {
            Decision::Unobserved(None, "the nodes were not observed continuously".to_owned())
        } else {
            let symptom = match limit {
                Some(Limit::Failures) => Symptom::WrongValue,
                _ => Symptom::TooSlow { since: from },
            };
            Decision::Failed {
                node: None,
                when: format!("for {}", to.since(from)),
                symptom,
            }
        })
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
    let mut of_steps = view
        .faults
        .iter()
        .filter(|tracked| tracked.step().is_some() && !tracked.impact().upgrades());
    let ended = of_steps.find(|tracked| {
        let span = tracked.verified().zip(tracked.reverted());
        span.is_some_and(|(start, end)| start <= from && from < end && end + view.run.plan().poll_interval() < to)
    });
    ended.map(|tracked| tracked.fault().id.as_str())
}

/// Describes the load's performance between two times.
fn describe_goal(load: &LoadView<'_>, starvation: &Starvation, goal: LoadGoal, from: Ms, to: Ms) -> String {
    let describe = |(rate, latencies): (f64, Latencies)| match goal {
        LoadGoal::Latency(percent, _) if let Some(latency) = latencies.percentile(percent) => {
            format!(
                "{} tx/s committed with a p{percent} latency of {latency}",
                format_rate(rate)
            )
        }
        _ => format!("{} tx/s committed", format_rate(rate)),
    };
    let period = load.summarize(starvation, String::new(), from, to);
    let [offered, accepted] = [period.offered, period.accepted].map(format_rate);
    let overdue = match goal {
        LoadGoal::Latency(percent, threshold) => load
            .latency_limit(percent, threshold, from)
            .ok()
            .map(|most| load.count_overdue(from, to, most)),
        LoadGoal::Throughput(_) => None,
    };
    let commits = load.commits(from, to);
    let parts = [
        period.committed.map(|rate| describe((rate, commits.possible()))),
        (commits.failed > 0).then(|| format!("{} failed in their blocks", commits.failed)),
        commits
            .sample
            .filter(|sample| sample.failed > 0)
            .map(|sample| format!("{} of {} tracked transactions failed", sample.failed, sample.count())),
        overdue
            .filter(|count| *count > 0)
            .map(|count| format!("{count} more were overdue and not committed")),
        Some(format!("{offered} offered, {accepted} accepted")),
        period.limit.map(|limit| format!("limit: {limit}")),
        load.last_error(from).map(|error| format!("last error: {error}")),
        load.baseline(from)
            .ok()
            .map(|baseline| format!("earlier, without faults: {}", describe(baseline))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
