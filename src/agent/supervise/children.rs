//! Reaps the supervisor's children, including the orphans that it has adopted.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;

use nix::errno::Errno;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::assertions::AssertionCopier;
use super::node::Exit;
use crate::process_table;

/// The source of the exits of all children of this process.
pub(super) struct Children {
    signals: Signal,
    /// The PIDs of the components' main processes that have not been reaped, each with its copier, if any.
    leaders: BTreeMap<u32, Option<AssertionCopier>>,
}

impl Children {
    /// Makes this process adopt its orphaned descendants, on Linux. Call it before starting any child, so that no exit
    /// is missed.
    pub(super) fn adopt() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(true)?;
        Ok(Self {
            signals: signal(SignalKind::child())?,
            leaders: BTreeMap::new(),
        })
    }

    /// Starts the main process of a component, whose exit is then reported even if its status is unreadable. Its output
    /// and its assertions go to `log`, the latter through a temporary file in `dir`.
    pub(super) fn spawn_leader(&mut self, command: &mut Command, dir: &Path, log: OwnedFd) -> io::Result<u32> {
        let copier = AssertionCopier::start(command, dir, &log)?;
        let pid = command.stdout(log.try_clone()?).stderr(log).spawn()?.id();
        self.leaders.insert(pid, copier);
        Ok(pid)
    }

    /// Waits until a child exits, and returns its PID. Cancel safe.
    pub(super) async fn next_exit(&mut self) -> (u32, Exit) {
        loop {
            if let Some((pid, exit)) = self.reap() {
                if let Some(copier) = self.leaders.remove(&pid).flatten() {
                    copier.finish();
                }
                return (pid, exit);
            }
            self.signals.recv().await;
        }
    }

    /// Reaps one child, if any has exited.
    fn reap(&self) -> Option<(u32, Exit)> {
        loop {
            let (pid, code, signal) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, code)) => (pid, Some(code), None),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, None, Some(signal as i32)),
                // A signal that `nix` does not know has killed a child, whose PID is lost. It may be a component.
                Err(Errno::EINVAL) => match self
                    .leaders
                    .keys()
                    .find(|pid| process_table::process_status(**pid).is_none())
                {
                    Some(pid) => return Some((*pid, Exit::default())),
                    None => continue,
                },
                Ok(WaitStatus::StillAlive) => return None,
                Ok(_) | Err(Errno::EINTR) => continue,
                Err(_) => return None,
            };
            return Some((pid.as_raw().cast_unsigned(), Exit { code, signal }));
        }
    }
}
