//! A run's control socket, through which another process of the same user can heal a fault.
//!
//! It is an abstract Unix socket, so it leaves no file and disappears with the process. Only Linux has abstract
//! sockets; on other systems, a run accepts no requests.

use std::fmt::Display;
use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;

/// Maximum length of a request on the control socket, in bytes.
const MAX_REQUEST_BYTES: u64 = 4096;

/// The reason why a fault was not healed, as shown in the live report.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NotHealed(pub(crate) String);

/// Serves a run's control socket until the handle is dropped. `heal` reverts the fault with a given ID. Logs the error
/// and returns `None` if binding fails.
pub fn listen<E: Display, F: Future<Output = Result<(), E>> + Send>(
    run: &str,
    heal: impl Fn(String) -> F + Clone + Send + 'static,
) -> Option<AbortOnDropHandle<()>> {
    let listener = UnixListener::bind(socket_name(run))
        .inspect_err(|error| tracing::debug!("cannot bind the control socket of run {run}: {error}"))
        .ok()?;
    // A request is the fault's ID, ended by the client's shutdown. The response is JSON.
    let respond = move |mut stream: UnixStream| {
        let heal = heal.clone();
        async move {
            check_same_user(&stream)?;
            let mut fault = String::new();
            (&mut stream).take(MAX_REQUEST_BYTES).read_to_string(&mut fault).await?;
            let result = heal(fault).await.map_err(|error| NotHealed(error.to_string()));
            stream.write_all(&serde_json::to_vec(&result)?).await
        }
    };
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        // A failed request is reported by its client.
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(stream));
        }
    })))
}

/// Asks a run, which may be in another process, to revert a fault. Waits until a probe verifies the revert.
pub(crate) async fn heal(run: &str, fault: &str) -> Result<(), NotHealed> {
    let mut response = Vec::new();
    let request = async {
        let mut stream = UnixStream::connect(socket_name(run)).await?;
        check_same_user(&stream)?;
        stream.write_all(fault.as_bytes()).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut response).await
    };
    (request.await).map_err(|error| NotHealed(format!("cannot reach run {run}: {error}")))?;
    serde_json::from_slice(&response).map_err(|_| NotHealed(format!("run {run} exited before responding")))?
}

/// Returns the name of a run's control socket. The leading NUL byte makes it an abstract Unix socket.
fn socket_name(run: &str) -> String {
    format!("\0trialnet-heal-{run}")
}

/// Fails unless the peer runs as the same user. Abstract sockets have no file permissions.
fn check_same_user(stream: &UnixStream) -> io::Result<()> {
    match stream.peer_cred()?.uid() == nix::unistd::getuid().as_raw() {
        true => Ok(()),
        false => Err(io::ErrorKind::PermissionDenied.into()),
    }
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
        assert_eq!(heal(&run, "split").await.unwrap_err().0, "split is not active");
        drop(listening);
        let gone = heal(&format!("{run}-other"), "split").await.unwrap_err().0;
        assert!(gone.contains("cannot reach run"), "{gone}");
    }
}
