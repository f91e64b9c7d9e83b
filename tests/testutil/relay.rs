//! A TCP relay that a test can cut and redirect.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Forwards the connections to a loopback port to a server, until the runtime ends.
#[derive(Debug)]
pub struct Relay {
    /// The address on which the relay listens.
    pub address: SocketAddr,
    /// The server for new connections; `None` while the relay is cut.
    server: watch::Sender<Option<SocketAddr>>,
}

impl Relay {
    /// Starts a relay to `server` on a free port. Requires a tokio runtime.
    #[must_use]
    pub fn start(server: SocketAddr) -> Self {
        let (socket, address) = crate::reserve_port();
        let server = watch::Sender::new(Some(server));
        tokio::spawn(accept_clients(socket.listen(1024).unwrap(), server.clone()));
        Self { address, server }
    }

    /// Closes the open connections, and closes each new one immediately until [`Self::route_to`] is called. The
    /// relay's tasks must run between the two calls.
    pub fn cut(&self) {
        self.server.send_replace(None);
    }

    /// Forwards new connections to `server`. Open connections keep their server, as they do with a Kubernetes Service.
    pub fn route_to(&self, server: SocketAddr) {
        self.server.send_replace(Some(server));
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn connection_count(&self) -> usize {
        self.server.receiver_count()
    }
}

async fn accept_clients(listener: TcpListener, server: watch::Sender<Option<SocketAddr>>) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(forward(client, server.subscribe()));
    }
}

async fn forward(mut client: TcpStream, mut watcher: watch::Receiver<Option<SocketAddr>>) {
    let Some(address) = *watcher.borrow() else { return };
    let Ok(mut server) = TcpStream::connect(address).await else {
        return;
    };
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
        _ = watcher.wait_for(Option::is_none) => {}
    }
}
