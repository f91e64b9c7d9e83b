//! Passes the FUSE operations on to a directory.
//!
//! Files are reached through `/proc/self/fd`, from descriptors that were opened without following symbolic links. A
//! descriptor stays valid across a rename, and no operation can leave the directory. The kernel checks permissions and
//! keeps file locks.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, DirEntryExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, LockOwner, Mode, OpenAccMode, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use nix::sys::stat::{self, SFlag, UtimensatFlags};
use nix::sys::time::TimeSpec;
use trialnet_model::fault::disk::{DiskOperation, PROBE_FILE_PREFIX};
use trialnet_model::sync::lock;

use super::hold::fail_if_killed;
use super::{Disk, Origin};

/// How long the kernel may cache names and attributes. Other processes change the directory below the mount.
const TTL: Duration = Duration::ZERO;

/// Returns the value of a result, or replies with its error and returns.
macro_rules! or_reply {
    ($reply:ident, $result:expr) => {
        match $result {
            Ok(value) => value,
            Err(error) => return $reply.error(io::Error::from(error).into()),
        }
    };
}

type Listing = Vec<(INodeNo, FileType, OsString)>;

pub(super) struct Passthrough {
    disk: Arc<Disk>,
    exempt: Option<u32>,
    /// A descriptor of each file that the kernel knows, and how many lookups the kernel has yet to forget.
    inodes: Mutex<HashMap<INodeNo, (File, u64)>>,
    files: Mutex<HashMap<FileHandle, (Arc<File>, Origin)>>,
    /// The entries of each open directory, as of its first read, so that removing one does not shift the others.
    listings: Mutex<HashMap<FileHandle, Listing>>,
    next_handle: AtomicU64,
}

impl Passthrough {
    pub(super) fn new(root: File, disk: Arc<Disk>, exempt: Option<u32>) -> Self {
        Self {
            disk,
            exempt,
            inodes: Mutex::new([(INodeNo::ROOT, (root, u64::MAX))].into()),
            files: Mutex::default(),
            listings: Mutex::default(),
            next_handle: AtomicU64::new(1),
        }
    }

    /// Returns a path to an inode. The kernel does not forget an inode during an operation on it.
    fn path(&self, inode: INodeNo) -> PathBuf {
        let fd = lock(&self.inodes).get(&inode).map_or(-1, |(file, _)| file.as_raw_fd());
        format!("/proc/self/fd/{fd}").into()
    }

    fn attributes(&self, inode: INodeNo) -> io::Result<FileAttr> {
        let attributes = to_attributes(&fs::metadata(self.path(inode))?)?;
        Ok(FileAttr {
            ino: inode,
            ..attributes
        })
    }

    /// Counts a lookup of the file at `path`, and returns its attributes.
    fn register(&self, path: &Path) -> io::Result<FileAttr> {
        // Not through `OpenOptions`, which drops `O_PATH` on musl.
        let flags = nix::fcntl::OFlag::O_PATH | nix::fcntl::OFlag::O_NOFOLLOW | nix::fcntl::OFlag::O_CLOEXEC;
        let file = File::from(nix::fcntl::open(path, flags, stat::Mode::empty())?);
        let attributes = to_attributes(&file.metadata()?)?;
        lock(&self.inodes).entry(attributes.ino).or_insert((file, 0)).1 += 1;
        Ok(attributes)
    }

    /// Gives a file that this process has created to its `owner`, and registers it.
    fn register_new(&self, path: &Path, owner: Owner) -> io::Result<FileAttr> {
        std::os::unix::fs::lchown(path, Some(owner.uid), Some(owner.gid))?;
        self.register(path)
    }

    fn new_handle(&self) -> FileHandle {
        FileHandle(self.next_handle.fetch_add(1, Ordering::Relaxed))
    }

    fn keep_open(&self, file: File) -> FileHandle {
        let origin = find_origin(&file);
        let handle = self.new_handle();
        lock(&self.files).insert(handle, (file.into(), origin));
        handle
    }

    /// Injects the faults of an operation, and returns the file on which to perform it.
    fn begin(&self, request: &Request, operation: DiskOperation, handle: FileHandle) -> io::Result<Arc<File>> {
        let (file, origin) = lock(&self.files).get(&handle).cloned().ok_or(nix::Error::EBADF)?;
        if self.exempt == Some(request.pid()) {
            return Ok(file);
        }
        if origin == Origin::Node && operation != DiskOperation::Read {
            if operation == DiskOperation::Sync {
                self.disk.hold.count_sync(|| read_file_name(&file));
            }
            self.disk.hold.wait_for_release(request.pid())?;
        }
        self.disk.inject(operation, origin)?;
        // A delayed sync must not complete after the kill of a power loss, or its data would survive.
        if operation == DiskOperation::Sync {
            fail_if_killed(request.pid())?;
        }
        Ok(file)
    }

    fn list(&self, inode: INodeNo) -> io::Result<Listing> {
        let mut listing = Vec::from([".", ".."].map(|name| (inode, FileType::Directory, name.into())));
        for entry in fs::read_dir(self.path(inode))? {
            let entry = entry?;
            let kind = FileType::from_std(entry.file_type()?).unwrap_or(FileType::RegularFile);
            listing.push((INodeNo(entry.ino()), kind, entry.file_name()));
        }
        Ok(listing)
    }
}

/// Returns the origin of the operations on a file. Its name decides, because a write from the page cache has no PID.
fn find_origin(file: &File) -> Origin {
    if read_file_name(file).starts_with(PROBE_FILE_PREFIX) {
        Origin::Probe
    } else {
        Origin::Node
    }
}

fn read_file_name(file: &File) -> String {
    let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default();
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn to_attributes(metadata: &fs::Metadata) -> io::Result<FileAttr> {
    FileAttr::try_from(metadata).map_err(|_| nix::Error::EOVERFLOW.into())
}

fn to_type_flag(kind: FileType) -> SFlag {
    match kind {
        FileType::NamedPipe => SFlag::S_IFIFO,
        FileType::CharDevice => SFlag::S_IFCHR,
        FileType::BlockDevice => SFlag::S_IFBLK,
        FileType::Directory => SFlag::S_IFDIR,
        FileType::RegularFile => SFlag::S_IFREG,
        FileType::Symlink => SFlag::S_IFLNK,
        FileType::Socket => SFlag::S_IFSOCK,
    }
}

fn to_timespec(time: Option<TimeOrNow>) -> TimeSpec {
    match time {
        Some(TimeOrNow::SpecificTime(time)) => time.duration_since(UNIX_EPOCH).unwrap_or_default().into(),
        Some(TimeOrNow::Now) => TimeSpec::UTIME_NOW,
        None => TimeSpec::UTIME_OMIT,
    }
}

fn reply_entry(reply: ReplyEntry, attributes: io::Result<FileAttr>) {
    let attributes = or_reply!(reply, attributes);
    reply.entry(&TTL, &attributes, Generation(0));
}

impl fuser::Filesystem for Passthrough {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(reply, self.register(&self.path(parent).join(name)));
    }

    fn forget(&self, _: &Request, inode: INodeNo, count: u64) {
        let mut inodes = lock(&self.inodes);
        let Some((file, lookups)) = inodes.get_mut(&inode) else {
            return;
        };
        *lookups = lookups.saturating_sub(count);
        if *lookups == 0 {
            // The journal would keep a removed file open.
            if file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) {
                lock(&self.disk.journal).sync(inode.0);
            }
            inodes.remove(&inode);
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = or_reply!(reply, self.attributes(inode));
        reply.attr(&TTL, &attributes);
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr {
            mode,
            uid,
            gid,
            size,
            atime,
            mtime,
            ..
        } = changes;
        let path = self.path(inode);
        if let Some(mode) = mode {
            or_reply!(
                reply,
                fs::set_permissions(&path, fs::Permissions::from_mode(mode.bits().into()))
            );
        }
        if uid.or(gid).is_some() {
            or_reply!(reply, std::os::unix::fs::chown(&path, uid, gid));
        }
        if let Some(size) = size {
            let file = or_reply!(reply, File::options().write(true).open(&path));
            or_reply!(reply, lock(&self.disk.journal).truncate(inode.0, &file, size));
        }
        let atime = to_timespec(atime);
        let mtime = to_timespec(mtime);
        let follow = UtimensatFlags::FollowSymlink;
        or_reply!(
            reply,
            stat::utimensat(nix::fcntl::AT_FDCWD, &path, &atime, &mtime, follow)
        );
        self.getattr(request, inode, None, reply);
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        let target = lock(&self.inodes)
            .get(&inode)
            .map(|(link, _)| nix::fcntl::readlinkat(link, ""));
        let target = or_reply!(reply, target.unwrap_or(Err(nix::Error::ENOENT)));
        reply.data(target.as_encoded_bytes());
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let path = self.path(parent).join(name);
        let mode = stat::Mode::from_bits_truncate(mode.bits().into());
        or_reply!(reply, stat::mknod(&path, to_type_flag(kind), mode, 0));
        reply_entry(reply, self.register_new(&path, owner));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let path = self.path(parent).join(name);
        or_reply!(reply, fs::DirBuilder::new().mode(mode.bits().into()).create(&path));
        reply_entry(reply, self.register_new(&path, owner));
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let path = self.path(parent).join(name);
        or_reply!(reply, std::os::unix::fs::symlink(target, &path));
        reply_entry(reply, self.register_new(&path, owner));
    }

    fn link(&self, _: &Request, inode: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let from = self.path(inode);
        let to = self.path(parent).join(name);
        let here = nix::fcntl::AT_FDCWD;
        or_reply!(
            reply,
            nix::unistd::linkat(here, &from, here, &to, nix::fcntl::AtFlags::AT_SYMLINK_FOLLOW)
        );
        reply_entry(reply, self.register(&to));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        or_reply!(reply, fs::remove_file(self.path(parent).join(name)));
        reply.ok();
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        or_reply!(reply, fs::remove_dir(self.path(parent).join(name)));
        reply.ok();
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        // The kernel has already enforced `RENAME_NOREPLACE`.
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(fuser::Errno::EINVAL);
        }
        or_reply!(
            reply,
            fs::rename(self.path(parent).join(name), self.path(new_parent).join(new_name))
        );
        reply.ok();
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let path = self.path(parent).join(name);
        let file = or_reply!(
            reply,
            File::options()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(mode.bits().into())
                .open(&path)
        );
        let attributes = or_reply!(reply, self.register_new(&path, owner));
        reply.created(
            &TTL,
            &attributes,
            Generation(0),
            self.keep_open(file),
            FopenFlags::empty(),
        );
    }

    /// The kernel implements `O_APPEND` with offsets, `O_TRUNC` with `setattr`, and `O_SYNC` with `fsync`.
    fn open(&self, _: &Request, inode: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let writes = flags.acc_mode() != OpenAccMode::O_RDONLY;
        let file = or_reply!(reply, File::options().read(true).write(writes).open(self.path(inode)));
        reply.opened(self.keep_open(file), FopenFlags::empty());
    }

    fn read(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let file = or_reply!(reply, self.begin(request, DiskOperation::Read, handle));
        let mut data = vec![0; size as usize];
        let length = or_reply!(reply, file.read_at(&mut data, offset));
        reply.data(&data[..length]);
    }

    fn write(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let file = or_reply!(reply, self.begin(request, DiskOperation::Write, handle));
        let written = if self.exempt == Some(request.pid()) {
            file.write_all_at(data, offset)
        } else {
            lock(&self.disk.journal).write(inode.0, &file, offset, data)
        };
        or_reply!(reply, written);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, request: &Request, inode: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        or_reply!(reply, self.begin(request, DiskOperation::Sync, handle));
        lock(&self.disk.journal).sync(inode.0);
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        lock(&self.files).remove(&handle);
        reply.ok();
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(self.new_handle(), FopenFlags::empty());
    }

    fn readdir(&self, _: &Request, inode: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let mut listings = lock(&self.listings);
        let listing = listings.entry(handle).or_default();
        if offset == 0 {
            *listing = or_reply!(reply, self.list(inode));
        }
        for (next, (inode, kind, name)) in (1..).zip(listing).skip(offset as usize) {
            let is_full = reply.add(*inode, next, *kind, name);
            if is_full {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        lock(&self.listings).remove(&handle);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let usage = or_reply!(reply, nix::sys::statvfs::statvfs(&self.path(INodeNo::ROOT)));
        reply.statfs(
            usage.blocks(),
            usage.blocks_free(),
            usage.blocks_available(),
            usage.files(),
            usage.files_free(),
            usage.block_size() as u32,
            usage.name_max() as u32,
            usage.fragment_size() as u32,
        );
    }
}
