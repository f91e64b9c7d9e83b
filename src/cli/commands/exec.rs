//! `trialnet exec`: runs a command in a node of a running network.

use clap::Args;
use trialnet_control::api::ExecRequest;
use trialnet_model::Ms;
use trialnet_report::ui::Ui;

use super::session::{find_with_value, parse_duration};
use crate::error::{CommandError, Result};

/// The exit code for a command that was killed, as a shell reports SIGKILL.
const KILLED: u8 = 137;

#[derive(Clone, Debug, Args)]
pub(crate) struct ExecArgs {
    /// `[NAME] NODE[.COMPONENT]`: a node such as `validator-0`, or one of its processes such as `validator-0.app`. NAME
    /// is a scenario name or run ID [default: the only network of this project].
    #[arg(value_name = "[NAME] NODE[.COMPONENT]", required = true, num_args = 1..=2)]
    args: Vec<String>,

    /// The program and its arguments. It runs in the node's home directory, without a terminal or input. The file name
    /// of the node's binary stands for that binary.
    #[arg(last = true, required = true)]
    command: Vec<String>,

    /// Kill the command after this time.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    timeout: Ms,
}

/// Prints the output of the command, and returns its exit code.
pub(super) async fn run(args: &ExecArgs, ui: &Ui) -> Result {
    let (run, node) = find_with_value(&args.args).await?;
    let request = ExecRequest {
        node: node.to_owned(),
        command: args.command.clone(),
        timeout_ms: Some(args.timeout.0),
    };
    let result = run.exec(&request).await?;
    if !result.stdout.is_empty() {
        ui.data(&result.stdout);
    }
    if !result.stderr.is_empty() {
        ui.err(&result.stderr);
    }
    match result.exit_code {
        Some(code) => Ok(u8::try_from(code).unwrap_or(u8::MAX)),
        None => Err(CommandError::new(KILLED, format!("the command {}", result.description))),
    }
}
