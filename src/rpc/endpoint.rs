//! The addresses and connections through which clients reach a node.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};
use trialnet_model::error::BoxError;
use trialnet_model::plan::command::{Exec, ExecOutput};
use trialnet_model::record::RpcFailure;
use trialnet_model::sync::lock;
use trialnet_model::{Ms, PORT_FORWARD_TIMEOUT};
use trialnet_template::Variables;

use crate::ClientFactory;

/// How long after its start a request has connected to a port-forward's local address, if it needs a new connection.
const LOCAL_CONNECT_TIME: Duration = Duration::from_millis(25);
/// How many round trips through a port-forward are not counted against a request's timeout. A request over a new TLS
/// connection needs up to this many.
const ROUND_TRIPS: u32 = 3;

/// How trialnet connects to one port of a node.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The address at which trialnet, on its own host, connects to the port.
    pub address: SocketAddr,
    /// The status of the port-forward to the node, if there is one.
    pub port_forward: Option<PortForwardStatus>,
    /// Creates the RPC client of a simulated node, which does not listen at `address`. `None` uses the chain's client.
    pub client: Option<ClientFactory>,
    /// Reaches the rest of the node. If `None`, every request goes to `address`, and commands fail.
    pub node: Option<Arc<dyn NodeAccess>>,
}

/// The parts of a node that requests can use besides its RPC port. Errors are descriptions of the cause.
pub trait NodeAccess: Send + Sync {
    /// Returns the endpoint of the port with this name.
    ///
    /// # Errors
    /// If the node has no such port, or it cannot be forwarded.
    fn endpoint(&self, port: &str) -> Result<Endpoint, String>;

    /// Runs a command in one of the node's components. An error means that it could not be started.
    fn exec<'a>(&'a self, _component: &'a str, _exec: &'a Exec) -> BoxFuture<'a, Result<ExecOutput, String>> {
        Box::pin(async { Err("the node accepts no commands".to_owned()) })
    }

    /// Returns the template variables for the queries of a chain definition.
    fn variables(&self) -> Variables {
        Variables::default()
    }
}

impl std::fmt::Debug for dyn NodeAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NodeAccess")
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            port_forward: None,
            client: None,
            node: None,
        }
    }
}

/// Tests a port-forward independently of the node behind it.
pub trait PortForwardProbe: Send + Sync {
    /// Resolves when the local connections that have arrived between `since` and now reach the pod, or have failed.
    fn wait_until_open(&self, since: Instant) -> BoxFuture<'_, ()>;

    /// Resolves when the port-forward's far end has responded. An error is the kind of failure, with a message.
    fn round_trip(&self) -> BoxFuture<'_, Result<(), (RpcFailure, String)>>;

    /// Returns how long a request may wait for the port-forward.
    fn limit(&self) -> Ms {
        PORT_FORWARD_TIMEOUT
    }
}

/// Shows whether the node or the port-forward to it has broken or delayed a request. Clones share the same status.
#[derive(Clone, Debug, Default)]
pub struct PortForwardStatus {
    last_failure: Arc<Mutex<Option<(RpcFailure, String)>>>,
    probe: Option<Weak<dyn PortForwardProbe>>,
}

impl PortForwardStatus {
    /// Creates the status of the port-forward that `probe` tests for as long as it exists.
    #[must_use]
    pub fn new(probe: Weak<dyn PortForwardProbe>) -> Self {
        Self {
            last_failure: Arc::default(),
            probe: Some(probe),
        }
    }

    /// Resolves when the node has had `timeout` to answer a request that starts now. The node's time does not run while
    /// the port-forward opens, nor during several round trips, which show that it would have delivered a response.
    ///
    /// # Errors
    /// If the port-forward fails, or one wait for it takes longer than `limit`, which defaults to its own.
    pub(crate) async fn wait_for_timeout(
        &self,
        timeout: Duration,
        limit: Option<Ms>,
    ) -> Result<(), (RpcFailure, String)> {
        let Some(probe) = self.probe.as_ref().and_then(Weak::upgrade) else {
            sleep(timeout).await;
            return Ok(());
        };
        let (begun, limit) = (Instant::now(), limit.unwrap_or_else(|| probe.limit()));
        sleep(LOCAL_CONNECT_TIME).await;
        let opened = tokio::time::timeout(limit.duration(), probe.wait_until_open(begun));
        opened.await.map_err(|_| self.explain_delay(limit))?;
        for _ in 0..ROUND_TRIPS {
            sleep(timeout / ROUND_TRIPS).await;
            let round_trip = async {
                // A starved client may have connected late.
                probe.wait_until_open(begun).await;
                probe.round_trip().await
            };
            tokio::time::timeout(limit.duration(), round_trip)
                .await
                .map_err(|_| self.explain_delay(limit))??;
        }
        Ok(())
    }

    /// Returns the failure of a port-forward that has not responded within `limit`.
    fn explain_delay(&self, limit: Ms) -> (RpcFailure, String) {
        match self.last_failure() {
            Some(failure @ (RpcFailure::PortForward | RpcFailure::Refused, _)) => failure,
            _ => (
                RpcFailure::Opening,
                format!("the port-forward did not respond within {limit}"),
            ),
        }
    }

    /// Records that a connection failed or was lost. `cause` is [`RpcFailure::Refused`] if the node does not listen on
    /// the port, and [`RpcFailure::PortForward`] if the port-forward itself is broken.
    pub fn record_failure(&self, cause: RpcFailure, detail: impl Into<String>) {
        *lock(&self.last_failure) = Some((cause, detail.into()));
    }

    /// Records that the port-forward carried data, which clears its last failure.
    pub fn record_success(&self) {
        *lock(&self.last_failure) = None;
    }

    /// Returns the kind and description of the last connection's failure; `None` if it did not fail.
    #[must_use]
    pub fn last_failure(&self) -> Option<(RpcFailure, String)> {
        lock(&self.last_failure).clone()
    }
}

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A function that opens a connection to a trialnet process in the cluster, such as the observer.
pub type Dialer = Arc<dyn Fn() -> BoxFuture<'static, Result<Box<dyn ByteStream>, BoxError>> + Send + Sync>;
