//! A FUSE file system over a node's home, which delays and fails its I/O and simulates a power loss (Linux).
//!
//! Every operation is passed on to the directory below the mount, so all other processes see the node's files as usual.
//! The mount exists only in the node's mount namespace, and disappears with the last process there. It is served by a
//! [`server`] process on the local backend, and by the node agent on Kubernetes.

mod filesystem;
mod hold;
mod journal;
pub mod probe;
pub mod server;

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use nix::mount::MsFlags;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, statfs};
use nix::unistd::{getgid, getuid};
use trialnet_model::Ms;
use trialnet_model::fault::disk::DiskCommand;
use trialnet_model::fault::disk::{DiskActivity, DiskError, DiskFault, DiskOperation};
use trialnet_model::sync::lock;

use self::filesystem::Passthrough;
use self::hold::SyncHold;
use self::journal::Journal;

/// The type of the file system in the mount table.
pub(crate) const FILESYSTEM_TYPE: &str = "fuse.trialnet";

/// How many operations one mount serves, and can delay, at the same time.
const THREADS: usize = 16;

/// The faults and the unsynced writes of one volume, which all its mounts share.
#[derive(Default)]
pub(crate) struct Disk {
    /// The active faults, and when their lease expires.
    faults: Mutex<Option<(Vec<DiskFault>, Instant)>>,
    journal: Mutex<Journal>,
    hold: SyncHold,
    activity: Mutex<DiskActivity>,
}

/// The origin of a file operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Node,
    Probe,
}

impl Disk {
    /// Replaces the faults. They end after `lease`, unless they are set again.
    pub(crate) fn set_faults(&self, faults: Vec<DiskFault>, lease: Ms) {
        let mut active = lock(&self.faults);
        lock(&self.activity).affected_by.retain(|fault| faults.contains(fault));
        *active = Some((faults, Instant::now() + lease.duration()));
    }

    /// Returns how the node has used the disk.
    pub(crate) fn activity(&self) -> DiskActivity {
        DiskActivity {
            held_sync: self.hold.held_file(),
            ..lock(&self.activity).clone()
        }
    }

    /// Keeps or discards all unsynced writes, or holds a sync.
    pub(crate) fn control_disk(&self, command: DiskCommand) -> io::Result<()> {
        match command {
            DiskCommand::WriteBack => *lock(&self.journal) = Journal::default(),
            DiskCommand::Discard => lock(&self.journal).roll_back()?,
            DiskCommand::Tear => lock(&self.journal).tear(rand::random_range)?,
            DiskCommand::HoldSync { nth, within } => self.hold.arm(nth, within),
            DiskCommand::ReleaseSync => self.hold.release(),
        }
        Ok(())
    }

    /// Draws the faults that delay or fail one operation, and notes them if the operation is the node's.
    fn draw_faults(&self, operation: DiskOperation, origin: Origin) -> Vec<DiskFault> {
        let active = lock(&self.faults);
        let mut drawn = match &*active {
            Some((faults, until)) if Instant::now() < *until => faults.clone(),
            _ => Vec::new(),
        };
        drawn.retain(|fault| fault.operations.contains(&operation));
        drawn.retain(|fault| {
            fault
                .error
                .is_none_or(|(_, percent)| rand::random_range(0..100) < percent)
        });
        if origin == Origin::Node {
            let mut activity = lock(&self.activity);
            activity.has_written |= operation == DiskOperation::Write;
            activity.affected_by.retain(|fault| !drawn.contains(fault));
            activity.affected_by.extend_from_slice(&drawn);
        }
        drawn
    }

    /// Waits and fails as the active faults require for one operation.
    fn inject(&self, operation: DiskOperation, origin: Origin) -> io::Result<()> {
        let faults = self.draw_faults(operation, origin);
        std::thread::sleep(faults.iter().map(|fault| fault.latency.duration()).sum());
        match faults.iter().find_map(|fault| fault.error) {
            Some((DiskError::Io, _)) => Err(nix::Error::EIO.into()),
            Some((DiskError::NoSpace, _)) => Err(nix::Error::ENOSPC.into()),
            None => Ok(()),
        }
    }
}

/// A mount that is not served yet.
pub(crate) struct Mount {
    device: File,
    /// The directory that the mount hides.
    below: File,
}

impl Mount {
    /// Mounts over the directory `path` in this thread's mount namespace. `device` comes from [`open_device`].
    pub(crate) fn new(device: File, path: &Path) -> io::Result<Self> {
        let below = fs_err::File::open(path)?.into_file();
        let (fd, user, group) = (device.as_raw_fd(), getuid(), getgid());
        let mut options = format!("fd={fd},rootmode=40000,user_id={user},group_id={group},default_permissions");
        // Without root, the mount is in a user namespace, and `allow_other` would lock out the probes outside it.
        if user.is_root() {
            options.push_str(",allow_other");
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        nix::mount::mount(
            Some("trialnet"),
            path,
            Some(FILESYSTEM_TYPE),
            flags,
            Some(options.as_str()),
        )?;
        Ok(Self { device, below })
    }

    /// Serves the mount on new threads until it disappears. The operations of the thread with the ID `exempt` have no
    /// faults, and its writes count as synced.
    pub(crate) fn serve(self, disk: Arc<Disk>, exempt: Option<u32>) -> io::Result<()> {
        // The file system keeps a descriptor for each file that the kernel has cached.
        let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, limit, limit)?;

        let mut config = fuser::Config::default();
        config.n_threads = Some(THREADS);
        let filesystem = Passthrough::new(self.below, disk, exempt);
        let session = fuser::Session::from_fd(filesystem, self.device.into(), fuser::SessionACL::All, config)?;
        std::thread::Builder::new().spawn(move || {
            // The kernel has already applied the node's umask. The process's other threads keep their own.
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_FS)?;
            nix::sys::stat::umask(nix::sys::stat::Mode::empty());
            session.run()
        })?;
        Ok(())
    }
}

/// Opens a new connection to the kernel's FUSE driver.
pub(crate) fn open_device() -> io::Result<File> {
    Ok(fs_err::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/fuse")?
        .into_file())
}

/// Returns whether `path` is on a FUSE file system whose server responds.
pub(crate) fn is_mounted(path: &Path) -> bool {
    statfs(path).is_ok_and(|filesystem| filesystem.filesystem_type() == FUSE_SUPER_MAGIC)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_were_written_back_are_not_discarded() {
        let (disk, file) = (Disk::default(), Arc::new(tempfile::tempfile().unwrap()));
        for (offset, flush) in [(0, DiskCommand::WriteBack), (4, DiskCommand::Discard)] {
            lock(&disk.journal).write(1, &file, offset, b"data").unwrap();
            disk.control_disk(flush).unwrap();
        }
        assert_eq!(file.metadata().unwrap().len(), 4);
    }

    #[test]
    fn a_fault_applies_to_its_operations_until_its_lease_expires() {
        let disk = Disk::default();
        let fault = DiskFault {
            operations: vec![DiskOperation::Write],
            latency: Ms(0),
            error: Some((DiskError::NoSpace, 100)),
        };
        disk.set_faults(vec![fault.clone()], Ms::secs(3600));
        assert_eq!(
            disk.inject(DiskOperation::Write, Origin::Node).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        disk.inject(DiskOperation::Sync, Origin::Node).unwrap();
        disk.set_faults(vec![fault], Ms(0));
        disk.inject(DiskOperation::Write, Origin::Node).unwrap();
    }

    #[test]
    fn only_the_operations_of_the_node_count_as_activity() {
        let disk = Disk::default();
        let faults = vec![DiskFault {
            operations: vec![DiskOperation::Write],
            latency: Ms(0),
            error: Some((DiskError::Io, 100)),
        }];
        let lease = Ms::secs(3600);
        disk.set_faults(faults.clone(), lease);
        disk.inject(DiskOperation::Write, Origin::Probe).unwrap_err();
        disk.inject(DiskOperation::Read, Origin::Node).unwrap();
        assert_eq!(disk.activity(), DiskActivity::default());

        disk.inject(DiskOperation::Write, Origin::Node).unwrap_err();
        disk.set_faults(faults.clone(), lease);
        assert_eq!(disk.activity().affected_by, faults, "a renewal keeps the activity");

        disk.set_faults(Vec::new(), lease);
        disk.set_faults(faults, lease);
        assert_eq!(disk.activity().affected_by, [], "a repeated fault starts anew");
        assert!(disk.activity().has_written);
    }
}
