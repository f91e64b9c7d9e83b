//! The effects of each [`Disruption`]. The judge, the quorum analysis and the reports use only these effects, never the
//! disruption itself.
//!
//! An [`Impact`] stores one value per aspect of a node, such as its process or its links (see [`aspects`]). What
//! follows from several aspects, such as whether the node votes, is computed, so it cannot contradict them.

mod aspects;

use self::aspects::{
    Behavior, Cut, DiskEffect, Environment, LinkEffect, Misbehavior, PodEffect, ProcessEffect, Voting, Writes,
};
use super::{Disruption, KubeNodeAction, Outage, ProcessAction, Removal, VolumeCondition};
use crate::fault::clock::SKEW_VERIFY_TIMEOUT;
use crate::{DRAIN_TIMEOUT, Ms, OUTAGE_TIMEOUT, REMOVAL_TIME, STOP_GRACE};

/// How many disk operations a node is assumed to wait for per consensus message, for its log, signing state and stores.
const DISK_OPERATIONS_PER_MESSAGE: u64 = 5;

/// The effects of a fault on its targets, including the symptoms that the judge must tolerate. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    process: Option<ProcessEffect>,
    pod: Option<PodEffect>,
    behavior: Option<Behavior>,
    links: Option<LinkEffect>,
    disk: DiskEffect,
    environment: Environment,
    injection_time: Ms,
}

impl Impact {
    /// Returns the combined impact of these disruptions.
    #[must_use]
    pub fn of(disruptions: &[Disruption]) -> Self {
        disruptions
            .iter()
            .map(Disruption::impact)
            .fold(Self::default(), Self::combine)
    }

    fn combine(self, other: Self) -> Self {
        Self {
            process: self.process.max(other.process),
            pod: self.pod.max(other.pod),
            behavior: self
                .behavior
                .into_iter()
                .chain(other.behavior)
                .reduce(Behavior::combine),
            links: self.links.into_iter().chain(other.links).reduce(LinkEffect::combine),
            disk: self.disk.combine(other.disk),
            environment: self.environment.combine(other.environment),
            // The disruptions are injected one after the other.
            injection_time: self.injection_time + other.injection_time,
        }
    }

    /// Returns the longest time that the injection may spend waiting for processes to terminate and for Kubernetes to
    /// act.
    #[must_use]
    pub const fn injection_time(&self) -> Ms {
        self.injection_time
    }
}

/// The effect on consensus.
impl Impact {
    fn voting(&self) -> Voting {
        // A drained pod may be rescheduled. A node with a broken disk fails only on its next write. One with a skewed
        // clock may reject every proposal as untimely. One without DNS keeps its connections, but may open no new ones.
        if self.pod == Some(PodEffect::Drained)
            || self.blocks_writes()
            || self.environment.has_skewed_clock
            || self.environment.has_faulty_dns
        {
            return Voting::MayStop;
        }
        if self.terminates_processes() || self.pauses() || self.halts_for_upgrade() {
            return Voting::Stops;
        }
        Voting::Continues
    }

    /// Returns whether the quorum analysis and the judge count the targets' voting power as offline.
    #[must_use]
    pub fn takes_offline(&self) -> bool {
        self.voting() != Voting::Continues
    }

    /// Returns whether the targets count as [offline](Self::takes_offline), but may nevertheless keep voting.
    #[must_use]
    pub fn may_stay_online(&self) -> bool {
        self.voting() == Voting::MayStop
    }

    /// Returns whether the targets may vote incorrectly or not at all, so that a quorum cannot rely on their power.
    #[must_use]
    pub fn is_byzantine(&self) -> bool {
        self.misbehavior().is_some_and(|misbehavior| misbehavior.is_byzantine)
    }

    /// Returns whether the fault starts a node for each target, which signs with the target's key and so makes the pair
    /// Byzantine. [`Fault::started_nodes`](crate::Fault::started_nodes) names them.
    #[must_use]
    pub fn starts_double_signers(&self) -> bool {
        self.behavior == Some(Behavior::DoubleSigns)
    }

    /// Returns whether two processes may sign with a target's key at once, which explains evidence of a double sign.
    #[must_use]
    pub fn duplicates_key(&self) -> bool {
        self.starts_double_signers() || self.pod == Some(PodEffect::ForceRemoved)
    }

    /// Returns whether the targets are devnodes that misbehave. If the misbehavior cannot be switched off, the revert
    /// restarts the nodes.
    #[must_use]
    pub fn misbehaves(&self) -> bool {
        self.misbehavior().is_some()
    }

    /// Returns whether the targets halt at the height of a governance upgrade. Healing the fault does not resume them.
    #[must_use]
    pub fn halts_for_upgrade(&self) -> bool {
        self.behavior == Some(Behavior::HaltsForUpgrade)
    }

    /// Returns whether the fault takes effect only when the chain reaches a height.
    #[must_use]
    pub fn waits_for_height(&self) -> bool {
        self.halts_for_upgrade()
            || self
                .misbehavior()
                .is_some_and(|misbehavior| misbehavior.waits_for_height)
    }

    fn misbehavior(&self) -> Option<Misbehavior> {
        match self.behavior? {
            Behavior::Misbehaves(misbehavior) => Some(misbehavior),
            Behavior::HaltsForUpgrade | Behavior::DoubleSigns => None,
        }
    }
}

/// The effect on processes and pods.
impl Impact {
    /// Returns whether trialnet or Kubernetes terminates the targets' processes.
    #[must_use]
    pub fn terminates_processes(&self) -> bool {
        self.process.is_some_and(ProcessEffect::terminates) || self.pod.is_some_and(PodEffect::terminates)
    }

    /// Returns whether trialnet sends the targets SIGTERM, and kills them only at their
    /// [`StopLimits`](crate::StopLimits).
    #[must_use]
    pub fn stops_gracefully(&self) -> bool {
        self.process == Some(ProcessEffect::Stopped) || self.restarts()
    }

    /// Returns whether the fault terminates the targets' processes once, and does not affect their replacements.
    #[must_use]
    pub fn is_one_shot(&self) -> bool {
        self.process.is_some_and(ProcessEffect::is_one_shot) || self.pod.is_some_and(PodEffect::is_one_shot)
    }

    /// Returns whether the targets' processes stay down until trialnet or the kubelet starts them.
    #[must_use]
    pub const fn keeps_dead(&self) -> bool {
        matches!(self.process, Some(ProcessEffect::Stopped | ProcessEffect::Killed))
    }

    /// Returns whether the targets' processes are paused by a signal.
    #[must_use]
    pub fn pauses(&self) -> bool {
        self.process == Some(ProcessEffect::Paused)
    }

    /// Returns whether the targeted processes do not run while the fault is active, because they or their cluster node
    /// are down or paused.
    #[must_use]
    pub fn stops_running(&self) -> bool {
        let is_kube_node_out = matches!(self.pod, Some(PodEffect::KubeNodePaused | PodEffect::KubeNodeStopped));
        self.keeps_dead() || self.pauses() || is_kube_node_out
    }

    /// Returns whether injecting the fault stops the targets and also starts them again.
    #[must_use]
    pub const fn restarts(&self) -> bool {
        matches!(self.process, Some(ProcessEffect::Restarted | ProcessEffect::Upgraded))
    }

    /// Returns whether the fault represents the downtime of nodes that an `upgrade` step upgrades together.
    #[must_use]
    pub const fn upgrades(&self) -> bool {
        matches!(self.process, Some(ProcessEffect::Upgraded))
    }

    /// Returns whether the targets must be running, and not paused, when the fault is injected.
    #[must_use]
    pub fn needs_running_targets(&self) -> bool {
        self.pauses() || self.misbehaves() || self.restarts()
    }

    /// Returns whether the targets' pods are removed.
    #[must_use]
    pub fn removes_pods(&self) -> bool {
        self.pod.is_some_and(PodEffect::removes_pod)
    }

    /// Returns whether the targets' containers are replaced by new ones, even if the fault lasts only briefly.
    #[must_use]
    pub fn replaces_containers(&self) -> bool {
        self.removes_pods() || self.pod == Some(PodEffect::KubeNodeStopped)
    }

    /// Returns whether the fault acts on the targets' cluster nodes.
    #[must_use]
    pub fn acts_on_kube_nodes(&self) -> bool {
        self.pod.is_some_and(PodEffect::acts_on_kube_node)
    }
}

/// The effect on the network.
impl Impact {
    /// Returns whether the fault cuts or impairs links between nodes.
    #[must_use]
    pub const fn acts_on_links(&self) -> bool {
        self.links.is_some()
    }

    /// Returns whether some links are cut, in at least one direction.
    #[must_use]
    pub fn cuts_links(&self) -> bool {
        self.links.is_some_and(|links| links.cut.is_some())
    }

    /// Returns whether the fault splits the network into sides, rather than isolating its targets.
    ///
    /// Whether the judge requires progress from a node then depends on the node's side. After the revert, all nodes
    /// must recover.
    #[must_use]
    pub fn partitions(&self) -> bool {
        self.links.is_some_and(|links| links.cut == Some(Cut::Partition))
    }

    /// Returns whether the fault acts on individual packets, as a one-way cut, random loss or a rate limit does.
    #[must_use]
    pub fn drops_packets(&self) -> bool {
        self.links.is_some_and(|links| links.drops_packets)
    }

    /// Returns the longest delay of a message between two nodes, including jitter and the time to write it to disk.
    #[must_use]
    pub fn max_delay(&self) -> Ms {
        let on_links = self.links.map_or(Ms(0), |links| links.max_delay);
        let on_disk = self.disk.io_latency.unwrap_or_default() * DISK_OPERATIONS_PER_MESSAGE;
        on_links.max(on_disk)
    }

    /// Returns whether the fault cuts or delays a port for the targets' clients. The chain is not affected.
    #[must_use]
    pub const fn acts_on_clients(&self) -> bool {
        self.environment.has_faulty_port
    }

    /// Returns whether the fault changes the responses to the targets' DNS queries.
    #[must_use]
    pub const fn acts_on_dns(&self) -> bool {
        self.environment.has_faulty_dns
    }
}

/// The effect on the disk and the CPUs.
impl Impact {
    /// Returns whether the targets cannot write to disk, so that blocks that they report meanwhile may be lost later.
    #[must_use]
    pub fn blocks_writes(&self) -> bool {
        self.disk.writes == Writes::Blocked
    }

    /// Returns whether the targets lose the writes that they have not synced. This excuses nothing: a commit must be
    /// durable.
    #[must_use]
    pub fn discards_writes(&self) -> bool {
        self.disk.writes == Writes::LostUnlessSynced
    }

    /// Returns whether the fault consumes disk space, so that it may explain a full disk.
    #[must_use]
    pub const fn consumes_disk(&self) -> bool {
        self.disk.consumes_space
    }

    /// Returns whether the fault consumes CPU time, so that it explains why its targets wait for a CPU.
    #[must_use]
    pub const fn consumes_cpu(&self) -> bool {
        self.environment.has_busy_cpu
    }
}

/// The symptoms that the judge must tolerate.
impl Impact {
    /// Returns whether the fault may make a target's process exit, so that the judge does not report such an exit.
    #[must_use]
    pub fn explains_exit(&self) -> bool {
        let crashes = self.misbehavior().is_some_and(|misbehavior| misbehavior.crashes);
        self.terminates_processes() || self.blocks_writes() || crashes
    }

    /// Returns whether the fault may keep a target from answering RPC requests, so that the judge does not report such
    /// a failure.
    #[must_use]
    pub fn explains_rpc_failure(&self) -> bool {
        self.explains_exit()
            || self.pauses()
            || self.misbehaves()
            || self.consumes_cpu()
            || self.disk.io_latency.is_some()
            // A validator is paused while its files are copied to the node that will sign with its key.
            || self.starts_double_signers()
    }

    /// Returns whether the fault at most slows its targets down, so that they must still respond and take part in
    /// consensus.
    #[must_use]
    pub fn only_degrades(&self) -> bool {
        !(self.takes_offline() || self.cuts_links() || self.misbehaves())
    }

    /// Returns whether the fault can keep its targets from getting new blocks for any length of time. A delay cannot.
    #[must_use]
    pub fn may_stop_following(&self) -> bool {
        !self.only_degrades() || self.drops_packets() || self.explains_rpc_failure()
    }
}

impl Disruption {
    /// Returns the impact of this disruption alone.
    #[must_use]
    pub fn impact(&self) -> Impact {
        let mut impact = Impact::default();
        match self {
            Self::Process(action) => return process_impact(*action),
            Self::KubeNode(action) => return kube_node_impact(*action),
            Self::Link(links, impairment) => impact.links = Some(LinkEffect::new(links, *impairment)),
            Self::Port(..) => impact.environment.has_faulty_port = true,
            Self::Stress { cpu, .. } => impact.environment.has_busy_cpu = *cpu > 0,
            Self::Clock(_) => {
                impact.environment.has_skewed_clock = true;
                impact.injection_time = SKEW_VERIFY_TIMEOUT;
            }
            Self::Dns(_) => impact.environment.has_faulty_dns = true,
            Self::Volume(VolumeCondition::Fill(fill)) => impact.disk = DiskEffect::of_fill(*fill),
            Self::Volume(VolumeCondition::ReadOnly) => {
                impact.process = Some(ProcessEffect::RestartedUnderFault);
                impact.disk.writes = Writes::Blocked;
            }
            Self::DiskIo(fault) => impact.disk = DiskEffect::of_io_fault(fault),
            Self::DiscardWrites { .. } => impact.disk.writes = Writes::LostUnlessSynced,
            Self::Misbehave { behavior, byzantine } => {
                impact.behavior = Some(Behavior::Misbehaves(Misbehavior::new(behavior, *byzantine)));
            }
            Self::Twin { .. } => {
                impact.behavior = Some(Behavior::DoubleSigns);
                impact.injection_time = super::twin::SYNC_TIMEOUT;
            }
            Self::Halt(_) => impact.behavior = Some(Behavior::HaltsForUpgrade),
        }
        impact
    }
}

fn process_impact(action: ProcessAction) -> Impact {
    let (effect, injection_time) = match action {
        ProcessAction::Kill => (ProcessEffect::Killed, Ms(0)),
        ProcessAction::Stop => (ProcessEffect::Stopped, STOP_GRACE),
        ProcessAction::Pause => (ProcessEffect::Paused, Ms(0)),
        ProcessAction::Restart => (ProcessEffect::Restarted, STOP_GRACE),
        ProcessAction::Upgrade => (ProcessEffect::Upgraded, STOP_GRACE),
        ProcessAction::RemovePod(removal) => return removal_impact(removal),
    };
    Impact {
        process: Some(effect),
        injection_time,
        ..Impact::default()
    }
}

fn removal_impact(removal: Removal) -> Impact {
    match removal {
        Removal::Delete { grace } => pod_impact(PodEffect::Removed, REMOVAL_TIME + grace.unwrap_or_default()),
        Removal::Evict => pod_impact(PodEffect::Removed, REMOVAL_TIME),
        Removal::Force => pod_impact(PodEffect::ForceRemoved, REMOVAL_TIME),
    }
}

fn kube_node_impact(action: KubeNodeAction) -> Impact {
    match action {
        KubeNodeAction::Cordon => pod_impact(PodEffect::Cordoned, Ms(0)),
        KubeNodeAction::Drain => pod_impact(PodEffect::Drained, DRAIN_TIMEOUT + REMOVAL_TIME),
        KubeNodeAction::Fail(Outage::Pause) => pod_impact(PodEffect::KubeNodePaused, OUTAGE_TIMEOUT),
        KubeNodeAction::Fail(Outage::Stop) => pod_impact(PodEffect::KubeNodeStopped, OUTAGE_TIMEOUT),
    }
}

fn pod_impact(effect: PodEffect, injection_time: Ms) -> Impact {
    Impact {
        pod: Some(effect),
        injection_time,
        ..Impact::default()
    }
}

#[cfg(test)]
mod tests;
