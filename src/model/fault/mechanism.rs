//! How each primitive is injected and verified, for `trialnet faults` and `trialnet explain`.

use super::{Disruption, Impairment, KubeNodeAction, PacketAnomaly, ProcessAction, VolumeCondition};

/// A way to inject faults. Each backend describes its own implementation of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// A mechanism that is the same on every backend, with its description.
    Portable(&'static str),
    /// Sends signals to a node's processes.
    Signals,
    /// Cuts or delays a link in both directions.
    LinkRules,
    /// Limits the throughput of a link.
    RateLimit,
    /// Drops or duplicates single packets.
    PacketRules,
    /// Delays or rewrites single packets.
    PacketQueue,
    /// Consumes a node's CPU or memory.
    Stressor,
    /// Consumes the free space of a node's volume.
    VolumeFill,
    /// Makes a node's volume read-only.
    Remount,
    /// Intercepts the operations on a node's volume.
    Fuse,
    /// Modifies the files of a stopped node.
    FileEdit,
    /// Deletes the data of a stopped node.
    Wipe,
    /// Copies the data of a stopped node.
    Snapshot,
    /// Deletes or evicts a pod.
    PodRemoval,
    /// Requests an eviction that the disruption budget blocks.
    BlockedEviction,
    /// Drains a cluster node.
    Drain,
    /// Cordons a cluster node.
    Cordon,
    /// Stops or pauses a cluster node.
    ClusterNodeOutage,
    /// Pauses the API server.
    ApiOutage,
}

impl Disruption {
    /// Returns the mechanism that injects the primitive, and a description of how a probe verifies its effect.
    #[must_use]
    pub fn mechanism_and_verification(&self) -> (Mechanism, &'static str) {
        match self {
            Self::Process(ProcessAction::Kill) => (
                Mechanism::Signals,
                "the process is gone and RPC connections are refused",
            ),
            Self::Process(ProcessAction::RemovePod(_)) => (Mechanism::PodRemoval, "the pod UID changes"),
            Self::Process(ProcessAction::Pause) => {
                (Mechanism::Signals, "the process is stopped and RPC does not respond")
            }
            Self::Process(ProcessAction::Stop | ProcessAction::Restart | ProcessAction::Upgrade) => {
                (Mechanism::Signals, "the process is gone, or a new one has replaced it")
            }
            Self::Link(_, Impairment::Cut) => (
                Mechanism::LinkRules,
                "new and open connections on cut links carry no data, while other links still do",
            ),
            Self::Link(_, Impairment::OneWayCut) => (
                Mechanism::PacketRules,
                "connections on cut links carry no data, and UDP datagrams are counted in each direction",
            ),
            Self::Link(_, Impairment::Delay { .. }) => (
                Mechanism::LinkRules,
                "the time to first byte on new connections is compared with that on connections that bypass the link",
            ),
            Self::Link(_, Impairment::Loss { .. }) => (
                Mechanism::PacketRules,
                "UDP datagrams are counted in each direction, with enough samples to tell the loss rate from no loss",
            ),
            Self::Link(_, Impairment::Rate(_)) => (
                Mechanism::RateLimit,
                "the throughput between nodes is measured while data is sent at several times the rate limit",
            ),
            Self::Port(..) => (
                Mechanism::Portable(
                    "a proxy in front of the port, for clients on the host; packet rules of the node agent, for \
                     clients in a cluster",
                ),
                "the first round trip of a new connection is timed on each path that clients take",
            ),
            Self::Stress { .. } => (
                Mechanism::Stressor,
                "a probe reads the thread states, CPU time and memory use of the process that causes the stress",
            ),
            Self::Volume(VolumeCondition::Fill(_)) => {
                (Mechanism::VolumeFill, "a separate process reads the file system usage")
            }
            Self::Volume(VolumeCondition::ReadOnly) => (
                Mechanism::Remount,
                "a separate process in the container checks the mount flags, and that creating a file fails",
            ),
            Self::KubeNode(KubeNodeAction::Drain) => (
                Mechanism::Drain,
                "the pod is replaced or gone; the cluster node is unschedulable and runs none of the network's pods",
            ),
            Self::KubeNode(KubeNodeAction::Cordon) => (
                Mechanism::Cordon,
                "the cluster node is unschedulable, and schedulable again after the revert",
            ),
            Self::KubeNode(KubeNodeAction::Fail(_)) => (
                Mechanism::ClusterNodeOutage,
                "docker reports the container as stopped or paused, and RPC does not respond",
            ),
            Self::Misbehave { .. } => (
                Mechanism::Portable("an RPC request tells the devnode to misbehave"),
                "a crash or a hang is verified directly; other misbehavior is visible only as a finding",
            ),
            Self::Twin { .. } => (
                Mechanism::Portable(
                    "a second node starts with a copy of the validator's key files and data; its supervisor kills it \
                     if trialnet stops renewing the fault",
                ),
                "the twin responds to RPC and catches up, and its key files have the same digests as the validator's",
            ),
            Self::Link(_, Impairment::Anomaly { anomaly, .. }) => (
                if *anomaly == PacketAnomaly::Duplicate {
                    Mechanism::PacketRules
                } else {
                    Mechanism::PacketQueue
                },
                "the receiver of numbered UDP datagrams counts duplicates, late arrivals and checksum errors",
            ),
            Self::Dns(_) => (Mechanism::PacketQueue, "a query from the pod gets the fault's answer"),
            Self::DiskIo(_) => (
                Mechanism::Fuse,
                "a separate process times reads, writes and syncs, and counts their errors",
            ),
            Self::DiscardWrites { .. } => (
                Mechanism::Fuse,
                "the process is gone, and of two test files only the synced one has its content",
            ),
            Self::Clock(_) => (
                Mechanism::Portable("the supervisor patches the vDSO of the node's processes; needs Linux on x86-64"),
                "the `Date` header of the node's RPC responses has the skew",
            ),
            Self::Halt(_) => (
                Mechanism::Portable("a governance proposal"),
                "the nodes halt at the height that the proposal sets",
            ),
        }
    }
}
