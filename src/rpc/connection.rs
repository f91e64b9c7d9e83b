//! The HTTP transport to the nodes: bounded bodies, timeouts, and the classification of connection errors.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::BodyExt as _;
use reqwest::header::HeaderMap;
use reqwest::{ClientBuilder, RequestBuilder, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use trialnet_model::Ms;
use trialnet_model::definition::query::{Request, Tls};
use trialnet_model::error::with_causes;
use trialnet_model::record::RpcFailure;
use trialnet_model::sync::lock;
use trialnet_tasks as tasks;

use crate::endpoint::{Endpoint, NodeAccess, PortForwardStatus};
use crate::error::MAX_BODY;
use crate::grpc::Channel;
use crate::json::{from_json, parse_responses, quote, request, truncate};
use crate::tls::TlsPeer;
use crate::{ClientFactory, Rpc, RpcError, tls};

/// The state that the RPC clients of all nodes share. Created once per run and cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Client {
    /// The number of transactions that `send_tx` queries have submitted.
    pub(crate) transactions: Arc<AtomicU64>,
}

/// Creates an HTTP client that sends all requests to a Unix socket.
///
/// # Errors
/// If the client cannot be initialized.
pub fn unix_http_client(socket: &std::path::Path) -> Result<reqwest::Client, RpcError> {
    http_client(reqwest::Client::builder().unix_socket(socket), None)
}

impl Client {
    /// Returns an RPC client for the node at `endpoint`, built by `factory`, with the given request timeout.
    #[must_use]
    pub fn node(&self, endpoint: impl Into<Endpoint>, factory: impl Into<ClientFactory>, timeout: Ms) -> Rpc {
        let mut endpoint: Endpoint = endpoint.into();
        let factory = endpoint.client.take().unwrap_or_else(|| factory.into());
        Rpc::new(self.connect(endpoint, timeout), factory)
    }

    /// Returns the transport to the node at `endpoint`, with the given request timeout. It connects on first use.
    #[must_use]
    pub fn connect(&self, endpoint: Endpoint, timeout: Ms) -> Connection {
        Connection {
            client: self.clone(),
            address: endpoint.address,
            base: base_url(endpoint.address),
            call_path: String::new(),
            pool: Arc::default(),
            is_pooled: true,
            verifies_paths: false,
            tls: None,
            timeout: timeout.duration(),
            port_forward: endpoint.port_forward,
            port_forward_timeout: None,
            node: endpoint.node,
        }
    }
}

/// Builds an HTTP client with the settings that all requests to nodes share. Without `tls`, it is for plain text only.
pub(crate) fn http_client(builder: ClientBuilder, tls: Option<&TlsPeer>) -> Result<reqwest::Client, RpcError> {
    tls::configure(builder, tls)?
        // Nodes are reached on local addresses, so ignore any proxy in the environment.
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tcp_nodelay(true)
        // CometBFT closes idle connections after ten seconds. Closing them first avoids a race.
        .pool_idle_timeout(Duration::from_secs(8))
        .build()
        .map_err(|error| RpcError::not_sent(format!("cannot create an HTTP client: {}", with_causes(&error))))
}

fn base_url(address: SocketAddr) -> Url {
    let url = format!("http://{address}/").parse();
    url.expect("a socket address is a valid URL host")
}

/// The body of an HTTP or gRPC response, or the output of a command.
pub(crate) struct Received {
    /// Where the body came from, for error messages, such as `HTTP 200 OK for /status`.
    pub(crate) source: String,
    pub(crate) body: Vec<u8>,
}

impl Received {
    /// Applies `decode` to the body. If the body is invalid, the error quotes it.
    pub(crate) fn decode<T>(&self, decode: impl FnOnce(&[u8]) -> Result<T, RpcError>) -> Result<T, RpcError> {
        decode(&self.body).map_err(|error| match error {
            RpcError::Failed { detail, .. } => {
                let source = &self.source;
                let detail = truncate(detail);
                let body = quote(&self.body);
                RpcError::invalid_response(format!("{source}: {detail}; received {body}"))
            }
            RpcError::Refused { .. } | RpcError::NotFinal(_) => error,
        })
    }
}

/// An HTTP response: its status, its headers and trailers, and its body.
type Fetched = (StatusCode, HeaderMap, Received);

/// The least time for which a request waits for a port-forward to respond.
const MIN_PORT_FORWARD_TIMEOUT: Ms = Ms::secs(2);

/// The open connections to one node.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    /// The HTTP/1 client for plain text, under `None`, and the one for each TLS peer.
    http: HashMap<Option<Arc<TlsPeer>>, reqwest::Client>,
    /// The gRPC channel of each request.
    pub(crate) channels: HashMap<Request, Channel>,
}

/// The transport to one node, with a request timeout.
#[derive(Clone, Debug)]
pub struct Connection {
    pub(crate) client: Client,
    address: SocketAddr,
    pub(crate) base: Url,
    /// The HTTP path to which a built-in client posts its JSON-RPC calls.
    call_path: String,
    /// The open connections to the node, which copies of this transport share.
    pub(crate) pool: Arc<Mutex<Pool>>,
    /// Whether HTTP/1 connections are kept open for reuse.
    is_pooled: bool,
    /// See [`Self::verifying_paths`].
    pub(crate) verifies_paths: bool,
    /// How the node's certificate is verified; `None` for plain text.
    pub(crate) tls: Option<Arc<TlsPeer>>,
    pub(crate) timeout: Duration,
    /// The port-forward to the node, if the node does not run on the host.
    port_forward: Option<PortForwardStatus>,
    /// How long a request waits for the port-forward to respond. That time does not count against `timeout`.
    /// `None` for the port-forward's own limit.
    port_forward_timeout: Option<Ms>,
    pub(crate) node: Option<Arc<dyn NodeAccess>>,
}

impl Connection {
    /// Returns the address of the RPC port, for clients that use another transport than HTTP, such as gRPC.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the template variables of the node, which the requests of its definition use.
    #[must_use]
    pub fn node_variables(&self) -> trialnet_template::Variables {
        self.node.as_ref().map(|node| node.variables()).unwrap_or_default()
    }

    /// Returns this connection with the HTTP path for JSON-RPC calls that `queries` give to the built-in client.
    pub fn with_client_path(self, queries: Option<&trialnet_model::definition::query::Queries>) -> Self {
        let call_path = queries
            .and_then(|queries| queries.client_path.clone())
            .unwrap_or_default();
        Self { call_path, ..self }
    }

    /// Returns a copy of this transport for which the status 404 is [unsupported](crate::RefusalKind::Unsupported) if
    /// the server has no such path. Finding that out may take a second request.
    #[must_use]
    pub fn verifying_paths(&self) -> Self {
        Self {
            verifies_paths: true,
            ..self.clone()
        }
    }

    /// Sends a GET request for a path and parses the response as JSON.
    ///
    /// # Errors
    /// If the node does not respond in time, or the response is too large or not a `T`.
    pub async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, RpcError> {
        let (.., received) = self.fetch(self.http()?.get(self.url(path)), MAX_BODY).await?;
        received.decode(from_json)
    }

    /// Sends a JSON-RPC call, or a batch of calls.
    pub(crate) async fn post_json(&self, body: &Value) -> Result<Received, RpcError> {
        let (.., received) = self.fetch(self.build_call(body)?, MAX_BODY).await?;
        Ok(received)
    }

    pub(crate) fn build_call(&self, body: &Value) -> Result<RequestBuilder, RpcError> {
        Ok(self.http()?.post(self.url(&self.call_path)).json(body))
    }

    /// Calls a JSON-RPC method once with each of `params`, in one request. Returns the result of each call.
    pub(crate) async fn call_each<T: DeserializeOwned>(
        &self,
        method: &str,
        params: Vec<Value>,
    ) -> Vec<Result<T, RpcError>> {
        let mut calls: Vec<_> = params
            .iter()
            .enumerate()
            .map(|(id, params)| request(id, method, params))
            .collect();
        let body = if calls.len() == 1 {
            calls.remove(0)
        } else {
            calls.into()
        };
        let received = self.post_json(&body).await;
        let results = match received.and_then(|received| received.decode(|body| parse_responses(body, params.len()))) {
            Ok(results) => results,
            // A failure of the request is a failure of each of its calls.
            Err(error) => return params.iter().map(|_| Err(error.clone())).collect(),
        };
        results
            .into_iter()
            .map(|result| {
                result?.ok_or_else(|| RpcError::invalid_response("the response has neither result nor error"))
            })
            .collect()
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}{}", self.base, path.trim_start_matches('/'))
    }

    /// Returns the HTTP/1 client for this transport's TLS settings, which is created on first use.
    pub(crate) fn http(&self) -> Result<reqwest::Client, RpcError> {
        let mut pool = lock(&self.pool);
        if let Some(client) = pool.http.get(&self.tls) {
            return Ok(client.clone());
        }
        let idle_connections = if self.is_pooled { usize::MAX } else { 0 };
        let builder = reqwest::Client::builder().http1_only();
        let client = http_client(builder.pool_max_idle_per_host(idle_connections), self.tls.as_deref())?;
        pool.http.insert(self.tls.clone(), client.clone());
        Ok(client)
    }

    /// Makes this transport and its copies open new connections to the node, and forget the types from gRPC reflection.
    /// Requests in flight continue.
    pub fn discard_connections(&self) {
        *lock(&self.pool) = Pool::default();
    }

    /// Returns a copy of this transport that connects to the node's port with this name. The templates in `tls` must be
    /// rendered.
    pub(crate) fn to_port(&self, port: &str, tls: Option<Tls>) -> Result<Self, RpcError> {
        let mut copy = self.clone();
        if let Some(node) = &self.node {
            let endpoint = node.endpoint(port).map_err(RpcError::not_sent)?;
            copy.address = endpoint.address;
            copy.port_forward = endpoint.port_forward;
        }
        copy.base = base_url(copy.address);
        if let Some(settings) = tls {
            let peer = TlsPeer {
                address: copy.address,
                settings,
            };
            copy.base = peer.base_url()?;
            copy.tls = Some(Arc::new(peer));
        }
        Ok(copy)
    }

    /// Returns a copy of this transport that opens a new TCP connection for each request, with the given request
    /// timeout.
    pub(crate) fn unpooled(&self, timeout: Ms) -> Self {
        let mut copy = self.clone();
        copy.pool = Arc::default();
        copy.is_pooled = false;
        copy.timeout = timeout.duration();
        copy.for_polling()
    }

    /// Returns this transport for requests that are repeated anyway. They wait for a stalled port-forward only about as
    /// long as for the node.
    pub(crate) fn for_polling(mut self) -> Self {
        self.port_forward_timeout = Some(MIN_PORT_FORWARD_TIMEOUT.max(self.timeout.into()));
        self
    }

    /// Sends a request and returns its response, whose body may have at most `max_bytes` bytes.
    pub(crate) async fn fetch(&self, request: RequestBuilder, max_bytes: usize) -> Result<Fetched, RpcError> {
        let fetched = self.with_timeout(fetch(request, max_bytes)).await;
        fetched.map_err(|error| self.attribute_error(error))
    }

    /// Returns the node's own time in whole seconds, from the `Date` header of its response to `GET /`.
    ///
    /// # Errors
    /// If the node does not respond, or sends no valid date.
    pub async fn server_date(&self) -> Result<std::time::SystemTime, RpcError> {
        let (_, headers, _) = self.fetch(self.http()?.get(self.base.clone()), MAX_BODY).await?;
        let date = headers.get(reqwest::header::DATE);
        let date = date.and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        date.ok_or_else(|| RpcError::invalid_response("the response has no valid `Date` header"))
    }

    /// Like [`Self::fetch`], but leaves the request open for up to a minute if the caller stops waiting for it.
    pub(crate) async fn fetch_detached(&self, request: RequestBuilder, max_bytes: usize) -> Result<Fetched, RpcError> {
        let task = tasks::spawn(fetch(
            request.timeout(self.timeout.max(Duration::from_secs(60))),
            max_bytes,
        ));
        let fetched = self
            .with_timeout(async { task.await.map_err(RpcError::not_sent)? })
            .await;
        fetched.map_err(|error| self.attribute_error(error))
    }

    /// Applies the request timeout to a future. Time that is spent in a port-forward does not count.
    ///
    /// # Errors
    /// If the future fails or does not finish in time.
    pub async fn with_timeout<T>(&self, future: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
        let expired = async {
            let Some(port_forward) = &self.port_forward else {
                tokio::time::sleep(self.timeout).await;
                return Ok(());
            };
            Box::pin(port_forward.wait_for_timeout(self.timeout, self.port_forward_timeout)).await
        };
        let (cause, detail) = tokio::select! {
            biased;
            result = future => return result,
            expired = expired => match expired {
                Ok(()) => (RpcFailure::Timeout, format!("no response within {}", Ms::from(self.timeout))),
                Err(failure) => failure,
            },
        };
        Err(RpcError::failed(cause, truncate(detail)))
    }

    /// Replaces a connection error with the failure that the port-forward recorded, if any, which is more specific.
    pub(crate) fn attribute_error(&self, error: RpcError) -> RpcError {
        let known = self.port_forward.as_ref().and_then(PortForwardStatus::last_failure);
        match (error.to_failure().0, known) {
            // The port-forward has responded to this request's probes, so only another connection is still opening.
            (RpcFailure::Timeout, Some((RpcFailure::Opening, _))) => error,
            (RpcFailure::Refused | RpcFailure::Broken | RpcFailure::Timeout, Some((cause, detail))) => {
                RpcError::failed(cause, truncate(detail))
            }
            _ => error,
        }
    }
}

/// Sends a request, and returns the response with its [`Received::source`]. An HTTP error status is not a failure,
/// because CometBFT sends its JSON-RPC errors with status 500.
pub(crate) async fn send(request: RequestBuilder) -> Result<(reqwest::Response, String), RpcError> {
    let response = request.send().await.map_err(|error| transport_error(&error))?;
    let status = response.status();
    if status.is_redirection() {
        let detail = format!("the response is a redirect ({status})");
        return Err(RpcError::invalid_response(detail));
    }
    let source = format!("HTTP {status} for {}", response.url().path());
    Ok((response, source))
}

/// Sends a request, and returns the response and its body.
async fn fetch(request: RequestBuilder, max_bytes: usize) -> Result<Fetched, RpcError> {
    let (response, source) = send(request).await?;
    let status = response.status();
    let mut headers = response.headers().clone();
    let mut frames = reqwest::Body::from(response);
    let mut body = Vec::new();
    while let Some(frame) = frames.frame().await {
        let chunk = match frame.map_err(|error| transport_error(&error))?.into_data() {
            Ok(chunk) => chunk,
            Err(frame) => {
                // gRPC sends the status of a call in the trailers.
                headers.extend(frame.into_trailers().unwrap_or_default());
                continue;
            }
        };
        if body.len() + chunk.len() > max_bytes {
            return Err(RpcError::too_large(max_bytes));
        }
        body.extend_from_slice(&chunk);
    }
    Ok((status, headers, Received { source, body }))
}

pub(crate) fn transport_error(error: &reqwest::Error) -> RpcError {
    #[cfg(feature = "tls")]
    if let Some(rejected) = tls::find_certificate_error(error) {
        return rejected;
    }
    let mut innermost: &(dyn Error + 'static) = error;
    let mut io_error = None;
    while let Some(source) = innermost.source() {
        innermost = source;
        if let Some(found) = source.downcast_ref::<io::Error>() {
            io_error = Some(found);
        }
    }
    let cause = match io_error.map(io::Error::kind) {
        _ if error.is_builder() => RpcFailure::NotSent,
        _ if error.is_timeout() => RpcFailure::Timeout,
        Some(io::ErrorKind::ConnectionRefused) => RpcFailure::Refused,
        Some(io::ErrorKind::TimedOut) => RpcFailure::Timeout,
        _ => RpcFailure::Broken,
    };
    RpcError::failed(cause, truncate(innermost.to_string()))
}
