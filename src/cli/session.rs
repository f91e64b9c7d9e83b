//! Sessions: networks that keep running between commands. Implements `up`, `status`, `inject`, `heal` and `down`.
//!
//! There is no daemon apart from the local supervisor. Each command attaches to the network
//! ([`trialnet_engine::SessionClient`]), acts and exits. Commands share the [`SessionState`], which is stored in the
//! run directory or in a Secret. A command locks the state before changing it, so the effects on each node and link
//! always derive from a single set of active faults.

mod up;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use trialnet_agent::registry;
use trialnet_agent::registry::{RunEntry, RunLiveness};
use trialnet_chain::{Chain, Registry, adapter};
use trialnet_engine::backend::{Deployer, Teardown};
use trialnet_engine::{Cancel, FaultSet, RenderInputs, SessionClient, StoredFault};
use trialnet_kubernetes::provider::Flags;
use trialnet_kubernetes::{Kubernetes, KubernetesOptions, provider};
use trialnet_local::Local;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::process::RunState;
use trialnet_model::record::{Record, TxEvent};
use trialnet_model::{Action, AgentRequirements, BackendKind, FaultDuration, Ms, NodeName, Plan, Step};
use trialnet_report::describe;
use trialnet_scenario::{ActiveFaultRef, Diagnostics, NetworkContext};
pub use up::{UpError, UpOptions, UpOutcome, check_supported, up};

use crate::run;

/// The file in the run directory that holds the [`SessionState`].
pub const STATE_FILE: &str = "session.json";
/// The file in the run directory that a command locks while it modifies the session.
const LOCK_FILE: &str = "session.lock";
/// Timeout for acquiring the session lock.
const LOCK_TIMEOUT: Ms = Ms::secs(60);
/// Timeout for a transaction to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for the RPC requests of `status`.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// API server timeout when a local session already exists.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for deleting a namespace.
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between SIGTERM and SIGKILL in `down`.
const GRACE: Ms = Ms::secs(2);

/// The persistent state of a session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionState {
    /// Always [`trialnet_model::FORMAT`].
    pub format: u32,
    /// The run ID.
    pub run: String,
    /// The network's plan, without steps.
    pub plan: Plan,
    /// The resources reserved and created for the network.
    pub resources: RenderInputs,
    /// The active faults.
    pub faults: Vec<SessionFault>,
    /// The nodes that were started.
    pub present: BTreeSet<NodeName>,
    /// When the session expires, as Unix time in milliseconds.
    pub until: u64,
}

/// An active fault and its timing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SessionFault {
    /// The fault.
    #[serde(flatten)]
    pub stored: StoredFault,
    /// When it was injected, as Unix time in milliseconds.
    pub since: u64,
    /// When the injecting command will revert it, as Unix time in milliseconds; `None` if it stays active until healed.
    pub ends: Option<u64>,
}

/// An error from `inject`.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The step is not valid for this network.
    #[error("{}", .0.summary())]
    Invalid(Box<Diagnostics>),
    /// An infrastructure error.
    #[error(transparent)]
    Infra(#[from] InfraError),
    /// A signal arrived before the effect was verified; any partial effect was reverted.
    #[error("interrupted; partial changes were reverted")]
    Interrupted,
}

impl SessionState {
    fn fault_state(&self) -> FaultSet {
        FaultSet {
            on: self.faults.iter().map(|fault| fault.stored.clone()).collect(),
            present: self.present.clone(),
        }
    }

    /// Updates the state from the fault controller. New faults get the current time as their start.
    fn update(&mut self, FaultSet { on, present }: FaultSet) {
        let now = unix_now();
        let before = std::mem::take(&mut self.faults);
        let known = |id: &str| before.iter().find(|fault| fault.stored.fault.id == id);
        self.faults = (on.into_iter())
            .map(|stored| {
                let (since, ends) = known(&stored.fault.id).map_or((now, None), |fault| (fault.since, fault.ends));
                SessionFault { stored, since, ends }
            })
            .collect();
        self.present = present;
    }

    fn adapter(&self) -> &'static dyn Chain {
        adapter(&self.plan.network.chain)
    }
}

/// A running session and its location.
#[derive(Clone, Debug)]
pub enum Session {
    /// On this host.
    Local(Box<RunEntry>),
    /// In a namespace of a cluster.
    Cluster(Box<trialnet_kubernetes::session::SessionNamespace>),
}

/// An exclusive lock on a session's state.
#[derive(Debug)]
enum Lock {
    /// A file lock, released when the file is closed.
    File { _file: File },
    /// A lock stored in the cluster, which must be released explicitly.
    Cluster(trialnet_kubernetes::session::SessionLock),
}

impl Session {
    /// Returns the scenario name.
    #[must_use]
    pub fn scenario(&self) -> &str {
        match self {
            Self::Local(entry) => &entry.scenario,
            Self::Cluster(session) => &session.scenario,
        }
    }

    /// Returns the run ID.
    #[must_use]
    pub fn run(&self) -> &str {
        match self {
            Self::Local(entry) => &entry.run,
            Self::Cluster(session) => &session.run,
        }
    }

    /// Describes the location: the run directory, or the namespace and context.
    #[must_use]
    pub fn location(&self) -> String {
        match self {
            Self::Local(entry) => entry.run_dir.display().to_string(),
            Self::Cluster(session) => format!("namespace {} in {}", session.namespace, session.context),
        }
    }

    /// Loads the session state.
    ///
    /// # Errors
    /// `infra/session-state` if it cannot be read.
    pub async fn load_state(&self) -> Result<SessionState, InfraError> {
        let source = match self {
            Self::Local(entry) => entry.run_dir.join(STATE_FILE).display().to_string(),
            Self::Cluster(session) => format!("the Secret in {}", session.namespace),
        };
        let read_error = |error: String| infra_error("infra/session-state", format!("cannot read {source}"), error);
        let text = match self {
            Self::Local(_) => tokio::fs::read_to_string(&source)
                .await
                .map_err(|error| read_error(error.to_string()))?,
            Self::Cluster(session) => session.load().await?,
        };
        let state: SessionState = serde_json::from_str(&text).map_err(|error| read_error(error.to_string()))?;
        let chain = &state.plan.network.chain;
        if Registry::current().get(chain).is_none() {
            return Err(read_error(format!("this build does not have the chain `{chain}`")));
        }
        Ok(state)
    }

    async fn save(&self, state: &SessionState) -> Result<(), InfraError> {
        match self {
            Self::Local(entry) => save_file(&entry.run_dir, state),
            Self::Cluster(session) => session.save(&state_json(state)?).await,
        }
    }

    async fn lock(&self) -> Result<Lock, InfraError> {
        let busy = |observed| infra_error("infra/session-busy", "cannot lock the network", observed);
        let entry = match self {
            Self::Local(entry) => entry,
            Self::Cluster(session) => {
                let stored = trialnet_engine::poll_until(LOCK_TIMEOUT, || session.try_lock()).await;
                return stored.map(Lock::Cluster).map_err(busy);
            }
        };
        let path = entry.run_dir.join(LOCK_FILE);
        let open_error =
            |error: std::io::Error| infra_error("infra/session-state", path.display().to_string(), error.to_string());
        let file = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(open_error)?;
        trialnet_engine::poll_until(LOCK_TIMEOUT, || async {
            file.try_lock()
                .map_err(|_| format!("{} is locked by another command", path.display()))
        })
        .await
        .map_err(busy)?;
        Ok(Lock::File { _file: file })
    }

    async fn unlock(&self, lock: Lock) {
        if let (Self::Cluster(session), Lock::Cluster(hold)) = (self, lock) {
            session.release(hold).await;
        }
    }

    /// Attaches to the network described by `state`. Its records are sent to `tell`.
    async fn attach(
        &self,
        exe: &Path,
        state: &SessionState,
        sender: mpsc::UnboundedSender<Record>,
    ) -> Result<Attachment, InfraError> {
        let adapter = state.adapter();
        let rendered = state.resources.render(&state.plan, adapter)?;
        let (specs, addresses) = (rendered.nodes.clone(), state.resources.addresses());
        let deployer: Arc<dyn Deployer> = match self {
            Self::Local(entry) => {
                Arc::new(Local::reattach(entry, exe.to_owned(), specs, addresses, sender.clone()).await?)
            }
            Self::Cluster(session) => {
                let links = trialnet_engine::all_links(&state.plan);
                let options = KubernetesOptions {
                    exe: exe.to_owned(),
                    run_dir: PathBuf::new(),
                    run_id: state.run.clone(),
                    scenario: state.plan.scenario.clone(),
                    settings: state.plan.kubernetes.clone(),
                    flags: Flags::default(),
                    persistence: state.plan.network.persistence,
                    lease: Ms(state.until.saturating_sub(unix_now())),
                    start: state.plan.timeouts.start,
                    voting: Vec::new(),
                    min_available: None,
                    agent_requirements: AgentRequirements::default(),
                    dedicated: BTreeSet::new(),
                    outages: false,
                };
                let network = Kubernetes::reattach(session, options, specs, (addresses, links), sender.clone());
                Arc::new(Box::pin(network).await?)
            }
        };
        let plan = Arc::new(state.plan.clone());
        let manual = SessionClient::new(
            plan,
            (&state.resources, &rendered),
            adapter,
            deployer.ops(),
            state.fault_state(),
            sender,
        )?;
        Ok(Attachment { manual, deployer })
    }
}

/// A connection to a session's network.
struct Attachment {
    manual: SessionClient,
    deployer: Arc<dyn Deployer>,
}

fn state_json(state: &SessionState) -> Result<String, InfraError> {
    serde_json::to_string(state).map_err(|error| {
        infra_error(
            "infra/session-state",
            "cannot serialize the session state",
            error.to_string(),
        )
    })
}

fn save_file(run_dir: &Path, state: &SessionState) -> Result<(), InfraError> {
    let path = run_dir.join(STATE_FILE);
    let temp_path = path.with_extension("draft");
    let written = serde_json::to_vec_pretty(state)
        .map_err(std::io::Error::from)
        .and_then(|bytes| std::fs::write(&temp_path, bytes))
        .and_then(|()| std::fs::rename(&temp_path, &path));
    written.map_err(|error| {
        infra_error(
            "infra/session-state",
            format!("cannot write {}", path.display()),
            error.to_string(),
        )
    })
}

/// Lists the sessions on this host and in the cluster.
///
/// # Errors
/// If an explicitly named cluster is unreachable or cannot list its namespaces.
pub async fn list_sessions(flags: &Flags) -> Result<Vec<Session>, InfraError> {
    let is_session = |entry: &RunEntry| entry.session && entry.cluster.is_none() && entry.liveness() == RunLiveness::Up;
    let entries = registry::list_runs().into_iter().filter(is_session);
    let mut sessions: Vec<Session> = entries.map(|entry| Session::Local(Box::new(entry))).collect();
    // A local session is probably the intended one, so do not wait long for the cluster.
    let timeout = if sessions.is_empty() {
        provider::API_SERVER_TIMEOUT
    } else {
        CLUSTER_TIMEOUT
    };
    let namespaces = Box::pin(trialnet_kubernetes::session::list_sessions(flags, timeout)).await?;
    sessions.extend(
        namespaces
            .into_iter()
            .map(|session| Session::Cluster(Box::new(session))),
    );
    Ok(sessions)
}

/// Returns the sessions that match `name` by scenario name or run ID, or else by run ID prefix. `None` matches all.
fn matching_sessions<'a>(all: &'a [Session], name: Option<&str>) -> Vec<&'a Session> {
    let Some(name) = name else {
        return all.iter().collect();
    };
    let exact: Vec<&Session> = all
        .iter()
        .filter(|session| session.run() == name || session.scenario() == name)
        .collect();
    if !exact.is_empty() {
        return exact;
    }
    all.iter().filter(|session| session.run().starts_with(name)).collect()
}

/// Returns the session that matches `name`; without a name, the only session.
///
/// # Errors
/// If no session or several sessions match. The message lists the candidates.
pub fn find(all: &[Session], name: Option<&str>) -> Result<Session, InfraError> {
    let listed = |sessions: &[&Session]| {
        let lines = sessions
            .iter()
            .map(|session| format!("{} (run {}, {})", session.scenario(), session.run(), session.location()));
        lines.collect::<Vec<_>>().join(", ")
    };
    match matching_sessions(all, name).as_slice() {
        [one] => Ok((*one).clone()),
        [] => {
            let expected = name.map_or_else(
                || "no network found".to_owned(),
                |name| format!("network {name} not found"),
            );
            let observed = if all.is_empty() {
                "none is running; start one with `trialnet up FILE`".to_owned()
            } else {
                format!("running networks are {}", listed(&all.iter().collect::<Vec<_>>()))
            };
            Err(infra_error("infra/session-not-found", expected, observed))
        }
        several => Err(infra_error(
            "infra/session-ambiguous",
            "several networks match",
            format!("pass the run ID of one of {}", listed(several)),
        )),
    }
}

/// Returns whether `name` matches a session. The first argument of `heal` can be a session or a fault ID.
#[must_use]
pub fn is_session_name(all: &[Session], name: &str) -> bool {
    !matching_sessions(all, Some(name)).is_empty()
}

/// The result of `inject`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Injected {
    /// The fault's ID, if the step left a fault active.
    pub active_fault: Option<String>,
    /// The active fault's duration, if it has one.
    pub duration: Option<Ms>,
    /// Whether a transaction was accepted but not committed within 30 seconds.
    pub uncommitted: bool,
}

/// Runs one scenario step and waits until its effect is verified. `step` is the step's text and an optional fault ID. A
/// fault with a duration stays active until the caller heals it.
///
/// # Errors
/// If the step is invalid or fails. Any partial effect is reverted.
pub async fn inject(
    session: &Session,
    exe: &Path,
    step: (&str, Option<&str>),
    cancel: &Cancel,
    sender: mpsc::UnboundedSender<Record>,
) -> Result<Injected, SessionError> {
    let lock = session.lock().await?;
    let done = Box::pin(inject_locked(session, exe, step, cancel, sender)).await;
    session.unlock(lock).await;
    done
}

async fn inject_locked(
    session: &Session,
    exe: &Path,
    (text, id): (&str, Option<&str>),
    cancel: &Cancel,
    sender: mpsc::UnboundedSender<Record>,
) -> Result<Injected, SessionError> {
    let mut state = session.load_state().await?;
    let (step, duration) = take_duration(parse_step(&state, text, id)?);
    let (records, committed) = watch_commits(sender);
    let Attachment { manual, deployer } = Box::pin(session.attach(exe, &state, records)).await?;
    let fault = match &step.action {
        Action::Fault(fault) => Some(fault.clone()),
        _ => None,
    };
    if let Some(fault) = &fault
        && fault.duration != FaultDuration::Immediate
    {
        // Save the fault before injecting it, so that it can be healed even if this process dies.
        let targets = fault.targets.nodes().to_vec();
        let started = BTreeSet::new();
        let stored = StoredFault {
            fault: fault.clone(),
            targets,
            started,
        };
        let (since, ends) = (unix_now(), duration.map(|duration| unix_now() + duration.0));
        let mut intended = state.clone();
        intended.faults.push(SessionFault { stored, since, ends });
        session.save(&intended).await?;
    }
    let done = tokio::select! {
        done = manual.act(&step) => done.map_err(SessionError::from),
        () = cancel.stop.cancelled() => Err(SessionError::Interrupted),
    };
    if let Some(fault) = &fault
        && (done.is_err() || state.plan.auto_restarts(fault))
    {
        // Wait for the kubelet to restart the targets, or revert a failed injection.
        let healed = manual.heal(vec![fault.id.clone()]).await;
        if let Err(error) = healed {
            // The saved state still lists the fault, so `heal` can retry.
            return Err(error.into());
        }
    }
    state.update(manual.fault_set().await?);
    let on = fault
        .map(|fault| fault.id)
        .filter(|id| state.faults.iter().any(|fault| fault.stored.fault.id == *id));
    if let Some(fault) = state
        .faults
        .iter_mut()
        .find(|fault| Some(&fault.stored.fault.id) == on.as_ref())
    {
        fault.ends = duration.map(|duration| unix_now() + duration.0);
    }
    session.save(&state).await?;
    done?;
    let uncommitted = matches!(step.action, Action::Tx(_)) && !wait_for_commit(committed).await;
    drop((manual, deployer));
    Ok(Injected {
        duration: duration.filter(|_| on.is_some()),
        active_fault: on,
        uncommitted,
    })
}

/// Forwards records to `tell`, and returns a flag that is set when a transaction is committed.
fn watch_commits(sender: mpsc::UnboundedSender<Record>) -> (mpsc::UnboundedSender<Record>, watch::Receiver<bool>) {
    let (records, mut receiver) = mpsc::unbounded_channel();
    let (committed_tx, committed) = watch::channel(false);
    tokio::spawn(async move {
        while let Some(record) = receiver.recv().await {
            let event = match &record {
                Record::Tx { event, .. } => Some(event),
                _ => None,
            };
            if matches!(event, Some(TxEvent::Committed { .. })) {
                committed_tx.send_replace(true);
            }
            drop(sender.send(record));
        }
    });
    (records, committed)
}

async fn wait_for_commit(mut committed: watch::Receiver<bool>) -> bool {
    let observed = committed.wait_for(|committed| *committed);
    matches!(tokio::time::timeout(COMMIT_TIMEOUT, observed).await, Ok(Ok(_)))
}

/// Removes the duration from a step's fault and returns it separately, because the caller has to revert the fault.
fn take_duration(mut step: Step) -> (Step, Option<Ms>) {
    let mut duration = None;
    if let Action::Fault(fault) = &mut step.action
        && let FaultDuration::For(time) = fault.duration
    {
        fault.duration = FaultDuration::UntilHealed;
        duration = Some(time);
    }
    (step, duration)
}

fn parse_step(state: &SessionState, text: &str, id: Option<&str>) -> Result<Step, SessionError> {
    let left = |fault: &SessionFault| {
        let StoredFault { targets, started, .. } = &fault.stored;
        targets
            .iter()
            .filter(|node| !started.contains(*node))
            .cloned()
            .collect()
    };
    let on = state.faults.iter().map(|fault| ActiveFaultRef {
        fault: &fault.stored.fault,
        targets: left(fault),
    });
    let given = NetworkContext {
        plan: &state.plan,
        started: &state.present,
        active: on.collect(),
    };
    let options = trialnet_scenario::Options {
        seed: Some(state.plan.seed),
        backend: state.plan.backend,
        capabilities: run::capabilities(state.plan.backend),
    };
    trialnet_scenario::load_step("the step", text, id, &given, &options)
        .map_err(|problems| SessionError::Invalid(Box::new(problems)))
}

/// Reverts the faults in `ids` (`None`: all) and waits until the reverts are verified. Returns the healed IDs.
///
/// # Errors
/// If a fault is not active or cannot be reverted.
pub async fn heal(
    session: &Session,
    exe: &Path,
    ids: Option<&[String]>,
    sender: mpsc::UnboundedSender<Record>,
) -> Result<Vec<String>, InfraError> {
    let lock = session.lock().await?;
    let done = Box::pin(heal_locked(session, exe, ids, sender)).await;
    session.unlock(lock).await;
    done
}

async fn heal_locked(
    session: &Session,
    exe: &Path,
    ids: Option<&[String]>,
    sender: mpsc::UnboundedSender<Record>,
) -> Result<Vec<String>, InfraError> {
    let mut state = session.load_state().await?;
    let active: Vec<String> = state.faults.iter().map(|fault| fault.stored.fault.id.clone()).collect();
    let healed: Vec<String> = match ids {
        None => active.clone(),
        Some(ids) => ids.to_vec(),
    };
    if let Some(unknown) = healed.iter().find(|id| !active.contains(id)) {
        let observed = if active.is_empty() {
            "none".to_owned()
        } else {
            active.join(", ")
        };
        let expected = format!("fault {unknown} is not active");
        return Err(infra_error(
            "infra/session-fault",
            expected,
            format!("active faults: {observed}"),
        ));
    }
    if healed.is_empty() {
        return Ok(healed);
    }
    // Heal in injection order, regardless of the order of `ids`.
    let order = active.into_iter().filter(|id| healed.contains(id)).collect();
    let Attachment { manual, deployer } = Box::pin(session.attach(exe, &state, sender)).await?;
    // On failure, the saved state still lists the faults, so `heal` can retry.
    manual.heal(order).await?;
    state.update(manual.fault_set().await?);
    session.save(&state).await?;
    drop((manual, deployer));
    Ok(healed)
}

/// Removes a session and all its resources. Returns descriptions of those that could not be removed.
///
/// # Errors
/// If the network is unreachable.
pub async fn down(session: &Session, exe: &Path) -> Result<Vec<String>, InfraError> {
    let entry = match session {
        Session::Local(entry) => entry,
        Session::Cluster(session) => return Ok(session.remove(DELETE_TIMEOUT).await),
    };
    let (sender, _) = mpsc::unbounded_channel();
    // Removal does not need the session state, so an unreadable state does not block it.
    let local = Local::reattach(
        entry,
        exe.to_owned(),
        Vec::new(),
        trialnet_model::spec::Addresses::default(),
        sender,
    )
    .await?;
    let teardown = Teardown {
        grace: GRACE,
        keep_homes: false,
    };
    let left = local.destroy(teardown).await;
    if left.is_empty() {
        for file in [STATE_FILE, LOCK_FILE] {
            // Stale files are harmless: the registry is authoritative.
            drop(std::fs::remove_file(entry.run_dir.join(file)));
        }
    }
    Ok(left)
}

/// The current status of a session.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Status {
    /// The scenario's name.
    pub scenario: String,
    /// The run ID.
    pub run: String,
    /// The backend.
    pub backend: BackendKind,
    /// The run directory or, in a cluster, the namespace.
    pub location: String,
    /// When the session expires, as Unix time in milliseconds.
    pub until: u64,
    /// The nodes, in plan order.
    pub nodes: Vec<NodeStatus>,
    /// The active faults, in injection order.
    pub faults: Vec<FaultStatus>,
}

/// The current status of a node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeStatus {
    /// The node name.
    pub name: NodeName,
    /// `running`, `paused`, `down`, `not started` or `unknown`; with several components, the worst state.
    pub state: &'static str,
    /// The PID of its first component.
    pub pid: Option<u32>,
    /// Its pod's UID.
    pub pod: Option<String>,
    /// The reported height.
    pub height: Option<u64>,
    /// The reported number of peers.
    pub peers: Option<u64>,
    /// The reported version.
    pub version: Option<String>,
    /// The RPC URL from this host. A port-forward is valid only while this process runs.
    pub rpc: Option<String>,
    /// The error that left some fields unknown.
    pub reason: Option<String>,
}

/// The status of an active fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FaultStatus {
    /// The fault ID.
    pub id: String,
    /// A description of the fault.
    pub description: String,
    /// The nodes that are still affected.
    pub targets: Vec<NodeName>,
    /// Time since injection, in milliseconds.
    pub since: Ms,
    /// Time until the injecting command reverts it; `None` if it has no duration.
    pub ends_in: Option<Ms>,
    /// Whether the revert is overdue: the injecting command is gone, so only `heal` will revert the fault.
    pub overdue: bool,
}

/// Returns the current status of a session.
///
/// # Errors
/// If the network is unreachable.
pub async fn status(session: &Session, exe: &Path) -> Result<Status, InfraError> {
    let state = session.load_state().await?;
    let (sender, _receiver) = mpsc::unbounded_channel();
    let Attachment { manual, deployer } = Box::pin(session.attach(exe, &state, sender)).await?;
    let queries = state
        .plan
        .network
        .nodes
        .iter()
        .map(|node| node_status(&manual, &state, &node.name));
    let nodes = futures::future::join_all(queries).await;
    drop((manual, deployer));
    let now = unix_now();
    let faults = state
        .faults
        .iter()
        .map(|SessionFault { stored, since, ends }| FaultStatus {
            id: stored.fault.id.clone(),
            description: describe::describe_fault(&stored.fault),
            targets: (stored.targets.iter())
                .filter(|node| !stored.started.contains(*node))
                .cloned()
                .collect(),
            since: Ms(now.saturating_sub(*since)),
            ends_in: ends.map(|ends| Ms(ends.saturating_sub(now))),
            overdue: ends.is_some_and(|ends| ends + 5_000 < now),
        });
    Ok(Status {
        scenario: session.scenario().to_owned(),
        run: session.run().to_owned(),
        backend: state.plan.backend,
        location: session.location(),
        until: state.until,
        nodes,
        faults: faults.collect(),
    })
}

async fn node_status(manual: &SessionClient, state: &SessionState, name: &str) -> NodeStatus {
    let mut observed = NodeStatus {
        name: name.to_owned(),
        state: "unknown",
        pid: None,
        pod: None,
        height: None,
        peers: None,
        version: None,
        rpc: manual.address(name).map(|address| format!("http://{address}")),
        reason: None,
    };
    match manual.ops().nodes.state(name).await {
        Ok(node) => {
            let any = |run| node.components.iter().any(|component| component.run == run);
            observed.state = if !state.present.contains(name) {
                "not started"
            } else if any(RunState::Gone) {
                "down"
            } else if any(RunState::Paused) {
                "paused"
            } else {
                "running"
            };
            let first = node.components.first();
            observed.pid = first
                .filter(|component| component.run != RunState::Gone)
                .and_then(|c| c.pid);
            observed.pod = first.and_then(|component| Some(component.container.as_ref()?.pod_uid.clone()));
        }
        Err(infra) => observed.reason = Some(infra.to_string()),
    }
    let Some(rpc) = manual.rpc(name).filter(|_| observed.state == "running") else {
        return observed;
    };
    let (status, peers) = tokio::join!(
        tokio::time::timeout(RPC_TIMEOUT, rpc.status()),
        tokio::time::timeout(RPC_TIMEOUT, rpc.peers())
    );
    match status {
        Ok(Ok(status)) => {
            observed.height = Some(status.height);
            observed.version = Some(status.version);
        }
        Ok(Err(error)) => observed.reason = Some(error.to_string()),
        Err(_) => observed.reason = Some(format!("no response within {}", Ms::from(RPC_TIMEOUT))),
    }
    if let Ok(Ok(peers)) = peers {
        observed.peers = Some(peers.count);
    }
    observed
}

/// Returns the components of a node, or only `component` if given.
///
/// # Errors
/// If the node or component does not exist.
pub async fn components(session: &Session, node: &str, component: Option<&str>) -> Result<Vec<String>, InfraError> {
    let state = session.load_state().await?;
    let known: Vec<&str> = (state.plan.network.nodes.iter())
        .map(|node| node.name.as_str())
        .collect();
    if !known.contains(&node) {
        let observed = format!("the network has {}", known.join(", "));
        return Err(infra_error(
            "infra/session-not-found",
            format!("unknown node {node}"),
            observed,
        ));
    }
    let all = state.adapter().layout(&state.plan.network).components;
    let is_selected = |name: &&str| component.is_none_or(|component| component == *name);
    let selected: Vec<String> = all.iter().copied().filter(is_selected).map(str::to_owned).collect();
    if selected.is_empty() {
        let observed = format!("the node has {}", all.join(", "));
        let expected = format!("unknown component {} of {node}", component.unwrap_or_default());
        return Err(infra_error("infra/session-not-found", expected, observed));
    }
    Ok(selected)
}

/// Returns the Unix time in milliseconds.
fn unix_now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ms::from(now).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_transaction_is_not_committed_when_the_records_end() {
        assert!(!wait_for_commit(watch::channel(false).1).await);
        assert!(wait_for_commit(watch::channel(true).1).await);
    }
}
