//! Finds binaries on the host.

use std::path::{Path, PathBuf};

/// The path of the `trialnet-agent` binary in its image and in every container. All builds use this path.
pub const AGENT_PATH: &str = "/trialnet/bin/trialnet-agent";

/// Resolves a binary as a path if it contains a slash, otherwise on PATH. Returns `None` if no executable is found.
#[must_use]
pub fn find_binary(binary: &str) -> Option<PathBuf> {
    if binary.contains('/') {
        return std::path::absolute(binary).ok().filter(|path| is_executable(path));
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(binary))
        .find(|path| is_executable(path))
}

/// Returns whether `path` is a file that this user can execute.
#[must_use]
pub fn is_executable(path: &Path) -> bool {
    path.is_file() && nix::unistd::access(path, nix::unistd::AccessFlags::X_OK).is_ok()
}
