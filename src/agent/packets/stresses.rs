//! Linux: threads that want a processor in containers that have no supervisor, for as long as somebody renews it.
//!
//! Each is a process that moves into the container's control groups, so that what it uses counts for the container, and has its work done by a child in the
//! container's process namespace, which the kernel ends with the container. Both end with this program: that is the lease of the kernel here.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use trialnet_model::process::Stressed;
use trialnet_model::sync::lock;

use super::pods;
use super::protocol::Busy;
use crate::supervise::usage;
use crate::table::Proc;
use crate::{STRESS, nodes, table};

/// The machine's control groups as its first process sees them: those that a container sees may be its own alone.
const GROUPS: &str = "/proc/1/root/sys/fs/cgroup";

/// The processes, by container and fault.
#[derive(Default)]
pub(super) struct Stresses(Mutex<BTreeMap<(String, String), On>>);

struct On {
    pod: String,
    cpu: u32,
    child: Child,
    until: Instant,
}

impl On {
    fn runs(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for On {
    fn drop(&mut self) {
        // The child of this one is of its group.
        table::signal_group(self.child.id(), Signal::SIGKILL);
        drop(self.child.wait());
    }
}

impl Stresses {
    /// Keeps processors busy in these containers of a pod, and in no others, for the time of the lease. For the thread that ends last: what it starts ends with it.
    ///
    /// # Errors
    /// When a process cannot be started.
    pub(super) fn set(&self, pod: &str, wanted: &[Busy], lease: Duration) -> io::Result<()> {
        let mut all = lock(&self.0);
        all.retain(|(container, fault), on| {
            let same = |busy: &Busy| busy.container == *container && busy.fault == *fault && busy.cpu == on.cpu;
            on.pod != pod || wanted.iter().any(same) && on.runs()
        });
        let until = Instant::now() + lease;
        for Busy { container, fault, cpu } in wanted {
            let key = (container.clone(), fault.clone());
            if let Some(on) = all.get_mut(&key) {
                on.until = until;
                continue;
            }
            let on = On {
                pod: pod.to_owned(),
                cpu: *cpu,
                child: start(container, *cpu)?,
                until,
            };
            all.insert(key, on);
        }
        Ok(())
    }

    /// Ends those that nobody has renewed.
    pub(super) fn expire(&self) {
        lock(&self.0).retain(|_, on| on.until > Instant::now());
    }

    /// Looks for a while at what is used for a fault in each of these containers.
    ///
    /// # Errors
    /// It has not come to work yet, so that nothing can be said.
    pub(super) async fn look(&self, containers: &[String], fault: &str) -> io::Result<Vec<Option<Stressed>>> {
        let mut seen = Vec::new();
        for container in containers {
            let key = (container.clone(), fault.to_owned());
            let first = lock(&self.0)
                .get_mut(&key)
                .and_then(|on| on.runs().then(|| on.child.id()));
            // It does nothing itself but wait for the one in the container.
            let works = first.and_then(|first| Proc::now(*table::descendants(first).last()?));
            seen.push(match works {
                Some(works) => usage::look(works).await,
                None if first.is_some() => return Err(io::Error::other("it is still on its way into the container")),
                None => None,
            });
        }
        Ok(seen)
    }
}

/// The command that runs this program, up to the word with which it was told what to be.
fn own() -> io::Result<Vec<String>> {
    let line = fs::read_to_string("/proc/self/cmdline")?;
    let words = line.split('\0').take_while(|word| !["agent", STRESS[0]].contains(word));
    Ok(words.map(str::to_owned).collect())
}

fn start(container: &str, cpu: u32) -> io::Result<Child> {
    let own = own()?;
    let (exe, first) = own.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let [word, threads, bytes] = STRESS.map(str::to_owned);
    let told = [word, threads, cpu.to_string(), bytes, "0".to_owned()];
    let within = ["--within".to_owned(), container.to_owned()];
    let args = [first, &told, &within].concat();
    nodes::through_shim(Path::new(exe), first, Path::new(exe), &args).spawn()
}

/// Has so many threads want a processor in a container, by its id. Returns when they have ended.
///
/// # Errors
/// When there is no such container, or it cannot be entered.
pub(crate) fn within(container: &str, cpu: u32) -> io::Result<ExitCode> {
    let gone = || io::Error::new(io::ErrorKind::NotFound, "no such container runs here");
    let pid = *pods::of_container(container)?.first().ok_or_else(gone)?;
    join(pid)?;
    setns(File::open(format!("/proc/{pid}/ns/pid"))?, CloneFlags::CLONE_NEWPID)?;
    let own = own()?;
    let (exe, first) = own.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let status = (Command::new(exe).args(first))
        .args(["shim", "--guard", &std::process::id().to_string(), "--"])
        .args(&own)
        .args([STRESS[0], STRESS[1], &cpu.to_string(), STRESS[2], "0"])
        .stdin(Stdio::null())
        .status()?;
    let ended = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(ExitCode::from(ended.or(status.signal().map(|_| 1)).unwrap_or_default()))
}

/// Moves this process into the control groups of another one.
///
/// # Errors
/// When the machine does not let it, or one of those in which processors are shared out is not found.
fn join(pid: u32) -> io::Result<()> {
    let theirs = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let own = std::process::id().to_string();
    for folder in folders(&theirs, Path::new(GROUPS)) {
        match fs::write(folder.join("cgroup.procs"), &own) {
            // Not all that the kernel knows are mounted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            done => done?,
        }
    }
    let now = fs::read_to_string("/proc/self/cgroup")?;
    if shares(&theirs) == shares(&now) {
        return Ok(());
    }
    let (there, here) = (shares(&theirs).unwrap_or_default(), shares(&now).unwrap_or_default());
    Err(io::Error::other(format!(
        "the control group {there} was not entered but {here}"
    )))
}

/// The control groups that `/proc/<pid>/cgroup` names (cgroups(7)): the controllers of each, which are none in version 2, and its path.
fn groups(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
}

/// Where these groups are below the place where all are mounted.
fn folders(text: &str, root: &Path) -> Vec<PathBuf> {
    let only_one = groups(text).count() == 1;
    let folder = |(controllers, path): (&str, &str)| {
        let hierarchy = match controllers {
            "" if only_one => "",
            "" => "unified",
            some => some.strip_prefix("name=").unwrap_or(some),
        };
        root.join(hierarchy).join(path.trim_start_matches('/'))
    };
    groups(text).map(folder).collect()
}

/// The path of the group by which processors are shared out.
fn shares(text: &str) -> Option<&str> {
    let of = |is: fn(&str) -> bool| groups(text).find(|(controllers, _)| is(controllers));
    let shares = of(|controllers| controllers.split(',').any(|one| one == "cpu")).or_else(|| of(str::is_empty));
    shares.map(|(_, path)| path)
}

/// Tries whether this program may move into the control groups of the machine: it takes those in which it is.
///
/// # Errors
/// What the kernel says.
pub(super) fn probe() -> io::Result<()> {
    join(std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_groups_are_found_in_both_versions() {
        let root = Path::new("/groups");
        let shown = |groups: &str| -> Vec<String> {
            let all = folders(groups, root);
            all.iter().map(|folder| folder.display().to_string()).collect()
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
        assert_eq!(shares(old), Some("/pods/a"));
        assert_eq!(shown("0::/pods/c\n"), ["/groups/pods/c"]);
        assert_eq!(shares("0::/pods/c\n"), Some("/pods/c"));
        assert_eq!(shares("4:cpuset:/x\n"), None);
    }

    #[test]
    fn a_container_that_is_not_there_is_not_entered() {
        let none = within(&"0".repeat(64), 1).unwrap_err();
        assert_eq!(none.kind(), io::ErrorKind::NotFound, "{none}");
        assert!(within("", 1).is_err(), "that would be anybody");
    }
}
