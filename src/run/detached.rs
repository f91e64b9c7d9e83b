//! Runs a scenario in a process of its own, whose network can outlive the caller: a session, or a held run.
//!
//! The caller writes an `Order` to the process's standard input, and reads `Message`s from its standard output.
//! Until the caller has confirmed that it takes the network over, the run ends as soon as that input is closed.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use trialnet_control::api::{ControlError, Stage};
use trialnet_control::{LiveRun, RunHandle};
use trialnet_engine::Cancel;
use trialnet_host::process_table::ProcessId;
use trialnet_model::error::{Context as _, InfraCode, with_causes};
use trialnet_model::record::{Event, Record, json_line};
use trialnet_model::{Ms, ScenarioPlan};
use trialnet_report::exit;
use trialnet_report::layout::RunDirError;
use trialnet_scenario::script::to_session;
use trialnet_scenario::{Diagnostics, LoadedScenario};
use trialnet_secrets::{self as secrets, Secrets};
use trialnet_tasks as tasks;

use crate::launch::Launch;
use crate::load::{download_binaries, validation_options};
use crate::options::{Mode, RunOptions, RunOutcome};

/// The hidden subcommand of the detached process.
const SUBCOMMAND: &str = "run-detached";
/// The file in the run directory that receives the standard error of the detached process.
pub const LOG: &str = "trialnet.log";
/// How long a network stays up by default.
pub const DEFAULT_LIFETIME: Ms = Ms::secs(24 * 60 * 60);
/// The interval for checking whether the owner of a run still exists.
const OWNER_POLL: Duration = Duration::from_millis(250);

/// When a detached run ends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Detachment {
    /// Whether the run is a session, or is held if it fails.
    pub mode: Mode,
    /// How long the network stays up after the caller has taken it over.
    pub lifetime: Ms,
    /// The process whose exit interrupts the run.
    pub owner: Option<ProcessId>,
}

/// The input of the detached process.
#[derive(Serialize, Deserialize)]
struct Order {
    plan: ScenarioPlan,
    text: String,
    options: RunOptions,
    detachment: Detachment,
    secrets: Secrets,
}

/// The output of the detached process. Any message but an event is the last.
#[derive(Serialize, Deserialize)]
enum Message {
    Event(PathBuf, Box<Event>),
    /// The session with this control socket is ready.
    Ready(PathBuf),
    /// The run with this control socket has failed, and holds its network.
    Held(PathBuf, Box<RunOutcome>),
    Ended(Box<RunOutcome>),
    NotStarted(ControlError),
}

/// The state in which [`start`] leaves a run.
pub enum Detached {
    /// A session is ready for steps.
    Ready(RunHandle),
    /// The verdict is final, and the network is still up.
    Held(RunHandle, Box<RunOutcome>),
    /// The network has been removed.
    Ended(Box<RunOutcome>),
}

/// The reason why a session has not started.
#[derive(Debug, thiserror::Error)]
pub enum UpError {
    /// The scenario's network is invalid without its steps.
    #[error(transparent)]
    Invalid(#[from] Diagnostics),
    /// The run's process could not be started or reached.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The network has not become ready, and was removed. The report says why.
    #[error("the network has not become ready ({}); see {}", .0.report.verdict, .0.run_dir.display())]
    NotReady(Box<RunOutcome>),
}

/// Starts the network of a scenario, without its steps, in a process of its own, and waits until it is ready.
///
/// The session lasts until [`RunHandle::finish`], until the calling process exits, or for 24 hours. The process is
/// started from [`RunOptions::exe`], which may also be the path of the `trialnet` binary.
///
/// # Errors
/// If the network does not become ready. Nothing is left running then.
pub async fn up(loaded: &LoadedScenario, options: RunOptions) -> Result<RunHandle, UpError> {
    let session = to_session(
        loaded,
        &[],
        &validation_options(loaded.plan.backend(), Some(loaded.plan.seed())),
    )?;
    let detachment = Detachment {
        mode: Mode::Session,
        lifetime: DEFAULT_LIFETIME,
        owner: ProcessId::from_pid(std::process::id()),
    };
    match Box::pin(start(session, options, detachment, |_, _| {})).await? {
        Detached::Ready(handle) | Detached::Held(handle, _) => Ok(handle),
        Detached::Ended(outcome) => Err(UpError::NotReady(outcome)),
    }
}

/// Starts a run in a new process, and passes its events to `watch` until it is ready, held or over.
pub async fn start(
    loaded: LoadedScenario,
    options: RunOptions,
    detachment: Detachment,
    mut watch: impl FnMut(&Path, &Event),
) -> Result<Detached, ControlError> {
    const FAILURE: &str = "cannot communicate with the run's process";
    // Only this process can show the progress. If it is interrupted, so is the run.
    let downloaded = download_binaries(loaded.plan.networks(), &options.cancel).await;
    downloaded.transpose()?;
    let mut command = Command::new(&options.exe);
    command.arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command
        .spawn()
        .context(InfraCode::Control, format!("cannot start {}", options.exe.display()))?;
    let mut input = child.stdin.take().expect("the input is a pipe");
    let mut output = BufReader::new(child.stdout.take().expect("the output is a pipe")).lines();
    let pid = child.id().expect("the process has not been awaited");
    let forwarding = AbortOnDropHandle::new(tasks::spawn(forward_cancellation(options.cancel.clone(), pid)));

    let order = Order {
        plan: loaded.plan,
        text: loaded.text,
        options,
        detachment,
        secrets: secrets::current(),
    };
    let order = json_line(&order).context(InfraCode::Control, FAILURE)?;
    input.write_all(&order).await.context(InfraCode::Control, FAILURE)?;
    let detached = loop {
        let Some(line) = output.next_line().await.context(InfraCode::Control, FAILURE)? else {
            drop(forwarding);
            let status = child.wait().await.context(InfraCode::Control, FAILURE)?;
            return Err(ControlError::new(
                InfraCode::Control,
                format!("the run's process has ended unexpectedly ({status})"),
            ));
        };
        match serde_json::from_str(&line).context(InfraCode::Control, FAILURE)? {
            Message::Event(run_dir, event) => watch(&run_dir, &event),
            Message::Ready(socket) => break Detached::Ready(RunHandle::connect(&socket).await?),
            Message::Held(socket, outcome) => match RunHandle::connect(&socket).await {
                Ok(handle) => break Detached::Held(handle, outcome),
                // The verdict stands, and the unconfirmed run removes its network.
                Err(_) => return Ok(Detached::Ended(outcome)),
            },
            Message::Ended(outcome) => return Ok(Detached::Ended(outcome)),
            Message::NotStarted(error) => return Err(error),
        }
    };
    // This line confirms that the caller takes the network over, so the run outlasts the pipe.
    input.write_all(b"\n").await.context(InfraCode::Control, FAILURE)?;
    Ok(detached)
}

/// Interrupts the child process `pid` once for each stage of `cancel`. Signals from the terminal do not reach it.
async fn forward_cancellation(cancel: Cancel, pid: u32) {
    for stage in [cancel.stop, cancel.kill] {
        stage.cancelled().await;
        if let Err(error) = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGINT) {
            tracing::debug!("cannot interrupt process {pid}: {error}");
        }
    }
}

/// The main function of the detached process. Returns its exit code.
pub async fn serve(exe: &Path, cancel: &Cancel) -> u8 {
    // Closing the caller's terminal must not end the run.
    if let Err(error) = nix::unistd::setsid() {
        tracing::debug!("cannot leave the caller's Unix session: {error}");
    }
    let Some(mut order) = read_line()
        .await
        .and_then(|line| serde_json::from_str::<Order>(&line).ok())
    else {
        return exit::USAGE;
    };
    order.options.cancel = cancel.clone();
    // The caller may have given a name on PATH.
    order.options.exe = exe.to_owned();
    let (messages, outbox) = mpsc::unbounded_channel();
    let writing = tasks::spawn_blocking(move || write_messages(outbox));
    let last = match Box::pin(run_order(order, &messages)).await {
        Ok(outcome) => Message::Ended(Box::new(outcome)),
        Err(error) => {
            let code = match error {
                RunDirError::Exists(_) => InfraCode::InvalidRequest,
                _ => InfraCode::RunDirectory,
            };
            Message::NotStarted(ControlError::new(code, with_causes(&error)))
        }
    };
    drop(messages.send(last));
    drop(writing.await);
    exit::PASSED
}

async fn run_order(order: Order, messages: &mpsc::UnboundedSender<Message>) -> Result<RunOutcome, RunDirError> {
    let Order {
        plan,
        text,
        options,
        detachment,
        secrets,
    } = order;
    secrets::replace(secrets);
    let mut unready = plan.networks().len();
    let loaded = LoadedScenario {
        plan,
        text,
        warnings: Diagnostics::default(),
        chains: trialnet_chains::Registry::current(),
        included_files: Vec::new(),
    };
    let launch = Launch::prepare(loaded, options, detachment.mode)?;
    let live = Arc::clone(&launch.live);
    // A caller that captures this stream would wait for the end of the run.
    let log = fs_err::File::create(live.info.run_dir.join(LOG))?;
    nix::unistd::dup2_stderr(log.file()).map_err(std::io::Error::from)?;

    let _caller = AbortOnDropHandle::new(tasks::spawn(limit_lifetime(Arc::clone(&live), detachment.lifetime)));
    let _owner = detachment
        .owner
        .map(|owner| AbortOnDropHandle::new(tasks::spawn(follow_owner(Arc::clone(&live), owner))));
    let running = Box::pin(launch.run(|run_dir, event| {
        forward_event(&live, detachment.mode, &mut unready, messages, run_dir, event);
    }));
    Ok(running.await)
}

/// Sends an event to the caller, followed by the last message if the run is now ready or held. `unready` counts the
/// networks of a session that have yet to become ready.
fn forward_event(
    live: &LiveRun,
    mode: Mode,
    unready: &mut usize,
    messages: &mpsc::UnboundedSender<Message>,
    run_dir: &Path,
    event: &Event,
) {
    if messages.is_closed() {
        return;
    }
    drop(messages.send(Message::Event(run_dir.to_owned(), Box::new(event.clone()))));
    let socket = live.info.control.clone();
    match event {
        Event::Record(timed) if timed.record == Record::Ready && mode == Mode::Session => {
            *unready -= 1;
            if *unready == 0 {
                drop(messages.send(Message::Ready(socket)));
            }
        }
        // Each network has a report too, but only the one in the run's own directory is final.
        Event::Done(report) if run_dir == live.info.run_dir && live.stage() == Stage::Held => {
            let outcome = RunOutcome {
                report: report.clone(),
                leftovers: Vec::new(),
                run_dir: run_dir.to_owned(),
            };
            drop(messages.send(Message::Held(socket, Box::new(outcome))));
        }
        _ => {}
    }
}

/// Interrupts the run if the caller exits without taking it over, and otherwise finishes it after `lifetime`.
async fn limit_lifetime(live: Arc<LiveRun>, lifetime: Ms) {
    let is_confirmed = read_line().await.is_some();
    if is_confirmed {
        tokio::time::sleep(lifetime.duration()).await;
    }
    live.request_finish(!is_confirmed);
}

async fn follow_owner(live: Arc<LiveRun>, owner: ProcessId) {
    while owner.is_alive() {
        tokio::time::sleep(OWNER_POLL).await;
    }
    live.request_finish(true);
}

/// Reads a line from the caller; `None` if it has closed the pipe.
async fn read_line() -> Option<String> {
    tasks::spawn_blocking(|| std::io::stdin().lines().next()?.ok())
        .await
        .ok()?
}

/// Writes the messages to the caller, up to the last one. Blocks.
fn write_messages(mut outbox: mpsc::UnboundedReceiver<Message>) -> std::io::Result<()> {
    while let Some(message) = outbox.blocking_recv() {
        std::io::Write::write_all(&mut std::io::stdout(), &json_line(&message)?)?;
        if !matches!(message, Message::Event(..)) {
            break;
        }
    }
    Ok(())
}
