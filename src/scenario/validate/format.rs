//! Checks the `format` of a scenario or a chain definition.

use trialnet_model::FORMAT;
use trialnet_model::codes::scenario as code;

use super::reporter::Reporter;
use crate::raw::At;

/// Reports that the file's `format` is older or newer than the supported one.
pub(super) fn report_other_format(format: &At<u64>, out: &mut Reporter<'_>) {
    let help = if format.value > u64::from(FORMAT) {
        "this file requires a newer version of trialnet"
    } else {
        "write `format = 2`"
    };
    let message = format!("unsupported scenario format: expected {FORMAT}, found {format}");
    out.report(code::FORMAT, &format.at, message, "unsupported format", help);
}

/// Returns whether `format` is newer than the supported one. The keys of such a file are unknown, so the parser's
/// errors about them would mislead.
pub(super) fn is_newer_format(format: Option<&At<u64>>) -> bool {
    format.is_some_and(|format| format.value > u64::from(FORMAT))
}
