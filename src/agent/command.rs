//! The subcommands that run in pods. The small `trialnet-agent` binary has only these.
//!
//! The `trialnet` binary includes them too. It needs them to run local nodes, and it can stand in for `trialnet-agent`
//! in a cluster with the same CPU architecture.

use std::ffi::OsString;
use std::process::ExitCode;

use trialnet_host::binary::AGENT_PATH;
use trialnet_observer::pod::FindClient;

use crate::data::large_files;
use crate::net::{client, file_server, gateway, monitor, policy_probe, relay};
use crate::process::{shim, stress};
use crate::{node_agent, run_until_terminated, runner, supervise};

/// A subcommand that runs in a pod.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Run a node's component as PID 1 of its container.
    Supervise(supervise::container::SuperviseArgs),
    /// Copy this binary to a volume, so that the pod's containers can run it in any image.
    SuperviseInstall(supervise::container::InstallArgs),
    /// Receive a node's large files from trialnet.
    SuperviseReceive(large_files::ReceiveArgs),
    /// Run the supervisor's child process that verifies faults on processes, links and volumes.
    SuperviseProbe,
    /// Execute a binary that is killed when its supervisor exits.
    Shim(shim::ShimArgs),
    /// Serve the file system that injects disk faults into a local node.
    #[cfg(target_os = "linux")]
    ServeDisk(crate::data::disk::server::DiskArgs),
    /// Consume CPU, memory or disk space.
    Stress(stress::StressArgs),
    /// Run the commands of a setup job, a step or a query.
    RunTask(runner::RunnerArgs),
    /// Run the node agent, which injects faults that need privileges on a cluster node.
    NodeAgent(node_agent::AgentArgs),
    /// Poll the nodes from inside the cluster.
    ObservePod(trialnet_observer::pod::ObservePodArgs),
    /// Forward the ports of a node that runs in another cluster.
    Relay(relay::RelayArgs),
    /// Forward a service's connections to the nodes of a network.
    Gateway(gateway::GatewayArgs),
    /// Connect to the Services of a namespace for trialnet.
    ServeClient,
    /// Serve one file over HTTP.
    ServeFile(file_server::FileServerArgs),
    /// Test the connections to a network's other clusters.
    MonitorClusters(monitor::MonitorArgs),
    /// Test whether the cluster enforces NetworkPolicies.
    ProbePolicy(policy_probe::PolicyProbeArgs),
    /// Run a node of the built-in test chain.
    Devnode(trialnet_devnode::DevnodeArgs),
}

impl Command {
    /// Runs the subcommand and returns the code to exit with. `find_client` knows the chains of this binary.
    pub fn run(self, find_client: FindClient) -> ExitCode {
        match self {
            Self::Supervise(args) => supervise::container::run(&args),
            Self::SuperviseInstall(args) => supervise::container::install(&args),
            Self::SuperviseReceive(args) => supervise::container::receive(&args),
            Self::SuperviseProbe => supervise::probe::run(),
            Self::Shim(args) => shim::run(args),
            #[cfg(target_os = "linux")]
            Self::ServeDisk(args) => crate::data::disk::server::run(&args),
            Self::Stress(args) => match &args.within {
                Some(container) => node_agent::stress_container(container, args.cpu),
                None => stress::run(&args),
            },
            Self::RunTask(args) => runner::run(&args),
            Self::NodeAgent(args) => node_agent::run(&args, node_agent::protocol::PORT),
            Self::Relay(args) => run_until_terminated(relay::serve(&args)),
            Self::Gateway(args) => run_until_terminated(gateway::serve(&args)),
            Self::ServeClient => run_until_terminated(client::serve()),
            Self::ServeFile(args) => run_until_terminated(file_server::serve(&args)),
            Self::MonitorClusters(args) => run_until_terminated(monitor::serve(&args)),
            Self::ProbePolicy(args) => run_until_terminated(policy_probe::run(&args)),
            Self::ObservePod(args) => trialnet_observer::pod::run(&args, find_client),
            Self::Devnode(args) => match trialnet_devnode::main(args) {
                Ok(()) => ExitCode::SUCCESS,
                // The devnode has already logged the error.
                Err(error) => error.exit_code().into(),
            },
        }
    }
}

/// Returns the command line of this process.
///
/// If the binary is dynamically linked, [`AGENT_PATH`] in its container image is a script whose `#!` line starts the
/// binary. The kernel then inserts the script's path as the first argument, which this function removes.
#[must_use]
pub fn args() -> Vec<OsString> {
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if args.get(1).is_some_and(|first| first == AGENT_PATH) {
        args.remove(1);
    }
    args
}
