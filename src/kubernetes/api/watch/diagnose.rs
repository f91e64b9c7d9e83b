//! Detects errors that keep a pod from running and that waiting will not resolve: a missing image, a crash loop,
//! insufficient capacity and so on. A crash that a step causes is not an error, so callers must skip nodes with an
//! active fault.

mod attempts;

use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::NodeName;
use trialnet_model::error::{InfraCode, InfraError};

use super::{Container, Event, NamespaceView, Pod, State};
use crate::api::failure::{PATCH_HELP, is_denied_by_policy};
use crate::api::storage::CLASS_HELP;
use crate::api::{kubectl, on_node};
use crate::limit::Limit;

/// How long a pod may be unschedulable before that is an error. Terminating pods may free capacity meanwhile.
const UNSCHEDULABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a warning about a pod's creation may persist before it counts as an error.
const STUCK_TIMEOUT: Duration = Duration::from_secs(5);

/// An error that keeps a pod from running and that waiting will not resolve, such as a missing image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodError {
    pub(crate) code: InfraCode,
    pub(crate) node: Option<NodeName>,
    /// The error message, such as "pod NAME cannot be scheduled: …".
    pub(crate) message: String,
    /// The advice shown with the error: a kubectl command, and any files in the run directory, that give details.
    help: String,
    /// The crashed container whose log explains the error; `None` if no container crashed.
    pub(crate) crashed: Option<CrashedContainer>,
}

/// Identifies a container that exited unexpectedly, so that its log can be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashedContainer {
    /// The name of the container's pod.
    pub pod: String,
    /// The name of the container that exited.
    pub container: String,
    /// Whether the kubelet has restarted the container since it exited.
    pub restarted: bool,
}

impl PodError {
    const fn new(code: InfraCode, node: Option<NodeName>, message: String) -> Self {
        Self {
            code,
            node,
            message,
            help: String::new(),
            crashed: None,
        }
    }
}

impl From<PodError> for InfraError {
    fn from(error: PodError) -> Self {
        on_node(Self::new(error.code, error.message), error.node).with_help(error.help)
    }
}

impl Pod {
    /// Builds an error with the message `pod NAME <predicate>`, where `predicate` is for example "was evicted".
    fn error(&self, code: InfraCode, predicate: &str) -> PodError {
        PodError::new(code, self.node.clone(), format!("pod {} {predicate}", self.name))
    }
}

impl NamespaceView {
    /// Returns the error that keeps a node's pod from being created or running. Do not call this while a fault keeps
    /// the node down, because its downtime would look like an error.
    #[must_use]
    pub fn diagnose_node(&self, node: &str, now: Instant) -> Option<PodError> {
        let set = self.scope.name(node);
        let (found, kind, name) = match self.pod_of(node) {
            Some(pod) => (self.diagnose_pod(pod, now)?, "pod", pod.name.as_str()),
            None => (
                creation_error(node, &set, &self.events, now)?,
                "statefulset",
                set.as_str(),
            ),
        };
        let mut help = self.advise(&found, kind, name);
        // This error ends the run and its namespace is deleted, so point to the saved copies.
        if !self.is_attached {
            help = format!("{help}; see objects/{kind}.{name}.yaml and events.jsonl in the run directory");
        }
        Some(PodError { help, ..found })
    }

    /// Returns the error that keeps `pod` from running; `None` if the pod runs or may still start.
    pub(crate) fn diagnose_pod(&self, pod: &Pod, now: Instant) -> Option<PodError> {
        let found = diagnose_pod(pod, &self.events, now, self.limit)?;
        if found.code == InfraCode::Unschedulable && self.awaits_scale_up(pod, now) {
            return None;
        }
        let help = self.advise(&found, "pod", &pod.name);
        Some(PodError { help, ..found })
    }

    /// Returns whether Cluster Autoscaler or Karpenter is adding a cluster node for `pod`, or may yet decide to.
    fn awaits_scale_up(&self, pod: &Pod, now: Instant) -> bool {
        let delay = self.limit.controller_delay();
        let is_recent = |(since, _): &(Instant, String)| now.saturating_duration_since(*since) < delay;
        let is_scale_up =
            |event: &Event| event.uid == pod.uid && matches!(event.reason.as_str(), "TriggeredScaleUp" | "Nominated");
        self.may_scale_up && (pod.unschedulable.iter().any(is_recent) || self.events.iter().any(is_scale_up))
    }

    /// Returns the help for an `error` of the object with this kind and name.
    fn advise(&self, error: &PodError, kind: &str, name: &str) -> String {
        let has = |text: &str| error.message.contains(text);
        let lacks_field = has("untolerated taint") && !has("Insufficient") || has("must specify");
        if self.groups.is_empty() && (lacks_field || error.code == InfraCode::PodRefused) {
            return PATCH_HELP.to_owned();
        }
        if self.groups.is_empty() && error.code == InfraCode::Unschedulable && has("unbound") {
            return CLASS_HELP.to_owned();
        }
        let command = kubectl(self.context.as_deref(), Some(&self.scope.namespace), "describe");
        format!("for details, run: {command} {kind} {name}")
    }

    /// Returns an error for the first pod of the run that a kubelet evicted under disk or memory pressure, if any.
    /// Evictions that faults request through the API do not count.
    #[must_use]
    pub fn eviction(&self) -> Option<InfraError> {
        let is_eviction = |event: &&Event| event.reason == "Evicted" && event.kind == "Pod" && !event.predates_run;
        self.events.iter().filter(is_eviction).find_map(|event| {
            let pod = self.run_pods().find(|pod| pod.uid == event.uid);
            let message = format!("the kubelet evicted pod {}: {}", event.name, event.message.trim());
            let error = on_node(
                InfraError::new(InfraCode::Evicted, message),
                pod.and_then(|pod| pod.node.clone()),
            );
            (pod.is_some() || !self.is_attached).then_some(error)
        })
    }

    /// Describes the most recent failed attempt, such as an image pull, that one of `pods` has not overcome, as a
    /// clause to append to the message of a timeout. Returns an empty text if there is none.
    pub(crate) fn describe_last_failure<'a>(&self, pods: impl IntoIterator<Item = &'a Pod>) -> String {
        let pending = pods.into_iter().filter(|pod| pod.is_live() && !pod.is_running());
        let failures = pending.filter_map(|pod| Some((pod, attempts::last_failure(pod, &self.events)?)));
        match failures.max_by_key(|(_, event)| event.received) {
            Some((pod, Event { reason, message, .. })) => {
                format!("; the last failure of pod {} was {reason}: {message}", pod.name)
            }
            None => String::new(),
        }
    }

    /// Describes why each node's pod is not running yet, for the message of a startup timeout. Returns `None` if
    /// all are running.
    pub(crate) fn describe_pending(&self) -> Option<String> {
        let of_container = |Container { name, init, state, .. }: &Container| match state {
            State::Waiting { reason, .. } if reason.is_empty() => Some(format!("{name} has not started")),
            State::Waiting { reason, .. } => Some(format!("{name} is in {reason}")),
            State::Running if *init => Some(format!("{name} is running")),
            State::Running | State::Terminated(_) => None,
        };
        let of_pod = |pod: &Pod| {
            let reason = match (&pod.unschedulable, &pod.host) {
                (Some((_, message)), _) => message.clone(),
                (None, None) => "not scheduled yet".to_owned(),
                (None, Some(_)) => pod.containers.iter().find_map(of_container)?,
            };
            Some(format!("{}: {reason}", pod.node.as_ref()?))
        };
        let awaited = self.groups.iter().filter_map(|group| {
            let (node, found) = (group.awaited.first()?, self.pods_in(group).count());
            Some(format!("{node}: only {found} of {} pods exist", group.awaited.len()))
        });
        let waiting: Vec<String> = awaited.chain(self.pods.values().filter_map(of_pod)).collect();
        let failure = self.describe_last_failure(self.pods.values());
        match waiting.as_slice() {
            [] if self.pods.is_empty() => {
                let refusal = self.events.iter().rfind(|event| event.reason == "FailedCreate");
                let cause = refusal.map(|event| &event.message).or(self.watch_error.as_ref());
                Some(format!(
                    "no pod exists yet{}",
                    cause.map_or(String::new(), |cause| format!(": {cause}"))
                ))
            }
            [] => (!failure.is_empty()).then(|| format!("not every pod is running{failure}")),
            waiting => Some(waiting.join(", ") + &failure),
        }
    }
}

/// Returns whether the scheduler's `message` is about a PersistentVolumeClaim.
fn is_about_claim(message: &str) -> bool {
    message.to_lowercase().contains("persistentvolumeclaim")
}

/// Returns how long a pod with this scheduler message may stay unschedulable.
fn scheduling_timeout(message: &str, limit: Limit) -> Duration {
    if message.contains("node.kubernetes.io/not-ready") || message.contains("node.kubernetes.io/unreachable") {
        // The kubelet of an overloaded host has missed its heartbeats.
        return limit.duration();
    }
    // An operator may create a pod before its claim, and a provisioner may be slow.
    match is_about_claim(message) {
        true => limit.controller_delay(),
        false => UNSCHEDULABLE_TIMEOUT,
    }
}

/// Returns the error that keeps a pod from running, if waiting will not resolve it.
fn diagnose_pod<'a>(
    pod: &Pod,
    events: impl IntoIterator<Item = &'a Event> + Copy,
    now: Instant,
    limit: Limit,
) -> Option<PodError> {
    if pod.deleting {
        return None;
    }
    if let Some((reason, message)) = &pod.reason {
        return Some(pod.error(InfraCode::Evicted, &format!("was evicted: {reason}: {message}")));
    }
    if let Some(found) = pod
        .containers
        .iter()
        .find_map(|container| diagnose_container(pod, container))
    {
        return Some(found);
    }
    if let Some((since, message)) = &pod.unschedulable
        && (now.saturating_duration_since(*since) >= scheduling_timeout(message, limit) || never_fits(message))
        && !(is_about_claim(message) && attempts::is_provisioning(pod, events))
    {
        return Some(pod.error(InfraCode::Unschedulable, &format!("cannot be scheduled: {message}")));
    }
    if pod.is_running() {
        return None;
    }
    attempts::diagnose(pod, events)
}

/// Returns an error if the cluster refuses to create the pod of a node's StatefulSet `set`.
fn creation_error<'a>(
    node: &str,
    set: &str,
    events: impl IntoIterator<Item = &'a Event>,
    now: Instant,
) -> Option<PodError> {
    let own = (events.into_iter()).filter(|event| event.kind == "StatefulSet" && event.name == set);
    let own: Vec<_> = own.into_iter().collect();
    let since_last_pod = own.rsplit(|event| event.reason == "SuccessfulCreate");
    let mut refused = (since_last_pod.take(1).flatten())
        .filter(|event| event.warning && !event.predates_run && event.reason == "FailedCreate");
    refused.find_map(|event| {
        let message = event.message.as_str();
        let code = if message.contains("exceeded quota") || message.contains("must specify") {
            InfraCode::Quota
        } else if awaits_controller(message) {
            return None;
        } else if message.contains("violates PodSecurity")
            || is_denied_by_policy(message)
            || now.saturating_duration_since(event.received) >= STUCK_TIMEOUT
        {
            InfraCode::PodRefused
        } else {
            return None;
        };
        let message = format!("the pod of {node} cannot be created: {message}");
        Some(PodError::new(code, Some(node.to_owned()), message))
    })
}

/// Returns whether a pod was refused only because the control plane is slow. Its StatefulSet then tries again.
fn awaits_controller(message: &str) -> bool {
    let texts = [
        "serviceaccount \"default\" not found",
        "status unknown for quota",
        "timed out",
        "Timeout",
    ];
    is_transient(message) || texts.iter().any(|text| message.contains(text))
}

/// Returns the error that keeps a container from running, according to its status; `None` if there is none.
fn diagnose_container(pod: &Pod, container: &Container) -> Option<PodError> {
    let Container { name, image, .. } = container;
    let (reason, message) = match &container.state {
        State::Waiting { reason, message } => (reason.as_str(), message.as_str()),
        State::Terminated(_) | State::Running => ("", ""),
    };
    let (code, missing) = match reason {
        // The kubelet retries, and only its events show how often it has failed.
        "ErrImagePull" | "ImagePullBackOff" | "ImageInspectError" | "RegistryUnavailable"
            if !attempts::is_certain_pull_failure(message) =>
        {
            return None;
        }
        "ErrImagePull"
        | "ImagePullBackOff"
        | "ErrImageNeverPull"
        | "InvalidImageName"
        | "ImageInspectError"
        | "RegistryUnavailable"
        | "SignatureValidationFailed" => (InfraCode::Image, format!("the image {image}")),
        "CreateContainerConfigError"
        | "CreateContainerError"
        | "RunContainerError"
        | "PreCreateHookError"
        | "PreStartHookError"
        | "PostStartHookError" => (InfraCode::Container, "a container".to_owned()),
        _ => return diagnose_exit(pod, container, reason),
    };
    if is_transient(message) {
        return None;
    }
    let message = if message.is_empty() { "no reason given" } else { message };
    Some(pod.error(code, &format!("cannot get {missing} for {name}: {reason}: {message}")))
}

/// Returns the error for a container that exits repeatedly, cannot start or was OOM-killed; otherwise `None`.
fn diagnose_exit(pod: &Pod, container: &Container, reason: &str) -> Option<PodError> {
    let Container { name, image, .. } = container;
    if let Some(reason) = container.missing_binary() {
        return Some(pod.error(
            InfraCode::BinaryNotFound,
            &format!("has no binary to run in the image {image}: {reason}"),
        ));
    }
    let (ended, is_down) = (container.last_termination()?, !container.is_running());
    if container.init && ended.code == 0 {
        return None;
    }
    if is_down && ended.never_ran() {
        let error = pod.error(InfraCode::Container, &format!("cannot start {name}: {ended}"));
        return (!is_transient(&ended.message)).then_some(error);
    }
    let exits = container.restarts.saturating_sub(container.initial_restarts)
        + u32::from(matches!(container.state, State::Terminated(_)));
    let blocks_start = container.init && exits >= 1 && !pod.has_started();
    if let Some(kill) = pod.oom_kill(container) {
        // A node that reaches its own limit has failed, which the record of its exit tells the judge.
        let is_nodes_failure = pod.node.is_some() && kill.limit.is_some();
        let predicate = format!("ran out of memory: the kernel killed {name} (OOMKilled)");
        return (!is_nodes_failure).then(|| pod.error(InfraCode::OutOfMemory, &predicate));
    }
    let mut found = if is_down && (reason == "CrashLoopBackOff" || exits >= 2 || blocks_start) {
        let times = if exits > 1 {
            format!(" {exits} times")
        } else {
            String::new()
        };
        pod.error(
            InfraCode::CrashLoop,
            &format!("keeps failing: {name} exited unexpectedly{times}: {ended}"),
        )
    } else {
        return None;
    };
    found.crashed = Some(CrashedContainer {
        pod: pod.name.clone(),
        container: name.clone(),
        restarted: !is_down,
    });
    Some(found)
}

/// Returns whether a kubelet `message` reports a temporary failure that the kubelet will retry: a timeout, a
/// container name that a timed-out request still reserves, or the kubelet's own limit on image pulls.
fn is_transient(message: &str) -> bool {
    [
        "context deadline exceeded",
        "DeadlineExceeded",
        "context canceled",
        "timed out waiting for the condition",
        "is reserved for",
        "pull QPS exceeded",
        // The API server does not know yet that the pod is on this cluster node.
        "no relationship found between node",
    ]
    .iter()
    .any(|pattern| message.contains(pattern))
}

/// Returns whether the scheduler reports that no cluster node matches the pod, regardless of free capacity.
fn never_fits(message: &str) -> bool {
    let counted = message.split_once("0/");
    let Some((all, reasons)) = counted.and_then(|(_, rest)| rest.split_once(" nodes are available: ")) else {
        return false;
    };
    let unfit = reasons.split(['.', ',']).next().unwrap_or_default();
    unfit
        .strip_prefix(all)
        .is_some_and(|unfit| unfit.trim_start().starts_with("node(s) didn't match"))
}

#[cfg(test)]
mod tests;
