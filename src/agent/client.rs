//! The client side of the local supervisor and the reaper: sending requests and waiting for the process to exit.

use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::sync::{mpsc, oneshot, watch};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};

use super::process_table;

/// A queue of outgoing requests, each with a channel for its response.
pub type RequestSender<Ask, Reply> = mpsc::UnboundedSender<(Ask, oneshot::Sender<Result<Reply, InfraError>>)>;

/// Sends a request to process `pid` and waits up to `timeout` for the response. `gone` is the error text if the process
/// has exited.
///
/// # Errors
/// `infra/supervisor-exited`, `infra/supervisor-timeout`, or the error in the response.
pub async fn send_request<Ask, Reply>(
    requests: &RequestSender<Ask, Reply>,
    request: Ask,
    pid: u32,
    timeout: Duration,
    gone: &str,
) -> Result<Reply, InfraError> {
    let dead = || infra_error("infra/supervisor-exited", "a running local supervisor or reaper", gone);
    let (response, receiver) = oneshot::channel();
    if requests.send((request, response)).is_err() {
        return Err(dead());
    }
    match tokio::time::timeout(timeout, receiver).await {
        Ok(response) => response.unwrap_or_else(|_| Err(dead())),
        Err(_) => Err(infra_error(
            "infra/supervisor-timeout",
            format!(
                "a response from the local supervisor or reaper within {}",
                Ms::from(timeout)
            ),
            format!(
                "no response; process {pid} is {:?}",
                process_table::process_status(pid).map(|status| status.run)
            ),
        )),
    }
}

/// Waits for the process to exit. Kills it after `patience`, or immediately if that is `None`.
pub async fn wait_or_kill(pid: u32, gone: &watch::Receiver<bool>, patience: Option<Duration>) {
    let mut gone = gone.clone();
    let is_gone = |flag: &bool| *flag;
    if let Some(patience) = patience
        && tokio::time::timeout(patience, gone.wait_for(is_gone)).await.is_ok()
    {
        return;
    }
    // The PID cannot be reused until the task has reaped the process.
    if !*gone.borrow() {
        process_table::signal(pid, Signal::SIGKILL);
    }
    drop(gone.wait_for(is_gone).await);
}
