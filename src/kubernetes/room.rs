//! Compares what a plan's pods request with what a cluster has left, for the scheduler and `trialnet doctor`.

use k8s_openapi::api::core::v1::ResourceQuota;
use trialnet_model::kubernetes::quantity::Quantity;
use trialnet_model::{Kubernetes, ObserveFrom, Plan, Provider, Resources};

use crate::api::inspect::{self, ResourceAmount};
use crate::api::{Api, Cause};
use crate::limit::Limit;
use crate::objects::DEFAULT_REQUESTS;
use crate::provider::{self, Flags, IN_CLUSTER};
use crate::waits::Waits;

/// A mebibyte in the unit of [`ResourceAmount::memory`].
const MEBIBYTE: u128 = 1000 << 20;
const UNLIMITED: ResourceAmount = ResourceAmount {
    cpu: u128::MAX,
    memory: u128::MAX,
    pods: u128::MAX,
};

/// The capacity of a cluster that no pod has requested yet. An amount that cannot be read is `u64::MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterRoom {
    /// Whether the cluster's pods use the CPU and memory of this host.
    pub is_on_host: bool,
    /// The number of further pods.
    pub pods: u64,
    /// CPU, in millicores.
    pub cpu_millis: u64,
    /// Memory, in mebibytes.
    pub memory_mb: u64,
}

/// The sum of the resource requests of a plan's pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterDemand {
    /// The number of pods.
    pub pods: u64,
    /// CPU, in millicores.
    pub cpu_millis: u64,
    /// Memory, in mebibytes.
    pub memory_mb: u64,
}

/// Returns what the schedulable cluster nodes have left, capped by the ResourceQuotas of a shared namespace. Returns
/// `None` if the cluster cannot be chosen, does not respond, or does not exist yet.
///
/// Each call lists all pods of the cluster.
pub async fn free_room(settings: &Kubernetes, flags: &Flags) -> Option<ClusterRoom> {
    let cluster = provider::choose_async(settings, flags).await.ok()?;
    if cluster.created && !flags.has_created(&cluster) {
        return None;
    }
    let api = Api::connect(&cluster, Limit::DEFAULT, Waits::default()).await.ok()?;
    let mut free = UNLIMITED;
    // Credentials for one namespace may not list the cluster nodes.
    if let Ok(kube_nodes) = Box::pin(inspect::kube_nodes(api.client(), &settings.patches)).await {
        let usable = kube_nodes.iter().filter(|node| node.ready && node.schedulable);
        free = usable.fold(ResourceAmount::default(), |sum, node| sum.plus(node.free));
    }
    if let Some(namespace) = flags.shared_namespace(settings) {
        match api.list::<ResourceQuota>(Some(namespace), "").await {
            Ok(quotas) => free = quotas.iter().fold(free, cap),
            Err(failure) if failure.cause == Cause::Forbidden => {}
            Err(_) => return None,
        }
    }
    // Any other cluster has been verified to be local.
    let is_remote = cluster.context == IN_CLUSTER || (flags.allow_remote && cluster.provider == Provider::Existing);
    Some(ClusterRoom {
        is_on_host: !is_remote,
        pods: saturate(free.pods),
        cpu_millis: saturate(free.cpu),
        memory_mb: saturate(free.memory / MEBIBYTE),
    })
}

/// Limits `free` to what a quota has left. Ignores a quota with scopes, which may not cover the run's pods.
fn cap(free: ResourceAmount, quota: &ResourceQuota) -> ResourceAmount {
    if let Some(spec) = &quota.spec
        && (spec.scopes.is_some() || spec.scope_selector.is_some())
    {
        return free;
    }
    ResourceAmount {
        cpu: free.cpu.min(left_of(quota, ["cpu", "requests.cpu"])),
        memory: free.memory.min(left_of(quota, ["memory", "requests.memory"])),
        pods: free.pods.min(left_of(quota, ["pods", "count/pods"]) / 1000),
    }
}

/// Returns the thousandths that a quota has left of the resource with these `names`; `u128::MAX` if it has no limit.
fn left_of(quota: &ResourceQuota, names: [&str; 2]) -> u128 {
    let left = names.into_iter().filter_map(|name| {
        let status = quota.status.as_ref()?;
        let hard = Quantity::parse(&status.hard.as_ref()?.get(name)?.0)?;
        let used = Quantity::parse(&status.used.as_ref()?.get(name)?.0)?;
        Some(hard.thousandths().saturating_sub(used.thousandths()))
    });
    left.min().unwrap_or(u128::MAX)
}

/// Returns the sum of the [`pod_requests`] of a plan, whose nodes have the components of its stored definition.
#[must_use]
pub fn demand(plan: &Plan) -> ClusterDemand {
    let network = &plan.network;
    let defined = network.stored_definition().map_or(1, |chain| chain.components.len());
    let pods = pod_requests(plan, defined + usize::from(network.app.is_some()));
    let total = pods.into_iter().fold(ResourceAmount::default(), ResourceAmount::plus);
    ClusterDemand {
        pods: saturate(total.pods),
        cpu_millis: saturate(total.cpu),
        memory_mb: saturate(total.memory.div_ceil(MEBIBYTE)),
    }
}

/// Returns the requests of each pod that a plan creates: for its nodes, which have `components` containers each, for
/// its services, and for the in-cluster observer.
#[must_use]
pub fn pod_requests(plan: &Plan, components: usize) -> Vec<ResourceAmount> {
    // Attached pods are already scheduled.
    if plan.network.attach.is_some() {
        return Vec::new();
    }
    let mut pods = Vec::new();
    pods.extend(plan.network.nodes.iter().map(|node| pod(&node.resources, components)));
    pods.extend(plan.services.iter().map(|service| pod(&service.resources, 1)));
    if plan.kubernetes.observe == ObserveFrom::Cluster {
        pods.push(pod(&Resources::default(), 1));
    }
    pods
}

fn pod(resources: &Resources, containers: usize) -> ResourceAmount {
    ResourceAmount {
        cpu: thousandths(resources.cpu.as_deref().unwrap_or(DEFAULT_REQUESTS.0)) * containers as u128,
        memory: thousandths(resources.memory.as_deref().unwrap_or(DEFAULT_REQUESTS.1)) * containers as u128,
        pods: 1,
    }
}

fn thousandths(quantity: &str) -> u128 {
    Quantity::parse(quantity).map_or(0, Quantity::thousandths)
}

fn saturate(amount: u128) -> u64 {
    u64::try_from(amount).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_in_cluster_observer_counts_toward_the_demand() {
        let mut plan = trialnet_samples::plan("devnode", 4, 0);
        plan.kubernetes.observe = ObserveFrom::Cluster;
        let expected = ClusterDemand {
            pods: 5,
            cpu_millis: 100,
            memory_mb: 320,
        };
        assert_eq!(demand(&plan), expected);
    }

    fn quota(spec: &Value) -> ResourceQuota {
        let hard = json!({ "count/pods": "10", "requests.cpu": "2" });
        let used = json!({ "count/pods": "3", "requests.cpu": "500m" });
        serde_json::from_value(json!({ "spec": spec, "status": { "hard": hard, "used": used } })).unwrap()
    }

    #[test]
    fn a_quota_without_scopes_caps_the_resources_that_it_names() {
        let free = cap(UNLIMITED, &quota(&json!({})));
        assert_eq!((free.pods, free.cpu, free.memory), (7, 1500, u128::MAX));
        assert_eq!(cap(UNLIMITED, &quota(&json!({ "scopes": ["BestEffort"] }))), UNLIMITED);
    }
}
