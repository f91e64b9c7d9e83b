//! Linux: the network namespace of a pod, found by the pod's uid in the machine's process table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};

use crate::table;

/// The processes of pods, by the pod's uid: the name of a process's control group holds the uid of its pod, with `_` for `-` where systemd
/// made it. Processes that end meanwhile are left out.
pub(super) fn processes<'a>(uids: &[&'a str]) -> io::Result<BTreeMap<&'a str, Vec<u32>>> {
    let names: Vec<(&str, [String; 2])> = uids.iter().map(|uid| (*uid, names(uid))).collect();
    let mut found: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (pid, groups) in others()? {
        for (uid, names) in &names {
            if names.iter().any(|name| holds(&groups, name)) {
                found.entry(uid).or_default().push(pid);
            }
        }
    }
    Ok(found)
}

/// All processes with their control groups, but none that this program has started: those may be in a pod's groups too.
fn others() -> io::Result<Vec<(u32, String)>> {
    let own = table::descendants(std::process::id());
    let process = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let groups = fs::read_to_string(entry.path().join("cgroup")).ok()?;
        (!own.contains(&pid)).then_some((pid, groups))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(process).collect())
}

/// How the control group of a pod may be called.
fn names(uid: &str) -> [String; 2] {
    [format!("pod{uid}"), format!("pod{}", uid.replace('-', "_"))]
}

/// Whether one of these control groups has this in its name. CRI-O's monitor of a container has the names of that too, and the machine's own namespaces.
fn holds(groups: &str, name: &str) -> bool {
    let of_it = |group: &str| group.contains(name) && !group.contains("conmon-");
    groups.lines().any(of_it)
}

/// Whether the process of this folder of the table belongs to a pod.
pub(super) fn is_of(uid: &str, process: &Path) -> bool {
    let groups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
    names(uid).iter().any(|name| holds(&groups, name))
}

/// Acts in the network namespace of a pod, on a thread of its own, which ends with it. `None`: none of these processes is there any more.
///
/// # Errors
/// When the namespace cannot be entered, and those of `act`.
pub(super) fn inside<T: Send + 'static>(
    uid: &str,
    pids: &[u32],
    act: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<Option<T>> {
    for pid in pids {
        let process = Path::new("/proc").join(pid.to_string());
        let Ok(namespace) = File::open(process.join("ns/net")) else {
            continue;
        };
        // Another process may have got the number before the namespace was open.
        if !is_of(uid, &process) {
            continue;
        }
        let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
        if network(&process).is_some_and(|own| network(Path::new("/proc/1")) == Some(own)) {
            let why = "it has the network of its machine, where a rule would strike everybody";
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("the pod {uid}: {why}"),
            ));
        }
        return on_own_thread(move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            act()
        })
        .map(Some);
    }
    Ok(None)
}

/// The same in a pod of which it is not known yet which processes it has.
///
/// # Errors
/// As [`inside`]; that there is no such pod.
pub(super) fn within<T: Send + 'static>(
    uid: &str,
    act: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let found = processes(&[uid])?.remove(uid).unwrap_or_default();
    let gone = || io::Error::new(io::ErrorKind::NotFound, format!("the pod {uid} has no process here"));
    inside(uid, &found, act)?.ok_or_else(gone)
}

/// The processes of a container, by its id; the first one first. What this program has started in there is none of them.
pub(super) fn of_container(container: &str) -> io::Result<Vec<u32>> {
    // An empty id would be everybody's.
    if container.len() < SHORTEST_ID {
        return Err(io::Error::other(format!("{container:?} is no container's id")));
    }
    let mut found = Vec::new();
    for (pid, groups) in others()? {
        if holds(&groups, container)
            && let Some(seen) = table::look(pid)
        {
            found.push((seen.start, pid));
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, pid)| pid).collect())
}

/// One of `containers` that is not a container ID, or that has a process outside the pods with these UIDs.
pub(super) fn find_foreign_container(uids: &BTreeSet<String>, containers: &[String]) -> io::Result<Option<String>> {
    let cgroups: Vec<String> = others()?.into_iter().map(|(_, cgroups)| cgroups).collect();
    Ok(containers.iter().find(|id| is_foreign(id, uids, &cgroups)).cloned())
}

/// `processes` has the content of `/proc/PID/cgroup` for each process.
fn is_foreign(container: &str, uids: &BTreeSet<String>, processes: &[String]) -> bool {
    // IDs are matched as substrings of cgroup paths, so any other text could select the processes of many pods.
    let is_id = container.len() >= SHORTEST_ID && container.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_allowed = |cgroups: &String| uids.iter().flat_map(|uid| names(uid)).any(|name| holds(cgroups, &name));
    !is_id || (processes.iter()).any(|cgroups| holds(cgroups, container) && !is_allowed(cgroups))
}

/// Ids have 64 digits; fewer than these name nobody for certain.
const SHORTEST_ID: usize = 32;

/// Acts in a new network namespace that goes with it.
///
/// # Errors
/// When there can be none, and those of `act`.
pub(super) fn apart<T: Send + 'static>(act: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    on_own_thread(move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        act()
    })
}

/// Acts on a thread that ends with it, and takes with it whatever it has entered.
pub(super) fn on_own_thread<T: Send + 'static>(act: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let ended = std::thread::Builder::new().name("apart".to_owned()).spawn(act)?.join();
    ended.unwrap_or_else(|_| Err(io::Error::other("the thread in another namespace panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_of_a_pod_are_known() {
        let uid = "0d6e-11";
        let v1 = format!("4:memory:/kubepods/besteffort/pod{uid}/cafe");
        let systemd = "0::/../kubepods-besteffort-pod0d6e_11.slice/cri-containerd-cafe.scope";
        for groups in [v1.as_str(), systemd] {
            assert!(names(uid).iter().any(|name| groups.contains(name)), "{groups}");
        }
        assert!(!names("0d6e-1f").iter().any(|name| systemd.contains(name)));
        let monitor = "0::/kubepods-besteffort-pod0d6e_11.slice/crio-conmon-cafe.scope";
        assert!(holds(systemd, "cafe") && !holds(monitor, "cafe"));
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
    fn a_pod_that_is_not_there_has_no_processes() {
        assert_eq!(processes(&["no-such-pod"]).unwrap(), BTreeMap::new());
        let never = || -> io::Result<()> { unreachable!("there is no such process") };
        assert!(inside("no-such-pod", &[std::process::id()], never).unwrap().is_none());
        assert!(within("no-such-pod", never).is_err());
        assert!(of_container("").is_err());
        assert_eq!(of_container(&"0".repeat(64)).unwrap(), [0; 0]);
    }
}
