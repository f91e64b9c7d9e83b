//! Whatever happens to trialnet, nothing is left: SIGKILL at random moments, of trialnet and of its guard, and the polite signals.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use trialnet_agent::registry;
use trialnet_model::verdict::Verdict;

use crate::support::{self, assert_verdict, repetitions, rng};

/// How long the world may take to be as before.
const LIMIT: Duration = Duration::from_secs(60);
/// Longer than any trial takes to reach the moment that it was given.
const LATEST_MOMENT: u64 = 4000;

/// A run with faults of every kind on when it is struck.
const SCENARIO: &str = r#"
format = 1
name = "struck"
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

/// A run that soon puts back what it did, and ends.
const ENDING: &str = r#"
format = 1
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
/// What stands in the records when faults are being healed, when the network settles, and when it is removed.
const PUTTING_BACK: [&str; 3] = ["\"reverted\"", "\"settling\"", "\"tearing-down\""];
/// How long after that a run is struck at the latest.
const SOON_AFTER: u64 = 150;

/// A run that moves nodes to other versions all the time.
const MOVING: &str = r#"
format = 1
name = "moving"
[network]
chain = "devnode"
[network.groups.validator]
role = "validator"
count = 4
[[steps]]
expect.height = { at_least = 2, within = "60s" }
[[steps]]
upgrade = { to = "0.2.0", gate = { grow = 1, within = "30s" } }
[[steps]]
upgrade = { to = "0.3.0", strategy = "batch", batch = 2, gate = { grow = 1, within = "30s" } }
[[steps]]
upgrade = { to = "0.2.0", strategy = "all-at-once", gate = { grow = 1, within = "30s" } }
[[steps]]
wait = "1m"
"#;

struct Trial {
    place: tempfile::TempDir,
    child: Child,
}

impl Drop for Trial {
    fn drop(&mut self) {
        // Only a failed test leaves trialnet running. Its guard removes the rest.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Trial {
    fn start() -> Self {
        Self::telling(Stdio::null())
    }

    /// What it says besides the verdict goes there.
    fn telling(stderr: Stdio) -> Self {
        Self::of(SCENARIO, stderr)
    }

    fn of(scenario: &str, stderr: Stdio) -> Self {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join("struck.toml");
        fs::write(&file, scenario).unwrap();
        let child = support::trialnet(place.path())
            .arg("run")
            .arg(&file)
            .arg("--run-dir")
            .arg(place.path().join("run"))
            .stdout(Stdio::null())
            .stderr(stderr)
            .process_group(0)
            .spawn()
            .unwrap();
        Self { place, child }
    }

    fn folder(&self) -> PathBuf {
        self.place.path().join("run")
    }

    /// The run's entry in the registry, once there is one.
    fn entry(&self) -> Option<serde_json::Value> {
        let runs = fs::read_dir(self.place.path().join("state/runs")).ok()?;
        let path = runs
            .flatten()
            .map(|file| file.path())
            .find(|path| path.extension().is_some_and(|e| e == "json"))?;
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    /// The sockets at which the run listens now.
    fn listened(&self) -> Sockets {
        let slot = self.entry().and_then(|entry| entry["slot"].as_u64());
        listeners()
            .into_iter()
            .filter(|(_, (of, _))| slot == Some(*of))
            .collect()
    }

    fn records(&self) -> String {
        fs::read_to_string(self.folder().join("records.jsonl")).unwrap_or_default()
    }

    /// What is left of the run, in words.
    fn left(&self, listened: &Sockets) -> Vec<String> {
        let mut left = processes(self.place.path());
        let homes = self.folder().join("homes");
        if homes.exists() {
            left.push(format!("{} exists", homes.display()));
        }
        if let Some(entry) = self.entry() {
            left.push(format!("the registry still has {entry}"));
        }
        let now = listeners().into_iter();
        left.extend(
            now.filter(|(inode, _)| listened.contains_key(inode))
                .map(|(_, (_, what))| what),
        );
        left
    }

    #[track_caller]
    fn leaves_nothing(&self, listened: &Sockets) {
        until("something is left", || {
            let left = self.left(listened);
            if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
        });
    }

    /// Waits until this stands in the records.
    #[track_caller]
    fn reaches(&self, mark: &str) {
        let begun = Instant::now();
        while !self.records().contains(mark) {
            assert!(begun.elapsed() < Duration::from_secs(60), "{}", self.records());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until all three faults of [`SCENARIO`] are verified.
    #[track_caller]
    fn wait_for_faults(&mut self) {
        let begun = Instant::now();
        while self.records().matches("\"verified\"").count() < 3 {
            if let Some(status) = self.child.try_wait().unwrap() {
                self.was_interrupted();
                panic!("the run ended before its faults were verified: {status}");
            }
            assert!(begun.elapsed() < 2 * LIMIT, "{}", self.records());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[track_caller]
    fn was_interrupted(&self) {
        let report = fs::read_to_string(self.folder().join("verdict.json")).unwrap();
        assert_verdict(&serde_json::from_str(&report).unwrap(), Verdict::Interrupted, &report);
    }

    /// Kills trialnet and its guard, and waits until both have exited.
    fn kill_with_guard(&mut self, guard: u64) {
        end_both(u64::from(self.child.id()), guard);
        self.child.wait().unwrap();
        until("the guard is alive", || match self.guard_is_alive() {
            true => Err(format!("process {guard}")),
            false => Ok(()),
        });
    }

    fn guard_is_alive(&self) -> bool {
        let runs = registry::list_runs_in(&self.place.path().join("state"));
        runs.iter().any(|entry| entry.guard.alive())
    }

    /// Runs `trialnet gc` on the state directory of this run and returns its output.
    #[track_caller]
    fn gc(&self, flags: &[&str]) -> String {
        let output = support::trialnet(self.place.path())
            // With `kind` and `docker` on PATH, `gc` would also remove expired kind clusters of the user.
            .env("PATH", self.place.path().join("no-binaries"))
            .arg("gc")
            .args(flags)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The folder can be judged, and the verdict is not green, unless the run had come to its end.
    #[track_caller]
    fn can_be_judged(&self) {
        let records = self.records();
        if !self.folder().join("plan.json").is_file() || !self.folder().join("records.jsonl").is_file() {
            return;
        }
        let ended = records.ends_with("\"record\":\"end\"}\n");
        let judged = support::trialnet(self.place.path())
            .arg("judge")
            .arg(self.folder())
            .output()
            .unwrap();
        let code = judged.status.code();
        let text = String::from_utf8_lossy(&judged.stdout).into_owned() + &String::from_utf8_lossy(&judged.stderr);
        let fits = matches!(code, Some(3 | 96)) || ended && code == Some(0);
        assert!(fits, "exit code {code:?}:\n{text}");
    }
}

/// Looks again and again until there is nothing to complain about.
#[track_caller]
fn until(what: &str, mut look: impl FnMut() -> Result<(), String>) {
    let begun = Instant::now();
    while let Err(seen) = look() {
        assert!(begun.elapsed() < LIMIT, "{what} after {LIMIT:?}:\n{seen}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Living processes whose command line or environment mentions a path.
pub(crate) fn processes(place: &Path) -> Vec<String> {
    let needle = place.to_str().unwrap();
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

/// Sockets that listen at a loopback address, with its slot, by inode: a slot may be another run's a moment later.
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
            let address = format!("127.{slot}.{}.{} is listened at", octets[1], octets[0]);
            found.insert(fields[9].to_owned(), (slot, address));
        }
    }
    found
}

fn trials() -> u64 {
    repetitions(6, 100)
}

pub(crate) fn signal(pid: u64, signal: nix::sys::signal::Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}

/// Ends trialnet and its guard as if at one moment: halted, trialnet cannot clean up after its guard.
pub(crate) fn end_both(trialnet: u64, guard: u64) {
    use nix::sys::signal::Signal;
    signal(trialnet, Signal::SIGSTOP);
    let pid = u32::try_from(trialnet).unwrap();
    let begun = Instant::now();
    while !trialnet_agent::table::look(pid).is_some_and(|seen| seen.run == trialnet_model::process::RunState::Paused) {
        assert!(begun.elapsed() < LIMIT, "{pid} is not halted");
        std::thread::sleep(Duration::from_millis(1));
    }
    signal(guard, Signal::SIGKILL);
    signal(trialnet, Signal::SIGKILL);
}

/// Waits for a random moment of a run.
fn random_moment(rng: &mut ChaCha8Rng) {
    let moment = rng.random_range(0..LATEST_MOMENT);
    println!("struck after {moment} ms");
    std::thread::sleep(Duration::from_millis(moment));
}

#[test]
#[ignore = "starts node processes"]
fn sigkill_of_trialnet_with_active_faults_leaves_nothing() {
    let mut trial = Trial::start();
    trial.wait_for_faults();
    let listened = trial.listened();
    assert!(!listened.is_empty());
    trial.child.kill().unwrap();
    assert_eq!(trial.child.wait().unwrap().signal(), Some(9));
    trial.leaves_nothing(&listened);
    trial.can_be_judged();
}

#[test]
#[ignore = "starts node processes"]
fn gc_cleans_up_after_sigkill_of_trialnet_and_the_guard() {
    let mut trial = Trial::start();
    trial.wait_for_faults();
    let (entry, listened) = (trial.entry().unwrap(), trial.listened());
    // Stands in for a process of the run that has left its process group and so survives the guard.
    let mut escaped = Command::new("sleep")
        .arg("300")
        .env(trialnet_model::env::RUN, entry["run"].as_str().unwrap())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    trial.kill_with_guard(entry["guard"]["pid"].as_u64().unwrap());

    let planned = trial.gc(&["--dry-run"]);
    assert!(trial.folder().join("homes").exists(), "{planned}");
    assert_eq!(escaped.try_wait().unwrap(), None, "{planned}");

    let done = trial.gc(&[]);
    assert_eq!(escaped.wait().unwrap().signal(), Some(9), "{done}");
    trial.leaves_nothing(&listened);
    assert_eq!(trial.gc(&[]).trim(), "nothing is left over");
}

#[test]
#[ignore = "starts node processes; slow"]
fn gc_cleans_up_after_sigkill_of_both_at_random_moments() {
    let mut rng = rng();
    for _ in 0..trials() {
        let mut trial = Trial::start();
        until("the run is not registered", || {
            trial.entry().map(drop).ok_or_else(String::new)
        });
        random_moment(&mut rng);
        let (entry, listened) = (trial.entry().unwrap(), trial.listened());
        trial.kill_with_guard(entry["guard"]["pid"].as_u64().unwrap());
        trial.gc(&[]);
        trial.leaves_nothing(&listened);
        trial.can_be_judged();
    }
}

#[test]
#[ignore = "starts node processes; slow"]
fn sigkill_of_trialnet_at_random_moments_leaves_nothing() {
    let mut rng = rng();
    let marks = PUTTING_BACK.into_iter().map(Some).flat_map(|mark| [None, mark]).cycle();
    for (_, mark) in (0..trials()).zip(marks) {
        let mut trial = if let Some(mark) = mark {
            let trial = Trial::of(ENDING, Stdio::null());
            trial.reaches(mark);
            let moment = rng.random_range(0..SOON_AFTER);
            println!("struck {moment} ms after {mark}");
            std::thread::sleep(Duration::from_millis(moment));
            trial
        } else {
            let trial = Trial::start();
            random_moment(&mut rng);
            trial
        };
        let listened = trial.listened();
        signal(u64::from(trial.child.id()), nix::sys::signal::Signal::SIGKILL);
        let status = trial.child.wait().unwrap();
        // The teardown may have been quicker.
        let over = mark.is_some() && status.success();
        assert!(
            over || status.signal() == Some(9),
            "it was not running any more: {status}"
        );
        trial.leaves_nothing(&listened);
        trial.can_be_judged();
    }
}

#[test]
#[ignore = "starts node processes; slow"]
fn sigkill_of_trialnet_in_the_middle_of_an_upgrade_leaves_nothing() {
    let mut rng = rng();
    for _ in 0..trials() {
        let mut trial = Trial::of(MOVING, Stdio::null());
        trial.reaches("\"upgrade\"");
        // All of it takes longer.
        let moment = rng.random_range(0..1500);
        println!("struck {moment} ms after its beginning");
        std::thread::sleep(Duration::from_millis(moment));
        let listened = trial.listened();
        signal(u64::from(trial.child.id()), nix::sys::signal::Signal::SIGKILL);
        let status = trial.child.wait().unwrap();
        assert_eq!(status.signal(), Some(9), "it was not running any more: {status}");
        trial.leaves_nothing(&listened);
        trial.can_be_judged();
    }
}

#[test]
#[ignore = "starts node processes; slow"]
fn sigkill_of_the_guard_at_random_moments_leaves_nothing() {
    let mut rng = rng();
    let mut struck = 0;
    for _ in 0..trials() {
        let mut trial = Trial::start();
        random_moment(&mut rng);
        let entry = trial.entry();
        let listened = trial.listened();
        let guard = entry.and_then(|entry| entry["guard"]["pid"].as_u64());
        let Some(guard) = guard else {
            // It was struck before there was a guard; nothing to try.
            signal(u64::from(trial.child.id()), nix::sys::signal::Signal::SIGTERM);
            trial.child.wait().unwrap();
            continue;
        };
        struck += 1;
        signal(guard, nix::sys::signal::Signal::SIGKILL);
        let status = trial.child.wait().unwrap();
        assert_eq!(
            status.code(),
            Some(96),
            "{}",
            fs::read_to_string(trial.folder().join("verdict.json")).unwrap_or_default()
        );
        trial.leaves_nothing(&listened);
        trial.can_be_judged();
    }
    assert!(struck > 0, "there was never a guard yet");
}

/// Sends a signal to a run with active faults, which must tear down and write a complete run directory.
fn interrupt_with(sent: nix::sys::signal::Signal) {
    let mut trial = Trial::start();
    trial.wait_for_faults();
    let listened = trial.listened();
    assert!(!listened.is_empty());
    signal(u64::from(trial.child.id()), sent);
    let status = trial.child.wait().unwrap();
    trial.was_interrupted();
    assert_eq!(status.code(), Some(3));
    trial.leaves_nothing(&listened);
    for file in [
        "scenario.toml",
        "plan.json",
        "junit.xml",
        "report.html",
        "logs/validator-0.devnode.log",
    ] {
        assert!(trial.folder().join(file).is_file(), "{file} is missing");
    }
}

#[test]
#[ignore = "starts node processes"]
fn sigint_interrupts_with_a_complete_run_directory() {
    interrupt_with(nix::sys::signal::Signal::SIGINT);
}

#[test]
#[ignore = "starts node processes"]
fn sigterm_and_sighup_interrupt_with_a_complete_run_directory() {
    interrupt_with(nix::sys::signal::Signal::SIGTERM);
    interrupt_with(nix::sys::signal::Signal::SIGHUP);
}

/// Whether this process ignores a signal, as far as the system tells.
fn ignores(signal: nix::sys::signal::Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (signal as i32 - 1)) != 0)
}

/// A terminal signals everybody in the group of processes, also those who have only just begun.
#[test]
#[ignore = "starts node processes"]
fn ctrl_c_at_any_early_moment_leaves_nothing() {
    use nix::sys::signal::{Signal, killpg};
    // Whoever starts tests in the background of a shell has them ignore SIGINT, and what they start as well.
    let sent = match ignores(Signal::SIGINT) {
        true => Signal::SIGTERM,
        false => Signal::SIGINT,
    };
    for after in [0, 2, 5, 10, 20, 40, 80, 160, 320] {
        let mut trial = Trial::start();
        std::thread::sleep(Duration::from_millis(after));
        let group = nix::unistd::Pid::from_raw(i32::try_from(trial.child.id()).unwrap());
        killpg(group, sent).unwrap();
        let status = trial.child.wait().unwrap();
        // At first nobody listens to signals, and nothing has begun.
        let at_once = status.signal() == Some(sent as i32) && trial.entry().is_none();
        let verdict = fs::read_to_string(trial.folder().join("verdict.json")).unwrap_or_default();
        assert!(
            at_once || status.code() == Some(3),
            "{status} after {after} ms: {verdict}"
        );
        trial.leaves_nothing(&Sockets::new());
        if status.code() == Some(3) {
            trial.can_be_judged();
        }
    }
}

#[test]
#[ignore = "starts node processes"]
fn a_third_signal_leaves_at_once_and_the_guard_goes_on() {
    use nix::sys::signal::Signal;
    let place = tempfile::tempdir().unwrap();
    let told = place.path().join("stderr");
    let mut trial = Trial::telling(fs::File::create(&told).unwrap().into());
    trial.reaches("\"ready\"");
    let listened = trial.listened();
    let entry = trial.entry().unwrap();
    let guard = entry["guard"]["pid"].as_u64().unwrap();
    // Halted, it ends nothing, however it is asked. The kernel lets it go on as soon as trialnet is gone (_exit(2), an orphaned process group).
    signal(guard, Signal::SIGSTOP);
    for words in ["SIGTERM: ", "SIGTERM again: killing everything", "leaving at once"] {
        assert!(trial.child.try_wait().unwrap().is_none(), "gone before: {words}");
        signal(u64::from(trial.child.id()), Signal::SIGTERM);
        until("the signal was not heard", || {
            let told = fs::read_to_string(&told).unwrap();
            if told.contains(words) { Ok(()) } else { Err(told) }
        });
    }
    assert_eq!(trial.child.wait().unwrap().code(), Some(3));
    let words = fs::read_to_string(&told).unwrap();
    for named in [
        entry["run"].as_str().unwrap(),
        &guard.to_string(),
        entry["homes"].as_str().unwrap(),
    ] {
        assert!(words.contains(named), "{named} is not in: {words}");
    }
    // Its group is no orphan where a process of this session has adopted it; elsewhere it may be gone by now.
    if trial.guard_is_alive() {
        let _gone = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(i32::try_from(guard).unwrap()),
            Signal::SIGCONT,
        );
    }
    trial.leaves_nothing(&listened);
    trial.can_be_judged();
}
