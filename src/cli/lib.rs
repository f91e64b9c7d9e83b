//! The commands of the `trialnet` binary, and the code that connects scenarios, backends, the engine and the reports.

pub mod commands;
pub mod desk;
pub mod exit;
pub mod hidden;
mod libtest;
pub mod run;
pub mod shrink;

pub use libtest::{check_outcome, libtest_main};

/// Parses the arguments of this process, runs the command and returns the exit code.
#[must_use]
pub fn main() -> std::process::ExitCode {
    hidden::answer().unwrap_or_else(|| hidden::command_line(clap::Parser::parse()))
}
