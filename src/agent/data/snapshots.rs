//! Snapshots of a node's data, created and restored while the node is down. They are stored in the data volume itself,
//! so they work with any kind of storage.

mod archive;
#[cfg(test)]
mod hostile_tests;

use std::io;
use std::path::{Path, PathBuf};

use cap_std::fs::MetadataExt as _;
use sha2::{Digest as _, Sha256};
use trialnet_files::confined::ConfinedDir;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::fault::volume::SnapshotOp;

/// Top-level entries of a volume that are not node data: the snapshots, the large files and file system metadata.
pub(super) const NOT_DATA: [&str; 3] = [SNAPSHOTS, crate::data::large_files::DIRECTORY, "lost+found"];
const SNAPSHOTS: &str = ".trialnet-snapshots";

/// Creates or restores a snapshot, or writes a file, in `volume`. Idempotent.
pub(crate) fn copy(volume: &Path, op: &SnapshotOp) -> Result<(), InfraError> {
    let (result, action) = match op {
        SnapshotOp::Save { name } => (create_snapshot(volume, name), format!("create snapshot {name}")),
        SnapshotOp::Restore { name, signed } => (
            restore_snapshot(volume, name, signed),
            format!("restore snapshot {name}"),
        ),
        SnapshotOp::Pack { paths } => (archive::pack(volume, paths), "pack the node's data".to_owned()),
        SnapshotOp::Unpack { paths } => (archive::unpack(volume, paths), format!("unpack {}", paths.join(", "))),
        SnapshotOp::Write { file, text } => (write(volume, file, text), format!("write {file}")),
    };
    result.context(InfraCode::Home, format!("cannot {action}"))
}

/// Returns the text of `file`, a path relative to `volume`.
pub(crate) fn read(volume: &Path, file: &str) -> Result<String, InfraError> {
    let text = ConfinedDir::create(volume).and_then(|volume| io::read_to_string(volume.open_file(file)?));
    text.context(InfraCode::Home, format!("cannot read {file}"))
}

/// Removes the node's data from a volume. Keeps the relative paths in `keep`, the snapshots, and the volume itself,
/// which may be a mount point.
pub fn wipe(volume: &Path, keep: &[String]) -> Result<(), InfraError> {
    let keep: Vec<_> = keep.iter().map(PathBuf::from).collect();
    let wiped = ConfinedDir::create(volume).and_then(|volume| wipe_data(&volume, Path::new(""), &keep));
    wiped.context(InfraCode::Home, format!("cannot wipe {}", volume.display()))
}

/// Removes everything in `directory` except the paths in `keep`.
fn wipe_data(volume: &ConfinedDir, directory: &Path, keep: &[PathBuf]) -> io::Result<()> {
    for (name, kind) in volume.list(directory)? {
        let path = directory.join(name);
        if keep.contains(&path) || !is_data(&path) {
            continue;
        }
        if kind.is_dir() && keep.iter().any(|kept| kept.starts_with(&path)) {
            wipe_data(volume, &path, keep)?;
        } else {
            volume.remove_all(&path)?;
        }
    }
    Ok(())
}

fn create_snapshot(volume: &Path, name: &str) -> io::Result<()> {
    let volume = ConfinedDir::create(volume)?;
    let to = snapshot_dir(name);
    volume.remove_all(&to)?;
    volume.create_dir_all(&to)?;
    // The copy would contain itself if the snapshots were linked into the data.
    if volume.resolve(&to)? != to {
        return Err(io::Error::other(format!("{SNAPSHOTS} is a link; remove it")));
    }
    copy_entries(&volume, &volume.open_dir(to)?, Path::new(""), &[])
}

fn restore_snapshot(volume: &Path, name: &str, signed: &[String]) -> io::Result<()> {
    let volume = ConfinedDir::create(volume)?;
    // Fail before removing anything if the snapshot does not exist.
    let snapshot = volume.open_dir(snapshot_dir(name))?;
    // The signing state stays in place, so that it also survives an interrupted restore. It may be behind a link.
    let existing = signed.iter().filter(|path| volume.exists(path).unwrap_or(false));
    let keep = existing
        .map(|path| volume.resolve(path))
        .collect::<io::Result<Vec<_>>>()?;
    wipe_data(&volume, Path::new(""), &keep)?;
    copy_entries(&snapshot, &volume, Path::new(""), &keep)
}

/// Replaces the content of `file`, a path relative to `volume`, atomically.
fn write(volume: &Path, file: &str, text: &str) -> io::Result<()> {
    ConfinedDir::create(volume)?.write(file, text, 0o644)
}

/// Returns the directory of a snapshot in its volume. The name is hashed because it can be any text.
fn snapshot_dir(name: &str) -> PathBuf {
    Path::new(SNAPSHOTS).join(hex::encode(Sha256::digest(name)))
}

fn is_data(path: &Path) -> bool {
    !NOT_DATA.iter().any(|name| path == Path::new(name))
}

/// Copies the files, symbolic links and trees in `directory`, with their modes. Skips the paths in `keep`, and special
/// files such as sockets, which the node recreates.
fn copy_entries(from: &ConfinedDir, to: &ConfinedDir, directory: &Path, keep: &[PathBuf]) -> io::Result<()> {
    for (name, _) in from.list(directory)? {
        let path = directory.join(name);
        let Some(metadata) = from.metadata(&path)? else {
            continue;
        };
        if !is_data(&path) || keep.contains(&path) {
            continue;
        }
        if metadata.is_dir() {
            to.create_dir_all(&path)?;
            copy_entries(from, to, &path, keep)?;
            // Last, because the mode may forbid writing.
            to.set_mode(&path, metadata.mode())?;
        } else if keep.iter().any(|kept| kept.starts_with(&path)) {
            let message = format!(
                "{} holds the signing state, but is no directory in the snapshot",
                path.display()
            );
            return Err(io::Error::other(message));
        } else if metadata.is_symlink() {
            to.symlink(&from.read_link(&path)?, &path)?;
        } else if metadata.is_file() {
            io::copy(
                &mut from.open_file(&path)?,
                &mut to.create_file(&path, metadata.mode())?,
            )?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_wipe_leaves_the_volume_itself() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("data");
        std::fs::create_dir_all(volume.join("a/b")).unwrap();
        std::fs::create_dir_all(volume.join("lost+found")).unwrap();
        std::fs::write(volume.join("a/b/c"), "").unwrap();
        std::fs::write(volume.join("d"), "").unwrap();
        std::os::unix::fs::symlink("/", volume.join("root")).unwrap();
        wipe(&volume, &[]).unwrap();
        let left: Vec<_> = std::fs::read_dir(&volume)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        assert_eq!(left, ["lost+found"]);
        assert!(std::fs::metadata("/").is_ok());
    }

    #[test]
    fn a_signing_state_directory_survives_unless_it_is_reset() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path();
        let exists = |files: [&str; 3]| files.map(|file| volume.join(file).exists());
        let files = ["validator/log", "validator/db/old", "validator/db/new"];
        fs_err::create_dir_all(volume.join("validator/db")).unwrap();
        fs_err::write(volume.join(files[0]), "").unwrap();
        fs_err::write(volume.join(files[1]), "").unwrap();
        create_snapshot(volume, "one").unwrap();
        fs_err::rename(volume.join(files[1]), volume.join(files[2])).unwrap();
        let keep = ["validator/db".to_owned()];
        wipe(volume, &keep).unwrap();
        assert_eq!(exists(files), [false, false, true]);
        restore_snapshot(volume, "one", &keep).unwrap();
        assert_eq!(exists(files), [true, false, true], "two databases must not be mixed");
        restore_snapshot(volume, "one", &[]).unwrap();
        assert_eq!(exists(files), [true, true, false]);
    }

    #[test]
    fn restoring_a_snapshot_preserves_the_signing_state() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path();
        let write = |file: &str, text: &str| {
            let path = volume.join(file);
            fs_err::create_dir_all(path.parent().unwrap()).unwrap();
            fs_err::write(path, text).unwrap();
        };
        let read = |file: &str| fs_err::read_to_string(volume.join(file)).ok();
        write("data/blocks", "1");
        write("data/signed", "1");
        let keep = SnapshotOp::Save { name: "old/one".into() };
        copy(volume, &keep).unwrap();
        write("data/blocks", "1 2 3");
        write("data/signed", "3");
        write("data/more", "4");
        let back = SnapshotOp::Restore {
            name: "old/one".into(),
            signed: vec!["data/signed".into(), "data/none".into()],
        };
        for _again in 0..2 {
            copy(volume, &back).unwrap();
            assert_eq!(read("data/blocks").as_deref(), Some("1"));
            assert_eq!(
                read("data/signed").as_deref(),
                Some("3"),
                "the latest signing state is preserved"
            );
            assert_eq!(read("data/more"), None);
        }
        // Wiping the data keeps the snapshots.
        wipe(volume, &["data/signed".into()]).unwrap();
        assert_eq!(read("data/blocks"), None);
        copy(volume, &back).unwrap();
        assert_eq!(read("data/signed").as_deref(), Some("3"));
        let more = SnapshotOp::Write {
            file: "data/signed".into(),
            text: "4".into(),
        };
        copy(volume, &more).unwrap();
        assert_eq!(super::read(volume, "data/signed").unwrap(), "4");
        assert_eq!(
            fs_err::read_dir(volume.join("data")).unwrap().count(),
            2,
            "no temporary file remains"
        );
        for outside in ["../signed", "/etc/hostname"] {
            assert_eq!(super::read(volume, outside).unwrap_err().code(), InfraCode::Home);
        }
        let unknown = SnapshotOp::Restore {
            name: "other".into(),
            signed: Vec::new(),
        };
        assert_eq!(copy(volume, &unknown).unwrap_err().code(), InfraCode::Home);
        assert_eq!(
            read("data/blocks").as_deref(),
            Some("1"),
            "restoring a missing snapshot removes nothing"
        );
    }

    #[test]
    fn snapshots_and_archives_keep_links_and_modes() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (volume, twin) = (first.path(), second.path());
        let links = [("data/current", "v1"), ("data/dangling", "none"), ("data/loop", ".")];
        let modes = [("data/v1/run", 0o775), ("data/v1", 0o500), ("data", 0o1770)];
        write(volume, "data/v1/run", "").unwrap();
        std::os::unix::fs::symlink(volume.join("data/v1"), volume.join("data/absolute")).unwrap();
        for (link, target) in links {
            std::os::unix::fs::symlink(target, volume.join(link)).unwrap();
        }
        for (path, mode) in modes {
            fs_err::set_permissions(volume.join(path), std::fs::Permissions::from_mode(mode)).unwrap();
        }

        create_snapshot(volume, "one").unwrap();
        restore_snapshot(volume, "one", &[]).unwrap();
        archive::pack(volume, &["data".into()]).unwrap();
        fs_err::rename(volume.join(SNAPSHOTS), twin.join(SNAPSHOTS)).unwrap();
        archive::unpack(twin, &["data".into()]).unwrap();

        for root in [volume, twin] {
            for (link, target) in links {
                assert_eq!(root.join(link).read_link().unwrap(), Path::new(target));
            }
            for (path, mode) in modes {
                assert_eq!(root.join(path).metadata().unwrap().permissions().mode() & 0o7777, mode);
            }
            let resolve = |path| root.join(path).canonicalize().unwrap();
            assert_eq!(resolve("data/absolute"), resolve("data/v1"));
            wipe(root, &[]).unwrap();
            ConfinedDir::open(root).unwrap().remove_all(SNAPSHOTS).unwrap();
        }
    }

    #[test]
    fn a_signing_state_behind_a_link_is_not_restored() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path();
        write(volume, "store/signed", "1").unwrap();
        std::os::unix::fs::symlink("store", volume.join("data")).unwrap();
        create_snapshot(volume, "one").unwrap();
        write(volume, "data/signed", "2").unwrap();
        restore_snapshot(volume, "one", &["data/signed".into()]).unwrap();
        assert_eq!(read(volume, "data/signed").unwrap(), "2");
    }
}
