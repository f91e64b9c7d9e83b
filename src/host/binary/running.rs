//! Identifies the programs that running processes execute.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::is_executable;
use crate::process_table::descendants;

/// Returns the SHA-256 checksums of the programs of the process `root` and its descendants. An executable file among
/// the arguments counts too, because an interpreter or a loader runs it. Empty on a system without `/proc`.
#[must_use]
pub fn hash_executables(root: u32) -> BTreeSet<String> {
    let mut checksums = BTreeSet::new();
    for pid in descendants(root).into_iter().chain([root]) {
        let process = Path::new("/proc").join(pid.to_string());
        checksums.extend(File::open(process.join("exe")).and_then(checksum));
        let command_line = std::fs::read(process.join("cmdline")).unwrap_or_default();
        for argument in command_line.split(|byte| *byte == 0).skip(1) {
            let path = process.join("cwd").join(OsStr::from_bytes(argument));
            if is_executable(&path) {
                checksums.extend(File::open(path).and_then(checksum));
            }
        }
    }
    checksums
}

/// Returns the SHA-256 checksum of `content` in lowercase hex.
///
/// # Errors
/// The error of reading `content`.
pub fn checksum(mut content: impl io::Read) -> io::Result<String> {
    let mut sha256 = digest_io::IoWrapper(Sha256::new());
    io::copy(&mut content, &mut sha256)?;
    Ok(hex::encode(sha256.0.finalize()))
}
