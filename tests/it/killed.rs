//! Cleanup after signals: SIGKILL of trialnet or its local supervisor at random times, SIGINT, SIGTERM and SIGHUP.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use trialnet_host::registry;
use trialnet_model::verdict::Verdict;

use crate::support::{self, assert_verdict, repetitions, rng};
use crate::wait::{block_until, block_within, none_of};

/// Timeout for cleanup and other waits.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Upper bound of the random delay before a kill, in milliseconds.
const MAX_KILL_DELAY_MS: u64 = 4000;

/// A scenario that keeps a kill, a pause and a delay active until the run is killed.
const SCENARIO: &str = r#"
format = 2
name = "faulted"
[network]
chain = "devnode"
[network.groups.validator]
role = "validator"
count = 7
[invariants]
max_stall = "2m"
[[steps]]
expect.height = { at_least = 2, within = "60s" }
[[steps]]
kill = { nodes = ["validator-6"] }
[[steps]]
pause = { nodes = ["validator-5"] }
[[steps]]
delay = { nodes = ["all", "!validator-5", "!validator-6"], latency = "200ms" }
[[steps]]
wait = "5m"
"#;

/// A scenario that soon reverts its faults and finishes.
const SHORT_SCENARIO: &str = r#"
format = 2
name = "ending"
[network]
chain = "devnode"
[network.groups.validator]
role = "validator"
count = 4
[[steps]]
expect.height = { at_least = 2, within = "60s" }
[[steps]]
id = "cut"
isolate = { nodes = ["validator-2"] }
[[steps]]
heal = ["cut"]
[[steps]]
pause = { nodes = ["validator-3"] }
"#;
/// Strings in `records.jsonl` that mark a fault revert, the settle phase and teardown.
const CLEANUP_MARKERS: [&str; 3] = ["\"reverted\"", "\"settling\"", "\"tearing-down\""];
/// Upper bound of the delay between a cleanup marker and the kill, in milliseconds.
const MAX_MARKER_DELAY_MS: u64 = 150;

/// A scenario of consecutive upgrades.
const UPGRADE_SCENARIO: &str = r#"
format = 2
name = "moving"
[network]
chain = "devnode"
[network.groups.validator]
role = "validator"
count = 4
[[steps]]
expect.height = { at_least = 2, within = "60s" }
[[steps]]
upgrade = { to = "0.2.0", gate = { blocks = 1, within = "30s" } }
[[steps]]
upgrade = { to = "0.3.0", strategy = "batch", batch = 2, gate = { blocks = 1, within = "30s" } }
[[steps]]
upgrade = { to = "0.2.0", strategy = "all-at-once", gate = { blocks = 1, within = "30s" } }
[[steps]]
wait = "1m"
"#;

struct TestRun {
    dir: tempfile::TempDir,
    child: Child,
}

impl Drop for TestRun {
    fn drop(&mut self) {
        // Only a failed test leaves trialnet running. Its local supervisor removes the rest.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl TestRun {
    fn start() -> Self {
        Self::start_with_stderr(Stdio::null())
    }

    /// Starts [`SCENARIO`] with stderr redirected.
    fn start_with_stderr(stderr: Stdio) -> Self {
        Self::start_scenario(SCENARIO, stderr)
    }

    fn start_scenario(scenario: &str, stderr: Stdio) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("faulted.toml");
        fs::write(&file, scenario).unwrap();
        let child = support::trialnet(dir.path())
            .arg("run")
            .arg(&file)
            .arg("--dir")
            .arg(dir.path().join("run"))
            .stdout(Stdio::null())
            .stderr(stderr)
            .process_group(0)
            .spawn()
            .unwrap();
        Self { dir, child }
    }

    fn run_dir(&self) -> PathBuf {
        self.dir.path().join("run")
    }

    /// Returns the run's registry entry, or `None` if it is not registered.
    fn entry(&self) -> Option<serde_json::Value> {
        let runs = fs::read_dir(self.dir.path().join("state/runs")).ok()?;
        let path = runs
            .flatten()
            .map(|file| file.path())
            .find(|path| path.extension().is_some_and(|e| e == "json"))?;
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    /// Returns the run's listening sockets.
    fn listening_sockets(&self) -> Sockets {
        let slot = self.entry().and_then(|entry| entry["slot"].as_u64());
        listeners()
            .into_iter()
            .filter(|(_, (of, _))| slot == Some(*of))
            .collect()
    }

    fn records(&self) -> String {
        fs::read_to_string(self.run_dir().join("records.jsonl")).unwrap_or_default()
    }

    /// Describes the processes, files and sockets that remain of the run.
    fn leftovers(&self, sockets: &Sockets) -> Vec<String> {
        let mut left = find_processes(self.dir.path());
        let homes = self.run_dir().join("homes");
        if homes.exists() {
            left.push(format!("{} exists", homes.display()));
        }
        if let Some(entry) = self.entry() {
            left.push(format!("registry entry remains: {entry}"));
        }
        let now = listeners().into_iter();
        left.extend(
            now.filter(|(inode, _)| sockets.contains_key(inode))
                .map(|(_, (_, what))| what),
        );
        left
    }

    #[track_caller]
    fn assert_no_leftovers(&self, sockets: &Sockets) {
        block_within(TIMEOUT, "nothing is left", || none_of(&self.leftovers(sockets)));
    }

    /// Waits until `records.jsonl` contains `mark`.
    #[track_caller]
    fn wait_for_record(&self, mark: &str) {
        block_until(mark, || self.records().contains(mark).ok_or_else(|| self.records()));
    }

    /// Waits until all three faults of [`SCENARIO`] are verified.
    #[track_caller]
    fn wait_for_faults(&mut self) {
        block_within(2 * TIMEOUT, "the faults are verified", || {
            let records = self.records();
            let is_done = records.matches("\"verified\"").count() >= 3;
            if !is_done && let Some(status) = self.child.try_wait().unwrap() {
                self.assert_interrupted();
                panic!("the run ended before its faults were verified: {status}");
            }
            is_done.ok_or(records)
        });
    }

    #[track_caller]
    fn assert_interrupted(&self) {
        let report = fs::read_to_string(self.run_dir().join("verdict.json")).unwrap();
        assert_verdict(&serde_json::from_str(&report).unwrap(), Verdict::Interrupted, &report);
    }

    /// Kills trialnet and its local supervisor, and waits until both have exited.
    fn kill_with_supervisor(&mut self, supervisor_pid: u64) {
        kill_both(u64::from(self.child.id()), supervisor_pid);
        self.child.wait().unwrap();
        block_within(
            TIMEOUT,
            &format!("the local supervisor {supervisor_pid} has exited"),
            || !self.is_supervisor_alive(),
        );
    }

    fn is_supervisor_alive(&self) -> bool {
        let runs = registry::list_runs_in(&self.dir.path().join("state"));
        runs.iter().any(|entry| entry.supervisor.is_alive())
    }

    /// Runs `trialnet gc` on the state directory of this run and returns its output.
    #[track_caller]
    fn gc(&self, flags: &[&str]) -> String {
        let output = support::trialnet(self.dir.path())
            // With `kind` and `docker` on PATH, `gc` would also remove expired kind clusters of the user.
            .env("PATH", self.dir.path().join("no-binaries"))
            .arg("gc")
            .args(flags)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Asserts that `trialnet judge` accepts the run directory, and passes it only if the run had finished.
    #[track_caller]
    fn assert_judgeable(&self) {
        let records = self.records();
        if !self.run_dir().join("plan.json").is_file() || !self.run_dir().join("records.jsonl").is_file() {
            return;
        }
        let ended = records.ends_with("\"record\":\"end\"}\n");
        let judged = support::trialnet(self.dir.path())
            .arg("judge")
            .arg(self.run_dir())
            .output()
            .unwrap();
        let code = judged.status.code();
        let text = String::from_utf8_lossy(&judged.stdout).into_owned() + &String::from_utf8_lossy(&judged.stderr);
        let acceptable = matches!(code, Some(3 | 96)) || ended && code == Some(0);
        assert!(acceptable, "exit code {code:?}:\n{text}");
    }
}

/// Returns the live processes whose command line or environment contains a path.
pub(crate) fn find_processes(dir: &Path) -> Vec<String> {
    let needle = dir.to_str().unwrap();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        let read = |file: &str| fs::read(entry.path().join(file)).unwrap_or_default();
        let dead = String::from_utf8_lossy(&read("stat"))
            .rsplit(") ")
            .next()
            .is_some_and(|rest| rest.starts_with('Z'));
        let (line, environment) = (read("cmdline"), read("environ"));
        let mentions = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(needle);
        if pid != std::process::id() && !dead && (mentions(&line) || mentions(&environment)) {
            found.push(format!(
                "process {pid}: {}",
                String::from_utf8_lossy(&line).replace('\0', " ")
            ));
        }
    }
    found
}

/// Listening loopback sockets and their address slots. Keyed by inode, because another run may reuse a slot at once.
type Sockets = BTreeMap<String, (u64, String)>;

fn listeners() -> Sockets {
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let mut found = BTreeMap::new();
    for line in table.lines().skip(1) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // proc(5): the local address in hex with the bytes of the address reversed; state 0A is LISTEN.
        let octets: Vec<u64> = (0..4)
            .map(|i| u64::from_str_radix(&fields[1][2 * i..2 * i + 2], 16).unwrap())
            .collect();
        let (slot, listens) = (octets[2], fields[3] == "0A" && octets[3] == 127);
        if listens {
            let address = format!("a socket is listening on 127.{slot}.{}.{}", octets[1], octets[0]);
            found.insert(fields[9].to_owned(), (slot, address));
        }
    }
    found
}

fn trial_count() -> u64 {
    repetitions(6, 100)
}

pub(crate) fn send_signal(pid: u64, signal: nix::sys::signal::Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}

/// Kills trialnet and its local supervisor. Trialnet is paused first, so that it cannot clean up in between.
pub(crate) fn kill_both(trialnet: u64, supervisor_pid: u64) {
    use nix::sys::signal::Signal;
    send_signal(trialnet, Signal::SIGSTOP);
    let pid = u32::try_from(trialnet).unwrap();
    block_until("trialnet is paused", || {
        trialnet_host::process_table::process_status(pid)
            .is_some_and(|process| process.run == trialnet_model::record::process::ExecutionState::Paused)
    });
    send_signal(supervisor_pid, Signal::SIGKILL);
    send_signal(trialnet, Signal::SIGKILL);
}

/// Sleeps for a random time.
fn sleep_randomly(rng: &mut ChaCha8Rng) {
    let moment = rng.random_range(0..MAX_KILL_DELAY_MS);
    println!("killing after {moment} ms");
    std::thread::sleep(Duration::from_millis(moment));
}

#[test]
#[ignore = "starts node processes; slow"]
fn gc_cleans_up_after_sigkill_of_both_at_random_moments() {
    let mut rng = rng();
    for _ in 0..trial_count() {
        let mut trial = TestRun::start();
        block_until("the run is registered", || trial.entry());
        sleep_randomly(&mut rng);
        let (entry, sockets) = (trial.entry().unwrap(), trial.listening_sockets());
        trial.kill_with_supervisor(entry["supervisor"]["pid"].as_u64().unwrap());
        trial.gc(&[]);
        trial.assert_no_leftovers(&sockets);
        trial.assert_judgeable();
    }
}

#[test]
#[ignore = "starts node processes; slow"]
fn sigkill_of_trialnet_at_random_moments_leaves_nothing() {
    let mut rng = rng();
    let marks = CLEANUP_MARKERS
        .into_iter()
        .map(Some)
        .flat_map(|mark| [None, mark])
        .cycle();
    for (_, mark) in (0..trial_count()).zip(marks) {
        let mut trial = if let Some(mark) = mark {
            let trial = TestRun::start_scenario(SHORT_SCENARIO, Stdio::null());
            trial.wait_for_record(mark);
            let moment = rng.random_range(0..MAX_MARKER_DELAY_MS);
            println!("killing {moment} ms after {mark}");
            std::thread::sleep(Duration::from_millis(moment));
            trial
        } else {
            let trial = TestRun::start();
            sleep_randomly(&mut rng);
            trial
        };
        let sockets = trial.listening_sockets();
        send_signal(u64::from(trial.child.id()), nix::sys::signal::Signal::SIGKILL);
        let status = trial.child.wait().unwrap();
        // Teardown may have finished before the signal.
        let over = mark.is_some() && status.success();
        assert!(
            over || status.signal() == Some(9),
            "the run had already exited: {status}"
        );
        trial.assert_no_leftovers(&sockets);
        trial.assert_judgeable();
    }
}

#[test]
#[ignore = "starts node processes; slow"]
fn sigkill_of_trialnet_in_the_middle_of_an_upgrade_leaves_nothing() {
    let mut rng = rng();
    for _ in 0..trial_count() {
        let mut trial = TestRun::start_scenario(UPGRADE_SCENARIO, Stdio::null());
        trial.wait_for_record("\"upgrade\"");
        // The upgrades take longer than this.
        let moment = rng.random_range(0..1500);
        println!("killing {moment} ms after the upgrade started");
        std::thread::sleep(Duration::from_millis(moment));
        let sockets = trial.listening_sockets();
        send_signal(u64::from(trial.child.id()), nix::sys::signal::Signal::SIGKILL);
        let status = trial.child.wait().unwrap();
        assert_eq!(status.signal(), Some(9), "the run had already exited: {status}");
        trial.assert_no_leftovers(&sockets);
        trial.assert_judgeable();
    }
}

#[test]
#[ignore = "starts node processes; slow"]
fn sigkill_of_the_supervisor_at_random_moments_leaves_nothing() {
    let mut rng = rng();
    let mut kills = 0;
    for _ in 0..trial_count() {
        let mut trial = TestRun::start();
        sleep_randomly(&mut rng);
        let entry = trial.entry();
        let sockets = trial.listening_sockets();
        let supervisor_pid = entry.and_then(|entry| entry["supervisor"]["pid"].as_u64());
        let Some(supervisor_pid) = supervisor_pid else {
            // The local supervisor has not started yet, so there is nothing to kill.
            send_signal(u64::from(trial.child.id()), nix::sys::signal::Signal::SIGTERM);
            trial.child.wait().unwrap();
            continue;
        };
        kills += 1;
        send_signal(supervisor_pid, nix::sys::signal::Signal::SIGKILL);
        let status = trial.child.wait().unwrap();
        assert_eq!(
            status.code(),
            Some(96),
            "{}",
            fs::read_to_string(trial.run_dir().join("verdict.json")).unwrap_or_default()
        );
        trial.assert_no_leftovers(&sockets);
        trial.assert_judgeable();
    }
    assert!(kills > 0, "the local supervisor had not started in any trial");
}

/// Sends a signal to a run with active faults, which must tear down and write a complete run directory.
fn interrupt_with(sent: nix::sys::signal::Signal) {
    let mut trial = TestRun::start();
    trial.wait_for_faults();
    let sockets = trial.listening_sockets();
    assert!(!sockets.is_empty());
    send_signal(u64::from(trial.child.id()), sent);
    let status = trial.child.wait().unwrap();
    trial.assert_interrupted();
    assert_eq!(status.code(), Some(3));
    trial.assert_no_leftovers(&sockets);
    for file in [
        "scenario.toml",
        "plan.json",
        "junit.xml",
        "report.html",
        "logs/validator-0.devnode.log",
    ] {
        assert!(trial.run_dir().join(file).is_file(), "{file} is missing");
    }
}

#[test]
#[ignore = "starts node processes"]
fn sigterm_and_sighup_interrupt_with_a_complete_run_directory() {
    interrupt_with(nix::sys::signal::Signal::SIGTERM);
    interrupt_with(nix::sys::signal::Signal::SIGHUP);
}

/// Returns whether this process ignores a signal, according to `/proc`.
fn is_ignored(signal: nix::sys::signal::Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (signal as i32 - 1)) != 0)
}

/// A terminal signals the whole process group, including processes that have only just started.
#[test]
#[ignore = "starts node processes"]
fn ctrl_c_at_any_early_moment_leaves_nothing() {
    use nix::sys::signal::{Signal, killpg};
    // A shell's background jobs ignore SIGINT, and their children inherit that.
    let sent = match is_ignored(Signal::SIGINT) {
        true => Signal::SIGTERM,
        false => Signal::SIGINT,
    };
    for after in [0, 2, 5, 10, 20, 40, 80, 160, 320] {
        let mut trial = TestRun::start();
        std::thread::sleep(Duration::from_millis(after));
        let group = nix::unistd::Pid::from_raw(i32::try_from(trial.child.id()).unwrap());
        killpg(group, sent).unwrap();
        let status = trial.child.wait().unwrap();
        // An early signal arrives before the handlers are installed and before anything has started.
        let killed_by_signal = status.signal() == Some(sent as i32) && trial.entry().is_none();
        let verdict = fs::read_to_string(trial.run_dir().join("verdict.json")).unwrap_or_default();
        assert!(
            killed_by_signal || status.code() == Some(3),
            "{status} after {after} ms: {verdict}"
        );
        trial.assert_no_leftovers(&Sockets::new());
        if status.code() == Some(3) {
            trial.assert_judgeable();
        }
    }
}

#[test]
#[ignore = "starts node processes"]
fn a_third_signal_exits_and_leaves_cleanup_to_the_supervisor() {
    use nix::sys::signal::Signal;
    let dir = tempfile::tempdir().unwrap();
    let stderr_log = dir.path().join("stderr");
    let mut trial = TestRun::start_with_stderr(fs::File::create(&stderr_log).unwrap().into());
    trial.wait_for_record("\"ready\"");
    let sockets = trial.listening_sockets();
    let entry = trial.entry().unwrap();
    let supervisor_pid = entry["supervisor"]["pid"].as_u64().unwrap();
    // While paused, the local supervisor cannot tear down. The kernel resumes it when trialnet exits (see _exit(2) on
    // orphaned process groups).
    send_signal(supervisor_pid, Signal::SIGSTOP);
    for message in ["SIGTERM: ", "SIGTERM again: killing all nodes", "exiting immediately"] {
        assert!(
            trial.child.try_wait().unwrap().is_none(),
            "trialnet exited before printing: {message}"
        );
        send_signal(u64::from(trial.child.id()), Signal::SIGTERM);
        block_until("the signal is handled", || {
            let stderr_log = fs::read_to_string(&stderr_log).unwrap();
            if stderr_log.contains(message) {
                Ok(())
            } else {
                Err(stderr_log)
            }
        });
    }
    assert_eq!(trial.child.wait().unwrap().code(), Some(3));
    let message = fs::read_to_string(&stderr_log).unwrap();
    for named in [
        entry["run"].as_str().unwrap(),
        &supervisor_pid.to_string(),
        entry["homes"].as_str().unwrap(),
    ] {
        assert!(message.contains(named), "{named} is not in: {message}");
    }
    // The process group is not orphaned if a process of this session adopted it. Otherwise the supervisor may have
    // exited by now.
    if trial.is_supervisor_alive() {
        let _gone = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(i32::try_from(supervisor_pid).unwrap()),
            Signal::SIGCONT,
        );
    }
    trial.assert_no_leftovers(&sockets);
    trial.assert_judgeable();
}

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts node processes"]
    fn sigkill_of_trialnet_with_active_faults_leaves_nothing() {
        let mut trial = TestRun::start();
        trial.wait_for_faults();
        let sockets = trial.listening_sockets();
        assert!(!sockets.is_empty());
        trial.child.kill().unwrap();
        assert_eq!(trial.child.wait().unwrap().signal(), Some(9));
        trial.assert_no_leftovers(&sockets);
        trial.assert_judgeable();
    }

    #[test]
    #[ignore = "starts node processes"]
    fn gc_cleans_up_after_sigkill_of_trialnet_and_its_supervisor() {
        let mut trial = TestRun::start();
        trial.wait_for_faults();
        let (entry, sockets) = (trial.entry().unwrap(), trial.listening_sockets());
        // Simulates a process of the run that has left its process group and so survives the local supervisor.
        let mut escaped = Command::new("sleep")
            .arg("300")
            .env(trialnet_host::env::RUN, entry["run"].as_str().unwrap())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        trial.kill_with_supervisor(entry["supervisor"]["pid"].as_u64().unwrap());

        let planned = trial.gc(&["--dry-run"]);
        assert!(trial.run_dir().join("homes").exists(), "{planned}");
        assert_eq!(escaped.try_wait().unwrap(), None, "{planned}");

        let done = trial.gc(&[]);
        assert_eq!(escaped.wait().unwrap().signal(), Some(9), "{done}");
        trial.assert_no_leftovers(&sockets);
        assert_eq!(trial.gc(&[]).trim(), "nothing to remove");
    }

    #[test]
    #[ignore = "starts node processes"]
    fn sigint_interrupts_with_a_complete_run_directory() {
        interrupt_with(nix::sys::signal::Signal::SIGINT);
    }
}
