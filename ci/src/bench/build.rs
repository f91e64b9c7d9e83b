//! Build times. They are measured in a clone of `HEAD`, so that the working tree and its caches stay unchanged.

use std::process::{Command, Stdio};
use std::time::Instant;

use super::results::{Results, Target};
use crate::command::{cargo, run};

pub(super) fn bench_build(_repeats: usize, results: &mut Results) -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    run(Command::new("git").args(["clone", "--quiet", "."]).arg(dir.path()))?;
    let time = |arguments: &[&str]| {
        let (mut command, start) = (cargo(arguments), Instant::now());
        command
            .args(["--quiet", "--jobs=2"])
            .current_dir(&dir)
            .env("CARGO_TARGET_DIR", "target");
        run(command.stdout(Stdio::null())).map(|()| start.elapsed().as_secs_f64())
    };
    let test = ["test", "--package=trialnet-judge"];
    time(&test)?;
    let file = dir.path().join("src/judge/lib.rs");
    let edit = |text: String| std::fs::write(&file, text + "/// An edit.\npub fn edited() {}\n");
    std::fs::read_to_string(&file)
        .and_then(edit)
        .map_err(|error| error.to_string())?;
    results.add(
        "edit the judge and run its tests (s)",
        time(&test)?,
        None,
        Target::AtMost(20.0),
    );
    results.add(
        "clean release build on two CPUs (s)",
        time(&["build", "--release"])?,
        None,
        Target::AtMost(300.0),
    );
    Ok(())
}
