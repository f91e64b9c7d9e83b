//! Forwards loopback ports to pod ports.
//!
//! The TCP connections to a port share one port-forward if the pod has a supervisor, and otherwise each gets its own
//! (see `route`). After a pod is replaced, the next connection to the same local address reaches the new pod.
//!
//! Port-forward behavior, observed on Kubernetes 1.34 with containerd:
//! - It opens even if nothing is listening. The pod's "connection refused" then arrives on the error channel.
//! - It has no half-close. The pod's EOF is passed on, but the client's is not; the client can keep reading until the
//!   pod is idle for [`LINGER`].
//! - It dials from inside the pod's network namespace, so network faults on the pod do not affect it.
//!
//! A busy cluster may take seconds to open a port-forward, longer than a client's timeout. So the listener owns the
//! attempts. Each opened port-forward goes to the most recent client, since earlier ones may have given up. A failed
//! attempt is retried unless the pod is down or the API server is gone.

mod refusals;
mod route;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, Portforwarder};
use kube::{Client, Error};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::error::{Context as _, InfraCode, InfraError, with_causes};
use trialnet_model::record::RpcFailure;
use trialnet_model::{Ms, PORT_FORWARD_TIMEOUT};
use trialnet_rpc::endpoint::{ByteStream, Endpoint, PortForwardStatus};
use trialnet_tasks as tasks;

use self::refusals::SharedProbe;
use self::route::{Opened, Route};
use crate::provider::is_absent;

/// Timeout for one attempt to open a port-forward. An API server gives up on a request after a minute.
const OPEN_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for a response through an open port-forward, after which it is replaced.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of port-forwards being opened at once per port. More would only add load to a busy cluster.
const MAX_CONCURRENT_OPENS: usize = 4;
/// How long a forwarded connection waits for more data from the pod after the local client has stopped sending.
pub const LINGER: Duration = Duration::from_secs(2);
/// If a port-forward takes longer than this to open, a failed RPC is attributed to the port-forward, not to the node.
const SLOW_OPEN_THRESHOLD: Duration = Duration::from_millis(300);
/// If no "connection refused" arrives this soon after a port-forward opens, the pod is assumed to be listening.
const REFUSAL_WINDOW: Duration = Duration::from_millis(100);
/// Timeout for the probe of a port that has refused a connection. After it, the clients open their own port-forwards.
const REFUSAL_PROBE_TIMEOUT: Duration = Duration::from_millis(600);
/// Timeout for reading a pod's status to explain why a port-forward to it failed.
const POD_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait, after a port-forward's stream has ended, for an error that explains why.
const CLOSE_REASON_TIMEOUT: Duration = Duration::from_millis(50);
/// Delay before another attempt to open a port-forward, or to accept a local connection after an error.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The size of the buffer for copying data through a port-forward, in bytes.
const CHUNK: usize = 32 * 1024;

/// A loopback port that forwards to a pod's port. Dropping it closes all its connections.
#[derive(Debug)]
#[must_use = "dropping this closes the port-forward"]
pub struct PortForward {
    endpoint: Endpoint,
    _accepting: AbortOnDropHandle<()>,
}

impl PortForward {
    /// Returns the loopback address to connect to, with a status handle from which to read why a connection failed.
    #[must_use]
    pub fn endpoint(&self) -> Endpoint {
        self.endpoint.clone()
    }
}

/// Listens on a free loopback port and forwards each connection to `port` of the pod that has this name at the time.
/// The pod need not exist yet. Must be called within a tokio runtime.
///
/// # Errors
/// `infra/address` if there is no free port.
pub fn open(client: Client, namespace: &str, pod: &str, port: u16) -> Result<PortForward, InfraError> {
    let name = pod.to_owned();
    open_dynamic(client, namespace, port, None, PORT_FORWARD_TIMEOUT, move || {
        name.clone()
    })
}

/// Like [`open`], but calls `pod` for each port-forward to get the pod's current name. With the `tunnel_port` of the
/// pod's supervisor, all connections share one port-forward. A connection waits for up to `limit` for a busy cluster.
///
/// # Errors
/// `infra/address` if there is no free port.
pub fn open_dynamic(
    client: Client,
    namespace: &str,
    port: u16,
    tunnel_port: Option<u16>,
    limit: Ms,
    pod: impl Fn() -> String + Send + Sync + 'static,
) -> Result<PortForward, InfraError> {
    let pods = Api::namespaced(client, namespace);
    let target = move || Target {
        pods: pods.clone(),
        pod: pod(),
        port,
    };
    listen(Route::new(target, tunnel_port, limit))
}

/// Listens on a free loopback port and forwards each connection along `route`.
fn listen(route: Route) -> Result<PortForward, InfraError> {
    let Target { pod, port, .. } = route.target();
    let message = format!("cannot listen on a loopback port for the port-forward to {pod}:{port}");
    let (address, listener) = bind_loopback().context(InfraCode::Address, message)?;
    let route = Arc::new(route);
    let status = PortForwardStatus::new(Arc::<Route>::downgrade(&route));
    let accepting = tasks::spawn(accept(listener, route, status.clone()));
    Ok(PortForward {
        endpoint: Endpoint {
            port_forward: Some(status),
            ..address.into()
        },
        _accepting: AbortOnDropHandle::new(accepting),
    })
}

fn bind_loopback() -> io::Result<(SocketAddr, TcpListener)> {
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0))?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    Ok((listener.local_addr()?, listener))
}

/// Opens one connection to a pod's port. Success does not mean that the pod is listening: a refusal is the error of the
/// first read.
///
/// # Errors
/// A message with one of these causes: [`RpcFailure::Refused`] if the pod does not exist or is not running;
/// [`RpcFailure::Opening`] if a busy cluster did not open the port-forward, so a retry may succeed;
/// [`RpcFailure::PortForward`] if there is no API server at the address, or it denies the request.
pub async fn connect(client: Client, namespace: &str, pod: &str, port: u16) -> OpenResult {
    let target = Target {
        pods: Api::namespaced(client, namespace),
        pod: pod.to_owned(),
        port,
    };
    target.connect().await
}

/// An open port-forward, or the kind of failure with a message.
pub type OpenResult = Result<Connection, (RpcFailure, String)>;

#[derive(Clone)]
struct Target {
    pods: Api<Pod>,
    pod: String,
    port: u16,
}

impl Target {
    async fn connect(&self) -> OpenResult {
        let Self { pods, pod, port } = self;
        let ports = [*port];
        let opening = Box::pin(timeout(OPEN_TIMEOUT, pods.portforward(pod, &ports)));
        match opening.await {
            Ok(Ok(forwarder)) => {
                Connection::new(forwarder, *port).ok_or_else(|| self.still_opening("it opened without a data stream"))
            }
            // A refusal here comes from the API server or the kubelet. The pod's own refusal arrives over the
            // port-forward.
            Ok(Err(error)) => {
                let (cause, reason) = self.classify_by_pod_state(&error_message(&error)).await;
                // Retrying does not fix missing RBAC permissions.
                let permanent = cause == RpcFailure::Opening && is_denied(&error);
                Err((if permanent { RpcFailure::PortForward } else { cause }, reason))
            }
            Err(_) => Err(self
                .classify_by_pod_state(&format!("not open within {} s", OPEN_TIMEOUT.as_secs()))
                .await),
        }
    }

    /// Classifies an error on an open port-forward: either the pod is not listening, or the port-forward itself broke.
    async fn classify_failure(&self, reason: &str) -> (RpcFailure, String) {
        let Self { pod, port, .. } = self;
        if is_refused(reason) {
            return (RpcFailure::Refused, format!("{pod}:{port}: {reason}"));
        }
        self.classify_by_pod_state(reason).await
    }

    /// Reads the pod's status to tell why a port-forward failed: the pod is down, the cluster is busy, or the API
    /// server is unreachable.
    async fn classify_by_pod_state(&self, reason: &str) -> (RpcFailure, String) {
        let Self { pods, pod, port } = self;
        let found = match timeout(POD_LOOKUP_TIMEOUT, pods.get_opt(pod)).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) if is_absent(&error) || is_denied(&error) => {
                let reason = format!(
                    "port-forward to {pod}:{port}: the API server: {}",
                    error_message(&error)
                );
                return (RpcFailure::PortForward, reason);
            }
            _ => return self.still_opening(&format!("{reason}, and the API server did not return the pod's status")),
        };
        match found.as_ref().map(not_running_reason) {
            None => (RpcFailure::Refused, format!("pod {pod} does not exist")),
            Some(Some(state)) => (RpcFailure::Refused, format!("pod {pod} {state}")),
            Some(None) => self.still_opening(reason),
        }
    }

    /// Builds the error for a port-forward that a busy cluster failed to open, so that a retry may succeed.
    fn still_opening(&self, reason: &str) -> (RpcFailure, String) {
        let Self { pod, port, .. } = self;
        (RpcFailure::Opening, format!("port-forward to {pod}:{port}: {reason}"))
    }
}

/// Returns whether the API server rejected a port-forward request with HTTP 401 or 403.
fn is_denied(error: &Error) -> bool {
    match error {
        Error::Api(status) => [401, 403].contains(&status.code),
        other => ["401 ", "403 "].iter().any(|code| error_message(other).contains(code)),
    }
}

/// Returns whether a port-forward's error message means that nothing listens on the pod's port.
fn is_refused(reason: &str) -> bool {
    reason.to_ascii_lowercase().contains("connection refused")
}

/// Returns why a pod cannot accept connections, such as "is being deleted"; `None` if one of its containers runs.
fn not_running_reason(pod: &Pod) -> Option<String> {
    if pod.metadata.deletion_timestamp.is_some() {
        return Some("is being deleted".to_owned());
    }
    let status = pod.status.as_ref()?;
    let phase = status.phase.as_deref().unwrap_or("Unknown");
    if phase != "Running" {
        return Some(format!("is not running ({phase})"));
    }
    let containers = status.container_statuses.as_deref().unwrap_or_default();
    let mut states = containers.iter().filter_map(|container| container.state.as_ref());
    if states.any(|state| state.running.is_some()) {
        return None;
    }
    Some("has no running container".to_owned())
}

/// Returns the API server's message without kube's prefix, or another error with its sources.
fn error_message(error: &Error) -> String {
    match error {
        Error::Api(status) if !status.message.is_empty() => status.message.clone(),
        Error::Api(status) => format!("HTTP status {}", status.code),
        other => with_causes(other),
    }
}

async fn accept(listener: TcpListener, route: Arc<Route>, status: PortForwardStatus) {
    let mut open = JoinSet::new();
    let mut openings = JoinSet::new();
    let mut admissions = JoinSet::new();
    let shared_probe = Arc::new(SharedProbe::default());
    // Waiting clients, the most recent last.
    let mut waiting = Vec::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((local, _)) => {
                    let wait = route.begin_wait();
                    let admitted = admit(local, Arc::clone(&route), status.clone(), Arc::clone(&shared_probe));
                    admissions.spawn(Box::pin(admitted.map(|local| local.zip(Some(wait)))));
                }
                Err(error) => {
                    let reason = format!("could not accept a local connection: {error}");
                    status.record_failure(RpcFailure::PortForward, reason);
                    sleep(RETRY_DELAY).await;
                }
            },
            Some(admitted) = admissions.join_next() => {
                if let Ok(Some((local, wait))) = admitted {
                    let (sender, opened) = oneshot::channel();
                    waiting.push(sender);
                    open.spawn(forward_connection(local, opened, wait, Arc::clone(&route), status.clone()));
                }
            }
            Some(opened) = openings.join_next() => {
                if let Ok(opened) = opened {
                    send_to_newest(&mut waiting, opened);
                }
            }
            Some(_) = open.join_next() => {}
        }
        waiting.retain(|one| !one.is_closed());
        while openings.len() < waiting.len().min(MAX_CONCURRENT_OPENS) {
            openings.spawn(Box::pin(Arc::clone(&route).open()));
        }
    }
}

/// Returns the `local` connection, unless the port has refused the last one and still does. Then resets it.
async fn admit(
    local: TcpStream,
    route: Arc<Route>,
    status: PortForwardStatus,
    shared_probe: Arc<SharedProbe>,
) -> Option<TcpStream> {
    let probe = async {
        let Ok(Some(reason)) = timeout(REFUSAL_PROBE_TIMEOUT, route.probe_refusal()).await else {
            return false;
        };
        status.record_failure(RpcFailure::Refused, reason);
        true
    };
    let was_refused = matches!(status.last_failure(), Some((RpcFailure::Refused, _)));
    if was_refused && shared_probe.is_refused(probe).await {
        drop(local.set_zero_linger());
        return None;
    }
    Some(local)
}

/// Hands an `opened` port-forward to the most recent local client that is still waiting for one.
fn send_to_newest<T>(waiting: &mut Vec<oneshot::Sender<T>>, mut opened: T) {
    while let Some(last) = waiting.pop() {
        match last.send(opened) {
            Ok(()) => return,
            Err(back) => opened = back,
        }
    }
}

/// Forwards one local connection to the pod. On failure, records the reason before resetting the connection.
async fn forward_connection(
    mut local: TcpStream,
    opened: oneshot::Receiver<Opened>,
    wait: DropGuard,
    route: Arc<Route>,
    status: PortForwardStatus,
) {
    let target = route.target();
    // A failure only makes requests slower.
    drop(local.set_nodelay(true));
    let opened = wait_for_open(opened, &target, route.limit, &status).await;
    drop(wait);
    let result = match opened {
        Ok(connection) => relay(&mut local, connection, &target, &status).await,
        Err(failed) => Err(failed),
    };
    if let Err((cause, reason)) = result {
        status.record_failure(cause, reason);
        // Reset the connection, so that the client sees an error rather than EOF.
        drop(local.set_zero_linger());
    }
}

/// Waits for a port-forward to open. If that is slow, stores the cause in `status` to explain a client's timeout.
async fn wait_for_open(
    mut opened: oneshot::Receiver<Opened>,
    target: &Target,
    limit: Ms,
    status: &PortForwardStatus,
) -> Opened {
    if let Ok(opened) = timeout(SLOW_OPEN_THRESHOLD, &mut opened).await {
        return opened.unwrap_or_else(|_| Err(target.still_opening(&not_open_after(limit.duration()))));
    }
    let slow = not_open_after(SLOW_OPEN_THRESHOLD);
    if status.last_failure().is_none() {
        let (cause, reason) = target.still_opening(&slow);
        status.record_failure(cause, reason);
    }
    let diagnose = async {
        // Distinguishes a busy cluster from an unreachable one.
        let (cause, reason) = target.classify_by_pod_state(&slow).await;
        status.record_failure(cause, reason);
        std::future::pending().await
    };
    let opened = tokio::select! {
        opened = timeout(limit.duration(), opened) => opened,
        none = diagnose => none,
    };
    let Ok(Ok(opened)) = opened else {
        return Err(target.still_opening(&not_open_after(limit.duration())));
    };
    if opened.is_ok() {
        status.record_success();
    }
    opened
}

fn not_open_after(time: Duration) -> String {
    format!("not open after {} ms", time.as_millis())
}

/// Copies bytes between a local client and a pod, in both directions, until either side closes the connection.
async fn relay(
    local: &mut TcpStream,
    connection: Box<dyn ByteStream>,
    target: &Target,
    status: &PortForwardStatus,
) -> Result<(), (RpcFailure, String)> {
    let (mut from_pod, mut to_pod) = tokio::io::split(connection);
    let (mut from_local, mut to_local) = local.split();
    let ended = tokio_util::sync::CancellationToken::new();
    let up = async {
        let mut buffer = vec![0; CHUNK];
        loop {
            // A reset by the client counts as EOF.
            let Ok(read @ 1..) = from_local.read(&mut buffer).await else {
                ended.cancel();
                // From here on, only the other direction ends the connection.
                return std::future::pending().await;
            };
            if to_pod.write_all(&buffer[..read]).await.is_err() {
                // The read side reports why the port-forward closed.
                return std::future::pending().await;
            }
        }
    };
    let down = async {
        let mut buffer = vec![0; CHUNK];
        let mut settled = false;
        loop {
            let reading = from_pod.read(&mut buffer);
            let read = if !settled {
                settled = true;
                match timeout(REFUSAL_WINDOW, reading).await {
                    Ok(read) => read?,
                    Err(_) => {
                        status.record_success();
                        continue;
                    }
                }
            } else {
                tokio::select! {
                    read = reading => read?,
                    () = ended.cancelled().then(|()| sleep(LINGER)) => return Ok(()),
                }
            };
            if read == 0 {
                // The client may be gone already.
                drop(to_local.shutdown().await);
                return Ok(());
            }
            status.record_success();
            if to_local.write_all(&buffer[..read]).await.is_err() {
                return Ok(());
            }
        }
    };
    let result: io::Result<()> = tokio::select! {
        never = up => never,
        result = down => result,
    };
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(target.classify_failure(&error.to_string()).await),
    }
}

/// A stream to a pod's port. Failures surface as read errors: [`io::ErrorKind::ConnectionRefused`] if nothing listens
/// on the port, [`io::ErrorKind::ConnectionAborted`] if the port-forward broke. Shutting down the write side closes
/// both directions.
pub struct Connection {
    stream: DuplexStream,
    forwarder: Option<Portforwarder>,
    /// The port-forward's error channel, which yields at most one message, such as "connection refused".
    error: Fuse<BoxFuture<'static, Option<String>>>,
    /// Set once the data stream has reached EOF: a future that yields the error message if the port-forward broke, or
    /// `None` if the pod closed the connection.
    ending: Option<BoxFuture<'static, Option<String>>>,
    ended: Option<Option<(io::ErrorKind, String)>>,
}

impl Connection {
    fn new(mut forwarder: Portforwarder, port: u16) -> Option<Self> {
        let stream = forwarder.take_stream(port)?;
        let error = forwarder.take_error(port)?.boxed();
        Some(Self {
            stream,
            forwarder: Some(forwarder),
            error: error.fuse(),
            ending: None,
            ended: None,
        })
    }

    /// Checks the port-forward's error channel without blocking. A message there ends the connection with that error.
    fn poll_error(&mut self, cx: &mut Context<'_>) {
        if let Poll::Ready(Some(text)) = self.error.poll_unpin(cx) {
            self.ended = Some(Some(classify_error(text)));
        }
    }

    /// After EOF, determines whether the pod closed the connection or the port-forward broke.
    fn poll_ending(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let ending = self.ending.get_or_insert_with(|| {
            let forwarder = self.forwarder.take();
            async move {
                // A broken port-forward has finished by now. One that the pod closed runs until this side closes too.
                match timeout(CLOSE_REASON_TIMEOUT, forwarder?.join()).await {
                    Ok(Err(error)) => Some(error.to_string()),
                    Ok(Ok(())) | Err(_) => None,
                }
            }
            .boxed()
        });
        let reason = std::task::ready!(ending.poll_unpin(cx));
        self.poll_error(cx);
        let broken = reason.map(|reason| (io::ErrorKind::ConnectionAborted, reason));
        self.ended.get_or_insert(broken);
        Poll::Ready(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(forwarder) = &self.forwarder {
            forwarder.abort();
        }
    }
}

fn classify_error(text: String) -> (io::ErrorKind, String) {
    let kind = if is_refused(&text) {
        io::ErrorKind::ConnectionRefused
    } else {
        io::ErrorKind::ConnectionAborted
    };
    (kind, text.trim().to_owned())
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            if let Some(ended) = &self.ended {
                return Poll::Ready(match ended {
                    None => Ok(()),
                    Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
                });
            }
            if self.ending.is_some() {
                std::task::ready!(self.poll_ending(cx));
                continue;
            }
            self.poll_error(cx);
            if self.ended.is_some() {
                continue;
            }
            let before = buf.filled().len();
            std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
            if buf.filled().len() > before {
                return Poll::Ready(Ok(()));
            }
            std::task::ready!(self.poll_ending(cx));
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mock::{MockResponse, server, status};

    pub(super) fn running_pod() -> MockResponse {
        let container = json!({ "name": "core", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "state": { "running": {} } });
        let status = json!({ "phase": "Running", "containerStatuses": [container] });
        MockResponse::Json(200, json!({ "metadata": { "name": "a-0" }, "status": status }))
    }

    fn forbidden() -> MockResponse {
        status(
            403,
            "Forbidden",
            "User \"x\" cannot create resource \"pods/portforward\"",
        )
    }

    fn server_error() -> MockResponse {
        status(500, "InternalError", "error dialing backend")
    }

    fn not_found() -> MockResponse {
        status(404, "NotFound", "pods \"a-0\" not found")
    }

    fn connection_reset() -> MockResponse {
        MockResponse::ConnectionError("connection reset")
    }

    fn hangs() -> MockResponse {
        MockResponse::Hangs
    }

    #[tokio::test(start_paused = true)]
    async fn port_forward_failures_are_not_blamed_on_the_node() {
        // The API server's responses to the port-forward and to the pod lookup.
        for (forward, pod, cause, message) in [
            (
                server_error as fn() -> MockResponse,
                running_pod as fn() -> MockResponse,
                RpcFailure::Opening,
                "a-0:7",
            ),
            (hangs, running_pod, RpcFailure::Opening, "not open within"),
            (forbidden, running_pod, RpcFailure::PortForward, "cannot create"),
            (
                connection_reset,
                connection_reset,
                RpcFailure::Opening,
                "did not return the pod's status",
            ),
            (not_found, not_found, RpcFailure::Refused, "pod a-0 does not exist"),
        ] {
            let (client, _) = server(move |request| {
                let to_pod = request.path.contains("/portforward");
                if to_pod { forward() } else { pod() }
            });
            let Err((observed, reason)) = connect(client, "n", "a-0", 7).await else {
                panic!("the port-forward should not open");
            };
            assert!(observed == cause && reason.contains(message), "{observed:?}: {reason}");
        }
    }
}
