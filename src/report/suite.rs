//! The results of several runs: a line for each, the failures in full, one JUnit file and one index page.

mod failures;
mod fold;
mod identity;
mod journal;
#[cfg(test)]
mod journal_tests;
mod merge;
mod migration;
mod shard;
mod totals;

use std::cmp::Reverse;
use std::io::Error;
use std::path::PathBuf;

use itertools::Itertools;
use serde::Serialize;
use serde_json::{Value, json};
use trialnet_model::duration::format_seconds;
use trialnet_model::verdict::{Report, Verdict};
use trialnet_model::{Ms, ScenarioPlan, count};

pub use self::failures::{Failure, read_failures, read_project_failures};
pub use self::identity::{Checksums, RunIdentity, RunParameter, SelectedRun};
pub use self::journal::{Journal, NotRun, OWN_DIR, SuiteEnd};
pub use self::merge::{MergeError, Shards};
pub use self::shard::Shard;
use crate::layout::{JUNIT, SUITE_INDEX};
use crate::outcome::{OutcomeMismatch, check_outcome, effective_verdict};
use crate::run_dir::{short_path, write_atomically};
use crate::summary::{Layout, SCREEN_LINES, details};
use crate::text::{prefixed, wrap};
use crate::time::wall_time;
use crate::ui::annotation::Annotation;
use crate::ui::paint;
use crate::{finding, junit, page};

/// The number of lines that a failure may fill, however long the suite's output is.
const MIN_FAILURE_LINES: usize = 10;
/// The longest text of each part of a finding's message, in characters.
const MESSAGE_WIDTH: usize = 400;

/// One attempt at a run.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The attempt's run directory.
    pub dir: PathBuf,
    /// Its verdict and evidence.
    pub report: Report,
    /// Whether other runs took the CPU time that it needed, so that it was repeated alone.
    pub was_starved: bool,
}

impl Attempt {
    /// Returns the name of the run directory within that of the suite.
    #[must_use]
    pub fn dir_name(&self) -> String {
        self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }
}

/// The result of a run, after any retries.
#[derive(Clone, Debug)]
pub struct RunResult {
    /// The scenario's name, with its file or the number of the repetition if they are needed to tell runs apart.
    pub name: String,
    /// The scenario file.
    pub file: PathBuf,
    /// The plan of the last attempt.
    pub plan: ScenarioPlan,
    /// The earlier attempts, which ended without a result about the chain.
    pub retried: Vec<Attempt>,
    /// The attempt that decides the result.
    pub last: Attempt,
}

/// How a run counts in a suite, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// The run passed at its first attempt that was not starved.
    Passed,
    /// The run had the result that its `outcome` expects at its first attempt that was not starved.
    ExpectedFailure,
    /// The run had its expected result, but only after a retry.
    Flaky,
    /// The run says nothing about the chain: an infrastructure error, missing evidence or an interruption.
    Error,
    /// The chain failed in an unexpected way, or passed although the `outcome` expects a failure.
    Failed,
}

impl Status {
    /// Returns whether a run with this status lets the suite succeed.
    #[must_use]
    pub fn is_success(self) -> bool {
        self <= Self::Flaky
    }

    fn label(self) -> String {
        match self {
            Self::Passed | Self::ExpectedFailure => paint::good(" PASS"),
            Self::Flaky => paint::warn("FLAKY"),
            Self::Error => paint::warn("ERROR"),
            Self::Failed => paint::bad(" FAIL"),
        }
    }

    fn describe_count(self, runs: usize) -> String {
        match self {
            Self::Passed => format!("{runs} passed"),
            Self::ExpectedFailure => format!("{runs} failed as expected"),
            Self::Flaky => format!("{runs} flaky"),
            Self::Error => count(runs, "error"),
            Self::Failed => format!("{runs} failed"),
        }
    }
}

impl RunResult {
    /// Returns how the run counts.
    #[must_use]
    pub fn status(&self) -> Status {
        let report = &self.last.report;
        match effective_verdict(&self.plan, report) {
            Verdict::Passed if self.count_retries() > 0 => Status::Flaky,
            Verdict::Passed if report.verdict == Verdict::Passed => Status::Passed,
            Verdict::Passed => Status::ExpectedFailure,
            verdict if finding::blames_chain(verdict) => Status::Failed,
            _ => Status::Error,
        }
    }

    /// Returns how many of `--retries` the run has used.
    #[must_use]
    pub fn count_retries(&self) -> usize {
        self.retried.iter().filter(|attempt| !attempt.was_starved).count()
    }

    /// Returns how the run differs from its `outcome`; `None` if it does not, or has none.
    fn mismatch(&self) -> Option<OutcomeMismatch> {
        self.plan
            .outcome()
            .and(check_outcome(&self.plan, &self.last.report).err())
    }

    /// Describes the verdict in relation to the `outcome` and the retries: `passed on attempt 2 (infra/start)`.
    pub(crate) fn describe_verdict(&self) -> String {
        let verdict = self.last.report.verdict;
        let text = match (self.plan.outcome(), self.mismatch()) {
            (Some(_), Some(_)) if verdict == Verdict::Passed => "passed unexpectedly".to_owned(),
            (Some(_), None) if verdict != Verdict::Passed => "failed as expected".to_owned(),
            (_, Some(OutcomeMismatch::Incomplete(_, class))) => class.to_string(),
            _ => verdict.to_string(),
        };
        let mut reasons = Vec::new();
        for attempt in &self.retried {
            reasons.extend(attempt.was_starved.then_some("starved"));
            reasons.extend(attempt.report.findings.first().map(|finding| finding.code.as_str()));
        }
        let codes = reasons.into_iter().unique().join(", ");
        match self.retried.len() {
            0 => text,
            retries => format!("{text} on attempt {} ({codes})", retries + 1),
        }
    }

    /// Returns the most severe finding and any difference from the `outcome`, as one line; empty for a plain pass.
    fn message(&self) -> String {
        let first = self.last.report.findings.first();
        let first = first.map(|finding| finding::one_line(finding, MESSAGE_WIDTH));
        let mismatch = self.mismatch().map(|mismatch| mismatch.to_string());
        first.into_iter().chain(mismatch).join("; ")
    }

    /// Returns the line of the scenario file with the step of the most severe finding.
    fn line(&self) -> Option<usize> {
        let first = self.last.report.findings.first()?;
        let mut networks = self.plan.networks().iter();
        let plan = networks.find(|plan| plan.network_name() == first.network.as_deref())?;
        Some(plan.steps.get(first.step?)?.line)
    }

    /// Returns the line that announces the result. `position` is the counter, such as `3/4`.
    #[must_use]
    pub fn format_line(&self, position: &str, width: usize) -> String {
        let code = self.last.report.findings.first().map(|finding| finding.code);
        let note = match self.status() {
            Status::Passed if self.retried.is_empty() => String::new(),
            Status::Passed | Status::Flaky | Status::Error if !self.retried.is_empty() => {
                format!(": {}", self.describe_verdict())
            }
            _ => format!(": {}{}", self.describe_verdict(), prefixed(": ", code)),
        };
        self.format_with_label(&self.status().label(), position, &note, width)
    }

    /// Returns the line that announces a retry of the last attempt. `position` is only measured, to align the line.
    #[must_use]
    pub fn format_retry_line(&self, position: &str, width: usize) -> String {
        let reason = finding::first_label(&self.last.report);
        let note = format!(": attempt {}: {reason}", self.retried.len() + 1);
        self.format_with_label(&paint::warn("RETRY"), &" ".repeat(position.len()), &note, width)
    }

    /// Returns the line that announces that other runs have starved the last attempt, which is repeated alone.
    #[must_use]
    pub fn format_starved_line(&self, position: &str, width: usize) -> String {
        let code = self.last.report.findings.first().map(|finding| finding.code);
        let note = format!(": starved, so it is repeated alone{}", prefixed(": ", code));
        self.format_with_label(&paint::dim("AGAIN"), &" ".repeat(position.len()), &note, width)
    }

    fn format_with_label(&self, label: &str, position: &str, note: &str, width: usize) -> String {
        let start = format!(" {:>6} {position} ", format_seconds(wall_time(&self.last.report)));
        let room = width
            .saturating_sub("FLAKY".len() + start.len())
            .max(self.name.len() + 3);
        let text = wrap(&format!("{}{note}", self.name), room, 1).concat();
        format!("{label}{}{text}", paint::dim(&start))
    }

    /// Returns the annotation of a run that is flaky or has not succeeded.
    #[must_use]
    pub fn to_annotation(&self) -> Option<Annotation> {
        let (status, message) = (self.status(), self.message());
        (status >= Status::Flaky).then(|| Annotation {
            is_error: !status.is_success(),
            file: self.file.to_string_lossy().into_owned(),
            line: self.line().unwrap_or(1),
            title: format!("{}: {}", self.name, self.describe_verdict()),
            message: if message.is_empty() {
                self.describe_verdict()
            } else {
                message
            },
        })
    }

    /// Returns the result as JSON. `report` has the format of `verdict.json`.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let attempt = |Attempt {
                           dir,
                           report,
                           was_starved,
                       }: &Attempt| {
            let code = report.findings.first().map(|finding| finding.code.as_str());
            json!({ "dir": dir.to_string_lossy(), "verdict": report.verdict, "code": code, "starved": was_starved })
        };
        json!({
            "name": self.name,
            "file": self.file.to_string_lossy(),
            "line": self.line(),
            "status": self.status(),
            "result": self.describe_verdict(),
            "message": self.message(),
            "wall_time_ms": wall_time(&self.last.report),
            "dir": self.last.dir.to_string_lossy(),
            "retried": self.retried.iter().map(attempt).collect_vec(),
            "report": self.last.report,
        })
    }
}

/// The runs of one command, as [`Journal::fold`] finds them.
#[derive(Debug, Default)]
pub struct Suite {
    /// The directory that has the run directories, the JUnit file and the index page.
    pub dir: PathBuf,
    /// The part of the selected runs that this command has; `None` for all.
    pub shard: Option<Shard>,
    /// The selected runs of all shards.
    pub selected: Vec<SelectedRun>,
    /// The runs that have ended.
    pub results: Vec<RunResult>,
    /// The runs that were selected, but have no result.
    pub not_run: Vec<NotRun>,
    /// How repeated runs differ from the failures that they repeat.
    pub notes: Vec<String>,
    /// The most severe code of the command and of its runs.
    pub exit_code: u8,
    /// See [`SuiteEnd::wall_time`].
    pub wall_time: Ms,
}

/// A run whose scenario has a `skip`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Skipped<'a> {
    /// See [`RunIdentity::name`].
    pub name: &'a str,
    /// The scenario file.
    pub file: &'a str,
    /// The value of `skip`.
    pub reason: &'a str,
}

impl Suite {
    /// Returns the selected runs of this shard.
    fn own_runs(&self) -> impl Iterator<Item = &SelectedRun> {
        let runs = self.selected.iter();
        runs.filter(|run| self.shard.is_none_or(|shard| shard.number == run.shard))
    }

    /// Returns the skipped runs of this shard.
    #[must_use]
    pub fn skipped(&self) -> Vec<Skipped<'_>> {
        let mut skipped = Vec::new();
        for SelectedRun { identity, skip, .. } in self.own_runs() {
            let RunIdentity { name, file, .. } = identity;
            if let Some(reason) = skip {
                skipped.push(Skipped { name, file, reason });
            }
        }
        skipped
    }

    /// Returns the document that `--json` prints.
    #[must_use]
    pub fn to_json(&self, exit_code: u8) -> Value {
        json!({
            "exit_code": exit_code,
            "runs": self.results.iter().map(RunResult::to_json).collect_vec(),
            "not_run": self.not_run,
            "skipped": self.skipped(),
            "notes": self.notes,
        })
    }

    /// Renders the runs that did not succeed, each with its cause. A repeated scenario is shown once.
    #[must_use]
    pub fn format_failures(&self, layout: Layout) -> Vec<String> {
        let failures = self.results.iter().filter(|result| !result.status().is_success());
        let failures = failures
            .unique_by(|result| (&result.file, result.plan.name()))
            .collect_vec();
        // Besides the failures, the screen has a line for each attempt and each skipped run, and the totals.
        let attempts: usize = self.results.iter().map(|result| 1 + result.retried.len()).sum();
        let share = SCREEN_LINES.saturating_sub(attempts + self.skipped().len() + 4) / failures.len().max(1);
        let lines = layout.lines.map(|_| share.max(MIN_FAILURE_LINES) - 3);
        let layout = Layout { lines, ..layout };
        let section = |result: &&RunResult| {
            let Attempt { dir, report, .. } = &result.last;
            let title = format!(
                "{}: {}{}",
                result.name,
                result.describe_verdict(),
                prefixed("; ", result.mismatch())
            );
            let title = wrap(&title, layout.width, 3).into_iter().map(|line| paint::bold(&line));
            let page = format!("  report     {}", short_path(dir).join(page::FILE).display());
            let details = details(report, &result.plan, &result.file, dir, layout);
            title.chain(details).chain([page]).join("\n")
        };
        failures.iter().map(section).collect()
    }

    /// Writes the JUnit file and the index page to the suite's directory.
    ///
    /// # Errors
    /// On an I/O error.
    pub fn write_reports(&self) -> std::io::Result<()> {
        write_atomically(&self.dir.join(JUNIT), self.junit().map_err(Error::other)?.as_bytes())?;
        write_atomically(&self.dir.join(SUITE_INDEX), self.index().as_bytes())
    }

    fn junit(&self) -> Result<String, quick_junit::SerializeError> {
        let of_result = |result: &RunResult| {
            let mut suites = junit::suites(&result.plan, &result.last.report);
            for suite in &mut suites {
                suite.name = suite.name.replacen(result.plan.name(), &result.name, 1).into();
            }
            if result.status().is_success() && !result.retried.is_empty() {
                let retried = result.retried.iter().map(|attempt| &attempt.report);
                suites[0].add_test_case(junit::flaky_case(
                    result.plan.name(),
                    &result.describe_verdict(),
                    retried,
                ));
            }
            suites
        };
        let not_run = self
            .not_run
            .iter()
            .map(|run| junit::suite_without_report(&run.name, run.error.as_deref()));
        let skipped = self.skipped().into_iter();
        let skipped = skipped.map(|run| junit::skipped_suite(run.name, run.reason));
        let suites = self.results.iter().flat_map(of_result).chain(not_run).chain(skipped);
        junit::xml(suites, self.wall_time)
    }

    fn index(&self) -> String {
        // Run directories are named after scenarios, so a link needs no escaping. The dot keeps any name a path.
        let link = |attempt: &Attempt| format!("./{}/{}", attempt.dir_name(), page::FILE);
        let row = |result: &RunResult| {
            json!({
                "name": result.name,
                "file": result.file.to_string_lossy(),
                "status": result.status(),
                "result": result.describe_verdict(),
                "message": result.message(),
                "time": format_seconds(wall_time(&result.last.report)),
                "link": link(&result.last),
                "retried": result.retried.iter().map(link).collect_vec(),
            })
        };
        let results = self.results.iter();
        let worst_first = results.sorted_by_key(|result| Reverse((result.status(), wall_time(&result.last.report))));
        let context = json!({
            "headline": self.headline().0,
            "shard": self.shard,
            "time": self.rounded_wall_time().to_string(),
            "totals": self.count_statuses(),
            "runs": worst_first.map(row).collect_vec(),
            "not_run": self.not_run,
            "skipped": self.skipped(),
            "notes": self.notes,
        });
        crate::html::render(&self.count_statuses(), include_str!("html/suite.html"), &context, None)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use trialnet_model::Outcome;
    use trialnet_samples::run as sample;

    use super::*;
    use crate::exit;
    use crate::ui::Ui;

    /// Returns the result of a run of the sample plan that has ended with `report`.
    pub(crate) fn result(report: Report) -> RunResult {
        let dir = "out/kill-one".into();
        RunResult {
            name: "kill-one".to_owned(),
            file: "kill-one.toml".into(),
            plan: sample::plan().into(),
            retried: Vec::new(),
            last: Attempt {
                dir,
                report,
                was_starved: false,
            },
        }
    }

    pub(crate) fn with_verdict(verdict: Verdict) -> Report {
        let mut reports = sample::every_verdict().into_iter();
        reports.find(|report| report.verdict == verdict).unwrap()
    }

    /// Returns the result of a run whose `outcome` expects a fork.
    fn expecting_fork(mut report: Report) -> RunResult {
        report.findings.truncate(1);
        let mut result = result(report);
        result.plan.networks_mut()[0].outcome = Some(Outcome {
            verdict: Verdict::SafetyViolated,
            code: Some("safety/fork".to_owned()),
            node: None,
            message_contains: None,
            allowed_codes: None,
        });
        result
    }

    #[test]
    fn only_the_expected_failure_satisfies_an_outcome() {
        for (verdict, expected) in [
            (Verdict::SafetyViolated, Status::ExpectedFailure),
            (Verdict::Passed, Status::Failed),
            (Verdict::LivenessFailed, Status::Failed),
            (Verdict::Infrastructure, Status::Error),
            (Verdict::Inconclusive, Status::Error),
            (Verdict::Interrupted, Status::Error),
        ] {
            let result = expecting_fork(with_verdict(verdict));
            assert_eq!(result.status(), expected, "{verdict}");
            let suites = junit::suites(&result.plan, &result.last.report);
            let is_green = suites.iter().all(|suite| suite.failures + suite.errors == 0);
            assert_eq!(is_green, expected.is_success(), "{verdict}");
        }
    }

    #[test]
    fn an_incomplete_run_does_not_satisfy_an_outcome() {
        for verdict in [Verdict::Interrupted, Verdict::Infrastructure] {
            let mut result = expecting_fork(sample::violated());
            result.last.report.findings.extend(with_verdict(verdict).findings);
            assert_eq!(effective_verdict(&result.plan, &result.last.report), verdict);
            assert_eq!(result.status(), Status::Error);
            assert!(junit::suites(&result.plan, &result.last.report)[0].errors > 0);
        }
    }

    #[test]
    fn a_run_that_could_not_start_is_an_error() {
        let (name, error) = ("a".to_owned(), Some("the disk is full".to_owned()));
        let suite = Suite {
            dir: "out".into(),
            results: vec![result(sample::passed())],
            not_run: vec![NotRun { name, error }],
            ..Suite::default()
        };
        assert!(suite.junit().unwrap().contains(r#"<error message="the disk is full""#));
        assert!(suite.format_totals(80).contains("NOT PASSED"));
    }

    #[test]
    fn a_suite_has_one_screen_one_junit_file_and_one_index_page() {
        let mut flaky = result(sample::passed());
        flaky.retried.push(result(with_verdict(Verdict::Infrastructure)).last);
        flaky.last.dir = "out/kill-one-2".into();
        let suite = Suite {
            dir: "out".into(),
            results: vec![
                result(sample::passed()),
                expecting_fork(sample::violated()),
                flaky,
                result(with_verdict(Verdict::LivenessFailed)),
            ],
            exit_code: exit::SCENARIO_FAILED,
            wall_time: Ms::secs(75),
            ..Suite::default()
        };
        let lines = suite.results.iter().zip(1..);
        let lines = lines.map(|(result, number)| result.format_line(&format!("{number}/4"), 80));
        let mut parts = lines
            .chain(suite.format_failures(Layout::brief(&trialnet_testutil::capture(Ui::with_streams).0)))
            .chain([suite.format_totals(80)]);
        insta::assert_snapshot!(anstream::adapter::strip_str(&parts.join("\n")).to_string());

        let xml = suite.junit().unwrap();
        assert_eq!(
            (xml.matches("<testsuite ").count(), xml.matches("<failure ").count()),
            (4, 1)
        );
        assert!(xml.contains("<flakyError ") && xml.contains("passed on attempt 2 (infra/binary-not-found)"));
        let index = suite.index().replace("&#x2f;", "/");
        assert!(index.contains(r#"href="./kill-one-2/report.html""#), "{index}");
    }
}
