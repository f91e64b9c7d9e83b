//! The cluster monitor: tests that the pods of its cluster reach the NodePorts of a network's other clusters.
//!
//! The monitors connect to each other, on a path that no fault affects. A monitor exits when it loses another one, and
//! trialnet then ends the run as an infrastructure failure.

use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

/// The monitor's port. A client on loopback, such as a port-forward, starts a probe of all other monitors and then gets
/// one byte: [`DISCONNECTED`], [`CONNECTED`] or [`RECONNECTED`].
pub const PORT: u16 = 20_000;
/// Another monitor was not reached.
pub const DISCONNECTED: u8 = 0;
/// All other monitors were reached.
pub const CONNECTED: u8 = 1;
/// All other monitors were reached, but a probe failed in the last ten seconds.
pub const RECONNECTED: u8 = 2;
/// How long a short outage may delay the nodes, whose TCP connections back off.
const RECENT_FAILURE_WINDOW: Duration = Duration::from_secs(10);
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
    let last_failure = Cell::new(None);
    let watches = args
        .monitors
        .iter()
        .map(|&address| watch(address, move || probe(address), &last_failure));
    tokio::try_join!(respond(listener, &args.monitors, &last_failure), try_join_all(watches)).map(drop)
}

async fn respond(
    listener: TcpListener,
    monitors: &[SocketAddr],
    last_failure: &Cell<Option<Instant>>,
) -> io::Result<()> {
    loop {
        let (mut client, from) = listener.accept().await?;
        if from.ip().is_loopback() {
            let probes = monitors.iter().map(|&address| retry(move || probe(address)));
            let status = match try_join_all(probes).await {
                Err(_) => DISCONNECTED,
                Ok(_)
                    if last_failure
                        .get()
                        .is_some_and(|at| at.elapsed() < RECENT_FAILURE_WINDOW) =>
                {
                    RECONNECTED
                }
                Ok(_) => CONNECTED,
            };
            // The client may have given up.
            drop(client.write_u8(status).await);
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

/// Waits until `probe` first succeeds. From then on, stores the time of each failure in `last_failure`, and fails after
/// [`MAX_FAILURES`] in a row.
async fn watch(
    address: SocketAddr,
    mut probe: impl AsyncFnMut() -> io::Result<()>,
    last_failure: &Cell<Option<Instant>>,
) -> io::Result<()> {
    while probe().await.is_err() {
        tokio::time::sleep(INTERVAL / 4).await;
    }
    loop {
        tokio::time::sleep(INTERVAL).await;
        let recorded = async || probe().await.inspect_err(|_| last_failure.set(Some(Instant::now())));
        if let Err(error) = retry(recorded).await {
            return Err(io::Error::other(format!("cannot connect to {address}: {error}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_single_failure_is_remembered_unless_it_precedes_the_first_success() {
        for (results, is_remembered) in [("--+", false), ("+-+", true)] {
            let mut results = results.chars();
            let probe = async || match results.next() {
                Some('-') => Err(io::ErrorKind::TimedOut.into()),
                _ => Ok(()),
            };
            let last_failure = Cell::new(None);
            let watching = watch("192.0.2.1:30000".parse().unwrap(), probe, &last_failure);
            tokio::time::timeout(RECENT_FAILURE_WINDOW, watching).await.unwrap_err();
            assert_eq!(last_failure.get().is_some(), is_remembered);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_consecutive_failures_after_the_first_success_lose_a_cluster() {
        let mut results = "-----+--+--+---".chars();
        let probe = async || match results.next().unwrap() {
            '+' => Ok(()),
            _ => Err(io::ErrorKind::TimedOut.into()),
        };
        let error = watch("192.0.2.1:30000".parse().unwrap(), probe, &Cell::default())
            .await
            .unwrap_err();
        assert_eq!(error.to_string(), "cannot connect to 192.0.2.1:30000: timed out");
        assert_eq!(results.next(), None);
    }
}
