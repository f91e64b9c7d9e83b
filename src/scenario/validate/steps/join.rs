//! The `join` step.

use trialnet_model::codes::scenario as code;
use trialnet_model::{Action, Ms, Window};

use super::context::StepContext;
use super::references::{RefKind, resolve_ref};
use super::timeline::Timeline;
use crate::raw::{At, tables};
use crate::step_type::{OnFailure, StepTraits, register_step};
use crate::validate::reporter::Reporter;

tables! {
    /// Waits for a background step to finish.
    JoinTable "`join`" = "id" {
        /// ID of the background step.
        id: String = required,
        /// Maximum time to wait for the background step. Default: `timeouts.run`.
        within: Ms,
    }
}

register_step! {
    /// Waits for a background step to finish.
    "join": JoinTable => validate_join,
    StepTraits {
        has_default_id: false,
        can_run_in_background: false,
        on_failure: OnFailure::EndsRun,
        selects_targets: false,
        need: None,
    },
    &[
        ("", r#"
[[steps]]
id = "traffic"
load = { rate = 20, for = "10s" }
background = true

[[steps]]
join = { id = "traffic" }
"#),
    ],
}

fn validate_join(
    ctx: &StepContext<'_>,
    timeline: &Timeline,
    join: &At<JoinTable>,
    out: &mut Reporter<'_>,
) -> Option<Action> {
    let within = match &join.within {
        Some(within) => ctx.check_timeout(timeline, within, out),
        None => Some(ctx.plan.timeouts.run),
    };
    let id = join.id.as_ref()?;
    let index = resolve_ref(ctx, id, RefKind::Background, out)?;
    if let Some(step) = ctx.plan.step_at(index)
        && let Action::Expect(expect) = &step.action
        && expect.window == Window::Never
    {
        let message = format!("cannot join `{id}`: it runs until the end of the run");
        let help = "remove the `join`; the expectation is judged when the run ends";
        let label = "refers to a `never` expectation";
        return out.reject(code::BACKGROUND, &id.at, message, label, help);
    }
    Some(Action::Join {
        id: id.as_str().into(),
        within: within?,
    })
}
