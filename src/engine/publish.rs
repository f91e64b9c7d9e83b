//! Forwards the ports that a scenario publishes on the host's loopback interface.
//!
//! Each connection goes to the node's current endpoint, so a published port outlasts restarts and upgrades.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use trialnet_model::PublishedPort;
use trialnet_model::error::{InfraCode, InfraError};

use crate::clients::HostClients;

/// The pause after a failed `accept`, as when the process has no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The listening sockets of a network's published ports.
pub(crate) struct Listeners(Vec<(TcpListener, PublishedPort)>);

impl Listeners {
    /// Binds the ports, so that one that is taken fails the run before any node starts.
    pub(crate) async fn bind(ports: &[PublishedPort]) -> Result<Self, InfraError> {
        let mut listeners = Vec::new();
        for published in ports {
            let bound = TcpListener::bind(published.address).await;
            let listener = bound.map_err(|error| describe_failure(published, published.address, error))?;
            listeners.push((listener, published.clone()));
            if published.address.ip() != Ipv4Addr::LOCALHOST {
                continue;
            }
            // Some clients resolve `localhost` only to `::1`, and must not reach another program there.
            let address = SocketAddr::from((Ipv6Addr::LOCALHOST, published.address.port()));
            match TcpListener::bind(address).await {
                Ok(listener) => listeners.push((listener, published.clone())),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    return Err(describe_failure(published, address, error));
                }
                Err(error) => tracing::debug!("cannot listen on {address}: {error}"),
            }
        }
        Ok(Self(listeners))
    }

    /// Forwards connections to the `nodes` until the returned tasks are dropped.
    pub(crate) fn forward(self, nodes: &HostClients) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for (listener, published) in self.0 {
            tasks.spawn(accept_clients(listener, published, nodes.clone()));
        }
        tasks
    }
}

fn describe_failure(published: &PublishedPort, address: SocketAddr, error: io::Error) -> InfraError {
    let PublishedPort { node, port, .. } = published;
    let message = format!("cannot publish the port `{port}` of {node} at {address}");
    let help = "stop the program that listens there (`trialnet ps` lists other runs), or change `publish`";
    InfraError::new(InfraCode::Address, message)
        .caused_by(error)
        .with_help(help)
}

async fn accept_clients(listener: TcpListener, published: PublishedPort, nodes: HostClients) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        match nodes.address(&published.node, &published.port) {
            Ok(address) => drop(connections.spawn(forward_connection(client, address))),
            Err(error) => tracing::warn!("cannot forward a connection to {}: {error}", published.address),
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn forward_connection(mut client: TcpStream, to: SocketAddr) -> io::Result<()> {
    let Ok(mut node) = TcpStream::connect(to).await else {
        // Reset the connection, so that the client sees an error rather than EOF.
        return client.set_zero_linger();
    };
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut node).await.map(drop)
}
