//! Faults on the ports of local nodes.
//!
//! A node that may get one has a second IP address as its `host`, at which a proxy listens for each port. Commands and
//! services use that address. Trialnet's own requests and the link proxies go to the node's `ip`.

use std::net::{IpAddr, SocketAddr};

use tokio::net::UdpSocket;
use trialnet_agent::net::relay::forward_udp;
use trialnet_backend::{BoxFuture, Clients, unsupported};
use trialnet_model::definition::spec::{Addresses, NodeRequest};
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::fault::port::{PortSample, PortShapes};
use trialnet_model::sync::lock;
use trialnet_model::{Ms, NodeName};

use super::Local;
use super::address::{client_ip, port_address};

impl Local {
    /// Opens the proxies of the nodes whose ports may get a fault, and makes their address these nodes' `host`.
    pub(super) async fn open_port_proxies(
        &self,
        requests: &[NodeRequest],
        addresses: &mut Addresses,
    ) -> Result<(), InfraError> {
        let shared = &self.shared;
        for NodeRequest { node, ports, .. } in requests {
            let Some(own) = addresses.nodes.get_mut(node) else {
                continue;
            };
            if !shared.options.port_fault_nodes.contains(node) {
                continue;
            }
            let ip = require_client_ip(own.ip)?;
            own.host = ip.to_string();
            // A port that is bound on all addresses is at the new one already.
            for port in ports.iter().filter(|port| !port.wildcard_bind) {
                let target = SocketAddr::new(own.ip, own.ports[&*port.name]);
                let listen = SocketAddr::new(ip, target.port());
                shared.port_proxies.open(node, &port.name, listen, target)?;
                let socket = UdpSocket::bind(listen).await;
                let socket = socket.context(InfraCode::Address, format!("cannot bind {listen} for {node}"))?;
                lock(&shared.udp_relays).spawn(forward_udp(socket, target));
            }
        }
        Ok(())
    }

    pub(super) fn close_port_proxies(&self) {
        self.shared.port_proxies.close();
        lock(&self.shared.udp_relays).abort_all();
    }
}

fn require_client_ip(node: IpAddr) -> Result<IpAddr, InfraError> {
    client_ip(node).ok_or_else(|| unsupported("inject a fault on a port without additional loopback addresses"))
}

impl Clients for Local {
    fn host_address(&self, node: &NodeName, port: &str) -> Result<SocketAddr, InfraError> {
        let direct = port_address(self.addresses(), node, port)?;
        Ok(SocketAddr::new(require_client_ip(direct.ip())?, direct.port()))
    }

    fn set_port_faults<'a>(&'a self, shapes: &'a PortShapes) -> BoxFuture<'a, Result<(), InfraError>> {
        Box::pin(async move { self.shared.port_proxies.set(shapes) })
    }

    fn probe_port<'a>(
        &'a self,
        node: &'a NodeName,
        port: &'a str,
        timeout: Ms,
    ) -> BoxFuture<'a, Result<Vec<PortSample>, InfraError>> {
        Box::pin(async move { Ok(vec![self.shared.port_proxies.probe(node, port, timeout).await?]) })
    }
}
