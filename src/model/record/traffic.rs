//! Finds traffic between nodes that bypasses the link proxies, using the kernel's socket tables.
//!
//! A link proxy affects only the TCP connections that a node opens to it. This module finds the traffic that bypasses
//! the proxies, so that the engine does not verify a fault that did not affect the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::NodeName;
use crate::fault::link::LinkId;

/// The network routes that the nodes use to reach each other at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The links in use: those whose TCP proxy a node has connected to, now or within the last minute. Connections of
    /// trialnet's own probes do not count.
    pub proxied: BTreeSet<LinkId>,
    /// The routes on which nodes reach each other directly, bypassing the TCP proxies that inject link faults.
    pub bypasses: Vec<Bypass>,
}

/// A route to a node that bypasses the TCP proxies that inject link faults, so those faults do not affect it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypass {
    /// The node that connects or sends; `None` if that node is unknown because the connection is already closed.
    pub from: Option<NodeName>,
    /// The node that is reached.
    pub to: NodeName,
    /// The protocol of the route.
    pub transport: Transport,
    /// The address at which `to` is reached.
    pub address: SocketAddr,
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// TCP, the only protocol that link proxies forward.
    Tcp,
    /// UDP, which includes QUIC.
    Udp,
}

/// An entry of the kernel's socket table. IPv4-mapped IPv6 addresses are given as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Socket {
    /// The socket's protocol.
    pub transport: Transport,
    /// The socket's local address.
    pub local: SocketAddr,
    /// The address of the other end; the port is 0 if the socket is not connected.
    pub remote: SocketAddr,
    /// The socket's inode; 0 if no process holds the socket, as in the state `TIME_WAIT`.
    pub inode: u32,
    /// For TCP, the bytes received so far. For UDP, which has no such counter, a nonzero value means only that data has
    /// arrived.
    pub received: u64,
}

impl Socket {
    /// Whether the socket has another end: it is neither a listener nor an unconnected UDP socket.
    #[must_use]
    pub const fn is_connected(&self) -> bool {
        self.remote.port() != 0
    }

    /// If this socket is either end of a TCP connection to `server`, returns the address of that connection's client.
    #[must_use]
    pub fn client_of(&self, server: SocketAddr) -> Option<SocketAddr> {
        if self.transport != Transport::Tcp || !self.is_connected() {
            None
        } else if self.remote == server {
            Some(self.local)
        } else {
            (self.local == server).then_some(self.remote)
        }
    }
}

/// Finds the direct routes between nodes, given the sockets that each node's own processes hold.
#[must_use]
pub fn direct_routes(sockets: &BTreeMap<NodeName, Vec<Socket>>) -> Vec<Bypass> {
    let mut routes = direct_connections(sockets);
    routes.extend(udp_routes(sockets));
    routes
}

/// The TCP connections whose two ends belong to different nodes. A proxied connection has one end in the proxy.
fn direct_connections(sockets: &BTreeMap<NodeName, Vec<Socket>>) -> Vec<Bypass> {
    let tcp = |socket: &&Socket| socket.transport == Transport::Tcp;
    let mut accepted: BTreeMap<SocketAddr, Vec<(&NodeName, SocketAddr)>> = BTreeMap::new();
    for (node, own) in sockets {
        let (connected, listeners): (Vec<&Socket>, Vec<&Socket>) =
            own.iter().filter(tcp).partition(|socket| socket.is_connected());
        for socket in connected {
            if listeners.iter().any(|other| other.local.port() == socket.local.port()) {
                accepted.entry(socket.remote).or_default().push((node, socket.local));
            }
        }
    }
    let mut routes = Vec::new();
    for (from, own) in sockets {
        for socket in own.iter().filter(tcp) {
            for &(to, server) in accepted.get(&socket.local).into_iter().flatten() {
                // A Service translates the address that was dialled, but not the port.
                let translated = !server.ip().is_loopback() && server.port() == socket.remote.port();
                if from != to && (server == socket.remote || translated) {
                    routes.push(Bypass {
                        from: Some(from.clone()),
                        to: to.clone(),
                        transport: Transport::Tcp,
                        address: socket.remote,
                    });
                }
            }
        }
    }
    routes
}

/// Returns the routes on which nodes may have sent UDP datagrams to each other.
///
/// The kernel does not record who sent to an unconnected socket. So each socket that has received datagrams is paired
/// with every other node that has a UDP socket which could have sent them.
fn udp_routes(sockets: &BTreeMap<NodeName, Vec<Socket>>) -> Vec<Bypass> {
    let udp = |socket: &&Socket| socket.transport == Transport::Udp;
    let mut routes = Vec::new();
    for (to, receivers) in sockets {
        for receiver in receivers.iter().filter(udp).filter(|socket| socket.received > 0) {
            // A connected socket that talks to something else, such as a DNS server, matches no other node's port.
            let reaches = |sender: &Socket| {
                let sends = !sender.is_connected() || sender.remote.port() == receiver.local.port();
                sends && (!receiver.is_connected() || receiver.remote.port() == sender.local.port())
            };
            let senders = (sockets.iter()).filter(|(from, own)| *from != to && own.iter().filter(udp).any(reaches));
            routes.extend(senders.map(|(from, _)| Bypass {
                from: Some(from.clone()),
                to: to.clone(),
                transport: Transport::Udp,
                address: receiver.local,
            }));
        }
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNCONNECTED: &str = "0.0.0.0:0";

    fn tcp(local: &str, remote: &str) -> Socket {
        Socket {
            transport: Transport::Tcp,
            local: local.parse().unwrap(),
            remote: remote.parse().unwrap(),
            inode: 1,
            received: 0,
        }
    }

    fn udp(local: &str, remote: &str, received: u64) -> Socket {
        Socket {
            transport: Transport::Udp,
            received,
            ..tcp(local, remote)
        }
    }

    fn routes(a: &[Socket], b: &[Socket]) -> Vec<String> {
        let sockets = BTreeMap::from([("a".into(), a.to_vec()), ("b".into(), b.to_vec())]);
        let text = |route: Bypass| format!("{} {} {}", route.from.unwrap(), route.to, route.address);
        direct_routes(&sockets).into_iter().map(text).collect()
    }

    #[test]
    fn a_connection_is_direct_only_if_nodes_hold_both_ends() {
        let listener = tcp("127.5.0.2:80", UNCONNECTED);
        let server = [listener, tcp("127.5.0.2:80", "127.0.0.1:4000")];
        let direct = tcp("127.0.0.1:4000", "127.5.0.2:80");
        assert_eq!(routes(&[direct], &server), ["a b 127.5.0.2:80"]);
        // The kernel gives the same source port to connections with different destinations.
        let to_proxy = tcp("127.0.0.1:4000", "127.5.1.2:80");
        assert!(routes(&[to_proxy], &server).is_empty());
        assert!(routes(&[to_proxy], &[listener, tcp("127.5.0.2:80", "127.5.255.1:5000")]).is_empty());
    }

    #[test]
    fn a_connection_through_a_service_is_direct() {
        let server = [tcp("0.0.0.0:80", UNCONNECTED), tcp("10.0.0.2:80", "10.0.0.1:4000")];
        let client = tcp("10.0.0.1:4000", "10.96.0.7:80");
        assert_eq!(routes(&[client], &server), ["a b 10.96.0.7:80"]);
    }

    #[test]
    fn udp_counts_once_a_datagram_has_arrived_that_a_node_may_have_sent() {
        let idle = udp("127.5.0.1:90", UNCONNECTED, 0);
        let used = udp("127.5.0.2:90", UNCONNECTED, 1);
        assert_eq!(routes(&[idle], &[used]), ["a b 127.5.0.2:90"]);
        assert!(routes(&[idle], &[idle]).is_empty());
        let dns = udp("10.0.0.1:4000", "10.96.0.10:53", 1);
        assert!(routes(&[dns], &[used]).is_empty());
    }
}
