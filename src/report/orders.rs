//! The socket of a run: another process of the same user asks it there to end a fault.
//!
//! Its name is one that the kernel keeps, so that it leaves no file and ends with the process. Where there are no such names (they are Linux's own), a run
//! takes no orders from others.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;
use trialnet_model::record::json_line;

/// No id of a fault is longer.
const LINE: u64 = 4096;

/// Listens for a run, until it is dropped. `None`, said in the log: others cannot ask this run for anything.
pub fn listen<F>(run: &str, healer: impl Fn(String) -> F + Clone + Send + 'static) -> Option<AbortOnDropHandle<()>>
where
    F: Future<Output = Result<(), String>> + Send,
{
    let listener = UnixListener::bind(name(run))
        .inspect_err(|error| tracing::debug!("run {run} takes no orders: {error}"))
        .ok()?;
    let serving = async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) if is_ours(&stream) => {
                    let healer = healer.clone();
                    tokio::spawn(async move {
                        if let Err(error) = answer(stream, healer).await {
                            tracing::debug!("an order was cut off: {error}");
                        }
                    });
                }
                Ok(_) => {}
                Err(error) => return tracing::debug!("no more orders: {error}"),
            }
        }
    };
    Some(AbortOnDropHandle::new(tokio::spawn(serving)))
}

/// Asks a run of another process to end a fault now; returns when a probe has seen that it is gone.
///
/// # Errors
/// Why it is still on, or was not on, or why nobody can be asked, in words.
pub async fn heal(run: &str, fault: &str) -> Result<(), String> {
    let unheard = |error: io::Error| format!("run {run} cannot be asked: {error}");
    let mut stream = UnixStream::connect(name(run)).await.map_err(unheard)?;
    if !is_ours(&stream) {
        return Err(unheard(io::ErrorKind::PermissionDenied.into()));
    }
    let order = json_line(&fault).map_err(|error| unheard(error.into()))?;
    stream.write_all(&order).await.map_err(unheard)?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).await.map_err(unheard)?;
    serde_json::from_slice(&reply).map_err(|_| format!("run {run} ended before it answered"))?
}

/// One order and its answer.
async fn answer<F>(mut stream: UnixStream, healer: impl Fn(String) -> F) -> io::Result<()>
where
    F: Future<Output = Result<(), String>>,
{
    let (reading, mut writing) = stream.split();
    let mut line = Vec::new();
    BufReader::new(reading.take(LINE)).read_until(b'\n', &mut line).await?;
    let fault: String = serde_json::from_slice(&line)?;
    let healed: Result<(), String> = healer(fault).await;
    writing.write_all(&json_line(&healed)?).await
}

/// A name begins with a zero where it is no file.
fn name(run: &str) -> String {
    format!("\0trialnet-orders-{run}")
}

/// Whether the other end belongs to this user: a name that is no file has no permissions.
fn is_ours(stream: &UnixStream) -> bool {
    let uid = nix::unistd::getuid().as_raw();
    stream.peer_cred().is_ok_and(|other| other.uid() == uid)
}

// Only Linux has abstract socket names.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_run_that_is_over_says_so_and_one_that_is_gone_too() {
        let run = format!("test-{}", std::process::id());
        let listening = listen(&run, |fault| async move { Err(format!("{fault} is not active")) }).unwrap();
        assert_eq!(heal(&run, "split").await.unwrap_err(), "split is not active");
        drop(listening);
        let gone = heal(&format!("{run}-other"), "split").await.unwrap_err();
        assert!(gone.contains("cannot be asked"), "{gone}");
    }
}
