//! Writes and removes files that other processes read at the same time.

use std::io;
use std::path::Path;

use trialnet_files::confined::ConfinedDir;

/// Returns `error`, unless it says that a file does not exist.
///
/// # Errors
/// Any other error.
pub fn ignore_not_found(error: io::Error) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    }
}

/// Writes one of trialnet's own files atomically, which also replaces a read-only file.
///
/// # Errors
/// The error of the OS.
pub fn write_atomically(to: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let directory = to.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let name = to.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    ConfinedDir::open(directory)?.write(name, content, mode)
}
