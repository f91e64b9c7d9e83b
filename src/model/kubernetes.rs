//! Settings of the Kubernetes backend.

pub mod labels;
pub mod objects;
pub mod placement;
pub mod quantity;
pub mod yaml;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeName;
use crate::kubernetes::objects::DeployedGroup;

/// The settings in `[backend.kubernetes]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Kubernetes {
    /// The type of cluster; `None` to detect it from the kubeconfig context.
    pub provider: Option<Provider>,
    /// The kubeconfig context; `None` for the current context, provided that its cluster runs on this host.
    pub context: Option<String>,
    /// The name of the kind, k3d or minikube cluster; `None` to use the name in the kubeconfig context, or the name
    /// of the cluster that trialnet creates.
    pub cluster: Option<String>,
    /// The node image of a kind cluster that trialnet creates.
    pub node_image: Option<String>,
    /// The storage class of the volumes; `None` for the cluster's default.
    pub storage_class: Option<String>,
    /// The size of each volume, as a Kubernetes quantity; `None` for `1Gi`.
    pub storage: Option<String>,
    /// The image pull policy; `None` for `Never` if trialnet loads the images, and for `IfNotPresent` otherwise.
    pub pull_policy: Option<PullPolicy>,
    /// The image with the `trialnet-agent` binary, which runs in every pod; `None` if trialnet builds and loads one.
    pub agent_image: Option<String>,
    /// Secrets whose registry credentials the pods may use; they are copied into the run's namespace.
    pub pull_secrets: Vec<PullSecret>,
    /// The environment variables of trialnet that hold secret parameters. Pods get them from a Secret.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub secret_variables: std::collections::BTreeSet<String>,
    /// Hard limits that override those computed for the namespace's ResourceQuota, for example `requests.cpu`.
    pub quota: BTreeMap<String, String>,
    /// Where the observer, which polls the nodes over RPC, runs.
    pub observe: ObserveFrom,
    /// Whether proxies or packet rules apply the faults that cut or delay links.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub link_faults: LinkFaults,
    /// Whether nodes dial the DNS names of their peers' pods, instead of addresses that never change.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub dial_by_name: bool,
    /// The groups whose pods come from the user's own objects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deployed: Vec<DeployedGroup>,
    /// The kubeconfig context of each node whose group names one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub contexts: BTreeMap<NodeName, String>,
    /// An existing namespace that the run shares with other workloads; `None` to create one for the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The images to use instead of binaries on the host, by the file name of the binary.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, String>,
    /// The name or path of the program in some of the `images`, by the same key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub image_programs: BTreeMap<String, String>,
    /// The traffic that the run's NetworkPolicy blocks.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub isolation: Isolation,
    /// The further destinations that the run's pods may connect to: CIDR ranges, and the names of namespaces.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow_egress: Vec<String>,
    /// The most that a network in several clusters may expose on NodePorts.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub node_ports: NodePorts,
    /// Whether the run creates no PodDisruptionBudget.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub omits_disruption_budget: bool,
    /// The changes to the objects that trialnet creates, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub patches: Vec<ObjectPatch>,
    /// The path of the cluster file that has supplied some of these settings, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_file: Option<String>,
}

/// A strategic merge patch for the objects that trialnet creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectPatch {
    /// The kind of the objects to patch.
    pub kind: PatchKind,
    /// The nodes and services whose objects are patched; `None` for all objects, including those of no node.
    pub nodes: Option<Vec<NodeName>>,
    /// The fields to merge into each object: a map with `metadata` and, for pods, `spec`.
    pub fields: serde_json::Value,
}

/// The names of the containers that trialnet creates besides those of components.
pub mod containers {
    /// The init container that copies the agent into a pod whose images lack it.
    pub const INSTALL: &str = "install";
    /// The init container that receives a node's large files.
    pub const RECEIVE: &str = "receive-files";
    /// The container of a setup job.
    pub const JOB: &str = "job";
    /// The container of the in-cluster observer.
    pub const OBSERVER: &str = "observer";
    /// The container of trialnet's other pods, such as relays.
    pub const AGENT: &str = "agent";
    /// In a patch, the name that matches every container of a list.
    pub const ANY: &str = "*";
}

crate::keywords! {
    /// The objects to which a patch applies.
    #[derive(Default)]
    pub enum PatchKind {
        /// Pods, and the pod templates of workloads.
        #[default]
        Pod = "Pod",
        /// The namespaces that trialnet creates.
        Namespace = "Namespace",
        /// Services.
        Service = "Service",
        /// The claims of the nodes' volumes.
        PersistentVolumeClaim = "PersistentVolumeClaim",
        /// StatefulSets, without their pod templates.
        StatefulSet = "StatefulSet",
        /// The Job that is the run's lease, without its pod template.
        Job = "Job",
        /// Objects of every kind, including pod templates.
        Any = "*",
    }

    /// The traffic that a run's NetworkPolicy blocks.
    #[derive(Default)]
    pub enum Isolation {
        /// Other workloads cannot connect to the pods, and the pods can connect only to each other, to the cluster's
        /// DNS and to `allow_egress`.
        #[default]
        Full = "full",
        /// Other workloads cannot connect to the pods. The pods can connect to whatever the namespace's own policies
        /// allow.
        Ingress = "ingress",
        /// Trialnet creates no NetworkPolicy.
        None = "none",
    }

    /// The ports of a network's nodes that are exposed on NodePorts, which have no authentication.
    #[derive(Default)]
    pub enum NodePorts {
        /// No ports. All nodes must run in one cluster.
        #[default]
        None = "none",
        /// The peer ports that nodes in another cluster dial.
        Peers = "peers",
        /// All ports, including RPC, if a pod in another cluster may need them.
        All = "all",
    }
}

impl Kubernetes {
    /// Returns why the network cannot run in a shared namespace, as an error message; `None` if it can.
    #[must_use]
    pub fn own_namespace_reason(&self) -> Option<&'static str> {
        if !self.deployed.is_empty() {
            return Some(
                "`deploy` needs a namespace of its own: the objects of a chart or an operator carry no run ID, so \
                 trialnet cannot tell them from those of other workloads",
            );
        }
        if !self.quota.is_empty() {
            return Some("`quota` needs a namespace of its own: a ResourceQuota would also limit the other workloads");
        }
        None
    }

    /// Returns the kubeconfig context that a node's group names; `None` for the default cluster.
    #[must_use]
    pub fn context_of(&self, node: &str) -> Option<&str> {
        self.contexts.get(node).map(String::as_str)
    }

    /// Returns whether a node belongs to one of the [`Self::deployed`] groups.
    #[must_use]
    pub fn is_deployed(&self, node: &str) -> bool {
        (self.deployed.iter()).any(|group| group.nodes.iter().any(|name| name == node))
    }
}

crate::keywords! {
    /// How `partition`, `isolate` and `delay` are injected between pods that trialnet creates.
    #[derive(Default)]
    pub enum LinkFaults {
        /// TCP proxies inside the pods inject link faults. Needs no privileges, but the nodes must dial only the peer
        /// addresses that trialnet gives them.
        #[default]
        Proxies = "proxies",
        /// A privileged trialnet pod on each cluster node applies link faults to all packets between two pods. Works
        /// with peer discovery, UDP and QUIC.
        Packets = "packets",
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

crate::keywords! {
    /// The type of a Kubernetes cluster, which determines how images get into it.
    pub enum Provider {
        /// kind (Kubernetes in Docker). Images are loaded into the cluster nodes.
        Kind = "kind",
        /// minikube. Images are loaded with the `minikube` command.
        Minikube = "minikube",
        /// k3d (k3s in Docker). Images are loaded into the cluster nodes.
        K3d = "k3d",
        /// Docker Desktop. Images are loaded into its Docker daemon or, in its kind mode, into the cluster nodes.
        DockerDesktop = "docker-desktop",
        /// Rancher Desktop. Images are loaded into its VM with the `rdctl` command.
        RancherDesktop = "rancher-desktop",
        /// Any other cluster. Images are pulled from a registry.
        Existing = "existing",
    }

    /// When the cluster pulls an image.
    pub enum PullPolicy {
        /// Pulls the image each time a container starts.
        Always = "always",
        /// Pulls the image only if the cluster node does not have it.
        IfNotPresent = "if-not-present",
        /// Never pulls the image.
        Never = "never",
    }

    /// Where the observer, which polls the nodes over RPC, runs.
    #[derive(Default)]
    pub enum ObserveFrom {
        /// The observer runs in the trialnet process.
        #[default]
        Host = "host",
        /// The observer runs in a pod in the run's namespace. It queries the nodes directly, so it keeps working during
        /// an API server outage.
        Cluster = "cluster",
    }
}

/// The operations that a plan needs from the node agent, trialnet's privileged DaemonSet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgentRequirements {
    /// Whether the node agent must drop packets.
    pub packets: bool,
    /// Whether the node agent must delay or rewrite packets.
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
    /// Whether the node agent must duplicate packets.
    pub duplicates: bool,
    /// Whether the node agent must mount file systems that inject disk faults.
    pub disks: bool,
}

impl AgentRequirements {
    /// Returns whether any operation is required.
    #[must_use]
    pub fn any(self) -> bool {
        self != Self::default()
    }
}

/// The existing pods that a run uses as its nodes. The matching pods are sorted by name (`pod-2` before `pod-10`) and
/// assigned to the plan's nodes in that order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The pods' namespace.
    pub namespace: String,
    /// A Kubernetes label selector, for example `app=node,tier!=seed`. If empty, all pods match and the groups have
    /// their own selectors.
    pub selector: String,
    /// The RPC port; `None` for the chain's default.
    pub rpc_port: Option<u16>,
    /// The numbers of the pods' other ports, by name, where they differ from the chain's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ports: BTreeMap<String, u16>,
    /// The label selector of each node group; empty if pods are assigned to nodes only by the order of their names.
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
