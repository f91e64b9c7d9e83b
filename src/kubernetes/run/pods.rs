//! The pods of a run's nodes, whether trialnet has created them or not.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use trialnet_agent::data::files::log_path;
use trialnet_agent::runner::{Task, run_on_host};
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::Record;
use trialnet_model::record::process::{ContainerIdentity, Replacement};
use trialnet_model::sync::lock;
use trialnet_model::{NodeName, PORT_FORWARD_TIMEOUT, Removal};
use trialnet_rpc::endpoint::Endpoint;
use trialnet_tasks as tasks;

use crate::api::Api;
use crate::api::deletions::Deletions;
use crate::api::logs::{self, LogGap, Logs};
use crate::api::port_forward::{self, PortForward};
use crate::api::watch::{NamespaceView, Pod, PodWatcher};
use crate::objects::RunScope;

/// Watches, connects to and removes the pods of a run's nodes.
pub(crate) struct RunPods {
    pub(crate) api: Api,
    pub(crate) scope: RunScope,
    pub(crate) watcher: PodWatcher,
    pub(crate) addresses: Addresses,
    pub(crate) records: mpsc::UnboundedSender<Record>,
    pub(crate) deletions: Arc<Deletions>,
    run_dir: PathBuf,
    /// Trialnet's executable and the run ID, for commands on the host.
    pub(super) host: (PathBuf, String),
    logs: Option<Logs>,
    /// Port-forwards, by node and port name.
    port_forwards: Mutex<BTreeMap<(NodeName, String), PortForward>>,
    stopping: CancellationToken,
}

impl RunPods {
    /// Creates the handle to the pods that `watcher` sees. Logs are collected only after [`Self::tracked`].
    pub(crate) fn new(
        api: &Api,
        watcher: PodWatcher,
        addresses: Addresses,
        records: mpsc::UnboundedSender<Record>,
    ) -> Self {
        Self {
            api: api.clone(),
            scope: watcher.with_view(|view| view.scope.clone()),
            deletions: Deletions::new(api.clone(), watcher.clone(), records.clone()).into(),
            watcher,
            addresses,
            records,
            run_dir: PathBuf::new(),
            host: (PathBuf::new(), String::new()),
            logs: None,
            port_forwards: Mutex::default(),
            stopping: CancellationToken::new(),
        }
    }

    /// Starts saving the pods' logs in `run_dir`, and reporting pod deletions that no step requested.
    pub(super) fn tracked(mut self, run_dir: &Path, stopping: CancellationToken) -> Result<Self, InfraError> {
        let logs = Logs::spawn(
            self.api.client().clone(),
            &self.scope.namespace,
            self.watcher.clone(),
            run_dir,
        );
        self.logs = Some(logs.context(InfraCode::RunDirectory, "cannot create the log files")?);
        self.run_dir = run_dir.to_owned();
        self.stopping = stopping;
        let deletions = Arc::clone(&self.deletions);
        self.spawn(async move { deletions.watch().await });
        Ok(self)
    }

    /// Runs a background task until the teardown begins.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<Option<()>> {
        tasks::spawn(self.stopping.clone().run_until_cancelled_owned(task))
    }

    pub(crate) fn record(&self, record: impl Into<Record>) {
        // The receiver is closed once the run is over.
        drop(self.records.send(record.into()));
    }

    pub(crate) fn require_pod(&self, node: &NodeName) -> Result<Pod, InfraError> {
        let pod = self.watcher.pod_of(node);
        pod.ok_or_else(|| InfraError::new(InfraCode::Io, format!("{node} currently has no pod")).on_node(node))
    }

    /// Deletes or evicts a pod for a scenario step, without reporting that as an external deletion.
    pub(crate) async fn remove(&self, pod: &Pod, how: Removal) -> Result<(), InfraError> {
        let removal = self.api.remove_pod(pod, how);
        Ok(self.deletions.expect_while(&pod.uid, removal).await?)
    }

    /// Resolves when a node's pod is replaced or deleted, or one of the named `containers` exits or restarts.
    pub(crate) async fn wait_for_replacement(&self, node: &NodeName, containers: &[String]) -> Replacement {
        let mut watcher = self.watcher.clone();
        let before = watcher.with_view(|view| identities(view, node, containers));
        loop {
            let now = watcher.with_view(|view| identities(view, node, containers));
            for (before, now) in before.iter().zip(&now) {
                if let Some(replacement) = replacement(before.as_ref(), now.as_ref()) {
                    return replacement;
                }
            }
            watcher.changed().await;
        }
    }

    /// Returns a local address that is port-forwarded to a node's named port, even after its pod is replaced.
    /// `tunnel_port` is that of the supervisor which carries the connections, if the pod has one.
    pub(crate) fn endpoint(
        &self,
        node: &NodeName,
        port: &str,
        tunnel_port: Option<u16>,
    ) -> Result<Endpoint, InfraError> {
        let mut forwards = lock(&self.port_forwards);
        let entry = match forwards.entry((node.to_owned(), port.to_owned())) {
            Entry::Occupied(open) => return Ok(open.get().endpoint()),
            Entry::Vacant(entry) => entry,
        };
        let Some(&number) = self.addresses.nodes.get(node).and_then(|node| node.ports.get(port)) else {
            return Err(InfraError::new(InfraCode::Io, format!("{node} has no port {port}")).on_node(node));
        };
        let client = self.api.client().clone();
        let limit = PORT_FORWARD_TIMEOUT.max(self.api.limit().duration().into());
        let watcher = self.watcher.clone();
        let name = node.to_owned();
        let own = self.scope.pod_name(node);
        let forward =
            port_forward::open_dynamic(client, &self.scope.namespace, number, tunnel_port, limit, move || {
                // The pod of an attached node may change its name when it is replaced.
                let attached = watcher.with_view(|view| Some(view.bindings.get(&name)?.pod.clone()));
                attached.unwrap_or_else(|| own.clone())
            })?;
        Ok(entry.insert(forward).endpoint())
    }

    pub(crate) async fn exec_on_host(&self, exec: &Exec, directory: &Path) -> Result<ExecOutput, InfraError> {
        let (exe, run) = &self.host;
        Ok(run_on_host(exe, run, Task::from_exec(exec, directory)).await?.last)
    }

    pub(crate) fn log(&self, node: &NodeName, container: &str) -> PathBuf {
        log_path(&self.run_dir, node, container)
    }

    /// Waits until a node's log files contain everything that its containers have written so far.
    pub(crate) async fn sync_logs(&self, node: &NodeName) -> Result<(), InfraError> {
        let synced = match &self.logs {
            Some(logs) => logs.sync(node).await,
            None => Err(LogGap::Stopped),
        };
        synced.map_err(|gap| InfraError::new(InfraCode::Io, gap.to_string()))
    }

    /// Saves the namespace's objects in the run directory. Failures are only logged.
    pub(crate) async fn dump(&self, api: &Api) {
        for error in Box::pin(logs::dump(api, &self.scope, &self.run_dir)).await {
            tracing::debug!("{error}");
        }
    }

    /// Returns how long the teardown waits for the last log lines, and for the copies of the objects. The verdict does
    /// not depend on them, so a lost cluster must not delay it by the whole limit.
    fn evidence_timeout(&self) -> Duration {
        self.api.limit().duration() / 10
    }

    /// Prepares for the namespace's deletion: pods deleted from now on are no longer saved in the run directory. If
    /// `dump` is set, first saves all of the namespace's objects there.
    pub(crate) async fn begin_teardown(&self, dump: bool) {
        if dump {
            drop(tokio::time::timeout(self.evidence_timeout(), self.dump(&self.api)).await);
        }
        if let Some(logs) = &self.logs {
            logs.begin_teardown();
        }
    }

    /// Copies the last log lines into the run directory, stops the log streams, and closes the port-forwards.
    pub(crate) async fn close(&self) {
        if let Some(logs) = &self.logs {
            for gap in logs.finish(self.evidence_timeout()).await {
                tracing::debug!("a log may be missing lines: {gap}");
            }
        }
        lock(&self.port_forwards).clear();
    }
}

/// Returns the identity of each of a node's `containers`, and whether it is running; `None` if it does not exist.
fn identities(view: &NamespaceView, node: &NodeName, containers: &[String]) -> Vec<Option<(ContainerIdentity, bool)>> {
    let pod = view.pod_of(node);
    containers.iter().map(|name| pod?.identity(name)).collect()
}

/// Returns how a container changed between two observations, such as by a restart; `None` if it did not change.
///
/// Each observation is the container's identity and whether it is running, or `None` if the container did not exist.
fn replacement(
    before: Option<&(ContainerIdentity, bool)>,
    now: Option<&(ContainerIdentity, bool)>,
) -> Option<Replacement> {
    Some(match (before, now) {
        (Some((before, _)), None) => Replacement::PodDeleted {
            old: before.pod_uid.clone(),
        },
        (Some((before, _)), Some((now, _))) if before.pod_uid != now.pod_uid => Replacement::PodReplaced {
            old: before.pod_uid.clone(),
            new: now.pod_uid.clone(),
        },
        (Some((before, _)), Some((now, _))) if before.container_id != now.container_id => {
            Replacement::ContainerRestarted { restarts: now.restarts }
        }
        (Some((_, true)), Some((_, false))) => Replacement::ContainerExited,
        (None, Some((now, true))) => Replacement::PodCreated {
            new: now.pod_uid.clone(),
        },
        _ => return None,
    })
}
