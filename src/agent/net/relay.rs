//! The relay: represents a node of another cluster, and forwards TCP and UDP to that node's NodePorts.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use trialnet_tasks as tasks;

/// How long the relay keeps the socket for a UDP client that neither sends nor receives.
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of a UDP datagram, in bytes.
const MAX_DATAGRAM: usize = 65_535;
/// The number of datagrams that may wait for each UDP client. Further ones are dropped.
const UDP_QUEUE: usize = 1024;

/// Arguments of the subcommand `relay`.
#[derive(Clone, Debug, clap::Args)]
pub struct RelayArgs {
    /// A port to listen on and its destination
    #[arg(value_name = "PORT=ADDRESS", value_parser = parse_route)]
    routes: Vec<(u16, SocketAddr)>,
}

fn parse_route(text: &str) -> Result<(u16, SocketAddr), &'static str> {
    let route = text
        .split_once('=')
        .and_then(|(port, to)| port.parse().ok().zip(to.parse().ok()));
    route.ok_or("expected a route such as 26656=192.0.2.1:30001")
}

/// Forwards the ports until the future is dropped.
///
/// # Errors
/// A port cannot be bound, or the process is out of sockets.
pub async fn serve(args: &RelayArgs) -> io::Result<()> {
    let mut tasks = JoinSet::new();
    for &(port, to) in &args.routes {
        let address = (Ipv4Addr::UNSPECIFIED, port);
        tasks.spawn(forward_tcp(TcpListener::bind(address).await?, to));
        tasks.spawn(forward_udp(UdpSocket::bind(address).await?, to));
    }
    match tasks.join_next().await {
        Some(result) => result?,
        // The packet probes also need the pod of a relay without ports.
        None => std::future::pending().await,
    }
}

async fn forward_tcp(listener: TcpListener, to: SocketAddr) -> io::Result<()> {
    loop {
        let mut client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => return Err(error),
        };
        tasks::spawn(async move {
            if forward_connection(&mut client, to).await.is_err() {
                // Reset the connection, so that the client sees an error rather than EOF.
                drop(client.set_zero_linger());
            }
        });
    }
}

async fn forward_connection(client: &mut TcpStream, to: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(to).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional(client, &mut server).await.map(drop)
}

/// Forwards each client's datagrams from a socket of its own, so that the replies can be told apart.
///
/// # Errors
/// The process is out of sockets.
pub async fn forward_udp(listener: UdpSocket, to: SocketAddr) -> io::Result<()> {
    let listener = Arc::new(listener);
    let mut clients: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let (length, client) = listener.recv_from(&mut buffer).await?;
        if clients.get(&client).is_none_or(mpsc::Sender::is_closed) {
            clients.retain(|_, queue| !queue.is_closed());
            let any: IpAddr = match to {
                SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
            };
            let server = UdpSocket::bind((any, 0)).await?;
            server.connect(to).await?;
            let (queue, datagrams) = mpsc::channel(UDP_QUEUE);
            tasks::spawn(serve_udp_client(Arc::clone(&listener), client, server, datagrams));
            clients.insert(client, queue);
        }
        drop(clients[&client].try_send(buffer[..length].to_vec()));
    }
}

/// Sends a client's `datagrams` to `server`, and returns the replies. After an error, such as a refusal by a node that
/// is down, the client's next datagram gets a new socket.
async fn serve_udp_client(
    listener: Arc<UdpSocket>,
    client: SocketAddr,
    server: UdpSocket,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        tokio::select! {
            Some(datagram) = datagrams.recv() => server.send(&datagram).await?,
            length = server.recv(&mut buffer) => listener.send_to(&buffer[..length?], client).await?,
            () = tokio::time::sleep(UDP_IDLE_TIMEOUT) => return Ok(()),
        };
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const ANY_PORT: &str = "127.0.0.1:0";

    async fn connect_through_relay(to: SocketAddr) -> TcpStream {
        let listener = TcpListener::bind(ANY_PORT).await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tokio::spawn(forward_tcp(listener, to));
        client
    }

    #[tokio::test]
    async fn a_connection_carries_data_in_both_directions() {
        let node = TcpListener::bind(ANY_PORT).await.unwrap();
        let mut client = connect_through_relay(node.local_addr().unwrap()).await;
        let (mut accepted, _) = node.accept().await.unwrap();
        client.write_u8(1).await.unwrap();
        accepted.write_u8(2).await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), 1);
        assert_eq!(client.read_u8().await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_node_that_is_down_resets_the_connection() {
        let not_listening = tokio::net::TcpSocket::new_v4().unwrap();
        not_listening.bind(ANY_PORT.parse().unwrap()).unwrap();
        let mut client = connect_through_relay(not_listening.local_addr().unwrap()).await;
        assert_eq!(
            client.read_u8().await.unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
    }

    #[tokio::test]
    async fn each_udp_client_gets_its_own_replies() {
        let bind = async || UdpSocket::bind(ANY_PORT).await.unwrap();
        let node = bind().await;
        let listener = bind().await;
        let relay = listener.local_addr().unwrap();
        tokio::spawn(forward_udp(listener, node.local_addr().unwrap()));
        let clients = [(1, bind().await), (2, bind().await)];
        let mut buffer = [0];
        for (number, client) in &clients {
            client.send_to(&[*number], relay).await.unwrap();
        }
        for _ in &clients {
            let (_, sender) = node.recv_from(&mut buffer).await.unwrap();
            node.send_to(&buffer, sender).await.unwrap();
        }
        for (number, client) in &clients {
            let (_, sender) = client.recv_from(&mut buffer).await.unwrap();
            assert_eq!((buffer, sender), ([*number], relay));
        }
    }
}
