//! Assigns the loopback addresses of a local run.
//!
//! On Linux, all of 127.0.0.0/8 is local without any setup. Each run reserves a slot, which is the range 127.N.0.0/16
//! for an N from 1 to 126. Node i (counted from 0) listens on 127.N.0.(i+1) at the chain's default ports. The proxy
//! through which it connects to node j listens on 127.N.(i+1).(j+1), and node j advertises 127.N.(j+1).(j+1).
//! If the ports of node i may get a fault, its clients use 127.N.(i+1).0.
//! A port that a node binds on all addresses gets a number of its own. Other systems use free ports on 127.0.0.1.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};

use trialnet_agent::net::proxy::{ThroughputProbe, unknown_link};
use trialnet_agent::supervise::local::protocol::LocalRequest;
use trialnet_model::NodeName;
use trialnet_model::definition::spec::{Addresses, NodeAddresses, NodeRequest, SOCKETS};
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::link::LinkId;
use trialnet_model::record::Record;

use super::{Local, REQUEST_TIMEOUT, blocking};

/// The maximum number of nodes in a slot, the loopback range 127.N.0.0/16 that a run reserves.
const MAX_NODES: usize = 254;
/// How many loopback ranges a run tries with the chain's default ports. In the last of them, a port that is in use is
/// replaced with a free one.
const SLOTS_TRIED: usize = 3;
/// The increment between candidate ports when one is in use.
const PORT_STEP: u16 = 1000;
/// The numbers for ports that are bound on all addresses. They lie below the kernel's range for outgoing connections,
/// which could take a port while its node is down.
const WILDCARD_PORTS: Range<u16> = 10_000..32_768;
/// The distance between the first wildcard ports of two slots, so that concurrent runs choose different ones.
const WILDCARD_PORTS_PER_SLOT: usize = 180;

/// Returns the socket address of a node's port.
pub(super) fn port_address(addresses: &Addresses, node: &NodeName, port: &str) -> Result<SocketAddr, InfraError> {
    if let Some(own) = addresses.nodes.get(node)
        && let Some(&number) = own.ports.get(port)
    {
        return Ok(SocketAddr::new(own.ip, number));
    }
    Err(InfraError::new(InfraCode::Io, format!("{node} has no port named {port}")).on_node(node))
}

/// Returns 127.N.`third`.`fourth`, where N is the second octet of `ip`; `None` if N is 0 or `ip` is IPv6.
fn in_same_slot(ip: IpAddr, third: u8, fourth: u8) -> Option<IpAddr> {
    let IpAddr::V4(ip) = ip else { return None };
    let slot = ip.octets()[1];
    (slot != 0).then_some([127, slot, third, fourth].into())
}

/// Returns the source IP that link proxies use when they forward connections from the node whose IP is `node`. It
/// differs from the node's IP, so that these connections never occupy a port on which the node listens.
pub(super) fn link_source(node: IpAddr) -> Option<IpAddr> {
    let IpAddr::V4(ip) = node else { return None };
    in_same_slot(node, 255, ip.octets()[3])
}

/// Returns the IP at which clients reach the node whose IP is `node`, if its ports may get a fault.
pub(super) fn client_ip(node: IpAddr) -> Option<IpAddr> {
    let IpAddr::V4(ip) = node else { return None };
    in_same_slot(node, ip.octets()[3], 0)
}

/// Returns the source IP for trialnet's probes of the proxy at `link`; `None` if the run uses only 127.0.0.1. The
/// source IP distinguishes probe connections from the nodes' connections.
pub(super) fn probe_source(link: SocketAddr) -> Option<IpAddr> {
    in_same_slot(link.ip(), 0, 255)
}

/// Returns the source and listen IPs with which trialnet measures the throughput of the proxy at `link`; `None` if the
/// run has only 127.0.0.1.
pub(super) fn throughput_probe(link: SocketAddr) -> Option<ThroughputProbe> {
    Some(ThroughputProbe {
        from: in_same_slot(link.ip(), 255, 255)?,
        to: in_same_slot(link.ip(), 255, 0)?,
    })
}

/// Chooses free loopback addresses and ports for the nodes and their link proxies.
pub(super) async fn choose(local: &Local, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
    validate(requests, links)?;
    let options = &local.shared.options;
    let mut in_preferred = None;
    if cfg!(target_os = "linux")
        && let Some(seed) = options.address_seed
    {
        let slot = choose_lasting_slot(seed);
        in_preferred = claim_slot(local, slot, requests, links).await?;
        if in_preferred.is_none() {
            let text = format!("the nodes get other addresses than usual, because 127.{slot}.0.0/16 is in use");
            local.shared.record(Record::Warning(text));
        }
    }
    let mut addresses = match in_preferred {
        Some(addresses) => addresses,
        None => claim_any_slot(local, requests, links).await?,
    };
    for (name, node) in &mut addresses.nodes {
        for (volume, path) in node.volumes.iter_mut().filter(|(volume, _)| *volume != SOCKETS) {
            *path = options.home(name).join(volume);
        }
    }
    Ok(addresses)
}

/// Returns a slot in the upper half, which other runs take last.
const fn choose_lasting_slot(seed: u64) -> u8 {
    64 + (seed % 63) as u8
}

/// Returns the addresses in `slot`; `None` if another run has reserved it.
async fn claim_slot(
    local: &Local,
    slot: u8,
    requests: &[NodeRequest],
    links: &[LinkId],
) -> Result<Option<Addresses>, InfraError> {
    let except = (1..=126).filter(|other| *other != slot).collect();
    let claimed: Option<u8> = local.request(LocalRequest::Claim { except }, REQUEST_TIMEOUT).await?;
    let homes = local.shared.options.homes();
    let requests = requests.to_vec();
    let links = links.to_vec();
    blocking(move || in_slot(claimed?, &homes, &requests, &links, true).ok()).await
}

async fn claim_any_slot(local: &Local, requests: &[NodeRequest], links: &[LinkId]) -> Result<Addresses, InfraError> {
    let mut except = Vec::new();
    loop {
        let claim = LocalRequest::Claim { except: except.clone() };
        let slot: Option<u8> = local.request(claim, REQUEST_TIMEOUT).await?;
        if slot.is_none() && cfg!(target_os = "linux") {
            let busy = except.len();
            let message = format!(
                "none of the 126 loopback address ranges is free: {busy} have ports that are in use, and other runs \
                 have reserved the rest"
            );
            return Err(InfraError::new(InfraCode::NoAddresses, message));
        }
        let may_shift = except.len() + 1 >= SLOTS_TRIED;
        let homes = local.shared.options.homes();
        let requests = requests.to_vec();
        let links = links.to_vec();
        let chosen = blocking(move || match slot {
            Some(slot) => in_slot(slot, &homes, &requests, &links, may_shift),
            None => on_free_ports(&homes, &requests, &links),
        });
        match (chosen.await?, slot) {
            (Err(_), Some(slot)) if except.len() < 125 => except.push(slot),
            (chosen, _) => return chosen.context(InfraCode::Address, "cannot find free loopback ports for the nodes"),
        }
    }
}

fn validate(requests: &[NodeRequest], links: &[LinkId]) -> Result<(), InfraError> {
    if requests.len() > MAX_NODES {
        let message = format!(
            "the network has {} nodes, but the local backend supports at most {MAX_NODES}",
            requests.len()
        );
        return Err(InfraError::new(InfraCode::TooManyNodes, message));
    }
    for link in links {
        let has_dialer = requests.iter().any(|request| request.node == link.from);
        let target = requests.iter().find(|request| request.node == link.to);
        let has_port = target.is_some_and(|target| target.ports.iter().any(|port| port.name == link.port));
        if !has_dialer || !has_port {
            return Err(unknown_link(link));
        }
    }
    Ok(())
}

/// Assigns the addresses of nodes and link proxies in the loopback range 127.`slot`.0.0/16. If one of the chain's
/// default ports is in use, chooses another port if `may_shift` is set, and fails otherwise.
fn in_slot(
    slot: u8,
    homes: &Path,
    requests: &[NodeRequest],
    links: &[LinkId],
    may_shift: bool,
) -> io::Result<Addresses> {
    let mut addresses = with_default_ports(slot, homes, requests, links);
    // The IPs that listen on each of the chain's default ports.
    let mut listeners: BTreeMap<u16, Vec<IpAddr>> = BTreeMap::new();
    let nodes = addresses
        .nodes
        .values()
        .flat_map(|node| node.ports.values().map(|&port| (node.ip, port)));
    for (ip, port) in nodes.chain(addresses.links.values().map(|link| (link.ip(), link.port()))) {
        listeners.entry(port).or_default().push(ip);
    }
    let numbers = choose_numbers(&listeners, may_shift)?;
    replace_ports(&mut addresses, |port| Ok(numbers[&port]))?;
    for node in addresses.nodes.values_mut() {
        let IpAddr::V4(ip) = node.ip else { continue };
        let ip = [127, slot, ip.octets()[3], ip.octets()[3]];
        for (name, &port) in &node.ports {
            node.advertised.insert(name.clone(), (ip, port).into());
        }
    }
    // Consecutive slots are in use most often, and a large network needs more than the share of one.
    let first = usize::from(slot) * 11 % 126 * WILDCARD_PORTS_PER_SLOT;
    let candidates = WILDCARD_PORTS.cycle().skip(first).take(WILDCARD_PORTS.len());
    let free = candidates
        .filter(|port| !numbers.values().any(|used| used == port))
        .filter(|&port| check_free((Ipv4Addr::UNSPECIFIED, port).into()).is_ok());
    assign_wildcard_ports(&mut addresses, requests, free)?;
    Ok(addresses)
}

/// Gives each port that its node binds on all addresses the next number of `free`. Link proxies keep their numbers.
fn assign_wildcard_ports(
    addresses: &mut Addresses,
    requests: &[NodeRequest],
    mut free: impl Iterator<Item = u16>,
) -> io::Result<()> {
    for request in requests {
        let Some(node) = addresses.nodes.get_mut(&request.node) else {
            continue;
        };
        for port in request.ports.iter().filter(|port| port.wildcard_bind) {
            let number = free.next().ok_or(io::ErrorKind::AddrInUse)?;
            node.ports.insert(port.name.to_string(), number);
        }
    }
    Ok(())
}

/// Lays out validated nodes and links in the loopback range 127.`slot`.0.0/16, without checking that ports are free.
fn with_default_ports(slot: u8, homes: &Path, requests: &[NodeRequest], links: &[LinkId]) -> Addresses {
    let octets: BTreeMap<_, u8> = requests.iter().map(|request| &request.node).zip(1..=u8::MAX).collect();
    let mut addresses = Addresses::default();
    for request in requests {
        let ports = request.ports.iter().map(|port| (port.name.to_string(), port.number));
        let ip = IpAddr::from([127, slot, 0, octets[&request.node]]);
        let node = NodeAddresses {
            ip,
            host: ip.to_string(),
            ports: ports.collect(),
            advertised: BTreeMap::new(),
            volumes: volumes(homes, request),
        };
        addresses.nodes.insert(request.node.clone(), node);
    }
    for link in links {
        let port = addresses.nodes[&link.to].ports[&link.port];
        let proxy = SocketAddr::from(([127, slot, octets[&link.from], octets[&link.to]], port));
        addresses.links.insert(link.clone(), proxy);
    }
    addresses
}

/// Replaces every port of the nodes and link proxies with the result of `replace`.
fn replace_ports(addresses: &mut Addresses, mut replace: impl FnMut(u16) -> io::Result<u16>) -> io::Result<()> {
    for port in addresses.nodes.values_mut().flat_map(|node| node.ports.values_mut()) {
        *port = replace(*port)?;
    }
    for proxy in addresses.links.values_mut() {
        proxy.set_port(replace(proxy.port())?);
    }
    Ok(())
}

/// Maps each of the chain's default ports to the port to use: the same one if it is free on all IPs in `listeners`, and
/// otherwise a free one if `may_shift` is set.
fn choose_numbers(listeners: &BTreeMap<u16, Vec<IpAddr>>, may_shift: bool) -> io::Result<BTreeMap<u16, u16>> {
    let mut numbers: BTreeMap<u16, u16> = BTreeMap::new();
    for (&own, ips) in listeners {
        let mut candidate = own;
        loop {
            let is_taken = listeners.contains_key(&candidate) || numbers.values().any(|&used| used == candidate);
            let free = if candidate != own && is_taken {
                Err(io::Error::from(io::ErrorKind::AddrInUse))
            } else {
                ips.iter()
                    .try_for_each(|&ip| check_free(SocketAddr::new(ip, candidate)))
            };
            match free {
                Ok(()) => break,
                Err(error) if !may_shift => return Err(error),
                Err(error) => candidate = candidate.checked_add(PORT_STEP).ok_or(error)?,
            }
        }
        numbers.insert(own, candidate);
    }
    Ok(numbers)
}

fn check_free(address: SocketAddr) -> io::Result<()> {
    TcpListener::bind(address)
        .map(drop)
        .map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
}

/// Assigns free ports on 127.0.0.1, for systems that have no other loopback address.
fn on_free_ports(homes: &Path, requests: &[NodeRequest], links: &[LinkId]) -> io::Result<Addresses> {
    let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let mut addresses = with_default_ports(0, homes, requests, links);
    for node in addresses.nodes.values_mut() {
        node.ip = ip;
        node.host = ip.to_string();
    }
    for proxy in addresses.links.values_mut() {
        proxy.set_ip(ip);
    }
    // Keep all listeners open until the end, so that no port is assigned twice.
    let mut kept = Vec::new();
    replace_ports(&mut addresses, |_| {
        let listener = TcpListener::bind((ip, 0))?;
        let port = listener.local_addr()?.port();
        kept.push(listener);
        Ok(port)
    })?;
    Ok(addresses)
}

fn volumes(homes: &Path, node: &NodeRequest) -> BTreeMap<String, PathBuf> {
    let mut paths = BTreeMap::new();
    for volume in &node.volumes {
        let path = if volume == SOCKETS {
            // Relative to the working directory, since the run directory's path may be too long for a socket.
            Path::new("..").join(volume)
        } else {
            homes.join(&node.node).join(volume)
        };
        paths.insert(volume.clone(), path);
    }
    paths
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use trialnet_model::definition::spec::Port;

    use super::*;

    fn requests(count: usize, number: u16) -> Vec<NodeRequest> {
        (0..count)
            .map(|i| NodeRequest {
                node: format!("n-{i}").into(),
                ports: vec![Port::new("p2p", number), Port::new("rpc", number + 1)],
                volumes: vec!["data".to_owned()],
            })
            .collect()
    }

    fn link(from: usize, to: usize) -> LinkId {
        LinkId {
            from: format!("n-{from}").into(),
            to: format!("n-{to}").into(),
            port: "p2p".to_owned(),
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_slot_gives_each_node_and_link_its_own_address() {
        let links = [link(0, 1), link(1, 0)];
        let addresses = in_slot(126, Path::new("/h"), &requests(2, 21_656), &links, false).unwrap();
        assert_eq!(addresses.nodes["n-1"].ip.to_string(), "127.126.0.2");
        assert_eq!(addresses.nodes["n-1"].ports["rpc"], 21_657);
        assert_eq!(addresses.nodes["n-1"].volumes["data"], Path::new("/h/n-1/data"));
        assert_eq!(addresses.links[&links[0]].to_string(), "127.126.1.2:21656");
        assert_eq!(addresses.links[&links[1]].to_string(), "127.126.2.1:21656");
        assert_eq!(
            addresses.nodes["n-1"].advertised["p2p"].to_string(),
            "127.126.2.2:21656"
        );
        assert_eq!(
            link_source(addresses.nodes["n-0"].ip).unwrap().to_string(),
            "127.126.255.1"
        );
        assert_eq!(
            probe_source(addresses.links[&links[0]]).unwrap().to_string(),
            "127.126.0.255"
        );
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_port_bound_on_all_addresses_is_shifted() {
        let everywhere = TcpListener::bind("0.0.0.0:0").unwrap();
        let number = everywhere.local_addr().unwrap().port();
        let ips = vec![IpAddr::V4(Ipv4Addr::new(127, 126, 0, 1))];
        let listeners = BTreeMap::from([(number, ips)]);
        let error = choose_numbers(&listeners, false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(error.to_string().contains(&number.to_string()), "{error}");
        if let Ok(numbers) = choose_numbers(&listeners, true) {
            assert_ne!(numbers[&number], number);
        } else {
            assert!(number > u16::MAX - PORT_STEP, "no other number was found");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn wildcard_ports_differ_between_nodes_and_from_the_proxies() {
        let (mut requests, links) = (requests(2, 21_756), [link(0, 1), link(1, 0)]);
        for request in &mut requests {
            request.ports[0].wildcard_bind = true;
        }
        let addresses = in_slot(126, Path::new("/h"), &requests, &links, false).unwrap();
        let numbers = |port: &str| {
            addresses
                .nodes
                .values()
                .map(|node| node.ports[port])
                .collect::<BTreeSet<_>>()
        };
        assert_eq!((numbers("p2p").len(), numbers("rpc").len()), (2, 1));
        assert!(!numbers("p2p").contains(&addresses.links[&links[0]].port()));
        assert_eq!(addresses.nodes["n-1"].advertised["p2p"].port(), 21_756);
    }

    #[test]
    fn free_ports_are_all_different() {
        let links = [link(0, 1), link(1, 0)];
        let addresses = on_free_ports(Path::new("/h"), &requests(2, 26_656), &links).unwrap();
        let mut all: Vec<u16> = addresses
            .nodes
            .values()
            .flat_map(|node| node.ports.values().copied())
            .collect();
        all.extend(addresses.links.values().map(SocketAddr::port));
        let distinct: BTreeSet<_> = all.iter().collect();
        assert_eq!((all.len(), distinct.len()), (6, 6));
    }

    #[test]
    fn unknown_links_and_too_many_nodes_are_rejected() {
        assert_eq!(
            validate(&requests(2, 1), &[link(0, 7)]).unwrap_err().code(),
            InfraCode::Io
        );
        let other = LinkId {
            port: "grpc".to_owned(),
            ..link(0, 1)
        };
        assert_eq!(validate(&requests(2, 1), &[other]).unwrap_err().code(), InfraCode::Io);
        assert_eq!(
            validate(&requests(255, 1), &[]).unwrap_err().code(),
            InfraCode::TooManyNodes
        );
        assert_eq!(validate(&requests(254, 1), &[link(0, 253)]), Ok(()));
    }
}
