//! Evaluates `expect.halt` and `expect.recovery`, whose windows follow the lifecycle of a fault.

use trialnet_model::{Expect, Ms, Window};

use crate::faults::views::CutBaseline;
use crate::{Judge, MAX_GAP, StepOutcome, format_duration, join_list};

impl Judge {
    /// Evaluates an `expect.halt`: no node may gain a block for the required time. The first block time after the fault
    /// was verified is a grace period.
    pub(crate) fn evaluate_halt(&mut self, step: usize, expect: &Expect, of: &str, began: Ms) {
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
            return self.mark_unobserved(step, expect, &reason);
        }
        if self.now < end {
            return;
        }
        // If no node responds, it suffices that every process is known to be down or paused.
        let mut started = (0..self.nodes.len()).filter(|i| self.nodes[*i].started);
        if started.all(|i| self.is_stopped_since(i, halted_since)) {
            return self.mark_met(step, expect);
        }
        let responsive = self.nodes_where(|i| !self.is_rpc_excused(i));
        let observed = |i: &usize| self.nodes[*i].sample_since(end).is_some();
        // Heights never decrease, so a node with no new block at the end had none in between, even if it was not polled
        // then.
        if !responsive.is_empty() && responsive.iter().all(observed) {
            self.mark_met(step, expect);
        } else if self.now > end + MAX_GAP {
            self.mark_unobserved(step, expect, "not every node responded at the end of the expected halt");
        }
    }

    fn halt_time(&self, expect: &Expect) -> Ms {
        window_length(expect).unwrap_or(self.plan.invariants.max_stall)
    }

    /// Fails an `expect.halt` because the chain grew. Reports a safety violation if no group of connected nodes had a
    /// quorum at the time.
    fn fail_halt(&mut self, step: usize, expect: &Expect, node: usize, height: u64, base: u64, since: Ms) {
        if !self.safety_view.halted {
            return self.mark_failed(step, expect, Some(node), &format!("for {}", self.halt_time(expect)));
        }
        let observed = self.describe(expect, step);
        let draft = self.growth_draft(node, height, base, since);
        if !self.findings.assign_to_step(&draft.code, Some(node), step) {
            self.add_finding(draft.in_step(step));
        }
        self.decide(step, StepOutcome::Failed(observed));
    }

    /// Checks that all targets catch up after the revert is verified; for a repeated fault, after its last repetition.
    pub(crate) fn evaluate_recovery(&mut self, step: usize, expect: &Expect, of: &str, began: Ms) {
        let series = self.series(of);
        let Some(&last) = series.last() else {
            return;
        };
        let tracked = &self.faults[last];
        if tracked.is_pending_repeat() {
            return;
        }
        let within = window_length(expect).unwrap_or_default();
        if tracked.revert_verified.is_none() {
            if tracked.revert_failed.is_some() {
                // The failed revert has its own finding, and proves nothing about the chain.
                let reason = format!("\"{of}\" could not be reverted");
                return self.decide(step, StepOutcome::Inconclusive(reason));
            }
            if self.is_revert_expected(tracked) {
                return;
            }
        }
        // The window starts when recovery can begin, or at the start of the step if nothing reverts the fault.
        let from = began.max(tracked.recovery_start());
        let recovered: Option<Vec<Ms>> = series.iter().map(|at| self.faults[*at].recovered).collect();
        let recovered = recovered.and_then(|times| times.into_iter().max());
        match recovered {
            Some(recovered) if recovered <= from + within => return self.mark_met(step, expect),
            None if self.now <= from + within => return,
            _ => {}
        }
        let late = |at: &&usize| self.faults[**at].recovered.is_none();
        let returning = self.unrecovered_nodes(series.iter().find(late).copied().unwrap_or(last));
        if recovered.is_none()
            && let Some(node) = returning.iter().copied().find(|i| self.nodes[*i].is_disconnected())
        {
            return self.mark_disconnected(step, expect, node);
        }
        let observed = |i: &usize| self.nodes[*i].was_polled_since(from);
        if !returning.iter().any(observed) && recovered.is_none() {
            return self.mark_unobserved(step, expect, "no recovering node was polled before the deadline");
        }
        if let Some(cause) = self.describe_starvation(from, within) {
            return self.mark_starved(step, expect, &cause, from);
        }
        self.mark_failed(step, expect, returning.first().copied(), &format!("within {within}"));
    }

    pub(crate) fn describe_halt(&self, of: &str) -> String {
        let Some((CutBaseline { from, base, .. }, _)) = self.cut_of(of) else {
            return format!("the effect of \"{of}\" is not verified yet");
        };
        let unchanged = format_duration(self.now.since(self.heights.max_grew.max(*from)));
        let (max, heights) = (self.heights.max, self.describe_heights());
        format!("highest height is {max}, unchanged for {unchanged}; expected a halt at height {base}; {heights}")
    }

    pub(crate) fn describe_recovery(&self, of: &str) -> String {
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
            (Some(_), None, Some(_)) if self.unrecovered_nodes(at).is_empty() => {
                format!("other faults still affect every node that must recover from \"{of}\"")
            }
            (Some(_), None, Some((mark, _))) => {
                let returning = join_list(self.unrecovered_nodes(at).into_iter().map(|i| self.nodes[i].describe()));
                let quorum = self.heights.quorum;
                format!("waiting for {returning} to pass height {mark} and stay caught up; quorum height is {quorum}")
                    + &self.describe_awaited_finality(at)
            }
            _ => format!("the revert of \"{of}\" is not verified"),
        }
    }

    /// Returns the times at which a halt expectation can be decided without a new record.
    pub(crate) fn halt_dues(&self, expect: &Expect, of: &str, began: Ms) -> Vec<Ms> {
        let (from, until) = self.cut_of(of).map_or((began, None), |(cut, until)| (cut.from, until));
        let end = began.max(from).max(self.heights.max_grew) + self.halt_time(expect);
        [end, end + MAX_GAP].into_iter().chain(until).collect()
    }

    /// Returns the deadline of an `expect.recovery`, counted from the step's start or the revert of the fault `of`,
    /// whichever is later.
    pub(crate) fn recovery_due(&self, expect: &Expect, of: &str, began: Ms) -> Ms {
        let start = self.series(of).last().map(|at| self.faults[*at].recovery_start());
        began.max(start.unwrap_or_default()) + window_length(expect).unwrap_or_default()
    }
}

fn window_length(expect: &Expect) -> Option<Ms> {
    match expect.window {
        Window::For(time) | Window::Within(time) => Some(time),
        Window::Now | Window::Never => None,
    }
}
