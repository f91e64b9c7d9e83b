//! The proxies through which clients on the host reach the ports of a node, so that a fault can act on one port.
//!
//! They run in trialnet's own process, and end with it, so their faults need no lease.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::link::{LinkId, LinkShape};
use trialnet_model::fault::port::{ClientPlace, PortSample, PortShapes};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName};

use super::{Links, ProbeRoutes, Route, socket_for, unknown_link};

/// The proxies in front of the ports of nodes. Dropping this value closes all their connections.
#[derive(Debug, Default)]
pub struct PortProxies {
    proxies: Mutex<Option<Proxies>>,
    probes: ProbeRoutes,
}

#[derive(Debug)]
struct Proxies {
    links: Links,
    addresses: BTreeMap<LinkId, SocketAddr>,
}

fn link_to(node: &NodeName, port: &str) -> LinkId {
    LinkId {
        // No node has this name.
        from: "the host".into(),
        to: node.to_owned(),
        port: port.to_owned(),
    }
}

impl PortProxies {
    /// Returns the address of the proxy for a named port of a node. The first call opens it at `listen`, whose port may
    /// be 0, with the destination `target`. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// `infra/address` if `listen` is in use.
    pub fn open(
        &self,
        node: &NodeName,
        port: &str,
        listen: SocketAddr,
        target: SocketAddr,
    ) -> Result<SocketAddr, InfraError> {
        let mut proxies = lock(&self.proxies);
        let proxies = proxies.get_or_insert_with(|| Proxies {
            links: Links::new(Handle::current()),
            addresses: BTreeMap::new(),
        });
        let link = link_to(node, port);
        if let Some(address) = proxies.addresses.get(&link) {
            return Ok(*address);
        }
        let route = Route {
            target: (target.ip().to_string(), target.port()),
            source: None,
            throughput_probe: None,
            probes: Arc::clone(&self.probes),
            reached: AtomicBool::new(true),
        };
        let address = proxies.links.add(link.clone(), listen, route)?;
        proxies.addresses.insert(link, address);
        Ok(address)
    }

    /// Sets the faults of all proxies, replacing earlier ones.
    ///
    /// # Errors
    /// If one of the ports has no proxy. Nothing is changed then.
    pub fn set(&self, shapes: &PortShapes) -> Result<(), InfraError> {
        let mut of_links = Vec::new();
        for ((node, port), shape) in shapes {
            of_links.push(LinkShape {
                link: link_to(node, port),
                cut: shape.cut,
                latency: shape.latency,
                jitter: shape.jitter,
                drops: false,
            });
        }
        match &*lock(&self.proxies) {
            Some(proxies) => proxies.links.apply(&of_links, &[]),
            None => of_links.first().map_or(Ok(()), |shape| Err(unknown_link(&shape.link))),
        }
    }

    /// Times the first round trip of a connection to the address that the port's clients use, for at most `limit`.
    ///
    /// The proxy forwards this one connection to the probe itself. So the result depends neither on the port's
    /// protocol, nor on the speed of the node or of a port-forward.
    ///
    /// # Errors
    /// If the port has no proxy, or the connection fails.
    pub async fn probe(&self, node: &NodeName, port: &str, limit: Ms) -> Result<PortSample, InfraError> {
        let link = link_to(node, port);
        let proxy = lock(&self.proxies)
            .as_ref()
            .and_then(|proxies| proxies.addresses.get(&link).copied())
            .ok_or_else(|| unknown_link(&link))?;
        let round_trip = self.time_round_trip(proxy, limit).await;
        Ok(PortSample {
            from: ClientPlace::Host,
            round_trip: round_trip.context(InfraCode::Io, format!("cannot probe the port `{port}` of {node}"))?,
        })
    }

    async fn time_round_trip(&self, proxy: SocketAddr, limit: Ms) -> io::Result<Option<Ms>> {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let client = socket_for(proxy)?;
        client.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        lock(&self.probes).insert(client.local_addr()?, server.local_addr()?);
        let begun = Instant::now();
        let mut client = client.connect(proxy).await?;
        let round_trip = async {
            let (mut accepted, _) = server.accept().await?;
            accepted.write_u8(0).await?;
            client.read_u8().await
        };
        let result = timeout(limit.duration(), round_trip).await.ok().transpose()?;
        Ok(result.map(|_| begun.elapsed().into()))
    }

    /// Closes all proxies and their connections.
    pub fn close(&self) {
        *lock(&self.proxies) = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;
    use trialnet_model::fault::port::PortShape;
    use trialnet_testutil::HANG_GUARD;

    use super::*;

    #[tokio::test]
    async fn a_fault_acts_on_one_port_until_it_is_replaced() {
        let (proxies, any) = (PortProxies::default(), "127.0.0.1:0".parse().unwrap());
        let node = TcpListener::bind(any).await.unwrap();
        let [rpc, _] = ["rpc", "api"].map(|port| {
            proxies
                .open(&"a".into(), port, any, node.local_addr().unwrap())
                .unwrap()
        });
        let set = |shape| proxies.set(&[(("a".into(), "rpc".to_owned()), shape)].into()).unwrap();
        let probe = async |port, limit| proxies.probe(&"a".into(), port, limit).await.unwrap().round_trip;

        set(PortShape::CUT);
        let mut client = TcpStream::connect(rpc).await.unwrap();
        client.write_u8(7).await.unwrap();
        assert_eq!(probe("rpc", Ms(50)).await, None);
        assert!(probe("api", HANG_GUARD).await.is_some());

        set(PortShape {
            latency: Ms(20),
            ..PortShape::default()
        });
        assert!(probe("rpc", HANG_GUARD).await >= Some(Ms(40)));
        // The node gets the client's connection, and none of the probes'.
        assert_eq!(node.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
    }
}
