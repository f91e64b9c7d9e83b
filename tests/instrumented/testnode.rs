//! A fake node for backend tests. It has a node's process and socket behavior but runs no chain.
//!
//! It sends a byte on each new connection and then every few milliseconds, and keeps redialing its peers.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Arguments of the subcommand `testnode`.
#[derive(Clone, Debug, clap::Parser)]
pub(crate) struct TestnodeArgs {
    /// An address to listen on
    #[arg(long)]
    listen: Vec<SocketAddr>,
    /// An address to dial, and to redial whenever the connection closes
    #[arg(long)]
    dial: Vec<SocketAddr>,
    /// Connect to this address once, and exit with 1 if that fails within three seconds
    #[arg(long)]
    connect: Option<SocketAddr>,
    /// Bytes to write to standard output at startup
    #[arg(long, default_value_t = 0)]
    spam: usize,
    /// The interval in milliseconds between the heartbeat bytes sent on each connection
    #[arg(long, default_value_t = 10)]
    beat: u64,
    /// Ignore SIGTERM
    #[arg(long)]
    stubborn: bool,
    /// Start a child process in a new Unix session, so that it escapes signals to this process group
    #[arg(long)]
    escape: bool,
    /// Exit with this code after startup
    #[arg(long)]
    exit: Option<u8>,
    /// Start a new Unix session (setsid); used by the child process of `--escape`
    #[arg(long)]
    session: bool,
}

/// How long the test node waits before it dials a peer again.
const RETRY: Duration = Duration::from_millis(10);

/// Runs the test node until it is terminated.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: TestnodeArgs) -> ExitCode {
    node(args).await.unwrap_or_else(|error| {
        drop(writeln!(io::stderr(), "testnode: {error}"));
        ExitCode::FAILURE
    })
}

async fn node(args: TestnodeArgs) -> io::Result<ExitCode> {
    let beat = Duration::from_millis(args.beat);
    if let Some(address) = args.connect {
        tokio::time::timeout(Duration::from_secs(3), TcpStream::connect(address)).await??;
        return Ok(ExitCode::SUCCESS);
    }
    if args.session {
        nix::unistd::setsid()?;
    }
    let mut term = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    if args.escape {
        drop(
            std::process::Command::new(std::env::current_exe()?)
                .args(["testnode", "--listen", "127.0.0.1:0", "--session", "--stubborn"])
                .spawn()?,
        );
    }
    write_lines(args.spam)?;
    if let Some(code) = args.exit {
        writeln!(io::stdout(), "last words")?;
        return Ok(ExitCode::from(code));
    }
    for address in args.listen {
        let listener = TcpListener::bind(address).await?;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(exchange_heartbeats(stream, beat));
            }
        });
    }
    for address in args.dial {
        tokio::spawn(async move {
            loop {
                if let Ok(stream) = TcpStream::connect(address).await {
                    exchange_heartbeats(stream, beat).await;
                }
                tokio::time::sleep(RETRY).await;
            }
        });
    }
    loop {
        term.recv().await;
        if !args.stubborn {
            writeln!(io::stdout(), "ended politely")?;
            return Ok(ExitCode::SUCCESS);
        }
    }
}

fn write_lines(bytes: usize) -> io::Result<()> {
    const LINE: &[u8; 64] = b"0123456789012345678901234567890123456789012345678901234567890ab\n";
    let mut out = io::BufWriter::new(io::stdout());
    for _ in 0..bytes / LINE.len() {
        out.write_all(LINE)?;
    }
    out.flush()
}

/// Sends a byte every `beat` and discards incoming data, until the connection closes.
async fn exchange_heartbeats(mut stream: TcpStream, beat: Duration) {
    drop(stream.set_nodelay(true));
    let (mut from, mut to) = stream.split();
    let mut beat = tokio::time::interval(beat);
    let mut buffer = [0; 4096];
    loop {
        tokio::select! {
            _ = beat.tick() => if to.write_all(b".").await.is_err() { return },
            read = from.read(&mut buffer) => if !matches!(read, Ok(1..)) { return },
        }
    }
}
