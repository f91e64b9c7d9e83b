//! Drops, queues and classifies the packets of a network namespace with nf_tables, over netlink (Linux).
//!
//! All rules are in one table and are replaced atomically. Each rule matches addresses in a set whose elements have a
//! timeout, so the kernel expires rules that are not renewed, with no process involved. The messages follow
//! `linux/netlink.h`, `linux/netfilter/nfnetlink.h` and `linux/netfilter/nf_tables.h`; no user-space tools are needed.

use std::io;
use std::net::Ipv4Addr;

use nix::sys::socket::SockProtocol;
use trialnet_model::{Ms, PacketAnomaly};

use super::protocol::{AnomalyRule, DelayRule, EgressLimit, LossRule, PortRule, Rules};
use super::{delays, dns, tc};
use crate::net::netlink::{self, Attributes, NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE};
use crate::net::udp_probe::HANDSHAKE;

/// The name of trialnet's nf_tables table.
const TABLE: &str = "trialnet";
const IN: &str = "in";
const OUT: &str = "out";
/// The netfilter priority of trialnet's rule chains, which makes them run before connection tracking.
const PRIORITY: i32 = -300;
/// The denominator of packet loss probabilities in rules: they are in parts per million.
const PARTS: u32 = 1_000_000;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
/// The netfilter subsystem ID of nf_tables (`NFNL_SUBSYS_NFTABLES`).
const SUBSYSTEM: u16 = 10;
const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const NEW_RULE: u16 = 6;
const DELETE_RULES: u16 = 8;
const NEW_SET: u16 = 9;
const DELETE_SET: u16 = 11;
const NEW_SET_ELEMENTS: u16 = 12;
/// The netfilter protocol family of IPv4 (`NFPROTO_IPV4`).
const IPV4: u8 = 2;
/// The netfilter hook for incoming packets (`NF_INET_LOCAL_IN`) and the offset of the source address in the IP header.
const LOCAL_IN: (u32, u32) = (1, 12);
/// The netfilter hook for outgoing packets and the offset of the destination address in the IP header.
const LOCAL_OUT: (u32, u32) = (3, 16);
/// The metadata key of a packet's priority, which selects its traffic class (`NFT_META_PRIORITY`).
const META_PRIORITY: u32 = 2;
/// The nf_tables register in which rules keep intermediate values (`NFT_REG_1`).
const REGISTER: u32 = 1;
/// The nf_tables register for a rule's verdict, such as drop (`NFT_REG_VERDICT`).
const VERDICT: u32 = 0;
const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
/// The headers from which a rule can load bytes (`NFT_PAYLOAD_NETWORK_HEADER`, `NFT_PAYLOAD_TRANSPORT_HEADER`).
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
/// The offset of the transport protocol in the IP header.
const PROTOCOL: u32 = 9;
/// The offsets of the ports from the start of a TCP header.
const TCP_SOURCE_PORT: u32 = 0;
const TCP_DESTINATION_PORT: u32 = 2;
/// The operators `NFT_CMP_EQ` and `NFT_CMP_NEQ`.
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
/// The offsets of the source port and of the payload from the start of a UDP header.
const UDP_SOURCE_PORT: u32 = 0;
const UDP_PAYLOAD: u32 = 8;
/// `NFT_QUEUE_FLAG_BYPASS` and `NFQ_FLAG_BYPASS`: accept packets if the queue has no listener.
const BYPASS: u16 = 1;
/// The flag that lets the elements of an nf_tables set expire (`NFT_SET_TIMEOUT`).
const SET_TIMEOUT: u32 = 0x10;
/// The `nft` tool's ID for the type `ipv4_addr`; opaque to the kernel.
const TYPE_IPV4: u32 = 7;

/// Replaces trialnet's rules in this thread's network namespace with `rules`, which expire after `lease`.
///
/// If `rules` is empty, also deletes trialnet's nf_tables table, unless `has_queue` is set. `has_queue` means that
/// delayed packets may still be queued, which deleting the table would drop.
pub(super) fn set(rules: &Rules, lease: Ms, has_queue: bool) -> io::Result<()> {
    let commit = |queueing| {
        let batch = batch(rules, lease, has_queue, queueing);
        netlink::send_and_wait(SockProtocol::NetlinkNetFilter, &batch.bytes, batch.acknowledged)
    };
    match commit(Queueing::Native) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && rules.needs_queue() => commit(Queueing::Iptables),
        done => done,
    }
}

/// The mechanism for sending a packet to a queue. A kernel supports one or both.
#[derive(Clone, Copy)]
enum Queueing {
    /// The native nf_tables `queue` expression.
    Native,
    /// The iptables `NFQUEUE` target, as used by `iptables-nft`.
    Iptables,
}

/// Builds the nf_tables transaction that replaces trialnet's rules with `rules`. See [`set`] for `has_queue`.
fn batch(rules: &Rules, lease: Ms, has_queue: bool, queueing: Queueing) -> Batch {
    let mut batch = Batch {
        lease,
        ..Batch::default()
    };
    batch.delimiter(BATCH_BEGIN);
    // Create the table first, because deleting a missing one is an error.
    batch.message(NEW_TABLE, NLM_F_CREATE, |table| table.text(1, TABLE));
    if has_queue {
        batch.message(DELETE_RULES, 0, |all| all.text(1, TABLE));
    } else {
        let ack = if rules.has_no_packet_rules() { NLM_F_ACK } else { 0 };
        batch.message(DELETE_TABLE, ack, |table| table.text(1, TABLE));
    }
    if has_queue || !rules.has_no_packet_rules() {
        batch.rules(rules, queueing);
    }
    batch.delimiter(BATCH_END);
    batch
}

/// Appends an expression that loads `length` bytes from one of the packet's headers.
fn load(list: &mut Attributes, header: u32, offset: u32, length: u32) {
    expression(list, "payload", |payload| {
        payload.number(1, REGISTER);
        payload.number(2, header);
        payload.number(3, offset);
        payload.number(4, length);
    });
}

/// Appends a test whether the packet is a UDP datagram with these `bytes`, at most 16, at `offset` from its header.
fn match_udp(list: &mut Attributes, offset: u32, bytes: &[u8]) {
    compare(list, (NETWORK_HEADER, PROTOCOL), EQUAL, &[dns::UDP]);
    compare(list, (TRANSPORT_HEADER, offset), EQUAL, bytes);
}

/// Appends a comparison of `value` with the bytes at an offset in one of the packet's headers.
fn compare(list: &mut Attributes, (header, offset): (u32, u32), operator: u32, value: &[u8]) {
    load(list, header, offset, value.len() as u32);
    expression(list, "cmp", |compare| {
        compare.number(1, REGISTER);
        compare.number(2, operator);
        compare.nest(3, |data| data.bytes(1, value));
    });
}

/// Appends an action that sends a copy of an outgoing packet with the probability `share`: `dup to ip daddr`.
fn add_duplicate(list: &mut Attributes, share: f64) {
    match_randomly(list, share);
    load(list, NETWORK_HEADER, LOCAL_OUT.1, 4);
    expression(list, "dup", |dup| dup.number(1, REGISTER));
}

/// Appends a test whether the address at `offset` in the IP header is in a set: `ip saddr @set` or `ip daddr @set`.
fn match_set(list: &mut Attributes, offset: u32, (name, id): &(String, u32)) {
    load(list, NETWORK_HEADER, offset, 4);
    expression(list, "lookup", |lookup| {
        lookup.text(1, name);
        lookup.number(2, REGISTER);
        lookup.number(5, 0);
        lookup.number(4, *id);
    });
}

/// Appends an action that sends the packet to the delay queue: `queue num N bypass` in nft syntax.
fn add_queue(list: &mut Attributes, queueing: Queueing) {
    match queueing {
        Queueing::Native => expression(list, "queue", |queue| {
            queue.bytes(1, &delays::QUEUE.to_be_bytes());
            queue.bytes(2, &1_u16.to_be_bytes());
            queue.bytes(3, &BYPASS.to_be_bytes());
        }),
        Queueing::Iptables => expression(list, "target", |target| {
            target.text(1, "NFQUEUE");
            target.number(2, 3);
            // `struct xt_NFQ_info_v3` in host byte order: first queue, queue count, flags.
            let info = [delays::QUEUE, 1, BYPASS, 0].map(u16::to_ne_bytes).concat();
            target.bytes(3, &info);
        }),
    }
}

/// Appends an action that assigns the packet to a rate-limited HTB class: `meta priority set class` in nft syntax.
fn set_class(list: &mut Attributes, class: u32) {
    expression(list, "immediate", |value| {
        value.number(1, REGISTER);
        // In host byte order, unlike the other attributes.
        value.nest(2, |data| data.bytes(1, &class.to_ne_bytes()));
    });
    expression(list, "meta", |meta| {
        meta.number(2, META_PRIORITY);
        meta.number(3, REGISTER);
    });
}

/// Appends an nf_tables expression, with the attributes that `body` writes, to a rule's expression `list`.
fn expression(list: &mut Attributes, name: &str, body: impl FnOnce(&mut Attributes)) {
    list.nest(1, |expression| {
        expression.text(1, name);
        expression.nest(2, body);
    });
}

/// Appends a test that passes with the probability `share`: `numgen random mod PARTS < n`.
fn match_randomly(list: &mut Attributes, share: f64) {
    let threshold = parts(share);
    if threshold < PARTS {
        expression(list, "numgen", |numgen| {
            numgen.number(1, REGISTER);
            numgen.number(2, PARTS);
            // `NFT_NG_RANDOM`.
            numgen.number(3, 1);
        });
        // Comparisons are bytewise, so convert to network byte order.
        expression(list, "byteorder", |order| {
            order.number(1, REGISTER);
            order.number(2, REGISTER);
            order.number(3, 1);
            order.number(4, 4);
            order.number(5, 4);
        });
        expression(list, "cmp", |compare| {
            compare.number(1, REGISTER);
            // `NFT_CMP_LT`.
            compare.number(2, 2);
            compare.nest(3, |data| data.number(1, threshold));
        });
    }
}

/// Appends an action that drops the packet with the rule's probability.
fn add_drop(list: &mut Attributes, rule: &LossRule) {
    match_randomly(list, rule.loss);
    add_verdict(list, NF_DROP);
}

/// Appends an action that accepts or drops the packet, and so skips the later rules of the rule chain.
fn add_verdict(list: &mut Attributes, code: u32) {
    expression(list, "immediate", |action| {
        action.number(1, VERDICT);
        action.nest(2, |data| data.nest(2, |verdict| verdict.number(1, code)));
    });
}

/// Converts a fraction from 0 to 1 to parts per million ([`PARTS`]).
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is between 0 and one million"
)]
fn parts(share: f64) -> u32 {
    (share.clamp(0.0, 1.0) * f64::from(PARTS)).round() as u32
}

/// The encoded netlink messages of one nf_tables transaction.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    next: u32,
    sets: u32,
    lease: Ms,
    /// The sequence number of the message that the kernel acknowledges when the whole transaction has succeeded.
    acknowledged: u32,
}

impl Batch {
    fn rules(&mut self, rules: &Rules, queueing: Queueing) {
        self.message(NEW_TABLE, NLM_F_CREATE, |table| table.text(1, TABLE));
        self.chain(IN, LOCAL_IN.0);
        self.chain(OUT, LOCAL_OUT.0);
        for chain in [IN, OUT] {
            self.unconditional_rule(chain, |list| {
                match_udp(list, UDP_PAYLOAD, HANDSHAKE);
                add_verdict(list, NF_ACCEPT);
            });
        }
        for rule in &rules.losses {
            self.rule(IN, LOCAL_IN.1, &rule.from, |list| add_drop(list, rule));
        }
        for rule in rules.ports.iter().filter(|rule| rule.shape.cut) {
            self.port_rules(rule, |list| add_verdict(list, NF_DROP));
        }
        // Drop rules come first, so dropped packets are not queued. The queue thread knows each sender's faults.
        let senders: Vec<_> = rules.queued_senders().into_iter().collect();
        if !senders.is_empty() {
            self.rule(IN, LOCAL_IN.1, &senders, |list| add_queue(list, queueing));
        }
        if rules.dns.is_some() {
            // This rule does not expire, but it accepts every packet once the queue thread's lease has ended.
            self.unconditional_rule(IN, |list| {
                match_udp(list, UDP_SOURCE_PORT, &dns::PORT.to_be_bytes());
                add_queue(list, queueing);
            });
        }
        for rule in rules
            .anomalies
            .iter()
            .filter(|rule| rule.anomaly == PacketAnomaly::Duplicate)
        {
            self.rule(OUT, LOCAL_OUT.1, &rule.peer, |list| add_duplicate(list, rule.share));
        }
        for (index, limit) in (0..).zip(&rules.rate_limits) {
            self.rule(OUT, LOCAL_OUT.1, &limit.to, |list| set_class(list, tc::class(index)));
        }
        // These come last, because a queued packet skips the later rules.
        for rule in rules.ports.iter().filter(|rule| !rule.shape.cut) {
            self.port_rules(rule, |list| add_queue(list, queueing));
        }
        // The table exists, so this only requests an acknowledgment.
        self.message(NEW_TABLE, NLM_F_CREATE | NLM_F_ACK, |table| table.text(1, TABLE));
    }

    /// Adds the rules that apply `action` to the packets to and from the port of `rule`.
    fn port_rules(&mut self, rule: &PortRule, action: impl Fn(&mut Attributes)) {
        let source = LOCAL_IN.1;
        let destination = LOCAL_OUT.1;
        let directions = [
            (IN, destination, TCP_DESTINATION_PORT, source),
            (OUT, source, TCP_SOURCE_PORT, destination),
        ];
        for (chain, own, port, client) in directions {
            self.rule(chain, own, &[rule.ip], |list| {
                compare(list, (NETWORK_HEADER, PROTOCOL), EQUAL, &[delays::TCP]);
                compare(list, (TRANSPORT_HEADER, port), EQUAL, &rule.port.to_be_bytes());
                if let Some(spared) = rule.except {
                    compare(list, (NETWORK_HEADER, client), NOT_EQUAL, &spared.octets());
                }
                action(list);
            });
        }
    }

    /// Appends the message that begins or ends an nf_tables transaction.
    fn delimiter(&mut self, kind: u16) {
        self.put(kind, 0, 0, SUBSYSTEM.to_be_bytes(), &[]);
    }

    fn message(&mut self, kind: u16, flags: u16, body: impl FnOnce(&mut Attributes)) {
        let mut attributes = Attributes::default();
        body(&mut attributes);
        if flags & NLM_F_ACK != 0 {
            self.acknowledged = self.next;
        }
        self.put(SUBSYSTEM << 8 | kind, flags, IPV4, [0; 2], &attributes.0);
    }

    /// Adds an nf_tables rule chain that runs at the netfilter hook `hook`.
    fn chain(&mut self, name: &str, hook: u32) {
        self.message(NEW_CHAIN, NLM_F_CREATE, |chain| {
            chain.text(1, TABLE);
            chain.text(3, name);
            chain.nest(4, |at| {
                at.number(1, hook);
                at.bytes(2, &PRIORITY.to_be_bytes());
            });
            chain.text(7, "filter");
        });
    }

    /// Adds an nf_tables set of `addresses` whose elements expire with the fault lease. Returns the set's name and ID.
    fn set(&mut self, addresses: &[Ipv4Addr]) -> (String, u32) {
        let name = format!("set{}", self.sets);
        self.sets += 1;
        // Delete any earlier set of this name, which may hold other addresses.
        self.new_set(&name);
        self.message(DELETE_SET, 0, |set| {
            set.text(1, TABLE);
            set.text(2, &name);
        });
        let id = self.new_set(&name);
        let lease = self.lease;
        self.message(NEW_SET_ELEMENTS, NLM_F_CREATE, |elements| {
            elements.text(1, TABLE);
            elements.text(2, &name);
            elements.number(4, id);
            elements.nest(3, |list| {
                for address in addresses {
                    list.nest(1, |element| {
                        element.nest(1, |key| key.bytes(1, &address.octets()));
                        element.bytes(4, &lease.0.to_be_bytes());
                    });
                }
            });
        });
        (name, id)
    }

    fn new_set(&mut self, name: &str) -> u32 {
        // The sequence number serves as a unique set ID.
        let id = self.next;
        self.message(NEW_SET, NLM_F_CREATE, |set| {
            set.text(1, TABLE);
            set.text(2, name);
            set.number(3, SET_TIMEOUT);
            set.number(4, TYPE_IPV4);
            set.number(5, 4);
            set.number(10, id);
        });
        id
    }

    /// Adds a rule that applies `action` to packets whose IP header has one of `addresses` at `offset`.
    fn rule(&mut self, chain: &str, offset: u32, addresses: &[Ipv4Addr], action: impl FnOnce(&mut Attributes)) {
        let set = self.set(addresses);
        self.unconditional_rule(chain, |list| {
            match_set(list, offset, &set);
            action(list);
        });
    }

    /// Adds a rule that evaluates `expressions` for every packet.
    fn unconditional_rule(&mut self, chain: &str, expressions: impl FnOnce(&mut Attributes)) {
        self.message(NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, |message| {
            message.text(1, TABLE);
            message.text(2, chain);
            message.nest(4, expressions);
        });
    }

    /// Appends a message with `struct nlmsghdr` and `struct nfgenmsg`.
    fn put(&mut self, kind: u16, flags: u16, family: u8, resource: [u8; 2], body: &[u8]) {
        let header = [&[family, 0], &resource[..], body].concat();
        self.bytes.extend(netlink::message(kind, flags, self.next, &header));
        self.next += 1;
    }
}

/// Checks that the kernel accepts nf_tables rules that drop packets, in this thread's network namespace.
pub(super) fn probe() -> io::Result<()> {
    let losses = [0.5, 1.0].map(|loss| LossRule {
        from: vec![UNUSED_ADDRESS],
        loss,
    });
    try_rules(&Rules {
        losses: losses.to_vec(),
        ..Rules::default()
    })
}

/// Checks that the kernel accepts nf_tables rules that send packets to NFQUEUE, which delays need.
pub(super) fn probe_queue() -> io::Result<()> {
    let delay = DelayRule {
        from: vec![UNUSED_ADDRESS],
        latency: Ms(1),
        jitter: Ms(0),
    };
    try_rules(&Rules {
        delays: vec![delay],
        ..Rules::default()
    })
}

/// Checks that the kernel accepts nf_tables rules that assign packets to traffic classes, which rate limits need.
pub(super) fn probe_classes() -> io::Result<()> {
    let limit = EgressLimit {
        to: vec![UNUSED_ADDRESS],
        rate: 1_000_000,
    };
    try_rules(&Rules {
        rate_limits: vec![limit],
        ..Rules::default()
    })
}

/// Checks that the kernel accepts nf_tables rules that duplicate packets.
pub(super) fn probe_duplicate() -> io::Result<()> {
    let rule = AnomalyRule {
        anomaly: PacketAnomaly::Duplicate,
        peer: vec![UNUSED_ADDRESS],
        share: 0.5,
    };
    try_rules(&Rules {
        anomalies: vec![rule],
        ..Rules::default()
    })
}

fn try_rules(rules: &Rules) -> io::Result<()> {
    set(rules, Ms::secs(1), false)?;
    set(&Rules::default(), Ms::secs(1), false)
}

/// The address that the test rules match. It is reserved for documentation (RFC 5737), so no real packet has it.
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `act` in a new network namespace.
    fn in_new_netns<T: Send + 'static>(act: impl FnOnce() -> T + Send + 'static) -> T {
        let thread = std::thread::spawn(|| {
            let unshared = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET);
            unshared.expect("this test needs root to create a network namespace");
            act()
        });
        thread.join().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn kernel_accepts_and_removes_the_rules() {
        let taken = in_new_netns(|| (probe(), set(&Rules::default(), Ms(1), false)));
        taken.0.unwrap();
        taken.1.unwrap();
    }

    #[test]
    #[ignore = "needs root and depends on the wall clock"]
    fn packets_are_dropped_until_the_lease_expires() {
        use std::net::UdpSocket;
        use std::time::Duration;
        // Loopback is down in a new namespace and must be brought up first.
        let (clear, cut, half, leased, after) = in_new_netns(|| {
            let up = std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status();
            assert!(up.expect("this test needs `ip` on PATH").success());
            let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
            receiver.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
            let to = receiver.local_addr().unwrap();
            let sender = UdpSocket::bind("127.0.0.2:0").unwrap();
            let received = |count: usize| {
                (0..count)
                    .filter(|_| {
                        sender.send_to(b"x", to).unwrap();
                        receiver.recv(&mut [0; 8]).is_ok()
                    })
                    .count()
            };
            let rules = |loss| Rules {
                losses: vec![LossRule {
                    from: vec!["127.0.0.2".parse().unwrap()],
                    loss,
                }],
                ..Rules::default()
            };
            let clear = received(3);
            set(&rules(1.0), Ms(60_000), false).unwrap();
            let cut = received(3);
            set(&rules(0.5), Ms(60_000), false).unwrap();
            let half = received(60);
            set(&rules(1.0), Ms(300), false).unwrap();
            let leased = received(2);
            std::thread::sleep(Duration::from_millis(400));
            (clear, cut, half, leased, received(3))
        });
        assert_eq!((clear, cut, leased, after), (3, 0, 0, 3));
        // Fails by chance with a probability below 1e-8.
        assert!((8..=52).contains(&half), "{half} of 60");
    }

    #[test]
    #[ignore = "needs root"]
    fn only_the_handshake_of_a_probe_passes_a_total_loss() {
        let first = in_new_netns(|| {
            let up = std::process::Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status();
            assert!(up.expect("this test needs `ip` on PATH").success());
            let rules = Rules {
                losses: vec![LossRule {
                    from: vec![Ipv4Addr::LOCALHOST],
                    loss: 1.0,
                }],
                ..Rules::default()
            };
            set(&rules, Ms::secs(3600), false).unwrap();
            let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            socket
                .set_read_timeout(Some(trialnet_testutil::HANG_GUARD.duration()))
                .unwrap();
            for datagram in [b"x".as_slice(), b"hello, trialnet?", HANDSHAKE] {
                socket.send_to(datagram, socket.local_addr().unwrap()).unwrap();
            }
            let mut first = [0; HANDSHAKE.len()];
            socket.recv(&mut first).unwrap();
            first
        });
        assert_eq!(&first, HANDSHAKE);
    }

    #[test]
    fn fractions_convert_to_parts_per_million() {
        assert_eq!([0.0, 0.3, 1.0, 7.0].map(parts), [0, 300_000, PARTS, PARTS]);
    }
}
