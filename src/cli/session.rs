//! Sessions: networks that `trialnet up` leaves running for later commands.
//!
//! No daemon manages a session. Each command connects to the network ([`SessionClient`]), acts and exits. The commands
//! share a [`SessionState`], stored in the run directory or in a Secret, so any computer with access to the cluster can
//! take over a session. A command locks the state before changing it, so that concurrent commands agree on the set of
//! active faults.

mod faults;
mod state;
mod status;
mod up;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backon::{ConstantBuilder, Retryable};
use itertools::Itertools;
use tokio::sync::mpsc::{self, UnboundedSender};
use trialnet_agent::registry::{self, RunEntry, RunLiveness};
use trialnet_engine::SessionClient;
use trialnet_engine::backend::{Deployer, Teardown};
use trialnet_kubernetes::provider::{self, Flags};
use trialnet_kubernetes::session::SessionNamespace;
use trialnet_local::Local;
use trialnet_model::Ms;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::record::Record;
use trialnet_model::spec::Addresses;

use self::state::SessionState;
pub(crate) use self::up::{UpOutcome, up};

/// The file in the run directory that holds the [`SessionState`].
const STATE_FILE: &str = "session.json";
/// The file in the run directory that a command locks while it modifies the session.
const LOCK_FILE: &str = "session.lock";
/// How long a command waits for another command to release the lock on the session's state.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to acquire the session lock.
const LOCK_INTERVAL: Duration = Duration::from_millis(100);
/// The short API server timeout for listing a cluster's sessions. It applies if this host has a local session, because
/// the command is then probably meant for that session.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for deleting a namespace.
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that local nodes get to exit between SIGTERM and SIGKILL in `trialnet down`.
const GRACE: Ms = Ms::secs(2);

/// A network that `trialnet up` left running, on this host or in a cluster.
#[derive(Clone, Debug)]
pub(crate) enum Session {
    /// A session whose nodes are processes on this host.
    Local(Box<RunEntry>),
    /// A session whose nodes are pods in a namespace of a cluster.
    Cluster(Box<SessionNamespace>),
}

impl Session {
    pub(crate) fn scenario(&self) -> &str {
        match self {
            Self::Local(entry) => &entry.scenario,
            Self::Cluster(session) => &session.scenario,
        }
    }

    pub(crate) fn run(&self) -> &str {
        match self {
            Self::Local(entry) => &entry.run,
            Self::Cluster(session) => &session.run,
        }
    }

    /// Describes where the session is: its run directory, or its namespace and kubeconfig context.
    fn location(&self) -> String {
        match self {
            Self::Local(entry) => entry.run_dir.display().to_string(),
            Self::Cluster(session) => format!("namespace {} in {}", session.namespace, session.context),
        }
    }

    pub(crate) async fn load_state(&self) -> Result<SessionState, InfraError> {
        let failure = format!("cannot read the session state in {}", self.location());
        let text = match self {
            Self::Local(entry) => {
                fs_err::read_to_string(entry.run_dir.join(STATE_FILE)).context(InfraCode::SessionState, &failure)?
            }
            Self::Cluster(session) => session.load().await?,
        };
        SessionState::parse(&text).context(InfraCode::SessionState, failure)
    }

    async fn save(&self, state: &SessionState) -> Result<(), InfraError> {
        match self {
            Self::Local(entry) => state.save_file(&entry.run_dir),
            Self::Cluster(session) => session.save(&state.to_json()).await,
        }
    }

    /// Runs `action` while holding the exclusive lock on the session's state.
    async fn with_lock<T>(&self, action: impl Future<Output = T>) -> Result<T, InfraError> {
        let busy = "cannot lock the session state";
        match self {
            Self::Local(entry) => {
                let path = entry.run_dir.join(LOCK_FILE);
                let file = fs_err::OpenOptions::new().create(true).append(true).open(&path);
                // Closing the file releases the lock.
                let file = file.context(InfraCode::SessionState, busy)?;
                let acquired = retry_lock(|| async { file.file().try_lock() }).await;
                acquired.context(
                    InfraCode::SessionBusy,
                    format!("{} is locked by another command", path.display()),
                )?;
                Ok(action.await)
            }
            Self::Cluster(session) => {
                let lock = retry_lock(|| session.try_lock()).await;
                let lock = lock.context(InfraCode::SessionBusy, busy)?;
                let result = action.await;
                session.release(lock).await;
                Ok(result)
            }
        }
    }

    /// Connects to the running network that `state` describes. The returned client sends its records, such as the
    /// progress of faults, to `records`.
    async fn attach(
        &self,
        exe: &Path,
        state: &SessionState,
        records: UnboundedSender<Record>,
    ) -> Result<SessionClient, InfraError> {
        let (plan, chain) = (&state.plan, state.chain());
        let rendered = state.resources.render(plan, chain)?;
        let (specs, addresses) = (rendered.nodes.clone(), state.resources.addresses());
        let ops = match self {
            Self::Local(entry) => Local::reattach(entry, exe.to_owned(), specs, addresses, records.clone())
                .await?
                .ops(),
            Self::Cluster(session) => {
                Box::pin(session.reattach(&specs, addresses, plan.kubernetes.link_faults, records.clone())).await?
            }
        };
        let (plan, network) = (Arc::new(plan.clone()), (&state.resources, &rendered));
        SessionClient::new(plan, network, chain, ops, state.fault_set(), records)
    }

    /// Removes the session and all its resources. Returns descriptions of those that could not be removed.
    pub(crate) async fn down(&self, exe: &Path) -> Result<Vec<String>, InfraError> {
        let entry = match self {
            Self::Local(entry) => entry,
            Self::Cluster(session) => return Ok(session.remove(DELETE_TIMEOUT).await),
        };
        let (records, _) = mpsc::unbounded_channel();
        // Removal does not need the session state, so an unreadable state does not block it.
        let local = Local::reattach(entry, exe.to_owned(), Vec::new(), Addresses::default(), records).await?;
        let leftovers = local.destroy(teardown(GRACE)).await;
        if leftovers.is_empty() {
            for file in [STATE_FILE, LOCK_FILE] {
                // Stale files are harmless: the registry is authoritative.
                drop(std::fs::remove_file(entry.run_dir.join(file)));
            }
        }
        Ok(leftovers)
    }
}

/// Calls `attempt` until it acquires its lock or [`LOCK_TIMEOUT`] has passed.
async fn retry_lock<T, E, F: Future<Output = Result<T, E>>>(attempt: impl FnMut() -> F) -> Result<T, E> {
    let start = Instant::now();
    let backoff = ConstantBuilder::new().with_delay(LOCK_INTERVAL).without_max_times();
    attempt.retry(backoff).when(|_| start.elapsed() < LOCK_TIMEOUT).await
}

/// Returns teardown options that delete the node data and give each node `grace` to exit before it is killed.
const fn teardown(grace: Ms) -> Teardown {
    Teardown {
        grace,
        keep_homes: false,
    }
}

/// The sessions (networks started by `trialnet up`) on this host and in the selected cluster.
pub(crate) struct Sessions(pub(crate) Vec<Session>);

impl Sessions {
    /// Lists the sessions. Fails if an explicitly named cluster is unreachable or cannot list its namespaces.
    pub(crate) async fn list(flags: &Flags) -> Result<Self, InfraError> {
        let mut local = registry::list_runs();
        local.retain(|entry| entry.session && entry.cluster.is_none() && entry.liveness() == RunLiveness::Up);
        // A local session is probably the intended one, so do not wait long for the cluster.
        let timeout = if local.is_empty() {
            provider::API_SERVER_TIMEOUT
        } else {
            CLUSTER_TIMEOUT
        };
        let namespaces = Box::pin(trialnet_kubernetes::session::list_sessions(flags, timeout)).await?;
        let local = local.into_iter().map(Box::new).map(Session::Local);
        let in_cluster = namespaces.into_iter().map(Box::new).map(Session::Cluster);
        Ok(Self(local.chain(in_cluster).collect()))
    }

    /// Returns the sessions whose scenario name or run ID is `name`, or else the sessions whose run ID starts with
    /// `name`.
    pub(crate) fn matching(&self, name: &str) -> Vec<&Session> {
        let is_exact = |session: &&Session| session.run() == name || session.scenario() == name;
        if self.0.iter().any(|session| is_exact(&session)) {
            return self.0.iter().filter(is_exact).collect();
        }
        self.0.iter().filter(|other| other.run().starts_with(name)).collect()
    }

    /// Returns the session that matches `name`; without a name, the only session. The error lists the candidates.
    pub(crate) fn find(&self, name: Option<&str>) -> Result<&Session, InfraError> {
        let describe =
            |session: &Session| format!("{} (run {}, {})", session.scenario(), session.run(), session.location());
        match name.map_or_else(|| self.0.iter().collect(), |name| self.matching(name))[..] {
            [session] => Ok(session),
            [] => {
                let problem = name.map_or("no network found".to_owned(), |name| {
                    format!("network {name} not found")
                });
                let help = match self.0.iter().map(describe).join(", ") {
                    running if running.is_empty() => {
                        "no network is running; start one with `trialnet up FILE`".to_owned()
                    }
                    running => format!("running networks are {running}"),
                };
                Err(InfraError::new(InfraCode::SessionNotFound, problem).with_help(help))
            }
            ref several => {
                let help = format!(
                    "pass the run ID of one of these networks: {}",
                    several.iter().copied().map(describe).join(", ")
                );
                Err(InfraError::new(InfraCode::SessionAmbiguous, "several networks match").with_help(help))
            }
        }
    }

    /// Parses the command-line arguments `[NAME] VALUE`. Returns the session called `NAME`, or the only session if
    /// `NAME` is omitted, together with `VALUE`.
    pub(crate) fn find_with_value<'a>(&self, args: &'a [String]) -> Result<(&Session, &'a str), InfraError> {
        let mut args = args.iter().rev().map(String::as_str);
        let value = args.next().unwrap_or_default();
        Ok((self.find(args.next())?, value))
    }
}
