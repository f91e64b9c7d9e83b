//! Runs a profile of `.config/nextest.toml` and reads the results from its JUnit report.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::command::{self, cargo};

const CONFIG: &str = ".config/nextest.toml";

/// The start of the line that `assert_verdict` in `tests/it/support.rs` prints for a wrong verdict.
const UNEXPECTED_VERDICT: &str = "unexpected verdict: ";

/// The verdicts that say nothing about the chain or about trialnet's judgement, because the host can cause them.
const RETRYABLE_VERDICTS: [&str; 2] = ["infrastructure", "inconclusive"];

/// One invocation of `cargo nextest run`.
#[derive(Clone)]
pub(crate) struct Nextest {
    profile: &'static str,
    arguments: Vec<String>,
    env: Vec<(&'static str, String)>,
}

/// The result of one test.
pub(crate) struct TestResult {
    pub(crate) name: String,
    /// The test's output if it failed; `None` if it passed.
    pub(crate) failure: Option<String>,
}

impl Nextest {
    pub(crate) fn new(profile: &'static str) -> Self {
        Self {
            profile,
            arguments: Vec::new(),
            env: Vec::new(),
        }
    }

    pub(crate) fn args(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    pub(crate) fn env(mut self, name: &'static str, value: &str) -> Self {
        self.env.push((name, value.to_owned()));
        self
    }

    /// Runs the tests and returns the result of each. A failed test is not an error.
    ///
    /// # Errors
    /// If nextest fails for any other reason, such as a compile error or a filter that selects no test.
    pub(crate) fn run(&self) -> Result<Vec<TestResult>, String> {
        command::require_subcommand("nextest")?;
        let report = self.report_path();
        if report.exists() {
            std::fs::remove_file(&report).map_err(|error| format!("remove {}: {error}", report.display()))?;
        }
        // Tests that call the library register their networks here instead of in the user's state directory.
        let state = tempfile::tempdir().map_err(|error| format!("create a state directory: {error}"))?;
        let status = command::run(self.command("run").env("TRIALNET_STATE_DIR", state.path()));
        let results = std::fs::read_to_string(&report)
            .map_err(|error| format!("read {}: {error}", report.display()))
            .and_then(|xml| parse_junit(&xml));
        match (status, results) {
            (Err(_), Ok(results)) if results.iter().any(|test| test.failure.is_some()) => Ok(results),
            (status, results) => status.and(results),
        }
    }

    /// Builds the tests, and returns the names of those that would run.
    pub(crate) fn list(&self) -> Result<Vec<String>, String> {
        command::require_subcommand("nextest")?;
        let mut command = self.command("list");
        let lines = command::read_output(command.arg("--message-format=oneline").stderr(Stdio::inherit()))?;
        // Each line starts with the ID of the test's binary.
        Ok(lines
            .lines()
            .filter_map(|line| Some(line.split_once(' ')?.1.to_owned()))
            .collect())
    }

    /// Runs each failed test whose verdict was *infrastructure* or *inconclusive* once more, and replaces its result.
    pub(crate) fn retry(&self, results: &mut [TestResult]) -> Result<(), String> {
        for test in results {
            let Some(verdict) = test.failure.as_deref().and_then(retryable_verdict) else {
                continue;
            };
            println!("RETRY {}: the verdict was {verdict}", test.name);
            let filter = format!("--filterset=test(={})", test.name);
            let retried = self.clone().args(&[&filter]).run()?;
            test.failure = retried.into_iter().find_map(|retried| retried.failure);
            let result = if test.failure.is_some() { "failed" } else { "passed" };
            println!("RETRY {}: {result} on the second attempt", test.name);
        }
        Ok(())
    }

    /// Checks that every test that the profile's `default-filter` names has run. Otherwise, renaming a test would
    /// silently remove it from the gate.
    pub(crate) fn check_listed_tests_ran(&self, results: &[TestResult]) -> Result<(), String> {
        let config = std::fs::read_to_string(CONFIG).map_err(|error| format!("read {CONFIG}: {error}"))?;
        let config: toml::Value = toml::from_str(&config).map_err(|error| format!("parse {CONFIG}: {error}"))?;
        let filter = config["profile"][self.profile]["default-filter"].as_str();
        match unmatched_names(filter.unwrap_or_default(), results).as_slice() {
            [] => Ok(()),
            names => Err(format!(
                "profile `{}` in {CONFIG} lists tests that did not run: {}",
                self.profile,
                names.join(", ")
            )),
        }
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut command = cargo(&["nextest", subcommand, "--workspace", "--profile", self.profile]);
        command.args(&self.arguments).envs(self.env.iter().cloned());
        command
    }

    /// Nextest writes below `target` in the workspace even if `CARGO_TARGET_DIR` is set.
    fn report_path(&self) -> PathBuf {
        ["target", "nextest", self.profile, "junit.xml"].iter().collect()
    }
}

/// Turns failed tests into an error that names them.
pub(crate) fn require_success(results: &[TestResult]) -> Result<(), String> {
    let failed = results.iter().filter(|test| test.failure.is_some());
    let names: Vec<&str> = failed.map(|test| test.name.as_str()).collect();
    match names.len() {
        0 => Ok(()),
        count => Err(format!(
            "{count} of {} tests failed: {}",
            results.len(),
            names.join(", ")
        )),
    }
}

/// Reads the format described at <https://nexte.st/docs/machine-readable/junit/>.
fn parse_junit(xml: &str) -> Result<Vec<TestResult>, String> {
    let document = roxmltree::Document::parse(xml).map_err(|error| format!("parse the JUnit report: {error}"))?;
    let cases = document.descendants().filter(|node| node.has_tag_name("testcase"));
    let result = |case: roxmltree::Node<'_, '_>| {
        let failed = (case.children()).any(|child| child.has_tag_name("failure") || child.has_tag_name("error"));
        let output: Vec<&str> = case.children().filter_map(|child| child.text()).collect();
        TestResult {
            name: case.attribute("name").unwrap_or_default().to_owned(),
            failure: failed.then(|| output.join("\n")),
        }
    };
    Ok(cases.map(result).collect())
}

/// Returns the verdict that allows a retry, if the output reports one and no other unexpected verdict.
fn retryable_verdict(output: &str) -> Option<&'static str> {
    let verdicts = output.lines().filter_map(|line| line.strip_prefix(UNEXPECTED_VERDICT));
    let retryable = verdicts.map(|text| RETRYABLE_VERDICTS.into_iter().find(|verdict| text.starts_with(verdict)));
    retryable.collect::<Option<Vec<_>>>()?.pop()
}

/// Returns the arguments of the `test(=NAME)` predicates in `filter` that have no result.
fn unmatched_names<'a>(filter: &'a str, results: &[TestResult]) -> Vec<&'a str> {
    let names = filter.split("test(=").skip(1).filter_map(|rest| rest.split(')').next());
    names
        .filter(|name| !results.iter().any(|test| test.name == *name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = r#"<testsuites><testsuite name="it">
        <testcase name="local::passes"/>
        <testcase name="local::fails"><failure type="test failure">panicked at local.rs:1:
unexpected verdict: inconclusive (expected passed)</failure><system-out>running 1 test</system-out></testcase>
        <testcase name="local::aborts"><error type="execution failure"/></testcase>
    </testsuite></testsuites>"#;

    #[test]
    fn failed_tests_are_read_with_their_output() {
        let results = parse_junit(REPORT).unwrap();
        assert_eq!(
            require_success(&results).unwrap_err(),
            "2 of 3 tests failed: local::fails, local::aborts"
        );
        assert_eq!(require_success(&results[..1]), Ok(()));
        let output = results[1].failure.as_deref().unwrap();
        assert_eq!(retryable_verdict(output), Some("inconclusive"));
    }

    #[test]
    fn only_infrastructure_and_inconclusive_verdicts_are_retried() {
        let infrastructure = "unexpected verdict: infrastructure (expected safety violated)";
        assert_eq!(retryable_verdict(infrastructure), Some("infrastructure"));
        for output in [
            "unexpected verdict: passed (expected infrastructure)",
            "unexpected verdict: liveness failed (expected passed)",
            "INFRASTRUCTURE  quickstart\nassertion failed: left.is_empty()",
            &format!("unexpected verdict: safety violated (expected passed)\n{infrastructure}"),
        ] {
            assert_eq!(retryable_verdict(output), None, "{output}");
        }
    }

    #[test]
    fn a_listed_test_that_did_not_run_is_reported() {
        let results = parse_junit(REPORT).unwrap();
        let filter = "test(=local::passes)\n| test(=local::renamed) | test(=local::fails)";
        assert_eq!(unmatched_names(filter, &results), ["local::renamed"]);
    }
}
