//! JUnit XML for CI services: one suite per scenario, one case per step and per class of invariants.
//!
//! Incorrect chain behavior is a *failure*. Anything that prevented a verdict (infrastructure, an interruption, missing
//! evidence) is an *error*. The type is the finding's code, and the message carries the evidence. A run that did not
//! pass never produces a passing suite.

use std::collections::BTreeMap;
use std::time::Duration;

use quick_junit::{NonSuccessKind, Report as Document, SerializeError, TestCase, TestCaseStatus, TestSuite};
use trialnet_model::verdict::{Class, Finding, Report, StepEnd, StepReport, Verdict};

use super::describe::{from_ready, invariant_keyword, step_result, strip_controls};
use super::summary::{fault_names, finding_label};

/// Maximum number of findings described in one case.
const MAX_FINDINGS: usize = 20;

/// Renders the reports of one or more runs as XML.
///
/// # Errors
/// If the XML writer fails.
pub fn xml(reports: &[&Report]) -> Result<String, SerializeError> {
    let mut document = Document::new("trialnet");
    for report in reports {
        document.add_test_suite(suite(report));
    }
    document.to_string()
}

/// The subject of a test case that is not a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Safety,
    Liveness,
    /// Expectations that belong to no step; included only if there are findings.
    Expectations,
    Evidence,
    Infrastructure,
}

impl Topic {
    const ALL: [Self; 5] = [
        Self::Safety,
        Self::Liveness,
        Self::Expectations,
        Self::Evidence,
        Self::Infrastructure,
    ];

    const fn of(class: Class) -> Self {
        match class {
            Verdict::SafetyViolated => Self::Safety,
            Verdict::LivenessFailed => Self::Liveness,
            Verdict::Inconclusive => Self::Evidence,
            Verdict::ExpectationFailed => Self::Expectations,
            Verdict::Infrastructure | Verdict::Interrupted | Verdict::Passed => Self::Infrastructure,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Safety => "invariants: safety",
            Self::Liveness => "invariants: liveness",
            Self::Expectations => "expectations",
            Self::Evidence => "evidence",
            Self::Infrastructure => "infrastructure",
        }
    }
}

fn suite(report: &Report) -> TestSuite {
    let mut suite = TestSuite::new(report.scenario.as_str());
    let backend = serde_json::to_value(report.backend).ok();
    let backend = backend.as_ref().and_then(|name| name.as_str()).unwrap_or_default();
    suite.add_property(("verdict", report.verdict.to_string().as_str()));
    suite.add_property(("seed", report.seed.to_string().as_str()));
    suite.add_property(("backend", backend));
    let coverage = format!("{} of {} heights", report.coverage.compared, report.coverage.total);
    suite.add_property(("coverage", coverage.as_str()));
    if let Some(run) = report.timings.get("run") {
        suite.set_time(Duration::from_millis(*run));
    }

    let mut by_step: BTreeMap<usize, Vec<&Finding>> = BTreeMap::new();
    let mut by_topic: BTreeMap<Topic, Vec<&Finding>> = BTreeMap::new();
    for finding in &report.findings {
        match finding
            .step
            .filter(|index| report.steps.iter().any(|step| step.index == *index))
        {
            Some(step) => by_step.entry(step).or_default().push(finding),
            None => by_topic.entry(Topic::of(finding.class)).or_default().push(finding),
        }
    }
    for step in &report.steps {
        let findings = by_step.remove(&step.index).unwrap_or_default();
        suite.add_test_case(step_case(report, step, &findings));
    }
    for topic in Topic::ALL {
        let findings = by_topic.remove(&topic).unwrap_or_default();
        if findings.is_empty() && topic == Topic::Expectations {
            continue;
        }
        let status = status(report, &findings).unwrap_or_else(TestCaseStatus::success);
        suite.add_test_case(case(report, topic.name(), status));
    }
    for off in &report.disabled_invariants {
        let mut skipped = TestCaseStatus::skipped();
        skipped.set_message("not checked: disabled in the scenario, or the chain does not report the data");
        suite.add_test_case(case(
            report,
            &format!("invariants: {}", invariant_keyword(*off)),
            skipped,
        ));
    }
    if report.verdict != Verdict::Passed && suite.failures + suite.errors == 0 {
        let mut status = TestCaseStatus::non_success(kind(report.verdict));
        status
            .set_type(report.verdict.to_string())
            .set_message("the run did not pass");
        suite.add_test_case(case(report, "verdict", status));
    }
    suite
}

fn step_case(report: &Report, step: &StepReport, findings: &[&Finding]) -> TestCase {
    let status = status(report, findings).unwrap_or_else(|| match step.state {
        StepEnd::Ok => TestCaseStatus::success(),
        StepEnd::Failed => status_without_finding(NonSuccessKind::Failure, "step failed", &step.observed),
        StepEnd::Inconclusive => status_without_finding(NonSuccessKind::Error, step_result(step), &step.observed),
        StepEnd::NotReached => {
            let mut skipped = TestCaseStatus::skipped();
            skipped.set_message(step_result(step));
            skipped
        }
    });
    let mut case = case(
        report,
        &format!("step {}: {}", step.index + 1, strip_controls(&step.title)),
        status,
    );
    if let (Some(began), Some(ended)) = (step.began_ms, step.ended_ms) {
        case.set_time(Duration::from_millis(ended.saturating_sub(began).max(0).unsigned_abs()));
    }
    case
}

fn status_without_finding(kind: NonSuccessKind, ty: &str, observed: &str) -> TestCaseStatus {
    let mut status = TestCaseStatus::non_success(kind);
    status.set_type(ty).set_message(strip_controls(observed));
    status
}

fn case(report: &Report, name: &str, status: TestCaseStatus) -> TestCase {
    let mut case = TestCase::new(name, status);
    case.set_classname(report.scenario.as_str());
    case
}

/// Returns the status for these findings; `None` if there are none. The most severe one decides between
/// `<failure>` and `<error>`, and sets its `type` and `message`.
fn status(report: &Report, findings: &[&Finding]) -> Option<TestCaseStatus> {
    let first = findings.iter().min_by_key(|finding| finding.class)?;
    let mut status = TestCaseStatus::non_success(kind(first.class));
    let message = format!(
        "{}: expected: {}; observed: {}",
        finding_label(first),
        strip_controls(&first.expected),
        strip_controls(&first.observed)
    );
    let mut parts: Vec<String> = findings
        .iter()
        .take(MAX_FINDINGS)
        .map(|finding| evidence(report, finding))
        .collect();
    if findings.len() > MAX_FINDINGS {
        parts.push(format!("and {} more", findings.len() - MAX_FINDINGS));
    }
    status
        .set_type(first.code.as_str())
        .set_message(message)
        .set_description(parts.join("\n\n"));
    Some(status)
}

fn evidence(report: &Report, finding: &Finding) -> String {
    format!(
        "{} ({})\nexpected  {}\nobserved  {}\nsince     {}\nfaults    {}",
        finding_label(finding),
        finding.class,
        finding.expected,
        finding.observed,
        from_ready(finding.since_ms),
        fault_names(report, &finding.faults),
    )
}

const fn kind(class: Class) -> NonSuccessKind {
    match class {
        Verdict::SafetyViolated | Verdict::LivenessFailed | Verdict::ExpectationFailed => NonSuccessKind::Failure,
        Verdict::Infrastructure | Verdict::Interrupted | Verdict::Inconclusive | Verdict::Passed => {
            NonSuccessKind::Error
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn renders_every_verdict() {
        let reports = sample::every_verdict();
        let reports: Vec<&Report> = reports.iter().collect();
        insta::assert_snapshot!(xml(&reports).unwrap());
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
}
