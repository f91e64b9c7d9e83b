//! The capabilities of nodes, and the needs of the features that act on them.
//!
//! A node's [`NodeKind`] determines its capabilities. Each primitive, step and setting declares its [`Need`]s, and
//! [`NodeKind::check`] compares the two. Sessions, several networks and several clusters change no capability.
//!
//! Code outside the backends never tests the kind of a node or backend. It asks [`Plan::node_has`] and
//! [`Plan::network_has`], or reads the [`BackendProperties`].

mod backend;
pub mod need;

pub use self::backend::{BackendKind, BackendProperties};
use crate::plan::command::Place;
use crate::{Action, Disruption, Fault, FaultDuration, Impairment, NodeName, Plan, ProcessAction, VolumeCondition};

/// A property of a node on which some features depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Capability {
    /// Trialnet's supervisor is the parent of the node's processes.
    Supervisor,
    /// The node can dial its peers through trialnet's TCP proxies.
    LinkProxies,
    /// The node agent can enter the node's network and mount namespaces.
    NodeAgent,
    /// Trialnet can schedule the node on a cluster node that hosts no other node.
    OwnClusterNode,
    /// The node runs in a pod.
    Pod,
    /// The scenario sets the limits of the node's memory and volume.
    KnownLimits,
    /// Trialnet defines how the node runs: its containers, environment, peers and probes, and what replaces it.
    KnownSpec,
    /// The run starts the node, at the scenario's version. The node has no history that trialnet does not know.
    StartedByRun,
    /// Trialnet generates the node's genesis, keys and configuration.
    GeneratedFiles,
    /// The node's namespace or directory belongs to the run, and is removed with it.
    OwnNamespace,
    /// The node runs on Linux.
    Linux,
    /// The node runs on Linux on x86-64. For a pod, the supervisor checks the architecture when the run starts.
    LinuxX86,
}

impl Capability {
    /// Returns the capability as a noun phrase.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Supervisor => "trialnet's supervisor",
            Self::LinkProxies => "link proxies",
            Self::NodeAgent => "the node agent",
            Self::OwnClusterNode => "a dedicated cluster node",
            Self::Pod => "a pod",
            Self::KnownLimits => "known resource limits",
            Self::KnownSpec => "a spec that trialnet defines",
            Self::StartedByRun => "a start during the run",
            Self::GeneratedFiles => "generated node files",
            Self::OwnNamespace => "the run's own namespace",
            Self::Linux => "Linux",
            Self::LinuxX86 => "Linux on x86-64",
        }
    }
}

/// A feature's need for a capability. The module [`need`] defines all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The capability that the feature's nodes must have.
    pub capability: Capability,
    /// The use of the capability. Completes the sentence "FEATURE has to".
    pub purpose: &'static str,
    /// Advice for a scenario whose nodes lack the capability.
    pub alternative: &'static str,
}

/// A need that a node does not meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnmetNeed {
    /// The feature's need.
    pub need: Need,
    /// Why the node lacks the capability.
    pub reason: &'static str,
}

impl std::fmt::Display for UnmetNeed {
    /// Writes the rest of a sentence whose subject is the feature.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "has to {}, but {}", self.need.purpose, self.reason)
    }
}

/// The way in which a node is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// A process or pod that this backend defines.
    Own(BackendKind),
    /// A pod that the user's objects define, in a group with `deploy`.
    DeployedPod,
    /// Like a deployed pod, but its objects exist before the run.
    AttachedPod,
}

impl NodeKind {
    /// Returns why such a node lacks `capability`; `None` if it has it.
    #[must_use]
    pub fn explain_lack(self, capability: Capability) -> Option<&'static str> {
        match (self, capability) {
            (Self::Own(backend), _) => (backend.properties().explain_lack)(capability),
            (Self::AttachedPod, Capability::StartedByRun) => Some("attached pods were started before the run"),
            (Self::AttachedPod, Capability::GeneratedFiles) => {
                Some("attached pods got their genesis, keys and configuration before the run")
            }
            (Self::AttachedPod, Capability::OwnNamespace) => Some("the namespace of attached pods outlives the run"),
            (Self::DeployedPod | Self::AttachedPod, _) => explain_user_pod_lack(capability),
        }
    }

    /// Returns whether such a node has `capability`.
    #[must_use]
    pub fn has(self, capability: Capability) -> bool {
        self.explain_lack(capability).is_none()
    }

    /// Describes the choice that makes nodes of this kind. Completes "not supported …".
    #[must_use]
    pub fn describe(self) -> String {
        match self {
            Self::Own(backend) => format!("on the {} backend", backend.as_str()),
            Self::DeployedPod => "with `deploy`".to_owned(),
            Self::AttachedPod => "with `attach`".to_owned(),
        }
    }

    /// Returns a backend on which such a node would meet every need; `None` if the backend makes no difference.
    #[must_use]
    pub const fn more_capable_backend(self) -> Option<BackendKind> {
        match self {
            Self::Own(_) => Some(BackendKind::MOST_CAPABLE),
            Self::DeployedPod | Self::AttachedPod => None,
        }
    }

    /// Checks that such a node meets all `needs`.
    ///
    /// # Errors
    /// The first need that it does not meet.
    pub fn check(self, needs: &[Need]) -> Result<(), UnmetNeed> {
        for &need in needs {
            if let Some(reason) = self.explain_lack(need.capability) {
                return Err(UnmetNeed { need, reason });
            }
        }
        Ok(())
    }
}

/// Returns why a pod that the user's objects define lacks `capability`; `None` if it has it.
const fn explain_user_pod_lack(capability: Capability) -> Option<&'static str> {
    match capability {
        Capability::Supervisor => Some("the kubelet starts and restarts the processes of your pods"),
        Capability::LinkProxies => Some("your pods dial their peers directly"),
        Capability::OwnClusterNode => Some("your objects decide where their pods run"),
        Capability::KnownLimits => Some("your objects set their pods' limits and volumes"),
        Capability::KnownSpec => Some("your objects define their pods"),
        Capability::NodeAgent
        | Capability::Pod
        | Capability::StartedByRun
        | Capability::GeneratedFiles
        | Capability::OwnNamespace
        | Capability::Linux
        | Capability::LinuxX86 => None,
    }
}

impl Plan {
    /// Returns the kind of the nodes and services that are not in a group with `deploy`.
    #[must_use]
    pub const fn default_node_kind(&self) -> NodeKind {
        match self.network.attach {
            Some(_) => NodeKind::AttachedPod,
            None => NodeKind::Own(self.backend),
        }
    }

    /// Returns the kind of a node or service.
    #[must_use]
    pub fn node_kind(&self, node: &str) -> NodeKind {
        match self.kubernetes.is_deployed(node) {
            true => NodeKind::DeployedPod,
            false => self.default_node_kind(),
        }
    }

    /// Returns whether a node or service has `capability`.
    #[must_use]
    pub fn node_has(&self, node: &str, capability: Capability) -> bool {
        self.node_kind(node).has(capability)
    }

    /// Returns whether the network as a whole has `capability`. The nodes of a group with `deploy` may still lack it.
    #[must_use]
    pub fn network_has(&self, capability: Capability) -> bool {
        self.default_node_kind().has(capability)
    }

    /// Returns whether every node and service has `capability`.
    #[must_use]
    pub fn all_nodes_have(&self, capability: Capability) -> bool {
        self.network_has(capability) && (self.kubernetes.deployed.is_empty() || NodeKind::DeployedPod.has(capability))
    }
}

impl Disruption {
    /// Returns the needs that the targets of this primitive must meet.
    #[must_use]
    pub const fn needs(&self) -> &'static [Need] {
        match self {
            // Every node has either a supervisor with link proxies, or the node agent.
            Self::Process(ProcessAction::Kill | ProcessAction::Pause)
            | Self::Link(_, Impairment::Cut | Impairment::Delay { .. }) => &[],
            Self::Process(ProcessAction::Stop) => &[need::KEEP_DOWN],
            Self::Process(ProcessAction::Restart) => &[need::RESTART],
            Self::Process(ProcessAction::Upgrade) | Self::Halt(_) => &[need::REPLACE],
            Self::Process(ProcessAction::RemovePod(_)) => &[need::REMOVE_POD],
            Self::Link(_, Impairment::OneWayCut | Impairment::Loss { .. } | Impairment::Anomaly { .. }) => {
                &[need::PACKETS]
            }
            Self::Link(_, Impairment::Rate(_)) => &[need::LOOPBACK],
            Self::Port(..) => &[need::LOOPBACK, need::CLIENT_POD],
            Self::Stress { memory: 0, .. } => &[need::STRESS],
            Self::Stress { .. } => &[need::STRESS, need::MEMORY_LIMIT],
            Self::Volume(VolumeCondition::Fill(_)) => &[need::VOLUME_LIMIT],
            Self::Volume(VolumeCondition::ReadOnly) => &[need::REMOUNT, need::MOUNT],
            Self::DiskIo(_) | Self::DiscardWrites { .. } => &[need::FUSE, need::MOUNT],
            Self::Clock(_) => &[need::VDSO, need::SKEW],
            Self::Dns(_) => &[need::DNS],
            Self::KubeNode(_) => &[need::CLUSTER_NODE],
            Self::Misbehave { .. } => &[need::MISBEHAVE],
            Self::Twin { .. } => &[need::TWIN],
        }
    }
}

impl Fault {
    /// Returns the needs that the fault's targets must meet.
    #[must_use]
    pub fn needs(&self) -> Vec<Need> {
        let mut needs: Vec<Need> = self.disruptions.iter().flat_map(Disruption::needs).copied().collect();
        let kills = self.disruptions.contains(&Disruption::Process(ProcessAction::Kill));
        if kills && self.duration != FaultDuration::UntilKubeletRestart {
            needs.push(need::KEEP_DOWN);
        }
        needs
    }
}

impl Action {
    /// Returns the needs of an action that trialnet performs on nodes, and the nodes that must meet them.
    #[must_use]
    pub fn needs(&self) -> (Vec<Need>, Vec<NodeName>) {
        match self {
            Self::Fault(fault) => (fault.needs(), fault.targets.nodes().to_vec()),
            Self::Start { nodes } => (vec![need::START], nodes.clone()),
            Self::Evict { nodes, drain: true } => (vec![need::CLUSTER_NODE], nodes.clone()),
            Self::CorruptFiles(corrupt) => (vec![need::EDIT_DATA], corrupt.nodes.clone()),
            Self::Snapshot(snapshot) => (vec![need::EDIT_DATA], snapshot.nodes.clone()),
            Self::Upgrade(upgrade) => (vec![need::REPLACE], upgrade.nodes().cloned().collect()),
            Self::Run(run) => match &run.place {
                Place::Node { node, .. } => (vec![need::COMMAND], vec![node.clone()]),
                Place::Host { .. } => Default::default(),
            },
            _ => Default::default(),
        }
    }
}
