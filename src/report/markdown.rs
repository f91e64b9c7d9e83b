//! The verdicts of several runs as a Markdown table, for the summary of a CI job.

use trialnet_model::verdict::{Report, Verdict};

use crate::finding;

/// The header of the table, which precedes the first [`row`].
pub const HEADER: &str = "\n| verdict | scenario | seed | most severe finding |\n|---|---|---|---|\n";

/// The longest text of each part of a finding, in characters.
const FINDING_WIDTH: usize = 400;

/// Returns the line for one run, with its newline.
#[must_use]
pub fn row(report: &Report) -> String {
    let mark = match report.verdict {
        Verdict::Passed => "✅",
        verdict if finding::blames_chain(verdict) => "❌",
        _ => "⚠️",
    };
    let finding = report
        .findings
        .first()
        .map(|first| as_code(&finding::one_line(first, FINDING_WIDTH)));
    let (scenario, finding) = (as_code(&report.scenario), finding.unwrap_or_default());
    format!(
        "| {mark} {} | {scenario} | {} | {finding} |\n",
        report.verdict, report.seed
    )
}

/// Formats text as a code span in a table cell, so that a node's output cannot add markup.
fn as_code(text: &str) -> String {
    format!(
        "`{}`",
        text.replace('`', "'")
            .replace('|', "\\|")
            .replace(char::is_control, " ")
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_nodes_output_stays_in_its_cell() {
        let mut report = crate::sample::violated();
        report.findings[0].observed = "a | `b`\nc".to_owned();
        let row = super::row(&report);
        assert!(
            row.starts_with("| ❌ safety violated |") && row.contains("a \\| 'b'"),
            "{row}"
        );
        assert_eq!(row.lines().count(), 1);
    }
}
