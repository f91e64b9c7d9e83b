//! Reads from a pod's events why the kubelet has killed one of its containers.
//!
//! The container's status does not show it: a node that gets SIGTERM may exit with code 0.

use trialnet_model::error::{InfraCode, InfraError};

use super::{Event, NamespaceView, Pod};
use crate::api::on_node;

/// A failure for which the kubelet kills a container. The texts are those of `pkg/kubelet/kuberuntime` and
/// `pkg/kubelet/prober` in the Kubernetes source.
struct Trigger {
    name: &'static str,
    /// A part of the message of the event `Killing`.
    killing: &'static str,
    /// The reason of the earlier event that has the result, and the start of its message.
    result: (&'static str, &'static str),
}

const TRIGGERS: [Trigger; 3] = [
    Trigger {
        name: "liveness probe",
        killing: "failed liveness probe",
        result: ("Unhealthy", "Liveness probe"),
    },
    Trigger {
        name: "startup probe",
        killing: "failed startup probe",
        result: ("Unhealthy", "Startup probe"),
    },
    Trigger {
        name: "postStart hook",
        killing: "FailedPostStartHook",
        result: ("FailedPostStartHook", ""),
    },
];

impl NamespaceView {
    /// Returns the pod of a node that `event` is about.
    pub(crate) fn subject_of(&self, event: &Event) -> Option<&Pod> {
        let pod = self.pods.get(&event.name)?;
        (pod.uid == event.uid && pod.node.is_some()).then_some(pod)
    }

    /// Returns the error for an `event` that reports the kill of a container of `pod` after a failed probe or hook.
    pub(crate) fn explain_kill(&self, pod: &Pod, event: &Event) -> Option<InfraError> {
        if event.reason != "Killing" {
            return None;
        }
        let Trigger { name, result, .. } = TRIGGERS
            .iter()
            .find(|trigger| event.message.contains(trigger.killing))?;
        let result = self.events.iter().rfind(|earlier| {
            earlier.uid == event.uid
                && earlier.container == event.container
                && earlier.reason == result.0
                && earlier.message.starts_with(result.1)
        });
        let result = result.unwrap_or(event);
        let message = format!(
            "the kubelet killed the container {} of pod {} because its {name} failed: {}",
            event.container,
            pod.name,
            result.message.trim()
        );
        let help = format!("correct the {name} in the chart or the patch that defines it, or give it more time");
        let error = InfraError::new(InfraCode::ContainerKilled, message).with_help(help);
        Some(on_node(error, pod.node.clone()))
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::jiff::Timestamp;
    use serde_json::json;

    use super::super::pod::convert_event;
    use super::*;

    fn event(container: &str, reason: &str, message: &str) -> Event {
        let object = json!({ "name": "a-0", "uid": "1", "fieldPath": format!("spec.containers{{{container}}}") });
        let event = json!({ "metadata": {}, "involvedObject": object, "reason": reason, "message": message });
        convert_event(serde_json::from_value(event).unwrap(), Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn a_kill_is_explained_by_the_result_of_the_same_probe_of_the_same_container() {
        let view = NamespaceView {
            events: [
                event("node", "Unhealthy", "Liveness probe failed: statuscode: 404"),
                event("node", "Unhealthy", "Startup probe failed: connection refused"),
                event("node", "Unhealthy", "Readiness probe failed: statuscode: 503"),
                event("sidecar", "Unhealthy", "Liveness probe failed: statuscode: 500"),
                event("node", "FailedPostStartHook", "PostStartHook failed"),
            ]
            .into(),
            ..NamespaceView::default()
        };
        let pod = Pod {
            name: "a-0".to_owned(),
            ..Pod::default()
        };
        let explain = |killing| view.explain_kill(&pod, &event("node", "Killing", killing));
        for (killing, cause) in [
            (
                "Container node failed liveness probe, will be restarted",
                "liveness probe failed: Liveness probe failed: statuscode: 404",
            ),
            (
                "Container node failed startup probe, will be restarted",
                "startup probe failed: Startup probe failed: connection refused",
            ),
            ("FailedPostStartHook", "postStart hook failed: PostStartHook failed"),
        ] {
            let expected = format!("the kubelet killed the container node of pod a-0 because its {cause}");
            assert_eq!(explain(killing).unwrap().message(), expected);
        }
        assert!(explain("Stopping container node").is_none());
    }
}
