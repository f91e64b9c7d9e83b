//! Faults: each is a list of basic actions ([`Disruption`]) on some target nodes, for some time.
//!
//! The engine applies these actions. All other code reads only their [`Impact`].

pub mod clock;
pub mod disk;
#[warn(clippy::wildcard_enum_match_arm)]
mod disruption;
pub mod dns;
#[warn(clippy::wildcard_enum_match_arm)]
mod impact;
pub mod link;
mod mechanism;
pub mod misbehave;
pub mod port;
pub mod timeline;
pub mod twin;
pub mod volume;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::disruption::*;
pub use self::impact::Impact;
pub use self::mechanism::Mechanism;
use crate::plan::upgrade::Proposal;
use crate::{Ms, NodeName, StepId};

/// A fault in a plan: its actions, target nodes and duration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fault {
    /// The fault's unique ID; for a step's fault, the step's ID.
    pub id: StepId,
    /// The fault's keyword in the scenario, such as `kill`. It is only displayed; no behavior depends on it.
    pub keyword: String,
    /// A description for reports, without the duration. The placeholders `{targets}` and `{links}` are filled in for
    /// display, so that the text stays correct when `trialnet shrink` removes targets.
    pub description: String,
    /// The basic actions, such as killing a process or cutting links, that the fault consists of.
    pub disruptions: Vec<Disruption>,
    /// The targets; for a partition, all nodes that lose a link.
    pub targets: Targets,
    /// When the fault ends.
    pub duration: FaultDuration,
    /// For a kill or an upgrade, the one component (process) to act on in each target; `None` for all.
    #[serde(default)]
    pub component: Option<String>,
    /// For a rollout, the most targets that may be down at once; `None` if all may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_unavailable: Option<usize>,
    /// Whether the fault also deletes the targets' data (`wipe = true`).
    #[serde(default)]
    pub wipe: bool,
    /// The paths in the targets' home that a wipe keeps: the chain's signing state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
    /// Whether the fault continues or ends for a target whose pod or container is replaced.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub on_restart: OnRestart,
    /// The keys and values of the fault's table in the scenario, except those for targets and timing. `trialnet shrink`
    /// copies them into the reduced scenario that it writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, serde_json::Value>,
}

impl Fault {
    /// Creates a fault with default settings: it acts on all processes of its targets, deletes no data, and has the
    /// description `KEYWORD {targets}`.
    #[must_use]
    pub fn new(
        id: &str,
        keyword: &str,
        disruptions: Vec<Disruption>,
        targets: Targets,
        duration: FaultDuration,
    ) -> Self {
        Self {
            id: id.into(),
            keyword: keyword.to_owned(),
            description: format!("{keyword} {{targets}}"),
            disruptions,
            targets,
            duration,
            component: None,
            max_unavailable: None,
            wipe: false,
            keep: Vec::new(),
            on_restart: OnRestart::Reapply,
            settings: BTreeMap::new(),
        }
    }

    /// Returns the fault's keyword in the scenario, such as `kill`.
    #[must_use]
    pub fn keyword(&self) -> &str {
        &self.keyword
    }

    /// Returns the basic actions, such as killing a process or cutting links, that the fault consists of.
    #[must_use]
    pub fn disruptions(&self) -> &[Disruption] {
        &self.disruptions
    }

    /// Returns the combined impact of the fault's disruptions.
    #[must_use]
    pub fn impact(&self) -> Impact {
        Impact::of(&self.disruptions)
    }

    /// Returns the fault's disruptions of links.
    pub fn link_impairments(&self) -> impl Iterator<Item = (&LinkSet, Impairment)> {
        self.disruptions.iter().filter_map(|disruption| {
            let Disruption::Link(links, impairment) = disruption else {
                return None;
            };
            Some((links, *impairment))
        })
    }

    /// Returns the settings of the process with which the fault uses up CPU, memory or disk; `None` if it has none.
    #[must_use]
    pub fn stressor(&self) -> Option<Stress> {
        let mut stress = Stress::default();
        for disruption in &self.disruptions {
            if let Disruption::Stress { cpu, memory } = *disruption {
                stress.cpu += cpu;
                stress.memory += memory;
            } else if let Disruption::Volume(VolumeCondition::Fill(fill)) = *disruption {
                stress.fill = Some(fill);
            }
        }
        let drops = self.on_restart == OnRestart::Drop;
        (stress != Stress::default()).then_some(Stress { drops, ..stress })
    }

    /// Returns the governance upgrade proposal with which the fault halts the chain, if any.
    #[must_use]
    pub fn proposal(&self) -> Option<&Proposal> {
        self.disruptions.iter().find_map(|disruption| {
            let Disruption::Halt(proposal) = disruption else {
                return None;
            };
            Some(proposal)
        })
    }
}

/// The targets of a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Targets {
    /// A fixed list of nodes.
    Nodes(Vec<NodeName>),
    /// The leader: the validator that proposes the current block. If that validator is not in `among`, the fault waits
    /// until a node in `among` is the proposer.
    Leader {
        /// The nodes that may be chosen as the target.
        among: Vec<NodeName>,
    },
}

impl Targets {
    /// Returns the target nodes or, if the target is the block proposer, the nodes from which it will be chosen.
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
    /// The fault ends this long after its effect was verified.
    For(Ms),
    /// The fault ends at a `heal` step, at a `start` step for its targets, or at the end of the run.
    UntilHealed,
    /// The fault ends when Kubernetes restarts its targets; see [`Plan::auto_restarts`](crate::Plan::auto_restarts).
    UntilKubeletRestart,
    /// The fault ends as part of its injection, like a restart, which stops the nodes and starts them again.
    Immediate,
}

crate::keywords! {
    /// The behavior of a fault when a target's pod or container is replaced.
    #[derive(Default)]
    pub enum OnRestart {
        /// The fault is applied again to the target's new pod or container.
        #[default]
        Reapply = "reapply",
        /// The fault ends for the target whose pod or container was replaced, and continues for the other targets.
        Drop = "drop",
    }
}

/// The second or a later occurrence of a fault that is repeated with `every` and `times`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Repeat {
    /// The index of the step that injects the first occurrence.
    pub step: usize,
    /// When this occurrence starts, counted from when a probe verified the fault's first occurrence.
    pub after: Ms,
    /// The fault, with its own ID: `flap.2` is the second `flap`.
    pub fault: Fault,
}

/// A chaos schedule (`[chaos]`): faults that run concurrently with the steps, generated from the seed or listed in the
/// scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Chaos {
    /// The scheduled faults, ordered by start time. Their IDs default to `chaos-1`, `chaos-2`, …
    pub schedule: Vec<ScheduledFault>,
    /// The time in which a fault's targets must catch up after its revert.
    pub recovery: Ms,
    /// Whether the chaos schedule may halt the chain. If `false`, its faults never take down or disconnect more nodes
    /// than the consensus protocol tolerates.
    pub allow_halt: bool,
    /// The most nodes that faults may affect at once (`budget`); `None` for as many as consensus tolerates.
    pub max_targets: Option<usize>,
    /// The time that a generated schedule leaves after each fault for the targets to recover; 0 if the scenario lists
    /// the schedule explicitly. With a margin, a fault waits for targets that take longer instead of being skipped.
    pub margin: Ms,
}

/// A fault of a chaos schedule. It has fixed targets and ends automatically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledFault {
    /// The start time, relative to when the network became ready.
    pub at: Ms,
    /// The fault to inject.
    pub fault: Fault,
}

/// The settings of a stressor: a process that uses up CPU, memory or disk space in a component's container, within that
/// container's resource limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stress {
    /// The number of busy threads, from 0 to 64.
    pub cpu: u32,
    /// The memory to hold, in bytes.
    pub memory: u64,
    /// How full the stressor keeps the node's home volume; `None` if it does not fill the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<Fill>,
    /// Whether the stressor ends, instead of being started again, when its container is replaced (`on_restart =
    /// "drop"`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
}

/// Formats a rate in bits per second in scenario syntax: `1mbit`, `500kbit`.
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
