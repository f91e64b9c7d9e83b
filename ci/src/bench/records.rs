//! Benchmarks `judge` and `report` on one hour of synthetic records from a large network.

use std::io;

use fs_err as fs;

use super::cost::Cost;
use super::results::{Results, Target};
use super::synthetic_run::SyntheticRun;
use super::trialnet;

const ONE_HOUR: SyntheticRun = SyntheticRun {
    validators: 10,
    full_nodes: 90,
    faults: 0,
    blocks: 6000,
};

/// Measures the time and memory of `judge` and `report`, and the size of the page.
pub(super) fn bench_one_hour(results: &mut Results) -> io::Result<()> {
    let dir = tempfile::tempdir()?;
    ONE_HOUR.write(dir.path())?;
    let bytes = fs::metadata(dir.path().join("records.jsonl"))?.len();
    println!("\njudge, report: one hour of 100 nodes: {} MB of records", bytes >> 20);
    for (command, max_ms) in [("judge", 2000.0), ("report", 3000.0)] {
        // The records describe a passing run, so any other result means that they were misread.
        let cost = Cost::of_command(trialnet().arg(command).arg(dir.path()))?;
        results.add(&format!("{command} (ms)"), cost.wall_ms, None, Target::AtMost(max_ms));
        let name = format!("{command}: peak memory (MB)");
        results.add_size(&name, cost.peak_mb, None, Target::AtMost(300.0));
    }
    let page_kb = fs::metadata(dir.path().join("report.html"))?.len() >> 10;
    results.add_size("report.html (KB)", page_kb as f64, None, Target::AtMost(5120.0));
    Ok(())
}
