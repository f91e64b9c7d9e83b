//! Copies of a node's data, made and put back while the node is down. They stand beside the data in the same volume, so that they are where the data are,
//! whatever holds them.

use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use trialnet_model::Corrupt;
use trialnet_model::error::{Trouble, node_trouble};
use trialnet_model::volume::Copying;

/// What stands at the top of a volume and is none of the node's data: the copies, and what belongs to a file system of its own.
pub(super) const NOT_DATA: [&str; 2] = [SNAPSHOTS, "lost+found"];
const SNAPSHOTS: &str = ".trialnet-snapshots";

/// Copies the data in a volume, or puts a copy in their place. Done twice, it is as done once.
///
/// # Errors
/// `infra/home` names the copy and the system's reason.
pub(crate) fn copy(node: &str, volume: &Path, copying: &Copying) -> Result<(), Trouble> {
    let (done, expected) = match copying {
        Copying::Keep { name } => (keep(volume, name), format!("the snapshot {name} made")),
        Copying::PutBack { name, signed } => (put_back(volume, name, signed), format!("the snapshot {name} put back")),
        Copying::Write { file, text } => (write(volume, file, text), format!("{file} written")),
    };
    done.map_err(|error| node_trouble("infra/home", node, expected, error.to_string()))
}

/// What stands in a file below a volume.
///
/// # Errors
/// `infra/home` names the file and the system's reason.
pub fn read(node: &str, volume: &Path, file: &str) -> Result<String, Trouble> {
    let read = below(volume, file).and_then(fs_err::read_to_string);
    read.map_err(|error| node_trouble("infra/home", node, format!("{file} read"), error.to_string()))
}

/// Removes the data from a volume, which itself stays.
///
/// # Errors
/// The system's reason.
pub fn empty(volume: &Path) -> io::Result<()> {
    for entry in data(volume)? {
        if entry.file_type()?.is_dir() {
            fs_err::remove_dir_all(entry.path())?;
        } else {
            fs_err::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn keep(volume: &Path, name: &str) -> io::Result<()> {
    let to = folder(volume, name);
    match fs_err::remove_dir_all(&to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => fs_err::create_dir_all(&to)?,
    }
    data(volume)?.iter().try_for_each(|entry| copy_all(entry, &to))
}

fn put_back(volume: &Path, name: &str, signed: &[String]) -> io::Result<()> {
    let from = folder(volume, name);
    // Nothing is removed for a copy that is not there.
    data(&from)?;
    // First what must not be forgotten: whatever ends this half-way, a second try has it.
    for file in signed {
        let (now, then) = (volume.join(file), from.join(file));
        if now.try_exists()? {
            fs_err::create_dir_all(then.parent().unwrap_or(&from))?;
            fs_err::copy(now, then)?;
        }
    }
    empty(volume)?;
    data(&from)?.iter().try_for_each(|entry| copy_all(entry, volume))
}

/// Whole or not at all.
fn write(volume: &Path, file: &str, text: &str) -> io::Result<()> {
    let to = below(volume, file)?;
    let next = to.with_extension("trialnet-next");
    fs_err::write(&next, text)?;
    fs_err::rename(next, to)
}

/// A path that leads nowhere else.
fn below(volume: &Path, file: &str) -> io::Result<PathBuf> {
    if Corrupt::is_path(file) {
        Ok(volume.join(file))
    } else {
        Err(io::ErrorKind::InvalidInput.into())
    }
}

/// Where a copy is; its name may be any text.
fn folder(volume: &Path, name: &str) -> PathBuf {
    volume.join(SNAPSHOTS).join(hex::encode(Sha256::digest(name)))
}

/// The files and folders at the top of a volume or a copy.
fn data(volume: &Path) -> io::Result<Vec<fs_err::DirEntry>> {
    let is_data = |entry: &io::Result<fs_err::DirEntry>| {
        let name = entry.as_ref().map(fs_err::DirEntry::file_name);
        name.map_or(true, |name| !NOT_DATA.iter().any(|other| name == *other))
    };
    fs_err::read_dir(volume)?.filter(is_data).collect()
}

/// Copies a file, or a folder with all that is below it, into another folder. What is neither, such as a socket, is made anew by who needs it.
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
    fn an_old_copy_comes_back_without_forgetting_what_was_signed() {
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
        let keep = Copying::Keep { name: "old/one".into() };
        copy("n", volume, &keep).unwrap();
        write("data/blocks", "1 2 3");
        write("data/signed", "3");
        write("data/more", "4");
        let back = Copying::PutBack {
            name: "old/one".into(),
            signed: vec!["data/signed".into(), "data/none".into()],
        };
        for _again in 0..2 {
            copy("n", volume, &back).unwrap();
            assert_eq!(read("data/blocks").as_deref(), Some("1"));
            assert_eq!(
                read("data/signed").as_deref(),
                Some("3"),
                "it goes on from what it has signed"
            );
            assert_eq!(read("data/more"), None);
        }
        // A loss of the data is none of their copies.
        empty(volume).unwrap();
        assert_eq!(read("data/blocks"), None);
        copy("n", volume, &back).unwrap();
        assert_eq!(read("data/signed").as_deref(), Some("3"));
        let more = Copying::Write {
            file: "data/signed".into(),
            text: "4".into(),
        };
        copy("n", volume, &more).unwrap();
        assert_eq!(super::read("n", volume, "data/signed").unwrap(), "4");
        assert_eq!(
            fs_err::read_dir(volume.join("data")).unwrap().count(),
            2,
            "nothing is left beside it"
        );
        for outside in ["../signed", "/etc/hostname"] {
            assert_eq!(super::read("n", volume, outside).unwrap_err().code, "infra/home");
        }
        let unknown = Copying::PutBack {
            name: "other".into(),
            signed: Vec::new(),
        };
        assert_eq!(copy("n", volume, &unknown).unwrap_err().code, "infra/home");
        assert_eq!(
            read("data/blocks").as_deref(),
            Some("1"),
            "nothing is removed for a copy that is not there"
        );
    }
}
