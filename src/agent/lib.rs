//! The processes that run next to the nodes and inject faults: the supervisor, which starts a node and proxies its
//! links, and the privileged node agent on Kubernetes. Trialnet controls both through the [`wire`] protocol.
//!
//! They are separate processes so that they outlive trialnet, and can revert their faults when the [`lease`] expires.

pub mod command;
pub mod data;
pub mod lease;
pub mod net;
pub mod node_agent;
pub mod process;
pub mod runner;
pub mod supervise;
pub mod wire;

use std::io::{self, Write as _};
use std::process::{Command, ExitCode};

use tokio::signal::unix::{SignalKind, signal};
use trialnet_host::{NODE_VARIABLE, RUN_VARIABLE};

/// The environment variable in which the supervisor names the component (one process of a node) that it starts.
pub const COMPONENT_VARIABLE: &str = "TRIALNET_COMPONENT";

/// The environment variable with the PID of the disk server whose mount namespace the shim joins.
pub const DISK_SERVER_VARIABLE: &str = "TRIALNET_DISK_SERVER";

/// The arguments that start a supervisor, followed by the path of its [`supervise::protocol::Spec`].
pub const SUPERVISE: [&str; 2] = ["supervise", "--spec"];

/// The subcommand that copies trialnet's binary for the pod's other containers. Its argument is the destination.
pub const INSTALL: &str = "supervise-install";

/// The arguments that start an in-cluster observer, followed by the path of its
/// [`trialnet_model::definition::spec::ObserverFile`].
pub const OBSERVE: [&str; 2] = ["observe-pod", "--config"];

/// Runs `server` as the main process of a container, until SIGTERM or until it fails. Logs its error.
#[tokio::main(flavor = "current_thread")]
pub async fn run_until_terminated(server: impl Future<Output = io::Result<()>>) -> ExitCode {
    let result = match signal(SignalKind::terminate()) {
        Ok(mut terminate) => tokio::select! {
            result = server => result,
            _ = terminate.recv() => Ok(()),
        },
        Err(error) => Err(error),
    };
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    // There is nowhere to report a failure to log.
    drop(writeln!(io::stderr(), "error: {error}"));
    ExitCode::FAILURE
}

/// Keeps `command` from inheriting the environment variables that name the run, the node and the component, so that its
/// process is not mistaken for a node.
fn remove_markers(command: &mut Command) -> &mut Command {
    command
        .env_remove(RUN_VARIABLE)
        .env_remove(NODE_VARIABLE)
        .env_remove(COMPONENT_VARIABLE)
}
