//! Tests of the table and the thresholds of a comparison.

use trialnet_model::record::load::{Limit, LoadPeriod};
use trialnet_model::series::{BuiltinSeries, SeriesReport, Statistic};
use trialnet_samples::run as sample;

use super::*;

/// Returns a run with a load of this `throughput`, a p95 latency in seconds, and a block time of 200 ms.
pub(crate) fn run(mut report: Report, throughput: f64, latency: f64) -> RunMetrics {
    let series = |series: BuiltinSeries, node: Option<&str>, statistic, value| SeriesReport {
        name: series.as_str().to_owned(),
        unit: series.unit(),
        node: node.map(Into::into),
        load: matches!(series, BuiltinSeries::Throughput | BuiltinSeries::Latency).then(|| "[load]".into()),
        statistics: [(statistic, value)].into(),
    };
    report.series = vec![
        series(BuiltinSeries::Throughput, None, Statistic::Mean, throughput),
        series(BuiltinSeries::Latency, None, Statistic::Percentile(95), latency),
        series(BuiltinSeries::BlockTime, None, Statistic::Percentile(50), 0.2),
        series(BuiltinSeries::Memory, Some("a"), Statistic::Max, 1e8),
        series(BuiltinSeries::Memory, Some("b"), Statistic::Max, 3e8),
    ];
    RunMetrics {
        run_dir: "run".into(),
        versions: ["0.38.17".to_owned()].into(),
        report,
        upgrade_faults: BTreeSet::new(),
        poll_interval: Ms(100),
    }
}

fn side(name: &str, throughputs: &[f64]) -> Side {
    let runs = throughputs
        .iter()
        .map(|throughput| run(sample::passed(), *throughput, 0.5));
    Side {
        name: name.to_owned(),
        runs: runs.collect(),
    }
}

fn worst(base: Side, change: Side, threshold: &str) -> Verdict {
    let results = Comparison::new(vec![base, change]).test(&[threshold.parse().unwrap()]);
    results.unwrap().iter().map(|result| result.verdict).min().unwrap()
}

#[test]
fn renders_markdown_comparison() {
    let mut after = side("after|<b>", &[4.3]);
    after.runs.push(run(sample::violated(), 4.5, 0.55));
    let comparison = Comparison::new(vec![side("before", &[59.7, 60.1, 60.0]), after]);
    let results = comparison.test(&["committed < -10%".parse().unwrap()]).unwrap();
    insta::assert_snapshot!("compared", comparison.to_markdown(&results));
    let page = comparison.to_html(&results);
    assert!(page.contains("after|&lt;b&gt;") && !page.contains("<b>after|<b>") && !page.contains("<script"));
}

#[test]
fn a_regression_exceeds_the_threshold_and_the_spread() {
    for (base, change, expected) in [
        (&[60.0][..], &[40.0][..], Verdict::ExpectationFailed),
        (&[60.0], &[55.0], Verdict::Passed),
        (&[60.0], &[90.0], Verdict::Passed),
        (&[58.0, 60.0, 62.0], &[39.0, 40.0, 57.0], Verdict::ExpectationFailed),
        (&[45.0, 60.0, 62.0], &[39.0, 40.0, 57.0], Verdict::Inconclusive),
        (&[5.0, 60.0, 60.0, 61.0, 61.0], &[5.0; 5], Verdict::ExpectationFailed),
    ] {
        let verdict = worst(side("a", base), side("b", change), "throughput < -10%");
        assert_eq!(verdict, expected, "{base:?} {change:?}");
    }
}

#[test]
fn a_change_below_the_resolution_is_noise() {
    for (latency, expected) in [(0.59, Verdict::Passed), (0.65, Verdict::ExpectationFailed)] {
        let mut change = side("b", &[]);
        change.runs.push(run(sample::passed(), 60.0, latency));
        assert_eq!(worst(side("a", &[60.0]), change, "latency.p95 > 10%"), expected);
    }
}

#[test]
fn a_threshold_needs_evidence() {
    let check = |change: fn(&mut Report)| {
        let mut other = side("b", &[40.0]);
        change(&mut other.runs[0].report);
        worst(side("a", &[60.0]), other, "throughput < -10%")
    };
    assert_eq!(check(|report| report.series.clear()), Verdict::Inconclusive);
    let limit_load = |report: &mut Report| {
        report.load = vec![LoadPeriod {
            load: "[load]".into(),
            name: "total".to_owned(),
            duration_ms: 1,
            offered: 60.0,
            sent: 40.0,
            accepted: 40.0,
            committed: Some(40.0),
            latency_ms: None,
            limit: Some(Limit::Trialnet),
        }];
    };
    assert_eq!(check(limit_load), Verdict::Inconclusive);
    assert_eq!(
        worst(side("a", &[60.0]), side("b", &[]), "memory > 10%"),
        Verdict::Inconclusive
    );
}

#[test]
fn a_failed_run_fails_the_comparison_unless_it_is_the_base() {
    let mut failed = side("b", &[]);
    failed.runs.push(run(sample::violated(), 60.0, 0.5));
    assert_eq!(
        worst(side("a", &[60.0]), failed.clone(), "memory > 10%"),
        Verdict::ExpectationFailed
    );
    assert_eq!(worst(failed, side("a", &[60.0]), "memory > 10%"), Verdict::Inconclusive);
}

#[test]
fn invalid_thresholds_are_explained() {
    let error = |text: &str| text.parse::<Threshold>().unwrap_err();
    assert_eq!(
        error("throughput < 10%"),
        "equal runs would fail; did you mean 'throughput < -10%'?"
    );
    assert!(error("throughput").starts_with("write a series") && error("cpu > 5").starts_with("write a series"));
    assert_eq!(error("cpu.sum > 5%"), "unknown statistic \"sum\"");
    let comparison = Comparison::new(vec![side("a", &[60.0]), side("b", &[60.0])]);
    let error = comparison.test(&["memroy > 5%".parse().unwrap()]).unwrap_err();
    assert!(error.ends_with("block_time.p50, memory.max, recovery"), "{error}");
}
