//! Checks the storage class of a run's volumes: that it exists, and on which cluster nodes its volumes are writable.
//!
//! minikube's default provisioner creates a volume's directory on the primary node and gives the volume no node
//! affinity (minikube issues 9305 and 11765). On any other node the kubelet creates an empty directory that only root
//! can write to, so trialnet pins its pods to the primary node.

use itertools::Itertools as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use trialnet_model::error::{InfraCode, InfraError};

use super::{Api, Failure, hostname, if_allowed};
use crate::objects::CONTROL_PLANE;

/// The annotations that mark the default storage class.
const DEFAULT_CLASS: [&str; 2] = [
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
];
/// The advice for a claim that gets no volume.
pub(crate) const CLASS_HELP: &str =
    "set `storage_class` in [backend.kubernetes], or `persistence = \"ephemeral\"` in [network]";
/// The provisioner of the default class of kind, k3d and Rancher Desktop.
const LOCAL_PATH: &str = "rancher.io/local-path";
/// The binding mode in which a claim gets its volume only once it has a cluster node.
const DELAYED: &str = "WaitForFirstConsumer";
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

/// The storage that a run's volumes get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    /// The name of the storage class; `None` if it is unknown, or if the claims bind existing volumes without one.
    pub class: Option<String>,
    /// The cluster node that all pods must run on, if the volumes are writable only there.
    pub pin: Option<Pin>,
    /// The name of the cluster's only node, if the class creates a volume there once a claim names that node.
    pub only_host: Option<String>,
}

/// Checks that claims of the `requested` class, or else of the default class, can get volumes. What the credentials may
/// not read is assumed to be in order.
///
/// # Errors
/// `infra/volume` if there is no such class; any other failure of the API server.
pub async fn check(api: &Api, requested: Option<&str>) -> Result<Storage, InfraError> {
    let Some(classes) = if_allowed(api.list::<StorageClass>(None, "").await)? else {
        return Ok(Storage::default());
    };
    // Of several defaults, Kubernetes takes the newest.
    let class = classes
        .iter()
        .filter(|class| match requested {
            Some(name) => class.name_any() == name,
            None => is_default(class),
        })
        .max_by_key(|class| class.creation_timestamp());
    if let Some(class) = class {
        let pin = if_allowed(Pin::find(api, class).await)?.flatten();
        return Ok(Storage {
            class: Some(class.name_any()),
            pin,
            only_host: if_allowed(find_only_host(api, class).await)?.flatten(),
        });
    }
    // A claim can also bind a volume that an administrator has created.
    let Some(volumes) = if_allowed(api.list::<PersistentVolume>(None, "").await)? else {
        return Ok(Storage::default());
    };
    let mut specs = volumes.into_iter().filter_map(|volume| volume.spec);
    if specs.any(|spec| spec.claim_ref.is_none() && spec.storage_class_name.as_deref() == requested) {
        return Ok(Storage::default());
    }
    Err(missing_class(requested, &classes))
}

fn is_default(class: &StorageClass) -> bool {
    let mut marks = DEFAULT_CLASS.iter().filter_map(|key| class.annotations().get(*key));
    marks.any(|value| value == "true")
}

/// Returns [`Storage::only_host`] for a `class`.
async fn find_only_host(api: &Api, class: &StorageClass) -> Result<Option<String>, Failure> {
    if class.provisioner != LOCAL_PATH || class.volume_binding_mode.as_deref() != Some(DELAYED) {
        return Ok(None);
    }
    let nodes = api.list::<Node>(None, "").await?;
    Ok(nodes.iter().exactly_one().ok().map(ResourceExt::name_any))
}

fn missing_class(requested: Option<&str>, classes: &[StorageClass]) -> InfraError {
    let problem = match requested {
        Some(name) => format!("the storage class {name} does not exist"),
        None => "the cluster has no default storage class".to_owned(),
    };
    let message = match classes {
        [] => problem,
        classes => format!(
            "{problem}; available: {}",
            classes.iter().map(ResourceExt::name_any).join(", ")
        ),
    };
    InfraError::new(InfraCode::Volume, message).with_help(CLASS_HELP)
}

impl Pin {
    /// Returns the cluster node that all pods must run on, if volumes of `class` are writable only there and the
    /// cluster has several.
    async fn find(api: &Api, class: &StorageClass) -> Result<Option<Self>, Failure> {
        if class.provisioner != MINIKUBE_HOSTPATH {
            return Ok(None);
        }
        let nodes = api.list::<Node>(None, "").await?;
        if nodes.len() <= 1 {
            return Ok(None);
        }
        let primary = nodes
            .iter()
            .find(|node| node.labels().get(PRIMARY).is_some_and(|value| value == "true"))
            .or_else(|| nodes.iter().find(|node| node.labels().contains_key(CONTROL_PLANE)));
        Ok(primary.map(|node| Self {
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
        let default = json!({ DEFAULT_CLASS[1]: "true" });
        let classes = json!([
            { "metadata": { "name": "standard", "annotations": default }, "provisioner": MINIKUBE_HOSTPATH },
            { "metadata": { "name": "local-path" }, "provisioner": LOCAL_PATH, "volumeBindingMode": DELAYED },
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
        for (nodes, class, expected) in [
            (3, None, Some(&pin)),
            (3, Some("standard"), Some(&pin)),
            (3, Some("local-path"), None),
            (1, None, None),
        ] {
            let found = check(&minikube(nodes), class).await.unwrap();
            assert_eq!(found.pin.as_ref(), expected, "{nodes} nodes, {class:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_host_of_local_volumes_is_known_only_in_a_cluster_with_one_node() {
        for (nodes, class, expected) in [
            (1, "local-path", Some("node-0")),
            (2, "local-path", None),
            (1, "standard", None),
        ] {
            let found = check(&minikube(nodes), Some(class)).await.unwrap();
            assert_eq!(found.only_host.as_deref(), expected, "{nodes} nodes, {class}");
        }
    }

    /// Checks the default class on a cluster with these `volumes` and with one class that is not the default.
    async fn check_without_default(volumes: Value) -> Result<Storage, InfraError> {
        let (client, _) = server(move |request| match request.path.contains("/storageclasses") {
            true => MockResponse::Json(
                200,
                json!({ "items": [{ "metadata": { "name": "slow" }, "provisioner": "p" }] }),
            ),
            false => MockResponse::Json(200, json!({ "items": volumes })),
        });
        check(&Api::new(client), None).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_class_is_an_error_unless_a_volume_is_available() {
        let error = check_without_default(json!([])).await.unwrap_err();
        assert_eq!(
            error.message(),
            "the cluster has no default storage class; available: slow"
        );
        check_without_default(json!([{ "spec": {} }])).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn storage_that_the_credentials_cannot_read_is_accepted() {
        let (client, _) = server(|_| status(403, "Forbidden", r#"User "ci" cannot list resource "storageclasses""#));
        assert_eq!(check(&Api::new(client), None).await, Ok(Storage::default()));
    }
}
