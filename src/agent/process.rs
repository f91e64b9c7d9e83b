//! Starts, finds and measures the processes of a node, and injects faults into them.

pub(crate) mod assertions;
#[cfg(target_os = "linux")]
pub mod clock;
pub mod cpu_wait;
mod entry_point;
pub mod launch;
pub(crate) mod log_pipe;
pub(crate) mod pipelines;
#[cfg(target_os = "linux")]
pub(crate) mod pods;
pub mod process_group;
pub(crate) mod secrets;
pub mod shim;
pub mod stress;
#[cfg(target_os = "linux")]
pub(crate) mod stress_usage;
pub mod usage;
