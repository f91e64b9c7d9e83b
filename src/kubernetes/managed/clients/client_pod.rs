//! Trialnet's connection to the client pod, and the loopback ports that lead through it to Services.
//!
//! A failure has one of two causes, which must not be confused. If the client pod reports it, it is the Service's. Any
//! other is that of the path to the client pod, and is recorded as [`RpcFailure::PortForward`].

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use trialnet_agent::net::client::{self, Dialed};
use trialnet_agent::net::tunnel::{Stream, Tunnel};
use trialnet_backend::BoxFuture;
use trialnet_model::error::with_causes;
use trialnet_model::record::RpcFailure;
use trialnet_model::{Ms, PORT_FORWARD_TIMEOUT};
use trialnet_rpc::endpoint::{Endpoint, PortForwardProbe, PortForwardStatus};

use crate::api::port_forward;
use crate::objects::client::NAME;
use crate::run::RunPods;

/// How long the client pod tries to connect for a request. The request's own timeout is shorter.
const CONNECT_LIMIT: Ms = Ms::secs(30);
/// How long the tunnel may be silent before the next request opens a new one. That ends no step.
const SILENCE_LIMIT: Duration = Duration::from_secs(20);
/// The pause after a failed `accept`, whose usual cause is a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The connection to the client pod. It opens on demand, and again after a failure.
pub(super) struct ClientPod {
    pods: Arc<RunPods>,
    /// The lock is held while the tunnel opens.
    tunnel: tokio::sync::Mutex<Option<Arc<Tunnel>>>,
}

impl ClientPod {
    pub(super) fn new(pods: Arc<RunPods>) -> Self {
        let tunnel = tokio::sync::Mutex::default();
        Self { pods, tunnel }
    }

    async fn get_or_open_tunnel(&self) -> Result<Arc<Tunnel>, String> {
        let mut current = self.tunnel.lock().await;
        if let Some(tunnel) = &*current {
            return Ok(Arc::clone(tunnel));
        }
        let api = self.pods.api.client().clone();
        let scope = &self.pods.scope;
        let opened = port_forward::connect(api, &scope.namespace, &scope.pod_name(NAME), client::PORT).await;
        let stream = opened.map_err(|(_, reason)| reason)?;
        let tunnel = within(SILENCE_LIMIT, Tunnel::open(stream)).await?;
        Ok(Arc::clone(current.insert(Arc::new(tunnel))))
    }

    /// Waits for the `response` to a request through `tunnel`, for which the client pod may need `time`. If there is
    /// none, the next request opens a new tunnel.
    async fn await_response<T>(
        &self,
        tunnel: &Arc<Tunnel>,
        time: Ms,
        response: impl Future<Output = io::Result<T>>,
    ) -> Result<T, String> {
        let result = within(time.duration() + SILENCE_LIMIT, response).await;
        if result.is_err() {
            self.tunnel.lock().await.take_if(|current| Arc::ptr_eq(current, tunnel));
        }
        result
    }

    /// Checks that the client pod responds, and can resolve names. An error is the reason why not.
    pub(super) async fn check(&self) -> Result<(), String> {
        let tunnel = self.get_or_open_tunnel().await?;
        self.await_response(&tunnel, Ms(0), client::check(&tunnel)).await
    }

    /// Connects to a port of a Service, for at most `limit`. An error is a failure of the path to the client pod.
    pub(super) async fn dial(&self, service: &str, port: u16, limit: Ms) -> Result<Dialed, String> {
        let tunnel = self.get_or_open_tunnel().await?;
        self.await_response(&tunnel, limit, client::dial(&tunnel, service, port, limit))
            .await
    }

    /// Listens on a free loopback port until the teardown, and forwards each connection to a port of a Service.
    pub(super) fn forward(self: &Arc<Self>, service: &str, port: u16) -> io::Result<Endpoint> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let route = Arc::new(Route {
            client_pod: Arc::clone(self),
            service: service.to_owned(),
            port,
            status: PortForwardStatus::new(Arc::<Self>::downgrade(self)),
        });
        let port_forward = Some(route.status.clone());
        self.pods.spawn(route.accept(TcpListener::from_std(listener)?));
        Ok(Endpoint {
            port_forward,
            ..address.into()
        })
    }
}

async fn within<T>(limit: Duration, response: impl Future<Output = io::Result<T>>) -> Result<T, String> {
    let reason = match timeout(limit, response).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(error)) => with_causes(&error),
        Err(_) => format!("no response within {}", Ms::from(limit)),
    };
    Err(format!("{NAME}: {reason}"))
}

/// Attributes a failure to the path to the client pod, rather than to a node.
fn path_failure(reason: String) -> (RpcFailure, String) {
    (RpcFailure::PortForward, reason)
}

impl PortForwardProbe for ClientPod {
    fn wait_until_open(&self, _: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(self.tunnel.lock().await) })
    }

    fn round_trip(&self) -> BoxFuture<'_, Result<(), (RpcFailure, String)>> {
        Box::pin(async { self.check().await.map_err(path_failure) })
    }

    fn limit(&self) -> Ms {
        PORT_FORWARD_TIMEOUT.max(self.pods.api.limit().duration().into())
    }
}

/// The way from a loopback port to a port of a Service.
struct Route {
    client_pod: Arc<ClientPod>,
    service: String,
    port: u16,
    status: PortForwardStatus,
}

impl Route {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((local, _)) => drop(self.client_pod.pods.spawn(Arc::clone(&self).serve(local))),
                Err(error) => {
                    let reason = format!("could not accept a local connection: {error}");
                    self.status.record_failure(RpcFailure::PortForward, reason);
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Forwards one local connection. On failure, records the cause before it resets the connection.
    async fn serve(self: Arc<Self>, mut local: TcpStream) {
        // A failure only makes requests slower.
        drop(local.set_nodelay(true));
        if let Err((cause, reason)) = Box::pin(self.forward(&mut local)).await {
            self.status.record_failure(cause, reason);
            drop(local.set_zero_linger());
        }
    }

    async fn forward(&self, local: &mut TcpStream) -> Result<(), (RpcFailure, String)> {
        let Self {
            client_pod,
            service,
            port,
            ..
        } = self;
        let tunnel = client_pod.get_or_open_tunnel().await.map_err(path_failure)?;
        let dialing = client::dial(&tunnel, service, *port, CONNECT_LIMIT);
        let dialed = client_pod.await_response(&tunnel, CONNECT_LIMIT, dialing).await;
        match dialed.map_err(path_failure)? {
            Dialed::Connected(remote, _) => {
                self.status.record_success();
                if copy_both_ways(local, remote).await == ClosedBy::Remote {
                    // The end of the stream is the node's only if the tunnel has outlived it.
                    let ping = client_pod.await_response(&tunnel, Ms(0), tunnel.ping());
                    ping.await.map_err(path_failure)?;
                    drop(local.shutdown().await);
                }
                Ok(())
            }
            Dialed::Refused(reason) => {
                let cause = "it has no ready endpoint, or led to a pod that does not listen";
                Err((RpcFailure::Refused, format!("{service}:{port}: {reason}; {cause}")))
            }
            // The request has timed out before.
            Dialed::TimedOut => Ok(()),
        }
    }
}

#[derive(PartialEq, Eq)]
enum ClosedBy {
    Local,
    Remote,
}

/// Copies bytes in both directions until one side ends its stream.
async fn copy_both_ways(local: &mut TcpStream, remote: Stream) -> ClosedBy {
    let (mut from_remote, mut to_remote) = tokio::io::split(remote);
    let (mut from_local, mut to_local) = local.split();
    let up = async {
        // After an error, the other direction may still have a response, and then tells which side has failed.
        if copy(&mut from_local, &mut to_remote).await.is_err() {
            sleep(port_forward::LINGER).await;
            return ClosedBy::Remote;
        }
        ClosedBy::Local
    };
    tokio::select! {
        closed_by = up => closed_by,
        _ = copy(&mut from_remote, &mut to_local) => ClosedBy::Remote,
    }
}
