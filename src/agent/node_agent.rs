//! The node agent: a privileged process on each cluster node where a run needs it. It drops and delays packets into a
//! pod and rate-limits packets out of it, which a stream-level link proxy cannot do. Attached pods have no supervisor,
//! so there it also pauses (`pause`) and kills processes, stresses CPUs (`stressors`), and runs probes (`probes`).
//!
//! The agent persists nothing: the client repeatedly sends all rules for the run's pods on this cluster node, and the
//! kernel expires rules that are not renewed (see `nft`). No fault remains if the agent, trialnet, or both exit.
//! Read-only remounts (`mounts`) are covered by the lease of the container's supervisor.
//!
//! Clients connect through a port-forward to a loopback port, with a token that names the run's pods. The agent has one
//! key for each namespace that it serves, and acts only on the pods of the namespace whose key signed the token
//! (`access`). It has no credentials for the API server. Connections to the pod IP are refused and logged.
//!
//! The agent does not use netem. Many kernels lack it, it acts on a whole interface instead of one link, and the
//! sender's TCP stack is notified of its drops and resends at once (tc-netem(8)).

#[cfg(target_os = "linux")]
mod access;
#[cfg(target_os = "linux")]
mod delays;
#[cfg(target_os = "linux")]
mod dns;
#[cfg(target_os = "linux")]
mod mounts;
#[cfg(target_os = "linux")]
mod nft;
#[cfg(target_os = "linux")]
mod pause;
#[cfg(target_os = "linux")]
mod probes;
pub mod protocol;
#[cfg(target_os = "linux")]
mod server;
#[cfg(target_os = "linux")]
mod stressors;
#[cfg(target_os = "linux")]
mod tc;
pub mod token;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of the subcommand `agent`.
#[derive(Clone, Debug, clap::Args)]
pub struct AgentArgs {
    /// The directory with the key of each namespace that the agent serves, in a file named after the namespace
    #[arg(long)]
    pub keys: PathBuf,
    /// The IP address of the agent's pod
    #[arg(long)]
    pub address: IpAddr,
}

/// Runs the node agent until SIGTERM. It accepts port-forwards at `port` on the loopback address.
pub fn run(args: &AgentArgs, port: u16) -> ExitCode {
    #[cfg(target_os = "linux")]
    return server::run(args, port);
    #[cfg(not(target_os = "linux"))]
    {
        let _: (&AgentArgs, u16) = (args, port);
        ExitCode::FAILURE
    }
}

/// Runs `cpu` busy threads in a container on this cluster node, and returns when they exit.
pub(crate) fn stress_container(container: &str, cpu: u32) -> ExitCode {
    #[cfg(target_os = "linux")]
    return stressors::run_in_container(container, cpu).unwrap_or_else(|error| {
        server::log(format_args!("cannot stress CPUs in container {container}: {error}"));
        ExitCode::FAILURE
    });
    #[cfg(not(target_os = "linux"))]
    {
        let _: (&str, u32) = (container, cpu);
        ExitCode::FAILURE
    }
}
