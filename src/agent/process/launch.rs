//! Starts a binary inside an image that trialnet did not build. Nodes (through the supervisor) and jobs share this
//! code.
//!
//! The image's entry point never runs. Its environment is inherited, except for the variables that would override the
//! configuration that trialnet renders.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::{AccessFlags, access, getuid};

/// The exit code of a container whose image lacks the binary to run. A shell uses the same code for an unknown command.
pub const NOT_FOUND_CODE: u8 = 127;
/// The prefix of the last log line of a container whose image has no usable binary. The reason follows it.
pub const NOT_FOUND_PREFIX: &str = "trialnet: no binary to run: ";

/// Logs `reason` after [`NOT_FOUND_PREFIX`], for the Kubernetes backend to find, and returns [`NOT_FOUND_CODE`].
pub(crate) fn report_not_found(reason: impl std::fmt::Display) -> u8 {
    // If the log cannot be written, the exit code is all that is left.
    drop(writeln!(io::stderr(), "{NOT_FOUND_PREFIX}{reason}"));
    NOT_FOUND_CODE
}

/// Keeps `command` from inheriting the environment variables whose names start with one of `prefixes`. Call this before
/// setting the command's own variables, or the matching ones are removed as well.
pub(crate) fn unset_inherited(command: &mut Command, prefixes: &[String]) {
    for (name, _) in std::env::vars_os() {
        if (prefixes.iter()).any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
}

/// Returns the absolute path of `binary` in this container. Call it before leaving the image's working directory.
///
/// # Errors
/// If there is no such executable. The error lists the places searched, and the scenario key to set in `table`.
pub(crate) fn find_binary(binary: &Path, env: &BTreeMap<String, String>, table: &str) -> Result<PathBuf, String> {
    let path = env.get("PATH").map(OsString::from).or_else(|| std::env::var_os("PATH"));
    let working_dir = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    search(binary, &path.unwrap_or_default(), &working_dir).map_err(|denied| {
        let places = match binary.components().count() {
            1 => "on the image's PATH, in its working directory or in /",
            _ => "in the image",
        };
        let mut reason = format!(
            "there is no executable `{}` {places}; set `program` in {table} to the binary's name or path",
            binary.display()
        );
        if let Some((path, owner)) = denied {
            let help = match owner {
                0 => "rebuild the image so that all users may access it, since pods never run as root".to_owned(),
                _ => format!("set `user = {owner}` in the scenario's table for this version"),
            };
            let (user, path) = (getuid(), path.display());
            reason = format!("{reason}. User {user} may not access {path}; if the binary is there, {help}");
        }
        reason
    })
}

/// Finds the executable `binary`. A name without a slash is searched in `path`, then in `working_dir` and `/`. The
/// error holds the first path that this user may not access and the UID of its owner; `None` if access was not denied.
fn search(binary: &Path, path: &std::ffi::OsStr, working_dir: &Path) -> Result<PathBuf, Option<(PathBuf, u32)>> {
    let mut directories = vec![working_dir.to_owned()];
    if binary.components().count() == 1 {
        directories.splice(..0, std::env::split_paths(path).map(|dir| working_dir.join(dir)));
        directories.push("/".into());
    }
    let candidates: Vec<PathBuf> = directories.iter().map(|dir| dir.join(binary)).collect();
    let executable = |path: &Path| access(path, AccessFlags::X_OK).is_ok();
    if let Some(found) = candidates.iter().find(|path| path.is_file() && executable(path)) {
        return Ok(found.clone());
    }
    let mut steps = candidates.iter().flat_map(|path| path.ancestors());
    Err(steps.find_map(|path| {
        let metadata = path.metadata().ok()?;
        let owner_may = metadata.mode() & 0o100 != 0;
        (owner_may && !executable(path)).then(|| (path.to_owned(), metadata.uid()))
    }))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_binary_is_searched_on_path_and_then_in_the_working_directory() {
        let root = tempfile::tempdir().unwrap();
        let (bin, app) = (root.path().join("bin"), root.path().join("app"));
        for (dir, name, mode) in [
            (&bin, "both", 0o755),
            (&app, "both", 0o755),
            (&bin, "chaind", 0o644),
            (&app, "chaind", 0o755),
        ] {
            fs::create_dir_all(dir).unwrap();
            fs::write(dir.join(name), "").unwrap();
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let find = |binary: &str| search(Path::new(binary), bin.as_os_str(), &app);
        assert_eq!(find("both"), Ok(bin.join("both")));
        assert_eq!(find("./both"), Ok(app.join("both")));
        assert_eq!(find("chaind"), Ok(app.join("chaind")));
        assert_eq!(find(bin.join("both").to_str().unwrap()), Ok(bin.join("both")));
        assert_eq!(find("absent-chaind"), Err(None));
        assert_eq!(find("tmp"), Err(None), "a directory is not a binary");
    }
}
