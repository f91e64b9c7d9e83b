//! Writes, copies and corrupts the files of a node, and injects disk faults.

pub mod corrupt;
#[cfg(target_os = "linux")]
pub mod disk;
pub mod files;
pub mod large_files;
pub mod snapshots;

/// Returns the disk space of the files in a node's `volumes` in bytes, without trialnet's own, such as snapshots.
///
/// # Errors
/// If a directory cannot be read.
pub fn measure_size(volumes: &[std::path::PathBuf]) -> std::io::Result<u64> {
    use trialnet_files::confined::ConfinedDir;

    let mut size = 0;
    for volume in volumes {
        size += ConfinedDir::open(volume)?.disk_usage(&snapshots::NOT_DATA)?;
    }
    Ok(size)
}
