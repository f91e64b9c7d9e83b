//! Evaluates `expect.throughput` and `expect.latency`.

use trialnet_model::load::{Latencies, Limit, LoadGoal, MIN_BLOCKS, Threshold, format_rate};
use trialnet_model::{BackendKind, Expect, Ms, Window};

use crate::Judge;
use crate::findings::DraftFinding;
use crate::load::READ_TIMEOUT;
use crate::load::rates::LoadView;

impl Judge {
    pub(super) fn evaluate_load_goal(&mut self, step: usize, expect: &Expect, of: &str, goal: LoadGoal, time: Ms) {
        let (from, to) = (self.began(step), self.began(step) + time);
        if self.now < to {
            return;
        }
        let Some(view) = self.load_view(of).filter(|view| view.may_cover(from, to)) else {
            return self.mark_unobserved(step, expect, "the load did not run throughout this step");
        };
        if view.end() < to || !view.has_read_blocks(to) {
            if self.now > to + READ_TIMEOUT {
                self.mark_unobserved(
                    step,
                    expect,
                    "trialnet could not find the load's transactions in the blocks",
                );
            }
            return;
        }
        let is_met = match check_goal(&view, goal, from, to) {
            Ok(is_met) => is_met,
            Err(reason) => return self.mark_unobserved(step, expect, &reason),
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
            LoadGoal::Latency(percent, threshold) => {
                latency_limit(&view, percent, threshold, from).map(|most| view.count_overdue(from, to, most))
            }
            LoadGoal::Throughput(_) => None,
        };
        let parts = [
            period.committed.map(|rate| describe((rate, view.latencies(from, to)))),
            overdue
                .filter(|count| *count > 0)
                .map(|count| format!("{count} more were overdue and not committed")),
            Some(format!("{offered} offered, {accepted} accepted")),
            period.limit.map(|limit| format!("limit: {limit}")),
            view.last_error(from).map(|error| format!("last error: {error}")),
            view.baseline(from)
                .map(|baseline| format!("earlier, without faults: {}", describe(baseline))),
        ];
        Some(Vec::from_iter(parts.into_iter().flatten()).join("; "))
    }
}

/// Returns whether the load met `goal` between two times, or the reason why that is unknown.
fn check_goal(view: &LoadView<'_>, goal: LoadGoal, from: Ms, to: Ms) -> Result<bool, String> {
    let missing = || format!("a percentage needs {MIN_BLOCKS} block times of commits without a fault before this step");

    match goal {
        LoadGoal::Throughput(threshold) => {
            let least = match threshold {
                Threshold::Absolute(rate) => rate,
                Threshold::Percent(share) => view.baseline(from).ok_or_else(missing)?.0 * share / 100.0,
            };
            Ok(view.committed_rate(from, to) >= least)
        }
        LoadGoal::Latency(percent, threshold) => {
            let most = latency_limit(view, percent, threshold, from).ok_or_else(missing)?;
            let latencies = view.latencies(from, to);
            // A chain must not pass on only the transactions that it did commit.
            match latencies.count() + view.count_overdue(from, to, most) {
                0 => Err("no transaction was committed or overdue".to_owned()),
                all => Ok(latencies.count_up_to(most) * 100 >= all * percent),
            }
        }
    }
}

/// Returns the bound on a latency percentile for a step that begins at `from`; `None` if it lacks its baseline.
fn latency_limit(view: &LoadView<'_>, percent: u64, threshold: Threshold<Ms>, from: Ms) -> Option<Ms> {
    Some(match threshold {
        Threshold::Absolute(time) => time,
        Threshold::Percent(share) => Ms((view.baseline(from)?.1.percentile(percent)?.0 as f64 * share / 100.0) as u64),
    })
}
