//! Compares a suite of four scenarios with the same four tests on CometBFT's end-to-end runner, which is the package
//! `test/e2e/runner` of `github.com/cometbft/cometbft` v0.38.17.
//!
//! Each test starts four validators with a `timeout_commit` of one second, waits until all have five new blocks,
//! perturbs one, waits for its recovery, and waits for five more blocks. Both sides run with their default settings,
//! and both times include the setup and the removal of the networks:
//!
//! - **trialnet:** one `trialnet run` of `suite/scenarios`, including settling, the closing audit and the reports.
//!   Recovery ends when the node has caught up.
//! - **The runner:** one call for each file of `suite/manifests`, in sequence as in its `run-multiple.sh`. Recovery
//!   ends 3 s after the node responds. The runner then waits for the five blocks, and settles for another five.
//!
//! The runner's `go test` stage, which compiles and runs its checks, is left out. Its load ends after the first
//! transaction, because the scenarios have none. No build of a program or an image is timed. The nodes differ: the
//! runner's have its test application and CometBFT's default gossip delays, with which a block takes about 1.3 s.
//! Trialnet shortens those delays.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use std::{env, io};

use serde_json::Value;

use super::kubernetes::{self, ApiProxy, KUBERNETES};
use super::results::{Results, Target};
use super::{LOCAL, MAX_LONG_ROUNDS, median, require_pass, run_to_end, spawn_trialnet, time_suite, trialnet};
use crate::command::read_output;

const SCENARIOS: &str = "ci/src/bench/suite/scenarios";
const MANIFESTS: &str = "ci/src/bench/suite/manifests";
/// The start of each scenario's name.
const NAME_PREFIX: &str = "bench-suite";
/// The scenario that also runs alone. It is the shortest.
const SINGLE_SCENARIO: &str = include_str!("suite/scenarios/restart.toml");

/// The name of the runner on `PATH`.
const RUNNER: &str = "cometbft-e2e-runner";
/// The runner starts its nodes from the first image, and deletes their files with the second.
const RUNNER_IMAGES: [&str; 2] = ["cometbft/e2e-node:local-version", "cometbft/e2e-node:latest"];

/// Measures the suite, and the time that one scenario spends outside its steps. The rows on kind are skipped without
/// `TRIALNET_TEST_CONTEXT`.
pub(super) fn bench_against_e2e_runner(repeats: usize, results: &mut Results) -> Result<(), String> {
    require_runner()?;
    let mut backends = vec![Backend::local()];
    if let Some(api) = kubernetes::connect()? {
        crate::agent::build_native()?;
        let kind = Backend::kind(api);
        // This run builds and loads the images.
        kind.time_outside_steps()?;
        backends.push(kind);
    }

    let mut runner_ms = Vec::new();
    for round in 1..=repeats.min(MAX_LONG_ROUNDS) {
        let elapsed = time_runner()?;
        println!("round {round}, e2e runner: {elapsed} ms");
        runner_ms.push(elapsed);
        for backend in &mut backends {
            backend.measure_round(round)?;
        }
    }

    let baseline = median(runner_ms.into_iter()) as f64 / 1000.0;
    for backend in backends {
        results.add(
            &format!("{}, suite of 4 CometBFT scenarios (s)", backend.label),
            median(backend.suite_ms.into_iter()) as f64 / 1000.0,
            Some(baseline),
            backend.suite_target,
        );
        results.add(
            &format!("{}, one of them: outside its steps (ms)", backend.label),
            median(backend.outside_steps_ms.into_iter()) as f64,
            None,
            backend.outside_steps_target,
        );
    }
    Ok(())
}

/// One of trialnet's backends, with its targets and the measurements of each round.
struct Backend {
    label: &'static str,
    /// The value of `--backend`.
    name: &'static str,
    cluster: Option<ApiProxy>,
    suite_target: Target,
    outside_steps_target: Target,
    suite_ms: Vec<u64>,
    outside_steps_ms: Vec<u64>,
}

impl Backend {
    fn local() -> Self {
        Self {
            label: "local",
            name: LOCAL,
            cluster: None,
            suite_target: Target::RatioAtMost(0.25),
            outside_steps_target: Target::AtMost(2500.0),
            suite_ms: Vec::new(),
            outside_steps_ms: Vec::new(),
        }
    }

    fn kind(api: ApiProxy) -> Self {
        Self {
            label: "kind",
            name: KUBERNETES,
            cluster: Some(api),
            suite_target: Target::RatioAtMost(0.4),
            outside_steps_target: Target::AtMost(6000.0),
            suite_ms: Vec::new(),
            outside_steps_ms: Vec::new(),
        }
    }

    fn measure_round(&mut self, round: usize) -> Result<(), String> {
        let suite = time_suite(trialnet().get_program().as_ref(), SCENARIOS, self.name)?;
        self.wait_until_idle()?;
        let outside_steps = self.time_outside_steps()?;
        println!(
            "round {round}, {}: {suite} ms; one scenario outside its steps: {outside_steps} ms",
            self.label
        );
        self.suite_ms.push(suite);
        self.outside_steps_ms.push(outside_steps);
        Ok(())
    }

    /// Runs one scenario. Returns the milliseconds of the command before its first step and after its last.
    fn time_outside_steps(&self) -> Result<u64, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let started_at = Instant::now();
        let (child, records) = spawn_trialnet(SINGLE_SCENARIO, dir.path(), self.name)?;
        require_pass(child, &records)?;
        let elapsed = started_at.elapsed().as_millis() as u64;
        self.wait_until_idle()?;

        let records = fs_err::read_to_string(records).map_err(|error| error.to_string())?;
        let in_steps = compute_step_span(&records).ok_or("the run recorded no steps")?;
        Ok(elapsed - in_steps)
    }

    /// Waits for the deletion of namespaces, which outlasts the command and would slow the next measurement down.
    fn wait_until_idle(&self) -> Result<(), String> {
        match &self.cluster {
            Some(api) => api.wait_until_idle(NAME_PREFIX),
            None => Ok(()),
        }
    }
}

/// Returns the milliseconds from the begin of the first step to the end of the last, given the text of `records.jsonl`.
fn compute_step_span(records: &str) -> Option<u64> {
    let lines: Vec<Value> = records
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let first = lines.iter().find(|line| line["record"]["step"]["state"] == "began")?;
    let last = lines.iter().rfind(|line| line["record"]["step"]["state"] == "ended")?;
    Some(last["at"].as_u64()? - first["at"].as_u64()?)
}

/// Checks that the runner, Docker Compose and the runner's images are present.
fn require_runner() -> Result<(), String> {
    let explain = |error| format!("{error}\nthe baseline is CometBFT's e2e runner; see Benchmarks in CONTRIBUTING.md");
    read_output(Command::new(RUNNER).arg("--help")).map_err(explain)?;
    read_output(Command::new("docker").args(["compose", "version"])).map_err(explain)?;
    read_output(Command::new("docker").args(["image", "inspect"]).args(RUNNER_IMAGES)).map_err(explain)?;
    Ok(())
}

/// Runs each manifest, and returns the total in milliseconds.
fn time_runner() -> Result<u64, String> {
    let to_message = |error: io::Error| error.to_string();
    let dir = tempfile::tempdir().map_err(to_message)?;
    let path = disable_go_test(dir.path()).map_err(to_message)?;
    let mut total = 0;
    for entry in fs_err::read_dir(MANIFESTS).map_err(to_message)? {
        let entry = entry.map_err(to_message)?;
        // The runner writes the files of a network beside its manifest.
        let manifest = dir.path().join(entry.file_name());
        fs_err::copy(entry.path(), &manifest).map_err(to_message)?;

        let mut runner = Command::new(RUNNER);
        runner.env("PATH", &path).arg("--file").arg(manifest);
        match run_to_end(&mut runner, &[0]) {
            Ok(elapsed) => total += elapsed,
            Err(error) => {
                // The runner leaves the containers of a failed test running.
                read_output(runner.arg("cleanup")).map_err(|cleanup| format!("{error}\n{cleanup}"))?;
                return Err(error);
            }
        }
    }
    Ok(total)
}

/// Writes a `go` that does nothing to `dir`, because the runner has no flag that skips `go test`. Returns a value for
/// `PATH` that starts with `dir`.
fn disable_go_test(dir: &Path) -> io::Result<OsString> {
    let go = dir.join("go");
    fs_err::write(&go, "#!/bin/sh\n")?;
    fs_err::set_permissions(&go, Permissions::from_mode(0o755))?;
    let mut path = OsString::from(dir);
    path.push(":");
    path.push(env::var_os("PATH").unwrap_or_default());
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_span_excludes_the_start_and_settling() {
        let records = r#"
            {"at":30,"record":{"phase":"preparing"}}
            {"at":1500,"record":{"step":{"step":0,"state":"began"}}}
            {"at":6500,"record":{"step":{"step":0,"state":"ended"}}}
            {"at":6600,"record":{"step":{"step":1,"state":"began"}}}
            {"at":9000,"record":{"step":{"step":1,"state":"ended"}}}
            {"at":9900,"record":"end"}
        "#;
        assert_eq!(compute_step_span(records), Some(7500));
        assert_eq!(compute_step_span(r#"{"at":9900,"record":"end"}"#), None);
    }
}
