//! Finds out whether local nodes connect through their link proxies or bypass them, from this host's socket table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use trialnet_agent::net::socket_owners;
use trialnet_model::NodeName;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::fault::link::LinkId;
use trialnet_model::record::traffic::{Bypass, Socket, Traffic, Transport, direct_routes};

use super::address::{link_source, port_address, probe_source, throughput_probe};

/// How many closed connections directly to a node's peer-to-peer port show that the link proxies were bypassed. A
/// smaller number may come from a start script that waits for the port to open.
const CLOSED_CONNECTIONS: usize = 3;

/// The (local, remote) addresses of connections that do not belong to this run and must be ignored. The kernel lists
/// closed connections for a minute, including those of an earlier run that used the same addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct Baseline(BTreeSet<(SocketAddr, SocketAddr)>);

impl Baseline {
    /// Records all of this host's current connections. Call it before any node has started. Blocks.
    pub(super) fn read() -> Self {
        let sockets = socket_owners::socket_table().into_iter().flatten();
        let connections = sockets.filter(Socket::is_connected);
        Self(connections.map(|socket| (socket.local, socket.remote)).collect())
    }
}

/// Returns which link proxies are in use and which connections bypass them; `None` if sockets cannot be listed. `roots`
/// maps the PIDs of the nodes' main processes to node names. Connections in `baseline` are ignored. Blocks.
pub(super) fn read(addresses: &Addresses, roots: &BTreeMap<u32, NodeName>, baseline: &Baseline) -> Option<Traffic> {
    let mut sockets = socket_owners::socket_table()?;
    sockets.retain(|socket| !baseline.0.contains(&(socket.local, socket.remote)));
    let mut by_node: BTreeMap<NodeName, Vec<Socket>> = BTreeMap::new();
    for (root, own) in socket_owners::held_by(&roots.keys().copied().collect(), &sockets) {
        by_node.entry(roots[&root].clone()).or_default().extend(own);
    }
    Some(classify(addresses, &sockets, &by_node))
}

/// Whether the connection from `client` to `server` is one of trialnet's probes.
fn is_probe(client: SocketAddr, server: SocketAddr) -> bool {
    [probe_source(server), throughput_probe(server).map(|probe| probe.from)].contains(&Some(client.ip()))
}

fn classify(addresses: &Addresses, sockets: &[Socket], by_node: &BTreeMap<NodeName, Vec<Socket>>) -> Traffic {
    let proxies: BTreeMap<SocketAddr, &LinkId> = addresses.links.iter().map(|(link, at)| (*at, link)).collect();
    let mut traffic = Traffic {
        proxied: BTreeSet::new(),
        bypasses: direct_routes(by_node),
    };
    for socket in sockets {
        for end in [socket.local, socket.remote] {
            if let Some(&link) = proxies.get(&end)
                && socket.client_of(end).is_some_and(|client| !is_probe(client, end))
            {
                traffic.proxied.insert(link.clone());
            }
        }
    }
    // Peer exchange passes on the addresses of proxies, and any local process can reach those of other links.
    for (node, own) in by_node {
        for socket in own.iter().filter(|socket| socket.transport == Transport::Tcp) {
            if let Some(link) = proxies.get(&socket.remote)
                && link.from != *node
                && link.to != *node
            {
                traffic.bypasses.push(Bypass {
                    from: Some(node.clone()),
                    to: link.to.clone(),
                    transport: Transport::Tcp,
                    address: socket.remote,
                });
            }
        }
    }
    let proxy_sources: BTreeSet<_> = addresses.nodes.values().filter_map(|at| link_source(at.ip)).collect();
    let dialled: BTreeSet<_> = addresses.links.keys().map(|link| (&link.to, &link.port)).collect();
    for (node, port) in dialled {
        let Ok(address) = port_address(addresses, node, port) else {
            continue;
        };
        // Trialnet dials the node's other ports itself.
        let ports = addresses.nodes.get(node).into_iter().flat_map(|at| at.ports.values());
        if ports.filter(|number| **number == address.port()).count() > 1 {
            continue;
        }
        let clients: BTreeSet<SocketAddr> = sockets
            .iter()
            .filter(|socket| socket.inode == 0)
            .filter_map(|socket| socket.client_of(address))
            .filter(|client| !is_probe(*client, address) && !proxy_sources.contains(&client.ip()))
            .collect();
        if clients.len() >= CLOSED_CONNECTIONS {
            traffic.bypasses.push(Bypass {
                from: None,
                to: node.clone(),
                transport: Transport::Tcp,
                address,
            });
        }
    }
    traffic
}

#[cfg(test)]
mod tests {
    use trialnet_model::definition::spec::NodeAddresses;

    use super::*;

    const UNCONNECTED: &str = "0.0.0.0:0";

    fn tcp(local: &str, remote: &str) -> Socket {
        let (local, remote) = (local.parse().unwrap(), remote.parse().unwrap());
        Socket {
            transport: Transport::Tcp,
            local,
            remote,
            inode: 1,
            received: 0,
        }
    }

    const PROXY: &str = "127.5.1.2:80";
    const NODE: &str = "127.5.0.2:80";

    /// Classifies the sockets of a network in which `a` dials `b`. The node `holder` owns all of them.
    fn classified(holder: &str, sockets: &[Socket]) -> Traffic {
        let node = |last: u8| NodeAddresses {
            ip: [127, 5, 0, last].into(),
            host: String::new(),
            ports: BTreeMap::from([("p2p".to_owned(), 80)]),
            advertised: BTreeMap::new(),
            volumes: BTreeMap::new(),
        };
        let link = LinkId {
            from: "a".into(),
            to: "b".into(),
            port: "p2p".to_owned(),
        };
        let addresses = Addresses {
            nodes: BTreeMap::from([("a".into(), node(1)), ("b".into(), node(2))]),
            links: BTreeMap::from([(link, PROXY.parse().unwrap())]),
            ..Addresses::default()
        };
        let by_node = BTreeMap::from([(holder.into(), sockets.to_vec())]);
        classify(&addresses, sockets, &by_node)
    }

    #[test]
    fn only_the_nodes_connections_use_a_link() {
        let own = [
            tcp(PROXY, UNCONNECTED),
            tcp("127.5.0.255:4000", PROXY),
            tcp(PROXY, "127.5.255.255:4000"),
        ];
        assert_eq!(classified("a", &own), Traffic::default());
        let used = classified("a", &[tcp("127.0.0.1:4000", PROXY)]);
        assert_eq!((used.proxied.len(), used.bypasses.len()), (1, 0));
    }

    #[test]
    fn the_proxy_of_another_link_is_a_bypass() {
        let traffic = classified("c", &[tcp("127.0.0.1:4000", PROXY)]);
        assert_eq!(traffic.bypasses[0].from.as_deref(), Some("c"));
    }

    #[test]
    fn closed_connections_are_a_bypass_unless_trialnet_opened_them() {
        let bypasses = |source: &str| {
            let closed = |port| Socket {
                inode: 0,
                ..tcp(&format!("{source}:{port}"), NODE)
            };
            classified("a", &[4000, 4001, 4002].map(closed)).bypasses.len()
        };
        assert_eq!(["127.0.0.1", "127.5.255.1", "127.5.0.255"].map(bypasses), [1, 0, 0]);
    }
}
