//! The HTTP transport to the nodes: bounded bodies, timeouts, and the classification of connection errors.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{RequestBuilder, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use trialnet_model::Ms;
use trialnet_model::record::RpcFailure;

use super::json::{from_json, quote, truncate};
use super::{ClientFactory, Rpc, RpcError};
use crate::endpoint::{Endpoint, PortForwardStatus};

/// The HTTP clients that all RPC connections to nodes share. Created once per run and cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    /// The HTTP client that keeps connections open for reuse.
    pooled: reqwest::Client,
    /// The HTTP client that opens a new connection for each request.
    unpooled: reqwest::Client,
}

impl Client {
    /// Creates the HTTP clients.
    ///
    /// # Errors
    /// If the HTTP client cannot be initialized.
    pub fn new() -> Result<Self, RpcError> {
        let build = |idle_connections| {
            reqwest::Client::builder()
                // Nodes are reached on local addresses, so ignore any proxy in the environment.
                .no_proxy()
                .redirect(reqwest::redirect::Policy::none())
                .tcp_nodelay(true)
                .pool_max_idle_per_host(idle_connections)
                // CometBFT closes idle connections after ten seconds. Closing them first avoids a race.
                .pool_idle_timeout(Duration::from_secs(8))
                .build()
                .map_err(|error| {
                    RpcError::failed(
                        RpcFailure::PortForward,
                        format!("cannot create an HTTP client: {error}"),
                    )
                })
        };
        Ok(Self {
            pooled: build(4)?,
            unpooled: build(0)?,
        })
    }

    /// Returns an RPC client for the node at `endpoint`, built by `factory`, with the given request timeout.
    #[must_use]
    pub fn node(&self, endpoint: impl Into<Endpoint>, factory: impl Into<ClientFactory>, timeout: Ms) -> Rpc {
        let endpoint = endpoint.into();
        let base = format!("http://{}/", endpoint.address).parse();
        let connection = Connection {
            client: self.clone(),
            address: endpoint.address,
            base: base.expect("a socket address is a valid URL host"),
            timeout: timeout.duration(),
            port_forward: endpoint.port_forward,
        };
        Rpc::new(connection, endpoint.client.unwrap_or_else(|| factory.into()))
    }
}

/// The maximum size of a response body, in bytes.
pub const MAX_BODY: usize = 8 * 1024 * 1024;

/// The HTTP transport to one node's RPC port, with a request timeout.
#[derive(Clone, Debug)]
pub struct Connection {
    client: Client,
    address: SocketAddr,
    pub(super) base: Url,
    timeout: Duration,
    /// The port-forward to the node, if the node does not run on the host.
    port_forward: Option<PortForwardStatus>,
}

impl Connection {
    /// Returns the address of the RPC port, for clients that use another transport than HTTP, such as gRPC.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends a GET request for a path and parses the response as JSON.
    ///
    /// # Errors
    /// If the node does not respond in time, or the response is too large or not a `T`.
    pub async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, RpcError> {
        let url = format!("{}{}", self.base, path.trim_start_matches('/'));
        self.exchange(self.client.pooled.get(url), MAX_BODY, from_json).await
    }

    /// Returns a copy of this transport that opens a new TCP connection for each request, with the given request
    /// timeout.
    pub(super) fn unpooled(&self, timeout: Ms) -> Self {
        let mut copy = self.clone();
        copy.client.pooled = self.client.unpooled.clone();
        copy.timeout = timeout.duration();
        copy
    }

    pub(super) fn get(&self, url: Url) -> RequestBuilder {
        self.client.pooled.get(url)
    }

    pub(super) fn post(&self, body: &Value) -> RequestBuilder {
        self.client.pooled.post(self.base.clone()).json(body)
    }

    /// Sends a request and decodes the body of its response, which may have at most `max_bytes` bytes. If the response
    /// is invalid, the error quotes it.
    pub(super) async fn exchange<T>(
        &self,
        request: RequestBuilder,
        max_bytes: usize,
        decode: impl FnOnce(&[u8]) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let fetched = self.with_timeout(fetch(request, max_bytes)).await;
        let (response, body) = fetched.map_err(|error| self.attribute_error(error))?;
        decode(&body).map_err(|error| match error {
            RpcError::Failed { detail, .. } => {
                let (status, path) = (response.status(), response.url().path());
                let (detail, body) = (truncate(detail), quote(&body));
                RpcError::invalid_response(format!("HTTP {status} for {path}: {detail}; received {body}"))
            }
            RpcError::Refused { .. } => error,
        })
    }

    /// Applies the request timeout to a future.
    ///
    /// # Errors
    /// If the future fails or does not finish in time.
    pub async fn with_timeout<T>(&self, future: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
        let result = tokio::time::timeout(self.timeout, future).await;
        let detail = || format!("no response within {}", Ms::from(self.timeout));
        result.unwrap_or_else(|_| Err(RpcError::failed(RpcFailure::Timeout, detail())))
    }

    /// Replaces a connection error with the failure that the port-forward recorded, if any, which is more specific.
    fn attribute_error(&self, error: RpcError) -> RpcError {
        let known = self.port_forward.as_ref().and_then(PortForwardStatus::last_failure);
        match (error.to_failure().0, known) {
            (RpcFailure::Refused | RpcFailure::Broken | RpcFailure::Timeout, Some((cause, detail))) => {
                RpcError::failed(cause, truncate(detail))
            }
            _ => error,
        }
    }
}

/// Sends a request and returns the response and its body. An HTTP error status is not a failure, because CometBFT sends
/// its JSON-RPC errors with status 500.
async fn fetch(request: RequestBuilder, max_bytes: usize) -> Result<(reqwest::Response, Vec<u8>), RpcError> {
    let mut response = request.send().await.map_err(|error| transport_error(&error))?;
    let status = response.status();
    if status.is_redirection() {
        return Err(RpcError::invalid_response(format!(
            "the response is a redirect ({status})"
        )));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| transport_error(&error))? {
        if body.len() + chunk.len() > max_bytes {
            let detail = format!("the response has more than {max_bytes} bytes");
            return Err(RpcError::invalid_response(detail));
        }
        body.extend_from_slice(&chunk);
    }
    Ok((response, body))
}

fn transport_error(error: &reqwest::Error) -> RpcError {
    let sources = || std::iter::successors(error.source(), |&source| source.source());
    let io_error = sources().filter_map(|source| source.downcast_ref::<io::Error>()).last();
    let cause = match io_error.map(io::Error::kind) {
        _ if error.is_timeout() => RpcFailure::Timeout,
        Some(io::ErrorKind::ConnectionRefused) => RpcFailure::Refused,
        Some(io::ErrorKind::TimedOut) => RpcFailure::Timeout,
        _ => RpcFailure::Broken,
    };
    RpcError::failed(cause, truncate(sources().last().unwrap_or(error).to_string()))
}
