//! Locates and writes a node's files, and installs trialnet's own files in a container.

use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use trialnet_files::confined::{ConfinedDir, ESCAPE};
use trialnet_host::files::write_atomically;
use trialnet_model::NodeName;
use trialnet_model::definition::spec::WritePolicy;

/// The directory in a volume that has the checksum of each file of [`WritePolicy::IfChanged`], as it was written. It is
/// saved and wiped with those files.
const CHECKSUMS: &str = ".checksums";

/// Writes or removes the file `to` in a node's `volume` according to `policy`, before the node starts. A write-once
/// file is never overwritten, but is recreated if it was deleted. Only the owner can read a `secret` file.
///
/// # Errors
/// The OS error, with the path; or if the path leads outside the volume.
pub fn write<C: AsRef<[u8]>>(
    volume: &ConfinedDir,
    to: &Path,
    policy: WritePolicy,
    secret: bool,
    content: impl FnOnce() -> io::Result<C>,
) -> io::Result<()> {
    match policy {
        WritePolicy::Absent => volume.remove_file(to),
        WritePolicy::Unpack => Err(io::Error::other("an archive must be a large file")),
        WritePolicy::IfChanged => write_if_changed(volume, to, secret, content()?.as_ref()),
        WritePolicy::Once | WritePolicy::Always => {
            let parent = to.parent().unwrap_or(to);
            volume.create_dir_all(parent)?;
            // The containers of a pod may write the same file at once. Some file systems cannot lock a directory.
            let _lock = volume.open_for_locking(parent).ok().filter(lock_briefly);
            if policy == WritePolicy::Once {
                match volume.exists(to) {
                    Ok(false) => {}
                    Ok(true) => return Ok(()),
                    // The node has linked the file to one outside, which is left alone.
                    Err(error) if error.kind() == ESCAPE => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
            volume.write(to, content()?, if secret { 0o600 } else { 0o644 })
        }
    }
}

fn write_if_changed(volume: &ConfinedDir, to: &Path, secret: bool, content: &[u8]) -> io::Result<()> {
    let record = Path::new(CHECKSUMS).join(hex::encode(Sha256::digest(to.as_os_str().as_encoded_bytes())));
    let checksum = Sha256::digest(content);
    let mut written = [0; 32];
    let read = volume
        .open_file(&record)
        .and_then(|mut file| file.read_exact(&mut written));
    if read.is_ok() && written[..] == checksum[..] && volume.exists(to).unwrap_or(true) {
        return Ok(());
    }
    volume.create_dir_all(to.parent().unwrap_or(to))?;
    volume.write(to, content, if secret { 0o600 } else { 0o644 })?;
    volume.create_dir_all(CHECKSUMS)?;
    volume.write(record, checksum, 0o600)
}

/// Returns the file in the run directory that receives a component's standard output and standard error.
#[must_use]
pub fn log_path(run_dir: &Path, node: &NodeName, component: &str) -> PathBuf {
    run_dir.join(format!("logs/{node}.{component}.log"))
}

/// Tries to lock a directory for up to a second, because a node's database may hold the lock for as long as it runs.
fn lock_briefly(directory: &std::fs::File) -> bool {
    for _ in 0..100 {
        match directory.try_lock() {
            Err(std::fs::TryLockError::WouldBlock) => std::thread::sleep(std::time::Duration::from_millis(10)),
            locked => return locked.is_ok(),
        }
    }
    false
}

/// Copies a directory tree, writing each file atomically with its mode.
pub(crate) fn install(from: &Path, to: &Path) -> io::Result<()> {
    fs_err::create_dir_all(to)?;
    for entry in fs_err::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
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
        let home = ConfinedDir::create(&dir.path().join("home")).unwrap();
        let copy = |secret, policy| write(&home, "config/key.json".as_ref(), policy, secret, || fs::read(&from));
        fs::write(&from, "one").unwrap();
        copy(true, WritePolicy::Once).unwrap();
        assert_eq!((fs::read_to_string(&to).unwrap().as_str(), mode(&to)), ("one", 0o600));
        fs::write(&from, "two").unwrap();
        copy(true, WritePolicy::Once).unwrap();
        assert_eq!(fs::read_to_string(&to).unwrap(), "one");
        fs::set_permissions(&to, fs::Permissions::from_mode(0o400)).unwrap();
        copy(false, WritePolicy::Always).unwrap();
        assert_eq!((fs::read_to_string(&to).unwrap().as_str(), mode(&to)), ("two", 0o644));
        assert_eq!(fs::read_dir(to.parent().unwrap()).unwrap().count(), 1);
        copy(false, WritePolicy::Absent).unwrap();
        copy(false, WritePolicy::Absent).unwrap();
        assert!(!to.exists());
    }

    #[test]
    fn the_changes_of_a_process_last_until_the_file_has_another_content() {
        let dir = tempfile::tempdir().unwrap();
        let home = ConfinedDir::open(dir.path()).unwrap();
        let path = dir.path().join("signer/state");
        let start = |content: &str| {
            write(&home, "signer/state".as_ref(), WritePolicy::IfChanged, false, || {
                Ok(content)
            })
            .unwrap();
            fs::read_to_string(&path).unwrap()
        };
        assert_eq!(start("height 0"), "height 0");
        fs::write(&path, "height 7").unwrap();
        assert_eq!(start("height 0"), "height 7");
        assert_eq!(start("height 1"), "height 1");
        fs::remove_file(&path).unwrap();
        assert_eq!(start("height 1"), "height 1");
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
