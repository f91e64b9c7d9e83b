//! The in-memory double: a backend without processes, on which engine, judge and teardown are tested.
//!
//! It keeps a small world (nodes, links, one chain that grows while a quorum is connected) and answers for each node ([`Inside`]), so that the observer and
//! the probes work as ever, and that in the runtime's own time: no bytes are under way anywhere. It can be told to lie about its faults ([`Tamper`]) and to let a node die, so that what must be caught can be tried.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::FutureExt;
use futures::future::BoxFuture;
use sha2::{Digest as _, Sha256};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use trialnet_chain::endpoint::Endpoint;
use trialnet_chain::rpc::{Committed, Inside, Leader, MAX_HEADERS, Peers, RpcError, Status, Validator, ValidatorSet};
use trialnet_engine::backend::{Deployer, MachineStrike, NodeOps, Teardown};
use trialnet_model::effects::net_of;
use trialnet_model::error::Trouble;
use trialnet_model::exhaustion::Resource;
use trialnet_model::link::{
    DATAGRAM_HEADERS, LinkEvidence, LinkId, LinkLook, LinkShape, PacketEvidence, PacketShape, Volley, rate_burst,
};
use trialnet_model::process::{ComponentState, Incarnation, NodeState, RunState, StressEvidence, Stressed};
use trialnet_model::quorum::{Effect, Engine, Forecast};
use trialnet_model::record::{Header, NodeEvent, Record, Silence};
use trialnet_model::spec::{Addresses, Capabilities, Job, JobOutput, NodeAddresses, NodeSpec, Wanted};
use trialnet_model::sync::lock;
use trialnet_model::traffic::{Bypass, Traffic, Transport};
use trialnet_model::volume::{Copying, Damage, Digest, VolumeEvidence, Writable};
use trialnet_model::{BackendKind, Ms, NodeName, Plan, Removal, Stress, quorum};

/// The first process id that the double gives out.
const FIRST_PID: u32 = 1_000_000;

/// What the program of a Cosmos SDK chain prints when it is asked for its genesis, with the modules that every node is rendered with.
const GENESIS: &str = r#"{ "app_message": { "auth": {}, "bank": {}, "genutil": {} } }"#;

/// A backend without processes.
#[derive(Clone)]
pub struct Memory {
    world: Arc<Mutex<World>>,
    events: mpsc::UnboundedSender<Record>,
    capabilities: Arc<Capabilities>,
    over: CancellationToken,
}

/// How the double lies about faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tamper {
    /// It does not.
    #[default]
    None,
    /// `shape` and `filter` say done and do nothing.
    CutNothing,
    /// `kill` says done and does nothing.
    KillNothing,
    /// `kill` strikes the next node too.
    KillMore,
    /// `start` fails, and the platform brings nothing back.
    StartNothing,
    /// `remove` and `crash` say done and do nothing.
    RemoveNothing,
    /// The disruption budget lets no pod go.
    RefuseEvictions,
    /// `corrupt` says done and does nothing.
    CorruptNothing,
    /// `wipe` says done and does nothing.
    WipeNothing,
    /// `resume` fails, so many times.
    ResumeFails(u32),
    /// `pause` panics.
    PanicAtPause,
    /// `stress` says done and does nothing.
    StressNothing,
    /// `stress` takes 64 KiB of memory from one look to the next, and no more than so many bytes.
    StressSlowly(u64),
    /// `stress` never ends what it began.
    StressForEver,
    /// `replace` says done, and starts what was there before.
    ReplaceNothing,
    /// Somebody else starts a node that is down once more before `replace` does.
    StartMore,
    /// Nodes do not end when they are asked to, only when they are killed.
    EndUnwillingly,
    /// `destroy` says that something could not be removed.
    LeaveSomething,
    /// `destroy` panics, the first time.
    PanicAtEnd,
    /// `shape` cuts all links where it is to cut some.
    CutMore,
    /// `shape` makes links twice as slow as asked.
    DelayMore,
    /// `shape` makes all links slow where it is to make some.
    DelayOthers,
    /// `state` fails.
    ShowNothing,
    /// `start` and `resume` take this long.
    RevertSlowly(Ms),
    /// `struck_machines` fails as it does when docker cannot be reached.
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

/// What is wrong with a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Its nodes end by themselves when they are started.
    Dies,
    /// Its nodes run, and never have another block.
    Stands,
    /// Its nodes run and do not answer.
    Silent,
}

/// What a node does wrong by itself, without any fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wrong {
    /// It gives other hashes than the others from this height on.
    Hashes(u64),
    /// Its application has another state from this height on.
    States(u64),
    /// It reports so many blocks fewer than it has.
    Back(u64),
    /// It takes requests and answers none.
    Mute,
    /// It never has another block.
    Stands,
    /// It has no block until the others have so many.
    Late(u64),
    /// It knows no transaction any more.
    Forgets,
}

struct World {
    plan: Arc<Plan>,
    tamper: Tamper,
    /// What is wrong with a version, on one node or on all.
    flaws: Vec<(Option<NodeName>, String, Flaw)>,
    /// What is wrong with a node by itself.
    wrongs: Vec<(NodeName, Wrong)>,
    /// Whether there are blocks, whatever the arithmetic says.
    grows: Option<bool>,
    /// The heights of the blocks with these transactions, by their hashes.
    txs: BTreeMap<String, u64>,
    /// The public key and the address of each node, in the order of the plan; none where nobody has told them.
    keys: Vec<(String, String)>,
    /// From which height on which node has which power, where it is another than in the plan.
    powers: Vec<(u64, usize, u64)>,
    nodes: Vec<MemoryNode>,
    shapes: Vec<LinkShape>,
    filters: Vec<PacketShape>,
    /// The pairs of nodes that do not use their proxies, the lower index first.
    routes: BTreeMap<(usize, usize), Route>,
    /// What was done to machines, by fault, and whose they were.
    machines: BTreeMap<String, (MachineStrike, Vec<NodeName>)>,
    /// The height of the first block.
    first: u64,
    /// Height of the chain, and the heights at which each node stands.
    height: u64,
    /// The chain goes on whatever is down or cut: it has no consensus worth the name.
    reckless: bool,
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
    /// The height after which it ends by itself.
    last: Option<u64>,
    run: watch::Sender<RunState>,
    /// Its RPC takes questions.
    listens: bool,
    /// How many pods it has had, and how often the platform has started its container again in this one.
    pods: u32,
    restarts: u32,
    /// Its only file, `blocks`.
    file: Vec<u8>,
    /// Its file for what its key has signed.
    signed: String,
    /// What is used beside it, by fault.
    stress: BTreeMap<String, Stress>,
    /// How often that was looked at.
    looks: u64,
    /// Nobody can write to its volume.
    locked: bool,
    /// What its process was told to do wrong.
    told: Vec<Wrong>,
    /// The heights of its copies, by name.
    copies: BTreeMap<String, u64>,
}

/// How long a look at links takes.
const LOOK: Ms = Ms(10);

/// How long it takes to change a node's data: what the node said before was asked for before.
const TOUCH: Ms = Ms(1);

/// How long the platform takes to bring a node back, where the plan is one for pods.
const COMES_BACK: Ms = Ms(300);

impl Memory {
    /// A double for a plan, and the two ends of the way on which it will report.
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
            wrongs: Vec::new(),
            grows: None,
            txs: BTreeMap::new(),
            keys: Vec::new(),
            powers: Vec::new(),
            nodes: Vec::new(),
            shapes: Vec::new(),
            filters: Vec::new(),
            routes: BTreeMap::new(),
            machines: BTreeMap::new(),
            first: 1,
            height: 0,
            reckless: false,
            exhausted: None,
            fragile: false,
            destroyed: false,
        };
        let capabilities = Arc::new(Capabilities {
            backend: "memory",
            lacks: BTreeMap::new(),
        });
        let records = events.clone();
        let memory = Self {
            world: Arc::new(Mutex::new(world)),
            events,
            capabilities,
            over: CancellationToken::new(),
        };
        (memory, records, receiver)
    }

    /// Makes `height` the height of the first block. Call it before the run. Nodes report it only if the plan has it.
    pub fn start_at(&self, height: u64) {
        let mut world = self.lock();
        (world.first, world.height) = (height, height - 1);
    }

    /// Lets a node die by itself with an exit code.
    pub fn die(&self, node: &str, code: i32) {
        let mut world = self.lock();
        if let Some(node) = world.nodes.iter_mut().find(|known| known.name == node) {
            node.end(&self.events, Some(code), false);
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

    /// Waits for as long as [`Tamper::RevertSlowly`] says.
    async fn delay_revert(&self) {
        let tamper = self.lock().tamper;
        if let Tamper::RevertSlowly(time) = tamper {
            tokio::time::sleep(time.duration()).await;
        }
    }

    /// Somebody else makes all links clear, whatever they were told to be.
    pub fn open_links(&self) {
        self.lock().shapes.clear();
    }

    /// From now on the chain grows on every node that runs, whatever is down or cut.
    pub fn make_reckless(&self) {
        self.lock().reckless = true;
    }

    /// From now on the chain commits no block while any validator is down or cut off.
    pub fn make_fragile(&self) {
        self.lock().fragile = true;
    }

    /// From now on there is something wrong with a version, on one node or on all: with what is started then, and with what stands.
    pub fn flaw(&self, node: Option<&str>, version: &str, flaw: Flaw) {
        let node = node.map(str::to_owned);
        self.lock().flaws.push((node, version.to_owned(), flaw));
    }

    /// From now on a node does something wrong by itself.
    pub fn go_wrong(&self, node: &str, wrong: Wrong) {
        self.lock().wrongs.push((node.to_owned(), wrong));
    }

    /// From now on the chain grows or stands still, whatever the arithmetic says.
    pub fn let_grow(&self, grows: bool) {
        self.lock().grows = Some(grows);
    }

    /// The public key and the address of each node, in the order of the plan. From then on nodes tell who validates, and a transaction changes that.
    pub fn tell_keys(&self, keys: Vec<(String, String)>) {
        self.lock().keys = keys;
    }

    /// The version that a node runs.
    #[must_use]
    pub fn version(&self, node: &str) -> Option<String> {
        self.with(node, |node| node.version.clone()).ok()
    }

    /// Lets the double lie from now on.
    pub fn tamper(&self, tamper: Tamper) {
        self.lock().tamper = tamper;
    }

    /// What stands in a node's file for what its key has signed; at first that the node's own has.
    #[must_use]
    pub fn signed(&self, node: &str) -> Option<String> {
        self.with(node, |node| node.signed.clone()).ok()
    }

    /// Whether everything is gone: no node answers or runs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let world = self.lock();
        world.destroyed
            && world
                .nodes
                .iter()
                .all(|node| !node.listens && *node.run.borrow() == RunState::Gone)
    }

    /// The plan that it plays.
    #[must_use]
    pub fn plan(&self) -> Arc<Plan> {
        Arc::clone(&self.lock().plan)
    }

    fn lock(&self) -> MutexGuard<'_, World> {
        lock(&self.world)
    }

    fn with<T>(&self, node: &str, act: impl FnOnce(&mut MemoryNode) -> T) -> Result<T, Trouble> {
        let mut world = self.lock();
        let known = world
            .nodes
            .iter_mut()
            .find(|known| known.name == node)
            .ok_or_else(|| unknown(node))?;
        Ok(act(known))
    }

    /// Starts a node's "process", unless all is over.
    fn run(&self, index: usize) {
        let mut world = self.lock();
        if world.destroyed {
            return;
        }
        let version = world.nodes[index].version.clone();
        let flaw = world.flaw(index);
        let node = &mut world.nodes[index];
        node.generation += 1;
        node.told.clear();
        node.run.send_replace(RunState::Running);
        let event = NodeEvent::Started {
            component: "node".to_owned(),
            pid: node.pid(index),
            generation: node.generation,
            version,
        };
        // Nobody listens any more once the run is over.
        drop(self.events.send(Record::Node {
            node: node.name.clone(),
            event,
        }));
        match flaw {
            Some(Flaw::Dies) => node.end(&self.events, Some(1), false),
            Some(Flaw::Silent) => {}
            Some(Flaw::Stands) | None => node.listens = true,
        }
    }

    /// Whether the plan is one for pods, which the platform brings back.
    fn has_pods(&self) -> bool {
        self.lock().plan.backend == BackendKind::Kubernetes
    }

    /// Ends a node, as the platform does or after a crash, and lets the platform bring it back.
    fn leave_to_platform(&self, node: &str, mut how: impl FnMut(&mut MemoryNode)) -> Result<(), Trouble> {
        let tamper = self.lock().tamper;
        if tamper == Tamper::RemoveNothing {
            return Ok(());
        }
        self.with(node, |node| {
            node.end(&self.events, None, false);
            how(node);
        })?;
        let index = self.lock().nodes.iter().position(|known| known.name == node);
        if let (Some(index), true) = (index, tamper != Tamper::StartNothing) {
            let memory = self.clone();
            tokio::spawn(async move {
                tokio::time::sleep(COMES_BACK.duration()).await;
                memory.run(index);
            });
        }
        Ok(())
    }

    /// Lets the chain grow while a quorum is up and connected.
    async fn grow(self) {
        let interval = self.lock().plan.network.block_time;
        let mut tick = tokio::time::interval(interval.duration());
        loop {
            tick.tick().await;
            let mut world = self.lock();
            for node in &mut world.nodes {
                if node.last.is_some_and(|last| node.height >= last) {
                    node.end(&self.events, Some(0), false);
                }
            }
            world.step();
        }
    }
}

impl World {
    /// One block, if the arithmetic says that there can be one; every node that is connected to the quorum has it.
    fn step(&mut self) {
        let (net, effects) = self.arithmetic();
        let must = || self.reckless || quorum::reckon(&net, &effects).forecast == Forecast::MustGoOn;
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
            // A node is with the quorum when the network would halt if all nodes it reaches were lost; in this world that is:
            // it is up and some uncut path leads to another node that is up, or it is alone.
            let stands = self.flaw(index) == Some(Flaw::Stands) || self.has(index, Wrong::Stands);
            let runs = *self.nodes[index].run.borrow() == RunState::Running;
            if runs && !stands && (self.reckless || majority.contains(&index)) {
                let node = &mut self.nodes[index];
                node.height = self.height.min(node.last.unwrap_or(u64::MAX));
            }
        }
    }

    fn has(&self, index: usize, wrong: Wrong) -> bool {
        self.wrongs(index).any(|known| known == wrong)
    }

    fn wrongs(&self, index: usize) -> impl Iterator<Item = Wrong> + '_ {
        let MemoryNode { name, told, .. } = &self.nodes[index];
        let own = self.wrongs.iter().filter(move |(node, _)| node == name);
        own.map(|(_, wrong)| *wrong).chain(told.iter().copied())
    }

    /// The voting power of each node in the block of a height.
    fn powers(&self, height: u64) -> Vec<u64> {
        let mut powers: Vec<u64> = self.plan.network.nodes.iter().map(|node| node.power).collect();
        for (_, node, power) in self.powers.iter().filter(|(from, ..)| *from <= height) {
            powers[*node] = *power;
        }
        powers
    }

    /// What a transaction in the next block does to the voting powers: from the second block after that on, as on a devnode.
    fn change_power(&mut self, bytes: &[u8]) {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        let change = text.strip_prefix("val=ed25519!").and_then(|rest| rest.split_once('!'));
        let Some((key, power)) = change else { return };
        let node = self.keys.iter().position(|(public, _)| public == key);
        if let (Some(node), Ok(power)) = (node, power.parse()) {
            self.powers.push((self.height + 3, node, power));
        }
    }

    /// With whom a node is connected.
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

    /// What is wrong with the version that a node runs.
    fn flaw(&self, index: usize) -> Option<Flaw> {
        let MemoryNode { name, version, .. } = &self.nodes[index];
        let of_it = |(node, of, _): &&(Option<NodeName>, String, Flaw)| {
            of == version && node.as_ref().is_none_or(|node| node == name)
        };
        self.flaws.iter().find(of_it).map(|(_, _, flaw)| *flaw)
    }

    /// The connected component with the most power.
    fn majority(&self) -> BTreeSet<usize> {
        let up = |index: usize| *self.nodes[index].run.borrow() == RunState::Running;
        let powers = self.powers(self.height);
        let mut best = (0, BTreeSet::new());
        for start in (0..self.nodes.len()).filter(|&index| up(index)) {
            let mut seen = BTreeSet::from([start]);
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
                    if up(there) && !self.is_cut(a, b) && seen.insert(there) {
                        queue.push(there);
                    }
                }
            }
            let power: u64 = seen.iter().map(|&index| powers[index]).sum();
            if power > best.0 {
                best = (power, seen);
            }
        }
        best.1
    }

    /// All links as one of them is.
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
        cut || self.is_deaf(a, b) || self.is_deaf(b, a)
    }

    /// Whether no packet gets from one node to the other. A connection needs both directions.
    fn is_deaf(&self, from: &str, to: &str) -> bool {
        self.filter(from, to).0 >= 1.0
    }

    /// What share of the packets from one node to another is lost, and what passes at most.
    fn filter(&self, from: &str, to: &str) -> (f64, Option<u64>) {
        let shape = (self.filters.iter()).find(|shape| shape.from == from && shape.to == to);
        shape.map_or((0.0, None), |shape| (shape.loss, shape.rate))
    }

    fn arithmetic(&self) -> (quorum::Net, Vec<Effect>) {
        let network = &self.plan.network;
        let ordered = |&(a, b): &(usize, usize)| (a.min(b), a.max(b));
        let net = quorum::Net {
            powers: self.powers(self.height + 1),
            ..net_of(&self.plan, Engine::Bft)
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

    /// Halts it, or lets it go on.
    fn halt(&mut self, halted: bool) -> Result<(), Trouble> {
        if *self.run.borrow() == RunState::Gone {
            return Err(Trouble {
                code: "infra/node-down".to_owned(),
                seen: "it does not run".to_owned(),
                ..unknown(&self.name)
            });
        }
        let run = if halted { RunState::Paused } else { RunState::Running };
        self.run.send_replace(run);
        Ok(())
    }

    /// Ends the node's "process".
    fn end(&mut self, events: &mpsc::UnboundedSender<Record>, code: Option<i32>, asked: bool) {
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
            asked,
            tail: Vec::new(),
            cause: None,
        };
        drop(events.send(Record::Node {
            node: self.name.clone(),
            event,
        }));
    }
}

impl Deployer for Memory {
    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    fn reserve<'a>(&'a self, wanted: &'a [Wanted], links: &'a [LinkId]) -> BoxFuture<'a, Result<Addresses, Trouble>> {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let node = |wanted: &Wanted| {
            let ports = wanted
                .ports
                .iter()
                .map(|port| (port.name.to_string(), port.number))
                .collect();
            let volumes = wanted
                .volumes
                .iter()
                .map(|volume| (volume.clone(), PathBuf::from("/").join(volume)))
                .collect();
            (wanted.node.clone(), NodeAddresses { ip, ports, volumes })
        };
        let nodes = wanted.iter().map(node).collect();
        let links = links
            .iter()
            .map(|link| (link.clone(), SocketAddr::new(ip, 1)))
            .collect();
        async move { Ok(Addresses { nodes, links }) }.boxed()
    }

    fn run_job<'a>(&'a self, _job: &'a Job) -> BoxFuture<'a, Result<JobOutput, Trouble>> {
        // Of all jobs only one that asks for a genesis prints something that nodes are made of.
        let stdout = GENESIS.as_bytes().to_vec();
        async { Ok(JobOutput { stdout }) }.boxed()
    }

    fn provide<'a>(&'a self, _later: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), Trouble>> {
        async { Ok(()) }.boxed()
    }

    fn apply<'a>(&'a self, specs: &'a [NodeSpec]) -> BoxFuture<'a, Result<(), Trouble>> {
        async move {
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
                    looks: 0,
                    locked: false,
                    told: Vec::new(),
                    copies: BTreeMap::new(),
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
        .boxed()
    }

    fn exhausted_resource(&self) -> BoxFuture<'_, Option<Trouble>> {
        let exhausted = self.lock().exhausted.map(|resource| Trouble {
            code: resource.code().to_owned(),
            node: None,
            expected: format!("enough {}", resource.name()),
            seen: format!("the host is out of {}", resource.name()),
        });
        std::future::ready(exhausted).boxed()
    }

    fn ops(&self) -> Arc<dyn NodeOps> {
        Arc::new(self.clone())
    }

    fn destroy(&self, how: Teardown) -> BoxFuture<'_, Vec<String>> {
        if how.grace > Ms(0) && self.lock().tamper == Tamper::EndUnwillingly {
            return std::future::pending().boxed();
        }
        let panics = self.lock().tamper == Tamper::PanicAtEnd;
        if panics {
            self.tamper(Tamper::None);
        }
        assert!(!panics, "as it was told to");
        self.over.cancel();
        let mut world = self.lock();
        for node in &mut world.nodes {
            node.end(&self.events, None, true);
        }
        world.destroyed = true;
        let something = world.tamper == Tamper::LeaveSomething;
        let left = Vec::from_iter(something.then(|| "something".to_owned()));
        std::future::ready(left).boxed()
    }
}

impl NodeOps for Memory {
    fn kill<'a>(&'a self, node: &'a str, _component: Option<&'a str>) -> BoxFuture<'a, Result<(), Trouble>> {
        let tamper = self.lock().tamper;
        let done = match tamper {
            Tamper::KillNothing => Ok(()),
            Tamper::KillMore => {
                let mut world = self.lock();
                let next = world
                    .nodes
                    .iter()
                    .position(|known| known.name == node)
                    .map(|index| index + 1);
                let (next, count) = (next.unwrap_or(0), world.nodes.len());
                world.nodes[next % count].end(&self.events, None, false);
                drop(world);
                self.with(node, |node| node.end(&self.events, None, true))
            }
            _ => self.with(node, |node| node.end(&self.events, None, true)),
        };
        async { done }.boxed()
    }

    fn crash<'a>(&'a self, node: &'a str, component: Option<&'a str>) -> BoxFuture<'a, Result<(), Trouble>> {
        if self.has_pods() {
            let done = self.leave_to_platform(node, |node| node.restarts += 1);
            return async { done }.boxed();
        }
        // Nobody but trialnet starts a process of this machine again.
        self.kill(node, component)
    }

    fn remove<'a>(&'a self, node: &'a str, how: Removal) -> BoxFuture<'a, Result<(), Trouble>> {
        let (tamper, persistence) = {
            let world = self.lock();
            (world.tamper, world.plan.network.persistence)
        };
        let done = if how == Removal::Evict && tamper == Tamper::RefuseEvictions {
            Err(Trouble {
                code: "infra/eviction-refused".to_owned(),
                ..unknown(node)
            })
        } else {
            self.leave_to_platform(node, |node| {
                node.pods += 1;
                node.restarts = 0;
                if persistence.is_lost(true) {
                    node.height = 0;
                }
            })
        };
        async { done }.boxed()
    }

    fn strike_machines<'a>(
        &'a self,
        fault: &'a str,
        nodes: &'a [NodeName],
        how: MachineStrike,
    ) -> BoxFuture<'a, Result<(), Trouble>> {
        async move {
            if self.lock().tamper == Tamper::RemoveNothing {
                return Ok(());
            }
            self.lock().machines.insert(fault.to_owned(), (how, nodes.to_vec()));
            for node in nodes {
                match how {
                    // There is another machine for each.
                    MachineStrike::Drain(_) => self.remove(node, Removal::Evict).await?,
                    MachineStrike::Cordon => {}
                    MachineStrike::Fail(_) => self.with(node, |node| node.end(&self.events, None, false))?,
                }
            }
            Ok(())
        }
        .boxed()
    }

    fn struck_machines<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        let struck = self.lock().machines.contains_key(fault);
        let seen = if self.lock().tamper == Tamper::DockerFails {
            Err(Trouble {
                code: "infra/machine-docker".to_owned(),
                ..unknown(fault)
            })
        } else if struck {
            Ok("struck".to_owned())
        } else {
            Err(Trouble {
                code: "infra/machine-none".to_owned(),
                ..unknown(fault)
            })
        };
        async { seen }.boxed()
    }

    fn restore_machines<'a>(&'a self, fault: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        async move {
            let struck = {
                let machines = &mut self.lock().machines;
                match machines.get(fault) {
                    // Of those that were only cordoned it is asked whether they take pods again.
                    Some((MachineStrike::Cordon, _)) => None,
                    _ => machines.remove(fault),
                }
            };
            let Some((MachineStrike::Fail(_), nodes)) = struck else {
                return Ok(());
            };
            for node in nodes {
                self.start(&node).await?;
            }
            Ok(())
        }
        .boxed()
    }

    fn wipe<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        if self.lock().tamper == Tamper::WipeNothing {
            return touched(Ok(()));
        }
        let done = self.with(node, |node| node.height = 0);
        touched(done)
    }

    fn corrupt<'a>(&'a self, node: &'a str, damages: &'a [Damage]) -> BoxFuture<'a, Result<(), Trouble>> {
        let nothing = self.lock().tamper == Tamper::CorruptNothing;
        let offsets = damages.iter().flat_map(|damage| &damage.offsets);
        let offsets: Vec<usize> = offsets.filter_map(|offset| usize::try_from(*offset).ok()).collect();
        let done = self.with(node, |node| {
            for offset in offsets.into_iter().filter(|_| !nothing) {
                node.file[offset] = !node.file[offset];
            }
        });
        touched(done)
    }

    fn read<'a>(&'a self, node: &'a str, _file: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        let signed = self.with(node, |node| node.signed.clone());
        async { signed }.boxed()
    }

    fn copy<'a>(&'a self, node: &'a str, copying: &'a Copying) -> BoxFuture<'a, Result<(), Trouble>> {
        let done = self.with(node, |node| match copying {
            Copying::Keep { name } => {
                node.copies.insert(name.clone(), node.height);
            }
            Copying::PutBack { name, .. } => node.height = node.copies.get(name).copied().unwrap_or(0),
            Copying::Write { text, .. } => node.signed.clone_from(text),
        });
        touched(done)
    }

    fn digests<'a>(&'a self, node: &'a str, pattern: &'a str) -> BoxFuture<'a, Result<Vec<Digest>, Trouble>> {
        let seen = self.with(node, |node| Digest {
            file: "blocks".to_owned(),
            size: 64,
            // As good as a digest.
            sha256: format!("{:?}", node.file),
        });
        let there = pattern == "blocks" || self.with(node, |node| pattern == "*" && node.height > 0) == Ok(true);
        async move { Ok(if there { vec![seen?] } else { Vec::new() }) }.boxed()
    }

    fn stop<'a>(&'a self, node: &'a str, _grace: Ms) -> BoxFuture<'a, Result<(), Trouble>> {
        let done = self.with(node, |node| node.end(&self.events, Some(0), true));
        async { done }.boxed()
    }

    fn start<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        async move {
            self.delay_revert().await;
            let index = {
                let world = self.lock();
                if world.tamper == Tamper::StartNothing {
                    return Err(unknown("the program"));
                }
                let index = world.nodes.iter().position(|known| known.name == node);
                let index = index.ok_or_else(|| unknown(node))?;
                if *world.nodes[index].run.borrow() != RunState::Gone {
                    return Err(Trouble {
                        code: "infra/node-runs".to_owned(),
                        expected: "a node that is down".to_owned(),
                        seen: "it runs already".to_owned(),
                        ..unknown(node)
                    });
                }
                index
            };
            self.run(index);
            Ok(())
        }
        .boxed()
    }

    fn replace<'a>(&'a self, spec: &'a NodeSpec) -> BoxFuture<'a, Result<(), Trouble>> {
        async move {
            if self.lock().tamper == Tamper::StartMore {
                self.with(&spec.name, |node| node.generation += 1)?;
            }
            if self.lock().tamper != Tamper::ReplaceNothing {
                self.with(&spec.name, |node| node.version = version(spec))?;
                self.with(&spec.name, |node| node.last = last_height(spec))?;
            }
            self.start(&spec.name).await
        }
        .boxed()
    }

    fn pause<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        let tamper = self.lock().tamper;
        assert!(tamper != Tamper::PanicAtPause, "the double was told to panic");
        let done = self.with(node, |node| node.halt(true)).and_then(|done| done);
        async { done }.boxed()
    }

    fn resume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<(), Trouble>> {
        if let Tamper::ResumeFails(times @ 1..) = &mut self.lock().tamper {
            *times -= 1;
            return async { Err(unknown("the process")) }.boxed();
        }
        async move {
            self.delay_revert().await;
            self.with(node, |node| node.halt(false))?
        }
        .boxed()
    }

    fn shape<'a>(&'a self, shapes: &'a [LinkShape]) -> BoxFuture<'a, Result<(), Trouble>> {
        let mut world = self.lock();
        let mut wanted = shapes.to_vec();
        match world.tamper {
            Tamper::CutNothing => return async { Ok(()) }.boxed(),
            Tamper::DelayMore => (wanted.iter_mut()).for_each(|shape| shape.latency = shape.latency + shape.latency),
            Tamper::CutMore | Tamper::DelayOthers => {
                if let Some(first) = shapes.first() {
                    wanted = world.every_link(first);
                }
            }
            _ => {}
        }
        world.shapes = wanted;
        async { Ok(()) }.boxed()
    }

    fn filter<'a>(&'a self, shapes: &'a [PacketShape]) -> BoxFuture<'a, Result<(), Trouble>> {
        let mut world = self.lock();
        if world.tamper != Tamper::CutNothing {
            world.filters = shapes.to_vec();
        }
        async { Ok(()) }.boxed()
    }

    fn probe_packets<'a>(
        &'a self,
        pairs: &'a [(NodeName, NodeName)],
        volley: Volley,
    ) -> BoxFuture<'a, Result<Vec<PacketEvidence>, Trouble>> {
        let took = volley.spread.unwrap_or(Ms(100));
        let world = self.lock();
        let evidence = |(from, to): &(NodeName, NodeName)| {
            let (lost, rate) = world.filter(from, to);
            let most = rate.map(|rate| rate_burst(rate) + rate / 8 * took.0 / 1000);
            let most = most.map(|bytes| bytes / u64::from(volley.size + DATAGRAM_HEADERS));
            let most = most.map_or(u32::MAX, |count| u32::try_from(count).unwrap_or(u32::MAX));
            PacketEvidence {
                from: from.clone(),
                to: to.clone(),
                sent: volley.count,
                received: arrived(volley.count, lost).min(most),
                took,
                counted: took,
            }
        };
        let evidence = pairs.iter().map(evidence).collect();
        drop(world);
        async { Ok(evidence) }.boxed()
    }

    fn state<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<NodeState, Trouble>> {
        if self.lock().tamper == Tamper::ShowNothing {
            let blind = Trouble {
                code: "infra/io".to_owned(),
                node: Some(node.to_owned()),
                expected: format!("the state of {node}"),
                seen: "nobody can see it".to_owned(),
            };
            return std::future::ready(Err(blind)).boxed();
        }
        let has_pods = self.has_pods();
        let state = self.with(node, |node| NodeState {
            components: vec![ComponentState {
                name: "node".to_owned(),
                pid: Some(node.pid(0)),
                generation: node.generation,
                run: *node.run.borrow(),
                place: has_pods.then(|| Incarnation {
                    pod_uid: format!("{}-{}", node.name, node.pods),
                    container_id: format!("double://{}", node.generation),
                    restarts: node.restarts,
                }),
            }],
        });
        async { state }.boxed()
    }

    fn lock_volume<'a>(&'a self, node: &'a str, on: bool) -> BoxFuture<'a, Result<(), Trouble>> {
        let nothing = self.lock().tamper == Tamper::StressNothing;
        let done = self.with(node, |node| {
            if on && !nothing {
                // It is ended, and cannot start where it cannot write.
                node.end(&self.events, None, true);
            }
            node.locked = on && !nothing;
        });
        async { done }.boxed()
    }

    fn volume<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<Vec<VolumeEvidence>, Trouble>> {
        let locked = self.with(node, |node| node.locked);
        async move {
            let read_only = locked?;
            let refused = read_only.then(|| "Read-only file system".to_owned());
            let (component, seen) = ("node".to_owned(), Writable { read_only, refused });
            Ok(vec![VolumeEvidence { component, seen }])
        }
        .boxed()
    }

    fn another<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Result<String, Trouble>> {
        async move {
            let look = || self.with(node, |node| (node.pods, node.restarts));
            let (before, mut run) = (look()?, self.with(node, |node| node.run.subscribe())?);
            loop {
                let now = look()?;
                if now != before {
                    return Ok(format!("{node}: pod {} instead of {}", now.0, before.0));
                }
                if run.changed().await.is_err() {
                    return futures::future::pending().await;
                }
            }
        }
        .boxed()
    }

    fn probe_links<'a>(
        &'a self,
        links: &'a [LinkId],
        look: LinkLook,
    ) -> BoxFuture<'a, Result<Vec<LinkEvidence>, Trouble>> {
        async move {
            // Otherwise who looks until something changes would look for ever: in the runtime's own time nothing else would come to pass.
            tokio::time::sleep(LOOK.duration()).await;
            let seen = || {
                let world = self.lock();
                let evidence = |link: &LinkId| {
                    let shape = world.shapes.iter().find(|shape| shape.link == *link);
                    let LinkId { from, to, .. } = link;
                    let deaf = world.is_deaf(from, to) || world.is_deaf(to, from);
                    let cut = deaf || shape.is_some_and(|shape| shape.cut);
                    // There and back.
                    let latency = shape.map_or(Ms(0), |shape| shape.latency + shape.latency);
                    let bytes = if cut { 0 } else { world.height };
                    let mut nodes = world.nodes.iter();
                    let answers = nodes.any(|node| node.name == *to && *node.run.borrow() == RunState::Running);
                    let first_byte = (answers && !cut && latency < look.limit).then_some(latency);
                    LinkEvidence {
                        link: link.clone(),
                        first_byte,
                        past: (answers && look.past).then_some(Ms(0)),
                        open: Some(BTreeMap::from([(1, bytes)])),
                        accepted: Some(BTreeMap::from([(1, bytes)])),
                    }
                };
                links.iter().map(evidence).collect()
            };
            Ok(seen())
        }
        .boxed()
    }

    fn traffic<'a>(&'a self, nodes: &'a [NodeName]) -> BoxFuture<'a, Result<Option<Traffic>, Trouble>> {
        async move { Ok(Some(self.lock().traffic(nodes))) }.boxed()
    }

    fn stress<'a>(&'a self, node: &'a str, all: &'a BTreeMap<String, Stress>) -> BoxFuture<'a, Result<(), Trouble>> {
        async move {
            let tamper = self.lock().tamper;
            let events = self.events.clone();
            self.with(node, |node| {
                if all.values().any(|stress| stress.fill.is_some()) {
                    // It cannot write.
                    node.end(&events, Some(1), false);
                }
                if tamper == Tamper::StressForEver {
                    node.stress.extend(all.clone());
                } else if tamper != Tamper::StressNothing {
                    node.stress.clone_from(all);
                }
            })
        }
        .boxed()
    }

    fn stressed<'a>(&'a self, node: &'a str, fault: &'a str) -> BoxFuture<'a, Result<Vec<StressEvidence>, Trouble>> {
        async move {
            let (stress, looks) = self.with(node, |node| {
                node.looks += 1;
                (node.stress.get(fault).copied(), node.looks)
            })?;
            let held = match self.lock().tamper {
                Tamper::StressSlowly(most) => most.min(looks << 16),
                _ => u64::MAX,
            };
            let took = Ms(100);
            let seen = stress.map(|Stress { cpu, memory, fill, .. }| Stressed {
                busy: cpu,
                used: Ms(took.0 * u64::from(cpu)),
                took,
                memory: memory.min(held),
                full: fill.map_or(0, |fill| fill.percent),
            });
            let component = "node".to_owned();
            Ok(vec![StressEvidence { component, seen }])
        }
        .boxed()
    }

    fn endpoint(&self, node: &str, _component: &str, _port: &str) -> Result<Endpoint, Trouble> {
        let world = self.lock();
        let index = (world.nodes.iter()).position(|known| known.name == node);
        let index = index.ok_or_else(|| unknown(node))?;
        Ok(Endpoint {
            inside: Some(Arc::new(Rpc {
                memory: self.clone(),
                index,
            })),
            // Nobody is there.
            ..SocketAddr::from((Ipv4Addr::LOCALHOST, 1)).into()
        })
    }

    fn log(&self, node: &str, component: &str) -> PathBuf {
        PathBuf::from(format!("/nonexistent/{node}.{component}.log"))
    }

    fn renew(&self) -> BoxFuture<'_, Result<(), Trouble>> {
        async { Ok(()) }.boxed()
    }
}

/// How many of so many packets get through, rounded.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a part of a count that fits"
)]
fn arrived(count: u32, lost: f64) -> u32 {
    (f64::from(count) * (1.0 - lost)).round() as u32
}

/// The version of a node: that of its only component.
fn version(spec: &NodeSpec) -> String {
    let version = spec.components.first().map(|component| component.version.clone());
    version.unwrap_or_default()
}

/// The height at which a node's configuration has it end, read as a devnode does.
fn last_height(spec: &NodeSpec) -> Option<u64> {
    let mut files = spec.components.first()?.files.iter();
    let config = files.find(|file| file.path.ends_with("config.json"))?;
    let config: serde_json::Value = serde_json::from_slice(&config.content).ok()?;
    config.get("halt_height")?.as_u64()
}

fn unknown(node: &str) -> Trouble {
    Trouble {
        code: "infra/io".to_owned(),
        node: Some(node.to_owned()),
        expected: format!("{node} can be acted on"),
        seen: "there is no such node".to_owned(),
    }
}

/// The RPC of one node.
struct Rpc {
    memory: Memory,
    index: usize,
}

impl fmt::Debug for Rpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of the double", self.index)
    }
}

/// What became of a change of a node's data, once that has taken its time.
fn touched<'a>(done: Result<(), Trouble>) -> BoxFuture<'a, Result<(), Trouble>> {
    async {
        tokio::time::sleep(TOUCH.duration()).await;
        done
    }
    .boxed()
}

fn silent(cause: Silence, detail: &str) -> RpcError {
    RpcError::Silent {
        cause,
        detail: detail.to_owned(),
    }
}

fn refused(words: &str) -> RpcError {
    RpcError::Refused {
        code: -32601,
        words: words.to_owned(),
    }
}

impl Rpc {
    /// Waits while the node is paused; then its height.
    async fn height(&self) -> Result<u64, RpcError> {
        let (listens, mut run) = {
            let node = &self.memory.lock().nodes[self.index];
            (node.listens, node.run.subscribe())
        };
        if !listens {
            return Err(silent(Silence::Refused, "nobody listens"));
        }
        let state = run.wait_for(|run| *run != RunState::Paused).await.map(|run| *run);
        if !matches!(state, Ok(RunState::Running)) {
            return Err(silent(Silence::Broken, "the node has ended"));
        }
        let (height, wrongs) = {
            let world = self.memory.lock();
            (
                world.nodes[self.index].height,
                world.wrongs(self.index).collect::<Vec<_>>(),
            )
        };
        if wrongs.contains(&Wrong::Mute) {
            std::future::pending::<()>().await;
        }
        let back = wrongs.iter().filter_map(|wrong| match wrong {
            Wrong::Back(blocks) => Some(*blocks),
            Wrong::Late(until) if height < *until => Some(height),
            _ => None,
        });
        let height = height.saturating_sub(back.sum());
        Ok(if height < self.memory.lock().first { 0 } else { height })
    }

    /// The hash of the block at a height, as this node gives it.
    fn hash(&self, height: u64) -> String {
        let other = |wrong| matches!(wrong, Wrong::Hashes(from) if from <= height && height > 0);
        self.with(hash(height), other)
    }

    /// The application's state after a height, as this node gives it.
    fn state(&self, height: u64) -> String {
        self.with(
            hash(height),
            |wrong| matches!(wrong, Wrong::States(from) if from <= height),
        )
    }

    fn with(&self, hash: String, other: impl Fn(Wrong) -> bool) -> String {
        if self.memory.lock().wrongs(self.index).any(other) {
            hash.replacen('0', "F", 1)
        } else {
            hash
        }
    }
}

/// The hash of the block at a height.
fn hash(height: u64) -> String {
    if height == 0 {
        String::new()
    } else {
        format!("{height:064X}")
    }
}

impl Inside for Rpc {
    fn status(&self) -> BoxFuture<'_, Result<Status, RpcError>> {
        async {
            let height = self.height().await?;
            let world = self.memory.lock();
            let MemoryNode { name, version, .. } = &world.nodes[self.index];
            let known = world.plan.versions.get(version);
            let reports = known.and_then(|version| version.reports.clone());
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

    fn validators(&self) -> BoxFuture<'_, Result<ValidatorSet, RpcError>> {
        async {
            let height = self.height().await?;
            let world = self.memory.lock();
            if world.keys.is_empty() {
                return Err(refused("nobody has told the double any keys"));
            }
            // As a devnode: those of the next height are settled too.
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
            let ValidatorSet { height, validators } = self.validators().await?;
            let turn = validators.get(usize::try_from(height).unwrap_or(0) % validators.len().max(1));
            let address = turn.ok_or_else(|| refused("nobody validates"))?.address.clone();
            let round = 0;
            Ok(Leader { height, round, address })
        }
        .boxed()
    }

    /// Does what the order says, as far as the double knows how; what only consensus would notice comes to nothing.
    fn misbehave<'a>(&'a self, order: &'a str) -> BoxFuture<'a, Result<(), RpcError>> {
        async move {
            self.height().await?;
            let mut world = self.memory.lock();
            let (order, from) = order.split_once('@').unwrap_or((order, ""));
            let from = from.parse().unwrap_or(world.height + 1);
            let (word, value) = order.split_once('=').unwrap_or((order, ""));
            let node = &mut world.nodes[self.index];
            match word {
                "wrong-hash" => node.told.push(Wrong::Hashes(from)),
                "app-hash" => node.told.push(Wrong::States(from)),
                "go-back" => node.told.push(Wrong::Back(value.parse().unwrap_or(3))),
                "hang" => node.told.push(Wrong::Mute),
                "freeze" | "lag" => node.told.push(Wrong::Stands),
                "forget-txs" => node.told.push(Wrong::Forgets),
                "crash" => node.end(&self.memory.events, Some(13), false),
                "stall-as-proposer" | "delay-votes" | "bad-block" | "slow-disk" => {}
                _ => return Err(refused("the double does not know how")),
            }
            Ok(())
        }
        .boxed()
    }

    fn behave(&self) -> BoxFuture<'_, Result<(), RpcError>> {
        async {
            self.height().await?;
            self.memory.lock().nodes[self.index].told.clear();
            Ok(())
        }
        .boxed()
    }

    /// Takes any transaction; the next block has it.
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
            let forgotten = world.has(self.index, Wrong::Forgets);
            let known = world.txs.get(hash).filter(|at| **at <= height && !forgotten);
            Ok(known.map(|at| Committed {
                height: *at,
                code: 0,
                above: 0,
            }))
        }
        .boxed()
    }
}
