//! Compares runs in a table: Markdown for pull requests, or HTML.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use itertools::Itertools;
use trialnet_model::verdict::Report;

use crate::describe::{format_duration, keyword};
use crate::finding;
use crate::page::collector::Collector;
use crate::run_dir::RunDirError;
use crate::stored_run::StoredRun;

/// Cells of the HTML table that are longer than this many bytes may wrap.
const WRAP_WIDTH: usize = 40;

/// The metrics by which runs are compared: verdict, block intervals and recovery times. Times are in milliseconds.
#[derive(Clone, Debug)]
pub struct RunMetrics {
    pub(crate) run_dir: PathBuf,
    /// The nodes' initial versions.
    pub(crate) versions: BTreeSet<String>,
    pub(crate) report: Report,
    /// The IDs of the faults that upgrade steps use internally to upgrade or roll back a batch of nodes.
    pub(crate) upgrade_faults: BTreeSet<String>,
    /// Histogram of the times between blocks, as (milliseconds, number of blocks) in ascending order. It covers the
    /// period from when the network is ready until teardown.
    pub(crate) block_intervals: Vec<(u64, u64)>,
    /// The longest time without a new block, in milliseconds; `None` if the chain was not observed.
    pub(crate) longest_stall: Option<u64>,
}

impl RunMetrics {
    /// Reads the metrics of each network from a run directory.
    ///
    /// # Errors
    /// If the run directory cannot be read.
    pub fn read(run_dir: &Path) -> Result<Vec<Self>, RunDirError> {
        let networks = StoredRun::open(run_dir)?.open_networks()?;
        networks.into_iter().map(Self::read_network).collect()
    }

    fn read_network(mut run: StoredRun) -> Result<Self, RunDirError> {
        let collector = Collector::read(&mut run)?;
        let timeline = &collector.timeline;
        let judged = collector.ready().unwrap_or(i64::MAX)..collector.teardown().unwrap_or(i64::MAX);
        let increases = timeline
            .height_increases()
            .filter(|increase| judged.contains(&increase.at));
        let intervals = increases.map(|increase| (increase.interval.max(0).unsigned_abs(), increase.blocks));
        let nodes = &collector.state.plan.network.nodes;
        Ok(Self {
            run_dir: run.path,
            versions: nodes.iter().map(|node| node.version.clone()).collect(),
            report: collector.judge.report(),
            upgrade_faults: collector
                .state
                .plan
                .upgrade_faults()
                .map(|fault| fault.id.clone())
                .collect(),
            block_intervals: intervals.sorted().collect(),
            longest_stall: collector.longest_stall().map(|(_, time)| time.unsigned_abs()),
        })
    }
}

/// Renders a Markdown table that compares `runs`. Times also show their change from the first run.
#[must_use]
pub fn markdown(runs: &[RunMetrics]) -> String {
    // Markdown passes HTML through, so escape that too.
    let cell = |text: &String| format!(" {} |", escape(text).replace('|', "\\|").replace('\n', " "));
    let line = |cells: &[String]| cells.iter().map(cell).join("");
    let (header, rule) = (line(&names(runs)), "---|".repeat(runs.len() + 1));
    let body = rows(runs)
        .into_iter()
        .map(|(name, cells)| format!("|{}{}\n", cell(&name), line(&cells)));
    format!("| |{header}\n|{rule}\n{}", body.format(""))
}

/// Renders a table that compares `runs` as a standalone HTML page.
#[must_use]
pub fn html(runs: &[RunMetrics]) -> String {
    let cells = |tag: &str, cells: &[String]| {
        let class = |cell: &str| if cell.len() > WRAP_WIDTH { " class=\"wide\"" } else { "" };
        let cells = cells.iter();
        cells
            .map(|cell| format!("<{tag}{}>{}</{tag}>", class(cell), escape(cell)))
            .join("")
    };
    let head = format!("<th></th>{}", cells("th", &names(runs)));
    let body = (rows(runs).iter())
        .map(|(name, values)| {
            format!(
                "<tr><th scope=\"row\">{}</th>{}</tr>\n",
                escape(name),
                cells("td", values)
            )
        })
        .join("");
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\">\n<meta http-equiv=\"Content-Security-Policy\" \
         content=\"default-src 'none'; style-src 'unsafe-inline'\">\n<title>runs compared · trialnet</title>\n\
         <style>{}</style>\n</head>\n<body>\n<h1>Runs compared</h1>\n<p class=\"soft\">Changes are relative to the \
         first run.</p>\n<div class=\"scroll\"><table>\n<thead><tr>{head}</tr></thead>\n<tbody>\n{body}</tbody>\n\
         </table></div>\n</body>\n</html>\n",
        include_str!("page/page.css")
    )
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Returns the column headings: the names of the run directories.
fn names(runs: &[RunMetrics]) -> Vec<String> {
    let name = |dir: &Path| dir.file_name().unwrap_or(dir.as_os_str()).display().to_string();
    runs.iter().map(|run| name(&run.run_dir)).collect()
}

/// Returns the rows of the comparison table, each as a metric's name and one cell per run.
fn rows(runs: &[RunMetrics]) -> Vec<(String, Vec<String>)> {
    let texts = |name: &str, of: fn(&RunMetrics) -> String| (name.to_owned(), runs.iter().map(of).collect());
    let times = |name: &str, of: &dyn Fn(&RunMetrics) -> Option<u64>| {
        (name.to_owned(), format_with_change(&runs.iter().map(of).collect_vec()))
    };
    let mut rows = vec![
        texts("verdict", |run| run.report.verdict.to_string()),
        texts("scenario", |run| run.report.scenario.clone()),
        texts("backend", |run| keyword(&run.report.backend)),
        texts("seed", |run| run.report.seed.to_string()),
        texts("versions", |run| run.versions.iter().join(", ")),
        texts("blocks", |run| total_count(&run.block_intervals).to_string()),
        times("time between blocks, median", &|run| {
            percentile(&run.block_intervals, 50)
        }),
        times("time between blocks, p95", &|run| percentile(&run.block_intervals, 95)),
        times("longest time without a block", &|run| run.longest_stall),
    ];
    // Upgrade batches are modeled as faults, but are not compared.
    let faults = runs.iter().flat_map(|run| {
        let faults = run.report.faults.iter();
        faults.filter(|fault| !run.upgrade_faults.contains(&fault.id))
    });
    for fault in faults.unique_by(|fault| &fault.id) {
        let recovery = |run: &RunMetrics| run.report.faults.iter().find(|other| other.id == fault.id)?.recovery_ms;
        rows.push(times(
            &format!("recovery from {} ({})", fault.id, fault.kind),
            &recovery,
        ));
    }
    rows.push(texts("findings", |run| match run.report.findings.as_slice() {
        [] => "none".to_owned(),
        findings => findings.iter().map(finding::label).join("; "),
    }));
    rows.push(texts("heights compared", |run| {
        format!("{} of {}", run.report.coverage.compared, run.report.coverage.total)
    }));
    rows
}

/// Formats times in milliseconds. Each time after the first also shows its change from the first, in percent.
fn format_with_change(times: &[Option<u64>]) -> Vec<String> {
    let first = times.first().copied().flatten().filter(|first| *first > 0);
    let cell = |(index, time): (usize, &Option<u64>)| match (*time, first.filter(|_| index > 0)) {
        (None, _) => "–".to_owned(),
        (Some(time), None) => format_duration(time),
        (Some(time), Some(first)) => match (100.0 * (time as f64 - first as f64) / first as f64).round() {
            0.0 => format!("{} (±0 %)", format_duration(time)),
            change => format!("{} ({change:+} %)", format_duration(time)),
        },
    };
    times.iter().enumerate().map(cell).collect()
}

/// Returns the total count of a histogram.
fn total_count(histogram: &[(u64, u64)]) -> u64 {
    histogram.iter().fold(0, |sum, (_, count)| sum.saturating_add(*count))
}

/// Returns a percentile (0 to 100) of a sorted (value, count) histogram; `None` if it is empty.
pub(crate) fn percentile(histogram: &[(u64, u64)], percent: u64) -> Option<u64> {
    let total = total_count(histogram);
    let rank = (total / 100 * percent + total % 100 * percent / 100).min(total.checked_sub(1)?);
    let mut seen = 0_u64;
    histogram.iter().find_map(|(value, count)| {
        seen = seen.saturating_add(*count);
        (seen > rank).then_some(*value)
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    fn runs() -> Vec<RunMetrics> {
        let run = |name: &str, report: Report, blocks: &[u64], longest: u64| RunMetrics {
            run_dir: name.into(),
            versions: ["0.38.17".to_owned()].into(),
            report,
            upgrade_faults: BTreeSet::new(),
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
