//! Benchmarks. They end with one table of all measurements, their baselines and their targets. Both sides of a ratio
//! are measured in one run on one host. A missed target fails the task.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf, absolute};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;
use serde_json::Value;

use self::results::Results;
use crate::command::{self, cargo, target_dir};

mod against;
mod cost;
mod explore;
mod growth;
mod kubernetes;
mod local;
mod logs;
mod records;
mod report;
mod results;
mod scale;
mod suite;
mod synthetic_run;

/// The CometBFT binary that the benchmarks use.
const COMETBFT: &str = "cometbft-0.38.17";

/// The read timeout of a poll for a node's height. A node that is still starting may never respond.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The limit on the repetitions of a benchmark in which each takes minutes.
const MAX_LONG_ROUNDS: usize = 3;

/// A benchmark's name, and its function, which takes the number of repetitions.
type Benchmark = (&'static str, fn(usize, &mut Results) -> Result<(), String>);

/// The benchmarks of the performance targets, which run if none is named.
const DEFAULT: &[Benchmark] = &[
    ("local-start", local::bench_devnode_start),
    ("cometbft-start", local::bench_cometbft_start),
    ("kubernetes", kubernetes::bench_cluster),
    ("render", scale::bench_render),
    ("growth", |repeats, results| {
        growth::bench_growth(repeats, results).map_err(|error| error.to_string())
    }),
    ("observe", scale::bench_observer),
    ("load", scale::bench_load),
    ("proxies", local::bench_proxies),
    ("sampling", |_, results| local::bench_sampling(results)),
    ("report", report::bench_large_logs),
];

/// The benchmarks that run only if they are named.
const OPTIONAL: &[Benchmark] = &[
    ("node-cost", local::bench_node_cost),
    ("logs", |_, results| logs::bench_throughput(results)),
    ("records", |_, results| {
        records::bench_one_hour(results).map_err(|error| error.to_string())
    }),
    ("explore", explore::bench_time_to_find),
    ("suite", suite::bench_against_e2e_runner),
    ("against-suite", against::bench_suite),
    ("against-explore", against::bench_explore),
    ("soak", kubernetes::soak),
];

/// Returns the names of the benchmarks, for help and error messages.
pub(crate) fn list() -> String {
    let names = |all: &[Benchmark]| all.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    format!(
        "Benchmarks:\n  by default: {}\n  if named: {}",
        names(DEFAULT),
        names(OPTIONAL)
    )
}

/// Runs the named benchmarks, or the default ones. One that fails does not stop the others.
pub(crate) fn run(arguments: &[&str]) -> Result<(), String> {
    let find = |name: &&str| {
        let found = DEFAULT.iter().chain(OPTIONAL).find(|(known, _)| known == name);
        found
            .copied()
            .ok_or_else(|| format!("there is no benchmark `{name}`\n{}", list()))
    };
    let named = arguments
        .iter()
        .filter(|arg| !arg.starts_with("--"))
        .map(find)
        .collect::<Result<Vec<_>, _>>()?;
    command::run(&mut cargo(&[
        "build",
        "--release",
        "--package=trialnet",
        "--package=trialnet-simulator",
    ]))?;
    let repeats = if arguments.contains(&"--quick") { 1 } else { 5 };
    let mut results = Results::default();
    for (name, bench) in if named.is_empty() { DEFAULT } else { &named } {
        println!("=== {name}");
        if let Err(error) = bench(repeats, &mut results) {
            results.add_error(format!("{name}: {error}"));
        }
    }
    results.finish()
}

/// Returns a command for the binary under test.
fn trialnet() -> Command {
    Command::new(target_dir().join("release/trialnet"))
}

/// Runs a command, and returns its wall time in milliseconds. An exit code that is not in `exit_codes` is an error,
/// with the command's output.
fn run_to_end(command: &mut Command, exit_codes: &[i32]) -> Result<u64, String> {
    let line = command::format_command(command);
    let started_at = Instant::now();
    let output = command
        .output()
        .map_err(|error| format!("could not start `{line}`: {error}"))?;
    let elapsed = started_at.elapsed().as_millis() as u64;
    if output.status.code().is_some_and(|code| exit_codes.contains(&code)) {
        return Ok(elapsed);
    }
    let printed = String::from_utf8_lossy_owned([output.stderr, output.stdout].concat());
    Err(format!("`{line}` failed ({}):\n{printed}", output.status))
}

/// Runs a directory of scenarios with default settings, and returns the wall time in milliseconds. Fails unless all
/// pass, and then keeps the run directories.
fn time_suite(binary: &Path, scenarios: &str, backend: &str) -> Result<u64, String> {
    let to_message = |error: std::io::Error| error.to_string();
    // In a new working directory, no round learns from the results of an earlier one.
    let dir = tempfile::tempdir().map_err(to_message)?;
    let mut command = Command::new(absolute(binary).map_err(to_message)?);
    command.arg("run").arg(absolute(scenarios).map_err(to_message)?);
    command.args(["--backend", backend]).current_dir(&dir);
    run_to_end(&mut command, &[0]).map_err(|error| format!("{error}the results stay in {}", dir.keep().display()))
}

/// The timings of one run, in milliseconds.
struct RunTimings {
    /// The time from process start until every node is at height 1. The next field is the same for height 3.
    height_1: u64,
    height_3: u64,
    /// The time from the start of teardown until the process exits.
    teardown: u64,
}

/// The resources that some processes use, on average per process.
struct Usage {
    /// In percent of one CPU.
    cpu_percent: f64,
    peak_mb: f64,
    median_mb: f64,
}

impl Usage {
    /// Watches the processes for `seconds`. `memory_field` is the line of `/proc/PID/status` to read.
    fn measure(pids: &[u32], memory_field: &str, seconds: u64) -> Self {
        let mean_cpu_seconds = || pids.iter().copied().map(cpu_seconds).sum::<f64>() / pids.len() as f64;
        let (start, before, mut samples_kb) = (Instant::now(), mean_cpu_seconds(), Vec::new());
        while start.elapsed().as_secs() < seconds {
            std::thread::sleep(Duration::from_millis(250));
            samples_kb.push(mean_memory_kb(pids, memory_field));
        }
        let cpu_percent = 100.0 * (mean_cpu_seconds() - before) / start.elapsed().as_secs_f64();
        Self {
            cpu_percent,
            peak_mb: samples_kb.iter().copied().max().unwrap_or(0) as f64 / 1024.0,
            median_mb: median(samples_kb.into_iter()) as f64 / 1024.0,
        }
    }
}

/// Waits until a run's network is ready, and returns its records so far.
fn wait_until_ready(run: &mut Child, records: &Path) -> Result<String, String> {
    loop {
        let exit = run.try_wait().map_err(|error| error.to_string())?;
        let text = fs::read_to_string(records).unwrap_or_default();
        match exit {
            _ if text.contains("\"record\":\"ready\"") => return Ok(text),
            Some(status) => return Err(format!("the network did not become ready ({status})")),
            None => std::thread::sleep(Duration::from_millis(200)),
        }
    }
}

/// Waits for a run to exit, and returns its `verdict.json`.
fn read_report(mut run: Child, records: &Path) -> Result<Value, String> {
    let status = run.wait().map_err(|error| error.to_string())?;
    let text = fs::read(records.with_file_name("verdict.json")).unwrap_or_default();
    serde_json::from_slice(&text).map_err(|_| format!("the run wrote no verdict ({status})"))
}

/// Waits for a run to exit, and fails unless it has passed.
fn require_pass(run: Child, records: &Path) -> Result<(), String> {
    match read_report(run, records)? {
        report if report["verdict"] == "passed" => Ok(()),
        report => Err(format!("the run did not pass: {}", report["findings"][0])),
    }
}

fn median(values: impl Iterator<Item = u64>) -> u64 {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values[values.len() / 2]
}

/// Returns a devnode scenario that reaches height 3 and then runs for `wait`.
fn devnode_scenario(validators: usize, full: usize, wait: &str) -> String {
    let group = if full == 0 {
        String::new()
    } else {
        format!("[network.groups.full]\nrole = \"full\"\ncount = {full}\n")
    };
    format!(
        "format = 2\nname = \"bench\"\n[network]\nchain = \"devnode\"\nblock_time = \"200ms\"\n\
         [network.groups.validator]\nrole = \"validator\"\ncount = {validators}\n{group}[[steps]]\nexpect.height = {{ \
         nodes = [\"all\"], at_least = 3, within = \"60s\" }}\n[[steps]]\nwait = \"{wait}\"\n"
    )
}

const COMET_SCENARIO: &str = r#"
format = 2
name = "bench"
[network]
chain = "cometbft"
version = "0.38.17"
block_time = "500ms"
[network.groups.validator]
role = "validator"
count = 4
[[steps]]
expect.height = { nodes = ["all"], at_least = 3, within = "60s" }
"#;

/// The value of `--backend` for local processes.
const LOCAL: &str = "local";

/// Starts trialnet on a scenario. Returns the process and the path of its records.
fn spawn_trialnet(text: &str, dir: &Path, backend: &str) -> Result<(Child, PathBuf), String> {
    spawn_run(trialnet(), text, dir, backend)
}

/// Like [`spawn_trialnet`], with a `command` from [`trialnet`] to which the caller has added environment variables.
fn spawn_run(mut command: Command, text: &str, dir: &Path, backend: &str) -> Result<(Child, PathBuf), String> {
    let file = dir.join("bench.toml");
    let run_dir = dir.join("run");
    fs::write(&file, text).map_err(|error| error.to_string())?;
    let child = command
        .arg("run")
        .arg(&file)
        .args(["--backend", backend])
        .arg("--dir")
        .arg(&run_dir)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| format!("start trialnet: {error}"))?;
    Ok((child, run_dir.join("records.jsonl")))
}

/// Runs a scenario to completion and returns its timings.
fn measure(text: &str, backend: &str) -> Result<RunTimings, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let spawned = now();
    let (child, records) = spawn_trialnet(text, dir.path(), backend)?;
    collect_timings(child, &records, spawned)
}

/// Waits for a run to exit and computes its timings from the records. `spawned` is its start as Unix time in
/// milliseconds.
fn collect_timings(child: Child, records: &Path, spawned: u64) -> Result<RunTimings, String> {
    require_pass(child, records)?;
    let ended = now();
    let text = fs::read_to_string(records).map_err(|error| format!("{}: {error}", records.display()))?;

    let lines: Vec<Value> = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let wall = lines[0]["record"]["begin"]["wall"]
        .as_u64()
        .ok_or("the `begin` record is missing")?;
    let at = |line: &Value| wall + line["at"].as_u64().unwrap_or(0);
    // The time at which the slowest node first reached a height.
    let reached = |height: u64| {
        let mut first = std::collections::BTreeMap::new();
        for line in &lines {
            let sample = &line["record"]["sample"];
            if let Some(node) = sample["node"].as_str()
                && sample["height"].as_u64().unwrap_or(0) >= height
            {
                first.entry(node.to_owned()).or_insert_with(|| at(line));
            }
        }
        first.values().max().map_or(0, |moment| moment.saturating_sub(spawned))
    };
    let torn_down = lines
        .iter()
        .find(|line| line["record"]["phase"] == "tearing-down")
        .map_or(ended, at);
    Ok(RunTimings {
        height_1: reached(1),
        height_3: reached(3),
        teardown: ended.saturating_sub(torn_down),
    })
}

/// Parses the height from a `/status` response.
fn parse_height(response: &str) -> Option<u64> {
    let rest = response.split("\"latest_block_height\":\"").nth(1)?;
    rest.split('"').next()?.parse().ok()
}

/// Sends a GET request and returns the response, including headers. Uses HTTP/1.0 to avoid chunked encoding.
fn http_get(address: SocketAddr, path: &str, read_timeout: Duration) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok()?;
    stream.set_read_timeout(Some(read_timeout)).ok()?;
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

/// Polls until `poll` returns a value or the timeout expires.
fn poll_until<T>(timeout: Duration, what: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T, String> {
    let started_at = Instant::now();
    loop {
        if let Some(value) = poll() {
            return Ok(value);
        }
        if started_at.elapsed() > timeout {
            return Err(format!("timed out after {timeout:?} waiting for {what}"));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns the CPU time that a process has used, in seconds; 0 if it has ended.
fn cpu_seconds(pid: u32) -> f64 {
    let clock = clock_getcpuclockid(Pid::from_raw(pid.cast_signed()));
    let time = clock.and_then(ClockId::now);
    time.map_or(0.0, |time| Duration::from(time).as_secs_f64())
}

/// Returns a memory field of `/proc/<pid>/status` in KB; see proc_pid_status(5).
fn memory_kb(pid: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap_or_default();
    line.split_whitespace()
        .nth(1)
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}

/// Returns the mean of [`memory_kb`] over the processes that are still running, or 0 if none is.
fn mean_memory_kb(pids: &[u32], field: &str) -> u64 {
    let sizes = pids.iter().map(|&pid| memory_kb(pid, field));
    let sizes: Vec<u64> = sizes.filter(|&size| size > 0).collect();
    sizes.iter().sum::<u64>() / sizes.len().max(1) as u64
}

/// Returns the Unix time in milliseconds.
fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}
