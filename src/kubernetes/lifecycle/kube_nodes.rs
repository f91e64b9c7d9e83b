//! Cordons, stops or pauses cluster nodes for the duration of a fault.
//!
//! Cordoning works like `kubectl cordon`. A kind cluster node fails when its container is killed or paused. The run
//! first labels the cluster node with its namespace. If the run dies, its [`lease`] holder, its reaper or `gc` finds
//! the label and restores the cluster node, without touching changes made by others.

pub mod lease;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::ResourceExt;
use serde_json::json;
use tokio::time::Instant;
use trialnet_agent::registry::GcReport;
use trialnet_model::error::{InfraError, infra_error, node_infra_error};
use trialnet_model::process::KubeNodeState;
use trialnet_model::{NodeName, Outage, Provider, env};

use crate::api::watch::NamespaceView;
use crate::api::{Api, Cause, Failure};
use crate::command::Invocation;
use crate::objects::{MANAGED_BY, MANAGER, RUN};
use crate::provider::Cluster;

/// The label on a cluster node that a run has cordoned. Its value is the run's namespace.
pub const CORDONED: &str = "trialnet.dev/cordoned-by";
/// The label on a cluster node that a run has stopped or paused. Its value is the run's namespace.
pub const STOPPED_BY: &str = "trialnet.dev/stopped-by";
/// The label on control-plane nodes.
pub(crate) const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// The label by which the scheduler identifies a cluster node.
pub const HOSTNAME: &str = "kubernetes.io/hostname";

const DOCKER: &str = "infra/kube-node-docker";
/// Timeout for any docker command.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before retrying a failed `docker pause`.
const PAUSE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// A container state, as docker reports it.
const RUNNING: &str = "running";
/// How long a container must keep running before a pending kill or pause is ruled out.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const PAUSED: &str = "paused";

/// Timeout for one request on a cluster node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MARK_ATTEMPTS: u32 = 5;
/// Attempts to restore a cluster node on update conflicts, which are frequent just after it starts.
const RESTORE_ATTEMPTS: u32 = 50;

/// Returns the cluster nodes that host the target nodes.
///
/// # Errors
/// If a target is not scheduled, or shares its cluster node with another of the network's `nodes`, which the fault
/// would also affect.
pub(crate) fn target_kube_nodes(
    view: &NamespaceView,
    targets: &[NodeName],
    nodes: &BTreeSet<&NodeName>,
) -> Result<BTreeSet<String>, InfraError> {
    let mut hosts = BTreeSet::new();
    for node in targets {
        let Some(host) = view.pod_of(node).and_then(|pod| pod.host.clone()) else {
            let observed = "its pod is not scheduled on any cluster node";
            return Err(node_infra_error(
                "infra/kube-node-missing",
                node,
                "the node is scheduled on a cluster node",
                observed,
            ));
        };
        if let Some(other) = nodes_on(view, &host, nodes).find(|other| !targets.contains(other)) {
            return Err(node_infra_error(
                "infra/kube-node-shared",
                node,
                format!("only {} on the target cluster node", targets.join(", ")),
                format!("{other} is also on {host}"),
            ));
        }
        hosts.insert(host);
    }
    Ok(hosts)
}

/// Returns the network's nodes on a cluster node.
pub(crate) fn nodes_on<'a>(
    view: &'a NamespaceView,
    host: &str,
    nodes: &BTreeSet<&NodeName>,
) -> impl Iterator<Item = &'a NodeName> {
    let there = move |pod: &&crate::api::watch::Pod| pod.host.as_deref() == Some(host);
    let known = move |node: &&NodeName| nodes.contains(node);
    (view.pods.values())
        .filter(there)
        .filter_map(|pod| pod.node.as_ref())
        .filter(known)
}

/// Chooses the cluster nodes to reserve for nodes that need a dedicated one, and returns their `kubernetes.io/hostname`
/// labels. Reserves two per node where possible, so that a pod can be rescheduled. The network's other pods must avoid
/// them, or the scheduler might spread those pods over all cluster nodes first.
///
/// # Errors
/// `infra/kube-nodes-insufficient`, or any API failure.
pub async fn reserve_kube_nodes(api: &Api, dedicated: usize, others: bool) -> Result<Vec<String>, InfraError> {
    let kube_nodes = api.list::<Node>(None, "").await.map_err(Failure::into_infra_error)?;
    let open: Vec<String> = kube_nodes
        .iter()
        // A cluster node that another run has stopped may not be tainted yet.
        .filter(|node| is_schedulable(node) && fault_label(node).is_none())
        .map(|node| node.labels().get(HOSTNAME).cloned().unwrap_or_else(|| node.name_any()))
        .collect();
    let needed = dedicated + usize::from(others);
    if open.len() < needed {
        return Err(infra_error(
            "infra/kube-nodes-insufficient",
            format!(
                "{needed} schedulable cluster nodes: one for each of the {dedicated} targets of cluster node faults, \
                 and one for any other nodes"
            ),
            format!(
                "{} of {} are schedulable: {}",
                open.len(),
                kube_nodes.len(),
                open.join(", ")
            ),
        ));
    }
    let kept = (dedicated * 2).min(open.len() - usize::from(others));
    Ok(open.into_iter().take(kept).collect())
}

/// Returns the fault label on a cluster node and its value, the namespace of the run that set it.
fn fault_label(node: &Node) -> Option<(&'static str, &String)> {
    [CORDONED, STOPPED_BY]
        .into_iter()
        .find_map(|key| Some((key, node.labels().get(key)?)))
}

pub(crate) fn is_schedulable(node: &Node) -> bool {
    let spec = node.spec.clone().unwrap_or_default();
    let tainted = spec
        .taints
        .iter()
        .flatten()
        .any(|taint| taint.effect != "PreferNoSchedule");
    !tainted && !spec.unschedulable.unwrap_or(false)
}

/// Cordons a cluster node for the run with this namespace. Idempotent.
///
/// # Errors
/// `infra/kube-node-state` if it is already unschedulable for another reason, in which case it is left unchanged; any
/// API failure.
pub async fn cordon(api: &Api, kube_node: &str, namespace: &str) -> Result<(), InfraError> {
    mark(api, kube_node, namespace, CORDONED).await
}

/// Stops or pauses a node of the kind cluster `cluster` for the run with this namespace.
///
/// # Errors
/// As [`cordon`]; `infra/kube-node-docker` if docker fails or the cluster node is not part of that cluster.
pub async fn inject_outage(
    api: &Api,
    kube_node: &str,
    (namespace, cluster): (&str, &str),
    outage: Outage,
) -> Result<(), InfraError> {
    check_running(kube_node, cluster).await?;
    check_no_other_runs(api, kube_node, namespace).await?;
    mark(api, kube_node, namespace, STOPPED_BY).await?;
    match outage {
        Outage::Stop => docker(&["kill", kube_node]).await.map(drop),
        Outage::Pause => pause(kube_node, cluster).await,
    }
}

/// Pauses a cluster node's container, with retries: the kernel gives up freezing a container whose processes keep
/// starting and exiting, and leaves it running.
async fn pause(kube_node: &str, cluster: &str) -> Result<(), InfraError> {
    let begun = Instant::now();
    loop {
        match docker(&["pause", kube_node]).await {
            Err(_) if begun.elapsed() < DOCKER_TIMEOUT => {
                check_running(kube_node, cluster).await?;
                tokio::time::sleep(PAUSE_RETRY_DELAY).await;
            }
            done => return done.map(drop),
        }
    }
}

/// Checks that a cluster node is a running container of this kind cluster.
pub(crate) async fn check_running(kube_node: &str, cluster: &str) -> Result<(), InfraError> {
    let expected = format!("{kube_node} is a running node of the kind cluster {cluster}");
    match inspect_container(kube_node).await? {
        Some(observed) if observed == (RUNNING.to_owned(), cluster.to_owned()) => Ok(()),
        observed => Err(infra_error(
            DOCKER,
            expected,
            format!("{} reports {observed:?}", env::kind_provider()),
        )),
    }
}

/// Checks that no other run has pods on a cluster node, since they would fail with it.
async fn check_no_other_runs(api: &Api, kube_node: &str, namespace: &str) -> Result<(), InfraError> {
    let pods = api.list::<Pod>(None, &format!("{MANAGED_BY}={MANAGER},{RUN}")).await;
    let there = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) == Some(kube_node);
    let other = pods.map_err(Failure::into_infra_error)?.into_iter().filter(there);
    match other.filter_map(|pod| pod.namespace()).find(|of| of != namespace) {
        Some(of) => Err(infra_error(
            "infra/kube-node-shared",
            format!("no other run on the target cluster node {kube_node}"),
            format!("it hosts pods of {of}; run the scenarios sequentially, or use a cluster with more nodes"),
        )),
        None => Ok(()),
    }
}

/// Verifies that a kind cluster node is stopped or paused, and returns the evidence.
///
/// # Errors
/// `infra/kube-node-state` if it is not; `infra/kube-node-docker` if docker fails.
pub async fn verify_outage(kube_node: &str, cluster: &str, outage: Outage) -> Result<KubeNodeState, InfraError> {
    let (expected, evidence) = match outage {
        Outage::Stop => ("exited", KubeNodeState::Stopped),
        Outage::Pause => (PAUSED, KubeNodeState::Paused),
    };
    match inspect_container(kube_node).await? {
        Some((state, of)) if state == expected && of == cluster => Ok(evidence),
        observed => Err(infra_error(
            "infra/kube-node-state",
            format!("the container {kube_node} is {expected}"),
            format!("{} reports {observed:?}", env::kind_provider()),
        )),
    }
}

/// Checks that the nodes of this cluster can be stopped or paused.
///
/// # Errors
/// `infra/kube-node-docker` unless it is a kind cluster.
pub fn check_outage_supported(cluster: &Cluster) -> Result<(), InfraError> {
    if cluster.provider == Provider::Kind {
        return Ok(());
    }
    let expected = "a kind cluster, whose nodes are containers on this host that can be stopped or paused";
    let observed = format!(
        "context {} is not a kind cluster; use `drain`, or kill or stop the nodes",
        cluster.context
    );
    Err(infra_error(DOCKER, expected, observed))
}

/// Returns the state of a cluster node's container and the name of its kind cluster, or `None` if there is no such
/// container.
async fn inspect_container(kube_node: &str) -> Result<Option<(String, String)>, InfraError> {
    let format = "{{.State.Status}} {{index .Config.Labels \"io.x-k8s.kind.cluster\"}}";
    let filter = format!("name=^/?{kube_node}$");
    // Unlike `inspect`, `ps` also succeeds if the container does not exist.
    let ids = docker(&["ps", "--all", "--quiet", "--filter", &filter]).await?;
    let Some(id) = ids.lines().next() else { return Ok(None) };
    let observed = docker(&["inspect", "--format", format, id]).await?;
    Ok(observed
        .trim()
        .split_once(' ')
        .map(|(state, cluster)| (state.to_owned(), cluster.to_owned())))
}

/// Runs docker, or the container engine that kind is configured to use.
pub(crate) async fn docker(args: &[&str]) -> Result<String, InfraError> {
    let binary = env::kind_provider();
    let output = Invocation::new(&binary, args, DOCKER_TIMEOUT).output().await;
    output.map_err(|error| InfraError::new(trialnet_model::error::InfraCode::KubeNodeDocker, error.to_string()))
}

/// Labels a cluster node as a fault target of the run with this namespace. The [`CORDONED`] label also cordons it.
async fn mark(api: &Api, kube_node: &str, namespace: &str, label: &str) -> Result<(), InfraError> {
    let held = |observed: String| {
        infra_error(
            "infra/kube-node-state",
            format!("{kube_node} is schedulable before the fault"),
            observed,
        )
    };
    let api = api.with_timeout(REQUEST_TIMEOUT);
    let mut last = None;
    for _ in 0..MARK_ATTEMPTS {
        let Some(node) = api
            .get::<Node>(None, kube_node)
            .await
            .map_err(Failure::into_infra_error)?
        else {
            return Err(held("the cluster node does not exist".to_owned()));
        };
        match fault_label(&node) {
            Some((key, by)) if by == namespace && key == label => return Ok(()),
            Some((_, by)) => return Err(held(format!("the run in namespace {by} has an active fault on it"))),
            None if !is_schedulable(&node) => {
                return Err(held(
                    "it was already cordoned or tainted outside trialnet, and is left unchanged".to_owned(),
                ));
            }
            None if label == STOPPED_BY && node.labels().contains_key(CONTROL_PLANE) => {
                return Err(held("it is a control-plane node".to_owned()));
            }
            None => {}
        }
        // The resource version guards against another run doing the same concurrently.
        let mut patch =
            json!({ "metadata": { "resourceVersion": node.resource_version(), "labels": { label: namespace } } });
        if label == CORDONED {
            patch["spec"] = json!({ "unschedulable": true });
        }
        match api.merge::<Node>(None, kube_node, &patch).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(held("the cluster node does not exist".to_owned())),
            Err(failure) if failure.cause == Cause::Conflict => last = Some(failure),
            Err(failure) => return Err(failure.into_infra_error()),
        }
    }
    Err(last.map_or_else(|| held("no attempt was made".to_owned()), Failure::into_infra_error))
}

/// Reverts any fault that the run with this namespace has injected into a cluster node.
///
/// # Errors
/// Any API or docker failure.
pub async fn restore(api: &Api, kube_node: &str, namespace: &str) -> Result<(), InfraError> {
    let api = api.with_timeout(REQUEST_TIMEOUT);
    let mut tries = 0;
    loop {
        tries += 1;
        let node = api
            .get::<Node>(None, kube_node)
            .await
            .map_err(Failure::into_infra_error)?;
        // A deleted cluster node needs no restoring.
        let Some(node) = node else { return Ok(()) };
        let ours: Vec<&str> = [CORDONED, STOPPED_BY]
            .into_iter()
            .filter(|label| node.labels().get(*label).is_some_and(|by| by == namespace))
            .collect();
        if ours.is_empty() {
            return Ok(());
        }
        if ours.contains(&STOPPED_BY) {
            ensure_running(kube_node).await?;
        }
        let labels: BTreeMap<&str, Option<&str>> = ours.iter().map(|label| (*label, None)).collect();
        let mut patch = json!({ "metadata": { "resourceVersion": node.resource_version(), "labels": labels } });
        if ours.contains(&CORDONED) {
            patch["spec"] = json!({ "unschedulable": null });
        }
        match api.merge::<Node>(None, kube_node, &patch).await {
            // The object changed after it was read: a kubelet is starting, or another run set a label that must be
            // preserved.
            Err(failure) if failure.cause == Cause::Conflict && tries < RESTORE_ATTEMPTS => {}
            done => return done.map(drop).map_err(Failure::into_infra_error),
        }
    }
}

/// Starts or unpauses a cluster node's container. A container that is already running must stay so for a while, because
/// docker may still be executing a command from a process that has died.
async fn ensure_running(kube_node: &str) -> Result<(), InfraError> {
    let begun = Instant::now();
    loop {
        match inspect_container(kube_node).await? {
            Some((state, _)) if state == RUNNING && begun.elapsed() >= SETTLE_TIME => return Ok(()),
            Some((state, _)) if state == RUNNING => tokio::time::sleep(SETTLE_TIME / 10).await,
            Some((state, _)) => {
                let verb = if state == PAUSED { "unpause" } else { "start" };
                return match docker(&[verb, kube_node]).await {
                    // The reaper and the lease holder may do this concurrently.
                    Err(_)
                        if inspect_container(kube_node)
                            .await?
                            .is_some_and(|(state, _)| state == RUNNING) =>
                    {
                        Ok(())
                    }
                    done => done.map(drop),
                };
            }
            None => {
                let expected = format!("the container {kube_node}");
                return Err(infra_error(DOCKER, expected, "it does not exist on this host"));
            }
        }
    }
}

/// Verifies that a cluster node is still cordoned by the run with this namespace.
///
/// # Errors
/// `infra/kube-node-state` if it is not; any API failure.
pub async fn verify_cordoned(api: &Api, kube_node: &str, namespace: &str) -> Result<(), InfraError> {
    let expected = format!("{kube_node} stays cordoned during the fault");
    let node = get_kube_node(api, kube_node, &expected).await?;
    let cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    if !cordoned || node.labels().get(CORDONED).map(String::as_str) != Some(namespace) {
        return Err(infra_error(
            "infra/kube-node-state",
            expected,
            "it was uncordoned outside this run",
        ));
    }
    Ok(())
}

/// Verifies that a restored cluster node is schedulable.
///
/// # Errors
/// `infra/kube-node-state` if it is not; any API failure.
pub async fn verify_schedulable(api: &Api, kube_node: &str) -> Result<(), InfraError> {
    let expected = format!("{kube_node} is schedulable again");
    match is_schedulable(&get_kube_node(api, kube_node, &expected).await?) {
        true => Ok(()),
        false => Err(infra_error(
            "infra/kube-node-state",
            expected,
            "it is still cordoned or tainted",
        )),
    }
}

async fn get_kube_node(api: &Api, kube_node: &str, expected: &str) -> Result<Node, InfraError> {
    let node = api.with_timeout(REQUEST_TIMEOUT).get::<Node>(None, kube_node).await;
    let missing = || infra_error("infra/kube-node-state", expected, "the cluster node does not exist");
    node.map_err(Failure::into_infra_error)?.ok_or_else(missing)
}

/// Restores all cluster nodes changed by the run with this namespace, within `timeout`. Returns a message for each one
/// that was not restored.
pub async fn release(api: &Api, namespace: &str, timeout: Duration) -> Vec<String> {
    let work = async {
        match list_faulted(api).await {
            Ok(faulted) => {
                let ours = faulted.into_iter().filter(|(_, by)| by == namespace);
                restore_all(api, ours.collect()).await
            }
            // A user who may not list cluster nodes cannot have changed any.
            Err(failure) if failure.cause == Cause::Forbidden => Vec::new(),
            Err(failure) => vec![format!("cluster nodes may still be cordoned or stopped: {failure}")],
        }
    };
    let late = || {
        vec![format!(
            "cluster nodes may still be cordoned or stopped by {namespace}: no response within {timeout:?}"
        )]
    };
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| late())
}

/// Lists the cluster nodes that have a fault label, each with the namespace of its run.
async fn list_faulted(api: &Api) -> Result<BTreeSet<(String, String)>, Failure> {
    let mut faulted = BTreeSet::new();
    for label in [CORDONED, STOPPED_BY] {
        let kube_nodes = api.list::<Node>(None, label).await?;
        faulted.extend(
            kube_nodes
                .iter()
                .filter_map(|node| Some((node.name_any(), node.labels().get(label)?.clone()))),
        );
    }
    Ok(faulted)
}

async fn restore_all(api: &Api, kube_nodes: Vec<(String, String)>) -> Vec<String> {
    let work = kube_nodes.iter().map(|(kube_node, namespace)| async move {
        let done = restore(api, kube_node, namespace).await;
        done.err().map(|error| {
            let uncordon = api.kubectl(None, &format!("uncordon {kube_node}"));
            format!(
                "cluster node {kube_node} is still cordoned or stopped: {error}; restore it with `{uncordon}` or `{} \
                 start {kube_node}`",
                env::kind_provider()
            )
        })
    });
    join_all(work).await.into_iter().flatten().collect()
}

/// Restores cluster nodes changed by runs whose namespace no longer exists or is listed in `deleting`.
pub async fn sweep(api: &Api, deleting: &[String], dry_run: bool) -> GcReport {
    let mut swept = GcReport::default();
    // A user who may not list cluster nodes cannot have changed any.
    let Ok(faulted) = list_faulted(api).await else {
        return swept;
    };
    for (kube_node, namespace) in faulted {
        let gone = deleting.contains(&namespace) || matches!(api.get::<Namespace>(None, &namespace).await, Ok(None));
        if !gone {
            continue;
        }
        if dry_run {
            (swept.done).push(format!(
                "would restore cluster node {kube_node}, cordoned or stopped by {namespace}"
            ));
            continue;
        }
        let left = restore_all(api, vec![(kube_node.clone(), namespace.clone())]).await;
        if left.is_empty() {
            (swept.done).push(format!(
                "restored cluster node {kube_node}, cordoned or stopped by {namespace}"
            ));
        }
        swept.left.extend(left);
    }
    swept
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use serde_json::Value;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use trialnet_model::Ms;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    /// Mocks a cluster with one node that can be read and patched.
    fn mock_cluster(labels: Value, unschedulable: bool) -> (Api, Arc<Mutex<Value>>) {
        let node = json!({ "metadata": { "name": "m", "resourceVersion": "7", "labels": labels },
            "spec": { "unschedulable": unschedulable } });
        let state = Arc::new(Mutex::new(node));
        let shared = state.clone();
        let (client, _) = server(move |request| {
            let mut node = shared.lock().unwrap();
            match request.route().as_str() {
                "GET /api/v1/nodes/m" => MockResponse::Json(200, node.clone()),
                "GET /api/v1/nodes" => {
                    // The selector is one of the two fault labels, or absent.
                    let label = request
                        .path
                        .split_once("labelSelector=trialnet.dev%2F")
                        .map(|(_, label)| format!("trialnet.dev/{label}"));
                    let has = label
                        .is_none_or(|label| node["metadata"]["labels"][label.split('&').next().unwrap()].is_string());
                    let items: Vec<Value> = has.then(|| node.clone()).into_iter().collect();
                    MockResponse::Json(200, json!({ "items": items }))
                }
                "PATCH /api/v1/nodes/m" => {
                    let patch = &request.body;
                    let version = &patch["metadata"]["resourceVersion"];
                    if !version.is_null() && *version != node["metadata"]["resourceVersion"] {
                        return status(409, "Conflict", "");
                    }
                    if patch.get("spec").is_some() {
                        node["spec"]["unschedulable"] = patch["spec"]["unschedulable"].clone();
                    }
                    for (label, value) in patch["metadata"]["labels"].as_object().unwrap() {
                        let labels = node["metadata"]["labels"].as_object_mut().unwrap();
                        match value.is_null() {
                            true => drop(labels.remove(label)),
                            false => drop(labels.insert(label.clone(), value.clone())),
                        }
                    }
                    MockResponse::Json(200, node.clone())
                }
                "GET /api/v1/namespaces/alive" => MockResponse::Json(200, json!({ "metadata": { "name": "alive" } })),
                "GET /api/v1/namespaces/gone" => status(404, "NotFound", ""),
                other => panic!("unexpected request: {other}"),
            }
        });
        (Api::new(client), state)
    }

    fn is_uncordoned(state: &Mutex<Value>) -> bool {
        state.lock().unwrap()["spec"]["unschedulable"] != true
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_node_is_cordoned_and_restored() {
        let (api, state) = mock_cluster(json!({}), false);
        cordon(&api, "m", "mine").await.unwrap();
        assert!(!is_uncordoned(&state));
        verify_cordoned(&api, "m", "mine").await.unwrap();
        cordon(&api, "m", "mine").await.unwrap();
        // Another run can neither cordon nor restore it.
        assert_eq!(
            cordon(&api, "m", "other").await.unwrap_err().code,
            "infra/kube-node-state"
        );
        restore(&api, "m", "other").await.unwrap();
        assert!(!is_uncordoned(&state));
        assert_eq!(release(&api, "mine", REQUEST_TIMEOUT).await, [""; 0]);
        assert!(is_uncordoned(&state));
        verify_schedulable(&api, "m").await.unwrap();
        let observed = verify_cordoned(&api, "m", "mine").await.unwrap_err();
        assert!(observed.observed.contains("uncordoned outside this run"), "{observed}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_external_cordon_is_left_unchanged() {
        let (api, state) = mock_cluster(json!({}), true);
        let refused = cordon(&api, "m", "mine").await.unwrap_err();
        assert_eq!(refused.code, "infra/kube-node-state");
        assert_eq!(release(&api, "mine", REQUEST_TIMEOUT).await, [""; 0]);
        assert_eq!(sweep(&api, &[], false).await, GcReport::default());
        assert!(!is_uncordoned(&state));
        assert_eq!(
            verify_schedulable(&api, "m").await.unwrap_err().code,
            "infra/kube-node-state"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn sweep_restores_cluster_nodes_of_deleted_runs() {
        let (api, state) = mock_cluster(json!({ CORDONED: "alive" }), true);
        assert_eq!(sweep(&api, &[], false).await, GcReport::default());
        assert!(!is_uncordoned(&state));
        let swept = sweep(&api, &["alive".to_owned()], true).await;
        assert_eq!(
            swept.done,
            ["would restore cluster node m, cordoned or stopped by alive"]
        );
        let (api, state) = mock_cluster(json!({ CORDONED: "gone" }), true);
        let swept = sweep(&api, &[], false).await;
        assert_eq!(swept.done, ["restored cluster node m, cordoned or stopped by gone"]);
        assert!(is_uncordoned(&state));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cordon_lasts_only_while_its_lease_is_renewed() {
        let (api, state) = mock_cluster(json!({ CORDONED: "mine" }), true);
        let (mut renewals, receiver) = tokio::io::duplex(64);
        let lost = Mutex::new(Vec::new());
        let holder = lease::hold(&api, "mine", Ms::secs(10), BufReader::new(receiver).lines(), |error| {
            assert!(
                !is_uncordoned(&state),
                "the expiry is reported before the cluster node is restored"
            );
            lost.lock().unwrap().push(error.code);
        });
        let trialnet = async {
            let mut renew_and_wait = async |seconds| {
                renewals.write_all(b"\n").await.unwrap();
                tokio::time::sleep(Duration::from_secs(seconds)).await;
            };
            renew_and_wait(9).await;
            renew_and_wait(9).await;
            assert!(!is_uncordoned(&state));
            renew_and_wait(12).await;
            assert!(is_uncordoned(&state));
            // An expiry is not reported if no fault is active.
            renew_and_wait(12).await;
            cordon(&api, "m", "mine").await.unwrap();
            drop(renewals);
        };
        tokio::join!(holder, trialnet);
        assert!(is_uncordoned(&state), "restored after trialnet exited");
        assert_eq!(*lost.lock().unwrap(), ["infra/lease-lost"]);
    }

    #[tokio::test(start_paused = true)]
    async fn reserving_requires_enough_schedulable_nodes() {
        let (api, _) = mock_cluster(json!({}), false);
        assert_eq!(reserve_kube_nodes(&api, 1, false).await.unwrap(), ["m"]);
        let few = reserve_kube_nodes(&api, 1, true).await.unwrap_err();
        assert_eq!(few.code, "infra/kube-nodes-insufficient");
        assert_eq!(few.observed, "1 of 1 are schedulable: m");
        let (api, _) = mock_cluster(json!({}), true);
        assert_eq!(
            reserve_kube_nodes(&api, 1, false).await.unwrap_err().observed,
            "0 of 1 are schedulable: "
        );
    }
}
