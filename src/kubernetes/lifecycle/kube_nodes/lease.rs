//! The lease on cordoned or stopped cluster nodes.
//!
//! A stopped cluster node cannot restart itself, and a cordon does not expire. So a process on the host, separate from
//! trialnet and its reaper, holds the lease. Each line on its standard input is a renewal. When the lease expires or
//! the input closes, it restores the run's cluster nodes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::lease::Lease;
use trialnet_agent::local_supervisor::{ignored_signals, open_stdio, send_message, sleep_until};
use trialnet_agent::{HOLD_KUBE_NODES, process_group};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::record::Record;

use crate::api::Api;
use crate::lifecycle::teardown;
use crate::provider::{self, Cluster};

/// Timeout for the lease holder to start, allowing for a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before checking the cluster nodes again after restoring them.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// The `expected` text of errors about the lease holder.
const EXPECTED_HOLDER: &str = "a running lease holder, which restores cluster nodes if trialnet stops responding";

/// Arguments of the hidden subcommand `hold-kube-nodes`.
#[derive(Clone, Debug, clap::Args)]
pub struct HoldKubeNodesArgs {
    /// Namespace of the run that owns the lease
    #[arg(long)]
    pub namespace: String,
    /// Kubeconfig context of the cluster
    #[arg(long)]
    pub context: String,
    /// Kubeconfig file, if not the default
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Lease duration in milliseconds
    #[arg(long)]
    pub lease: u64,
}

/// Runs the lease holder until trialnet exits and its cluster nodes are restored. Prints an empty line when ready, and
/// a [`InfraError`] for each lease expiry.
#[must_use]
pub fn run(args: &HoldKubeNodesArgs) -> ExitCode {
    process_group::run(Box::pin(async {
        let (renewals, output, _writer) = open_stdio()?;
        let _ignored = ignored_signals();
        let client = provider::connect(args.kubeconfig.as_deref(), &args.context).await;
        let api = Api::new(client.map_err(|error| io::Error::other(error.to_string()))?);
        // Trialnet may have exited already.
        drop(output.send("\n".to_owned()));
        let lost = |error| send_message(&output, &error);
        hold(&api, &args.namespace, Ms(args.lease), renewals, lost).await;
        Ok(())
    }))
}

/// Restores the run's cluster nodes whenever no renewal arrives within `duration`, and when `renewals` closes.
pub(super) async fn hold(
    api: &Api,
    namespace: &str,
    duration: Ms,
    mut renewals: Lines<impl AsyncBufRead + Unpin>,
    lost: impl Fn(InfraError),
) {
    let mut lease = Lease::default();
    lease.renew(duration);
    loop {
        tokio::select! {
            biased;
            line = renewals.next_line() => match line {
                Ok(Some(_)) => lease.renew(duration),
                Ok(None) | Err(_) => break,
            },
            () = sleep_until(lease.deadline()) => {
                if lease.try_expire() && may_have_active_faults(api, namespace).await {
                    // Report first, so that the fault is not considered active while it is being reverted.
                    let expected = format!("a lease renewal within {duration}");
                    lost(infra_error("infra/lease-lost", expected, "the lease expired; restoring the cluster nodes"));
                    restore_with_retries(api, namespace).await;
                }
            }
        }
    }
    restore_with_retries(api, namespace).await;
}

async fn may_have_active_faults(api: &Api, namespace: &str) -> bool {
    let faulted = super::list_faulted(api).await;
    faulted.map_or(true, |faulted| faulted.iter().any(|(_, by)| by == namespace))
}

/// Restores the run's cluster nodes until none is left or [`teardown::DEFAULT_TIMEOUT`] elapses. Checks at least twice,
/// because trialnet's last request may still be in flight.
async fn restore_with_retries(api: &Api, namespace: &str) {
    let deadline = Instant::now() + teardown::DEFAULT_TIMEOUT;
    let release = || Box::pin(super::release(api, namespace, teardown::DEFAULT_TIMEOUT));
    release().await;
    loop {
        tokio::time::sleep(RECHECK_DELAY).await;
        if release().await.is_empty() || Instant::now() > deadline {
            return;
        }
    }
}

/// A handle to the lease holder process. Dropping it makes the process restore the cluster nodes.
pub(crate) struct LeaseHolder {
    child: Mutex<Child>,
    listening: AbortOnDropHandle<()>,
}

impl LeaseHolder {
    /// Starts the lease holder. Call this before injecting a cluster node fault. Lease expiries are sent to `records`,
    /// and so is the holder's exit, as `infra/supervisor-exited`.
    ///
    /// # Errors
    /// `infra/supervisor-setup` if it cannot be started.
    pub(crate) async fn spawn(
        exe: &Path,
        (cluster, namespace): (&Cluster, &str),
        lease: Ms,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let failed = |observed: String| infra_error("infra/supervisor-setup", EXPECTED_HOLDER, observed);
        let mut command = Command::new(exe);
        command
            .args(HOLD_KUBE_NODES)
            .args([namespace, "--context", &cluster.context])
            .args(["--lease", &lease.0.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        if let Some(kubeconfig) = &cluster.kubeconfig {
            command.arg("--kubeconfig").arg(kubeconfig);
        }
        let mut child = process_group::spawn(&mut command).map_err(|error| failed(error.to_string()))?;
        let mut lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines();
        match tokio::time::timeout(START_TIMEOUT, lines.next_line()).await {
            Ok(Ok(Some(_))) => {}
            Ok(_) => {
                return Err(failed(format!(
                    "it exited before connecting to context {}",
                    cluster.context
                )));
            }
            Err(_) => return Err(failed(format!("it was not ready within {}", Ms::from(START_TIMEOUT)))),
        }
        let listening = tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let invalid = |_| {
                    infra_error(
                        "infra/supervisor-protocol",
                        EXPECTED_HOLDER,
                        format!("unexpected output: {line}"),
                    )
                };
                drop(records.send(serde_json::from_str(&line).unwrap_or_else(invalid).into()));
            }
            drop(records.send(infra_error("infra/supervisor-exited", EXPECTED_HOLDER, "it exited").into()));
        });
        Ok(Self {
            child: Mutex::new(child),
            listening: AbortOnDropHandle::new(listening),
        })
    }

    /// Renews the lease.
    pub(crate) async fn renew(&self) {
        if let Some(renewals) = &mut self.child.lock().await.stdin {
            // The listener task reports if the process has exited.
            drop(renewals.write_all(b"\n").await);
        }
    }

    /// Stops reporting the holder's errors, since the lease is not renewed during teardown.
    pub(crate) fn begin_teardown(&self) {
        self.listening.abort();
    }

    /// Kills the lease holder. Call this after the reaper has restored the cluster nodes.
    pub(crate) async fn kill(&self) {
        // It may have exited already.
        drop(self.child.lock().await.kill().await);
    }
}
