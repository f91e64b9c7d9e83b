//! Benchmarks. Each prints a table of measurements and their targets. Both sides of a ratio are measured in one run on
//! one host.
//!
//! A noisy host sometimes misses a target, which only shows in the table. If a measurement exceeds its target by more
//! than [`TOLERANCE`] times, the task fails at the end and lists all such measurements, except with `--quick`, which
//! has too few repetitions to be reliable. The memory and size targets of `judge` and `report` are not subject to noise
//! and must be met.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::command::{self, cargo};

mod faults;
mod kubernetes;
mod logs;
mod records;

/// The CometBFT binary that the benchmarks use.
const COMETBFT: &str = "cometbft-0.38.17";

/// The factor by which a measurement may exceed its target before the task fails.
const TOLERANCE: f64 = 4.0;

/// Descriptions of the measurements that exceeded the tolerance.
#[derive(Default)]
struct MissedTargets(Vec<String>);

impl MissedTargets {
    /// Records a lower-is-better measurement if it exceeds the tolerance.
    fn check(&mut self, what: &str, measured: f64, target: f64) {
        if measured > target * TOLERANCE {
            self.0.push(format!("{what}: {measured:.2} (target {target})"));
        }
    }

    fn into_result(self) -> Result<(), String> {
        if self.0.is_empty() {
            return Ok(());
        }
        Err(format!(
            "targets exceeded by more than a factor of {TOLERANCE}: {}",
            self.0.join("; ")
        ))
    }
}

/// Runs the named benchmarks, or the default set if none is named.
pub(crate) fn run(arguments: &[&str]) -> Result<(), String> {
    let quick = arguments.contains(&"--quick");
    let names: Vec<_> = arguments.iter().copied().filter(|arg| !arg.starts_with("--")).collect();
    let is_selected = |name: &str| names.is_empty() || names.contains(&name);
    let mut misses = MissedTargets::default();
    command::run(&mut cargo(&["build", "--release", "--bin", "trialnet"]))?;
    let repeats = if quick { 2 } else { 5 };
    if is_selected("local-start") {
        local_start(repeats, &mut misses)?;
    }
    if is_selected("cometbft-start") {
        cometbft_start(repeats, &mut misses)?;
    }
    if is_selected("observe") {
        bench_observe(if quick { 10 } else { 60 }, &mut misses)?;
    }
    if is_selected("devnode") {
        bench_devnode(if quick { 10 } else { 60 }, &mut misses)?;
    }
    if is_selected("logs") {
        logs::bench_throughput(&mut misses)?;
    }
    if is_selected("judge") || is_selected("report") {
        records::bench_one_hour(is_selected("judge"), is_selected("report"))?;
    }
    // Each repetition on a cluster takes a minute or more.
    let repeats = if quick { 1 } else { repeats };
    if is_selected("kubernetes-start") {
        kubernetes::bench_start(repeats, names.contains(&"kubernetes-start"), &mut misses)?;
    }
    // Takes several minutes, so it runs only when named.
    if names.contains(&"faults") {
        let write = arguments.contains(&"--write").then_some("docs/fault-measurements.md");
        faults::bench_faults(repeats, write, &mut misses)?;
    }
    match misses.into_result() {
        Err(message) if quick => {
            println!("\n{message}");
            Ok(())
        }
        result => result,
    }
}

/// The binary under test.
const TRIALNET: &str = "target/release/trialnet";

/// The timings of one run, in milliseconds.
struct RunTimings {
    /// The time from process start until every node responds to RPC. The next two fields are the times until every node
    /// is at height 1 and 3.
    rpc_up: u64,
    height_1: u64,
    height_3: u64,
    /// The time from the start of teardown until the process exits.
    teardown: u64,
}

fn local_start(repeats: usize, misses: &mut MissedTargets) -> Result<(), String> {
    println!("\nlocal-start (median of {repeats})");
    println!("{:<34} {:>12} {:>9}", "network", "measured", "target");
    let four = median_timings(repeats, || measure(&devnode_scenario(4, 0, "500ms"), LOCAL))?;
    print_row("4 devnodes: all at height 3", four.height_3, 1500, misses);
    let hundred = median_timings(repeats, || measure(&devnode_scenario(10, 90, "500ms"), LOCAL))?;
    print_row("100 nodes: all at height 3", hundred.height_3, 5000, misses);
    print_row("100 nodes: teardown", hundred.teardown, 1000, misses);
    Ok(())
}

fn cometbft_start(repeats: usize, misses: &mut MissedTargets) -> Result<(), String> {
    if Command::new(COMETBFT)
        .arg("version")
        .stdout(Stdio::null())
        .status()
        .is_err()
    {
        println!("\ncometbft-start: skipped, {COMETBFT} is not on PATH");
        return Ok(());
    }
    println!("\ncometbft-start, 4 validators (median of {repeats}; bare: the same processes started without trialnet)");
    let mut bare = Vec::new();
    let mut ours = Vec::new();
    for _ in 0..repeats {
        // Alternate, so that both run under the same host load.
        bare.push(bare_cometbft()?);
        ours.push(measure(COMET_SCENARIO, LOCAL)?);
    }
    let rpc = (
        median(bare.iter().map(|times| times.0)),
        median(ours.iter().map(|run| run.rpc_up)),
    );
    let first = (
        median(bare.iter().map(|times| times.1)),
        median(ours.iter().map(|run| run.height_1)),
    );
    print_ratios(rpc, first, 1.15, misses);
    Ok(())
}

/// Prints the ratios to the baseline. `rpc` and `first` are (bare, trialnet) times in milliseconds until all nodes
/// serve RPC and reach height 1.
fn print_ratios(rpc: (u64, u64), first: (u64, u64), target: f64, misses: &mut MissedTargets) {
    println!(
        "{:<20} {:>10} {:>10} {:>8} {:>8}",
        "until", "bare", "trialnet", "ratio", "target"
    );
    for (what, (bare, ours)) in [("all RPC up", rpc), ("all at height 1", first)] {
        let ratio = ours as f64 / bare as f64;
        println!("{what:<20} {bare:>7} ms {ours:>7} ms {ratio:>8.2} {target:>8.2}");
        misses.check(&format!("ratio to bare for {what}"), ratio, target);
    }
}

fn bench_devnode(seconds: u64, misses: &mut MissedTargets) -> Result<(), String> {
    println!("\ndevnode: each of 4 validators, a block every 200 ms, for {seconds} s");
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (mut child, records) =
        spawn_trialnet(&devnode_scenario(4, 0, &format!("{}s", seconds + 5)), dir.path(), LOCAL)?;
    let pids = poll_until(Duration::from_secs(60), "ready", || {
        let text = fs::read_to_string(&records).unwrap_or_default();
        text.contains("\"record\":\"ready\"").then(|| started_pids(&text))
    });
    let pids = pids?;
    let started_at = Instant::now();
    let before: Vec<f64> = pids.iter().map(|pid| cpu_seconds(*pid)).collect();
    std::thread::sleep(Duration::from_secs(seconds));
    let elapsed = started_at.elapsed().as_secs_f64();
    let used = (pids.iter().zip(before)).map(|(pid, before)| 100.0 * (cpu_seconds(*pid) - before) / elapsed);
    let used = used.fold(0.0, f64::max);
    // Excludes the binary's pages, which all nodes share.
    let peak_kb = pids.iter().map(|pid| memory_kb(*pid, "RssAnon:")).max().unwrap_or(0);
    let status = child.wait().map_err(|error| error.to_string())?;
    println!("{:<20} {:>10} {:>10}", "maximum per node", "measured", "target");
    println!("{:<20} {:>8.1} % {:>8} %", "CPU (one core)", used, 2);
    println!("{:<20} {:>7} MB {:>7} MB", "memory", peak_kb / 1024, 10);
    misses.check("devnode CPU (% of one core)", used, 2.0);
    misses.check("devnode memory (MB)", peak_kb as f64 / 1024.0, 10.0);
    if status.success() && pids.len() == 4 {
        Ok(())
    } else {
        Err(format!("the run with {} nodes failed ({status})", pids.len()))
    }
}

/// Returns the PIDs of the started nodes from the records.
fn started_pids(records: &str) -> Vec<u32> {
    let lines = records
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let pid = |line: Value| u32::try_from(line["record"]["node"]["event"]["started"]["pid"].as_u64()?).ok();
    lines.filter_map(pid).collect()
}

fn bench_observe(seconds: u64, misses: &mut MissedTargets) -> Result<(), String> {
    println!("\nobserve: 100 nodes at 5 Hz for {seconds} s, trialnet's own process");
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    // Nodes are polled three times per block.
    let text = devnode_scenario(10, 90, &format!("{}s", seconds + 5))
        .replace("block_time = \"200ms\"", "block_time = \"600ms\"");
    let (mut child, records) = spawn_trialnet(&text, dir.path(), LOCAL)?;
    let ready = poll_until(Duration::from_secs(60), "ready", || {
        let text = fs::read_to_string(&records).unwrap_or_default();
        text.contains("\"record\":\"ready\"").then_some(())
    });
    let started_at = (Instant::now(), cpu_seconds(child.id()));
    let mut peak_kb = 0;
    while ready.is_ok() && started_at.0.elapsed() < Duration::from_secs(seconds) {
        peak_kb = peak_kb.max(memory_kb(child.id(), "VmRSS:"));
        std::thread::sleep(Duration::from_millis(250));
    }
    let (elapsed, used) = (
        started_at.0.elapsed().as_secs_f64(),
        cpu_seconds(child.id()) - started_at.1,
    );
    let status = child.wait().map_err(|error| error.to_string())?;
    ready?;
    println!("{:<20} {:>10} {:>10}", "", "measured", "target");
    println!("{:<20} {:>8.1} % {:>8} %", "CPU (one core)", 100.0 * used / elapsed, 15);
    println!("{:<20} {:>7} MB {:>7} MB", "memory", peak_kb / 1024, 60);
    misses.check("observer CPU (% of one core)", 100.0 * used / elapsed, 15.0);
    misses.check("observer memory (MB)", peak_kb as f64 / 1024.0, 60.0);
    if status.success() {
        Ok(())
    } else {
        Err(format!("the run failed ({status})"))
    }
}

fn print_row(what: &str, measured: u64, target: u64, misses: &mut MissedTargets) {
    println!("{what:<34} {measured:>9} ms {target:>6} ms");
    misses.check(&format!("{what} (ms)"), measured as f64, target as f64);
}

fn median_timings(
    repeats: usize,
    mut measure_once: impl FnMut() -> Result<RunTimings, String>,
) -> Result<RunTimings, String> {
    let runs = (0..repeats).map(|_| measure_once()).collect::<Result<Vec<_>, _>>()?;
    Ok(RunTimings {
        rpc_up: median(runs.iter().map(|run| run.rpc_up)),
        height_1: median(runs.iter().map(|run| run.height_1)),
        height_3: median(runs.iter().map(|run| run.height_3)),
        teardown: median(runs.iter().map(|run| run.teardown)),
    })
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
    let file = dir.join("bench.toml");
    let run_dir = dir.join("run");
    fs::write(&file, text).map_err(|error| error.to_string())?;
    let child = Command::new(TRIALNET)
        .arg("run")
        .arg(&file)
        .args(["--backend", backend])
        .arg("--run-dir")
        .arg(&run_dir)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| format!("start {TRIALNET}: {error}"))?;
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
fn collect_timings(mut child: Child, records: &Path, spawned: u64) -> Result<RunTimings, String> {
    let status = child.wait().map_err(|error| error.to_string())?;
    let ended = now();
    let text = fs::read_to_string(records).map_err(|error| format!("{}: {error}", records.display()))?;
    if !status.success() {
        return Err(format!(
            "the run failed ({status}); last record: {}",
            text.lines().last().unwrap_or_default()
        ));
    }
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
        rpc_up: reached(0),
        height_1: reached(1),
        height_3: reached(3),
        teardown: ended.saturating_sub(torn_down),
    })
}

/// Runs the same four processes without trialnet. Returns the milliseconds until all serve RPC and until all reach
/// height 1.
fn bare_cometbft() -> Result<(u64, u64), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let started_at = Instant::now();
    // Uses an address range that trialnet does not allocate.
    let status = Command::new(COMETBFT)
        .args(["testnet", "--v", "4", "--starting-ip-address", "127.200.0.1", "--o"])
        .arg(dir.path())
        .stdout(Stdio::null())
        .status()
        .map_err(|error| error.to_string())?;
    if !status.success() {
        return Err(format!("{COMETBFT} testnet failed ({status})"));
    }
    let mut nodes = Vec::new();
    for index in 0..4 {
        let ip = format!("127.200.0.{}", index + 1);
        let home = dir.path().join(format!("node{index}"));
        let config = home.join("config/config.toml");
        let text = fs::read_to_string(&config).map_err(|error| error.to_string())?;
        fs::write(&config, with_trialnet_settings(&text)).map_err(|error| error.to_string())?;
        let child = Command::new(COMETBFT)
            .args(["start", "--proxy_app", "persistent_kvstore", "--home"])
            .arg(&home)
            .args([
                format!("--p2p.laddr=tcp://{ip}:26656"),
                format!("--rpc.laddr=tcp://{ip}:26657"),
            ])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| error.to_string())?;
        nodes.push((child, ip));
    }
    let at_least = |height: u64| {
        let all = nodes
            .iter()
            .all(|(_, ip)| query_height(ip).is_some_and(|observed| observed >= height));
        all.then(|| u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    };
    let up = poll_until(Duration::from_secs(60), "all RPC up", || at_least(0));
    let first = poll_until(Duration::from_secs(60), "height 1", || at_least(1));
    for (mut child, _) in nodes {
        child.kill().map_err(|error| error.to_string())?;
        child.wait().map_err(|error| error.to_string())?;
    }
    Ok((up?, first?))
}

/// Applies the settings that trialnet uses for a 500 ms block time, so that the baseline is comparable.
fn with_trialnet_settings(config: &str) -> String {
    let set = [
        ("flush_throttle_timeout", "10ms"),
        ("peer_gossip_sleep_duration", "20ms"),
        ("timeout_propose", "1500ms"),
        ("timeout_propose_delta", "500ms"),
        ("timeout_prevote", "500ms"),
        ("timeout_prevote_delta", "500ms"),
        ("timeout_precommit", "500ms"),
        ("timeout_precommit_delta", "500ms"),
        ("timeout_commit", "500ms"),
    ];
    let line = |line: &str| match line.split_once(" = ") {
        Some((key, _)) => match set.iter().find(|(known, _)| *known == key) {
            Some((key, value)) => format!("{key} = \"{value}\"\n"),
            None => format!("{line}\n"),
        },
        None => format!("{line}\n"),
    };
    config.lines().map(line).collect()
}

/// Queries the height of the node at `ip`.
fn query_height(ip: &str) -> Option<u64> {
    parse_height(&http_get(format!("{ip}:26657").parse().ok()?, "/status")?)
}

/// Parses the height from a `/status` response.
fn parse_height(response: &str) -> Option<u64> {
    let rest = response.split("\"latest_block_height\":\"").nth(1)?;
    rest.split('"').next()?.parse().ok()
}

/// Sends a GET request and returns the response, including headers. Uses HTTP/1.0 to avoid chunked encoding.
fn http_get(address: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_millis(200)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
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

/// Returns the CPU time that a process has used, in seconds.
fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    // Fields 14 and 15 of proc(5), in ticks of 1/100 s. The first two fields were removed above.
    [11, 12]
        .iter()
        .filter_map(|&index| fields.get(index)?.parse::<f64>().ok())
        .sum::<f64>()
        / 100.0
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

/// Returns the Unix time in milliseconds.
fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measurements_beyond_the_tolerance_fail() {
        let mut misses = MissedTargets::default();
        misses.check("ms", 3.9, 1.0);
        assert_eq!(misses.0, [""; 0]);
        misses.check("ms", 4.1, 1.0);
        assert!(misses.into_result().unwrap_err().contains("ms: 4.10"));
    }
}
