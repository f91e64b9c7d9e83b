//! Detects which kinds of fault a cluster supports. The checks are read-only, so kernel features are not covered: the
//! node agents test those when a run starts.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::Mechanism;
use trialnet_model::{Kubernetes, ObjectPatch, Provider};

use super::kube_nodes::check_running;
use crate::api::access::{self, Activity};
use crate::api::{Api, is_schedulable, storage};
use crate::container_engine;
use crate::lifecycle::node_agents::{self, Source};
use crate::lifecycle::{gc, kube_nodes};
use crate::objects::CONTROL_PLANE;
use crate::provider::{self, Cluster, Flags};

/// The optional fault capabilities of a cluster. Each is `Ok` with details, or `Err` with the reason why it is
/// unavailable.
#[derive(Clone, Debug)]
pub struct ClusterCapabilities {
    /// The cluster's kubeconfig context.
    pub context: String,
    /// Whether the node agents, which inject packet faults, can be used: details, or the reason why not.
    pub agents: Result<String, InfraError>,
    /// Whether the cluster supports `drain` and `cordon` faults: `Ok` with details, or `Err` with the reason.
    pub drains: Result<String, InfraError>,
    /// Whether cluster nodes can be stopped or paused: `Ok` with details, or `Err` with the reason.
    pub outages: Result<String, InfraError>,
    /// Whether the API server can be paused: `Ok` with details, or `Err` with the reason.
    pub api_outages: Result<String, InfraError>,
}

impl ClusterCapabilities {
    /// Returns the capability that `mechanism` requires; `None` if every cluster supports it.
    #[must_use]
    pub const fn required_by(&self, mechanism: Mechanism) -> Option<&Result<String, InfraError>> {
        match mechanism {
            Mechanism::RateLimit
            | Mechanism::PacketRules
            | Mechanism::PacketQueue
            | Mechanism::Remount
            | Mechanism::Fuse => Some(&self.agents),
            Mechanism::Drain | Mechanism::Cordon => Some(&self.drains),
            Mechanism::ClusterNodeOutage => Some(&self.outages),
            Mechanism::ApiOutage => Some(&self.api_outages),
            Mechanism::Portable(_)
            | Mechanism::Signals
            | Mechanism::LinkRules
            | Mechanism::Stressor
            | Mechanism::VolumeFill
            | Mechanism::FileEdit
            | Mechanism::Wipe
            | Mechanism::Snapshot
            | Mechanism::PodRemoval
            | Mechanism::BlockedEviction => None,
        }
    }
}

/// Returns how the Kubernetes backend implements `mechanism`.
#[must_use]
pub const fn describe_mechanism(mechanism: Mechanism) -> &'static str {
    match mechanism {
        Mechanism::Portable(description) => description,
        Mechanism::Signals => "the supervisor (PID 1 of each container) sends signals to the node",
        Mechanism::LinkRules => {
            "a TCP proxy on each link, run by the supervisor of the pod that opens the connection; needs no \
             privileges"
        }
        Mechanism::PacketRules | Mechanism::RateLimit => {
            "nf_tables rules in the pods' network namespaces, set by the node agent (a privileged DaemonSet), which \
             tests them before the run; the kernel removes rules that trialnet stops renewing"
        }
        Mechanism::PacketQueue => {
            "the node agent (a privileged DaemonSet) delays or rewrites packets in a netfilter queue of the receiving \
             pod, until trialnet stops renewing the fault"
        }
        Mechanism::Stressor => {
            "the supervisor starts a process in each container that consumes CPU or memory within the container's \
             limits; that process exits with the supervisor"
        }
        Mechanism::VolumeFill => {
            "the supervisor starts a process in each container that fills the memory-backed volume with an unlinked \
             file; the space is freed when that process exits"
        }
        Mechanism::Remount => {
            "the node agent (a privileged DaemonSet) remounts the stopped node's first volume read-only; if trialnet \
             stops renewing the fault, the supervisor terminates the container"
        }
        Mechanism::Fuse => {
            "a FUSE file system over the node's volume, served by the node agent (a privileged DaemonSet)"
        }
        Mechanism::FileEdit => "the supervisor modifies files in the pod's volume while the node is stopped",
        Mechanism::Wipe => {
            "the supervisor deletes the stopped node's data from the pod's volume, or the data is deleted with the \
             pod"
        }
        Mechanism::Snapshot => "the supervisor copies a stopped node's data within the pod's volume",
        Mechanism::PodRemoval => "the API server removes the pod; the StatefulSet creates a new one",
        Mechanism::BlockedEviction => "the API server enforces the disruption budget; no pod is evicted",
        Mechanism::Drain => {
            "the API server cordons the cluster node and evicts pods as the disruption budget allows; a process on \
             this host uncordons the node if trialnet stops renewing the fault"
        }
        Mechanism::Cordon => {
            "the API server cordons the cluster node; a process on this host uncordons it if trialnet stops renewing \
             the fault"
        }
        Mechanism::ClusterNodeOutage => {
            "docker kills or pauses the container of a kind cluster node; a process on this host restores it if \
             trialnet stops renewing the fault"
        }
        Mechanism::ApiOutage => {
            "docker runs a shell on a kind control plane that pauses the API server and resumes it after the duration"
        }
    }
}

/// Detects which faults the cluster that `flags` select supports. Returns `None` if `flags` select no cluster and the
/// current context is not a local cluster that responds within `timeout`.
///
/// # Errors
/// If the named cluster does not exist or does not respond.
pub async fn detect(flags: &Flags, timeout: Duration) -> Result<Option<ClusterCapabilities>, InfraError> {
    let Some(api) = Box::pin(gc::connect(flags, timeout)).await? else {
        return Ok(None);
    };
    let cluster = provider::choose_async(&Kubernetes::default(), flags).await?;
    Ok(Some(
        Box::pin(capabilities(&api, &cluster, flags.namespace.as_deref(), &[])).await,
    ))
}

/// Detects which faults a run with these `settings` and `flags` can use.
///
/// # Errors
/// If its cluster does not exist.
pub async fn detect_for(settings: &Kubernetes, flags: &Flags) -> Result<ClusterCapabilities, InfraError> {
    let cluster = provider::choose_async(settings, flags).await?;
    let api = Api::new(cluster.client().await?).in_context(&cluster.context);
    let namespace = flags.shared_namespace(settings);
    Ok(Box::pin(capabilities(&api, &cluster, namespace, &settings.patches)).await)
}

/// Returns what `cluster` supports for runs with these `patches` in the shared `namespace`, or else in their own.
async fn capabilities(
    api: &Api,
    cluster: &Cluster,
    namespace: Option<&str>,
    patches: &[ObjectPatch],
) -> ClusterCapabilities {
    let list_nodes = async {
        access::require(api, Activity::KubeNodes, &BTreeSet::new()).await?;
        Ok::<_, InfraError>(api.list::<Node>(None, "").await?)
    };
    let nodes = list_nodes.await;
    let spare = async {
        let open = names_of(&nodes, is_schedulable)?;
        // One cluster node for the target, and one for the other nodes.
        kube_nodes::reserve_kube_nodes(api, 1, true, patches).await?;
        Ok(format!("{} schedulable cluster nodes: {}", open.len(), open.join(", ")))
    };
    let spare = spare.await;
    let pin = match cluster.provider {
        Provider::Minikube => storage::check(api, None).await.ok().and_then(|storage| storage.pin),
        _ => None,
    };
    let workers = names_of(&nodes, |node| {
        is_schedulable(node) && !node.labels().contains_key(CONTROL_PLANE)
    });
    let planes = names_of(&nodes, |node| node.labels().contains_key(CONTROL_PLANE));
    let source = Box::pin(node_agents::choose(api, "check", namespace)).await;
    let agents = source.map(|source| match source {
        Source::Installed(_) => "the node agents are installed; kernel features are checked when a run starts",
        Source::Own(_) => "a run may deploy the node agents; kernel features are checked when it starts",
    });
    ClusterCapabilities {
        context: cluster.context.clone(),
        agents: agents.map(str::to_owned),
        outages: check_outage_targets(cluster, spare.clone().and(workers)).await,
        api_outages: check_outage_targets(cluster, planes).await,
        drains: pin.map_or(spare, |pin| Err(pin.conflict())),
    }
}

/// Returns the names of the cluster nodes that satisfy `predicate`, or the error with which listing them has failed.
fn names_of(nodes: &Result<Vec<Node>, InfraError>, predicate: fn(&Node) -> bool) -> Result<Vec<String>, InfraError> {
    let nodes = nodes.as_ref().map_err(Clone::clone)?;
    Ok(nodes
        .iter()
        .filter(|node| predicate(node))
        .map(Node::name_any)
        .collect())
}

/// Checks that these cluster nodes are running containers of a kind cluster, so that they can be stopped or paused.
async fn check_outage_targets(cluster: &Cluster, names: Result<Vec<String>, InfraError>) -> Result<String, InfraError> {
    kube_nodes::check_outage_supported(cluster)?;
    let names = names?;
    if names.is_empty() {
        let message = "the cluster has no node that can be stopped or paused";
        return Err(InfraError::new(InfraCode::KubeNodesInsufficient, message));
    }
    for name in &names {
        check_running(name, &cluster.name).await?;
    }
    Ok(format!("{} runs {}", container_engine::command(), names.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    /// Returns the capabilities of a cluster with these (name, is control plane) nodes, for credentials that may access
    /// every resource except `denied`.
    async fn mock_capabilities(kube_nodes: &[(&str, bool)], denied: &'static str) -> ClusterCapabilities {
        let node = |&(name, plane): &(&str, bool)| {
            let labels = if plane { json!({ CONTROL_PLANE: "" }) } else { json!({}) };
            json!({ "metadata": { "name": name, "labels": labels }, "spec": {} })
        };
        let items: Vec<_> = kube_nodes.iter().map(node).collect();
        let (client, _) = server(move |request| match request.route().as_str() {
            "GET /api/v1/nodes" => MockResponse::Json(200, json!({ "items": items })),
            _ if request.method == "GET" => status(404, "NotFound", ""),
            _ => {
                let resource = &request.body["spec"]["resourceAttributes"]["resource"];
                let allowed = resource != denied;
                MockResponse::Json(201, json!({ "spec": {}, "status": { "allowed": allowed } }))
            }
        });
        let cluster = Cluster {
            provider: Provider::Existing,
            context: "far".to_owned(),
            name: "far".to_owned(),
            server: String::new(),
            kubeconfig: None,
            created: false,
            node_image: None,
        };
        capabilities(&Api::new(client), &cluster, None, &[]).await
    }

    #[tokio::test(start_paused = true)]
    async fn capabilities_depend_on_cluster_nodes_and_credentials() {
        let large = mock_capabilities(&[("plane", true), ("one", false), ("two", false)], "").await;
        assert!(large.agents.is_ok(), "{large:?}");
        assert_eq!(large.drains.unwrap(), "3 schedulable cluster nodes: plane, one, two");
        for fails in [large.outages, large.api_outages] {
            assert!(
                fails
                    .unwrap_err()
                    .to_string()
                    .contains("context far is not a kind cluster")
            );
        }
        let small = mock_capabilities(&[("plane", true)], "daemonsets").await;
        assert!(small.agents.unwrap_err().to_string().contains("may not deploy one"));
        assert!(
            small
                .drains
                .unwrap_err()
                .to_string()
                .contains("1 of 1 are schedulable: plane")
        );
        let blind = mock_capabilities(&[("one", false), ("two", false)], "nodes").await;
        assert!(blind.drains.unwrap_err().to_string().contains("rbac --nodes"));
    }
}
