//! The primitives from which all faults are built.

use serde::{Deserialize, Serialize};

use crate::fault::clock::ClockSkew;
use crate::fault::disk::DiskFault;
use crate::fault::dns::DnsFault;
use crate::fault::port::PortShape;
use crate::plan::upgrade::Proposal;
use crate::{Ms, NodeName};

/// A basic action that a fault consists of, such as killing a process or cutting links. A new variant needs support in
/// the engine and the backends, an [`Impact`](crate::Impact), and its [needs](Self::needs).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disruption {
    /// Terminates or pauses the targets' processes.
    Process(ProcessAction),
    /// Impairs the traffic on these links.
    Link(LinkSet, Impairment),
    /// Cuts or delays the connections of clients to the port with this name on each target.
    Port(String, PortShape),
    /// Runs a stressor in each container of the targets.
    Stress {
        /// The number of busy threads, from 0 to 64.
        cpu: u32,
        /// The memory to hold, in bytes.
        memory: u64,
    },
    /// Fills each target's home volume, or makes it read-only.
    Volume(VolumeCondition),
    /// Delays or fails operations on each target's home volume.
    DiskIo(DiskFault),
    /// Discards the writes to each target's home volume that were not synced. The targets must be down.
    DiscardWrites {
        /// Whether a random first part of each file's unsynced data survives.
        torn: bool,
    },
    /// Skews the wall clock of the targets' processes.
    Clock(ClockSkew),
    /// Replaces the responses to the targets' DNS queries.
    Dns(DnsFault),
    /// Acts on the cluster nodes that host the targets.
    KubeNode(KubeNodeAction),
    /// Makes devnodes misbehave.
    Misbehave {
        /// The behavior in the devnode's syntax, for example `wrong-hash@12`.
        behavior: String,
        /// Whether the quorum analysis counts the targets' voting power as faulty.
        byzantine: bool,
    },
    /// Runs a second instance of each target, with the same consensus key and its own peer identity.
    Twin {
        /// The files and directories, relative to the home, that the twin gets from its validator.
        copy: Vec<String>,
        /// The text of the error with which the twin must exit instead of taking part; `None` if it must run.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        refusal: Option<String>,
    },
    /// Passes a governance proposal for an upgrade that no node's binary supports. The nodes halt at the upgrade
    /// height, but still respond to RPC.
    Halt(Proposal),
}

/// An action on the processes of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessAction {
    /// The process is killed with SIGKILL, and stays down while the fault is active.
    Kill,
    /// The process gets SIGTERM, then SIGKILL after a grace period, and stays down while the fault is active.
    Stop,
    /// The process is paused with SIGSTOP.
    Pause,
    /// The process is stopped gracefully and started again at once. The fault ends when the node responds again.
    Restart,
    /// The node's pod is removed, and Kubernetes recreates it.
    RemovePod(Removal),
    /// The process is stopped gracefully and started with another version. The fault ends when the upgraded nodes have
    /// passed their health check.
    Upgrade,
}

/// How a pod is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
    /// The pod is deleted: its processes get SIGTERM, then SIGKILL after the grace period.
    Delete {
        /// The grace period; `None` to use the pod's `terminationGracePeriodSeconds`.
        grace: Option<Ms>,
    },
    /// The pod is deleted without waiting for its processes, so the old and the new pod may briefly run at once.
    Force,
    /// The pod is evicted, which its PodDisruptionBudget may block.
    Evict,
}

/// A set of links. Each has a direction, which only [`Impairment::OneWayCut`] uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkSet {
    /// All links between different sets, directed from the earlier set to the later. Unlisted nodes keep their links.
    Between(Vec<Vec<NodeName>>),
    /// The listed links, each as (from, to).
    Pairs(Vec<(NodeName, NodeName)>),
    /// All links from the fault's targets to other nodes. The targets may be known only at run time.
    OfTargets,
}

impl LinkSet {
    /// Returns whether the set has the link from `from` to `to`. `targets` are the nodes that the fault acts on.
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

/// What happens to the traffic on a link. Every variant except [`Self::OneWayCut`] applies to both directions.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impairment {
    /// No traffic passes in either direction.
    Cut,
    /// All packets in one direction are dropped; the [`LinkSet`] defines which direction.
    OneWayCut,
    /// All traffic on the link is delayed.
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
    /// Packets are duplicated, corrupted or reordered at random.
    Anomaly {
        /// What happens to an affected packet.
        anomaly: PacketAnomaly,
        /// The independent probability for each packet, in percent, from 1 to 50.
        percent: f64,
    },
}

crate::keywords! {
    /// A way in which a network mishandles a packet without dropping it.
    pub enum PacketAnomaly {
        /// The packet arrives twice.
        Duplicate = "duplicated",
        /// One bit after the IP header is flipped, so that the receiver's checksum test fails.
        Corrupt = "corrupted",
        /// The packet is delayed, so that later ones overtake it.
        Reorder = "reordered",
    }
}

impl Impairment {
    /// Returns whether the impairment acts on individual packets, as opposed to cutting or delaying connections.
    #[must_use]
    pub const fn drops_packets(self) -> bool {
        match self {
            Self::OneWayCut | Self::Loss { .. } | Self::Rate(_) | Self::Anomaly { .. } => true,
            Self::Cut | Self::Delay { .. } => false,
        }
    }

    /// Returns whether the two nodes can no longer communicate over the link.
    #[must_use]
    pub const fn is_cut(self) -> bool {
        match self {
            Self::Cut | Self::OneWayCut => true,
            Self::Delay { .. } | Self::Loss { .. } | Self::Rate(_) | Self::Anomaly { .. } => false,
        }
    }
}

/// The condition of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeCondition {
    /// A stressor process fills the volume. The node may exit if no space is left.
    Fill(Fill),
    /// The volume is remounted read-only, and the node is restarted and may then exit.
    ReadOnly,
}

/// How full a `disk_fill` fault makes a volume. The volume must be a file system of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    /// The minimum usage in percent, from 1 to 100.
    pub percent: u8,
    /// The volume's expected size in bytes. As a safeguard, a file system that is larger than this is never filled.
    pub size: u64,
}

impl Fill {
    /// Returns whether the volume is filled completely. Only then is the node allowed to exit during the fault.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.percent >= 100
    }
}

/// An action on a cluster node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KubeNodeAction {
    /// The cluster node is marked unschedulable; its running pods are not evicted.
    Cordon,
    /// The cluster node is cordoned, and the targets' pods are evicted.
    Drain,
    /// The cluster node is powered off or paused.
    Fail(Outage),
}

crate::keywords! {
    /// The failure mode of a cluster node.
    pub enum Outage {
        /// Powers the cluster node off, which terminates its processes.
        Stop = "stop",
        /// Freezes the cluster node and its processes.
        Pause = "pause",
    }
}
