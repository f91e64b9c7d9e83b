//! Validates `every` and `times`, which repeat a fault.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, FaultDuration, Ms, REPEAT_MARGIN, Repeat};

use super::{Checker, MAX_DURATION, StepContext};
use crate::diag::Problem;
use crate::quorum_analysis;
use crate::raw::{At, Time};

/// Maximum value of `times`.
const MAX_TIMES: u64 = 1000;

/// The number of injections after the first, and the interval between their starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repetition {
    repeats: u32,
    every: Ms,
}

impl Checker<'_> {
    /// Validates a fault's `every` and `times`, then plans it. Returns `None` if a problem was reported.
    pub(super) fn plan_repeatable(
        &mut self,
        here: &StepContext,
        repeat_keys: (Option<&At<Time>>, Option<&At<u64>>),
        fault: Fault,
    ) -> Option<Action> {
        let again = self.check_repetition(here, repeat_keys, &fault)?;
        Some(self.plan_with_repeats(fault, again))
    }

    /// Validates a fault's `every` and `times`. Returns `None` if a problem was reported.
    #[expect(
        clippy::option_option,
        reason = "outer: whether a problem was reported; inner: whether the fault repeats"
    )]
    pub(super) fn check_repetition(
        &mut self,
        here: &StepContext,
        (every, times): (Option<&At<Time>>, Option<&At<u64>>),
        fault: &Fault,
    ) -> Option<Option<Repetition>> {
        let (every, times) = match (every, times) {
            (None, None) => return Some(None),
            (Some(every), Some(times)) => (every, times),
            _ if self.step_has_parse_error => return None,
            (Some(At { key, .. }), None) | (None, Some(At { key, .. })) => {
                return self.reject_repeat(
                    key,
                    "`every` and `times` must be used together",
                    "for example `every = \"6s\", times = 4`",
                );
            }
        };
        if let Some(reason) = here.no_repeat_reason {
            return self.reject_repeat(
                &every.key,
                &format!("cannot repeat a fault here: {reason}"),
                "remove `every` and `times`",
            );
        }
        let at_most = self.number_in_range(Some(times), "times", 2, MAX_TIMES);
        let apart = self.duration_in_range(Some(every), Ms(1), MAX_DURATION)?;
        let own = match fault.duration {
            FaultDuration::For(duration) => duration,
            _ if self.plan.auto_restarts(fault) => Ms(0),
            _ => {
                let duration_key = if here.action == "kill" { "down" } else { "for" };
                return self.reject_repeat(
                    &every.key,
                    "a repeated fault must have a limited duration",
                    &format!("set the duration of each injection: `{duration_key} = \"2s\"`"),
                );
            }
        };
        let least = own + REPEAT_MARGIN;
        if apart < least {
            let message = format!(
                "`every` must be at least {least}, found {apart}: each fault lasts {own}, plus {REPEAT_MARGIN} to \
                 verify its revert and the next injection"
            );
            return self.reject_repeat(&every.at, &message, "increase `every`, or shorten the fault");
        }
        let more = u32::try_from(at_most? - 1).ok()?;
        let (run, passed) = (self.plan.timeouts.run, self.timeline.elapsed);
        let whole = Ms(apart.0.saturating_mul(u64::from(more))) + own;
        if passed + whole > run {
            let mut problem = Problem::new(
                code::RUN_TIMEOUT,
                &every.key,
                format!(
                    "the last repetition ends {} after the network is ready, but `timeouts.run` is {run}",
                    passed + whole
                ),
            )
            .label("exceeds the run timeout")
            .help("increase `run` under [timeouts], or reduce `times`");
            if let Some(limit) = &self.run_limit {
                problem = problem.related(limit, "run timeout set here");
            }
            self.problems.push(problem);
            return None;
        }
        Some(Some(Repetition {
            repeats: more,
            every: apart,
        }))
    }

    /// Adds a fault and its repetitions to the plan.
    pub(super) fn plan_with_repeats(&mut self, fault: Fault, again: Option<Repetition>) -> Action {
        let step = self.current;
        let Some(Repetition { repeats: more, every }) = again else {
            return self.track_fault(fault);
        };
        let after = |time: u32| Ms(every.0.saturating_mul(u64::from(time)));
        let repeats = (1..=more).map(|time| Repeat {
            step,
            after: after(time),
            fault: Fault {
                id: format!("{}.{}", fault.id, time + 1),
                ..fault.clone()
            },
        });
        self.plan.repeats.extend(repeats);
        let latest =
            after(more) + self.plan.max_repeat_delay(&fault) + quorum_analysis::max_injection_time(&self.plan, &fault);
        let action = self.track_fault(fault);
        if let Some(tracked) = self.timeline.faults.last_mut() {
            tracked.repeat_span = latest;
        }
        action
    }

    fn reject_repeat<T>(&mut self, at: &std::ops::Range<usize>, message: &str, help: &str) -> Option<T> {
        self.reject(code::REPEAT, at, message, "invalid repetition", help)
    }
}
