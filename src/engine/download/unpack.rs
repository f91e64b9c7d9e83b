//! Unpacks a downloaded binary, `.tar.gz` or `.zip` so that no entry or link reaches outside the target directory.

use std::fs::{File, Permissions};
use std::io::{self, BufReader, Read, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use flate2::read::MultiGzDecoder;
use tar::EntryType;
use trialnet_model::binary::Download;
use trialnet_model::progress::Progress;

/// The first bytes of an ELF file, a script, a 64-bit Mach-O file and a universal Mach-O file.
const PROGRAM_SIGNATURES: [&[u8]; 4] = [b"\x7fELF", b"#!", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe"];
const GZIP_SIGNATURE: &[u8] = b"\x1f\x8b";
const ZIP_SIGNATURE: &[u8] = b"PK";

/// Stores a binary as `name` in the empty `directory`, or unpacks an archive into [`Download::ARCHIVE_DIR`] there. The
/// content decides the format, because a URL need not have an extension.
pub(super) fn unpack(mut file: File, name: &str, directory: &Path) -> io::Result<()> {
    file.rewind()?;
    let signature = read_signature(&mut file)?;
    file.rewind()?;
    if is_program(&signature) {
        // The suffix keeps the name of any program apart from the directory of an archive.
        let name = if name == Download::ARCHIVE_DIR {
            "archive.bin"
        } else {
            name
        };
        return write_file(&directory.join(name), file, true);
    }
    let mut tree = Tree::create(&directory.join(Download::ARCHIVE_DIR))?;
    if signature.starts_with(GZIP_SIGNATURE) {
        let progress = Progress::start(format!("unpacking {name}"), file.metadata()?.len());
        unpack_tar(MultiGzDecoder::new(progress.track(file)), &mut tree)?;
    } else if signature.starts_with(ZIP_SIGNATURE) {
        unpack_zip(file, &mut tree)?;
    } else {
        return Err(io::Error::other("it is not a binary, a .tar.gz or a .zip"));
    }
    tree.create_symlinks()
}

fn unpack_tar(reader: impl Read, tree: &mut Tree) -> io::Result<()> {
    for entry in tar::Archive::new(reader).entries()? {
        let entry = entry?;
        let name = entry.path()?.into_owned();
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        match entry.header().entry_type() {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let mode = entry.header().mode()?;
                tree.add_file(&name, entry, mode)?;
            }
            EntryType::Directory => fs_err::create_dir_all(tree.resolve(&name)?)?,
            EntryType::Link => fs_err::hard_link(tree.resolve(&target)?, tree.create_parent(&name)?)?,
            EntryType::Symlink => tree.add_symlink(&name, target)?,
            // A program needs no devices or pipes.
            _ => {}
        }
    }
    Ok(())
}

fn unpack_zip(file: File, tree: &mut Tree) -> io::Result<()> {
    let mut archive = zip::ZipArchive::new(BufReader::new(file))?;
    for index in 0..archive.len() {
        let entry = archive.by_index(index)?;
        let name = PathBuf::from(entry.name());
        if entry.is_dir() {
            fs_err::create_dir_all(tree.resolve(&name)?)?;
        } else if entry.is_symlink() {
            tree.add_symlink(&name, io::read_to_string(entry)?.into())?;
        } else {
            let mode = entry.unix_mode().unwrap_or_default();
            tree.add_file(&name, entry, mode)?;
        }
    }
    Ok(())
}

/// The directory into which an archive is unpacked. Symbolic links are created last, so nothing is written through one.
struct Tree {
    /// The canonical path of the directory.
    root: PathBuf,
    /// The name and the target of each symbolic link.
    symlinks: Vec<(PathBuf, PathBuf)>,
}

impl Tree {
    fn create(root: &Path) -> io::Result<Self> {
        fs_err::create_dir(root)?;
        Ok(Self {
            root: fs_err::canonicalize(root)?,
            symlinks: Vec::new(),
        })
    }

    /// Returns the path of the entry `name`. Fails if that is absolute or contains `..`.
    fn resolve(&self, name: &Path) -> io::Result<PathBuf> {
        let is_plain = |part| matches!(part, Component::Normal(_) | Component::CurDir);
        if !name.components().all(is_plain) {
            let message = format!("the path {} leads out of the archive", name.display());
            return Err(io::Error::other(message));
        }
        Ok(self.root.join(name))
    }

    /// Creates the directory that contains the entry `name`, and returns the entry's path.
    fn create_parent(&self, name: &Path) -> io::Result<PathBuf> {
        let path = self.resolve(name)?;
        fs_err::create_dir_all(path.parent().unwrap_or(&self.root))?;
        Ok(path)
    }

    fn add_file(&self, name: &Path, content: impl Read, mode: u32) -> io::Result<()> {
        write_file(&self.create_parent(name)?, content, mode & 0o111 != 0)
    }

    fn add_symlink(&mut self, name: &Path, target: PathBuf) -> io::Result<()> {
        // A link cannot replace this directory later.
        self.create_parent(name)?;
        self.symlinks.push((name.to_owned(), target));
        Ok(())
    }

    /// Creates the symbolic links. They are checked when all exist, because one can lead through another.
    fn create_symlinks(self) -> io::Result<()> {
        for (name, target) in &self.symlinks {
            fs_err::os::unix::fs::symlink(target, self.root.join(name))?;
        }
        for (name, target) in &self.symlinks {
            let resolved = self.root.join(name).canonicalize();
            if !resolved.is_ok_and(|path| path.starts_with(&self.root)) {
                let (name, target) = (name.display(), target.display());
                let message = format!("the link {name} points to {target}, which is not in the archive");
                return Err(io::Error::other(message));
            }
        }
        Ok(())
    }
}

/// Writes a file. A program is always made executable, because many `.zip` files have no permissions.
fn write_file(path: &Path, mut content: impl Read, is_executable: bool) -> io::Result<()> {
    let signature = read_signature(&mut content)?;
    let mut file = fs_err::File::create(path)?;
    io::copy(&mut signature.as_slice().chain(content), &mut file)?;
    let is_executable = is_executable || is_program(&signature);
    file.set_permissions(Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
    // The cache is not verified again, so an entry must not outlast its data in a power loss.
    file.sync_all()
}

fn read_signature(content: impl Read) -> io::Result<Vec<u8>> {
    let mut signature = Vec::new();
    content.take(4).read_to_end(&mut signature)?;
    Ok(signature)
}

fn is_program(signature: &[u8]) -> bool {
    PROGRAM_SIGNATURES.iter().any(|known| signature.starts_with(known))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use zip::write::SimpleFileOptions;

    use super::*;

    const SCRIPT: &str = "#!/bin/sh\n";

    /// Returns a `.tar.gz` of entries with a type, a name and a link target. Each file contains [`SCRIPT`].
    fn tar_gz(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut builder = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        for (kind, name, target) in entries {
            let content = if kind.is_file() { SCRIPT } else { "" };
            let mut header = tar::Header::new_gnu();
            // The setters reject unsafe paths.
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o4777);
            header.set_size(content.len() as u64);
            header.set_cksum();
            builder.append(&header, content.as_bytes()).unwrap();
        }
        builder.into_inner().unwrap().finish().unwrap()
    }

    fn zip_of(name: &str, link_target: &str) -> Vec<u8> {
        let mut writer = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        writer.start_file(name, SimpleFileOptions::default()).unwrap();
        writer.write_all(SCRIPT.as_bytes()).unwrap();
        (writer.add_symlink("link", link_target, SimpleFileOptions::default())).unwrap();
        writer.finish().unwrap().into_inner()
    }

    fn unpack_bytes(bytes: &[u8], directory: &Path) -> io::Result<()> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        unpack(file, "noded", directory)
    }

    #[test]
    fn each_format_gives_an_executable_file() {
        let with_links = tar_gz(&[
            (EntryType::Directory, "./", ""),
            (EntryType::Symlink, "bin/soft", "../hard"),
            (EntryType::Regular, "./bin/noded", ""),
            (EntryType::Link, "hard", "bin/noded"),
        ]);
        for (bytes, path) in [
            (SCRIPT.into(), "noded"),
            (with_links, "archive/bin/soft"),
            (zip_of("bin/noded", "bin/noded"), "archive/link"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            unpack_bytes(&bytes, directory.path()).unwrap();
            let path = directory.path().join(path);
            assert_eq!(std::fs::read_to_string(&path).unwrap(), SCRIPT);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o7777, 0o755);
        }
    }

    #[test]
    fn nothing_reaches_outside_the_directory() {
        use EntryType::{Link, Regular, Symlink};

        let outside = tempfile::tempdir().unwrap();
        let victim = outside.path().join("victim");
        std::fs::write(&victim, "kept").unwrap();
        let absolute = victim.to_str().unwrap();
        let archives = [
            tar_gz(&[(Regular, "../../victim", "")]),
            tar_gz(&[(Regular, absolute, "")]),
            tar_gz(&[(Symlink, "a", absolute)]),
            tar_gz(&[(Symlink, "a", "../../missing")]),
            tar_gz(&[(Symlink, "a", "../.."), (Regular, "a/victim", "")]),
            tar_gz(&[(Symlink, "a", "../.."), (Symlink, "a/new", "victim")]),
            tar_gz(&[(Symlink, "a", "."), (Symlink, "b", "a/..")]),
            tar_gz(&[(Link, "a", "../../victim"), (Regular, "a", "")]),
            tar_gz(&[(Symlink, "a", "../.."), (Link, "b", "a/victim"), (Regular, "b", "")]),
            zip_of("../../victim", "."),
            zip_of("a", absolute),
        ];
        for (index, archive) in archives.iter().enumerate() {
            let directory = tempfile::tempdir_in(&outside).unwrap();
            assert!(unpack_bytes(archive, directory.path()).is_err(), "archive {index}");
            drop(directory);
            assert_eq!(std::fs::read_to_string(&victim).unwrap(), "kept", "archive {index}");
            assert_eq!(std::fs::read_dir(&outside).unwrap().count(), 1, "archive {index}");
        }
    }
}
