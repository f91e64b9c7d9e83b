//! The reaper: a process in its own process group that keeps a namespace from expiring, and deletes it on request or
//! when trialnet dies from any signal. [`Reaper`] is trialnet's handle to it.
//!
//! The protocol is JSON Lines, as for the local supervisor. The reaper connects to the cluster only when it needs to,
//! so it can start before the cluster exists.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use trialnet_agent::client::RequestSender;
use trialnet_agent::local_supervisor::{discard_signal, flush, ignored_signals, open_stdio, send_message};
use trialnet_agent::process_table::ProcessId;
use trialnet_agent::registry::{ClusterLocation, RunEntry};
use trialnet_agent::{client, process_group, process_table, registry};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::record::{Record, json_line};

use crate::api::{Api, Failure};
use crate::lifecycle::kube_nodes;
use crate::lifecycle::node_agents;
use crate::lifecycle::teardown;
use crate::objects::{EXPIRES, RUN};
use crate::provider;

/// The protocol version.
pub const PROTOCOL: u32 = 2;
/// The time to live of a namespace.
pub const EXPIRY: Ms = Ms(120_000);
/// How often the expiry is extended.
pub const RENEWAL: Ms = Ms(30_000);

/// How long the API server must be unresponsive before trialnet stops waiting for the teardown.
const API_LOST_AFTER: Duration = Duration::from_secs(4);
/// Timeout for a quick request, allowing for a busy host.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How much longer trialnet waits than the timeout that it gave the reaper.
const SLACK: Duration = Duration::from_secs(5);
/// How long a helper process of the run (kind) may take to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for trialnet's own teardown after the reaper has failed.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of the hidden subcommand `guard-kubernetes`.
#[derive(Clone, Debug, clap::Args)]
pub struct GuardKubernetesArgs {
    /// The version of the protocol on stdin and stdout
    #[arg(long)]
    pub protocol: u32,
}

/// The run that a reaper is responsible for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The id of the run.
    pub run: String,
    /// The scenario's name.
    pub scenario: String,
    /// The PID of the trialnet process.
    pub owner: u32,
    /// The run directory.
    pub run_dir: PathBuf,
    /// The directory of the run registry.
    pub state_dir: PathBuf,
    /// The namespace and its cluster.
    pub cluster: ClusterLocation,
    /// The namespace's time to live; usually [`EXPIRY`].
    pub expiry: Ms,
    /// How often the expiry is extended; usually [`RENEWAL`].
    pub renewal: Ms,
}

/// Returns the time `ahead` from now, in the format of [`EXPIRES`].
#[must_use]
pub fn expires_in(ahead: Ms) -> String {
    humantime::format_rfc3339_seconds(SystemTime::now() + ahead.duration()).to_string()
}

#[derive(Debug, Serialize, Deserialize)]
struct RequestFrame {
    id: u64,
    request: Request,
}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// The first request.
    Setup(Box<Setup>),
    /// Deletes everything within this time and exits. The response lists the leftovers.
    Teardown(Ms),
    /// Exits without deleting anything.
    Leave,
}

#[derive(Debug, Serialize, Deserialize)]
enum Message {
    Response {
        id: u64,
        result: Response,
    },
    /// An infrastructure error.
    InfraError(InfraError),
}

/// Runs the reaper process, which exits after trialnet does.
#[must_use]
pub fn run(GuardKubernetesArgs { protocol }: GuardKubernetesArgs) -> ExitCode {
    if protocol != PROTOCOL {
        return ExitCode::from(2);
    }
    process_group::run(Box::pin(serve()))
}

/// Serves requests until trialnet requests the end or dies.
async fn serve() -> io::Result<()> {
    let (mut requests, sender, writer) = open_stdio()?;
    let mut ignored = ignored_signals();
    let mut term = signal(SignalKind::terminate())?;
    let Some(line) = requests.next_line().await? else {
        return Ok(());
    };
    let RequestFrame {
        id,
        request: Request::Setup(setup),
    } = serde_json::from_str(&line)?
    else {
        return Err(io::Error::other("the first request must be the setup"));
    };
    let result = register(&setup).map(|()| Outcome::default());
    let failed = result.is_err();
    send_message(&sender, &Message::Response { id, result });
    if failed {
        drop(sender);
        return flush(writer).await;
    }
    let renewals = tokio::spawn(Box::pin(renew(*setup.clone(), sender.clone())));
    let (request_id, timeout) = loop {
        tokio::select! {
            line = requests.next_line() => match line.ok().flatten().map(|line| serde_json::from_str::<RequestFrame>(&line)) {
                // Trialnet died or sent an invalid request: either ends the run.
                None | Some(Err(_)) => break (None, teardown::DEFAULT_TIMEOUT),
                Some(Ok(RequestFrame { id, request: Request::Teardown(timeout) })) => break (Some(id), timeout.duration()),
                Some(Ok(RequestFrame { id, request: Request::Leave })) => {
                    renewals.abort();
                    drop(renewals.await);
                    registry::remove_entry(&setup.state_dir, &setup.run);
                    let result = Ok(Outcome::default());
                    send_message(&sender, &Message::Response { id, result });
                    drop(sender);
                    return flush(writer).await;
                }
                Some(Ok(RequestFrame { id, request: Request::Setup(_) })) => {
                    let result = Err(infra_error("infra/supervisor-protocol", "one setup request", "a second one"));
                    send_message(&sender, &Message::Response { id, result });
                }
            },
            _ = term.recv() => break (None, teardown::DEFAULT_TIMEOUT),
            () = discard_signal(&mut ignored) => {}
        }
    };
    renewals.abort();
    let mut finishing = Box::pin(clean_up_run(&setup.run, &setup.cluster, timeout));
    let left = tokio::select! {
        left = &mut finishing => left,
        message = wait_until_unreachable(&setup.cluster), if request_id.is_some() => {
            // Respond now, so that the verdict does not wait for an unreachable cluster.
            if let Some(id) = request_id {
                let (namespace, timeout, pid) = (&setup.cluster.namespace, Ms::from(timeout), std::process::id());
                let left = vec![format!(
                    "namespace {namespace}: {message}; the reaper (process {pid}) keeps trying for {timeout}; after \
                     that, remove it with `trialnet gc`"
                )];
                let result = Ok(Outcome { left, continues: true });
                send_message(&sender, &Message::Response { id, result });
            }
            finishing.await
        }
    };
    if left.is_empty() {
        registry::remove_entry(&setup.state_dir, &setup.run);
    }
    if let Some(id) = request_id {
        let result = Ok(Outcome { left, continues: false });
        send_message(&sender, &Message::Response { id, result });
    }
    drop(sender);
    // The renewal task holds a sender until it is dropped.
    drop(renewals.await);
    flush(writer).await
}

/// Resolves with the error message once the API server has been unresponsive for [`API_LOST_AFTER`].
async fn wait_until_unreachable(cluster: &ClusterLocation) -> String {
    if cluster.created.is_some() {
        // The whole cluster is deleted through kind, without the API server.
        return std::future::pending().await;
    }
    let Ok(client) = provider::connect_registered(cluster).await else {
        // The teardown reports this error itself.
        return std::future::pending().await;
    };
    provider::wait_until_unreachable(&client, API_LOST_AFTER).await.observed
}

/// Adds the run to the registry.
fn register(setup: &Setup) -> Result<(), InfraError> {
    let failed = |what: &str, observed: String| infra_error("infra/supervisor-setup", what, observed);
    let process = |pid| ProcessId::from_pid(pid).ok_or_else(|| failed("a process table", format!("no process {pid}")));
    let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let entry = RunEntry {
        run: setup.run.clone(),
        scenario: setup.scenario.clone(),
        owner: process(setup.owner)?,
        supervisor: process(std::process::id())?,
        run_dir: setup.run_dir.clone(),
        homes: setup.run_dir.join("homes"),
        slot: None,
        started_at: Ms::from(began).0,
        pid_namespace: registry::pid_namespace(),
        cluster: Some(setup.cluster.clone()),
        session: false,
    };
    registry::write_entry(&setup.state_dir, &entry)
        .map_err(|error| failed("an entry in the registry", error.to_string()))
}

/// Extends the namespace's expiry periodically. A failed renewal is retried at the next interval; there are three
/// attempts before the expiry.
async fn renew(setup: Setup, sender: mpsc::UnboundedSender<String>) {
    let Setup {
        run,
        cluster,
        expiry,
        renewal,
        ..
    } = setup;
    let mut api = None;
    let mut existed = false;
    loop {
        tokio::time::sleep(renewal.duration()).await;
        if api.is_none() {
            api = connect(&cluster).await.ok();
        }
        let Some(api) = &api else { continue };
        let renewed = async {
            let existing = api.get::<Namespace>(None, &cluster.namespace).await?;
            // Do not modify a namespace with the same name that belongs to another run.
            let Some(ours) = existing.filter(|existing| existing.labels().get(RUN) == Some(&run)) else {
                return Ok::<_, Failure>(false);
            };
            let patch = json!({ "metadata": { "uid": ours.uid(), "annotations": { EXPIRES: expires_in(expiry) } } });
            api.merge::<Namespace>(None, &cluster.namespace, &patch).await
        };
        match Box::pin(renewed).await {
            Ok(true) => existed = true,
            Ok(false) if existed => {
                let gone = crate::api::deletions::namespace_deleted(&cluster.namespace);
                send_message(&sender, &Message::InfraError(gone));
                return;
            }
            // The namespace does not exist yet, or the API server is unreachable, which is reported elsewhere.
            Ok(false) | Err(_) => {}
        }
    }
}

async fn connect(cluster: &ClusterLocation) -> Result<Api, InfraError> {
    let client = provider::connect_registered(cluster).await?;
    Ok(Api::new(client).in_context(cluster.context.clone()))
}

/// Deletes a run's cluster resources, or the whole cluster if it was created for the run. Returns descriptions of any
/// leftovers.
pub async fn clean_up_run(run: &str, cluster: &ClusterLocation, timeout: Duration) -> Vec<String> {
    if let Some(name) = &cluster.created {
        // kind may still be running for a trialnet that was killed.
        let run = run.to_owned();
        let ended = tokio::task::spawn_blocking(move || process_table::kill_run(&run, KILL_TIMEOUT)).await;
        let mut left: Vec<String> = ended
            .unwrap_or_default()
            .into_iter()
            .map(|pid| format!("process {pid} did not exit"))
            .collect();
        if let Err(error) = Box::pin(provider::delete_created(name)).await {
            left.push(format!("the cluster {name}: {}", error.observed));
        }
        return left;
    }
    match Box::pin(connect(cluster)).await {
        Ok(api) => {
            let release = || Box::pin(kube_nodes::release(&api, &cluster.namespace, timeout));
            let (mut left, agents, kube_nodes) = tokio::join!(
                Box::pin(teardown::remove(&api, &cluster.namespace, timeout)),
                Box::pin(node_agents::deregister(&api, run, timeout)),
                release(),
            );
            left.extend(agents);
            left.extend(kube_nodes);
            // The last request of a killed trialnet may have arrived after the first pass.
            left.extend(Box::pin(node_agents::deregister(&api, run, timeout)).await);
            left.extend(release().await);
            left
        }
        Err(error) => vec![format!("namespace {}: {error}", cluster.namespace)],
    }
}

/// The payload of a reaper's response.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Outcome {
    /// Descriptions of the leftovers.
    left: Vec<String>,
    /// Whether the reaper continues the teardown after responding.
    continues: bool,
}

type Response = Result<Outcome, InfraError>;
type PendingRequest = (Request, oneshot::Sender<Response>);

/// A handle to a run's reaper. Dropping it closes the connection, which makes the reaper delete everything.
pub struct Reaper {
    connection: Connection,
    /// Whether the reaper is expected to exit.
    exit_expected: Arc<AtomicBool>,
    /// The shared result of the teardown, because the reaper accepts that request only once.
    leftovers: OnceLock<Shared<BoxFuture<'static, Vec<String>>>>,
}

/// The connection to a reaper.
#[derive(Clone)]
struct Connection {
    setup: Setup,
    requests: RequestSender<Request, Outcome>,
    pid: u32,
    /// Becomes true when the process has exited.
    gone: watch::Receiver<bool>,
}

impl Reaper {
    /// Starts a reaper. Call this before creating anything in the cluster. Its stderr goes to the file `log`, and its
    /// errors go to `records`, including an unexpected exit (`infra/supervisor-exited`).
    ///
    /// # Errors
    /// If the process cannot be started, or cannot add the run to the registry.
    pub async fn spawn(
        exe: &Path,
        log: &Path,
        setup: Setup,
        records: mpsc::UnboundedSender<Record>,
    ) -> Result<Self, InfraError> {
        let failed = |error: io::Error| {
            infra_error(
                "infra/supervisor-setup",
                "a reaper for the namespace",
                error.to_string(),
            )
        };
        registry::prepare(&setup.state_dir).map_err(failed)?;
        let mut command = Command::new(exe);
        command
            .args(["guard-kubernetes", "--protocol", &PROTOCOL.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(log).map_err(failed)?);
        let mut child = process_group::spawn(&mut command).map_err(failed)?;
        let pid = child.id().unwrap_or_default();
        let (requests, inbox) = mpsc::unbounded_channel();
        let (gone_sender, gone) = watch::channel(false);
        let exit_expected = Arc::new(AtomicBool::new(false));
        let task_exit_expected = exit_expected.clone();
        tokio::spawn(async move {
            exchange_messages(&mut child, inbox, &records, &task_exit_expected).await;
            // The reaper closed its stdout, so it has exited or is about to.
            let observed = match child.wait().await {
                Ok(status) => format!("it exited ({status}); trialnet will delete the namespace at the end of the run"),
                Err(error) => format!("it exited ({error}); trialnet will delete the namespace at the end of the run"),
            };
            if !task_exit_expected.load(Ordering::Relaxed) {
                let died = infra_error(
                    "infra/supervisor-exited",
                    "the reaper runs until the run ends",
                    observed,
                );
                drop(records.send(Record::from(died)));
            }
            gone_sender.send_replace(true);
        });
        let line = Connection {
            setup,
            requests,
            pid,
            gone,
        };
        line.request(Request::Setup(Box::new(line.setup.clone())), REQUEST_TIMEOUT)
            .await?;
        Ok(Self {
            connection: line,
            exit_expected,
            leftovers: OnceLock::new(),
        })
    }

    /// Returns the reaper's PID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.connection.pid
    }

    /// Returns whether the cluster itself is created for the run.
    #[must_use]
    pub fn creates_cluster(&self) -> bool {
        self.connection.setup.cluster.created.is_some()
    }

    /// Deletes the run's cluster resources within `timeout` and returns descriptions of any leftovers. If the API
    /// server is unresponsive, returns early while the reaper keeps trying. If the reaper is dead or unresponsive,
    /// trialnet deletes them itself.
    ///
    /// Cancel safe: a later call waits for the same teardown, with the first call's timeout.
    pub async fn teardown(&self, timeout: Duration) -> Vec<String> {
        self.exit_expected.store(true, Ordering::Relaxed);
        let removed = || self.connection.clone().remove(timeout).boxed().shared();
        self.leftovers.get_or_init(removed).clone().await
    }

    /// Makes the reaper exit without deleting anything. The namespace's expiry is no longer extended.
    ///
    /// # Errors
    /// If the reaper does not respond.
    pub async fn dismiss(&self) -> Result<(), InfraError> {
        self.exit_expected.store(true, Ordering::Relaxed);
        self.connection.request(Request::Leave, REQUEST_TIMEOUT).await.map(drop)
    }
}

impl Connection {
    /// Deletes everything through the reaper, or directly if that fails. Returns descriptions of any leftovers.
    async fn remove(self, timeout: Duration) -> Vec<String> {
        let response = self
            .request(
                Request::Teardown(Ms::from(timeout)),
                timeout * (1 + teardown::VOLUME_TIMEOUT_FACTOR) + SLACK,
            )
            .await;
        if let Ok(Outcome { left, continues: true }) = response {
            return left;
        }
        client::wait_or_kill(self.pid, &self.gone, response.is_ok().then_some(REQUEST_TIMEOUT)).await;
        match response {
            Ok(Outcome { left, .. }) => left,
            Err(error) => {
                tracing::warn!("{error}; deleting {} without the reaper", self.setup.cluster.namespace);
                let Setup {
                    run,
                    cluster,
                    state_dir,
                    ..
                } = &self.setup;
                let left = Box::pin(clean_up_run(run, cluster, timeout.min(FALLBACK_TIMEOUT))).await;
                if left.is_empty() {
                    registry::remove_entry(state_dir, run);
                }
                left
            }
        }
    }

    async fn request(&self, request: Request, timeout: Duration) -> Response {
        client::send_request(&self.requests, request, self.pid, timeout, "it has exited").await
    }
}

/// Exchanges messages with the reaper until it exits, with one request in flight at a time.
async fn exchange_messages(
    child: &mut Child,
    mut requests: mpsc::UnboundedReceiver<PendingRequest>,
    records: &mpsc::UnboundedSender<Record>,
    exit_expected: &AtomicBool,
) {
    let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        return;
    };
    let mut stdin = Some(stdin);
    let mut lines = BufReader::new(stdout).lines();
    let mut waiting = None;
    let mut next = 0;
    loop {
        tokio::select! {
            line = lines.next_line() => match line.ok().flatten().map(|line| serde_json::from_str::<Message>(&line)) {
                None => return,
                Some(Ok(Message::Response { id, result })) => {
                    if let Some((_, response)) = waiting.take_if(|(requests, _): &mut (u64, oneshot::Sender<Response>)| *requests == id) {
                        // The caller may have given up.
                        drop(response.send(result));
                    }
                }
                Some(Ok(Message::InfraError(error))) => drop(records.send(Record::from(error))),
                Some(Err(error)) => {
                    let invalid = infra_error("infra/supervisor-protocol", "a valid message from the reaper", error.to_string());
                    drop(records.send(Record::from(invalid)));
                }
            },
            next_request = requests.recv(), if stdin.is_some() => match (next_request, &mut stdin) {
                (Some((request, response)), Some(pipe)) => {
                    next += 1;
                    waiting = Some((next, response));
                    let Ok(line) = json_line(&RequestFrame { id: next, request }) else { return };
                    if pipe.write_all(&line).await.is_err() || pipe.flush().await.is_err() {
                        return;
                    }
                }
                // No more requests will come. Closing the pipe signals that to the reaper.
                _ => {
                    exit_expected.store(true, Ordering::Relaxed);
                    stdin = None;
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_teardown_returns_the_first_result() {
        let (requests, mut asked) = mpsc::unbounded_channel();
        let nowhere = PathBuf::from("/no/such/directory");
        let setup = Setup {
            run: "r".to_owned(),
            scenario: "s".to_owned(),
            owner: 0,
            run_dir: nowhere.clone(),
            state_dir: nowhere.clone(),
            cluster: ClusterLocation {
                kubeconfig: Some(nowhere),
                kubeconfig_files: Vec::new(),
                context: "c".to_owned(),
                namespace: "n".to_owned(),
                created: None,
            },
            expiry: EXPIRY,
            renewal: RENEWAL,
        };
        let line = Connection {
            setup,
            requests,
            pid: 0,
            // There is no process to kill.
            gone: watch::channel(true).1,
        };
        let guard = Reaper {
            connection: line,
            exit_expected: Arc::default(),
            leftovers: OnceLock::new(),
        };
        let response = tokio::select! {
            left = guard.teardown(teardown::DEFAULT_TIMEOUT) => panic!("returned before any response: {left:?}"),
            pending = asked.recv() => pending.unwrap().1,
        };
        let left = vec!["the namespace n".to_owned()];
        let done = Outcome {
            left: left.clone(),
            continues: true,
        };
        response.send(Ok(done)).unwrap();
        assert_eq!(guard.teardown(teardown::DEFAULT_TIMEOUT).await, left);
        assert!(asked.try_recv().is_err(), "the reaper must not get a second request");
    }
}
