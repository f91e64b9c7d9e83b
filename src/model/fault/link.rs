//! Links between nodes: the impairments that faults apply to them, and the results of probing them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Ms, NodeName, PacketAnomaly};

/// A directed link: `from` dials `to` at one of its ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LinkId {
    /// The dialing node.
    pub from: NodeName,
    /// The dialed node.
    pub to: NodeName,
    /// The port's name, usually `p2p`.
    pub port: String,
}

impl LinkId {
    /// Returns the link over which a node reaches its own advertised address. No fault applies to it.
    #[must_use]
    pub fn to_self(node: &NodeName, port: &str) -> Self {
        Self {
            from: node.clone(),
            to: node.clone(),
            port: port.to_owned(),
        }
    }

    /// Returns the bytes that make the dialed port respond; `None` if it sends data unprompted.
    #[must_use]
    pub fn find_handshake<'a>(&self, handshakes: &'a Handshakes) -> Option<&'a Vec<u8>> {
        handshakes.get(&self.to)?.get(&self.port)
    }
}

/// The bytes that a probe sends to a peer port to get a response, by node and then by port name. Ports that send data
/// unprompted are absent.
pub type Handshakes = BTreeMap<NodeName, BTreeMap<String, Vec<u8>>>;

/// The combined effect of all active faults on one link: whether it is cut, and how much it is delayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkShape {
    /// The link that is cut or delayed.
    pub link: LinkId,
    /// Whether the link is blocked in both directions. Data sent during the cut is not lost but delivered when the link
    /// heals, as TCP would do after dropped packets.
    pub cut: bool,
    /// Added latency in each direction.
    pub latency: Ms,
    /// Uniform jitter, ± around the latency.
    pub jitter: Ms,
    /// Whether the cut and the delay end when the dialing node's container is replaced (`on_restart = "drop"`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops: bool,
}

/// The settings of a link probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkProbeOptions {
    /// The timeout for the first byte of a new connection.
    pub timeout: Ms,
    /// Whether to also connect to the same node directly, bypassing the fault, to measure the delay without the fault.
    pub baseline: bool,
    /// The bytes that the probe must send to the dialed nodes to get a response.
    pub handshakes: Handshakes,
}

impl From<Ms> for LinkProbeOptions {
    fn from(timeout: Ms) -> Self {
        Self {
            timeout,
            ..Self::default()
        }
    }
}

/// The result of probing a link. The probe measures real traffic, and does not rely on the code that injects the fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkEvidence {
    /// The probed link.
    pub link: LinkId,
    /// The time to the first byte of a new connection; `None` on timeout.
    pub first_byte: Option<Ms>,
    /// The time to the first byte of a direct connection that bypasses the fault; `None` if it was not measured.
    pub baseline: Option<Ms>,
    /// Bytes received so far by the dialing node on each open connection of this link, by local port. Empty if there
    /// are no connections; `None` if the operating system does not report them.
    pub open: Option<BTreeMap<u16, u64>>,
    /// Bytes that the dialed node has received on each connection, by source port; `None` if the probe cannot see them.
    pub accepted: Option<BTreeMap<u16, u64>>,
}

/// The combined packet loss and rate limit of all active faults, for the packets from one node to another.
#[derive(Clone, Debug, PartialEq)]
pub struct PacketShape {
    /// The sending node.
    pub from: NodeName,
    /// The receiving node.
    pub to: NodeName,
    /// The probability of losing each packet, from 0 to 1.
    pub loss: f64,
    /// The rate limit in bits per second, including IP headers. Excess packets are dropped once the burst allowance
    /// ([`rate_burst`]) is used up and the queue ([`rate_queue`]) is full.
    pub rate: Option<u64>,
    /// The probability of each anomaly that applies, from 0 to 1.
    pub anomalies: BTreeMap<PacketAnomaly, f64>,
}

impl PacketShape {
    /// Returns the probability that a packet has this anomaly.
    #[must_use]
    pub fn share(&self, anomaly: PacketAnomaly) -> f64 {
        self.anomalies.get(&anomaly).copied().unwrap_or(0.0)
    }

    /// Returns the probability that no intact copy of a packet arrives, ignoring the rate limit.
    #[must_use]
    pub fn effective_loss(&self) -> f64 {
        let of_copy = self.loss + (1.0 - self.loss) * self.share(PacketAnomaly::Corrupt);
        of_copy * (1.0 - self.share(PacketAnomaly::Duplicate) * (1.0 - of_copy))
    }
}

/// The result of a packet probe from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PacketEvidence {
    /// The sending node.
    pub from: NodeName,
    /// The receiving node.
    pub to: NodeName,
    /// Datagrams sent.
    pub sent: u32,
    /// Datagrams received, without duplicates.
    pub received: u32,
    /// How many datagrams had each anomaly. Corrupted ones are counted for all senders together.
    pub anomalies: BTreeMap<PacketAnomaly, u32>,
    /// How long it took to send all datagrams.
    pub took: Ms,
    /// The time from the start of the probe until the receiver's datagram count was read.
    pub counted: Ms,
}

/// The datagrams that a probe sends to measure packet loss or throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeBurst {
    /// Datagrams per receiver.
    pub count: u32,
    /// Payload size in bytes.
    pub size: u32,
    /// The time over which the datagrams are sent; `None` to send them so slowly that no queue overflows.
    pub spread: Option<Ms>,
}

/// Returns the burst size in bytes for a rate limit in bits per second: 10 ms of traffic, and at least one packet.
#[must_use]
pub const fn rate_burst(rate: u64) -> u64 {
    let bytes = rate / 8 / 100;
    if bytes < 1600 { 1600 } else { bytes }
}

/// Returns the queue length in packets for a rate limit in bits per second: 200 ms of full packets, and at least 16.
///
/// The length is not in bytes, because with segmentation offload a single packet can be larger than a short queue.
#[must_use]
pub const fn rate_queue(rate: u64) -> u64 {
    let packets = rate / 8 / 5 / TYPICAL_MTU;
    if packets < 16 { 16 } else { packets }
}

/// Returns how many bytes on the wire carry `bytes` of TCP payload, including the headers of full-sized packets.
#[must_use]
pub const fn wire_size(bytes: u64) -> u64 {
    bytes + bytes.div_ceil(TYPICAL_MTU - STREAM_HEADERS) * STREAM_HEADERS
}

/// The usual MTU, in bytes.
pub const TYPICAL_MTU: u64 = 1500;

/// The size of a packet's IP and TCP headers, in bytes.
pub const STREAM_HEADERS: u64 = 52;

/// The size of a datagram's IP and UDP headers, in bytes.
pub const DATAGRAM_HEADERS: u32 = 28;
