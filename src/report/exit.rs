//! Exit codes, which are a stable interface for scripts.
//!
//! The codes 4, 96 and 100 have the same meaning as in cargo-nextest.

use trialnet_model::ScenarioPlan;
use trialnet_model::error::InfraCode;
use trialnet_model::verdict::{Report, Verdict};

use crate::outcome::effective_verdict;

/// Every scenario passed, or the command succeeded.
pub const PASSED: u8 = 0;
/// The exit code for a bug in trialnet.
pub const INTERNAL_ERROR: u8 = 1;
/// The command line is invalid, or names something that does not exist.
pub const USAGE: u8 = 2;
/// A signal interrupted the command, which then cleaned up.
pub const INTERRUPTED: u8 = 3;
/// No scenario was selected.
pub const NOTHING_SELECTED: u8 = 4;
/// A scenario file is invalid; nothing was started.
pub const SCENARIO_INVALID: u8 = 94;
/// An infrastructure error prevented judging the chain.
pub const INFRASTRUCTURE: u8 = 96;
/// The chain violated safety or liveness, or an expectation was not met.
pub const SCENARIO_FAILED: u8 = 100;
/// The run neither passed nor failed, because evidence such as samples or logs is missing.
pub const INCONCLUSIVE: u8 = 102;

/// All exit codes with their meanings. If several scenarios give different codes, the earliest entry wins.
///
/// A proven failure of the chain is first, so that no other error masks it. A bug in trialnet is second, because it
/// makes the other results unreliable. The remaining verdicts are in the order of [`Verdict`].
pub const TABLE: [(u8, &str); 9] = [
    (
        SCENARIO_FAILED,
        "a scenario failed: safety, liveness, an expectation or its outcome",
    ),
    (INTERNAL_ERROR, "internal error"),
    (USAGE, "invalid command line"),
    (SCENARIO_INVALID, "a scenario file is invalid; nothing was started"),
    (
        INFRASTRUCTURE,
        "infrastructure error: something outside the chain failed",
    ),
    (INTERRUPTED, "interrupted, after a clean teardown"),
    (INCONCLUSIVE, "inconclusive: evidence is missing"),
    (NOTHING_SELECTED, "no scenario was selected"),
    (PASSED, "passed"),
];

/// Returns the exit code of a run's verdict, or [`INTERNAL_ERROR`] if a bug in trialnet prevented judging the chain.
#[must_use]
pub fn for_report(report: &Report) -> u8 {
    let bug = report
        .findings
        .iter()
        .any(|finding| finding.code == InfraCode::Internal.as_str());
    match report.verdict {
        Verdict::Infrastructure if bug => INTERNAL_ERROR,
        verdict => code(verdict),
    }
}

/// Returns the exit code of a run of `plan`, which may have an `outcome`.
#[must_use]
pub fn for_outcome(plan: &ScenarioPlan, report: &Report) -> u8 {
    match effective_verdict(plan, report) {
        verdict if verdict == report.verdict => for_report(report),
        verdict => code(verdict),
    }
}

/// Returns whether a run with this exit code says nothing about the chain, and might if it were repeated.
#[must_use]
pub const fn is_retryable(code: u8) -> bool {
    matches!(code, INFRASTRUCTURE | INCONCLUSIVE)
}

/// Returns the exit code of a verdict. An interrupted run that found a violation has the violation's verdict, so its
/// code is [`SCENARIO_FAILED`].
#[must_use]
pub const fn code(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::SafetyViolated | Verdict::LivenessFailed | Verdict::ExpectationFailed => SCENARIO_FAILED,
        Verdict::Infrastructure => INFRASTRUCTURE,
        Verdict::Interrupted => INTERRUPTED,
        Verdict::Inconclusive => INCONCLUSIVE,
        Verdict::Passed => PASSED,
    }
}

/// Returns the most severe of `codes` according to [`TABLE`], or [`NOTHING_SELECTED`] if `codes` is empty. An unknown
/// code counts as an internal error.
#[must_use]
pub fn worst(codes: impl IntoIterator<Item = u8>) -> u8 {
    codes
        .into_iter()
        .map(|code| TABLE.iter().position(|&(known, _)| known == code).unwrap_or(1))
        .min()
        .map_or(NOTHING_SELECTED, |rank| TABLE[rank].0)
}

/// Returns the `--help` section on exit codes, in ascending order.
#[must_use]
pub fn help() -> String {
    let mut table = TABLE;
    table.sort_unstable();
    let lines = table.map(|(code, meaning)| format!("  {code:>3}  {meaning}"));
    format!(
        "Exit codes (with several files, the most severe applies):\n{}",
        lines.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_the_documented_ones() {
        let codes = [
            Verdict::SafetyViolated,
            Verdict::LivenessFailed,
            Verdict::ExpectationFailed,
            Verdict::Infrastructure,
            Verdict::Interrupted,
            Verdict::Inconclusive,
            Verdict::Passed,
        ]
        .map(code);
        assert_eq!(codes, [100, 100, 100, 96, 3, 102, 0]);
    }

    #[test]
    fn internal_error_is_distinguished_from_infrastructure_error() {
        let mut report = trialnet_samples::run::violated();
        report.verdict = Verdict::Infrastructure;
        report.findings.truncate(1);
        report.findings[0].code = InfraCode::SupervisorExited.into();
        assert_eq!(for_report(&report), INFRASTRUCTURE);
        report.findings[0].code = InfraCode::Internal.into();
        assert_eq!(for_report(&report), INTERNAL_ERROR);
        report.verdict = Verdict::SafetyViolated;
        assert_eq!(for_report(&report), SCENARIO_FAILED, "a proven violation is not masked");
    }

    #[test]
    fn the_worst_of_several_files_wins() {
        assert_eq!(worst([0, 0]), 0);
        assert_eq!(
            worst([3, 100]),
            100,
            "a violation takes precedence over an interruption"
        );
        assert_eq!(worst([0, 102, 96]), 96);
        assert_eq!(worst([102, 3]), 3);
        assert_eq!(worst([0, 94]), 94);
        assert_eq!(worst([0, 77]), 1, "an unknown code is a bug");
        assert_eq!(worst([]), 4);
    }

    #[test]
    fn every_code_is_in_the_table_once() {
        let mut codes: Vec<u8> = TABLE.iter().map(|&(code, _)| code).collect();
        codes.sort_unstable();
        assert_eq!(codes, [0, 1, 2, 3, 4, 94, 96, 100, 102]);
    }
}
