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

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use trialnet_model::link::{LinkId, LinkShape, STREAM_HEADERS, TYPICAL_MTU, rate_burst, rate_queue, wire_size};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName};

use super::protocol::{LinkDef, ThroughputProbe};
use super::supervise::protocol::SpecLink;

/// The buffer limit in bytes for one direction of a delayed connection. Allows 40 MB/s at 100 ms.
const DELAYED_LIMIT: usize = 4 << 20;
/// The buffer limit in bytes for one direction without delay, reached when the receiver is slow.
const DIRECT_LIMIT: usize = 256 << 10;
/// The buffer limit in bytes for a client that is not yet connected to the target.
const EARLY_LIMIT: usize = 64 << 10;
/// The overhead in bytes charged per queued chunk, so that many small chunks also reach the limit.
const CHUNK_OVERHEAD: usize = 64;
/// The timeout for connecting to the target.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The connect timeout until the target is first reached, while its address may still be unassigned.
const FIRST_DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The retry interval until the target is first reached.
const FIRST_DIAL_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    /// Shared by all connections of a thread: it holds data only between a read and the following write.
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; 256 << 10].into_boxed_slice());
}

/// The state of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Whether all traffic is blocked.
    pub cut: bool,
    /// The one-way latency.
    pub latency: Ms,
    /// The maximum deviation from the latency, uniformly distributed.
    pub jitter: Ms,
    /// The rate limit from the dialing node to the target, in bits per second including headers; `None` for unlimited.
    pub forward_rate: Option<u64>,
    /// The rate limit from the target to the dialing node.
    pub reverse_rate: Option<u64>,
}

impl Shape {
    fn is_delayed(self) -> bool {
        self.latency != Ms(0) || self.jitter != Ms(0)
    }

    /// Returns the delivery time of a byte that arrives at the given instant.
    fn due(self, arrival: Instant) -> Instant {
        if !self.is_delayed() {
            return arrival;
        }
        let micros = |ms: Ms| ms.0.saturating_mul(1000);
        let (latency, jitter) = (micros(self.latency), micros(self.jitter));
        let delay = rand::random_range(latency.saturating_sub(jitter)..=latency.saturating_add(jitter));
        arrival + Duration::from_micros(delay)
    }

    /// Returns the latest possible delivery time of a byte that arrives at the given instant.
    fn latest_due(self, arrival: Instant) -> Instant {
        arrival + (self.latency + self.jitter).duration()
    }
}

impl From<&LinkShape> for Shape {
    fn from(
        LinkShape {
            link: _,
            cut,
            latency,
            jitter,
            drops: _,
        }: &LinkShape,
    ) -> Self {
        Self {
            cut: *cut,
            latency: *latency,
            jitter: *jitter,
            forward_rate: None,
            reverse_rate: None,
        }
    }
}

/// The rate limiter for all traffic from one node to another. Stores when the last queued byte will have been sent.
#[derive(Debug, Default)]
struct Pacer(Mutex<Option<Instant>>);

impl Pacer {
    /// Reserves transmission time for `bytes` at `rate` bits per second, and returns when it ends.
    fn reserve(&self, bytes: usize, rate: u64) -> Instant {
        let bits = 8 * wire_size(bytes as u64);
        let sent_at = self.next_free() + Duration::from_nanos(bits.saturating_mul(1_000_000_000) / rate.max(1));
        *lock(&self.0) = Some(sent_at);
        sent_at
    }

    /// Returns the earliest time at which new data can be sent.
    fn next_free(&self) -> Instant {
        let now = Instant::now();
        lock(&self.0).map_or(now, |free| free.max(now))
    }

    /// Discards all reservations.
    fn clear(&self) {
        *lock(&self.0) = None;
    }
}

/// One direction of the connections of a link.
#[derive(Clone, Debug)]
struct Direction {
    pacer: Arc<Pacer>,
    /// Whether this direction leads to the dialing node.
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

    /// Reserves transmission time for `bytes` that arrive now, and returns their delivery time.
    fn due(&self, state: Shape, bytes: usize) -> Instant {
        let left = self.rate(state).map(|rate| self.pacer.reserve(bytes, rate));
        state.due(left.unwrap_or_else(Instant::now))
    }

    /// Returns the latest delivery time for data that is already queued.
    fn latest_due(&self, state: Shape) -> Instant {
        let left = self.rate(state).map(|_| self.pacer.next_free());
        state.latest_due(left.unwrap_or_else(Instant::now))
    }

    /// Returns how many bytes may be read from the sender at once, given the number already queued.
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

/// All links of a run. Dropping it closes every connection.
#[derive(Debug)]
pub struct Links {
    runtime: Handle,
    links: BTreeMap<LinkId, Link>,
    /// One pacer per ordered pair of nodes, shared by the links that either of them dials.
    pacers: BTreeMap<(NodeName, NodeName), Arc<Pacer>>,
}

#[derive(Debug)]
struct Link {
    shape: watch::Sender<Shape>,
    directions: [Direction; 2],
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Links {
    /// Creates an empty set of links whose proxies will run on `runtime`.
    #[must_use]
    pub fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            links: BTreeMap::new(),
            pacers: BTreeMap::new(),
        }
    }

    /// Opens the proxy of a link.
    ///
    /// # Errors
    /// If the listen address is in use.
    pub fn open(&mut self, def: LinkDef) -> io::Result<()> {
        let LinkDef {
            link,
            listen,
            target,
            source,
            throughput_probe: meter,
        } = def;
        let route = Route {
            target: Target::Address(target),
            source,
            meter,
            reached: AtomicBool::new(true),
        };
        self.add(link, listen, route)
    }

    /// Opens the proxy of a link to a host name, which is resolved on each dial. Until the target is first reached, the
    /// proxy keeps clients waiting and retries: the target may not exist yet, and a refused client often backs off for
    /// seconds.
    ///
    /// # Errors
    /// If the listen address is in use.
    pub fn open_named(&mut self, link: SpecLink) -> io::Result<()> {
        let SpecLink {
            link,
            listen,
            host,
            port,
        } = link;
        let route = Route {
            target: Target::Name(host, port),
            source: None,
            meter: None,
            reached: AtomicBool::new(false),
        };
        self.add(link, listen, route)
    }

    fn add(&mut self, link: LinkId, listen: SocketAddr, route: Route) -> io::Result<()> {
        let _on = self.runtime.enter();
        let socket = if listen.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        socket.set_reuseaddr(true)?;
        socket.bind(listen)?;
        let listener = socket.listen(128)?;
        let (shape, watched) = watch::channel(Shape::default());
        let lanes = [false, true].map(|back| {
            let (from, to) = if back {
                (&link.to, &link.from)
            } else {
                (&link.from, &link.to)
            };
            let pacer = self.pacers.entry((from.clone(), to.clone())).or_default();
            Direction {
                pacer: Arc::clone(pacer),
                reverse: back,
            }
        });
        let task = self
            .runtime
            .spawn(serve(listener, Arc::new(route), lanes.clone(), watched))
            .abort_handle();
        self.links.insert(
            link,
            Link {
                shape,
                directions: lanes,
                task,
            },
        );
        Ok(())
    }

    /// Returns whether the link exists.
    #[must_use]
    pub fn has(&self, link: &LinkId) -> bool {
        self.links.contains_key(link)
    }

    /// Returns whether a link connects the two nodes, in either dial direction.
    #[must_use]
    pub fn connects(&self, from: &str, to: &str) -> bool {
        self.pacers.contains_key(&(from.to_owned(), to.to_owned()))
    }

    /// Sets the state of every link to the result of `shape`, which receives the current state.
    pub fn set(&self, mut shape: impl FnMut(&LinkId, Shape) -> Shape) {
        for (id, link) in &self.links {
            link.shape.send_if_modified(|now| {
                let next = shape(id, *now);
                let changed = next != *now;
                for lane in link.directions.iter().filter(|lane| lane.rate(next).is_none()) {
                    lane.pacer.clear();
                }
                *now = next;
                changed
            });
        }
    }

    /// Closes all proxies and their connections.
    pub fn close(&mut self) {
        self.links.clear();
    }

    /// Returns the number of links that are cut, delayed or rate-limited.
    #[must_use]
    pub fn shaped_count(&self) -> usize {
        self.links
            .values()
            .filter(|link| *link.shape.borrow() != Shape::default())
            .count()
    }
}

/// The destination of a link.
#[derive(Debug)]
struct Route {
    target: Target,
    source: Option<IpAddr>,
    meter: Option<ThroughputProbe>,
    /// Whether a connection to the target has ever succeeded.
    reached: AtomicBool,
}

impl Route {
    /// Returns the throughput probe's own listen address if `client` is that probe, which is routed back to itself.
    fn probe_target(&self, client: SocketAddr) -> Option<SocketAddr> {
        let meter = self.meter.filter(|meter| meter.from == client.ip())?;
        Some(SocketAddr::new(meter.to, client.port()))
    }
}

#[derive(Debug)]
enum Target {
    Address(SocketAddr),
    Name(String, u16),
}

async fn serve(listener: TcpListener, route: Arc<Route>, lanes: [Direction; 2], shape: watch::Receiver<Shape>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, address)) => {
                    connections.spawn(proxy_connection((client, address), route.clone(), lanes.clone(), shape.clone()));
                }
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
    [there, back]: [Direction; 2],
    mut shape: watch::Receiver<Shape>,
) {
    // Nagle's algorithm would add delays that a direct link does not have.
    drop(client.set_nodelay(true));
    let mut early = Vec::new();
    let mut next = None;
    let mut target = loop {
        if wait_for_link(&client, &mut shape, &mut early, next).await.is_none() {
            return;
        }
        if let Ok(target) = dial(&route, route.probe_target(address)).await {
            route.reached.store(true, Ordering::Relaxed);
            break target;
        }
        if route.reached.load(Ordering::Relaxed) {
            // Reset the connection, as if the port had refused it.
            drop(client.set_zero_linger());
            return;
        }
        next = Some(Instant::now() + FIRST_DIAL_INTERVAL);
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
        let there = forward(from_client, to_target, there, shape.clone());
        let back = forward(from_target, to_client, back, shape);
        tokio::try_join!(there, back).is_err()
    };
    if broken {
        drop(client.set_zero_linger());
        drop(target.set_zero_linger());
    }
}

/// Waits until the link admits a new connection, not before `next`, and buffers the client's data meanwhile. Returns
/// `None` if the client disconnects.
///
/// Reading detects clients that give up, so retries do not accumulate connections.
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
                    Ok(0) => return None,
                    Ok(_) => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(_) => return None,
                }
            }
        }
    }
}

/// Connects to the target, or to the throughput probe if its address is given.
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
        match &route.target {
            Target::Address(address) => connect(*address, route.source).await,
            Target::Name(host, port) => {
                let mut failed = io::ErrorKind::NotFound.into();
                for address in tokio::net::lookup_host((host.as_str(), *port)).await? {
                    match connect(address, route.source).await {
                        Ok(stream) => return Ok(stream),
                        Err(error) => failed = error,
                    }
                }
                Err(failed)
            }
        }
    })
    .await?
}

/// Connects to `target` from `source`, or from an address chosen by the OS.
pub(super) async fn connect(target: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if target.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let stream = socket.connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The sending side of a connection.
struct Sender<'a> {
    /// Data read before the target was connected.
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

/// Forwards one direction of a connection until EOF.
async fn forward(
    mut from: Sender<'_>,
    mut to: WriteHalf<'_>,
    lane: Direction,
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
        let budget = lane.read_budget(state, queued.bytes);
        tokio::select! {
            biased;
            changed = shape.changed() => {
                changed.map_err(io::Error::other)?;
                state = *shape.borrow_and_update();
                queued.cap_due_times(lane.latest_due(state));
            }
            writable = to.writable(), if is_due && !state.cut => {
                writable?;
                queued.write(&to)?;
            }
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() && !is_due && !state.cut => {}
            readable = from.readable(), if !eof && !state.cut && budget > 0 => {
                readable?;
                eof = read_and_forward(&mut from, &to, &mut queued, budget, |bytes| {
                    let at_once = !state.is_delayed() && lane.rate(state).is_none();
                    (!at_once).then(|| lane.due(state, bytes))
                })?;
            }
        }
    }
}

/// Reads once, up to `room` bytes, and queues the data until the time returned by `due`, or writes it immediately if
/// there is no delay. Returns whether EOF was reached.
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
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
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

/// The data queued in one direction, in order.
#[derive(Debug, Default)]
struct DelayQueue {
    chunks: VecDeque<Chunk>,
    /// The queued size, including [`CHUNK_OVERHEAD`] per chunk.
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

    /// Writes due chunks until the socket would block.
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

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use trialnet_testutil::{HANG_GUARD, reserve_port, step_clock};

    use super::*;

    const LIMIT: Duration = HANG_GUARD.duration();

    fn id() -> LinkId {
        LinkId {
            from: "a".to_owned(),
            to: "b".to_owned(),
            port: "p2p".to_owned(),
        }
    }

    /// Returns a link to a new listener, the listener, and the link's address.
    async fn link() -> (Links, TcpListener, SocketAddr) {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (links, listen) = link_to(target.local_addr().unwrap());
        (links, target, listen)
    }

    /// Returns a link to `target`, and the link's address.
    fn link_to(target: SocketAddr) -> (Links, SocketAddr) {
        let (_reserved, listen) = reserve_port();
        let mut links = Links::new(Handle::current());
        links
            .open(LinkDef {
                link: id(),
                listen,
                target,
                source: None,
                throughput_probe: None,
            })
            .unwrap();
        (links, listen)
    }

    async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
        tokio::time::timeout(LIMIT, future)
            .await
            .unwrap_or_else(|_| panic!("{what}: timed out after {LIMIT:?}"))
    }

    #[tokio::test]
    async fn data_and_eof_are_forwarded_in_both_directions() {
        let (_links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
        let sent: Vec<u8> = (0..3_000_000u32).map(|n| n as u8).collect();
        let expected = sent.clone();
        let writer = tokio::spawn(async move {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
            let mut back = Vec::new();
            client.read_to_end(&mut back).await.unwrap();
            back
        });
        let mut got = Vec::new();
        with_timeout("all bytes", server.read_to_end(&mut got)).await.unwrap();
        assert!(got == expected, "the data was altered in transit");
        server.write_all(b"thanks").await.unwrap();
        drop(server);
        assert_eq!(with_timeout("the response", writer).await.unwrap(), b"thanks");
    }

    #[tokio::test(start_paused = true)]
    async fn cut_stalls_open_and_new_connections_until_cleared() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut open = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
        open.write_all(b"1").await.unwrap();
        assert_eq!(with_timeout("a byte", server.read_u8()).await.unwrap(), b'1');

        links.set(|_, _| Shape {
            cut: true,
            ..Shape::default()
        });
        assert_eq!(links.shaped_count(), 1);
        open.write_all(b"2").await.unwrap();
        server.write_all(b"3").await.unwrap();
        let mut new = TcpStream::connect(listen).await.unwrap();
        new.write_all(b"4").await.unwrap();
        let mut byte = [0; 1];
        tokio::select! {
            _ = server.read_u8() => panic!("the cut let a byte through"),
            _ = open.read_u8() => panic!("the cut let a byte back"),
            _ = target.accept() => panic!("the cut let a connection through"),
            _ = new.read(&mut byte) => panic!("the new connection was closed"),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }

        links.set(|_, _| Shape::default());
        assert_eq!(with_timeout("held byte", server.read_u8()).await.unwrap(), b'2');
        assert_eq!(with_timeout("held byte back", open.read_u8()).await.unwrap(), b'3');
        let (mut second, _) = with_timeout("held connection", target.accept()).await.unwrap();
        assert_eq!(with_timeout("early byte", second.read_u8()).await.unwrap(), b'4');
    }

    #[tokio::test(start_paused = true)]
    async fn delay_is_at_least_the_configured_minimum_and_preserves_order() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
        links.set(|_, _| Shape {
            cut: false,
            latency: Ms(60),
            jitter: Ms(20),
            ..Shape::default()
        });
        let began = Instant::now();
        for n in 0..50 {
            client.write_u8(n).await.unwrap();
            tokio::task::yield_now().await;
        }
        for n in 0..50 {
            assert_eq!(with_timeout("a delayed byte", server.read_u8()).await.unwrap(), n);
            assert!(
                began.elapsed() >= Duration::from_millis(40),
                "arrived after {:?}",
                began.elapsed()
            );
        }
        let began = Instant::now();
        server.write_u8(9).await.unwrap();
        assert_eq!(
            with_timeout("the reverse direction", client.read_u8()).await.unwrap(),
            9
        );
        assert!(began.elapsed() >= Duration::from_millis(39));
        // A new connection takes a round trip.
        let began = Instant::now();
        let mut new = TcpStream::connect(listen).await.unwrap();
        let (mut second, _) = with_timeout("accept", target.accept()).await.unwrap();
        second.write_u8(1).await.unwrap();
        with_timeout("first byte", new.read_u8()).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(80));
    }

    #[tokio::test(start_paused = true)]
    async fn removing_a_delay_releases_queued_data() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
        links.set(|_, _| Shape {
            latency: Ms::secs(3600),
            ..Shape::default()
        });
        client.write_u8(7).await.unwrap();
        tokio::select! {
            _ = server.read_u8() => panic!("it was not delayed"),
            () = tokio::time::sleep(Duration::from_millis(50)) => {}
        }
        links.set(|_, _| Shape::default());
        assert_eq!(with_timeout("the released byte", server.read_u8()).await.unwrap(), 7);
    }

    /// Returns two links, one dialed by each node, with their listeners and addresses.
    async fn link_pair() -> (Links, [(TcpListener, SocketAddr); 2]) {
        let (mut links, target, listen) = link().await;
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (_reserved, back) = reserve_port();
        let LinkId { from, to, port } = id();
        links
            .open(LinkDef {
                link: LinkId {
                    from: to,
                    to: from,
                    port,
                },
                listen: back,
                target: other.local_addr().unwrap(),
                source: None,
                throughput_probe: None,
            })
            .unwrap();
        (links, [(target, listen), (other, back)])
    }

    const RATE: u64 = 4_000_000;

    /// Sends half a second of data at `RATE` from `a` to `b`, split across both links, and returns the elapsed time.
    async fn timed_transfer(endpoints: &[(TcpListener, SocketAddr); 2]) -> Duration {
        const HALF: usize = RATE as usize / 8 / 4;
        let [(target, listen), (other, back)] = endpoints;
        let mut there = TcpStream::connect(*listen).await.unwrap();
        let (mut b, _) = with_timeout("accept", target.accept()).await.unwrap();
        let mut b_dials = TcpStream::connect(*back).await.unwrap();
        let (mut a, _) = with_timeout("accept", other.accept()).await.unwrap();
        let began = Instant::now();
        let sending = async { tokio::try_join!(there.write_all(&[1; HALF]), a.write_all(&[2; HALF])).unwrap() };
        let (mut one, mut two) = (vec![0; HALF], vec![0; HALF]);
        let receiving = async { tokio::try_join!(b.read_exact(&mut one), b_dials.read_exact(&mut two)).unwrap() };
        with_timeout("all bytes", async { tokio::join!(sending, receiving) }).await;
        assert!(one.iter().all(|byte| *byte == 1) && two.iter().all(|byte| *byte == 2));
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_is_shared_by_both_links_and_applies_to_one_direction() {
        step_clock();
        let (links, endpoints) = link_pair().await;
        let limited = |link: &LinkId, from: &str, rate: u64| {
            let rate = Some(rate);
            let there = link.from == from;
            Shape {
                forward_rate: rate.filter(|_| there),
                reverse_rate: rate.filter(|_| !there),
                ..Shape::default()
            }
        };
        // This lower bound holds on a busy host too. The first chunk is paced like the others.
        links.set(|link, _| limited(link, "a", RATE));
        assert!(timed_transfer(&endpoints).await >= Duration::from_millis(500));
        // A limit on the other direction has no effect. At one byte per second the transfer would hit the hang guard.
        links.set(|link, _| limited(link, "b", 8));
        timed_transfer(&endpoints).await;
        // A limit that was removed has no effect either.
        links.set(|link, _| limited(link, "a", 8));
        links.set(|_, _| Shape::default());
        timed_transfer(&endpoints).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_and_a_delay_of_one_link_add_up() {
        step_clock();
        let (links, endpoints) = link_pair().await;
        links.set(|link, _| Shape {
            latency: Ms(300),
            forward_rate: Some(RATE).filter(|_| link.from == "a"),
            reverse_rate: Some(RATE).filter(|_| link.from == "b"),
            ..Shape::default()
        });
        assert!(timed_transfer(&endpoints).await >= Duration::from_millis(800));
        // Remove the delay and keep the rate limit.
        links.set(|_, before| Shape {
            latency: Ms(0),
            ..before
        });
        assert!(timed_transfer(&endpoints).await >= Duration::from_millis(500));
    }

    #[tokio::test(start_paused = true)]
    async fn removing_a_rate_limit_releases_queued_data() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
        // One byte per second.
        links.set(|_, _| Shape {
            forward_rate: Some(8),
            ..Shape::default()
        });
        client.write_all(&[7; 1000]).await.unwrap();
        tokio::select! {
            _ = server.read_u8() => panic!("the data was not throttled"),
            () = tokio::time::sleep(Duration::from_millis(50)) => {}
        }
        links.set(|_, _| Shape::default());
        with_timeout("the queued data", server.read_exact(&mut [0; 1000]))
            .await
            .unwrap();
    }

    // Only Linux routes all of 127.0.0.0/8 to the loopback interface.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn throughput_probe_is_routed_back_to_itself() {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (_reserved, listen) = reserve_port();
        let [from, to] = [1, 2].map(|last| IpAddr::from([127, 0, 77, last]));
        let mut links = Links::new(Handle::current());
        links
            .open(LinkDef {
                link: id(),
                listen,
                target: target.local_addr().unwrap(),
                source: None,
                throughput_probe: Some(ThroughputProbe { from, to }),
            })
            .unwrap();
        let own = TcpListener::bind((to, 0)).await.unwrap();
        let _measures = connect_from(SocketAddr::new(from, own.local_addr().unwrap().port()), listen).await;
        let _node = TcpStream::connect(listen).await.unwrap();
        with_timeout("the probe's connection", own.accept()).await.unwrap();
        with_timeout("the node's connection", target.accept()).await.unwrap();
    }

    #[cfg(target_os = "linux")]
    async fn connect_from(source: SocketAddr, target: SocketAddr) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(source).unwrap();
        socket.connect(target).await.unwrap()
    }

    #[tokio::test]
    async fn connection_is_reset_when_the_target_is_down() {
        let (_down, target) = reserve_port();
        let (_links, listen) = link_to(target);
        let mut client = TcpStream::connect(listen).await.unwrap();
        let error = with_timeout("the refusal", client.read_u8()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    /// Returns a link to the port of `address` on `host`, and the link's address.
    fn named(host: &str, address: SocketAddr) -> (Links, SocketAddr) {
        let (_reserved, listen) = reserve_port();
        let mut links = Links::new(Handle::current());
        let link = SpecLink {
            link: id(),
            listen,
            host: host.to_owned(),
            port: address.port(),
        };
        links.open_named(link).unwrap();
        (links, listen)
    }

    #[tokio::test(start_paused = true)]
    async fn proxy_waits_for_the_target_only_until_first_reached() {
        step_clock();
        let (_target_port, address) = reserve_port();
        let (_links, listen) = named("localhost", address);
        let mut client = TcpStream::connect(listen).await.unwrap();
        client.write_all(b"early").await.unwrap();
        tokio::select! {
            result = client.read_u8() => panic!("the connection was not kept waiting: {result:?}"),
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        let target = TcpListener::bind(address).await.unwrap();
        let (mut server, _) = with_timeout("the held connection", target.accept()).await.unwrap();
        let mut early = [0; 5];
        with_timeout("the early data", server.read_exact(&mut early))
            .await
            .unwrap();
        assert_eq!(&early, b"early");
        server.write_u8(1).await.unwrap();
        assert_eq!(with_timeout("the response", client.read_u8()).await.unwrap(), 1);
        // From now on, connections are reset while the target is down.
        drop((server, target));
        let mut client = TcpStream::connect(listen).await.unwrap();
        let error = with_timeout("the refusal", client.read_u8()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_connection_obeys_cuts_and_is_dropped_on_disconnect() {
        step_clock();
        let (_target_port, address) = reserve_port();
        let (links, listen) = named("127.0.0.1", address);
        drop(TcpStream::connect(listen).await.unwrap());
        let _waits = TcpStream::connect(listen).await.unwrap();
        links.set(|_, _| Shape {
            cut: true,
            ..Shape::default()
        });
        // Let any dials in progress finish.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let target = TcpListener::bind(address).await.unwrap();
        tokio::select! {
            _ = target.accept() => panic!("the cut let a connection through"),
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        links.set(|_, _| Shape::default());
        with_timeout("the waiting connection", target.accept()).await.unwrap();
        tokio::select! {
            _ = target.accept() => panic!("the closed connection was forwarded"),
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
    }

    #[tokio::test]
    async fn delayed_transfer_larger_than_the_buffer_completes() {
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = with_timeout("accept", target.accept()).await.unwrap();
        links.set(|_, _| Shape {
            latency: Ms(20),
            ..Shape::default()
        });
        let writer = tokio::spawn(async move {
            client.write_all(&vec![1; 20 << 20]).await.unwrap();
        });
        let mut got = Vec::new();
        with_timeout("all of it", server.read_to_end(&mut got)).await.unwrap();
        assert_eq!(got.len(), 20 << 20);
        writer.await.unwrap();
    }

    #[test]
    fn queued_bytes_are_counted() {
        let now = Instant::now();
        let mut queued = DelayQueue::default();
        queued.push(now + Duration::from_secs(2), b"abc");
        queued.push(now + Duration::from_secs(1), b"d");
        queued.push(now + Duration::from_secs(3), b"e");
        queued.push(now, b"");
        let dues: Vec<_> = queued.chunks.iter().map(|chunk| (chunk.due - now).as_secs()).collect();
        assert_eq!(dues, [2, 3, 3]);
        assert_eq!(queued.chunks[0].data, b"abcd");
        assert_eq!(queued.bytes, 5 + 3 * CHUNK_OVERHEAD);
        queued.cap_due_times(now + Duration::from_secs(1));
        assert!(
            queued
                .chunks
                .iter()
                .all(|chunk| chunk.due == now + Duration::from_secs(1))
        );
    }
}
