//! The link proxies. Each forwards the TCP connections from one node to another, and can cut, delay or throttle them,
//! including those already open.
//!
//! A cut stalls traffic: neither data nor EOF is forwarded, and new connections are accepted but not connected to the
//! target. Everything resumes when the link is cleared. This is how a packet-level cut appears to the nodes. A delay
//! preserves order, and a new connection takes one round trip until its first byte.
//!
//! A rate limit is shared by all links and connections from one node to the other: each chunk waits for the earlier
//! ones, then for the delay. A connection with a full queue is no longer read, which applies backpressure to the
//! sender.

mod advertised;
mod ports;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::link::{LinkId, LinkShape, STREAM_HEADERS, TYPICAL_MTU, rate_burst, rate_queue, wire_size};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName};
use trialnet_tasks as tasks;

pub(crate) use self::advertised::OnRefusal;
pub use self::ports::PortProxies;

/// A link from the component to a port of another node, with the addresses that the link's TCP proxy needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecLink {
    /// The link's dialing node, dialed node and port name.
    pub link: LinkId,
    /// The proxy's loopback address, which the component connects to.
    pub listen: SocketAddr,
    /// The dialed node's Service name or address.
    pub host: String,
    /// The port of the dialed node that the proxy connects to.
    pub port: u16,
}

/// How many bytes a proxy may buffer in each direction of a delayed connection. Allows 40 MB/s at a delay of 100 ms.
const DELAYED_LIMIT: usize = 4 << 20;
/// How many bytes a proxy may buffer for a slow receiver in each direction of a connection that has no delay.
const DIRECT_LIMIT: usize = 256 << 10;
/// The maximum number of bytes that a proxy buffers from a client before it has connected to the dialed node.
const EARLY_LIMIT: usize = 64 << 10;
/// The bytes added to each queued chunk's size when it is counted against the buffer limit, so that many small chunks
/// also reach the limit.
const CHUNK_OVERHEAD: usize = 64;
/// The timeout for a proxy's connection to the dialed node.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A proxy's connect timeout until it first reaches the dialed node, whose address may still be unassigned.
const FIRST_DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between a proxy's attempts to connect one client to the dialed node.
const REDIAL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a proxy waits for the dialed node to listen. It has already accepted the client, so it can only reset the
/// connection. A client that would retry after a refusal, such as the follower of a new leader, may give up on a reset.
const LISTEN_GRACE: Duration = Duration::from_secs(1);

thread_local! {
    /// The read buffer for all connections of a thread. It holds data only between a read and the following write.
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; 256 << 10].into_boxed_slice());
}

/// The addresses of a link's TCP proxy, which forwards one node's connections to a port of another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkDef {
    /// The link whose connections the proxy forwards.
    pub link: LinkId,
    /// The proxy address that the dialing node connects to.
    pub listen: SocketAddr,
    /// The listen address of the dialed node.
    pub target: SocketAddr,
    /// The address that the dialed node advertises, through which the dialing node also reaches this proxy.
    pub advertised: Option<SocketAddr>,
    /// The source IP from which the proxy connects to the dialed node; `None` lets the OS choose.
    pub source: Option<IpAddr>,
    /// The addresses with which trialnet measures this link's throughput; `None` if the host has no loopback address
    /// other than 127.0.0.1.
    pub throughput_probe: Option<ThroughputProbe>,
}

/// The addresses with which trialnet measures a link's throughput.
///
/// The proxy applies the link's faults to a connection from the IP `from`, but forwards it back to trialnet instead of
/// to the node. The destination is the IP `to`, with the connection's source port as its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThroughputProbe {
    /// The IP address from which trialnet connects to the proxy for the measurement.
    pub from: IpAddr,
    /// The IP address at which trialnet accepts its own measurement connection after the proxy has forwarded it.
    pub to: IpAddr,
}

/// A limit on the bandwidth from one node to another, shared by all connections between them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkRateLimit {
    /// The sending node.
    pub from: NodeName,
    /// The node that receives the limited traffic.
    pub to: NodeName,
    /// The maximum rate in bits per second, including headers.
    pub rate: u64,
}

/// The cut, delay and rate limits that currently apply to a link. The default has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Shape {
    /// Whether the link is cut, so that the proxy forwards nothing in either direction.
    cut: bool,
    /// The delay that the proxy adds in each direction.
    latency: Ms,
    /// The maximum random deviation from `latency`, in either direction.
    jitter: Ms,
    /// The rate limit from the dialing node to the dialed node, in bits per second with headers; `None` for unlimited.
    forward_rate: Option<u64>,
    /// The rate limit from the dialed node back to the dialing node, in bits per second; `None` for unlimited.
    reverse_rate: Option<u64>,
}

impl Shape {
    fn is_delayed(self) -> bool {
        self.latency != Ms(0) || self.jitter != Ms(0)
    }

    /// Returns when to deliver data that arrives at `arrival`: after the latency and a random jitter.
    fn due(self, arrival: Instant) -> Instant {
        if !self.is_delayed() {
            return arrival;
        }
        let latency = self.latency.0.saturating_mul(1000);
        let jitter = self.jitter.0.saturating_mul(1000);
        let delay = rand::random_range(latency.saturating_sub(jitter)..=latency.saturating_add(jitter));
        arrival + Duration::from_micros(delay)
    }

    /// Returns `arrival` plus the longest possible delay, which is the latency and the full jitter.
    fn latest_due(self, arrival: Instant) -> Instant {
        arrival + (self.latency + self.jitter).duration()
    }
}

/// The rate limiter for all traffic from one node to another. Stores when the last queued byte will have been sent.
#[derive(Debug, Default)]
struct Pacer(Mutex<Option<Instant>>);

impl Pacer {
    /// Reserves the time needed to send `bytes` at `rate` bits per second, and returns when the last byte is sent.
    fn reserve(&self, bytes: usize, rate: u64) -> Instant {
        let bits = 8 * wire_size(bytes as u64);
        let sent_at = self.next_free() + Duration::from_nanos(bits.saturating_mul(1_000_000_000) / rate.max(1));
        *lock(&self.0) = Some(sent_at);
        sent_at
    }

    /// Returns when the rate limit allows new data to be sent, which is now at the earliest.
    fn next_free(&self) -> Instant {
        let now = Instant::now();
        lock(&self.0).map_or(now, |free| free.max(now))
    }

    /// Resets the rate limiter, so that new data does not wait for earlier data.
    fn clear(&self) {
        *lock(&self.0) = None;
    }
}

/// One direction of a link's traffic: from the dialing node to the dialed node, or back.
#[derive(Clone, Debug)]
struct Direction {
    pacer: Arc<Pacer>,
    /// `true` for the direction from the dialed node back to the dialing node.
    reverse: bool,
}

impl Direction {
    fn rate(&self, state: Shape) -> Option<u64> {
        if self.reverse {
            state.reverse_rate
        } else {
            state.forward_rate
        }
    }

    /// Returns when to deliver `bytes` bytes that arrive now, and counts them against the rate limit.
    fn due(&self, state: Shape, bytes: usize) -> Instant {
        let left = self.rate(state).map(|rate| self.pacer.reserve(bytes, rate));
        state.due(left.unwrap_or_else(Instant::now))
    }

    /// Returns the latest delivery time that the link faults `state` allow for data that is already queued.
    fn latest_due(&self, state: Shape) -> Instant {
        let left = self.rate(state).map(|_| self.pacer.next_free());
        state.latest_due(left.unwrap_or_else(Instant::now))
    }

    /// Returns how many bytes the proxy may read next from the sending node, given that `queued` bytes await delivery.
    fn read_budget(&self, state: Shape, queued: usize) -> usize {
        let Some(rate) = self.rate(state) else {
            let limit = if state.is_delayed() {
                DELAYED_LIMIT
            } else {
                DIRECT_LIMIT
            };
            return if queued < limit { usize::MAX } else { 0 };
        };
        let in_flight = rate / 8 * (state.latency + state.jitter).0 / 1000;
        if queued as u64 > rate_queue(rate) * TYPICAL_MTU + in_flight {
            return 0;
        }
        let packets = (rate_burst(rate) / TYPICAL_MTU).max(1);
        usize::try_from(packets * (TYPICAL_MTU - STREAM_HEADERS)).unwrap_or(usize::MAX)
    }
}

/// The link proxies of one supervisor. Dropping this value closes all their connections.
#[derive(Debug)]
pub(crate) struct Links {
    runtime: Handle,
    links: BTreeMap<LinkId, Link>,
    /// One rate limiter per (sender, receiver) pair of nodes, shared by all links between the two nodes.
    pacers: BTreeMap<(NodeName, NodeName), Arc<Pacer>>,
    /// The tasks that listen at the nodes' advertised addresses.
    advertised: Vec<AbortOnDropHandle<()>>,
}

#[derive(Debug)]
struct Link {
    shape: watch::Sender<Shape>,
    directions: [Direction; 2],
    _task: AbortOnDropHandle<()>,
}

impl Links {
    /// Creates an empty set of links whose proxies will run on `runtime`.
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            links: BTreeMap::new(),
            pacers: BTreeMap::new(),
            advertised: Vec::new(),
        }
    }

    /// Opens the proxy of a link.
    pub(crate) fn open(&mut self, def: LinkDef) -> Result<(), InfraError> {
        let route = Route {
            target: (def.target.ip().to_string(), def.target.port()),
            source: def.source,
            throughput_probe: def.throughput_probe,
            probes: ProbeRoutes::default(),
            reached: AtomicBool::new(true),
        };
        self.add(def.link, def.listen, route).map(drop)
    }

    /// Opens the proxy of a link whose target is a host name, which is resolved for each connection.
    ///
    /// Until the proxy has reached the target once, it retries and keeps its clients waiting instead of disconnecting
    /// them, because a disconnected node may wait seconds before it reconnects.
    pub(crate) fn open_named(&mut self, link: SpecLink) -> Result<(), InfraError> {
        let route = Route {
            target: (link.host, link.port),
            source: None,
            throughput_probe: None,
            probes: ProbeRoutes::default(),
            reached: AtomicBool::new(false),
        };
        self.add(link.link, link.listen, route).map(drop)
    }

    /// Opens a proxy at `address`, and returns the address that it has got.
    fn add(&mut self, id: LinkId, address: SocketAddr, route: Route) -> Result<SocketAddr, InfraError> {
        let _entered = self.runtime.enter();
        let failure = format!("cannot listen on {address} for the link {} -> {}", id.from, id.to);
        let bound = listen(address).and_then(|listener| Ok((listener.local_addr()?, listener)));
        let (address, listener) = bound.context(InfraCode::Address, failure)?;
        let (shape, watched) = watch::channel(Shape::default());
        let directions = [(&id.from, &id.to, false), (&id.to, &id.from, true)].map(|(from, to, reverse)| {
            let pacer = Arc::clone(self.pacers.entry((from.clone(), to.clone())).or_default());
            Direction { pacer, reverse }
        });
        let route = Arc::new(route);
        let both = directions.clone();
        let task = tasks::spawn(serve(listener, move |client| {
            proxy_connection(client, Arc::clone(&route), both.clone(), watched.clone())
        }));
        let link = Link {
            shape,
            directions,
            _task: AbortOnDropHandle::new(task),
        };
        self.links.insert(id, link);
        Ok(address)
    }

    /// Returns whether a proxy is open for `link`.
    pub(crate) fn has(&self, link: &LinkId) -> bool {
        self.links.contains_key(link)
    }

    /// Sets the cuts, delays and rate limits of all links. A link that is not listed returns to normal.
    /// Fails without changing anything if a listed link does not exist.
    pub(crate) fn apply(&self, shapes: &[LinkShape], rates: &[LinkRateLimit]) -> Result<(), InfraError> {
        if let Some(unknown) = shapes.iter().find(|shape| !self.has(&shape.link)) {
            return Err(unknown_link(&unknown.link));
        }
        let rates: BTreeMap<_, _> = rates
            .iter()
            .map(|limit| ((limit.from.clone(), limit.to.clone()), limit.rate))
            .collect();
        if let Some((from, to)) = rates.keys().find(|pair| !self.pacers.contains_key(pair)) {
            let message = format!("there is no link between {from} and {to}");
            return Err(InfraError::new(InfraCode::Io, message));
        }
        let shapes: BTreeMap<_, _> = shapes.iter().map(|shape| (&shape.link, shape)).collect();
        self.set(|id, _| {
            let shape = shapes.get(id).map(|shape| (shape.cut, shape.latency, shape.jitter));
            let (cut, latency, jitter) = shape.unwrap_or_default();
            Shape {
                cut,
                latency,
                jitter,
                forward_rate: rates.get(&(id.from.clone(), id.to.clone())).copied(),
                reverse_rate: rates.get(&(id.to.clone(), id.from.clone())).copied(),
            }
        });
        Ok(())
    }

    /// Removes the cuts, delays and rate limits of all links.
    pub(crate) fn clear_faults(&self) {
        self.set(|_, _| Shape::default());
    }

    /// Sets the cut, delay and rate limits of every link to the value that `shape` returns for it.
    fn set(&self, mut shape: impl FnMut(&LinkId, Shape) -> Shape) {
        for (id, link) in &self.links {
            link.shape.send_if_modified(|now| {
                let next = shape(id, *now);
                for direction in &link.directions {
                    if direction.rate(next).is_none() {
                        direction.pacer.clear();
                    }
                }
                std::mem::replace(now, next) != next
            });
        }
    }

    /// Closes all proxies and their connections.
    pub(crate) fn close(&mut self) {
        self.links.clear();
        self.advertised.clear();
    }

    /// Returns the number of links that are cut, delayed or rate-limited.
    pub(crate) fn shaped_count(&self) -> usize {
        self.links
            .values()
            .filter(|link| *link.shape.borrow() != Shape::default())
            .count()
    }
}

/// Builds the error for a link that has no proxy.
#[must_use]
pub fn unknown_link(LinkId { from, to, port }: &LinkId) -> InfraError {
    let message = format!("there is no proxy for the link {from} -> {to} ({port})");
    InfraError::new(InfraCode::Io, message)
}

/// The destinations of the connections of probes, by their source address. Each entry serves one connection.
type ProbeRoutes = Arc<Mutex<BTreeMap<SocketAddr, SocketAddr>>>;

/// Where a link's proxy forwards connections to, and from which source address.
#[derive(Debug)]
struct Route {
    /// The host name or IP address of the dialed node, and its port.
    target: (String, u16),
    source: Option<IpAddr>,
    throughput_probe: Option<ThroughputProbe>,
    probes: ProbeRoutes,
    /// Whether the dialed node is known to be reachable. While this is `false`, the proxy retries without a time limit.
    reached: AtomicBool,
}

impl Route {
    /// If the connection from `client` is one of trialnet's measurements, returns the address to forward it to.
    /// Returns `None` for a node's connection.
    fn probe_target(&self, client: SocketAddr) -> Option<SocketAddr> {
        if let Some(target) = lock(&self.probes).remove(&client) {
            return Some(target);
        }
        let probe = self.throughput_probe.filter(|probe| probe.from == client.ip())?;
        Some(SocketAddr::new(probe.to, client.port()))
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(address)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(128)
}

/// Runs `handle` for each accepted connection and its client's address. Dropping the future closes all connections.
async fn serve<F>(listener: TcpListener, handle: impl Fn((TcpStream, SocketAddr)) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(client) => drop(connections.spawn(handle(client))),
                // Out of file descriptors, or the client has disconnected; an immediate retry would not help.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn proxy_connection(
    (mut client, address): (TcpStream, SocketAddr),
    route: Arc<Route>,
    [outbound, inbound]: [Direction; 2],
    mut shape: watch::Receiver<Shape>,
) {
    // Nagle's algorithm would add delays that a direct link does not have.
    drop(client.set_nodelay(true));
    let probe_target = route.probe_target(address);
    let mut early = Vec::new();
    let mut next = None;
    let mut first_failure = None;
    let mut target = loop {
        if wait_for_link(&client, &mut shape, &mut early, next).await.is_none() {
            return;
        }
        if let Ok(target) = dial(&route, probe_target).await {
            route.reached.store(true, Ordering::Relaxed);
            break target;
        }
        let failed_for = first_failure.get_or_insert_with(Instant::now).elapsed();
        if route.reached.load(Ordering::Relaxed) && failed_for >= LISTEN_GRACE {
            // Reset the connection, as if the port had refused it.
            drop(client.set_zero_linger());
            return;
        }
        next = Some(Instant::now() + REDIAL_INTERVAL);
    };
    let broken = {
        let (from_client, to_client) = client.split();
        let (from_target, to_target) = target.split();
        let from_client = Sender {
            early,
            stream: from_client,
        };
        let from_target = Sender {
            early: Vec::new(),
            stream: from_target,
        };
        let outbound = forward(from_client, to_target, outbound, shape.clone());
        let inbound = forward(from_target, to_client, inbound, shape);
        tokio::try_join!(outbound, inbound).is_err()
    };
    if broken {
        drop(client.set_zero_linger());
        drop(target.set_zero_linger());
    }
}

/// Waits until the proxy may connect a new client to the dialed node: the link is not cut, and the retry time `next`
/// (or, without one, the link's delay) has passed.
///
/// Meanwhile, buffers the client's data in `early`. Returns `None` if the client disconnects.
async fn wait_for_link(
    client: &TcpStream,
    shape: &mut watch::Receiver<Shape>,
    early: &mut Vec<u8>,
    next: Option<Instant>,
) -> Option<()> {
    let mut state = *shape.borrow_and_update();
    let mut due = next.unwrap_or_else(|| state.due(Instant::now()));
    loop {
        if !state.cut && due <= Instant::now() {
            return Some(());
        }
        tokio::select! {
            changed = shape.changed() => {
                changed.ok()?;
                let was_cut = state.cut;
                state = *shape.borrow_and_update();
                let now = Instant::now();
                due = if was_cut { state.due(now) } else { due.min(state.latest_due(now)) };
            }
            () = tokio::time::sleep_until(due), if !state.cut => {}
            readable = client.readable(), if early.len() < EARLY_LIMIT => {
                readable.ok()?;
                match client.try_read_buf(early) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Ok(0) | Err(_) => return None,
                    Ok(_) => {}
                }
            }
        }
    }
}

/// Connects to the route's target, or to the throughput probe if `probe_address` is set.
async fn dial(route: &Route, probe_address: Option<SocketAddr>) -> io::Result<TcpStream> {
    let timeout = if route.reached.load(Ordering::Relaxed) {
        DIAL_TIMEOUT
    } else {
        FIRST_DIAL_TIMEOUT
    };
    tokio::time::timeout(timeout, async {
        if let Some(address) = probe_address {
            return connect(address, None).await;
        }
        let mut failed = io::ErrorKind::NotFound.into();
        // An IP address is parsed without a DNS query.
        for address in tokio::net::lookup_host((route.target.0.as_str(), route.target.1)).await? {
            match connect(address, route.source).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failed = error,
            }
        }
        Err(failed)
    })
    .await?
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

/// Connects to `target` from `source`, or from an address chosen by the OS.
pub(crate) async fn connect(target: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = socket_for(target)?;
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let stream = socket.connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The read side of one direction of a proxied connection: the socket, and any data that the proxy read from it before
/// connecting to the dialed node.
struct Sender<'a> {
    /// Data that the proxy read from the client before it had connected to the dialed node.
    early: Vec<u8>,
    stream: ReadHalf<'a>,
}

impl Sender<'_> {
    async fn readable(&self) -> io::Result<()> {
        if self.early.is_empty() {
            self.stream.readable().await
        } else {
            Ok(())
        }
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.early.is_empty() {
            return self.stream.try_read(buffer);
        }
        let count = self.early.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.early[..count]);
        self.early.drain(..count);
        Ok(count)
    }
}

/// Forwards one direction of a proxied connection until EOF, applying the link's current cut, delay and rate limit.
async fn forward(
    mut from: Sender<'_>,
    mut to: WriteHalf<'_>,
    direction: Direction,
    mut shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let mut state = *shape.borrow_and_update();
    let mut queued = DelayQueue::default();
    let mut eof = false;
    loop {
        if eof && queued.chunks.is_empty() {
            return to.shutdown().await;
        }
        let due = queued.chunks.front().map(|chunk| chunk.due);
        let is_due = due.is_some_and(|due| due <= Instant::now());
        let budget = direction.read_budget(state, queued.bytes);
        tokio::select! {
            biased;
            changed = shape.changed() => {
                changed.map_err(io::Error::other)?;
                state = *shape.borrow_and_update();
                queued.cap_due_times(direction.latest_due(state));
            }
            writable = to.writable(), if is_due && !state.cut => {
                writable?;
                queued.write(&to)?;
            }
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() && !is_due && !state.cut => {}
            readable = from.readable(), if !eof && !state.cut && budget > 0 => {
                readable?;
                eof = read_and_forward(&mut from, &to, &mut queued, budget, |bytes| {
                    let at_once = !state.is_delayed() && direction.rate(state).is_none();
                    (!at_once).then(|| direction.due(state, bytes))
                })?;
            }
        }
    }
}

/// Reads up to `budget` bytes from `from` and forwards them to `to`. Returns whether `from` has reached EOF.
///
/// `due` gets the number of bytes read and returns their delivery time, until which they wait in `queued`; `None` means
/// as soon as possible.
fn read_and_forward(
    from: &mut Sender<'_>,
    to: &WriteHalf<'_>,
    queued: &mut DelayQueue,
    budget: usize,
    due: impl Fn(usize) -> Option<Instant>,
) -> io::Result<bool> {
    BUFFER.with_borrow_mut(|buffer| {
        let max_len = buffer.len().min(budget);
        let count = match from.try_read(&mut buffer[..max_len]) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            result => result?,
        };
        let mut rest = &buffer[..count];
        let due = due(count);
        if queued.chunks.is_empty() && due.is_none() && count > 0 {
            rest = &rest[try_write(to, rest)?..];
            if rest.is_empty() {
                return Ok(false);
            }
        }
        // EOF is queued as an empty chunk.
        queued.push(due.unwrap_or_else(Instant::now), rest);
        Ok(count == 0)
    })
}

fn try_write(to: &WriteHalf<'_>, bytes: &[u8]) -> io::Result<usize> {
    match to.try_write(bytes) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}

/// The data that waits for delivery in one direction of a proxied connection, in order.
#[derive(Debug, Default)]
struct DelayQueue {
    chunks: VecDeque<Chunk>,
    /// The queued size in bytes, including [`CHUNK_OVERHEAD`] per chunk.
    bytes: usize,
}

#[derive(Debug)]
struct Chunk {
    due: Instant,
    data: Vec<u8>,
    written: usize,
}

impl DelayQueue {
    fn push(&mut self, due: Instant, data: &[u8]) {
        self.bytes += data.len();
        match self.chunks.back_mut() {
            // Jitter must not reorder: data that would overtake is merged into the previous chunk.
            Some(last) if last.due >= due && !data.is_empty() => last.data.extend_from_slice(data),
            last => {
                let due = last.map_or(due, |last| last.due.max(due));
                self.bytes += CHUNK_OVERHEAD;
                self.chunks.push_back(Chunk {
                    due,
                    data: data.to_vec(),
                    written: 0,
                });
            }
        }
    }

    /// Caps all delivery times at `latest`, so that a reduced or removed delay also applies to queued data.
    fn cap_due_times(&mut self, latest: Instant) {
        for chunk in &mut self.chunks {
            chunk.due = chunk.due.min(latest);
        }
    }

    /// Writes the chunks whose delivery time has come, until the socket would block.
    fn write(&mut self, to: &WriteHalf<'_>) -> io::Result<()> {
        let now = Instant::now();
        while let Some(chunk) = self.chunks.front_mut().filter(|chunk| chunk.due <= now) {
            let rest = &chunk.data[chunk.written..];
            let count = if rest.is_empty() { 0 } else { try_write(to, rest)? };
            chunk.written += count;
            self.bytes -= count;
            if chunk.written < chunk.data.len() {
                break;
            }
            self.chunks.pop_front();
            self.bytes -= CHUNK_OVERHEAD;
        }
        Ok(())
    }
}
