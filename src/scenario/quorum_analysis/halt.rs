//! Checks that halts are declared, and that the faults cause each declared halt.

use trialnet_model::codes::scenario as code;
use trialnet_model::fault::timeline::{Activity, Point};
use trialnet_model::plan::membership::Membership;
use trialnet_model::quorum::ExpectedLiveness::{MustHalt, MustProgress, Undetermined};
use trialnet_model::{Action, Fault, FaultDuration, Ms, Step};

use super::Analyzer;
use super::sums::Outlook;

impl Analyzer<'_> {
    /// Warns if, after step `index`, the chain halts without an `expect.halt`, or if its progress cannot be predicted.
    pub(super) fn check_state_change(&mut self, index: usize) {
        if !self.model_known || self.plan.steps[index].stalling_fault().is_some() {
            return;
        }
        let before = self.sums.before(index);
        let after = self.sums.after(index);
        // Progress that depends on a double signer is its purpose in a partition. Expectations are still checked.
        if after.liveness == Undetermined && self.sums.has_double_signer(&after) {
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

    /// Returns whether the scenario accounts for the halt that step `index` causes: while the chain may still be
    /// halted, a step expects the halt or overrules the quorum calculation.
    fn is_halt_declared(&self, index: usize) -> bool {
        let later = self.plan.steps[index + 1..].iter();
        let mut while_halted = later.take_while(|step| self.sums.before(step.index).liveness != MustProgress);
        while_halted.any(|step| step.expected_halt().is_some() || step.overrules_quorum())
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
        let active = self.sums.fault_ids(&after.certain);
        let sole_cause = matches!(&step.action, Action::Fault(fault) if active == [fault.id.as_str()])
            && self.sums.not_started(&after.certain).is_empty();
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
        if !self.sums.fault_ids(&after.certain).contains(&id.as_str()) {
            return;
        }
        let possible = self.sums.faults(&after.possible);
        let Some(Fault { id: first, .. }) = possible.into_iter().find(|fault| is_timed(fault)) else {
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

    /// Checks that the chain is halted from the fault or validator change `of` until this `expect.halt`.
    pub(super) fn check_halt(&mut self, step: &Step, of: &str) {
        if !self.model_known {
            return;
        }
        let Some(cause) = self.find_earlier_step(of, step) else {
            return;
        };
        let outlook_at = |index| self.outlook_before_expiry(of, Point::before(index));
        let Some(first) = (cause + 1..=step.index).find(|index| outlook_at(*index).liveness != MustHalt) else {
            return;
        };
        let outlook = outlook_at(first);
        let has_quorum = self
            .sums
            .concurrent_steps(step)
            .all(|index| outlook_at(index).liveness == MustProgress);
        let (code, result) = if has_quorum {
            (code::CONTRADICTION, "cannot pass")
        } else if outlook.is_inherently_undetermined() {
            // The fault's step has that warning.
            return;
        } else {
            (code::UNDETERMINED, "may fail")
        };
        let (reason, help) = if outlook.liveness == Undetermined {
            let help = "use faults that keep the nodes down or cut off until a `heal` step";
            ("the chain may have a quorum".to_owned(), help.to_owned())
        } else if first > cause + 1 {
            (
                format!("the chain resumes after step {first}"),
                format!("move the expectation before step {first}"),
            )
        } else {
            (
                format!("the chain still makes progress after `{of}`"),
                self.suggest_other_fault(cause, step),
            )
        };
        let message = format!(
            "`expect.halt` {result}: {reason}: {}",
            self.explain_with_causes(&outlook)
        );
        self.report(step.index, code, message, help);
    }

    /// Returns the outlook at `point` if the duration of the fault `id` has not elapsed. The judge checks that
    /// assumption: an `expect.halt` that outlasts its fault is inconclusive.
    fn outlook_before_expiry(&self, id: &str, point: Point) -> Outlook {
        self.sums.assuming(point, |outage| match outage.activity(point) {
            Activity::Possibly if outage.is_of(id) && outage.fault().is_some_and(is_timed) => Activity::Certainly,
            activity => activity,
        })
    }

    /// Returns advice for an `expect.halt` that names the step at index `cause`, which does not halt the chain.
    fn suggest_other_fault(&self, cause: usize, step: &Step) -> String {
        let mut later = self
            .plan
            .faults()
            .filter(|(at, _)| cause < at.index && at.index < step.index);
        match later.find(|(at, _)| self.sums.after(at.index).liveness == MustHalt) {
            Some((_, Fault { id, .. })) => format!("the halt begins with `{id}`: use `of = \"{id}\"`"),
            None => "expect progress instead, or target more validators".into(),
        }
    }
}

const fn is_timed(fault: &Fault) -> bool {
    matches!(fault.duration, FaultDuration::For(_))
}
