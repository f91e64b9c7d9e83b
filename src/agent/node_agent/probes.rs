//! Probes for pods without a supervisor, using UDP and TCP sockets that the node agent opens in the pod's network
//! namespace (Linux).

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::net::{TcpListener, TcpSocket};
use trialnet_model::Ms;
use trialnet_model::link::ProbeBurst;
use trialnet_model::process::RunState;
use trialnet_model::sync::lock;

use super::pods;
use super::protocol::{OpenConnection, Reply};
use crate::udp_probe::ProbeListeners;
use crate::{process_table, sockets, udp_probe};

/// How long the TCP listener accepts connections.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(20);

/// The UDP probe listeners, by pod, because two pods can use the same port.
#[derive(Default)]
pub(super) struct PodProbes(Mutex<BTreeMap<String, ProbeListeners>>);

impl PodProbes {
    /// Opens a UDP probe listener and a TCP listener in a pod.
    pub(super) async fn listen(&self, pod: String) -> io::Result<Reply> {
        let (datagrams, connections) = in_pod_netns(pod.clone(), || {
            let connections = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            connections.set_nonblocking(true)?;
            Ok((udp_probe::socket()?, connections))
        })
        .await?;
        let tcp_port = connections.local_addr()?.port();
        let connections = TcpListener::from_std(connections)?;
        tokio::spawn(async move { drop(tokio::time::timeout(ACCEPT_TIMEOUT, accept(connections)).await) });
        let listeners = {
            let mut all = lock(&self.0);
            all.retain(|_, listeners| !listeners.is_empty());
            all.entry(pod).or_default().clone()
        };
        Ok(Reply::Listening {
            datagrams: listeners.listen(datagrams)?,
            connections: tcp_port,
        })
    }

    /// Closes a pod's UDP listener and returns its counts.
    pub(super) async fn take_counts(&self, pod: String, port: u16) -> io::Result<Reply> {
        let listeners = lock(&self.0).get(&pod).cloned().unwrap_or_default();
        let (counts, overrun) = in_pod_netns(pod, move || listeners.take_counts(port)).await?;
        Ok(Reply::Counts { counts, overrun })
    }
}

/// Accepts connections and closes them immediately.
async fn accept(listener: TcpListener) {
    while listener.accept().await.is_ok() {}
}

/// Sends a probe burst from a pod.
pub(super) async fn send(pod: String, to: &[SocketAddr], sender: u16, burst: ProbeBurst) -> io::Result<Reply> {
    let sockets = in_pod_netns(pod, move || udp_probe::sockets(burst)).await?;
    let begun = Instant::now();
    udp_probe::send(sockets, to, sender, burst).await?;
    Ok(Reply::Sent {
        took: begun.elapsed().into(),
    })
}

/// Reads the byte counters of a pod's connections, then measures the connect time from the pod to each address.
pub(super) async fn probe_connections(pod: String, to: Vec<SocketAddr>, timeout: Ms) -> io::Result<Reply> {
    let count = to.len();
    let (sockets, loopback, open) = in_pod_netns(pod, move || {
        let sockets: io::Result<Vec<_>> = (0..=count).map(|_| TcpSocket::new_v4()).collect();
        // The kernel completes the handshake without a call to `accept`.
        let loopback = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        Ok((sockets?, loopback, sockets::established().ok()))
    })
    .await?;
    let to = to.into_iter().chain([loopback.local_addr()?]);
    let tried = sockets
        .into_iter()
        .zip(to)
        .map(|(socket, to)| connect_time(socket, to, timeout));
    let mut connect_times = join_all(tried).await;
    let loopback = connect_times.pop().flatten();
    let open = open.map(|all| {
        let others = all.into_iter().filter(|one| !one.remote.ip().is_loopback());
        let open = others.map(|one| OpenConnection {
            port: one.local.port(),
            peer: one.remote,
            received: one.received,
        });
        open.collect()
    });
    Ok(Reply::Connections {
        connect_times,
        loopback,
        open,
    })
}

/// Returns the time to connect, which is one round trip; `None` on failure.
async fn connect_time(socket: TcpSocket, to: SocketAddr, timeout: Ms) -> Option<Ms> {
    let begun = Instant::now();
    // A refusal and a timeout both count as unreachable.
    let result = tokio::time::timeout(timeout.duration(), socket.connect(to)).await;
    matches!(result, Ok(Ok(_))).then(|| begun.elapsed().into())
}

/// Returns the oldest process of each container and the container's state, which is paused only if all its processes
/// are. `None` for a container without processes.
pub(super) fn processes(containers: &[String]) -> io::Result<Vec<Option<(u32, RunState)>>> {
    let inspect = |container: &String| {
        let live =
            |pid: u32| Some((pid, process_table::process_status(pid)?.run)).filter(|(_, run)| *run != RunState::Gone);
        let all: Vec<_> = pods::container_pids(container)?.into_iter().filter_map(live).collect();
        let runs = all.iter().any(|(_, run)| *run == RunState::Running);
        let run = if runs { RunState::Running } else { RunState::Paused };
        Ok(all.first().map(|(pid, _)| (*pid, run)))
    };
    containers.iter().map(inspect).collect()
}

/// Runs `act` in a pod's network namespace. Sockets opened there stay in it when used from other threads.
async fn in_pod_netns<T: Send + 'static>(
    pod: String,
    act: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let done = tokio::task::spawn_blocking(move || pods::in_pod_netns(&pod, act)).await;
    done.map_err(io::Error::other).flatten()
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{HANG_GUARD, reserve_port};

    use super::*;

    #[tokio::test]
    async fn connect_time_is_reported_only_for_open_ports() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let socket = || TcpSocket::new_v4().unwrap();
        assert!(connect_time(socket(), to, HANG_GUARD).await.is_some());
        let (_reserved, closed) = reserve_port();
        assert_eq!(connect_time(socket(), closed, HANG_GUARD).await, None);
    }

    #[tokio::test]
    async fn probing_from_a_missing_pod_fails() {
        let pod = || "no-such-pod".to_owned();
        assert!(PodProbes::default().listen(pod()).await.is_err());
        assert!(probe_connections(pod(), Vec::new(), Ms(1)).await.is_err());
        assert_eq!(processes(&["0".repeat(64)]).unwrap(), [None]);
    }
}
