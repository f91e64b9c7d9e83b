//! The verdicts of several runs as a Markdown table, for the summary of a CI job.

use crate::finding;
use crate::suite::{RunResult, Status, Suite};
use crate::ui::printable;

/// The header of the table, which precedes the first [`row`].
pub const HEADER: &str = "\n| verdict | scenario | seed | most severe finding |\n|---|---|---|---|\n";

/// The longest text of each part of a finding, in characters.
const FINDING_WIDTH: usize = 400;

/// Returns the line for one run, with its newline.
#[must_use]
pub fn row(result: &RunResult) -> String {
    let report = &result.last.report;
    let mark = match result.status() {
        Status::Passed | Status::ExpectedFailure => "✅",
        Status::Failed => "❌",
        Status::Flaky | Status::Error => "⚠️",
    };
    let finding = report
        .findings
        .first()
        .map(|first| as_code(&finding::one_line(first, FINDING_WIDTH)));
    let (scenario, finding) = (as_code(&report.scenario), finding.unwrap_or_default());
    format!(
        "| {mark} {} | {scenario} | {} | {finding} |\n",
        result.describe_verdict(),
        report.seed
    )
}

/// Returns the lines for the runs of a suite that have no result, each with its reason and its newline.
#[must_use]
pub fn rows_without_result(suite: &Suite) -> String {
    let mut rows = Vec::new();
    for run in &suite.not_run {
        let error = run.error.as_deref().map(as_code).unwrap_or_default();
        rows.push(format!("| ⚠️ not run | {} |  | {error} |\n", as_code(&run.name)));
    }
    for run in suite.skipped() {
        rows.push(format!(
            "| ⏭️ skipped | {} |  | {} |\n",
            as_code(run.name),
            as_code(run.reason)
        ));
    }
    rows.concat()
}

/// Formats text as a code span in a table cell, so that a node's output cannot add markup.
fn as_code(text: &str) -> String {
    format!(
        "`{}`",
        printable(text)
            .replace('`', "'")
            .replace('|', "\\|")
            .replace(char::is_control, " ")
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_nodes_output_stays_in_its_cell() {
        let mut report = trialnet_samples::run::violated();
        report.findings[0].observed = "a | `b`\nc".to_owned();
        let row = super::row(&crate::suite::tests::result(report));
        assert!(
            row.starts_with("| ❌ safety violated |") && row.contains("a \\| 'b'"),
            "{row}"
        );
        assert_eq!(row.lines().count(), 1);
    }
}
