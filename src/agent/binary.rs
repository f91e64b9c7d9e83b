//! Finds binaries on the host.

use std::path::{Path, PathBuf};

/// The path of a program: as it stands where it holds a slash, else looked for on PATH. `None`: there is none that can be run.
#[must_use]
pub fn find_program(binary: &str) -> Option<PathBuf> {
    if binary.contains('/') {
        return std::path::absolute(binary).ok().filter(|path| executable(path));
    }
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(binary))
        .find(|path| executable(path))
}

/// Whether a path can be run by this user.
#[must_use]
pub fn executable(path: &Path) -> bool {
    path.is_file() && nix::unistd::access(path, nix::unistd::AccessFlags::X_OK).is_ok()
}
