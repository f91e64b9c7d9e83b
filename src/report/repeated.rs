//! The summary of repeated runs: pass rate and spread of timings.

use itertools::Itertools;
use trialnet_model::count;
use trialnet_model::series::{BuiltinSeries, Statistic};
use trialnet_model::verdict::Verdict;

use crate::compare::RunMetrics;
use crate::compare::measurement::{Measurement, RECOVERY, SUSTAINED_RATE, Spread};
use crate::finding;
use crate::table::table_with_header;
use crate::text::wrap_indented;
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

/// Returns the label, median, minimum and maximum of the main measurements that at least one run has.
fn timing_rows(runs: &[&RunMetrics]) -> Vec<[String; 4]> {
    let is_main = |one: &&Measurement| match BuiltinSeries::named(&one.name) {
        Some(BuiltinSeries::BlockTime) => matches!(one.statistic, Statistic::Percentile(50) | Statistic::Max),
        Some(BuiltinSeries::Latency) => one.statistic == Statistic::Percentile(95),
        Some(series) => series == BuiltinSeries::Throughput,
        None => [RECOVERY, SUSTAINED_RATE].contains(&one.name.as_str()),
    };
    let all = runs.iter().flat_map(|run| run.measurements()).collect_vec();
    let row = |one: &Measurement| {
        let spread = Spread::of(&all, &one.label)?;
        let [median, min, max] = [spread.median, spread.min, spread.max].map(|value| one.format(value));
        Some([one.label.clone(), median, min, max])
    };
    all.iter()
        .filter(is_main)
        .unique_by(|one| &one.label)
        .filter_map(row)
        .collect()
}

#[cfg(test)]
mod tests {
    use trialnet_model::verdict::Report;
    use trialnet_samples::run as sample;

    use super::*;

    fn repetition(number: u64, mut report: Report) -> RunMetrics {
        report.seed = number;
        for fault in &mut report.faults {
            fault.recovery_ms = fault.recovery_ms.map(|time| time + 100 * number);
        }
        RunMetrics {
            run_dir: format!("out/kill-one-{number}").into(),
            ..crate::compare::tests::run(report, 60.0 + number as f64, 0.5)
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
