//! The throughput and memory use of the log search.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, Instant};

use super::results::Target;
use super::{LOCAL, Results, memory_kb, spawn_trialnet};

/// The size of each log.
const MEGABYTES: u32 = 1000;
/// The target throughput in MB/s.
const TARGET: f64 = 100.0;
/// The memory limit for trialnet, in MB.
const MAX_MEMORY: f64 = 100.0;

const SCENARIO: &str = r#"
format = 2
name = "bench"
[network]
chain = "devnode"
groups.validator = { role = "validator" }
[[steps]]
expect.log = { contains = "the last line", within = "5m" }
"#;

/// Measures how fast a running trialnet finds the last line of a large log.
pub(super) fn bench_throughput(results: &mut Results) -> Result<(), String> {
    for (name, line) in [
        (
            "plain lines",
            "12:00:00 INF committed state height=1234 module=state num_txs=0\n",
        ),
        (
            "coloured lines",
            "\x1b[90m12:00:00\x1b[0m \x1b[32mINF\x1b[0m committed state \x1b[36mheight=\x1b[0m1234 num_txs=0\n",
        ),
        ("one line", "no newline "),
    ] {
        let (time, peak) = measure(line).map_err(|error| format!("logs, {name}: {error}"))?;
        let rate = f64::from(MEGABYTES) / time.as_secs_f64();
        results.add(&format!("searching {name} (MB/s)"), rate, None, Target::AtLeast(TARGET));
        let name = format!("searching {name}: peak memory (MB)");
        results.add_size(&name, peak as f64, None, Target::AtMost(MAX_MEMORY));
    }
    Ok(())
}

/// Appends copies of `line` to a node's log. Returns the time from the first byte to the match, and the peak memory in
/// MB.
fn measure(line: &str) -> Result<(Duration, u64), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let (mut child, records) = spawn_trialnet(SCENARIO, dir.path(), LOCAL)?;
    let pid = child.id();
    let mut peak = 0;
    let mut wait_for = |text: &str| loop {
        peak = peak.max(memory_kb(pid, "VmHWM:") >> 10);
        let exited = child.try_wait()?;
        if fs::read_to_string(&records).unwrap_or_default().contains(text) {
            return Ok(());
        }
        if let Some(status) = exited {
            return Err(std::io::Error::other(format!("the run ended with {status}")));
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    wait_for("\"began\"")?;
    let path = records.with_file_name("logs/validator-0.devnode.log");
    let mut log = File::options().append(true).open(path)?;
    let megabyte = line.repeat(1_000_000_usize.div_ceil(line.len()));
    let began = Instant::now();
    for _ in 0..MEGABYTES {
        log.write_all(megabyte.as_bytes())?;
    }
    log.write_all(b"the last line")?;
    wait_for("the last line")?;
    let time = began.elapsed();
    child.wait()?;
    Ok((time, peak))
}
