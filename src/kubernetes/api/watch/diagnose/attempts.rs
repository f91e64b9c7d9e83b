//! Tracks the failed attempts at the operations that Kubernetes retries before a pod can run, such as an image pull.
//!
//! A failed attempt is an error only if a retry cannot succeed, or if the operation keeps failing. It stops counting
//! once the pod's status or a later event shows that the operation has succeeded.

use std::collections::HashMap;

use trialnet_model::error::InfraCode;

use super::{PodError, is_transient};
use crate::api::watch::{Container, Event, Pod, State};

/// The stages of a pod's start, in order. A pod that has reached a stage has overcome the failures of earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The scheduler assigns a cluster node only to a pod whose claims are bound.
    Claims,
    /// The kubelet waits for the cluster node's network and for the volumes.
    Volumes,
    Sandbox,
    Containers,
}

/// An operation that Kubernetes retries.
struct Operation {
    stage: Stage,
    /// The reasons of the warning events that report a failed attempt, each with a text that its message contains.
    failures: &'static [(&'static str, &'static str)],
    /// The reason of the event that reports success, if Kubernetes has one.
    success: Option<&'static str>,
    /// Texts, in lower case, that mark a failure that no retry resolves.
    certain: &'static [&'static str],
    /// The number of failed attempts that is an error.
    max_failures: i32,
    code: InfraCode,
    /// The object of the message "pod NAME cannot get …".
    missing: &'static str,
}

/// The kubelet retries after 10, 20, 40 … s.
const PULL: Operation = Operation {
    stage: Stage::Containers,
    failures: &[
        ("Failed", "Failed to pull image"),
        ("InspectFailed", "Failed to inspect image"),
        ("ErrImageNeverPull", ""),
    ],
    success: Some("Pulled"),
    certain: &[
        "not found",
        "manifest unknown",
        "no match for platform",
        "no matching manifest",
        "denied",
        "unauthorized",
        "forbidden",
        "no basic auth credentials",
        "pull policy of never",
    ],
    max_failures: 3,
    code: InfraCode::Image,
    missing: "its images",
};

/// The kubelet retries after 0.5, 1, 2, 4 … s. "Not found" is not certain: a CSI driver or a Secret may yet appear.
const MOUNT: Operation = Operation {
    stage: Stage::Volumes,
    failures: &[("FailedMount", "")],
    success: None,
    certain: &[],
    max_failures: 5,
    code: InfraCode::Volume,
    missing: "its volumes",
};

/// The kubelet retries about every 10 s.
const SANDBOX: Operation = Operation {
    stage: Stage::Sandbox,
    failures: &[("FailedCreatePodSandBox", "")],
    success: None,
    certain: &[],
    max_failures: 3,
    code: InfraCode::Container,
    missing: "a sandbox",
};

const OPERATIONS: [Operation; 6] = [
    // A CSI provisioner retries after 1, 2, 4 … s.
    Operation {
        stage: Stage::Claims,
        failures: &[("ProvisioningFailed", ""), ("FailedBinding", "")],
        success: Some("ProvisioningSucceeded"),
        certain: &["storageclass.storage.k8s.io \"\" not found", "denied", "unauthorized"],
        ..MOUNT
    },
    Operation {
        failures: &[("FailedAttachVolume", "")],
        success: Some("SuccessfulAttachVolume"),
        certain: &["denied", "unauthorized"],
        ..MOUNT
    },
    MOUNT,
    // The kubelet checks about every 2 s, and a new cluster node needs some time to start its network plugin.
    Operation {
        stage: Stage::Volumes,
        failures: &[("NetworkNotReady", "")],
        max_failures: 15,
        ..SANDBOX
    },
    SANDBOX,
    PULL,
];

/// The failed attempts at one operation on one subject, such as the pulls of one image.
struct Failures<'a> {
    operation: &'static Operation,
    subject: &'a str,
    last: &'a Event,
    /// The number of attempts by message. A message that names its attempt is a new event each time.
    counts: HashMap<&'a str, i32>,
}

impl Operation {
    fn has_failed_in(&self, event: &Event) -> bool {
        let mut failures = self.failures.iter();
        event.warning && failures.any(|(reason, text)| event.reason == *reason && event.message.contains(text))
    }

    /// Returns the claim, volume or image that an event is about; empty if no event reports the operation's success.
    fn subject_of<'a>(&self, event: &'a Event) -> &'a str {
        match (self.stage, self.success) {
            (_, None) => "",
            (Stage::Claims, _) => &event.name,
            _ => event.message.split('"').nth(1).unwrap_or_default(),
        }
    }

    /// Returns whether `message` reports a failure that no retry resolves. Quoted names are ignored.
    fn is_certain(&self, message: &str) -> bool {
        let unquoted = message
            .split('"')
            .step_by(2)
            .collect::<Vec<_>>()
            .join("\"\"")
            .to_lowercase();
        self.certain.iter().any(|text| unquoted.contains(text))
    }
}

/// Returns whether the `message` of a failed image pull shows that no retry can succeed.
pub(super) fn is_certain_pull_failure(message: &str) -> bool {
    PULL.is_certain(message)
}

/// Returns whether `event` happened during the run, and is about `pod` or one of its claims.
fn concerns(event: &Event, pod: &Pod) -> bool {
    let is_claim = event.kind == "PersistentVolumeClaim"
        && event
            .name
            .strip_suffix(&pod.name)
            .is_some_and(|template| template.ends_with('-'));
    !event.predates_run && (event.uid == pod.uid || is_claim)
}

/// Returns whether a provisioner has begun to create a volume for `pod`.
pub(super) fn is_provisioning<'a>(pod: &Pod, events: impl IntoIterator<Item = &'a Event>) -> bool {
    events
        .into_iter()
        .any(|event| event.reason.starts_with("Provisioning") && concerns(event, pod))
}

/// Returns the stage that `pod` has reached according to its status.
fn stage_in_status(pod: &Pod) -> Stage {
    if pod.containers.iter().any(|container| !container.id.is_empty()) {
        Stage::Containers
    } else if pod.host.is_some() {
        Stage::Volumes
    } else {
        Stage::Claims
    }
}

/// Returns whether a container of `pod` may still be waiting for `image`.
fn awaits_image(pod: &Pod, image: &str) -> bool {
    let mut users = pod.containers.iter().filter(|container| container.image == image);
    let is_awaited = users
        .clone()
        .any(|container| matches!(container.state, State::Waiting { .. }));
    is_awaited && !users.any(Container::is_running)
}

/// Returns the failures among `events` that `pod` has not overcome, the most recent one last.
fn outstanding<'a>(pod: &Pod, events: impl IntoIterator<Item = &'a Event>) -> Vec<Failures<'a>> {
    let mut found: Vec<Failures<'a>> = Vec::new();
    let mut reached = stage_in_status(pod);
    for event in events.into_iter().filter(|event| concerns(event, pod)) {
        if matches!(event.reason.as_str(), "Pulling" | "Pulled") {
            reached = Stage::Containers;
        }
        found.retain(|Failures { operation, subject, .. }| {
            operation.success != Some(&event.reason) || operation.subject_of(event) != *subject
        });
        let Some(operation) = OPERATIONS.iter().find(|operation| operation.has_failed_in(event)) else {
            continue;
        };
        reached = reached.max(operation.stage);
        let subject = operation.subject_of(event);
        let earlier = found
            .iter()
            .position(|known| known.operation.failures == operation.failures && known.subject == subject);
        let mut counts = earlier.map(|index| found.remove(index).counts).unwrap_or_default();
        let count = counts.entry(&event.message).or_default();
        *count = event.count.max(*count + 1);
        found.push(Failures {
            operation,
            subject,
            last: event,
            counts,
        });
    }
    found.retain(|Failures { operation, subject, .. }| match operation.stage {
        Stage::Containers => awaits_image(pod, subject),
        stage => stage >= reached,
    });
    found
}

/// Returns the most recent failed attempt that `pod` has not overcome.
pub(super) fn last_failure<'a>(pod: &Pod, events: impl IntoIterator<Item = &'a Event>) -> Option<&'a Event> {
    outstanding(pod, events).pop().map(|failures| failures.last)
}

/// Returns an error if an operation for `pod` has failed for a certain reason, or too often.
pub(super) fn diagnose<'a>(pod: &Pod, events: impl IntoIterator<Item = &'a Event>) -> Option<PodError> {
    for failures in outstanding(pod, events) {
        let operation = failures.operation;
        let Event { reason, message, .. } = failures.last;
        let lasting = failures.counts.iter().filter(|(message, _)| !is_transient(message));
        let count: i32 = lasting.map(|(_, count)| count).sum();
        let attempts = if operation.is_certain(message) {
            String::new()
        } else if count >= operation.max_failures {
            format!(" after {count} attempts")
        } else {
            continue;
        };
        let predicate = format!("cannot get {}{attempts}: {reason}: {message}", operation.missing);
        return Some(pod.error(operation.code, &predicate));
    }
    None
}
