//! The parts of pods and events that trialnet uses.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::api::core::v1;
use k8s_openapi::jiff::Timestamp;
use tokio::time::Instant;
use trialnet_agent::process::launch;
use trialnet_model::NodeName;
use trialnet_model::record::oom::OomKill;
use trialnet_model::record::process::ContainerIdentity;

use crate::objects::NODE;
use crate::objects::relay::RELAY;

/// Kubernetes events that occurred more than this many seconds before the watch started are unrelated to the run.
const PAST_SECS: i64 = 60;

/// The fields of a Kubernetes pod's spec and status that trialnet uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// The pod's `metadata.name`.
    pub name: String,
    /// The name of the namespace that the pod is in.
    pub namespace: String,
    /// The pod's UID, which distinguishes it from earlier and later pods of the same name.
    pub uid: String,
    /// The labels from the pod's metadata.
    pub labels: BTreeMap<String, String>,
    /// The chain node that the pod runs; `None` for other pods, such as those of setup jobs.
    pub node: Option<NodeName>,
    /// The UID of the pod's controller, such as a StatefulSet or ReplicaSet; `None` if it has none.
    pub owner: Option<String>,
    /// The workload that manages the pod, as `Kind/name`: the pod's owner or, for a ReplicaSet's pod, the Deployment.
    pub workload: Option<String>,
    /// The cluster node that the pod is scheduled on; `None` until it is scheduled.
    pub host: Option<String>,
    /// The pod's phase: `Pending`, `Running`, `Succeeded`, `Failed` or `Unknown`.
    pub phase: String,
    /// The pod's IP address, once it has one.
    pub ip: Option<String>,
    /// Whether the pod has both an IPv4 and an IPv6 address.
    pub is_dual_stack: bool,
    /// Whether the pod uses the cluster node's network namespace (`hostNetwork`).
    pub host_network: bool,
    /// Whether the pod is terminating, that is, has a `deletionTimestamp`.
    pub deleting: bool,
    /// The (reason, message) with which the kubelet failed the pod, such as `Evicted`; `None` if it has not.
    pub reason: Option<(String, String)>,
    /// The (reason, message) of the pod's `DisruptionTarget` condition, which an eviction or a preemption sets.
    pub disruption: Option<(String, String)>,
    /// When the pod was first seen to be unschedulable, and the scheduler's message; `None` if it is not unschedulable.
    pub unschedulable: Option<(Instant, String)>,
    /// The StatefulSet revision that the pod was created from (`controller-revision-hash`); `None` for other pods.
    pub revision: Option<String>,
    /// Whether the pod has a volume whose data survives the pod's deletion.
    pub has_persistent_volume: bool,
    /// Whether a killed container restarts with its data: the pod has a data volume and not `restartPolicy: Never`.
    pub restarts_with_data: bool,
    /// The pod's containers, init containers first.
    pub containers: Vec<Container>,
    /// The memory limit of each non-init container that has one, by container name.
    pub memory_limits: BTreeMap<String, String>,
}

impl Pod {
    /// Returns whether the pod connects its cluster to others. Its [`Self::node`], if any, runs in another cluster.
    pub(crate) fn is_relay(&self) -> bool {
        self.labels.contains_key(RELAY)
    }

    /// Returns whether the pod is neither being deleted nor in the phase `Succeeded` or `Failed`.
    pub(crate) fn is_live(&self) -> bool {
        !self.deleting && !matches!(self.phase.as_str(), "Succeeded" | "Failed")
    }

    /// Returns the containers other than init containers.
    pub(crate) fn main_containers(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|container| !container.init)
    }

    /// Returns whether every non-init container of the pod is running or has run.
    pub(crate) fn has_started(&self) -> bool {
        self.main_containers().next().is_some() && self.main_containers().all(|container| !container.id.is_empty())
    }

    /// Returns whether the pod is not being deleted and every main container is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.deleting && self.main_containers().next().is_some() && self.main_containers().all(Container::is_running)
    }

    /// Returns the container with this name.
    #[must_use]
    pub fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|container| container.name == name)
    }

    /// Returns the OOM kill with which `container` last exited; `None` if it has not exited, or for another reason.
    pub(crate) fn oom_kill<'a>(&'a self, container: &'a Container) -> Option<OomKill<'a>> {
        (container.last_termination()?.reason == "OOMKilled").then(|| OomKill {
            component: &container.name,
            limit: self.memory_limits.get(&container.name).map(String::as_str),
        })
    }

    /// Returns the identity of the container with this name, and whether it is running.
    pub(crate) fn identity(&self, name: &str) -> Option<(ContainerIdentity, bool)> {
        let container = self.container(name)?;
        let identity = ContainerIdentity {
            pod_uid: self.uid.clone(),
            container_id: container.id.clone(),
            restarts: container.restarts,
        };
        Some((identity, container.is_running()))
    }
}

/// A container of a pod: its name and image from the pod's spec, and its state from the pod's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// The container's name, which is also the name of the node component that it runs.
    pub name: String,
    /// Whether the container is an init container.
    pub init: bool,
    /// The container's image, as the pod spec names it.
    pub image: String,
    /// The container ID that the runtime assigned; empty before the first start.
    pub id: String,
    /// How many times the kubelet has restarted the container in this pod.
    pub restarts: u32,
    /// Whether the container is waiting, running or terminated.
    pub state: State,
    /// How the previous instance of the container terminated (`lastState`); `None` if there was none.
    pub last: Option<Terminated>,
    /// For an attached pod, the container's restart count when the run attached; otherwise 0.
    pub initial_restarts: u32,
}

impl Container {
    /// Returns whether the container is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == State::Running
    }

    /// Returns how the container last exited: its `state` if that is terminated, or else its `lastState`.
    pub(crate) fn last_termination(&self) -> Option<&Terminated> {
        match &self.state {
            State::Terminated(ended) => Some(ended),
            State::Waiting { .. } | State::Running => self.last.as_ref(),
        }
    }

    /// Returns why the container could not start its binary, if that is why it exited.
    #[must_use]
    pub fn missing_binary(&self) -> Option<&str> {
        let ended = self.last_termination()?;
        let (_, reason) = ended.message.split_once(launch::NOT_FOUND_PREFIX)?;
        (ended.code == i32::from(launch::NOT_FOUND_CODE)).then(|| reason.trim())
    }
}

/// Strips the runtime prefix, such as `containerd://`, from a container ID.
pub(crate) fn strip_runtime_prefix(id: &str) -> &str {
    id.rsplit('/').next().unwrap_or(id)
}

/// Whether a container is waiting, running or terminated. Displayed as a predicate, such as "is running".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The container has not started yet, or is waiting to be restarted.
    Waiting {
        /// The kubelet's reason for waiting, such as `ContainerCreating`; empty if it gives none.
        reason: String,
        /// The kubelet's explanation of why the container is waiting; may be empty.
        message: String,
    },
    /// The container is running.
    Running,
    /// The container has exited.
    Terminated(Terminated),
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting { reason, .. } if reason.is_empty() => write!(f, "has not started"),
            Self::Waiting { reason, message } if message.is_empty() => write!(f, "is waiting ({reason})"),
            Self::Waiting { reason, message } => write!(f, "is waiting ({reason}: {message})"),
            Self::Running => write!(f, "is running"),
            Self::Terminated(ended) => write!(f, "has exited ({ended})"),
        }
    }
}

/// How a container exited, from its `terminated` state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terminated {
    /// The ID of the terminated container, as the container runtime assigned it.
    pub id: String,
    /// The exit code of the container's main process.
    pub code: i32,
    /// The number of the signal that killed the container, if the runtime reports it.
    pub signal: Option<i32>,
    /// The kubelet's reason for the termination, such as `Error` or `OOMKilled`.
    pub reason: String,
    /// The container's termination message, often the end of its log; may be empty.
    pub message: String,
}

impl Terminated {
    /// Returns whether the container runtime failed to start the container's command, so that no process ran.
    pub(crate) fn never_ran(&self) -> bool {
        matches!(self.reason.as_str(), "StartError" | "ContainerCannotRun")
    }
}

impl fmt::Display for Terminated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(signal) = self.signal {
            write!(f, "signal {signal}, ")?;
        }
        write!(f, "exit code {}", self.code)?;
        let mut details = [&self.reason, &self.message]
            .into_iter()
            .filter(|text| !text.is_empty());
        details.try_for_each(|text| write!(f, ", {}", text.trim()))
    }
}

/// A Kubernetes event, as `kubectl get events` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When trialnet's watch received the event.
    pub received: Instant,
    /// Whether the event last occurred over a minute before the watch started, and so is unrelated to the run.
    pub predates_run: bool,
    /// When the event last occurred, by the cluster's clock; `None` if it has no timestamp.
    pub time: Option<Timestamp>,
    /// Whether the event's type is `Warning` rather than `Normal`.
    pub warning: bool,
    /// The kind of the object that the event is about (`involvedObject`), such as `Pod`.
    pub kind: String,
    /// The name of the object that the event is about (`involvedObject`).
    pub name: String,
    /// The UID of the object that the event is about (`involvedObject`).
    pub uid: String,
    /// The name of the container that the event is about; empty if it is about none.
    pub container: String,
    /// The event's reason, such as `FailedCreate`.
    pub reason: String,
    /// The human-readable description of the event.
    pub message: String,
    /// How many times the event has occurred.
    pub count: i32,
}

/// Extracts the fields that trialnet uses from a Kubernetes pod. `before` is the last known pod with the same name.
pub(crate) fn convert_pod(pod: v1::Pod, before: Option<&Pod>) -> Pod {
    let v1::Pod { metadata, spec, status } = pod;
    let spec = spec.unwrap_or_default();
    let status = status.unwrap_or_default();
    let labels = metadata.labels.unwrap_or_default();
    let mut owners = metadata.owner_references.unwrap_or_default().into_iter();
    let owner = owners.find(|owner| owner.controller == Some(true));
    let uid = metadata.uid.unwrap_or_default();
    let disruption = find_condition(&status, "DisruptionTarget", "True");
    let unschedulable = find_unschedulable(&status, before.filter(|before| before.uid == uid));
    let reason = if status.phase.as_deref() == Some("Failed") {
        status.reason
    } else {
        None
    };
    let data_volumes: Vec<_> = spec
        .volumes
        .iter()
        .flatten()
        .filter(|volume| holds_data(volume))
        .collect();
    let has_persistent_volume = data_volumes
        .iter()
        .any(|volume| volume.empty_dir.is_none() && volume.ephemeral.is_none());
    let restarts_with_data = !data_volumes.is_empty() && spec.restart_policy.as_deref() != Some("Never");
    let memory_limits = spec.containers.iter().filter_map(memory_limit).collect();
    let mut containers = Vec::new();
    for init in spec.init_containers.into_iter().flatten() {
        containers.push(container(init, status.init_container_statuses.as_deref(), true));
    }
    for main in spec.containers {
        containers.push(container(main, status.container_statuses.as_deref(), false));
    }
    Pod {
        name: metadata.name.unwrap_or_default(),
        namespace: metadata.namespace.unwrap_or_default(),
        uid,
        node: labels.get(NODE).cloned().map(NodeName::from),
        workload: owner
            .as_ref()
            .map(|owner| workload_name(&owner.kind, &owner.name, &labels)),
        owner: owner.map(|owner| owner.uid),
        host: spec.node_name,
        phase: status.phase.unwrap_or_default(),
        ip: status.pod_ip,
        is_dual_stack: status.pod_ips.is_some_and(|ips| ips.len() > 1),
        host_network: spec.host_network.unwrap_or_default(),
        deleting: metadata.deletion_timestamp.is_some(),
        disruption,
        reason: reason.map(|reason| (reason, status.message.unwrap_or_default())),
        unschedulable,
        revision: labels.get("controller-revision-hash").cloned(),
        labels,
        has_persistent_volume,
        restarts_with_data,
        containers,
        memory_limits,
    }
}

/// Returns the reason and the message of the pod's condition of this `kind`, if it has this `value`.
fn find_condition(status: &v1::PodStatus, kind: &str, value: &str) -> Option<(String, String)> {
    let mut conditions = status.conditions.iter().flatten();
    let found = conditions.find(|one| one.type_ == kind && one.status == value)?.clone();
    Some((found.reason.unwrap_or_default(), found.message.unwrap_or_default()))
}

/// Returns [`Pod::unschedulable`]. `before` is the last known state of the same pod.
fn find_unschedulable(status: &v1::PodStatus, before: Option<&Pod>) -> Option<(Instant, String)> {
    let (reason, message) = find_condition(status, "PodScheduled", "False")?;
    if reason != "Unschedulable" {
        return None;
    }
    match before.and_then(|before| before.unschedulable.as_ref()) {
        Some((since, _)) => Some((*since, message)),
        None => Some((Instant::now(), message)),
    }
}

/// Returns whether a volume can hold a node's data, as opposed to files that Kubernetes provides.
fn holds_data(volume: &v1::Volume) -> bool {
    volume.config_map.is_none()
        && volume.secret.is_none()
        && volume.projected.is_none()
        && volume.downward_api.is_none()
}

/// Returns the name and the memory limit of a container, if it has such a limit.
fn memory_limit(container: &v1::Container) -> Option<(String, String)> {
    let limit = container.resources.as_ref()?.limits.as_ref()?.get("memory")?;
    Some((container.name.clone(), limit.0.clone()))
}

/// Returns the workload, as `Kind/name`, of a pod whose owner has this `kind` and `name`.
///
/// For a ReplicaSet this is its Deployment, whose name is the ReplicaSet's without the `pod-template-hash` suffix. So
/// no permission to read ReplicaSets is needed.
fn workload_name(kind: &str, name: &str, labels: &BTreeMap<String, String>) -> String {
    if kind == "ReplicaSet"
        && let Some(hash) = labels.get("pod-template-hash")
        && let Some(deployment) = name.strip_suffix(hash).and_then(|rest| rest.strip_suffix('-'))
    {
        return format!("Deployment/{deployment}");
    }
    format!("{kind}/{name}")
}

fn container(spec: v1::Container, statuses: Option<&[v1::ContainerStatus]>, init: bool) -> Container {
    let status = statuses.into_iter().flatten().find(|status| status.name == spec.name);
    let status = status.cloned().unwrap_or_default();
    Container {
        name: spec.name,
        init,
        image: spec.image.unwrap_or_default(),
        id: status.container_id.unwrap_or_default(),
        restarts: u32::try_from(status.restart_count).unwrap_or(0),
        state: state(status.state.unwrap_or_default()),
        last: status.last_state.and_then(|state| state.terminated).map(terminated),
        initial_restarts: 0,
    }
}

fn state(state: v1::ContainerState) -> State {
    let waiting = state.waiting.unwrap_or_default();
    match (state.running, state.terminated) {
        (Some(_), _) => State::Running,
        (None, Some(ended)) => State::Terminated(terminated(ended)),
        (None, None) => State::Waiting {
            reason: waiting.reason.unwrap_or_default(),
            message: waiting.message.unwrap_or_default(),
        },
    }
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

/// Extracts the fields that trialnet uses from a Kubernetes event. `begun` is when the event watch started.
pub(super) fn convert_event(event: v1::Event, begun: Timestamp) -> Event {
    let series = event
        .series
        .as_ref()
        .and_then(|series| series.last_observed_time.as_ref());
    let time = series.or(event.event_time.as_ref()).map(|time| time.0);
    let time = event.last_timestamp.map(|time| time.0).or(time);
    let time = time.or(event.metadata.creation_timestamp.map(|time| time.0));
    let count = event.series.and_then(|series| series.count).or(event.count);
    // For example `spec.containers{node}`.
    let field = event.involved_object.field_path.unwrap_or_default();
    Event {
        container: field.split(['{', '}']).nth(1).unwrap_or_default().to_owned(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_running_when_all_non_init_containers_are() {
        let container = |init, state| Container {
            name: "core".into(),
            init,
            image: String::new(),
            id: String::new(),
            restarts: 0,
            state,
            last: None,
            initial_restarts: 0,
        };
        let up = || State::Running;
        let ended = || State::Terminated(Terminated::default());
        let pod = |containers: Vec<Container>| Pod {
            containers,
            ..Pod::default()
        };
        assert!(Pod::is_running(&pod(vec![
            container(true, ended()),
            container(false, up())
        ])));
        assert!(!Pod::is_running(&pod(vec![
            container(false, up()),
            container(false, ended())
        ])));
        assert!(
            !Pod::is_running(&pod(Vec::new())),
            "the pod has no container statuses yet"
        );
        let terminating = Pod {
            deleting: true,
            ..pod(vec![container(false, up())])
        };
        assert!(!Pod::is_running(&terminating));
    }
}
