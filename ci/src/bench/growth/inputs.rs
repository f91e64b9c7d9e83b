//! The inputs of the commands. Each function writes one, of the given size, into an empty directory.

use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use fs_err as fs;

use super::command;
use crate::bench::COMET_SCENARIO;
use crate::bench::cost::Cost;
use crate::bench::report::replace_logs;
use crate::bench::synthetic_run::{self, SyntheticRun};

/// Opens the exploration. Its deadline has passed, so it generates no candidate.
pub(super) const RESUME: &str = "trialnet explore scenario.toml --dir results --worker-until 0";

const SHORT_RUN: SyntheticRun = SyntheticRun {
    validators: 4,
    full_nodes: 0,
    faults: 2,
    blocks: 100,
};

/// Writes `scenario.toml`, which has devnodes and the `tables`.
pub(super) fn write_scenario(dir: &Path, validators: usize, tables: &str) -> io::Result<()> {
    let network = format!("[network]\nchain = \"devnode\"\nblock_time = \"1s\"\nvalidators = {validators}\n");
    fs::write(
        dir.join("scenario.toml"),
        network + "[timeouts]\nrun = \"24h\"\n" + tables,
    )
}

pub(super) fn fault_steps(dir: &Path, steps: usize) -> io::Result<()> {
    write_scenario(dir, 4, &synthetic_run::fault_steps(steps / 4))
}

/// No step proves the end of these faults, so each stays in the quorum analysis of all later steps.
pub(super) fn timed_faults(dir: &Path, faults: usize) -> io::Result<()> {
    let steps = "[[steps]]\nisolate = { nodes = \"validator-0\", for = \"1s\" }\n[[steps]]\nwait = \"2s\"\n";
    write_scenario(dir, 4, &steps.repeat(faults))
}

/// The templates of each command can use the output of all earlier ones.
pub(super) fn background_steps(dir: &Path, commands: usize) -> io::Result<()> {
    let steps = (0..commands).map(|number| {
        format!(
            "[[steps]]\nid = \"run-{number}\"\nbackground = true\nrun.command = \"true\"\n\
             [[steps]]\njoin.id = \"run-{number}\"\n"
        )
    });
    write_scenario(dir, 4, &steps.collect::<String>())
}

pub(super) fn wait_steps(dir: &Path, steps: usize) -> io::Result<()> {
    write_scenario(dir, 1, &"[[steps]]\nwait = \"1ms\"\n".repeat(steps))
}

pub(super) fn many_nodes(dir: &Path, validators: usize) -> io::Result<()> {
    let network = COMET_SCENARIO.replace("count = 4", &format!("count = {validators}"));
    let steps = "[[steps]]\nisolate = { nodes = \"validator-3\", for = \"5s\" }\n[[steps]]\nexpect.recovery = {}\n";
    fs::write(dir.join("scenario.toml"), network + steps)
}

pub(super) fn many_files(dir: &Path, files: usize) -> io::Result<()> {
    for number in 0..files {
        fault_steps(dir, 8)?;
        fs::rename(dir.join("scenario.toml"), dir.join(format!("scenario-{number}.toml")))?;
    }
    Ok(())
}

pub(super) fn matrix(dir: &Path, runs: usize) -> io::Result<()> {
    let seeds: Vec<usize> = (1..=runs).collect();
    let steps = synthetic_run::fault_steps(2);
    write_scenario(dir, 4, &format!("[matrix]\nseed = {seeds:?}\n{steps}"))
}

pub(super) fn many_faults(dir: &Path, faults: usize) -> io::Result<()> {
    SyntheticRun { faults, ..SHORT_RUN }.write(dir)
}

pub(super) fn long_run(dir: &Path, blocks: usize) -> io::Result<()> {
    SyntheticRun { blocks, ..SHORT_RUN }.write(dir)
}

pub(super) fn run_on_many_nodes(dir: &Path, validators: usize) -> io::Result<()> {
    SyntheticRun {
        validators,
        ..SHORT_RUN
    }
    .write(dir)
}

/// Writes the directory of a suite.
pub(super) fn many_runs(dir: &Path, runs: usize) -> io::Result<()> {
    for number in 0..runs {
        SHORT_RUN.write(&dir.join(format!("run-{number}")))?;
    }
    fs::write(dir.join("index.html"), "")
}

pub(super) fn long_logs(dir: &Path, lines: usize) -> io::Result<()> {
    SHORT_RUN.write(dir)?;
    fs::create_dir(dir.join("logs"))?;
    replace_logs(dir, lines as u64, synthetic_run::START)
}

pub(super) fn exploration(dir: &Path, candidates: usize) -> io::Result<()> {
    write_scenario(dir, 1, "")?;
    Cost::of_command(&mut command(RESUME, dir)?)?;
    let log = fs::OpenOptions::new()
        .append(true)
        .open(dir.join("results/results.jsonl"))?;
    let mut log = BufWriter::new(log);
    for seed in 0..candidates {
        let result = format!(r#""seed":{seed},"took":9000,"features":["kill","pause"],"failure":null"#);
        writeln!(log, r#"{{"candidate":{{{result}}}}}"#)?;
    }
    log.flush()
}
