//! Tests whether a cluster enforces NetworkPolicies, with a client and a server in two pods.
//!
//! The server listens on two ports, and the pods' policy allows only one. A failed connection alone would prove
//! nothing, so it counts only between two that succeed on the allowed port.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::reachability::connect;

/// The name of the subcommand.
pub const SUBCOMMAND: &str = "probe-policy";
/// The port that the policy allows.
pub const ALLOWED_PORT: u16 = 20_000;
const DENIED_PORT: u16 = 20_001;
/// The client's error if it kept reaching the port that the policy denies.
pub const NOT_ENFORCED: &str = "the denied port accepts connections";
/// How many attempts in a row must be blocked. One may fail because a packet was lost.
const BLOCKED_ATTEMPTS: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Arguments of the subcommand `probe-policy`.
#[derive(Clone, Debug, clap::Args)]
pub struct PolicyProbeArgs {
    /// The address of the server's pod; without it, this process is the server
    server: Option<IpAddr>,
    /// How many seconds the cluster may take to apply the policy to the new pods
    #[arg(long, default_value_t = 0)]
    within: u64,
}

/// Runs the server until it is terminated, or the client until it has seen the policy in effect.
///
/// # Errors
/// [`NOT_ENFORCED`]; the error of the connection to the allowed port; or that of a port that cannot be bound.
pub async fn run(args: &PolicyProbeArgs) -> io::Result<()> {
    let Some(ip) = args.server else {
        // The denied port comes first, so that it is open whenever the allowed one is.
        let denied = listen(DENIED_PORT).await?;
        let allowed = listen(ALLOWED_PORT).await?;
        loop {
            tokio::select! {
                _ = denied.accept() => {}
                _ = allowed.accept() => {}
            }
        }
    };
    let [allowed, denied] = [ALLOWED_PORT, DENIED_PORT].map(|port| SocketAddr::new(ip, port));
    wait_until_blocked(allowed, denied, Duration::from_secs(args.within)).await
}

async fn listen(port: u16) -> io::Result<TcpListener> {
    let any: [SocketAddr; 2] = [
        (Ipv6Addr::UNSPECIFIED, port).into(),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    ];
    TcpListener::bind(any.as_slice()).await
}

async fn wait_until_blocked(allowed: SocketAddr, denied: SocketAddr, within: Duration) -> io::Result<()> {
    let deadline = Instant::now() + within;
    let mut blocked = 0;
    loop {
        let error = match connect(allowed).await {
            Ok(_) if blocked == BLOCKED_ATTEMPTS => return Ok(()),
            Ok(_) if connect(denied).await.is_err() => {
                blocked += 1;
                continue;
            }
            Ok(_) => io::Error::other(NOT_ENFORCED),
            Err(error) => io::Error::other(format!("cannot connect to {allowed}: {error}")),
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        blocked = 0;
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{freeze_clock, reserve_port};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_policy_is_enforced_only_if_the_allowed_port_alone_accepts_connections() {
        let _frozen = freeze_clock();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (open, (_reserved, closed)) = (listener.local_addr().unwrap(), reserve_port());
        let probe = |allowed, denied| wait_until_blocked(allowed, denied, Duration::ZERO);

        probe(open, closed).await.unwrap();
        assert_eq!(probe(open, open).await.unwrap_err().to_string(), NOT_ENFORCED);
        let unreachable = probe(closed, closed).await.unwrap_err().to_string();
        assert!(unreachable.starts_with("cannot connect to"), "{unreachable}");
    }
}
