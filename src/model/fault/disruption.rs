//! The primitives from which all faults are built.

use serde::{Deserialize, Serialize};

use crate::upgrade::Proposal;
use crate::{Ms, NodeName};

/// A primitive that the engine can apply to a fault's targets. The set is closed: a new variant needs support in the
/// engine and the backends, and an [`Impact`](crate::Impact).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disruption {
    /// Terminates or pauses the targets' processes.
    Process(ProcessAction),
    /// Impairs the traffic on these links.
    Link(LinkSet, Impairment),
    /// Runs a stressor in each container of the targets.
    Stress {
        /// The number of busy threads, from 0 to 64.
        cpu: u32,
        /// The memory to hold, in bytes.
        memory: u64,
    },
    /// Changes the condition of the targets' first volume.
    Volume(VolumeCondition),
    /// Acts on the cluster nodes that host the targets.
    KubeNode(KubeNodeAction),
    /// Makes devnodes misbehave.
    Misbehave {
        /// The behavior in the devnode's syntax, for example `wrong-hash@12`.
        behavior: String,
        /// Whether the quorum analysis counts the targets' voting power as faulty.
        byzantine: bool,
    },
    /// Passes an upgrade plan that no node's binary supports: all nodes halt at its height but keep responding.
    Halt(Proposal),
}

impl Disruption {
    /// Returns the key under which a backend that cannot apply this primitive lists it in
    /// [`Capabilities::unsupported`](crate::spec::Capabilities::unsupported); `None` if every backend can.
    #[must_use]
    pub const fn capability(&self) -> Option<&'static str> {
        match self {
            Self::Process(ProcessAction::RemovePod(_)) => Some("pods"),
            Self::Link(_, Impairment::OneWayCut) => Some("one-way"),
            Self::Link(_, Impairment::Loss { .. }) => Some("loss"),
            Self::Link(_, Impairment::Rate(_)) => Some("bandwidth"),
            Self::Stress { .. } => Some("stress"),
            Self::Volume(VolumeCondition::Fill(_)) => Some("fill"),
            Self::Volume(VolumeCondition::ReadOnly) => Some("read-only"),
            Self::KubeNode(_) => Some("kube-nodes"),
            Self::Process(
                ProcessAction::Kill
                | ProcessAction::Stop
                | ProcessAction::Pause
                | ProcessAction::Restart
                | ProcessAction::Upgrade,
            )
            | Self::Link(_, Impairment::Cut | Impairment::Delay { .. })
            | Self::Misbehave { .. }
            | Self::Halt(_) => None,
        }
    }
}

/// An action on the processes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessAction {
    /// SIGKILL; the process is not restarted.
    Kill,
    /// SIGTERM, then SIGKILL after a grace period; the process is not restarted.
    Stop,
    /// SIGSTOP.
    Pause,
    /// A graceful stop and an immediate start; ends when the node responds again.
    Restart,
    /// The node's pod is removed, and Kubernetes recreates it.
    RemovePod(Removal),
    /// A graceful stop and a start as another version. Ends when the upgraded batch has passed its health check.
    Upgrade,
}

/// How a pod is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
    /// Deleted: SIGTERM, then SIGKILL after the grace period.
    Delete {
        /// The grace period; `None` for that of the pod spec.
        grace: Option<Ms>,
    },
    /// Deleted without waiting for its processes, so the old and the new pod may briefly run at once.
    Force,
    /// Evicted, which the disruption budget may block.
    Evict,
}

/// A set of links. Each has a direction, which only [`Impairment::OneWayCut`] uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkSet {
    /// The links from each of these sets of nodes to the later ones. Nodes that are in no set keep all their links.
    Between(Vec<Vec<NodeName>>),
    /// The links from the first to the second node of each pair.
    Pairs(Vec<(NodeName, NodeName)>),
    /// The links from each of the fault's targets, which may be known only at run time, to any other node.
    OfTargets,
}

impl LinkSet {
    /// Returns whether the set has the link in this direction. `targets` are the fault's resolved targets.
    #[must_use]
    pub fn contains_directed(&self, targets: &[NodeName], from: &str, to: &str) -> bool {
        let has = |nodes: &[NodeName], node: &str| nodes.iter().any(|name| name == node);
        match self {
            Self::Between(sets) => (sets.iter().skip_while(|set| !has(set, from)).skip(1)).any(|set| has(set, to)),
            Self::Pairs(pairs) => pairs.iter().any(|(a, b)| a == from && b == to),
            Self::OfTargets => has(targets, from),
        }
    }

    /// Returns whether the set has the link between two nodes, in either direction.
    #[must_use]
    pub fn contains(&self, targets: &[NodeName], one: &str, other: &str) -> bool {
        self.contains_directed(targets, one, other) || self.contains_directed(targets, other, one)
    }
}

/// What happens to the traffic on a link. All but [`Self::OneWayCut`] apply to both directions.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impairment {
    /// Nothing passes.
    Cut,
    /// All packets in the link's direction are dropped; see [`LinkSet::contains_directed`].
    OneWayCut,
    /// Each packet or chunk is delayed.
    Delay {
        /// The added latency.
        latency: Ms,
        /// Uniform jitter, ± around the latency; at most the latency.
        jitter: Ms,
    },
    /// Packets are dropped at random.
    Loss {
        /// The independent loss probability of each packet, in percent, from 1 to 90.
        percent: f64,
    },
    /// The rate is limited to this many bits per second, including IP headers; excess packets are dropped.
    Rate(u64),
}

impl Impairment {
    /// Returns whether the impairment drops individual packets, as opposed to cutting or delaying connections.
    #[must_use]
    pub const fn drops_packets(self) -> bool {
        match self {
            Self::OneWayCut | Self::Loss { .. } | Self::Rate(_) => true,
            Self::Cut | Self::Delay { .. } => false,
        }
    }

    /// Returns whether the two nodes can no longer communicate over the link.
    #[must_use]
    pub const fn is_cut(self) -> bool {
        match self {
            Self::Cut | Self::OneWayCut => true,
            Self::Delay { .. } | Self::Loss { .. } | Self::Rate(_) => false,
        }
    }
}

/// The condition of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeCondition {
    /// Filled by a stressor. The node may exit if no space is left.
    Fill(Fill),
    /// The volume is remounted read-only, and the node is restarted and may then exit.
    ReadOnly,
}

/// The fill level of a volume that is a separate file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    /// The minimum usage in percent, from 1 to 100.
    pub percent: u8,
    /// The volume's size in bytes. A larger file system is not the intended volume and is not filled.
    pub size: u64,
}

impl Fill {
    /// Returns whether no space is left, so that a node may exit. Otherwise the node must keep running.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.percent >= 100
    }
}

/// An action on a cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KubeNodeAction {
    /// The cluster node is marked unschedulable; running pods stay.
    Cordon,
    /// The cluster node is cordoned, and the targets' pods are evicted.
    Drain,
    /// The cluster node is powered off or paused.
    Fail(Outage),
}

/// The failure mode of a cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outage {
    /// The cluster node is powered off: all its processes are terminated.
    Stop,
    /// The cluster node is paused: all its processes are frozen.
    Pause,
}
