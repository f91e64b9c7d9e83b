//! The aspects of a node that a fault can affect, and how two effects on the same aspect combine.
//!
//! The variants of an enum exclude each other: a process cannot be both paused and killed. They are ordered, and of two
//! effects the later variant prevails. The fields of a struct are independent, and combine one by one.

use crate::Ms;
use crate::fault::disk::{DiskError, DiskFault};
use crate::fault::{Fill, Impairment, LinkSet, misbehave};

/// Whether the targets take part in consensus. It follows from the other aspects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Voting {
    Continues,
    MayStop,
    Stops,
}

/// What trialnet does to the targets' processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProcessEffect {
    /// They are paused by a signal.
    Paused,
    /// They are terminated, and their replacements run under the fault, such as on a read-only volume.
    RestartedUnderFault,
    /// They are stopped gracefully and started again.
    Restarted,
    /// They are stopped gracefully and started with another version.
    Upgraded,
    /// They are stopped gracefully, and stay down.
    Stopped,
    /// They are killed, and stay down.
    Killed,
}

impl ProcessEffect {
    pub(super) fn terminates(self) -> bool {
        self != Self::Paused
    }

    pub(super) const fn is_one_shot(self) -> bool {
        match self {
            Self::Restarted | Self::Stopped | Self::Killed => true,
            Self::Paused | Self::RestartedUnderFault | Self::Upgraded => false,
        }
    }
}

/// What happens to the targets' pods, or to the cluster nodes that host them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodEffect {
    /// The cluster node takes no new pod. The running one stays.
    Cordoned,
    /// The pod is deleted or evicted, and replaced after its processes have ended.
    Removed,
    /// The pod is replaced while its processes may still run.
    ForceRemoved,
    /// The cluster node is cordoned, and the pod is evicted.
    Drained,
    /// The cluster node is frozen.
    KubeNodePaused,
    /// The cluster node is powered off.
    KubeNodeStopped,
}

impl PodEffect {
    pub(super) fn terminates(self) -> bool {
        self != Self::Cordoned
    }

    pub(super) const fn is_one_shot(self) -> bool {
        match self {
            Self::Removed | Self::Drained | Self::KubeNodePaused | Self::KubeNodeStopped => true,
            // After a forced deletion, the old process may still hold a lock that its replacement needs.
            Self::Cordoned | Self::ForceRemoved => false,
        }
    }

    pub(super) const fn removes_pod(self) -> bool {
        match self {
            Self::Removed | Self::ForceRemoved | Self::Drained => true,
            Self::Cordoned | Self::KubeNodePaused | Self::KubeNodeStopped => false,
        }
    }

    pub(super) const fn acts_on_kube_node(self) -> bool {
        match self {
            Self::Cordoned | Self::Drained | Self::KubeNodePaused | Self::KubeNodeStopped => true,
            Self::Removed | Self::ForceRemoved => false,
        }
    }
}

/// How running targets depart from ordinary consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Behavior {
    /// They are devnodes that misbehave on command.
    Misbehaves(Misbehavior),
    /// A node that the fault starts signs with the key of each target.
    DoubleSigns,
    /// They halt at the height of a governance upgrade, and still respond to RPC.
    HaltsForUpgrade,
}

impl Behavior {
    pub(super) fn combine(self, other: Self) -> Self {
        if let (Self::Misbehaves(one), Self::Misbehaves(other)) = (self, other) {
            return Self::Misbehaves(one.combine(other));
        }
        self.max(other)
    }
}

/// The consequences of a devnode's misbehavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Misbehavior {
    pub(super) is_byzantine: bool,
    pub(super) crashes: bool,
    pub(super) waits_for_height: bool,
}

impl Misbehavior {
    /// `spec` is in the devnode's syntax, for example `wrong-hash@12`.
    pub(super) fn new(spec: &str, is_byzantine: bool) -> Self {
        Self {
            is_byzantine,
            crashes: misbehave::name_in(spec) == "crash",
            waits_for_height: spec.contains('@'),
        }
    }

    const fn combine(self, other: Self) -> Self {
        Self {
            is_byzantine: self.is_byzantine || other.is_byzantine,
            crashes: self.crashes || other.crashes,
            waits_for_height: self.waits_for_height || other.waits_for_height,
        }
    }
}

/// What happens to the traffic between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkEffect {
    pub(super) cut: Option<Cut>,
    pub(super) drops_packets: bool,
    /// The longest added latency, including jitter.
    pub(super) max_delay: Ms,
}

/// Which links are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cut {
    /// All links of the targets.
    Isolation,
    /// The links between sides.
    Partition,
}

impl LinkEffect {
    pub(super) fn new(links: &LinkSet, impairment: Impairment) -> Self {
        let mut effect = Self {
            cut: None,
            drops_packets: impairment.drops_packets(),
            max_delay: Ms(0),
        };
        if impairment.is_cut() {
            effect.cut = Some(match links {
                LinkSet::OfTargets => Cut::Isolation,
                LinkSet::Between(_) | LinkSet::Pairs(_) => Cut::Partition,
            });
        }
        if let Impairment::Delay { latency, jitter } = impairment {
            effect.max_delay = latency + jitter;
        }
        effect
    }

    pub(super) fn combine(self, other: Self) -> Self {
        Self {
            cut: self.cut.max(other.cut),
            drops_packets: self.drops_packets || other.drops_packets,
            max_delay: self.max_delay.max(other.max_delay),
        }
    }
}

/// What happens to the targets' home volumes. The default is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DiskEffect {
    pub(super) writes: Writes,
    pub(super) consumes_space: bool,
    /// The time that each operation waits, which may be zero; `None` if operations are not intercepted.
    pub(super) io_latency: Option<Ms>,
}

/// What becomes of the targets' writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    #[default]
    Kept,
    LostUnlessSynced,
    /// Some or all of them fail.
    Blocked,
}

impl DiskEffect {
    pub(super) const fn of_fill(fill: Fill) -> Self {
        Self {
            writes: if fill.is_full() { Writes::Blocked } else { Writes::Kept },
            consumes_space: true,
            io_latency: None,
        }
    }

    pub(super) fn of_io_fault(fault: &DiskFault) -> Self {
        let error = fault.error.map(|(error, _percent)| error);
        Self {
            writes: if error.is_some() { Writes::Blocked } else { Writes::Kept },
            consumes_space: error == Some(DiskError::NoSpace),
            io_latency: Some(fault.latency),
        }
    }

    pub(super) fn combine(self, other: Self) -> Self {
        Self {
            writes: self.writes.max(other.writes),
            consumes_space: self.consumes_space || other.consumes_space,
            io_latency: self.io_latency.max(other.io_latency),
        }
    }
}

/// The state of the other resources that the targets use. The default is normal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Environment {
    pub(super) has_busy_cpu: bool,
    pub(super) has_skewed_clock: bool,
    pub(super) has_faulty_dns: bool,
    pub(super) has_faulty_port: bool,
}

impl Environment {
    pub(super) const fn combine(self, other: Self) -> Self {
        Self {
            has_busy_cpu: self.has_busy_cpu || other.has_busy_cpu,
            has_skewed_clock: self.has_skewed_clock || other.has_skewed_clock,
            has_faulty_dns: self.has_faulty_dns || other.has_faulty_dns,
            has_faulty_port: self.has_faulty_port || other.has_faulty_port,
        }
    }
}
