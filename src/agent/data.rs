//! Writes, copies and corrupts the files of a node, and injects disk faults.

pub mod corrupt;
#[cfg(target_os = "linux")]
pub mod disk;
pub mod files;
pub mod large_files;
pub mod snapshots;
