//! The invariant `participation`, and the expectations `proposed` and `signed`.

use trialnet_model::record::reading::Predicate;
use trialnet_model::series::{Series, SeriesCondition, Statistic};

use super::*;

const ALL: &[usize] = &[0, 1, 2, 3];
const WITHOUT_LAST: &[usize] = &[0, 1, 2];

fn up_with_signers(plan: &Plan, signers: &[usize]) -> Sim {
    let mut sim = Sim::up(plan);
    sim.follow_participation(signers);
    sim
}

#[test]
fn the_report_counts_the_blocks_of_each_validator() {
    let mut sim = up_with_signers(&plan(4), ALL);
    sim.run(41 * BLOCK);
    let report = sim.finish();
    assert_passed(&report);
    let blocks = report.participation_blocks as f64;
    let last = |name: &str| -> Vec<f64> {
        let series = report.series.iter().filter(|series| series.name == name);
        series.map(|series| series.statistics[&Statistic::Last]).collect()
    };
    assert_eq!(last("signed"), [blocks; 4]);
    assert_eq!(last("proposed").iter().sum::<f64>(), blocks);
}

#[test]
fn a_validator_that_stops_signing_is_a_finding() {
    let mut sim = up_with_signers(&plan(4), ALL);
    sim.run(2000);
    sim.signers = Some(WITHOUT_LAST.to_vec());
    sim.run(4400);
    let report = sim.tear_down();
    assert_only_finding(&report, "liveness/participation", Class::LivenessFailed, Some(3));
}

#[test]
fn a_few_missed_blocks_are_no_finding() {
    let mut sim = up_with_signers(&plan(4), ALL);
    for _ in 0..3 {
        sim.signers = Some(WITHOUT_LAST.to_vec());
        sim.run(15 * BLOCK);
        sim.signers = Some(ALL.to_vec());
        sim.run(2 * BLOCK);
    }
    assert_passed(&sim.finish());
}

#[test]
fn a_validator_under_a_fault_need_not_sign() {
    let mut plan = plan(4);
    let cut = plan.with_fault("cut", sample::ISOLATE, &[3], FaultDuration::UntilHealed);
    let mut sim = up_with_signers(&plan, ALL);
    sim.inject(cut);
    (sim.mode[3], sim.signers) = (Mode::Stalled, Some(WITHOUT_LAST.to_vec()));
    sim.run(10_000);
    assert_eq!(summarize(&sim.findings), [""; 0]);
}

#[test]
fn unread_signers_are_missing_evidence() {
    for read_blocks in [0, 3] {
        let mut sim = up_with_signers(&plan(4), ALL);
        sim.run(read_blocks * BLOCK);
        sim.signers = None;
        sim.run(20_000);
        assert_eq!(sim.finish().verdict, Verdict::Inconclusive, "{read_blocks}");
    }
}

/// Waits after the last step like the engine, and returns the report and the number of blocks that this took.
fn settle(mut sim: Sim) -> (Report, u64) {
    sim.push(Record::Phase(Phase::Settling));
    let mut blocks = 0;
    while !sim.judge.view().is_settled() && !sim.judge.is_settle_over() && !sim.judge.should_stop() {
        sim.run(BLOCK);
        blocks += 1;
    }
    (sim.tear_down(), blocks)
}

#[test]
fn the_run_waits_for_a_validator_that_is_silent_at_its_end() {
    // The verdict needs more time than `timeouts.settle`.
    let mut plan = plan(4);
    plan.timeouts.settle = Ms::secs(2);
    for (signed, missed) in [(0, 0), (0, 5), (10, 0), (10, 3)] {
        let mut sim = up_with_signers(&plan, ALL);
        sim.run(signed * BLOCK);
        sim.signers = Some(WITHOUT_LAST.to_vec());
        sim.run(missed * BLOCK);
        assert_only_finding(&settle(sim).0, "liveness/participation", Class::LivenessFailed, Some(3));
    }
}

#[test]
fn the_signatures_of_a_healthy_run_take_no_further_block() {
    let mut sim = up_with_signers(&plan(4), WITHOUT_LAST);
    sim.run(5 * BLOCK);
    sim.signers = Some(ALL.to_vec());
    let (report, blocks) = settle(sim);
    assert_passed(&report);
    assert_eq!(states(&report, "participation"), [(ObligationState::Held, 4)]);
    assert_eq!(blocks, settle(Sim::up(&plan(4))).1);
}

#[test]
fn a_short_run_whose_signers_cannot_be_read_does_not_pass() {
    let mut sim = up_with_signers(&plan(4), ALL);
    sim.signers = None;
    assert_eq!(settle(sim).0.verdict, Verdict::Inconclusive);
}

#[test]
fn a_signature_that_the_run_did_not_wait_for_is_waived() {
    let report = up_with_signers(&plan(4), WITHOUT_LAST).finish();
    let expected = [(ObligationState::Waived, 1), (ObligationState::Held, 3)];
    assert_eq!(states(&report, "participation"), expected);
}

/// Runs a step that expects every validator to take part in a block, and returns the findings.
fn expect_one_block(series: BuiltinSeries, signers: Option<&[usize]>) -> Vec<String> {
    let condition = SeriesCondition {
        series: Series::Builtin(series),
        statistic: Statistic::Increase,
        test: Predicate::from(at_least(1)),
    };
    let mut plan = plan(4);
    plan.with_expect(Condition::Series(condition.into()), None, Window::Within(Ms(2000)));
    let mut sim = up_with_signers(&plan, ALL);
    sim.run(2000);
    sim.signers = signers.map(<[usize]>::to_vec);
    sim.began(0);
    sim.run(3400);
    assert!(!matches!(sim.judge.step_outcome(0), StepOutcome::Pending(_)));
    summarize(&sim.findings)
}

#[test]
fn only_the_blocks_of_the_step_count() {
    for series in [BuiltinSeries::Proposed, BuiltinSeries::Signed] {
        assert_eq!(expect_one_block(series, Some(ALL)), [""; 0]);
        let findings = expect_one_block(series, Some(WITHOUT_LAST));
        assert_eq!(findings, ["ExpectationFailed expect/series of 3 at 22 in step 0"]);
    }
}
