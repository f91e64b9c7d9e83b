//! The node: one task that owns all state, handles one event at a time and drives the consensus core.
//!
//! - **Links and gossip.** Each node forwards a broadcast the first time it receives it, so any connected topology
//!   works. A new peer first receives the messages of the current height.
//! - **Consensus** runs only on the validators of a height; other nodes follow by syncing committed blocks. Inputs are
//!   queued and never processed from inside an effect.
//! - **Sync.** Every node announces its height each second and on each new block. A node that is behind requests blocks
//!   from a peer that is ahead and verifies their certificates.

mod byzantine;
mod effects;
mod gossip;
mod heights;
mod sync;
mod verifier;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_malachitebft_core_consensus as consensus;
use arc_malachitebft_core_types::{LinearTimeouts, Round, ThresholdParams, Timeout};
use consensus::{Input, LocallyProposedValue, Params, State, ValuePayload};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use trialnet_model::misbehave::{Misbehaviour, Spec};

use self::byzantine::DelayedMessage;
use self::gossip::SeenFrames;
use self::verifier::Verifier;
use super::app::Mempool;
use super::codec::{Base64, Flood, Gossip, StoredBlock};
use super::ledger::{Ledger, Wal};
use super::misbehave::Misbehaviours;
use super::net::{self, Connected, Identity, Link};
use super::types::{Address, Block, Ctx, Hash, Height, Validator, address_of};
use super::{Config, Error, Home, rpc};

/// The interval between height announcements.
const BEACON_INTERVAL: Duration = Duration::from_secs(1);
/// The number of future heights for which messages are kept, and the maximum number of messages per height.
const RECENT_LIMITS: (u64, usize) = (8, 1_024);
/// How long a node keeps serving its peers after reaching its halt height.
const LINGER: Duration = Duration::from_secs(1);
/// How long the first height waits for links to two thirds of the peers.
const PEER_WAIT: Duration = Duration::from_millis(500);

/// An event that the node handles.
#[derive(Debug)]
pub enum Event {
    /// A handshake succeeded.
    Connected(Connected),
    /// A frame arrived.
    Frame {
        /// The sender.
        from: Address,
        /// The link number.
        link: u64,
        /// The frame's payload.
        payload: Vec<u8>,
    },
    /// A link closed.
    Closed {
        /// The peer.
        from: Address,
        /// The link number.
        link: u64,
        /// The reason.
        problem: String,
    },
    /// An RPC request arrived.
    Rpc(rpc::Request),
}

/// Handlers for SIGTERM and SIGINT, installed at startup.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for either signal. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Opens the ports and runs the node until it is stopped.
pub(super) async fn run(home: Home, mut stop: StopSignals) -> Result<(), Error> {
    let (events, mut incoming) = mpsc::channel(4_096);
    let p2p = listen("p2p", &home.config.p2p_listen).await?;
    let mut node = Node::open(home, events.clone())?;
    let mut tasks = JoinSet::new();
    let identity = Arc::clone(&node.host.identity);
    tasks.spawn(net::keep_listening(identity, p2p, events.clone()));
    for peer in &node.host.config.peers {
        let (link_watch, linked) = watch::channel(false);
        node.host.link_watches.insert(peer.public_key.address(), link_watch);
        let identity = Arc::clone(&node.host.identity);
        tasks.spawn(net::keep_dialing(identity, peer.clone(), events.clone(), linked));
    }
    let delay = node.host.misbehaviours.time(Misbehaviour::SlowStart, 0);
    let address = node.host.config.rpc_listen.clone();
    if delay.is_none() {
        let listener = listen("rpc", &address).await?;
        tasks.spawn(rpc::serve(listener, events));
    } else {
        let opens = Instant::now() + delay.unwrap_or_default();
        tasks.spawn(async move {
            sleep_until(opens).await;
            match listen("rpc", &address).await {
                Ok(listener) => rpc::serve(listener, events).await,
                Err(error) => tracing::error!(%error, "cannot start the RPC server"),
            }
        });
    }
    loop {
        let deadline = node.deadline();
        tokio::select! {
            biased;
            () = stop.wait() => if node.on_stop_signal()? { return Ok(()) },
            () = sleep_until(deadline) => node.on_timer(),
            Some(event) = incoming.recv() => node.on_event(event),
        }
        node.drive()?;
        if node.host.exit_at.is_some_and(|at| at <= Instant::now()) {
            return Ok(());
        }
    }
}

async fn listen(what: &'static str, address: &str) -> Result<TcpListener, Error> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|source| Error::Listen {
        what,
        address: address.to_owned(),
        source,
    })?;
    tracing::info!(what, address = %listener.local_addr()?, "listening");
    Ok(listener)
}

/// A node.
pub struct Node {
    core: State<Ctx>,
    host: Host,
}

/// All node state except the consensus core. Handles the core's effects.
struct Host {
    config: Config,
    identity: Arc<Identity>,
    events: mpsc::Sender<Event>,
    ledger: Ledger,
    wal: Wal,
    mempool: Mempool,
    misbehaviours: Misbehaviours,
    /// The genesis time, in Unix milliseconds.
    genesis_time: u64,
    timeouts: LinearTimeouts,
    /// Set when the node cannot continue.
    fatal: Option<Error>,

    // The current height.
    current_height: Height,
    /// Whether this node is a validator at the current height.
    is_validator: bool,
    queue: VecDeque<Input<Ctx>>,
    timers: Vec<(Instant, Height, Timeout)>,
    /// The height and round for which the core is waiting for a block to propose.
    wants_block: Option<(Height, Round)>,
    /// Whether the core has finished the height.
    finished: bool,
    /// The candidate blocks of the height.
    blocks: HashMap<Hash, Block>,
    /// The block whose certificate the core is checking.
    syncing: Option<Block>,
    verifier: Verifier,

    /// The genesis validators, in genesis order.
    genesis_order: Vec<Address>,
    /// The time at which the link to each peer was last lost. Tracked only for the `deadlock` misbehavior.
    link_lost_at: HashMap<Address, Instant>,
    /// Whether the `deadlock` misbehavior has stopped consensus.
    deadlocked: bool,
    /// The time at which the `crash-loop` misbehavior exits the process.
    crash_at: Option<Instant>,
    /// Memory leaked by the `leak-memory` misbehavior.
    leaked: Vec<Vec<u8>>,
    /// Messages delayed by a misbehavior.
    delayed: Vec<DelayedMessage>,
    /// For the `fork` misbehavior: maps each block that a colluding node proposed at this height to the block shown to
    /// the victims.
    forged: HashMap<Hash, Hash>,
    /// The time at which the node exits, set once it reaches its halt height.
    exit_at: Option<Instant>,

    // Links.
    peers: BTreeMap<Address, Peer>,
    link_watches: HashMap<Address, watch::Sender<bool>>,
    links_created: u64,
    seen_frames: SeenFrames,
    /// Messages of heights that are not committed yet.
    recent: BTreeMap<Height, Vec<Gossip>>,
    /// Messages of uncommitted heights that were sent to this node only.
    private_messages: BTreeMap<Height, Vec<Gossip>>,
    repeats: u32,
    next_beacon: Instant,
    /// The time at which consensus starts even with few peers. `None` once it has started.
    start_at: Option<Instant>,
    sync: SyncState,
}

struct Peer {
    link: Link,
    tip: Height,
}

/// The state of block sync.
#[derive(Default)]
struct SyncState {
    pending_request: Option<(Address, Instant)>,
    blocks: VecDeque<(Address, StoredBlock)>,
    behind_since: Option<Instant>,
    /// Peers that sent no blocks or invalid ones, with the time until which they are avoided.
    avoided: HashMap<Address, Instant>,
    /// The time of the next sync check.
    next_check: Option<Instant>,
    /// The time until which sync is paused because every peer sent blocks that this node rejects.
    paused_until: Option<Instant>,
    /// Whether blocks were synced since the node was last at the tip.
    caught_up: bool,
}

/// Converts a time to Unix milliseconds.
fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the consensus timeouts for a configuration. Each grows by half its base value per round.
fn timeouts(config: &Config) -> LinearTimeouts {
    let block = config.block_time;
    let ms = Duration::from_millis;
    let propose = config
        .timeout_propose
        .unwrap_or_else(|| (block * 2 + ms(200)).max(ms(400)));
    let prevote = config.timeout_prevote.unwrap_or_else(|| block.max(ms(200)));
    let precommit = config.timeout_precommit.unwrap_or_else(|| block.max(ms(200)));
    LinearTimeouts {
        propose,
        propose_delta: propose / 2,
        prevote,
        prevote_delta: prevote / 2,
        precommit,
        precommit_delta: precommit / 2,
        rebroadcast: propose + prevote + precommit,
        max_timeout: (propose * 10).max(Duration::from_secs(10)),
    }
}

// Accessors for the RPC.
impl Node {
    /// Returns the committed blocks and the application state.
    pub fn ledger(&self) -> &Ledger {
        &self.host.ledger
    }

    /// Returns the pending transactions.
    pub fn mempool(&self) -> &Mempool {
        &self.host.mempool
    }

    /// Returns this node's identity.
    pub fn identity(&self) -> &Identity {
        &self.host.identity
    }

    /// Returns the open links.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.host.peers.values().map(|peer| &peer.link)
    }

    /// Returns the enabled misbehaviors.
    pub fn misbehaviours(&self) -> &Misbehaviours {
        &self.host.misbehaviours
    }

    /// Returns this node's application hash after the last committed block.
    pub fn app_hash(&self) -> Hash {
        self.host.app_hash()
    }

    /// Returns whether a misbehavior is active.
    pub fn misbehaves(&self, kind: Misbehaviour) -> bool {
        self.host.misbehaves(kind)
    }

    /// Returns whether a peer is more than one block ahead. Always `false` with the `lag` misbehavior.
    pub fn catching_up(&self) -> bool {
        let best = self.host.best_tip();
        best.0 > self.host.ledger.height().0 + 1 && !self.misbehaves(Misbehaviour::Lag)
    }

    /// Returns the current height, round and step. The round is 0 until one has started.
    pub fn position(&self) -> (Height, u32, u8) {
        let driver = &self.core.driver;
        // The numbers of CometBFT's RoundStepType.
        let step = if driver.step_is_propose() {
            3
        } else if driver.step_is_prevote() {
            4
        } else if driver.step_is_precommit() {
            6
        } else if driver.step_is_commit() {
            8
        } else {
            1
        };
        (self.core.height(), self.core.round().as_u32().unwrap_or(0), step)
    }

    /// Returns the proposer of the current round.
    pub fn proposer(&self) -> &Validator {
        let (height, round, _) = self.position();
        let set = self.host.ledger.app().validators(height);
        set.proposer(height, Round::new(round))
    }

    /// Adds a validated transaction to the mempool and broadcasts it. Returns `false` if the mempool is full.
    pub fn submit(&mut self, tx: Vec<u8>) -> bool {
        if !self.host.mempool.add(tx.clone()) {
            return false;
        }
        self.host.flood(&Flood::Tx(Base64(tx)));
        true
    }

    /// Enables a misbehavior, either now or from the height in its spec.
    pub fn misbehave(&mut self, spec: Spec) {
        tracing::warn!(%spec, "misbehavior enabled");
        let committed = self.host.ledger.height().0;
        let alone = self.host.misbehaves(Misbehaviour::CommitAlone);
        self.host.misbehaviours.set(spec, committed);
        if alone != self.host.misbehaves(Misbehaviour::CommitAlone) {
            self.host.restart_height();
        }
    }

    /// Clears all misbehaviors.
    pub fn behave(&mut self) {
        tracing::warn!("misbehaviors cleared");
        let suspended = self.host.is_suspended();
        let frozen = self.host.misbehaves(Misbehaviour::Freeze);
        let alone = self.host.misbehaves(Misbehaviour::CommitAlone);
        self.host.misbehaviours.clear();
        self.host.deadlocked = false;
        self.host.crash_at = None;
        self.host.leaked.clear();
        self.host.sync.paused_until = None;
        self.host.sync.avoided.clear();
        if alone {
            self.host.restart_height();
        }
        if frozen {
            self.host.thaw();
        }
        if suspended {
            self.host.feed_recent(self.host.current_height);
            self.host.feed_sync();
            self.host.sync_if_behind();
        }
    }
}

impl Node {
    /// Restores the node's state from disk.
    fn open(home: Home, events: mpsc::Sender<Event>) -> Result<Self, Error> {
        let Home {
            data,
            config,
            key,
            genesis,
            genesis_hash,
            validators,
        } = home;
        let ledger = Ledger::open(&data, genesis_hash, validators)?;
        let height = Height(ledger.height().0 + 1);
        let (wal, replay) = Wal::open(&data, height)?;
        let address = address_of(&key.public_key());
        let genesis_order = genesis
            .validators
            .iter()
            .map(|validator| validator.public_key.address())
            .collect();
        let identity = Identity {
            address,
            key,
            name: config.name.clone(),
            version: config.version.clone(),
            chain_id: genesis.chain_id,
            genesis: genesis_hash,
        };
        let mut misbehaviours = Misbehaviours::default();
        for spec in &config.misbehave {
            misbehaviours.set(spec.clone(), ledger.height().0);
        }
        let set = ledger.app().validators(height).clone();
        let params = Params {
            address,
            threshold_params: ThresholdParams::default(),
            value_payload: ValuePayload::ProposalAndParts,
            enabled: true,
        };
        tracing::info!(
            name = %config.name,
            id = %address,
            validator = set.get(&address).is_some(),
            height = %ledger.height(),
            replay = replay.len(),
            "starting"
        );
        let now = Instant::now();
        let crash = misbehaviours.time(Misbehaviour::CrashLoop, 0).map(|after| now + after);
        // A sole validator without peers has nothing to wait for.
        let peer_wait = if config.peers.is_empty() && set.as_slice().len() == 1 {
            Duration::ZERO
        } else {
            PEER_WAIT
        };
        let host = Host {
            genesis_time: millis(genesis.genesis_time),
            timeouts: timeouts(&config),
            verifier: Verifier {
                chain_id: identity.chain_id.clone(),
                valid: HashSet::new(),
            },
            config,
            identity: Arc::new(identity),
            events,
            ledger,
            wal,
            mempool: Mempool::default(),
            misbehaviours,
            genesis_order,
            link_lost_at: HashMap::new(),
            deadlocked: false,
            crash_at: crash,
            leaked: Vec::new(),
            delayed: Vec::new(),
            forged: HashMap::new(),
            exit_at: None,
            fatal: None,
            current_height: Height(0),
            is_validator: false,
            queue: VecDeque::new(),
            timers: Vec::new(),
            wants_block: None,
            finished: false,
            blocks: HashMap::new(),
            syncing: None,
            peers: BTreeMap::new(),
            link_watches: HashMap::new(),
            links_created: 0,
            seen_frames: SeenFrames::default(),
            recent: BTreeMap::new(),
            private_messages: BTreeMap::new(),
            repeats: 0,
            next_beacon: now,
            start_at: Some(now + peer_wait),
            sync: SyncState::default(),
        };
        let mut node = Self {
            core: State::new(Ctx, height, set, params, 4, 64),
            host,
        };
        node.replay(height, replay)?;
        Ok(node)
    }

    /// Resumes an unfinished height from the write-ahead log.
    fn replay(&mut self, height: Height, replay: Vec<Input<Ctx>>) -> Result<(), Error> {
        if replay.is_empty() {
            self.host.wal.finish_replay();
            return Ok(());
        }
        // Start at once, because peers may be waiting for messages in the log.
        self.host.start_at = None;
        self.host.begin_height(height);
        self.process_next()?;
        self.core.index_wal_entries(&replay);
        for input in replay {
            // The log holds only validated inputs.
            if let Input::ProposedValue(value, _) = &input {
                self.host.blocks.insert(value.value.hash(), value.value.clone());
            }
            self.host.queue.push_back(input);
            self.process_next()?;
        }
        self.core.reset_entries_index();
        self.host.wal.finish_replay();
        Ok(())
    }

    /// Handles a stop signal and returns whether the process should exit.
    fn on_stop_signal(&self) -> Result<bool, Error> {
        if self.misbehaves(Misbehaviour::CrashOnTerm) {
            return Err(self.host.crash_error());
        }
        let ignored = self.misbehaves(Misbehaviour::IgnoreTerm);
        if ignored {
            tracing::warn!("ignoring SIGTERM (misbehavior)");
        }
        Ok(!ignored)
    }

    /// Returns the time of the next timer.
    fn deadline(&self) -> Instant {
        let host = &self.host;
        let suspended = host.is_suspended();
        let timers = host.timers.iter().filter(|_| !suspended).map(|(at, ..)| *at);
        timers
            .chain(host.start_at)
            .chain(host.crash_at)
            .chain(host.next_delayed_at())
            .chain(host.exit_at)
            .chain(host.sync.next_check.filter(|_| !suspended))
            .fold(host.next_beacon, Instant::min)
    }

    /// Handles the timers that are due.
    fn on_timer(&mut self) {
        let now = Instant::now();
        let host = &mut self.host;
        if now >= host.next_beacon {
            host.next_beacon = now + BEACON_INTERVAL;
            host.broadcast_tip();
            host.sync_if_behind();
        }
        if host.start_at.is_some_and(|at| now >= at) {
            host.begin_first_height();
        }
        if host.crash_at.is_some_and(|at| now >= at) {
            host.fatal = Some(host.crash_error());
        }
        host.send_delayed();
        if host.is_suspended() {
            return;
        }
        if host.sync.next_check.is_some_and(|at| now >= at) {
            host.sync.next_check = None;
            host.sync_if_behind();
        }
        let height = self.core.height();
        let due = host.timers.extract_if(.., |(at, ..)| *at <= now);
        let due: Vec<_> = due.filter(|(_, of, _)| *of == height).collect();
        for (_, _, timeout) in due {
            host.queue.push_back(Input::TimeoutElapsed(timeout));
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Connected(connected) => self.host.on_connected(connected),
            Event::Closed { from, link, problem } => {
                if self.host.peers.get(&from).is_some_and(|p| p.link.number == link) {
                    self.host.drop_link(&from, &problem);
                    self.host.on_link_lost(from);
                }
            }
            Event::Frame { from, link, payload } => {
                if self.host.peers.get(&from).is_some_and(|p| p.link.number == link) {
                    self.host.on_frame(from, &payload);
                }
            }
            Event::Rpc(request) => {
                let rpc::Request {
                    method,
                    arguments,
                    reply,
                } = request;
                let response = rpc::respond(self, &method, &arguments);
                // The client may have disconnected.
                let _gone = reply.send(response);
            }
        }
    }

    /// Passes queued inputs to the core until none are left.
    fn drive(&mut self) -> Result<(), Error> {
        loop {
            if let Some(error) = self.host.fatal.take() {
                return Err(error);
            }
            self.host.check_halt_height();
            if self.host.is_suspended() {
                return Ok(());
            }
            if let Some((height, round)) = self.host.wants_block.take()
                && height == self.core.height()
                && round == self.core.round()
                && self.core.driver.step_is_propose()
            {
                let value = self.host.make_block(height);
                self.host.forge(&value);
                self.host.blocks.insert(value.hash(), value.clone());
                let value = LocallyProposedValue::new(height, round, value);
                self.host.queue.push_front(Input::Propose(value));
            }
            if std::mem::take(&mut self.host.finished) {
                let next = Height(self.host.ledger.height().0 + 1);
                self.host.begin_height(next);
            }
            if self.host.queue.is_empty() {
                return Ok(());
            }
            self.process_next()?;
        }
    }

    fn process_next(&mut self) -> Result<(), Error> {
        let Some(input) = self.host.queue.pop_front() else {
            return Ok(());
        };
        let Self { core, host } = self;
        let result: Result<(), consensus::Error<Ctx>> = consensus::process!(
            input: input,
            state: core,
            metrics: &(),
            with: effect => Ok::<_, io::Error>(host.handle_effect(effect))
        );
        match result {
            Ok(()) => Ok(()),
            Err(
                error @ (consensus::Error::ReplayDivergence(..)
                | consensus::Error::WalCorrupted(_)
                | consensus::Error::DecisionNotFound(..)),
            ) => Err(Error::Consensus {
                height: core.height().0,
                problem: error.to_string(),
            }),
            Err(error) => {
                tracing::warn!(%error, "consensus rejected an input");
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_proposer_costs_less_than_a_second() {
        let config = Config::new("a", "c", "127.0.0.1:1", "127.0.0.1:2");
        let timeouts = timeouts(&config);
        let cost = timeouts.propose + timeouts.precommit;
        assert!(
            cost >= Duration::from_millis(500) && cost <= Duration::from_secs(1),
            "{cost:?}"
        );
    }
}
