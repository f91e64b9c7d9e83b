//! Linux: packets into a pod that wait for a while, by a queue of netfilter (`linux/netfilter/nfnetlink_queue.h`), spoken over netlink.
//!
//! `nft` sends packets of some senders to the queue as long as a lease lasts, and past it where nobody is at the queue: so neither a dead agent nor one
//! that nobody renews leaves a delay on. What waits when an agent dies is lost. A thread in the network namespace of each
//! pod holds the packets, in the order in which they came from each sender. The crate `nfq` does the same but cannot be waited for: it keeps its socket
//! to itself.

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
use trialnet_model::Ms;
use trialnet_model::sync::lock;

use super::netlink::{self, Attributes, NLM_F_ACK};
use super::nft;
use super::protocol::Rules;

/// The queue's number: one that nobody takes by chance. Each network namespace has its own.
pub(super) const QUEUE: u16 = 20_900;
/// So many packets wait at most; the rest is lost.
const LONGEST: u32 = 10_000;
/// What the kernel may have to tell before it is heard, in bytes.
const BUFFER: usize = 8 << 20;
/// The bytes of an IP header, which say who sent a packet, and where in them.
const HEADER: u32 = 20;
const SENDER: usize = 12;
/// How often it is looked whether anybody still wants a delay.
const LOOK: Duration = Duration::from_millis(500);

/// `NFNL_SUBSYS_QUEUE` and its messages.
const SUBSYSTEM: u16 = 3;
const PACKET: u16 = 0;
const VERDICT: u16 = 1;
const CONFIG: u16 = 2;
/// `NFQNL_CFG_CMD_BIND`, `NFQNL_COPY_PACKET`, and `NFQA_CFG_F_GSO`: packets that the machine has not split yet are not split for us.
const BIND: u8 = 1;
const COPY: u8 = 2;
const WHOLE: u32 = 4;
const ACCEPT: u32 = 1;

/// By pod and network namespace: who is at its queue.
#[derive(Clone, Default)]
pub(super) struct Delays(Arc<Mutex<BTreeMap<String, Wanted>>>);

/// What a queue is for.
#[derive(Clone, Debug)]
struct Wanted {
    by: BTreeMap<Ipv4Addr, (Ms, Ms)>,
    until: Instant,
    /// There are no other rules.
    alone: bool,
}

impl Delays {
    /// Sets the rules of a pod, whose network namespace this thread is in, and has somebody at its queue where packets are to wait.
    ///
    /// # Errors
    /// Those of [`nft::set`]; when the kernel has no such queue.
    pub(super) fn set(&self, pod: &str, rules: &Rules, lease: Ms) -> io::Result<()> {
        let slow = rules.slowed.iter();
        let by = slow.flat_map(|slow| slow.from.iter().map(|from| (*from, (slow.latency, slow.jitter))));
        let wanted = Wanted {
            by: by.collect(),
            until: Instant::now() + lease.duration(),
            alone: rules.all_pass(),
        };
        // A pod may get another network namespace, and nobody is at the queue of that yet.
        let pod = &format!("{pod} {}", std::fs::read_link("/proc/thread-self/ns/net")?.display());
        // Held over the beginning and the end of a thread, so that there is always one, and never two.
        let mut all = lock(&self.0);
        if let Some(known) = all.get_mut(pod) {
            *known = wanted;
        } else if !rules.slowed.is_empty() {
            let queue = Queue::open()?;
            let (pod, delays) = (pod.to_owned(), self.clone());
            all.insert(pod.clone(), wanted);
            std::thread::spawn(move || delays.serve(&pod, queue));
        }
        nft::set(rules, lease, all.contains_key(pod))
    }

    /// Holds the packets of a pod back, until there are none and nobody wants it.
    fn serve(&self, pod: &str, queue: Queue) {
        let mut line = Line::default();
        loop {
            let wait = line
                .due()
                .map_or(LOOK, |due| due.saturating_duration_since(Instant::now()).min(LOOK));
            // What fails here fails again at the next turn, and is over with the lease.
            drop(queue.wait(wait));
            let mut all = lock(&self.0);
            // No rule changes meanwhile, so that none is forgotten that came before.
            let mut came = Vec::new();
            drop(queue.take(&mut came));
            let Some(wanted) = all.get(pod) else { return };
            let now = Instant::now();
            for (packet, from) in came {
                let (latency, jitter) = wanted.by.get(&from).copied().unwrap_or_default();
                line.join(packet, from, now + spread(latency, jitter));
            }
            if line.is_empty() && (wanted.by.is_empty() || wanted.until < now) {
                drop(queue);
                if wanted.alone {
                    // What fails here leaves a table without a rule.
                    drop(nft::set(&Rules::default(), Ms(0), false));
                }
                all.remove(pod);
                return;
            }
            drop(all);
            while let Some(packet) = line.next(now) {
                drop(queue.let_go(packet));
            }
        }
    }
}

/// A latency with its jitter, which is uniform around it.
fn spread(latency: Ms, jitter: Ms) -> Duration {
    let share = rand::random::<f64>().mul_add(2.0, -1.0);
    let jitter = jitter.duration().mul_f64(share.abs());
    if share < 0.0 {
        latency.duration().saturating_sub(jitter)
    } else {
        latency.duration() + jitter
    }
}

/// Packets that wait, those of one sender in their order.
#[derive(Default)]
struct Line {
    waiting: BinaryHeap<Reverse<(Instant, u64, u32)>>,
    last: BTreeMap<Ipv4Addr, Instant>,
    joined: u64,
}

impl Line {
    fn join(&mut self, packet: u32, from: Ipv4Addr, due: Instant) {
        let last = self.last.entry(from).or_insert(due);
        *last = due.max(*last);
        self.joined += 1;
        self.waiting.push(Reverse((*last, self.joined, packet)));
    }

    fn due(&self) -> Option<Instant> {
        self.waiting.peek().map(|Reverse((due, ..))| *due)
    }

    /// The next one whose time has come.
    fn next(&mut self, now: Instant) -> Option<u32> {
        self.due().filter(|due| *due <= now)?;
        self.waiting.pop().map(|Reverse((.., packet))| packet)
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The socket at which the kernel hands packets over.
struct Queue(OwnedFd);

impl Queue {
    /// In the network namespace of this thread.
    fn open() -> io::Result<Self> {
        let fd = netlink::open(SockProtocol::NetlinkNetFilter, SockFlag::SOCK_NONBLOCK)?;
        // As much as it lets us have.
        let _refused = setsockopt(&fd, sockopt::RcvBufForce, &BUFFER);
        let queue = Self(fd);
        queue.configure(|body| body.bytes(1, &[BIND, 0, 0, 0]))?;
        queue.configure(|body| {
            body.bytes(2, &[&HEADER.to_be_bytes()[..], &[COPY]].concat());
            body.number(3, LONGEST);
            body.number(4, WHOLE);
            body.number(5, WHOLE);
        })?;
        Ok(queue)
    }

    /// Says something of the queue, and waits for the answer.
    fn configure(&self, body: impl FnOnce(&mut Attributes)) -> io::Result<()> {
        self.say(CONFIG, NLM_F_ACK, body)?;
        let mut buffer = vec![0; 16 << 10];
        loop {
            self.wait(LOOK)?;
            match recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Ok(count) if netlink::acknowledged(&buffer[..count], 1)? => return Ok(()),
                // A packet that came meanwhile waits until the queue is closed: for its sender it is lost.
                Ok(_) => {}
                Err(Errno::EAGAIN) => return Err(io::ErrorKind::TimedOut.into()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn say(&self, kind: u16, flags: u16, body: impl FnOnce(&mut Attributes)) -> io::Result<()> {
        let mut attributes = Attributes::default();
        body(&mut attributes);
        // `struct nfgenmsg`: no family, and the queue's number.
        let head = [&[0, 0][..], &QUEUE.to_be_bytes(), &attributes.0].concat();
        let message = netlink::message(SUBSYSTEM << 8 | kind, flags, 1, &head);
        sendto(self.0.as_raw_fd(), &message, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
        Ok(())
    }

    /// Until a packet comes, or for so long.
    fn wait(&self, limit: Duration) -> io::Result<()> {
        // Never a moment too short: it would ask again and again.
        let limit = limit.as_micros().div_ceil(1000);
        let limit = PollTimeout::try_from(limit).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], limit) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// All packets that have come: their numbers and senders.
    fn take(&self, into: &mut Vec<(u32, Ipv4Addr)>) -> io::Result<()> {
        let mut buffer = [0; 4096];
        loop {
            match recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
                Ok(count) => into.extend(packet(&buffer[..count])),
                Err(Errno::EAGAIN) => return Ok(()),
                // There was more than it could keep for us; that is lost.
                Err(Errno::ENOBUFS | Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn let_go(&self, packet: u32) -> io::Result<()> {
        let verdict = [ACCEPT.to_be_bytes(), packet.to_be_bytes()].concat();
        self.say(VERDICT, 0, |body| body.bytes(2, &verdict))
    }
}

/// The number and the sender of a packet; `None`: the message is of something else.
fn packet(message: &[u8]) -> Option<(u32, Ipv4Addr)> {
    let kind = u16::from_ne_bytes(message.get(4..6)?.try_into().ok()?);
    // Behind `struct nlmsghdr` and `struct nfgenmsg`.
    let mut rest = message.get(20..).filter(|_| kind == SUBSYSTEM << 8 | PACKET)?;
    let (mut number, mut sender) = (None, None);
    while let Some(head) = rest.get(..4) {
        let word = |at: usize| u16::from_ne_bytes([head[at], head[at + 1]]);
        let (length, kind) = (usize::from(word(0)), word(2) & 0x3fff);
        let value = rest.get(4..length)?;
        match kind {
            // `NFQA_PACKET_HDR`, `NFQA_PAYLOAD`
            1 => number = Some(u32::from_be_bytes(value.get(..4)?.try_into().ok()?)),
            10 => {
                sender = value
                    .get(SENDER..SENDER + 4)
                    .and_then(|four| <[u8; 4]>::try_from(four).ok())
            }
            _ => {}
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some((number?, sender.map_or(Ipv4Addr::UNSPECIFIED, Ipv4Addr::from)))
}

/// Tries in this thread's network namespace whatever holds packets back, and leaves nothing.
///
/// # Errors
/// When the kernel has no such queue.
pub(super) fn probe() -> io::Result<()> {
    Queue::open().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packets::pods;
    use crate::packets::protocol::Slow;

    #[test]
    fn packets_of_one_sender_do_not_overtake_each_other() {
        let (begun, at) = (Instant::now(), |ms| Duration::from_millis(ms));
        let (one, other) = (Ipv4Addr::LOCALHOST, Ipv4Addr::BROADCAST);
        let mut line = Line::default();
        line.join(1, one, begun + at(30));
        line.join(2, one, begun + at(10));
        line.join(3, other, begun + at(20));
        assert_eq!(line.next(begun + at(19)), None);
        assert_eq!(line.next(begun + at(20)), Some(3));
        assert_eq!(line.next(begun + at(20)), None);
        let rest: Vec<u32> = std::iter::from_fn(|| line.next(begun + at(30))).collect();
        assert_eq!((rest, line.is_empty()), (vec![1, 2], true));
    }

    #[test]
    #[ignore = "needs root and depends on the wall clock"]
    fn packets_of_a_sender_wait_until_the_lease_is_over() {
        use std::net::UdpSocket;
        let done = pods::apart(|| {
            let up = std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status();
            assert!(up.expect("this test needs `ip` on PATH").success());
            let ear = UdpSocket::bind("127.0.0.1:0")?;
            ear.set_read_timeout(Some(Duration::from_secs(20)))?;
            let (one, other) = (UdpSocket::bind("127.0.0.2:0")?, UdpSocket::bind("127.0.0.3:0")?);
            // The quickest of some: a busy machine makes nothing quicker.
            let takes = |mouth: &UdpSocket| {
                let times = (0..5).map(|_| {
                    let begun = Instant::now();
                    mouth.send_to(b"x", ear.local_addr()?)?;
                    ear.recv(&mut [0; 8]).map(|_| begun.elapsed())
                });
                times.collect::<io::Result<Vec<_>>>().map(|all| all.into_iter().min())
            };
            let delays = Delays::default();
            let slow = |latency| Slow {
                from: vec![Ipv4Addr::new(127, 0, 0, 2)],
                latency: Ms(latency),
                jitter: Ms(0),
            };
            let set = |latency, lease| {
                let rules = Rules {
                    slowed: vec![slow(latency)],
                    ..Rules::default()
                };
                delays.set("pod", &rules, Ms(lease))
            };
            set(80, 60_000)?;
            let (slowed, spared) = (takes(&one)?, takes(&other)?);
            // What waits is let in although the rules are others meanwhile, and then none.
            for number in 0..100 {
                one.send_to(b"x", ear.local_addr()?)?;
                if number % 20 == 10 {
                    set(80, 60_000)?;
                }
            }
            delays.set("pod", &Rules::default(), Ms(1))?;
            for _ in 0..100 {
                ear.recv(&mut [0; 8])?;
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
        assert_eq!(left, 0, "somebody is still at the queue");
    }

    #[test]
    fn jitter_is_around_the_latency() {
        let all: Vec<Duration> = (0..200).map(|_| spread(Ms(100), Ms(20))).collect();
        let (least, most) = (all.iter().min().unwrap(), all.iter().max().unwrap());
        assert!(
            *least >= Ms(80).duration() && *most <= Ms(120).duration(),
            "{least:?} {most:?}"
        );
        // Outside of this with a probability below 1e-20.
        assert!(
            *least < Ms(95).duration() && *most > Ms(105).duration(),
            "{least:?} {most:?}"
        );
        assert_eq!(spread(Ms(0), Ms(0)), Duration::ZERO);
    }

    #[test]
    fn broken_messages_are_no_panic() {
        assert_eq!(packet(&[0; 3]), None);
        let mut message = [0; 40];
        message[4..6].copy_from_slice(&(SUBSYSTEM << 8).to_ne_bytes());
        assert_eq!(packet(&message), None);
        message[20..22].copy_from_slice(&100_u16.to_ne_bytes());
        assert_eq!(packet(&message), None);
    }
}
