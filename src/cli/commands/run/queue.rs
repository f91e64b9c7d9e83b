//! Starts the runs of a suite, with their repetitions and retries.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use tokio::task::JoinSet;
use trialnet_report::exit;
use trialnet_report::run_dir::RunDirAllocator;
use trialnet_report::suite::{NotRun, Suite};
use trialnet_report::ui::Ui;
use trialnet_run::RunOptions;
use trialnet_scenario::Diagnostics;

use super::attempt::{QueuedRun, run_once};
use super::{RunArgs, publish_result};
use crate::commands::scenarios::{FileRun, print_diagnostics};
use crate::error::CommandError;

/// Runs `runs` with their repetitions and retries, and prints a line for each. Returns the worst exit code.
pub(super) async fn run_all(args: &RunArgs, runs: &[FileRun], options: &RunOptions, suite: &mut Suite, ui: &Ui) -> u8 {
    let mut times = args.repetitions();
    let mut run_dirs = RunDirAllocator::new(&suite.dir);
    let total = runs.len().checked_mul(times).filter(|_| times < usize::MAX);
    let number = (times > 1).then_some(1);
    let mut waiting: VecDeque<_> = runs
        .iter()
        .map(|run| QueuedRun::new(run.clone(), runs, number))
        .collect();
    let (mut repetition, mut worst, mut running) = (1, exit::PASSED, JoinSet::new());
    let is_cancelled = || options.cancel.stop.is_cancelled();
    loop {
        let stop = is_cancelled() || ((args.fail_fast || args.until_fail) && worst != exit::PASSED);
        while running.len() < args.jobs.get() {
            if waiting.is_empty() && repetition < times && !stop {
                repetition += 1;
                let reloaded = runs
                    .iter()
                    .map(|run| Ok(QueuedRun::new(reload(run, args)?, runs, Some(repetition))));
                match reloaded.collect() {
                    Ok(reloaded) => waiting = reloaded,
                    Err(diagnostics) => {
                        print_diagnostics(&diagnostics, ui);
                        let (name, error) = (format!("repetition {repetition}"), Some(diagnostics.summary()));
                        suite.not_run.push(NotRun { name, error });
                        (worst, times) = (exit::worst([worst, exit::SCENARIO_INVALID]), repetition);
                    }
                }
            }
            // A run that has been promised a retry gets it.
            let Some(queued) = waiting.pop_front_if(|queued| !stop || !queued.retried.is_empty()) else {
                break;
            };
            let run_dir = Some(run_dirs.allocate(queued.loaded.plan.name()));
            let options = RunOptions {
                run_dir,
                ..options.clone()
            };
            let attempt = Box::pin(run_once(queued.clone(), options, args.clone(), true, ui.clone()));
            let panicked = |_| Err(CommandError::new(exit::INTERNAL_ERROR, "the run has panicked"));
            running.spawn(async move {
                (
                    AssertUnwindSafe(attempt).catch_unwind().await.unwrap_or_else(panicked),
                    queued,
                )
            });
        }
        let exit_code = match running.join_next().await {
            None => break,
            Some(Err(_panic)) => exit::INTERNAL_ERROR,
            Some(Ok((Err(error), queued))) => {
                let (name, message) = (queued.name, Some(error.to_string()));
                suite.not_run.push(NotRun { name, error: message });
                error.print(ui)
            }
            Some(Ok((Ok(result), mut queued))) => {
                let (exit_code, position) = (
                    exit::for_outcome(&result.plan, &result.last.report),
                    format_position(suite, total),
                );
                if exit::is_retryable(exit_code) && result.retried.len() < args.retries && !is_cancelled() {
                    ui.out(&result.format_retry_line(&position, ui.width()));
                    queued.retried.push(result.last);
                    waiting.push_front(queued);
                    continue;
                }
                ui.out(&result.format_line(&position, ui.width()));
                publish_result(args, &result, ui);
                suite.results.push(result);
                exit_code
            }
        };
        worst = exit::worst([worst, exit_code]);
    }
    if is_cancelled() && (!waiting.is_empty() || repetition < times) {
        worst = exit::worst([worst, exit::INTERRUPTED]);
    }
    suite.not_run.extend(
        waiting
            .into_iter()
            .map(|QueuedRun { name, .. }| NotRun { name, error: None }),
    );
    worst
}

/// Formats the counter of the next result, such as ` 3/12`. `total` is `None` if the runs repeat until one fails.
fn format_position(suite: &Suite, total: Option<usize>) -> String {
    let number = suite.results.len() + suite.not_run.len() + 1;
    match total.map(|total| total.to_string()) {
        Some(total) => format!("{number:>width$}/{total}", width = total.len()),
        None => number.to_string(),
    }
}

/// Parses a run's scenario text again for the next repetition, which gets a new seed unless one is set.
fn reload((file, loaded): &FileRun, args: &RunArgs) -> std::result::Result<FileRun, Diagnostics> {
    let options = trialnet_run::validation_options(args.backend.into(), args.seed);
    let runs = trialnet_scenario::load_all_text(&file.display().to_string(), &loaded.text, &options)?;
    let same = runs.into_iter().find(|run| run.plan.name() == loaded.plan.name());
    let mut reloaded = same.unwrap_or_else(|| loaded.clone());
    reloaded.keep_lines_of(loaded);
    Ok((file.clone(), reloaded))
}
