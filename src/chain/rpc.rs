//! The [`NodeClient`] trait and its built-in implementations: CometBFT's RPC (also used by the devnode), Ethereum's
//! JSON-RPC, and queries that a scenario defines.
//!
//! No response can cause worse than an [`RpcError`]: bodies are bounded, redirects are not followed, numbers may be
//! JSON numbers or strings, and every request has a timeout.

mod comet;
mod custom;
mod eth;

use std::error::Error as _;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

pub use comet::CometClient;
pub(crate) use custom::QueryClient;
pub use eth::EthClient;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use trialnet_model::Ms;
use trialnet_model::record::{Header, RpcFailure};

use super::{Chain, Dialect, RpcFuture};
use crate::endpoint::{Endpoint, PortForwardStatus};

/// The maximum size of a response body, in bytes.
pub const MAX_BODY: usize = 8 * 1024 * 1024;

/// The maximum size of a status response, in bytes. It is lower because status is polled many times a second.
const MAX_STATUS: usize = 256 * 1024;

/// The largest number accepted from a node. Chains use signed integers, and the limit leaves room to increment without
/// overflow.
const MAX_NUMBER: u64 = i64::MAX.unsigned_abs();

/// The maximum number of headers per request.
pub const MAX_HEADERS: u64 = 20;

/// The HTTP clients for all nodes. Created once per run and cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    /// Reuses connections.
    pooled: reqwest::Client,
    /// Opens a new connection for each request.
    unpooled: reqwest::Client,
}

/// The requests that trialnet sends to a node of any chain. Hashes and addresses are in upper-case hex.
///
/// Every request must end within the timeout of the client's [`Connection`].
pub trait NodeClient: Send + Sync {
    /// Returns the node's status.
    fn status(&self) -> RpcFuture<'_, Status>;

    /// Returns the headers from `from` to `to` that the node has, in ascending order. Only the highest [`MAX_HEADERS`]
    /// are returned.
    fn headers(&self, from: u64, to: u64) -> RpcFuture<'_, Vec<Header>>;

    /// Returns the application hash after the block at `height`, or `None` if the node does not keep it per height
    /// (CometBFT before 0.38).
    fn app_state(&self, height: u64) -> RpcFuture<'_, Option<String>>;

    /// Returns the application's latest height and hash, if the node reports them. The observer polls this only if
    /// [`Self::app_state`] returns `None`.
    fn latest_app_state(&self) -> RpcFuture<'_, Option<AppState>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the node's peers.
    fn peers(&self) -> RpcFuture<'_, Peers>;

    /// Returns the validator set at a height, or the latest one for `None`.
    fn validators(&self, height: Option<u64>) -> RpcFuture<'_, ValidatorSet>;

    /// Returns the proposer of the node's current round.
    fn leader(&self) -> RpcFuture<'_, Leader>;

    /// Submits a transaction and returns its hash once the node's mempool check has accepted it. Fails with
    /// [`RpcError::Refused`] if the check rejects it.
    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> RpcFuture<'a, String>;

    /// Looks up a committed transaction by its hash. Returns `None` if the node does not know it.
    fn tx<'a>(&'a self, hash: &'a str) -> RpcFuture<'a, Option<Committed>>;

    /// Returns the control of the node's Byzantine behavior, if the protocol has one.
    fn misbehavior(&self) -> Option<&dyn Misbehavior> {
        None
    }
}

/// Control of a node's Byzantine behavior.
pub trait Misbehavior: Send + Sync {
    /// Enables a misbehavior.
    fn misbehave<'a>(&'a self, spec: &'a str) -> RpcFuture<'a, ()>;

    /// Clears all misbehaviors.
    fn behave(&self) -> RpcFuture<'_, ()>;
}

/// A function that creates the [`NodeClient`] for a connection.
#[derive(Clone)]
pub struct ClientFactory(Arc<dyn Fn(Connection) -> Box<dyn NodeClient> + Send + Sync>);

impl ClientFactory {
    /// Wraps a function.
    pub fn new(create: impl Fn(Connection) -> Box<dyn NodeClient> + Send + Sync + 'static) -> Self {
        Self(Arc::new(create))
    }

    /// Returns the factory that calls [`Chain::client`].
    #[must_use]
    pub fn for_chain(chain: &'static dyn Chain, dialect: Option<Dialect>) -> Self {
        Self::new(move |connection| chain.client(connection, dialect.as_ref()))
    }
}

impl From<Dialect> for ClientFactory {
    fn from(dialect: Dialect) -> Self {
        Self::for_chain(&crate::custom::Custom, Some(dialect))
    }
}

impl fmt::Debug for ClientFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientFactory")
    }
}

/// A shared handle to the [`NodeClient`] of one node.
#[derive(Clone)]
pub struct Rpc {
    client: Arc<dyn NodeClient>,
    connection: Connection,
    factory: ClientFactory,
}

/// The HTTP transport to one node's RPC port, with a request timeout.
#[derive(Clone, Debug)]
pub struct Connection {
    client: reqwest::Client,
    /// Opens a new connection for each request.
    unpooled: reqwest::Client,
    address: SocketAddr,
    base: reqwest::Url,
    status: reqwest::Url,
    timeout: Duration,
    /// The port-forward to the node, if the node does not run on the host.
    port_forward: Option<PortForwardStatus>,
}

/// The failure of an RPC request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The node gave no valid response.
    #[error("{detail}")]
    Failed {
        /// The kind of failure.
        cause: RpcFailure,
        /// A description of the failure.
        detail: String,
    },
    /// The node responded with an error.
    #[error("the node returned an error: {message} (code {code})")]
    Refused {
        /// The node's error code.
        code: i64,
        /// The node's error message.
        message: String,
    },
}

/// The status that a node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The latest height; 0 before the first block.
    pub height: u64,
    /// The hash at that height, upper-case hex; empty before the first block.
    pub hash: String,
    /// The lowest height that the node still has; 0 before the first block.
    pub earliest: u64,
    /// Whether the node reports that it is catching up.
    pub catching_up: bool,
    /// The version that the node reports.
    pub version: String,
    /// The chain id.
    pub chain: String,
    /// The node's own name.
    pub moniker: String,
}

/// The peers of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers {
    /// The number of peers.
    pub count: u64,
    /// Their names, sorted.
    pub names: Vec<String>,
}

/// A validator set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidatorSet {
    /// The height that the set belongs to.
    pub height: u64,
    /// The validators, in the order that the node returns them.
    pub validators: Vec<Validator>,
}

/// One validator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Validator {
    /// The address in upper-case hex.
    pub address: String,
    /// The public key in base64, or the address on chains that identify validators only by address.
    pub key: String,
    /// Its voting power.
    pub power: u64,
}

/// The current proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The height that is being decided.
    pub height: u64,
    /// The round.
    pub round: u64,
    /// The proposer's address, upper-case hex.
    pub address: String,
}

/// The latest state of a node's application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppState {
    /// The last height that it executed, or 0 before the first block.
    pub height: u64,
    /// The application hash after that height, in upper-case hex.
    pub app_hash: String,
}

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The height of the block that contains the transaction.
    pub height: u64,
    /// The application's result code; 0 is success.
    pub code: u64,
    /// The number of blocks on top of that block, on chains where finality depends on depth. Otherwise 0.
    pub confirmations: u64,
}

impl Client {
    /// Creates a client.
    ///
    /// # Errors
    /// If the HTTP client cannot be initialized.
    pub fn new() -> Result<Self, RpcError> {
        Ok(Self {
            pooled: http_client(4)?,
            unpooled: http_client(0)?,
        })
    }

    /// Returns a client for the node at `endpoint`, with the given request timeout.
    #[must_use]
    pub fn node(&self, endpoint: impl Into<Endpoint>, factory: impl Into<ClientFactory>, timeout: Ms) -> Rpc {
        let Endpoint {
            address,
            port_forward,
            client,
        } = endpoint.into();
        let base: reqwest::Url = format!("http://{address}/")
            .parse()
            .expect("a socket address makes a URL");
        let mut status = base.clone();
        status.set_path("status");
        let connection = Connection {
            client: self.pooled.clone(),
            unpooled: self.unpooled.clone(),
            address,
            base,
            status,
            timeout: timeout.duration(),
            port_forward,
        };
        Rpc::new(connection, client.unwrap_or_else(|| factory.into()))
    }
}

/// Builds an HTTP client that keeps up to `idle` idle connections per node.
fn http_client(idle: usize) -> Result<reqwest::Client, RpcError> {
    reqwest::Client::builder()
        // Nodes are reached on local addresses, so ignore any proxy in the environment.
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tcp_nodelay(true)
        .pool_max_idle_per_host(idle)
        // CometBFT closes idle connections after ten seconds. Closing them first avoids a race.
        .pool_idle_timeout(Duration::from_secs(8))
        .build()
        .map_err(|error| RpcError::Failed {
            cause: RpcFailure::PortForward,
            detail: format!("cannot create an HTTP client: {error}"),
        })
}

impl RpcError {
    /// Returns the kind of failure and its description. An error returned by the node counts as an invalid response.
    #[must_use]
    pub fn to_failure(&self) -> (RpcFailure, String) {
        match self {
            Self::Failed { cause, detail } => (*cause, detail.clone()),
            Self::Refused { .. } => (RpcFailure::InvalidResponse, self.to_string()),
        }
    }

    /// Returns the error for a request that the chain's RPC does not have.
    #[must_use]
    pub fn unsupported(request: &str) -> Self {
        Self::Refused {
            code: -32601,
            message: format!("this chain's RPC has no {request}"),
        }
    }

    pub(super) fn invalid_response(detail: impl fmt::Display) -> Self {
        Self::Failed {
            cause: RpcFailure::InvalidResponse,
            detail: detail.to_string(),
        }
    }
}

impl Rpc {
    fn new(connection: Connection, factory: ClientFactory) -> Self {
        Self {
            client: (factory.0)(connection.clone()).into(),
            connection,
            factory,
        }
    }

    /// Returns a client that opens a new connection for each request, with the given timeout. An existing connection
    /// may be stale: a port-forward reports a close a second after the node closed it.
    #[must_use]
    pub fn with_fresh_connections(&self, timeout: Ms) -> Self {
        let connection = Connection {
            client: self.connection.unpooled.clone(),
            timeout: timeout.duration(),
            ..self.connection()
        };
        Self::new(connection, self.factory.clone())
    }

    /// Returns the node's connection, from which a chain builds its concrete client for protocol-specific requests.
    #[must_use]
    pub fn connection(&self) -> Connection {
        self.connection.clone()
    }
}

impl Deref for Rpc {
    type Target = dyn NodeClient;

    fn deref(&self) -> &Self::Target {
        &*self.client
    }
}

impl fmt::Debug for Rpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rpc").field(&self.connection.address).finish()
    }
}

impl Connection {
    /// Returns the address of the RPC port, for clients that bring their own transport.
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
        self.exchange(self.client.get(url), MAX_BODY, from_json).await
    }

    /// Sends a JSON-RPC request and returns its result.
    async fn send_json_rpc<T: DeserializeOwned>(&self, request: reqwest::RequestBuilder) -> Result<T, RpcError> {
        self.exchange(request, MAX_BODY, parse).await
    }

    /// Sends a request and decodes the body of its response, which may have at most `max_bytes` bytes. If the response
    /// is invalid, the error quotes it.
    async fn exchange<T>(
        &self,
        request: reqwest::RequestBuilder,
        max_bytes: usize,
        decode: impl FnOnce(&[u8]) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let fetched = self.with_timeout(fetch(request, max_bytes)).await;
        let (response, body) = fetched.map_err(|error| self.attribute_error(error))?;
        decode(&body).map_err(|error| match error {
            RpcError::Failed { detail, .. } => {
                let (status, path) = (response.status(), response.url().path());
                RpcError::invalid_response(format!(
                    "HTTP {status} for {path}: {}; received {}",
                    truncate(detail),
                    quote(&body)
                ))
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
        result.unwrap_or_else(|_| {
            Err(RpcError::Failed {
                cause: RpcFailure::Timeout,
                detail: format!("no response within {}", Ms::from(self.timeout)),
            })
        })
    }

    /// Replaces a connection error with the port-forward's last failure, if there is one, because that is the more
    /// accurate cause.
    fn attribute_error(&self, error: RpcError) -> RpcError {
        let RpcError::Failed {
            cause: RpcFailure::Refused | RpcFailure::Broken | RpcFailure::Timeout,
            ..
        } = error
        else {
            return error;
        };
        let known = self.port_forward.as_ref().and_then(PortForwardStatus::last_failure);
        known.map_or(error, |(cause, detail)| RpcError::Failed {
            cause,
            detail: truncate(detail),
        })
    }
}

/// Returns a response and its body regardless of the HTTP status, because CometBFT sends its errors with status 500.
async fn fetch(request: reqwest::RequestBuilder, max_bytes: usize) -> Result<(reqwest::Response, Vec<u8>), RpcError> {
    let mut response = request.send().await.map_err(|error| transport_error(&error))?;
    if response.status().is_redirection() {
        return Err(RpcError::invalid_response(format!(
            "a redirect ({})",
            response.status()
        )));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| transport_error(&error))? {
        if body.len() + chunk.len() > max_bytes {
            return Err(RpcError::invalid_response(format!(
                "a response of more than {max_bytes} bytes"
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok((response, body))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    from_json::<Envelope<T>>(body)?.into_result()
}

fn from_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    serde_json::from_slice(body).map_err(|error| match error.is_data() {
        true => RpcError::invalid_response(error),
        false => RpcError::invalid_response("not valid JSON"),
    })
}

/// Returns the start of a response body on one line, for an error message.
fn quote(body: &[u8]) -> String {
    const BYTES: usize = 200;
    let text = String::from_utf8_lossy(&body[..body.len().min(BYTES)]).replace(char::is_control, " ");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match body.len() {
        0 => "an empty body".to_owned(),
        1..=BYTES => format!("`{text}`"),
        _ => format!("`{text}…`"),
    }
}

fn transport_error(error: &reqwest::Error) -> RpcError {
    let mut kind = None;
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(inner) = source {
        if let Some(io) = inner.downcast_ref::<io::Error>() {
            kind = Some(io.kind());
        }
        message = inner.to_string();
        source = inner.source();
    }
    let cause = match kind {
        _ if error.is_timeout() => RpcFailure::Timeout,
        Some(io::ErrorKind::ConnectionRefused) => RpcFailure::Refused,
        Some(io::ErrorKind::TimedOut) => RpcFailure::Timeout,
        _ => RpcFailure::Broken,
    };
    RpcError::Failed {
        cause,
        detail: truncate(message),
    }
}

/// Validates a hex hash or address of at most 64 bytes and converts it to upper case. An empty string means none.
fn normalize_hex(mut text: String) -> Result<String, RpcError> {
    if text.len() > 128 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(RpcError::invalid_response(format!(
            "`{}` is not a hash",
            truncate(text)
        )));
    }
    text.make_ascii_uppercase();
    Ok(text)
}

/// Truncates text from a node to 400 characters, because it is stored in records.
fn truncate(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(400) {
        text.truncate(end);
    }
    text
}

/// A JSON-RPC response envelope.
#[derive(Deserialize)]
struct Envelope<T> {
    result: Option<T>,
    error: Option<NodeError>,
}

#[derive(Deserialize)]
struct NodeError {
    #[serde(default)]
    code: i64,
    #[serde(default)]
    message: String,
    data: Option<String>,
}

impl<T> Envelope<T> {
    fn into_result(self) -> Result<T, RpcError> {
        match self {
            Self { error: Some(error), .. } => Err(error.into()),
            Self {
                result: Some(result), ..
            } => Ok(result),
            Self { .. } => Err(RpcError::invalid_response("a response with neither result nor error")),
        }
    }
}

impl From<NodeError> for RpcError {
    fn from(error: NodeError) -> Self {
        let mut message = error.message;
        if let Some(data) = error.data {
            message.push_str(": ");
            message.push_str(&data);
        }
        Self::Refused {
            code: error.code,
            message: truncate(message),
        }
    }
}

/// Starts a test server that passes every request to `handler`.
#[cfg(test)]
pub(super) async fn serve<T: 'static>(handler: impl axum::handler::Handler<T, ()>) -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = axum::Router::new().fallback(handler);
    tokio::spawn(async move { axum::serve(listener, server).await });
    address
}
