//! The state of a node's processes and stressors, as the operating system reports it.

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
