//! The commands of the `trialnet` binary: each parses its arguments, calls a library crate and prints the result.

pub mod commands;
mod error;
mod libtest;
pub mod process;
mod search;

pub use libtest::libtest_main;

/// Parses the arguments of this process, runs the command and returns the exit code.
pub fn main() -> std::process::ExitCode {
    process::run_subcommand().unwrap_or_else(|| process::run_cli(&trialnet_agent::command::args()))
}
