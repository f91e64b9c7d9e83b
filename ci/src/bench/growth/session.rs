//! What requests to the control API cost the process that runs a session. The Rust API sends them.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::time::Instant;

use super::inputs::write_scenario;
use super::{FACTOR, add_rows, command};
use crate::bench::cost::Cost;
use crate::bench::results::Results;
use crate::bench::{cpu_seconds, memory_kb};

const STEP: &str = "wait = \"1ms\"";
/// The smaller number of sent steps.
const STEPS: usize = 20;
/// The smaller number of nodes whose status is read, and how often it is.
const NODES: usize = 2;
const STATUS_REQUESTS: usize = 200;

pub(super) fn bench_requests(results: &mut Results) -> io::Result<()> {
    let few = measure(1, STEP, STEPS)?;
    let many = measure(1, STEP, FACTOR * STEPS)?;
    add_rows(results, &format!("session, {} sent steps", FACTOR * STEPS), few, many);

    let few = measure(NODES, "status", STATUS_REQUESTS)?;
    let many = measure(FACTOR * NODES, "status", STATUS_REQUESTS)?;
    add_rows(
        results,
        &format!("session, status of {} nodes", FACTOR * NODES),
        few,
        many,
    );
    Ok(())
}

/// Starts a session, and returns the cost of sending it one `request` of `trialnet-api-user` `count` times.
fn measure(validators: usize, request: &str, count: usize) -> io::Result<Cost> {
    let dir = tempfile::tempdir()?;
    write_scenario(dir.path(), validators, "")?;
    let mut command = command("api up scenario.toml", dir.path())?;
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    // The session ends with the client's input, also on an error below.
    let mut requests = client.stdin.take().expect("the input is piped");
    let mut replies = BufReader::new(client.stdout.take().expect("the output is piped")).lines();
    let pid = replies.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let pid = pid.parse().map_err(io::Error::other)?;

    let cpu_before = cpu_seconds(pid);
    let started_at = Instant::now();
    for _ in 0..count {
        writeln!(requests, "{request}")?;
        replies.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    }
    let cost = Cost {
        wall_ms: started_at.elapsed().as_secs_f64() * 1000.0,
        cpu_ms: (cpu_seconds(pid) - cpu_before) * 1000.0,
        peak_mb: memory_kb(pid, "VmHWM:") as f64 / 1024.0,
    };
    drop(requests);
    match client.wait()? {
        status if status.success() => Ok(cost),
        status => Err(io::Error::other(format!("the session did not pass ({status})"))),
    }
}
