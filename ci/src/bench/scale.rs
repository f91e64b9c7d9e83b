//! Trialnet's own cost with 1,000 nodes and at high transaction rates. The nodes are simulated by `ci/simulator`.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use super::results::{Results, Target};
use super::{COMET_SCENARIO, Usage, devnode_scenario, read_report, require_pass, trialnet, wait_until_ready};
use crate::command::{run, target_dir};

/// Uses validators only, which gives the largest genesis and the most links.
pub(super) fn bench_render(_repeats: usize, results: &mut Results) -> Result<(), String> {
    let file = tempfile::NamedTempFile::with_suffix(".toml").map_err(|error| error.to_string())?;
    let kill = "[[steps]]\nkill = { nodes = [\"validator-3\"], for = \"5s\" }\n";
    let text = COMET_SCENARIO.replace("count = 4", "count = 1000") + kill;
    std::fs::write(&file, text).map_err(|error| error.to_string())?;
    for command in [
        &["validate", "--backend=kubernetes"][..],
        &["plan", "--backend=kubernetes"],
        &["render"],
    ] {
        let start = Instant::now();
        run(trialnet()
            .args(command)
            .arg(file.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null()))?;
        let name = format!("1,000 CometBFT validators: {} (ms)", command[0]);
        results.add(&name, start.elapsed().as_millis() as f64, None, Target::AtMost(2000.0));
    }
    Ok(())
}

/// Measures the whole engine: the observer, the judge, the log search and the run directory.
pub(super) fn bench_observer(repeats: usize, results: &mut Results) -> Result<(), String> {
    let seconds = 20 + 8 * repeats as u64;
    let text = devnode_scenario(100, 900, &format!("{seconds}s")).replace("200ms", "1s");
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (mut child, records) = spawn_simulation(&text, dir.path())?;
    wait_until_ready(&mut child, &records)?;
    let usage = Usage::measure(&[child.id()], "VmRSS:", seconds);
    require_pass(child, &records)?;
    results.add(
        "observing 1,000 nodes at 1 Hz: CPU (% of one)",
        usage.cpu_percent,
        None,
        Target::AtMost(25.0),
    );
    results.add_size(
        "observing 1,000 nodes at 1 Hz: memory (MB)",
        usage.peak_mb,
        None,
        Target::AtMost(200.0),
    );
    Ok(())
}

/// Offers more than one CPU can send, to nodes that commit everything.
pub(super) fn bench_load(_repeats: usize, results: &mut Results) -> Result<(), String> {
    let text = devnode_scenario(4, 0, "1s") + "[[steps]]\nload = { rate = 200000, for = \"10s\" }\n";
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (child, records) = spawn_simulation(&text, dir.path())?;
    let report = read_report(child, &records)?;
    let rate = report["load"][0]["committed"].as_f64();
    let rate = rate.ok_or_else(|| format!("the load was not measured: {}", report["findings"][0]))?;
    results.add(
        "load on one CPU: sent and counted tx/s",
        rate,
        None,
        Target::AtLeast(20_000.0),
    );
    Ok(())
}

/// Starts a run on simulated nodes. Returns the engine's process and the path of its records.
fn spawn_simulation(text: &str, dir: &Path) -> Result<(Child, PathBuf), String> {
    let (file, run_dir) = (dir.join("bench.toml"), dir.join("run"));
    let mut command = Command::new(target_dir().join("release/trialnet-simulator"));
    let text = format!("{text}[observe]\nfrom = \"host\"\n");
    let child = std::fs::write(&file, text).and_then(|()| command.args([&file, &run_dir]).spawn());
    Ok((child.map_err(|error| error.to_string())?, run_dir.join("records.jsonl")))
}
