//! Starts a run's cleanup process in a separate process group, where the terminal's Ctrl-C cannot reach it.
//!
//! A child joins its new group shortly after the fork. A signal sent to the old group in between would terminate the
//! child, so termination signals stay blocked until the child can discard them.

use std::io;
use std::process::ExitCode;

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};

/// Returns the signals that terminals and job runners send to a whole process group.
fn termination_signals() -> SigSet {
    [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT]
        .into_iter()
        .collect()
}

/// Spawns `command` in a new process group, with termination signals blocked until the child calls [`run`].
///
/// # Errors
/// If the signal mask cannot be set or the process cannot be spawned.
pub fn spawn(command: &mut Command) -> io::Result<Child> {
    // A child inherits the signal mask of the spawning thread.
    let before = termination_signals().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let child = command.process_group(0).spawn();
    before.thread_set_mask()?;
    child
}

/// Runs `task`, the main future of a process started by [`spawn`], on a single-threaded runtime.
pub fn run(task: impl Future<Output = io::Result<()>>) -> ExitCode {
    let outcome = reset_signals().and_then(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(task);
        runtime.shutdown_background();
        result
    });
    outcome.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Discards the termination signals that arrived before this process had its own process group, and unblocks new ones.
pub(crate) fn reset_signals() -> io::Result<()> {
    let signals = termination_signals();
    #[cfg(target_os = "linux")]
    {
        use nix::sys::signalfd::{SfdFlags, SignalFd};
        let pending = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        while pending.read_signal()?.is_some() {}
    }
    Ok(signals.thread_unblock()?)
}

/// The signal handlers of a process started by [`spawn`], which ignores terminal signals and can wait for SIGTERM.
#[derive(Debug)]
pub struct Signals(unix::Signal);

impl Signals {
    /// Installs a handler for SIGTERM, and handlers that ignore SIGINT, SIGHUP and SIGQUIT.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    pub fn install() -> io::Result<Self> {
        // Tokio never removes a handler. Children would inherit `SIG_IGN`, but they do not inherit handlers.
        for ignored in [SignalKind::interrupt(), SignalKind::hangup(), SignalKind::quit()] {
            drop(unix::signal(ignored)?);
        }
        unix::signal(SignalKind::terminate()).map(Self)
    }

    /// Waits for SIGTERM. Cancel safe.
    pub async fn terminated(&mut self) {
        self.0.recv().await;
    }
}
