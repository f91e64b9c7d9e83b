//! Carries files from one node's volume to another's, as a tar archive in Base64 parts.

use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use trialnet_model::volume::SnapshotOp;

use super::{remove_tree, resolve_path};
use crate::files::ignore_not_found;

/// The most bytes of the archive in one part.
const PART_SIZE: u64 = 1 << 20;

/// Packs the files and directories at `paths`, replacing any earlier archive.
pub(super) fn pack(volume: &Path, paths: &[String]) -> io::Result<()> {
    let directory = volume.join(SnapshotOp::ARCHIVE);
    fs_err::remove_dir_all(&directory).or_else(ignore_not_found)?;
    fs_err::create_dir_all(&directory)?;
    let mut builder = tar::Builder::new(tempfile::tempfile_in(&directory)?);
    for path in paths {
        if path.is_empty() {
            for entry in super::data_entries(volume)? {
                append(&mut builder, volume, entry.file_name().as_ref())?;
            }
        } else if resolve_path(volume, path)?.try_exists()? {
            append(&mut builder, volume, path.as_ref())?;
        }
    }
    let mut archive = builder.into_inner()?;
    fs_err::write(
        volume.join(SnapshotOp::ARCHIVE_SIZE),
        archive.metadata()?.len().to_string(),
    )?;
    archive.rewind()?;
    for number in 0.. {
        let mut part = Vec::new();
        (&archive).take(PART_SIZE).read_to_end(&mut part)?;
        fs_err::write(volume.join(SnapshotOp::archive_part(number)), STANDARD.encode(&part))?;
        if part.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Adds the tree `name` of a volume, without special files such as sockets, which tar cannot hold. If `name` itself is
/// a symbolic link, its target is added, because the other node needs its own copy of that data.
fn append(builder: &mut tar::Builder<std::fs::File>, volume: &Path, name: &Path) -> io::Result<()> {
    let from = &volume.join(name);
    let metadata = fs_err::metadata(from)?;
    if metadata.is_file() || metadata.is_dir() {
        builder.append_path_with_name(from, name)?;
    }
    if metadata.is_dir() {
        for entry in fs_err::read_dir(from)? {
            let entry = entry?;
            let below = name.join(entry.file_name());
            if entry.file_type()?.is_symlink() {
                append_link(builder, volume, &below)?;
            } else {
                append(builder, volume, &below)?;
            }
        }
    }
    Ok(())
}

/// Adds a symbolic link. An absolute link into the volume becomes relative, so that two nodes do not share its target.
fn append_link(builder: &mut tar::Builder<std::fs::File>, volume: &Path, name: &Path) -> io::Result<()> {
    let link = volume.join(name);
    let mut target = fs_err::read_link(&link)?;
    let real_volume = fs_err::canonicalize(volume)?;
    if let Ok(inside) = target
        .strip_prefix(volume)
        .or_else(|_| target.strip_prefix(real_volume))
    {
        let to_root: PathBuf = name.components().skip(1).map(|_| "..").collect();
        target = to_root.join(inside);
    }
    let mut header = tar::Header::new_gnu();
    header.set_metadata(&fs_err::symlink_metadata(link)?);
    builder.append_link(&mut header, name, target)
}

/// Replaces the files and directories at `paths` with those in the archive, and deletes the archive.
pub(super) fn unpack(volume: &Path, paths: &[String]) -> io::Result<()> {
    let directory = volume.join(SnapshotOp::ARCHIVE);
    let mut archive = tempfile::tempfile_in(&directory)?;
    for number in 0.. {
        let part = fs_err::read(volume.join(SnapshotOp::archive_part(number)))?;
        if part.is_empty() {
            break;
        }
        archive.write_all(&STANDARD.decode(part).map_err(io::Error::other)?)?;
    }
    for path in paths {
        remove_tree(&resolve_path(volume, path)?).or_else(ignore_not_found)?;
    }
    archive.rewind()?;
    let mut archive = tar::Archive::new(archive);
    archive.set_preserve_permissions(true);
    archive.unpack(volume)?;
    fs_err::remove_dir_all(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshots::write;

    #[test]
    fn only_the_listed_paths_are_replaced() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (from, to, large) = (from.path(), to.path(), "x".repeat(3 << 19));
        for (file, text) in [("config/key", "key"), ("config/id", "first"), ("data/db/1", &large)] {
            write(from, file, text).unwrap();
        }
        let _socket = std::os::unix::net::UnixListener::bind(from.join("data/ipc")).unwrap();
        write(to, "config/id", "second").unwrap();
        write(to, "data/db/2", "old").unwrap();

        let paths = ["config/key", "data", "absent"].map(str::to_owned);
        pack(from, &paths).unwrap();
        fs_err::rename(from.join(super::super::SNAPSHOTS), to.join(super::super::SNAPSHOTS)).unwrap();
        unpack(to, &paths).unwrap();

        let read = |file: &str| fs_err::read_to_string(to.join(file)).unwrap();
        assert_eq!([read("config/key"), read("config/id")], ["key", "second"]);
        assert!(read("data/db/1") == large);
        assert!(!to.join("data/db/2").exists() && !to.join(SnapshotOp::ARCHIVE).exists());
    }
}
