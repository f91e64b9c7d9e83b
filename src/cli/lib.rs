//! The commands of the `trialnet` binary, and the code that connects scenarios, backends, the engine and the reports.

mod backend;
pub mod commands;
mod detached;
mod error;
mod installed;
mod libtest;
pub mod process;
pub mod run;
mod search;

pub use detached::{UpError, up};
pub use libtest::libtest_main;

/// Parses the arguments of this process, runs the command and returns the exit code.
pub fn main() -> std::process::ExitCode {
    process::run_subcommand().unwrap_or_else(|| process::run_cli(&trialnet_agent::command::args()))
}
