//! Clients of a detached local supervisor. They connect to its Unix socket and concurrently use the same protocol as
//! its parent.
//!
//! Each client has a number, which is stored in the upper half of its request IDs to route the responses back.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use trialnet_model::sync::lock;

use super::send_message;
use crate::protocol::{Call, LocalMessage};

/// The number of low bits in a request ID that the client chooses.
const ID_BITS: u32 = 32;

/// Routes messages to the parent process and to socket clients. Clones share state.
#[derive(Clone, Debug)]
pub(super) struct Outbox {
    stdout: mpsc::UnboundedSender<String>,
    clients: Arc<Mutex<BTreeMap<u64, mpsc::UnboundedSender<String>>>>,
}

impl Outbox {
    pub(super) fn new(stdout: mpsc::UnboundedSender<String>) -> Self {
        Self {
            stdout,
            clients: Arc::default(),
        }
    }

    /// Sends a response to the client that made the request, and any other message to all clients.
    pub(super) fn send(&self, message: &LocalMessage) {
        let clients = lock(&self.clients);
        match message {
            LocalMessage::Response { id, result } if id >> ID_BITS > 0 => {
                // Drop the response if the client has disconnected.
                if let Some(client) = clients.get(&(id >> ID_BITS)) {
                    let id = id & ((1 << ID_BITS) - 1);
                    let result = result.clone();
                    send_message(client, &LocalMessage::Response { id, result });
                }
            }
            LocalMessage::Response { .. } => send_message(&self.stdout, message),
            LocalMessage::Node { .. } | LocalMessage::InfraError(_) => {
                send_message(&self.stdout, message);
                for client in clients.values() {
                    send_message(client, message);
                }
            }
        }
    }
}

/// The socket clients of a local supervisor.
#[derive(Debug)]
pub(super) struct Clients {
    outbox: Outbox,
    calls: mpsc::UnboundedSender<Call>,
    incoming: mpsc::UnboundedReceiver<Call>,
    acceptor: Option<JoinHandle<()>>,
    writers: Arc<Mutex<Vec<JoinHandle<()>>>>,
}

impl Clients {
    pub(super) fn new(outbox: Outbox) -> Self {
        let (calls, incoming) = mpsc::unbounded_channel();
        Self {
            outbox,
            calls,
            incoming,
            acceptor: None,
            writers: Arc::default(),
        }
    }

    /// Accepts clients on the socket at `path`, replacing any earlier listener.
    pub(super) fn open(&mut self, path: &Path) -> io::Result<()> {
        if let Some(acceptor) = self.acceptor.take() {
            acceptor.abort();
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(path)?;
        let (outbox, calls, writers) = (self.outbox.clone(), self.calls.clone(), Arc::clone(&self.writers));
        self.acceptor = Some(tokio::spawn(async move {
            for number in 1.. {
                let Ok((stream, _)) = listener.accept().await else {
                    return;
                };
                let writer = spawn_client(number, stream, &outbox, &calls);
                let mut writers = lock(&writers);
                writers.retain(|writer| !writer.is_finished());
                writers.push(writer);
            }
        }));
        Ok(())
    }

    /// Waits for the next request from any client.
    pub(super) async fn next(&mut self) -> Option<Call> {
        self.incoming.recv().await
    }

    /// Stops accepting clients and waits up to `timeout` for pending output.
    pub(super) async fn close(self, timeout: Duration) {
        if let Some(acceptor) = self.acceptor {
            acceptor.abort();
        }
        lock(&self.outbox.clients).clear();
        let writers = std::mem::take(&mut *lock(&self.writers));
        // A client that does not read must not block shutdown.
        drop(tokio::time::timeout(timeout, futures::future::join_all(writers)).await);
    }
}

/// Spawns the reader and writer tasks for a client, and returns the writer task.
fn spawn_client(
    number: u64,
    stream: UnixStream,
    outbox: &Outbox,
    calls: &mpsc::UnboundedSender<Call>,
) -> JoinHandle<()> {
    let (read, write) = stream.into_split();
    let (sender, lines) = mpsc::unbounded_channel();
    lock(&outbox.clients).insert(number, sender);
    let (outbox, calls) = (outbox.clone(), calls.clone());
    tokio::spawn(async move {
        forward_requests(number, read, &calls).await;
        lock(&outbox.clients).remove(&number);
    });
    tokio::spawn(write_all(write, lines))
}

/// Forwards a client's requests until it disconnects or sends an invalid one.
async fn forward_requests(number: u64, read: OwnedReadHalf, calls: &mpsc::UnboundedSender<Call>) {
    let mut lines = BufReader::new(read).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let Ok(Call { id, request }) = serde_json::from_str(&line) else {
            return;
        };
        if id >> ID_BITS > 0
            || calls
                .send(Call {
                    id: id | (number << ID_BITS),
                    request,
                })
                .is_err()
        {
            return;
        }
    }
}

async fn write_all(mut write: OwnedWriteHalf, mut lines: mpsc::UnboundedReceiver<String>) {
    while let Some(line) = lines.recv().await {
        if write.write_all(line.as_bytes()).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use trialnet_testutil::HANG_GUARD;

    use super::*;
    use crate::protocol::{LocalRequest, Reply};

    async fn line(lines: &mut tokio::io::Lines<BufReader<UnixStream>>) -> LocalMessage {
        serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap()
    }

    #[tokio::test]
    async fn responses_go_to_the_requesting_client() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s");
        let (stdout, mut parent_output) = mpsc::unbounded_channel();
        let outbox = Outbox::new(stdout);
        let mut clients = Clients::new(outbox.clone());
        clients.open(&path).unwrap();
        let mut streams = Vec::new();
        for _ in 0..2 {
            let mut stream = UnixStream::connect(&path).await.unwrap();
            let call = Call {
                id: 7,
                request: LocalRequest::Renew,
            };
            let text = serde_json::to_string(&call).unwrap() + "\n";
            stream.write_all(text.as_bytes()).await.unwrap();
            streams.push(BufReader::new(stream).lines());
        }
        let (first, second) = (clients.next().await.unwrap(), clients.next().await.unwrap());
        assert_ne!(first.id, second.id, "equal IDs from two clients are distinct requests");
        for (call, slot) in [(first, 1), (second, 2)] {
            let result = Ok(Reply::Slot(Some(slot)));
            outbox.send(&LocalMessage::Response { id: call.id, result });
        }
        let mut slots = Vec::new();
        for stream in &mut streams {
            let LocalMessage::Response {
                id: 7,
                result: Ok(Reply::Slot(slot)),
            } = line(stream).await
            else {
                panic!("unexpected response")
            };
            slots.push(slot);
        }
        slots.sort_unstable();
        assert_eq!(slots, [Some(1), Some(2)]);
        assert!(parent_output.try_recv().is_err(), "the parent sent no request");
        outbox.send(&LocalMessage::InfraError(trialnet_model::error::infra_error(
            "infra/x", "one", "two",
        )));
        assert!(parent_output.try_recv().is_ok());
        assert!(matches!(line(&mut streams[0]).await, LocalMessage::InfraError(_)));
        drop(outbox);
        clients.close(HANG_GUARD.duration()).await;
        let [_, mut other] = <[_; 2]>::try_from(streams).unwrap();
        assert!(matches!(line(&mut other).await, LocalMessage::InfraError(_)));
        assert_eq!(
            other.next_line().await.unwrap(),
            None,
            "the local supervisor closes the connection"
        );
    }
}
