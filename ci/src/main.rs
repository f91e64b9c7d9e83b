//! The project's own chores, run as `cargo xtask CHORE`: checks, real chains, benches and long trials.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a chore talks to whoever runs it"
)]

mod bench;
mod chores;
mod long;
mod mutants;

use std::process::ExitCode;

/// What can be asked for, with what it does.
const CHORES: &[(&str, &str)] = &[
    ("check", "format, lints, documentation, licences"),
    (
        "scenarios [FOLDER]",
        "run every scenario of scenarios (or FOLDER) and compare with its outcome",
    ),
    (
        "bench [--quick] [NAME…]",
        "print the tables: local-start, cometbft-start, observe, devnode, judge, report, kubernetes-start, faults (--write: into docs)",
    ),
    (
        "liars",
        "print what each misbehaviour of a node is found as, on real devnodes",
    ),
    (
        "mutants [--only TEXT] [--sample COUNT [--seed NUMBER]]",
        "change what decides verdicts, bit by bit, and have the tests notice",
    ),
    ("portable", "compile for a system that is not Linux"),
    (
        "machines",
        "drain machines and have them fail, on a cluster of several that KUBECONFIG names",
    ),
    (
        "long [PART…]",
        "all at its full count: portable, mutants, verdicts, trials; where KUBECONFIG names a cluster kubernetes-scenarios, kubernetes-kills, kubernetes-leases",
    ),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["check"] => chores::check(),
        ["scenarios", rest @ ..] => chores::scenarios(rest.first().copied().unwrap_or("scenarios/cometbft")),
        ["bench", rest @ ..] => bench::run(rest),
        ["liars"] => chores::liars(),
        ["mutants", rest @ ..] => mutants::run(rest),
        ["portable"] => chores::portable(),
        ["machines"] => chores::machines(),
        ["long", rest @ ..] => long::run_parts(rest),
        _ => {
            for (chore, what) in CHORES {
                eprintln!("cargo xtask {chore:<26} {what}");
            }
            return ExitCode::from(2);
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}
