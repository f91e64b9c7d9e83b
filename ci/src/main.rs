//! Development tasks, run as `cargo xtask TASK`: the test tiers, the static agents, recordings and benchmarks.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a task reports to the terminal"
)]

mod agent;
mod bench;
mod command;
mod full;
mod mutants;
mod nextest;
mod tiers;

use std::path::Path;
use std::process::ExitCode;

use command::{cargo, run};

const USAGE: &str = "\
Usage: cargo xtask TASK

Test tiers (see CONTRIBUTING.md). FILTER is a part of a test's name.
  static                 formatting, lints, documentation, licences, and a type check for macOS and arm64
  unit [FILTER…]         the tests that need only Rust
  process [FILTER…]      the gate's tests on real processes
  cluster [FILTER…]      the gate's tests on the kind cluster that TRIALNET_TEST_CONTEXT names
  full [--since=REVISION] [--retry] [--write] [PART…]
                         everything else; resumes where it stopped

Other tasks:
  agent [DIR…]           build the static trialnet-agent for x86-64 and arm64, and copy it beside trialnet
  record [FILTER…]       run the real-chain scenarios and replace their recordings
  byzantine              print the finding for each misbehavior of a devnode
  mutants [--resume] [FILTER…]
                         test the mutants of the judge whose names contain FILTER
  bench [--quick] [--write] [NAME…]
                         measure performance, and compare it with the targets
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    // Every task uses paths relative to the workspace root.
    if let Err(error) = std::env::set_current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("..")) {
        eprintln!("xtask: could not enter the workspace root: {error}");
        return ExitCode::FAILURE;
    }
    let result = match arguments.as_slice() {
        ["static"] => tiers::run_static(),
        ["unit", filters @ ..] => tiers::run_unit(filters),
        ["process", filters @ ..] => tiers::run_process(filters),
        ["cluster", filters @ ..] => tiers::run_cluster(filters),
        ["full", rest @ ..] => full::run(rest),
        ["agent", dirs @ ..] => agent::build(dirs),
        ["record", filters @ ..] => record(filters),
        ["mutants", rest @ ..] => mutants::run(rest).map(|totals| println!("{totals}")),
        ["byzantine"] => print_byzantine(),
        ["bench", rest @ ..] => bench::run(rest),
        _ => {
            eprintln!("{USAGE}\n{}\n\n{}", full::list_parts(), bench::list());
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Replaces the recordings and snapshots of `tests/replay.rs`.
fn record(filters: &[&str]) -> Result<(), String> {
    let tests = nextest::Nextest::new("record")
        .args(&["--test=replay"])
        .args(filters)
        .env("TRIALNET_TEST_RECORD", "1")
        .env("INSTA_UPDATE", "always");
    nextest::require_success(&tests.run()?)
}

fn print_byzantine() -> Result<(), String> {
    run(cargo(&["test", "--workspace", "--test=it", "--"]).args(["byzantine::", "--nocapture", "--include-ignored"]))
}
