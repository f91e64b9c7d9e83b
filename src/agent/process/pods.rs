//! Finds a pod's processes and network namespace by its UID, in the cluster node's process table (Linux).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use trialnet_host::process_table;

/// Returns the PIDs of the processes of each pod in `uids`, found by their cgroup paths. Omits pods without processes.
pub(crate) fn processes<'a>(uids: &[&'a str]) -> io::Result<BTreeMap<&'a str, Vec<u32>>> {
    let mut found: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (pid, groups) in other_processes()? {
        for uid in uids.iter().filter(|uid| has_pod_cgroup(&groups, uid)) {
            found.entry(uid).or_default().push(pid);
        }
    }
    Ok(found)
}

/// Lists all processes with their cgroups, except the node agent's descendants, which may have joined a pod's cgroups.
fn other_processes() -> io::Result<Vec<(u32, String)>> {
    let own = process_table::descendants(std::process::id());
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        if let Some(Ok(pid)) = entry.file_name().to_str().map(str::parse)
            && !own.contains(&pid)
            && let Ok(groups) = fs::read_to_string(entry.path().join("cgroup"))
        {
            processes.push((pid, groups));
        }
    }
    Ok(processes)
}

/// Returns the name of a pod's cgroup under the cgroupfs driver and under the systemd driver.
fn cgroup_names(uid: &str) -> [String; 2] {
    [format!("pod{uid}"), format!("pod{}", uid.replace('-', "_"))]
}

/// Returns whether a line of `groups`, the content of `/proc/PID/cgroup`, contains `name`. Ignores the cgroup of
/// conmon, CRI-O's container monitor, which is named after the container but runs outside it.
fn cgroups_contain(groups: &str, name: &str) -> bool {
    groups
        .lines()
        .any(|group| group.contains(name) && !group.contains("conmon-"))
}

/// Returns whether `groups`, the content of `/proc/PID/cgroup`, has a cgroup of the pod with this UID.
fn has_pod_cgroup(groups: &str, uid: &str) -> bool {
    cgroup_names(uid).iter().any(|name| cgroups_contain(groups, name))
}

/// Returns whether the process with this `/proc` directory belongs to the pod.
pub(crate) fn is_in_pod(uid: &str, process: &Path) -> bool {
    fs::read_to_string(process.join("cgroup")).is_ok_and(|groups| has_pod_cgroup(&groups, uid))
}

/// Runs `act` on a temporary thread in the network namespace of pod `uid`, which it enters through one of the pod's
/// `pids`. Returns `None` if none of these processes still exists.
pub(crate) fn in_netns_of_pids<T: Send + 'static>(
    uid: &str,
    pids: &[u32],
    act: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<Option<T>> {
    for pid in pids {
        let process = Path::new("/proc").join(pid.to_string());
        let Ok(namespace) = File::open(process.join("ns/net")) else {
            continue;
        };
        // The PID may have been reused before the namespace was opened.
        if !is_in_pod(uid, &process) {
            continue;
        }
        if let Ok(own) = fs::read_link(process.join("ns/net"))
            && fs::read_link("/proc/1/ns/net").is_ok_and(|host| host == own)
        {
            let reason =
                format!("pod {uid} uses the host network, so a packet rule would affect the whole cluster node");
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        return on_own_thread(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            act()
        })
        .map(Some);
    }
    Ok(None)
}

/// Runs `act` in the network namespace of the pod with this UID. Fails if the pod has no process on this cluster node.
pub(crate) fn in_pod_netns<T: Send + 'static>(
    uid: &str,
    act: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let found = processes(&[uid])?.remove(uid).unwrap_or_default();
    let gone = format!("pod {uid} has no process on this cluster node");
    in_netns_of_pids(uid, &found, act)?.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, gone))
}

/// Returns the PIDs of a container's processes, oldest first, except those that the node agent started.
pub(crate) fn container_pids(container: &str) -> io::Result<Vec<u32>> {
    // An empty ID would match every process.
    if container.len() < MIN_ID_LEN {
        return Err(io::Error::other(format!("{container:?} is not a container ID")));
    }
    let mut found = Vec::new();
    for (pid, groups) in other_processes()? {
        if cgroups_contain(&groups, container)
            && let Some(status) = process_table::process_status(pid)
        {
            found.push((status.start, pid));
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, pid)| pid).collect())
}

/// Returns the first of `containers` whose ID is malformed or that runs outside the pods with these `uids`, if any.
pub(crate) fn find_foreign_container(uids: &BTreeSet<String>, containers: &[String]) -> io::Result<Option<String>> {
    let cgroups: Vec<String> = other_processes()?.into_iter().map(|(_, cgroups)| cgroups).collect();
    Ok(containers.iter().find(|id| is_foreign(id, uids, &cgroups)).cloned())
}

/// Returns whether the ID `container` is malformed, or the container runs outside the pods with these `uids`.
/// `processes` has the content of `/proc/PID/cgroup` for each process.
fn is_foreign(container: &str, uids: &BTreeSet<String>, processes: &[String]) -> bool {
    // IDs are matched as substrings of cgroup paths, so any other text could select the processes of many pods.
    let is_id = container.len() >= MIN_ID_LEN && container.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_id {
        return true;
    }
    processes
        .iter()
        .filter(|cgroups| cgroups_contain(cgroups, container))
        .any(|cgroups| !uids.iter().any(|uid| has_pod_cgroup(cgroups, uid)))
}

/// The minimum length of a container ID. A full ID has 64 hex digits, and a short prefix could be ambiguous.
const MIN_ID_LEN: usize = 32;

/// Runs `act` in a temporary network namespace.
pub(crate) fn in_new_netns<T: Send + 'static>(act: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    on_own_thread(move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        act()
    })
}

/// Runs `act` on a temporary thread, so that the namespaces it enters do not affect the caller.
pub(crate) fn on_own_thread<T: Send + 'static>(act: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let ended = std::thread::Builder::new()
        .name("namespace".to_owned())
        .spawn(act)?
        .join();
    ended.unwrap_or_else(|_| Err(io::Error::other("the thread in another namespace panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroupfs_and_systemd_cgroup_names_match() {
        let uid = "0d6e-11";
        let v1 = format!("4:memory:/kubepods/besteffort/pod{uid}/cafe");
        let systemd = "0::/../kubepods-besteffort-pod0d6e_11.slice/cri-containerd-cafe.scope";
        for groups in [v1.as_str(), systemd] {
            assert!(cgroup_names(uid).iter().any(|name| groups.contains(name)), "{groups}");
        }
        assert!(!cgroup_names("0d6e-1f").iter().any(|name| systemd.contains(name)));
        let monitor = "0::/kubepods-besteffort-pod0d6e_11.slice/crio-conmon-cafe.scope";
        assert!(cgroups_contain(systemd, "cafe") && !cgroups_contain(monitor, "cafe"));
    }

    #[test]
    fn a_container_is_foreign_unless_its_processes_are_in_an_allowed_pod() {
        let [own, other, exited] = ["a", "b", "c"].map(|digit| digit.repeat(64));
        let processes = [
            format!("0::/kubepods-besteffort.slice/kubepods-besteffort-pod1_1.slice/cri-containerd-{own}.scope"),
            format!("4:memory:/kubepods/besteffort/pod2-2/{other}"),
        ];
        let is_foreign = |container: &str| is_foreign(container, &["1-1".to_owned()].into(), &processes);
        assert!(!is_foreign(&own) && !is_foreign(&exited));
        assert!(is_foreign(&other) && is_foreign("") && is_foreign("kubepods-besteffort.slice/kubepods-besteffort-"));
    }

    #[test]
    fn missing_pod_has_no_processes() {
        assert_eq!(processes(&["no-such-pod"]).unwrap(), BTreeMap::new());
        let never = || -> io::Result<()> { unreachable!("there is no such process") };
        assert!(
            in_netns_of_pids("no-such-pod", &[std::process::id()], never)
                .unwrap()
                .is_none()
        );
        assert!(in_pod_netns("no-such-pod", never).is_err());
        assert!(container_pids("").is_err());
        assert_eq!(container_pids(&"0".repeat(64)).unwrap(), [0; 0]);
    }
}
