//! The registry of runs on this host: one small file per run, used to list active runs and to clean up after crashed
//! ones. This module also reserves a range of loopback addresses for each local run.
//!
//! The local supervisor writes the entry before it creates any resource, and removes it after the last one is gone.

use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use crate::env::STATE_DIR;
use serde::{Deserialize, Serialize};
use trialnet_files::confined::ConfinedDir;
use trialnet_model::Ms;
use trialnet_model::error::{InfraCode, InfraError};

use crate::files::{self, ignore_not_found};
use crate::process_table::{self, ProcessId};

/// The name of the file that marks the parent of the nodes' home directories with the run ID. Trialnet never removes a
/// directory without this file.
const MARKER: &str = ".trialnet-run";

/// How long to wait for leftover processes to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The registry entry of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEntry {
    /// The ID that identifies the run, which `trialnet ps` shows.
    pub run: String,
    /// The name of the run's scenario, which `trialnet ps` shows.
    pub scenario: String,
    /// The trialnet process that started the run.
    pub owner: ProcessId,
    /// The process that cleans up after the run: the local supervisor or, on Kubernetes, the reaper, which deletes the
    /// run's namespace.
    pub supervisor: ProcessId,
    /// The directory with the run's plan, records, logs and reports.
    pub run_dir: PathBuf,
    /// The directory that contains the nodes' home directories.
    pub homes: PathBuf,
    /// Whether `homes` stays even if the run is killed, as with `--keep always`.
    #[serde(default)]
    pub keeps_homes: bool,
    /// The second octet of the loopback range 127.N.0.0/16 that the run has reserved; `None` if it has none.
    pub slot: Option<u8>,
    /// The start time, in Unix milliseconds.
    pub started_at: u64,
    /// The PID namespace of the run's processes; see [`pid_namespace`].
    pub pid_namespace: String,
    /// The location of a Kubernetes run; `None` for a local run. [`gc`] skips Kubernetes runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterLocation>,
}

/// The Kubernetes cluster and namespace that a run uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLocation {
    /// The kubeconfig file that the user named; `None` for `$KUBECONFIG` or `~/.kube/config`.
    pub kubeconfig: Option<PathBuf>,
    /// The absolute paths of the kubeconfig files that the run used, so that `trialnet gc` finds the same cluster from
    /// any shell. If the list is empty, the field `kubeconfig` determines the files.
    #[serde(default)]
    pub kubeconfig_files: Vec<PathBuf>,
    /// The name of the kubeconfig context through which the run reaches its cluster.
    pub context: String,
    /// The name of the run's own namespace, which a run in a shared namespace may never create.
    pub namespace: String,
    /// The existing namespace that holds the run's objects; `None` if they are in its own.
    #[serde(default)]
    pub shared_namespace: Option<String>,
    /// The name of the cluster, if it was created for this run and is deleted with it; `None` for an existing cluster.
    pub created: Option<String>,
    /// Whether the suite or another network of the same scenario has created that cluster, and deletes it.
    #[serde(default)]
    pub is_guest: bool,
}

/// Returns an identifier for this process's PID namespace. Containers may share the registry directory but not PIDs, so
/// runs from other namespaces are neither listed nor collected.
#[must_use]
pub fn pid_namespace() -> String {
    std::fs::read_link("/proc/self/ns/pid")
        .map(|link| link.display().to_string())
        .unwrap_or_default()
}

/// Whether a registered run is active, is being cleaned up, or was abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunLiveness {
    /// The trialnet process that started the run is alive.
    Up,
    /// Trialnet has exited, and the process that cleans up after it ([`RunEntry::supervisor`]) is still running.
    CleaningUp,
    /// Trialnet and the process that cleans up after it have both exited; [`gc`] removes what they left behind.
    LeftOver,
}

impl RunEntry {
    /// Creates the registry entry of a local run. `owner` is the PID of the trialnet process that started the run, and
    /// the calling process is recorded as its supervisor.
    ///
    /// # Errors
    /// If `owner` or the calling process is missing from the process table.
    pub fn new(run: &str, scenario: &str, owner: u32, run_dir: &Path) -> Result<Self, InfraError> {
        Ok(Self {
            run: run.to_owned(),
            scenario: scenario.to_owned(),
            owner: identify_process(owner)?,
            supervisor: identify_process(std::process::id())?,
            run_dir: run_dir.to_owned(),
            homes: run_dir.join("homes"),
            keeps_homes: false,
            slot: None,
            started_at: Ms::from(UNIX_EPOCH.elapsed().unwrap_or_default()).0,
            pid_namespace: pid_namespace(),
            cluster: None,
        })
    }

    /// Returns whether the run is active, being cleaned up or abandoned, by checking `owner` and `supervisor`.
    #[must_use]
    pub fn liveness(&self) -> RunLiveness {
        if self.owner.is_alive() {
            RunLiveness::Up
        } else if self.supervisor.is_alive() {
            RunLiveness::CleaningUp
        } else {
            RunLiveness::LeftOver
        }
    }

    /// Returns the PIDs of the run's live processes.
    #[must_use]
    pub fn processes(&self) -> Vec<u32> {
        process_table::pids_of_run(&self.run)
    }
}

/// Lists this user's runs on this host, oldest first. Skips unreadable entries.
#[must_use]
pub fn list_runs() -> Vec<RunEntry> {
    state_dir().map(|dir| list_runs_in(&dir)).unwrap_or_default()
}

fn identify_process(pid: u32) -> Result<ProcessId, InfraError> {
    ProcessId::from_pid(pid).ok_or_else(|| {
        InfraError::new(
            InfraCode::SupervisorSetup,
            format!("cannot find trialnet process {pid}"),
        )
    })
}

/// Lists the runs in `state_dir`; see [`list_runs`].
#[must_use]
pub fn list_runs_in(state_dir: &Path) -> Vec<RunEntry> {
    let files = std::fs::read_dir(state_dir.join("runs"))
        .into_iter()
        .flatten()
        .flatten();
    let namespace = pid_namespace();
    let mut runs = Vec::new();
    for file in files {
        let path = file.path();
        if path.extension() == Some("json".as_ref())
            && let Ok(content) = std::fs::read(path)
            && let Ok(entry) = serde_json::from_slice::<RunEntry>(&content)
            && entry.pid_namespace == namespace
        {
            runs.push(entry);
        }
    }
    runs.sort_by(|a, b| (a.started_at, &a.run).cmp(&(b.started_at, &b.run)));
    runs
}

/// What `trialnet gc` has cleaned up, and what it failed to clean up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GcReport {
    /// Descriptions of the cleanup actions that were taken, or would be taken in a dry run.
    pub done: Vec<String>,
    /// Descriptions of the cleanup actions that failed.
    pub left: Vec<String>,
}

impl GcReport {
    /// Appends the results of `other`.
    pub fn extend(&mut self, other: Self) {
        self.done.extend(other.done);
        self.left.extend(other.left);
    }
}

/// Removes the processes, node home directories and registry entry of every run whose trialnet process and local
/// supervisor have both exited. The homes stay if the run [keeps them](RunEntry::keeps_homes).
///
/// Skips Kubernetes runs, and any process or directory that is not marked with the run ID.
#[must_use]
pub fn gc(dry_run: bool) -> GcReport {
    match state_dir() {
        Ok(dir) => gc_in(&dir, dry_run),
        Err(error) => GcReport {
            left: vec![format!("cannot open the run registry: {error}")],
            ..GcReport::default()
        },
    }
}

/// Cleans up the abandoned local runs that are registered in `state_dir`, like [`gc`].
#[must_use]
pub fn gc_in(state_dir: &Path, dry_run: bool) -> GcReport {
    let mut done = Vec::new();
    let mut failures = Vec::new();
    for entry in list_runs_in(state_dir) {
        if entry.liveness() != RunLiveness::LeftOver || entry.cluster.is_some() {
            continue;
        }
        let RunEntry { run, homes, .. } = &entry;
        let processes = entry.processes();
        let removes_homes = !entry.keeps_homes && homes.exists();
        if dry_run {
            for pid in processes {
                done.push(format!("run {run}: would kill process {pid}"));
            }
            if removes_homes {
                done.push(format!("run {run}: would remove {}", homes.display()));
            }
            continue;
        }
        let left = process_table::kill_run(run, KILL_TIMEOUT);
        for pid in processes {
            if left.contains(&pid) {
                failures.push(format!("run {run}: could not kill process {pid}"));
            } else {
                done.push(format!("run {run}: killed process {pid}"));
            }
        }
        if removes_homes {
            match remove_homes(homes, run) {
                Ok(()) => done.push(format!("run {run}: removed {}", homes.display())),
                Err(error) => failures.push(format!("run {run}: could not remove {}: {error}", homes.display())),
            }
        }
        // Keep the entry while anything is left, so that the next call retries.
        if left.is_empty() && (entry.keeps_homes || !homes.exists()) {
            remove_entry(state_dir, run);
        }
    }
    // A run on attached pods may have no cleanup process.
    if !dry_run {
        for socket in list_sockets(state_dir) {
            remove_stale_socket(&socket);
        }
    }
    GcReport { done, left: failures }
}

/// Returns the registry directory, creating it if needed.
///
/// The directory is the value of the environment variable [`STATE_DIR`] if set, otherwise `$XDG_RUNTIME_DIR/trialnet`,
/// or `/tmp/trialnet-<uid>` as a last resort.
///
/// # Errors
/// If the directory cannot be created or belongs to another user.
pub fn state_dir() -> io::Result<PathBuf> {
    let dir = if let Some(dir) = read_path_variable(STATE_DIR) {
        dir
    } else if let Some(runtime_dir) = read_path_variable("XDG_RUNTIME_DIR")
        && runtime_dir.is_dir()
    {
        runtime_dir.join("trialnet")
    } else {
        format!("/tmp/trialnet-{}", nix::unistd::getuid()).into()
    };
    prepare(&dir)?;
    Ok(dir)
}

/// Returns the path in an environment variable; `None` if it is unset or empty.
fn read_path_variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name)?;
    (!value.is_empty()).then(|| value.into())
}

/// Creates a registry directory that only this user can read.
///
/// # Errors
/// If it cannot be created or belongs to another user.
pub fn prepare(dir: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir.join("runs"))?;
    let owner = std::fs::symlink_metadata(dir)?.uid();
    if owner != nix::unistd::getuid().as_raw() {
        let dir = dir.display();
        let message = format!("{dir} belongs to user {owner}; set {STATE_DIR} to another directory");
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    Ok(())
}

/// Writes or replaces a run's registry entry atomically.
///
/// # Errors
/// If the file cannot be written.
pub fn write_entry(state_dir: &Path, entry: &RunEntry) -> io::Result<()> {
    files::write_atomically(&entry_path(state_dir, &entry.run), &serde_json::to_vec(entry)?, 0o644)
}

/// Removes a run's registry entry and, if the run has exited, its control socket. Ignores missing files.
pub fn remove_entry(state_dir: &Path, run: &str) {
    remove_stale_socket(&socket_path(state_dir, run));
    // An entry that cannot be removed is listed as left over, and the next `gc` retries.
    drop(std::fs::remove_file(entry_path(state_dir, run)));
}

/// Removes a control socket unless a process listens on it. A held run can outlive its network.
fn remove_stale_socket(socket: &Path) {
    let connection = std::os::unix::net::UnixStream::connect(socket);
    if connection.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        drop(std::fs::remove_file(socket));
    }
}

/// Adds a Kubernetes run to the registry, and creates its directory for files on the host.
///
/// # Errors
/// If the entry or the directory cannot be written.
pub fn add_cluster_run(state_dir: &Path, entry: &RunEntry) -> io::Result<()> {
    write_entry(state_dir, entry)?;
    create_homes(&entry.homes, &entry.run)
}

/// Removes a Kubernetes run's files on the host, and then its registry entry.
pub fn remove_cluster_run(state_dir: &Path, run: &str) {
    let mut entries = list_runs_in(state_dir).into_iter();
    let entry = entries.find(|entry| entry.run == run);
    // Otherwise the run is listed as left over, and the next `gc` retries.
    if entry.is_none_or(|entry| remove_homes(&entry.homes, run).is_ok()) {
        remove_entry(state_dir, run);
    }
}

/// Returns the path of the Unix socket on which a run serves its control API.
#[must_use]
pub fn socket_path(state_dir: &Path, run: &str) -> PathBuf {
    state_dir.join("runs").join(format!("{run}.sock"))
}

/// Returns the control sockets in `state_dir`, including any that a killed run has left.
#[must_use]
pub fn list_sockets(state_dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(state_dir.join("runs"))
        .into_iter()
        .flatten()
        .flatten();
    files
        .map(|file| file.path())
        .filter(|path| path.extension() == Some("sock".as_ref()))
        .collect()
}

fn entry_path(state_dir: &Path, run: &str) -> PathBuf {
    state_dir.join("runs").join(format!("{run}.json"))
}

/// Creates the node homes directory and marks it with the run ID.
///
/// # Errors
/// The error of the OS.
pub fn create_homes(homes: &Path, run: &str) -> io::Result<()> {
    std::fs::create_dir_all(homes)?;
    std::fs::write(homes.join(MARKER), run)
}

/// Removes `homes`, the parent of the nodes' home directories, if it exists. Fails unless its marker file holds `run`.
fn remove_homes(homes: &Path, run: &str) -> io::Result<()> {
    if !homes.exists() {
        return Ok(());
    }
    if std::fs::read_to_string(homes.join(MARKER)).ok().as_deref() != Some(run) {
        return Err(io::Error::other(format!(
            "the directory is not marked as belonging to run {run}"
        )));
    }
    // Remove the marker last, so that an interrupted removal can be resumed.
    let directory = ConfinedDir::open(homes)?;
    for (name, _) in directory.list("")? {
        if name != Path::new(MARKER) {
            // Trialnet may consider the local supervisor dead and remove the same files concurrently.
            directory.remove_all(name).or_else(ignore_not_found)?;
        }
    }
    std::fs::remove_dir_all(homes).or_else(ignore_not_found)
}

/// Kills a run's processes and removes the directory `homes`, if given. Returns a description of each process or
/// directory that remains; if there is none, also removes the run's registry entry. Blocks.
#[must_use]
pub fn clean_up(state_dir: Option<&Path>, run: &str, homes: Option<&Path>) -> Vec<String> {
    let survivors = process_table::kill_run(run, KILL_TIMEOUT).into_iter();
    let mut left: Vec<String> = survivors.map(|pid| format!("process {pid} did not exit")).collect();
    if let Some(homes) = homes
        && let Err(error) = remove_homes(homes, run)
    {
        left.push(format!("{} was not removed: {error}", homes.display()));
    }
    if left.is_empty()
        && let Some(state_dir) = state_dir
    {
        remove_entry(state_dir, run);
    }
    left
}

/// The reservation of a range of loopback addresses, 127.N.0.0/16, for one local run. Dropping it releases the range.
///
/// It is implemented by binding an abstract Unix socket name. That name is visible to all users in the network
/// namespace, leaves no file, and is released when the process exits.
#[derive(Debug)]
pub struct Slot {
    /// The second octet N of the reserved range 127.N.0.0/16, from 1 to 126.
    pub number: u8,
    #[cfg(target_os = "linux")]
    _hold: std::os::unix::net::UnixDatagram,
}

impl Slot {
    /// Reserves the first free range 127.N.0.0/16 whose N is not in `except`; `None` if none is free, or outside Linux.
    #[must_use]
    pub fn take(except: &[u8]) -> Option<Self> {
        (1..=126).filter(|number| !except.contains(number)).find_map(Self::hold)
    }

    #[cfg(target_os = "linux")]
    fn hold(number: u8) -> Option<Self> {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixDatagram};
        let name = SocketAddr::from_abstract_name(format!("trialnet-slot-{number}")).ok()?;
        let _hold = UnixDatagram::bind_addr(&name).ok()?;
        Some(Self { number, _hold })
    }

    #[cfg(not(target_os = "linux"))]
    fn hold(_number: u8) -> Option<Self> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(dir: &Path, run: &str, owner: ProcessId) -> RunEntry {
        RunEntry {
            run: run.to_owned(),
            scenario: "s".to_owned(),
            owner,
            supervisor: ProcessId {
                pid: u32::MAX,
                start: 0,
            },
            run_dir: dir.to_path_buf(),
            homes: dir.join(run).join("homes"),
            keeps_homes: false,
            slot: Some(1),
            started_at: 5,
            pid_namespace: pid_namespace(),
            cluster: None,
        }
    }

    #[test]
    fn gc_removes_only_leftover_runs() {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path()).unwrap();
        let me = ProcessId::from_pid(std::process::id()).unwrap();
        let dead = ProcessId {
            start: me.start + 1,
            ..me
        };
        // gc kills every process on the host that is marked with this run ID, so the ID must be unique.
        let dead_run = format!("dead-{}-{}", me.pid, me.start);
        let dead_homes = dir.path().join(&dead_run).join("homes");
        for (run, owner) in [("up", me), (dead_run.as_str(), dead)] {
            let entry = entry(dir.path(), run, owner);
            write_entry(dir.path(), &entry).unwrap();
            create_homes(&entry.homes, run).unwrap();
            std::fs::create_dir(entry.homes.join("a")).unwrap();
        }
        assert_eq!(gc_in(dir.path(), true).done.len(), 1);
        assert!(dead_homes.join("a").exists());
        assert_eq!(gc_in(dir.path(), false).done.len(), 1);
        assert!(!dead_homes.exists());
        assert!(dir.path().join("up/homes/a").exists());
        let elsewhere = RunEntry {
            pid_namespace: "another".to_owned(),
            ..entry(dir.path(), "elsewhere", dead)
        };
        write_entry(dir.path(), &elsewhere).unwrap();
        assert_eq!(gc_in(dir.path(), false), GcReport::default());
        let in_cluster = RunEntry {
            cluster: Some(ClusterLocation {
                kubeconfig: None,
                kubeconfig_files: Vec::new(),
                context: "kind-x".to_owned(),
                namespace: "trialnet-s-1".to_owned(),
                created: None,
                is_guest: false,
                shared_namespace: None,
            }),
            ..entry(dir.path(), "in-cluster", dead)
        };
        write_entry(dir.path(), &in_cluster).unwrap();
        assert_eq!(gc_in(dir.path(), false), GcReport::default());
        let left: Vec<_> = list_runs_in(dir.path()).into_iter().map(|entry| entry.run).collect();
        assert_eq!(left, ["in-cluster", "up"]);
    }

    #[test]
    fn gc_leaves_the_homes_of_a_run_that_keeps_them() {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path()).unwrap();
        let me = ProcessId::from_pid(std::process::id()).unwrap();
        let dead = ProcessId {
            start: me.start + 1,
            ..me
        };
        let kept = RunEntry {
            keeps_homes: true,
            ..entry(dir.path(), &format!("kept-{}-{}", me.pid, me.start), dead)
        };
        write_entry(dir.path(), &kept).unwrap();
        create_homes(&kept.homes, &kept.run).unwrap();
        for dry_run in [true, false] {
            assert_eq!(gc_in(dir.path(), dry_run), GcReport::default());
        }
        assert!(kept.homes.exists());
        assert_eq!(list_runs_in(dir.path()), []);
    }

    #[test]
    fn directory_without_the_marker_is_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        let homes = dir.path().join("homes");
        std::fs::create_dir(&homes).unwrap();
        std::fs::write(homes.join("precious"), "x").unwrap();
        assert!(remove_homes(&homes, "r").is_err());
        create_homes(&homes, "other").unwrap();
        assert!(remove_homes(&homes, "r").is_err());
        assert!(homes.join("precious").exists());
        assert!(remove_homes(&homes, "other").is_ok());
        assert!(!homes.exists());
        assert!(remove_homes(&homes, "other").is_ok());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn slots_are_exclusive() {
        let first = Slot::take(&[]).unwrap();
        let second = Slot::take(&[]).unwrap();
        assert_ne!(first.number, second.number);
        let third = Slot::take(&[first.number, second.number]).unwrap();
        assert!(third.number != first.number && third.number != second.number);
    }
}
