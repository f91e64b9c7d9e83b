//! The addresses and connections through which clients reach a node.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use trialnet_model::record::Silence;
use trialnet_model::sync::lock;

use crate::rpc::Inside;

/// Where a port of a node is reached.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// On this machine.
    pub address: SocketAddr,
    /// What is known of the way from there to the node, where there is one.
    pub tunnel: Option<Tunnel>,
    /// The node itself, where it is no process: it is asked without a connection.
    pub inside: Option<Arc<dyn Inside>>,
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self {
            address,
            tunnel: None,
            inside: None,
        }
    }
}

/// What is known of the tunnel to a port: whoever sees a connection break asks here whether that was the node or the way to it. Copies
/// are the same tunnel.
#[derive(Clone, Debug, Default)]
pub struct Tunnel(Arc<Mutex<Option<(Silence, String)>>>);

impl Tunnel {
    /// A connection could not be led to the port, or was lost on the way: [`Silence::Refused`] where nobody listens at it,
    /// [`Silence::Tunnel`] where the way is broken.
    pub fn failed(&self, cause: Silence, detail: impl Into<String>) {
        *lock(&self.0) = Some((cause, detail.into()));
    }

    /// Bytes came through.
    pub fn carries(&self) {
        *lock(&self.0) = None;
    }

    /// Why the last connection failed, if it did.
    #[must_use]
    pub fn last(&self) -> Option<(Silence, String)> {
        lock(&self.0).clone()
    }
}

/// A connection's bytes.
pub trait Bytes: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Bytes for T {}

/// Connects to a process of trialnet's own that is elsewhere; gives the reason in words where that fails.
pub type Dial = Arc<dyn Fn() -> BoxFuture<'static, Result<Box<dyn Bytes>, String>> + Send + Sync>;
