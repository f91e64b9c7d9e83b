//! The time and the memory that one command takes.

use std::io::{self, Seek as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;

use super::memory_kb;

/// The resources that a piece of work has used.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) wall_ms: f64,
    pub(super) cpu_ms: f64,
    pub(super) peak_mb: f64,
}

impl Cost {
    /// Runs `command` without its standard output. The CPU time includes that of its children; the memory does not.
    ///
    /// # Errors
    /// If it cannot be started or does not exit with code 0, with its standard error.
    pub(super) fn of_command(command: &mut Command) -> io::Result<Self> {
        let mut errors = tempfile::tempfile()?;
        let cpu_before = children_cpu_ms()?;
        let started_at = Instant::now();
        let mut child = command.stdout(Stdio::null()).stderr(errors.try_clone()?).spawn()?;
        let mut peak_kb = 0;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            // `VmHWM` is the kernel's high-water mark, so only a peak after the last poll can be missed.
            peak_kb = peak_kb.max(memory_kb(child.id(), "VmHWM:"));
            std::thread::sleep(Duration::from_millis(1));
        };
        if !status.success() {
            errors.rewind()?;
            let errors = io::read_to_string(errors)?;
            return Err(io::Error::other(format!("{command:?} failed ({status}):\n{errors}")));
        }
        Ok(Self {
            wall_ms: started_at.elapsed().as_secs_f64() * 1000.0,
            cpu_ms: children_cpu_ms()? - cpu_before,
            peak_mb: peak_kb as f64 / 1024.0,
        })
    }
}

/// Returns the CPU time of all child processes that have been waited for.
fn children_cpu_ms() -> io::Result<f64> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok((usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1000.0)
}
