//! Runs a profile of `.config/nextest.toml` and reads each result as soon as its test has finished.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde::Deserialize;

use crate::command::{self, cargo};

const CONFIG: &str = ".config/nextest.toml";

/// The start of the line that `assert_verdict` in `tests/it/support.rs` prints for a wrong verdict.
const UNEXPECTED_VERDICT: &str = "unexpected verdict: ";

/// The text before and after the binary's name in the panic message of `require_binary` in `tests/it/support.rs`.
const MISSING_BINARY: (&str, &str) = ("this test needs `", "` on PATH; see CONTRIBUTING.md");

/// The verdicts that say nothing about the chain or about trialnet's judgement, because the host can cause them.
const RETRYABLE_VERDICTS: [&str; 2] = ["infrastructure", "inconclusive"];

/// Nextest's exit code if the tests have run and some have failed.
const TEST_RUN_FAILED: i32 = 100;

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
    pub(crate) seconds: f64,
    /// The test's output if it failed; `None` if it passed.
    pub(crate) failure: Option<String>,
}

impl TestResult {
    /// Returns whether the test failed because a binary that it requires is not on `PATH`.
    pub(crate) fn lacks_binary(&self) -> bool {
        let (prefix, suffix) = MISSING_BINARY;
        let mut lines = self.failure.iter().flat_map(|output| output.lines());
        lines.any(|line| line.starts_with(prefix) && line.ends_with(suffix))
    }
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
        let mut results = Vec::new();
        self.run_with(|result| {
            results.push(result);
            Ok(())
        })?;
        Ok(results)
    }

    /// Like [`Self::run`], but passes each result to `record` at once. An error of `record` cancels the run.
    pub(crate) fn run_with(&self, mut record: impl FnMut(TestResult) -> Result<(), String>) -> Result<(), String> {
        command::require_subcommand("nextest")?;
        // Tests that call the library register their networks here instead of in the user's state directory.
        let state = tempfile::tempdir().map_err(|error| format!("create a state directory: {error}"))?;
        let mut nextest = self
            .command(&[
                "run",
                "--message-format=libtest-json-plus",
                "--message-format-version=0.1",
            ])
            .env("NEXTEST_EXPERIMENTAL_LIBTEST_JSON", "1")
            .env("TRIALNET_STATE_DIR", state.path())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("start nextest: {error}"))?;
        let events = BufReader::new(nextest.stdout.take().expect("the output is piped"));
        let mut has_failure = false;
        // An error closes the pipe, after which nextest starts no further test.
        let recorded = events
            .lines()
            .map_while(Result::ok)
            .filter_map(|line| parse_result(&line))
            .inspect(|result| has_failure |= result.failure.is_some())
            .try_for_each(&mut record);
        let status = nextest.wait().map_err(|error| format!("wait for nextest: {error}"))?;
        recorded?;
        match status.code() {
            Some(0) => Ok(()),
            Some(TEST_RUN_FAILED) if has_failure => Ok(()),
            _ => Err(format!("nextest failed ({status})")),
        }
    }

    /// Builds the tests, and returns the names of those that would run.
    pub(crate) fn list(&self) -> Result<Vec<String>, String> {
        command::require_subcommand("nextest")?;
        let mut command = self.command(&["list", "--message-format=oneline"]);
        let lines = command::read_output(command.stderr(Stdio::inherit()))?;
        // Each line starts with the ID of the test's binary.
        Ok(lines
            .lines()
            .filter_map(|line| Some(line.split_once(' ')?.1.to_owned()))
            .collect())
    }

    /// Builds the tests and lets nextest validate the arguments, without starting a test binary.
    pub(crate) fn validate(&self) -> Result<(), String> {
        command::require_subcommand("nextest")?;
        let mut command = self.command(&["list", "--list-type=binaries-only"]);
        command::run(command.stdout(Stdio::null()))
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

    fn command(&self, subcommand: &[&str]) -> Command {
        let mut command = cargo(&["nextest"]);
        command
            .args(subcommand)
            .args(["--workspace", "--profile", self.profile]);
        command.args(&self.arguments).envs(self.env.iter().cloned());
        command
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

/// Parses a line in the format of <https://nexte.st/docs/machine-readable/libtest-json/>. Returns `None` for any event
/// but the end of a test.
fn parse_result(line: &str) -> Option<TestResult> {
    #[derive(Deserialize)]
    struct FinishedTest {
        event: String,
        /// `BINARY$TEST`.
        name: String,
        exec_time: f64,
        #[serde(default, alias = "reason")]
        stdout: String,
    }

    let test: FinishedTest = serde_json::from_str(line).ok()?;
    Some(TestResult {
        name: test.name.split_once('$')?.1.to_owned(),
        seconds: test.exec_time,
        failure: (test.event != "ok").then_some(test.stdout),
    })
}

/// Returns the verdict that allows a retry, if the output reports one and no other unexpected verdict.
fn retryable_verdict(output: &str) -> Option<&'static str> {
    let verdicts = output.lines().filter_map(|line| line.strip_prefix(UNEXPECTED_VERDICT));
    let retryable = verdicts.map(|text| RETRYABLE_VERDICTS.into_iter().find(|verdict| text.starts_with(verdict)));
    retryable.collect::<Option<Vec<_>>>()?.pop()
}

/// Returns the arguments of the `test(=NAME)` predicates in `filter`.
pub(crate) fn list_exact_names(filter: &str) -> impl Iterator<Item = &str> {
    filter.split("test(=").skip(1).filter_map(|rest| rest.split(')').next())
}

/// Returns the names that `filter` lists and that have no result.
fn unmatched_names<'a>(filter: &'a str, results: &[TestResult]) -> Vec<&'a str> {
    list_exact_names(filter)
        .filter(|name| !results.iter().any(|test| test.name == *name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENTS: &str = r#"
{"type":"test","event":"started","name":"trialnet::it$local::passes"}
{"type":"test","event":"ok","name":"trialnet::it$local::passes","exec_time":0.5}
{"type":"test","event":"ignored","name":"trialnet::it$local::renamed"}
{"type":"test","event":"failed","name":"it$local::fails","exec_time":1,"stdout":"\nunexpected verdict: inconclusive"}
{"type":"test","event":"failed","name":"trialnet::it$local::hangs","exec_time":600,"reason":"time limit exceeded"}
{"type":"suite","event":"failed","passed":1,"failed":2,"exec_time":601.5}"#;

    fn sample_results() -> Vec<TestResult> {
        EVENTS.lines().filter_map(parse_result).collect()
    }

    #[test]
    fn failed_tests_are_read_with_their_output() {
        let results = sample_results();
        assert_eq!(
            require_success(&results).unwrap_err(),
            "2 of 3 tests failed: local::fails, local::hangs"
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
    fn a_missing_binary_is_distinguished_from_other_failures() {
        let (prefix, suffix) = MISSING_BINARY;
        let message = format!("{prefix}{{name}}{suffix}");
        assert!(include_str!("../../tests/it/support.rs").contains(&message));
        let mut results = sample_results();
        assert!(!results.iter().any(TestResult::lacks_binary));
        results[1].failure = Some(format!("thread 'fails' panicked:\n{message}\nstack backtrace:"));
        assert!(results[1].lacks_binary());
    }

    #[test]
    fn a_listed_test_that_did_not_run_is_reported() {
        let results = sample_results();
        let filter = "test(=local::passes)\n| test(=local::renamed) | test(=local::fails)";
        assert_eq!(unmatched_names(filter, &results), ["local::renamed"]);
    }
}
