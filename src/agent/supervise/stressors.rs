//! The supervisor's stressors: one process per fault, so that faults add up and each can be measured separately.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sys::signal::Signal;
use trialnet_model::Stress;

use crate::process_table::ProcessId;
use crate::{COMPONENT_VARIABLE, FILL, NODE_VARIABLE, RUN_VARIABLE, STRESS, nodes, process_table};

/// The stressor processes in a container.
#[derive(Debug)]
pub(super) struct Stressors {
    /// The command that runs trialnet itself.
    own: Vec<String>,
    /// The volume that disk-fill stressors fill.
    volume: Option<PathBuf>,
    /// The running stressors, by fault ID.
    running: BTreeMap<String, (Stress, ProcessId)>,
    /// The latest process of each fault.
    last: BTreeMap<String, ProcessId>,
    /// The stressor PIDs that are not reaped yet. They are children of the supervisor but not part of the component.
    pids: BTreeSet<u32>,
}

impl Stressors {
    pub(super) fn new(own: Vec<String>, volume: Option<PathBuf>) -> Self {
        Self {
            own,
            volume,
            running: BTreeMap::new(),
            last: BTreeMap::new(),
            pids: BTreeSet::new(),
        }
    }

    /// Kills removed or changed stressors and starts missing ones, without waiting.
    pub(super) fn set(&mut self, desired: &BTreeMap<String, Stress>) -> io::Result<()> {
        self.running.retain(|fault, (stress, proc)| {
            let is_kept = desired.get(fault) == Some(stress);
            if !is_kept {
                process_table::signal_group(proc.pid, Signal::SIGKILL);
            }
            is_kept
        });
        for (fault, stress) in desired {
            if !self.running.contains_key(fault) {
                let proc = self.start(*stress)?;
                self.last.insert(fault.clone(), proc);
                self.running.insert(fault.clone(), (*stress, proc));
            }
        }
        Ok(())
    }

    pub(super) fn kill_all(&mut self) {
        for (_, proc) in std::mem::take(&mut self.running).into_values() {
            process_table::signal_group(proc.pid, Signal::SIGKILL);
        }
    }

    fn start(&mut self, Stress { cpu, memory, fill, .. }: Stress) -> io::Result<ProcessId> {
        let (exe, first) = self.own.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let [subcommand, threads, bytes] = STRESS.map(str::to_owned);
        let mut stress_args = vec![subcommand, threads, cpu.to_string(), bytes, memory.to_string()];
        if let Some(fill) = fill {
            let [percent, size] = FILL.map(str::to_owned);
            stress_args.extend([percent, fill.percent.to_string(), size, fill.size.to_string()]);
        }
        let args = [first, &stress_args].concat();
        let mut command = nodes::shim_command(Path::new(exe), first, Path::new(exe), &args);
        if fill.is_some() {
            command.current_dir(self.volume.as_ref().ok_or(io::ErrorKind::NotFound)?);
        }
        // The main loop reaps the child.
        let child = command
            .env_remove(RUN_VARIABLE)
            .env_remove(NODE_VARIABLE)
            .env_remove(COMPONENT_VARIABLE)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let pid = child.id();
        self.pids.insert(pid);
        Ok(ProcessId::from_pid(pid).unwrap_or(ProcessId { pid, start: 0 }))
    }

    /// Returns whether any stressor is filling the volume.
    pub(super) fn is_filling(&self) -> bool {
        self.running.values().any(|(stress, _)| stress.fill.is_some())
    }

    /// Returns the number of running stressors.
    pub(super) fn count(&self) -> usize {
        self.running.len()
    }

    /// Returns the latest process started for a fault, even if it has exited.
    pub(super) fn last(&self, fault: &str) -> Option<ProcessId> {
        self.last.get(fault).copied()
    }

    /// Returns whether `pid` is a stressor.
    pub(super) fn has(&self, pid: u32) -> bool {
        self.pids.contains(&pid)
    }

    /// Forgets a reaped child. Returns the fault ID if it was a stressor that exited unexpectedly.
    pub(super) fn reaped(&mut self, pid: u32) -> Option<String> {
        self.pids.remove(&pid);
        let (fault, _) = self.running.iter().find(|(_, (_, proc))| proc.pid == pid)?;
        let fault = fault.clone();
        self.running.remove(&fault);
        Some(fault)
    }
}
