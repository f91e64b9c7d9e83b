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
    ProcessAction, Stress, VolumeCondition,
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
    KubeNodes(String),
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
    Stressed(String, Stress),
    /// The stressor of the fault with this ID is no longer running.
    Unstressed(String),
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

    /// Like [`Self::on`], but derives the check of each target from its name.
    fn on_each(&self, matches: impl Fn(&DesiredNode) -> bool, check: impl Fn(&str) -> NodeCheck) -> Vec<ProbeCheck> {
        let nodes = self
            .desired
            .select(&self.fault.remaining_targets(), matches)
            .into_iter();
        nodes
            .map(|node| ProbeCheck::Nodes(vec![node.clone()], check(&node)))
            .collect()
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
        let (fault, started) = (&self.fault.fault, &self.fault.started);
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
                let without = DesiredState::new(self.state, |other| other.id() != fault.id);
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
        let id = || self.fault.id().to_owned();
        let up = |check| self.on(DesiredNode::responds, check);
        let unstressed = || self.on(DesiredNode::has_containers, NodeCheck::Unstressed(id()));
        match disruption {
            // Nodes that Kubernetes restarts are not paused again; the pause's own recheck detects that.
            _ if self.fault.auto_restarts => vec![up(NodeCheck::after_auto_restart(self.fault))],
            Disruption::Process(ProcessAction::Pause) => vec![up(NodeCheck::Resumed), up(NodeCheck::Responds)],
            Disruption::Stress { .. } => vec![unstressed(), up(NodeCheck::Responds)],
            Disruption::Volume(VolumeCondition::Fill(_)) => vec![unstressed(), up(NodeCheck::Recovers)],
            Disruption::Volume(VolumeCondition::ReadOnly) => {
                let is_writable = |node: &DesiredNode| node.has_containers() && !node.read_only;
                vec![
                    self.on(is_writable, NodeCheck::ReadOnly(false)),
                    up(NodeCheck::Recovers),
                ]
            }
            Disruption::KubeNode(KubeNodeAction::Cordon) => vec![ProbeCheck::KubeNodes(id())],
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
                up(NodeCheck::Responds),
            ],
            Disruption::DiskIo(disk) => {
                let healed =
                    |node: &str| NodeCheck::DiskHealed(disk.clone(), self.desired.node(node).disk_faults.clone());
                let mut checks = self.on_each(DesiredNode::has_containers, healed);
                checks.extend(disk.error.map(|_| up(NodeCheck::Recovers)));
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
        let plan = &self.state.plan;
        let all = || link_ids(plan, &plan.fault_links());
        let spared = || self.desired.healthy_links(all());
        let cut = || {
            let links = self.desired.live_links(self.fault.links(Impairment::is_cut));
            let shapes = links.iter().filter_map(|link| self.desired.shapes.get(link));
            let latency = shapes.map(|shape| shape.latency + shape.jitter).max();
            ProbeCheck::Cut(links, latency.unwrap_or_default().min(MAX_PROBED_LATENCY))
        };
        let uncut = || {
            let delayed = self.only_delayed(all());
            let latency = delayed.values().copied().max().unwrap_or_default();
            ProbeCheck::Spared(spared().into_iter().chain(delayed.into_keys()).collect(), latency)
        };
        let own_flows = || self.flows(self.fault.links(|_| true));
        let loss_everywhere = || ProbeCheck::Loss(self.flows(all()), SampleSize::Full);
        let is_injection = occasion == Occasion::Injection;
        // One set of checks covers all links with the same kind of impairment.
        let mut kinds: Vec<Impairment> = self.fault.impaired.iter().map(|links| links.impairment).collect();
        kinds.dedup_by_key(|kind| std::mem::discriminant(kind));
        let checks = kinds.into_iter().flat_map(|kind| match kind {
            Impairment::Cut if occasion == Occasion::Final => vec![cut()],
            Impairment::Cut => vec![cut(), uncut()],
            Impairment::OneWayCut if is_injection => vec![cut(), uncut(), loss_everywhere()],
            Impairment::Loss { .. } if is_injection => vec![loss_everywhere()],
            Impairment::OneWayCut | Impairment::Loss { .. } => vec![ProbeCheck::Loss(own_flows(), SampleSize::Quick)],
            Impairment::Delay { .. } if is_injection => {
                vec![ProbeCheck::Delayed(self.delays(), spared(), SampleSize::Full)]
            }
            Impairment::Delay { .. } => vec![ProbeCheck::Delayed(self.delays(), Vec::new(), SampleSize::Quick)],
            Impairment::Anomaly { anomaly, .. } => {
                let samples = if is_injection {
                    SampleSize::Full
                } else {
                    SampleSize::Quick
                };
                vec![ProbeCheck::Anomaly(own_flows(), anomaly, samples)]
            }
            Impairment::Rate(_) if occasion == Occasion::Periodic => Vec::new(),
            Impairment::Rate(_) => {
                let mut checks = vec![ProbeCheck::RateLimits(own_flows())];
                if is_injection && !probes_streams(plan) {
                    checks.push(loss_everywhere());
                } else if is_injection && !spared().is_empty() {
                    let links = spared().into_iter().map(|link| (link, Ms(0))).collect();
                    checks.push(ProbeCheck::Open { links, latency: Ms(0) });
                }
                checks
            }
        });
        checks.collect()
    }

    fn link_revert(&self, handshakes: &Handshakes) -> Vec<ProbeCheck> {
        let flows = || self.flows(self.fault.links(|_| true));
        let (mut checks, mut former_delays) = (Vec::new(), BTreeMap::new());
        for impaired in self.fault.impaired.iter() {
            match impaired.impairment {
                Impairment::Cut => {}
                // A link that still has the fault's minimum latency is not healed.
                Impairment::Delay { latency, jitter } => {
                    let least = latency.since(jitter).max(Ms(1));
                    former_delays.extend(self.fault.links_of(impaired).map(|link| (link, least)));
                }
                Impairment::OneWayCut | Impairment::Loss { .. } => {
                    checks.push(ProbeCheck::Loss(flows(), SampleSize::Full))
                }
                Impairment::Anomaly { anomaly, .. } => {
                    checks.push(ProbeCheck::Anomaly(flows(), anomaly, SampleSize::Full))
                }
                Impairment::Rate(rate) => {
                    let measurable = flows().into_iter().filter(|flow| !self.has_high_latency(flow));
                    checks.extend([
                        ProbeCheck::RateLimits(flows()),
                        ProbeCheck::Unthrottled(measurable.collect(), rate),
                    ]);
                }
            }
        }
        if self.fault.impact.acts_on_links() {
            let healthy = self.desired.healthy_links(self.fault.links(|_| true));
            // The rechecks of a remaining delay tolerate slow connections, so they would not detect a failed revert.
            let holds_up = |kind: Impairment| kind.is_cut() || matches!(kind, Impairment::Delay { .. });
            let delayed = self.only_delayed(self.fault.links(holds_up));
            let bounded = |link: LinkId| {
                let trips = count_trips(link.find_handshake(handshakes).is_some());
                let bound = match former_delays.get(&link).copied().unwrap_or_default() {
                    // The probe does not enforce such a bound.
                    least if least < MIN_MEASURABLE_DELAY => least,
                    least => least + delayed.get(&link).copied().unwrap_or_default() * trips,
                };
                (link, bound)
            };
            checks.push(ProbeCheck::Open {
                latency: delayed.values().copied().max().unwrap_or_default(),
                links: healthy
                    .into_iter()
                    .chain(delayed.keys().cloned())
                    .map(bounded)
                    .collect(),
            });
        }
        checks
    }

    /// Returns those of `links` that can be probed and that faults only delay, each with its longest latency.
    fn only_delayed(&self, links: Vec<LinkId>) -> BTreeMap<LinkId, Ms> {
        let with_latency = |link: LinkId| {
            let shape = self.desired.shapes.get(&link)?;
            let latency = shape.latency + shape.jitter;
            let delivers = !shape.cut && !self.desired.has_packet_fault(&link);
            (delivers && latency <= MAX_PROBED_LATENCY).then_some((link, latency))
        };
        let live = self.desired.live_links(links);
        live.into_iter().filter_map(with_latency).collect()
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
        let stays = |other: &ActiveFault| {
            other.id() == self.fault.id() || !matches!(other.fault.duration, FaultDuration::For(_))
        };
        let lasting = DesiredState::new(self.state, stays);
        let others = DesiredState::new(self.state, |other| stays(other) && other.id() != self.fault.id());
        let bounds = |link: LinkId| {
            let (now, lasting) = (self.desired.shapes.get(&link)?, lasting.shapes.get(&link)?);
            let flows: Vec<_> = directions([&link])
                .into_iter()
                .map(|(from, to)| self.desired.flow(from, to))
                .collect();
            let is_blocked = now.cut || flows.iter().any(|flow| flow.loss >= 1.0);
            let may_retransmit = flows.iter().any(|flow| flow.loss > 0.0 || !flow.anomalies.is_empty());
            // On a rate-limited link, a full packet also waits in the queue.
            let rates = flows.iter().filter_map(|flow| flow.rate);
            let queueing = rates
                .map(|rate| Ms(rate_queue(rate) * TYPICAL_MTU * 8000 / rate.max(1)))
                .max();
            let of_others = others.shapes.get(&link).map(|shape| shape.latency.since(shape.jitter));
            let (min, max) = (
                lasting.latency.since(lasting.jitter) + of_others.unwrap_or_default(),
                now.latency + now.jitter + queueing.unwrap_or_default(),
            );
            (!is_blocked).then_some(DelayedLink {
                link,
                min,
                max,
                may_retransmit,
            })
        };
        let is_delay = |impairment| matches!(impairment, Impairment::Delay { .. });
        let delayed = self.desired.live_links(self.fault.links(is_delay));
        delayed.into_iter().filter_map(bounds).collect()
    }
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
        let (prober, mut evidence) = (&self.prober, Vec::new());
        let (timeout, delay_timeout) = (limit.unwrap_or(VERIFY_TIMEOUT), limit.unwrap_or(DELAY_VERIFY_TIMEOUT));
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
    async fn wait_for_start(&self, node: &str, on_down: impl Fn(&str)) -> Probed {
        let lacks_quorum = async {
            tokio::time::sleep(VERIFY_TIMEOUT.duration()).await;
            let name = node.to_owned();
            self.engine
                .wait_for(move |judge| judge.view().awaits_quorum(&name).then_some(()))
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

    async fn verify_node(self: &Arc<Self>, node: &str, check: &NodeCheck, timeout: Ms) -> Probed {
        let (prober, timeouts) = (&self.prober, &self.plan.timeouts);
        let start_components = |node: &str| self.start_components(node);
        match check {
            NodeCheck::Gone(component) => poll_probe(timeout, || prober.check_gone(node, component.as_deref())).await,
            NodeCheck::Paused => poll_probe(timeout, || prober.check_paused(node)).await,
            NodeCheck::Resumed => poll_probe(timeout, || prober.check_resumed(node)).await,
            NodeCheck::Unreachable => poll_probe(timeout, || prober.check_unreachable(node, false)).await,
            NodeCheck::Responds => self.wait_for_start(node, |_| {}).await,
            NodeCheck::Recovers => self.wait_for_start(node, start_components).await,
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
            NodeCheck::Misbehaves(behavior) => prober.verify_misbehavior(node, behavior, timeouts.run).await,
        }
    }
}
