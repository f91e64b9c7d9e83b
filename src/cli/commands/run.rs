//! `trialnet run`: runs scenarios sequentially or concurrently, once or repeatedly.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use tokio::task::JoinSet;
use trialnet_engine::Cancel;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::verdict::Report;
use trialnet_report::describe::count;
use trialnet_report::repeated::Repetition;
use trialnet_report::run_dir::{RunDirAllocator, RunDirError};
use trialnet_report::summary::{format_leftovers, summarize_runs};
use trialnet_report::terminal::Terminal;
use trialnet_report::ui::{Ui, paint};
use trialnet_report::{compare, repeated};
use trialnet_scenario::LoadedScenario;

use super::runs::{self, FileRun};
use super::validate::DIAGNOSTIC_STYLE;
use super::{Backend, Keep, RunArgs, watch};
use crate::exit;
use crate::run::{self, RunOptions};

/// Runs scenarios and returns the worst exit code. `exe` is the binary that implements the hidden subcommands.
pub async fn run(args: &RunArgs, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    if args.backend == Backend::Kubernetes && args.keep != Keep::Never {
        let reason = "--keep works only on the local backend: in a cluster, node data is deleted with the namespace";
        let help = "use `trialnet up FILE --backend kubernetes` to keep a network for inspection";
        ui.err(&format!("{} {reason}; {help}", paint::bad("error:")));
        return exit::USAGE;
    }
    // Validate all files first, so that a typo in the last one is reported before the first one runs.
    let first = match runs::load(&args.files, args.backend.into(), args.seed, &args.load, ui) {
        Ok(runs) => runs,
        Err(code) => return code,
    };
    let mut times = match (args.repeat, args.until_fail) {
        (Some(times), _) => times.get(),
        (None, true) => usize::MAX,
        (None, false) => 1,
    };
    let repeated = times > 1;
    let several = first.len() > 1 || (repeated && args.jobs.get() > 1);
    let mut dirs = args
        .run_dir
        .as_ref()
        .map(|dir| RunDirAllocator::new(dir, several || repeated));
    let mut waiting: VecDeque<FileRun> = first.iter().cloned().collect();
    let mut repetition = 1;
    let mut running = JoinSet::new();
    let mut worst = exit::PASSED;
    let (mut ended, mut compared) = (Vec::new(), Vec::new());
    loop {
        let enough = (args.fail_fast || args.until_fail) && worst != exit::PASSED;
        let stop = cancel.stop.is_cancelled() || enough;
        while running.len() < args.jobs.get() && !stop {
            if waiting.is_empty() && repetition < times {
                repetition += 1;
                match first.iter().map(|run| reload(run, args)).collect() {
                    Ok(runs) => waiting = runs,
                    Err(diagnostics) => {
                        ui.err(&diagnostics.render(DIAGNOSTIC_STYLE));
                        worst = exit::worst([worst, exit::SCENARIO_INVALID]);
                        times = repetition;
                    }
                }
            }
            let Some((file, loaded)) = waiting.pop_front() else {
                break;
            };
            let options = RunOptions {
                run_dir: dirs.as_mut().map(|dirs| dirs.allocate(&loaded.plan.scenario)),
                keep: args.keep.into(),
                exe: exe.to_owned(),
                cluster: Flags {
                    create: args.create,
                    ..args.cluster.flags()
                },
                cancel: cancel.clone(),
            };
            let display = DisplayOptions {
                ui: ui.clone(),
                prefix_lines: several,
                repetition: repeated.then_some(repetition),
                serve: args.serve,
            };
            running.spawn(Box::pin(run_one(file, loaded, options, display)));
        }
        match running.join_next().await {
            Some(Ok(RunResult {
                code,
                report,
                metrics: once,
            })) => {
                worst = exit::worst([worst, code]);
                ended.extend(report);
                compared.extend(once);
            }
            Some(Err(_)) => worst = exit::worst([worst, exit::INTERNAL_ERROR]),
            None => break,
        }
    }
    if !waiting.is_empty() {
        ui.err(&format!("{} not started", count(waiting.len(), "scenario")));
    }
    if cancel.stop.is_cancelled() && (!waiting.is_empty() || repetition < times) {
        worst = exit::worst([worst, exit::INTERRUPTED]);
    }
    if repeated {
        ui.out(&format!("\n{}", repeated::summary(&compared)));
    } else if ended.len() > 1 {
        ui.out(&format!("\n{}", summarize_runs(&ended)));
    }
    worst
}

/// The result of one run.
#[derive(Default)]
struct RunResult {
    code: u8,
    /// The run directory and report, if the run is not repeated.
    report: Option<(PathBuf, Report)>,
    /// The metrics to compare, if the run is repeated.
    metrics: Option<Repetition>,
}

/// Reloads a run from the same text for another repetition. It gets a new seed unless one is set.
fn reload((file, loaded): &FileRun, args: &RunArgs) -> Result<FileRun, trialnet_scenario::Diagnostics> {
    let options = run::options(args.backend.into(), args.seed);
    let runs = trialnet_scenario::load_all_text(&file.display().to_string(), &loaded.text, &options)?;
    let same = |run: &LoadedScenario| run.plan.scenario == loaded.plan.scenario;
    let run = runs.into_iter().find(same).unwrap_or_else(|| loaded.clone());
    Ok((file.clone(), run))
}

/// Display options for a run.
struct DisplayOptions {
    ui: Ui,
    /// Whether there are several runs, so that output lines need a prefix.
    prefix_lines: bool,
    /// The repetition number, from 1; `None` if the run is not repeated.
    repetition: Option<usize>,
    /// The port for the live report.
    serve: Option<u16>,
}

/// Runs a scenario.
async fn run_one(file: PathBuf, loaded: LoadedScenario, options: RunOptions, display: DisplayOptions) -> RunResult {
    let DisplayOptions {
        ui,
        prefix_lines: several,
        repetition: time,
        serve,
    } = display;
    let mut terminal = None;
    let mut live = None;
    let mut plan = loaded.plan.clone();
    if let Some(time) = time {
        plan.scenario = format!("{} #{time}", plan.scenario);
    }
    let watch = |run_dir: &Path, event: &trialnet_model::record::Event| {
        if let Some(port) = serve {
            live.get_or_insert_with(|| tokio::spawn(watch::serve_live_report(run_dir.to_owned(), port, ui.clone())));
        }
        terminal
            .get_or_insert_with(|| Terminal::new(&ui, &plan, &file, several))
            .event(run_dir, event);
    };
    let done = Box::pin(run::run(loaded, options, watch)).await;
    if let Some(live) = live
        && let Err(panic) = live.await
    {
        tracing::warn!("the live report task failed: {panic}");
    }
    match done {
        Ok(done) => {
            if let Some(text) = format_leftovers(&done.leftovers) {
                ui.err(&paint::bad(&text));
            }
            let (code, run_dir) = (exit::for_report(&done.report), relative_path(&done.run_dir));
            if time.is_none() {
                let report = Some((run_dir, done.report));
                return RunResult {
                    code,
                    report,
                    metrics: None,
                };
            }
            RunResult {
                code,
                report: None,
                metrics: read_metrics(run_dir).await,
            }
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            RunResult {
                code: run_dir_exit_code(&error),
                ..RunResult::default()
            }
        }
    }
}

/// Reads a run's metrics on a blocking thread, so that concurrent runs are not delayed.
async fn read_metrics(run_dir: PathBuf) -> Option<Repetition> {
    let read = move || {
        let figures = compare::read(&[&run_dir]).ok()?.pop()?;
        Some(Repetition {
            run_dir,
            metrics: figures,
        })
    };
    tokio::task::spawn_blocking(read).await.ok().flatten()
}

/// Returns the exit code for a run whose directory could not be created.
pub(super) const fn run_dir_exit_code(error: &RunDirError) -> u8 {
    match error {
        // Only `--run-dir` can name an existing directory.
        RunDirError::Exists(_) => exit::USAGE,
        _ => exit::INFRASTRUCTURE,
    }
}

/// Returns `path` relative to the current directory if it is inside it, otherwise unchanged.
pub(super) fn relative_path(path: &Path) -> PathBuf {
    let here = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(&here).unwrap_or(path).to_owned()
}

impl From<Keep> for trialnet_engine::Keep {
    fn from(keep: Keep) -> Self {
        match keep {
            Keep::Never => Self::Never,
            Keep::OnFailure => Self::OnFailure,
            Keep::Always => Self::Always,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_empty_run_directory_is_a_usage_error() {
        let used = tempfile::tempdir().unwrap();
        std::fs::write(used.path().join("evidence"), "").unwrap();
        let plan = trialnet_report::sample::plan();
        let error = trialnet_report::run_dir::RunDir::create(used.path(), &plan, "").unwrap_err();
        assert_eq!(run_dir_exit_code(&error), exit::USAGE, "{error}");
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        assert_eq!(run_dir_exit_code(&full.into()), exit::INFRASTRUCTURE);
    }
}
