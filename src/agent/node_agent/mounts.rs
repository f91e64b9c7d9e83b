//! Makes a volume read-only or mounts a FUSE file system over it, only in one pod's mount namespaces (Linux).
//!
//! The client chooses the path and may control the container. So that it gains no access that its pod lacks, the agent
//! changes only the mounts under [`VOLUMES`], and never lifts a read-only flag that the container runtime has set.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statvfs::{FsFlags, statvfs};
use trialnet_host::process_table;
use trialnet_model::Ms;
use trialnet_model::sync::lock;

use super::protocol::{DiskRule, VOLUMES};
use crate::data::disk::{self, Disk, Mount};
use crate::process::pods;

/// The mounts that the node agent has made read-only.
#[derive(Default)]
pub(super) struct ReadOnlyVolumes(Arc<Mutex<BTreeSet<MountId>>>);

/// A volume in one container. Another container of the pod may have the same volume read-only from its start.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MountId {
    pod: String,
    /// The inode of the container's mount namespace.
    namespace: u64,
    /// The device and the inode of the volume's root.
    root: (u64, u64),
}

impl ReadOnlyVolumes {
    /// Remounts `path` read-only or read-write in each of the pod's mount namespaces. Returns `false` if none has that
    /// mount.
    ///
    /// # Errors
    /// If a namespace cannot be entered or the remount fails: a file is open for writing, the agent lacks the
    /// privilege, or it has not made the volume read-only itself.
    pub(super) fn set(&self, pod: &str, path: &Path, read_only: bool) -> io::Result<bool> {
        let pids = pods::processes(&[pod])?.remove(pod).unwrap_or_default();
        let containers = containers_with_mount(pod, &pids, path)?;
        let is_mounted = !containers.is_empty();
        for container in containers {
            let mut flags = container.flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
            flags.set(MsFlags::MS_RDONLY, read_only);
            let volumes = Arc::clone(&self.0);
            let pod = pod.to_owned();
            let namespace = container.namespace.metadata()?.ino();
            container.enter_volume(move |volume| {
                if statvfs(volume)?.flags().contains(FsFlags::ST_RDONLY) == read_only {
                    return Ok(());
                }
                let root = fs::metadata(volume)?;
                let root = (root.dev(), root.ino());
                let id = MountId { pod, namespace, root };
                if read_only {
                    lock(&volumes).insert(id);
                } else if !lock(&volumes).remove(&id) {
                    return Err(io::Error::other("this node agent has not made the volume read-only"));
                }
                mount(None::<&str>, volume, None::<&str>, flags, None::<&str>).map_err(|error| match error {
                    Errno::EBUSY => io::Error::other("a file on the volume is open for writing"),
                    error => error.into(),
                })
            })?;
        }
        Ok(is_mounted)
    }
}

/// The disks that the node agent serves, by pod UID. A disk is dropped with its last mount.
#[derive(Default)]
pub(super) struct Disks(Mutex<BTreeMap<String, Weak<Disk>>>);

impl Disks {
    /// Sets the faults of a pod's disk, and mounts it in the containers that lack it. `pids` are the pod's processes.
    pub(super) fn set(&self, pod: &str, pids: &[u32], rule: &DiskRule, lease: Ms) -> io::Result<()> {
        let mut all = lock(&self.0);
        all.retain(|_, disk| disk.strong_count() > 0);
        let disk = all.get(pod).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(pod.to_owned(), Arc::downgrade(&disk));
        disk.set_faults(rule.faults.clone(), lease);
        for container in containers_with_mount(pod, pids, &rule.path)? {
            if !container.has_disk {
                let device = disk::open_device()?;
                let supervisor = container.first_pid;
                // The supervisor's own writes, such as configuration files and snapshots, are not under test.
                container
                    .enter_volume(move |volume| Mount::new(device, volume))?
                    .serve(Arc::clone(&disk), Some(supervisor))?;
            }
        }
        Ok(())
    }

    /// Returns the disk of a pod.
    pub(super) fn get(&self, pod: &str) -> io::Result<Arc<Disk>> {
        let disk = lock(&self.0).get(pod).and_then(Weak::upgrade);
        disk.ok_or_else(|| io::Error::other("the pod has no FUSE mount"))
    }
}

/// The mount namespace of a container that has a volume.
struct Container {
    namespace: File,
    /// The volume's mount point.
    path: PathBuf,
    /// The container's oldest process.
    first_pid: u32,
    /// The flags of the volume's mount.
    flags: MsFlags,
    /// Whether trialnet's FUSE file system is mounted.
    has_disk: bool,
}

impl Container {
    /// Runs `act` on a temporary thread in the container's mount namespace, and passes it the volume's root.
    fn enter_volume<T: Send + 'static>(
        self,
        act: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        pods::on_own_thread(move || {
            // A thread that shares its file system attributes cannot enter another mount namespace.
            unshare(CloneFlags::CLONE_FS)?;
            setns(&self.namespace, CloneFlags::CLONE_NEWNS)?;
            // The container could replace a part of the path with a symbolic link, but not the working directory.
            std::env::set_current_dir(&self.path)?;
            if std::env::current_dir()? != self.path {
                return Err(io::Error::other("the path of the volume has a symbolic link"));
            }
            act(Path::new("."))
        })
    }
}

/// Returns the containers of a pod that have a mount at `path`. `pids` are the pod's processes.
fn containers_with_mount(pod: &str, pids: &[u32], path: &Path) -> io::Result<Vec<Container>> {
    if path.parent() != Some(Path::new(VOLUMES)) || path.file_name().is_none() {
        return Err(io::Error::other(format!("the path is not a volume in {VOLUMES}")));
    }
    let mut pids = pids.to_vec();
    pids.sort_by_cached_key(|pid| process_table::process_status(*pid).map(|status| status.start));
    let mut seen = BTreeSet::new();
    let mut containers = Vec::new();
    for pid in pids {
        let process = Path::new("/proc").join(pid.to_string());
        // Skip processes that have exited. The mounts come first, because a starting container changes its namespace.
        let (Ok(mounts), Ok(namespace)) = (
            fs::read_to_string(process.join("mountinfo")),
            File::open(process.join("ns/mnt")),
        ) else {
            continue;
        };
        let Some(flags) = flags(&mounts, path) else { continue };
        if pods::is_in_pod(pod, &process) && seen.insert(namespace.metadata()?.ino()) {
            containers.push(Container {
                namespace,
                path: path.to_owned(),
                first_pid: pid,
                flags,
                has_disk: mounts.contains(disk::FILESYSTEM_TYPE),
            });
        }
    }
    Ok(containers)
}

/// Returns the mount flags of `path`, such as `nosuid`, from the mountinfo text `mounts`; `None` if it is not mounted.
fn flags(mounts: &str, path: &Path) -> Option<MsFlags> {
    // The last entry is the visible mount. Its fifth field is the mount point, and its sixth the options.
    let options = mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ');
        fields.nth(4).filter(|at| Path::new(at) == path).and(fields.next())
    })?;
    let flags = options.split(',').map(|option| match option {
        "nosuid" => MsFlags::MS_NOSUID,
        "nodev" => MsFlags::MS_NODEV,
        "noexec" => MsFlags::MS_NOEXEC,
        "noatime" => MsFlags::MS_NOATIME,
        "nodiratime" => MsFlags::MS_NODIRATIME,
        "relatime" => MsFlags::MS_RELATIME,
        _ => MsFlags::empty(),
    });
    Some(flags.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remount_preserves_the_mount_flags() {
        let mounts = "36 35 98:0 / / rw,relatime - ext4 /dev/root rw\n\
                      40 36 0:50 /a /trialnet/volumes/home rw,nosuid,relatime shared:1 - tmpfs tmpfs rw\n";
        let home = flags(mounts, Path::new("/trialnet/volumes/home"));
        assert_eq!(home, Some(MsFlags::MS_NOSUID | MsFlags::MS_RELATIME));
        assert_eq!(flags(mounts, Path::new("/trialnet/volumes")), None);
    }

    #[test]
    fn only_a_nodes_volumes_can_be_remounted() {
        let set = |path| ReadOnlyVolumes::default().set("no-such-pod", Path::new(path), false);
        assert!(!set("/trialnet/data/home").unwrap());
        for path in [
            "/proc/sys",
            "/",
            "/trialnet/data",
            "/trialnet/data/..",
            "/trialnet/data/../../sys",
        ] {
            set(path).unwrap_err();
        }
    }
}
