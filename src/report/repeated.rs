//! The summary of repeated runs: pass rate and spread of timings.

use itertools::Itertools;
use trialnet_model::verdict::Verdict;

use crate::compare::{RunMetrics, percentile};
use crate::describe::{count, format_duration, table_with_header, wrap_indented};
use crate::finding;
use crate::ui::paint;

/// Maximum number of non-passing runs listed per scenario.
const MAX_LISTED: usize = 10;
/// Maximum line width of the summary of repeated runs, in columns. Lines with a path may be longer.
const WIDTH: usize = 100;
/// Maximum number of lines that the summary uses to list the seeds of a scenario's runs.
const MAX_SEED_LINES: usize = 10;

/// Renders each scenario's pass rate, timing spread and seeds, and the directories of non-passing runs. The text is
/// colored and has no trailing newline.
#[must_use]
pub fn summary(runs: &[RunMetrics]) -> String {
    if runs.is_empty() {
        return "no run finished".to_owned();
    }
    let runs_of = |name: &String| runs.iter().filter(|run| run.report.scenario == *name).collect_vec();
    let names = runs.iter().map(|run| &run.report.scenario).unique();
    names.map(|name| scenario_summary(name, &runs_of(name))).join("\n\n")
}

fn scenario_summary(name: &str, runs: &[&RunMetrics]) -> String {
    let not_passed = runs
        .iter()
        .filter(|run| run.report.verdict != Verdict::Passed)
        .collect_vec();
    let (total, passed) = (runs.len(), runs.len() - not_passed.len());
    let color = if passed == total { paint::good } else { paint::bad };
    let rate = color(&format!("{passed} of {total} passed ({} %)", 100 * passed / total));
    let mut lines = vec![format!("{}  {rate}", paint::bold(name))];
    let timings = timing_rows(runs);
    if !timings.is_empty() {
        lines.push(table_with_header("  ", ["", "median", "min", "max"], timings));
    }
    for RunMetrics { run_dir, report, .. } in not_passed.iter().take(MAX_LISTED) {
        let (verdict, reason) = (finding::headline(report.verdict), finding::first_label(report));
        lines.push(format!(
            "  {verdict}  seed {}  {reason}  {}",
            report.seed,
            run_dir.display()
        ));
    }
    if not_passed.len() > MAX_LISTED {
        let more = count(not_passed.len() - MAX_LISTED, "more run");
        lines.push(format!("  and {more} that did not pass"));
    }
    let mut seeds = runs.iter().map(|run| run.report.seed);
    let seeds = match seeds.clone().all_equal_value() {
        Ok(seed) if total > 1 => format!("seed {seed} for all runs"),
        _ => format!("seeds {}", seeds.join(", ")),
    };
    lines.extend(wrap_indented(&seeds, 2, WIDTH, MAX_SEED_LINES));
    lines.join("\n")
}

/// Returns the name, median, minimum and maximum of each timing that at least one run has.
fn timing_rows(runs: &[&RunMetrics]) -> Vec<[String; 4]> {
    let row = |name: &str, of: &dyn Fn(&RunMetrics) -> Option<u64>| {
        let times = runs.iter().filter_map(|run| of(run)).sorted().collect_vec();
        let spread = [*times.get(times.len() / 2)?, *times.first()?, *times.last()?];
        let [median, min, max] = spread.map(format_duration);
        Some([name.to_owned(), median, min, max])
    };
    let blocks = [
        row("time between blocks", &|run| percentile(&run.block_intervals, 50)),
        row("longest time without a block", &|run| run.longest_stall),
    ];
    // In a chaos run, the kind of the fault with a given ID depends on the seed.
    let faults = runs.iter().flat_map(|run| &run.report.faults);
    let recoveries = faults.map(|fault| (&fault.id, &fault.kind)).unique().map(|(id, kind)| {
        row(&format!("recovery from {id} ({kind})"), &|run| {
            let mut faults = run.report.faults.iter();
            faults.find(|fault| (&fault.id, &fault.kind) == (id, kind))?.recovery_ms
        })
    });
    blocks.into_iter().chain(recoveries).flatten().collect()
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Report;

    use super::super::sample;
    use super::*;

    fn repetition(number: u64, mut report: Report) -> RunMetrics {
        report.seed = number;
        for fault in &mut report.faults {
            fault.recovery_ms = fault.recovery_ms.map(|time| time + 100 * number);
        }
        RunMetrics {
            run_dir: format!("out/kill-one-{number}").into(),
            versions: std::collections::BTreeSet::new(),
            report,
            upgrade_faults: std::collections::BTreeSet::new(),
            block_intervals: [200, 200 + number, 1_000 * number].map(|time| (time, 1)).into(),
            longest_stall: Some(1_000 * number),
        }
    }

    #[test]
    fn summarizes_mixed_results() {
        let mut runs: Vec<RunMetrics> = (1..=4).map(|number| repetition(number, sample::passed())).collect();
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
