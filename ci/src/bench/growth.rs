//! How the CPU time and the memory of each command grow with its input: at one size, and at ten times that size.
//!
//! The sizes of files are well above those of most users, so that the work exceeds the start of the process. The first
//! row shows that start.

mod inputs;
mod session;

use std::io;
use std::path::Path;
use std::process::Command;

use self::inputs::{
    background_steps, exploration, fault_steps, long_logs, long_run, many_faults, many_files, many_nodes, many_runs,
    matrix, run_on_many_nodes, timed_faults, wait_steps,
};
use super::cost::Cost;
use super::results::{Results, Target};
use super::trialnet;
use crate::command::target_dir;

/// By how much the larger input exceeds the smaller one.
const FACTOR: usize = 10;
const TARGET: Target = Target::RatioAtMost(12.0);
/// The most times that a command is measured. The least CPU time counts, because noise only adds to it.
const MAX_REPEATS: usize = 3;

/// One way in which an input grows.
struct Dimension {
    /// What the size counts.
    unit: &'static str,
    size: usize,
    /// Writes an input of some size into an empty directory.
    write: fn(&Path, usize) -> io::Result<()>,
    /// The name of each measurement, and its command line, which runs in that directory. The program is `trialnet`, or
    /// `api` for the Rust API.
    commands: &'static [(&'static str, &'static str)],
}

const VALIDATE: (&str, &str) = ("validate", "trialnet validate scenario.toml");
const PLAN: (&str, &str) = ("plan", "trialnet plan scenario.toml");
const LOAD: (&str, &str) = ("load_all()", "api load scenario.toml");
const JUDGE: (&str, &str) = ("judge", "trialnet judge .");
const REPORT: (&str, &str) = ("report", "trialnet report .");
const COMPARE: (&str, &str) = ("compare", "trialnet report . .");

const DIMENSIONS: &[Dimension] = &[
    Dimension {
        unit: "fault steps",
        size: 400,
        write: fault_steps,
        commands: &[VALIDATE, PLAN, LOAD],
    },
    Dimension {
        unit: "timed faults",
        size: 50,
        write: timed_faults,
        commands: &[VALIDATE],
    },
    Dimension {
        unit: "joined commands",
        size: 20,
        write: background_steps,
        commands: &[VALIDATE],
    },
    Dimension {
        unit: "validators",
        size: 100,
        write: many_nodes,
        commands: &[
            ("validate", "trialnet validate --backend=kubernetes scenario.toml"),
            ("plan", "trialnet plan --backend=kubernetes scenario.toml"),
            ("render", "trialnet render scenario.toml"),
        ],
    },
    Dimension {
        unit: "files",
        size: 50,
        write: many_files,
        commands: &[("validate", "trialnet validate ."), ("list", "trialnet list .")],
    },
    Dimension {
        unit: "matrix runs",
        size: 25,
        write: matrix,
        commands: &[VALIDATE, ("list", "trialnet list scenario.toml"), LOAD],
    },
    Dimension {
        unit: "faults",
        size: 100,
        write: many_faults,
        commands: &[JUDGE, REPORT, COMPARE],
    },
    Dimension {
        unit: "blocks",
        size: 1000,
        write: long_run,
        commands: &[JUDGE, REPORT],
    },
    Dimension {
        unit: "nodes",
        size: 25,
        write: run_on_many_nodes,
        commands: &[JUDGE, REPORT],
    },
    Dimension {
        unit: "runs",
        size: 5,
        write: many_runs,
        commands: &[COMPARE],
    },
    Dimension {
        unit: "log lines",
        size: 20_000,
        write: long_logs,
        commands: &[
            ("logs", "trialnet logs ."),
            ("logs --tail", "trialnet logs . --tail 10"),
            REPORT,
        ],
    },
    Dimension {
        unit: "candidates",
        size: 20_000,
        write: exploration,
        commands: &[("resume explore", inputs::RESUME)],
    },
    Dimension {
        unit: "waits",
        size: 200,
        write: wait_steps,
        commands: &[("run()", "api run scenario.toml")],
    },
];

/// Adds two rows for each command and dimension. Their baseline is the smaller input.
pub(super) fn bench_growth(repeats: usize, results: &mut Results) -> io::Result<()> {
    let repeats = repeats.min(MAX_REPEATS);
    let empty = tempfile::tempdir()?;
    wait_steps(empty.path(), 1)?;
    let start = measure(VALIDATE.1, empty.path(), repeats)?;
    results.add("validate, 1 step: CPU (ms)", start.cpu_ms, None, Target::None);

    for dimension in DIMENSIONS {
        if let Err(error) = bench_dimension(dimension, repeats, results) {
            results.add_error(format!("growth with {}: {error}", dimension.unit));
        }
    }
    session::bench_requests(results)
}

fn bench_dimension(dimension: &Dimension, repeats: usize, results: &mut Results) -> io::Result<()> {
    let small = tempfile::tempdir()?;
    let large = tempfile::tempdir()?;
    (dimension.write)(small.path(), dimension.size)?;
    (dimension.write)(large.path(), FACTOR * dimension.size)?;
    for (name, line) in dimension.commands {
        let name = format!("{name}, {} {}", FACTOR * dimension.size, dimension.unit);
        let small_cost = measure(line, small.path(), repeats)?;
        add_rows(results, &name, small_cost, measure(line, large.path(), repeats)?);
    }
    Ok(())
}

fn add_rows(results: &mut Results, name: &str, small: Cost, large: Cost) {
    results.add(&format!("{name}: CPU (ms)"), large.cpu_ms, Some(small.cpu_ms), TARGET);
    let name = format!("{name}: memory (MB)");
    results.add_size(&name, large.peak_mb, Some(small.peak_mb), TARGET);
}

/// Runs a command line in `dir` several times, and returns the cost with the least CPU time.
fn measure(line: &str, dir: &Path, repeats: usize) -> io::Result<Cost> {
    let mut least = Cost::of_command(&mut command(line, dir)?)?;
    for _ in 1..repeats {
        let cost = Cost::of_command(&mut command(line, dir)?)?;
        if cost.cpu_ms < least.cpu_ms {
            least = cost;
        }
    }
    Ok(least)
}

/// Returns the command that runs a line of [`Dimension::commands`] in `dir`.
fn command(line: &str, dir: &Path) -> io::Result<Command> {
    let mut words = line.split(' ');
    let program = match words.next() {
        Some("api") => target_dir().join("release/trialnet-api-user"),
        _ => trialnet().get_program().into(),
    };
    let mut command = Command::new(std::path::absolute(program)?);
    command.args(words).current_dir(dir);
    Ok(command)
}
