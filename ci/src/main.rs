//! Development tasks, run as `cargo xtask TASK`: the test tiers, the static agents, recordings and benchmarks.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a task reports to the terminal"
)]

mod agent;
mod bench;
mod command;
mod tiers;
#[cfg(test)]
mod workflow_tests;

use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "\
Usage: cargo xtask TASK

Test tiers (see CONTRIBUTING.md). Each ARGUMENT goes to `cargo nextest run`, such as a part of a test's name.
  static                    formatting, lints and licences
  unit [ARGUMENT…]          the tests that need only Rust
  process [ARGUMENT…]       the gate's tests on real processes
  cluster [ARGUMENT…]       the gate's tests on the kind cluster that TRIALNET_TEST_CONTEXT names
  full PROFILE [ARGUMENT…]  one profile of the full suite; .config/nextest.toml describes them
  portability               the documentation, and a type check for macOS and for arm64 with musl

Other tasks:
  agent [DIR…]              build the static trialnet-agent for x86-64 and arm64, and copy it beside trialnet
  record [ARGUMENT…]        run the real-chain scenarios and replace their recordings
  bench [--quick] [NAME…]   measure performance, and compare it with the targets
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
        ["portability"] => tiers::run_portability(),
        ["unit", rest @ ..] => tiers::run_unit(rest),
        [tier @ ("process" | "cluster"), rest @ ..] => tiers::run_ignored(tier, rest),
        ["full", profile, rest @ ..] => tiers::run_full(profile, rest),
        ["agent", dirs @ ..] => agent::build(dirs),
        ["record", rest @ ..] => tiers::record(rest),
        ["bench", rest @ ..] => bench::run(rest),
        _ => {
            eprintln!("{USAGE}\n{}", bench::list());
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
