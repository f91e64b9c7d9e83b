//! Finds binaries on the host.

pub mod running;
mod version;

use std::path::{Path, PathBuf};

use crate::downloads;
use trialnet_model::list;
use trialnet_model::plan::binary::{Download, split_version};

pub use self::version::read_version;

/// The path of the `trialnet-agent` binary in its image and in every container. All builds use this path.
pub const AGENT_PATH: &str = "/trialnet/bin/trialnet-agent";

/// The maximum number of an archive's programs that an error message lists.
const MAX_LISTED: usize = 10;

/// Returns the path of a scenario's `binary`: in the cache if it has a `download`, and otherwise as [`find_binary`]
/// does. If `NAME-VERSION` is not on PATH, `NAME` stands in for it, provided that it reports this version.
///
/// # Errors
/// A clause that says what is missing, and what was found instead.
pub fn find_program(binary: &str, download: Option<&Download>) -> Result<PathBuf, String> {
    if let Some(download) = download {
        let entry = downloads::cache_entry(download).filter(|entry| entry.is_dir());
        let entry = entry.ok_or_else(|| format!("{} is not in the cache", download.url))?;
        return find_in_download(&entry, download);
    }
    if let Some(path) = find_binary(binary) {
        return Ok(path);
    }
    if binary.contains('/') {
        return Err(format!("{binary} is missing or not executable"));
    }
    let missing = format!("{binary} is not on PATH");
    let Some((name, wanted)) = split_version(binary) else {
        return Err(missing);
    };
    let path = find_binary(name).ok_or_else(|| format!("neither {binary} nor {name} is on PATH"))?;
    match read_version(&path) {
        Ok(version) if version == wanted => Ok(path),
        Ok(version) => Err(format!("{missing}, and {} reports version {version}", path.display())),
        Err(reason) => Err(format!(
            "{missing}, and {} reports no version ({reason})",
            path.display()
        )),
    }
}

/// Returns the binary in the cache `entry` of a download. In an archive, that is the program which the scenario names,
/// or else the one that is named like the archive, or else the only one.
fn find_in_download(entry: &Path, download: &Download) -> Result<PathBuf, String> {
    let archive = entry.join(Download::ARCHIVE_DIR);
    let is_archive = archive.is_dir();
    let root = if is_archive { &archive } else { entry };
    let programs = list_executables(root).map_err(|error| error.to_string())?;
    let wanted = download.file.as_deref().unwrap_or_else(|| download.program_name());
    let names: Vec<_> = programs
        .iter()
        .filter_map(|path| path.strip_prefix(root).ok())
        .collect();
    let mut chosen = names.clone();
    chosen.retain(|name| name.ends_with(wanted.trim_start_matches("./")));
    if !is_archive || chosen.is_empty() && download.file.is_none() {
        chosen.clone_from(&names);
    }
    let exact = chosen.iter().find(|name| root.join(name) == root.join(wanted));
    let problem = match (exact, &chosen[..]) {
        (Some(name), _) | (None, [name]) => return Ok(root.join(name)),
        (None, []) => format!("no program {wanted}"),
        (None, _) => "several programs".to_owned(),
    };
    let names: Vec<_> = names.iter().map(|name| name.to_string_lossy()).collect();
    let known = if names.is_empty() {
        String::new()
    } else {
        format!(" (it has {})", list(&names, MAX_LISTED))
    };
    Err(format!("{} contains {problem}{known}", download.file_name()))
}

/// Returns the executable files below `directory` in alphabetical order, except for shared libraries.
fn list_executables(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs_err::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_library = name.split('.').skip(1).any(|part| part == "so" || part == "dylib");
        if entry.file_type()?.is_dir() {
            found.extend(list_executables(&entry.path())?);
        } else if !is_library && is_executable(&entry.path()) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// Resolves a binary as a path if it contains a slash, otherwise on PATH. Returns `None` if no executable is found.
#[must_use]
pub fn find_binary(binary: &str) -> Option<PathBuf> {
    if binary.contains('/') {
        return std::path::absolute(binary).ok().filter(|path| is_executable(path));
    }
    let path = std::env::var_os("PATH")?;
    // An entry may be relative, and a node starts in another directory.
    std::env::split_paths(&path)
        .filter_map(|dir| std::path::absolute(dir.join(binary)).ok())
        .find(|path| is_executable(path))
}

/// Returns whether `path` is a file that this user can execute.
#[must_use]
pub fn is_executable(path: &Path) -> bool {
    path.is_file() && nix::unistd::access(path, nix::unistd::AccessFlags::X_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn select(files: &[&str], wanted: Option<&str>) -> Result<String, String> {
        let entry = tempfile::tempdir().unwrap();
        for file in files {
            let path = entry.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "").unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
        let download = Download {
            url: "https://example.com/noded-1.0.zip".into(),
            sha256: String::new(),
            file: wanted.map(str::to_owned),
        };
        let path = find_in_download(entry.path(), &download)?;
        Ok(path.strip_prefix(&entry).unwrap().display().to_string())
    }

    #[test]
    fn the_program_of_a_download_is_never_guessed_among_several() {
        let several = ["archive/a/cli", "archive/b/cli", "archive/b/noded", "archive/noded"];
        assert_eq!(select(&several, None).unwrap(), "archive/noded");
        assert_eq!(select(&several[..3], None).unwrap(), "archive/b/noded");
        assert_eq!(select(&several, Some("./b/cli")).unwrap(), "archive/b/cli");
        assert_eq!(select(&["archive/x", "archive/libx.so.1"], None).unwrap(), "archive/x");
        assert_eq!(select(&["bare"], Some("mine")).unwrap(), "bare");
        for wanted in [None, Some("cli")] {
            let error = select(&several[..2], wanted).unwrap_err();
            assert_eq!(error, "noded-1.0.zip contains several programs (it has a/cli, b/cli)");
        }
        let error = select(&["archive/x"], Some("y")).unwrap_err();
        assert_eq!(error, "noded-1.0.zip contains no program y (it has x)");
    }
}
