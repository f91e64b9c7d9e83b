//! Compares runs in a table: Markdown for pull requests, or HTML.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use trialnet_model::verdict::Report;

use super::describe::format_seconds;
use super::page;
use super::run_dir::RunDirError;
use crate::finding::label as finding_label;

/// The comparable metrics of one run.
#[derive(Clone, Debug, PartialEq)]
pub struct RunMetrics {
    /// The column heading.
    pub name: String,
    /// The nodes' initial versions.
    pub versions: BTreeSet<String>,
    /// The run's report.
    pub report: Report,
    /// Histogram of block intervals from *ready* to teardown, as (milliseconds, count) in ascending order.
    pub block_intervals: Vec<(i64, u64)>,
    /// The longest time without a block, in milliseconds; `None` if nothing was observed.
    pub longest_stall: Option<i64>,
}

/// Cells longer than this many bytes wrap.
const WRAP_WIDTH: usize = 40;

/// A row: its name, and a cell for each run.
struct Row {
    name: String,
    cells: Vec<String>,
}

/// Reads the metrics of each run, named after its directory.
///
/// # Errors
/// If a run directory cannot be read.
pub fn read(dirs: &[impl AsRef<Path>]) -> Result<Vec<RunMetrics>, RunDirError> {
    dirs.iter().map(|dir| page::read_metrics(dir.as_ref())).collect()
}

/// Renders the table as Markdown. Times are compared with those of the first run.
#[must_use]
pub fn markdown(runs: &[RunMetrics]) -> String {
    // Markdown passes HTML through, so escape that too.
    let escape = |text: &str| escape(text).replace('|', "\\|").replace('\n', " ");
    let mut text = String::from("| |");
    for run in runs {
        let _infallible = write!(text, " {} |", escape(&run.name));
    }
    text.push_str("\n|---|");
    text.push_str(&"---|".repeat(runs.len()));
    for Row { name, cells } in rows(runs) {
        let _infallible = write!(text, "\n| {} |", escape(&name));
        for cell in cells {
            let _infallible = write!(text, " {} |", escape(&cell));
        }
    }
    text.push('\n');
    text
}

/// Renders the table as a standalone HTML page.
#[must_use]
pub fn html(runs: &[RunMetrics]) -> String {
    let cells = |tag: &str, cells: &mut dyn Iterator<Item = &str>| -> String {
        let kind = |cell: &str| if cell.len() > WRAP_WIDTH { " class=\"wide\"" } else { "" };
        cells
            .map(|cell| format!("<{tag}{}>{}</{tag}>", kind(cell), escape(cell)))
            .collect()
    };
    let head = cells(
        "th",
        &mut std::iter::once("").chain(runs.iter().map(|run| run.name.as_str())),
    );
    let body: String = rows(runs)
        .iter()
        .map(|row| {
            let rest = cells("td", &mut row.cells.iter().map(String::as_str));
            format!("<tr><th scope=\"row\">{}</th>{rest}</tr>\n", escape(&row.name))
        })
        .collect();
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\">\n<meta http-equiv=\"Content-Security-Policy\" \
         content=\"default-src 'none'; style-src 'unsafe-inline'\">\n<title>runs compared · trialnet</title>\n\
         <style>{}</style>\n</head>\n<body>\n<h1>Runs compared</h1>\n<p class=\"soft\">Changes are against the first \
         run.</p>\n<div class=\"scroll\"><table>\n<thead><tr>{head}</tr></thead>\n<tbody>\n{body}</tbody>\n\
         </table></div>\n</body>\n</html>\n",
        include_str!("page/page.css")
    )
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn rows(runs: &[RunMetrics]) -> Vec<Row> {
    let text_row = |name: &str, of: &dyn Fn(&RunMetrics) -> String| Row {
        name: name.to_owned(),
        cells: runs.iter().map(of).collect(),
    };
    let times = |name: String, of: &dyn Fn(&RunMetrics) -> Option<i64>| Row {
        name,
        cells: format_with_change(&runs.iter().map(of).collect::<Vec<_>>()),
    };
    let mut rows = vec![
        text_row("verdict", &|run| run.report.verdict.to_string()),
        text_row("scenario", &|run| run.report.scenario.clone()),
        text_row("backend", &|run| page::serialized_name(&run.report.backend)),
        text_row("seed", &|run| run.report.seed.to_string()),
        text_row("versions", &|run| {
            run.versions.iter().cloned().collect::<Vec<_>>().join(", ")
        }),
        text_row("blocks", &|run| total_count(&run.block_intervals).to_string()),
        times("time between blocks, median".into(), &|run| {
            percentile(&run.block_intervals, 50)
        }),
        times("time between blocks, p95".into(), &|run| {
            percentile(&run.block_intervals, 95)
        }),
        times("longest time without a block".into(), &|run| run.longest_stall),
    ];
    let mut faults: Vec<(&str, &str)> = Vec::new();
    // Upgrade batches are modeled as faults, but are not compared.
    let all = runs.iter().flat_map(|run| &run.report.faults);
    for fault in all.filter(|fault| fault.kind != "upgrade") {
        if !faults.iter().any(|(id, _)| *id == fault.id) {
            faults.push((&fault.id, &fault.kind));
        }
    }
    for (id, kind) in faults {
        rows.push(times(format!("recovery from {id} ({kind})"), &|run| {
            let fault = run.report.faults.iter().find(|fault| fault.id == id)?;
            i64::try_from(fault.recovery_ms?).ok()
        }));
    }
    rows.push(text_row("findings", &|run| {
        let findings: Vec<String> = run.report.findings.iter().map(finding_label).collect();
        if findings.is_empty() {
            "none".into()
        } else {
            findings.join("; ")
        }
    }));
    rows.push(text_row("heights compared", &|run| {
        let coverage = run.report.coverage;
        format!("{} of {}", coverage.compared, coverage.total)
    }));
    rows
}

/// Formats times, each after the first with its change relative to the first.
fn format_with_change(times: &[Option<i64>]) -> Vec<String> {
    let first = times.first().copied().flatten().filter(|first| *first > 0);
    let cell = |(at, time): (usize, &Option<i64>)| {
        let Some(time) = *time else { return "–".to_owned() };
        let text = self::format_duration(time);
        match first.filter(|_| at > 0) {
            // Round to a whole percent, half away from zero.
            Some(first) => {
                let change = (200 * (time - first) + first * (time - first).signum()) / (2 * first);
                match change {
                    0 => format!("{text} (±0 %)"),
                    change => format!("{text} ({change:+} %)"),
                }
            }
            None => text,
        }
    };
    times.iter().enumerate().map(cell).collect()
}

/// Formats a duration: `212 ms`, `1.9s`.
pub(super) fn format_duration(ms: i64) -> String {
    if ms < 1000 {
        format!("{ms} ms")
    } else {
        format_seconds(ms.unsigned_abs())
    }
}

/// Returns the total count of a histogram.
fn total_count(times: &[(i64, u64)]) -> u64 {
    times.iter().fold(0, |sum, (_, count)| sum.saturating_add(*count))
}

/// Returns the percentile `share` (0 to 100) of a sorted (value, count) histogram; `None` if it is empty.
pub(super) fn percentile(sorted: &[(i64, u64)], percent: u64) -> Option<i64> {
    let all = total_count(sorted);
    let mut left = (all / 100 * percent + all % 100 * percent / 100).min(all.checked_sub(1)?);
    let found = sorted.iter().find(|(_, count)| match left.checked_sub(*count) {
        Some(rest) => {
            left = rest;
            false
        }
        None => true,
    });
    found.map(|(time, _)| *time)
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    fn runs() -> Vec<RunMetrics> {
        let run = |name: &str, report: Report, blocks: &[i64], longest: i64| RunMetrics {
            name: name.into(),
            versions: ["0.38.17".to_owned()].into(),
            report,
            block_intervals: blocks.iter().map(|time| (*time, 1)).collect(),
            longest_stall: Some(longest),
        };
        vec![
            run("before", sample::passed(), &[100, 100, 200, 400], 400),
            run("after|<b>", sample::violated(), &[100, 110, 150, 3_000], 10_000),
        ]
    }

    #[test]
    fn renders_markdown_comparison() {
        insta::assert_snapshot!("compared", markdown(&runs()));
    }

    #[test]
    fn html_escapes_names() {
        let page = html(&runs());
        assert!(
            page.contains("<th>after|&lt;b&gt;</th>") && !page.contains("<b>"),
            "{page}"
        );
        assert!(!page.contains("http:") && !page.contains("<script"));
    }

    #[test]
    fn computes_changes_and_percentiles() {
        let times = [Some(200), Some(250), Some(100), Some(201), None, Some(2_500)];
        let cells = [
            "200 ms",
            "250 ms (+25 %)",
            "100 ms (-50 %)",
            "201 ms (+1 %)",
            "–",
            "2.5s (+1150 %)",
        ];
        assert_eq!(format_with_change(&times), cells);
        assert_eq!(format_with_change(&[None, Some(5)]), ["–", "5 ms"]);
        assert_eq!(percentile(&[], 50), None);
        assert_eq!(percentile(&[(1, 1), (2, 1), (3, 1), (4, 1)], 50), Some(3));
        assert_eq!(
            [0, 50, 95, 100].map(|share| percentile(&[(1, 2), (9, 30)], share)),
            [Some(1), Some(9), Some(9), Some(9)]
        );
        assert_eq!(percentile(&[(1, u64::MAX), (9, u64::MAX)], 99), Some(1));
    }
}
