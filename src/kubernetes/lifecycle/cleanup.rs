//! The actions that remove a run from a cluster. The reaper performs them; if it is dead, trialnet or `trialnet gc`
//! does.

use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use trialnet_host::process_table;
use trialnet_host::registry;
use trialnet_host::registry::ClusterLocation;
use trialnet_model::error::InfraError;
use trialnet_tasks as tasks;

use super::{kube_nodes, node_agents, teardown};
use crate::api::Api;
use crate::objects::RunScope;
use crate::provider;

/// How long a helper process of the run (kind) may take to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects to the cluster of a run that was found in this host's run registry.
pub(super) async fn connect(cluster: &ClusterLocation) -> Result<Api, InfraError> {
    let client = Box::pin(provider::connect_registered(cluster)).await?;
    Ok(Api::new(client).in_context(&cluster.context))
}

/// Removes a run from its cluster, or deletes the whole cluster if it was created for the run. Returns a description of
/// each resource that remains. If any remains, the run stays in the run registry, so that `trialnet gc` tries again.
pub(super) async fn clean_up(state_dir: &Path, run: &str, cluster: &ClusterLocation, timeout: Duration) -> Vec<String> {
    let left = match &cluster.created {
        // The namespace disappears with the cluster.
        Some(_) if cluster.is_guest => Vec::new(),
        Some(name) => Box::pin(delete_cluster(run, name)).await,
        None => Box::pin(remove_from_cluster(run, cluster, timeout)).await,
    };
    if left.is_empty() {
        registry::remove_cluster_run(state_dir, run);
    }
    left
}

async fn remove_from_cluster(run: &str, cluster: &ClusterLocation, timeout: Duration) -> Vec<String> {
    let namespace = &cluster.namespace;
    let api = &match connect(cluster).await {
        Ok(api) => api.with_timeout(timeout),
        Err(error) => return vec![format!("namespace {namespace}: {error}")],
    };
    // A request from a killed trialnet process may reach the API server after the first release, so there are two. The
    // namespace deletion handles such late requests itself.
    let (mut left, _) = tokio::join!(
        Box::pin(remove_objects(api, run, cluster, timeout)),
        Box::pin(release_privileged(api, run, namespace, timeout)),
    );
    left.extend(Box::pin(release_privileged(api, run, namespace, timeout)).await);
    left
}

/// Deletes a run's objects in a shared namespace, if any, and its own namespace.
async fn remove_objects(api: &Api, run: &str, cluster: &ClusterLocation, timeout: Duration) -> Vec<String> {
    let Some(shared) = &cluster.shared_namespace else {
        return teardown::remove(api, &cluster.namespace, timeout).await;
    };
    let mut left = teardown::remove_from_shared(api, &RunScope::shared(shared, run), timeout).await;
    if let Ok(Some(_)) = api.get::<Namespace>(None, &cluster.namespace).await {
        left.extend(teardown::remove(api, &cluster.namespace, timeout).await);
    }
    left
}

/// Deletes a run's namespace and pods, and releases what it holds outside the namespace. Returns `true` if Kubernetes
/// will remove the rest by itself, which matters because a CI runner kills the reaper when its job ends.
pub(super) async fn begin_removal(run: &str, cluster: &ClusterLocation, timeout: Duration) -> bool {
    let deletes_cluster = cluster.created.is_some() && !cluster.is_guest;
    // In a shared namespace, the next run may need this run's part of the quota.
    if deletes_cluster || cluster.shared_namespace.is_some() {
        return false;
    }
    let Ok(api) = connect(cluster).await else {
        return false;
    };
    let api = api.with_timeout(timeout);
    let (has_begun, agents, left) = tokio::join!(
        Box::pin(teardown::begin(&api, &cluster.namespace)),
        Box::pin(node_agents::begin_removal(&api, run)),
        Box::pin(kube_nodes::release(&api, &cluster.namespace, timeout)),
    );
    has_begun.unwrap_or(false) && agents.is_ok() && left.is_empty()
}

/// Removes a run's node agents and restores its cluster nodes. Returns a description of each leftover.
async fn release_privileged(api: &Api, run: &str, namespace: &str, timeout: Duration) -> Vec<String> {
    let agents = Box::pin(node_agents::remove(api, run, timeout));
    let (agents, kube_nodes) = tokio::join!(agents, kube_nodes::release(api, namespace, timeout));
    [agents, kube_nodes].concat()
}

async fn delete_cluster(run: &str, name: &str) -> Vec<String> {
    // kind may still be running for a trialnet that was killed.
    let run = run.to_owned();
    let survivors = tasks::spawn_blocking(move || process_table::kill_run(&run, KILL_TIMEOUT)).await;
    let survivors = survivors.unwrap_or_default().into_iter();
    let mut left: Vec<String> = survivors.map(|pid| format!("process {pid} did not exit")).collect();
    if let Err(error) = provider::delete_created(name).await {
        left.push(format!("the cluster {name}: {error}"));
    }
    left
}
