//! The cluster monitor: tests that the pods of its cluster reach the NodePorts of a network's other clusters.
//!
//! The monitors connect to each other, on a path that no fault affects. A monitor exits when it loses another one, and
//! trialnet then ends the run as an infrastructure failure.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

/// The monitor's port. It sends one byte on each connection: 1 once it has reached all other monitors, otherwise 0.
pub const PORT: u16 = 20_000;
/// The interval between two probes, and the timeout of each.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive failed probes after which a cluster is lost. The kernels complete the handshakes, so a
/// monitor that waits for the CPU fails no probe.
const MAX_FAILURES: u32 = 3;

/// Arguments of the subcommand `monitor-clusters`.
#[derive(Clone, Debug, clap::Args)]
pub struct MonitorArgs {
    /// The addresses of the other clusters' monitors
    monitors: Vec<SocketAddr>,
}

/// Probes the other monitors, and responds to their probes and to trialnet.
///
/// # Errors
/// Another monitor is no longer reachable, or the port cannot be bound.
pub async fn serve(args: &MonitorArgs) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let unreached = AtomicUsize::new(args.monitors.len());
    let watches = args
        .monitors
        .iter()
        .map(|&address| watch(address, move || probe(address), &unreached));
    tokio::try_join!(respond(listener, &unreached), try_join_all(watches)).map(drop)
}

async fn respond(listener: TcpListener, unreached: &AtomicUsize) -> io::Result<()> {
    loop {
        let (mut client, _) = listener.accept().await?;
        let is_ready = unreached.load(Ordering::Relaxed) == 0;
        // Another monitor closes its connection without reading.
        drop(client.write_u8(is_ready.into()).await);
    }
}

async fn probe(address: SocketAddr) -> io::Result<()> {
    tokio::time::timeout(INTERVAL, TcpStream::connect(address))
        .await?
        .map(drop)
}

/// Decrements `unreached` when `probe` first succeeds. From then on, fails after [`MAX_FAILURES`] consecutive failures.
async fn watch(
    address: SocketAddr,
    mut probe: impl AsyncFnMut() -> io::Result<()>,
    unreached: &AtomicUsize,
) -> io::Result<()> {
    while probe().await.is_err() {
        tokio::time::sleep(INTERVAL / 4).await;
    }
    unreached.fetch_sub(1, Ordering::Relaxed);
    let mut failures = 0;
    loop {
        let next = tokio::time::sleep(INTERVAL);
        match probe().await {
            Ok(()) => failures = 0,
            Err(_) if failures + 1 < MAX_FAILURES => failures += 1,
            Err(error) => return Err(io::Error::other(format!("cannot connect to {address}: {error}"))),
        }
        next.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_consecutive_failures_after_the_first_success_lose_a_cluster() {
        let mut results = "-----+--+--+---".chars();
        let probe = async || match results.next().unwrap() {
            '+' => Ok(()),
            _ => Err(io::ErrorKind::TimedOut.into()),
        };
        let unreached = AtomicUsize::new(1);
        let error = watch("192.0.2.1:30000".parse().unwrap(), probe, &unreached)
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "cannot connect to 192.0.2.1:30000: timed out");
        assert_eq!((results.next(), unreached.into_inner()), (None, 0));
    }
}
