//! The RPC client for nodes. It supports CometBFT's dialect (also used by the devnode), Ethereum's, and dialects that a
//! scenario defines.
//!
//! No response can cause worse than an [`RpcError`]: bodies are bounded, redirects are not followed, numbers may be
//! JSON numbers or strings, and every request has a timeout.

mod comet;
mod custom;
mod eth;

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use trialnet_model::Ms;
use trialnet_model::record::{Header, RpcFailure};

use super::Dialect;
use crate::endpoint::{Endpoint, Tunnel};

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

/// An RPC client for one node.
#[derive(Clone, Debug)]
pub struct Rpc {
    client: reqwest::Client,
    /// Opens a new connection for each request.
    unpooled: reqwest::Client,
    dialect: Arc<Dialect>,
    base: reqwest::Url,
    status: reqwest::Url,
    timeout: Duration,
    /// The port-forward to the node, if the node does not run on the host.
    tunnel: Option<Tunnel>,
    in_process: Option<Arc<dyn InProcessNode>>,
}

/// A node that is simulated inside this process. It is called without a connection and supports only these requests.
pub trait InProcessNode: fmt::Debug + Send + Sync {
    /// Returns the node's status. Each method behaves like the [`Rpc`] method of the same name.
    fn status(&self) -> BoxFuture<'_, Result<Status, RpcError>>;
    /// Returns the headers from `from` to `to`.
    fn headers(&self, from: u64, to: u64) -> BoxFuture<'_, Result<Vec<Header>, RpcError>>;
    /// Returns the application hash after a height.
    fn app_state(&self, height: u64) -> BoxFuture<'_, Result<Option<String>, RpcError>>;
    /// Returns the node's peers.
    fn peers(&self) -> BoxFuture<'_, Result<Peers, RpcError>>;
    /// Returns the latest validator set that the node knows.
    fn validators(&self) -> BoxFuture<'_, Result<ValidatorSet, RpcError>>;
    /// Returns the current proposer.
    fn leader(&self) -> BoxFuture<'_, Result<Leader, RpcError>>;
    /// Enables a misbehavior.
    fn misbehave<'a>(&'a self, spec: &'a str) -> BoxFuture<'a, Result<(), RpcError>>;
    /// Clears all misbehaviors.
    fn behave(&self) -> BoxFuture<'_, Result<(), RpcError>>;
    /// Submits a transaction.
    fn send_tx<'a>(&'a self, bytes: &'a [u8]) -> BoxFuture<'a, Result<String, RpcError>>;
    /// Looks up a committed transaction.
    fn tx<'a>(&'a self, hash: &'a str) -> BoxFuture<'a, Result<Option<Committed>, RpcError>>;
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

/// The application's response to `abci_info`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbciInfo {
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
    pub fn node(&self, endpoint: impl Into<Endpoint>, dialect: Dialect, timeout: Ms) -> Rpc {
        let Endpoint {
            address,
            tunnel,
            in_process: inside,
        } = endpoint.into();
        let base: reqwest::Url = format!("http://{address}/")
            .parse()
            .expect("a socket address makes a URL");
        let mut status = base.clone();
        status.set_path("status");
        Rpc {
            client: self.pooled.clone(),
            unpooled: self.unpooled.clone(),
            dialect: Arc::new(dialect),
            base,
            status,
            timeout: timeout.duration(),
            tunnel,
            in_process: inside,
        }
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
            cause: RpcFailure::Tunnel,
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

    pub(super) fn invalid_response(detail: impl fmt::Display) -> Self {
        Self::Failed {
            cause: RpcFailure::InvalidResponse,
            detail: detail.to_string(),
        }
    }
}

impl Rpc {
    /// Returns a client that opens a new connection for each request, with the given timeout. An existing connection
    /// may be stale: a port-forward reports a close a second after the node closed it.
    #[must_use]
    pub fn with_fresh_connections(&self, timeout: Ms) -> Self {
        Self {
            client: self.unpooled.clone(),
            timeout: timeout.duration(),
            ..self.clone()
        }
    }

    /// Returns the node's status.
    ///
    /// # Errors
    /// See [`RpcError`]. The same applies to all other methods.
    pub async fn status(&self) -> Result<Status, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.status()).await;
        }
        match &*self.dialect {
            Dialect::Comet => comet::status(self).await,
            Dialect::Cosmos => comet::status_with_app_version(self).await,
            Dialect::Eth => eth::status(self).await,
            Dialect::Own(queries) => custom::status(self, queries).await,
        }
    }

    /// Returns the headers from `from` to `to` that the node has, in ascending order. Only the highest [`MAX_HEADERS`]
    /// are returned.
    pub async fn headers(&self, from: u64, to: u64) -> Result<Vec<Header>, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.headers(from, to)).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::headers(self, from, to).await,
            Dialect::Eth => eth::headers(self, from, to).await,
            Dialect::Own(queries) => custom::headers(self, queries, from, to).await,
        }
    }

    /// Returns the application hash after the block at `height`, in upper-case hex. Returns `None` for versions that do
    /// not keep it per height (CometBFT before 0.38), where only [`Self::abci_info`] is available.
    pub async fn app_state(&self, height: u64) -> Result<Option<String>, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.app_state(height)).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::app_state(self, height).await,
            Dialect::Eth => eth::app_state(self, height).await.map(Some),
            Dialect::Own(queries) => custom::app_state(self, queries, height).await,
        }
    }

    /// Returns the application's height and hash.
    pub async fn abci_info(&self) -> Result<AbciInfo, RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::abci_info(self).await,
            Dialect::Eth | Dialect::Own(_) => Err(unsupported("abci_info")),
        }
    }

    /// Sends an ABCI query with the encoded request `data` to `path`. With `height`, queries the state after that
    /// block.
    pub async fn query(&self, path: &str, data: &[u8], height: Option<u64>) -> Result<Vec<u8>, RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::query(self, path, data, height).await,
            Dialect::Eth | Dialect::Own(_) => Err(unsupported("abci_query")),
        }
    }

    /// Returns the node's peers.
    pub async fn peers(&self) -> Result<Peers, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.peers()).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::peers(self).await,
            Dialect::Eth => eth::peers(self).await,
            Dialect::Own(queries) => custom::peers(self, queries).await,
        }
    }

    /// Returns the validator set at a height, or the latest one for `None`.
    pub async fn validators(&self, height: Option<u64>) -> Result<ValidatorSet, RpcError> {
        if let Some(node) = self.in_process.as_ref().filter(|_| height.is_none()) {
            return self.with_timeout(node.validators()).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::validators(self, height).await,
            Dialect::Eth => eth::validators(self, height).await,
            Dialect::Own(_) => Err(unsupported("validators")),
        }
    }

    /// Returns the proposer of the node's current round.
    pub async fn leader(&self) -> Result<Leader, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.leader()).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::leader(self).await,
            Dialect::Eth => eth::leader(self).await,
            Dialect::Own(_) => Err(unsupported("leader")),
        }
    }

    /// Submits a transaction and returns its hash (upper-case hex) once the node's mempool check has accepted it.
    ///
    /// # Errors
    /// [`RpcError::Refused`] if the check rejects it.
    pub async fn send_tx(&self, bytes: &[u8]) -> Result<String, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.send_tx(bytes)).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::send_tx(self, bytes).await,
            Dialect::Eth => eth::send_tx(self, bytes).await,
            Dialect::Own(_) => Err(unsupported("send_tx")),
        }
    }

    /// Looks up a committed transaction by its hash. Returns `None` if the node does not know it.
    pub async fn tx(&self, hash: &str) -> Result<Option<Committed>, RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.tx(hash)).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::tx(self, hash).await,
            Dialect::Eth => eth::tx(self, hash).await,
            Dialect::Own(_) => Err(unsupported("tx")),
        }
    }

    /// Returns the next nonce of an account (40 hex digits), counting pending transactions.
    pub async fn nonce(&self, account: &str) -> Result<u64, RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos | Dialect::Own(_) => Err(unsupported("nonce")),
            Dialect::Eth => eth::nonce(self, account).await,
        }
    }

    /// Returns the node's chain configuration, in the format of an Ethereum genesis `config`.
    pub async fn chain_config(&self) -> Result<serde_json::Value, RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos | Dialect::Own(_) => Err(unsupported("admin_nodeInfo")),
            Dialect::Eth => eth::chain_config(self).await,
        }
    }

    /// Returns the total balance of these accounts (40 hex digits each) after the block at `height`.
    pub async fn total_balance(&self, accounts: &[String], height: u64) -> Result<u128, RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos | Dialect::Own(_) => Err(unsupported("balances")),
            Dialect::Eth => eth::total_balance(self, accounts, height).await,
        }
    }

    /// Returns the fees burned by all blocks up to `height`.
    pub async fn burned_fees(&self, height: u64) -> Result<u128, RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos | Dialect::Own(_) => Err(unsupported("base fee")),
            Dialect::Eth => eth::burned_fees(self, height).await,
        }
    }

    /// Makes a sealer vote, in the blocks that it seals from now on, to add or remove an account (40 hex digits) as a
    /// sealer.
    pub async fn propose(&self, account: &str, authorize: bool) -> Result<(), RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos | Dialect::Own(_) => Err(unsupported("propose")),
            Dialect::Eth => eth::propose(self, account, authorize).await,
        }
    }

    /// Makes a sealer stop voting on an account. Does nothing if it has no such vote.
    pub async fn discard(&self, account: &str) -> Result<(), RpcError> {
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos | Dialect::Own(_) => Err(unsupported("discard")),
            Dialect::Eth => eth::discard(self, account).await,
        }
    }

    /// Enables a misbehavior on a devnode.
    pub async fn misbehave(&self, spec: &str) -> Result<(), RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.misbehave(spec)).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::misbehave(self, spec).await,
            Dialect::Eth | Dialect::Own(_) => Err(unsupported("misbehave")),
        }
    }

    /// Clears all misbehaviors on a devnode.
    pub async fn behave(&self) -> Result<(), RpcError> {
        if let Some(node) = &self.in_process {
            return self.with_timeout(node.behave()).await;
        }
        match &*self.dialect {
            Dialect::Comet | Dialect::Cosmos => comet::behave(self).await,
            Dialect::Eth | Dialect::Own(_) => Err(unsupported("behave")),
        }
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
        if self.in_process.is_some() {
            return Err(unsupported("support for this request"));
        }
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
    async fn with_timeout<T>(&self, future: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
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
        let known = self.tunnel.as_ref().and_then(Tunnel::last_failure);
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

/// Returns the error for a request that the node's dialect does not support.
fn unsupported(what: &str) -> RpcError {
    RpcError::Refused {
        code: -32601,
        message: format!("this chain's RPC has no {what}"),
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
