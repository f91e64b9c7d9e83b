//! Starts and controls a helper process on this host: the local supervisor, or the reaper of a Kubernetes namespace.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use trialnet_host::process_table;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_model::record::process::ExecutionState;
use trialnet_tasks as tasks;

use super::{Client, Connection, Error, decode};
use crate::process::process_group;

/// A helper process that serves requests of type `Q`. Dropping this closes the connection, which tells the helper to
/// clean up and exit.
#[derive(Debug)]
pub struct Helper<Q: Serialize> {
    name: &'static str,
    pid: u32,
    client: Client<Q>,
    exit_expected: CancellationToken,
    /// A token that is cancelled once the helper process has exited and any unexpected exit has been reported.
    exited: CancellationToken,
}

impl<Q: Serialize + Send + 'static> Helper<Q> {
    /// Starts `command` in its own [process group](process_group), connected by its standard input and output. `name`
    /// is used in messages.
    ///
    /// `on_event` receives each event, or an error for an invalid message. `on_exit` is called with an error if the
    /// process exits unexpectedly. `on_exit` may block, and pending requests fail only after it has returned.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn spawn<E: DeserializeOwned>(
        name: &'static str,
        command: &mut Command,
        on_event: impl FnMut(Result<E, InfraError>) + Send + 'static,
        on_exit: impl FnOnce(InfraError) + Send + 'static,
    ) -> io::Result<Self> {
        let mut child = process_group::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let (Some(stdin), Some(stdout), Some(pid)) = (child.stdin.take(), child.stdout.take(), child.id()) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let exit_expected = CancellationToken::new();
        let is_expected = exit_expected.clone();
        let handle_exit = async move {
            let status = child.wait().await;
            if !is_expected.is_cancelled() {
                let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
                let message = format!("the {name} exited before the end of the run ({status})");
                let error = InfraError::new(InfraCode::SupervisorExited, message);
                drop(tasks::spawn_blocking(move || on_exit(error)).await);
            }
        };
        let connection = Connection::from_halves(stdout, stdin);
        Ok(Self::new((name, pid), exit_expected, connection, on_event, handle_exit))
    }

    fn new<E: DeserializeOwned>(
        (name, pid): (&'static str, u32),
        exit_expected: CancellationToken,
        mut connection: Connection,
        mut on_event: impl FnMut(Result<E, InfraError>) + Send + 'static,
        handle_exit: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let helper = Self {
            name,
            pid,
            client: Client::default(),
            exit_expected,
            exited: CancellationToken::new(),
        };
        let client = helper.client.clone();
        let exited = helper.exited.clone();
        client.attach(&connection, |_| {});
        tasks::spawn(async move {
            loop {
                match client.receive(&mut connection).await {
                    Ok(Some(event)) => on_event(Ok(event)),
                    Ok(None) => {}
                    Err(error @ Error::Invalid { .. }) => {
                        let message = format!("cannot read a message from the {name}");
                        on_event(Err(
                            InfraError::new(InfraCode::SupervisorProtocol, message).caused_by(error)
                        ));
                    }
                    Err(_) => break,
                }
            }
            drop(connection);
            handle_exit.await;
            client.close();
            exited.cancel();
        });
        helper
    }

    /// Returns the helper's PID.
    #[must_use]
    pub const fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends a request and waits up to `timeout` for its reply.
    ///
    /// # Errors
    /// `infra/supervisor-exited`, `infra/supervisor-timeout`, or the helper's error.
    pub async fn request<T: DeserializeOwned>(&self, request: Q, timeout: Duration) -> Result<T, InfraError> {
        let Self { name, pid, .. } = self;
        match tokio::time::timeout(timeout, self.client.send(request)).await {
            Ok(Ok(response)) => decode(response?),
            Ok(Err(_)) => Err(InfraError::new(
                InfraCode::SupervisorExited,
                format!("the {name} has exited"),
            )),
            Err(_) => {
                let state = process_table::process_status(*pid).map_or(ExecutionState::Gone, |status| status.run);
                let timeout = Ms::from(timeout);
                let message = format!("no response from the {name} within {timeout}; process {pid} is {state}");
                Err(InfraError::new(InfraCode::SupervisorTimeout, message))
            }
        }
    }

    /// Declares that the helper is about to be asked to exit, so that its exit is not reported.
    pub fn expect_exit(&self) {
        self.exit_expected.cancel();
    }

    /// Waits for the helper process to exit. Kills it if it still runs after `patience`, or at once if that is `None`.
    pub async fn wait_or_kill(&self, patience: Option<Duration>) {
        let waited = tokio::time::timeout(patience.unwrap_or_default(), self.exited.cancelled()).await;
        if waited.is_err() {
            process_table::signal(self.pid, Signal::SIGKILL);
            self.exited.cancelled().await;
        }
    }
}

impl<Q: Serialize> Drop for Helper<Q> {
    fn drop(&mut self) {
        self.exit_expected.cancel();
        self.client.close();
    }
}
