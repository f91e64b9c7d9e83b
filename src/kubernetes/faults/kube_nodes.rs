//! Cordons, stops or pauses cluster nodes for the duration of a fault.
//!
//! Cordoning works like `kubectl cordon`. A node of a kind cluster fails when its container is killed or paused.
//! [`crate::lifecycle::kube_nodes`] reverts both.
//!
//! The quorum analysis must know a fault's targets before the scheduler places any pod. Each target therefore gets a
//! cluster node to itself, through the affinity of its pod.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use serde_json::json;
use tokio::time::Instant;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::process::KubeNodeState;
use trialnet_model::{NodeName, Outage};

use crate::api::watch::NamespaceView;
use crate::api::{Api, Cause, is_in_service};
use crate::container_engine;
use crate::lifecycle::kube_nodes::{
    CORDONED, DOCKER_TIMEOUT, KindNode, STOPPED_BY, docker, fault_label, inspect_container,
};
use crate::objects::RunScope;
use crate::objects::{ANY_RUN, CONTROL_PLANE};

/// Delay before retrying a failed `docker pause` of a cluster node.
const PAUSE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How many attempts are made to label a cluster node if the update conflicts with a concurrent one.
const MARK_ATTEMPTS: u32 = 5;

/// Returns the cluster nodes that host the target nodes. Fails if a target is not scheduled, or shares its cluster node
/// with another node of the network, which the fault would also affect.
pub(crate) fn target_kube_nodes(view: &NamespaceView, targets: &[NodeName]) -> Result<BTreeSet<String>, InfraError> {
    let mut hosts = BTreeSet::new();
    for node in targets {
        let Some(host) = view.pod_of(node).and_then(|pod| pod.host.clone()) else {
            let message = format!("the pod of {node} is not scheduled");
            return Err(InfraError::new(InfraCode::KubeNodeMissing, message).on_node(node));
        };
        if let Some(other) = nodes_on(view, &host).find(|other| !targets.contains(other)) {
            let message = format!(
                "the pod of {other} is also on the cluster node {host}, but the fault targets only {}",
                targets.join(", ")
            );
            return Err(InfraError::new(InfraCode::KubeNodeShared, message).on_node(node));
        }
        hosts.insert(host);
    }
    Ok(hosts)
}

/// Returns the chain nodes whose pods are scheduled on the cluster node `host`.
pub(crate) fn nodes_on<'a>(view: &'a NamespaceView, host: &str) -> impl Iterator<Item = &'a NodeName> {
    let hosted = view.pods.values().filter(move |pod| pod.host.as_deref() == Some(host));
    hosted.filter_map(|pod| pod.node.as_ref())
}

/// Kills or pauses the container of a node of the kind cluster `cluster`, after labeling it with the run's `namespace`.
pub(crate) async fn inject_outage(
    api: &Api,
    kube_node: &str,
    (namespace, cluster): (&str, &str),
    scope: &RunScope,
    outage: Outage,
) -> Result<(), InfraError> {
    check_running(kube_node, cluster).await?;
    check_no_other_runs(api, kube_node, scope).await?;
    mark(api, kube_node, namespace, STOPPED_BY).await?;
    if outage == Outage::Stop {
        return docker(&["kill", kube_node]).await.map(drop);
    }
    // The kernel gives up freezing a container whose processes keep starting and exiting, and leaves it running.
    let begun = Instant::now();
    loop {
        match docker(&["pause", kube_node]).await {
            Err(_) if begun.elapsed() < DOCKER_TIMEOUT => check_running(kube_node, cluster).await?,
            done => return done.map(drop),
        }
        tokio::time::sleep(PAUSE_RETRY_DELAY).await;
    }
}

/// Checks that a cluster node is a running docker container that belongs to the kind cluster `cluster`.
pub(super) async fn check_running(kube_node: &str, cluster: &str) -> Result<(), InfraError> {
    check_container(kube_node, cluster, "running", InfraCode::KubeNodeDocker).await
}

/// Verifies that a node of a kind cluster is stopped or paused.
pub(crate) async fn verify_outage(kube_node: &str, cluster: &str, outage: Outage) -> Result<KubeNodeState, InfraError> {
    let (status, state) = match outage {
        Outage::Stop => ("exited", KubeNodeState::Stopped),
        Outage::Pause => ("paused", KubeNodeState::Paused),
    };
    check_container(kube_node, cluster, status, InfraCode::KubeNodeState).await?;
    Ok(state)
}

/// Fails with `code` unless a cluster node is a container of the kind cluster `cluster` with the status `expected`.
async fn check_container(kube_node: &str, cluster: &str, expected: &str, code: InfraCode) -> Result<(), InfraError> {
    let found = match inspect_container(kube_node).await? {
        Some(KindNode { cluster: other, .. }) if other != cluster => format!("is not in the kind cluster {cluster}"),
        Some(KindNode { status, .. }) if status == expected => return Ok(()),
        Some(KindNode { status, .. }) => format!("is {status} instead of {expected}"),
        None => "does not exist".to_owned(),
    };
    let message = format!(
        "{} reports that the container {kube_node} {found}",
        container_engine::command()
    );
    Err(InfraError::new(code, message))
}

/// Checks that no other run has pods on a cluster node, since they would fail with it.
async fn check_no_other_runs(api: &Api, kube_node: &str, scope: &RunScope) -> Result<(), InfraError> {
    for pod in api.list::<Pod>(None, ANY_RUN).await? {
        if pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) == Some(kube_node)
            && let Some(other) = pod.namespace()
            && !scope.contains(&other, &pod.name_any())
        {
            let message = format!("the target cluster node {kube_node} also hosts pods of another run ({other})");
            let help = "run the scenarios sequentially, or use a cluster with more nodes";
            return Err(InfraError::new(InfraCode::KubeNodeShared, message).with_help(help));
        }
    }
    Ok(())
}

/// Marks a cluster node as a fault target, by setting `label` to the run's `namespace`. If `label` is [`CORDONED`],
/// also cordons the cluster node.
///
/// Idempotent. Fails if the cluster node is already unschedulable, or is the target of another fault.
pub(crate) async fn mark(api: &Api, kube_node: &str, namespace: &str, label: &str) -> Result<(), InfraError> {
    let mut tries = 0;
    let reason = loop {
        tries += 1;
        let node = get(api, kube_node).await?;
        match fault_label(&node) {
            Some((key, by)) if by == namespace && key == label => return Ok(()),
            Some((_, by)) => break format!("the run in namespace {by} has an active fault on it"),
            None if !is_in_service(&node) => {
                break "it was already cordoned or tainted outside trialnet, and is left unchanged".to_owned();
            }
            None if label == STOPPED_BY && node.labels().contains_key(CONTROL_PLANE) => {
                break "it is a control-plane node".to_owned();
            }
            None => {}
        }
        // The resource version guards against another run doing the same concurrently.
        let metadata = json!({ "resourceVersion": node.resource_version(), "labels": { label: namespace } });
        let mut patch = json!({ "metadata": metadata });
        if label == CORDONED {
            patch["spec"] = json!({ "unschedulable": true });
        }
        match api.merge::<Node>(None, kube_node, &patch).await {
            Ok(true) => return Ok(()),
            Ok(false) => break "it does not exist".to_owned(),
            Err(failure) if failure.cause == Cause::Conflict && tries < MARK_ATTEMPTS => {}
            Err(failure) => return Err(failure.into()),
        }
    };
    Err(state_error(kube_node, &format!("cannot be a fault target: {reason}")))
}

/// Verifies that a cluster node is still cordoned, and labeled with the run's `namespace`.
pub(crate) async fn verify_cordoned(api: &Api, kube_node: &str, namespace: &str) -> Result<KubeNodeState, InfraError> {
    let node = get(api, kube_node).await?;
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    if !cordoned || node.labels().get(CORDONED).is_none_or(|by| by != namespace) {
        return Err(state_error(kube_node, "was uncordoned outside this run"));
    }
    Ok(KubeNodeState::Cordoned)
}

/// Verifies that a restored cluster node is schedulable.
pub(crate) async fn verify_schedulable(api: &Api, kube_node: &str) -> Result<KubeNodeState, InfraError> {
    if !is_in_service(&get(api, kube_node).await?) {
        return Err(state_error(kube_node, "is still cordoned or tainted"));
    }
    Ok(KubeNodeState::Schedulable)
}

async fn get(api: &Api, kube_node: &str) -> Result<Node, InfraError> {
    let node = api.get(None, kube_node).await?;
    node.ok_or_else(|| state_error(kube_node, "does not exist"))
}

/// Builds the `infra/kube-node-state` error with the message `cluster node NAME <predicate>`.
pub(crate) fn state_error(kube_node: &str, predicate: &str) -> InfraError {
    InfraError::new(
        InfraCode::KubeNodeState,
        format!("cluster node {kube_node} {predicate}"),
    )
}

#[cfg(test)]
mod tests;
