//! Reserves cluster nodes for faults, and restores those that a run has cordoned, stopped or paused.
//!
//! Before a run disrupts a cluster node, it labels the cluster node with the run's namespace. If the run dies, its
//! reaper process or `trialnet gc` restores the cluster nodes with that label, and leaves all others unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::ResourceExt;
use serde_json::json;
use tokio::time::Instant;
use trialnet_host::registry::GcReport;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::{Ms, ObjectPatch, Provider};
use trialnet_tasks::join_all;

use super::{report, teardown};
use crate::api::{Api, Cause, Failure, accepts_pod, hostname, is_in_service};
use crate::command::Invocation;
use crate::container_engine;
use crate::local_cluster::KIND_LABEL;
use crate::objects::{ReservedKubeNodes, patch};
use crate::provider::Cluster;

/// The label on a cluster node that a run has cordoned. Its value is the run's namespace.
pub const CORDONED: &str = "trialnet.dev/cordoned-by";
/// The label on a cluster node that a run has stopped or paused. Its value is the run's namespace.
pub const STOPPED_BY: &str = "trialnet.dev/stopped-by";

/// Timeout for any docker command.
pub(crate) const DOCKER_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for an API server call that reads or patches a Node object.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a cluster node's container must stay running before trialnet trusts that no `docker kill` is in progress.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How many times to try the patch that restores a cluster node, if it conflicts with the kubelet's updates.
const RESTORE_ATTEMPTS: u32 = 50;
/// Delay before checking again that no cluster node is still cordoned or stopped by the run.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// The targets of cluster node faults that a scenario has in one cluster, numbered across its networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KubeNodeDemand {
    /// The number of targets in all networks.
    pub total: usize,
    /// The numbers of one network's targets.
    pub own: Range<usize>,
    /// Whether the cluster also runs other nodes, services or relays of the scenario.
    pub has_other_pods: bool,
}

impl KubeNodeDemand {
    /// Reserves the cluster nodes. All networks choose the same ones, because no fault precedes their start.
    pub(crate) async fn reserve(&self, api: &Api, patches: &[ObjectPatch]) -> Result<ReservedKubeNodes, InfraError> {
        if self.total == 0 {
            return Ok(ReservedKubeNodes::default());
        }
        Ok(self.divide(reserve_kube_nodes(api, self.total, self.has_other_pods, patches).await?))
    }

    /// Assigns `all` reserved cluster nodes to the targets in turn, so that no two networks share one.
    pub(crate) fn divide(&self, all: Vec<String>) -> ReservedKubeNodes {
        let assigned = all.iter().zip((0..self.total).cycle());
        let own = assigned.filter(|(_, target)| self.own.contains(target));
        ReservedKubeNodes {
            own: own.map(|(name, _)| name.clone()).collect(),
            all,
        }
    }
}

/// Chooses the cluster nodes for the chain nodes that cluster node faults target, and returns their host names.
///
/// `dedicated` is the number of such chain nodes. Each gets two cluster nodes where possible, so that a drained pod can
/// move. If `others` is set, at least one cluster node is left for the remaining pods. The `patches` for all
/// pods supply tolerations and a node selector.
///
/// # Errors
/// `infra/kube-nodes-insufficient`, or any API failure.
pub async fn reserve_kube_nodes(
    api: &Api,
    dedicated: usize,
    others: bool,
    patches: &[ObjectPatch],
) -> Result<Vec<String>, InfraError> {
    let kube_nodes = api.list::<Node>(None, "").await?;
    let spec = patch::collect_pod_spec(patches, None);
    let open: Vec<String> = kube_nodes
        .iter()
        // A cluster node that another run has stopped may not be tainted yet.
        .filter(|node| is_in_service(node) && accepts_pod(node, &spec) && fault_label(node).is_none())
        .map(hostname)
        .collect();
    let needed = dedicated + usize::from(others);
    if open.len() < needed {
        let message = format!(
            "the scenario needs {needed} cluster nodes, one for each of the {dedicated} targets of cluster node faults \
             and one shared by any other chain nodes, but only {} of {} are schedulable: {}",
            open.len(),
            kube_nodes.len(),
            open.join(", ")
        );
        return Err(InfraError::new(InfraCode::KubeNodesInsufficient, message));
    }
    let kept = (dedicated * 2).min(open.len() - usize::from(others));
    Ok(open.into_iter().take(kept).collect())
}

/// Returns the [`CORDONED`] or [`STOPPED_BY`] label of a cluster node as (key, namespace of the run that set it).
pub(crate) fn fault_label(node: &Node) -> Option<(&'static str, &String)> {
    [CORDONED, STOPPED_BY]
        .into_iter()
        .find_map(|key| Some((key, node.labels().get(key)?)))
}

/// Checks that the nodes of this cluster can be stopped or paused.
///
/// # Errors
/// `infra/kube-node-docker` unless it is a kind cluster.
pub fn check_outage_supported(cluster: &Cluster) -> Result<(), InfraError> {
    if cluster.provider == Provider::Kind {
        return Ok(());
    }
    let message = format!(
        "context {} is not a kind cluster, so its nodes cannot be stopped or paused",
        cluster.context
    );
    Err(InfraError::new(InfraCode::KubeNodeDocker, message).with_help("use a `drain`, `kill` or `stop` fault instead"))
}

/// The container of a node of a kind cluster.
pub(crate) struct KindNode {
    /// Docker's status: `running`, `paused`, `exited` and so on.
    pub(crate) status: String,
    pub(crate) cluster: String,
}

/// Inspects a cluster node's container. Returns `None` if there is none on this host.
pub(crate) async fn inspect_container(kube_node: &str) -> Result<Option<KindNode>, InfraError> {
    let engine = container_engine::command();
    let inspect = async {
        // Unlike `inspect`, `ps` also succeeds if the container does not exist.
        let names = container_engine::list(engine, &["--all"]).await?;
        if !names.iter().any(|name| name == kube_node) {
            return Ok(None);
        }
        container_engine::inspect(engine, kube_node).await.map(Some)
    };
    let found = Box::pin(inspect).await;
    let found = found.context(
        InfraCode::KubeNodeDocker,
        "cannot inspect the container of a cluster node",
    )?;
    Ok(found.map(|container| KindNode {
        status: container.status().to_owned(),
        cluster: container.label(KIND_LABEL).unwrap_or_default().to_owned(),
    }))
}

/// Runs docker, or the container engine that kind uses.
pub(crate) async fn docker(args: &[&str]) -> Result<String, InfraError> {
    let output = Box::pin(Invocation::new(container_engine::command(), args, DOCKER_TIMEOUT).output()).await;
    output.context(
        InfraCode::KubeNodeDocker,
        "cannot control the container of a cluster node",
    )
}

/// Uncordons, starts or unpauses a cluster node, if its fault label names the run's `namespace`.
pub(crate) async fn restore(api: &Api, kube_node: &str, namespace: &str) -> Result<(), InfraError> {
    let api = api.with_timeout(REQUEST_TIMEOUT);
    let mut tries = 0;
    // A deleted cluster node needs no restoring.
    while let Some(node) = api.get::<Node>(None, kube_node).await? {
        tries += 1;
        // A null in a merge patch removes the label.
        let mut labels: BTreeMap<&str, Option<&str>> = BTreeMap::new();
        for label in [CORDONED, STOPPED_BY] {
            if node.labels().get(label).is_some_and(|by| by == namespace) {
                labels.insert(label, None);
            }
        }
        if labels.is_empty() {
            break;
        }
        if labels.contains_key(STOPPED_BY) {
            ensure_running(kube_node).await?;
        }
        let mut patch = json!({ "metadata": { "resourceVersion": node.resource_version(), "labels": labels } });
        if labels.contains_key(CORDONED) {
            patch["spec"] = json!({ "unschedulable": null });
        }
        match api.merge::<Node>(None, kube_node, &patch).await {
            // The object changed after it was read: a kubelet is starting, or another run set a label that must be
            // preserved.
            Err(failure) if failure.cause == Cause::Conflict && tries < RESTORE_ATTEMPTS => {}
            done => return Ok(done.map(drop)?),
        }
    }
    Ok(())
}

/// Starts or unpauses the docker container of a cluster node. If it is running already, watches it for [`SETTLE_TIME`],
/// because a dead trialnet process may have left a `docker kill` in progress.
async fn ensure_running(kube_node: &str) -> Result<(), InfraError> {
    let begun = Instant::now();
    let verb = loop {
        match container_status(kube_node).await?.as_str() {
            "running" if begun.elapsed() >= SETTLE_TIME => return Ok(()),
            "running" => tokio::time::sleep(SETTLE_TIME / 10).await,
            "paused" => break "unpause",
            _ => break "start",
        }
    };
    match docker(&[verb, kube_node]).await {
        // Trialnet and the reaper may do this concurrently.
        Err(_) if container_status(kube_node).await? == "running" => Ok(()),
        done => done.map(drop),
    }
}

async fn container_status(kube_node: &str) -> Result<String, InfraError> {
    let Some(container) = inspect_container(kube_node).await? else {
        let message = format!("the cluster node {kube_node} has no container on this host");
        return Err(InfraError::new(InfraCode::KubeNodeDocker, message));
    };
    Ok(container.status)
}

/// Restores, within `timeout`, the cluster nodes that the run in `namespace` has cordoned, stopped or paused. Returns a
/// message for each one that was not restored.
pub(crate) async fn release(api: &Api, namespace: &str, timeout: Duration) -> Vec<String> {
    let work = async {
        let faulted = list_faulted(api).await?;
        let ours = faulted.iter().filter(|(_, by)| by == namespace);
        let left = join_all(ours.map(|(kube_node, _)| restore_or_advise(api, kube_node, namespace))).await;
        Ok::<_, Failure>(left.concat())
    };
    let reason = match tokio::time::timeout(timeout, Box::pin(work)).await {
        Ok(Ok(left)) => return left,
        Ok(Err(failure)) => failure.to_string(),
        Err(_) => format!("no response within {}", Ms::from(timeout)),
    };
    vec![format!(
        "the run in namespace {namespace} may have left cluster nodes cordoned or stopped: {reason}"
    )]
}

/// Restores the cluster nodes that a run has cordoned, stopped or paused, retrying for [`teardown::DEFAULT_TIMEOUT`].
///
/// Always checks a second time, because a request that trialnet sent earlier may still disrupt a cluster node.
pub(super) async fn release_with_retries(api: &Api, namespace: &str) {
    let deadline = Instant::now() + teardown::DEFAULT_TIMEOUT;
    release(api, namespace, teardown::DEFAULT_TIMEOUT).await;
    loop {
        tokio::time::sleep(RECHECK_DELAY).await;
        if release(api, namespace, teardown::DEFAULT_TIMEOUT).await.is_empty() || Instant::now() > deadline {
            return;
        }
    }
}

/// Returns whether the run with this namespace has a fault on any cluster node; `true` if listing them fails.
pub(super) async fn may_have_faults(api: &Api, namespace: &str) -> bool {
    let faulted = list_faulted(api).await;
    faulted.map_or(true, |faulted| faulted.iter().any(|(_, by)| by == namespace))
}

/// Lists the cluster nodes that runs have labeled as cordoned or stopped, as (cluster node, namespace of the run).
async fn list_faulted(api: &Api) -> Result<BTreeSet<(String, String)>, Failure> {
    let mut faulted = BTreeSet::new();
    for label in [CORDONED, STOPPED_BY] {
        let kube_nodes = match api.list::<Node>(None, label).await {
            // A user who may not list cluster nodes cannot have changed any.
            Err(failure) if failure.cause == Cause::Forbidden => break,
            listed => listed?,
        };
        for node in kube_nodes {
            if let Some(namespace) = node.labels().get(label) {
                faulted.insert((node.name_any(), namespace.clone()));
            }
        }
    }
    Ok(faulted)
}

/// Restores a cluster node. If that fails, returns a message with the commands that do it manually.
async fn restore_or_advise(api: &Api, kube_node: &str, namespace: &str) -> Vec<String> {
    let Err(error) = restore(api, kube_node, namespace).await else {
        return Vec::new();
    };
    let kubectl = api.kubectl(None, "uncordon");
    let docker = container_engine::command();
    vec![format!(
        "cluster node {kube_node} is still cordoned or stopped: {error}; restore it with `{kubectl} {kube_node}` or \
         `{docker} start {kube_node}`"
    )]
}

/// Restores the cluster nodes left cordoned, stopped or paused by runs whose namespace is gone or listed in `deleting`.
pub(crate) async fn sweep(api: &Api, deleting: &[String], dry_run: bool) -> GcReport {
    let mut swept = GcReport::default();
    let work = async {
        for (kube_node, namespace) in list_faulted(api).await? {
            if !deleting.contains(&namespace) && api.get::<Namespace>(None, &namespace).await?.is_some() {
                continue;
            }
            let what = format!("cluster node {kube_node}, cordoned or stopped by {namespace}");
            if dry_run {
                swept.extend(report(format!("would restore {what}"), Vec::new()));
                continue;
            }
            let left = restore_or_advise(api, &kube_node, &namespace).await;
            swept.extend(report(format!("restored {what}"), left));
        }
        Ok::<_, Failure>(())
    };
    if let Err(failure) = Box::pin(work).await {
        swept
            .left
            .push(format!("cluster nodes may still be cordoned or stopped: {failure}"));
    }
    swept
}
