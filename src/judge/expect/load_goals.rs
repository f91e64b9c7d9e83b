//! Evaluates `expect.throughput` and `expect.latency`.

use trialnet_model::load::{Latencies, Limit, LoadGoal, format_rate};
use trialnet_model::{BackendKind, Expect, Ms, Window};

use crate::Judge;
use crate::findings::DraftFinding;
use crate::load::read_timeout;

impl Judge {
    pub(super) fn evaluate_load_goal(&mut self, step: usize, expect: &Expect, of: &str, goal: LoadGoal, time: Ms) {
        let (from, to) = (self.began(step), self.began(step) + time);
        if self.now < to {
            return;
        }
        let Some(view) = self.load_view(of).filter(|view| view.may_cover(from, to)) else {
            return self.mark_unobserved(step, expect, "the load did not run throughout this step");
        };
        let is_met = match view.check_goal(goal, from, to) {
            Ok(is_met) => is_met,
            Err(reason) if reason.is_pending() && self.now <= to + read_timeout(&self.plan) => return,
            Err(reason) => return self.mark_unobserved(step, expect, &reason.describe()),
        };
        let is_short = match view.find_limit(from, to) {
            // A low latency under less load than requested proves nothing.
            _ if is_met => matches!(goal, LoadGoal::Latency(..)) && !view.is_accepted(from, to),
            Some(Limit::Trialnet) => true,
            Some(Limit::SlowResponses) => self.plan.backend == BackendKind::Kubernetes,
            _ => false,
        };
        if is_short {
            let expected = format!("the nodes get and accept the whole load, to check the expectation ({goal})");
            self.mark_inconclusive(
                step,
                DraftFinding::new("evidence/load-short", from, expected, self.describe(expect, step)),
            );
        } else if is_met && let Some(id) = self.find_fault_ending_within(from, to) {
            let expected = format!("\"{id}\" lasts for the whole measurement ({goal})");
            let observed = format!(
                "the result includes the time after the fault; {}",
                self.describe(expect, step)
            );
            self.mark_inconclusive(
                step,
                DraftFinding::new("evidence/fault-ended", from, expected, observed),
            );
        } else if is_met {
            self.mark_met(step, expect);
        } else if let Some(cause) = self.describe_starvation(from, time) {
            self.mark_starved(step, expect, &cause, from);
        } else if self
            .chain_nodes()
            .iter()
            .any(|node| node.is_disconnected() || node.gap > Some(from))
        {
            self.mark_unobserved(step, expect, "the nodes were not observed continuously");
        } else {
            self.mark_failed(step, expect, None, &format!("for {time}"));
        }
    }

    /// Returns the ID of a step's fault that was active at `from`, and reverted before `to`.
    fn find_fault_ending_within(&self, from: Ms, to: Ms) -> Option<&str> {
        let mut of_steps = self
            .faults
            .iter()
            .filter(|tracked| tracked.step.is_some() && !tracked.impact.upgrades);
        let ended = of_steps.find(|tracked| {
            let span = tracked.verified.zip(tracked.reverted);
            span.is_some_and(|(start, end)| start <= from && from < end && end + self.plan.poll_interval() < to)
        });
        ended.map(|tracked| tracked.fault.id.as_str())
    }

    /// Describes the load's performance in the window of an expectation; `None` before the end of the window.
    pub(super) fn describe_load_goal(&self, step: usize, expect: &Expect, of: &str, goal: LoadGoal) -> Option<String> {
        let Window::For(time) = expect.window else { return None };
        let (from, to) = (self.began(step), self.began(step) + time);
        let view = self.load_view(of).filter(|_| self.now >= to)?;
        let describe = |(rate, latencies): (f64, Latencies)| match goal {
            LoadGoal::Latency(percent, _) if let Some(latency) = latencies.percentile(percent) => {
                format!(
                    "{} tx/s committed with a p{percent} latency of {latency}",
                    format_rate(rate)
                )
            }
            _ => format!("{} tx/s committed", format_rate(rate)),
        };
        let period = view.summarize(String::new(), from, to);
        let [offered, accepted] = [period.offered, period.accepted].map(format_rate);
        let overdue = match goal {
            LoadGoal::Latency(percent, threshold) => view
                .latency_limit(percent, threshold, from)
                .ok()
                .map(|most| view.count_overdue(from, to, most)),
            LoadGoal::Throughput(_) => None,
        };
        let commits = view.commits(from, to);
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
            view.last_error(from).map(|error| format!("last error: {error}")),
            view.baseline(from)
                .ok()
                .map(|baseline| format!("earlier, without faults: {}", describe(baseline))),
        ];
        Some(Vec::from_iter(parts.into_iter().flatten()).join("; "))
    }
}
