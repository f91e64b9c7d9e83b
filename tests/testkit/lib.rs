//! The in-memory test double: a backend without processes, for testing the engine, the judge and teardown.
//!
//! It simulates nodes, links and one chain that grows while a quorum is connected. It serves each node's RPC in process
//! ([`NodeClient`]), so that the observer and the probes work as usual, in tokio's virtual time and without I/O.
//! Tests can make it misapply faults ([`Tamper`]) or crash a node, to check that this is detected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::FutureExt;
use futures::future::BoxFuture;
use sha2::{Digest as _, Sha256};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use trialnet_chain::endpoint::Endpoint;
use trialnet_chain::rpc::{
    ClientFactory, Committed, Connection, Leader, MAX_HEADERS, Misbehavior, NodeClient, Peers, RpcError, Status,
    Validator, ValidatorSet,
};
use trialnet_engine::backend::{
    ClusterFaults, Deployer, KubeNodeDisruption, LinkState, Links, Mounts, NodeOps, Nodes, Pods, ProcessOp, Stressors,
    Teardown, Volumes, async_trait, unsupported,
};
use trialnet_model::effects::net_of;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::exhaustion::Resource;
use trialnet_model::link::{
    DATAGRAM_HEADERS, LinkEvidence, LinkId, LinkProbeOptions, LinkShape, PacketEvidence, PacketShape, ProbeBurst,
    rate_burst,
};
use trialnet_model::process::{
    ComponentState, ContainerIdentity, KubeNodeEvidence, KubeNodeState, NodeState, Replacement, RunState,
    StressEvidence, StressUsage,
};
use trialnet_model::quorum::{ConsensusModel, Effect, ExpectedLiveness};
use trialnet_model::record::{Header, NodeEvent, Record, RpcFailure};
use trialnet_model::spec::{Addresses, Job, JobOutput, NodeAddresses, NodeRequest, NodeSpec};
use trialnet_model::sync::lock;
use trialnet_model::traffic::{Bypass, Traffic, Transport};
use trialnet_model::volume::{Damage, Digest, SnapshotOp, VolumeEvidence, Writable};
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Removal, Stress, quorum};

/// The first simulated PID.
const FIRST_PID: u32 = 1_000_000;

/// The genesis that a Cosmos SDK binary prints, with the modules that rendering needs.
const GENESIS: &str = r#"{ "app_message": { "auth": {}, "bank": {}, "genutil": {} } }"#;

/// A backend without processes.
#[derive(Clone)]
pub struct Memory {
    world: Arc<Mutex<World>>,
    events: mpsc::UnboundedSender<Record>,
    over: CancellationToken,
}

/// A way in which the double misbehaves as a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tamper {
    /// It works correctly.
    #[default]
    None,
    /// `shape` and `filter` succeed without effect.
    CutNothing,
    /// `kill` succeeds without effect.
    KillNothing,
    /// `kill` also kills the next node.
    KillMore,
    /// `start` fails, and the simulated kubelet restarts nothing.
    StartNothing,
    /// Pod removals and `crash` succeed without effect.
    RemoveNothing,
    /// The disruption budget blocks all evictions.
    RefuseEvictions,
    /// `corrupt_files` succeeds without effect.
    CorruptNothing,
    /// `wipe` succeeds without effect.
    WipeNothing,
    /// `resume` fails this many times.
    ResumeFails(u32),
    /// `pause` panics.
    PanicAtPause,
    /// `stress` succeeds without effect.
    StressNothing,
    /// `stress` allocates 64 KiB per probe, up to this many bytes.
    StressSlowly(u64),
    /// `stress` never stops a stressor.
    StressForEver,
    /// `replace` succeeds, but starts the old version.
    ReplaceNothing,
    /// A stopped node is started an extra time before `replace` starts it.
    StartMore,
    /// Nodes ignore SIGTERM and exit only when killed.
    IgnoreSigterm,
    /// `destroy` reports a leftover.
    LeaveSomething,
    /// `destroy` panics, the first time.
    PanicAtEnd,
    /// `shape` cuts all links instead of some.
    CutMore,
    /// `shape` doubles the requested latency.
    DelayMore,
    /// `shape` delays all links instead of some.
    DelayOthers,
    /// `state` fails.
    StateFails,
    /// `start` and `resume` take this long.
    RevertSlowly(Ms),
    /// [`ClusterFaults::probe_kube_nodes`] fails as if docker were unreachable.
    DockerFails,
}

/// How two nodes reach each other, if not through the proxies of their link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Directly, and they do not dial the proxies.
    Direct(Transport),
    /// Directly, although they also keep a connection through the proxies.
    Both(Transport),
    /// In a way that the socket table does not show.
    Hidden,
    /// They have not connected yet, but will use the proxies.
    Pending,
}

/// A defect of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Its nodes exit when they are started.
    Dies,
    /// Its nodes run, but commit no more blocks.
    Stalls,
    /// Its nodes run, but do not respond.
    Unresponsive,
}

/// A defect of a node that is not caused by a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeDefect {
    /// It reports different block hashes from this height on.
    Hashes(u64),
    /// It reports a different application state from this height on.
    States(u64),
    /// It reports a height that is this many blocks too low.
    HeightRegression(u64),
    /// It accepts requests but never responds.
    Hangs,
    /// It commits no more blocks.
    Stalls,
    /// It reports no blocks until the others reach this height.
    Late(u64),
    /// It has lost all transactions.
    LosesTxs,
}

struct World {
    plan: Arc<Plan>,
    tamper: Tamper,
    /// The defects of versions, on one node or on all.
    flaws: Vec<(Option<NodeName>, String, Flaw)>,
    /// The defects of nodes.
    defects: Vec<(NodeName, NodeDefect)>,
    /// Overrides the quorum analysis on whether blocks are committed.
    grows: Option<bool>,
    /// The height of each transaction, by hash.
    txs: BTreeMap<String, u64>,
    /// The public key and address of each node, in plan order; empty until set.
    keys: Vec<(String, String)>,
    /// Changes to the plan's powers: (first height, node, power).
    powers: Vec<(u64, usize, u64)>,
    nodes: Vec<MemoryNode>,
    shapes: Vec<LinkShape>,
    filters: Vec<PacketShape>,
    /// The pairs of nodes that do not use their proxies, the lower index first.
    routes: BTreeMap<(usize, usize), Route>,
    /// The disruption of cluster nodes and its targets, by fault.
    kube_nodes: BTreeMap<String, (KubeNodeDisruption, Vec<NodeName>)>,
    /// The height of the first block.
    first: u64,
    /// The height of the chain.
    height: u64,
    /// The chain makes progress whatever is down or cut, ignoring the quorum.
    ignores_quorum: bool,
    /// The host resource that is exhausted.
    exhausted: Option<Resource>,
    /// The chain needs every validator, although it is declared as BFT.
    fragile: bool,
    destroyed: bool,
}

struct MemoryNode {
    name: NodeName,
    /// A key of the plan's versions.
    version: String,
    generation: u32,
    height: u64,
    /// The height after which it exits.
    last: Option<u64>,
    run: watch::Sender<RunState>,
    /// Whether its RPC port is open.
    listens: bool,
    /// The number of pods that it has had, and the container's restarts in the current one.
    pods: u32,
    restarts: u32,
    /// Its only file, `blocks`.
    file: Vec<u8>,
    /// The content of its signing state file.
    signed: String,
    /// Its stressors, by fault.
    stress: BTreeMap<String, Stress>,
    /// The number of stress probes so far.
    stress_probes: u64,
    /// Whether its volume is read-only.
    locked: bool,
    /// The misbehaviors that its process was given.
    misbehaviors: Vec<NodeDefect>,
    /// The heights of its snapshots, by name.
    snapshots: BTreeMap<String, u64>,
}

/// The duration of a link probe.
const LINK_PROBE_TIME: Ms = Ms(10);

/// The duration of a change to a node's data, so that earlier responses have earlier timestamps.
const DATA_CHANGE_TIME: Ms = Ms(1);

/// How long the simulated kubelet takes to restart a node.
const RESTART_TIME: Ms = Ms(300);

impl Memory {
    /// Creates a double for a plan, and both ends of its record channel.
    #[must_use]
    pub fn new(
        plan: Arc<Plan>,
        tamper: Tamper,
    ) -> (Self, mpsc::UnboundedSender<Record>, mpsc::UnboundedReceiver<Record>) {
        let (events, receiver) = mpsc::unbounded_channel();
        let world = World {
            plan,
            tamper,
            flaws: Vec::new(),
            defects: Vec::new(),
            grows: None,
            txs: BTreeMap::new(),
            keys: Vec::new(),
            powers: Vec::new(),
            nodes: Vec::new(),
            shapes: Vec::new(),
            filters: Vec::new(),
            routes: BTreeMap::new(),
            kube_nodes: BTreeMap::new(),
            first: 1,
            height: 0,
            ignores_quorum: false,
            exhausted: None,
            fragile: false,
            destroyed: false,
        };
        let records = events.clone();
        let memory = Self {
            world: Arc::new(Mutex::new(world)),
            events,
            over: CancellationToken::new(),
        };
        (memory, records, receiver)
    }

    /// Makes `height` the height of the first block. Call it before the run. Nodes report it only if the plan has it.
    pub fn start_at(&self, height: u64) {
        let mut world = self.lock();
        (world.first, world.height) = (height, height - 1);
    }

    /// Makes a node exit with this code.
    pub fn die(&self, node: &str, code: i32) {
        let mut world = self.lock();
        if let Some(node) = world.nodes.iter_mut().find(|known| known.name == node) {
            node.exit(&self.events, Some(code), false);
        }
    }

    /// From now on, measurements show that the host has none of this resource left.
    pub fn exhaust(&self, resource: Resource) {
        self.lock().exhausted = Some(resource);
    }

    /// Sets how two nodes, given by their indices, reach each other from now on; `None`: through the proxies.
    pub fn set_route(&self, (a, b): (usize, usize), route: Option<Route>) {
        let (pair, routes) = ((a.min(b), a.max(b)), &mut self.lock().routes);
        match route {
            Some(route) => routes.insert(pair, route),
            None => routes.remove(&pair),
        };
    }

    /// Waits for the time set by [`Tamper::RevertSlowly`].
    async fn delay_revert(&self) {
        let tamper = self.lock().tamper;
        if let Tamper::RevertSlowly(time) = tamper {
            tokio::time::sleep(time.duration()).await;
        }
    }

    /// Clears all links without the engine's knowledge.
    pub fn open_links(&self) {
        self.lock().shapes.clear();
    }

    /// Makes the chain grow on every running node, whatever is down or cut.
    pub fn ignore_quorum(&self) {
        self.lock().ignores_quorum = true;
    }

    /// From now on the chain commits no block while any validator is down or cut off.
    pub fn make_fragile(&self) {
        self.lock().fragile = true;
    }

    /// Gives a version a defect, on one node or on all. It affects later starts, and a stall also affects running
    /// nodes.
    pub fn add_flaw(&self, node: Option<&str>, version: &str, flaw: Flaw) {
        let node = node.map(str::to_owned);
        self.lock().flaws.push((node, version.to_owned(), flaw));
    }

    /// Gives a node a defect.
    pub fn add_defect(&self, node: &str, defect: NodeDefect) {
        self.lock().defects.push((node.to_owned(), defect));
    }

    /// Forces the chain to grow or to halt, regardless of the quorum.
    pub fn force_progress(&self, grows: bool) {
        self.lock().grows = Some(grows);
    }

    /// Sets the public key and address of each node, in plan order. Nodes then report the validator set, and
    /// transactions can change it.
    pub fn set_keys(&self, keys: Vec<(String, String)>) {
        self.lock().keys = keys;
    }

    /// Returns the version that a node runs.
    #[must_use]
    pub fn version(&self, node: &str) -> Option<String> {
        self.with(node, |node| node.version.clone()).ok()
    }

    /// Sets how the double misbehaves from now on.
    pub fn tamper(&self, tamper: Tamper) {
        self.lock().tamper = tamper;
    }

    /// Returns the content of a node's signing state file; initially the node's name.
    #[must_use]
    pub fn signed(&self, node: &str) -> Option<String> {
        self.with(node, |node| node.signed.clone()).ok()
    }

    /// Returns whether the network is destroyed and no node runs or listens.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let world = self.lock();
        world.destroyed
            && world
                .nodes
                .iter()
                .all(|node| !node.listens && *node.run.borrow() == RunState::Gone)
    }

    /// Returns the simulated plan.
    #[must_use]
    pub fn plan(&self) -> Arc<Plan> {
        Arc::clone(&self.lock().plan)
    }

    fn lock(&self) -> MutexGuard<'_, World> {
        lock(&self.world)
    }

    fn with<T>(&self, node: &str, act: impl FnOnce(&mut MemoryNode) -> T) -> Result<T, InfraError> {
        let mut world = self.lock();
        let known = world
            .nodes
            .iter_mut()
            .find(|known| known.name == node)
            .ok_or_else(|| unknown(node))?;
        Ok(act(known))
    }

    /// Starts a node's simulated process, unless the network is destroyed.
    fn run(&self, index: usize) {
        let mut world = self.lock();
        if world.destroyed {
            return;
        }
        let version = world.nodes[index].version.clone();
        let flaw = world.flaw(index);
        let node = &mut world.nodes[index];
        node.generation += 1;
        node.misbehaviors.clear();
        node.run.send_replace(RunState::Running);
        let event = NodeEvent::Started {
            component: "node".to_owned(),
            pid: node.pid(index),
            generation: node.generation,
            version,
        };
        // The receiver is dropped when the run is over.
        drop(self.events.send(Record::Node {
            node: node.name.clone(),
            event,
        }));
        match flaw {
            Some(Flaw::Dies) => node.exit(&self.events, Some(1), false),
            Some(Flaw::Unresponsive) => {}
            Some(Flaw::Stalls) | None => node.listens = true,
        }
    }

    /// Returns whether the plan is for Kubernetes, which restarts pods.
    fn has_pods(&self) -> bool {
        self.lock().plan.backend == BackendKind::Kubernetes
    }

    /// Terminates a node, and has the simulated kubelet restart it.
    fn exit_and_restart(&self, node: &str, mut method: impl FnMut(&mut MemoryNode)) -> Result<(), InfraError> {
        let tamper = self.lock().tamper;
        if tamper == Tamper::RemoveNothing {
            return Ok(());
        }
        self.with(node, |node| {
            node.exit(&self.events, None, false);
            method(node);
        })?;
        let index = self.lock().nodes.iter().position(|known| known.name == node);
        if let (Some(index), true) = (index, tamper != Tamper::StartNothing) {
            let memory = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(RESTART_TIME.duration()).await;
                memory.run(index);
            });
        }
        Ok(())
    }

    /// Grows the chain while a quorum is up and connected.
    async fn grow(self) {
        let interval = self.lock().plan.network.block_time;
        let mut tick = tokio::time::interval(interval.duration());
        loop {
            tick.tick().await;
            let mut world = self.lock();
            for node in &mut world.nodes {
                if node.last.is_some_and(|last| node.height >= last) {
                    node.exit(&self.events, Some(0), false);
                }
            }
            world.step();
        }
    }
}

impl World {
    /// Commits one block if a quorum exists. Every node connected to the quorum gets it.
    fn step(&mut self) {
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
            let runs = *self.nodes[index].run.borrow() == RunState::Running;
            if runs && !stands && (self.ignores_quorum || majority.contains(&index)) {
                let node = &mut self.nodes[index];
                node.height = self.height.min(node.last.unwrap_or(u64::MAX));
            }
        }
    }

    fn has(&self, index: usize, defect: NodeDefect) -> bool {
        self.defects(index).any(|known| known == defect)
    }

    fn defects(&self, index: usize) -> impl Iterator<Item = NodeDefect> + '_ {
        let MemoryNode {
            name,
            misbehaviors: commanded,
            ..
        } = &self.nodes[index];
        let own = self.defects.iter().filter(move |(node, _)| node == name);
        own.map(|(_, defect)| *defect).chain(commanded.iter().copied())
    }

    /// Returns the voting power of each node at a height.
    fn powers(&self, height: u64) -> Vec<u64> {
        let mut powers: Vec<u64> = self.plan.network.nodes.iter().map(|node| node.power).collect();
        for (_, node, power) in self.powers.iter().filter(|(from, ..)| *from <= height) {
            powers[*node] = *power;
        }
        powers
    }

    /// Applies a power change transaction in the next block. As on a devnode, it takes effect two blocks later.
    fn change_power(&mut self, bytes: &[u8]) {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        let change = text.strip_prefix("val=ed25519!").and_then(|rest| rest.split_once('!'));
        let Some((key, power)) = change else { return };
        let node = self.keys.iter().position(|(public, _)| public == key);
        if let (Some(node), Ok(power)) = (node, power.parse()) {
            self.powers.push((self.height + 3, node, power));
        }
    }

    /// Returns a node's connected peers.
    fn peers(&self, index: usize) -> Vec<NodeName> {
        let others = self.plan.network.links.iter().filter_map(|&(a, b)| match index {
            _ if index == a => Some(b),
            _ if index == b => Some(a),
            _ => None,
        });
        let connected =
            |other: &usize| *self.nodes[*other].run.borrow() == RunState::Running && !self.is_cut(index, *other);
        let names: BTreeSet<NodeName> = (others.filter(connected))
            .map(|other| self.nodes[other].name.clone())
            .collect();
        names.into_iter().collect()
    }

    /// Returns the defect of the version that a node runs.
    fn flaw(&self, index: usize) -> Option<Flaw> {
        let MemoryNode { name, version, .. } = &self.nodes[index];
        let of_it = |(node, of, _): &&(Option<NodeName>, String, Flaw)| {
            of == version && node.as_ref().is_none_or(|node| node == name)
        };
        self.flaws.iter().find(of_it).map(|(_, _, flaw)| *flaw)
    }

    /// Returns the connected component with the most power.
    fn majority(&self) -> BTreeSet<usize> {
        let up = |index: usize| *self.nodes[index].run.borrow() == RunState::Running;
        let powers = self.powers(self.height);
        let mut best = (0, BTreeSet::new());
        for start in (0..self.nodes.len()).filter(|&index| up(index)) {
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
            let power: u64 = reached.iter().map(|&index| powers[index]).sum();
            if power > best.0 {
                best = (power, reached);
            }
        }
        best.1
    }

    /// Returns `shape` applied to every link.
    fn every_link(&self, shape: &LinkShape) -> Vec<LinkShape> {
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

    fn route(&self, a: usize, b: usize) -> Option<Route> {
        self.routes.get(&(a.min(b), a.max(b))).copied()
    }

    fn traffic(&self, nodes: &[NodeName]) -> Traffic {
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
                let port = "p2p".to_owned();
                traffic.proxied.insert(LinkId { from, to, port });
            }
        }
        traffic
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        let bypassed = !matches!(self.route(a, b), None | Some(Route::Pending)) && !self.plan.has_packet_links();
        let (a, b) = (&self.nodes[a].name, &self.nodes[b].name);
        let between = |link: &LinkId| (&link.from == a && &link.to == b) || (&link.from == b && &link.to == a);
        let cut = !bypassed && self.shapes.iter().any(|shape| shape.cut && between(&shape.link));
        cut || self.is_blocked(a, b) || self.is_blocked(b, a)
    }

    /// Returns whether all packets from one node to the other are dropped. A connection needs both directions.
    fn is_blocked(&self, from: &str, to: &str) -> bool {
        self.filter(from, to).0 >= 1.0
    }

    /// Returns the loss probability and rate limit from one node to another.
    fn filter(&self, from: &str, to: &str) -> (f64, Option<u64>) {
        let shape = (self.filters.iter()).find(|shape| shape.from == from && shape.to == to);
        shape.map_or((0.0, None), |shape| (shape.loss, shape.rate))
    }

    fn quorum_inputs(&self) -> (quorum::NetworkModel, Vec<Effect>) {
        let network = &self.plan.network;
        let ordered = |&(a, b): &(usize, usize)| (a.min(b), a.max(b));
        let net = quorum::NetworkModel {
            powers: self.powers(self.height + 1),
            ..net_of(&self.plan, ConsensusModel::Bft)
        };
        let down = (0..self.nodes.len())
            .filter(|&index| *self.nodes[index].run.borrow() != RunState::Running)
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
    fn pid(&self, index: usize) -> u32 {
        FIRST_PID + self.generation * 1000 + u32::try_from(index).unwrap_or(0)
    }

    /// Pauses or resumes the node.
    fn set_paused(&mut self, paused: bool) -> Result<(), InfraError> {
        if *self.run.borrow() == RunState::Gone {
            return Err(InfraError::new(InfraCode::NodeDown, "the node is not running").on_node(&self.name));
        }
        let run = if paused { RunState::Paused } else { RunState::Running };
        self.run.send_replace(run);
        Ok(())
    }

    /// Terminates the node's simulated process.
    fn exit(&mut self, events: &mpsc::UnboundedSender<Record>, code: Option<i32>, requested: bool) {
        self.listens = false;
        if self.run.send_replace(RunState::Gone) == RunState::Gone {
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

#[async_trait]
impl Deployer for Memory {
    async fn reserve(&self, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let node = |requested: &NodeRequest| {
            let ports = requested
                .ports
                .iter()
                .map(|port| (port.name.to_string(), port.number))
                .collect();
            let volumes = requested
                .volumes
                .iter()
                .map(|volume| (volume.clone(), PathBuf::from("/").join(volume)))
                .collect();
            (requested.node.clone(), NodeAddresses { ip, ports, volumes })
        };
        let nodes = requests.iter().map(node).collect();
        let links = links
            .iter()
            .map(|link| (link.clone(), SocketAddr::new(ip, 1)))
            .collect();
        Ok(Addresses { nodes, links })
    }

    async fn run_job(&self, _job: &Job) -> Result<JobOutput, InfraError> {
        // Only the genesis job's output is used for rendering.
        let stdout = GENESIS.as_bytes().to_vec();
        Ok(JobOutput { stdout })
    }

    async fn apply(&self, specs: &[NodeSpec]) -> Result<(), InfraError> {
        for spec in specs {
            let (run, _) = watch::channel(RunState::Gone);
            let node = MemoryNode {
                name: spec.name.clone(),
                version: version(spec),
                generation: 0,
                height: 0,
                last: last_height(spec),
                run,
                listens: false,
                pods: 1,
                restarts: 0,
                file: vec![0; 64],
                signed: spec.name.clone(),
                stress: BTreeMap::new(),
                stress_probes: 0,
                locked: false,
                misbehaviors: Vec::new(),
                snapshots: BTreeMap::new(),
            };
            self.lock().nodes.push(node);
        }
        for (index, spec) in specs.iter().enumerate() {
            if spec.started {
                self.run(index);
            }
        }
        let growing = self.clone().grow();
        let over = self.over.clone();
        tokio::spawn(async move { over.run_until_cancelled(growing).await });
        Ok(())
    }

    async fn exhausted_resource(&self) -> Option<InfraError> {
        let resource = self.lock().exhausted?;
        let code = serde_json::from_value(resource.code().to_string().into()).ok()?;
        Some(InfraError::new(code, format!("the host is out of {}", resource.name())))
    }

    fn ops(&self) -> NodeOps {
        let this = Arc::new(self.clone());
        NodeOps {
            volumes: Some(this.clone()),
            mounts: Some(this.clone()),
            stressors: Some(this.clone()),
            pods: Some(this.clone()),
            cluster: Some(this.clone()),
            ..NodeOps::new(this)
        }
    }

    async fn destroy(&self, teardown: Teardown) -> Vec<String> {
        if teardown.grace > Ms(0) && self.lock().tamper == Tamper::IgnoreSigterm {
            return std::future::pending().await;
        }
        let panics = self.lock().tamper == Tamper::PanicAtEnd;
        if panics {
            self.tamper(Tamper::None);
        }
        assert!(!panics, "simulated panic in destroy");
        self.over.cancel();
        let mut world = self.lock();
        for node in &mut world.nodes {
            node.exit(&self.events, None, true);
        }
        world.destroyed = true;
        let something = world.tamper == Tamper::LeaveSomething;
        Vec::from_iter(something.then(|| "something".to_owned()))
    }
}

impl Memory {
    fn kill(&self, node: &str) -> Result<(), InfraError> {
        let tamper = self.lock().tamper;
        match tamper {
            Tamper::KillNothing => Ok(()),
            Tamper::KillMore => {
                let mut world = self.lock();
                let next = world
                    .nodes
                    .iter()
                    .position(|known| known.name == node)
                    .map(|index| index + 1);
                let (next, count) = (next.unwrap_or(0), world.nodes.len());
                world.nodes[next % count].exit(&self.events, None, false);
                drop(world);
                self.with(node, |node| node.exit(&self.events, None, true))
            }
            _ => self.with(node, |node| node.exit(&self.events, None, true)),
        }
    }

    async fn start(&self, node: &str) -> Result<(), InfraError> {
        self.delay_revert().await;
        let index = {
            let world = self.lock();
            if world.tamper == Tamper::StartNothing {
                return Err(unknown("the binary"));
            }
            let index = world.nodes.iter().position(|known| known.name == node);
            let index = index.ok_or_else(|| unknown(node))?;
            if *world.nodes[index].run.borrow() != RunState::Gone {
                return Err(InfraError::new(InfraCode::NodeRunning, "the node is already running").on_node(node));
            }
            index
        };
        self.run(index);
        Ok(())
    }

    async fn replace(&self, spec: &NodeSpec) -> Result<(), InfraError> {
        if self.lock().tamper == Tamper::StartMore {
            self.with(&spec.name, |node| node.generation += 1)?;
        }
        if self.lock().tamper != Tamper::ReplaceNothing {
            self.with(&spec.name, |node| node.version = version(spec))?;
            self.with(&spec.name, |node| node.last = last_height(spec))?;
        }
        self.start(&spec.name).await
    }

    async fn resume(&self, node: &str) -> Result<(), InfraError> {
        if let Tamper::ResumeFails(times @ 1..) = &mut self.lock().tamper {
            *times -= 1;
            return Err(unknown("the process"));
        }
        self.delay_revert().await;
        self.with(node, |node| node.set_paused(false))?
    }
}

#[async_trait]
impl Nodes for Memory {
    async fn control(&self, node: &str, op: ProcessOp<'_>) -> Result<(), InfraError> {
        match op {
            ProcessOp::Start => self.start(node).await,
            ProcessOp::Replace(spec) => self.replace(spec).await,
            ProcessOp::Stop(_) => self.with(node, |node| node.exit(&self.events, Some(0), true)),
            ProcessOp::Crash(_) if self.has_pods() => self.exit_and_restart(node, |node| node.restarts += 1),
            // Only trialnet restarts a local process.
            ProcessOp::Kill(_) | ProcessOp::Crash(_) => self.kill(node),
            ProcessOp::Pause => {
                let tamper = self.lock().tamper;
                assert!(tamper != Tamper::PanicAtPause, "simulated panic in pause");
                self.with(node, |node| node.set_paused(true))?
            }
            ProcessOp::Resume => self.resume(node).await,
        }
    }

    async fn state(&self, node: &str) -> Result<NodeState, InfraError> {
        if self.lock().tamper == Tamper::StateFails {
            return Err(InfraError::new(InfraCode::Io, "the state is unavailable").on_node(node));
        }
        let has_pods = self.has_pods();
        self.with(node, |node| NodeState {
            components: vec![ComponentState {
                name: "node".to_owned(),
                pid: Some(node.pid(0)),
                generation: node.generation,
                run: *node.run.borrow(),
                container: has_pods.then(|| ContainerIdentity {
                    pod_uid: format!("{}-{}", node.name, node.pods),
                    container_id: format!("double://{}", node.generation),
                    restarts: node.restarts,
                }),
            }],
        })
    }

    fn endpoint(&self, node: &str, _port: &str) -> Result<Endpoint, InfraError> {
        let world = self.lock();
        let index = (world.nodes.iter()).position(|known| known.name == node);
        let index = index.ok_or_else(|| unknown(node))?;
        let memory = self.clone();
        Ok(Endpoint {
            client: Some(ClientFactory::new(move |connection| {
                Box::new(Rpc {
                    memory: memory.clone(),
                    index,
                    connection,
                })
            })),
            // A placeholder address.
            ..SocketAddr::from((Ipv4Addr::LOCALHOST, 1)).into()
        })
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        PathBuf::from(format!("/nonexistent/{node}.{component}.log"))
    }

    async fn renew_leases(&self) -> Result<(), InfraError> {
        Ok(())
    }
}

#[async_trait]
impl Links for Memory {
    async fn set_links(&self, state: &LinkState) -> Result<(), InfraError> {
        let mut world = self.lock();
        let mut requested = state.shapes.clone();
        match world.tamper {
            Tamper::CutNothing => return Ok(()),
            Tamper::DelayMore => (requested.iter_mut()).for_each(|shape| shape.latency = shape.latency + shape.latency),
            Tamper::CutMore | Tamper::DelayOthers => {
                if let Some(first) = state.shapes.first() {
                    requested = world.every_link(first);
                }
            }
            _ => {}
        }
        world.shapes = requested;
        world.filters.clone_from(&state.packets);
        Ok(())
    }

    async fn probe_links(&self, links: &[LinkId], options: LinkProbeOptions) -> Result<Vec<LinkEvidence>, InfraError> {
        // Advance virtual time; otherwise a polling caller would spin forever.
        tokio::time::sleep(LINK_PROBE_TIME.duration()).await;
        let collect_evidence = || {
            let world = self.lock();
            let evidence = |link: &LinkId| {
                let shape = world.shapes.iter().find(|shape| shape.link == *link);
                let LinkId { from, to, .. } = link;
                let blocked = world.is_blocked(from, to) || world.is_blocked(to, from);
                let cut = blocked || shape.is_some_and(|shape| shape.cut);
                // A round trip.
                let latency = shape.map_or(Ms(0), |shape| shape.latency + shape.latency);
                let bytes = if cut { 0 } else { world.height };
                let mut nodes = world.nodes.iter();
                let responds = nodes.any(|node| node.name == *to && *node.run.borrow() == RunState::Running);
                let first_byte = (responds && !cut && latency < options.timeout).then_some(latency);
                LinkEvidence {
                    link: link.clone(),
                    first_byte,
                    baseline: (responds && options.baseline).then_some(Ms(0)),
                    open: Some(BTreeMap::from([(1, bytes)])),
                    accepted: Some(BTreeMap::from([(1, bytes)])),
                }
            };
            links.iter().map(evidence).collect()
        };
        Ok(collect_evidence())
    }

    async fn probe_packets(
        &self,
        pairs: &[(NodeName, NodeName)],
        burst: ProbeBurst,
    ) -> Result<Vec<PacketEvidence>, InfraError> {
        let took = burst.spread.unwrap_or(Ms(100));
        let world = self.lock();
        let evidence = |(from, to): &(NodeName, NodeName)| {
            let (lost, rate) = world.filter(from, to);
            let most = rate.map(|rate| rate_burst(rate) + rate / 8 * took.0 / 1000);
            let most = most.map(|bytes| bytes / u64::from(burst.size + DATAGRAM_HEADERS));
            let most = most.map_or(u32::MAX, |count| u32::try_from(count).unwrap_or(u32::MAX));
            PacketEvidence {
                from: from.clone(),
                to: to.clone(),
                sent: burst.count,
                received: arrived(burst.count, lost).min(most),
                took,
                counted: took,
            }
        };
        let evidence = pairs.iter().map(evidence).collect();
        drop(world);
        Ok(evidence)
    }

    async fn probe_traffic(&self, nodes: &[NodeName]) -> Result<Option<Traffic>, InfraError> {
        Ok(Some(self.lock().traffic(nodes)))
    }
}

#[async_trait]
impl Volumes for Memory {
    async fn wipe(&self, node: &str) -> Result<(), InfraError> {
        if self.lock().tamper == Tamper::WipeNothing {
            return after_data_change(Ok(())).await;
        }
        let done = self.with(node, |node| node.height = 0);
        after_data_change(done).await
    }

    async fn corrupt(&self, node: &str, damages: &[Damage]) -> Result<(), InfraError> {
        let nothing = self.lock().tamper == Tamper::CorruptNothing;
        let offsets = damages.iter().flat_map(|damage| &damage.offsets);
        let offsets: Vec<usize> = offsets.filter_map(|offset| usize::try_from(*offset).ok()).collect();
        let done = self.with(node, |node| {
            for offset in offsets.into_iter().filter(|_| !nothing) {
                node.file[offset] = !node.file[offset];
            }
        });
        after_data_change(done).await
    }

    async fn copy(&self, node: &str, op: &SnapshotOp) -> Result<(), InfraError> {
        let done = self.with(node, |node| match op {
            SnapshotOp::Save { name } => {
                node.snapshots.insert(name.clone(), node.height);
            }
            SnapshotOp::Restore { name, .. } => node.height = node.snapshots.get(name).copied().unwrap_or(0),
            SnapshotOp::Write { text, .. } => node.signed.clone_from(text),
        });
        after_data_change(done).await
    }

    async fn read(&self, node: &str, _file: &str) -> Result<String, InfraError> {
        self.with(node, |node| node.signed.clone())
    }

    async fn digests(&self, node: &str, pattern: &str) -> Result<Vec<Digest>, InfraError> {
        let digest = self.with(node, |node| Digest {
            file: "blocks".to_owned(),
            size: 64,
            // The content serves as the digest.
            sha256: format!("{:?}", node.file),
        });
        let there = pattern == "blocks"
            || self
                .with(node, |node| pattern == "*" && node.height > 0)
                .unwrap_or(false);
        Ok(if there { vec![digest?] } else { Vec::new() })
    }
}

#[async_trait]
impl Mounts for Memory {
    async fn set_read_only(&self, node: &str, read_only: bool) -> Result<(), InfraError> {
        let nothing = self.lock().tamper == Tamper::StressNothing;
        self.with(node, |node| {
            if read_only && !nothing {
                // The process is terminated, and cannot start on a read-only volume.
                node.exit(&self.events, None, true);
            }
            node.locked = read_only && !nothing;
        })
    }

    async fn probe_volume(&self, node: &str) -> Result<Vec<VolumeEvidence>, InfraError> {
        let locked = self.with(node, |node| node.locked);

        let read_only = locked?;
        let refused = read_only.then(|| "Read-only file system".to_owned());
        let (component, observed) = (
            "node".to_owned(),
            Writable {
                read_only,
                write_error: refused,
            },
        );
        Ok(vec![VolumeEvidence { component, observed }])
    }
}

#[async_trait]
impl Stressors for Memory {
    async fn set_stressors(&self, node: &str, stressors: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        let tamper = self.lock().tamper;
        let events = self.events.clone();
        self.with(node, |node| {
            if stressors.values().any(|stress| stress.fill.is_some()) {
                // It cannot write.
                node.exit(&events, Some(1), false);
            }
            if tamper == Tamper::StressForEver {
                node.stress.extend(stressors.clone());
            } else if tamper != Tamper::StressNothing {
                node.stress.clone_from(stressors);
            }
        })
    }

    async fn probe_stress(&self, node: &str, fault: &str) -> Result<Vec<StressEvidence>, InfraError> {
        let (stress, probes) = self.with(node, |node| {
            node.stress_probes += 1;
            (node.stress.get(fault).copied(), node.stress_probes)
        })?;
        let held = match self.lock().tamper {
            Tamper::StressSlowly(most) => most.min(probes << 16),
            _ => u64::MAX,
        };
        let took = Ms(100);
        let usage = stress.map(|Stress { cpu, memory, fill, .. }| StressUsage {
            busy: cpu,
            used: Ms(took.0 * u64::from(cpu)),
            took,
            memory: memory.min(held),
            full: fill.map_or(0, |fill| fill.percent),
        });
        let component = "node".to_owned();
        Ok(vec![StressEvidence {
            component,
            observed: usage,
        }])
    }
}

#[async_trait]
impl Pods for Memory {
    async fn remove_pod(&self, node: &str, removal: Removal) -> Result<(), InfraError> {
        let (tamper, persistence) = {
            let world = self.lock();
            (world.tamper, world.plan.network.persistence)
        };
        if removal == Removal::Evict && tamper == Tamper::RefuseEvictions {
            Err(InfraError::new(
                InfraCode::EvictionRefused,
                "the disruption budget blocks the eviction",
            ))
        } else {
            self.exit_and_restart(node, |node| {
                node.pods += 1;
                node.restarts = 0;
                if persistence.is_lost(true) {
                    node.height = 0;
                }
            })
        }
    }

    async fn wait_for_replacement(&self, node: &str) -> Result<Replacement, InfraError> {
        let read_counts = || self.with(node, |node| (node.pods, node.restarts));
        let (before, mut run) = (read_counts()?, self.with(node, |node| node.run.subscribe())?);
        loop {
            let now = read_counts()?;
            if now != before {
                let (old, new) = (format!("{node}-{}", before.0), format!("{node}-{}", now.0));
                return Ok(if old == new {
                    Replacement::ContainerRestarted { restarts: now.1 }
                } else {
                    Replacement::PodReplaced { old, new }
                });
            }
            if run.changed().await.is_err() {
                return futures::future::pending().await;
            }
        }
    }
}

#[async_trait]
impl ClusterFaults for Memory {
    async fn disrupt_kube_nodes(
        &self,
        fault: &str,
        nodes: &[NodeName],
        disruption: KubeNodeDisruption,
    ) -> Result<(), InfraError> {
        if self.lock().tamper == Tamper::RemoveNothing {
            return Ok(());
        }
        self.lock()
            .kube_nodes
            .insert(fault.to_owned(), (disruption, nodes.to_vec()));
        for node in nodes {
            match disruption {
                // Each pod is rescheduled on another cluster node.
                KubeNodeDisruption::Drain(_) => self.remove_pod(node, Removal::Evict).await?,
                KubeNodeDisruption::Cordon => {}
                KubeNodeDisruption::Fail(_) => self.with(node, |node| node.exit(&self.events, None, false))?,
            }
        }
        Ok(())
    }

    async fn probe_kube_nodes(&self, fault: &str) -> Result<Vec<KubeNodeEvidence>, InfraError> {
        let disrupted = self.lock().kube_nodes.contains_key(fault);
        if self.lock().tamper == Tamper::DockerFails {
            Err(InfraError::new(InfraCode::KubeNodeDocker, "docker is unreachable"))
        } else if disrupted {
            Ok(vec![KubeNodeEvidence {
                name: "worker".to_owned(),
                state: KubeNodeState::Cordoned,
            }])
        } else {
            Err(InfraError::new(
                InfraCode::KubeNodeMissing,
                "the fault targeted no cluster node",
            ))
        }
    }

    async fn restore_kube_nodes(&self, fault: &str) -> Result<(), InfraError> {
        let disrupted = {
            let kube_nodes = &mut self.lock().kube_nodes;
            match kube_nodes.get(fault) {
                // Keep cordons, because the revert check probes whether they are schedulable again.
                Some((KubeNodeDisruption::Cordon, _)) => None,
                _ => kube_nodes.remove(fault),
            }
        };
        let Some((KubeNodeDisruption::Fail(_), nodes)) = disrupted else {
            return Ok(());
        };
        for node in nodes {
            self.start(&node).await?;
        }
        Ok(())
    }

    async fn pause_api_server(&self, _duration: Ms) -> Result<(), InfraError> {
        Err(unsupported("pause the API server"))
    }
}

/// Returns how many of `count` packets are delivered, rounded.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is between 0 and `count`"
)]
fn arrived(count: u32, lost: f64) -> u32 {
    (f64::from(count) * (1.0 - lost)).round() as u32
}

/// Returns the version of a node's only component.
fn version(spec: &NodeSpec) -> String {
    let version = spec.components.first().map(|component| component.version.clone());
    version.unwrap_or_default()
}

/// Reads the halt height from a node's configuration, as a devnode does.
fn last_height(spec: &NodeSpec) -> Option<u64> {
    let mut files = spec.components.first()?.files.iter();
    let config = files.find(|file| file.path.ends_with("config.json"))?;
    let config: serde_json::Value = serde_json::from_slice(&config.content).ok()?;
    config.get("halt_height")?.as_u64()
}

fn unknown(node: &str) -> InfraError {
    InfraError::new(InfraCode::Io, format!("there is no such node: {node}")).on_node(node)
}

/// The RPC of one node.
struct Rpc {
    memory: Memory,
    index: usize,
    connection: Connection,
}

/// Returns the result of a data change after its simulated duration.
async fn after_data_change(done: Result<(), InfraError>) -> Result<(), InfraError> {
    tokio::time::sleep(DATA_CHANGE_TIME.duration()).await;
    done
}

fn rpc_failure(cause: RpcFailure, detail: &str) -> RpcError {
    RpcError::Failed {
        cause,
        detail: detail.to_owned(),
    }
}

fn refused(message: &str) -> RpcError {
    RpcError::Refused {
        code: -32601,
        message: message.to_owned(),
    }
}

impl Rpc {
    /// Returns the node's height, or an error after the request timeout. Every request starts with this.
    async fn height(&self) -> Result<u64, RpcError> {
        self.connection.with_timeout(self.wait_for_height()).await
    }

    /// Waits while the node is paused, then returns its height.
    async fn wait_for_height(&self) -> Result<u64, RpcError> {
        let (listens, mut run) = {
            let node = &self.memory.lock().nodes[self.index];
            (node.listens, node.run.subscribe())
        };
        if !listens {
            return Err(rpc_failure(RpcFailure::Refused, "connection refused"));
        }
        let state = run.wait_for(|run| *run != RunState::Paused).await.map(|run| *run);
        if !matches!(state, Ok(RunState::Running)) {
            return Err(rpc_failure(RpcFailure::Broken, "the node has exited"));
        }
        let (height, defects) = {
            let world = self.memory.lock();
            (
                world.nodes[self.index].height,
                world.defects(self.index).collect::<Vec<_>>(),
            )
        };
        if defects.contains(&NodeDefect::Hangs) {
            std::future::pending::<()>().await;
        }
        let back = defects.iter().filter_map(|defect| match defect {
            NodeDefect::HeightRegression(blocks) => Some(*blocks),
            NodeDefect::Late(until) if height < *until => Some(height),
            _ => None,
        });
        let height = height.saturating_sub(back.sum());
        Ok(if height < self.memory.lock().first { 0 } else { height })
    }

    /// Returns the block hash that this node reports for a height.
    fn hash(&self, height: u64) -> String {
        let other = |defect| matches!(defect, NodeDefect::Hashes(from) if from <= height && height > 0);
        self.with(hash(height), other)
    }

    /// Returns the application state that this node reports for a height.
    fn state(&self, height: u64) -> String {
        self.with(
            hash(height),
            |defect| matches!(defect, NodeDefect::States(from) if from <= height),
        )
    }

    fn with(&self, hash: String, other: impl Fn(NodeDefect) -> bool) -> String {
        if self.memory.lock().defects(self.index).any(other) {
            hash.replacen('0', "F", 1)
        } else {
            hash
        }
    }
}

/// Returns the correct block hash for a height.
fn hash(height: u64) -> String {
    if height == 0 {
        String::new()
    } else {
        format!("{height:064X}")
    }
}

impl NodeClient for Rpc {
    fn status(&self) -> BoxFuture<'_, Result<Status, RpcError>> {
        async {
            let height = self.height().await?;
            let world = self.memory.lock();
            let MemoryNode { name, version, .. } = &world.nodes[self.index];
            let known = world.plan.versions.get(version);
            let reports = known.and_then(|version| version.reported_version.clone());
            let (version, moniker) = (reports.unwrap_or_else(|| version.clone()), name.clone());
            let chain = world.plan.scenario.clone();
            let earliest = world.plan.network.initial_height.unwrap_or(1);
            drop(world);
            Ok(Status {
                height,
                hash: self.hash(height),
                earliest,
                catching_up: false,
                version,
                chain,
                moniker,
            })
        }
        .boxed()
    }

    fn headers(&self, from: u64, to: u64) -> BoxFuture<'_, Result<Vec<Header>, RpcError>> {
        async move {
            let last = self.height().await?.min(to);
            let first = from
                .max((last + 1).saturating_sub(MAX_HEADERS))
                .max(self.memory.lock().first);
            let header = |height: u64| Header {
                height,
                hash: self.hash(height),
                parent: self.hash(height - 1),
                time: "2026-01-01T00:00:00Z".to_owned(),
            };
            Ok((first..=last).map(header).collect())
        }
        .boxed()
    }

    fn app_state(&self, height: u64) -> BoxFuture<'_, Result<Option<String>, RpcError>> {
        async move {
            self.height().await?;
            Ok(Some(self.state(height)))
        }
        .boxed()
    }

    fn peers(&self) -> BoxFuture<'_, Result<Peers, RpcError>> {
        async {
            self.height().await?;
            let names = self.memory.lock().peers(self.index);
            let count = names.len() as u64;
            Ok(Peers { count, names })
        }
        .boxed()
    }

    fn validators(&self, at: Option<u64>) -> BoxFuture<'_, Result<ValidatorSet, RpcError>> {
        async move {
            if at.is_some() {
                return Err(refused("the double has only the latest validator set"));
            }
            let height = self.height().await?;
            let world = self.memory.lock();
            if world.keys.is_empty() {
                return Err(refused("the double has no validator keys"));
            }
            // As on a devnode, the next height's validators are already known.
            let height = height + 1;
            let powers = world.powers(height);
            let known = world.keys.iter().zip(powers).filter(|(_, power)| *power > 0);
            let validators = known.map(|((key, address), power)| Validator {
                address: address.clone(),
                key: key.clone(),
                power,
            });
            let validators = validators.collect();
            Ok(ValidatorSet { height, validators })
        }
        .boxed()
    }

    /// The validators take turns.
    fn leader(&self) -> BoxFuture<'_, Result<Leader, RpcError>> {
        async {
            let ValidatorSet { height, validators } = self.validators(None).await?;
            let turn = validators.get(usize::try_from(height).unwrap_or(0) % validators.len().max(1));
            let address = turn.ok_or_else(|| refused("there are no validators"))?.address.clone();
            let round = 0;
            Ok(Leader { height, round, address })
        }
        .boxed()
    }

    /// Accepts any transaction into the next block.
    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> BoxFuture<'a, Result<String, RpcError>> {
        async move {
            self.height().await?;
            let hash = hex::encode_upper(Sha256::digest(bytes));
            let mut world = self.memory.lock();
            let next = world.height + 1;
            if world.txs.insert(hash.clone(), next).is_none() {
                world.change_power(bytes);
            }
            Ok(hash)
        }
        .boxed()
    }

    fn tx<'a>(&'a self, hash: &'a str) -> BoxFuture<'a, Result<Option<Committed>, RpcError>> {
        async move {
            let height = self.height().await?;
            let world = self.memory.lock();
            let forgotten = world.has(self.index, NodeDefect::LosesTxs);
            let known = world.txs.get(hash).filter(|at| **at <= height && !forgotten);
            Ok(known.map(|at| Committed {
                height: *at,
                code: 0,
                confirmations: 0,
            }))
        }
        .boxed()
    }

    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        Some(self)
    }
}

impl Misbehavior for Rpc {
    /// Applies a misbehavior. Those that only consensus would notice have no effect.
    fn misbehave<'a>(&'a self, command: &'a str) -> BoxFuture<'a, Result<(), RpcError>> {
        async move {
            self.height().await?;
            let mut world = self.memory.lock();
            let (command, from) = command.split_once('@').unwrap_or((command, ""));
            let from = from.parse().unwrap_or(world.height + 1);
            let (name, value) = command.split_once('=').unwrap_or((command, ""));
            let node = &mut world.nodes[self.index];
            match name {
                "wrong-hash" => node.misbehaviors.push(NodeDefect::Hashes(from)),
                "app-hash" => node.misbehaviors.push(NodeDefect::States(from)),
                "height-regression" => node
                    .misbehaviors
                    .push(NodeDefect::HeightRegression(value.parse().unwrap_or(3))),
                "hang" => node.misbehaviors.push(NodeDefect::Hangs),
                "freeze" | "lag" => node.misbehaviors.push(NodeDefect::Stalls),
                "forget-txs" => node.misbehaviors.push(NodeDefect::LosesTxs),
                "crash" => node.exit(&self.memory.events, Some(13), false),
                "stall-as-proposer" | "delay-votes" | "bad-block" | "slow-disk" => {}
                _ => return Err(refused("the double does not support this misbehavior")),
            }
            Ok(())
        }
        .boxed()
    }

    fn behave(&self) -> BoxFuture<'_, Result<(), RpcError>> {
        async {
            self.height().await?;
            self.memory.lock().nodes[self.index].misbehaviors.clear();
            Ok(())
        }
        .boxed()
    }
}
