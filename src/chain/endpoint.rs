//! The addresses and connections through which clients reach a node.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use trialnet_model::command::{Exec, ExecOutput};
use trialnet_model::error::BoxError;
use trialnet_model::record::RpcFailure;
use trialnet_model::sync::lock;

use crate::rpc::ClientFactory;
use crate::template::Variables;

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

/// The last connection failure of a port-forward, which shows whether the node or the port-forward caused a broken
/// connection. Clones share the same status.
#[derive(Clone, Debug, Default)]
pub struct PortForwardStatus(Arc<Mutex<Option<(RpcFailure, String)>>>);

impl PortForwardStatus {
    /// Records that a connection failed or was lost. `cause` is [`RpcFailure::Refused`] if the node does not listen on
    /// the port, and [`RpcFailure::PortForward`] if the port-forward itself is broken.
    pub fn record_failure(&self, cause: RpcFailure, detail: impl Into<String>) {
        *lock(&self.0) = Some((cause, detail.into()));
    }

    /// Records that the port-forward carried data, which clears its last failure.
    pub fn record_success(&self) {
        *lock(&self.0) = None;
    }

    /// Returns the kind and description of the last connection's failure; `None` if it did not fail.
    #[must_use]
    pub fn last_failure(&self) -> Option<(RpcFailure, String)> {
        lock(&self.0).clone()
    }
}

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A function that opens a connection to a trialnet process in the cluster, such as the observer.
pub type Dialer = Arc<dyn Fn() -> BoxFuture<'static, Result<Box<dyn ByteStream>, BoxError>> + Send + Sync>;
