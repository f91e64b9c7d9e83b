//! Probes links independently of the fault injector, using trialnet's own connections and the kernel's byte counters
//! for the nodes' connections.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;
use trialnet_model::Ms;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::link::{LinkEvidence, LinkId, LinkProbeOptions};
use trialnet_model::record::traffic::Socket;
use trialnet_tasks as tasks;

use super::proxy::connect;

/// The maximum number of links probed concurrently, which limits file descriptor use.
const MAX_CONCURRENT_PROBES: usize = 200;

/// A function that returns the source IP from which to probe a given address; `None` lets the OS choose. The source IP
/// distinguishes probe connections from the nodes' connections.
pub(crate) type Source = fn(SocketAddr) -> Option<IpAddr>;

/// The addresses and handshake bytes needed to test whether data crosses the link from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkProbe {
    /// The dialing node, dialed node and port name of the link to probe.
    pub link: LinkId,
    /// The address that the dialing node connects to.
    pub address: SocketAddr,
    /// The dialed node's own `host:port`. The probe also connects there, bypassing the link's faults, to get a time for
    /// comparison. `None` skips that connection.
    pub direct: Option<String>,
    /// The handshake bytes that make the dialed node respond.
    pub handshake: Vec<u8>,
    /// Identifies the link's connections at the dialed node, to read their byte counters: the node's listen address and
    /// the source IP that the node sees. `None` if the node's sockets cannot be inspected.
    pub accepts: Option<(SocketAddr, IpAddr)>,
}

impl LinkProbe {
    /// Creates the probe of a link whose proxy is at `address` and whose dialed node is at `direct`.
    #[must_use]
    pub fn new(link: &LinkId, address: SocketAddr, direct: String, options: &LinkProbeOptions) -> Self {
        Self {
            link: link.clone(),
            address,
            direct: options.baseline.then_some(direct),
            handshake: link.find_handshake(&options.handshakes).cloned().unwrap_or_default(),
            accepts: None,
        }
    }
}

/// Probes each link: reads the byte counters of its open connections, then measures the time to the first byte on a new
/// connection. That takes `timeout` on a cut link, so two readings of its counters are at least that far apart.
///
/// # Errors
/// Only on an internal failure; an unresponsive link is a valid result.
pub async fn probe_links(probes: Vec<LinkProbe>, source: Source, timeout: Ms) -> Result<Vec<LinkEvidence>, InfraError> {
    let connections = tasks::spawn_blocking(move || connections(source)).await;
    let connections = connections.context(InfraCode::Internal, "cannot list the open connections")?;
    let attempts = probes.into_iter().map(|probe| {
        let all = connections.as_deref();
        let open = all.map(|all| received_by_dialer(all, probe.address));
        let accepted = all
            .zip(probe.accepts)
            .map(|(all, ends)| received_by_listener(all, ends));
        async move {
            let direct = async {
                let address = tokio::net::lookup_host(probe.direct.as_deref()?).await.ok()?.next()?;
                time_to_first_byte(address, source(address), &probe.handshake, timeout).await
            };
            let over_link = time_to_first_byte(probe.address, source(probe.address), &probe.handshake, timeout);
            let (first_byte, baseline) = tokio::join!(over_link, direct);
            LinkEvidence {
                link: probe.link,
                first_byte,
                baseline,
                open,
                accepted,
            }
        }
    });
    Ok(stream::iter(attempts).buffered(MAX_CONCURRENT_PROBES).collect().await)
}

/// Returns how many bytes each connection to `address` has received, by the connection's local port.
fn received_by_dialer(all: &[Socket], address: SocketAddr) -> BTreeMap<u16, u64> {
    let matching = all.iter().filter(|socket| socket.remote == address);
    matching.map(|socket| (socket.local.port(), socket.received)).collect()
}

/// Returns how many bytes each connection that `listener` accepted from the IP `from` has received, by its remote port.
fn received_by_listener(all: &[Socket], (listener, from): (SocketAddr, IpAddr)) -> BTreeMap<u16, u64> {
    let matching = all
        .iter()
        .filter(|socket| socket.local == listener && socket.remote.ip() == from);
    matching.map(|socket| (socket.remote.port(), socket.received)).collect()
}

/// Connects, sends the handshake, and returns the time to the first response byte; `None` if none arrives in time.
async fn time_to_first_byte(address: SocketAddr, source: Option<IpAddr>, handshake: &[u8], timeout: Ms) -> Option<Ms> {
    let began = Instant::now();
    let wait = async {
        let mut stream = connect(address, source).await?;
        stream.write_all(handshake).await?;
        stream.read_u8().await
    };
    // Refused, closed and timed out all mean that no data crosses the link.
    let result = tokio::time::timeout(timeout.duration(), wait).await;
    matches!(result, Ok(Ok(_))).then(|| began.elapsed().into())
}

/// Returns all established TCP connections except those of link probes; `None` if they cannot be listed.
fn connections(source: Source) -> Option<Vec<Socket>> {
    #[cfg(target_os = "linux")]
    {
        let mut all = super::sockets::established().ok()?;
        all.retain(|socket| source(socket.remote).is_none_or(|probe| socket.local.ip() != probe));
        Some(all)
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _: Source = source;
        None
    }
}

// Open connections can be listed on Linux only.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::net::TcpSocket;
    use trialnet_testutil::HANG_GUARD;

    use super::*;

    #[tokio::test]
    async fn probe_reports_first_byte_time_and_byte_counters() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let link = LinkId {
            from: "a".into(),
            to: "b".into(),
            port: "p2p".to_owned(),
        };
        let probe = LinkProbe {
            link,
            address,
            direct: Some(address.to_string()),
            handshake: b"?".to_vec(),
            accepts: Some((address, address.ip())),
        };
        let run_probe = async |limit| probe_links(vec![probe.clone()], |_| None, limit).await.unwrap();
        let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"12345").await.unwrap();
        client.read_exact(&mut [0; 5]).await.unwrap();
        client.write_all(b"123").await.unwrap();
        server.read_exact(&mut [0; 3]).await.unwrap();

        let unanswered = run_probe(Ms(50)).await;
        assert_eq!((unanswered[0].first_byte, unanswered[0].baseline), (None, None));
        let port = client.local_addr().unwrap().port();
        let open = unanswered[0]
            .open
            .as_ref()
            .expect("this test needs a kernel with sock_diag");
        assert_eq!(open.get(&port), Some(&5));
        assert_eq!(unanswered[0].accepted.as_ref().unwrap().get(&port), Some(&3));
        let greeter = tasks::spawn(async move {
            // The backlog still holds the earlier probe's closed connections, so keep accepting.
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                tasks::spawn(async move {
                    // Respond only after the handshake.
                    if matches!(stream.read_u8().await, Ok(b'?')) {
                        drop(stream.write_all(b"x").await);
                    }
                    stream.read_u8().await
                });
            }
        });
        let answered = run_probe(HANG_GUARD).await;
        assert!(answered[0].first_byte.is_some() && answered[0].baseline.is_some());
        greeter.abort();
    }

    #[tokio::test]
    async fn probe_connections_are_not_counted_as_node_connections() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let source: Source = |_| Some(IpAddr::from([127, 77, 255, 255]));
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.77.255.255:0".parse().unwrap()).unwrap();
        let _open = socket.connect(address).await.unwrap();
        let all = connections(source).expect("this test needs a kernel with sock_diag");
        assert_eq!(received_by_dialer(&all, address), BTreeMap::new());
        assert_eq!(received_by_dialer(&connections(|_| None).unwrap(), address).len(), 1);
    }
}
