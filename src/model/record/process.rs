//! The state of a node's processes and stressors, as the operating system reports it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Ms;

/// The beginning of the line that a supervisor writes to a component's log before each start of its process.
pub const START_MARKER: &str = "=== trialnet: ";

/// The state of a node, as the operating system reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    /// The state of each of the node's processes, in the order of its `NodeSpec`.
    pub components: Vec<ComponentState>,
}

/// The state of a component's process, as the operating system reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComponentState {
    /// The component's name.
    pub name: String,
    /// The PID of the most recently started process, if any.
    pub pid: Option<u32>,
    /// How many times the component has been started.
    pub generation: u32,
    /// Whether the process is running, paused or gone.
    pub run: ExecutionState,
    /// The component's pod and container; `None` if the backend has no containers.
    pub container: Option<ContainerIdentity>,
}

/// The identity of a container, as the kubelet reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerIdentity {
    /// The pod's UID.
    pub pod_uid: String,
    /// The container's ID.
    pub container_id: String,
    /// The container's restart count in this pod.
    pub restarts: u32,
}

/// Whether a process is running, paused or gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutionState {
    /// The process exists and is not paused.
    Running,
    /// The process is paused by a signal.
    Paused,
    /// No process exists.
    Gone,
}

impl fmt::Display for ExecutionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Gone => "gone",
        })
    }
}

/// The result of probing a component's stressor (the process that uses up CPU, memory or disk space for a fault).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StressEvidence {
    /// The component's name.
    pub component: String,
    /// The stressor's measured usage; `None` if no stressor is running.
    pub observed: Option<StressUsage>,
}

/// The resource usage of a stressor process, as the operating system reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StressUsage {
    /// Threads that were runnable at both the start and the end of the measurement.
    pub busy: u32,
    /// The total CPU time of the `busy` threads during the measurement.
    pub used: Ms,
    /// The duration of the measurement.
    pub took: Ms,
    /// Memory in use, in bytes.
    pub memory: u64,
    /// How full the file system of the stressor's working directory is, in percent.
    pub full: u8,
}

/// A change of a node's pod or container, as the kubelet reports it. Pods are identified by their UID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum Replacement {
    /// The pod no longer exists.
    PodDeleted {
        /// The UID of the deleted pod.
        old: String,
    },
    /// A new pod replaced the node's previous pod.
    PodReplaced {
        /// The UID of the previous pod.
        old: String,
        /// The UID of the current pod.
        new: String,
    },
    /// A pod was created for a node that had none.
    PodCreated {
        /// The UID of the new pod.
        new: String,
    },
    /// The kubelet restarted a container in the same pod.
    ContainerRestarted {
        /// The container's restart count.
        restarts: u32,
    },
    /// A container exited and has not been restarted yet.
    ContainerExited,
}

impl fmt::Display for Replacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PodDeleted { old } => write!(f, "pod {old} was deleted"),
            Self::PodReplaced { old, new } => write!(f, "pod {new} replaced {old}"),
            Self::PodCreated { new } => write!(f, "pod {new} was created"),
            Self::ContainerRestarted { restarts } => write!(f, "its container restarted (restart {restarts})"),
            Self::ContainerExited => f.write_str("its container exited"),
        }
    }
}

/// The result of probing a cluster node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubeNodeEvidence {
    /// The cluster node's name.
    pub name: String,
    /// The cluster node's observed state.
    pub state: KubeNodeState,
}

/// The state of a cluster node, as the API server or the container engine reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KubeNodeState {
    /// The cluster node accepts new pods.
    Schedulable,
    /// The cluster node accepts no new pods.
    Cordoned,
    /// The cluster node is cordoned, and runs no pod of the network.
    Drained,
    /// The container that runs the kind cluster node has exited.
    Stopped,
    /// The container that runs the kind cluster node is paused.
    Paused,
}

impl fmt::Display for KubeNodeEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            KubeNodeState::Schedulable => "is schedulable again",
            KubeNodeState::Cordoned => "is cordoned",
            KubeNodeState::Drained => "is cordoned and runs no pod of the network",
            KubeNodeState::Stopped => "has exited",
            KubeNodeState::Paused => "is paused",
        };
        write!(f, "{} {state}", self.name)
    }
}

/// The resources that some running processes use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// The CPU usage since the previous measurement, in thousandths of a core; `None` at the first measurement.
    pub millicores: Option<u64>,
    /// The resident memory, in bytes.
    pub memory: u64,
}

impl std::ops::Add for ProcessUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            millicores: self.millicores.zip(other.millicores).map(|(own, other)| own + other),
            memory: self.memory + other.memory,
        }
    }
}
