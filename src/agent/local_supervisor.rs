//! Standard input and output as a control connection, for the reaper.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Incoming requests, one per line.
pub(crate) type RequestLines = Lines<BufReader<pipe::Receiver>>;

/// Opens standard input and output as a control connection. Returns the request lines, the output queue, and the writer
/// task.
pub fn open_stdio() -> io::Result<(RequestLines, mpsc::UnboundedSender<String>, JoinHandle<()>)> {
    let stdin = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let stdout = pipe::Sender::from_owned_fd(io::stdout().as_fd().try_clone_to_owned()?)?;
    let (output, lines) = mpsc::unbounded_channel();
    Ok((
        BufReader::new(stdin).lines(),
        output,
        tokio::spawn(write_lines(stdout, lines)),
    ))
}

/// Installs handlers for the signals to ignore. Children would inherit `SIG_IGN`, but they do not inherit handlers.
pub fn ignored_signals() -> [Option<tokio::signal::unix::Signal>; 3] {
    [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::quit()].map(|kind| signal(kind).ok())
}

/// Sleeps until `moment`, or forever if it is `None`.
pub async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => pending().await,
    }
}

/// Waits for one of the ignored signals and discards it.
pub async fn discard_signal(ignored: &mut [Option<tokio::signal::unix::Signal>; 3]) {
    let [interrupt, hangup, quit] = ignored;
    let one = async |signal: &mut Option<tokio::signal::unix::Signal>| match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    };
    tokio::select! {
        () = one(interrupt) => {}
        () = one(hangup) => {}
        () = one(quit) => {}
    }
}

/// Writes queued lines to standard output, so that a slow reader never blocks the main loop.
async fn write_lines(mut stdout: pipe::Sender, mut lines: mpsc::UnboundedReceiver<String>) {
    while let Some(line) = lines.recv().await {
        if stdout.write_all(line.as_bytes()).await.is_err() {
            // The reader has exited; the main loop sees EOF on standard input.
            return;
        }
    }
}

/// Waits briefly for pending output to be written.
pub async fn flush(writer: JoinHandle<()>) -> io::Result<()> {
    tokio::time::timeout(FLUSH_TIMEOUT, writer)
        .await?
        .map_err(io::Error::other)
}

/// Queues a message as one line of JSON.
pub fn send_message(output: &mpsc::UnboundedSender<String>, message: &impl serde::Serialize) {
    if let Ok(mut line) = serde_json::to_string(message) {
        line.push('\n');
        // The receiver may have exited.
        drop(output.send(line));
    }
}
