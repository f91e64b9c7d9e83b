//! The way from a loopback port to a pod's port: one tunnel to the pod's supervisor for all connections, or a
//! port-forward for each if the pod has no supervisor.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backon::Retryable as _;
use futures::future::BoxFuture;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use trialnet_agent::net::tunnel::Tunnel;
use trialnet_model::Ms;
use trialnet_model::error::with_causes;
use trialnet_model::record::RpcFailure;
use trialnet_model::sync::lock;
use trialnet_rpc::endpoint::{ByteStream, PortForwardProbe};
use trialnet_tasks::join_all;

use super::{REFUSAL_WINDOW, RESPONSE_TIMEOUT, RETRY_DELAY, Target};

/// A port on which no pod listens (`tcpmux`). A port-forward has no ping, but the refusal from this port serves as one.
const CLOSED_PORT: u16 = 1;
/// For how long after its start such a round trip counts. It is too costly to repeat more often.
const ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(1);

/// The kind of a failure, and its message.
type Failure = (RpcFailure, String);
/// A connection to a pod's port, or the reason why there is none.
pub(super) type Opened = Result<Box<dyn ByteStream>, Failure>;

/// Opens the connections to one port of a pod.
pub(super) struct Route {
    /// Returns the pod, by its current name, and the port.
    target: Box<dyn Fn() -> Target + Send + Sync>,
    /// Opens one port-forward. Tests replace it.
    forward: Box<dyn Fn(Target) -> BoxFuture<'static, Opened> + Send + Sync>,
    /// The port of the tunnel server in the pod, if it has one.
    tunnel_port: Option<u16>,
    /// How long a connection may wait for a busy cluster.
    pub(super) limit: Ms,
    /// The open tunnel. The lock is held while it opens.
    tunnel: tokio::sync::Mutex<Option<Arc<Tunnel>>>,
    /// When each local client that waits for a connection has arrived, and a token that is cancelled after its wait.
    waiting: Mutex<Vec<(Instant, CancellationToken)>>,
    /// When the latest completed round trip to [`CLOSED_PORT`] began. The lock is held during a round trip.
    last_round_trip: tokio::sync::Mutex<Option<Instant>>,
}

impl Route {
    pub(super) fn new(
        target: impl Fn() -> Target + Send + Sync + 'static,
        tunnel_port: Option<u16>,
        limit: Ms,
    ) -> Self {
        Self {
            target: Box::new(target),
            forward: Box::new(|target| {
                Box::pin(async move { Ok(Box::new(target.connect().await?) as Box<dyn ByteStream>) })
            }),
            tunnel_port,
            limit,
            tunnel: tokio::sync::Mutex::default(),
            waiting: Mutex::default(),
            last_round_trip: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn target(&self) -> Target {
        (self.target)()
    }

    /// Notes that a local client waits for a connection, until the returned guard is dropped.
    pub(super) fn begin_wait(&self) -> DropGuard {
        let ended = CancellationToken::new();
        let mut waiting = lock(&self.waiting);
        waiting.retain(|(_, ended)| !ended.is_cancelled());
        waiting.push((Instant::now(), ended.clone()));
        ended.drop_guard()
    }

    /// Opens a connection to the port. While the cluster is busy, retries until the limit.
    pub(super) async fn open(self: Arc<Self>) -> Opened {
        retry_while_busy(self.limit, || self.connect()).await
    }

    /// Opens a connection only to see whether the port refuses it. Returns the reason if it does.
    pub(super) async fn probe_refusal(&self) -> Option<String> {
        let (cause, reason) = match self.connect().await {
            Ok(mut connection) => {
                let error = timeout(REFUSAL_WINDOW, connection.read_u8()).await.ok()?.err()?;
                self.target().classify_failure(&error.to_string()).await
            }
            Err(failure) => failure,
        };
        (cause == RpcFailure::Refused).then_some(reason)
    }

    async fn connect(&self) -> Opened {
        let target = self.target();
        let Some(tunnel_port) = self.tunnel_port else {
            return (self.forward)(target).await;
        };
        let Target { pod, port, .. } = target;
        let tunnel = self.get_or_open_tunnel(tunnel_port).await?;
        match self.await_response(&tunnel, tunnel.connect(port)).await? {
            Some(stream) => Ok(Box::new(stream)),
            None => Err((RpcFailure::Refused, format!("{pod}:{port}: connection refused"))),
        }
    }

    /// Returns the tunnel. If its port refuses connections, the container is down, and so is the node.
    async fn get_or_open_tunnel(&self, port: u16) -> Result<Arc<Tunnel>, Failure> {
        let mut current = self.tunnel.lock().await;
        if let Some(tunnel) = &*current {
            return Ok(Arc::clone(tunnel));
        }
        let transport = (self.forward)(Target { port, ..self.target() }).await?;
        match with_response_timeout(Tunnel::open(transport)).await {
            Ok(tunnel) => Ok(Arc::clone(current.insert(Arc::new(tunnel)))),
            Err(error) => Err(self.target().classify_failure(&with_causes(&error)).await),
        }
    }

    /// Waits for the `response` to a request through `tunnel`. If there is none, the next request opens a new tunnel.
    async fn await_response<T>(
        &self,
        tunnel: &Arc<Tunnel>,
        response: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Failure> {
        let error = match with_response_timeout(response).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        self.tunnel.lock().await.take_if(|current| Arc::ptr_eq(current, tunnel));
        Err(self.target().classify_by_pod_state(&with_causes(&error)).await)
    }

    async fn try_round_trip(&self) -> Result<(), Failure> {
        if let Some(port) = self.tunnel_port {
            let tunnel = self.get_or_open_tunnel(port).await?;
            return self.await_response(&tunnel, tunnel.ping()).await;
        }
        let called = Instant::now();
        let mut last = self.last_round_trip.lock().await;
        if last.is_some_and(|begun| called < begun + ROUND_TRIP_LIFETIME) {
            return Ok(());
        }
        let begun = Instant::now();
        let target = Target {
            port: CLOSED_PORT,
            ..self.target()
        };
        let mut connection = (self.forward)(target).await?;
        // Container runtimes report the refusal in different ways.
        drop(connection.read_u8().await);
        *last = Some(begun);
        Ok(())
    }
}

impl PortForwardProbe for Route {
    fn wait_until_open(&self, since: Instant) -> BoxFuture<'_, ()> {
        let waiting = lock(&self.waiting);
        let later = waiting.iter().filter(|(arrived, _)| *arrived >= since);
        let ended = join_all(later.map(|(_, ended)| ended.clone().cancelled_owned()));
        Box::pin(async { drop(ended.await) })
    }

    fn round_trip(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(retry_while_busy(self.limit, || self.try_round_trip()))
    }

    fn limit(&self) -> Ms {
        self.limit
    }
}

/// Repeats `attempt` while it fails because the cluster is busy, for up to `limit`.
async fn retry_while_busy<T, F: Future<Output = Result<T, Failure>>>(
    limit: Ms,
    attempt: impl FnMut() -> F,
) -> Result<T, Failure> {
    let deadline = Instant::now() + limit.duration();
    attempt
        .retry(std::iter::repeat(RETRY_DELAY))
        .when(|(failure, _)| *failure == RpcFailure::Opening && Instant::now() < deadline)
        .await
}

async fn with_response_timeout<T>(future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let Ok(response) = timeout(RESPONSE_TIMEOUT, future).await else {
        let message = format!("no response within {} s", RESPONSE_TIMEOUT.as_secs());
        return Err(io::Error::other(message));
    };
    response
}

#[cfg(test)]
mod tests;
