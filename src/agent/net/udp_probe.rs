//! Measures packet loss between pods by sending UDP datagrams and counting them at the receiver. TCP cannot measure one
//! direction alone, because it retransmits and needs replies.
//!
//! Connection tracking treats each datagram of an unanswered flow as a new connection, which a NetworkPolicy engine may
//! judge in user space, and so delay, reorder or drop. A sender therefore first exchanges a handshake on each flow.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::socket::{MsgFlags, recv, setsockopt, sockopt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::Ms;
use trialnet_model::fault::link::ProbeBurst;
use trialnet_model::sync::lock;
use trialnet_tasks as tasks;
use trialnet_tasks::try_join_all;

/// The prefix of every probe datagram. The number of its sender (2 bytes) and its sequence number (4 bytes) follow.
const MAGIC: &[u8; 8] = b"trialnet";
/// The datagram that a sender repeats until the listener echoes it. Packet faults spare it, so that it establishes the
/// flow even if all other packets are dropped.
pub(crate) const HANDSHAKE: &[u8; 16] = b"hello, trialnet!";
/// How long a sender waits for the listeners to answer its handshakes.
pub const HANDSHAKE_TIMEOUT: Ms = Ms::secs(4);
/// The time after which a sender repeats an unanswered handshake.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(500);
/// The number of bytes read from each probe datagram. The rest is padding and is discarded.
const READ_SIZE: usize = 64;
/// The time after which a probe's UDP or TCP listener closes by itself.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of datagrams that a packet loss probe sends to each address in every `PAUSE` interval.
const BURST: u32 = 5;
const PAUSE: Duration = Duration::from_millis(4);
/// The most datagrams that a packet loss probe sends to an address at once when it is behind schedule. This many still
/// fit into every queue on the network path.
const MAX_BURST: u32 = 4 * BURST;
/// The receive buffer size of a listener, in bytes.
const BUFFER: usize = 8 << 20;
/// The number of sockets that take turns sending in a bandwidth probe. A single socket would block as packets queue up
/// at the rate limit, so the probe could never send faster than the limit.
const SOCKETS: usize = 64;

/// One operation of a packet loss measurement between pods: listen, send datagrams, or read the counts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum UdpProbe {
    /// Opens a UDP listener that counts datagrams and a TCP listener, both short-lived. Returns their [`ProbePorts`].
    Listen,
    /// Sends a series of datagrams to each address. Returns the [`SendTimes`].
    Send {
        /// The addresses of the receiving pods' UDP listeners.
        to: Vec<SocketAddr>,
        /// The number written into each datagram, by which receivers tell the senders apart.
        sender: u16,
        /// The number, size and pacing of the datagrams sent to each address.
        burst: ProbeBurst,
    },
    /// Closes the listener on this port. Returns its [`DatagramCounts`].
    ReadCounts(u16),
}

/// The ports of a pod's probe listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbePorts {
    /// The UDP port that counts probe datagrams.
    pub datagrams: u16,
    /// The TCP port that echoes one byte on each connection, for measuring the round-trip time.
    pub connections: u16,
}

/// How long a sender took for the two phases of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendTimes {
    /// The time until all listeners had answered the handshakes.
    pub handshake: Ms,
    /// The time from then until the last datagram was sent.
    pub burst: Ms,
}

/// What a listener has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatagramCounts {
    /// The counts of each sender, by its number.
    pub by_sender: BTreeMap<u16, SenderCounts>,
    /// The datagrams to any port of the pod that the kernel dropped for a wrong checksum.
    pub corrupted: u32,
    /// The datagrams that the kernel dropped because the receive buffer was full.
    pub overrun: u64,
}

/// The datagrams that a listener has received from one sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderCounts {
    /// The distinct datagrams.
    pub received: u32,
    /// The further copies of those.
    pub duplicated: u32,
    /// The datagrams that first arrived after a later one.
    pub reordered: u32,
}

/// The UID of the pod whose network namespace a probe uses; `None` for this process's own.
type Pod = Option<String>;

/// The counts and the received sequence numbers of each sender.
type Counts = Arc<Mutex<BTreeMap<u16, (SenderCounts, BTreeSet<u32>)>>>;

/// A UDP socket that receives probe datagrams, with the counts per sender and the task that updates them.
struct ProbeListener {
    socket: Arc<UdpSocket>,
    counts: Counts,
    /// The value of [`checksum_errors`] when the listener was opened.
    corrupted_before: u32,
    _counting: AbortOnDropHandle<()>,
}

/// The active listeners by pod and port. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct ProbeListeners(Arc<Mutex<BTreeMap<(Pod, u16), ProbeListener>>>);

/// Binds a UDP socket to an ephemeral port in this thread's network namespace. It stays in that namespace when used
/// from other threads.
fn socket() -> io::Result<std::net::UdpSocket> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Binds the UDP sockets from which the datagrams of `burst` are sent.
fn sockets(burst: ProbeBurst) -> io::Result<Vec<std::net::UdpSocket>> {
    let count = if burst.spread.is_some() { SOCKETS } else { 1 };
    (0..count).map(|_| socket()).collect()
}

/// Runs `act` on another thread in a pod's network namespace. Sockets that it opens stay in that namespace.
pub(crate) async fn in_netns<T: Send + 'static>(
    pod: Pod,
    act: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tasks::spawn_blocking(move || match pod {
        #[cfg(target_os = "linux")]
        Some(pod) => crate::process::pods::in_pod_netns(&pod, act),
        _ => act(),
    })
    .await?
}

impl ProbeListeners {
    /// Performs one operation of a UDP probe in the network namespace of `pod`, and returns its result as JSON.
    pub(crate) async fn run(&self, probe: UdpProbe, pod: Pod) -> io::Result<Value> {
        Ok(match probe {
            UdpProbe::Listen => {
                let (udp, tcp, corrupted) = in_netns(pod.clone(), || {
                    let udp = socket()?;
                    let tcp = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
                    Ok((udp, tcp, checksum_errors()))
                })
                .await?;
                json!(ProbePorts {
                    datagrams: self.listen(pod, udp, corrupted)?,
                    connections: echo_briefly(tcp)?,
                })
            }
            UdpProbe::Send { to, sender, burst } => {
                let sockets = in_netns(pod, move || sockets(burst)).await?;
                json!(send(sockets, &to, sender, burst).await?)
            }
            UdpProbe::ReadCounts(port) => {
                let listeners = self.clone();
                json!(in_netns(pod.clone(), move || listeners.take_counts(pod, port)).await?)
            }
        })
    }

    /// Starts counting the datagrams that arrive at `socket`, and returns its port. Requires a tokio runtime.
    fn listen(&self, pod: Pod, socket: std::net::UdpSocket, corrupted_before: u32) -> io::Result<u16> {
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        // Request a large buffer (the kernel caps it), because this process may not be scheduled for a while.
        setsockopt(&socket, sockopt::RcvBuf, &BUFFER)?;
        let port = socket.local_addr()?.port();
        let counts = Counts::default();
        let open = socket.clone();
        let task_counts = counts.clone();
        let listeners = self.clone();
        let key = (pod.clone(), port);
        let counting = tasks::spawn(async move {
            drop(tokio::time::timeout(LISTEN_TIMEOUT, count(&open, &task_counts)).await);
            lock(&listeners.0).remove(&key);
        });
        let listener = ProbeListener {
            corrupted_before,
            socket,
            counts,
            _counting: AbortOnDropHandle::new(counting),
        };
        lock(&self.0).insert((pod, port), listener);
        Ok(port)
    }

    /// Closes the listener on `port` and returns its counts. Call it in the network namespace of `pod`.
    fn take_counts(&self, pod: Pod, port: u16) -> io::Result<DatagramCounts> {
        let listener = lock(&self.0)
            .remove(&(pod, port))
            .ok_or_else(|| io::Error::other(format!("no UDP probe is listening on port {port}")))?;
        // Drain the socket: the counting task may not have run yet.
        let mut buffer = [0; READ_SIZE];
        while let Ok(length) = recv(listener.socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
            count_datagram(&buffer[..length], &listener.counts);
        }
        let senders = lock(&listener.counts);
        Ok(DatagramCounts {
            by_sender: senders.iter().map(|(sender, (counts, _))| (*sender, *counts)).collect(),
            corrupted: checksum_errors().saturating_sub(listener.corrupted_before),
            overrun: buffer_drops(port),
        })
    }
}

/// Accepts connections for a short time, and closes each after echoing its first byte. Returns the listener's port.
pub(crate) fn echo_briefly(listener: std::net::TcpListener) -> io::Result<u16> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let port = listener.local_addr()?.port();
    let accept = async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let echo = async move {
                let byte = stream.read_u8().await?;
                stream.write_u8(byte).await
            };
            tasks::spawn(tokio::time::timeout(LISTEN_TIMEOUT, echo));
        }
    };
    tasks::spawn(tokio::time::timeout(LISTEN_TIMEOUT, accept));
    Ok(port)
}

/// Counts the probe datagrams that arrive at `socket`, and answers the handshakes.
async fn count(socket: &UdpSocket, counts: &Counts) {
    let mut buffer = [0; READ_SIZE];
    loop {
        // An error affects only one datagram.
        let Ok((length, sender)) = socket.recv_from(&mut buffer).await else {
            continue;
        };
        if buffer[..length] == *HANDSHAKE {
            drop(socket.send_to(HANDSHAKE, sender).await);
        } else {
            count_datagram(&buffer[..length], counts);
        }
    }
}

/// Adds a datagram to its sender's count, unless it lacks the prefix of probe datagrams.
fn count_datagram(datagram: &[u8], counts: &Counts) {
    let Some(&[high, low, a, b, c, d, ..]) = datagram.strip_prefix(MAGIC) else {
        return;
    };
    let number = u32::from_be_bytes([a, b, c, d]);
    let mut senders = lock(counts);
    let (counts, seen) = senders.entry(u16::from_be_bytes([high, low])).or_default();
    if seen.insert(number) {
        counts.received += 1;
        counts.reordered += u32::from(seen.last() > Some(&number));
    } else {
        counts.duplicated += 1;
    }
}

/// Establishes the flows from `socket` to each address, by sending handshakes until each listener has answered one.
async fn establish_flows(socket: &UdpSocket, to: &[SocketAddr]) -> io::Result<()> {
    let mut unanswered: BTreeSet<SocketAddr> = to.iter().copied().collect();
    let deadline = tokio::time::Instant::now() + HANDSHAKE_TIMEOUT.duration();
    while let Some(first) = unanswered.first() {
        if tokio::time::Instant::now() >= deadline {
            let message = format!(
                "the UDP probe got no answer from {first} within {HANDSHAKE_TIMEOUT}; a NetworkPolicy may block it"
            );
            return Err(io::Error::new(io::ErrorKind::TimedOut, message));
        }
        for address in &unanswered {
            socket.send_to(HANDSHAKE, address).await?;
        }
        let receive_answers = async {
            while !unanswered.is_empty() {
                let (_, listener) = socket.recv_from(&mut [0; READ_SIZE]).await?;
                unanswered.remove(&listener);
            }
            io::Result::Ok(())
        };
        let received = tokio::time::timeout(HANDSHAKE_INTERVAL, receive_answers).await;
        received.unwrap_or(Ok(()))?;
    }
    Ok(())
}

/// Establishes the flows to each address, and then sends a probe burst on them, using the sockets round-robin.
async fn send(
    sockets: Vec<std::net::UdpSocket>,
    to: &[SocketAddr],
    sender: u16,
    burst: ProbeBurst,
) -> io::Result<SendTimes> {
    let sockets: io::Result<Vec<_>> = sockets.into_iter().map(UdpSocket::from_std).collect();
    let sockets = sockets?;
    let begun = Instant::now();
    try_join_all(sockets.iter().map(|socket| establish_flows(socket, to))).await?;
    let mut datagram = [MAGIC.as_slice(), &sender.to_be_bytes()].concat();
    let sequence = datagram.len()..datagram.len() + size_of::<u32>();
    datagram.resize(sequence.end.max(burst.size as usize), 0);
    let start = Instant::now();
    let mut sent = 0;
    let mut turns = sockets.iter().cycle();
    while sent < burst.count {
        let elapsed = start.elapsed() + PAUSE;
        let due = match burst.spread {
            None => due(BURST, PAUSE.into(), elapsed).min(sent + MAX_BURST),
            Some(spread) => due(burst.count, spread, elapsed),
        };
        let now = due.clamp(sent, burst.count) - sent;
        for address in to {
            for (number, socket) in (sent..sent + now).zip(turns.by_ref()) {
                datagram[sequence.clone()].copy_from_slice(&number.to_be_bytes());
                socket.send_to(&datagram, address).await?;
            }
        }
        sent += now;
        tokio::time::sleep(PAUSE).await;
    }
    Ok(SendTimes {
        handshake: (start - begun).into(),
        burst: start.elapsed().into(),
    })
}

/// Returns how many datagrams should have been sent after `elapsed`, if `count` are sent evenly over the time `spread`.
fn due(count: u32, spread: Ms, elapsed: Duration) -> u32 {
    let due = u128::from(count) * elapsed.as_millis() / u128::from(spread.0.max(1));
    u32::try_from(due).unwrap_or(u32::MAX)
}

/// Returns how many datagrams with a wrong checksum this thread's network namespace has received.
fn checksum_errors() -> u32 {
    let table = std::fs::read_to_string("/proc/thread-self/net/snmp").unwrap_or_default();
    // One line has the names of the counters, and the next has their values.
    let mut lines = table.lines().filter(|line| line.starts_with("Udp:"));
    let names = lines.next().unwrap_or_default().split(' ');
    let values = lines.next().unwrap_or_default().split(' ');
    let counter = names.zip(values).find(|(name, _)| *name == "InCsumErrors");
    counter.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

/// Returns how many datagrams to `port` the kernel dropped because the socket's receive buffer was full.
fn buffer_drops(port: u16) -> u64 {
    let table = std::fs::read_to_string("/proc/thread-self/net/udp").unwrap_or_default();
    let mut total = 0;
    for line in table.lines() {
        // The second column ends in the hexadecimal local port, and the last column is the drop count.
        let mut columns = line.split_whitespace();
        if let Some((_, local)) = columns.nth(1).and_then(|address| address.rsplit_once(':'))
            && u16::from_str_radix(local, 16) == Ok(port)
            && let Some(Ok(drops)) = columns.last().map(str::parse::<u64>)
        {
            total += drops;
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{HANG_GUARD, step_clock};

    use super::*;

    async fn send_burst(to: &[SocketAddr], sender: u16, burst: ProbeBurst) {
        send(sockets(burst).unwrap(), to, sender, burst).await.unwrap();
    }

    fn small_burst(count: u32) -> ProbeBurst {
        ProbeBurst {
            count,
            size: 0,
            spread: None,
        }
    }

    #[test]
    fn due_count_grows_with_elapsed_time() {
        let due = |ms| due(1000, Ms(500), Duration::from_millis(ms));
        assert_eq!([0, 4, 250, 500, 700].map(due), [0, 8, 500, 1000, 1400]);
    }

    fn take_received(listeners: &ProbeListeners, port: u16) -> BTreeMap<u16, u32> {
        let counts = listeners.take_counts(None, port).unwrap();
        assert_eq!(counts.overrun, 0);
        counts
            .by_sender
            .iter()
            .map(|(sender, counts)| (*sender, counts.received))
            .collect()
    }

    #[tokio::test(start_paused = true)]
    async fn no_datagram_is_measured_on_an_unanswered_flow() {
        step_clock();
        let receiver = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let to = [receiver.local_addr().unwrap()];
        let burst = ProbeBurst {
            spread: Some(Ms(1)),
            ..small_burst(SOCKETS as u32)
        };
        // Like an overloaded policy engine, this drops the first datagram of each flow.
        let receive = async {
            let (mut known, mut answered, mut measured) = (BTreeSet::new(), BTreeSet::new(), 0);
            let mut buffer = [0; READ_SIZE];
            while measured < burst.count {
                let (_, flow) = receiver.recv_from(&mut buffer).await.unwrap();
                if buffer.starts_with(MAGIC) {
                    assert!(answered.contains(&flow), "{flow} was not established");
                    measured += 1;
                } else if !known.insert(flow) {
                    receiver.send_to(HANDSHAKE, flow).await.unwrap();
                    answered.insert(flow);
                }
            }
        };
        tokio::join!(send_burst(&to, 0, burst), receive);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_probe_is_an_error_and_not_a_measured_loss() {
        let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let (to, burst) = ([silent.local_addr().unwrap()], small_burst(1));
        let error = send(sockets(burst).unwrap(), &to, 0, burst).await.unwrap_err();
        assert!(
            error.to_string().contains(&format!("no answer from {}", to[0])),
            "{error}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn datagrams_are_counted_by_sender() {
        step_clock();
        let listeners = ProbeListeners::default();
        let port = listeners.listen(None, socket().unwrap(), 0).unwrap();
        let to = [SocketAddr::from((Ipv4Addr::LOCALHOST, port))];
        send_burst(&to, 3, small_burst(12)).await;
        send_burst(&to, 7, small_burst(1)).await;
        let spread = ProbeBurst {
            size: 1200,
            spread: Some(Ms(20)),
            ..small_burst(40)
        };
        send_burst(&to, 9, spread).await;
        let expected = BTreeMap::from([(3, 12), (7, 1), (9, 40)]);
        let all = async {
            while lock(&listeners.0)
                .get(&(None, port))
                .map(|listener| {
                    lock(&listener.counts)
                        .iter()
                        .map(|(sender, (counts, _))| (*sender, counts.received))
                        .collect()
                })
                .as_ref()
                != Some(&expected)
            {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(HANG_GUARD.duration(), all)
            .await
            .expect("all datagrams arrive over loopback");
        assert_eq!(take_received(&listeners, port), expected);
        assert!(listeners.take_counts(None, port).is_err(), "the listener is closed");
    }

    #[tokio::test]
    async fn datagrams_still_in_the_socket_buffer_are_counted() {
        let listeners = ProbeListeners::default();
        let port = listeners.listen(None, socket().unwrap(), 0).unwrap();
        // The counting task runs only when this test awaits.
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        // Few enough for the default receive buffer limit of Linux.
        for number in (1..200).chain([0, 7, 7]) {
            let datagram = [b"trialnet\x00\x05\0\0\0".as_slice(), &[number]].concat();
            socket.send_to(&datagram, ("127.0.0.1", port)).unwrap();
        }
        let expected = SenderCounts {
            received: 200,
            duplicated: 2,
            reordered: 1,
        };
        assert_eq!(
            listeners.take_counts(None, port).unwrap().by_sender,
            [(5, expected)].into()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn non_probe_datagrams_are_ignored() {
        step_clock();
        let listeners = ProbeListeners::default();
        let port = listeners.listen(None, socket().unwrap(), 0).unwrap();
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        for payload in [b"trialnet".as_slice(), b"trialnet1", b"", b"hello, here"] {
            socket.send_to(payload, (Ipv4Addr::LOCALHOST, port)).await.unwrap();
        }
        send_burst(&[(Ipv4Addr::LOCALHOST, port).into()], 1, small_burst(1)).await;
        let ours = async {
            while !lock(&lock(&listeners.0)[&(None, port)].counts).contains_key(&1) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(HANG_GUARD.duration(), ours)
            .await
            .expect("the probe arrives after the other datagrams");
        assert_eq!(take_received(&listeners, port), BTreeMap::from([(1, 1)]));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn kernel_drops_are_reported() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        setsockopt(&socket, sockopt::RcvBuf, &(64 << 10)).unwrap();
        assert_eq!(buffer_drops(port), 0);
        for _ in 0..2000 {
            socket.send_to(&[0; 1000], ("127.0.0.1", port)).unwrap();
        }
        assert!(buffer_drops(port) > 0, "2 MB of unread datagrams overflow the buffer");
    }
}
