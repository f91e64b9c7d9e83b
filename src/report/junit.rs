//! JUnit XML for CI services: one suite per scenario, one case per step and per class of invariants.
//!
//! Incorrect chain behavior is a *failure*. Anything that prevented a verdict (infrastructure, an interruption, missing
//! evidence) is an *error*. The type is the finding's code, and the message carries the evidence. A run that did not
//! pass produces a passing suite only if its `outcome` expects that result.

use std::time::Duration;

use itertools::Itertools;
use quick_junit::{NonSuccessKind, Report as Document, SerializeError, TestCase, TestCaseStatus, TestRerun, TestSuite};
use trialnet_model::verdict::{Class, Finding, Report, StepEnd, StepReport, Verdict};
use trialnet_model::{Ms, ScenarioPlan};

use crate::describe::step_result;
use crate::finding;
use crate::outcome::{check_outcome, effective_verdict};
use crate::text::{keyword, strip_controls};
use crate::time::{elapsed, wall_time};

/// Maximum number of findings described in one JUnit test case.
const MAX_FINDINGS: usize = 20;

/// The JUnit test cases for findings that belong to no step, as (name, finding classes that it covers).
const CLASS_CASES: [(&str, &[Class]); 5] = [
    ("invariants: safety", &[Class::SafetyViolated]),
    ("invariants: liveness", &[Class::LivenessFailed]),
    ("expectations", &[Class::ExpectationFailed]),
    ("evidence", &[Class::Inconclusive]),
    ("infrastructure", &[Class::Infrastructure, Class::Interrupted]),
];

/// Renders test suites as XML. `time` is the wall time of all of them, which may have run concurrently.
pub(crate) fn xml(suites: impl IntoIterator<Item = TestSuite>, time: Ms) -> Result<String, SerializeError> {
    let mut document = Document::new("trialnet");
    document.set_time(time.duration());
    document.add_test_suites(suites);
    Ok(document.to_string()?.replace(is_forbidden_in_xml, "\u{FFFD}"))
}

/// Returns whether XML 1.0 forbids a character, even in escaped form.
fn is_forbidden_in_xml(character: char) -> bool {
    !matches!(character, '\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..)
}

/// Returns the test suites of a run: one for each network, and one for its `outcome` if it has one. The findings of a
/// run that has failed as expected are not test failures.
pub(crate) fn suites(plan: &ScenarioPlan, report: &Report) -> Vec<TestSuite> {
    let mut suites = match report.networks.is_empty() {
        true => vec![suite(report)],
        false => report.networks.values().map(suite).collect(),
    };
    let Some(outcome) = plan.outcome() else {
        return suites;
    };
    let mut time = None;
    let status = match check_outcome(plan, report) {
        Ok(()) => {
            suites = vec![empty_suite(report)];
            time = suites[0].time;
            TestCaseStatus::success()
        }
        Err(mismatch) => non_success(effective_verdict(plan, report), "outcome", &mismatch.to_string()),
    };
    let mut case = TestCase::new(format!("outcome: {}", outcome.verdict), status);
    case.set_classname(report.scenario.as_str());
    case.time = time;
    suites[0].add_test_case(case);
    suites
}

/// Returns the test case of a run that has succeeded after the `retried` attempts, as Maven Surefire marks flaky tests.
pub(crate) fn flaky_case<'a>(scenario: &str, note: &str, retried: impl Iterator<Item = &'a Report>) -> TestCase {
    let mut status = TestCaseStatus::success();
    for report in retried {
        let mut rerun = TestRerun::new(NonSuccessKind::Error);
        if let Some(first) = report.findings.first() {
            rerun.set_type(first.code.as_str());
            rerun.set_message(finding::one_line(first, usize::MAX));
        }
        status.add_rerun(rerun);
    }
    let mut case = TestCase::new("attempts", status);
    case.set_classname(scenario).set_system_out(note);
    case
}

/// Returns the suite of a run that has no report, because of `error` or because it was not started.
pub(crate) fn suite_without_report(scenario: &str, error: Option<&str>) -> TestSuite {
    let status = error.map_or_else(
        || skipped("not run"),
        |error| non_success(Class::Infrastructure, "not run", error),
    );
    suite_with_status(scenario, status)
}

/// Returns the suite of a run that its scenario skips for this `reason`.
pub(crate) fn skipped_suite(scenario: &str, reason: &str) -> TestSuite {
    suite_with_status(scenario, skipped(&strip_controls(reason)))
}

fn suite_with_status(scenario: &str, status: TestCaseStatus) -> TestSuite {
    let mut case = TestCase::new("verdict", status);
    case.set_classname(scenario);
    let mut suite = TestSuite::new(scenario);
    suite.add_test_case(case);
    suite
}

/// Returns a suite with the properties of a run, and no test cases.
fn empty_suite(report: &Report) -> TestSuite {
    let mut suite = TestSuite::new(report.scenario.as_str());
    let coverage = format!("{} of {} heights", report.coverage.compared, report.coverage.total);
    suite.add_property(("verdict", report.verdict.to_string().as_str()));
    suite.add_property(("seed", report.seed.to_string().as_str()));
    suite.add_property(("backend", keyword(&report.backend).as_str()));
    suite.add_property(("coverage", coverage.as_str()));
    suite.time = Some(wall_time(report).duration());
    suite
}

fn suite(report: &Report) -> TestSuite {
    let mut suite = empty_suite(report);
    let case = |name: &str, status| {
        let mut case = TestCase::new(name, status);
        case.set_classname(report.scenario.as_str());
        case
    };

    let mut remaining = report.findings.iter().collect_vec();
    for step in &report.steps {
        let findings = remaining.extract_if(.., |finding| finding.step == Some(step.index));
        let status = findings_status(report, &findings.collect_vec()).unwrap_or_else(|| step_status(step));
        let mut case = case(
            &format!("step {}: {}", step.index + 1, strip_controls(&step.title)),
            status,
        );
        case.time = elapsed(step.began_ms, step.ended_ms).map(Duration::from_millis);
        suite.add_test_case(case);
    }
    for (name, classes) in CLASS_CASES {
        let findings = remaining.iter().copied().filter(|one| classes.contains(&one.class));
        let status = findings_status(report, &findings.collect_vec());
        // Expectations normally belong to a step, so their case appears only if it has findings.
        if status.is_some() || classes != [Class::ExpectationFailed] {
            let mut case = case(name, status.unwrap_or_else(TestCaseStatus::success));
            // Some CI services ignore the time of a suite, and add up those of its cases.
            if classes.contains(&Class::Infrastructure) {
                let of_steps = suite.test_cases.iter().filter_map(|step| step.time);
                case.time = Some(of_steps.fold(wall_time(report).duration(), Duration::saturating_sub));
            }
            suite.add_test_case(case);
        }
    }
    for invariant in &report.disabled_invariants {
        let status =
            skipped("not checked: the scenario disables this invariant, or the chain does not report the data for it");
        suite.add_test_case(case(&format!("invariants: {}", keyword(invariant)), status));
    }
    if report.verdict != Verdict::Passed && suite.failures + suite.errors == 0 {
        let status = non_success(report.verdict, &report.verdict.to_string(), "the run did not pass");
        suite.add_test_case(case("verdict", status));
    }
    suite
}

/// Returns the JUnit status of a step that has no findings.
fn step_status(step: &StepReport) -> TestCaseStatus {
    match step.state {
        StepEnd::Ok => TestCaseStatus::success(),
        StepEnd::Failed => non_success(Class::ExpectationFailed, "step failed", &step.observed),
        StepEnd::Inconclusive => non_success(Class::Inconclusive, step_result(step), &step.observed),
        StepEnd::NotReached => skipped(step_result(step)),
    }
}

/// Returns the JUnit status of a test case with `findings`; `None` if there are none. The most severe finding decides
/// between `<failure>` and `<error>`, and provides that element's `type` and `message`.
fn findings_status(report: &Report, findings: &[&Finding]) -> Option<TestCaseStatus> {
    let worst = findings.iter().min_by_key(|finding| finding.class)?;
    let describe = |finding: &&Finding| {
        let rows = finding::evidence_rows(report, finding).into_iter();
        let rows = rows.map(|(label, text)| format!("{label:<8}  {text}")).join("\n");
        format!("{} ({})\n{rows}", finding::label(finding), finding.class)
    };
    let more = (findings.len() > MAX_FINDINGS).then(|| format!("and {} more", findings.len() - MAX_FINDINGS));
    let mut status = non_success(worst.class, worst.code.as_str(), &finding::one_line(worst, usize::MAX));
    status.set_description(
        findings
            .iter()
            .take(MAX_FINDINGS)
            .map(describe)
            .chain(more)
            .join("\n\n"),
    );
    Some(status)
}

fn non_success(class: Class, type_name: &str, message: &str) -> TestCaseStatus {
    let mut status = TestCaseStatus::non_success(match finding::blames_chain(class) {
        true => NonSuccessKind::Failure,
        false => NonSuccessKind::Error,
    });
    status.set_type(type_name).set_message(strip_controls(message));
    status
}

fn skipped(message: &str) -> TestCaseStatus {
    let mut status = TestCaseStatus::skipped();
    status.set_message(message);
    status
}

#[cfg(test)]
mod tests {
    use trialnet_samples::run as sample;

    use super::*;

    #[test]
    fn renders_every_verdict() {
        let reports = sample::every_verdict();
        insta::assert_snapshot!(xml(reports.iter().map(suite), Ms::secs(20)).unwrap());
    }

    #[test]
    fn non_passing_run_never_gives_passing_suite() {
        let mut report = sample::passed();
        report.verdict = Verdict::Inconclusive;
        let suite = suite(&report);
        assert_eq!((suite.failures, suite.errors), (0, 1));
        assert_eq!(self::suite(&sample::passed()).errors, 0);
    }

    #[test]
    fn chain_violations_are_failures_and_others_errors() {
        for report in sample::every_verdict() {
            let suite = suite(&report);
            let counts = (suite.failures > 0, suite.errors > 0);
            let expected = match report.verdict {
                Verdict::SafetyViolated | Verdict::LivenessFailed | Verdict::ExpectationFailed => true,
                Verdict::Infrastructure | Verdict::Interrupted | Verdict::Inconclusive | Verdict::Passed => false,
            };
            assert_eq!(counts.0, expected, "{}", report.verdict);
            assert_eq!(
                counts.0 || counts.1,
                report.verdict != Verdict::Passed,
                "{}",
                report.verdict
            );
        }
    }

    #[test]
    fn characters_that_xml_forbids_are_replaced() {
        let forbidden = ['\0', '\u{B}', '\u{FFFE}', '\u{FFFF}'];
        for mut report in sample::every_verdict() {
            report.scenario.extend(forbidden);
            for finding in &mut report.findings {
                finding.observed.extend(forbidden);
            }
            assert!(!xml([suite(&report)], Ms(0)).unwrap().contains(forbidden));
        }
    }
}
