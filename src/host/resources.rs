//! Detects when this host runs out of disk space, inodes, file descriptors or memory. Without `/proc`, only file
//! systems are checked.

pub mod disk_watch;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::libc::{EMFILE, ENFILE};
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use nix::sys::statvfs::statvfs;
use tokio::time::{Duration, Instant};
use trialnet_model::error::{InfraCode, InfraError};
use trialnet_tasks as tasks;

/// A file system counts as full below this many free bytes, because writes usually fail before the last block is used.
const MIN_FREE_BYTES: u128 = 1 << 20;
/// A process exit is attributed to the OOM killer if an OOM kill was observed at most this long before the exit.
const OOM_WINDOW: Duration = Duration::from_secs(3);
/// The limit of open files that trialnet requests. The usual limit of 1024 is too low for 100 nodes.
const MAX_OPEN_FILES: rlim_t = 65_536;

/// Raises this process's limit of open files, up to the hard limit, because large networks need many connections.
pub fn raise_file_limit() {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < MAX_OPEN_FILES
    {
        // On failure, small networks still work and large ones fail with a clear error.
        let _: nix::Result<()> = setrlimit(Resource::RLIMIT_NOFILE, hard.min(MAX_OPEN_FILES), hard);
    }
}

/// The capacity of a file system. A total of 0 means that it has no such limit.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    bytes: u128,
    free_bytes: u128,
    inodes: u128,
    free_inodes: u128,
}

impl Capacity {
    fn of(path: &Path) -> Option<Self> {
        let stat = statvfs(path).ok()?;
        // Root may use the reserved blocks.
        let (blocks, inodes) = if nix::unistd::geteuid().is_root() {
            (stat.blocks_free(), stat.files_free())
        } else {
            (stat.blocks_available(), stat.files_available())
        };
        let block = u128::from(stat.fragment_size());
        Some(Self {
            bytes: u128::from(stat.blocks()) * block,
            free_bytes: u128::from(blocks) * block,
            inodes: stat.files().into(),
            free_inodes: inodes.into(),
        })
    }

    /// Describes a full file system for an error message, as the problem (no space or no inodes left) and the usage
    /// figures; `None` if the file system is not full.
    fn shortage(self) -> Option<(&'static str, String)> {
        if self.free_bytes < MIN_FREE_BYTES.min(self.bytes / 100) {
            let details = format!("{} of {} KiB are free", self.free_bytes >> 10, self.bytes >> 10);
            return Some(("is full (no disk space left)", details));
        }
        if self.inodes > 0 && self.free_inodes == 0 {
            let details = format!("all {} inodes are in use", self.inodes);
            return Some(("is full (no inodes left)", details));
        }
        None
    }
}

/// Returns an error if the file system of `directory` has no space or no inodes left.
fn check_disk(directory: &Path) -> Option<InfraError> {
    let (state, details) = Capacity::of(directory)?.shortage()?;
    Some(disk_full(directory, state, &details))
}

/// Returns a disk-full error for `directory` if the write `error` means that space or quota has run out.
#[must_use]
pub fn check_write_error(directory: &Path, error: &io::Error) -> Option<InfraError> {
    let full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    full.then(|| check_disk(directory).unwrap_or_else(|| disk_full(directory, "is full", &error.to_string())))
}

fn disk_full(directory: &Path, state: &str, details: &str) -> InfraError {
    let mount = mount_point(directory);
    let mount = mount.display();
    let directory = directory.display();
    let message = format!("the file system {mount} {state}; {details}; it holds trialnet's directory {directory}");
    InfraError::new(InfraCode::DiskFull, message).with_help("free up disk space, or choose another --dir")
}

/// Returns the mount point of the file system that contains `path`.
fn mount_point(path: &Path) -> PathBuf {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let own = device_of(&path);
    let same = path.ancestors().take_while(|ancestor| device_of(ancestor) == own);
    same.last().unwrap_or(&path).to_owned()
}

fn device_of(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

/// Returns an error if the file system of one of `directories` is full, or if the calling process or the local
/// `supervisor` (a PID) cannot open more files. A node that reaches its own limit has failed by itself.
pub async fn check(directories: Vec<PathBuf>, supervisor: Option<u32>) -> Option<InfraError> {
    let checked = tasks::spawn_blocking(move || {
        if let Some(error) = directories.iter().find_map(|directory| check_disk(directory)) {
            return Some(error);
        }
        check_descriptors(std::process::id()).or_else(|| check_descriptors(supervisor?))
    });
    checked.await.ok().flatten()
}

/// Returns an error if trialnet's process `pid` has reached its limit of open files, or the host has.
fn check_descriptors(pid: u32) -> Option<InfraError> {
    let details = match reached_descriptor_limit(pid) {
        Ok(limit) => format!("process {pid} has reached its limit of {} open files", limit?),
        // The measurement itself needs a descriptor.
        Err(error) if matches!(error.raw_os_error(), Some(EMFILE | ENFILE)) => error.to_string(),
        Err(_) => return None,
    };
    let error = InfraError::new(
        InfraCode::OutOfFileDescriptors,
        format!("trialnet is out of file descriptors; {details}"),
    );
    Some(error.with_help("raise the limit with `ulimit -n`"))
}

/// Builds the error for a resource that `node` has run out of, or trialnet itself if `node` is `None`. The callback
/// `message` formats the text, given the node's name or "trialnet".
fn exhausted(code: InfraCode, node: Option<&str>, message: impl FnOnce(&str) -> String) -> InfraError {
    match node {
        Some(node) => InfraError::new(code, message(node)).on_node(node),
        None => InfraError::new(code, message("trialnet")),
    }
}

/// Returns the soft limit of open files of process `pid` if it has that many open, and otherwise `None`.
fn reached_descriptor_limit(pid: u32) -> io::Result<Option<usize>> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let Some(limit) = number_after("Max open files", &limits) else {
        return Ok(None);
    };
    // A new descriptor gets the lowest free number, so the full listing is needed only near the limit. The margin
    // allows for descriptors that have just been closed.
    let mut highest = limit.saturating_sub(2)..limit;
    if !highest.any(|fd| Path::new(&format!("/proc/{pid}/fd/{fd}")).is_symlink()) {
        return Ok(None);
    }
    Ok((std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() >= limit).then_some(limit))
}

/// Returns the first number on the line of `text` that starts with `label`.
fn number_after(label: &str, text: &str) -> Option<usize> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Returns this host's memory in MB; `None` without `/proc`.
#[must_use]
pub fn total_memory_mb() -> Option<u64> {
    let kilobytes = number_after("MemTotal:", &std::fs::read_to_string("/proc/meminfo").ok()?)?;
    Some(kilobytes as u64 / 1024)
}

/// Watches the kernel's count of OOM kills, which covers the whole host and every cgroup.
#[derive(Debug, Default)]
pub struct OomKills {
    count: Option<usize>,
    last: Option<Instant>,
}

impl OomKills {
    /// Reads the kernel's OOM kill count and returns whether it rose in the last few seconds. Call it once a second.
    pub fn poll(&mut self) -> bool {
        let vmstat = std::fs::read_to_string("/proc/vmstat").unwrap_or_default();
        self.update(parse_oom_kills(&vmstat))
    }

    fn update(&mut self, count: Option<usize>) -> bool {
        if self.count.is_some() && count > self.count {
            self.last = Some(Instant::now());
        }
        self.count = count.or(self.count);
        self.last.is_some_and(|last| last.elapsed() <= OOM_WINDOW)
    }
}

/// Returns how many processes the OOM killer has killed in this container, from cgroup v2 or v1; 0 if unknown.
#[must_use]
pub fn container_oom_kills() -> usize {
    for file in ["memory.events", "memory/memory.oom_control"] {
        if let Ok(text) = std::fs::read_to_string(format!("/sys/fs/cgroup/{file}"))
            && let Some(kills) = parse_oom_kills(&text)
        {
            return kills;
        }
    }
    0
}

fn parse_oom_kills(text: &str) -> Option<usize> {
    number_after("oom_kill ", text)
}

/// Builds the error for an OOM kill of a process of `node`, or of trialnet itself if `node` is `None`.
#[must_use]
pub fn oom_killed(node: Option<&str>) -> InfraError {
    let error = exhausted(InfraCode::OutOfMemory, node, |owner| {
        format!("the host is out of memory and its OOM killer killed a process of {owner}")
    });
    error.with_help("run fewer nodes, or raise the memory limit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_is_full_without_space_or_without_inodes() {
        for (bytes, free_bytes, inodes, free_inodes, expected) in [
            (1 << 40, 1 << 20, 100, 1, None),
            (1 << 40, 1 << 16, 100, 1, Some("is full (no disk space left)")),
            (600 << 10, 1 << 16, 100, 1, None),
            (600 << 10, 0, 100, 1, Some("is full (no disk space left)")),
            (1 << 40, 1 << 30, 100, 0, Some("is full (no inodes left)")),
            (0, 0, 0, 0, None),
        ] {
            let capacity = Capacity {
                bytes,
                free_bytes,
                inodes,
                free_inodes,
            };
            assert_eq!(capacity.shortage().map(|(state, _)| state), expected, "{capacity:?}");
        }
    }

    #[test]
    fn a_failed_write_names_the_file_system_only_if_it_is_full() {
        let check = |kind: io::ErrorKind| check_write_error(Path::new("/proc/self"), &kind.into());
        let full = check(io::ErrorKind::StorageFull).unwrap();
        assert!(
            full.to_string().starts_with("the file system /proc is full;"),
            "{full:?}"
        );
        assert_eq!(check(io::ErrorKind::PermissionDenied), None);
    }

    #[test]
    fn cgroup_v1_and_v2_counters_are_parsed() {
        let two = "low 0\nhigh 0\nmax 7\noom 2\noom_kill 1\noom_group_kill 0\n";
        let one = "oom_kill_disable 0\nunder_oom 0\noom_kill 3\n";
        assert_eq!([two, one, "low 0\n"].map(parse_oom_kills), [Some(1), Some(3), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_recent_oom_kill_counts() {
        let mut kills = OomKills::default();
        assert!(!kills.update(number_after("oom_kill ", "pgfault 9\noom_kill 7\n")));
        assert!(kills.update(Some(8)) && kills.update(Some(8)));
        tokio::time::advance(2 * OOM_WINDOW).await;
        assert!(!kills.update(Some(8)));
    }
}
