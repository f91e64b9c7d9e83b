//! The objects of the node agents: a privileged DaemonSet in its own namespace, and the Secret with their key.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use serde_json::{Value, json};
use trialnet_model::containers;

use super::manifest::with;
use super::{Kind, MANAGED_BY, MANAGER, Manifest, Options, RunScope, patch, pod};

/// The namespace of the node agents.
pub const SYSTEM: &str = "trialnet-system";
/// The label, with the value `true`, on the node agents' namespace and its objects.
pub const AGENTS: &str = "trialnet.dev/agents";
/// The name of the node agents' DaemonSet and of their Secret.
pub const NAME: &str = "trialnet-agent";
/// The name of the entry in the node agents' Secret that holds their key, and of the file that it is mounted as.
pub(crate) const KEY: &str = "key";

const KEY_DIR: &str = "/trialnet/key";
/// The CPU request of a node agent; high enough that the agent can revert faults while chain pods saturate the CPU.
const AGENT_CPU: &str = "100m";

/// Builds the node agents' namespace, Secrets and DaemonSet for `trialnet render`, with a placeholder as the agents'
/// key.
#[must_use]
pub fn objects(options: &Options) -> Vec<Manifest> {
    let own = vec![namespace(options), secret("REDACTED", options)];
    [own, pull_secrets(options), vec![daemon_set(options)]].concat()
}

/// Builds an object with only the parts of the user's patches that suit a privileged pod in another namespace: further
/// labels, annotations and resource limits.
fn build<K: Kind>(options: &Options, fields: Value) -> Manifest {
    let mut patched = options.build::<K>(fields.clone()).value;
    let mut object = Manifest::new::<K>(fields);
    patch::merge(&mut patched, &object.value);
    for pointer in [
        "/metadata",
        "/spec/template/metadata",
        "/spec/template/spec/containers/0/resources",
    ] {
        if let Some((own, patched)) = object.value.pointer_mut(pointer).zip(patched.pointer(pointer)) {
            own.clone_from(patched);
        }
    }
    object
}

fn in_system_namespace(options: &Options) -> Options {
    Options {
        scope: RunScope::whole(SYSTEM),
        lease_uid: None,
        ..options.clone()
    }
}

/// Builds the node agents' copies of the image pull Secrets.
pub(crate) fn pull_secrets(options: &Options) -> Vec<Manifest> {
    super::pull_secrets(&in_system_namespace(options))
}

pub(crate) fn labels() -> Value {
    json!({ MANAGED_BY: MANAGER, AGENTS: "true" })
}

/// Builds the node agents' namespace, which allows privileged pods.
pub(crate) fn namespace(options: &Options) -> Manifest {
    let mut labels = labels();
    for mode in ["enforce", "warn", "audit"] {
        labels[format!("pod-security.kubernetes.io/{mode}")] = "privileged".into();
    }
    build::<Namespace>(options, json!({ "metadata": { "name": SYSTEM, "labels": labels } }))
}

/// Builds the Secret with the node agents' `key`, from which each run derives its authentication token.
pub(crate) fn secret(key: &str, options: &Options) -> Manifest {
    build::<Secret>(
        options,
        json!({
            "metadata": { "name": NAME, "namespace": SYSTEM, "labels": labels() },
            "stringData": { KEY: key },
        }),
    )
}

/// Builds the node agents' DaemonSet. It runs on no cluster node until a run adds its own to the node affinity.
pub(crate) fn daemon_set(options: &Options) -> Manifest {
    let key_file = format!("{KEY_DIR}/{KEY}");
    let container = json!({
        "name": containers::AGENT,
        "command": pod::agent_command(&["agent", "--key", &key_file, "--address", "$(POD_IP)"]),
        "env": [{ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }],
        "resources": { "requests": { "cpu": AGENT_CPU, "memory": "16Mi" } },
        // It enters the network namespaces of other pods' processes.
        "securityContext": { "privileged": true, "runAsUser": 0, "readOnlyRootFilesystem": true },
        "volumeMounts": [pod::read_only_mount("key", KEY_DIR)],
    });
    build::<DaemonSet>(
        options,
        json!({
            "metadata": { "name": NAME, "namespace": SYSTEM, "labels": labels() },
            "spec": {
                "selector": { "matchLabels": { AGENTS: "true" } },
                "updateStrategy": { "type": "OnDelete" },
                "template": {
                    "metadata": { "labels": labels() },
                    "spec": {
                        "affinity": affinity(&BTreeSet::new()),
                        "hostPID": true,
                        "imagePullSecrets": pod::image_pull_secrets(&in_system_namespace(options)),
                        "automountServiceAccountToken": false,
                        "enableServiceLinks": false,
                        "terminationGracePeriodSeconds": 1,
                        "tolerations": [{ "operator": "Exists" }],
                        "containers": [with(pod::image(&options.own_image), container)],
                        "volumes": [{ "name": "key", "secret": { "secretName": NAME, "defaultMode": 0o400 } }],
                    },
                },
            },
        }),
    )
}

/// Returns the affinity that selects exactly these cluster nodes.
pub(crate) fn affinity(hosts: &BTreeSet<&str>) -> Value {
    let term = |host| json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [host] }] });
    let mut terms: Vec<Value> = hosts.iter().map(term).collect();
    if terms.is_empty() {
        // The list must not be empty. An empty term matches no cluster node.
        terms.push(json!({}));
    }
    json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agents_use_trialnets_own_image() {
        let options = crate::objects::tests::options(&[]);
        let spec = &daemon_set(&options).value["spec"]["template"]["spec"];
        assert_eq!((&spec["hostPID"], &spec["hostNetwork"]), (&json!(true), &Value::Null));
        assert_eq!(spec["affinity"], affinity(&BTreeSet::new()));
        let container = &spec["containers"][0];
        assert_eq!(container["image"], options.own_image.name);
        assert_eq!(container["command"][1], "agent");
    }
}
