//! `trialnet run`: scenarios, one after the other or side by side, once or many times.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use tokio::task::JoinSet;
use trialnet_engine::Cancel;
use trialnet_kubernetes::provider::Flags;
use trialnet_model::verdict::Report;
use trialnet_report::folder::{FolderError, RunDirs};
use trialnet_report::repeated::Once;
use trialnet_report::summary::{left_behind, of_several};
use trialnet_report::terminal::{Options, Terminal};
use trialnet_report::ui::{Ui, paint};
use trialnet_report::words::count;
use trialnet_report::{compare, repeated};
use trialnet_scenario::Loaded;

use super::runs::{self, Named};
use super::validate::LOOK;
use super::{Backend, Keep, RunArgs, watch};
use crate::exit;
use crate::run::{self, RunOptions};

/// Runs scenarios; the exit code is the worst of all. `exe` answers the hidden subcommands.
pub async fn run(args: &RunArgs, ui: &Ui, exe: &Path, cancel: &Cancel) -> u8 {
    if args.backend == Backend::Kubernetes && args.keep != Keep::Never {
        let why = "--keep is for networks on this machine: in a cluster the nodes' data go with their namespace";
        let help = "`trialnet up FILE --backend kubernetes` leaves a network to look at";
        ui.err(&format!("{} {why}; {help}", paint::bad("error:")));
        return exit::USAGE;
    }
    // All files are checked before anything starts: a typo in the last one should not cost the time of the first.
    let first = match runs::load(&args.files, args.backend.into(), args.seed, &args.only, ui) {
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
    let mut dirs = args.run_dir.as_ref().map(|dir| RunDirs::new(dir, several || repeated));
    let mut waiting: VecDeque<Named> = first.iter().cloned().collect();
    let mut time = 1;
    let mut running = JoinSet::new();
    let mut worst = exit::PASSED;
    let (mut ended, mut compared) = (Vec::new(), Vec::new());
    loop {
        let enough = (args.fail_fast || args.until_fail) && worst != exit::PASSED;
        let stop = cancel.stop.is_cancelled() || enough;
        while running.len() < args.jobs.get() && !stop {
            if waiting.is_empty() && time < times {
                time += 1;
                match first.iter().map(|run| again(run, args)).collect() {
                    Ok(runs) => waiting = runs,
                    Err(diagnostics) => {
                        ui.err(&diagnostics.render(LOOK));
                        worst = exit::worst([worst, exit::SCENARIO_INVALID]);
                        times = time;
                    }
                }
            }
            let Some((file, loaded)) = waiting.pop_front() else {
                break;
            };
            let options = RunOptions {
                folder: dirs.as_mut().map(|dirs| dirs.give(&loaded.plan.scenario)),
                keep: args.keep.into(),
                exe: exe.to_owned(),
                cluster: Flags {
                    create: args.create,
                    ..args.cluster.flags()
                },
                cancel: cancel.clone(),
            };
            let shown = Shown {
                ui: ui.clone(),
                several,
                time: repeated.then_some(time),
                serve: args.serve,
            };
            running.spawn(Box::pin(one(file, loaded, options, shown)));
        }
        match running.join_next().await {
            Some(Ok(Ended { code, report, once })) => {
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
    if cancel.stop.is_cancelled() && (!waiting.is_empty() || time < times) {
        worst = exit::worst([worst, exit::INTERRUPTED]);
    }
    if repeated {
        ui.out(&format!("\n{}", repeated::summary(&compared)));
    } else if ended.len() > 1 {
        ui.out(&format!("\n{}", of_several(&ended)));
    }
    worst
}

/// What became of a run.
#[derive(Default)]
struct Ended {
    code: u8,
    /// Its folder and its report, where it runs once.
    report: Option<(PathBuf, Report)>,
    /// What is compared of it, where it is one of several times.
    once: Option<Once>,
}

/// The same run once more, from the same text: without a given seed, with another one.
fn again((file, loaded): &Named, args: &RunArgs) -> Result<Named, trialnet_scenario::Diagnostics> {
    let options = run::options(args.backend.into(), args.seed);
    let runs = trialnet_scenario::load_all_text(&file.display().to_string(), &loaded.text, &options)?;
    let same = |run: &Loaded| run.plan.scenario == loaded.plan.scenario;
    let run = runs.into_iter().find(same).unwrap_or_else(|| loaded.clone());
    Ok((file.clone(), run))
}

/// How a run is shown.
struct Shown {
    ui: Ui,
    /// Others may go beside it.
    several: bool,
    /// Which time it is of several.
    time: Option<usize>,
    /// The port of its live page.
    serve: Option<u16>,
}

/// Runs a scenario.
async fn one(file: PathBuf, loaded: Loaded, options: RunOptions, shown: Shown) -> Ended {
    let Shown {
        ui,
        several,
        time,
        serve,
    } = shown;
    let mut terminal = None;
    let mut live = None;
    let mut plan = loaded.plan.clone();
    if let Some(time) = time {
        plan.scenario = format!("{} #{time}", plan.scenario);
    }
    let watch = |folder: &Path, event: &trialnet_model::record::Event| {
        if let Some(port) = serve {
            live.get_or_insert_with(|| tokio::spawn(watch::beside(folder.to_owned(), port, ui.clone())));
        }
        let options = || Options {
            several,
            file: file.clone(),
            folder: Some(shorter(folder)),
        };
        terminal
            .get_or_insert_with(|| Terminal::new(&ui, &plan, options()))
            .event(event);
    };
    let done = Box::pin(run::run(loaded, options, watch)).await;
    if let Some(live) = live
        && let Err(panic) = live.await
    {
        tracing::warn!("the live page: {panic}");
    }
    match done {
        Ok(done) => {
            if let Some(text) = left_behind(&done.leftovers) {
                ui.err(&paint::bad(&text));
            }
            let (code, folder) = (exit::of(&done.report), shorter(&done.folder));
            if time.is_none() {
                let report = Some((folder, done.report));
                return Ended {
                    code,
                    report,
                    once: None,
                };
            }
            Ended {
                code,
                report: None,
                once: figures(folder).await,
            }
        }
        Err(error) => {
            ui.error(&error, Some(error.help()));
            Ended {
                code: refused(&error),
                ..Ended::default()
            }
        }
    }
}

/// Reads a run's folder beside the runs that go on.
async fn figures(folder: PathBuf) -> Option<Once> {
    let read = move || {
        let figures = compare::read(&[&folder]).ok()?.pop()?;
        Some(Once { folder, figures })
    };
    tokio::task::spawn_blocking(read).await.ok().flatten()
}

/// The exit code of a run that had no folder to write to.
pub(super) const fn refused(error: &FolderError) -> u8 {
    match error {
        // Only `--run-dir` can name a folder that is not new.
        FolderError::Exists(_) => exit::USAGE,
        _ => exit::INFRASTRUCTURE,
    }
}

/// Relative to the current directory where it is below it.
pub(super) fn shorter(path: &Path) -> PathBuf {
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
    fn a_run_folder_in_use_is_a_bad_command_line() {
        let used = tempfile::tempdir().unwrap();
        std::fs::write(used.path().join("evidence"), "").unwrap();
        let plan = trialnet_report::sample::plan();
        let error = trialnet_report::folder::Folder::create(used.path(), &plan, "").unwrap_err();
        assert_eq!(refused(&error), exit::USAGE, "{error}");
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        assert_eq!(refused(&full.into()), exit::INFRASTRUCTURE);
    }
}
