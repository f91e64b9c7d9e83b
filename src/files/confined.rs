//! File operations that cannot leave a directory. Use them wherever a node or an archive may have created the files.
//!
//! `cap-std` enforces the confinement, also against concurrent changes. It rejects every absolute symbolic link, but
//! nodes create such links into their own home, as cosmovisor does. So each path is resolved here first, which also
//! finds the link to name in an error.

use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use cap_std::fs::{Dir, FileType, Metadata, MetadataExt as _, OpenOptions, OpenOptionsExt as _};

/// The kind of the error for a path or a link that leads outside, as in `openat2(2)`.
pub const ESCAPE: io::ErrorKind = io::ErrorKind::CrossesDevices;

/// The most symbolic links in one path, as on Linux.
const MAX_LINKS: usize = 40;

/// An open directory. The paths that its methods take are relative to it, and the empty path is the directory itself.
///
/// Symbolic links are followed as long as they stay inside. Every method fails with the OS error and the path, or with
/// an error of the kind [`ESCAPE`] that names the link.
#[derive(Debug)]
pub struct ConfinedDir {
    dir: Dir,
    /// The directory's own path, for messages.
    path: PathBuf,
}

/// The result of following the symbolic links in a relative path.
#[derive(Debug, Default)]
pub(crate) struct Resolved {
    /// The path without links, `.` and `..`. It need not exist.
    pub(crate) path: PathBuf,
    /// The links that were followed.
    pub(crate) links: Vec<PathBuf>,
}

/// Returns the target of a symbolic link, and `None` for any other path.
type ReadLink<'a> = &'a dyn Fn(&Path) -> io::Result<Option<PathBuf>>;

impl Resolved {
    /// Resolves `path` in the tree that `read_link` describes. Fails if it leaves the tree.
    pub(crate) fn new(path: &Path, read_link: ReadLink<'_>) -> io::Result<Self> {
        let mut resolved = Self::default();
        if resolved.advance(path, read_link)? {
            return Ok(resolved);
        }
        let message = format!("the path {} leads outside the directory", quote(path));
        Err(io::Error::new(ESCAPE, message))
    }

    /// Appends `path`, and returns whether it has stayed inside.
    fn advance(&mut self, path: &Path, read_link: ReadLink<'_>) -> io::Result<bool> {
        for part in path.components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir if self.path.pop() => {}
                Component::Normal(name) => {
                    let next = self.path.join(name);
                    match read_link(&next)? {
                        Some(target) => self.follow(&next, &target, read_link)?,
                        None => self.path = next,
                    }
                }
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn follow(&mut self, link: &Path, target: &Path, read_link: ReadLink<'_>) -> io::Result<()> {
        self.links.push(link.to_owned());
        let problem = match self.links.len() {
            ..=MAX_LINKS if self.advance(target, read_link)? => return Ok(()),
            ..=MAX_LINKS => "is outside the directory",
            _ => "leads into a loop",
        };
        let (link, target) = (quote(link), quote(target));
        let message = format!("the link {link} points to {target}, which {problem}; remove or replace the link");
        Err(io::Error::new(ESCAPE, message))
    }
}

/// Formats an untrusted path for a message, without control characters.
#[must_use]
pub fn quote(path: &Path) -> String {
    format!("`{}`", path.to_string_lossy().escape_debug())
}

/// Returns the relative target with which a link at `link` points to `path`. Both are relative to the same directory.
pub(crate) fn relative_target(link: &Path, path: &Path) -> PathBuf {
    let up = link.components().skip(1).map(|_| Component::ParentDir);
    or_current(&up.chain(path.components()).collect::<PathBuf>()).to_owned()
}

fn or_current(path: &Path) -> &Path {
    if path.is_empty() { Path::new(".") } else { path }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn with_path(error: &io::Error, path: &Path) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", quote(path)))
}

impl ConfinedDir {
    /// Opens a directory that the user or trialnet has named. `path` itself may be a link.
    ///
    /// # Errors
    /// If it is not a directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        let dir = Dir::open_ambient_dir(path, cap_std::ambient_authority()).map_err(|error| with_path(&error, path))?;
        let path = path.to_owned();
        Ok(Self { dir, path })
    }

    /// Opens a directory that belongs to a node, and creates it if it is missing.
    ///
    /// # Errors
    /// If it cannot be created, or was replaced with a link that leaves its parent.
    pub fn create(path: &Path) -> io::Result<Self> {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Self::open(path);
        };
        std::fs::create_dir_all(parent).map_err(|error| with_path(&error, parent))?;
        let parent = Self::open(or_current(parent))?;
        parent.create_dir_all(name)?;
        parent.open_dir(name)
    }

    /// Opens a subdirectory, to which the result is confined.
    ///
    /// # Errors
    /// If it is not a directory.
    pub fn open_dir(&self, path: impl AsRef<Path>) -> io::Result<Self> {
        let path = self.resolve(path)?;
        let dir = self.apply(&path, |dir, path| dir.open_dir(path))?;
        let path = self.path.join(path);
        Ok(Self { dir, path })
    }

    /// Returns `path` without links, `.` and `..`. It need not exist.
    ///
    /// # Errors
    /// If it leads outside.
    pub fn resolve(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        Ok(self.trace(path.as_ref())?.path)
    }

    pub(crate) fn trace(&self, path: &Path) -> io::Result<Resolved> {
        Resolved::new(path, &|link| self.read_relative_link(link))
    }

    /// Like [`Self::resolve`], but does not follow a link at the end of `path`.
    fn resolve_parent(&self, path: &Path) -> io::Result<PathBuf> {
        match path.parent().zip(path.file_name()) {
            Some((parent, name)) => Ok(self.resolve(parent)?.join(name)),
            None => self.resolve(path),
        }
    }

    /// Performs `operation` on a resolved path, and adds the path to its error.
    fn apply<T>(&self, path: &Path, operation: impl FnOnce(&Dir, &Path) -> io::Result<T>) -> io::Result<T> {
        operation(&self.dir, or_current(path)).map_err(|error| with_path(&error, &self.path.join(path)))
    }

    /// Returns the target of `link`, whose parent is resolved, or `None` if it is no link. An absolute target in this
    /// directory becomes relative.
    pub(crate) fn read_relative_link(&self, link: &Path) -> io::Result<Option<PathBuf>> {
        let target = match self.apply(link, |dir, link| dir.read_link_contents(link)) {
            Err(error) if is_missing(&error) || error.kind() == io::ErrorKind::InvalidInput => return Ok(None),
            Ok(target) if target.is_relative() => return Ok(Some(target)),
            result => result?,
        };
        // A directory can have several paths, so compare its identity.
        let own = self.dir.dir_metadata()?;
        let is_own = |path: &&Path| (path.metadata()).is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino()));
        let root = target.ancestors().filter(is_own).last();
        let inside = root.and_then(|root| target.strip_prefix(root).ok());
        Ok(Some(
            inside.map_or_else(|| target.clone(), |path| relative_target(link, path)),
        ))
    }

    /// Returns the metadata of `path` without following a link at its end; `None` if it does not exist.
    ///
    /// # Errors
    /// If its directory cannot be searched.
    pub fn metadata(&self, path: impl AsRef<Path>) -> io::Result<Option<Metadata>> {
        let path = self.resolve_parent(path.as_ref())?;
        match self.apply(&path, |dir, path| dir.symlink_metadata(path)) {
            Err(error) if is_missing(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns whether `path` exists, and is not a dangling link.
    ///
    /// # Errors
    /// If its directory cannot be searched.
    pub fn exists(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        Ok(self.metadata(self.resolve(path)?)?.is_some())
    }

    /// Returns the name and the type of each entry of a directory.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn list(&self, path: impl AsRef<Path>) -> io::Result<Vec<(PathBuf, FileType)>> {
        self.apply(&self.resolve(path)?, |dir, path| {
            let mut entries = Vec::new();
            for entry in dir.read_dir(path)? {
                let entry = entry?;
                // Some file systems do not list the types.
                let kind = match entry.file_type()? {
                    kind if kind == FileType::unknown() => entry.metadata()?.file_type(),
                    kind => kind,
                };
                entries.push((entry.file_name().into(), kind));
            }
            Ok(entries)
        })
    }

    /// Returns the disk space of the directory's contents in bytes, like `du`. It follows no link, and omits the
    /// entries at the top whose names are `excluded`, and files that vanish meanwhile.
    ///
    /// # Errors
    /// If a directory cannot be read.
    pub fn disk_usage(&self, excluded: &[&str]) -> io::Result<u64> {
        self.apply(Path::new(""), |dir, _| {
            // The unit of `st_blocks`; see stat(2).
            const BLOCK_SIZE: u64 = 512;
            let mut listings = vec![dir.entries()?];
            let mut linked = std::collections::BTreeSet::new();
            let mut total = 0;
            while let Some(listing) = listings.last_mut() {
                let Some(entry) = listing.next() else {
                    listings.pop();
                    continue;
                };
                let is_top = listings.len() == 1;
                let measured = entry.and_then(|entry| {
                    if is_top && excluded.iter().any(|name| entry.file_name() == *name) {
                        return Ok(0);
                    }
                    let metadata = entry.metadata()?;
                    if metadata.is_dir() {
                        listings.push(entry.open_dir()?.entries()?);
                    } else if metadata.nlink() > 1 && !linked.insert(metadata.ino()) {
                        return Ok(0);
                    }
                    Ok(metadata.blocks() * BLOCK_SIZE)
                });
                total += measured.or_else(|error| if is_missing(&error) { Ok(0) } else { Err(error) })?;
            }
            Ok(total)
        })
    }

    /// Opens a directory in order to lock it.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn open_for_locking(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.apply(&self.resolve(path)?, |dir, path| {
            Ok(dir.open(path.join("."))?.into_std())
        })
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    /// If it is not a regular file.
    pub fn open_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_regular(path.as_ref(), OpenOptions::new().read(true))
    }

    /// Opens a file for reading and writing. A file with several hard links is first replaced with a copy, because its
    /// other names may be outside.
    ///
    /// # Errors
    /// If it is not a regular file, or not writable.
    pub fn edit_file(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path = self.resolve(path)?;
        let mut file = self.open_regular(&path, OpenOptions::new().read(true).write(true))?;
        let metadata = file.metadata()?;
        if metadata.nlink() == 1 {
            return Ok(file);
        }
        self.replace_file(&path, metadata.mode(), |copy| io::copy(&mut file, copy).map(drop))
    }

    fn open_regular(&self, path: &Path, options: &mut OpenOptions) -> io::Result<File> {
        // Opening a FIFO would otherwise block.
        options.custom_flags(nix::libc::O_NONBLOCK);
        self.apply(&self.resolve(path)?, |dir, path| {
            let file = dir.open_with(path, options)?.into_std();
            match file.metadata()?.is_file() {
                true => Ok(file),
                false => Err(io::Error::other("not a regular file")),
            }
        })
    }

    /// Creates a directory and its parents, if they are missing.
    ///
    /// # Errors
    /// If one of them is a file, or cannot be created.
    pub fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.apply(&self.resolve(path)?, |dir, path| match dir.is_dir(path) {
            true => Ok(()),
            false => dir.create_dir_all(path),
        })
    }

    /// Creates the parents of `path`, removes what is there, and returns the resolved path.
    fn make_room(&self, path: &Path) -> io::Result<PathBuf> {
        let path = self.resolve_parent(path)?;
        path.parent().map_or(Ok(()), |parent| self.create_dir_all(parent))?;
        self.remove_all(&path)?;
        Ok(path)
    }

    /// Creates an empty file with its parents, and opens it for reading and writing. It replaces whatever is at `path`,
    /// so nothing is written through a link there. It has the permission bits of `mode`, regardless of the umask.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn create_file(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<File> {
        self.apply(&self.make_room(path.as_ref())?, |dir, path| {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create_new(true).mode(0o600);
            let file = dir.open_with(path, &options)?.into_std();
            file.set_permissions(Permissions::from_mode(mode & 0o777))?;
            Ok(file)
        })
    }

    /// Like [`Self::create_file`], but the file appears at `path` atomically, after `fill` has written it.
    ///
    /// # Errors
    /// If `fill` fails, or `path` is a directory.
    pub fn replace_file(
        &self,
        path: impl AsRef<Path>,
        mode: u32,
        fill: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<File> {
        let path = self.resolve_parent(path.as_ref())?;
        let next = path.with_added_extension("trialnet-next");
        let mut file = self.create_file(&next, mode)?;
        let result = fill(&mut file).and_then(|()| self.rename(&next, &path));
        if result.is_err() {
            // The first error is the one to report.
            drop(self.remove_all(&next));
        }
        result.map(|()| file)
    }

    /// Replaces the file at `path` with `content` atomically.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
        (self.replace_file(path, mode, |file| file.write_all(content.as_ref()))).map(drop)
    }

    /// Returns the target of a symbolic link as it is stored.
    ///
    /// # Errors
    /// If it is no link.
    pub fn read_link(&self, link: impl AsRef<Path>) -> io::Result<PathBuf> {
        self.apply(&self.resolve_parent(link.as_ref())?, |dir, link| {
            dir.read_link_contents(link)
        })
    }

    /// Replaces whatever is at `link` with a symbolic link. The caller must be able to trust `target`.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn symlink(&self, target: &Path, link: impl AsRef<Path>) -> io::Result<()> {
        self.apply(&self.make_room(link.as_ref())?, |dir, link| {
            dir.symlink_contents(target, link)
        })
    }

    /// Replaces whatever is at `link` with a hard link to the file `target`.
    pub(crate) fn hard_link(&self, target: &Path, link: &Path) -> io::Result<()> {
        let target = self.resolve(target)?;
        self.apply(&self.make_room(link)?, |dir, link| dir.hard_link(target, dir, link))
    }

    /// Renames a file or a link, replacing any other at `to`.
    ///
    /// # Errors
    /// If `from` is missing, or `to` is a directory.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.resolve_parent(from)?;
        self.apply(&self.resolve_parent(to)?, |dir, to| dir.rename(from, dir, to))
    }

    /// Sets the mode of a directory, unless it has that mode already.
    ///
    /// # Errors
    /// If it belongs to another user.
    pub fn set_mode(&self, path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
        self.apply(&self.resolve(path)?, |dir, path| {
            if (dir.metadata(path)?.mode() ^ mode) & 0o7777 != 0 {
                dir.set_permissions(path, cap_std::fs::Permissions::from_std(Permissions::from_mode(mode)))?;
            }
            Ok(())
        })
    }

    /// Removes a file or a link, if it exists.
    ///
    /// # Errors
    /// If it is a directory, or cannot be removed.
    pub fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        match self.apply(&self.resolve_parent(path.as_ref())?, |dir, path| dir.remove_file(path)) {
            Err(error) if is_missing(&error) => Ok(()),
            result => result,
        }
    }

    /// Removes a file, a link or a directory tree, if it exists, even if it has read-only directories.
    ///
    /// # Errors
    /// If it cannot be removed, or is this directory itself.
    pub fn remove_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = self.resolve_parent(path.as_ref())?;
        let remove_tree = || self.apply(&path, |dir, path| dir.remove_dir_all(path));
        match self.metadata(&path)? {
            None => Ok(()),
            Some(metadata) if !metadata.is_dir() => self.remove_file(&path),
            Some(_) if path.is_empty() => Err(with_path(&io::ErrorKind::IsADirectory.into(), &self.path)),
            Some(_) => remove_tree().or_else(|error| match error.kind() {
                io::ErrorKind::PermissionDenied => self.make_writable(&path).and_then(|()| remove_tree()),
                _ => Err(error),
            }),
        }
    }

    fn make_writable(&self, tree: &Path) -> io::Result<()> {
        // A directory of another user may be writable already. If not, the removal reports it.
        drop(self.set_mode(tree, 0o700));
        let mut directories = self.list(tree)?.into_iter().filter(|(_, kind)| kind.is_dir());
        directories.try_for_each(|(name, _)| self.make_writable(&tree.join(name)))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn disk_usage_counts_nested_files_but_not_the_targets_of_links() {
        const SIZE: u64 = 1 << 20;
        let outer = tempfile::tempdir().unwrap();
        let dir = ConfinedDir::create(&outer.path().join("home")).unwrap();
        let bytes: String = (0..SIZE / 4)
            .map(|number| format!("{:04x}", number * 40_503 % 65_521))
            .collect();
        fs::write(outer.path().join("outside"), &bytes).unwrap();
        symlink(outer.path().join("outside"), outer.path().join("home/link")).unwrap();
        dir.write("data/blocks/1", &bytes, 0o644).unwrap();
        assert_eq!(dir.disk_usage(&[]).unwrap() / SIZE, 1);
    }

    #[test]
    fn links_are_followed_only_inside() {
        let outer = tempfile::tempdir().unwrap();
        let (home, alias) = (outer.path().join("home"), outer.path().join("alias"));
        let dir = ConfinedDir::create(&home).unwrap();
        symlink(&home, &alias).unwrap();
        dir.create_dir_all("versions/v1").unwrap();
        for (link, target) in [
            ("versions/current", alias.join("versions/v1")),
            ("chain", "versions/current".into()),
            ("here", home.clone()),
            ("out", outer.path().into()),
            ("up", "here/..".into()),
            ("loop", "loop".into()),
        ] {
            symlink(target, home.join(link)).unwrap();
        }
        dir.write("here/chain/new/file", "text", 0o644).unwrap();
        assert_eq!(fs::read(home.join("versions/v1/new/file")).unwrap(), b"text");
        for link in ["out", "up", "loop"] {
            let error = dir.write(format!("{link}/file"), "", 0o644).unwrap_err();
            assert_eq!(error.kind(), ESCAPE);
            assert!(error.to_string().starts_with(&format!("the link `{link}`")), "{error}");
            assert!(ConfinedDir::create(&home.join(link)).is_err());
        }
        assert_eq!(fs::read_dir(&outer).unwrap().count(), 2);
    }

    #[test]
    fn an_edit_does_not_change_another_hard_link() {
        let outer = tempfile::tempdir().unwrap();
        let (dir, original) = (
            ConfinedDir::create(&outer.path().join("home")).unwrap(),
            outer.path().join("db"),
        );
        fs::write(&original, "one").unwrap();
        fs::hard_link(&original, outer.path().join("home/db")).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&dir.edit_file("db").unwrap(), b"O", 0).unwrap();
        assert_eq!(fs::read(outer.path().join("home/db")).unwrap(), b"One");
        assert_eq!(fs::read(original).unwrap(), b"one");
    }

    #[test]
    fn a_fifo_is_not_read() {
        let home = tempfile::tempdir().unwrap();
        nix::unistd::mkfifo(&home.path().join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let error = ConfinedDir::open(home.path()).unwrap().open_file("fifo").unwrap_err();
        assert!(error.to_string().ends_with("not a regular file"), "{error}");
    }
}
