//! The reaper: a helper process that deletes a run's namespace, even if trialnet is killed.
//!
//! While the run lasts, the reaper keeps its lease from expiring. At the end, or when trialnet dies, it removes the
//! run from the cluster. It connects to the cluster only when it needs to, so it can start before the cluster exists.
//! [`Reaper`] is trialnet's handle to it. If trialnet dies during a session with a state directory, the reaper first
//! saves the network there.
//!
//! A run with cluster node faults starts a second instance (`--lease`), whose only action is to restore the cluster
//! nodes. These faults affect the whole cluster, so they must end even if both trialnet and the first reaper die.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, Stream, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use trialnet_agent::lease::Lease;
use trialnet_agent::process::process_group::{self, Signals};
use trialnet_agent::wire::{Connection, Helper, Outbox, Responder};
use trialnet_host::registry::{self, ClusterLocation, RunEntry};
use trialnet_model::Ms;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::record::Record;

use super::cleanup::begin_removal;
use super::cleanup::{clean_up, connect};
use super::rescue::Rescue;
use super::{kube_nodes, lease, teardown};
use crate::api::Api;
use crate::api::deletions::{lease_ended, namespace_deleted};
use crate::kubeconfig;
use crate::limit::Limit;
use crate::objects::{RunScope, namespace_name};
use crate::provider::{self, Cluster};

/// The name of the file that receives the reaper's stderr.
pub(crate) const LOG: &str = "trialnet.reaper.log";
/// The longest interval between two renewals of a run's lease.
const RENEWAL: Ms = Ms::secs(10);
/// How long the API server must be gone before trialnet stops waiting for the reaper to delete the namespace.
const API_LOST_AFTER: Duration = Duration::from_secs(4);
/// The least time that the reaper process has to answer any request except `Teardown`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Extra time that trialnet waits for the reaper process to respond, beyond the timeouts for deleting the run.
const SLACK: Duration = Duration::from_secs(5);

/// Arguments of the hidden subcommand `reaper`, the helper process that deletes a run's namespace.
#[derive(Clone, Debug, clap::Args)]
pub struct ReaperArgs {
    /// ID of the run; it only makes the reaper process recognizable in `ps` output
    #[arg(long)]
    pub run: String,
    /// Only revert the run's cluster node faults, once trialnet has sent no heartbeat for this many milliseconds
    #[arg(long)]
    pub lease: Option<u64>,
}

/// The description of a run that trialnet sends to the reaper, the process that deletes the run's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The run ID, which the labels of the namespace and the lease must match.
    pub run: String,
    /// The name of the scenario that the run executes.
    pub scenario: String,
    /// The PID of the trialnet process.
    pub owner: u32,
    /// The run directory, which holds the run's records, logs and reports.
    pub run_dir: PathBuf,
    /// The directory of this host's run registry, which `trialnet ps` and `trialnet gc` read.
    pub state_dir: PathBuf,
    /// The run's namespace, and how to connect to its cluster.
    pub cluster: ClusterLocation,
    /// How far into the future each renewal sets the expiry of the run's lease and namespace.
    pub expiry: Ms,
    /// The interval at which the reaper extends the namespace's expiry.
    pub renewal: Ms,
    /// Whether the reaper responds to the teardown request as soon as the cluster can finish the removal by itself.
    pub background_deletion: bool,
    /// How long each wait for the cluster may take.
    pub limit: Limit,
}

impl Setup {
    /// Describes a run of this process that has a namespace of its own, and that deletes `cluster` if it is to be
    /// created.
    pub(crate) fn new(run: &str, scenario: &str, run_dir: &Path, cluster: &Cluster) -> Result<Self, InfraError> {
        let expiry = lease::expiry()?;
        Ok(Self {
            run: run.to_owned(),
            scenario: scenario.to_owned(),
            owner: std::process::id(),
            run_dir: run_dir.to_owned(),
            state_dir: crate::state_dir().context(InfraCode::SupervisorSetup, "cannot open the run registry")?,
            cluster: ClusterLocation {
                kubeconfig: cluster.kubeconfig.clone(),
                kubeconfig_files: kubeconfig::files(cluster.kubeconfig.as_deref()),
                context: cluster.context.clone(),
                namespace: namespace_name(scenario, run),
                shared_namespace: None,
                created: cluster.created.then(|| cluster.name.clone()),
                is_guest: false,
            },
            expiry,
            renewal: Ms(expiry.0 / 4).min(RENEWAL),
            background_deletion: false,
            limit: Limit::DEFAULT,
        })
    }

    /// Returns how long the reaper process may take to answer any request except `Teardown`.
    fn request_timeout(&self) -> Duration {
        self.limit.duration().max(REQUEST_TIMEOUT)
    }

    async fn clean_up(&self, timeout: Duration) -> Vec<String> {
        clean_up(&self.state_dir, &self.run, &self.cluster, timeout).await
    }
}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Tells the reaper which run it is responsible for. Must be the first request.
    Setup(Box<Setup>),
    /// Tells the `reaper --lease` process to keep the cluster node faults active for another lease period.
    RenewLease,
    /// Asks the reaper to save the network if trialnet dies.
    Rescue(Box<Rescue>),
    /// Asks the reaper to remove the run within the given timeout, reply with an [`Outcome`], and exit.
    Teardown(Ms),
    /// Asks the reaper process to exit without deleting the run's namespace.
    Leave,
}

/// The reaper's response to [`Request::Teardown`].
#[derive(Debug, Serialize, Deserialize)]
struct Outcome {
    /// A description of each resource that the reaper has not removed.
    left: Vec<String>,
    /// Whether the reaper continues to remove the run after this response.
    continues: bool,
}

/// Runs the reaper: the helper process that deletes a run's namespace, even after trialnet has died.
pub fn run(args: &ReaperArgs) -> ExitCode {
    process_group::run(Box::pin(async {
        let mut connection = Connection::stdio()?;
        let signals = Signals::install()?;
        if let Some((Request::Setup(setup), responder)) = connection.next_request().await {
            match args.lease {
                None => Box::pin(serve_run(&setup, responder, &mut connection, signals)).await,
                Some(lease) => Box::pin(serve_lease(&setup, Ms(lease), responder, &mut connection, signals)).await,
            }
        }
        connection.outbox().flush().await;
        Ok(())
    }))
}

/// Adds the run to this host's run registry, which `trialnet ps` and `trialnet gc` read.
fn register(setup: &Setup) -> Result<(), InfraError> {
    let entry = RunEntry {
        cluster: Some(setup.cluster.clone()),
        ..RunEntry::new(&setup.run, &setup.scenario, setup.owner, &setup.run_dir)?
    };
    registry::add_cluster_run(&setup.state_dir, &entry)
        .context(InfraCode::SupervisorSetup, "cannot write to the run registry")
}

/// Runs the main reaper: extends the namespace's expiry until trialnet ends the run or dies, then removes the run.
async fn serve_run(setup: &Setup, ready: Responder, connection: &mut Connection, mut signals: Signals) {
    Limit::extend_commands(setup.limit.duration().into());
    match register(setup) {
        Ok(()) => ready.respond(Ok(())),
        Err(error) => return ready.fail(error),
    }
    let outbox = connection.outbox();
    let extending = extend_expiry(setup, &outbox).then(|()| std::future::pending());
    let last = tokio::select! {
        last = Box::pin(wait_for_end(setup, connection, &mut signals)) => last,
        never = Box::pin(extending) => never,
    };
    match last {
        Some((Request::Leave, responder)) => {
            registry::remove_cluster_run(&setup.state_dir, &setup.run);
            responder.respond(Ok(()));
        }
        Some((Request::Teardown(timeout), responder)) => tear_down(setup, timeout, responder).await,
        // Trialnet has died or has sent an invalid request.
        _ => {
            setup
                .clean_up(setup.limit.duration().max(teardown::DEFAULT_TIMEOUT))
                .await;
        }
    }
}

/// Returns trialnet's last request. If trialnet dies instead, saves the network if it has asked for that.
async fn wait_for_end(
    setup: &Setup,
    connection: &mut Connection,
    signals: &mut Signals,
) -> Option<(Request, Responder)> {
    let mut rescue = None;
    loop {
        let request = tokio::select! {
            request = connection.next_request() => request,
            () = signals.terminated() => None,
        };
        match request {
            Some((Request::Rescue(requested), responder)) => {
                rescue = Some(requested);
                responder.respond(Ok(()));
            }
            Some(last) => return Some(last),
            None => break,
        }
    }
    let rescue = rescue?;
    let save = async {
        let api = connect(&setup.cluster).await?.with_timeout(setup.limit);
        rescue.save(&api, &setup.run).await
    };
    if let Err(error) = Box::pin(save).await {
        // Standard error is the reaper's log. There is nowhere to report a failure to write it.
        let path = rescue.state_dir.display();
        drop(writeln!(
            std::io::stderr(),
            "cannot save the network in {path}: {error}"
        ));
    }
    None
}

/// Removes the run from its cluster. If the API server is gone, responds to trialnet early and keeps trying.
async fn tear_down(setup: &Setup, timeout: Ms, responder: Responder) {
    let cluster = &setup.cluster;
    let (begun, has_begun) = tokio::sync::oneshot::channel();
    let mut cleaning = Box::pin(async {
        if cluster.is_guest {
            // Other runs may go on using the cluster, so the pods must end now. The rest disappears with the cluster.
            begin_removal(&setup.run, cluster, timeout.duration()).await;
        } else if setup.background_deletion && begin_removal(&setup.run, cluster, timeout.duration()).await {
            // From here on the run is no longer active, and `trialnet ps` shows its namespace as terminating.
            registry::remove_cluster_run(&setup.state_dir, &setup.run);
            _ = begun.send(());
        }
        setup.clean_up(timeout.duration()).await
    });
    let unreachable = async {
        // A whole cluster is deleted through kind, without the API server. The cleanup reports a connection error.
        if cluster.created.is_none()
            && let Ok(api) = connect(cluster).await
        {
            return provider::wait_until_absent(api.client(), API_LOST_AFTER).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        left = &mut cleaning => responder.respond(Ok(Outcome { left, continues: false })),
        Ok(()) = has_begun => {
            responder.respond(Ok(Outcome { left: Vec::new(), continues: true }));
            cleaning.await;
        }
        error = Box::pin(unreachable) => {
            let namespace = cluster.shared_namespace.as_ref().unwrap_or(&cluster.namespace);
            let pid = std::process::id();
            let left = vec![format!(
                "namespace {namespace}: {error}; the reaper (process {pid}) keeps trying for {timeout}; after that, \
                 remove the run with `trialnet gc`"
            )];
            responder.respond(Ok(Outcome { left, continues: true }));
            cleaning.await;
        }
    }
}

/// Renews the run's lease and its own namespace periodically. Notifies trialnet and returns if one of them disappears,
/// or if the cluster keeps rejecting the renewals.
async fn extend_expiry(setup: &Setup, outbox: &Outbox) {
    let Setup {
        run, cluster, expiry, ..
    } = setup;
    let scope = RunScope::of_run(run, &cluster.namespace, cluster.shared_namespace.as_deref());
    let api = OnceCell::new();
    let mut had_namespace = false;
    let mut had_lease = false;
    let mut renewed_at = Instant::now();
    let error = loop {
        tokio::time::sleep(setup.renewal.duration()).await;
        let Ok(api) = api.get_or_try_init(|| connect(cluster)).await else {
            continue;
        };
        let (namespace, lease) = tokio::join!(
            lease::renew_namespace(api, run, &cluster.namespace, *expiry),
            lease::renew(api, run, &scope, *expiry),
        );
        had_namespace |= namespace == Ok(true);
        had_lease |= lease == Ok(true);
        match (namespace, lease) {
            (Ok(false), _) if had_namespace => break namespace_deleted(&cluster.namespace),
            (_, Ok(false)) if had_lease => break lease_ended(&scope.namespace),
            (_, Ok(_)) => renewed_at = Instant::now(),
            // The run's namespace does not exist yet, so the credentials may have no role in it.
            (Ok(false), Err(_)) if !scope.is_shared() => renewed_at = Instant::now(),
            // Report the cause while the pods still exist.
            (_, Err(failure)) if !failure.cause.is_transient() && renewed_at.elapsed() > expiry.duration() / 2 => {
                break failure.into();
            }
            // An unreachable API server is reported elsewhere.
            _ => {}
        }
    };
    outbox.send_event(&error);
}

/// Runs `reaper --lease`: restores the run's cluster nodes if trialnet sends no lease renewal for `duration`.
async fn serve_lease(setup: &Setup, duration: Ms, ready: Responder, connection: &mut Connection, mut signals: Signals) {
    let api = match connect(&setup.cluster).await {
        Ok(api) => api,
        Err(error) => return ready.fail(error),
    };
    ready.respond(Ok(()));
    let outbox = connection.outbox();
    let renewals = futures::stream::unfold(connection, |connection| async {
        let (_, responder) = connection.next_request::<Request>().await?;
        responder.respond(Ok(()));
        Some(((), connection))
    });
    let renewals = Box::pin(renewals.take_until(signals.terminated()));
    hold_lease(&api, &setup.cluster.namespace, duration, renewals, |error| {
        _ = outbox.send_event(&error)
    })
    .await;
}

/// Restores the run's cordoned or stopped cluster nodes if trialnet's heartbeats (`renewals`) end, or pause for
/// `duration`. Unlike faults inside pods, these faults cannot expire by themselves.
pub(crate) async fn hold_lease(
    api: &Api,
    namespace: &str,
    duration: Ms,
    mut renewals: impl Stream + Unpin,
    report: impl Fn(InfraError),
) {
    let mut lease = Lease::default();
    lease.renew(duration);
    loop {
        tokio::select! {
            biased;
            renewal = renewals.next() => match renewal {
                Some(_) => lease.renew(duration),
                None => return kube_nodes::release_with_retries(api, namespace).await,
            },
            () = lease.expired() => if kube_nodes::may_have_faults(api, namespace).await {
                // Report first, so that the fault is not considered active while it is being reverted.
                let message = format!("the fault lease was not renewed for {duration}; restoring the cluster nodes");
                report(InfraError::new(InfraCode::LeaseLost, message));
                kube_nodes::release_with_retries(api, namespace).await;
            },
        }
    }
}

/// A handle to the reaper, the process that deletes a run's namespace. Dropping the handle triggers the deletion.
pub struct Reaper {
    launcher: Launcher,
    main: Arc<Helper<Request>>,
    /// The `reaper --lease` process, which reverts cluster node faults if trialnet dies; started on demand.
    lease_holder: OnceCell<Helper<Request>>,
    /// The run's teardown, which yields the resources that it could not remove. All callers await this one future,
    /// because the reaper process accepts only one teardown request.
    leftovers: OnceLock<Shared<BoxFuture<'static, Vec<String>>>>,
}

/// The settings needed to start a run's reaper processes, which clean up the cluster even if trialnet dies.
struct Launcher {
    exe: PathBuf,
    log: PathBuf,
    setup: Setup,
    records: mpsc::UnboundedSender<Record>,
    /// Cancelled when the run ends. From then on, errors and exits of the reaper processes are not recorded.
    ending: CancellationToken,
}

impl Launcher {
    async fn launch(&self, name: &'static str, args: &[String]) -> Result<Helper<Request>, InfraError> {
        let spawned = self.spawn(name, args);
        let helper = spawned.context(InfraCode::SupervisorSetup, format!("cannot start the {name}"))?;
        helper
            .request::<()>(Request::Setup(self.setup.clone().into()), self.setup.request_timeout())
            .await?;
        Ok(helper)
    }

    fn spawn(&self, name: &'static str, args: &[String]) -> std::io::Result<Helper<Request>> {
        registry::prepare(&self.setup.state_dir)?;
        let log = std::fs::File::options().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(&self.exe);
        command
            .args(["reaper", "--run", &self.setup.run])
            .args(args)
            .stderr(log);
        let record = self.error_recorder();
        // Each event of a reaper is an error, and so is an event that cannot be read.
        let on_event = move |(Ok(error) | Err(error)): Result<InfraError, InfraError>| record(error);
        Helper::spawn(name, &mut command, on_event, self.error_recorder())
    }

    /// Returns a function that records an error, unless the run is ending.
    fn error_recorder(&self) -> impl Fn(InfraError) + Send + use<> {
        let records = self.records.clone();
        let ending = self.ending.clone();
        move |error| {
            if !ending.is_cancelled() {
                drop(records.send(error.into()));
            }
        }
    }
}

impl Reaper {
    /// Starts the reaper, the process that deletes the run's namespace. Call this before creating anything in the
    /// cluster.
    ///
    /// The reaper's stderr goes to the file `log`. Its errors go to `records`, including an unexpected exit
    /// (`infra/supervisor-exited`).
    ///
    /// # Errors
    /// If the process cannot be started, or cannot add the run to the registry.
    pub async fn spawn(
        exe: &Path,
        log: &Path,
        setup: Setup,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let launcher = Launcher {
            exe: exe.to_owned(),
            log: log.to_owned(),
            setup,
            records,
            ending: CancellationToken::new(),
        };
        Ok(Self {
            main: launcher.launch("reaper", &[]).await?.into(),
            launcher,
            lease_holder: OnceCell::new(),
            leftovers: OnceLock::new(),
        })
    }

    /// Returns the PID of the reaper process that deletes the run's namespace.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.main.pid()
    }

    /// Returns whether the run is in a kind cluster (`--create`) that another reaper deletes.
    pub(crate) const fn is_guest(&self) -> bool {
        self.launcher.setup.cluster.is_guest
    }

    /// Makes the reaper save the network in its state directory if trialnet dies.
    pub(crate) async fn arrange_rescue(&self, rescue: Rescue) -> Result<(), InfraError> {
        self.main
            .request(Request::Rescue(rescue.into()), self.launcher.setup.request_timeout())
            .await
    }

    /// Starts the `reaper --lease` process, unless it is running. Call this before injecting a cluster node fault.
    ///
    /// That process reverts the run's cluster node faults if `renew_lease` is not called for `duration`.
    pub(crate) async fn acquire_lease(&self, duration: Ms) -> Result<(), InfraError> {
        let args = ["--lease".to_owned(), duration.0.to_string()];
        let holder = self
            .lease_holder
            .get_or_try_init(|| self.launcher.launch("reaper for cluster node faults", &args))
            .await?;
        holder
            .request(Request::RenewLease, self.launcher.setup.request_timeout())
            .await
    }

    /// Tells the `reaper --lease` process to keep the run's cluster node faults active for another lease period. Does
    /// nothing before [`Self::acquire_lease`].
    pub(crate) async fn renew_lease(&self, timeout: Duration) {
        if let Some(holder) = self.lease_holder.get() {
            // If this fails, the holder's exit or the expiry of the lease is reported.
            drop(holder.request::<()>(Request::RenewLease, timeout).await);
        }
    }

    /// Removes the run from the cluster within `timeout` and returns descriptions of any leftovers. If the API server
    /// is gone, returns early while the reaper keeps trying. If the reaper is dead or unresponsive, trialnet
    /// removes the run itself.
    ///
    /// Cancel safe: a later call waits for the same teardown, with the first call's timeout.
    pub async fn teardown(&self, timeout: Duration) -> Vec<String> {
        self.launcher.ending.cancel();
        let removal = self.leftovers.get_or_init(|| {
            let setup = self.launcher.setup.clone();
            remove(Arc::clone(&self.main), setup, timeout).boxed().shared()
        });
        let left = removal.clone().await;
        if let Some(holder) = self.lease_holder.get() {
            holder.wait_or_kill(None).await;
        }
        left
    }

    /// Makes the reaper exit without removing anything. The namespace's expiry is no longer extended.
    pub(crate) async fn dismiss(&self) -> Result<(), InfraError> {
        self.launcher.ending.cancel();
        self.main.request(Request::Leave, REQUEST_TIMEOUT).await
    }
}

/// Asks the reaper process to remove a run; if it fails, removes the run directly. Returns the resources that remain.
async fn remove(reaper: Arc<Helper<Request>>, setup: Setup, timeout: Duration) -> Vec<String> {
    let limit = timeout * (1 + teardown::VOLUME_TIMEOUT_FACTOR) + SLACK;
    match reaper.request(Request::Teardown(timeout.into()), limit).await {
        Ok(Outcome { left, continues }) => {
            if !continues {
                reaper.wait_or_kill(Some(REQUEST_TIMEOUT)).await;
            }
            left
        }
        Err(error) => {
            reaper.wait_or_kill(None).await;
            tracing::warn!("{error}; deleting {} without the reaper", setup.cluster.namespace);
            setup.clean_up(timeout).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn repeated_teardown_returns_the_first_result() {
        let dir = tempfile::tempdir().unwrap();
        let nowhere = PathBuf::from("/no/such/directory");
        let setup = Setup {
            run: "r".to_owned(),
            scenario: "s".to_owned(),
            owner: 0,
            run_dir: nowhere.clone(),
            state_dir: dir.path().join("state"),
            cluster: ClusterLocation {
                kubeconfig: Some(nowhere),
                kubeconfig_files: Vec::new(),
                context: "c".to_owned(),
                namespace: "n".to_owned(),
                created: None,
                is_guest: false,
                shared_namespace: None,
            },
            expiry: Ms::secs(120),
            renewal: Ms::secs(30),
            background_deletion: false,
            limit: Limit::DEFAULT,
        };
        // Responds to the setup and to one more request, and exits.
        let script = r#"#!/bin/sh
            for reply in null '{"left":["the namespace n"],"continues":true}'; do
                read -r call; id=${call#*\"id\":}
                echo '{"Response":{"id":'${id%%,*}',"result":{"Ok":'"$reply"'}}}'
            done"#;
        let exe = dir.path().join("reaper");
        // A child writes the file, because one that this process has open for writing could not be executed.
        let write = ["-c", r#"printf %s "$0" >"$1"; chmod +x "$1""#, script];
        Command::new("sh").args(write).arg(&exe).status().await.unwrap();
        let (records, _) = mpsc::unbounded_channel();
        let reaper = Reaper::spawn(&exe, &dir.path().join("log"), setup, records)
            .await
            .unwrap();
        assert_eq!(reaper.teardown(teardown::DEFAULT_TIMEOUT).now_or_never(), None);
        assert_eq!(reaper.teardown(teardown::DEFAULT_TIMEOUT).await, ["the namespace n"]);
    }
}
