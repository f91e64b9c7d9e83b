//! Compares the binary under test with an earlier release, whose path is in `TRIALNET_BENCH_BASELINE`. The two take
//! turns on the same input, each with its own default settings.

use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use serde_json::Value;

use super::results::{Results, Target};
use super::{LOCAL, MAX_LONG_ROUNDS, median, run_to_end, time_suite, trialnet};
use crate::command::read_output;

const BASELINE: &str = "TRIALNET_BENCH_BASELINE";

/// Scenarios of several chains and lengths, all of which pass.
const MIXED_SUITE: &str = "ci/bench-suite";

const EXPLORE_BASE: &str = "scenarios/explore/wasmd.toml";
const EXPLORE_ARGS: [&str; 3] = ["--seed=1", "--candidates=8", "--shrink-runs=0"];
/// The exit codes of an exploration that has run to its end: it has passed, found a failure, or judged few candidates.
const EXPLORE_EXIT_CODES: [i32; 3] = [0, 100, 102];
const HOUR_MS: u64 = 3_600_000;

/// Measures the wall time of one `trialnet run` of the mixed suite. A run that does not pass is an error.
pub(super) fn bench_suite(repeats: usize, results: &mut Results) -> Result<(), String> {
    let [ours, baseline] = compare(repeats, "ms", |binary| time_suite(binary, MIXED_SUITE, LOCAL))?;
    results.add(
        "local, suite of 30 mixed scenarios (s)",
        ours / 1000.0,
        Some(baseline / 1000.0),
        Target::RatioAtMost(1.0 / 3.0),
    );
    Ok(())
}

/// Measures how many candidates `trialnet explore` judges per hour of the whole command.
pub(super) fn bench_explore(repeats: usize, results: &mut Results) -> Result<(), String> {
    let [ours, baseline] = compare(repeats, "judged candidates per hour", measure_explore_rate)?;
    results.add(
        "explore on wasmd (judged candidates per hour)",
        ours,
        Some(baseline),
        Target::RatioAtLeast(2.0),
    );
    Ok(())
}

/// Calls `measure` with each binary in alternating rounds. Returns the medians of the binary under test and of the
/// baseline.
fn compare(repeats: usize, unit: &str, measure: fn(&Path) -> Result<u64, String>) -> Result<[f64; 2], String> {
    let binaries = [trialnet().get_program().into(), find_baseline()?];
    let mut values = [Vec::new(), Vec::new()];
    for round in 1..=repeats.min(MAX_LONG_ROUNDS) {
        for (binary, values) in binaries.iter().zip(&mut values) {
            let value = measure(binary)?;
            println!("round {round}, {}: {value} {unit}", binary.display());
            values.push(value);
        }
    }
    Ok(values.map(|values| median(values.into_iter()) as f64))
}

fn find_baseline() -> Result<PathBuf, String> {
    let Some(path) = std::env::var_os(BASELINE) else {
        return Err(format!("set {BASELINE} to the path of an earlier release's `trialnet`"));
    };
    let path = absolute(path).map_err(|error| format!("{BASELINE}: {error}"))?;
    read_output(Command::new(&path).arg("--version")).map_err(|error| format!("{BASELINE}: {error}"))?;
    Ok(path)
}

/// Runs one exploration, and returns its judged candidates per hour.
fn measure_explore_rate(binary: &Path) -> Result<u64, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let mut explore = Command::new(binary);
    explore.args(["explore", EXPLORE_BASE]).args(EXPLORE_ARGS);
    let elapsed = run_to_end(explore.arg("--dir").arg(dir.path()), &EXPLORE_EXIT_CODES)?;

    let entries = fs_err::read_to_string(dir.path().join("results.jsonl")).map_err(|error| error.to_string())?;
    let judged = entries.lines().filter(|line| is_judged_candidate(line)).count() as u64;
    if judged == 0 {
        return Err(format!("{} has judged no candidate", binary.display()));
    }
    println!("{judged} candidates were judged in {elapsed} ms");
    Ok(judged * HOUR_MS / elapsed)
}

/// Returns whether a line of `results.jsonl` is a candidate with a verdict on the chain. A run of the base itself has
/// no features, and does not count.
fn is_judged_candidate(line: &str) -> bool {
    let entry: Value = serde_json::from_str(line).unwrap_or_default();
    let candidate = &entry["candidate"];
    let has_features = candidate["features"].get(0).is_some();
    has_features && (candidate["failure"].is_null() || candidate["failure"]["blames_chain"] == true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_candidates_with_a_verdict_on_the_chain_count() {
        for (line, is_judged) in [
            (r#"{"candidate":{"features":["kill"],"failure":null}}"#, true),
            (
                r#"{"candidate":{"features":["kill"],"failure":{"blames_chain":true}}}"#,
                true,
            ),
            (
                r#"{"candidate":{"features":["kill"],"failure":{"blames_chain":false}}}"#,
                false,
            ),
            (r#"{"candidate":{"features":[],"failure":null}}"#, false),
            (r#"{"format":3}"#, false),
        ] {
            assert_eq!(is_judged_candidate(line), is_judged, "{line}");
        }
    }
}
