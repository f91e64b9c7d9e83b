//! Snapshots of a node's data, created and restored while the node is down. They are stored in the data volume itself,
//! so they work with any kind of storage.

mod archive;

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use trialnet_model::Corrupt;
use trialnet_model::error::{Context, InfraCode, InfraError};
use trialnet_model::volume::SnapshotOp;

use crate::files::ignore_not_found;

/// Top-level entries of a volume that are not node data: the snapshots, the large files and file system metadata.
pub(super) const NOT_DATA: [&str; 3] = [SNAPSHOTS, crate::large_files::DIRECTORY, "lost+found"];
const SNAPSHOTS: &str = ".trialnet-snapshots";

/// Creates or restores a snapshot, or writes a file, in `volume`. Idempotent.
pub(crate) fn copy(volume: &Path, op: &SnapshotOp) -> Result<(), InfraError> {
    let (result, action) = match op {
        SnapshotOp::Save { name } => (create_snapshot(volume, name), format!("create snapshot {name}")),
        SnapshotOp::Restore { name, signed } => (
            restore_snapshot(volume, name, signed),
            format!("restore snapshot {name}"),
        ),
        SnapshotOp::Pack { paths } => (archive::pack(volume, paths), format!("pack {}", paths.join(", "))),
        SnapshotOp::Unpack { paths } => (archive::unpack(volume, paths), format!("unpack {}", paths.join(", "))),
        SnapshotOp::Write { file, text } => (write(volume, file, text), format!("write {file}")),
    };
    result.context(InfraCode::Home, format!("cannot {action}"))
}

/// Returns the text of `file`, a path relative to `volume`.
pub(crate) fn read(volume: &Path, file: &str) -> Result<String, InfraError> {
    let text = resolve_path(volume, file).and_then(fs_err::read_to_string);
    text.context(InfraCode::Home, format!("cannot read {file}"))
}

/// Removes the node's data from a volume. Keeps the relative paths in `keep`, the snapshots, and the volume itself,
/// which may be a mount point.
pub fn wipe(volume: &Path, keep: &[String]) -> Result<(), InfraError> {
    let keep: Vec<PathBuf> = keep.iter().map(|path| volume.join(path)).collect();
    let wiped = fs_err::create_dir_all(volume).and_then(|()| wipe_data(volume, &keep));
    wiped.context(InfraCode::Home, format!("cannot wipe {}", volume.display()))
}

/// Removes everything in `directory` except the paths in `keep`.
fn wipe_data(directory: &Path, keep: &[PathBuf]) -> io::Result<()> {
    for entry in data_entries(directory)? {
        let path = entry.path();
        if keep.contains(&path) {
            continue;
        }
        if !entry.file_type()?.is_dir() {
            fs_err::remove_file(path)?;
        } else if keep.iter().any(|kept| kept.starts_with(&path)) {
            wipe_data(&path, keep)?;
        } else {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

/// Removes a file, a symbolic link or a directory tree, even if it has read-only directories.
fn remove_tree(path: &Path) -> io::Result<()> {
    let metadata = fs_err::symlink_metadata(path)?;
    if !metadata.is_dir() {
        return fs_err::remove_file(path);
    }
    if metadata.permissions().readonly() {
        fs_err::set_permissions(path, std::fs::Permissions::from_mode(0o700))?;
    }
    for entry in fs_err::read_dir(path)? {
        remove_tree(&entry?.path())?;
    }
    fs_err::remove_dir(path)
}

fn create_snapshot(volume: &Path, name: &str) -> io::Result<()> {
    let to = snapshot_dir(volume, name);
    remove_tree(&to).or_else(ignore_not_found)?;
    fs_err::create_dir_all(&to)?;
    data_entries(volume)?
        .iter()
        .try_for_each(|entry| copy_all(entry, &to, &[]))
}

fn restore_snapshot(volume: &Path, name: &str, signed: &[String]) -> io::Result<()> {
    let volume = &fs_err::canonicalize(volume)?;
    let from = snapshot_dir(volume, name);
    // Fail before removing anything if the snapshot does not exist.
    let entries = data_entries(&from)?;
    // The signing state stays in place, so that it also survives an interrupted restore. It may be behind a link.
    let keep: Vec<PathBuf> = signed
        .iter()
        .filter_map(|path| volume.join(path).canonicalize().ok())
        .collect();
    wipe_data(volume, &keep)?;
    entries.iter().try_for_each(|entry| copy_all(entry, volume, &keep))
}

/// Replaces the content of `file`, a path relative to `volume`, atomically.
fn write(volume: &Path, file: &str, text: &str) -> io::Result<()> {
    let to = resolve_path(volume, file)?;
    to.parent().map_or(Ok(()), fs_err::create_dir_all)?;
    let next = to.with_extension("trialnet-next");
    fs_err::write(&next, text)?;
    fs_err::rename(next, to)
}

/// Joins the relative path `file` to `volume`. Fails if the path could lead outside the volume.
fn resolve_path(volume: &Path, file: &str) -> io::Result<PathBuf> {
    if Corrupt::is_path(file) {
        Ok(volume.join(file))
    } else {
        Err(io::ErrorKind::InvalidInput.into())
    }
}

/// Returns the directory of a snapshot. The name is hashed because it can be any text.
fn snapshot_dir(volume: &Path, name: &str) -> PathBuf {
    volume.join(SNAPSHOTS).join(hex::encode(Sha256::digest(name)))
}

/// Lists the top-level entries of a volume or a snapshot, except those in [`NOT_DATA`].
fn data_entries(volume: &Path) -> io::Result<Vec<fs_err::DirEntry>> {
    let mut entries = fs_err::read_dir(volume)?.collect::<io::Result<Vec<_>>>()?;
    entries.retain(|entry| !NOT_DATA.iter().any(|name| entry.file_name() == *name));
    Ok(entries)
}

/// Copies a file, a symbolic link or a directory tree into the directory `into`, with its modes. Skips the destinations
/// in `keep`, and special files such as sockets, which the node recreates.
fn copy_all(entry: &fs_err::DirEntry, into: &Path, keep: &[PathBuf]) -> io::Result<()> {
    let (kind, to) = (entry.file_type()?, into.join(entry.file_name()));
    if keep.contains(&to) {
        return Ok(());
    }
    if kind.is_dir() {
        fs_err::create_dir_all(&to)?;
        for below in fs_err::read_dir(entry.path())? {
            copy_all(&below?, &to, keep)?;
        }
        // Last, because the mode may forbid writing. A directory that was kept may belong to another user.
        let permissions = entry.metadata()?.permissions();
        if fs_err::metadata(&to)?.permissions() != permissions {
            fs_err::set_permissions(&to, permissions)?;
        }
    } else if kind.is_symlink() {
        fs_err::os::unix::fs::symlink(fs_err::read_link(entry.path())?, to)?;
    } else if kind.is_file() {
        fs_err::copy(entry.path(), to)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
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
            remove_tree(root).unwrap();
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
