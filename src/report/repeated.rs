//! The summary of repeated runs: pass rate and spread of timings.

use std::path::PathBuf;

use indexmap::IndexMap;
use trialnet_model::verdict::Verdict;

use super::compare::{RunMetrics, format_duration, percentile};
use super::describe::{count, ellipsize, table, wrap};
use crate::finding::{headline, label as finding_label};
use crate::ui::paint;

/// Maximum number of non-passing runs listed per scenario.
const MAX_LISTED: usize = 10;
/// Maximum line width, except for lines with a path.
const WIDTH: usize = 100;
/// Maximum number of lines of seeds.
const MAX_SEED_LINES: usize = 10;

/// One repetition of a scenario.
#[derive(Clone, Debug)]
pub struct Repetition {
    /// The run directory.
    pub run_dir: PathBuf,
    /// The run's metrics.
    pub metrics: RunMetrics,
}

/// Renders each scenario's pass rate, timing spread and seeds, and the directories of non-passing runs. The text is
/// colored and has no trailing newline.
#[must_use]
pub fn summary(runs: &[Repetition]) -> String {
    let mut by_name: IndexMap<&str, Vec<&Repetition>> = IndexMap::new();
    for run in runs {
        by_name.entry(&run.metrics.report.scenario).or_default().push(run);
    }
    if by_name.is_empty() {
        return "no run finished".to_owned();
    }
    let parts = by_name.into_iter().map(|(name, runs)| scenario_summary(name, &runs));
    parts.collect::<Vec<_>>().join("\n\n")
}

fn scenario_summary(name: &str, runs: &[&Repetition]) -> String {
    let verdict = |run: &Repetition| run.metrics.report.verdict;
    let (passed, others): (Vec<&Repetition>, Vec<&Repetition>) =
        runs.iter().copied().partition(|run| verdict(run) == Verdict::Passed);
    let rate = format!(
        "{} of {} passed ({} %)",
        passed.len(),
        runs.len(),
        100 * passed.len() / runs.len()
    );
    let rate = if others.is_empty() {
        paint::good(&rate)
    } else {
        paint::bad(&rate)
    };
    let mut lines = vec![format!("{}  {rate}", paint::bold(name))];
    let spread = timing_rows(runs);
    if spread.len() > 1 {
        lines.push(table("  ", &spread));
    }
    for run in others.iter().take(MAX_LISTED) {
        let report = &run.metrics.report;
        let reason = report.findings.first().map(finding_label).unwrap_or_default();
        lines.push(format!(
            "  {}  seed {}  {}  {}",
            headline(report.verdict),
            report.seed,
            ellipsize(&reason, 60),
            run.run_dir.display()
        ));
    }
    if others.len() > MAX_LISTED {
        lines.push(format!(
            "  and {} that did not pass",
            count(others.len() - MAX_LISTED, "more run")
        ));
    }
    lines.extend(seeds(runs));
    lines.join("\n")
}

/// Returns a table of the median, minimum and maximum of each timing.
fn timing_rows(runs: &[&Repetition]) -> Vec<[String; 4]> {
    let mut rows = vec![["", "median", "min", "max"].map(str::to_owned)];
    let mut row = |name: String, mut times: Vec<i64>| {
        times.sort_unstable();
        let once: Vec<(i64, u64)> = times.iter().map(|time| (*time, 1)).collect();
        if let (Some(median), [min, ..], [.., max]) = (percentile(&once, 50), &times[..], &times[..]) {
            rows.push([
                name,
                format_duration(median),
                format_duration(*min),
                format_duration(*max),
            ]);
        }
    };
    let each = |of: &dyn Fn(&RunMetrics) -> Option<i64>| -> Vec<i64> {
        runs.iter().filter_map(|run| of(&run.metrics)).collect()
    };
    row(
        "time between blocks".into(),
        each(&|run| percentile(&run.block_intervals, 50)),
    );
    row("longest time without a block".into(), each(&|run| run.longest_stall));
    let mut faults: IndexMap<(&str, &str), Vec<i64>> = IndexMap::new();
    for fault in runs.iter().flat_map(|run| &run.metrics.report.faults) {
        let recovered = fault.recovery_ms.and_then(|time| i64::try_from(time).ok());
        faults.entry((&fault.id, &fault.kind)).or_default().extend(recovered);
    }
    for ((id, kind), times) in faults {
        row(format!("recovery from {id} ({kind})"), times);
    }
    rows
}

/// Lists the seeds in run order.
fn seeds(runs: &[&Repetition]) -> Vec<String> {
    let seeds: Vec<String> = runs.iter().map(|run| run.metrics.report.seed.to_string()).collect();
    let text = match seeds.as_slice() {
        [first, rest @ ..] if !rest.is_empty() && rest.iter().all(|seed| seed == first) => {
            format!("seed {first} for all runs")
        }
        seeds => format!("seeds {}", seeds.join(", ")),
    };
    let lines = wrap(&text, WIDTH - 2, MAX_SEED_LINES);
    lines.into_iter().map(|line| format!("  {line}")).collect()
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Report;

    use super::super::sample;
    use super::*;

    fn repetition(number: u64, mut report: Report) -> Repetition {
        report.seed = number;
        for fault in &mut report.faults {
            fault.recovery_ms = fault.recovery_ms.map(|time| time + 100 * number);
        }
        let number = i64::try_from(number).unwrap();
        Repetition {
            run_dir: format!("out/kill-one-{number}").into(),
            metrics: RunMetrics {
                name: "a directory".into(),
                versions: std::collections::BTreeSet::new(),
                report,
                block_intervals: [200, 200 + number, 1_000 * number].map(|time| (time, 1)).into(),
                longest_stall: Some(1_000 * number),
            },
        }
    }

    #[test]
    fn summarizes_mixed_results() {
        let mut runs: Vec<Repetition> = (1..=4).map(|number| repetition(number, sample::passed())).collect();
        runs.push(repetition(5, sample::violated()));
        let mut other = sample::passed();
        other.scenario = "other".into();
        runs.extend([repetition(7, other.clone()), repetition(7, other)]);
        insta::assert_snapshot!(anstream::adapter::strip_str(&summary(&runs)).to_string());
    }

    #[test]
    fn summarizes_no_runs() {
        assert_eq!(summary(&[]), "no run finished");
    }
}
