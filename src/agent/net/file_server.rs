//! Serves one file over HTTP, such as the genesis that the pods of a Helm chart download.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use trialnet_tasks as tasks;

/// The most bytes of a request that are read.
const MAX_REQUEST: u64 = 64 << 10;

/// Arguments of the subcommand `serve-file`.
#[derive(Clone, Debug, clap::Args)]
pub struct FileServerArgs {
    /// The port to listen on, at all addresses
    port: u16,
    /// The file with which every request is answered
    file: PathBuf,
}

/// Answers requests until the future is dropped.
///
/// # Errors
/// The port cannot be bound, or the process is out of sockets.
pub async fn serve(args: &FileServerArgs) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, args.port)).await?;
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tasks::spawn(respond(client, args.file.clone()))),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => return Err(error),
        }
    }
}

async fn respond(mut client: TcpStream, path: PathBuf) -> io::Result<()> {
    let mut lines = BufReader::new((&mut client).take(MAX_REQUEST)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let mut file = tokio::fs::File::open(path).await?;
    let size = file.metadata().await?.len();
    let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {size}\r\nConnection: close\r\n\r\n");
    client.write_all(head.as_bytes()).await?;
    if !request.starts_with("HEAD ") {
        tokio::io::copy(&mut file, &mut client).await?;
    }
    client.shutdown().await
}
