//! The client side of the wire protocol: sends requests and matches responses to them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::sync::oneshot;
use trialnet_model::sync::lock;

use super::{Call, Connection, Error, Message, Outbox, Response, VERSION, parse};

/// The request ID that [`Connection::call`] uses. A server also uses it to answer a request whose ID it cannot read.
const CALL_ID: u64 = 0;
/// The ID of a request whose response is ignored. A [`Client`] uses the higher IDs.
const NOTIFY_ID: u64 = 1;

impl Outbox {
    fn send_request(&self, id: u64, request: &impl Serialize) {
        self.send(&Call {
            version: VERSION,
            id,
            request,
        });
    }
}

impl Connection {
    /// Sends a request and waits for its response, discarding any other messages. Use it only for a handshake, or with
    /// a server that sends no events.
    ///
    /// # Errors
    /// If no response arrives. The connection must then be dropped, because the response may still arrive.
    pub async fn call(&mut self, request: &impl Serialize, timeout: Duration) -> Result<Response, Error> {
        self.outbox.send_request(CALL_ID, request);
        let response = async {
            loop {
                let message: Message<IgnoredAny> = parse(&self.read_line().await?)?;
                if let Message::Response { id: CALL_ID, result } = message {
                    return Ok(result);
                }
            }
        };
        let response = tokio::time::timeout(timeout, response).await;
        response.unwrap_or_else(|_| Err(Error::TimedOut(timeout.into())))
    }

    /// Sends a request whose response is ignored.
    pub fn notify(&self, request: &impl Serialize) {
        self.outbox.send_request(NOTIFY_ID, request);
    }
}

/// The client side of the wire protocol, for concurrent requests of type `Q`. Clones share state.
///
/// A client keeps each request until its response arrives, and sends it again after a reconnect. The owner of the
/// connection must keep calling [`Client::receive`].
#[derive(Debug)]
pub struct Client<Q>(Arc<Mutex<State<Q>>>);

#[derive(Debug)]
struct State<Q> {
    last_id: u64,
    pending: BTreeMap<u64, (Q, oneshot::Sender<Response>)>,
    link: Link,
}

#[derive(Debug)]
enum Link {
    Detached,
    Attached(Outbox),
    Closed,
}

impl<Q> Clone for Client<Q> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<Q> Default for Client<Q> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State {
            last_id: NOTIFY_ID,
            pending: BTreeMap::new(),
            link: Link::Detached,
        })))
    }
}

impl<Q: Serialize> Client<Q> {
    /// Sends a request, or queues it until [`Self::attach`] provides a connection. The returned channel gets the
    /// response, or an error if the client is closed first.
    pub fn send(&self, request: Q) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let mut state = lock(&self.0);
        state.last_id += 1;
        let id = state.last_id;
        match &state.link {
            Link::Closed => return receiver,
            Link::Attached(outbox) => outbox.send_request(id, &request),
            Link::Detached => {}
        }
        state.pending.insert(id, (request, sender));
        receiver
    }

    /// Makes `connection` the current connection, and resends the unanswered requests in order, calling `on_send` for
    /// each.
    ///
    /// Discards any request whose caller has stopped waiting, because it could undo a later request.
    pub fn attach(&self, connection: &Connection, mut on_send: impl FnMut(&Q)) {
        let mut state = lock(&self.0);
        state.pending.retain(|_, (_, caller)| !caller.is_closed());
        for (id, (request, _)) in &state.pending {
            on_send(request);
            connection.outbox.send_request(*id, request);
        }
        state.link = Link::Attached(connection.outbox());
    }

    /// Stops using the current connection, which has broken. An unanswered request counts as successful if
    /// `is_complete` returns `true` for it, and is otherwise sent again on the next connection.
    pub fn detach(&self, is_complete: impl Fn(&Q) -> bool) {
        let mut state = lock(&self.0);
        if matches!(state.link, Link::Attached(_)) {
            state.link = Link::Detached;
            for (id, (request, caller)) in std::mem::take(&mut state.pending) {
                if is_complete(&request) {
                    drop(caller.send(Ok(().into())));
                } else {
                    state.pending.insert(id, (request, caller));
                }
            }
        }
    }

    /// Fails all unanswered and future requests, and closes the sending side of the connection.
    pub fn close(&self) {
        let mut state = lock(&self.0);
        state.pending.clear();
        if let Link::Attached(outbox) = std::mem::replace(&mut state.link, Link::Closed) {
            outbox.shut_down();
        }
    }

    /// Returns whether [`Self::close`] was called.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(lock(&self.0).link, Link::Closed)
    }

    /// Returns whether `matches` is true for any request that has no response yet.
    pub fn has_pending(&self, matches: impl Fn(&Q) -> bool) -> bool {
        lock(&self.0).pending.values().any(|(request, _)| matches(request))
    }

    /// Reads one message from `connection`. Returns an event as `Some`. Delivers a response to the caller of
    /// [`Self::send`] and returns `None`. Cancel safe.
    ///
    /// Returning after each message lets the caller handle events and responses in their order of arrival.
    ///
    /// # Errors
    /// If the connection is broken or the message is invalid.
    pub async fn receive<E: DeserializeOwned>(&self, connection: &mut Connection) -> Result<Option<E>, Error> {
        match parse(&connection.read_line().await?)? {
            Message::Event(event) => Ok(Some(event)),
            Message::Response { id, result } => {
                if let Some((_, caller)) = lock(&self.0).pending.remove(&id) {
                    // The caller may have given up.
                    drop(caller.send(result));
                }
                Ok(None)
            }
        }
    }
}
