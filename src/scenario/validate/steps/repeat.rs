//! Validates `every` and `times`, which repeat a fault.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Fault, FaultDuration, Ms, REPEAT_MARGIN, Repeat};

use super::context::StepContext;
use super::timeline::Timeline;
use crate::diag::Span;
use crate::fault_type::FaultStep;
use crate::raw::At;
use crate::validate::reporter::Reporter;
use crate::validate::values::MAX_DURATION;

/// Maximum number of injections of a repeated fault (the `times` key).
const MAX_TIMES: u64 = 1000;

/// How a fault repeats: the number of additional injections, and the interval from the start of one injection to the
/// start of the next. The default is no repetition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repetition {
    repeats: u64,
    every: Ms,
}

/// Validates a fault's `every` and `times`.
pub(super) fn check_repetition(step: &FaultStep<'_>, fault: &Fault, out: &mut Reporter<'_>) -> Option<Repetition> {
    let (every, times) = match (&step.shared.every, &step.shared.times) {
        (None, None) => return Some(Repetition::default()),
        (Some(every), Some(times)) => (every, times),
        _ if step.ctx.has_parse_error => return None,
        (Some(At { key, .. }), None) | (None, Some(At { key, .. })) => {
            let help = "for example `every = \"6s\", times = 4`";
            return reject_repeat(key, "`every` and `times` must be used together", help, out);
        }
    };
    if let Some(reason) = step.ctx.no_repeat_reason {
        let message = format!("cannot repeat a fault here: {reason}");
        return reject_repeat(&every.key, &message, "remove `every` and `times`", out);
    }
    let times = out.number_in_range(times, "times", 2, MAX_TIMES);
    let interval = out.duration_in_range(every, Ms(1), MAX_DURATION)?;
    let duration = match fault.duration {
        FaultDuration::For(duration) => duration,
        _ if step.net.plan.auto_restarts(fault) => Ms(0),
        _ => {
            let help = "set the duration of each injection: `for = \"2s\"`";
            return reject_repeat(&every.key, "a repeated fault must have a limited duration", help, out);
        }
    };
    let least = duration + REPEAT_MARGIN;
    if interval < least {
        let message = format!(
            "`every` must be at least {least}, found {interval}: each fault lasts {duration}, plus {REPEAT_MARGIN} \
             to verify its revert and the next injection"
        );
        return reject_repeat(&every.at, &message, "increase `every`, or shorten the fault", out);
    }
    let repeats = times? - 1;
    let end = step.timeline.elapsed + interval * repeats + duration;
    if end > step.net.plan.timeouts.run {
        let subject = format!("the last repetition ends {end} after the network is ready");
        let help = "increase `run` under [timeouts], or reduce `times`";
        out.push(step.ctx.run_timeout_problem(&every.key, &subject, help));
        return None;
    }
    Some(Repetition {
        repeats,
        every: interval,
    })
}

/// Records a validated fault as active, with its repetitions, and returns the action for its step.
pub(super) fn plan_fault(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    fault: Fault,
    Repetition { repeats, every }: Repetition,
) -> Action {
    timeline.repeats.extend((1..=repeats).map(|count| Repeat {
        step: ctx.index,
        after: every * count,
        fault: Fault {
            id: format!("{}.{}", fault.id, count + 1).into(),
            ..fault.clone()
        },
    }));
    let repeat_span = match repeats {
        0 => Ms(0),
        _ => every * repeats + ctx.plan.max_repeat_delay(&fault) + ctx.plan.max_injection_time(&fault),
    };
    timeline.track_fault(ctx.net, ctx.index, &fault, repeat_span);
    Action::Fault(fault)
}

fn reject_repeat<T>(span: &Span, message: &str, help: &str, out: &mut Reporter<'_>) -> Option<T> {
    out.reject(code::REPEAT, span, message, "invalid repetition", help)
}
