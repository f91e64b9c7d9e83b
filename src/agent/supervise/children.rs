//! Reaps the supervisor's children, including the orphans that it has adopted.

use std::io;

use nix::errno::Errno;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::node::Exit;
use crate::process_table;

/// The source of the exits of all children of this process.
pub(super) struct Children {
    signals: Signal,
    /// The PIDs of the components' main processes that have not been reaped.
    leaders: Vec<u32>,
}

impl Children {
    /// Makes this process adopt its orphaned descendants, on Linux. Call it before starting any child, so that no exit
    /// is missed.
    pub(super) fn adopt() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(true)?;
        Ok(Self {
            signals: signal(SignalKind::child())?,
            leaders: Vec::new(),
        })
    }

    /// Registers the main process of a component, whose exit is then reported even if its status is unreadable.
    pub(super) fn add_leader(&mut self, pid: u32) {
        self.leaders.push(pid);
    }

    /// Waits until a child exits, and returns its PID. Cancel safe.
    pub(super) async fn next_exit(&mut self) -> (u32, Exit) {
        loop {
            if let Some((pid, exit)) = self.reap() {
                self.leaders.retain(|leader| *leader != pid);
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
                    .iter()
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
