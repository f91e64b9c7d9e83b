//! The server side of the wire protocol: reads, authenticates and answers requests.

use std::io;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::codec::LinesCodec;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_tasks as tasks;

use super::{Call, Connection, Error, MAX_LINE, Message, Outbox, VERSION, encode, parse};

/// How long a new connection may take to authenticate.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum length in bytes of a line from a client that has not authenticated.
const MAX_FIRST_LINE: usize = 32 << 10;
/// How long a closing connection waits for the client to close its side.
const LINGER: Duration = Duration::from_millis(200);
/// The delay after a failed `accept`, whose usual cause is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Sends the response to one request.
#[derive(Debug)]
pub struct Responder {
    id: u64,
    outbox: Outbox,
}

impl Responder {
    /// Queues `result` for sending as the response to the request.
    pub fn respond(self, result: Result<impl Serialize, InfraError>) {
        let result = result.and_then(encode);
        self.outbox.send(&Message::<()>::Response { id: self.id, result });
    }

    /// Queues `error` for sending as the response to the request.
    pub fn fail(self, error: InfraError) {
        self.respond(Err::<(), _>(error));
    }

    /// Returns the sending side of the request's connection.
    #[must_use]
    pub fn outbox(&self) -> Outbox {
        self.outbox.clone()
    }
}

impl Connection {
    /// Waits for the next request. Returns `None` if the client has disconnected or has sent an invalid request, which
    /// is answered with an error. Cancel safe.
    pub async fn next_request<Q: DeserializeOwned>(&mut self) -> Option<(Q, Responder)> {
        let (request, responder) = self.read_request().await;
        match request {
            Ok(request) => return Some((request, responder)),
            Err(Error::Closed) => {}
            Err(error) => {
                responder.fail(InfraError::new(InfraCode::SupervisorProtocol, "invalid request").caused_by(error));
            }
        }
        None
    }

    /// Reads the first request of an untrusted client and passes it to `check`.
    ///
    /// # Errors
    /// The error of `check`, or an error with `code` if no valid request arrives in time. This method sends the error
    /// to the client, and the caller must then [close](Self::close) the connection.
    pub async fn authenticate<Q: DeserializeOwned, T>(
        &mut self,
        code: InfraCode,
        check: impl FnOnce(Q) -> Result<T, InfraError>,
    ) -> Result<(T, Responder), InfraError> {
        *self.lines.decoder_mut() = LinesCodec::new_with_max_length(MAX_FIRST_LINE);
        let first = tokio::time::timeout(AUTH_TIMEOUT, self.read_request()).await;
        let (request, responder) =
            first.unwrap_or_else(|_| (Err(Error::TimedOut(AUTH_TIMEOUT.into())), self.responder(0)));
        *self.lines.decoder_mut() = LinesCodec::new_with_max_length(MAX_LINE);
        let request =
            request.map_err(|error| InfraError::new(code, "the client did not authenticate").caused_by(error));
        match request.and_then(check) {
            Ok(granted) => Ok((granted, responder)),
            Err(error) => {
                responder.fail(error.clone());
                Err(error)
            }
        }
    }

    /// Sends an error without reading a request, and closes the connection.
    pub async fn refuse(self, error: InfraError) {
        self.responder(0).fail(error);
        self.close().await;
    }

    /// Writes the queued messages and closes the connection. Waits briefly for the client to close its side first,
    /// because closing a socket with unread input resets the connection, and the client could lose those messages.
    pub async fn close(mut self) {
        self.outbox.shut_down();
        let drain = async {
            drop(tokio::io::copy(self.lines.get_mut(), &mut tokio::io::sink()).await);
            self.outbox.0.closed().await;
        };
        drop(tokio::time::timeout(LINGER, drain).await);
    }

    /// Reads a request and creates its responder, which uses request ID 0 if the line has no readable ID.
    async fn read_request<Q: DeserializeOwned>(&mut self) -> (Result<Q, Error>, Responder) {
        let mut id = 0;
        let request = self.read_line().await.and_then(|line| {
            // Check the version first, because another version's request may not parse.
            let envelope: Call<IgnoredAny> = parse(&line)?;
            id = envelope.id;
            match envelope.version {
                VERSION => parse(&line).map(|call: Call<Q>| call.request),
                other => Err(Error::Version(other)),
            }
        });
        (request, self.responder(id))
    }

    fn responder(&self, id: u64) -> Responder {
        let outbox = self.outbox();
        Responder { id, outbox }
    }
}

/// Merges the requests of any number of socket clients, for a server with a single main loop.
#[derive(Debug)]
pub struct Server<Q> {
    sender: mpsc::UnboundedSender<(Q, Responder)>,
    requests: mpsc::UnboundedReceiver<(Q, Responder)>,
    closing: CancellationToken,
    tasks: TaskTracker,
}

impl<Q> Default for Server<Q> {
    fn default() -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        Self {
            sender,
            requests,
            closing: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }
}

impl<Q: DeserializeOwned + Send + 'static> Server<Q> {
    /// Creates a server that listens on `port` of 127.0.0.1; see [`Self::listen`].
    pub(crate) async fn on_loopback(
        port: u16,
        check: impl Fn(Q) -> Result<Q, InfraError> + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", port))
            .await
            .map_err(|error| io::Error::other(format!("cannot listen on 127.0.0.1:{port}: {error}")))?;
        let accepted = stream::poll_fn(move |cx| {
            let accepted = listener.poll_accept(cx).map_ok(|(stream, _)| {
                // A failure only makes responses slower.
                drop(stream.set_nodelay(true));
                stream
            });
            accepted.map(Some)
        });
        let server = Self::default();
        server.listen(accepted, check);
        Ok(server)
    }

    /// Serves each connection that the stream `accepted` yields, unless its first request fails `check`.
    pub fn listen<S: AsyncRead + AsyncWrite + Send + 'static>(
        &self,
        accepted: impl Stream<Item = io::Result<S>> + Send + 'static,
        check: impl Fn(Q) -> Result<Q, InfraError> + Clone + Send + 'static,
    ) {
        let sender = self.sender.clone();
        let closing = self.closing.clone();
        let tasks = self.tasks.clone();
        let mut accepted = Box::pin(accepted.take_until(closing.clone().cancelled_owned()));
        tasks::spawn(async move {
            while let Some(stream) = accepted.next().await {
                let Ok(mut connection) = stream.map(Connection::new) else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let sender = sender.clone();
                let closing = closing.clone();
                let check = check.clone();
                tasks.spawn(async move {
                    let forward = async {
                        let mut next = connection.authenticate(InfraCode::SupervisorRefused, check).await.ok();
                        while let Some(request) = next {
                            drop(sender.send(request));
                            next = connection.next_request().await;
                        }
                    };
                    closing.run_until_cancelled(forward).await;
                    connection.close().await;
                });
            }
        });
    }

    /// Waits for the next request of any client. Cancel safe.
    pub async fn next_request(&mut self) -> Option<(Q, Responder)> {
        self.requests.recv().await
    }

    /// Stops accepting clients and [closes](Connection::close) all connections.
    pub async fn close(self) {
        self.closing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
