//! Delays, reorders and rewrites packets of a pod with NFQUEUE (`linux/netfilter/nfnetlink_queue.h`, Linux).
//!
//! An nf_tables rule (see `nft`) sends the packets to a kernel queue, and one thread per pod releases each after its
//! delay. The delay ends when the rule expires or the node agent dies; in the second case, queued packets are lost. The
//! `nfq` crate is not used because it does not expose its socket for polling.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, NetlinkAddr, SockFlag, SockProtocol, recv, sendto, setsockopt, sockopt};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, PacketAnomaly};

use super::nft;
use super::protocol::{PortRule, Rules};
use crate::net::netlink::{self, Attributes, NLM_F_ACK, field};

/// The number of trialnet's NFQUEUE, chosen to avoid conflicts. Queue numbers are per network namespace.
pub(super) const QUEUE: u16 = 20_900;
/// The maximum number of queued packets; further ones are dropped.
const MAX_QUEUED: u32 = 10_000;
/// The receive buffer size, in bytes, of the netlink socket on which the kernel announces queued packets.
const BUFFER: usize = 8 << 20;
/// The length of an IPv4 header in bytes.
const HEADER: u32 = 20;
/// The offset of the source address in an IPv4 header.
const SENDER: usize = 12;
/// The offset of the destination address in an IPv4 header.
const RECEIVER: usize = 16;
/// The most bytes from the start of an IPv4 packet to the end of its ports.
const UP_TO_PORTS: u32 = 64;
/// The IP protocol number of TCP.
pub(super) const TCP: u8 = 6;
/// How often the thread that delays a pod's packets checks whether the delay was removed or has expired.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The netfilter subsystem ID of NFQUEUE (`NFNL_SUBSYS_QUEUE`).
const SUBSYSTEM: u16 = 3;
const PACKET: u16 = 0;
const VERDICT: u16 = 1;
const CONFIG: u16 = 2;
/// The command that binds a socket to a queue (`NFQNL_CFG_CMD_BIND`).
const BIND: u8 = 1;
/// `NFQNL_COPY_PACKET`: the kernel sends the first bytes of each queued packet.
const COPY: u8 = 2;
/// `NFQA_CFG_F_GSO`: the kernel queues large packets without segmenting them.
const GSO: u32 = 4;
const DROP: u32 = 0;
const ACCEPT: u32 = 1;

/// How much longer a reordered packet is held than the others.
const REORDER_DELAY: Duration = Duration::from_millis(10);

/// The most bytes of a packet that the kernel copies if packets may be rewritten. A longer packet is an aggregate of
/// segments, which only corruption rewrites; it then also loses its end.
const MAX_COPY: u32 = 16 << 10;

/// The packet delays that currently apply, by pod UID and network namespace. One thread per entry releases the packets.
#[derive(Clone, Default)]
pub(super) struct Delays(Arc<Mutex<BTreeMap<String, DelayConfig>>>);

/// The rules for a pod's incoming packets, and when they expire.
#[derive(Clone, Debug)]
struct DelayConfig {
    rules: Rules,
    until: Instant,
}

/// What the node agent does with a queued packet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    Drop,
    /// Accepts this IP packet in its place.
    Replace(Vec<u8>),
}

impl DelayConfig {
    /// Returns how many bytes of each packet the rules need.
    fn copy_length(&self) -> u32 {
        let corrupts = self
            .rules
            .anomalies
            .iter()
            .any(|rule| rule.anomaly == PacketAnomaly::Corrupt);
        if corrupts || self.rules.dns.is_some() {
            MAX_COPY
        } else {
            UP_TO_PORTS
        }
    }

    /// Adds the IP packet with this `id` to `delayed`, or returns a verdict that applies at once.
    fn handle(&self, id: u32, mut packet: Vec<u8>, delayed: &mut DelayedPackets) -> Option<Verdict> {
        let now = Instant::now();
        if self.until < now {
            return Some(Verdict::Accept);
        }
        if let Some(fault) = &self.rules.dns
            && let Some(verdict) = super::dns::rewrite(&packet, fault)
        {
            return Some(verdict);
        }
        let from = field(&packet, SENDER).map_or(Ipv4Addr::UNSPECIFIED, Ipv4Addr::from);
        let on_port = find_port_rule(&packet, &self.rules.ports);
        // After the ports and UDP's length, so that the checksum is what rejects the packet.
        let payload = HEADER as usize + 8..packet.len();
        if self.draw_anomaly(PacketAnomaly::Corrupt, from) && !payload.is_empty() {
            packet[rand::random_range(payload)] ^= 1 << rand::random_range(0..8);
            return Some(Verdict::Replace(packet));
        }
        let delay = self.rules.delays.iter().find(|rule| rule.from.contains(&from));
        let due = now
            + delay.map_or(Duration::ZERO, |rule| sample_delay(rule.latency, rule.jitter))
            + on_port.map_or(Duration::ZERO, |rule| {
                sample_delay(rule.shape.latency, rule.shape.jitter)
            });
        let flow = (from, on_port.map(|rule| rule.port));
        if self.draw_anomaly(PacketAnomaly::Reorder, from) {
            delayed.push_out_of_order(id, flow, due);
        } else {
            delayed.push(id, flow, due);
        }
        None
    }

    /// Decides at random whether a packet from the address `from` gets this `anomaly`.
    fn draw_anomaly(&self, anomaly: PacketAnomaly, from: Ipv4Addr) -> bool {
        let mut rules = self.rules.anomalies.iter();
        rules.any(|rule| rule.anomaly == anomaly && rule.peer.contains(&from) && rand::random_bool(rule.share))
    }
}

impl Delays {
    /// Applies a pod's packet rules. If they include a delay, starts the thread that releases its queued packets. The
    /// calling thread must be in the pod's network namespace.
    pub(super) fn set(&self, pod: &str, rules: &Rules, lease: Ms) -> io::Result<()> {
        let config = DelayConfig {
            rules: rules.clone(),
            until: Instant::now() + lease.duration(),
        };
        // A pod can get a new network namespace, which needs its own queue thread.
        let pod = &format!("{pod} {}", std::fs::read_link("/proc/thread-self/ns/net")?.display());
        // Threads start and exit under this lock, so each queue has exactly one.
        let mut all = lock(&self.0);
        if let Some(known) = all.get_mut(pod) {
            *known = config;
        } else if rules.needs_queue() {
            let queue = Queue::open()?;
            let pod = pod.to_owned();
            let delays = self.clone();
            all.insert(pod.clone(), config);
            std::thread::spawn(move || delays.serve(&pod, queue));
        }
        nft::set(rules, lease, all.contains_key(pod))
    }

    /// Releases each of a pod's queued packets after its delay. Returns once the queue is empty and the pod's delay
    /// rules were removed or have expired.
    fn serve(&self, pod: &str, queue: Queue) {
        let mut delayed = DelayedPackets::default();
        let mut copy_length = MAX_COPY;
        loop {
            let wait = delayed.due().map_or(POLL_INTERVAL, |due| {
                due.saturating_duration_since(Instant::now()).min(POLL_INTERVAL)
            });
            // Ignore errors: the next iteration retries, and the loop ends with the lease.
            drop(queue.wait(wait));
            let mut all = lock(&self.0);
            // The lock prevents rule changes, so no packet queued under earlier rules is missed.
            let arrived = queue.drain();
            let Some(config) = all.get(pod) else { return };
            if copy_length != config.copy_length() {
                copy_length = config.copy_length();
                drop(queue.send(CONFIG, 0, |body| set_copy_length(body, copy_length)));
            }
            for (id, packet) in arrived {
                if let Some(verdict) = config.handle(id, packet, &mut delayed) {
                    drop(queue.release(id, &verdict));
                }
            }
            let now = Instant::now();
            if delayed.is_empty() && (!config.rules.needs_queue() || config.until < now) {
                drop(queue);
                if config.rules.has_no_packet_rules() || config.until < now {
                    // A failure only leaves an empty table.
                    drop(nft::set(&Rules::default(), Ms(0), false));
                }
                all.remove(pod);
                return;
            }
            drop(all);
            while let Some(packet) = delayed.pop_due(now) {
                drop(queue.release(packet, &Verdict::Accept));
            }
        }
    }
}

/// Returns the rule for the port to or from which an IP `packet` goes.
fn find_port_rule<'a>(packet: &[u8], rules: &'a [PortRule]) -> Option<&'a PortRule> {
    if packet.get(9) != Some(&TCP) {
        return None;
    }
    let header_length = usize::from(packet.first()? & 0xf) * 4;
    let sender = read_endpoint(packet, SENDER, header_length)?;
    let receiver = read_endpoint(packet, RECEIVER, header_length + 2)?;
    rules.iter().find(|rule| {
        let mut ends = [(receiver, sender.0), (sender, receiver.0)].into_iter();
        ends.any(|(own, client)| own == (rule.ip, rule.port) && Some(client) != rule.except)
    })
}

/// Reads the IP address and the port at these offsets of a `packet`.
fn read_endpoint(packet: &[u8], address: usize, port: usize) -> Option<(Ipv4Addr, u16)> {
    let address = Ipv4Addr::from(field::<4>(packet, address)?);
    Some((address, u16::from_be_bytes(field(packet, port)?)))
}

/// Returns a random delay, uniform within `latency` ± `jitter`.
fn sample_delay(latency: Ms, jitter: Ms) -> Duration {
    let offset = jitter.duration().mul_f64(2.0 * rand::random::<f64>());
    (latency.duration() + offset).saturating_sub(jitter.duration())
}

/// A sender, and the port if a rule for it applies. The delay of a port must not hold up the sender's other packets.
type Flow = (Ipv4Addr, Option<u16>);

/// Delayed packets, ordered by release time. The packets of each [`Flow`] stay in order.
#[derive(Default)]
struct DelayedPackets {
    waiting: BinaryHeap<Reverse<(Instant, u64, u32)>>,
    last: BTreeMap<Flow, Instant>,
    sequence: u64,
}

impl DelayedPackets {
    fn push(&mut self, packet: u32, from: Flow, due: Instant) {
        let last = self.last.entry(from).or_insert(due);
        *last = due.max(*last);
        self.sequence += 1;
        self.waiting.push(Reverse((*last, self.sequence, packet)));
    }

    /// Adds a packet that the sender's following packets overtake.
    fn push_out_of_order(&mut self, packet: u32, from: Flow, due: Instant) {
        let in_order = self.last.get(&from).map_or(due, |last| due.max(*last));
        self.sequence += 1;
        self.waiting
            .push(Reverse((in_order + REORDER_DELAY, self.sequence, packet)));
    }

    fn due(&self) -> Option<Instant> {
        self.waiting.peek().map(|Reverse((due, ..))| *due)
    }

    /// Removes the packet with the earliest release time and returns its ID; `None` if that time is after `now`.
    fn pop_due(&mut self, now: Instant) -> Option<u32> {
        self.due().filter(|due| *due <= now)?;
        self.waiting.pop().map(|Reverse((.., packet))| packet)
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The netlink socket on which the kernel announces queued packets, and the node agent releases them.
struct Queue(OwnedFd);

impl Queue {
    /// Opens a netlink socket and binds it to trialnet's NFQUEUE in this thread's network namespace.
    fn open() -> io::Result<Self> {
        let fd = netlink::open(SockProtocol::NetlinkNetFilter, SockFlag::SOCK_NONBLOCK)?;
        // Best effort: the default size also works.
        let _refused = setsockopt(&fd, sockopt::RcvBufForce, &BUFFER);
        let queue = Self(fd);
        queue.configure(|body| body.bytes(1, &[BIND, 0, 0, 0]))?;
        queue.configure(|body| {
            set_copy_length(body, MAX_COPY);
            body.number(3, MAX_QUEUED);
            body.number(4, GSO);
            body.number(5, GSO);
        })?;
        Ok(queue)
    }

    /// Sends a configuration message and waits for the acknowledgment.
    fn configure(&self, body: impl FnOnce(&mut Attributes)) -> io::Result<()> {
        self.send(CONFIG, NLM_F_ACK, body)?;
        let mut buffer = vec![0; 16 << 10];
        loop {
            self.wait(POLL_INTERVAL)?;
            match recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Ok(count) if netlink::acknowledged(&buffer[..count], 1)? => return Ok(()),
                // A packet that arrives meanwhile stays queued until the queue is closed, so it is effectively lost.
                Ok(_) => {}
                Err(Errno::EAGAIN) => return Err(io::ErrorKind::TimedOut.into()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn send(&self, kind: u16, flags: u16, body: impl FnOnce(&mut Attributes)) -> io::Result<()> {
        let mut attributes = Attributes::default();
        body(&mut attributes);
        // `struct nfgenmsg`: no family, and the queue's number.
        let head = [&[0, 0][..], &QUEUE.to_be_bytes(), &attributes.0].concat();
        let message = netlink::message(SUBSYSTEM << 8 | kind, flags, 1, &head);
        sendto(self.0.as_raw_fd(), &message, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
        Ok(())
    }

    /// Waits up to `timeout` for a packet.
    fn wait(&self, timeout: Duration) -> io::Result<()> {
        // Round up, to avoid a busy loop.
        let timeout = timeout.as_micros().div_ceil(1000);
        let timeout = PollTimeout::try_from(timeout).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the ID and the first bytes of every packet that the kernel has queued since the last call.
    fn drain(&self) -> Vec<(u32, Vec<u8>)> {
        let mut buffer = [0; MAX_COPY as usize + 4096];
        let mut packets = Vec::new();
        loop {
            match recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Ok(count) => packets.extend(parse_packet(&buffer[..count])),
                // `ENOBUFS`: the receive buffer overflowed, and those packets are lost.
                Err(Errno::ENOBUFS | Errno::EINTR) => {}
                Err(_) => return packets,
            }
        }
    }

    fn release(&self, packet: u32, verdict: &Verdict) -> io::Result<()> {
        let code = if *verdict == Verdict::Drop { DROP } else { ACCEPT };
        self.send(VERDICT, 0, |body| {
            body.bytes(2, &[code.to_be_bytes(), packet.to_be_bytes()].concat());
            if let Verdict::Replace(packet) = verdict {
                // `NFQA_PAYLOAD`.
                body.bytes(10, packet);
            }
        })
    }
}

/// Adds the setting for how many bytes of each packet the kernel sends (`NFQA_CFG_PARAMS`).
fn set_copy_length(body: &mut Attributes, length: u32) {
    body.bytes(2, &[&length.to_be_bytes()[..], &[COPY]].concat());
}

/// Parses an NFQUEUE message into the queued packet's ID and first bytes; `None` if the message has no packet.
fn parse_packet(message: &[u8]) -> Option<(u32, Vec<u8>)> {
    if u16::from_ne_bytes(field(message, 4)?) != SUBSYSTEM << 8 | PACKET {
        return None;
    }
    // Skip `struct nlmsghdr` and `struct nfgenmsg`.
    let attributes = message.get(20..)?;
    // `NFQA_PACKET_HDR` and `NFQA_PAYLOAD`.
    let (_, header) = netlink::attributes(attributes).find(|(kind, _)| *kind == 1)?;
    let (_, payload) = netlink::attributes(attributes)
        .find(|(kind, _)| *kind == 10)
        .unwrap_or_default();
    Some((u32::from_be_bytes(field(header, 0)?), payload.to_vec()))
}

/// Checks that NFQUEUE works in this thread's network namespace, leaving nothing behind.
pub(super) fn probe() -> io::Result<()> {
    Queue::open().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_agent::protocol::DelayRule;
    use crate::process::pods;

    #[test]
    fn packets_of_one_sender_do_not_overtake_each_other() {
        let (begun, at) = (Instant::now(), |ms| Duration::from_millis(ms));
        let (one, other) = (Ipv4Addr::LOCALHOST, Ipv4Addr::BROADCAST);
        let mut line = DelayedPackets::default();
        line.push(1, (one, None), begun + at(30));
        line.push(2, (one, None), begun + at(10));
        line.push(3, (other, None), begun + at(20));
        assert_eq!(line.pop_due(begun + at(19)), None);
        assert_eq!(line.pop_due(begun + at(20)), Some(3));
        assert_eq!(line.pop_due(begun + at(20)), None);
        let rest: Vec<u32> = std::iter::from_fn(|| line.pop_due(begun + at(30))).collect();
        assert_eq!((rest, line.is_empty()), (vec![1, 2], true));
    }

    #[test]
    #[ignore = "needs root and depends on the wall clock"]
    fn packets_are_delayed_until_the_lease_expires() {
        use std::net::UdpSocket;
        let done = pods::in_new_netns(|| {
            let up = std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status();
            assert!(up.expect("this test needs `ip` on PATH").success());
            let receiver = UdpSocket::bind("127.0.0.1:0")?;
            receiver.set_read_timeout(Some(Duration::from_secs(20)))?;
            let (one, other) = (UdpSocket::bind("127.0.0.2:0")?, UdpSocket::bind("127.0.0.3:0")?);
            // Take the minimum of several samples, because load only makes them slower.
            let takes = |sender: &UdpSocket| {
                let times = (0..5).map(|_| {
                    let begun = Instant::now();
                    sender.send_to(b"x", receiver.local_addr()?)?;
                    receiver.recv(&mut [0; 8]).map(|_| begun.elapsed())
                });
                times.collect::<io::Result<Vec<_>>>().map(|all| all.into_iter().min())
            };
            let delays = Delays::default();
            let slow = |latency| DelayRule {
                from: vec![Ipv4Addr::new(127, 0, 0, 2)],
                latency: Ms(latency),
                jitter: Ms(0),
            };
            let set = |latency, lease| {
                let rules = Rules {
                    delays: vec![slow(latency)],
                    ..Rules::default()
                };
                delays.set("pod", &rules, Ms(lease))
            };
            set(80, 60_000)?;
            let (slowed, spared) = (takes(&one)?, takes(&other)?);
            // Queued packets are delivered even if the rules are replaced and then removed.
            for number in 0..100 {
                one.send_to(b"x", receiver.local_addr()?)?;
                if number % 20 == 10 {
                    set(80, 60_000)?;
                }
            }
            delays.set("pod", &Rules::default(), Ms(1))?;
            for _ in 0..100 {
                receiver.recv(&mut [0; 8])?;
            }
            set(40, 100)?;
            std::thread::sleep(Duration::from_millis(200));
            let after = takes(&one)?;
            let begun = Instant::now();
            while !lock(&delays.0).is_empty() && begun.elapsed() < Duration::from_secs(20) {
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok((slowed, spared, after, lock(&delays.0).len()))
        });
        let (slowed, spared, after, left) = done.expect("this test needs root to create a network namespace");
        assert!(slowed >= Some(Ms(80).duration()), "{slowed:?}");
        assert!(spared < Some(Ms(40).duration()), "{spared:?}");
        assert!(after < Some(Ms(40).duration()), "{after:?}");
        assert_eq!(left, 0, "the queue thread is still running");
    }

    #[test]
    fn jitter_is_around_the_latency() {
        let all: Vec<Duration> = (0..200).map(|_| sample_delay(Ms(100), Ms(20))).collect();
        let (min, max) = (all.iter().min().unwrap(), all.iter().max().unwrap());
        assert!(
            *min >= Ms(80).duration() && *max <= Ms(120).duration(),
            "{min:?} {max:?}"
        );
        // Fails by chance with a probability below 1e-20.
        assert!(*min < Ms(95).duration() && *max > Ms(105).duration(), "{min:?} {max:?}");
        assert_eq!(sample_delay(Ms(0), Ms(0)), Duration::ZERO);
    }

    #[test]
    fn malformed_messages_do_not_panic() {
        assert_eq!(parse_packet(&[0; 3]), None);
        let mut message = [0; 40];
        message[4..6].copy_from_slice(&(SUBSYSTEM << 8).to_ne_bytes());
        assert_eq!(parse_packet(&message), None);
        message[20..22].copy_from_slice(&100_u16.to_ne_bytes());
        assert_eq!(parse_packet(&message), None);
    }
}
