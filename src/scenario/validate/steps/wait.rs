//! The `wait` step.

use trialnet_model::{Action, Ms};

use super::context::StepContext;
use super::timeline::Timeline;
use crate::raw::At;
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::reporter::Reporter;

register_step! {
    /// Waits for this duration.
    "wait": Ms => validate_wait,
    StepTraits {
        has_default_id: false,
        can_run_in_background: true,
        on_failure: OnFailure::CanBeDeclared,
        selects_targets: false,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
wait = "5s"
"#),
    ],
}

fn validate_wait(
    ctx: &StepContext<'_>,
    timeline: &mut Timeline,
    wait: &At<Ms>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let time = out.positive_duration(Some(wait))?;
    ctx.advance_time(timeline, time);
    Some(Action::Wait(time))
}
