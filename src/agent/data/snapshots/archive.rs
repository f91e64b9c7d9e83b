//! Carries files from one node's volume to another's, as a tar archive in Base64 parts.

use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use trialnet_files::archive::{self, Selection};
use trialnet_files::confined::ConfinedDir;
use trialnet_model::fault::volume::SnapshotOp;

/// The most bytes of the archive in one part.
const PART_SIZE: u64 = 1 << 20;

/// Creates a file without a name, which holds the whole archive.
fn create_temporary(volume: &ConfinedDir) -> io::Result<std::fs::File> {
    let path = Path::new(SnapshotOp::ARCHIVE).join("whole");
    let file = volume.create_file(&path, 0o600)?;
    volume.remove_file(path).map(|()| file)
}

/// Packs the files and directories at `paths`, replacing any earlier archive.
pub(super) fn pack(volume: &Path, paths: &[String]) -> io::Result<()> {
    let selection = Selection::new(ConfinedDir::create(volume)?, paths)?;
    let volume = ConfinedDir::create(volume)?;
    volume.remove_all(SnapshotOp::ARCHIVE)?;
    let mut whole = create_temporary(&volume)?;
    selection.pack(Path::new(""), &mut whole)?;
    volume.write(SnapshotOp::ARCHIVE_SIZE, whole.metadata()?.len().to_string(), 0o600)?;
    whole.rewind()?;
    for number in 0.. {
        let mut part = Vec::new();
        (&whole).take(PART_SIZE).read_to_end(&mut part)?;
        volume.write(SnapshotOp::archive_part(number), STANDARD.encode(&part), 0o600)?;
        if part.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Replaces the files and directories at `paths` with those in the archive, and deletes the archive.
pub(super) fn unpack(volume: &Path, paths: &[String]) -> io::Result<()> {
    let volume = ConfinedDir::create(volume)?;
    let mut whole = create_temporary(&volume)?;
    for number in 0.. {
        let part = io::read_to_string(volume.open_file(SnapshotOp::archive_part(number))?)?;
        if part.is_empty() {
            break;
        }
        whole.write_all(&STANDARD.decode(part).map_err(io::Error::other)?)?;
    }
    for path in paths {
        // If the path is a link, the archive also has the data behind it.
        volume.remove_all(volume.resolve(path)?)?;
        volume.remove_all(path)?;
    }
    whole.rewind()?;
    archive::unpack(whole, &volume)?;
    volume.remove_all(SnapshotOp::ARCHIVE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::snapshots::write;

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
