//! Settings of the Kubernetes backend.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeName;

/// The settings in `[backend.kubernetes]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Kubernetes {
    /// The type of cluster; `None` to detect it from the context.
    pub provider: Option<Provider>,
    /// The context of the kubeconfig; `None`: the current one, if it is local.
    pub context: Option<String>,
    /// The cluster's name, for `kind` and `minikube`; `None` to take it from the context or from the cluster that
    /// trialnet creates.
    pub cluster: Option<String>,
    /// The node image of a kind cluster that trialnet creates.
    pub node_image: Option<String>,
    /// The storage class of the volumes; `None`: the cluster's default.
    pub storage_class: Option<String>,
    /// The size of each volume, as a Kubernetes quantity; `None`: `1Gi`.
    pub storage: Option<String>,
    /// The image pull policy; `None`: `Never` if trialnet loads the images, otherwise `IfNotPresent`.
    pub pull_policy: Option<PullPolicy>,
    /// The agent's image; `None`: trialnet builds and loads one.
    pub agent_image: Option<String>,
    /// Secrets whose registry credentials the pods may use; they are copied into the run's namespace.
    pub pull_secrets: Vec<PullSecret>,
    /// Hard limits that override those computed for the namespace's ResourceQuota, for example `requests.cpu`.
    pub quota: BTreeMap<String, String>,
    /// Where the observer, which polls the nodes over RPC, runs.
    pub observe: ObserveFrom,
    /// How cuts and delays are injected.
    #[serde(skip_serializing_if = "LinkFaults::is_default")]
    pub link_faults: LinkFaults,
}

/// How `partition`, `isolate` and `delay` are injected between pods that trialnet creates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkFaults {
    /// By TCP proxies inside the pods, without privileges.
    #[default]
    Proxies,
    /// By the privileged node agent, in all packets between two pods.
    Packets,
}

impl LinkFaults {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A Secret with registry credentials.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PullSecret {
    /// The Secret's namespace.
    pub namespace: String,
    /// The Secret's name.
    pub name: String,
}

impl PullSecret {
    /// Parses `namespace/name`, or `name` in the namespace `default`. Does not validate the names.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

impl std::fmt::Display for PullSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The type of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Provider {
    /// kind (Kubernetes in Docker): images are loaded into its cluster nodes.
    Kind,
    /// minikube: images are loaded with its CLI.
    Minikube,
    /// Any other cluster: images come from a registry.
    Existing,
}

/// When the cluster pulls an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PullPolicy {
    /// At every start.
    Always,
    /// Only if the cluster node does not have it.
    IfNotPresent,
    /// Never.
    Never,
}

/// Where the observer, which polls the nodes over RPC, runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ObserveFrom {
    /// In trialnet's own process.
    #[default]
    Host,
    /// In a pod of the namespace, which can still reach the nodes during an API server outage.
    Cluster,
}

/// The operations that need the node agent, because they cannot be done inside the pods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgentRequirements {
    /// Whether the node agent must drop packets.
    pub packets: bool,
    /// Whether the node agent must delay packets.
    pub delays: bool,
    /// Whether the node agent must limit bandwidth.
    pub rates: bool,
    /// Whether the node agent must make volumes read-only.
    pub locks: bool,
    /// Whether the node agent must pause processes.
    pub pauses: bool,
    /// Whether the node agent must kill processes.
    pub kills: bool,
    /// Whether the node agent must run CPU stressors.
    pub stresses: bool,
}

impl AgentRequirements {
    /// Returns whether any operation is required.
    #[must_use]
    pub const fn any(self) -> bool {
        self.packets || self.delays || self.rates || self.locks || self.pauses || self.kills || self.stresses
    }
}

/// The selection of existing pods to attach to. The matching pods, in natural order of their names, map to the plan's
/// nodes in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The pods' namespace.
    pub namespace: String,
    /// A Kubernetes label selector, for example `app=node,tier!=seed`. If empty, all pods match and the groups have
    /// their own selectors.
    pub selector: String,
    /// The RPC port; `None` for the chain's default.
    pub rpc_port: Option<u16>,
    /// The selectors of the groups; if empty, pods are assigned by name order only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<AttachGroup>,
}

/// The attached pods of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachGroup {
    /// A label selector, applied in addition to the network's.
    pub selector: String,
    /// The names of the group's nodes, to which the matching pods are assigned.
    pub nodes: Vec<NodeName>,
}

/// A component's requests and limits, as Kubernetes quantities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// The CPU request, for example `50m`.
    pub cpu: Option<String>,
    /// The memory request, for example `128Mi`.
    pub memory: Option<String>,
    /// The CPU limit.
    pub cpu_limit: Option<String>,
    /// The memory limit.
    pub memory_limit: Option<String>,
}

/// The default size of a memory-backed volume.
pub const MEMORY_STORAGE: &str = "64Mi";
