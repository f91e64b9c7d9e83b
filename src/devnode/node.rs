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
mod methods;
mod responses;
mod sync;
mod verifier;

use std::collections::{BTreeMap, HashMap, VecDeque};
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
use trialnet_model::fault::misbehave::Misbehaviour;

use self::byzantine::Byzantine;
use self::gossip::SeenFrames;
use self::sync::SyncState;
use self::verifier::Verifier;
use super::app::Mempool;
use super::codec::Gossip;
use super::context::Ctx;
use super::event::Event;
use super::ledger::{Ledger, Wal};
use super::misbehave::Misbehaviours;
use super::net::{self, Identity, Link};
use super::rpc;
use super::types::{Address, Block, Hash, Height, address_of};
use crate::error::Error;
use crate::home::{Config, Genesis, Home};

/// The interval between height announcements.
const BEACON_INTERVAL: Duration = Duration::from_secs(1);
/// The number of future heights for which messages are kept, and the maximum number of messages per height.
const RECENT_LIMITS: (u64, usize) = (8, 1_024);
/// How long a node keeps serving its peers after reaching its halt height.
const LINGER: Duration = Duration::from_secs(1);
/// How long a starting node waits for links to two thirds of its peers before it begins consensus anyway.
const PEER_WAIT: Duration = Duration::from_millis(500);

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
        let address = address_of(&peer.public_key.0);
        node.host.link_watches.insert(address, link_watch);
        let identity = Arc::clone(&node.host.identity);
        tasks.spawn(net::keep_dialing(identity, peer.clone(), events.clone(), linked));
    }
    let address = node.host.config.rpc_listen.clone();
    match node.host.misbehaviours.time(Misbehaviour::SlowStart) {
        None => tasks.spawn(rpc::serve(listen("rpc", &address).await?, events)),
        Some(delay) => tasks.spawn(async move {
            tokio::time::sleep(delay).await;
            match listen("rpc", &address).await {
                Ok(listener) => rpc::serve(listener, events).await,
                Err(error) => tracing::error!(%error, "cannot start the RPC server"),
            }
        }),
    };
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

async fn listen(what: &str, address: &str) -> Result<TcpListener, Error> {
    let failed = |error| Error::Startup(format!("cannot listen on {address} ({what}): {error}"));
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    tracing::info!(what, address = %listener.local_addr()?, "listening");
    Ok(listener)
}

/// A running devnode: the Malachite consensus state machine (`core`), and the storage and networking that serve it.
pub(crate) struct Node {
    core: State<Ctx>,
    host: Host,
}

/// All node state except the consensus core. Performs the actions that the core requests, such as signing and sending.
pub(crate) struct Host {
    config: Config,
    identity: Arc<Identity>,
    events: mpsc::Sender<Event>,
    ledger: Ledger,
    wal: Wal,
    mempool: Mempool,
    misbehaviours: Misbehaviours,
    byzantine: Byzantine,
    genesis: Genesis,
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
    /// Whether the consensus core has finished the current height, so that the next one can begin.
    finished: bool,
    /// The blocks proposed or synced for the current height, by hash.
    blocks: HashMap<Hash, Block>,
    /// The block, fetched from a peer, whose commit certificate the consensus core is checking.
    syncing: Option<Block>,
    verifier: Verifier,

    /// The time at which the node exits, set once it reaches its halt height.
    exit_at: Option<Instant>,

    // Links.
    peers: BTreeMap<Address, Peer>,
    link_watches: HashMap<Address, watch::Sender<bool>>,
    links_created: u64,
    seen_frames: SeenFrames,
    /// The consensus messages of uncommitted heights, kept to process later and to send to peers that missed them.
    recent: BTreeMap<Height, Vec<Gossip>>,
    /// By height: the consensus messages that a misbehaving peer sent directly to this node. They are never forwarded.
    private_messages: BTreeMap<Height, Vec<Gossip>>,
    /// The number of rebroadcasts so far. Each one carries this number, so that peers do not drop it as a duplicate.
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

/// Converts a time to Unix milliseconds.
fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the propose, prevote and precommit timeouts. In every further round, they grow by half of their first value.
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

impl Node {
    /// Restores the node's state from disk.
    fn open(home: Home, events: mpsc::Sender<Event>) -> Result<Self, Error> {
        let Home { config, genesis, .. } = home;
        let ledger = Ledger::open(&home.data, home.genesis_hash, home.validators)?;
        let height = ledger.next_height();
        let (wal, replay) = Wal::open(&home.data, height)?;
        let address = address_of(&home.key.public_key());
        let identity = Identity {
            address,
            key: home.key,
            name: config.name.clone(),
            version: config.version.clone(),
            chain_id: genesis.chain_id.clone(),
            genesis: home.genesis_hash,
        };
        let mut misbehaviours = Misbehaviours::default();
        misbehaviours.committed = ledger.height().0;
        for spec in &config.misbehave {
            misbehaviours.set(spec.clone());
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
        let mut byzantine = Byzantine::default();
        byzantine.crash_at = misbehaviours.time(Misbehaviour::CrashLoop).map(|after| now + after);
        // A sole validator without peers has nothing to wait for.
        let peer_wait = if config.peers.is_empty() && set.as_slice().len() == 1 {
            Duration::ZERO
        } else {
            PEER_WAIT
        };
        let host = Host {
            genesis,
            timeouts: timeouts(&config),
            verifier: Verifier::new(&identity.chain_id),
            config,
            identity: Arc::new(identity),
            events,
            ledger,
            wal,
            mempool: Mempool::default(),
            misbehaviours,
            byzantine,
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
        if self.host.misbehaves(Misbehaviour::CrashOnTerm) {
            return Err(self.host.crash_error());
        }
        let ignored = self.host.misbehaves(Misbehaviour::IgnoreTerm);
        if ignored {
            tracing::warn!("ignoring SIGTERM (misbehavior)");
        }
        Ok(!ignored)
    }

    /// Returns the earliest time at which [`Self::on_timer`] has work to do.
    fn deadline(&self) -> Instant {
        let host = &self.host;
        let suspended = host.is_suspended();
        let timers = host.timers.iter().filter(|_| !suspended).map(|(at, ..)| *at);
        timers
            .chain(host.start_at)
            .chain(host.byzantine.crash_at)
            .chain(host.byzantine.next_delayed_at(&host.misbehaviours))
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
        if host.byzantine.crash_at.is_some_and(|at| now >= at) {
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
        for (_, height, timeout) in host.timers.extract_if(.., |(at, ..)| *at <= now) {
            if height == self.core.height() {
                host.queue.push_back(Input::TimeoutElapsed(timeout));
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        let host = &mut self.host;
        match event {
            Event::Connected(connected) => host.on_connected(connected),
            // The link has been replaced.
            Event::Received { from, link, .. } if host.peers.get(&from).is_none_or(|p| p.link.number != link) => {}
            Event::Received { from, frame, .. } => match frame {
                Ok(payload) => host.on_frame(from, &payload),
                Err(error) => {
                    host.drop_link(&from, &error.to_string());
                    host.on_link_lost(from);
                }
            },
            Event::Rpc(request) => {
                let _client_gone = request.reply.send(self.respond(&request.method, &request.arguments));
            }
        }
    }

    /// Passes queued inputs to the consensus core until none are left.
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
                self.host.begin_height(self.host.ledger.next_height());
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
        let config = crate::home::tests::default_config();
        let timeouts = timeouts(&config);
        let cost = timeouts.propose + timeouts.precommit;
        assert!(
            cost >= Duration::from_millis(500) && cost <= Duration::from_secs(1),
            "{cost:?}"
        );
    }
}
