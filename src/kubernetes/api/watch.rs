//! Watches on a namespace's pods and events, which keep a [`NamespaceView`] up to date.

pub(crate) mod bindings;
mod diagnose;
mod kubelet;
mod pod;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use backon::ExponentialBuilder;
use futures::StreamExt;
use itertools::Itertools as _;
use k8s_openapi::api::core::v1;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, ExponentialBackoff};
use kube::{Api, Client};
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::{Ms, NodeName};
use trialnet_tasks as tasks;

pub use self::bindings::{PodBindings, PodGroup};
pub use self::diagnose::{CrashedContainer, PodError};
pub use self::pod::{Container, Event, Pod, State, Terminated};
pub(crate) use self::pod::{convert_pod, strip_runtime_prefix};
use crate::api;
use crate::limit::Limit;
use crate::objects::{NODE, RunScope};

/// The maximum number of Kubernetes events that a [`NamespaceView`] keeps.
const MAX_EVENTS: usize = 20_000;
/// How often conditions on pods are re-evaluated even if no pod changed, since some depend on elapsed time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of deleted pods whose last state a [`NamespaceView`] keeps.
const MAX_DELETED_PODS: usize = 1000;
/// The backoff before a failed watch on pods or events is restarted.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(200))
    .with_max_delay(Duration::from_secs(3))
    .without_max_times();

/// A watch on the pods and events of a namespace. Clones share the watch, which stops when the last one is dropped.
#[derive(Clone, Debug)]
pub struct PodWatcher {
    view: Receiver<NamespaceView>,
    sender: Sender<NamespaceView>,
    _watching: Arc<AbortOnDropHandle<()>>,
}

/// A snapshot of a namespace's pods and events, which a [`PodWatcher`] keeps up to date.
#[derive(Clone, Debug, Default)]
pub struct NamespaceView {
    /// The cluster's kubeconfig context, if one was given.
    pub context: Option<String>,
    /// How long a wait for the cluster may take.
    pub limit: Limit,
    /// The watched part of the namespace.
    pub scope: RunScope,
    /// Whether an autoscaler may add a cluster node for a pod that cannot be scheduled.
    pub may_scale_up: bool,
    /// Whether the initial list of pods has been read.
    pub synced: bool,
    /// The pods by name.
    pub pods: BTreeMap<String, Pod>,
    /// The namespace's Kubernetes events, in the order received. An event is appended again each time it recurs.
    pub events: VecDeque<Event>,
    /// The number of old events that were dropped from the front of `events` to limit its size.
    pub dropped: u64,
    /// The last known state of deleted pods, in order of deletion. Holds at most the first 1000.
    pub deleted_pods: Vec<Arc<v1::Pod>>,
    /// The error with which the pod watch last failed; `None` while the watch works.
    pub watch_error: Option<String>,
    /// Whether the namespace and its pods belong to the user, as opposed to the run.
    pub is_attached: bool,
    /// The groups of nodes whose pods the user's objects define, attached or deployed.
    pub groups: Vec<PodGroup>,
    /// The assignment of pods to the nodes of `groups`. Trialnet's own pods are identified by their labels.
    pub bindings: PodBindings,
}

impl PodWatcher {
    /// Starts watching a namespace: the pods that match `selector` (all, if `None`), and all events. A failed watch is
    /// retried; see [`NamespaceView::watch_error`]. Must be called within a tokio runtime.
    #[must_use]
    pub fn spawn(cluster: &api::Api, namespace: &str, selector: Option<&str>) -> Self {
        Self::spawn_from(cluster, NamespaceView::of(RunScope::whole(namespace)), selector)
    }

    /// Like [`Self::spawn`], for the scope and with the settings of an `empty` view.
    pub(crate) fn spawn_from(cluster: &api::Api, mut empty: NamespaceView, selector: Option<&str>) -> Self {
        empty.context = cluster.context().map(str::to_owned);
        empty.limit = cluster.limit();
        let parts = [&empty.scope.selector(), selector.unwrap_or_default()];
        let selector = parts.into_iter().filter(|part| !part.is_empty()).join(",");
        let scope = empty.scope.clone();
        let (sender, view) = watch::channel(empty);
        let watching = tasks::spawn(follow(cluster.client().clone(), scope, selector, sender.clone()));
        Self {
            view,
            sender,
            _watching: Arc::new(AbortOnDropHandle::new(watching)),
        }
    }

    /// Starts assigning the pods of `group` to its nodes.
    pub(crate) fn add_group(&self, group: PodGroup) {
        self.sender.send_modify(|view| {
            view.groups.push(group);
            view.assign_group_pods();
        });
    }

    /// Assigns the next pods of their groups to those of `nodes` that have never had one.
    pub(crate) fn await_pods(&self, nodes: &[NodeName]) {
        self.sender.send_modify(|view| {
            for group in &mut view.groups {
                for node in nodes {
                    if group.nodes.contains(node) && view.bindings.get(node).is_none() {
                        group.awaited.push(node.clone());
                    }
                }
            }
            view.assign_group_pods();
        });
    }

    /// Returns the pod with this name, if any.
    #[must_use]
    pub fn get(&self, pod: &str) -> Option<Pod> {
        self.view.borrow().pods.get(pod).cloned()
    }

    /// Calls `read` with the current state of the namespace. `read` must return quickly, because it blocks the watch.
    pub fn with_view<T>(&self, read: impl FnOnce(&NamespaceView) -> T) -> T {
        read(&self.view.borrow())
    }

    /// Waits until a pod or event has changed since the last call on this clone of the watcher.
    ///
    /// Cancel safe.
    pub async fn changed(&mut self) {
        // This cannot fail, because `self` owns a sender.
        drop(self.view.changed().await);
    }

    /// Waits until a pod or event changes, but at most [`POLL_INTERVAL`], so that callers can re-check timeouts.
    pub(crate) async fn tick(&mut self) {
        drop(timeout(POLL_INTERVAL, self.changed()).await);
    }

    /// Waits until `condition` returns `Ok`. Evaluates it after every change and every half second.
    ///
    /// # Errors
    /// Once `timeout` has elapsed, a message with the state that `condition` last returned.
    pub async fn wait_until<T, Pending: Display>(
        &self,
        timeout: Duration,
        mut condition: impl FnMut(&NamespaceView) -> Result<T, Pending>,
    ) -> Result<T, String> {
        let mut pods = self.clone();
        let deadline = Instant::now() + timeout;
        loop {
            let state = match pods.with_view(&mut condition) {
                Ok(value) => return Ok(value),
                Err(state) => state.to_string(),
            };
            if Instant::now() >= deadline {
                let failing = self.with_view(|view| match &view.watch_error {
                    Some(error) => format!("; the watch is failing: {error}"),
                    None => String::new(),
                });
                return Err(format!("{state} (after {}{failing})", Ms::from(timeout)));
            }
            drop(timeout_at(deadline, pods.tick()).await);
        }
    }

    /// Returns the pod that currently runs a chain node, if any.
    pub(crate) fn pod_of(&self, node: &NodeName) -> Option<Pod> {
        self.with_view(|view| view.pod_of(node).cloned())
    }
}

impl NamespaceView {
    /// Returns an empty view of `scope`.
    pub(crate) fn of(scope: RunScope) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    /// Returns the run's pods: all pods in the namespace or, in an attached run, only those that run a node. A pod of a
    /// group counts once it has its node.
    pub(crate) fn run_pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods
            .values()
            .filter(|pod| pod.node.is_some() || !self.is_attached && !self.is_in_group(pod))
    }

    fn is_in_group(&self, pod: &Pod) -> bool {
        self.groups.iter().any(|group| group.selector.matches(&pod.labels))
    }

    /// Returns the events that have arrived since the first `seen` ones, and counts them in `seen`.
    pub(crate) fn new_events(&self, seen: &mut u64) -> impl Iterator<Item = &Event> + use<'_> {
        let first = usize::try_from(seen.saturating_sub(self.dropped)).unwrap_or(0);
        *seen = self.dropped + self.events.len() as u64;
        self.events.iter().skip(first)
    }

    /// Returns the pods of a group that are neither terminating nor terminated.
    pub(crate) fn pods_in<'a>(&'a self, group: &'a PodGroup) -> impl Iterator<Item = &'a Pod> {
        self.pods
            .values()
            .filter(|pod| pod.is_live() && group.selector.matches(&pod.labels))
    }

    /// Returns the pod that currently runs a chain node, if any.
    #[must_use]
    pub fn pod_of(&self, node: &NodeName) -> Option<&Pod> {
        let uid = self.bindings.uid(node);
        if uid.is_some() || self.is_attached {
            return self.pods.values().find(|pod| Some(pod.uid.as_str()) == uid);
        }
        // The lookup by name saves a search through the pods of a large network.
        let by_name = self.pods.get(&self.scope.pod_name(node));
        if by_name.is_some_and(|pod| pod.node.as_deref() == Some(node)) {
            return by_name;
        }
        self.pods
            .values()
            .find(|pod| pod.node.as_deref() == Some(node))
            .or(by_name)
    }

    fn apply(&mut self, pod: v1::Pod) {
        let name = pod.metadata.name.clone().unwrap_or_default();
        let pod = convert_pod(pod, self.pods.get(&name));
        self.pods.insert(name, pod);
    }

    fn delete(&mut self, pod: v1::Pod) {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        if let Some(known) = self.pods.get(name)
            && pod.metadata.uid.as_ref() == Some(&known.uid)
        {
            self.pods.remove(name);
        }
        if self.deleted_pods.len() < MAX_DELETED_PODS {
            self.deleted_pods.push(Arc::new(pod));
        }
    }

    /// Updates `bindings` and the node of each pod, after a change of the pods or the groups.
    pub(crate) fn assign_group_pods(&mut self) {
        if self.groups.is_empty() {
            return;
        }
        // Deleted pods cannot be identified until the initial list is complete.
        if self.synced {
            self.bindings.rebind(&self.pods);
            for group in &mut self.groups {
                self.bindings.bind_awaited(group, &self.pods);
            }
        }
        self.bindings.assign_nodes(&mut self.pods);
        // Trialnet's own pods are identified by their labels. Those of an attached pod are from another run.
        if self.is_attached {
            return;
        }
        for pod in self.pods.values_mut().filter(|pod| pod.node.is_none()) {
            pod.node = pod.labels.get(NODE).cloned().map(NodeName::from);
        }
    }

    fn push_event(&mut self, event: Event) {
        // Events have no labels that the watch could select.
        if !self.scope.contains(&self.scope.namespace, &event.name) {
            return;
        }
        if self.events.len() >= MAX_EVENTS {
            self.events.pop_front();
            self.dropped += 1;
        }
        self.events.push_back(event);
    }
}

async fn follow(client: Client, scope: RunScope, selector: String, view: Sender<NamespaceView>) {
    let pods = follow_pods(Api::namespaced(client.clone(), &scope.namespace), selector, &view);
    let events = follow_events(Api::namespaced(client, &scope.namespace), &view);
    tokio::join!(pods, events);
}

async fn follow_pods(pods: Api<v1::Pod>, selector: String, view: &Sender<NamespaceView>) {
    let config = watcher::Config {
        label_selector: (!selector.is_empty()).then_some(selector),
        ..watcher::Config::default()
    };
    let mut changes = watcher::watcher(pods, config)
        .backoff(ExponentialBackoff::from(BACKOFF))
        .boxed();
    // The names in the current relist. Pods that it does not include were deleted.
    let mut listed = BTreeSet::new();
    while let Some(change) = changes.next().await {
        match change {
            Ok(change) => view.send_modify(|view| pod_changed(view, change, &mut listed)),
            Err(error) => {
                tracing::debug!("pod watch failed: {error}");
                view.send_modify(|view| view.watch_error = Some(error.to_string()));
            }
        }
    }
}

async fn follow_events(events: Api<v1::Event>, view: &Sender<NamespaceView>) {
    let begun = Timestamp::now();
    let changes = watcher::watcher(events, watcher::Config::default());
    let mut changes = changes.backoff(ExponentialBackoff::from(BACKOFF)).boxed();
    let mut known: HashMap<String, String> = HashMap::new();
    while let Some(change) = changes.next().await {
        let new = match change {
            Ok(watcher::Event::Apply(new) | watcher::Event::InitApply(new)) => new,
            Ok(_) => continue,
            Err(error) => {
                tracing::debug!("event watch failed: {error}");
                continue;
            }
        };
        let uid = new.metadata.uid.clone().unwrap_or_default();
        let version = new.metadata.resource_version.clone().unwrap_or_default();
        if known.len() > MAX_EVENTS {
            known.clear();
        }
        if known.insert(uid, version.clone()) != Some(version) {
            view.send_modify(|view| view.push_event(pod::convert_event(new, begun)));
        }
    }
}

fn pod_changed(view: &mut NamespaceView, change: watcher::Event<v1::Pod>, listed: &mut BTreeSet<String>) {
    if !matches!(change, watcher::Event::Init | watcher::Event::InitApply(_)) {
        view.watch_error = None;
    }
    match change {
        watcher::Event::Apply(pod) => view.apply(pod),
        watcher::Event::Delete(pod) => view.delete(pod),
        watcher::Event::Init => listed.clear(),
        watcher::Event::InitApply(pod) => {
            listed.extend(pod.metadata.name.clone());
            view.apply(pod);
        }
        watcher::Event::InitDone => {
            view.synced = true;
            view.pods.retain(|name, _| listed.contains(name));
        }
    }
    view.assign_group_pods();
}

#[cfg(test)]
mod tests;
