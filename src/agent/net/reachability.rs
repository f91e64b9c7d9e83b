//! Tests whether a pod can connect to its peers, to tell a blocked network from a chain that does not start.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use trialnet_tasks::join_all;

/// Timeout for a DNS lookup, and for each connection.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// The addresses of a peer's pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The name that nodes dial.
    pub host: String,
    /// A probe listener in the pod, which accepts connections whether or not the node runs.
    pub listener: SocketAddr,
    /// The port that nodes dial. It is tried second, because the node would log the connection, and it is needed
    /// because a policy may allow only this port.
    pub port: u16,
}

/// Blocks until the `names` resolve, but for at most ten seconds, because a fault may have removed a pod. A pod gets
/// its DNS record only after its containers have started, and a node may drop a peer whose name it cannot resolve.
pub(crate) fn wait_for_names(names: &[(String, u16)]) {
    let deadline = Instant::now() + Duration::from_secs(10);
    for name in names {
        while name.to_socket_addrs().is_err() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Returns, for each peer in order, why it cannot be reached; `None` if it can.
pub(crate) async fn test_peers(peers: &[Peer]) -> Vec<Option<String>> {
    join_all(peers.iter().map(|peer| async { test_peer(peer).await.err() })).await
}

async fn test_peer(Peer { host, listener, port }: &Peer) -> Result<(), String> {
    if !matches!(timeout(TIMEOUT, lookup_host((host.as_str(), *port))).await, Ok(Ok(_))) {
        return Err(format!("the DNS lookup of {host} failed"));
    }
    let Err(to_listener) = connect(*listener).await else {
        return Ok(());
    };
    let node = SocketAddr::new(listener.ip(), *port);
    match connect(node).await {
        Err(to_node) if is_blocked(to_listener.kind(), to_node.kind()) => Err(format!("{node}: {to_node}")),
        _ => Ok(()),
    }
}

/// Returns whether a path is blocked, given why the connections to the probe listener and to the node have failed.
///
/// If the policy engine drops packets, as the first failure shows, a refusal comes from a node that is not listening.
fn is_blocked(to_listener: io::ErrorKind, to_node: io::ErrorKind) -> bool {
    (to_listener, to_node) != (io::ErrorKind::TimedOut, io::ErrorKind::ConnectionRefused)
}

pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    match timeout(TIMEOUT, TcpStream::connect(address)).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the connection timed out")),
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, TimedOut};

    use trialnet_testutil::{freeze_clock, reserve_port};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn either_port_proves_that_a_peer_is_reachable() {
        let _frozen = freeze_clock();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (open, (_reserved, closed)) = (listener.local_addr().unwrap(), reserve_port());
        let peers = [(open, closed), (closed, open), (closed, closed)].map(|(listener, node)| Peer {
            host: node.ip().to_string(),
            listener,
            port: node.port(),
        });
        let causes = test_peers(&peers).await;
        assert_eq!(causes[..2], [None, None]);
        assert!(causes[2].as_ref().unwrap().contains("refused"), "{causes:?}");
    }

    #[test]
    fn a_node_that_does_not_listen_on_an_allowed_port_is_not_blocked() {
        assert!(!is_blocked(TimedOut, ConnectionRefused));
        assert!(is_blocked(TimedOut, TimedOut) && is_blocked(ConnectionRefused, ConnectionRefused));
    }
}
