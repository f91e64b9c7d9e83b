//! The impact of each primitive: all that the judge, the quorum analysis and the reports know about a fault.

use super::{Disruption, Impairment, KubeNodeAction, LinkSet, Outage, ProcessAction, Removal, VolumeCondition};
use crate::{DRAIN_TIMEOUT, Ms, OUTAGE_TIMEOUT, REMOVAL_TIMEOUT, STOP_GRACE};

/// What a fault does to its targets, and which symptoms it therefore explains. The default is no impact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    /// The targets' voting power counts as offline.
    pub offline: bool,
    /// The targets may be online despite `offline`: a drained pod may be rescheduled, and a node that cannot write
    /// fails only on its next write.
    pub may_stay_online: bool,
    /// The targets' voting power counts as faulty.
    pub byzantine: bool,

    /// Trialnet or Kubernetes terminates the targets' processes.
    pub terminates_processes: bool,
    /// The processes are terminated once, by a signal. A process that starts afterwards is not affected.
    pub one_shot: bool,
    /// The processes stay dead until trialnet or the kubelet starts them.
    pub keeps_dead: bool,
    /// The processes are paused by a signal.
    pub pauses: bool,
    /// No affected process runs while the fault is active.
    pub stops_running: bool,
    /// The targets are started again as part of the injection.
    pub restarts: bool,
    /// The fault is a batch of an upgrade.
    pub upgrades: bool,
    /// The targets' pods are removed.
    pub removes_pods: bool,
    /// The targets' containers are replaced, regardless of the fault's duration.
    pub replaces_containers: bool,
    /// The fault acts on the targets' cluster nodes.
    pub on_kube_nodes: bool,

    /// The fault acts on links.
    pub on_links: bool,
    /// Some links are cut, in at least one direction.
    pub cuts_links: bool,
    /// The fault cuts links between sets of nodes instead of isolating its targets. A node's connectivity then decides
    /// whether it must keep up, and all nodes must recover afterwards.
    pub partitions: bool,
    /// Packets are dropped.
    pub drops_packets: bool,
    /// The longest delay on any link, including jitter.
    pub max_delay: Ms,

    /// The targets cannot write. The state that they report meanwhile may never be persisted.
    pub blocks_writes: bool,
    /// The fault consumes disk space.
    pub consumes_disk: bool,
    /// The fault consumes memory.
    pub consumes_memory: bool,
    /// The targets misbehave. They are restarted if the misbehavior cannot be cleared.
    pub misbehaves: bool,
    /// The targets halt for an upgrade plan, which no heal can undo.
    pub halts_for_upgrade: bool,

    /// A target's process may exit without causing a finding.
    pub explains_exit: bool,
    /// A target may fail to respond to RPC without causing a finding.
    pub explains_rpc_failure: bool,

    /// The longest that the injection waits for grace periods and for Kubernetes.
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

    /// Returns whether the targets are at most slowed down: they still respond, take part in consensus and must recover
    /// from other faults.
    #[must_use]
    pub const fn only_degrades(&self) -> bool {
        !(self.offline || self.cuts_links || self.misbehaves)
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
            Disruption::Stress { cpu, memory } => {
                self.explains_rpc_failure |= *cpu > 0;
                self.consumes_memory |= *memory > 0;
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
                self.explains_exit |= crate::misbehave::name_in(behavior) == "crash";
                self.waits_for_height |= behavior.contains('@');
            }
            Disruption::Halt(_) => {
                self.offline = true;
                self.halts_for_upgrade = true;
                self.waits_for_height = true;
            }
        }
    }

    fn add_process_action(&mut self, action: ProcessAction) {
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
                self.terminate(REMOVAL_TIMEOUT + grace);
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
                self.terminate(DRAIN_TIMEOUT + REMOVAL_TIMEOUT);
                self.may_stay_online = true;
                self.removes_pods = true;
                self.replaces_containers = true;
            }
            KubeNodeAction::Fail(outage) => {
                self.terminate(OUTAGE_TIMEOUT);
                self.stops_running = true;
                self.replaces_containers |= outage == Outage::Stop;
            }
        }
    }

    /// Adds the impact of terminating the targets' processes, which may take up to `time`.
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
