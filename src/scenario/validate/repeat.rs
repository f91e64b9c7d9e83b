//! Validates `every` and `times`, which repeat a fault.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, FaultDuration, Ms, REPEAT_MARGIN, Repeat};

use super::{Checker, MAX_DURATION};
use crate::diag::Span;
use crate::fault_type::FaultStep;
use crate::raw::At;

/// Maximum number of injections of a repeated fault (the `times` key).
const MAX_TIMES: u64 = 1000;

/// How a fault repeats: the number of additional injections, and the interval from the start of one injection to the
/// start of the next. The default is no repetition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repetition {
    repeats: u64,
    every: Ms,
}

impl Checker<'_> {
    /// Validates a fault's `every` and `times`.
    pub(super) fn check_repetition(&mut self, step: &FaultStep<'_>, fault: &Fault) -> Option<Repetition> {
        let (every, times) = match (&step.shared.every, &step.shared.times) {
            (None, None) => return Some(Repetition::default()),
            (Some(every), Some(times)) => (every, times),
            _ if self.step_has_parse_error => return None,
            (Some(At { key, .. }), None) | (None, Some(At { key, .. })) => {
                let help = "for example `every = \"6s\", times = 4`";
                return self.reject_repeat(key, "`every` and `times` must be used together", help);
            }
        };
        if let Some(reason) = step.ctx.no_repeat_reason {
            let message = format!("cannot repeat a fault here: {reason}");
            return self.reject_repeat(&every.key, &message, "remove `every` and `times`");
        }
        let times = self.number_in_range(times, "times", 2, MAX_TIMES);
        let interval = self.duration_in_range(every, Ms(1), MAX_DURATION)?;
        let duration = match fault.duration {
            FaultDuration::For(duration) => duration,
            _ if self.plan.auto_restarts(fault) => Ms(0),
            _ => {
                let help = format!(
                    "set the duration of each injection: `{} = \"2s\"`",
                    step.kind.duration_key
                );
                return self.reject_repeat(&every.key, "a repeated fault must have a limited duration", &help);
            }
        };
        let least = duration + REPEAT_MARGIN;
        if interval < least {
            let message = format!(
                "`every` must be at least {least}, found {interval}: each fault lasts {duration}, plus {REPEAT_MARGIN} \
                 to verify its revert and the next injection"
            );
            return self.reject_repeat(&every.at, &message, "increase `every`, or shorten the fault");
        }
        let repeats = times? - 1;
        let end = self.timeline.elapsed + interval * repeats + duration;
        if end > self.plan.timeouts.run {
            let subject = format!("the last repetition ends {end} after the network is ready");
            let help = "increase `run` under [timeouts], or reduce `times`";
            self.problems.push(self.run_timeout_problem(&every.key, &subject, help));
            return None;
        }
        Some(Repetition {
            repeats,
            every: interval,
        })
    }

    /// Records a validated fault as active, adds its repetitions to the plan, and returns the action for its step.
    pub(super) fn plan_fault(&mut self, fault: Fault, Repetition { repeats, every }: Repetition) -> Action {
        self.plan.repeats.extend((1..=repeats).map(|count| Repeat {
            step: self.current,
            after: every * count,
            fault: Fault {
                id: format!("{}.{}", fault.id, count + 1),
                ..fault.clone()
            },
        }));
        let repeat_span = match repeats {
            0 => Ms(0),
            _ => every * repeats + self.plan.max_repeat_delay(&fault) + self.plan.max_injection_time(&fault),
        };
        self.track_fault(&fault, fault.targets.nodes(), repeat_span);
        Action::Fault(fault)
    }

    fn reject_repeat<T>(&mut self, at: &Span, message: &str, help: &str) -> Option<T> {
        self.reject(code::REPEAT, at, message, "invalid repetition", help)
    }
}
