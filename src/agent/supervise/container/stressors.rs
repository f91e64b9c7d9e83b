//! Runs CPU, memory and disk stress in a container. Each fault has its own process, so that it can be measured alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use nix::sys::signal::Signal;
use trialnet_model::Stress;
use trialnet_model::error::{Context, InfraCode, InfraError};

use crate::process_table::ProcessId;
use crate::{process_table, stress};

/// The stressor processes in a container.
#[derive(Debug)]
pub(super) struct Stressors {
    /// The command line that runs trialnet's binary, without a subcommand.
    agent_command: Vec<String>,
    /// The path of the node's data volume, which `disk_fill` faults fill; `None` if the node has no volume.
    volume: Option<PathBuf>,
    /// The running stressors, by fault ID.
    running: BTreeMap<String, (Stress, ProcessId)>,
    /// The most recently started stressor process of each fault, by fault ID.
    last: BTreeMap<String, ProcessId>,
    /// The stressor PIDs that are not reaped yet. They are children of the supervisor but not part of the component.
    pids: BTreeSet<u32>,
}

impl Stressors {
    pub(super) fn new(agent_command: Vec<String>, volume: Option<PathBuf>) -> Self {
        Self {
            agent_command,
            volume,
            running: BTreeMap::new(),
            last: BTreeMap::new(),
            pids: BTreeSet::new(),
        }
    }

    /// Makes the running stressors match `desired`, by fault ID. Does not wait for killed ones to exit.
    pub(super) fn set(&mut self, desired: &BTreeMap<String, Stress>) -> Result<(), InfraError> {
        self.running.retain(|fault, (stress, process)| {
            let is_kept = desired.get(fault) == Some(stress);
            if !is_kept {
                process_table::signal_group(process.pid, Signal::SIGKILL);
            }
            is_kept
        });
        for (fault, stress) in desired {
            if !self.running.contains_key(fault) {
                let process = self
                    .start(*stress)
                    .context(InfraCode::StartFailed, "cannot start a stressor")?;
                self.last.insert(fault.clone(), process);
                self.running.insert(fault.clone(), (*stress, process));
            }
        }
        Ok(())
    }

    pub(super) fn kill_all(&mut self) {
        for (_, process) in std::mem::take(&mut self.running).into_values() {
            process_table::signal_group(process.pid, Signal::SIGKILL);
        }
    }

    fn start(&mut self, Stress { cpu, memory, fill, .. }: Stress) -> io::Result<ProcessId> {
        let mut command = stress::command(&self.agent_command, cpu, memory);
        if let Some(fill) = fill {
            command.args([format!("--fill={}", fill.percent), format!("--size={}", fill.size)]);
            command.current_dir(self.volume.as_ref().ok_or(io::ErrorKind::NotFound)?);
        }
        // The main loop reaps the child.
        let pid = command.stderr(Stdio::null()).spawn()?.id();
        self.pids.insert(pid);
        Ok(ProcessId::of_child(pid))
    }

    /// Returns whether any stressor is filling the volume.
    pub(super) fn is_filling(&self) -> bool {
        self.running.values().any(|(stress, _)| stress.fill.is_some())
    }

    /// Returns the number of running stressors.
    pub(super) fn count(&self) -> usize {
        self.running.len()
    }

    /// Returns the stressor process that was last started for the fault with this ID, even if it has exited.
    pub(super) fn last(&self, fault: &str) -> Option<ProcessId> {
        self.last.get(fault).copied()
    }

    /// Returns whether `pid` is a stressor process that the supervisor has started and not yet reaped.
    pub(super) fn has(&self, pid: u32) -> bool {
        self.pids.contains(&pid)
    }

    /// Forgets a reaped child. If it was a stressor that should still be running, returns the ID of its fault.
    pub(super) fn forget(&mut self, pid: u32) -> Option<String> {
        self.pids.remove(&pid);
        let (fault, _) = self.running.iter().find(|(_, (_, process))| process.pid == pid)?;
        let fault = fault.clone();
        self.running.remove(&fault);
        Some(fault)
    }
}
