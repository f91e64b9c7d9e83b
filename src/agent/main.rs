//! The `trialnet-agent` binary, which runs in every container that trialnet creates.

use clap::Parser;

/// Trialnet's processes for Kubernetes pods. Trialnet starts them; they are not meant to be run by hand.
#[derive(Debug, Parser)]
#[command(name = "trialnet-agent", version)]
struct Cli {
    #[command(subcommand)]
    command: trialnet_agent::command::Command,
}

fn main() -> std::process::ExitCode {
    let cli = Cli::parse_from(trialnet_agent::command::args());
    // The agent has the built-in clients, but no chains.
    cli.command.run(|_, _| None)
}
