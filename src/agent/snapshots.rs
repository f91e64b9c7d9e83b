//! Snapshots of a node's data, created and restored while the node is down. They are stored in the data volume itself,
//! so they work with any kind of storage.

use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use trialnet_model::Corrupt;
use trialnet_model::error::{InfraError, node_infra_error};
use trialnet_model::volume::SnapshotOp;

/// Top-level entries of a volume that are not node data: the snapshots and file system metadata.
pub(super) const NOT_DATA: [&str; 2] = [SNAPSHOTS, "lost+found"];
const SNAPSHOTS: &str = ".trialnet-snapshots";

/// Creates or restores a snapshot, or writes a file, in `volume`. Idempotent.
///
/// # Errors
/// `infra/home`, with the snapshot or file and the OS error.
pub(crate) fn copy(node: &str, volume: &Path, copying: &SnapshotOp) -> Result<(), InfraError> {
    let (done, expected) = match copying {
        SnapshotOp::Save { name } => (create_snapshot(volume, name), format!("snapshot {name} to be created")),
        SnapshotOp::Restore { name, signed } => (
            restore_snapshot(volume, name, signed),
            format!("snapshot {name} to be restored"),
        ),
        SnapshotOp::Write { file, text } => (write(volume, file, text), format!("{file} to be written")),
    };
    done.map_err(|error| node_infra_error("infra/home", node, expected, error.to_string()))
}

/// Reads a file in a volume.
///
/// # Errors
/// `infra/home`, with the file and the OS error.
pub fn read(node: &str, volume: &Path, file: &str) -> Result<String, InfraError> {
    let read = resolve_path(volume, file).and_then(fs_err::read_to_string);
    read.map_err(|error| node_infra_error("infra/home", node, format!("{file} to be readable"), error.to_string()))
}

/// Removes the node's data from a volume, keeping the snapshots.
///
/// # Errors
/// If an entry cannot be listed or removed.
pub fn wipe_data(volume: &Path) -> io::Result<()> {
    for entry in data_entries(volume)? {
        if entry.file_type()?.is_dir() {
            fs_err::remove_dir_all(entry.path())?;
        } else {
            fs_err::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn create_snapshot(volume: &Path, name: &str) -> io::Result<()> {
    let to = snapshot_dir(volume, name);
    match fs_err::remove_dir_all(&to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs_err::create_dir_all(&to)?,
    }
    data_entries(volume)?.iter().try_for_each(|entry| copy_all(entry, &to))
}

fn restore_snapshot(volume: &Path, name: &str, signed: &[String]) -> io::Result<()> {
    let from = snapshot_dir(volume, name);
    // Fail before removing anything if the snapshot does not exist.
    data_entries(&from)?;
    // Save the signing state into the snapshot first, so that it survives an interrupted restore.
    for file in signed {
        let (now, then) = (volume.join(file), from.join(file));
        if now.try_exists()? {
            fs_err::create_dir_all(then.parent().unwrap_or(&from))?;
            fs_err::copy(now, then)?;
        }
    }
    wipe_data(volume)?;
    data_entries(&from)?
        .iter()
        .try_for_each(|entry| copy_all(entry, volume))
}

/// Writes a file atomically.
fn write(volume: &Path, file: &str, text: &str) -> io::Result<()> {
    let to = resolve_path(volume, file)?;
    let next = to.with_extension("trialnet-next");
    fs_err::write(&next, text)?;
    fs_err::rename(next, to)
}

/// Resolves `file` in `volume`, rejecting paths that could escape it.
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

/// Lists the top-level data entries of a volume or a snapshot.
fn data_entries(volume: &Path) -> io::Result<Vec<fs_err::DirEntry>> {
    let is_data = |entry: &io::Result<fs_err::DirEntry>| {
        let name = entry.as_ref().map(fs_err::DirEntry::file_name);
        name.map_or(true, |name| !NOT_DATA.iter().any(|other| name == *other))
    };
    fs_err::read_dir(volume)?.filter(is_data).collect()
}

/// Copies a file or a directory tree into the directory `into`. Skips special files such as sockets, which the node
/// recreates.
fn copy_all(entry: &fs_err::DirEntry, into: &Path) -> io::Result<()> {
    let (kind, to) = (entry.file_type()?, into.join(entry.file_name()));
    if kind.is_dir() {
        fs_err::create_dir_all(&to)?;
        for below in fs_err::read_dir(entry.path())? {
            copy_all(&below?, &to)?;
        }
    } else if kind.is_file() {
        fs_err::copy(entry.path(), to)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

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
        copy("n", volume, &keep).unwrap();
        write("data/blocks", "1 2 3");
        write("data/signed", "3");
        write("data/more", "4");
        let back = SnapshotOp::Restore {
            name: "old/one".into(),
            signed: vec!["data/signed".into(), "data/none".into()],
        };
        for _again in 0..2 {
            copy("n", volume, &back).unwrap();
            assert_eq!(read("data/blocks").as_deref(), Some("1"));
            assert_eq!(
                read("data/signed").as_deref(),
                Some("3"),
                "the latest signing state is preserved"
            );
            assert_eq!(read("data/more"), None);
        }
        // Wiping the data keeps the snapshots.
        wipe_data(volume).unwrap();
        assert_eq!(read("data/blocks"), None);
        copy("n", volume, &back).unwrap();
        assert_eq!(read("data/signed").as_deref(), Some("3"));
        let more = SnapshotOp::Write {
            file: "data/signed".into(),
            text: "4".into(),
        };
        copy("n", volume, &more).unwrap();
        assert_eq!(super::read("n", volume, "data/signed").unwrap(), "4");
        assert_eq!(
            fs_err::read_dir(volume.join("data")).unwrap().count(),
            2,
            "no temporary file remains"
        );
        for outside in ["../signed", "/etc/hostname"] {
            assert_eq!(super::read("n", volume, outside).unwrap_err().code, "infra/home");
        }
        let unknown = SnapshotOp::Restore {
            name: "other".into(),
            signed: Vec::new(),
        };
        assert_eq!(copy("n", volume, &unknown).unwrap_err().code, "infra/home");
        assert_eq!(
            read("data/blocks").as_deref(),
            Some("1"),
            "restoring a missing snapshot removes nothing"
        );
    }
}
