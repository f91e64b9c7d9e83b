//! The effects of each [`Disruption`]. The judge, the quorum analysis and the reports use only these effects, never the
//! disruption itself.

use super::{Disruption, Impairment, KubeNodeAction, LinkSet, Outage, ProcessAction, Removal, VolumeCondition};
use crate::fault::clock::SKEW_VERIFY_TIMEOUT;
use crate::fault::disk::DiskError;
use crate::{DRAIN_TIMEOUT, Ms, OUTAGE_TIMEOUT, REMOVAL_TIME, STOP_GRACE, TWIN_SYNC_TIMEOUT};

/// How many disk operations a node is assumed to wait for per consensus message, for its log, signing state and stores.
const DISK_OPERATIONS_PER_MESSAGE: u64 = 5;

/// The effects of a fault on its targets, including the symptoms that the judge must tolerate. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    /// The quorum analysis and the judge count the targets' voting power as offline.
    pub offline: bool,
    /// The targets may keep voting although [`Self::offline`] is set: a drained pod may be rescheduled, and a node with
    /// a full or read-only disk fails only on its next write.
    pub may_stay_online: bool,
    /// The targets may vote incorrectly or not at all, so a quorum cannot rely on their voting power.
    pub byzantine: bool,
    /// A second instance of each target signs with the same key, which makes the pair Byzantine.
    pub twins: bool,
    /// Two processes may sign with a target's key at the same time, which explains evidence of a double sign.
    pub duplicates_key: bool,

    /// Trialnet or Kubernetes terminates the targets' processes.
    pub terminates_processes: bool,
    /// Trialnet sends the targets SIGTERM, and kills them only at their [`StopLimits`](crate::StopLimits).
    pub stops_gracefully: bool,
    /// The fault terminates the targets' processes once; it does not affect their replacements.
    pub one_shot: bool,
    /// The targets' processes stay down until trialnet or the kubelet starts them.
    pub keeps_dead: bool,
    /// The targets' processes are paused by a signal.
    pub pauses: bool,
    /// The targeted processes do not run while the fault is active, because they or their cluster node are down or
    /// paused.
    pub stops_running: bool,
    /// Injecting the fault stops the targets and also starts them again.
    pub restarts: bool,
    /// The fault represents the downtime of nodes that an `upgrade` step upgrades together.
    pub upgrades: bool,
    /// The targets' pods are removed.
    pub removes_pods: bool,
    /// The targets' containers are replaced by new ones, even if the fault lasts only briefly.
    pub replaces_containers: bool,
    /// The fault acts on the targets' cluster nodes.
    pub on_kube_nodes: bool,

    /// The fault cuts or impairs network links between nodes.
    pub on_links: bool,
    /// Some links are cut, in at least one direction.
    pub cuts_links: bool,
    /// The fault splits the network into sides, rather than isolating its targets.
    ///
    /// Whether the judge requires progress from a node then depends on the node's side. After the revert, all nodes
    /// must recover.
    pub partitions: bool,
    /// The fault acts on individual packets, as a one-way cut, random loss or a rate limit does.
    pub drops_packets: bool,
    /// The longest delay of a message between two nodes, including jitter and the time to write it to disk.
    pub max_delay: Ms,

    /// The targets cannot write to disk, so blocks that they report during the fault may be lost afterwards.
    pub blocks_writes: bool,
    /// The targets lose the writes that they have not synced. This excuses nothing: a commit must be durable.
    pub discards_writes: bool,
    /// The fault consumes disk space, so it may explain a full disk.
    pub consumes_disk: bool,
    /// The fault consumes CPU time, so it explains why its targets wait for a CPU.
    pub consumes_cpu: bool,
    /// The fault changes the responses to the targets' DNS queries.
    pub on_dns: bool,
    /// The targets are devnodes that misbehave. If the misbehavior cannot be switched off, the revert restarts the
    /// nodes.
    pub misbehaves: bool,
    /// The targets halt at the height of a governance upgrade. Healing the fault does not resume them.
    pub halts_for_upgrade: bool,

    /// The fault may make a target's process exit, so the judge does not report such an exit.
    pub explains_exit: bool,
    /// The fault may keep a target from answering RPC requests, so the judge does not report such a failure.
    pub explains_rpc_failure: bool,

    /// The longest time that the injection may spend waiting for processes to terminate and for Kubernetes to act.
    pub injection_time: Ms,
    /// The fault takes effect only when the chain reaches a height.
    pub waits_for_height: bool,
}

impl Impact {
    /// Returns the combined impact of these disruptions.
    #[must_use]
    pub fn of(disruptions: &[Disruption]) -> Self {
        let mut impact = Self::default();
        for disruption in disruptions {
            impact.add(disruption);
        }
        impact
    }

    /// Returns whether the fault at most slows its targets down, so that they must still respond and take part in
    /// consensus.
    #[must_use]
    pub const fn only_degrades(&self) -> bool {
        !(self.offline || self.cuts_links || self.misbehaves)
    }

    /// Returns whether the fault can keep its targets from getting new blocks for any length of time. A delay cannot.
    #[must_use]
    pub const fn may_stop_following(&self) -> bool {
        !self.only_degrades() || self.drops_packets || self.explains_rpc_failure
    }

    /// Returns whether the targets must be running, and not paused, when the fault is injected.
    #[must_use]
    pub const fn needs_running_targets(&self) -> bool {
        self.pauses || self.misbehaves || self.restarts
    }

    fn add(&mut self, disruption: &Disruption) {
        match disruption {
            Disruption::Process(action) => self.add_process_action(*action),
            Disruption::Link(links, impairment) => {
                self.on_links = true;
                self.cuts_links |= impairment.is_cut();
                self.partitions |= impairment.is_cut() && *links != LinkSet::OfTargets;
                self.drops_packets |= impairment.drops_packets();
                if let Impairment::Delay { latency, jitter } = *impairment {
                    self.max_delay = self.max_delay.max(latency + jitter);
                }
            }
            Disruption::Stress { cpu, .. } => {
                self.explains_rpc_failure |= *cpu > 0;
                self.consumes_cpu |= *cpu > 0;
            }
            Disruption::Volume(VolumeCondition::Fill(fill)) => {
                self.consumes_disk = true;
                if fill.is_full() {
                    self.block_writes();
                }
            }
            Disruption::Volume(VolumeCondition::ReadOnly) => {
                self.block_writes();
                self.terminate(Ms(0));
            }
            Disruption::KubeNode(action) => self.add_kube_node_action(*action),
            Disruption::Misbehave { behavior, byzantine } => {
                self.misbehaves = true;
                self.byzantine |= byzantine;
                self.explains_rpc_failure = true;
                self.explains_exit |= crate::fault::misbehave::name_in(behavior) == "crash";
                self.waits_for_height |= behavior.contains('@');
            }
            Disruption::DiskIo(fault) => {
                self.explains_rpc_failure = true;
                self.max_delay = self.max_delay.max(fault.latency * DISK_OPERATIONS_PER_MESSAGE);
                if let Some((error, _)) = fault.error {
                    self.block_writes();
                    self.consumes_disk |= error == DiskError::NoSpace;
                }
            }
            Disruption::DiscardWrites { .. } => self.discards_writes = true,
            // The node may reject every proposal as untimely.
            Disruption::Clock(_) => {
                (self.offline, self.may_stay_online) = (true, true);
                self.injection_time = self.injection_time + SKEW_VERIFY_TIMEOUT;
            }
            // The node keeps its connections, but may be unable to open new ones.
            Disruption::Dns(_) => (self.on_dns, self.offline, self.may_stay_online) = (true, true, true),
            Disruption::Twin { .. } => {
                self.twins = true;
                self.duplicates_key = true;
                // A validator is paused while its files are copied.
                self.explains_rpc_failure = true;
                self.injection_time = self.injection_time + TWIN_SYNC_TIMEOUT;
            }
            Disruption::Halt(_) => {
                self.offline = true;
                self.halts_for_upgrade = true;
                self.waits_for_height = true;
            }
        }
    }

    fn add_process_action(&mut self, action: ProcessAction) {
        self.stops_gracefully |= matches!(
            action,
            ProcessAction::Stop | ProcessAction::Restart | ProcessAction::Upgrade
        );
        match action {
            ProcessAction::Kill | ProcessAction::Stop => {
                self.terminate(if action == ProcessAction::Stop {
                    STOP_GRACE
                } else {
                    Ms(0)
                });
                self.one_shot = true;
                self.keeps_dead = true;
                self.stops_running = true;
            }
            ProcessAction::Pause => {
                self.offline = true;
                self.pauses = true;
                self.stops_running = true;
                self.explains_rpc_failure = true;
            }
            ProcessAction::Restart => {
                self.terminate(STOP_GRACE);
                self.restarts = true;
                self.one_shot = true;
            }
            ProcessAction::Upgrade => {
                self.terminate(STOP_GRACE);
                self.restarts = true;
                self.upgrades = true;
            }
            ProcessAction::RemovePod(removal) => {
                let grace = match removal {
                    Removal::Delete { grace } => grace.unwrap_or_default(),
                    Removal::Force | Removal::Evict => Ms(0),
                };
                self.terminate(REMOVAL_TIME + grace);
                self.duplicates_key |= removal == Removal::Force;
                // After a forced deletion, the old process may still hold a lock that its replacement needs.
                self.one_shot |= removal != Removal::Force;
                self.removes_pods = true;
                self.replaces_containers = true;
            }
        }
    }

    fn add_kube_node_action(&mut self, action: KubeNodeAction) {
        self.on_kube_nodes = true;
        match action {
            KubeNodeAction::Cordon => {}
            KubeNodeAction::Drain => {
                self.terminate(DRAIN_TIMEOUT + REMOVAL_TIME);
                self.one_shot = true;
                self.may_stay_online = true;
                self.removes_pods = true;
                self.replaces_containers = true;
            }
            KubeNodeAction::Fail(outage) => {
                self.terminate(OUTAGE_TIMEOUT);
                self.one_shot = true;
                self.stops_running = true;
                self.replaces_containers |= outage == Outage::Stop;
            }
        }
    }

    /// Adds the effects of terminating the targets' processes, which may take up to `time`.
    fn terminate(&mut self, time: Ms) {
        self.offline = true;
        self.terminates_processes = true;
        self.explains_exit = true;
        self.explains_rpc_failure = true;
        self.injection_time = self.injection_time + time;
    }

    fn block_writes(&mut self) {
        self.offline = true;
        self.may_stay_online = true;
        self.blocks_writes = true;
        self.explains_exit = true;
        self.explains_rpc_failure = true;
    }
}

impl Disruption {
    /// Returns the impact of this disruption alone.
    #[must_use]
    pub fn impact(&self) -> Impact {
        Impact::of(std::slice::from_ref(self))
    }
}
