//! The in-memory test double: a backend without processes, for testing the engine, the judge and teardown.
//!
//! It simulates nodes, links and one chain that grows while a quorum is connected. It serves each node's RPC in process
//! ([`NodeClient`](trialnet_rpc::NodeClient)), so that the observer and the probes work as usual, in tokio's
//! virtual time and without I/O. Tests can make it misapply faults ([`Tamper`]) or crash a node, to check that this is
//! detected.
//!
//! By default, all nodes share one chain with instant finality. [`Memory::use_replicas`] gives each node its own blocks
//! and mempool instead, under any consensus model.

mod backend;
mod gasper;
mod replicas;
mod rpc;
mod world;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::exhaustion::Resource;
use trialnet_model::record::process::ExecutionState;
use trialnet_model::record::traffic::Transport;
use trialnet_model::record::{NodeEvent, Record};
use trialnet_model::sync::lock;
use trialnet_model::{BackendKind, Ms, NodeName, Plan};

pub use crate::replicas::FINALITY_LAG;
use crate::replicas::Replicas;
pub use crate::replicas::quirk::Quirk;
use crate::world::{MemoryNode, World};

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
    /// `set_links` succeeds without effect.
    CutNothing,
    /// The peer ports send no data to link probes.
    SilentPorts,
    /// `kill` succeeds without effect.
    KillNothing,
    /// `kill` also kills the next node.
    KillMore,
    /// `start` fails, and the simulated kubelet restarts nothing.
    StartNothing,
    /// Pod removals and `crash` succeed without effect.
    RemoveNothing,
    /// A pod is removed only this long after the request.
    RemoveLate(Ms),
    /// The port-forward is not open yet for this many commands to misbehave.
    OpenPortForwardLate(u32),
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
    /// `set_links` cuts all links instead of some.
    CutMore,
    /// `set_links` doubles the requested latency.
    DelayMore,
    /// Like `DelayMore`, but each link probe takes two seconds, and every fifth lacks its baseline.
    DelayMoreOnBusyHost,
    /// A direct connection takes 600 ms, and one over a link at least 1.5 s.
    BusyHost,
    /// `CutMore` and `BusyHost` together.
    CutMoreOnBusyHost,
    /// `set_links` delays all links instead of some.
    DelayOthers,
    /// `set_links` returns at once, but the last cut or delay is removed only after this time.
    ClearLinksLate(Ms),
    /// A link that was cut stays cut for as long as it is delayed.
    KeepCutWhileDelayed,
    /// The latency of a link does not change while it is delayed.
    KeepFirstDelay,
    /// The latency of a link does not decrease while it is delayed.
    KeepLongestDelay,
    /// `state` fails.
    StateFails,
    /// A stop takes this long, and fails unless the leases are renewed meanwhile.
    StopLate(Ms),
    /// `start` and `resume` take this long.
    RevertSlowly(Ms),
    /// `probe_kube_nodes` fails as if docker were unreachable.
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
    /// One of its queries is degraded, independently of the others.
    Degraded(Request, Degradation),
    /// It has lost all transactions.
    LosesTxs,
    /// The node reports that every transaction has failed in its block, with the log `no funds`.
    FailsTxs,
    /// The node rejects every transaction.
    RejectsTxs,
    /// It reports that it is catching up, and rejects transactions, below this height.
    SyncsUntil(u64),
    /// The node accepts transactions, but does not pass them on.
    WithholdsTxs,
    /// The node follows the chain, but no block has its signature. Its power still counts toward the simulated quorum.
    NeverSigns,
    /// The node has no block at the multiples of this number, and the next block's parent is the previous one.
    SkipsHeights(u64),
    /// The node answers with an error for the blocks and states from the first to the second height.
    LacksBlocks(u64, u64),
    /// The node returns a write only this many blocks after its commit.
    ExecutesLate(u64),
    /// The node has lost the writes of the blocks up to this height.
    LosesWrites(u64),
    /// The node finds a transaction by its hash only for this many blocks.
    IndexExpires(u64),
    /// The node cannot list the transactions of a block.
    ListsNoTxs,
    /// The node lists each transaction in the following block too. Its lookup names the first.
    ListsTxsTwice,
    /// The node serves one request at a time, and takes this long for each, even if the client stops waiting.
    SlowRpc(Ms),
}

/// A query of a simulated node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// The height.
    Status,
    /// Block headers.
    Headers,
    /// The application state at a height.
    AppState,
    /// The peers.
    Peers,
    /// The validator set.
    Validators,
    /// The signers of a block.
    Signers,
    /// The lookup of a transaction.
    Tx,
    /// The submission of a transaction.
    SendTx,
    /// The value of a key.
    ReadKey,
}

/// A way in which a query provides less evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degradation {
    /// The node returns an error.
    Fails,
    /// The request times out.
    Hangs,
    /// Trialnet's port-forward is down.
    Disconnected,
    /// The node answers as it did at this height.
    Stale(u64),
    /// The node answers as if it had no block.
    Empty,
    /// The node keeps the data of only this many blocks.
    Pruned(u64),
    /// The node answers that its database is corrupted.
    Corrupted,
}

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
            renewed: tokio::time::Instant::now(),
            flaws: Vec::new(),
            defects: Vec::new(),
            grows: None,
            txs: BTreeMap::new(),
            writes: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            signers: BTreeMap::new(),
            keys: Vec::new(),
            powers: Vec::new(),
            nodes: Vec::new(),
            replicas: None,
            shapes: Vec::new(),
            filters: Vec::new(),
            routes: BTreeMap::new(),
            kube_nodes: BTreeMap::new(),
            first: 1,
            height: 0,
            ignores_quorum: false,
            exhausted: None,
            fragile: false,
            link_probes: 0,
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

    /// Gives each node its own blocks, transaction index and mempool. Call it before the run. The nodes' unusual
    /// behavior is then set with [`Self::begin_quirk`], and not with [`Self::add_defect`].
    pub fn use_replicas(&self) {
        let mut world = self.lock();
        world.replicas = Some(Replicas::new(&world.plan));
    }

    /// Begins a quirk on one node, or on all. It replaces any earlier one.
    ///
    /// # Panics
    /// Without [`Self::use_replicas`], or if the plan has no such node.
    pub fn begin_quirk(&self, node: Option<&str>, quirk: Quirk) {
        let mut world = self.lock();
        let node = node.map(|name| world.plan.node_index(name).expect("the plan has the node"));
        let replicas = world.replicas.as_mut().expect("the chain has replicas");
        replicas.begin(node, quirk);
    }

    /// Returns the number of transactions that the nodes have accepted.
    #[must_use]
    pub fn count_txs(&self) -> usize {
        self.lock().txs.len()
    }

    /// Makes a node exit with this code.
    pub fn die(&self, node: &NodeName, code: i32) {
        let mut world = self.lock();
        if let Some(node) = world.nodes.iter_mut().find(|known| known.name == *node) {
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
        let node = node.map(NodeName::from);
        self.lock().flaws.push((node, version.to_owned(), flaw));
    }

    /// Gives a node a defect.
    pub fn add_defect(&self, node: &NodeName, defect: NodeDefect) {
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
    pub fn version(&self, node: &NodeName) -> Option<String> {
        self.with(node, |node| node.version.clone()).ok()
    }

    /// Sets how the double misbehaves from now on.
    pub fn tamper(&self, tamper: Tamper) {
        self.lock().tamper = tamper;
    }

    /// Returns the content of a node's signing state file; initially the node's name.
    #[must_use]
    pub fn signed(&self, node: &NodeName) -> Option<String> {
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
                .all(|node| !node.listens && *node.run.borrow() == ExecutionState::Gone)
    }

    /// Returns the simulated plan.
    #[must_use]
    pub fn plan(&self) -> Arc<Plan> {
        Arc::clone(&self.lock().plan)
    }

    fn lock(&self) -> MutexGuard<'_, World> {
        lock(&self.world)
    }

    fn with<T>(&self, node: &NodeName, act: impl FnOnce(&mut MemoryNode) -> T) -> Result<T, InfraError> {
        let mut world = self.lock();
        let known = world
            .nodes
            .iter_mut()
            .find(|known| known.name == *node)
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
        let height = world.nodes[index].height;
        if let Some(replicas) = &mut world.replicas {
            replicas.start(index, height);
        }
        let node = &mut world.nodes[index];
        node.generation += 1;
        node.misbehaviors.clear();
        node.run.send_replace(ExecutionState::Running);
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
    fn exit_and_restart(&self, node: &NodeName, mut method: impl FnMut(&mut MemoryNode)) -> Result<(), InfraError> {
        let tamper = self.lock().tamper;
        if tamper == Tamper::RemoveNothing {
            return Ok(());
        }
        self.with(node, |node| {
            node.exit(&self.events, None, false);
            method(node);
        })?;
        let index = self.lock().nodes.iter().position(|known| known.name == *node);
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
            if world.replicas.is_none() {
                world.step();
                continue;
            }
            for index in world.step_replicas() {
                world.nodes[index].exit(&self.events, Some(1), false);
            }
        }
    }
}

fn unknown(node: &NodeName) -> InfraError {
    InfraError::new(InfraCode::Io, format!("there is no such node: {node}")).on_node(node)
}
