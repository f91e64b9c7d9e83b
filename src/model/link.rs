//! Links between nodes: the impairments that faults apply to them, and the results of probing them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName};

/// A directed link: `from` dials `to` at one of its ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LinkId {
    /// Who dials.
    pub from: NodeName,
    /// Who is dialled.
    pub to: NodeName,
    /// The port's name, usually `p2p`.
    pub port: String,
}

/// The state of a link, computed from the set of faults that are on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkShape {
    /// Which link.
    pub link: LinkId,
    /// Nothing passes, either way: bytes are held as a packet-level cut would hold them, and go on when the link is clear again.
    pub cut: bool,
    /// Added latency each way.
    pub latency: Ms,
    /// Uniform in ± around the latency.
    pub jitter: Ms,
    /// A container that takes the place of the dialling one begins with a clear link.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
}

/// How links are looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkLook {
    /// How long a new connection may take to bring its first byte.
    pub limit: Ms,
    /// Whether another is tried at the same time to the same node past what injects faults into links, for a comparison.
    pub past: bool,
    /// What a new connection says first to these nodes, since they say nothing themselves before.
    pub knocks: BTreeMap<NodeName, Vec<u8>>,
}

impl From<Ms> for LinkLook {
    fn from(limit: Ms) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }
}

/// What can be seen of a link from outside the injector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkEvidence {
    /// Which link.
    pub link: LinkId,
    /// The time until a new connection brought its first byte; `None`: not within the limit.
    pub first_byte: Option<Ms>,
    /// The same of the one past what injects faults, where that was asked for: how slow the machine itself is.
    pub past: Option<Ms>,
    /// Bytes received so far by the dialling node on each open connection of this link, by local port. Empty where there is none;
    /// `None` where the operating system does not tell.
    pub open: Option<BTreeMap<u16, u64>>,
    /// The same of the dialled node, by the port at which the connection comes from; `None` also where its end cannot be looked at from
    /// where the dialling one is.
    pub accepted: Option<BTreeMap<u16, u64>>,
}

/// What becomes of the packets from one node to another, computed from the set of faults that are on.
#[derive(Clone, Debug, PartialEq)]
pub struct PacketShape {
    /// Who sends.
    pub from: NodeName,
    /// Who does not hear all of it.
    pub to: NodeName,
    /// How probably each packet is lost, from 0 to 1.
    pub loss: f64,
    /// Bits a second that pass at most, IP headers included. More bytes may pass at once ([`rate_burst`]), more packets wait ([`rate_queue`]); the rest is lost.
    pub rate: Option<u64>,
}

/// What can be seen of the packets from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketEvidence {
    /// Who sent.
    pub from: NodeName,
    /// Where they were counted.
    pub to: NodeName,
    /// How many left.
    pub sent: u32,
    /// How many arrived.
    pub received: u32,
    /// How long it took until all had left.
    pub took: Ms,
    /// How long it took until those that had arrived were counted.
    pub counted: Ms,
}

/// Datagrams that a probe sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volley {
    /// How many to each receiver.
    pub count: u32,
    /// How many bytes each has, without its headers.
    pub size: u32,
    /// Over which time they leave; `None`: slowly enough for any queue on the way.
    pub spread: Option<Ms>,
}

/// The code of trouble with a probe that was not counted in time; slower ones may be.
pub const PROBER: &str = "infra/prober";

/// How many bytes pass at once after a pause where the rate in bits a second is bound: what it is in ten milliseconds, or a packet.
#[must_use]
pub const fn rate_burst(rate: u64) -> u64 {
    let bytes = rate / 8 / 100;
    if bytes < 1600 { 1600 } else { bytes }
}

/// How many packets wait at most where the rate in bits a second is bound: of full ones what it is in a fifth of a second, and no fewer than 16. They are
/// not counted by their bytes, since one that a host hands over before it is split may be larger than a short queue, and would never pass.
#[must_use]
pub const fn rate_queue(rate: u64) -> u64 {
    let packets = rate / 8 / 5 / FULL_PACKET;
    if packets < 16 { 16 } else { packets }
}

/// What so many bytes of a stream come to in packets as large as most networks let pass, headers included.
#[must_use]
pub const fn in_packets(bytes: u64) -> u64 {
    bytes + bytes.div_ceil(FULL_PACKET - STREAM_HEADERS) * STREAM_HEADERS
}

/// The bytes of a packet that is as large as most networks let pass.
pub const FULL_PACKET: u64 = 1500;

/// The bytes of the IP and TCP headers of a packet.
pub const STREAM_HEADERS: u64 = 52;

/// The bytes of the IP and UDP headers of a datagram.
pub const DATAGRAM_HEADERS: u32 = 28;
