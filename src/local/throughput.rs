//! Measures the throughput between local nodes: trialnet sends test data through the nodes' link proxy, and the proxy
//! forwards it to a socket of trialnet instead of to the node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};
use trialnet_model::NodeName;
use trialnet_model::definition::spec::Addresses;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::link::{DATAGRAM_HEADERS, PacketEvidence, ProbeBurst, wire_size};
use trialnet_tasks::try_join_all;

use super::address;

/// How long a throughput measurement waits to connect, and then for the first byte, before the link counts as broken.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(15);

/// Measures the throughput from the first node of each pair to the second: sends the test data `burst` through their
/// link proxy, and counts the bytes that arrive within the burst's duration after the first byte.
///
/// # Errors
/// If no byte arrives, or the nodes have no link.
pub(super) async fn measure_throughput(
    addresses: &Addresses,
    pairs: &[(NodeName, NodeName)],
    burst: ProbeBurst,
) -> Result<Vec<PacketEvidence>, InfraError> {
    try_join_all(pairs.iter().map(|(from, to)| measure_pair(addresses, from, to, burst))).await
}

async fn measure_pair(
    addresses: &Addresses,
    from: &NodeName,
    to: &NodeName,
    burst: ProbeBurst,
) -> Result<PacketEvidence, InfraError> {
    let (link, dials) = link_address(addresses, from, to)
        .map(|link| (link, true))
        .or_else(|| link_address(addresses, to, from).map(|link| (link, false)))
        .ok_or_else(|| InfraError::new(InfraCode::Io, format!("there is no link between {from} and {to}")))?;
    let measured = async {
        let (client, accepted) = timeout(FIRST_BYTE_TIMEOUT, connect_pair(link))
            .await
            .map_err(|_| timed_out("could not connect over the link"))??;
        let (sender, receiver) = if dials { (client, accepted) } else { (accepted, client) };
        measure(sender, receiver, burst).await
    };
    let failure = format!("cannot measure the throughput from {from} to {to}");
    let Measurement { bytes, took, since } = measured.await.context(InfraCode::Prober, failure)?;
    let size = u64::from(burst.size + DATAGRAM_HEADERS);
    Ok(PacketEvidence {
        from: from.clone(),
        to: to.clone(),
        // Unsent bytes count as queued, not lost.
        sent: burst.count,
        received: u32::try_from(wire_size(bytes) / size).map_or(burst.count, |count| count.min(burst.count)),
        took: took.into(),
        counted: since.into(),
        anomalies: [].into(),
    })
}

fn timed_out(failure: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("{failure} within {FIRST_BYTE_TIMEOUT:?}"),
    )
}

/// Returns the address of a proxy through which `from` dials `to`; `None` if there is no such link.
fn link_address(addresses: &Addresses, from: &str, to: &str) -> Option<SocketAddr> {
    let mut links = addresses.links.iter();
    let (_, address) = links.find(|(link, _)| link.from == from && link.to == to)?;
    Some(*address)
}

/// Opens a connection over a link and returns both of its ends.
async fn connect_pair(link: SocketAddr) -> io::Result<(TcpStream, TcpStream)> {
    let probe = address::throughput_probe(link).ok_or(io::ErrorKind::Unsupported)?;
    let listener = TcpListener::bind((probe.to, 0)).await?;
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(probe.from, listener.local_addr()?.port()))?;
    let client = socket.connect(link).await?;
    let (accepted, _) = listener.accept().await?;
    Ok((client, accepted))
}

struct Measurement {
    bytes: u64,
    /// The estimated time that the bytes took to arrive, without the link's latency.
    took: Duration,
    /// The time from the start of sending to the end of the measurement.
    since: Duration,
}

/// Sends the probe burst and counts the bytes that arrive.
///
/// # Errors
/// If none arrive or the connection fails.
async fn measure(mut sender: TcpStream, mut receiver: TcpStream, burst: ProbeBurst) -> io::Result<Measurement> {
    let all = u64::from(burst.count) * u64::from(burst.size + DATAGRAM_HEADERS);
    let time = burst.spread.unwrap_or_default().duration();
    let began = Instant::now();
    let sending = async {
        let piece = vec![0; 64 << 10];
        let mut left = all;
        while left > 0 {
            let next = usize::try_from(left).map_or(piece.len(), |left| left.min(piece.len()));
            sender.write_all(&piece[..next]).await?;
            left -= next as u64;
        }
        std::future::pending::<io::Result<()>>().await
    };
    let receiving = async {
        let mut buffer = vec![0; 256 << 10];
        let mut bytes = 0;
        // The size and arrival time of the first chunk.
        let mut first = None;
        while bytes < all {
            let until = first.map_or(began + FIRST_BYTE_TIMEOUT, |(_, first)| first + time);
            match timeout_at(until, receiver.read(&mut buffer)).await {
                Ok(Ok(0)) => return Err(io::Error::other("the link proxy closed the connection")),
                Ok(Ok(count)) => bytes += count as u64,
                Ok(Err(error)) => return Err(error),
                Err(_) => break,
            }
            first.get_or_insert_with(|| (bytes, Instant::now()));
        }
        let (piece, first) = first.ok_or_else(|| timed_out("no data arrived over the link"))?;
        let since = began.elapsed();
        // Assume that the first chunk arrived at the same rate as the rest.
        let took = match bytes - piece {
            0 => since,
            rest => first.elapsed().mul_f64(bytes as f64 / rest as f64).min(since),
        };
        Ok(Measurement { bytes, took, since })
    };
    tokio::select! {
        counted = receiving => counted,
        Err(error) = sending => Err(error),
    }
}
