//! Probes for pods without a supervisor: their connections and processes (Linux).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::time::{Instant, timeout_at};
use trialnet_host::process_table;
use trialnet_model::Ms;
use trialnet_model::record::process::ExecutionState;
use trialnet_tasks::join_all;

use super::protocol::{ConnectionReport, OpenConnection};
use crate::net::sockets;
use crate::net::udp_probe::{echo_briefly, in_netns};
use crate::process::pods;

/// Reads the byte counters of a pod's connections, then measures the round-trip time from the pod to each address.
pub(super) async fn probe_connections(pod: String, to: Vec<SocketAddr>, timeout: Ms) -> io::Result<ConnectionReport> {
    let count = to.len();
    let (sockets, loopback, open) = in_netns(Some(pod), move || {
        let sockets: io::Result<Vec<_>> = (0..=count).map(|_| TcpSocket::new_v4()).collect();
        let loopback = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        Ok((sockets?, loopback, sockets::established().ok()))
    })
    .await?;
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, echo_briefly(loopback)?));
    let to = to.into_iter().chain([loopback]);
    let tried = sockets
        .into_iter()
        .zip(to)
        .map(|(socket, to)| round_trip_time(socket.connect(to), timeout));
    let mut connect_times = join_all(tried).await;
    let loopback = connect_times.pop().flatten();
    let open = open.map(|all| {
        let others = all.into_iter().filter(|socket| !socket.remote.ip().is_loopback());
        let open = others.map(|socket| OpenConnection {
            port: socket.local.port(),
            peer: socket.remote,
            received: socket.received,
        });
        open.collect()
    });
    Ok(ConnectionReport {
        connect_times,
        loopback,
        open,
    })
}

/// Returns the shorter of two round trips: connecting, and the echo of a byte. `None` if connecting fails.
///
/// The first may wait for a NetworkPolicy engine, and the second for the listener's process to get the CPU.
async fn round_trip_time(
    connect: impl Future<Output = io::Result<impl AsyncRead + AsyncWrite + Unpin>>,
    timeout: Ms,
) -> Option<Ms> {
    let begun = Instant::now();
    let deadline = begun + timeout.duration();
    // A refusal and a timeout both count as unreachable.
    let mut stream = timeout_at(deadline, connect).await.ok()?.ok()?;
    let connected = Instant::now();
    let connect_time = connected - begun;
    let echo = async {
        stream.write_u8(0).await?;
        stream.read_u8().await
    };
    let shortest = match timeout_at(deadline.min(connected + connect_time), echo).await {
        Ok(Ok(_)) => connect_time.min(connected.elapsed()),
        _ => connect_time,
    };
    Some(shortest.into())
}

/// Returns, for each container, the PID of its oldest process and whether it is running or paused; `None` if it has no
/// process. A container counts as paused only if all its processes are.
pub(super) fn processes(containers: &[String]) -> io::Result<Vec<Option<(u32, ExecutionState)>>> {
    containers
        .iter()
        .map(|container| inspect_container(container))
        .collect()
}

fn inspect_container(container: &str) -> io::Result<Option<(u32, ExecutionState)>> {
    let mut oldest = None;
    let mut state = ExecutionState::Paused;
    for pid in pods::container_pids(container)? {
        if let Some(status) = process_table::process_status(pid)
            && status.run != ExecutionState::Gone
        {
            oldest.get_or_insert(pid);
            if status.run == ExecutionState::Running {
                state = ExecutionState::Running;
            }
        }
    }
    Ok(oldest.map(|pid| (pid, state)))
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{HANG_GUARD, reserve_port};

    use super::*;
    use crate::net::udp_probe::{ProbeListeners, UdpProbe};

    #[tokio::test]
    async fn connect_time_is_reported_only_for_open_ports() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let socket = || TcpSocket::new_v4().unwrap();
        assert!(round_trip_time(socket().connect(to), HANG_GUARD).await.is_some());
        let (_reserved, closed) = reserve_port();
        assert_eq!(round_trip_time(socket().connect(closed), HANG_GUARD).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_policy_engine_or_listener_is_not_a_link_delay() {
        for (connect_time, echo_time) in [(300, 20), (20, 300)] {
            let (near, mut far) = tokio::io::duplex(1);
            let connect = async {
                tokio::time::sleep(Ms(connect_time).duration()).await;
                Ok(near)
            };
            tokio::spawn(async move {
                let byte = far.read_u8().await?;
                tokio::time::sleep(Ms(echo_time).duration()).await;
                far.write_u8(byte).await
            });
            assert_eq!(round_trip_time(connect, HANG_GUARD).await, Some(Ms(20)));
        }
    }

    #[tokio::test]
    async fn probing_from_a_missing_pod_fails() {
        let pod = || "no-such-pod".to_owned();
        assert!(
            ProbeListeners::default()
                .run(UdpProbe::Listen, Some(pod()))
                .await
                .is_err()
        );
        assert!(probe_connections(pod(), Vec::new(), Ms(1)).await.is_err());
        assert_eq!(processes(&["0".repeat(64)]).unwrap(), [None]);
    }
}
