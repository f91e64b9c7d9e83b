//! The cluster monitor: tests that the pods of its cluster reach the NodePorts of a network's other clusters.
//!
//! The monitors connect to each other, on a path that no fault affects. A monitor exits when it loses another one, and
//! trialnet then ends the run as an infrastructure failure.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};

/// The monitor's port. A client on loopback, such as a port-forward, starts a probe of all other monitors and then gets
/// one byte: 1 if they were reached, otherwise 0.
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
    let watches = args
        .monitors
        .iter()
        .map(|&address| watch(address, move || probe(address)));
    tokio::try_join!(respond(listener, &args.monitors), try_join_all(watches)).map(drop)
}

async fn respond(listener: TcpListener, monitors: &[SocketAddr]) -> io::Result<()> {
    loop {
        let (mut client, from) = listener.accept().await?;
        if from.ip().is_loopback() {
            let probes = monitors.iter().map(|&address| retry(move || probe(address)));
            let is_connected = try_join_all(probes).await.is_ok();
            // The client may have given up.
            drop(client.write_u8(is_connected.into()).await);
        }
    }
}

async fn probe(address: SocketAddr) -> io::Result<()> {
    tokio::time::timeout(INTERVAL, TcpStream::connect(address))
        .await?
        .map(drop)
}

/// Repeats `probe` until it succeeds, at most [`MAX_FAILURES`] times.
async fn retry(mut probe: impl AsyncFnMut() -> io::Result<()>) -> io::Result<()> {
    for _ in 1..MAX_FAILURES {
        let next = tokio::time::sleep(INTERVAL);
        if probe().await.is_ok() {
            return Ok(());
        }
        next.await;
    }
    probe().await
}

/// Waits until `probe` first succeeds. From then on, fails after [`MAX_FAILURES`] consecutive failures.
async fn watch(address: SocketAddr, mut probe: impl AsyncFnMut() -> io::Result<()>) -> io::Result<()> {
    while probe().await.is_err() {
        tokio::time::sleep(INTERVAL / 4).await;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = retry(&mut probe).await {
            return Err(io::Error::other(format!("cannot connect to {address}: {error}")));
        }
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
        let error = watch("192.0.2.1:30000".parse().unwrap(), probe).await.unwrap_err();
        assert_eq!(error.to_string(), "cannot connect to 192.0.2.1:30000: timed out");
        assert_eq!(results.next(), None);
    }
}
