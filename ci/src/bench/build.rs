//! Build times. They are measured in clones, so that the working tree and its caches stay unchanged.

use std::process::{Command, Stdio};
use std::time::Instant;

use tempfile::TempDir;

use super::children_cpu_seconds;
use super::results::{Results, Target};
use crate::command::{cargo, run};

/// A commit whose quick start began with `cargo install`.
const BASELINE_COMMIT: &str = "837f280c";

pub(super) fn bench_build(_repeats: usize, results: &mut Results) -> Result<(), String> {
    let install = ["install", "--locked", "--path=.", "--root=installed"];
    let baseline = Checkout::new(BASELINE_COMMIT)?.time_cargo(&install)?;
    let head = Checkout::new("HEAD")?;
    let quick_start = head.time_cargo(&["run", "--", "run", "scenarios/quickstart.toml"])?;
    results.add(
        "from a fresh clone to a verdict (CPU s)",
        quick_start.cpu,
        Some(baseline.cpu),
        Target::RatioAtMost(0.5),
    );

    let test = ["test", "--package=trialnet-judge"];
    head.time_cargo(&test)?;
    let file = head.0.path().join("src/judge/lib.rs");
    let edit = |text: String| std::fs::write(&file, text + "/// An edit.\npub fn edited() {}\n");
    std::fs::read_to_string(&file)
        .and_then(edit)
        .map_err(|error| error.to_string())?;
    results.add(
        "edit the judge and run its tests (s)",
        head.time_cargo(&test)?.elapsed,
        None,
        Target::AtMost(20.0),
    );
    Ok(())
}

/// The times of a command, in seconds.
struct Times {
    elapsed: f64,
    cpu: f64,
}

/// A temporary clone of the repository.
struct Checkout(TempDir);

impl Checkout {
    fn new(revision: &str) -> Result<Self, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        run(Command::new("git").args(["clone", "--quiet", "."]).arg(dir.path()))?;
        run(Command::new("git")
            .args(["checkout", "--quiet", revision])
            .current_dir(&dir))?;
        Ok(Self(dir))
    }

    /// Runs cargo with two jobs and the repository's profiles, which environment variables would override.
    fn time_cargo(&self, arguments: &[&str]) -> Result<Times, String> {
        let mut command = cargo(&["--quiet", "--config=build.jobs=2"]);
        command
            .args(arguments)
            .current_dir(&self.0)
            .env("CARGO_TARGET_DIR", "target")
            .env_remove("CARGO_INCREMENTAL");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("CARGO_PROFILE_") {
                command.env_remove(name);
            }
        }
        let (start, cpu_before) = (Instant::now(), children_cpu_seconds());
        run(command.stdout(Stdio::null()))?;
        Ok(Times {
            elapsed: start.elapsed().as_secs_f64(),
            cpu: children_cpu_seconds() - cpu_before,
        })
    }
}
