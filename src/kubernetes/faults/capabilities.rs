//! Detects which kinds of fault a cluster supports. The checks are read-only, so kernel features are not covered: the
//! node agents test those when a run starts.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::{Kubernetes, Persistence, Provider, env};

use crate::api::access;
use crate::api::storage::Pin;
use crate::api::{Api, Failure};
use crate::lifecycle::gc;
use crate::lifecycle::kube_nodes::{self, CONTROL_PLANE};
use crate::provider::{self, Cluster, Flags};

/// The optional fault capabilities of a cluster. Each is `Ok` with details, or `Err` with the reason why it is
/// unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterCapabilities {
    /// The cluster's kubeconfig context.
    pub context: String,
    /// Faults that the node agents inject.
    pub agents: Result<String, String>,
    /// Draining cluster nodes.
    pub drains: Result<String, String>,
    /// Stopping or pausing cluster nodes.
    pub outages: Result<String, String>,
    /// Pausing the API server.
    pub api_outages: Result<String, String>,
}

/// Detects the capabilities of the named cluster, or else of the current context's cluster if it is local. Returns
/// `None` if no cluster is named and none responds within `timeout`.
///
/// # Errors
/// If the named cluster does not exist or does not respond.
pub async fn detect(flags: &Flags, timeout: Duration) -> Result<Option<ClusterCapabilities>, InfraError> {
    let Some(api) = Box::pin(gc::connect(flags, timeout)).await? else {
        return Ok(None);
    };
    let cluster = provider::choose_async(&Kubernetes::default(), flags).await?;
    Ok(Some(Box::pin(capabilities(&api, &cluster)).await))
}

async fn capabilities(api: &Api, cluster: &Cluster) -> ClusterCapabilities {
    let agents = access::require_node_agents(api.client()).await;
    let nodes = match access::require_kube_nodes(api.client()).await {
        Ok(()) => api.list::<Node>(None, "").await.map_err(Failure::into_infra_error),
        Err(error) => Err(error),
    };
    let names = |predicate: fn(&Node) -> bool| {
        let nodes = nodes.clone()?.into_iter();
        Ok::<_, InfraError>(nodes.filter(predicate).map(|node| node.name_any()).collect::<Vec<_>>())
    };
    let is_plane = |node: &Node| node.labels().contains_key(CONTROL_PLANE);
    // One cluster node for the target, and one for the other nodes.
    let drainable = match names(kube_nodes::is_schedulable) {
        Ok(open) => kube_nodes::reserve_kube_nodes(api, 1, true).await.map(|_| open),
        Err(error) => Err(error),
    };
    let workers = names(|node| kube_nodes::is_schedulable(node) && !node.labels().contains_key(CONTROL_PLANE));
    let (outages, api_outages) = (
        check_outage_targets(cluster, drainable.clone().and(workers)).await,
        check_outage_targets(cluster, names(is_plane)).await,
    );
    let pin = match cluster.provider {
        Provider::Minikube => Pin::find(api, Persistence::Volume, None).await,
        Provider::Kind | Provider::Existing => Ok(None),
    };
    let drainable = pin.and_then(|pin| pin.map_or(drainable, |pin| Err(pin.conflict())));
    let to_message = |error: InfraError| error.to_string();
    ClusterCapabilities {
        context: cluster.context.clone(),
        agents: (agents.map(|()| {
            "the credentials have the RBAC permissions for the node agents; kernel features are checked when a run \
             starts"
                .to_owned()
        }))
        .map_err(to_message),
        drains: drainable
            .map(|open| format!("{} schedulable cluster nodes: {}", open.len(), open.join(", ")))
            .map_err(to_message),
        outages: outages.map_err(to_message),
        api_outages: api_outages.map_err(to_message),
    }
}

/// Checks that these cluster nodes are running containers of a kind cluster, so that they can be stopped or paused.
async fn check_outage_targets(cluster: &Cluster, names: Result<Vec<String>, InfraError>) -> Result<String, InfraError> {
    kube_nodes::check_outage_supported(cluster)?;
    let names = names?;
    if names.is_empty() {
        let expected = "a cluster node that can be stopped or paused";
        return Err(infra_error(
            "infra/kube-nodes-insufficient",
            expected,
            "the cluster has none",
        ));
    }
    for name in &names {
        kube_nodes::check_running(name, &cluster.name).await?;
    }
    Ok(format!("{} runs {}", env::kind_provider(), names.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, server};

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
        capabilities(&Api::new(client), &cluster).await
    }

    #[tokio::test(start_paused = true)]
    async fn capabilities_depend_on_cluster_nodes_and_credentials() {
        let large = mock_capabilities(&[("plane", true), ("one", false), ("two", false)], "").await;
        assert!(large.agents.is_ok(), "{large:?}");
        assert_eq!(large.drains.unwrap(), "3 schedulable cluster nodes: plane, one, two");
        for fails in [large.outages, large.api_outages] {
            assert!(fails.unwrap_err().contains("context far is not a kind cluster"));
        }
        let small = mock_capabilities(&[("plane", true)], "daemonsets").await;
        assert!(small.agents.unwrap_err().contains("missing permissions"));
        assert!(small.drains.unwrap_err().contains("1 of 1 are schedulable: plane"));
        let blind = mock_capabilities(&[("one", false), ("two", false)], "nodes").await;
        assert!(blind.drains.unwrap_err().contains("rbac --nodes"));
    }
}
