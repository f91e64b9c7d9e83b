//! A run's control socket, through which another process of the same user can heal a fault.
//!
//! It is an abstract Unix socket, so it leaves no file and disappears with the process. Only Linux has abstract
//! sockets; on other systems, a run accepts no requests.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::record::json_line;

/// Maximum request length, in bytes.
const MAX_REQUEST_BYTES: u64 = 4096;

/// Serves a run's control socket until the handle is dropped. Logs the error and returns `None` if binding fails.
pub fn listen<F>(run: &str, healer: impl Fn(String) -> F + Clone + Send + 'static) -> Option<AbortOnDropHandle<()>>
where
    F: Future<Output = Result<(), String>> + Send,
{
    let listener = UnixListener::bind(socket_name(run))
        .inspect_err(|error| tracing::debug!("cannot bind the control socket of run {run}: {error}"))
        .ok()?;
    let serving = async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) if is_same_user(&stream) => {
                    let healer = healer.clone();
                    tokio::spawn(async move {
                        if let Err(error) = handle_request(stream, healer).await {
                            tracing::debug!("control request failed: {error}");
                        }
                    });
                }
                Ok(_) => {}
                Err(error) => return tracing::debug!("the control socket stopped accepting connections: {error}"),
            }
        }
    };
    Some(AbortOnDropHandle::new(tokio::spawn(serving)))
}

/// Requests a run in another process to revert a fault, and waits until a probe verifies the revert.
///
/// # Errors
/// A message if the fault is not active, the revert fails, or the run is unreachable.
pub async fn heal(run: &str, fault: &str) -> Result<(), String> {
    let connection_error = |error: io::Error| format!("cannot reach run {run}: {error}");
    let mut stream = UnixStream::connect(socket_name(run)).await.map_err(connection_error)?;
    if !is_same_user(&stream) {
        return Err(connection_error(io::ErrorKind::PermissionDenied.into()));
    }
    let request = json_line(&fault).map_err(|error| connection_error(error.into()))?;
    stream.write_all(&request).await.map_err(connection_error)?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).await.map_err(connection_error)?;
    serde_json::from_slice(&reply).map_err(|_| format!("run {run} exited before responding"))?
}

/// Handles one request.
async fn handle_request<F>(mut stream: UnixStream, healer: impl Fn(String) -> F) -> io::Result<()>
where
    F: Future<Output = Result<(), String>>,
{
    let (reading, mut writing) = stream.split();
    let mut line = Vec::new();
    BufReader::new(reading.take(MAX_REQUEST_BYTES))
        .read_until(b'\n', &mut line)
        .await?;
    let fault: String = serde_json::from_slice(&line)?;
    let healed: Result<(), String> = healer(fault).await;
    writing.write_all(&json_line(&healed)?).await
}

/// Returns the socket name. The leading NUL byte makes it abstract.
fn socket_name(run: &str) -> String {
    format!("\0trialnet-orders-{run}")
}

/// Returns whether the peer runs as the same user. Abstract sockets have no file permissions.
fn is_same_user(stream: &UnixStream) -> bool {
    let uid = nix::unistd::getuid().as_raw();
    stream.peer_cred().is_ok_and(|other| other.uid() == uid)
}

// Only Linux has abstract socket names.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn heal_fails_for_finished_or_missing_run() {
        let run = format!("test-{}", std::process::id());
        let listening = listen(&run, |fault| async move { Err(format!("{fault} is not active")) }).unwrap();
        assert_eq!(heal(&run, "split").await.unwrap_err(), "split is not active");
        drop(listening);
        let gone = heal(&format!("{run}-other"), "split").await.unwrap_err();
        assert!(gone.contains("cannot reach run"), "{gone}");
    }
}
