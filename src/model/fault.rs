//! Faults as desired state: a fault is a list of primitives ([`Disruption`]) on some targets, for some time.
//!
//! The engine applies the primitives. Everything else reads their [`Impact`].

#![warn(clippy::wildcard_enum_match_arm)]

mod disruption;
mod impact;

use serde::{Deserialize, Serialize};

pub use self::disruption::*;
pub use self::impact::Impact;
use crate::upgrade::Proposal;
use crate::{Ms, NodeName, upgrade};

/// A fault as planned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// Unique; the step's id.
    pub id: String,
    /// The kind and its parameters.
    pub kind: FaultKind,
    /// The targets; for a partition, all nodes that lose a link.
    pub targets: Targets,
    /// When it ends.
    pub duration: FaultDuration,
    /// For a kill, the only component to kill in each target; `None` for all.
    #[serde(default)]
    pub component: Option<String>,
    /// Whether the targets' data is deleted (a declared data loss).
    #[serde(default)]
    pub wipe: bool,
    /// The behavior when a target's pod or container is replaced.
    #[serde(default, skip_serializing_if = "OnRestart::is_reapply")]
    pub on_restart: OnRestart,
}

impl Fault {
    /// Returns the scenario keyword, for display. No behavior depends on it.
    #[must_use]
    pub fn keyword(&self) -> &str {
        self.kind.keyword()
    }

    /// Returns the primitives that the fault consists of.
    #[must_use]
    pub fn disruptions(&self) -> Vec<Disruption> {
        let link = |pairs: &[_], impairment| Disruption::Link(LinkSet::Pairs(pairs.to_vec()), impairment);
        vec![match self.kind.clone() {
            FaultKind::Kill => Disruption::Process(ProcessAction::Kill),
            FaultKind::Remove(removal) => Disruption::Process(ProcessAction::RemovePod(removal)),
            FaultKind::Drain => Disruption::KubeNode(KubeNodeAction::Drain),
            FaultKind::Cordon => Disruption::KubeNode(KubeNodeAction::Cordon),
            FaultKind::NodeFailure(outage) => Disruption::KubeNode(KubeNodeAction::Fail(outage)),
            FaultKind::Pause => Disruption::Process(ProcessAction::Pause),
            FaultKind::Stop => Disruption::Process(ProcessAction::Stop),
            FaultKind::Restart => Disruption::Process(ProcessAction::Restart),
            FaultKind::Upgrade => Disruption::Process(ProcessAction::Upgrade),
            FaultKind::Halt(proposal) => Disruption::Halt(proposal),
            FaultKind::Partition { sides, one_way: true } => {
                Disruption::Link(LinkSet::Between(sides), Impairment::OneWayCut)
            }
            FaultKind::Partition { sides, .. } => Disruption::Link(LinkSet::Between(sides), Impairment::Cut),
            FaultKind::Isolate => Disruption::Link(LinkSet::OfTargets, Impairment::Cut),
            FaultKind::Delay {
                links,
                latency,
                jitter,
                each,
            } if each.is_empty() => link(&links, Impairment::Delay { latency, jitter }),
            FaultKind::Delay {
                links, jitter, each, ..
            } => {
                let delay = |(pair, latency)| link(&[pair], Impairment::Delay { latency, jitter });
                return links.into_iter().zip(each).map(delay).collect();
            }
            FaultKind::PacketLoss { links, percent } => link(&links, Impairment::Loss { percent }),
            FaultKind::Bandwidth { links, rate } => link(&links, Impairment::Rate(rate)),
            FaultKind::Stress(Stress { cpu, memory, .. }) => Disruption::Stress { cpu, memory },
            FaultKind::DiskFill(fill) => Disruption::Volume(VolumeCondition::Fill(fill)),
            FaultKind::DiskReadOnly => Disruption::Volume(VolumeCondition::ReadOnly),
            FaultKind::Misbehave { behavior, byzantine } => Disruption::Misbehave { behavior, byzantine },
        }]
    }

    /// Returns the combined impact of the fault's primitives.
    #[must_use]
    pub fn impact(&self) -> Impact {
        Impact::of(&self.disruptions())
    }

    /// Returns the fault's link primitives.
    pub fn link_impairments(&self) -> impl Iterator<Item = (LinkSet, Impairment)> {
        self.disruptions().into_iter().filter_map(|disruption| {
            let Disruption::Link(links, impairment) = disruption else {
                return None;
            };
            Some((links, impairment))
        })
    }

    /// Returns the stressor that implements the fault's resource stress and volume fill, if it has any.
    #[must_use]
    pub fn stressor(&self) -> Option<Stress> {
        let drops = self.on_restart == OnRestart::Drop;
        Some(Stress {
            drops,
            ..self.kind.stressor()?
        })
    }

    /// Returns the upgrade plan that the fault passes through governance, if any.
    #[must_use]
    pub fn proposal(&self) -> Option<&Proposal> {
        let FaultKind::Halt(proposal) = &self.kind else {
            return None;
        };
        Some(proposal)
    }
}

/// The targets of a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Targets {
    /// These nodes.
    Nodes(Vec<NodeName>),
    /// The current proposer if it is in `among`; otherwise the next proposer that is.
    Leader {
        /// The nodes that qualify.
        among: Vec<NodeName>,
    },
}

impl Targets {
    /// Returns the targets or, for a leader, the candidates.
    #[must_use]
    pub fn nodes(&self) -> &[NodeName] {
        match self {
            Self::Nodes(nodes) | Self::Leader { among: nodes } => nodes,
        }
    }
}

/// When a fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultDuration {
    /// This long after its effect was verified.
    For(Ms),
    /// At `heal`, at a `start` of its targets, or at the end of the run.
    UntilHealed,
    /// When Kubernetes restarts the targets: see [`Plan::auto_restarts`](crate::Plan::auto_restarts).
    UntilKubeletRestart,
    /// Immediately (a restart).
    Immediate,
}

/// The behavior of a fault when a target's pod or container is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnRestart {
    /// The fault also applies to the replacement.
    #[default]
    Reapply,
    /// The fault ends for that target.
    Drop,
}

impl OnRestart {
    /// Returns whether this is the default.
    #[must_use]
    pub const fn is_reapply(&self) -> bool {
        matches!(self, Self::Reapply)
    }
}

/// A later occurrence of a repeated fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Repeat {
    /// The index of the step, which injects the first occurrence.
    pub step: usize,
    /// The start time, relative to the verification of the first occurrence.
    pub after: Ms,
    /// The fault, with its own ID: `flap.2` is the second `flap`.
    pub fault: Fault,
}

/// A chaos schedule (`[chaos]`): faults that run concurrently with the steps, generated from the seed or listed in the
/// scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chaos {
    /// The faults by start time. IDs default to `chaos-1`, `chaos-2`, …
    pub schedule: Vec<ScheduledFault>,
    /// The time in which a fault's targets must catch up after its revert.
    pub recovery: Ms,
    /// Whether the schedule may halt the chain. If not, it never takes down or cuts off more than consensus tolerates.
    pub allow_halt: bool,
    /// The maximum number of concurrent targets; `None` for as many as consensus tolerates.
    pub max_targets: Option<usize>,
    /// How long after its end the generator counted a fault as active; 0 for an explicit schedule.
    pub margin: Ms,
}

/// A fault of a chaos schedule. It has fixed targets and ends automatically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledFault {
    /// The start time, relative to *ready*.
    pub at: Ms,
    /// The fault.
    pub fault: Fault,
}

/// A stressor that runs in a component's container, within its resource limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stress {
    /// The number of busy threads, from 0 to 64.
    pub cpu: u32,
    /// The memory to hold, in bytes.
    pub memory: u64,
    /// The fill level of the first volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<Fill>,
    /// Whether the stressor ends when the container is replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
}

/// The kind of a fault, with its parameters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// SIGKILL; the process is not restarted.
    Kill,
    /// The node's pod is removed, and Kubernetes recreates it.
    Remove(Removal),
    /// The targets' cluster nodes are cordoned, and the targets' pods are evicted.
    Drain,
    /// The targets' cluster nodes are marked unschedulable; running pods stay.
    Cordon,
    /// The targets' cluster nodes fail.
    NodeFailure(Outage),
    /// SIGSTOP.
    Pause,
    /// SIGTERM, then SIGKILL after a grace period; the process is not restarted.
    Stop,
    /// A graceful stop and an immediate start; ends when the node responds again.
    Restart,
    /// Stopped gracefully and started as another version: a batch of an upgrade. Ends when the batch has passed its
    /// gate.
    Upgrade,
    /// Governance passes an upgrade plan that no node's binary supports: all nodes halt at its height but keep
    /// responding.
    Halt(upgrade::Proposal),
    /// Links between different sides are cut.
    Partition {
        /// Disjoint sides that together hold every node.
        sides: Vec<Vec<NodeName>>,
        /// Whether only packets from the first side to the second are dropped; requires exactly two sides.
        #[serde(default)]
        one_way: bool,
    },
    /// All links of each target are cut, also those between two targets.
    Isolate,
    /// Adds latency in both directions.
    Delay {
        /// The affected pairs, each listed once, lower plan index first.
        links: Vec<(NodeName, NodeName)>,
        /// The latency added to each packet or chunk, in each direction; the maximum if links differ.
        latency: Ms,
        /// Uniform jitter, ± around the latency; at most the latency.
        jitter: Ms,
        /// The latency of each of `links`, in their order; empty: all have `latency`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        each: Vec<Ms>,
    },
    /// Drops packets in both directions.
    PacketLoss {
        /// The affected pairs, each listed once, lower plan index first.
        links: Vec<(NodeName, NodeName)>,
        /// The independent loss probability of each packet, in percent, from 1 to 90.
        percent: f64,
    },
    /// Limits the rate in both directions; excess packets are dropped.
    Bandwidth {
        /// The affected pairs, each listed once, lower plan index first.
        links: Vec<(NodeName, NodeName)>,
        /// Bits per second in each direction, including IP headers; from 100,000 to 100,000,000.
        rate: u64,
    },
    /// A stressor in each container of the targets consumes CPU and memory.
    Stress(Stress),
    /// Fills the targets' volumes. The targets may exit if no space is left.
    DiskFill(Fill),
    /// Restarts the targets on read-only volumes, which may make them exit.
    DiskReadOnly,
    /// Makes a devnode misbehave.
    Misbehave {
        /// The behavior in the devnode's syntax, for example `wrong-hash@12`.
        behavior: String,
        /// Whether the quorum analysis counts the target's voting power as faulty.
        byzantine: bool,
    },
}

#[allow(clippy::wildcard_enum_match_arm)]
impl FaultKind {
    /// Returns whether the targets are at most slowed down: they still respond, take part in consensus and must recover
    /// from other faults.
    #[must_use]
    pub const fn only_slows(&self) -> bool {
        match self {
            Self::Delay { .. } | Self::PacketLoss { .. } | Self::Bandwidth { .. } | Self::Stress(_) | Self::Cordon => {
                true
            }
            Self::DiskFill(fill) => !fill.is_full(),
            _ => false,
        }
    }

    /// Returns whether the fault drops packets.
    #[must_use]
    pub const fn loses_packets(&self) -> bool {
        matches!(
            self,
            Self::PacketLoss { .. } | Self::Bandwidth { .. } | Self::Partition { one_way: true, .. }
        )
    }

    /// Returns whether the fault terminates its targets' processes externally. Misbehavior does not count.
    #[must_use]
    pub const fn terminates_processes(&self) -> bool {
        match self {
            Self::Kill
            | Self::Remove(_)
            | Self::Drain
            | Self::NodeFailure(_)
            | Self::Stop
            | Self::Restart
            | Self::Upgrade
            | Self::DiskReadOnly => true,
            Self::Pause
            | Self::Cordon
            | Self::Halt(_)
            | Self::Partition { .. }
            | Self::Isolate
            | Self::Delay { .. }
            | Self::PacketLoss { .. }
            | Self::Bandwidth { .. }
            | Self::Stress(_)
            | Self::DiskFill(_)
            | Self::Misbehave { .. } => false,
        }
    }

    /// Returns whether the targets cannot write. They may exit, and the state that they report meanwhile may never be
    /// persisted.
    #[must_use]
    pub const fn blocks_writes(&self) -> bool {
        match self {
            Self::DiskFill(fill) => fill.is_full(),
            Self::DiskReadOnly => true,
            _ => false,
        }
    }

    /// Returns the stressor that implements this fault, if any.
    #[must_use]
    pub const fn stressor(&self) -> Option<Stress> {
        match *self {
            Self::Stress(stress) => Some(stress),
            Self::DiskFill(fill) => Some(Stress {
                cpu: 0,
                memory: 0,
                fill: Some(fill),
                drops: false,
            }),
            _ => None,
        }
    }

    /// Returns whether the fault acts on links rather than nodes.
    #[must_use]
    pub const fn is_link_fault(&self) -> bool {
        matches!(
            self,
            Self::Partition { .. }
                | Self::Isolate
                | Self::Delay { .. }
                | Self::PacketLoss { .. }
                | Self::Bandwidth { .. }
        )
    }

    /// Returns whether the fault acts on its targets' cluster nodes.
    #[must_use]
    pub const fn is_kube_node_fault(&self) -> bool {
        matches!(self, Self::Drain | Self::Cordon | Self::NodeFailure(_))
    }

    /// Returns the one-way latency that a delay adds between two nodes; zero for other kinds.
    #[must_use]
    pub fn latency(&self, one: &str, other: &str) -> Ms {
        let Self::Delay {
            links, latency, each, ..
        } = self
        else {
            return Ms(0);
        };
        let of = |(a, b): &(NodeName, NodeName)| (a == one && b == other) || (a == other && b == one);
        match links.iter().position(of) {
            Some(at) => each.get(at).copied().unwrap_or(*latency),
            None => Ms(0),
        }
    }

    /// Returns the smallest latency that a delay adds to a link; `None` for other kinds.
    #[must_use]
    pub fn min_latency(&self) -> Option<Ms> {
        let Self::Delay { latency, each, .. } = self else {
            return None;
        };
        Some(each.iter().min().copied().unwrap_or(*latency))
    }

    /// Returns the scenario keyword.
    #[must_use]
    pub const fn keyword(&self) -> &'static str {
        match self {
            Self::Kill | Self::Remove(_) => "kill",
            Self::Drain => "drain",
            Self::Cordon => "cordon",
            Self::NodeFailure(_) => "node_failure",
            Self::Pause => "pause",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Upgrade => "upgrade",
            Self::Halt(_) => "halt",
            Self::Partition { .. } => "partition",
            Self::Isolate => "isolate",
            Self::Delay { .. } => "delay",
            Self::PacketLoss { .. } => "packet_loss",
            Self::Bandwidth { .. } => "bandwidth",
            Self::Stress(_) => "stress",
            Self::DiskFill(_) => "disk_fill",
            Self::DiskReadOnly => "disk_read_only",
            Self::Misbehave { .. } => "misbehave",
        }
    }
}

/// Formats a rate in scenario syntax: `1mbit`, `500kbit`.
#[must_use]
pub fn format_rate(rate: u64) -> String {
    if rate.is_multiple_of(1_000_000) {
        format!("{}mbit", rate / 1_000_000)
    } else {
        format!("{}kbit", rate / 1000)
    }
}

/// Formats a size in whole MiB, or in bytes if it is smaller than 1 MiB.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    const MEBI: u64 = 1 << 20;
    if bytes < MEBI {
        format!("{bytes} bytes")
    } else {
        format!("{} MiB", bytes / MEBI)
    }
}
