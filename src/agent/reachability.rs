//! Tests whether a pod can connect to its peers, to tell a blocked network from a chain that does not start.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// Timeout for a DNS lookup, and for each connection.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// The addresses of a peer's pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// A probe listener in the pod, which accepts connections whether or not the node runs.
    pub listener: SocketAddr,
    /// The `host:port` that nodes dial. It is tried second, because the node would log the connection, and it is
    /// needed because a policy may allow only this port.
    pub service: String,
}

/// Returns, for each peer in order, why it cannot be reached; `None` if it can.
pub(crate) async fn test_peers(peers: &[Peer]) -> Vec<Option<String>> {
    join_all(peers.iter().map(|peer| async { test_peer(peer).await.err() })).await
}

async fn test_peer(Peer { listener, service }: &Peer) -> Result<(), String> {
    let resolved = timeout(TIMEOUT, lookup_host(service)).await.ok();
    let address = resolved.and_then(|addresses| addresses.ok()?.next());
    let address = address.ok_or_else(|| format!("the DNS lookup of {service} failed"))?;
    if connect(*listener).await.is_ok() {
        return Ok(());
    }
    connect(address).await
}

async fn connect(address: SocketAddr) -> Result<(), String> {
    match timeout(TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(format!("{address}: {error}")),
        Err(_) => Err(format!("the connection to {address} timed out")),
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{freeze_clock, reserve_port};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn either_address_proves_that_a_peer_is_reachable() {
        let _frozen = freeze_clock();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (open, (_reserved, closed)) = (listener.local_addr().unwrap(), reserve_port());
        let peers = [(open, closed), (closed, open), (closed, closed)].map(|(listener, service)| Peer {
            listener,
            service: service.to_string(),
        });
        let causes = test_peers(&peers).await;
        assert_eq!(causes[..2], [None, None]);
        assert!(causes[2].as_ref().unwrap().contains("refused"), "{causes:?}");
    }
}
