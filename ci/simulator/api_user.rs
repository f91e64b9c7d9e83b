//! Calls trialnet's public Rust API, so that benchmarks can measure it. It exits with 0 if the run has passed.
//!
//! - `trialnet-api-user load SCENARIO` validates the file.
//! - `trialnet-api-user run SCENARIO` runs it.
//! - `trialnet-api-user up SCENARIO` starts a session, and prints the ID of its process. Each line of input is then
//!   `status` or a step, and gets an empty line as its reply. The session ends with the input.

use std::error::Error;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use tokio::runtime::Runtime;
use trialnet::{BackendKind, RunOptions, Verdict};

const USAGE: &str = "usage: trialnet-api-user load|run|up SCENARIO";

fn main() -> Result<ExitCode, Box<dyn Error>> {
    if let Some(code) = trialnet::run_subcommand() {
        return Ok(code);
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [action, file] = args.as_slice() else {
        return Err(USAGE.into());
    };
    let mut runs = trialnet::load_all(Path::new(file), BackendKind::Local, None)?;
    let verdict = match action.as_str() {
        "load" => Verdict::Passed,
        "run" => {
            let run = trialnet::run(runs.remove(0), RunOptions::new()?, |_, _| {});
            Runtime::new()?.block_on(run)?.report.verdict
        }
        "up" => serve_session(&runs[0])?,
        _ => return Err(USAGE.into()),
    };
    Ok(ExitCode::from(u8::from(verdict != Verdict::Passed)))
}

fn serve_session(scenario: &trialnet::LoadedScenario) -> Result<Verdict, Box<dyn Error>> {
    let runtime = Runtime::new()?;
    let run = runtime.block_on(trialnet::up(scenario, RunOptions::new()?))?;
    writeln!(io::stdout(), "{}", run.info().pid)?;
    for line in io::stdin().lines() {
        match line?.as_str() {
            "status" => drop(runtime.block_on(run.status())?),
            step => drop(runtime.block_on(run.step(step))?),
        }
        writeln!(io::stdout())?;
    }
    Ok(runtime.block_on(run.finish())?.verdict)
}
