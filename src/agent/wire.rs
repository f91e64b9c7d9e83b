//! The wire protocol between trialnet and its helper processes: the supervisors, the prober (which verifies faults),
//! the node agent, and the reaper (which deletes a run's namespace).
//!
//! Each message is one line of JSON. The client sends a [`Call`]; the server sends a [`Message`], which is a response
//! or an event. Responses may arrive in any order. Each server has its own request enum. A variant's documentation
//! names the type of its reply; if it names none, the reply is `()`.
//!
//! Increase [`VERSION`] after changing any request, reply or event, or the supervisor's spec.

mod client;
mod helper;
mod server;
#[cfg(test)]
mod tests;
pub mod token;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use futures::StreamExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::Ms;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_tasks as tasks;

pub use self::client::Client;
pub use self::helper::Helper;
pub use self::server::{Responder, Server};

/// The version of the protocol, including every server's requests and the supervisor's spec.
pub const VERSION: u32 = 20;
/// The maximum length in bytes of a message, which is one line of JSON. A longer message closes the connection.
const MAX_LINE: usize = 64 << 20;
/// How long [`Outbox::flush`] waits for a peer that does not read.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The message that a client sends: a request, with its ID and the protocol version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Call<Q> {
    /// The client's [`VERSION`]. The server rejects any other than its own.
    pub version: u32,
    /// The ID that the client chooses for the request. The server repeats it in the response.
    pub id: u64,
    /// The operation that the server is asked to perform.
    pub request: Q,
}

/// A message from a server whose events have the type `E`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message<E> {
    /// The response to a request on this connection.
    Response {
        /// The ID of the request that this message answers.
        id: u64,
        /// The reply as JSON, or the reason why the request failed.
        result: Response,
    },
    /// A notification that the server sends on its own, such as a process exit.
    Event(E),
}

/// The reply to a request, not yet decoded, or the reason why the request failed.
pub type Response = Result<Value, InfraError>;

/// Encodes a reply.
///
/// # Errors
/// If JSON cannot represent it, such as a path that is not UTF-8.
pub fn encode(reply: impl Serialize) -> Response {
    serde_json::to_value(reply).context(InfraCode::SupervisorProtocol, "cannot encode a reply")
}

/// Decodes a reply.
///
/// # Errors
/// If the JSON value is not a valid `T`.
pub fn decode<T: DeserializeOwned>(reply: Value) -> Result<T, InfraError> {
    serde_json::from_value(reply).context(
        InfraCode::SupervisorProtocol,
        "a helper process sent a reply of an unexpected type",
    )
}

/// A failure of a connection, as opposed to an error that the server returns.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The peer closed the connection.
    #[error("the connection was closed")]
    Closed,
    /// A line could not be read or is too long.
    #[error(transparent)]
    Read(#[from] LinesCodecError),
    /// A line is not a message of this protocol.
    #[error("invalid message {line:.200}: {source}")]
    Invalid {
        /// The received line that could not be parsed.
        line: String,
        /// The reason why the line is not valid JSON of the expected type.
        source: serde_json::Error,
    },
    /// The client uses this protocol version, which differs from the server's.
    #[error("the client uses protocol version {0}, but the server uses version {VERSION}")]
    Version(u32),
    /// The expected message from the peer did not arrive within this timeout.
    #[error("no response within {0}")]
    TimedOut(Ms),
}

/// One end of a connection. A background task writes, so a slow peer never blocks the sender. Dropping the connection
/// discards unwritten messages.
pub struct Connection {
    lines: FramedRead<Box<dyn AsyncRead + Send + Unpin>, LinesCodec>,
    outbox: Outbox,
    _writer: AbortOnDropHandle<()>,
}

impl Connection {
    /// Creates a connection over a socket or another duplex stream.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        Self::from_halves(reader, writer)
    }

    /// Creates a connection over this process's standard input and output.
    ///
    /// # Errors
    /// If standard input or standard output is not a pipe.
    pub fn stdio() -> io::Result<Self> {
        let input = io::stdin().as_fd().try_clone_to_owned()?;
        Self::from_pipes(input, io::stdout().as_fd().try_clone_to_owned()?)
    }

    pub(crate) fn from_pipes(input: OwnedFd, output: OwnedFd) -> io::Result<Self> {
        let reader = pipe::Receiver::from_owned_fd(input)?;
        Ok(Self::from_halves(reader, pipe::Sender::from_owned_fd(output)?))
    }

    fn from_halves(
        reader: impl AsyncRead + Send + Unpin + 'static,
        writer: impl AsyncWrite + Send + Unpin + 'static,
    ) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        // The reading side detects a broken connection.
        let writing = async move { drop(write_queue(writer, queue).await) };
        Self {
            lines: FramedRead::new(Box::new(reader), LinesCodec::new_with_max_length(MAX_LINE)),
            outbox: Outbox(sender),
            _writer: AbortOnDropHandle::new(tasks::spawn(writing)),
        }
    }

    /// Returns the sending side of the connection.
    #[must_use]
    pub fn outbox(&self) -> Outbox {
        self.outbox.clone()
    }

    /// Reads the next line. Cancel safe.
    async fn read_line(&mut self) -> Result<String, Error> {
        Ok(self.lines.next().await.ok_or(Error::Closed)??)
    }
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T, Error> {
    serde_json::from_str(line).map_err(|source| Error::Invalid {
        line: line.to_owned(),
        source,
    })
}

/// The sending side of a [`Connection`]. Messages to a closed connection are discarded.
#[derive(Clone, Debug)]
pub struct Outbox(mpsc::UnboundedSender<Outgoing>);

#[derive(Debug)]
enum Outgoing {
    Line(String),
    /// Wakes [`Outbox::flush`] when the writer task reaches it, which is after all earlier lines are written.
    Flush(#[expect(dead_code, reason = "dropping it is the signal")] oneshot::Sender<()>),
    Shutdown,
}

impl Outbox {
    /// Queues an event. Returns whether the connection is still open.
    pub fn send_event(&self, event: &impl Serialize) -> bool {
        self.send(&Message::Event(event));
        !self.0.is_closed()
    }

    /// Waits briefly until the queued messages are written. Call it before the process exits.
    pub async fn flush(&self) {
        let (sender, written) = oneshot::channel();
        drop(self.0.send(Outgoing::Flush(sender)));
        drop(tokio::time::timeout(FLUSH_TIMEOUT, written).await);
    }

    /// Closes the sending side after the queued messages.
    fn shut_down(&self) {
        drop(self.0.send(Outgoing::Shutdown));
    }

    fn send(&self, message: &impl Serialize) {
        match serde_json::to_string(message) {
            Ok(line) => drop(self.0.send(Outgoing::Line(line + "\n"))),
            Err(error) => tracing::warn!("cannot encode a message: {error}"),
        }
    }
}

async fn write_queue(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::UnboundedReceiver<Outgoing>,
) -> io::Result<()> {
    loop {
        match queue.recv().await {
            Some(Outgoing::Line(line)) => {
                writer.write_all(line.as_bytes()).await?;
                writer.flush().await?;
            }
            Some(Outgoing::Flush(_)) => {}
            Some(Outgoing::Shutdown) | None => return writer.shutdown().await,
        }
    }
}
