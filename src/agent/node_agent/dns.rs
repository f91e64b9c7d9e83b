//! Rewrites the DNS responses that a pod receives over UDP, and queries the pod's name server as a probe (Linux).

use std::io::{self, Read as _};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, ResourceRecord, TYPE};
use trialnet_model::fault::dns::{DnsFault, DnsResult};

use super::delays::Verdict;
use crate::process::pods;

pub(super) const PORT: u16 = 53;

/// The protocol number of UDP in an IP header.
pub(super) const UDP: u8 = 17;
const UDP_HEADER: usize = 8;

/// How long the probe waits for a response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the verdict on an IPv4 packet; `None` unless it is a DNS response for one of the fault's names.
pub(super) fn rewrite(packet: &[u8], fault: &DnsFault) -> Option<Verdict> {
    let ip_length = usize::from(packet.first()? & 0xf) * 4;
    let (headers, message) = packet.split_at_checked(ip_length + UDP_HEADER)?;
    if headers.get(9) != Some(&UDP) || !headers[ip_length..].starts_with(&PORT.to_be_bytes()) {
        return None;
    }
    let original = Packet::parse(message).ok()?;
    let question = original
        .questions
        .first()
        .filter(|question| matches(fault, &question.qname.to_string()))?;
    let mut response = Packet::new_reply(original.id());
    response.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
    response.questions.push(question.clone());
    match fault.result {
        DnsResult::Timeout => return Some(Verdict::Drop),
        DnsResult::ServerFailure => *response.rcode_mut() = RCODE::ServerFailure,
        // The TTL is 0, so that no cache keeps the answer after the revert.
        DnsResult::Address(address) if question.qtype == TYPE::A.into() => {
            let record = ResourceRecord::new(question.qname.clone(), CLASS::IN, 0, RData::A(address.into()));
            response.answers.push(record);
        }
        DnsResult::Address(_) | DnsResult::NotFound => {}
    }
    Some(Verdict::Replace(with_payload(
        headers,
        &response.build_bytes_vec().ok()?,
    )))
}

fn matches(fault: &DnsFault, name: &str) -> bool {
    let name = format!("{}.", name.to_lowercase());
    let mut patterns = fault
        .names
        .iter()
        .flat_map(|pattern| glob::Pattern::new(&format!("{pattern}.*")));
    patterns.any(|pattern| pattern.matches(&name))
}

/// Returns a packet with these IPv4 and UDP `headers`, whose lengths and checksums are set for `payload`.
fn with_payload(headers: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut packet = [headers, payload].concat();
    let udp = headers.len() - UDP_HEADER;
    // A UDP checksum of 0 means none (RFC 768).
    for (offset, value) in [(2, packet.len()), (10, 0), (udp + 4, packet.len() - udp), (udp + 6, 0)] {
        packet[offset..offset + 2].copy_from_slice(&(value as u16).to_be_bytes());
    }
    // The complement of the ones' complement sum of the header's words (RFC 1071).
    let sum: u32 = packet[..udp]
        .chunks(2)
        .map(|word| u32::from(word[0]) << 8 | u32::from(word[1]))
        .sum();
    packet[10..12].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    packet
}

/// Asks a pod's first name server for the address of `name` in the pod's first search domain. The cluster's own DNS
/// answers for that domain, so the result does not depend on a server outside. Blocks.
pub(super) fn resolve(pod: &str, name: &str) -> io::Result<DnsResult> {
    let pids = pods::processes(&[pod])?.remove(pod).unwrap_or_default();
    let config = pids
        .iter()
        .find_map(|pid| read_resolv_conf(*pid).ok())
        .unwrap_or_default();
    let server: Option<Ipv4Addr> = find_setting(&config, "nameserver").and_then(|address| address.parse().ok());
    let server = server.ok_or_else(|| io::Error::other("the pod's resolv.conf has no IPv4 name server"))?;

    let name = format!("{name}.{}", find_setting(&config, "search").unwrap_or_default());
    let mut query = Packet::new_query(rand::random());
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        Name::new_unchecked(&name),
        TYPE::A.into(),
        CLASS::IN.into(),
        false,
    ));
    let socket = pods::in_pod_netns(pod, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send_to(&query.build_bytes_vec().map_err(io::Error::other)?, (server, PORT))?;
    let mut buffer = [0; 512];
    match socket.recv(&mut buffer) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(DnsResult::Timeout),
        length => parse_result(&buffer[..length?]),
    }
}

/// Returns the first value of `key` in `config`, the content of a `resolv.conf`.
fn find_setting<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    config
        .lines()
        .find_map(|line| line.strip_prefix(key)?.split_whitespace().next())
}

/// Reads the `resolv.conf` of a process. A container could make it a FIFO or a device, which must not block the agent.
fn read_resolv_conf(pid: u32) -> io::Result<String> {
    let mut options = std::fs::File::options();
    options
        .read(true)
        .custom_flags(nix::libc::O_NONBLOCK | nix::libc::O_NOFOLLOW);
    io::read_to_string(
        options
            .open(format!("/proc/{pid}/root/etc/resolv.conf"))?
            .take(64 << 10),
    )
}

fn parse_result(message: &[u8]) -> io::Result<DnsResult> {
    let response = Packet::parse(message).map_err(io::Error::other)?;
    let address = response.answers.iter().find_map(|record| match &record.rdata {
        RData::A(record) => Some(DnsResult::Address(record.address.into())),
        _ => None,
    });
    Ok(match response.rcode() {
        RCODE::ServerFailure => DnsResult::ServerFailure,
        _ => address.unwrap_or(DnsResult::NotFound),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what a client gets for `name` under a fault on `pattern`; `None` if the response is unchanged.
    fn look_up(name: &str, kind: TYPE, pattern: &str, result: DnsResult) -> Option<DnsResult> {
        let mut response = Packet::new_reply(7);
        response.questions.push(Question::new(
            Name::new_unchecked(name),
            kind.into(),
            CLASS::IN.into(),
            false,
        ));
        let headers = hex::decode("450000000000400040110000c0a80001c0a800c70035e97c00000000").unwrap();
        let packet = with_payload(&headers, &response.build_bytes_vec().unwrap());
        match rewrite(
            &packet,
            &DnsFault {
                names: vec![pattern.to_owned()],
                result,
            },
        )? {
            Verdict::Replace(packet) => Some(parse_result(&packet[headers.len()..]).unwrap()),
            Verdict::Drop => Some(DnsResult::Timeout),
            Verdict::Accept => None,
        }
    }

    #[test]
    fn only_matching_responses_are_replaced() {
        let wrong = DnsResult::Address(Ipv4Addr::new(192, 0, 2, 1));
        for result in [wrong, DnsResult::ServerFailure, DnsResult::Timeout] {
            for (name, pattern) in [
                ("Node-1", "node-1"),
                ("node-1.ns.svc", "node-1"),
                ("a.b.example", "*.example"),
            ] {
                assert_eq!(look_up(name, TYPE::A, pattern, result), Some(result));
            }
            assert_eq!(look_up("node-10.ns.svc", TYPE::A, "node-1", result), None);
        }
        assert_eq!(look_up("node-1", TYPE::AAAA, "*", wrong), Some(DnsResult::NotFound));
    }
}
