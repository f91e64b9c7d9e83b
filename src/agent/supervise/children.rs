//! Reaps the supervisor's children, including the orphans that it has adopted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;

use nix::errno::Errno;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use tokio::signal::unix::{Signal, SignalKind, signal};
use trialnet_host::process_table;

use super::node::Exit;
use crate::process::assertions::AssertionPipe;

/// The source of the exits of all children of this process.
pub(super) struct Children {
    signals: Signal,
    /// The PIDs of the components' main processes that have not been reaped.
    leaders: BTreeSet<u32>,
    /// The pipe of each component that reports assertions, by the PID of its main process, which may have exited.
    assertions: BTreeMap<u32, AssertionPipe>,
}

impl Children {
    /// Makes this process adopt its orphaned descendants, on Linux. Call it before starting any child, so that no exit
    /// is missed.
    pub(super) fn adopt() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        nix::sys::prctl::set_child_subreaper(true)?;
        Ok(Self {
            signals: signal(SignalKind::child())?,
            leaders: BTreeSet::new(),
            assertions: BTreeMap::new(),
        })
    }

    /// Starts the main process of a component, whose exit is then reported even if its status is unreadable. Its output
    /// and its assertions go to `log`, the latter through a named pipe in `dir`.
    pub(super) fn spawn_leader(&mut self, command: &mut Command, dir: &Path, log: OwnedFd) -> io::Result<u32> {
        let mut assertions = None;
        if AssertionPipe::is_wanted_by(command) {
            let mut log = File::from(log.try_clone()?);
            assertions = Some(AssertionPipe::open(command, dir, move |line| {
                // A full disk is reported by the check of the host.
                drop(log.write_all((line + "\n").as_bytes()));
            })?);
        }
        let pid = command.stdout(log.try_clone()?).stderr(log).spawn()?.id();
        self.leaders.insert(pid);
        self.assertions.extend(assertions.map(|pipe| (pid, pipe)));
        Ok(pid)
    }

    /// Copies the remaining assertions of the component whose main process was `leader`, and removes its pipe.
    pub(super) fn finish_assertions(&mut self, leader: u32) {
        self.assertions.remove(&leader);
    }

    /// Waits until a child exits, and returns its PID. Cancel safe.
    pub(super) async fn next_exit(&mut self) -> (u32, Exit) {
        loop {
            if let Some((pid, exit)) = self.reap() {
                self.leaders.remove(&pid);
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
                Err(Errno::EINVAL) => {
                    let mut leaders = self.leaders.iter();
                    if let Some(&pid) = leaders.find(|pid| process_table::process_status(**pid).is_none()) {
                        return Some((pid, Exit::default()));
                    }
                    continue;
                }
                Ok(WaitStatus::StillAlive) => return None,
                Ok(_) | Err(Errno::EINTR) => continue,
                Err(_) => return None,
            };
            return Some((pid.as_raw().cast_unsigned(), Exit { code, signal }));
        }
    }
}
