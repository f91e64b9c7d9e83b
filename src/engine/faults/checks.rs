//! The checks that compare the nodes and links that a fault touches with their desired state.

use std::collections::BTreeMap;
use std::sync::Arc;

use trialnet_model::fault::clock::{ClockSkew, SKEW_VERIFY_TIMEOUT};
use trialnet_model::fault::disk::DiskFault;
use trialnet_model::fault::dns::DnsFault;
use trialnet_model::fault::link::{Handshakes, LinkId, PacketShape, TYPICAL_MTU, rate_queue};
use trialnet_model::fault::port::PortShape;
use trialnet_model::record::evidence::Evidence;
use trialnet_model::{
    Capability, Disruption, FaultDuration, Impairment, KubeNodeAction, Ms, NodeName, PacketAnomaly, Plan,
    ProcessAction, StepId, Stress, VolumeCondition,
};
use trialnet_tasks::try_join_all;

use super::FaultController;
use super::desired::{DesiredNode, DesiredState, directions};
use super::state::{ActiveFault, State};
use super::twins::TwinCheck;
use crate::links::{connects, link_ids};
use crate::probe::{
    DelayedLink, MIN_MEASURABLE_DELAY, PortCheck, ProbeFailure, Probed, SampleSize, VERIFY_TIMEOUT, count_trips,
    poll_probe,
};

/// The timeout for verifying link delays. It is long because measurements are inconclusive while the host is busy.
const DELAY_VERIFY_TIMEOUT: Ms = Ms::secs(10);
/// How often to repeat a failed verification if another fault that began in the meantime could be the cause.
const MAX_REVERIFICATIONS: u32 = 3;
/// Links with more latency than this are skipped when measuring throughput.
const MAX_THROUGHPUT_LATENCY: Ms = Ms(250);
/// The most latency that a probe waits for when it tests whether a link delivers bytes, so that it stays short.
const MAX_PROBED_LATENCY: Ms = Ms::secs(2);

/// An expected state of nodes or links, which a probe verifies.
#[derive(Debug)]
pub(super) enum ProbeCheck {
    /// The [`NodeCheck`] holds for each of these nodes.
    Nodes(Vec<NodeName>, NodeCheck),
    /// The cluster nodes that the fault with this ID targets are disrupted or, once it is reverted, schedulable again.
    KubeNodes(StepId),
    /// No bytes pass over these links, which other faults delay by at most this much.
    Cut(Vec<LinkId>, Ms),
    /// These links, which the fault must not cut and other faults delay by at most this much, still deliver bytes.
    Spared(Vec<LinkId>, Ms),
    /// A new connection over each link delivers its first byte.
    Open {
        /// Each link with its time limit; zero means no time limit.
        links: Vec<(LinkId, Ms)>,
        /// The longest latency that other faults add to these links, in each direction.
        latency: Ms,
    },
    /// The links in the first list have the requested delay, and the links in the second list have none.
    Delayed(Vec<DelayedLink>, Vec<LinkId>, SampleSize),
    /// Each of these link directions loses the requested share of its packets.
    Loss(Vec<PacketShape>, SampleSize),
    /// Each rate-limited direction of a link stays within its limit.
    RateLimits(Vec<PacketShape>),
    /// The throughput in these link directions exceeds the given former rate limit (bits per second).
    Unthrottled(Vec<PacketShape>, u64),
    /// In each of these link directions, the requested share of packets has the anomaly.
    Anomaly(Vec<PacketShape>, PacketAnomaly, SampleSize),
}

/// A property that a probe verifies on a single node.
#[derive(Debug)]
pub(super) enum NodeCheck {
    /// The named component has exited or, with `None`, all of the node's processes have.
    Gone(Option<String>),
    Paused,
    Resumed,
    Unreachable,
    /// The node runs and responds to RPC.
    Responds,
    /// The node runs and responds to RPC. While it waits for that, the check restarts any component that has exited.
    Recovers,
    /// The stressor of the fault with this ID consumes the requested resources.
    Stressed(StepId, Stress),
    /// The stressor of the fault with this ID is no longer running.
    Unstressed(StepId),
    /// The node's volume is read-only if `true`, and otherwise writable.
    ReadOnly(bool),
    Misbehaves(String),
    /// The node's clock has the `expected` skew, and not the `previous` one from before the injection or revert.
    Clock {
        expected: ClockSkew,
        previous: ClockSkew,
    },
    /// The node's disk has this fault.
    DiskFaulty(DiskFault),
    /// The node's disk no longer has the first fault, but may have the others.
    DiskHealed(DiskFault, Vec<DiskFault>),
    /// Of the marker files in the node's home, only the synced one has its content.
    WritesDiscarded,
    /// The node's lookups have the fault's result if `true`, and otherwise do not.
    Dns(DnsFault, bool),
    Twin(TwinCheck),
    Port(PortCheck),
}

/// The occasion on which an active fault is checked. It determines how thorough and how intrusive the checks are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The fault has just been injected. Probes take full samples, and also check the links that it must not affect.
    Injection,
    /// A periodic recheck. It skips the rate limit probe, whose flood of packets would disturb the chain.
    Periodic,
    /// The fault is about to be reverted. Probes check only the links that it affects.
    Final,
    /// The run has findings, so the fault is checked to rule out that it stopped working or affected non-target nodes.
    Finding,
}

/// Derives the `ProbeCheck`s that verify one fault's effect or revert from the desired state of the nodes and links.
pub(super) struct ProbeChecks<'a> {
    state: &'a State,
    desired: DesiredState,
    fault: &'a ActiveFault,
}

impl<'a> ProbeChecks<'a> {
    /// Returns the checks that verify an active fault's effect.
    pub(super) fn of_effect(state: &'a State, fault: &'a ActiveFault, occasion: Occasion) -> Vec<ProbeCheck> {
        // The replacement is verified separately, and the node is down only briefly.
        if fault.auto_restarts {
            return Vec::new();
        }
        let this = Self {
            state,
            desired: state.desired(),
            fault,
        };
        let mut checks = this.link_effect(occasion);
        for disruption in fault.fault.disruptions() {
            checks.extend(this.node_effect(disruption, occasion));
        }
        checks
    }

    /// Returns the checks that verify the revert of a fault on all its targets.
    pub(super) fn of_revert(state: &State, fault: &ActiveFault, handshakes: &Handshakes) -> Vec<ProbeCheck> {
        let mut fault = fault.clone();
        fault.dropped.clear();
        let this = ProbeChecks {
            state,
            desired: state.desired(),
            fault: &fault,
        };
        let mut checks = this.link_revert(handshakes);
        for disruption in fault.fault.disruptions() {
            checks.extend(this.node_revert(disruption));
        }
        checks
    }

    /// Returns a [`ProbeCheck`] that applies `check` to each target that the fault still affects and whose desired
    /// state satisfies `matches`.
    fn on(&self, matches: impl Fn(&DesiredNode) -> bool, check: NodeCheck) -> ProbeCheck {
        ProbeCheck::Nodes(self.desired.select(&self.fault.remaining_targets(), matches), check)
    }

    /// Like [`Self::on`], for the targets that should respond to RPC.
    fn on_responding(&self, check: NodeCheck) -> ProbeCheck {
        self.on(DesiredNode::responds, check)
    }

    /// Like [`Self::on`], but derives the check of each target from its name.
    fn on_each(&self, matches: impl Fn(&DesiredNode) -> bool, check: impl Fn(&str) -> NodeCheck) -> Vec<ProbeCheck> {
        let mut checks = Vec::new();
        for node in self.desired.select(&self.fault.remaining_targets(), matches) {
            let check = check(&node);
            checks.push(ProbeCheck::Nodes(vec![node], check));
        }
        checks
    }

    /// Returns the checks that `port` of each running target has its desired state, without the `reverted` fault.
    fn on_port(&self, port: &str, reverted: Option<PortShape>) -> Vec<ProbeCheck> {
        self.on_each(DesiredNode::responds, |node| {
            NodeCheck::Port(PortCheck {
                port: port.to_owned(),
                expected: self.desired.node(node).ports.get(port).copied().unwrap_or_default(),
                reverted,
            })
        })
    }

    fn node_effect(&self, disruption: &Disruption, occasion: Occasion) -> Vec<ProbeCheck> {
        let ActiveFault { fault, started, .. } = self.fault;
        let is_injection = occasion == Occasion::Injection;
        vec![match disruption {
            Disruption::Process(ProcessAction::Kill | ProcessAction::Stop | ProcessAction::RemovePod(_)) => {
                let stays_down = is_injection || fault.duration != FaultDuration::UntilKubeletRestart;
                let mut down = self.fault.targets.clone();
                down.retain(|node| stays_down && !started.contains(node));
                ProbeCheck::Nodes(down, NodeCheck::Gone(fault.component.clone()))
            }
            // A node that another fault keeps down is not paused.
            Disruption::Process(ProcessAction::Pause) => self.on(DesiredNode::is_paused, NodeCheck::Paused),
            Disruption::Stress { .. } | Disruption::Volume(VolumeCondition::Fill(_)) => {
                let stressed = NodeCheck::Stressed(fault.id.clone(), fault.stressor().unwrap_or_default());
                self.on(DesiredNode::has_containers, stressed)
            }
            Disruption::Volume(VolumeCondition::ReadOnly) => {
                self.on(DesiredNode::has_containers, NodeCheck::ReadOnly(true))
            }
            Disruption::KubeNode(KubeNodeAction::Cordon | KubeNodeAction::Drain) => {
                ProbeCheck::KubeNodes(fault.id.clone())
            }
            Disruption::KubeNode(KubeNodeAction::Fail(_)) => {
                return vec![
                    ProbeCheck::KubeNodes(fault.id.clone()),
                    self.on(|_| true, NodeCheck::Unreachable),
                ];
            }
            Disruption::Misbehave { behavior, .. } => {
                self.on(|_| is_injection, NodeCheck::Misbehaves(behavior.clone()))
            }
            Disruption::DiskIo(disk) => self.on(DesiredNode::has_containers, NodeCheck::DiskFaulty(disk.clone())),
            Disruption::DiscardWrites { .. } => self.on(|_| is_injection, NodeCheck::WritesDiscarded),
            Disruption::Dns(dns) => self.on(DesiredNode::has_containers, NodeCheck::Dns(dns.clone(), true)),
            Disruption::Port(port, _) => return self.on_port(port, None),
            Disruption::Clock(_) => {
                let without = DesiredState::new(self.state, |other| *other.id() != fault.id);
                return self.on_each(DesiredNode::responds, |node| NodeCheck::Clock {
                    expected: self.desired.node(node).clock,
                    previous: without.node(node).clock,
                });
            }
            Disruption::Twin { .. } => {
                let check = TwinCheck::of(self.fault);
                // One check is enough, because the judge reports a later exit.
                let is_due = if check.is_deferred() {
                    occasion == Occasion::Final
                } else {
                    is_injection
                };
                self.on(|_| is_due, NodeCheck::Twin(check))
            }
            Disruption::Process(ProcessAction::Restart | ProcessAction::Upgrade)
            | Disruption::Link(..)
            | Disruption::Halt(_) => return Vec::new(),
        }]
    }

    fn node_revert(&self, disruption: &Disruption) -> Vec<ProbeCheck> {
        let id = self.fault.id().to_owned();
        match disruption {
            // Nodes that Kubernetes restarts are not paused again; the pause's own recheck detects that.
            _ if self.fault.auto_restarts => vec![self.on_responding(NodeCheck::after_auto_restart(self.fault))],
            Disruption::Process(ProcessAction::Pause) => vec![
                self.on_responding(NodeCheck::Resumed),
                self.on_responding(NodeCheck::Responds),
            ],
            Disruption::Stress { .. } => vec![
                self.on(DesiredNode::has_containers, NodeCheck::Unstressed(id)),
                self.on_responding(NodeCheck::Responds),
            ],
            Disruption::Volume(VolumeCondition::Fill(_)) => vec![
                self.on(DesiredNode::has_containers, NodeCheck::Unstressed(id)),
                self.on_responding(NodeCheck::Recovers),
            ],
            Disruption::Volume(VolumeCondition::ReadOnly) => vec![
                self.on(
                    |node| node.has_containers() && !node.read_only,
                    NodeCheck::ReadOnly(false),
                ),
                self.on_responding(NodeCheck::Recovers),
            ],
            Disruption::KubeNode(KubeNodeAction::Cordon) => vec![ProbeCheck::KubeNodes(id)],
            Disruption::Twin { .. } => vec![ProbeCheck::Nodes(
                self.fault.fault.started_nodes(),
                NodeCheck::Gone(None),
            )],
            Disruption::Process(
                ProcessAction::Kill
                | ProcessAction::Stop
                | ProcessAction::RemovePod(_)
                | ProcessAction::Restart
                | ProcessAction::Upgrade,
            )
            | Disruption::KubeNode(KubeNodeAction::Drain | KubeNodeAction::Fail(_))
            | Disruption::Misbehave { .. }
            | Disruption::Halt(_) => vec![
                self.on(DesiredNode::is_paused, NodeCheck::Paused),
                self.on_responding(NodeCheck::Responds),
            ],
            Disruption::DiskIo(disk) => {
                let mut checks = self.on_each(DesiredNode::has_containers, |node| {
                    NodeCheck::DiskHealed(disk.clone(), self.desired.node(node).disk_faults.clone())
                });
                // An I/O error may have made the node exit.
                if disk.error.is_some() {
                    checks.push(self.on_responding(NodeCheck::Recovers));
                }
                checks
            }
            Disruption::Clock(skew) => self.on_each(DesiredNode::responds, |node| {
                let expected = self.desired.node(node).clock;
                let previous = match self.fault.adopted_offset_ms {
                    // The target's clock stays as it is, so the probe tells it apart from one that was set back.
                    Some(offset) => ClockSkew {
                        offset_ms: expected.offset_ms - offset,
                        ..expected
                    },
                    None => expected.with_fault(*skew, self.fault.injected_ms),
                };
                NodeCheck::Clock { expected, previous }
            }),
            Disruption::Dns(dns) => vec![self.on(DesiredNode::has_containers, NodeCheck::Dns(dns.clone(), false))],
            Disruption::Port(port, shape) => self.on_port(port, Some(*shape)),
            Disruption::Link(..) | Disruption::DiscardWrites { .. } => Vec::new(),
        }
    }

    fn link_effect(&self, occasion: Occasion) -> Vec<ProbeCheck> {
        // One set of checks covers all links with the same kind of impairment.
        let mut kinds: Vec<Impairment> = self.fault.impaired.iter().map(|links| links.impairment).collect();
        kinds.dedup_by_key(|kind| std::mem::discriminant(kind));
        kinds
            .into_iter()
            .flat_map(|kind| self.impairment_effect(kind, occasion))
            .collect()
    }

    fn impairment_effect(&self, kind: Impairment, occasion: Occasion) -> Vec<ProbeCheck> {
        let is_injection = occasion == Occasion::Injection;
        let samples = if is_injection {
            SampleSize::Full
        } else {
            SampleSize::Quick
        };
        match kind {
            Impairment::Cut if occasion == Occasion::Final => vec![self.cut()],
            Impairment::Cut => vec![self.cut(), self.not_cut()],
            Impairment::OneWayCut if is_injection => vec![self.cut(), self.not_cut(), self.loss_on_all_links()],
            Impairment::Loss { .. } if is_injection => vec![self.loss_on_all_links()],
            Impairment::OneWayCut | Impairment::Loss { .. } => vec![ProbeCheck::Loss(self.own_flows(), samples)],
            Impairment::Delay { .. } => {
                let spared = if is_injection { self.spared_links() } else { Vec::new() };
                vec![ProbeCheck::Delayed(self.delays(), spared, samples)]
            }
            Impairment::Anomaly { anomaly, .. } => vec![ProbeCheck::Anomaly(self.own_flows(), anomaly, samples)],
            Impairment::Rate(_) if occasion == Occasion::Periodic => Vec::new(),
            Impairment::Rate(_) => {
                let mut checks = vec![ProbeCheck::RateLimits(self.own_flows())];
                if is_injection {
                    checks.extend(self.not_throttled());
                }
                checks
            }
        }
    }

    /// Returns the check that no bytes pass over the links that the fault cuts.
    fn cut(&self) -> ProbeCheck {
        let links = self.desired.live_links(self.fault.links(Impairment::is_cut));
        let shapes = links.iter().filter_map(|link| self.desired.shapes.get(link));
        let latency = shapes.map(|shape| shape.latency + shape.jitter).max();
        ProbeCheck::Cut(links, latency.unwrap_or_default().min(MAX_PROBED_LATENCY))
    }

    /// Returns the check that a cut has left the healthy and the delayed links open.
    fn not_cut(&self) -> ProbeCheck {
        let delayed = self.only_delayed(self.all_links());
        let latency = delayed.values().copied().max().unwrap_or_default();
        let mut links = self.spared_links();
        links.extend(delayed.into_keys());
        ProbeCheck::Spared(links, latency)
    }

    /// Returns the check that a rate limit has left the other links alone; `None` if there is nothing to probe.
    fn not_throttled(&self) -> Option<ProbeCheck> {
        if !probes_streams(&self.state.plan) {
            return Some(self.loss_on_all_links());
        }
        let spared = self.spared_links();
        if spared.is_empty() {
            return None;
        }
        let links = spared.into_iter().map(|link| (link, Ms(0))).collect();
        Some(ProbeCheck::Open { links, latency: Ms(0) })
    }

    fn loss_on_all_links(&self) -> ProbeCheck {
        ProbeCheck::Loss(self.flows(self.all_links()), SampleSize::Full)
    }

    fn all_links(&self) -> Vec<LinkId> {
        link_ids(&self.state.plan, &self.state.plan.fault_links())
    }

    /// Returns the links that can be probed and that no fault affects.
    fn spared_links(&self) -> Vec<LinkId> {
        self.desired.healthy_links(self.all_links())
    }

    /// Returns the [`Self::flows`] of the links that the fault affects.
    fn own_flows(&self) -> Vec<PacketShape> {
        self.flows(self.fault.links(|_| true))
    }

    fn link_revert(&self, handshakes: &Handshakes) -> Vec<ProbeCheck> {
        let mut checks = Vec::new();
        let mut former_delays = BTreeMap::new();
        for impaired in self.fault.impaired.iter() {
            match impaired.impairment {
                Impairment::Cut => {}
                // A link that still has the fault's minimum latency is not healed.
                Impairment::Delay { latency, jitter } => {
                    let least = latency.since(jitter).max(Ms(1));
                    former_delays.extend(self.fault.links_of(impaired).map(|link| (link, least)));
                }
                Impairment::OneWayCut | Impairment::Loss { .. } => {
                    checks.push(ProbeCheck::Loss(self.own_flows(), SampleSize::Full))
                }
                Impairment::Anomaly { anomaly, .. } => {
                    checks.push(ProbeCheck::Anomaly(self.own_flows(), anomaly, SampleSize::Full))
                }
                Impairment::Rate(rate) => {
                    let mut flows = self.own_flows();
                    checks.push(ProbeCheck::RateLimits(flows.clone()));
                    flows.retain(|flow| !self.has_high_latency(flow));
                    checks.push(ProbeCheck::Unthrottled(flows, rate));
                }
            }
        }
        if self.fault.impact.acts_on_links() {
            checks.push(self.reopened(&former_delays, handshakes));
        }
        checks
    }

    /// Returns the check that the fault's links deliver bytes again, and faster than with their `former_delays`.
    fn reopened(&self, former_delays: &BTreeMap<&LinkId, Ms>, handshakes: &Handshakes) -> ProbeCheck {
        let healthy = self.desired.healthy_links(self.fault.links(|_| true));
        // The rechecks of a remaining delay tolerate slow connections, so they would not detect a failed revert.
        let held_up = self
            .fault
            .links(|kind| kind.is_cut() || matches!(kind, Impairment::Delay { .. }));
        let delayed = self.only_delayed(held_up);
        let mut links = Vec::new();
        for link in healthy.into_iter().chain(delayed.keys().cloned()) {
            let mut bound = former_delays.get(&link).copied().unwrap_or_default();
            // The probe does not enforce a bound below this minimum.
            if bound >= MIN_MEASURABLE_DELAY {
                let trips = count_trips(link.find_handshake(handshakes).is_some());
                bound = bound + delayed.get(&link).copied().unwrap_or_default() * trips;
            }
            links.push((link, bound));
        }
        let latency = delayed.values().copied().max().unwrap_or_default();
        ProbeCheck::Open { links, latency }
    }

    /// Returns those of `links` that can be probed and that faults only delay, each with its longest latency.
    fn only_delayed(&self, links: Vec<LinkId>) -> BTreeMap<LinkId, Ms> {
        let mut delayed = BTreeMap::new();
        for link in self.desired.live_links(links) {
            let Some(shape) = self.desired.shapes.get(&link) else {
                continue;
            };
            let latency = shape.latency + shape.jitter;
            if !shape.cut && !self.desired.has_packet_fault(&link) && latency <= MAX_PROBED_LATENCY {
                delayed.insert(link, latency);
            }
        }
        delayed
    }

    /// Returns the desired packet loss and rate limit for both directions of each link that can be probed.
    fn flows(&self, mut links: Vec<LinkId>) -> Vec<PacketShape> {
        links.retain(|link| !(probes_streams(&self.state.plan) && self.desired.is_cut(link)));
        let live = self.desired.live_links(links);
        directions(&live)
            .into_iter()
            .map(|(from, to)| self.desired.flow(from, to))
            .collect()
    }

    fn has_high_latency(&self, flow: &PacketShape) -> bool {
        let mut shapes = self.desired.shapes.values();
        shapes.any(|shape| {
            shape.latency + shape.jitter > MAX_THROUGHPUT_LATENCY && connects(&shape.link, &flow.from, &flow.to)
        })
    }

    /// Returns the minimum and maximum delay that a probe may measure on each link that the fault delays. Delays of
    /// overlapping faults add up, but the minimum leaves out other faults that could expire during the probe.
    ///
    /// A probe takes at least a round trip. The minimum counts the other delays twice, because they would otherwise
    /// reach it without this fault.
    fn delays(&self) -> Vec<DelayedLink> {
        let id = self.fault.id();
        let lasting = DesiredState::new(self.state, |other| other.id() == id || !has_duration(other));
        let others = DesiredState::new(self.state, |other| other.id() != id && !has_duration(other));
        let links = self.fault.links(|kind| matches!(kind, Impairment::Delay { .. }));
        let mut delays = Vec::new();
        for link in self.desired.live_links(links) {
            let (Some(now), Some(lasting)) = (self.desired.shapes.get(&link), lasting.shapes.get(&link)) else {
                continue;
            };
            let flows: Vec<_> = directions([&link])
                .into_iter()
                .map(|(from, to)| self.desired.flow(from, to))
                .collect();
            if now.cut || flows.iter().any(|flow| flow.loss >= 1.0) {
                continue;
            }
            // On a rate-limited link, a full packet also waits in the queue.
            let queueing = flows.iter().filter_map(|flow| flow.rate).map(queueing_delay).max();
            let of_others = others.shapes.get(&link).map(|shape| shape.latency.since(shape.jitter));
            delays.push(DelayedLink {
                link,
                min: lasting.latency.since(lasting.jitter) + of_others.unwrap_or_default(),
                max: now.latency + now.jitter + queueing.unwrap_or_default(),
                may_retransmit: flows.iter().any(|flow| flow.loss > 0.0 || !flow.anomalies.is_empty()),
            });
        }
        delays
    }
}

fn has_duration(fault: &ActiveFault) -> bool {
    matches!(fault.fault.duration, FaultDuration::For(_))
}

/// Returns how long a packet waits in the full queue of a link that is limited to `rate` bits per second.
fn queueing_delay(rate: u64) -> Ms {
    Ms(rate_queue(rate) * TYPICAL_MTU * 8000 / rate.max(1))
}

impl NodeCheck {
    /// Returns the check that verifies that Kubernetes has restarted a target.
    ///
    /// If the fault killed only one component, another component's process may exit while its container keeps running.
    /// The kubelet does not restart that process, so the check is then [`Self::Recovers`], which does.
    pub(super) fn after_auto_restart(fault: &ActiveFault) -> Self {
        if fault.fault.component.is_some() {
            Self::Recovers
        } else {
            Self::Responds
        }
    }
}

/// Returns whether the backend measures loss and throughput with TCP streams instead of datagrams. Such a probe cannot
/// run on a link that is cut.
pub(super) fn probes_streams(plan: &Plan) -> bool {
    !plan.network_has(Capability::NodeAgent)
}

impl FaultController {
    /// Runs the checks in order, and returns their evidence or the first failure. If `limit` is set, it overrides
    /// [`VERIFY_TIMEOUT`] and [`DELAY_VERIFY_TIMEOUT`].
    pub(super) async fn verify(self: &Arc<Self>, checks: &[ProbeCheck], limit: Option<Ms>) -> Probed {
        let prober = &self.prober;
        let timeout = limit.unwrap_or(VERIFY_TIMEOUT);
        let delay_timeout = limit.unwrap_or(DELAY_VERIFY_TIMEOUT);
        let mut evidence = Vec::new();
        for check in checks {
            evidence.extend(match check {
                ProbeCheck::Nodes(nodes, check @ NodeCheck::Clock { .. }) => {
                    self.verify_nodes(nodes, check, limit.unwrap_or(SKEW_VERIFY_TIMEOUT))
                        .await?
                }
                ProbeCheck::Nodes(nodes, check) => self.verify_nodes(nodes, check, timeout).await?,
                ProbeCheck::KubeNodes(fault) => poll_probe(timeout, || prober.check_kube_nodes(fault)).await?,
                ProbeCheck::Cut(links, latency) => prober.verify_cut(links, *latency, timeout).await?,
                ProbeCheck::Spared(links, latency) => prober.verify_spared(links, *latency, timeout).await?,
                ProbeCheck::Open { links, latency } if links.iter().any(|(_, bound)| *bound > Ms(0)) => {
                    prober.verify_open(links, *latency, delay_timeout).await?
                }
                ProbeCheck::Open { links, latency } => prober.verify_open(links, *latency, timeout).await?,
                ProbeCheck::Delayed(links, spared, samples) => {
                    prober.verify_delay(links, spared, *samples, delay_timeout).await?
                }
                ProbeCheck::Loss(flows, samples) => prober.verify_loss(flows, *samples, timeout).await?,
                ProbeCheck::Anomaly(flows, anomaly, samples) => {
                    prober.verify_anomaly(flows, *anomaly, *samples, timeout).await?
                }
                ProbeCheck::RateLimits(flows) => prober.verify_rate_limit(flows, timeout).await?,
                ProbeCheck::Unthrottled(flows, rate) => prober.verify_unthrottled(flows, *rate, timeout).await?,
            });
        }
        Ok(evidence)
    }

    /// Runs `checks`. `changes_begun` is the number of injections and reverts that had begun when they were derived.
    ///
    /// If they fail and another change has begun since, runs the checks that `rederive` returns for the current state.
    /// `rederive` returns `None` if another change cannot explain the failure.
    pub(super) async fn verify_across_changes(
        self: &Arc<Self>,
        checks: &[ProbeCheck],
        mut changes_begun: u64,
        rederive: impl Fn(&State, &ProbeFailure) -> Option<Vec<ProbeCheck>>,
    ) -> Probed {
        let mut probed = self.verify(checks, None).await;
        for _ in 0..MAX_REVERIFICATIONS {
            let Err(failure) = &probed else { break };
            if self.changes.begun() == changes_begun {
                break;
            }
            changes_begun = self.changes.begun();
            let current = self.update(|state| rederive(state, failure));
            let Some(current) = current else { break };
            probed = self.verify(&current, None).await;
        }
        probed
    }

    /// Verifies a check on all `nodes` concurrently.
    pub(super) async fn verify_nodes(self: &Arc<Self>, nodes: &[NodeName], check: &NodeCheck, timeout: Ms) -> Probed {
        let probes = nodes.iter().map(|node| self.verify_node(node, check, timeout));
        Ok(try_join_all(probes).await?.concat())
    }

    /// Waits until a node responds, or until only a later step can make it respond: it has exited at an upgrade height,
    /// or it waits for a quorum. Calls `on_down` whenever a component is down.
    async fn wait_for_start(&self, node: &NodeName, on_down: impl Fn(&NodeName)) -> Probed {
        let lacks_quorum = async {
            tokio::time::sleep(VERIFY_TIMEOUT.duration()).await;
            let name = node.to_owned();
            self.engine
                .wait_for_condition(move |judge| judge.view().awaits_quorum(&name))
                .await;
        };
        let name = node.to_owned();
        tokio::select! {
            biased;
            probed = self.prober.wait_for_rpc(node, self.plan.timeouts.start, on_down) => probed,
            () = lacks_quorum => Ok(vec![Evidence::AwaitsQuorum { node: node.to_owned() }]),
            height = self.engine.wait_for(move |judge| judge.view().halted_at_start(&name)) => {
                Ok(vec![Evidence::HaltedAtStart { node: node.to_owned(), height }])
            }
        }
    }

    async fn verify_node(self: &Arc<Self>, node: &NodeName, check: &NodeCheck, timeout: Ms) -> Probed {
        let prober = &self.prober;
        match check {
            NodeCheck::Gone(component) => poll_probe(timeout, || prober.check_gone(node, component.as_deref())).await,
            NodeCheck::Paused => poll_probe(timeout, || prober.check_paused(node)).await,
            NodeCheck::Resumed => poll_probe(timeout, || prober.check_resumed(node)).await,
            NodeCheck::Unreachable => poll_probe(timeout, || prober.check_unreachable(node, false)).await,
            NodeCheck::Responds => self.wait_for_start(node, |_| {}).await,
            NodeCheck::Recovers => self.wait_for_start(node, |node| self.start_components(node)).await,
            NodeCheck::Stressed(fault, stress) => prober.verify_stress(node, fault, *stress, timeout).await,
            NodeCheck::Unstressed(fault) => poll_probe(timeout, || prober.check_unstressed(node, fault)).await,
            NodeCheck::ReadOnly(read_only) => poll_probe(timeout, || prober.check_volume(node, *read_only)).await,
            NodeCheck::Clock { expected, previous } => {
                poll_probe(timeout, || prober.check_clock(node, *expected, *previous)).await
            }
            NodeCheck::DiskFaulty(fault) => poll_probe(timeout, || prober.check_disk_fault(node, fault)).await,
            NodeCheck::DiskHealed(fault, others) => {
                poll_probe(timeout, || prober.check_disk_healed(node, fault, others)).await
            }
            NodeCheck::WritesDiscarded => poll_probe(timeout, || prober.check_markers(node)).await,
            NodeCheck::Dns(fault, is_active) => poll_probe(timeout, || prober.check_dns(node, fault, *is_active)).await,
            NodeCheck::Port(check) => poll_probe(timeout, || prober.check_port(node, check)).await,
            NodeCheck::Twin(check) => self.check_twin(node, *check, timeout).await,
            NodeCheck::Misbehaves(behavior) => prober.verify_misbehavior(node, behavior, self.plan.timeouts.run).await,
        }
    }
}
