//! Detects storage classes whose volumes are writable on only one cluster node.
//!
//! minikube's default provisioner creates a volume's directory on the primary node and gives the volume no node
//! affinity (minikube issues 9305 and 11765). On any other node the kubelet creates an empty directory that only root
//! can write to, so trialnet pins its pods to the primary node.

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use trialnet_model::Persistence;
use trialnet_model::error::{InfraCode, InfraError};

use super::inspect::is_default_class;
use super::{Api, Cause, Failure, hostname};
use crate::objects::CONTROL_PLANE;

const MINIKUBE_HOSTPATH: &str = "k8s.io/minikube-hostpath";
/// The label that is `true` on the cluster node where minikube runs its storage provisioner.
const PRIMARY: &str = "minikube.k8s.io/primary";

/// The help text that tells the user how to avoid having all pods restricted to one cluster node.
pub const REMEDY: &str = "to use all cluster nodes, set `storage_class` in [backend.kubernetes] to a class with node \
    affinity (`minikube addons enable storage-provisioner-rancher` adds `local-path`), or set \
    `persistence = \"ephemeral\"` in [network]";

/// A requirement that all pods run on one cluster node, because the storage class does not work on the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The name of the storage class whose volumes are writable on only one cluster node.
    pub class: String,
    /// The `kubernetes.io/hostname` of the cluster node to which the pods are restricted.
    pub hostname: String,
}

impl Pin {
    /// Returns the cluster node that all pods must run on, if volumes of the storage `class` are writable only there.
    ///
    /// If `class` is `None`, the default class is checked. Returns `None` if the nodes use no persistent volumes, the
    /// cluster has only one cluster node, or the credentials may not list storage classes and cluster nodes.
    ///
    /// # Errors
    /// Any other failure of the API server.
    pub async fn find(api: &Api, persistence: Persistence, class: Option<&str>) -> Result<Option<Self>, InfraError> {
        if persistence != Persistence::Volume {
            return Ok(None);
        }
        match Self::read(api, class).await {
            Err(failure) if failure.cause == Cause::Forbidden => Ok(None),
            found => Ok(found?),
        }
    }

    async fn read(api: &Api, requested: Option<&str>) -> Result<Option<Self>, Failure> {
        let classes = api.list::<StorageClass>(None, "").await?.into_iter();
        // Of several defaults, Kubernetes takes the newest.
        let class = classes
            .filter(|class| requested.map_or_else(|| is_default_class(class), |name| class.name_any() == name))
            .max_by_key(ResourceExt::creation_timestamp);
        let Some(class) = class.filter(|class| class.provisioner == MINIKUBE_HOSTPATH) else {
            return Ok(None);
        };
        let nodes = api.list::<Node>(None, "").await?;
        let is_primary = |node: &&Node| node.labels().get(PRIMARY).is_some_and(|value| value == "true");
        let primary = (nodes.iter().find(is_primary))
            .or_else(|| nodes.iter().find(|node| node.labels().contains_key(CONTROL_PLANE)));
        Ok(primary.filter(|_| nodes.len() > 1).map(|node| Self {
            class: class.name_any(),
            hostname: hostname(node),
        }))
    }

    /// Builds the error for a scenario that has a `drain` or `cordon` fault although all pods must share one cluster
    /// node.
    pub(crate) fn conflict(&self) -> InfraError {
        let message = format!("each target of `drain` and `cordon` needs its own cluster node, but {self}");
        InfraError::new(InfraCode::KubeNodesInsufficient, message).with_help(REMEDY)
    }
}

impl std::fmt::Display for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { class, hostname } = self;
        write!(
            f,
            "volumes of the storage class {class} ({MINIKUBE_HOSTPATH}) are writable only on {hostname}, so all pods \
             run there"
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::mock::{MockResponse, server, status};
    use crate::objects::HOSTNAME;

    /// A cluster with minikube's default class, a class `local-path`, and this many nodes.
    fn minikube(nodes: usize) -> Api {
        let default = json!({ "storageclass.kubernetes.io/is-default-class": "true" });
        let classes = json!([
            { "metadata": { "name": "standard", "annotations": default }, "provisioner": MINIKUBE_HOSTPATH },
            { "metadata": { "name": "local-path" }, "provisioner": "rancher.io/local-path" },
        ]);
        let node = |index: usize| {
            let labels = json!({ PRIMARY: (index == 0).to_string(), HOSTNAME: format!("host-{index}") });
            json!({ "metadata": { "name": format!("node-{index}"), "labels": labels } })
        };
        let nodes: Value = (0..nodes).rev().map(node).collect();
        let (client, _) = server(move |request| {
            let items = if request.path.contains("/nodes") {
                &nodes
            } else {
                &classes
            };
            MockResponse::Json(200, json!({ "items": items }))
        });
        Api::new(client)
    }

    #[tokio::test(start_paused = true)]
    async fn only_hostpath_volumes_on_several_nodes_pin_the_pods() {
        let pin = Pin {
            class: "standard".into(),
            hostname: "host-0".into(),
        };
        for (nodes, persistence, class, expected) in [
            (3, Persistence::Volume, None, Some(&pin)),
            (3, Persistence::Volume, Some("standard"), Some(&pin)),
            (3, Persistence::Volume, Some("local-path"), None),
            (3, Persistence::Ephemeral, None, None),
            (1, Persistence::Volume, None, None),
        ] {
            let found = Pin::find(&minikube(nodes), persistence, class).await.unwrap();
            assert_eq!(found.as_ref(), expected, "{nodes} nodes, {persistence:?}, {class:?}");
        }
        let (client, _) = server(|_| status(403, "Forbidden", r#"User "ci" cannot list resource "storageclasses""#));
        assert_eq!(Pin::find(&Api::new(client), Persistence::Volume, None).await, Ok(None));
    }
}
