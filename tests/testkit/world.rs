//! The simulated nodes, links and chain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use trialnet_backend::KubeNodeDisruption;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::fault::link::{LinkId, LinkShape, PacketShape};
use trialnet_model::quorum::effects::net_of;
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness};
use trialnet_model::record::exhaustion::Resource;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::record::traffic::{Bypass, Traffic};
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::{NodeName, Plan, StepId, Stress, quorum};

use crate::gasper::Branch;
use crate::replicas::Replicas;
use crate::{Flaw, NodeDefect, Route, Tamper};

/// The first simulated PID.
const FIRST_PID: u32 = 1_000_000;

pub(crate) struct World {
    pub(crate) plan: Arc<Plan>,
    pub(crate) tamper: Tamper,
    /// When the leases were last renewed.
    pub(crate) renewed: tokio::time::Instant,
    /// The defects of versions, on one node or on all.
    pub(crate) flaws: Vec<(Option<NodeName>, String, Flaw)>,
    /// The defects of nodes.
    pub(crate) defects: Vec<(NodeName, NodeDefect)>,
    /// Overrides the quorum analysis on whether blocks are committed.
    pub(crate) grows: Option<bool>,
    /// The height of each transaction, by hash.
    pub(crate) txs: BTreeMap<String, u64>,
    /// The value of each key, and the height of the transaction that wrote it.
    pub(crate) writes: BTreeMap<String, (String, u64)>,
    /// When each node with a slow RPC will have served its queued requests.
    pub(crate) busy_until: BTreeMap<usize, tokio::time::Instant>,
    /// The validators that signed each block, by height.
    pub(crate) signers: BTreeMap<u64, BTreeSet<usize>>,
    /// The public key and address of each node, in plan order; empty until set.
    pub(crate) keys: Vec<(String, String)>,
    /// Changes to the plan's powers: (first height, node, power).
    pub(crate) powers: Vec<(u64, usize, u64)>,
    pub(crate) nodes: Vec<MemoryNode>,
    /// The blocks and mempools of the nodes, if each has its own.
    pub(crate) replicas: Option<Replicas>,
    pub(crate) shapes: Vec<LinkShape>,
    pub(crate) filters: Vec<PacketShape>,
    /// The pairs of nodes that do not use their proxies, the lower index first.
    pub(crate) routes: BTreeMap<(usize, usize), Route>,
    /// The disruption of cluster nodes and its targets, by fault.
    pub(crate) kube_nodes: BTreeMap<String, (KubeNodeDisruption, Vec<NodeName>)>,
    /// The height of the first block.
    pub(crate) first: u64,
    /// The height of the chain.
    pub(crate) height: u64,
    /// The chain makes progress whatever is down or cut, ignoring the quorum.
    pub(crate) ignores_quorum: bool,
    /// The host resource that is exhausted.
    pub(crate) exhausted: Option<Resource>,
    /// The chain needs every validator, although it is declared as BFT.
    pub(crate) fragile: bool,
    /// How often the links have been probed.
    pub(crate) link_probes: u64,
    pub(crate) destroyed: bool,
}

pub(crate) struct MemoryNode {
    pub(crate) name: NodeName,
    /// A key of the plan's versions.
    pub(crate) version: String,
    pub(crate) generation: u32,
    pub(crate) height: u64,
    /// Its blocks, if the consensus model is Gasper.
    pub(crate) branch: Branch,
    /// The height after which it exits.
    pub(crate) last: Option<u64>,
    pub(crate) run: watch::Sender<ExecutionState>,
    /// Whether its RPC port is open.
    pub(crate) listens: bool,
    /// The number of pods that it has had, and the container's restarts in the current one.
    pub(crate) pods: u32,
    pub(crate) restarts: u32,
    /// Its only file, `blocks`.
    pub(crate) file: Vec<u8>,
    /// The content of its signing state file.
    pub(crate) signed: String,
    /// Its stressors, by fault.
    pub(crate) stress: BTreeMap<StepId, Stress>,
    /// The number of stress probes so far.
    pub(crate) stress_probes: u64,
    /// Whether its volume is read-only.
    pub(crate) locked: bool,
    /// The misbehaviors that its process was given.
    pub(crate) misbehaviors: Vec<NodeDefect>,
    /// The heights of its snapshots, by name.
    pub(crate) snapshots: BTreeMap<String, u64>,
}

impl World {
    /// Commits one block if a quorum exists. Every node connected to the quorum gets it.
    pub(crate) fn step(&mut self) {
        if let ConsensusModel::Gasper { slots_per_epoch } = self.plan.network.consensus {
            return self.step_gasper(slots_per_epoch);
        }
        let (net, effects) = self.quorum_inputs();
        let must =
            || self.ignores_quorum || quorum::evaluate(&net, &effects).liveness == ExpectedLiveness::MustProgress;
        if !self.grows.unwrap_or_else(must) {
            return;
        }
        let majority = self.majority();
        let is_missing = |index: usize| net.powers[index] > 0 && !majority.contains(&index);
        if self.fragile && (0..self.nodes.len()).any(is_missing) {
            return;
        }
        self.height += 1;
        for index in 0..self.nodes.len() {
            // A node gets the block if it runs, is not stalled, and is in the connected component with the most power.
            let stands = self.flaw(index) == Some(Flaw::Stalls) || self.has(index, NodeDefect::Stalls);
            let runs = *self.nodes[index].run.borrow() == ExecutionState::Running;
            if runs && !stands && (self.ignores_quorum || majority.contains(&index)) {
                let node = &mut self.nodes[index];
                node.height = self.height.min(node.last.unwrap_or(u64::MAX));
                if node.height == self.height && net.key_power(index) > 0 && !self.has(index, NodeDefect::NeverSigns) {
                    self.signers
                        .entry(self.height)
                        .or_default()
                        .insert(net.validator_of(index));
                }
            }
        }
    }

    pub(crate) fn has(&self, index: usize, defect: NodeDefect) -> bool {
        self.defects(index).any(|known| known == defect)
    }

    pub(crate) fn defects(&self, index: usize) -> impl Iterator<Item = NodeDefect> + '_ {
        let MemoryNode {
            name,
            misbehaviors: commanded,
            ..
        } = &self.nodes[index];
        let own = self.defects.iter().filter(move |(node, _)| node == name);
        own.map(|(_, defect)| *defect).chain(commanded.iter().copied())
    }

    /// Returns the voting power of each node at a height.
    pub(crate) fn powers(&self, height: u64) -> Vec<u64> {
        let mut powers: Vec<u64> = self.plan.network.nodes.iter().map(|node| node.power).collect();
        for (_, node, power) in self.powers.iter().filter(|(from, ..)| *from <= height) {
            powers[*node] = *power;
        }
        powers
    }

    /// Applies a power change transaction in the next block. As on a devnode, it takes effect two blocks later.
    pub(crate) fn change_power(&mut self, bytes: &[u8]) {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        let change = text.strip_prefix("val=ed25519!").and_then(|rest| rest.split_once('!'));
        let Some((key, power)) = change else { return };
        let node = self.keys.iter().position(|(public, _)| public == key);
        if let (Some(node), Ok(power)) = (node, power.parse()) {
            self.powers.push((self.height + 3, node, power));
        }
    }

    /// Returns a node's connected peers.
    pub(crate) fn peers(&self, index: usize) -> Vec<NodeName> {
        let others = self.plan.network.links.iter().filter_map(|&(a, b)| match index {
            _ if index == a => Some(b),
            _ if index == b => Some(a),
            _ => None,
        });
        let connected =
            |other: &usize| *self.nodes[*other].run.borrow() == ExecutionState::Running && !self.is_cut(index, *other);
        let names: BTreeSet<NodeName> = (others.filter(connected))
            .map(|other| self.nodes[other].name.clone())
            .collect();
        names.into_iter().collect()
    }

    /// Returns the defect of the version that a node runs.
    pub(crate) fn flaw(&self, index: usize) -> Option<Flaw> {
        let MemoryNode { name, version, .. } = &self.nodes[index];
        let of_it = |(node, of, _): &&(Option<NodeName>, String, Flaw)| {
            of == version && node.as_ref().is_none_or(|node| node == name)
        };
        self.flaws.iter().find(of_it).map(|(_, _, flaw)| *flaw)
    }

    /// Returns the connected component with the most power.
    pub(crate) fn majority(&self) -> BTreeSet<usize> {
        let up = |index: usize| *self.nodes[index].run.borrow() == ExecutionState::Running;
        let powers = self.powers(self.height);
        let net = quorum::NetworkModel {
            powers,
            ..net_of(&self.plan, ConsensusModel::Bft)
        };
        let mut best = (0, BTreeSet::new());
        for start in (0..net.powers.len()).filter(|&index| up(index)) {
            let mut reached = BTreeSet::from([start]);
            let mut queue = vec![start];
            while let Some(here) = queue.pop() {
                for &(a, b) in &self.plan.network.links {
                    let there = if a == here {
                        b
                    } else if b == here {
                        a
                    } else {
                        continue;
                    };
                    if up(there) && !self.is_cut(a, b) && reached.insert(there) {
                        queue.push(there);
                    }
                }
            }
            let power = net.power_of(&reached.iter().copied().collect::<Vec<_>>());
            if power > best.0 {
                best = (power, reached);
            }
        }
        best.1
    }

    /// Returns `shape` applied to every link.
    pub(crate) fn every_link(&self, shape: &LinkShape) -> Vec<LinkShape> {
        let links = self.plan.network.links.iter();
        let like = |&(from, to): &(usize, usize)| LinkShape {
            link: LinkId {
                from: self.nodes[from].name.clone(),
                to: self.nodes[to].name.clone(),
                port: shape.link.port.clone(),
            },
            ..shape.clone()
        };
        links.map(like).collect()
    }

    pub(crate) fn route(&self, a: usize, b: usize) -> Option<Route> {
        self.routes.get(&(a.min(b), a.max(b))).copied()
    }

    pub(crate) fn traffic(&self, nodes: &[NodeName]) -> Traffic {
        let mut traffic = Traffic::default();
        for &(a, b) in &self.plan.network.links {
            let (from, to) = (self.nodes[a].name.clone(), self.nodes[b].name.clone());
            let route = self.route(a, b);
            if let Some(Route::Direct(transport) | Route::Both(transport)) = route
                && nodes.contains(&from)
                && nodes.contains(&to)
            {
                traffic.bypasses.push(Bypass {
                    from: Some(from.clone()),
                    to: to.clone(),
                    transport,
                    address: (Ipv4Addr::LOCALHOST, 1).into(),
                });
            }
            if matches!(route, None | Some(Route::Both(_))) {
                let port = self.plan.network.peer_port_names()[0].to_owned();
                traffic.proxied.insert(LinkId { from, to, port });
            }
        }
        traffic
    }

    pub(crate) fn is_cut(&self, a: usize, b: usize) -> bool {
        let bypassed = !matches!(self.route(a, b), None | Some(Route::Pending)) && !self.plan.has_packet_links();
        let (a, b) = (&self.nodes[a].name, &self.nodes[b].name);
        let between = |link: &LinkId| (&link.from == a && &link.to == b) || (&link.from == b && &link.to == a);
        let cut = !bypassed && self.shapes.iter().any(|shape| shape.cut && between(&shape.link));
        cut || self.is_blocked(a, b) || self.is_blocked(b, a)
    }

    /// Returns whether all packets from one node to the other are dropped. A connection needs both directions.
    pub(crate) fn is_blocked(&self, from: &str, to: &str) -> bool {
        self.filter(from, to).0 >= 1.0
    }

    /// Returns the loss probability and rate limit from one node to another.
    pub(crate) fn filter(&self, from: &str, to: &str) -> (f64, Option<u64>) {
        let shape = (self.filters.iter()).find(|shape| shape.from == from && shape.to == to);
        shape.map_or((0.0, None), |shape| (shape.loss, shape.rate))
    }

    pub(crate) fn quorum_inputs(&self) -> (quorum::NetworkModel, Vec<Effect>) {
        let network = &self.plan.network;
        let ordered = |&(a, b): &(usize, usize)| (a.min(b), a.max(b));
        let net = quorum::NetworkModel {
            powers: self.powers(self.height + 1),
            ..net_of(&self.plan, ConsensusModel::Bft)
        };
        let down = (0..network.nodes.len())
            .filter(|&index| *self.nodes[index].run.borrow() != ExecutionState::Running)
            .collect();
        let cut = network
            .links
            .iter()
            .filter(|&&(a, b)| self.is_cut(a, b))
            .map(ordered)
            .collect();
        (net, vec![Effect::Down(down), Effect::Cut(cut)])
    }
}

impl MemoryNode {
    pub(crate) fn pid(&self, index: usize) -> u32 {
        FIRST_PID + self.generation * 1000 + u32::try_from(index).unwrap_or(0)
    }

    /// Pauses or resumes the node.
    pub(crate) fn set_paused(&mut self, paused: bool) -> Result<(), InfraError> {
        if *self.run.borrow() == ExecutionState::Gone {
            return Err(InfraError::new(InfraCode::NodeDown, "the node is not running").on_node(&self.name));
        }
        let run = if paused {
            ExecutionState::Paused
        } else {
            ExecutionState::Running
        };
        self.run.send_replace(run);
        Ok(())
    }

    /// Terminates the node's simulated process.
    pub(crate) fn exit(&mut self, events: &mpsc::UnboundedSender<Record>, code: Option<i32>, requested: bool) {
        self.listens = false;
        if self.run.send_replace(ExecutionState::Gone) == ExecutionState::Gone {
            return;
        }
        let event = NodeEvent::Exited {
            component: "node".to_owned(),
            pid: self.pid(0),
            generation: self.generation,
            code,
            signal: if code.is_none() { Some(9) } else { None },
            requested,
            tail: Vec::new(),
            cause: None,
        };
        drop(events.send(Record::Node {
            node: self.name.clone(),
            event,
        }));
    }
}
