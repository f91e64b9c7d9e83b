//! The state of a node's processes and stressors, as the operating system reports it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Ms;

/// The state of a node, as the operating system reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    /// By component, in the spec's order.
    pub components: Vec<ComponentState>,
}

/// The state of a component's process, as the operating system reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComponentState {
    /// Its name.
    pub name: String,
    /// The PID of the latest generation, if any.
    pub pid: Option<u32>,
    /// The number of generations (starts) so far.
    pub generation: u32,
    /// The run state.
    pub run: RunState,
    /// Its pod and container; `None` if the backend has no containers.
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

/// The run state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    /// Running or sleeping.
    Running,
    /// Paused by a signal.
    Paused,
    /// No process exists.
    Gone,
}

impl fmt::Display for RunState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Gone => "gone",
        })
    }
}

/// The result of probing the stressor of one component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StressEvidence {
    /// The component's name.
    pub component: String,
    /// `None` if no stressor is running.
    pub observed: Option<StressUsage>,
}

/// The resource usage of a stressor process, as the operating system reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StressUsage {
    /// Threads that were runnable at both the start and the end of the measurement.
    pub busy: u32,
    /// Total CPU time of those threads.
    pub used: Ms,
    /// The duration of the measurement.
    pub took: Ms,
    /// Memory in use, in bytes.
    pub memory: u64,
    /// Usage of the file system of its working directory, in percent.
    pub full: u8,
}

/// A change of a node's pod or container, as the kubelet reports it. Pods are identified by their UID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum Replacement {
    /// The pod no longer exists.
    PodDeleted {
        /// The pod that was deleted.
        old: String,
    },
    /// Another pod took its place.
    PodReplaced {
        /// The previous pod.
        old: String,
        /// The current pod.
        new: String,
    },
    /// The node had no pod before.
    PodCreated {
        /// The current pod.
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
    /// Its state.
    pub state: KubeNodeState,
}

/// The state of a cluster node, as the API server or the container engine reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KubeNodeState {
    /// It accepts new pods.
    Schedulable,
    /// It accepts no new pods.
    Cordoned,
    /// It is cordoned, and runs no pod of the network.
    Drained,
    /// Its container has exited.
    Stopped,
    /// Its container is paused.
    Paused,
}

impl fmt::Display for KubeNodeEvidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            KubeNodeState::Schedulable => "schedulable again",
            KubeNodeState::Cordoned => "cordoned",
            KubeNodeState::Drained => "cordoned and runs no pod of the network",
            KubeNodeState::Stopped => "exited",
            KubeNodeState::Paused => "paused",
        };
        write!(f, "{} is {state}", self.name)
    }
}
