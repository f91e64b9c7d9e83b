//! Packs and unpacks archives that are only data: directories, regular files, and links that stay inside.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cap_std::fs::MetadataExt as _;
use tar::EntryType;

use crate::confined::{ConfinedDir, Resolved, quote, relative_target};
use trialnet_model::definition::spec::SCRATCH;

/// The prefix of the names of trialnet's own files in a node's home. No archive contains them.
const RESERVED: &str = ".trialnet-";
/// The most components of an entry's path. Removing a tree takes a file descriptor for each level.
const MAX_DEPTH: usize = 128;

/// The type of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A directory, with its mode if that is to be kept.
    Directory(Option<u32>),
    /// A regular file, with its mode.
    File(u32),
    /// A symbolic link, with its target.
    Symlink(PathBuf),
    /// A hard link, with the name of an earlier entry.
    HardLink(PathBuf),
}

/// Returns the name and the type of a tar entry; `None` if it only describes the archive.
///
/// # Errors
/// If it is a special file, or its header is invalid.
pub fn describe_entry(entry: &tar::Entry<'_, impl Read>) -> io::Result<Option<(PathBuf, Kind)>> {
    let name = entry.path()?.into_owned();
    let target = entry.link_name()?.unwrap_or_default().into_owned();
    let mode = entry.header().mode().ok();
    let kind = match entry.header().entry_type() {
        EntryType::XGlobalHeader => return Ok(None),
        EntryType::Directory => Kind::Directory(mode),
        // The oldest format has no type for directories.
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => Kind::Directory(mode),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Kind::File(mode.unwrap_or(0o644)),
        EntryType::Symlink => Kind::Symlink(target),
        EntryType::Link => Kind::HardLink(target),
        _ => return Err(reject(&name, "is a device, a FIFO or another special file")),
    };
    Ok(Some((name, kind)))
}

/// Returns the error for an entry that an archive must not have. `problem` is a predicate such as "is a device".
#[must_use]
pub fn reject(name: &Path, problem: &str) -> io::Error {
    let message = format!("the entry {} {problem}", quote(name));
    io::Error::new(io::ErrorKind::InvalidData, message)
}

fn is_reserved(path: &Path) -> bool {
    (path.iter()).any(|name| name.as_encoded_bytes().starts_with(RESERVED.as_bytes()))
}

/// Checks the entries of an archive of any format, and creates them in a directory.
///
/// A later entry replaces an earlier file or link of the same name. Symbolic links are created last, when all of them
/// are known to stay inside.
#[derive(Debug)]
pub struct Unpacker<'a> {
    /// `None` to only check the entries.
    into: Option<&'a ConfinedDir>,
    /// The entries and their parents, by resolved path.
    entries: BTreeMap<PathBuf, Kind>,
}

impl<'a> Unpacker<'a> {
    /// Starts unpacking `into` a directory.
    #[must_use]
    pub fn new(into: &'a ConfinedDir) -> Self {
        let (into, entries) = (Some(into), BTreeMap::new());
        Self { into, entries }
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let read_link = |path: &Path| match self.entries.get(path) {
            Some(Kind::Symlink(target)) => Ok(Some(target.clone())),
            _ => Ok(None),
        };
        Ok(Resolved::new(path, &read_link)?.path)
    }

    /// Returns the path at which the entry `name` is created.
    fn locate(&self, name: &Path) -> io::Result<PathBuf> {
        if !(name.components()).all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
            return Err(reject(name, "has an absolute path or `..` in its name"));
        }
        let Some((parent, last)) = name.parent().zip(name.file_name()) else {
            return Ok(PathBuf::new());
        };
        match self.resolve(parent)?.join(last) {
            path if is_reserved(&path) => Err(reject(name, "has a name that is reserved for trialnet")),
            path if path.iter().count() > MAX_DEPTH => Err(reject(name, "is nested too deeply")),
            path => Ok(path),
        }
    }

    /// Adds an entry. For a regular file, returns the empty file, which the caller fills.
    ///
    /// # Errors
    /// If the entry could reach outside the directory, contradicts an earlier one, or cannot be created.
    pub fn add(&mut self, name: &Path, kind: Kind) -> io::Result<Option<File>> {
        let path = self.locate(name)?;
        let is_directory = |kind: &Kind| matches!(kind, Kind::Directory(_));
        let is_root = path.is_empty();
        if !is_directory(&kind) && (is_root || self.entries.get(&path).is_some_and(is_directory)) {
            return Err(reject(name, "replaces a directory"));
        }
        for parent in path.ancestors().skip(1) {
            if !is_directory(self.entries.entry(parent.to_owned()).or_insert(Kind::Directory(None))) {
                return Err(reject(name, "is inside a file"));
            }
        }
        let kind = match kind {
            // The directory keeps its own mode.
            _ if is_root => return Ok(None),
            Kind::Symlink(target) if target.is_empty() => return Err(reject(name, "is an empty link")),
            Kind::HardLink(target) => Kind::HardLink(self.find_file(name, &target)?),
            kind => kind,
        };
        let file = self.into.map(|dir| create(dir, &path, &kind)).transpose()?;
        self.entries.insert(path, kind);
        Ok(file.flatten())
    }

    /// Returns the path of the `target` of the hard link `name`.
    fn find_file(&self, name: &Path, target: &Path) -> io::Result<PathBuf> {
        let is_file = |path: &PathBuf| matches!(self.entries.get(path), Some(Kind::File(_) | Kind::HardLink(_)));
        self.locate(target).ok().filter(is_file).ok_or_else(|| {
            let problem = format!(
                "is a hard link to {}, which is not a file in the archive",
                quote(target)
            );
            reject(name, &problem)
        })
    }

    /// Creates the symbolic links, and sets the modes of the directories, which may forbid writing.
    ///
    /// # Errors
    /// If a link leads outside the directory or into a loop, or cannot be created.
    pub fn finish(self) -> io::Result<()> {
        let mut links = Vec::new();
        for (link, kind) in &self.entries {
            let Kind::Symlink(target) = kind else { continue };
            let resolved = self.resolve(link)?;
            // A `..` after a name would lead elsewhere once that name is another link or directory.
            let mut rest = (target.components()).skip_while(|part| !matches!(part, Component::Normal(_)));
            match rest.any(|part| part == Component::ParentDir) {
                true => links.push((link, relative_target(link, &resolved))),
                false => links.push((link, target.clone())),
            }
        }
        let Some(dir) = self.into else { return Ok(()) };
        for (link, target) in links {
            // The directory may have had links of its own, or may ignore the case of names.
            dir.resolve(link.with_file_name(&target))?;
            dir.symlink(&target, link)?;
        }
        for (path, kind) in self.entries.iter().rev() {
            if let Kind::Directory(Some(mode)) = kind {
                dir.set_mode(path, mode & 0o3777)?;
            }
        }
        Ok(())
    }
}

fn create(dir: &ConfinedDir, path: &Path, kind: &Kind) -> io::Result<Option<File>> {
    match kind {
        Kind::File(mode) => return dir.create_file(path, *mode).map(Some),
        Kind::Directory(_) => {
            if dir.metadata(path)?.is_some_and(|metadata| !metadata.is_dir()) {
                dir.remove_file(path)?;
            }
            dir.create_dir_all(path)?;
        }
        // GNU tar stores a file that it is given twice as a link to itself.
        Kind::HardLink(target) if target == path => {}
        Kind::HardLink(target) => dir.hard_link(target, path)?,
        Kind::Symlink(_) => dir.remove_all(path)?,
    }
    Ok(None)
}

/// Checks that [`unpack`] accepts the entries of a tar archive. Reads only their headers.
///
/// # Errors
/// Names the first entry that is rejected.
pub fn check(archive: impl Read + Seek) -> io::Result<()> {
    let (into, entries) = (None, BTreeMap::new());
    let mut unpacker = Unpacker { into, entries };
    for entry in tar::Archive::new(archive).entries_with_seek()? {
        if let Some((name, kind)) = describe_entry(&entry?)? {
            unpacker.add(&name, kind)?;
        }
    }
    unpacker.finish()
}

/// Unpacks a tar archive, with its permissions and the modification times of its files.
///
/// # Errors
/// Names the first entry that is rejected or cannot be created.
pub fn unpack(archive: impl Read, into: &ConfinedDir) -> io::Result<()> {
    let mut unpacker = Unpacker::new(into);
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let Some((name, kind)) = describe_entry(&entry)? else {
            continue;
        };
        if let Some(mut file) = unpacker.add(&name, kind)? {
            let written = fill(&mut file, &mut entry);
            written.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", quote(&name))))?;
        }
    }
    unpacker.finish()
}

/// Writes the content of `entry`. Leaves holes for zeros, because some databases are huge sparse files.
fn fill(file: &mut File, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let (size, modified) = (entry.size(), entry.header().mtime().ok());
    file.set_len(size)?;
    let (mut buffer, mut position) = (ZEROS.to_vec(), 0);
    while position < size {
        let length = (size - position).min(ZEROS.len() as u64) as usize;
        entry.read_exact(&mut buffer[..length])?;
        if buffer[..length] != ZEROS[..length] {
            file.seek(SeekFrom::Start(position))?;
            file.write_all(&buffer[..length])?;
        }
        position += length as u64;
    }
    let modified = modified.and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
    modified.map_or(Ok(()), |time| file.set_modified(time))
}

/// The files of a directory that go into an archive.
#[derive(Debug)]
pub struct Selection {
    dir: ConfinedDir,
    entries: BTreeMap<PathBuf, Kind>,
    /// The total size of the files, in bytes.
    pub size: u64,
}

impl Selection {
    /// Selects all files in the directory at `path`.
    ///
    /// # Errors
    /// If the directory cannot be read, or has a link that leads outside it.
    pub fn of_directory(path: &Path) -> io::Result<Self> {
        Self::new(ConfinedDir::open(path)?, &[String::new()])
    }

    /// Selects the trees at `paths` and what their symbolic links point to. An empty path stands for the whole
    /// directory. Skips missing paths, special files such as sockets, and trialnet's own files. An absolute link into
    /// the directory becomes relative, so that it works in the copy.
    ///
    /// # Errors
    /// If a link leads outside the directory, or a directory cannot be read.
    pub fn new(dir: ConfinedDir, paths: &[String]) -> io::Result<Self> {
        let (mut pending, mut entries, mut size) = (Vec::new(), BTreeMap::new(), 0);
        for path in paths {
            let resolved = dir.trace(path.as_ref())?;
            pending.extend(resolved.links.into_iter().chain([resolved.path]));
        }
        while let Some(path) = pending.pop() {
            if is_reserved(&path) || path == Path::new("lost+found") || entries.contains_key(&path) {
                continue;
            }
            let Some(metadata) = dir.metadata(&path)? else { continue };
            let kind = if metadata.is_dir() {
                pending.extend(dir.list(&path)?.into_iter().map(|(name, _)| path.join(name)));
                Kind::Directory(Some(metadata.mode()))
            } else if metadata.is_file() {
                size += metadata.len();
                Kind::File(metadata.mode())
            } else if let Some(target) = dir.read_relative_link(&path)?.filter(|target| !is_large_file(target)) {
                let resolved = dir.trace(&path)?;
                // A link to the home itself does not select all of it.
                let destination = Some(resolved.path).filter(|destination| !path.starts_with(destination));
                pending.extend(resolved.links.into_iter().chain(destination));
                Kind::Symlink(target)
            } else {
                continue;
            };
            entries.insert(path, kind);
        }
        Ok(Self { dir, entries, size })
    }

    /// Writes a tar archive in which the files are below `prefix`.
    ///
    /// # Errors
    /// If a file cannot be read, or `to` cannot be written.
    pub fn pack(&self, prefix: &Path, to: impl Write) -> io::Result<()> {
        let mut builder = tar::Builder::new(to);
        for (path, kind) in &self.entries {
            let name = prefix.join(path);
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            match kind {
                _ if name.is_empty() => {}
                Kind::File(_) | Kind::HardLink(_) => builder.append_file(name, &mut self.dir.open_file(path)?)?,
                Kind::Directory(mode) => {
                    header.set_entry_type(EntryType::Directory);
                    header.set_mode(mode.unwrap_or(0o755) & 0o7777);
                    builder.append_data(&mut header, name, io::empty())?;
                }
                Kind::Symlink(target) => {
                    header.set_entry_type(EntryType::Symlink);
                    header.set_mode(0o777);
                    builder.append_link(&mut header, name, target)?;
                }
            }
        }
        builder.finish()
    }
}

/// Returns whether a link's `target` is one of the large files, to which trialnet links again before each start.
fn is_large_file(target: &Path) -> bool {
    match target.is_absolute() {
        true => target.parent().is_some_and(|parent| parent.ends_with(SCRATCH)),
        false => is_reserved(target),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{FileExt as _, MetadataExt, symlink};

    use super::*;

    fn copy(from: &Path, paths: &[&str], to: &Path) -> io::Result<()> {
        let (paths, mut bytes) = (paths.iter().map(ToString::to_string).collect::<Vec<_>>(), Vec::new());
        Selection::new(ConfinedDir::open(from)?, &paths)?.pack(Path::new(""), &mut bytes)?;
        check(io::Cursor::new(&bytes))?;
        unpack(&bytes[..], &ConfinedDir::create(to)?)
    }

    #[test]
    fn links_inside_work_in_the_copy_and_others_are_named() {
        let outer = tempfile::tempdir().unwrap();
        let (from, to) = (outer.path().join("from"), outer.path().join("to"));
        let dir = ConfinedDir::create(&from).unwrap();
        for file in ["store/db/1", "versions/v1/bin", "config/id"] {
            dir.write(file, file, 0o644).unwrap();
        }
        for (link, target) in [
            ("data", "store".into()),
            ("versions/current", from.join("versions/v1")),
            ("store/bin", "../versions/current/bin".into()),
            ("store/detour", "db/../db/1".into()),
            ("store/home", "..".into()),
            ("store/genesis", outer.path().join(SCRATCH).join("genesis")),
        ] {
            symlink(target, from.join(link)).unwrap();
        }
        copy(&from, &["data", "data/db/1", "missing"], &to).unwrap();
        assert_eq!(fs::read(to.join("data/bin")).unwrap(), b"versions/v1/bin");
        assert_eq!(
            to.join("versions/current").read_link().unwrap(),
            Path::new("../versions/v1")
        );
        assert_eq!(to.join("data/detour").read_link().unwrap(), Path::new("../store/db/1"));
        assert!(!to.join("config").exists() && !to.join("data/genesis").is_symlink());

        symlink("../..", from.join("store/out")).unwrap();
        let error = copy(&from, &[""], &to).unwrap_err().to_string();
        assert!(error.starts_with("the link `store/out` points to `../..`"), "{error}");
    }

    #[test]
    fn a_sparse_file_keeps_its_holes_and_its_time() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let file = File::create(from.path().join("db")).unwrap();
        file.write_all_at(b"middle", 1 << 20).unwrap();
        file.set_len(8 << 20).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1000)).unwrap();
        copy(from.path(), &[""], to.path()).unwrap();
        let copied = to.path().join("db");
        assert!(fs::read(&copied).unwrap() == fs::read(from.path().join("db")).unwrap());
        let metadata = copied.metadata().unwrap();
        assert!(MetadataExt::blocks(&metadata) * 512 < 4 << 20);
        assert_eq!(MetadataExt::mtime(&metadata), 1000);
    }
}
