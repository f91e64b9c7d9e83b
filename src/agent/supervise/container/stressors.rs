//! Runs CPU, memory and disk stress in a container. Each fault has its own process, so that it can be measured alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use nix::sys::signal::Signal;
use trialnet_host::process_table;
use trialnet_host::process_table::ProcessId;
use trialnet_model::{StepId, Stress};

use crate::process::stress;

/// The stressor processes in a container.
#[derive(Debug, Default)]
pub(super) struct Stressors {
    /// The command line that runs trialnet's binary, without a subcommand.
    agent_command: Vec<String>,
    /// The path of the node's data volume, which `disk_fill` faults fill; `None` if the node has no volume.
    volume: Option<PathBuf>,
    /// The running stressors, by fault ID.
    pub(super) running: BTreeMap<StepId, (Stress, ProcessId)>,
    /// The most recently started stressor process of each fault, by fault ID.
    pub(super) last: BTreeMap<StepId, ProcessId>,
    /// The stressor PIDs that are not reaped yet. They are children of the supervisor but not part of the component.
    pub(super) pids: BTreeSet<u32>,
}

impl Stressors {
    pub(super) fn new(agent_command: Vec<String>, volume: Option<PathBuf>) -> Self {
        Self {
            agent_command,
            volume,
            ..Self::default()
        }
    }

    /// Kills the stressors that `desired` does not list with the same settings. Does not wait for them to exit.
    pub(super) fn retain(&mut self, desired: &BTreeMap<StepId, Stress>) {
        self.running.retain(|fault, (stress, process)| {
            let is_kept = desired.get(fault) == Some(stress);
            if !is_kept {
                process_table::signal_group(process.pid, Signal::SIGKILL);
            }
            is_kept
        });
    }

    /// Makes the running stressors match `desired`, whose keys are fault IDs.
    pub(super) fn set(&mut self, desired: &BTreeMap<StepId, Stress>) -> io::Result<()> {
        self.retain(desired);
        for (fault, stress) in desired {
            if !self.running.contains_key(fault) {
                let process = self.start(*stress)?;
                self.last.insert(fault.clone(), process);
                self.running.insert(fault.clone(), (*stress, process));
            }
        }
        Ok(())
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

    /// Returns the settings of the running stressors, by fault ID.
    pub(super) fn settings(&self) -> BTreeMap<StepId, Stress> {
        let running = self.running.iter();
        running.map(|(fault, (stress, _))| (fault.clone(), *stress)).collect()
    }

    /// Returns whether any stressor is filling the volume.
    pub(super) fn is_filling(&self) -> bool {
        self.running.values().any(|(stress, _)| stress.fill.is_some())
    }

    /// Records that the child `pid` has exited. If it was a stressor that should still be running, returns its fault
    /// ID.
    pub(super) fn forget(&mut self, pid: u32) -> Option<StepId> {
        self.pids.remove(&pid);
        let (fault, _) = self.running.iter().find(|(_, (_, process))| process.pid == pid)?;
        let fault = fault.clone();
        self.running.remove(&fault);
        Some(fault)
    }
}
