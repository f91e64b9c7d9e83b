//! The objects of the node agents: a privileged DaemonSet, and a Secret with one key for each namespace that it serves.
//!
//! An administrator installs them once for the whole cluster, or a run creates them for itself.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};
use trialnet_agent::node_agent::protocol::POD_LOGS;
pub use trialnet_agent::node_agent::token::SYSTEM;
use trialnet_agent::node_agent::token::{AGENT_NAMESPACE_SUFFIX, RUN_NAMESPACE_PREFIX};
use trialnet_model::containers;

use super::manifest::with;
use super::{Kind, MANAGED_BY, MANAGER, Manifest, Options, RunScope, patch, pod};

/// The label on the node agents' objects. Its value is [`INSTALLED`], or the ID of the run that they belong to.
pub const AGENTS: &str = "trialnet.dev/agents";
/// The value of the label [`AGENTS`] on the objects that an administrator has installed.
pub const INSTALLED: &str = "installed";
/// The name of the installed DaemonSet, and of the Secret with its key in each namespace that it serves.
pub const NAME: &str = "trialnet-agent";
/// The name of the only entry in the Secret [`NAME`].
pub const KEY: &str = "key";

const KEYS_DIR: &str = "/trialnet/keys";
/// The CPU request of a node agent; high enough that the agent can revert faults while chain pods saturate the CPU.
const CPU_REQUEST: &str = "100m";
/// The default limits. Throttling would add to a delay, and the agent holds delayed packets and unsynced disk pages.
const LIMITS: [(&str, &str); 2] = [("cpu", "2"), ("memory", "1Gi")];

/// Returns the name of the namespace that a run creates for its own node agents.
#[must_use]
pub fn own_namespace(run: &str) -> String {
    format!("{RUN_NAMESPACE_PREFIX}{run}{AGENT_NAMESPACE_SUFFIX}")
}

/// Returns the name of the DaemonSet of a run's own node agents.
pub(crate) fn own_name(run: &str) -> String {
    format!("{NAME}-{run}")
}

/// Builds the objects with which an administrator installs the agents on all cluster nodes, apart from their Role.
/// `keys` has the key of each namespace that they serve.
pub(crate) fn installation(options: &Options, keys: &BTreeMap<&str, String>) -> Vec<Manifest> {
    let agents = Agents {
        options,
        owner: INSTALLED,
        namespace: SYSTEM,
        name: NAME,
    };
    let policy =
        json!({ "podSelector": { "matchLabels": { AGENTS: INSTALLED } }, "policyTypes": ["Ingress", "Egress"] });
    let mut objects = vec![
        namespace(options, SYSTEM, INSTALLED),
        agents.build::<NetworkPolicy>(json!({ "metadata": agents.metadata(NAME), "spec": policy })),
        agents.keys(keys),
    ];
    for (namespace, key) in keys {
        let metadata = with(agents.metadata(NAME), json!({ "namespace": namespace }));
        objects.push(agents.build::<Secret>(json!({ "metadata": metadata, "stringData": { KEY: key } })));
    }
    let pull_secrets = options.settings.pull_secrets.iter();
    let pull_secrets: Vec<_> = pull_secrets.map(|secret| json!({ "name": secret.name })).collect();
    // The kubelet may take a minute to update a mounted Secret. A changed annotation replaces the pods at once.
    let digest = trialnet_agent::wire::token::token_digest(&json!(keys).to_string());
    objects.push(agents.daemon_set(&json!({ "template": {
        "metadata": { "annotations": { "trialnet.dev/keys": digest } },
        "spec": { "imagePullSecrets": pull_secrets },
    } })));
    objects
}

/// Builds the Secrets and the DaemonSet of a run's own agents, in `namespace`. They serve one namespace, with one key,
/// and run on no cluster node until the run sets their [`affinity`].
pub(crate) fn for_run(options: &Options, namespace: &str, (served, key): (&str, &str)) -> Vec<Manifest> {
    let options = &Options {
        scope: RunScope::shared(namespace, &options.run),
        lease_uid: None,
        ..options.clone()
    };
    let agents = Agents {
        options,
        owner: &options.run,
        namespace,
        name: &own_name(&options.run),
    };
    let mut objects = super::pull_secrets(options);
    objects.push(agents.keys(&[(served, key.to_owned())].into()));
    objects.push(agents.daemon_set(&json!({
        "updateStrategy": { "type": "OnDelete" },
        "template": { "spec": {
            "affinity": affinity(&BTreeSet::new()),
            "imagePullSecrets": pod::image_pull_secrets(options),
        } },
    })));
    objects
}

/// Builds a namespace that allows privileged pods, for the agents of `owner`: a run's ID, or [`INSTALLED`].
pub(crate) fn namespace(options: &Options, name: &str, owner: &str) -> Manifest {
    let mut labels = labels(owner);
    for mode in ["enforce", "warn", "audit"] {
        labels[format!("pod-security.kubernetes.io/{mode}")] = "privileged".into();
    }
    build::<Namespace>(options, json!({ "metadata": { "name": name, "labels": labels } }))
}

/// Returns the labels of the agents' objects. Installed objects are not managed by trialnet, which never deletes them.
fn labels(owner: &str) -> Value {
    json!({ MANAGED_BY: (owner != INSTALLED).then_some(MANAGER), AGENTS: owner })
}

/// Builds an object with only the parts of the user's patches that suit a privileged pod in another namespace: further
/// labels, annotations and resource limits.
fn build<K: Kind>(options: &Options, fields: Value) -> Manifest {
    const LIMITS: &str = "/spec/template/spec/containers/0/resources/limits";
    let mut patched = options.build::<K>(fields.clone()).value;
    let mut object = Manifest::new::<K>(fields);
    if let Some((own, patched)) = object.value.pointer_mut(LIMITS).zip(patched.pointer(LIMITS)) {
        patch::merge(own, patched);
    }
    patch::merge(&mut patched, &object.value);
    for pointer in ["/metadata", "/spec/template/metadata"] {
        if let Some((own, patched)) = object.value.pointer_mut(pointer).zip(patched.pointer(pointer)) {
            own.clone_from(patched);
        }
    }
    object
}

/// One DaemonSet of node agents.
struct Agents<'a> {
    options: &'a Options,
    /// The value of the label [`AGENTS`].
    owner: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl Agents<'_> {
    fn build<K: Kind>(&self, fields: Value) -> Manifest {
        build::<K>(self.options, fields)
    }

    fn metadata(&self, name: &str) -> Value {
        json!({ "name": name, "namespace": self.namespace, "labels": labels(self.owner) })
    }

    fn keys_name(&self) -> String {
        format!("{}-keys", self.name)
    }

    fn keys(&self, keys: &BTreeMap<&str, String>) -> Manifest {
        // Not `stringData`: `kubectl apply` would keep the key of a namespace that is no longer listed.
        let data: BTreeMap<_, _> = keys
            .iter()
            .map(|(namespace, key)| (namespace, k8s_openapi::ByteString(key.clone().into_bytes())))
            .collect();
        self.build::<Secret>(json!({ "metadata": self.metadata(&self.keys_name()), "data": data }))
    }

    /// Builds the DaemonSet, and merges `more` into its spec.
    fn daemon_set(&self, more: &Value) -> Manifest {
        let container = json!({
            "name": containers::AGENT,
            "command": pod::agent_command(&["node-agent", "--keys", KEYS_DIR, "--address", "$(POD_IP)"]),
            "env": [{ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }],
            "resources": { "requests": { "cpu": CPU_REQUEST, "memory": "16Mi" }, "limits": BTreeMap::from(LIMITS) },
            // It enters the network namespaces of other pods' processes.
            "securityContext": { "privileged": true, "runAsUser": 0, "readOnlyRootFilesystem": true },
            "volumeMounts": [pod::read_only_mount("keys", KEYS_DIR), pod::read_only_mount("pods", POD_LOGS)],
        });
        let mut spec = json!({
            "selector": { "matchLabels": { AGENTS: self.owner } },
            "template": {
                "metadata": { "labels": labels(self.owner) },
                "spec": {
                    "hostPID": true,
                    "automountServiceAccountToken": false,
                    "enableServiceLinks": false,
                    "nodeSelector": { "kubernetes.io/os": "linux" },
                    "terminationGracePeriodSeconds": 1,
                    "tolerations": [{ "operator": "Exists" }],
                    "containers": [with(pod::image(&self.options.own_image), container)],
                    "volumes": [
                        { "name": "keys", "secret": { "secretName": self.keys_name(), "defaultMode": 0o400 } },
                        { "name": "pods", "hostPath": { "path": POD_LOGS, "type": "Directory" } },
                    ],
                },
            },
        });
        patch::merge(&mut spec, more);
        self.build::<DaemonSet>(json!({ "metadata": self.metadata(self.name), "spec": spec }))
    }
}

/// Returns the affinity that selects exactly these cluster nodes.
pub(crate) fn affinity(hosts: &BTreeSet<String>) -> Value {
    let mut terms = Vec::new();
    for host in hosts {
        terms.push(json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [host] }] }));
    }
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
    fn a_runs_agents_use_its_image_and_have_limits() {
        let options = crate::objects::tests::options(&[]);
        let set = for_run(&options, "agents", ("team", "key")).pop().unwrap();
        assert!(set.name().ends_with(&options.run));
        let spec = &set.value["spec"]["template"]["spec"];
        assert_eq!((&spec["hostPID"], &spec["hostNetwork"]), (&json!(true), &Value::Null));
        assert_eq!(spec["affinity"], affinity(&BTreeSet::new()));
        let container = &spec["containers"][0];
        assert_eq!(container["image"], options.own_image.name);
        assert_eq!(container["resources"]["limits"], json!({ "cpu": "2", "memory": "1Gi" }));
    }
}
