//! The capabilities of nodes, and the needs of the features that act on them.
//!
//! A node's [`NodeKind`] determines its capabilities. Each primitive, step and setting declares its [`Need`]s, and
//! [`NodeKind::check`] compares the two. Sessions, several networks and several clusters change no capability.

pub mod need;

use crate::plan::command::Place;
use crate::{
    Action, BackendKind, Disruption, Fault, FaultDuration, Impairment, NodeName, Plan, ProcessAction, VolumeCondition,
};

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
    /// A process of the local backend.
    LocalProcess,
    /// A pod that trialnet defines.
    OwnPod,
    /// A pod that the user's objects define, in a group with `deploy`.
    DeployedPod,
    /// Like a deployed pod, but its objects exist before the run.
    AttachedPod,
}

impl NodeKind {
    /// Returns the kind of the nodes that a backend creates by default. The simulated backend simulates pods.
    #[must_use]
    pub const fn of_backend(backend: BackendKind) -> Self {
        match backend {
            BackendKind::Local => Self::LocalProcess,
            BackendKind::Kubernetes | BackendKind::Memory => Self::OwnPod,
        }
    }

    /// Returns why such a node lacks `capability`; `None` if it has it.
    #[must_use]
    pub const fn explain_lack(self, capability: Capability) -> Option<&'static str> {
        match (self, capability) {
            (Self::LocalProcess, Capability::NodeAgent) => Some("local nodes share the host's network and file system"),
            (Self::LocalProcess, Capability::OwnClusterNode | Capability::Pod) => {
                Some("local nodes are processes, not pods")
            }
            (Self::LocalProcess, Capability::KnownLimits) => Some("local nodes share the host's memory and disk"),
            (Self::LocalProcess, Capability::Linux | Capability::LinuxX86) if !cfg!(target_os = "linux") => {
                Some("this host does not run Linux")
            }
            (Self::LocalProcess, Capability::LinuxX86) if !cfg!(target_arch = "x86_64") => {
                Some("this host's CPU is not x86-64")
            }
            (Self::DeployedPod, Capability::Supervisor) => {
                Some("the kubelet starts and restarts the processes of your pods")
            }
            (Self::DeployedPod, Capability::LinkProxies) => Some("your pods dial their peers directly"),
            (Self::DeployedPod, Capability::OwnClusterNode) => Some("your objects decide where their pods run"),
            (Self::DeployedPod, Capability::KnownLimits) => Some("your objects set their pods' limits and volumes"),
            (Self::AttachedPod, Capability::GeneratedFiles) => {
                Some("attached pods got their genesis, keys and configuration before the run")
            }
            (Self::AttachedPod, Capability::OwnNamespace) => Some("the namespace of attached pods outlives the run"),
            (Self::AttachedPod, _) => Self::DeployedPod.explain_lack(capability),
            (Self::LocalProcess | Self::OwnPod | Self::DeployedPod, _) => None,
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

impl Plan {
    /// Returns the kind of the nodes and services that are not in a group with `deploy`.
    #[must_use]
    pub const fn default_node_kind(&self) -> NodeKind {
        match self.network.attach {
            Some(_) => NodeKind::AttachedPod,
            None => NodeKind::of_backend(self.backend),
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
