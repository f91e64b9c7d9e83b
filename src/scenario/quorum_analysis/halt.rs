//! Checks that halts are declared, and that a declared halt lasts long enough.

use trialnet_model::codes::scenario as code;
use trialnet_model::membership::Membership;
use trialnet_model::quorum::Effect;
use trialnet_model::quorum::ExpectedLiveness::{MustHalt, MustProgress, Undetermined};
use trialnet_model::{Action, Condition, Fault, FaultDuration, Ms, Step, Window};

use super::timeline::{self, Activity, Outlook, Viewpoint};
use super::{Analyzer, ms};

impl Analyzer<'_> {
    /// Warns if, after step `index`, the chain halts without an `expect.halt`, or if its progress cannot be predicted.
    pub(super) fn check_state_change(&mut self, index: usize) {
        if !self.model_known {
            return;
        }
        let before = self.timeline.before(index);
        let after = self.timeline.after(index);
        // Progress that depends on a twin is the purpose of a twin in a partition. Expectations are still checked.
        let (_, effects) = self.timeline.inputs(Viewpoint::after(index), &after.segments());
        if after.liveness == Undetermined && effects.iter().any(|effect| matches!(effect, Effect::Twinned(_))) {
            return;
        }
        if !after.is_inherently_undetermined() {
            self.undetermined_reported = false;
        } else if !self.undetermined_reported {
            self.undetermined_reported = true;
            let reason = self.state_with_causes(&after);
            let message = format!("cannot determine whether the chain makes progress after this step: {reason}");
            let help = "target fewer nodes so that a quorum always remains, or more so that the chain always halts";
            self.report(index, code::UNDETERMINED, message, help);
        }
        if after.liveness == MustHalt && before.liveness != MustHalt && !self.is_halt_declared(index) {
            self.report_undeclared_halt(index, &after);
        }
        let maybe = after.liveness == Undetermined && !after.is_inherently_undetermined();
        if maybe && before.liveness == MustProgress && !self.is_halt_declared(index) {
            self.report_possible_halt(index, &after);
        }
    }

    /// Returns whether the scenario expects the halt that step `index` causes, that is, whether an `expect.halt` step
    /// follows while the chain may still be halted.
    fn is_halt_declared(&self, index: usize) -> bool {
        for later in index + 1..self.plan.steps.len() {
            if self.timeline.before(later).liveness == MustProgress {
                return false;
            }
            if let Action::Expect(expect) = &self.plan.steps[later].action
                && let Condition::Halt { of } = &expect.condition
                && let Some(fault) = self.timeline.fault_step(of)
                && self.timeline.fault_activity(fault, Viewpoint::before(later)) != Activity::Inactive
            {
                return true;
            }
            if self.timeline.after(later).liveness == MustProgress {
                return false;
            }
        }
        false
    }

    fn report_undeclared_halt(&mut self, index: usize, after: &Outlook) {
        let step = &self.plan.steps[index];
        let block = self.plan.network.block_time;
        // Observing for less than two block times does not prove a halt.
        let observation = Ms::secs(5).max(Ms(2 * block.0));
        let (subject, help) = match &step.action {
            Action::Fault(fault) => {
                let id = &fault.id;
                let declare =
                    |time: Ms| format!("add `expect.halt = {{ of = \"{id}\", for = \"{time}\" }}` right after it");
                let declare = match fault.duration {
                    FaultDuration::For(duration) if duration.0 >= 3 * block.0 => {
                        let longest = duration.since(block);
                        let declare = declare(longest.min(observation));
                        format!("{declare} (the fault lasts {duration}, so `for` can be at most {longest})")
                    }
                    FaultDuration::For(_) => format!("make the fault last longer and {}", declare(observation)),
                    _ => declare(observation),
                };
                (
                    format!("fault `{id}`"),
                    format!("{declare}, or target fewer validators"),
                )
            }
            Action::Membership(Membership { id, .. }) => (
                format!("validator change `{id}`"),
                format!(
                    "start the joining nodes first, or add `expect.halt = {{ of = \"{id}\", for = \"{observation}\" \
                     }}` right after this step"
                ),
            ),
            _ => (
                "this step".into(),
                "bring more voting power online first, or make a smaller power change".into(),
            ),
        };
        // The message already names this step's fault, so list the causes only if there are others.
        let active = self.timeline.fault_ids(&after.certain);
        let sole_cause = matches!(&step.action, Action::Fault(fault) if active == [fault.id.as_str()])
            && self.timeline.not_started(&after.certain).is_empty();
        let causes = if sole_cause {
            String::new()
        } else {
            self.causes_suffix(after)
        };
        let message = format!(
            "{subject} leaves {}, so the chain will halt{causes}",
            after.explanation()
        );
        self.report(index, code::UNDECLARED_HALT, message, help);
    }

    /// Reports a fault that halts the chain only if an earlier timed fault is still active, which depends on timing.
    fn report_possible_halt(&mut self, index: usize, after: &Outlook) {
        let Action::Fault(Fault { id, .. }) = &self.plan.steps[index].action else {
            return;
        };
        let timed =
            |id: &&str| matches!(self.plan.fault(id), Some(fault) if matches!(fault.duration, FaultDuration::For(_)));
        let others: Vec<&str> = (self.timeline.fault_ids(&after.possible).into_iter())
            .filter(timed)
            .collect();
        let is_certain = self.timeline.fault_ids(&after.certain).contains(&id.as_str());
        let (true, Some(first)) = (is_certain, others.first()) else {
            return;
        };
        self.undetermined_reported = true;
        let message = format!(
            "fault `{id}` may halt the chain, depending on timing: {}",
            self.explain_with_causes(after)
        );
        let help = format!(
            "wait for `{first}` to end by adding `expect.recovery = {{ of = \"{first}\", within = \"1m\" }}` before \
             this step, or target fewer validators"
        );
        self.report(index, code::UNDETERMINED, message, help);
    }

    /// Checks that an `expect.halt` can pass: the chain must stay halted from when the fault `of` is injected until the
    /// expectation's `for` duration ends.
    pub(super) fn check_halt(&mut self, step: &Step, of: &str, window: Window) {
        if !self.model_known {
            return;
        }
        let observed = match window {
            Window::For(observed) | Window::Within(observed) => observed,
            Window::Now => Ms(0),
            Window::Never => return,
        };
        let Some(fault) = self.timeline.fault_step(of).filter(|fault| *fault < step.index) else {
            return;
        };
        let at_injection = self.timeline.after(fault);
        match at_injection.liveness {
            MustProgress => return self.report_no_halt(step, of, &at_injection),
            MustHalt => {}
            // Already reported at the fault's step.
            Undetermined if at_injection.is_inherently_undetermined() => return,
            Undetermined => {
                let when = (Viewpoint::after(fault), 0);
                return self.report_early_halt_end(step, of, observed, when, &at_injection, &at_injection);
            }
        }
        // The halt must not be interrupted in between. A step's own effect is not active while the step runs.
        let mut spans = Vec::new();
        for between in fault + 1..=step.index {
            for (view, next) in [
                (Viewpoint::after(between - 1), Viewpoint::before(between)),
                (Viewpoint::before(between), Viewpoint::after(between)),
            ] {
                spans.push((view, self.timeline.time_between(view, next).1));
            }
        }
        spans.pop();
        spans.push((Viewpoint::during(step), self.observation_end(step, fault, observed)));
        for (view, to) in spans {
            let intervals = self.timeline.intervals(view, 0, to.max(1), None);
            let broken = intervals
                .into_iter()
                .find(|(_, _, outlook)| outlook.liveness != MustHalt);
            if let Some((from, _, outlook)) = broken {
                return self.report_early_halt_end(step, of, observed, (view, from), &at_injection, &outlook);
            }
        }
    }

    /// Returns the latest time at which an `expect.halt` stops observing, in milliseconds from the start of its step.
    fn observation_end(&self, step: &Step, fault: usize, observed: Ms) -> i64 {
        let (earliest, _) = self
            .timeline
            .time_between(Viewpoint::after(fault), Viewpoint::during(step));
        let block = (timeline::millis(self.plan.network.block_time) - earliest).max(0);
        self.timeline.window(step, observed).1.saturating_add(block)
    }

    fn report_no_halt(&mut self, step: &Step, of: &str, at_injection: &Outlook) {
        let begins_halt = |index: usize| {
            self.timeline.after(index).liveness == MustHalt && self.timeline.before(index).liveness != MustHalt
        };
        let halting = self
            .plan
            .faults()
            .filter(|(at, _)| at.index < step.index && begins_halt(at.index));
        let help = match halting.last() {
            Some((_, Fault { id, .. })) if id != of => format!("the halt begins with `{id}`: use `of = \"{id}\"`"),
            _ => "expect progress instead, or target more validators".into(),
        };
        let reason = self.state_with_causes(at_injection);
        let message = format!("`expect.halt` cannot pass: the chain still makes progress after `{of}`: {reason}");
        self.report(step.index, code::CONTRADICTION, message, help);
    }

    /// Reports an `expect.halt` during which the chain may resume, because a fault expires or a step ends it.
    fn report_early_halt_end(
        &mut self,
        step: &Step,
        of: &str,
        observed: Ms,
        when: (Viewpoint, i64),
        at_injection: &Outlook,
        outlook: &Outlook,
    ) {
        let (view, offset) = when;
        let segments = [at_injection.segments(), outlook.possible.clone()].concat();
        if let Some(expiring) = self.timeline.expiring_fault(&segments, view, offset) {
            if let Action::Fault(fault) = &self.plan.steps[expiring].action
                && self.plan.auto_restarts(fault)
            {
                let message = format!(
                    "`expect.halt` may fail: Kubernetes can restart the targets of `{}` at any time: {}",
                    fault.id,
                    self.explain_with_causes(outlook)
                );
                let help =
                    "keep the nodes down (`kill` with a `down` duration, or until `heal`), or expect recovery instead";
                return self.report(step.index, code::UNDETERMINED, message, help);
            }
            return self.report_halt_outlasts_fault(step, of, observed, expiring, outlook);
        }
        let (after, help) = match self.timeline.ended_by_step(&segments, view, offset) {
            Some(by) => (
                format!("after step {}", by + 1),
                format!("move the expectation before step {}", by + 1),
            ),
            None if self.plan.fault(of).is_some_and(|fault| fault.impact().removes_pods) => (
                "once the drained pods are rescheduled".into(),
                "use a fault that keeps nodes down: `kill`, `stop` or `node_failure`".into(),
            ),
            None => (
                "before the observation ends".into(),
                format!("move the expectation right after `{of}`"),
            ),
        };
        let message = format!(
            "`expect.halt` cannot pass: the chain may resume {after}: {}",
            self.explain_with_causes(outlook)
        );
        self.report(step.index, code::CONTRADICTION, message, help);
    }

    /// Reports that a fault may expire while `expect.halt` still requires the chain to be halted. `expiring` is the
    /// index of the step that injects the fault.
    fn report_halt_outlasts_fault(&mut self, step: &Step, of: &str, observed: Ms, expiring: usize, outlook: &Outlook) {
        let Action::Fault(Fault {
            id,
            duration: FaultDuration::For(duration),
            ..
        }) = &self.plan.steps[expiring].action
        else {
            return;
        };
        let (_, before) = self
            .timeline
            .time_between(Viewpoint::after(expiring), Viewpoint::during(step));
        let halting = self.timeline.fault_step(of).unwrap_or(expiring);
        let until = before.saturating_add(self.observation_end(step, halting, observed));
        let block = until - before - timeline::millis(observed);
        let mut parts = Vec::new();
        if before > 0 {
            parts.push(format!("up to {} for the steps in between", ms(before)));
        }
        if block > 0 {
            parts.push(format!("{} for an in-flight block", ms(block)));
        }
        parts.push(format!("{observed} of observation"));
        let sum = if parts.len() > 1 {
            format!(" ({})", parts.join(", "))
        } else {
            String::new()
        };
        let message = format!(
            "`expect.halt` may outlast `{id}`, which lasts {duration}: the halt is observed until {} after \
             injection{sum}; {}",
            ms(until),
            self.explain(outlook)
        );
        let alternative = match timeline::millis(*duration) - (until - timeline::millis(observed)) {
            longest @ 1.. => format!("reduce `for` to at most {}", ms(longest)),
            _ => "move the expectation right after the fault".to_owned(),
        };
        let help = format!("make `{id}` last at least {}, or {alternative}", ms(until));
        self.report(step.index, code::HALT_OUTLASTS_FAULT, message, help);
    }
}
