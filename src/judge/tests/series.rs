//! `expect.series` on the built-in series: a pass, a failure and missing evidence.

use std::assert_matches;

use trialnet_model::record::reading::Predicate;
use trialnet_model::series::{Series, SeriesCondition, Statistic};

use super::*;

const MIB: f64 = 1024.0 * 1024.0;
const PERIOD: u64 = 10_000;

/// Begins a step that expects `statistic` of `series` to be at most `most` over [`PERIOD`].
fn begin(series: BuiltinSeries, statistic: Statistic, most: f64) -> Sim {
    let condition = SeriesCondition {
        series: Series::Builtin(series),
        statistic,
        test: Predicate {
            at_most: Some(most.into()),
            ..Predicate::default()
        },
    };
    let mut plan = plan(4);
    plan.invariants.max_stall = Ms::secs(60);
    plan.with_expect(Condition::Series(condition.into()), None, Window::For(Ms(PERIOD)));
    plan.with_fault("cut", sample::ISOLATE, &[2], FaultDuration::UntilHealed);
    let mut sim = Sim::up(&plan);
    sim.run(1000);
    sim.began(0);
    sim
}

/// Returns the verdict after the step, and the node of the first finding.
fn conclude(mut sim: Sim) -> (Verdict, Option<String>) {
    assert!(!matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_)));
    sim.ended(0);
    sim.live = true;
    sim.inject(1);
    sim.revert("cut");
    let report = sim.finish();
    (
        report.verdict,
        report
            .findings
            .first()
            .and_then(|finding| finding.node.as_ref().map(String::from)),
    )
}

/// Lets a second pass, and records the memory of each node in MiB.
fn measure(sim: &mut Sim, memory: impl Fn(usize) -> Option<f64>) {
    sim.run(1000);
    let value = |i: usize| Some((format!("validator-{i}").into(), memory(i)? * MIB));
    sim.push(Record::Usage {
        series: BuiltinSeries::Memory,
        took: Ms(1),
        values: (0..4).filter_map(value).collect(),
    });
}

/// Measures the memory once a second. `memory` maps the second and the node to MiB.
fn measure_memory(statistic: Statistic, most: f64, memory: impl Fn(u64, usize) -> Option<f64>) -> Sim {
    let mut sim = begin(BuiltinSeries::Memory, statistic, most * MIB);
    for second in 0..20 {
        measure(&mut sim, |i| memory(second, i));
    }
    sim
}

#[test]
fn a_leak_fails_a_slope_on_its_node_alone() {
    let leak = |second: u64, i: usize| Some(if i == 2 { 16.0 * second as f64 } else { 50.0 });
    let sim = measure_memory(Statistic::Slope, 1.0, leak);
    assert_eq!(
        summarize(&sim.findings),
        ["ExpectationFailed expect/series of 2 at 62 in step 0"]
    );
    assert!(sim.findings[0].observed.contains("16 MiB/s"), "{:?}", sim.findings);
}

#[test]
fn a_peak_fails_the_maximum_but_not_the_median() {
    let peak = |second: u64, _| Some(if second == 4 { 500.0 } else { 50.0 });
    assert_eq!(
        conclude(measure_memory(Statistic::Percentile(50), 100.0, peak)).0,
        Verdict::Passed
    );
    assert_eq!(
        conclude(measure_memory(Statistic::Max, 100.0, peak)).0,
        Verdict::ExpectationFailed
    );
}

#[test]
fn a_node_without_measurements_is_missing_evidence() {
    for statistic in [Statistic::Last, Statistic::Max, Statistic::Mean, Statistic::Slope] {
        for measured_for in [0, 2] {
            let memory = |second: u64, i: usize| (i != 1 || second < measured_for).then_some(50.0);
            let (verdict, _) = conclude(measure_memory(statistic, 100.0, memory));
            assert_eq!(
                verdict,
                Verdict::Inconclusive,
                "{statistic}, measured for {measured_for} s"
            );
        }
    }
}

/// Runs a chain whose every fourth block takes a second.
fn run_with_slow_blocks(statistic: Statistic) -> Sim {
    let mut sim = begin(BuiltinSeries::BlockTime, statistic, 0.5);
    for _ in 0..8 {
        sim.live = true;
        sim.run(4 * BLOCK);
        sim.live = false;
        sim.run(1000 - BLOCK);
    }
    sim
}

#[test]
fn slow_blocks_fail_the_tail_but_not_the_median() {
    assert_eq!(
        conclude(run_with_slow_blocks(Statistic::Percentile(50))),
        (Verdict::Passed, None)
    );
    let tail = conclude(run_with_slow_blocks(Statistic::Percentile(99)));
    assert_eq!(tail, (Verdict::ExpectationFailed, None));
}

#[test]
fn a_halt_counts_as_a_slow_block() {
    for blocks_before_halt in [0, 20] {
        let mut sim = begin(BuiltinSeries::BlockTime, Statistic::Percentile(99), 0.5);
        sim.run(blocks_before_halt * BLOCK);
        sim.live = false;
        sim.run(PERIOD + 2000);
        assert_eq!(conclude(sim).0, Verdict::ExpectationFailed, "{blocks_before_halt}");
    }
}

#[test]
fn the_maximum_sees_a_halt_wherever_it_is_and_however_it_ends() {
    for (before, halt, burst) in [(0, 4000, 0), (2000, 4000, 0), (2000, 4000, 9), (7000, 5000, 0)] {
        let mut sim = begin(BuiltinSeries::BlockTime, Statistic::Max, 1.0);
        sim.run(before);
        sim.live = false;
        sim.run(halt);
        sim.live = true;
        sim.tip += burst;
        sim.run(PERIOD);
        assert_eq!(conclude(sim).0, Verdict::ExpectationFailed, "{before} {halt} {burst}");
    }
}

#[test]
fn a_node_is_tested_on_its_time_without_a_fault_if_that_is_most_of_the_window() {
    for (cut_at, is_reported) in [(8, true), (2, false)] {
        let mut sim = begin(BuiltinSeries::Memory, Statistic::Slope, MIB);
        for second in 0..15 {
            if second == cut_at {
                sim.inject(1);
                sim.mode[2] = Mode::Stalled;
            }
            measure(&mut sim, |i| Some(if i == 2 { 16.0 * f64::from(second) } else { 50.0 }));
        }
        let is_leak = |finding: &Finding| finding.observed.contains("validator-2 until its fault: 16 MiB/s");
        assert_eq!(sim.findings.iter().any(is_leak), is_reported, "{:?}", sim.findings);
        assert_eq!(sim.findings.len(), usize::from(is_reported));
    }
}

fn memory_peak_is_at_most(mebibytes: f64) -> Condition {
    let tested = SeriesCondition {
        series: Series::Builtin(BuiltinSeries::Memory),
        statistic: Statistic::Max,
        test: Predicate {
            at_most: Some((mebibytes * MIB).into()),
            ..Predicate::default()
        },
    };
    Condition::Series(tested.into())
}

/// Measures the memory for ten seconds, and then expects its maximum so far to be at most 100 MiB.
fn bound_peak_afterwards(memory: impl Fn(u64, usize) -> Option<f64>) -> (Verdict, Option<String>) {
    let mut plan = plan(4);
    let step = plan.with_expect(memory_peak_is_at_most(100.0), None, Window::Now);
    let mut sim = Sim::up(&plan);
    for second in 0..17 {
        if second == 10 {
            sim.began(step);
        }
        measure(&mut sim, |i| memory(second, i));
    }
    sim.ended(step);
    let report = sim.finish();
    let node = report.findings.first().and_then(|finding| finding.node.as_ref());
    (report.verdict, node.map(String::from))
}

#[test]
fn the_peak_of_a_node_counts_after_its_kill() {
    let mut plan = plan(4);
    let kill = plan.with_fault("kill", sample::KILL, &[2], FaultDuration::UntilHealed);
    let step = plan.with_expect(memory_peak_is_at_most(100.0), None, Window::Now);
    let mut sim = Sim::up(&plan);
    measure(&mut sim, |i| Some(if i == 2 { 500.0 } else { 50.0 }));
    sim.kill(kill, 2);
    sim.began(step);
    measure(&mut sim, |i| (i != 2).then_some(50.0));
    assert_matches!(sim.judge.step_outcome(step), StepOutcome::Failed(text) if text.contains("validator-2: 500 MiB"));
}

#[test]
fn a_maximum_without_a_window_covers_the_run_so_far() {
    let node = Some("validator-2".to_owned());
    assert_eq!(bound_peak_afterwards(|_, _| Some(50.0)), (Verdict::Passed, None));
    let peak = |second, i| Some(if (second, i) == (4, 2) { 500.0 } else { 50.0 });
    assert_eq!(bound_peak_afterwards(peak), (Verdict::ExpectationFailed, node.clone()));
    let gap = |second, i| (i != 2 || !(2..7).contains(&second)).then_some(50.0);
    assert_eq!(bound_peak_afterwards(gap), (Verdict::Inconclusive, node));
}
