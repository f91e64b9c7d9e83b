//! Measures how much passes from node to node of a run on this machine: by bytes of trialnet's own, which go over the nodes' links like theirs,
//! and are led back to who sends them.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};
use trialnet_model::NodeName;
use trialnet_model::error::Trouble;
use trialnet_model::link::{DATAGRAM_HEADERS, PROBER, PacketEvidence, Volley, in_packets};
use trialnet_model::spec::Addresses;

use super::{address, trouble};

/// How long the first byte may take: no link that carries bytes is slower.
const FIRST: Duration = Duration::from_secs(15);

/// Sends as much as the volley says from the first node of each pair to the second, and counts what arrives in its time, which runs from the
/// first byte on.
///
/// # Errors
/// Nothing came over a link, or there is none between the nodes.
pub(super) async fn flood(
    addresses: &Addresses,
    pairs: &[(NodeName, NodeName)],
    volley: Volley,
) -> Result<Vec<PacketEvidence>, Trouble> {
    let one = async |(from, to): &(NodeName, NodeName)| {
        let (way, dials) = way(addresses, from, to)
            .map(|way| (way, true))
            .or_else(|| way(addresses, to, from).map(|way| (way, false)))
            .ok_or_else(|| trouble("infra/io", "a link of the plan", format!("{from} and {to} have none")))?;
        let unseen = |seen: String| trouble(PROBER, format!("bytes from {from} to {to} counted"), seen);
        let ends = timeout(FIRST, ends(way)).await;
        let (client, accepted) = ends
            .map_err(|_| unseen(format!("no connection over the link in {FIRST:?}")))?
            .map_err(|error| unseen(error.to_string()))?;
        let (sender, receiver) = if dials { (client, accepted) } else { (accepted, client) };
        let counted = count(sender, receiver, volley).await;
        let Counted { bytes, took, since } = counted.map_err(unseen)?;
        let size = u64::from(volley.size + DATAGRAM_HEADERS);
        Ok(PacketEvidence {
            from: from.clone(),
            to: to.clone(),
            // Whatever has not left waits for its turn.
            sent: volley.count,
            received: u32::try_from(in_packets(bytes) / size).map_or(volley.count, |count| count.min(volley.count)),
            took: took.into(),
            counted: since.into(),
        })
    };
    try_join_all(pairs.iter().map(one)).await
}

/// Where the first node reaches the second.
fn way(addresses: &Addresses, from: &str, to: &str) -> Option<SocketAddr> {
    let mut links = addresses.links.iter();
    let (_, address) = links.find(|(link, _)| link.from == from && link.to == to)?;
    Some(*address)
}

/// Both ends of a new connection over a link.
async fn ends(link: SocketAddr) -> std::io::Result<(TcpStream, TcpStream)> {
    let meter = address::meter(link).ok_or(std::io::ErrorKind::Unsupported)?;
    let listener = TcpListener::bind((meter.to, 0)).await?;
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::new(meter.from, listener.local_addr()?.port()))?;
    let client = socket.connect(link).await?;
    let (accepted, _) = listener.accept().await?;
    Ok((client, accepted))
}

struct Counted {
    bytes: u64,
    /// In which time they came.
    took: Duration,
    /// Since the first one left.
    since: Duration,
}

/// Counts what arrives.
///
/// # Errors
/// Nothing does.
async fn count(mut sender: TcpStream, mut receiver: TcpStream, volley: Volley) -> Result<Counted, String> {
    let all = u64::from(volley.count) * u64::from(volley.size + DATAGRAM_HEADERS);
    let time = volley.spread.unwrap_or_default().duration();
    let began = Instant::now();
    let sending = async {
        let (piece, mut left) = (vec![0; 64 << 10], all);
        while left > 0 {
            let next = usize::try_from(left).map_or(piece.len(), |left| left.min(piece.len()));
            sender.write_all(&piece[..next]).await?;
            left -= next as u64;
        }
        std::future::pending::<std::io::Result<()>>().await
    };
    let receiving = async {
        let mut buffer = vec![0; 256 << 10];
        // The first piece, and when it was there.
        let (mut bytes, mut first) = (0, None);
        while bytes < all {
            let until = first.map_or(began + FIRST, |(_, first)| first + time);
            match timeout_at(until, receiver.read(&mut buffer)).await {
                Ok(Ok(0)) => return Err("the connection ended".to_owned()),
                Ok(Ok(count)) => bytes += count as u64,
                Ok(Err(error)) => return Err(error.to_string()),
                Err(_) => break,
            }
            first.get_or_insert_with(|| (bytes, Instant::now()));
        }
        let (piece, first) = first.ok_or_else(|| format!("none came in {FIRST:?}"))?;
        let since = began.elapsed();
        // The first piece was on its way as long as any other of its size.
        let took = match bytes - piece {
            0 => since,
            rest => first.elapsed().mul_f64(bytes as f64 / rest as f64).min(since),
        };
        Ok(Counted { bytes, took, since })
    };
    tokio::select! {
        counted = receiving => counted,
        Err(error) = sending => Err(error.to_string()),
    }
}
