//! The proxies of the links. Each carries the TCP connections that one node opens to another, and can hold or delay them,
//! connections that are open already included.
//!
//! A cut holds: neither side's bytes nor its end are passed on, new connections are taken but not led to the target, and all
//! goes on when the link is clear. That is what a packet-level cut looks like to the programs. A delay keeps the order, and
//! a new connection takes one round trip of it until its first byte.
//!
//! A bound rate is one for all that goes from one node to the other, over whichever link and connection: each piece waits until those before
//! it have left, and then as long as the delay says. A connection that has enough waiting is not read any more, so its sender has to wait as well.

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
use trialnet_model::link::{FULL_PACKET, LinkId, LinkShape, STREAM_HEADERS, in_packets, rate_burst, rate_queue};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName};

use super::protocol::{LinkDef, Meter};
use super::supervise::protocol::SpecLink;

/// How many bytes a delayed direction of a connection may hold: at 100 ms still 40 MB a second.
const DELAYED_LIMIT: usize = 4 << 20;
/// How many bytes a direction without delay may hold when the reader is slow.
const DIRECT_LIMIT: usize = 256 << 10;
/// How many bytes are taken from a connection that is not led on yet.
const EARLY_LIMIT: usize = 64 << 10;
/// Counted for each piece held, so that many small ones are bounded too.
const PIECE_COST: usize = 64;
/// How long the target may take to accept.
const DIAL_LIMIT: Duration = Duration::from_secs(10);
/// The same before it was reached for the first time, when packets may go to an address that is nobody's yet.
const FIRST_DIAL_LIMIT: Duration = Duration::from_secs(1);
/// Between two attempts to reach it for the first time.
const FIRST_DIAL_EVERY: Duration = Duration::from_millis(50);

thread_local! {
    /// One for all connections of a thread: bytes stay in it only between a read and the write right after it.
    static BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; 256 << 10].into_boxed_slice());
}

/// The state of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Nothing passes.
    pub cut: bool,
    /// Each way.
    pub latency: Ms,
    /// Around the latency, uniform.
    pub jitter: Ms,
    /// Bits a second that pass from the dialling node to the other, headers included; `None`: any.
    pub there: Option<u64>,
    /// The same from the other to the dialling one.
    pub back: Option<u64>,
}

impl Shape {
    fn delayed(self) -> bool {
        self.latency != Ms(0) || self.jitter != Ms(0)
    }

    /// When a byte that comes at this moment is due.
    fn due(self, comes: Instant) -> Instant {
        if !self.delayed() {
            return comes;
        }
        let micros = |ms: Ms| ms.0.saturating_mul(1000);
        let (latency, jitter) = (micros(self.latency), micros(self.jitter));
        let delay = rand::random_range(latency.saturating_sub(jitter)..=latency.saturating_add(jitter));
        comes + Duration::from_micros(delay)
    }

    /// When a byte that comes at this moment is due at the latest.
    fn latest_due(self, comes: Instant) -> Instant {
        comes + (self.latency + self.jitter).duration()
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
            there: None,
            back: None,
        }
    }
}

/// All that goes from one node to another where its rate is bound, one after the other: when the last of it will have left.
#[derive(Debug, Default)]
struct Line(Mutex<Option<Instant>>);

impl Line {
    /// When so many bytes that come now have left, at this rate in bits a second.
    fn leave(&self, bytes: usize, rate: u64) -> Instant {
        let bits = 8 * in_packets(bytes as u64);
        let left = self.free() + Duration::from_nanos(bits.saturating_mul(1_000_000_000) / rate.max(1));
        *lock(&self.0) = Some(left);
        left
    }

    /// From when on something that comes now may leave.
    fn free(&self) -> Instant {
        let now = Instant::now();
        lock(&self.0).map_or(now, |free| free.max(now))
    }

    /// Nobody has to wait for what was before.
    fn clear(&self) {
        *lock(&self.0) = None;
    }
}

/// One direction of the connections of a link.
#[derive(Clone, Debug)]
struct Lane {
    line: Arc<Line>,
    /// Whether it leads to the dialling node.
    back: bool,
}

impl Lane {
    fn rate(&self, state: Shape) -> Option<u64> {
        if self.back { state.back } else { state.there }
    }

    /// When so many bytes that come now are due.
    fn due(&self, state: Shape, bytes: usize) -> Instant {
        let left = self.rate(state).map(|rate| self.line.leave(bytes, rate));
        state.due(left.unwrap_or_else(Instant::now))
    }

    /// When anything that is held already is due at the latest.
    fn latest_due(&self, state: Shape) -> Instant {
        let left = self.rate(state).map(|_| self.line.free());
        state.latest_due(left.unwrap_or_else(Instant::now))
    }

    /// How many bytes may be taken from the sender at once, beside so many that are held.
    fn room(&self, state: Shape, held: usize) -> usize {
        let Some(rate) = self.rate(state) else {
            let limit = if state.delayed() { DELAYED_LIMIT } else { DIRECT_LIMIT };
            return if held < limit { usize::MAX } else { 0 };
        };
        let under_way = rate / 8 * (state.latency + state.jitter).0 / 1000;
        if held as u64 > rate_queue(rate) * FULL_PACKET + under_way {
            return 0;
        }
        let packets = (rate_burst(rate) / FULL_PACKET).max(1);
        usize::try_from(packets * (FULL_PACKET - STREAM_HEADERS)).unwrap_or(usize::MAX)
    }
}

/// All links of a run. Dropping it closes every connection.
#[derive(Debug)]
pub struct Links {
    runtime: Handle,
    links: BTreeMap<LinkId, Link>,
    /// What goes from one node to the other: both may dial each other.
    lines: BTreeMap<(NodeName, NodeName), Arc<Line>>,
}

#[derive(Debug)]
struct Link {
    shape: watch::Sender<Shape>,
    lanes: [Lane; 2],
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Links {
    /// No links yet; their proxies will run on this runtime.
    #[must_use]
    pub fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            links: BTreeMap::new(),
            lines: BTreeMap::new(),
        }
    }

    /// Opens the proxy of a link.
    ///
    /// # Errors
    /// When its address is taken.
    pub fn open(&mut self, def: LinkDef) -> io::Result<()> {
        let LinkDef {
            link,
            listen,
            target,
            source,
            meter,
        } = def;
        let route = Route {
            target: Target::Address(target),
            source,
            meter,
            reached: AtomicBool::new(true),
        };
        self.add(link, listen, route)
    }

    /// Opens the proxy of a link to a target by name, which is looked up at each dial. Until the target was reached once, connections
    /// are held and their dial is repeated, for as long as the client waits: the target may not be there yet, and a client that is
    /// refused would often wait for seconds until it tries again.
    ///
    /// # Errors
    /// When its address is taken.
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
            let line = self.lines.entry((from.clone(), to.clone())).or_default();
            Lane {
                line: Arc::clone(line),
                back,
            }
        });
        let task = self
            .runtime
            .spawn(serve(listener, Arc::new(route), lanes.clone(), watched))
            .abort_handle();
        self.links.insert(link, Link { shape, lanes, task });
        Ok(())
    }

    /// Whether there is such a link.
    #[must_use]
    pub fn has(&self, link: &LinkId) -> bool {
        self.links.contains_key(link)
    }

    /// Whether something can go from one node to the other, whoever dials.
    #[must_use]
    pub fn joins(&self, from: &str, to: &str) -> bool {
        self.lines.contains_key(&(from.to_owned(), to.to_owned()))
    }

    /// Sets the state of all links: `shape` says it for each, given the one before.
    pub fn set(&self, mut shape: impl FnMut(&LinkId, Shape) -> Shape) {
        for (id, link) in &self.links {
            link.shape.send_if_modified(|now| {
                let next = shape(id, *now);
                let changed = next != *now;
                for lane in link.lanes.iter().filter(|lane| lane.rate(next).is_none()) {
                    lane.line.clear();
                }
                *now = next;
                changed
            });
        }
    }

    /// Ends all proxies and their connections.
    pub fn close(&mut self) {
        self.links.clear();
    }

    /// How many links are not clear.
    #[must_use]
    pub fn shaped(&self) -> usize {
        self.links
            .values()
            .filter(|link| *link.shape.borrow() != Shape::default())
            .count()
    }
}

/// Where a link leads.
#[derive(Debug)]
struct Route {
    target: Target,
    source: Option<IpAddr>,
    meter: Option<Meter>,
    /// Whether there has been a connection to the target.
    reached: AtomicBool,
}

impl Route {
    /// Where somebody is led instead of to the target: whoever measures the link, to himself.
    fn aside(&self, client: SocketAddr) -> Option<SocketAddr> {
        let meter = self.meter.filter(|meter| meter.from == client.ip())?;
        Some(SocketAddr::new(meter.to, client.port()))
    }
}

#[derive(Debug)]
enum Target {
    Address(SocketAddr),
    Name(String, u16),
}

async fn serve(listener: TcpListener, route: Arc<Route>, lanes: [Lane; 2], shape: watch::Receiver<Shape>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, address)) => {
                    connections.spawn(carry((client, address), route.clone(), lanes.clone(), shape.clone()));
                }
                // Out of file descriptors, or the client is gone already: neither is helped by asking again at once.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn carry(
    (mut client, address): (TcpStream, SocketAddr),
    route: Arc<Route>,
    [there, back]: [Lane; 2],
    mut shape: watch::Receiver<Shape>,
) {
    // Without it, small messages wait for acknowledgements that a real link would not need either.
    drop(client.set_nodelay(true));
    let mut early = Vec::new();
    let mut next = None;
    let mut target = loop {
        if hold(&client, &mut shape, &mut early, next).await.is_none() {
            return;
        }
        if let Ok(target) = dial(&route, route.aside(address)).await {
            route.reached.store(true, Ordering::Relaxed);
            break target;
        }
        if route.reached.load(Ordering::Relaxed) {
            // As if the dialled port had refused.
            drop(client.set_zero_linger());
            return;
        }
        next = Some(Instant::now() + FIRST_DIAL_EVERY);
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
        let there = flow(from_client, to_target, there, shape.clone());
        let back = flow(from_target, to_client, back, shape);
        tokio::try_join!(there, back).is_err()
    };
    if broken {
        drop(client.set_zero_linger());
        drop(target.set_zero_linger());
    }
}

/// Waits until the link lets a new connection through, not before `next`, and takes what the client says meanwhile; `None`: the client
/// is gone.
///
/// Reading is how a client that gives up is noticed; so a dialler that tries again and again does not pile connections up.
async fn hold(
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

/// Reaches the target, or whoever is meant `aside`.
async fn dial(route: &Route, aside: Option<SocketAddr>) -> io::Result<TcpStream> {
    let limit = if route.reached.load(Ordering::Relaxed) {
        DIAL_LIMIT
    } else {
        FIRST_DIAL_LIMIT
    };
    tokio::time::timeout(limit, async {
        if let Some(address) = aside {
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

/// A connection from `source`, or from wherever the system likes.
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

/// Who says something on a connection.
struct Sender<'a> {
    /// What was taken of it before the connection was led on.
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

/// Carries one direction of a connection to its end.
async fn flow(
    mut from: Sender<'_>,
    mut to: WriteHalf<'_>,
    lane: Lane,
    mut shape: watch::Receiver<Shape>,
) -> io::Result<()> {
    let mut state = *shape.borrow_and_update();
    let mut held = Held::default();
    let mut ended = false;
    loop {
        if ended && held.pieces.is_empty() {
            return to.shutdown().await;
        }
        let due = held.pieces.front().map(|piece| piece.due);
        let ripe = due.is_some_and(|due| due <= Instant::now());
        let room = lane.room(state, held.bytes);
        tokio::select! {
            biased;
            changed = shape.changed() => {
                changed.map_err(io::Error::other)?;
                state = *shape.borrow_and_update();
                held.hasten(lane.latest_due(state));
            }
            writable = to.writable(), if ripe && !state.cut => {
                writable?;
                held.write(&to)?;
            }
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() && !ripe && !state.cut => {}
            readable = from.readable(), if !ended && !state.cut && room > 0 => {
                readable?;
                ended = pass(&mut from, &to, &mut held, room, |bytes| {
                    let at_once = !state.delayed() && lane.rate(state).is_none();
                    (!at_once).then(|| lane.due(state, bytes))
                })?;
            }
        }
    }
}

/// Reads once, at most as much as there is `room`, and writes at once what is not due later; `due` says when so many bytes are. Returns whether
/// this was the end.
fn pass(
    from: &mut Sender<'_>,
    to: &WriteHalf<'_>,
    held: &mut Held,
    room: usize,
    due: impl Fn(usize) -> Option<Instant>,
) -> io::Result<bool> {
    BUFFER.with_borrow_mut(|buffer| {
        let most = buffer.len().min(room);
        let count = match from.try_read(&mut buffer[..most]) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        };
        let mut rest = &buffer[..count];
        let due = due(count);
        if held.pieces.is_empty() && due.is_none() && count > 0 {
            rest = &rest[try_write(to, rest)?..];
            if rest.is_empty() {
                return Ok(false);
            }
        }
        // The end is held like bytes are, as a piece with none.
        held.push(due.unwrap_or_else(Instant::now), rest);
        Ok(count == 0)
    })
}

fn try_write(to: &WriteHalf<'_>, bytes: &[u8]) -> io::Result<usize> {
    match to.try_write(bytes) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}

/// What a direction holds, in order.
#[derive(Debug, Default)]
struct Held {
    pieces: VecDeque<Piece>,
    /// With [`PIECE_COST`] for each piece.
    bytes: usize,
}

#[derive(Debug)]
struct Piece {
    due: Instant,
    data: Vec<u8>,
    written: usize,
}

impl Held {
    fn push(&mut self, due: Instant, data: &[u8]) {
        self.bytes += data.len();
        match self.pieces.back_mut() {
            // Jitter never changes the order: what would overtake goes together with what is before it.
            Some(last) if last.due >= due && !data.is_empty() => last.data.extend_from_slice(data),
            last => {
                let due = last.map_or(due, |last| last.due.max(due));
                self.bytes += PIECE_COST;
                self.pieces.push_back(Piece {
                    due,
                    data: data.to_vec(),
                    written: 0,
                });
            }
        }
    }

    /// Nothing is due later than this: the delay of a link that became shorter or went away holds for no byte any more.
    fn hasten(&mut self, latest: Instant) {
        for piece in &mut self.pieces {
            piece.due = piece.due.min(latest);
        }
    }

    /// Writes what is due, as far as it goes.
    fn write(&mut self, to: &WriteHalf<'_>) -> io::Result<()> {
        let now = Instant::now();
        while let Some(piece) = self.pieces.front_mut().filter(|piece| piece.due <= now) {
            let rest = &piece.data[piece.written..];
            let count = if rest.is_empty() { 0 } else { try_write(to, rest)? };
            piece.written += count;
            self.bytes -= count;
            if piece.written < piece.data.len() {
                break;
            }
            self.pieces.pop_front();
            self.bytes -= PIECE_COST;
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

    /// A link to a listener of the test, that listener, and the address of the link.
    async fn link() -> (Links, TcpListener, SocketAddr) {
        let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (links, listen) = link_to(target.local_addr().unwrap());
        (links, target, listen)
    }

    /// A link to `target`, and the address of the link.
    fn link_to(target: SocketAddr) -> (Links, SocketAddr) {
        let (_reserved, listen) = reserve_port();
        let mut links = Links::new(Handle::current());
        links
            .open(LinkDef {
                link: id(),
                listen,
                target,
                source: None,
                meter: None,
            })
            .unwrap();
        (links, listen)
    }

    async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
        tokio::time::timeout(LIMIT, future)
            .await
            .unwrap_or_else(|_| panic!("{what}: not within {LIMIT:?}"))
    }

    #[tokio::test]
    async fn bytes_and_the_end_pass_both_ways() {
        let (_links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = soon("accept", target.accept()).await.unwrap();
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
        soon("all bytes", server.read_to_end(&mut got)).await.unwrap();
        assert!(got == expected, "the bytes changed on their way");
        server.write_all(b"thanks").await.unwrap();
        drop(server);
        assert_eq!(soon("the answer", writer).await.unwrap(), b"thanks");
    }

    #[tokio::test(start_paused = true)]
    async fn a_cut_holds_open_and_new_connections_and_lets_them_go_on() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut open = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = soon("accept", target.accept()).await.unwrap();
        open.write_all(b"1").await.unwrap();
        assert_eq!(soon("a byte", server.read_u8()).await.unwrap(), b'1');

        links.set(|_, _| Shape {
            cut: true,
            ..Shape::default()
        });
        assert_eq!(links.shaped(), 1);
        open.write_all(b"2").await.unwrap();
        server.write_all(b"3").await.unwrap();
        let mut new = TcpStream::connect(listen).await.unwrap();
        new.write_all(b"4").await.unwrap();
        let mut byte = [0; 1];
        tokio::select! {
            _ = server.read_u8() => panic!("the cut let a byte through"),
            _ = open.read_u8() => panic!("the cut let a byte back"),
            _ = target.accept() => panic!("the cut let a connection through"),
            _ = new.read(&mut byte) => panic!("the new connection was ended"),
            () = tokio::time::sleep(Duration::from_millis(100)) => {}
        }

        links.set(|_, _| Shape::default());
        assert_eq!(soon("held byte", server.read_u8()).await.unwrap(), b'2');
        assert_eq!(soon("held byte back", open.read_u8()).await.unwrap(), b'3');
        let (mut second, _) = soon("held connection", target.accept()).await.unwrap();
        assert_eq!(soon("early byte", second.read_u8()).await.unwrap(), b'4');
    }

    #[tokio::test(start_paused = true)]
    async fn a_delay_is_at_least_what_was_asked_and_keeps_the_order() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = soon("accept", target.accept()).await.unwrap();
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
            assert_eq!(soon("a delayed byte", server.read_u8()).await.unwrap(), n);
            assert!(
                began.elapsed() >= Duration::from_millis(40),
                "came after {:?}",
                began.elapsed()
            );
        }
        let began = Instant::now();
        server.write_u8(9).await.unwrap();
        assert_eq!(soon("the way back", client.read_u8()).await.unwrap(), 9);
        assert!(began.elapsed() >= Duration::from_millis(39));
        // A new connection takes a round trip.
        let began = Instant::now();
        let mut new = TcpStream::connect(listen).await.unwrap();
        let (mut second, _) = soon("accept", target.accept()).await.unwrap();
        second.write_u8(1).await.unwrap();
        soon("first byte", new.read_u8()).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(80));
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_delayed_goes_at_once_when_the_delay_is_over() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = soon("accept", target.accept()).await.unwrap();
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
        assert_eq!(soon("the released byte", server.read_u8()).await.unwrap(), 7);
    }

    /// A node of which a second link leads to a listener of the test, dialled by the other node.
    async fn two_ways() -> (Links, [(TcpListener, SocketAddr); 2]) {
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
                meter: None,
            })
            .unwrap();
        (links, [(target, listen), (other, back)])
    }

    const RATE: u64 = 4_000_000;

    /// Sends as much as the rate lets pass in half a second from `a` to `b`, half of it over each of their links; returns how long that took.
    async fn half_a_second(ways: &[(TcpListener, SocketAddr); 2]) -> Duration {
        const HALF: usize = RATE as usize / 8 / 4;
        let [(target, listen), (other, back)] = ways;
        let mut there = TcpStream::connect(*listen).await.unwrap();
        let (mut b, _) = soon("accept", target.accept()).await.unwrap();
        let mut b_dials = TcpStream::connect(*back).await.unwrap();
        let (mut a, _) = soon("accept", other.accept()).await.unwrap();
        let began = Instant::now();
        let sending = async { tokio::try_join!(there.write_all(&[1; HALF]), a.write_all(&[2; HALF])).unwrap() };
        let (mut one, mut two) = (vec![0; HALF], vec![0; HALF]);
        let receiving = async { tokio::try_join!(b.read_exact(&mut one), b_dials.read_exact(&mut two)).unwrap() };
        soon("all bytes", async { tokio::join!(sending, receiving) }).await;
        assert!(one.iter().all(|byte| *byte == 1) && two.iter().all(|byte| *byte == 2));
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_is_one_for_both_links_of_a_pair_and_bounds_one_direction() {
        step_clock();
        let (links, ways) = two_ways().await;
        let bound = |link: &LinkId, from: &str, rate: u64| {
            let rate = Some(rate);
            let there = link.from == from;
            Shape {
                there: rate.filter(|_| there),
                back: rate.filter(|_| !there),
                ..Shape::default()
            }
        };
        // What is bound is never quicker, however busy the machine is. The first of many pieces waits like the others.
        links.set(|link, _| bound(link, "a", RATE));
        assert!(half_a_second(&ways).await >= Duration::from_millis(500));
        // A limit on the other direction has no effect. At one byte per second the transfer would hit the hang guard.
        links.set(|link, _| bound(link, "b", 8));
        half_a_second(&ways).await;
        // A limit that was removed has no effect either.
        links.set(|link, _| bound(link, "a", 8));
        links.set(|_, _| Shape::default());
        half_a_second(&ways).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_and_a_delay_of_one_link_add_up() {
        step_clock();
        let (links, ways) = two_ways().await;
        links.set(|link, _| Shape {
            latency: Ms(300),
            there: Some(RATE).filter(|_| link.from == "a"),
            back: Some(RATE).filter(|_| link.from == "b"),
            ..Shape::default()
        });
        assert!(half_a_second(&ways).await >= Duration::from_millis(800));
        // The delay ends, the rate stays.
        links.set(|_, before| Shape {
            latency: Ms(0),
            ..before
        });
        assert!(half_a_second(&ways).await >= Duration::from_millis(500));
    }

    #[tokio::test(start_paused = true)]
    async fn what_waits_for_its_turn_goes_at_once_when_the_rate_is_free_again() {
        step_clock();
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = soon("accept", target.accept()).await.unwrap();
        // A byte a second.
        links.set(|_, _| Shape {
            there: Some(8),
            ..Shape::default()
        });
        client.write_all(&[7; 1000]).await.unwrap();
        tokio::select! {
            _ = server.read_u8() => panic!("it did not wait"),
            () = tokio::time::sleep(Duration::from_millis(50)) => {}
        }
        links.set(|_, _| Shape::default());
        soon("all that waited", server.read_exact(&mut [0; 1000]))
            .await
            .unwrap();
    }

    // Only Linux routes all of 127.0.0.0/8 to the loopback interface.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn who_measures_a_link_is_led_to_himself() {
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
                meter: Some(Meter { from, to }),
            })
            .unwrap();
        let own = TcpListener::bind((to, 0)).await.unwrap();
        let _measures = connect_from(SocketAddr::new(from, own.local_addr().unwrap().port()), listen).await;
        let _node = TcpStream::connect(listen).await.unwrap();
        soon("the measuring one", own.accept()).await.unwrap();
        soon("the node's", target.accept()).await.unwrap();
    }

    #[cfg(target_os = "linux")]
    async fn connect_from(source: SocketAddr, target: SocketAddr) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(source).unwrap();
        socket.connect(target).await.unwrap()
    }

    #[tokio::test]
    async fn a_node_that_is_down_ends_the_connection() {
        let (_down, target) = reserve_port();
        let (_links, listen) = link_to(target);
        let mut client = TcpStream::connect(listen).await.unwrap();
        let error = soon("the refusal", client.read_u8()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    /// A link to the port of `address` on the named host, and the address of the link.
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
    async fn a_target_that_is_not_there_yet_is_waited_for_once() {
        step_clock();
        let (_target_port, address) = reserve_port();
        let (_links, listen) = named("localhost", address);
        let mut client = TcpStream::connect(listen).await.unwrap();
        client.write_all(b"early").await.unwrap();
        tokio::select! {
            result = client.read_u8() => panic!("it was not held: {result:?}"),
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        let target = TcpListener::bind(address).await.unwrap();
        let (mut server, _) = soon("the held connection", target.accept()).await.unwrap();
        let mut early = [0; 5];
        soon("what was said early", server.read_exact(&mut early))
            .await
            .unwrap();
        assert_eq!(&early, b"early");
        server.write_u8(1).await.unwrap();
        assert_eq!(soon("the answer", client.read_u8()).await.unwrap(), 1);
        // From now on a target that is down refuses.
        drop((server, target));
        let mut client = TcpStream::connect(listen).await.unwrap();
        let error = soon("the refusal", client.read_u8()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_connection_whose_client_gives_up_is_forgotten_and_a_cut_holds_it_too() {
        step_clock();
        let (_target_port, address) = reserve_port();
        let (links, listen) = named("127.0.0.1", address);
        drop(TcpStream::connect(listen).await.unwrap());
        let _waits = TcpStream::connect(listen).await.unwrap();
        links.set(|_, _| Shape {
            cut: true,
            ..Shape::default()
        });
        // Longer than the dials that may be under way.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let target = TcpListener::bind(address).await.unwrap();
        tokio::select! {
            _ = target.accept() => panic!("the cut let a connection through"),
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        links.set(|_, _| Shape::default());
        soon("the one that waits", target.accept()).await.unwrap();
        tokio::select! {
            _ = target.accept() => panic!("the one that gave up was led on"),
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
    }

    #[tokio::test]
    async fn much_data_under_delay_is_bounded_and_arrives() {
        let (links, target, listen) = link().await;
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut server, _) = soon("accept", target.accept()).await.unwrap();
        links.set(|_, _| Shape {
            latency: Ms(20),
            ..Shape::default()
        });
        let writer = tokio::spawn(async move {
            client.write_all(&vec![1; 20 << 20]).await.unwrap();
        });
        let mut got = Vec::new();
        soon("all of it", server.read_to_end(&mut got)).await.unwrap();
        assert_eq!(got.len(), 20 << 20);
        writer.await.unwrap();
    }

    #[test]
    fn held_bytes_are_counted() {
        let now = Instant::now();
        let mut held = Held::default();
        held.push(now + Duration::from_secs(2), b"abc");
        held.push(now + Duration::from_secs(1), b"d");
        held.push(now + Duration::from_secs(3), b"e");
        held.push(now, b"");
        let dues: Vec<_> = held.pieces.iter().map(|piece| (piece.due - now).as_secs()).collect();
        assert_eq!(dues, [2, 3, 3]);
        assert_eq!(held.pieces[0].data, b"abcd");
        assert_eq!(held.bytes, 5 + 3 * PIECE_COST);
        held.hasten(now + Duration::from_secs(1));
        assert!(
            held.pieces
                .iter()
                .all(|piece| piece.due == now + Duration::from_secs(1))
        );
    }
}
