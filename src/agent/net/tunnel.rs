//! Carries many TCP connections to a pod's ports over one port-forward, as HTTP/2 `CONNECT` streams (RFC 9113, 8.5).
//!
//! Opening a port-forward takes two TLS handshakes and the work of three cluster components, which is too slow for a
//! node that closes its connection after each response. The server runs in the container's supervisor. It needs no
//! token, because it listens on loopback and connects only to loopback ports, which its clients can reach anyway.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::maybe_done;
use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use trialnet_tasks as tasks;

/// How many unread bytes the receiving end buffers for each stream.
const STREAM_WINDOW: u32 = 1 << 20;
/// The same for all streams together. It is HTTP/2's maximum, so that streams that are not read block no others.
const CONNECTION_WINDOW: u32 = u32::MAX >> 1;
/// How long the server waits for a refusal. A longer wait means that the node has stopped accepting its connections.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay after a failed `accept`, whose usual cause is a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves the tunnels that connect to `listener`, until the future is dropped.
pub async fn serve(listener: TcpListener) {
    serve_with(listener, respond).await;
}

/// Like [`serve`], but `respond` decides where a request leads.
pub(super) async fn serve_with<F>(
    listener: TcpListener,
    respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) where
    F: Future<Output = Result<Response<Empty<Bytes>>, !>> + Send + 'static,
{
    let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    server
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(None);
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // A failure only makes responses slower.
        drop(stream.set_nodelay(true));
        tasks::spawn(server.serve_connection(TokioIo::new(stream), service_fn(respond.clone())));
    }
}

/// Connects a `CONNECT` request to its port. Any other request is a ping.
async fn respond(request: Request<Incoming>) -> Result<Response<Empty<Bytes>>, !> {
    let mut response = Response::default();
    if request.method() != Method::CONNECT {
        return Ok(response);
    }
    let Some(port) = request.uri().port_u16() else {
        return Ok(response);
    };
    let mut dialing = Box::pin(maybe_done(dial(port)));
    let _pending = timeout(REFUSAL_TIMEOUT, dialing.as_mut()).await;
    if dialing.as_mut().output_mut().is_some_and(|dialed| dialed.is_none()) {
        *response.status_mut() = StatusCode::BAD_GATEWAY;
        return Ok(response);
    }
    tasks::spawn(async move {
        let client = hyper::upgrade::on(request).await.ok()?;
        dialing.as_mut().await;
        relay(TokioIo::new(client), dialing.as_mut().take_output()??).await;
        Some(())
    });
    Ok(response)
}

/// Connects to a loopback port, over IPv4 or else IPv6, as a port-forward does.
async fn dial(port: u16) -> Option<TcpStream> {
    for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        if let Ok(stream) = TcpStream::connect((ip, port)).await {
            // A failure only makes responses slower.
            drop(stream.set_nodelay(true));
            return Some(stream);
        }
    }
    None
}

/// Copies bytes in both directions until the client closes its stream.
pub(super) async fn relay(client: Stream, mut node: TcpStream) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_node, mut to_node) = node.split();
    let up = async {
        // A node that has stopped reading may have sent a response, which the client must still get.
        if copy(&mut from_client, &mut to_node).await.is_err() {
            drop(copy(&mut from_client, &mut sink()).await);
        }
    };
    let down = async {
        drop(copy(&mut from_node, &mut to_client).await);
        drop(to_client.shutdown().await);
        std::future::pending().await
    };
    tokio::select! {
        () = up => {}
        () = down => {}
    }
}

/// A connection through a tunnel. As in a port-forward, shutting down the write side closes both directions, and
/// dropping it discards unsent data.
pub type Stream = TokioIo<Upgraded>;

/// The client end of a tunnel. Its streams stay open after it is dropped.
#[derive(Debug)]
pub struct Tunnel {
    requests: SendRequest<Empty<Bytes>>,
    _connection: AbortOnDropHandle<()>,
}

impl Tunnel {
    /// Starts a tunnel over `transport`, which leads to the listener of [`serve`].
    ///
    /// # Errors
    /// The error of `transport`, such as a refusal, if the server sends nothing.
    pub async fn open(transport: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> io::Result<Self> {
        // An HTTP/2 server sends its settings unasked.
        let mut transport = BufReader::new(transport);
        if transport.fill_buf().await?.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let handshake = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(transport));
        let (requests, connection) = Box::pin(handshake).await.map_err(io::Error::other)?;
        Ok(Self {
            requests,
            _connection: AbortOnDropHandle::new(tasks::spawn(connection.map(drop))),
        })
    }

    /// Connects to a loopback port of the pod. Returns `None` if nothing listens there.
    ///
    /// # Errors
    /// If the tunnel is broken.
    pub async fn connect(&self, port: u16) -> io::Result<Option<Stream>> {
        let response = self.send(Method::CONNECT, &format!("localhost:{port}")).await?;
        if !response.status().is_success() {
            return Ok(None);
        }
        let stream = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
        Ok(Some(TokioIo::new(stream)))
    }

    /// Waits for one round trip to the server, which does not involve the node.
    ///
    /// # Errors
    /// If the tunnel is broken.
    pub async fn ping(&self) -> io::Result<()> {
        self.send(Method::HEAD, "http://localhost/").await.map(drop)
    }

    async fn send(&self, method: Method, uri: &str) -> io::Result<Response<Incoming>> {
        self.request(Request::builder().method(method).uri(uri)).await
    }

    pub(super) async fn request(&self, request: hyper::http::request::Builder) -> io::Result<Response<Incoming>> {
        let request = request.body(Empty::new());
        let response = self.requests.clone().send_request(request.map_err(io::Error::other)?);
        response.await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use trialnet_testutil::reserve_port;

    use super::*;

    async fn listen() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    async fn open() -> Tunnel {
        let (listener, port) = listen().await;
        tokio::spawn(serve(listener));
        let transport = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        Tunnel::open(transport).await.unwrap()
    }

    #[tokio::test]
    async fn streams_carry_data_eof_and_refusals() {
        let (tunnel, (node, port)) = (open().await, listen().await);
        let (_reserved, closed) = reserve_port();
        assert!(tunnel.connect(closed.port()).await.unwrap().is_none());

        let mut client = tunnel.connect(port).await.unwrap().unwrap();
        let (mut server, _) = node.accept().await.unwrap();
        let sent: Vec<u8> = (0..STREAM_WINDOW).flat_map(u32::to_be_bytes).collect();
        let mut received = Vec::new();
        let respond = async {
            server.write_all(&sent).await.unwrap();
            drop(server);
        };
        tokio::join!(respond, client.read_to_end(&mut received)).1.unwrap();
        assert!(received == sent);

        let mut client = tunnel.connect(port).await.unwrap().unwrap();
        client.write_all(b"request").await.unwrap();
        let (mut server, _) = node.accept().await.unwrap();
        let mut request = [0; 7];
        server.read_exact(&mut request).await.unwrap();
        assert_eq!(&request, b"request");
        drop(client);
        assert_eq!(server.read(&mut request).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_node_that_accepts_nothing_does_not_block_the_tunnel() {
        let (socket, address) = reserve_port();
        let (tunnel, _full_backlog) = (open().await, socket.listen(1).unwrap());
        for _ in 0..4 {
            assert!(tunnel.connect(address.port()).await.unwrap().is_some());
        }
        tunnel.ping().await.unwrap();
    }
}
