//! Unpacks a downloaded binary, `.gz`, `.tar.gz` or `.zip`.

use std::fs::{File, Permissions};
use std::io::{self, BufReader, Read, Seek as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use trialnet_files::archive::{Kind, Unpacker, describe_entry};
use trialnet_files::confined::ConfinedDir;
use trialnet_files::progress::Progress;
use trialnet_model::plan::binary::Download;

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
    if signature.starts_with(ZIP_SIGNATURE) {
        return unpack_zip(file, &ConfinedDir::create(&directory.join(Download::ARCHIVE_DIR))?);
    }
    if is_program(&signature) {
        return store_program(file, name, directory);
    }
    if !signature.starts_with(GZIP_SIGNATURE) {
        return Err(io::Error::other("it is not a binary, a .gz, a .tar.gz or a .zip"));
    }
    let progress = Progress::start(format!("unpacking {name}"), file.metadata()?.len());
    let mut decoder = MultiGzDecoder::new(progress.track(file));
    let signature = read_signature(&mut decoder)?;
    let content = signature.as_slice().chain(decoder);
    if is_program(&signature) {
        return store_program(content, name, directory);
    }
    unpack_tar(content, &ConfinedDir::create(&directory.join(Download::ARCHIVE_DIR))?)
}

fn store_program(content: impl Read, name: &str, directory: &Path) -> io::Result<()> {
    // The suffix keeps the name of any program apart from the directory of an archive.
    let name = if name == Download::ARCHIVE_DIR {
        "archive.bin"
    } else {
        name
    };
    write_file(ConfinedDir::open(directory)?.create_file(name, 0o600)?, content, true)
}

fn unpack_tar(reader: impl Read, into: &ConfinedDir) -> io::Result<()> {
    let mut unpacker = Unpacker::new(into);
    for entry in tar::Archive::new(reader).entries()? {
        let entry = entry?;
        if let Some((name, kind)) = describe_entry(&entry)? {
            add_entry(&mut unpacker, &name, kind, entry)?;
        }
    }
    unpacker.finish()
}

fn unpack_zip(file: File, into: &ConfinedDir) -> io::Result<()> {
    let (mut archive, mut unpacker) = (zip::ZipArchive::new(BufReader::new(file))?, Unpacker::new(into));
    for index in 0..archive.len() {
        let mut entry = archive.by_index(index)?;
        let name = PathBuf::from(entry.name()?.as_ref());
        let kind = if entry.is_dir() {
            Kind::Directory(None)
        } else if entry.is_symlink() {
            Kind::Symlink(io::read_to_string(&mut entry)?.into())
        } else {
            Kind::File(entry.unix_mode().unwrap_or_default())
        };
        add_entry(&mut unpacker, &name, kind, entry)?;
    }
    unpacker.finish()
}

/// Adds an entry. Of its mode, only the permission to execute a file is kept.
fn add_entry(unpacker: &mut Unpacker<'_>, name: &Path, kind: Kind, content: impl Read) -> io::Result<()> {
    let (kind, is_executable) = match kind {
        Kind::Directory(_) => (Kind::Directory(None), false),
        Kind::File(mode) => (Kind::File(0o600), mode & 0o111 != 0),
        link => (link, false),
    };
    match unpacker.add(name, kind)? {
        Some(file) => write_file(file, content, is_executable),
        None => Ok(()),
    }
}

/// Fills a file. A program is always made executable, because many `.zip` files have no permissions.
fn write_file(mut file: File, mut content: impl Read, is_executable: bool) -> io::Result<()> {
    let signature = read_signature(&mut content)?;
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

    use tar::EntryType;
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
            (EntryType::Symlink, "bin/dangling", "../lib/missing"),
        ]);
        let mut gzipped = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzipped.write_all(SCRIPT.as_bytes()).unwrap();
        for (bytes, path) in [
            (SCRIPT.into(), "noded"),
            (gzipped.finish().unwrap(), "noded"),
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
