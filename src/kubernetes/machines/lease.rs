//! The lease under which machines are cordoned or off.
//!
//! Nothing on a machine that is off can start it, and a cordon knows no expiry. So the lease is held by a process of this machine, apart from trialnet and
//! from its guard. Each line on its standard input is a renewal; when none comes in time, or none can come any more, it gives back what the run has struck.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, Command};
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::guard::{converse, ignored_signals, sleep_until, tell};
use trialnet_agent::lease::Lease;
use trialnet_agent::{HOLD_MACHINES, apart};
use trialnet_model::Ms;
use trialnet_model::error::{Trouble, trouble};
use trialnet_model::record::Record;

use super::super::api::Api;
use super::super::provider::{self, Cluster};
use super::super::teardown;

/// How long the holder may take to start, on a machine that is busy.
const START: Duration = Duration::from_secs(15);
/// Until machines are looked at again after they were given back.
const AGAIN: Duration = Duration::from_secs(1);
/// What is expected of a holder.
const HOLDS: &str = "a process that gives machines back when trialnet is silent";

/// Arguments of the hidden subcommand `hold-machines`.
#[derive(Clone, Debug, clap::Args)]
pub struct HoldMachinesArgs {
    /// The namespace of the run whose machines these are
    #[arg(long)]
    pub namespace: String,
    /// The context of its cluster
    #[arg(long)]
    pub context: String,
    /// The file of that context, unless it is the usual one
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// How long machines stay struck without a renewal, in milliseconds
    #[arg(long)]
    pub lease: u64,
}

/// Runs the holder until trialnet is gone and its machines are given back. It says that it is there by an empty line, and each lost lease as a [`Trouble`].
#[must_use]
pub fn run(args: &HoldMachinesArgs) -> ExitCode {
    apart::run(Box::pin(async {
        let (renewals, say, _writer) = converse()?;
        let _ignored = ignored_signals();
        let client = provider::connect(args.kubeconfig.as_deref(), &args.context).await;
        let api = Api::new(client.map_err(|trouble| io::Error::other(trouble.to_string()))?);
        // Trialnet may be gone already.
        drop(say.send("\n".to_owned()));
        let lost = |trouble| tell(&say, &trouble);
        hold(&api, &args.namespace, Ms(args.lease), renewals, lost).await;
        Ok(())
    }))
}

/// Holds the machines of the run with this namespace for `lasts` after each renewal, until there are no more of these.
pub(super) async fn hold(
    api: &Api,
    namespace: &str,
    lasts: Ms,
    mut renewals: Lines<impl AsyncBufRead + Unpin>,
    lost: impl Fn(Trouble),
) {
    let mut lease = Lease::default();
    lease.hold(lasts);
    loop {
        tokio::select! {
            biased;
            line = renewals.next_line() => match line {
                Ok(Some(_)) => lease.hold(lasts),
                Ok(None) | Err(_) => break,
            },
            () = sleep_until(lease.ends()) => {
                if lease.is_over() && may_have_struck(api, namespace).await {
                    // Said before it is done: nobody is to take the fault for certain while it ends.
                    let expected = format!("a renewal of the lease within {lasts}");
                    lost(trouble("infra/lease-lost", expected, "none came: the cluster's machines are given back"));
                    give_back(api, namespace).await;
                }
            }
        }
    }
    give_back(api, namespace).await;
}

async fn may_have_struck(api: &Api, namespace: &str) -> bool {
    let struck = super::struck(api).await;
    struck.map_or(true, |struck| struck.iter().any(|(_, by)| by == namespace))
}

/// Gives machines back until none is left, or [`teardown::LIMIT`] is over. It looks twice at least: trialnet's last request may still be under way.
async fn give_back(api: &Api, namespace: &str) {
    let deadline = Instant::now() + teardown::LIMIT;
    let release = || Box::pin(super::release(api, namespace, teardown::LIMIT));
    release().await;
    loop {
        tokio::time::sleep(AGAIN).await;
        if release().await.is_empty() || Instant::now() > deadline {
            return;
        }
    }
}

/// The holder of a run's machines, as trialnet has it. Dropping it has them given back.
pub(crate) struct Holder {
    child: Mutex<Child>,
    listening: AbortOnDropHandle<()>,
}

impl Holder {
    /// Starts one, before a machine is struck. That a lease was lost goes to `records`, and so does its own end, as `infra/guard-died`.
    ///
    /// # Errors
    /// `infra/guard-setup` when it cannot be started.
    pub(crate) async fn spawn(
        exe: &Path,
        (cluster, namespace): (&Cluster, &str),
        lease: Ms,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, Trouble> {
        let failed = |seen: String| trouble("infra/guard-setup", HOLDS, seen);
        let mut command = Command::new(exe);
        command
            .args(HOLD_MACHINES)
            .args([namespace, "--context", &cluster.context])
            .args(["--lease", &lease.0.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        if let Some(kubeconfig) = &cluster.kubeconfig {
            command.arg("--kubeconfig").arg(kubeconfig);
        }
        let mut child = apart::spawn(&mut command).map_err(|error| failed(error.to_string()))?;
        let mut said = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        match tokio::time::timeout(START, said.next_line()).await {
            Ok(Ok(Some(_))) => {}
            Ok(_) => return Err(failed(format!("it ended before it had found {}", cluster.context))),
            Err(_) => return Err(failed(format!("it said nothing within {}", Ms::from(START)))),
        }
        let listening = tokio::spawn(async move {
            while let Ok(Some(line)) = said.next_line().await {
                let nonsense = |_| trouble("infra/guard-protocol", HOLDS, format!("it said {line}"));
                drop(records.send(serde_json::from_str(&line).unwrap_or_else(nonsense).into()));
            }
            drop(records.send(trouble("infra/guard-died", HOLDS, "it is gone").into()));
        });
        Ok(Self {
            child: Mutex::new(child),
            listening: AbortOnDropHandle::new(listening),
        })
    }

    /// Holds the machines for another lease.
    pub(crate) async fn renew(&self) {
        if let Some(renewals) = &mut self.child.lock().await.stdin {
            // That it is gone is said by who listens to it.
            drop(renewals.write_all(b"\n").await);
        }
    }

    /// Nobody renews from now on, so that what it says is no trouble any more.
    pub(crate) fn network_goes(&self) {
        self.listening.abort();
    }

    /// Ends it, once the guard has given everything back.
    pub(crate) async fn end(&self) {
        // It may be gone already.
        drop(self.child.lock().await.kill().await);
    }
}
