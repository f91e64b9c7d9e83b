//! A cluster that a run creates is deleted with the run, even if trialnet is killed while kind is running.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::harness::{CLEANUP_TIMEOUT, four_devnodes};
use super::opt_in::{self, tool};
use crate::killed::{find_processes, kill_both, send_signal};
use crate::support::{self, require_binary};
use crate::wait::{block_within, none_of};

/// The timeout for creating a cluster and starting a network in it.
const TIMEOUT: Duration = Duration::from_secs(400);

/// A run that creates its own cluster.
struct Run {
    dir: tempfile::TempDir,
    child: Child,
}

impl Run {
    /// `trialnet` builds the command for the directory of the run, which gets the further `args`.
    fn start(trialnet: fn(&Path) -> Command, args: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("created.toml");
        let text = four_devnodes("[[steps]]\nwait = \"10m\"\n", "").replace("NAME", "created");
        fs::write(&file, format!("{text}\n[timeouts]\nrun = \"20m\"\n")).unwrap();
        let log = fs::File::create(dir.path().join("said")).unwrap();
        let mut command = trialnet(dir.path());
        command
            .args(["run", "--backend", "kubernetes", "--create", "--dir", "run"])
            .args(args)
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let child = command.spawn().unwrap();
        Self { dir, child }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Polls until `look` returns a value. Panics if the run exits first.
    fn wait_until<T>(&mut self, what: &str, mut poll: impl FnMut(&Self) -> Option<T>) -> T {
        block_within(TIMEOUT, what, || {
            let value = poll(self);
            assert!(
                value.is_some() || self.child.try_wait().unwrap().is_none(),
                "{what}: {}",
                self.read("said")
            );
            value.ok_or_else(|| self.read("said"))
        })
    }

    /// Returns the run's registry entry.
    fn entry(&self) -> Option<serde_json::Value> {
        let mut files = fs::read_dir(self.path("state/runs"))
            .ok()?
            .flatten()
            .map(|file| file.path());
        let path = files.find(|path| path.extension().is_some_and(|end| end == "json"))?;
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    fn kill(&mut self) {
        send_signal(u64::from(self.child.id()), Signal::SIGKILL);
        self.child.wait().unwrap();
    }

    /// Waits until the run's processes, registry entry and kubeconfig are gone.
    fn wait_for_cleanup(&self) {
        block_within(CLEANUP_TIMEOUT, "nothing is left", || {
            let mut left = find_processes(self.dir.path());
            let files = fs::read_dir(self.path("state")).into_iter().flatten().flatten();
            left.extend(
                files
                    .map(|file| file.path().display().to_string())
                    .filter(|path| path.contains("kubeconfig")),
            );
            left.extend(self.entry().map(|entry| format!("entry {entry}")));
            none_of(&left)
        });
    }
}

impl Drop for Run {
    /// Kills the run of a failed test. Its reaper deletes the cluster.
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A fake `kind` that logs its arguments, hangs in `create cluster`, and simulates a cluster node that appears after
/// the first deletion.
const SLOW_KIND: &str = r#"#!/bin/sh
echo "$*" >> "$KIND_ASKED"
case "$1 $2" in
"create cluster") sleep 600 & echo $! > "$KIND_ASKED.child"; wait;;
"get nodes") test $(grep -c "^delete cluster" "$KIND_ASKED") -ge 2 || echo late-control-plane;;
esac
"#;

/// A trialnet command that finds [`SLOW_KIND`] instead of `kind`, so that it needs neither docker nor a cluster.
fn slow_kind(dir: &Path) -> Command {
    fake_kind(dir, SLOW_KIND)
}

/// A fake `kind` that logs its arguments, and creates a cluster whose kubeconfig is empty.
const QUICK_KIND: &str = r#"#!/bin/sh
echo "$1 $2" >> "$KIND_ASKED"
if [ "$1" = create ]; then : > "$6"; fi
"#;

fn fake_kind(dir: &Path, script: &str) -> Command {
    let bin = dir.join("bin");
    if !bin.exists() {
        fs::create_dir(&bin).unwrap();
        fs::write(bin.join("kind"), script).unwrap();
        fs::set_permissions(bin.join("kind"), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::iter::once(bin).chain(std::env::split_paths(&path));
    let mut command = support::trialnet(dir);
    command
        .env("PATH", std::env::join_paths(dirs).unwrap())
        .env("KIND_ASKED", dir.join("asked"));
    command
}

fn has_exited(pid: &str) -> bool {
    let line = fs::read(Path::new("/proc").join(pid.trim()).join("cmdline"));
    line.is_ok_and(|line| line.is_empty()) || !Path::new("/proc").join(pid.trim()).exists()
}

#[test]
#[ignore = "starts helper processes"]
fn the_runs_of_a_suite_share_one_cluster() {
    let mut run = Run::start(|dir| fake_kind(dir, QUICK_KIND), &["--repeat", "3", "--jobs", "2"]);
    run.child.wait().unwrap();
    let said = run.read("said");
    assert!(said.contains("3/3"), "{said}");
    assert_eq!(run.read("asked"), "create cluster\ndelete cluster\n", "{said}");
    run.wait_for_cleanup();
}

#[test]
#[ignore = "depends on the wall clock; slow"]
fn killing_trialnet_terminates_kind_and_deletes_the_cluster() {
    check_sigkill_during_creation(&[]);
}

#[test]
#[ignore = "depends on the wall clock; slow"]
fn killing_a_suite_terminates_kind_and_deletes_the_cluster() {
    check_sigkill_during_creation(&["--repeat", "2"]);
}

fn check_sigkill_during_creation(args: &[&str]) {
    let mut run = Run::start(slow_kind, args);
    let child = run.wait_until("kind is running", |run| {
        Some(run.read("asked.child")).filter(|pid| pid.ends_with('\n'))
    });
    run.kill();
    run.wait_for_cleanup();
    assert!(has_exited(&child), "kind's child process is still running: {child}");
    let calls = run.read("asked");
    let deleted: Vec<&str> = calls
        .lines()
        .filter(|line| line.starts_with("delete cluster --name trialnet-run-"))
        .collect();
    assert_eq!(
        deleted.len(),
        2,
        "the cluster must be deleted again after the late node appears:\n{calls}"
    );
}

#[test]
#[ignore = "depends on the wall clock; slow"]
fn gc_terminates_kind_and_deletes_the_cluster_of_a_killed_reaper() {
    let mut run = Run::start(slow_kind, &[]);
    let child = run.wait_until("kind is running", |run| {
        Some(run.read("asked.child")).filter(|pid| pid.ends_with('\n'))
    });
    let reaper = run.entry().unwrap()["supervisor"]["pid"].as_u64().unwrap();
    kill_both(u64::from(run.child.id()), reaper);
    run.child.wait().unwrap();
    assert!(
        !has_exited(&child) && run.entry().is_some(),
        "no process should have cleaned up yet"
    );
    let output = slow_kind(run.dir.path()).arg("gc").output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("removed the cluster trialnet-run-"), "{output:?}");
    run.wait_for_cleanup();
    assert!(has_exited(&child), "kind's child process is still running: {child}");
}

/// Lists the containers of a kind cluster, including those that are still being created.
fn containers(cluster: &str) -> String {
    let filter = format!("label=io.x-k8s.kind.cluster={cluster}");
    let output = tool("docker")
        .args(["ps", "--all", "--quiet", "--filter", &filter])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn check_sigkill_with_real_cluster(what: &str, when: impl Fn(&Run, &str) -> bool) {
    opt_in::test_cluster();
    require_binary("kind");
    let mut run = Run::start(opt_in::trialnet, &[]);
    let name = run.wait_until("the cluster's name", |run| {
        Some(run.entry()?["cluster"]["created"].as_str()?.to_owned())
    });
    run.wait_until(what, |run| when(run, &name).then_some(()));
    run.kill();
    run.wait_for_cleanup();
    assert_eq!(containers(&name), "", "{name}");
}

#[test]
#[ignore = "needs a cluster"]
fn sigkill_during_cluster_creation_leaves_nothing() {
    check_sigkill_with_real_cluster("a cluster node is being created", |_, cluster| {
        !containers(cluster).is_empty()
    });
}

#[test]
#[ignore = "needs a cluster"]
fn sigkill_of_a_run_in_its_own_cluster_leaves_nothing() {
    check_sigkill_with_real_cluster("the network is ready", |run, _| {
        run.read("run/records.jsonl").contains("\"ready\"")
    });
}
