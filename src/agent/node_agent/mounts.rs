//! Remounts a volume read-only, only in the mount namespaces of one pod's containers (Linux).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use super::pods;

/// Remounts `path` read-only or read-write in each of the pod's mount namespaces. Returns `false` if none has that
/// mount.
///
/// # Errors
/// If a namespace cannot be entered or the remount fails: a file is open for writing, or the agent lacks the privilege.
pub(super) fn set_read_only(pod: &str, path: &Path, read_only: bool) -> io::Result<bool> {
    let found = pods::processes(&[pod])?;
    let mut done = BTreeSet::new();
    for pid in found.get(pod).into_iter().flatten() {
        let process = Path::new("/proc").join(pid.to_string());
        // Skip processes that have exited.
        let (Ok(namespace), Ok(mounts)) = (
            File::open(process.join("ns/mnt")),
            fs::read_to_string(process.join("mountinfo")),
        ) else {
            continue;
        };
        let Some(kept) = flags(&mounts, path) else { continue };
        if !pods::is_in_pod(pod, &process) || !done.insert(namespace.metadata()?.ino()) {
            continue;
        }
        let mut flags = kept | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
        flags.set(MsFlags::MS_RDONLY, read_only);
        let path = path.to_owned();
        pods::on_own_thread(move || {
            // A thread that shares its file system attributes cannot enter another mount namespace.
            unshare(CloneFlags::CLONE_FS)?;
            setns(&namespace, CloneFlags::CLONE_NEWNS)?;
            let none: Option<&str> = None;
            mount(none, &path, none, flags, none).map_err(|error| match error {
                Errno::EBUSY => io::Error::other("a file on the volume is open for writing"),
                error => error.into(),
            })
        })?;
    }
    Ok(!done.is_empty())
}

/// Returns the mount flags of `path`, such as `nosuid`, from the mountinfo text `mounts`; `None` if it is not mounted.
fn flags(mounts: &str, path: &Path) -> Option<MsFlags> {
    // The last entry is the visible mount. Its fifth field is the mount point, and its sixth the options.
    let options = mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ');
        fields.nth(4).filter(|at| Path::new(at) == path).and(fields.next())
    })?;
    let flag = |option| match option {
        "nosuid" => MsFlags::MS_NOSUID,
        "nodev" => MsFlags::MS_NODEV,
        "noexec" => MsFlags::MS_NOEXEC,
        "noatime" => MsFlags::MS_NOATIME,
        "nodiratime" => MsFlags::MS_NODIRATIME,
        "relatime" => MsFlags::MS_RELATIME,
        _ => MsFlags::empty(),
    };
    Some(options.split(',').map(flag).collect())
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
    fn missing_pod_has_no_mounts() {
        assert!(!set_read_only("no-such-pod", Path::new("/"), true).unwrap());
    }
}
