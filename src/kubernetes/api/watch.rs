//! Watches pods, and detects errors that waiting will not resolve.
//!
//! Watches on a namespace's pods and events keep a [`NamespaceView`] up to date. [`diagnose_pod`] is a pure function
//! that diagnoses one pod: a missing image, a crash loop, insufficient capacity and so on. A crash caused by a step is
//! not an error, so the caller must skip nodes with an active fault.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use backon::ExponentialBuilder;
use futures::StreamExt;
use k8s_openapi::api::core::v1;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, ExponentialBackoff};
use kube::{Api, Client};
use tokio::sync::watch::{self, Receiver, Sender};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use trialnet_agent::launch;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::exhaustion::EVICTED;
use trialnet_model::{Ms, NodeName};

use crate::api;
use crate::api::logs;
use crate::attach::PodBindings;
use crate::objects::NODE;

/// How long a pod may be unschedulable before that is an error. Terminating pods may free capacity meanwhile.
pub const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a pod may wait for a claim with immediate binding, as in minikube's storage class, where provisioning takes
/// several seconds.
const UNBOUND_CLAIM_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an operation that the kubelet retries (a volume, a sandbox) may keep failing.
pub const STUCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of events kept.
const MAX_EVENTS: usize = 20_000;
/// Conditions are re-evaluated at this interval even without a change, since some depend on time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Events more than this many seconds older than the watch predate the run.
const PAST_SECS: i64 = 60;
/// The maximum number of deleted pods kept.
const MAX_DELETED_PODS: usize = 1000;
/// The delays before restarting a watch.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(200))
    .with_max_delay(Duration::from_secs(3))
    .without_max_times();

/// A live view of the pods and events of a namespace. Clones share the watch, which stops when the last is dropped.
#[derive(Clone, Debug)]
pub struct PodWatcher {
    view: Receiver<NamespaceView>,
    _watching: Arc<AbortOnDropHandle<()>>,
}

/// The known state of a namespace.
#[derive(Clone, Debug, Default)]
pub struct NamespaceView {
    /// The cluster's kubeconfig context, if one was given.
    pub context: Option<String>,
    /// The namespace.
    pub namespace: String,
    /// Whether the initial list of pods has been read.
    pub synced: bool,
    /// The pods by name.
    pub pods: BTreeMap<String, Pod>,
    /// The events in the order received. A repeated event appears again.
    pub events: VecDeque<Event>,
    /// The number of old events dropped from the front of `events`.
    pub dropped: u64,
    /// The last state of deleted pods, in order of deletion; only the first thousand.
    pub deleted_pods: Vec<Arc<v1::Pod>>,
    /// The current error of the pod watch, if any.
    pub watch_error: Option<String>,
    /// The assignment of attached pods to nodes; `None` if pod labels identify the nodes.
    pub seats: Option<PodBindings>,
}

/// The state of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Its UID, which distinguishes it from other pods of the same name.
    pub uid: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The network node that it runs, by its label or as an attached pod.
    pub node: Option<NodeName>,
    /// The UID of its controlling owner.
    pub owner: Option<String>,
    /// Its workload across revisions, as `Kind/name`: the Deployment rather than a ReplicaSet, otherwise the owner.
    pub workload: Option<String>,
    /// The cluster node that it is scheduled on.
    pub host: Option<String>,
    /// `Pending`, `Running`, `Succeeded`, `Failed` or `Unknown`.
    pub phase: String,
    /// Its IP address.
    pub ip: Option<String>,
    /// Whether it uses the cluster node's network namespace.
    pub host_network: bool,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// The reason and message if the kubelet failed the pod, for example `Evicted`.
    pub reason: Option<(String, String)>,
    /// The reason and message of its `DisruptionTarget` condition, which an eviction or a preemption sets.
    pub disruption: Option<(String, String)>,
    /// When the watch first saw it as unschedulable, and the scheduler's message.
    pub unschedulable: Option<(Instant, String)>,
    /// The StatefulSet revision that it was created from.
    pub revision: Option<String>,
    /// Whether it has a volume that outlives it.
    pub has_persistent_volume: bool,
    /// Whether an exited container is restarted and finds its data in a volume.
    pub restarts_with_data: bool,
    /// Its containers, init containers first.
    pub containers: Vec<Container>,
}

/// A container of a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// Its name, which is also the component's name.
    pub name: String,
    /// Whether it is an init container.
    pub init: bool,
    /// Its image.
    pub image: String,
    /// The runtime's id; empty before the first start.
    pub id: String,
    /// Its restart count in this pod.
    pub restarts: u32,
    /// Whether it is ready.
    pub ready: bool,
    /// Its current state.
    pub state: State,
    /// Its previous termination.
    pub last: Option<Terminated>,
    /// Its restart count when trialnet first observed it.
    pub initial_restarts: u32,
}

impl Container {
    /// Returns why the container could not start its binary, if that is why it exited.
    #[must_use]
    pub fn missing_binary(&self) -> Option<&str> {
        let ended = match &self.state {
            State::Terminated(ended) => ended,
            State::Waiting { .. } | State::Running { .. } => self.last.as_ref()?,
        };
        let (_, reason) = ended.message.split_once(launch::NOT_FOUND_PREFIX)?;
        (ended.code == i32::from(launch::NOT_FOUND_CODE)).then(|| reason.trim())
    }
}

/// Strips the runtime prefix from a container ID.
pub(crate) fn strip_runtime_prefix(id: &str) -> &str {
    id.rsplit('/').next().unwrap_or(id)
}

/// The state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Waiting to start or restart.
    Waiting {
        /// For example `ContainerCreating`; empty where none is given.
        reason: String,
        /// The kubelet's message.
        message: String,
    },
    /// Running.
    Running {
        /// The start time, as the cluster reports it.
        since: Option<Timestamp>,
    },
    /// Exited.
    Terminated(Terminated),
}

/// The details of a container's termination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terminated {
    /// The runtime's id of the container.
    pub id: String,
    /// The exit code.
    pub code: i32,
    /// The signal, if the runtime reports it.
    pub signal: Option<i32>,
    /// For example `Error`, `OOMKilled`.
    pub reason: String,
    /// The termination message.
    pub message: String,
}

/// An event of the namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When the watch received it.
    pub received: Instant,
    /// Whether it predates the run.
    pub predates_run: bool,
    /// The time of its last occurrence, as the cluster reports it.
    pub time: Option<Timestamp>,
    /// Whether it is a warning.
    pub warning: bool,
    /// The kind of the involved object.
    pub kind: String,
    /// The name of the involved object.
    pub name: String,
    /// The UID of the involved object.
    pub uid: String,
    /// For example `FailedCreate`.
    pub reason: String,
    /// The event's message.
    pub message: String,
    /// The number of occurrences.
    pub count: i32,
}

/// An error that keeps a pod from running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodError {
    /// The error to report.
    pub error: InfraError,
    /// The container whose log has details.
    pub crashed: Option<CrashedContainer>,
}

/// A container that exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashedContainer {
    /// Its pod.
    pub pod: String,
    /// Its name.
    pub container: String,
    /// Whether it has been restarted since.
    pub restarted: bool,
}

impl PodWatcher {
    /// Watches the pods of a namespace that match `selector` (all, if `None`), and all its events. A failed watch is
    /// retried, and its error is shown in the view meanwhile. Must be called within a tokio runtime.
    #[must_use]
    pub fn spawn(cluster: &api::Api, namespace: &str, selector: Option<&str>) -> Self {
        Self::start(cluster, namespace, selector, None)
    }

    /// Watches attached pods. `seats` assigns them to nodes.
    #[must_use]
    pub fn spawn_attached(cluster: &api::Api, namespace: &str, selector: &str, seats: PodBindings) -> Self {
        Self::start(cluster, namespace, Some(selector), Some(seats))
    }

    fn start(cluster: &api::Api, namespace: &str, selector: Option<&str>, seats: Option<PodBindings>) -> Self {
        let empty = NamespaceView {
            context: cluster.context().map(str::to_owned),
            namespace: namespace.to_owned(),
            seats,
            ..NamespaceView::default()
        };
        let (sender, view) = watch::channel(empty);
        let watching = tokio::spawn(Box::pin(follow(
            cluster.client().clone(),
            namespace.to_owned(),
            selector.map(str::to_owned),
            sender,
        )));
        Self {
            view,
            _watching: Arc::new(AbortOnDropHandle::new(watching)),
        }
    }

    /// Returns the pod with this name, if any.
    #[must_use]
    pub fn get(&self, pod: &str) -> Option<Pod> {
        self.view.borrow().pods.get(pod).cloned()
    }

    /// Calls the closure with a consistent view. It must return quickly, because it blocks the watch.
    pub fn with_view<T>(&self, read: impl FnOnce(&NamespaceView) -> T) -> T {
        read(&self.view.borrow())
    }

    /// Waits until the view has changed since the last call on this clone.
    ///
    /// Cancel safe.
    pub async fn changed(&mut self) {
        if self.view.changed().await.is_err() {
            // The watch ends only with the runtime.
            std::future::pending().await
        }
    }

    /// Waits until `condition` returns `Ok`. Evaluates it after every change and every half second.
    ///
    /// # Errors
    /// The last error of `condition`, once `timeout` has elapsed.
    pub async fn wait_until<T>(
        &self,
        timeout: Duration,
        mut condition: impl FnMut(&NamespaceView) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut view = self.view.clone();
        let deadline = Instant::now() + timeout;
        loop {
            let (observed, broken) = {
                let view = view.borrow_and_update();
                match condition(&view) {
                    Ok(value) => return Ok(value),
                    Err(observed) => (observed, view.watch_error.clone()),
                }
            };
            let now = Instant::now();
            if now >= deadline {
                let broken = broken.map(|reason| format!("; the watch is failing: {reason}"));
                let timeout = Ms::from(timeout);
                return Err(format!("{observed} (after {timeout}{})", broken.unwrap_or_default()));
            }
            let next = deadline.min(now + POLL_INTERVAL);
            if let Ok(Err(_)) = timeout_at(next, view.changed()).await {
                sleep_until(next).await;
            }
        }
    }

    /// Returns the first error that keeps one of these nodes from running; see [`NamespaceView::diagnose_nodes`]. Adds
    /// the last log lines of a crashed container.
    pub async fn diagnose_nodes<'a>(
        &self,
        client: &Client,
        nodes: impl IntoIterator<Item = &'a NodeName>,
    ) -> Option<InfraError> {
        let PodError { mut error, crashed } = self.with_view(|view| view.diagnose_nodes(nodes, Instant::now()))?;
        if let Some(crashed) = crashed {
            let namespace = self.with_view(|view| view.namespace.clone());
            error.observed += &logs::exit_log(client, &namespace, &crashed).await.explanation();
        }
        Some(error)
    }
}

impl NamespaceView {
    /// Returns the first error that keeps one of these nodes from running. The nodes must have no active fault. A
    /// node's pod is found by its label or by its StatefulSet's name.
    #[must_use]
    pub fn diagnose_nodes<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeName>, now: Instant) -> Option<PodError> {
        nodes.into_iter().find_map(|node| {
            let pod = self.pod_of(node);
            let (mut found, kind, name) = match pod {
                Some(pod) => (self.diagnose_pod(pod, now)?, "pod", &pod.name),
                None => (self.creation_error(node, now)?, "statefulset", node),
            };
            // This error ends the run and its namespace is deleted, so point to the saved copies.
            if self.seats.is_none() {
                let observed = &mut found.error.observed;
                *observed = format!("{observed}; see objects/{kind}.{name}.yaml and events.jsonl in the run directory");
            }
            Some(found)
        })
    }

    /// Returns the error that keeps a pod from running, with a kubectl hint; see [`diagnose_pod`].
    #[must_use]
    pub fn diagnose_pod(&self, pod: &Pod, now: Instant) -> Option<PodError> {
        let found = diagnose_pod(pod, &self.events, now)?;
        Some(self.with_kubectl_hint(found, &format!("describe pod {}", pod.name)))
    }

    fn creation_error(&self, node: &str, now: Instant) -> Option<PodError> {
        let found = creation_error(node, &self.events, now)?;
        Some(self.with_kubectl_hint(found, &format!("describe statefulset {node}")))
    }

    fn with_kubectl_hint(&self, mut found: PodError, what: &str) -> PodError {
        let command = api::kubectl(self.context.as_deref(), Some(&self.namespace), what);
        found.error.observed = format!("{}; for details, run: {command}", found.error.observed);
        found
    }

    /// Returns the first eviction of a pod of the run by its kubelet, which evicts under disk or memory pressure. The
    /// event outlives the pod, and evictions through the API (`kill`, `drain`) do not cause it.
    #[must_use]
    pub fn eviction(&self) -> Option<InfraError> {
        let mut evictions = self.events.iter().filter(|event| event.reason == "Evicted");
        evictions.find_map(|event| {
            let pod = self.run_pods().find(|pod| pod.uid == event.uid);
            (!event.predates_run && event.kind == "Pod" && (pod.is_some() || self.seats.is_none())).then(|| {
                InfraError {
                    node: pod.and_then(|pod| pod.node.clone()),
                    ..infra_error(
                        EVICTED,
                        "enough disk space and memory for the pod",
                        format!("the kubelet evicted pod {}: {}", event.name, event.message.trim()),
                    )
                }
            })
        })
    }

    /// Returns the pods of the run. A namespace with attached pods may also contain others.
    pub fn run_pods(&self) -> impl Iterator<Item = &Pod> {
        let ours = |pod: &&Pod| self.seats.is_none() || pod.node.is_some();
        self.pods.values().filter(ours)
    }

    /// Returns the pod of a node.
    #[must_use]
    pub fn pod_of(&self, node: &str) -> Option<&Pod> {
        if let Some(seats) = &self.seats {
            let uid = seats.uid(node)?;
            return self.pods.values().find(|pod| pod.uid == uid);
        }
        let named = self.pods.values().find(|pod| pod.node.as_deref() == Some(node));
        named.or_else(|| self.pods.get(&format!("{node}-0")))
    }

    fn apply(&mut self, pod: v1::Pod) {
        let name = pod.metadata.name.clone().unwrap_or_default();
        let pod = convert_pod(pod, self.pods.get(&name));
        self.pods.insert(name, pod);
    }

    fn delete(&mut self, pod: v1::Pod) {
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let same = |known: &Pod| pod.metadata.uid.as_deref() == Some(known.uid.as_str());
        if self.pods.get(name).is_some_and(same) {
            self.pods.remove(name);
        }
        if self.deleted_pods.len() < MAX_DELETED_PODS {
            self.deleted_pods.push(Arc::new(pod));
        }
    }

    fn assign_attached_pods(&mut self) {
        if let Some(seats) = &mut self.seats {
            // Deleted pods cannot be identified until the initial list is complete.
            if self.synced {
                seats.rebind(&self.pods);
            }
            seats.assign_nodes(&mut self.pods);
        }
    }

    fn push_event(&mut self, event: Event) {
        if self.events.len() >= MAX_EVENTS {
            self.events.pop_front();
            self.dropped += 1;
        }
        self.events.push_back(event);
    }
}

/// Describes what the nodes' pods are still waiting for.
#[must_use]
pub fn describe_pending(view: &NamespaceView) -> String {
    let of_pod = |pod: &Pod| {
        let node = pod.node.as_ref()?;
        let unplaced = pod.unschedulable.as_ref().map(|(_, message)| message.clone());
        let waits = || {
            let state = |container: &Container| match &container.state {
                State::Waiting { reason, .. } if reason.is_empty() => {
                    Some(format!("{} has not started", container.name))
                }
                State::Waiting { reason, .. } => Some(format!("{} is in {reason}", container.name)),
                State::Running { .. } if container.init => Some(format!("{} is running", container.name)),
                _ => None,
            };
            pod.containers.iter().find_map(state)
        };
        // An unscheduled pod has no containers yet.
        let placed = pod.host.as_ref().map(|_| waits());
        Some(format!(
            "{node}: {}",
            unplaced.or(placed.unwrap_or_else(|| Some("not scheduled yet".to_owned())))?
        ))
    };
    let waiting: Vec<String> = view.pods.values().filter_map(of_pod).collect();
    match waiting.as_slice() {
        [] if view.pods.is_empty() => "no pod exists yet".to_owned(),
        [] => "all containers are running, but not all supervisors have responded".to_owned(),
        waiting => waiting.join(", "),
    }
}

/// Returns how long a pod with this scheduler message may stay unschedulable.
fn scheduling_timeout(message: &str) -> Duration {
    match message.contains("unbound immediate PersistentVolumeClaims") {
        true => UNBOUND_CLAIM_TIMEOUT,
        false => UNSCHEDULABLE_TIMEOUT,
    }
}

/// Returns the error that keeps a pod from running, if waiting will not resolve it.
#[must_use]
pub fn diagnose_pod<'a>(pod: &Pod, events: impl IntoIterator<Item = &'a Event>, now: Instant) -> Option<PodError> {
    if pod.deleting {
        return None;
    }
    if let Some((reason, message)) = &pod.reason {
        let observed = format!("{reason}: {message}");
        return Some(pod.error(EVICTED, "a pod that is not evicted", &observed));
    }
    if let Some(found) = pod
        .containers
        .iter()
        .find_map(|container| diagnose_container(pod, container))
    {
        return Some(found);
    }
    if let Some((since, message)) = &pod.unschedulable
        && (now.saturating_duration_since(*since) >= scheduling_timeout(message) || never_fits(message))
    {
        let expected = "a cluster node with enough capacity for the pod";
        return Some(pod.error("infra/unschedulable", expected, message));
    }
    if pod.has_started() {
        return None;
    }
    let claim = format!("-{}", pod.name);
    let stuck = |event: &&Event| {
        let own = event.uid == pod.uid || event.kind == "PersistentVolumeClaim" && event.name.ends_with(&claim);
        // The API server does not know yet that the pod is on this cluster node. The kubelet retries.
        let early = event.message.contains("no relationship found between node") || is_transient(&event.message);
        let stuck = match failure_threshold(&event.reason) {
            Some(tries) => event.count >= tries,
            None => now.saturating_duration_since(event.received) >= STUCK_TIMEOUT,
        };
        own && event.warning && !event.predates_run && !early && stuck
    };
    events.into_iter().filter(stuck).find_map(|event| {
        let (code, expected) = match event.reason.as_str() {
            "FailedMount" | "FailedAttachVolume" | "ProvisioningFailed" | "VolumeFailedDelete" | "FailedBinding" => {
                ("infra/volume", "the pod's volumes are mounted")
            }
            "FailedCreatePodSandBox" | "NetworkNotReady" => ("infra/container", "a sandbox for the pod"),
            // Once the init container has finished, the pod's status shows this only at the kubelet's next sync, up to
            // 15 s later.
            "Failed" if event.message.starts_with("Failed to pull image") => ("infra/image", "the pod's images"),
            "ErrImageNeverPull" => ("infra/image", "the pod's images"),
            _ => return None,
        };
        Some(pod.error(code, expected, &format!("{}: {}", event.reason, event.message)))
    })
}

/// Returns how many failures with this reason mean that the pod is stuck. A busy kubelet fails once or twice and then
/// succeeds, for example while its cache lacks the pod's Secret ("failed to sync secret cache"). It retries mounts
/// after 0.5, 1, 2, 4 … s, so the fifth failure is at least 7.5 s after the first. It retries a sandbox about every 10
/// s.
fn failure_threshold(reason: &str) -> Option<i32> {
    match reason {
        "FailedMount" | "FailedAttachVolume" => Some(5),
        "FailedCreatePodSandBox" => Some(2),
        _ => None,
    }
}

/// Returns an error if the cluster refuses to create a node's pod.
#[must_use]
pub fn creation_error<'a>(node: &str, events: impl IntoIterator<Item = &'a Event>, now: Instant) -> Option<PodError> {
    let mut refused = events.into_iter().filter(|event| {
        let is_own = event.kind == "StatefulSet" && event.name == node;
        is_own && event.warning && !event.predates_run && event.reason == "FailedCreate"
    });
    refused.find_map(|event| {
        let message = event.message.as_str();
        let code = if message.contains("exceeded quota") || message.contains("must specify") {
            "infra/quota"
        // A quota or service account that is not ready yet is transient: the StatefulSet retries.
        } else if message.contains("violates PodSecurity")
            || now.saturating_duration_since(event.received) >= STUCK_TIMEOUT
        {
            "infra/pod-refused"
        } else {
            return None;
        };
        Some(PodError {
            error: node_infra_error(code, node, "a pod for the node", message),
            crashed: None,
        })
    })
}

/// Returns the error of a container, based on the kubelet's status.
fn diagnose_container(pod: &Pod, container: &Container) -> Option<PodError> {
    let Container { name, image, .. } = container;
    let (reason, message) = match &container.state {
        State::Waiting { reason, message } => (reason.as_str(), message.as_str()),
        State::Terminated(_) | State::Running { .. } => ("", ""),
    };
    let (code, expected) = match reason {
        "ErrImagePull"
        | "ImagePullBackOff"
        | "ErrImageNeverPull"
        | "InvalidImageName"
        | "ImageInspectError"
        | "RegistryUnavailable"
        | "SignatureValidationFailed" => ("infra/image", format!("image {image} for component {name}")),
        "CreateContainerConfigError"
        | "CreateContainerError"
        | "RunContainerError"
        | "PreCreateHookError"
        | "PreStartHookError"
        | "PostStartHookError" => ("infra/container", format!("a container for component {name}")),
        _ => return diagnose_exit(pod, container, reason),
    };
    if is_transient(message) {
        return None;
    }
    let observed = format!(
        "{reason}: {}",
        if message.is_empty() { "no reason given" } else { message }
    );
    Some(pod.error(code, &expected, &observed))
}

/// Returns the error of a container that exits repeatedly, cannot start or was OOM-killed.
fn diagnose_exit(pod: &Pod, container: &Container, reason: &str) -> Option<PodError> {
    let Container { name, .. } = container;
    if let Some(reason) = container.missing_binary() {
        let expected = format!("a binary to run in the image {}", container.image);
        return Some(pod.error("infra/binary-not-found", &expected, reason));
    }
    let (ended, over) = match &container.state {
        State::Terminated(ended) => (Some(ended), true),
        State::Waiting { .. } => (container.last.as_ref(), true),
        State::Running { .. } => (container.last.as_ref(), false),
    };
    let ended = ended?;
    if container.init && ended.code == 0 {
        return None;
    }
    let times = container.restarts.saturating_sub(container.initial_restarts)
        + u32::from(matches!(container.state, State::Terminated(_)));
    // It never ran: the binary is missing or not executable.
    if over && matches!(ended.reason.as_str(), "StartError" | "ContainerCannotRun") {
        if is_transient(&ended.message) {
            return None;
        }
        return Some(pod.error(
            "infra/container",
            &format!("a container for component {name}"),
            &ended.describe(),
        ));
    }
    let mut found = if ended.reason == "OOMKilled" {
        let observed = format!("{} was killed by the kernel: OOMKilled, {}", name, ended.describe());
        pod.error(
            "infra/out-of-memory",
            &format!("enough memory for component {name}"),
            &observed,
        )
    } else if over && (reason == "CrashLoopBackOff" || times >= 2 || container.init && times >= 1 && !pod.has_started())
    {
        let observed = format!("{name} exited {}: {}", describe_exit_count(times), ended.describe());
        pod.error(
            "infra/crash-loop",
            &format!("component {name} keeps running"),
            &observed,
        )
    } else {
        return None;
    };
    found.crashed = Some(CrashedContainer {
        pod: pod.name.clone(),
        container: name.clone(),
        restarted: !over,
    });
    Some(found)
}

/// Returns whether the kubelet only timed out on a busy container runtime or API server, and will retry. The timed-out
/// request may still complete, so the retry can find the name reserved.
fn is_transient(message: &str) -> bool {
    [
        "context deadline exceeded",
        "DeadlineExceeded",
        "context canceled",
        "timed out waiting for the condition",
        "is reserved for",
    ]
    .iter()
    .any(|pattern| message.contains(pattern))
}

fn describe_exit_count(times: u32) -> String {
    match times {
        0 | 1 => "unexpectedly".to_owned(),
        _ => format!("unexpectedly {times} times"),
    }
}

/// Returns whether the scheduler reports that no cluster node matches the pod, regardless of free capacity.
fn never_fits(message: &str) -> bool {
    let Some((_, rest)) = message.split_once("0/") else {
        return false;
    };
    let Some((all, reasons)) = rest.split_once(" nodes are available: ") else {
        return false;
    };
    let unfit = reasons.split(['.', ',']).next().unwrap_or_default();
    unfit
        .strip_prefix(all)
        .is_some_and(|unfit| unfit.trim_start().starts_with("node(s) didn't match"))
}

impl Pod {
    /// Returns whether every non-init container is running or has run.
    #[must_use]
    pub fn has_started(&self) -> bool {
        let mut proper = self.containers.iter().filter(|container| !container.init).peekable();
        proper.peek().is_some() && proper.all(|container| !container.id.is_empty())
    }

    /// Returns whether the pod is not being deleted and every non-init container is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let mut proper = self.containers.iter().filter(|container| !container.init).peekable();
        let runs = |container: &Container| matches!(container.state, State::Running { .. });
        !self.deleting && proper.peek().is_some() && proper.all(runs)
    }

    /// Returns the container with this name.
    #[must_use]
    pub fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|container| container.name == name)
    }

    fn error(&self, code: &str, expected: &str, observed: &str) -> PodError {
        let Self { name, node, .. } = self;
        let error = match node {
            Some(node) => node_infra_error(code, node, format!("{expected} (node {node})"), observed),
            None => infra_error(code, format!("{expected} (pod {name})"), observed),
        };
        PodError { error, crashed: None }
    }
}

impl Terminated {
    /// Describes the termination for a message.
    pub(crate) fn describe(&self) -> String {
        let Self {
            code,
            signal,
            reason,
            message,
            ..
        } = self;
        let mut text = format!("exit code {code}");
        if let Some(signal) = signal {
            text = format!("signal {signal}, {text}");
        }
        for more in [reason, message] {
            if !more.is_empty() {
                text = format!("{text}, {}", more.trim());
            }
        }
        text
    }
}

/// Converts an API pod. `before` is the previous state of the pod with that name.
pub(crate) fn convert_pod(pod: v1::Pod, before: Option<&Pod>) -> Pod {
    let v1::Pod { metadata, spec, status } = pod;
    let (spec, status) = (spec.unwrap_or_default(), status.unwrap_or_default());
    let labels = metadata.labels.unwrap_or_default();
    let mut owners = metadata.owner_references.unwrap_or_default().into_iter();
    let owner = owners.find(|owner| owner.controller == Some(true));
    let workload = owner
        .as_ref()
        .map(|owner| workload_name(&owner.kind, &owner.name, &labels));
    let owner = owner.map(|owner| owner.uid);
    let uid = metadata.uid.unwrap_or_default();
    let conditions = status.conditions.unwrap_or_default();
    let disruption = (conditions.iter())
        .find(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True")
        .map(|condition| {
            let (reason, message) = (condition.reason.clone(), condition.message.clone());
            (reason.unwrap_or_default(), message.unwrap_or_default())
        });
    let waits = conditions
        .into_iter()
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False");
    let since = before
        .filter(|before| before.uid == uid)
        .and_then(|before| before.unschedulable.as_ref())
        .map(|(since, _)| *since);
    let unschedulable = waits
        .filter(|condition| condition.reason.as_deref() == Some("Unschedulable"))
        .map(|condition| {
            (
                since.unwrap_or_else(Instant::now),
                condition.message.unwrap_or_default(),
            )
        });
    let failed = status.phase.as_deref() == Some("Failed");
    let reason = status.reason.filter(|_| failed);
    let own = |volume: &v1::Volume| {
        let v1::Volume {
            config_map,
            secret,
            projected,
            downward_api,
            ..
        } = volume;
        config_map.is_none() && secret.is_none() && projected.is_none() && downward_api.is_none()
    };
    let lasting = |volume: &v1::Volume| own(volume) && volume.empty_dir.is_none() && volume.ephemeral.is_none();
    let volumes = || spec.volumes.iter().flatten();
    let keeps = volumes().any(lasting);
    let resumes = volumes().any(own) && spec.restart_policy.as_deref() != Some("Never");
    let init = spec.init_containers.unwrap_or_default();
    let init_statuses = status.init_container_statuses.unwrap_or_default();
    let statuses = status.container_statuses.unwrap_or_default();
    let mut containers: Vec<Container> = init
        .into_iter()
        .map(|spec| container(spec, &init_statuses, true))
        .collect();
    containers.extend(
        spec.containers
            .into_iter()
            .map(|spec| container(spec, &statuses, false)),
    );
    Pod {
        name: metadata.name.unwrap_or_default(),
        namespace: metadata.namespace.unwrap_or_default(),
        uid,
        node: labels.get(NODE).cloned(),
        owner,
        workload,
        host: spec.node_name,
        phase: status.phase.unwrap_or_default(),
        ip: status.pod_ip,
        host_network: spec.host_network.unwrap_or_default(),
        deleting: metadata.deletion_timestamp.is_some(),
        disruption,
        reason: reason.map(|reason| (reason, status.message.unwrap_or_default())),
        unschedulable,
        revision: labels.get("controller-revision-hash").cloned(),
        labels,
        has_persistent_volume: keeps,
        restarts_with_data: resumes,
        containers,
    }
}

/// Returns the workload of a pod with this owner, as `Kind/name`. A ReplicaSet is named after its Deployment plus the
/// `pod-template-hash` label, so no permission to read ReplicaSets is needed.
fn workload_name(kind: &str, name: &str, labels: &BTreeMap<String, String>) -> String {
    let hash = labels.get("pod-template-hash").filter(|_| kind == "ReplicaSet");
    let deployment = hash.and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-'));
    match deployment {
        Some(deployment) => format!("Deployment/{deployment}"),
        None => format!("{kind}/{name}"),
    }
}

fn container(spec: v1::Container, statuses: &[v1::ContainerStatus], init: bool) -> Container {
    let status = statuses.iter().find(|status| status.name == spec.name);
    let creating = State::Waiting {
        reason: String::new(),
        message: String::new(),
    };
    let status = status.cloned().unwrap_or_default();
    Container {
        name: spec.name,
        init,
        image: spec.image.unwrap_or_default(),
        id: status.container_id.unwrap_or_default(),
        restarts: u32::try_from(status.restart_count).unwrap_or(0),
        ready: status.ready,
        state: status.state.and_then(state).unwrap_or(creating),
        last: status.last_state.and_then(|state| state.terminated).map(terminated),
        initial_restarts: 0,
    }
}

fn state(state: v1::ContainerState) -> Option<State> {
    let v1::ContainerState {
        running,
        terminated: ended,
        waiting,
    } = state;
    if let Some(running) = running {
        let since = running.started_at.map(|time| time.0);
        return Some(State::Running { since });
    }
    if let Some(ended) = ended {
        return Some(State::Terminated(terminated(ended)));
    }
    waiting.map(|waiting| State::Waiting {
        reason: waiting.reason.unwrap_or_default(),
        message: waiting.message.unwrap_or_default(),
    })
}

fn terminated(ended: v1::ContainerStateTerminated) -> Terminated {
    Terminated {
        id: ended.container_id.unwrap_or_default(),
        code: ended.exit_code,
        signal: ended.signal,
        reason: ended.reason.unwrap_or_default(),
        message: ended.message.unwrap_or_default(),
    }
}

fn event(event: v1::Event, begun: Timestamp) -> Event {
    let series = event
        .series
        .as_ref()
        .and_then(|series| series.last_observed_time.as_ref());
    let time = series.or(event.event_time.as_ref()).map(|time| time.0);
    let time = event.last_timestamp.map(|time| time.0).or(time);
    let time = time.or(event.metadata.creation_timestamp.map(|time| time.0));
    let count = event.series.and_then(|series| series.count).or(event.count);
    Event {
        received: Instant::now(),
        predates_run: time.is_some_and(|time| time.as_second() + PAST_SECS < begun.as_second()),
        time,
        warning: event.type_.as_deref() == Some("Warning"),
        kind: event.involved_object.kind.unwrap_or_default(),
        name: event.involved_object.name.unwrap_or_default(),
        uid: event.involved_object.uid.unwrap_or_default(),
        reason: event.reason.unwrap_or_default(),
        message: event.message.unwrap_or_default(),
        count: count.unwrap_or(1),
    }
}

async fn follow(client: Client, namespace: String, selector: Option<String>, view: Sender<NamespaceView>) {
    let pods = follow_pods(Api::namespaced(client.clone(), &namespace), selector, &view);
    let events = follow_events(Api::namespaced(client, &namespace), &view);
    tokio::join!(pods, events);
}

async fn follow_pods(pods: Api<v1::Pod>, selector: Option<String>, view: &Sender<NamespaceView>) {
    let config = watcher::Config {
        label_selector: selector,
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
        if known
            .insert(uid, version.clone())
            .is_none_or(|before| before != version)
        {
            view.send_modify(|view| view.push_event(event(new, begun)));
        }
    }
}

fn pod_changed(view: &mut NamespaceView, change: watcher::Event<v1::Pod>, listed: &mut BTreeSet<String>) {
    match change {
        watcher::Event::Apply(pod) => {
            view.watch_error = None;
            view.apply(pod);
        }
        watcher::Event::Delete(pod) => {
            view.watch_error = None;
            view.delete(pod);
        }
        watcher::Event::Init => listed.clear(),
        watcher::Event::InitApply(pod) => {
            listed.extend(pod.metadata.name.clone());
            view.apply(pod);
        }
        watcher::Event::InitDone => {
            view.watch_error = None;
            view.synced = true;
            view.pods.retain(|name, _| listed.contains(name));
        }
    }
    view.assign_attached_pods();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, server};

    /// Returns a pod with one container in this state and with this many restarts.
    fn pod(state: serde_json::Value, last: serde_json::Value, restarts: u32) -> Pod {
        let started = restarts > 0 || state.get("running").is_some() || state.get("terminated").is_some();
        let id = if started { "containerd://1" } else { "" };
        pod_with_status(json!({ "phase": "Pending", "containerStatuses": [{
            "name": "core", "image": "i", "imageID": "", "ready": false, "restartCount": restarts,
            "containerID": id, "state": state, "lastState": last,
        }] }))
    }

    fn pod_with_status(status: serde_json::Value) -> Pod {
        let value = json!({
            "metadata": { "name": "validator-0-0", "namespace": "space", "uid": "u1",
                "labels": { NODE: "validator-0", "controller-revision-hash": "r2" } },
            "spec": { "containers": [{ "name": "core", "image": "chain:1" }],
                "initContainers": [{ "name": "install", "image": "own:1" }], "nodeName": "worker" },
            "status": status,
        });
        convert_pod(serde_json::from_value(value).unwrap(), None)
    }

    fn warning(reason: &str, message: &str, kind: &str, name: &str, known: Instant) -> Event {
        Event {
            received: known,
            predates_run: false,
            time: None,
            warning: true,
            kind: kind.to_owned(),
            name: name.to_owned(),
            uid: if kind == "Pod" { "u1".to_owned() } else { String::new() },
            reason: reason.to_owned(),
            message: message.to_owned(),
            count: 1,
        }
    }

    fn waiting(reason: &str) -> serde_json::Value {
        json!({ "waiting": { "reason": reason, "message": "the kubelet's words" } })
    }

    fn ended(code: i32, reason: &str) -> serde_json::Value {
        json!({ "terminated": { "exitCode": code, "reason": reason, "containerID": "containerd://0" } })
    }

    /// Returns a pod as it appears in a list or watch response.
    fn named(name: &str, version: &str) -> serde_json::Value {
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": "space", "uid": format!("u-{name}"),
            "resourceVersion": version }, "spec": { "containers": [] }, "status": { "phase": "Running" } })
    }

    #[tokio::test(start_paused = true)]
    async fn a_closed_watch_resumes_and_an_expired_one_relists() {
        let list = |version: &str, pods: &[&str]| {
            let items: Vec<_> = pods.iter().map(|name| named(name, version)).collect();
            MockResponse::Json(
                200,
                json!({ "kind": "PodList", "apiVersion": "v1", "metadata": { "resourceVersion": version }, "items": items }),
            )
        };
        let change = |kind: &str, object: serde_json::Value| json!({ "type": kind, "object": object });
        let (mut lists, mut watches) = (0, 0);
        let (client, log) = server(move |request| {
            if request.route() != "GET /api/v1/namespaces/space/pods" {
                return MockResponse::Hangs;
            }
            if !request.path.contains("watch=") {
                lists += 1;
                // The pod that was deleted between the watches is missing from the second list.
                return if lists == 1 {
                    list("10", &["a-0", "b-0"])
                } else {
                    list("30", &["b-0", "c-0"])
                };
            }
            watches += 1;
            match watches {
                1 => MockResponse::Lines(vec![change("ADDED", named("d-0", "12"))]),
                2 => MockResponse::Lines(vec![change("DELETED", named("d-0", "14"))]),
                3 => MockResponse::Lines(vec![change(
                    "ERROR",
                    json!({ "kind": "Status", "apiVersion": "v1", "status": "Failure",
                    "code": 410, "reason": "Expired", "message": "too old resource version" }),
                )]),
                _ => MockResponse::Hangs,
            }
        });
        let pods = PodWatcher::spawn(&api::Api::new(client), "space", None);
        pods.wait_until(Duration::from_secs(60), |view| {
            let there: Vec<&str> = view.pods.keys().map(String::as_str).collect();
            if there == ["b-0", "c-0"] {
                Ok(())
            } else {
                Err(format!("{there:?}"))
            }
        })
        .await
        .unwrap();
        // Each watch resumed at the last resource version, until that expired.
        let request = log.lock().unwrap().clone();
        let of_pods = request.iter().filter(|request| request.path.contains("/pods?"));
        let versions = of_pods.map(|request| {
            let version = request
                .path
                .split("&resourceVersion=")
                .nth(1)
                .map(|rest| rest.split('&').next().unwrap().to_owned());
            if request.path.contains("watch=") {
                version.unwrap()
            } else {
                "list".to_owned()
            }
        });
        assert_eq!(
            versions.collect::<Vec<_>>()[..6],
            ["list", "10", "12", "14", "list", "30"]
        );
        assert!(pods.with_view(|view| view.synced && view.watch_error.is_none()));
    }

    #[test]
    fn container_states_map_to_error_codes() {
        let none = json!({});
        let running = json!({ "running": { "startedAt": "2026-01-01T00:00:00Z" } });
        for (state, last, restarts, code) in [
            (waiting("ErrImagePull"), none.clone(), 0, "infra/image"),
            (waiting("ImagePullBackOff"), none.clone(), 0, "infra/image"),
            (waiting("ErrImageNeverPull"), none.clone(), 0, "infra/image"),
            (waiting("InvalidImageName"), none.clone(), 0, "infra/image"),
            (
                waiting("CreateContainerConfigError"),
                none.clone(),
                0,
                "infra/container",
            ),
            (waiting("CreateContainerError"), none.clone(), 0, "infra/container"),
            (
                waiting("RunContainerError"),
                ended(128, "StartError"),
                1,
                "infra/container",
            ),
            (
                waiting("CrashLoopBackOff"),
                ended(128, "StartError"),
                1,
                "infra/container",
            ),
            (ended(128, "StartError"), none.clone(), 0, "infra/container"),
            (waiting("CrashLoopBackOff"), ended(7, "Error"), 1, "infra/crash-loop"),
            (
                waiting("CrashLoopBackOff"),
                ended(0, "Completed"),
                1,
                "infra/crash-loop",
            ),
            (ended(7, "Error"), ended(7, "Error"), 1, "infra/crash-loop"),
            (ended(137, "OOMKilled"), none.clone(), 0, "infra/out-of-memory"),
            (running.clone(), ended(137, "OOMKilled"), 1, "infra/out-of-memory"),
            (waiting("ContainerCreating"), none.clone(), 0, ""),
            (waiting("PodInitializing"), none.clone(), 0, ""),
            (running.clone(), none.clone(), 0, ""),
            // A step may cause a single exit, which the judge handles. A container that runs again is healthy.
            (ended(1, "Error"), none.clone(), 0, ""),
            (running, ended(1, "Error"), 2, ""),
        ] {
            let pod = pod(state.clone(), last, restarts);
            let found = diagnose_pod(&pod, &[], Instant::now());
            let observed = found.as_ref().map_or("", |found| found.error.code.as_str());
            assert_eq!(observed, code, "{state}");
            let Some(PodError { error, crashed }) = found else {
                continue;
            };
            assert_eq!(error.node.as_deref(), Some("validator-0"));
            assert!(error.expected.contains("core"), "{error}");
            let has_log = matches!(code, "infra/crash-loop" | "infra/out-of-memory");
            assert_eq!(crashed.is_some(), has_log, "{state}");
            assert!(!has_log || error.observed.contains("exit code"), "{error}");
        }
    }

    #[test]
    fn pod_errors_include_a_kubectl_hint() {
        let known = Instant::now();
        let quota = warning("FailedCreate", "exceeded quota", "StatefulSet", "validator-1", known);
        let pod = pod(waiting("ErrImagePull"), json!({}), 0);
        let view = NamespaceView {
            context: Some("kind-x".to_owned()),
            namespace: "space".to_owned(),
            pods: BTreeMap::from([(pod.name.clone(), pod)]),
            events: VecDeque::from([quota]),
            ..NamespaceView::default()
        };
        for (node, object, kept) in [
            ("validator-0", "pod validator-0-0", "pod.validator-0-0"),
            ("validator-1", "statefulset validator-1", "statefulset.validator-1"),
        ] {
            let observed = view.diagnose_nodes([&node.to_owned()], known).unwrap().error.observed;
            let command = format!("kubectl --context kind-x -n space describe {object}; ");
            assert!(
                observed.contains(&command) && observed.contains(&format!("objects/{kept}.yaml")),
                "{observed}"
            );
        }
    }

    #[test]
    fn a_slow_container_runtime_is_not_an_error() {
        for message in [
            "context deadline exceeded",
            "failed to reserve container name \"core_a-0\": name \"core_a-0\" is reserved for \"cafe\"",
            "failed to sync secret cache: timed out waiting for the condition",
        ] {
            let waits = json!({ "waiting": { "reason": "CreateContainerError", "message": message } });
            assert_eq!(
                diagnose_pod(&pod(waits, json!({}), 0), &[], Instant::now()),
                None,
                "{message}"
            );
            let known = Instant::now();
            let mut events = [warning(
                "FailedCreatePodSandBox",
                message,
                "Pod",
                "validator-0-0",
                known,
            )];
            events[0].count = 9;
            let waits = pod(waiting("ContainerCreating"), json!({}), 0);
            assert_eq!(diagnose_pod(&waits, &events, known + STUCK_TIMEOUT), None, "{message}");
        }
    }

    #[test]
    fn a_terminating_pod_has_no_error() {
        let mut pod = pod(waiting("CrashLoopBackOff"), ended(7, "Error"), 3);
        assert!(diagnose_pod(&pod, &[], Instant::now()).is_some());
        pod.deleting = true;
        assert_eq!(diagnose_pod(&pod, &[], Instant::now()), None);
    }

    #[test]
    fn only_failed_init_containers_are_reported() {
        let init = |state: serde_json::Value, restarts: u32| {
            pod_with_status(json!({ "phase": "Pending", "initContainerStatuses": [{
                "name": "install", "image": "i", "imageID": "", "ready": false, "restartCount": restarts,
                "containerID": "containerd://9", "state": state, "lastState": {},
            }] }))
        };
        let found = diagnose_pod(&init(ended(1, "Error"), 0), &[], Instant::now()).unwrap();
        assert_eq!(found.error.code, "infra/crash-loop");
        assert_eq!(found.crashed.unwrap().container, "install");
        assert_eq!(diagnose_pod(&init(ended(0, "Completed"), 0), &[], Instant::now()), None);
    }

    #[test]
    fn an_eviction_by_the_kubelet_is_found_after_its_pod_is_gone() {
        let mut view = NamespaceView::default();
        for (reason, found) in [("Killing", false), ("Evicted", true)] {
            let object = json!({ "metadata": {}, "involvedObject": { "kind": "Pod", "name": "v-0", "uid": "u" },
                "reason": reason, "message": "The node was low on resource: memory. " });
            (view.events).push_back(super::event(
                serde_json::from_value(object).unwrap(),
                Timestamp::UNIX_EPOCH,
            ));
            let expected = "the kubelet evicted pod v-0: The node was low on resource: memory.";
            assert_eq!(
                view.eviction().map(|error| error.observed).as_deref(),
                found.then_some(expected)
            );
        }
    }

    #[test]
    fn evicted_pods_are_found() {
        let status = json!({ "phase": "Failed", "reason": "Evicted", "message": "low on disk" });
        let found = diagnose_pod(&pod_with_status(status), &[], Instant::now()).unwrap();
        assert_eq!(found.error.code, "infra/evicted");
        assert!(found.error.observed.contains("low on disk"), "{found:?}");
    }

    #[test]
    fn an_unschedulable_pod_gets_time_unless_it_can_never_fit() {
        let status = |message: &str| {
            json!({ "phase": "Pending", "conditions": [{
                "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message,
            }] })
        };
        let full = pod_with_status(status(
            "0/3 nodes are available: 3 Insufficient cpu. no new claims to deallocate",
        ));
        let now = Instant::now();
        assert_eq!(diagnose_pod(&full, &[], now), None);
        let found = diagnose_pod(&full, &[], now + UNSCHEDULABLE_TIMEOUT * 2).unwrap();
        assert_eq!(found.error.code, "infra/unschedulable");
        assert!(found.error.observed.contains("Insufficient cpu"), "{found:?}");
        let unbound = pod_with_status(status(
            "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
        ));
        assert_eq!(diagnose_pod(&unbound, &[], now + UNSCHEDULABLE_TIMEOUT * 2), None);
        assert!(diagnose_pod(&unbound, &[], now + UNBOUND_CLAIM_TIMEOUT * 2).is_some());
        for (message, at_once) in [
            (
                "0/3 nodes are available: 3 node(s) didn't match Pod's node affinity/selector. preemption: none",
                true,
            ),
            (
                "0/3 nodes are available: 2 node(s) didn't match Pod's node affinity/selector, 1 Insufficient cpu.",
                false,
            ),
            (
                "0/13 nodes are available: 3 node(s) didn't match Pod's node affinity/selector",
                false,
            ),
            ("something else", false),
        ] {
            assert_eq!(
                diagnose_pod(&pod_with_status(status(message)), &[], now).is_some(),
                at_once,
                "{message}"
            );
        }
    }

    #[test]
    fn unschedulable_time_is_counted_per_pod_uid() {
        let with = |uid: &str, before: Option<&Pod>| {
            let value = json!({
                "metadata": { "name": "a-0", "uid": uid },
                "status": { "conditions": [{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" }] },
            });
            convert_pod(serde_json::from_value(value).unwrap(), before)
        };
        let mut first = with("1", None);
        let long_ago = Instant::now() - Duration::from_secs(60);
        first.unschedulable = Some((long_ago, String::new()));
        assert_eq!(with("1", Some(&first)).unschedulable.unwrap().0, long_ago);
        assert!(with("2", Some(&first)).unschedulable.unwrap().0 > long_ago);
    }

    #[test]
    fn volume_failures_are_detected_from_events() {
        let pod = pod(waiting("ContainerCreating"), json!({}), 0);
        let known = Instant::now();
        let later = known + STUCK_TIMEOUT;
        for (reason, kind, name, code) in [
            ("FailedMount", "Pod", "validator-0-0", Some("infra/volume")),
            ("FailedAttachVolume", "Pod", "validator-0-0", Some("infra/volume")),
            (
                "ProvisioningFailed",
                "PersistentVolumeClaim",
                "data-validator-0-0",
                Some("infra/volume"),
            ),
            (
                "FailedCreatePodSandBox",
                "Pod",
                "validator-0-0",
                Some("infra/container"),
            ),
            (
                "ProvisioningFailed",
                "PersistentVolumeClaim",
                "data-validator-1-0",
                None,
            ),
            ("Unhealthy", "Pod", "validator-0-0", None),
        ] {
            let mut events = [warning(reason, "words", kind, name, known)];
            assert_eq!(diagnose_pod(&pod, &events, known), None, "the kubelet retries");
            if let Some(tries) = failure_threshold(reason) {
                assert_eq!(
                    diagnose_pod(&pod, &events, later),
                    None,
                    "{reason} happened once, long ago"
                );
                events[0].count = tries;
            }
            let observed = diagnose_pod(&pod, &events, later).map(|found| found.error.code);
            assert_eq!(observed.as_deref(), code, "{reason} of {name}");
            let mut past = events;
            past[0].predates_run = true;
            assert_eq!(diagnose_pod(&pod, &past, later), None);
        }
        let mut events = [warning("FailedMount", "words", "Pod", "validator-0-0", known)];
        events[0].count = 9;
        let runs = super::tests::pod(json!({ "running": {} }), json!({}), 0);
        assert_eq!(
            diagnose_pod(&runs, &events, later),
            None,
            "the volume was mounted eventually"
        );
    }

    #[test]
    fn pod_creation_failures_are_classified() {
        let known = Instant::now();
        let refused = |message: &str, node: &str, now: Instant| {
            let events = [warning("FailedCreate", message, "StatefulSet", "validator-0", known)];
            creation_error(node, &events, now).map(|found| found.error.code)
        };
        let quota = "create Pod validator-0-0 failed error: pods is forbidden: exceeded quota: q, requested: pods=1";
        assert_eq!(refused(quota, "validator-0", known).as_deref(), Some("infra/quota"));
        assert_eq!(refused(quota, "validator-1", known), None);
        let security = "pods is forbidden: violates PodSecurity \"restricted:latest\"";
        assert_eq!(
            refused(security, "validator-0", known).as_deref(),
            Some("infra/pod-refused")
        );
        let soon = "pods is forbidden: status unknown for quota: q";
        assert_eq!(refused(soon, "validator-0", known), None);
        assert_eq!(
            refused(soon, "validator-0", known + STUCK_TIMEOUT).as_deref(),
            Some("infra/pod-refused")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_timeout_reports_the_last_observation() {
        let (sender, view) = watch::channel(NamespaceView::default());
        let pods = PodWatcher {
            view,
            _watching: Arc::new(AbortOnDropHandle::new(tokio::spawn(std::future::pending()))),
        };
        let two = |view: &NamespaceView| match view.pods.len() {
            2 => Ok("two"),
            some => Err(format!("{some} pods")),
        };
        let observed = pods.wait_until(Duration::from_secs(3), two).await;
        assert_eq!(observed.unwrap_err(), "0 pods (after 3s)");
        sender.send_modify(|view| view.watch_error = Some("refused".to_owned()));
        let observed = pods.wait_until(Duration::from_secs(3), two).await;
        assert_eq!(
            observed.unwrap_err(),
            "0 pods (after 3s; the watch is failing: refused)"
        );
        let task = tokio::spawn(async move { pods.wait_until(Duration::from_secs(3), two).await });
        for name in ["a", "b"] {
            sender.send_modify(|view| {
                view.pods.insert(name.to_owned(), Pod::default());
            });
        }
        assert_eq!(task.await.unwrap().unwrap(), "two");
    }

    #[test]
    fn a_relist_drops_missing_pods() {
        let pod = |name: &str, uid: &str| -> v1::Pod {
            serde_json::from_value(json!({ "metadata": { "name": name, "uid": uid } })).unwrap()
        };
        let (mut view, mut listed) = (NamespaceView::default(), BTreeSet::new());
        let mut go = |view: &mut NamespaceView, change| pod_changed(view, change, &mut listed);
        go(&mut view, watcher::Event::Init);
        go(&mut view, watcher::Event::InitApply(pod("a", "1")));
        go(&mut view, watcher::Event::InitApply(pod("b", "1")));
        assert!(!view.synced);
        go(&mut view, watcher::Event::InitDone);
        assert!(view.synced);
        go(&mut view, watcher::Event::Apply(pod("b", "2")));
        go(&mut view, watcher::Event::Delete(pod("b", "1")));
        assert_eq!(view.pods["b"].uid, "2", "the deletion of its predecessor");
        go(&mut view, watcher::Event::Init);
        go(&mut view, watcher::Event::InitApply(pod("a", "1")));
        assert!(view.pods.contains_key("b"), "not before the list is complete");
        go(&mut view, watcher::Event::InitDone);
        assert_eq!(view.pods.keys().collect::<Vec<_>>(), ["a"]);
        go(&mut view, watcher::Event::Delete(pod("a", "1")));
        assert!(view.pods.is_empty());
    }
}
