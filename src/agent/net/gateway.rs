//! The gateway: forwards a service's connections to the first node of a network that accepts them.
//!
//! Pausing the gateway cuts the service off from that network.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use trialnet_tasks as tasks;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of the subcommand `gateway`.
#[derive(Clone, Debug, clap::Args)]
pub struct GatewayArgs {
    /// An address to listen on, and its destinations in order of preference
    #[arg(value_name = "ADDRESS=HOST:PORT,…")]
    routes: Vec<String>,
}

/// Forwards the ports until the future is dropped.
///
/// # Errors
/// A port cannot be bound, or the process is out of sockets.
pub async fn serve(args: &GatewayArgs) -> io::Result<()> {
    let mut tasks = JoinSet::new();
    for route in &args.routes {
        let (address, destinations) = route.split_once('=').ok_or(io::ErrorKind::InvalidInput)?;
        tasks.spawn(accept_clients(TcpListener::bind(address).await?, destinations.into()));
    }
    writeln!(io::stdout(), "listening")?;
    tasks.join_next().await.ok_or(io::ErrorKind::InvalidInput)??
}

async fn accept_clients(listener: TcpListener, destinations: Arc<str>) -> io::Result<()> {
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tasks::spawn(forward(client, Arc::clone(&destinations)))),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => return Err(error),
        }
    }
}

async fn forward(mut client: TcpStream, destinations: Arc<str>) -> io::Result<()> {
    for destination in destinations.split_terminator(',') {
        if let Ok(Ok(mut node)) = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(destination)).await {
            client.set_nodelay(true)?;
            node.set_nodelay(true)?;
            return tokio::io::copy_bidirectional(&mut client, &mut node).await.map(drop);
        }
    }
    // Reset the connection, so that the client sees an error rather than EOF.
    client.set_zero_linger()
}
