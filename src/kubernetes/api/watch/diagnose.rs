//! Detects errors that keep a pod from running and that waiting will not resolve: a missing image, a crash loop,
//! insufficient capacity and so on. A crash that a step causes is not an error, so callers must skip nodes with an
//! active fault.

mod attempts;

use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::NodeName;
use trialnet_model::error::{InfraCode, InfraError};

use super::{Container, Event, NamespaceView, Pod, State};
use crate::api::failure::PATCH_HELP;
use crate::api::refusal::Refusal;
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
    pub fn diagnose_node(&self, node: &NodeName, now: Instant) -> Option<PodError> {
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
        if !self.may_scale_up {
            return false;
        }
        if let Some((since, _)) = &pod.unschedulable
            && now.saturating_duration_since(*since) < self.limit.controller_delay()
        {
            return true;
        }
        let mut own = self.events.iter().filter(|event| event.uid == pod.uid);
        own.any(|event| matches!(event.reason.as_str(), "TriggeredScaleUp" | "Nominated"))
    }

    /// Returns the help for an `error` of the object with this kind and name.
    fn advise(&self, error: &PodError, kind: &str, name: &str) -> String {
        let message = &error.message;
        let lacks_toleration = message.contains("untolerated taint") && !message.contains("Insufficient");
        let lacks_field = lacks_toleration || Refusal::ResourcesUnset.matches(message);
        if self.groups.is_empty() && (lacks_field || error.code == InfraCode::PodRefused) {
            return PATCH_HELP.to_owned();
        }
        if self.groups.is_empty() && error.code == InfraCode::Unschedulable && message.contains("unbound") {
            return CLASS_HELP.to_owned();
        }
        let command = kubectl(self.context.as_deref(), Some(&self.scope.namespace), "describe");
        format!("for details, run: {command} {kind} {name}")
    }

    /// Returns an error for the first pod of the run that a kubelet evicted under disk or memory pressure, if any.
    /// Evictions that faults request through the API do not count.
    #[must_use]
    pub fn eviction(&self) -> Option<InfraError> {
        for event in &self.events {
            if event.reason != "Evicted" || event.kind != "Pod" || event.predates_run {
                continue;
            }
            let pod = self.run_pods().find(|pod| pod.uid == event.uid);
            // The namespace of an attached run also has pods that do not concern it.
            if pod.is_some() || !self.is_attached {
                let message = format!("the kubelet evicted pod {}: {}", event.name, event.message.trim());
                let error = InfraError::new(InfraCode::Evicted, message);
                return Some(on_node(error, pod.and_then(|pod| pod.node.clone())));
            }
        }
        None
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
        let mut waiting = Vec::new();
        for group in &self.groups {
            if let Some(node) = group.awaited.first() {
                let found = self.pods_in(group).count();
                waiting.push(format!("{node}: only {found} of {} pods exist", group.awaited.len()));
            }
        }
        for pod in self.pods.values() {
            if let Some(node) = &pod.node
                && let Some(reason) = pending_reason(pod)
            {
                waiting.push(format!("{node}: {reason}"));
            }
        }
        let failure = self.describe_last_failure(self.pods.values());
        match waiting.as_slice() {
            [] if self.pods.is_empty() => {
                let refusal = self.events.iter().rfind(|event| event.reason == "FailedCreate");
                match refusal.map(|event| &event.message).or(self.watch_error.as_ref()) {
                    Some(cause) => Some(format!("no pod exists yet: {cause}")),
                    None => Some("no pod exists yet".to_owned()),
                }
            }
            [] => (!failure.is_empty()).then(|| format!("not every pod is running{failure}")),
            waiting => Some(waiting.join(", ") + &failure),
        }
    }
}

/// Returns why a pod is not running yet; `None` if it is scheduled and waits for none of its containers.
fn pending_reason(pod: &Pod) -> Option<String> {
    if let Some((_, message)) = &pod.unschedulable {
        return Some(message.clone());
    }
    if pod.host.is_none() {
        return Some("not scheduled yet".to_owned());
    }
    for Container { name, init, state, .. } in &pod.containers {
        match state {
            State::Waiting { reason, .. } if reason.is_empty() => return Some(format!("{name} has not started")),
            State::Waiting { reason, .. } => return Some(format!("{name} is in {reason}")),
            State::Running if *init => return Some(format!("{name} is running")),
            State::Running | State::Terminated(_) => {}
        }
    }
    None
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
    if is_about_claim(message) {
        return limit.controller_delay();
    }
    UNSCHEDULABLE_TIMEOUT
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
    for container in &pod.containers {
        if let Some(found) = diagnose_container(pod, container) {
            return Some(found);
        }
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
    node: &NodeName,
    set: &str,
    events: impl IntoIterator<Item = &'a Event>,
    now: Instant,
) -> Option<PodError> {
    let own: Vec<_> = events
        .into_iter()
        .filter(|event| event.kind == "StatefulSet" && event.name == set)
        .collect();
    let since_last_pod = own.rsplit(|event| event.reason == "SuccessfulCreate").next()?;
    for event in since_last_pod {
        if event.warning
            && !event.predates_run
            && event.reason == "FailedCreate"
            && let Some(code) = classify_refusal(event, now)
        {
            let message = format!("the pod of {node} cannot be created: {}", event.message);
            return Some(PodError::new(code, Some(node.to_owned()), message));
        }
    }
    None
}

/// Returns the error code for a StatefulSet's `FailedCreate` event; `None` if its next attempt may succeed.
fn classify_refusal(event: &Event, now: Instant) -> Option<InfraCode> {
    let message = event.message.as_str();
    if Refusal::QuotaExceeded.matches(message) || Refusal::ResourcesUnset.matches(message) {
        return Some(InfraCode::Quota);
    }
    // The control plane is only slow.
    let slow = [
        Refusal::NoDefaultServiceAccount,
        Refusal::QuotaPending,
        Refusal::Timeout,
    ];
    if is_transient(message) || slow.iter().any(|refusal| refusal.matches(message)) {
        return None;
    }
    let is_certain = Refusal::PodSecurity.matches(message) || Refusal::Policy.matches(message);
    let is_stuck = now.saturating_duration_since(event.received) >= STUCK_TIMEOUT;
    (is_certain || is_stuck).then_some(InfraCode::PodRefused)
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
    let ended = container.last_termination()?;
    let is_down = !container.is_running();
    if container.init && ended.code == 0 {
        return None;
    }
    if is_down && ended.never_ran() {
        if is_transient(&ended.message) {
            return None;
        }
        return Some(pod.error(InfraCode::Container, &format!("cannot start {name}: {ended}")));
    }
    let exits = container.restarts.saturating_sub(container.initial_restarts)
        + u32::from(matches!(container.state, State::Terminated(_)));
    let blocks_start = container.init && exits >= 1 && !pod.has_started();
    if let Some(kill) = pod.oom_kill(container) {
        // A node that reaches its own limit has failed, which the record of its exit tells the judge.
        if pod.node.is_some() && kill.limit.is_some() {
            return None;
        }
        let predicate = format!("ran out of memory: the kernel killed {name} (OOMKilled)");
        return Some(pod.error(InfraCode::OutOfMemory, &predicate));
    }
    let keeps_failing = is_down && (reason == "CrashLoopBackOff" || exits >= 2 || blocks_start);
    if !keeps_failing {
        return None;
    }
    let times = if exits > 1 {
        format!(" {exits} times")
    } else {
        String::new()
    };
    let predicate = format!("keeps failing: {name} exited unexpectedly{times}: {ended}");
    let mut found = pod.error(InfraCode::CrashLoop, &predicate);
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
