//! Guards are apart from the group of processes that a Ctrl-C in a terminal is for.
//!
//! A process gets its own group only a moment after it is made. A signal to the old group may come in between, and would end it: it waits until the
//! guard can forget it.

use std::io;
use std::process::ExitCode;

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use tokio::process::{Child, Command};

/// What whoever ends a job sends to all of its processes.
fn signals() -> SigSet {
    [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT]
        .into_iter()
        .collect()
}

/// Starts a guard in a group of its own. It has to call [`arrived`] first.
///
/// # Errors
/// When the system says no.
pub fn spawn(command: &mut Command) -> io::Result<Child> {
    // A new process has the mask of the thread that makes it.
    let before = signals().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let child = command.process_group(0).spawn();
    before.thread_set_mask()?;
    child
}

/// The whole life of a process that [`spawn`] has started, on one thread.
pub fn run(life: impl Future<Output = io::Result<()>>) -> ExitCode {
    let lived = arrived().and_then(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(life);
        runtime.shutdown_background();
        result
    });
    lived.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Forgets what came before this process had its own group; from now on signals are for it.
pub(crate) fn arrived() -> io::Result<()> {
    let signals = signals();
    #[cfg(target_os = "linux")]
    {
        use nix::sys::signalfd::{SfdFlags, SignalFd};
        let pending = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        while pending.read_signal()?.is_some() {}
    }
    Ok(signals.thread_unblock()?)
}
