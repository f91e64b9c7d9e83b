//! Inspects a cluster's capacity and Pod Security enforcement for `trialnet doctor`.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{self as core, Namespace, Pod};
use k8s_openapi::apimachinery::pkg::api::resource;
use kube::api::{DeleteParams, PostParams};
use kube::{Client, ResourceExt};
use serde_json::json;
use trialnet_model::error::InfraError;
use trialnet_model::kubernetes::quantity::Quantity;
use trialnet_model::{Ms, ObjectPatch};

use super::{Api, Cause, Manifest, accepts_pod, if_allowed, is_ready};
use crate::objects::{EXPIRES, MANAGED_BY, MANAGER, RUN, expires_in, patch};

/// Timeout for one request to the API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The lifetime of the namespace that [`check_pod_security`] creates, in case trialnet dies before deleting it.
const LEASE: Ms = Ms::secs(120);

/// A cluster node and its free capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubeNode {
    /// The name of the Kubernetes Node object.
    pub name: String,
    /// Whether the cluster node's `Ready` condition is true.
    pub ready: bool,
    /// Whether the cluster node accepts any of the run's pods, with the tolerations and selectors of their patches.
    pub schedulable: bool,
    /// The CPU architecture, as Kubernetes names it, such as `amd64`.
    pub architecture: String,
    /// The cluster node's allocatable CPU, memory and pod slots that no pod has requested yet.
    pub free: ResourceAmount,
}

/// An amount of CPU, memory and pod slots, as the Kubernetes scheduler counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceAmount {
    /// CPU, in millicores.
    pub cpu: u128,
    /// Memory, in thousandths of a byte.
    pub memory: u128,
    /// A number of pods, as in a cluster node's allocatable `pods`.
    pub pods: u128,
}

impl ResourceAmount {
    /// Adds `other` to each resource.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu + other.cpu,
            memory: self.memory + other.memory,
            pods: self.pods + other.pods,
        }
    }

    /// Subtracts `other` from each resource, saturating at zero.
    const fn minus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.saturating_sub(other.cpu),
            memory: self.memory.saturating_sub(other.memory),
            pods: self.pods.saturating_sub(other.pods),
        }
    }

    /// Returns whether this amount has at least as much of each resource as `other`.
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

/// Lists the cluster nodes with their free capacity. If the credentials may not list all pods, that is their whole
/// capacity.
///
/// # Errors
/// If an API request fails.
pub async fn kube_nodes(client: &Client, patches: &[ObjectPatch]) -> Result<Vec<KubeNode>, InfraError> {
    let samples = patches
        .iter()
        .map(|patch| Some(patch.nodes.as_ref()?.first()?.as_str()));
    let specs: Vec<_> = samples
        .chain([None])
        .map(|node| patch::collect_pod_spec(patches, node))
        .collect();
    let api = api(client);
    let (nodes, pods) = tokio::join!(api.list::<core::Node>(None, ""), api.list::<Pod>(None, ""));
    let nodes = nodes?;
    let pods = if_allowed(pods)?.unwrap_or_default();
    let mut used: BTreeMap<String, ResourceAmount> = BTreeMap::new();
    for pod in pods {
        let phase = pod.status.and_then(|status| status.phase);
        // Terminated pods hold no resources.
        if !matches!(phase.as_deref(), Some("Succeeded" | "Failed"))
            && let Some(spec) = pod.spec
            && let Some(node) = spec.node_name.clone()
        {
            let entry = used.entry(node).or_default();
            *entry = entry.plus(requested(&spec));
        }
    }
    let mut kube_nodes = Vec::new();
    for node in nodes {
        let name = node.name_any();
        let ready = is_ready(&node);
        let schedulable = specs.iter().any(|spec| accepts_pod(&node, spec));
        let status = node.status.unwrap_or_default();
        let allocatable = amount(status.allocatable.as_ref());
        kube_nodes.push(KubeNode {
            ready,
            schedulable,
            architecture: status.node_info.map(|info| info.architecture).unwrap_or_default(),
            free: allocatable.minus(used.get(&name).copied().unwrap_or_default()),
            name,
        });
    }
    Ok(kube_nodes)
}

/// Returns a pod's effective requests as the scheduler computes them: the sum over its containers, or the largest init
/// container request if that is higher.
fn requested(spec: &core::PodSpec) -> ResourceAmount {
    let mut total = ResourceAmount::default();
    for container in &spec.containers {
        total = total.plus(container_requests(container));
    }
    for container in spec.init_containers.iter().flatten() {
        let init = container_requests(container);
        total.cpu = total.cpu.max(init.cpu);
        total.memory = total.memory.max(init.memory);
    }
    ResourceAmount { pods: 1, ..total }
}

fn container_requests(container: &core::Container) -> ResourceAmount {
    amount(container.resources.as_ref().and_then(|own| own.requests.as_ref()))
}

fn amount(quantities: Option<&BTreeMap<String, resource::Quantity>>) -> ResourceAmount {
    let [cpu, memory, pods] = ["cpu", "memory", "pods"].map(|name| {
        let quantity = quantities.and_then(|all| Quantity::parse(&all.get(name)?.0));
        quantity.map_or(0, Quantity::thousandths)
    });
    ResourceAmount {
        cpu,
        memory,
        pods: pods / 1000,
    }
}

/// Tests whether the cluster enforces Pod Security, with a dry run of a privileged pod in a temporary `restricted`
/// namespace. Returns the server's rejection message, or `None` if the pod was admitted.
///
/// # Errors
/// If the namespace cannot be created or deleted, or the pod is neither admitted nor rejected.
pub async fn check_pod_security(client: &Client) -> Result<Option<String>, InfraError> {
    let api = api(client);
    let name = format!("trialnet-doctor-{:08x}", rand::random::<u32>());
    let namespace = Manifest::new::<Namespace>(json!({ "metadata": {
        "name": name,
        "labels": { MANAGED_BY: MANAGER, RUN: "doctor", "pod-security.kubernetes.io/enforce": "restricted" },
        "annotations": { EXPIRES: expires_in(LEASE) },
    } }));
    api.create(&namespace).await?;
    Box::pin(super::access::bind_run_role(
        &api,
        &name,
        &namespace.value["metadata"]["labels"],
    ))
    .await?;
    let container = json!({ "name": "main", "image": "none.invalid/none", "securityContext": { "privileged": true } });
    let pod = Manifest::new::<Pod>(json!({
        "metadata": { "name": "privileged", "namespace": name },
        "spec": { "containers": [container] },
    }));
    let dry_run = PostParams {
        dry_run: true,
        field_manager: None,
    };
    let admitted = api.post(&pod, &dry_run).await;
    api.delete::<Namespace>(None, &name, &DeleteParams::default()).await?;
    match admitted {
        Ok(_) => Ok(None),
        Err(failure) if failure.cause == Cause::Refused => Ok(Some(failure.message)),
        Err(failure) => Err(failure.into()),
    }
}

fn api(client: &Client) -> Api {
    Api::new(client.clone()).with_timeout(REQUEST_TIMEOUT)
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
