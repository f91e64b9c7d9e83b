//! The state of a node's processes and stressors, as the operating system reports it.

use serde::{Deserialize, Serialize};

use crate::Ms;

/// What the operating system says of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeState {
    /// By component, in the spec's order.
    pub components: Vec<ComponentState>,
}

/// What the operating system says of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ComponentState {
    /// Its name.
    pub name: String,
    /// The process id of the last generation, if there was one.
    pub pid: Option<u32>,
    /// How many generations there were.
    pub generation: u32,
    /// What the process does.
    pub run: RunState,
    /// Which pod and container it is in; `None` where there are none.
    pub place: Option<Incarnation>,
}

/// A container, as the platform knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incarnation {
    /// Of its pod.
    pub pod_uid: String,
    /// Its own.
    pub container_id: String,
    /// How often the platform has started it again in this pod.
    pub restarts: u32,
}

/// What a process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    /// It runs or sleeps.
    Running,
    /// It is halted by a signal.
    Paused,
    /// There is none.
    Gone,
}

/// What can be seen of what is used beside a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StressEvidence {
    /// The component whose program it is.
    pub component: String,
    /// `None`: there is no such process.
    pub seen: Option<Stressed>,
}

/// What the operating system says of a process that stresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stressed {
    /// How many of its threads wanted a processor, at the beginning and at the end of the look.
    pub busy: u32,
    /// How long they had one, all together.
    pub used: Ms,
    /// How long the look took.
    pub took: Ms,
    /// How many bytes it holds.
    pub memory: u64,
    /// How full the file system is that it works in, in percent.
    pub full: u8,
}
