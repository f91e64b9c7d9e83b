//! Runs CPU stress in attached pods, which have no supervisor, until the fault lease expires (Linux).
//!
//! Each stressor process joins the container's cgroups, so that its usage counts against the container. It spawns a
//! worker in the container's PID namespace, so that the worker dies with the container. Both die with the node agent.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use trialnet_host::process_table;
use trialnet_host::process_table::ProcessId;
use trialnet_model::StepId;
use trialnet_model::record::process::StressUsage;
use trialnet_model::sync::lock;

use super::protocol::CpuStressor;
use crate::process::{pods, stress, stress_usage};

/// The cluster node's cgroup root, accessed through PID 1 because a container may see only its own cgroups.
const CGROUP_ROOT: &str = "/proc/1/root/sys/fs/cgroup";

/// The running stressors, by container ID and fault ID.
#[derive(Default)]
pub(super) struct Stressors(Mutex<BTreeMap<(String, StepId), Stressor>>);

struct Stressor {
    pod: String,
    cpu: u32,
    child: Child,
    until: Instant,
}

impl Stressor {
    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Stressor {
    fn drop(&mut self) {
        // The worker is in the same process group.
        process_table::signal_group(self.child.id(), Signal::SIGKILL);
        drop(self.child.wait());
    }
}

impl Stressors {
    /// Makes a pod's stressors match `desired`, and keeps them for `lease`. Call it on the main thread, because a
    /// stressor is killed when the thread that spawned it exits.
    pub(super) fn set(&self, pod: &str, desired: &[CpuStressor], lease: Duration) -> io::Result<()> {
        let mut all = lock(&self.0);
        all.retain(|(container, fault), stressor| {
            if stressor.pod != pod {
                return true;
            }
            let is_desired = desired
                .iter()
                .any(|wanted| wanted.container == *container && wanted.fault == *fault && wanted.cpu == stressor.cpu);
            is_desired && stressor.is_running()
        });
        let until = Instant::now() + lease;
        for CpuStressor { container, fault, cpu } in desired {
            let key = (container.clone(), fault.clone());
            if let Some(stressor) = all.get_mut(&key) {
                stressor.until = until;
                continue;
            }
            let stressor = Stressor {
                pod: pod.to_owned(),
                cpu: *cpu,
                child: stress::command(&own_command()?, *cpu, 0)
                    .args(["--within", container])
                    .spawn()?,
                until,
            };
            all.insert(key, stressor);
        }
        Ok(())
    }

    /// Kills the stressors whose lease has expired.
    pub(super) fn expire(&self) {
        lock(&self.0).retain(|_, stressor| stressor.until > Instant::now());
    }

    /// Measures the resource usage of a fault's stressor in each container; `None` where no stressor is running.
    ///
    /// # Errors
    /// If a stressor process has not yet started its child process inside the container.
    pub(super) async fn measure(&self, containers: &[String], fault: &StepId) -> io::Result<Vec<Option<StressUsage>>> {
        let mut usages = Vec::new();
        for container in containers {
            let key = (container.clone(), fault.to_owned());
            let parent = lock(&self.0)
                .get_mut(&key)
                .and_then(|stressor| stressor.is_running().then(|| stressor.child.id()));
            // The parent process only waits for the worker, so measure the worker.
            let worker = parent.and_then(|parent| ProcessId::from_pid(*process_table::descendants(parent).last()?));
            usages.push(match worker {
                Some(worker) => stress_usage::measure(worker).await,
                None if parent.is_some() => {
                    return Err(io::Error::other(
                        "the CPU stressor has not started in the container yet",
                    ));
                }
                None => None,
            });
        }
        Ok(usages)
    }
}

/// Returns the command line that runs trialnet's binary: this process's arguments before its subcommand.
fn own_command() -> io::Result<Vec<String>> {
    let line = fs::read_to_string("/proc/self/cmdline")?;
    let args = line
        .split('\0')
        .take_while(|arg| !["node-agent", "stress"].contains(arg));
    Ok(args.map(str::to_owned).collect())
}

/// Runs `cpu` busy threads in the container with this ID, and returns when they exit.
pub(crate) fn run_in_container(container: &str, cpu: u32) -> io::Result<ExitCode> {
    let gone = "the container is not running on this cluster node";
    let pids = pods::container_pids(container)?;
    let pid = *pids.first().ok_or(io::Error::new(io::ErrorKind::NotFound, gone))?;
    join_cgroups(pid)?;
    setns(File::open(format!("/proc/{pid}/ns/pid"))?, CloneFlags::CLONE_NEWPID)?;
    let own = own_command()?;
    let (exe, first) = own.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // Unlike `stress::command`, this keeps the worker in this process group.
    let status = (Command::new(exe).args(first))
        .args(["shim", "--supervisor", &std::process::id().to_string(), "--"])
        .args(&own)
        .args(["stress", "--cpu", &cpu.to_string(), "--memory", "0"])
        .stdin(Stdio::null())
        .status()?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Moves this process into the cgroups of process `pid`.
///
/// # Errors
/// If the move is not permitted or the CPU cgroup was not joined.
fn join_cgroups(pid: u32) -> io::Result<()> {
    let theirs = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let own = std::process::id().to_string();
    for dir in cgroup_dirs(&theirs, Path::new(CGROUP_ROOT)) {
        match fs::write(dir.join("cgroup.procs"), &own) {
            // Not every hierarchy is mounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            done => done?,
        }
    }
    let now = fs::read_to_string("/proc/self/cgroup")?;
    let [target, current] = [&theirs, &now].map(|text| cpu_cgroup(text).unwrap_or_default());
    if target == current {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "cannot move the CPU stressor from cgroup {current} to cgroup {target}"
    )))
}

/// Parses `/proc/<pid>/cgroup` (cgroups(7)) into the controllers (empty in v2) and the path of each cgroup.
fn parse_cgroups(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
}

/// Returns the directory under `root` of each cgroup in `text`, the content of `/proc/<pid>/cgroup`.
fn cgroup_dirs(text: &str, root: &Path) -> Vec<PathBuf> {
    let only_one = parse_cgroups(text).count() == 1;
    let mut dirs = Vec::new();
    for (controllers, path) in parse_cgroups(text) {
        let hierarchy = match controllers {
            "" if only_one => "",
            "" => "unified",
            some => some.trim_prefix("name="),
        };
        dirs.push(root.join(hierarchy).join(path.trim_start_matches('/')));
    }
    dirs
}

/// Returns the path of the cgroup that has the CPU controller.
fn cpu_cgroup(text: &str) -> Option<&str> {
    let v1 = parse_cgroups(text).find(|(controllers, _)| controllers.split(',').any(|name| name == "cpu"));
    // The line of cgroup v2 lists no controllers.
    let (_, path) = v1.or_else(|| parse_cgroups(text).find(|(controllers, _)| controllers.is_empty()))?;
    Some(path)
}

/// Checks that this process may join cgroups, by rejoining its own.
pub(super) fn probe() -> io::Result<()> {
    join_cgroups(std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroup_v1_and_v2_paths_are_resolved() {
        let root = Path::new("/groups");
        let shown = |groups: &str| -> Vec<String> {
            let all = cgroup_dirs(groups, root);
            all.iter().map(|dir| dir.display().to_string()).collect()
        };
        let old = "3:cpu,cpuacct:/pods/a\n2:name=systemd:/pods/b\n0::/pods/c\n";
        assert_eq!(
            shown(old),
            [
                "/groups/cpu,cpuacct/pods/a",
                "/groups/systemd/pods/b",
                "/groups/unified/pods/c"
            ]
        );
        assert_eq!(cpu_cgroup(old), Some("/pods/a"));
        assert_eq!(shown("0::/pods/c\n"), ["/groups/pods/c"]);
        assert_eq!(cpu_cgroup("0::/pods/c\n"), Some("/pods/c"));
        assert_eq!(cpu_cgroup("4:cpuset:/x\n"), None);
    }

    #[test]
    fn entering_a_missing_container_fails() {
        let none = run_in_container(&"0".repeat(64), 1).unwrap_err();
        assert_eq!(none.kind(), io::ErrorKind::NotFound, "{none}");
        assert!(
            run_in_container("", 1).is_err(),
            "an empty ID would match every container"
        );
    }
}
