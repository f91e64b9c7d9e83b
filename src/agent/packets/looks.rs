//! Linux: what can be seen from within pods that have no supervisor: by datagrams and connections of the agent's own, which are in the pods' network
//! namespaces.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::net::{TcpListener, TcpSocket};
use trialnet_model::Ms;
use trialnet_model::link::Volley;
use trialnet_model::process::RunState;
use trialnet_model::sync::lock;

use super::pods;
use super::protocol::{Open, Reply};
use crate::datagrams::Ears;
use crate::{datagrams, sockets, table};

/// For how long anybody may connect.
const GREETS: Duration = Duration::from_secs(20);

/// The ports at which datagrams are counted, by pod: two pods may have the same.
#[derive(Default)]
pub(super) struct Looks(Mutex<BTreeMap<String, Ears>>);

impl Looks {
    /// Listens in a pod.
    pub(super) async fn listen(&self, pod: String) -> io::Result<Reply> {
        let (datagrams, connections) = within(pod.clone(), || {
            let connections = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            connections.set_nonblocking(true)?;
            Ok((datagrams::socket()?, connections))
        })
        .await?;
        let greeting = connections.local_addr()?.port();
        let connections = TcpListener::from_std(connections)?;
        tokio::spawn(async move { drop(tokio::time::timeout(GREETS, accept(connections)).await) });
        let ears = {
            let mut all = lock(&self.0);
            all.retain(|_, ears| !ears.is_empty());
            all.entry(pod).or_default().clone()
        };
        Ok(Reply::Listens {
            datagrams: ears.listen(datagrams)?,
            connections: greeting,
        })
    }

    /// What came to a port of a pod.
    pub(super) async fn heard(&self, pod: String, port: u16) -> io::Result<Reply> {
        let ears = lock(&self.0).get(&pod).cloned().unwrap_or_default();
        let (counts, overrun) = within(pod, move || ears.heard(port)).await?;
        Ok(Reply::Heard { counts, overrun })
    }
}

/// Accepts whoever connects, and that is all.
async fn accept(listener: TcpListener) {
    while listener.accept().await.is_ok() {}
}

/// Sends datagrams from a pod.
pub(super) async fn send(pod: String, to: &[SocketAddr], sender: u16, volley: Volley) -> io::Result<Reply> {
    let sockets = within(pod, move || datagrams::sockets(volley)).await?;
    let begun = Instant::now();
    datagrams::send(sockets, to, sender, volley).await?;
    Ok(Reply::Sent {
        took: begun.elapsed().into(),
    })
}

/// Connects from a pod, and says what its connections have received before that.
pub(super) async fn reach(pod: String, to: Vec<SocketAddr>, limit: Ms) -> io::Result<Reply> {
    let count = to.len();
    let (sockets, itself, open) = within(pod, move || {
        let sockets: io::Result<Vec<_>> = (0..=count).map(|_| TcpSocket::new_v4()).collect();
        // The system accepts by itself what nobody accepts.
        let itself = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        Ok((sockets?, itself, sockets::established().ok()))
    })
    .await?;
    let to = to.into_iter().chain([itself.local_addr()?]);
    let tried = sockets
        .into_iter()
        .zip(to)
        .map(|(socket, to)| connected(socket, to, limit));
    let mut answers = join_all(tried).await;
    let itself = answers.pop().flatten();
    let open = open.map(|all| {
        let others = all.into_iter().filter(|one| !one.remote.ip().is_loopback());
        let open = others.map(|one| Open {
            port: one.local.port(),
            peer: one.remote,
            received: one.received,
        });
        open.collect()
    });
    Ok(Reply::Reached { answers, itself, open })
}

/// The time until a connection has come about: one packet there and one back.
async fn connected(socket: TcpSocket, to: SocketAddr, limit: Ms) -> Option<Ms> {
    let begun = Instant::now();
    // Refused or silent is all the same.
    let came = tokio::time::timeout(limit.duration(), socket.connect(to)).await;
    matches!(came, Ok(Ok(_))).then(|| begun.elapsed().into())
}

/// The first process of each container, and what they do: they are halted when all are. `None`: none is there.
pub(super) fn processes(containers: &[String]) -> io::Result<Vec<Option<(u32, RunState)>>> {
    let look = |container: &String| {
        let seen = |pid: u32| Some((pid, table::look(pid)?.run)).filter(|(_, run)| *run != RunState::Gone);
        let all: Vec<_> = pods::of_container(container)?.into_iter().filter_map(seen).collect();
        let runs = all.iter().any(|(_, run)| *run == RunState::Running);
        let run = if runs { RunState::Running } else { RunState::Paused };
        Ok(all.first().map(|(pid, _)| (*pid, run)))
    };
    containers.iter().map(look).collect()
}

/// Acts in the network namespace of a pod. What is opened there stays there, whoever uses it.
async fn within<T: Send + 'static>(pod: String, act: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let done = tokio::task::spawn_blocking(move || pods::within(&pod, act)).await;
    done.map_err(io::Error::other).flatten()
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::{HANG_GUARD, reserve_port};

    use super::*;

    #[tokio::test]
    async fn somebody_can_be_reached_or_not() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let socket = || TcpSocket::new_v4().unwrap();
        assert!(connected(socket(), to, HANG_GUARD).await.is_some());
        let (_reserved, closed) = reserve_port();
        assert_eq!(connected(socket(), closed, HANG_GUARD).await, None);
    }

    #[tokio::test]
    async fn nobody_looks_from_a_pod_that_is_not_there() {
        let pod = || "no-such-pod".to_owned();
        assert!(Looks::default().listen(pod()).await.is_err());
        assert!(reach(pod(), Vec::new(), Ms(1)).await.is_err());
        assert_eq!(processes(&["0".repeat(64)]).unwrap(), [None]);
    }
}
