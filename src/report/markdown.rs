//! The verdicts of several runs as a Markdown table, and their release notes, for the summary of a CI job.

use trialnet_model::Ms;
use trialnet_model::duration::format_seconds;
use trialnet_model::record::release::{ReleaseNote, ReleasedBinary};
use trialnet_model::verdict::UpgradeReport;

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
    let (scenario, finding) = (as_code(&result.name), finding.unwrap_or_default());
    format!(
        "| {mark} {} | {scenario} | {} | {finding} |\n",
        result.describe_verdict(),
        report.seed
    )
}

/// Returns what follows the last [`row`]: the rows of the runs without a result, the notes and the release notes.
#[must_use]
pub fn ending(suite: &Suite) -> String {
    let mut parts = vec![rows_without_result(suite)];
    parts.extend(suite.notes.iter().map(|note| format!("\nNote: {}\n", as_code(note))));
    for result in &suite.results {
        let report = &result.last.report;
        for upgrade in report
            .networks
            .values()
            .chain([report])
            .flat_map(|network| &network.upgrades)
        {
            if let Some(note) = &upgrade.release {
                let (id, scenario) = (as_code(&upgrade.id), as_code(&report.scenario));
                parts.push(format!(
                    "\n### Upgrade {id} in {scenario}: {}\n",
                    result.describe_verdict()
                ));
                parts.push(format_release(upgrade, note));
            }
        }
    }
    parts.concat()
}

fn format_release(upgrade: &UpgradeReport, note: &ReleaseNote) -> String {
    let mut lines = vec![
        String::new(),
        format!("- Old binary: {}", format_binary(&note.old)),
        format!("- New binary: {}", format_binary(&note.new)),
    ];
    lines.extend(note.height.map(|height| format!("- Upgrade height: {height}")));
    lines.push(format!("- Downtime: {}", format_seconds(note.downtime)));
    let slowest = upgrade.nodes.iter().filter_map(|node| node.migration_ms).max();
    lines.extend(slowest.map(|time| format!("- Migration on the slowest node: {}", format_seconds(Ms(time)))));
    match &note.changes {
        None => {}
        Some(Err(reason)) => lines.push(format!("- Changes: unknown, because of {}", as_code(reason))),
        Some(Ok(changes)) if changes.is_empty() => {
            lines.push("- No module version and no parameter changed.".to_owned())
        }
        Some(Ok(changes)) => {
            lines.push("\n| module version or parameter | before | after |\n|---|---|---|".to_owned());
            for change in changes {
                let [old, new] =
                    [&change.old, &change.new].map(|value| value.as_deref().map_or("none".to_owned(), as_code));
                lines.push(format!("| {} | {old} | {new} |", as_code(&change.name)));
            }
        }
    }
    lines.join("\n") + "\n"
}

fn format_binary(binary: &ReleasedBinary) -> String {
    let mut parts = vec![as_code(&binary.version)];
    if !binary.reported.is_empty() {
        parts.push(format!("version {}", as_code(&binary.reported)));
    }
    parts.extend(
        binary
            .checksums
            .iter()
            .map(|checksum| format!("SHA-256 {}", as_code(checksum))),
    );
    parts.join(", ")
}

/// Returns the lines for the runs of a suite that have no result, each with its reason and its newline.
fn rows_without_result(suite: &Suite) -> String {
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
