//! Validates `fails_with`.

use trialnet_model::codes::{FindingCode, scenario as code};
use trialnet_model::verdict::Class;
use trialnet_model::{Action, Window};

use super::context::StepContext;
use crate::diag::nearest;
use crate::raw::{At, EXPECT_REJECTION};
use crate::step_type::{OnFailure, StepTraits};
use crate::validate::reporter::Reporter;

/// The codes that arise only after the end of the step that would declare them.
const LATE_CODES: [FindingCode; 5] = [
    FindingCode::ExpectFailure,
    FindingCode::LivenessNotRecovered,
    FindingCode::LivenessPacket,
    FindingCode::LivenessShutdown,
    FindingCode::SafetyEscrow,
];

/// Returns the finding code that a step declares.
pub(super) fn validate_fails_with(
    ctx: &StepContext<'_>,
    declared: &At<String>,
    action: &Action,
    out: &mut Reporter<'_>,
) -> Option<FindingCode> {
    if StepTraits::of(ctx.action)?.on_failure == OnFailure::EndsRun {
        let message = format!("`fails_with` does not apply to `{}`", ctx.action);
        let help = match ctx.action {
            "tx" => EXPECT_REJECTION,
            "propose" => "give the step a part of the reason: `propose.fails = \"rejected\"`",
            _ => "declare a failure of the nodes on a `wait` step with `background = true` before this step",
        };
        return out.reject(
            code::NO_EFFECT,
            &declared.key,
            message,
            "not supported for this action",
            help,
        );
    }
    if matches!(action, Action::Expect(expect) if expect.window == Window::Never) {
        let message = "a `never` expectation is decided when the run ends, so no step can repair its failure";
        let help = "remove `never` and `fails_with` to expect the condition";
        return out.reject(code::NO_EFFECT, &declared.key, message, "cannot be declared", help);
    }
    let mut declarable = FindingCode::ALL.to_vec();
    declarable.retain(|code| code.class() < Class::Infrastructure && !LATE_CODES.contains(code));
    // This ends the run, so no step could repair it.
    declarable.retain(|code| *code != FindingCode::DeployNoVolume);
    let Some(found) = declarable.iter().find(|code| **code == declared.as_str()) else {
        let known: Vec<&str> = declarable.iter().map(|code| code.as_str()).collect();
        let help = nearest(declared, &known).map_or_else(
            || "`trialnet explain` lists the codes, such as `upgrade/exited` and `safety/app-state`".to_owned(),
            |near| format!("did you mean `{near}`?"),
        );
        let message = format!("\"{declared}\" is not the code of a failure that the chain can have during a step");
        return out.reject(code::UNKNOWN_VALUE, &declared.at, message, "cannot be declared", help);
    };
    Some(*found)
}
