//! Trialnet's side of the control connection to the local supervisor.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot, watch};
use trialnet_agent::client::RequestSender;
use trialnet_agent::process_table::ProcessId;
use trialnet_agent::protocol::{Call, LocalMessage, LocalRequest, PROTOCOL, Reply};
use trialnet_agent::{client, process_group};
use trialnet_model::Ms;
use trialnet_model::error::{InfraError, infra_error};
use trialnet_model::record::{Record, json_line};

use super::Shared;

/// The interval for polling whether a local supervisor that is not our child has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

type CallResult = Result<Reply, InfraError>;
type PendingCall = (LocalRequest, oneshot::Sender<CallResult>);

/// A client of the local supervisor. Dropping it closes the connection, which makes the supervisor tear down.
pub(super) struct Client {
    requests: RequestSender<LocalRequest, Reply>,
    pid: u32,
    /// Whether the supervisor's exit is expected.
    exit_expected: std::sync::Arc<AtomicBool>,
    /// Becomes true once the supervisor has exited and the resulting cleanup is done.
    exited: watch::Receiver<bool>,
}

impl Client {
    /// Starts a local supervisor. Its events go to `shared` for as long as that exists.
    pub(super) fn spawn(exe: &Path, log: &Path, shared: Weak<Shared>) -> io::Result<Self> {
        let mut supervisor = Command::new(exe);
        supervisor
            .args(["guard", "--protocol", &PROTOCOL.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(log)?);
        let mut child = process_group::spawn(&mut supervisor)
            .map_err(|error| io::Error::new(error.kind(), format!("run {}: {error}", exe.display())))?;
        let (Some(stdin), Some(stdout), Some(pid)) = (child.stdin.take(), child.stdout.take(), child.id()) else {
            return Err(io::Error::other("the local supervisor has no stdin or stdout pipe"));
        };
        let wait_for_exit = async move {
            match child.wait().await {
                Ok(status) => format!("it exited ({status})"),
                Err(error) => format!("it exited ({error})"),
            }
        };
        Ok(Self::from_streams((stdin, stdout), (pid, false), wait_for_exit, shared))
    }

    /// Connects to the detached supervisor of a session. A disconnect is not reported as an error.
    pub(super) async fn connect(socket: &Path, supervisor: ProcessId, shared: Weak<Shared>) -> io::Result<Self> {
        let (stdout, stdin) = UnixStream::connect(socket).await?.into_split();
        let pid = supervisor.pid;
        let wait_for_exit = async move {
            // It disconnects when it is about to exit. The system reaps the process.
            while supervisor.is_alive() {
                tokio::time::sleep(EXIT_POLL_INTERVAL).await;
            }
            "it exited".to_owned()
        };
        Ok(Self::from_streams((stdin, stdout), (pid, true), wait_for_exit, shared))
    }

    /// Creates a client over these streams, given the supervisor's PID and whether its exit is expected.
    /// `wait_for_exit` resolves to a description of that exit.
    fn from_streams(
        (stdin, stdout): (
            impl AsyncWrite + Unpin + Send + 'static,
            impl AsyncRead + Unpin + Send + 'static,
        ),
        (pid, exit_expected): (u32, bool),
        wait_for_exit: impl Future<Output = String> + Send + 'static,
        shared: Weak<Shared>,
    ) -> Self {
        let (requests, incoming) = mpsc::unbounded_channel();
        let (exit_sender, exited) = watch::channel(false);
        let exit_expected = std::sync::Arc::new(AtomicBool::new(exit_expected));
        let connection = Connection {
            shared,
            waiting: HashMap::new(),
            last_id: 0,
            exit_expected: exit_expected.clone(),
        };
        tokio::spawn(async move {
            connection.run(stdin, stdout, incoming, wait_for_exit).await;
            exit_sender.send_replace(true);
        });
        Self {
            requests,
            pid,
            exit_expected,
            exited,
        }
    }

    /// Returns the supervisor's process ID.
    pub(super) const fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends a request and waits up to `timeout` for the response.
    pub(super) async fn request(&self, request: LocalRequest, timeout: Duration) -> CallResult {
        client::send_request(
            &self.requests,
            request,
            self.pid,
            timeout,
            "it exited, and the nodes with it",
        )
        .await
    }

    /// Requests teardown, and kills the supervisor if it does not respond in time. Returns the leftovers that it
    /// reports.
    pub(super) async fn teardown(
        &self,
        grace: Ms,
        keep_homes: bool,
        timeout: Duration,
    ) -> Result<Vec<String>, InfraError> {
        self.exit_expected.store(true, Ordering::Relaxed);
        let response = self
            .request(LocalRequest::Teardown { grace, keep_homes }, timeout)
            .await;
        client::wait_or_kill(self.pid, &self.exited, response.is_ok().then_some(timeout)).await;
        match response? {
            Reply::Leftovers(left) => Ok(left),
            other => Err(unexpected_reply(&other)),
        }
    }
}

/// Builds the error for a response that does not match its request.
pub(super) fn unexpected_reply(reply: &Reply) -> InfraError {
    infra_error(
        "infra/supervisor-protocol",
        "a response that matches the request",
        format!("{reply:?}"),
    )
}

struct Connection {
    shared: Weak<Shared>,
    waiting: HashMap<u64, oneshot::Sender<CallResult>>,
    last_id: u64,
    exit_expected: std::sync::Arc<AtomicBool>,
}

impl Connection {
    /// Sends requests and handles messages until the supervisor exits.
    async fn run(
        mut self,
        stdin: impl AsyncWrite + Unpin,
        stdout: impl AsyncRead + Unpin,
        mut incoming: mpsc::UnboundedReceiver<PendingCall>,
        wait_for_exit: impl Future<Output = String>,
    ) {
        let mut stdin = Some(stdin);
        let mut lines = BufReader::new(stdout).lines();
        loop {
            tokio::select! {
                line = lines.next_line() => match line {
                    Ok(Some(line)) => self.handle_message(&line),
                    Ok(None) | Err(_) => break,
                },
                call = incoming.recv(), if stdin.is_some() => match (call, &mut stdin) {
                    (Some((request, response)), Some(pipe)) => {
                        self.last_id += 1;
                        self.waiting.insert(self.last_id, response);
                        if write_call(pipe, &Call { id: self.last_id, request }).await.is_err() {
                            break;
                        }
                    }
                    // The client was dropped. Closing the pipe tells the supervisor.
                    _ => {
                        self.exit_expected.store(true, Ordering::Relaxed);
                        stdin = None;
                    }
                },
            }
        }
        drop(stdin);
        // It closed its output, so it has exited or is about to.
        let observed = wait_for_exit.await;
        if !self.exit_expected.load(Ordering::Relaxed)
            && let Some(shared) = self.shared.upgrade()
        {
            drop(tokio::task::spawn_blocking(move || shared.on_supervisor_exit(observed)).await);
        }
        // Pending callers see their channels close only after the cleanup.
        drop(self.waiting);
    }

    fn handle_message(&mut self, line: &str) {
        let message = serde_json::from_str(line);
        if let Ok(LocalMessage::Response { id, result }) = message {
            if let Some(response) = self.waiting.remove(&id) {
                // The caller may have timed out.
                drop(response.send(result));
            }
            return;
        }
        let Some(shared) = self.shared.upgrade() else { return };
        match message {
            Ok(LocalMessage::Node { node, event }) => shared.on_node_event(node, event),
            Ok(LocalMessage::InfraError(error)) => shared.record(Record::from(error)),
            Ok(LocalMessage::Response { .. }) => {}
            Err(error) => shared.record(Record::from(infra_error(
                "infra/supervisor-protocol",
                "a valid message from the local supervisor",
                format!("{error}: {line}"),
            ))),
        }
    }
}

async fn write_call(pipe: &mut (impl AsyncWrite + Unpin), call: &Call) -> io::Result<()> {
    pipe.write_all(&json_line(call)?).await?;
    pipe.flush().await
}
