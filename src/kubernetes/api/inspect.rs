//! Inspects a cluster's capacity, storage classes and Pod Security enforcement for `trialnet doctor`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::{self as core, Namespace, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::{Client, Error, ResourceExt};
use serde_json::json;
use trialnet_model::error::{InfraError, infra_error};

use crate::objects::{EXPIRES, MANAGED_BY, RUN, quantity};
use crate::provider::error_chain;

/// Timeout for one request to the API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The time after which the test namespace expires, in case trialnet dies before deleting it.
const LEASE: Duration = Duration::from_secs(120);
/// The interval for polling whether a new namespace accepts pods.
const POLL: Duration = Duration::from_millis(200);
/// The annotation that marks the default storage class.
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// A cluster node and its free capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubeNode {
    /// Its name.
    pub name: String,
    /// Whether its `Ready` condition is true.
    pub ready: bool,
    /// Whether pods without tolerations can be scheduled on it.
    pub schedulable: bool,
    /// The CPU architecture, in Go's naming.
    pub architecture: String,
    /// Allocatable resources that no pod has requested.
    pub free: ResourceAmount,
}

/// An amount of schedulable resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceAmount {
    /// In thousandths of a core.
    pub cpu: u128,
    /// In thousandths of a byte.
    pub memory: u128,
    /// The number of pods.
    pub pods: u128,
}

impl ResourceAmount {
    /// Returns the sum of both amounts.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu + other.cpu,
            memory: self.memory + other.memory,
            pods: self.pods + other.pods,
        }
    }

    /// Subtracts `other`, saturating at zero.
    const fn minus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(other.cpu),
            memory: self.memory.saturating_sub(other.memory),
            pods: self.pods.saturating_sub(other.pods),
        }
    }

    /// Returns whether `other` fits into this amount.
    #[must_use]
    pub const fn covers(self, other: Self) -> bool {
        self.cpu >= other.cpu && self.memory >= other.memory && self.pods >= other.pods
    }
}

impl std::fmt::Display for ResourceAmount {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cpu, memory, pods } = self;
        let mebibytes = memory / 1000 / 1024 / 1024;
        write!(f, "{pods} pods, {cpu}m cpu, {mebibytes}Mi memory")
    }
}

/// Lists the cluster nodes with their free capacity.
///
/// # Errors
/// If an API request fails.
pub async fn kube_nodes(client: &Client) -> Result<Vec<KubeNode>, InfraError> {
    let (nodes, pods) = (Api::<core::Node>::all(client.clone()), Api::<Pod>::all(client.clone()));
    // Terminated pods hold no resources.
    let alive = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    let all = ListParams::default();
    let (nodes, pods) = tokio::join!(
        with_timeout("nodes can be listed", nodes.list(&all)),
        with_timeout("pods can be listed", pods.list(&alive))
    );
    let mut used: BTreeMap<String, ResourceAmount> = BTreeMap::new();
    for pod in pods?.items {
        let Some(spec) = pod.spec else { continue };
        let Some(node) = spec.node_name.clone() else { continue };
        let entry = used.entry(node).or_default();
        *entry = entry.plus(requested(&spec));
    }
    let kube_node = |node: core::Node| {
        let name = node.name_any();
        let (spec, status) = (node.spec.unwrap_or_default(), node.status.unwrap_or_default());
        let ready = status
            .conditions
            .iter()
            .flatten()
            .any(|one| one.type_ == "Ready" && one.status == "True");
        let tainted = spec
            .taints
            .iter()
            .flatten()
            .any(|taint| taint.effect != "PreferNoSchedule");
        let allocatable = amount(status.allocatable.as_ref());
        KubeNode {
            ready,
            schedulable: !tainted && !spec.unschedulable.unwrap_or(false),
            architecture: status.node_info.map(|info| info.architecture).unwrap_or_default(),
            free: allocatable.minus(used.get(&name).copied().unwrap_or_default()),
            name,
        }
    };
    Ok(nodes?.items.into_iter().map(kube_node).collect())
}

/// Returns a pod's effective requests as the scheduler computes them: the sum over its containers, or the largest init
/// container request if that is higher.
fn requested(spec: &core::PodSpec) -> ResourceAmount {
    let of = |container: &core::Container| {
        amount(
            container
                .resources
                .as_ref()
                .and_then(|resources| resources.requests.as_ref()),
        )
    };
    let sum = spec
        .containers
        .iter()
        .map(of)
        .fold(ResourceAmount::default(), ResourceAmount::plus);
    let first = spec.init_containers.iter().flatten().map(of);
    let max = first.fold(sum, |max, one| ResourceAmount {
        cpu: max.cpu.max(one.cpu),
        memory: max.memory.max(one.memory),
        pods: 0,
    });
    ResourceAmount { pods: 1, ..max }
}

fn amount(quantities: Option<&BTreeMap<String, Quantity>>) -> ResourceAmount {
    let of = |name| {
        let text = quantities
            .and_then(|all| all.get(name))
            .map_or("0", |quantity| quantity.0.as_str());
        quantity::parse(text).unwrap_or(0)
    };
    ResourceAmount {
        cpu: of("cpu"),
        memory: of("memory"),
        pods: of("pods") / 1000,
    }
}

/// Lists the storage classes, each with whether it is the default.
///
/// # Errors
/// If the API request fails.
pub async fn storage_classes(client: &Client) -> Result<Vec<(String, bool)>, InfraError> {
    let classes = Api::<StorageClass>::all(client.clone());
    let listed = with_timeout("storage classes can be listed", classes.list(&ListParams::default())).await?;
    let class = |class: StorageClass| (class.name_any(), is_default_class(&class));
    Ok(listed.items.into_iter().map(class).collect())
}

/// Returns whether `class` is marked as a default storage class.
pub(crate) fn is_default_class(class: &StorageClass) -> bool {
    class
        .annotations()
        .get(DEFAULT_CLASS)
        .is_some_and(|value| value == "true")
}

/// Tests whether the cluster enforces Pod Security, with a dry run of a privileged pod in a temporary `restricted`
/// namespace. Returns the server's rejection message, or `None` if the pod was admitted.
///
/// # Errors
/// If the namespace cannot be created or deleted, or the pod is neither admitted nor rejected.
pub async fn check_pod_security(client: &Client) -> Result<Option<String>, InfraError> {
    let namespaces = Api::<Namespace>::all(client.clone());
    let name = format!("trialnet-doctor-{:08x}", rand::random::<u32>());
    let expires = humantime::format_rfc3339_seconds(SystemTime::now() + LEASE).to_string();
    let namespace = serde_json::from_value(json!({ "metadata": {
        "name": name,
        "labels": { MANAGED_BY: "trialnet", RUN: "doctor", "pod-security.kubernetes.io/enforce": "restricted" },
        "annotations": { EXPIRES: expires },
    } }));
    let namespace: Namespace = namespace.expect("the JSON is a valid Namespace");
    with_timeout(
        "a namespace can be created",
        namespaces.create(&PostParams::default(), &namespace),
    )
    .await?;
    let tried = tokio::time::timeout(REQUEST_TIMEOUT, try_privileged_pod(client, &name)).await;
    let removed = with_timeout(
        "a namespace can be deleted",
        namespaces.delete(&name, &DeleteParams::default()),
    )
    .await;
    let expected = "a privileged pod is admitted or rejected";
    let response = match tried {
        Ok(response) => response.map_err(|error| request_error(expected, &error)),
        Err(_) => Err(infra_error("infra/cluster-unreachable", expected, "timed out after 8s")),
    };
    removed.and(response)
}

async fn try_privileged_pod(client: &Client, namespace: &str) -> Result<Option<String>, Error> {
    let pods = Api::<Pod>::namespaced(client.clone(), namespace);
    let pod = serde_json::from_value(json!({
        "metadata": { "name": "privileged" },
        "spec": { "containers": [{ "name": "main", "image": "none.invalid/none", "securityContext": { "privileged": true } }] },
    }));
    let pod: Pod = pod.expect("the JSON is a valid Pod");
    let params = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let mut ticks = tokio::time::interval(POLL);
    loop {
        ticks.tick().await;
        match pods.create(&params, &pod).await {
            Ok(_) => return Ok(None),
            // Pods are rejected until the namespace's service account exists, shortly after its creation.
            Err(Error::Api(status)) if status.code == 403 && status.message.contains("serviceaccount") => {}
            Err(Error::Api(status)) if status.code == 403 => return Ok(Some(status.message.clone())),
            Err(error) => return Err(error),
        }
    }
}

async fn with_timeout<T>(expected: &str, response: impl Future<Output = Result<T, Error>>) -> Result<T, InfraError> {
    match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
        Ok(response) => response.map_err(|error| request_error(expected, &error)),
        Err(_) => {
            let observed = format!("no response within {}s", REQUEST_TIMEOUT.as_secs());
            Err(infra_error("infra/cluster-unreachable", expected, observed))
        }
    }
}

fn request_error(expected: &str, error: &Error) -> InfraError {
    let code = match error {
        Error::Api(status) if matches!(status.code, 401 | 403) => "infra/cluster-forbidden",
        _ => "infra/cluster-unreachable",
    };
    let message = match error {
        Error::Api(status) => status.message.clone(),
        error => error_chain(error),
    };
    infra_error(code, expected, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_requests_are_computed_like_the_scheduler() {
        let spec: core::PodSpec = serde_json::from_value(json!({
            "initContainers": [{ "name": "a", "resources": { "requests": { "memory": "1Gi" } } }],
            "containers": [
                { "name": "b", "resources": { "requests": { "cpu": "250m", "memory": "64Mi" } } },
                { "name": "c", "resources": { "requests": { "cpu": "1" } } },
                { "name": "d" },
            ],
        }))
        .unwrap();
        let held = requested(&spec);
        assert_eq!((held.cpu, held.pods), (1250, 1));
        assert_eq!(held.memory, 1000 * 1024 * 1024 * 1024);
        assert_eq!(held.to_string(), "1 pods, 1250m cpu, 1024Mi memory");
        let less = ResourceAmount { cpu: 1249, ..held };
        assert!(held.covers(held) && held.covers(less) && !less.covers(held));
    }
}
