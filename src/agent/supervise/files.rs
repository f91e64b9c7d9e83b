//! Writes a component's files and installs trialnet's own files in a container.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use fs_err::os::unix::fs::OpenOptionsExt;
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::spec::WritePolicy;

use super::protocol::{Spec, SpecFile};
use crate::snapshots;

/// Creates the component's home directory and writes its files according to their write policy. With `locked`, skips
/// files on a read-only volume.
///
/// # Errors
/// `infra/home`, with the path and the OS error.
pub(super) fn write(spec: &Spec, locked: bool) -> Result<(), InfraError> {
    let failed = |what: String, error: &io::Error| node_infra_error("infra/home", &spec.node, what, error.to_string());
    fs_err::create_dir_all(&spec.home)
        .map_err(|error| failed("the component's home directory to be created".to_owned(), &error))?;
    for file in &spec.files {
        match copy(file) {
            Err(error) if locked && error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
            done => done.map_err(|error| failed(format!("{} to be written", file.to.display()), &error))?,
        }
    }
    Ok(())
}

fn copy(
    SpecFile {
        from,
        to,
        secret,
        write,
    }: &SpecFile,
) -> io::Result<()> {
    match write {
        WritePolicy::Once if to.try_exists()? => return Ok(()),
        WritePolicy::Once | WritePolicy::Always => {}
        WritePolicy::Absent => {
            return match fs_err::remove_file(to) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        }
    }
    let content = fs_err::read(from)?;
    if let Some(parent) = to.parent() {
        fs_err::create_dir_all(parent)?;
    }
    write_atomically(to, &content, if *secret { 0o600 } else { 0o644 })
}

/// Writes a file atomically through a temporary file, which also replaces a read-only file.
fn write_atomically(to: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut name = to.file_name().unwrap_or_default().to_owned();
    name.push(".trialnet-next");
    let next = to.with_file_name(name);
    if let Err(error) = fs_err::remove_file(&next)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut options = fs_err::OpenOptions::new();
    let mut file = options.write(true).create_new(true).mode(mode).open(&next)?;
    io::Write::write_all(&mut file, content)?;
    // Override the umask.
    file.set_permissions(std::fs::Permissions::from_mode(mode))?;
    fs_err::rename(next, to)
}

/// Removes the data from the volumes, keeping the mount points.
///
/// # Errors
/// `infra/home`, with the path and the OS error.
pub(super) fn wipe(node: &str, volumes: &[PathBuf]) -> Result<(), InfraError> {
    volumes.iter().try_for_each(|volume| {
        snapshots::wipe_data(volume).map_err(|error| {
            node_infra_error(
                "infra/home",
                node,
                format!("{} to be wiped", volume.display()),
                error.to_string(),
            )
        })
    })
}

/// Copies a directory tree, writing each file atomically with its mode.
///
/// # Errors
/// The OS error, with the path.
pub(super) fn install(from: &Path, to: &Path) -> io::Result<()> {
    fs_err::create_dir_all(to)?;
    for entry in fs_err::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        // Follow symlinks, which may point outside the directory.
        let metadata = fs_err::metadata(&source)?;
        if metadata.is_dir() {
            install(&source, &target)?;
        } else {
            write_atomically(&target, &fs_err::read(&source)?, metadata.permissions().mode() & 0o777)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn files_are_written_once_or_always_with_their_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("f0"), dir.path().join("home/config/key.json"));
        let file = |secret, write| SpecFile {
            from: from.clone(),
            to: to.clone(),
            secret,
            write,
        };
        fs::write(&from, "one").unwrap();
        copy(&file(true, WritePolicy::Once)).unwrap();
        assert_eq!((fs::read_to_string(&to).unwrap().as_str(), mode(&to)), ("one", 0o600));
        fs::write(&from, "two").unwrap();
        copy(&file(true, WritePolicy::Once)).unwrap();
        assert_eq!(fs::read_to_string(&to).unwrap(), "one");
        fs::set_permissions(&to, fs::Permissions::from_mode(0o400)).unwrap();
        copy(&file(false, WritePolicy::Always)).unwrap();
        assert_eq!((fs::read_to_string(&to).unwrap().as_str(), mode(&to)), ("two", 0o644));
        assert_eq!(fs::read_dir(to.parent().unwrap()).unwrap().count(), 1);
        copy(&file(false, WritePolicy::Absent)).unwrap();
        copy(&file(false, WritePolicy::Absent)).unwrap();
        assert!(!to.exists());
    }

    #[test]
    fn a_wipe_leaves_the_volume_itself() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("data");
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::create_dir_all(volume.join("lost+found")).unwrap();
        fs::write(volume.join("a/b/c"), "").unwrap();
        fs::write(volume.join("d"), "").unwrap();
        std::os::unix::fs::symlink("/", volume.join("root")).unwrap();
        wipe("n", std::slice::from_ref(&volume)).unwrap();
        let left: Vec<_> = fs::read_dir(&volume)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(left, ["lost+found"]);
        assert!(fs::metadata("/").is_ok());
        let error = wipe("n", &[dir.path().join("none")]).unwrap_err();
        assert!(error.code == "infra/home" && error.observed.contains("none"), "{error}");
    }

    #[test]
    fn install_is_complete_and_repeatable() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("bin"), dir.path().join("install"));
        fs::create_dir_all(from.join("lib")).unwrap();
        fs::write(from.join("trialnet"), "program").unwrap();
        fs::set_permissions(from.join("trialnet"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(from.join("lib/libc.so.6"), "library").unwrap();
        for _ in 0..2 {
            install(&from, &to).unwrap();
            assert_eq!(mode(&to.join("trialnet")), 0o755);
            assert_eq!(fs::read_to_string(to.join("lib/libc.so.6")).unwrap(), "library");
        }
    }
}
