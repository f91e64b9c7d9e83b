//! The desired state of all nodes and links: the combined effect of all active faults.
//!
//! A node is down while any fault keeps it down, and a link is cut while any fault cuts it. Latencies and stressors add
//! up, delivery probabilities multiply, and the lowest rate limit applies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use trialnet_backend::LinkState;
use trialnet_model::fault::clock::ClockSkew;
use trialnet_model::fault::disk::DiskFault;
use trialnet_model::fault::dns::DnsFault;
use trialnet_model::fault::link::{LinkId, LinkShape, PacketShape};
use trialnet_model::fault::misbehave;
use trialnet_model::fault::port::{PortShape, PortShapes};
use trialnet_model::{
    Disruption, Impairment, KubeNodeAction, Ms, NodeName, OnRestart, ProcessAction, StepId, Stress, VolumeCondition,
};

use super::state::{ActiveFault, ImpairedLinks, State};

/// The misbehaviors in which a devnode gives no valid response.
const UNRESPONSIVE_BEHAVIORS: [&str; 7] = [
    "crash",
    "hang",
    "garbage",
    "endless-body",
    "half-body",
    "wrong-types",
    "redirect",
];

/// The state of all nodes and links that the active faults require.
#[derive(Debug, Default)]
pub(super) struct DesiredState {
    nodes: BTreeMap<NodeName, DesiredNode>,
    /// The links that are cut or delayed.
    pub(super) shapes: BTreeMap<LinkId, LinkShape>,
    /// The packet loss and rate limit of each link direction that has either, by sender and receiver.
    flows: BTreeMap<(NodeName, NodeName), PacketShape>,
}

/// The desired state of a node's processes. If faults disagree, the variant that is declared last wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DesiredRunState {
    Running,
    /// The processes may be down until Kubernetes restarts or reschedules the node.
    Restarting,
    Paused,
    Down,
    /// The node has not been started yet.
    #[default]
    Absent,
}

#[derive(Debug, Default)]
pub(super) struct DesiredNode {
    pub(super) run: DesiredRunState,
    /// The node's stressors, by fault ID.
    pub(super) stressors: BTreeMap<StepId, Stress>,
    pub(super) read_only: bool,
    pub(super) disk_faults: Vec<DiskFault>,
    pub(super) clock: ClockSkew,
    pub(super) dns: Option<DnsFault>,
    /// The combined faults of the node's ports, by port name.
    pub(super) ports: BTreeMap<String, PortShape>,
    /// The misbehaviors that active faults require of the node, including those whose start height is not reached yet.
    pub(super) misbehaviors: Vec<String>,
    /// Whether a fault prevents writes to the node's volume, which may make the node exit.
    write_blocked: bool,
    /// Whether the node's containers may be missing, because Kubernetes is replacing them or their cluster node failed.
    displaced: bool,
    /// Whether the node may still be down or paused by a fault that has ended but whose revert is still in progress.
    awaits_revert: bool,
}

static ABSENT: LazyLock<DesiredNode> = LazyLock::new(DesiredNode::default);

impl DesiredNode {
    fn add(&mut self, name: &str, fault: &ActiveFault) {
        for disruption in fault.fault.disruptions() {
            match disruption {
                _ if fault.auto_restarts => self.require(DesiredRunState::Restarting),
                Disruption::Process(ProcessAction::Kill | ProcessAction::Stop) if fault.started.contains(name) => {}
                Disruption::Process(ProcessAction::Kill | ProcessAction::Stop)
                | Disruption::KubeNode(KubeNodeAction::Fail(_)) => self.require(DesiredRunState::Down),
                Disruption::Process(ProcessAction::Pause) => self.require(DesiredRunState::Paused),
                Disruption::Process(ProcessAction::RemovePod(_)) | Disruption::KubeNode(KubeNodeAction::Drain) => {
                    self.require(DesiredRunState::Restarting);
                }
                Disruption::Stress { .. } | Disruption::Volume(VolumeCondition::Fill(_)) => {
                    let stressor = fault.fault.stressor().unwrap_or_default();
                    self.stressors.insert(fault.id().to_owned(), stressor);
                }
                Disruption::Volume(VolumeCondition::ReadOnly) => self.read_only = true,
                Disruption::DiskIo(disk) => self.disk_faults.push(disk.clone()),
                Disruption::Clock(skew) => self.clock = self.clock.with_fault(*skew, fault.injected_ms),
                Disruption::Dns(dns) => self.dns = Some(dns.clone()),
                Disruption::Port(port, shape) => {
                    let combined = self.ports.entry(port.clone()).or_default();
                    *combined = combined.combine(*shape);
                }
                Disruption::Misbehave { behavior, .. } => self.misbehaviors.push(behavior.clone()),
                Disruption::Process(ProcessAction::Restart | ProcessAction::Upgrade)
                | Disruption::KubeNode(KubeNodeAction::Cordon)
                | Disruption::Link(..)
                | Disruption::Twin { .. }
                | Disruption::DiscardWrites { .. }
                | Disruption::Halt(_) => {}
            }
        }
        self.write_blocked |= fault.impact.blocks_writes();
        self.displaced |=
            fault.auto_restarts || fault.impact.acts_on_kube_nodes() && fault.impact.terminates_processes();
    }

    /// Applies the run state that a fault requires, unless that of another fault takes precedence.
    fn require(&mut self, run: DesiredRunState) {
        self.run = self.run.max(run);
    }

    pub(super) fn is_running(&self) -> bool {
        self.run == DesiredRunState::Running
    }

    pub(super) fn is_paused(&self) -> bool {
        self.run == DesiredRunState::Paused
    }

    /// Returns whether the node should respond to RPC requests.
    pub(super) fn responds(&self) -> bool {
        self.is_running() && !self.write_blocked && !self.has_misbehavior(&UNRESPONSIVE_BEHAVIORS)
    }

    /// Returns whether the node's containers exist, even if their processes are paused or dead.
    pub(super) fn has_containers(&self) -> bool {
        self.run != DesiredRunState::Absent && !self.displaced
    }

    /// Returns whether the node's processes exist, and so have sockets.
    pub(super) fn has_processes(&self) -> bool {
        (self.is_running() || self.is_paused()) && !self.awaits_revert
    }

    /// Returns whether the node should accept connections from its peers.
    fn accepts_peers(&self) -> bool {
        self.is_running() && !self.awaits_revert && !self.write_blocked && !self.has_misbehavior(&["crash"])
    }

    fn has_misbehavior(&self, names: &[&str]) -> bool {
        self.misbehaviors
            .iter()
            .any(|behavior| names.contains(&misbehave::name_in(behavior)))
    }
}

impl DesiredState {
    /// Computes the desired state that results from the active faults for which `include` returns `true`.
    pub(super) fn new(state: &State, include: impl Fn(&ActiveFault) -> bool) -> Self {
        let mut desired = Self::default();
        for name in &state.present {
            desired.node_mut(name).run = DesiredRunState::Running;
        }
        for node in &state.plan.network.nodes {
            desired.node_mut(&node.name).clock.offset_ms = state.clock_offset_ms;
        }
        for fault in state.active.iter().filter(|fault| include(fault)) {
            for name in fault.remaining_targets() {
                desired.node_mut(&name).add(&name, fault);
            }
            for name in fault.fault.started_nodes() {
                // Link probes skip such a node if it is still starting, or must exit.
                desired.node_mut(&name).run = if fault.verified && fault.fault.expected_refusal().is_none() {
                    DesiredRunState::Running
                } else {
                    DesiredRunState::Restarting
                };
            }
            for impaired in fault.impaired.iter() {
                desired.impair(fault, impaired);
            }
        }
        for fault in &state.reverting {
            for name in fault.remaining_targets() {
                desired.node_mut(&name).awaits_revert |= fault.impact.terminates_processes() || fault.impact.pauses();
            }
        }
        desired
    }

    fn impair(&mut self, fault: &ActiveFault, impaired: &ImpairedLinks) {
        let links = fault.links_of(impaired);
        let (loss, rate) = match impaired.impairment {
            Impairment::Cut => {
                for link in links {
                    self.shape_mut(link, fault).cut = true;
                }
                return;
            }
            Impairment::Delay { latency, jitter } => {
                for link in links {
                    let shape = self.shape_mut(link, fault);
                    shape.latency = shape.latency + latency;
                    shape.jitter = shape.jitter + jitter;
                }
                return;
            }
            Impairment::OneWayCut => (1.0, None),
            Impairment::Anomaly { .. } => (0.0, None),
            Impairment::Loss { percent } => (percent / 100.0, None),
            Impairment::Rate(rate) => (0.0, Some(rate)),
        };
        for (from, to) in directions(links) {
            if impaired.impairment != Impairment::OneWayCut || impaired.set.contains_directed(&fault.targets, from, to)
            {
                let mut flow = self.flow(from, to);
                flow.loss = 1.0 - (1.0 - flow.loss) * (1.0 - loss);
                flow.rate = flow.rate.into_iter().chain(rate).min();
                if let Impairment::Anomaly { anomaly, percent } = impaired.impairment {
                    flow.anomalies
                        .insert(anomaly, 1.0 - (1.0 - flow.share(anomaly)) * (1.0 - percent / 100.0));
                }
                self.flows.insert((from.clone(), to.clone()), flow);
            }
        }
    }

    fn node_mut(&mut self, name: &NodeName) -> &mut DesiredNode {
        self.nodes.entry(name.to_owned()).or_default()
    }

    fn shape_mut(&mut self, link: &LinkId, fault: &ActiveFault) -> &mut LinkShape {
        let shape = self.shapes.entry(link.clone()).or_insert_with(|| LinkShape {
            link: link.clone(),
            cut: false,
            latency: Ms(0),
            jitter: Ms(0),
            drops: true,
        });
        // If a fault that survives restarts shares the link, this one is removed when the replacement is detected.
        shape.drops &= fault.fault.on_restart == OnRestart::Drop;
        shape
    }

    pub(super) fn node(&self, name: &str) -> &DesiredNode {
        self.nodes.get(name).unwrap_or(&ABSENT)
    }

    /// Returns the members of `nodes` whose desired state satisfies `matches`.
    pub(super) fn select(&self, nodes: &[NodeName], matches: impl Fn(&DesiredNode) -> bool) -> Vec<NodeName> {
        nodes.iter().filter(|node| matches(self.node(node))).cloned().collect()
    }

    /// Returns the desired packet loss and rate limit for traffic from one node to another.
    pub(super) fn flow(&self, from: &NodeName, to: &NodeName) -> PacketShape {
        let pair = (from.clone(), to.clone());
        let impaired = self.flows.get(&pair).cloned();
        impaired.unwrap_or(PacketShape {
            from: pair.0,
            to: pair.1,
            loss: 0.0,
            rate: None,
            anomalies: BTreeMap::new(),
        })
    }

    pub(super) fn is_cut(&self, link: &LinkId) -> bool {
        self.shapes.get(link).is_some_and(|shape| shape.cut)
    }

    /// Returns whether either direction of a link has packet loss, a packet anomaly or a rate limit.
    pub(super) fn has_packet_fault(&self, link: &LinkId) -> bool {
        directions([link])
            .into_iter()
            .any(|(from, to)| self.flows.contains_key(&(from.clone(), to.clone())))
    }

    /// Returns those of `links` whose ends are both up.
    pub(super) fn live_links(&self, mut links: Vec<LinkId>) -> Vec<LinkId> {
        // A probe's new connection needs the name of the dialed node.
        links.retain(|link| self.node(&link.from).dns.is_none());
        links.retain(|link| self.node(&link.from).accepts_peers() && self.node(&link.to).accepts_peers());
        links
    }

    /// Returns those of `links` whose ends are both up and that no fault affects.
    pub(super) fn healthy_links(&self, mut links: Vec<LinkId>) -> Vec<LinkId> {
        links.retain(|link| !self.shapes.contains_key(link) && !self.has_packet_fault(link));
        self.live_links(links)
    }

    pub(super) fn port_shapes(&self) -> PortShapes {
        let mut shapes = PortShapes::new();
        for (name, node) in &self.nodes {
            for (port, shape) in &node.ports {
                shapes.insert((name.clone(), port.clone()), *shape);
            }
        }
        shapes
    }

    pub(super) fn link_state(&self) -> LinkState {
        LinkState {
            shapes: self.shapes.values().cloned().collect(),
            packets: self.flows.values().cloned().collect(),
        }
    }
}

/// Returns both directions of each link, as sender and receiver.
pub(super) fn directions<'a>(links: impl IntoIterator<Item = &'a LinkId>) -> BTreeSet<(&'a NodeName, &'a NodeName)> {
    links
        .into_iter()
        .flat_map(|link| [(&link.from, &link.to), (&link.to, &link.from)])
        .collect()
}
